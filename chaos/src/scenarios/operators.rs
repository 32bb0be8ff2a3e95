//! Scenarios with actions and mistakes of operators.

use crate::fault::{Fault, FaultTarget, NodeProcess, OperatorAction, Partition};
use crate::scenarios::Scenario;

/// Actions on Postgres and its data directory.
#[must_use]
pub fn on_postgres() -> Vec<Scenario> {
    let of = Scenario::of;
    let does = Fault::Operator;
    vec![
        of(
            "promoted-by-hand",
            "An operator runs pg_promote() on a replica, and makes it anew as its message asks.",
            &[142, 103],
        )
        .at_once(8_000, FaultTarget::Replica, does(OperatorAction::PromoteAndRemake))
        .in_ci(),
        of(
            "promoted-by-hand-leader-dies",
            "The same, and the leader's host dies: two timelines can have one number.",
            &[103, 142],
        )
        .at_once(11_000, FaultTarget::Replica, does(OperatorAction::PromoteAndRemake))
        .then(300, 10_000, FaultTarget::Leader, Fault::HostDies),
        of("stopped-by-hand", "An operator runs pg_ctl stop on the leader.", &[143]).at_once(
            1_000,
            FaultTarget::Leader,
            does(OperatorAction::StopPostgres),
        ),
        of(
            "waits-cancelled",
            "An operator cancels commits that wait, and the leader's host dies: no client got a confirmation.",
            &[120],
        )
        .at_once(10_000, FaultTarget::Leader, Fault::Freeze(NodeProcess::Walsender))
        .then(800, 500, FaultTarget::Leader, does(OperatorAction::CancelWaits))
        .then(1_500, 10_000, FaultTarget::Leader, Fault::HostDies),
        of(
            "stopped-with-waits",
            "Postgres is stopped while commits wait for a standby: they are not acknowledged by that.",
            &[121],
        )
        .at_once(6_000, FaultTarget::Leader, Fault::Freeze(NodeProcess::Walsender))
        .then(800, 1_000, FaultTarget::Leader, does(OperatorAction::StopPostgres)),
        of(
            "data-removed",
            "An operator removes the leader's data directory under the running server.",
            &[144, 31],
        )
        .at_once(1_000, FaultTarget::Leader, does(OperatorAction::RemoveData))
        .in_ci(),
        of("data-removed-on-replica", "The same on a replica.", &[144]).at_once(
            1_000,
            FaultTarget::Replica,
            does(OperatorAction::RemoveData),
        ),
    ]
}

/// Actions on the daemons, such as restarts, upgrades and switchovers.
#[must_use]
pub fn on_daemons() -> Vec<Scenario> {
    let of = Scenario::of;
    let does = Fault::Operator;
    vec![
        of("same-name-twice", "A second daemon is started under the leader's name.", &[148]).at_once(
            6_000,
            FaultTarget::Leader,
            does(OperatorAction::SecondNode),
        ),
        of("restart-storm", "The leader's daemon is restarted again and again.", &[156, 13]).at_once(
            8_000,
            FaultTarget::Leader,
            does(OperatorAction::RestartStorm),
        ),
        of("rolling-restart", "Every daemon is restarted under load, as an upgrade does.", &[150, 156])
            .at_once(10_000, FaultTarget::Leader, does(OperatorAction::RollingRestart)),
        of(
            "rolling-upgrade",
            "The daemons are upgraded in turn from another build; between two of them the leader is cut off.",
            &[150],
        )
        .at_once(36_000, FaultTarget::All, does(OperatorAction::RollingUpgrade))
        .then(16_000, 7_000, FaultTarget::Leader, Fault::Partition(Partition::Isolate)),
        of("switchover", "A switchover under load.", &[138])
            .at_once(1_000, FaultTarget::Leader, does(OperatorAction::Switchover))
            .in_ci(),
        of("switchovers", "Switchovers under load, one after the other.", &[138, 9])
            .quorum()
            .at_once(1_000, FaultTarget::Leader, does(OperatorAction::Switchover))
            .then(6_000, 1_000, FaultTarget::Leader, does(OperatorAction::Switchover))
            .then(6_000, 1_000, FaultTarget::Leader, does(OperatorAction::Switchover)),
        of(
            "switchover-leader-dies",
            "The old leader's host dies in the middle of a switchover.",
            &[11, 12, 14],
        )
        .at_once(8_000, FaultTarget::Leader, Fault::Freeze(NodeProcess::Backend))
        .then(100, 4_000, FaultTarget::Leader, Fault::Partition(Partition::ReplicationOnly))
        // The host must live until the cut was verified from it.
        .then(3_000, 8_000, FaultTarget::Same, Fault::HostDies),
        of(
            "configuration-spoiled",
            "The leader's file is edited into nonsense, and its daemon told to read it.",
            &[149],
        )
        .at_once(5_000, FaultTarget::Leader, does(OperatorAction::BadConfiguration)),
        of("made-anew", "A member is made anew under load.", &[140]).at_once(
            1_000,
            FaultTarget::Replica,
            does(OperatorAction::Reinitialize),
        ),
    ]
}
