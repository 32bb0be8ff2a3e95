//! After a crash with `synchronous_mode_strict`, keeps clients out until the synchronous standbys
//! have all recovered WAL. After recovery, clients could see a commit that no standby has. If this
//! node then failed, the commit would disappear.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::SynchronousMode;
use matriarch_dcs::{ClusterView, Epoch, Lsn, SyncState};

use crate::decision::Decision;
use crate::memory::{ClosedServer, Memory};
use crate::observation::Observation;
use crate::postgres::RunningPostgres;
use crate::reason::Reason;
use crate::step::Step;
use crate::sync::resolver::RequiredAcks;
use crate::sync::{primary, standby_names};
use crate::task::Task;

/// Pause after a failed attempt to open the server for clients.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Decision about a closed server, which accepts no clients.
#[derive(Debug)]
pub enum GateVerdict {
    /// Open it.
    Admit,
    /// Keep it closed, for this reason.
    Hold(Reason),
}

/// True if a restart after a crash must keep clients out: the mode is strict, and another member
/// may lead without the latest commits.
#[must_use]
pub fn must_close(seen: &Observation) -> bool {
    let view = seen.view();
    is_strict(seen) && (is_record_uncertain(seen, &view) || record_with_standbys(seen, &view).is_some())
}

/// True if a requested restart must leave the server closed. Either it may not be opened yet, or too few standbys are
/// connected to get its last WAL: the shutdown ends the commits that wait for them, and clients would then see those.
#[must_use]
pub fn stays_closed(seen: &Observation, memory: &Memory) -> bool {
    let Some(epoch) = seen.lease.map(|held| held.epoch) else { return false };
    match &seen.postgres.running {
        None => must_close(seen),
        Some(running) if !running.rejects_clients => {
            let lacks_standbys = |record| reason_to_stay_closed(seen, running, record, Lsn(0)).is_some();
            is_strict(seen) && record_with_standbys(seen, &seen.view()).is_some_and(lacks_standbys)
        }
        Some(running) => {
            let mut memory = memory.clone();
            memory.sync.opening_failed_at = None;
            matches!(
                check_opening(seen, &mut memory, &seen.view(), epoch, running),
                Some(GateVerdict::Hold(_))
            )
        }
    }
}

/// Opens a closed server with a restart under the lease, on the same timeline.
#[must_use]
pub fn open(seen: &Observation, memory: Memory) -> Decision {
    let restart = Task::Restart { request: None, standby: None, timeout: None, closed: false };
    Decision::act(seen, memory, Reason::OpeningToClients { failed: false }, [Step::Begin(restart)])
}

/// Decides if a closed server can be opened. `None` if it is open. Stores the end of the WAL at the
/// first check.
pub fn check_opening(
    seen: &Observation,
    memory: &mut Memory,
    view: &ClusterView,
    epoch: Epoch,
    running: &RunningPostgres,
) -> Option<GateVerdict> {
    if !running.rejects_clients {
        memory.sync.closed_server = None;
        return None;
    }
    let known = memory.sync.closed_server.filter(|known| known.epoch == epoch);
    let until = known.map_or(running.wal_end.at_least(), |known| known.until);
    // Keep this after the leader has replaced the record of the backup. Its new record has no standbys
    // either, and does not show that a standby may have led in between.
    let needs_standbys = is_from_backup(seen, view) || known.is_some_and(|known| known.needs_standbys);
    memory.sync.closed_server = Some(ClosedServer { epoch, until, needs_standbys });
    let record = record_with_standbys(seen, view);
    let is_uncertain = is_record_uncertain(seen, view) || (needs_standbys && record.is_none());
    let verdict = match record {
        _ if !is_strict(seen) => GateVerdict::Admit,
        _ if is_uncertain => {
            let standbys = String::from("the synchronous standbys");
            GateVerdict::Hold(Reason::ClosedToClients { standbys, lacks: Some(0) })
        }
        None => GateVerdict::Admit,
        Some(record) => match reason_to_stay_closed(seen, running, record, until) {
            Some(because) => GateVerdict::Hold(because),
            None => GateVerdict::Admit,
        },
    };
    Some(match verdict {
        // The last attempt failed, and the server was closed again.
        GateVerdict::Admit if memory.sync.opening_failed_at.is_some_and(|at| seen.now < at + RETRY_DELAY) => {
            GateVerdict::Hold(Reason::OpeningToClients { failed: true })
        }
        other => other,
    })
}

fn is_strict(seen: &Observation) -> bool {
    primary::mode(seen) != SynchronousMode::Off && seen.settings.synchronous.strict
}

/// True if the sync record is uncertain, because it is from a backup, a write is pending or the view is old.
fn is_record_uncertain(seen: &Observation, view: &ClusterView) -> bool {
    is_from_backup(seen, view) || primary::is_write_pending(seen, view) || primary::is_view_stale(seen, view)
}

/// True if a backup of the store names no standby of this leader. A later record may have let one lead.
fn is_from_backup(seen: &Observation, view: &ClusterView) -> bool {
    seen.store.restored.is_some() && record_with_standbys(seen, view).is_none()
}

/// Returns this leader's sync record if it allows another member to lead.
fn record_with_standbys<'a>(seen: &Observation, view: &'a ClusterView) -> Option<&'a SyncState> {
    let record = primary::own_record(seen, view).map(|record| &record.value);
    record.filter(|record| !record.standbys.is_empty())
}

/// Returns the reason if too few standbys have the WAL up to `until`. All but `quorum` members of
/// the sync record must have it, so that each candidate finds it (see `resolver.rs`). In addition,
/// as many standbys as a commit needs must have it.
fn reason_to_stay_closed(
    seen: &Observation,
    running: &RunningPostgres,
    record: &SyncState,
    until: Lsn,
) -> Option<Reason> {
    let quorum = usize::try_from(record.quorum).unwrap_or(usize::MAX);
    let needed = record.standbys.len().saturating_sub(quorum).max(1);
    let listed = match standby_names::read(&running.standby_names) {
        RequiredAcks::For { names, count } => Some((names, count)),
        _ => None,
    };
    let wanted = core::iter::once((record.standbys.clone(), needed)).chain(listed);
    wanted.filter_map(|(names, count)| too_few_standbys(seen, running, &names, count, until)).next()
}

/// Returns the reason if fewer than `count` of `names` have the WAL up to `until`.
fn too_few_standbys(
    seen: &Observation,
    running: &RunningPostgres,
    names: &BTreeSet<String>,
    count: usize,
    until: Lsn,
) -> Option<Reason> {
    let mut flushed: Vec<Lsn> =
        names.iter().filter_map(|name| primary::flush_position(seen, running, name)).collect();
    flushed.sort_by(|one, other| other.cmp(one));
    let last = flushed.get(count.saturating_sub(1)).copied();
    if last.is_some_and(|last| last >= until) {
        return None;
    }
    let list = names.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let standbys = if count < names.len() { format!("{count} of {list}") } else { list };
    // Round up, so that the log gets a new line only when the difference has halved.
    let rounded = |bytes: u64| bytes.checked_next_power_of_two().unwrap_or(u64::MAX);
    Some(Reason::ClosedToClients { standbys, lacks: last.map(|last| rounded(until.ahead_of(last))) })
}
