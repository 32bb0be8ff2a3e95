//! Tests every order of the resolver's changes, commits, reloads, confirmations, new targets and
//! daemon restarts, for up to five members. In each state, every member that may lead must have all
//! commits.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::resolver::{RequiredAcks, SyncChange, SyncSituation, SyncVoters, next_change};

type NameSet = BTreeSet<u8>;

/// A compact `synchronous_standby_names`: a mask of names, their count, and if it blocks all
/// commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct CompactList(u8, u8, bool);

/// An unused entry.
const NONE: CompactList = CompactList(0, u8::MAX, false);

/// A leader and its standbys. The leader has every commit; the WAL of a standby is a prefix of the
/// leader's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ModelState {
    voters: u8,
    quorum: u8,
    list: CompactList,
    /// Older lists that some Postgres process may still use.
    before: [CompactList; 2],
    /// The daemon knows that no process uses an older list.
    settled: bool,
    confirmed: u8,
    /// No commit was acknowledged since then.
    fresh: bool,
    /// The members that have the last acknowledged commit, and so all commits.
    holders: u8,
}

/// The part of a state that the resolver sees.
type VisibleState = (u8, u8, CompactList, bool, u8);

/// The target at one step.
#[derive(Debug, Clone)]
struct ModelTarget {
    wanted: u8,
    count: usize,
    any: bool,
    strict: bool,
}

type ResolverFn = fn(&SyncSituation<u8>) -> Option<SyncChange<u8>>;

fn names(mask: u8) -> NameSet {
    (0..8).filter(|name| mask & (1 << name) != 0).collect()
}

fn mask(names: &NameSet) -> u8 {
    names.iter().map(|name| 1 << name).sum()
}

fn small(number: usize) -> u8 {
    u8::try_from(number).unwrap()
}

fn list(wait: &RequiredAcks<u8>) -> CompactList {
    match wait {
        RequiredAcks::NoStandby | RequiredAcks::Foreign => CompactList(0, 0, false),
        RequiredAcks::For { names, count } => CompactList(mask(names), small(*count), false),
        RequiredAcks::Forever => CompactList(0, 0, true),
    }
}

fn wait(list: CompactList) -> RequiredAcks<u8> {
    if list.2 { RequiredAcks::Forever } else { RequiredAcks::of(names(list.0), usize::from(list.1)) }
}

fn situation(seen: VisibleState, action: &ModelTarget) -> SyncSituation<u8> {
    SyncSituation {
        voters: SyncVoters { quorum: usize::from(seen.1), names: names(seen.0) },
        wait: wait(seen.2),
        settled: seen.3,
        confirmed: names(seen.4),
        wanted: names(action.wanted),
        count: action.count,
        barred: NameSet::new(),
        any: action.any,
        strict: action.strict,
    }
}

impl ModelState {
    fn new() -> Self {
        Self {
            voters: 0,
            quorum: 0,
            list: CompactList(0, 0, false),
            before: [NONE; 2],
            settled: false,
            confirmed: 0,
            fresh: false,
            holders: 0,
        }
    }

    fn seen(&self) -> VisibleState {
        (self.voters, self.quorum, self.list, self.settled, self.confirmed)
    }

    /// Returns `None` if more old lists than fit would be in use.
    fn changed(&self, change: &SyncChange<u8>) -> Option<Self> {
        match change {
            SyncChange::Record(voters) => {
                Some(Self { voters: mask(&voters.names), quorum: small(voters.quorum), ..*self })
            }
            SyncChange::Names(to) => {
                let to = list(to);
                let mut before: BTreeSet<CompactList> =
                    self.before.iter().copied().chain([self.list]).collect();
                before.remove(&to);
                before.remove(&NONE);
                let mut listed = before.into_iter();
                let before = [listed.next().unwrap_or(NONE), listed.next().unwrap_or(NONE)];
                let fits = listed.next().is_none();
                fits.then_some(Self { list: to, before, settled: false, confirmed: 0, ..*self })
            }
        }
    }

    fn settle(&self) -> Self {
        Self { before: [NONE; 2], settled: true, confirmed: 0, fresh: true, ..*self }
    }

    fn confirm(&self, name: u8) -> Self {
        let holders = if self.fresh { self.holders | 1 << name } else { self.holders };
        Self { confirmed: self.confirmed | 1 << name, holders, ..*self }
    }

