//! Scenarios with network partitions.

use crate::fault::{Fault, FaultTarget, OperatorAction, Partition};
use crate::scenarios::Scenario;

/// Scenarios in which the leader loses connections.
#[must_use]
pub fn of_leaders() -> Vec<Scenario> {
    let of = Scenario::of;
    let part = Fault::Partition;
    vec![
        of(
            "leader-isolated",
            "The leader is cut off from nodes and store; its own clients still reach it.",
            &[53],
        )
        .at_once(15_000, FaultTarget::Leader, part(Partition::Isolate))
        .in_ci(),
        of("leader-isolated-async", "The same without synchronous replication.", &[53, 102]).lossy().at_once(
            15_000,
            FaultTarget::Leader,
            part(Partition::Isolate),
        ),
        of("leader-alone", "The leader is cut off from all hosts, clients too.", &[53, 69]).at_once(
            12_000,
            FaultTarget::Leader,
            part(Partition::Everything),
        ),
        of("halves", "The leader with one member of the store against the rest.", &[53, 72]).at_once(
            12_000,
            FaultTarget::Leader,
            part(Partition::Halves),
        ),
        of("ring", "Each node hears only one neighbour.", &[59]).at_once(
            12_000,
            FaultTarget::Leader,
            part(Partition::Ring),
        ),
        of("leader-mute", "What the leader sends is lost; what is sent to it arrives.", &[57]).at_once(
            12_000,
            FaultTarget::Leader,
            part(Partition::Outward),
        ),
        of("leader-deaf", "Requests of the leader reach the store, the answers do not arrive.", &[57])
            .at_once(12_000, FaultTarget::Leader, part(Partition::Inward)),
        of("leader-without-store", "The leader loses only the store: clients and replicas are fine.", &[54])
            .at_once(12_000, FaultTarget::Leader, part(Partition::StoreOnly))
            .in_ci(),
        of(
            "leader-without-store-failsafe",
            "The same in failsafe mode: every member agrees, so it goes on.",
            &[54],
        )
        .failsafe()
        .at_once(12_000, FaultTarget::Leader, part(Partition::StoreOnly)),
    ]
}

/// Scenarios in which replicas, replication or clients lose connections.
#[must_use]
pub fn of_others() -> Vec<Scenario> {
    let of = Scenario::of;
    let part = Fault::Partition;
    vec![
        of("replica-without-store", "A replica loses the store and goes on streaming.", &[55]).at_once(
            10_000,
            FaultTarget::Replica,
            part(Partition::StoreOnly),
        ),
        of("replication-cut", "Only replication is cut.", &[56]).at_once(
            10_000,
            FaultTarget::Leader,
            part(Partition::ReplicationOnly),
        ),
        of(
            "replication-cut-strict",
            "Only replication is cut in strict mode: commits wait, there is no failover.",
            &[56],
        )
        .strict()
        .at_once(10_000, FaultTarget::Leader, part(Partition::ReplicationOnly)),
        of("acknowledgements-cut", "WAL reaches the replicas, their acknowledgements are lost.", &[58])
            .at_once(10_000, FaultTarget::Leader, part(Partition::Acknowledgements)),
        of("clients-cut", "Only clients lose the leader: there is no failover.", &[68]).at_once(
            8_000,
            FaultTarget::Leader,
            part(Partition::ClientsOnly),
        ),
        of(
            "peers-silent",
            "The REST API between nodes is cut, the store is fine: silence is not a vote.",
            &[66],
        )
        .at_once(8_000, FaultTarget::Leader, part(Partition::PeersOnly))
        .then(1_000, 8_000, FaultTarget::Leader, Fault::Operator(OperatorAction::StopPostgres)),
        of("packets-lost", "A fifth of the leader's packets are lost.", &[60]).at_once(
            15_000,
            FaultTarget::Leader,
            Fault::PacketsLost(20),
        ),
        of("packets-delayed", "The leader's packets arrive 300 ms later.", &[60]).quorum().at_once(
            15_000,
            FaultTarget::Leader,
            Fault::PacketsDelayed(300),
        ),
        of("flapping-line", "The leader's network fails again and again.", &[64])
            .at_once(2_500, FaultTarget::Leader, part(Partition::Isolate))
            .then(5_000, 2_500, FaultTarget::Same, part(Partition::Isolate))
            .then(5_000, 2_500, FaultTarget::Same, part(Partition::Isolate))
            .then(5_000, 2_500, FaultTarget::Same, part(Partition::Isolate)),
    ]
}
