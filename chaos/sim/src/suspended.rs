//! Parts of a host that are stopped: by a signal, or because the whole host is suspended.

use matriarch_dcs::Moment;

use super::node::SimNode;

/// The stopped parts of a host, each with its start time.
#[derive(Debug, Clone, Default)]
pub struct SuspendedParts {
    /// The whole daemon.
    pub daemon: Option<Moment>,
    /// Only its lease thread.
    pub lease: Option<Moment>,
    /// Only the main loop.
    pub main_loop: Option<Moment>,
    /// The whole host: start and end time. `true` if its clock stops too, as a hypervisor can do.
    pub host: Option<(Moment, Moment, bool)>,
}

impl SimNode {
    /// True if neither the daemon nor the fencer can act. Then only the kernel can stop clients
    /// (F37).
    pub fn is_unfenced(&self) -> bool {
        self.keeps_no_deadline() && self.fencer.as_ref().is_none_or(|fencer| fencer.stopped.is_some())
    }

    /// True if no process can end the epoch of this node, and the kernel has not closed its port yet.
    pub fn has_open_port(&self, now: Moment) -> bool {
        self.is_unfenced() && self.port_closes.is_some_and(|closes| now < closes)
    }

    fn keeps_no_deadline(&self) -> bool {
        self.daemon.is_none() || self.stopped.daemon.is_some() || self.stopped.lease.is_some()
    }

    /// True if this node cannot end its epoch. No process can act, or the daemon does not know that
    /// a pause is over, or the fencer had no deadline because of a pause.
    pub fn knows_no_promise(&self) -> bool {
        let unarmed = self.fencer.as_ref().is_none_or(|fencer| fencer.fires.is_none());
        self.is_unfenced()
            || self.daemon.as_ref().is_some_and(|daemon| daemon.settings.pause)
            || (self.keeps_no_deadline() && unarmed)
    }
}
