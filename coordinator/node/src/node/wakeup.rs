//! Decides when the node wakes up while nothing happens, so that an idle node uses little CPU.

use std::sync::Arc;

use matriarch_config::SynchronousMode;
use matriarch_dcs::{Moment, SuspendTimer};
use tokio::sync::Notify;

use crate::node::Node;

/// What ends the wait of the main loop if no other event does.
pub struct Wakeup {
    /// When the next decision is due.
    pub at: Moment,
    /// Wakes the loop at that time.
    pub timer: SuspendTimer,
    /// Only time has passed since the last cycle.
    pub idle: bool,
    /// A REST request needs a new observation.
    pub refresh: Arc<Notify>,
}

impl Wakeup {
    /// The first decision is due at once.
    pub fn new(refresh: Arc<Notify>) -> Self {
        Self { at: Moment::now(), timer: SuspendTimer::new(), idle: false, refresh }
    }
}

impl Node {
    /// Time of the next cycle if no event happens. The end of the lease limits it, so that the node
    /// can step down in time.
    pub(crate) fn next_cycle_time(&self) -> Moment {
        // The lease thread renews only if the loop has begun a cycle within `ttl`.
        let interval = self
            .postgres
            .instance
            .check_interval(self.commits_wait())
            .min(self.config.settings.cluster.ttl / 2);
        // A decision that is due within the interval needs no other cycle before it.
        let now = Moment::now();
        let next = if self.wakeup.at <= now + interval { self.wakeup.at } else { now.add_aligned(interval) };
        let next = self.reload_ends().filter(|end| *end > now).map_or(next, |end| next.min(end));
        self.lease.state.borrow().leading().map_or(next, |held| next.min(held.soft))
    }

    /// Returns true if commits wait for a standby. The node must then notice its failure at once.
    fn commits_wait(&self) -> bool {
        self.config.settings.cluster.synchronous.mode != SynchronousMode::Off
    }

    /// Returns true if a running leader has nothing new to decide.
    pub(crate) fn quick_check(&mut self) -> bool {
        let leads = self.lease.state.borrow().leading().is_some();
        if !leads
            || self.commits_wait()
            || self.reload_ends().is_some()
            || !self.postgres.instance.quick_check(&self.config.settings)
        {
            return false;
        }
        self.lease.flags.note_cycle();
        let now = Moment::now();
        self.publisher.status.send_modify(|status| {
            Arc::make_mut(status).last_cycle = now;
        });
        true
    }
}
