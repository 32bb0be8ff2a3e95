"""A cluster in a namespace of its own, the faults of its pods, and clients that check it."""

import contextlib
import ctypes
import json
import os
import pathlib
import shutil
import subprocess
import threading
import time
import urllib.request
import uuid

import psycopg2

ROOT = pathlib.Path(__file__).resolve().parents[2]
WORK = pathlib.Path(os.environ["WORK"])
PAGE = (ROOT / "docs/src/operate/kubernetes.md").read_text()
TIMEOUT = 240


def run(command, **options):
    ended = subprocess.run(["bash", "-eo", "pipefail", "-c", command], capture_output=True, text=True, timeout=TIMEOUT,
                           **options)
    assert ended.returncode == 0, f"{command}\n{ended.stdout}{ended.stderr}"
    return ended.stdout.strip()


def until(what, probe):
    """Waits until `probe` returns something. An error counts as "not yet"."""
    end, last = time.monotonic() + TIMEOUT, None
    while time.monotonic() < end:
        try:
            if found := probe():
                return found
        except (AssertionError, OSError, psycopg2.Error) as error:
            last = error
        time.sleep(1)
    raise TimeoutError(f"waited in vain for {what}\n{last or ''}")


@contextlib.contextmanager
def frozen(pattern):
    """Stops the processes of this Kubernetes whose command line begins like this."""
    run(f"pkill -STOP -f '^{pattern}'")
    try:
        yield
    finally:
        run(f"pkill -CONT -f '^{pattern}'")


class StatefulSet:
    def __init__(self, name):
        self.namespace = f"{name.replace('_', '-')}-{uuid.uuid4().hex[:4]}"
        self.dir = WORK / self.namespace
        shutil.copytree(ROOT / "packaging/kubernetes", self.dir)
        run(f"kubectl create namespace {self.namespace}")
        levels = "pod-security.kubernetes.io/{enforce,warn}=restricted"
        run(f"kubectl label namespace {self.namespace} {levels}")

    def run(self, command):
        return run(f'kubectl() {{ command kubectl -n {self.namespace} "$@"; }}; {command}', cwd=self.dir)

    def page(self, words, **names):
        """Runs the first command of the manual with these words. `db_1="db-2"` replaces a name in it."""
        blocks = [block.split("```")[0] for block in PAGE.split("```sh\n")[1:]]
        command = next(line for line in "".join(blocks).splitlines() if words in line)
        for name, value in names.items():
            command = command.replace(name.replace("_", "-"), value)
        return self.run(command)

    def edit(self, old, new):
        file = self.dir / "statefulset.yaml"
        assert old in file.read_text(), old
        file.write_text(file.read_text().replace(old, new))

    def get(self, what):
        return json.loads(self.run(f"kubectl get -o json {what}"))

    def install(self):
        self.page("./secret")
        return self.start()

    def start(self):
        self.page("apply -k .")
        self.password = self.page("get secret")
        self.service = self.get("service db-primary")["spec"]["clusterIP"]
        leader = self.healthy()
        self.sql("create table if not exists written (id uuid)")
        return leader

    def connect(self, host=None, **options):
        timeouts = {"connect_timeout": 2, "tcp_user_timeout": 500, "keepalives_idle": 1, "keepalives_interval": 1}
        session = psycopg2.connect(host=host or self.service, user="postgres", password=self.password,
                                   **timeouts, **options)
        session.autocommit = True
        return contextlib.closing(session)

    def sql(self, statement, host=None):
        with self.connect(host) as session, session.cursor() as cursor:
            cursor.execute(statement)
            return [row[0] for row in cursor] if cursor.description else []

    def healthy(self, count=3):
        """Waits until all pods are ready, in the quorum and labeled, and returns the name of the leader."""
        def probe():
            pods = self.get("pods")["items"]
            assert not any("deletionTimestamp" in pod["metadata"] for pod in pods)
            roles = [pod["metadata"]["labels"].get("role", "") for pod in pods]
            assert sorted(roles) == ["primary"] + ["replica"] * (count - 1), roles
            assert all(pod["status"].get("containerStatuses", [{}])[0].get("ready") for pod in pods)
            self.addresses = {pod["metadata"]["name"]: pod["status"]["podIP"] for pod in pods}
            leader = pods[roles.index("primary")]["metadata"]["name"]
            members = urllib.request.urlopen(f"http://{self.addresses[leader]}:8008/cluster", timeout=5).read()
            assert members.count(b'"quorum_standby"') == count - 1, members
            states = self.sql("select state from pg_stat_replication where application_name like 'db-%'")
            assert states == ["streaming"] * (count - 1)
            return leader
        return until("a healthy cluster", probe)

    def logs(self, pod, words):
        line = until(words, lambda: self.run(f"kubectl logs {pod} | grep '{words}'")).splitlines()[0]
        print(f"  {pod}: {line}")

    def volume(self, pod, claim="data"):
        return WORK / "volumes" / self.get(f"pvc {claim}-{pod}")["spec"]["volumeName"]

    def process(self, pod):
        """Returns the first process of the pod's container."""
        container = self.get(f"pod {pod}")["status"]["containerStatuses"][0]["containerID"].split("/")[-1]
        return min(map(int, run(f"grep -sl {container} /proc/[0-9]*/cgroup | cut -d/ -f3 || :").split()))

    @contextlib.contextmanager
    def cut_off(self, pod):
        """Drops all packets of a pod. Returns its network namespace."""
        with open(f"/proc/{self.process(pod)}/ns/net") as network:
            nft = f"nsenter --net=/proc/{os.getpid()}/fd/{network.fileno()} nft"
            chains = [f"chain {way}put_ {{ type filter hook {way}put priority 0; {way[0]}ifname eth0 drop; }};"
                      for way in ["in", "out"]]
            run(f"{nft} 'table inet cut {{ {' '.join(chains)} }}'")
            yield network
            run(f"{nft} delete table inet cut")


