//! Simulates `member remove`. Checks that no quorum counts on a member that is told to stop.

use matriarch_config::{NodeName, SynchronousMode};
use matriarch_core::{RequestedAction, operation};
use matriarch_dcs::Work;

use super::World;
use super::operation::with_fault;
use super::random::RandomSequence;
use super::random_script::{NODES, after_pauses, is_calm};
use super::script_commands::{CommandResult, known};

impl World {
    /// Handles `member-remove NAME`.
    pub(super) fn request_removal(&mut self, name: &str) -> CommandResult {
        match operation::first_removal_phase(
            &self.store.view(),
            &self.store.settings,
            known(self, name)?,
            None,
        ) {
            Ok(work) => self.begin_operation(work, None),
            Err(why) => self.say("store", &format!("refused: {why}")),
        }
        Ok(())
    }

    /// Handles `member-add NAME`: waits for the end of a removal, and lets that host join again with its data.
    pub(super) fn add_again(&mut self, name: &str) -> CommandResult {
        let name = known(self, name)?;
        if self
            .open_operation()
            .is_some_and(|open| matches!(open.work, Work::MemberRemoval(_) | Work::Credentials(_)))
        {
            self.end_faults();
            self.finish_operation();
        }
        if self.store.records.removed.remove(&name).is_some() {
            self.store.commit();
        }
        self.start_node(&name);
        Ok(())
    }

    /// Executes [`matriarch_core::Task::RemoveMember`].
    pub(super) fn remove_member(&mut self, leader: &NodeName, name: &NodeName) -> CommandResult {
        let is_answered = self.asks(leader, true)?;
        let view = self.store.view();
        let confirms = self.store.settings.synchronous.mode != SynchronousMode::Off
            && view.sync.as_ref().is_some_and(|sync| sync.value.standbys.contains(name.as_str()));
        if (confirms || view.failsafe.voters.contains(name))
            && !self.store.was_restored
            && self.store.settings.standby_cluster.is_none()
        {
            self.broken(format!("{name} is removed while a quorum counts on it"));
        }
        self.store.records.removed.insert(name.clone(), String::new());
        self.store.commit();
        if is_answered { Ok(()) } else { Err("the store did not answer in time".to_owned()) }
    }

    /// Begins the shutdown of a daemon that sees its removal.
    pub(super) fn stop_if_removed(&mut self, name: &NodeName) {
        let daemon = self.daemon(name);
        if daemon.store.view.as_ref().is_some_and(|view| view.removed.contains_key(name)) {
            daemon.ending.get_or_insert(RequestedAction::Stop);
        }
    }
}

fn removal(sequence: &mut RandomSequence) -> String {
    let node = sequence.pick(&NODES);
    format!("{}\nmember-add {node}", with_fault(sequence, &format!("member-remove {node}"), 600))
}

/// Adds removals of members to one script in four.
pub(super) fn with_removals(script: &str, seed: u64) -> String {
    let mut sequence = RandomSequence::new(seed, 33);
    if is_calm(script) || sequence.roll(4) != 0 {
        return script.to_owned();
    }
    after_pauses(script, &mut sequence, 12, removal)
}
