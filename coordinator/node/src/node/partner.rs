//! Asks the servers of the partner cluster for their role, generations and members, and records what they say.

use std::sync::Arc;

use anyhow::Context as _;
use matriarch_api::problem::Kind;
use matriarch_config::{ClusterConfig, ClusterSwitchover, StandbyCluster};
use matriarch_core::{CHOOSE_CLUSTER, PartnerAnswer, PartnerState};
use matriarch_dcs::{ClusterView, Moment};
use matriarch_member::other_cluster::{self, ClusterReply, TIMEOUT};
use matriarch_member::settings::Settings;
use serde_json::Value;
use tokio::task::JoinSet;

use crate::node::Node;
use crate::node::cluster_promotion::PromotionRecorder;
use crate::node::cluster_switchover::SwitchoverWorker;

/// The questions to the partner cluster.
#[derive(Debug, Default)]
pub struct Partner {
    asking: JoinSet<ClusterReply>,
    last: Option<ClusterReply>,
    pub(super) switchover: SwitchoverWorker,
    pub(super) promotion: PromotionRecorder,
}

impl Partner {
    /// Waits for the next answer, or for the end of a step of a switchover.
    pub async fn next(&mut self) {
        tokio::select! {
            Some(reply) = self.asking.join_next() => self.last = reply.ok(),
            () = self.switchover.next() => {}
        }
    }

    /// The revision of the partner's keyring in the last answer; 0 if it has told none.
    pub fn keyring_revision(&self) -> u64 {
        self.last.as_ref().map_or(0, |reply| reply.keyring_revision)
    }

    /// True if the partner hands over to this cluster, by its last answer.
    pub(super) fn has_offer(&self) -> bool {
        self.last.as_ref().is_some_and(|reply| reply.offer.is_some())
    }

    /// What the last answer says about the partner. `None` if it was not verified.
    pub fn role(&self) -> Option<&'static str> {
        match self.last.as_ref()?.answer.state {
            PartnerState::Primary(_) => Some("primary"),
            PartnerState::Standby => Some("standby"),
            PartnerState::Unknown(_) => None,
        }
    }

    /// Host and port of the primary in the last answer.
    pub fn primary(&self) -> Option<(String, u16)> {
        self.last.as_ref()?.primary.clone()
    }
}

impl Node {
    /// Returns the last answer, and reports a partner that needs a person. One that does not answer would keep this
    /// cluster from starting after a power failure.
    pub(super) fn partner_answer(&mut self) -> Option<PartnerAnswer> {
        self.members.partner.promotion.observe(&self.config.settings);
        let cluster = &self.config.settings.cluster;
        let last = &mut self.members.partner.last;
        last.take_if(|reply| {
            cluster.partner_cluster.is_none() || Moment::now().since(reply.answer.asked) > TIMEOUT * 10
        });
        let answer = last.as_ref().map(|reply| reply.answer.clone());
        let (cause, way_out) = match (&answer, last.as_ref().and_then(|reply| reply.other_version)) {
            (Some(PartnerAnswer { state: PartnerState::Unknown(why), .. }), _) => (
                Some(why.clone()),
                "start its servers, let these members log in there, or correct partner_cluster",
            ),
            (_, version) => (
                version
                    .map(|version| format!("it runs PostgreSQL {version}, so no WAL passes between the two")),
                "create the standby cluster again, with the version of the other one",
            ),
        };
        self.problems.note(Kind::ReachPartner, cause, way_out);
        let is_rival = |answer: &&PartnerAnswer| {
            matches!(answer.state, PartnerState::Primary(_))
                && cluster.standby_cluster.is_none()
                && !answer.generations.is_after(&cluster.generations)
        };
        let rival = answer.as_ref().filter(is_rival);
        if rival.is_some_and(|rival| cluster.generations.is_after(&rival.generations)) {
            let cause = "it still takes writes, although this cluster has replaced it";
            self.problems.note(
                Kind::AgreeWithPartner,
                Some(cause.to_owned()),
                "run matriarchctl demote-cluster there",
            );
        } else {
            let cause = "both clusters take writes, and neither has replaced the other";
            self.problems.note(Kind::AgreeWithPartner, rival.map(|_| cause), CHOOSE_CLUSTER);
            if self.problems.escalate(Kind::AgreeWithPartner) {
                tracing::error!("{cause}: {CHOOSE_CLUSTER}");
            }
        }
        answer
    }

    /// Gives Postgres the hosts of this cluster, for the partner to read. While a member is missing, the list changes
    /// only if it lacks a host, because a reload must not delay a failover.
    pub(super) fn list_hosts_for_partner(&mut self) {
        let settings = &self.config.settings;
        let Some(view) = self.store.watched.borrow().view.clone() else { return };
        let mut hosts = Vec::new();
        if settings.cluster.partner_cluster.is_some() {
            let own = &settings.server.address;
            let others = view.members.values().filter_map(|member| member.postgres_address());
            hosts.push(own.host.clone());
            hosts.extend(
                others.filter(|(host, port)| *host != own.host && *port == own.port).map(|(host, _)| host),
            );
            hosts.extend(view.removed_hosts().into_values().map(|host| format!("-{host}")));
        }
        let is_listed =
            |slot: &String| view.members.keys().any(|name| matriarch_core::slot_name(name.as_str()) == *slot);
        let is_due = hosts.iter().any(|host| !settings.hosts.contains(host))
            || (hosts != settings.hosts && view.status.retain_slots.iter().all(is_listed));
        if is_due {
            Arc::make_mut(&mut self.config.settings).hosts = hosts;
            self.config.must_apply = true;
            self.wakeup.at = Moment::now();
        }
    }

