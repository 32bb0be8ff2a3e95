//! Waits for the store when the daemon starts. If the store stays away, stops a primary that
//! already runs, because its lease may have expired.
//!
//! REST is served during the wait. Health checks fail. `/patroni`, `/why` and the metrics say what the
//! node waits for.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use matriarch_api::command::{CommandReply, PendingCommand, RestCommand};
use matriarch_api::problem::Kind;
use matriarch_api::recording::RecentDecisions;
use matriarch_api::server::{RestServer, ServerInputs, ServerSettings};
use matriarch_api::status::{NodeStatus, StoreStatus};
use matriarch_api::wall_clock;
use matriarch_config::{ClusterConfig, NodeConfig, SECRET_FILE, Secret, StoreConfig};
use matriarch_core::Reason;
use matriarch_dcs::{
    ClusterKeys, ClusterView, Dcs, Moment, PostgresRole, PostgresState, StoreError, WatchedView,
};
use matriarch_member::log::RateLimit;
use matriarch_member::problems::Problems;
use matriarch_member::settings::{Settings, source};
use matriarch_node::keyring::exchange;
use matriarch_node::lease::error_chain;
use matriarch_node::store::StoreConnection;
use matriarch_os::systemd::{
    Signal, SystemdState, {self},
};
use matriarch_postgres::controldata::{
    DbState, {self},
};
use matriarch_postgres::process::{
    FoundProcesses, {self},
};
use matriarch_postgres::start_stop::{
    ShutdownMode, {self},
};
use matriarch_postgres::{Paths, run_blocking};
use matriarch_services::events::{Events, WriteState};
use tokio::sync::{mpsc, watch};

use super::StartupChecks;
use super::health_checks::HealthCheckProcess;

/// Pause between two tries.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Timeout for one try.
const TIMEOUT: Duration = Duration::from_secs(5);
/// After this time without the store, systemd is told that the daemon has started. The boot of the host waits for that.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time without the store, the event `no_writes` is sent. An election in the store is shorter.
const OUTAGE_DELAY: Duration = Duration::from_secs(10);
/// Time between two checks for a primary, while the store does not answer.
const PRIMARY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Waits for the store. `None` if the daemon is stopped meanwhile. A running primary is stopped
/// at `checks.grace_end`.
///
/// # Errors
/// If the store refuses this node permanently.
pub(super) async fn wait(
    checks: &mut super::StartupChecks,
    problems: &Problems,
) -> anyhow::Result<Option<(Dcs, ClusterView)>> {
    let (paths, scope, grace_end) = (checks.paths.clone(), checks.node.scope.clone(), checks.grace_end);
    let (rest, mut inbox) = EarlyRest::new(checks, problems);
    let keys = ClusterKeys::new(&checks.node.namespace, &checks.node.scope);
    let mut trying = std::pin::pin!(keep_trying(&keys, checks.connection.clone(), &rest));
    let mut serving = std::pin::pin!(rest.serve());
    let mut catching_up = std::pin::pin!(catch_up(checks.node.clone()));
    let mut demoting = std::pin::pin!(stop_primaries(&paths, &scope, grace_end, problems));
    let mut reporting = std::pin::pin!(report_outage(checks.node.clone(), checks.version, &paths, problems));
    let node = checks.node.clone();
    let mut scaling = std::pin::pin!(matriarch_services::kubernetes::watch_replicas(&node, problems));
    let mut announcing = std::pin::pin!(async {
        tokio::time::sleep(READY_TIMEOUT).await;
        systemd::notify(SystemdState::Ready);
        std::future::pending::<!>().await
    });
    loop {
        let reply = tokio::select! {
            never = &mut announcing => never,
            reached = &mut trying => {
                let mut reached = reached;
                if let Ok((_, view)) = &reached
                    && let Some(why) = super::patroni::refusal(&node, &paths, view).await
                {
                    reached = Err(anyhow::Error::msg(why));
                }
                if reached.is_err() && grace_end.is_some() {
                    stop_primary(&paths, &scope, "the daemon is exiting and cannot lead", problems).await;
                }
                return reached.map(Some);
            }
            never = &mut demoting => never,
            never = &mut reporting => never,
            never = &mut scaling => never,
            never = &mut serving => never,
            () = &mut catching_up => None,
            Some(PendingCommand { command, answer }) = inbox.recv() => {
                if command != RestCommand::Reload {
                    // The client may have closed the connection.
                    let _ = answer.send(answer_early(checks, command).await);
                    continue;
                }
                Some(answer)
            }
            signal = checks.signals.recv() => {
                if signal != Some(Signal::Reload) {
                    if grace_end.is_some() {
                        stop_primary(&paths, &scope, "the daemon is exiting and cannot hand over", problems).await;
                    }
                    return Ok(None);
                }
                None
            }
        };
        let done = reload(checks);
        trying.set(keep_trying(&keys, checks.connection.clone(), &rest));
        catching_up.set(catch_up(checks.node.clone()));
        if let Some(reply) = reply {
            let _ = reply.send(match done {
                Ok(()) => CommandReply::text(202, "reload scheduled"),
                Err(why) => CommandReply::text(500, why),
            });
        }
    }
}

