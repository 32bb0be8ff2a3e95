//! Creates a new database cluster with `initdb` (P188), in a directory beside the data
//! directory, and the roles of the cluster (P193).

use std::io;
use std::path::Path;
use std::time::Duration;

use matriarch_config::quoting::{identifier, literal};
use matriarch_config::{Secret, ToolArguments};
use matriarch_os::program::{CommandError, Program};

use crate::query::{PostgresSession, QueryError};
use crate::{CompleteDataDir, Paths, PostgresLogin, files, run_blocking};

/// Time limit for `initdb`.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Why no cluster was created.
#[derive(Debug, thiserror::Error)]
pub enum InitdbError {
    /// The password file could not be written.
    #[error("the superuser's password could not be handed to initdb: {0}")]
    Password(io::Error),
    /// The new directory could not be synced to disk.
    #[error("the new data directory could not be synced to disk: {0}")]
    Sync(io::Error),
    /// `initdb` failed.
    #[error(transparent)]
    Run(#[from] CommandError),
}

/// Path of the file with the superuser's password while `initdb` runs.
pub fn password_file(paths: &Paths) -> std::path::PathBuf {
    paths.beside(".pwfile")
}

/// Creates a new cluster in `directory`, which must be missing or empty.
pub async fn initdb(
    paths: &Paths,
    directory: &Path,
    options: &ToolArguments,
    superuser: &PostgresLogin,
) -> Result<CompleteDataDir, InitdbError> {
    let mut program = Program::new(paths.program("initdb"))
        .arg("-D")
        .arg(directory)
        .args(options.as_slice())
        // One sync of the file system follows below.
        .arg("--no-sync");
    if !superuser.user.is_empty() {
        program = program.arg(format!("--username={}", superuser.user));
    }
    let password_file = password_file(paths);
    if let Some(password) = &superuser.password {
        let line = format!("{}\n", password.reveal());
        files::write(&password_file, line.as_bytes(), 0o600).map_err(InitdbError::Password)?;
        program = program.arg(format!("--pwfile={}", password_file.display()));
    }
    let _remove = RemoveFile(&password_file);
    program.succeed(TIMEOUT).await?;
    let made = directory.to_owned();
    run_blocking(move || files::sync_file_systems(&[made])).await.map_err(InitdbError::Sync)?;
    Ok(CompleteDataDir { directory: directory.to_owned() })
}

/// Removes a file with a password when it is dropped, even if the job is cancelled.
struct RemoveFile<'a>(&'a Path);

impl Drop for RemoveFile<'_> {
    fn drop(&mut self) {
        // The file usually does not exist.
        _ = files::remove(self.0);
    }
}

/// Functions that a role needs for `pg_rewind` if it is not a superuser.
const REWIND_FUNCTIONS: [&str; 4] = [
    "pg_ls_dir(text, boolean, boolean)",
    "pg_stat_file(text, boolean)",
    "pg_read_binary_file(text)",
    "pg_read_binary_file(text, bigint, bigint, boolean)",
];

/// Switches off all settings that could log a statement with a password.
const DISABLE_LOGGING: [&str; 5] = [
    "SET log_statement TO none",
    "SET log_min_duration_statement TO -1",
    "SET log_min_error_statement TO panic",
    "SET pg_stat_statements.track_utility TO off",
    "SET pgaudit.log TO none",
];

/// Creates a role, or changes it if it exists. `attributes` are words such as `SUPERUSER`. A new role may log
/// in unless they say otherwise. One that exists keeps what they do not name.
pub async fn create_or_alter_role(
    session: &PostgresSession,
    name: &str,
    password: Option<&Secret>,
    attributes: &[&str],
) -> Result<(), QueryError> {
    let mut options = attributes.join(" ");
    if let Some(password) = password {
        options.push_str(" PASSWORD ");
        options.push_str(&literal(password.reveal()));
    }
    for statement in DISABLE_LOGGING {
        session.simple(statement).await?;
    }
    let known = session
        .simple(&format!("SELECT 1 FROM pg_catalog.pg_authid WHERE rolname = {}", literal(name)))
        .await?;
    // The two differ only in the default of `LOGIN`.
    let verb = if known.is_empty() { "CREATE USER" } else { "ALTER ROLE" };
    let mut done = session.simple(&format!("{verb} {} WITH {options}", identifier(name))).await;
    for statement in DISABLE_LOGGING {
        let name = statement.split_whitespace().nth(1).unwrap_or_default();
        done = done.and(session.simple(&format!("RESET {name}")).await);
    }
    done.map(drop)
}

/// Returns true if the role may run all functions that `pg_rewind` needs.
pub async fn may_rewind(session: &PostgresSession, name: &str) -> Result<bool, QueryError> {
    let tests =
        REWIND_FUNCTIONS.map(|it| format!("has_function_privilege({}, '{it}', 'EXECUTE')", literal(name)));
    Ok(!session.simple(&format!("SELECT 1 WHERE {}", tests.join(" AND "))).await?.is_empty())
}

/// Allows `pg_rewind` for a role that is not a superuser.
pub async fn grant_rewind(session: &PostgresSession, name: &str) -> Result<(), QueryError> {
    for function in REWIND_FUNCTIONS {
        let grant = format!("GRANT EXECUTE ON FUNCTION pg_catalog.{function} TO {}", identifier(name));
        session.simple(&grant).await?;
    }
    Ok(())
}
