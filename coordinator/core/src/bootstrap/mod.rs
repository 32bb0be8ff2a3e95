//! Handles an empty data directory: creates the cluster, clones a member, or waits. If the cluster
//! already exists, `initdb` must never run.

pub(crate) mod initialize;
pub(crate) mod takeover;

use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Initialize, Member};

use crate::decision::Decision;
use crate::memory::{Memory, StopIntent};
use crate::observation::{BootstrapPermission, LeaderKeyState, Observation, PeerReply};
use crate::peers::{MAX_ANSWER_AGE, ask, without_recent_answer};
use crate::postgres::{DataDirState, ProcessState, Unfinished};
use crate::reason::Reason;
use crate::step::Step;
use crate::sync::candidate;
use crate::task::{RemovalReason, StopMode, Task};
use crate::{site, step_down};

/// How long a stopped standby waits until the leader has taken it out of the `sync` record.
const SYNC_REMOVAL_TIMEOUT: Duration = Duration::from_secs(15);
/// How soon the deletion of an `initialize` key that may belong to this node is repeated, because
/// the first try may have failed.
const DELETE_RETRY_DELAY: Duration = Duration::from_secs(30);

/// How long initdb waits for the record of a member that has started at the same time.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);

/// There is no leader and no local data: creates the cluster, restores a backup, or waits.
pub fn without_leader(seen: &Observation, mut memory: Memory, view: &ClusterView) -> Decision {
    let failed = memory
        .last_failure(|task| matches!(task, Task::Initdb | Task::CloneRemote | Task::FirstStart { .. }));
    if let Some(failure) = failed {
        let because = Reason::BootstrapFailed(failure.what.clone());
        return Decision::act(seen, memory, because, [Step::GiveUpInitialize, Step::Exit { code: 1 }]);
    }
    match view.initialize {
        Initialize::Done(_) if seen.me.restores => {
            memory.bootstrap.waits_for_volume = false;
            create_replica_from_backup(seen, memory, view)
        }
        Initialize::Done(_) | Initialize::Invalid => Decision::wait(seen, memory, Reason::NoLeaderAndNoData),
        // This node may have created the key before a restart. Then only this node can delete it.
        Initialize::Running => match memory.bootstrap.claim_deleted_at.map(|at| at + DELETE_RETRY_DELAY) {
            Some(again) if seen.now < again => {
                Decision::wait(seen, memory, Reason::WaitForBootstrap).wake_by(again)
            }
            _ => {
                memory.bootstrap.claim_deleted_at = Some(seen.now);
                Decision::act(seen, memory, Reason::WaitForBootstrap, [Step::GiveUpInitialize])
            }
        },
        // The store lost its data: the primary writes it again.
        Initialize::Absent if memory.bootstrap.cluster_exists => {
            Decision::wait(seen, memory, Reason::RecordsLost)
        }
        Initialize::Absent if seen.me.may_lead() && seen.me.bootstrap != BootstrapPermission::Never => {
            if let Some(member_with_data) = member_with_data(seen, &memory, view) {
                let ask_step = ask(seen, without_recent_answer(seen, view, seen.now - MAX_ANSWER_AGE));
                memory.bootstrap.member_with_data = Some(member_with_data.clone());
                return Decision::act(seen, memory, Reason::DataElsewhere(member_with_data), ask_step)
                    .wake_by(seen.now + MAX_ANSWER_AGE);
            }
            if let Some(file) =
                seen.me.membership_file.clone().filter(|_| seen.settings.standby_cluster.is_none())
            {
                memory.bootstrap.waits_for_volume = true;
                return Decision::wait(seen, memory, Reason::WasMember(file));
            }
            if let Some(waits) = wait_for_custom_method(seen, &mut memory, view) {
                return waits;
            }
            let (because, task) = match seen.settings.standby_cluster {
                Some(_) => (Reason::CreateStandby, Task::CloneRemote),
                None => (Reason::CreateCluster, Task::Initdb),
            };
            let steps = [Step::ClaimInitialize, Step::Begin(task)];
            memory.bootstrap.running = true;
            memory.bootstrap.claim_revision = view.revision;
            Decision::act(seen, memory, because, steps)
        }
        Initialize::Absent => Decision::wait(seen, memory, Reason::MayNotBootstrap),
    }
}

/// Ends the daemon when the volume that it has waited for is mounted. Its store and its memory are there too, and it
/// has opened others below the mount point.
pub fn restart_with_volume(seen: &Observation, memory: &Memory) -> Option<Decision> {
    let has_appeared =
        memory.bootstrap.waits_for_volume && matches!(seen.storage.data, DataDirState::Present(_));
    has_appeared
        .then(|| Decision::act(seen, memory.clone(), Reason::VolumeAppeared, [Step::Exit { code: 1 }]))
}