/// Answers a command during the wait. The store may need the vote of a member that first needs the keyring.
async fn answer_early(checks: &mut StartupChecks, command: RestCommand) -> CommandReply {
    let RestCommand::Keyring { request, from } = command else {
        return CommandReply::text(503, "this node waits for the store: matriarchctl why says what to do");
    };
    let cluster = (checks.paths.clone(), checks.node.scope.clone());
    let answer = exchange::answer(checks.source.without_server(), cluster, request, from);
    tokio::time::timeout(RETRY_DELAY, answer)
        .await
        .unwrap_or_else(|_| CommandReply::text(503, "its disk is slow"))
}

/// Returns when this node has fetched a newer keyring. The password of the store may have changed while it was off.
async fn catch_up(node: Arc<NodeConfig>) {
    let mut log_limit = RateLimit::default();
    loop {
        tokio::time::sleep(exchange::CATCH_UP_INTERVAL).await;
        match exchange::catch_up(&node).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => {
                if log_limit.allows_rarely(&error.to_string(), Moment::now()) {
                    tracing::warn!("{error:#}");
                }
            }
        }
    }
}

/// Sends the event `no_writes` if the wait lasts. After a power loss of all hosts, no other daemon would.
async fn report_outage(node: Arc<NodeConfig>, version: u32, paths: &Paths, problems: &Problems) -> ! {
    tokio::time::sleep(OUTAGE_DELAY).await;
    let paths = paths.clone();
    // A node without this file has not been a member yet.
    if let Ok(Some(document)) = run_blocking(move || Ok(source::cached_document(&paths))).await
        && let (cluster, _) = ClusterConfig::from_document(&document)
        && cluster.standby_cluster.is_none()
    {
        let cause = format!(
            "{} has not reached the store since its start, so it may only be cut off itself",
            node.name
        );
        let settings = Settings::new(node, Arc::new(cluster), version);
        let writes = WriteState::Stopped { cause, duration: OUTAGE_DELAY };
        Events::run_without_store(&settings, writes, problems.clone()).await;
    }
    std::future::pending().await
}

/// Stops a primary at `grace_end`, and then each one that another program starts. Does nothing without it.
async fn stop_primaries(paths: &Paths, scope: &str, grace_end: Option<Moment>, problems: &Problems) -> ! {
    let Some(grace_end) = grace_end else { std::future::pending::<!>().await };
    tokio::time::sleep(Moment::now().until(grace_end)).await;
    loop {
        stop_primary(paths, scope, "the store cannot be reached, and the leader is not known", problems)
            .await;
        tokio::time::sleep(PRIMARY_CHECK_INTERVAL).await;
    }
}

/// Reads the configuration again, for corrected addresses and passwords of the store.
fn reload(checks: &mut super::StartupChecks) -> Result<(), String> {
    let node = checks.source.reload(&checks.node)?;
    match (&checks.connection, &node.store) {
        (StoreConnection::Network(_), Some(store @ StoreConfig::Etcd(_))) => {
            checks.connection = StoreConnection::Network(Box::new(store.clone()));
        }
        (connection, _) => {
            if let Err(error) = connection.reload(&node) {
                tracing::error!("the embedded store keeps its old password and certificates: {error}");
            }
        }
    }
    checks.node = Arc::new(node);
    tracing::info!("configuration reloaded");
    Ok(())
}

