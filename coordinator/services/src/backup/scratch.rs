//! Restores a backup into a directory of its own, and runs a server there. Only the system user of
//! Postgres can connect to it. Drills and copies for people use this.
//!
//! The copy runs on the host of the primary, as the same user, and its WAL has the primary's paths. So
//! all its programs run in a sandbox.

use matriarch_postgres::Postmaster;
use std::fs::{DirBuilder, Metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use matriarch_config::BackupConfig;
use matriarch_data_dir::free_space;
use matriarch_data_dir::restored_data::{OutsidePart, RestoredData};
use matriarch_dcs::{SystemId, Timeline};
use matriarch_member::settings::{Settings, login};
use matriarch_os::confinement::{Reach, Sandbox};
use matriarch_os::program::Program;
use matriarch_postgres::process::{
    FoundProcesses, {self},
};
use matriarch_postgres::query::PostgresSession;
use matriarch_postgres::{
    ConnectTarget, Paths, ServerProof, conf, controldata, files, last_commit, paths, promote, run_blocking,
    wal_header,
};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use super::archiver::LONG_TIMEOUTS;
use super::pgbackrest_info::BackupTablespace;
use super::target::RestorePlan;
use super::tool::{BackupTool, CpuPriority};

/// Time to wait for processes of the copy to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// The largest size of a WAL segment, in bytes.
const MAX_SEGMENT_SIZE: u64 = 1 << 30;
/// What helps if a tablespace is newer than the backup.
pub(super) const NEWER_BACKUP: &str =
    "restore on another host, or run matriarchctl backup run for later times";
/// The file that lists the tablespaces of the copy. No tablespace can have a name with this start.
const PLACES: &str = "pg_places.json";
/// The settings of the running server that the copy gets: those that its WAL needs, those that the replicas must
/// find unchanged after `restore --accept`, and the libraries with their settings. `pg_settings` hides the settings of
/// applications, and of libraries that a session loads.
const INHERITED: &str = "SELECT name, setting FROM pg_settings WHERE name IN ('max_connections', \
    'max_prepared_transactions', 'max_locks_per_transaction', 'max_wal_senders', 'max_replication_slots', \
    'max_active_replication_origins', 'wal_level', 'wal_log_hints', 'track_commit_timestamp', \
    'shared_preload_libraries', 'dynamic_library_path', 'extension_control_path', 'TimeZone', \
    'default_text_search_config', 'lc_monetary', 'password_encryption') \
    OR (name LIKE '%.%' AND source IN ('configuration file', 'command line')) \
    UNION ALL SELECT name, setting FROM pg_file_settings \
    WHERE applied AND name LIKE '%.%' AND lower(name) NOT IN (SELECT lower(name) FROM pg_settings)";
/// Those of [`INHERITED`] that an older version does not know, or that lead to the files of this one.
const OF_ONE_VERSION: [&str; 3] =
    ["max_active_replication_origins", "extension_control_path", "dynamic_library_path"];
pub(super) const CONF: &str = "matriarch.copy.conf";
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

/// A tablespace of the copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CopyTablespace {
    /// Where the copy has it.
    pub directory: PathBuf,
    /// Where the cluster has or had it.
    pub place: PathBuf,
    /// True if it was created after the backup. The WAL then names `place`, so `directory` is mounted over that.
    pub is_late: bool,
}

/// What a restore must know about the running cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct SourceCluster {
    pub system_id: SystemId,
    /// The highest timeline number that is used or reserved.
    pub used: Timeline,
}

