//! Asks the other members for their status. All are asked at once, each with a deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use matriarch_api::client::RestClient;
use matriarch_config::NodeName;
use matriarch_core::{DetachRequest, Peer, PeerReply};
use matriarch_dcs::{ClusterView, Moment, PeerAnswer, Revision};
use serde_json::Value;
use tokio::task::JoinSet;

/// Timeout for one answer. It is long enough for a busy member, because only that one may have
/// every commit. Later answers of other members still count (`coordinator/core/src/peers.rs`).
const TIMEOUT: Duration = Duration::from_millis(900);

/// Open questions and received answers.
pub struct Peers {
    client: RestClient,
    scope: String,
    answers: Arc<BTreeMap<NodeName, Peer>>,
    /// REST addresses of the members. A store restored from an old backup may not have them.
    addresses: BTreeMap<NodeName, String>,
    known_revision: Option<Revision>,
    /// The last request to stop replicating from an old leader.
    pub detach_request: Option<DetachRequest>,
    questions: JoinSet<(NodeName, Moment, Option<PeerAnswer>)>,
}

impl Peers {
    /// Starts with no answers, and with the addresses that an earlier run saved.
    pub fn new(client: RestClient, scope: &str, addresses: BTreeMap<NodeName, String>) -> Self {
        Self {
            client,
            scope: scope.to_owned(),
            answers: Arc::default(),
            addresses,
            known_revision: None,
            detach_request: None,
            questions: JoinSet::new(),
        }
    }

    /// The HTTP client for the other members.
    pub fn client(&self) -> RestClient {
        self.client.clone()
    }

    /// The last answer of each member.
    pub fn answers(&self) -> Arc<BTreeMap<NodeName, Peer>> {
        self.answers.clone()
    }

    /// Asks these members for their current status. If `detach_request` is set, it is sent first: it asks
    /// the standby to stop replicating from an old leader.
    pub fn ask(&mut self, names: &BTreeSet<NodeName>, detach_request: Option<&Value>) {
        for name in names {
            if self.answers.get(name).is_some_and(|peer| peer.answer == PeerReply::Waiting) {
                continue;
            }
            let asked = Moment::now();
            let Some(url) = self.addresses.get(name).cloned() else {
                self.note(name.clone(), Peer { asked, answer: PeerReply::Nothing });
                continue;
            };
            self.note(name.clone(), Peer { asked, answer: PeerReply::Waiting });
            let (client, name, scope) = (self.client.clone(), name.clone(), self.scope.clone());
            let detach_request = detach_request.cloned();
            self.questions.spawn(async move {
                if let Some(detach_request) = detach_request {
                    // The status shows if the standby has detached.
                    let _ = client
                        .ask(
                            "POST",
                            &matriarch_dcs::url::call_url(&url, "matriarch/detach"),
                            Some(&detach_request),
                            TIMEOUT,
                        )
                        .await;
                }
                // Patroni ignores the query. Matriarch checks its Postgres before it answers.
                let answer = client.ask("GET", &format!("{url}?fresh"), None, TIMEOUT).await.ok();
                let document: Option<Value> =
                    answer.and_then(|answer| serde_json::from_slice(&answer.body).ok());
                let document = document.filter(|document| PeerAnswer::is_from(document, &scope, &name));
                (name, asked, document.as_ref().and_then(PeerAnswer::read))
            });
        }
    }

    /// The REST addresses of the known members.
    pub fn addresses(&self) -> &BTreeMap<NodeName, String> {
        &self.addresses
    }

    /// Adds the addresses that an earlier run saved, unless the store has listed newer ones.
    pub fn add_saved_addresses(&mut self, addresses: BTreeMap<NodeName, String>) {
        for (name, url) in addresses {
            self.addresses.entry(name).or_insert(url);
        }
    }

    /// Processes the next answer. Pends while no question is open.
    pub async fn next(&mut self) {
        match self.questions.join_next().await {
            Some(Ok((name, asked, answer))) => {
                let answer = match answer {
                    Some(answer) => PeerReply::Answered(Moment::now(), answer),
                    None => PeerReply::Nothing,
                };
                self.note(name, Peer { asked, answer });
            }
            Some(Err(error)) => tracing::error!(%error, "a request to a member panicked"),
            None => std::future::pending().await,
        }
    }

    fn note(&mut self, name: NodeName, peer: Peer) {
        Arc::make_mut(&mut self.answers).insert(name, peer);
    }

    /// Stores the addresses of the members in this view. Removes members that are neither listed
    /// nor expected.
    pub fn update_addresses(&mut self, view: &ClusterView, expected: impl Fn(&NodeName) -> bool) {
        if self.known_revision.replace(view.revision) == Some(view.revision) {
            return;
        }
        let is_known = |name: &NodeName| view.members.contains_key(name) || expected(name);
        self.addresses.retain(|name, _| is_known(name));
        for (name, member) in &view.members {
            match &member.api_url {
                Some(url) if self.addresses.get(name) != Some(url) => {
                    self.addresses.insert(name.clone(), url.clone());
                }
                Some(_) => {}
                None => drop(self.addresses.remove(name)),
            }
        }
        if !self.answers.keys().all(is_known) {
            Arc::make_mut(&mut self.answers).retain(|name, _| is_known(name));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is a failed test, in its helpers too")]

    use matriarch_api::client::ClientSettings;
    use matriarch_dcs::Member;

    use super::*;

    fn listing(revision: i64, members: &[(&NodeName, &str)]) -> ClusterView {
        let member = |url: &str| Member { api_url: Some(url.to_owned()), ..Member::default() };
        let members = members.iter().map(|(name, url)| ((*name).clone(), member(url))).collect();
        ClusterView { revision: Revision(revision), members, ..ClusterView::default() }
    }

    /// F74: a store restored from an old backup may not list the members with newer data.
    #[test]
    fn where_a_member_was_is_known_as_long_as_it_is_expected() {
        let mut peers =
            Peers::new(RestClient::new(&ClientSettings::default()).unwrap(), "demo", BTreeMap::new());
        let [one, two] = ["n1", "n2"].map(|name| NodeName::new(name).unwrap());
        peers.update_addresses(&listing(1, &[(&one, "http://a"), (&two, "http://b")]), |_| false);
        peers.update_addresses(&listing(2, &[(&one, "http://c")]), |_| true);
        assert_eq!(peers.addresses.get(&one).map(String::as_str), Some("http://c"));
        assert_eq!(peers.addresses.get(&two).map(String::as_str), Some("http://b"));
        peers.update_addresses(&listing(3, &[(&one, "http://c")]), |name| *name == one);
        assert_eq!(peers.addresses.get(&two), None, "neither listed nor expected");
    }

    #[test]
    fn another_members_answer_does_not_count() {
        let name = NodeName::new("n1").unwrap();
        let speaks =
            |patroni: Value| PeerAnswer::is_from(&serde_json::json!({ "patroni": patroni }), "demo", &name);
        assert!(speaks(serde_json::json!({"scope": "demo", "name": "n1"})));
        assert!(speaks(serde_json::json!({"scope": "demo"})));
        assert!(!speaks(serde_json::json!({"scope": "demo", "name": "n2"})));
        assert!(!speaks(serde_json::json!({"scope": "other", "name": "n1"})));
    }
}
