//! Formats actions that fail repeatedly, for `list` and `why`.

use jiff::{Timestamp, tz::TimeZone};
use matriarch_api::status::Retrying;
use serde_json::Value;

/// Reads the list from a member's status.
#[must_use]
pub fn read(list: Option<&Value>) -> Vec<Retrying> {
    list.and_then(|list| serde_json::from_value(list.clone()).ok()).unwrap_or_default()
}

/// Returns one line with start time, action, cause and solution.
#[must_use]
pub fn line(retry: &Retrying) -> String {
    let since = i64::try_from(retry.since).ok().and_then(|since| Timestamp::from_second(since).ok());
    let since = since.unwrap_or_default().to_zoned_datetime(TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S");
    let times = if retry.tries > 0 { format!(" ({} times)", retry.tries) } else { String::new() };
    let cause = retry.cause.trim_end_matches('.');
    format!(
        "has tried since {since}{times} to {}, without success: {cause}. Solution: {}",
        retry.what, retry.way_out
    )
}
