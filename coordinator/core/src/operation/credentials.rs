//! Changes the certificates or the passwords. The leader makes the keyring of each step, the others fetch it, and the
//! next step begins when all members use it (docs/src/design.md#secrets).
//!
//! After a failover the new leader goes on. A pause changes nothing. A cancel counts only in the first step, because
//! the later ones take seconds and end with fewer valid secrets.

use alloc::format;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{
    ClusterView, CredentialsChange, KeyringChange, Member, MemberKeyring, OperationResult, Work,
};

use super::{Next, PHASE_TIMEOUT, Turn};
use crate::observation::Observation;

/// How long a member may report a problem if the leader is the same as when the step began. It tries again meanwhile.
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the first step of a change.
#[must_use]
pub fn first_step(view: &ClusterView, change: KeyringChange) -> Work {
    // Leave out one number: a leader may have made a step that no record shows.
    let revision = view
        .members
        .values()
        .map(|member| member.keyring.revision)
        .max()
        .unwrap_or_default()
        .saturating_add(2);
    Work::Credentials(CredentialsChange { change, step: 0, revision })
}

/// Returns the change of the keyring that is in progress.
#[must_use]
pub fn open_change(view: &ClusterView) -> Option<CredentialsChange> {
    match view.open_operation()?.work {
        Work::Credentials(work) => Some(work),
        _ => None,
    }
}

/// What a member must do for its keyring.
#[derive(Debug, Clone, Copy)]
pub enum KeyringDuty<'a> {
    /// Take the keyring of this member.
    Fetch(&'a NodeName, &'a Member),
    /// Make the keyring of this step.
    Make(CredentialsChange),
    /// Check that the keyring works, for the step that it belongs to.
    Confirm(Option<CredentialsChange>),
}

/// Returns the next duty of a member. `is_confirmed` is true if it has checked its `own` keyring in its present role.
#[must_use]
pub fn keyring_duty<'a>(
    view: &'a ClusterView,
    me: &NodeName,
    own: &MemberKeyring,
    leads: bool,
    is_confirmed: bool,
) -> Option<KeyringDuty<'a>> {
    match (keyring_source(view, me, own), open_change(view)) {
        (Some((name, member)), _) => Some(KeyringDuty::Fetch(name, member)),
        (None, Some(work)) if leads && own.revision < work.revision => Some(KeyringDuty::Make(work)),
        _ if is_confirmed || own.id.is_empty() => None,
        (None, open) => Some(KeyringDuty::Confirm(open.filter(|work| work.revision == own.revision))),
    }
}

/// Returns the member whose keyring must replace the `own` one. The highest revision counts, and then the leader's.
///
/// A record is the leader's only if it has the lease of the leader key. An empty host that replaces the leader writes a
/// record with that name too, and would give the cluster its new authority.
fn keyring_source<'a>(
    view: &'a ClusterView,
    me: &NodeName,
    own: &MemberKeyring,
) -> Option<(&'a NodeName, &'a Member)> {
    let is_leader = |name: &NodeName, member: &Member| {
        view.leader.as_ref().is_some_and(|key| key.name == *name && key.lease == member.lease)
    };
    let others = view.members.iter().filter(|(name, _)| *name != me);
    let (name, best) =
        others.max_by_key(|(name, member)| (member.keyring.revision, is_leader(name, member)))?;
    let differs = is_leader(name, best) && best.keyring.revision == own.revision && best.keyring.id != own.id;
    (best.keyring.revision > own.revision || differs).then_some((name, best))
}

