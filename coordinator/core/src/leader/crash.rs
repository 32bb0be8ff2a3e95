//! The leader's Postgres has stopped or does not answer. Restarts it if that is quick enough;
//! otherwise lets another member lead.

use alloc::string::String;
use core::time::Duration;

use matriarch_dcs::{Epoch, Work};

use crate::decision::Decision;
use crate::election::restored_backup::RESTORED;
use crate::election::{candidates, restored_backup};
use crate::leader::{last_wal, stale_key};
use crate::memory::{Memory, StopIntent};
use crate::observation::Observation;
use crate::postgres::{ControlData, ControlState, DataDirState};
use crate::reason::Reason;
use crate::step::Step;
use crate::step_down::give_up;
use crate::sync::{candidate, client_gate};
use crate::task::{StopMode, Task};
use crate::{peers, step_down};

/// A leader without usable data stops Postgres and releases the lease (P242).
pub fn release_without_data(seen: &Observation, memory: Memory, why: &str) -> Decision {
    give_up(seen, memory, Reason::CannotStart(String::from(why)))
}

/// Postgres stopped while this node holds the lease. Restarts it here if recovery is quick enough;
/// otherwise lets another member lead.
pub fn handle_stopped_server(seen: &Observation, memory: Memory, epoch: Epoch) -> Decision {
    let DataDirState::Present(control) = &seen.storage.data else {
        return release_without_data(seen, memory, "the data directory is not usable");
    };
    if let Some(obstacle) = stale_key::key_obstacle(seen, &seen.view(), control) {
        return give_up(seen, memory, Reason::LeaseWithoutRight(obstacle));
    }
    if control.recovery_signal {
        return restored_backup::recover_as_leader(seen, memory, epoch);
    }
    let failed = memory.last_failure(|task| {
        matches!(task, Task::RestartInPlace { .. } | Task::StartStandby { .. } | Task::FirstStart { .. })
    });
    let must_leave = failed.is_some() || is_recovery_too_slow(seen, &memory, control);
    if let Some(decision) = last_wal::fail_over(seen, &memory, control, must_leave) {
        return decision;
    }
    if let Some(failure) = failed {
        let because = Reason::CannotStart(failure.what.clone());
        if candidates::has_candidate(seen) || failure.times >= 2 {
            return give_up(seen, memory, because);
        }
        if peers::has_unasked_member(seen) {
            let ask_step = peers::poll_members(seen);
            return Decision::act(seen, memory, because, ask_step).wake_by(seen.now + Duration::from_secs(1));
        }
        let again = failure.again;
        if seen.now < again {
            return Decision::wait(seen, memory, because).wake_by(again);
        }
    }
    if control.backup_label && peers::has_unasked_member(seen) {
        let because = Reason::CannotStart(String::from(RESTORED));
        let ask_step = peers::poll_members(seen);
        return Decision::act(seen, memory, because, ask_step).wake_by(seen.now + Duration::from_secs(1));
    }
    if control.backup_label && candidates::has_candidate(seen) {
        return give_up(seen, memory, Reason::CannotStart(String::from(RESTORED)));
    }
    if control.standby_signal {
        return restart_standby(seen, memory);
    }
    let ask_step = peers::poll_members(seen);
    if is_recovery_too_slow(seen, &memory, control) {
        let because =
            Reason::CannotStart(String::from("recovery would take longer than primary_start_timeout"));
        if candidates::has_candidate(seen) {
            return give_up(seen, memory, because);
        }
        // Wait for the answers: they show if another member can lead.
        if peers::has_unasked_member(seen) {
            return Decision::act(seen, memory, because, ask_step);
        }
    }
    if !seen.store.reachable {
        // Postgres must not take writes until the store has confirmed the lease.
        return Decision::wait(seen, memory, Reason::StoreAwayLeaseHolds);
    }
    let because = match is_recovery_too_slow(seen, &memory, control) {
        true => Reason::NoOtherCandidate { obstacles: candidates::obstacles_text(seen) },
        false if is_stopped_by_upgrade(seen, control) => {
            Reason::Busy(String::from("the start after pg_upgrade"))
        }
        false if control.state == ControlState::ShutDown => Reason::StartAfterShutdown,
        false => Reason::CrashRestart { to_recover: control.to_recover },
    };
    let start = match control.state {
        // The standby stopped before its recovery ended. Finish the recovery under the lease.
        ControlState::InArchiveRecovery | ControlState::ShutDownInRecovery => {
            Task::StartStandby { upstream: None }
        }
        _ => Task::RestartInPlace { epoch, closed: client_gate::must_close(seen) },
    };
    let steps = [Step::Begin(start)].into_iter().chain(ask_step);
    Decision::act(seen, memory, because, steps)
}

