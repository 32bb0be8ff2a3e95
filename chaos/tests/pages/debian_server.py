"""Two hosts and a witness take over a server of Debian. No other start makes it a second primary. Then the way back."""

from book import play
from hosts import until
from steps import MAJOR, install, make_leader, sql, trust


def add_pgdg_unit(machine, host, data):
    """Adds a unit like that of PGDG's packages for Red Hat, with the drop-in of our rpm."""
    unit = f"[Service]\nUser=postgres\nEnvironment=PGDATA={data}\nExecStart=/usr/lib/postgresql/{MAJOR}/bin/postgres\n"
    host.write(f"/etc/systemd/system/postgresql-{MAJOR}.service", unit)
    drop_in = (machine.clone / "packaging/postgresql-service.conf").read_text()
    folder = "/etc/systemd/system/postgresql-.service.d"
    host.run(f"mkdir {folder}; cat > {folder}/matriarch.conf; systemctl daemon-reload", drop_in)


def run(machine):
    hosts = n1, n2, witness = machine.boot(n1=1, n2=2, witness=3)
    members, data = [n1, n2], f"/var/lib/postgresql/{MAJOR}/main"
    trust(n1, [n2, witness])
    n1.run(f"pg_createcluster {MAJOR} main --start -o work_mem=7MB -- --no-sync")
    sql(n1, "create table orders as select generate_series(1, 1000) as id")
    sql(n1, "select pg_create_physical_replication_slot('barman')")
    started = sql(n1, "select pg_postmaster_start_time()")
    for host in hosts:
        if host is not n1:
            play(n1, install.block("| ssh"), fill={"10.0.0.2": host.address})
        # A variable of libpq does not mean that a server runs.
        variable = {"postgres matriarch": "postgres PGUSER=postgres matriarch"}
        play(host, install.block("witness="), "will take over" if host is n1 else "was written", fill=variable)
        print(play(host, install.block("matriarch doctor"), "has no errors"))
    for host in hosts:
        play(host, install.block("enable --now --no-block")[:2])
    until("the takeover", lambda: n1.run("curl -fs localhost:8008/primary"))
    assert sql(n1, "select pg_postmaster_start_time()") == started, "Postgres was restarted"
    until("a pending restart", lambda: "listen_addresses" in n1.run("matriarchctl list"))
    play(n1, install.command("restart main n1"), "Success")
    make_leader(members, n1)
    settings = n1.run("matriarchctl show-config")
    assert "synchronous_mode: quorum" in settings and "name: barman" in settings, settings
    assert sql(n2, "show work_mem") == "7MB"
    assert sql(n2, "show shared_buffers") == "128MB", "a server that is taken over keeps its settings"
    play(n1, install.block("database add"), "postgresql://shop:")
    assert "was not read" not in n1.run("matriarchctl activity")

    n1.run("systemctl stop matriarch")
    until("a write on n2", lambda: sql(n2, "insert into orders values (0) returning id"))
    until("the reason", lambda: "switchover from n1" in n2.run("matriarchctl history -f tsv"))
    # A package upgrade runs the first of these.
    starts = [f"dpkg-reconfigure -f noninteractive postgresql-{MAJOR}", "systemctl restart postgresql"]
    for start in [*starts, f"systemctl restart postgresql@{MAJOR}-main", f"pg_ctlcluster {MAJOR} main start"]:
        n1.run(f"{start} || true; test ! -e {data}/postmaster.pid")
    # The purge of the package runs this script. It would delete the data, even those of a later major version.
    purge = f"DPKG_MAINTSCRIPT_PACKAGE=postgresql-{MAJOR} /var/lib/dpkg/info/postgresql-{MAJOR}.postrm purge"
    n1.run("sh -s purge", (machine.clone / "packaging/debian/postrm").read_text())
    n1.run(f"DEBIAN_FRONTEND=noninteractive {purge}; test -e {data}/PG_VERSION")
    assert "is kept" in n1.run(f"! pg_dropcluster --stop {MAJOR} main")
    add_pgdg_unit(machine, n1, data)
    n1.run(f"if systemctl start postgresql-{MAJOR}; then false; fi")
    until("the refusal", lambda: f"matriarch manages {data}" in n1.run("journalctl -o cat"))
    settings = f"--config-file=/etc/postgresql/{MAJOR}/main/postgresql.conf"

    def start_by_hand():
        n1.run(f"/usr/lib/postgresql/{MAJOR}/bin/pg_ctl -D {data} -o {settings} start", user="postgres")
        assert sql(n1, "select pg_is_in_recovery()") == "t"
        n1.run("systemctl start matriarch")
        make_leader(members, n1)

    start_by_hand()
    # No daemon runs after a power loss.
    until("a standby that may lead", lambda: "quorum_standby" in n1.run("curl -fs localhost:8008/cluster"))
    n1.run("systemctl disable matriarch")
    n1.reboot(power_loss=True)
    until("the failover", lambda: n2.run("curl -fs localhost:8008/primary"))
    start_by_hand()

    for host in [n2, witness, n1]:
        play(host, install.block("disable --now matriarch"))
    play(n1, install.block("start.conf"))
    assert sql(n1, "insert into orders values (0); select count(*) from orders") == "1002"
    assert sql(n1, "select slot_name from pg_replication_slots") == "barman"
