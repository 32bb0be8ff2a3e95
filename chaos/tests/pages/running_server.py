"""Installing beside a server of Debian, on etcd. Then Patroni and back, and the rights in etcd."""

import yaml

from book import Page, play
from hosts import until
from steps import DATA, FILE, MAJOR, edit, healthy, install, make_leader, merge, runbook, sql, start_etcd, start_service


def is_complete(listed):
    return "Leader" in listed and "streaming" in listed


def is_patroni(status):
    return '"version": "4.' in status and '"matriarch"' not in status


def start_writer(leader, replica):
    """Inserts rows in one session through HAProxy. The first error ends it."""
    states = "echo show stat | socat stdio /run/haproxy/admin.sock"
    until("the first health check", lambda: leader.run(f"{states} | grep '^write,{replica.name},.*,DOWN,'"))
    sql(leader, "create table moved (at timestamptz default now())")
    inserts = "until [ -e /tmp/stop ]; do echo 'insert into moved default values;'; sleep 0.1; done"
    psql = "PGPASSWORD=secret1 psql -X -v ON_ERROR_STOP=1 -h 127.0.0.1 -p 5000 -U postgres"
    leader.write("/tmp/writer", f"exec > /tmp/answers 2>&1; {inserts} | {psql}; echo exit $?")
    leader.run("systemd-run sh /tmp/writer")
    until("the first answer", lambda: leader.read("/tmp/answers"))


def check_writer(leader, replica):
    """Ends the writer. It must have kept its session, and each confirmed row must be on the replica."""
    leader.run("touch /tmp/stop")
    until("the end of the writer", lambda: "exit" in leader.read("/tmp/answers"))
    *answers, end = leader.read("/tmp/answers").splitlines()
    assert end == "exit 0" and set(answers) == {"INSERT 0 1"}, answers[-5:]
    until("each confirmed row", lambda: sql(replica, "select count(*) from moved") == str(len(answers)))
    gap = sql(leader, "select max(gap) from (select at - lag(at) over (order by at) as gap from moved) as gaps")
    print(f"to Patroni and back: {len(answers)} rows, no error, longest time without a write {gap}")


