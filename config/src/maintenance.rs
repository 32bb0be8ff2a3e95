//! The section `maintenance`: the window in which the cluster does its pending restarts.

use std::time::Duration;

use jiff::{Timestamp, ZonedDateTime};

use crate::backup::CronSchedule;
use crate::read;
use crate::tree::YamlNode;

/// The default of `maintenance.duration`.
const DURATION: Duration = Duration::from_secs(3600);

/// The maintenance window.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MaintenanceWindow {
    schedule: CronSchedule,
    duration: Duration,
    /// The IP addresses of the HAProxy hosts that can hold up its work.
    pub proxies: Vec<String>,
}

impl MaintenanceWindow {
    pub(crate) fn read(document: &YamlNode) -> Option<Self> {
        let schedule = CronSchedule::read(&read::text(document, "maintenance.schedule")?)?;
        Some(Self {
            schedule,
            duration: read::seconds(document, "maintenance.duration").unwrap_or(DURATION),
            proxies: read::names(document, "maintenance.proxies"),
        })
    }

    /// Returns the start of the window that is open now.
    #[must_use]
    pub fn open_since(&self, now: &ZonedDateTime) -> Option<Timestamp> {
        let start = self.schedule.last(now)?.timestamp();
        (now.timestamp().as_second().abs_diff(start.as_second()) < self.duration.as_secs()).then_some(start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_is_open_for_an_hour_on_sunday() {
        let window = MaintenanceWindow {
            schedule: CronSchedule::read("30 23 * * SUN").unwrap(),
            duration: DURATION,
            proxies: Vec::new(),
        };
        let at = |time: &str| time.parse::<Timestamp>().unwrap();
        let since = |time| window.open_since(&at(time).to_zoned_datetime(jiff::tz::TimeZone::UTC));
        assert_eq!(since("2027-01-03T23:29:59Z"), None);
        assert_eq!(since("2027-01-04T00:29:00Z"), Some(at("2027-01-03T23:30:00Z")));
        assert_eq!(since("2027-01-04T00:30:00Z"), None);
    }
}
