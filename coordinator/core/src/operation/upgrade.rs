//! The phases of a major upgrade, and of its undo (docs/src/design.md#major-upgrade).
//!
//! All members build the new data directory beside the old one. Then one write to the store changes the version. Before
//! that write, a failover, a pause, a cancel or any failure ends the operation, and the old data go on. After it,
//! `obsolete_data.rs` and the ordinary rules do the work, and the operation only watches.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::{NodeName, SynchronousMode};
use matriarch_dcs::{
    ClusterView, Defect, Failover, MajorUpgrade, OperationResult, SyncState, Timeline, TimelineClaim,
    Upgrade, UpgradeAction, UpgradeChange, UpgradePhase, Work, Writers,
};

use super::{Next, PHASE_TIMEOUT, Turn};
use crate::memory::TaskState;
use crate::observation::Observation;
use crate::postgres::{ControlState, DataDirState, ProcessState};
use crate::step::Step;
use crate::sync::primary;
use crate::task::Task;
use crate::{obsolete_data, timeline};

/// How long a rehearsal is valid, in milliseconds.
const REHEARSAL_LIFETIME: u64 = 3_600_000;
/// How long clients wait for a standby to link its files, besides twice the time of the rehearsal.
const LINK_TIMEOUT: Duration = Duration::from_secs(25);
/// How long the operation waits for the standbys before clients are paused, and for a primary of the new version.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(300);
/// Time limit for the rehearsal and for the statistics. Clients work meanwhile.
pub const UPGRADE_WORK_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

const PAUSED: &str = "the cluster is paused: run matriarchctl resume first";

/// Completes a request to the first phase. `now` is the wall clock in milliseconds since 1970.
///
/// # Errors
/// Why it is refused, as one sentence.
pub fn first_upgrade_phase(view: &ClusterView, asked: Upgrade, now: u64) -> Result<Work, String> {
    let mut work = Upgrade { leader: view.leader.as_ref().map(|leader| leader.name.clone()), ..asked };
    let last = view.upgrade.as_ref();
    match work.action {
        UpgradeAction::Check | UpgradeAction::Upgrade => {
            if let Some(reminder) = last.and_then(MajorUpgrade::reminder) {
                return Err(format!("the last upgrade is not finished. {reminder}"));
            }
            let recent = view.operation.as_ref().map(|record| &record.value).filter(|last| {
                last.result == Some(OperationResult::Done) && now.saturating_sub(last.id) < REHEARSAL_LIFETIME
            });
            if let Some(Work::Upgrade(check)) = recent.map(|last| &last.work)
                && (check.action, work.action) == (UpgradeAction::Check, UpgradeAction::Upgrade)
                && (check.plan.to, &check.plan.bin_dir) == (work.plan.to, &work.plan.bin_dir)
            {
                (work.pause_millis, work.has_new_icu) = (check.pause_millis, check.has_new_icu);
                work.has_stale_keys = check.has_stale_keys;
            }
        }
        UpgradeAction::Reindex if view.leader_member().is_some_and(|leader| !leader.takes_writes()) => {
            return Err("the leader takes no writes: run this in the cluster that does".into());
        }
        UpgradeAction::Reindex => {
            if let Some(name) = &work.candidate {
                let unfit = view.members.get(name).and_then(|member| view.handicap(member.unfit.as_ref()));
                if unfit.is_none_or(|unfit| unfit.defect != Defect::Collation) {
                    return Err(format!(
                        "{name} is not a standby with a different collation: see matriarchctl list"
                    ));
                }
            }
        }
        UpgradeAction::ReleaseBackup => {
            work.plan =
                last.filter(|last| last.keeps_backup).ok_or("no backup is kept for an upgrade")?.clone();
        }
        UpgradeAction::CheckUndo | UpgradeAction::Undo | UpgradeAction::Finish => {
            let unfinished = last.filter(|last| last.old_standby().is_some());
            work.plan = unfinished.ok_or("no standby has stayed on an old version")?.clone();
        }
    }
    Ok(Work::Upgrade(work))
}

