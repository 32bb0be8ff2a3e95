//! Chooses the next single change to the sync record (`/sync`) or to `synchronous_standby_names`.
//! The order of these changes guarantees that each member that may lead has every acknowledged
//! commit.
//!
//! # Why no acknowledged commit is lost
//!
//! Postgres waits for `n` of the standbys `S`. It acknowledges a commit when the leader and `n` of
//! `S` have flushed it. The sync record is `(q, V)`. A member of `V` may lead if it has compared
//! itself with `q` others (members of `V`, or the leader), and none of them has newer WAL. The old
//! leader has every commit, so it needs no comparison.
//!
//! The WAL of one member is always a prefix of another's. So a candidate has every commit if one of
//! these `q + 1` members has the last acknowledged commit. At least `g = max(0, n − |S \ V|)` of
//! `V` have it. Therefore this condition is enough:
//!
//! ```text
//! q + g ≥ |V|        (the record covers the list; if V is empty, only the leader may lead)
//! ```
//!
//! It must hold for every list that some Postgres process may still use:
//!
//! 1. **The list changes** only to one that the record covers. The record also covers the old list.
//!    So it covers every mixture that the processes use during the change.
//! 2. **The record changes** to `(q′, V′)` only if `q′ + h ≥ |V′|`, where at least `h` of `V′`
//!    certainly have each acknowledged commit:
//!    - Commits from before all processes used the present list are on `|V| − q` of `V`. So they
//!      are on `|V| − q − |V \ V′|` of `V′`. They are also on every *confirmed* member: a member
//!      that has flushed a position that the leader reached after all processes used the list.
//!    - Later commits are on `g` of `V′`.
//!    - So `h = min(g, max(|V| − q − |V \ V′|, confirmed in V′))`. If `q` is 0, all of `V` have
//!      every commit, and the confirmed members are added to them. Until all processes use the
//!      list, only the first bound counts.
//!
//! Each change is one write and leaves a safe state, so a crash between two changes is safe too.
//! `tests.rs` checks every order of events for up to five members.

use alloc::collections::BTreeSet;

/// The standbys that must acknowledge a commit.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequiredAcks<N: Ord> {
    /// No standby.
    NoStandby,
    /// Any `count` of these standbys; `count` is at least 1.
    For {
        /// The standbys.
        names: BTreeSet<N>,
        /// How many of them.
        count: usize,
    },
    /// A standby that cannot exist, so no commit returns.
    Forever,
    /// A list that the resolver did not write; it guarantees nothing.
    Foreign,
}

impl<N: Ord + Clone> RequiredAcks<N> {
    /// Returns a list that needs `count` of `names`, or no standby.
    #[must_use]
    pub fn of(names: BTreeSet<N>, count: usize) -> Self {
        let count = count.min(names.len());
        if count == 0 { Self::NoStandby } else { Self::For { names, count } }
    }

    /// Minimum number of `voters` that have each commit acknowledged under this list.
    #[must_use]
    pub fn min_copies(&self, voters: &BTreeSet<N>) -> usize {
        match self {
            Self::NoStandby | Self::Foreign => 0,
            Self::For { names, count } => count.saturating_sub(names.difference(voters).count()),
            // No commit is acknowledged under this list.
            Self::Forever => voters.len(),
        }
    }

    fn names(&self) -> BTreeSet<N> {
        match self {
            Self::For { names, .. } => names.clone(),
            _ => BTreeSet::new(),
        }
    }
}

/// The sync record in the store: the members that may lead next, besides the leader.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SyncVoters<N: Ord> {
    /// Number of other members, including the leader, that a candidate must compare itself with.
    pub quorum: usize,
    /// The members that may lead.
    pub names: BTreeSet<N>,
}

impl<N: Ord + Clone> SyncVoters<N> {
    /// Only the leader may lead.
    #[must_use]
    pub fn empty() -> Self {
        Self { quorum: 0, names: BTreeSet::new() }
    }

    /// True if each member that may lead by this record has every commit acknowledged under `wait`.
    #[must_use]
    pub fn covers(&self, wait: &RequiredAcks<N>) -> bool {
        self.names.is_empty() || self.quorum + wait.min_copies(&self.names) >= self.names.len()
    }

    /// Minimum number of `among` that have every commit ever covered by this record.
    fn guaranteed_copies(&self, among: &BTreeSet<N>) -> usize {
        let left = self.names.difference(among).count();
        self.names.len().saturating_sub(self.quorum).saturating_sub(left)
    }
}

