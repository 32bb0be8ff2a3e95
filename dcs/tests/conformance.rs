//! Tests that every store must pass: the in-memory store, a real etcd and the embedded store. To
//! test a new store, add one test at the end of this file.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::store_fixture::{BackendKind, Follower, StoreFixture, name, renew, until, view, won, written};
use matriarch_dcs::{
    AcquireResult, AdoptResult, Epoch, Failover, GuardedWrite, HistoryRow, Initialize, Leader, Lsn, Member,
    MemberWal, MemoryStore, Moment, RecordKey, RenewError, RequestFault, RequestKind, Revision, StatusRecord,
    StoreError, StoreFlaw, SyncState, SystemId, Timeline, TimelineClaim, WatchFault, WatchedView,
};
use serde_json::{Value, json};
use tokio::task::JoinSet;

const TTL: Duration = Duration::from_secs(10);

fn member(state: &str) -> Member {
    Member {
        conn_url: Some("postgres://127.0.0.1:5432/postgres".to_owned()),
        api_url: Some("http://127.0.0.1:8008/patroni".to_owned()),
        state: state.into(),
        role: "replica".into(),
        version: Some("4.1.5".to_owned()),
        ..Member::default()
    }
}

/// P004: if several nodes try to acquire the leader key at once, exactly one wins, and all see the
/// same winner.
async fn one_of_many_wins(fixture: StoreFixture) {
    let mut racers = JoinSet::new();
    for racer in 0..8 {
        let dcs = fixture.node().await;
        racers.spawn(async move {
            let me = name(&format!("n{racer}"));
            let session = dcs.open_session(TTL).await.unwrap();
            let claim =
                TimelineClaim { after: dcs.load().await.unwrap().claim.revision, ..TimelineClaim::default() };
            match dcs.acquire(&me, &session, claim).await.unwrap() {
                AcquireResult::Won(..) => (true, me),
                AcquireResult::HeldBy(holder) => (false, holder),
                AcquireResult::Late => panic!("there was no leader before"),
            }
        });
    }
    let results = racers.join_all().await;
    let winners: Vec<_> = results.iter().filter(|(won, _)| *won).collect();
    assert_eq!(winners.len(), 1, "{results:?}");
    let winner = winners[0].1.clone();
    assert!(results.iter().all(|(_, holder)| *holder == winner), "{results:?}");
    assert_eq!(fixture.node().await.load().await.unwrap().leader.unwrap().name, winner);
}

/// The key of a leader with a valid lease is removed only if it and the sync record are as they were
/// seen. The old leader can then change neither of them, and the next one has a higher epoch.
async fn a_leader_is_removed_as_it_was_seen(fixture: StoreFixture) {
    let (old, next, me, you) = (fixture.node().await, fixture.node().await, name("n1"), name("n2"));
    let session = old.open_session(TTL).await.unwrap();
    let leadership = won(&old, &me, &session).await;
    let record = |standby: &str| SyncState {
        leader: Some("n1".to_owned()),
        standbys: [standby.to_owned()].into(),
        ..SyncState::default()
    };
    let GuardedWrite::Written(first) = old.write_sync(&record("n2"), None).await.unwrap() else {
        panic!("new")
    };
    let before = next.load().await.unwrap();
    let (key, seen) = (before.leader.unwrap(), before.sync.unwrap());
    let changed = old.write_sync(&record("n3"), Some(first)).await.unwrap();
    let GuardedWrite::Written(second) = changed else { panic!("no other node writes") };
    assert!(!next.remove_leader(&key, Some(&seen), None).await.unwrap(), "the sync record has changed");
    let now = next.load().await.unwrap().sync.unwrap();
    let other = Leader { revision: Revision(key.revision.0 - 1), ..key.clone() };
    assert!(!next.remove_leader(&other, Some(&now), None).await.unwrap(), "another leader key");
    assert!(!next.remove_leader(&other, None, None).await.unwrap(), "the key was written again");
    assert!(!next.remove_leader(&key, Some(&now), Some(first)).await.unwrap(), "other settings");
    assert!(next.remove_leader(&key, Some(&now), None).await.unwrap());
    let after = next.load().await.unwrap();
    assert_eq!((after.leader, after.sync.unwrap().value), (None, now.value));
    let late = old.write_sync(&record("n2"), Some(second)).await.unwrap();
    assert!(matches!(late, GuardedWrite::Refused(_)), "the old leader wrote the sync record again");
    let others = next.open_session(TTL).await.unwrap();
    assert!(won(&next, &you, &others).await.epoch() > leadership.epoch());
    assert!(matches!(old.prove(&leadership).await, Err(RenewError::Lost { .. })));
}

