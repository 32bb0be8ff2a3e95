//! The rolling restart: the replicas one after the other, each until it streams again. The leader is
//! last, and a switchover restarts it.
//!
//! After a failover it goes on, and the new leader is last. A pause, or a member that does not come
//! back, fails it. A phase that runs twice restarts one server once more.

use alloc::format;
use alloc::string::ToString;
use core::cmp::Ordering;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{
    ClusterView, Defect, Fitness, Member, MemberTurn, OperationResult, PostgresState, RestartFilter,
    RestartPhase, RollingRestart, TurnResult, Work,
};

use crate::memory::TaskState;
use crate::observation::Observation;
use crate::operation::{Next, PHASE_TIMEOUT, Turn};
use crate::operator::requests::restart_task;
use crate::replica::history::leader_serves;
use crate::sync::candidate;

/// Returns what comes next on this node.
pub(super) fn next(seen: &Observation, turn: &Turn<'_>, restart: &RollingRestart) -> Next {
    let (view, me) = (seen.view(), &seen.me.name);
    let actor = restart.phase.member().or(view.leader.as_ref().map(|leader| &leader.name));
    if actor != Some(me) {
        return Next::WaitFor(actor.cloned());
    }
    let then = |phase: fn(NodeName) -> RestartPhase| in_phase(restart, phase(me.clone()));
    match (&restart.phase, turn.task) {
        (_, TaskState::Running(_)) => Next::Wait,
        (_, TaskState::Failed(why)) => turn.fail(format!("{me} was not restarted: {why}")),
        (_, TaskState::Done) => Next::Phase(then(RestartPhase::CatchUp)),
        // Only the switchover's own rules may end a switchover.
        (RestartPhase::Switchover(_), _) if is_switching(&view, me) => Next::Wait,
        // A primary becomes a standby only by a restart, also in a failover.
        (RestartPhase::Switchover(_), _) if seen.standby().is_some() => {
            Next::Phase(then(RestartPhase::CatchUp))
        }
        (RestartPhase::CatchUp(_), _) if is_back(seen, turn) => {
            match view.handicap(seen.me.fitness.unfit()) {
                // The other hosts probably have the same packages.
                Some(unfit) if matches!(unfit.defect, Defect::Collation | Defect::Library) => turn.fail(
                    format!("{me} is unfit after its restart, because {unfit}: {}", unfit.defect.way_out()),
                ),
                _ => next_turn(&view, turn, finish(restart, me, TurnResult::Restarted)),
            }
        }
        _ if turn.is_cancelled() => turn.end(OperationResult::Cancelled),
        _ if seen.settings.pause => {
            turn.fail("the cluster was paused: resume it, and request this again".to_string())
        }
        // The record of this member decides if it restarts, and that of the leader gives the order.
        (RestartPhase::Requested | RestartPhase::Restart(_), _) if seen.postgres.is_reloading => {
            turn.wait_until_ready(seen)
        }
        (RestartPhase::Requested | RestartPhase::Finished, _) => begin(&view, turn, restart),
        (RestartPhase::CatchUp(_), _) => wait_for_catch_up(seen, turn, restart),
        (RestartPhase::Switchover(_), _) if seen.is_primary() && turn.is_idle(seen) => {
            Next::Phase(then(RestartPhase::RestartInPlace))
        }
        // The old leader may need a rewind first.
        (RestartPhase::Switchover(_), _) => wait_for_catch_up(seen, turn, restart),
        (RestartPhase::RestartInPlace(_), _) => run_restart(seen, turn, restart),
        (RestartPhase::Restart(_), _) => take_turn(seen, turn, restart),
    }
}

/// Gives the turn to the first member. Fails if a server is down, because a restart of another one
/// would take away a second copy.
fn begin(view: &ClusterView, turn: &Turn<'_>, restart: &RollingRestart) -> Next {
    let is_down = |member: &Member| {
        member.state.is_any_of(&[PostgresState::Stopped, PostgresState::Crashed, PostgresState::StartFailed])
    };
    match view.members.iter().find(|(_, member)| is_down(member)) {
        Some((name, _)) => turn.fail(format!(
            "Postgres on {name} is down, so no member was restarted: start it, or name the members to restart"
        )),
        None => next_turn(view, turn, list_members(view, restart)),
    }
}

