//! Keeps other programs from starting a member's server as a primary while no daemon runs. Another member may lead by
//! then, and the commits of a second primary would be lost. All functions block.

use std::path::{Path, PathBuf};
use std::{fs, io};

use matriarch_fencing::former_primary;

use crate::controldata::{self, DbState};
use crate::{FoundProcesses, Paths, files, original_conf, process};

/// Where Debian has the configuration of each cluster, in `VERSION/NAME`.
pub const DEBIAN_CLUSTERS: &str = "/etc/postgresql";
/// With `manual`, `pg_ctlcluster` and a unit that systemd already knows would still start the server.
const START_CONF: &str =
    "# matriarch starts this server. See \"Uninstall\" in its manual before you change this.\ndisabled\n";

/// Disables each cluster of Debian's `postgresql-common` below `root` that has this data directory. Returns the changed
/// files.
///
/// # Errors
/// If a `start.conf` cannot be written. The text names it.
pub fn disable_debian_service(root: &Path, paths: &Paths) -> io::Result<Vec<PathBuf>> {
    let below = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut changed = Vec::new();
    for dir in below(root).flat_map(|version| below(&version)) {
        let (file, settings) = (dir.join("start.conf"), ["postgresql.conf", "postgresql.base.conf"]);
        if settings.iter().any(|name| original_conf::names_data_dir(&dir.join(name), paths)) {
            let written = files::write_if_changed(&file, START_CONF.as_bytes(), 0o644);
            if written.map_err(|error| io::Error::other(format!("{}: {error}", file.display())))? {
                changed.push(file);
            }
        }
    }
    Ok(changed)
}

/// Writes `standby.signal` for a stopped primary. Call it whenever the daemon would not stop that server.
///
/// # Errors
/// If the file cannot be written.
pub fn allow_only_standby(paths: &Paths) -> io::Result<()> {
    if is_stopped_primary(paths) { former_primary::mark(&paths.data_dir) } else { Ok(()) }
}

/// Removes that file again, unless a server has started with it. The daemon then finds the data as it left them.
///
/// # Errors
/// If the file cannot be removed.
pub fn restore_role(paths: &Paths) -> io::Result<()> {
    if is_marked(paths) { files::remove(&paths.standby_signal()).map(drop) } else { Ok(()) }
}

/// True if [`allow_only_standby`] has written the file, and no server has started since.
#[must_use]
pub fn is_marked(paths: &Paths) -> bool {
    fs::read(paths.standby_signal()).is_ok_and(|text| text == former_primary::TEXT)
        && is_stopped_primary(paths)
}

fn is_stopped_primary(paths: &Paths) -> bool {
    let was_standby = |state| matches!(state, DbState::InArchiveRecovery | DbState::ShutDownInRecovery);
    matches!(process::find(paths), Ok(FoundProcesses::Nothing(_) | FoundProcesses::Leftovers))
        && controldata::head(&paths.data_dir).is_some_and(|head| !was_standby(head.state))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_cluster_with_this_data_directory_is_disabled() {
        let root = tempfile::tempdir().unwrap();
        for name in ["main", "other"] {
            let dir = root.path().join("15").join(name);
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join("postgresql.conf"), format!("data_directory = '/srv/{name}' # here\n"))
                .unwrap();
            fs::write(dir.join("start.conf"), "auto\n").unwrap();
        }
        let disable =
            || disable_debian_service(root.path(), &Paths::new(PathBuf::from("/srv/main"))).unwrap();
        assert_eq!(disable(), [root.path().join("15/main/start.conf")]);
        assert!(disable().is_empty());
    }
}
