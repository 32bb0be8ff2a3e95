//! Reads the timeline history of the leader from its server. Builds the `history` key from the
//! local history file.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use matriarch_api::wall_clock;
use matriarch_config::NodeName;
use matriarch_core::{LeaderHistory, RemovedWal};
use matriarch_data_dir::recovery_wal;
use matriarch_dcs::{ClusterView, Epoch, HistoryRow, Lsn, Moment, Timeline};
use matriarch_member::log::RateLimit;
use matriarch_member::settings::Settings;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::{ConnectTarget, Paths, controldata, data_files, replication, run_blocking};
use tokio::task::JoinSet;

use crate::instance::Instance;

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
    /// The WAL to look for, with `matriarch.catch_up` or while Postgres starts.
    pub wal: Option<NeededWal>,
}

/// The WAL that this server needs next.
#[derive(Debug, Clone)]
pub struct NeededWal {
    /// Its start.
    pub from: WalStart,
    /// The other standbys that stream.
    pub standbys: Vec<(NodeName, ConnectTarget)>,
}

/// Where the needed WAL begins.
#[derive(Debug, Clone)]
pub enum WalStart {
    /// At this position.
    At(Lsn),
    /// After the WAL in this data directory. A server that is not consistent cannot be asked.
    AfterLocal(Box<Paths>),
}

impl WalStart {
    async fn position(self) -> Option<Lsn> {
        match self {
            Self::At(position) => Some(position),
            Self::AfterLocal(paths) => {
                let control = controldata::read(&paths).await.ok()?;
                run_blocking(move || recovery_wal::needed_from(&paths, &control)).await.ok()
            }
        }
    }
}

impl NeededWal {
    /// Returns what to look for on `leader`. `None` if no decision depends on it.
    pub fn of(
        instance: &Instance,
        settings: &Settings,
        view: &ClusterView,
        leader: &NodeName,
    ) -> Option<Self> {
        let from = match (instance.known_status(), instance.postmaster()) {
            (None, Some(_)) => {
                return Some(Self {
                    from: WalStart::AfterLocal(Box::new(settings.paths.clone())),
                    standbys: Vec::new(),
                });
            }
            _ if !settings.postgres.matriarch.catch_up => return None,
            (Some(status), Some(_)) => status.position(),
            (_, None) => instance.disk().last_result()?.head?.checkpoint,
        };
        let standbys = view.members.iter().filter(|(name, member)| {
            *name != leader && **name != settings.node.name && member.is_streaming()
        });
        let standbys = standbys.filter_map(|(name, member)| {
            let (host, port) = member.postgres_address()?;
            Some((name.clone(), settings.remote(&host, port)))
        });
        Some(Self { from: WalStart::At(from), standbys: standbys.collect() })
    }

    /// Returns `None` if the leader has it, or does not tell.
    async fn find(&self, leader: &PostgresSession) -> Option<RemovedWal> {
        let from = self.from.clone().position().await?;
        let until = data_files::oldest_wal(leader).await.ok().filter(|oldest| from < *oldest)?;
        for (name, server) in &self.standbys {
            let Ok(session) = PostgresSession::open(server, SessionTimeouts::default()).await else {
                continue;
            };
            if data_files::oldest_wal(&session).await.is_ok_and(|oldest| oldest <= from) {
                return Some(RemovedWal { from, until, kept_by: Some(name.clone()) });
            }
        }
        Some(RemovedWal { from, until, kept_by: None })
    }
}

/// The current read of a history.
#[derive(Debug, Default)]
pub struct HistoryReader {
    reading: JoinSet<anyhow::Result<LeaderHistory>>,
    log_limit: RateLimit,
    /// Why the last read failed.
    pub error: Option<String>,
}

impl HistoryReader {
    /// Starts a read and cancels the previous one.
    pub fn begin(&mut self, request: HistoryRequest) {
        self.reading.abort_all();
        self.reading.spawn(async move {
            let read = tokio::time::timeout(TIMEOUT, read(&request)).await;
            read.unwrap_or_else(|_| Err(anyhow::anyhow!("it did not answer within {TIMEOUT:?}")))
                .with_context(|| format!("reading the timeline history of {}", request.member))
        });
    }

