//! Computes `synchronized_standby_slots` (Postgres 17): standbys that logical replication must not
//! overtake. Postgres waits for each listed slot, even if no standby uses it. So the list on each
//! member names only standbys that replicate from it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use matriarch_config::NodeName;
use matriarch_dcs::Member;

use crate::observation::Observation;
use crate::slot_name;

/// Name of the Postgres parameter.
pub const STANDBY_SLOTS: &str = "synchronized_standby_slots";

/// Returns this member's list, based on the operator's. `None` while the members are unknown.
#[must_use]
pub fn standby_slots(seen: &Observation, listed: &str) -> Option<String> {
    let view = seen.store.view.as_ref().filter(|view| !view.members.is_empty())?;
    let running = seen.postgres.running.as_ref();
    // Keep slots that do not belong to members, such as those of a backup tool or another site.
    let keep_foreign = |name: &str| {
        let here =
            running.is_none_or(|running| running.slots.iter().any(|slot| slot.physical && slot.name == name));
        here && !view.status.retain_slots.contains(name)
    };
    Some(compute_list(listed, &seen.me.name, &view.members, keep_foreign))
}

/// Computes the list. If the operator's list names this member, the list includes all members that
/// can lead: one of them is the old leader.
fn compute_list(
    listed: &str,
    me: &NodeName,
    members: &BTreeMap<NodeName, Member>,
    keep_foreign: impl Fn(&str) -> bool,
) -> String {
    let listed: Vec<&str> =
        listed.split(',').map(|name| name.trim().trim_matches('"')).filter(|name| !name.is_empty()).collect();
    let mine = slot_name(me.as_str());
    let mut names = BTreeSet::new();
    for (name, member) in members.iter().filter(|(name, _)| *name != me) {
        let slot = slot_name(name.as_str());
        let selected = match listed.contains(&&*slot) {
            true => true,
            false => listed.contains(&&*mine) && member.tags.may_lead(),
        };
        if selected && streams_from_here(member, me, members) {
            names.insert(slot.to_string());
        }
    }
    let is_member = |name: &str| members.keys().any(|member| slot_name(member.as_str()) == name);
    let foreign = listed.iter().filter(|name| !is_member(name) && **name != mine && keep_foreign(name));
    names.extend(foreign.map(ToString::to_string));
    names.into_iter().collect::<Vec<_>>().join(",")
}

/// True if this member's Postgres runs and streams, or would stream, from here.
fn streams_from_here(member: &Member, me: &NodeName, members: &BTreeMap<NodeName, Member>) -> bool {
    let from = member.tags.replicates_from();
    let elsewhere =
        from.is_some_and(|from| from != me.as_str() && members.keys().any(|name| name.as_str() == from));
    member.is_running() && !elsewhere && member.tags.may_stream()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn name(text: &str) -> NodeName {
        NodeName::new(text).unwrap()
    }

    fn members(names: &[&str]) -> BTreeMap<NodeName, Member> {
        let member = Member { state: "running".into(), ..Member::default() };
        names.iter().map(|text| (name(text), member.clone())).collect()
    }

    #[test]
    fn a_leader_waits_for_the_others_and_not_for_itself() {
        let three = members(&["n1", "n2", "node-3"]);
        let on = |me, listed| compute_list(listed, &name(me), &three, |_| false);
        assert_eq!(on("n1", "n2,node_3"), "n2,node_3");
        assert_eq!(on("n2", "n2,node_3"), "n1,node_3", "in the place of its own name the last leader's");
        assert_eq!(on("node-3", "n2, node_3"), "n1,n2");
        assert_eq!(on("node-3", "\"n2\""), "n2", "the others were not meant");
        assert_eq!(on("n1", "n1,n2,node_3"), "n2,node_3");
        assert_eq!(on("n1", ""), "");
    }

    #[test]
    fn a_member_that_cannot_lead_is_not_added() {
        for (tag, value) in [("nofailover", json!(true)), ("failover_priority", json!(0))] {
            let mut three = members(&["n1", "n2", "n3"]);
            three.get_mut(&name("n3")).unwrap().tags.published = [(tag.to_string(), value)].into();
            assert_eq!(compute_list("n2", &name("n2"), &three, |_| false), "n1", "{tag}");
        }
    }

    #[test]
    fn nothing_waits_for_a_member_that_does_not_stream_from_here() {
        let mut four = members(&["n1", "n2", "n3", "n4"]);
        let on = |members: &_, listed| compute_list(listed, &name("n1"), members, |other| other == "site2");
        assert_eq!(on(&four, "n2,n3,n9,site2"), "n2,n3,site2", "n9 is gone");
        four.get_mut(&name("n2")).unwrap().state = "creating replica".into();
        four.get_mut(&name("n3")).unwrap().tags.published =
            [("replicatefrom".to_string(), json!("n2"))].into();
        four.get_mut(&name("n4")).unwrap().tags.published = [("nostream".to_string(), json!(true))].into();
        assert_eq!(on(&four, "n2,n3,n4"), "");
    }
}
