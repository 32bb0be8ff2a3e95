//! Watches for people what no decision depends on: waiting sessions, a cluster without writes, a primary without a
//! daemon, and the maintenance window. It runs beside the main loop, so it never delays a failover.

pub(crate) mod activity;
mod maintenance;
mod outage;
mod sessions;
mod stray_primary;
pub mod switchover_check;

use std::sync::{Arc, Weak};

use matriarch_api::client::RestClient;
use matriarch_api::status::NodeStatus;
use matriarch_dcs::{ClusterView, Dcs, WatchedView};
use matriarch_postgres::PostgresSession;
use tokio::sync::watch;

use crate::events::Events;
use crate::log::retries::Retries;
use crate::settings::Settings;

/// What the main loop passes on after each cycle.
#[derive(Clone)]
pub struct MonitorInput {
    /// The settings in force.
    pub settings: Arc<Settings>,
    /// The monitoring session. It closes when the main loop drops it.
    pub session: Weak<PostgresSession>,
    /// The REST addresses of the members that have no record now.
    pub missing: Vec<(String, String)>,
}

/// The parts that the checks share.
pub struct Monitor {
    /// From the main loop.
    pub input: watch::Receiver<MonitorInput>,
    /// The status for REST.
    pub status: watch::Sender<Arc<NodeStatus>>,
    /// The records of the cluster.
    pub watched: watch::Receiver<WatchedView>,
    /// The store.
    pub dcs: Dcs,
    /// HTTP client for the other members.
    pub client: RestClient,
    /// Receives the outages.
    pub events: Events,
    /// Receives the alarms.
    pub retries: Retries,
}

impl Monitor {
    /// Runs as long as the daemon.
    pub async fn run(self) {
        tokio::join!(
            self.watch_sessions(),
            self.watch_writes(),
            self.watch_missing_members(),
            self.watch_maintenance_window()
        );
    }

    fn input(&self) -> MonitorInput {
        self.input.borrow().clone()
    }

    fn status(&self) -> Arc<NodeStatus> {
        self.status.borrow().clone()
    }

    fn view(&self) -> Arc<ClusterView> {
        self.watched.borrow().view.clone().unwrap_or_default()
    }
}
