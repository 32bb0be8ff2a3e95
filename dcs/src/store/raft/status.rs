//! Reports the state of the Raft store: its members, and whether it has a leader.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::Moment;
use crate::store::raft::StoreMember;
use crate::store::raft::event_log::{NO_LEADER_TIMEOUT, Presence};
use crate::store::raft::members::REMOVED;
use crate::store::raft::node::RaftNode;

/// Interval of the log message that there is no quorum.
const NO_QUORUM_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Interval of the log message that this member was removed.
const REMOVED_LOG_INTERVAL: Duration = Duration::from_secs(60);

impl RaftNode {
    /// Passes the current members to the network connections.
    pub fn publish_members(&self) {
        self.transport.set_members(&self.machine);
    }

    /// Tells watchers whether there is a leader, and logs a warning if there is none.
    pub fn publish_leader_state(&mut self, now: Moment) {
        if self.is_removed() {
            // The other members send it nothing any more, so it cannot know the leader.
            self.transport.event_log.set_reachable(Presence::Lost);
            if self.leadership.logged.is_none_or(|logged| now.since(logged) >= REMOVED_LOG_INTERVAL) {
                self.leadership.logged = Some(now);
                tracing::error!("{REMOVED}");
            }
            return;
        }
        if self.raw.raft.leader_id != raft::INVALID_ID {
            if self.leadership.logged.take().is_some() {
                tracing::info!("the embedded store has a quorum again");
            }
            self.leadership.lost = None;
            self.transport.event_log.set_reachable(Presence::Reachable);
            return;
        }
        let since = now.since(*self.leadership.lost.get_or_insert(now));
        if since < NO_LEADER_TIMEOUT {
            return;
        }
        self.transport.event_log.set_reachable(Presence::Lost);
        if self.leadership.logged.is_none_or(|logged| now.since(logged) >= NO_QUORUM_LOG_INTERVAL)
            && !self.machine.members.is_empty()
        {
            self.leadership.logged = Some(now);
            let name = |member: &u64| self.machine.members.get(member).cloned().unwrap_or_default();
            let voters = self.conf.voters.len();
            let faults = self.transport.faults();
            let gone: Vec<String> =
                faults.iter().map(|(id, (why, _))| format!("{} ({why})", name(id))).collect();
            tracing::warn!(
                "the embedded store has had no quorum for {} s: {} of {voters} voters are needed; {}. Until then \
                 nothing can be written and no member can take over",
                since.as_secs(),
                voters / 2 + 1,
                if gone.is_empty() {
                    "no election has succeeded".to_owned()
                } else {
                    format!("not connected: {}", gone.join(", "))
                }
            );
        }
    }

    /// Returns the members, as this member sees them.
    pub fn members(&self) -> Vec<StoreMember> {
        let (now, faults) = (Moment::now(), self.transport.faults());
        let voters: BTreeSet<u64> = self.conf.voters.iter().copied().collect();
        let row = |(id, address): (&u64, &String)| StoreMember {
            id: *id,
            address: address.clone(),
            votes: voters.contains(id),
            leads: *id == self.raw.raft.leader_id,
            reachable: if self.is_leader() { self.is_active(*id, now) } else { !faults.contains_key(id) },
            silent: match (self.is_leader(), faults.get(id)) {
                (true, _) if !self.is_active(*id, now) => self.silence(*id, now),
                (false, Some((_, since))) => now.since(*since),
                _ => Duration::ZERO,
            },
            name: self.machine.names.get(id).cloned().unwrap_or_default(),
            site: self.transport.site(*id),
            only_votes: self.transport.only_votes(*id),
        };
        self.machine.members.iter().map(row).collect()
    }

    /// The longest election timeout.
    pub fn max_election_timeout(&self) -> Duration {
        self.timing.tick * u32::try_from(self.timing.election.1).unwrap_or(u32::MAX)
    }

    /// How long the leader has received nothing from a member. The time starts at the leader's
    /// election at the earliest.
    pub fn silence(&self, member: u64, now: Moment) -> Duration {
        if member == self.transport.member {
            return Duration::ZERO;
        }
        now.since(
            self.membership
                .last_contact
                .get(&member)
                .map_or(self.leadership.leads_since, |at| (*at).max(self.leadership.leads_since)),
        )
    }

    /// True if a member was heard within the last election timeout.
    pub fn is_active(&self, member: u64, now: Moment) -> bool {
        self.is_heard_since(member, now - self.max_election_timeout())
    }

    /// True if a member was heard after `since`.
    pub fn is_heard_since(&self, member: u64, since: Moment) -> bool {
        member == self.transport.member
            || self.membership.last_contact.get(&member).is_some_and(|at| *at > since)
    }
}