/// Keeps initdb from creating an empty cluster while another member would restore one. With the embedded store,
/// the members reach the store at the same moment, so their records may not be there yet.
fn wait_for_custom_method(seen: &Observation, memory: &mut Memory, view: &ClusterView) -> Option<Decision> {
    if seen.me.bootstrap == BootstrapPermission::Custom || seen.settings.standby_cluster.is_some() {
        return None;
    }
    let others = || view.members.iter().filter(|(name, _)| **name != seen.me.name);
    let custom = others().find(|(_, member)| member.custom_bootstrap).map(|(name, _)| name.clone());
    if let Some(name) = custom.or_else(|| memory.bootstrap.custom_member.clone()) {
        memory.bootstrap.custom_member = Some(name.clone());
        return Some(Decision::wait(seen, memory.clone(), Reason::CustomBootstrapElsewhere(name)));
    }
    let deadline = *memory.bootstrap.ready_since.get_or_insert(seen.now) + MEMBER_TIMEOUT;
    (others().count() < seen.me.partners && seen.now < deadline)
        .then(|| Decision::wait(seen, memory.clone(), Reason::WaitForBootstrap).wake_by(deadline))
}

/// Returns a member that already has data. The store may have lost the records of its cluster, so
/// no new cluster is created beside it. If the member does not answer, its record in the store
/// counts.
pub fn member_with_data(seen: &Observation, memory: &Memory, view: &ClusterView) -> Option<NodeName> {
    // A standby cluster takes no writes, and all copies of the remote cluster have the same system
    // identifier.
    if seen.settings.standby_cluster.is_some() {
        return None;
    }
    let answer = |name: &NodeName| match seen.peers.get(name).map(|peer| &peer.answer) {
        Some(PeerReply::Answered(_, answer)) => Some(answer),
        _ => None,
    };
    let listed = |name: &NodeName| view.members.get(name).is_some_and(Member::has_data);
    let has_data =
        |name: &&NodeName| answer(name).map_or_else(|| listed(name), |answer| answer.system_id.is_some());
    let before = memory.bootstrap.member_with_data.as_ref().filter(|name| answer(name).is_none());
    seen.peers.keys().find(has_data).or(before).cloned()
}

/// The cluster exists but has no leader: creates a replica with the operator's method (P198). An
/// election later compares its WAL position like that of any replica.
fn create_replica_from_backup(seen: &Observation, memory: Memory, view: &ClusterView) -> Decision {
    if is_in_sync_record(seen, view) {
        return Decision::wait(seen, memory, Reason::NoLeaderAndNoData);
    }
    if let Some(failure) = memory.failure_in_backoff(seen.now, |task| matches!(task, Task::CloneFromBackup)) {
        let (again, because) = (failure.again, Reason::RestoreFailed(failure.what.clone()));
        return Decision::wait(seen, memory, because).wake_by(again);
    }
    Decision::act(seen, memory, Reason::RestoreReplica, [Step::Begin(Task::CloneFromBackup)])
}

/// Moves the data of this node's unfinished bootstrap to the quarantine, and deletes its
/// `initialize` key.
pub fn clean_up(seen: &Observation, memory: Memory) -> Decision {
    let because = match memory.last_failure(|task| matches!(task, Task::Initdb | Task::FirstStart { .. })) {
        Some(failure) => Reason::BootstrapFailed(failure.what.clone()),
        None => memory
            .bootstrap
            .member_with_data
            .clone()
            .map_or(Reason::UnfinishedDataDir(Unfinished::Bootstrap), Reason::DataElsewhere),
    };
    if seen.postgres.process != ProcessState::Gone {
        return step_down::stop(seen, memory, because, StopMode::Immediate);
    }
    if let Some(failure) = memory.failure_in_backoff(seen.now, |task| matches!(task, Task::Retire { .. })) {
        let (again, because) = (failure.again, Reason::BootstrapFailed(failure.what.clone()));
        return Decision::wait(seen, memory, because).wake_by(again);
    }
    let leader = match seen.state_of_key() {
        LeaderKeyState::HeldBy(leader) => Some(leader),
        _ => None,
    };
    let retire = Task::Retire { removal_reason: RemovalReason::UnfinishedBootstrap, leader };
    Decision::act(seen, memory, because, [Step::GiveUpInitialize, Step::Begin(retire)])
}

/// There is a leader but no local data: clones a member.
pub fn clone(seen: &Observation, mut memory: Memory, leader: &NodeName) -> Decision {
    let view = seen.view();
    memory.bootstrap.waits_for_volume = false;
    if seen.postgres.process != ProcessState::Gone {
        if let Some(failure) = memory.failure_in_backoff(seen.now, |task| matches!(task, Task::KillRemnants))
        {
            let (again, because) = (failure.again, Reason::RejoinFailed(failure.what.clone()));
            return Decision::wait(seen, memory, because).wake_by(again);
        }
        let steps = [Step::Begin(Task::KillRemnants)];
        return Decision::act(seen, memory, Reason::NeedClone(leader.clone()), steps);
    }
    if !can_be_cloned(&view, leader) || !matches!(view.initialize, Initialize::Done(_)) {
        return Decision::wait(seen, memory, Reason::LeaderNotReady(leader.clone()));
    }
    let (from, plain) = clone_source(seen, &memory, &view, leader);
    let task = Task::Clone { from, plain };
    if let Some(failure) = memory.same_failure_in_backoff(seen.now, &task) {
        let (again, because) = (failure.again, Reason::RejoinFailed(failure.what.clone()));
        return Decision::wait(seen, memory, because).wake_by(again);
    }
    Decision::act(seen, memory, Reason::NeedClone(leader.clone()), [Step::Begin(task)])
}

