//! Makes, verifies and restores backups. Only the leader does this, so the leader key is the lock
//! (docs/src/decisions/0131-backups.md).

mod archive_gaps;
mod archiver;
mod commands;
mod drill;
mod from_replica;
mod leader;
mod pgbackrest;
mod repository;
mod restored_copy;
mod schedule;
mod scratch;
mod target;
mod tool;

use std::sync::Arc;
use std::time::Duration;

use matriarch_api::backups::{
    BackupCatalog, BackupWork, NOT_SET_UP, RestoreRequest, RestoredCopy, RunningBackupWork,
};
use matriarch_api::command::CommandReply;
use matriarch_api::wall_clock::unix_time;
use matriarch_config::BackupConfig;
use matriarch_dcs::{Moment, Timeline};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

use self::leader::{ArchiveKnowledge, DamagedRepository, LeaderWork};
use self::repository::WrongRepository;
use self::restored_copy::{CopyOrder, CopyStopped, ServedCopy};
use self::target::ClusterTimelines;
use self::tool::BackupTool;
use crate::jobs::JobContext;
use crate::log::retries::Retries;
use crate::settings::Settings;

/// Time between two checks of the schedule.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(60);
/// Time until the next try after an error. A failed backup costs much, so it is repeated less often.
const RETRY_DELAY: Duration = Duration::from_secs(600);
/// The name of this work in the list of retries.
const BACKUP: &str = "make and verify backups";
/// The name of a state in the same list: this host does not have the repository.
const REPOSITORY: &str = "use the repository of the backups";
/// The name of other work in the same list.
const CLEAN_UP: &str = "remove the copy of the last drill";

/// The state of the backups, as the REST API shows it. Clones share one state.
type SharedBackups = watch::Sender<Arc<BackupCatalog>>;

/// The state of the backups, and the work in progress.
#[derive(Debug)]
pub struct BackupWorker {
    /// The running task. Its result is the time until the next check of the schedule.
    working: JoinSet<Duration>,
    requested: Option<BackupWork>,
    due: Moment,
    state: SharedBackups,
    changes: watch::Receiver<Arc<BackupCatalog>>,
    archive_state: watch::Sender<ArchiveKnowledge>,
    /// The task that serves a restored copy. It removes the copy when `stop_sender` is dropped.
    copy: JoinSet<()>,
    stop_sender: Option<oneshot::Sender<CopyStopped>>,
    /// True after the check for a copy that an earlier daemon has left.
    has_checked_copy: bool,
}

