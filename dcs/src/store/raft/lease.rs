//! Decides when a lease has expired. Renewals are kept in memory, so they write nothing to the disk.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::eraftpb::{Entry, Message, MessageType};

use crate::Moment;
use crate::store::raft::state_machine::StateMachine;

/// Time after which a proposal is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The row of this ID has the value of [`Renewals::unknown`]. No lease has this ID.
const EVERY_LEASE: i64 = 0;

/// When each lease was last renewed, as far as this member knows.
///
/// # How a lease is renewed
/// A renewal is a read: the member that a client asks sends a question to the Raft leader, which names
/// the lease. The leader notes the time. Then it sends a heartbeat to all members, to learn if it still
/// leads. Each such heartbeat has the table of all renewals. When a majority has answered, the renewal
/// is confirmed to the client.
///
/// # Why a lease never ends before its holder's deadline
/// Let `s` be the time when the holder sent its last confirmed renewal. The holder's deadline is before
/// `s + ttl`.
/// 1. A majority of the voters knows a time of this renewal that is not before `s`: the leader noted it
///    after `s`, and the members add the time of the transfer.
/// 2. A member never forgets this. After a restart, or if it was behind, it does not know the renewals
///    before `unknown`. So it counts every lease as renewed at that time.
/// 3. A voter adds its table to its vote. A new leader has the votes of a majority, and each two
///    majorities share a member. After its vote, this member does not answer the old leader any more. So
///    the new leader knows every renewal that was confirmed.
/// 4. A leader proposes to end a lease only `ttl` after the last renewal that it knows. From then on, it
///    does not renew this lease. If another member leads before that, the next renewal is answered only
///    after it is known whether the lease has ended.
///
/// The clocks of two hosts can differ by [`RAFT_CLOCK`](crate::RAFT_CLOCK). `authority` subtracts this
/// from the holder's time.
#[derive(Debug)]
pub(crate) struct Renewals {
    /// Measured with [`Moment::monotonic_raw`].
    last: BTreeMap<i64, Moment>,
    /// Renewals before this time may be missing in `last`.
    unknown: Moment,
    /// Leases whose end was proposed by this member, and when.
    ending: BTreeMap<i64, Moment>,
}

impl Renewals {
    /// Knows no renewal before `now`.
    pub fn start(now: Moment) -> Self {
        Self { last: BTreeMap::new(), unknown: now, ending: BTreeMap::new() }
    }

    /// Notes that an entry of the log has granted or renewed a lease. If its end was proposed before, that
    /// entry has no effect.
    pub fn applied(&mut self, lease: i64, now: Moment) {
        self.ending.remove(&lease);
        self.note(lease, now);
    }

    fn note(&mut self, lease: i64, now: Moment) {
        let last = self.last.entry(lease).or_insert(now);
        *last = now.max(*last);
    }

    /// Renews these leases. Only for the leader. Returns `false` if the end of one of them was already
    /// proposed. Then the renewal must not be confirmed now.
    pub fn renew(&mut self, leases: &[i64], now: Moment) -> bool {
        if leases.iter().any(|lease| self.ending.contains_key(lease)) {
            return false;
        }
        leases.iter().for_each(|lease| self.note(*lease, now));
        true
    }

    /// Forgets a lease that has ended.
    pub fn end(&mut self, lease: i64) {
        self.last.remove(&lease);
        self.ending.remove(&lease);
    }

    /// Begins a leadership. What this member proposed in an earlier one was applied or is lost.
    pub fn begin_leadership(&mut self) {
        self.ending.clear();
    }

    /// Returns the expired leases with their generation, each at most once a second.
    pub fn expired(&mut self, machine: &StateMachine, now: Moment) -> Vec<(i64, u64)> {
        let all = machine.leases().filter(|(lease, _, ttl)| self.time_left(*lease, *ttl, now).is_zero());
        let expired: Vec<(i64, u64)> = all.map(|(lease, generation, _)| (lease, generation)).collect();
        self.ending.extend(expired.iter().map(|(lease, _)| (*lease, now)));
        expired
    }

    /// Returns when [`Renewals::expired`] has the next lease, if none is renewed until then.
    pub fn next_end(&self, machine: &StateMachine, now: Moment) -> Option<Duration> {
        machine.leases().map(|(lease, _, ttl)| self.time_left(lease, ttl, now)).min()
    }