/// The turn of this member begins: it is skipped, restarts, or requests a switchover.
fn take_turn(seen: &Observation, turn: &Turn<'_>, restart: &RollingRestart) -> Next {
    let (view, me) = (seen.view(), &seen.me.name);
    let (Some(running), Some(record)) = (&seen.postgres.running, own_record(seen, &view)) else {
        return turn.wait_until_ready(seen);
    };
    if !is_wanted(restart.filter, &view, me, record)
        || restart.filter.below_version.is_some_and(|limit| running.version >= limit)
    {
        // The last daemon may have restarted it in this phase.
        return match is_back(seen, turn) {
            true => next_turn(&view, turn, finish(restart, me, TurnResult::Skipped)),
            false => wait_for_catch_up(seen, turn, restart),
        };
    }
    if !seen.holds_lease() {
        // A standby starts with a lower limit only after it has replayed the restart of the leader.
        let restarted_at = view.leader_member().and_then(|leader| leader.wal.xlog_location);
        let is_behind = running.standby.as_ref().is_some_and(|standby| Some(standby.replayed) < restarted_at);
        if record.restart.lowers_a_limit() && is_behind && turn.waited < PHASE_TIMEOUT {
            return Next::Wait;
        }
        return run_restart(seen, turn, restart);
    }
    let in_place = Next::Phase(in_phase(restart, RestartPhase::RestartInPlace(me.clone())));
    if record.restart.lowers_a_limit() {
        return in_place;
    }
    if restart.waiting.iter().any(|name| name != me) {
        // A failover has made this member the leader.
        let mut restart = restart.clone();
        restart.waiting.push(me.clone());
        return next_turn(&view, turn, restart);
    }
    let mut successors = view.members.iter().filter(|(name, member)| *name != me && may_lead_after(member));
    if successors.clone().next().is_none() || seen.settings.standby_cluster.is_some() {
        return in_place;
    }
    // The replicas have just been restarted, and may not be synchronous again yet.
    let sync = candidate::sync_record(seen, &view);
    let is_ready = successors.any(|(name, _)| {
        sync.as_ref().is_none_or(|sync| {
            sync.standbys.iter().any(|standby| standby.eq_ignore_ascii_case(name.as_str()))
        })
    });
    match &view.failover {
        // The key has room for one request, and an operator's schedule must stay.
        Some(request) if request.value.scheduled_at.is_some() => turn.fail(format!(
            "{me} was not restarted, because a switchover is scheduled: it restarts {me} too, or run matriarchctl flush CLUSTER switchover"
        )),
        None if is_ready && seen.is_primary() && turn.is_idle(seen) => {
            Next::Switchover(in_phase(restart, RestartPhase::Switchover(me.clone())), None)
        }
        _ if turn.waited < PHASE_TIMEOUT => Next::Wait,
        _ => in_place,
    }
}

fn run_restart(seen: &Observation, turn: &Turn<'_>, restart: &RollingRestart) -> Next {
    Next::Run(restart_task(seen, &turn.rules.memory, None, restart.timeout.map(Duration::from_secs)))
}

/// Waits until the server has started and streams, or fails the operation.
fn wait_for_catch_up(seen: &Observation, turn: &Turn<'_>, restart: &RollingRestart) -> Next {
    let to_start = restart.timeout.map(Duration::from_secs);
    let to_start =
        to_start.unwrap_or_else(|| seen.settings.failover.primary_start_timeout.max(PHASE_TIMEOUT));
    let (limit, what) = match seen.postgres.running {
        None => (to_start, "is still starting"),
        Some(_) => (to_start.saturating_add(PHASE_TIMEOUT), "does not stream"),
    };
    if turn.waited < limit {
        return Next::Wait;
    }
    turn.fail(format!("{} {what} after {} s: {}", seen.me.name, limit.as_secs(), turn.rules.because))
}

/// Lists the members that the filter may match. One that runs may not have seen new settings yet, so it decides in its
/// turn if a restart is pending.
fn list_members(view: &ClusterView, restart: &RollingRestart) -> RollingRestart {
    let wanted = view.members.iter().filter(|(name, member)| {
        let pending = restart.filter.pending && !member.is_running();
        is_wanted(RestartFilter { pending, ..restart.filter }, view, name, member)
    });
    RollingRestart { waiting: wanted.map(|(name, _)| name.clone()).collect(), ..restart.clone() }
}

