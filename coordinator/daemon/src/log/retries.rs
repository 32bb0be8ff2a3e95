//! Work that this node repeats without success. After a minute it is shown by `list`, `why`,
//! `/patroni` and the metrics.
//!
//! All code that repeats work reports here, from any task; clones share one list:
//!
//! ```text
//! self.retries.failed("write the member record", &error, "make room in the store");
//! self.retries.succeeded("write the member record");
//! ```
//!
//! The first text completes "has tried since 10:03 to …" and must not change between tries. The
//! cause is one sentence. The way out says what the operator can do. Use [`Retries::state`] for a
//! lasting state that is not a repeated try.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use matriarch_api::status::Retrying;
use matriarch_api::wall_clock;
use matriarch_config::private_text;
use matriarch_dcs::Moment;

/// Failures are published after this time.
const REPORT_DELAY: Duration = Duration::from_secs(60);
/// A failure that does not repeat within this time is removed.
const FORGET_DELAY: Duration = Duration::from_secs(900);
/// Work that was not tried again for this many times its longest interval was given up.
const GIVE_UP_INTERVALS: u32 = 3;
/// The shortest time after which work counts as given up.
const MIN_GIVE_UP_TIME: Duration = Duration::from_secs(90);

/// Name of this work in the list. The start of the daemon reports it too.
pub const STORE: &str = "reach the store";

/// The failures in a row of each kind of work. Clones are the same list.
#[derive(Debug, Clone, Default)]
pub struct Retries(Arc<Mutex<BTreeMap<String, FailingWork>>>);

/// One kind of failing work.
#[derive(Debug)]
struct FailingWork {
    since: Moment,
    last: Moment,
    /// The longest time between two failures.
    interval: Duration,
    /// 0 for a lasting state, which ends only when it is reported as ended.
    tries: u32,
    cause: String,
    way_out: String,
    /// True if it is reported at once.
    is_alarm: bool,
}

impl FailingWork {
    /// Returns true if the work was not tried again for so long that it was given up.
    fn is_over(&self, now: Moment) -> bool {
        let time_limit = match self.tries {
            0 => return false,
            1 => FORGET_DELAY,
            _ => (self.interval * GIVE_UP_INTERVALS).clamp(MIN_GIVE_UP_TIME, FORGET_DELAY),
        };
        now.since(self.last) > time_limit
    }
}

impl Retries {
    /// Notes a failed try. `what` completes "has tried to …".
    pub fn failed(&self, what: impl Into<String>, cause: &impl Display, way_out: &str) {
        self.failed_with_new_cause(what, cause, way_out);
    }

    /// Notes a failed try like [`Retries::failed`]. Returns true if the cause is new, so that it can
    /// be logged once.
    pub fn failed_with_new_cause(
        &self,
        what: impl Into<String>,
        cause: &impl Display,
        way_out: &str,
    ) -> bool {
        self.note(what.into(), &cause.to_string(), way_out, 1, Moment::now())
    }

    /// Notes that the work succeeded, or is not needed any more.
    pub fn succeeded(&self, what: &str) {
        self.list().remove(what);
    }

    /// Notes a bad state with its cause. Without a cause, the state has ended.
    pub fn state(&self, what: &str, cause: Option<String>, way_out: &str) {
        match cause {
            Some(cause) => {
                self.note(what.to_owned(), &cause, way_out, 0, Moment::now());
            }
            None => self.succeeded(what),
        }
    }

    /// Like [`Retries::state`], for a state that only an operator can end. It is reported at once. Returns true if it
    /// has just begun.
    pub fn alarm(&self, what: &str, cause: Option<String>, way_out: &str) -> bool {
        self.state(what, cause, way_out);
        self.list().get_mut(what).is_some_and(|failing| !std::mem::replace(&mut failing.is_alarm, true))
    }

    /// Notes a bad state that has begun earlier, so that it is reported a minute after its beginning.
    pub fn state_since(&self, what: &str, cause: &str, way_out: &str, since: Moment) {
        self.note(what.to_owned(), cause, way_out, 0, since);
    }

