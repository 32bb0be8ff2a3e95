//! Executes a schedule on a real cluster: starts it, runs clients, injects and ends the faults,
//! waits for recovery.
//! Returns the history of the run. The invariants judge it later.

use std::time::Duration;

use anyhow::Context;
use futures::future::join_all;
use matriarch_dcs::Moment;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::check::history::{FaultRecord, FinalState, RunHistory, seconds};
use crate::check::shown_state;
use crate::cluster::Cluster;
use crate::cluster::spec::merge;
use crate::cluster::user::RunAs;
use crate::cluster::wait::until;
use crate::fault;
use crate::fault::{FaultRepair, FaultRequirement, FaultedCluster, InjectedFault, ScheduledFault};
use crate::run::environment::MachineFeatures;
use crate::run::observer::SharedObservations;
use crate::run::{application, collect, environment, inspect, observer};
use crate::scenarios::schedule::{CALM_MS, Schedule};
use crate::workload::clients;
use crate::workload::clients::RunningClients;
use crate::workload::history::HistoryWriter;

/// How long a new cluster may take to become healthy.
const START_TIMEOUT: Duration = Duration::from_secs(180);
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
    let mut cluster = Cluster::prepare(spec).await?;
    if schedule.wants(FaultRequirement::Backups) {
        add_repository(&mut cluster)?;
    }
    let mut faulted = FaultedCluster::new(cluster);
    faulted.spared = schedule.spared;
    let cluster = &faulted.cluster;
    if printer.loud {
        let Schedule { name, seed, .. } = schedule;
        println!(
            "{name}, seed {seed}: {}, on {}; {}",
            schedule.cluster(),
            machine.hosts,
            cluster.dir().display()
        );
    }
    let uri = start(&faulted, schedule).await?;
    play_on(&faulted, &uri, schedule, printer).await
}

/// Starts the members of a prepared cluster, and adds the database of the application. Returns its printed URI.
pub(crate) async fn start(faulted: &FaultedCluster, schedule: &Schedule) -> anyhow::Result<String> {
    let cluster = &faulted.cluster;
    for node in cluster.nodes.iter().take(cluster.spec.founders()) {
        if cluster.spec.clocks {
            fault::clock::set(node, 0)?;
        }
        if cluster.spec.store_on_volume {
            fault::power::put_passwords_on_volume(node).await?;
        }
        faulted.start_node(node)?;
    }
    let is_whole = async || inspect::whole(faulted, schedule.commits).await.map(Some);
    cluster.explain(until(START_TIMEOUT, "a whole cluster", is_whole).await)?;
    cluster.explain(application::add_database(faulted).await)
}

/// Executes a schedule on a running cluster that lacks the tables of the clients. `uri` is the result of [`start`].
pub(crate) async fn play_on(
    faulted: &FaultedCluster,
    uri: &str,
    schedule: &Schedule,
    printer: RunPrinter,
) -> anyhow::Result<RunHistory> {
    let cluster = &faulted.cluster;
    let ready = until(START_TIMEOUT, "a cluster that shows itself as whole", async || {
        let actual = inspect::whole(faulted, schedule.commits).await?;
        // A standby can replace the leader only when the store names it too.
        let differences = shown_state::differences(&actual, &inspect::shown(faulted, 0).await?);
        anyhow::ensure!(differences.is_empty(), "{}", differences.join("; "));
        Ok(Some(()))
    });
    cluster.explain(ready.await)?;
    clients::tables(cluster.roles().await?.0).await?;
    let uri = cluster.explain(application::begin(faulted, uri).await)?;
    let mut history = RunHistory {
        schedule: schedule.clone(),
        began: matriarch_api::wall_clock::now().strftime("%Y-%m-%d %H:%M:%S UTC").to_string(),
        hosts: cluster.spec.hosts.to_string(),
        machine: environment::machine(),
        ..RunHistory::default()
    };
    let writer = &HistoryWriter::new(Moment::now());
    let routed = cluster.haproxy.as_ref().map(|proxy| proxy.write);
    let slowdown = schedule.slowdown();
    let mut clients = RunningClients::start(routed, &cluster.servers(), schedule.seed, slowdown, writer);
    clients.add_application(&uri, schedule.seed, slowdown.others);
    if schedule.has_churn {
        clients.add_churn(&cluster.servers(), schedule.seed);
    }
    let run = Run { schedule, faulted, writer, clients, notes: SharedObservations::default(), printer };
    Box::pin(run.record(&mut history)).await;
    Ok(history)
}

