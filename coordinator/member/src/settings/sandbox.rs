//! What scratch servers must not reach: restored copies, drills, and the rehearsal of an upgrade
//! (docs/src/design.md#sandbox).

use std::io;
use std::path::PathBuf;

use matriarch_config::{Repository, StoreConfig};
use matriarch_os::confinement::Reach;
use matriarch_postgres::paths;

use super::Settings;

/// The files in the home directory that let their reader log in elsewhere.
const IN_HOME: [&str; 4] = [".ssh", ".pgpass", ".postgresql", ".aws"];
/// Where systemd and container engines put secrets.
const OF_SYSTEM: [&str; 3] = ["/run/credentials", "/run/secrets", "/var/run/secrets"];

/// Returns the reach of a scratch server: it has neither the files of the running server, nor those beside them, nor
/// the secrets of this member. `has_clients` is true if its clients run in the same sandbox. Blocking.
///
/// # Errors
/// If the data directory or its parent cannot be read.
pub fn scratch_reach(settings: &Settings, has_clients: bool) -> io::Result<Reach> {
    let (node, data_dir) = (&settings.node, &settings.paths.data_dir);
    let mut hidden =
        vec![data_dir.clone(), settings.paths.pgpass.clone(), node.matriarch.quarantine_dir.clone()];
    hidden.extend(paths::outside_links(data_dir)?);
    let prefix = settings.paths.beside(".");
    for entry in std::fs::read_dir(data_dir.parent().unwrap_or(data_dir))? {
        let path = entry?.path();
        if path.as_os_str().as_encoded_bytes().starts_with(prefix.as_os_str().as_encoded_bytes()) {
            hidden.push(path);
        }
    }
    // The dynamic shared memory of Postgres has rows of parallel queries.
    let shared = std::fs::read_dir("/dev/shm").into_iter().flatten().flatten();
    hidden.extend(
        shared
            .filter(|entry| entry.file_name().as_encoded_bytes().starts_with(b"PostgreSQL."))
            .map(|it| it.path()),
    );
    hidden.extend(node.secret_files.iter().cloned());
    hidden.extend(settings.postgres.parameters.get("ssl_key_file").map(|file| data_dir.join(file)));
    if let Some(StoreConfig::Raft(raft)) = &node.store {
        hidden.push(raft.data_dir.clone());
    }
    if let Some(backup) = &settings.postgres.backup {
        hidden.extend(backup.credentials_file.clone());
        for repository in
            std::iter::once(&backup.repository).chain(backup.second.iter().map(|second| &second.repository))
        {
            if let Repository::Directory(directory) = repository {
                hidden.push(directory.clone());
            }
        }
    }
    hidden.extend(std::env::home_dir().into_iter().flat_map(|home| IN_HOME.map(|name| home.join(name))));
    hidden.extend(OF_SYSTEM.map(PathBuf::from));
    Ok(Reach::Scratch { hidden, has_clients })
}
