//! Major upgrades with real programs: the way there, the way back, refusals, and faults in each phase.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use matriarch_chaos::cluster::pgbouncer::{PgBouncer, section};
use matriarch_chaos::cluster::spec::SUPERUSER_PASSWORD;
use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::cluster::{disk, packages, process};
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use matriarch_core::{RemovalReason, Task};
use matriarch_dcs::{Moment, Operation, UpgradePhase, Work};
use rustix::process::Signal;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::backups::{directory, done, moment, restored, shell, size_of_run};
use crate::common::sentences::has_sentence;
use crate::difficult::DifficultCluster;
use crate::requirements::require;

const PAGE: &str = include_str!("../../../docs/src/operate/major-upgrade.md");
const TIMEOUT: Duration = Duration::from_secs(600);

fn programs(major: u32) -> PathBuf {
    require(
        &format!("postgres-{major}"),
        packages::find_major(major).ok_or(format!("Postgres {major} is missing")),
    )
}

/// These nodes in quorum mode. On a busy machine, a short lease would end an upgrade.
fn on_version(spec: Spec, major: u32) -> Spec {
    Spec { postgres: Some(programs(major)), ..spec.with_real_initdb() }
        .dcs(&json!({"synchronous_mode": "quorum", "ttl": 15}))
}

/// Runs `matriarchctl upgrade`. Returns whether it has succeeded, and what it has printed.
async fn upgrade(cluster: &Cluster, options: &str) -> (bool, String) {
    let mut args: Vec<&str> = ["upgrade", "--force"].into_iter().chain(options.split(' ')).collect();
    let to = options.strip_prefix("--to ").and_then(|rest| packages::find_major(rest[..2].parse().ok()?));
    args.extend(to.iter().flat_map(|dir| ["--bin-dir", dir.to_str().unwrap()]));
    let command = cluster.controlling(&cluster.binary("matriarchctl"), &args).unwrap();
    let ended = cluster.explain(process::end_of(command, TIMEOUT).await).unwrap();
    println!("upgrade {options}\n{}{}", ended.err, ended.out);
    (ended.code == Some(0), ended.err + &ended.out)
}

/// Runs a command of the page, which must succeed and print these words.
async fn succeeds(cluster: &Cluster, options: &str, words: &[&str]) {
    let line = format!("\nmatriarchctl upgrade {}\n", options.replace("19", "18"));
    assert!(PAGE.contains(&line), "{line}");
    let (is_done, text) = upgrade(cluster, options).await;
    assert!(
        is_done && words.iter().all(|words| text.contains(words)),
        "{words:?}: {text}\n{}",
        cluster.report()
    );
}

async fn fails(cluster: &Cluster, options: &str, words: &[&str]) {
    let (is_done, text) = upgrade(cluster, options).await;
    assert!(
        !is_done && words.iter().all(|words| text.contains(words)),
        "{words:?}: {text}\n{}",
        cluster.report()
    );
}

fn major(node: &ClusterNode) -> String {
    std::fs::read_to_string(node.data().join("PG_VERSION")).unwrap().trim().to_owned()
}

/// Waits until all members run this version, have this many rows in `counted`, and no files of an upgrade.
async fn all_have(cluster: &Cluster, version: u32, rows: u32) -> &ClusterNode {
    let limit = crate::backups::TIMEOUT;
    let leader = cluster.explain(cluster.wait_healthy(limit).await).unwrap();
    let sql = "select current_setting('server_version_num')::int / 10000, count(*) from counted";
    for node in &cluster.nodes {
        cluster.explain(cluster.wait_answer(node, sql, &format!("{version},{rows}"), limit).await).unwrap();
        let is_gone = async || Ok((!node.data().with_extension("upgrade").exists()).then_some(()));
        cluster.explain(until(limit, "the removal of the old files", is_gone).await).unwrap();
    }
    leader
}

/// A client that inserts into `counted`. No statement may fail.
struct Writer(watch::Sender<()>, JoinSet<u32>);

