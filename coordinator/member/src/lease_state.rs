//! What the lease thread publishes.

use matriarch_core::HeldLease;
use matriarch_dcs::{Epoch, Moment, StoreSession};

/// The current state of the lease.
#[derive(Debug, Clone, Default)]
pub struct LeaseState {
    /// The session in the store. The member record expires with it.
    pub session: Option<StoreSession>,
    /// The leader lease.
    pub held: Option<HeldLease>,
    /// The last epoch in which this node released the lease on purpose.
    pub released: Option<Epoch>,
    /// True if the store does not answer to this thread. The watch may not notice that, because a
    /// suspended store or a network that drops packets closes no connection.
    pub silent: bool,
    /// How often the instance was killed at the hard deadline.
    pub fenced: u64,
    /// Failsafe mode: the epoch in which enough members allowed the leader to continue, and its soft
    /// deadline.
    pub failsafe_deadline: Option<(Epoch, Moment)>,
    /// Why there is no fencer. Without a fencer this node must not lead.
    pub no_fencer: Option<String>,
    /// Why the instance could not be killed at the hard deadline.
    pub kill_error: Option<String>,
}

impl LeaseState {
    /// Returns the leader lease if it is still valid.
    pub fn leading(&self) -> Option<HeldLease> {
        self.held.filter(|held| Moment::now() < held.soft)
    }
}
