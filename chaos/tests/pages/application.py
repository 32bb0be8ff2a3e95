"""From the installation to applications: Django at the primary, and node-postgres at a pool if it is installed."""

import os
import pathlib
import shutil

import managed_service
from book import Page, play, show
from hosts import until
from steps import FILE, healthy, install, installed_cluster, sql

DJANGO = """
import os, sys, time, django, dj_database_url
from django.conf import settings
database = dj_database_url.parse(sys.argv[1])
settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth"])
django.setup()
from django.contrib.auth.models import Group
from django.core.management import call_command
from django.db import connection, transaction
call_command("migrate", verbosity=0)
while not time.sleep(0.02 if os.path.exists("/tmp/rush") else 0.5):
    try:
        with transaction.atomic():
            group = Group.objects.create(name=f"django {time.time_ns()}")
        print(group.name, flush=True)
    except Exception as error:
        print("FAILED", repr(error), flush=True)
    # As after each request.
    connection.close()
"""

NODE = """
const pool = new (require("/srv/backups/node_modules/pg").Pool)({connectionString: process.argv[2], maxUses: 20});
pool.on("error", error => console.log("FAILED", error.message));
async function write(client) {
  for (let number = 0; ; number++) {
    const name = `node ${client} ${number}`;
    await pool.query("insert into auth_group (name) values ($1)", [name])
      .then(() => console.log(name), error => console.log("FAILED", error.message));
    await new Promise(resume => setTimeout(resume, require("fs").existsSync("/tmp/rush") ? 30 : 500));
  }
}
[1, 2, 3].forEach(write);
"""


def run(machine):
    members = n1, n2, n3 = installed_cluster(machine)
    pool, databases, tuning = (Page(f"operate/{name}.md") for name in ["pgbouncer", "databases", "settings"])
    # Debian's package starts a PgBouncer of its own on localhost.
    until("the pools", lambda: n1.run("matriarchctl connection-string --pool").count("6432") == 3)
    n2.run("systemctl stop matriarch; pkill pgbouncer; while pgrep pgbouncer; do sleep 0.1; done; systemctl start pgbouncer matriarch")
    healthy(members)
    until("the pools", lambda: n1.run("matriarchctl connection-string --pool").count("6432") == 3)

    show(n1, databases.block("--extension"), "postgresql://blog:")
    printed = show(n1, install.block("database add"))
    assert "Warning" not in printed, printed
    play(n1, pool.block("connection-string --pool"), "port=6432,6432,6432")
    uri = next(line for line in printed.splitlines() if line.startswith("postgresql://"))
    logs = [start(n1, "django", "python3", DJANGO, uri)]
    if modules := os.environ.get("MATRIARCH_NODE_MODULES"):
        shutil.copytree(modules, machine.shared / "node_modules")
        single = n1.run("matriarchctl connection-string --driver node-postgres -d shop -U shop 2>/dev/null").strip()
        single = single.replace("postgresql://shop@10.0.0.1:6432", uri.split("@")[0] + "@10.0.0.2:6432")
        logs.append(start(n1, "node", shutil.which("node"), NODE, single))

    def failures():
        return [line for log in logs for line in n1.read(log).splitlines() if line.startswith("FAILED")]

    def go_on(command=""):
        """A session ends with its primary. Each application must find the next one by itself.

        The applications write at their full pace only during the command and this check.
        """
        n1.run(f"touch /tmp/rush; {command}")
        for log in logs:
            seen = len(n1.read(log))
            newest = lambda: n1.read(log)[seen:].splitlines()[-10:]
            until("new rows", lambda: sum(not line.startswith("FAILED") for line in newest()) == 10)
        n1.run("rm /tmp/rush")

    go_on("matriarchctl switchover --force")
    healthy(members)
    go_on("matriarchctl restart --force")
    (n4,) = machine.boot(n4=4)
    n4.run("MATRIARCH_MEMORY=1GB matriarch join " + n1.run("matriarchctl member add n4 10.0.0.4 2>/dev/null").split("join ")[1])
    members = [*members, n4]
    healthy(members)
    assert sql(n4, "show shared_buffers") == "256MB" != sql(n1, "show shared_buffers")
    before = failures()
    go_on("matriarchctl new-passwords --force")
    assert failures() == before, failures()[len(before):]
    healthy(members)
    # As `member add` asks. The application at a pool needs no change.
    n1.run("systemctl stop application-django")
    longer = uri.replace("10.0.0.3", "10.0.0.3,10.0.0.4").replace("port=5432", "port=5432,5432")
    n1.run(f"mv {logs[0]} {logs[0]}.first")
    start(n1, "django", "python3", DJANGO, longer)
    go_on("matriarchctl switchover --candidate n4 --force")
    # The pool of a host follows the leader while its daemon is down.
    n2.run("systemctl stop matriarch")
    go_on("matriarchctl switchover --candidate n1 --force")
    n2.run("systemctl start matriarch")
    leader = healthy(members)[0]
    go_on()
    n1.run(f"systemctl stop 'application-*'; cat {logs[0]}.first >> {logs[0]}")
    confirmed = {line for log in logs for line in n1.read(log).splitlines()} - set(failures())
    assert confirmed <= set(sql(leader, "select name from auth_group", "shop").splitlines())
    print(f"{len(confirmed)} rows of {len(logs)} applications, and {len(failures())} errors")

    replica = f"psql '{uri.split('@')[0]}@10.0.0.3:6432/shop-replica' -Atc 'select pg_is_in_recovery()'"
    until("a replica behind the second name", lambda: n1.run(replica).strip() == "t")
    play(n1, pool.command("pgbouncer.port=6432"))
    play(n1, pool.block("connection-string --pool"), "10.0.0.4")
    play(n1, pool.block("show pools"), "cl_waiting")
    play(n1, tuning.block("work_mem=64MB"), "Configuration changed")
    assert "n4 has" not in play(n1, tuning.block("matriarch doctor"), "huge pages")
    show(n1, tuning.block("900GB"), "lower one of them", fill={"matriarchctl": "! matriarchctl"})
    assert "# A quarter of the memory" in n1.read(FILE)
    assert sql(leader, "select count(*) > 0 from pg_stat_statements") == "t"

    play(n1, databases.command("--new-password"), "postgresql://shop:")
    play(n1, databases.block("openssl rand"))
    for host in members[1:]:
        host.write("/etc/matriarch/reports.password", n1.read("/etc/matriarch/reports.password"), "postgres")
    n1.write("databases.yml", databases.file("password_file"))
    play(n1, databases.block("--apply"), "Configuration changed")
    login = "PGPASSWORD=$(cat /etc/matriarch/reports.password) psql -h 10.0.0.3 -p 6432 -U reports reports"
    until("the declared database", lambda: n1.run(f"{login} -Atc \"select similarity('a', 'a')\"").strip() == "1")
    managed_service.run(machine, members)


def start(host, name, interpreter, program, uri):
    """Starts an application, and waits for its first row. Returns the file with its confirmed rows and its errors."""
    file, log = pathlib.PurePath(f"/tmp/{name}-application"), f"/tmp/{name}.log"
    host.write(file, program)
    host.write(f"{file}.sh", f"NODE_NO_WARNINGS=1 exec {interpreter} {file} '{uri}' > {log} 2>&1")
    host.run(f"touch {log}; systemd-run --unit application-{name} sh {file}.sh")
    first = until("the first row", lambda: host.read(log))
    assert first.startswith(name), first
    return log
