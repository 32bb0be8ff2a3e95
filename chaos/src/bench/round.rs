//! One run of the benchmark: a new cluster is measured while idle. Then each fault is injected under
//! new clients, and the next one starts after the cluster is healthy again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context;
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::json;

use super::busy::BusyArgs;
use super::load::LoadResult;
use super::table::{ClientImpact, IdleMetric, Measurements, PgBouncerImpact};
use super::{BenchArgs, BenchCase, slow_faults};
use crate::check::single_writer;
use crate::cluster::Cluster;
use crate::cluster::disk::FileSystem;
use crate::cluster::hosts::HostKind;
use crate::cluster::node::ClusterNode;
use crate::cluster::pgbouncer::{self, PgBouncer};
use crate::cluster::process;
use crate::cluster::spec::{HaProgram, StoreSpec};
use crate::cluster::store::ClusterStore;
use crate::cluster::wait::until;
use crate::fault::{self, Fault, FaultTarget, FaultedCluster, InjectedFault, ScheduledFault};
use crate::run::environment;
use crate::workload::applications::Applications;
use crate::workload::clients::{self, RunningClients};
use crate::workload::history::{AttemptOutcome, ClientHistory, HistoryWriter, Insert};

/// Time limit for the cluster to become healthy.
pub(super) const TIMEOUT: Duration = Duration::from_secs(300);
/// Pause before each fault, and after the recovery.
pub(super) const PAUSE: Duration = Duration::from_secs(2);
/// Pause before a cluster counts as idle.
const IDLE_DELAY: Duration = Duration::from_secs(5);
/// How long the idle cluster is measured.
const IDLE_DURATION: Duration = Duration::from_secs(30);
/// Size of the sparse volumes for faults of the disk, in bytes.
const VOLUME_SIZE: u64 = 64 << 30;
/// Number of applications of each kind behind PgBouncer: 20 in all.
const EACH: usize = 4;
/// The role of these applications.
const APPLICATION_ROLE: &str = "app";
/// Its SCRAM secret, with one iteration and not 4096. Only the client computes the iterations, about 10 ms for each
/// login. All clients here share one thread, so their waits would mostly be waits for the logins of the others.
const APPLICATION_SECRET: &str = "SCRAM-SHA-256$1:c2FsdC1vZi10aGUtdGVzdA==$\
    UDAyqF9KnIFArVr/CE/LuV1utNd8vX6W95nl9OMfPn4=:+66/qdNeefH4FoBKJowDaC1gfQNM8IxXKoRT4gJMWYg=";
/// Number of the client that connects through HAProxy, as most applications do.
const ROUTED: u16 = 0;
/// Number of the client that connects to the first server that accepts writes.
const DIRECT: u16 = 1;

/// Runs one cluster and adds its measurements to `taken`.
///
/// # Errors
/// If the cluster does not start, a fault has no effect, or the cluster does not recover.
pub async fn play(
    program: HaProgram,
    args: &BenchArgs,
    hosts: HostKind,
    taken: &mut Measurements,
) -> anyhow::Result<()> {
    let mut spec = args.spec(program).with_haproxy().with_hosts(hosts).with_remote_fencing();
    if program == HaProgram::Patroni {
        spec.haproxy = Some(args.patroni_haproxy);
        // After a crash, its failover is faster than its restart in place.
        spec = spec.dcs(&json!({"primary_start_timeout": 0}));
    }
    if args.defaults {
        spec.dcs = json!({});
    }
    spec.etcd = if args.store == StoreSpec::Etcd { 3 } else { 0 };
    if args.sizes.busy {
        spec = spec.local(&args.sizes.settings());
    }
    if args.case.iter().any(|case| matches!(case, BenchCase::DiskHangs | BenchCase::SlowFaults)) {
        (spec.volumes, spec.volume_size) = (Some(FileSystem::Ext4), VOLUME_SIZE);
    }
    let (mode, strict) = environment::modes(args.commits);
    let spec = spec.dcs(&json!({
        "synchronous_mode": mode, "synchronous_mode_strict": strict,
        "postgresql": {"parameters": {"max_connections": "100", "wal_keep_size": "128MB"}},
    }));
    let faulted = FaultedCluster::new(Cluster::prepare(spec).await?);
    let started = Moment::now();
    faulted.start(&faulted.all())?;
    let cluster = &faulted.cluster;
    let leader = cluster.wait_healthy(TIMEOUT).await?;
    taken.add(IdleMetric::EmptyToHealthy, Moment::now().since(started).as_secs_f64());
    if args.sizes.busy {
        args.sizes.fill(cluster, leader).await?;
    } else {
        idle(cluster, taken).await?;
        primary_requests(cluster, taken).await?;
    }
    let bouncer = match args.no_pgbouncer || args.sizes.busy {
        true => None,
        false => Some(pgbouncer(program, cluster).await.context("PgBouncer")?),
    };
    let cases = if args.case.is_empty() { &BenchCase::ALL } else { args.case.as_slice() };
    let applies =
        |case: &&BenchCase| program == HaProgram::Matriarch || **case != BenchCase::DaemonAndFencerFrozen;
    for case in cases.iter().filter(applies).flat_map(|case| std::iter::repeat_n(case, args.times)) {
        let impact = inject(*case, &args.sizes, &faulted, bouncer.as_ref())
            .await
            .with_context(|| format!("{program}: {}", case.description()))?;
        println!("  {}: {impact}", case.description());
        taken.impact.entry(*case).or_default().push(impact);
    }
    Ok(())
}

