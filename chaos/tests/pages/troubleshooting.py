"""The outputs on the page Troubleshooting. clusters/symptoms.rs tests that its commands help."""

import json

from book import show
from hosts import until
from steps import healthy, new_cluster, sql, symptoms

BLOCKER = "(echo 'begin; lock table orders;'; sleep 600) | PGAPPNAME=migration psql"
LOCK = "select pid from pg_locks where relation = 'orders'::regclass and mode = 'AccessExclusiveLock' and granted"
# These sections of `activity` also show the work of the daemon.
STATISTICS = r"^(CONNECTIONS|SLOWEST|TRANSACTION ID|DEAD)|calls:|^  [\w.]+: \d"


def run(machine):
    members = new_cluster(machine)
    leader, standby, _ = healthy(members)
    # A cluster without backups is not healthy.
    leader.run("matriarchctl edit-config -s backup.repository=/srv/backups --force")
    until("the first backup", lambda: json.loads(leader.run("matriarchctl backup list -f json 2>/dev/null")))
    until("a cluster without warnings", lambda: "Health" not in leader.run("matriarchctl list"))
    show(leader, symptoms.block("matriarchctl list"), "Leader", repeat=True)
    show(leader, symptoms.block("matriarchctl why"), "nothing", repeat=True)
    show(leader, symptoms.block("select slot_name"), repeat=True)
    show(leader, symptoms.block("max_connections=200"))
    leader.run("matriarchctl edit-config --pg max_connections= --force")

    leader.write("/tmp/blocker", BLOCKER)
    leader.run("systemd-run --unit blocker --uid postgres sh /tmp/blocker")
    pid = until("the lock", lambda: sql(leader, LOCK))
    leader.run("systemd-run --uid postgres -E PGAPPNAME=shop psql -c 'select count(*) from orders'")
    until("a waiting session", lambda: "blocks session" in leader.run("matriarchctl activity"))
    show(leader, symptoms.block("matriarchctl activity"), omit=STATISTICS, repeat=True)
    show(leader, symptoms.block("--terminate"), "was terminated", fill={"PID": pid})
    leader.run("systemctl stop blocker")

    # In a pause, the lease always expires before the failover. So the reason is the same in each run.
    until("no pending restart", lambda: "Pending" not in leader.run("matriarchctl list"))
    leader.run("matriarchctl pause --wait; systemctl disable matriarch")
    leader.reboot(power_loss=True)
    until("the end of the lease", lambda: "| gone " in standby.run("matriarchctl list"))
    standby.run("matriarchctl resume --wait")
    until("the failover", lambda: "failover from" in standby.run("matriarchctl history -f tsv"))
    until("a standby of the new leader", lambda: "1 of 2 standbys" in standby.run("matriarchctl list"))
    show(standby, symptoms.block("matriarchctl history"), repeat=True)
    routine = "no action. I am"
    assert routine in standby.run("journalctl -u matriarch -p info")
    assert routine not in standby.run("journalctl -u matriarch -p warning")
    # The new leader can still report work on the archive.
    show(standby, symptoms.block("matriarchctl list", "lagging"), omit=r"^- (?!n\d is gone)", repeat=True)
