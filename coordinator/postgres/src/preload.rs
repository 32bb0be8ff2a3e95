//! Makes the server load our library (`coordinator/preload`), and tells whether a running server has it.
//!
//! The library is named only on the command line. So no backup, clone or `pg_upgrade` meets it, and neither a role's
//! settings nor `ALTER SYSTEM` can take it away. Only the postmaster reads the file, once.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use anyhow::Context as _;
use matriarch_os::program::Program;

use crate::parameters::ConfigErrorMessage;
use crate::{Paths, files, run_blocking, start_check};

const LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/libmatriarch_preload.so"));

/// The parameter that lists the libraries of the postmaster.
const LIST: &str = "shared_preload_libraries";
/// The library sets `LIST` back to this value.
const OTHERS: &str = "matriarch.other_libraries";
/// The file in which the library finds the read lease.
const READ_LEASE_FILE: &str = "matriarch.read_lease_file";
/// Why the library is not loaded. The server keeps it for a later daemon.
const FAILURE: &str = "matriarch.library_failure";
/// The columns for `LibraryState::of`.
pub(crate) const STATE_COLUMNS: &str = "EXISTS (SELECT FROM pg_catalog.pg_settings WHERE name = 'matriarch.library_loaded'), \
     pg_catalog.current_setting('matriarch.library_failure', true)";

/// A library that cannot exist. The server of a trial ends when it gets there.
const END_OF_TRIAL: &str = "/dev/null/end-of-trial";
/// Time limit for the trial.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Whether a running server has the library. This changes only with a restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LibraryState {
    /// All its processes have it.
    Loaded,
    /// It was started without the library, for this reason.
    Failed(String),
    /// Another program has started it, or a matriarch that had no library.
    NotTried,
}

impl LibraryState {
    pub(crate) fn of(is_loaded: bool, failure: Option<String>) -> Self {
        if is_loaded { Self::Loaded } else { failure.map_or(Self::NotTried, Self::Failed) }
    }
}

/// Returns the command line with the library. If the server could not load it, the line has the reason instead.
pub async fn add_to(paths: &Paths, command_line: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut line = command_line.clone();
    match tokio::try_join!(install_and_try(paths), operators_libraries(paths, command_line)) {
        Ok((ours, others)) => {
            let all = if others.trim().is_empty() { ours } else { format!("{ours},{others}") };
            line.extend([(LIST.to_owned(), all), (OTHERS.to_owned(), others)]);
            line.insert(READ_LEASE_FILE.to_owned(), paths.read_lease_file().display().to_string());
        }
        Err(error) => {
            // Every database can show ASCII, whatever its encoding.
            let why = format!("{error:#}").replace(|c: char| !c.is_ascii_graphic(), " ");
            line.insert(FAILURE.to_owned(), why);
        }
    }
    line
}

/// Returns the list that the server would use, from whichever file.
async fn operators_libraries(
    paths: &Paths,
    command_line: &BTreeMap<String, String>,
) -> anyhow::Result<String> {
    let answer = start_check::ask_for_libraries(paths, command_line).await?;
    // This text becomes an argument, and the server's own quotes the value. The start logs that.
    anyhow::ensure!(answer.code == Some(0), "Postgres could not read its configuration");
    let list = String::from_utf8(answer.stdout).with_context(|| format!("{LIST} is not UTF-8"))?;
    Ok(list.trim_end_matches('\n').to_owned())
}

/// Writes the library beside the data directory, and lets a server without data load it. Returns its entry for `LIST`.
async fn install_and_try(paths: &Paths) -> anyhow::Result<String> {
    let file = paths.beside(".preload.so");
    let (target, data_dir) = (file.clone(), paths.data_dir.clone());
    run_blocking(move || files::replace_if_changed(&target, LIBRARY, 0o600))
        .await
        .with_context(|| format!("{} cannot be written", file.display()))?;
    let entry = format!("\"{}\"", file.display().to_string().replace('"', "\"\""));
    let trial = run_blocking(move || {
        trial_dir(&data_dir, &std::env::temp_dir())
            .or_else(|_| trial_dir(&data_dir, &data_dir.with_file_name("")))
    });
    let trial = trial.await.context("no directory for a trial can be made")?;
    let program =
        Program::new(paths.program("postgres")).arg("-D").arg(trial.path()).arg("--log_min_messages=fatal");
    let ended = program.arg(format!("--{LIST}={entry},{END_OF_TRIAL}")).in_c_locale().run(TIMEOUT).await;
    let _ = run_blocking(move || trial.close()).await;
    let ended = ended?;
    let errors = ended.errors();
    anyhow::ensure!(
        errors.contains(END_OF_TRIAL),
        ConfigErrorMessage::read(&errors)
            .map_or_else(|| format!("its trial failed: {}", ended.tail()), |why| why.0)
    );
    Ok(entry)
}

/// Makes a directory in `parent` with the files that a server reads before it loads libraries.
fn trial_dir(data_dir: &Path, parent: &Path) -> io::Result<tempfile::TempDir> {
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let dir =
        tempfile::Builder::new().prefix("matriarch-library-").permissions(private).tempdir_in(parent)?;
    fs::create_dir(dir.path().join("global"))?;
    for file in ["PG_VERSION", "global/pg_control"] {
        fs::copy(data_dir.join(file), dir.path().join(file))?;
    }
    fs::write(dir.path().join("postgresql.conf"), "")?;
    Ok(dir)
}