/// F05: a node whose view is older than the last claim cannot become leader. It could choose a
/// timeline number that is already used.
async fn a_late_view_takes_no_lead(fixture: StoreFixture) {
    let (dcs, me) = (fixture.node().await, name("n1"));
    let session = dcs.open_session(TTL).await.unwrap();
    let seen = dcs.load().await.unwrap().claim.revision;
    let claim = |after, timeline| TimelineClaim { after, timeline: Timeline(timeline) };
    let AcquireResult::Won(first, _) = dcs.acquire(&me, &session, claim(seen, 2)).await.unwrap() else {
        panic!("there was no leader before")
    };
    assert!(dcs.release(first).await.unwrap());
    let (other, you) = (fixture.node().await, name("n2"));
    let others = other.open_session(TTL).await.unwrap();
    assert!(matches!(other.acquire(&you, &others, claim(seen, 2)).await.unwrap(), AcquireResult::Late));
    let view = other.load().await.unwrap();
    assert_eq!((view.leader, view.claim.timeline), (None, Timeline(2)));
    let again = other.acquire(&you, &others, claim(view.claim.revision, 3)).await.unwrap();
    let AcquireResult::Won(second, _) = again else { panic!("there was no leader since") };
    assert_eq!(other.load().await.unwrap().claim.timeline, Timeline(3));
    // The leader claims a second timeline. Its epoch does not change.
    let (epoch, after) = (second.epoch(), other.load().await.unwrap().claim.revision);
    assert!(!other.claim(&second, claim(view.claim.revision, 4)).await.unwrap());
    assert!(other.claim(&second, claim(after, 4)).await.unwrap());
    let view = other.load().await.unwrap();
    assert_eq!((view.claim.timeline, view.epoch, view.epoch()), (Timeline(4), Some(epoch), epoch));
    // After the leader key is deleted, the old leader cannot claim a timeline.
    fixture.delete(&RecordKey::Leader).await;
    assert!(!other.claim(&second, claim(view.claim.revision, 5)).await.unwrap());
    assert_eq!(other.load().await.unwrap().claim.timeline, Timeline(4));
}

/// P003, P005: the leader key contains the node's name and is bound to its lease. A renewal writes
/// nothing.
async fn renewing_writes_nothing(fixture: StoreFixture) {
    let (dcs, me) = (fixture.node().await, name("n1"));
    let session = dcs.open_session(TTL).await.unwrap();
    let leadership = won(&dcs, &me, &session).await;
    let before = dcs.load().await.unwrap();
    let leader = before.leader.clone().unwrap();
    assert_eq!(
        (leader.lease, leader.epoch, leader.revision),
        (session.lease(), leadership.epoch(), leadership.revision())
    );
    for _ in 0..3 {
        let asked = Moment::now();
        let sent = renew(&dcs, &session, &leadership).await;
        assert!(asked <= sent && sent <= Moment::now());
        assert_eq!(session.renewed(), sent);
    }
    assert_eq!(dcs.load().await.unwrap().leader, before.leader);
}

/// F77, P009: revoking a lease deletes its leader key and member key. The leader learns it at the
/// next renewal.
async fn a_revoked_lease_ends_the_epoch(fixture: StoreFixture) {
    let (dcs, me) = (fixture.node().await, name("n1"));
    let session = dcs.open_session(TTL).await.unwrap();
    written(|| async { dcs.write_member(&me, &member("running"), &session).await }).await;
    let leadership = won(&dcs, &me, &session).await;
    fixture.revoke(&session).await;
    let end = Moment::now() + TTL * 3;
    let renewed = loop {
        match dcs.renew(&session, &leadership).await {
            // Too busy to answer in time.
            Err(RenewError::Store(_)) if Moment::now() < end => {}
            told => break told,
        }
    };
    assert!(matches!(renewed, Err(RenewError::LeaseGone)), "{renewed:?}");
    assert!(matches!(dcs.prove(&leadership).await, Err(RenewError::Lost { holder: None })));
    let view = dcs.load().await.unwrap();
    assert!(view.leader.is_none() && view.members.is_empty());
    let refused = dcs.write_member(&me, &member("running"), &session).await;
    assert_eq!(refused, Err(StoreError::LeaseGone));
    let claim = TimelineClaim { after: view.claim.revision, ..TimelineClaim::default() };
    assert_eq!(dcs.acquire(&me, &session, claim).await.unwrap_err(), StoreError::LeaseGone);
}

/// F78: the leader key is deleted while the lease is valid. The keepalive succeeds, but `prove`
/// must fail.
async fn a_deleted_key_ends_the_epoch(fixture: StoreFixture) {
    let (dcs, me) = (fixture.node().await, name("n1"));
    let session = dcs.open_session(TTL).await.unwrap();
    let leadership = won(&dcs, &me, &session).await;
    dcs.prove(&leadership).await.unwrap();
    fixture.delete(&RecordKey::Leader).await;
    dcs.renew_session(&session).await.unwrap();
    assert!(matches!(dcs.prove(&leadership).await, Err(RenewError::Lost { holder: None })));
    assert!(matches!(dcs.renew(&session, &leadership).await, Err(RenewError::Lost { .. })));
    // If the same node writes the key again under the same lease, a new epoch begins.
    let again = won(&dcs, &me, &session).await;
    assert!(again.epoch() > leadership.epoch());
    let lost = dcs.prove(&leadership).await;
    assert!(matches!(lost, Err(RenewError::Lost { holder: Some(holder) }) if holder == me));
    dcs.prove(&again).await.unwrap();
}