    /// Begins a question to all servers of the partner, unless one is open.
    pub(super) fn ask_partner(&mut self) {
        let settings = &self.config.settings;
        if settings.cluster.partner_cluster.is_some() && self.members.partner.asking.is_empty() {
            let view = self.store.watched.borrow().view.clone().unwrap_or_default();
            self.members.partner.asking.spawn(question(settings, &view));
        }
    }

    /// Writes the last answer into the settings of the cluster. With `may_follow`, a partner that has taken over also
    /// becomes its source.
    pub(super) async fn record_partner(&self, may_follow: bool) -> anyhow::Result<()> {
        let config = self.store.watched.borrow().view.as_ref().and_then(|view| view.config.clone());
        let config = config.context("the store has no settings")?;
        let answer =
            &self.members.partner.last.as_ref().context("the partner cluster has not answered")?.answer;
        let document = with_answer(&config.value, answer, may_follow);
        // If an operator has changed the settings meanwhile, the write fails and the next cycle decides again.
        if document == config.value || !self.store.dcs.write_config(&document, Some(config.revision)).await? {
            return Ok(());
        }
        if may_follow {
            tracing::warn!("the partner cluster has taken over, so this cluster is now its standby cluster");
        } else {
            let changed = matriarch_config::command_settings::differences(&config.value, &document);
            tracing::info!("the partner cluster has reported a change of {}", changed.join(", "));
        }
        Ok(())
    }
}

/// Returns the hosts of the members that the partner has removed, except those that are members here. Empty if it does
/// not answer.
pub(super) async fn removed_hosts(settings: &Settings, view: &ClusterView) -> Vec<String> {
    let own: Vec<_> = view.members.values().filter_map(|member| member.postgres_address()).collect();
    let mut removed = question(settings, view).await.answer.removed;
    removed.retain(|host| own.iter().all(|(own, _)| own != host));
    removed
}

/// Asks all servers of the partner.
pub(super) fn question(
    settings: &Settings,
    view: &ClusterView,
) -> impl Future<Output = ClusterReply> + use<> {
    other_cluster::question(settings, view, settings.partner_servers(view, Settings::remote))
}

/// Returns the settings with what the partner has said. It compares the generations again, because an operator may have
/// promoted this cluster since the decision.
fn with_answer(before: &Value, answer: &PartnerAnswer, may_follow: bool) -> Value {
    let (cluster, mut document) = (ClusterConfig::from_document(before).0, before.clone());
    let Some(partner) = &cluster.partner_cluster else { return document };
    let mut update_hosts = |name: &str, section: &StandbyCluster| {
        let new = answer
            .hosts
            .iter()
            .map(String::as_str)
            .filter(|host| section.hosts().all(|known| known != *host));
        let kept = section.hosts().filter(|host| answer.removed.iter().all(|removed| removed != host));
        let all: Vec<&str> = kept.chain(new).collect();
        if !all.is_empty() && !all.iter().copied().eq(section.hosts()) {
            matriarch_config::patch::merge(
                &mut document,
                &serde_json::json!({name: {"host": all.join(",")}}),
            );
        }
    };
    update_hosts("partner_cluster", partner);
    // A source with other hosts is not the partner, but for example a proxy in front of it.
    let is_partner =
        |source: &&StandbyCluster| source.hosts().any(|host| partner.hosts().any(|it| it == host));
    if let Some(source) = cluster.standby_cluster.as_ref().filter(is_partner) {
        update_hosts("standby_cluster", source);
    }
    let is_replaced = may_follow && answer.generations.is_after(&cluster.generations);
    if is_replaced {
        let source = document.get("partner_cluster").cloned();
        matriarch_config::patch::merge(&mut document, &serde_json::json!({"standby_cluster": source}));
    }
    if is_replaced || (cluster.standby_cluster.is_some() && matches!(answer.state, PartnerState::Primary(_)))
    {
        answer.generations.write(&mut document);
        if answer.generations.is_after(&cluster.generations) {
            ClusterSwitchover::write(None, &mut document);
        }
    }
    document
}

#[cfg(test)]
mod tests {
    use matriarch_config::Generations;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cluster_that_was_promoted_after_the_answer_does_not_follow() {
        let (west, east) = (json!({"since": "west", "timeline": 5}), json!({"since": "east", "timeline": 9}));
        let answer = PartnerAnswer {
            asked: Moment::default(),
            state: PartnerState::Standby,
            generations: Generations::read(&json!({"generations": [west]})),
            hosts: vec!["b".to_owned(), "a".to_owned()],
            removed: vec!["gone".to_owned()],
        };
        let partner = json!({"host": "a,b"});
        let replaced = with_answer(&json!({"partner_cluster": {"host": "gone,a"}}), &answer, true);
        assert_eq!(
            replaced,
            json!({"partner_cluster": partner, "standby_cluster": partner, "generations": [west]})
        );
        let promoted = json!({"partner_cluster": partner, "generations": [west, east]});
        assert_eq!(with_answer(&promoted, &answer, true), promoted);
    }
}
