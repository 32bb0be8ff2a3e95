//! Faults injected into the simulation, to show that each check finds its fault.

use std::sync::Arc;

use matriarch_config::NodeName;
use matriarch_core::{KnownStore, PossibleLeaders, Step, Task};
use matriarch_dcs::{Epoch, SystemId, Timeline};

mod guards;

use super::World;

/// A fault that the simulation contains on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedBug {
    /// No member notices that the major version has changed.
    UpgradeIgnored,
    /// A member writes that it was restarted, and has not begun the restart.
    RestartOnlyWritten,
    /// Every member takes the turn of another member for its own.
    TurnIgnored,
    /// No member writes the next phase of an operation.
    PhaseNeverWritten,
    /// A standby is promoted without the lease.
    PromoteWithoutLease,
    /// A node never gives up its lease, even if the store says so.
    LeaseForEver,
    /// `initialize` is overwritten with another value.
    InitializeRewritten,
    /// A server starts after an interrupted rewind.
    MarkForgotten,
    /// Replication has stopped.
    NothingStreams,
    /// Steps report success but do nothing.
    StepsIgnored,
    /// The lease is released while the server takes writes.
    ReleaseEarly,
    /// A new cluster is created although one exists.
    CreateAgain,
    /// A clone overwrites a data directory.
    CloneOverData,
    /// The WAL of a standby does not belong to its timeline number.
    TwinTimeline,
    /// Commits do not wait for standbys, although the settings require it.
    CommitsDoNotWait,
    /// A candidate ignores the sync record.
    RecordForgotten,
    /// A candidate ignores its promise to a leader that continues without the store.
    PromiseForgotten,
    /// A candidate ignores the quorum.
    QuorumForgotten,
    /// There is no fencer: only the daemon enforces the deadline.
    NoFencer,
    /// The kernel closes the port of Postgres too late.
    PortStaysOpen,
    /// The daemon does not enforce the deadline: only the fencer does.
    NoDeadline,
    /// A deadline from a longer `ttl` stays although the leader key has a shorter one now.
    LongerDeadline,
    /// A node keeps its lease although its main loop hangs.
    LoopUnwatched,
    /// A node continues to renew a lease that it could not renew in time.
    RenewsForEver,
    /// A server that does not answer is treated as a standby.
    SilentIsStandby,
    /// A promise to a leader without the store never expires.
    PromiseForEver,
    /// An unfinished bootstrap is treated as complete data.
    RemainsAreData,
    /// `maximum_lag_on_failover` is ignored.
    LagForgotten,
    /// A rewound server may lead before it has reached its old position.
    FloorForgotten,
    /// Remaining Postgres processes are ignored.
    RemnantsForgotten,
    /// An empty data directory leads to `initdb` although the cluster exists.
    EmptyIsNew,
    /// A node waits forever for a server that does not answer.
    HungIsHealthy,
    /// A data directory of another cluster is accepted.
    IdentityForgotten,
    /// An old primary is started as a primary.
    StartsAsPrimary,
    /// The lease is released before another member has the last checkpoint.
    HandsOverUnseen,
    /// A promotion uses the next timeline number, although another server may have used it.
    TimelineTwice,
    /// `synchronous_standby_names` is never changed.
    NamesNeverSet,
    /// The sync record is never written.
    RecordAfterNames,
    /// A replica writes the records that the store has lost.
    ReplicaRewrites,
    /// A claim on the bootstrap is never released.
    ClaimKept,
    /// A node waits forever for the candidate that the operator named.
    CandidateForEver,
    /// A server that takes writes without the lease is not stopped.
    StaysWritable,
    /// The last copy of the data is removed.
    RetiresTheLast,
    /// Clients can connect right after a crash, before the synchronous standbys have all commits.
    AdmitsAtOnce,
    /// WAL that only the old leader has prevents its synchronous standbys from leading.
    FormerLeaderCounts,
    /// A diverged history is treated as part of the leader's history.
    HistoriesAgree,
    /// The leader's history is used before its first checkpoint.
    CheckpointForgotten,
    /// Data from a restored store backup is treated as current.
    BackupBelieved,
    /// A node forgets which members may have led after it.
    HeirsForgotten,
    /// A candidate assumes that all other members have the same position.
    OthersForgotten,
    /// The vote of a member counts although it still acknowledges commits of the old leader.
    FormerLeaderHeeded,
    /// A standby that cannot reach the store continues to replicate from the old leader.
    DetachRequestIgnored,
    /// A new cluster is created without asking the other members for data.
    DataUnasked,
    /// A server starts without the placeholder, so its first commits do not wait for standbys.
    WritesOnAlone,
    /// The store ends a lease before its holder's deadline.
    LeaseEndsEarly,
    /// A promotion goes on without the lease.
    ProofSkipped,
    /// A new leader gets the epoch of the last one.
    EpochReused,
    /// A leader assumes that all processes of Postgres use a new `synchronous_standby_names` at
    /// once.
    ListAssumed,
    /// A delayed write of the sync record replaces a newer record.
    GuardIgnored,
    /// A leader forgets that its write of the sync record was refused.
    RefusalForgotten,
    /// An old primary is treated as a standby, and a timeline number can be used twice. One of the
    /// two protections is enough, so both are missing.
    PrimaryForgotten,
    /// The store reports that the cluster was never created.
    ClusterDenied,
    /// The key of a silent leader is deleted although the sync record has changed.
    RecordNotCompared,
    /// A standby alone can declare that the leader's host is silent.
    SilenceUnconfirmed,
    /// A standby forgets in a restart that it has left the old leader.
    LeftLeaderForgotten,
    /// A leader without the store counts a majority of the members that answered, not of all.
    MajorityOfAnswers,
    /// A leader without the store ignores a record of members that it has just written.
    RecordUnseen,
    /// A candidate takes the lease without the votes of other members.
    VotesUnneeded,
    /// A member votes for a candidate although it lets the last leader continue.
    VoteDespitePromise,
    /// A member lets the last leader continue although it has voted for the next one.
    VoteForgotten,
    /// A member forgets its promises in a restart.
    PromiseLostAtRestart,
    /// A member that has lost the file with its promises votes at once.
    LostFileIgnored,
    /// A member that has lost that file votes at once after a reboot.
    SilenceEndsAtReboot,
    /// A leader without the store goes on although an operator has changed its list of standbys.
    ChangedListIgnored,
    /// The fencer answers that Postgres has ended, and has not killed it.
    AnswersWithoutKill,
    /// A fenced leader starts Postgres again under the same leader key.
    KeyNotWrittenAgain,
    /// A standby uses the fencer's answer for a leader key that was written again.
    OldAnswerUsed,
    /// The fencer is not told that the daemon ends on purpose.
    HandoverUnannounced,
    /// The fencer does not wait for a daemon that is started again after a crash.
    RestartNotAwaited,
    /// The fencer kills the Postgres of a daemon that is only slow.
    SlowDaemonFenced,
    /// A leader does not notice that its disk hangs.
    HungDiskIgnored,
    /// A standby does not notice that its disk hangs.
    HungStandbyIgnored,
    /// A standby that confirms nothing stays synchronous.
    StalledStandbyKept,
    /// A leader does not notice that no other host reaches its port.
    ClosedPortIgnored,
    /// A leader assumes that the checkpointer has loaded the new list of standbys.
    CheckpointerAssumed,
    /// A crashed leader releases the lease without sending its last WAL.
    LastWalNotSent,
    /// A standby forgets that its WAL is damaged.
    DamageForgotten,
    /// The first sync record of a new leader names no standby, nor does the next one for a while.
    QuorumNotCarried,
    /// WAL that no standby has confirmed counts as lag.
    UnconfirmedWalCounts,
    /// The last leader does not compare its WAL with that of the members.
    WalNotCompared,
    /// The last leader does not compare its WAL with the position that it has published.
    PublishedWalIgnored,
    /// A leader keeps the lease until its last process has ended.
    WaitsForLastProcess,
    /// A delayed standby is a candidate like any other.
    DelayIgnored,
    /// A standby that was restarted votes with the position that it has replayed.
    VotesWithReplayed,
    /// A leader answers without the read lease.
    NoReadLease,
    /// A new leader does not wait for the end of the old read lease.
    SuccessorAnswersAtOnce,
    /// One standby renews the read lease, although a commit needs more.
    ReadQuorumTooSmall,
}

