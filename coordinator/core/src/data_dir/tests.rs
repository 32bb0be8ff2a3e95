//! Tests each piece of evidence for a move of a data directory, and the refusal if it is missing.

use alloc::string::ToString;
use alloc::vec;

use matriarch_config::NodeName;
use matriarch_dcs::{Epoch, Initialize, Lsn, Moment, SystemId, Timeline};

use super::*;
use crate::task::RemovalReason;

fn name(text: &str) -> NodeName {
    NodeName::new(text).expect("a good name")
}

fn seconds(count: u64) -> Moment {
    Moment(count * 1_000_000_000)
}

/// All proofs are valid: the operator asked for this node, and the leader answers.
fn in_order() -> Evidence {
    Evidence {
        now: seconds(100),
        directory: DataDirEvidence {
            at: seconds(100),
            path: "/srv/pg".into(),
            kind: PathKind::Directory,
            precious: false,
            identity_when_decided: Some((1, 2)),
            identity: Some((1, 2)),
            has_version: true,
            system_id: Some(SystemId(7)),
            unknown_names: vec![],
            quarantine_is_near: true,
        },
        usage: DataDirUsage { found_unused_at: Some(seconds(99)), pid_file_alive: false, locked_by_us: true },
        leadership: Some(LeaderEvidence {
            me: name("n1"),
            leader: name("n2"),
            at: seconds(98),
            first: Epoch(5),
            second: Some(Epoch(5)),
            cluster: Some(SystemId(7)),
            answer: Some(LeaderAnswer { at: seconds(99), system_id: SystemId(7), leads: true }),
        }),
        copy: Some(VerifiedCopy {
            system_id: SystemId(7),
            timeline: Timeline(3),
            leaders: vec![Timeline(1), Timeline(3), Timeline(4)],
            is_near: true,
        }),
        cluster_lock: Some(ClusterLockState {
            holder: "n1: a test".into(),
            is_ours: true,
            until: seconds(110),
        }),
        content: Some(standby()),
        room: Some(SpaceEvidence { at: seconds(100), free: 300, needed: 200, reserve: 100 }),
        registered: None,
        permission: RemovalSettings {
            removal_reason: RemovalReason::Reinitialize,
            after_failed_rewind: false,
            when_diverged: false,
            named: Some(name("n1")),
            our_marker: false,
            paused: false,
            protected: false,
            loss_agreed: false,
        },
    }
}

/// A standby in a synchronous cluster that has followed the leader's history.
fn standby() -> WalEvidence {
    WalEvidence {
        at: seconds(98),
        is_being_rewound: false,
        timeline: Timeline(4),
        end: Some(Lsn(900)),
        was_primary: false,
        began_as_leader: false,
        switches: vec![(Timeline(1), Lsn(300)), (Timeline(3), Lsn(500))],
        leaders: Some(LeaderTimelines {
            member: name("n2"),
            at: seconds(99),
            timeline: Timeline(4),
            switches: vec![(Timeline(1), Lsn(300)), (Timeline(3), Lsn(500))],
            written: Lsn(900),
        }),
        promise: CommitGuarantee::Synchronous { whole: Some(Timeline(3)) },
    }
}

/// A former primary of timeline 3, which the leader left at 500.
fn former(end: Option<u64>) -> WalEvidence {
    let switches = vec![(Timeline(1), Lsn(300))];
    WalEvidence { timeline: Timeline(3), end: end.map(Lsn), switches, was_primary: true, ..standby() }
}

fn with(change: impl FnOnce(&mut Evidence)) -> Evidence {
    let mut evidence = in_order();
    change(&mut evidence);
    evidence
}

fn lead(change: impl FnOnce(&mut LeaderEvidence)) -> Evidence {
    with(|evidence| change(evidence.leadership.as_mut().expect("there")))
}

fn answer(change: impl FnOnce(&mut LeaderAnswer)) -> Evidence {
    lead(|found| change(found.answer.as_mut().expect("there")))
}

fn copy(change: impl FnOnce(&mut VerifiedCopy)) -> Evidence {
    with(|evidence| change(evidence.copy.as_mut().expect("there")))
}

#[test]
fn the_directory_may_move_if_all_checks_pass() {
    assert_eq!(check_removal(&in_order()), Ok(()));
}

