//! Checks which members may become leader, and returns the obstacle for each of the others (as in
//! Patroni).

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use matriarch_config::{NodeName, SynchronousMode};
use matriarch_dcs::{ClusterView, Defect, Lsn, PeerAnswer, Timeline};

use crate::observation::{Observation, PeerReply};
use crate::obstacle::Obstacle;
use crate::peers::{MAX_SHOWN_ANSWER_AGE, answered_recently};
use crate::postgres::DataDirState;
use crate::sync::{candidate, primary};
use crate::{failsafe, fitness, site, slots};

/// Returns an obstacle if the local standby lags too much to become leader.
#[must_use]
pub fn lag_obstacle(seen: &Observation, view: &ClusterView) -> Option<Obstacle> {
    let (running, _) = seen.standby()?;
    position_obstacle(
        seen,
        view,
        &seen.me.name,
        (Some(running.wal_end.at_least()), Some(running.timeline)),
        false,
    )
}

/// Returns an obstacle if a promotion from this timeline would undo a restore, and lose all commits since.
/// Only a failover by name may do that. A switchover must not lose data.
fn restore_obstacle(view: &ClusterView, name: &NodeName, timeline: Option<Timeline>) -> Option<Obstacle> {
    let restore = view.restore_lacking_on(name.as_str(), timeline?)?;
    (!candidate::loss_accepted(view, name.as_str())).then(|| Obstacle::BeforeRestore(restore.member.clone()))
}

/// Returns an obstacle if the promotion of the local standby would undo a restore.
pub fn own_restore_obstacle(seen: &Observation, view: &ClusterView) -> Option<Obstacle> {
    // An undo that is not recorded yet has data from before the last restore.
    let (running, _) = seen.standby().filter(|_| seen.replaces().is_none())?;
    restore_obstacle(view, &seen.me.name, Some(running.timeline))
}

/// True if this member has restored data, and no member was promoted since the restore. The position and
/// the timeline in the store then belong to the replaced data.
pub fn has_restored_data(seen: &Observation, view: &ClusterView, name: &NodeName) -> bool {
    // The daemon may have died before it recorded the restore.
    let is_marked = *name == seen.me.name && seen.replaces().is_some();
    is_marked || view.has_restored_data(name.as_str())
}

/// Returns an obstacle if the member may lack synchronous commits. A restore is named first, because the
/// operator must know it before a failover by name.
pub fn sync_obstacle(seen: &Observation, view: &ClusterView, name: &NodeName) -> Option<Obstacle> {
    let obstacle = candidate::membership_obstacle(seen, view, name)?;
    let timeline = view.members.get(name).and_then(|member| member.wal.timeline);
    restore_obstacle(view, name, timeline).or(Some(obstacle))
}

fn position_obstacle(
    seen: &Observation,
    view: &ClusterView,
    name: &NodeName,
    (position, timeline): (Option<Lsn>, Option<Timeline>),
    ignore_lag: bool,
) -> Option<Obstacle> {
    if has_restored_data(seen, view, name) {
        return None;
    }
    restore_obstacle(view, name, timeline)
        .or_else(|| loss_obstacle(seen, view, position).filter(|_| !ignore_lag))
        .or_else(|| check_timeline(seen, view, timeline))
}

/// Returns an obstacle if a promotion at this position loses more than the settings allow. The lag is
/// measured against the leader's last published position. In a synchronous mode, WAL that no standby has
/// confirmed does not count, because it has no commit that a client relies on.
pub fn loss_obstacle(seen: &Observation, view: &ClusterView, position: Option<Lsn>) -> Option<Obstacle> {
    let limit = seen.settings.failover.maximum_lag;
    let confirmed = view.status.confirmed.filter(|_| primary::mode(seen) != SynchronousMode::Off);
    let bytes = confirmed.or(view.status.optime).unwrap_or_default().ahead_of(position.unwrap_or_default());
    (bytes > limit).then_some(Obstacle::Lag { bytes, limit })
}

/// Returns an obstacle if `check_timeline` is on, and this timeline is older than the cluster's.
pub fn check_timeline(
    seen: &Observation,
    view: &ClusterView,
    timeline: Option<Timeline>,
) -> Option<Obstacle> {
    let (own, cluster) = (timeline.unwrap_or_default(), view.timeline());
    let is_on = seen.settings.failover.check_timeline && seen.settings.standby_cluster.is_none();
    (is_on && own < cluster).then_some(Obstacle::OldTimeline { own, cluster })
}

