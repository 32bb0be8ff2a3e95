//! A deadline on two clocks, after which no process of the instance may run. It passes when either
//! clock reaches it: one clock counts suspend, the other is never slewed.

use std::time::Duration;

use matriarch_dcs::{Epoch, Moment};
use rustix::time::{ClockId, clock_gettime};

/// Linux slews `CLOCK_BOOTTIME` by at most 10 %, so a time span can be at most 1 / 0.9 of the
/// measured one.
const SLEWED: (u32, u32) = (10, 9);

/// The hard deadline of an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deadline {
    /// The epoch. 0 for a server that takes writes without a lease.
    pub epoch: Epoch,
    /// Time on `CLOCK_BOOTTIME`.
    pub boot: Moment,
    /// Time on `CLOCK_MONOTONIC_RAW`, in nanoseconds.
    pub raw: u64,
}

/// Both clocks, read at the same time.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    /// `CLOCK_BOOTTIME`.
    pub boot: Moment,
    /// `CLOCK_MONOTONIC_RAW`, in nanoseconds.
    pub raw: u64,
}

impl Now {
    /// Reads both clocks.
    pub fn read() -> Self {
        let raw = clock_gettime(ClockId::MonotonicRaw);
        let raw = i128::from(raw.tv_sec) * 1_000_000_000 + i128::from(raw.tv_nsec);
        Self { raw: u64::try_from(raw).unwrap_or_default(), boot: Moment::now() }
    }
}

impl Deadline {
    /// Calculates the deadline of an epoch. `end` is its end on the first clock, `sent` the time
    /// when the renewal was sent. The elapsed time is rounded up, so that the second clock never
    /// allows more time.
    pub fn of(epoch: Epoch, sent: Moment, end: Moment, now: Now) -> Self {
        let gone = now.boot.since(sent) * SLEWED.0 / SLEWED.1;
        let left = nanos(end.since(sent)).saturating_sub(nanos(gone));
        Self { epoch, boot: end, raw: now.raw.saturating_add(left) }
    }

    /// The deadline of a server without a lease. It must get a lease before, or it is killed.
    pub fn grace(span: Duration, now: Now) -> Self {
        Self { epoch: Epoch(0), boot: now.boot + span, raw: now.raw.saturating_add(nanos(span)) }
    }

    /// Returns true if either clock has reached the deadline.
    pub fn has_passed(&self, now: Now) -> bool {
        now.boot >= self.boot || now.raw >= self.raw
    }

    /// Shortens the deadline to `bound`, separately for each clock. The epoch stays.
    #[must_use]
    pub fn no_later_than(self, bound: Deadline) -> Self {
        Self { epoch: self.epoch, boot: self.boot.min(bound.boot), raw: self.raw.min(bound.raw) }
    }

    /// Returns the deadline after an update: a later one of the same epoch, or one of a later
    /// epoch. Other updates are ignored.
    #[must_use]
    pub fn updated(self, next: Deadline) -> Self {
        if next.epoch > self.epoch {
            return next;
        }
        if next.epoch == self.epoch && next.epoch != Epoch(0) {
            return Self { epoch: self.epoch, boot: self.boot.max(next.boot), raw: self.raw.max(next.raw) };
        }
        self
    }
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn at(epoch: i64, seconds: u64) -> Deadline {
        Deadline { epoch: Epoch(epoch), boot: Moment(seconds * SECOND), raw: seconds * SECOND }
    }

    #[test]
    fn only_a_later_deadline_or_a_later_epoch_counts() {
        assert_eq!(at(5, 10).updated(at(5, 11)), at(5, 11));
        assert_eq!(at(5, 10).updated(at(5, 9)), at(5, 10), "an older one");
        assert_eq!(at(5, 10).updated(at(4, 99)), at(5, 10), "an older epoch");
        assert_eq!(at(5, 10).updated(at(6, 8)), at(6, 8), "a later epoch, with a shorter ttl");
        assert_eq!(at(5, 10).updated(at(0, 99)), at(5, 10), "without a lease nothing is extended");
        assert_eq!(at(0, 10).updated(at(0, 99)), at(0, 10));
        assert_eq!(at(0, 10).updated(at(7, 99)), at(7, 99), "a lease was taken");
    }

    #[test]
    fn a_bound_only_shortens() {
        assert_eq!(at(5, 10).no_later_than(at(0, 8)), at(5, 8));
        assert_eq!(at(5, 10).no_later_than(at(6, 12)), at(5, 10));
    }

    #[test]
    fn either_clock_triggers_the_deadline() {
        let deadline = at(1, 10);
        let now = |boot, raw| Now { boot: Moment(boot * SECOND), raw: raw * SECOND };
        assert!(!deadline.has_passed(now(9, 9)));
        assert!(
            deadline.has_passed(now(10, 0)),
            "the host was suspended, which the second clock does not count"
        );
        assert!(deadline.has_passed(now(9, 10)), "the first clock was slewed");
    }

    /// The second clock may end the deadline earlier, by at most a ninth of the answer time, but
    /// never later.
    #[test]
    fn a_late_renewal_extends_the_deadline_less() {
        let (sent, end) = (Moment(100 * SECOND), Moment(104 * SECOND));
        let now = Now { boot: Moment(100 * SECOND + 900_000_000), raw: 7 * SECOND };
        let deadline = Deadline::of(Epoch(3), sent, end, now);
        assert_eq!((deadline.boot, deadline.raw), (end, 10 * SECOND));
        let none = Deadline::of(Epoch(3), sent, end, Now { boot: Moment(109 * SECOND), raw: 7 * SECOND });
        assert_eq!(none.raw, 7 * SECOND, "it has passed");
    }
}
