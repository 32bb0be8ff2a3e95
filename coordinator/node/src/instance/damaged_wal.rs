//! Keeps a standby with damaged WAL from a promotion. Postgres reports and confirms WAL without checking it, and a
//! promotion ends at the first invalid record, without an error (docs/src/design.md#last-wal).

use std::fmt::Display;
use std::time::Duration;

use matriarch_config::SynchronousMode;
use matriarch_dcs::{Lsn, Moment, Timeline};
use matriarch_member::settings::Settings;
use matriarch_postgres::last_wal::WalFiles;
use matriarch_postgres::status_query::ServerStatus;
use matriarch_postgres::{Paths, PostgresSession, controldata, waldump};

use crate::instance::Instance;

/// Replay usually reaches the end within this time. That is cheaper than `pg_waldump`, and the promotion needs it too.
const USUAL_REPLAY_TIME: Duration = Duration::from_millis(200);
/// Time without progress after which replay is taken to have stopped at the damage.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two looks at the replay.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// WAL that a standby has received, but cannot replay.
#[derive(Debug, Clone, thiserror::Error)]
#[error("the received WAL is damaged before {end}, so the promotion would lose commits: {cause}")]
pub struct DamagedWal {
    /// Its timeline.
    timeline: Timeline,
    /// The end of the last record that was received.
    end: Lsn,
    /// The error of `pg_waldump`.
    cause: String,
}

impl Instance {
    /// Returns the timeline of this standby, unless its WAL is known to be damaged.
    pub fn unchecked_timeline(&self) -> Option<Timeline> {
        self.damaged_wal.is_none().then_some(self.wal.timeline.highest)
    }

    /// Lets a standby with damaged WAL vote with the position that it has confirmed, until it has replayed that.
    /// Postgres forgets it in a restart, and a member that lacks those commits could then be elected.
    pub(super) fn keep_confirmed_position(&mut self, settings: &Settings, status: &mut ServerStatus) {
        let votes = status.in_recovery && settings.cluster.synchronous.mode != SynchronousMode::Off;
        let replayed = (status.timeline, status.standby.replayed);
        self.damaged_wal.take_if(|damage| !votes || replayed >= (damage.timeline, damage.end));
        if let Some(damage) = &self.damaged_wal {
            status.standby.received = status.standby.received.max(damage.end);
        }
    }
}

/// Checks the WAL that this standby has not replayed yet. `None` if it is intact. If it cannot be checked, the
/// promotion goes on with a warning: damage is rare, and all members may lack `pg_waldump`.
pub async fn find(
    paths: &Paths,
    session: &PostgresSession,
    status: &ServerStatus,
    timeline: Timeline,
) -> Option<DamagedWal> {
    let (mut replayed, mut end) = (status.standby.replayed, status.position());
    if replayed >= end {
        return None;
    }
    let control = controldata::ControlFile { timeline, ..or_warn(controldata::read(paths).await)? };
    // A stream ends with a record or with a page. A record that is cut off there was not confirmed.
    if end.0.is_multiple_of(control.wal_block_size) {
        end = or_warn(
            waldump::complete_until(paths, &control, end).await.ok_or("its last page cannot be read"),
        )?;
    }
    replayed = watch_replay(session, replayed, end, USUAL_REPLAY_TIME).await?;
    let files = WalFiles::new(paths, &control, timeline);
    loop {
        let cause = or_warn(files.find_damage(replayed, end).await)??;
        // Postgres has the last word: it may be past the damage, or find a good copy in the archive.
        let before = replayed;
        replayed = watch_replay(session, before, end, STALL_TIMEOUT).await?;
        if replayed == before {
            return Some(DamagedWal { timeline, end, cause });
        }
    }
}

fn or_warn<T>(result: Result<T, impl Display>) -> Option<T> {
    result.inspect_err(|error| tracing::warn!("promoting without a check of the received WAL: {error}")).ok()
}

/// Returns the replayed position after this time, or `None` as soon as it is `end`.
async fn watch_replay(session: &PostgresSession, mut replayed: Lsn, end: Lsn, time: Duration) -> Option<Lsn> {
    let began = Moment::now();
    while replayed < end && Moment::now().since(began) < time {
        tokio::time::sleep(POLL_INTERVAL).await;
        let rows = session.simple("SELECT pg_catalog.pg_last_wal_replay_lsn()").await.unwrap_or_default();
        replayed = rows.iter().flatten().flatten().find_map(|lsn| lsn.parse().ok()).unwrap_or(replayed);
    }
    (replayed < end).then_some(replayed)
}
