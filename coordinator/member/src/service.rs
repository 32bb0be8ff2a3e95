//! Keeps a bug in side work away from the primary. A panic there is an alarm, and the work begins again.
//!
//! What guards the primary, such as the watch of the store, is not a service: its end stops the daemon.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use backoff::ExponentialBackoff;
use backoff::backoff::Backoff as _;
use futures::FutureExt as _;
use matriarch_api::problem::Kind;

use crate::problems::Problems;

/// A service that has run for this time has recovered. It is the longest pause after a panic too.
const RECOVERY_TIME: Duration = Duration::from_secs(30);
/// The pause after the panic of one pass.
const PASS_PAUSE: Duration = Duration::from_secs(10);
const WAY_OUT: &str =
    "report this bug with the daemon's log; the work is tried again, and Postgres is not affected";

/// Work that no decision about the primary waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the texts say it")]
pub enum ServiceName {
    AccessRules,
    Announcement,
    Archive,
    Backups,
    Changes,
    Commands,
    Declarations,
    Events,
    Followers,
    Housekeeping,
    HelmVerdict,
    KubernetesRouting,
    KubernetesSecrets,
    Maintenance,
    Outages,
    PageChecks,
    PasswordDirectory,
    PgBouncer,
    Pool,
    Quarantine,
    Sessions,
    SettingsFile,
    Statistics,
    StrayPrimaries,
    Warming,
}

impl fmt::Display for ServiceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::AccessRules => "watch of access rules",
            Self::Changes => "list of changes",
            Self::HelmVerdict => "verdict for Helm",
            Self::Archive => "archive",
            Self::Backups => "backups",
            Self::Commands => "commands",
            Self::Declarations => "declared roles and databases",
            Self::Events => "events",
            Self::Announcement => "announcement to the source",
            Self::Followers => "watch of followers",
            Self::Housekeeping => "housekeeping",
            Self::KubernetesRouting => "Kubernetes routing",
            Self::KubernetesSecrets => "Kubernetes Secrets",
            Self::Maintenance => "maintenance window",
            Self::Outages => "watch for outages",
            Self::PageChecks => "page checks",
            Self::PasswordDirectory => "password directory",
            Self::PgBouncer => "PgBouncer routing",
            Self::Pool => "pool",
            Self::Quarantine => "quarantine",
            Self::Sessions => "watch of sessions",
            Self::SettingsFile => "settings file",
            Self::Statistics => "statistics",
            Self::StrayPrimaries => "watch for stray primaries",
            Self::Warming => "cache warming",
        })
    }
}

impl ServiceName {
    /// Runs work that should last as long as the daemon. `make` builds it anew after each end.
    pub async fn keep_running<W: Future<Output = ()>>(self, problems: Problems, make: impl Fn() -> W) {
        self.restart_forever(problems, make, RECOVERY_TIME).await;
    }

    async fn restart_forever<W: Future<Output = ()>>(
        self,
        problems: Problems,
        make: impl Fn() -> W,
        recovery: Duration,
    ) {
        let mut pauses = ExponentialBackoff {
            max_interval: recovery,
            max_elapsed_time: None,
            ..ExponentialBackoff::default()
        };
        loop {
            let mut work = Box::pin(self.catch_panic(async { make().await }));
            let ended = match tokio::time::timeout(recovery, &mut work).await {
                Ok(ended) => ended,
                Err(_) => {
                    self.report(&problems, None);
                    pauses.reset();
                    work.await
                }
            };
            self.report(&problems, Some(ended.err().unwrap_or_else(|| "it has ended".to_owned())));
            tokio::time::sleep(pauses.next_backoff().unwrap_or(recovery)).await;
        }
    }

    /// Runs one pass of work that the main loop repeats. After a panic it returns `None`, and only after a pause.
    pub async fn pass<T>(self, problems: Problems, work: impl Future<Output = T>) -> Option<T> {
        let ended = Box::pin(self.catch_panic(work)).await;
        self.report(&problems, ended.as_ref().err().cloned());
        if ended.is_err() {
            tokio::time::sleep(PASS_PAUSE).await;
        }
        ended.ok()
    }

    /// The text of the panic goes only to the log, because it may have any data and alarms need no login.
    async fn catch_panic<T>(self, work: impl Future<Output = T>) -> Result<T, String> {
        #[cfg(debug_assertions)]
        let work = async {
            tokio::select! {
                biased;
                never = self.obey_test() => never,
                done = work => done,
            }
        };
        AssertUnwindSafe(work).catch_unwind().await.map_err(|_| "it has panicked".to_owned())
    }

    /// Panics or blocks when a test makes the file `<service>.panic` or `<service>.block` in the directory that this
    /// variable names.
    #[cfg(debug_assertions)]
    async fn obey_test(self) -> ! {
        const PAUSE: Duration = Duration::from_millis(200);
        let Some(dir) = std::env::var_os("MATRIARCH_TEST_SERVICE_FAULTS") else {
            std::future::pending::<!>().await
        };
        let file = |fault: &str| std::path::Path::new(&dir).join(format!("{self:?}.{fault}"));
        loop {
            assert!(std::fs::remove_file(file("panic")).is_err(), "a test has asked for this");
            while file("block").exists() {
                std::thread::park_timeout(PAUSE);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn report(self, problems: &Problems, cause: Option<String>) {
        problems.note(Kind::RunService.of(self), cause, WAY_OUT);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use matriarch_dcs::Moment;

    use super::*;

    fn alarms(problems: &Problems) -> String {
        problems.reported(Moment::now()).into_iter().map(|it| format!("{}: {}", it.what, it.cause)).collect()
    }

    #[tokio::test]
    async fn a_service_that_panics_or_ends_is_named_and_recovers() {
        let (problems, seen) = (Problems::default(), RefCell::new(Vec::new()));
        let make = || {
            seen.borrow_mut().push(alarms(&problems));
            let start = seen.borrow().len();
            assert_ne!(start, 1, "a bug in the constructor");
            async move {
                assert_ne!(start, 3, "a bug in the work");
                if start > 3 {
                    std::future::pending::<()>().await;
                }
            }
        };
        let recovers = async {
            while seen.borrow().len() < 4 || !alarms(&problems).is_empty() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            () = ServiceName::Warming.restart_forever(problems.clone(), make, Duration::from_millis(50)) => unreachable!(),
            recovered = tokio::time::timeout(Duration::from_secs(60), recovers) => recovered.unwrap(),
        }
        let [panicked, ended] =
            ["panicked", "ended"].map(|how| format!("run the service \"cache warming\": it has {how}"));
        assert_eq!(*seen.borrow(), ["", &panicked, &ended, &panicked]);
    }

    #[test]
    fn a_pass_that_panics_is_an_alarm_until_the_next_one_ends() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let (_entered, problems) = (runtime.enter(), Problems::default());
        let pass = |divisor: u32| {
            ServiceName::Backups.pass(problems.clone(), async move { 6 / divisor }).now_or_never()
        };
        assert_eq!(pass(0), None, "it pauses");
        assert_eq!(alarms(&problems), "run the service \"backups\": it has panicked");
        assert_eq!((pass(2), alarms(&problems)), (Some(Some(3)), String::new()));
    }
}