/// Starts a PgBouncer in front of the cluster. The daemons of matriarch lead it to the primary. With
/// Patroni it connects to HAProxy, as is usual.
async fn pgbouncer(program: HaProgram, cluster: &Cluster) -> anyhow::Result<PgBouncer> {
    let create = format!("create role {APPLICATION_ROLE} superuser login password '{APPLICATION_SECRET}'");
    cluster.wait_healthy(TIMEOUT).await?.sql(&create).await?;
    if program == HaProgram::Patroni {
        let proxy = cluster.haproxy.as_ref().context("the cluster has no HAProxy")?.write;
        let file = cluster.dir().join("databases.ini");
        let line = format!("[databases]\npostgres = host={} port={}\n", proxy.ip(), proxy.port());
        std::fs::write(&file, line)?;
        return PgBouncer::start(cluster, 0, Some(&file), "").await;
    }
    let bouncer = PgBouncer::start(cluster, 0, None, "").await?;
    let section = json!({"pgbouncer": pgbouncer::section(cluster, &[bouncer.address])});
    for node in &cluster.nodes {
        node.edit(&section)?;
        node.signal(Signal::HUP);
    }
    let leader = cluster.wait_healthy(TIMEOUT).await?;
    let told = format!("PgBouncer at {} routes its clients to", bouncer.address);
    cluster.wait_log(leader, &told, TIMEOUT).await?;
    Ok(bouncer)
}

/// Measures the resource use of an idle cluster, per minute. HAProxy is stopped meanwhile, because its health
/// checks would be most of the CPU time. They are measured on their own.
async fn idle(cluster: &Cluster, taken: &mut Measurements) -> anyhow::Result<()> {
    let haproxy = cluster.haproxy.as_ref().context("the cluster has no HAProxy")?.pid;
    process::signal(haproxy, Signal::STOP);
    tokio::time::sleep(IDLE_DELAY).await;
    let minutes = IDLE_DURATION.as_secs_f64() / 60.0;
    let pids: Vec<i32> = cluster.nodes.iter().filter_map(ClusterNode::pid).collect();
    let usage = || pids.iter().filter_map(|pid| process::usage(*pid)).collect::<Vec<_>>();
    let traffic = async || match &cluster.store {
        ClusterStore::Etcd(etcd) => etcd.client_traffic().await.map(Some),
        ClusterStore::Embedded(_) => Ok(None),
    };
    let written = || pids.iter().filter_map(|pid| process::written(*pid)).collect::<Vec<_>>();
    let (before, revision, sent) = (usage(), cluster.store.revision().await?, traffic().await?);
    let first = written();
    tokio::time::sleep(IDLE_DURATION).await;
    let (after, later) = (usage(), cluster.store.revision().await?);
    process::signal(haproxy, Signal::CONT);
    for (before, after) in first.iter().zip(written()) {
        taken.add(IdleMetric::Written, after.saturating_sub(*before) as f64 / 1024.0 / minutes);
    }
    if let (Some(sent), Some(all)) = (sent, traffic().await?) {
        taken.add(IdleMetric::Traffic, all.saturating_sub(sent) as f64 / 1024.0 / minutes);
    }
    taken.add(IdleMetric::StoreWrites, (later - revision) as f64 / minutes);
    for ((cpu, _), (later, resident)) in before.iter().zip(&after) {
        taken.add(IdleMetric::Cpu, later.saturating_sub(*cpu).as_secs_f64() / minutes);
        taken.add(IdleMetric::Memory, *resident as f64 / 1_048_576.0);
    }
    Ok(())
}