/// F79: another client overwrites the leader key. Leadership depends on the key's lease, so even
/// our own name in the key is no proof.
async fn an_overwritten_key_ends_the_epoch(fixture: StoreFixture) {
    let (dcs, me) = (fixture.node().await, name("n1"));
    let session = dcs.open_session(TTL).await.unwrap();
    let leadership = won(&dcs, &me, &session).await;
    for garbage in ["n2", "n1", "", "a/b\u{7}"] {
        fixture.put(&RecordKey::Leader, garbage).await;
        let lost = dcs.prove(&leadership).await;
        assert!(matches!(lost, Err(RenewError::Lost { holder: Some(_) })), "{garbage:?}: {lost:?}");
        assert!(
            matches!(
                dcs.acquire(&me, &session, TimelineClaim::default()).await.unwrap(),
                AcquireResult::HeldBy(_)
            ),
            "{garbage:?}"
        );
        let leader = dcs.load().await.unwrap().leader.unwrap();
        assert_eq!((leader.epoch, leader.lease), (leadership.epoch(), 0));
    }
}

/// P007: a node can release only a leader key that it still holds.
async fn release_is_guarded(fixture: StoreFixture) {
    let (dcs, me) = (fixture.node().await, name("n1"));
    let session = dcs.open_session(TTL).await.unwrap();
    let leadership = won(&dcs, &me, &session).await;
    fixture.put(&RecordKey::Leader, "n2").await;
    assert!(!dcs.release(leadership).await.unwrap());
    assert_eq!(dcs.load().await.unwrap().leader.unwrap().name, name("n2"));

    fixture.delete(&RecordKey::Leader).await;
    let leadership = won(&dcs, &me, &session).await;
    fixture.put(&RecordKey::Leader, "n2").await;
    let status = StatusRecord { optime: Some(Lsn(77)), ..StatusRecord::default() };
    assert!(!dcs.write_status_and_release(&status, leadership).await.unwrap());
    let seen = dcs.load().await.unwrap();
    assert_eq!((seen.leader.unwrap().name, seen.status.optime), (name("n2"), None));

    // An old leadership of this node cannot release the key of its newer one.
    fixture.delete(&RecordKey::Leader).await;
    let first = won(&dcs, &me, &session).await;
    fixture.delete(&RecordKey::Leader).await;
    let second = won(&dcs, &me, &session).await;
    assert!(!dcs.release(first).await.unwrap());
    dcs.prove(&second).await.unwrap();
    assert!(dcs.write_status_and_release(&status, second).await.unwrap());
    let seen = dcs.load().await.unwrap();
    assert_eq!((seen.leader, seen.status.optime), (None, Some(Lsn(77))));
}

/// P009: without renewal, the leader key and the member key expire together, not before the ttl.
async fn expiry_removes_leader_and_member_together(fixture: StoreFixture) {
    let (dcs, me) = (fixture.node().await, name("n1"));
    let mut follower = Follower::new(&dcs);
    let ttl = Duration::from_secs(5);
    let session = dcs.open_session(ttl).await.unwrap();
    written(|| async { dcs.write_member(&me, &member("running"), &session).await }).await;
    let leadership = won(&dcs, &me, &session).await;
    follower.sees("the leader", |seen| view(seen, |view| view.leader_member().is_some())).await;
    let sent = renew(&dcs, &session, &leadership).await;
    let gone = follower.sees("the end", |seen| view(seen, |view| view.leader.is_none())).await;
    let after = Moment::now().since(sent);
    assert!(after >= ttl, "the lease ended after {after:?}");
    assert!(after < ttl * 3, "the lease ended after {after:?} only");
    assert!(gone.view.unwrap().members.is_empty());
}

/// P006, P045: after a restart, a node moves its leader key to its new session. Epoch and value
/// stay the same.
async fn the_key_moves_to_a_new_session(fixture: StoreFixture) {
    let (dcs, me) = (fixture.node().await, name("n1"));
    let old = dcs.open_session(TTL).await.unwrap();
    let first = won(&dcs, &me, &old).await;
    // The daemon restarts: it has a new connection and a new lease with another ttl.
    let dcs = fixture.node().await;
    let new = dcs.open_session(Duration::from_secs(14)).await.unwrap();
    assert_eq!(new.ttl(), Duration::from_secs(14));
    assert!(!first.is_under(&new));
    assert!(
        matches!(dcs.acquire(&me, &new, TimelineClaim::default()).await.unwrap(), AcquireResult::HeldBy(holder) if holder == me)
    );
    let AdoptResult::Won(second, _) = dcs.adopt(&me, &new).await.unwrap() else { panic!("not adopted") };
    assert_eq!(second.epoch(), first.epoch());
    assert!(second.is_under(&new));
    assert!(matches!(dcs.prove(&first).await, Err(RenewError::Lost { .. })));
    dcs.close_session(old).await.unwrap();
    dcs.prove(&second).await.unwrap();
    // Adopting a key that this session already holds changes nothing.
    let AdoptResult::Won(third, _) = dcs.adopt(&me, &new).await.unwrap() else { panic!("not adopted") };
    assert_eq!(third.revision(), second.revision());

    let other = dcs.adopt(&name("n2"), &new).await.unwrap();
    assert!(matches!(other, AdoptResult::HeldBy(holder) if holder == me));
    dcs.release(third).await.unwrap();
    assert!(matches!(dcs.adopt(&me, &new).await.unwrap(), AdoptResult::Vacant));
}