/// Returns the obstacle for another member, from its record in the store and its own answer.
#[must_use]
pub fn obstacle_of_peer(
    seen: &Observation,
    view: &ClusterView,
    name: &NodeName,
    ignore_lag: bool,
) -> Option<Obstacle> {
    let Some(member) = view.members.get(name) else { return Some(Obstacle::Unreachable) };
    if !member.tags.may_lead() {
        return Some(Obstacle::Nofailover);
    }
    let excluded = || sync_obstacle(seen, view, name);
    if let Some(obstacle) = failsafe::obstacle(seen, view, name).or_else(excluded) {
        return Some(obstacle);
    }
    match seen.peers.get(name).map(|peer| &peer.answer) {
        None | Some(PeerReply::Waiting) => Some(Obstacle::NotAsked),
        Some(PeerReply::Nothing) => Some(Obstacle::Unreachable),
        Some(PeerReply::Answered(_, answer)) => obstacle_in_answer(seen, view, name, answer, ignore_lag),
    }
}

fn obstacle_in_answer(
    seen: &Observation,
    view: &ClusterView,
    name: &NodeName,
    answer: &PeerAnswer,
    ignore_lag: bool,
) -> Option<Obstacle> {
    if !answer.tags.may_lead() {
        return Some(Obstacle::Nofailover);
    }
    if answer.limits.watchdog_failed {
        return Some(Obstacle::Watchdog);
    }
    if let Some(why) = &answer.limits.withheld {
        return Some(Obstacle::UnsafeToLead(why.clone()));
    }
    if answer.limits.disk_hangs {
        return Some(Obstacle::DiskHangs);
    }
    if !answer.is_running() {
        return Some(Obstacle::NotRunning(answer.state.clone()));
    }
    if answer.limits.low_settings {
        return Some(Obstacle::LowSettings);
    }
    if let Some(unfit) = view.handicap(answer.limits.unfit.as_ref())
        && unfit.defect.needs_operator()
        && !candidate::loss_accepted(view, name.as_str())
    {
        return Some(Obstacle::Unfit(unfit.clone()));
    }
    position_obstacle(seen, view, name, (Some(answer.wal_at_least()), answer.timeline), ignore_lag)
}

/// Returns the obstacle for another member, only from its record in the store.
fn obstacle_in_record(seen: &Observation, view: &ClusterView, name: &NodeName) -> Option<Obstacle> {
    let member = view.members.get(name)?;
    if !member.tags.may_lead() {
        return Some(Obstacle::Nofailover);
    }
    if let Some(obstacle) = sync_obstacle(seen, view, name) {
        return Some(obstacle);
    }
    if !member.is_running() {
        return Some(Obstacle::NotRunning(member.state.clone()));
    }
    position_obstacle(seen, view, name, (member.wal.xlog_location, member.wal.timeline), false)
}

/// Bytes of WAL that a standby replays in about one second. Smaller differences between members do
/// not count.
const REPLAY_BYTES_PER_SECOND: u64 = 64 << 20;

/// Returns roughly how many seconds a standby needs to replay the received WAL before it can take
/// writes.
#[must_use]
pub fn replay_time(position: Lsn, replayed: Option<Lsn>) -> u64 {
    replayed.map_or(0, |replayed| position.ahead_of(replayed) / REPLAY_BYTES_PER_SECOND)
}

/// In a switchover, the old leader has stopped writing. A standby that still has this many bytes to replay is slow.
const SLOW_BACKLOG: u64 = 2 << 20;

/// Ranks the WAL that a standby has not replayed. Less is better.
fn backlog(seen: &Observation, position: Lsn, replayed: Option<Lsn>) -> u64 {
    match seen.view().failover.as_ref().is_some_and(|request| request.value.leader.is_some()) {
        true => replayed.map_or(0, |replayed| position.ahead_of(replayed) / SLOW_BACKLOG),
        false => replay_time(position, replayed),
    }
}

/// What keeps a standby from serving at once: a full disk, a defect, a delay, and its [`backlog`]. Less is better.
type Readiness = (bool, Option<Defect>, bool, u64);

fn own_readiness(seen: &Observation) -> Readiness {
    let (is_delayed, time) = seen.standby().map_or((false, 0), |(running, standby)| {
        (standby.paused || standby.delayed, backlog(seen, running.wal_end.at_least(), Some(standby.replayed)))
    });
    (seen.storage.disk.full, seen.me.fitness.unfit().map(|unfit| unfit.defect), is_delayed, time)
}

fn readiness(seen: &Observation, answer: &PeerAnswer) -> Readiness {
    let time = backlog(seen, answer.wal_at_least(), answer.replayed);
    (answer.limits.disk_full, fitness::defect(answer), answer.replay.delayed, time)
}

