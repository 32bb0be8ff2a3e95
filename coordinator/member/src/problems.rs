//! The lasting problems of this member, for `list`, `why`, `/patroni`, the metrics and the events. The kind of a
//! problem says when it is shown.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use matriarch_api::problem::{Kind, Nature, Problem, Topic};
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

/// The problems of this member. Clones are the same list.
#[derive(Debug, Clone, Default)]
pub struct Problems(Arc<Mutex<BTreeMap<Topic, FailingWork>>>);

/// No service can answer now.
#[derive(Debug, thiserror::Error)]
#[error("the services of this member are blocked: see matriarchctl list")]
pub struct ServicesBlocked;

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

impl Problems {
    /// Notes a problem, or without a cause its end. Returns true if the cause is new, so that it can be logged once.
    /// An alarm is logged here.
    pub fn note(&self, topic: impl Into<Topic>, cause: Option<impl Display>, remedy: &str) -> bool {
        match cause {
            Some(cause) => self.report(topic.into().because(cause, remedy)),
            None => {
                self.clear(topic);
                false
            }
        }
    }

    /// Like [`Self::note`] with a cause.
    pub fn report(&self, problem: Problem) -> bool {
        self.report_since(problem, Moment::now())
    }

    /// Notes that a problem has ended.
    pub fn clear(&self, topic: impl Into<Topic>) {
        self.list().remove(&topic.into());
    }

    /// Shows a known problem at once. Returns true if it was not yet.
    pub fn escalate(&self, topic: impl Into<Topic>) -> bool {
        self.list()
            .get_mut(&topic.into())
            .is_some_and(|failing| !std::mem::replace(&mut failing.is_alarm, true))
    }

    /// Like [`Self::report`], for a problem that has begun earlier.
    pub fn report_since(&self, problem: Problem, since: Moment) -> bool {
        let (topic, Problem { kind, cause, remedy, .. }) = (problem.topic(), problem);
        let tries = matches!(kind.nature(), Nature::Repeated(_)).into();
        let is_new = self.add(topic.clone(), &cause, &remedy, tries, since);
        if matches!(kind.nature(), Nature::Alarm(_)) && self.escalate(topic.clone()) {
            let start = match kind {
                Kind::Unfit => "this member is unfit, because ".to_owned(),
                Kind::RunService | Kind::BlockedServices => format!("cannot {}: ", topic.work()),
                _ => String::new(),
            };
            tracing::error!("{start}{cause}: {remedy}");
        }
        is_new
    }

    fn add(&self, what: Topic, cause: &str, way_out: &str, tries: u32, now: Moment) -> bool {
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
                    kind: what.kind,
                    subject: what.subject.clone(),
                    what: what.work(),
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

    /// Returns true if this problem lasts.
    pub fn is_known(&self, topic: impl Into<Topic>) -> bool {
        self.list().contains_key(&topic.into())
    }

    /// Waits for the answer of a service.
    ///
    /// # Errors
    /// As soon as the services are known to be blocked.
    pub async fn unless_blocked<T>(&self, answer: impl Future<Output = T>) -> Result<T, ServicesBlocked> {
        let is_blocked = async {
            while !self.is_known(Kind::BlockedServices.of("services")) {
                tokio::time::sleep(Duration::from_millis(250)).await;
            }
        };
        tokio::select! {
            biased;
            () = is_blocked => Err(ServicesBlocked),
            answer = answer => Ok(answer),
        }
    }

    /// Returns the problems of these kinds, also those that are not shown yet.
    pub fn of_kinds(&self, kinds: &[Kind]) -> Vec<Problem> {
        let list = self.list();
        let found = list.iter().filter(|(topic, _)| kinds.contains(&topic.kind));
        found.map(|(topic, failing)| topic.clone().because(&failing.cause, &failing.way_out)).collect()
    }

    fn list(&self) -> MutexGuard<'_, BTreeMap<Topic, FailingWork>> {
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
    // An object store explains a refusal in XML, below the request and its headers.
    let why = rest.split_once("<Message>").and_then(|(_, text)| Some(text.split_once('<')?.0)).or(why);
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

    fn reported(problems: &Problems, now: u64) -> Vec<(String, u32, String)> {
        problems.reported(at(now)).into_iter().map(|one| (one.subject, one.tries, one.cause)).collect()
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
        let problems = Problems::default();
        let fail = |what: &str, cause: &str, now| {
            problems.add(Kind::RunCallback.of(what), cause, "mend it", 1, at(now))
        };
        fail("write", "no room", 0);
        fail("write", "no room", 30);
        assert_eq!(reported(&problems, 59), []);
        assert_eq!(reported(&problems, 60), [("write".into(), 2, "no room".into())]);
        fail("write", "refused", 61);
        assert_eq!(reported(&problems, 62), [("write".into(), 3, "refused".into())], "the newest cause");
        problems.clear(Kind::RunCallback.of("write"));
        fail("write", "no room", 70);
        assert_eq!(reported(&problems, 129), [], "another row of failures");
    }

    #[test]
    fn what_fails_once_is_not_tried_again_and_what_is_given_up_is_forgotten() {
        let problems = Problems::default();
        problems.add(Kind::RunCallback.of("call"), "no such program", "", 1, at(0));
        assert_eq!(reported(&problems, 100), []);
        problems.add(Kind::RunCallback.of("call"), "no such program", "", 1, at(100));
        assert_eq!(reported(&problems, 400).len(), 1);
        assert_eq!(reported(&problems, 401), [], "it was tried every 100 s before");
    }

    #[test]
    fn a_state_lasts_until_it_is_said_to_have_ended_and_numbers_change_no_cause() {
        let problems = Problems::default();
        problems.add(Kind::RunCallback.of("receive"), "nothing after 0/3000148", "", 0, at(0));
        problems.add(Kind::RunCallback.of("receive"), "nothing after 0/30001F0", "", 0, at(50));
        assert_eq!(reported(&problems, 5000), [("receive".into(), 0, "nothing after 0/3000148".into())]);
        problems.clear(Kind::RunCallback.of("receive"));
        assert_eq!(reported(&problems, 5001), []);
    }

    #[test]
    fn a_refused_client_is_not_the_cause_of_a_failed_start() {
        let log =
            "it ended:\nFATAL:  could not restore file\nFATAL:  the database system is in recovery mode";
        assert_eq!(summary(log), "it ended: FATAL:  could not restore file");
    }
}
