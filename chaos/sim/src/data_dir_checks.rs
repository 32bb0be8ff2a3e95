//! Simulates the checks before a data directory is overwritten, or moved to the quarantine.

use matriarch_config::NodeName;
use matriarch_core::{ProcessState, ReinitCheck, RemovalReason, Task, Unfinished};
use matriarch_dcs::{OverwriteLock, Revision};

use super::World;

/// Refusal that scripts can request.
pub(super) const AT_RISK: &str =
    "acknowledged_data_at_risk: what it has is nowhere else and may have been acknowledged";

impl World {
    /// Takes or releases the lock for overwriting data.
    pub(super) fn write_overwrite_lock(
        &mut self,
        name: &NodeName,
        takes: bool,
        keeps_data: bool,
        guard: Revision,
    ) -> Result<(), String> {
        let is_answered = self.asks(name, true)?;
        if self.store.records.overwrite_lock.revision != guard {
            return if takes { Err("another member was faster".into()) } else { Ok(()) };
        }
        let revision = self.store.commit();
        self.store.records.overwrite_lock =
            OverwriteLock { holder: takes.then(|| name.clone()), keeps_data, revision };
        if is_answered { Ok(()) } else { Err("the store did not answer in time".into()) }
    }

    /// True if this job must fail at once without a change, because the local copy must be kept.
    pub(super) fn refuses(&self, name: &NodeName, task: &Task) -> bool {
        self.nodes[name].faults.refused
            && matches!(task, Task::Rewind { .. } | Task::CatchUp { .. } | Task::Reclone { .. })
    }

    /// Returns the result of the check before the server is stopped.
    pub(super) fn check_reinitialize(&self, name: &NodeName) -> ReinitCheck {
        let own = self.store.records.leader.as_ref().map(|leader| leader.name.clone());
        let leader = self.partner().filter(|_| self.store.settings.standby_cluster.is_some()).or(own);
        if self.nodes[name].faults.refused {
            return ReinitCheck::Refused(AT_RISK.into());
        }
        let proves = leader.is_some_and(|leader| {
            let server = self.nodes.get(&leader).map(|node| &node.server);
            self.linked(name, &leader) && server.is_some_and(|server| server.writable() && server.answers())
        });
        if proves {
            ReinitCheck::Given
        } else {
            ReinitCheck::Refused("the leader does not answer SQL".into())
        }
    }

    /// Removes a data directory if the proofs allow it.
    pub(super) fn retire(
        &mut self,
        name: &NodeName,
        removal_reason: RemovalReason,
        leader: Option<&NodeName>,
    ) -> Result<(), String> {
        if self.nodes[name].server.process != ProcessState::Gone {
            return Err("refused: processes of the instance are left".into());
        }
        if self.nodes[name].server.disk.unreadable {
            return Err("refused: the data directory cannot be read".into());
        }
        let unfinished = self.nodes[name].server.dir.as_ref().and_then(|dir| dir.marker);
        match leader {
            None if removal_reason == RemovalReason::UnfinishedBootstrap
                && unfinished == Some(Unfinished::Bootstrap) => {}
            None => return Err("refused: nothing proves another copy".into()),
            Some(leader) => {
                let is_partner = self.nodes.get(leader).is_some_and(|node| node.outside);
                let holds =
                    is_partner || self.store.records.leader.as_ref().is_some_and(|held| held.name == *leader);
                let writable = self.nodes.get(leader).is_some_and(|node| node.server.writable());
                if !holds || !writable || !self.linked(name, leader) {
                    return Err(format!("refused: {leader} does not prove to lead and to take writes"));
                }
            }
        }
        self.leaves_a_copy(name);
        self.node(name).server.dir = None;
        Ok(())
    }
}