/// Work of a member that runs beside its main loop, because Postgres serves clients meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpgradeDuty {
    /// Check this member, and report. The leader rehearses too, and ends with a checkpoint before a real upgrade.
    Check,
    /// Make a restart point, and report. Then make more of them, so that the last one is short.
    Checkpoint,
    /// Build the new data directory of this standby, and report.
    Link,
    /// Rebuild the indexes that the new version reads differently, collect statistics, and report.
    Analyze,
    /// Report what would keep a new leader from holding writes.
    CheckHold,
    /// Rebuild the indexes whose collation has changed, and report.
    Reindex,
    /// Report the writes since the upgrade.
    CountWrites,
    /// Remove the files that are no longer needed.
    CleanUp,
}

/// Returns the duty of a member, if it has one.
#[must_use]
pub fn upgrade_duty(view: &ClusterView, me: &NodeName) -> Option<UpgradeDuty> {
    let Some(work) = view.open_upgrade() else { return Some(UpgradeDuty::CleanUp) };
    let leads = view.leader.as_ref().is_some_and(|leader| leader.name == *me);
    let is_source = work.leader.as_ref() == Some(me);
    match (work.phase, work.action) {
        (UpgradePhase::Primary, _) if !is_source => Some(UpgradeDuty::Checkpoint),
        _ if work.reports.contains_key(me) => None,
        // The leader is last, so that the others do not slow its rehearsal down on a shared host.
        (UpgradePhase::Check, UpgradeAction::Check | UpgradeAction::Upgrade) => {
            (!is_source || late_standby(view, work).is_none()).then_some(UpgradeDuty::Check)
        }
        (UpgradePhase::Check, UpgradeAction::CheckUndo) if leads => Some(UpgradeDuty::CountWrites),
        (UpgradePhase::Check, UpgradeAction::Reindex) if leads && work.candidate.is_some() => {
            Some(UpgradeDuty::CheckHold)
        }
        (UpgradePhase::Link, _) if !is_source => Some(UpgradeDuty::Link),
        (UpgradePhase::Analyze, _) if leads && !view.leader_member()?.takes_writes() => None,
        (UpgradePhase::Analyze, UpgradeAction::Reindex) => leads.then_some(UpgradeDuty::Reindex),
        (UpgradePhase::Analyze, _) if leads => Some(UpgradeDuty::Analyze),
        (UpgradePhase::Analyze | UpgradePhase::Follow, _) => Some(UpgradeDuty::CleanUp),
        _ => None,
    }
}

fn standbys<'a>(view: &'a ClusterView, work: &'a Upgrade) -> impl Iterator<Item = &'a NodeName> {
    view.members.keys().filter(|name| Some(*name) != work.leader.as_ref())
}

fn late_standby<'a>(view: &'a ClusterView, work: &'a Upgrade) -> Option<&'a NodeName> {
    standbys(view, work).find(|name| !work.reports.contains_key(*name))
}

/// Returns what comes next on this node.
pub(super) fn next(seen: &Observation, turn: &Turn<'_>, work: &Upgrade) -> Next {
    let view = seen.view();
    let leader = view.leader.as_ref().map(|leader| leader.name.clone());
    match (work.phase, work.action) {
        (UpgradePhase::Start, UpgradeAction::Undo) if view.is_undo_pending() => {
            supervise_undo(seen, turn, work)
        }
        _ if turn.is_cancelled() && work.plan.undone.is_none() && !view.holds_writes() => {
            turn.end(OperationResult::Cancelled)
        }
        (UpgradePhase::Start, UpgradeAction::Reindex) if leader == work.leader => match view.failover {
            Some(_) => wait(turn, PRIMARY_TIMEOUT, "the switchover has not begun"),
            None => turn.fail("the switchover was refused: see matriarchctl why --last 20".into()),
        },
        (UpgradePhase::Start, _) => wait_for_primary(seen, turn, work),
        (phase, _) if phase < UpgradePhase::Start && seen.settings.pause => turn.fail(PAUSED.into()),
        (phase, UpgradeAction::Check | UpgradeAction::Upgrade) if phase < UpgradePhase::Start => {
            let is_source = work.leader.as_ref() == Some(&seen.me.name);
            match phase {
                _ if leader != work.leader || view.claim.timeline != turn.operation.timeline => {
                    turn.fail("the leader has lost its lease since the request".into())
                }
                _ if !is_source => Next::WaitFor(leader),
                _ if !seen.holds_lease() => {
                    turn.fail(format!("the daemon of {} was restarted, or has lost its lease", seen.me.name))
                }
                UpgradePhase::Check => check(seen, turn, work),
                UpgradePhase::Primary => upgrade_primary(seen, turn, work),
                _ => change_version(seen, turn, work),
            }
        }
        (UpgradePhase::Check, UpgradeAction::Undo) => undo(seen, turn, work),
        _ if !seen.holds_lease() => Next::WaitFor(leader),
        (UpgradePhase::Check, UpgradeAction::Reindex) => begin_reindex(seen, turn, work),
        (UpgradePhase::Check, UpgradeAction::Finish) => {
            change_record(work, MajorUpgrade { kept: None, ..work.plan.clone() })
        }
        (UpgradePhase::Check, UpgradeAction::ReleaseBackup) => {
            change_record(work, MajorUpgrade { keeps_backup: false, ..work.plan.clone() })
        }
        (UpgradePhase::Follow, _) => wait_for_standbys(seen, turn, work),
        _ if work.reports.is_empty() => wait(turn, UPGRADE_WORK_TIMEOUT, "the leader has not finished"),
        (_, UpgradeAction::Reindex) if problems(work).next().is_some() => {
            turn.fail(problems(work).collect::<Vec<_>>().join(";\n"))
        }
        (UpgradePhase::Analyze, UpgradeAction::Upgrade) => Next::Phase(Work::Upgrade(Upgrade {
            writers: Writers::Any,
            ..in_phase(work, UpgradePhase::Follow)
        })),
        (phase, _) => Next::End(Work::Upgrade(in_phase(work, phase)), OperationResult::Done),
    }
}