/// F02: the reply to the winning transaction is lost. The client must find out that it won.
async fn a_lost_answer_is_resolved(fixture: StoreFixture) {
    let ((dcs, faults), me) = (fixture.faulty().await, name("n1"));
    let session = dcs.open_session(TTL).await.unwrap();
    faults.add_fault(RequestKind::Write, RequestFault::LoseReply);
    let leadership = won(&dcs, &me, &session).await;
    assert_eq!(faults.waiting(), 0);
    dcs.prove(&leadership).await.unwrap();

    // The result stays unknown if the next attempt does not reach the store.
    let lose_reply_then_store = || {
        faults.add_fault(RequestKind::Write, RequestFault::LoseReply);
        faults.add_fault(RequestKind::Write, RequestFault::Unreachable);
    };
    lose_reply_then_store();
    assert!(matches!(dcs.release(leadership).await, Err(StoreError::Unknown(_))));
    let claim = dcs.load().await.unwrap().claim;
    let claim = matriarch_dcs::TimelineClaim { after: claim.revision, timeline: claim.timeline };
    lose_reply_then_store();
    assert!(matches!(dcs.acquire(&me, &session, claim).await, Err(StoreError::Unknown(_))));
    let AdoptResult::Won(leadership, _) = dcs.adopt(&me, &session).await.unwrap() else { panic!("no key") };

    // If the request itself is lost, the client sends it again.
    faults.add_fault(RequestKind::Write, RequestFault::LoseReply);
    assert!(dcs.release(leadership).await.unwrap());
    faults.add_fault(RequestKind::Write, RequestFault::LoseRequest);
    let leadership = won(&dcs, &me, &session).await;

    // A node that did not win must not take the other node's key for its own.
    let (other, other_faults) = fixture.faulty().await;
    let other_session = other.open_session(TTL).await.unwrap();
    other_faults.add_fault(RequestKind::Write, RequestFault::LoseReply);
    let held = other.acquire(&name("n2"), &other_session, TimelineClaim::default()).await.unwrap();
    assert!(matches!(held, AcquireResult::HeldBy(holder) if holder == me));
    assert_eq!(other_faults.waiting(), 0);
    dcs.prove(&leadership).await.unwrap();

    // F24: the right to bootstrap is kept if the reply is lost. No other node can get it.
    faults.add_fault(RequestKind::Write, RequestFault::LoseReply);
    assert!(dcs.claim_initialize(&me).await.unwrap());
    assert!(!other.claim_initialize(&name("n2")).await.unwrap());
    assert_eq!(faults.waiting(), 0);
}

/// A failed renewal reports its cause: the store does not answer, or the leader key is lost.
async fn failures_of_a_renewal_are_told_apart(fixture: StoreFixture) {
    let ((dcs, faults), me) = (fixture.faulty().await, name("n1"));
    let session = dcs.open_session(TTL).await.unwrap();
    let leadership = won(&dcs, &me, &session).await;
    let renewed = session.renewed();
    for (on, fault) in [
        (RequestKind::Keep, RequestFault::Unreachable),
        (RequestKind::Prove, RequestFault::LoseReply),
        (RequestKind::Prove, RequestFault::Full),
    ] {
        faults.add_fault(on, fault);
        let failed = dcs.renew(&session, &leadership).await;
        assert!(matches!(failed, Err(RenewError::Store(_))), "{on:?} {fault:?}: {failed:?}");
        if on == RequestKind::Keep {
            assert_eq!(session.renewed(), renewed, "a keepalive that failed renews nothing");
        }
    }
    // F85: the store is full, but the lease still renews.
    faults.add_fault(RequestKind::Write, RequestFault::Full);
    assert_eq!(dcs.write_status(&StatusRecord::default()).await, Err(StoreError::NoSpace));
    renew(&dcs, &session, &leadership).await;
    assert_eq!(faults.waiting(), 0);
}

/// P019–P021: one node may bootstrap, the system identifier is never replaced, and a damaged key is
/// repaired.
async fn a_cluster_is_initialised_once(fixture: StoreFixture) {
    let dcs = fixture.node().await;
    let (a, b) = (name("a"), name("b"));
    let (first, second) = (SystemId(7_710_145_069_470_500_063), SystemId(7_710_145_069_470_500_064));
    assert_eq!(dcs.load().await.unwrap().initialize, Initialize::Absent);
    assert!(dcs.claim_initialize(&a).await.unwrap());
    assert!(!dcs.claim_initialize(&b).await.unwrap());
    assert!(dcs.claim_initialize(&a).await.unwrap(), "the claimant goes on after a restart");
    assert_eq!(dcs.load().await.unwrap().initialize, Initialize::Running);
    assert!(!dcs.delete_initialize(&b).await.unwrap());
    assert!(dcs.delete_initialize(&a).await.unwrap());
    assert!(dcs.claim_initialize(&b).await.unwrap());
    assert!(dcs.write_initialize(first).await.unwrap());
    assert!(dcs.write_initialize(first).await.unwrap());
    assert!(!dcs.write_initialize(second).await.unwrap());
    assert!(!dcs.delete_initialize(&b).await.unwrap());
    assert!(!dcs.claim_initialize(&b).await.unwrap());
    assert_eq!(dcs.load().await.unwrap().initialize, Initialize::Done(first));
    fixture.put(&RecordKey::Initialize, "x").await;
    assert_eq!(dcs.load().await.unwrap().initialize, Initialize::Invalid);
    assert!(dcs.write_initialize(first).await.unwrap());
    assert_eq!(dcs.load().await.unwrap().initialize, Initialize::Done(first));
    // An empty key was written by Patroni, so our nodes neither claim nor delete it.
    fixture.put(&RecordKey::Initialize, "").await;
    assert!(!dcs.claim_initialize(&a).await.unwrap());
    assert!(!dcs.delete_initialize(&a).await.unwrap());
}

