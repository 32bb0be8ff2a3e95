//! Simulates an operator who helps a cluster that cannot recover alone: reads the reasons of the
//! nodes and names a leader.

use matriarch_config::NodeName;
use matriarch_core::{Obstacle, Reason, ReinitCheck, RequestedAction};

use super::World;
use super::node::SimNode;

impl World {
    /// Clones the nodes again that do not follow a leader with an old leader key.
    fn rejoin_held(&mut self) {
        let held = |node: &&SimNode| {
            matches!(
                node.daemon.as_ref().and_then(|daemon| daemon.cycle.reason.as_ref()),
                Some(Reason::OldKey(_))
            )
        };
        let held: Vec<NodeName> = self.nodes.values().filter(held).map(|node| node.name.clone()).collect();
        for name in held {
            self.say(">", &format!("people have {name} cloned anew"));
            self.checks.commits.losing = true;
            let (force, from_leader, consent) = (false, false, ReinitCheck::Unasked);
            self.request(&name, RequestedAction::Reinitialize { force, from_leader, entry: None, consent });
        }
    }

    /// Names the standby with the most WAL as leader, if the nodes report that the store has old
    /// records. Also if the member that was named before does not become a primary.
    pub(super) fn name_new_leader(&mut self) {
        // Nodes report this only if the store really lost data.
        let lost = self.checks.commits.forgot.is_some();
        let is_restored_data_gone = !self.nodes.keys().any(|name| self.has_restored_data(name));
        // A leader that went on alone, and then lost WAL, leaves no member that is sure to have every commit.
        let is_reverted =
            self.nodes.values().any(|node| node.server.dir.as_ref().is_some_and(|dir| dir.reverted));
        let is_alone = self.store.records.sync.as_ref().is_some_and(|sync| sync.value.standbys.is_empty());
        let asks = |reason: Option<&Reason>| match reason {
            Some(Reason::NotEligible(Obstacle::OutsideFailsafe) | Reason::NeedVotes { .. }) => true,
            Some(Reason::NotEligible(Obstacle::BeforeRestore(_))) => lost || is_restored_data_gone,
            Some(Reason::NotEligible(Obstacle::NotSynchronous { .. })) => is_reverted && is_alone,
            Some(Reason::NotEligible(Obstacle::OldCopy { member, .. })) => {
                is_reverted && self.nodes.get(member).is_some_and(|node| node.daemon.is_none())
            }
            // An old backup of the store may have the position of the data that a restore has replaced.
            Some(Reason::NotEligible(Obstacle::Lag { .. })) => lost && self.checks.exchanged.is_some(),
            Some(Reason::NotEligible(why) | Reason::LeaseWithoutRight(why)) => {
                lost && matches!(
                    why,
                    Obstacle::OldRecords | Obstacle::PossibleLeader(_) | Obstacle::LaterTimeline { .. }
                )
            }
            _ => false,
        };
        let leads = self.store.records.leader.as_ref().map(|leader| leader.name.clone());
        let fails = leads.clone().filter(|name| {
            self.checks.commits.named.as_ref() == Some(name) && !self.nodes[name].server.writable()
        });
        if leads.is_some() && fails.is_none() {
            return self.rejoin_held();
        }
        // A node without a daemon is not listed, so it cannot be named.
        let able = |node: &SimNode| {
            node.daemon.is_some() && node.server.answers() && node.config.withheld.is_empty()
        };
        let mut daemons = self.nodes.values().filter_map(|node| node.daemon.as_ref());
        if fails.is_none() && !daemons.any(|daemon| asks(daemon.cycle.reason.as_ref())) {
            return;
        }
        let standbys = self.nodes.values().filter(|node| able(node) && fails.as_ref() != Some(&node.name));
        let most = standbys.filter(|node| node.config.tags.may_lead()).filter_map(|node| {
            let dir = node.server.dir.as_ref().filter(|dir| dir.minimum_lsn.is_none())?;
            Some(((dir.wal.timeline(), dir.wal.end), node.name.clone()))
        });
        let Some((_, name)) = most.max() else { return };
        let outside = |node: &SimNode| {
            let last = node.daemon.as_ref().and_then(|daemon| daemon.cycle.reason.as_ref());
            matches!(last, Some(Reason::NotEligible(Obstacle::OutsideFailsafe) | Reason::NeedVotes { .. }))
        };
        if self.store.settings.failsafe_mode && self.nodes.values().any(outside) {
            // The obstacle asks for this. `handover` first checks that no leader continues without
            // the store.
            self.say(">", "people turn failsafe mode off");
            let _ = self.setting("failsafe_mode=false");
        }
        self.say(">", &format!("people name {name}"));
        // If this name is refused now, the operator tries again later.
        let _ = self.handover(false, &[name.as_str()]);
    }
}
