//! The functions of the checks before a node takes the lease. The table in `checks.rs` states each
//! rule, their order and their exceptions.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::String;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Lsn, Member, Moment, Timeline};

use crate::decision::Decision;
use crate::election::candidacy::Candidacy;
use crate::election::candidates::{self, obstacle_of_peer};
use crate::election::old_copy::{self, WalComparison};
use crate::election::other_primary::{self, immediate_request};
use crate::election::silent_leader;
use crate::memory::Memory;
use crate::observation::{Observation, PeerReply};
use crate::obstacle::Obstacle;
use crate::postgres::DataDirState;
use crate::reason::Reason;
use crate::sync::{candidate, leave};
use crate::task::Task;
use crate::{bootstrap, failsafe, fitness, peers, site, store_rollback, timeline};

/// How long a member that released the lease leaves it to the others, as in Patroni.
const WAIT_AFTER_RELEASE: Duration = Duration::from_secs(2);
/// How long a standby leaves the lease to a member in the wanted site.
const WAIT_FOR_SITE: Duration = Duration::from_secs(3);

/// This node while it wants the lease: the input of every check.
pub struct Candidate<'a> {
    pub seen: &'a Observation,
    pub memory: &'a Memory,
    pub view: &'a ClusterView,
    pub candidacy: Candidacy,
}

/// What one check says.
pub enum Verdict {
    Pass,
    /// These members must answer before the next checks. Empty if all have answered.
    Ask(BTreeSet<NodeName>),
    /// Votes are missing. This decision asks for them.
    AskForVotes(Box<Decision>),
    /// The objection ends at this moment.
    WaitUntil(Moment, Reason),
    Refuse(Reason),
}

impl Candidate<'_> {
    /// Returns since when the election has run. Only later questions count.
    fn since(&self) -> Moment {
        let silent = self.view.leader.as_ref().filter(|_| self.candidacy == Candidacy::ReplacesSilentLeader);
        let timeout_end = silent.and_then(|leader| silent_leader::timeout_end(self.seen, &leader.name));
        timeout_end.or(self.memory.election.lease_free_since).unwrap_or(self.seen.now)
    }

    fn is_within_first_ttl(&self) -> bool {
        self.seen.now.since(self.since()) < self.seen.settings.ttl
    }

    /// Returns the timeline of a primary. One that stopped right after its promotion has no checkpoint on
    /// its new timeline.
    fn primary_timeline(&self) -> Timeline {
        let last_leader = self.view.history.as_ref().and_then(|rows| rows.last()?.leader.as_deref());
        match self.candidacy == Candidacy::StoppedPrimary && last_leader == Some(self.seen.me.name.as_str()) {
            true => self.seen.timeline().max(self.view.timeline()),
            false => self.seen.timeline(),
        }
    }

    /// Returns the listed members that have not answered in this election, without the silent leader.
    fn unasked_members(&self) -> BTreeSet<NodeName> {
        let mut names = peers::without_recent_answer(self.seen, self.view, self.since());
        names.retain(|name| self.view.leader.as_ref().is_none_or(|leader| leader.name != *name));
        if self.candidacy == Candidacy::ReplacesSilentLeader && self.view.status.current_site.is_some() {
            // The members of its site were asked when its silence began.
            let began = self.since() - self.seen.settings.failover.failure_timeout;
            let silent = peers::silent(self.seen);
            names.retain(|name| !silent.contains(name) || !peers::has_recent_answer(self.seen, name, began));
        }
        names
    }

    /// Returns the first other member for which `obstacle_of_peer` finds nothing.
    fn other_eligible_member(&self) -> Option<&NodeName> {
        let mut others = self.view.members.keys().filter(|name| **name != self.seen.me.name);
        others.find(|name| obstacle_of_peer(self.seen, self.view, name, false).is_none())
    }
}

fn refuse(obstacle: Option<Obstacle>) -> Verdict {
    obstacle.map(Reason::NotEligible).map_or(Verdict::Pass, Verdict::Refuse)
}

fn wait_until(seen: &Observation, until: Moment, because: Reason) -> Verdict {
    if seen.now < until { Verdict::WaitUntil(until, because) } else { Verdict::Pass }
}

pub fn tags_allow_it(&Candidate { seen, memory, view, .. }: &Candidate) -> Verdict {
    let tags = leave::published_tags(&seen.me.name, &seen.me.tags, false, memory, Some(view));
    refuse((!tags.may_lead()).then_some(Obstacle::Nofailover))
}

