//! The clock of one simulated host. It has its own start value and speed, and may be set. So a test
//! fails if code compares times of different hosts.

use std::time::Duration;

use matriarch_dcs::Moment;

/// Start of the simulation in true time.
pub const DAWN: Moment = Moment(1_000_000_000_000);

/// Largest speed error that the lease allows for, in parts per million.
const MAX_SLEW: i64 = 100_000;

/// A clock that includes suspend time, like `CLOCK_BOOTTIME`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SimClock {
    /// Difference to true time at the start, in nanoseconds.
    pub ahead: i64,
    /// Speed error in parts per million; positive is too fast.
    pub fast: i64,
}

impl SimClock {
    /// Returns the value of this clock at a true time.
    #[must_use]
    pub fn shows(&self, at: Moment) -> Moment {
        Moment(DAWN.0.saturating_add_signed(self.elapsed(at) + self.ahead))
    }

    /// Returns the nanoseconds from the start until a true time, at the present speed.
    fn elapsed(&self, at: Moment) -> i64 {
        let since = i64::try_from(at.0.saturating_sub(DAWN.0)).unwrap_or(i64::MAX);
        let gained = match since.checked_mul(self.fast) {
            Some(product) => product / 1_000_000,
            None => i64::try_from(i128::from(since) * i128::from(self.fast) / 1_000_000).unwrap_or(0),
        };
        since + gained
    }

    /// True if the speed is more wrong than the lease allows. All clocks and timers of the host then
    /// have this speed.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        self.fast.abs() > MAX_SLEW
    }

    /// Returns the true duration of a timer. Only a broken clock changes it.
    #[must_use]
    pub fn true_span(&self, span: Duration) -> Duration {
        if !self.is_broken() {
            return span;
        }
        span * 1_000_000 / u32::try_from(1_000_000 + self.fast).unwrap_or(1)
    }

    /// Returns the first true time at which this clock shows at least `shown`.
    #[must_use]
    pub fn reaches(&self, shown: Moment) -> Moment {
        if *self == Self::default() {
            return shown;
        }
        let target =
            i64::try_from(shown.0).unwrap_or(i64::MAX) - self.ahead - i64::try_from(DAWN.0).unwrap_or(0);
        let since = target / (1_000_000 + self.fast) * 1_000_000;
        let mut at = Moment(DAWN.0.saturating_add_signed(since.max(0)));
        while self.shows(at) < shown {
            let short = self.shows(at).until(shown);
            at = at + short.max(Duration::from_nanos(1_000));
        }
        at
    }

    /// Returns the true time in whole seconds when this clock shows `shown`.
    #[must_use]
    pub fn true_seconds(&self, shown: Moment) -> u64 {
        self.reaches(shown).0 / 1_000_000_000
    }

    /// Changes the speed without a jump.
    pub fn slew(&mut self, now: Moment, fast: i64) {
        let before = self.elapsed(now);
        self.fast = fast;
        self.ahead += before - self.elapsed(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_shows_what_it_reaches() {
        for (ahead, fast) in [(0, 0), (5_000_000_000, 200), (-3_000_000, -83_333), (77, 100_000)] {
            let clock = SimClock { ahead, fast };
            for shown in [DAWN.0 + 9_000_000_000, DAWN.0 + 3_600_000_000_123] {
                let at = clock.reaches(Moment(shown));
                assert!(clock.shows(at).0 >= shown, "{clock:?} at {shown}");
                assert!(clock.shows(at).0 < shown + 2_000_000, "{clock:?} at {shown}: {:?}", clock.shows(at));
            }
        }
    }

    #[test]
    fn a_slew_does_not_jump() {
        let mut clock = SimClock { ahead: 9, fast: 100 };
        let now = Moment(DAWN.0 + 60_000_000_000);
        let before = clock.shows(now);
        clock.slew(now, -50_000);
        assert_eq!(clock.shows(now), before);
    }
}
