//! The work of the leader on the backups: reads the catalogue, closes gaps in the archive, and does
//! what was requested or is due.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use jiff::ZonedDateTime;
use matriarch_api::backups::{
    AFTER_DAMAGE, AFTER_DAMAGED_PAGES, BackupEntry, BackupVerification, RunningBackupWork,
};
use matriarch_api::problem::Kind;
use matriarch_api::wall_clock::unix_time;
use matriarch_config::BackupConfig;
use matriarch_dcs::{Lsn, Timeline};
use matriarch_member::context::Context;
use matriarch_member::problems::Problems;
use matriarch_member::restores;
use matriarch_member::restores::{Ancestry, PastRestore};
use matriarch_postgres::hba_lockout::is_lockout_file;
use matriarch_postgres::query::PostgresSession;
use matriarch_postgres::run_blocking;
use tokio::sync::watch;

use super::archive_gaps::ArchivedSegments;
use super::drill::RestoreDrill;
use super::ownership::{
    MarkState, MarkUse, {self},
};
use super::repository::{
    Repositories, RepositoryState, {self},
};
use super::saved_settings::SavedSettings;
use super::scratch::SourceCluster;
use super::target::{
    ClusterTimelines, {self},
};
use super::tool::{BackupTool, CpuPriority};
use super::verify_report::VerifyReport;
use super::{
    BackupWork, SCHEDULE_INTERVAL, archive_gaps, archiver, damaged_pages, dump, from_replica, schedule,
    update_state,
};

/// Time until the next run, if Postgres cannot be backed up yet.
const NOT_READY_DELAY: Duration = Duration::from_secs(2);
/// All of them.
pub(super) const RETRIED: [Kind; 7] = [
    Kind::Archive,
    Kind::CloseGaps,
    Kind::Drill,
    Kind::VerifyBackups,
    Kind::BackupOfDamagedPages,
    Kind::SaveSettings,
    Kind::Dump,
];

/// Time between two comparisons of the server's WAL with the archive.
const COMPARE_SECONDS: u64 = 600;

/// The only obstacle that needs no action of an operator.
const READ_ONLY: &str = "Postgres does not take writes yet: try again in a minute";

/// A failure that has its own entry in the list of problems, until later work of its kind succeeds.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct ReportedFailure(String);

/// What the leader knows about the WAL archive, in addition to the catalogue.
#[derive(Debug, Clone, Default)]
pub(super) struct ArchiveKnowledge {
    /// The timelines, from the time at which the catalogue was read.
    pub timelines: Option<ClusterTimelines>,
    /// The last timeline before each major upgrade.
    pub before_upgrades: Vec<Ancestry>,
    /// The timeline up to which the gaps in the archive were closed.
    filled_timeline: Option<u32>,
    /// When a gap was found that cannot be closed, in seconds since 1970.
    gap_at: Option<u64>,
    /// The process ID and the timeline of the server whose WAL was compared with the archive, and when.
    compared: Option<((Option<u32>, u32), u64)>,
    /// The repository and the stanza for which all this holds.
    place: Option<String>,
    /// True if the backups are from before the loss of all hosts: the store knows none, and the timeline is new.
    is_inherited: bool,
    /// The restores that the repository knows. A new store has none of them.
    saved_restores: Option<Vec<PastRestore>>,
    /// The backup whose damaged pages are in the published state.
    examined: Option<String>,
    /// The settings that were saved last, and with which backup.
    saved: Option<(String, SavedSettings)>,
}

/// One run of the leader's work on the backups, in one repository.
pub(super) struct LeaderWork<'a> {
    pub context: &'a Context,
    pub backup: &'a BackupConfig,
    pub state: RepositoryState<'a>,
    pub archive_state: &'a watch::Sender<ArchiveKnowledge>,
    pub problems: &'a Problems,
}

