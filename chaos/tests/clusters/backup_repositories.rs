//! Tests the second repository, the loss of all hosts, damaged pages, and logical dumps.

use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

use matriarch_chaos::cluster::spec::SUPERUSER_PASSWORD;
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::{Value, json};

use crate::backup_drills::{change_settings, doctor, why_says};
use crate::backups::{
    TIMEOUT, ctl, directory, done, has_backup, in_directory, moment, refused, restored, shell, start_with,
    with_backups,
};

const ORDERS: &str = "select count(*) from orders";

/// Runs `matriarch --generate-config --restore-from` for this node. Returns the file, or the error.
pub fn generate(
    cluster: &Cluster,
    node: &ClusterNode,
    repository: &Path,
    more: &[&str],
) -> Result<Value, String> {
    let own: Value = serde_saphyr::from_str(&std::fs::read_to_string(node.file()).unwrap()).unwrap();
    let (file, mut command) = (node.dir.join("generated.yml"), Command::new(cluster.binary("matriarch")));
    command
        .args(["--generate-config", "--members", "n1=127.0.0.1", "--replace", "--restore-from"])
        .arg(repository)
        .args(more);
    command.env("PATRONI_POSTGRESQL_DATA_DIR", node.data()).arg(&file).current_dir(&node.dir);
    RunAs::choose()
        .unwrap()
        .apply(command.env("PATRONI_POSTGRESQL_BIN_DIR", own["postgresql"]["bin_dir"].as_str().unwrap()));
    let ended = command.output().unwrap();
    let text =
        std::fs::read_to_string(&file).map_err(|_| String::from_utf8_lossy(&ended.stderr).into_owned())?;
    Ok(serde_saphyr::from_str(&text).unwrap())
}

/// Starts a cluster whose members have the section `bootstrap` of `--restore-from`. Returns when it is healthy.
pub async fn start_from(cluster: &Cluster, repository: &Path, more: &[&str]) {
    begin_restore(cluster, repository, more);
    cluster.explain(cluster.wait_healthy(TIMEOUT * 10).await).unwrap();
}

fn begin_restore(cluster: &Cluster, repository: &Path, more: &[&str]) {
    for node in &cluster.nodes {
        let generated = generate(cluster, node, repository, &[&["--scope", "demo"], more].concat()).unwrap();
        node.edit(&json!({"bootstrap": null})).unwrap();
        node.edit(&json!({"bootstrap": generated["bootstrap"]})).unwrap();
        node.start().unwrap();
    }
}

/// Waits until the leader has made a backup on its timeline. Returns the number of backups.
pub async fn has_own_backup(cluster: &Cluster) -> usize {
    let leader = cluster.leader().await.unwrap();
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
    let cluster =
        Cluster::in_slot(Spec::generated(1).own("a cluster keeps the marks and the schedule of its backups"))
            .await
            .unwrap();
    let (first, second) = (directory(&cluster, "backups"), cluster.dir().join("far/backups"));
    start_with(&cluster, &json!({"backup": in_directory(&first), "drill": {"amcheck": false}})).await;
    let leader = &cluster.nodes[0];
    has_backup(&cluster, leader).await;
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
    let new = Cluster::prepare(Spec::generated(2)).await.unwrap();
    shell(cluster.dir(), "sed s/repo2/repo1/ keys > new-keys; sed s/secret/other/ new-keys > wrong-keys");
    let [keys, wrong] = ["new-keys", "wrong-keys"]
        .map(|name| format!("--credentials-file={}/{name}", cluster.dir().display()));
    for (more, words) in [
        (["--scope=demo", &wrong, "--to=latest"], "pass phrase"),
        (["--scope=other", &keys, "--to=latest"], "no backup of a cluster other"),
        (["--scope=demo", &keys, "--to=2020-01-01 00:00+00"], "the earliest time that works"),
    ] {
        let why = generate(&new, &new.nodes[0], &second, &more).unwrap_err();
        assert!(why.contains(words) && !new.nodes[0].dir.join("generated.restore.conf").exists(), "{why}");
    }
    let refusal = |to| generate(&new, &new.nodes[0], &second, &["--scope=demo", &keys, to]).unwrap_err();
    assert!(refusal("--to=FF/0").contains("the archive ends at"));
    let file = shell(&second, &format!("ls archive/demo/*/*/{segment}-*"));
    shell(&second, &format!("mv {file} ../saved"));
    let why = refusal("--to=latest");
    assert!(why.contains(&segment) && why.contains("--stop-at-gap"), "{why}");
    shell(&second, &format!("mv ../saved {file}"));
    start_from(&new, &second, &[&keys, "--to", &before]).await;
    assert!(new.nodes.iter().all(|node| !node.whole_log().contains("exited unexpectedly")));
    let leader = new.leader().await.unwrap();
    assert_eq!(leader.cell(ORDERS).await.unwrap(), "42");
    assert_eq!(leader.get("/config").await.unwrap().json()["maximum_lag_on_failover"], 4711);
    has_own_backup(&new).await;
}