    /// Returns the worst states after one more commit, for every list that may be in use.
    fn acknowledged(&self) -> Vec<Self> {
        let lists = self.before.iter().chain([&self.list]).filter(|list| **list != NONE && !list.2);
        let left = lists.flat_map(|list| {
            (0..=list.0).filter(|set| set & !list.0 == 0 && set.count_ones() == u32::from(list.1))
        });
        left.map(|holders| Self { holders, fresh: false, ..*self }).collect()
    }

    /// A candidate compares itself with `quorum` others. At least one of these members must have
    /// every commit.
    fn is_safe(&self) -> bool {
        self.voters == 0 || (self.voters & !self.holders).count_ones() <= u32::from(self.quorum)
    }
}

fn targets(standbys: u8, counts: &[usize]) -> Vec<ModelTarget> {
    let mut found = Vec::new();
    for wanted in 0..1_u8 << standbys {
        for (any, strict) in [(false, false), (false, true), (true, false), (true, true)] {
            for count in counts.iter().copied() {
                // Outside quorum mode, every wanted standby counts.
                if any || wanted.count_ones() as usize <= count {
                    found.push(ModelTarget { wanted, count, any, strict });
                }
            }
        }
    }
    found
}

/// Visits every reachable state. Returns the first unsafe one and how it was reached.
fn explore(standbys: u8, counts: &[usize], rule: ResolverFn) -> Result<BTreeSet<ModelState>, String> {
    let targets = targets(standbys, counts);
    let mut known: BTreeMap<VisibleState, Vec<SyncChange<u8>>> = BTreeMap::new();
    let mut from: BTreeMap<ModelState, Option<ModelState>> = BTreeMap::from([(ModelState::new(), None)]);
    let mut open = Vec::from([ModelState::new()]);
    while let Some(state) = open.pop() {
        let changes = known.entry(state.seen()).or_insert_with(|| {
            let mut changes: Vec<_> =
                targets.iter().filter_map(|action| rule(&situation(state.seen(), action))).collect();
            changes.dedup();
            changes
        });
        let mut after: Vec<ModelState> = changes.iter().filter_map(|change| state.changed(change)).collect();
        after.extend(state.acknowledged());
        if state.settled {
            // The daemon restarts and knows only the stored values.
            after.push(ModelState { settled: false, confirmed: 0, ..state });
            let open = (0..standbys).filter(|name| state.confirmed & (1 << name) == 0);
            after.extend(open.map(|name| state.confirm(name)));
        } else {
            after.push(state.settle());
        }
        for next in after {
            if !next.is_safe() {
                return Err(alloc::format!("{next:#?}\nafter {state:#?}\nafter {:#?}", from.get(&state)));
            }
            from.entry(next).or_insert_with(|| {
                open.push(next);
                Some(state)
            });
        }
    }
    Ok(from.into_keys().collect())
}

/// Checks that the target is reached in a few changes once all standbys are confirmed and all
/// processes use the same list.
fn converges(seen: VisibleState, action: &ModelTarget) -> Result<usize, String> {
    let mut now = situation(seen, action);
    let mut changes = 0;
    while changes < 12 {
        match next_change(&now) {
            Some(SyncChange::Record(voters)) => (now.voters, changes) = (voters, changes + 1),
            Some(SyncChange::Names(wait)) => {
                (now.wait, now.settled, changes) = (wait, false, changes + 1);
                now.confirmed.clear();
            }
            None if now.settled && now.confirmed.len() == 8 => break,
            None => (now.settled, now.confirmed) = (true, names(u8::MAX)),
        }
    }
    let count = if action.any { action.count.min(now.wanted.len()) } else { now.wanted.len() };
    let fulfilled = now.voters.names == now.wanted
        && now.voters.quorum == now.wanted.len() - count
        && now.wait == RequiredAcks::of(now.wanted.clone(), count);
    let blocked = action.wanted == 0
        && action.strict
        && !matches!(now.wait, RequiredAcks::NoStandby | RequiredAcks::Foreign);
    (changes < 12 && (fulfilled || blocked))
        .then_some(changes)
        .ok_or_else(|| alloc::format!("{seen:?}\n{action:?}\nends as {now:#?} after {changes} changes"))
}

