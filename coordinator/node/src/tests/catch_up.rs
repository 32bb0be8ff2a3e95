//! Tests the catch-up by pages with random histories. `MATRIARCH_HISTORIES=100..150` chooses other seeds.
//!
//! The rows are compared by table scans and by index-only scans. `pg_amcheck` and `pg_checksums` pass a copy that has
//! lost rows, or has an old visibility map.

use std::fs::{File, OpenOptions};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use fastrand::Rng;
use matriarch_config::{PostgresTool, ToolArguments};
use matriarch_data_dir::catch_up::{CatchUp, CatchUpOptions, CatchUpResult};
use matriarch_dcs::Lsn;
use matriarch_os::program::Program;
use matriarch_page::{PAGE_SIZE, RelationFile};
use matriarch_postgres::data_files::list_local;
use matriarch_postgres::progress::{ClonePhase, CloneProgress};
use matriarch_postgres::promote::promote;
use matriarch_postgres::query::SessionTimeouts;
use matriarch_postgres::start_stop::{
    ShutdownMode, StartRole, {self},
};
use matriarch_postgres::unfinished::UnfinishedWork;
use matriarch_postgres::{PostgresSession, Postmaster, conf, controldata, initdb, replication};
use tokio::sync::watch;

use super::{LONG, TestDir, TestInstance, real, until};
use crate::jobs::catch_up::trusted_before;

/// The seeds that run by default. They have a failover, a power cut, and a standby as the source.
const SEEDS: Range<u64> = 1..5;
/// One in this many histories has a table of more than one file.
const LARGE: u64 = 50;
const TABLES: u32 = 4;

struct Server {
    node: TestInstance,
    postmaster: Postmaster,
    session: PostgresSession,
}

impl Server {
    async fn start(node: TestInstance, role: StartRole) -> Self {
        let (postmaster, session) = node.start(role).await;
        Self { node, postmaster, session }
    }

    async fn stop(self, mode: ShutdownMode) -> TestInstance {
        start_stop::stop(&self.node.paths, &self.postmaster, mode, LONG).await.unwrap();
        self.node
    }

    async fn open(&self, database: &str) -> PostgresSession {
        let timeouts = SessionTimeouts { deadline: LONG * 3, statement_timeout: LONG * 3 };
        let session =
            PostgresSession::open(&self.node.target().in_database(database), timeouts).await.unwrap();
        session.simple("SET search_path = public").await.unwrap();
        session
    }

    async fn column(&self, database: &str, sql: &str) -> Vec<String> {
        self.open(database).await.simple(sql).await.unwrap().into_iter().flatten().flatten().collect()
    }

    async fn databases(&self) -> Vec<String> {
        self.column("postgres", "SELECT datname FROM pg_database WHERE NOT datistemplate ORDER BY 1").await
    }

    async fn replay(&self, primary: &Self) {
        primary.session.simple("SET synchronous_commit = on; SELECT txid_current()").await.unwrap();
        let end = primary.session.status().await.unwrap().write;
        until("it has replayed all", async || self.session.status().await.unwrap().standby.replayed >= end)
            .await;
    }

    /// Describes the rows of each table, as a table scan and as an index-only scan see them.
    async fn rows(&self) -> Vec<String> {
        let mut all = Vec::new();
        for database in self.databases().await {
            let session = self.open(&database).await;
            let tables = "SELECT relname FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind = 'r' \
                AND relpersistence = 'p' ORDER BY 1";
            for table in session.simple(tables).await.unwrap().into_iter().flatten().flatten() {
                let sql = format!(
                    "SET enable_seqscan = on; SET enable_indexscan = off; SET enable_bitmapscan = off;
                    SELECT count(*), sum(hashtext(t::text)) FROM {table} AS t;
                    SET enable_seqscan = off; SET enable_indexscan = on;
                    SELECT count(id), sum(id) FROM {table} WHERE id > 0"
                );
                all.push(format!("{database}.{table}: {:?}", session.simple(&sql).await.unwrap()));
            }
        }
        all
    }
}

fn insert(table: &str, rows: u32) -> String {
    format!(
        "INSERT INTO {table} SELECT id, md5(random()::text) || repeat('x', 100) FROM (SELECT coalesce(max(id), 0) AS last \
         FROM {table}) AS known, generate_series(last + 1, last + {rows}) AS id"
    )
}

