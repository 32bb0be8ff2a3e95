//! A standby may still replicate from the old leader because it cannot reach the store. The new
//! leader then asks it directly to stop. This file decides if the standby does so, and what it
//! reports to the new leader (docs/src/protocol.md#who-may-lead).

use core::time::Duration;

use matriarch_dcs::{ClusterView, Epoch, Moment};

use crate::decision::Decision;
use crate::memory::Memory;
use crate::observation::{DetachRequest, Observation};
use crate::postgres::Upstream;
use crate::reason::Reason;
use crate::step::Step;

/// Stops streaming if the request's epoch is newer than all epochs from the store. The old leader
/// then gets no acknowledgement from this standby, even if its clock is wrong.
pub(crate) fn handle_request(seen: &Observation, memory: &Memory) -> Option<Decision> {
    let request = seen.requests.detach.as_ref()?;
    let is_pending = request.is_pending(seen.view().epoch(), seen.now, seen.settings.ttl);
    if !is_pending || seen.settings.pause || seen.holds_lease() || seen.standby().is_none() {
        return None;
    }
    let because = Reason::AskedToDetach(request.leader.clone());
    // After a restart of the daemon, the Postgres settings may still name an upstream.
    let receives = request.detached_at.is_none() || seen.postgres.upstream.is_some();
    let follow = receives.then_some(Step::Follow(None));
    Some(Decision::act(seen, memory.clone(), because, follow))
}

/// Where a standby gets its WAL, as its daemon saw it last.
#[derive(Debug, Clone, Copy)]
pub struct WalSource<'a> {
    /// When the server was asked.
    pub at: Moment,
    /// Its WAL receiver.
    pub receiver: WalReceiverState<'a>,
    /// The upstream in its configuration files. The outer `None` means that it is not known.
    pub upstream: Option<Option<&'a Upstream>>,
}

impl WalSource<'_> {
    /// A standby that was killed. Its next start follows the leader in the store.
    pub const KILLED: Self = Self { at: Moment(0), receiver: WalReceiverState::Absent, upstream: Some(None) };
}

/// What `pg_stat_wal_receiver` shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WalReceiverState<'a> {
    /// No WAL receiver runs.
    Absent,
    /// It runs, and shows no sender.
    Connecting,
    /// It is connected to this host and port.
    Connected(&'a str, u16),
}

/// Returns the epoch of the only leader that this node replicates from, or 0 if it may still replicate
/// from an older one. `source` is `None` for a server that does not answer, and for a primary, which
/// writes its own WAL.
#[must_use]
pub fn replicates_from_epoch(
    source: Option<WalSource>,
    request: Option<&DetachRequest>,
    view: &ClusterView,
    ttl: Duration,
    now: Moment,
) -> Epoch {
    let Some(source) = source else { return Epoch(0) };
    if let Some(request) = request.filter(|request| request.is_pending(view.epoch(), now, ttl)) {
        // An earlier observation may have been made between two WAL receivers.
        let has_left = request.detached_at.is_some_and(|since| source.at > since)
            && source.receiver == WalReceiverState::Absent;
        return if has_left { request.epoch } else { Epoch(0) };
    }
    let Some(key) = &view.leader else { return Epoch(0) };
    let leader = source.upstream.flatten().filter(|upstream| upstream.member.as_ref() == Some(&key.name));
    let has_switched = match source.receiver {
        // The next WAL receiver connects to the configured server.
        WalReceiverState::Absent => leader.is_some() || source.upstream == Some(None),
        WalReceiverState::Connecting => false,
        // The settings may have changed before the WAL receiver restarted.
        WalReceiverState::Connected(host, port) => {
            leader.is_some_and(|to| to.host == host && to.port == port)
        }
    };
    if has_switched { key.epoch } else { Epoch(0) }
}
