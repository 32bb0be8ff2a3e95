"""Upgrades, HAProxy, PgBouncer, planned work, and the guard."""

from book import Page, play, show
from hosts import until
from steps import DATA, FILE, MAJOR, PSQL, healthy, make_leader, new_cluster, runbook, sql


def run(machine):
    members = n1, n2, n3 = new_cluster(machine)
    maintenance, proxies, events = (Page(f"operate/{name}.md") for name in ["maintenance", "proxies", "monitoring"])
    play(n1, runbook.block("journalctl"), "for n1 of cluster main")

    for host in reversed(healthy(members)):
        postmaster, daemon = f"head -n 1 {DATA}/postmaster.pid", "systemctl show -p MainPID --value matriarch"
        before = host.run(postmaster), host.run(daemon)
        play(n1, maintenance.block("handover"), "Success", fill={"NODE": host.name})
        until("a new daemon", lambda: host.run(f"systemctl -q is-active matriarch; {daemon}") != before[1])
        healthy(members)
        assert host.run(postmaster) == before[0], "Postgres was restarted"
    # dpkg replaces a program in this way.
    n2.run(f"cd /usr/lib/postgresql/{MAJOR}/bin; cp postgres postgres.dpkg-new; mv postgres.dpkg-new postgres; cd /tmp")
    until("a pending restart", lambda: "server_version" in n1.run("matriarchctl list"))
    play(n1, maintenance.block("restart"), "Success")
    until("no pending restart", lambda: "server_version" not in n1.run("matriarchctl list"))

    password = f"PGPASSWORD={n1.read('/etc/matriarch/passwords/superuser').strip()}"
    (proxy,) = machine.boot(proxy=21)
    play(n1, proxies.block("haproxy -c"))
    play(n1, proxies.block("--read"), "/replica?tag_site=east")
    proxy.run("cat > /etc/haproxy/haproxy.cfg; systemctl start haproxy", n1.read("haproxy.cfg"))
    write = f"{password} {PSQL} -h localhost -p 5000 -U postgres -c 'create database shop'"
    until("a write through HAProxy", lambda: proxy.run(write))
    for host in members:
        until("the new database", lambda: sql(host, "select 1", "shop"))
    url = show(n1, Page("operate/connecting.md").block("connection-string"))
    assert "jdbc:postgresql://10.0.0.1:5432,10.0.0.2:5432,10.0.0.3:5432/shop" in url, url

    proxy.write("/etc/pgbouncer/pgbouncer.ini", PGBOUNCER)
    proxy.write("/etc/pgbouncer/userlist.txt", f'"matriarch" "secret4"\n"postgres" "{password.split("=")[1]}"\n')
    play(proxy, proxies.block("%include"), fill={"10.0.0.1$i": "10.0.0.$i"})
    proxy.run("systemctl start pgbouncer; export PGPASSWORD=secret4")
    through = f"{password} {PSQL} -h 10.0.0.21 -p 6432 -U postgres -Atc 'select inet_server_addr()' shop"
    # No member knows this PgBouncer yet, so none ends the pause.
    proxy.run("psql -h 10.0.0.21 -p 6432 -U matriarch pgbouncer -c 'pause shop'")
    play(proxy, proxies.block("show databases"), "RESUME")
    assert proxy.run(through).strip() == n2.address
    n1.write("pgbouncer.yml", proxies.file("consoles:").replace(", 10.0.0.22:6432", ""))
    n1.run("matriarchctl edit-config --apply pgbouncer.yml --force")
    until("PgBouncer", lambda: proxy.run(through).strip() == healthy(members)[0].address)
    candidate = healthy(members)[1]
    play(n1, maintenance.command("switchover --candidate"), "Successfully", fill={"NAME": candidate.name})
    until("the new primary behind PgBouncer", lambda: proxy.run(through).strip() == candidate.address)

    fourth_member(machine, members, proxy, [through, through.replace("6432", "5000")])

    # The removal has changed the passwords.
    old, new = password.split("=")[1], n1.read("/etc/matriarch/passwords/superuser").strip()
    assert old != new
    proxy.write("/etc/pgbouncer/userlist.txt", proxy.read("/etc/pgbouncer/userlist.txt").replace(old, new))
    proxy.run("systemctl reload pgbouncer")
    rolling_reboot(members, proxy, f"PGPASSWORD={new}")
    show(n1, maintenance.block("switchover --check"), repeat=True)
    play(n1, maintenance.block("maintenance.schedule"), "Configuration changed")
    play(n1, maintenance.command("switchover --scheduled"), "scheduled", fill={"TIME": "2099-01-01T10:00"})
    play(n1, maintenance.command("flush"), "Success")
    play(n1, maintenance.command("matriarchctl operation"), "change of the passwords done")
    play(n1, "matriarchctl restart CLUSTER --scheduled 2099-01-01T10:00 --force", "Success")
    play(n1, maintenance.command("operation --cancel"), "rolling restart cancelled")
    play(n1, runbook.command("failover --candidate NAME"), "Successfully", fill={"NAME": healthy(members)[1].name})
    play(n1, maintenance.command("pause --wait"))
    replica = healthy(members)[1]
    play(replica, runbook.command("systemctl stop matriarch"))
    play(replica, runbook.command("pg_ctl -D DATA_DIR stop"), "server stopped", user="postgres")
    replica.run("systemctl start matriarch")
    play(n1, maintenance.command("resume --wait"))
    play(healthy(members)[0], maintenance.command("systemctl restart"))
    for words in ["restart CLUSTER NODE", "handover CLUSTER NODE"]:
        name = healthy(members)[1].name
        play(n1, runbook.command(words), fill={"NODE": name})
    healthy(members)
    play(n1, runbook.command("SETTING=VALUE"), fill={"SETTING=VALUE": "maximum_lag_on_failover=2097152"})
    play(n1, events.block("--since 22:00"), "promote")
    play(n1, events.command("chaos replay"), fill={"DIRECTORY…": f"{DATA}.decisions"})

    play(n1, events.block("event_webhook"), "Configuration changed")
    play(n1, events.command("reload"), "Reload request received")
    failsafe = Page("concepts/failover.md")
    play(n1, [failsafe.command("failsafe_mode=false"), failsafe.command("failsafe_mode=true")])
    play(n1, Page("concepts/failover.md").block("strict=false"))
    top = events.command("matriarchctl top")
    in_terminal = f"TERM=xterm script -qfec 'stty rows 40 cols 150; {top}' top.log"
    play(n1, top, fill={top: f"(until grep -qs n3 top.log; do sleep 0.1; done; echo q) | {in_terminal}"})
    editor = {"matriarchctl": "EDITOR='sed -i s/2097152/1048576/' matriarchctl"}
    play(n1, proxies.command("edit-config"), "1048576", fill=editor)

    guard = Page("operate/security.md")
    put, status, remove, shell = guard.block("guard install")
    play(n1, [put, status])
    assert "matriarchctl" in n1.run(f"! bash -lic 'rm -rf {DATA}'"), "the guard names the command to use"
    play(n1, remove)
    play(n1, shell, "cannot remove", typed=f"/bin/rm {DATA}/PG_VERSION; exit 0\n", user="postgres")

    healthy(members)
    play(n1, Page("concepts/damaged-pages.md").command("matriarchctl reindex"), "Success")
    play(n1, [runbook.command("check_timeline=false")])
    play(n1, runbook.command("doctor FILE"), "other members that answer", user="postgres", fill={"FILE": FILE})
    assert "requires TLS" in n1.run("! matriarchctl tls off --force 2>&1")
    play(n1, Page("operate/tls.md").block("hostnossl"))
    rules = "select count(*) from pg_hba_file_rules where type in ('hostssl', 'hostnossl')"
    until("the new rules", lambda: all(sql(host, rules).strip() == "0" for host in members))
    certificates = [(play, "tls off"), (play, "tls on"), (show, "tls new-authority"), (play, "tls new-names")]
    for run, change in [*certificates, (show, "new-passwords")]:
        run(n1, Page("operate/tls.md").block(change), "Success")
    healthy(members)