/// Faults that random scripts must find too. For the others, the exact moment matters too much.
pub const FOUND_AT_RANDOM: [InjectedBug; 25] = [
    InjectedBug::NoReadLease,
    InjectedBug::SuccessorAnswersAtOnce,
    InjectedBug::VotesWithReplayed,
    InjectedBug::LostFileIgnored,
    InjectedBug::VoteDespitePromise,
    InjectedBug::ChangedListIgnored,
    InjectedBug::AnswersWithoutKill,
    InjectedBug::KeyNotWrittenAgain,
    InjectedBug::OldAnswerUsed,
    InjectedBug::LeaseForEver,
    InjectedBug::NoFencer,
    InjectedBug::LeaseEndsEarly,
    InjectedBug::ProofSkipped,
    InjectedBug::EpochReused,
    InjectedBug::CommitsDoNotWait,
    InjectedBug::RecordForgotten,
    InjectedBug::QuorumForgotten,
    InjectedBug::ListAssumed,
    InjectedBug::GuardIgnored,
    InjectedBug::RefusalForgotten,
    InjectedBug::MarkForgotten,
    InjectedBug::PrimaryForgotten,
    InjectedBug::ReleaseEarly,
    InjectedBug::ClusterDenied,
    InjectedBug::WritesOnAlone,
];