async fn keep_trying(
    keys: &ClusterKeys,
    connection: StoreConnection,
    rest: &EarlyRest,
) -> anyhow::Result<(Dcs, ClusterView)> {
    if let StoreConnection::Nowhere(lines) = &connection {
        tracing::error!("{lines}");
        rest.note_wait(
            "a store, and the configuration names none",
            "write the section raft or etcd3, as the log of this node shows, and start matriarch again",
        );
        return std::future::pending().await;
    }
    let mut log_limit = RateLimit::default();
    loop {
        let reached = tokio::select! {
            reached = try_once(&connection, keys) => reached,
            why = connection.ended() => bail!("{} has ended: {why}", connection.names().0),
        };
        match reached {
            Ok(reached) => return Ok(reached),
            Err(_) if matches!(&connection, StoreConnection::Member(own) if own.is_removed()) => {
                return Err(MemberRemoved.into());
            }
            Err(StoreObstacle::Permanent(why)) => bail!(why),
            Err(StoreObstacle::Temporary(why)) => {
                rest.note_wait(&why, connection.way_out());
                // Ignore digits, because the waiting time is different in each message.
                let cause: String = why.chars().filter(|letter| !letter.is_ascii_digit()).collect();
                if log_limit.allows_rarely(&cause, Moment::now()) {
                    tracing::warn!("waiting on {why}{}", connection.advice());
                }
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// This member was removed while its daemon did not run.
#[derive(Debug, thiserror::Error)]
#[error(
    "this member was removed from the embedded store, so the daemon stops: disable its service, or see Remove a node \
     in the manual to bring it back"
)]
pub(super) struct MemberRemoved;

/// Why the store cannot be used.
enum StoreObstacle {
    /// Try again later.
    Temporary(String),
    /// This configuration cannot work.
    Permanent(String),
}

async fn try_once(
    connection: &StoreConnection,
    keys: &ClusterKeys,
) -> Result<(Dcs, ClusterView), StoreObstacle> {
    let (store, section) = connection.names();
    let asked = async {
        let dcs = connection.connect(keys.clone(), TIMEOUT).await?;
        let view = dcs.load().await?;
        Ok::<_, StoreError>((dcs, view))
    };
    let (dcs, view) = asked.await.map_err(|error| match error {
        StoreError::Auth(why) if why.contains("permission denied") => StoreObstacle::Permanent(format!(
            "{store} accepts this node's login, but does not let it read its cluster's keys ({why}): give the user \
             of the section {section} the rights (etcdctl role grant-permission ROLE --prefix=true readwrite {})",
            keys.prefix()
        )),
        StoreError::Auth(why) => StoreObstacle::Permanent(format!(
            "{store} refused user and password ({why}): correct them in the section {section}"
        )),
        error => StoreObstacle::Temporary(format!("{store}{}: {}", connection.address(), error_chain(&error))),
    })?;
    if view.is_closed() {
        return Err(StoreObstacle::Permanent(format!(
            "this cluster has moved to another store, and this node's configuration still names {store}: correct the \
             section {section}, as on the other nodes"
        )));
    }
    Ok((dcs, view))
}

/// Stops a server that may take writes. Tries until it has stopped. A server that has never been in a cluster
/// goes on, because no other member can have replaced it.
pub async fn stop_primary(paths: &Paths, scope: &str, why: &str, problems: &Problems) {
    let mut is_logged = false;
    loop {
        let (owned, scope) = (paths.clone(), scope.to_owned());
        let found = run_blocking(move || {
            let head = controldata::head(&owned.data_dir);
            // A server in crash recovery takes writes as soon as it has finished.
            let primary = head.is_none_or(|head| head.state == DbState::InProduction)
                || !owned.recovery_signal().exists();
            let found = process::find(&owned).map_err(std::io::Error::other)?;
            Ok(match found {
                FoundProcesses::Running(postmaster) if primary && !owned.standby_signal().exists() => {
                    (!matriarch_node::node::takeover::is_new(&owned, &scope)).then_some(postmaster)
                }
                _ => None,
            })
        });
        let done = match found.await {
            Ok(None) => return problems.clear(Kind::StopPostgres),
            Ok(Some(postmaster)) => {
                if !is_logged {
                    tracing::error!("Postgres is stopped: {why}");
                }
                start_stop::stop(paths, &postmaster, ShutdownMode::Fast, TIMEOUT)
                    .await
                    .map(drop)
                    .map_err(|error| error_chain(&error))
            }
            Err(error) => Err(error_chain(&error)),
        };
        match done {
            Ok(()) => return problems.clear(Kind::StopPostgres),
            Err(error) => {
                if problems.note(
                    Kind::StopPostgres,
                    Some(&error),
                    "stop Postgres on this host by hand, or restart the host",
                ) {
                    tracing::error!("a primary without a lease could not be stopped: {error}");
                }
            }
        }
        is_logged = true;
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// The server starts after this time, because the store usually answers at once.
const START_DELAY: Duration = Duration::from_millis(500);
/// Interval at which the status is updated.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// The server and the status of the waiting node.
pub struct EarlyRest {
    status: watch::Sender<Arc<NodeStatus>>,
    settings: ServerSettings,
    node: mpsc::Sender<PendingCommand>,
    paths: Paths,
    problems: Problems,
    /// True if a server runs here that matriarch does not manage yet.
    is_new: bool,
    /// The open port of the previous daemon.
    port: Option<TcpListener>,
    /// While this process runs, it answers on the port.
    health_checks: Option<Arc<HealthCheckProcess>>,
}

impl EarlyRest {
    /// Returns the server, and the commands that it will receive.
    fn new(checks: &StartupChecks, problems: &Problems) -> (Self, mpsc::Receiver<PendingCommand>) {
        let StartupChecks { node, paths, is_new, rest_port, .. } = checks;
        let unknown = NodeStatus::unknown(node.scope.clone(), node.name.clone());
        let (to_node, inbox) = mpsc::channel(8);
        let rest = Self {
            status: watch::Sender::new(Arc::new(NodeStatus {
                store: StoreStatus { never_answered: true, ..unknown.store },
                ..unknown
            })),
            settings: ServerSettings {
                saved_secret: std::fs::read_to_string(paths.beside(SECRET_FILE))
                    .ok()
                    .filter(|text| !text.is_empty())
                    .map(Secret::new),
                ..ServerSettings::from(&node.restapi)
            },
            node: to_node,
            paths: paths.clone(),
            problems: problems.clone(),
            is_new: *is_new,
            health_checks: checks.health_checks.clone(),
            port: rest_port.as_ref().and_then(|port| port.try_clone().ok()),
        };
        (rest, inbox)
    }

    /// Notes what the node waits for, and what the operator can do.
    fn note_wait(&self, cause: &str, way_out: &str) {
        self.problems.note(Kind::ReachStore, Some(cause.to_owned()), way_out);
        let because = match self.is_new {
            true => Reason::NotTakenOver(format!("it waits for {cause}")).to_string(),
            false => format!("waiting for {cause}"),
        };
        self.status.send_modify(|status| {
            let why = &mut Arc::make_mut(status).why;
            if why.because.is_empty() {
                why.since = wall_clock::unix_time();
            }
            why.because = because;
        });
    }

    /// Serves REST until this future is dropped, which frees the port.
    async fn serve(&self) -> ! {
        tokio::time::sleep(START_DELAY).await;
        if let Some(process) = &self.health_checks {
            process.ended().await;
        }
        let inputs = ServerInputs {
            status: self.status.subscribe(),
            seen: watch::Sender::new(WatchedView::default()).subscribe(),
            node: self.node.clone(),
            refresh: None,
            recent_decisions: RecentDecisions::default(),
        };
        let opened = match self.port.as_ref().and_then(|port| port.try_clone().ok()) {
            Some(former) => RestServer::resume(&self.settings, inputs, former),
            None => RestServer::bind(&self.settings, inputs),
        };
        match opened {
            Ok(server) => {
                let end = watch::Sender::new(false);
                tokio::join!(server.run(end.subscribe()), self.update_status());
            }
            // The start fails with this error as soon as the store answers.
            Err(error) => tracing::warn!("REST does not answer while this node waits: {error}"),
        }
        std::future::pending().await
    }

    async fn update_status(&self) {
        loop {
            let paths = self.paths.clone();
            let found = run_blocking(move || {
                let runs = matches!(process::find(&paths), Ok(process::FoundProcesses::Running(_)));
                Ok((runs, paths.data_dir.join("PG_VERSION").exists()))
            });
            let found = found.await;
            let now = Moment::now();
            self.status.send_modify(|status| {
                let status = Arc::make_mut(status);
                (status.postgres.checked_at, status.last_cycle) = (now, now);
                status.retrying = self.problems.reported(now);
                if let Ok((runs, has_data)) = found {
                    // Without a session, the role of a running server is not known.
                    status.postgres.state =
                        if runs { PostgresState::Unknown } else { PostgresState::Stopped };
                    status.postgres.role =
                        if has_data { PostgresRole::Replica } else { PostgresRole::Uninitialized };
                }
            });
            tokio::time::sleep(UPDATE_INTERVAL).await;
        }
    }
}
