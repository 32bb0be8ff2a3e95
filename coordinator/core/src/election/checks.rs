//! The only way to a free lease: one table of checks, and one function that takes the lease if none
//! objects. A check applies to every candidacy, unless its row says why not
//! (docs/src/protocol.md#who-may-lead).

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use matriarch_config::NodeName;
use matriarch_dcs::Moment;

use crate::decision::Decision;
use crate::election::candidacy::Candidacy::{
    self, NamedBackup, NamedPrimary, NamedStandby, NewCluster, PausedPrimary, ReplacesSilentLeader,
    RestoredBackup, RunningPrimary, Standby, StoppedPrimary, SwitchoverTarget,
};
use crate::election::rules::{self, Candidate, Verdict};
use crate::memory::Memory;
use crate::observation::Observation;
use crate::obstacle::Obstacle;
use crate::peers::{MAX_ANSWER_AGE, ask, has_recent_answer};
use crate::reason::Reason;
use crate::step::Step;
use crate::timeline;

/// One check before a node takes the lease.
#[derive(Debug)]
pub struct LeaseCheck {
    /// What must be true, as the book prints it.
    pub rule: &'static str,
    /// The candidacies to which the check does not apply, and why.
    pub skip: &'static [(&'static [Candidacy], &'static str)],
    run: fn(&Candidate) -> Verdict,
}

