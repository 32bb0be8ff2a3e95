//! Checks that the server could start: again with its current files, or with new settings in a
//! directory without data. If a check cannot run, the start is allowed.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use matriarch_config::quantity;
use matriarch_os::program::{CommandError, Output, Program};

use crate::conf::Conf;
use crate::parameters::ConfigErrorMessage;
use crate::query::{PostgresSession, SessionTimeouts};
use crate::{ConnectTarget, Paths, conf, run_blocking, tablespaces};

/// Time limit for `postgres -C`.
const TIMEOUT: Duration = Duration::from_secs(10);
/// SQLSTATE for a missing library (`undefined_file`).
const NO_FILE: &str = "58P01";

/// Returns why the server would not start with this configuration and command line, or `None`.
pub async fn obstacle(
    paths: &Paths,
    command_line: &BTreeMap<String, String>,
    session: Option<&PostgresSession>,
    server: &ConnectTarget,
) -> Option<String> {
    if let Err(missing) = tablespaces::check(paths).await {
        return Some(missing.to_string());
    }
    let answer = match ask_for_libraries(paths, command_line).await {
        Ok(answer) => answer,
        Err(error) => {
            tracing::warn!("the configuration is not checked before the restart: {error}");
            return None;
        }
    };
    if answer.code != Some(0) {
        return Some(
            ConfigErrorMessage::read(&answer.errors()).map_or_else(|| answer.tail(), |message| message.0),
        );
    }
    let libraries = answer.text();
    let session = session?;
    if let Some(wrong) = invalid_hba_rule(session).await {
        return Some(wrong);
    }
    if let Some(wrong) = too_low_for_the_data(session, command_line).await {
        return Some(wrong);
    }
    missing_library(session, server, &libraries).await
}

/// Lets the server read its configuration, and print its `shared_preload_libraries`.
pub(crate) async fn ask_for_libraries(
    paths: &Paths,
    command_line: &BTreeMap<String, String>,
) -> Result<Output, CommandError> {
    let program = Program::new(paths.program("postgres"))
        .args(["-C", "shared_preload_libraries"])
        .args(paths.server_arguments(&paths.conf()))
        .args(command_line.iter().map(|(name, value)| format!("--{name}={value}")));
    program.in_c_locale().run(TIMEOUT).await
}

/// Returns a parameter that is too low for the replication slots or the prepared transactions of
/// this server. Postgres finds that only when it reads them from disk at a start.
pub async fn too_low_for_the_data(
    session: &PostgresSession,
    parameters: &BTreeMap<String, String>,
) -> Option<String> {
    let rows = session
        .simple(
            "SELECT count(*), (SELECT count(*) FROM pg_prepared_xacts), \
             string_agg(slot_name, ', ') FILTER (WHERE slot_type = 'logical') \
             FROM pg_replication_slots WHERE NOT temporary",
        )
        .await;
    let [slots, prepared, logical] = <[_; 3]>::try_from(rows.ok()?.into_iter().next()?).ok()?;
    let level = parameters.get("wal_level").filter(|level| {
        !matriarch_config::VersionFeature::has_logical_slots(session.version() / 10_000, level)
    });
    if let (Some(level), Some(logical)) = (level, logical) {
        return Some(format!(
            "wal_level is {level}, and there are logical replication slots: first drop {logical}"
        ));
    }
    let counts = [
        ("max_replication_slots", slots, "replication slots (pg_replication_slots)"),
        ("max_prepared_transactions", prepared, "prepared transactions (pg_prepared_xacts)"),
    ];
    counts.into_iter().find_map(|(name, count, what)| {
        let (limit, count) = (quantity::in_unit(parameters.get(name)?, "")?, count?.parse::<f64>().ok()?);
        (limit < count)
            .then(|| format!("{name} is {limit}, which is lower than the number of {what}, {count}"))
    })
}

/// Returns the first invalid line of `pg_hba.conf`.
async fn invalid_hba_rule(session: &PostgresSession) -> Option<String> {
    let rows = session
        .simple("SELECT line_number, error, current_setting('hba_file') FROM pg_hba_file_rules WHERE error IS NOT NULL LIMIT 1")
        .await;
    let row = rows.ok()?.into_iter().next()?;
    let field = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
    Some(format!("line {} of {} cannot be read: {}", field(0), field(2), field(1)))
}

