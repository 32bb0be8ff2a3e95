//! Asks a second member about pages that the source may have lost. Otherwise a catch-up would spread the damage, and
//! could destroy the last good copy.

use std::time::Duration;

use anyhow::ensure;
use matriarch_dcs::{Lsn, Moment};
use matriarch_page::PageState;
use matriarch_postgres::PostgresSession;
use matriarch_postgres::base_backup::applied_position;
use matriarch_postgres::data_files::{
    FileFormat, {self},
};
use matriarch_postgres::page_scan::PageId;

/// How long the second member gets to reach the position of the source, and for a restart point.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What the second member has of a page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SecondOpinion {
    /// A version from before the backup. The source should have it too.
    Rows(Vec<u8>),
    /// No page, an empty one, or one that the WAL of the backup has.
    NoOldRows,
    /// There is no second member, or its page is damaged too.
    Unknown,
}

/// The second member, while it answers.
#[derive(Debug)]
pub(super) struct SecondSource<'a> {
    pub session: Option<&'a PostgresSession>,
    pub source: &'a PostgresSession,
    /// The start of the backup.
    pub start: Lsn,
    pub has_checksums: bool,
}

impl SecondSource<'_> {
    /// Returns one opinion for each of these pages, which were just read from the source.
    pub(super) async fn ask(&mut self, pages: &[PageId]) -> Vec<SecondOpinion> {
        if let Some(session) = self.session
            && !pages.is_empty()
        {
            match self.read(session, pages).await {
                Ok(opinions) => return opinions,
                Err(error) => {
                    tracing::info!(
                        "the catch-up continues without a second member to compare with: {error:#}"
                    );
                    self.session = None;
                }
            }
        }
        vec![SecondOpinion::Unknown; pages.len()]
    }

    async fn read(&self, session: &PostgresSession, pages: &[PageId]) -> anyhow::Result<Vec<SecondOpinion>> {
        ensure!(session.system_id() == self.source.system_id(), "it belongs to another cluster");
        // It must have replayed what has cut off or dropped a page on the source.
        let (position, end) = (applied_position(self.source).await?, Moment::now() + TIMEOUT);
        while applied_position(session).await? < position {
            ensure!(Moment::now() < end, "it lags");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if FileFormat::read(session).await?.redo < self.start {
            session.checkpoint(TIMEOUT).await?;
            ensure!(FileFormat::read(session).await?.redo >= self.start, "its files are too old");
        }
        let pieces: Vec<_> = pages.iter().map(PageId::piece).collect();
        let contents = data_files::read(session, &pieces.iter().collect::<Vec<_>>()).await?;
        let judge = |(page, content): (&PageId, Option<Vec<u8>>)| {
            let Some(content) = content.filter(|content| !content.is_empty()) else {
                return SecondOpinion::NoOldRows;
            };
            match page.check(&content, self.has_checksums) {
                PageState::Valid(version) if (1..self.start.0).contains(&version.lsn) => {
                    SecondOpinion::Rows(content)
                }
                PageState::Valid(_) | PageState::Empty => SecondOpinion::NoOldRows,
                PageState::Invalid => SecondOpinion::Unknown,
            }
        };
        Ok(pages.iter().zip(contents).map(judge).collect())
    }
}
