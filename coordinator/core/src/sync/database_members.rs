//! The leader keeps the setting `database_members`, which strict mode follows unless an operator has set that.
//!
//! A member counts from the moment at which it can confirm commits, so one that is still cloning stops none. It counts
//! until it is removed, however long it is dead.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};

use matriarch_dcs::{ClusterView, RemovalPhase, Work};

use crate::observation::Observation;
use crate::postgres::RunningPostgres;
use crate::step::Step;
use crate::sync::primary;

/// Returns the step that corrects the list, if the cluster has one.
pub fn update(seen: &Observation, view: &ClusterView, running: &RunningPostgres) -> Option<Step> {
    let (listed, guard) =
        (seen.settings.synchronous.database_members.as_ref()?, view.config.as_ref()?.revision);
    let can_confirm = view.members.iter().filter(|(name, member)| {
        member.tags.may_confirm() && primary::flush_position(seen, running, name.as_str()).is_some()
    });
    let present = can_confirm.map(|(name, _)| name).chain([&seen.me.name]).map(ToString::to_string);
    // The settings of a standby cluster begin as a copy of those of its source.
    let is_foreign = |name: &str| {
        seen.settings.standby_cluster.is_some()
            && !view.members.contains_key(name)
            && !view.protection.keys.contains_key(name)
    };
    let kept = listed.iter().filter(|name| !is_foreign(name)).cloned();
    let names: BTreeSet<String> = kept.chain(present).filter(|name| !has_left(view, name)).collect();
    (names != *listed).then_some(Step::WriteDatabaseMembers { names, guard })
}

/// True if the member was removed. Until the store has let it go, that can be taken back.
fn has_left(view: &ClusterView, name: &str) -> bool {
    let is_leaving = view.open_operation().is_some_and(|open| {
        matches!(&open.work, Work::MemberRemoval(work)
            if work.member.as_str() == name && work.phase == RemovalPhase::LeaveStore)
    });
    view.removed.contains_key(name) && !is_leaving
}
