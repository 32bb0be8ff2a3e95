//! Saves work while nothing changes in a random simulation. Daemons then decide only as often as
//! real idle ones, and clients write less often. After each change both are fast again.

use std::time::Duration;

use matriarch_config::NodeName;

use super::random::RandomPurpose;
use super::{IDLE_INTERVAL, World};

/// Time without a change after which the cluster is idle.
const IDLE_AFTER: Duration = Duration::from_secs(2);
/// Longest pause between two cycles in an idle cluster, as in the daemon.
const IDLE_CYCLE_INTERVAL: Duration = Duration::from_secs(2);
/// How long clients write often before the next line of a script, so that a fault meets open commits.
const BEFORE_FAULT: Duration = Duration::from_millis(600);
/// Longest pause of the clients in a cluster that is not idle, in milliseconds.
const CLIENT_PAUSE: u64 = 500;
/// Clients pause this many times longer in an idle cluster.
const IDLE_FACTOR: u64 = 10;

impl World {
    /// True if nothing has changed lately, and at most one server takes writes. Scenarios are never idle.
    pub(super) fn is_idle(&self) -> bool {
        self.chances.are_there() && self.now.since(self.changed_at) > IDLE_AFTER && self.writers() < 2
    }

    /// Notes a change: a line of the script, a step or a new reason. Ends the long pauses.
    pub(super) fn note_change(&mut self) {
        let (now, before) = (self.now, std::mem::replace(&mut self.changed_at, self.now));
        if !self.chances.are_there() || now.since(before) <= IDLE_AFTER {
            return;
        }
        let mut soon =
            || now + Duration::from_millis(self.chances.roll(RandomPurpose::Clients, CLIENT_PAUSE));
        self.clients_due = self.clients_due.map(|due| due.min(soon()));
        for daemon in self.nodes.values_mut().filter_map(|node| node.daemon.as_mut()) {
            daemon.cycle.wake = daemon.cycle.wake.min(soon());
        }
    }

    /// Handles `wait SPAN`.
    pub(super) fn wait(&mut self, span: Duration) {
        let idle = if self.chances.are_there() { span.saturating_sub(BEFORE_FAULT) } else { Duration::ZERO };
        if !idle.is_zero() {
            self.run(idle);
            self.note_change();
        }
        self.run(span - idle);
    }

    /// Returns the longest pause between two cycles of this node.
    pub(super) fn cycle_interval(&self, name: &NodeName) -> Duration {
        let interval = if self.is_idle() { IDLE_CYCLE_INTERVAL } else { IDLE_INTERVAL };
        self.nodes[name].clock.true_span(interval).min(interval)
    }

    /// Returns the time until the next write of the clients.
    pub(super) fn client_pause(&mut self) -> Duration {
        let millis = 100 + self.chances.roll(RandomPurpose::Clients, CLIENT_PAUSE - 100);
        Duration::from_millis(if self.is_idle() { millis * IDLE_FACTOR } else { millis })
    }
}