/// Returns a library in `shared_preload_libraries` that is not installed.
async fn missing_library(session: &PostgresSession, server: &ConnectTarget, wanted: &str) -> Option<String> {
    let rows = session.simple("SHOW shared_preload_libraries").await.ok()?;
    let loaded = rows.first()?.first().cloned().flatten().unwrap_or_default();
    let names = |list: &str| -> Vec<String> {
        let names = list.split(',').map(|name| name.trim().trim_matches('"').to_owned());
        names.filter(|name| !name.is_empty()).collect()
    };
    let (loaded, wanted) = (names(&loaded), names(wanted));
    let new: Vec<_> = wanted.iter().filter(|name| !loaded.contains(name)).collect();
    if new.is_empty() {
        return None;
    }
    // Use a new session, because the library may change or end it.
    let trial = PostgresSession::open(server, SessionTimeouts::default()).await.ok()?;
    for name in new {
        let loading = trial.simple(&format!("LOAD {}", matriarch_config::quoting::literal(name))).await;
        if loading.is_err_and(|error| error.code() == Some(NO_FILE)) {
            return Some(format!("shared_preload_libraries names {name}, which is not installed here"));
        }
    }
    None
}

/// Time limit for the test.
const DRY_START_TIMEOUT: Duration = Duration::from_secs(15);
/// Text in the log when the server has accepted its settings.
const SETTINGS_ACCEPTED: &str = "startup process";
/// Minimum of `shared_buffers`, in blocks.
const MIN_BUFFERS: f64 = 16.0;

/// What a start without data has shown.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Trial {
    /// Why the server would not start.
    pub refusal: Option<String>,
    /// What it warns about.
    pub warnings: Vec<ConfigErrorMessage>,
}

/// Tries the server with `new`. A failure that it also has with `old` does not count, because then the cause is the
/// host or the test.
pub async fn trial(paths: &Paths, old: &Conf, new: &Conf) -> Trial {
    let delay = |conf: &Conf| quantity::in_unit(conf.parameters.get("pre_auth_delay")?, "s");
    let slow = "pre_auth_delay makes each login wait, and matriarch could not log in before its timeout";
    let refusal = unwritable_directory(paths, new)
        .filter(|_| unwritable_directory(paths, old).is_none())
        .or_else(|| (delay(new) > delay(old).or(Some(0.0))).then(|| slow.to_owned()));
    if refusal.is_some() {
        return Trial { refusal, warnings: Vec::new() };
    }
    let log = start(paths, new, &old.parameters).await.unwrap_or_default();
    let mut refusal = error_in(&log);
    if refusal.is_some()
        && start(paths, old, &old.parameters).await.is_some_and(|log| error_in(&log).is_some())
    {
        refusal = None;
    }
    let warnings = log.lines().filter_map(|line| line.strip_prefix("WARNING:"));
    Trial { refusal, warnings: warnings.map(|text| ConfigErrorMessage(text.trim().to_owned())).collect() }
}

/// Starts the server once and returns its log.
async fn start(paths: &Paths, conf: &Conf, current: &BTreeMap<String, String>) -> Option<String> {
    let (owned, wanted) = (paths.clone(), conf.clone());
    let made = run_blocking(move || ScratchDir::make(&owned, &wanted)).await;
    let scratch = match made {
        Ok(scratch) => scratch,
        Err(error) => {
            tracing::debug!("settings are not tried: {error}");
            return None;
        }
    };
    let data_directory = format!("data_directory={}", scratch.0.display());
    let mut overrides = vec![
        data_directory,
        "listen_addresses=".into(),
        // A relative path, so that it is never too long for a socket.
        "unix_socket_directories=.".into(),
        "external_pid_file=external.pid".into(),
        "logging_collector=off".into(),
        "log_destination=stderr".into(),
        "log_line_prefix=".into(),
        "log_min_messages=warning".into(),
        "lc_messages=C".into(),
    ];
    overrides.extend(memory(&conf.parameters, current));
    let program = Program::new(paths.program("postgres"))
        .arg("-D")
        .arg(&scratch.0)
        .args(overrides.iter().flat_map(|setting| ["-c", setting.as_str()]))
        .in_c_locale();
    let stderr = program.run(DRY_START_TIMEOUT).await.ok().map(|output| output.errors());
    let _ = run_blocking(move || scratch.remove()).await;
    stderr
}

