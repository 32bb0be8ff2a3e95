//! Restores the cluster up to a point in time into a directory of its own, and starts a read-only
//! server there. So people can copy a dropped table back, while the cluster serves its clients.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use matriarch_api::backups::{BackupCatalog, ReplayProgress, RestoredCopy};
use matriarch_api::wall_clock::unix_time;
use matriarch_config::BackupConfig;
use matriarch_dcs::Lsn;
use matriarch_member::restores::ReleasedCopy;
use matriarch_member::settings::{Settings, programs};
use matriarch_postgres::query::PostgresSession;
use matriarch_postgres::{files, last_commit, run_blocking};
use tokio::sync::{oneshot, watch};

use super::archiver::{LONG_TIMEOUTS, query_value};
use super::copy_size::{self, Selection};
use super::dump::Dumper;
use super::recovery::{
    RunningCopy, {self},
};
use super::repository::Repositories;
use super::scratch::{ScratchServer, SourceCluster};
use super::target::{RecoveryTarget, RestorePlan};
use super::tool::{BackupTool, CpuPriority};
use super::{SharedBackups, before_accept, update_state};

/// How long the server runs, at most. Then the copy is removed.
const MAX_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// Port in the name of the socket.
const PORT: u16 = 5432;

/// How often the copy is compared with the cluster for `restore --accept`.
const COMPARE_INTERVAL: Duration = Duration::from_secs(5);

/// A request to stop the server of the copy, and to keep its files.
#[derive(Debug)]
pub(super) struct StopRequest {
    /// True if the copy will replace the data of the cluster.
    pub is_accepted: bool,
    pub reply: watch::Sender<ReleasedCopy>,
}

/// A restore that an operator has asked for.
pub(super) struct CopyOrder {
    pub backup: BackupConfig,
    /// What to restore from each repository that can reach the target: true for the second one. The best comes first.
    pub plans: Vec<(bool, RestorePlan)>,
    pub source: SourceCluster,
    /// If an earlier copy gets another target: says when its server has stopped.
    pub earlier: Option<watch::Receiver<ReleasedCopy>>,
    /// The table to dump, and its database. The copy is then removed.
    pub table: Option<(String, Option<String>)>,
}

impl CopyOrder {
    /// The only database that is needed.
    fn database(&self) -> Option<&str> {
        self.table.as_ref()?.1.as_deref()
    }
}

/// The file that says what the copy is. It exists as long as the copy.
fn note_file(settings: &Settings) -> PathBuf {
    matriarch_config::backup_folder(&settings.paths.data_dir).join("copy.json")
}

/// The copy on this host.
pub(super) struct ServedCopy {
    settings: Arc<Settings>,
    state: SharedBackups,
    server: ScratchServer,
    copy: RestoredCopy,
}

impl ServedCopy {
    pub(super) fn new(settings: Arc<Settings>, state: SharedBackups, copy: RestoredCopy) -> Self {
        let place = match &copy.into {
            Some(directory) => {
                PathBuf::from(directory).join(format!("matriarch-copy-{}", settings.node.name))
            }
            None => matriarch_config::backup_folder(&settings.paths.data_dir).join("copy"),
        };
        let server = ScratchServer::new(&settings, place, PORT, CpuPriority::NORMAL);
        Self { settings, state, server, copy }
    }

