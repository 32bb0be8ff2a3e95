//! The leader records the standby clusters that announce themselves, and asks each whether it was promoted.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use matriarch_api::problem::Kind;
use matriarch_config::{ClusterConfig, Follower, FollowerState, Followers, Generations};
use matriarch_core::{FollowerAnswer, FollowerAnswers, PartnerAnswer, PartnerState};
use matriarch_dcs::Moment;
use matriarch_member::other_cluster;
use matriarch_member::service::ServiceName;
use matriarch_member::settings::Settings;

use super::announcement;
use crate::background::Background;
use crate::runner::{Outcome, Service};

const INTERVAL: Duration = Duration::from_secs(1);
/// The pause while a follower is being created, for at most [`CREATION`].
const SHORT_INTERVAL: Duration = Duration::from_millis(200);
const CREATION: Duration = Duration::from_secs(30);
/// The pause between two questions of a primary.
const QUESTION_INTERVAL: Duration = Duration::from_secs(2);
/// After this time without an answer, a start no longer waits for a follower. It may have been deleted.
const SILENCE: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub struct FollowerWatch {
    contacts: BTreeMap<String, Contact>,
    /// When this leader has last added a follower.
    added_at: Option<Moment>,
}

/// What this leader remembers of a follower.
#[derive(Debug, Default)]
struct Contact {
    /// Since when this server has taken writes without knowing its role.
    unknown_since: Option<Moment>,
}

impl Contact {
    /// Judges an answer, and returns what the settings must say. `None`: it no longer follows.
    fn judge(
        &mut self,
        answer: &PartnerAnswer,
        (state, own): (FollowerState, &Generations),
        takes_writes: bool,
    ) -> (FollowerAnswer, Option<FollowerState>) {
        let (is_promoted, is_beside) =
            (answer.generations.is_news_to(own), answer.generations.is_beside_source());
        let why = match &answer.state {
            _ if is_promoted && !is_beside => {
                return (FollowerAnswer::TookOver, Some(FollowerState::TookOver));
            }
            // Until it takes writes, its last generation may be that of an earlier promotion.
            PartnerState::Primary(_) if is_promoted => return (FollowerAnswer::Standby, None),
            PartnerState::Standby => {
                self.unknown_since = None;
                return (FollowerAnswer::Standby, Some(FollowerState::Following));
            }
            PartnerState::Primary(_) => "it takes writes".to_owned(),
            PartnerState::Unknown(why) => why.clone(),
        };
        self.unknown_since = self.unknown_since.or(Some(answer.asked)).filter(|_| takes_writes);
        let is_gone = self.unknown_since.is_some_and(|since| answer.asked.since(since) >= SILENCE);
        (FollowerAnswer::Unknown(why), Some(if is_gone { FollowerState::Silent } else { state }))
    }
}

impl Service for FollowerWatch {
    const NAME: ServiceName = ServiceName::Followers;

    async fn pass(&mut self, background: &Background) -> Outcome {
        let (settings, status) = (background.settings(), background.status());
        let (cluster, view) = (&settings.cluster, background.view());
        let mut followers = cluster.followers.clone();
        followers.retain(|_, it| cluster.standby_cluster.is_none() && !it.is_partner_of(cluster));
        self.contacts.retain(|name, _| status.lease.is_some() && followers.contains_key(name));
        if status.lease.is_none() {
            background.followers.send_replace(None);
            background.problems.clear(Kind::WatchFollowers);
            return Ok(INTERVAL);
        }
        let is_creating = self.added_at.is_some_and(|at| Moment::now().since(at) < CREATION)
            && followers.values().any(|it| it.state == FollowerState::Silent);
        let last = background.followers.borrow().clone().filter(|last| {
            let is_recent = Moment::now().since(last.asked) < QUESTION_INTERVAL;
            is_recent && status.postgres.writable && !is_creating && last.answers.keys().eq(followers.keys())
        });
        let answers = match last {
            Some(last) => last.answers,
            None => self.ask(background, &settings, &mut followers).await,
        };
        let senders = status
            .postgres
            .server
            .iter()
            .flat_map(|server| &server.senders)
            .map(|row| row.application_name.as_str());
        let others: Vec<&str> =
            senders.filter(|name| view.members.keys().all(|it| it.as_str() != *name)).collect();
        if status.postgres.writable
            && let Some(session) = background.session().await
        {
            let announced = announcement::read_all(&session, &settings).await;
            for (name, follower) in announced.into_iter().filter(|(_, it)| !it.is_partner_of(cluster)) {
                add(&mut followers, &name, follower);
            }
        }
        if followers.len() > cluster.followers.len() {
            self.added_at = Some(Moment::now());
        }
        let (cause, way_out) = doubt(cluster, &answers, &others).unzip();
        background.problems.note(Kind::WatchFollowers, cause, &way_out.unwrap_or_default());
        // If an operator has changed the settings meanwhile, the write fails, and the next pass begins with theirs.
        if let Some(config) = view.config.as_ref().filter(|it| it.value == cluster.document)
            && followers != cluster.followers
        {
            let mut document = config.value.clone();
            Follower::write_all(&followers, &mut document);
            if matches!(background.dcs.write_config(&document, Some(config.revision)).await, Ok(true)) {
                tracing::info!(
                    "the standby clusters that follow this one are now {}",
                    serde_json::json!(followers)
                );
            }
        }
        Ok(if is_creating { SHORT_INTERVAL } else { INTERVAL })
    }

