//! Checks an operator's request to begin or to cancel an operation, and returns the record to write.

use alloc::format;
use alloc::string::{String, ToString};

use matriarch_config::NodeName;
use matriarch_dcs::{
    ClusterView, Member, Operation, OperationResult, RemovalPhase, UpgradeAction, UpgradePhase, Work,
};

/// Why no operation begins without a leader.
pub const NO_LEADER: &str = "the cluster has no leader: see matriarchctl why";

/// Returns the record of a new operation. `now` is the wall clock in milliseconds since 1970.
///
/// # Errors
/// Why it cannot begin, as one sentence.
pub fn begin(
    view: &ClusterView,
    is_paused: bool,
    asked_by: String,
    work: Work,
    scheduled_at: Option<String>,
    now: u64,
) -> Result<Operation, String> {
    // An undo must be possible if the new version does not start.
    let is_undo = matches!(&work, Work::Upgrade(work) if work.action == UpgradeAction::Undo);
    let replaces = is_undo && view.open_upgrade().is_some_and(|open| open.phase >= UpgradePhase::Start);
    if let Some(open) = view.open_operation().filter(|_| !replaces) {
        let cancel =
            if why_too_late(view).is_none() { ", or run matriarchctl operation --cancel" } else { "" };
        return Err(format!("another operation is open ({open}): wait for it{cancel}"));
    }
    if is_paused {
        return Err("the cluster is paused: run matriarchctl resume first".to_string());
    }
    if view.leader_member().is_none() && !is_undo {
        return Err(NO_LEADER.to_string());
    }
    if let Some(why) = why_members_cannot(view, &work) {
        return Err(why);
    }
    let id = view.operation.as_ref().map_or(now, |last| now.max(last.value.id.saturating_add(1)));
    let timeline = view.claim.timeline;
    Ok(Operation { id, asked_by, scheduled_at, timeline, work, cancelled_by: None, result: None })
}

/// Returns the record of the open operation after a cancel. It ends at once if it has not begun, or
/// if no member knows its kind, and one that this version does not know, or that holds writes, ends at the second
/// cancel. Otherwise the member whose turn it is ends it. `None` if none is open.
#[must_use]
pub fn cancel(view: &ClusterView, by: String) -> Option<Operation> {
    let open = view.open_operation()?;
    // A newer version may have written a phase that no member knows any more.
    let is_ignored =
        (matches!(open.work, Work::Unknown(_)) || view.holds_writes()) && open.cancelled_by.is_some();
    // Only the leader knows if it has exchanged its data: the store may have gone back to the request.
    let may_have_begun = open.work.has_begun() || matches!(open.work, Work::Restore(_));
    let runs = !is_ignored && may_have_begun && view.members.values().any(|member| member.knows(&open.work));
    let result = (!runs).then_some(OperationResult::Cancelled);
    Some(Operation { cancelled_by: Some(by), result, ..open.clone() })
}

/// Returns why the open operation cannot be cancelled any more, as one sentence.
#[must_use]
pub fn why_too_late(view: &ClusterView) -> Option<String> {
    let work = &view.open_operation()?.work;
    if matches!(work, Work::Credentials(change) if change.step > 0)
        || matches!(work, Work::MemberRemoval(removal) if removal.phase >= RemovalPhase::LeaveStore)
    {
        return Some(format!(
            "it is too late to cancel the {} ({work}): wait until it has finished",
            work.title()
        ));
    }
    if matches!(work, Work::Upgrade(upgrade) if upgrade.plan.undone.is_some()) && !view.is_undo_pending() {
        return Some("it is too late to cancel the undo: the old standby has become the leader".to_string());
    }
    (matches!(work, Work::Restore(_)) && work.has_begun()).then(|| {
        format!("it is too late to cancel the restore ({work}): wait until it has finished, then run matriarchctl restore --undo")
    })
}

/// Returns why the present members cannot do this work.
pub(super) fn why_members_cannot(view: &ClusterView, work: &Work) -> Option<String> {
    let reminder = view.upgrade.as_ref().and_then(matriarch_dcs::MajorUpgrade::reminder);
    if let (Some(reminder), Work::Credentials(_) | Work::RollingRestart(_)) = (reminder, work) {
        return Some(format!("the {} needs all members. {reminder}", work.title()));
    }
    // A removal is work for the leader and for that member, so the others may run Patroni.
    let takes_part = |name: &NodeName| match work {
        Work::MemberRemoval(removal) => {
            removal.member == *name || view.leader.as_ref().is_some_and(|leader| leader.name == *name)
        }
        _ => true,
    };
    let mut members = view.members.iter().filter(|(name, _)| takes_part(name));
    members.find_map(|(name, member)| why_unable(name, member, work))
}

/// Returns why this member cannot take part in an operation of this kind.
pub(super) fn why_unable(name: &NodeName, member: &Member, work: &Work) -> Option<String> {
    let title = work.title();
    (!member.knows(work)).then(|| {
        format!(
            "{name} runs Patroni, or a version of matriarch that does not support {title}: upgrade it first"
        )
    })
}