/// Returns the error about the settings in the log of a start.
fn error_in(stderr: &str) -> Option<String> {
    let lines: Vec<&str> = stderr.lines().collect();
    // The server starts despite invalid lines in `pg_ident.conf`, but the users in them cannot log
    // in.
    if let Some(at) = lines.iter().position(|line| line.contains("pg_ident.conf")) {
        let is_context = lines.get(at).is_some_and(|line| line.starts_with("CONTEXT:"));
        let why = lines.get(at.saturating_sub(usize::from(is_context))).copied().unwrap_or_default();
        return Some(format!("pg_ident.conf cannot be read: {}", why.trim_start_matches("LOG:").trim()));
    }
    if stderr.contains(SETTINGS_ACCEPTED) {
        return None;
    }
    let usual = ["starting PostgreSQL", "listening on"];
    let relevant: Vec<&str> =
        lines.into_iter().filter(|line| !usual.iter().any(|word| line.contains(word))).collect();
    // Limits that contradict each other are reported without a level.
    let early = || relevant.iter().find_map(|line| Some(line.strip_prefix("postgres: ")?.to_owned()));
    let why = ConfigErrorMessage::read(&relevant.join("\n")).map(|message| message.0).or_else(early)?;
    // The running server may have changed the control file during the copy.
    (!why.contains("control file")).then_some(why)
}

/// Returns settings that test only the additional memory, because the running server keeps its own.
fn memory(wanted: &BTreeMap<String, String>, current: &BTreeMap<String, String>) -> Vec<String> {
    let blocks = |of: &BTreeMap<String, String>| {
        of.get("shared_buffers").and_then(|value| quantity::in_unit(value, "8kB"))
    };
    let more = blocks(wanted).map_or(0.0, |blocks_wanted| blocks_wanted - blocks(current).unwrap_or(0.0));
    let mut overrides = vec![format!("shared_buffers={:.0}", more.max(MIN_BUFFERS))];
    // The running server may use all huge pages of the host.
    let has_huge_pages = fs::read_to_string("/proc/meminfo").is_ok_and(|text| {
        let total = text.lines().find_map(|line| line.strip_prefix("HugePages_Total:"));
        total.is_some_and(|total| total.trim() != "0")
    });
    if has_huge_pages || wanted.get("huge_pages") == current.get("huge_pages") {
        overrides.push("huge_pages=off".into());
    }
    overrides
}

/// Returns why a directory can neither be written nor be created. Blocking.
pub fn why_unwritable(directory: &Path) -> Option<io::Error> {
    let there = directory.ancestors().find(|above| above.exists())?;
    Some(rustix::fs::access(there, rustix::fs::Access::WRITE_OK | rustix::fs::Access::EXEC_OK).err()?.into())
}

/// Returns why the server could not make its sockets or its log. The test server has others.
fn unwritable_directory(paths: &Paths, conf: &Conf) -> Option<String> {
    let sockets = conf.parameters.get("unix_socket_directories").map_or("", String::as_str).split(',');
    let mut sockets =
        sockets.map(|one| Path::new(one.trim().trim_matches('"'))).filter(|one| one.is_absolute());
    let refused = sockets.find_map(|directory| {
        // The daemon creates missing directories before a start.
        let error = why_unwritable(directory)?;
        Some(format!(
            "unix_socket_directories names {}, where the server cannot write: {error}",
            directory.display()
        ))
    });
    refused.or_else(|| log_directory(paths, conf))
}

fn log_directory(paths: &Paths, conf: &Conf) -> Option<String> {
    let on = conf.parameters.get("logging_collector").and_then(|value| quantity::switch(value));
    let file = conf.parameters.get("log_filename").filter(|file| on == Some(true) && file.contains('/'));
    if let Some(file) = file {
        let base = paths.data_dir.join(conf.parameters.get("log_directory").map_or("log", String::as_str));
        if !base.join(file).parent()?.is_dir() {
            return Some(format!("log_filename is {file}, and Postgres does not create its directory"));
        }
    }
    let directory = conf.parameters.get("log_directory").filter(|_| on == Some(true))?;
    let directory = paths.data_dir.join(directory);
    // Postgres creates the last directory of the path itself.
    let there = if directory.is_dir() { directory.as_path() } else { directory.parent()? };
    let writable = rustix::fs::access(there, rustix::fs::Access::WRITE_OK | rustix::fs::Access::EXEC_OK);
    let virtual_files = there.starts_with("/proc") || there.starts_with("/sys");
    let why = match writable {
        Err(error) => io::Error::from(error).to_string(),
        Ok(()) if virtual_files => "no file can be created there".to_owned(),
        Ok(()) => return None,
    };
    Some(format!("log_directory names {}, where the server cannot write its log: {why}", directory.display()))
}

