//! Controls the local Postgres server: its processes, configuration files, queries and replication.
//! Data directories are moved and deleted only in `data_dir`.

pub mod activity;
pub mod base_backup;
pub mod clone;
pub mod collation_libraries;
pub mod conf;
mod connect;
pub mod connection_test;
pub mod conninfo;
pub mod contradictions;
pub mod controldata;
mod crc32c;
pub mod data_files;
pub mod declared;
pub mod files;
pub mod fitness;
pub mod foreign_servers;
pub mod foreign_start;
pub mod hba_lockout;
pub mod hint_bits;
pub mod indexes;
pub mod initdb;
pub mod last_commit;
pub mod last_wal;
pub mod lost_hints;
pub mod migration;
pub mod operator_files;
mod original_conf;
pub mod page_scan;
pub mod parameters;
mod password_guard;
pub mod paths;
pub mod preload;
pub mod process;
pub mod progress;
pub mod promote;
pub mod query;
pub mod recycled_wal;
pub mod replication;
pub mod roles;
pub mod scheduled_jobs;
pub mod slots;
pub mod small_files;
mod socket_lock;
pub mod start_check;
pub mod start_stop;
pub mod status_query;
pub mod subscriptions;
pub mod tablespaces;
pub mod timeline_switch;
pub mod unfinished;
pub mod upgrade;
pub mod vacuum;
pub mod waiting_commits;
pub mod wal_header;
pub mod waldump;
pub mod working_set;

pub use conninfo::{ConnectTarget, Conninfo, PostgresLogin, ServerProof};
pub use paths::Paths;
pub use process::{FoundProcesses, Postmaster, Stopped};
pub use query::PostgresSession;

/// A finished, verified data directory that is not in its final place yet. Only `initdb` and
/// `clone` create it.
#[derive(Debug)]
pub struct CompleteDataDir {
    directory: std::path::PathBuf,
}

impl CompleteDataDir {
    /// Its path.
    pub fn directory(&self) -> &std::path::Path {
        &self.directory
    }
}

/// Runs file operations in another thread. If the disk hangs, the main loop must still be able to
/// release the lease (F108).
pub async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    let (sender, result) = tokio::sync::oneshot::channel();
    // With one type for all callers, the code of tokio's task is compiled only once.
    let task: Box<dyn FnOnce() + Send> = Box::new(move || drop(sender.send(work())));
    tokio::task::spawn_blocking(task).await.map_err(std::io::Error::other)?;
    result.await.map_err(std::io::Error::other)?
}
