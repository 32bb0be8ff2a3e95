//! Decides who gets a promise or a vote of this member. A promise lets a leader continue without the
//! store, and a vote lets a candidate replace it. No member gives both at the same time
//! (docs/src/protocol.md#failsafe-mode). The daemon and the simulator run these rules.

use core::fmt;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Epoch, Moment, PostgresRole, PostgresState, Revision, Timeline};

use crate::observation::{HeldLease, OwnPromise};

/// The longest possible promise or vote. It is longer than any useful `ttl`.
pub const MAX_PROMISE: Duration = Duration::from_secs(600);
/// A vote is valid for this many times `ttl`. The last leader may still hold a lease when it is
/// replaced, and must not get a promise before that lease ends.
const VOTE_TTLS: u32 = 4;
/// If the file cannot be read, assume a promise of at least this time.
const ASSUMED_PROMISE: Duration = Duration::from_secs(30);

/// Returns for how long a candidate asks for a vote.
#[must_use]
pub fn vote_span(ttl: Duration) -> Duration {
    (ttl * VOTE_TTLS).min(MAX_PROMISE)
}

/// The promise and the vote that this member has given. It keeps them on disk.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Voter {
    /// The last promise. It stays after its end, so that a repeated question is recognized.
    pub promise: Option<StoredPromise>,
    /// The last vote.
    pub vote: Option<Vote>,
    /// In this time the member gives no promise and no vote, because it may have lost an earlier one.
    pub silence: Option<Validity>,
}

/// How long a promise, a vote or a silence lasts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// Its whole length, which begins again after a reboot. Zero once it is known to have ended.
    pub span: Duration,
    /// Its end, on the clock of this boot.
    pub until: Moment,
}

/// A promise to a leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredPromise {
    /// The leader that asked.
    pub leader: NodeName,
    /// Its epoch. `None` for a leader that runs Patroni.
    pub epoch: Option<Epoch>,
    /// The number of its last question.
    pub number: QuestionNumber,
    /// How long the promise lasts.
    pub valid: Validity,
}

/// A vote for the next leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Vote {
    /// The last epoch. Its leader gets no promise any more.
    pub over: Epoch,
    /// How long the vote lasts.
    pub valid: Validity,
}

/// Number of a question: the leader key's revision, then the time when it was sent. It grows within
/// an epoch, even if a reboot resets the clock of the leader.
pub type QuestionNumber = (Revision, Moment);

/// The question of a leader, or of a candidate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PromiseRequest {
    /// The member that asks.
    pub from: NodeName,
    /// `None` if it runs Patroni.
    pub terms: Option<PromiseTerms>,
    /// Timeline of the leader's server, if sent.
    pub timeline: Option<Timeline>,
}

/// The part of a question that only matriarch sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PromiseTerms {
    /// The epoch of the leader. For a candidate, that of the last leader.
    pub epoch: Epoch,
    /// The number of the question.
    pub number: QuestionNumber,
    /// How long the promise or the vote is to last. Zero releases a promise.
    pub span: Duration,
    /// True if a candidate asks for a vote against the last leader.
    pub is_vote: bool,
}

/// What a member knows about itself when it is asked.
#[derive(Debug, Clone, Copy)]
pub struct LocalState<'a> {
    /// Its name.
    pub me: &'a NodeName,
    /// The records that it read last. They may be old.
    pub view: &'a ClusterView,
    /// The `ttl` of the cluster.
    pub ttl: Duration,
    /// The setting `failsafe_mode`.
    pub failsafe_mode: bool,
    /// Its leader lease at this moment.
    pub lease: Option<HeldLease>,
    /// Its server in the last cycle.
    pub server: LastServerState,
}

/// The local server, as the last cycle of the daemon saw it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastServerState {
    /// Its state. `Unknown` before the first cycle.
    pub state: PostgresState,
    /// Its role.
    pub role: PostgresRole,
    /// Its timeline, if it answered.
    pub timeline: Option<Timeline>,
    /// True if the fencer guards a primary.
    pub is_fencer_armed: bool,
}

/// Reasons to refuse a promise or a vote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PromiseRefusal {
    /// A leader asks, and `failsafe_mode` is off.
    ModeOff,
    /// This node is the leader, or may be.
    Leads,
    /// A later epoch or timeline is known.
    Old,
    /// The question is not newer than the last one.
    Replayed,
    /// The store does not list the member that asks.
    Unknown,
    /// The duration is more than twice as long as the `ttl` of the cluster requires.
    Long,
    /// This node has voted for the next leader.
    Voted,
    /// This node has promised to let this leader continue.
    Bound(NodeName),
    /// The file with the promises is lost.
    Forgot,
    /// The caller of [`Voter::answer`] could not write the answer to disk.
    Disk,
}

impl fmt::Display for PromiseRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ModeOff => "its failsafe mode is off",
            Self::Leads => "Running as a leader",
            Self::Old => "there is a later leader",
            Self::Replayed => "this was asked before",
            Self::Unknown => "no such member",
            Self::Long => "that is longer than twice the ttl",
            Self::Voted => "it has voted for the next leader",
            Self::Bound(leader) => return write!(f, "it lets {leader} continue without the store"),
            Self::Forgot => "it may have lost an earlier promise, and cannot give a new one yet",
            Self::Disk => "the promise could not be saved",
        })
    }
}

