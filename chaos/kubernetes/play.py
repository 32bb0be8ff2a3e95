#!/usr/bin/python3 -Bu
"""Follows the page on Kubernetes, with faults and with bad input.

Usage: cluster play.py [PART]...
Without a PART, all but the benchmarks are played. Those are matriarch and patroni, with ROUNDS=10 of each fault.
Then each command of the page must have run. With MATRIARCH_BLESS=1, the outputs on the page are written again.
"""

import base64
import json
import os
import shutil
import statistics
import sys
import time
import traceback

import yaml
from chart import backups, changes, first_install, passwords, releases
from difficult import DifficultCluster, outside_server
from statefulset import (FAULTS, PAGE, ROOT, StatefulSet, Writer, container_killed, frozen, one_endpoint, pod_cut_off,
                         pod_deleted, run, until)

import book
import outputs


ROUNDS = int(os.environ.get("ROUNDS", 10))
EVERY_VALUE = """
members: 11
storage: {className: fast, extra: {wal: {size: 1Gi, mountPath: /wal}}}
parameters: {vacuum_freeze_table_age: 100000000, shared_buffers: 0.5GB}
databases: {my_blog: {owner: writer, extensions: [citext], pool: transaction}}
roles: {writer: {password: hidden, passwordVersion: 3, memberOf: [pg_monitor], connectionLimit: 0}}
passwords: {raft: hidden}
pool: {size: 10, maxClients: 100}
backup: {repository: /backups/all, claim: shared, credentials: {repo1-cipher-pass: hidden}}
restore: {from: s3://bucket/path, release: other, to: "2026-12-24 17:45:00+00", replace: true}
networkPolicy: {clients: [{podSelector: {matchLabels: {app: shop}}}]}
settings: {ttl: 20}
node: {tags: {zone: $(a)}}
image: {tag: "1", pullSecrets: [registry]}
userID: 1000680000
nodeSelector: {disk: ssd}
tolerations: [{key: database, operator: Exists}]
priorityClassName: system-cluster-critical
podAnnotations: {a: b}
podLabels: {c: d}
affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [
  {key: disk, operator: Exists}]}]}}}
services: {primary: {annotations: {e: f}}, replicas: {annotations: {g: h}}}
serviceAccount: {annotations: {i: j}}
"""
BAD_VALUES = {"pool.sise=3": "'sise' not allowed", "members=2": "needs 3 pods",
              "resources.limits.memory=64Mi": "at least 256Mi", "databases.postgres.owner=postgres": "reserved",
              "parameters.shared_buffers=1GB": "does not fit", "backup.repository=/backups": "set backup.claim",
              "backup.repository=s3://a/b,restore.from=s3://a/b/": "would overwrite"}


def manifests(cluster):
    """Needs only the API server."""
    cluster.run("helm lint --strict packaging/helm")
    cluster.run("cp -rL packaging copy; copy/write-manifests; copy/prometheus/write-rule")
    assert not cluster.run("diff -r {packaging,copy}/kubernetes || :"), "run write-manifests and write-rule"
    cluster.edit(EVERY_VALUE)
    render = "helm template all packaging/helm -f values.yaml"
    assert cluster.run(render) == cluster.run(render)
    cluster.run(f"{render} | kubectl apply --warnings-as-errors --validate=strict -f -")
    settings = cluster.get("configmap all-settings")["data"]["settings.yml"]
    assert '"vacuum_freeze_table_age": 100000000' in settings and "hidden" not in settings, settings
    assert '"connection_limit": 0' in settings, settings
    assert cluster.get("service all-replicas")["metadata"]["annotations"]["g"] == "h"
    assert "kind: PodMonitor" in cluster.run(f"{render} --set podMonitor.enabled=true,podMonitor.labels.k=l")
    ports = [cluster.get(f"secret all-{name}")["data"]["port"] for name in ["app", "my-blog"]]
    assert [base64.b64decode(port) for port in ports] == [b"5432", b"6432"], ports
    for option, words in BAD_VALUES.items():
        assert words in cluster.run(f"! helm template db packaging/helm --set {option} 2>&1"), option

    cluster.page("apply -k")
    # What the pods write must stay.
    cluster.run("kubectl set selector service db-primary pod=leader")
    cluster.run("""kubectl patch secret db -p '{"stringData": {"raft": "kept"}}'""")
    for options in ["", "--server-side --force-conflicts"]:
        cluster.run(f"kubectl apply --warnings-as-errors --validate=strict {options} -k packaging/kubernetes")
        assert cluster.get("service db-primary")["spec"]["selector"] == {"pod": "leader"}
        assert "raft" in cluster.get("secret db")["data"]
    allowed = ["patch services/db-primary", "patch pods/db-2", "get statefulsets/db --subresource=scale",
               "patch secrets/db", "patch secrets/db-app", "get secrets/db.passwords", "get configmaps/db-settings"]
    refused = ["get secrets/all", "create secrets", "patch configmaps/db-settings", "delete pods/db-2",
               "patch pods/other", "patch statefulsets/db"]
    for request in allowed + refused:
        answer = cluster.run(f"kubectl auth can-i {request} --as system:serviceaccount:{cluster.namespace}:db || :")
        assert answer == ("yes" if request in allowed else "no"), request
    *_, rule = yaml.safe_load_all(cluster.run("kubectl kustomize packaging/kubernetes/monitoring"))
    assert rule["kind"] == "PrometheusRule" and "systemctl" not in str(rule)


