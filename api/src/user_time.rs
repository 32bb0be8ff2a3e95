//! Reads the times that people type. Every option that takes a time uses this.

use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::{Offset, TimeZone};
use jiff::{Span, ZonedDateTime};

use crate::wall_clock;

/// The abbreviations that name one offset in all the world, with its hours. Others count only in their own zone.
const ZONES: [(&str, i8); 19] = [
    ("UTC", 0),
    ("GMT", 0),
    ("WET", 0),
    ("WEST", 1),
    ("CET", 1),
    ("CEST", 2),
    ("EET", 2),
    ("EEST", 3),
    ("MSK", 3),
    ("HKT", 8),
    ("JST", 9),
    ("KST", 9),
    ("AEST", 10),
    ("AEDT", 11),
    ("NZST", 12),
    ("NZDT", 13),
    ("EDT", -4),
    ("EST", -5),
    ("PDT", -7),
];

/// Where a time of day or a duration is looked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// In the last 24 hours, or that long ago.
    Past,
    /// Today, as in `patronictl`, or after that long.
    Future,
}

/// Why a text is not one time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadTime {
    /// It has no known form.
    #[error("{0:?} is not a time: write for example 2026-11-20 22:00, 22:00:30, or a duration such as 90min")]
    Form(String),
    /// Its zone is not known.
    #[error("the time zone {0} is unknown or ambiguous: write its offset, as in 2026-11-20 22:00+01")]
    Zone(String),
    /// The clocks were changed then.
    #[error("the clocks were changed at {0}, so this time is ambiguous: write {1} or {2}")]
    Ambiguous(String, String, String),
}

/// Returns the present time in the zone of this host.
#[must_use]
pub fn now() -> ZonedDateTime {
    wall_clock::now().to_zoned_datetime(TimeZone::system())
}

/// Reads a date with or without a time, a time of day, or a duration with units. A time without a zone is in that of
/// `now`. The time stamps in the log of Postgres are such dates.
///
/// # Errors
/// If the text does not name exactly one time.
pub fn read(text: &str, direction: Direction, now: &ZonedDateTime) -> Result<ZonedDateTime, BadTime> {
    let (text, wrong) = (text.trim(), || BadTime::Form(text.to_owned()));
    // The library would read 14:32:10 as a duration too.
    if let (Ok(span), false) = (text.parse::<Span>(), text.contains(':')) {
        return match direction {
            // "2 hours ago" is negative, and means the same as "2 hours".
            Direction::Past if !text.starts_with('+') => now.checked_sub(span.abs()).map_err(|_| wrong()),
            Direction::Future if span.is_positive() => now.checked_add(span).map_err(|_| wrong()),
            _ => Err(wrong()),
        };
    }
    let is_time_of_day = text.find(':').is_some_and(|at| at <= 2);
    if !is_time_of_day {
        return read_date(text, now.time_zone()).ok_or_else(wrong)?;
    }
    let zero = if text.find(':') == Some(1) { "0" } else { "" };
    let on = |days: i64| {
        let day = now.date().checked_add(Span::new().days(days)).map_err(|_| wrong())?;
        read_date(&format!("{day} {zero}{text}"), now.time_zone()).ok_or_else(wrong)?
    };
    // In another zone, it may be tomorrow already.
    let days: &[i64] = if direction == Direction::Past { &[1, 0, -1, -2] } else { &[0] };
    let fits = |time: &ZonedDateTime| direction == Direction::Future || time <= now;
    let mut times = days.iter().map(|days| (*days, on(*days)));
    let found = times.find(|(days, time)| time.as_ref().map_or(*days <= 0, fits));
    found.map_or_else(|| Err(wrong()), |(_, time)| time)
}

/// Returns `None` if the text has no known form.
fn read_date(text: &str, local: &TimeZone) -> Option<Result<ZonedDateTime, BadTime>> {
    let is_abbreviation =
        |word: &str| word.len() > 2 && word.chars().all(|letter| letter.is_ascii_alphabetic());
    let (date, abbreviation) = match text.rsplit_once(' ') {
        Some((date, word)) if is_abbreviation(word) => (date.trim_end(), Some(word.to_ascii_uppercase())),
        _ => (text, None),
    };
    // Only the date may have slashes as its separators: the name of a zone has them too.
    let (day, rest) = date.split_at_checked(10)?;
    let tidy = format!("{}{}", day.replace('/', "-"), rest.replace(" +", "+").replace(" -", "-"));
    let pieces = Pieces::parse(&tidy).ok()?;
    let civil = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let zone = match (pieces.to_numeric_offset(), pieces.to_time_zone().ok()?, abbreviation) {
        (Some(offset), _, None) => offset.to_time_zone(),
        (None, Some(zone), None) => zone,
        (None, None, None) => local.clone(),
        (None, None, Some(name)) => match offset_of(&name, civil, local) {
            Some(offset) => offset.to_time_zone(),
            None => return Some(Err(BadTime::Zone(name))),
        },
        (_, _, Some(_)) => return None,
    };
    let found = zone.to_ambiguous_timestamp(civil);
    let (earlier, later) = (found.earlier().ok()?, found.later().ok()?);
    Some(match earlier == later {
        true => Ok(earlier.to_zoned_datetime(zone)),
        false => Err(BadTime::Ambiguous(text.to_owned(), utc(earlier), utc(later))),
    })
}