/// A directory that looks like a data directory, but has no data.
struct ScratchDir(PathBuf);

impl ScratchDir {
    fn make(paths: &Paths, conf: &Conf) -> io::Result<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name =
            format!("matriarch-dry-start-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let scratch = Self(std::env::temp_dir().join(name));
        fs::DirBuilder::new().mode(0o700).create(&scratch.0)?;
        match scratch.fill(paths, conf) {
            Ok(()) => Ok(scratch),
            Err(error) => scratch.remove().and(Err(error)),
        }
    }

    fn fill(&self, paths: &Paths, conf: &Conf) -> io::Result<()> {
        fs::DirBuilder::new().mode(0o700).create(self.0.join("global"))?;
        for file in ["PG_VERSION", "global/pg_control"] {
            fs::copy(paths.data_dir.join(file), self.0.join(file))?;
        }
        // Link certificates and included files, because settings may refer to them. Create all
        // directories of Postgres except `pg_wal`, so that the server ends there.
        for entry in fs::read_dir(&paths.data_dir)? {
            let entry = entry?;
            let (name, there) = (entry.file_name(), self.0.join(entry.file_name()));
            let name = name.to_string_lossy();
            if is_the_operators(&name) {
                symlink(entry.path(), there)?;
            } else if (name == "base" || name.starts_with("pg_") && name != "pg_wal") && entry.path().is_dir()
            {
                fs::DirBuilder::new().mode(0o700).create(there)?;
            }
        }
        let mut parameters = conf.parameters.clone();
        for (file, parameter, lines, present) in [
            ("pg_hba.conf", "hba_file", &conf.hba, paths.hba()),
            ("pg_ident.conf", "ident_file", &conf.ident, paths.ident()),
        ] {
            if parameters.contains_key(parameter) {
                continue;
            }
            let own = self.0.join(file);
            match lines.is_empty() {
                true => drop(fs::copy(present, &own)?),
                false => fs::write(&own, format!("{}\n", lines.join("\n")))?,
            }
            parameters.insert(parameter.to_owned(), own.display().to_string());
        }
        let sessions = session_libraries(&mut parameters);
        if !sessions.trim().is_empty() {
            // There are no sessions in the test, so load the libraries of sessions at the start.
            let all = parameters.entry("shared_preload_libraries".to_owned()).or_default();
            *all = [all.as_str(), &sessions]
                .into_iter()
                .filter(|list| !list.trim().is_empty())
                .collect::<Vec<_>>()
                .join(",");
        }
        fs::write(self.0.join("postgresql.conf"), conf::lines(paths, conf, &parameters))
    }

    #[allow(clippy::disallowed_methods, reason = "it was made here a moment ago, and holds copies and links")]
    fn remove(&self) -> io::Result<()> {
        fs::remove_dir_all(&self.0)
    }
}

/// Removes the lists of libraries that each session loads, and returns them as one list. Those of
/// `local_preload_libraries` are in the folder `plugins`.
fn session_libraries(parameters: &mut BTreeMap<String, String>) -> String {
    let local = parameters.remove("local_preload_libraries").unwrap_or_default();
    let local = local.split(',').map(|name| name.trim().trim_matches('"')).filter(|name| !name.is_empty());
    let local = local.map(|name| match name.contains('/') {
        true => format!("\"{name}\""),
        false => format!("\"$libdir/plugins/{name}\""),
    });
    let all = parameters.remove("session_preload_libraries").filter(|list| !list.trim().is_empty());
    all.into_iter().chain(local).collect::<Vec<_>>().join(",")
}

/// Returns true if an entry of the data directory does not belong to Postgres.
fn is_the_operators(name: &str) -> bool {
    let of_postgres =
        ["pg_", "PG_VERSION", "base", "global", "postmaster.", "current_logfiles", "backup_", "matriarch"];
    let is_signal = Path::new(name).extension().is_some_and(|ending| ending == "signal");
    let settings = ["postgresql.conf", "promote", "lost+found"];
    !is_signal && !settings.contains(&name) && !of_postgres.iter().any(|prefix| name.starts_with(prefix))
}