/// Only one member at a time can hold the cluster-wide lock. It ends when the session of that member ends.
async fn one_member_holds_the_cluster_lock(fixture: StoreFixture) {
    let (one, other) = (fixture.node().await, fixture.node().await);
    let (mine, theirs) = (one.open_session(TTL).await.unwrap(), other.open_session(TTL).await.unwrap());
    assert_eq!(one.take_cluster_lock(&mine, "n1: rewind").await.unwrap(), None);
    assert_eq!(one.take_cluster_lock(&mine, "n1: rewind").await.unwrap(), None, "asking again is safe");
    let held = other.take_cluster_lock(&theirs, "n2: clone").await.unwrap();
    assert_eq!(held.as_deref(), Some("n1: rewind"));
    let mut ends = std::pin::pin!(other.wait_for_lock());
    assert!(tokio::time::timeout(Duration::from_millis(100), &mut ends).await.is_err(), "it goes on");
    one.close_session(mine).await.unwrap();
    tokio::time::timeout(TTL, ends).await.expect("its end is seen").unwrap();
    other.wait_for_lock().await.unwrap();
    assert_eq!(other.take_cluster_lock(&theirs, "n2: clone").await.unwrap(), None);
}

/// P022, P024, P032, P033: a guarded write succeeds only if the key has not changed since it was
/// read.
async fn guards_hold(fixture: StoreFixture) {
    let dcs = fixture.node().await;
    assert!(dcs.write_config(&json!({"ttl": 30}), None).await.unwrap());
    assert!(!dcs.write_config(&json!({"ttl": 31}), None).await.unwrap());
    let read = dcs.load().await.unwrap().config.unwrap();
    assert_eq!(read.value, json!({"ttl": 30}));
    written(|| async {
        dcs.write_records(&[], vec![(matriarch_dcs::RecordKey::Config, json!({"ttl": 40}).to_string())]).await
    })
    .await;
    assert!(!dcs.write_config(&json!({"ttl": 50}), Some(read.revision)).await.unwrap());
    let read = dcs.load().await.unwrap().config.unwrap();
    assert!(dcs.write_config(&json!({"ttl": 50}), Some(read.revision)).await.unwrap());
    fixture.put(&RecordKey::Config, "[]").await;
    let broken = dcs.load().await.unwrap().config.unwrap();
    assert!(!broken.value.is_object());
    assert!(dcs.write_config(&json!({"ttl": 50}), Some(broken.revision)).await.unwrap());

    let sync =
        SyncState { leader: Some("n1".into()), quorum: 0, standbys: ["n2".into()].into(), whole: None };
    let written = |done: GuardedWrite| match done {
        GuardedWrite::Written(at) => at,
        GuardedWrite::Refused(at) => panic!("refused at {at:?}"),
    };
    // A refused write returns a revision. A view of at least this revision shows the reason.
    let refused = |done: GuardedWrite, since: Revision| match done {
        GuardedWrite::Written(at) => panic!("written at {at:?}"),
        GuardedWrite::Refused(at) => assert!(at >= since, "refused at {at:?}, changed at {since:?}"),
    };
    let first = written(dcs.write_sync(&sync, None).await.unwrap());
    refused(dcs.write_sync(&sync, None).await.unwrap(), first);
    let other = SyncState { leader: Some("n2".into()), ..sync.clone() };
    let second = written(dcs.write_sync(&other, Some(first)).await.unwrap());
    refused(dcs.write_sync(&sync, Some(first)).await.unwrap(), second);
    refused(dcs.delete_sync(first).await.unwrap(), second);
    assert_eq!(dcs.load().await.unwrap().sync.unwrap().revision, second);
    assert!(written(dcs.delete_sync(second).await.unwrap()) > second);
    assert_eq!(dcs.load().await.unwrap().sync, None);

    let asked = Failover { leader: Some("n1".into()), candidate: Some("n2".into()), ..Failover::default() };
    assert!(dcs.write_failover(&asked, None).await.unwrap());
    let read = dcs.load().await.unwrap().failover.unwrap();
    assert_eq!(read.value, asked);
    assert!(dcs.write_failover(&asked, None).await.unwrap());
    assert!(!dcs.clear_failover(Some(read.revision)).await.unwrap());
    let read = dcs.load().await.unwrap().failover.unwrap();
    assert!(dcs.clear_failover(Some(read.revision)).await.unwrap());
    assert_eq!(dcs.load().await.unwrap().failover, None);
}

