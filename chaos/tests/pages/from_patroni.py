"""Moves a cluster of Patroni to the embedded store and back, while a client writes in one session.

Patroni's store is etcd with API v2. PATRONI_STORE=zookeeper or raft needs Patroni with that extra, and Debian's
zookeeper. With PATRONI_STORE, the cluster also moves a second time.
"""

import json
import os
import re
import time

import yaml

from book import Page, play, show
from hosts import Failed, until
from running_server import PATRONI_SERVICE, is_patroni
from steps import DATA, FILE, MAJOR, sql, trust

PAGE = Page("operate/moving-from-patroni.md")
STORE = os.environ.get("PATRONI_STORE", "etcd")
PATRONICTL = "patronictl -c /etc/patroni/config.yml"
LOGIN = "host=10.0.0.1,10.0.0.2,10.0.0.3 user=postgres password=secret1 target_session_attrs=read-write connect_timeout=2"
SETTINGS = {"ttl": 20, "loop_wait": 2, "retry_timeout": 5, "synchronous_mode": True, "failsafe_mode": True,
            "postgresql": {"use_pg_rewind": True}}
# Notes each confirmed row, and each lost session.
WRITER = """
import sys, time, psycopg2
while True:
    try:
        session = psycopg2.connect(sys.argv[1])
        session.autocommit = True
        with session.cursor() as cursor:
            while not time.sleep(0.05):
                cursor.execute("insert into moved values (%s)", [now := time.time_ns()])
                print(now, flush=True)
    except psycopg2.Error:
        print("lost", flush=True)
        time.sleep(0.05)
"""


def start_store(machine, members):
    """Returns the section of Patroni's store for each member."""
    if STORE == "raft":
        return [{"raft": {"data_dir": "/var/lib/postgresql/raft", "self_addr": f"{host.address}:2222",
                          "partner_addrs": [f"{it.address}:2222" for it in members if it is not host]}}
                for host in members]
    (host,) = machine.boot(store=7)
    if STORE == "zookeeper":
        host.run("systemd-run /usr/share/zookeeper/bin/zkServer.sh start-foreground")
        return [{"zookeeper": {"hosts": ["10.0.0.7:2181"]}}] * 3
    urls = "--listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://10.0.0.7:2379"
    host.run(f"systemd-run etcd --data-dir /tmp/etcd --enable-v2=true {urls}")
    return [{"etcd": {"host": "10.0.0.7:2379"}}] * 3


def start_patroni(machine, members):
    for host, store in zip(members, start_store(machine, members)):
        config = {
            "scope": "demo", "name": host.name, **store,
            "restapi": {"listen": "0.0.0.0:8008", "connect_address": f"{host.address}:8008"},
            "bootstrap": {"dcs": SETTINGS, "initdb": ["data-checksums", "no-sync"]},
            "postgresql": {
                "listen": "0.0.0.0:5432", "connect_address": f"{host.address}:5432", "data_dir": DATA,
                "bin_dir": f"/usr/lib/postgresql/{MAJOR}/bin", "create_replica_methods": {"basebackup": None},
                "basebackup": {"checkpoint": "fast"},
                "authentication": {"superuser": {"username": "postgres", "password": "secret1"},
                                   "replication": {"username": "replicator", "password": "secret2"}},
                "pg_hba": ["local all all peer", "host all,replication all all scram-sha-256"],
            },
        }
        host.run("install -D -o postgres -m 600 /dev/stdin /etc/patroni/config.yml", yaml.safe_dump(config))
        host.write("/etc/systemd/system/patroni.service", PATRONI_SERVICE.format(patroni=machine.patroni)
                   .replace("User=", "KillMode=process\nUser="))
        host.run(f"ln -s {machine.patroni}ctl /usr/local/bin; systemctl enable --now patroni")


def with_patroni(members):
    """Waits until Patroni lists all members and a synchronous standby. Returns the leader, that one, and the third."""
    def look():
        are_patroni = all(is_patroni(host.run("curl -s localhost:8008/patroni")) for host in members)
        rows = json.loads(members[0].run("curl -fs localhost:8008/cluster"))["members"]
        roles = {row["role"]: row["name"] for row in rows if row["state"] in ["running", "streaming"]}
        if not are_patroni or set(roles) != {"leader", "sync_standby", "replica"}:
            raise Failed(rows)
        return [next(host for host in members if host.name == roles[role]) for role in ["leader", "sync_standby", "replica"]]

    return until("the cluster of Patroni", look)


class Writer:
    def __init__(self, host):
        self.host = host
        host.write("/tmp/writer.py", WRITER)
        host.run(f"systemd-run -u writer -p StandardOutput=file:/tmp/rows /usr/bin/python3 /tmp/writer.py '{LOGIN}'")

    def lines(self):
        """Waits for new rows, and returns all lines."""
        before = len(until("the writer", lambda: self.host.read("/tmp/rows")).split())

        def more():
            lines = self.host.read("/tmp/rows").split()[:-1]
            return len(lines) > before + 5 and "lost" not in lines[-3:] and lines

        return until("new rows", more)

    def during(self, work):
        """Returns the longest wait for a row in seconds, and whether the session was lost."""
        start = len(self.lines()) - 1
        work()
        lines = self.lines()[start:]
        times = [int(line) for line in lines if line != "lost"]
        return max(after - before for before, after in zip(times, times[1:])) / 1e9, "lost" in lines