fn offset_of(abbreviation: &str, civil: DateTime, local: &TimeZone) -> Option<Offset> {
    let found = local.to_ambiguous_timestamp(civil);
    let mut own = [found.earlier().ok()?, found.later().ok()?].into_iter().map(|at| local.to_offset_info(at));
    let own = own.find(|info| info.abbreviation() == abbreviation).map(|info| info.offset());
    own.or_else(|| Offset::from_hours(ZONES.iter().find(|(name, _)| *name == abbreviation)?.1).ok())
}

/// Writes a time in UTC, so that it means the same on each host.
#[must_use]
pub fn utc(time: jiff::Timestamp) -> String {
    time.strftime("%Y-%m-%d %H:%M:%S%.f+00").to_string()
}

/// Says how a text was understood.
#[must_use]
pub fn understood(text: &str, time: &ZonedDateTime) -> String {
    format!("{:?} is {}", text.trim(), time.strftime("%Y-%m-%d %H:%M:%S%.f%:z"))
}

/// Reads the target of a restore. Returns it as the leader takes it, and for a time, how it was understood.
///
/// # Errors
/// If it is not `latest`, an LSN, `point:NAME` or a time.
pub fn restore_target(text: &str, now: &ZonedDateTime) -> Result<(String, Option<String>), BadTime> {
    if text == "latest" || text.starts_with("point:") || text.parse::<matriarch_dcs::Lsn>().is_ok() {
        return Ok((text.to_owned(), None));
    }
    let time = read(text, Direction::Past, now)?;
    Ok((utc(time.timestamp()), Some(understood(text, &time))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str, direction: Direction) -> Result<String, BadTime> {
        let now = "2027-01-06T15:00:00+01:00[Europe/Berlin]".parse().unwrap();
        read(text, direction, &now).map(|time| utc(time.timestamp()))
    }

    #[test]
    fn each_form_means_what_a_person_means() {
        let past = [
            ("14:32:10", "2027-01-06 13:32:10"),
            ("9:05", "2027-01-06 08:05:00"),
            ("15:00:01", "2027-01-05 14:00:01"),
            ("14:32:10.5 UTC", "2027-01-05 14:32:10.5"),
            ("01:00+12", "2027-01-06 13:00:00"),
            ("2027-01-06 14:32:10.123 UTC", "2027-01-06 14:32:10.123"),
            ("2027-01-06 14:32:10.123 CET", "2027-01-06 13:32:10.123"),
            ("2027-01-06 14:32:10 EST", "2027-01-06 19:32:10"),
            ("2027-01-06 14:32:10.123 +03", "2027-01-06 11:32:10.123"),
            ("2027-01-06 14:32:10 -0330", "2027-01-06 18:02:10"),
            ("2027-01-06 14:32:10.000001+00", "2027-01-06 14:32:10.000001"),
            ("2026-10-25 02:30 CEST", "2026-10-25 00:30:00"),
            ("2026/11/20 09:04Z", "2026-11-20 09:04:00"),
            ("2026-11-20T22:00[America/New_York]", "2026-11-21 03:00:00"),
            (" 2026-11-20 ", "2026-11-19 23:00:00"),
            ("90min", "2027-01-06 12:30:00"),
            ("2 hours ago", "2027-01-06 12:00:00"),
        ];
        for (text, expected) in past {
            assert_eq!(at(text, Direction::Past), Ok(format!("{expected}+00")), "{text}");
        }
        for (text, expected) in [("22:00", "21:00:00"), ("22:00:30 UTC", "22:00:30"), ("2h", "16:00:00")] {
            assert_eq!(at(text, Direction::Future), Ok(format!("2027-01-06 {expected}+00")), "{text}");
        }
    }

    #[test]
    fn a_text_that_is_not_one_time_is_refused() {
        for text in [
            "",
            " ",
            "1432",
            "14",
            "25:00",
            "tomorrow",
            "2026-13-01",
            "2026-11-20T22:00[Europe/Berlln]",
            "2 d 14:32",
        ] {
            for direction in [Direction::Past, Direction::Future] {
                assert!(matches!(at(text, direction), Err(BadTime::Form(_))), "{text}");
            }
        }
        assert!(at("2 hours ago", Direction::Future).is_err());
        assert_eq!(at("2027-01-06 14:32 IST", Direction::Past), Err(BadTime::Zone("IST".into())));
        for text in ["2026-10-25 02:30", "2026-03-29 02:30"] {
            assert!(matches!(at(text, Direction::Past), Err(BadTime::Ambiguous(..))), "{text}");
        }
    }
}
