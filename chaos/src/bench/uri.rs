//! Measures what an application notices: it writes through a URI that lists the members, without a proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_dcs::Moment;
use serde_json::json;
use tokio::task::JoinSet;

use super::round::{PAUSE, TIMEOUT};
use super::table::median_and_worst;
use super::{BenchArgs, BenchCase};
use crate::cluster::Cluster;
use crate::cluster::hosts::{Host, Hosts};
use crate::cluster::node::ClusterNode;
use crate::cluster::spec::{HaProgram, Spec, StoreSpec};
use crate::cluster::wait::until;
use crate::fault::{self, FaultedCluster, InjectedFault, ScheduledFault};
use crate::run::application;
use crate::run::environment::{self, MachineFeatures};
use crate::workload::uri::PrintedUri;

/// The faults that are measured unless others are named.
const CASES: [BenchCase; 4] =
    [BenchCase::Switchover, BenchCase::PostmasterKilled, BenchCase::HostKilled, BenchCase::PowerCut];
/// Pause between two writes, and between two tries.
const INTERVAL: Duration = Duration::from_millis(20);
/// Pause between two looks at a member that returns. Each costs the servers a login.
const REJOIN_INTERVAL: Duration = Duration::from_millis(200);
/// The short limit of a URI, in seconds.
const SHORT_TIMEOUT: u32 = 2;

/// How a client connects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientKind {
    /// It keeps its connection until that fails.
    Open,
    /// The same with [`SHORT_TIMEOUT`].
    OpenWithShortTimeout,
    /// It connects for each write.
    New,
}

const KINDS: [ClientKind; 3] = [ClientKind::Open, ClientKind::OpenWithShortTimeout, ClientKind::New];

/// The confirmed rows of one client, each with its time.
type Confirmed = Arc<Mutex<Vec<(Moment, String)>>>;

/// The result of one fault.
#[derive(Debug)]
struct Round {
    /// The longest time without a confirmed write, for each of [`KINDS`].
    outages: Vec<Duration>,
    lost: usize,
    /// The return of a host that was down.
    rejoin: Option<Rejoin>,
}

/// What an old leader needs until it streams again, while the clients go on.
#[derive(Debug)]
struct Rejoin {
    time: Duration,
    /// When it also answers queries.
    readable: Duration,
    /// What its host has received. `None` without network namespaces.
    bytes: Option<u64>,
}

/// Measures each program, and prints the table.
pub(super) async fn play(args: &BenchArgs) -> anyhow::Result<()> {
    let hosts = MachineFeatures::detect(args.hosts).await?.hosts;
    let cases = if args.case.is_empty() { &CASES } else { args.case.as_slice() };
    let mut rounds: BTreeMap<(BenchCase, String), Vec<Round>> = BTreeMap::new();
    for program in args.program.iter().cycle().take(args.runs * args.program.len()) {
        let mut spec = match program {
            HaProgram::Matriarch => Spec::generated(3),
            // After a crash, its failover is faster than its restart in place.
            HaProgram::Patroni => Spec { etcd: 3, ..Spec::like_patroni(3).fastest(StoreSpec::Etcd, *program) }
                .dcs(&json!({"synchronous_mode": "quorum", "synchronous_mode_strict": true, "primary_start_timeout": 0})),
        };
        if args.sizes.busy {
            spec = spec.local(&args.sizes.settings());
        }
        let faulted = FaultedCluster::new(Cluster::prepare(spec.with_hosts(hosts)).await?);
        faulted.start(&faulted.all())?;
        let (cluster, leader) = (&faulted.cluster, faulted.cluster.wait_healthy(TIMEOUT).await?);
        let uri = match program {
            HaProgram::Matriarch => {
                application::begin(&faulted, &application::add_database(&faulted).await?).await?
            }
            HaProgram::Patroni => PrintedUri::without_tls(&cluster.servers())?,
        };
        uri.connect().await?.sql.rows("create table beats (id bigserial)", TIMEOUT).await?;
        if args.sizes.busy {
            args.sizes.fill(cluster, leader).await?;
        }
        for case in cases.iter().flat_map(|case| std::iter::repeat_n(*case, args.times)) {
            let round = cluster.explain(inject(args, &faulted, &uri, case).await)?;
            println!("{program}, {}: {:.2?}, {} rows lost", case.name(), round.outages, round.lost);
            if let Some(Rejoin { time, readable, bytes }) = round.rejoin {
                let size = bytes.map(|bytes| format!(" and {} MB", bytes >> 20)).unwrap_or_default();
                println!(
                    "  the old leader streams again after {time:.1?}{size}, and answers after {readable:.1?}"
                );
            }
            rounds.entry((case, program.to_string())).or_default().push(round);
        }
    }
    println!("\n{}; hosts: {hosts}\n", environment::machine());
    println!(
        "| fault (rounds) | program | open connection, s | with --timeout {SHORT_TIMEOUT} | new connections | rows lost |"
    );
    println!("|---|---|---|---|---|---|");
    for ((case, program), rounds) in &rounds {
        let of_kind = |kind| median_and_worst(rounds, |it| it.outages.get(kind).copied().unwrap_or_default());
        let cells: Vec<String> = (0..KINDS.len()).map(of_kind).collect();
        let lost: usize = rounds.iter().map(|it| it.lost).sum();
        println!("| {} ({}) | {program} | {} | {lost} |", case.name(), rounds.len(), cells.join(" | "));
    }
    Ok(())
}

