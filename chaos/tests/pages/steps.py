"""Steps that several parts need: a new cluster, the file of a node, and the state of the cluster."""

import json
import pathlib
import re

import yaml

import book
from book import Page, play, show
from hosts import Failed, until
from outputs import MACHINE

FILE = "/etc/matriarch/matriarch.yml"
DATA = "/var/lib/postgresql/matriarch"
MAJOR = max((path.parents[1].name for path in pathlib.Path("/usr/lib/postgresql").glob("*/bin/postgres")), key=int)
# Debian's /usr/bin/psql is a Perl script that costs more than most queries. Only the pages' commands go through it.
PSQL = f"/usr/lib/postgresql/{MAJOR}/bin/psql"
ORDERS = "create table orders as select generate_series(1, 1000) as id, now() as created"
book.PLACEHOLDERS.update({"CLUSTER": "main", "DATA_DIR": DATA, "/15/": f"/{MAJOR}/", " 15 main": f" {MAJOR} main"})
install, runbook, symptoms = (Page(f"operate/{name}.md") for name in ["install", "runbook", "symptoms"])


def sql(host, text, database="postgres"):
    psql = "setpriv --reuid postgres --regid postgres --clear-groups --reset-env".split()
    psql += [PSQL, "-AtqX", "-v", "ON_ERROR_STOP=1", database]
    return host.execute(psql, text, f"postgres@{host.name}: psql {database}: {text}").strip()


def merge(tree, patch):
    for key, value in patch.items():
        if isinstance(value, dict):
            merge(tree.setdefault(key, {}), value)
        elif value is None:
            tree.pop(key, None)
        else:
            tree[key] = value
    return tree


def edit(host, patch, file=FILE):
    """Changes the file of a node. `patch` may be the text of a block. None removes a key."""
    patch = yaml.safe_load(patch) if isinstance(patch, str) else patch
    host.write(file, yaml.safe_dump(merge(yaml.safe_load(host.read(file)), patch)))


def healthy(members):
    """Waits until one member leads, and all others stream and could take over. Returns them, the leader first."""
    by_name = {host.name: host for host in members}

    def look():
        rows = json.loads(members[0].run("matriarchctl why -f json 2>/dev/null"))
        able = {row["Member"] for row in rows if row.get("Keeps it from leading") == "nothing"}
        if len(able) < len(members) - 1:
            raise Failed(rows)
        states = json.loads(members[0].run("matriarchctl list -f json 2>/dev/null"))
        up = [row for row in states if row["State"] in ["running", "streaming"]]
        leaders = [row["Member"] for row in up if "Leader" in row["Role"]]
        others = [row["Member"] for row in states if row["State"] == "streaming" and row["Member"] in able]
        if len(leaders) != 1 or len(leaders + others) != len(members):
            raise Failed(f"{states}\n{rows}")
        return [by_name[name] for name in leaders + others]

    return until("a healthy cluster", look)


def make_leader(members, wanted):
    if (order := healthy(members))[0] is wanted:
        return order
    members[0].run(f"matriarchctl switchover --candidate {wanted.name} --force")
    return healthy(members)


def trust(first, others):
    """Lets root of the first host log in to the others by SSH."""
    first.run("mkdir -p ~/.ssh; echo StrictHostKeyChecking no > ~/.ssh/config")
    key = first.run("ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519; cat ~/.ssh/id_ed25519.pub")
    for host in others:
        host.run("mkdir -p ~/.ssh; cat > ~/.ssh/authorized_keys; systemctl start ssh", key)


def start_service(members):
    *start, look = install.block("enable --now --no-block")
    for host in members:
        play(host, start)
    leader = healthy(members)[0]
    play(leader, look, "Leader")
    return leader


def installed_cluster(machine):
    """Installing, steps 1 to 3, with their outputs. Returns the hosts in the order of their names."""
    first, *others = members = machine.boot(n1=1, n2=2, n3=3)
    trust(first, others)
    for host in members:
        host.run(f"pg_createcluster {MAJOR} main -- --no-sync")
        play(host, install.block("pg_dropcluster"))
        if host is not first:
            play(first, install.block("| ssh"), fill={"10.0.0.2": host.address})
        run = show if host is first else play
        run(host, install.block("--members"), "was written")
        play(host, install.block("matriarch doctor"), "the configuration has no errors")
    show(first, install.block("matriarch doctor"), omit=MACHINE)
    leader = start_service(members)
    show(leader, install.block("enable --now --no-block")[-1], repeat=True)
    sql(leader, ORDERS)
    return members


def new_cluster(machine):
    """The same cluster as `installed_cluster`, on hosts that never had a server of Debian, and without SSH."""
    first, *others = members = machine.boot(n1=1, n2=2, n3=3)
    play(first, install.block("--members"), "was written")
    passwords = first.run("tar -c -C /etc/matriarch passwords | base64")
    for host in others:
        host.run("base64 -d | tar -x -C /etc/matriarch", passwords)
        play(host, install.block("--members"), "was written")
    for host in members:
        host.run("systemctl enable --no-reload matriarch; systemctl start --no-block matriarch")
    sql(healthy(members)[0], ORDERS)
    return members


def two_users(members):
    """Two administrators. Both have the password "a long password"."""
    security = Page("operate/security.md")
    printed = show(members[0], security.block("hash-password"), typed="a long password\n")
    hashed = re.search(r"\$argon2[^\s\"']+", printed)
    for host in members:
        edit(host, re.sub(r'\$argon2[^"]+', hashed[0], security.file("alice:")))
        play(host, security.command("systemctl reload"))
        until("the new users", lambda: host.run("curl -fs -u 'bob:a long password' localhost:8008/login"))


def start_etcd(machine):
    """Boots a host with etcd. Returns the section etcd3 for it."""
    (host,) = machine.boot(etcd=7)
    urls = "ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379\nETCD_ADVERTISE_CLIENT_URLS=http://10.0.0.7:2379\n"
    host.run("cat > /etc/default/etcd; chown etcd: /var/lib/etcd; systemctl start etcd", urls)
    return {"hosts": ["10.0.0.7:2379"]}
