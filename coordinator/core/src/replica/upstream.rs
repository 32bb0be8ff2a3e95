//! Chooses the server from which this standby streams.

use matriarch_config::{NodeName, SynchronousMode};
use matriarch_dcs::{ClusterView, Member, Timeline};

use crate::memory::Memory;
use crate::observation::Observation;
use crate::postgres::Upstream;
use crate::replica::{catch_up, history};
use crate::slot_name;
use crate::sync::{candidate, primary};

/// Returns the server to stream from. `None` until the histories were compared, unless this standby
/// already streams from it or the store records this timeline. Two leaders may have used the same
/// timeline number, and Postgres would mix their WAL (F103).
pub fn source(
    seen: &Observation,
    memory: &Memory,
    view: &ClusterView,
    leader: &NodeName,
    timeline: Timeline,
) -> Option<Upstream> {
    let wanted = upstream(seen, view, leader);
    let epoch = view.leader.as_ref().map(|key| (leader.clone(), key.epoch));
    let streams = seen.standby().is_some_and(|(_, standby)| standby.streaming);
    let is_allowed = (streams && seen.postgres.upstream == wanted)
        || memory.replica.same_history == epoch
        || history::is_in_cluster_history(view, timeline, &seen.storage.timelines.own);
    wanted.filter(|_| is_allowed)
}

/// Returns the server that this node should replicate from while `leader` leads (as in Patroni).
#[must_use]
pub fn upstream(seen: &Observation, view: &ClusterView, leader: &NodeName) -> Option<Upstream> {
    if !seen.me.tags.may_stream() {
        return None;
    }
    // A new leader counts the vote of this standby only if it streams from no other server.
    let is_voter = candidate::sync_record(seen, view).is_some_and(|record| {
        record.quorum > 0
            && candidate::is_in_record(record, seen.me.name.as_str())
            && !candidate::is_leader_in_record(record, leader.as_str())
    });
    let keeper = catch_up::removed_wal(seen, leader).and_then(|removed| removed.kept_by.as_ref());
    let chosen = keeper
        .map(NodeName::as_str)
        .or(seen.me.tags.replicates_from())
        .and_then(|from| view.members.get_key_value(from))
        .map(|(from, _)| from)
        .filter(|from| **from != seen.me.name && !is_voter)
        .filter(|from| {
            let member = view.members.get(*from);
            member.is_some_and(|member| {
                member.is_running() && member.tags.may_stream() && !may_be_replaced_leader(seen, view, member)
            })
        })
        .filter(|from| address_of(view, from).is_some())
        .unwrap_or(leader);
    let (host, port) = address_of(view, chosen)?;
    // A member that only happens to have the WAL may have no slot for this one.
    let has_slot = seen.settings.slots.enabled && Some(chosen) != keeper;
    let slot = has_slot.then(|| slot_name(seen.me.name.as_str()).into_owned());
    Some(Upstream { member: Some(chosen.clone()), host, port, slot })
}

/// True if this member may be a replaced leader that still runs. A standby of it would confirm its commits. Its role
/// proves nothing, because it may be cut off from the store: it must be on the timeline of the present leader.
fn may_be_replaced_leader(seen: &Observation, view: &ClusterView, member: &Member) -> bool {
    let present =
        view.leader_member().filter(|leader| leader.takes_writes()).and_then(|leader| leader.wal.timeline);
    let present = present.unwrap_or(view.claim.timeline).min(view.claim.timeline);
    primary::mode(seen) != SynchronousMode::Off && member.wal.timeline.unwrap_or_default() < present
}

/// Returns host and port of a member. `None` if its record is missing or cannot be read.
pub fn address_of(view: &ClusterView, name: &NodeName) -> Option<(alloc::string::String, u16)> {
    view.members.get(name)?.postgres_address()
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec::Vec;

    use matriarch_config::ClusterConfig;
    use matriarch_dcs::StatusRecord;

    use super::*;
    use crate::sample::{self, name};
    use crate::step::Step;

    /// What `n2` sees. It streams from `n3`, and `n1` leads. `urls` are those of `n1` and `n3`.
    fn seen([leader, other]: [Option<&str>; 2]) -> Observation {
        let mut view = sample::view(StatusRecord::default());
        let member = |url: Option<&str>| Member {
            state: "running".into(),
            conn_url: url.map(ToString::to_string),
            ..Member::default()
        };
        view.members.insert(name("n1"), member(leader));
        view.members.insert(name("n3"), member(other));
        let mut seen = sample::standby(ClusterConfig::default(), view, Vec::new());
        seen.postgres.upstream = Some(Upstream {
            member: Some(name("n3")),
            host: "n3".into(),
            port: 5432,
            slot: Some("n2".into()),
        });
        seen
    }

    /// The upstream to which the decision changes.
    fn turns_to(seen: &Observation) -> Option<Option<NodeName>> {
        let decision = crate::replica::decide(seen, Memory::default(), &name("n1"));
        decision.steps.iter().find_map(|step| match step {
            Step::Follow(upstream) => Some(upstream.as_ref().and_then(|upstream| upstream.member.clone())),
            _ => None,
        })
    }

    #[test]
    fn a_standby_keeps_its_upstream_while_the_leaders_address_is_not_known() {
        let known = Some("postgres://n3:5432/postgres");
        assert_eq!(turns_to(&seen([None, known])), None, "it has not written one yet");
        assert_eq!(turns_to(&seen([Some("unreadable"), known])), None);
        assert_eq!(turns_to(&seen([Some("postgres://n1:5432/postgres"), known])), Some(Some(name("n1"))));

        let mut alone = seen([None, known]);
        alone.me.tags.set("nostream", true);
        assert_eq!(turns_to(&alone), Some(None), "it shall not stream at all");
    }

    #[test]
    fn a_cascading_standby_follows_the_leader_while_its_server_has_no_readable_address() {
        let mut cascading = seen([Some("postgres://n1:5432/postgres"), Some("unreadable")]);
        cascading.me.tags.set("replicatefrom", "n3");
        assert_eq!(turns_to(&cascading), Some(Some(name("n1"))));
    }
}
