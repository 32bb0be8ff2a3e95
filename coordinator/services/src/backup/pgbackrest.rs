//! Runs pgBackRest: writes its settings, reads its catalogue, starts its commands, reads their output.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use matriarch_api::backups::{BackupEntry, EarlierBackups, ReplicaFiles};
use matriarch_config::{BackupConfig, private_text};
use matriarch_dcs::{Lsn, Moment, SystemId};
use matriarch_member::archive_commands;
use matriarch_member::settings::Settings;
use matriarch_os::confinement::Reach;
use matriarch_os::program::{Output, Program, tail};
use matriarch_postgres::{PostgresLogin, conninfo, controldata, files, run_blocking};
use serde::Deserialize;

use super::pgbackrest_conf;
use super::pgbackrest_info::{BackupDetails, NO_BACKUP, NO_INFO_FILE, NO_STANZA, Stanza, StanzaArchive};
use super::repository::{Repositories, newest, other_cluster, place};
use super::scratch::ScratchServer;
use super::tool::{CpuPriority, LONG_TIMEOUT, SHORT_TIMEOUT};
use super::verify_report::VerifyReport;

/// Time without an answer of the storage after which `info` tries again, in seconds. It tries four
/// times, which must end within [`SHORT_TIMEOUT`].
const IO_TIMEOUT: u32 = 20;
/// Text of the warning about an unknown option. pgBackRest goes on without that option.
const IGNORED_OPTION: &str = "configuration file contains ";
/// The password file beside the settings. SSH does not pass `PGPASSWORD` to a replica.
const PGPASS_FILE: &str = "pgpass";
/// The file with the settings of the second repository alone.
const SECOND_FILE: &str = "pgbackrest-second.conf";
/// Like [`IO_TIMEOUT`], for the question if the second repository can take WAL. Other work waits meanwhile.
pub(super) const PROBE_TIMEOUT: u32 = 5;
/// If this many WAL files wait for a second repository that fails, they go only to the first one. Otherwise a
/// storage in another place could fill the disk of the primary.
const MAX_BACKLOG: usize = 16;
/// The exit code of a command whose lock another process holds.
const LOCK_ERROR: i32 = 50;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(300);

/// pgBackRest with the settings of this cluster, for one repository.
#[derive(Clone)]
pub(super) struct PgBackRest {
    pub file: PathBuf,
    /// The number of the repository: 1 or 2.
    number: u32,
    pub stanza: String,
    superuser: PostgresLogin,
    /// The place of the backups.
    pub repository: String,
    /// The superuser, and the database to which it connects.
    login: (String, String),
    /// The priority of backups and verifications.
    background: CpuPriority,
    /// The major version of the local server, if there is one.
    major: Option<String>,
    /// The number of the major version in the stanza whose archive is read. `None`: the newest.
    pub archive_id: Option<u32>,
}

/// An entry in the output of `repo-ls`. A folder has no time.
#[derive(Debug, Deserialize)]
struct ListedFile {
    time: Option<u64>,
}

impl PgBackRest {
    /// Writes the settings for the first repository, which `archive_command` and `restore_command` use too. They have
    /// the second one while it can take WAL.
    ///
    /// # Errors
    /// If a file cannot be read or written, or a setting is wrong.
    pub(super) async fn prepare(settings: &Settings, backup: &BackupConfig) -> anyhow::Result<Self> {
        let tool = Self::new(settings, backup, false);
        let numbers: &[u32] = if tool.archives_to_second(settings, backup).await { &[1, 2] } else { &[1] };
        tool.write_settings(settings, backup, numbers).await?;
        if backup.from_replica {
            // pgBackRest connects to the default socket as `localhost`, and to any other under its path.
            let (to, socket) = (tool.file.with_file_name(PGPASS_FILE), settings.socket_directory());
            let server = settings.local_at(socket.as_deref().unwrap_or("localhost"));
            run_blocking(move || conninfo::write_pgpass(&to, &[&server])).await?;
        }
        Ok(tool)
    }

