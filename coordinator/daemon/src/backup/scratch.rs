//! Restores a backup into a directory of its own, and runs a server there. Only the system user of
//! Postgres can connect to it. Drills and copies for people use this.
//!
//! The copy runs on the host of the primary, as the same user, and its WAL has the primary's paths. So
//! the kernel confines all its programs to its own directories.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use matriarch_config::BackupConfig;
use matriarch_dcs::{SystemId, Timeline};
use matriarch_os::confinement;
use matriarch_os::program::{CommandError, Output, Program};
use matriarch_postgres::process::{self, FoundProcesses};
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::{ConnectTarget, Paths, controldata, files, paths, promote, run_blocking};
use rustix::process::Signal;

use super::archiver::{LONG_TIMEOUTS, query_value};
use super::target::RestorePlan;
use super::tool::{BackupTool, CpuPriority};
use crate::data_dir::free_space;
use crate::settings::{Settings, login};

/// The start of the error text if a recovery has replayed all WAL, and has not reached its target.
pub(super) const END_OF_ARCHIVE: &str = "the WAL in the archive ends";
/// Time to wait for processes of the copy to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between two checks of the recovery.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// What helps if a tablespace is newer than the backup.
const NEWER_BACKUP: &str = "restore on another host, or run matriarchctl backup run for later times";
const CONF: &str = "matriarch.copy.conf";
const HBA: &str = "matriarch.copy.hba.conf";

/// A data directory for a restored backup, and the address of its server.
#[derive(Debug, Clone)]
pub(super) struct ScratchServer {
    pub paths: Paths,
    pub address: ConnectTarget,
    pub priority: CpuPriority,
    /// The data directory of the running server.
    live: PathBuf,
}

/// What a restore must know about the running cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct SourceCluster {
    pub system_id: SystemId,
    /// The highest timeline number that is used or reserved.
    pub used: Timeline,
}

impl ScratchServer {
    /// `port` is part of the name of the socket, which is in the private folder of the backups.
    pub(super) fn new(settings: &Settings, data_dir: PathBuf, port: u16, priority: CpuPriority) -> Self {
        let postgresql = &settings.node.postgresql;
        let host = matriarch_config::backup_folder(&settings.paths.data_dir).display().to_string();
        let (database, login) = (postgresql.database.clone(), login(&postgresql.roles.superuser));
        let paths = Paths { data_dir, config_dir: None, ..settings.paths.clone() };
        let live = settings.paths.data_dir.clone();
        Self { paths, address: ConnectTarget { host, port, database, login }, priority, live }
    }

    /// The directory for the tablespaces of the backup.
    pub(super) fn tablespaces(&self) -> PathBuf {
        self.paths.beside(".tablespaces")
    }

    fn temporary_files(&self) -> PathBuf {
        self.paths.beside(".tmp")
    }

    /// All directories of the copy.
    pub(super) fn directories(&self) -> [PathBuf; 3] {
        [self.tablespaces(), self.temporary_files(), self.paths.data_dir.clone()]
    }

    /// Lets a program write only into the directories of the copy, and into that of its socket.
    pub(super) fn confine(&self, program: Program) -> Program {
        // pgBackRest would otherwise share these directories with the running server.
        let variables = ["TMPDIR", "PGBACKREST_SPOOL_PATH", "PGBACKREST_LOCK_PATH", "PGBACKREST_LOG_PATH"];
        let program =
            variables.iter().fold(program, |program, name| program.env(name, self.temporary_files()));
        // The process for asynchronous archiving would outlive the server, and write while the copy is removed.
        let program = program.env("PGBACKREST_ARCHIVE_ASYNC", "n");
        program.writing_only_in(self.directories().into_iter().chain([PathBuf::from(&self.address.host)]))
    }

    /// Checks the free space for a copy of about this size, in bytes.
    pub(super) async fn check_space(&self, settings: &Settings, size: u64) -> anyhow::Result<()> {
        let needed = size.saturating_add(settings.postgres.matriarch.min_free_space);
        let at = self.paths.data_dir.clone();
        let free = run_blocking(move || free_space(&at)).await?;
        ensure!(
            free >= needed,
            "the copy needs {} MB with matriarch.min_free_space, and {} MB are free for {}: nothing was touched. \
             Make room, or choose a directory on another disk",
            needed >> 20,
            free >> 20,
            self.paths.data_dir.display()
        );
        Ok(())
    }