pub fn safety_settings_work(&Candidate { seen, .. }: &Candidate) -> Verdict {
    refuse(seen.me.leader_obstacles.first().cloned().map(Obstacle::UnsafeToLead))
}

pub fn store_is_current(&Candidate { seen, memory, view, .. }: &Candidate) -> Verdict {
    let Some(obstacle) = store_rollback::obstacle(seen, view, None) else { return Verdict::Pass };
    // A member that knows a later timeline tells the operator which data is the newest.
    refuse(timeline::member_with_later_leader(seen, timeline::highest_known(memory, view)).or(Some(obstacle)))
}

pub fn primary_led_last(&Candidate { seen, candidacy, .. }: &Candidate) -> Verdict {
    let outdated = seen.store.restored.as_ref().is_some_and(|restored| {
        !restored.led_last && (restored.old.epoch.is_some() || !restored.possible_leaders.is_empty())
    });
    refuse((candidacy.is_primary() && outdated).then_some(Obstacle::OldRecords))
}

pub fn is_in_failsafe_record(&Candidate { seen, view, .. }: &Candidate) -> Verdict {
    refuse(failsafe::obstacle(seen, view, &seen.me.name))
}

pub fn is_in_sync_record(&Candidate { seen, view, .. }: &Candidate) -> Verdict {
    refuse(candidates::sync_obstacle(seen, view, &seen.me.name))
}

pub fn standby_is_ready(&Candidate { seen, candidacy, .. }: &Candidate) -> Verdict {
    refuse(match &seen.postgres.running {
        _ if !candidacy.is_standby() => None,
        _ if seen.storage.disk.hangs => Some(Obstacle::DiskHangs),
        _ if !matches!(seen.storage.data, DataDirState::Present(_)) => Some(Obstacle::NoData),
        None => Some(Obstacle::NotRunning("not running".into())),
        Some(running) if running.settings_too_low => Some(Obstacle::LowSettings),
        // All members of a replaced cluster are rewound, and only a leader can fetch the WAL that they lack.
        Some(_) if crate::partner::followed_primary(seen).is_some() => None,
        Some(running) => {
            seen.postgres.catch_up_to.filter(|to| running.wal_end.at_least() < *to).map(Obstacle::CatchingUp)
        }
    })
}

pub fn keeps_the_restore(&Candidate { seen, view, .. }: &Candidate) -> Verdict {
    refuse(candidates::own_restore_obstacle(seen, view))
}

pub fn lag_is_small(&Candidate { seen, view, .. }: &Candidate) -> Verdict {
    let standby = seen.standby().filter(|_| !candidates::has_restored_data(seen, view, &seen.me.name));
    refuse(
        standby
            .and_then(|(running, _)| candidates::loss_obstacle(seen, view, Some(running.wal_end.at_least()))),
    )
}

pub fn timeline_is_current(candidate: &Candidate) -> Verdict {
    let Candidate { seen, view, candidacy, .. } = *candidate;
    let (own, cluster) = (candidate.primary_timeline(), view.timeline());
    refuse(match candidacy.is_standby() {
        true if candidates::has_restored_data(seen, view, &seen.me.name) => None,
        true => candidates::check_timeline(seen, view, Some(seen.timeline())),
        false => (candidacy.is_primary() && own < cluster).then_some(Obstacle::OldTimeline { own, cluster }),
    })
}

pub fn promotion_has_not_failed(&Candidate { seen, memory, candidacy, .. }: &Candidate) -> Verdict {
    let failure = memory.failure_in_backoff(seen.now, |task| matches!(task, Task::Promote { .. }));
    failure.filter(|_| candidacy.is_standby()).map_or(Verdict::Pass, |failure| {
        Verdict::WaitUntil(
            failure.again,
            Reason::NotEligible(Obstacle::PromotionFailed(failure.what.clone())),
        )
    })
}

/// Other members may not be in the list yet, so the comparison would be incomplete.
pub fn members_have_registered(&Candidate { seen, memory, view, .. }: &Candidate) -> Verdict {
    let known = &memory.election.members;
    let all_listed = !known.is_empty() && known.iter().all(|name| view.members.contains_key(name));
    if memory.election.members_complete || all_listed {
        return Verdict::Pass;
    }
    let since = memory.election.registered_since.unwrap_or(seen.now);
    wait_until(seen, since + seen.settings.ttl / 10 + Duration::from_secs(1), Reason::WaitForMembers)
}

pub fn has_made_no_promise(&Candidate { seen, .. }: &Candidate) -> Verdict {
    failsafe::own_promise(seen).map_or(Verdict::Pass, |promise| {
        Verdict::WaitUntil(promise.until, Reason::Promised(promise.leader.clone()))
    })
}