    /// Like [`Self::prepare`], for the second repository alone.
    pub(super) async fn prepare_second(settings: &Settings, backup: &BackupConfig) -> anyhow::Result<Self> {
        let tool = Self::new(settings, backup, true);
        tool.write_settings(settings, backup, &[2]).await?;
        Ok(tool)
    }

    pub(super) fn new(settings: &Settings, backup: &BackupConfig, is_second: bool) -> Self {
        let first = matriarch_config::pgbackrest_file(&settings.paths.data_dir);
        let (file, number) = if is_second { (first.with_file_name(SECOND_FILE), 2) } else { (first, 1) };
        let (login, database) = (settings.local().login().clone(), settings.node.postgresql.database.clone());
        Self {
            number,
            login: (login.user.clone(), database),
            superuser: login,
            major: Some((settings.version / 10_000).to_string()),
            background: CpuPriority(backup.nice),
            ..Self::for_reading(file, backup.stanza.clone(), place(settings, backup, is_second))
        }
    }

    /// Returns the tool for a repository without a server. `repository` names it in messages.
    pub(super) fn for_reading(file: PathBuf, stanza: String, repository: String) -> Self {
        let (login, background) = (Default::default(), CpuPriority::NORMAL);
        Self {
            file,
            number: 1,
            stanza,
            superuser: PostgresLogin::default(),
            repository,
            login,
            background,
            major: None,
            archive_id: None,
        }
    }

    /// Returns the same tool for settings whose options begin with `repo2-`.
    pub(super) fn into_second(self) -> Self {
        Self { number: 2, ..self }
    }

    /// Returns true if the second repository has the stanza of this cluster, or has failed only for a short time.
    async fn archives_to_second(&self, settings: &Settings, backup: &BackupConfig) -> bool {
        let Some(second) = &backup.second else { return false };
        let probe = async { Self::prepare_second(settings, backup).await?.info(PROBE_TIMEOUT, None).await };
        let found = probe.await.ok().flatten().filter(|found| matches!(found.status.code, 0 | NO_BACKUP));
        let (file, paths) = (self.file.clone(), settings.paths.clone());
        let location = pgbackrest_conf::location(2, &second.repository);
        let decided = run_blocking(move || {
            if let Some(owner) = found.as_ref().and_then(Stanza::owner) {
                return Ok(
                    controldata::head(&paths.data_dir).is_none_or(|own| own.system_id.0 == owner.system_id)
                );
            }
            let present = std::fs::read_to_string(file)?;
            let is_used =
                location.iter().all(|(name, value)| present.contains(&format!("\n{name}={value}\n")));
            Ok(is_used && archive_commands::unarchived(&paths)?.len() < MAX_BACKLOG)
        });
        decided.await.unwrap_or(false)
    }

    /// Writes the settings. Only the server's user can read them, because they may contain the keys of the storage.
    /// New settings take effect only if pgBackRest knows all of them.
    async fn write_settings(
        &self,
        settings: &Settings,
        backup: &BackupConfig,
        numbers: &[u32],
    ) -> anyhow::Result<()> {
        let credentials = read_credentials(backup.credentials_file.clone()).await?;
        let text = pgbackrest_conf::text(settings, backup, &credentials, numbers)?;
        let new = Self { file: self.file.with_extension("new"), ..self.clone() };
        let (file, draft) = (self.file.clone(), new.file.clone());
        // A restore and the scheduled work must not write the same draft at the same time.
        static WRITING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let _writing = WRITING.lock().await;
        let is_new = run_blocking(move || {
            if std::fs::read_to_string(&file).is_ok_and(|before| before == text) {
                return Ok(false);
            }
            files::write(&draft, text.as_bytes(), 0o600).map(|()| true)
        });
        if is_new.await.context("writing the settings of pgBackRest")? {
            new.check_settings().await?;
            let file = self.file.clone();
            run_blocking(move || files::rename(&new.file, &file)).await.context("writing the settings")?;
        }
        Ok(())
    }

