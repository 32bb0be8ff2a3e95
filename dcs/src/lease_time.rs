//! Calculates how long a leader may take writes after a renewal (docs/src/concepts/failover.md).
//! Callers must not add time to the result.

use std::time::Duration;

use crate::Moment;

/// Maximum error of this host's clock in parts per million: BOOTTIME is checked against
/// MONOTONIC_RAW.
const OUR_CLOCK: u64 = 200;

/// Maximum error of etcd's clock in parts per million: on Linux, NTP can slew a clock by 10 %.
pub const ETCD_CLOCK: u64 = 100_000;

/// Until when the leader may take writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteAuthority {
    /// From this moment, the leader stops Postgres cleanly.
    pub soft: Moment,
    /// From this moment, no commit may be acknowledged: Postgres is killed if it still runs.
    pub hard: Moment,
}

/// Calculates the authority after a renewal that was sent at `sent`, for a lease of `ttl`.
///
/// The store deletes the key at the earliest `ttl / (1 + ρd)` of real time after it received the
/// renewal, which was after `sent`. Our clock measures this time with an error of `ρh`:
///
/// ```text
/// A_max  = ttl · (1 − ρh) / (1 + ρd)          ρh = 200 ppm, ρd = store_clock
/// guard  = clamp(ttl / 17, 0.2 s, 0.5 s)      wake-up of the fencer, the kill, the network queue
/// A_hard = A_max − guard
/// A_soft = A_hard − clamp(0.15 · ttl, 0.2 s, 1.5 s)
///
/// etcd, ρd = 10 %:    ttl   A_max   guard   A_hard   A_soft
///                    10 s   9.089   0.500    8.589    7.089
///                     5 s   4.545   0.294    4.250    3.500
///                     2 s   1.818   0.200    1.618    1.318
/// ```
#[must_use]
pub fn authority(ttl: Duration, sent: Moment, store_clock: u64) -> WriteAuthority {
    let nanos = ttl.as_nanos();
    let longest = nanos * u128::from(1_000_000 - OUR_CLOCK) / u128::from(1_000_000 + store_clock);
    let longest = Duration::from_nanos(u64::try_from(longest).unwrap_or(u64::MAX));
    let guard = (ttl / 17).clamp(Duration::from_millis(200), Duration::from_millis(500));
    let hard = longest.saturating_sub(guard);
    let stop_time = (ttl * 3 / 20).clamp(Duration::from_millis(200), Duration::from_millis(1500));
    WriteAuthority { soft: sent + hard.saturating_sub(stop_time), hard: sent + hard }
}

/// How long a deadline of the daemon before still counts after it has passed. Later, the server may be one that an
/// operator or Patroni has started since.
const OVERDUE: Duration = Duration::from_secs(5);

/// Returns how long a primary may run from `now` on, if its daemon has started and has no lease yet: `limit`, but not
/// beyond the hard deadline of the daemon before.
#[must_use]
pub fn grace(limit: Duration, former_deadline: Option<Moment>, now: Moment) -> Duration {
    former_deadline
        .filter(|deadline| *deadline + OVERDUE > now)
        .map_or(limit, |deadline| limit.min(deadline.since(now)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn millis(ttl: u64) -> (u128, u128) {
        let got = authority(Duration::from_secs(ttl), Moment(0), ETCD_CLOCK);
        (got.hard.since(Moment(0)).as_millis(), got.soft.since(Moment(0)).as_millis())
    }

    #[test]
    fn the_numbers_of_the_table() {
        assert_eq!(millis(10), (8589, 7089));
        assert_eq!(millis(5), (4250, 3500));
        assert_eq!(millis(2), (1617, 1317));
        assert_eq!(millis(30), (26767, 25267));
        assert_eq!(millis(0), (0, 0));
    }

    proptest! {
        /// Even if the store's clock is 10 % fast and the host's clock 200 ppm slow, the leader
        /// stops first.
        #[test]
        fn the_leader_stops_before_its_lease_ends_in_the_store(ttl in 0u64..100_000, sent in 0u64..u64::MAX / 4) {
            let got = authority(Duration::from_millis(ttl), Moment(sent), ETCD_CLOCK);
            let real_end_of_holder = got.hard.since(Moment(sent)).as_nanos() * 1_000_000 / 999_800;
            let real_end_of_key = u128::from(ttl) * 1_000_000 * 10 / 11;
            prop_assert!(got.soft <= got.hard);
            prop_assert!(real_end_of_holder <= real_end_of_key + 1);
        }
    }
}