class Writer(threading.Thread):
    """Inserts rows through the primary's Service, or on localhost in the `network` of a pod.

    At its end the primary must have each confirmed row. So a second writer shows as lost rows.
    """

    def __init__(self, cluster, network=None):
        super().__init__(daemon=True)
        self.cluster, self.network, self.rows, self.errors, self.ends = cluster, network, {}, 0, False

    def run(self):
        if self.network:
            assert ctypes.CDLL(None).setns(self.network.fileno(), 0) == 0
        while not self.ends:
            try:
                with self.cluster.connect(self.network and "127.0.0.1", target_session_attrs="read-write") as session:
                    while not self.ends:
                        row = str(uuid.uuid4())
                        session.cursor().execute("insert into written values (%s)", [row])
                        self.rows[row] = time.monotonic()
                        time.sleep(0.02)
            except psycopg2.Error:
                self.errors += 1
                time.sleep(0.05)

    def writes(self):
        before = len(self.rows)
        until("writes", lambda: len(self.rows) > before + 5)

    def __enter__(self):
        self.start()
        if not self.network:
            self.writes()
        return self

    def __exit__(self, error, *_):
        if not error and not self.network:
            self.writes()
        self.ends = True
        times = list(self.rows.values())
        self.longest = max((after - before for before, after in zip(times, times[1:])), default=0)
        lost = not error and set(self.rows) - set(self.cluster.sql("select id::text from written"))
        assert not lost, f"{len(lost)} confirmed rows are lost"


@contextlib.contextmanager
def one_endpoint(cluster):
    """Fails if the primary's Service has led to two pods."""
    watch = f"kubectl -n {cluster.namespace} get endpointslices -w -l kubernetes.io/service-name=db-primary"
    output = r'-o=jsonpath={.endpoints[*].addresses[0]}{"\n"}'
    process = subprocess.Popen([*watch.split(), output], stdout=subprocess.PIPE, text=True)
    try:
        yield
    finally:
        process.kill()
    states = process.communicate()[0].splitlines()
    assert all(len(state.split()) < 2 for state in states), states


def pod_deleted(cluster, leader, _):
    cluster.run(f"kubectl delete pod {leader}")


def rollout_restart(cluster, *_):
    cluster.page("rollout restart")
    cluster.page("rollout status")


def container_killed(cluster, leader, writer):
    run(f"kill -9 {cluster.process(leader)}")
    writer.writes()


def pod_cut_off(cluster, leader, writer):
    with cluster.cut_off(leader) as network, Writer(cluster, network):
        writer.writes()
        time.sleep(2)


FAULTS = [pod_deleted, rollout_restart, container_killed, pod_cut_off]
