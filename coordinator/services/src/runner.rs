//! Runs services on a thread of their own, and owns their intervals, retries and panics. It never touches the lease.

use std::pin::pin;
use std::thread::JoinHandle;
use std::time::Duration;

use backoff::ExponentialBackoff;
use backoff::backoff::Backoff as _;
use futures::future::poll_fn;
use matriarch_api::problem::{Kind, Problem};
use matriarch_dcs::Dcs;
use matriarch_member::service::ServiceName;
use matriarch_member::shared::Shared;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

use crate::background::Background;

/// The shortest and the longest pause after a pass with a problem.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(4));
/// A thread that takes no work for this time is blocked.
const BLOCK_TIME: Duration = Duration::from_secs(10);
/// How often that is tried.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// How long the daemon waits at its end for the services to end their programs.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// When the next pass is due, or why this one has failed. The runner reports the problem until a pass succeeds.
pub type Outcome = Result<Duration, Problem>;

/// Work that compares what is with what should be.
pub trait Service: Send + 'static {
    const NAME: ServiceName;
    /// The time before the first pass.
    const DELAY: Duration = Duration::ZERO;
    /// A pass that takes longer is ended, and the service is built anew.
    const TIME_LIMIT: Duration = Duration::from_secs(600);

    /// One pass. It must be safe to repeat.
    fn pass(&mut self, background: &Background) -> impl Future<Output = Outcome> + Send;

    /// Returns if the next pass is due early.
    fn wake(_background: &Background) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }
}

/// Repeats the passes of a service. Returns only if one is overdue.
async fn repeat<S: Service>(mut service: S, background: Background) {
    let (initial_interval, max_interval) = RETRY_PAUSES;
    let mut retries =
        ExponentialBackoff { initial_interval, max_interval, max_elapsed_time: None, ..Default::default() };
    let (mut pause, mut reported) = (S::DELAY, None);
    loop {
        drop(tokio::time::timeout(pause, S::wake(&background)).await);
        let Ok(outcome) = tokio::time::timeout(S::TIME_LIMIT, service.pass(&background)).await else {
            return;
        };
        let topic = outcome.as_ref().err().map(Problem::topic);
        if let Some(ended) =
            std::mem::replace(&mut reported, topic).filter(|it| Some(it) != reported.as_ref())
        {
            background.problems.clear(ended);
        }
        pause = match outcome {
            Ok(pause) => {
                retries.reset();
                pause
            }
            Err(problem) => {
                background.problems.report(problem);
                retries.next_backoff().unwrap_or(max_interval)
            }
        };
    }
}

/// One thread with its services.
pub struct Runner {
    name: &'static str,
    runtime: Handle,
    background: Background,
    /// The service that has last used the thread.
    last: watch::Sender<ServiceName>,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Runner {
    /// Starts the thread. `prepare` runs there first, and so does `connect`: a socket needs the thread that opened it.
    pub async fn start(
        name: &'static str,
        shared: Shared,
        prepare: fn(),
        connect: impl Future<Output = anyhow::Result<Dcs>> + Send + 'static,
    ) -> anyhow::Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(128).build()?;
        let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            prepare();
            let _ = runtime.block_on(stopped);
            runtime.shutdown_background();
        })?;
        let background = Background::new(shared, handle.spawn(connect).await??);
        let last = watch::Sender::new(ServiceName::Housekeeping);
        let runner = Self { name, runtime: handle, background, last, stop, thread };
        runner.add_endless(ServiceName::Housekeeping, Background::follow_snapshots);
        Ok(runner)
    }

    pub const fn background(&self) -> &Background {
        &self.background
    }

    /// Adds a service. `make` builds it, and again after each failure.
    pub fn add<S: Service>(&self, make: impl Fn() -> S + Send + Sync + 'static) {
        self.add_endless(S::NAME, move |background| repeat(make(), background));
    }

    /// Adds a service that waits for events itself, so that its one pass lasts as long as the daemon.
    pub fn add_endless<W: Future<Output = ()> + Send + 'static>(
        &self,
        name: ServiceName,
        make: impl Fn(Background) -> W + Send + Sync + 'static,
    ) {
        let (background, last) = (self.background.clone(), self.last.clone());
        self.runtime.spawn(async move {
            let mut work = pin!(name.keep_running(background.problems.clone(), || make(background.clone())));
            poll_fn(|context| {
                last.send_replace(name);
                work.as_mut().poll(context)
            })
            .await;
        });
    }

    /// Reports the thread while it is blocked. It runs on another one, and never returns.
    pub async fn watch(&self) {
        let (problems, topic) = (&self.background.problems, Kind::BlockedServices.of(self.name));
        loop {
            let mut probe = self.runtime.spawn(async {});
            if tokio::time::timeout(BLOCK_TIME, &mut probe).await.is_err() {
                let cause = format!("the service \"{}\" blocks it", *self.last.borrow());
                let remedy = "check the disks; if it lasts, run matriarchctl handover CLUSTER MEMBER and report this bug";
                problems.report(topic.clone().because(cause, remedy));
                self.background.refresh.notify_one();
                drop(probe.await);
                problems.clear(topic.clone());
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Ends the services, and with them the programs that they have started.
    pub async fn stop(self) {
        drop(self.stop);
        drop(
            tokio::time::timeout(EXIT_TIMEOUT, tokio::task::spawn_blocking(move || self.thread.join())).await,
        );
    }
}
