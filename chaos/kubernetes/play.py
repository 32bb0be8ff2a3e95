#!/usr/bin/python3 -Bu
"""Follows the page on Kubernetes, with faults and with bad input.

Usage: cluster play.py [PART]...
Without a PART, all but the benchmarks are played. Those are matriarch and patroni, with ROUNDS=10 of each fault.
"""

import json
import os
import shutil
import statistics
import subprocess
import sys
import time
import traceback

import yaml
from difficult import DifficultCluster, outside_server
from statefulset import (FAULTS, PAGE, ROOT, StatefulSet, Writer, container_killed, frozen, one_endpoint, pod_cut_off,
                         pod_deleted, run, until)


def manifests(cluster):
    """Needs only the API server."""
    cluster.page("./secret")
    cluster.run("kubectl apply --warnings-as-errors --validate=strict -k .")
    cluster.run("kubectl set selector service db-primary pod=leader")
    for options in ["", "--server-side --force-conflicts"]:
        cluster.run(f"kubectl apply {options} -k .")
        assert cluster.get("service db-primary")["spec"]["selector"] == {"pod": "leader"}
    allowed = ["patch services/db-primary", "patch pods/db-2", "get statefulsets/db --subresource=scale"]
    for request in [*allowed, "get secrets/db", "delete pods/db-2", "patch pods/other", "patch statefulsets/db"]:
        answer = cluster.run(f"kubectl auth can-i {request} --as system:serviceaccount:{cluster.namespace}:db || :")
        assert answer == ("yes" if request in allowed else "no"), request
    *_, rule = yaml.safe_load_all(cluster.run("kubectl kustomize monitoring"))
    alerts = yaml.safe_load((ROOT / "packaging/prometheus/alerts.yml").read_text())
    assert rule["spec"] == alerts, "run packaging/prometheus/write-rule"


def matriarch(cluster, rounds=int(os.environ.get("ROUNDS", 10))):
    leader, waits = cluster.install(), {fault: [] for fault in FAULTS}
    # The rollout of each round ends the back-off of restarted containers.
    for fault in FAULTS * rounds:
        with Writer(cluster) as writer:
            fault(cluster, leader, writer)
            leader = cluster.healthy()
        waits[fault].append(writer.longest)
        print(f"  {fault.__name__}: writes waited {writer.longest:.2f} s")
    for fault, seconds in waits.items():
        print(f"  {fault.__name__}: median {statistics.median(seconds):.2f} s, worst {max(seconds):.2f} s")


def patroni(cluster):
    shutil.copy(ROOT / "chaos/kubernetes/patroni.yaml", cluster.dir / "kustomization.yaml")
    matriarch(cluster)


def faults(cluster):
    matriarch(cluster, rounds=1)
    for words in ["matriarchctl list", "-L role", "psql", "work_mem", "matriarchctl why"]:
        cluster.page(words)
    assert '"restricted"' in cluster.page("doctor")
    selector = {"role": "master", "app.kubernetes.io/name": "matriarch"}
    cluster.run(f"kubectl patch service db-primary -p '{json.dumps({'spec': {'selector': selector}})}'")
    until("a selector that fits", lambda: "role" not in cluster.get("service db-primary")["spec"]["selector"])
    assert "app.kubernetes.io/name" in cluster.get("service db-primary")["spec"]["selector"]
    cluster.healthy()
    (cluster.dir / "root.crt").write_text(cluster.page("root.crt"))
    checked = {"sslmode": "verify-full", "sslrootcert": cluster.dir / "root.crt", "target_session_attrs": "standby"}
    with cluster.connect("db-replicas", hostaddr=cluster.get("service db-replicas")["spec"]["clusterIP"], **checked):
        pass
    checked["target_session_attrs"] = "any"
    with cluster.connect(f"db-0.db.{cluster.namespace}.svc", hostaddr=cluster.addresses["db-0"], **checked):
        pass
    assert "with this container" in cluster.run("kubectl exec db-0 -- matriarchctl handover db db-1 --force 2>&1 || :")
    cluster.sql("alter role postgres password 'unknown to the pods'")
    cluster.password = "unknown to the pods"
    cluster.run("kubectl delete pods --all")
    cluster.healthy()


