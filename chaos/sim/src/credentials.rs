//! Simulates a change of the passwords: members make, fetch and confirm keyrings.

use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::operation::{KeyringDuty, keyring_duty, open_change};
use matriarch_dcs::Moment;

use super::World;
use super::operation::with_fault;
use super::random::RandomSequence;
use super::random_script::{after_pauses, is_calm};

/// How long one duty takes.
const DUTY_TIME: Duration = Duration::from_millis(100);
/// Delay before a duty that has failed is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The work of a daemon on its keyring.
#[derive(Debug, Clone, Default)]
pub struct SimKeyringWorker {
    /// When the present duty ends.
    due: Option<Moment>,
    /// The keyring that it has confirmed, and whether it was the primary then.
    confirmed: Option<(String, bool)>,
}

impl World {
    /// Begins or finishes the duty of a member, and notes what its record must say.
    pub(super) fn do_keyring_duty(&mut self, name: &NodeName) {
        let (now, local) = (self.now, self.clock(name));
        let Some(view) = self.daemon(name).store.view.clone() else { return };
        let (mut own, mut worker) =
            (self.nodes[name].saved.keyring.clone(), std::mem::take(&mut self.daemon(name).keyring));
        let (leads, is_primary) = (self.daemon(name).leads(local), self.nodes[name].server.writable());
        let is_confirmed =
            |worker: &SimKeyringWorker, id: &str| worker.confirmed == Some((id.to_owned(), is_primary));
        match keyring_duty(&view, name, &own, leads, is_confirmed(&worker, &own.id)) {
            None => (worker.due, own.problem) = (None, None),
            Some(_) if now < *worker.due.get_or_insert(now + DUTY_TIME) => {}
            Some(duty) => {
                own.problem = None;
                match duty {
                    KeyringDuty::Fetch(source, _) if self.answers_calls(source, name) => {
                        let theirs = &self.nodes[source].saved.keyring;
                        if theirs.revision >= own.revision {
                            (own.revision, own.id) = (theirs.revision, theirs.id.clone());
                        }
                    }
                    KeyringDuty::Fetch(source, _) => {
                        own.problem = Some(format!("the keyring of {source} cannot be fetched"));
                    }
                    KeyringDuty::Make(work) => {
                        (own.revision, own.id) = (work.revision, format!("{name}-{}", now.0));
                    }
                    KeyringDuty::Confirm(_) => worker.confirmed = Some((own.id.clone(), is_primary)),
                }
                worker.due = Some(now + if own.problem.is_some() { RETRY_DELAY } else { DUTY_TIME });
            }
        }
        own.in_force = open_change(&view).is_some() && is_confirmed(&worker, &own.id);
        self.node(name).saved.keyring = own;
        let daemon = self.daemon(name);
        daemon.cycle.wake = worker.due.map_or(daemon.cycle.wake, |due| due.min(daemon.cycle.wake));
        daemon.keyring = worker;
    }

    fn answers_calls(&self, name: &NodeName, caller: &NodeName) -> bool {
        let node = &self.nodes[name];
        node.daemon.is_some()
            && node.stopped.daemon.is_none()
            && self.hears(name.as_str(), caller.as_str())
            && self.hears(caller.as_str(), name.as_str())
    }
}

/// Adds changes of the passwords to one script in four.
pub(super) fn with_new_passwords(script: &str, seed: u64) -> String {
    let mut sequence = RandomSequence::new(seed, 32);
    if is_calm(script) || sequence.roll(4) != 0 {
        return script.to_owned();
    }
    after_pauses(script, &mut sequence, 12, |sequence| with_fault(sequence, "new-passwords", 2000))
}
