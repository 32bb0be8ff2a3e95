//! Operations in the simulation: their verbs, their record, and the checks of a rolling restart.

use std::collections::BTreeMap;
use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::operation;
use matriarch_dcs::{
    Failover, KeyringChange, Operation, OperationResult, RestartPhase, Revision, RollingRestart, TurnResult,
    Versioned, Work,
};

use super::World;
use super::random::RandomSequence;
use super::random_script::{ALL_START, NODES, after_pauses, is_calm};
use super::script::duration;
use super::script_commands::CommandResult;

/// Interval between checks while a script waits for a phase. Some phases are very short.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Time in which an open operation must end after all faults have ended.
const END_TIMEOUT: Duration = Duration::from_secs(600);

/// What the checks remember about the last operation.
#[derive(Debug, Default)]
pub struct OperationChecks {
    /// How often each server had been started at the time of the request.
    starts: BTreeMap<NodeName, u64>,
}

impl World {
    /// Handles the verbs for operations. `None` for other verbs.
    pub(super) fn operation_verb(&mut self, words: &[&str]) -> Option<CommandResult> {
        Some(match words {
            ["rolling-restart", options @ ..] => self.rolling_restart(options),
            ["upgrade", options @ ..] => self.request_upgrade(options),
            ["reindex", candidate] => self.request_reindex(candidate),
            ["new-passwords"] => {
                let work = operation::first_step(&self.store.view(), KeyringChange::Passwords);
                self.begin_operation(work, None);
                Ok(())
            }
            ["member-remove", name] => self.request_removal(name),
            ["member-add", name] => self.add_again(name),
            ["newer-operation"] => {
                let (work, id) =
                    (Work::Unknown(serde_json::json!({"kind": "upgrade"})), self.now.0 / 1_000_000);
                let (asked_by, timeline) = (String::new(), self.store.records.claimed.1);
                let (scheduled_at, cancelled_by, result) = (None, None, None);
                self.put_operation(Operation {
                    id,
                    asked_by,
                    scheduled_at,
                    timeline,
                    work,
                    cancelled_by,
                    result,
                });
                Ok(())
            }
            ["cancel-operation"] => {
                if let Some(why) = operation::why_too_late(&self.store.view()) {
                    self.say("store", &format!("refused: {why}"));
                    return Some(Ok(()));
                }
                match operation::cancel(&self.store.view(), "operator".to_owned()) {
                    Some(cancelled) => {
                        self.say("store", &cancelled.to_string());
                        self.put_operation(cancelled);
                    }
                    None => self.say("store", "no operation is open"),
                }
                Ok(())
            }
            ["await-phase", span, phase @ ..] => self.await_phase(span, &phase.join(" ")),
            ["expect", "operation", state] => self.expect_operation(state),
            _ => return None,
        })
    }

    /// Handles `rolling-restart [replicas] [if-pending] [below=VERSION] [in=SPAN]`.
    fn rolling_restart(&mut self, options: &[&str]) -> CommandResult {
        let find = |key: &str| options.iter().find_map(|option| option.strip_prefix(key));
        let mut restart = RollingRestart::default();
        restart.filter.replicas_only = options.contains(&"replicas");
        restart.filter.pending = options.contains(&"if-pending");
        restart.filter.below_version = find("below=").and_then(|version| version.parse().ok());
        let due = find("in=").map(duration).transpose()?.map(|span| (self.now + span).0 / 1_000_000_000);
        self.begin_operation(Work::RollingRestart(restart), due.map(|due| due.to_string()));
        Ok(())
    }

    /// Requests an operation, as `POST /operation` does. A refusal is written to the transcript.
    pub(super) fn begin_operation(&mut self, work: Work, scheduled_at: Option<String>) {
        let (view, now) = (self.store.view(), self.now.0 / 1_000_000);
        match operation::begin(
            &view,
            self.store.settings.pause,
            "operator".to_owned(),
            work,
            scheduled_at,
            now,
        ) {
            Ok(begun) => {
                let starts = self.nodes.values().map(|node| (node.name.clone(), node.server.starts));
                self.checks.operation.starts = starts.collect();
                self.put_operation(begun);
            }
            Err(why) => self.say("store", &format!("refused: {why}")),
        }
    }

    pub(super) fn put_operation(&mut self, value: Operation) {
        self.store.records.operation = Some(Versioned { value, revision: self.store.commit() });
    }

    pub(super) fn open_operation(&self) -> Option<&Operation> {
        self.store.records.operation.as_ref().map(|record| &record.value).filter(|open| open.result.is_none())
    }

    /// Handles `await-phase SPAN WORDS`: waits until the sentence of the phase has these words.
    fn await_phase(&mut self, span: &str, words: &str) -> CommandResult {
        let end = self.now + duration(span)?;
        let mut revision = None;
        while let Some(open) = self.open_operation().filter(|_| self.now < end) {
            if revision != Some(self.store.revision) && open.work.to_string().contains(words) {
                return Ok(());
            }
            revision = Some(self.store.revision);
            self.run(POLL_INTERVAL);
        }
        Err("this phase has not come".to_owned())
    }

    /// Handles `expect operation open|done|cancelled|failed`.
    fn expect_operation(&self, wanted: &str) -> CommandResult {
        let operation = &self.store.records.operation.as_ref().ok_or("there is none")?.value;
        let state = match operation.result {
            None => "open",
            Some(OperationResult::Done) => "done",
            Some(OperationResult::Cancelled) => "cancelled",
            Some(OperationResult::Failed(_)) => "failed",
        };
        if state == wanted { Ok(()) } else { Err(format!("it is not so: {operation}")) }
    }