/// Turns backups on, with a repository that no fault hits.
fn add_repository(cluster: &mut Cluster) -> anyhow::Result<()> {
    let repository = cluster.dir().join("backups");
    std::fs::create_dir(&repository)?;
    RunAs::choose()?.own(&repository)?;
    let dcs = json!({"backup": {"repository": repository, "nice": 0, "options": {"compress-type": "lz4"}}});
    merge(&mut cluster.spec.dcs, &dcs);
    cluster.nodes.iter().try_for_each(|node| node.edit(&json!({"bootstrap": {"dcs": dcs}})))
}

/// A cluster with its clients, while a schedule is played.
pub(super) struct Run<'a> {
    pub schedule: &'a Schedule,
    pub faulted: &'a FaultedCluster,
    pub writer: &'a HistoryWriter,
    pub clients: RunningClients,
    pub notes: SharedObservations,
    printer: RunPrinter,
}

impl Run<'_> {
    /// Prints an event with the present time.
    pub fn say(&self, words: &str) {
        self.printer.say(self.writer.now(), words);
    }

    async fn record(mut self, history: &mut RunHistory) {
        let (stop, watching) = watch::channel(false);
        let mut observers = JoinSet::new();
        for node in observer::nodes(&self.faulted.cluster, self.schedule.slowdown().inserts) {
            observers.spawn(observer::watch(node, self.notes.clone(), self.writer.clone(), watching.clone()));
        }
        let course = async {
            if self.schedule.rounds.is_empty() {
                let duration = tokio::time::sleep(Duration::from_millis(self.schedule.duration_ms));
                history.happenings = self.run_faults(Moment::now(), &self.schedule.faults).await;
                duration.await;
            } else {
                tokio::time::sleep(Duration::from_millis(CALM_MS)).await;
                self.play_rounds(history).await;
            }
            match history.rounds.last().and_then(|round| round.not_whole.clone()) {
                None => self.final_state().await,
                complaint => FinalState { complaint, ..FinalState::default() },
            }
        };
        let end = tokio::select! {
            end = course => end,
            () = self.watch_store() => FinalState::default(),
            () = self.watch_progress() => FinalState::default(),
        };
        history.length = self.writer.now();
        stop.send_replace(true);
        if end.leader.is_some()
            && let Err(error) = self.clients.read_lists().await
        {
            self.say(&format!("BROKEN: {error:#}"));
        }
        history.journal = self.clients.stop().await;
        while observers.join_next().await.is_some() {}
        self.notes.copy_to(history);
        let periods = history.roles.values_mut().chain([&mut history.lease]);
        periods.filter_map(|all| all.last_mut()).for_each(|last| last.to = history.length);
        history.end = collect::end(self.faulted, end).await;
        collect::update_tickets(self.faulted, &mut history.tickets);
        history.logs = collect::logs(self.faulted);
    }

    /// Runs every fault at its time after `start`. Faults may overlap.
    pub async fn run_faults(&self, start: Moment, faults: &[ScheduledFault]) -> Vec<FaultRecord> {
        let each = faults.iter().map(async |scheduled| {
            let (record, repair) = self.begin_fault(start, scheduled).await;
            self.end_fault(record, repair).await
        });
        join_all(each).await
    }

    /// Injects a fault at its time, and returns when its duration is over.
    pub async fn begin_fault(&self, start: Moment, scheduled: &ScheduledFault) -> (FaultRecord, FaultRepair) {
        tokio::time::sleep(scheduled.begins().saturating_sub(Moment::now().since(start))).await;
        let (from, duration) = (self.writer.now(), tokio::time::sleep(scheduled.lasts()));
        let (node, words, repair) = match fault::inject(self.faulted, scheduled).await {
            Ok(InjectedFault::Hit { node, words, undo }) => {
                self.printer.say(from, &format!("FAULT {words}"));
                (node, words, Some(undo))
            }
            Ok(InjectedFault::Missed(words)) => {
                self.printer.say(from, &format!("fault missed: {scheduled}: {words}"));
                (None, words, None)
            }
            Err(error) => {
                self.printer.say(from, &format!("THE FAULT DID NOT TAKE: {scheduled}: {error:#}"));
                (None, format!("{error:#}"), None)
            }
        };
        duration.await;
        let record =
            FaultRecord { fault: scheduled.to_string(), node, from, to: from, words, took: repair.is_some() };
        (record, repair.unwrap_or(FaultRepair::None))
    }

    /// Ends a fault, and completes its record.
    pub async fn end_fault(&self, mut record: FaultRecord, repair: FaultRepair) -> FaultRecord {
        if let Err(error) = fault::undo(self.faulted, repair).await {
            self.say(&format!("THE FAULT DID NOT END: {}: {error:#}", record.fault));
            record.took = false;
            record.words.push_str(&format!("; it did not end: {error:#}"));
        }
        record.to = self.writer.now();
        if record.took {
            self.say(&format!("ended: {}", record.fault));
        }
        record
    }

    /// Waits until the cluster is whole and confirms writes, without help. Returns the leader.
    pub async fn recover(&self) -> anyhow::Result<u8> {
        // Start daemons that have exited, as a supervisor such as systemd does.
        self.faulted.start(&self.faulted.all())?;
        let since = self.writer.now();
        until(Duration::from_millis(self.schedule.converge_ms), "a whole cluster", async || {
            let name = inspect::whole(self.faulted, self.schedule.commits).await?.leader;
            let leader = self.faulted.index(&name).context("the leader is not a node")?;
            anyhow::ensure!(self.clients.has_confirmed(leader, since), "{name} confirms no write");
            Ok(Some(leader))
        })
        .await
    }

    async fn final_state(&self) -> FinalState {
        let began = Moment::now();
        match self.recover().await {
            Ok(leader) => {
                let took = Moment::now().since(began);
                self.say(&format!("all is well {:.1} s after the last fault", took.as_secs_f64()));
                let converged_ms = u64::try_from(took.as_millis()).ok();
                FinalState { leader: Some(leader), converged_ms, ..FinalState::default() }
            }
            Err(error) => {
                self.say("the cluster does not recover");
                FinalState { complaint: Some(format!("{error:#}")), ..FinalState::default() }
            }
        }
    }

    /// Records and prints the holder of the leader key. Runs until it is cancelled.
    async fn watch_store(&self) {
        let cluster = &self.faulted.cluster;
        let (name, mut last) = (cluster.key("leader"), String::new());
        loop {
            if let Ok(Ok(key)) = tokio::time::timeout(STORE_INTERVAL * 5, cluster.store.get(&name)).await {
                let holder = key.map_or_else(|| "no leader".to_owned(), |key| key.value);
                observer::holder(&self.notes, Some(&holder), self.writer.now());
                if holder != last {
                    self.say(&format!("the leader key: {holder}"));
                    last = holder;
                }
            }
            tokio::time::sleep(STORE_INTERVAL).await;
        }
    }

    /// Measures the daemons, and prints how many rows were acknowledged. Runs until it is cancelled.
    async fn watch_progress(&self) {
        let mut before = 0;
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let ((acked, newest), now) = (self.clients.acked(), self.writer.now());
            self.notes.measure(&self.faulted.cluster, now);
            let silent = seconds(now.saturating_sub(newest.unwrap_or_default()));
            let out = if silent > 0.5 { format!(", OUT for {silent:.1} s") } else { String::new() };
            let rate = (acked - before) as f64 / PROGRESS_INTERVAL.as_secs_f64();
            self.say(&format!("{acked} rows acknowledged, {rate:.0}/s{out}"));
            before = acked;
        }
    }
}