impl PromiseRequest {
    /// True if a candidate asks for a vote.
    #[must_use]
    pub fn is_for_vote(&self) -> bool {
        self.terms.is_some_and(|terms| terms.is_vote)
    }
}

impl Validity {
    fn starting(now: Moment, span: Duration) -> Self {
        Self { span, until: now + span }
    }

    /// Like `starting`, but it never ends before `earlier`.
    fn extending(earlier: Option<Self>, now: Moment, span: Duration) -> Self {
        Self { span, until: earlier.map_or(now, |earlier| earlier.until).max(now + span) }
    }

    fn includes(self, now: Moment) -> bool {
        now < self.until
    }
}

impl LastServerState {
    fn may_take_writes(self) -> bool {
        match self.state {
            PostgresState::Running => self.role == PostgresRole::Primary,
            // The primary of the daemon before may still run.
            PostgresState::Unknown | PostgresState::Starting => self.is_fencer_armed,
            _ => false,
        }
    }
}

impl Voter {
    /// Returns the voter of a daemon that finds no file. If the store lists this member, leaders may
    /// have asked it, and its disk was replaced. It is then silent until the longest promise has ended.
    #[must_use]
    pub fn without_file(me: &NodeName, view: &ClusterView, ttl: Duration, now: Moment) -> Self {
        let is_listed = view.failsafe.members.as_ref().is_some_and(|record| record.contains_key(me));
        Self { silence: is_listed.then(|| Validity::starting(now, ttl * 2)), ..Self::default() }
    }

    /// Returns the voter of a daemon that cannot read its file. It assumes a promise of at least `ttl`.
    #[must_use]
    pub fn with_unreadable_file(me: &NodeName, ttl: Duration, now: Moment) -> Self {
        let valid = Validity::starting(now, ttl.max(ASSUMED_PROMISE));
        // The leader is unknown, so only time can end this promise.
        let leader = NodeName::new("unknown-leader").unwrap_or_else(|_| me.clone());
        let promise = StoredPromise { leader, epoch: None, number: QuestionNumber::default(), valid };
        Self { promise: Some(promise), vote: None, silence: Some(valid) }
    }

    /// Returns the voter of a daemon that has read `self` from its file. After a reboot everything
    /// begins again, because the clock has started again and the downtime is unknown.
    #[must_use]
    pub fn after_restart(mut self, is_same_boot: bool, now: Moment) -> Self {
        if !is_same_boot {
            for valid in self.validities() {
                *valid = Validity::starting(now, valid.span.min(MAX_PROMISE));
            }
        }
        self.silence.take_if(|silence| !silence.includes(now));
        self
    }

    /// Returns for how many seconds this member gives no promise and no vote, rounded up.
    #[must_use]
    pub fn abstains_for(&self, now: Moment) -> Option<u64> {
        let silence = self.silence.filter(|silence| silence.includes(now))?;
        Some(now.until(silence.until).as_secs() + 1)
    }

    /// Marks a promise or a vote that has ended, so that it does not begin again after a reboot. Returns
    /// true if the caller must save `self`.
    pub fn mark_ended(&mut self, now: Moment) -> bool {
        let mut has_changed = false;
        for valid in self.validities().filter(|valid| !valid.includes(now) && !valid.span.is_zero()) {
            (valid.span, has_changed) = (Duration::ZERO, true);
        }
        has_changed
    }

    fn validities(&mut self) -> impl Iterator<Item = &mut Validity> {
        let promise = self.promise.as_mut().map(|promise| &mut promise.valid);
        let vote = self.vote.as_mut().map(|vote| &mut vote.valid);
        [promise, vote, self.silence.as_mut()].into_iter().flatten()
    }

    /// Returns the promise of this member, if it has not ended.
    #[must_use]
    pub fn valid_promise(&self, now: Moment) -> Option<OwnPromise> {
        let promise = self.promise.as_ref().filter(|promise| promise.valid.includes(now))?;
        Some(OwnPromise { leader: promise.leader.clone(), until: promise.valid.until })
    }

    /// Answers a leader or a candidate. The caller saves `self` before it sends the answer.
    ///
    /// # Errors
    ///
    /// The reason why this member refuses. Its promise and its vote are then unchanged.
    pub fn answer(
        &mut self,
        request: &PromiseRequest,
        local: &LocalState,
        now: Moment,
    ) -> Result<(), PromiseRefusal> {
        // A vote is given in any case: the last leader may not know yet that the mode was turned off.
        if !local.failsafe_mode && !request.is_for_vote() {
            return Err(PromiseRefusal::ModeOff);
        }
        // A later timeline shows a later leader, even if the store has lost that record.
        if request.timeline.zip(local.server.timeline).is_some_and(|(asking, own)| asking < own) {
            return Err(PromiseRefusal::Old);
        }
        // A server that takes writes is not a second writer if its own node becomes the leader.
        let is_own_vote = request.is_for_vote() && request.from == *local.me;
        // At the hard deadline the processes of a leader are killed.
        if local.lease.is_some_and(|held| now < held.hard) || (local.server.may_take_writes() && !is_own_vote)
        {
            return Err(PromiseRefusal::Leads);
        }
        self.silence.take_if(|silence| !silence.includes(now));
        if self.silence.is_some() {
            return Err(PromiseRefusal::Forgot);
        }
        match request.terms {
            Some(terms) if terms.is_vote => self.answer_candidate(&request.from, terms, local, now),
            Some(terms) => self.answer_leader(&request.from, terms, local, now),
            None => {
                self.answer_patroni(&request.from, local, now);
                Ok(())
            }
        }
    }