/// If one proof is missing, the directory stays.
#[test]
fn the_directory_stays_if_one_check_fails() {
    let automatic = |removal_reason| with(move |e| e.permission.removal_reason = removal_reason);
    let cases = [
        (with(|e| e.directory.kind = PathKind::Relative), RemovalRefusal::RelativePath),
        (with(|e| e.directory.kind = PathKind::Link), RemovalRefusal::Link),
        (with(|e| e.directory.kind = PathKind::Other), RemovalRefusal::NoDirectory),
        (with(|e| e.directory.precious = true), RemovalRefusal::SystemDirectory),
        (with(|e| e.directory.identity = Some((1, 3))), RemovalRefusal::Exchanged),
        (with(|e| e.directory.identity = None), RemovalRefusal::Exchanged),
        (with(|e| e.directory.identity_when_decided = None), RemovalRefusal::Exchanged),
        (with(|e| e.directory.has_version = false), RemovalRefusal::NotPostgres),
        (with(|e| e.directory.system_id = None), RemovalRefusal::UnreadableControl),
        (
            with(|e| e.directory.unknown_names = vec!["photos".into()]),
            RemovalRefusal::UnknownFiles("photos".into()),
        ),
        (with(|e| e.directory.quarantine_is_near = false), RemovalRefusal::QuarantineElsewhere),
        (with(|e| e.directory.at = seconds(60)), RemovalRefusal::Stale("the check of the directory")),
        (with(|e| e.usage.found_unused_at = None), RemovalRefusal::InUse),
        (
            with(|e| e.usage.found_unused_at = Some(seconds(60))),
            RemovalRefusal::Stale("the proof that Postgres has stopped"),
        ),
        (with(|e| e.usage.pid_file_alive = true), RemovalRefusal::PidFileAlive),
        (with(|e| e.usage.locked_by_us = false), RemovalRefusal::LockedByOthers),
        (with(|e| e.permission.protected = true), RemovalRefusal::Protected),
        (with(|e| e.permission.named = Some(name("n3"))), RemovalRefusal::NotNamed),
        (with(|e| e.permission.named = None), RemovalRefusal::NotNamed),
        (
            automatic(RemovalReason::FailedRewind),
            RemovalRefusal::Setting("remove_data_directory_on_rewind_failure"),
        ),
        (
            automatic(RemovalReason::Diverged),
            RemovalRefusal::Setting("remove_data_directory_on_diverged_timelines"),
        ),
        (automatic(RemovalReason::UnfinishedBootstrap), RemovalRefusal::NoMarker),
        (lead(|l| l.leader = name("n1")), RemovalRefusal::IamLeader),
        (lead(|l| l.at = seconds(60)), RemovalRefusal::Stale("the check of the leader")),
        (lead(|l| l.answer = None), RemovalRefusal::LeaderSilent(name("n2"))),
        (lead(|l| l.second = Some(Epoch(6))), RemovalRefusal::LeaderChanged),
        (lead(|l| l.second = None), RemovalRefusal::LeaderChanged),
        (lead(|l| l.cluster = Some(SystemId(8))), RemovalRefusal::OtherCluster(name("n2"))),
        (lead(|l| l.cluster = None), RemovalRefusal::OtherCluster(name("n2"))),
        (answer(|a| a.leads = false), RemovalRefusal::LeaderReadOnly(name("n2"))),
        (answer(|a| a.system_id = SystemId(8)), RemovalRefusal::OtherCluster(name("n2"))),
        (answer(|a| a.at = seconds(60)), RemovalRefusal::Stale("the leader's answer")),
        (with(|e| e.directory.system_id = Some(SystemId(8))), RemovalRefusal::OtherCluster(name("n2"))),
        (copy(|c| c.is_near = false), RemovalRefusal::CopyElsewhere),
        (copy(|c| c.system_id = SystemId(8)), RemovalRefusal::ForeignCopy),
        (copy(|c| c.timeline = Timeline(2)), RemovalRefusal::CopyOfAnotherHistory(Timeline(2))),
        (copy(|c| c.leaders.clear()), RemovalRefusal::CopyOfAnotherHistory(Timeline(3))),
        // A time in the future means that a clock is wrong.
        (answer(|a| a.at = seconds(200)), RemovalRefusal::Stale("the leader's answer")),
    ];
    for (evidence, refusal) in cases {
        assert_eq!(check_removal(&evidence), Err(refusal.clone()), "{refusal}");
        assert!(refusal.to_string().starts_with("the data directory stays where it is: "));
        assert!(!refusal.advice().is_empty());
    }
}

