//! Makes, verifies and restores backups. Only the leader does this, so the leader key is the lock
//! (docs/src/design.md#backups).

mod archive_gaps;
pub mod archive_gate;
mod archiver;
mod before_accept;
mod commands;
mod copy_size;
mod damaged_pages;
mod drill;
mod dump;
mod from_replica;
pub mod inspect;
mod leader;
mod owner_mark;
pub mod ownership;
mod pgbackrest;
mod pgbackrest_conf;
mod pgbackrest_files;
mod pgbackrest_info;
mod recovery;
mod repository;
mod restore_from;
mod restored_copy;
pub mod saved_settings;
mod schedule;
mod scratch;
mod service;
mod target;
mod tool;
mod verify_report;

use matriarch_member::problems::summary;
use std::sync::Arc;
use std::time::Duration;

use matriarch_api::backups::{
    BackupCatalog, BackupWork, IN_SECOND, NOT_SET_UP, RestoreRequest, RestoredCopy, RunningBackupWork,
};
use matriarch_api::command::CommandReply;
use matriarch_api::problem::Kind;
use matriarch_api::wall_clock::unix_time;
use matriarch_config::{BackupConfig, ClusterConfig};
use matriarch_dcs::{Moment, Timeline};
use matriarch_member::context::Context;
use matriarch_member::problems::Problems;
use matriarch_member::service::ServiceName;
use matriarch_member::settings::Settings;
use matriarch_postgres::run_blocking;
pub use restore_from::RestoreFromArgs;
pub(crate) use service::keep_running;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinSet;

use self::leader::{ArchiveKnowledge, LeaderWork, ReportedFailure};
use self::ownership::{MarkUse, OtherOwner};
use self::repository::{OtherCluster, RepositoryState, SECOND, WrongRepository};
use self::restored_copy::{CopyOrder, ServedCopy, StopRequest};
use self::target::ClusterTimelines;
use self::tool::BackupTool;

/// Time between two checks of the schedule.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(60);
/// Time until the next try if Postgres did not answer. The backups are not known until then.
const RECONNECT_DELAY: Duration = Duration::from_secs(5);
/// Time until the next try after work has failed. A failed backup costs much, so it is repeated less often.
const RETRY_DELAY: Duration = Duration::from_secs(600);
const NO_COPY: &str = "there is no restored copy: run matriarchctl restore --to TIME";
const PANICKED: &str = "the work has panicked: report this bug with the daemon's log";

/// The state of the backups, as the REST API shows it. Clones share one state.
type SharedBackups = watch::Sender<Arc<BackupCatalog>>;

/// The state of the backups, and the work in progress.
#[derive(Debug)]
struct BackupWorker {
    /// The running task. Its result is the time until the next check of the schedule.
    working: JoinSet<Option<Duration>>,
    requested: Option<BackupWork>,
    /// True if an operator has asked for the running work.
    is_requested: bool,
    due: Moment,
    state: SharedBackups,
    changes: watch::Receiver<Arc<BackupCatalog>>,
    /// One for each repository.
    archive_state: [watch::Sender<ArchiveKnowledge>; 2],
    /// The last shared settings, and the signal that ends the pause between two runs when they change.
    settings: (Option<Arc<ClusterConfig>>, Arc<Notify>),
    /// The task that serves a restored copy. It removes the copy when `stop_sender` is dropped.
    copy: JoinSet<()>,
    stop_sender: Option<oneshot::Sender<StopRequest>>,
    /// True after the check for a copy that an earlier daemon has left.
    has_checked_copy: bool,
}

impl Default for BackupWorker {
    fn default() -> Self {
        let (state, changes) = watch::channel(Arc::default());
        Self {
            working: JoinSet::new(),
            requested: None,
            is_requested: false,
            due: Moment::now(),
            state,
            changes,
            archive_state: Default::default(),
            settings: Default::default(),
            copy: JoinSet::new(),
            stop_sender: None,
            has_checked_copy: false,
        }
    }
}

impl BackupWorker {
    /// Returns the catalogue and what runs now.
    pub fn state(&self) -> Arc<BackupCatalog> {
        self.state.borrow().clone()
    }

