//! Makes and verifies backups with pgBackRest. Only the leader does this, so the leader key is the
//! lock. The schedule and the catalogue tell what is due. So the schedule goes on after a failover,
//! also if the old leader was in the middle of a backup.

mod pgbackrest;
mod repository;
mod restored_copy;

use std::sync::Arc;
use std::time::Duration;

use api::backups::{BackupCatalog, BackupVerification, RunningBackupWork};
use config::BackupConfig;
use dcs::Moment;
use jiff::{Timestamp, ZonedDateTime};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

use crate::jobs::JobContext;
use crate::log::retries::Retries;
use crate::settings::Settings;
use pgbackrest::PgBackRest;
use repository::{Repositories, WrongRepository};
use restored_copy::CopyStopped;

/// Time until the next look, if Postgres cannot be backed up yet.
const SOON: Duration = Duration::from_secs(5);
/// Time between two looks at the schedule.
const PAUSE: Duration = Duration::from_secs(60);
/// Time until the next try after an error. A failed backup costs much, so it is repeated less often.
const AGAIN: Duration = Duration::from_secs(600);
/// The name of this work in the list of retries.
const BACKUP: &str = "make and verify backups";
/// The name of a state in the same list: this host does not have the repository.
const REPOSITORY: &str = "use the repository of the backups";

/// Something to do with the repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupWork {
    /// Make a full backup.
    Full,
    /// Make an incremental backup.
    Incremental,
    /// Read all files of the repository and compare their checksums.
    Verify,
    /// Archive one WAL segment and wait until it is in the repository.
    Check,
}

impl BackupWork {
    /// Reads the name that the REST API uses.
    pub fn read(name: &str) -> Option<Self> {
        [Self::Full, Self::Incremental, Self::Verify, Self::Check]
            .into_iter()
            .find(|work| work.name() == name)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Incremental => "incr",
            Self::Verify => "verify",
            Self::Check => "check",
        }
    }
}

/// The state of the backups, and the work in progress.
#[derive(Debug)]
pub struct BackupWorker {
    /// It returns when the schedule must be looked at again.
    working: JoinSet<Duration>,
    requested: Option<BackupWork>,
    due: Moment,
    state: watch::Sender<Arc<BackupCatalog>>,
    /// The copy of an earlier state. It is removed when its sender is dropped.
    copy: JoinSet<()>,
    copy_ends: Option<oneshot::Sender<CopyStopped>>,
    /// True after the look for a copy that an earlier daemon has left.
    has_looked: bool,
}