fn wait(turn: &Turn<'_>, limit: Duration, why: &str) -> Next {
    match turn.waited < limit {
        true => Next::Wait,
        false => turn.fail(format!("{why} within {} s: see matriarchctl why", limit.as_secs())),
    }
}

fn problems(work: &Upgrade) -> impl Iterator<Item = String> {
    let reports = work.reports.iter();
    reports.flat_map(|(name, report)| report.problems.iter().map(move |why| format!("on {name}, {why}")))
}

/// Returns the work in this phase, with the reports of the present one as notes.
fn in_phase(work: &Upgrade, phase: UpgradePhase) -> Upgrade {
    let mut notes = work.notes.clone();
    let warnings = problems(work).map(|problem| format!("Warning: {problem}"));
    for note in work.reports.values().flat_map(|report| report.notes.clone()).chain(warnings) {
        if !notes.contains(&note) {
            notes.push(note);
        }
    }
    Upgrade { phase, notes, reports: BTreeMap::new(), ..work.clone() }
}

/// Returns a timeline that no member has used or reserved.
fn unused_timeline(seen: &Observation, turn: &Turn<'_>) -> Timeline {
    Timeline(timeline::highest_before_claim(seen, &turn.rules.memory).0.saturating_add(1))
}

/// Begins the rebuild, or the switchover before it. From here on, another leader takes no writes until it has rebuilt
/// the unique indexes itself.
fn begin_reindex(seen: &Observation, turn: &Turn<'_>, work: &Upgrade) -> Next {
    let (view, me) = (seen.view(), seen.me.name.clone());
    let next = |phase| {
        let (leader, writers) = (Some(me.clone()), Writers::Only(me.clone()));
        Work::Upgrade(Upgrade { leader, writers, ..in_phase(work, phase) })
    };
    match &work.candidate {
        None => Next::Phase(next(UpgradePhase::Analyze)),
        Some(_) if work.reports.is_empty() => {
            wait(turn, PRIMARY_TIMEOUT, "the leader has not finished its check")
        }
        Some(_) if problems(work).next().is_some() => {
            turn.fail(problems(work).collect::<Vec<_>>().join(";\n"))
        }
        Some(_) if view.failover.is_some() => {
            turn.fail("a switchover is already requested: run matriarchctl flush CLUSTER switchover".into())
        }
        Some(name) => Next::Switchover(next(UpgradePhase::Start), Some(name.clone())),
    }
}