    /// Notes the shared settings. If they have changed, the next run begins at once, and saves them.
    pub fn note_settings(&mut self, cluster: &Arc<ClusterConfig>) {
        let (last, changed) = &mut self.settings;
        let before = last.replace(Arc::clone(cluster));
        if before.is_some_and(|before| !Arc::ptr_eq(&before, cluster) && before.document != cluster.document)
        {
            changed.notify_one();
        }
    }

    /// Requests this work. It begins at once. A scheduled drill makes way, and is repeated later.
    ///
    /// # Errors
    /// If other work runs.
    pub fn request(&mut self, work: BackupWork) -> Result<(), String> {
        let makes_way =
            |running: &RunningBackupWork| !self.is_requested && running.what == BackupWork::Drill.name();
        if let Some(running) = self.state.borrow().running.as_ref().filter(|running| !makes_way(running)) {
            return Err(format!("{} is already running: wait until it has finished", running.what));
        }
        // Abort the present task. It only reads the catalogue, or waits for its next run.
        self.working.abort_all();
        let running = RunningBackupWork { what: work.name().to_owned(), since: unix_time(), percent: None };
        update_state(&self.state, |state| state.running = Some(running));
        (self.requested, self.is_requested, self.due) = (Some(work), true, Moment::now());
        Ok(())
    }

    /// Ends the work in progress, and reads the catalogue again at once.
    pub fn interrupt(&mut self) {
        self.working.abort_all();
        self.archive_state.iter().for_each(|known| known.send_modify(|known| known.timelines = None));
        update_state(&self.state, |state| {
            (state.running, state.read_at, state.error) = (None, None, String::new());
        });
        (self.requested, self.due) = (None, Moment::now());
    }

    /// Restores an earlier state beside the data directory, for people to read. `timeline` is that of
    /// the local primary.
    ///
    /// # Errors
    /// The answer for the client: 400 for a target that cannot be reached, 409 if there is a copy
    /// already or the repository cannot be read, 503 while the catalogue is read.
    pub fn restore_copy(
        &mut self,
        (context, timeline): (&Context, Option<Timeline>),
        backup: BackupConfig,
        request: RestoreRequest,
    ) -> Result<(), CommandReply> {
        let known = self.state();
        let timelines = self.archive_state.iter().filter_map(|known| known.borrow().timelines.clone());
        let timelines = timelines.max_by_key(|known| known.present.timeline);
        let is_present = |known: &ClusterTimelines| Some(Timeline(known.present.timeline)) == timeline;
        if timelines.as_ref().is_some_and(|known| !is_present(known)) && known.running.is_none() {
            self.interrupt();
        }
        let timelines = timelines.filter(is_present);
        let Some(timelines) = timelines else {
            if known.error.is_empty() {
                return Err(CommandReply::text(
                    503,
                    "the leader has not read the backups yet: see matriarchctl backup check",
                ));
            }
            // The cause may be repaired by now. The next request finds the new result.
            if known.running.is_none() {
                self.interrupt();
            }
            return Err(CommandReply::text(409, known.error.clone()));
        };
        if request.into.as_ref().is_some_and(|into| !into.starts_with('/')) {
            return Err(CommandReply::text(
                400,
                "specify the absolute path of the directory, as it is on the leader's host",
            ));
        }
        let asked = (request.to.as_deref(), request.backup.as_deref());
        let before_upgrades = self.archive_state.iter().map(|known| known.borrow().before_upgrades.clone());
        let before_upgrades = before_upgrades.max_by_key(Vec::len).unwrap_or_default();
        let (mut plans, mut refusal) = (Vec::new(), None);
        for (repository, place) in known.repositories() {
            let planned =
                target::plan_without_damage(asked, repository, &timelines, unix_time()).or_else(|why| {
                    let earlier = (repository.earlier.as_slice(), before_upgrades.as_slice());
                    target::plan_before_upgrade(asked, earlier, &timelines, unix_time()).unwrap_or(Err(why))
                });
            match planned {
                Ok(plan) => plans.push((repository.is_damaged(&plan.backup), !place.is_empty(), plan)),
                Err(why) => _ = refusal.get_or_insert(why),
            }
        }
        plans.sort_by_key(|(is_damaged, ..)| *is_damaged);
        let Some(label) = plans.first().map(|(.., plan)| plan.backup.label.clone()) else {
            return Err(CommandReply::text(400, refusal.unwrap_or_default()));
        };
        let plans = plans.into_iter().map(|(_, is_second, plan)| (is_second, plan)).collect();
        let source = leader::restore_source(context, &timelines.present)
            .map_err(|why| CommandReply::text(503, why.to_string()))?;
        let (earlier, into) = if request.reuse {
            let (reply, stopped) = watch::channel(None);
            self.stop_copy(StopRequest { is_accepted: false, reply })
                .map_err(|_| CommandReply::text(409, NO_COPY))?;
            (Some(stopped), known.copy.as_ref().and_then(|copy| copy.into.clone()))
        } else if known.copy.as_ref().is_some_and(|copy| copy.is_left || copy.problem.is_empty()) {
            let why = "a copy already exists: change its time with matriarchctl restore --back or --forward, or run \
                       matriarchctl backup discard";
            return Err(CommandReply::text(409, why));
        } else if self.has_copy() {
            return Err(CommandReply::text(503, "the last copy is being removed: try again"));
        } else {
            (None, request.into)
        };
        let target = request.to.unwrap_or_else(|| format!("the end of the backup {label}"));
        let copy =
            RestoredCopy { target, backup: label, into, since: unix_time(), ..RestoredCopy::default() };
        update_state(&self.state, |state| (state.copy, state.table_dump) = (Some(copy.clone()), None));
        let (sender, receiver) = oneshot::channel();
        self.stop_sender = Some(sender);
        let served = ServedCopy::new(context.settings.clone(), self.state.clone(), copy);
        let table = request.table.map(|table| (table, request.database));
        self.copy.spawn(served.run(CopyOrder { backup, plans, source, earlier, table }, receiver));
        Ok(())
    }