fn is_stopped_by_upgrade(seen: &Observation, control: &ControlData) -> bool {
    let is_upgrade =
        seen.view().operation.as_ref().is_some_and(|last| matches!(last.value.work, Work::Upgrade(_)));
    is_upgrade && control.state == ControlState::ShutDown && seen.postgres.crashed.is_none()
}

/// Restarts a standby that stopped before its promotion. Restores the old sync record, so that the
/// members named there can still lead.
fn restart_standby(seen: &Observation, memory: Memory) -> Decision {
    let start = Step::Begin(Task::StartStandby { upstream: None });
    let steps = candidate::restore_record(seen, &memory).into_iter().chain([start]);
    Decision::act(seen, memory, Reason::StandbyEnded, steps)
}

/// Maximum time for a restart in place while another member has all WAL of the crashed server. If
/// it takes longer, a failover is faster and loses no data.
pub const MAX_RESTART_TIME: Duration = Duration::from_secs(2);

/// Estimated recovery time: the WAL since the last redo point, divided by the replay rate.
pub fn estimated_recovery_time(control: &ControlData) -> Duration {
    Duration::from_millis(control.to_recover.saturating_mul(1000) / control.recovery_rate.max(1))
}

/// True if the estimated recovery takes longer than `primary_start_timeout` (at least 1 s), or if Postgres
/// was stopped for a failover.
fn is_recovery_too_slow(seen: &Observation, memory: &Memory, control: &ControlData) -> bool {
    let budget = seen.settings.failover.primary_start_timeout.max(Duration::from_secs(1));
    memory.intent == Some(StopIntent::FailOver)
        || seen.settings.failover.primary_start_timeout.is_zero()
        || estimated_recovery_time(control) > budget
}

/// The postmaster runs, but SQL does not answer. Waits `primary_start_timeout` during crash recovery or overload,
/// otherwise that or `ttl`, whichever is shorter (at least 1 s). Waits 1 s if a signal stopped the postmaster.
pub fn handle_silent_server(seen: &Observation, memory: Memory) -> Decision {
    // A promotion needs a login, so only a primary can continue without one.
    let primary = matches!(&seen.storage.data, DataDirState::Present(control) if !control.standby_signal);
    if let Some(why) = seen.postgres.locked_out.clone().filter(|_| primary) {
        return Decision::wait(seen, memory, Reason::LoginRefusedOnPrimary(why));
    }
    let frozen = seen.postgres.frozen;
    let recovers = matches!(&seen.storage.data, DataDirState::Present(control) if control.state == ControlState::InCrashRecovery);
    let since = seen.postgres.down.filter(|_| recovers).or(seen.postgres.silent_since).unwrap_or(seen.now);
    let time_limit = seen.settings.failover.primary_start_timeout.max(Duration::from_secs(1));
    // The next leader would get the same load.
    let is_overloaded = seen.postgres.is_overloaded && primary && !recovers && !seen.storage.disk.hangs;
    let timeout = match frozen {
        true => step_down::FROZEN_TIMEOUT,
        false if (recovers && primary) || is_overloaded => time_limit,
        false => time_limit.min(seen.settings.ttl),
    };
    let timed_out = seen.now.since(since) >= timeout;
    if timed_out && candidates::has_candidate(seen) {
        if frozen && primary {
            // Its sessions still commit, so the next leader needs the last WAL.
            let memory = Memory { intent: Some(StopIntent::FailOver), ..memory };
            return step_down::stop(seen, memory, Reason::PostmasterFrozen, StopMode::Immediate);
        }
        return give_up(seen, memory, if frozen { Reason::PostmasterFrozen } else { Reason::PrimarySilent });
    }
    // A standby may need a primary to become consistent, and other members may wait for this
    // leader. Release the lease, so that they can elect the best standby.
    let standby = matches!(&seen.storage.data, DataDirState::Present(control) if control.standby_signal);
    if timed_out && standby && candidates::has_stopped_candidate(seen) {
        return give_up(seen, memory, Reason::NeverConsistent);
    }
    if timed_out && frozen && !peers::has_unasked_member(seen) {
        // No other member can lead. Kill the stopped postmaster; it is then restarted here.
        return step_down::stop(seen, memory, Reason::PostmasterFrozen, StopMode::Immediate);
    }
    let ask_step = peers::poll_members(seen);
    let because = Reason::Busy(String::from(match is_overloaded {
        true => "waiting for Postgres, which is overloaded, to answer",
        false => "waiting for Postgres to answer",
    }));
    let again = if timed_out { seen.now + Duration::from_secs(1) } else { since + timeout };
    Decision::act(seen, memory, because, ask_step).wake_by(again.min(seen.now + Duration::from_secs(1)))
}