impl LeaderWork<'_> {
    /// Reads the catalogue, and does the requested work, or else what the schedule asks for. Returns
    /// the time until the next run.
    pub(super) async fn run(&self, requested: Option<BackupWork>) -> anyhow::Result<Duration> {
        let tool = BackupTool::prepare(&self.context.settings, self.backup, self.state.is_second).await?;
        let obstacle = obstacle(self.context).await?;
        let usage = if self.state.is_second || obstacle.is_some() { MarkUse::Read } else { MarkUse::Renew };
        let mark = match self.context.settings.cluster.standby_cluster {
            None => ownership::check(self.context, self.backup, usage).await?,
            Some(_) => MarkState::Present,
        };
        self.state.update(|state| {
            state.why_unread = obstacle.filter(|why| *why != READ_ONLY).map(str::to_owned);
        });
        if let Some(why) = obstacle {
            ensure!(requested.is_none(), why);
            // A pending restart is shown by `matriarchctl list`.
            return Ok(NOT_READY_DELAY);
        }
        let timelines = self.read(&tool).await?;
        if mark == MarkState::Lacking {
            ownership::check(self.context, self.backup, usage).await?;
        }
        if self.state.is_second {
            // Its stanza may be new. It must get the WAL before its first backup.
            BackupTool::prepare(&self.context.settings, self.backup, false).await?;
        }
        let (known, now) = (self.state.get(), ZonedDateTime::now());
        let is_possible = |work: &BackupWork| *work != BackupWork::Drill || known.next_drill_at.is_some();
        let work = requested
            .or_else(|| self.needs_backup(&timelines.present).then_some(BackupWork::Full))
            .or_else(|| schedule::due(self.backup, &known, &now).filter(is_possible))
            .or_else(|| schedule::is_dump_due(self.backup, &known, &now).then_some(BackupWork::Dump));
        let work = work.filter(|work| !(self.state.is_second && *work == BackupWork::Dump));
        let Some(work) = work else { return Ok(SCHEDULE_INTERVAL) };
        let running = RunningBackupWork { what: work.name().to_owned(), since: unix_time(), percent: None };
        update_state(self.state.all, |state| state.running = Some(running));
        self.perform(&tool, work, &timelines).await?;
        self.read(&tool).await?;
        let known = self.state.get();
        let failure = match work {
            BackupWork::Full | BackupWork::Incremental => known.damaged_pages,
            BackupWork::Verify => known.damage().or(known.damaged_pages),
            BackupWork::Dump => known.dump.map(|dump| dump.problems.join("; ")).filter(|why| !why.is_empty()),
            BackupWork::Check | BackupWork::Drill => None,
        };
        failure.map_or(Ok(SCHEDULE_INTERVAL), |failure| Err(ReportedFailure(failure).into()))
    }

    /// Reads the manifest of a new backup, which counts as damaged if that fails. Then removes old backups, unless the
    /// newest full one is damaged: they may be the last good ones. The first backup after a restore removes none
    /// either, because the operator may restore once more, to another time.
    async fn complete_backup(&self, tool: &BackupTool, present: &Ancestry) -> anyhow::Result<()> {
        let session = self.context.session.as_ref().context("Postgres does not answer")?;
        let backups = tool.catalog(&Repositories::read(&self.context.dcs).await, session.system_id()).await?;
        let newest = backups.last().context("the repository does not show the new backup")?;
        if let Err(error) = tool.details(&newest.label).await {
            self.state.update(|state| {
                let BackupVerification { mut problems, gaps, .. } = state.verified.take().unwrap_or_default();
                problems.push(format!("{error:#}"));
                state.verified = Some(BackupVerification { at: unix_time(), problems, gaps });
            });
            return Err(error);
        }
        let full = backups.iter().rfind(|entry| entry.kind == "full");
        let is_good = full.is_some_and(|full| !full.has_errors && !self.state.get().is_damaged(full));
        let is_allowed = self
            .backup
            .options
            .get("expire-auto")
            .is_none_or(|value| !["n", "false"].contains(&value.as_str()));
        let keeps_old = self.context.view.upgrade.as_ref().is_some_and(|upgrade| upgrade.keeps_backup);
        if is_good && is_allowed && !self.was_restored(present) {
            tool.expire(keeps_old).await
        } else {
            Ok(())
        }
    }

    /// Does the work.
    async fn perform(
        &self,
        tool: &BackupTool,
        work: BackupWork,
        timelines: &ClusterTimelines,
    ) -> anyhow::Result<()> {
        let progress = |percent| {
            update_state(self.state.all, |state| {
                state.running.iter_mut().for_each(|running| running.percent = Some(percent));
            });
        };
        match work {
            BackupWork::Full | BackupWork::Incremental => {
                let source = match tool {
                    BackupTool::PgBackRest(tool) if self.backup.from_replica => {
                        Some(from_replica::backup(self.context, tool, work.name(), progress).await?)
                    }
                    _ => tool.backup(work.name(), progress).await.map(|()| None)?,
                };
                self.state.update(|state| state.source = source);
                self.complete_backup(tool, &timelines.present).await?;
                tracing::info!("a backup ({}) is complete{}", work.name(), self.state.named(""));
            }
            BackupWork::Dump => {
                let settings =
                    self.backup.dump.as_ref().context("set dump.directory with matriarchctl edit-config")?;
                let result = dump::dump_all(self.context, settings, CpuPriority(self.backup.nice)).await;
                self.state.update(|state| state.dump = Some(result));
            }
            BackupWork::Check => tool.check().await?,
            BackupWork::Verify => self.verify(tool, &timelines.present).await?,
            BackupWork::Drill => {
                let backups = self.state.get().backups;
                let plan = target::plan((Some("latest"), None), &backups, timelines, unix_time());
                let source = restore_source(self.context, &timelines.present)?;
                let drill =
                    RestoreDrill { settings: &self.context.settings, backup: self.backup, tool, source };
                let result = drill.run(plan.map_err(anyhow::Error::msg)?, progress).await;
                match result.problems.as_slice() {
                    [] => tracing::info!("the restore drill has passed with the backup {}", result.backup),
                    problems => tracing::error!("the restore drill failed: {}", problems.join("; ")),
                }
                self.state.update(|state| {
                    let good = result.problems.is_empty().then_some(result.ended);
                    (state.good_drill_at, state.drill) = (good.or(state.good_drill_at), Some(result));
                });
            }
        }
        Ok(())
    }

    /// Reads all files of the repository, and looks for gaps in the archive.
    async fn verify(&self, tool: &BackupTool, present: &Ancestry) -> anyhow::Result<()> {
        let (paths, backups) = (&self.context.settings.paths, self.state.get().backups);
        let VerifyReport { mut problems, damaged_segments } = tool.verify(&backups).await?;
        let mut gaps = Vec::new();
        if let Some(archived) = ArchivedSegments::list(paths, tool, Lsn(0), damaged_segments).await? {
            let inside = backups.iter().filter_map(|backup| archived.gap_in(backup));
            problems.extend(inside.map(|gap| format!("the backup {} cannot be restored: {gap}", gap.after)));
            gaps = archived.gaps(present, &backups);
        }
        // An older gap cannot be closed any more, and the newest backup does not need its WAL.
        let newest = backups.last().map(|newest| &newest.label);
        problems.extend(gaps.iter().filter(|gap| Some(&gap.after) == newest).map(ToString::to_string));
        self.state.update(|state| {
            state.verified = Some(BackupVerification { at: unix_time(), problems, gaps });
        });
        Ok(())
    }

    /// Looks for WAL after the newest backup that was never archived. It does so for each new server,
    /// timeline and repository, and then regularly.
    async fn find_skipped_wal(
        &self,
        tool: &BackupTool,
        session: &PostgresSession,
        present: &Ancestry,
        backups: &[BackupEntry],
    ) -> anyhow::Result<()> {
        let known = self.archive_state.borrow().clone();
        let server = (self.context.postmaster.as_ref().map(|postmaster| postmaster.pid()), present.timeline);
        let is_recent = known
            .compared
            .is_some_and(|(checked, at)| checked == server && unix_time() < at + COMPARE_SECONDS);
        let newest = backups.last().filter(|newest| present.contains(newest));
        let Some(newest) = newest.filter(|_| !is_recent && known.filled_timeline == Some(present.timeline))
        else {
            return Ok(());
        };
        let written = (present, session.status().await?.flush);
        let gap = archive_gaps::find_skipped(&self.context.settings.paths, tool, written, newest).await?;
        self.archive_state.send_modify(|known| {
            known.compared = Some((server, unix_time()));
            known.gap_at = gap.as_ref().map(|_| unix_time().max(newest.stop + 1)).or(known.gap_at);
        });
        if let Some(gap) = gap {
            tracing::warn!("{gap}, so a new backup is made");
            self.state.update(|state| {
                let verified = state.verified.as_mut().filter(|verified| !verified.gaps.contains(&gap));
                verified.into_iter().for_each(|verified| verified.gaps.push(gap.clone()));
            });
        }
        Ok(())
    }

    /// Reads the last results, the catalogue, the timelines and the state of the archiver. Closes the
    /// gaps in the archive before a restore can begin.
    async fn read(&self, tool: &BackupTool) -> anyhow::Result<ClusterTimelines> {
        let (context, state) = (self.context, self.state);
        // Errors of the store are only logged, so that backups go on. The next run tries again.
        let warn = |error: anyhow::Error| tracing::warn!("backups: {error:#}");
        let place = repository::place(&context.settings, self.backup, state.is_second);
        if self.archive_state.borrow().place.as_ref().is_some_and(|before| *before != place) {
            self.archive_state.send_replace(ArchiveKnowledge::default());
            state.update(|state| (state.verified, state.damaged_pages) = (None, None));
        }
        self.archive_state.send_modify(|known| known.place = Some(place.clone()));
        schedule::synchronize_results(context, state, &place).await.unwrap_or_else(warn);
        self.show_next_drill().await;
        self.report_results();

        let session = PostgresSession::open(&context.settings.local(), archiver::LONG_TIMEOUTS).await?;
        let known = Repositories::read(&context.dcs).await;
        let backups = tool.catalog(&known, session.system_id()).await?;
        let mut before_upgrades = Ancestry::of_each_version(&context.settings.paths, &session).await?;
        let present = before_upgrades.pop().unwrap_or_default();
        // An upgrade, and its undo, begin a new timeline.
        let earlier = if present.timeline > 1 { tool.earlier_backups().await? } else { Vec::new() };
        let is_known = known.is_ok();
        let is_inherited = known.as_ref().is_ok_and(|known| !known.has_backup_in(&place))
            && backups.last().is_some_and(|newest| (1..present.timeline).contains(&newest.timeline));
        self.archive_state.send_modify(|known| known.is_inherited = is_inherited);
        let newest = if is_inherited { 0 } else { repository::newest(&backups) };
        async { known?.record_newest(context, &place, newest).await }.await.unwrap_or_else(warn);

        let restores =
            if is_known { self.restores(tool, &backups, &present).await.map_err(warn).ok() } else { None };
        let restores = restores.or_else(|| self.archive_state.borrow().timelines.as_ref()?.restores.clone());
        self.close_gaps(&present, &backups).await;
        self.find_skipped_wal(tool, &session, &present, &backups).await.unwrap_or_else(warn);
        let timelines = ClusterTimelines { present, restores };
        let (archived_at, failing) = archiver::status(&session).await?;
        let remedy = "read its error in the Postgres log, and repair the storage before the disk is full";
        self.problems.note(
            Kind::Archive,
            failing.as_ref().map(|file| format!("archive_command fails for {file}")),
            remedy,
        );
        self.archive_state.send_modify(|knowledge| {
            (knowledge.timelines, knowledge.before_upgrades) = (Some(timelines.clone()), before_upgrades);
        });
        state.update(|state| {
            state.earlier = earlier;
            (state.backups, state.archived_at, state.read_at) = (backups, archived_at, Some(unix_time()));
        });
        self.show_next_drill().await;
        self.save_settings(tool, &session, &timelines).await;
        self.examine_pages(tool).await;
        Ok(timelines)
    }

    /// Returns the restores of the cluster, oldest first: those in the store, and those that were saved in the
    /// repository. `--restore-from` is one too, because the lost cluster may have had later data.
    async fn restores(
        &self,
        tool: &BackupTool,
        backups: &[BackupEntry],
        present: &Ancestry,
    ) -> anyhow::Result<Vec<PastRestore>> {
        let ArchiveKnowledge { saved_restores, is_inherited, .. } = self.archive_state.borrow().clone();
        let mut saved = saved_restores.clone().unwrap_or_default();
        let warn = |error: anyhow::Error| tracing::warn!("backups: {error:#}");
        let mut unreadable = 0;
        let skipped = |error| {
            unreadable += 1;
            warn(error);
        };
        if let (None, BackupTool::PgBackRest(tool)) = (saved_restores, tool)
            && let Some(last) =
                SavedSettings::newest(tool, backups, skipped).await.map_err(warn).ok().flatten()
        {
            let ClusterTimelines { present: before, restores } = last.timelines;
            saved = restores.unwrap_or_default();
            if is_inherited && before != *present {
                let history =
                    self.context.settings.paths.wal().join(format!("{:08X}.history", present.timeline));
                let promoted = run_blocking(move || history.metadata()?.modified()).await?;
                let resumed = promoted.duration_since(UNIX_EPOCH)?.as_secs();
                saved.push(PastRestore { before, stopped: resumed - 1, resumed, ..PastRestore::default() });
            }
        }
        anyhow::ensure!(
            backups.is_empty() || unreadable < backups.len(),
            "the past restores are unknown, because no manifest can be read"
        );
        self.archive_state.send_modify(|known| known.saved_restores = Some(saved.clone()));
        let stored = restores::past_restores(&self.context.dcs).await?;
        let by_time: BTreeMap<_, _> = saved.into_iter().chain(stored).map(|one| (one.stopped, one)).collect();
        Ok(by_time.into_values().rev().take(restores::MAX_RESTORES).rev().collect())
    }

    /// Reports the last verification, drill and dump, if they have failed.
    fn report_results(&self) {
        let (known, named) = (self.state.get(), |what| self.state.topic(what));
        let failure = |problems: &[String]| (!problems.is_empty()).then(|| problems.join("; "));
        self.problems.note(named(Kind::VerifyBackups), known.damage(), AFTER_DAMAGE);
        let drill = known.drill.as_ref().and_then(|drill| failure(&drill.problems));
        let way_out =
            "remove the cause, make a new backup if this one is damaged, and run matriarchctl backup drill";
        self.problems.note(named(Kind::Drill), drill.or_else(|| known.late_drill(unix_time())), way_out);
        let dump = known.dump.filter(|_| self.backup.dump.is_some()).and_then(|dump| failure(&dump.problems));
        self.problems.note(named(Kind::Dump), dump, "remove the cause, and run matriarchctl backup dump");
    }

    /// Saves the settings of the cluster with the newest backup, if one of the two has changed.
    async fn save_settings(
        &self,
        tool: &BackupTool,
        session: &PostgresSession,
        timelines: &ClusterTimelines,
    ) {
        // Save nothing while the past restores are unknown, because that would erase them in the repository.
        let newest = self.state.get().backups.pop().filter(|_| timelines.restores.is_some());
        let (BackupTool::PgBackRest(tool), Some(newest)) = (tool, newest) else {
            return;
        };
        let saved = async {
            let present = Some((newest.label, SavedSettings::read(self.context, session, timelines).await?));
            if let Some((label, settings)) =
                present.as_ref().filter(|_| self.archive_state.borrow().saved != present)
            {
                tool.annotate(label, settings.clone().with_sizes(session).await).await?;
            }
            self.archive_state.send_modify(|known| known.saved = present);
            anyhow::Ok(())
        };
        match saved.await {
            Ok(()) => self.problems.clear(self.state.topic(Kind::SaveSettings)),
            Err(error) => {
                let way_out = "fix the reported error; until then --restore-from brings back older settings";
                self.problems.note(self.state.topic(Kind::SaveSettings), Some(format!("{error:#}")), way_out);
            }
        }
    }

    /// Names the tables with damaged pages in the newest backup, once for each backup.
    async fn examine_pages(&self, tool: &BackupTool) {
        let mut known = self.state.get();
        let label = known.backups.pop().filter(|newest| newest.has_errors).map(|newest| newest.label);
        if self.archive_state.borrow().examined != label {
            let source = known.source.map(|source| source.member);
            known.damaged_pages = match &label {
                Some(label) => Some(damaged_pages::describe(self.context, tool, label, source).await),
                None => None,
            };
            self.state.update(|state| state.damaged_pages.clone_from(&known.damaged_pages));
            self.archive_state.send_modify(|known| known.examined = label);
        }
        self.problems.note(
            self.state.topic(Kind::BackupOfDamagedPages),
            known.damaged_pages,
            AFTER_DAMAGED_PAGES,
        );
    }

    /// Publishes when the next drill is due. One of the default schedule is never due without room.
    async fn show_next_drill(&self) {
        let (drill, size) =
            (&self.backup.drill, self.state.get().backups.last().map_or(0, |newest| newest.size));
        let may_run = !drill.is_default || super::drill::has_room(&self.context.settings, drill, size).await;
        self.state.update(|state| {
            state.next_drill_at =
                schedule::next_drill(self.backup, state, &ZonedDateTime::now()).filter(|_| may_run);
        });
    }

    /// Closes the gaps in the archive, once for each timeline.
    async fn close_gaps(&self, present: &Ancestry, backups: &[BackupEntry]) {
        if self.archive_state.borrow().filled_timeline == Some(present.timeline) {
            return;
        }
        match archive_gaps::fill(&self.context.settings.paths, self.backup, present, backups).await {
            Ok(lost) => {
                self.problems.clear(Kind::CloseGaps);
                if let Some(segment) = &lost {
                    tracing::warn!(
                        "neither the archive nor this server has {segment}, so a new backup is made"
                    );
                }
                self.archive_state.send_modify(|knowledge| {
                    knowledge.filled_timeline = Some(present.timeline);
                    knowledge.gap_at = lost.map(|_| unix_time()).or(knowledge.gap_at);
                });
            }
            Err(error) => {
                if self.problems.note(
                    Kind::CloseGaps,
                    Some(format!("{error:#}")),
                    "repair the storage; it is tried again automatically",
                ) {
                    tracing::warn!("the archive may have gaps: {error:#}");
                }
            }
        }
    }

    /// Returns true if the newest known backup is from before a restore: it is on a timeline that the cluster has
    /// left, or other hosts have made it.
    fn was_restored(&self, present: &Ancestry) -> bool {
        let is_left = self.state.get().backups.last().is_some_and(|newest| !present.contains(newest));
        is_left || self.archive_state.borrow().is_inherited
    }

    /// Returns true if the newest backup is from before a restore, is damaged, or has a gap in the archive after it.
    fn needs_backup(&self, present: &Ancestry) -> bool {
        let gap_at = self.archive_state.borrow().gap_at;
        let state = self.state.get();
        let Some(newest) = state.backups.last() else { return false };
        let mut gaps = state.verified.iter().flat_map(|verified| &verified.gaps);
        let has_gap = gap_at > Some(newest.stop) || gaps.any(|gap| gap.after == newest.label);
        self.was_restored(present) || has_gap || state.is_damaged(newest)
    }
}