    /// Creates the directory. It must be new or empty, because it is removed later.
    pub(super) async fn create(&self, settings: &Settings) -> anyhow::Result<()> {
        let (path, live) = (self.paths.data_dir.clone(), settings.paths.data_dir.clone());
        let directories = self.directories();
        let created = run_blocking(move || {
            let parent = path.parent().unwrap_or(&path).canonicalize()?;
            if parent.starts_with(live.canonicalize()?) {
                return Err(io::Error::other("it is inside the data directory"));
            }
            let mut places = paths::outside_links(&live)?.into_iter().map(|place| place.canonicalize());
            if places.any(|place| place.is_ok_and(|place| parent.starts_with(place))) {
                return Err(io::Error::other("it is inside a tablespace or the WAL of the running server"));
            }
            private_directory(&path)?;
            if path.is_symlink() || std::fs::read_dir(&path)?.next().is_some() {
                return Err(io::Error::other("it exists and is not empty"));
            }
            directories.iter().try_for_each(|directory| private_directory(directory))
        });
        created.await.map_err(|error| {
            let place = self.paths.data_dir.display();
            anyhow!(
                "{place} cannot be used: {error}. Choose a directory that the user of Postgres can write to"
            )
        })
    }

    /// Restores the files, and writes the settings of the recovery. `progress` receives the finished
    /// part, in percent.
    pub(super) async fn restore(
        &self,
        (tool, restore_command): (&BackupTool, String),
        plan: &RestorePlan,
        source: SourceCluster,
        progress: impl FnMut(f64),
    ) -> anyhow::Result<()> {
        let label = &plan.backup.label;
        let restored = tool.restore(label, self, progress).await;
        restored.with_context(|| format!("the backup {label} cannot be restored"))?;
        let control = controldata::read(&self.paths).await?;
        ensure!(
            control.system_id == source.system_id,
            "the backup {label} is of another cluster: its system identifier is {}, and this cluster has {}",
            control.system_id,
            source.system_id
        );
        let server = self.clone();
        run_blocking(move || Ok(server.keep_apart(confinement::is_available()))).await??;
        let mut parameters = plan.parameters();
        parameters.push(("restore_command", restore_command));
        parameters.extend(control.limits.iter().map(|(name, value)| (*name, value.to_string())));
        let (conf, paths, timeline) = (self.conf(&parameters), self.paths.clone(), Timeline(plan.timeline));
        run_blocking(move || {
            files::write(&paths.data_dir.join(CONF), conf.as_bytes(), 0o600)?;
            // The server reads this file last, so its settings would win.
            files::write(&paths.data_dir.join("postgresql.auto.conf"), b"", 0o600)?;
            files::write(&paths.data_dir.join(HBA), b"local all all trust\n", 0o600)?;
            files::remove(&paths.standby_signal())?;
            files::remove(&paths.pid_file())?;
            files::write(&paths.recovery_signal(), b"", 0o600)?;
            private_directory(&paths.wal())?;
            // The copy is promoted at its target, to a timeline that no member has used.
            promote::reserve_timelines(&paths, timeline, source.used)
        })
        .await
        .context("writing the settings of the copy")
    }

    /// Checks that the restored files do not lead into those of the running server. `is_confined` is
    /// false if the kernel does not stop a write there.
    fn keep_apart(&self, is_confined: bool) -> anyhow::Result<()> {
        // The copy gets its WAL from the archive.
        if self.paths.wal().is_symlink() {
            files::remove(&self.paths.wal())?;
        }
        if let Some(place) = self.foreign_tablespace()? {
            bail!("the backup tool has left a tablespace in {}: restore on another host", place.display());
        }
        if is_confined {
            return Ok(());
        }
        for (link, place) in paths::links(&self.live)? {
            let in_copy = self.paths.data_dir.join(link.strip_prefix(&self.live)?);
            ensure!(
                in_copy == self.paths.wal() || in_copy.is_symlink(),
                "{}, and this kernel has no Landlock to keep the copy out of it: {NEWER_BACKUP}",
                newer_than_backup(&place)
            );
        }
        Ok(())
    }

