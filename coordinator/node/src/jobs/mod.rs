//! Runs jobs: work that takes longer than one cycle of the main loop. Only one job runs at a
//! time. Each [`Task`] has its own function, which gets its input in a [`JobContext`].

pub mod archive;
mod before_handover;
mod bootstrap;
pub(crate) mod catch_up;
mod initdb_clone;
pub(crate) mod last_wal;
pub mod pages;
pub mod point_in_time;
mod promotion;
mod reclone;
mod remove_member;
pub(crate) mod rewind;
pub(crate) mod skip_restore_command;
mod slots;
pub(crate) mod start_stop;
pub mod upgrade;
mod wal_senders;

use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::sync::Arc;

use matriarch_core::{Job, JobOutcome, RemovalReason, Task, Upstream};
use matriarch_dcs::Moment;
use matriarch_member::context::Context;
use matriarch_member::pgbouncer::{OpenTransactions, PgBouncers};
use matriarch_member::settings::Settings;
use matriarch_member::{evidence, restores};
use matriarch_postgres::Postmaster;
use matriarch_postgres::progress::CloneProgress;
use matriarch_postgres::timeline_switch::MissingSegment;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use crate::instance::disk_probe::DiskProbe;
use crate::lease::LeaseHandle;

/// A check of the backups, which use the jobs themselves.
pub type RepositoryCheck = fn(&Settings) -> Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send + '_>>;

/// The input of a job.
pub struct JobContext {
    /// What a pass of a service has too.
    pub base: Context,
    /// The thread that holds the leader lease.
    pub lease: LeaseHandle,
    /// Device and inode of the data directory at the time of the decision.
    pub directory: Option<(u64, u64)>,
    /// Channel for the progress of a clone.
    pub progress: watch::Sender<CloneProgress>,
    /// True if the last promotion of this server failed.
    pub has_promotion_failed: bool,
    /// The timeline of the WAL that a promotion must check. `None` if its damage is known: a promotion is then only
    /// decided if the loss is accepted.
    pub unchecked_timeline: Option<matriarch_dcs::Timeline>,
    /// The PgBouncers in front of the cluster.
    pub pgbouncers: PgBouncers,
    /// True if an operator asked for this stop or restart, so it may be refused.
    pub refusable: bool,
    /// The WAL segment that this standby needs to go on to the next timeline. A restart creates it.
    pub missing_segment: Option<MissingSegment>,
    /// The last WAL position that the server has reported. Zero if it has not answered this daemon yet.
    pub flushed: matriarch_dcs::Lsn,
    /// The last WAL of the leader, if this standby crashed before it had replayed that.
    pub received_wal: Option<last_wal::ReceivedWal>,
    /// For a restore from the copy: says when its server has stopped, or why the copy cannot be used.
    pub released_copy: Option<watch::Receiver<restores::ReleasedCopy>>,
    /// True if clients must wait for the test of this new primary.
    pub untested: bool,
    /// Notices a disk that hangs.
    pub disk_probe: DiskProbe,
    /// What is known about the data pages.
    pub pages: pages::SharedPages,
    /// Fails if the repository has backups, so that no empty cluster takes their place.
    pub check_repository: RepositoryCheck,
    /// Starts a cycle of the main loop, before the job has ended.
    pub refresh: Arc<Notify>,
}

impl Deref for JobContext {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.base
    }
}

impl DerefMut for JobContext {
    fn deref_mut(&mut self) -> &mut Context {
        &mut self.base
    }
}

/// The state of the server after a job.
#[derive(Debug)]
pub enum JobEffect {
    /// The same server runs as before.
    Unchanged,
    /// The same server runs as before: the stop or restart was refused. Contains the reason.
    NotStopped(String),
    /// A server was started. Contains its upstream.
    Started(Arc<Postmaster>, Option<Upstream>),
    /// A server was started but does not accept connections yet. The main loop watches it.
    Starting(Arc<Postmaster>, Option<Upstream>),
    /// The same server runs and is now a primary.
    Promoted,
    /// No process runs.
    Stopped,
    /// The data directory was replaced or changed.
    DataReplaced,
}

