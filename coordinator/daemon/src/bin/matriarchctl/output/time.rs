//! Reads and formats times for users.

use anyhow::Context;
use jiff::{Timestamp, ZonedDateTime, tz::TimeZone};
use matriarch_api::user_time::{self, Direction, now};

use crate::output::prompt::note;

/// Returns the current local time. With `precise`, includes five digits of the second.
#[must_use]
pub fn stamp(precise: bool) -> String {
    let now = now();
    let seconds = now.strftime("%Y-%m-%d %H:%M:%S").to_string();
    if precise { format!("{seconds}.{:05}", now.subsec_nanosecond() / 10_000) } else { seconds }
}

/// Returns the local time in one hour, as an example for the user.
#[must_use]
pub fn in_an_hour() -> String {
    soon().strftime("%Y-%m-%dT%H:%M").to_string()
}

fn soon() -> ZonedDateTime {
    let then = now().saturating_add(jiff::SignedDuration::from_hours(1));
    then.with().second(0).subsec_nanosecond(0).build().unwrap_or(then)
}

/// Reads the time for a scheduled action, and prints how it was understood. `None` means now. The result is ISO 8601
/// with an offset.
///
/// # Errors
/// If the text is not a time. An empty one is often a variable that a script has not set.
pub fn scheduled(text: Option<&str>) -> anyhow::Result<Option<String>> {
    let Some(text) = text.map(str::trim).filter(|text| *text != "now") else { return Ok(None) };
    let time = read(text, Direction::Future)
        .with_context(|| format!("Unable to parse scheduled timestamp ({text})"))?;
    Ok(Some(iso(&time)))
}

/// Reads a time in the past, and prints how it was understood.
///
/// # Errors
/// If the text is not a time.
pub fn since(text: &str) -> anyhow::Result<Timestamp> {
    Ok(read(text, Direction::Past)?.timestamp())
}

fn read(text: &str, direction: Direction) -> anyhow::Result<ZonedDateTime> {
    let time = user_time::read(text, direction, &now())?;
    note(user_time::understood(text, &time));
    Ok(time)
}

/// Converts a recorded time to local time with milliseconds. Returns other texts unchanged.
#[must_use]
pub fn local(at: &str) -> String {
    let read = at.parse::<Timestamp>();
    let local = read
        .map(|time| time.to_zoned_datetime(TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S%.3f").to_string());
    local.unwrap_or_else(|_| at.to_owned())
}

/// Formats a duration in a suitable unit.
#[must_use]
pub fn age(seconds: i64) -> String {
    match seconds {
        ..=119 => format!("{seconds} s"),
        120..=7199 => format!("{} min", seconds / 60),
        7200..=172_799 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

fn iso(at: &ZonedDateTime) -> String {
    let micros = at.subsec_nanosecond() / 1000;
    let fraction = if micros == 0 { String::new() } else { format!(".{micros:06}") };
    format!("{}{fraction}{}", at.strftime("%Y-%m-%dT%H:%M:%S"), at.strftime("%:z"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_times_have_milliseconds() {
        assert!(local("2026-11-20T09:04:00.123456+00:00").ends_with(":00.123"));
    }

    #[test]
    fn ages_are_short() {
        let told = [0, 119, 120, 7199, 7200, 172_799, 172_800].map(age);
        assert_eq!(told, ["0 s", "119 s", "2 min", "119 min", "2 h", "47 h", "2 days"]);
    }

    #[test]
    fn schedules_are_iso_with_an_offset() {
        assert_eq!(scheduled(Some("now")).unwrap(), None);
        assert_eq!(scheduled(None).unwrap(), None);
        let cases = [
            ("2026-11-20T09:04:00+00:00", "2026-11-20T09:04:00+00:00"),
            ("2026-11-20T09:04Z", "2026-11-20T09:04:00+00:00"),
            ("2026-11-20 09:04:00.5-03:30", "2026-11-20T09:04:00.500000-03:30"),
            ("2026-11-20 22:00 +0000", "2026-11-20T22:00:00+00:00"),
            ("2026-11-20 22:00 UTC", "2026-11-20T22:00:00+00:00"),
            ("2026-11-20T22:00[Europe/Berlin]", "2026-11-20T22:00:00+01:00"),
        ];
        for (given, expected) in cases {
            assert_eq!(scheduled(Some(given)).unwrap().as_deref(), Some(expected), "{given}");
        }
        assert!(scheduled(Some("2099-01-01T10:00")).unwrap().unwrap().starts_with("2099-01-01T10:00:00"));
        assert!(scheduled(Some("10:00")).unwrap().unwrap().contains("T10:00:00"));
        assert!(scheduled(Some("22:00+02:00")).unwrap().unwrap().ends_with("T22:00:00+02:00"));
        assert!(scheduled(Some("22:00 UTC")).unwrap().unwrap().ends_with("T22:00:00+00:00"));
        for wrong in ["tomorrow", "2026-11-20T22:00[Europe/Berlln]", "2026-11-20 22:00 XYZ", "", " "] {
            scheduled(Some(wrong)).unwrap_err();
        }
    }
}
