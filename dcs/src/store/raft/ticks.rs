//! Counts time for the Raft library. It counts in ticks, but an idle member does not wake up for each of
//! them: it sleeps until something must happen.

use std::time::Duration;

use raft::StateRole;

use crate::Moment;
use crate::store::raft::command::RaftAction;
use crate::store::raft::node::{RaftNode, RaftNodeError};

/// After this number of elections without a result, the election timeouts double.
const ELECTIONS_BEFORE_BACKOFF: u32 = 3;
/// The election timeouts grow at most by this factor.
const MAX_BACKOFF: u32 = 4;
/// How long the longer election timeouts apply.
const BACKOFF_LIFETIME: Duration = Duration::from_secs(60);

/// The time settings of Raft.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timing {
    pub tick: Duration,
    /// Minimum and maximum number of ticks without a leader before an election starts.
    pub election: (usize, usize),
    pub heartbeat: usize,
}

/// How far time was counted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ticks {
    /// The ticks until this moment were counted.
    counted: Moment,
    /// When this member wants to wake up.
    wake: Moment,
    /// When [`RaftNode::maintain`] ran last.
    maintained: Moment,
    /// When this member, as the leader, last sent a heartbeat.
    pub last_heartbeat: Moment,
    backoff: ElectionBackoff,
}

/// Makes the election timeouts longer while elections fail. If a vote needs more time than the timeout, on a slow
/// network or disk, each election ends before its votes arrive. The store would then never get a leader.
#[derive(Debug, Clone, Copy, Default)]
struct ElectionBackoff {
    term: u64,
    /// The elections since the last leader, or since the timeouts doubled.
    elections: u32,
    /// The factor for the timeouts, and until when it applies.
    factor: Option<(u32, Moment)>,
    ticks: u32,
}

impl ElectionBackoff {
    /// Notes the current term, and whether its leader has committed an entry. Returns the new factor if it grew.
    fn note(&mut self, term: u64, has_leader: bool, now: Moment) -> Option<u32> {
        self.factor.take_if(|(_, until)| *until <= now);
        // The first term that this process sees is not an election.
        let is_new = ![0, term].contains(&std::mem::replace(&mut self.term, term));
        self.elections = if has_leader { 0 } else { self.elections + u32::from(is_new) };
        if self.elections < ELECTIONS_BEFORE_BACKOFF {
            return None;
        }
        self.elections = 0;
        let before = self.factor.map_or(1, |(factor, _)| factor);
        let factor = (before * 2).min(MAX_BACKOFF);
        self.factor = Some((factor, now + BACKOFF_LIFETIME));
        (factor > before).then_some(factor)
    }

    /// True if the next tick counts towards the election timeout.
    fn counts_tick(&mut self) -> bool {
        self.ticks = self.ticks.wrapping_add(1);
        self.factor.is_none_or(|(factor, _)| self.ticks.is_multiple_of(factor))
    }
}

impl Ticks {
    pub fn start(now: Moment) -> Self {
        Self {
            counted: now,
            wake: now,
            maintained: now,
            last_heartbeat: now,
            backoff: ElectionBackoff::default(),
        }
    }

    /// Starts the time until the next election again: the leader was heard.
    pub fn restart(&mut self, now: Moment) {
        self.counted = now;
    }
}

impl RaftNode {
    /// Returns until when this member can sleep if it receives nothing.
    pub fn wake_time(&mut self, now: Moment) -> Moment {
        self.postpone_heartbeat();
        let raft = &self.raw.raft;
        let ticks = match raft.state {
            _ if !self.pending.is_empty() => 1,
            StateRole::Leader => count(raft.heartbeat_timeout().saturating_sub(raft.heartbeat_elapsed())),
            _ => self.ticks_left(),
        };
        self.ticks.wake = self.ticks.counted + self.timing.tick * ticks.max(1);
        if self.is_ready_leader() {
            let end = self.renewals.next_end(&self.machine, Moment::monotonic_raw());
            self.ticks.wake = end.map_or(self.ticks.wake, |end| self.ticks.wake.min(now + end));
        }
        self.ticks.wake = self.pending.first_timeout().map_or(self.ticks.wake, |at| self.ticks.wake.min(at));
        self.ticks.wake
    }

    /// Counts the time until the next heartbeat from the last one. Each read and each renewal sends a heartbeat too,
    /// but the Raft library does not count it.
    ///
    /// This also delays the leader's other timeouts. So it is done only if a majority has answered all reads: a leader
    /// that is cut off steps down as early as without it. And a transfer of the leadership must still time out.
    fn postpone_heartbeat(&mut self) {
        let raft = &self.raw.raft;
        if self.is_leader() && raft.pending_read_count() == 0 && raft.lead_transferee.is_none() {
            let counted = self.ticks.last_heartbeat + self.timing.tick * count(raft.heartbeat_elapsed());
            self.ticks.counted = self.ticks.counted.max(counted);
        }
    }