/// Checks whether the operator's request for a new copy can be granted, while Postgres still runs.
///
/// # Errors
/// Fails with the reason if the request is refused.
pub async fn check_reinitialize(
    context: &JobContext,
    leader: &matriarch_config::NodeName,
    entry: Option<&str>,
) -> anyhow::Result<()> {
    let result = match entry {
        Some(entry) => reclone::check_restore(context, leader, entry).await,
        None => initdb_clone::check_reinitialize(context, leader).await,
    };
    if let Err(error) = &result {
        evidence::audit_refusal(context, error).await;
    }
    result
}

/// Runs a job to its end.
///
/// # Errors
/// Fails with the cause. The next cycle can see and continue what was begun.
pub async fn run(task: &Task, context: &JobContext) -> anyhow::Result<JobEffect> {
    match perform(task, context).await {
        Err(error) if error.is::<OpenTransactions>() && !matches!(task, Task::ReplaceData { .. }) => {
            Ok(JobEffect::NotStopped(error.to_string()))
        }
        done => done,
    }
}

async fn perform(task: &Task, context: &JobContext) -> anyhow::Result<JobEffect> {
    match task {
        Task::Initdb => initdb_clone::initdb(context).await,
        Task::FirstStart { epoch } => bootstrap::first_start(context, *epoch).await,
        Task::StartStandby { upstream } => start_stop::start_standby(context, upstream.as_ref()).await,
        Task::RestartInPlace { epoch, closed } => bootstrap::start_in_place(context, *epoch, *closed).await,
        Task::Promote { epoch, above } => {
            let probe = async {
                loop {
                    context.disk_probe.until_hung(&context.settings).await;
                    context.refresh.notify_one();
                }
            };
            tokio::select! {
                promoted = promotion::promote(context, *epoch, *above) => promoted,
                never = probe => never,
            }
        }
        Task::Stop(mode) => start_stop::stop(context, *mode).await,
        Task::KillRemnants => start_stop::kill(context).await.map(|_| JobEffect::Stopped),
        Task::SendWal { to, start, end } => last_wal::send(context, to, *start, *end).await,
        Task::Checkpoint => start_stop::checkpoint(context).await,
        Task::CloneRemote => initdb_clone::clone_remote(context).await,
        Task::CloneFromBackup => initdb_clone::restore(context).await,
        Task::Clone { from, plain } => initdb_clone::clone(context, from, *plain).await,
        Task::CopySlots { from, slots, upstream } => {
            slots::copy(context, from, slots, upstream.as_ref()).await
        }
        Task::RecoverCrash => rewind::recover_crash(context).await,
        Task::Rewind { from } => rewind::rewind(context, from).await,
        Task::CatchUp { leader, from } => catch_up::run(context, leader, from).await,
        Task::RepairPages { leader, upstream } => {
            pages::repair::run(context, leader, upstream.as_ref()).await
        }
        Task::Reclone { removal_reason, leader, from, plain, entry } => {
            let entry = match removal_reason {
                RemovalReason::FailedRestore => point_in_time::entry_before_restore(context).await?,
                _ => entry.clone(),
            };
            match entry {
                Some(entry) => reclone::restore(context, *removal_reason, leader, &entry).await,
                None => reclone::reclone(context, *removal_reason, leader, from, *plain).await,
            }
        }
        Task::UpgradePrimary => upgrade::upgrade_primary(context).await,
        Task::InstallUpgrade => upgrade::install(context).await,
        Task::AbortUpgrade => upgrade::repair(&context.settings.paths).await.map(|()| JobEffect::Stopped),
        Task::Retire { removal_reason, leader } => {
            if *removal_reason == RemovalReason::OtherVersion {
                upgrade::discard(&context.settings.paths, None).await?;
            }
            initdb_clone::retire(context, *removal_reason, leader.as_ref()).await
        }
        Task::ReplaceData { source } => point_in_time::replace(context, *source).await,
        Task::RecordRestore => point_in_time::record(context).await,
        Task::RemoveMember(name) => remove_member::run(context, name).await.map(|()| JobEffect::Unchanged),
        Task::Restart { request, standby, timeout, closed } => {
            match start_stop::obstacle_to_restart(context, standby.as_ref()).await? {
                // An operator asked for the restart and waits for the answer. This is not an error.
                Some(why) if request.is_some() => {
                    Ok(JobEffect::NotStopped(format!("it would not come back: {why}")))
                }
                Some(why) => {
                    anyhow::bail!("Postgres was not restarted, because it would not come back: {why}")
                }
                None => start_stop::restart(context, standby.as_ref(), *timeout, *closed).await,
            }
        }
    }
}

