//! What the tasks share that run beside the main loop as long as the daemon.

use std::sync::{Arc, Weak};

use matriarch_api::client::RestClient;
use matriarch_api::status::NodeStatus;
use matriarch_dcs::{ClusterView, Dcs, WatchedView};
use matriarch_postgres::PostgresSession;
use tokio::sync::{Notify, watch};

use crate::events::Events;
use crate::problems::Problems;
use crate::settings::Settings;

/// What the main loop passes on after each cycle.
#[derive(Clone)]
pub struct BackgroundInput {
    /// The settings in force.
    pub settings: Arc<Settings>,
    /// The monitoring session. It closes when the main loop drops it.
    pub session: Weak<PostgresSession>,
    /// The REST addresses of the members that have no record now.
    pub missing: Vec<(String, String)>,
}

/// The shared parts. Clones see the same state.
#[derive(Clone)]
pub struct Background {
    /// From the main loop.
    pub input: watch::Receiver<BackgroundInput>,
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
    pub problems: Problems,
    /// Starts a cycle of the main loop.
    pub refresh: Arc<Notify>,
}

impl Background {
    /// Returns what the last cycle has passed on.
    pub fn input(&self) -> BackgroundInput {
        self.input.borrow().clone()
    }

    /// Returns the settings in force.
    pub fn settings(&self) -> Arc<Settings> {
        Arc::clone(&self.input.borrow().settings)
    }

    /// Returns the monitoring session. Do not keep it, because a smart shutdown would wait for it.
    pub fn session(&self) -> Option<Arc<PostgresSession>> {
        self.input.borrow().session.upgrade()
    }

    /// Returns the last status.
    pub fn status(&self) -> Arc<NodeStatus> {
        self.status.borrow().clone()
    }

    /// Returns the last view of the store.
    pub fn view(&self) -> Arc<ClusterView> {
        self.watched.borrow().view.clone().unwrap_or_default()
    }

    /// True if this member leads, and the daemon may change its data without a request: clients may write, and neither
    /// an operator nor an operation controls the server.
    pub fn may_write(&self) -> bool {
        let status = self.status();
        status.lease.is_some()
            && status.postgres.writable
            && status.postgres.state == matriarch_dcs::PostgresState::Running
            && status.postgres.untested.is_empty()
            && !status.settings.pause
            && !self.settings().holds_writes
            && self.view().open_operation().is_none_or(|open| open.waits_until().is_some())
    }
}