/// P025–P027, P034, P035, P048: written records are read back unchanged. Keys outside the cluster's
/// prefix are left alone.
async fn records_round_trip(fixture: StoreFixture) {
    let (dcs, me) = (fixture.node().await, name("n1"));
    let session = dcs.open_session(TTL).await.unwrap();
    fixture.put_path(&format!("{}foo", fixture.keys.prefix()), "bar").await;
    fixture.put_path(&format!("{}2/leader", fixture.keys.base()), "stranger").await;
    fixture.put(&RecordKey::OptimeLeader, "5").await;
    assert_eq!(dcs.load().await.unwrap().status.optime, Some(Lsn(5)));
    fixture.put(&RecordKey::Status, "123").await;
    assert_eq!(dcs.load().await.unwrap().status.optime, Some(Lsn(123)));
    fixture.put(&RecordKey::Failover, "node1:node2").await;
    assert_eq!(dcs.load().await.unwrap().failover.unwrap().value.candidate.as_deref(), Some("node2"));

    let published = Member {
        wal: MemberWal { xlog_location: Some(Lsn(9)), timeline: Some(Timeline(3)), ..member("running").wal },
        pause: true,
        ..member("running")
    };
    written(|| async { dcs.write_member(&me, &published, &session).await }).await;
    let slots: BTreeMap<_, _> = [("n1".to_owned(), Lsn(9))].into();
    let status = StatusRecord {
        current_site: Some("east".to_owned()),
        optime: Some(Lsn(9)),
        confirmed: Some(Lsn(8)),
        flushed: Some(matriarch_dcs::FlushedWal { member: "n1".into(), timeline: Timeline(2), lsn: Lsn(9) }),
        slots,
        retain_slots: ["n1".to_owned()].into(),
        failover_slots: ["b".to_owned()].into(),
        lost_slots: ["c".to_owned()].into(),
        has_backup: true,
        consumer_slots: [(
            "d".into(),
            matriarch_dcs::ConsumerSlot { database: "app".into(), plugin: "pgoutput".into() },
        )]
        .into(),
    };
    written(|| async { dcs.write_status(&status).await }).await;
    let row = HistoryRow {
        timeline: Timeline(1),
        lsn: Lsn(8),
        reason: "no recovery target specified".to_owned(),
        timestamp: Some("2026-11-20T07:04:18.485455+00:00".to_owned()),
        leader: Some("n1".to_owned()),
    };
    assert!(!dcs.write_history(std::slice::from_ref(&row), Epoch(1)).await.unwrap(), "no member leads");
    let failsafe: BTreeMap<_, _> = [(me.clone(), "http://a".to_owned())].into();
    let voters: BTreeSet<_> = [me.clone()].into();
    assert!(!dcs.write_failsafe(&failsafe, &voters, Epoch(1), Revision(0)).await.unwrap(), "no member leads");
    let leadership = won(&dcs, &me, &session).await;
    let epoch = leadership.epoch();
    assert!(
        !dcs.write_failsafe(&failsafe, &voters, Epoch(epoch.0 - 1), Revision(0)).await.unwrap(),
        "another epoch"
    );
    assert!(
        !dcs.write_history(std::slice::from_ref(&row), Epoch(epoch.0 - 1)).await.unwrap(),
        "another epoch"
    );
    assert!(dcs.write_history(std::slice::from_ref(&row), epoch).await.unwrap());
    assert!(dcs.write_failsafe(&failsafe, &voters, epoch, Revision(0)).await.unwrap());
    let at = dcs.load().await.unwrap().failsafe.revision;
    assert!(
        !dcs.write_failsafe(&BTreeMap::new(), &voters, epoch, Revision(0)).await.unwrap(),
        "written meanwhile"
    );
    assert!(dcs.write_failsafe(&failsafe, &voters, epoch, at).await.unwrap());
    assert_eq!(dcs.load().await.unwrap().failsafe.voters, voters);
    assert!(dcs.release(leadership).await.unwrap());
    let seen = dcs.load().await.unwrap();
    assert_eq!(seen.failsafe.voters, BTreeSet::new(), "a leader that has stopped needs no votes against it");
    assert_eq!(seen.members.get(&me), Some(&Member { lease: session.lease(), ..published }));
    assert_eq!((seen.status, seen.history, seen.failsafe.members), (status, Some(vec![row]), Some(failsafe)));
    assert_eq!(seen.leader, None);

    dcs.remove_cluster().await.unwrap();
    let seen = dcs.load().await.unwrap();
    assert!(seen.members.is_empty() && seen.history.is_none() && seen.failsafe.members.is_none());
}

