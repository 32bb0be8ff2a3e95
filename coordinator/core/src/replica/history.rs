//! Compares the timeline history of this server with that of the leader.

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Lsn, PostgresRole, Timeline};

use crate::observation::{LeaderHistory, Observation};

/// Result of comparing the local history with the leader's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryComparison {
    /// The leader's history contains all local WAL.
    Agrees,
    /// The local WAL left the leader's history at this position.
    Diverged {
        /// The last known common position.
        fork: Lsn,
    },
}

/// Compares the end of the local WAL with the leader's history (as in Patroni). A standby agrees up
/// to the position where the leader left that timeline, or if both are on the same timeline. A
/// former primary agrees only if its shutdown checkpoint is exactly at that position (F103).
#[must_use]
pub fn compare_histories(
    timeline: Timeline,
    end: Lsn,
    was_primary: bool,
    own: &[(Timeline, Lsn)],
    leader: &LeaderHistory,
) -> HistoryComparison {
    if let Some(fork) = divergence_point(timeline, own, leader) {
        return HistoryComparison::Diverged { fork };
    }
    if timeline == leader.timeline && !was_primary {
        return HistoryComparison::Agrees;
    }
    let switch_point = leader.switches.iter().find(|(past, _)| *past == timeline).map(|(_, at)| *at);
    match switch_point {
        Some(at) if was_primary && end == at => HistoryComparison::Agrees,
        Some(at) if !was_primary && end <= at => HistoryComparison::Agrees,
        Some(at) => HistoryComparison::Diverged { fork: at.min(end) },
        None => {
            // This server may have left the timeline on which the leader still is.
            let promoted = own.iter().find(|(past, _)| *past == leader.timeline);
            let fork = promoted.or(leader.switches.iter().take_while(|(past, _)| *past < timeline).last());
            HistoryComparison::Diverged { fork: fork.map(|(_, at)| *at).unwrap_or_default() }
        }
    }
}

/// Returns where two histories differ before their last timelines. The same timeline number that
/// ended at different positions is not the same timeline (F103). `None` if they agree or this is
/// unknown.
fn divergence_point(timeline: Timeline, own: &[(Timeline, Lsn)], leader: &LeaderHistory) -> Option<Lsn> {
    let is_earlier = |(past, _): &&(Timeline, Lsn)| *past < timeline.min(leader.timeline);
    let (mine, theirs) = (own.iter().filter(is_earlier), leader.switches.iter().filter(is_earlier));
    let difference = mine.zip(theirs).find(|(one, other)| one != other);
    if let Some(((_, one), (_, other))) = difference {
        return Some(*one.min(other));
    }
    let lengths_differ = !own.is_empty() && timeline == leader.timeline && own.len() != leader.switches.len();
    lengths_differ.then(|| own.iter().chain(&leader.switches).map(|(_, at)| *at).min().unwrap_or_default())
}

/// True if the cluster's `history` describes `timeline` in the same way as this server's history
/// file.
#[must_use]
pub fn is_in_cluster_history(view: &ClusterView, timeline: Timeline, own: &[(Timeline, Lsn)]) -> bool {
    let rows = view.history.as_deref().unwrap_or_default();
    let is_recorded = |(timeline, at): &(Timeline, Lsn)| {
        rows.iter().find(|row| row.timeline == *timeline).map(|row| row.lsn == *at)
    };
    // Timeline 1 comes from initdb; the system identifier identifies it.
    timeline.0 <= 1
        || own.last().and_then(is_recorded) == Some(true)
            && own.iter().all(|switch| is_recorded(switch) != Some(false))
}

/// Returns the leader's history if it was read in this epoch and includes the leader's present
/// timeline. A leader that recovered its key may have been promoted twice in one epoch.
#[must_use]
pub fn leader_history<'a>(
    seen: &'a Observation,
    view: &ClusterView,
    leader: &NodeName,
) -> Option<&'a LeaderHistory> {
    let epoch = view.leader.as_ref()?.epoch;
    let published = view.members.get(leader).and_then(|member| member.wal.timeline);
    let current = |history: &&LeaderHistory| {
        history.epoch == epoch && published.is_none_or(|timeline| timeline <= history.timeline)
    };
    seen.storage.timelines.leader.as_ref().filter(current)
}