/// Returns what comes next on this node.
pub(super) fn next(seen: &Observation, turn: &Turn<'_>, work: &CredentialsChange) -> Next {
    let view = seen.view();
    if !seen.holds_lease() {
        return Next::WaitFor(view.leader.as_ref().map(|leader| leader.name.clone()));
    }
    if turn.is_cancelled() && work.step == 0 {
        return turn.end(OperationResult::Cancelled);
    }
    let Some(own) = view.members.get(&seen.me.name) else { return turn.wait_until_ready(seen) };
    let is_late = |keyring: &MemberKeyring| {
        keyring.revision != work.revision || keyring.id != own.keyring.id || !keyring.in_force
    };
    let late = view.members.iter().filter(|(_, member)| is_late(&member.keyring));
    let Some((name, member)) = late.max_by_key(|(_, member)| member.keyring.problem.is_some()) else {
        let next = CredentialsChange { step: work.step + 1, revision: work.revision + 1, ..*work };
        return match next.step() {
            Some(_) => Next::Phase(Work::Credentials(next)),
            None => turn.end(OperationResult::Done),
        };
    };
    // A failover causes problems that pass: the old leader's record names a keyring that no one can fetch, and the new
    // one takes no writes yet.
    let step = view.operation.as_ref().map(|record| record.revision);
    let is_new_leader = seen.lease.zip(step).is_some_and(|(held, step)| held.epoch.began_after(step));
    let limit = if is_new_leader { PHASE_TIMEOUT } else { PROBLEM_TIMEOUT };
    match &member.keyring.problem {
        Some(problem) if turn.waited >= limit => {
            turn.fail(format!("on {name}, {problem}; then request it again"))
        }
        None if turn.waited >= PHASE_TIMEOUT => turn.fail(format!(
            "{name} was not ready within {} s: see its log, or stop its daemon, and request it again",
            PHASE_TIMEOUT.as_secs()
        )),
        _ => Next::Wait,
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;
    use alloc::vec::Vec;

    use matriarch_config::ClusterConfig;
    use matriarch_dcs::{Operation, Revision, StatusRecord, Timeline, Versioned};

    use super::*;
    use crate::decision::Decision;
    use crate::memory::{Memory, TaskState};
    use crate::observation::HeldLease;
    use crate::reason::Reason;
    use crate::sample::{self, name};

    #[test]
    fn the_highest_revision_wins_and_then_the_leader() {
        let keyring =
            |revision, id: &str| MemberKeyring { revision, id: id.into(), ..MemberKeyring::default() };
        let source = |me: &str, own: MemberKeyring, other: MemberKeyring| {
            let mut view = sample::view(StatusRecord::default());
            view.members.values_mut().for_each(|member| (member.keyring, member.lease) = (other.clone(), 7));
            keyring_source(&view, &name(me), &own).map(|(name, _)| name.to_string())
        };
        assert_eq!(source("n2", keyring(0, "a"), keyring(0, "a")), None);
        assert_eq!(source("n2", keyring(0, "a"), keyring(0, "b")).as_deref(), Some("n1"));
        assert_eq!(
            source("n2", keyring(0, "a"), keyring(0, "")).as_deref(),
            Some("n1"),
            "a cluster without TLS"
        );
        assert_eq!(source("n2", keyring(3, "a"), keyring(2, "b")), None);
        assert_eq!(source("n1", keyring(0, "a"), keyring(0, "b")), None, "the leader keeps its own");
        assert!(source("n1", keyring(0, "a"), keyring(3, "b")).is_some(), "it was off during a change");
    }

    #[test]
    fn a_problem_after_a_failover_may_last_for_the_whole_phase() {
        let work = CredentialsChange { change: KeyringChange::Passwords, step: 0, revision: 2 };
        let operation = Operation {
            id: 1,
            asked_by: "admin".to_string(),
            scheduled_at: None,
            timeline: Timeline(1),
            work: Work::Credentials(work),
            cancelled_by: None,
            result: None,
        };
        let fails = |step_began, waited| {
            let mut view = sample::view(StatusRecord::default());
            view.operation = Some(Versioned { value: operation.clone(), revision: Revision(step_began) });
            view.members.get_mut(&name("n1")).unwrap().keyring.problem = Some("it is refused".to_string());
            let key = view.leader.clone().unwrap();
            let mut seen = sample::standby(ClusterConfig::default(), view, Vec::new());
            let end = seen.now + PHASE_TIMEOUT;
            seen.me.name = key.name;
            seen.lease = Some(HeldLease { epoch: key.epoch, revision: key.revision, soft: end, hard: end });
            let rules = Decision::wait(&seen, Memory::default(), Reason::AskOthers);
            let turn = Turn { operation: &operation, waited, task: &TaskState::NotBegun, rules: &rules };
            matches!(next(&seen, &turn, &work), Next::End(_, OperationResult::Failed(_)))
        };
        let (before_the_epoch, in_the_epoch) = (4, 6);
        assert!(!fails(in_the_epoch, Duration::ZERO));
        assert!(fails(in_the_epoch, PROBLEM_TIMEOUT));
        assert!(!fails(before_the_epoch, PROBLEM_TIMEOUT));
        assert!(fails(before_the_epoch, PHASE_TIMEOUT));
    }

    #[test]
    fn a_new_host_with_the_name_of_the_leader_is_no_source() {
        let mut view = sample::view(StatusRecord::default());
        let keyring = MemberKeyring { id: "its own".into(), ..MemberKeyring::default() };
        view.members.insert(name("n1"), Member { keyring, lease: 8, ..Member::default() });
        assert_eq!(keyring_source(&view, &name("n2"), &MemberKeyring::default()), None);
    }
}