fn content(change: impl FnOnce(&mut WalEvidence)) -> Evidence {
    with(|evidence| change(evidence.content.as_mut().expect("there")))
}

fn holding(content: WalEvidence) -> Evidence {
    with(|evidence| evidence.content = Some(content))
}

/// The same for the proofs about the cluster, acknowledged commits and free space.
#[test]
fn the_directory_stays_without_lock_commit_guarantee_or_space() {
    let cluster_lock =
        |change: fn(&mut ClusterLockState)| with(|e| change(e.cluster_lock.as_mut().expect("there")));
    let room = |change: fn(&mut SpaceEvidence)| with(|e| change(e.room.as_mut().expect("there")));
    let leaders = |change: fn(&mut LeaderTimelines)| content(|c| change(c.leaders.as_mut().expect("there")));
    let other = ClusterLockState { holder: "n3: rewind".into(), is_ours: false, until: seconds(110) };
    let cases = [
        (with(|e| e.cluster_lock = None), RemovalRefusal::NoLock),
        (with(|e| e.cluster_lock = Some(other)), RemovalRefusal::LockOfAnother("n3: rewind".into())),
        (cluster_lock(|t| t.until = seconds(100)), RemovalRefusal::LockExpired),
        (with(|e| e.content = None), RemovalRefusal::HistoryUnknown),
        (content(|c| c.at = seconds(60)), RemovalRefusal::Stale("the check of its content")),
        (content(|c| c.leaders = None), RemovalRefusal::HistoryUnknown),
        (leaders(|l| l.member = name("n3")), RemovalRefusal::HistoryUnknown),
        (leaders(|l| l.at = seconds(60)), RemovalRefusal::Stale("the leader's history")),
        (
            content(|c| {
                *c =
                    WalEvidence { promise: CommitGuarantee::Synchronous { whole: None }, ..former(Some(501)) }
            }),
            RemovalRefusal::AtRisk { fork: Lsn(500), end: Some(Lsn(501)) },
        ),
        (with(|e| e.room = None), RemovalRefusal::SpaceUnknown),
        (room(|r| r.at = seconds(60)), RemovalRefusal::Stale("the check of the free space")),
        (room(|r| r.free = 299), RemovalRefusal::NoSpace { needed: 300, free: 299 }),
        (room(|r| r.needed = 201), RemovalRefusal::NoSpace { needed: 301, free: 300 }),
        (room(|r| r.reserve = u64::MAX), RemovalRefusal::NoSpace { needed: u64::MAX, free: 300 }),
    ];
    for (evidence, refusal) in cases {
        assert_eq!(check_removal(&evidence), Err(refusal.clone()), "{refusal}");
        assert!(refusal.to_string().starts_with("the data directory stays where it is: "));
        assert!(!refusal.advice().is_empty());
    }
}