/// After the loss of all hosts, a segment that cannot be read is not taken for the end of the archive. The new cluster
/// makes a backup, and keeps the old one.
#[tokio::test]
async fn a_new_cluster_waits_for_a_segment_that_cannot_be_read() {
    let cluster =
        Cluster::in_slot(Spec::generated(1).own("a cluster keeps the marks and the schedule of its backups"))
            .await
            .unwrap();
    let repository = directory(&cluster, "backups");
    let mut backup = in_directory(&repository);
    backup["options"]["repo1-retention-full"] = json!(1);
    start_with(&cluster, &json!({"backup": backup})).await;
    let leader = &cluster.nodes[0];
    has_backup(&cluster, leader).await;
    let settings = leader.send("GET", "/config", &json!({})).await.unwrap().json();
    let mut rules = settings["postgresql"]["pg_hba"].as_array().unwrap().clone();
    rules.extend(
        (0..700).map(|n| json!(format!("hostssl customer_{n} customer_{n} 192.0.2.0/24 scram-sha-256"))),
    );
    cluster.patch_config(&json!({"postgresql": {"pg_hba": rules}})).await.unwrap();
    let customers = "select count(*) from pg_hba_file_rules where address = '192.0.2.0'";
    cluster.wait_answer(leader, customers, "700", TIMEOUT).await.unwrap();
    leader.sql("select pg_switch_wal(); create table orders as select generate_series(1, 42)").await.unwrap();
    let segment = leader.cell("select pg_walfile_name(pg_current_wal_lsn())").await.unwrap();
    done(&cluster, &["backup", "check"]).await;
    leader.kill();
    let file = shell(&repository, &format!("ls archive/demo/*/*/{segment}-*"));
    shell(&repository, &format!("chmod 0 {file}"));

    let new = Cluster::prepare(Spec::generated(1)).await.unwrap();
    tokio::join!(start_from(&new, &repository, &[]), async {
        let failed = async || Ok(new.nodes[0].whole_log().contains("will be tried again").then_some(()));
        new.explain(until(TIMEOUT, "a failed recovery", failed).await).unwrap();
        shell(&repository, &format!("chmod 600 {file}"));
    });
    assert_eq!(new.nodes[0].cell(ORDERS).await.unwrap(), "42");
    assert_eq!(has_own_backup(&new).await, 2);

    assert_eq!(new.nodes[0].cell(customers).await.unwrap(), "700");
}

/// The first restore goes back too far, and the second one gets the later rows. The backups have a standby's delay.
#[tokio::test]
async fn all_hosts_are_restored_twice() {
    let cluster =
        Cluster::in_slot(Spec::generated(1).own("a cluster keeps the marks and the schedule of its backups"))
            .await
            .unwrap();
    let (first, second) = (directory(&cluster, "backups"), directory(&cluster, "far"));
    let mut backup = in_directory(&first);
    backup["second_repository"] = json!(second);
    start_with(&cluster, &json!({"backup": backup})).await;
    let leader = &cluster.nodes[0];
    let has_both = until(TIMEOUT, "a backup in the second repository", async || {
        let state = leader.get("/backups").await?.json();
        Ok((state["second"]["backups"][0].is_object() && state["running"].is_null()).then_some(()))
    });
    cluster.explain(has_both.await).unwrap();
    leader.sql("alter system set recovery_min_apply_delay = '1h'").await.unwrap();
    done(&cluster, &["backup", "run"]).await;
    leader.sql("create table orders ()").await.unwrap();
    let mut times = Vec::new();
    for _ in 0..2 {
        times.push(moment(leader).await);
        leader.sql("insert into orders default values").await.unwrap();
    }
    done(&cluster, &["backup", "check"]).await;
    let early = Cluster::prepare(Spec::generated(1)).await.unwrap();
    let refusal = generate(&early, &early.nodes[0], &second, &["--scope", "demo"]).unwrap_err();
    assert!(refusal.contains("still takes writes"), "{refusal}");
    drop(early);
    leader.kill();

    for (rows, time) in times.iter().enumerate() {
        let new = Cluster::prepare(Spec::generated(1)).await.unwrap();
        start_from(&new, &second, &["--to", time]).await;
        assert_eq!(new.nodes[0].cell(ORDERS).await.unwrap(), rows.to_string());
        has_own_backup(&new).await;
        new.nodes[0].kill();
    }
    let new = Cluster::prepare(Spec::generated(1)).await.unwrap();
    let generated = generate(&new, &new.nodes[0], &first, &["--scope", "demo"]).unwrap();
    assert_eq!(generated["bootstrap"]["dcs"]["backup"].get("second_repository"), None, "it has timeline 2");
}