/// The running job, if any.
#[derive(Debug)]
pub struct JobRunner {
    set: JoinSet<FinishedJob>,
    running: Option<Job>,
    /// The result of the last job, until a decision has seen it.
    pub outcome: Option<JobOutcome>,
    progress: watch::Receiver<CloneProgress>,
    progress_sender: watch::Sender<CloneProgress>,
    /// The error of the last new copy. It is cleared when the next copy starts.
    pub copy_failed: Option<String>,
    /// True if this daemon has completed its last copy.
    pub has_copied: bool,
}

/// A finished job.
#[derive(Debug)]
pub struct FinishedJob {
    /// The task.
    pub task: Task,
    /// Its result.
    pub result: anyhow::Result<JobEffect>,
}

impl Default for JobRunner {
    fn default() -> Self {
        let (sender, progress) = watch::channel(CloneProgress::default());
        Self {
            set: JoinSet::new(),
            running: None,
            outcome: None,
            progress,
            progress_sender: sender,
            copy_failed: None,
            has_copied: false,
        }
    }
}

impl JobRunner {
    /// Cancels the running job and starts this one.
    pub fn begin(&mut self, task: Task, context: JobContext) {
        self.cancel();
        self.running = Some(Job { task: task.clone(), since: Moment::now() });
        self.progress_sender.send_replace(CloneProgress::default());
        if matches!(task, Task::Clone { .. } | Task::Reclone { .. }) {
            (self.copy_failed, self.has_copied) = (None, false);
        }
        self.set.spawn(async move {
            let result = run(&task, &context).await;
            FinishedJob { task, result }
        });
    }

    /// Returns the channel on which a job reports its progress.
    pub fn progress_sender(&self) -> watch::Sender<CloneProgress> {
        self.progress_sender.clone()
    }

    /// Cancels the running job at once. Programs that it started are killed.
    pub fn cancel(&mut self) {
        // The runtime drops an aborted job before it runs one that was spawned later.
        self.set.abort_all();
        self.running = None;
    }

    /// Returns the running job.
    pub fn running(&self) -> Option<Job> {
        self.running.clone()
    }

    /// Returns the progress of the running job, or an empty progress.
    pub fn progress(&self) -> CloneProgress {
        if self.running.is_some() { *self.progress.borrow() } else { CloneProgress::default() }
    }

    /// Returns true if the running job is expected to stop the postmaster.
    pub fn expects_end(&self) -> bool {
        matches!(
            self.running.as_ref().map(|job| &job.task),
            Some(
                Task::Stop(_)
                    | Task::Restart { .. }
                    | Task::ReplaceData { .. }
                    | Task::UpgradePrimary
                    | Task::CopySlots { .. }
                    | Task::RepairPages { .. }
                    | Task::KillRemnants
                    | Task::FirstStart { .. }
                    | Task::RestartInPlace { .. }
            )
        )
    }

    /// Waits for the next job to end.
    pub async fn next(&mut self) -> FinishedJob {
        loop {
            match self.set.join_next().await {
                Some(Ok(done)) => {
                    self.running = None;
                    if let (Task::Clone { .. } | Task::Reclone { .. }, Err(error)) =
                        (&done.task, &done.result)
                    {
                        self.copy_failed = Some(format!("{error:#}"));
                    }
                    self.has_copied |= done.result.is_ok()
                        && matches!(
                            done.task,
                            Task::Clone { .. }
                                | Task::Reclone { .. }
                                | Task::CloneFromBackup
                                | Task::CloneRemote
                        );
                    return done;
                }
                Some(Err(error)) if error.is_panic() => {
                    let Some(job) = self.running.take() else { continue };
                    let result = Err(anyhow::anyhow!("it panicked; this is a bug in matriarch"));
                    return FinishedJob { task: job.task, result };
                }
                // The job was cancelled.
                Some(Err(_)) => {}
                None => std::future::pending().await,
            }
        }
    }
}