/// Proof 5: what happens to WAL that only this directory has, depending on the synchronous mode and
/// on who has agreed.
#[test]
fn unreplicated_wal_is_removed_only_if_it_was_not_acknowledged() {
    let risk =
        |fork: u64, end: Option<u64>| Err(RemovalRefusal::AtRisk { fork: Lsn(fork), end: end.map(Lsn) });
    let since = |timeline: u32, content: WalEvidence| {
        let whole = Some(Timeline(timeline));
        check_removal(&holding(WalEvidence { promise: CommitGuarantee::Synchronous { whole }, ..content }))
    };
    // It ended where the leader left or before, so it has no WAL of its own.
    assert_eq!(since(9, former(Some(500))), Ok(()));
    assert_eq!(since(9, former(Some(400))), Ok(()));
    // After that position, the result depends on the failovers since.
    assert_eq!(since(3, former(Some(501))), Ok(()));
    assert_eq!(since(3, former(None)), Ok(()));
    assert_eq!(since(4, former(Some(501))), risk(500, Some(501)));
    assert_eq!(since(4, former(None)), risk(500, None));
    // Additional WAL counts the same on a standby and on a primary.
    let ahead = WalEvidence { was_primary: false, ..former(Some(501)) };
    assert_eq!(since(3, ahead.clone()), Ok(()));
    assert_eq!(since(4, ahead), risk(500, Some(501)));
    // The leader was never on this timeline, so its primary may have acknowledged commits there.
    let own = WalEvidence {
        timeline: Timeline(5),
        end: Some(Lsn(700)),
        switches: vec![(Timeline(1), Lsn(300)), (Timeline(3), Lsn(600))],
        ..former(None)
    };
    assert!(matches!(since(1, own.clone()), Err(RemovalRefusal::AtRisk { .. })));
    // As the leader, it has acknowledged only what the next leader had.
    let led = WalEvidence { began_as_leader: true, ..own };
    assert_eq!(since(3, led.clone()), Ok(()));
    assert_eq!(since(4, led), risk(500, Some(700)));
    // A timeline with the same number from another server, and WAL past the leader's end.
    let twin = WalEvidence { switches: vec![(Timeline(1), Lsn(300)), (Timeline(3), Lsn(450))], ..standby() };
    assert!(matches!(since(1, twin), Err(RemovalRefusal::AtRisk { .. })));
    assert_eq!(since(1, WalEvidence { end: Some(Lsn(901)), ..standby() }), risk(900, Some(901)));
    assert_eq!(since(1, WalEvidence { end: None, ..standby() }), Ok(()));
    // In asynchronous mode, no commit is promised to be on another server.
    let alone = WalEvidence { promise: CommitGuarantee::Asynchronous, ..former(Some(501)) };
    assert_eq!(check_removal(&holding(alone)), Ok(()));
    let restored = WalEvidence { promise: CommitGuarantee::LeftByRestore, ..former(Some(501)) };
    assert_eq!(check_removal(&holding(restored)), Ok(()));
    // A rewind has begun: the WAL was checked and copied before.
    let half = WalEvidence {
        is_being_rewound: true,
        promise: CommitGuarantee::Synchronous { whole: None },
        ..former(None)
    };
    assert_eq!(check_removal(&holding(half)), Ok(()));
    let mut agreed =
        holding(WalEvidence { promise: CommitGuarantee::Synchronous { whole: None }, ..former(Some(501)) });
    assert!(check_removal(&agreed).is_err());
    agreed.permission.loss_agreed = true;
    assert_eq!(check_removal(&agreed), Ok(()));
}

/// An approval to lose WAL is valid only for the action that was shown.
#[test]
fn an_agreed_loss_counts_for_a_reinitialisation_by_name_alone() {
    let mut agreed =
        holding(WalEvidence { promise: CommitGuarantee::Synchronous { whole: None }, ..former(Some(501)) });
    agreed.permission.loss_agreed = true;
    assert_eq!(check_removal(&agreed), Ok(()));
    let risk = Err(RemovalRefusal::AtRisk { fork: Lsn(500), end: Some(Lsn(501)) });
    (agreed.permission.after_failed_rewind, agreed.permission.when_diverged) = (true, true);
    for removal_reason in [RemovalReason::FailedRewind, RemovalReason::Diverged] {
        agreed.permission.removal_reason = removal_reason;
        assert_eq!(check_removal(&agreed), risk, "{removal_reason:?}");
        assert_eq!(check_repair(&agreed), risk, "{removal_reason:?}");
    }
    agreed.permission.removal_reason = RemovalReason::Reinitialize;
    agreed.permission.named = Some(name("n3"));
    assert_eq!(check_removal(&agreed), Err(RemovalRefusal::NotNamed));
}

/// A repair that overwrites WAL needs the same proofs about commits, leader and lock.
#[test]
fn a_rewind_needs_the_same_checks_for_overwritten_data() {
    assert_eq!(check_repair(&holding(former(Some(501)))), Ok(()));
    let lost = WalEvidence { promise: CommitGuarantee::Synchronous { whole: None }, ..former(Some(501)) };
    assert!(matches!(check_repair(&holding(lost)), Err(RemovalRefusal::AtRisk { .. })));
    assert_eq!(check_repair(&with(|e| e.cluster_lock = None)), Err(RemovalRefusal::NoLock));
    assert_eq!(check_repair(&with(|e| e.leadership = None)), Err(RemovalRefusal::LeaderUnknown));
}

