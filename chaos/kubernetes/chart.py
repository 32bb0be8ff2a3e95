"""The life of a release: one install, a change of each kind of value, bad values, and the uninstall."""

import base64
import contextlib
import os
import re
import subprocess
import time

import psycopg2
from statefulset import PAGE, StatefulSet, Writer, run, until

import application

S3 = "10.77.0.1:8333"
POD_AUTHORITY = "/var/lib/postgresql/matriarch.tls/root.crt"


@contextlib.contextmanager
def storage(cluster):
    """Runs an S3 server, and gives the release the first values of the page."""
    cluster.run("""mkdir s3; cd s3; openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=s3 -keyout key -out cert
        echo '{"identities": [{"name": "a", "actions": ["Admin"],
            "credentials": [{"accessKey": "ACCESS_KEY", "secretKey": "SECRET_KEY"}]}]}' >users""")
    weed = """weed server -dir=. -ip=10.77.0.1 -master.volumeSizeLimitMB=256 -volume.max=40 -master.peers=none -s3
        -s3.port.iceberg=0 -s3.config=users -s3.cert.file=cert -s3.key.file=key"""
    server = subprocess.Popen(weed.split(), cwd=cluster.dir / "s3", stderr=subprocess.DEVNULL)
    try:
        login = "--aws-sigv4 aws:amz:eu-central-1:s3 -u ACCESS_KEY:SECRET_KEY -H x-amz-content-sha256:UNSIGNED-PAYLOAD"
        until("the bucket", lambda: run(f"curl -fki {login} -X PUT https://{S3}/backups"))
        cluster.edit(values("credentials:"))
        options = {"repo1-s3-uri-style": "path", "repo1-storage-verify-tls": False, "repo1-bundle": True}
        cluster.edit({"backup": {"credentials": options}})
        yield
    finally:
        server.kill()


def values(words):
    """The block of the page that has these words."""
    return PAGE.file(words).replace("BUCKET/PATH", "backups/db").replace("s3.example.com", S3)


def uri(cluster, database):
    return base64.b64decode(cluster.get(f"secret {cluster.name}-{database}")["data"].get("uri", "")).decode()


def mount_authority(cluster):
    """Writes the CA certificate of the Secret into a file, as the kubelet does for an application."""
    file = cluster.dir / "ca.crt"
    file.write_bytes(base64.b64decode(cluster.get(f"secret {cluster.name}-app")["data"]["ca.crt"]))
    return file


def with_authority(cluster, address, file):
    """The URI with the path of another copy of the CA certificate."""
    return re.sub(f"sslrootcert=/run/secrets/{cluster.name}-[a-z]+/ca.crt", f"sslrootcert={file}", address)


def logs_in(cluster, address):
    """The URI must work in a pod, which also resolves its host."""
    address = with_authority(cluster, address, POD_AUTHORITY)
    return cluster.run(f"kubectl exec {cluster.name}-0 -- psql '{address}' -Atc 'select current_user'")


@contextlib.contextmanager
def django(cluster):
    """Runs Django with the URI and the CA in the Secret. At the end, the primary must have each row that it has written."""
    address, log = uri(cluster, "app"), cluster.dir / "django.log"
    assert f"@db-primary.{cluster.namespace}.svc:5432/app?sslmode=verify-full&" in address, address
    address = with_authority(cluster, address, mount_authority(cluster))
    with log.open("w") as output:
        process = subprocess.Popen(["/usr/bin/python3", "-c", application.DJANGO, address], stdout=output, stderr=output,
                                   env=os.environ | {"PGHOSTADDR": cluster.service})
    try:
        until("Django's first row", lambda: process.poll() is not None or "django " in log.read_text())
        yield log
        assert process.poll() is None, log.read_text()
    finally:
        process.kill()
    rows = {line for line in log.read_text().split("\n")[:-1] if line.startswith("django ")}
    with contextlib.closing(psycopg2.connect(address, hostaddr=cluster.service)) as session, session.cursor() as cursor:
        cursor.execute("select name from auth_group")
        assert rows and rows <= {name for (name,) in cursor}, "confirmed rows are lost"
    print(f"  Django: {len(rows)} rows, none lost")


def everywhere(cluster, statement):
    cluster.healthy(len(cluster.pods()))
    return {cluster.sql(statement, address)[0] for address in cluster.addresses.values()}


def containers(cluster):
    return {pod["status"]["containerStatuses"][0]["containerID"] for pod in cluster.pods()}


