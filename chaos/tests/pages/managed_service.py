"""The import from a server without a superuser, under a writer, with a failover during the copy and a switchover."""

import re
import time

import outputs
from book import Page, play, show
from hosts import until
from steps import MAJOR, healthy, sql

PASSWORD = "password-of-the-provider"
# What a provider sets up. The role admin is not a superuser.
PROVIDER = f"""
create role admin login createrole createdb replication password '{PASSWORD}';
set role admin;
create role sales login password 'old';
create role analysts;
grant sales to admin;
create database sales owner sales;
"""
SCHEMA = """
create extension citext;
set role sales;
create table customers (id int generated always as identity primary key, name citext, visits int default 0);
insert into customers (name) select md5(n::text) from generate_series(1, 100000) n;
create table orders (id bigserial primary key, created timestamptz default now(), amount float default random());
create table "Events" (id int primary key) partition by range (id);
create table events_1 partition of "Events" default;
create table settings as select 0 as version;
create unlogged table sessions (id int primary key);
insert into sessions values (1);
create materialized view revenue as select sum(amount) from orders;
grant select on orders to analysts;
select lo_from_bytea(4711, 'an invoice');
"""
WRITE = (
    "with a as (update customers set visits = visits + 1 where id = 1), "
    "b as (update settings set version = version + 1) insert into orders default values returning id;"
)
APPLICATION = "PGPASSWORD=old psql -AtqX -h 10.0.0.9 -U sales sales"
page = Page("operate/import.md")


def run(machine, members):
    """`members` are a healthy generated cluster."""
    source = start_source(machine)
    for host in members:
        host.run(f"echo {source.address} sales.example.com >> /etc/hosts")
        host.write("/etc/matriarch/source.crt", source.read("/etc/postgresql/source.crt"))
        services = page.file("[source]").replace("PASSWORD_OF_ADMIN", PASSWORD)
        services = services.replace("PASSWORD_OF_POSTGRES", host.read("/etc/matriarch/passwords/superuser").strip())
        services = services.replace("10.0.0.1,10.0.0.2,10.0.0.3", ",".join(member.address for member in members))
        host.run("umask 077; cat > ~/.pg_service.conf", services, "postgres")
    leader, desk, *_ = healthy(members)
    writes = f"while sleep 0.03; do echo '{WRITE}'; done"
    source.write("/tmp/writer", f"{writes} | {APPLICATION} > /tmp/confirmed 2> /tmp/errors")
    source.run("touch /tmp/confirmed; systemd-run --unit writer sh /tmp/writer")
    wait_for_writes(source)

    desk.write("check.sql", page.file("create schema"), "postgres")
    printed = follow(desk, "-f check.sql")
    assert re.search(r"no primary key +\| settings", printed) and re.search(r"unlogged table +\| sessions", printed)
    for remedy in ["replica identity full", "set logged"]:
        sql(desk, page.command(remedy), "service=source")
    uri = re.search("^postgresql://.*", follow(desk, "database add"), re.M)[0]
    copy_with_failover(source, members, leader, desk)
    desk.run("matriarchctl switchover --force")
    until("the subscription", lambda: sql(desk, "select pid from pg_stat_subscription", "service=target"))
    follow(desk, "srsubstate")
    follow(desk, "refresh materialized view")
    assert source.read("/tmp/errors") == "", "the import has disturbed the application"

    desk.write("cutover", page.file("#!/bin/bash"), "postgres")
    cutover_with_a_difference(source, desk)
    began = time.monotonic()
    follow(desk, "bash cutover", "All 5 tables are equal")
    print(f"the cutover took {time.monotonic() - began:.1f} s")
    follow(desk, "--blobs")
    first_id = sql(desk, "insert into orders default values returning id", uri)
    follow(desk, "drop subscription")

    for write in ["delete from orders", 'insert into "Events" values (1)', "truncate events_1"]:
        assert "has moved" in desk.run(f"! psql service=source -c '{write}' 2>&1", user="postgres")
    source.run("systemctl stop writer")
    confirmed = source.read("/tmp/confirmed").split()
    assert set(confirmed) <= set(sql(desk, "select id from orders", uri).split())
    assert int(first_id) > max(map(int, confirmed)), "the sequence does not continue"
    for query, expected in {
        "select visits from customers where id = 1": str(len(confirmed)),
        "insert into customers default values returning id": "100001",
        "select encode(lo_get(4711), 'escape')": "an invoice",
        "select count(*) from revenue": "1",
        "select string_agg(distinct tableowner, ',') from pg_tables where schemaname = 'public'": "sales",
        "select has_table_privilege('analysts', 'orders', 'select')": "t",
    }.items():
        assert sql(desk, query, uri) == expected, query
    assert sql(source, "select slot_name from pg_replication_slots") == ""
    print(f"{len(confirmed)} confirmed rows were imported")