    fn note(&self, what: String, cause: &str, way_out: &str, tries: u32, now: Moment) -> bool {
        let cause = summary(cause);
        let mut list = self.list();
        list.retain(|_, failing| !failing.is_over(now));
        let known = list.entry(what).or_insert_with(|| FailingWork {
            since: now,
            last: now,
            interval: Duration::ZERO,
            tries: 0,
            cause: String::new(),
            way_out: String::new(),
            is_alarm: false,
        });
        known.interval = known.interval.max(now.since(known.last));
        (known.last, known.tries) = (now, known.tries.saturating_add(tries));
        way_out.clone_into(&mut known.way_out);
        // If only numbers in the cause differ, keep the old text, because it is the label of a
        // metric.
        let is_new = !same_words(&known.cause, &cause);
        if is_new {
            known.cause = cause;
        }
        is_new
    }

    /// Returns all work that has failed for a minute, oldest first. A single failed try is left out.
    pub fn reported(&self, now: Moment) -> Vec<Retrying> {
        let mut list = self.list();
        list.retain(|_, failing| !failing.is_over(now));
        let is_reported = |failing: &FailingWork| {
            failing.is_alarm || (failing.tries != 1 && now.since(failing.since) >= REPORT_DELAY)
        };
        let mut entries: Vec<(Moment, Retrying)> = list
            .iter()
            .filter(|(_, failing)| is_reported(failing))
            .map(|(what, failing)| {
                let retrying = Retrying {
                    what: what.clone(),
                    since: epoch_of(failing.since, now),
                    tries: failing.tries,
                    cause: failing.cause.clone(),
                    way_out: failing.way_out.clone(),
                };
                (failing.since, retrying)
            })
            .collect();
        entries.sort_by_key(|(since, _)| *since);
        entries.into_iter().map(|(_, retrying)| retrying).collect()
    }

    /// Returns true if this work fails, or this bad state lasts.
    pub fn is_known(&self, what: &str) -> bool {
        self.list().contains_key(what)
    }

    /// Returns the work that fails now and begins with these words, with the causes. It does not wait
    /// for a minute.
    pub fn failing(&self, prefix: &str) -> Vec<(String, String)> {
        let list = self.list();
        let found = list.iter().filter(|(what, _)| what.starts_with(prefix));
        found.map(|(what, failing)| (what.clone(), failing.cause.clone())).collect()
    }