/// True if the leader's member record says that it takes writes.
#[must_use]
pub fn leader_takes_writes(view: &ClusterView, leader: &NodeName) -> bool {
    view.members.get(leader).is_some_and(|member| member.takes_writes() && member.is_running())
}

/// True if the leader's member record says that it runs as a primary or as the leader of a standby
/// cluster.
pub fn leader_serves(view: &ClusterView, leader: &NodeName) -> bool {
    let standby =
        |member: &matriarch_dcs::Member| member.role == PostgresRole::StandbyLeader && member.is_running();
    leader_takes_writes(view, leader) || view.members.get(leader).is_some_and(standby)
}

#[cfg(test)]
mod tests {
    use matriarch_dcs::Epoch;

    use super::*;

    fn leader(timeline: u32, switches: &[(u32, u64)]) -> LeaderHistory {
        LeaderHistory {
            member: NodeName::new("n2").expect("a good name"),
            epoch: Epoch(7),
            timeline: Timeline(timeline),
            switches: switches.iter().map(|(t, at)| (Timeline(*t), Lsn(*at))).collect(),
            settled: true,
            removed_wal: None,
        }
    }

    #[test]
    fn a_standby_within_the_leaders_history_agrees() {
        let leader = leader(2, &[(1, 500)]);
        assert_eq!(compare_histories(Timeline(1), Lsn(500), false, &[], &leader), HistoryComparison::Agrees);
        assert_eq!(compare_histories(Timeline(1), Lsn(400), false, &[], &leader), HistoryComparison::Agrees);
        assert_eq!(compare_histories(Timeline(2), Lsn(900), false, &[], &leader), HistoryComparison::Agrees);
    }

    #[test]
    fn a_standby_past_the_switch_diverged() {
        let leader = leader(2, &[(1, 500)]);
        assert_eq!(
            compare_histories(Timeline(1), Lsn(501), false, &[], &leader),
            HistoryComparison::Diverged { fork: Lsn(500) }
        );
    }

    // The shutdown checkpoint of a former primary must be exactly where the leader left the
    // timeline.
    #[test]
    fn a_former_primary_agrees_only_at_the_switch_itself() {
        let leader = leader(2, &[(1, 500)]);
        assert_eq!(compare_histories(Timeline(1), Lsn(500), true, &[], &leader), HistoryComparison::Agrees);
        assert_eq!(
            compare_histories(Timeline(1), Lsn(499), true, &[], &leader),
            HistoryComparison::Diverged { fork: Lsn(499) }
        );
        assert_eq!(
            compare_histories(Timeline(1), Lsn(600), true, &[], &leader),
            HistoryComparison::Diverged { fork: Lsn(500) }
        );
    }

    // F103: both servers created timeline 2, at different positions.
    #[test]
    fn the_same_number_left_elsewhere_is_another_timeline() {
        let leader = leader(2, &[(1, 500)]);
        let own = [(Timeline(1), Lsn(480))];
        assert_eq!(
            compare_histories(Timeline(2), Lsn(600), false, &own, &leader),
            HistoryComparison::Diverged { fork: Lsn(480) }
        );
        let same = [(Timeline(1), Lsn(500))];
        assert_eq!(
            compare_histories(Timeline(2), Lsn(600), false, &same, &leader),
            HistoryComparison::Agrees
        );
    }

    // F103: both servers created timeline 2; only the switch positions differ.
    #[test]
    fn a_timeline_the_leader_never_had_diverged() {
        let leader = leader(3, &[(1, 500)]);
        assert_eq!(
            compare_histories(Timeline(2), Lsn(700), false, &[], &leader),
            HistoryComparison::Diverged { fork: Lsn(500) }
        );
        assert_eq!(
            compare_histories(Timeline(4), Lsn(700), false, &[], &leader),
            HistoryComparison::Diverged { fork: Lsn(500) }
        );
    }
}
