//! Backs up and restores a cluster's records, and moves a paused cluster to another store with them.
//! The tests run on every pair of stores.

use std::time::Duration;

use crate::store_fixture::{BackendKind, StoreFixture, name, won, written};
use matriarch_dcs::{
    AcquireResult, Dcs, Dump, DumpError, Epoch, MemoryStore, Operation, OperationResult, RecordKey,
    RenewError, Revision, RollingRestart, SystemId, TimelineClaim, Work,
};
use serde_json::json;

const TTL: Duration = Duration::from_secs(10);
const SYSTEM: SystemId = SystemId(7_710_145_069_470_500_063);

async fn furnished(dcs: &Dcs) {
    assert!(dcs.write_initialize(SYSTEM).await.unwrap());
    written(|| async {
        dcs.write_records(&[], vec![(matriarch_dcs::RecordKey::Config, json!({"ttl": 10}).to_string())]).await
    })
    .await;
}

async fn acquired(fixture: &StoreFixture, me: &str) -> AcquireResult {
    let dcs = fixture.node().await;
    let session = dcs.open_session(TTL).await.unwrap();
    let view = dcs.load().await.unwrap();
    let claim = TimelineClaim {
        after: view.claim.revision,
        timeline: matriarch_dcs::Timeline(view.claim.timeline.0 + 1),
    };
    dcs.acquire(&name(me), &session, claim).await.unwrap()
}

/// Moves a paused cluster to another store and back. No node can lead in the store that it left.
async fn there_and_back(from: &StoreFixture, to: &StoreFixture) {
    let (old, new) = (from.node().await, to.node().await);
    furnished(&old).await;
    let session = old.open_session(TTL).await.unwrap();
    let lead = won(&old, &name("n1"), &session).await;
    assert!(matches!(old.dump_and_close("raft").await, Err(DumpError::NotPaused)));
    old.prove(&lead).await.unwrap();

    written(|| async {
        old.write_records(
            &[],
            vec![(matriarch_dcs::RecordKey::Config, json!({"ttl": 10, "pause": true}).to_string())],
        )
        .await
    })
    .await;
    let dump = old.dump_and_close("raft").await.unwrap();
    assert!(old.load().await.unwrap().is_closed());
    assert!(matches!(old.prove(&lead).await, Err(RenewError::Lost { .. })));
    assert!(matches!(acquired(from, "n2").await, AcquireResult::HeldBy(_)));
    // The end of the session does not open the store. The backup can be made again.
    old.close_session(session).await.unwrap();
    assert!(matches!(acquired(from, "n2").await, AcquireResult::HeldBy(_)));
    assert_eq!(old.dump_and_close("raft").await.unwrap().records, dump.records);

    assert_eq!(new.restore(&dump).await.unwrap(), dump.records.len());
    let view = new.load().await.unwrap();
    assert_eq!((view.initialize.system_id(), view.is_closed()), (Some(SYSTEM), false));
    assert!(matches!(acquired(to, "n1").await, AcquireResult::Won(..)));
    assert!(matches!(new.restore(&dump).await, Err(DumpError::Led(who)) if who == "n1"));

    // The old store opens only for records that are not older than its own.
    let back = new.dump_and_close("etcd3").await.unwrap();
    assert!(back.timeline > dump.timeline);
    assert_eq!(old.restore(&back).await.unwrap(), back.records.len());
    let AcquireResult::Won(last, _) = acquired(from, "n2").await else {
        panic!("the old store is open again")
    };
    assert!(old.release(last).await.unwrap());
    assert!(matches!(old.restore(&dump).await, Err(DumpError::Older { .. })));
    assert!(new.load().await.unwrap().is_closed());
}

