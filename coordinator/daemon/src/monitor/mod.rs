//! Watches for people what no decision depends on: waiting sessions, a cluster without writes, a primary without a
//! daemon, and the maintenance window. It runs beside the main loop, so it never delays a failover.

pub(crate) mod activity;
mod maintenance;
mod outage;
mod sessions;
mod stray_primary;
pub mod switchover_check;

use crate::background::Background;

impl Background {
    /// Runs the checks as long as the daemon.
    pub async fn monitor(self) {
        tokio::join!(
            self.watch_sessions(),
            self.watch_writes(),
            self.watch_missing_members(),
            self.watch_maintenance_window()
        );
    }
}
