//! Runs the operation of the cluster: long work with several phases, whose state is in the store.
//! Each kind has one function that says what comes next. This file does what is the same for all
//! kinds (docs/src/design.md#operations).

mod credentials;
mod maintenance;
mod member_removal;
mod request;
mod restore;
mod rolling_restart;
mod upgrade;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{Failover, Moment, Operation, OperationResult, UpgradeChange, Versioned, Work};

use crate::decision::Decision;
use crate::memory::{OperationMemory, PhaseMemory, TaskState};
use crate::observation::Observation;
use crate::reason::Reason;
use crate::step::Step;
use crate::sync::leave;
use crate::task::Task;
pub use credentials::{KeyringDuty, first_step, keyring_duty, open_change};
pub use maintenance::{MaintenanceDuty, OpenWindow, WindowKind, maintenance_duty};
pub use member_removal::first_removal_phase;
pub use request::{NO_LEADER, begin, cancel, why_too_late};
pub use upgrade::{UPGRADE_WORK_TIMEOUT, UpgradeDuty, first_upgrade_phase, upgrade_duty};

/// How long a phase waits for a member that is gone or busy. A scheduled operation may begin this late.
const PHASE_TIMEOUT: Duration = Duration::from_secs(90);
/// How soon the member whose turn it is looks again. No event says that its standby streams.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What the function of a kind knows besides the observation.
struct Turn<'a> {
    /// The record.
    operation: &'a Operation,
    /// How long this node has seen this phase. It begins again after an outage of the store.
    waited: Duration,
    /// The task of this node in this phase.
    task: &'a TaskState,
    /// What the other rules have decided.
    rules: &'a Decision,
}

/// What comes next on this node.
#[allow(clippy::large_enum_variant, reason = "there is one for each decision")]
enum Next {
    /// Run this task as soon as the other rules have nothing to do. A synchronous standby first asks
    /// to be released. The result comes back in [`Turn::task`].
    Run(Task),
    /// It is the turn of this node, and the other rules go on. The kind must limit this wait.
    Wait,
    /// It is the turn of this other member. `None`: of the leader, and there is none.
    WaitFor(Option<NodeName>),
    /// Write the next phase.
    Phase(Work),
    /// Write the next phase, and request a switchover from this node in the same transaction. `None`: to the best
    /// standby.
    Switchover(Work, Option<NodeName>),
    /// Write the next phase or the result, and the record of the major upgrade in the same transaction.
    Upgrade(UpgradeChange, Work, Option<OperationResult>),
    /// Run this step, and stay in the phase.
    Step(Step),
    /// Write the result.
    End(Work, OperationResult),
}

impl Turn<'_> {
    /// True if this node leads or follows, and the other rules have begun nothing. A checkpoint does
    /// not count, because any task may replace it.
    fn is_idle(&self, seen: &Observation) -> bool {
        let begins = |step: &Step| matches!(step, Step::Begin(task) if *task != Task::Checkpoint);
        self.rules.because.is_routine()
            && !self.rules.steps.iter().any(begins)
            && seen.jobs.running.as_ref().is_none_or(|job| job.task == Task::Checkpoint)
    }

    /// True if an operator has cancelled the operation.
    fn is_cancelled(&self) -> bool {
        self.operation.cancelled_by.is_some()
    }

    /// Ends the operation in this phase.
    fn end(&self, result: OperationResult) -> Next {
        Next::End(self.operation.work.clone(), result)
    }

    /// Fails the operation in this phase.
    fn fail(&self, why: String) -> Next {
        self.end(OperationResult::Failed(why))
    }

    /// Waits until this node is ready for its phase, and fails after [`PHASE_TIMEOUT`].
    fn wait_until_ready(&self, seen: &Observation) -> Next {
        if self.waited < PHASE_TIMEOUT {
            return Next::Wait;
        }
        let (me, because) = (&seen.me.name, &self.rules.because);
        self.fail(format!("{me} was not ready within {} s: {because}", PHASE_TIMEOUT.as_secs()))
    }
}

/// Adds the work of the operation to what the other rules have decided. They go first, so an operation
/// never delays a failover or a demotion.
pub(crate) fn decide(seen: &Observation, mut rules: Decision) -> Decision {
    let Some(record) = seen.store.view.as_ref().and_then(|view| view.operation.as_ref()) else {
        rules.memory.operation.phase = None;
        return rules;
    };
    let operation = &record.value;
    update(&mut rules.memory.operation, seen, operation);
    let Some(phase) = rules.memory.operation.phase.clone() else { return rules };
    let is_member = seen.takeover.is_none() && seen.requests.shutdown.is_none() && !rules.cannot_join();
    if !seen.store.is_available() || !is_member {
        return rules;
    }
    let turn = Turn { operation, waited: seen.now.since(phase.since), task: &phase.task, rules: &rules };
    let late = seen.store.operation_due.filter(|_| operation.waits_until().is_some()).map(|due| -due);
    let in_backup = seen.store.restored.as_ref().and_then(|restored| restored.old.operation);
    let next = match (&operation.work, late) {
        (Work::Unknown(_), _) => return rules,
        _ if in_backup.max(rules.memory.operation.ended) >= Some(operation.id) => {
            turn.fail(Operation::FROM_BACKUP.to_string())
        }
        (_, Some(late)) if late < 0 => {
            return rules.wake_by(seen.now + Duration::from_secs(late.unsigned_abs()));
        }
        // Only the clock of the leader counts.
        (_, Some(late)) if late.unsigned_abs() > PHASE_TIMEOUT.as_secs() && seen.holds_lease() => turn.fail(
            format!("its time passed {late} s ago, while there was no leader or no store: schedule it again"),
        ),
        (Work::RollingRestart(restart), _) => rolling_restart::next(seen, &turn, restart),
        (Work::Restore(work), _) => restore::next(seen, &turn, work),
        (Work::Credentials(work), _) => credentials::next(seen, &turn, work),
        (Work::Upgrade(work), _) => upgrade::next(seen, &turn, work),
        (Work::MemberRemoval(work), _) => member_removal::next(seen, &turn, work),
    };
    let mut absent_since = None;
    let next = match next {
        Next::Run(_) if !turn.is_idle(seen) => turn.wait_until_ready(seen),
        Next::WaitFor(member) => supervise(seen, &turn, member, phase.absent_since, &mut absent_since),
        other => other,
    };
    rules.memory.operation.phase = Some(PhaseMemory { absent_since, ..phase });
    carry_out(seen, rules, record, next)
}