impl Default for BackupWorker {
    fn default() -> Self {
        let (state, _) = watch::channel(Arc::default());
        Self {
            working: JoinSet::new(),
            requested: None,
            due: Moment::now(),
            state,
            copy: JoinSet::new(),
            copy_ends: None,
            has_looked: false,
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
        // It only reads the catalogue, or waits after an error.
        self.working.abort_all();
        let running = RunningBackupWork { what: work.name().to_owned(), since: now(), percent: None };
        change(&self.state, |state| state.running = Some(running));
        (self.requested, self.due) = (Some(work), Moment::now());
        Ok(())
    }

    /// Restores an earlier state beside the data directory, for people to read.
    ///
    /// # Errors
    /// If there is such a copy already.
    pub fn restore_copy(
        &mut self,
        settings: Arc<Settings>,
        backup: BackupConfig,
        target: String,
    ) -> Result<(), String> {
        while self.copy.try_join_next().is_some() {}
        if !self.copy.is_empty() || self.state.borrow().copy.as_ref().is_some_and(|copy| copy.is_left) {
            return Err("there is a copy already: run matriarchctl backup discard first".to_owned());
        }
        let (end, ended) = oneshot::channel();
        self.copy_ends = Some(end);
        self.copy.spawn(restored_copy::run(settings, backup, target, self.state.clone(), ended));
        Ok(())
    }

    /// Serves the copy of an earlier daemon again.
    fn take_over_copy(&mut self, settings: Arc<Settings>) {
        let (end, ended) = oneshot::channel();
        self.copy_ends = Some(end);
        self.copy.spawn(restored_copy::take_over(settings, self.state.clone(), ended));
    }

    /// Looks for a copy on the disk again, and serves it if there is one.
    pub fn look_for_copy(&mut self) {
        (self.has_looked, self.due) = (false, Moment::now());
    }

    /// Stops the server of the copy, so that the copy can replace the data directory. Returns a
    /// channel that says when it has stopped.
    ///
    /// # Errors
    /// If there is no copy that can be read.
    pub fn hand_over(&mut self) -> Result<watch::Receiver<bool>, String> {
        let is_ready = self.state.borrow().copy.as_ref().is_some_and(|copy| copy.socket.is_some());
        let end = if is_ready { self.copy_ends.take() } else { None };
        let (stopped, told) = watch::channel(false);
        match end.map(|end| end.send(stopped)) {
            Some(Ok(())) => Ok(told),
            _ => Err("there is no restored copy to accept: run matriarchctl restore --to TIME".to_owned()),
        }
    }

    /// Ends the copy and removes it.
    pub fn discard_copy(&mut self, settings: Arc<Settings>) {
        change(&self.state, |state| {
            if let Some(copy) = &mut state.copy {
                (copy.socket, copy.is_left, copy.problem) = (None, false, "it is being removed".to_owned());
            }
        });
        self.copy_ends = None;
        while self.copy.try_join_next().is_some() {}
        if self.copy.is_empty() {
            // A daemon that has ended may have left one.
            self.copy.spawn(restored_copy::discard(settings, self.state.clone()));
        }
    }

    /// Waits until the schedule must be looked at again.
    pub async fn due(&mut self) {
        loop {
            tokio::select! {
                Some(ended) = self.working.join_next() => {
                    let pause = ended.unwrap_or(PAUSE);
                    self.due = self.due.min(Moment::now() + pause);
                }
                () = tokio::time::sleep(Moment::now().until(self.due)), if self.working.is_empty() => return,
            }
        }
    }

    /// Begins what is due. Ends it if this node stops being the leader.
    pub fn begin(&mut self, context: JobContext, retries: &Retries) {
        self.due = Moment::now() + PAUSE;
        if !self.has_looked {
            self.has_looked = true;
            self.take_over_copy(context.settings.clone());
        }
        let Some(backup) = context.settings.postgres.backup.clone() else {
            let copy = self.state.borrow().copy.clone();
            self.state.send_replace(Arc::new(BackupCatalog { copy, ..BackupCatalog::default() }));
            succeeded(retries);
            return;
        };
        if context.lease.state.borrow().leading().is_none() {
            self.requested = None;
            let copy = self.state.borrow().copy.clone();
            self.state.send_replace(Arc::new(BackupCatalog { copy, ..BackupCatalog::default() }));
            // A replica fetches WAL from the archive. It may become the leader at any time.
            let retries = retries.clone();
            self.working.spawn(async move {
                match PgBackRest::prepare(&context.settings, &backup).await {
                    // The leader reports problems of the repository.
                    Ok(_) => succeeded(&retries),
                    Err(error) => retries.failed(BACKUP, &format!("{error:#}"), "correct the section backup"),
                }
                let mut lease = context.lease.state.clone();
                let leads = lease.wait_for(|lease| lease.leading().is_some());
                match tokio::time::timeout(PAUSE, leads).await {
                    Ok(Ok(_)) => Duration::ZERO,
                    _ => PAUSE,
                }
            });
            return;
        }
        let (state, retries, requested) = (self.state.clone(), retries.clone(), self.requested.take());
        self.working.spawn(async move {
            let mut lease = context.lease.state.clone();
            let done = tokio::select! {
                done = work(&context, &backup, requested, &state) => done,
                // Dropping the work ends its programs.
                _ = lease.wait_for(|lease| lease.leading().is_none()) => {
                    // Without this time, a client sees that the work was ended.
                    change(&state, |state| state.read_at = None);
                    Ok(PAUSE)
                }
            };
            let error = match &done {
                Ok(_) => String::new(),
                Err(error) => format!("{error:#}"),
            };
            change(&state, |state| (state.running, state.error) = (None, error));
            match done {
                Ok(pause) => {
                    succeeded(&retries);
                    pause
                }
                Err(error) => {
                    tracing::error!("backups: {error:#}");
                    let (why, way_out) =
                        (format!("{error:#}"), "run matriarchctl backup check after the repair");
                    if error.is::<WrongRepository>() {
                        // Only a person can end this, so it is told before the next try.
                        retries.state(REPOSITORY, Some(why), way_out);
                    } else {
                        retries.failed(BACKUP, &why, way_out);
                    }
                    // If another member leads meanwhile, the problem is its own.
                    let ended = lease.wait_for(|lease| lease.leading().is_none());
                    match tokio::time::timeout(AGAIN.saturating_sub(PAUSE), ended).await {
                        Ok(_) => Duration::ZERO,
                        Err(_) => PAUSE,
                    }
                }
            }
        });
    }
}

/// Ends what was told about the backups.
fn succeeded(retries: &Retries) {
    retries.succeeded(BACKUP);
    retries.succeeded(REPOSITORY);
}

fn change(state: &watch::Sender<Arc<BackupCatalog>>, change: impl FnOnce(&mut BackupCatalog)) {
    state.send_modify(|state| change(Arc::make_mut(state)));
}

fn now() -> u64 {
    u64::try_from(Timestamp::now().as_second()).unwrap_or_default()
}

/// Reads the catalogue, and does the requested work, or else what the schedule asks for. Returns the
/// time until the next look.
async fn work(
    context: &JobContext,
    backup: &BackupConfig,
    requested: Option<BackupWork>,
    state: &watch::Sender<Arc<BackupCatalog>>,
) -> anyhow::Result<Duration> {
    let tool = PgBackRest::prepare(&context.settings, backup).await?;
    if let Some(why) = pgbackrest::obstacle(context).await? {
        anyhow::ensure!(requested.is_none(), why);
        // A pending restart is shown by `matriarchctl list`.
        return Ok(SOON);
    }
    read_catalogue(&tool, context, state).await?;
    let known = state.borrow().clone();
    let Some(work) = requested.or_else(|| due(backup, &known, &ZonedDateTime::now())) else {
        // A damage is told until a later verification finds none.
        let problems = known.verified.as_ref().map(|found| found.problems.join("; ")).unwrap_or_default();
        anyhow::ensure!(problems.is_empty(), "the repository is damaged: {problems}");
        return Ok(PAUSE);
    };
    let running = RunningBackupWork { what: work.name().to_owned(), since: now(), percent: None };
    change(state, |state| state.running = Some(running));
    let percent = |percent| {
        change(state, |state| {
            if let Some(running) = &mut state.running {
                running.percent = Some(percent);
            }
        });
    };
    match work {
        BackupWork::Full | BackupWork::Incremental => {
            tool.backup(work.name(), percent).await?;
            tracing::info!("a backup ({}) is complete", work.name());
        }
        BackupWork::Check => tool.check().await?,
        BackupWork::Verify => {
            let problems = tool.verify().await?;
            change(state, |state| {
                state.verified = Some(BackupVerification { at: now(), problems: problems.clone() })
            });
            anyhow::ensure!(problems.is_empty(), "the repository is damaged: {}", problems.join("; "));
        }
    }
    read_catalogue(&tool, context, state).await?;
    Ok(PAUSE)
}

async fn read_catalogue(
    tool: &PgBackRest,
    context: &JobContext,
    state: &watch::Sender<Arc<BackupCatalog>>,
) -> anyhow::Result<()> {
    let known = Repositories::read(&context.dcs).await;
    let backups = tool.catalogue(&known).await?;
    let noted = match known {
        Ok(known) => known.note(context, &tool.repository, pgbackrest::newest(&backups)).await,
        Err(error) => Err(error),
    };
    if let Err(error) = noted {
        // The next look tries again.
        tracing::warn!("backups: {error:#}");
    }
    let archived_at = pgbackrest::last_archived(context).await;
    change(state, |state| {
        (state.backups, state.archived_at, state.read_at) = (backups, archived_at, Some(now()));
    });
    Ok(())
}

/// Returns what the schedule asks for: a scheduled time has passed, and nothing was begun since.
/// Without any full backup, the first one is due at once.
fn due(backup: &BackupConfig, known: &BackupCatalog, now: &ZonedDateTime) -> Option<BackupWork> {
    let last = |is: fn(&str) -> bool| {
        known.backups.iter().filter(|entry| is(&entry.kind)).map(|entry| entry.start).max()
    };
    let passed = |schedule: &config::CronSchedule, since: u64| {
        let at = schedule.last(now).map(|at| at.timestamp().as_second());
        at.is_some_and(|at| at > i64::try_from(since).unwrap_or(i64::MAX))
    };
    let Some(full) = last(|kind| kind == "full") else { return Some(BackupWork::Full) };
    if passed(&backup.schedule, full) {
        return Some(BackupWork::Full);
    }
    let any = last(|_| true).unwrap_or(full);
    if backup.incremental_schedule.as_ref().is_some_and(|schedule| passed(schedule, any)) {
        return Some(BackupWork::Incremental);
    }
    // A new leader does not know when the repository was verified. It does not begin before the next
    // scheduled time after the oldest backup.
    let verified = known.verified.as_ref().map_or(full, |verified| verified.at);
    passed(&backup.verify_schedule, verified).then_some(BackupWork::Verify)
}

#[cfg(test)]
mod tests {
    use api::backups::BackupEntry;
    use config::{ClusterConfig, MergedSettings};
    use serde_json::json;