/// Without a leader, only a marked unfinished bootstrap may be moved.
#[test]
fn without_a_leader_only_a_bootstrap_of_our_own_goes() {
    let mut evidence = in_order();
    (evidence.leadership, evidence.copy) = (None, None);
    assert_eq!(check_removal(&evidence), Err(RemovalRefusal::NotNamed));
    evidence.permission.removal_reason = RemovalReason::Diverged;
    evidence.permission.when_diverged = true;
    assert_eq!(check_removal(&evidence), Err(RemovalRefusal::LeaderUnknown));
    evidence.permission.removal_reason = RemovalReason::UnfinishedBootstrap;
    assert_eq!(check_removal(&evidence), Err(RemovalRefusal::NoMarker));
    evidence.permission.our_marker = true;
    evidence.directory.has_version = false;
    evidence.directory.system_id = None;
    (evidence.cluster_lock, evidence.content, evidence.room) = (None, None, None);
    assert_eq!(check_removal(&evidence), Err(RemovalRefusal::StoreSilent));
    let knows = |initialize| Some(RegisteredCluster { at: seconds(99), initialize });
    evidence.registered = knows(Initialize::Invalid);
    assert_eq!(check_removal(&evidence), Err(RemovalRefusal::StoreSilent));
    // The system identifier cannot be read, and the cluster exists.
    evidence.registered = knows(Initialize::Done(SystemId(7)));
    assert_eq!(check_removal(&evidence), Err(RemovalRefusal::KnownToTheStore));
    evidence.directory.system_id = Some(SystemId(7));
    assert_eq!(check_removal(&evidence), Err(RemovalRefusal::KnownToTheStore));
    evidence.directory.system_id = Some(SystemId(8));
    assert_eq!(check_removal(&evidence), Ok(()));
    let beside_leader = Evidence { leadership: in_order().leadership, ..evidence.clone() };
    assert_eq!(check_removal(&beside_leader), Ok(()), "another member has created the cluster");
    evidence.registered = Some(RegisteredCluster { at: seconds(60), initialize: Initialize::Absent });
    assert_eq!(check_removal(&evidence), Err(RemovalRefusal::Stale("the check of the store")));
    evidence.registered = knows(Initialize::Absent);
    assert_eq!(check_removal(&evidence), Ok(()));
    // A copy cannot replace the directory while there is no leader.
    evidence.copy = in_order().copy;
    assert_eq!(check_removal(&evidence), Err(RemovalRefusal::LeaderUnknown));
    evidence.copy = None;
    evidence.directory.unknown_names = vec!["photos".into()];
    assert_eq!(check_removal(&evidence), Err(RemovalRefusal::UnknownFiles("photos".into())));
}

/// Pause stops automatic actions, but not a request that names the node.
#[test]
fn pause_stops_automatic_removals_only() {
    let mut evidence = in_order();
    evidence.permission.paused = true;
    assert_eq!(check_removal(&evidence), Ok(()));
    evidence.permission.removal_reason = RemovalReason::FailedRewind;
    evidence.permission.after_failed_rewind = true;
    assert_eq!(check_removal(&evidence), Err(RemovalRefusal::Paused));
    evidence.permission.paused = false;
    assert_eq!(check_removal(&evidence), Ok(()));
}

/// Only the leader can restore the cluster to another time. Its directory may have commits that no
/// other member has, because it is kept.
#[test]
fn only_the_leader_restores_the_cluster() {
    let mut evidence = in_order();
    evidence.permission.removal_reason = RemovalReason::PointInTime;
    (evidence.copy, evidence.content) = (None, None);
    assert_eq!(check_removal(&evidence), Err(RemovalRefusal::LeaderChanged));
    evidence.leadership.as_mut().expect("a leader").leader = name("n1");
    assert_eq!(check_removal(&evidence), Ok(()));
    // After a long shutdown only the store can be asked again.
    let with_leader = |change: fn(&mut LeaderEvidence)| {
        let mut evidence = evidence.clone();
        change(evidence.leadership.as_mut().expect("a leader"));
        check_removal(&evidence)
    };
    assert_eq!(with_leader(|l| l.answer.as_mut().expect("an answer").at = seconds(0)), Ok(()));
    assert_eq!(with_leader(|l| l.at = seconds(0)), Err(RemovalRefusal::Stale("the check of the leader")));
    assert_eq!(with_leader(|l| l.second = Some(Epoch(6))), Err(RemovalRefusal::LeaderChanged));
    evidence.cluster_lock = None;
    assert_eq!(check_removal(&evidence), Err(RemovalRefusal::NoLock));
}