    /// A start waits for the answers, so they are fetched as soon as this member has the lease.
    async fn wake(background: &Background) {
        let mut statuses = background.status.subscribe();
        let (had_lease, known) =
            (background.status().lease.is_some(), background.settings().cluster.followers.clone());
        let mut snapshots = background.snapshot.subscribe();
        tokio::select! {
            _ = statuses.wait_for(|status| status.lease.is_some() && !had_lease && !known.is_empty()) => {}
            _ = snapshots.wait_for(|it| it.settings.cluster.followers != known) => {}
        }
    }
}

impl FollowerWatch {
    /// Asks all followers, tells the main loop, and updates their states.
    async fn ask(
        &mut self,
        background: &Background,
        settings: &Settings,
        followers: &mut Followers,
    ) -> BTreeMap<String, FollowerAnswer> {
        let (view, asked, took_writes) =
            (background.view(), Moment::now(), background.status().postgres.writable);
        let servers = |follower: &Follower| settings.servers_of(&follower.servers(), &view, Settings::remote);
        let questions = followers.values().map(|it| other_cluster::question(settings, &view, servers(it)));
        let replies = join_all(questions.collect::<Vec<_>>()).await;
        let (takes_writes, mut answers) =
            (took_writes && background.status().postgres.writable, BTreeMap::new());
        for ((name, follower), reply) in std::mem::take(followers).into_iter().zip(replies) {
            let known = (follower.state, &settings.cluster.generations);
            let (answer, state) =
                self.contacts.entry(name.clone()).or_default().judge(&reply.answer, known, takes_writes);
            // Only a person takes that back: the cluster that has taken over may have commits.
            let state = if follower.state == FollowerState::TookOver { Some(follower.state) } else { state };
            if state.is_none() {
                tracing::warn!(
                    "the standby cluster {name} was promoted as a test or a migration: both take writes"
                );
            }
            followers.extend(state.map(|state| (name.clone(), Follower { state, ..follower })));
            answers.insert(name, answer);
        }
        let new = (!answers.is_empty()).then(|| FollowerAnswers { asked, answers: answers.clone() });
        let before = background.followers.send_replace(new).map(|it| it.answers).unwrap_or_default();
        if before != answers {
            background.refresh.notify_one();
        }
        answers
    }
}

/// Adds a follower, or updates its hosts. Two clusters may have the same name, and members without a leader may each
/// have announced only themselves.
fn add(followers: &mut Followers, name: &str, new: Follower) {
    let is_same = |known: &Follower| known.servers().overlaps(&new.servers());
    let same: Vec<(String, Follower)> = followers.extract_if(.., |_, known| is_same(known)).collect();
    if let Some((name, first)) = same.first() {
        let is_part = first.state == FollowerState::Silent && new.servers().hosts().count() == 1;
        let host = if is_part { first.host.clone() } else { new.host };
        let state = same.iter().map(|(_, it)| it.state).fold(new.state, Ord::max);
        followers.insert(name.clone(), Follower { host, port: new.port, state });
        return;
    }
    let numbered = (2..=followers.len() + 1).map(|number| format!("{name}-{number}"));
    if let Some(name) = [name.to_owned()].into_iter().chain(numbered).find(|it| !followers.contains_key(it)) {
        followers.insert(name, new);
    }
}