def change(cluster, log, block, what, is_done, is_heard=True):
    """Makes one edit and one upgrade. If Helm hears its verdict, it must be done when Helm ends."""
    failures = lambda: [line for line in log.read_text().splitlines() if line.startswith("FAILED")]
    began, before = time.monotonic(), len(failures())
    cluster.upgrade(block, wait=True)
    assert is_done() if is_heard else until(what, is_done), what
    print(f"  {what}: {time.monotonic() - began:.0f} s, failed transactions: {failures()[before:]}")


def changes(cluster):
    with storage(cluster):
        cluster.install()
        with django(cluster) as log:
            cluster.show("matriarchctl list")
            cluster.show("data.uri")
            assert "host=db-primary.default.svc " in cluster.show("connection-string")
            assert cluster.sql("show shared_buffers") == ["256MB"]
            until("the first backup", lambda: "full" in cluster.run("kubectl exec db-0 -- matriarchctl backup list"))
            running = containers(cluster)
            change(cluster, log, values("work_mem"), "a parameter",
                   lambda: everywhere(cluster, "show shared_buffers") == {"300MB"})
            assert "values of the Helm chart" in cluster.run(
                "! kubectl exec db-0 -- matriarchctl edit-config --force -p work_mem=1MB 2>&1")
            change(cluster, log, values("citext"), "a database", lambda: uri(cluster, "blog"))
            assert logs_in(cluster, old := uri(cluster, "blog")) == "blog"
            change(cluster, log, values("passwordVersion"), "its password", lambda: uri(cluster, "blog") != old)
            assert logs_in(cluster, uri(cluster, "blog")) == "blog"
            old = with_authority(cluster, old, POD_AUTHORITY)
            assert "authentication failed" in cluster.run(f"! kubectl exec db-0 -- psql '{old}' -c select 2>&1")
            cluster.run("helm rollback db --wait")
            assert "authentication failed" in cluster.run(f"! kubectl exec db-0 -- psql '{old}' -c select 2>&1")
            assert logs_in(cluster, uri(cluster, "blog")) == "blog"
            replicator = "host=db-primary user=replicator password=NEW_PASSWORD dbname=postgres replication=database"
            change(cluster, log, values("NEW_PASSWORD"), "the replication password", lambda: logs_in(cluster, replicator),
                   is_heard=False)
            until("the end of the change", lambda: cluster.page("new-secret") is not None and cluster.page("new-authority"))
            until("the new CA in the Secret", lambda: mount_authority(cluster).read_text().strip() == cluster.run(
                f"kubectl exec db-0 -- cat {POD_AUTHORITY}"))
            assert containers(cluster) == running, "a pod was restarted"
            change(cluster, log, values("memory: 2Gi"), "the memory",
                   lambda: everywhere(cluster, "show effective_cache_size") == {"1536MB"})
            change(cluster, log, values("members: 5"), "five members", lambda: cluster.healthy(5))
            change(cluster, log, {"members": 3}, "three members", cluster.healthy)
            bad_values(cluster)


def bad_values(cluster):
    for option, words in [("membrs=3", "'membrs' not allowed"), ("parameters.shared_buffers=2GB", "does not fit"),
                          ("storage.size=20Gi", "Enlarge the volumes")]:
        assert words in cluster.run(f"! helm upgrade db packaging/helm -f values.yaml --set {option} 2>&1")
    cluster.upgrade({"parameters": {"shared_buffers": "600MB"}}, wait=True)
    started, running = everywhere(cluster, "select pg_postmaster_start_time()"), containers(cluster)
    smaller = "resources.limits.memory=384Mi,parameters.shared_buffers=null,parameters.work_mem=null"
    for option, words in [("resources.limits.memory=64Mi", "at least 256Mi"), (f"{smaller},parameters.wrk_mem=1MB", "wrk_mem"),
                          ("databases.blog.extensions={postgis}", "postgis is not installed"),
                          ("parameters.shared_buffers=400MB,parameters.wrk_mem=1MB", "wrk_mem")]:
        printed = cluster.run(f"! helm upgrade db packaging/helm -f values.yaml --atomic --set '{option}' 2>&1")
        assert words in printed, printed
    cluster.show("job/db-check")
    assert containers(cluster) == running, "a pod was restarted"
    assert everywhere(cluster, "select count(*) from pg_settings where pending_restart") == {0}
    assert everywhere(cluster, "select pg_postmaster_start_time()") == started


def first_install(cluster):
    """A refused installation fails with the reason, and the corrected one has the least memory."""
    cluster.edit({"resources": {"limits": {"memory": "256Mi"}}, "databases": {"app": {"extensions": ["postgis"]}}})
    printed = cluster.run("! helm install db packaging/helm -f values.yaml 2>&1")
    assert "postgis is not installed" in printed, printed
    report = {"memberOf": ["pg_read_all_data"], "connectionLimit": 5}
    cluster.edit({"databases": {"app": {"extensions": []}}, "roles": {"report": report}})
    cluster.install()
    assert logs_in(cluster, uri(cluster, "app")) == "app"
    assert cluster.sql("select rolconnlimit from pg_roles where pg_has_role(oid, 'pg_read_all_data', 'member') "
                       "and rolname = 'report'") == [5]