/// Returns what a restore must know about this cluster.
pub(super) fn restore_source(context: &Context, present: &Ancestry) -> anyhow::Result<SourceCluster> {
    let session = context.session.as_ref().context("Postgres does not answer")?;
    let used = context.view.timeline().max(context.view.claim.timeline).max(Timeline(present.timeline));
    Ok(SourceCluster { system_id: session.system_id(), used })
}

/// Returns why this server cannot be backed up now: it is in a standby cluster, does not take writes
/// yet, or needs a restart for `archive_mode`.
///
/// # Errors
/// If the settings exclude backups.
async fn obstacle(context: &Context) -> anyhow::Result<Option<&'static str>> {
    if context.settings.cluster.standby_cluster.is_some() {
        return Ok(Some("this is a standby cluster: make the backups in the cluster that it follows"));
    }
    let archive_mode = context.settings.postgres.parameters.get("archive_mode");
    ensure!(
        archive_mode.is_none_or(|mode| matriarch_config::quantity::boolean(mode) != Some(false)),
        "there are no backups, because the settings have archive_mode: off; remove it from \
         postgresql.parameters, and restart Postgres"
    );
    let sql = "SELECT pg_catalog.pg_is_in_recovery(), pg_catalog.current_setting('archive_mode')";
    let rows = match &context.session {
        // A server that is closed to clients is restarted soon.
        Some(session) if !session.hba_file().is_some_and(is_lockout_file) => {
            session.simple(sql).await.unwrap_or_default()
        }
        _ => Vec::new(),
    };
    Ok(match rows.first().map(Vec::as_slice) {
        Some([Some(in_recovery), Some(mode)]) if in_recovery == "f" => {
            (mode == "off").then_some("archive_mode is off: restart Postgres first (matriarchctl restart)")
        }
        _ => Some(READ_ONLY),
    })
}
