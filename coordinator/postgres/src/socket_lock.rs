//! Removes the lock files that a killed server has left beside its sockets.

use std::fs;
use std::path::Path;

use crate::original_conf::{is_own, setting, with_includes};
use crate::paths::DEFAULT_SOCKET_DIRS;
use crate::{Paths, files};

/// Removes the socket lock files of this port that name our data directory, or that a power failure has left blank.
/// No process of the server may be left.
///
/// Postgres refuses to start if the process ID in such a file is in use. That is likely after the restart of a
/// container, where the IDs begin at 1 again. A file that cannot be removed is left for Postgres to report.
pub fn remove_own(paths: &Paths, port: &str) {
    let confs = [paths.conf(), paths.data_dir.join("postgresql.auto.conf")];
    let text = confs.iter().filter_map(|file| with_includes(file).ok()).collect::<Vec<_>>().join(&b'\n');
    let text = String::from_utf8_lossy(&text);
    let lists: Vec<_> =
        text.lines().filter_map(setting).filter(|(name, _)| name == "unix_socket_directories").collect();
    let named = lists.iter().flat_map(|(_, list)| list.split(',')).map(|dir| dir.trim().trim_matches('"'));
    for dir in named.chain(DEFAULT_SOCKET_DIRS) {
        let lock = paths.data_dir.join(dir).join(format!(".s.PGSQL.{port}.lock"));
        // Any user can put a named pipe into /tmp, and a read of it would hang.
        let is_file = fs::symlink_metadata(&lock).is_ok_and(|found| found.is_file());
        let Some(Ok(text)) = is_file.then(|| fs::read_to_string(&lock)) else { continue };
        let is_blank = text.bytes().all(|byte| byte == 0);
        if is_blank || text.lines().nth(1).is_some_and(|data_dir| is_own(Path::new(data_dir), paths)) {
            let _ = files::remove(&lock);
        }
    }
}
