//! Requests of this member's clients that wait for an answer. A command waits until it is applied
//! here. A read waits until the leader has confirmed which log entries are committed.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::Moment;
use crate::store::StoreError;
use crate::store::raft::command::{CommandId, CommandOutcome, RaftAction, RaftCommand};
use crate::store::raft::lease::numbers;
use crate::store::raft::request::{RaftReply, RaftRequest};

/// Time after which a command is proposed again. It is still applied only once.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Time after which the question to the leader is sent again, because it may have been lost.
const RESEND_INTERVAL: Duration = Duration::from_millis(120);

/// Length of a question without the leases that it renews, in numbers.
const QUESTION_ID_LEN: usize = 3;

pub(crate) type ReplySender = oneshot::Sender<Result<RaftReply, StoreError>>;

/// A command that waits until it is applied.
pub(crate) struct PendingWrite {
    pub command: RaftCommand,
    pub reply: ReplySender,
    pub end: Moment,
    /// When it was last proposed; `None` if the leader has changed since then.
    pub proposed_at: Option<Moment>,
    /// How often it was proposed. If it is more than 0, the command may still be applied.
    pub proposals: u32,
}

/// A read or a renewal that waits for the leader's confirmation.
pub(crate) struct PendingRead {
    pub request: RaftRequest,
    pub reply: ReplySender,
    pub end: Moment,
}

/// All waiting requests.
#[derive(Default)]
pub(crate) struct PendingRequests {
    pub commands: BTreeMap<CommandId, PendingWrite>,
    reads: Vec<PendingRead>,
    /// The ID of the first question for some reads, when the last one was sent, and these reads. Later reads
    /// need their own question, because the answer to an older one is not valid for them.
    in_flight: Option<([u64; QUESTION_ID_LEN], Moment, Vec<PendingRead>)>,
    confirmed: Vec<(u64, Vec<PendingRead>)>,
    questions: u64,
}

impl PendingRequests {
    pub fn len(&self) -> usize {
        self.commands.len() + self.reads.len()
    }

    /// True if no request waits.
    pub fn is_empty(&self) -> bool {
        self.len() == 0 && self.in_flight.is_none() && self.confirmed.is_empty()
    }

    pub fn read(&mut self, reading: PendingRead) {
        self.reads.push(reading);
    }

    /// After a change of the leader, sends all waiting requests again.
    pub fn resend_all(&mut self) {
        self.commands.values_mut().for_each(|waiting| waiting.proposed_at = None);
        if let Some((.., reads)) = self.in_flight.take() {
            self.reads.extend(reads);
        }
    }

    /// Delays a command that the leader could not propose now until the next tick. Otherwise two
    /// members could send it to each other in a fast loop.
    pub fn postpone(&mut self, id: CommandId, now: Moment, tick: Duration) {
        if let Some(waiting) = self.commands.get_mut(&id) {
            waiting.proposed_at = Some(now - RETRY_DELAY + tick);
        }
    }

    /// Returns the commands to propose now.
    pub fn due(&self, now: Moment) -> Vec<CommandId> {
        let is_due =
            |waiting: &&PendingWrite| waiting.proposed_at.is_none_or(|at| now.since(at) >= RETRY_DELAY);
        self.commands.values().filter(is_due).map(|waiting| waiting.command.id).collect()
    }

    /// Returns the question to send to the leader now, for all waiting reads. It has a unique ID, and
    /// the leases that it renews.
    ///
    /// A repeated question gets a new ID too. With the same ID, the Raft library would take a late answer to an old
    /// heartbeat as the confirmation of all questions since then (chaos/findings/raft-repeated-read-context.sh).
    pub fn question(&mut self, member: u64, start: u64, now: Moment) -> Option<Vec<u8>> {
        // All reads of the question have expired.
        self.in_flight.take_if(|(.., reads)| reads.is_empty());
        let is_due = match &self.in_flight {
            Some((_, sent, _)) => now.since(*sent) >= RESEND_INTERVAL,
            None => !self.reads.is_empty(),
        };
        if !is_due {
            return None;
        }
        self.questions += 1;
        let id = [member, start, self.questions];
        let (_, sent, reads) =
            self.in_flight.get_or_insert_with(|| (id, now, std::mem::take(&mut self.reads)));
        *sent = now;
        let leases = reads.iter().filter_map(|reading| match &reading.request {
            RaftRequest::Run(RaftAction::Touch { lease }) | RaftRequest::Renew { lease, .. } => {
                Some(lease.cast_unsigned())
            }
            _ => None,
        });
        Some(id.into_iter().chain(leases).flat_map(u64::to_be_bytes).collect())
    }

    /// Handles the leader's answer: all entries up to `index` were committed when it was asked. The answer to any
    /// question for the same reads counts, because on a slow network each one is later than the next question.
    pub fn confirmed(&mut self, index: u64, context: &[u8]) {
        let Some(id) = numbers(context).first_chunk().map(|id| id.map(i64::cast_unsigned)) else { return };
        let is_answered = |[member, start, first]: [u64; QUESTION_ID_LEN]| {
            ([member, start, first]..=[member, start, self.questions]).contains(&id)
        };
        if let Some((.., reads)) = self.in_flight.take_if(|(first, ..)| is_answered(*first)) {
            self.confirmed.push((index, reads));
        }
    }

