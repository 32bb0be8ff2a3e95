//! Removes a member. It leaves each quorum before it stops, so the cluster survives the loss of a host at any moment
//! (docs/src/design.md#operations).
//!
//! After a failover the new leader goes on, unless it is that member. The member itself need not run. A pause or a
//! cancel ends the removal before the member leaves the store, and it stays a member. So does a store that would lose
//! its majority.
//!
//! The removed host knows the shared passwords, so the same operation goes on as their change.

use alloc::format;
use alloc::string::{String, ToString};

use matriarch_config::{ClusterConfig, NodeName, SynchronousMode};
use matriarch_dcs::{ClusterView, KeyringChange, MemberRemoval, OperationResult, RemovalPhase, Work};

use super::{Next, PHASE_TIMEOUT, Turn, first_step, request};
use crate::memory::TaskState;
use crate::observation::Observation;
use crate::sync::candidate;
use crate::task::Task;

/// How often the leader asks a store that refuses. Another voter may be back after a few seconds.
const STORE_TRIES: u32 = 3;

/// Returns the first phase of a removal. `passwords_stay` says why matriarch cannot change the passwords.
///
/// # Errors
/// If the cluster would lose its leader, its ability to commit, or the way back from an upgrade.
pub fn first_removal_phase(
    view: &ClusterView,
    settings: &ClusterConfig,
    member: NodeName,
    passwords_stay: Option<String>,
) -> Result<Work, String> {
    if view.leader.as_ref().is_some_and(|leader| leader.name == member) {
        return Err(format!("{member} is the leader: run matriarchctl switchover first"));
    }
    if let Some(record) = view.members.get(&member) {
        if record.runs_patroni() {
            return Err(format!("{member} runs Patroni: stop it first"));
        }
        if view.upgrade.as_ref().and_then(|upgrade| upgrade.old_standby()) == Some(&member) {
            return Err(format!(
                "{member} has the data for an undo: run matriarchctl upgrade --finish first"
            ));
        }
        let is_strict = settings.synchronous.mode != SynchronousMode::Off && settings.synchronous.strict;
        let mut others = view.members.iter().filter(|(name, _)| **name != member);
        if is_strict && !others.any(|(_, other)| other.is_streaming() && other.tags.may_confirm()) {
            return Err(format!(
                "without {member} no commit would return, because synchronous_mode_strict is on: start or add a \
                 standby first"
            ));
        }
    }
    Ok(Work::MemberRemoval(MemberRemoval { member, phase: RemovalPhase::LeaveSync, passwords_stay }))
}

/// Returns what comes next on this node.
pub(super) fn next(seen: &Observation, turn: &Turn<'_>, work: &MemberRemoval) -> Next {
    let (view, name) = (seen.view(), &work.member);
    if !seen.holds_lease() {
        return Next::WaitFor(view.leader.as_ref().map(|leader| leader.name.clone()));
    }
    if *name == seen.me.name {
        return turn
            .fail(format!("{name} has become the leader: run matriarchctl switchover, and remove it again"));
    }
    if work.phase < RemovalPhase::LeaveStore {
        if turn.is_cancelled() {
            return turn.end(OperationResult::Cancelled);
        }
        if seen.settings.pause {
            return turn.fail("the cluster was paused: resume it, and request this again".to_string());
        }
    }
    let record = view.members.get(name);
    // Without the tag, a leader could name it again.
    let has_left_sync = record.is_none_or(|record| !record.tags.may_confirm())
        && candidate::sync_record(seen, &view)
            .is_none_or(|sync| !candidate::is_in_record(sync, name.as_str()));
    let has_left_failsafe = record.is_none_or(|record| !record.tags.may_lead())
        && (!view.failsafe.voters.contains(name) || seen.settings.standby_cluster.is_some());
    // Its record also ends if it runs on without the store.
    let has_stopped = record.is_none()
        && seen
            .postgres
            .running
            .as_ref()
            .is_some_and(|own| !own.senders.iter().any(|it| it.is_for(name.as_str())));
    let go_to = |phase| Next::Phase(Work::MemberRemoval(MemberRemoval { phase, ..work.clone() }));
    let is_late = turn.waited >= PHASE_TIMEOUT;
    match work.phase {
        RemovalPhase::LeaveSync if has_left_sync => go_to(RemovalPhase::LeaveFailsafe),
        RemovalPhase::LeaveFailsafe if has_left_sync && has_left_failsafe => go_to(RemovalPhase::LeaveStore),
        RemovalPhase::LeaveSync | RemovalPhase::LeaveFailsafe if is_late => {
            let way_out = "see matriarchctl why, and start or add a standby";
            turn.fail(format!("the cluster still needs {name}, so it stays a member: {way_out}"))
        }
        RemovalPhase::LeaveStore if *turn.task == TaskState::Done => go_to(RemovalPhase::Stop),
        RemovalPhase::LeaveStore => leave_store(seen, turn, name),
        RemovalPhase::Stop if has_stopped => change_passwords(&view, work),
        RemovalPhase::Stop if is_late => turn.fail(format!(
            "{name} is no longer a member, but is still running: stop matriarch and Postgres on its host, and run \
             matriarchctl new-passwords"
        )),
        _ => Next::Wait,
    }
}

/// Goes on with the change of the passwords, or ends the removal with the reason why they stay.
fn change_passwords(view: &ClusterView, work: &MemberRemoval) -> Next {
    let change = first_step(view, KeyringChange::Passwords);
    let obstacle = request::why_members_cannot(view, &change)
        .map(|why| format!("{}; then run matriarchctl new-passwords", why.trim_end_matches('.')));
    match work.passwords_stay.clone().or(obstacle) {
        None => Next::Phase(change),
        passwords_stay => Next::End(
            Work::MemberRemoval(MemberRemoval { passwords_stay, ..work.clone() }),
            OperationResult::Done,
        ),
    }
}

/// Takes the member out of the store. It confirms no commits meanwhile, so a store that refuses is asked only a few
/// times. A removal that may be half done is tried until the phase is over.
fn leave_store(seen: &Observation, turn: &Turn<'_>, name: &NodeName) -> Next {
    let failure = turn.rules.memory.last_failure(|task| matches!(task, Task::RemoveMember(_)));
    let is_refused = failure.is_some_and(|failure| failure.times >= STORE_TRIES)
        && !seen.view().removed.contains_key(name);
    match turn.task {
        TaskState::Running(_) => Next::Wait,
        TaskState::Failed(why) if is_refused => turn.fail(format!("{name} stays a member: {why}")),
        TaskState::Failed(why) if turn.waited >= PHASE_TIMEOUT => {
            turn.fail(format!("{why}; then remove {name} again"))
        }
        _ if failure.is_some_and(|failure| seen.now < failure.again) => Next::Wait,
        _ => Next::Run(Task::RemoveMember(name.clone())),
    }
}