    /// How long a lease still lasts, or until its end is proposed again. `ttl` is in milliseconds.
    fn time_left(&self, lease: i64, ttl: u64, now: Moment) -> Duration {
        let last = self.last.get(&lease).map_or(self.unknown, |last| self.unknown.max(*last));
        let end = last + Duration::from_millis(ttl);
        now.until(self.ending.get(&lease).map_or(end, |proposed| *proposed + RETRY_DELAY))
    }

    /// Adds the table of all renewals to a vote, and to a heartbeat that a majority must answer.
    pub fn attach(&self, message: &mut Message, now: impl FnOnce() -> Moment) {
        let is_needed = match message.get_msg_type() {
            MessageType::MsgHeartbeat => !message.context.is_empty(),
            MessageType::MsgRequestVoteResponse => true,
            _ => false,
        };
        if is_needed {
            // Raft ignores the entries of these messages.
            message.entries = vec![Entry { data: self.table(now()), ..Entry::default() }];
        }
    }

    /// Reads the table that another member has added to its message.
    pub fn read_table(&mut self, message: &Message, now: impl FnOnce() -> Moment) {
        match (message.get_msg_type(), message.entries.first()) {
            (MessageType::MsgHeartbeat | MessageType::MsgRequestVoteResponse, Some(table)) => {
                self.merge(&table.data, now());
            }
            // Without a table, the renewals of the voter are unknown.
            (MessageType::MsgRequestVoteResponse, None) => self.unknown = now(),
            _ => {}
        }
    }

    /// Each row has a lease, and the nanoseconds since its last renewal. The clocks of two hosts have
    /// nothing in common, so a time would say nothing.
    fn table(&self, now: Moment) -> Vec<u8> {
        let rows = self.last.iter().map(|(lease, last)| (*lease, *last));
        let rows = rows.chain([(EVERY_LEASE, self.unknown)]);
        let age = |last: Moment| u64::try_from(now.since(last).as_nanos()).unwrap_or(u64::MAX);
        rows.flat_map(|(lease, last)| [lease.to_be_bytes(), age(last).to_be_bytes()]).flatten().collect()
    }

    fn merge(&mut self, table: &[u8], now: Moment) {
        for [lease, age] in numbers(table).as_chunks().0 {
            let last = now - Duration::from_nanos(age.cast_unsigned());
            match *lease {
                EVERY_LEASE => self.unknown = self.unknown.max(last),
                lease => self.note(lease, last),
            }
        }
    }
}