/// Waits for the reports of all members, and refuses the upgrade if one has a problem.
fn check(seen: &Observation, turn: &Turn<'_>, work: &Upgrade) -> Next {
    let view = seen.view();
    if seen.settings.standby_cluster.is_some() {
        return turn.fail("this is a standby cluster: upgrade its source, and create it again".into());
    }
    let usable = standbys(&view, work).filter(|name| work.reports.get(*name).is_none_or(|it| !it.needs_copy));
    let usable: BTreeSet<NodeName> = usable.cloned().collect();
    let kept = match choose_kept(seen, work, &usable) {
        Ok(kept) => kept,
        Err(why) => return turn.fail(why),
    };
    if let Some(name) = late_standby(&view, work) {
        return wait(turn, PRIMARY_TIMEOUT, &format!("{name} has not finished its check"));
    }
    let Some(own) = work.reports.get(&seen.me.name) else {
        return wait(turn, UPGRADE_WORK_TIMEOUT, "the rehearsal has not finished");
    };
    let refusals: Vec<String> = problems(work).collect();
    if !refusals.is_empty() {
        return turn.fail(refusals.join(";\n"));
    }
    let is_ready = turn.is_idle(seen) && seen.store.restored.is_none();
    let Some(running) = seen.postgres.running.as_ref().filter(|_| is_ready) else {
        return turn.wait_until_ready(seen);
    };
    let mut next = in_phase(work, UpgradePhase::Check);
    next.pause_millis = own.pause_millis.or(work.pause_millis);
    next.has_new_icu |= own.has_new_icu;
    next.has_stale_keys |= own.has_stale_keys;
    if kept.is_some() && usable.len() == 1 && work.pause_millis.is_none() {
        next.notes.push(
            "Until --finish there is no failover, and commits are on one host only: use --all-standbys to avoid that"
                .into(),
        );
    }
    (next.plan.id, next.plan.from) = (turn.operation.id, running.version / 10_000);
    (next.plan.timeline, next.plan.kept) = (unused_timeline(seen, turn), kept);
    next.plan.from_timeline = view.upgrade.as_ref().map(MajorUpgrade::first_timeline).unwrap_or_default();
    match work.action {
        UpgradeAction::Upgrade => {
            Next::Phase(Work::Upgrade(Upgrade { phase: UpgradePhase::Primary, ..next }))
        }
        _ => Next::End(Work::Upgrade(next), OperationResult::Done),
    }
}

/// Returns the standby of these that stays on the old version.
///
/// # Errors
/// If none of them could lead after an undo, or commits would lack a standby.
fn choose_kept(
    seen: &Observation,
    work: &Upgrade,
    usable: &BTreeSet<NodeName>,
) -> Result<Option<NodeName>, String> {
    let (view, wanted) = (seen.view(), work.keep.as_ref().or(work.plan.kept.as_ref()));
    let may_lead = |name: &&NodeName| {
        view.members
            .get(*name)
            .is_some_and(|it| it.tags.may_lead() && view.handicap(it.unfit.as_ref()).is_none())
    };
    let best =
        usable.iter().filter(may_lead).max_by_key(|name| (Some(*name) == wanted, !may_confirm(&view, name)));
    let kept = match (best, &work.keep) {
        _ if work.all_standbys || (usable.is_empty() && wanted.is_none()) => None,
        (_, Some(name)) if best != Some(name) => {
            return Err(format!(
                "{name} is not a standby that can lead after an undo: repair it, or name another one with --keep"
            ));
        }
        (None, _) => {
            return Err(
                "no standby that may lead can stay on the old version: repair one, or use --all-standbys"
                    .into(),
            );
        }
        (best, _) => best,
    };
    let left = usable.iter().filter(|name| Some(*name) != kept && may_confirm(&view, name)).count();
    let is_strict = primary::mode(seen) != SynchronousMode::Off && seen.settings.synchronous.strict;
    if is_strict && left < seen.settings.synchronous.node_count {
        return Err("with synchronous_mode_strict, commits would lack an upgraded standby: add one, or use --all-standbys".into());
    }
    Ok(kept.cloned())
}

fn may_confirm(view: &ClusterView, name: &NodeName) -> bool {
    view.members.get(name).is_some_and(|member| member.tags.may_confirm())
}

/// Waits until the standbys have written their buffers, and runs `pg_upgrade`. Clients would wait for that otherwise.
fn upgrade_primary(seen: &Observation, turn: &Turn<'_>, work: &Upgrade) -> Next {
    let is_early = late_standby(&seen.view(), work).is_some() && turn.waited < PRIMARY_TIMEOUT;
    match turn.task {
        TaskState::NotBegun if seen.postgres.process != ProcessState::Postmaster => {
            turn.fail("Postgres has exited on the leader".into())
        }
        TaskState::NotBegun if is_early => Next::Wait,
        TaskState::NotBegun => Next::Run(Task::UpgradePrimary),
        TaskState::Running(_) => Next::Wait,
        TaskState::Failed(why) => turn.fail(why.clone()),
        TaskState::Done => Next::Phase(Work::Upgrade(in_phase(work, UpgradePhase::Link))),
    }
}

