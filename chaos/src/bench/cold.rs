//! `bench --cold`: how fast a new leader is, if its cache was emptied and its volume is slow.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rustix::process::Signal;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{BenchArgs, BenchCase};
use crate::cluster::spec::{HaProgram, SUPERUSER_PASSWORD, Spec};
use crate::cluster::sql::SqlSession;
use crate::cluster::{process, test_slot};
use crate::fault::cgroup::LimitedCgroup;
use crate::{Cluster, ClusterNode, until};

const TIMEOUT: Duration = Duration::from_secs(600);
/// The changes of the leader that are measured unless others are named.
const CASES: [BenchCase; 2] = [BenchCase::Switchover, BenchCase::HostKilled];
const READERS: usize = 4;
/// What a host may read per second: requests, and bytes.
const READ_LIMITS: (u64, u64) = (3000, 125 << 20);
/// How long the clients work on the old leader.
const LOAD_TIME: Duration = Duration::from_secs(120);
/// The first time of the new leader in which statements are counted, and that in which reads are.
const FIRST_STATEMENTS: Duration = Duration::from_secs(10);
const FIRST_READS: Duration = Duration::from_secs(60);
/// The cost is measured in this many pairs of windows. Each is as long as the standbys' interval.
const COST_PAIRS: usize = 4;
const COST_WINDOW: Duration = Duration::from_secs(20);

/// Measures each program with this scale of pgbench, and prints the rounds.
pub(super) async fn play(args: &BenchArgs, scale: u64) -> anyhow::Result<()> {
    let cases = if args.case.is_empty() { &CASES } else { args.case.as_slice() };
    ensure!(cases.iter().all(|case| CASES.contains(case)), "--cold has the cases switchover and host-killed");
    let device =
        device(&test_slot::home()).context("this needs a disk: name a directory with MATRIARCH_TEST_DIR")?;
    for program in &args.program {
        let parameters = json!({"shared_buffers": "512MB", "max_wal_size": "4GB"});
        let spec = if *program == HaProgram::Matriarch { Spec::generated(3) } else { args.spec(*program) };
        let spec = spec.local(&json!({"postgresql": {"parameters": parameters}}));
        let cluster = Cluster::healthy(spec.own("it is measured")).await?;
        fill(&cluster, scale).await?;
        if *program == HaProgram::Matriarch {
            cluster.explain(measure_cost(&cluster, scale).await)?;
        }
        for round in 1..=args.runs {
            for case in cases {
                let result = cluster.explain(change_leader(&cluster, (&device, scale), *case).await)?;
                println!("{program}, round {round}, {}: {result}", case.name());
            }
        }
    }
    Ok(())
}

/// Returns the number of the disk with this directory, such as `254:0`. A limit is for a whole disk, not a partition.
fn device(dir: &Path) -> Option<String> {
    let number = dir.metadata().ok()?.dev();
    let own = format!("/sys/dev/block/{}:{}", rustix::fs::major(number), rustix::fs::minor(number));
    let file = if Path::new(&own).join("partition").exists() { "../dev" } else { "dev" };
    Some(std::fs::read_to_string(Path::new(&own).join(file)).ok()?.trim().to_owned())
}

async fn fill(cluster: &Cluster, scale: u64) -> anyhow::Result<()> {
    let (leader, _) = cluster.roles().await?;
    let mut pgbench = Command::new(cluster.tools.postgres.join("pgbench"));
    pgbench.args(["-i", "-q", "-I", "dtGvp", "-U", "postgres", "-s", &scale.to_string()]);
    pgbench.args(["-h", &leader.postgres.ip().to_string(), "-p", &leader.postgres.port().to_string()]);
    pgbench.env("PGPASSWORD", SUPERUSER_PASSWORD).arg("postgres");
    process::run(pgbench, TIMEOUT).await?;
    settle(cluster).await.map(drop)
}

/// Waits until all members have all WAL, and have written their pages. Returns the leader.
async fn settle(cluster: &Cluster) -> anyhow::Result<&ClusterNode> {
    let leader = cluster.wait_healthy(TIMEOUT).await?;
    SqlSession::open(leader.postgres, TIMEOUT).await?.rows("checkpoint", TIMEOUT).await?;
    let has_replayed = format!(
        "select pg_last_wal_replay_lsn() >= '{}'",
        leader.cell("select pg_current_wal_flush_lsn()").await?
    );
    for standby in cluster.others(leader) {
        cluster.wait_answer(standby, &has_replayed, "t", TIMEOUT).await?;
        SqlSession::open(standby.postgres, TIMEOUT).await?.rows("checkpoint", TIMEOUT).await?;
    }
    Ok(leader)
}