    /// Lets pgBackRest read the settings, with an empty folder as the storage.
    async fn check_settings(&self) -> anyhow::Result<()> {
        let (number, empty) = (self.number, self.file.with_file_name("none"));
        let storage =
            [format!("--repo{number}-type=posix"), format!("--repo{number}-path={}", empty.display())];
        let info =
            self.in_repository("info", CpuPriority::NORMAL).args(storage).arg("--log-level-stderr=warn");
        let output = info.run(SHORT_TIMEOUT).await?;
        let ignored = ignored_settings(&format!("{}\n{}", output.text(), output.errors()));
        ensure!(
            ignored.is_empty(),
            "backup.options or backup.credentials_file contains {}, so the new settings are not used: \
             correct them with matriarchctl edit-config",
            private_text::mark(&ignored)
        );
        require_success(&output, "reading the backup section")?;
        // Each command reads only its own options. Its help does that too, and changes nothing.
        for command in ["archive-push", "backup"] {
            let help = self.command("help").arg(command).run(SHORT_TIMEOUT).await?;
            require_success(&help, "reading backup.options")?;
        }
        Ok(())
    }

    pub(super) fn command(&self, command: &str) -> Program {
        self.command_with(command, CpuPriority::NORMAL)
    }

    /// Returns a command that works on this repository only.
    pub(super) fn in_repository(&self, command: &str, priority: CpuPriority) -> Program {
        self.command_with(command, priority).arg(format!("--repo={}", self.number))
    }

    fn command_with(&self, command: &str, priority: CpuPriority) -> Program {
        let program = priority
            .program("pgbackrest")
            .arg(format!("--config={}", self.file.display()))
            .arg(format!("--stanza={}", self.stanza))
            .in_c_locale();
        match self.superuser.current_password() {
            Some(password) => program.env("PGPASSWORD", password.reveal()).arg(command),
            None => program.arg(command),
        }
    }

    /// Reads the stanza.
    async fn read_stanza(&self) -> anyhow::Result<Option<Stanza>> {
        self.info(IO_TIMEOUT, None).await
    }

    /// Runs `info`. With a label, it has only this backup, with its details.
    pub(super) async fn info(&self, io_timeout: u32, label: Option<&str>) -> anyhow::Result<Option<Stanza>> {
        let info =
            self.in_repository("info", CpuPriority::NORMAL).args(label.map(|label| format!("--set={label}")));
        let output = info
            .args(["--output=json", &format!("--io-timeout={io_timeout}")])
            .succeed(SHORT_TIMEOUT)
            .await?;
        // With a wrong pass phrase, pgBackRest 2.45 quotes random bytes, and does not escape control characters.
        let text = without_warnings(&output.text()).replace(char::is_control, " ");
        let stanzas: Vec<Stanza> =
            serde_json::from_str(&text).context("the catalogue of pgBackRest cannot be read")?;
        Ok(stanzas.into_iter().next())
    }

    /// Reads the manifest of a backup.
    pub(super) async fn details(&self, label: &str) -> anyhow::Result<BackupDetails> {
        let found = self.info(IO_TIMEOUT, Some(label)).await?.context("its stanza is gone")?;
        let why = found.why_unreadable();
        let backup = found.backup.into_iter().next().filter(|_| why.is_none());
        backup.map(|backup| backup.details).with_context(|| {
            format!("the manifest of the backup {label} cannot be read ({})", why.unwrap_or_default())
        })
    }