def fourth_member(machine, members, proxy, clients):
    """Adds a host, lets it lead behind both proxies, and removes it."""
    page, n1, (n4,) = Page("operate/members.md"), members[0], machine.boot(n4=4)
    printed = show(n1, page.block("member add"))
    url, token = printed.split("matriarch join ")[1].split()[:2]
    show(n4, page.block("matriarch join"), "is starting", fill={"URL": url, "TOKEN": token})
    healthy([*members, n4])
    until("a warning", lambda: "cannot reach n4" in n1.run("matriarchctl list"))
    # Without an answer to its question, it does nothing.
    assert "cannot reach n4" in n1.run("! matriarchctl switchover --candidate n4")
    proxy.run("cat > /etc/haproxy/haproxy.cfg; systemctl reload haproxy", n1.run("matriarchctl haproxy 2>/dev/null"))
    proxy.run("sed s/10.0.0.1/10.0.0.4/ /etc/pgbouncer/n1.ini > /etc/pgbouncer/n4.ini")
    until("the end of the warning", lambda: "cannot reach n4" not in n1.run("matriarchctl list"))
    make_leader([*members, n4], n4)
    for client in clients:
        until("a client on n4", lambda: proxy.run(client).strip() == n4.address)
    make_leader([*members, n4], n1)
    show(n1, page.block("member remove"), "Success")
    until("the end of its service", lambda: n4.run("systemctl show -P SubState matriarch | grep -E 'dead|failed'"))
    until("a list without n4", lambda: "n4" not in n1.run("matriarchctl list; matriarchctl store members"))
    healthy(members)


def rolling_reboot(members, proxy, password):
    """Reboots all hosts without a pause, the leader last, while a client writes through HAProxy."""
    leader, *replicas = healthy(members)
    sql(leader, "create table reboot (id serial, at timestamptz default now())")
    psql = f"{password} {PSQL} -h localhost -p 5000 -U postgres"
    insert = f"{psql} -Atqc 'insert into reboot default values returning id'"
    proxy.write("/tmp/writer", f"while sleep 0.2; do {insert}; done > /tmp/confirmed")
    proxy.run("systemd-run --unit writer sh /tmp/writer")
    until("the first row", lambda: proxy.read("/tmp/confirmed"))
    for host in [*replicas, leader]:
        host.reboot()
    leader = healthy(members)[0]
    proxy.run("systemctl stop writer")
    assert set(proxy.read("/tmp/confirmed").split()) <= set(sql(leader, "select id from reboot").split())
    narrow = leader.run("for command in list why history; do env -u COLUMNS matriarchctl $command; done")
    assert max(map(len, narrow.splitlines())) <= 80, narrow
    gap = sql(leader, "select max(gap) from (select at - lag(at) over (order by at) as gap from reboot) as gaps")
    print(f"rolling reboot: longest time without a write {gap}\n{narrow}")


PGBOUNCER = """[databases]
shop = host=10.0.0.1 port=5432
[pgbouncer]
listen_addr = *
pool_mode = transaction
server_tls_sslmode = prefer
auth_type = scram-sha-256
auth_file = /etc/pgbouncer/userlist.txt
admin_users = matriarch
"""
