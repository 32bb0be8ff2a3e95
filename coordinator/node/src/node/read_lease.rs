//! Tells the lease thread whether statements need the read lease, and which standbys can renew it.

use matriarch_core::Observation;
use matriarch_core::read_lease::{
    CommitQuorum, {self},
};
use matriarch_dcs::Defect;

use crate::lease::reads::Terms;
use crate::lease::reads::renew::QuorumContact;
use crate::node::Node;

impl Node {
    /// Sets the terms for this observation. Call it before the decision, which may change the sync record.
    pub(super) fn set_read_lease_terms(&mut self, seen: &Observation) {
        let (is_needed, peers) = (read_lease::is_needed(seen), &self.members.peers);
        let quorum = CommitQuorum::of(seen).filter(|_| is_needed).map(|quorum| {
            let listed = peers.addresses().iter().filter(|(name, _)| quorum.standbys.contains(*name));
            let urls = listed.map(|(name, url)| (name.clone(), url.clone())).collect();
            QuorumContact {
                quorum,
                urls,
                client: peers.client(),
                scope: self.config.settings.node.scope.clone(),
            }
        });
        let (reads, paths) = (&self.lease.flags.reads, &self.config.settings.paths);
        if let Err(error) = reads.keep_file(paths) {
            let text = format!(
                "{} cannot be made ({error}), so clients can read old rows here during a failover: correct that",
                paths.read_lease_file().display()
            );
            if self.decisions.log_limit.allows("read lease", &text, seen.now) {
                tracing::error!("{text}");
            }
        }
        // A leader goes on after a moment, because it may have no successor.
        let unfit = seen.me.fitness.unfit();
        let is_distrusted = !seen.holds_lease()
            && !seen.is_primary()
            && (unfit.is_some_and(|it| it.defect == Defect::LostData)
                || (self.postgres.pages.is_unverified() && seen.view().handicap(unfit).is_some()));
        let is_distrusted = is_distrusted || self.postgres.pages.refuses_statements();
        let is_held = is_distrusted || self.postgres.pages.holds_statements();
        reads.set_terms(Terms {
            is_needed,
            is_held,
            is_distrusted,
            is_synchronous: read_lease::is_synchronous(seen),
            quorum,
        });
    }

    /// Removes the file of the read lease when the daemon ends, unless a server stays that has mapped it.
    pub(super) fn close_read_lease(&self) {
        if self.postgres.instance.postmaster().is_none() && !self.lease.flags.is_armed() {
            // A file that stays is used again.
            let _ = std::fs::remove_file(self.config.settings.paths.read_lease_file());
        }
    }
}