def matriarch(cluster, rounds=ROUNDS):
    measure(cluster, cluster.install(), rounds)


def measure(cluster, leader, rounds):
    waits = {fault: [] for fault in FAULTS}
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
    cluster.run("helm template db packaging/helm --no-hooks >cluster.yaml; kubectl apply -k .")
    measure(cluster, cluster.wait_for_start(), ROUNDS)


def root(cluster):
    return until("the CA certificate", lambda: cluster.run(r"kubectl get secret db-app -o jsonpath='{.data.ca\.crt}' | base64 -d"))


def faults(cluster):
    matriarch(cluster, rounds=1)
    for words in ["matriarchctl list", "-L role", "psql", "matriarchctl why", "matriarchctl restart"]:
        cluster.page(words)
    advice = cluster.page("doctor")
    assert '"restricted"' in advice and not any(word in advice for word in ["systemd", "systemctl", "sudo", "modprobe"]), advice
    selector = {"role": "master", "app.kubernetes.io/name": "matriarch"}
    cluster.run(f"kubectl patch service db-primary -p '{json.dumps({'spec': {'selector': selector}})}'")
    until("a selector that fits", lambda: "role" not in cluster.get("service db-primary")["spec"]["selector"])
    assert "app.kubernetes.io/name" in cluster.get("service db-primary")["spec"]["selector"]
    cluster.healthy()
    (cluster.dir / "root.crt").write_text(root(cluster))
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
        claims = {claim: cluster.volume(leader, claim) for claim in ["data", "more"]}
        cluster.run(f"kubectl delete --wait=false {{pvc/data-,pvc/more-,pod/}}{leader}")
        until("new volumes", lambda: all(cluster.get(f"pvc {claim}-{leader}")["spec"].get("volumeName", old.name) != old.name
                                         for claim, old in claims.items()))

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
            cluster.upgrade({"members": 5})
            cluster.healthy(5)
            cluster.run("kubectl exec db-3 -- matriarchctl switchover --candidate db-4 --force")
            cluster.upgrade({"members": 3})
            cluster.healthy()
            until("two slots", lambda: cluster.sql("select count(*) from pg_replication_slots") == [2])
            assert "db-4" not in cluster.run("kubectl exec db-0 -- matriarchctl list 2>&1")
            assert (cluster.volume("db-4") / "matriarch/PG_VERSION").exists()
        cluster.upgrade({"members": 5})
        cluster.healthy(5)
        cluster.run("kubectl exec db-3 -- matriarchctl switchover --candidate db-4 --force")
        cluster.healthy(5)
        # The leader and a standby are scaled down, and end without a switchover.
        processes = f"{cluster.process('db-3')} {cluster.process('db-4')}"
        run(f"kill -STOP {processes}")
        cluster.upgrade({"members": 3})
        run(f"kill -9 {processes}")
        cluster.logs("db-0", "db-4 was scaled down, and may have the last commits: scale to 5 pods")
        for count in [5, 3]:
            cluster.upgrade({"members": count})
            cluster.healthy(count)
        # Kubernetes then applies fsGroup to all files again.
        cluster.volume("db-1").chmod(0o750)
        for options in ["", "--force"]:
            cluster.run(f"kubectl delete pods --all {options}")
            cluster.healthy()


