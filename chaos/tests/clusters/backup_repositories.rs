//! Tests the second repository, the loss of all hosts, damaged pages, and logical dumps.

use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use matriarch_chaos::cluster::shared_memory;
use matriarch_chaos::cluster::spec::SUPERUSER_PASSWORD;
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use matriarch_dcs::Moment;
use serde_json::{Value, json};

use crate::backup_drills::{change_settings, doctor, why_says};
use crate::backups::{
    LEAP_DAY, TIMEOUT, backed_up, ctl, directory, done, drills_on_request, has_backup, moment, newest_label,
    prepare, refused, restored, shell, size_of_run, start_with, unscheduled,
};

const ORDERS: &str = "select count(*) from orders";

/// Runs `matriarch --generate-config --restore-from` for a host with this directory and these programs of Postgres.
/// Returns the file, or the error.
pub fn generate(
    cluster: &Cluster,
    (host, programs): (&Path, &Path),
    repository: &Path,
    more: &[&str],
) -> Result<Value, String> {
    let (file, mut command) = (host.join("generated.yml"), Command::new(cluster.binary("matriarch")));
    command
        .args(["--generate-config", "--members", "n1=127.0.0.1", "--replace", "--restore-from"])
        .arg(repository)
        .args(more);
    command.env("PATRONI_POSTGRESQL_DATA_DIR", host.join("data")).arg(&file).current_dir(host);
    RunAs::choose().unwrap().apply(command.env("PATRONI_POSTGRESQL_BIN_DIR", programs));
    let ended = command.output().unwrap();
    let text =
        std::fs::read_to_string(&file).map_err(|_| String::from_utf8_lossy(&ended.stderr).into_owned())?;
    Ok(serde_saphyr::from_str(&text).unwrap())
}

/// Returns why `--restore-from` is refused on an empty host. It must leave no data and no keys there.
pub fn refusal(cluster: &Cluster, repository: &Path, more: &[&str]) -> String {
    let host = directory(cluster, &format!("host-{}", fastrand::u64(..)));
    let why = generate(cluster, (&host, &cluster.tools.postgres), repository, more).unwrap_err();
    assert!(!host.join("generated.restore.conf").exists() && !host.join("data").exists(), "{why}");
    why
}

/// Kills the node, and removes its data, its store and its log.
pub fn lose_disk(node: &ClusterNode) {
    node.kill();
    shell(&node.dir, "rm -rf data data.* raft generated.* log");
    shared_memory::remove_saved_deadlines(&node.dir);
}

/// Starts a cluster whose members have the section `bootstrap` of `--restore-from`. Returns when it is healthy.
pub async fn start_from(cluster: &Cluster, repository: &Path, more: &[&str]) {
    begin_restore(cluster, repository, more);
    cluster.explain(cluster.wait_healthy(TIMEOUT * 10).await).unwrap();
}

fn begin_restore(cluster: &Cluster, repository: &Path, more: &[&str]) {
    for node in &cluster.nodes {
        let host = (node.dir.as_path(), cluster.tools.postgres.as_path());
        let generated = generate(cluster, host, repository, &[&["--scope", "demo"], more].concat()).unwrap();
        node.edit(&json!({"bootstrap": null})).unwrap();
        node.edit(&json!({"bootstrap": generated["bootstrap"]})).unwrap();
        node.start().unwrap();
    }
}

/// Waits until the leader has made a backup on its timeline. Returns the number of backups.
pub async fn has_own_backup(cluster: &Cluster) -> usize {
    let (leader, _) = cluster.roles().await.unwrap();
    let timeline = leader.timeline().await.unwrap();
    let made = until(TIMEOUT * 10, "a backup of the new cluster", async || {
        let state = leader.get("/backups").await?.json();
        let all = state["backups"].as_array().cloned().unwrap_or_default();
        let is_made = all.last().is_some_and(|newest| newest["timeline"] == timeline);
        anyhow::ensure!(is_made && state["running"].is_null(), "/backups is {state}");
        Ok(Some(all.len()))
    });
    cluster.explain(made.await).unwrap()
}

