//! Limits the attempts of one request: how many, and how long each may take.

use std::time::Duration;

use crate::store::retry::RetryDelays;
use crate::store::{StoreError, Timeouts};
use crate::{Moment, format_duration};

/// The attempts of one request.
pub(crate) struct RequestAttempts {
    started: Moment,
    end: Moment,
    each: Option<Duration>,
    pauses: RetryDelays,
    /// Number of failures since the last pause.
    failures: usize,
    pause: Option<Duration>,
    pub(crate) logins: u32,
    /// The last reason that a server gave for a failure.
    last_reason: Option<String>,
    /// The last attempt without an answer, if it came later than `last_reason`.
    silence: Option<String>,
    /// The error to return at the end, if it says more than "unreachable".
    pub(crate) last: Option<StoreError>,
}

impl RequestAttempts {
    /// Boxed to keep the callers' futures small.
    pub fn new(time_limit: Timeouts) -> Box<Self> {
        let started = Moment::now();
        Box::new(Self {
            started,
            end: started + time_limit.total,
            each: time_limit.each,
            pauses: RetryDelays::new(Duration::from_millis(50), Duration::from_millis(800)),
            failures: 0,
            pause: None,
            logins: 0,
            last_reason: None,
            silence: None,
            last: None,
        })
    }

    /// Waits for the pause. Returns the timeout of the next attempt, or `None` if the time is over.
    pub async fn next(&mut self) -> Option<Duration> {
        if let Some(pause) = self.pause.take() {
            let left = Moment::now().until(self.end);
            if left <= pause {
                return None;
            }
            tokio::time::sleep(pause).await;
        }
        let left = Moment::now().until(self.end);
        if left.is_zero() {
            return None;
        }
        Some(
            self.each
                .unwrap_or((left / 2).min(Timeouts::ATTEMPT_TIMEOUT))
                .max(Duration::from_millis(20))
                .min(left),
        )
    }

    /// Records a failed attempt. After all `servers` have failed, there is a pause.
    pub fn failed(&mut self, servers: usize, why: String) {
        self.last_reason = Some(why);
        self.silence = None;
        self.count(servers);
    }

    /// Records an attempt without an answer. An earlier reason is kept, because the last attempt
    /// often has little time and its silence says little.
    pub fn unanswered(&mut self, servers: usize, silence: String) {
        self.silence = Some(silence);
        self.count(servers);
    }

    fn count(&mut self, servers: usize) {
        self.failures += 1;
        if self.failures >= servers {
            self.failures = 0;
            self.pause = Some(self.pauses.next());
        }
    }

    /// Adds the total waiting time to the text.
    pub fn with_total_time(&self, silence: &str) -> String {
        format!("{silence} within {}", format_duration(&Moment::now().since(self.started)))
    }

    /// Returns the error after all attempts have failed.
    pub fn final_error(self) -> StoreError {
        let why = match (&self.last_reason, &self.silence) {
            (Some(last_reason), Some(silence)) => format!("{last_reason}; after that, {silence}"),
            (Some(why), None) => why.clone(),
            (None, Some(silence)) => self.with_total_time(silence),
            (None, None) => "there was no time to ask".to_owned(),
        };
        self.last.unwrap_or(StoreError::Unreachable(why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_does_not_hide_an_earlier_error() {
        let attempts = || RequestAttempts::new(Timeouts::once(Duration::from_secs(1)));
        let why = |attempts: Box<RequestAttempts>| attempts.final_error().to_string();
        let silence = "s1 did not answer";
        assert!(why(attempts()).ends_with("there was no time to ask"));
        let mut silent = attempts();
        silent.unanswered(1, silence.to_owned());
        assert!(why(silent).ends_with("s1 did not answer within 0.1 s"));
        let mut refused = attempts();
        refused.unanswered(1, silence.to_owned());
        refused.failed(1, "the certificate is not valid for s1".to_owned());
        refused.unanswered(1, silence.to_owned());
        assert!(why(refused).ends_with("the certificate is not valid for s1; after that, s1 did not answer"));
    }
}