def volumes(cluster):
    cluster.edit({"storage": {"className": "small"}})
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
    for words in ["mv matriarch.raft", "members=0", "--for=delete", "members=3"]:
        cluster.page(words)
    until("a leader", lambda: "primary" in cluster.page("-L role") or cluster.page("matriarchctl failover", db_0=kept))
    assert cluster.healthy() == kept and cluster.sql("table orders") == [1]


def nodes(cluster):
    leader = cluster.install()
    with Writer(cluster) as writer:
        node = cluster.get(f"pod {leader}")["spec"]["nodeName"]
        run(f"kubectl drain {node} --delete-emptydir-data")
        until("a pod that waits", lambda: "topology spread" in json.dumps(cluster.get(f"pod {leader}")["status"]))
        run(f"kubectl uncordon {node}")
        cluster.healthy()
        # No node is spare.
        cluster.upgrade({"minNodes": 2}, wait=True)
        leader = cluster.healthy()
        # The kubelet hangs, so the old leader goes on beside a new pod with its name and a new volume.
        node, authority = cluster.get(f"pod {leader}")["spec"]["nodeName"], root(cluster)
        with open(f"/proc/{cluster.process(leader)}/ns/net") as network, Writer(cluster, network):
            with frozen(f"kubelet --hostname-override {node}"):
                cluster.run(f"kubectl cordon {node}; kubectl delete pvc data-{leader} --wait=false")
                cluster.page("pod db-1 --force", db_1=leader)
                cluster.healthy()
                writer.writes()
            run(f"kubectl uncordon {node}")
            cluster.healthy()
    assert root(cluster) == authority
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


def bad_input(cluster):
    cluster.run("helm template db packaging/helm --no-hooks | sed 's/replicas: 3/replicas: 2/' >cluster.yaml")
    cluster.run("kubectl apply -f cluster.yaml; kubectl delete secret db")
    cluster.logs("db-0", "create the Secret db")
    cluster.run("kubectl apply -f cluster.yaml; kubectl delete pods --all")
    cluster.logs("db-0", "has replicas: 2")
    cluster.run("kubectl delete rolebinding db")
    cluster.logs("db-0", "apply the manifests again")
    cluster.page("apply -k")
    cluster.wait_for_start()
    cluster.run("kubectl scale statefulset db --replicas=0")
    until("the end of the pods", lambda: not cluster.pods())

    other = StatefulSet("other")
    render = "helm template db packaging/helm --no-hooks | sed 's/replicas: 3/replicas: 1/"
    other.run(render + "; s|/var/lib/postgresql}|/var/lib/postgresql, readOnly: true}|' | kubectl apply -f -")
    other.logs("db-0", "is not writable")
    run(f"cp -aT {cluster.volume('db-0')} {other.volume('db-0')}")
    other.run(render + "' | kubectl apply -f - && kubectl delete pod db-0 --ignore-not-found")
    other.logs("db-0", "the volume belongs to")
    run(f"diff -r -x socket -x '.s.PGSQL*' {cluster.volume('db-0')} {other.volume('db-0')}")
    run(f"kubectl delete namespace {other.namespace} --wait=false")


def passes(part):
    cluster, began = StatefulSet(part.__name__), time.monotonic()
    try:
        if part is patroni:
            part(cluster)
        else:
            with one_endpoint(cluster):
                part(cluster)
        assert not outputs.DIFFERENCES, "\n".join(outputs.DIFFERENCES)
        print(f"{part.__name__}: passed in {time.monotonic() - began:.0f} s")
        return True
    except Exception:
        print(f"{part.__name__}: FAILED\n{traceback.format_exc()}")
        print(cluster.run("kubectl get pods -L role; kubectl logs -l app.kubernetes.io/instance --prefix --tail=-1 | grep -v UTC || :"))
        return False
    finally:
        outputs.DIFFERENCES.clear()
        run(f"kubectl delete namespace {cluster.namespace} --wait=false")


TESTS = [manifests, changes, first_install, passwords, releases, backups, faults, difficult, scale, volumes,
         two_volumes, bad_input, nodes, api_server, dns]
PARTS = {part.__name__: part for part in [*TESTS, matriarch, patroni]}
if not set(sys.argv[1:]) <= set(PARTS):
    sys.exit(f"{__doc__}The parts: {', '.join(PARTS)}")
if not all([passes(part) for part in [PARTS[name] for name in sys.argv[1:]] or TESTS]):
    sys.exit(1)
unplayed = [command for block in PAGE.blocks for command in block if command not in book.PLAYED]
if unplayed and not sys.argv[1:]:
    sys.exit("No part plays these commands:\n" + "\n".join(unplayed))