/// Lets the clients work on a leader whose standbys are cold, and replaces that leader. Returns the figures.
async fn change_leader(
    cluster: &Cluster,
    (device, scale): (&str, u64),
    case: BenchCase,
) -> anyhow::Result<String> {
    let kills = case == BenchCase::HostKilled;
    let leader = settle(cluster).await?;
    let ((requests, bytes), standbys) = (READ_LIMITS, cluster.others(leader));
    let limits = [
        ("blkio.throttle.read_iops_device", format!("{device} {requests}")),
        ("blkio.throttle.read_bps_device", format!("{device} {bytes}")),
        ("io.max", format!("{device} riops={requests} rbps={bytes}")),
    ];
    let limit = |node| {
        LimitedCgroup::of(cluster, node, &["blkio"], &limits).context("no control group can limit reads here")
    };
    let groups = cluster.nodes.iter().map(limit).collect::<anyhow::Result<Vec<_>>>()?;
    standbys.iter().try_for_each(|standby| standby.empty_cache())?;
    let clients = Clients::start(leader.postgres, scale);
    sleep(LOAD_TIME - FIRST_STATEMENTS).await;
    let before = clients.count_for(FIRST_STATEMENTS).await;
    let change = async {
        match kills {
            true => leader.kill(),
            false => cluster.switch_over(leader, &json!({"leader": leader.name})).await?,
        }
        anyhow::Ok(())
    };
    let measure = async {
        let new = until(TIMEOUT, "a new primary", async || {
            for standby in &standbys {
                if standby.cell("select pg_is_in_recovery()").await? == "f" {
                    return Ok(Some(*standby));
                }
            }
            Ok(None)
        })
        .await?;
        drop(clients);
        let group =
            groups.iter().zip(&cluster.nodes).find(|(_, node)| node.name == new.name).context("no group")?.0;
        let start = new.cell("select pg_current_wal_insert_lsn()").await?;
        let (read, clients) = (group.read_bytes(device), Clients::start(new.postgres, scale));
        let after = clients.count_for(FIRST_STATEMENTS).await;
        let wal =
            new.cell(&format!("select pg_size_pretty(pg_current_wal_insert_lsn() - '{start}')")).await?;
        sleep(FIRST_READS - FIRST_STATEMENTS).await;
        anyhow::Ok((after, wal, (group.read_bytes(device) - read) as f64 / f64::from(1 << 20)))
    };
    let ((), (after, wal, megabytes)) = tokio::try_join!(change, measure)?;
    if kills {
        leader.start()?;
    }
    Ok(format!(
        "{after} statements and {wal} of WAL in the first 10 s ({before} statements in the last 10 s), \
         {megabytes:.1} MB read in the first minute"
    ))
}

/// The windows with warming, or those without it.
#[derive(Default)]
struct Windows {
    /// The statements of each.
    counts: Vec<u64>,
    /// The CPU time of the daemons in all of them.
    cpu_time: Duration,
}

impl Windows {
    fn statements(&self) -> f64 {
        self.counts.iter().sum::<u64>() as f64
    }

    fn cpu_percent(&self) -> f64 {
        100.0 * self.cpu_time.div_duration_f64(COST_WINDOW) / self.counts.len() as f64
    }
}

/// Compares the leader's rate in turns with standbys that follow its working set, and with ones that may not lead.
async fn measure_cost(cluster: &Cluster, scale: u64) -> anyhow::Result<()> {
    let (leader, standbys) = cluster.roles().await?;
    let clients = Clients::start(leader.postgres, scale);
    let (mut without, mut with) = (Windows::default(), Windows::default());
    sleep(COST_WINDOW).await;
    for pair in 0..COST_PAIRS {
        // The order alternates, so that a trend of the rate does not count as a cost.
        for warms in [pair.is_multiple_of(2), !pair.is_multiple_of(2)] {
            let windows = if warms { &mut with } else { &mut without };
            for standby in &standbys {
                standby.edit(&json!({"tags": {"nofailover": !warms}}))?;
                standby.signal(Signal::HUP);
            }
            let before = daemons_cpu_time(cluster)?;
            windows.counts.push(clients.count_for(COST_WINDOW).await);
            windows.cpu_time += daemons_cpu_time(cluster)?.saturating_sub(before);
        }
    }
    ensure!(without.statements() > 0.0, "no statement has succeeded");
    println!(
        "cost for the leader: {:.1} % (statements without warming: {:?}, with it: {:?})",
        100.0 - 100.0 * with.statements() / without.statements(),
        without.counts,
        with.counts
    );
    let (without, with) = (without.cpu_percent(), with.cpu_percent());
    println!("the three daemons use {without:.1} % of a core without warming, and {with:.1} % with it");
    Ok(())
}

fn daemons_cpu_time(cluster: &Cluster) -> anyhow::Result<Duration> {
    let times = cluster.nodes.iter().map(|node| Some(process::usage(node.pid()?)?.0));
    times.sum::<Option<Duration>>().context("a daemon has ended")
}

/// The readers and one writer. They end when this is dropped.
struct Clients {
    statements: Arc<AtomicU64>,
    _tasks: JoinSet<()>,
}

impl Clients {
    fn start(server: SocketAddr, scale: u64) -> Self {
        let (statements, mut tasks) = (Arc::new(AtomicU64::new(0)), JoinSet::new());
        let rows = |count| {
            format!(
                "aid = any (array(select 1 + floor(random() * {scale}e5)::int from generate_series(1, {count})))"
            )
        };
        let read = format!("select sum(abalance) from pgbench_accounts where {}", rows(16));
        for _ in 0..READERS {
            tasks.spawn(repeat(server, read.clone(), Duration::ZERO, Arc::clone(&statements)));
        }
        let write = format!("update pgbench_accounts set abalance = abalance + 1 where {}", rows(1));
        tasks.spawn(repeat(server, write, Duration::from_millis(10), Arc::default()));
        Self { statements, _tasks: tasks }
    }

    /// Returns the readers' statements in this time from now.
    async fn count_for(&self, time: Duration) -> u64 {
        let before = self.statements.load(Ordering::Relaxed);
        sleep(time).await;
        self.statements.load(Ordering::Relaxed) - before
    }
}

/// Runs a statement again and again, and counts its successes.
async fn repeat(server: SocketAddr, sql: String, pause: Duration, count: Arc<AtomicU64>) {
    loop {
        if let Ok(session) = SqlSession::open(server, TIMEOUT).await {
            while session.rows(&sql, TIMEOUT).await.is_ok() {
                count.fetch_add(1, Ordering::Relaxed);
                if !pause.is_zero() {
                    sleep(pause).await;
                }
            }
        }
        sleep(Duration::from_millis(50)).await;
    }
}
