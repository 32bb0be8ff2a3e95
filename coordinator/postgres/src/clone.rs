//! Copies a running server with `pg_basebackup` into a directory beside the data directory. No
//! server is started in an unfinished copy. If the job is cancelled, the program is killed.

use std::path::Path;
use std::time::Duration;

use matriarch_config::ToolArguments;
use matriarch_dcs::SystemId;
use matriarch_os::program::{CommandError, Program};
use tokio::sync::watch;

use crate::conninfo::write_pgpass;
use crate::controldata::ControlError;
use crate::paths::outside_links;
use crate::progress::{ClonePhase, CloneProgress};
use crate::{CompleteDataDir, ConnectTarget, Conninfo, Paths, controldata, files, run_blocking};

/// The name of its connections on the source.
pub const APPLICATION_NAME: &str = "matriarch clone";
/// Time limit for a clone. The job can be cancelled earlier; this only ends a program that hangs.
const TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);
/// Pause before the second attempt (P196).
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Why the clone failed.
#[derive(Debug, thiserror::Error)]
pub enum CloneError {
    /// The password file could not be written.
    #[error(transparent)]
    Pgpass(std::io::Error),
    /// The copy could not be synced to disk.
    #[error("the copy could not be synced to disk: {0}")]
    Sync(std::io::Error),
    /// `pg_basebackup` or `pg_verifybackup` failed twice.
    #[error(transparent)]
    Run(#[from] CommandError),
    /// The control file of the copy cannot be read.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// The copy belongs to another cluster.
    #[error(
        "the copy has system identifier {found}, the cluster has {wanted}: the source belongs to another cluster"
    )]
    Foreign {
        /// System identifier of the copy.
        found: SystemId,
        /// System identifier of the cluster.
        wanted: SystemId,
    },
}

/// The source of a clone, and its options.
#[derive(Debug, Clone)]
pub struct CloneOptions {
    /// The server to copy, with the replication login.
    pub source: ConnectTarget,
    /// The expected system identifier, if the cluster already has one.
    pub system_id: Option<SystemId>,
    /// The setting `postgresql.basebackup` (P201).
    pub options: ToolArguments,
    /// Version of the local programs (`server_version_num`).
    pub version: u32,
}

/// Copies the source into `directory`, which must be missing or empty, and verifies the copy. Tries
/// twice (P196) if `pg_basebackup` has emptied the directory, which it does not after a checksum error.
pub async fn clone(
    paths: &Paths,
    directory: &Path,
    options: &CloneOptions,
    progress: &watch::Sender<CloneProgress>,
) -> Result<CompleteDataDir, CloneError> {
    let pgpass = paths.pgpass.clone();
    let source = options.source.clone();
    let written =
        run_blocking(move || write_pgpass(&pgpass, &[&source])).await.map_err(CloneError::Pgpass)?;
    let info = Conninfo::to(&options.source, written.then_some(paths.pgpass.as_path()))
        .with("application_name", APPLICATION_NAME)
        .with_long_timeouts();
    let mut program = options
        .source
        .unlock_key(Program::new(paths.program("pg_basebackup")))
        .arg("--pgdata")
        .arg(directory)
        // One sync of the file system follows below.
        .args(["--wal-method=stream", "--progress", "--no-password", "--no-sync"])
        .arg(format!("--dbname={}", info.text(options.version)))
        .in_c_locale();
    if !options.options.contains("checkpoint") {
        // A spread checkpoint could delay each clone by up to `checkpoint_timeout`.
        program = program.arg("--checkpoint=fast");
    }
    program = program.args(options.options.as_slice());
    // The second try is without compression, which one of the two builds may lack.
    let compression = can_compress(options).then_some("--compress=server-lz4");
    if let Err(error) = copy_once(program.clone().args(compression), progress).await {
        let target = directory.to_owned();
        if run_blocking(move || Ok(std::fs::read_dir(target)?.next().is_some())).await.unwrap_or_default() {
            return Err(error.into());
        }
        if !error.to_string().contains("compress") {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        copy_once(program, progress).await?;
    }
    progress.send_modify(|progress| progress.doing = ClonePhase::Verifying);
    verify(paths, directory, options).await?;
    progress.send_modify(|progress| progress.doing = ClonePhase::Syncing);
    let copied = directory.to_owned();
    run_blocking(move || {
        // Make the copy a standby at once, even if its control file is that of a primary.
        files::replace_if_changed(&copied.join("standby.signal"), b"", files::mode_for(&copied))?;
        let mut places = outside_links(&copied)?;
        places.push(copied);
        files::sync_file_systems(&places)
    })
    .await
    .map_err(CloneError::Sync)?;
    Ok(CompleteDataDir { directory: directory.to_owned() })
}

/// True if the source can compress the copy for the transfer, and the operator has not chosen a format. `max-rate`
/// would count the compressed bytes, and no longer protect the disk of the source.
fn can_compress(options: &CloneOptions) -> bool {
    options.version >= 150_000
        && !["compress", "gzip", "format", "max-rate"].iter().any(|name| options.options.contains(name))
}

async fn copy_once(program: Program, progress: &watch::Sender<CloneProgress>) -> Result<(), CommandError> {
    progress.send_replace(CloneProgress::begin(ClonePhase::Source));
    let output = program.watch(TIMEOUT, CloneProgress::follow(progress)).await?;
    output.into_success("pg_basebackup").map(drop)
}

async fn verify(paths: &Paths, directory: &Path, options: &CloneOptions) -> Result<(), CloneError> {
    let has_manifest = {
        let manifest = directory.join("backup_manifest");
        run_blocking(move || Ok(manifest.exists())).await.unwrap_or_default()
    };
    if has_manifest {
        // Do not parse the WAL: it was just received, and parsing needs `pg_waldump`.
        Program::new(paths.program("pg_verifybackup"))
            .args(["--no-parse-wal", "--exit-on-error", "--quiet"])
            .arg(directory)
            .in_c_locale()
            .succeed(TIMEOUT)
            .await?;
    }
    let found = controldata::read_from(paths, directory).await?.system_id;
    match options.system_id {
        Some(wanted) if wanted != found => Err(CloneError::Foreign { found, wanted }),
        _ => Ok(()),
    }
}
