//! Simulates the loss of a site, and the partner cluster. The partner is one server of the kind `outside`.

use std::sync::Arc;

use matriarch_config::{Generations, NodeName};
use matriarch_core::{PARTNER, PartnerAnswer, PartnerPrimary, PartnerState};
use matriarch_dcs::{Epoch, Lsn};

use super::network::Traffic;
use super::script_commands::CommandResult;
use super::{ANSWER_DELAY, TIMEOUT, World};

impl World {
    /// Handles `kill-site NODE` and `partition-site NODE [with store]` for the site of this node. The store stays with
    /// the other sites, unless the script says so.
    pub(super) fn site_fault(&mut self, verb: &str, name: &NodeName, rest: &[&str]) -> CommandResult {
        let site = self.nodes[name].config.site.clone().ok_or("it has no site")?;
        let names = self.names();
        let (mut inside, mut outside): (Vec<_>, Vec<_>) =
            names.iter().partition(|name| self.nodes[*name].config.site.as_ref() == Some(&site));
        if verb == "kill-site" {
            return inside.iter().try_for_each(|name| self.verb(&["kill", name.as_str()]));
        }
        let store = NodeName::new("store").map_err(|error| error.to_string())?;
        if rest == ["with", "store"] { &mut inside } else { &mut outside }.push(&store);
        let mut pairs = inside.iter().flat_map(|one| outside.iter().map(move |other| (one, other)));
        pairs.try_for_each(|(one, other)| self.verb(&["cut", one.as_str(), other.as_str()]))
    }

    pub(super) fn partner(&self) -> Option<NodeName> {
        let host = self.store.settings.partner_cluster.as_ref()?.host.as_ref()?;
        NodeName::new(host).ok().filter(|name| self.nodes.get(name).is_some())
    }

    /// Returns the server that a task means.
    pub(super) fn partner_or(&self, name: &NodeName) -> NodeName {
        self.partner().filter(|_| name.as_str() == PARTNER).unwrap_or_else(|| name.clone())
    }

    pub(super) fn ask_partner(&mut self, name: &NodeName) {
        let is_reached = self.partner().is_some_and(|partner| self.passes(Traffic::Wal, name, &partner));
        let question = (self.now + if is_reached { ANSWER_DELAY } else { TIMEOUT }, self.clock(name));
        self.daemon(name).members.partner_due.get_or_insert(question);
    }

    /// Returns true if an answer has arrived.
    pub(super) fn receive_partner_answer(&mut self, name: &NodeName) -> bool {
        let now = self.now;
        let Some((_, asked)) = self.daemon(name).members.partner_due.take_if(|(due, _)| *due <= now) else {
            return false;
        };
        let partner = self.partner().filter(|partner| self.passes(Traffic::Wal, name, partner));
        let node = partner.map(|partner| &self.nodes[&partner]);
        let (state, generations) =
            match node.and_then(|node| Some((node.server.primary, node.leader_history(Epoch::default())?))) {
                Some((true, it)) => {
                    let (timeline, switches) = (it.timeline, it.switches);
                    let primary = PartnerPrimary {
                        timeline,
                        switches,
                        settled: true,
                        other_version: None,
                        oldest_wal: Lsn(0),
                    };
                    (PartnerState::Primary(primary), promoted_partner())
                }
                Some((false, _)) => (PartnerState::Standby, Generations::default()),
                None => (PartnerState::Unknown("it does not answer".to_owned()), Generations::default()),
            };
        let (state, generations) = match (&self.partner_cluster, state) {
            (Some(partner), PartnerState::Standby) if !partner.has_majority => {
                (PartnerState::Unknown("most of it does not answer".to_owned()), partner.generations.clone())
            }
            (Some(partner), state @ (PartnerState::Standby | PartnerState::Primary(_))) => {
                (state, partner.generations.clone())
            }
            (_, state) => (state, generations),
        };
        self.daemon(name).members.partner =
            Some(PartnerAnswer { asked, state, generations, hosts: Vec::new(), removed: Vec::new() });
        true
    }

    /// Adds a generation for a promotion that has none.
    pub(super) fn record_promotion(&mut self, name: &NodeName) -> CommandResult {
        self.asks(name, true)?;
        let timeline = self.store.records.claimed.1;
        let settings = Arc::make_mut(&mut self.store.settings);
        let mut before = settings.clone();
        before.standby_cluster = Some(matriarch_config::StandbyCluster::default());
        settings.generations =
            Generations::after_change(&before, settings, (timeline.0, ""), Default::default());
        self.store.records.config = Some(self.store.commit());
        Ok(())
    }

    /// Takes the generations of the partner. With `follows`, it also becomes the source of this cluster.
    pub(super) fn record_partner(&mut self, name: &NodeName, follows: bool) -> CommandResult {
        self.asks(name, true)?;
        let answer = self.daemon(name).members.partner.clone().ok_or("the partner has not answered")?;
        let settings = Arc::make_mut(&mut self.store.settings);
        // An operator may have promoted this cluster since the decision.
        let is_replaced = follows && answer.generations.is_after(&settings.generations);
        if is_replaced {
            settings.standby_cluster = settings.partner_cluster.clone();
        }
        if is_replaced
            || (settings.standby_cluster.is_some() && matches!(answer.state, PartnerState::Primary(_)))
        {
            if answer.generations.is_after(&settings.generations) {
                matriarch_config::ClusterSwitchover::write(None, &mut settings.document);
            }
            settings.generations = answer.generations;
        }
        self.store.records.config = Some(self.store.commit());
        Ok(())
    }
}

/// The generations of a partner that takes writes. It was promoted once, and knew of no promotion of this cluster.
fn promoted_partner() -> Generations {
    Generations::read(&serde_json::json!({"generations": [{"since": "partner", "timeline": 0}]}))
}
