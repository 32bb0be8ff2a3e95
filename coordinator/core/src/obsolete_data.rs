//! Decides for a member whose data are of a major version that the cluster has left, or may leave at any moment. Such a
//! server neither leads nor votes nor serves reads (docs/src/design.md#major-upgrade).

use alloc::string::ToString;

use matriarch_dcs::{MajorUpgrade, UpgradeAction, UpgradePhase};

use crate::decision::Decision;
use crate::leader::stale_key;
use crate::memory::Memory;
use crate::observation::{LeaderKeyState, Observation};
use crate::postgres::{DataDirState, ProcessState, Unfinished};
use crate::reason::Reason;
use crate::replica::history;
use crate::reply::RequestReply;
use crate::request::RequestedAction;
use crate::step::Step;
use crate::step_down;
use crate::task::{RemovalReason, StopMode, Task};

/// After this many failures to install the new data directory, the member gets a new copy.
const INSTALL_TRIES: u32 = 3;

/// True if the local data are of the version that the cluster has left.
pub fn is_obsolete(seen: &Observation) -> bool {
    let upgrade = seen.store.view.as_ref().and_then(|view| view.upgrade.as_ref());
    let timeline = match &seen.storage.data {
        DataDirState::Present(control) => Some(control.wal_end_timeline()),
        DataDirState::Unfinished(Unfinished::Rewind | Unfinished::CatchUp) => {
            seen.storage.timelines.in_control_file
        }
        _ => None,
    };
    upgrade.zip(timeline).is_some_and(|(upgrade, timeline)| upgrade.is_obsolete(timeline))
}

/// Returns `None` if the ordinary rules decide.
pub fn decide(seen: &Observation, memory: &Memory) -> Option<Decision> {
    let view = seen.store.view.as_ref().filter(|_| seen.requests.shutdown.is_none())?;
    let wait = |action: UpgradeAction| {
        Decision::wait(seen, memory.clone(), Reason::Operation(action.title().into()))
    };
    let mut decision = match (&view.upgrade, view.open_upgrade()) {
        (Some(upgrade), _) if is_obsolete(seen) => replace(seen, memory.clone(), upgrade),
        // The write that changes the version may still arrive. Only the end of the operation excludes that.
        (_, Some(work))
            if work.is_undecided()
                && work.leader.as_ref() == Some(&seen.me.name)
                && seen.postgres.process == ProcessState::Gone =>
        {
            wait(UpgradeAction::Upgrade)
        }
        // The leader from before the undo must not be followed.
        _ if view.is_undo_pending()
            && matches!(seen.state_of_key(), LeaderKeyState::HeldBy(_))
            && !seen.may_write() =>
        {
            wait(UpgradeAction::Undo)
        }
        _ => return None,
    };
    decision.steps.extend(seen.requests.open.iter().map(|request| match request.action {
        RequestedAction::Reinitialize { .. } => {
            Step::Answer(request.id, RequestReply::Refused(decision.because.to_string()))
        }
        _ => Step::Answer(request.id, RequestReply::ConditionsNotMet),
    }));
    Some(decision)
}

/// Stops the server. Then installs the data directory that was linked, or moves the old one aside for a new copy.
fn replace(seen: &Observation, mut memory: Memory, upgrade: &MajorUpgrade) -> Decision {
    let (view, me) = (seen.view(), &seen.me.name);
    let is_kept = upgrade.old_standby() == Some(me);
    let because =
        if is_kept { Reason::OldStandby(upgrade.from) } else { Reason::ObsoleteData(upgrade.major()) };
    let is_undoing = view
        .open_upgrade()
        .is_some_and(|work| (work.action, work.phase) == (UpgradeAction::Undo, UpgradePhase::Check));
    let may_run = is_kept && is_undoing && !seen.may_write();
    (memory.intent, memory.replica) = Default::default();
    if seen.postgres.process != ProcessState::Gone && !may_run {
        let mode = match (seen.may_write(), seen.holds_lease()) {
            (true, true) => StopMode::Handover,
            (true, false) => StopMode::Immediate,
            (false, _) => StopMode::Fast,
        };
        // A standby gets the leader's last commits while the undo can still fail. In a pause, an operator may start the
        // old standby to read from it.
        let follows = view.is_undo_pending() && view.leader.as_ref().is_none_or(|leader| leader.name != *me);
        return match (follows || seen.settings.pause) && !seen.may_write() {
            true => Decision::wait(seen, memory, because),
            false => step_down::stop(seen, memory, because, mode),
        };
    }
    let is_linked = upgrade.undone.is_none() && !is_kept && upgrade.linked.contains(me);
    let failures =
        memory.last_failure(|task| *task == Task::InstallUpgrade).map_or(0, |failure| failure.times);
    let task = match seen.state_of_key() {
        _ if is_linked && failures == 0 => Task::InstallUpgrade,
        _ if seen.holds_lease() => return step_down::release(seen, memory, because, None),
        LeaderKeyState::StaleOwnKey => return stale_key::release_key(seen, memory, &view, because),
        _ if may_run && seen.postgres.process == ProcessState::Gone => Task::StartStandby { upstream: None },
        LeaderKeyState::HeldBy(leader)
            if !is_kept
                && (!is_linked || failures >= INSTALL_TRIES)
                && !seen.settings.pause
                && history::leader_takes_writes(&view, &leader)
                && view
                    .leader_member()
                    .and_then(|it| it.wal.timeline)
                    .is_some_and(|it| !upgrade.is_obsolete(it)) =>
        {
            Task::Retire { removal_reason: RemovalReason::OtherVersion, leader: Some(leader) }
        }
        _ if is_linked => Task::InstallUpgrade,
        _ => return Decision::wait(seen, memory, because),
    };
    match memory.same_failure_in_backoff(seen.now, &task).cloned() {
        Some(failure) => {
            Decision::wait(seen, memory, Reason::RejoinFailed(failure.what)).wake_by(failure.again)
        }
        None => Decision::act(seen, memory, because, [Step::Begin(task)]),
    }
}
