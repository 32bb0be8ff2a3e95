//! Serves REST while the daemon waits for the store at its start. Health checks fail. `/patroni`,
//! `/why` and the metrics say what the node waits for.

use std::convert::Infallible;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use api::command::PendingCommand;
use api::recording::RecentDecisions;
use api::server::{RestServer, ServerInputs, ServerSettings};
use api::status::{NodeStatus, PostgresRole, PostgresState, StoreStatus};
use api::wall_clock;
use coordinator::Reason;
use dcs::{Moment, WatchedView};
use tokio::sync::{mpsc, watch};

use super::StartupChecks;
use super::handover::HealthCheckProcess;
use crate::log::retries::{Retries, STORE};
use crate::postgres::process;
use crate::postgres::{Paths, run_blocking};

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
    retries: Retries,
    /// True if a server runs here that matriarch does not manage yet.
    is_new: bool,
    /// The open port of the previous daemon.
    port: Option<TcpListener>,
    /// While this process runs, it answers on the port.
    health_checks: Option<Arc<HealthCheckProcess>>,
}

impl EarlyRest {
    /// Returns the server, and the commands that it will receive.
    pub fn new(checks: &StartupChecks, retries: &Retries) -> (Self, mpsc::Receiver<PendingCommand>) {
        let StartupChecks { node, paths, is_new, rest_port, .. } = checks;
        let unknown = NodeStatus::unknown(node.scope.clone(), node.name.clone());
        let (to_node, inbox) = mpsc::channel(8);
        let rest = Self {
            status: watch::Sender::new(Arc::new(NodeStatus {
                store: StoreStatus { never_answered: true, ..unknown.store },
                ..unknown
            })),
            settings: ServerSettings::from(&node.restapi),
            node: to_node,
            paths: paths.clone(),
            retries: retries.clone(),
            is_new: *is_new,
            health_checks: checks.health_checks.clone(),
            port: rest_port.as_ref().and_then(|port| port.try_clone().ok()),
        };
        (rest, inbox)
    }

    /// Notes what the node waits for, and what the operator can do.
    pub fn note_wait(&self, cause: &str, way_out: &str) {
        self.retries.state(STORE, Some(cause.to_owned()), way_out);
        let because = match self.is_new {
            true => Reason::NotTakenOver(format!("it waits for {cause}")).to_string(),
            false => format!("waiting for {cause}"),
        };
        self.status.send_modify(|status| {
            let why = &mut Arc::make_mut(status).why;
            if why.because.is_empty() {
                why.since = u64::try_from(wall_clock::now().as_second()).unwrap_or_default();
            }
            why.because = because;
        });
    }

    /// Serves REST until this future is dropped, which frees the port.
    pub async fn serve(&self) -> Infallible {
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
                status.retrying = self.retries.reported(now);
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
