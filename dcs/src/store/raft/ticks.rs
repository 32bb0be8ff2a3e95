//! Counts time for the Raft library. It counts in ticks, but an idle member does not wake up for each of
//! them: it sleeps until something must happen.

use std::time::Duration;

use raft::StateRole;

use crate::Moment;
use crate::store::raft::command::RaftAction;
use crate::store::raft::node::{RaftNode, RaftNodeError};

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
    cared: Moment,
}

impl Ticks {
    pub fn start(now: Moment) -> Self {
        Self { counted: now, wake: now, cared: now }
    }

    /// Starts the time until the next election again: the leader was heard.
    pub fn restart(&mut self, now: Moment) {
        self.counted = now;
    }
}

impl RaftNode {
    /// Returns how long this member can sleep if it receives nothing.
    pub fn sleep_time(&mut self, now: Moment) -> Duration {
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
        now.until(self.ticks.wake)
    }

    /// The number of ticks until the next election, if the leader is not heard.
    fn ticks_left(&self) -> u32 {
        let raft = &self.raw.raft;
        count(raft.randomized_election_timeout().saturating_sub(raft.election_elapsed))
    }

    /// Counts the time that has passed, and does what is due.
    pub fn advance(&mut self, now: Moment) -> Result<(), RaftNodeError> {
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
            self.raw.tick();
        }
        if self.is_ready_leader() {
            for (lease, generation) in self.renewals.expired(&self.machine, Moment::monotonic_raw()) {
                let command = self.command(RaftAction::Revoke { lease, generation: Some(generation) });
                self.propose(&command)?;
            }
        }
        self.pending.expire(now, "the embedded store did not reach a quorum in time");
        if now.since(self.ticks.cared) >= tick {
            self.ticks.cared = now;
            self.maintain(now)?;
        }
        Ok(())
    }

    /// Does what is needed from time to time.
    fn maintain(&mut self, now: Moment) -> Result<(), RaftNodeError> {
        if self.is_ready_leader() {
            self.maintain_members(now)?;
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
