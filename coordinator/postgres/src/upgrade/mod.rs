//! Runs `pg_upgrade --link`, and what must come before and after it (docs/src/design.md#major-upgrade).

pub mod bundle;
pub mod carried;
pub mod inspection;
pub mod private_server;
pub mod stored_words;
mod twins;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use matriarch_config::private_text;
use matriarch_dcs::{Lsn, MajorUpgrade};
use matriarch_os::program::Program;

use crate::controldata::{self, ControlFile};
use crate::parameters::ParameterCatalog;
use crate::query::{self, PostgresSession, QueryError, SessionTimeouts};
use crate::{ConnectTarget, Paths, conf, files, run_blocking, waldump};
use private_server::PrivateAccess;

/// Time limit for `initdb`, `pg_resetwal`, a start, a stop, and a query of the catalogs.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The settings without which a schema cannot be restored, or its slots and origins cannot be created.
const NEEDED_SETTINGS: &str = "SELECT name, setting FROM pg_settings WHERE source <> 'default' AND (name ~ '[.]' OR name IN (
    'shared_preload_libraries', 'dynamic_library_path', 'extension_control_path', 'output_plugin_libraries', 'wal_level',
    'wal_log_hints', 'track_commit_timestamp', 'max_connections', 'max_locks_per_transaction', 'max_stack_depth',
    'max_prepared_transactions', 'max_replication_slots', 'max_wal_senders', 'max_active_replication_origins'))";

/// Opens a session with long time limits in this database.
///
/// # Errors
/// If the login fails.
pub async fn connect(server: &ConnectTarget, database: &str) -> Result<PostgresSession, QueryError> {
    let target = server.in_database(database);
    let timeouts = SessionTimeouts { deadline: TIMEOUT, statement_timeout: TIMEOUT };
    let session = PostgresSession::open(&target, timeouts).await?;
    session.simple("SET search_path = pg_catalog, pg_temp").await?;
    Ok(session)
}

/// Returns the rows of a query with `N` columns. A null is an empty text.
///
/// # Errors
/// If the query fails.
pub async fn rows<const N: usize>(
    session: &PostgresSession,
    sql: &str,
) -> Result<Vec<[String; N]>, QueryError> {
    let cells = |row: Vec<Option<String>>| {
        std::array::from_fn(|at| row.get(at).cloned().flatten().unwrap_or_default())
    };
    Ok(session.simple(sql).await?.into_iter().map(cells).collect())
}

/// Runs a query in each database that accepts connections. Returns each row with its database.
///
/// # Errors
/// If a login or a query fails.
pub async fn in_each_database<const N: usize>(
    server: &ConnectTarget,
    sql: &str,
) -> anyhow::Result<Vec<(String, [String; N])>> {
    let list = "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1";
    let mut all = Vec::new();
    for [database] in rows(&connect(server, &server.database).await?, list).await? {
        let found = async { rows(&connect(server, &database).await?, sql).await }.await;
        let found = found.with_context(|| format!("the database {database} cannot be read"))?;
        all.extend(found.into_iter().map(|row| (database.clone(), row)));
    }
    Ok(all)
}

/// What a new data directory must have in common with the old one.
#[derive(Debug, Clone)]
pub struct ClusterTemplate {
    /// The role that `initdb` has created.
    pub superuser: String,
    options: Vec<String>,
    checksums: bool,
    parameters: BTreeMap<String, String>,
}

impl ClusterTemplate {
    /// Reads it from a running server.
    ///
    /// # Errors
    /// If a query fails.
    pub async fn read(session: &PostgresSession) -> anyhow::Result<Self> {
        let sql = "SELECT pg_get_userbyid(10), pg_encoding_to_char(encoding), datcollate, datctype,
            pg_size_bytes(current_setting('wal_segment_size')) >> 20, current_setting('data_checksums'),
            current_setting('data_directory_mode') FROM pg_database WHERE datname = 'template0'";
        let [superuser, encoding, collate, ctype, segment, checksums, mode] =
            rows(session, sql).await?.pop().context("the database template0 is missing")?;
        let named = [
            ("username", &superuser),
            ("encoding", &encoding),
            ("lc-collate", &collate),
            ("lc-ctype", &ctype),
        ];
        let mut options: Vec<_> = named.iter().map(|(name, value)| format!("--{name}={value}")).collect();
        options.push(format!("--wal-segsize={segment}"));
        options.extend((mode == "0750").then(|| "--allow-group-access".to_owned()));
        let parameters = rows(session, NEEDED_SETTINGS).await?.into_iter().map(Into::into).collect();
        Ok(Self { superuser, options, checksums: checksums == "on", parameters })
    }

    /// Adds the needed settings that only the new version knows, from the `configured` ones.
    #[must_use]
    pub fn with_new_settings(mut self, configured: &BTreeMap<String, String>) -> Self {
        for (name, value) in
            configured.iter().filter(|(name, _)| NEEDED_SETTINGS.contains(&format!("'{name}'")))
        {
            self.parameters.entry(name.clone()).or_insert_with(|| value.clone());
        }
        self
    }

