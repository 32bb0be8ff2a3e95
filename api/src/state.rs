//! The shared state of all REST handlers: the node's status, the view of the store, the settings,
//! and the channel to the node.

use std::net::IpAddr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::body::Bytes;
use matriarch_config::Secret;
use matriarch_dcs::{ClusterView, LogLimit, Moment, PostgresRole, PostgresState, WatchedView};
use tokio::sync::{Notify, mpsc, oneshot, watch};

use crate::access::AccessRules;
use crate::change::log::Author;
use crate::command::{CommandReply, PendingCommand, RestCommand};
use crate::failed_logins::FailedLogins;
use crate::invitations::Invitations;
use crate::overview::{OtherMembers, ReportCache};
use crate::proxies::Proxies;
use crate::recording::RecentDecisions;
use crate::response::ResponseHeaders;
use crate::server::ServerInputs;
use crate::signature::SignatureChecker;
use crate::status::NodeStatus;
use crate::{documents, health};

/// How long members that elect a leader wait for a new check of PostgreSQL.
const ELECTION_REFRESH_TIMEOUT: Duration = Duration::from_millis(300);
/// How long all others wait for it. Then they get the last known status, and the check goes on.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(1);
/// How long a health check waits for a leader's PostgreSQL to take writes.
const PROMOTION_WAIT: Duration = Duration::from_millis(500);
/// A check of PostgreSQL that is not older than this counts as new.
const MAX_STATUS_AGE: Duration = Duration::from_millis(20);

/// The settings that can change while the server runs.
pub(crate) struct ApiPolicy {
    pub(crate) access: AccessRules,
    pub(crate) response_headers: ResponseHeaders,
    /// The secret of the members while the store has not answered.
    pub(crate) saved_secret: Option<Secret>,
}

/// The client of a call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Caller {
    pub(crate) address: IpAddr,
    /// SHA-256 of the client's verified certificate.
    pub(crate) certificate: Option<[u8; 32]>,
    /// True if it uses TLS.
    pub(crate) is_encrypted: bool,
}

/// The shared state of all REST handlers.
pub(crate) struct ApiState {
    pub(crate) status: watch::Receiver<Arc<NodeStatus>>,
    pub(crate) seen: watch::Receiver<WatchedView>,
    pub(crate) node: mpsc::Sender<PendingCommand>,
    pub(crate) refresh: Option<Arc<Notify>>,
    pub(crate) recent_decisions: RecentDecisions,
    pub(crate) policy: ArcSwap<ApiPolicy>,
    pub(crate) requests: AtomicU64,
    pub(crate) hostname: String,
    /// Limits the log messages about refused calls.
    pub(crate) refusals: Mutex<LogLimit>,
    /// The wrong passwords of each client.
    pub(crate) failed_logins: Mutex<FailedLogins>,
    pub(crate) reports: ReportCache,
    /// Puts a command on the list of changes.
    pub(crate) record_call: OnceLock<Box<dyn Fn(Author) + Send + Sync>>,
    pub(crate) invitations: Invitations,
    pub(crate) proxies: Proxies,
    pub(crate) signatures: SignatureChecker,
    rendered: ArcSwap<CachedDocument>,
    /// Until then, a failed health check waits: the node has just replaced another daemon.
    starting: Option<Moment>,
}

/// The last `/patroni` document. It is reused while the status does not change.
struct CachedDocument {
    status: Arc<NodeStatus>,
    fresh: bool,
    failsafe: bool,
    body: Bytes,
}

impl CachedDocument {
    fn new(status: Arc<NodeStatus>, now: Moment) -> Self {
        let body = documents::to_text(&documents::patroni(&status, now)).into();
        let (fresh, failsafe) = Self::time_fields(&status, now);
        Self { status, fresh, failsafe, body }
    }

    /// The parts of the document that depend on the current time.
    fn time_fields(status: &NodeStatus, now: Moment) -> (bool, bool) {
        (health::store_is_fresh(status, now), health::failsafe_is_active(status, now))
    }
}

impl ApiState {
    pub(crate) fn new(
        ServerInputs { status, seen, node, refresh, recent_decisions }: ServerInputs,
        policy: ApiPolicy,
        starting: Option<Moment>,
    ) -> Self {
        let rendered = CachedDocument::new(status.borrow().clone(), Moment::now());
        Self {
            status,
            seen,
            node,
            refresh,
            recent_decisions,
            policy: ArcSwap::from_pointee(policy),
            requests: AtomicU64::new(0),
            refusals: Mutex::default(),
            failed_logins: Mutex::default(),
            hostname: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            reports: ReportCache::default(),
            record_call: OnceLock::new(),
            invitations: Invitations::default(),
            proxies: Proxies::default(),
            signatures: SignatureChecker::new(),
            rendered: ArcSwap::from_pointee(rendered),
            starting,
        }
    }

