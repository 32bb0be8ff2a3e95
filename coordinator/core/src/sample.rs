//! Creates the observation of a healthy standby, for tests to change.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use matriarch_config::{ClusterConfig, NodeName, Tags};
use matriarch_dcs::{
    ClusterView, Epoch, Leader, Lsn, Member, Moment, Revision, StatusRecord, SystemId, Timeline, Versioned,
    WalEnd,
};

use crate::observation::{
    AllowedRepairs, BootstrapPermission, Observation, Storage, StoreState, SyncWrites, ThisNode,
};
use crate::postgres::{DataDirState, Postgres, ProcessState, ReplicationSlot, RunningPostgres, Standby};

/// The moment of the observation: two hours after the first one.
pub const NOW: Moment = Moment(7200 * 1_000_000_000);

/// Returns a node name.
pub fn name(text: &str) -> NodeName {
    NodeName::new(text).expect("a good name")
}

/// Returns the records of a cluster of `n1`, which leads, and `n2`.
pub fn view(status: StatusRecord) -> ClusterView {
    let member = Member { state: "running".into(), ..Member::default() };
    ClusterView {
        revision: Revision(9),
        config: Some(Versioned { value: serde_json::json!({}), revision: Revision(3) }),
        leader: Some(Leader { name: name("n1"), epoch: Epoch(5), revision: Revision(5), lease: 7 }),
        members: ["n1", "n2"].into_iter().map(|text| (name(text), member.clone())).collect(),
        status,
        ..ClusterView::default()
    }
}

/// Returns what `n2` sees. It streams from `n1` and has replayed the WAL up to position 100.
/// Postgres synchronizes its slots.
pub fn standby(settings: ClusterConfig, view: ClusterView, slots: Vec<ReplicationSlot>) -> Observation {
    let standby = Standby {
        received: Some(Lsn(100)),
        replayed: Lsn(100),
        streaming: true,
        paused: false,
        delayed: false,
        wal_damaged: false,
    };
    let running = RunningPostgres {
        at: NOW,
        system_id: SystemId(1),
        version: 170_000,
        timeline: Timeline(1),
        standby: Some(standby),
        wal_end: WalEnd::of_standby(Lsn(100), Lsn(100), false),
        slots,
        syncs_slots: true,
        temporary_copies: Vec::new(),
        clone_slots: Vec::new(),
        senders: Vec::new(),
        standby_names: String::new(),
        rejects_clients: false,
        settings_too_low: false,
        stuck_before: None,
        is_checkpointer_idle: true,
        progress: Default::default(),
    };
    Observation {
        now: NOW,
        me: ThisNode {
            name: name("n2"),
            site: None,
            tags: Tags::default(),
            leader_obstacles: Vec::new(),
            fitness: matriarch_dcs::Fitness::Fit,
            bootstrap: BootstrapPermission::Never,
            membership_file: None,
            partners: 0,
            repair: AllowedRepairs::default(),
            restores: false,
        },
        settings: Arc::new(settings),
        store: StoreState {
            view: Some(Arc::new(view)),
            reachable: true,
            silent: false,
            last_answer_at: NOW,
            released: None,
            failover_due: None,
            operation_due: None,
            restored: None,
        },
        sync: SyncWrites::default(),
        failsafe: Default::default(),
        lease: None,
        postgres: Postgres {
            process: ProcessState::Postmaster,
            running: Some(running),
            upstream: None,
            silent_since: None,
            locked_out: None,
            frozen: false,
            is_overloaded: false,
            waits_for_standbys: false,
            is_reading_wal: false,
            is_reloading: false,
            blockers: crate::Blockers::default(),
            writes_ended: None,
            crashed: None,
            down: None,
            catch_up_to: None,
        },
        storage: Storage {
            data: DataDirState::NotRead,
            disk: Default::default(),
            timelines: Default::default(),
        },
        takeover: None,
        jobs: Default::default(),
        peers: Arc::default(),
        leader_host: crate::LeaderHost::default(),
        partner: None,
        followers: None,
        requests: Default::default(),
    }
}