/// A second repository that cannot be used stops nothing. Then it gets backups and drills. The first one is lost, and
/// later all hosts: the second one is enough each time.
#[tokio::test]
async fn a_second_repository_outlives_the_first_one_and_all_hosts() {
    let (cluster, first) = backed_up(Spec::generated(1), json!({"drill": drills_on_request()})).await;
    let (leader, second) = (&cluster.nodes[0], cluster.dir().join("far/backups"));
    refused(
        &cluster,
        &["edit-config", "--force", "-s", "backup.options.repo2-path=/b"],
        "backup.second_repository",
    )
    .await;
    shell(
        cluster.dir(),
        "touch far; printf 'repo2-cipher-type=aes-256-cbc\\nrepo2-cipher-pass=secret\\n' > keys",
    );
    let backup = json!({"second_repository": second, "second_retention": "30d", "credentials_file": cluster.dir().join("keys")});
    change_settings(&cluster, leader, json!({"backup": backup})).await;
    refused(&cluster, &["backup", "run"], "in the second repository: ").await;
    assert_eq!(has_backup(&cluster, leader).await["backups"].as_array().unwrap().len(), 2);

    shell(cluster.dir(), "rm far; mkdir far");
    directory(&cluster, "far/backups");
    done(&cluster, &["backup", "run", "--incremental"]).await;
    leader.sql("create table orders as select generate_series(1, 42)").await.unwrap();
    done(&cluster, &["backup", "drill"]).await;
    assert_eq!(has_backup(&cluster, leader).await["second"]["drill"]["problems"], json!([]));
    let file = shell(&second, "ls backup/demo/*F/bundle/1");
    shell(&second, &format!("mv {file} ../saved"));
    refused(&cluster, &["backup", "verify"], "in the second repository: the repository is damaged").await;
    shell(&second, &format!("mv ../saved {file}"));
    done(&cluster, &["backup", "verify"]).await;

    let before = moment(leader).await;
    leader.sql("select pg_switch_wal(); insert into orders values (43)").await.unwrap();
    let segment = leader.cell("select pg_walfile_name(pg_current_wal_lsn())").await.unwrap();
    change_settings(&cluster, leader, json!({"maximum_lag_on_failover": 4711})).await;
    done(&cluster, &["backup", "check"]).await;
    let label = shell(&second, "cd backup/demo; ls -d *F");
    shell(&first, "rm -r ./*");
    leader.sql("insert into orders values (44)").await.unwrap();
    assert!(ctl(&cluster, &["backup", "list"]).await.1.contains(&label));
    assert_eq!(restored(&cluster, &["--to", "latest"], ORDERS).await, "44");

    leader.kill();
    shell(cluster.dir(), "sed s/repo2/repo1/ keys > new-keys; sed s/secret/other/ new-keys > wrong-keys");
    let [keys, wrong] = ["new-keys", "wrong-keys"]
        .map(|name| format!("--credentials-file={}/{name}", cluster.dir().display()));
    for (more, words) in [
        (["--scope=demo", &wrong, "--to=latest"], "pass phrase"),
        (["--scope=other", &keys, "--to=latest"], "no backup of a cluster other"),
        (["--scope=demo", &keys, "--to=2020-01-01 00:00+00"], "the earliest time that works"),
    ] {
        let why = refusal(&cluster, &second, &more);
        assert!(why.contains(words), "{why}");
    }
    let refusal = |to| refusal(&cluster, &second, &["--scope=demo", &keys, to]);
    assert!(refusal("--to=FF/0").contains("the archive ends at"));
    let file = shell(&second, &format!("ls archive/demo/*/*/{segment}-*"));
    shell(&second, &format!("mv {file} ../saved"));
    let why = refusal("--to=latest");
    assert!(why.contains(&segment) && why.contains("--stop-at-gap"), "{why}");
    shell(&second, &format!("mv ../saved {file}"));
    let new = Cluster::prepare(Spec::generated(2)).await.unwrap();
    start_from(&new, &second, &[&keys, "--to", &before]).await;
    assert!(new.nodes.iter().all(|node| !node.whole_log().contains("exited unexpectedly")));
    let leader = new.leader().await.unwrap();
    assert_eq!(leader.cell(ORDERS).await.unwrap(), "42");
    assert_eq!(leader.get("/config").await.unwrap().json()["maximum_lag_on_failover"], 4711);
    has_own_backup(&new).await;
}

const CUSTOMERS: &str = "select count(*) from pg_hba_file_rules where address = '192.0.2.0'";