def difficult(cluster):
    def volumes_lost(cluster, leader, _):
        cluster.run(f"kubectl delete {{pvc/data-,pvc/more-,pod/}}{leader}")

    def old_volume(cluster, leader, _):
        replica = next(pod for pod in cluster.addresses if pod != leader)
        volume, process = cluster.volume(replica, "more"), cluster.process(replica)
        run("cp -a tablespace snapshot", cwd=volume)
        for pod in [leader, replica]:
            cluster.sql("checkpoint", cluster.addresses[pod])
            # Longer than the pause between two marks.
            time.sleep(6)
        run(f"kill -STOP {process}; mv tablespace lost; mv snapshot tablespace; kill -9 {process}", cwd=volume)
        cluster.logs(replica, "is older than the data directory")
        until("a new copy", lambda: cluster.page("reinit", db_1=replica))

    def all_pods_deleted(cluster, *_):
        cluster.run("kubectl delete pods --all")

    with outside_server():
        checks = DifficultCluster(cluster)
        leader = checks.check([])
        for fault in [*FAULTS, volumes_lost, old_volume, all_pods_deleted]:
            with checks.load(), Writer(cluster) as writer:
                time.sleep(2)
                fault(cluster, leader, writer)
                cluster.healthy()
            leader = checks.check(writer.rows)
            print(f"  {fault.__name__}: writes waited {writer.longest:.2f} s")


def scale(cluster):
    cluster.install()
    with Writer(cluster):
        for _ in range(2):
            cluster.page("--replicas=5")
            cluster.healthy(5)
            cluster.run("kubectl exec db-3 -- matriarchctl switchover --candidate db-4 --force")
            cluster.page("--replicas=3")
            cluster.healthy()
            until("two slots", lambda: cluster.sql("select count(*) from pg_replication_slots") == [2])
            assert "db-4" not in cluster.run("kubectl exec db-0 -- matriarchctl list 2>&1")
            assert (cluster.volume("db-4") / "matriarch/PG_VERSION").exists()
        cluster.page("--replicas=5")
        cluster.healthy(5)
        cluster.run("kubectl exec db-3 -- matriarchctl switchover --candidate db-4 --force")
        cluster.healthy(5)
        # The leader and a standby are scaled down, and end without a switchover.
        processes = f"{cluster.process('db-3')} {cluster.process('db-4')}"
        run(f"kill -STOP {processes}")
        cluster.page("--replicas=3")
        run(f"kill -9 {processes}")
        cluster.logs("db-0", "db-4 was scaled down, and may have the last commits: run kubectl .* --replicas=5")
        for count in [5, 3]:
            cluster.page(f"--replicas={count}")
            cluster.healthy(count)
        # Kubernetes then applies fsGroup to all files again.
        cluster.volume("db-1").chmod(0o750)
        for options in ["", "--force"]:
            cluster.run(f"kubectl delete pods --all {options}")
            cluster.healthy()


def volumes(cluster):
    cluster.edit("accessModes:", "storageClassName: small\n        accessModes:")
    leader = cluster.install()
    with Writer(cluster):
        cluster.page("delete pvc/", db_1=leader)
        old, leader = leader, cluster.healthy()
        cluster.page("reinit", db_1=old)
        cluster.healthy()
        run(f"cat /dev/zero >{cluster.volume(old)}/filler || kill -9 {cluster.process(old)}")
        until("the log of the crash", lambda: cluster.page("--previous", db_1=old))
        until("the full volume", lambda: "100%" in cluster.page("df -h", db_1=old))
        cluster.page("quarantine list", db_0=leader)
        run(f"mount -o remount,size=2G {cluster.volume(old)}")
        cluster.healthy()