    /// Chooses the major version of Postgres for a restore: that of the backup `label`, or else the one in use at
    /// `time`, or else the newest. Returns it with its backups, oldest first. `None` if there is no such stanza.
    pub(super) async fn choose_version(
        &mut self,
        label: Option<&str>,
        time: Option<u64>,
    ) -> anyhow::Result<Option<(String, Vec<BackupEntry>)>> {
        let found =
            self.read_stanza().await?.filter(|found| ![NO_STANZA, NO_INFO_FILE].contains(&found.status.code));
        let Some(mut found) = found else { return Ok(None) };
        found.go_back(label, time);
        self.archive_id = found.owner().map(|owner| owner.id);
        Ok(Some((found.owner().map(|owner| owner.version.clone()).unwrap_or_default(), found.backups()?)))
    }

    /// Returns the backups from before each major upgrade, oldest first.
    pub(super) async fn earlier_backups(&self) -> anyhow::Result<Vec<EarlierBackups>> {
        Ok(self.read_stanza().await?.map(Stanza::earlier_backups).unwrap_or_default())
    }

    /// Returns when the newest WAL segment was archived, in seconds since 1970.
    pub(super) async fn archived_at(&self) -> anyhow::Result<Option<u64>> {
        let newest = self.read_stanza().await?.and_then(|mut found| found.archive.pop());
        let Some(StanzaArchive { id, max: Some(segment) }) = newest else { return Ok(None) };
        let folder = format!("archive/{}/{id}/{}", self.stanza, segment.get(..16).unwrap_or_default());
        Ok(self.file_times(&folder).await.context("listing the archive")?.into_iter().max())
    }

    /// Removes the backups that are too old, and their WAL. With `keeps_old`, the last full backup of each earlier
    /// major version stays. pgBackRest counts those in the same retention, so each other one is expired by its name.
    pub(super) async fn expire(&self, keeps_old: bool) -> anyhow::Result<()> {
        let expire = async |options: &[&str]| {
            let output =
                self.in_repository("expire", self.background).args(options).run(LONG_TIMEOUT).await?;
            require_success(&output, "the expiry").map(|()| output.text())
        };
        if !keeps_old {
            return expire(&[]).await.map(drop);
        }
        let plan = expire(&["--dry-run", "--log-level-console=info"]).await?;
        for label in self.read_stanza().await?.iter().flat_map(Stanza::replaceable_backups) {
            if plan
                .lines()
                .any(|line| line.contains("remove expired backup") && line.trim_end().ends_with(label))
            {
                expire(&[&format!("--set={label}")]).await?;
            }
        }
        Ok(())
    }

    /// Returns the complete backups, oldest first. Creates the stanza if this cluster has never used
    /// the repository. `known` is what the store says about that. Otherwise the volume is not
    /// mounted, and a new stanza would get the WAL that the real archive then lacks.
    pub(super) async fn catalog(
        &self,
        known: &anyhow::Result<Repositories>,
        cluster: SystemId,
    ) -> anyhow::Result<Vec<BackupEntry>> {
        let mut found = match self.read_stanza().await? {
            Some(found) if ![NO_STANZA, NO_INFO_FILE].contains(&found.status.code) => found,
            absent => {
                let known = known.as_ref().map_err(|error| {
                    anyhow!("{} is empty on this host: mount its volume ({error:#})", self.repository)
                })?;
                match known.check(&self.repository, None) {
                    Err(wrong) if absent.is_some_and(|stanza| stanza.status.code == NO_INFO_FILE) => {
                        return Err(wrong)
                            .context(format!("the file backup/{}/backup.info is missing", self.stanza));
                    }
                    checked => checked?,
                }
                self.change_stanza("stanza-create").await.context("preparing the repository")?;
                let created = self.read_stanza().await?;
                created.with_context(|| format!("pgBackRest does not show the stanza {}", self.stanza))?
            }
        };
        if let Some(owner) = found.owner().filter(|owner| owner.system_id != cluster.0) {
            return Err(other_cluster(&self.repository, &owner.system_id.to_string(), cluster));
        }
        if found.owner().zip(self.major.as_ref()).is_some_and(|(owner, major)| owner.version != *major) {
            self.change_stanza("stanza-upgrade").await?;
            found = self.read_stanza().await?.context("its stanza is gone")?;
        }
        let backups = found.backups()?;
        // While the store is down, the backups go on.
        if let Ok(known) = known
            && known.check(&self.repository, Some(newest(&backups))).is_err()
        {
            // An operator may have expired the newest backup, because it was damaged.
            known.check_history(&self.repository, &self.history().await?)?;
        }
        Ok(backups)
    }

