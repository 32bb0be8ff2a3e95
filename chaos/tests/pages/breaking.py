"""The chaos harness, as an ordinary user. The programs are built already."""

from book import Page, play


def run(machine):
    (host,) = machine.boot(laptop=1)
    host.run("useradd -m reader")
    host.run("cd", user="reader")
    page = Page("developing.md")
    short = "10s --light --shape three --store raft --commands switchover"
    fill = {"cargo run --bin matriarch-chaos --": "MATRIARCH_CHAOS_NO_BUILD=1 matriarch-chaos", "30m": short}
    # As the page advises for two cores.
    fill["run --scenario"] = "run --light --scenario"
    play(host, page.block("-- list") + page.block("-- gitlab-2017"), user="reader", fill=fill)
