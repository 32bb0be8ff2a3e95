//! A standby cluster that is not the partner may take over too. This cluster then takes no writes until a person has
//! chosen. It is never rewound, because that promotion may be a test (docs/src/design.md#followers).

use alloc::format;
use alloc::string::String;
use core::time::Duration;

use matriarch_config::FollowerState;

use crate::decision::Decision;
use crate::memory::Memory;
use crate::observation::{FollowerAnswer, Observation};
use crate::reason::Reason;
use crate::task::StopMode;
use crate::{partner, step_down};

/// How long an answer counts. It is longer than a pause and a timeout together.
const MAX_ANSWER_AGE: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the decision, or what replaces it because of a follower. `before` is the memory that it was made with.
pub fn check(seen: &Observation, before: Memory, decision: Decision) -> Decision {
    if partner::starts_primary(&decision) {
        let is_failover = partner::is_failover(seen, &before);
        return match obstacle(seen, !is_failover) {
            Some(because) => Decision::wait(seen, before, because).wake_by(seen.now + POLL_INTERVAL),
            None => decision,
        };
    }
    let takes_writes = seen.is_primary() && seen.holds_lease() && !seen.settings.pause;
    match obstacle(seen, false).filter(|_| takes_writes && seen.jobs.running.is_none()) {
        Some(because) => step_down::stop(seen, before, because, StopMode::Fast),
        None => decision,
    }
}

/// Returns why this cluster must not take writes. An unknown answer counts only if it `was_away`.
fn obstacle(seen: &Observation, was_away: bool) -> Option<Reason> {
    let settings = &seen.settings;
    let answers = seen.followers.as_ref().filter(|it| seen.now.since(it.asked) <= MAX_ANSWER_AGE);
    let mut followers = (settings.followers.iter())
        .filter(|(_, follower)| settings.standby_cluster.is_none() && !follower.is_partner_of(settings));
    followers.find_map(|(name, follower)| {
        let forget = format!("matriarchctl edit-config -s followers.{name}=");
        let why: String = match (follower.state, answers.and_then(|it| it.answers.get(name))) {
            (FollowerState::TookOver, _) | (_, Some(FollowerAnswer::TookOver)) => format!(
                "has taken over: to give up the commits that it lacks and follow it, run matriarchctl pair-cluster; if \
                 that was only a test, run {forget}"
            ),
            (_, Some(FollowerAnswer::Standby)) => return None,
            _ if !was_away => return None,
            (_, None) => "has not answered yet".into(),
            (FollowerState::Silent, Some(FollowerAnswer::Unknown(_))) => return None,
            (FollowerState::Following, Some(FollowerAnswer::Unknown(why))) => {
                format!("may have taken over ({why}); if you are sure that it has not, run {forget}")
            }
        };
        Some(Reason::WaitForFollower(format!("{name} {why}")))
    })
}