/// Makes one random change.
async fn change(primary: &Server, random: &mut Rng) {
    let databases = primary.databases().await;
    let database = random.choice(&databases).unwrap();
    let (table, part) = (format!("t{}", random.u32(..TABLES)), random.u32(2..400));
    let session = primary.open(database).await;
    let create = format!(
        "CREATE TABLE IF NOT EXISTS {table} (id int PRIMARY KEY, pad text) WITH (autovacuum_enabled = off)"
    );
    session.simple(&create).await.unwrap();
    let vacuum = format!("VACUUM {table}");
    let steps = match random.u32(..14) {
        0 | 1 => vec![insert(&table, random.u32(1..20_000))],
        2 | 3 => vec![format!("UPDATE {table} SET pad = md5(random()::text) WHERE id % {part} = 0")],
        4 | 5 => vec![format!("DELETE FROM {table} WHERE id % {part} = 1")],
        6 => vec![vacuum],
        // The table gets shorter, and grows again.
        7 | 8 => vec![
            format!("DELETE FROM {table} WHERE id > (SELECT max(id) / 2 FROM {table})"),
            vacuum.clone(),
            insert(&table, random.u32(1..10_000)),
            vacuum,
        ],
        9 => vec![format!("TRUNCATE {table}"), insert(&table, 3000), vacuum],
        10 => vec![random.choice([format!("VACUUM FULL {table}"), format!("DROP TABLE {table}")]).unwrap()],
        11 => vec![
            "CREATE UNLOGGED TABLE IF NOT EXISTS cache AS SELECT 1 AS id".to_owned(),
            "CHECKPOINT".to_owned(),
        ],
        12 => vec![format!("SELECT count(*) FROM {table}"), "CHECKPOINT".to_owned()],
        _ => {
            drop(session);
            let name = format!("d{}", random.u32(..2));
            let copies_files = primary.session.version() >= 150_000 && random.bool();
            let sql = match databases.contains(&name) {
                true => format!("DROP DATABASE {name} WITH (FORCE)"),
                false => {
                    format!("CREATE DATABASE {name} {}", if copies_files { "STRATEGY file_copy" } else { "" })
                }
            };
            primary.session.simple(&sql).await.unwrap();
            return;
        }
    };
    for sql in steps {
        session.simple(&sql).await.unwrap();
    }
}

async fn changes(primary: &Server, random: &mut Rng) {
    for _ in 0..random.u32(3..12) {
        change(primary, random).await;
    }
}

/// Runs a catch-up. It is interrupted once it has compared `until` bytes.
async fn catch_up(
    node: &TestInstance,
    leader: &Server,
    source: &Server,
    until: u64,
) -> Option<CatchUpResult> {
    let (paths, control) = (&node.paths, controldata::read(&node.paths).await.unwrap());
    let timeline = control.minimum_replay_end().0;
    let own = replication::local_history(&paths.wal(), timeline).unwrap().unwrap_or_default();
    let fork = replication::timeline_history(&leader.session).await.unwrap().divergence_point(timeline, &own);
    let mark = UnfinishedWork::Rewind.read(paths).unwrap().filter(|mark| !mark.done);
    let (progress, mut changes) = watch::channel(CloneProgress::default());
    let options = CatchUpOptions {
        trusted_before: trusted_before(paths, &control, mark.as_ref(), fork).unwrap(),
        minimum_lsn: Lsn(0),
        max_rate: None,
        tablespace_mapping: Vec::new(),
        quarantine: paths.beside(".quarantine"),
        progress,
    };
    let session = source.open("postgres").await;
    let second = leader.open("postgres").await;
    let catch_up = CatchUp::prepare(paths, &node.stopped(), &session, options).await.unwrap();
    catch_up.begin().await.unwrap();
    tokio::select! {
        size = catch_up.finish(Some(&second)) => Some(size.unwrap()),
        Ok(_) = changes.wait_for(|it| it.doing == ClonePhase::CatchingUp && it.done >= until) => None,
    }
}

/// Takes back half of the sectors of the relations that have changed since `before`, as a power cut does.
fn lose_writes(data_dir: &Path, before: &Path, directory: &str, random: &mut Rng) {
    for file in list_local(data_dir, directory).unwrap() {
        let Some(size) = file.size else {
            lose_writes(data_dir, before, &file.path, random);
            continue;
        };
        if RelationFile::parse(&file.path).is_none() {
            continue;
        }
        let new = OpenOptions::new().read(true).write(true).open(data_dir.join(&file.path)).unwrap();
        let old = File::open(before.join(&file.path));
        for offset in (0..size).step_by(PAGE_SIZE / 2).filter(|_| random.bool()) {
            let mut sector = [0; PAGE_SIZE / 2];
            let _beyond_the_old_end = old.as_ref().map(|old| old.read_at(&mut sector, offset));
            new.write_all_at(&sector, offset).unwrap();
        }
    }
}