def two_volumes(cluster):
    leader = cluster.install()
    kept, other = [pod for pod in cluster.addresses if pod != leader]
    cluster.sql("create table orders as select 1")
    until("the table", lambda: cluster.sql("table orders", cluster.addresses[kept]))
    cluster.run(f"kubectl delete {{pvc/data-,pod/}}{{{leader},{other}}}")
    for pod in [leader, other]:
        cluster.logs(pod, "store is not available yet")
    for words in ["mv matriarch.raft", "--replicas=0", "--replicas=3"]:
        cluster.page(words)
    until("a leader", lambda: "primary" in cluster.page("-L role") or cluster.page("matriarchctl failover", db_0=kept))
    assert cluster.healthy() == kept and cluster.sql("table orders") == [1]


def nodes(cluster):
    leader = cluster.install()
    with Writer(cluster) as writer:
        node = cluster.get(f"pod {leader}")["spec"]["nodeName"]
        run(f"kubectl drain {node} --delete-emptydir-data && kubectl uncordon {node}")
        leader = cluster.healthy()
        # The kubelet hangs, so the old leader goes on beside a new pod with its name and a new volume.
        node, authority = cluster.get(f"pod {leader}")["spec"]["nodeName"], cluster.page("root.crt")
        with open(f"/proc/{cluster.process(leader)}/ns/net") as network, Writer(cluster, network):
            with frozen(f"kubelet --hostname-override {node}"):
                cluster.run(f"kubectl cordon {node}; kubectl delete pvc data-{leader} --wait=false")
                cluster.page("pod db-1 --force", db_1=leader)
                cluster.healthy()
                writer.writes()
            run(f"kubectl uncordon {node}")
            cluster.healthy()
    assert cluster.page("root.crt") == authority
    print(f"  writes waited {writer.longest:.1f} s")


def api_server(cluster):
    leader = cluster.install()
    process, others = cluster.process(leader), ",".join(ip for pod, ip in cluster.addresses.items() if pod != leader)
    with frozen("kube-apiserver"):
        with Writer(cluster) as writer:
            time.sleep(60)
        assert writer.errors == 0
        run(f"kill {process}")
        with until("a new primary", lambda: cluster.connect(others, target_session_attrs="read-write")):
            pass
    cluster.healthy()


def dns(cluster):
    leader = cluster.install()
    for fault in [container_killed, pod_cut_off, pod_deleted]:
        with Writer(cluster) as writer:
            with frozen("coredns"):
                # Longer than any cache.
                time.sleep(6)
                fault(cluster, leader, writer)
                writer.writes()
            leader = cluster.healthy()
        print(f"  {fault.__name__}: writes waited {writer.longest:.2f} s")


def lost_secret(cluster):
    cluster.install()
    for words in ["delete secret", "delete pods -l"]:
        cluster.page(words)
    cluster.password = cluster.page("get secret")
    for role in ["replicator", "postgres"]:
        until("a primary", lambda: cluster.page(f"password {role}") is not None)
    cluster.healthy()


def bad_input(cluster):
    cluster.edit("replicas: 3", "replicas: 2")
    cluster.page("apply -k .")
    cluster.logs("db-0", "create the Secret db")
    cluster.page("./secret")
    cluster.run("kubectl delete pods --all")
    cluster.logs("db-0", "has replicas: 2")
    cluster.run("kubectl delete rolebinding db")
    cluster.logs("db-0", "apply the Role")
    cluster.edit("replicas: 2", "replicas: 3")
    cluster.start()
    cluster.page("--replicas=0")

    other = StatefulSet("other")
    other.edit("replicas: 3", "replicas: 1")
    other.edit("mountPath: /var/lib/postgresql}", "mountPath: /var/lib/postgresql, readOnly: true}")
    other.page("./secret")
    other.page("apply -k .")
    other.logs("db-0", "is not writable")
    run(f"cp -aT {cluster.volume('db-0')} {other.volume('db-0')}")
    other.edit("postgresql, readOnly: true}", "postgresql}")
    other.run("kubectl apply -k . && kubectl delete pod db-0 --ignore-not-found")
    other.logs("db-0", "the volume belongs to")
    run(f"diff -r -x socket {cluster.volume('db-0')} {other.volume('db-0')}")
    run(f"kubectl delete namespace {other.namespace} --wait=false")