/// The local data cannot be used and no server runs: makes a new clone beside them, then exchanges
/// the two.
pub fn reclone(
    seen: &Observation,
    memory: Memory,
    leader: &NodeName,
    removal_reason: RemovalReason,
    because: Reason,
) -> Decision {
    let view = seen.view();
    if !can_be_cloned(&view, leader) || !matches!(view.initialize, Initialize::Done(_)) {
        return Decision::wait(seen, memory, Reason::LeaderNotReady(leader.clone()));
    }
    let (from, plain) = clone_source(seen, &memory, &view, leader);
    // A synchronous standby is copied from the leader. If that is far away, let it drop this one from the record first.
    if let Some(until) = seen.postgres.down.map(|down| down + SYNC_REMOVAL_TIMEOUT)
        && seen.now < until
        && is_in_sync_record(seen, &view)
        && site::is_remote(seen, &view, leader.as_str())
        && !site::is_remote(seen, &view, preferred_source(seen, &memory, &view, leader).as_str())
    {
        return Decision::wait(seen, memory, because).wake_by(until);
    }
    let entry = match &memory.intent {
        Some(StopIntent::Reinitialize { entry, .. }) => entry.clone(),
        _ => None,
    };
    let task = Task::Reclone { removal_reason, leader: leader.clone(), from, plain, entry };
    Decision::act(seen, memory, because, [Step::Begin(task)])
}

/// Returns the member to clone. The flag is true if only `pg_basebackup` may be used, not the
/// operator's methods.
pub(crate) fn clone_source(
    seen: &Observation,
    memory: &Memory,
    view: &ClusterView,
    leader: &NodeName,
) -> (NodeName, bool) {
    // An operator who asks for a copy of the leader gets one from its server, not from a backup
    // (P197).
    let asked = matches!(memory.intent, Some(StopIntent::Reinitialize { from_leader: true, .. }));
    // The newest backup may still be of the other major version.
    let is_upgraded =
        view.upgrade.as_ref().is_some_and(|it| it.old_standby().is_some()) || view.open_upgrade().is_some();
    match asked || is_upgraded || is_in_sync_record(seen, view) {
        true => (leader.clone(), true),
        false => (preferred_source(seen, memory, view, leader), false),
    }
}

/// Returns true if the `sync` record says that this node has every commit. Then it must not be
/// restored from an older backup (F140).
fn is_in_sync_record(seen: &Observation, view: &ClusterView) -> bool {
    candidate::sync_record(seen, view)
        .is_some_and(|record| candidate::is_in_record(record, seen.me.name.as_str()))
}

fn can_be_cloned(view: &ClusterView, name: &NodeName) -> bool {
    view.members.get(name).is_some_and(|member| member.is_running() && member.conn_url.is_some())
}

/// Returns a running member with the tag `clonefrom`, or the leader. A member in the site of this node comes first,
/// even without the tag if it streams. After a failed copy, the site no longer counts. If that was a copy of the
/// leader, a standby is tried next, because the leader may have a damaged page.
fn preferred_source(seen: &Observation, memory: &Memory, view: &ClusterView, leader: &NodeName) -> NodeName {
    let failure = memory.last_failure(|task| {
        matches!(task, Task::Clone { .. } | Task::Reclone { .. } | Task::CatchUp { .. })
    });
    // The pause after a failure applies to its source, so that stays the same until then.
    let avoids_leader = match failure.map(|failure| (&failure.task, failure.again)) {
        Some((Task::Clone { from, .. } | Task::Reclone { from, .. } | Task::CatchUp { from, .. }, again)) => {
            from == leader && seen.now >= again
        }
        _ => view.leader_member().and_then(|it| it.unfit.as_ref()).is_some_and(|it| it.defect.is_damage()),
    };
    let timeline = view.members.get(leader).and_then(|member| member.wal.timeline);
    let rank = |(name, member): (&NodeName, &Member)| {
        let is_near = failure.is_none() && seen.me.site.is_some() && member.site == seen.me.site;
        let is_tagged = name != leader && member.tags.is_clone_source();
        let streams = member.is_streaming() && member.wal.timeline == timeline;
        let is_substitute = avoids_leader && member.tags.may_lead();
        let is_usable = is_tagged || name == leader || (streams && (is_near || is_substitute));
        // A copy would get its damaged pages.
        let is_fit = name == leader || member.unfit.is_none();
        (is_usable && is_fit && *name != seen.me.name && can_be_cloned(view, name))
            .then(|| (!is_near, !is_tagged, (name == leader) == avoids_leader, name.clone()))
    };
    view.members.iter().filter_map(rank).min().map_or_else(|| leader.clone(), |(.., name)| name)
}
