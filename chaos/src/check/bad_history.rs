//! A correct history of one failover from n1 to n2 under writes. The tests of the invariants damage it.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::history::{
    FaultRecord, FinalState, ObservedDataDir, Period, RoundRecord, RunHistory, TimelinesOnDisk,
};
use crate::commands::OperatorCommand;
use crate::fault::FaultTarget;
use crate::scenarios;
use crate::scenarios::random::Round;
use crate::scenarios::schedule::{Schedule, StoreKind};
use crate::workload::history::{
    AttemptOutcome, Balance, ClientHistory, CompareAndSet, Insert, ListStep, ListTransaction, RowsRead, Span,
};

const SECOND: u64 = 1_000_000;

/// A history that keeps every invariant.
#[must_use]
pub fn valid_history() -> RunHistory {
    let all = scenarios::all();
    let scenario = all.iter().find(|scenario| scenario.name == "host-killed");
    let schedule = Schedule::of(scenario.unwrap_or(&all[0]), 1, StoreKind::Etcd);
    let fault = FaultRecord {
        fault: "host-dies on leader".into(),
        node: Some(0),
        from: 4 * SECOND,
        to: 14 * SECOND,
        words: "the host of n1 is dead".into(),
        took: true,
    };
    let stretch = |what: &str, from, to| Period { what: what.into(), from: from * SECOND, to: to * SECOND };
    let directory = |node| ObservedDataDir {
        node,
        inode: 10 + u64::from(node),
        from: 0,
        to: 30 * SECOND,
        served: true,
        major: Some(15),
    };
    RunHistory {
        schedule,
        began: "2026-11-30 00:00:00 UTC".into(),
        hosts: "planted".into(),
        machine: "none".into(),
        length: 30 * SECOND,
        happenings: vec![fault],
        roles: BTreeMap::from([
            (0, vec![stretch("primary", 0, 4), stretch("silent", 4, 14), stretch("replica", 14, 30)]),
            (1, vec![stretch("replica", 0, 10), stretch("primary", 10, 30)]),
        ]),
        lease: vec![stretch("n1", 0, 9), stretch("no leader", 9, 10), stretch("n2", 10, 30)],
        directories: (0..3).map(directory).collect(),
        tickets: Vec::new(),
        journal: journal(),
        end: end(),
        ..RunHistory::default()
    }
}

/// The same as one round of `edit-config` without a fault.
#[must_use]
pub fn with_a_quiet_round() -> RunHistory {
    let mut history = valid_history();
    let (command, typed_on) = (Some(OperatorCommand::EditConfig), FaultTarget::Leader);
    history.schedule.rounds.push(Round {
        command,
        typed_on,
        ctrl_c_ms: None,
        faults: Vec::new(),
        is_lasting: false,
    });
    history.rounds.push(RoundRecord { number: 1, to: history.length, ..RoundRecord::default() });
    history
}

/// A transaction on n1 that begins at `ms`, and is acknowledged 10 ms later.
#[must_use]
pub fn transaction(ms: u64, steps: Vec<ListStep>) -> ListTransaction {
    let when = Span { from: ms * 1000, to: (ms + 10) * 1000 };
    ListTransaction { node: Some(0), when, outcome: AttemptOutcome::Ok, was_cancelled: false, steps }
}

/// Forty rows written on n1 and timeline 1, then forty on n2 and timeline 2, 0.1 s apart.
fn journal() -> ClientHistory {
    let insert = |id: i64| {
        let second = id > 40;
        let from = id.unsigned_abs() * SECOND / 10 + if second { 6 * SECOND } else { 0 };
        Insert {
            id,
            client: 0,
            node: Some(u8::from(second)),
            when: Span { from, to: from + 2_000 },
            outcome: AttemptOutcome::Ok,
            timeline: 1 + u32::from(second),
            lsn: 0x100_0000 + id.unsigned_abs() * 200,
        }
    };
    let change = |old: i64, new: i64| CompareAndSet {
        row: 0,
        old,
        new,
        node: Some(0),
        when: Span { from: 10, to: 20 },
        outcome: AttemptOutcome::Ok,
    };
    ClientHistory {
        inserts: (1..=80).map(insert).collect(),
        changes: vec![change(0, 1), change(1, 2), change(2, 3)],
        transfers: [10, 1, 1],
        balances: vec![Balance { node: 0, at: SECOND, sum: 800, least: 90 }],
        looks: vec![RowsRead {
            node: 1,
            session: 1,
            at: SECOND,
            seen: vec![1, 2],
            recovery: true,
            lsn: 5_000,
        }],
        lists: vec![
            transaction(0, vec![ListStep::Append(1, 1)]),
            transaction(100, vec![ListStep::Read(1, vec![1]), ListStep::Append(1, 2)]),
            transaction(200, vec![ListStep::Read(1, vec![1, 2])]),
        ],
        last_read: Some(transaction(29_000, vec![ListStep::Read(1, vec![1, 2])])),
        discarded: Vec::new(),
    }
}

fn end() -> FinalState {
    let timelines = |node| TimelinesOnDisk {
        node,
        files: BTreeMap::from([(2, vec![(1, 0x300_0000)])]),
        segments: BTreeMap::from([("000000010000000000000002".to_owned(), "same".to_owned())]),
        system: "7000".into(),
    };
    FinalState {
        leader: Some(1),
        converged_ms: Some(4_000),
        complaint: None,
        present: (1..=80).collect::<BTreeSet<i64>>(),
        registers: BTreeMap::from([(0, 3)]),
        money: Some(800),
        differing: Vec::new(),
        timelines: (0..3).map(timelines).collect(),
        forks: BTreeMap::from([(2, 0x300_0000)]),
    }
}