/// The checks before a node takes the lease, in this order. The first that objects decides.
pub const LEASE_CHECKS: &[LeaseCheck] = &[
    LeaseCheck {
        run: rules::tags_allow_it,
        rule: "The tags `nofailover` and `failover_priority` allow this node to lead.",
        skip: &[
            (&[RunningPrimary], "The tags forbid a promotion, and this server needs none (as in Patroni)."),
            (
                &[NewCluster],
                "This was checked before `initdb`, and no other member can finish the bootstrap.",
            ),
        ],
    },
    LeaseCheck {
        run: rules::safety_settings_work,
        rule: "Every safety setting works on this node, such as the fencer.",
        skip: &[(
            &[NewCluster],
            "This was checked before `initdb`, and no other member can finish the bootstrap.",
        )],
    },
    LeaseCheck {
        run: rules::store_is_current,
        rule: "In synchronous or failsafe mode, after the store was restored or emptied: this node led last, or an operator has named it since.",
        skip: &[(&[NewCluster], "There are no records yet.")],
    },
    LeaseCheck {
        run: rules::primary_led_last,
        rule: "In any mode, after the store was restored: a primary was the last leader.",
        skip: &[(&[NamedPrimary], "The operator accepts the loss.")],
    },
    LeaseCheck {
        run: rules::is_in_failsafe_record,
        rule: "If all members must agree in failsafe mode, the `failsafe` record names this node.",
        skip: &[(&[NewCluster], "There are no records yet.")],
    },
    LeaseCheck {
        run: rules::is_in_sync_record,
        rule: "In synchronous mode, the `sync` record or a manual failover names this node. With `synchronous_cross_site`, any standby of a site may ask for votes.",
        skip: &[(&[NewCluster], "There are no records yet.")],
    },
    LeaseCheck {
        run: rules::standby_is_ready,
        rule: "A standby runs, its disk answers, its settings are not lower than the primary's, and it has caught up after a rewind.",
        skip: &[],
    },
    LeaseCheck {
        run: rules::keeps_the_restore,
        rule: "A standby does not have the data that a restore has replaced, unless a manual failover names it.",
        skip: &[],
    },
    LeaseCheck {
        run: rules::lag_is_small,
        rule: "A standby lacks at most `maximum_lag_on_failover`, unless a restore has just put its data in place.",
        skip: &[
            (&[NamedStandby], "The operator accepts the loss."),
            (&[SwitchoverTarget], "The leader releases the lease only when a standby has all of its WAL."),
        ],
    },
    LeaseCheck {
        run: rules::timeline_is_current,
        rule: "The history in the store has no later timeline than a primary. With `check_timeline`, the same holds for a standby.",
        skip: &[(&[NamedPrimary], "The operator accepts the loss.")],
    },
    LeaseCheck {
        run: rules::promotion_has_not_failed,
        rule: "No promotion of a standby has failed here a moment ago.",
        skip: &[],
    },
    LeaseCheck {
        run: rules::members_have_registered,
        rule: "If this node has just registered, the other members have had time to register too.",
        skip: &[
            (
                &[RunningPrimary, PausedPrimary, NamedPrimary],
                "`/primary` fails until this node has the lease, so it must not wait.",
            ),
            (&[NewCluster], "They have had the time of `initdb`."),
        ],
    },
    LeaseCheck {
        run: rules::has_made_no_promise,
        rule: "This node has not promised a leader that it may continue without the store.",
        skip: &[],
    },
    LeaseCheck {
        run: rules::failsafe_leader_has_stopped,
        rule: "After failsafe mode was turned off, the last leader cannot continue without the promise of this node.",
        skip: &[
            (&[NewCluster], "There are no records yet."),
            (
                &[RunningPrimary, PausedPrimary, NamedPrimary, StoppedPrimary],
                "This node was the last leader. The record is older: Patroni does not delete it.",
            ),
        ],
    },
    LeaseCheck {
        run: rules::race_backoff_has_ended,
        rule: "Without a request of an operator, a standby that still receives WAL has waited for `primary_race_backoff`.",
        skip: &[],
    },
    LeaseCheck {
        run: rules::ask_possible_primaries,
        rule: "The members of the `sync` record, and those that are listed as a primary, were asked.",
        skip: &[(&[NamedPrimary], "The operator has chosen among the primaries.")],
    },
    LeaseCheck {
        run: rules::ask_listed_members,
        rule: "All other members that the store lists were asked.",
        skip: &[
            (&[NamedPrimary], "The operator has chosen among the primaries."),
            (
                &[SwitchoverTarget, NamedStandby],
                "Positions are not compared, so clients need not wait for a dead standby.",
            ),
        ],
    },
    LeaseCheck {
        run: rules::ask_unlisted_members,
        rule: "If the list in the store may be incomplete, the members that this node remembers were asked.",
        skip: &[
            (&[NamedPrimary], "The operator has chosen among the primaries."),
            (&[SwitchoverTarget], "Clients must not wait for a member that is gone."),
            (
                &[NamedStandby],
                "While it waits for dead members, another standby can take the lease (`store-wiped-leader-gone`).",
            ),
        ],
    },
    LeaseCheck {
        run: rules::silence_is_confirmed,
        rule: "To replace a silent leader, at least half of the members hear nothing from it, and no member hears it.",
        skip: &[],
    },
    LeaseCheck {
        run: rules::no_other_candidate_is_named,
        rule: "No other member that can lead was requested by an operator, or it has had one `ttl` to take the lease.",
        skip: &[(
            &[RunningPrimary, PausedPrimary],
            "This server still takes writes. As leader it hands over without a loss.",
        )],
    },
    LeaseCheck {
        run: rules::no_member_knows_a_later_leader,
        rule: "No member knows a later timeline than this node. Without synchronous and failsafe mode, a standby waits for one `ttl` only.",
        skip: &[
            (&[NamedStandby, NamedPrimary, NamedBackup], "The operator accepts the loss."),
            (&[NewCluster], "A member without data may remember an earlier cluster."),
        ],
    },
    LeaseCheck {
        run: rules::no_member_is_ahead,
        rule: "No member has better data. For a standby, that is more WAL, free disk space, no defect, a shorter replay or a higher priority. For a primary, a later timeline. For a backup, a running server or a later position in the store. For a new cluster, any data.",
        skip: &[
            (&[NamedStandby, NamedPrimary, NamedBackup], "The operator accepts the loss."),
            (&[SwitchoverTarget], "The leader releases the lease only when a standby has all of its WAL."),
        ],
    },
    LeaseCheck {
        run: rules::sorts_like_the_indexes,
        rule: "A standby has the collations that built the indexes, or those of the last primary. Otherwise it takes the lease only to give its WAL to a fit member.",
        skip: &[
            (&[NamedStandby], "The operator accepts the risk."),
            (&[SwitchoverTarget], "The leader hands over only to a fit member."),
        ],
    },
    LeaseCheck {
        run: rules::is_no_old_copy,
        rule: "A primary, or a standby that was the last primary, has all WAL of its timeline that a member has. Members whose server is starting have had time to report their position. If it has less WAL than it has published, every member has reported its position.",
        skip: &[(&[NamedStandby, NamedPrimary], "The operator accepts the loss.")],
    },
    LeaseCheck {
        run: rules::no_other_primary_runs,
        rule: "No member answers as a primary, or did so a moment ago and still sends WAL.",
        skip: &[(
            &[RunningPrimary, PausedPrimary, NamedPrimary],
            "One of two primaries must take the lease, so that the other one is stopped.",
        )],
    },
    LeaseCheck {
        run: rules::paused_primary_has_stopped,
        rule: "After a pause, a standby that still receives WAL has given the daemon of that primary one `ttl` to return.",
        skip: &[(&[SwitchoverTarget, NamedStandby], "In a pause the operator decides.")],
    },
    LeaseCheck {
        run: rules::has_quorum,
        rule: "In quorum mode, or if the `sync` record does not name it, enough synchronous standbys have no more WAL than a running server, unless a manual failover names it.",
        skip: &[],
    },
    LeaseCheck {
        run: rules::wanted_site_has_had_time,
        rule: "A standby that is as good as this one, and is in the site of the last leader or of a switchover, has had 3 s to take the lease.",
        skip: &[(&[SwitchoverTarget, NamedStandby], "The operator has chosen this node.")],
    },
    LeaseCheck {
        run: rules::has_not_just_released,
        rule: "If this node has just released the lease, another member that can lead has had 2 s to take it (as in Patroni).",
        skip: &[
            (&[SwitchoverTarget, NamedStandby, NamedBackup], "The operator has chosen this node."),
            (&[ReplacesSilentLeader], "Another member has taken it since."),
            (&[RunningPrimary], "This server takes writes, so it must not wait."),
            (
                &[PausedPrimary, NamedPrimary, StoppedPrimary],
                "In a pause, no standby takes the lease by itself.",
            ),
        ],
    },
    LeaseCheck {
        run: rules::has_failsafe_votes,
        rule: "In failsafe mode, so many members vote for this node that the last leader has no majority.",
        skip: &[],
    },
];