def run(machine):
    members = n1, n2 = machine.boot(n1=1, n2=2)
    security, moving = Page("operate/security.md"), Page("operate/moving-from-patroni.md")
    etcd3 = start_etcd(machine)
    n1.run(f"pg_createcluster {MAJOR} main --port 5433 --start -o listen_addresses=* -- --no-sync")
    usual, other_port = install.block("--dsn port=5433")
    play(n1, other_port, "#FIXME")
    n1.run(f"rm {FILE}; pg_conftool {MAJOR} main set port 5432; systemctl restart postgresql@{MAJOR}-main")
    play(n1, usual, "#FIXME")
    sql(n1, "create table orders as select generate_series(1, 1000) as id")
    started = sql(n1, "select pg_postmaster_start_time()")
    play(n1, install.block("\\password"), typed="secret1\nsecret1\n")
    rules = yaml.safe_load(n1.read(FILE))["postgresql"]["pg_hba"] + yaml.safe_load(install.file("10.0.0.0/24"))
    passwords = {"superuser": {"password": "secret1"}, "replication": {"password": "secret2"}}

    def addresses(host):
        rest = {"listen": "0.0.0.0:8008", "connect_address": f"{host.address}:8008"}
        return {"name": host.name, "restapi": rest, "postgresql": {"connect_address": f"{host.address}:5432"}}

    edit(n1, merge(addresses(n1), {"scope": "demo", "postgresql": {"pg_hba": rules, "authentication": passwords}}))
    edit(n1, {"etcd3": None})
    edit(n1, {"etcd3": etcd3})
    play(n1, install.command("matriarch doctor"), user="postgres")
    start_service([n1])
    assert sql(n1, "select pg_postmaster_start_time()") == started, "Postgres was restarted"
    n2.run(f"install -o postgres -m 600 /dev/stdin {FILE}", n1.read(FILE))
    edit(n2, merge(addresses(n2), {"postgresql": {"data_dir": DATA}}))
    edit(n2, {"postgresql": {"config_dir": None}})
    play(n2, install.block("enable --now --no-block")[:2])
    healthy(members)
    play(n1, install.command("matriarchctl restart"), "Success")
    healthy(members)

    # Patroni's file is that of matriarch, and its service is that of Debian's package without KillMode.
    for host in members:
        host.run(f"install -D -o postgres -m 600 {FILE} /etc/patroni/config.yml")
        host.run(f"ln -s {machine.patroni}ctl /usr/local/bin")
        host.write("/etc/systemd/system/patroni.service", PATRONI_SERVICE.format(patroni=machine.patroni))
        play(host, moving.block("KillMode"), "KillMode=control-group")
        edit_service = moving.command("systemctl edit")
        host.write("override.conf", "[Service]\nKillMode=process\n")
        in_editor = f"script -qec '{edit_service}' /dev/null".replace("sudo", 'sudo EDITOR="cp /tmp/override.conf"')
        play(host, edit_service, fill={edit_service: in_editor})
        play(host, moving.block("KillMode"), "KillMode=process")
    leader, replica = healthy(members)
    started = sql(leader, "select pg_postmaster_start_time()")
    leader.run("sed -i '/^defaults/,$d' /etc/haproxy/haproxy.cfg; matriarchctl haproxy >> /etc/haproxy/haproxy.cfg")
    leader.run("systemctl start haproxy")
    start_writer(leader, replica)
    check_off, check_on = moving.block("disable health")
    play(leader, check_off, fill={"n1": leader.name})
    play(n1, moving.block("matriarchctl pause"))
    for host in [replica, leader]:
        play(host, moving.block("enable --now patroni"))
        until("Patroni", lambda: is_patroni(host.run("curl -s localhost:8008/patroni")))
    until("a complete list", lambda: is_complete(n1.run("patronictl -c /etc/patroni/config.yml list")))
    play(n1, moving.block("config.yml resume"), "Leader")
    for host in members:
        host.run("rm -r /etc/matriarch")
        play(host, moving.block("install -d") + moving.block("matriarch check"), "can be used")
    play(n1, moving.block("config.yml pause"))
    for host in [replica, leader]:
        play(host, moving.block("disable --now patroni"))
    until("a complete list", lambda: is_complete(n1.run("matriarchctl list")))
    play(n1, moving.block("matriarchctl list"), "Leader")
    play(n1, moving.block("matriarchctl resume"))
    play(leader, check_on, fill={"n1": leader.name})
    check_writer(leader, replica)
    assert sql(healthy(members)[0], "select pg_postmaster_start_time()") == started, "Postgres was restarted"

    n1.run(f"export ETCDCTL_ENDPOINTS={etcd3['hosts'][0]}")
    for host in members:
        edit(host, {"etcd3": {"username": "demo", "password": "secret3"}})
    reader, rights = security.block("demo-reader"), security.block("auth enable")
    play(n1, reader)
    for command in rights:
        in_terminal = {command: f"script -qec '{command}' /dev/null"}
        play(n1, command, typed=lambda question: "secret3", fill=in_terminal)
    for host in members:
        play(host, security.command("systemctl reload"))
    # A leader that etcd has refused is in failsafe mode until it has logged in, and does not switch over.
    since_reload = "journalctl -q -o cat -t matriarch | sed -n '/configuration reloaded/,$p'"
    until("the leader's login", lambda: "the leader with the lock" in leader.run(since_reload))
    make_leader(members, replica)
    play(replica, security.command("--generate-config"), user="postgres", fill={"FILE": "new.yml"})
    play(n1, security.command("check FILE"), "can be used", user="postgres", fill={"FILE": FILE})
    play(n1, security.command("new-secret"))
    play(n1, Page("operate/store.md").command("openssl rand"))
    n1.run("openssl req -x509 -newkey ed25519 -nodes -subj /CN=alice -keyout alice.key -out alice.pem")
    play(n1, security.command("openssl x509"), "Fingerprint=")

    # The runbook: no member leads, and a password must be changed.
    make_leader(members, n2)
    n1.run("systemctl stop matriarch")
    edit(n2, {"tags": {"nofailover": True}})
    n2.run("systemctl restart matriarch")
    until("a standby", lambda: sql(n2, "select pg_is_in_recovery()") == "t")
    edit(n2, {"tags": None})
    play(n2, runbook.block("standby.signal"), typed="secret1\nsecret1\n")
    n1.run("systemctl start matriarch")
    assert healthy(members)[0] is n2


PATRONI_SERVICE = """[Service]
User=postgres
ExecStart={patroni} /etc/patroni/config.yml
Restart=on-failure
[Install]
WantedBy=multi-user.target
"""