/// The present state of a leader.
#[derive(Debug, Clone)]
pub struct SyncSituation<N: Ord> {
    /// The sync record in the store, written by this leader.
    pub voters: SyncVoters<N>,
    /// The list that Postgres uses.
    pub wait: RequiredAcks<N>,
    /// True if every Postgres process uses that list.
    pub settled: bool,
    /// Standbys that have flushed all WAL written before that.
    pub confirmed: BTreeSet<N>,
    /// Standbys that should acknowledge commits: the chosen ones, or all suitable ones in quorum
    /// mode.
    pub wanted: BTreeSet<N>,
    /// How many of them must acknowledge a commit.
    pub count: usize,
    /// Standbys excluded by the operator or because they lag too far.
    pub barred: BTreeSet<N>,
    /// Any `count` of them are enough (`synchronous_mode: quorum`).
    pub any: bool,
    /// Commits wait even if no standby is connected: with `synchronous_mode_strict`, or while standbys have
    /// time to connect.
    pub strict: bool,
}

/// One change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SyncChange<N: Ord> {
    /// Write this sync record to the store.
    Record(SyncVoters<N>),
    /// Set this list in Postgres.
    Names(RequiredAcks<N>),
}

/// Returns the next change, if one is needed now.
#[must_use]
pub fn next_change<N: Ord + Clone>(state: &SyncSituation<N>) -> Option<SyncChange<N>> {
    let target = target(state);
    if !state.voters.covers(&state.wait) {
        // Another process has changed the list (F132). From now on only the leader certainly has
        // all commits.
        return Some(SyncChange::Record(SyncVoters::empty()));
    }
    if state.wait == target {
        return grow(state).map(SyncChange::Record);
    }
    if state.voters.covers(&target) {
        return Some(SyncChange::Names(target));
    }
    if state.wait == RequiredAcks::Forever && state.settled && !state.any && !state.wanted.is_empty() {
        // No commit returns meanwhile. So the record can go to the new standbys at once, and is never empty.
        return grow(state).map(SyncChange::Record);
    }
    Some(SyncChange::Record(widened(state, &target).unwrap_or_else(|| narrowed(state, &target))))
}

/// Returns the list that Postgres should use in the end.
fn target<N: Ord + Clone>(state: &SyncSituation<N>) -> RequiredAcks<N> {
    if !state.wanted.is_empty() {
        let count = if state.any { state.count } else { state.wanted.len() };
        return RequiredAcks::of(state.wanted.clone(), count.max(1));
    }
    match &state.wait {
        _ if !state.strict => RequiredAcks::NoStandby,
        // No standby is connected. Those that acknowledged last have every commit, so keep them in
        // the list.
        RequiredAcks::For { names, .. } if names.is_disjoint(&state.barred) => state.wait.clone(),
        _ => RequiredAcks::Forever,
    }
}

/// Returns a record of all old and all wanted members, if it allows the list to change and at least
/// one member can lead.
fn widened<N: Ord + Clone>(state: &SyncSituation<N>, target: &RequiredAcks<N>) -> Option<SyncVoters<N>> {
    if !state.any || state.voters.names.is_empty() {
        return None;
    }
    let names: BTreeSet<N> = state.voters.names.union(&state.wanted).cloned().collect();
    let holders = guaranteed_copies(state, &names).min(target.min_copies(&names));
    let voters = SyncVoters { quorum: names.len().saturating_sub(holders), names };
    (holders > 0 && voters != state.voters).then_some(voters)
}

/// Returns a record of only the members that stay, so that the list can change. It is always safe
/// to allow fewer members to lead.
fn narrowed<N: Ord + Clone>(state: &SyncSituation<N>, target: &RequiredAcks<N>) -> SyncVoters<N> {
    let stay = target.names();
    let names: BTreeSet<N> = state.voters.names.intersection(&stay).cloned().collect();
    let quorum = state.voters.quorum.max(names.len().saturating_sub(target.min_copies(&names)));
    if quorum < names.len() { SyncVoters { quorum, names } } else { SyncVoters::empty() }
}

/// Minimum number of `names` that have every acknowledged commit, including future ones.
fn guaranteed_copies<N: Ord + Clone>(state: &SyncSituation<N>, names: &BTreeSet<N>) -> usize {
    let old = state.voters.guaranteed_copies(names);
    if !state.settled {
        return old;
    }
    state.wait.min_copies(names).min(old.max(state.confirmed.intersection(names).count()))
}

/// Extends the record to the wanted members that certainly have all commits.
fn grow<N: Ord + Clone>(state: &SyncSituation<N>) -> Option<SyncVoters<N>> {
    if state.wanted.is_empty() || !state.settled {
        return None;
    }
    let voters = if state.any {
        let holders = guaranteed_copies(state, &state.wanted);
        SyncVoters { quorum: state.wanted.len().saturating_sub(holders), names: state.wanted.clone() }
    } else {
        let trusted = if state.voters.quorum == 0 { state.voters.names.clone() } else { BTreeSet::new() };
        let holds = |name: &&N| state.confirmed.contains(*name) || trusted.contains(*name);
        SyncVoters { quorum: 0, names: state.wanted.iter().filter(holds).cloned().collect() }
    };
    // Do not write a record that allows no standby to lead. Wait until one qualifies.
    let usable = !voters.names.is_empty() && voters.quorum < voters.names.len();
    (usable && voters != state.voters).then_some(voters)
}