/// Waits for the standbys, and changes the version of the cluster. One of them can then lead on the new version, even
/// if this host dies at once.
fn change_version(seen: &Observation, turn: &Turn<'_>, work: &Upgrade) -> Next {
    let view = seen.view();
    let limit = LINK_TIMEOUT + Duration::from_millis(work.pause_millis.unwrap_or_default()) * 2;
    let is_early = late_standby(&view, work).is_some() || seen.storage.data == DataDirState::NotRead;
    let is_stopped = seen.postgres.process == ProcessState::Gone;
    if is_stopped && is_early && turn.waited < limit {
        return Next::Wait;
    }
    let is_clean = matches!(&seen.storage.data, DataDirState::Present(control)
        if control.state == ControlState::ShutDown && control.timeline < work.plan.timeline);
    if !is_stopped || !is_clean || seen.store.restored.is_some() {
        return turn.fail("the data of the leader have changed since pg_upgrade".into());
    }
    let linked = work.reports.iter().filter(|(_, report)| report.problems.is_empty());
    let linked: BTreeSet<NodeName> = linked.map(|(name, _)| name.clone()).collect();
    let kept = match choose_kept(seen, work, &linked) {
        Ok(kept) => kept,
        Err(why) => return turn.fail(problems(work).chain([why]).collect::<Vec<_>>().join(";\n")),
    };
    let mut next = in_phase(work, UpgradePhase::Start);
    if work.has_stale_keys {
        next.writers = Writers::NoMember;
    }
    let copied = standbys(&view, work).filter(|name| !linked.contains(*name));
    next.notes.extend(copied.map(|name| format!("{name} has not linked its files, so it gets a new copy")));
    let substitute = kept.as_ref().filter(|_| kept != work.plan.kept);
    next.notes.extend(substitute.map(|name| format!("{name} stays on the old version instead")));
    let sync = sync_record(seen, linked.iter().filter(|name| Some(*name) != kept.as_ref()));
    next.plan.at = work.reports.values().map(|report| report.at).min().unwrap_or_default();
    next.plan.linked = linked.into_iter().chain([seen.me.name.clone()]).collect();
    (next.plan.kept, next.plan.keeps_backup) = (kept, true);
    let claim = Some(TimelineClaim { after: view.claim.revision, timeline: work.plan.timeline });
    match sync {
        _ if turn.waited >= limit + LINK_TIMEOUT => {
            turn.fail("the store has not accepted the change in time".into())
        }
        _ if primary::is_view_stale(seen, &view) => Next::Wait,
        Some(step) => Next::Step(step),
        None => Next::Upgrade(
            UpgradeChange { record: next.plan.clone(), claim, failover: None },
            Work::Upgrade(next),
            None,
        ),
    }
}

/// Returns the write that makes one of these standbys the only one in the sync record, if it is not yet. It has all
/// WAL, and the standbys on the old version could not vote for it.
fn sync_record<'a>(seen: &Observation, upgraded: impl Iterator<Item = &'a NodeName>) -> Option<Step> {
    let view = seen.view();
    let record = primary::own_record(seen, &view).filter(|_| primary::mode(seen) != SynchronousMode::Off)?;
    let rank = |name: &&NodeName| {
        let may_lead = view.members.get(*name).is_some_and(|member| member.tags.may_lead());
        (may_lead, record.value.standbys.contains(name.as_str()))
    };
    let best = upgraded.filter(|name| may_confirm(&view, name)).max_by_key(rank);
    let standbys = best.map(ToString::to_string).into_iter().collect();
    let sync = SyncState { standbys, quorum: 0, ..record.value.clone() };
    (sync != record.value).then_some(Step::WriteSync { sync, guard: Some(record.revision) })
}