def prepare(members):
    first, *others = members
    generate = PAGE.block("--from-patroni")
    show(first, generate, "was written")
    for host in others:
        play(first, PAGE.block("| ssh"), fill={"10.0.0.2": host.address})
        play(host, generate, "was written")
    for host in members:
        show(host, PAGE.block("matriarch check"), "can be used", omit="warning")


def move(members, leader, *standbys):
    play(leader, PAGE.block("config.yml pause"))
    for host in [*standbys, leader]:
        play(host, PAGE.block("disable --now patroni"))
    until("a complete list", lambda: (listed := leader.run("matriarchctl list")).count("streaming") == 2
          and "Sync Standby" in listed)
    show(leader, PAGE.block("matriarchctl list"), "Leader", repeat=True)
    play(leader, PAGE.block("matriarchctl resume"))


def roll_back(members, leader, *standbys):
    play(leader, PAGE.block("matriarchctl pause"))
    for host in [*standbys, leader]:
        play(host, PAGE.block("enable --now patroni"))
    # Patroni's store may still have the leader key from before the move.
    is_right = lambda listed: listed.count("streaming") == 2 and re.search(f"{leader.name} .* Leader", listed)
    until("a complete list", lambda: is_right(leader.run(f"{PATRONICTL} list")))
    play(leader, PAGE.block("config.yml resume"), "Leader")
    for host in members:
        play(host, PAGE.block("rm -r"))


def run(machine):
    members = n1, n2, n3 = machine.boot(n1=1, n2=2, n3=3)
    trust(n1, [n2, n3])
    start_patroni(machine, members)
    leader, *_ = with_patroni(members)
    sql(leader, "create table moved (id bigint)")
    play(leader, PAGE.command("patronictl edit-config"), fill={"patronictl edit-config": f"{PATRONICTL} edit-config --force -p work_mem=7MB"})

    n3.run("pkill -STOP -f bin/patroni.*yml$")
    assert "Patroni on n3 does not answer" in n1.run("! " + PAGE.block("--from-patroni")[0])
    n3.run(f"pkill -CONT -f bin/patroni.*yml$; test ! -e {FILE}")
    assert "run this on n1 first" in n2.run("! " + PAGE.block("--from-patroni")[0])
    if STORE == "etcd":
        assert "API v2" in n1.run("! matriarch check /etc/patroni/config.yml")
        assert "Patroni seems to run here" in n1.run("! matriarch /etc/patroni/config.yml", user="postgres")
        *_, standby = with_patroni(members)
        standby.run("systemctl stop patroni")
        assert "two primaries" in standby.run("! matriarch /etc/patroni/config.yml", user="postgres")
        standby.run("systemctl start patroni")
        # A new member has no data that could tell.
        n1.run(f"sed 's|{DATA}|&-new|; s/8008/8009/' /etc/patroni/config.yml > new.yml", user="postgres")
        assert "API v2" in n1.run("! matriarch new.yml", user="postgres")

    writer = Writer(n1)
    for _ in range(2 if "PATRONI_STORE" in os.environ else 1):
        leader, second, _ = with_patroni(members)
        switch = f"switchover --leader {leader.name} --candidate {second.name} --force"
        before, _ = writer.during(lambda: n1.run(f"{PATRONICTL} {switch}"))
        leader, second, third = with_patroni(members)
        prepare(members)
        assert not writer.during(lambda: move(members, leader, second, third))[1], "the move has ended the session"
        began = time.monotonic()
        until("a synchronous standby", lambda: "Sync Standby" in n1.run("matriarchctl list"))
        after, _ = writer.during(lambda: n1.run("matriarchctl switchover --force"))
        print(f"from {STORE}: writes waited {before:.2f} s in Patroni's switchover, and {after:.2f} s after the move")
        print(f"that switchover ended {time.monotonic() - began:.1f} s after the move")
        order = until("two standbys", lambda: n1.run("matriarchctl list").count("streaming") == 2 and [
            host for role in "ft" for host in members if sql(host, "select pg_is_in_recovery()") == role])
        assert order[0] is not leader and sql(order[0], "show work_mem") == "7MB"
        assert n1.run("curl -so /dev/null -w '%{http_code}' -X POST localhost:8008/reload") == "401"
        assert not writer.during(lambda: roll_back(members, *order))[1], "the rollback has ended the session"

    confirmed = set(writer.lines()) - {"lost"}
    assert confirmed <= set(sql(with_patroni(members)[0], "table moved").split()), "confirmed rows are lost"
    print(f"{len(confirmed)} confirmed rows, none lost")