impl ScratchServer {
    /// `port` is part of the name of the socket. Its directory is in the private folder of the backups.
    pub(super) fn new(settings: &Settings, data_dir: PathBuf, port: u16, priority: CpuPriority) -> Self {
        let postgresql = &settings.node.postgresql;
        let host =
            matriarch_config::backup_folder(&settings.paths.data_dir).join("run").display().to_string();
        let (login, proof) = (login(&postgresql.roles.superuser), ServerProof::Local { owner: None });
        let address = ConnectTarget::new((&host, port), &postgresql.database, login, proof);
        let paths = Paths { data_dir, config_dir: None, ..settings.paths.clone() };
        Self { paths, address, priority, live: settings.paths.data_dir.clone() }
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
    pub(super) fn confine(&self, program: Program, reach: Reach) -> Program {
        // pgBackRest would otherwise share these directories with the running server.
        let variables = ["TMPDIR", "PGBACKREST_SPOOL_PATH", "PGBACKREST_LOCK_PATH", "PGBACKREST_LOG_PATH"];
        let program =
            variables.iter().fold(program, |program, name| program.env(name, self.temporary_files()));
        // The process for asynchronous archiving would outlive the server, and write while the copy is removed.
        let program = program.env("PGBACKREST_ARCHIVE_ASYNC", "n");
        let own = self.directories().into_iter().chain([PathBuf::from(self.address.host())]).collect();
        program.in_sandbox(Sandbox { own, reach })
    }

    /// Checks the free space for a copy of about this size, in bytes.
    pub(super) async fn check_space(&self, settings: &Settings, size: u64) -> anyhow::Result<()> {
        let needed = size.saturating_add(settings.postgres.matriarch.min_free_space);
        let at = self.paths.data_dir.clone();
        let free = run_blocking(move || free_space(&at)).await?;
        ensure!(
            free >= needed,
            "the copy needs {} MB with matriarch.min_free_space, and {} MB are free for {}: nothing was \
             touched. Free up space, or choose a directory on another disk",
            needed >> 20,
            free >> 20,
            self.paths.data_dir.display()
        );
        Ok(())
    }

    /// Creates the directory. It must be new or empty, because it is removed later.
    pub(super) async fn create(&self, settings: &Settings) -> anyhow::Result<()> {
        let (path, live) = (self.paths.data_dir.clone(), settings.paths.data_dir.clone());
        let (directories, socket) = (self.directories(), PathBuf::from(self.address.host()));
        let created = run_blocking(move || {
            private_directory(&socket)?;
            let parent = path.parent().unwrap_or(&path).canonicalize()?;
            if parent.starts_with(live.canonicalize()?) {
                return Err(io::Error::other("it is inside the data directory"));
            }
            let mut places = paths::outside_links(&live)?.into_iter().map(|place| place.canonicalize());
            if places.any(|place| place.is_ok_and(|place| parent.starts_with(place))) {
                return Err(io::Error::other("it is inside a tablespace or the WAL of the running server"));
            }
            directories.iter().try_for_each(|directory| check_own(directory))?;
            private_directory(&path)?;
            if std::fs::read_dir(&path)?.next().is_some() {
                return Err(io::Error::other("it exists and is not empty"));
            }
            directories
                .iter()
                .try_for_each(|directory| private_directory(directory).and_then(|()| check_own(directory)))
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
        (settings, backup, tool): (&Settings, &BackupConfig, &BackupTool),
        plan: &RestorePlan,
        source: SourceCluster,
        progress: impl FnMut(f64) + Send,
    ) -> anyhow::Result<()> {
        let label = &plan.backup.label;
        let restored = async {
            let details = tool.details(label).await?;
            tool.restore((label, &plan.left_out), self, progress)
                .await
                .map(|()| details.tablespace.unwrap_or_default())
        };
        let tablespaces = restored.await.with_context(|| format!("the backup {label} cannot be restored"))?;
        let control = controldata::read(&self.paths).await?;
        ensure!(
            control.system_id == source.system_id,
            "the backup {label} belongs to another cluster: its system identifier is {}, and this cluster has {}",
            control.system_id,
            source.system_id
        );
        let server = self.clone();
        run_blocking(move || Ok(server.keep_apart(tablespaces))).await??;
        let mut live =
            PostgresSession::open(&settings.local(), LONG_TIMEOUTS).await?.simple(INHERITED).await?;
        if plan.earlier_version.is_some() {
            live.retain(
                |row| !matches!(row.first(), Some(Some(name)) if OF_ONE_VERSION.contains(&name.as_str())),
            );
        }
        let mut parameters = plan.parameters();
        parameters.push(("restore_command", tool.restore_command(settings, backup)));
        parameters
            .extend(live.iter().filter_map(|row| Some((row.first()?.as_deref()?, row.get(1)?.clone()?))));
        let parameters: Vec<_> =
            parameters.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        let (server, timeline) = (self.clone(), Timeline(plan.timeline));
        run_blocking(move || {
            server.write_settings(&parameters)?;
            files::write(&server.paths.recovery_signal(), b"", 0o600)?;
            private_directory(&server.paths.wal())?;
            // The copy is promoted at its target, to a timeline that no member has used.
            promote::reserve_timelines(&server.paths, timeline, source.used)
        })
        .await
        .context("writing the settings of the copy")
    }

    /// Replaces the settings and the signal files that came with the data. Blocking.
    pub(super) fn write_settings(&self, parameters: &[(impl AsRef<str>, String)]) -> io::Result<()> {
        let paths = &self.paths;
        // The server reads `postgresql.auto.conf` last, so its settings would win.
        let contents = [
            (CONF, self.conf(parameters) + &self.wal_sizes()),
            ("postgresql.auto.conf", String::new()),
            (HBA, "local all all trust\n".to_owned()),
        ];
        for (name, text) in contents {
            files::write(&paths.data_dir.join(name), text.as_bytes(), 0o600)?;
        }
        [paths.standby_signal(), paths.recovery_signal(), paths.pid_file()]
            .iter()
            .try_for_each(|file| files::remove(file).map(drop))
    }

    /// Checks that the restored files do not lead into those of the running server. Gives each tablespace that the
    /// backup lacks a directory in the copy. Blocking.
    fn keep_apart(&self, in_backup: Vec<BackupTablespace>) -> anyhow::Result<()> {
        // The copy gets its WAL from the archive.
        if self.paths.wal().is_symlink() {
            files::remove(&self.paths.wal())?;
        }
        for earlier in self.tablespace_list()?.iter().filter(|earlier| earlier.is_late) {
            remove_directory(&earlier.directory)?;
        }
        let own = |one: BackupTablespace| CopyTablespace {
            directory: self.tablespaces().join(one.name),
            place: one.destination,
            is_late: false,
        };
        self.write_list(&in_backup.into_iter().map(own).collect::<Vec<_>>())?;
        if let Some(place) = self.foreign_tablespace()? {
            bail!("the backup tool has left a tablespace in {}: restore on another host", place.display());
        }
        for (link, place) in paths::links(&self.live)? {
            let in_copy = self.paths.data_dir.join(link.strip_prefix(&self.live)?);
            if in_copy != self.paths.wal() && !in_copy.is_symlink() {
                self.add_late_tablespace(&place)?;
            }
        }
        Ok(())
    }

    /// Returns the tablespaces of the copy. Blocking.
    pub(super) fn tablespace_list(&self) -> io::Result<Vec<CopyTablespace>> {
        match std::fs::read(self.tablespaces().join(PLACES)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            read => Ok(serde_json::from_slice(&read?)?),
        }
    }

    /// Saves the tablespaces of the copy. Blocking.
    pub(super) fn write_list(&self, list: &[CopyTablespace]) -> io::Result<()> {
        files::write(&self.tablespaces().join(PLACES), &serde_json::to_vec(list)?, 0o600)
    }

    /// Gives a tablespace that was created after the backup a directory in the copy. Returns false if it has one.
    /// Blocking.
    pub(super) fn add_late_tablespace(&self, place: &Path) -> io::Result<bool> {
        let mut list = self.tablespace_list()?;
        if list.iter().any(|known| known.is_late && known.place == place) {
            return Ok(false);
        }
        let directory = self.tablespaces().join(format!("pg_late_{}", list.len()));
        private_directory(&directory)?;
        list.push(CopyTablespace { directory, place: place.to_owned(), is_late: true });
        self.write_list(&list).map(|()| true)
    }

    /// Returns the tablespace that a link of the copy leads to.
    fn tablespace_at(list: &[CopyTablespace], target: &Path) -> Option<CopyTablespace> {
        list.iter()
            .find(|known| *target == *if known.is_late { &known.place } else { &known.directory })
            .cloned()
    }

    /// Returns a place outside of the copy to which one of its links leads. Blocking.
    pub(super) fn foreign_tablespace(&self) -> io::Result<Option<PathBuf>> {
        let (list, links) = (self.tablespace_list()?, paths::links(&self.paths.data_dir)?);
        Ok(links
            .into_iter()
            .map(|(_, target)| target)
            .find(|target| Self::tablespace_at(&list, target).is_none()))
    }

    /// Describes the copy for `restore --accept`. Blocking.
    pub(super) fn restored_data(&self) -> anyhow::Result<RestoredData> {
        let (list, data_dir) = (self.tablespace_list()?, self.paths.data_dir.clone());
        let mut tablespaces = Vec::new();
        for (link, target) in paths::links(&data_dir)? {
            let found = Self::tablespace_at(&list, &target);
            let CopyTablespace { directory, place, .. } = found.with_context(|| {
                format!("the copy lacks its tablespace {}: restore again", target.display())
            })?;
            tablespaces.push(OutsidePart {
                link: link.strip_prefix(&data_dir)?.to_owned(),
                directory,
                place,
            });
        }
        Ok(RestoredData { data_dir, tablespaces })
    }

    /// Returns the settings for the size of the WAL. Postgres refuses less than two segments, and its default is too
    /// small for large ones. Blocking.
    fn wal_sizes(&self) -> String {
        let live = wal_header::newest_segment(&Paths::new(&self.live)).ok().flatten();
        let segment = live.map_or(MAX_SEGMENT_SIZE, |segment| segment.size) >> 20;
        let (min, max, kept) =
            ((2 * segment).max(80), (2 * segment).max(1024), (last_commit::RANGE >> 20) + segment);
        format!("min_wal_size = {min}MB\nmax_wal_size = {max}MB\nwal_keep_size = {kept}MB\n")
    }

    /// Returns the settings of the copy.
    fn conf(&self, parameters: &[(impl AsRef<str>, String)]) -> String {
        let texts = [
            ("listen_addresses", String::new()),
            ("port", self.address.port().to_string()),
            // Only this user can enter the directory of the socket.
            ("unix_socket_directories", self.address.host().to_owned()),
            ("hba_file", self.paths.data_dir.join(HBA).display().to_string()),
        ];
        let fixed = [
            // In a pause, the table would stay locked by the DROP that has begun and not committed.
            "recovery_target_action = promote",
            "default_transaction_read_only = on",
            // Files that are not archived wait until the copy replaces the data of the cluster.
            "archive_mode = on",
            "archive_command = ''",
            // A subscription of the copy would take changes away from that of the cluster, and a scheduler would run
            // its jobs twice.
            "max_logical_replication_workers = 0",
            "max_worker_processes = 0",
            "autovacuum = off",
            // A hot standby stops at WAL of a primary that had higher limits.
            "hot_standby = off",
            "log_min_messages = warning",
            // The default needs files in /dev/shm.
            "dynamic_shared_memory_type = mmap",
            "shared_buffers = 128MB",
        ];
        let mut lines: String = texts.iter().map(|(name, value)| conf::line(name, value)).collect();
        lines.extend(parameters.iter().map(|(name, value)| conf::line(name.as_ref(), value)));
        lines + &fixed.join("\n") + "\n"
    }

    /// Returns the program of the server. The WAL names the places of these tablespaces.
    pub(super) fn server(&self, late: &[CopyTablespace], reach: Reach) -> Program {
        let paths = &self.paths;
        let program = self
            .confine(self.priority.program(paths.program("postgres")), reach)
            .args(paths.server_arguments(&paths.data_dir.join(CONF)))
            .in_dir(&paths.data_dir)
            // For restore_command: pgBackRest compares the working directory with this path.
            .env("PGBACKREST_PG1_PATH", paths.data_dir.clone())
            .in_c_locale();
        late.iter().fold(program, |program, one| program.mounting(one.directory.clone(), one.place.clone()))
    }

    pub(super) async fn postmaster(&self) -> anyhow::Result<Option<Postmaster>> {
        let paths = self.paths.clone();
        let find = move || Ok(process::find(&paths));
        let FoundProcesses::Running(postmaster) = run_blocking(find).await?? else { return Ok(None) };
        Ok(Some(postmaster))
    }

    /// Stops the server.
    pub(super) async fn stop(&self) -> anyhow::Result<()> {
        if let Some(postmaster) = self.postmaster().await? {
            // A regular stop leaves no shared memory.
            postmaster.signal(Signal::INT)?;
            let _ = tokio::time::timeout(STOP_TIMEOUT, postmaster.exited()).await;
        }
        process::kill_all(&self.paths, STOP_TIMEOUT).await?;
        // Remove the lock files of a killed server. If its process ID is reused, no server could start.
        let lock = Path::new(self.address.host()).join(format!(".s.PGSQL.{}.lock", self.address.port()));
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

/// Fails if something is at this path that another user can read or change, or that this one cannot remove.
fn check_own(path: &Path) -> io::Result<()> {
    let is_own = |found: &Metadata| {
        found.is_dir() && found.uid() == rustix::process::geteuid().as_raw() && found.mode() & 0o077 == 0
    };
    match path.symlink_metadata() {
        Ok(found) if !is_own(&found) => Err(io::Error::other(format!(
            "{} is not a directory of this user with mode 0700",
            path.display()
        ))),
        _ => Ok(()),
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
    reason = "a copy from the backup or a dump, in a folder that this module has created"
)]
pub(super) fn remove_directory(path: &Path) -> io::Result<()> {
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
    fn a_directory_that_exists_must_be_private() {
        let dir = tempfile::tempdir().unwrap();
        let [private, open, link] = ["private", "open", "link"].map(|name| dir.path().join(name));
        check_own(&private).unwrap();
        private_directory(&private).and_then(|()| check_own(&private)).unwrap();
        std::fs::create_dir(&open).unwrap();
        std::fs::set_permissions(&open, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        symlink(&private, &link).unwrap();
        assert!(check_own(&open).is_err() && check_own(&link).is_err());
    }

    #[test]
    fn each_tablespace_has_a_directory_in_the_copy() {
        let dir = tempfile::tempdir().unwrap();
        let [live, copy, place] = ["live", "copy", "place"].map(|name| dir.path().join(name));
        for data in [&live, &copy] {
            std::fs::create_dir_all(data.join("pg_tblspc")).unwrap();
            symlink(dir.path().join("wal"), data.join("pg_wal")).unwrap();
        }
        symlink(&place, live.join("pg_tblspc/16384")).unwrap();
        let login = matriarch_postgres::PostgresLogin::default();
        let address = ConnectTarget::new(("", 1), "", login, ServerProof::Local { owner: None });
        let server = ScratchServer { paths: Paths::new(&copy), address, priority: CpuPriority::NORMAL, live };
        private_directory(&server.tablespaces()).unwrap();
        server.keep_apart(Vec::new()).unwrap();
        assert!(!copy.join("pg_wal").is_symlink());
        let late = server.tablespace_list().unwrap().remove(0);
        assert!(late.is_late && late.place == place && late.directory.starts_with(server.tablespaces()));

        let link = copy.join("pg_tblspc/16384");
        let in_backup = || vec![BackupTablespace { name: "fast".to_owned(), destination: place.clone() }];
        symlink(server.tablespaces().join("fast"), &link).unwrap();
        server.keep_apart(in_backup()).unwrap();
        assert!(!late.directory.exists());
        assert_eq!(server.restored_data().unwrap().tablespaces[0].place, place);
        std::fs::remove_file(&link).unwrap();
        symlink(&place, &link).unwrap();
        assert!(server.keep_apart(in_backup()).unwrap_err().to_string().contains("has left a tablespace"));

        // The size of the segments is not known here, so the copy has room for two of the largest.
        server.write_settings(&[("work_mem", "4MB".to_owned())]).unwrap();
        let conf = std::fs::read_to_string(copy.join(CONF)).unwrap();
        assert!(conf.contains("min_wal_size = 2048MB\nmax_wal_size = 2048MB\n"), "{conf}");
    }
}