/// Returns a member in the wanted site that can lead as well as this standby. The last primary does not count, because
/// it has just failed or handed over.
pub fn candidate_in_wanted_site(seen: &Observation, view: &ClusterView) -> Option<Obstacle> {
    let ((own, _), wanted) = (seen.standby()?, site::wanted(seen, view)?);
    let is_as_good = |name: &&NodeName| {
        // It does not compare its WAL with a standby that the sync record does not name.
        let has_wal = |answer: &PeerAnswer| {
            answer.wal_end.is_some_and(|end| end.covers(own.wal_end))
                || !candidate::must_compare_with(seen, view, &seen.me.name)
        };
        site::is_wanted(seen, view, name)
            && candidate::published_by(view, name).is_none()
            && obstacle_of_peer(seen, view, name, false).is_none()
            && candidate::answer(seen, name).is_some_and(|answer| {
                answer.timeline == Some(own.timeline)
                    && has_wal(answer)
                    && readiness(seen, answer) <= own_readiness(seen)
            })
    };
    let member = view.members.keys().find(is_as_good)?.clone();
    Some(Obstacle::OtherSite { member, site: String::from(wanted) })
}

/// Returns the member that should lead instead of this node, and why.
pub fn better_candidate(seen: &Observation, view: &ClusterView) -> Option<Obstacle> {
    let running = seen.postgres.running.as_ref();
    let own = running.map(|running| running.wal_end.at_least()).unwrap_or_default();
    let timeline = running.map(|running| running.timeline).unwrap_or_default();
    let replayed = running.and_then(|running| running.standby.as_ref()).map(|standby| standby.replayed);
    let (own_time, is_here) = (own_readiness(seen), site::is_wanted(seen, view, &seen.me.name));
    for (name, member) in view.members.iter().filter(|(name, _)| **name != seen.me.name) {
        let Some(PeerReply::Answered(_, answer)) = seen.peers.get(name).map(|peer| &peer.answer) else {
            continue;
        };
        if answer.primary {
            return Some(Obstacle::PrimaryAlive(name.clone()));
        }
        if !candidate::must_compare_with(seen, view, name) {
            continue;
        }
        let is_broken =
            answer.limits.watchdog_failed || answer.limits.disk_hangs || answer.replay.wal_damaged;
        if !member.tags.may_lead() || !answer.tags.may_lead() || is_broken {
            continue;
        }
        let theirs = answer.wal_at_least();
        // Compare positions only on the same timeline: WAL that an old leader wrote after its
        // replacement is not part of the cluster's history (F102).
        let their_timeline = answer.timeline.unwrap_or(timeline);
        if their_timeline < timeline {
            continue;
        }
        if their_timeline > timeline {
            if obstacle_of_peer(seen, view, name, false).is_none() {
                return Some(Obstacle::LaterTimeline { member: name.clone(), timeline: their_timeline });
            }
            continue;
        }
        if theirs > own {
            return Some(Obstacle::Behind { member: name.clone(), bytes: theirs.ahead_of(own) });
        }
        let time = readiness(seen, answer);
        // Such a member waits for an operator, so nothing speaks for it but its WAL.
        if fitness::defect(answer).is_some_and(Defect::needs_operator)
            && answer.limits.unfit.as_ref() != seen.me.fitness.unfit()
        {
            continue;
        }
        if theirs == own && time < own_time {
            if seen.storage.disk.full {
                return Some(Obstacle::DiskFull);
            }
            if let Some(unfit) =
                seen.me.fitness.unfit().filter(|own| fitness::defect(answer) < Some(own.defect))
            {
                return Some(Obstacle::Unfit(unfit.clone()));
            }
            let bytes = own.ahead_of(replayed.unwrap_or(own));
            return Some(Obstacle::SlowerReplay { member: name.clone(), bytes });
        }
        let (rank, mine) = (answer.tags.failover_priority(), seen.me.tags.failover_priority());
        // The site counts more than the priority (as in Patroni).
        let is_elsewhere = is_here && !site::is_wanted(seen, view, name);
        if theirs == own && time == own_time && rank > mine && !is_elsewhere {
            return Some(Obstacle::LowerPriority { member: name.clone(), theirs: rank, own: mine });
        }
    }
    None
}