    /// Returns the place of a tablespace of the copy that is not in its own directories.
    fn foreign_tablespace(&self) -> io::Result<Option<PathBuf>> {
        let mut places = paths::links(&self.paths.data_dir)?.into_iter().map(|(_, place)| place);
        Ok(places.find(|place| !place.starts_with(self.tablespaces())))
    }

    /// Says why the recovery has ended. `log` is that of its server.
    pub(super) async fn why_ended(&self, log: &str) -> String {
        let server = self.clone();
        // Replay of CREATE TABLESPACE makes a link to the place of the primary. The next write fails.
        match run_blocking(move || server.foreign_tablespace()).await {
            Ok(Some(place)) if log.contains("pg_tblspc") => {
                format!("{}, and the copy must not write there: {NEWER_BACKUP}", newer_than_backup(&place))
            }
            _ => cause_in_log(log),
        }
    }

    /// The settings of the copy. Those of the real server are not used.
    fn conf(&self, recovery: &[(&'static str, String)]) -> String {
        let texts = [
            ("listen_addresses", String::new()),
            ("port", self.address.port.to_string()),
            // Only this user can enter the directory of the socket.
            ("unix_socket_directories", self.address.host.clone()),
            ("hba_file", self.paths.data_dir.join(HBA).display().to_string()),
        ];
        let fixed = [
            // In a pause, the table would stay locked by the DROP that has begun and not committed.
            "recovery_target_action = promote",
            "default_transaction_read_only = on",
            // Files that are not archived wait until the copy replaces the data of the cluster.
            "archive_mode = on",
            "archive_command = ''",
            // A subscription of the copy would take changes away from that of the cluster.
            "max_logical_replication_workers = 0",
            "autovacuum = off",
            "hot_standby = on",
            // The default needs files in /dev/shm.
            "dynamic_shared_memory_type = mmap",
            "shared_buffers = 128MB",
        ];
        let quoted = |(name, value): &(&str, String)| {
            format!("{name} = '{}'", value.replace('\\', "\\\\").replace('\'', "''"))
        };
        let lines: Vec<String> =
            texts.iter().chain(recovery).map(quoted).chain(fixed.map(str::to_owned)).collect();
        lines.join("\n") + "\n"
    }

    /// Runs the server, for at most this time. Dropping the future kills it.
    pub(super) async fn run(&self, limit: Duration) -> Result<Output, CommandError> {
        let paths = &self.paths;
        self.confine(self.priority.program(paths.program("postgres")))
            .args(paths.server_arguments(&paths.data_dir.join(CONF)))
            .in_dir(&paths.data_dir)
            // For restore_command: pgBackRest compares the working directory with this path.
            .env("PGBACKREST_PG1_PATH", paths.data_dir.clone())
            .in_c_locale()
            .run(limit)
            .await
    }

    /// Waits until the server was promoted at the target. Returns the time of the last replayed
    /// commit. The time limit of [`Self::run`] ends the wait.
    pub(super) async fn wait_for_target(&self) -> Option<String> {
        let sql = "SELECT NOT pg_is_in_recovery(), pg_last_xact_replay_timestamp()";
        loop {
            if let Ok(session) = PostgresSession::open(&self.address, SessionTimeouts::default()).await
                && let Ok(rows) = session.simple(sql).await
                && let Some([Some(promoted), at]) = rows.first().map(Vec::as_slice)
                && promoted == "t"
            {
                return at.clone();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops the server.
    pub(super) async fn stop(&self) -> anyhow::Result<()> {
        if let FoundProcesses::Running(postmaster) = process::find(&self.paths)? {
            // A regular stop leaves no shared memory.
            postmaster.signal(Signal::INT)?;
            let _ = tokio::time::timeout(STOP_TIMEOUT, postmaster.exited()).await;
        }
        process::kill_all(&self.paths, STOP_TIMEOUT).await?;
        // Remove the lock files of a killed server. If its process ID is reused, no server could start.
        let lock = Path::new(&self.address.host).join(format!(".s.PGSQL.{}.lock", self.address.port));
        for file in [self.paths.pid_file(), lock] {
            files::remove(&file)?;
        }
        Ok(())
    }

    /// Stops the server, and removes the copy.
    pub(super) async fn remove(&self) -> anyhow::Result<()> {
        self.stop().await?;
        let directories = self.directories();
        run_blocking(move || directories.iter().try_for_each(|directory| remove_directory(directory)))
            .await
            .with_context(|| format!("removing {}", self.paths.data_dir.display()))
    }
}

/// Returns the `restore_command` of a copy.
pub(super) fn restore_command(settings: &Settings, backup: &BackupConfig) -> String {
    backup.archive_commands(&settings.paths.data_dir).1
}

/// Returns the expected size of a copy, in bytes. It grows while it replays the WAL since the backup,
/// to about the present size of the databases.
pub(super) async fn expected_size(settings: &Settings, plan: &RestorePlan) -> u64 {
    let sql = "SELECT sum(pg_database_size(oid))::int8 FROM pg_database";
    let present = async {
        anyhow::Ok(
            query_value(&PostgresSession::open(&settings.local(), LONG_TIMEOUTS).await?, sql)
                .await?
                .parse()?,
        )
    };
    let present = present.await.unwrap_or_else(|error| {
        tracing::warn!("the size of the databases is not known, only that of the backup: {error:#}");
        0
    });
    plan.backup.size.max(present)
}

fn newer_than_backup(tablespace: &Path) -> String {
    format!("the tablespace in {} was created after the backup", tablespace.display())
}

/// Says why a recovery has ended, from the log of its server.
fn cause_in_log(log: &str) -> String {
    let after = |words: &str| log.lines().rev().find_map(|line| Some(line.split_once(words)?.1.trim()));
    let restored =
        |line: &str| Some(line.split_once("restored log file \"")?.1.split_once('"')?.0.to_owned());
    let last = log.lines().filter_map(restored).filter(|name| !name.contains('.')).max();
    let is_refusal = |line: &&str| line.contains("the database system is");
    let fatal =
        |line: &str| Some(line.split_once("FATAL:").or(line.split_once("PANIC:"))?.1.trim().to_owned());
    let fatal = log.lines().filter(|line| !is_refusal(line)).find_map(fatal);
    let fatal = fatal.unwrap_or_else(|| matriarch_os::program::tail(log.as_bytes()));
    match (after("ERROR:"), last) {
        (Some(tool), _) => format!("{fatal} ({tool})"),
        (None, Some(last))
            if fatal.contains("recovery ended before") || fatal.contains("WAL ends before") =>
        {
            format!("{END_OF_ARCHIVE} in the segment {last}, or the next segment is missing ({fatal})")
        }
        (None, None) => format!(
            "the archive lacks the first WAL segment of the backup, or Postgres cannot start ({fatal})"
        ),
        (None, Some(last)) => format!("{fatal}, in the segment {last}"),
    }
}

/// Creates a directory that only this user can enter, if there is none.
pub(super) fn private_directory(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created,
    }
}

#[allow(
    clippy::disallowed_methods,
    reason = "a copy from the backup, in a folder that this module has created"
)]
fn remove_directory(path: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn without_landlock_a_tablespace_that_the_backup_lacks_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let [live, copy, place] = ["live", "copy", "place"].map(|name| dir.path().join(name));
        for data in [&live, &copy] {
            std::fs::create_dir_all(data.join("pg_tblspc")).unwrap();
            symlink(dir.path().join("wal"), data.join("pg_wal")).unwrap();
        }
        symlink(&place, live.join("pg_tblspc/16384")).unwrap();
        let login = matriarch_postgres::PostgresLogin::default();
        let address = ConnectTarget { host: String::new(), port: 1, database: String::new(), login };
        let server = ScratchServer { paths: Paths::new(&copy), address, priority: CpuPriority::NORMAL, live };
        server.keep_apart(true).unwrap();
        assert!(!copy.join("pg_wal").is_symlink());
        assert!(server.keep_apart(false).unwrap_err().to_string().contains("created after the backup"));

        let link = copy.join("pg_tblspc/16384");
        symlink(server.tablespaces().join("16384"), &link).unwrap();
        server.keep_apart(false).unwrap();
        std::fs::remove_file(&link).unwrap();
        symlink(&place, &link).unwrap();
        assert!(server.keep_apart(true).unwrap_err().to_string().contains("has left a tablespace"));
    }
}