/// Why this node does not take the lease now.
#[derive(Debug)]
pub struct Objection {
    /// The reason of the first check that objects.
    pub because: Reason,
    /// When to check again, if that is earlier than the next cycle.
    again: Option<Moment>,
    /// True if the reason is the result of the members' answers.
    is_from_answers: bool,
}

impl Objection {
    /// Waits until the checks may have another result. If the store has lost its records, asks the members
    /// that may have led after this node.
    pub fn wait(self, seen: &Observation, mut memory: Memory) -> Decision {
        if self.is_from_answers {
            memory.election.why_not_taken = Some(self.because.clone());
        }
        let possible_leaders = seen.store.restored.iter().flat_map(|restored| &restored.possible_leaders);
        let to_ask =
            possible_leaders.filter(|name| !has_recent_answer(seen, name, seen.now - MAX_ANSWER_AGE));
        let decision = Decision::act(seen, memory, self.because, ask(seen, to_ask.cloned().collect()));
        self.again.into_iter().fold(decision, Decision::wake_by)
    }
}

/// Takes the lease if every check passes, or asks the members for what the checks need.
///
/// # Errors
/// The objection of the first check that has one.
pub fn try_to_lead(seen: &Observation, memory: &Memory, candidacy: Candidacy) -> Result<Decision, Objection> {
    let candidate = Candidate { seen, memory, view: &seen.view(), candidacy };
    // The members of consecutive rows are asked together. `Some` from the first of these rows on.
    let mut to_ask: Option<BTreeSet<NodeName>> = None;
    for verdict in verdicts(&candidate) {
        if !matches!(verdict, Verdict::Ask(_))
            && let Some(names) = to_ask.take_if(|names| !names.is_empty())
        {
            return Ok(ask_members(&candidate, names));
        }
        match verdict {
            Verdict::Pass => {}
            Verdict::Ask(names) => to_ask.get_or_insert_default().extend(names),
            Verdict::AskForVotes(decision) => return Ok(*decision),
            Verdict::WaitUntil(until, because) => {
                return Err(Objection { because, again: Some(until), is_from_answers: false });
            }
            Verdict::Refuse(because) => {
                // No event reports that a member would answer differently now.
                let is_from_answers = to_ask.is_some();
                let again =
                    (is_from_answers || seen.store.restored.is_some()).then(|| seen.now + MAX_ANSWER_AGE);
                return Err(Objection { because, again, is_from_answers });
            }
        }
    }
    Ok(acquire(&candidate))
}