    /// Runs `stanza-create` or `stanza-upgrade`. They do not wait for the lock of the archive, which each attempt of
    /// an asynchronous `archive-push` takes. Those attempts fail until the stanza is right.
    async fn change_stanza(&self, command: &str) -> anyhow::Result<()> {
        let deadline = Moment::now() + SHORT_TIMEOUT;
        loop {
            let output = self.command(command).run(SHORT_TIMEOUT).await?;
            if output.code != Some(LOCK_ERROR) || Moment::now() >= deadline {
                return require_success(&output, command);
            }
            tokio::time::sleep(LOCK_RETRY_DELAY).await;
        }
    }

    /// Returns when each backup was complete, also one that was expired since, in seconds since 1970.
    /// pgBackRest keeps a copy of each manifest in `backup.history`.
    async fn history(&self) -> anyhow::Result<Vec<u64>> {
        let folder = format!("backup/{}/backup.history", self.stanza);
        self.file_times(&folder).await.context("listing the history of the backups")
    }

    /// Returns the time of each file below a folder of the repository, in seconds since 1970.
    async fn file_times(&self, folder: &str) -> anyhow::Result<Vec<u64>> {
        let list =
            self.in_repository("repo-ls", CpuPriority::NORMAL).args(["--recurse", "--output=json", folder]);
        let listed = list.succeed(SHORT_TIMEOUT).await?;
        let files: BTreeMap<String, ListedFile> = serde_json::from_str(without_warnings(&listed.text()))?;
        Ok(files.into_values().filter_map(|file| file.time).collect())
    }

    /// Makes a backup. With `replica` (its host and its paths), the files are read from that replica.
    /// `progress` receives the finished part, in percent.
    pub(super) async fn backup(
        &self,
        kind: &str,
        replica: Option<(&str, &ReplicaFiles)>,
        progress: impl FnMut(f64) + Send,
    ) -> anyhow::Result<()> {
        // Begin in a new folder. A worker of an earlier leader may still write into that of its interrupted backup.
        let mut program = self.in_repository("backup", self.background).args([
            &format!("--type={kind}"),
            "--no-expire-auto",
            "--no-resume",
        ]);
        if let Some((host, files)) = replica {
            let (user, database) = &self.login;
            let login = [format!("--pg2-user={user}"), format!("--pg2-database={database}")];
            program = program.args(replica_options(host, files, self.background)?).args(login);
        }
        require_success(&run_with_progress(program, progress).await?, "the backup")
    }

    /// Archives a WAL segment, and waits until it is in the repository.
    pub(super) async fn check(&self) -> anyhow::Result<()> {
        require_success(&self.command("check").run(SHORT_TIMEOUT).await?, "the check of the archive")
    }

    /// Restores a backup into a directory, and its tablespaces into another. Keeps the files of an
    /// earlier copy that are right. The databases with the OIDs in `left_out` get only empty files.
    pub(super) async fn restore(
        &self,
        (label, left_out): (&str, &[u32]),
        to: &ScratchServer,
        progress: impl FnMut(f64) + Send,
    ) -> anyhow::Result<()> {
        let program = self
            .in_repository("restore", to.priority)
            .args([format!("--set={label}"), format!("--pg1-path={}", to.paths.data_dir.display())])
            .args(left_out.iter().map(|oid| format!("--db-exclude={oid}")))
            // The caller writes the settings of the recovery.
            .args(["--delta", "--target-timeline=current"])
            // With these options of the operator, files would go to their places in the running server.
            .args(["--reset-link-all", "--reset-link-map", "--reset-tablespace-map"])
            .arg(format!("--tablespace-map-all={}", to.tablespaces().display()));
        require_success(
            &run_with_progress(to.confine(program, Reach::Everything), progress).await?,
            "the restore",
        )
    }