#[tokio::test]
async fn a_restore_of_all_hosts_does_not_lose_a_database_that_was_dropped_later() {
    let cluster =
        Cluster::in_slot(Spec::generated(1).own("a cluster keeps the marks and the schedule of its backups"))
            .await
            .unwrap();
    let repository = directory(&cluster, "backups");
    start_with(&cluster, &json!({"backup": in_directory(&repository)})).await;
    let leader = &cluster.nodes[0];
    has_backup(&cluster, leader).await;
    leader.sql("create database shop").await.unwrap();
    let time = moment(leader).await;
    leader.sql("drop database shop").await.unwrap();
    done(&cluster, &["backup", "check"]).await;
    leader.kill();

    let refused = Cluster::prepare(Spec::generated(1)).await.unwrap();
    begin_restore(&refused, &repository, &["--to", &time]);
    let advice = "generate the files again with --to ";
    refused.wait_log(&refused.nodes[0], advice, TIMEOUT * 4).await.unwrap();
    let log = refused.nodes[0].log();
    let position =
        log.split_once(advice).unwrap().1.split(|it: char| it != '/' && !it.is_ascii_hexdigit()).next();
    drop(refused);
    let new = Cluster::prepare(Spec::generated(1)).await.unwrap();
    start_from(&new, &repository, &["--to", position.unwrap()]).await;
    let limit = new.nodes[0].cell("select datconnlimit from pg_database where datname = 'shop'").await;
    assert_eq!(limit.unwrap(), "-1");
}

/// The alarm names the table and the member with a good copy. The last good backup stays, and a restore uses it.
#[tokio::test]
async fn a_damaged_page_is_an_alarm_and_the_last_good_backup_stays() {
    let (cluster, repository) = with_backups().await;
    let (leader, replicas) = cluster.roles().await.unwrap();
    let good = has_backup(&cluster, leader).await["backups"][0]["label"].as_str().unwrap().to_owned();
    change_settings(&cluster, leader, json!({"backup": {"options": {"repo1-retention-full": 1}}})).await;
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
    refused(&cluster, &["backup", "run"], &words).await;
    assert!(doctor(&cluster, leader).contains(&words));
    why_says(&cluster, &words).await;
    assert!(done(&cluster, &["restore", "--to", "latest"]).await.contains(&good));

    leader.sql("drop table orders; checkpoint").await.unwrap();
    done(&cluster, &["backup", "run"]).await;
    assert_eq!(shell(&repository, "ls -d backup/demo/*F | wc -l"), "1", "the number counts backups");
    assert!(!doctor(&cluster, leader).contains("damaged"));
}