/// P036–P038: followers receive every change below the prefix, in order, and are not woken by
/// anything else.
async fn changes_arrive(fixture: StoreFixture) {
    let (dcs, me) = (fixture.node().await, name("n1"));
    let mut follower = Follower::new(&dcs);
    follower.sees("an empty cluster", |seen| seen.reachable && seen.view.is_some()).await;
    let session = dcs.open_session(TTL).await.unwrap();
    let leadership = won(&dcs, &me, &session).await;
    let seen = follower.sees("the leader", |seen| view(seen, |view| view.leader.is_some())).await;
    let leader = seen.view.unwrap().leader.clone().unwrap();
    assert_eq!((leader.name, leader.epoch), (me.clone(), leadership.epoch()));
    written(|| async {
        dcs.write_records(&[], vec![(matriarch_dcs::RecordKey::Config, json!({"ttl": 20}).to_string())]).await
    })
    .await;
    written(|| async {
        dcs.write_status(&StatusRecord { optime: Some(Lsn(1)), ..StatusRecord::default() }).await
    })
    .await;
    follower
        .sees("config and status", |seen| {
            view(seen, |view| view.config.is_some() && view.status.optime.is_some())
        })
        .await;

    written(|| async {
        dcs.write_records(&[], vec![(matriarch_dcs::RecordKey::Config, Value::Null.to_string())]).await
    })
    .await;
    let nonsense = |seen: &WatchedView| {
        view(seen, |view| view.config.as_ref().is_some_and(|config| config.value.is_null()))
    };
    let seen = follower.sees("a configuration that is none", nonsense).await;
    assert_eq!(seen.config, Some(json!({"ttl": 20})), "a restore needs the last good one");

    follower.seen.mark_unchanged();
    let before = follower.seen.borrow().reached;
    let asked = Moment::now();
    renew(&dcs, &session, &leadership).await;
    assert!(!follower.seen.has_changed().unwrap(), "a renewal woke the followers");
    let reached = follower.seen.borrow().reached;
    assert!(reached > before && reached >= asked, "a renewal shows that the store is there");
    dcs.release(leadership).await.unwrap();
    follower.sees("the vacancy", |seen| view(seen, |view| view.leader.is_none())).await;
}

/// F75, F76: followers lose no change if a watch is cut, skips events or repeats them.
async fn disturbed_watches_lose_nothing(fixture: StoreFixture) {
    let (dcs, faults) = fixture.faulty().await;
    let mut follower = Follower::new(&dcs);
    follower.sees("an empty cluster", |seen| seen.view.is_some()).await;
    for (round, fault) in
        [WatchFault::Cut, WatchFault::Gap, WatchFault::Repeat].into_iter().cycle().take(9).enumerate()
    {
        faults.add_watch_fault(fault);
        let lsn = Lsn(u64::try_from(round).unwrap() + 1);
        written(|| async {
            dcs.write_status(&StatusRecord { optime: Some(lsn), ..StatusRecord::default() }).await
        })
        .await;
        follower
            .sees(&format!("status {lsn} in spite of {fault:?}"), |seen| {
                view(seen, |view| view.status.optime == Some(lsn))
            })
            .await;
        until("the fault is used", || faults.waiting() == 0).await;
    }
    assert!(follower.seen.borrow().reachable);
}

/// Followers are told when the store is lost and when it is back.
async fn loss_and_return_are_told(fixture: StoreFixture) {
    let (dcs, faults) = fixture.faulty().await;
    faults.add_fault(RequestKind::Load, RequestFault::Unreachable);
    faults.add_fault(RequestKind::Load, RequestFault::Unreachable);
    let mut follower = Follower::new(&dcs);
    let seen = follower.sees("the cluster at last", |seen| seen.view.is_some()).await;
    assert!(seen.reachable && faults.waiting() == 0);
}

/// The revision of a view only grows, even during concurrent writes.
async fn views_go_forward(fixture: StoreFixture) {
    let dcs = fixture.node().await;
    let mut follower = Follower::new(&dcs);
    let mut writers = JoinSet::new();
    let writer = dcs.clone();
    writers.spawn(async move {
        for round in 1..=60 {
            written(|| async {
                writer
                    .write_status(&StatusRecord { optime: Some(Lsn(round)), ..StatusRecord::default() })
                    .await
            })
            .await;
        }
    });
    let (mut revision, mut optime) = (Revision(0), Lsn(0));
    while optime < Lsn(60) {
        let seen = follower
            .sees("more", |seen| view(seen, |view| view.status.optime.unwrap_or_default() > optime))
            .await;
        let seen = seen.view.unwrap();
        assert!(seen.revision > revision, "{:?} after {revision:?}", seen.revision);
        (revision, optime) = (seen.revision, seen.status.optime.unwrap());
    }
    writers.join_all().await;
    assert_eq!(dcs.load().await.unwrap().status.optime, Some(Lsn(60)));
}

/// Each new leadership has a higher epoch than the one before, on any node.
async fn epochs_grow(fixture: StoreFixture) {
    let dcs = fixture.node().await;
    let session = dcs.open_session(TTL).await.unwrap();
    let mut last = Epoch(0);
    for me in ["n1", "n2", "n1"] {
        let leadership = won(&dcs, &name(me), &session).await;
        assert!(leadership.epoch() > last);
        last = leadership.epoch();
        assert!(dcs.release(leadership).await.unwrap());
    }
}