#[test]
fn every_candidate_has_all_commits_and_every_target_is_reached() {
    for (standbys, counts) in [(1, &[1][..]), (2, &[1, 2]), (3, &[1, 2])] {
        let states = explore(standbys, counts, next_change).unwrap_or_else(|why| panic!("{why}"));
        let views: BTreeSet<VisibleState> = states.iter().map(ModelState::seen).collect();
        let targets = targets(standbys, &[1, 2, 3]);
        for seen in &views {
            for action in &targets {
                let changes = converges(*seen, action).unwrap_or_else(|why| panic!("{why}"));
                assert!(changes <= 3, "{changes} changes from {seen:?} to {action:?}");
            }
        }
        assert!(states.len() > [4, 50, 1000][usize::from(standbys) - 1], "{}", states.len());
    }
}

#[test]
fn the_resolver_is_safe_with_five_members() {
    // Five members are tested with a fixed count; a count that changes is tested with four.
    for count in 1..=4 {
        let states = explore(4, &[count], next_change).unwrap_or_else(|why| panic!("{why}"));
        assert!(states.len() > 50_000, "{}", states.len());
    }
}

#[test]
fn the_search_finds_changes_in_the_wrong_order() {
    let faults: [(&str, ResolverFn); 5] = [
        ("names before the record", |now| match next_change(now) {
            Some(SyncChange::Record(voters)) if voters.names.len() < now.voters.names.len() => {
                let wanted = RequiredAcks::of(now.wanted.clone(), now.wanted.len());
                (wanted != now.wait).then_some(SyncChange::Names(wanted))
            }
            other => other,
        }),
        ("the record before the names", |now| match next_change(now) {
            Some(SyncChange::Names(_)) if !now.wanted.is_empty() && !now.any => {
                Some(SyncChange::Record(SyncVoters { quorum: 0, names: now.wanted.clone() }))
            }
            other => other,
        }),
        ("a list counts before it is in force", |now| {
            next_change(&SyncSituation { settled: true, confirmed: now.wanted.clone(), ..now.clone() })
        }),
        ("no standby has to be confirmed", |now| {
            next_change(&SyncSituation { confirmed: now.wanted.clone(), ..now.clone() })
        }),
        ("a quorum that is one too small", |now| match next_change(now) {
            Some(SyncChange::Record(voters)) if voters.quorum > 0 => {
                Some(SyncChange::Record(SyncVoters { quorum: voters.quorum - 1, ..voters }))
            }
            other => other,
        }),
    ];
    for (what, rule) in faults {
        assert!(explore(2, &[1], rule).is_err(), "{what} goes unnoticed");
    }
}

#[test]
fn a_foreign_standby_list_confirms_no_standby() {
    let names = NameSet::from([1]);
    let now = SyncSituation {
        voters: SyncVoters { quorum: 0, names: names.clone() },
        wait: RequiredAcks::Foreign,
        settled: true,
        confirmed: names.clone(),
        wanted: names,
        count: 1,
        barred: NameSet::new(),
        any: false,
        strict: false,
    };
    assert_eq!(next_change(&now), Some(SyncChange::Record(SyncVoters::empty())));
}

#[test]
fn the_last_synchronous_standby_stays_a_candidate_in_strict_mode() {
    let names = NameSet::from([1]);
    let gone = SyncSituation {
        voters: SyncVoters { quorum: 0, names: names.clone() },
        wait: RequiredAcks::of(names.clone(), 1),
        settled: true,
        confirmed: NameSet::new(),
        wanted: NameSet::new(),
        count: 1,
        barred: NameSet::new(),
        any: false,
        strict: true,
    };
    assert_eq!(next_change(&gone), None);
    let barred = SyncSituation { barred: names, ..gone };
    assert_eq!(next_change(&barred), Some(SyncChange::Names(RequiredAcks::Forever)));
    // Outside strict mode commits continue, and then only the leader certainly has them.
    let lenient = SyncSituation { strict: false, ..barred };
    assert_eq!(next_change(&lenient), Some(SyncChange::Record(SyncVoters::empty())));
    let after = SyncSituation { voters: SyncVoters::empty(), ..lenient };
    assert_eq!(next_change(&after), Some(SyncChange::Names(RequiredAcks::NoStandby)));
}