/// The only host loses its disk, and is restored from each of two repositories. The backups have a standby's delay.
#[tokio::test]
async fn a_lost_host_is_restored_to_several_times() {
    let (cluster, first) = prepare(Spec::generated(1)).await;
    let (leader, second) = (&cluster.nodes[0], directory(&cluster, "far"));
    let mut backup = unscheduled(&first);
    backup["second_repository"] = json!(second);
    backup["options"]["repo1-retention-full"] = json!(1);
    start_with(&cluster, &json!({"backup": backup})).await;
    let has_both = until(TIMEOUT, "a backup in the second repository", async || {
        let state = leader.get("/backups").await?.json();
        Ok((state["second"]["backups"][0].is_object() && state["running"].is_null()).then_some(()))
    });
    cluster.explain(has_both.await).unwrap();
    leader.sql("alter system set recovery_min_apply_delay = '1h'").await.unwrap();
    leader.sql("create database shop").await.unwrap();
    done(&cluster, &["backup", "run"]).await;
    add_many_access_rules(&cluster).await;

    leader.sql("create table orders ()").await.unwrap();
    let before_drop = moment(leader).await;
    leader.sql("drop database shop").await.unwrap();
    leader.sql("insert into orders default values").await.unwrap();
    let after_drop = moment(leader).await;
    leader.sql("insert into orders default values").await.unwrap();
    leader.sql("select pg_switch_wal(); create table beats as select clock_timestamp() as at").await.unwrap();
    let segment = leader.cell("select pg_walfile_name(pg_current_wal_lsn())").await.unwrap();
    done(&cluster, &["backup", "check"]).await;
    let why = refusal(&cluster, &second, &["--scope", "demo"]);
    assert!(why.contains("still takes writes"), "{why}");
    let last_write = write_beats(leader).await;

    a_restore_of_all_hosts_does_not_lose_a_database_that_was_dropped_later(&cluster, &second, &before_drop)
        .await;
    all_hosts_are_restored_twice(&cluster, &second, &after_drop).await;
    a_new_cluster_waits_for_a_segment_that_cannot_be_read(&cluster, &first, &segment).await;
    let settings = leader.get("/config").await.unwrap().json();
    assert_eq!(settings["backup"].get("second_repository"), None, "it has a later timeline");
    assert_eq!(leader.cell(CUSTOMERS).await.unwrap(), "700");
    a_lost_host_loses_less_than_a_minute(leader, &last_write).await;
}

/// They are too long for an annotation of a backup.
async fn add_many_access_rules(cluster: &Cluster) {
    let leader = &cluster.nodes[0];
    let settings = leader.send("GET", "/config", &json!({})).await.unwrap().json();
    let mut rules = settings["postgresql"]["pg_hba"].as_array().unwrap().clone();
    rules.extend(
        (0..700).map(|n| json!(format!("hostssl customer_{n} customer_{n} 192.0.2.0/24 scram-sha-256"))),
    );
    cluster.patch_config(&json!({"postgresql": {"pg_hba": rules}})).await.unwrap();
    cluster.wait_answer(leader, CUSTOMERS, "700", TIMEOUT).await.unwrap();
}

/// Writes for `MATRIARCH_BACKUP_SECONDS`, and returns the time in the last row.
async fn write_beats(leader: &ClusterNode) -> String {
    let end = Moment::now() + Duration::from_secs(size_of_run("MATRIARCH_BACKUP_SECONDS", 1).into());
    loop {
        let beat = "insert into beats select clock_timestamp() from pg_sleep(0.1) returning at";
        let last = leader.cell(beat).await.unwrap();
        if Moment::now() >= end {
            return last;
        }
    }
}

async fn a_lost_host_loses_less_than_a_minute(leader: &ClusterNode, last_write: &str) {
    let missing =
        leader.cell(&format!("select extract(epoch from '{last_write}' - max(at)) from beats")).await;
    let missing: f64 = missing.unwrap().parse().unwrap();
    println!("the last {missing:.1} s of writes are missing");
    assert!(missing <= 60.0, "{missing}");
}