def backups(cluster):
    cluster.run("""mkdir s3; cd s3; openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=s3 -keyout key -out cert
        echo '{"identities": [{"name": "a", "actions": ["Admin"],
            "credentials": [{"accessKey": "KEY", "secretKey": "SECRET"}]}]}' >users""")
    weed = """weed server -dir=. -ip=10.77.0.1 -master.volumeSizeLimitMB=256 -volume.max=40 -master.peers=none -s3
        -s3.port.iceberg=0 -s3.config=users -s3.cert.file=cert -s3.key.file=key"""
    storage = subprocess.Popen(weed.split(), cwd=cluster.dir / "s3", stderr=subprocess.DEVNULL)
    keys = """s3-key=KEY s3-key-secret=SECRET s3-endpoint=10.77.0.1:8333 s3-region=eu-central-1 s3-uri-style=path
        storage-verify-tls=n bundle=y"""
    (cluster.dir / "s3.conf").write_text("".join(f"repo1-{line}\n" for line in keys.split()))
    settings = {"repository": "s3://backups/db", "credentials_file": "/run/secrets/matriarch/s3.conf"}
    (cluster.dir / "backup.yml").write_text(yaml.dump({"backup": settings}))
    try:
        cluster.page("./secret")
        cluster.page("patch secret")
        cluster.start()
        login = "--aws-sigv4 aws:amz:eu-central-1:s3 -u KEY:SECRET -H x-amz-content-sha256:UNSIGNED-PAYLOAD"
        until("the bucket", lambda: run(f"curl -fki {login} -X PUT https://10.77.0.1:8333/backups"))
        cluster.page("<backup.yml")
        cluster.run("kubectl exec db-0 -- matriarchctl restart db --force")
        until("a backup", lambda: cluster.page("backup run"))
        for statement in ["create table orders as select 1", "select pg_create_restore_point('good')", "drop table orders"]:
            cluster.sql(statement)
        cluster.page("restore --to", TARGET="point:good")
        cluster.page("restore --accept")
        cluster.healthy()
        cluster.sql("insert into orders values (2)")
        until("a backup", lambda: cluster.page("backup run"))

        cluster.run("kubectl delete -k . && kubectl delete pvc,secret --all")
        line = next(line for line in PAGE.splitlines() if line.startswith("args:"))
        cluster.edit("args: [matriarch, container]", line.replace("BUCKET/PATH", "backups/db"))
        cluster.page("./secret")
        cluster.page("patch secret")
        cluster.start()
        assert all(cluster.sql("table orders", address) == [1, 2] for address in cluster.addresses.values())
    finally:
        storage.kill()


def passes(part):
    cluster, began = StatefulSet(part.__name__), time.monotonic()
    try:
        if part is patroni:
            part(cluster)
        else:
            with one_endpoint(cluster):
                part(cluster)
        print(f"{part.__name__}: passed in {time.monotonic() - began:.0f} s")
        return True
    except Exception:
        print(f"{part.__name__}: FAILED\n{traceback.format_exc()}")
        print(cluster.run("kubectl get pods -L role; kubectl logs -l app.kubernetes.io/instance --prefix --tail=-1 | grep -v UTC || :"))
        return False
    finally:
        run(f"kubectl delete namespace {cluster.namespace} --wait=false")


TESTS = [manifests, faults, difficult, scale, volumes, two_volumes, bad_input, backups, nodes, api_server, dns,
         lost_secret]
PARTS = {part.__name__: part for part in [*TESTS, matriarch, patroni]}
if not set(sys.argv[1:]) <= set(PARTS):
    sys.exit(f"{__doc__}The parts: {', '.join(PARTS)}")
sys.exit(not all([passes(part) for part in [PARTS[name] for name in sys.argv[1:]] or TESTS]))