pub fn failsafe_leader_has_stopped(&Candidate { seen, memory, view, .. }: &Candidate) -> Verdict {
    failsafe::outsider_wait(seen, memory, view)
        .map_or(Verdict::Pass, |(until, because)| Verdict::WaitUntil(until, because))
}

/// Perhaps only the daemon of the primary died, and restarts. The wait ends early if no WAL arrives for
/// one `loop_wait`.
pub fn race_backoff_has_ended(&Candidate { seen, memory, view, .. }: &Candidate) -> Verdict {
    let since = memory.election.lease_free_since;
    let Some(since) = since.filter(|_| is_streaming(seen) && immediate_request(seen, view).is_none()) else {
        return Verdict::Pass;
    };
    let wal_at = memory.election.last_wal.map_or(since, |(_, when)| when.max(since));
    let until = (wal_at + seen.settings.loop_wait).min(since + seen.settings.failover.primary_race_backoff);
    wait_until(seen, until, Reason::PrimaryStillWrites)
}

fn is_streaming(seen: &Observation) -> bool {
    seen.standby().is_some_and(|(_, standby)| standby.streaming)
}

pub fn ask_possible_primaries(candidate: &Candidate) -> Verdict {
    let record = candidate::sync_record(candidate.seen, candidate.view);
    let mut names = candidate.unasked_members();
    names.retain(|name| {
        record.is_some_and(|record| candidate::is_in_record(record, name.as_str()))
            || candidate.view.members.get(name).is_some_and(Member::takes_writes)
    });
    Verdict::Ask(names)
}

/// Another member may have led without a trace in the store (F51).
pub fn ask_listed_members(candidate: &Candidate) -> Verdict {
    Verdict::Ask(candidate.unasked_members())
}

pub fn ask_unlisted_members(candidate: &Candidate) -> Verdict {
    let Candidate { seen, memory, view, .. } = *candidate;
    let since = candidate.since();
    // A leader key that this node saw for less than `ttl` may be from a backup of the store. The members
    // that the backup lacks may not have registered again yet (F74).
    let is_new = memory.election.registered_since.is_none_or(|at| since < at + seen.settings.ttl);
    // After a pause, a primary that lost the store may still run. The store does not list it.
    let may_be_incomplete =
        !memory.election.members_complete || is_new || memory.election.free_in_pause.is_some();
    Verdict::Ask(if may_be_incomplete { peers::unlisted(seen, memory, view, since) } else { BTreeSet::new() })
}

pub fn silence_is_confirmed(&Candidate { seen, view, candidacy, .. }: &Candidate) -> Verdict {
    let leader = view.leader.as_ref().filter(|_| candidacy == Candidacy::ReplacesSilentLeader);
    let heard = leader.filter(|key| !silent_leader::is_silence_confirmed(seen, view, &key.name, key.epoch));
    refuse(heard.map(|key| Obstacle::PrimaryAlive(key.name.clone())))
}

/// As in Patroni. A switchover without a candidate asks for any member but the old leader.
pub fn no_other_candidate_is_named(candidate: &Candidate) -> Verdict {
    let Candidate { seen, view, .. } = *candidate;
    let Some(request) = immediate_request(seen, view).filter(|_| candidate.is_within_first_ttl()) else {
        return Verdict::Pass;
    };
    let can_lead =
        |name: &NodeName| *name != seen.me.name && obstacle_of_peer(seen, view, name, true).is_none();
    let other = match &request.candidate {
        Some(name) => NodeName::new(name).ok().filter(can_lead),
        None if request.leader.as_deref() == Some(seen.me.name.as_str()) => {
            candidate.other_eligible_member().cloned()
        }
        None => None,
    };
    other.map_or(Verdict::Pass, |name| Verdict::Refuse(Reason::LeaveToCandidate(name.as_str().into())))
}

/// In an asynchronous cluster, the wait of a standby gives that member time to start its server.
pub fn no_member_knows_a_later_leader(candidate: &Candidate) -> Verdict {
    let Candidate { seen, memory, view, candidacy } = *candidate;
    if candidacy.is_standby() && !store_rollback::needs_protection(seen) && !candidate.is_within_first_ttl() {
        return Verdict::Pass;
    }
    let highest = timeline::highest_known(memory, view);
    let ours = match candidacy.is_primary() {
        // The store has lost the history that would show if this primary is still the latest.
        true if seen.store.restored.is_some() => candidate.primary_timeline(),
        true => highest.max(candidate.primary_timeline()),
        false => highest,
    };
    refuse(timeline::member_with_later_leader(seen, ours))
}

