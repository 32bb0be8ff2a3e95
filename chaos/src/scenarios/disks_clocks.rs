//! Scenarios with disk faults and clock changes.

use crate::fault::{Fault, FaultTarget};
use crate::scenarios::Scenario;

/// Scenarios with disk faults.
#[must_use]
pub fn disks() -> Vec<Scenario> {
    let of = Scenario::of;
    vec![
        of("disk-full", "The leader's volume has no room left.", &[107]).at_once(
            15_000,
            FaultTarget::Leader,
            Fault::DiskFull,
        ),
        of("disk-full-on-replica", "A replica's volume has no room left.", &[107]).at_once(
            10_000,
            FaultTarget::Replica,
            Fault::DiskFull,
        ),
        of("disk-read-only", "The leader's volume fails and becomes read-only.", &[108, 109]).at_once(
            15_000,
            FaultTarget::Leader,
            Fault::DiskReadOnly,
        ),
        of("disk-stalled", "The leader's volume ends no write: commits hang, old queries answer.", &[108])
            .at_once(25_000, FaultTarget::Leader, Fault::DiskStalls),
        of("disk-stalled-on-replica", "A replica's volume ends no write.", &[108, 131]).at_once(
            12_000,
            FaultTarget::Replica,
            Fault::DiskStalls,
        ),
    ]
}

/// Scenarios with clock changes.
#[must_use]
pub fn clocks() -> Vec<Scenario> {
    let of = Scenario::of;
    vec![
        of("clock-forward", "The leader's wall clock jumps an hour ahead: nothing happens.", &[45]).at_once(
            10_000,
            FaultTarget::Leader,
            Fault::ClockSteps(3600),
        ),
        of("clock-back", "The leader's wall clock jumps an hour back: nothing happens.", &[45]).at_once(
            10_000,
            FaultTarget::Leader,
            Fault::ClockSteps(-3600),
        ),
    ]
}
