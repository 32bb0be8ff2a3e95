//! Executes a schedule on a real cluster: starts it, runs clients, injects and ends the faults,
//! waits for recovery.
//! Returns the history of the run. The invariants judge it later.

use futures::StreamExt;
use std::time::Duration;

use anyhow::Context;
use futures::stream::FuturesUnordered;
use matriarch_dcs::Moment;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::check::history::{FaultRecord, FinalState, RunHistory, seconds};
use crate::cluster::Cluster;
use crate::cluster::wait::until;
use crate::fault;
use crate::fault::{FaultRepair, FaultedCluster, InjectedFault, ScheduledFault};
use crate::run::environment::MachineFeatures;
use crate::run::observer::SharedObservations;
use crate::run::{collect, environment, observer};
use crate::scenarios::schedule::Schedule;
use crate::workload::clients;
use crate::workload::clients::RunningClients;
use crate::workload::history::HistoryWriter;

/// How long a new cluster may take to become healthy.
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// Interval between two reads of the leader key. A read times out after five intervals.
const STORE_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between two progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Prints events of the run.
#[derive(Debug, Clone, Copy)]
pub struct RunPrinter {
    /// False to print nothing.
    pub loud: bool,
}

impl RunPrinter {
    fn say(self, at: u64, words: &str) {
        if self.loud {
            println!("[{:7.1} s] {words}", seconds(at));
        }
    }
}

/// Executes a schedule.
///
/// # Errors
/// If the cluster cannot be started, or the machine lacks what the schedule needs.
/// A fault without effect and a cluster that does not recover are no errors: the history records
/// them.
pub async fn play(
    schedule: &Schedule,
    machine: &MachineFeatures,
    printer: RunPrinter,
) -> anyhow::Result<RunHistory> {
    let spec = environment::spec(schedule, machine).await?;
    let faulted = FaultedCluster::new(Cluster::prepare(spec).await?);
    if printer.loud {
        println!(
            "{}, seed {}, on {}; {}",
            schedule.name,
            schedule.seed,
            machine.hosts,
            faulted.cluster.dir().display()
        );
    }
    for node in &faulted.cluster.nodes {
        if faulted.cluster.spec.clocks {
            fault::clock::set(node, 0)?;
        }
        faulted.start_node(node)?;
    }
    let leader = faulted.cluster.wait_healthy(START_TIMEOUT).await?;
    clients::tables(leader).await?;
    if schedule.commits.are_kept() {
        commits_wait(&faulted.cluster).await?;
    }
    let began = matriarch_api::wall_clock::now().strftime("%Y-%m-%d %H:%M:%S UTC").to_string();
    let history_writer = HistoryWriter::new(Moment::now());
    let played = under_clients(schedule, &faulted, &history_writer, printer).await?;
    Ok(RunHistory {
        schedule: schedule.clone(),
        began,
        hosts: machine.hosts.to_string(),
        machine: environment::machine(),
        ..played
    })
}

async fn commits_wait(cluster: &Cluster) -> anyhow::Result<()> {
    let waits = until(START_TIMEOUT, "commits that wait for a replica", async || {
        let (leader, _) = cluster.roles().await?;
        let sql = "select count(*) from pg_stat_replication where sync_state in ('sync', 'quorum')";
        Ok((leader.cell(sql).await? != "0").then_some(()))
    });
    cluster.explain(waits.await)
}

async fn under_clients(
    schedule: &Schedule,
    faulted: &FaultedCluster,
    history_writer: &HistoryWriter,
    printer: RunPrinter,
) -> anyhow::Result<RunHistory> {
    let cluster = &faulted.cluster;
    let routed = cluster.haproxy.as_ref().map(|proxy| proxy.write);
    let running_clients = RunningClients::start(routed, &cluster.servers(), schedule.seed, history_writer);
    let notes = SharedObservations::default();
    let (stop, watching) = watch::channel(false);
    let mut observers = JoinSet::new();
    for node in observer::nodes(cluster) {
        observers.spawn(observer::watch(node, notes.clone(), history_writer.clone(), watching.clone()));
    }
    let (happenings, end) = {
        let course = async {
            let happenings = faults(schedule, faulted, history_writer, printer).await;
            let end = wait_for_recovery(schedule, faulted, (&running_clients, history_writer), printer).await;
            (happenings, end)
        };
        tokio::select! {
            played = course => played,
            () = store_watch(faulted, &notes, history_writer, printer) => (Vec::new(), FinalState::default()),
            () = progress(&running_clients, history_writer, printer) => (Vec::new(), FinalState::default()),
        }
    };
    let length = history_writer.now();
    stop.send_replace(true);
    let journal = running_clients.stop().await;
    while observers.join_next().await.is_some() {}
    let mut seen = notes.open().clone();
    seen.roles
        .values_mut()
        .chain([&mut seen.lease])
        .filter_map(|all| all.last_mut())
        .for_each(|last| last.to = length);
    let end = collect::end(faulted, end).await;
    Ok(RunHistory {
        schedule: schedule.clone(),
        began: String::new(),
        hosts: String::new(),
        machine: String::new(),
        length,
        happenings,
        roles: seen.roles,
        lease: seen.lease,
        directories: seen.directories,
        tickets: collect::tickets(faulted),
        journal,
        end,
    })
}

