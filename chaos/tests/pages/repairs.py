"""A rewind, the quarantine, approvals, and files that were deleted under a primary."""

import json
import re

from book import Page, play, show
from hosts import until
from outputs import TABLE
from steps import DATA, edit, healthy, make_leader, new_cluster, sql, symptoms, two_users

EXAMPLE_ENTRY = "20261120t101451.726z-reinitialize"


def run(machine):
    members = n1, n2, n3 = new_cluster(machine)
    # In synchronous mode, two people would have to agree to the rewind below.
    n1.run("matriarchctl edit-config -s synchronous_mode=false --force")
    page = Page("concepts/data-directory.md")
    two_users(members)

    known = set()

    def follows(host):
        until("a replica that streams", lambda: sql(host, "select 1 from pg_stat_wal_receiver"))
        healthy(members)

    def entry(host, kind):
        """Waits for a new entry of the quarantine, and then for a healthy cluster."""

        def look():
            listed = json.loads(n1.run(f"matriarchctl quarantine list main {host.name} -f json"))
            return {row["Entry"] for row in listed if row["Kind"] == kind} - known

        found = until(f"a new entry of the kind {kind}", look)
        known.update(found)
        follows(host)
        return {"ENTRY": max(found)}

    # A replica that was promoted by hand has rows of its own.
    make_leader(members, n1)
    n1.run("matriarchctl pause --wait")
    sql(n3, "select pg_promote(); set synchronous_commit = local; create table lost as select 1")
    n1.run("matriarchctl resume --wait")
    until("a rewind", lambda: sql(n3, "select pg_is_in_recovery() and to_regclass('lost') is null") == "t")
    healthy(members)
    play(n3, page.block("quarantine list"), "fork")
    summary = show(n3, page.block("cat summary"), user="postgres", fill=entry(n3, "fork"))
    where = {"TIMELINE": re.search(r"timeline (\d+)", summary)[1]}
    where["POSITION"] = re.search(r"from (\w+/\w+)", summary)[1]
    # pg_waldump ends with an error at the end of the WAL.
    play(n3, page.block("pg_waldump"), "INSERT", user="postgres", fill={**where, "/usr/lib": "! /usr/lib"})
    n3.run("cd", user="postgres")

    show(n1, symptoms.block("reinit CLUSTER NODE --wait"), omit=TABLE, fill={"NODE": "n2"})
    healthy(members)
    old = entry(n2, "retired")
    names = {**old, EXAMPLE_ENTRY: old["ENTRY"], "orders": "main", "/data/pg": DATA, "MEMBER": "n2"}
    until("the space of the old data", lambda: "Old data on disk" in play(n1, page.command("matriarchctl list")))
    play(n2, page.block("quarantine show"), "retired", fill=names)
    play(n2, page.block("matriarch inspect"), "orders", typed="\\d\n", fill=names)
    play(n2, page.block("pg_dump"), fill={EXAMPLE_ENTRY: old["ENTRY"]})
    n2.run("grep -q 'CREATE TABLE' orders.sql")
    play(n1, Page("concepts/damaged-pages.md").block("matriarch.catch_up"))
    play(n1, Page("concepts/damaged-pages.md").block("verify"), "no damage")
    play(n2, page.block("quarantine restore"), fill=names)
    healthy(members)
    names[EXAMPLE_ENTRY] = entry(n2, "retired")["ENTRY"]
    stop, status, *move = page.block("/bin/mv")
    play(n2, stop)
    play(n2, status, "no server running", fill={**names, "sudo": "! sudo"})
    play(n2, move, fill=names)
    follows(n2)

    n1.run("export MATRIARCHCTL_PASSWORD='a long password'")
    edit(n2, {"matriarch": {"deletion_protection": True}})
    n2.run("systemctl restart matriarch")
    follows(n2)
    ask, agree, reinit = page.block("approvals ask")
    asked = play(n1, ask, fill=names)
    play(n1, page.command("approvals list"), "unprotect")
    play(n1, agree, fill={**names, "4f1c22d0": re.search(r"\b[0-9a-f]{8}\b", asked)[0]})
    play(n1, reinit, fill=names)
    names[EXAMPLE_ENTRY] = entry(n2, "retired")["ENTRY"]
    edit(n2, {"matriarch": {"deletion_protection": None}})
    n2.run("systemctl restart matriarch")
    follows(n2)

    def three_words(question):
        log = "journalctl -q -o cat -t matriarch"
        return until("the words", lambda: re.search(r"type the words: (.*)", n2.run(log)))[1]

    play(n1, page.block("purge"), typed=three_words, fill=names)
    play(n1, page.command("matriarchctl audit verify"))

    for put_back, file in zip(page.block("vanished"), ["PG_VERSION", "global/pg_control"]):
        leader = healthy(members)[0]
        leader.run(f"rm {DATA}/{file}")
        until("the message", lambda: "was removed under" in leader.run("journalctl -q -t matriarch --since -20s"))
        until("the end of Postgres", lambda: not leader.run("pgrep -x postgres || true"))
        play(leader, put_back, user="postgres")
    healthy(members)