impl Writer {
    async fn start(server: SocketAddr) -> Self {
        let (session, (stop, stopped)) =
            (SqlSession::open(server, TIMEOUT).await.unwrap(), watch::channel(()));
        let writes = async move {
            let (mut rows, mut longest) = (0, Duration::ZERO);
            while stopped.has_changed().is_ok() {
                let began = Moment::now();
                session.rows("insert into counted default values", TIMEOUT).await.unwrap();
                (rows, longest) = (rows + 1, longest.max(Moment::now().since(began)));
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            println!("{rows} rows, longest wait {longest:?}");
            rows
        };
        Self(stop, JoinSet::from_iter([writes]))
    }

    async fn end(self) -> u32 {
        drop(self.0);
        self.1.join_all().await[0]
    }
}

const COUNTED: &str = "create table counted (id serial primary key)";

/// `MATRIARCH_TEST_UPGRADE_FROM` sets the old version. Postgres 15.20 cannot be upgraded to 18.6.
#[tokio::test]
#[cfg_attr(
    any(skip = "namespaces", skip = "postgres-16", skip = "postgres-18", skip = "postgres-19"),
    ignore = "MATRIARCH_SKIP"
)]
async fn a_difficult_cluster_is_upgraded_without_a_failed_statement() {
    let from = size_of_run("MATRIARCH_TEST_UPGRADE_FROM", 16);
    // The packages of Postgres 19 come with a pgBackRest that knows 18.
    let newer = programs(19).ancestors().nth(4).unwrap().join("bin");
    let difficult = DifficultCluster::start_as(on_version(Spec::generated(3), from), Some(&newer)).await;
    let (cluster, leader) = (&difficult.cluster, difficult.check("the start", "1").await);
    // With a client that writes, a short timeout fills a segment every few seconds.
    cluster.patch_config(&json!({"postgresql": {"parameters": {"archive_timeout": null}}})).await.unwrap();
    leader.sql("rollback prepared 'undecided'").await.unwrap();
    let extra = "alter role all set lock_timeout = '77s'; create extension amcheck; create statistics both_ids on id, (-id) from late;
        select pg_replication_origin_create('own'), pg_replication_origin_advance('own', '1/23');
        create table people (name text) partition by list (name); create table others partition of people default;
        insert into people values ('Frau Mueller'); create index words on others using gin (to_tsvector('german', name));
        create unique index stems on others (to_tsvector('german', name))";
    leader.sql(&format!("{COUNTED}; {extra}")).await.unwrap();
    let before_upgrade = moment(leader).await;
    let bouncer = PgBouncer::start(cluster, 0, None, "query_wait_timeout = 600").await.unwrap();
    let mut section = section(cluster, &[bouncer.address]);
    section["pause_timeout"] = json!(600);
    crate::pgbouncer::configure(cluster, &[section], &[&bouncer]).await;
    let (before, writer) = (difficult.state(leader).await.unwrap(), Writer::start(bouncer.address).await);

    let extension = if from < 17 { "pg_stat_statements 1.10 to" } else { "pg_stat_statements 1.11 to" };
    let words = [
        "commit timestamps",
        "Writes will wait",
        extension,
        "rebuilt (public.stems",
        "Writes also wait",
        "The full backup",
    ];
    succeeds(cluster, "--to 18", &words).await;
    let old: Vec<_> = cluster.nodes.iter().filter(|node| major(node) != "18").collect();
    assert!(
        old.len() == 1
            && old[0].postmaster().is_none()
            && done(cluster, &["list"]).await.contains("--finish")
    );
    let psql = format!(
        "PGPASSWORD={SUPERUSER_PASSWORD} psql postgres://postgres@{} -c '\\echo :SERVER_VERSION_NUM'",
        bouncer.address
    );
    assert!(shell(cluster.dir(), &psql).starts_with("18"), "PgBouncer tells the old version");
    succeeds(cluster, "--finish", &[]).await;
    let rows = writer.end().await;
    all_have(cluster, 18, rows).await;
    let kept = "select current_setting('lock_timeout') || ' ' || (pg_replication_origin_progress('own', false) = '1/23')
        || ' ' || count(*) from pg_statistic_ext_data";
    assert_eq!(leader.cell(kept).await.unwrap(), "77s true 1");
    assert_eq!(leader.cell("select count(*) from pg_stats where tablename = 'people'").await.unwrap(), "1");
    for node in &cluster.nodes {
        let after =
            until(TIMEOUT, "an answer", async || Ok(Some(difficult.state(node).await?))).await.unwrap();
        assert_eq!(after.split_once('\n').unwrap().1, before.split_once('\n').unwrap().1);
        assert_eq!(shell(&node.dir, &format!("ls volumes/* | grep -e PG_{from} -e retired || true")), "");
    }
    difficult.write(2, "1 2").await;
    difficult.outside.nodes[0].sql("insert into prices values (8)").await.unwrap();
    cluster.explain(cluster.wait_answer(leader, "select sum(id) from prices", "15", TIMEOUT).await).unwrap();

    let confirmed = "select confirmed_flush_lsn from pg_replication_slots where slot_name = 'orders'";
    let is_synchronized = format!("select ({confirmed}) >= '{}'", leader.cell(confirmed).await.unwrap());
    cluster.explain(cluster.wait_answer(old[0], &is_synchronized, "t", TIMEOUT).await).unwrap();

    let time = moment(leader).await;
    leader.sql("insert into counted default values").await.unwrap();
    assert_eq!(restored(cluster, &["--to", &time], "select count(*) from counted").await, rows.to_string());
    cluster.patch_config(&json!({"backup": {"options": {"repo1-retention-full": "1"}}})).await.unwrap();
    let full_backups = async || {
        done(cluster, &["backup", "run"]).await;
        shell(cluster.dir(), "ls -d backups/backup/*/*F | wc -l")
    };
    done(cluster, &["backup", "verify"]).await;
    assert_eq!(full_backups().await, "2", "one of each version");
    let listed = done(cluster, &["backup", "list"]).await;
    assert!(listed.contains(&format!("Backups of PostgreSQL {from}")), "{listed}");
    let old_state =
        "select current_setting('server_version_num')::int / 10000 || ' ' || count(*) from counted";
    assert_eq!(restored(cluster, &["--to", &before_upgrade], old_state).await, format!("{from} 0"));
    succeeds(cluster, "--release-backup", &[]).await;
    assert_eq!(full_backups().await, "1");

    for next in cluster.others(leader) {
        let present = cluster.wait_healthy(TIMEOUT).await.unwrap();
        cluster.switch_over(present, &json!({"leader": present.name, "candidate": next.name})).await.unwrap();
        all_have(cluster, 18, rows + 1).await;
        let check = format!(
            "{}/pg_amcheck --heapallindexed --parent-check postgres://postgres@{} && echo intact",
            programs(18).display(),
            next.postgres
        );
        assert_eq!(shell(cluster.dir(), &format!("PGPASSWORD={SUPERUSER_PASSWORD} {check}")), "intact");
    }
}

