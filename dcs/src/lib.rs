//! The cluster's records in the DCS (etcd, or the built-in Raft store), and the leader lease.
//! `cluster` knows the keys and their JSON. `store` contains the backends, which know only keys and
//! values.

mod client_network;
mod cluster;
mod json;
mod keys;
mod lease;
mod lease_time;
mod log_limit;
mod lsn;
mod member;
mod moment;
mod operation;
mod records;
mod store;
pub mod test_ports;
mod timer;
pub mod tls;

pub use client_network::client_network;
pub use cluster::acquire::{AcquireResult, TimelineClaim};
pub use cluster::backup::{Dump, DumpError};
pub use cluster::upgrade::UpgradeChange;
pub use cluster::watched_view::WatchedView;
pub use cluster::{Dcs, GuardedWrite};
pub use keys::{ClusterKeys, RecordKey};
pub use lease::{AdoptResult, Leadership, LeaseProof, RenewError, StoreSession};
pub use lease_time::{ETCD_CLOCK, WriteAuthority, authority, grace};
pub use log_limit::LogLimit;
pub use lsn::{BadLsn, Lsn, SystemId, Timeline, WalEnd};
pub use member::answer::{PeerAnswer, PeerEpochs, PeerLimits, PeerReplay};
pub use member::fitness::{Defect, Fitness, Unfit};
pub use member::reported::{Keyword, Reported};
pub use member::state::{ListedState, MemberRole, PostgresRole, PostgresState, ReplicationState};
pub use member::{AppliedSettings, Member, MemberDataDir, MemberRestart, MemberWal, url};
pub use moment::{Moment, format_duration};
pub use operation::{
    CredentialsChange, KeyringChange, KeyringStep, MajorUpgrade, MemberKeyring, MemberRemoval, MemberTurn,
    Operation, OperationResult, RemovalPhase, RestartFilter, RestartPhase, Restore, RestorePhase,
    RestoreSource, RollingRestart, TurnResult, Upgrade, UpgradeAction, UpgradePhase, UpgradeReport, Work,
    Writers,
};
pub use records::{
    ClaimRecord, ClusterView, ConsumerSlot, Epoch, Failover, FailsafeRecords, FlushedWal, HistoryRow,
    Initialize, LastRestore, Leader, OverwriteLock, ProtectionRecords, PublishedKey, Revision, StatusRecord,
    SyncState, Versioned,
};
pub use store::StoreError;
pub use store::etcd::change_etcd;
#[cfg(feature = "fakes")]
pub use store::fake::{
    faults::{FaultQueue, RequestFault, RequestKind, WatchFault},
    memory::{MemoryStore, StoreFlaw},
};
pub use store::raft::{
    EmbeddedMember, MemberAction, MemberChange, RAFT_CLOCK, RawKey, RawStore, StoreMember,
    reload_raft_clients, witness_password,
};
pub use timer::SuspendTimer;