    /// Returns true while a task restores, serves or removes a copy.
    fn has_copy(&mut self) -> bool {
        while self.copy.try_join_next().is_some() {}
        !self.copy.is_empty()
    }

    /// Reads the catalogue again after a restore of the cluster. Serves the copy again if it was not
    /// used.
    pub fn check_for_copy(&mut self) {
        self.interrupt();
        self.has_checked_copy = false;
    }

    /// Serves the copy that an earlier daemon has left, if that was not tried yet.
    fn take_over_copy(&mut self, settings: &Arc<Settings>) {
        if !self.has_checked_copy && !self.has_copy() {
            self.has_checked_copy = true;
            let (sender, receiver) = oneshot::channel();
            self.stop_sender = Some(sender);
            self.copy.spawn(ServedCopy::take_over(settings.clone(), self.state.clone(), receiver));
        }
    }

    /// Stops the server of the copy, and keeps its files.
    fn stop_copy(&mut self, request: StopRequest) -> Result<(), StopRequest> {
        let is_ready = self.state.borrow().copy.as_ref().is_some_and(|copy| copy.socket.is_some());
        // A restore that was accepted before this daemon started waits until the copy is served again.
        match self.stop_sender.take_if(|_| is_ready || request.is_accepted) {
            Some(end) => end.send(request),
            None => Err(request),
        }
    }

    /// Ends the copy and removes it.
    pub fn discard_copy(&mut self, settings: Arc<Settings>) {
        update_state(&self.state, |state| {
            if let Some(copy) = &mut state.copy {
                (copy.socket, copy.is_left, copy.problem) = (None, false, "it is being removed".to_owned());
            }
        });
        self.stop_sender = None;
        if !self.has_copy() {
            // A daemon that has ended may have left one.
            self.copy.spawn(ServedCopy::discard(settings, self.state.clone()));
        }
    }

    /// Returns true when the schedule must be checked again, and false when there is a new state to
    /// publish.
    pub async fn due(&mut self) -> bool {
        loop {
            tokio::select! {
                Ok(()) = self.changes.changed() => return false,
                Some(ended) = self.working.join_next() => {
                    if matches!(ended, Ok(None)) {
                        update_state(&self.state, |state| (state.running, state.error) = (None, PANICKED.to_owned()));
                    }
                    let pause = ended.ok().flatten().unwrap_or(SCHEDULE_INTERVAL);
                    self.due = self.due.min(Moment::now() + pause);
                }
                Some(ended) = self.copy.join_next() => if ended.is_err() {
                    update_state(&self.state, |state| {
                        if let Some(copy) = &mut state.copy {
                            (copy.socket, copy.is_left, copy.problem) = (None, true, PANICKED.to_owned());
                        }
                    });
                },
                () = tokio::time::sleep(Moment::now().until(self.due)), if self.working.is_empty() => return true,
            }
        }
    }

