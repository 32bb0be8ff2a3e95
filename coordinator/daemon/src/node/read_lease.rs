//! Tells the lease thread whether statements need the read lease, and which standbys can renew it.

use matriarch_core::Observation;
use matriarch_core::read_lease::{self, CommitQuorum};

use crate::lease::reads::renew::QuorumContact;
use crate::node::Node;

impl Node {
    /// Sets the terms for this observation. Call it before the decision, which may change the sync record.
    pub(super) fn set_read_lease_terms(&self, seen: &Observation) {
        let (is_needed, peers) = (read_lease::is_needed(seen), &self.members.peers);
        let contact = CommitQuorum::of(seen).filter(|_| is_needed).map(|quorum| {
            let listed = peers.addresses().iter().filter(|(name, _)| quorum.standbys.contains(*name));
            let urls = listed.map(|(name, url)| (name.clone(), url.clone())).collect();
            QuorumContact {
                quorum,
                urls,
                client: peers.client(),
                scope: self.config.settings.node.scope.clone(),
            }
        });
        self.lease.flags.reads.set_terms(is_needed, contact);
    }

    /// Removes the file of the read lease when the daemon ends, unless a server stays that has mapped it.
    pub(super) fn close_read_lease(&self) {
        if self.postgres.instance.postmaster().is_none() && !self.lease.flags.is_armed() {
            // A file that stays is used again.
            let _ = std::fs::remove_file(self.config.settings.paths.read_lease_file());
        }
    }
}
