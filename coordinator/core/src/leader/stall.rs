//! Replaces a primary that answers queries but cannot commit: its disk hangs, or its port is closed for all
//! other hosts (docs/src/design.md#progress). For standbys that confirm nothing, see
//! `sync/standbys.rs`.

use core::time::Duration;

use matriarch_config::SynchronousMode;
use matriarch_dcs::{Epoch, Moment};

use crate::decision::Decision;
use crate::election::candidates;
use crate::leader::last_wal;
use crate::memory::{Memory, StopIntent};
use crate::observation::Observation;
use crate::postgres::RunningPostgres;
use crate::reason::Reason;
use crate::step::Step;
use crate::sync::primary;
use crate::sync::standbys::STANDBY_TIMEOUT;
use crate::task::{StopMode, Task};
use crate::{peers, step_down};

/// Pause before the members are asked again if one can take over.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two failovers because of a closed port. The next leader may have the same problem.
const MIN_FAILOVER_INTERVAL: Duration = Duration::from_secs(60);

/// Stops a primary that cannot commit, if another member can lead.
pub fn fail_over(
    seen: &Observation,
    memory: &Memory,
    epoch: Epoch,
    running: &RunningPostgres,
) -> Option<Decision> {
    if disk_deadline(seen, running).is_some_and(|at| seen.now >= at) && candidates::has_candidate(seen) {
        // A shutdown would wait for the disk too.
        let memory = Memory { intent: Some(StopIntent::GiveUp(Reason::DiskHangs)), ..memory.clone() };
        return Some(Decision::act(seen, memory, Reason::DiskHangs, [Step::Begin(Task::KillRemnants)]));
    }
    port_deadline(seen, memory, epoch, running).filter(|at| seen.now >= *at && seen.store.is_available())?;
    last_wal::successor(seen, running.timeline, running.wal_end.at_least())?;
    let mut memory = Memory { intent: Some(StopIntent::FailOver), ..memory.clone() };
    memory.leader.port_closed_at = Some(seen.now);
    // A clean shutdown would wait for the standbys.
    Some(step_down::stop(seen, memory, Reason::PortClosed, StopMode::Immediate))
}

/// Adds the questions to the members to the decision of a primary that may soon have to give up.
pub fn watch(
    seen: &Observation,
    epoch: Epoch,
    running: &RunningPostgres,
    mut decision: Decision,
) -> Decision {
    let disk = disk_deadline(seen, running);
    let Some(deadline) = disk.into_iter().chain(port_deadline(seen, &decision.memory, epoch, running)).min()
    else {
        return decision;
    };
    if seen.now + POLL_INTERVAL < deadline {
        return decision.wake_by(deadline - POLL_INTERVAL);
    }
    // The first steps may wait for the disk.
    decision.steps.splice(0..0, peers::poll_members(seen));
    if disk.is_some_and(|at| seen.now >= at + POLL_INTERVAL) && decision.because.is_routine() {
        decision.because = Reason::DiskHangsNoCandidate { obstacles: candidates::obstacles_text(seen) };
    }
    decision.wake_by(if seen.now < deadline { deadline } else { seen.now + POLL_INTERVAL })
}

/// Returns how long a disk may give no answer: half of `ttl`, and at least 3 s.
#[must_use]
pub fn disk_timeout(ttl: Duration) -> Duration {
    (ttl / 2).max(STANDBY_TIMEOUT)
}

/// Returns when a disk that does not answer counts as failed.
fn disk_deadline(seen: &Observation, running: &RunningPostgres) -> Option<Moment> {
    Some(running.progress.blocked_since? + disk_timeout(seen.settings.ttl))
}

/// Returns when a port that no standby reaches counts as closed for all. A leader that clients reach goes on
/// alone, unless its commits need a standby and the others could replicate among themselves.
fn port_deadline(
    seen: &Observation,
    memory: &Memory,
    epoch: Epoch,
    running: &RunningPostgres,
) -> Option<Moment> {
    let no_client_since = running.progress.no_client_since?;
    let view = seen.view();
    let mut standbys =
        view.members.iter().filter(|(name, member)| **name != seen.me.name && member.is_running());
    let is_recent = memory.leader.port_closed_at.is_some_and(|at| seen.now.since(at) < MIN_FAILOVER_INTERVAL);
    let is_strict = primary::mode(seen) != SynchronousMode::Off && seen.settings.synchronous.strict;
    let since = memory
        .sync
        .no_standby_since
        .filter(|_| is_strict && standbys.clone().count() > 1)
        .map_or(no_client_since, |at| at.min(no_client_since));
    (!is_recent && standbys.all(|(_, member)| member.wal.leader_port_closed == Some(epoch)))
        .then(|| since + STANDBY_TIMEOUT)
}