/// Gives the turn to the next member, or ends the operation. A replica must not have a lower limit than the leader. So
/// the replicas follow the leader if its restart lowers a limit, and restart before it too if it raises another one.
fn next_turn(view: &ClusterView, turn: &Turn<'_>, mut restart: RollingRestart) -> Next {
    let leader = view.leader_member().filter(|_| restart.waiting.iter().any(|name| is_leader(view, name)));
    let (lowers, raises) = leader
        .map_or((false, false), |leader| (leader.restart.lowers_a_limit(), leader.restart.raises_a_limit()));
    let has_had_turn = |name: &NodeName| restart.finished.iter().any(|turn| turn.member == *name);
    if let Some(last) =
        restart.finished.last().filter(|last| lowers && !restart.waiting.contains(&last.member))
    {
        restart.waiting.push(last.member.clone());
    }
    restart.waiting.sort_by_key(|name| match is_leader(view, name) {
        true => Ordering::Equal,
        false if lowers && (!raises || has_had_turn(name)) => Ordering::Greater,
        false => Ordering::Less,
    });
    if restart.waiting.is_empty() || turn.is_cancelled() {
        let result =
            if restart.waiting.is_empty() { OperationResult::Done } else { OperationResult::Cancelled };
        return Next::End(in_phase(&restart, RestartPhase::Finished), result);
    }
    let name = restart.waiting.remove(0);
    Next::Phase(in_phase(&restart, RestartPhase::Restart(name)))
}

fn finish(restart: &RollingRestart, member: &NodeName, result: TurnResult) -> RollingRestart {
    let mut restart = restart.clone();
    restart.finished.push(MemberTurn { member: member.clone(), result });
    restart
}

fn in_phase(restart: &RollingRestart, phase: RestartPhase) -> Work {
    Work::RollingRestart(RollingRestart { phase, ..restart.clone() })
}

/// True if the filter matches the member, as far as its record shows.
fn is_wanted(filter: RestartFilter, view: &ClusterView, name: &NodeName, member: &Member) -> bool {
    (!filter.pending || member.restart.pending) && !(filter.replicas_only && is_leader(view, name))
}

fn is_leader(view: &ClusterView, name: &NodeName) -> bool {
    view.leader.as_ref().is_some_and(|leader| leader.name == *name)
}

/// True while this member is the leader, and the request for its switchover stands.
fn is_switching(view: &ClusterView, me: &NodeName) -> bool {
    is_leader(view, me) && view.failover.as_ref().is_some_and(|request| request.value.scheduled_at.is_none())
}

/// True if a switchover to this member is possible once it has caught up.
fn may_lead_after(member: &Member) -> bool {
    member.tags.may_lead() && member.tags.may_stream()
}

/// The record of this member, once it shows the running server. The next member relies on it.
fn own_record<'a>(seen: &Observation, view: &'a ClusterView) -> Option<&'a Member> {
    view.members.get(&seen.me.name).filter(|record| record.is_running())
}

/// True if the leader serves, and this server streams or has nothing to stream from.
fn is_back(seen: &Observation, turn: &Turn<'_>) -> bool {
    let (view, Some(running)) = (seen.view(), &seen.postgres.running) else { return false };
    let streams = running.standby.as_ref().is_some_and(|standby| standby.streaming);
    (streams || !seen.me.tags.may_stream() || seen.holds_lease())
        && view.leader.as_ref().is_some_and(|leader| leader_serves(&view, &leader.name))
        && turn.is_idle(seen)
        && seen.me.fitness != Fitness::Measuring
        && own_record(seen, &view).is_some()
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use matriarch_config::ClusterConfig;
    use matriarch_dcs::{Lsn, Operation, StatusRecord, Timeline};

    use super::*;
    use crate::decision::Decision;
    use crate::memory::Memory;
    use crate::reason::Reason;
    use crate::sample::{self, name};

    #[test]
    fn a_replica_replays_a_lower_limit_before_its_restart() {
        let restart =
            RollingRestart { phase: RestartPhase::Restart(name("n2")), ..RollingRestart::default() };
        let operation = Operation {
            id: 1,
            asked_by: "admin".to_string(),
            scheduled_at: None,
            timeline: Timeline(1),
            work: Work::RollingRestart(restart.clone()),
            cancelled_by: None,
            result: None,
        };
        let restarts = |leader_at, new_limit: &str, waited| {
            let mut view = sample::view(StatusRecord::default());
            view.members.get_mut(&name("n1")).unwrap().wal.xlog_location = Some(Lsn(leader_at));
            let pending = &mut view.members.get_mut(&name("n2")).unwrap().restart.parameters;
            pending.insert("max_connections".to_string(), ("100".to_string(), new_limit.to_string()));
            let seen = sample::standby(ClusterConfig::default(), view, Vec::new());
            let rules = Decision::wait(&seen, Memory::default(), Reason::AskOthers);
            let turn = Turn { operation: &operation, waited, task: &TaskState::NotBegun, rules: &rules };
            matches!(next(&seen, &turn, &restart), Next::Run(_))
        };
        assert!(!restarts(200, "50", Duration::ZERO));
        assert!(restarts(100, "50", Duration::ZERO));
        assert!(restarts(200, "150", Duration::ZERO));
        assert!(restarts(200, "50", PHASE_TIMEOUT));
    }
}
