"""The harness of faults, as an ordinary user. The programs are built already."""

from book import Page, play


def run(machine):
    (host,) = machine.boot(laptop=1)
    page = Page("operate/breaking.md")
    host.run("useradd -m reader")
    host.run("export MATRIARCH_CHAOS_NO_BUILD=1; cd", user="reader")
    for words in ["-- list", "--scenario leader-isolated", "-- report", "-- gitlab-2017"]:
        play(host, page.command(words), user="reader", fill={"cargo run --bin matriarch-chaos --": "matriarch-chaos"})