/// Injects one fault, and keeps it until each client writes again.
async fn inject(
    args: &BenchArgs,
    faulted: &FaultedCluster,
    uri: &PrintedUri,
    case: BenchCase,
) -> anyhow::Result<Round> {
    let (fault, on, for_ms) = case.fault().with_context(|| format!("{} needs --haproxy", case.name()))?;
    let leader = faulted.cluster.wait_healthy(TIMEOUT).await?;
    let load = if args.sizes.busy { Some(args.sizes.load(&faulted.cluster, leader).await?) } else { None };
    let confirmed = KINDS.map(|_| Confirmed::default());
    let writers = KINDS.into_iter().zip(confirmed.clone());
    let clients: JoinSet<()> = writers.map(|(kind, rows)| write(uri.clone(), kind, rows)).collect();
    all_write(&confirmed).await?;
    tokio::time::sleep(PAUSE).await;
    let (from, scheduled) = (Moment::now(), ScheduledFault { at_ms: 0, for_ms, on, fault });
    let mut rejoin = None;
    if for_ms == 0 {
        fault::apply(faulted, &scheduled).await?;
    } else {
        let InjectedFault::Hit { undo, .. } = fault::inject(faulted, &scheduled).await? else {
            anyhow::bail!("the fault has hit nothing")
        };
        tokio::time::sleep(PAUSE).await;
        all_write(&confirmed).await?;
        let (before, began) = (received(&faulted.cluster, leader), Moment::now());
        fault::undo(faulted, undo).await?;
        wait_for_rejoin(&faulted.cluster, leader).await?;
        let bytes = received(&faulted.cluster, leader).zip(before).map(|(now, before)| now - before);
        let time = Moment::now().since(began);
        faulted.cluster.wait_answer(leader, "select true", "t", TIMEOUT).await?;
        rejoin = Some(Rejoin { time, readable: Moment::now().since(began), bytes });
    }
    tokio::time::sleep(PAUSE).await;
    all_write(&confirmed).await?;
    drop((clients, load));
    faulted.cluster.wait_healthy(TIMEOUT).await?;
    let present = uri.connect().await?.sql.rows("select id from beats", TIMEOUT).await?;
    let present: BTreeSet<&String> = present.iter().flatten().collect();
    let all = confirmed.map(|rows| rows.lock().unwrap_or_else(PoisonError::into_inner).clone());
    ensure!(!present.is_empty(), "the table is empty");
    let outage = |rows: &Vec<(Moment, String)>| {
        let pairs = rows.array_windows().filter(|[_, (after, _)]| *after >= from);
        pairs.map(|[(before, _), (after, _)]| after.since(*before)).max().unwrap_or_default()
    };
    let lost = all.iter().flatten().filter(|(_, id)| !present.contains(id)).count();
    Ok(Round { outages: all.iter().map(outage).collect(), lost, rejoin })
}

/// Returns the bytes that the host of a member has received so far.
fn received(cluster: &Cluster, node: &ClusterNode) -> Option<u64> {
    let Hosts::Spaces(hosts) = &cluster.hosts else { return None };
    let (index, _) = (0..).zip(&cluster.nodes).find(|(_, it)| it.name == node.name)?;
    hosts.received(Host::Node(index)).ok()
}

/// Waits until a primary streams to the member, or is that member.
async fn wait_for_rejoin(cluster: &Cluster, node: &ClusterNode) -> anyhow::Result<()> {
    let sql = format!(
        "select not pg_is_in_recovery() and (inet_server_addr() = '{}' or exists \
         (select from pg_stat_replication where application_name = '{}' and state = 'streaming'))",
        node.postgres.ip(),
        node.name
    );
    until(TIMEOUT, "the return of the old leader", async || {
        tokio::time::sleep(REJOIN_INTERVAL).await;
        for other in cluster.others(node).into_iter().chain([node]) {
            match other.cell(&sql).await {
                Ok(answer) if answer == "t" => return Ok(Some(())),
                _ => {}
            }
        }
        Ok(None)
    })
    .await
}

/// Returns when each client has had another row confirmed.
async fn all_write(confirmed: &[Confirmed]) -> anyhow::Result<()> {
    let asked = Moment::now();
    let has_written = |rows: &Confirmed| {
        rows.lock().unwrap_or_else(PoisonError::into_inner).last().is_some_and(|(at, _)| *at > asked)
    };
    until(TIMEOUT, "a confirmed row of each client", async || {
        Ok(confirmed.iter().all(has_written).then_some(()))
    })
    .await
}

/// Writes rows. Only the limits of the URI end a wait.
async fn write(uri: PrintedUri, kind: ClientKind, confirmed: Confirmed) {
    let uri = if kind == ClientKind::OpenWithShortTimeout { uri.with_timeout(SHORT_TIMEOUT) } else { uri };
    loop {
        if let Ok(session) = uri.connect().await {
            while let Ok(rows) =
                session.sql.rows("insert into beats default values returning id", TIMEOUT).await
            {
                let id = rows.into_iter().flatten().next().unwrap_or_default();
                confirmed.lock().unwrap_or_else(PoisonError::into_inner).push((Moment::now(), id));
                if kind == ClientKind::New {
                    break;
                }
                tokio::time::sleep(INTERVAL).await;
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