/// Returns the verdicts of the checks that apply to the candidate, in their order.
fn verdicts<'a>(candidate: &'a Candidate) -> impl Iterator<Item = Verdict> + 'a {
    let applies =
        |check: &&LeaseCheck| !check.skip.iter().any(|(skipped, _)| skipped.contains(&candidate.candidacy));
    LEASE_CHECKS.iter().filter(applies).map(|check| (check.run)(candidate))
}

/// True if no check objects before the members are asked.
pub fn may_stand(seen: &Observation, memory: &Memory, candidacy: Candidacy) -> bool {
    let candidate = Candidate { seen, memory, view: &seen.view(), candidacy };
    let first = verdicts(&candidate).find(|verdict| !matches!(verdict, Verdict::Pass));
    matches!(first, None | Some(Verdict::Ask(_)))
}

/// Returns the first obstacle of this node, for `matriarchctl why`. A wait is none. While the members are
/// asked again, the result of their last answers counts.
pub fn own_obstacle(seen: &Observation, memory: &Memory, candidacy: Candidacy) -> Option<Obstacle> {
    let candidate = Candidate { seen, memory, view: &seen.view(), candidacy };
    let is_free = memory.election.lease_free_since.is_some();
    let because = verdicts(&candidate).find_map(|verdict| match verdict {
        Verdict::Refuse(because) | Verdict::WaitUntil(_, because @ Reason::NotEligible(_)) => {
            Some(Some(because))
        }
        Verdict::Ask(names) if !is_free || !names.is_empty() => Some(memory.election.why_not_taken.clone()),
        _ => None,
    });
    match because.flatten()? {
        Reason::NotEligible(obstacle) => Some(obstacle),
        _ => None,
    }
}

fn ask_members(candidate: &Candidate, names: BTreeSet<NodeName>) -> Decision {
    let Candidate { seen, memory, view, candidacy } = *candidate;
    let because = match (candidacy, &view.leader) {
        (ReplacesSilentLeader, Some(leader)) => Reason::LeaderSilent(leader.name.clone()),
        // While the members are asked again, show the result of their last answers as the reason.
        _ => memory.election.why_not_taken.clone().unwrap_or(Reason::AskOthers),
    };
    Decision::act(seen, memory.clone(), because, ask(seen, names))
}

fn acquire(candidate: &Candidate) -> Decision {
    let Candidate { seen, view, candidacy, .. } = *candidate;
    let mut memory = candidate.memory.clone();
    memory.election.why_not_taken = None;
    memory.fitness.is_accepted |= matches!(candidacy, NamedStandby | NamedPrimary | NamedBackup);
    let mut steps = Vec::new();
    let because = match (candidacy, &view.leader) {
        (ReplacesSilentLeader, Some(leader)) => {
            memory.lease.replaced_leader_at = Some(seen.now);
            steps.push(Step::RemoveLeader { leader: leader.clone(), sync: view.sync.clone() });
            Reason::ReplaceLeader(leader.name.clone())
        }
        (Standby | ReplacesSilentLeader, _) => Reason::BestCandidate,
        (SwitchoverTarget | NamedStandby, _) => {
            let own =
                seen.postgres.running.as_ref().map(|running| running.wal_end.at_least()).unwrap_or_default();
            Reason::NamedCandidate { lacks: view.status.optime.unwrap_or_default().ahead_of(own) }
        }
        (RunningPrimary, _) => Reason::StillPrimary,
        (PausedPrimary | NamedPrimary, _) => Reason::PausedTakeLease,
        (StoppedPrimary, _) => Reason::Restart,
        (RestoredBackup | NamedBackup, _) => Reason::RecoverBackup,
        (NewCluster, _) => {
            steps.push(Step::RestoreConfig);
            Reason::CreatedCluster
        }
    };
    steps.extend(timeline::acquire_steps(seen, &memory));
    Decision::act(seen, memory, because, steps)
}