/// The futures of all operations are `Send`, so they can be spawned on any thread.
#[test]
fn store_calls_can_be_spawned() {
    // They must also be small, because they are moved and some threads have small stacks.
    fn is_send<F: Send>(future: &F) {
        let size = std::mem::size_of_val(future);
        assert!(size < 4 * 1024, "{} takes {size} bytes", std::any::type_name::<F>());
    }
    let dcs = matriarch_dcs::Dcs::in_memory(
        MemoryStore::new(),
        matriarch_dcs::ClusterKeys::new("service", "batman"),
        TTL,
    );
    let (me, asked) = (name("n1"), Failover::default());
    is_send(&dcs.load());
    is_send(&dcs.follow());
    is_send(&dcs.open_session(TTL));
    is_send(&dcs.claim_initialize(&me));
    is_send(&dcs.write_initialize(SystemId(1)));
    is_send(&dcs.delete_initialize(&me));
    is_send(&dcs.write_failover(&asked, None));
    is_send(&dcs.remove_cluster());
    is_send(&async {
        let session = dcs.open_session(TTL).await.unwrap();
        let leadership = won(&dcs, &me, &session).await;
        dcs.adopt(&me, &session).await.unwrap();
        renew(&dcs, &session, &leadership).await;
        dcs.release(leadership).await.unwrap();
    });
}

/// Runs all tests at once, each in its own scope.
async fn keeps_its_promises(store: BackendKind) {
    let fixture = || StoreFixture::new(store.clone());
    let mut promises = JoinSet::new();
    promises.spawn(one_of_many_wins(fixture()));
    promises.spawn(a_late_view_takes_no_lead(fixture()));
    promises.spawn(a_leader_is_removed_as_it_was_seen(fixture()));
    promises.spawn(renewing_writes_nothing(fixture()));
    promises.spawn(a_revoked_lease_ends_the_epoch(fixture()));
    promises.spawn(a_deleted_key_ends_the_epoch(fixture()));
    promises.spawn(an_overwritten_key_ends_the_epoch(fixture()));
    promises.spawn(release_is_guarded(fixture()));
    promises.spawn(expiry_removes_leader_and_member_together(fixture()));
    promises.spawn(the_key_moves_to_a_new_session(fixture()));
    promises.spawn(a_lost_answer_is_resolved(fixture()));
    promises.spawn(failures_of_a_renewal_are_told_apart(fixture()));
    promises.spawn(a_cluster_is_initialised_once(fixture()));
    promises.spawn(one_member_holds_the_cluster_lock(fixture()));
    promises.spawn(guards_hold(fixture()));
    promises.spawn(records_round_trip(fixture()));
    promises.spawn(changes_arrive(fixture()));
    promises.spawn(disturbed_watches_lose_nothing(fixture()));
    promises.spawn(loss_and_return_are_told(fixture()));
    promises.spawn(views_go_forward(fixture()));
    promises.spawn(epochs_grow(fixture()));
    // A test that panics fails this test with its own message.
    promises.join_all().await;
}

#[tokio::test]
async fn memory_keeps_its_promises() {
    keeps_its_promises(BackendKind::Memory(MemoryStore::new())).await;
}

#[tokio::test]
async fn etcd_keeps_its_promises() {
    let (_server, config) = crate::store_fixture::servers::one();
    keeps_its_promises(BackendKind::Etcd(config)).await;
}

#[tokio::test]
async fn three_members_keep_the_promises() {
    let members = crate::store_fixture::members::RaftMembers::started(3);
    keeps_its_promises(BackendKind::Raft(members.all())).await;
}

#[tokio::test]
async fn one_member_keeps_the_promises_for_clients_too() {
    let members = crate::store_fixture::members::RaftMembers::started(1);
    keeps_its_promises(BackendKind::Raft(members.all())).await;
    keeps_its_promises(BackendKind::RaftClient(members.client(), members.get(0).clone())).await;
}

/// Each [`StoreFlaw`] of the in-memory store must make the matching test fail.
#[tokio::test]
async fn broken_promises_are_noticed() {
    let fixture = |flaw| StoreFixture::new(BackendKind::Memory(MemoryStore::with_flaw(flaw)));
    let mut broken = JoinSet::new();
    broken.spawn(one_of_many_wins(fixture(StoreFlaw::IgnoresAbsence)));
    broken.spawn(a_cluster_is_initialised_once(fixture(StoreFlaw::IgnoresAbsence)));
    broken.spawn(a_deleted_key_ends_the_epoch(fixture(StoreFlaw::IgnoresRevisions)));
    broken.spawn(guards_hold(fixture(StoreFlaw::IgnoresRevisions)));
    broken.spawn(a_leader_is_removed_as_it_was_seen(fixture(StoreFlaw::IgnoresRevisions)));
    broken.spawn(release_is_guarded(fixture(StoreFlaw::IgnoresValues)));
    broken.spawn(release_is_guarded(fixture(StoreFlaw::IgnoresRevisions)));
    broken.spawn(a_revoked_lease_ends_the_epoch(fixture(StoreFlaw::RenewsAnything)));
    broken.spawn(expiry_removes_leader_and_member_together(fixture(StoreFlaw::KeepsExpired)));
    broken.spawn(changes_arrive(fixture(StoreFlaw::LosesEvents)));
    broken.spawn(views_go_forward(fixture(StoreFlaw::LosesEvents)));
    let (wanted, mut noticed) = (broken.len(), 0);
    while let Some(ended) = broken.join_next().await {
        noticed += usize::from(ended.is_err());
    }
    assert_eq!(noticed, wanted, "a promise was kept by a store that cannot keep it");
}
