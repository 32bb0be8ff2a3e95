//! Looks for good copies of pages on the other members (docs/src/design.md#damage).

use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_config::NodeName;
use matriarch_dcs::{Lsn, Member, Moment, SystemId, Timeline};
use matriarch_page::{PAGE_SIZE, PageState};
use matriarch_postgres::ConnectTarget;
use matriarch_postgres::data_files::{
    FileFormat, {self},
};
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};

use super::PageId;
use crate::jobs::JobContext;

/// Time limits for reading pages.
const TIMEOUTS: SessionTimeouts =
    SessionTimeouts { deadline: Duration::from_secs(10), statement_timeout: Duration::from_secs(10) };
/// Time limit for a checkpoint.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a standby gets to replay the checkpoint of the leader.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10);
const REPLAY_POLL: Duration = Duration::from_millis(50);

/// What the local files are.
#[derive(Debug, Clone, Copy)]
pub struct OwnFiles {
    /// The cluster.
    pub system_id: SystemId,
    /// True if the pages have checksums.
    pub has_checksums: bool,
    /// The REDO location of the last checkpoint or restart point.
    pub redo: Lsn,
    /// The timeline of that checkpoint.
    pub timeline: Timeline,
}

/// What the other members have of one page, from the least to the most useful.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PageCopy {
    /// None of them has answered.
    Unknown,
    /// Nothing valid.
    Missing,
    /// A version that recovery has not reached here. It would give wrong answers until then.
    TooNew,
    /// A version that may be outdated, because the files of that member are older than the local ones.
    Unsettled,
    /// The version that the local file should have.
    Good(Vec<u8>),
}

/// The members whose files are on the history of the cluster.
pub fn members(context: &JobContext) -> impl Iterator<Item = (&NodeName, &Member)> {
    let leader = context.view.leader.as_ref().map(|key| &key.name);
    context.view.members.iter().filter(move |(name, member)| Some(*name) == leader || member.is_streaming())
}

/// Opens a session of the superuser on a member.
pub async fn connect(
    context: &JobContext,
    name: &NodeName,
    member: &Member,
) -> anyhow::Result<PostgresSession> {
    let settings = &context.settings;
    let server = match member.postgres_address() {
        _ if *name == settings.node.name => settings.local(),
        Some((host, port)) => settings.remote_superuser(&host, port),
        None => anyhow::bail!("it has published no address"),
    };
    open(server).await
}

/// Opens a session for reading files.
pub(super) async fn open(server: ConnectTarget) -> anyhow::Result<PostgresSession> {
    let session = PostgresSession::open(&server, TIMEOUTS).await?;
    session.simple("SET search_path = pg_catalog, pg_temp; SET jit = off").await?;
    Ok(session)
}

/// Returns the best copy of each page. With `may_flush`, a standby whose files
/// are too old is asked for a restart point.
pub async fn find(context: &JobContext, own: OwnFiles, pages: &[PageId], may_flush: bool) -> Vec<PageCopy> {
    let mut best = vec![(PageCopy::Unknown, 0); pages.len()];
    for (name, member) in members(context).filter(|(name, _)| **name != context.settings.node.name) {
        let read = async { read(&connect(context, name, member).await?, own, pages, may_flush).await };
        let (is_settled, contents) = match read.await {
            Ok(read) => read,
            Err(error) => {
                tracing::info!("the pages of {name} cannot be read: {error:#}");
                continue;
            }
        };
        for ((page, content), (best, empty)) in pages.iter().zip(contents).zip(&mut best) {
            if *best == PageCopy::Unknown {
                *best = PageCopy::Missing;
            }
            let Some(content) = content else { continue };
            let copy = match page.check(&content, own.has_checksums) {
                PageState::Valid(version) if version.lsn >= own.redo.0 => PageCopy::TooNew,
                PageState::Valid(version) if version.lsn > 0 && is_settled => PageCopy::Good(content),
                PageState::Valid(version) if version.lsn > 0 => PageCopy::Unsettled,
                PageState::Empty if is_settled => {
                    *empty += 1;
                    continue;
                }
                _ => continue,
            };
            if copy > *best {
                *best = copy;
            }
        }
    }
    // One member may have lost its page too. Two have not lost the same one.
    let judge = |(page, (best, empty)): (&PageId, _)| match best {
        _ if page.is_of_map() => PageCopy::Good(vec![0; PAGE_SIZE]),
        PageCopy::Missing if empty >= 2 => PageCopy::Good(vec![0; PAGE_SIZE]),
        best => best,
    };
    pages.iter().zip(best).map(judge).collect()
}

/// Reads the pages from one member. The flag is true if its files have each change before the local REDO location.
async fn read(
    session: &PostgresSession,
    own: OwnFiles,
    pages: &[PageId],
    may_flush: bool,
) -> anyhow::Result<(bool, Vec<Option<Vec<u8>>>)> {
    ensure!(session.system_id() == own.system_id, "it belongs to another cluster");
    let mut format = FileFormat::read(session).await?;
    if may_flush && format.redo < own.redo {
        session.checkpoint(TIMEOUTS.deadline).await?;
        format = FileFormat::read(session).await?;
    }
    let pieces: Vec<_> = pages.iter().map(PageId::piece).collect();
    let contents = data_files::read(session, &pieces.iter().collect::<Vec<_>>()).await?;
    Ok((format.timeline == own.timeline && format.redo >= own.redo, contents))
}

/// Makes the leader and this member write their buffers to their files. A standby does that only after it has replayed
/// a checkpoint of the leader. Until then, a page in its file can be empty or torn although its buffer is good.
///
/// # Errors
/// If there is no leader, or one of the two does not answer.
pub(super) async fn settle(context: &JobContext) -> anyhow::Result<()> {
    let (view, me) = (&context.view, &context.settings.node.name);
    let (name, member) = view.leader.as_ref().zip(view.leader_member()).context("there is no leader")?;
    let leader = connect(context, &name.name, member).await?;
    leader.checkpoint(CHECKPOINT_TIMEOUT).await?;
    let checkpoint = leader.simple("SELECT checkpoint_lsn FROM pg_control_checkpoint()").await?;
    let checkpoint: Lsn = checkpoint.into_iter().flatten().flatten().next().unwrap_or_default().parse()?;
    let has_replayed = format!("SELECT 1 WHERE pg_last_wal_replay_lsn() > '{checkpoint}'");
    let end = Moment::now() + REPLAY_TIMEOUT;
    // The record of this member may not say yet that it streams.
    let standbys =
        view.members.iter().filter(|(other, it)| **other != name.name && (*other == me || it.is_streaming()));
    for (standby, member) in standbys {
        let Ok(session) = connect(context, standby, member).await else { continue };
        while Moment::now() < end && session.simple(&has_replayed).await.is_ok_and(|rows| rows.is_empty()) {
            tokio::time::sleep(REPLAY_POLL).await;
        }
        if standby == me {
            session.checkpoint(CHECKPOINT_TIMEOUT).await?;
        }
    }
    Ok(())
}