    /// Begins what is due. Ends it if this node stops being the leader.
    pub fn begin(&mut self, context: Context, problems: &Problems) {
        self.due = Moment::now() + SCHEDULE_INTERVAL;
        self.take_over_copy(&context.settings);
        let backup = context.settings.postgres.backup.clone();
        let leads = context.leadership.borrow().leading().is_some();
        let (problems, requested, changed) =
            (problems.clone(), self.requested.take(), Arc::clone(&self.settings.1));
        self.is_requested = requested.is_some();
        let Some(backup) = backup.clone().filter(|_| leads) else {
            let replica_files = from_replica::published_location(&context.settings);
            let why_unread = backup.is_none().then(|| NOT_SET_UP.to_owned());
            update_state(&self.state, |state| {
                *state = BackupCatalog {
                    copy: state.copy.take(),
                    replica_files,
                    why_unread,
                    ..BackupCatalog::default()
                }
            });
            self.archive_state = Default::default();
            self.working.spawn(
                ServiceName::Backups
                    .pass(problems.clone(), run_as_replica(context, backup, problems, changed)),
            );
            return;
        };
        let (state, knowledge) = (self.state.clone(), self.archive_state.clone());
        self.working.spawn(ServiceName::Backups.pass(problems.clone(), async move {
            clean_up(&context.settings, &problems).await;
            let (context, backup, problems) = (&context, &backup, &problems);
            let work = |is_second, archive_state| {
                let state = RepositoryState { all: &state, is_second };
                LeaderWork { context, backup, state, archive_state, problems }
            };
            let [first, second] = &knowledge;
            let run = async {
                let pause = run_as_leader(work(false, first), work(true, second), requested).await;
                // Stop waiting if this node stops leading, because then the new leader reports the problems.
                wait(context, true, pause, &changed).await
            };
            let is_standby_cluster = context.settings.cluster.standby_cluster.is_some();
            tokio::select! {
                pause = run => pause,
                () = ownership::keep_renewing(context, backup), if !is_standby_cluster => {
                    update_state(&state, |state| (state.running, state.read_at) = (None, None));
                    Duration::ZERO
                }
            }
        }));
    }
}

/// Waits until the next run is due, the settings have changed, or `leads` is not true of this node any more. So it
/// always returns a delay of zero.
async fn wait(context: &Context, leads: bool, pause: Duration, changed: &Notify) -> Duration {
    let mut lease = context.leadership.clone();
    tokio::select! {
        Ok(()) = async { lease.wait_for(|lease| lease.leading().is_some() != leads).await.map(drop) } => {}
        () = changed.notified() => {}
        () = tokio::time::sleep(pause) => {}
    }
    Duration::ZERO
}

/// Removes what an interrupted drill has left.
async fn clean_up(settings: &Settings, problems: &Problems) {
    problems.note(
        Kind::RemoveDrill,
        drill::clean_up(settings).await.err().map(|error| format!("{error:#}")),
        "fix the reported error; it is tried again automatically",
    );
}

/// The work of a member that makes no backups. Returns the time until the next run.
async fn run_as_replica(
    context: Context,
    backup: Option<BackupConfig>,
    problems: Problems,
    changed: Arc<Notify>,
) -> Duration {
    clean_up(&context.settings, &problems).await;
    // The leader reports problems of the repository.
    ["", SECOND].iter().for_each(|place| forget_problems(&problems, place));
    let leads = backup.is_none() && context.leadership.borrow().leading().is_some();
    // A replica fetches WAL from the archive. It may become the leader at any time.
    let prepared = match &backup {
        Some(backup) => BackupTool::prepare(&context.settings, backup, false).await.map(drop),
        None => Ok(()),
    };
    problems.note(
        Kind::Backup,
        prepared.err().map(|error| format!("{error:#}")),
        "correct the backup section",
    );
    let paths = context.settings.paths.clone();
    let is_closed = run_blocking(move || Ok(archive_gate::is_closed(&paths))).await.unwrap_or_default();
    if let Some(backup) = backup.as_ref().filter(|_| is_closed)
        && let Err(error) = ownership::check(&context, backup, MarkUse::Read).await
    {
        tracing::debug!("{error}");
    }
    wait(&context, leads, SCHEDULE_INTERVAL, &changed).await
}