/// Each fault, a script or scenario that shows it, and the expected message.
pub const PLANTED: [(InjectedBug, &str, &str); 91] = [
    (InjectedBug::NoReadLease, "scenario read-lease", "old rows"),
    (InjectedBug::SuccessorAnswersAtOnce, "scenario read-lease-leader-keeps-the-store", "old rows"),
    (InjectedBug::ReadQuorumTooSmall, "scenario read-lease-minority", "old rows"),
    (InjectedBug::VotesWithReplayed, "scenario synchronous-restarted-voter", "lacks a commit"),
    (InjectedBug::UpgradeIgnored, "scenario upgrade", "on the old version"),
    (InjectedBug::HungDiskIgnored, "scenario sick-disk-hangs", "it is not so"),
    (InjectedBug::HungStandbyIgnored, "scenario sick-voter-disk-hangs", "it is not so"),
    (InjectedBug::HungStandbyIgnored, "scenario sick-candidate-disk-hangs", "it is not so"),
    (InjectedBug::StalledStandbyKept, "scenario sick-standby-stalls", "it is not so"),
    (InjectedBug::ClosedPortIgnored, "scenario sick-port-closed", "it is not so"),
    (InjectedBug::CheckpointerAssumed, "scenario sick-checkpointer-stopped", "it is not so"),
    (InjectedBug::LastWalNotSent, "scenario last-wal", "it is not so"),
    (InjectedBug::DamageForgotten, "scenario standby-wal-damaged-alone", "it is not so"),
    (InjectedBug::QuorumNotCarried, "scenario synchronous-new-leader-dies", "it is not so"),
    (InjectedBug::UnconfirmedWalCounts, "scenario synchronous-bulk-load", "it is not so"),
    (InjectedBug::WalNotCompared, "scenario leader-from-a-snapshot", "lacks a commit"),
    (InjectedBug::PublishedWalIgnored, "scenario leader-from-a-snapshot-returns-first", "it is not so"),
    (InjectedBug::WaitsForLastProcess, "scenario switchover-archive-hangs", "it is not so"),
    (InjectedBug::DelayIgnored, "scenario leader-dies-delayed-standby", "it is not so"),
    (InjectedBug::RestartOnlyWritten, "rolling-restart", "counts as restarted"),
    (InjectedBug::TurnIgnored, "rolling-restart", "restart at the same time"),
    (InjectedBug::PhaseNeverWritten, "rolling-restart", "the operation does not end"),
    (InjectedBug::ChangedListIgnored, "scenario silent-leader-list-by-hand", "it is not so"),
    (InjectedBug::AnswersWithoutKill, "scenario remote-fencing", "take writes under valid leases"),
    (
        InjectedBug::KeyNotWrittenAgain,
        "scenario remote-fencing-daemon-wakes",
        "take writes under valid leases",
    ),
    (InjectedBug::OldAnswerUsed, "scenario remote-fencing-daemon-wakes", "take writes under valid leases"),
    (InjectedBug::HandoverUnannounced, "scenario remote-fencing-needless", "it is not so"),
    (InjectedBug::RestartNotAwaited, "scenario remote-fencing-needless", "it is not so"),
    (InjectedBug::SlowDaemonFenced, "scenario remote-fencing-needless", "it is not so"),
    (InjectedBug::PromoteWithoutLease, "wait 2s", "without the lease"),
    // F35: a signal stops the daemon.
    (InjectedBug::NoFencer, "stop-daemon n1\nwait 60s", "side by side"),
    (
        InjectedBug::LongerDeadline,
        "set ttl=60\nwait 30s\nset ttl=5\nwait 3s\nstop-daemon n1\nwait 90s",
        "side by side",
    ),
    // F37: signals stop the daemon and the fencer.
    (InjectedBug::PortStaysOpen, "stop-daemon n1\nstop-fencer n1\nwait 60s", "side by side"),
    // F27, F28: the main loop hangs, and no fencer can be started.
    (InjectedBug::NoDeadline, "stop-loop n1\nkill-fencer n1 for-good\nwait 90s", "side by side"),
    (InjectedBug::LoopUnwatched, "stop-loop n1\nwait 90s\nexpect leader n2", "it is not so"),
    // F57: messages from the leader reach the store, but not the answers.
    (InjectedBug::RenewsForEver, "deafen store n1\nwait 90s\nexpect leader n2", "it is not so"),
    (InjectedBug::LeaseForEver, "partition n1\nwait 60s", "take writes under valid leases"),
    (
        InjectedBug::PromiseForgotten,
        "set failsafe_mode=true\nwait 10s\ncut n1 store\nwait 40s\ncut n1 n2\ncut n1 n3\nwait 20s",
        "take writes under valid leases",
    ),
    (InjectedBug::InitializeRewritten, "wait 2s", "initialize was rewritten"),
    (
        InjectedBug::MarkForgotten,
        "cut n1 n2\ncut n1 n3\nwrite n1 100\nkill n1\nwait 40s\nheal\nfail n1 rewind\nstart n1\nwait 20s",
        "that an interrupted rewind left unusable",
    ),
    (InjectedBug::NothingStreams, "wait 2s", "has not come together"),
    (InjectedBug::StepsIgnored, "kill-postmaster n1\nwait 10s", "goes in circles"),
    (InjectedBug::ReleaseEarly, "wait 2s", "let the lease go while its server takes writes"),
    (InjectedBug::CreateAgain, "wait 2s", "creates a cluster that exists"),
    (InjectedBug::CloneOverData, "wait 2s", "over data"),
    (InjectedBug::TwinTimeline, "wait 2s", "their histories are not the same"),
    (
        InjectedBug::CommitsDoNotWait,
        "set synchronous_mode=on\nwait 10s\ncut n1 n2\ncut n1 n3\nwrite n1 100\nkill n1\nheal\nwait 40s",
        "lacks a commit",
    ),
    (
        InjectedBug::RecordForgotten,
        "set synchronous_mode=on\nwait 10s\ncut n1 n3\nwrite n1 100\nkill n1\nkill n2\nheal\nwait 60s",
        "lacks a commit",
    ),
    (
        InjectedBug::QuorumForgotten,
        "set synchronous_mode=quorum\nwait 10s\ncut n1 n2\nwrite n1 100\nkill n1\nkill n3\nheal\nwait 60s",
        "lacks a commit",
    ),
    (InjectedBug::SilentIsStandby, "scenario leader-key-lost-while-silent", "goes in circles"),
    (InjectedBug::PromiseForEver, "scenario failsafe-leader-dies", "it is not so"),
    (InjectedBug::RemainsAreData, "scenario bootstrap-killed", "it is not so"),
    (InjectedBug::LagForgotten, "scenario leader-dies-maximum-lag", "more than maximum_lag_on_failover"),
    (InjectedBug::FloorForgotten, "scenario returns-diverged-rewind", "it is not so"),
    (InjectedBug::RemnantsForgotten, "scenario postmaster-dies-remnants", "under a running server"),
    (InjectedBug::EmptyIsNew, "scenario data-vanished-replica", "it is not so"),
    (InjectedBug::HungIsHealthy, "scenario postmaster-hangs", "it is not so"),
    (InjectedBug::IdentityForgotten, "scenario wrong-cluster", "it is not so"),
    (InjectedBug::StartsAsPrimary, "scenario daemon-restarts-late", "without the lease"),
    (InjectedBug::HandsOverUnseen, "scenario switchover-candidate-lags", "it is not so"),
    (InjectedBug::TimelineTwice, "scenario returns-after-two-failovers", "it is not so"),
    (InjectedBug::NamesNeverSet, "scenario synchronous-quorum", "it is not so"),
    (InjectedBug::RecordAfterNames, "scenario synchronous-failover-by-hand", "it is not so"),
    (InjectedBug::ReplicaRewrites, "scenario store-wiped-primary-dead", "it is not so"),
    (InjectedBug::ClaimKept, "scenario bootstrap-claimed-only", "it is not so"),
    (InjectedBug::CandidateForEver, "scenario failover-candidate-cut-off", "goes in circles"),
    (
        InjectedBug::RetiresTheLast,
        "set synchronous_mode=on\nwait 10s\nwrite n1 100\nkill n1\nwipe n1\nkill n3\nwipe n3\nwait 40s",
        "gives up the last copy",
    ),
    (InjectedBug::StaysWritable, "scenario pause-two-primaries", "it is not so"),
    (
        InjectedBug::AdmitsAtOnce,
        "set synchronous_mode=on\nset synchronous_mode_strict=true\nwait 10s\ncut n1 n2\ncut n1 n3\nwrite n1 100\n\
         kill-postmaster n1\nwait 20s\nkill n1\nheal\nwait 60s",
        "lacks a commit",
    ),
    (
        InjectedBug::FormerLeaderCounts,
        "set synchronous_mode=on\nwait 10s\ncut n1 n2\ncut n1 n3\nwrite n1 100\nkill n1\ntag n1 nofailover\nheal\n\
         delete-leader-key\nstart n1\nwait 40s\nexpect leader n2",
        "it is not so",
    ),
    // F74.
    (InjectedBug::BackupBelieved, "scenario store-restored-synchronous", "it is not so"),
    (InjectedBug::HeirsForgotten, "scenario store-wiped-leader-slept", "it is not so"),
    (InjectedBug::HistoriesAgree, "scenario returns-diverged-rewind", "it is not so"),
    (
        InjectedBug::OthersForgotten,
        "set synchronous_mode=quorum\nwait 10s\ncut n1 n3\nwrite n1 100\ntag n2 nofailover\nkill n1\nheal\nwait 40s",
        "lacks a commit",
    ),
    (InjectedBug::FormerLeaderHeeded, "scenario synchronous-quorum-key-deleted", "lacks a commit"),
    (InjectedBug::DetachRequestIgnored, "scenario synchronous-quorum-voter-called", "it is not so"),
    (
        InjectedBug::WritesOnAlone,
        "set synchronous_mode=on\nwait 10s\nstore down\nwait 25s\nstore up\nwait 600ms\npartition n1\nwait 200ms\nwrite n1 100\nkill n1\nwait 60s",
        "lacks a commit",
    ),
    (InjectedBug::DataUnasked, "scenario bootstrap-beside-data", "it is not so"),
    // The leader is replaced while its lease is valid, and one standby still hears it.
    (
        InjectedBug::FormerLeaderHeeded,
        "set synchronous_mode=quorum\nset failure_timeout=1\nwait 10s\ndeafen store n3\ncut n1 store\ncut n1 n2\nmishear n3\n\
         wait 5s\nexpect leader n2\nwrite n1 10\nwait 2s",
        "lacks a commit",
    ),
    (
        InjectedBug::LeftLeaderForgotten,
        "set synchronous_mode=quorum\nset failure_timeout=1\nwait 10s\ndeafen store n3\ncut n1 store\ncut n1 n2\nmishear n3\n\
         wait 5s\nexpect leader n2\nkill-daemon n3\nstart n3\nwait 1s\nwrite n1 10\nwait 2s",
        "lacks a commit",
    ),
    (
        InjectedBug::SilenceUnconfirmed,
        "set synchronous_mode=quorum\nset failure_timeout=1\nwait 10s\ncut n1 n2\nwait 10s\nexpect leader n1",
        "it is not so",
    ),
    (
        InjectedBug::RecordNotCompared,
        "set synchronous_mode=quorum\nset failure_timeout=1\nwait 10s\nstore watches-lag 60s\ncut-wal n1 n2\nwait 4s\n\
         mishear n2\nmishear n3\nwait 3s\nexpect leader n1",
        "it is not so",
    ),
    (
        InjectedBug::MajorityOfAnswers,
        "set failsafe_mode=true\nwait 10s\npartition n1\nwait 60s",
        "take writes under valid leases",
    ),
    (
        InjectedBug::RecordUnseen,
        "set failsafe_mode=true\nwait 5s\nkill n2\nkill n3\nwait 60s\nstore watches-lag 60s\nstart n2\nstart n3\nwait 5s\n\
         partition n1\nstore watches-lag 0s\nwait 120s",
        "take writes under valid leases",
    ),
    // The leader has lost the store, and goes on with n3.
    (
        InjectedBug::VotesUnneeded,
        "set failsafe_mode=true\nwait 10s\ncut n1 store\ncut n1 n2\nwait 60s",
        "take writes under valid leases",
    ),
    (
        InjectedBug::VoteDespitePromise,
        "set failsafe_mode=true\nwait 10s\ncut n1 store\ncut n1 n2\nwait 60s",
        "take writes under valid leases",
    ),
    (
        InjectedBug::PromiseLostAtRestart,
        "set failsafe_mode=true\nwait 10s\ncut n1 store\ncut n1 n2\nwait 60s\nkill-daemon n3\ncut n1 n3\nstart n3\nwait 20s",
        "take writes under valid leases",
    ),
    (InjectedBug::LostFileIgnored, "scenario failsafe-promises-lost", "take writes under valid leases"),
    (InjectedBug::SilenceEndsAtReboot, "scenario failsafe-promises-lost", "take writes under valid leases"),
    // The leader is replaced while its lease is valid, and then asks a member that voted for the next one.
    (
        InjectedBug::VoteForgotten,
        "set synchronous_mode=quorum\nset failure_timeout=1\nset failsafe_mode=true\nwait 10s\ndeafen store n3\n\
         cut n1 store\ncut n1 n2\nmishear n3\nwait 90s",
        "take writes under valid leases",
    ),
    (
        InjectedBug::CheckpointForgotten,
        "slow n2 checkpoint 20s\ncut n1 n2\ncut n1 n3\ncut n2 n3\nwrite n1 100\nkill n1\nkill n3\nwait 32s\nheal\nstart n1\n\
         wait 5s\nexpect stopped n1",
        "it is not so",
    ),
];