/// A backup is restored only into its own cluster, and only if it is not older than the last
/// leader.
async fn backups(fixture: StoreFixture) {
    let dcs = fixture.node().await;
    furnished(&dcs).await;
    let session = dcs.open_session(TTL).await.unwrap();
    let lead = won(&dcs, &name("n1"), &session).await;
    let dump = Dump::read(&dcs.dump("raft").await.unwrap().text()).unwrap();
    assert_eq!((dump.epoch, dump.leader.as_deref()), (lead.epoch().0, Some("n1")));
    assert_eq!((dump.system_id(), dump.records.len()), (Some(SYSTEM), 3));
    assert!(matches!(dcs.restore(&dump).await, Err(DumpError::Led(who)) if who == "n1"));
    assert!(dcs.release(lead).await.unwrap());

    // The epoch is the same, so the backup is accepted. Later changes of the records are lost.
    written(|| async {
        dcs.write_records(&[], vec![(matriarch_dcs::RecordKey::Config, json!({"ttl": 99}).to_string())]).await
    })
    .await;
    fixture.put(&RecordKey::Sync, "{}").await;
    assert_eq!(dcs.restore(&dump).await.unwrap(), 3);
    let view = dcs.load().await.unwrap();
    assert_eq!((view.config.unwrap().value, view.sync), (json!({"ttl": 10}), None));

    // The epoch is higher than in the backup, so the backup is refused.
    let AcquireResult::Won(later, _) = acquired(&fixture, "n2").await else { panic!("the lead is free") };
    let epoch = later.epoch();
    assert!(dcs.release(later).await.unwrap());
    let refused = dcs.restore(&dump).await.unwrap_err();
    assert!(matches!(&refused, DumpError::Older { .. }), "{refused}");

    // Backups of another cluster or name, and damaged files, are refused.
    fixture.put(&RecordKey::Initialize, "7710145069470500064").await;
    assert!(matches!(dcs.restore(&dump).await, Err(DumpError::OtherCluster { .. })));
    let elsewhere = StoreFixture::new(fixture.store.clone()).node().await;
    assert!(matches!(elsewhere.restore(&dump).await, Err(DumpError::OtherName { .. })));
    let damaged = dump.text().replace("ttl", "tll");
    assert!(matches!(Dump::read(&damaged), Err(DumpError::Damaged { .. })));
    assert!(matches!(Dump::read("{}"), Err(DumpError::Form(_))));

    // If the store lost all data, epochs after the restore are higher than all epochs before.
    dcs.remove_cluster().await.unwrap();
    assert_eq!(dcs.restore(&dump).await.unwrap(), 3);
    let AcquireResult::Won(newer, _) = acquired(&fixture, "n3").await else { panic!("the lead is free") };
    assert!(newer.epoch() > epoch && newer.epoch() > Epoch(dump.epoch));
}

async fn all(from: BackendKind, to: BackendKind) {
    let from = StoreFixture::new(from);
    let to = StoreFixture { store: to, keys: from.keys.clone() };
    there_and_back(&from, &to).await;
    backups(StoreFixture::new(from.store)).await;
}

#[tokio::test]
async fn between_stores_in_memory() {
    all(BackendKind::Memory(MemoryStore::new()), BackendKind::Memory(MemoryStore::new())).await;
}

#[tokio::test]
async fn between_etcd_and_the_embedded_store() {
    let (_server, config) = crate::store_fixture::servers::one();
    let members = crate::store_fixture::members::RaftMembers::started(1);
    all(BackendKind::Etcd(config.clone()), BackendKind::Raft(members.all())).await;
    all(BackendKind::Raft(members.all()), BackendKind::Etcd(config.clone())).await;
    all(BackendKind::RaftClient(members.client(), members.get(0).clone()), BackendKind::Etcd(config)).await;
}

#[tokio::test]
async fn a_store_is_not_closed_without_a_backup() {
    let fixture = StoreFixture::new(BackendKind::Memory(MemoryStore::new()));
    let dcs = fixture.node().await;
    dcs.write_records(&[], vec![(matriarch_dcs::RecordKey::Config, json!({"pause": "on"}).to_string())])
        .await
        .unwrap();
    for number in 0..200 {
        fixture.put_path(&format!("{}other{number}", fixture.keys.prefix()), "").await;
    }
    let refused = dcs.dump_and_close("raft").await.unwrap_err();
    assert!(format!("{refused:?}").contains("more than fit"), "{refused:?}");
    assert!(!dcs.load().await.unwrap().is_closed());
}

/// An operation that was open at the time of a backup does not run again.
#[tokio::test]
async fn an_open_operation_is_restored_as_failed() {
    let new_store = || {
        let keys = matriarch_dcs::ClusterKeys::new("service", "batman");
        Dcs::in_faulty_memory(MemoryStore::new(), keys, TTL, matriarch_dcs::FaultQueue::default())
    };
    let (old, new) = (new_store(), new_store());
    let open = Operation {
        id: 7,
        asked_by: "alice".to_owned(),
        scheduled_at: None,
        timeline: matriarch_dcs::Timeline(1),
        work: Work::RollingRestart(RollingRestart::default()),
        cancelled_by: None,
        result: None,
    };
    assert!(old.write_operation(&open, Revision(0), None).await.unwrap());
    assert!(!old.write_operation(&open, Revision(0), None).await.unwrap(), "the record exists");
    new.restore(&old.dump("raft").await.unwrap()).await.unwrap();
    let result = Some(OperationResult::Failed(Operation::FROM_BACKUP.to_owned()));
    assert_eq!(new.load().await.unwrap().operation.unwrap().value, Operation { result, ..open });
}
