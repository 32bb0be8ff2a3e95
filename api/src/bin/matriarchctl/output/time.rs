//! Reads and formats times for users.

use anyhow::Context;
use jiff::civil::{Date, DateTime};
use jiff::{Timestamp, ZonedDateTime, tz::TimeZone};
use matriarch_api::wall_clock::BadSchedule;

fn now() -> ZonedDateTime {
    matriarch_api::wall_clock::now().to_zoned_datetime(TimeZone::system())
}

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

/// Reads the time for a scheduled action; `None` means now. Without a time zone, it is local.
/// Without a date, it is today. The result is ISO 8601 with an offset.
///
/// # Errors
/// If the text is not a time.
pub fn scheduled(text: Option<&str>) -> anyhow::Result<Option<String>> {
    let Some(text) = text.map(str::trim).filter(|text| !text.is_empty() && *text != "now") else {
        return Ok(None);
    };
    let found = parse_date_time(text).or_else(|| parse_time_on(now().date(), text));
    found.map(Some).with_context(|| {
        format!(
            "Unable to parse scheduled timestamp ({text}). It should be in an unambiguous format (e.g. ISO 8601): write for \
             example {}",
            iso(&soon())
        )
    })
}

/// Reads a time in the past: a time as for [`scheduled`], a time of day in the last 24 hours, or a
/// duration.
///
/// # Errors
/// If the text is not one of these.
pub fn since(text: &str) -> anyhow::Result<Timestamp> {
    let text = text.trim();
    let now = now();
    // "2 hours ago" is read as a negative duration, and means the same as "2 hours".
    if let Ok(ago) = text.parse::<jiff::Span>()
        && let Ok(then) = now.checked_sub(ago.abs())
    {
        return Ok(then.timestamp());
    }
    let read = |at: Option<String>| at?.parse::<Timestamp>().ok();
    let days = [Some(now.date()), now.date().yesterday().ok()];
    let mut times = days.into_iter().flatten().filter_map(|day| read(parse_time_on(day, text)));
    let found = read(parse_date_time(text))
        .or_else(|| read(parse_date_time(&text.replace('/', "-"))))
        .or_else(|| times.find(|at| *at <= now.timestamp()));
    found.with_context(|| {
        format!(
            "{text:?} is not a time: write for example 2026-11-20T22:00, 22:00, or how long ago, 90min or 12h"
        )
    })
}

/// Reads a date with or without a time. Without a time zone, it is local. Returns ISO 8601 with an
/// offset.
fn parse_date_time(text: &str) -> Option<String> {
    match matriarch_api::wall_clock::schedule(text) {
        Ok((_, at)) => Some(at),
        Err(BadSchedule::NoZone) => {
            let at = text.parse::<DateTime>().ok()?;
            TimeZone::system().to_zoned_datetime(at).ok().map(|at| iso(&at))
        }
        Err(BadSchedule::NotATime) => None,
    }
}

/// Reads a time without a date, on `day`.
fn parse_time_on(day: Date, text: &str) -> Option<String> {
    parse_date_time(&format!("{day}T{text}"))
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
    fn times_in_the_past_are_points_hours_or_ages() {
        let now = matriarch_api::wall_clock::now();
        for text in ["2026-11-20T09:04Z", "2026/11/20 09:04Z"] {
            assert_eq!(since(text).unwrap().to_string(), "2026-11-20T09:04:00Z");
        }
        let ages = [("12h", 12), ("90min", 2), ("2 days", 48), ("2 hours ago", 2)];
        for (text, hours) in ages.into_iter().chain([("00:00", 24), ("23:59", 24)]) {
            let age = now.duration_since(since(text).unwrap());
            assert!(age >= jiff::SignedDuration::ZERO - jiff::SignedDuration::from_secs(1), "{text}: {age}");
            assert!(age <= jiff::SignedDuration::from_hours(hours + 1), "{text}: {age}");
        }
        let there =
            TimeZone::system().to_zoned_datetime(jiff::civil::date(2026, 11, 20).at(22, 0, 0, 0)).unwrap();
        assert_eq!(since("2026-11-20T22:00").unwrap(), there.timestamp(), "the day counts");
        assert!(since("yesterdayish").unwrap_err().to_string().contains("how long ago"));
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
        for wrong in ["tomorrow", "2026-11-20T22:00[Europe/Berlln]", "2026-11-20 22:00 CET", "22:00 CET"] {
            let said = scheduled(Some(wrong)).unwrap_err().to_string();
            let example = said.rsplit(' ').next().unwrap();
            assert!(scheduled(Some(example)).is_ok(), "{said}");
        }
    }
}