/// Returns the cause and the way out if this cluster would not notice a takeover. `senders` are those that stream from
/// it without being members. The leader of a standby cluster calls itself `SCOPE/NAME`.
fn doubt(
    cluster: &ClusterConfig,
    answers: &BTreeMap<String, FollowerAnswer>,
    senders: &[&str],
) -> Option<(String, String)> {
    let streaming: Vec<String> =
        senders.iter().filter_map(|name| Some(announcement::name_of(name.rsplit_once('/')?.0))).collect();
    let unknown = cluster.followers.iter().find_map(|(name, follower)| {
        let Some(FollowerAnswer::Unknown(why)) = answers.get(name) else { return None };
        let way_out = format!(
            "let these members log in there; if it is gone, run matriarchctl edit-config -s followers.{name}="
        );
        let matters = follower.state == FollowerState::Following || streaming.contains(name);
        matters.then(|| (format!("{name} does not say that it is a standby cluster ({why})"), way_out))
    });
    let is_alone = cluster.partner_cluster.is_none() && cluster.standby_cluster.is_none();
    let unnamed = streaming.first().filter(|_| is_alone && cluster.followers.is_empty()).map(|name| {
        let way_out = "upgrade it and let its superuser log in here, or run matriarchctl pair-cluster";
        (format!("{name} has not said where its servers are"), way_out.to_owned())
    });
    unknown.or(unnamed)
}

#[cfg(test)]
mod tests {
    use matriarch_core::PartnerPrimary;
    use matriarch_dcs::{Lsn, Timeline};
    use serde_json::json;

    use super::*;

    /// Plays answers, each `(second, what the follower says, this server takes writes)`. Returns the last state.
    fn after(answers: &[(u64, &str, bool)]) -> Option<FollowerState> {
        let (mut contact, mut state) = (Contact::default(), Some(FollowerState::Silent));
        for &(second, said, takes_writes) in answers {
            let generation =
                json!({"since": "west", "timeline": 2, "beside_source": said.contains("beside")});
            let generations = said.contains("promoted").then(|| json!([generation]));
            let primary = PartnerPrimary {
                timeline: Timeline(2),
                switches: Vec::new(),
                settled: true,
                other_version: None,
                oldest_wal: Lsn(0),
            };
            let answer = PartnerAnswer {
                asked: Moment::default() + Duration::from_secs(second),
                state: match said.split(' ').next() {
                    Some("standby") => PartnerState::Standby,
                    Some("primary") => PartnerState::Primary(primary),
                    _ => PartnerState::Unknown(said.into()),
                },
                generations: Generations::read(&json!({"generations": generations})),
                hosts: Vec::new(),
                removed: Vec::new(),
            };
            state = contact.judge(&answer, (state?, &Generations::default()), takes_writes).1;
        }
        state
    }

    #[test]
    fn only_the_follower_knows_whether_its_promotion_is_a_takeover() {
        let (following, took_over) = (Some(FollowerState::Following), Some(FollowerState::TookOver));
        for (said, state) in [
            ("primary promoted", took_over),
            ("standby promoted", took_over),
            ("minority promoted", took_over),
            ("primary promoted beside", None),
            ("standby promoted beside", following),
            ("primary", following),
        ] {
            for (before, takes_writes) in [("standby", true), ("nothing", true), ("standby", false)] {
                let answers = [(0, "standby", true), (2, before, takes_writes), (4, said, takes_writes)];
                assert_eq!(after(&answers), state, "{answers:?}");
            }
        }
    }

    #[test]
    fn only_a_cluster_at_work_stops_waiting_for_a_follower() {
        for (takes_writes, state) in [(true, FollowerState::Silent), (false, FollowerState::Following)] {
            let replies =
                [(0, "standby", true), (2, "nothing", takes_writes), (4000, "nothing", takes_writes)];
            assert_eq!(after(&replies), Some(state));
        }
    }

    #[test]
    fn two_followers_may_have_the_same_name() {
        let mut followers = Followers::new();
        for host in ["a", "c", "b", "a,b", "b"] {
            add(
                &mut followers,
                "main",
                Follower { host: host.into(), port: 5432, state: FollowerState::Silent },
            );
        }
        let hosts: Vec<_> = followers.iter().map(|(name, it)| (name.as_str(), it.host.as_str())).collect();
        assert_eq!(hosts, [("main", "a,b"), ("main-2", "c")]);
    }
}