#[tokio::test]
#[cfg_attr(any(skip = "postgres-18", skip = "postgres-19"), ignore = "MATRIARCH_SKIP")]
async fn an_upgrade_is_undone_and_a_late_standby_is_copied() {
    let cluster =
        &Cluster::in_slot(on_version(Spec::generated(3), 18).own("it gets another version of Postgres"))
            .await
            .unwrap();
    // Both versions write into one archive, and the standbys read from it.
    let archive = directory(cluster, "archive").display().to_string();
    let parameters = json!({"wal_level": "logical", "archive_mode": "on", "archive_command": format!("cp %p {archive}/%f.new && mv {archive}/%f.new {archive}/%f")});
    let postgresql = json!({"parameters": parameters, "recovery_conf": {"restore_command": format!("cp {archive}/%f %p")}});
    // A strict cluster refuses an upgrade after which only a delayed standby could confirm commits.
    let settings = json!({"postgresql": postgresql, "backup": null, "synchronous_mode_strict": false});
    crate::backups::start_with(cluster, &settings).await;
    let (leader, standbys) = cluster.roles().await.unwrap();
    let (old, late) = (standbys[0], standbys[1]);
    let delay = |delay: &str| {
        late.edit(&json!({"postgresql": {"recovery_conf": {"recovery_min_apply_delay": delay}}})).unwrap();
        late.signal(Signal::HUP);
    };
    delay("1h");
    cluster.wait_answer(late, "show recovery_min_apply_delay", "1h", TIMEOUT).await.unwrap();
    leader.sql(&format!("{COUNTED}; insert into counted default values")).await.unwrap();

    // A standby needs such a record to create a logical slot.
    let records = async {
        loop {
            leader.sql("select pg_log_standby_snapshot(), pg_sleep(0.2)").await.unwrap();
        }
    };
    tokio::select! {
        created = old.sql("select pg_create_logical_replication_slot('warehouse', 'pgoutput')") => drop(created.unwrap()),
        () = records => {}
    }
    let articles = "create table articles (body text, words tsvector generated always as (to_tsvector('english', body)) stored)";
    leader.sql(articles).await.unwrap();
    let not_linked = format!("{} has not linked its files", late.name);
    succeeds(
        cluster,
        "--to 19",
        &[&not_linked, "articles.words", "warehouse", "commits are on one host only"],
    )
    .await;
    delay("0");
    leader
        .sql("insert into counted default values; select pg_stat_force_next_flush(), pg_switch_wal()")
        .await
        .unwrap();
    cluster.wait_answer(late, "select count(*) from counted", "2", TIMEOUT).await.unwrap();
    assert_eq!([leader, late, old].map(major), ["19", "19", "18"]);
    assert_ne!(
        cluster.matriarchctl(&["failover", "--candidate", &old.name, "--force"]).await.unwrap().code,
        Some(0)
    );

    succeeds(cluster, "--undo", &["will be lost", "1 rows of public.counted"]).await;
    assert_eq!(all_have(cluster, 18, 1).await.name, old.name);
    assert_eq!(shell(&leader.dir, "cat $(find . -path '*-otherversion/data/PG_VERSION')"), "19");

    assert_eq!(old.cell("select count(database) from pg_replication_slots").await.unwrap(), "0");
}