/// The old standby changes the version back as soon as it runs. It then leads as after a manual failover.
fn undo(seen: &Observation, turn: &Turn<'_>, work: &Upgrade) -> Next {
    let me = &seen.me.name;
    if work.plan.kept.as_ref() != Some(me) {
        return Next::WaitFor(work.plan.kept.clone());
    }
    let is_old = obsolete_data::is_obsolete(seen);
    if !is_old && seen.storage.data != DataDirState::NotRead {
        return turn.fail(format!("{me} no longer has the old data: run matriarchctl upgrade --finish"));
    }
    if let Some(failure) =
        turn.rules.memory.failure_in_backoff(seen.now, |task| matches!(task, Task::StartStandby { .. }))
    {
        return turn.fail(format!("PostgreSQL {} does not start on {me}: {}", work.plan.from, failure.what));
    }
    if !is_old || seen.standby().is_none() || !seen.me.may_lead() {
        return wait(turn, PHASE_TIMEOUT, &format!("{me} was not able to lead"));
    }
    let (timeline, mut next) = (unused_timeline(seen, turn), in_phase(work, UpgradePhase::Start));
    next.plan.undone = Some(timeline);
    let reason = Some(work.action.title().to_string());
    let change = UpgradeChange {
        record: next.plan.clone(),
        claim: Some(TimelineClaim { after: seen.view().claim.revision, timeline }),
        failover: Some(Failover { candidate: Some(me.to_string()), reason, ..Failover::default() }),
    };
    Next::Upgrade(change, Work::Upgrade(next), None)
}

/// Changes back to the new version if the old standby does not take the lease. No other member could lead otherwise.
fn supervise_undo(seen: &Observation, turn: &Turn<'_>, work: &Upgrade) -> Next {
    let view = seen.view();
    let is_present = work.plan.kept.as_ref().is_some_and(|name| view.members.contains_key(name));
    let result = match turn.is_cancelled() {
        true => OperationResult::Cancelled,
        false if is_present && turn.waited < PHASE_TIMEOUT + seen.settings.ttl => return Next::Wait,
        false => OperationResult::Failed("the old standby has not taken over".into()),
    };
    let record = MajorUpgrade { undone: None, ..work.plan.clone() };
    let next = Work::Upgrade(Upgrade { plan: record.clone(), ..work.clone() });
    let claim = Some(TimelineClaim { after: view.claim.revision, timeline: unused_timeline(seen, turn) });
    Next::Upgrade(UpgradeChange { record, claim, failover: Some(Failover::default()) }, next, Some(result))
}

fn change_record(work: &Upgrade, record: MajorUpgrade) -> Next {
    let next = Upgrade { plan: record.clone(), ..in_phase(work, UpgradePhase::Follow) };
    Next::Upgrade(UpgradeChange { record, claim: None, failover: None }, Work::Upgrade(next), None)
}

fn wait_for_primary(seen: &Observation, turn: &Turn<'_>, work: &Upgrade) -> Next {
    if !seen.holds_lease()
        || !seen.is_primary()
        || work.plan.is_obsolete(seen.timeline())
        || !turn.is_idle(seen)
    {
        return wait(turn, PRIMARY_TIMEOUT, "no primary has started");
    }
    Next::Phase(Work::Upgrade(match work.action {
        UpgradeAction::Upgrade => in_phase(work, UpgradePhase::Analyze),
        UpgradeAction::Reindex => {
            Upgrade { writers: Writers::NoMember, ..in_phase(work, UpgradePhase::Analyze) }
        }
        _ => in_phase(work, UpgradePhase::Follow),
    }))
}

/// Waits until each member streams, except the old standby. A new copy may take hours, so the operation ends without
/// it.
fn wait_for_standbys(seen: &Observation, turn: &Turn<'_>, work: &Upgrade) -> Next {
    let view = seen.view();
    let follows = |name: &NodeName| {
        view.members.get(name).is_some_and(|member| {
            let mut senders = seen.postgres.running.iter().flat_map(|running| &running.senders);
            let streams = senders.any(|sender| sender.streaming && sender.is_for(name.as_str()))
                || member.is_streaming();
            member.wal.timeline >= Some(seen.timeline()) && (streams || !member.tags.may_stream())
        })
    };
    let all = view.members.keys().chain(work.plan.linked.iter().filter(|name| view.is_missing(name)));
    let late: Vec<&NodeName> = all
        .filter(|name| **name != seen.me.name && Some(*name) != work.plan.old_standby() && !follows(name))
        .collect();
    if turn.waited < PHASE_TIMEOUT && late.iter().any(|name| view.members.contains_key(*name)) {
        return Next::Wait;
    }
    let mut ended = work.clone();
    ended.notes.extend(
        late.iter().map(|name| format!("Warning: {name} does not stream yet: see matriarchctl list")),
    );
    Next::End(Work::Upgrade(ended), OperationResult::Done)
}