/// Returns the current obstacle of every other member.
pub fn obstacles_of_others(seen: &Observation, view: &ClusterView) -> BTreeMap<NodeName, Option<Obstacle>> {
    let obstacle = |name: &NodeName| {
        // Members are not asked while the cluster is healthy. Then use the record in the store
        // instead of an old answer.
        let asked =
            seen.peers.get(name).is_some_and(|peer| seen.now.since(peer.asked) < MAX_SHOWN_ANSWER_AGE);
        match obstacle_of_peer(seen, view, name, false) {
            // A member publishes each change of its state at once, so its record is newer than that answer.
            Some(Obstacle::NotRunning(_)) if view.members.get(name).is_some_and(|it| it.is_running()) => {
                obstacle_in_record(seen, view, name)
            }
            obstacle if asked && obstacle != Some(Obstacle::NotAsked) => obstacle,
            _ => obstacle_in_record(seen, view, name),
        }
    };
    let others = view.members.keys().filter(|name| **name != seen.me.name);
    others.map(|name| (name.clone(), obstacle(name))).collect()
}

/// Returns why an eligible member should not take over from a healthy leader: wrong timeline or
/// full disk.
pub fn switchover_obstacle(seen: &Observation, name: &NodeName) -> Option<Obstacle> {
    timeline_obstacle(seen, name).or_else(|| has_full_disk(seen, name).then_some(Obstacle::DiskFull))
}

/// Returns an obstacle if the member is on another timeline than this leader.
pub fn timeline_obstacle(seen: &Observation, name: &NodeName) -> Option<Obstacle> {
    let cluster = seen.postgres.running.as_ref()?.timeline;
    let PeerReply::Answered(_, answer) = &seen.peers.get(name)?.answer else { return None };
    let own = answer.timeline?;
    (own != cluster).then_some(Obstacle::OldTimeline { own, cluster })
}

/// Returns eligible members that have all WAL of this timeline up to `end`, in the order of [`successors`].
pub fn members_with_wal(seen: &Observation, timeline: Timeline, end: Lsn) -> Vec<NodeName> {
    let successors = successors(seen, &seen.view(), timeline, end).into_iter();
    successors.filter(|(_, answer)| answer.wal_at_least() >= end).map(|(name, _)| name).collect()
}

/// Returns the members on this timeline that could lead if they had all WAL up to `end`, with their answers.
/// Members that can take writes soonest come first, then those in the wanted site, then those with the highest
/// priority.
pub fn successors<'a>(
    seen: &'a Observation,
    view: &ClusterView,
    timeline: Timeline,
    end: Lsn,
) -> Vec<(NodeName, &'a PeerAnswer)> {
    let is_eligible = |(name, answer): &(NodeName, &PeerAnswer)| {
        answer.timeline.is_none_or(|theirs| theirs == timeline)
            && obstacle_of_peer(seen, view, name, true).is_none()
    };
    let others = view.members.keys().filter(|name| **name != seen.me.name);
    let answers = others.filter_map(|name| Some((name.clone(), candidate::answer(seen, name)?)));
    let mut found: Vec<_> = answers.filter(is_eligible).collect();
    found.sort_by_cached_key(|(name, answer)| {
        // The consumers of a logical slot that a member lacks could not continue there.
        let lacks_slots = !slots::left_behind(seen, view, name).is_empty();
        let missing = end.ahead_of(answer.wal_at_least());
        (
            answer.limits.disk_full,
            fitness::defect(answer),
            answer.replay.delayed,
            lacks_slots,
            backlog(seen, end, answer.replayed),
            !site::is_wanted(seen, view, name),
            -answer.tags.failover_priority(),
            missing,
        )
    });
    found
}

/// Returns an eligible member that answered recently and has flushed all WAL of this stopped
/// server.
pub fn candidate_with_all_wal(seen: &Observation) -> Option<NodeName> {
    let DataDirState::Present(control) = &seen.storage.data else { return None };
    members_with_wal(seen, control.wal_end_timeline(), control.end?)
        .into_iter()
        .find(|name| answered_recently(seen, name))
}

/// True if another member answered recently and can lead.
pub fn has_candidate(seen: &Observation) -> bool {
    let view = seen.view();
    view.members
        .keys()
        .filter(|name| **name != seen.me.name && answered_recently(seen, name))
        .any(|name| obstacle_of_peer(seen, &view, name, false).is_none())
}

/// Returns the answers of the members that answered recently, can take over at once and have free disk space.
pub fn ready_candidates(seen: &Observation) -> Vec<&PeerAnswer> {
    let view = seen.view();
    let is_ready = |name: &&NodeName| {
        **name != seen.me.name
            && answered_recently(seen, name)
            && obstacle_of_peer(seen, &view, name, false)
                .or_else(|| switchover_obstacle(seen, name))
                .is_none()
    };
    view.members.keys().filter(is_ready).filter_map(|name| candidate::answer(seen, name)).collect()
}