/// Lets the node catch up while the leader changes, and starts it.
async fn rejoin(
    node: TestInstance,
    leader: &Server,
    source: &Server,
    random: &mut Rng,
    is_large: bool,
) -> Server {
    if !is_large && random.u32(..3) == 0 {
        let before = node.paths.beside(".before");
        Program::new("rm").arg("-rf").arg(&before).succeed(LONG).await.unwrap();
        std::fs::create_dir(&before).unwrap();
        Program::new("cp")
            .arg("-a")
            .arg(node.paths.data_dir.join("base"))
            .arg(&before)
            .succeed(LONG)
            .await
            .unwrap();
        if catch_up(&node, leader, source, random.u64(..24 << 20)).await.is_none() {
            println!("  a power cut in the catch-up");
            // The last step of the cancelled job may still hold the lock.
            let directory = File::open(&node.paths.data_dir).unwrap();
            until("the end of its last step", async || directory.try_lock().is_ok()).await;
            drop(directory);
            lose_writes(&node.paths.data_dir, &before, "base", random);
            let line = conf::command_line(&node.parameters);
            let started =
                start_stop::start(&node.paths, node.stopped(), StartRole::Standby, &line, || true).await;
            if let Ok(postmaster) = started {
                assert!(
                    start_stop::wait_ready(&node.paths, &postmaster, LONG).await.is_err(),
                    "it has started"
                );
            }
            changes(leader, random).await;
        }
    }
    let (size, ()) = tokio::join!(catch_up(&node, leader, source, u64::MAX), changes(leader, random));
    assert!(size.as_ref().is_some_and(|it| it.damaged.is_empty()), "{size:?}");
    println!("  {} from {}: {size:?}", node.name, source.node.name);
    node.follow(Some(&leader.node));
    Server::start(node, StartRole::Standby).await
}

/// Plays one history. Returns the leader and the two standbys after it.
async fn history([mut leader, mut other, member]: [Server; 3], seed: u64) -> [Server; 3] {
    let (random, is_large) = (&mut Rng::with_seed(seed), seed.is_multiple_of(LARGE));
    println!("history {seed}");
    changes(&leader, random).await;
    let large = "CREATE TABLE large (id int PRIMARY KEY, pad text) WITH (fillfactor = 10);
        INSERT INTO large SELECT id, repeat('x', 500) FROM generate_series(1, 133000) AS id";
    if is_large {
        leader.open("postgres").await.simple(large).await.unwrap();
    }
    if is_large || random.u32(..4) > 0 {
        leader.session.checkpoint(LONG).await.unwrap();
        member.replay(&leader).await;
        member.session.checkpoint(LONG).await.unwrap();
    }
    let has_failover = random.u32(..3) == 0;
    if has_failover {
        println!("  a failover, in which commits are lost");
        other.replay(&leader).await;
        promote(&other.node.paths, &other.postmaster, &other.session, LONG, || true).await.unwrap();
        changes(&leader, random).await;
        member.replay(&leader).await;
        member.rows().await;
    }
    let mode = |random: &mut Rng| if random.bool() { ShutdownMode::Fast } else { ShutdownMode::Immediate };
    let member = member.stop(mode(random)).await;
    if has_failover {
        let former = leader.stop(mode(random)).await;
        leader = other;
        leader.session.checkpoint(LONG).await.unwrap();
        other = rejoin(former, &leader, &leader, random, is_large).await;
    }
    changes(&leader, random).await;
    if is_large {
        let edge = "UPDATE large SET pad = 'y' WHERE id % 1000 = 0; DELETE FROM large WHERE id > 132000";
        leader.open("postgres").await.simple(edge).await.unwrap();
    }
    let source = if random.bool() { &other } else { &leader };
    let member = rejoin(member, &leader, source, random, is_large).await;
    let expected = leader.rows().await;
    for standby in [&other, &member] {
        standby.replay(&leader).await;
        assert_eq!(standby.rows().await, expected, "{} in history {seed}", standby.node.name);
    }
    leader.open("postgres").await.simple("DROP TABLE IF EXISTS large").await.unwrap();
    [leader, other, member]
}

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("MATRIARCH_HISTORIES") else { return SEEDS };
    let (first, end) = text.split_once("..").unwrap();
    first.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn a_member_that_has_caught_up_has_the_rows_of_the_leader() {
    real(async |bench: &TestDir| {
        let node = bench.node("n1");
        let (options, _) = ToolArguments::of(PostgresTool::Initdb, &serde_json::json!(["data-checksums"]));
        initdb::initdb(&node.paths, &node.paths.data_dir, &options, &node.login()).await.unwrap();
        conf::write(&node.paths, &node.conf(None)).unwrap();
        let leader = Server::start(node, StartRole::Primary).await;
        let standby = async |name| {
            let (node, postmaster, session) = bench.standby(name, &leader.node).await;
            Server { node, postmaster, session }
        };
        let (other, member) = (standby("n2").await, standby("n3").await);
        let mut servers = [leader, other, member];
        for seed in seeds() {
            let played = tokio::time::timeout(Duration::from_secs(200), Box::pin(history(servers, seed)));
            servers = played.await.unwrap();
        }
    });
}
