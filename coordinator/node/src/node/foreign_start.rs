//! Decides when other programs may start this member's server only as a standby
//! (docs/src/operate/install.md#uninstall), and completes their shutdowns.

use std::path::Path;
use std::time::Duration;
use std::{env, io};

use matriarch_member::settings::source;
use matriarch_postgres::{Paths, files, foreign_start, run_blocking};

use crate::node::Node;

/// Time limit for writing or removing `standby.signal`.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The file in the service's `StateDirectory` that has the path of the data directory.
pub const DATA_DIR_FILE: &str = "data_dir";

/// Saves the path of the data directory for `matriarch standby-only`, if systemd runs this daemon.
pub async fn save_data_dir_path(paths: Paths) {
    let Some(directory) = env::var_os("STATE_DIRECTORY") else { return };
    let file = Path::new(&directory).join(DATA_DIR_FILE);
    let write = move || files::write_if_changed(&file, paths.data_dir.as_os_str().as_encoded_bytes(), 0o600);
    if let Err(error) = within_timeout(write).await {
        let directory = directory.display();
        tracing::warn!("{directory} is not writable, so a power loss may leave no standby.signal: {error}");
    }
}

async fn within_timeout<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::time::timeout(SIGNAL_TIMEOUT, run_blocking(work)).await?
}

/// Keeps Debian's own service from starting this server, at a reboot or an upgrade of its package.
pub async fn disable_debian_service(paths: Paths) {
    let root = Path::new(foreign_start::DEBIAN_CLUSTERS);
    match run_blocking(move || foreign_start::disable_debian_service(root, &paths)).await {
        Ok(changed) => {
            changed.iter().for_each(|file| tracing::info!("wrote \"disabled\" into {}", file.display()));
        }
        Err(error) => {
            tracing::error!("Debian's service could start a second primary: write \"disabled\" into {error}");
        }
    }
}

/// Decides whether other programs can start a stopped primary of this member only as a standby.
pub async fn set_standby_only(paths: Paths, is_on: bool) {
    let set = within_timeout(move || match is_on {
        true if source::is_managed(&paths) => foreign_start::allow_only_standby(&paths),
        true => Ok(()),
        false => foreign_start::restore_role(&paths),
    });
    match set.await {
        Ok(()) => {}
        Err(error) if is_on => {
            tracing::warn!("standby.signal was not written, so do not start this server by hand: {error}");
        }
        Err(error) => tracing::warn!("standby.signal of the last stop was not removed: {error}"),
    }
}

impl Node {
    /// Keeps `standby.signal` for a stopped primary only in a pause while another member leads. Otherwise this daemon
    /// stops a primary without the lease, and must find the data as it left them.
    pub(crate) async fn update_standby_signal(&mut self) {
        let (settings, view) = (&self.config.settings, self.store.watched.borrow().view.clone());
        let follows =
            view.is_some_and(|view| view.leader.as_ref().is_some_and(|key| key.name != settings.node.name));
        let is_on = settings.cluster.pause && follows;
        if self.postgres.is_standby_only.replace(is_on) != Some(is_on) {
            set_standby_only(settings.paths.clone(), is_on).await;
            self.postgres.instance.invalidate();
        }
    }
}
