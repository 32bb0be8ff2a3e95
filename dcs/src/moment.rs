//! The clock for all decisions: time since boot, including suspend.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A point in time on `CLOCK_BOOTTIME` of this host, in nanoseconds. The clock never jumps, and it
/// continues while the host is suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Moment(pub u64);

impl Moment {
    /// Reads the clock.
    #[must_use]
    pub fn now() -> Self {
        let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        let nanos = i128::from(time.tv_sec) * 1_000_000_000 + i128::from(time.tv_nsec);
        Self(u64::try_from(nanos).unwrap_or_default())
    }

    /// Reads `CLOCK_MONOTONIC_RAW`, which NTP does not adjust, plus the time in suspend. Accurate
    /// to a millisecond. Do not compare the result with [`Moment::now`].
    #[must_use]
    pub(crate) fn monotonic_raw() -> Self {
        use rustix::time::ClockId::{Boottime, Monotonic, MonotonicRaw};
        let read = |clock| {
            let time = rustix::time::clock_gettime(clock);
            i128::from(time.tv_sec) * 1_000_000_000 + i128::from(time.tv_nsec)
        };
        let mut now = 0;
        // Read again if the thread was paused between the readings, because the result would be
        // wrong.
        for _ in 0..16 {
            let (before, boot, raw, after) =
                (read(Monotonic), read(Boottime), read(MonotonicRaw), read(Monotonic));
            now = raw + boot - after;
            if after - before < 1_000_000 {
                break;
            }
        }
        Self(u64::try_from(now).unwrap_or_default())
    }

    /// Returns `self + span`. If the span consists of whole, half or quarter seconds, the result is rounded down to
    /// such a step of the clock. So the timers of an idle daemon end together, and it wakes up less often.
    #[must_use]
    pub fn add_aligned(self, span: Duration) -> Self {
        let end = self + span;
        let fits = |step: &u32| !span.is_zero() && span.subsec_nanos().is_multiple_of(*step);
        let step = [1_000_000_000, 500_000_000, 250_000_000].into_iter().find(fits);
        step.map_or(end, |step| Self(end.0 - end.0 % u64::from(step)))
    }

    /// The time from `earlier` to `self`; zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Moment) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// The time from `self` until `later`; zero if it has passed.
    #[must_use]
    pub fn until(self, later: Moment) -> Duration {
        later.since(self)
    }
}

/// Formats a duration for messages: `5 s`, `1.5 s`, at least `0.1 s`.
#[must_use]
pub fn format_duration(span: &Duration) -> String {
    let tenths = (span.as_millis() + 50) / 100;
    match (tenths / 10, tenths % 10) {
        (0, 0) => "0.1 s".to_owned(),
        (whole, 0) => format!("{whole} s"),
        (whole, tenth) => format!("{whole}.{tenth} s"),
    }
}

impl std::ops::Add<Duration> for Moment {
    type Output = Moment;

    fn add(self, span: Duration) -> Moment {
        Moment(self.0.saturating_add(u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl std::ops::Sub<Duration> for Moment {
    type Output = Moment;

    fn sub(self, span: Duration) -> Moment {
        Moment(self.0.saturating_sub(u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_rounded_for_people() {
        let said = |micros| format_duration(&Duration::from_micros(micros));
        assert_eq!([39_766, 1_480_000, 4_990_000].map(said), ["0.1 s", "1.5 s", "5 s"]);
    }

    #[test]
    fn whole_seconds_end_with_a_second_and_never_at_once() {
        let after = |nanos, millis| Moment(nanos).add_aligned(Duration::from_millis(millis)).0;
        assert_eq!([after(7_000_000_300, 1000), after(7_900_000_000, 2000)], [8_000_000_000, 9_000_000_000]);
        assert_eq!([after(7_000_000_000, 1000), after(7_999_999_999, 1000)], [8_000_000_000, 8_000_000_000]);
        assert_eq!([after(7_300_000_000, 250), after(7_300_000_000, 1500)], [7_500_000_000, 8_500_000_000]);
        assert_eq!([after(7_000_000_300, 400), after(7_000_000_300, 0)], [7_400_000_300, 7_000_000_300]);
    }
}