/// Removes what a leader has reported about a repository from the list of problems.
fn forget_problems(problems: &Problems, place: &str) {
    leader::RETRIED.iter().chain([&Kind::UseRepository]).for_each(|kind| problems.clear(kind.of(place)));
    problems.clear(Kind::Backup.of(SECOND));
}

/// Does the work of the leader in each repository. One that fails does not stop the other. Returns the time until the
/// next run.
async fn run_as_leader(
    first: LeaderWork<'_>,
    second: LeaderWork<'_>,
    requested: Option<BackupWork>,
) -> Duration {
    let (state, mut lease) = (first.state.all, first.context.leadership.clone());
    let both = async {
        let (pause, why) = report(&first, first.run(requested).await);
        if first.backup.second.is_none() {
            update_state(state, |state| state.second = None);
            second.archive_state.send_replace(ArchiveKnowledge::default());
            forget_problems(first.problems, SECOND);
            return (pause, why);
        }
        // An operator who has asked for a dump does not wait for scheduled backups.
        if requested == Some(BackupWork::Dump) {
            return (pause, why);
        }
        let (other_pause, other) = report(&second, second.run(requested).await);
        second.state.update(|second| set_error(second, other.clone()));
        (pause.min(other_pause), why.or(other.map(|why| format!("{}: {why}", IN_SECOND.trim_start()))))
    };
    let (pause, why) = tokio::select! {
        done = both => done,
        // Dropping the work ends its programs.
        _ = lease.wait_for(|lease| lease.leading().is_none()) => {
            // Clear `read_at`, so that a waiting client sees that the work was interrupted.
            update_state(state, |state| state.read_at = None);
            (Duration::ZERO, None)
        }
    };
    update_state(state, |state| {
        state.running = None;
        set_error(state, why);
    });
    pause
}

/// Keeps one sentence of an error, and apart from it the output of the tool.
fn set_error(state: &mut BackupCatalog, why: Option<String>) {
    let why = why.unwrap_or_default();
    (state.error, state.error_output) = match summary(&why) {
        sentence if sentence == why => (why, String::new()),
        sentence => (format!("{sentence} (matriarchctl backup list --details prints the output)"), why),
    };
}

/// Puts the result of a run into the list of problems. Returns the time until the next run, and the error.
fn report(work: &LeaderWork<'_>, done: anyhow::Result<Duration>) -> (Duration, Option<String>) {
    let (problems, [backup, repository]) =
        (work.problems, [Kind::Backup, Kind::UseRepository].map(|what| work.state.topic(what)));
    let why = done.as_ref().err().map(|error| format!("{error:#}"));
    why.iter().for_each(|why| tracing::error!("{}: {why}", work.state.named("backups")));
    let way_out = "run matriarchctl backup check after the repair";
    match &done {
        // Only an operator can end these.
        Err(error)
            if error.is::<WrongRepository>() || error.is::<OtherCluster>() || error.is::<OtherOwner>() =>
        {
            problems.note(repository, why.clone(), way_out);
        }
        Err(error) if !error.is::<ReportedFailure>() => {
            problems.note(backup, Some(format!("{error:#}")), way_out);
        }
        _ => [backup, repository].into_iter().for_each(|what| problems.clear(what)),
    }
    let pause = match done {
        Ok(pause) => pause,
        // Postgres was stopped meanwhile, so the next try need not fail.
        Err(_) if work.context.session.as_ref().is_some_and(|session| !session.is_usable()) => {
            RECONNECT_DELAY
        }
        Err(_) if work.state.all.borrow().running.is_some() => RETRY_DELAY,
        Err(error) if error.is::<matriarch_postgres::query::QueryError>() => RECONNECT_DELAY,
        Err(_) => SCHEDULE_INTERVAL,
    };
    (pause, why)
}

/// Changes the state, and wakes the main loop to publish it.
fn update_state(state: &SharedBackups, change: impl FnOnce(&mut BackupCatalog)) {
    state.send_if_modified(|state| {
        let before = BackupCatalog::clone(state);
        change(Arc::make_mut(state));
        **state != before
    });
}