/// Starts the daemon again, so that it dies at this step.
async fn dies_at(cluster: &Cluster, node: &ClusterNode, step: &str) {
    node.kill_coordinator();
    let dies = [("MATRIARCH_TEST_DIES_AT".to_owned(), format!("upgrade-{step}"))];
    node.start_with(&[node.file().display().to_string()], &dies).unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// Requests an upgrade to 18 without `matriarchctl`.
async fn request(cluster: &Cluster) {
    let body = json!({"kind": "major_upgrade", "action": "upgrade", "to": 18, "bin_dir": programs(18)});
    let answer =
        cluster.wait_healthy(TIMEOUT).await.unwrap().send("POST", "/operation", &body).await.unwrap();
    assert_eq!(answer.status, 202, "{}", answer.body);
}

/// Waits for the end of the operation, and returns its result.
async fn result(cluster: &Cluster) -> String {
    let command = cluster.controlling(&cluster.binary("matriarchctl"), &["operation"]).unwrap();
    let ended = process::end_of(command, TIMEOUT).await.unwrap();
    ended.err + &ended.out
}

/// `MATRIARCH_TEST_UPGRADE_STEPS=4` kills the leader's daemon at all steps before the change of the version.
#[tokio::test]
#[cfg_attr(any(skip = "postgres-17", skip = "postgres-18"), ignore = "MATRIARCH_SKIP")]
async fn a_killed_upgrade_ends_on_one_version() {
    let logical = json!({"postgresql": {"parameters": {"wal_level": "logical"}}});
    let cluster = &Cluster::healthy(
        on_version(Spec::like_patroni(3).dcs(&logical), 17).own("it gets another version of Postgres"),
    )
    .await
    .unwrap();
    cluster
        .roles()
        .await
        .unwrap()
        .0
        .sql(&format!("{COUNTED}; insert into counted default values"))
        .await
        .unwrap();
    let steps = ["linked", "prepared", "stopped", "packed"];
    for step in steps.into_iter().take(size_of_run("MATRIARCH_TEST_UPGRADE_STEPS", 1) as usize) {
        let leader = all_have(cluster, 17, 1).await;
        dies_at(cluster, leader, step).await;
        request(cluster).await;
        cluster.explain(leader.wait_end(TIMEOUT).await).unwrap();
        leader.start().unwrap();
        let text = result(cluster).await;
        assert!(text.contains("stays on PostgreSQL 17"), "{step}: {text}");
    }

    // The leader's host dies right after the change, and a standby's daemon between its two renames.
    let leader = all_have(cluster, 17, 1).await;
    let slots = json!({"feed": {"type": "logical", "database": "postgres", "plugin": "test_decoding"}});
    cluster.patch_config(&json!({"slots": slots})).await.unwrap();
    let has_slot = "select count(*) from pg_replication_slots where slot_name = 'feed' and not temporary";
    for node in &cluster.nodes {
        cluster.explain(cluster.wait_answer(node, has_slot, "1", TIMEOUT).await).unwrap();
    }
    let mut consumer = tokio::process::Command::new(programs(17).join("pg_recvlogical"));
    consumer.args(["--start", "--slot=feed", "--file=-", "-s1", "-F1", "-n", "-d"]);
    consumer
        .arg(format!("postgres://postgres@{}/postgres", leader.postgres))
        .env("PGPASSWORD", SUPERUSER_PASSWORD);
    let _consumer = consumer.stdout(std::process::Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let (next, old) = (cluster.others(leader)[0], cluster.others(leader)[1]);
    dies_at(cluster, leader, "decided").await;
    dies_at(cluster, next, "moved").await;
    request(cluster).await;
    cluster.explain(leader.wait_end(TIMEOUT).await).unwrap();
    leader.kill();
    cluster.explain(next.wait_end(TIMEOUT).await).unwrap();
    next.start().unwrap();
    let text = result(cluster).await;
    assert!(text.contains("done. The cluster is on PostgreSQL 18"), "{text}\n{}", cluster.report());
    next.sql("insert into counted default values").await.unwrap();
    let inserts =
        "select count(*) from pg_logical_slot_get_changes('feed', null, null) where data ~ 'INSERT'";
    assert_eq!(next.cell(inserts).await.unwrap(), "1");
    leader.start().unwrap();
    old.kill();
    old.start().unwrap();
    succeeds(cluster, "--finish", &[]).await;
    all_have(cluster, 18, 2).await;
    let retire = Task::Retire { removal_reason: RemovalReason::OtherVersion, leader: None };
    assert!(cluster.nodes.iter().all(|node| !has_sentence(&node.whole_log(), &retire)));
}

/// Waits until the upgrade is in this phase, and in the first two until `pg_upgrade` has started a server.
async fn reach(cluster: &Cluster, leader: &ClusterNode, phase: UpgradePhase) {
    let data = match phase {
        UpgradePhase::Check => leader.data().with_extension("upgrade").join("schema"),
        _ => leader.data(),
    };
    let deadline = matriarch_dcs::Moment::now() + Duration::from_secs(600);
    loop {
        assert!(matriarch_dcs::Moment::now() < deadline, "{phase:?} has not come\n{}", cluster.report());
        let pid_file = std::fs::read_to_string(data.join("postmaster.pid")).unwrap_or_default();
        let is_late_phase = phase > UpgradePhase::Primary;
        // The embedded store does not answer during an election.
        if (is_late_phase || pid_file.contains("\n50432\n"))
            && let Ok(Some(record)) = cluster.store.get(&cluster.key("matriarch/operation")).await
            && let Ok(Operation { work: Work::Upgrade(work), result: None, .. }) =
                serde_json::from_str(&record.value)
            && work.phase == phase
            && (is_late_phase || signal_pg_upgrade(leader, "0"))
        {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn signal_pg_upgrade(leader: &ClusterNode, signal: &str) -> bool {
    shell(&leader.dir, &format!("pkill -{signal} -P {} pg_upgrade || echo none", leader.pid().unwrap()))
        .is_empty()
}

/// What fails during an upgrade.
#[derive(Debug, Clone, Copy)]
enum Victim {
    PgUpgrade,
    LeaderDaemon,
    StandbyDaemon,
    LeaderDisk,
    StandbyDisks,
}

/// Keeps the disks of these nodes full for 15 s.
async fn fill_disks(nodes: &[&ClusterNode]) {
    nodes.iter().for_each(|node| disk::fill(&node.dir.join("disk")).unwrap());
    tokio::time::sleep(Duration::from_secs(15)).await;
    nodes.iter().for_each(|node| std::fs::remove_file(node.dir.join("disk/filler")).unwrap());
}

/// Inserts a row into `counted`, and returns its id if the node confirms it. `session` stays open until an error.
async fn insert(node: &ClusterNode, session: &mut Option<SqlSession>) -> anyhow::Result<Vec<String>> {
    let open = match session.take() {
        Some(open) => open,
        None => SqlSession::open(node.postgres, Duration::from_secs(10)).await?,
    };
    let sql = "insert into counted default values returning id";
    let is_standby =
        open.rows("select pg_is_in_recovery()", Duration::from_secs(30)).await?.concat() == ["t"];
    let ids = if is_standby { Vec::new() } else { open.rows(sql, Duration::from_secs(30)).await?.concat() };
    *session = Some(open);
    Ok(ids)
}

/// Kills `matriarchctl` in this phase, and makes one other thing fail, while a client writes.
async fn fail_in(cluster: &Cluster, phase: UpgradePhase, victim: Victim) {
    let (leader, standbys) = cluster.roles().await.unwrap();
    let (mut confirmed, mut sessions) = (Vec::new(), [None, None, None]);
    let writes = async {
        loop {
            for (node, session) in cluster.nodes.iter().zip(&mut sessions) {
                confirmed.extend(insert(node, session).await.unwrap_or_default());
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    };
    let upgrades = async {
        let new = programs(18).display().to_string();
        let mut args = vec!["upgrade", "--force", "--to", "18", "--bin-dir", &new];
        // Only with --finish does the last phase take long enough.
        if phase == UpgradePhase::Follow {
            assert!(upgrade(cluster, &format!("--to 18 --keep {}", standbys[0].name)).await.0);
            args.splice(2.., ["--finish"]);
        }
        let command = cluster.controlling(&cluster.binary("matriarchctl"), &args).unwrap();
        tokio::select! {
            ended = process::end_of(command, TIMEOUT) => panic!("{phase:?} was not seen: {ended:?}"),
            () = reach(cluster, leader, phase) => {}
        }
        let restart = async |node: &ClusterNode| {
            node.kill_coordinator();
            tokio::time::sleep(Duration::from_secs(1)).await;
            node.start().unwrap();
        };
        match victim {
            Victim::PgUpgrade => assert!(signal_pg_upgrade(leader, "KILL")),
            Victim::LeaderDaemon => restart(leader).await,
            Victim::StandbyDaemon => restart(standbys[0]).await,
            Victim::LeaderDisk => fill_disks(&[leader]).await,
            Victim::StandbyDisks => fill_disks(&standbys).await,
        }
        let text = result(cluster).await;
        upgrade(cluster, "--finish").await;
        text
    };
    let text = tokio::select! { text = upgrades => text, () = writes => unreachable!() };
    let leader = cluster.explain(cluster.wait_healthy(crate::backups::TIMEOUT).await).unwrap();
    let (version, rows) = (major(leader), leader.sql("select id from counted").await.unwrap().concat());
    println!(
        "{victim:?} failed in {phase:?}: {} rows on {version}. {}",
        confirmed.len(),
        text.lines().last().unwrap()
    );
    assert!(!confirmed.is_empty() && confirmed.iter().all(|id| rows.contains(id)), "rows are lost");
    let is_unchanged = version == "17" && text.contains("Nothing was changed");
    assert!(is_unchanged || text.contains(&format!("on PostgreSQL {version}")), "{text}");
    all_have(cluster, version.parse().unwrap(), rows.len() as u32).await;
}

/// `MATRIARCH_TEST_UPGRADE_KILLS=14` kills each program in each phase. That takes ten minutes.
/// `MATRIARCH_TEST_UPGRADE_DISKS=6` fills the disks in each phase that changes a data directory.
#[tokio::test]
#[cfg_attr(any(skip = "volumes", skip = "postgres-17", skip = "postgres-18"), ignore = "MATRIARCH_SKIP")]
async fn a_kill_or_a_full_disk_in_any_phase_loses_no_row() {
    use UpgradePhase::{Analyze, Check, Follow, Link, Primary, Start};
    require("volumes", disk::works());
    let daemons = [Check, Primary, Link, Start, Analyze, Follow]
        .map(|phase| [(phase, Victim::LeaderDaemon), (phase, Victim::StandbyDaemon)]);
    let kills =
        [(Check, Victim::PgUpgrade), (Primary, Victim::PgUpgrade)].into_iter().chain(daemons.concat());
    let disks =
        [Primary, Link, Start].map(|phase| [(phase, Victim::LeaderDisk), (phase, Victim::StandbyDisks)]);
    let mut faults = kills
        .take(size_of_run("MATRIARCH_TEST_UPGRADE_KILLS", 1) as usize)
        .chain(disks.concat().into_iter().take(size_of_run("MATRIARCH_TEST_UPGRADE_DISKS", 1) as usize))
        .peekable();
    while faults.peek().is_some() {
        let spec = on_version(Spec { volumes: Some(disk::FileSystem::Ext4), ..Spec::generated(3) }, 17);
        let cluster = &Cluster::healthy(spec.own("it gets another version of Postgres")).await.unwrap();
        cluster.roles().await.unwrap().0.sql(COUNTED).await.unwrap();
        while let Some((phase, victim)) = faults.next_if(|_| major(&cluster.nodes[0]) == "17") {
            fail_in(cluster, phase, victim).await;
        }
    }
}

#[tokio::test]
#[cfg_attr(any(skip = "volumes", skip = "postgres-16", skip = "postgres-18"), ignore = "MATRIARCH_SKIP")]
async fn bad_input_is_refused_before_anything_stops() {
    require("volumes", disk::works());
    let parameters =
        json!({"postgresql": {"parameters": {"max_prepared_transactions": 1, "wal_level": "logical"}}});
    let spec = Spec { volumes: Some(disk::FileSystem::Ext4), ..Spec::generated(1) }.dcs(&parameters);
    let cluster =
        &Cluster::healthy(on_version(spec, 16).own("it gets another version of Postgres")).await.unwrap();
    let (node, pid) = (&cluster.nodes[0], cluster.nodes[0].postmaster());
    let run = async |statements: &[&str]| {
        for sql in statements {
            node.sql(sql).await.unwrap();
        }
    };
    fails(cluster, "--to 16", &["name version 17 or later"]).await;
    fails(cluster, "--to 99", &["PostgreSQL 99 is not in", "Nothing was changed"]).await;
    fails(cluster, "--undo", &["no standby has stayed"]).await;

    run(&[
        "select pg_create_logical_replication_slot('pg_unread', 'pgoutput')",
        "begin; prepare transaction 'open'",
    ])
    .await;
    shell(&node.dir, "fallocate -l $(($(df -B1 --output=avail disk | tail -1) - 150000000)) disk/filler");
    fails(cluster, "--to 18", &["prepared (open)", "no consumer (pg_unread)", "free up space"]).await;
    shell(&node.dir, "rm disk/filler");
    run(&[
        "rollback prepared 'open'",
        "select pg_drop_replication_slot('pg_unread')",
        "alter system set old_snapshot_threshold = -1",
    ])
    .await;
    fails(cluster, "--to 18", &["old_snapshot_threshold"]).await;
    let role = "create role shop; alter role shop set session_preload_libraries = old_snapshot";
    run(&["alter system reset all", "create extension adminpack", role]).await;
    fails(cluster, "--to 18", &["lacks extensions", "adminpack", "old_snapshot"]).await;
    let child = "create table actions (name text not null); create table windows () inherits (actions);
        alter table windows alter name drop not null";
    run(&["drop extension adminpack; drop role shop", child]).await;
    fails(cluster, "--to 18", &["NOT NULL", "windows"]).await;
    run(&[
        "drop table actions cascade",
        "create view monitoring as select checkpoints_timed from pg_stat_bgwriter",
    ])
    .await;
    fails(cluster, "--to 18", &["the rehearsal failed", "VIEW monitoring"]).await;
    run(&["drop view monitoring", COUNTED]).await;
    // No version can restore this, and `pg_upgrade --check` does not notice it.
    let session = SqlSession::open(node.postgres, TIMEOUT).await.unwrap();
    let function = "create temp table draft (); create function public.of(draft) returns int return 1";
    session.rows(function, TIMEOUT).await.unwrap();
    fails(cluster, "--to 18", &["the schema cannot be restored", "pg_temp"]).await;
    session.rows("drop table draft cascade", TIMEOUT).await.unwrap();
    // Each server that loads the schema runs this function. None may reach the live server.
    let socket = node.cell("show unix_socket_directories").await.unwrap();
    let (psql, port) = (cluster.tools.postgres.join("psql"), node.postgres.port());
    let visit =
        format!("{} -h {socket} -p {port} -c ''insert into visits default values'' postgres", psql.display());
    run(&[
        "create table visits (id int)",
        &format!(
            "create function visit() returns int language plpgsql as $$ begin copy (select) to program '{visit}; true'; \
             return 1; end $$"
        ),
        "create function constant() returns int immutable language plpgsql as 'begin return public.visit(); end'",
        "create table indexed (id int); create index on indexed ((id + constant()))",
    ])
    .await;
    assert_ne!(
        node.cell("with gone as (delete from visits returning 1) select count(*) from gone").await.unwrap(),
        "0"
    );
    succeeds(cluster, "--to 18 --check", &["the only way back is a backup"]).await;
    assert_eq!(node.cell("select count(*) from visits").await.unwrap(), "0");
    assert_eq!(all_have(cluster, 16, 0).await.postmaster(), pid);
}