/// The next commit after this time is that of `DROP DATABASE`. The restore stops, and names a position that works.
async fn a_restore_of_all_hosts_does_not_lose_a_database_that_was_dropped_later(
    cluster: &Cluster,
    repository: &Path,
    time: &str,
) {
    let node = &cluster.nodes[0];
    lose_disk(node);
    begin_restore(cluster, repository, &["--to", time]);
    let advice = "generate the files again with --to ";
    cluster.wait_log(node, advice, TIMEOUT * 4).await.unwrap();
    let log = node.log();
    let position =
        log.split_once(advice).unwrap().1.split(|it: char| it != '/' && !it.is_ascii_hexdigit()).next();
    lose_disk(node);
    start_from(cluster, repository, &["--to", position.unwrap()]).await;
    let limit = node.cell("select datconnlimit from pg_database where datname = 'shop'").await;
    assert_eq!(limit.unwrap(), "-1");
}

/// The first restore went back too far, and the second one gets a later row.
async fn all_hosts_are_restored_twice(cluster: &Cluster, repository: &Path, time: &str) {
    let node = &cluster.nodes[0];
    assert_eq!(node.cell(ORDERS).await.unwrap(), "0");
    has_own_backup(cluster).await;
    lose_disk(node);
    start_from(cluster, repository, &["--to", time]).await;
    assert_eq!(node.cell(ORDERS).await.unwrap(), "1");
    has_own_backup(cluster).await;
}

/// After the loss of all hosts, a segment that cannot be read is not taken for the end of the archive. The new cluster
/// makes a backup, and keeps the old one.
async fn a_new_cluster_waits_for_a_segment_that_cannot_be_read(
    cluster: &Cluster,
    repository: &Path,
    segment: &str,
) {
    let node = &cluster.nodes[0];
    lose_disk(node);
    let file = shell(repository, &format!("ls archive/demo/*/*/{segment}-*"));
    shell(repository, &format!("chmod 0 {file}"));
    tokio::join!(start_from(cluster, repository, &[]), async {
        cluster.wait_log(node, "will be tried again", TIMEOUT).await.unwrap();
        shell(repository, &format!("chmod 600 {file}"));
    });
    assert_eq!(node.cell(ORDERS).await.unwrap(), "2");
    assert_eq!(node.cell("select to_regclass('beats')").await.unwrap(), "beats", "it is in that segment");
    assert_eq!(has_own_backup(cluster).await, 2);
}

/// The alarm names the table and the member with a good copy. The last good backup stays, and a restore uses it.
pub async fn a_damaged_page_is_an_alarm_and_the_last_good_backup_stays(cluster: &Cluster, repository: &Path) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let good = newest_label(cluster, leader).await;
    change_settings(cluster, leader, json!({"backup": {"options": {"repo1-retention-full": 1}}})).await;
    for sql in [
        "create table orders as select generate_series(1, 5000)",
        "vacuum (freeze, analyze) orders",
        "checkpoint",
    ] {
        leader.sql(sql).await.unwrap();
    }
    let file = leader.data().join(leader.cell("select pg_relation_filepath('orders')").await.unwrap());
    std::fs::OpenOptions::new().write(true).open(file).unwrap().write_all_at(b"damaged!", 12_000).unwrap();
    let words =
        format!("the table public.orders of the database postgres ({} has a good copy)", replicas[0].name);
    refused(cluster, &["backup", "run"], &words).await;
    assert!(doctor(cluster, leader).contains(&words));
    why_says(cluster, &words).await;
    assert!(done(cluster, &["restore", "--to", "latest"]).await.contains(&good));
    done(cluster, &["backup", "discard"]).await;

    leader.sql("drop table orders; checkpoint").await.unwrap();
    done(cluster, &["backup", "run"]).await;
    assert_eq!(shell(repository, "ls -d backup/demo/*F | wc -l"), "1", "the number counts backups");
    assert!(!doctor(cluster, leader).contains("damaged"));
    change_settings(cluster, leader, json!({"backup": {"options": null}})).await;
}