/// Notes which operations have ended, when a phase has begun, and how its task has ended.
fn update(memory: &mut OperationMemory, seen: &Observation, operation: &Operation) {
    let is_open = operation.result.is_none();
    memory.ended = memory.ended.max(operation.id.checked_sub(is_open.into()));
    let (id, since) = (operation.id, seen.now);
    let known = memory.phase.take().filter(|phase| phase.id == id && phase.work == operation.work);
    if !is_open {
        return;
    }
    let new = || PhaseMemory {
        id,
        work: operation.work.clone(),
        since,
        absent_since: None,
        task: TaskState::NotBegun,
    };
    let phase = memory.phase.insert(known.unwrap_or_else(new));
    if !seen.store.is_available() {
        (phase.since, phase.absent_since) = (since, None);
    }
    let TaskState::Running(task) = &phase.task else { return };
    if let Some(ended) = seen.jobs.ended.as_ref().filter(|ended| ended.task == *task) {
        let failure = ended.failure.as_ref().or(ended.stop_refused.as_ref());
        phase.task = failure.cloned().map_or(TaskState::Done, TaskState::Failed);
    } else if seen.jobs.running.as_ref().is_none_or(|job| job.task != *task) {
        phase.task = TaskState::Failed("it was interrupted, see matriarchctl why --last 20".to_string());
    }
}

/// Ends the operation if the member whose turn it is cannot do that itself: it is gone, or does not
/// know the kind. Every member watches this, because the leader may be the one that is gone.
fn supervise(
    seen: &Observation,
    turn: &Turn<'_>,
    member: Option<NodeName>,
    absent_before: Option<Moment>,
    absent_since: &mut Option<Moment>,
) -> Next {
    let (view, work) = (seen.view(), &turn.operation.work);
    if let Some((name, record)) = member.as_ref().and_then(|name| view.members.get_key_value(name)) {
        return request::why_unable(name, record, work).map_or(Next::WaitFor(member), |why| turn.fail(why));
    }
    let since = *absent_since.insert(absent_before.unwrap_or(seen.now));
    if turn.is_cancelled() {
        return turn.end(OperationResult::Cancelled);
    }
    if seen.now.since(since) < PHASE_TIMEOUT {
        return Next::WaitFor(member);
    }
    let who = member.map_or_else(|| "the leader".to_string(), |name| name.to_string());
    turn.fail(format!(
        "{who} has been gone for {} s: start it, and request this again",
        PHASE_TIMEOUT.as_secs()
    ))
}

/// Turns what comes next into steps.
fn carry_out(seen: &Observation, mut rules: Decision, record: &Versioned<Operation>, next: Next) -> Decision {
    let (work, result, switchover) = match next {
        Next::WaitFor(_) => return rules,
        Next::Wait => return rules.wake_by(seen.now + POLL_INTERVAL),
        Next::Run(task) => return run(seen, rules, &record.value.work, task),
        Next::Step(step) => {
            rules.steps.push(step);
            return rules.wake_by(seen.now + POLL_INTERVAL);
        }
        Next::Upgrade(change, work, result) => {
            let (operation, change) =
                (Box::new(Operation { work, result, ..record.value.clone() }), Box::new(change));
            rules.steps.push(Step::WriteUpgrade { operation, guard: record.revision, change });
            return rules;
        }
        Next::Phase(work) => (work, None, None),
        Next::End(work, result) => (work, Some(result), None),
        Next::Switchover(work, candidate) => {
            let (leader, reason) = (Some(seen.me.name.to_string()), Some(work.title()));
            let candidate = candidate.map(|name| name.to_string());
            (work, None, Some(Failover { leader, candidate, reason, ..Failover::default() }))
        }
    };
    let operation = Box::new(Operation { work, result, ..record.value.clone() });
    rules.steps.push(Step::WriteOperation { operation, guard: record.revision, switchover });
    rules
}

/// Begins the task of this phase.
fn run(seen: &Observation, rules: Decision, work: &Work, task: Task) -> Decision {
    if let Some(waits) = leave::before_stopping(seen, &rules.memory) {
        return waits;
    }
    let mut memory = rules.memory;
    memory.operation.phase.iter_mut().for_each(|phase| phase.task = TaskState::Running(task.clone()));
    Decision::act(seen, memory, Reason::Operation(work.title()), [Step::Begin(task)])
}