impl Default for BackupWorker {
    fn default() -> Self {
        let (state, changes) = watch::channel(Arc::default());
        Self {
            working: JoinSet::new(),
            requested: None,
            due: Moment::now(),
            state,
            changes,
            archive_state: watch::Sender::default(),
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

    /// Requests this work. It begins at once.
    ///
    /// # Errors
    /// If other work runs.
    pub fn request(&mut self, work: BackupWork) -> Result<(), String> {
        if let Some(running) = &self.state.borrow().running {
            return Err(format!("{} runs already: wait for its end", running.what));
        }
        // Abort the present task. It only reads the catalogue, or waits for its next run.
        self.working.abort_all();
        let running = RunningBackupWork { what: work.name().to_owned(), since: unix_time(), percent: None };
        update_state(&self.state, |state| state.running = Some(running));
        (self.requested, self.due) = (Some(work), Moment::now());
        Ok(())
    }

    /// Ends the work in progress, and reads the catalogue again at once.
    pub fn interrupt(&mut self) {
        self.working.abort_all();
        self.archive_state.send_modify(|knowledge| knowledge.timelines = None);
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
        (context, timeline): (&JobContext, Option<Timeline>),
        backup: BackupConfig,
        request: RestoreRequest,
    ) -> Result<(), CommandReply> {
        let known = self.state();
        let timelines = self.archive_state.borrow().timelines.clone();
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
                "write the whole path of the directory, as it is on the leader's host",
            ));
        }
        let asked = (request.to.as_deref(), request.backup.as_deref());
        // A damaged backup is used only if no other one leads to the target.
        let undamaged: Vec<_> =
            known.backups.iter().filter(|entry| !known.is_damaged(entry)).cloned().collect();
        let plan = target::plan(asked, &undamaged, &timelines, unix_time())
            .or_else(|_| target::plan(asked, &known.backups, &timelines, unix_time()))
            .map_err(|why| CommandReply::text(400, why))?;
        let source = leader::restore_source(context, &timelines.present)
            .map_err(|why| CommandReply::text(503, why.to_string()))?;
        let (earlier, into) = if request.reuse {
            let stopped = self.stop_copy().map_err(|why| CommandReply::text(409, why))?;
            (Some(stopped), known.copy.as_ref().and_then(|copy| copy.into.clone()))
        } else if known.copy.as_ref().is_some_and(|copy| copy.is_left || copy.problem.is_empty()) {
            let why = "there is a copy already: change its time with matriarchctl restore --back or --forward, or run \
                       matriarchctl backup discard";
            return Err(CommandReply::text(409, why));
        } else if self.has_copy() {
            return Err(CommandReply::text(503, "the last copy is being removed: try again"));
        } else {
            (None, request.into)
        };
        let label = plan.backup.label.clone();
        let target = request.to.unwrap_or_else(|| format!("the end of the backup {label}"));
        let copy =
            RestoredCopy { target, backup: label, into, since: unix_time(), ..RestoredCopy::default() };
        update_state(&self.state, |state| state.copy = Some(copy.clone()));
        let (sender, receiver) = oneshot::channel();
        self.stop_sender = Some(sender);
        let served = ServedCopy::new(context.settings.clone(), self.state.clone(), copy);
        self.copy.spawn(served.run(CopyOrder { backup, plan, source, earlier }, receiver));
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

    /// Stops the server of the copy, so that the copy can replace the data directory. Returns a
    /// channel that says when it has stopped.
    ///
    /// # Errors
    /// If there is no copy that can be read, or it is in another directory.
    pub fn release_copy(&mut self) -> Result<watch::Receiver<bool>, String> {
        if self.state.borrow().copy.as_ref().is_some_and(|copy| copy.into.is_some()) {
            let why = "a copy from --into is only for reading: run matriarchctl backup discard, and restore without --into";
            return Err(why.to_owned());
        }
        let stopped = self.stop_copy()?;
        update_state(&self.state, |state| state.copy = None);
        Ok(stopped)
    }

    /// Stops the server of the copy, and keeps its files.
    fn stop_copy(&mut self) -> Result<watch::Receiver<bool>, String> {
        let is_ready = self.state.borrow().copy.as_ref().is_some_and(|copy| copy.socket.is_some());
        let end = if is_ready { self.stop_sender.take() } else { None };
        let (stopped, receiver) = watch::channel(false);
        match end.map(|end| end.send(stopped)) {
            Some(Ok(())) => Ok(receiver),
            _ => Err("there is no restored copy: run matriarchctl restore --to TIME".to_owned()),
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
                    let pause = ended.unwrap_or(SCHEDULE_INTERVAL);
                    self.due = self.due.min(Moment::now() + pause);
                }
                () = tokio::time::sleep(Moment::now().until(self.due)), if self.working.is_empty() => return true,
            }
        }
    }

    /// Begins what is due. Ends it if this node stops being the leader.
    pub fn begin(&mut self, context: JobContext, retries: &Retries) {
        self.due = Moment::now() + SCHEDULE_INTERVAL;
        if !self.has_checked_copy && !self.has_copy() {
            self.has_checked_copy = true;
            let (sender, receiver) = oneshot::channel();
            self.stop_sender = Some(sender);
            self.copy.spawn(ServedCopy::take_over(context.settings.clone(), self.state.clone(), receiver));
        }
        let backup = context.settings.postgres.backup.clone();
        let leads = context.lease.state.borrow().leading().is_some();
        let (retries, requested) = (retries.clone(), self.requested.take());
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
            self.archive_state.send_replace(ArchiveKnowledge::default());
            self.working.spawn(run_as_replica(context, backup, retries));
            return;
        };
        let (state, knowledge) = (self.state.clone(), self.archive_state.clone());
        self.working.spawn(async move {
            clean_up(&context.settings, &retries).await;
            let (context, backup, state, knowledge, retries) =
                (&context, &backup, &state, &knowledge, &retries);
            run_as_leader(LeaderWork { context, backup, state, archive_state: knowledge, retries }, requested)
                .await
        });
    }
}