def passwords(cluster):
    """All passwords change while two pods are only clients of the store, and while those two are scaled down."""
    def change_all(word, count):
        cluster.upgrade({"passwords": {name: f"{word} {name} 0123456789" for name in ["replication", "restapi", "raft"]}})
        for pod in range(count):
            until("the new password", lambda: word in cluster.run(
                f"kubectl exec db-{pod} -- cat /var/lib/postgresql/matriarch.passwords/raft"))
        until("the end", lambda: "done" in cluster.run("kubectl exec db-0 -- matriarchctl operation 2>&1"))

    cluster.upgrade({"members": 5}, wait=True)
    cluster.wait_for_start(5)
    with Writer(cluster):
        change_all("second", 5)
        cluster.run("kubectl exec db-4 -- matriarchctl switchover --candidate db-4 --force")
        cluster.healthy(5)
        cluster.upgrade({"members": 3})
        cluster.healthy()
        change_all("third", 3)
        cluster.upgrade({"members": 5})
        cluster.healthy(5)
        until("the missed password", lambda: "third" in cluster.run(
            "kubectl exec db-4 -- cat /var/lib/postgresql/matriarch.passwords/raft"))


def releases(cluster):
    """Two releases in a namespace, one with another user ID. A larger volume, a lost Secret, and the uninstall."""
    cluster.edit({"userID": 1000680000, "storage": {"className": "large"}})
    other = StatefulSet("shop", beside=cluster)
    other.upgrade()
    cluster.install()
    other.wait_for_start()
    with Writer(other):
        with Writer(cluster) as writer:
            assert logs_in(cluster, address := until("the URI", lambda: uri(cluster, "app"))) == "app"
            cluster.page("select now()")
            running = containers(cluster)
            cluster.page("patch CLAIM")
            cluster.page("--cascade=orphan")
            cluster.upgrade(values("size: 20Gi"), wait=True)
            assert cluster.get("pvc data-db-2")["spec"]["resources"]["requests"]["storage"] == "20Gi"
            assert containers(cluster) == running, "a pod was restarted"
        cluster.page("helm uninstall")
        until("the end of the pods", lambda: not cluster.pods())
        cluster.install()
        assert set(writer.rows) <= set(cluster.sql("select id::text from written"))
        assert until("the URI", lambda: uri(cluster, "app")) == address

        password = cluster.password
        cluster.run("helm upgrade db packaging/helm -f values.yaml --force-replace --server-side=false")
        assert until("the URI", lambda: uri(cluster, "app")) == address
        cluster.run("kubectl delete secret db && kubectl delete pods -l app.kubernetes.io/instance=db")
        cluster.healthy()
        cluster.install()
        assert cluster.password == password
        assert logs_in(cluster, until("a new URI", lambda: uri(cluster, "app") != address and uri(cluster, "app")))


def backups(cluster):
    with storage(cluster):
        cluster.install()
        until("a backup", lambda: cluster.page("backup run"))
        for statement in ["create table orders as select 1", "select pg_create_restore_point('good')", "drop table orders"]:
            cluster.sql(statement)
        cluster.page("restore --to", TARGET="point:good")
        cluster.page("restore --accept")
        cluster.healthy()
        cluster.sql("insert into orders values (2)")
        until("a backup", lambda: cluster.page("backup run"))

        cluster.page("helm uninstall")
        cluster.run("kubectl delete pvc,secret --all")
        cluster.edit(values("replace: true"))
        cluster.install()
        assert all(cluster.sql("table orders", address) == [1, 2] for address in cluster.addresses.values())
        assert logs_in(cluster, until("the URI", lambda: uri(cluster, "app"))) == "app"
        until("a backup", lambda: cluster.page("backup run"))

        copy = StatefulSet("staging", beside=cluster)
        copy.edit(cluster.values)
        copy.edit({"restore": {"replace": False, "release": "db"}})
        copy.install()
        assert copy.sql("table orders") == [1, 2] and logs_in(copy, until("the URI", lambda: uri(copy, "app"))) == "app"
        # It shares the repository, and has its own stanza.
        until("a backup of the copy", lambda: copy.page("backup run"))
        copy.page("helm uninstall")

        # A new pod joins the cluster, although the values still ask for a restore.
        cluster.page("delete pvc/")
        cluster.healthy()
