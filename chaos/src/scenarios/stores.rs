//! Scenarios in which the store fails, loses its data, or is changed by hand.

use crate::fault::{Fault, FaultTarget, OperatorAction, StoreFault};
use crate::scenarios::Scenario;

/// Every scenario of this kind.
#[must_use]
pub fn all() -> Vec<Scenario> {
    let of = Scenario::of;
    let lost = Fault::Store;
    vec![
        of("store-leader-killed", "The leading member of etcd is killed: Postgres's leader stays.", &[71])
            .at_once(6_000, FaultTarget::Store, lost(StoreFault::Leader))
            .in_ci(),
        of(
            "store-leader-frozen",
            "The leading member of etcd stands still, and wakes as an old leader.",
            &[71, 82],
        )
        .at_once(8_000, FaultTarget::Store, lost(StoreFault::LeaderFrozen)),
        of("store-quorum-lost", "Most of etcd is dead for a while.", &[72]).at_once(
            15_000,
            FaultTarget::Store,
            lost(StoreFault::Quorum),
        ),
        of("store-quorum-lost-failsafe", "The same in failsafe mode: writes go on.", &[72, 54])
            .failsafe()
            .at_once(15_000, FaultTarget::Store, lost(StoreFault::Quorum)),
        of("store-silent", "The store accepts connections but does not answer.", &[72]).at_once(
            12_000,
            FaultTarget::Store,
            lost(StoreFault::Silence),
        ),
        of(
            "store-emptied",
            "The store forgets everything and is a new cluster; the daemons ask to be started again, and are.",
            &[73],
        )
        .at_once(1_000, FaultTarget::Store, lost(StoreFault::Everything))
        .then(10_000, 10_000, FaultTarget::Node(0), Fault::Operator(OperatorAction::RollingRestart)),
        of("leader-key-deleted", "An operator deletes the leader key.", &[78])
            .at_once(1_000, FaultTarget::Store, lost(StoreFault::LeaderKey))
            .in_ci(),
        of(
            "leader-key-overwritten",
            "The leader key names a member that does not exist, until an operator removes it.",
            &[79],
        )
        .at_once(1_000, FaultTarget::Store, lost(StoreFault::LeaderKeyOverwritten))
        .then(10_000, 1_000, FaultTarget::Store, lost(StoreFault::LeaderKey)),
        of("lease-revoked", "An operator revokes the leader's lease.", &[77])
            .at_once(1_000, FaultTarget::Store, lost(StoreFault::LeaderLease))
            .in_ci(),
        of(
            "sync-key-deleted",
            "An operator deletes the record of who may lead, and the leader dies.",
            &[135],
        )
        .at_once(1_000, FaultTarget::Store, lost(StoreFault::SyncKey))
        .then(50, 10_000, FaultTarget::Leader, Fault::HostDies),
        of("store-full", "etcd refuses writes and new leases: the leader stays.", &[85]).at_once(
            10_000,
            FaultTarget::Store,
            lost(StoreFault::Space),
        ),
        of(
            "store-full-leader-dies",
            "The leader dies while etcd refuses writes: no member can lead until there is room.",
            &[85],
        )
        .at_once(15_000, FaultTarget::Store, lost(StoreFault::Space))
        .then(2_000, 18_000, FaultTarget::Leader, Fault::HostDies),
    ]
}