    /// Creates an empty data directory with the programs of `paths`, whose major version is `major`. It is not synced.
    ///
    /// # Errors
    /// If `initdb` fails.
    pub async fn initdb(&self, paths: &Paths, major: u32) -> anyhow::Result<()> {
        let checksums = if self.checksums {
            Some("--data-checksums")
        } else {
            (major >= 18).then_some("--no-data-checksums")
        };
        let program = Program::new(paths.program("initdb"))
            .args(["--no-sync", "--auth=reject", "-D"])
            .arg(&paths.data_dir);
        program.args(&self.options).args(checksums).in_c_locale().succeed(TIMEOUT).await?;
        let mut parameters = self.parameters.clone();
        ParameterCatalog::read(paths).await?.make_valid(paths, &mut parameters).await?;
        parameters.extend(["fsync", "ssl"].map(|name| (name.to_owned(), "off".to_owned())));
        let (file, text): (_, String) =
            (paths.conf(), parameters.iter().map(|(name, value)| conf::line(name, value)).collect());
        Ok(run_blocking(move || fs::File::options().append(true).open(file)?.write_all(text.as_bytes()))
            .await?)
    }
}

/// Runs `pg_upgrade --link`. Both servers must be stopped. The old one can start again after [`reenable`], as long as
/// no table of the new one was changed. `from` is its major version.
///
/// # Errors
/// With the cause from the logs of `pg_upgrade`.
pub async fn pg_upgrade(
    (old, from): (&Paths, u32),
    new: &Paths,
    access: &PrivateAccess,
    timeout: Duration,
) -> anyhow::Result<()> {
    let options = |paths: &Paths, major| {
        let mut settings = access.settings(major);
        settings.insert("config_file", paths.conf().display().to_string());
        settings.iter().map(|(name, value)| format!("-c '{name}={value}' ")).collect::<String>()
    };
    let jobs = std::thread::available_parallelism().map_or(1, usize::from).min(16);
    let mut program = access.confine(Program::new(new.program("pg_upgrade")));
    if !access.is_confined() || matriarch_os::confinement::allows_links() {
        program = program.arg("--link");
    }
    let program = program
        .args(["--old-options", &options(old, from), "--new-options", &options(new, from)])
        .args(["--no-sync", &format!("--jobs={jobs}"), "--socketdir", &access.server.host]);
    run_pg_upgrade(program, (old, new), access, timeout).await
}

/// Runs `pg_upgrade --check` against the running server `live`, which must be a Unix socket. `new` is an empty scratch
/// server. The sandbox of `access` must keep `pg_upgrade` from starting the old server.
///
/// # Errors
/// With the cause from the logs of `pg_upgrade`.
pub async fn check_running(
    (old, live): (&Paths, &ConnectTarget),
    (new, to): (&Paths, u32),
    access: &PrivateAccess,
    timeout: Duration,
) -> anyhow::Result<()> {
    let options: String =
        access.settings(to).iter().map(|(name, value)| format!("-c '{name}={value}' ")).collect();
    let program = live
        .log_in(access.confine(Program::new(new.program("pg_upgrade"))))
        // The scratch server asks for no password.
        .env("PGREQUIREAUTH", "")
        .args(["--check", "--new-options", &options, "--socketdir", &access.server.host])
        .args([format!("--old-port={}", live.port()), format!("--new-port={}", access.server.port)]);
    run_pg_upgrade(program, (old, new), access, timeout).await
}

async fn run_pg_upgrade(
    mut program: Program,
    (old, new): (&Paths, &Paths),
    access: &PrivateAccess,
    timeout: Duration,
) -> anyhow::Result<()> {
    let mut linked = Vec::new();
    for (side, paths) in [("old", old), ("new", new)] {
        let mut bin_dir = paths.program_dir().context("postgres is not in PATH: set postgresql.bin_dir")?;
        if access.is_confined() {
            let links = run_blocking(move || private_server::programs_for_scratch_servers(&bin_dir)).await?;
            bin_dir = links.path().to_owned();
            linked.push(links);
        }
        program = program
            .arg(format!("--{side}-bindir"))
            .arg(bin_dir)
            .arg(format!("--{side}-datadir"))
            .arg(&paths.data_dir);
    }
    let program = program
        .arg(format!("--username={}", access.server.login.user))
        .env("PGOPTIONS", query::options(0, true))
        .in_dir(&access.server.host)
        .in_c_locale();
    let output = program.run(timeout).await?;
    if output.code == Some(0) {
        return Ok(());
    }
    ensure!(output.code.is_some(), "pg_upgrade was killed");
    let (logs, text) = (new.data_dir.join("pg_upgrade_output.d"), output.text() + &output.errors());
    let mut cause = run_blocking(move || Ok(failure_lines(&logs))).await?;
    // The text after the last step that was `ok` names the step that failed.
    let own = text.rsplit(" ok\n").next().unwrap_or_default().lines().map(str::trim);
    let own = own.filter(|line| !line.is_empty() && !line.starts_with(['-', '*']));
    let own = own.take_while(|line| !line.starts_with("Consult") && !line.contains("pg_upgrade_output.d"));
    cause.splice(0..0, own.take(8).map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")));
    bail!("pg_upgrade failed: {}", private_text::mark(&cause.join(" ")))
}

/// Returns the first errors in the logs of `pg_upgrade`, and the first objects in its reports. A failed statement is
/// left out, because it may have a password.
fn failure_lines(logs: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    for path in fs::read_dir(logs).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let text = || String::from_utf8_lossy(&fs::read(&path).unwrap_or_default()).into_owned();
        let is_error = |line: &&str| {
            ["error:", "ERROR:", "FATAL:", "PANIC:", "TOC entry"].iter().any(|it| line.contains(it))
        };
        match path.extension().and_then(|end| end.to_str()) {
            Some("txt") => lines.extend(text().lines().map(|line| line.trim().to_owned())),
            Some("log") => lines.extend(text().lines().filter(is_error).take(2).map(str::to_owned)),
            _ => lines.extend(failure_lines(&path)),
        }
    }
    lines.truncate(8);
    lines
}