    /// Returns the copy that an earlier daemon has left.
    async fn existing_copy(settings: Arc<Settings>, state: SharedBackups) -> Option<Self> {
        let file = note_file(&settings);
        let copy = match run_blocking(move || std::fs::read(&file)).await {
            Ok(text) => serde_json::from_slice(&text).unwrap_or_default(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => RestoredCopy { problem: error.to_string(), ..RestoredCopy::default() },
        };
        let mut existing = Self::new(settings, state, copy);
        if let Err(error) = existing.choose_programs().await {
            tracing::warn!("{error:#}");
        }
        Some(existing)
    }

    /// Gives a copy from before an upgrade the programs of its version.
    async fn choose_programs(&mut self) -> anyhow::Result<()> {
        if let Some(version) = self.copy.earlier_version {
            let found = programs::find(&self.settings, version, None, false).await;
            let advice = |_| {
                anyhow::anyhow!("the backup is of PostgreSQL {version}: install that version on the leader")
            };
            self.server.paths.bin_dir = Some(found.map_err(advice)?);
        }
        Ok(())
    }

    /// Restores the copy, serves it until `end` or the time limit, and removes it.
    pub(super) async fn run(mut self, order: CopyOrder, end: oneshot::Receiver<StopRequest>) {
        let (tool, plan) = match self.begin(&order).await {
            Ok(chosen) => chosen,
            // A new directory may contain other files, so nothing is removed.
            Err(error) => return self.show_end(Err(error), order.earlier.is_some()),
        };
        let served = async {
            let (running, reached) = match order.database().filter(|_| !plan.left_out.is_empty()) {
                Some(database) => self.restore_database(&order, &tool, plan, database).await?,
                None => self.reach(&order, &tool, plan).await?,
            };
            match &order.table {
                Some((table, database)) => self.dump_table(running, (table, database.as_deref())).await,
                None => self.serve(running, reached).await,
            }
        };
        if let Some(ended) = self.serve_until_end(served, end).await {
            self.remove(ended).await;
        }
    }

    /// Serves the copy until it ends. Returns `None` if its server was stopped and its files must stay.
    async fn serve_until_end(
        &self,
        served: impl Future<Output = anyhow::Result<()>>,
        end: oneshot::Receiver<StopRequest>,
    ) -> Option<anyhow::Result<()>> {
        tokio::pin!(served);
        let end = async {
            let request = end.await;
            if request.as_ref().is_ok_and(|request| request.is_accepted) {
                let is_served =
                    |state: &Arc<BackupCatalog>| state.copy.iter().any(|copy| copy.socket.is_some());
                _ = self.state.subscribe().wait_for(is_served).await;
                update_state(&self.state, |state| state.copy = None);
            }
            request
        };
        tokio::select! {
            served = &mut served => Some(served),
            request = end => {
                // `served` still holds the server, which is killed if this does not stop it.
                let Ok(StopRequest { is_accepted, reply }) = request else { return Some(self.server.stop().await) };
                let prepared = if is_accepted { self.prepare_accept().await } else { Ok(()) };
                if let Err(error) = self.server.stop().await {
                    return Some(Err(error));
                }
                let server = self.server.clone();
                let data = async { prepared.and(run_blocking(move || Ok(server.restored_data())).await?) };
                reply.send_replace(Some(data.await.map_err(|error| format!("{error:#}"))));
                None
            }
        }
    }

    async fn prepare_accept(&self) -> anyhow::Result<()> {
        if let Some(why) = self.copy.why_not_acceptable() {
            bail!(why);
        }
        before_accept::prepare_accept(&self.settings, &self.server.address).await
    }

    /// Serves the copy that an earlier daemon has left. If it was not complete, only lists it.
    pub(super) async fn take_over(
        settings: Arc<Settings>,
        state: SharedBackups,
        end: oneshot::Receiver<StopRequest>,
    ) {
        let Some(existing) = Self::existing_copy(settings, state).await else { return };
        let show_problem = |problem: String| {
            let problem = format!("{problem}: run matriarchctl backup discard");
            let copy = RestoredCopy { problem, is_left: true, socket: None, ..existing.copy.clone() };
            update_state(&existing.state, |state| state.copy = Some(copy));
        };
        if existing.copy.socket.is_none() {
            return show_problem("the daemon exited before this copy was complete".to_owned());
        }
        // `restore --accept` moves this file first.
        let version = existing.server.paths.data_dir.join("PG_VERSION");
        if run_blocking(move || version.try_exists()).await.is_ok_and(|exists| !exists) {
            return existing.remove(Ok(())).await;
        }
        update_state(&existing.state, |state| {
            state.copy = Some(RestoredCopy { socket: None, ..existing.copy.clone() });
        });
        let served = async {
            // The server may have outlived its daemon.
            existing.server.stop().await?;
            let (running, _) = existing.recover(None).await?;
            existing.serve(running, existing.copy.reached.clone()).await
        };
        match existing.serve_until_end(served, end).await {
            Some(Err(error)) => {
                tracing::error!("the copy of {} cannot be served again: {error:#}", existing.copy.target);
                show_problem(format!("it cannot be served again ({error:#})"));
            }
            Some(ended) => existing.remove(ended).await,
            None => {}
        }
    }

    /// Removes the copy of an earlier daemon.
    pub(super) async fn discard(settings: Arc<Settings>, state: SharedBackups) {
        let existing = Self::existing_copy(settings.clone(), state.clone()).await;
        existing.unwrap_or_else(|| Self::new(settings, state, RestoredCopy::default())).remove(Ok(())).await;
    }

    /// Removes the copy, and says why it could not be served.
    async fn remove(&self, served: anyhow::Result<()>) {
        let removed = async {
            self.server.remove().await?;
            let file = note_file(&self.settings);
            run_blocking(move || files::remove(&file).map(drop))
                .await
                .context("removing the note about the copy")
        };
        let removed = removed.await;
        if let (Err(_), Err(error)) = (&served, &removed) {
            tracing::error!("{error:#}: run matriarchctl backup discard");
        }
        let is_left = removed.is_err();
        self.show_end(served.and(removed), is_left);
    }

    fn show_end(&self, ended: anyhow::Result<()>, is_left: bool) {
        let problem = ended.err().map(|error| format!("{error:#}"));
        if let Some(why) = &problem {
            tracing::error!("the copy of {} is not served: {why}", self.copy.target);
        }
        let copy =
            problem.map(|problem| RestoredCopy { problem, is_left, socket: None, ..self.copy.clone() });
        update_state(&self.state, |state| state.copy = copy);
    }

    /// Saves the description of the copy in a file for the next daemon, and publishes it.
    async fn publish(&self, copy: RestoredCopy) -> anyhow::Result<()> {
        let (file, text) = (note_file(&self.settings), serde_json::to_vec(&copy)?);
        run_blocking(move || files::write(&file, &text, 0o600))
            .await
            .context("writing the note about the copy")?;
        update_state(&self.state, |state| state.copy = Some(copy));
        Ok(())
    }

    /// Chooses the first repository that still has its backup. The catalogues of the plans can be a minute old.
    async fn choose(&self, order: &CopyOrder) -> anyhow::Result<(BackupTool, RestorePlan)> {
        let mut first_error = None;
        for (is_second, plan) in &order.plans {
            let checked = async {
                let tool = BackupTool::prepare(&self.settings, &order.backup, *is_second).await?;
                let no_record: anyhow::Result<Repositories> =
                    Err(anyhow::anyhow!("a restore creates no repository"));
                let (mut backups, label) =
                    (tool.catalog(&no_record, order.source.system_id).await?, &plan.backup.label);
                if plan.earlier_version.is_some() {
                    backups = tool
                        .earlier_backups()
                        .await?
                        .into_iter()
                        .flat_map(|earlier| earlier.backups)
                        .collect();
                }
                ensure!(
                    backups.iter().any(|entry| entry.label == *label),
                    "the backup {label} is gone: try again"
                );
                Ok(tool)
            };
            match checked.await {
                Ok(tool) => {
                    first_error
                        .iter()
                        .for_each(|error| tracing::warn!("the restore uses the other repository: {error:#}"));
                    return Ok((tool, plan.clone()));
                }
                Err(error) => _ = first_error.get_or_insert(error),
            }
        }
        Err(first_error.unwrap_or_else(|| anyhow::anyhow!("there is no backup")))
    }

    /// Checks the repository and the free space, and creates the directory of a new copy.
    async fn begin(&mut self, order: &CopyOrder) -> anyhow::Result<(BackupTool, RestorePlan)> {
        let (tool, mut plan) = self.choose(order).await?;
        if let Some(database) = order.database() {
            let in_backup = tool.details(&plan.backup.label).await?.databases;
            if let Some(Selection { left_out, entry }) =
                copy_size::select(&self.settings, database, &in_backup).await
            {
                (plan.left_out, self.server.address) = (left_out, self.server.address.in_database(&entry));
            }
        }
        (self.copy.backup, self.copy.size) = (plan.backup.label.clone(), plan.backup.size);
        (self.copy.timeline, self.copy.earlier_version) = (plan.timeline, plan.earlier_version);
        self.choose_programs().await?;
        let settings = &self.settings;
        if order.earlier.is_none() {
            self.server.check_space(settings, copy_size::expected(settings, &plan).await).await?;
            if self.copy.into.is_none() {
                // A daemon may have ended before it wrote its note.
                self.server.remove().await?;
            }
            self.server.create(settings).await?;
        }
        Ok((tool, plan))
    }

    fn update(&self, change: impl FnOnce(&mut RestoredCopy)) {
        update_state(&self.state, |state| state.copy.as_mut().map_or((), change));
    }

    /// Restores and recovers one database. If that fails, it restores all: the WAL of a database that is left out can
    /// end the recovery, and the name may have belonged to such a database at the target.
    async fn restore_database(
        &self,
        order: &CopyOrder,
        tool: &BackupTool,
        plan: RestorePlan,
        database: &str,
    ) -> anyhow::Result<(RunningCopy, Option<String>)> {
        let alone = async {
            let recovered = self.reach(order, tool, plan.clone()).await?;
            PostgresSession::open(&self.server.address.in_database(database), LONG_TIMEOUTS).await?;
            anyhow::Ok(recovered)
        };
        match alone.await {
            Ok(recovered) => return Ok(recovered),
            Err(error) => {
                tracing::info!("all databases are restored, because one alone has failed: {error:#}");
            }
        }
        let plan = RestorePlan { left_out: Vec::new(), ..plan };
        self.begin_again(&plan).await?;
        self.reach(order, tool, plan).await
    }

    /// Restores and recovers the copy, a second time if the first has run into a `DROP DATABASE`.
    async fn reach(
        &self,
        order: &CopyOrder,
        tool: &BackupTool,
        mut plan: RestorePlan,
    ) -> anyhow::Result<(RunningCopy, Option<String>)> {
        let recovered = self.recover(self.restore(order, tool, plan.clone()).await?).await?;
        if !matches!(plan.target, RecoveryTarget::Time(_)) {
            return Ok(recovered);
        }
        let session = PostgresSession::open(&self.server.address, LONG_TIMEOUTS).await?;
        let Some(commit) = last_commit::before_dropped_database(&session, &self.server.paths).await? else {
            return Ok(recovered);
        };
        tracing::info!(
            "a database was dropped just after the target, so the copy is restored up to {commit}"
        );
        plan.target =
            if commit.0 < plan.backup.lsn { RecoveryTarget::Backup } else { RecoveryTarget::Lsn(commit) };
        drop(recovered);
        self.begin_again(&plan).await?;
        self.recover(self.restore(order, tool, plan).await?).await
    }

    /// Empties the directory for another try.
    async fn begin_again(&self, plan: &RestorePlan) -> anyhow::Result<()> {
        self.server.remove().await?;
        self.server.check_space(&self.settings, copy_size::expected(&self.settings, plan).await).await?;
        self.server.create(&self.settings).await
    }

    /// Restores the files, and writes the settings of the copy. Returns the WAL that it may have to replay.
    async fn restore(
        &self,
        order: &CopyOrder,
        tool: &BackupTool,
        mut plan: RestorePlan,
    ) -> anyhow::Result<Option<ReplayProgress>> {
        let CopyOrder { backup, source, earlier, .. } = order;
        self.publish(self.copy.clone()).await?;
        if let Some(mut stopped) = earlier.clone() {
            // The wait for the server has its own time limit.
            stopped.wait_for(Option::is_some).await.map(drop).context("the earlier copy did not stop")?;
            if !tool.reuses_files() {
                self.server.remove().await?;
                self.server.create(&self.settings).await?;
            }
        }
        let latest = commit_empty_transaction(&self.settings).await;
        let end = match plan.target {
            RecoveryTarget::Lsn(lsn) => lsn.0,
            RecoveryTarget::Backup => plan.backup.lsn,
            _ => latest.as_ref().map_or(plan.backup.lsn, |latest| latest.0),
        };
        match (latest, &plan.target) {
            (Ok(end), RecoveryTarget::Lsn(lsn)) if *lsn > end => {
                bail!("{lsn} is in the future: the latest LSN that works is {end}")
            }
            // Without a target, the recovery would end at a missing segment and not say so.
            (Ok(end), RecoveryTarget::Latest) if plan.earlier_version.is_none() => {
                plan.target = RecoveryTarget::Lsn(end);
            }
            (Ok(_), _) => {}
            (Err(error), _) => tracing::warn!("the newest WAL may be missing in the copy: {error:#}"),
        }
        let progress = |percent| self.update(|copy| copy.percent = Some(percent));
        let (archived, restored) = tokio::join!(
            tool.check(),
            self.server.restore((&self.settings, backup, tool), &plan, *source, progress)
        );
        if let Err(error) = archived {
            tracing::warn!("the newest WAL is not in the archive: {error:#}");
        }
        let start = if plan.backup.start_lsn > 0 { plan.backup.start_lsn } else { plan.backup.lsn };
        restored.map(|()| Some(ReplayProgress { start, position: start, end, since: unix_time() }))
    }

    /// Runs the server up to the target. Returns it, with the time of its last commit.
    async fn recover(&self, replay: Option<ReplayProgress>) -> anyhow::Result<(RunningCopy, Option<String>)> {
        let progress = |position: Option<Lsn>, waits_for| {
            let replay = replay.map(|replay| ReplayProgress {
                position: position.map_or(replay.start, |at| at.0),
                ..replay
            });
            self.update(|copy| (copy.replay, copy.waits_for) = (replay, waits_for));
        };
        recovery::recover(&self.settings, &self.server, progress).await.map_err(|why| match &self.copy.target {
            target if target.starts_with("point:") && why.is::<recovery::EndOfArchive>() => {
                anyhow::anyhow!("the restore point {target} was not found: check its name, or name a backup from before an upgrade with --backup. The search ended because {why}")
            }
            target => why.context(format!("the copy did not reach {target}")),
        })
    }

    /// Writes one table of the copy into a file beside the data directory.
    async fn dump_table(&self, running: RunningCopy, table: (&str, Option<&str>)) -> anyhow::Result<()> {
        let dumper = Dumper { settings: &self.settings, priority: CpuPriority::NORMAL };
        let usual = || matriarch_config::backup_folder(&self.settings.paths.data_dir).join("tables");
        let folder =
            self.copy.into.as_ref().map_or_else(usual, |into| PathBuf::from(into).join("matriarch-tables"));
        let mut running = running;
        let file = tokio::select! {
            ended = &mut running => bail!("the server of the copy has exited: {}", ended?.tail()),
            file = dumper.table(&self.server.address, table, folder) => file,
        };
        self.server.stop().await?;
        let file = file?.display().to_string();
        update_state(&self.state, |state| state.table_dump = Some(file));
        Ok(())
    }

    /// Serves the copy until the time limit, and keeps up to date what `restore --accept` would take back.
    async fn serve(&self, running: RunningCopy, reached: Option<String>) -> anyhow::Result<()> {
        // The time counts from the moment at which the copy could be read first.
        let since = if self.copy.socket.is_some() { self.copy.since } else { unix_time() };
        let lifetime = MAX_LIFETIME.saturating_sub(Duration::from_secs(unix_time().saturating_sub(since)));
        let address = &self.server.address;
        let describe = async || {
            let described = before_accept::describe(&self.settings, address).await;
            described.unwrap_or_else(|error| {
                vec![format!("It is not known which roles revert to old passwords: {error:#}.")]
            })
        };
        let compared = async {
            let (user, socket, goes_back) =
                (address.login().user.clone(), Some(address.host().to_owned()), describe().await);
            tracing::info!(
                "a copy of {} can be read: psql -h {} -U {user}",
                self.copy.target,
                address.host()
            );
            self.publish(RestoredCopy { socket, user, reached, since, goes_back, ..self.copy.clone() })
                .await?;
            loop {
                tokio::time::sleep(COMPARE_INTERVAL).await;
                let goes_back = describe().await;
                self.update(|copy| copy.goes_back = goes_back);
            }
        };
        tokio::select! {
            ended = running => bail!("the server of the copy has exited: {}", ended?.tail()),
            compared = tokio::time::timeout(lifetime, compared) => compared.unwrap_or(Ok(())),
        }
    }
}

/// Commits an empty transaction, because a recovery must see a commit after its target to stop there.
/// Returns a position before that commit.
async fn commit_empty_transaction(settings: &Settings) -> anyhow::Result<Lsn> {
    let session = PostgresSession::open(&settings.local(), LONG_TIMEOUTS).await?;
    session.simple("SET synchronous_commit = local").await?;
    let end = query_value(&session, "SELECT pg_current_wal_insert_lsn(), txid_current()").await?;
    end.parse().ok().context("the answer of Postgres is not an LSN")
}