    /// Returns the names of the WAL segments in the archive. It may leave out those before `from`.
    pub(super) async fn segments(&self, from: Lsn) -> anyhow::Result<BTreeSet<String>> {
        let list = async |path: &str| {
            let listed =
                self.in_repository("repo-ls", CpuPriority::NORMAL).arg(path).run(SHORT_TIMEOUT).await?;
            require_success(&listed, "listing the archive")?;
            let is_name = |line: &&str| !line.contains(' ');
            anyhow::Ok(listed.text().lines().filter(is_name).map(str::to_owned).collect::<Vec<_>>())
        };
        // Each major upgrade begins a folder, such as `15-1`. Its folders have 256 segments each.
        let archive = format!("archive/{}", self.stanza);
        let number = |name: &String| name.split_once('-')?.1.parse::<u32>().ok();
        let is_meant =
            |name: &String| number(name).is_some_and(|id| self.archive_id.is_none_or(|meant| id == meant));
        let newest = list(&archive).await?.into_iter().filter(is_meant).max_by_key(number);
        let Some(newest) = newest else { return Ok(BTreeSet::new()) };
        let mut segments = BTreeSet::new();
        let is_wanted = |folder: &&String| {
            folder
                .get(8..)
                .and_then(|high| u64::from_str_radix(high, 16).ok())
                .is_some_and(|high| high >= from.0 >> 32)
        };
        for folder in list(&format!("{archive}/{newest}")).await?.iter().filter(is_wanted) {
            let files = list(&format!("{archive}/{newest}/{folder}")).await?;
            segments.extend(files.iter().filter_map(|file| Some(file.split_once('-')?.0.to_owned())));
        }
        Ok(segments)
    }

    /// Returns the highest timeline that has WAL in the archive.
    pub(super) async fn last_timeline(&self) -> anyhow::Result<Option<u32>> {
        let found = self.info(PROBE_TIMEOUT, None).await?;
        let last = found.and_then(|mut found| found.archive.pop()?.max);
        Ok(last.and_then(|segment| u32::from_str_radix(segment.get(..8)?, 16).ok()))
    }

    /// Reads all files of the repository, which must have these backups.
    pub(super) async fn verify(&self, backups: &[BackupEntry]) -> anyhow::Result<VerifyReport> {
        let program = self.in_repository("verify", self.background);
        let output = program
            .args(["--output=text", "--verbose", "--log-level-console=info"])
            .run(LONG_TIMEOUT)
            .await?;
        let report = VerifyReport::parse(&output.text(), backups);
        if report == VerifyReport::default() {
            require_success(&output, "the verification")?;
        }
        Ok(report)
    }
}

/// Reads `backup.credentials_file`. Without one, the text is empty.
pub(super) async fn read_credentials(file: Option<PathBuf>) -> anyhow::Result<String> {
    let Some(file) = file else { return Ok(String::new()) };
    let name = file.display().to_string();
    run_blocking(move || std::fs::read_to_string(file)).await.context(name)
}

/// Returns the options with which a backup reads the files of a replica over SSH.
fn replica_options(host: &str, files: &ReplicaFiles, priority: CpuPriority) -> anyhow::Result<Vec<String>> {
    // pgBackRest gives these values to the shell of the replica without quotes.
    let is_safe =
        |text: &str| text.chars().all(|letter| letter.is_alphanumeric() || "/-_.:+@".contains(letter));
    let ReplicaFiles { data_dir, port, socket_directory, system_user } = files;
    for text in [host, data_dir, system_user].into_iter().chain(socket_directory.as_deref()) {
        ensure!(is_safe(text) && !text.starts_with('-'), "{text:?} has a character that SSH cannot pass");
    }
    let file = matriarch_config::pgbackrest_file(Path::new(data_dir));
    let passwords = file.with_file_name(PGPASS_FILE);
    let options = [
        "--backup-standby".to_owned(),
        format!("--pg2-host={host}"),
        format!("--pg2-host-user={system_user}"),
        format!("--pg2-host-cmd=PGPASSFILE={} nice -n {} pgbackrest", passwords.display(), priority.0),
        format!("--pg2-host-config={}", file.display()),
        format!("--pg2-path={data_dir}"),
        format!("--pg2-port={port}"),
    ];
    let socket = socket_directory.iter().map(|directory| format!("--pg2-socket-path={directory}"));
    Ok(options.into_iter().chain(socket).collect())
}