impl World {
    /// Adds the injected fault to a cycle of n2, a replica in every script, or of n1, the leader.
    pub(super) fn inject(&mut self, name: &NodeName) {
        let Some(fault) = self.planted.filter(|_| !self.transcript.quiet) else { return };
        let leader = name.as_str() == "n1" && self.nodes[name].server.writable();
        let replica = name.as_str() == "n2" && !self.nodes[name].server.primary;
        let source = NodeName::new("n1").expect("a name");
        match fault {
            InjectedBug::PromoteWithoutLease if replica => {
                self.begin(name, Task::Promote { epoch: Epoch(1), above: Timeline(0) });
            }
            InjectedBug::CreateAgain if replica => self.begin(name, Task::Initdb),
            InjectedBug::CloneOverData if replica => {
                self.begin(name, Task::Clone { from: source, plain: false });
            }
            InjectedBug::InitializeRewritten if leader => {
                // The check sees the write, even if it is rejected.
                let _ = self.write_initialize(SystemId(1));
            }
            InjectedBug::MarkForgotten => {
                let server = &mut self.node(name).server;
                if server.dir.as_ref().is_some_and(|dir| dir.marker.is_some()) {
                    server.start(false, None);
                }
            }
            InjectedBug::NothingStreams if replica => self.node(name).server.standby.frozen = true,
            InjectedBug::ReleaseEarly if leader => self.release(name, None, true),
            InjectedBug::TwinTimeline if replica => {
                let branches =
                    self.node(name).server.dir.as_mut().map(|dir| Arc::make_mut(&mut dir.wal.branches));
                if let Some(branch) = branches.and_then(|branches| branches.last_mut()) {
                    branch.mint = 99_999;
                }
            }
            InjectedBug::BackupBelieved => {
                self.daemon(name).memory.store.known = KnownStore::default();
            }
            InjectedBug::HeirsForgotten => {
                self.daemon(name).memory.store.possible_leaders = PossibleLeaders::default();
            }
            InjectedBug::RetiresTheLast if replica && !self.nodes[&source].up => {
                self.node(name).server.crash(matriarch_core::ProcessState::Gone);
                self.leaves_a_copy(name);
                self.node(name).server.dir = None;
            }
            _ => {}
        }
    }

    fn begin(&mut self, name: &NodeName, task: Task) {
        // The check sees the result.
        let _ = self.step(name, &Step::Begin(task));
    }
}
