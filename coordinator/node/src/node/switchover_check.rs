//! Answers `GET /operation/check`: asks the questions that the leader asks before a switchover, and changes nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use matriarch_api::command::CommandReply;
use matriarch_api::command::switchover::{CHECK_SWITCHOVER, Objection, SwitchoverCheck};
use matriarch_config::NodeName;
use matriarch_core::slots::{left_behind_text, missing_on_member};
use matriarch_core::{Obstacle, STANDSTILL, planned_obstacle};
use matriarch_dcs::{Lsn, Moment, PeerAnswer};
use matriarch_postgres::fitness;
use tokio::task::JoinSet;

use crate::jobs::JobContext;

/// Timeout for the status of a member.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The members that have answered, each with the time of its answer.
type Answers = BTreeMap<NodeName, (Moment, PeerAnswer)>;

/// Returns what a switchover would lose, and what speaks against each standby. `obstacles` is what keeps each member
/// from leading, as in `why`.
pub async fn run(context: JobContext, obstacles: BTreeMap<NodeName, Option<Obstacle>>) -> CommandReply {
    let Some(session) = &context.session else { return CommandReply::text(503, "Postgres does not answer") };
    let losses =
        fitness::switchover_losses(session, (&context.settings.paths, &context.settings.local())).await;
    let first = ask(&context).await;
    let mut last = first.clone();
    let is_replaying =
        |name| matches!(obstacle(&context, name, &first, &first), Some(Obstacle::Replaying { .. }));
    // A second answer shows the speed of the replay.
    if first.keys().any(is_replaying) {
        tokio::time::sleep(STANDSTILL).await;
        last = ask(&context).await;
    }
    let mut candidates = BTreeMap::new();
    for (name, known) in obstacles.into_iter().filter(|(name, _)| *name != context.settings.node.name) {
        let replayed = |answers: &Answers| answers.get(&name).and_then(|(_, answer)| answer.replayed);
        let known = known.and_then(|known| at_present(known, context.flushed, last.get(&name)));
        let objection = match (known, obstacle(&context, &name, &first, &last)) {
            (Some(known), _) => Some(Objection { cause: known.to_string(), is_passing: false }),
            (None, Some(obstacle)) => {
                let is_passing = match obstacle {
                    Obstacle::Replaying { .. } => replayed(&last) > replayed(&first),
                    _ => matches!(obstacle, Obstacle::NoVotesYet(_)),
                };
                let cause = if is_passing { format!("{obstacle:#}") } else { obstacle.to_string() };
                Some(Objection { cause, is_passing })
            }
            (None, None) => missing_slots(&context, &name, &last),
        };
        candidates.insert(name.to_string(), objection);
    }
    CHECK_SWITCHOVER.reply(200, &SwitchoverCheck { losses, candidates })
}

/// Corrects an obstacle by the member's new answer. It comes from a record or an answer that can be some seconds old.
fn at_present(known: Obstacle, flushed: Lsn, answer: Option<&(Moment, PeerAnswer)>) -> Option<Obstacle> {
    let Some((_, answer)) = answer else { return Some(known) };
    match known {
        Obstacle::Lag { limit, .. } => {
            let bytes = flushed.ahead_of(answer.wal_at_least());
            (bytes > limit).then_some(Obstacle::Lag { bytes, limit })
        }
        Obstacle::Unfit(_) if answer.limits.unfit.is_none() => None,
        Obstacle::Unreachable | Obstacle::NotRunning(_) if answer.is_running() => None,
        known => Some(known),
    }
}

async fn ask(context: &JobContext) -> Answers {
    let mut requests = JoinSet::new();
    for (name, member) in &context.view.members {
        let (name, url, client) = (name.clone(), member.api_url.clone(), context.client.clone());
        requests.spawn(async move {
            let answer = client.ask("GET", &format!("{}?fresh", url?), None, TIMEOUT).await.ok()?;
            Some((name, (Moment::now(), PeerAnswer::read(&answer.json()?)?)))
        });
    }
    requests.join_all().await.into_iter().flatten().collect()
}

/// Objects to a member that lacks logical slots of the leader.
fn missing_slots(context: &JobContext, name: &NodeName, answers: &Answers) -> Option<Objection> {
    let (settings, slots_of) = (&context.settings, |name| answers.get(name)?.1.logical_slots.as_ref());
    let missing =
        missing_on_member(&settings.cluster, &context.view, slots_of(&settings.node.name), slots_of(name));
    (!missing.is_empty() && settings.cluster.standby_cluster.is_none())
        .then(|| Objection { cause: left_behind_text(name.as_str(), &missing), is_passing: false })
}

fn obstacle(context: &JobContext, name: &NodeName, first: &Answers, last: &Answers) -> Option<Obstacle> {
    let Some((now, answer)) = last.get(name) else { return Some(Obstacle::Unreachable) };
    let earlier = first.get(name).and_then(|(at, answer)| Some((*at, answer.replayed?)));
    planned_obstacle(&context.view, (*now, answer), earlier, |name| last.get(name)?.1.limits.abstains_for)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_new_answer_ends_only_the_obstacles_that_it_disproves() {
        let answer = |state: &str| {
            let body = json!({"state": state, "role": "replica", "xlog": {"received_location": 90}});
            (Moment::now(), PeerAnswer::read(&body).unwrap())
        };
        let (running, starting) = (answer("running"), answer("starting"));
        let lag = |bytes, limit| Obstacle::Lag { bytes, limit };
        for (known, answer, present) in [
            (Obstacle::Unreachable, Some(&running), None),
            (Obstacle::Unreachable, Some(&starting), Some(Obstacle::Unreachable)),
            (Obstacle::Unreachable, None, Some(Obstacle::Unreachable)),
            (Obstacle::NotRunning("starting".into()), Some(&running), None),
            (Obstacle::Nofailover, Some(&running), Some(Obstacle::Nofailover)),
            (lag(50, 20), Some(&running), None),
            (lag(50, 5), Some(&running), Some(lag(10, 5))),
        ] {
            assert_eq!(at_present(known, Lsn(100), answer), present);
        }
    }
}