/// Runs a backup or a restore. `progress` receives the finished part, in percent.
async fn run_with_progress(program: Program, mut progress: impl FnMut(f64) + Send) -> anyhow::Result<Output> {
    let program = program.args(["--log-level-console=off", "--log-level-stderr=detail"]);
    let on_output =
        |bytes: &[u8]| percent(&String::from_utf8_lossy(bytes)).into_iter().for_each(&mut progress);
    Ok(program.watch(LONG_TIMEOUT, on_output).await?)
}

/// Returns what pgBackRest has ignored in its settings.
fn ignored_settings(errors: &str) -> String {
    let lines = errors.lines().filter_map(|line| Some(line.split_once(IGNORED_OPTION)?.1));
    lines.collect::<Vec<_>>().join(", ")
}

/// Skips the warnings before the JSON. pgBackRest 2.60 prints those about its settings to the standard
/// output (chaos/findings/pgbackrest-warning-in-json.sh).
fn without_warnings(text: &str) -> &str {
    let warnings = text.split_inclusive('\n').take_while(|line| !line.starts_with(['[', '{']));
    text.get(warnings.map(str::len).sum()..).unwrap_or(text)
}

pub(super) fn require_success(output: &Output, what: &str) -> anyhow::Result<()> {
    if output.code == Some(0) {
        return Ok(());
    }
    // Report only the lines with the cause. The others show its progress and its version.
    let text = format!("{}\n{}", output.text(), output.errors());
    // If a replica cannot be reached, the cause is only in a warning.
    let is_cause = |line: &&str| line.contains("ERROR") || line.contains("unable to check pg");
    let errors: Vec<&str> = text.lines().filter(is_cause).map(str::trim).collect();
    bail!(
        "{what} failed: {}",
        if errors.is_empty() { tail(text.as_bytes()) } else { private_text::mark(&errors.join("; ")) }
    )
}

/// Finds the last `12.34%` in the output of a backup. Rounds it down, because each new value is published.
fn percent(text: &str) -> Option<f64> {
    let before = text.rsplit_once('%')?.0;
    before.rsplit([' ', '(']).next()?.parse().ok().map(f64::floor)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Printed by pgBackRest 2.45.
    #[test]
    fn options_that_are_ignored_are_named() {
        let errors = "WARN: configuration file contains invalid option 'repo1-s3-endpiont'\nWARN: other\n";
        assert_eq!(ignored_settings(errors), "invalid option 'repo1-s3-endpiont'");
    }

    /// Printed by pgBackRest 2.60.
    #[test]
    fn a_warning_before_the_catalogue_is_skipped() {
        let printed = "P00   WARN: configuration file contains invalid option 'compres-level'\n[]";
        assert_eq!(without_warnings(printed).trim(), "[]");
        assert_eq!(without_warnings("[]"), "[]");
        assert_eq!(ignored_settings(printed), "invalid option 'compres-level'");
    }

    #[test]
    fn progress_is_the_last_percentage() {
        let text =
            "P00 DETAIL: backup file /d/base/1 (8KB, 12.5%) checksum a\nbackup file /d/base/2 (8KB, 99.01%)";
        assert_eq!(percent(text), Some(99.0));
        assert_eq!(percent("no number here %"), None);
    }
}