    /// Returns the reports of the other members.
    pub(crate) async fn other_members(&self) -> OtherMembers {
        let (Some(view), name) = (self.view(), self.status.borrow().name.clone()) else {
            return OtherMembers::default();
        };
        self.reports.others(&view, &name).await
    }

    /// Asks the other members for each new sample, because a page is often opened only after one is lost.
    pub(crate) async fn collect_trends(&self) -> ! {
        loop {
            tokio::time::sleep(crate::statistics::INTERVAL).await;
            self.other_members().await;
        }
    }

    /// Returns the `/patroni` document. Creates it again only after a change.
    pub(crate) fn document(&self, status: Arc<NodeStatus>, now: Moment) -> Bytes {
        let last = self.rendered.load();
        let time_values = CachedDocument::time_fields(&status, now);
        if Arc::ptr_eq(&last.status, &status) && time_values == (last.fresh, last.failsafe) {
            return last.body.clone();
        }
        let rendered = CachedDocument::new(status, now);
        let body = rendered.body.clone();
        self.rendered.store(Arc::new(rendered));
        body
    }

    /// Asks the node to check PostgreSQL now, because elections use the positions in `/patroni`. If
    /// the node is busy, returns the last known status after a short time.
    pub(crate) async fn refresh_now(&self) {
        self.refresh_within(MAX_STATUS_AGE, ELECTION_REFRESH_TIMEOUT).await;
    }

    /// Asks the node to check PostgreSQL if the status is old. Waits only [`REFRESH_TIMEOUT`].
    pub(crate) async fn refresh(&self) {
        self.refresh_within(health::REFRESH_AFTER, REFRESH_TIMEOUT).await;
    }

    async fn refresh_within(&self, age: Duration, time_limit: Duration) {
        let requested_at = Moment::now();
        let Some(refresh) = &self.refresh else { return };
        let mut status = self.status.clone();
        if status.borrow_and_update().postgres.checked_at + age >= requested_at {
            return;
        }
        refresh.notify_one();
        let fresh = status.wait_for(|status| status.postgres.checked_at + MAX_STATUS_AGE >= requested_at);
        let _ = tokio::time::timeout(time_limit, fresh).await;
    }

    /// Refreshes the status if the node reports that it accepts writes.
    pub(crate) async fn refresh_if_primary(&self) {
        let is_writable = self.status.borrow().postgres.writable;
        if is_writable {
            self.refresh().await;
        }
    }

    /// Waits until a health check succeeds, if the node has just replaced another daemon. The wait
    /// also ends when the role is known.
    pub(crate) async fn wait_for_start(&self, succeeds: impl Fn(&NodeStatus) -> bool) {
        let Some(until) = self.starting.filter(|until| Moment::now() < *until) else { return };
        let mut status = self.status.clone();
        let succeeded = status.wait_for(|status| {
            let follows = status.postgres.role == PostgresRole::Replica
                && status.postgres.state == PostgresState::Running;
            follows || succeeds(status) || health::check("/primary", "", status, Moment::now()) == health::OK
        });
        let _ = tokio::time::timeout(Moment::now().until(until), succeeded).await;
    }

    /// Delays a health check that is about to succeed, at most for [`PROMOTION_WAIT`]. Otherwise HAProxy finds the new
    /// primary only with its next check.
    pub(crate) async fn wait_for_promotion(&self, path: &str, query: &str) {
        let mut status = self.status.clone();
        let decided = status.wait_for(|status| !health::succeeds_soon(path, query, status, Moment::now()));
        let _ = tokio::time::timeout(PROMOTION_WAIT, decided).await;
    }

    pub(crate) fn view(&self) -> Option<Arc<ClusterView>> {
        self.seen.borrow().view.clone()
    }

    /// True if the cluster is paused.
    pub(crate) fn paused(&self) -> bool {
        self.view().map_or_else(|| self.status.borrow().settings.pause, |view| view.modes().pause)
    }

    /// Sends a command to the node and waits for its reply. Returns the error if the request was
    /// invalid.
    pub(crate) async fn send_command(&self, command: Result<RestCommand, CommandReply>) -> CommandReply {
        let (answer, answered) = oneshot::channel();
        let command = match command {
            Ok(command) => command,
            Err(refusal) => return refusal,
        };
        if self.node.try_send(PendingCommand { command, answer }).is_err() {
            return CommandReply::text(
                503,
                "the node is stopping, or too many requests are queued; try again",
            );
        }
        answered.await.unwrap_or_else(|_| {
            CommandReply::text(503, "the node gave no answer; look at the cluster before asking again")
        })
    }
}