/// Measures how fast the leader answers health checks.
async fn primary_requests(cluster: &Cluster, taken: &mut Measurements) -> anyhow::Result<()> {
    let leader = cluster.wait_healthy(TIMEOUT).await?;
    let pid = leader.pid().context("the leader's daemon is gone")?;
    let cpu = || process::usage(pid).map(|(cpu, _)| cpu).unwrap_or_default();
    let before = cpu();
    let mut command = std::process::Command::new(&cluster.tools.chaos);
    command.arg("load").arg(leader.rest.to_string());
    let load: LoadResult = serde_json::from_str(&process::run(command, Duration::from_secs(30)).await?)?;
    let spent = cpu().saturating_sub(before).as_secs_f64() * 1000.0;
    taken.add(IdleMetric::Requests, load.answers as f64 / load.seconds);
    taken.add(IdleMetric::RequestP99, load.p99_ms);
    taken.add(IdleMetric::RequestCpu, spent / load.answers.max(1) as f64);
    Ok(())
}

/// Injects one fault and measures its effect on the clients.
async fn inject(
    case: BenchCase,
    sizes: &BusyArgs,
    faulted: &FaultedCluster,
    bouncer: Option<&PgBouncer>,
) -> anyhow::Result<ClientImpact> {
    let cluster = &faulted.cluster;
    let leader = cluster.wait_healthy(TIMEOUT).await?;
    leader.sql("drop table if exists writes, accounts, registers, lists").await?;
    clients::tables(leader).await?;
    let _load = if sizes.busy { Some(sizes.load(cluster, leader).await?) } else { None };
    let history_writer = HistoryWriter::new(Moment::now());
    let routed = cluster.haproxy.as_ref().map(|proxy| proxy.write);
    let running_clients = RunningClients::inserting(routed, &cluster.servers(), 1, &history_writer);
    let applications = match bouncer {
        Some(bouncer) => {
            Some(Applications::start_as(APPLICATION_ROLE, leader, &[bouncer.address], EACH).await?)
        }
        None => None,
    };
    acknowledged(&running_clients, &history_writer).await?;
    tokio::time::sleep(PAUSE).await;
    let from = history_writer.now();
    if let Some((fault, on, for_ms)) = case.fault() {
        fault::apply(faulted, &ScheduledFault { at_ms: 0, for_ms, on, fault }).await?;
    } else if case == BenchCase::SlowFaults {
        cluster.explain(slow_faults::play(faulted, leader).await)?;
    } else {
        leader.signal(Signal::TERM);
        leader.wait_end(TIMEOUT).await?;
        faulted.start_node(leader)?;
    }
    if case == BenchCase::NewLeaderKilled {
        cluster.wait_leader(&[&leader.name], TIMEOUT).await?;
        // The nanoseconds of the clock are random enough.
        tokio::time::sleep(Duration::from_millis(Moment::now().0 % 5000)).await;
        let dies = ScheduledFault { at_ms: 0, for_ms: 0, on: FaultTarget::Leader, fault: Fault::HostDies };
        let InjectedFault::Hit { undo, .. } = fault::inject(faulted, &dies).await? else {
            anyhow::bail!("there is no new leader")
        };
        cluster.explain(acknowledged(&running_clients, &history_writer).await)?;
        fault::undo(faulted, undo).await?;
    }
    let ended = Moment::now();
    let leader = cluster.wait_healthy(TIMEOUT).await?;
    let rejoin = Moment::now().since(ended);
    acknowledged(&running_clients, &history_writer).await?;
    if let Some(applications) = &applications {
        applications.work().await?;
    }
    tokio::time::sleep(PAUSE).await;
    let journal = running_clients.stop().await;
    let mut impact = ClientImpact { rejoin, ..impact(&journal, from, &present(leader, "writes").await?) };
    let Some(applications) = applications else { return Ok(impact) };
    let behind = applications.end().await;
    impact.lost += behind.acked.difference(&present(leader, "orders").await?).count();
    impact.pgbouncer = Some(PgBouncerImpact { errors: behind.failed.len(), wait: behind.longest });
    for (error, count) in counted(&behind.failed) {
        println!("  behind PgBouncer {count} times: {error}");
    }
    Ok(impact)
}