/// Gives the old data directory back its control file, which `pg_upgrade` renames before it links.
///
/// # Errors
/// If the file cannot be renamed.
pub fn reenable(data_dir: &Path) -> io::Result<()> {
    let (control, renamed) = (data_dir.join("global/pg_control"), data_dir.join("global/pg_control.old"));
    if !control.try_exists()? && renamed.try_exists()? { files::rename(&renamed, &control) } else { Ok(()) }
}

/// In the history, the first transaction ID of the new version follows this. Every member has that file, so any leader
/// can count the transactions since the upgrade.
const BEFORE_TRANSACTION: &str = " before transaction ";

/// Gives the new data directory the system identifier of the old one, and the timeline after it. Its WAL then has names
/// that no archive knows, and a history that continues the old one.
///
/// # Errors
/// If a file cannot be written, or `pg_resetwal` fails.
pub async fn continue_history(
    (old, control): (&Paths, &ControlFile),
    new: &Paths,
    upgrade: &MajorUpgrade,
) -> anyhow::Result<()> {
    let (dir, system_id, size) = (new.data_dir.clone(), control.system_id, control.wal_segment_size);
    let checkpoint = run_blocking(move || {
        let file = dir.join("global/pg_control");
        let changed = with_system_id(fs::read(&file)?, system_id.0);
        fs::write(
            file,
            changed.ok_or_else(|| io::Error::other("the new control file has an unknown format"))?,
        )?;
        Ok(controldata::head(&dir).map(|head| head.checkpoint))
    });
    let segment = checkpoint.await?.context("the new control file cannot be read")?.max(control.checkpoint).0
        / size
        + 1;
    let reset = Program::new(new.program("pg_resetwal"))
        .args(["-l", &waldump::segment_name(upgrade.timeline, segment, size)]);
    reset.arg(&new.data_dir).in_c_locale().succeed(TIMEOUT).await?;
    let name = |timeline: u32| format!("{timeline:08X}.history");
    let (past, wal, file) = (old.wal().join(name(control.timeline.0)), new.wal(), name(upgrade.timeline.0));
    let next_xid = controldata::read(new).await?.next_xid;
    let reason = format!("{}{}{BEFORE_TRANSACTION}{next_xid}", MajorUpgrade::HISTORY_REASON, upgrade.to);
    let (left, dir) = (control.timeline, new.data_dir.clone());
    Ok(run_blocking(move || {
        let first = controldata::head(&dir)
            .ok_or_else(|| io::Error::other("pg_resetwal left no control file"))?
            .checkpoint;
        let past = if left.0 > 1 { fs::read_to_string(past)? } else { String::new() };
        let (text, mode) =
            (format!("{past}{left}\t{}\t{reason}\n", Lsn(first.0 - first.0 % size)), files::mode_for(&dir));
        files::replace_if_changed(&wal.join(&file), text.as_bytes(), mode)?;
        files::replace_if_changed(&wal.join(format!("archive_status/{file}.ready")), b"", mode).map(drop)
    })
    .await?)
}

/// Returns a control file with a different system identifier, as `pg_createsubscriber` writes it. The identifier is the
/// first field of `ControlFileData`, and the checksum is the last. `None` if no checksum is found.
fn with_system_id(mut bytes: Vec<u8>, id: u64) -> Option<Vec<u8>> {
    let end = crate::crc32c::checked_length(&bytes)?;
    bytes.get_mut(..8)?.copy_from_slice(&id.to_ne_bytes());
    let sum = crate::crc32c::of(bytes.get(..end)?).to_ne_bytes();
    bytes.get_mut(end..end + 4)?.copy_from_slice(&sum);
    Some(bytes)
}