    /// Returns the reads that can be answered after the entry `applied`.
    pub fn ready(&mut self, applied: u64) -> Vec<PendingRead> {
        let all = std::mem::take(&mut self.confirmed);
        let (ready, later): (Vec<_>, Vec<_>) = all.into_iter().partition(|(index, _)| *index <= applied);
        self.confirmed = later;
        ready.into_iter().flat_map(|(_, reads)| reads).collect()
    }

    /// True if a command that arrived too late was proposed only once. It was then never applied.
    pub fn was_proposed_once(&self, id: CommandId) -> bool {
        self.commands.get(&id).is_some_and(|waiting| waiting.proposals == 1)
    }

    /// Gives the request a new command ID, so that it is proposed again.
    pub fn rename(&mut self, id: CommandId, command: &RaftCommand) {
        if let Some(waiting) = self.commands.remove(&id) {
            let retry = PendingWrite { command: command.clone(), proposed_at: None, proposals: 0, ..waiting };
            self.commands.insert(command.id, retry);
        }
    }

    /// Sends the result of a command to the client.
    pub fn finish(&mut self, id: CommandId, outcome: CommandOutcome) {
        if let Some(waiting) = self.commands.remove(&id) {
            let _ = waiting.reply.send(match outcome {
                CommandOutcome::Committed(done) => Ok(RaftReply::Committed(done)),
                CommandOutcome::Done => Ok(RaftReply::Done),
                CommandOutcome::Gone => Err(StoreError::LeaseGone),
                CommandOutcome::Full => Err(StoreError::NoSpace),
                CommandOutcome::Late => {
                    Err(StoreError::Unknown("the request was overtaken by too many others".to_owned()))
                }
            });
        }
    }

    /// Handles a command that the leader refused to propose.
    pub fn refuse(&mut self, id: CommandId, why: String) {
        if let Some(waiting) = self.commands.remove(&id) {
            let _ = waiting.reply.send(Err(StoreError::Refused(why)));
        }
    }

    /// Returns the earliest timeout of all requests.
    pub fn first_timeout(&self) -> Option<Moment> {
        let in_flight = self.in_flight.iter().flat_map(|(.., reads)| reads);
        let confirmed = self.confirmed.iter().flat_map(|(_, reads)| reads);
        let reads = in_flight.chain(confirmed).chain(&self.reads).map(|reading| reading.end);
        reads.chain(self.commands.values().map(|waiting| waiting.end)).min()
    }

    /// Answers requests after their timeout. If a command was proposed, its result is unknown.
    pub fn expire(&mut self, now: Moment, why: &str) {
        let late: Vec<CommandId> = self
            .commands
            .values()
            .filter(|waiting| waiting.end <= now)
            .map(|waiting| waiting.command.id)
            .collect();
        for waiting in late.iter().filter_map(|id| self.commands.remove(id)) {
            let _ = waiting.reply.send(Err(if waiting.proposals > 0 {
                StoreError::Unknown(why.to_owned())
            } else {
                StoreError::Unreachable(why.to_owned())
            }));
        }
        let in_flight = self.in_flight.iter_mut().map(|(.., reads)| reads);
        let confirmed = self.confirmed.iter_mut().map(|(_, reads)| reads);
        for reads in in_flight.chain(confirmed).chain([&mut self.reads]) {
            for late in reads.extract_if(.., |reading| reading.end <= now) {
                let _ = late.reply.send(Err(StoreError::Unreachable(why.to_owned())));
            }
        }
    }
}

/// Returns the leases that a question of [`PendingRequests::question`] renews.
pub(crate) fn renewed_by(question: &[u8]) -> Vec<i64> {
    numbers(question).into_iter().skip(QUESTION_ID_LEN).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Txn;

    #[test]
    fn a_question_names_the_leases_of_both_kinds_of_renewal() {
        let (mut pending, now) = (PendingRequests::default(), Moment::now());
        let both = RaftRequest::Renew { lease: 6, look: Txn::default() };
        for request in [RaftRequest::Run(RaftAction::Touch { lease: 5 }), RaftRequest::Length, both] {
            pending.read(PendingRead { request, reply: oneshot::channel().0, end: now });
        }
        assert_eq!(renewed_by(&pending.question(7, 1, now).unwrap()), [5, 6]);
    }

    #[test]
    fn an_answer_may_be_slower_than_the_next_question() {
        let mut pending = PendingRequests::default();
        let (reply, _answer) = oneshot::channel();
        let now = Moment::now();
        pending.read(PendingRead {
            request: RaftRequest::Run(RaftAction::Touch { lease: 5 }),
            reply,
            end: now + Duration::from_secs(9),
        });
        let questions: Vec<_> =
            (0..3).filter_map(|round| pending.question(7, 1, now + RESEND_INTERVAL * round)).collect();
        assert_eq!(questions.len(), 3);
        assert!(questions.is_sorted_by(|one, next| one < next), "no ID is used twice");
        assert_eq!(renewed_by(&questions[2]), [5]);
        // The answer to the first question arrives after the third was sent.
        pending.confirmed(1, &questions[0]);
        let next = pending.ready(1).pop().unwrap();
        pending.read(next);
        pending.question(7, 1, now).unwrap();
        pending.confirmed(1, &questions[2]);
        assert!(pending.ready(1).is_empty(), "this answer is older than the read");
    }
}