    use super::*;

    fn entry(kind: &str, at: &str) -> BackupEntry {
        let start = u64::try_from(at.parse::<Timestamp>().unwrap().as_second()).unwrap();
        let (label, kind) = (at.to_owned(), kind.to_owned());
        BackupEntry { label, kind, start, stop: start + 60, size: 1, stored: 1, has_errors: false }
    }

    fn backup() -> BackupConfig {
        let section = json!({"backup": {
            "repository": "/backups", "schedule": "0 2 * * *", "incremental_schedule": "0 */6 * * *",
        }});
        let (cluster, problems) = ClusterConfig::from_document(&section);
        assert!(problems.is_empty(), "{problems:?}");
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("n1.yml");
        let text = "scope: demo\nname: n1\nrestapi: {listen: '127.0.0.1:8008', connect_address: '127.0.0.1:8008'}\n\
                    etcd3: {host: '127.0.0.1:2379'}\npostgresql:\n  listen: 127.0.0.1:5432\n  \
                    connect_address: 127.0.0.1:5432\n  data_dir: /data\n  authentication:\n    \
                    superuser: {username: postgres}\n    replication: {username: replicator}\n";
        std::fs::write(&file, text).unwrap();
        let node = config::load(Some(&file), std::iter::empty()).unwrap().node;
        MergedSettings::of(&node, &cluster, 15).backup.unwrap()
    }

    #[test]
    fn the_schedule_and_the_catalogue_say_what_is_due() {
        let at = |time: &str| format!("2026-12-24T{time}+00:00[UTC]").parse::<ZonedDateTime>().unwrap();
        let backup = backup();
        let mut known = BackupCatalog::default();
        assert_eq!(due(&backup, &known, &at("01:00:00")), Some(BackupWork::Full));
        known.backups.push(entry("full", "2026-12-24T01:00:30Z"));
        assert_eq!(due(&backup, &known, &at("01:59:00")), None);
        assert_eq!(due(&backup, &known, &at("02:00:00")), Some(BackupWork::Full));
        known.backups.push(entry("full", "2026-12-24T02:00:05Z"));
        assert_eq!(due(&backup, &known, &at("05:00:00")), Some(BackupWork::Verify));
        known.verified = Some(BackupVerification { at: known.backups[1].start + 4 * 3600, problems: vec![] });
        assert_eq!(due(&backup, &known, &at("06:00:00")), Some(BackupWork::Incremental));
        known.backups.push(entry("incr", "2026-12-24T06:00:01Z"));
        assert_eq!(due(&backup, &known, &at("06:01:00")), None);
    }
}