    /// Ends the wait for the leader if it is the member whose port is `closed`. The followers learn that at the same
    /// moment, so they campaign one tick after the other, by their IDs. If the leader is alive after all, those that
    /// still hear it refuse the pre-vote.
    pub fn skip_election_timeout(&mut self, closed: u64, now: Moment) {
        let raft = &mut self.raw.raft;
        if raft.leader_id == closed && !raft.pass_election_timeout() {
            raft.election_elapsed = raft.randomized_election_timeout();
            let earlier = self.conf.voters.iter().filter(|id| **id != closed && **id < raft.id).count();
            self.ticks.restart(now + self.timing.tick * count(earlier));
        }
    }

    /// The number of ticks until the next election, if the leader is not heard.
    fn ticks_left(&self) -> u32 {
        let raft = &self.raw.raft;
        count(raft.randomized_election_timeout().saturating_sub(raft.election_elapsed))
    }

    /// Gives the Raft library the ticks that have passed.
    pub fn count_ticks(&mut self, now: Moment) {
        let tick = self.timing.tick;
        let passed = now.since(self.ticks.counted).as_nanos() / tick.as_nanos().max(1);
        let mut passed = u32::try_from(passed).unwrap_or(u32::MAX);
        if now.since(self.ticks.wake) < tick {
            self.ticks.counted = self.ticks.counted + tick * passed;
        } else {
            // This process was suspended or had no CPU. It may not have read yet what the leader has sent, so
            // wait one more tick before an election.
            passed = passed.min(self.ticks_left().saturating_sub(1).max(1));
            self.ticks.counted = now;
        }
        for _ in 0..passed {
            self.tick();
        }
    }

    /// Counts the time that has passed, and does what is due.
    pub fn advance(&mut self, now: Moment) -> Result<(), RaftNodeError> {
        self.count_ticks(now);
        let raft = &self.raw.raft;
        let has_leader = raft.leader_id != raft::INVALID_ID && raft.commit_to_current_term();
        if let Some(factor) = self.ticks.backoff.note(raft.term, has_leader, now) {
            tracing::warn!(
                "the embedded store found no leader in {ELECTIONS_BEFORE_BACKOFF} elections: for one minute, an \
                 election may take {factor} times as long; if the network or the disks are always slow, raise \
                 raft.min_timeout"
            );
        }
        if self.is_ready_leader() {
            for (lease, generation) in self.renewals.expired(&self.machine, Moment::monotonic_raw()) {
                let command = self.command(RaftAction::Revoke { lease, generation: Some(generation) });
                self.propose(&command)?;
            }
        }
        self.pending.expire(now, "the embedded store did not reach a quorum in time");
        if now.since(self.ticks.maintained) >= self.timing.tick {
            self.ticks.maintained = now;
            self.maintain(now)?;
        }
        Ok(())
    }

    /// Counts one tick. A backoff slows only elections, not heartbeats: other members may have no backoff.
    fn tick(&mut self) {
        if !self.ticks.backoff.counts_tick() {
            self.raw.raft.election_elapsed = self.raw.raft.election_elapsed.saturating_sub(1);
        }
        self.raw.tick();
    }

    /// Maintains the members if this is the leader, and publishes whether there is a leader.
    fn maintain(&mut self, now: Moment) -> Result<(), RaftNodeError> {
        if self.is_ready_leader() {
            self.maintain_members(now)?;
            self.hand_over_if_witness(now);
        } else {
            // Only the leader hears from all voters.
            self.transport.set_silent_voters(0);
        }
        self.publish_leader_state(now);
        Ok(())
    }
}

fn count(ticks: usize) -> u32 {
    u32::try_from(ticks).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_election_timeouts_grow_only_while_elections_fail() {
        let (mut backoff, now) = (ElectionBackoff::default(), Moment::default());
        let counted = |backoff: &mut ElectionBackoff| (0..8).filter(|_| backoff.counts_tick()).count();
        for term in 1..=10 {
            assert_eq!(backoff.note(term, false, now), None);
            assert_eq!(backoff.note(term, term % 2 == 0, now), None, "one split vote is normal");
        }
        assert_eq!(counted(&mut backoff), 8);
        let factors: Vec<u32> = (11..=22).filter_map(|term| backoff.note(term, false, now)).collect();
        assert_eq!(factors, [2, MAX_BACKOFF]);
        backoff.note(22, true, now);
        assert_eq!(counted(&mut backoff), 2, "the new leader needs the time too");
        backoff.note(22, true, now + BACKOFF_LIFETIME);
        assert_eq!(counted(&mut backoff), 8);
    }
}
