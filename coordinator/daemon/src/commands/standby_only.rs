//! `matriarch standby-only`: systemd runs it at boot, and when the daemon has ended.

use std::path::PathBuf;
use std::{fs, io};

use anyhow::Context as _;
use matriarch_config::ClusterConfig;
use matriarch_member::settings::source;
use matriarch_node::node::foreign_start::DATA_DIR_FILE;
use matriarch_postgres::{Paths, foreign_start};

use crate::startup::data_dir_lock;

/// Writes `standby.signal` for the stopped primaries of these state directories. Reads no configuration, because an
/// error in it may be why no daemon runs.
///
/// # Errors
/// The first one, after all directories were tried.
pub fn run(directories: &[PathBuf]) -> anyhow::Result<()> {
    let protect = |directory: &PathBuf| {
        let file = directory.join(DATA_DIR_FILE);
        let paths = match fs::read_to_string(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            read => Paths::new(read.with_context(|| format!("reading {}", file.display()))?),
        };
        let (cached, _) = ClusterConfig::from_document(&source::cached_document(&paths).unwrap_or_default());
        let has_daemon = data_dir_lock::holder(&paths).is_some_and(|pid| pid != std::process::id());
        if !source::is_managed(&paths) || cached.pause || has_daemon {
            return Ok(());
        }
        foreign_start::allow_only_standby(&paths)
            .with_context(|| format!("writing {}", paths.standby_signal().display()))
    };
    directories.iter().map(protect).reduce(Result::and).unwrap_or(Ok(()))
}
