//! Requests for tests. The tests with a real Postgres, in the node, compile this file too.

use matriarch_config::NodeName;
use matriarch_core::RemovalReason;
use matriarch_core::data_dir::{
    CommitGuarantee, LeaderAnswer, LeaderEvidence, LeaderTimelines, RemovalSettings, WalEvidence,
};
use matriarch_dcs::{ClusterKeys, Dcs, Epoch, Lsn, MemoryStore, Moment, SystemId, Timeline};
use matriarch_postgres::Paths;

use super::{LockAttempt, RemovalRequest, RequiredSpace, identity};

pub fn name(text: &str) -> NodeName {
    NodeName::new(text).unwrap()
}

pub fn request(paths: &Paths) -> RemovalRequest {
    let now = Moment::now();
    RemovalRequest {
        quarantine: paths.beside(".quarantine"),
        identity_when_decided: identity(&paths.data_dir).ok(),
        leadership: Some(LeaderEvidence {
            me: name("n1"),
            leader: name("n2"),
            at: now,
            first: Epoch(1),
            second: Some(Epoch(1)),
            cluster: Some(SystemId(7)),
            answer: Some(LeaderAnswer { at: now, system_id: SystemId(7), leads: true }),
        }),
        copy: None,
        cluster_lock: Some(cluster_lock(true)),
        content: Some(content()),
        space: Some(RequiredSpace { needed: 0, reserve: 0 }),
        registered: None,
        known_names: Vec::new(),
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
        why: "a test".into(),
    }
}

/// Takes the cluster lock in its own store, for us or another member. Runs on its own thread,
/// because the caller may already be in a runtime.
pub fn cluster_lock(ours: bool) -> LockAttempt {
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(take_cluster_lock(ours))
    })
    .join()
    .unwrap()
}

async fn take_cluster_lock(ours: bool) -> LockAttempt {
    let time_limit = std::time::Duration::from_secs(1);
    let dcs = Dcs::in_memory(MemoryStore::new(), ClusterKeys::new("service", "demo"), time_limit);
    if !ours {
        let session = dcs.open_session(time_limit * 60).await.unwrap();
        assert_eq!(dcs.take_cluster_lock(&session, "n3: rewind").await.unwrap(), None);
    }
    let cluster_lock =
        LockAttempt::wait(&dcs, time_limit * 60, &name("n1"), "a test", time_limit / 4).await.unwrap();
    assert_eq!(cluster_lock.evidence().is_ours, ours);
    cluster_lock
}

/// Content of a standby on the leader's timeline.
pub fn content() -> WalEvidence {
    let at = Moment::now();
    WalEvidence {
        at,
        is_being_rewound: false,
        timeline: Timeline(1),
        end: Some(Lsn(100)),
        was_primary: false,
        began_as_leader: false,
        switches: Vec::new(),
        leaders: Some(LeaderTimelines {
            member: name("n2"),
            at,
            timeline: Timeline(1),
            switches: Vec::new(),
            written: Lsn(100),
        }),
        promise: CommitGuarantee::Synchronous { whole: None },
    }
}