    fn list(&self) -> MutexGuard<'_, BTreeMap<String, FailingWork>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns true if the texts differ only in decimal or hexadecimal digits, such as those of an LSN.
fn same_words(one: &str, other: &str) -> bool {
    let words = |text: &str| {
        text.chars().filter(|letter| !matches!(letter, '0'..='9' | 'A'..='F')).collect::<String>()
    };
    words(one) == words(other)
}

/// Summary of a failure in one line: the last `FATAL`, `PANIC` or `ERROR` line of the Postgres log,
/// without time and process.
pub fn summary(failure: &str) -> String {
    let Some((first, rest)) = failure.split_once('\n') else { return failure.to_owned() };
    // Cut the text without its marks, and then mark all that was taken from it.
    let (is_private, rest) = (private_text::is_marked(rest), private_text::unmark(rest));
    let why = ["FATAL:", "PANIC:", "ERROR:", "error:"].iter().find_map(|word| {
        // A client that comes too early gets such an error. It is not the cause of a failure.
        let is_refused_client = |line: &&str| {
            line.contains("FATAL:  the database system is ") && !line.contains("could not connect")
        };
        rest.lines()
            .rev()
            .filter(|line| !is_refused_client(line))
            .find_map(|line| line.find(word).and_then(|from| line.get(from..)))
    });
    let why = why.or(rest.lines().last()).unwrap_or_default().trim();
    // For an error in a configuration file, Postgres writes the cause into an earlier line.
    let is_summary =
        why.ends_with("contains errors") || why.contains("could not load ") && why.ends_with(".conf");
    let before = rest.lines().take_while(|line| is_summary && !line.contains(why));
    let next = rest.lines().skip_while(|line| !line.contains(why)).nth(1);
    let detail = next.and_then(|line| line.split_once("DETAIL:"));
    let why = match before.filter_map(|line| line.split_once("LOG:")).last().or(detail) {
        Some((_, cause)) => format!("{why}: {}", cause.trim()),
        None => why.to_owned(),
    };
    format!("{first} {}", if is_private { private_text::mark(&why) } else { why })
}

/// Converts a moment in the past to epoch seconds.
pub fn epoch_of(at: Moment, now: Moment) -> u64 {
    let seconds = wall_clock::now().as_second() - i64::try_from(now.since(at).as_secs()).unwrap_or_default();
    u64::try_from(seconds).unwrap_or_default()
}
#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment::default() + Duration::from_secs(10_000 + seconds)
    }

    fn reported(retries: &Retries, now: u64) -> Vec<(String, u32, String)> {
        retries.reported(at(now)).into_iter().map(|one| (one.what, one.tries, one.cause)).collect()
    }

    #[test]
    fn an_error_of_postgres_is_told_with_its_cause() {
        let told = |cause: &str, fatal: &str| {
            summary(&format!(
                "ended:\n[7] LOG:  starting\n[7] LOG:  {cause}\n[7] FATAL:  {fatal}\n[7] LOG:  shut down"
            ))
        };
        for fatal in ["could not load pg_hba.conf", "configuration file \"a.conf\" contains errors"] {
            assert_eq!(told("no such file", fatal), format!("ended: FATAL:  {fatal}: no such file"));
        }
        assert_eq!(told("listening", "no room"), "ended: FATAL:  no room");
        assert_eq!(told("listening", "wrong files\n[7] DETAIL:  of 15"), "ended: FATAL:  wrong files: of 15");
    }

    #[test]
    fn a_failure_is_told_after_a_minute_and_until_a_success() {
        let retries = Retries::default();
        let fail = |what: &str, cause: &str, now| retries.note(what.into(), cause, "mend it", 1, at(now));
        fail("write", "no room", 0);
        fail("write", "no room", 30);
        assert_eq!(reported(&retries, 59), []);
        assert_eq!(reported(&retries, 60), [("write".into(), 2, "no room".into())]);
        fail("write", "refused", 61);
        assert_eq!(reported(&retries, 62), [("write".into(), 3, "refused".into())], "the newest cause");
        retries.succeeded("write");
        fail("write", "no room", 70);
        assert_eq!(reported(&retries, 129), [], "another row of failures");
    }

    #[test]
    fn what_fails_once_is_not_tried_again_and_what_is_given_up_is_forgotten() {
        let retries = Retries::default();
        retries.note("call".into(), "no such program", "", 1, at(0));
        assert_eq!(reported(&retries, 100), []);
        retries.note("call".into(), "no such program", "", 1, at(100));
        assert_eq!(reported(&retries, 400).len(), 1);
        assert_eq!(reported(&retries, 401), [], "it was tried every 100 s before");
    }

    #[test]
    fn a_state_lasts_until_it_is_said_to_have_ended_and_numbers_change_no_cause() {
        let retries = Retries::default();
        retries.note("receive".into(), "nothing after 0/3000148", "", 0, at(0));
        retries.note("receive".into(), "nothing after 0/30001F0", "", 0, at(50));
        assert_eq!(reported(&retries, 5000), [("receive".into(), 0, "nothing after 0/3000148".into())]);
        retries.state("receive", None, "");
        assert_eq!(reported(&retries, 5001), []);
    }

    #[test]
    fn a_refused_client_is_not_the_cause_of_a_failed_start() {
        let log =
            "it ended:\nFATAL:  could not restore file\nFATAL:  the database system is in recovery mode";
        assert_eq!(summary(log), "it ended: FATAL:  could not restore file");
    }
}
