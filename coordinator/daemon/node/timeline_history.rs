//! Reads the timeline history of the leader from its server. Builds the `history` key from the
//! local history file.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use api::wall_clock;
use config::NodeName;
use coordinator::LeaderHistory;
use dcs::{ClusterView, Epoch, HistoryRow, Lsn, Moment, Timeline};
use tokio::task::JoinSet;

use crate::log::RateLimit;
use crate::postgres::query::{PostgresSession, SessionTimeouts};
use crate::postgres::{ConnectTarget, Paths, replication};

/// Start of the reason in rows of timelines that the leader has skipped.
const LEFT_OUT: &str = "left out";

/// Timeout for reading the leader's history.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The leader whose history is to be read.
pub struct HistoryRequest {
    /// Name of the leader.
    pub member: NodeName,
    /// Its epoch.
    pub epoch: Epoch,
    /// Its server, with the rewind user or the superuser.
    pub target: ConnectTarget,
    /// History from the store, used if the server allows only replication connections.
    pub recorded: Option<LeaderHistory>,
}

/// The current read of a history.
#[derive(Debug, Default)]
pub struct HistoryReader {
    under_way: JoinSet<anyhow::Result<LeaderHistory>>,
    log_limit: RateLimit,
    /// Why the last read failed.
    pub error: Option<String>,
}

impl HistoryReader {
    /// Starts a read and cancels the previous one.
    pub fn begin(&mut self, question: HistoryRequest) {
        self.under_way.abort_all();
        self.under_way.spawn(async move {
            let read = tokio::time::timeout(TIMEOUT, read(&question)).await;
            read.unwrap_or_else(|_| Err(anyhow::anyhow!("it did not answer within {TIMEOUT:?}")))
                .with_context(|| format!("reading the timeline history of {}", question.member))
        });
    }

    /// Returns the history, or `None` if the read failed. Pends while there is no read.
    pub async fn next(&mut self) -> Option<LeaderHistory> {
        loop {
            match self.under_way.join_next().await {
                Some(Ok(Ok(history))) => {
                    self.error = None;
                    return Some(history);
                }
                Some(Ok(Err(error))) => {
                    let why = format!("{error:#}");
                    if self.log_limit.allows_rarely(&why, Moment::now()) {
                        tracing::warn!("{why}");
                    }
                    self.error = Some(why);
                    return None;
                }
                Some(Err(_)) => {}
                None => std::future::pending().await,
            }
        }
    }
}

/// The history of a leader from the store, if it is complete.
pub fn recorded(view: &ClusterView, member: &NodeName) -> Option<LeaderHistory> {
    let (epoch, record) = (view.leader.as_ref()?.epoch, view.members.get(member)?);
    let timeline = record.wal.timeline?;
    let rows = view.history.as_deref().unwrap_or_default();
    let past: Vec<_> = rows.iter().filter(|row| row.timeline < timeline).collect();
    let is_whole = (1..timeline.0).eq(past.iter().map(|row| row.timeline.0));
    let passed = past.iter().filter(|row| !row.reason.starts_with(LEFT_OUT));
    is_whole.then(|| LeaderHistory {
        member: member.clone(),
        epoch,
        timeline,
        switches: passed.map(|row| (row.timeline, row.lsn)).collect(),
        settled: record.takes_writes() && !record.checkpoint_pending,
    })
}

async fn read(question: &HistoryRequest) -> anyhow::Result<LeaderHistory> {
    let session = match (
        PostgresSession::open(&question.target, SessionTimeouts::default()).await,
        &question.recorded,
    ) {
        (Err(error), Some(recorded)) if error.refused_login().is_some() => {
            tracing::warn!(
                "the history of {} is taken from the store; pg_rewind and matriarchctl reinit need this login, which pg_hba.conf \
                 of every member should allow: {error}",
                question.member
            );
            return Ok(recorded.clone());
        }
        (session, _) => session?,
    };
    let leader_history = replication::timeline_history(&session).await?;
    Ok(LeaderHistory {
        member: question.member.clone(),
        epoch: question.epoch,
        timeline: leader_history.timeline,
        switches: leader_history.switches.iter().map(|switch| (switch.timeline, switch.at)).collect(),
        settled: leader_history.settled,
    })
}

/// The past timelines of the local server with their ends. Empty if unknown.
pub fn switches(paths: &Paths, timeline: Timeline) -> Vec<(Timeline, Lsn)> {
    if timeline.0 <= 1 {
        return Vec::new();
    }
    // Ignore a file that cannot be read.
    let switches = replication::local_history(&paths.wal(), timeline).ok().flatten().unwrap_or_default();
    switches.iter().map(|switch| (switch.timeline, switch.at)).collect()
}

/// Builds the `history` key for a leader on `timeline` from the local history file. Known times,
/// names and reasons are kept. A new last row gets the name of this node (as in Patroni), and `cause`
/// before the reason that Postgres wrote.
pub fn history_rows(
    paths: &Paths,
    timeline: Timeline,
    known: &[HistoryRow],
    me: &str,
    cause: Option<&str>,
    keep: usize,
) -> anyhow::Result<Vec<HistoryRow>> {
    if timeline.0 <= 1 {
        return Ok(Vec::new());
    }
    let switches = replication::local_history(&paths.wal(), timeline)?
        .with_context(|| format!("there is no history file of timeline {timeline}"))?;
    let mut rows: Vec<HistoryRow> = switches
        .into_iter()
        .map(|switch| HistoryRow {
            timeline: switch.timeline,
            lsn: switch.at,
            reason: switch.reason,
            timestamp: None,
            leader: None,
        })
        .collect();
    // Readers calculate the current timeline as last row + 1. If the promotion skipped numbers, add
    // a row for the number before the current one.
    let before = Timeline(timeline.0 - 1);
    if let Some(lsn) = rows.last().filter(|row| row.timeline < before).map(|row| row.lsn) {
        let reason = format!("{LEFT_OUT}: another server may have made this timeline");
        rows.push(HistoryRow { timeline: before, lsn, reason, timestamp: None, leader: None });
    }
    let last = rows.len().saturating_sub(1);
    for (at, row) in rows.iter_mut().enumerate() {
        let before = known.iter().find(|old| old.timeline == row.timeline && old.lsn == row.lsn);
        if let Some(before) = before {
            row.reason.clone_from(&before.reason);
            row.timestamp.clone_from(&before.timestamp);
            row.leader.clone_from(&before.leader);
        }
        if at == last && row.leader.is_none() {
            row.timestamp =
                Some(modified(&paths.data_dir.join(format!("pg_wal/{:08X}.history", timeline.0))));
            row.leader = Some(me.to_owned());
            // Only the end of the reason is free in a row that was left out: readers know it by its start.
            row.reason = match cause {
                Some(cause) if row.reason.starts_with(LEFT_OUT) => format!("{}; {cause}", row.reason),
                Some(cause) => format!("{cause}; {}", row.reason),
                None => std::mem::take(&mut row.reason),
            };
        }
    }
    if keep > 0 && rows.len() > keep {
        rows.drain(..rows.len() - keep);
    }
    Ok(rows)
}

fn modified(file: &Path) -> String {
    let time = std::fs::metadata(file).and_then(|meta| meta.modified()).ok();
    let time = time.and_then(|time| time.try_into().ok()).unwrap_or_else(wall_clock::now);
    wall_clock::iso(time)
}
