//! Restores the cluster up to a point in time into a directory of its own, and starts a read-only
//! server there. So people can copy a dropped table back, while the cluster serves its clients.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use matriarch_api::backups::RestoredCopy;
use matriarch_api::wall_clock::unix_time;
use matriarch_config::BackupConfig;
use matriarch_dcs::Lsn;
use matriarch_postgres::query::PostgresSession;
use matriarch_postgres::{files, run_blocking};
use tokio::sync::{oneshot, watch};

use super::archiver::{LONG_TIMEOUTS, query_value};
use super::repository::Repositories;
use super::scratch::{self, ScratchServer, SourceCluster};
use super::target::{RecoveryTarget, RestorePlan};
use super::tool::{BackupTool, CpuPriority};
use super::{SharedBackups, update_state};
use crate::jobs::point_in_time::{copy_directory as usual_place, note_file};
use crate::settings::Settings;

/// How long the server runs, at most. Then the copy is removed.
const MAX_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// Port in the name of the socket.
const PORT: u16 = 5432;

/// The channel that says when the server of the copy has stopped, so that another part of the daemon
/// can take the copy.
pub(super) type CopyStopped = watch::Sender<bool>;

/// A restore that an operator has asked for.
pub(super) struct CopyOrder {
    pub backup: BackupConfig,
    pub plan: RestorePlan,
    pub source: SourceCluster,
    /// If an earlier copy gets another target: says when its server has stopped.
    pub earlier: Option<watch::Receiver<bool>>,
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
            None => usual_place(&settings).data_dir,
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
        Some(Self::new(settings, state, copy))
    }

    /// Restores the copy, serves it until `end` or the time limit, and removes it.
    pub(super) async fn run(self, order: CopyOrder, end: oneshot::Receiver<CopyStopped>) {
        if order.earlier.is_none()
            && let Err(error) = self.begin(&order).await
        {
            // The directory may contain other files, so nothing is removed.
            return self.show_end(Err(error), false);
        }
        let served = async {
            self.restore(order).await?;
            self.serve().await
        };
        if let Some(ended) = self.serve_until_end(served, end).await {
            self.remove(ended).await;
        }
    }

    /// Serves the copy until it ends. Returns `None` if its server was stopped and its files must stay.
    async fn serve_until_end(
        &self,
        served: impl Future<Output = anyhow::Result<()>>,
        end: oneshot::Receiver<CopyStopped>,
    ) -> Option<anyhow::Result<()>> {
        tokio::pin!(served);
        tokio::select! {
            served = &mut served => Some(served),
            notify = end => {
                // `served` still holds the server, which is killed if this does not stop it.
                let stopped = self.server.stop().await;
                if let (Ok(notify), Ok(())) = (notify, &stopped) {
                    notify.send_replace(true);
                    return None;
                }
                Some(stopped)
            }
        }
    }

    /// Serves the copy that an earlier daemon has left. If it was not complete, only lists it.
    pub(super) async fn take_over(
        settings: Arc<Settings>,
        state: SharedBackups,
        end: oneshot::Receiver<CopyStopped>,
    ) {
        let Some(existing) = Self::existing_copy(settings, state).await else { return };
        let show_problem = |problem: String| {
            let problem = format!("{problem}: run matriarchctl backup discard");
            let copy = RestoredCopy { problem, is_left: true, socket: None, ..existing.copy.clone() };
            update_state(&existing.state, |state| state.copy = Some(copy));
        };
        if existing.copy.socket.is_none() {
            return show_problem("the daemon ended before this copy was complete".to_owned());
        }
        update_state(&existing.state, |state| {
            state.copy = Some(RestoredCopy { socket: None, ..existing.copy.clone() });
        });
        let served = async {
            // The server may have outlived its daemon.
            existing.server.stop().await?;
            existing.serve().await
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

    /// Checks the repository and the free space, and creates the directory.
    async fn begin(&self, order: &CopyOrder) -> anyhow::Result<()> {
        let settings = &self.settings;
        let tool = BackupTool::prepare(settings, &order.backup).await?;
        // The catalogue that the plan has used can be a minute old.
        let no_record: anyhow::Result<Repositories> = Err(anyhow::anyhow!("a restore creates no repository"));
        let backups = tool.catalog(&no_record, order.source.system_id).await?;
        let label = &order.plan.backup.label;
        ensure!(backups.iter().any(|entry| entry.label == *label), "the backup {label} is gone: try again");
        self.server.check_space(settings, scratch::expected_size(settings, &order.plan).await).await?;
        if self.copy.into.is_none() {
            // A daemon may have ended before it wrote its note.
            self.server.remove().await?;
        }
        self.server.create(settings).await
    }

    /// Restores the files, and writes the settings of the copy.
    async fn restore(&self, order: CopyOrder) -> anyhow::Result<()> {
        let CopyOrder { backup, mut plan, source, earlier } = order;
        self.publish(self.copy.clone()).await?;
        let tool = BackupTool::prepare(&self.settings, &backup).await?;
        if let Some(mut stopped) = earlier {
            // The wait for the server has its own time limit.
            stopped.wait_for(|stopped| *stopped).await.context("the earlier copy did not stop")?;
            if !tool.reuses_files() {
                self.server.remove().await?;
                self.server.create(&self.settings).await?;
            }
        }
        match (commit_empty_transaction(&self.settings).await, &plan.target) {
            (Ok(end), RecoveryTarget::Lsn(lsn)) if *lsn > end => {
                bail!("{lsn} is in the future: the latest LSN that works is {end}")
            }
            // Without a target, the recovery would end at a missing segment and not say so.
            (Ok(end), RecoveryTarget::Latest) => plan.target = RecoveryTarget::Lsn(end),
            (Ok(_), _) => {}
            (Err(error), _) => tracing::warn!("the newest WAL may be missing in the copy: {error:#}"),
        }
        let progress = |percent| {
            update_state(&self.state, |state| {
                state.copy.iter_mut().for_each(|copy| copy.percent = Some(percent));
            });
        };
        let command = scratch::restore_command(&self.settings, &backup);
        let (archived, restored) =
            tokio::join!(tool.check(), self.server.restore((&tool, command), &plan, source, progress));
        if let Err(error) = archived {
            tracing::warn!("the newest WAL is not in the archive: {error:#}");
        }
        restored
    }

    /// Runs the server of the copy until the time limit.
    async fn serve(&self) -> anyhow::Result<()> {
        // The time counts from the moment at which the copy could be read first.
        let since = if self.copy.socket.is_some() { self.copy.since } else { unix_time() };
        let server = self
            .server
            .run(MAX_LIFETIME.saturating_sub(Duration::from_secs(unix_time().saturating_sub(since))));
        tokio::pin!(server);
        let address = &self.server.address;
        tokio::select! {
            ended = &mut server => {
                let (target, why) = (&self.copy.target, self.server.why_ended(&ended?.errors()).await);
                if target.starts_with("point:") && why.starts_with(scratch::END_OF_ARCHIVE) {
                    bail!("the restore point {target} was not found: check its name. The search has ended, because {why}")
                }
                bail!("the copy did not reach {target}: {why}")
            }
            reached = self.server.wait_for_target() => {
                let (user, copy) = (address.login.user.clone(), self.copy.clone());
                tracing::info!("a copy of {} can be read: psql -h {} -U {user}", copy.target, address.host);
                let (socket, reached) = (Some(address.host.clone()), reached.or(copy.reached));
                self.publish(RestoredCopy { socket, user, reached, since, ..copy }).await?;
            }
        }
        match server.await {
            Ok(ended) => bail!("the server of the copy has ended: {}", ended.tail()),
            // The time is over.
            Err(_) => Ok(()),
        }
    }
}

/// Commits an empty transaction, because a recovery must see a commit after its target to stop there.
/// Returns a position before that commit.
async fn commit_empty_transaction(settings: &Settings) -> anyhow::Result<Lsn> {
    let session = PostgresSession::open(&settings.local(), LONG_TIMEOUTS).await?;
    session.simple("SET synchronous_commit = local").await?;
    let end = query_value(&session, "SELECT pg_current_wal_insert_lsn(), txid_current()").await?;
    end.parse().ok().context("the answer of Postgres is no LSN")
}
