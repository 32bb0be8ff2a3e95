//! The wall clock, for schedules and timestamps only. It can jump, so the cluster's deadlines must
//! not use it.

use jiff::Timestamp;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;

/// Returns the current time.
#[must_use]
pub fn now() -> Timestamp {
    Timestamp::now()
}

/// Returns the current Unix time in whole seconds.
#[must_use]
pub fn unix_time() -> u64 {
    u64::try_from(now().as_second()).unwrap_or_default()
}

/// Returns the Unix time in seconds, with a fraction.
#[must_use]
pub fn epoch(time: Timestamp) -> f64 {
    time.as_duration().as_secs_f64()
}

/// Formats a time as `2026-11-20T09:04:00.123456+00:00`, like Python's `isoformat` in UTC.
#[must_use]
pub fn iso(time: Timestamp) -> String {
    text(time, Offset::UTC, 'T')
}

/// Formats a time as `2026-11-20 07:00:39.805522+00:00`, like Patroni in JSON.
#[must_use]
pub fn patroni_format(time: Timestamp) -> String {
    text(time, Offset::UTC, ' ')
}

/// Formats a local time as `2026-11-20 07:00:39,805`, like Python's logging.
#[must_use]
pub fn log_format(time: Timestamp) -> String {
    let local = jiff::tz::TimeZone::system().to_datetime(time);
    let clock = format!("{:02}:{:02}:{:02}", local.hour(), local.minute(), local.second());
    format!("{} {clock},{:03}", local.date(), local.millisecond())
}

fn text(time: Timestamp, offset: Offset, between: char) -> String {
    let local = offset.to_datetime(time);
    let micros = local.subsec_nanosecond() / 1000;
    let fraction = if micros == 0 { String::new() } else { format!(".{micros:06}") };
    let seconds = offset.seconds();
    let sign = if seconds < 0 { '-' } else { '+' };
    let (hours, minutes) = (seconds.abs() / 3600, seconds.abs() % 3600 / 60);
    let time = format!("{:02}:{:02}:{:02}", local.hour(), local.minute(), local.second());
    format!("{}{between}{time}{fraction}{sign}{hours:02}:{minutes:02}", local.date())
}

/// Why a text cannot be used as a scheduled time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadSchedule {
    /// The text is not a time.
    #[error("it is not a valid timestamp")]
    NotATime,
    /// The text has no time zone.
    #[error("it has no time zone")]
    NoZone,
}

/// Reads an ISO 8601 time with a time zone. Also returns the text that Patroni stores (`isoformat`
/// with the same offset).
///
/// # Errors
/// [`BadSchedule`] with the problem.
pub fn schedule(given: &str) -> Result<(Timestamp, String), BadSchedule> {
    let tidy = normalize(given);
    let pieces = Pieces::parse(&tidy).map_err(|_| match tidy.parse::<jiff::civil::Time>() {
        // A time without a date.
        Ok(_) => BadSchedule::NoZone,
        Err(_) => BadSchedule::NotATime,
    })?;
    let local = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let (time, offset) = match (pieces.to_numeric_offset(), pieces.to_time_zone()) {
        (Some(offset), _) => (offset.to_timestamp(local).map_err(|_| BadSchedule::NotATime)?, offset),
        (None, Ok(Some(zone))) => {
            let time = zone.to_timestamp(local).map_err(|_| BadSchedule::NotATime)?;
            (time, zone.to_offset(time))
        }
        (None, Ok(None)) => return Err(BadSchedule::NoZone),
        // The time zone is unknown. Do not use another one instead.
        (None, Err(_)) => return Err(BadSchedule::NotATime),
    };
    Ok((time, text(time, offset, 'T')))
}

/// Converts common formats (`2026-11-20 09:04 +0000`, `... UTC`) into ISO 8601.
fn normalize(given: &str) -> String {
    let text = given.trim();
    let text = ["UTC", "GMT"]
        .iter()
        .find_map(|zone| text.strip_suffix(zone).map(|rest| format!("{}+00:00", rest.trim_end())))
        .unwrap_or_else(|| text.to_owned());
    let text = text.replace(" +", "+");
    match text.rsplit_once(" -") {
        Some((time, offset)) => format!("{time}-{offset}"),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedules_keep_their_offset() {
        for (given, kept) in [
            ("2026-11-20T09:04:00+00:00", "2026-11-20T09:04:00+00:00"),
            ("2026-11-20T09:04:00Z", "2026-11-20T09:04:00+00:00"),
            ("2026-11-20 09:04+02:00", "2026-11-20T09:04:00+02:00"),
            ("2026-11-20 09:04:05.25 -0330", "2026-11-20T09:04:05.250000-03:30"),
            ("2026-11-20T09:04 UTC", "2026-11-20T09:04:00+00:00"),
            ("2026-11-20T09:04[Europe/Berlin]", "2026-11-20T09:04:00+01:00"),
        ] {
            assert_eq!(schedule(given).unwrap().1, kept, "{given}");
        }
        assert_eq!(schedule("2026-11-20T09:04:00"), Err(BadSchedule::NoZone));
        assert_eq!(schedule("2026-11-20"), Err(BadSchedule::NoZone));
        assert_eq!(schedule("09:04"), Err(BadSchedule::NoZone));
        assert_eq!(schedule("2026-11-20T09:04[Europe/Berlln]"), Err(BadSchedule::NotATime));
        assert_eq!(schedule("tomorrow"), Err(BadSchedule::NotATime));
        assert_eq!(schedule(""), Err(BadSchedule::NotATime));
    }

    /// P085.
    #[test]
    fn times_print_as_python_prints_them() {
        let time: Timestamp = "2026-11-20T07:00:39.805522Z".parse().unwrap();
        assert_eq!(patroni_format(time), "2026-11-20 07:00:39.805522+00:00");
        assert_eq!(iso("2026-11-20T07:00:39Z".parse().unwrap()), "2026-11-20T07:00:39+00:00");
    }
}
