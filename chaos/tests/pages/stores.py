"""A backup of the store, its members, the move to etcd, and a standby cluster."""

import re

import yaml

import changes
import settings_file
from book import Page, play
from hosts import until
from steps import DATA, FILE, edit, healthy, make_leader, merge, new_cluster, sql, start_etcd, start_service


def run(machine):
    members = n1, n2, n3 = new_cluster(machine)
    changes.run(members)
    settings_file.run(members)
    store, standby = Page("operate/store.md"), Page("operate/sites.md")
    own = {"n1.yml": FILE}
    dump, load = store.block("# settings, history")
    play(n1, dump, fill=own)
    stop, witness, load_beside = store.block("witness")
    for host in reversed(healthy(members)):
        play(host, stop)
    in_background = f"{FILE} > witness.log 2>&1 &"
    play(n1, witness, fill={"n1.yml": in_background})
    play(n2, store.command("witness witness.yml"), user="postgres", fill={"witness.yml": in_background})
    play(n1, [load, load_beside], fill=own)
    for host in [n1, n2]:
        host.run("pkill -f '^matriarch witness'; while pgrep -f '^matriarch witness'; do sleep 0.1; done")
    start_service(members)

    play(n1, store.command("store members"), "10.0.0.3:2222")
    make_leader(members, n1)
    n2.run(f"systemctl stop matriarch; rm -r {DATA}.raft")
    play(n1, store.command("store remove 10"))
    play(n1, store.command("store add 10.0.0.4"), fill={"10.0.0.4": n2.address})
    n2.run("systemctl start matriarch")
    until("the new member", lambda: n2.address in n1.run("matriarchctl store members"))

    etcd3 = start_etcd(machine)
    leader, *replicas = healthy(members)
    started = sql(leader, "select pg_postmaster_start_time()")
    play(n1, store.block("cp n1.yml"), fill=own)
    for host in members:
        edit(host, {"raft": None, "etcd3": etcd3})
    n1.run("rm records.json")
    play(n1, store.block("store dump --close"), "were written", fill=own)
    # Go back before it is finished, and then forward again.
    play(n1, store.block("old.yml store load"))
    n1.run("rm records.json")
    until("the leader", lambda: "Leader" in n1.run("matriarchctl -c old.yml list"))
    play(n1, store.block("store dump --close")[1:], fill=own)
    for host in [leader, *replicas]:
        play(host, store.block("systemctl restart"))
    until("a complete list", lambda: len(re.findall("streaming|Leader", n1.run("matriarchctl list"))) == 3)
    play(n1, store.block("resume --wait"), "Leader", fill=own)
    assert sql(healthy(members)[0], "select pg_postmaster_start_time()") == started, "Postgres was restarted"
    play(n1, Page("operate/monitoring.md").block("list --all"), "0 down")

    n1.run("rm records.json; matriarchctl store dump records.json")
    for host in [*replicas, leader]:
        play(host, store.command("systemctl stop"))
    play(n1, store.command("remove CLUSTER"), typed="main\nYes I am aware\n")
    play(n1, store.command("matriarchctl store load records.json"))
    start_service([leader, *replicas])
    sites(machine, members, standby)


def sites(machine, members, page):
    first = members[0]
    play(first, page.block("slots.site2"), "Configuration changed")
    left_out = {"slots": None, "synchronous_mode_strict": None}
    settings = merge(yaml.safe_load(first.run("matriarchctl show-config")), left_out)
    (other,) = machine.boot(far=11)
    other.run("tar -x -C /etc/matriarch < <(base64 -d)", first.run("tar -c -C /etc/matriarch passwords | base64"))
    other.run(f"matriarch --generate-config --scope site2 --members far=10.0.0.11 {FILE}", user="postgres")
    edit(other, {"bootstrap": {"dcs": settings}})
    edit(other, page.file("standby_cluster:").replace("db1.site1,db2.site1", "10.0.0.1,10.0.0.2,10.0.0.3"))
    start_service([other])
    assert sql(other, "select count(*) from orders") == "1000"
    play(other, page.command("slots.site1"))
    where = {"--host …": "--host 10.0.0.11", "--port …": "--port 5432"}
    play(first, page.command("demote-cluster"), fill=where)
    play(other, page.command("promote-cluster"))
    sql(other, "insert into orders values (0)")
    until("the row on the first site", lambda: sql(first, "select count(*) from orders") == "1001")
    until("the first site as a follower", lambda: "state: following" in other.run("matriarchctl show-config"))