/// Returns how often each error was seen, with the kind of application and without its statement.
fn counted(errors: &[String]) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for error in errors {
        let (kind, cause) =
            (error.split(' ').next().unwrap_or(error), error.rsplit(": ").next().unwrap_or(error));
        *counts.entry(format!("{kind}: {cause}")).or_default() += 1;
    }
    counts
}

/// Waits until a new row of the client through HAProxy is acknowledged.
pub(super) async fn acknowledged(
    running_clients: &RunningClients,
    history_writer: &HistoryWriter,
) -> anyhow::Result<()> {
    let asked = history_writer.now();
    until(TIMEOUT, "acknowledged rows through HAProxy", async || {
        Ok(running_clients.newest_of(ROUTED).filter(|at| *at > asked).map(|_| ()))
    })
    .await
}

pub(super) async fn present(leader: &ClusterNode, table: &str) -> anyhow::Result<BTreeSet<i64>> {
    let rows = leader.sql(&format!("select id from {table}")).await?;
    rows.iter().flatten().map(|id| id.parse().context("read an id")).collect()
}

/// The effect on the clients of a fault that began at `from`. `present` are the rows at the end.
pub(super) fn impact(journal: &ClientHistory, from: u64, present: &BTreeSet<i64>) -> ClientImpact {
    let acked = || journal.inserts.iter().filter(|insert| insert.outcome == AttemptOutcome::Ok);
    let lost = acked().filter(|insert| !present.contains(&insert.id)).count();
    ClientImpact {
        outage: outage(journal, Some(ROUTED), from),
        direct: outage(journal, Some(DIRECT), from),
        any_client: outage(journal, None, from),
        lost,
        overlap: Duration::from_micros(single_writer::overlap_of(&journal.inserts)),
        rejoin: Duration::ZERO,
        pgbouncer: None,
    }
}

/// The longest time without an acknowledgement that ended after `from`, for one client or for all together.
fn outage(journal: &ClientHistory, client: Option<u16>, from: u64) -> Duration {
    let own = |insert: &&Insert| {
        client.is_none_or(|client| insert.client == client) && insert.outcome == AttemptOutcome::Ok
    };
    let mut times: Vec<u64> = journal.inserts.iter().filter(own).map(|insert| insert.when.to).collect();
    times.sort_unstable();
    let gaps = times.windows(2).filter_map(|pair| match pair {
        [before, after] if *after >= from => Some(after - before),
        _ => None,
    });
    Duration::from_micros(gaps.max().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::history::Span;

    fn row(id: i64, client: u16, at: u64, node: u8, timeline: u32) -> Insert {
        let when = Span { from: at, to: at + 1_000 };
        Insert { id, client, node: Some(node), when, outcome: AttemptOutcome::Ok, timeline, lsn: 0 }
    }

    #[test]
    fn an_outage_a_loss_and_an_overlap_are_measured() {
        let second = 1_000_000;
        let mut journal = ClientHistory::default();
        // The client through HAProxy is out for three seconds. Another client still writes to the
        // old primary.
        for (id, at) in
            [(1, 0), (2, 9 * second), (3, 10 * second), (4, 13 * second), (5, 13 * second + 20_000)]
        {
            let node = u8::from(id > 3);
            journal.inserts.push(row(id, ROUTED, at, node, 1 + u32::from(node)));
        }
        journal.inserts.push(row(6, 100, 13 * second + 500_000, 0, 1));
        journal.inserts.push(row(7, 101, 13 * second + 600_000, 1, 2));
        let present = BTreeSet::from([1, 2, 3, 4, 5, 7]);
        let impact = impact(&journal, 10 * second, &present);
        assert_eq!((impact.outage, impact.lost), (Duration::from_secs(3), 1));
        assert_eq!((impact.direct, impact.any_client), (Duration::ZERO, Duration::from_secs(3)));
        assert_eq!(impact.overlap, Duration::from_millis(499));
    }
}