def follow(host, words, shows=""):
    block = page.block(words)
    return (show if block[0].output else play)(host, block, shows, user="postgres")


def start_source(machine):
    """Boots a server with TLS. Its time zone is not that of the cluster, which the comparison must not notice."""
    (source,) = machine.boot(source=9)
    key, certificate = "/etc/postgresql/source.key", "/etc/postgresql/source.crt"
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=sales.example.com"
    source.run(f"{new} -keyout {key} -out {certificate}", user="postgres")
    settings = "listen_addresses=* wal_level=logical wal_sender_timeout=10s timezone=Asia/Tokyo ssl=on".split()
    settings += [f"ssl_key_file={key}", f"ssl_cert_file={certificate}"]
    options = " ".join(f"-o '{setting}'" for setting in settings)
    source.run(f"pg_createcluster {MAJOR} main {options} -- --no-sync")
    source.run(f"echo hostssl all admin,sales all scram-sha-256 >> /etc/postgresql/{MAJOR}/main/pg_hba.conf")
    source.run(f"pg_ctlcluster {MAJOR} main start")
    sql(source, PROVIDER)
    sql(source, "set role admin;" + SCHEMA, "sales")
    return source


def wait_for_writes(source):
    before = source.read("/tmp/confirmed").count("\n")
    until("new rows on the source", lambda: source.read("/tmp/confirmed").count("\n") > before + 2)


def hold(host, service, name, statement):
    """Runs a statement in a transaction, and leaves it open. Returns a function that commits it."""
    script = f"begin;\n{statement};\n\\! touch /tmp/{name}; until [ ! -e /tmp/{name} ]; do sleep 0.1; done\ncommit;\n"
    host.write(f"/tmp/{name}.sql", script)
    host.run(f"systemd-run --uid postgres psql service={service} -v ON_ERROR_STOP=1 -f /tmp/{name}.sql")
    until(f"the transaction {name}", lambda: host.run(f"ls /tmp/{name}"))
    return lambda: host.run(f"rm /tmp/{name}")


def copy_with_failover(source, members, leader, desk):
    """The leader loses power while it copies one table, and has changes of the others that no standby has."""

    def unready():
        return sql(desk, "select srrelid::regclass from pg_subscription_rel where srsubstate <> 'r'", "service=target")

    # The copy of customers waits at its last row, for a transaction that has the same key.
    hold(leader, "target", "last-row", "insert into customers (id) overriding system value values (100000)")
    follow(desk, "create subscription")
    until("the other tables", lambda: unready() == "customers")
    until("the copy", lambda: sql(leader, "select 1 from pg_stat_progress_copy where tuples_processed > 50000"))
    # The daemon stays off, so that a standby takes over with what it has.
    leader.run("systemctl disable matriarch")
    leader.run("kill -STOP " + " ".join(sql(leader, "select pid from pg_stat_replication").split()))
    # Long enough for an asynchronous subscription to confirm rows. After 3 s the leader would give up its standbys.
    time.sleep(0.8)
    leader.reboot(power_loss=True)
    until("all tables", lambda: unready() == "")
    leader.run("systemctl enable --now matriarch")
    healthy(members)


def cutover_with_a_difference(source, desk):
    """The cutover waits for an open transaction and for the subscription. It finds one changed value. Then back."""
    sql(desk, "update customers set visits = 1 where id = 77777", "service=target")
    commit = hold(desk, "source", "late-write", "insert into sessions values (2)")
    resume = hold(desk, "target", "slow-target", "lock sessions in exclusive mode")
    desk.run(f"(set +e; {page.command('bash cutover')}; echo exit $?) > cutover.log 2>&1 &", user="postgres")
    waits = "select 1 from pg_stat_activity where usename = 'admin' and wait_event = '{}'"
    until("the wait for the open transaction", lambda: sql(source, waits.format("relation")))
    commit()
    until("the wait for the last write", lambda: sql(source, waits.format("PgSleep")))
    resume()
    until("the end of the cutover", lambda: "exit" in desk.read("/tmp/cutover.log"))
    printed = desk.read("/tmp/cutover.log")
    print(printed)
    assert re.findall(r"^[<>] public.(\w+)", printed, re.M) == ["customers"] * 2 and "exit 1" in printed, printed
    assert not outputs.missing(page.file("< public."), printed), printed
    follow(desk, "drop function")
    sql(desk, "update customers set visits = 0 where id = 77777", "service=target")
    wait_for_writes(source)