    /// Votes for a candidate. This member may vote for several, because the store gives the lease to
    /// one of them.
    fn answer_candidate(
        &mut self,
        candidate: &NodeName,
        terms: PromiseTerms,
        local: &LocalState,
        now: Moment,
    ) -> Result<(), PromiseRefusal> {
        let view = local.view;
        if !view.members.contains_key(candidate) && !view.failsafe.voters.contains(candidate) {
            return Err(PromiseRefusal::Unknown);
        }
        if terms.epoch < view.epoch() {
            return Err(PromiseRefusal::Old);
        }
        if terms.span > local.ttl * VOTE_TTLS * 2 {
            return Err(PromiseRefusal::Long);
        }
        if let Some(promise) = self.valid_promise(now).filter(|promise| promise.leader != *candidate) {
            return Err(PromiseRefusal::Bound(promise.leader));
        }
        let before = self.vote.filter(|vote| vote.valid.includes(now));
        self.vote = Some(Vote {
            over: before.map_or(terms.epoch, |vote| vote.over.max(terms.epoch)),
            valid: Validity::extending(before.map(|vote| vote.valid), now, terms.span),
        });
        Ok(())
    }

    /// Promises to let a leader continue, or releases the promise.
    fn answer_leader(
        &mut self,
        leader: &NodeName,
        terms: PromiseTerms,
        local: &LocalState,
        now: Moment,
    ) -> Result<(), PromiseRefusal> {
        let PromiseTerms { epoch, number, span, .. } = terms;
        if !may_be_leader(local.view, leader) {
            return Err(PromiseRefusal::Unknown);
        }
        let is_of_other =
            local.view.leader.as_ref().is_some_and(|key| key.epoch == epoch && key.name != *leader);
        let binding = self.promise.as_ref().filter(|promise| promise.valid.includes(now));
        let has_later_promise = binding.is_some_and(|promise| promise.epoch > Some(epoch));
        if epoch < local.view.epoch() || is_of_other || has_later_promise {
            return Err(PromiseRefusal::Old);
        }
        let same = self.promise.as_mut().filter(|last| last.leader == *leader && last.epoch == Some(epoch));
        if same.as_ref().is_some_and(|last| number <= last.number) {
            return Err(PromiseRefusal::Replayed);
        }
        if span > local.ttl * 2 {
            return Err(PromiseRefusal::Long);
        }
        if span.is_zero() {
            if let Some(released) = same {
                (released.number, released.valid.until) = (number, now);
            } else if let Some(earlier) = &mut self.promise
                && earlier.leader == *leader
                && earlier.epoch.is_some_and(|earlier| earlier < epoch)
                && epoch == local.view.epoch()
            {
                // It took the lease again after an outage of the store, and has released that one.
                earlier.valid.until = earlier.valid.until.min(now);
            }
            return Ok(());
        }
        if self.vote.is_some_and(|vote| vote.valid.includes(now) && epoch <= vote.over) {
            return Err(PromiseRefusal::Voted);
        }
        let valid = self.next_promise(span, now);
        self.promise = Some(StoredPromise { leader: leader.clone(), epoch: Some(epoch), number, valid });
        Ok(())
    }

    /// Promises one `ttl` to a leader that runs Patroni. Patroni answers every request with success. If
    /// the named leader runs matriarch, this is not its own request, so it gets no promise (F171).
    fn answer_patroni(&mut self, leader: &NodeName, local: &LocalState, now: Moment) {
        let runs_matriarch = local.view.members.get(leader).is_some_and(|member| member.matriarch.is_some());
        if may_be_leader(local.view, leader) && !runs_matriarch {
            let (number, valid) = (QuestionNumber::default(), self.next_promise(local.ttl, now));
            self.promise = Some(StoredPromise { leader: leader.clone(), epoch: None, number, valid });
        }
    }

    /// Returns how long a new promise lasts. It never shortens an earlier one.
    fn next_promise(&self, span: Duration, now: Moment) -> Validity {
        Validity::extending(self.promise.as_ref().map(|promise| promise.valid), now, span)
    }
}

/// True if the leader key or the `failsafe` record names this member.
fn may_be_leader(view: &ClusterView, name: &NodeName) -> bool {
    view.failsafe.members.as_ref().is_some_and(|record| record.contains_key(name))
        || view.leader.as_ref().is_some_and(|leader| leader.name == *name)
}