    /// Executes [`matriarch_core::Step::WriteOperation`].
    pub(super) fn write_operation(
        &mut self,
        name: &NodeName,
        operation: &Operation,
        guard: Revision,
        switchover: Option<&Failover>,
    ) -> CommandResult {
        let known = self.asks(name, true)?;
        if self.store.records.operation.as_ref().is_some_and(|record| record.revision == guard) {
            self.check_operation(operation);
            self.put_operation(operation.clone());
            if let Some(request) = switchover {
                let revision = Revision(self.store.revision);
                self.store.records.failover = Some(Versioned { value: request.clone(), revision });
            }
        }
        if known { Ok(()) } else { Err("the store did not answer in time".to_owned()) }
    }

    /// Checks a record before it is written: a member counts as restarted only if its server was.
    fn check_operation(&mut self, operation: &Operation) {
        match (&operation.work, &operation.result) {
            (Work::Credentials(_), Some(OperationResult::Done)) => {
                _ = self.outcome.counted.insert("a change of the passwords");
            }
            (Work::MemberRemoval(work), None) if work.phase == matriarch_dcs::RemovalPhase::Stop => {
                _ = self.outcome.counted.insert("a removal of a member");
            }
            _ => {}
        }
        let Work::RollingRestart(restart) = &operation.work else { return };
        self.outcome.counted.insert("a rolling restart");
        if operation.result == Some(OperationResult::Done) {
            self.outcome.counted.insert("a rolling restart that was done");
        }
        let last = restart.finished.last().filter(|turn| turn.result == TurnResult::Restarted);
        let is_next = matches!(restart.phase, RestartPhase::Restart(_) | RestartPhase::Finished);
        let is_own = self.checks.operation.starts.len() == self.nodes.len() && !self.store.was_restored;
        if let Some(name) = last.map(|turn| &turn.member).filter(|_| is_next && is_own)
            && self.checks.operation.starts[name] == self.nodes[name].server.starts
        {
            self.broken(format!("{name} counts as restarted, but its server was not"));
        }
    }

    /// Checks that no other server is down for this rolling restart when this node begins its own.
    pub(super) fn check_one_restart_at_a_time(&mut self, name: &NodeName) {
        let restarts = |name: &NodeName| {
            let daemon = self.nodes[name].daemon.as_ref()?;
            let (job, phase) = (&daemon.job.as_ref()?.0, daemon.memory.operation.phase.as_ref()?);
            daemon.memory.operation.runs(&job.task).then_some(phase.id)
        };
        let Some(id) = restarts(name).filter(|_| !self.store.was_restored) else { return };
        if let Some(other) = self.nodes.keys().find(|other| *other != name && restarts(other) == Some(id)) {
            self.broken(format!("{name} and {other} restart at the same time"));
        }
    }

    /// Runs until the open operation has ended. Returns false if there was none. Only an operator ends
    /// one of an unknown kind.
    pub(super) fn finish_operation(&mut self) -> bool {
        let (begun, end) = (self.now, self.now + END_TIMEOUT);
        if self.open_operation().and_then(Operation::waits_until).is_some() {
            // The time of a schedule comes by the wall clock of the leader, which may be an hour late.
            self.nodes.values_mut().for_each(|node| node.faults.wall_ahead = 0);
        }
        while let Some(open) = self.open_operation().filter(|open| !matches!(open.work, Work::Unknown(_))) {
            if self.now >= end {
                self.broken(format!("the operation does not end: {open}"));
                break;
            }
            self.run(Duration::from_millis(500));
        }
        self.now > begun
    }
}

/// Returns the lines of a command that a fault often strikes within `span` milliseconds.
pub(super) fn with_fault(sequence: &mut RandomSequence, command: &str, span: u64) -> String {
    let node = if sequence.roll(2) == 0 { "@leader" } else { sequence.pick(&NODES) };
    let later = sequence.roll(30);
    let fault = match sequence.roll(9) {
        0 => format!("kill-daemon {node}\nwait 1s\n{ALL_START}"),
        1 => format!("kill-daemon {node}\nwait {later}s\n{ALL_START}"),
        2 | 3 => format!("kill {node}\nwait {later}s\n{ALL_START}"),
        4 => format!("partition {node}\nwait {later}s\nheal"),
        5 => format!("kill-postmaster {node}"),
        6 => "cancel-operation".to_owned(),
        _ => String::new(),
    };
    format!("{command}\nwait {}ms\n{fault}\nwait {}s", sequence.roll(span), sequence.roll(20))
}

/// Requests a rolling restart. Most often something happens in one of its phases.
fn rolling_restart(sequence: &mut RandomSequence) -> String {
    let options = sequence.pick(&["", "", "", " replicas", " in=20s"]);
    let phase = sequence.pick(&["turn of", "catch up", "switchover", "turn of n3"]);
    let (node, later) = (sequence.pick(&NODES), sequence.roll(40));
    let what = match sequence.roll(8) {
        0 => "cancel-operation".to_owned(),
        1 | 2 => format!("kill-daemon @leader\nwait {later}s\n{ALL_START}"),
        3 => format!("kill @leader\nwait {later}s\n{ALL_START}"),
        4 => format!("kill-daemon {node}\nwait {later}s\nstart {node}"),
        5 => format!("fail {node} restart"),
        _ => return format!("rolling-restart{options}"),
    };
    format!("rolling-restart{options}\nawait-phase 3s {phase}\n{what}")
}

/// Adds rolling restarts to a third of the scripts with faults.
pub(super) fn with_rolling_restarts(script: &str, seed: u64) -> String {
    let mut sequence = RandomSequence::new(seed, 8);
    if is_calm(script) || sequence.roll(3) > 0 {
        return script.to_owned();
    }
    after_pauses(script, &mut sequence, 8, rolling_restart)
}