pub fn no_member_is_ahead(candidate: &Candidate) -> Verdict {
    let Candidate { seen, memory, view, candidacy } = *candidate;
    let because = match candidacy {
        _ if candidacy.is_standby() => candidates::better_candidate(seen, view).map(Reason::NotEligible),
        _ if candidacy.is_primary() => {
            other_primary::server_on_later_timeline(seen, candidate.primary_timeline())
                .map(Reason::NotEligible)
        }
        Candidacy::NewCluster => bootstrap::member_with_data(seen, memory, view).map(Reason::DataElsewhere),
        _ => newer_data_than_backup(seen, view).map(Reason::RestoredBackupWaits),
    };
    because.map_or(Verdict::Pass, Verdict::Refuse)
}

/// Returns a message if the cluster has newer data than the local backup: in a member whose server runs,
/// or according to the store.
fn newer_data_than_backup(seen: &Observation, view: &ClusterView) -> Option<String> {
    let runs = seen.peers.iter().find(|(_, peer)| {
        matches!(&peer.answer, PeerReply::Answered(_, answer) if answer.wal_end.is_some() || answer.primary)
    });
    if let Some((name, _)) = runs {
        return Some(alloc::format!("{name} has the cluster's data"));
    }
    let DataDirState::Present(control) = &seen.storage.data else { return None };
    let (recorded, start) = (view.status.optime.unwrap_or(Lsn(0)), control.checkpoint);
    (recorded > start).then(|| {
        alloc::format!(
            "the store says that the cluster reached {recorded}, and this backup begins at {start}"
        )
    })
}

pub fn sorts_like_the_indexes(&Candidate { seen, memory, view, candidacy }: &Candidate) -> Verdict {
    if !candidacy.is_standby() {
        return Verdict::Pass;
    }
    if let Some(because) = fitness::first_reading(seen) {
        return Verdict::WaitUntil(seen.now + peers::MAX_ANSWER_AGE, because);
    }
    match fitness::needs_operator(seen, memory) {
        Some(unfit) if fitness::member_to_catch_up(seen, view).is_none() => {
            refuse(Some(Obstacle::Unfit(unfit.clone())))
        }
        _ => Verdict::Pass,
    }
}

pub fn is_no_old_copy(candidate: &Candidate) -> Verdict {
    match old_copy::compare(candidate.seen, candidate.view, candidate.since()) {
        WalComparison::Complete => Verdict::Pass,
        WalComparison::Waiting(member) => Verdict::Refuse(Reason::CompareWal(member)),
        WalComparison::Incomplete(obstacle) => refuse(Some(obstacle)),
    }
}

/// A member that the store does not list may still be a primary: one that uses another store.
pub fn no_other_primary_runs(&Candidate { seen, memory, .. }: &Candidate) -> Verdict {
    refuse(other_primary::primary_alive(seen).or_else(|| other_primary::primary_silent(seen, memory)))
}

pub fn paused_primary_has_stopped(&Candidate { seen, memory, .. }: &Candidate) -> Verdict {
    let was_paused = memory.election.free_in_pause.is_some_and(|at| seen.now < at + seen.settings.ttl);
    if was_paused && is_streaming(seen) { Verdict::Refuse(Reason::PrimaryStillWrites) } else { Verdict::Pass }
}

pub fn has_quorum(&Candidate { seen, view, .. }: &Candidate) -> Verdict {
    refuse(candidate::quorum_obstacle(seen, view))
}

pub fn wanted_site_has_had_time(candidate: &Candidate) -> Verdict {
    let Candidate { seen, view, candidacy, .. } = *candidate;
    let waits = candidacy.is_standby()
        && seen.now < candidate.since() + WAIT_FOR_SITE
        && !site::is_wanted(seen, view, &seen.me.name);
    refuse(waits.then(|| candidates::candidate_in_wanted_site(seen, view)).flatten())
}

pub fn has_not_just_released(candidate: &Candidate) -> Verdict {
    let Some(released_at) = candidate.memory.lease.released_at else { return Verdict::Pass };
    candidate.other_eligible_member().map_or(Verdict::Pass, |name| {
        wait_until(candidate.seen, released_at + WAIT_AFTER_RELEASE, Reason::LeaveToOther(name.clone()))
    })
}

pub fn has_failsafe_votes(&Candidate { seen, memory, .. }: &Candidate) -> Verdict {
    failsafe::ask_for_votes(seen, memory)
        .map_or(Verdict::Pass, |decision| Verdict::AskForVotes(Box::new(decision)))
}
