//! Limits repeated log messages: the same text at most once a minute, and only a few different
//! texts. The next message shows how many were left out.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::Moment;

/// Time after which the same text is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of different texts in this time.
const MAX_TEXTS: usize = 8;

/// The texts that were logged in the last minute.
#[derive(Debug, Default)]
pub struct LogLimit {
    logged: BTreeMap<String, Moment>,
    left_out: u64,
}

impl LogLimit {
    /// Returns the line to log now, if any.
    pub fn line_to_log(&mut self, text: &str, now: Moment) -> Option<String> {
        self.logged.retain(|_, at| now.since(*at) < REPEAT_INTERVAL);
        if self.logged.contains_key(text) || self.logged.len() >= MAX_TEXTS {
            self.left_out += 1;
            return None;
        }
        self.logged.insert(text.to_owned(), now);
        Some(match std::mem::take(&mut self.left_out) {
            0 => text.to_owned(),
            more => format!("{text} ({more} similar lines were suppressed)"),
        })
    }

    /// Resets the limits after a problem has ended.
    pub fn forget(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_a_few_lines_a_minute_with_a_count() {
        let mut said = LogLimit::default();
        let at = |millis| Moment::default() + Duration::from_millis(millis);
        let same = (0..120_000).filter(|millis| said.line_to_log("refused", at(*millis)).is_some()).count();
        assert_eq!(same, 2);
        assert!(said.line_to_log("refused", at(120_000)).unwrap().contains("(59999 similar lines"));
        // Many different texts, as connections from many addresses would cause.
        said.forget();
        let many = (0..60_000).filter(|n| said.line_to_log(&n.to_string(), at(*n)).is_some()).count();
        assert_eq!(many, MAX_TEXTS);
        // Two texts in turn result in two log lines.
        said.forget();
        let turns =
            (0..1000).filter(|n| said.line_to_log(["a", "b"][*n as usize % 2], at(*n)).is_some()).count();
        assert_eq!(turns, 2);
    }
}