/// Runs every fault at its time; faults may overlap. Returns them in the order of their start.
async fn faults(
    schedule: &Schedule,
    faulted: &FaultedCluster,
    history_writer: &HistoryWriter,
    printer: RunPrinter,
) -> Vec<FaultRecord> {
    let start = Moment::now();
    let each =
        schedule.faults.iter().map(|scheduled| run_fault(start, scheduled, faulted, history_writer, printer));
    let mut under_way: FuturesUnordered<_> = each.collect();
    let mut happenings = Vec::new();
    while let Some(happening) = under_way.next().await {
        happenings.push(happening);
    }
    happenings.sort_by_key(|happening| happening.from);
    let rest = Duration::from_millis(schedule.duration_ms).saturating_sub(Moment::now().since(start));
    tokio::time::sleep(rest).await;
    happenings
}

async fn run_fault(
    start: Moment,
    scheduled: &ScheduledFault,
    faulted: &FaultedCluster,
    history_writer: &HistoryWriter,
    printer: RunPrinter,
) -> FaultRecord {
    tokio::time::sleep(scheduled.begins().saturating_sub(Moment::now().since(start))).await;
    let from = history_writer.now();
    let mut happening = FaultRecord {
        fault: scheduled.to_string(),
        node: None,
        from,
        to: from,
        words: String::new(),
        took: false,
    };
    let began = Moment::now();
    let undo = match fault::inject(faulted, scheduled).await {
        Ok(InjectedFault::Hit { node, words, undo }) => {
            printer.say(from, &format!("FAULT {words}"));
            (happening.node, happening.words, happening.took) = (node, words, true);
            undo
        }
        Ok(InjectedFault::Missed(words)) => {
            printer.say(from, &format!("fault missed: {scheduled}: {words}"));
            happening.words = words;
            FaultRepair::None
        }
        Err(error) => {
            printer.say(from, &format!("THE FAULT DID NOT TAKE: {scheduled}: {error:#}"));
            happening.words = format!("{error:#}");
            FaultRepair::None
        }
    };
    tokio::time::sleep(scheduled.lasts().saturating_sub(Moment::now().since(began))).await;
    if let Err(error) = fault::undo(faulted, undo).await {
        printer.say(history_writer.now(), &format!("THE FAULT DID NOT END: {scheduled}: {error:#}"));
        happening.took = false;
        happening.words.push_str(&format!("; it did not end: {error:#}"));
    }
    happening.to = history_writer.now();
    if happening.took && scheduled.for_ms > 1_000 {
        printer.say(happening.to, &format!("ended: {scheduled}"));
    }
    happening
}

/// Waits until the cluster is healthy again without help, after the last fault has ended.
async fn wait_for_recovery(
    schedule: &Schedule,
    faulted: &FaultedCluster,
    clients: (&RunningClients, &HistoryWriter),
    printer: RunPrinter,
) -> FinalState {
    let ((running_clients, history_writer), began) = (clients, Moment::now());
    let mut end = FinalState::default();
    // Start daemons that have exited, as a supervisor such as systemd does.
    if let Err(error) = faulted.start(&faulted.all()) {
        end.complaint = Some(format!("{error:#}"));
    }
    let limit = Duration::from_millis(schedule.converge_ms);
    let well = async {
        let leader = faulted.cluster.wait_healthy(limit).await?;
        let asked = history_writer.now();
        let left = limit.saturating_sub(Moment::now().since(began)).max(Duration::from_secs(5));
        until(left, "acknowledged writes", async || {
            Ok(running_clients.acked().1.filter(|at| *at > asked).map(|_| ()))
        })
        .await?;
        faulted.index(&leader.name).context("the leader is not a node")
    };
    match well.await {
        Ok(leader) => {
            let took = Moment::now().since(began);
            end.leader = Some(leader);
            end.converged_ms = u64::try_from(took.as_millis()).ok();
            printer.say(
                history_writer.now(),
                &format!("all is well {:.1} s after the last fault", took.as_secs_f64()),
            );
        }
        Err(error) => {
            printer.say(history_writer.now(), "the cluster does not recover");
            end.complaint = Some(format!("{error:#}"));
        }
    }
    end
}

/// Records and prints the holder of the leader key. Runs until it is cancelled.
async fn store_watch(
    faulted: &FaultedCluster,
    notes: &SharedObservations,
    history_writer: &HistoryWriter,
    printer: RunPrinter,
) {
    let (name, mut last) = (faulted.cluster.key("leader"), String::new());
    loop {
        let looked = tokio::time::timeout(STORE_INTERVAL * 5, faulted.cluster.store.get(&name)).await;
        if let Ok(Ok(key)) = looked {
            let holder = key.map_or_else(|| "no leader".to_owned(), |key| key.value);
            let at = history_writer.now();
            observer::holder(notes, Some(&holder), at);
            if holder != last {
                printer.say(at, &format!("the leader key: {holder}"));
                last = holder;
            }
        }
        tokio::time::sleep(STORE_INTERVAL).await;
    }
}

/// Prints how many rows were acknowledged. Runs until it is cancelled.
async fn progress(running_clients: &RunningClients, history_writer: &HistoryWriter, printer: RunPrinter) {
    let mut before = 0;
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let ((acked, newest), now) = (running_clients.acked(), history_writer.now());
        let silent = seconds(now.saturating_sub(newest.unwrap_or_default()));
        let out = if silent > 0.5 { format!(", OUT for {silent:.1} s") } else { String::new() };
        let rate = (acked - before) as f64 / PROGRESS_INTERVAL.as_secs_f64();
        printer.say(now, &format!("{acked} rows acknowledged, {rate:.0}/s{out}"));
        before = acked;
    }
}
