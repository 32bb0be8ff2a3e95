//! Compares the files of this member with those of the others: the cheap part at the start of a round, and the pages
//! during a scan.

use std::time::Duration;

use matriarch_dcs::Moment;
use matriarch_postgres::data_files::FileFormat;
use matriarch_postgres::page_scan::PageRun;
use matriarch_postgres::run_blocking;

use super::peers::{
    OwnServer, Peer, {self},
};
use super::poll::{
    LostData, {self},
};
use super::suspect::Suspect;
use super::{search, update};
use crate::jobs::JobContext;

/// How long the search waits for the restart point of a standby. Its commit log is written first.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause before the members are tried again, while statements wait for the result.
const QUICK_RETRY: Duration = Duration::from_millis(100);
/// A data directory with at most so many files and bytes is read whole before its statements run.
const SMALL_FILES: u64 = 5000;
const SMALL_SIZE: u64 = 256 << 20;

/// The sessions of one round.
#[derive(Debug)]
pub(super) struct Comparison {
    pub own: OwnServer,
    /// At least one.
    pub peers: Vec<Peer>,
    /// What the scan has noticed.
    suspects: Vec<Suspect>,
}

impl Comparison {
    /// Returns `None` if there is no member to compare with.
    pub(super) async fn open(context: &JobContext) -> Option<Self> {
        peers::running(&context.view, &context.settings.node.name).next()?;
        let own = OwnServer::open(context).await;
        let own = own.inspect_err(|error| tracing::debug!("the files are not compared: {error:#}")).ok()?;
        let (peers, is_refused) = peers::open(context, &own).await;
        update(context, |record| record.comparison.is_refused = is_refused);
        (!peers.is_empty()).then_some(Self { own, peers, suspects: Vec::new() })
    }

    /// Runs the cheap part, and notes its result. Returns true if the data directory is small.
    async fn files(&mut self, context: &JobContext) -> anyhow::Result<bool> {
        let Self { own, peers, .. } = self;
        let Some(first) = peers.first_mut().filter(|first| first.format.is_known) else { return Ok(false) };
        first.settle(own, SETTLE_TIMEOUT).await;
        let found = search::in_files(&context.settings.paths.data_dir, own, &first.session).await?;
        let mut suspects = found.suspects;
        if suspects.iter().any(Suspect::is_prepared_transaction)
            && FileFormat::read(&first.session).await?.redo > own.control.redo
        {
            super::copies::settle(context).await?;
            own.refresh(context).await?;
        }
        suspects.extend(context.pages.borrow().lost.iter().flat_map(|lost| lost.suspects.clone()));
        suspects.sort();
        suspects.dedup();
        let lost = poll::judge(context, own, peers, suspects).await?;
        note(context, lost);
        Ok(found.files <= SMALL_FILES && found.size <= SMALL_SIZE)
    }

    /// Takes a new checkpoint into account.
    ///
    /// # Errors
    /// If the local server does not answer.
    pub(super) async fn refresh(&mut self, context: &JobContext) -> anyhow::Result<()> {
        self.own.refresh(context).await?;
        if let Some(first) = self.peers.first_mut() {
            first.settle(&self.own, poll::SETTLE_TIMEOUT).await;
        }
        Ok(())
    }

    /// Looks for lost writes in pages that the scan has read. A slow scan spares the cache of the leader.
    pub(super) async fn pages(&mut self, context: &JobContext, runs: Vec<PageRun>, is_slow: bool) {
        let (data_dir, redo) = (context.settings.paths.data_dir.clone(), self.own.control.redo);
        let peer = if is_slow { self.peers.last() } else { self.peers.first() };
        // Without checksums, a page can change without a new LSN.
        if let Some(peer) = peer.filter(|peer| peer.session.is_usable() && self.own.control.checksums) {
            match search::old_pages(&runs, redo, &peer.session).await {
                Ok(old) => self.suspects.extend(old),
                Err(error) => tracing::debug!("the pages of {} cannot be read: {error:#}", peer.name),
            }
        }
        let maps = run_blocking(move || Ok(search::wrong_maps(&data_dir, &runs, redo)));
        self.suspects.extend(maps.await.unwrap_or_default());
    }

    /// Judges what [`Self::pages`] has noticed.
    ///
    /// # Errors
    /// If the result is unknown.
    pub(super) async fn judge_pages(&mut self, context: &JobContext) -> anyhow::Result<()> {
        let suspects = std::mem::take(&mut self.suspects);
        if context.pages.borrow().lost.as_ref().is_none_or(|lost| !lost.is_proven)
            && let Some(lost) = poll::judge(context, &mut self.own, &mut self.peers, suspects).await?
        {
            note(context, Some(lost));
        }
        Ok(())
    }
}

fn note(context: &JobContext, lost: Option<LostData>) {
    context.pages.send_if_modified(|record| record.note_lost_data(lost));
}

/// Runs the cheap part. If its result is unknown, it is tried again later.
pub(super) async fn run(context: &JobContext, comparison: Option<&mut Comparison>) {
    let began = Moment::now();
    let result = match comparison {
        Some(comparison) => comparison.files(context).await,
        None => Err(anyhow::anyhow!("no other member answers")),
    };
    let is_small = match result {
        Ok(is_small) => is_small,
        Err(error) => {
            tracing::debug!("the files were not compared: {error:#}");
            update(context, |record| record.comparison.postpone());
            return tokio::time::sleep(QUICK_RETRY).await;
        }
    };
    let took = Moment::now().since(began);
    context.pages.send_modify(|record| {
        if record.comparison.is_after_boot {
            tracing::info!(
                "the files were compared with those of the other members in {} ms",
                took.as_millis()
            );
            let may_scan = !context.settings.postgres.matriarch.verify_interval.is_zero();
            record.scan_after_boot(is_small, may_scan);
        }
        record.progress_at = Moment::now();
        record.comparison.finish(took, record.lost.is_some());
    });
}