/// A database with an unlogged table is dumped from the leader, the others from a replica. One table comes from a
/// backup, although its tablespace was created after that and is dropped now.
#[tokio::test]
async fn dumps_are_made_on_a_schedule_and_of_one_table() {
    let cluster =
        Cluster::in_slot(Spec::generated(2).own("a cluster keeps the marks and the schedule of its backups"))
            .await
            .unwrap();
    let backup = in_directory(&directory(&cluster, "backups"));
    let postgresql = json!({"parameters": {"max_prepared_transactions": 1}});
    start_with(&cluster, &json!({"backup": backup, "postgresql": postgresql})).await;
    let (leader, replicas) = cluster.roles().await.unwrap();
    has_backup(&cluster, leader).await;
    leader.sql("create database \"a/b\tc=d\"").await.unwrap();
    leader.sql("create role app; alter database template1 set role app").await.unwrap();
    leader.sql("create unlogged table cache as select 4711 as id").await.unwrap();
    cluster.wait_answer(replicas[0], "select to_regclass('cache')", "cache", TIMEOUT).await.unwrap();
    let dumps = directory(&cluster, "dumps");
    change_settings(&cluster, leader, json!({"dump": {"directory": dumps, "retention": 1}})).await;
    let first = until(TIMEOUT, "the first dump", async || {
        Ok(leader.get("/backups").await?.json()["dump"].as_object().cloned())
    });
    assert_eq!(cluster.explain(first.await).unwrap()["problems"], json!([]));
    moment(leader).await;
    let text = done(&cluster, &["backup", "dump"]).await;
    assert!(
        text.contains(&format!("a/b\tc=d (from {}), postgres (from {})", replicas[0].name, leader.name)),
        "{text}"
    );
    assert_eq!(
        shell(&dumps, "cd demo/*Z; echo *"),
        "a%2Fb%09c%3Dd.dump complete postgres.dump roles.sql template1.dump"
    );
    let pg_restore = leader.cell("select setting from pg_config where name = 'BINDIR'").await.unwrap()
        + "/pg_restore -f -";
    assert!(shell(&dumps, &format!("{pg_restore} demo/*/postgres.dump")).contains("4711"));
    a_standby_with_another_certificate_is_not_dumped(&cluster, leader, replicas[0]).await;
    change_settings(&cluster, leader, json!({"dump": {"directory": "/proc/none"}})).await;
    refused(&cluster, &["backup", "dump"], "check dump.directory").await;
    why_says(&cluster, "dump the databases").await;

    // Two servers on one machine cannot use the same tablespace.
    replicas[0].kill();
    leader
        .sql(&format!("create tablespace gone location '{}'", directory(&cluster, "gone").display()))
        .await
        .unwrap();
    leader.sql("create table \"Orders\" (id int) partition by list (id)").await.unwrap();
    leader.sql("create table part partition of \"Orders\" default tablespace gone; insert into part values (4712)").await.unwrap();
    // The database has a client encoding that lacks a character, and a prepared transaction holds a lock.
    for sql in [
        "create database latin encoding 'LATIN1' locale 'C' template template0",
        "alter database latin set client_encoding = 'WIN1251'",
    ] {
        leader.sql(sql).await.unwrap();
    }
    let in_latin = |sql: &str| {
        let (psql, server) = (cluster.tools.postgres.join("psql"), leader.postgres);
        let url = format!("postgresql://postgres:{SUPERUSER_PASSWORD}@{server}/latin?client_encoding=UTF8");
        shell(&dumps, &format!("{} -X '{url}' -c \"{sql}\"", psql.display()));
    };
    in_latin("create table größe as select 'é'");
    in_latin("begin; lock größe; prepare transaction 'held'");
    let before = moment(leader).await;
    in_latin("rollback prepared 'held'");
    change_settings(&cluster, leader, json!({"dump": {"directory": dumps}})).await;
    done(&cluster, &["backup", "dump"]).await;
    done(&cluster, &["restore", "--to", &before, "--table", "größe"]).await;
    leader.sql("drop table \"Orders\"").await.unwrap();
    leader.sql("drop tablespace gone").await.unwrap();
    let text = done(&cluster, &["restore", "--to", &before, "--table", "\"Orders\""]).await;
    assert!(
        shell(
            &dumps,
            &format!("{pg_restore} {}", text.split("DATABASE ").nth(1).unwrap().lines().next().unwrap())
        )
        .contains("4712")
    );
    assert_eq!(shell(cluster.dir(), "ls gone; find . -path '*.backup/*' -name PG_VERSION"), "");
    refused(&cluster, &["restore", "--to", "latest", "--table", "part"], "there was no table part").await;
    refused(&cluster, &["restore", "--to", "latest", "--table", "cache"], "public.cache is unlogged").await;

    // The other database is left out.
    leader.sql("create database other").await.unwrap();
    done(&cluster, &["backup", "run"]).await;
    in_latin("insert into größe values ('x')");
    // For a moment, it has the name of the one that is wanted.
    let swap = "alter database latin rename to third; alter database other rename to latin; alter database third rename to other";
    leader.sql(swap).await.unwrap();
    let swapped = moment(leader).await;
    leader.sql(swap).await.unwrap();
    refused(
        &cluster,
        &["restore", "--to", &swapped, "--table", "größe", "--database", "latin"],
        "there was no table",
    )
    .await;
    // The next commit after this time is that of the DROP.
    in_latin("insert into größe values ('last')");
    leader.sql("select pg_switch_wal()").await.unwrap();
    let before = moment(leader).await;
    leader.sql("drop database latin").await.unwrap();
    let text = done(&cluster, &["restore", "--to", &before, "--table", "größe", "--database", "latin"]).await;
    let file = text.split("DATABASE ").nth(1).unwrap().lines().next().unwrap();
    assert!(shell(&dumps, &format!("{pg_restore} {file}")).contains("\nlast\n"));
    let mistyped = ["restore", "--to", &before, "--table", "größe", "--database", "latim"];
    refused(&cluster, &mistyped, "there was no database latim").await;
    printed_commands_load_all_or_nothing(&cluster, leader).await;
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