/// Removes what an interrupted drill has left.
async fn clean_up(settings: &Settings, retries: &Retries) {
    match drill::clean_up(settings).await {
        Ok(()) => retries.succeeded(CLEAN_UP),
        Err(error) => retries.failed(
            CLEAN_UP,
            &format!("{error:#}"),
            "correct what it says; it is tried again automatically",
        ),
    }
}

/// The work of a member that makes no backups. Returns the time until the next run.
async fn run_as_replica(context: JobContext, backup: Option<BackupConfig>, retries: Retries) -> Duration {
    clean_up(&context.settings, &retries).await;
    // The leader reports problems of the repository.
    leader::RETRIED.iter().for_each(|what| retries.succeeded(what));
    let Some(backup) = backup else {
        clear_problems(&retries);
        return SCHEDULE_INTERVAL;
    };
    // A replica fetches WAL from the archive. It may become the leader at any time.
    match BackupTool::prepare(&context.settings, &backup).await {
        Ok(_) => clear_problems(&retries),
        Err(error) => retries.failed(BACKUP, &format!("{error:#}"), "correct the section backup"),
    }
    let mut lease = context.lease.state.clone();
    let leads = lease.wait_for(|lease| lease.leading().is_some());
    match tokio::time::timeout(SCHEDULE_INTERVAL, leads).await {
        Ok(Ok(_)) => Duration::ZERO,
        _ => SCHEDULE_INTERVAL,
    }
}

/// Does the work of the leader, then waits until the next run is due or this node stops leading.
/// So it always returns a delay of zero.
async fn run_as_leader(work: LeaderWork<'_>, requested: Option<BackupWork>) -> Duration {
    let (state, retries) = (work.state, work.retries);
    let mut lease = work.context.lease.state.clone();
    let done = tokio::select! {
        done = work.run(requested) => done,
        // Dropping the work ends its programs.
        _ = lease.wait_for(|lease| lease.leading().is_none()) => {
            // Clear `read_at`, so that a waiting client sees that the work was interrupted.
            update_state(state, |state| state.read_at = None);
            Ok(Duration::ZERO)
        }
    };
    let why = done.as_ref().err().map(|error| format!("{error:#}")).unwrap_or_default();
    update_state(state, |state| (state.running, state.error) = (None, why.clone()));
    let pause = match done {
        Ok(pause) => {
            clear_problems(retries);
            pause
        }
        Err(error) => {
            tracing::error!("backups: {why}");
            let way_out = "run matriarchctl backup check after the repair";
            if error.is::<DamagedRepository>() {
                // The result of the verification has its own entry in the list.
                clear_problems(retries);
            } else if error.is::<WrongRepository>() {
                // Report it as a lasting state, before the next try, because only an operator can end it.
                retries.state(REPOSITORY, Some(why), way_out);
            } else {
                retries.failed(BACKUP, &why, way_out);
            }
            RETRY_DELAY
        }
    };
    // Stop waiting if this node stops leading, because then the new leader reports the problems.
    let _ = tokio::time::timeout(pause, lease.wait_for(|lease| lease.leading().is_none())).await;
    Duration::ZERO
}

/// Removes the problems of the backups from the list of retries.
fn clear_problems(retries: &Retries) {
    retries.succeeded(BACKUP);
    retries.succeeded(REPOSITORY);
}

/// Changes the state, and wakes the main loop to publish it.
fn update_state(state: &SharedBackups, change: impl FnOnce(&mut BackupCatalog)) {
    state.send_if_modified(|state| {
        let before = BackupCatalog::clone(state);
        change(Arc::make_mut(state));
        **state != before
    });
}