/// A database with an unlogged table is dumped from the leader, the others from a replica.
pub async fn dumps_are_made_on_a_schedule(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    leader.sql("create database \"a/b\tc=d\"").await.unwrap();
    leader.sql("create role app; alter database template1 set role app").await.unwrap();
    leader.sql("create unlogged table cache as select 4711 as id").await.unwrap();
    cluster.wait_answer(replicas[0], "select to_regclass('cache')", "cache", TIMEOUT).await.unwrap();
    let dumps = directory(cluster, "dumps");
    has_first_dump(cluster, leader, &dumps).await;
    moment(leader).await;
    let text = done(cluster, &["backup", "dump"]).await;
    assert!(
        text.contains(&format!("a/b\tc=d (from {}), postgres (from {})", replicas[0].name, leader.name)),
        "{text}"
    );
    assert_eq!(
        shell(&dumps, "cd demo/*Z; echo *"),
        "a%2Fb%09c%3Dd.dump complete postgres.dump roles.sql template1.dump"
    );
    assert!(rows_in(cluster, &format!("{}/demo/*/postgres.dump", dumps.display())).contains("4711"));
    a_standby_with_another_certificate_is_not_dumped(cluster, leader, replicas[0]).await;
    change_settings(cluster, leader, json!({"dump": {"directory": "/proc/none"}})).await;
    refused(cluster, &["backup", "dump"], "check dump.directory").await;
    why_says(cluster, "dump the databases").await;
}

/// Turns the dumps on. The first one is made without a request, and must succeed.
async fn has_first_dump(cluster: &Cluster, leader: &ClusterNode, dumps: &Path) {
    let dump = json!({"directory": dumps, "retention": 1, "schedule": LEAP_DAY});
    change_settings(cluster, leader, json!({"dump": dump})).await;
    let first = until(TIMEOUT, "the first dump", async || {
        Ok(leader.get("/backups").await?.json()["dump"].as_object().cloned())
    });
    assert_eq!(cluster.explain(first.await).unwrap()["problems"], json!([]));
}

/// Returns a dump as SQL.
fn rows_in(cluster: &Cluster, file: &str) -> String {
    shell(cluster.dir(), &format!("{}/pg_restore -f - {file}", cluster.tools.postgres.display()))
}

/// Returns the file that `restore --table` has named.
fn file_of_table(printed: &str) -> &str {
    printed.split("DATABASE ").nth(1).unwrap().lines().next().unwrap()
}

/// Each further database is in all later copies, so they come last.
#[tokio::test]
async fn one_table_is_dumped_from_a_backup() {
    let postgresql = json!({"parameters": {"max_prepared_transactions": 1}});
    let (cluster, _) = backed_up(Spec::generated(1), json!({"postgresql": postgresql})).await;
    let leader = &cluster.nodes[0];
    leader.sql("create unlogged table cache as select 4711 as id").await.unwrap();
    refused(&cluster, &["restore", "--to", "latest", "--table", "cache"], "public.cache is unlogged").await;
    printed_commands_load_all_or_nothing(&cluster, leader).await;
    a_table_comes_from_a_tablespace_that_is_gone(&cluster, leader).await;
    a_table_comes_from_one_of_several_databases(&cluster, leader).await;
}

/// The tablespace was created after the backup.
async fn a_table_comes_from_a_tablespace_that_is_gone(cluster: &Cluster, leader: &ClusterNode) {
    for sql in [
        &format!("create tablespace gone location '{}'", directory(cluster, "gone").display()),
        "create table \"Orders\" (id int) partition by list (id)",
        "create table part partition of \"Orders\" default tablespace gone; insert into part values (4712)",
    ] {
        leader.sql(sql).await.unwrap();
    }
    let before = moment(leader).await;
    leader.sql("drop table \"Orders\"").await.unwrap();
    leader.sql("drop tablespace gone").await.unwrap();
    let text = done(cluster, &["restore", "--to", &before, "--table", "\"Orders\""]).await;
    assert!(rows_in(cluster, file_of_table(&text)).contains("4712"));
    assert_eq!(shell(cluster.dir(), "ls gone; find . -path '*.backup/*' -name PG_VERSION"), "");
}