/// Lists why each other member cannot lead, for messages.
pub fn obstacles_text(seen: &Observation) -> String {
    let view = seen.view();
    let others = view.members.keys().filter(|name| **name != seen.me.name);
    let texts: Vec<String> = others
        .map(|name| match obstacle_of_peer(seen, &view, name, false) {
            Some(obstacle) => alloc::format!("{name}: {obstacle}"),
            None => match switchover_obstacle(seen, name) {
                Some(obstacle) => alloc::format!("{name}: {obstacle}"),
                None => alloc::format!("{name}: its last answer predates this server's shutdown"),
            },
        })
        .collect();
    if texts.is_empty() { String::from("there is no other member") } else { texts.join("; ") }
}

/// True if another member answered recently and could lead if its Postgres ran.
pub fn has_stopped_candidate(seen: &Observation) -> bool {
    let view = seen.view();
    view.members
        .keys()
        .filter(|name| **name != seen.me.name && answered_recently(seen, name))
        .any(|name| matches!(obstacle_of_peer(seen, &view, name, false), Some(Obstacle::NotRunning(_))))
}

/// True if this member reported that it has no free disk space either.
fn has_full_disk(seen: &Observation, name: &NodeName) -> bool {
    matches!(seen.peers.get(name).map(|peer| &peer.answer), Some(PeerReply::Answered(_, answer)) if answer.limits.disk_full)
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::sync::Arc;
    use alloc::vec;
    use matriarch_dcs::PeerLimits;

    use matriarch_config::ClusterConfig;
    use matriarch_dcs::{Member, StatusRecord};

    use super::*;
    use crate::observation::Peer;
    use crate::sample::{self, name};

    #[test]
    fn the_obstacle_of_each_member_is_listed() {
        let mut view = sample::view(StatusRecord::default());
        let running = Member { state: "running".into(), ..Member::default() };
        let tags = matriarch_config::Tags::of(&serde_json::json!({"tags": {"failover_priority": "0"}}));
        view.members.insert(name("n3"), Member { tags, ..running.clone() });
        view.members.insert(name("n4"), Member { state: "stopped".into(), ..running.clone() });
        let missing = "matriarch-fencer is missing".to_string();
        let answers = [
            (
                "n5",
                PeerAnswer {
                    limits: PeerLimits { withheld: Some(missing.clone()), ..PeerLimits::default() },
                    ..PeerAnswer::default()
                },
            ),
            (
                "n6",
                PeerAnswer {
                    limits: PeerLimits { low_settings: true, ..PeerLimits::default() },
                    ..PeerAnswer::default()
                },
            ),
            (
                "n7",
                PeerAnswer {
                    limits: PeerLimits { watchdog_failed: true, ..PeerLimits::default() },
                    ..PeerAnswer::default()
                },
            ),
        ];
        let mut peers = BTreeMap::new();
        for (member, answer) in answers {
            view.members.insert(name(member), running.clone());
            let answer = PeerAnswer { state: "running".into(), ..answer };
            let answer = PeerReply::Answered(sample::NOW, answer);
            peers.insert(name(member), Peer { asked: sample::NOW, answer });
        }
        let mut seen = sample::standby(ClusterConfig::default(), view, Vec::new());
        seen.peers = Arc::new(peers);

        let of = |seen: &Observation, member: &str| {
            crate::obstacles(seen, &crate::Memory::default()).remove(&name(member)).unwrap()
        };
        assert_eq!(of(&seen, "n1"), None, "it leads");
        assert_eq!(of(&seen, "n2"), Some(Obstacle::NoData));
        assert_eq!(of(&seen, "n3"), Some(Obstacle::Nofailover));
        assert_eq!(of(&seen, "n4"), Some(Obstacle::NotRunning("stopped".into())));
        assert_eq!(of(&seen, "n5"), Some(Obstacle::UnsafeToLead(missing.clone())));
        assert_eq!(of(&seen, "n6"), Some(Obstacle::LowSettings));
        assert_eq!(of(&seen, "n7"), Some(Obstacle::Watchdog));
        seen.me.leader_obstacles = vec![missing.clone()];
        assert_eq!(of(&seen, "n2"), Some(Obstacle::UnsafeToLead(missing)));
        seen.me.tags.set("nofailover", true);
        assert_eq!(of(&seen, "n2"), Some(Obstacle::Nofailover));
    }
}
