"""Moves a cluster of the last release to these programs: once by `handover`, and once in a power loss of all hosts.

Each has backups, a pool, an entry in the quarantine and a writer. MATRIARCH_OLDER names the directory with the programs
of that release, so this part is played only by its name.
"""

import json
import os
import pathlib
import shutil

from hosts import PROGRAMS, until
from steps import FILE, healthy, sql, trust

INSTALLED = [name for name in PROGRAMS if name != "matriarch-chaos"]


def install(members, version):
    """Replaces the programs as dpkg does."""
    for host in members:
        for name in INSTALLED:
            host.run(f"cp /srv/backups/{version}/{name} /usr/bin/{name}.new; mv /usr/bin/{name}.new /usr/bin/{name}")


def old_cluster(members, scope):
    first, *others = members
    install(members, "old")
    trust(first, others)
    addresses = ",".join(f"{host.name}={host.address}" for host in members)
    for host in members:
        if host is not first:
            first.run(f"tar -c -C /etc/matriarch passwords | ssh root@{host.address} tar -x -C /etc/matriarch")
        host.run(f"matriarch --generate-config --scope {scope} --members {addresses} {FILE}", user="postgres")
    for host in members:
        host.run("systemctl disable postgresql; systemctl enable --now --no-block matriarch")
    healthy(members)
    first.run(f"install -d -o postgres /srv/backups/{scope}")
    first.run(f"matriarchctl edit-config -s backup.repository=/srv/backups/{scope} -p archive_timeout=2s --force")
    until("the pools", lambda: first.run("matriarchctl connection-string --pool").count("6432") >= 3)
    uri = first.run("matriarchctl database add shop 2>/dev/null").strip()
    assert "6432" in uri, uri
    first.run(f"psql '{uri}' -c 'create table orders (id serial)'")
    until("the first backup", lambda: json.loads(first.run("matriarchctl backup list -f json 2>/dev/null")))
    first.run(f"matriarchctl reinit {scope} {healthy(members)[1].name} --force --wait")
    healthy(members)
    return uri


def by_handover(members, scope):
    install(members, "new")
    daemon = "systemctl show -p MainPID --value matriarch"
    for host in reversed(healthy(members)):
        started, before = sql(host, "select pg_postmaster_start_time()"), host.run(daemon)
        host.run(f"matriarchctl handover {scope} {host.name} --force")
        until("a new daemon", lambda host=host, old=before: host.run(f"systemctl -q is-active matriarch; {daemon}") != old)
        healthy(members)
        assert sql(host, "select pg_postmaster_start_time()") == started, "Postgres was restarted"
    until("the restart", lambda: "Success" in members[0].run(f"matriarchctl restart {scope} --force"))


def by_power_loss(members, _scope):
    install(members, "new")
    for host in members:
        host.run("systemctl disable matriarch; systemctl kill -s STOP matriarch")
    for host in members:
        host.reboot(power_loss=True)
    for host in members:
        host.run("systemctl start --no-block matriarch")


def check(members, client, scope, upgrade):
    first = members[0]
    uri = old_cluster(members, scope)
    certificate = "/var/lib/postgresql/matriarch.tls/root.crt"
    client.run(f"install -D -m 644 /dev/stdin {certificate}", first.read(certificate))
    insert = f"psql '{uri}' -Atqc 'insert into orders default values returning id'"
    client.write("/tmp/writer", f"while sleep 0.05; do {insert}; done > /tmp/{scope}")
    client.run(f"touch /tmp/{scope}; systemd-run --unit {scope} sh /tmp/writer")

    def confirmed():
        seen = client.read(f"/tmp/{scope}").count("\n")
        until("new rows", lambda: client.read(f"/tmp/{scope}").count("\n") > seen + 20)
        return set(client.read(f"/tmp/{scope}").split())

    early = confirmed()
    moment = sql(healthy(members)[0], "select clock_timestamp() from pg_sleep(1)")
    confirmed()
    entries = json.loads(first.run("matriarchctl quarantine list -f json"))
    (entry,) = [row for row in entries if row["Kind"] == "retired"]

    upgrade(members, scope)
    leader = healthy(members)[0]
    rows = confirmed()
    client.run(f"systemctl stop {scope}")
    assert rows <= set(sql(leader, "table orders", "shop").split()), "confirmed rows are lost"
    assert sql(leader, "show matriarch.read_lease") == "on"
    keeper = next(host for host in members if host.name == entry["Member"])
    assert "orders" in keeper.run(f"matriarch inspect {entry['Entry']} -- psql -c '\\dt' shop")
    until("the archive", lambda: first.run("matriarchctl backup check"))
    until("a copy", lambda: first.run(f"matriarchctl restore --to '{moment}'"))
    copy = "psql -h /var/lib/postgresql/matriarch.backup/run -Atc 'table orders' shop"
    assert early <= set(leader.run(copy, user="postgres").split()), "the old backup lacks rows"
    print(f"{upgrade.__name__}: {len(rows)} confirmed rows, none lost\n{first.run('matriarchctl list')}")
    for host in members:
        host.run("systemctl stop matriarch")


def run(machine):
    for version, directory in [("old", os.environ["MATRIARCH_OLDER"]), ("new", machine.package / "usr/bin")]:
        (machine.shared / version).mkdir()
        for name in INSTALLED:
            shutil.copy(pathlib.Path(directory) / name, machine.shared / version)
    (client,) = machine.boot(client=9)
    check(machine.boot(n1=1, n2=2, n3=3), client, "first", by_handover)
    check(machine.boot(m1=11, m2=12, m3=13), client, "second", by_power_loss)