/// The database has a client encoding that lacks a character, and a prepared transaction holds a lock. With
/// `--database`, the other one is left out.
async fn a_table_comes_from_one_of_several_databases(cluster: &Cluster, leader: &ClusterNode) {
    for sql in [
        "create database latin encoding 'LATIN1' locale 'C' template template0",
        "alter database latin set client_encoding = 'WIN1251'",
    ] {
        leader.sql(sql).await.unwrap();
    }
    let in_latin = |sql: &str| {
        let (psql, server) = (cluster.tools.postgres.join("psql"), leader.postgres);
        let url = format!("postgresql://postgres:{SUPERUSER_PASSWORD}@{server}/latin?client_encoding=UTF8");
        shell(cluster.dir(), &format!("{} -X '{url}' -c \"{sql}\"", psql.display()));
    };
    in_latin("create table größe as select 'é'");
    has_first_dump(cluster, leader, &directory(cluster, "dumps")).await;
    leader.sql("create database other").await.unwrap();
    done(cluster, &["backup", "run"]).await;
    in_latin("begin; lock größe; prepare transaction 'held'");
    let before = moment(leader).await;
    in_latin("rollback prepared 'held'");
    done(cluster, &["restore", "--to", &before, "--table", "größe"]).await;

    in_latin("insert into größe values ('x')");
    // For a moment, it has the name of the one that is wanted.
    let swap = "alter database latin rename to third; alter database other rename to latin; \
        alter database third rename to other";
    leader.sql(swap).await.unwrap();
    let swapped = moment(leader).await;
    leader.sql(swap).await.unwrap();
    for (database, words) in [("latin", "there was no table größe"), ("latim", "there was no database latim")]
    {
        refused(cluster, &["restore", "--to", &swapped, "--table", "größe", "--database", database], words)
            .await;
    }
    // The next commit after this time is that of the DROP.
    in_latin("insert into größe values ('last')");
    leader.sql("select pg_switch_wal()").await.unwrap();
    let before = moment(leader).await;
    leader.sql("drop database latin").await.unwrap();
    let text = done(cluster, &["restore", "--to", &before, "--table", "größe", "--database", "latin"]).await;
    assert!(rows_in(cluster, file_of_table(&text)).contains("\nlast\n"));
}

/// The rows of a partition were changed by mistake. They come back only after it is dropped.
async fn printed_commands_load_all_or_nothing(cluster: &Cluster, leader: &ClusterNode) {
    let schema = "create table ledger (id int primary key) partition by list (id);
        create table \"Ledger's\" partition of ledger default; create index on \"Ledger's\" (abs(id));
        insert into ledger values (1), (2); create table of_plpgsql (); alter extension plpgsql add table of_plpgsql";
    leader.sql(schema).await.unwrap();
    let before = moment(leader).await;
    leader.sql("update ledger set id = id + 10").await.unwrap();
    let (programs, server) = (cluster.tools.postgres.display(), leader.postgres);
    let login = format!(
        "PGHOST={} PGPORT={} PGUSER=postgres PGPASSWORD={SUPERUSER_PASSWORD}",
        server.ip(),
        server.port()
    );
    let load = async |printed: &str| {
        let line = printed.lines().find(|line| line.contains("pg_restore")).unwrap();
        let line = line.replace("DATABASE", "postgres").replace("TABLE", "ledger");
        let status =
            shell(cluster.dir(), &format!("export PATH={programs}:$PATH {login}; set +e; {line}; echo $?"));
        let found = "select concat_ws(' ', sum(id), (select count(*) from pg_indexes where tablename ~* '^ledger')) from ledger";
        format!("{status}: {}", leader.cell(found).await.unwrap())
    };
    let partition = done(cluster, &["restore", "--to", &before, "--table", "\"Ledger's\""]).await;
    refused(cluster, &["restore", "--to", &before, "--table", "of_plpgsql"], "belongs to an extension").await;
    let copy = done(cluster, &["restore", "--to", &before]).await;
    assert_eq!([load(&partition).await, load(&copy).await], ["1: 23 3", "1: 23 3"]);
    leader.sql("drop table \"Ledger's\"").await.unwrap();
    assert_eq!(load(&partition).await, "0: 3 3");
    leader.sql("drop table ledger").await.unwrap();
    assert_eq!(load(&copy).await, "0: 3 3");
    done(cluster, &["backup", "discard"]).await;
}

/// Such a server could be a stranger, so it gets no password.
async fn a_standby_with_another_certificate_is_not_dumped(
    cluster: &Cluster,
    leader: &ClusterNode,
    standby: &ClusterNode,
) {
    let data = standby.data();
    shell(
        &data,
        "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=other -keyout other.key -out other.crt",
    );
    RunAs::choose().unwrap().own(&data.join("other.key")).unwrap();
    for sql in [
        "alter system set ssl_cert_file = 'other.crt'",
        "alter system set ssl_key_file = 'other.key'",
        "select pg_reload_conf()",
    ] {
        standby.sql(sql).await.unwrap();
    }
    moment(leader).await;
    let text = done(cluster, &["backup", "dump"]).await;
    assert!(text.contains(&format!("c=d (from {})", leader.name)), "{text}");
}
