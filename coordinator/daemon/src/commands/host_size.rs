//! Measures the host for which a configuration is written.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use matriarch_config::HostSize;
use matriarch_postgres::{Paths, parameters};

use super::new_files::FileOwner;

/// The variable that asks for the settings of a smaller host.
const MEMORY: &str = "MATRIARCH_MEMORY";
/// Postgres needs about this much, in bytes.
const MIN_MEMORY: u64 = 64 << 20;
/// Where the libraries are, beside the directory of the programs: in most packages, in a build from the source, and in
/// those of Red Hat.
const LIBRARY_DIRS: [&str; 3] = ["../lib", "../lib/postgresql", "../lib64/pgsql"];

/// Parses the size of `--memory`.
pub(super) fn memory(text: &str) -> Result<u64, String> {
    let bytes = matriarch_config::quantity::bytes(text).filter(|bytes| *bytes >= MIN_MEMORY);
    bytes.ok_or_else(|| "write a size of at least 64MB, such as 4GB".to_owned())
}

/// Returns what a member may use, if `sharing` members run on this host. `given` is the memory of `--memory`, in bytes.
///
/// # Errors
/// If the host cannot be measured, or [`MEMORY`] is not a size.
pub(super) fn measure(
    data_dir: &Path,
    bin_dir: Option<PathBuf>,
    given: Option<u64>,
    sharing: u64,
) -> anyhow::Result<HostSize> {
    let memory = match (given, std::env::var(MEMORY)) {
        (Some(bytes), _) => bytes,
        (None, Ok(text)) if !text.is_empty() => {
            memory(&text).map_err(|advice| anyhow::anyhow!("{MEMORY} is {text:?}: {advice}"))?
        }
        (None, _) => {
            let host = matriarch_os::memory::read()
                .with_context(|| format!("the memory is not known: set {MEMORY}"))?;
            host.total / sharing.max(1)
        }
    };
    let data_dir =
        std::env::var_os("PATRONI_POSTGRESQL_DATA_DIR").map_or_else(|| data_dir.to_owned(), PathBuf::from);
    let volume = data_dir.ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok());
    let volume = volume.with_context(|| format!("the disk of {} is not known", data_dir.display()))?;
    let bin_dir = std::env::var_os("PATRONI_POSTGRESQL_BIN_DIR").map(PathBuf::from).or(bin_dir);
    let paths = Paths { bin_dir, ..Paths::new(data_dir) };
    let has_library =
        |dir: PathBuf| LIBRARY_DIRS.iter().any(|lib| dir.join(lib).join("pg_stat_statements.so").is_file());
    Ok(HostSize {
        memory,
        cores: std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64),
        disk: volume.f_blocks.saturating_mul(volume.f_frsize) / sharing.max(1),
        has_lz4: FileOwner::default()
            .run(async || Ok(parameters::accepts(&paths, "wal_compression", "lz4").await))?,
        has_statement_statistics: paths.program_dir().is_some_and(has_library),
    })
}
