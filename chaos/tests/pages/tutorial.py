"""The tutorial, as an ordinary user. The programs are built already."""

import re

from book import Page, play, show
from hosts import until
from outputs import MACHINE, TABLE


def run(machine):
    (host,) = machine.boot(laptop=1)
    page = Page("tutorial.md")
    # The programs must work without the checkout.
    host.run(f"useradd -m reader; [ ! -e {machine.clone} ] || mount -t tmpfs none {machine.clone}")

    def typed(words, shows=""):
        return play(host, page.block(words), shows, user="reader")

    def shown(words, shows="", **options):
        return show(host, page.block(words), shows, user="reader", **options)

    def settled():
        ready = lambda: host.run("matriarchctl -c n1.yml why", user="reader").count("| nothing") == 2
        until("two replicas that can lead", ready)

    typed("mkdir ~/tutorial")
    typed("--generate-config")
    shown("doctor", "the ports are free", omit=MACHINE)
    typed("cat n1.log", "for n1 of cluster demo")
    settled()
    if not re.search(r"n1 .*Leader", host.run("matriarchctl -c n1.yml list", user="reader")):
        host.run("matriarchctl -c n1.yml switchover --candidate n1 --force", user="reader")
        settled()
    shown("matriarchctl -c n1.yml list", repeat=True)
    *start, write = page.block("create table")
    play(host, start, user="reader")
    show(host, write, user="reader")
    for address in ["127.88.0.12", "127.88.0.13"]:
        until("the row", lambda: host.run(f"psql -h {address} -U postgres -Atc 'table t'", user="reader"))
    shown("-p 5433", "|t|1")
    assert "n1/data.preload.so" in host.run("cat /proc/$(head -1 n1/data/postmaster.pid)/maps", user="reader")
    shown("switchover", 'Successfully switched over to "n2"', omit=TABLE)
    settled()
    typed("tail -3")
    settled()
    typed('pgrep -f "^matriarch n2')
    until("a new leader", lambda: re.search("n[13] .*Leader", host.run("matriarchctl -c n1.yml list", user="reader")))
    show(host, page.block("sleep 12")[-1], user="reader", repeat=True, fill={"sleep 12; ": ""})
    typed("tail -4")
    settled()
    typed("why", "nothing")
    typed("max_connections", "Success")
    settled()
    typed("[h]aproxy -D")
    typed("cd ~/tutorial\nfor")
    settled()
    typed("[h]aproxy -D")