    /// Returns the history, or `None` if the read failed. Pends while there is no read.
    pub async fn next(&mut self) -> Option<LeaderHistory> {
        loop {
            match self.reading.join_next().await {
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
    let is_complete = (1..timeline.0).eq(past.iter().map(|row| row.timeline.0));
    let passed = past.iter().filter(|row| !row.reason.starts_with(LEFT_OUT));
    is_complete.then(|| LeaderHistory {
        member: member.clone(),
        epoch,
        timeline,
        switches: passed.map(|row| (row.timeline, row.lsn)).collect(),
        settled: record.takes_writes() && !record.checkpoint_pending,
        removed_wal: None,
    })
}

async fn read(request: &HistoryRequest) -> anyhow::Result<LeaderHistory> {
    let session = match (
        PostgresSession::open(&request.target, SessionTimeouts::default()).await,
        &request.recorded,
    ) {
        (Err(error), Some(recorded)) if error.refused_login().is_some() => {
            tracing::warn!(
                "the history of {} is taken from the store; pg_rewind and matriarchctl reinit need this login, which pg_hba.conf \
                 of every member should allow: {error}",
                request.member
            );
            return Ok(recorded.clone());
        }
        (session, _) => session?,
    };
    let leader_history = replication::timeline_history(&session).await?;
    Ok(LeaderHistory {
        member: request.member.clone(),
        epoch: request.epoch,
        timeline: leader_history.timeline,
        switches: leader_history.switches.iter().map(|switch| (switch.timeline, switch.at)).collect(),
        settled: leader_history.settled,
        removed_wal: match &request.wal {
            Some(wal) => wal.find(&session).await,
            None => None,
        },
    })
}

/// The history of the local server. It is read once for each running server and timeline, so that the
/// main loop does not wait for a disk that hangs (F108).
#[derive(Debug, Default)]
pub struct LocalHistory {
    /// The process ID of the postmaster and the timeline for which it was read.
    read_for: Option<(u32, Timeline)>,
    switches: Vec<(Timeline, Lsn)>,
}

impl LocalHistory {
    /// Returns the past timelines with their ends. Empty if unknown. Without a `postmaster`, the file is
    /// read each time, because a rewind or a new copy can replace it.
    pub fn switches(
        &mut self,
        wal: &Path,
        postmaster: Option<u32>,
        timeline: Timeline,
    ) -> Vec<(Timeline, Lsn)> {
        let server = postmaster.map(|pid| (pid, timeline));
        if timeline.0 <= 1 {
            *self = Self::default();
        } else if server.is_none() || server != self.read_for || self.switches.is_empty() {
            // Ignore a file that cannot be read.
            let read = replication::local_history(wal, timeline).ok().flatten().unwrap_or_default();
            self.switches = read.iter().map(|switch| (switch.timeline, switch.at)).collect();
            self.read_for = server;
        }
        self.switches.clone()
    }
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
            // Append the cause in a row of a skipped timeline, because readers check how its reason starts.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_is_read_once_for_each_server() {
        let wal = tempfile::tempdir().unwrap();
        let write = |lsn: u64| {
            std::fs::write(wal.path().join("00000002.history"), format!("1\t0/{lsn}\tpromoted\n")).unwrap();
        };
        let mut history = LocalHistory::default();
        let mut end = |pid| history.switches(wal.path(), pid, Timeline(2)).first().map(|(_, end)| end.0);
        assert_eq!(end(Some(7)), None);
        write(1);
        assert_eq!(end(Some(7)), Some(1), "a missing file is looked for again");
        write(2);
        assert_eq!([end(Some(7)), end(Some(8)), end(None)], [Some(1), Some(2), Some(2)]);
        write(3);
        assert_eq!(end(None), Some(3));
    }
}