/// Reads numbers of eight bytes.
pub(crate) fn numbers(bytes: &[u8]) -> Vec<i64> {
    let (numbers, _) = bytes.as_chunks();
    numbers.iter().copied().map(i64::from_be_bytes).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::raft::command::{CommandId, RaftAction, RaftCommand};

    const LEASE: i64 = 7;

    fn granted() -> StateMachine {
        let mut machine = StateMachine::new(BTreeMap::new());
        let what = RaftAction::Grant { lease: LEASE, ttl: 10_000 };
        machine.apply(1, &RaftCommand { id: CommandId { client: 1, seq: 1 }, after: 0, what, asker: None });
        machine
    }

    fn at(seconds: u64) -> Moment {
        Moment(0) + Duration::from_secs(seconds)
    }

    /// Sends the table of one member to another one, which reads it after `delay` seconds.
    fn tell(members: &mut [Renewals; 3], from: usize, to: usize, kind: MessageType, now: u64, delay: u64) {
        let mut message = Message { msg_type: kind as i32, context: vec![1], ..Message::default() };
        members[from].attach(&mut message, || at(now));
        members[to].read_table(&message, || at(now + delay));
    }

    /// After an election, a lease ends as early as before: only a restart extends it.
    #[test]
    fn an_election_does_not_extend_a_lease() {
        let machine = granted();
        let mut members = [0, 0, 0].map(|start| Renewals::start(at(start)));
        assert!(members[0].renew(&[LEASE], at(20)));
        tell(&mut members, 0, 1, MessageType::MsgHeartbeat, 20, 0);
        tell(&mut members, 1, 2, MessageType::MsgRequestVoteResponse, 25, 0);
        let [_, _, mut new] = members;
        assert_eq!(new.next_end(&machine, at(28)), Some(Duration::from_secs(2)));
        assert_eq!(
            (new.expired(&machine, at(29)), new.expired(&machine, at(30))),
            (vec![], vec![(LEASE, 0)])
        );
        // From now on it is too late for a renewal, until another leadership begins.
        assert!(!new.renew(&[LEASE], at(30)));
        new.begin_leadership();
        assert!(new.renew(&[LEASE], at(30)));
        // A vote without a table.
        let kind = MessageType::MsgRequestVoteResponse as i32;
        new.read_table(&Message { msg_type: kind, ..Message::default() }, || at(35));
        assert_eq!(new.next_end(&machine, at(40)), Some(Duration::from_secs(5)));
        // A member that was restarted does not know if the lease was renewed before.
        new = Renewals::start(at(50));
        assert_eq!(
            (new.expired(&machine, at(59)), new.expired(&machine, at(60))),
            (vec![], vec![(LEASE, 0)])
        );
    }

    /// What happens to three members.
    #[derive(Debug, Clone)]
    enum LeaseTestStep {
        Wait(u64),
        /// A member that believes to lead renews the lease. Only some of the others hear it.
        Renew {
            leader: usize,
            heard: [bool; 3],
            delay: u64,
        },
        /// A member is elected with the vote of another one.
        Elect {
            leader: usize,
            voter: usize,
        },
        Crash(usize),
    }

    fn any_step() -> impl Strategy<Value = LeaseTestStep> {
        let heard = any::<[bool; 3]>();
        prop_oneof![
            3 => (1..6u64).prop_map(LeaseTestStep::Wait),
            4 => (0..3usize, heard, 0..2u64).prop_map(|(leader, heard, delay)| LeaseTestStep::Renew { leader, heard, delay }),
            2 => (0..3usize, 1..3usize).prop_map(|(leader, next)| LeaseTestStep::Elect { leader, voter: (leader + next) % 3 }),
            1 => (0..3usize).prop_map(LeaseTestStep::Crash),
        ]
    }

    /// Returns why a leader ended the lease earlier than `ttl` after a confirmed renewal.
    fn play(steps: &[LeaseTestStep], votes_have_tables: bool) -> Result<(), String> {
        let machine = granted();
        let mut members = [0, 0, 0].map(|start| Renewals::start(at(start)));
        // The term of each member, and the term in which it leads.
        let (mut terms, mut leads) = ([0u64; 3], [None; 3]);
        let (mut now, mut confirmed) = (0, 0);
        for step in steps {
            match *step {
                LeaseTestStep::Wait(seconds) => now += seconds,
                LeaseTestStep::Crash(member) => {
                    members[member] = Renewals::start(at(now));
                    leads[member] = None;
                }
                LeaseTestStep::Elect { leader, voter } => {
                    let term = terms.into_iter().max().unwrap_or_default() + 1;
                    (terms[leader], terms[voter]) = (term, term);
                    (leads[leader], leads[voter]) = (Some(term), None);
                    if votes_have_tables {
                        tell(&mut members, voter, leader, MessageType::MsgRequestVoteResponse, now, 0);
                    }
                    members[leader].begin_leadership();
                }
                LeaseTestStep::Renew { leader, heard, delay } => {
                    let Some(term) = leads[leader] else { continue };
                    if !members[leader].renew(&[LEASE], at(now)) {
                        continue;
                    }
                    let others = (0..3).filter(|member| *member != leader && heard[*member]);
                    let answers: Vec<usize> = others.filter(|member| terms[*member] <= term).collect();
                    for member in &answers {
                        tell(&mut members, leader, *member, MessageType::MsgHeartbeat, now, delay);
                        (terms[*member], leads[*member]) = (term, None);
                    }
                    if !answers.is_empty() {
                        confirmed = now;
                    }
                    now += delay;
                }
            }
            // An old leader cannot end a lease: no majority takes its entry.
            let newest =
                (0..3).find(|member| leads[*member].is_some() && leads[*member] == terms.into_iter().max());
            let ended = newest.is_some_and(|leader| !members[leader].expired(&machine, at(now)).is_empty());
            if ended && now < confirmed + 10 {
                return Err(format!("renewed at {confirmed}, ended at {now}"));
            }
        }
        Ok(())
    }

    proptest! {
        #[test]
        fn no_lease_ends_early(steps in prop::collection::vec(any_step(), 1..60)) {
            prop_assert_eq!(play(&steps, true), Ok(()));
        }
    }

    #[test]
    fn a_table_that_is_not_read_is_noticed() {
        let steps = [
            LeaseTestStep::Elect { leader: 0, voter: 1 },
            LeaseTestStep::Wait(8),
            LeaseTestStep::Renew { leader: 0, heard: [false, true, false], delay: 0 },
            LeaseTestStep::Wait(3),
            LeaseTestStep::Elect { leader: 2, voter: 1 },
        ];
        assert_eq!(play(&steps, true), Ok(()));
        assert_eq!(play(&steps, false), Err("renewed at 8, ended at 11".to_owned()));
    }
}
