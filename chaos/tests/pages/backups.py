"""Backups, a restore and its undo, drills, and a restore by hand."""

import json
import re

from book import Page, play, show
from hosts import until
from steps import DATA, FILE, healthy, new_cluster, sql, start_service

# Which standbys already follow the restored leader depends on chance.
FOLLOWERS = "follow"


def run(machine):
    members = n1, n2, n3 = new_cluster(machine)
    backups, restore = Page("operate/backups.md"), Page("operate/restore.md")
    play(n1, backups.block("backup.repository"), "Configuration changed")
    # Not on the page: the test does not want to wait 50 s for each segment.
    n1.run("matriarchctl edit-config --pg archive_timeout=2s --force")
    until("the first backup", lambda: json.loads(n1.run("matriarchctl backup list -f json 2>/dev/null")))
    show(n1, backups.block("backup check"))
    show(n1, backups.block("backup list"), "full", repeat=True)
    assert "archive_mode" not in n1.run("matriarchctl list"), "no restart is needed"

    def moment():
        return sql(healthy(members)[0], "select date_trunc('second', clock_timestamp())::timestamp from pg_sleep(4)")

    sql(healthy(members)[0], "insert into orders values (0)")
    time = {"2026-12-24 17:45": moment()}
    leader = healthy(members)[0]
    sql(leader, "select pg_sleep(1); drop table orders")
    show(n1, restore.block("--table"), "pg_restore", fill=time)
    copy = restore.command("restore --to '")
    show(n1, copy, fill=time)
    printed = play(n1, restore.block("--back"), fill={"5min": "2s", "30s": "1s"})
    psql = re.search(r"\bpsql -.*?(?=\.?$)", printed, re.M)[0]
    assert leader.run(f"{psql} -Atc 'select count(*) from orders'", user="postgres").strip() == "1001"
    play(n1, restore.block("discard"), "is removed")
    play(n1, copy, fill=time)
    show(n1, restore.block("--accept"), omit=FOLLOWERS)
    assert sql(healthy(members)[0], "select count(*) from orders") == "1001"
    play(n1, restore.block("--undo"), "has restored the cluster")
    assert sql(healthy(members)[0], "select to_regclass('orders')") == ""

    leader = healthy(members)[0]
    sql(leader, "create database shop")
    sql(leader, "create table orders as select now() as created; create table countries ()", "shop")
    sql(leader, "create schema billing; create table billing.invoices ()", "shop")
    play(n1, backups.command("backup run"))
    show(n1, backups.block("backup drill"))

    def labels():
        return {row["Backup"] for row in json.loads(n1.run("matriarchctl backup list -f json 2>/dev/null"))}

    before = labels()
    n1.run("matriarchctl backup run")
    (newest,) = labels() - before
    play(healthy(members)[0], backups.command("expire --set"), user="postgres", fill={"LABEL": newest})
    n1.run("matriarchctl backup check")
    assert labels() == before
    for host in members:
        host.run("install -d -o postgres /srv/scratch")
    n1.write("drill.yml", backups.file("row_counts"))
    play(n1, backups.command("--apply"), fill={"FILE": "drill.yml"})
    play(n1, backups.block("backup drill"), "billing.invoices")

    # A standby is restored by hand.
    replica, time = healthy(members)[1], {"2026-12-24 17:45:00": moment()}
    replica.run(f"systemctl stop matriarch; mv {DATA} {DATA}.old")
    play(replica, restore.block("pgbackrest"), user="postgres", fill=time)
    replica.run("systemctl start matriarch")
    healthy(members)

    n1.run("install -d -o postgres /srv/backups/dumps")
    n1.write("dump.yml", backups.file("dump:"))
    n1.run("matriarchctl edit-config --apply dump.yml --force; sleep 2")
    play(n1, backups.block("backup dump"), "shop (from")

    # All hosts are lost.
    sql(healthy(members)[0], "create table last ()")
    play(n1, backups.command("backup check"))
    for host in members:
        host.run("systemctl stop matriarch")

    # A copy for staging leaves no trace in the repository.
    n1.run(f"rm -rf {DATA} {DATA}.* {FILE}")
    play(n1, restore.block("--restore-from", "staging"), "it is a copy", fill={"10.0.1.1": "10.0.0.1"})
    n1.run("systemctl start matriarch")
    sql(healthy([n1])[0], "drop table last; select pg_switch_wal()")
    assert sql(n1, "show archive_mode") == "off"
    n1.run("systemctl stop matriarch")

    # Its data directory is the snapshot for a cluster with other passwords.
    n1.run(f"mv {DATA} {DATA}-snapshot; rm -rf {DATA}.* {FILE}; mv /etc/matriarch/passwords /etc/matriarch/former")
    n1.run(f"sudo -u postgres matriarch --generate-config --members n1=10.0.0.1 --scope copy {FILE}")
    n1.run(f"mv -T {DATA}-snapshot {DATA}")
    play(n1, restore.block("--single"), user="postgres")
    n1.run("systemctl start matriarch")
    assert sql(healthy([n1])[0], "show cluster_name") == "copy"
    n1.run("systemctl stop matriarch; cd /etc/matriarch; rm -r passwords; mv former passwords")

    for host in members:
        host.run(f"rm -rf {DATA} {DATA}.* {FILE}")
        (show if host is n1 else play)(host, restore.block("--restore-from"), "was written")
    start_service(members)
    assert sql(healthy(members)[0], "table last") == ""
    play(n1, backups.command("backup run"))
