//! What a job, or one pass of a service, begins with.

use std::sync::Arc;

use matriarch_api::client::RestClient;
use matriarch_dcs::{ClusterView, Dcs, RecordKey};
use matriarch_postgres::{PostgresSession, Postmaster};
use tokio::sync::watch;

use crate::lease_state::LeaseState;
use crate::problems::Problems;
use crate::settings::Settings;

/// The state of this member when the work began.
pub struct Context {
    /// The configuration.
    pub settings: Arc<Settings>,
    /// The store. Jobs read evidence from it.
    pub dcs: Dcs,
    /// The newest view of the cluster.
    pub view: Arc<ClusterView>,
    /// Host and port of the primary of the partner cluster, if this cluster follows it.
    pub partner: Option<(String, u16)>,
    /// The running postmaster.
    pub postmaster: Option<Arc<Postmaster>>,
    /// A session of the local server. The services do not share theirs with the main loop.
    pub session: Option<Arc<PostgresSession>>,
    /// HTTP client for the other members.
    pub client: RestClient,
    /// The problems of this member.
    pub problems: Problems,
    /// The state of the lease now.
    pub leadership: watch::Receiver<LeaseState>,
}

impl Context {
    /// Writes a record about the backups, while this node is the leader.
    ///
    /// # Errors
    /// If the store does not answer, or this node is no longer the leader.
    pub async fn write_backup_record(&self, key: &RecordKey, text: String) -> anyhow::Result<()> {
        let held = self.leadership.borrow().leading();
        let epoch = held.ok_or_else(|| anyhow::anyhow!("this node is no longer the leader"))?.epoch;
        anyhow::ensure!(self.dcs.write_backup_record(key, text, epoch).await?, "another node leads");
        Ok(())
    }
}
