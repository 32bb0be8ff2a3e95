//! Runs pgBackRest: writes its settings, reads its catalogue, starts its commands, reads their output.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail, ensure};
use matriarch_api::backups::{BackupEntry, ReplicaFiles};
use matriarch_config::{BackupConfig, Repository};
use matriarch_dcs::{Lsn, SystemId};
use matriarch_os::program::{Output, Program, tail};
use matriarch_postgres::{ConnectTarget, conninfo, files, run_blocking};
use serde::Deserialize;

use super::repository::{Repositories, newest, other_cluster, place};
use super::scratch::ScratchServer;
use super::tool::{CpuPriority, LONG_TIMEOUT, SHORT_TIMEOUT};
use crate::settings::Settings;

/// Status of `info`: the stanza does not exist.
const NO_STANZA: u32 = 1;
/// Status of `info`: the folder of the stanza has no `backup.info`.
const NO_INFO_FILE: u32 = 3;
/// Status of `info`: the stanza has no backup yet.
const NO_BACKUP: u32 = 2;
/// Time without an answer of the storage after which `info` tries again, in seconds. It tries four
/// times, which must end within [`SHORT_TIMEOUT`].
const IO_TIMEOUT: u32 = 20;
/// Text of the warning about an unknown option. pgBackRest goes on without that option.
const IGNORED_OPTION: &str = "configuration file contains ";
/// The password file beside the settings. SSH does not pass `PGPASSWORD` to a replica.
const PGPASS_FILE: &str = "pgpass";

/// pgBackRest with the settings of this cluster.
#[derive(Clone)]
pub(super) struct PgBackRest {
    file: PathBuf,
    stanza: String,
    password: Option<String>,
    /// The place of the backups.
    repository: String,
    /// The superuser, and the database to which it connects.
    login: (String, String),
    /// The priority of backups and verifications.
    background: CpuPriority,
}

/// The part of `info --output=json` that we use.
#[derive(Debug, Deserialize)]
struct Stanza {
    #[serde(default)]
    backup: Vec<StanzaBackup>,
    /// Each storage with its own status. That of the stanza only says "other" if it cannot be read.
    #[serde(default)]
    repo: Vec<StanzaRepository>,
    /// The clusters that have used the stanza. Each major upgrade adds one.
    #[serde(default)]
    db: Vec<StanzaCluster>,
    status: StanzaStatus,
}

#[derive(Debug, Deserialize)]
struct StanzaCluster {
    id: u32,
    #[serde(rename = "system-id", default)]
    system_id: u64,
}

/// The first and the last WAL segment or LSN of a backup.
#[derive(Debug, Deserialize)]
struct WalRange {
    start: Option<String>,
    stop: Option<String>,
}

#[derive(Debug, Deserialize)]
struct StanzaRepository {
    status: StanzaStatus,
}

#[derive(Debug, Deserialize)]
struct StanzaStatus {
    code: u32,
    message: String,
}

#[derive(Debug, Deserialize)]
struct StanzaBackup {
    label: String,
    #[serde(rename = "type")]
    kind: String,
    timestamp: BackupTimes,
    info: BackupSize,
    database: StanzaCluster,
    archive: WalRange,
    #[serde(default)]
    lsn: Option<WalRange>,
    #[serde(default)]
    error: Option<bool>,
}

#[derive(Debug, Deserialize)]
struct BackupTimes {
    start: u64,
    stop: u64,
}

#[derive(Debug, Deserialize)]
struct BackupSize {
    size: u64,
    repository: StoredSize,
}

#[derive(Debug, Deserialize)]
struct StoredSize {
    #[serde(default)]
    size: Option<u64>,
    delta: u64,
}

/// An entry in the output of `repo-ls`. A folder has no time.
#[derive(Debug, Deserialize)]
struct ListedFile {
    time: Option<u64>,
}

impl PgBackRest {
    /// Writes the settings. Only the server's user can read them, because they may contain the keys
    /// of the storage. New settings take effect only if pgBackRest knows all of them.
    ///
    /// # Errors
    /// If a file cannot be read or written, or a setting is wrong.
    pub(super) async fn prepare(settings: &Settings, backup: &BackupConfig) -> anyhow::Result<Self> {
        let file = matriarch_config::pgbackrest_file(&settings.paths.data_dir);
        let (text, credentials) = (settings_text(settings, backup, &file), backup.credentials_file.clone());
        let (to, draft) = (file.clone(), file.with_extension("new"));
        let draft_file = draft.clone();
        let is_new = run_blocking(move || {
            let secrets = credentials.map(|path| {
                let with_path =
                    |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
                std::fs::read_to_string(&path).map_err(with_path)
            });
            let text = text.replace("{credentials}", &secrets.transpose()?.unwrap_or_default());
            if std::fs::read_to_string(&to).is_ok_and(|before| before == text) {
                return Ok(false);
            }
            files::write(&draft_file, text.as_bytes(), 0o600).map(|()| true)
        })
        .await
        .context("writing the settings of pgBackRest")?;
        if backup.from_replica {
            let (to, any_host) =
                (file.with_file_name(PGPASS_FILE), ConnectTarget { host: String::new(), ..settings.local() });
            run_blocking(move || conninfo::write_pgpass(&to, &[&any_host])).await?;
        }
        let password = settings.node.postgresql.roles.superuser.password.as_ref();
        let password = password.map(|password| password.reveal().to_owned());
        let ConnectTarget { login, database, .. } = settings.local();
        let login = (login.user, database);
        let tool = Self {
            login,
            file,
            stanza: backup.stanza.clone(),
            password,
            repository: place(settings, backup),
            background: CpuPriority(backup.nice),
        };
        if is_new {
            let new = Self { file: draft, ..tool.clone() };
            new.check_settings().await?;
            let (from, to) = (new.file, tool.file.clone());
            run_blocking(move || files::rename(&from, &to)).await.context("writing the settings")?;
        }
        Ok(tool)
    }

    /// Lets pgBackRest read the settings, with an empty folder as the storage.
    async fn check_settings(&self) -> anyhow::Result<()> {
        let empty_path = format!("--repo1-path={}", self.file.with_file_name("none").display());
        let info = self.command("info").args(["--repo=1", "--repo1-type=posix", "--log-level-stderr=warn"]);
        let output = info.arg(empty_path).run(SHORT_TIMEOUT).await?;
        let ignored = ignored_settings(&format!("{}\n{}", output.text(), output.errors()));
        ensure!(
            ignored.is_empty(),
            "backup.options or backup.credentials_file contains {ignored}, so the new settings are not used: \
             correct them with matriarchctl edit-config"
        );
        require_success(&output, "reading the section backup")?;
        // Each command reads only its own options. Its help does that too, and changes nothing.
        for command in ["archive-push", "backup"] {
            let help = self.command("help").arg(command).run(SHORT_TIMEOUT).await?;
            require_success(&help, "reading backup.options")?;
        }
        Ok(())
    }

    fn command(&self, command: &str) -> Program {
        self.command_with(command, CpuPriority::NORMAL)
    }

    fn command_with(&self, command: &str, priority: CpuPriority) -> Program {
        let program = priority
            .program("pgbackrest")
            .arg(format!("--config={}", self.file.display()))
            .arg(format!("--stanza={}", self.stanza))
            .in_c_locale();
        match &self.password {
            Some(password) => program.env("PGPASSWORD", password).arg(command),
            None => program.arg(command),
        }
    }

    /// Reads the stanza.
    async fn read_stanza(&self) -> anyhow::Result<Option<Stanza>> {
        let io_timeout = format!("--io-timeout={IO_TIMEOUT}");
        let output = self.command("info").args(["--output=json", &io_timeout]).succeed(SHORT_TIMEOUT).await?;
        let stanzas: Vec<Stanza> = serde_json::from_str(without_warnings(&output.text()))
            .context("the catalogue of pgBackRest cannot be read")?;
        Ok(stanzas.into_iter().next())
    }

    /// Returns the complete backups, oldest first. Creates the stanza if this cluster has never used
    /// the repository. `known` is what the store says about that. Otherwise the volume is not
    /// mounted, and a new stanza would get the WAL that the real archive then lacks.
    pub(super) async fn catalog(
        &self,
        known: &anyhow::Result<Repositories>,
        cluster: SystemId,
    ) -> anyhow::Result<Vec<BackupEntry>> {
        let found = match self.read_stanza().await? {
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
                self.command("stanza-create")
                    .succeed(SHORT_TIMEOUT)
                    .await
                    .context("preparing the repository")?;
                let created = self.read_stanza().await?;
                created.with_context(|| format!("pgBackRest does not show the stanza {}", self.stanza))?
            }
        };
        if !matches!(found.status.code, 0 | NO_BACKUP) {
            let of_storage = found.repo.iter().map(|storage| &storage.status).find(|status| status.code != 0);
            let why = &of_storage.unwrap_or(&found.status).message;
            bail!("the storage of the backups cannot be reached or read: {why}");
        }
        let owner = found.db.iter().max_by_key(|owner| owner.id);
        if let Some(owner) = owner.filter(|owner| owner.system_id != cluster.0) {
            return Err(other_cluster(&self.repository, &owner.system_id.to_string(), cluster));
        }
        // This version of Postgres cannot start a backup from before a major upgrade.
        let is_own = |item: &StanzaBackup| owner.is_none_or(|owner| owner.id == item.database.id);
        let backups: Vec<BackupEntry> =
            found.backup.into_iter().filter(is_own).map(StanzaBackup::entry).collect();
        // While the store is down, the backups go on.
        if let Ok(known) = known
            && known.check(&self.repository, Some(newest(&backups))).is_err()
        {
            // An operator may have expired the newest backup, because it was damaged.
            known.check_history(&self.repository, &self.history().await?)?;
        }
        Ok(backups)
    }

    /// Returns when each backup was complete, also one that was expired since, in seconds since 1970.
    /// pgBackRest keeps a copy of each manifest in `backup.history`.
    async fn history(&self) -> anyhow::Result<Vec<u64>> {
        let folder = format!("backup/{}/backup.history", self.stanza);
        let list = self.command("repo-ls").args(["--repo=1", "--recurse", "--output=json", &folder]);
        let listed = list.succeed(SHORT_TIMEOUT).await.context("listing the history of the backups")?;
        let files: BTreeMap<String, ListedFile> = serde_json::from_str(without_warnings(&listed.text()))
            .context("the history of the backups cannot be read")?;
        Ok(files.into_values().filter_map(|file| file.time).collect())
    }

    /// Makes a backup. With `replica` (its host and its paths), the files are read from that replica.
    /// `progress` receives the finished part, in percent.
    pub(super) async fn backup(
        &self,
        kind: &str,
        replica: Option<(&str, &ReplicaFiles)>,
        progress: impl FnMut(f64),
    ) -> anyhow::Result<()> {
        let mut program = self.command_with("backup", self.background).arg(format!("--type={kind}"));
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
    /// earlier copy that are right.
    pub(super) async fn restore(
        &self,
        label: &str,
        to: &ScratchServer,
        progress: impl FnMut(f64),
    ) -> anyhow::Result<()> {
        let program = self
            .command_with("restore", to.priority)
            .args([format!("--set={label}"), format!("--pg1-path={}", to.paths.data_dir.display())])
            // The caller writes the settings of the recovery.
            .args(["--delta", "--target-timeline=current"])
            // With these options of the operator, files would go to their places in the running server.
            .args(["--reset-link-all", "--reset-link-map", "--reset-tablespace-map"])
            .arg(format!("--tablespace-map-all={}", to.tablespaces().display()));
        require_success(&run_with_progress(to.confine(program), progress).await?, "the restore")
    }

    /// Returns the names of the WAL segments in the archive. It may leave out those before `from`.
    pub(super) async fn segments(&self, from: Lsn) -> anyhow::Result<BTreeSet<String>> {
        let list = async |path: &str| {
            let listed = self.command("repo-ls").args(["--repo=1", path]).run(SHORT_TIMEOUT).await?;
            require_success(&listed, "listing the archive")?;
            let is_name = |line: &&str| !line.contains(' ');
            anyhow::Ok(listed.text().lines().filter(is_name).map(str::to_owned).collect::<Vec<_>>())
        };
        // Each major upgrade begins a folder, such as `15-1`. Its folders have 256 segments each.
        let archive = format!("archive/{}", self.stanza);
        let number = |name: &String| name.split_once('-')?.1.parse::<u32>().ok();
        let newest =
            list(&archive).await?.into_iter().filter(|name| number(name).is_some()).max_by_key(number);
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

    /// Reads all files of the repository, which must have these backups.
    pub(super) async fn verify(&self, backups: &[BackupEntry]) -> anyhow::Result<VerifyReport> {
        let program = self.command_with("verify", self.background);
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

impl StanzaBackup {
    fn entry(self) -> BackupEntry {
        let timeline = self.archive.stop.and_then(|segment| u32::from_str_radix(segment.get(..8)?, 16).ok());
        let number = |lsn: Option<String>| lsn.and_then(|lsn| lsn.parse::<Lsn>().ok()).unwrap_or_default().0;
        let (start, stop) = self.lsn.map(|range| (range.start, range.stop)).unwrap_or_default();
        BackupEntry {
            timeline: timeline.unwrap_or(1),
            start_lsn: number(start),
            lsn: number(stop),
            label: self.label,
            kind: self.kind,
            start: self.timestamp.start,
            stop: self.timestamp.stop,
            size: self.info.size,
            stored: self.info.repository.size.unwrap_or(self.info.repository.delta),
            has_errors: self.error == Some(true),
        }
    }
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
async fn run_with_progress(program: Program, mut progress: impl FnMut(f64)) -> anyhow::Result<Output> {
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
/// output (findings/pgbackrest-warning-in-json.sh).
fn without_warnings(text: &str) -> &str {
    let warnings = text.split_inclusive('\n').take_while(|line| !line.starts_with(['[', '{']));
    text.get(warnings.map(str::len).sum()..).unwrap_or(text)
}

fn require_success(output: &Output, what: &str) -> anyhow::Result<()> {
    if output.code == Some(0) {
        return Ok(());
    }
    // Report only the lines with the cause. The others show its progress and its version.
    let text = format!("{}\n{}", output.text(), output.errors());
    // If a replica cannot be reached, the cause is only in a warning.
    let is_cause = |line: &&str| line.contains("ERROR") || line.contains("unable to check pg");
    let errors: Vec<&str> = text.lines().filter(is_cause).map(str::trim).collect();
    bail!("{what} failed: {}", if errors.is_empty() { tail(text.as_bytes()) } else { errors.join("; ") })
}

/// Finds the last `12.34%` in the output of a backup. Rounds it down, because each new value is published.
fn percent(text: &str) -> Option<f64> {
    let before = text.rsplit_once('%')?.0;
    before.rsplit([' ', '(']).next()?.parse().ok().map(f64::floor)
}

/// Returns the settings. The file of the operator with the keys of the storage is added later.
fn settings_text(settings: &Settings, backup: &BackupConfig, file: &Path) -> String {
    let folder = file.parent().unwrap_or(file).display();
    let days = backup.retention.as_secs() / 86_400;
    let mut lines =
        vec!["# Written by matriarch. Use the section backup of the cluster's settings.".to_owned()];
    lines.push("[global]".to_owned());
    match &backup.repository {
        Repository::Directory(path) => lines.push(format!("repo1-path={}", path.display())),
        Repository::S3 { bucket, path } => {
            lines.extend(["repo1-type=s3".to_owned(), format!("repo1-s3-bucket={bucket}")]);
            lines.push(format!("repo1-path={path}"));
        }
    }
    let options = [
        ("repo1-retention-full-type", "time".to_owned()),
        ("repo1-retention-full", days.to_string()),
        ("start-fast", "y".to_owned()),
        ("log-level-file", "off".to_owned()),
        ("lock-path", format!("{folder}/lock")),
        ("spool-path", format!("{folder}/spool")),
    ];
    let is_default = |(name, _): &(&str, String)| !backup.options.contains_key(*name);
    lines.extend(options.into_iter().filter(is_default).map(|(name, value)| format!("{name}={value}")));
    lines.extend(backup.options.iter().map(|(name, value)| format!("{name}={value}")));
    lines.push("{credentials}".to_owned());
    if !backup.options.contains_key("process-max") {
        // One process is limited by its CPU. The other cores stay free for the clients.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        lines.push(format!("[global:restore]\nprocess-max={}", (cores / 2).clamp(2, 8)));
    }
    let postgresql = &settings.node.postgresql;
    lines.push(format!("[{}]", backup.stanza));
    lines.push(format!("pg1-path={}", settings.paths.data_dir.display()));
    lines.push(format!("pg1-port={}", settings.server.port));
    lines.push(format!("pg1-user={}", postgresql.roles.superuser.username));
    lines.push(format!("pg1-database={}", postgresql.database));
    if let Some(directory) = settings.socket_directory() {
        lines.push(format!("pg1-socket-path={directory}"));
    }
    lines.join("\n") + "\n"
}

/// How many damaged files are named, at most.
const MAX_NAMED: usize = 10;
/// Words of the log lines about a bad file.
const BAD_FILE: [&str; 6] = [
    "invalid checksum",
    "invalid size",
    "invalid result",
    "file missing",
    "manifest missing",
    "may not be recoverable",
];

/// What a verification has found.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct VerifyReport {
    /// The damaged backups and their files.
    pub problems: Vec<String>,
    /// The damaged WAL segments. They are a problem only if a backup needs them.
    pub damaged_segments: BTreeSet<String>,
}

impl VerifyReport {
    /// Reads the output. Each of `backups` must be in it, because pgBackRest reports `status: ok` also if the
    /// manifest or the folder of a backup is gone (findings/pgbackrest-verify-misses-gap.sh).
    pub(super) fn parse(output: &str, backups: &[BackupEntry]) -> Self {
        let lines: Vec<&str> = output.lines().map(str::trim).collect();
        let logged =
            lines.iter().filter_map(|line| Some(line.split_once("INFO: ").or(line.split_once("ERROR: "))?.1));
        let (segments, files): (Vec<&str>, Vec<&str>) = logged
            .filter(|text| BAD_FILE.iter().any(|word| text.contains(word)))
            .partition(|text| archived_segment(text).is_some());
        let damaged_segments: BTreeSet<String> =
            segments.into_iter().filter_map(archived_segment).map(str::to_owned).collect();

        let is_bad = |counts: &str| {
            counts.split(", ").any(|count| count.rsplit_once(": ").is_some_and(|(_, number)| number != "0"))
        };
        // The log repeats the report, so a set is used.
        let counted: BTreeSet<String> = lines
            .windows(2)
            .filter_map(|pair| <[&str; 2]>::try_from(pair).ok())
            .filter(|[_, counts]| counts.starts_with("missing: ") && is_bad(counts))
            .filter(|[heading, _]| damaged_segments.is_empty() || !heading.starts_with("archiveId: "))
            .map(|[heading, counts]| format!("{} ({counts})", heading.split(", ").next().unwrap_or(heading)))
            .collect();
        let mut problems = Vec::from_iter(counted);
        let has_report = lines.iter().any(|line| line.starts_with("stanza: "));
        for BackupEntry { label, .. } in backups.iter().filter(|_| has_report) {
            let prefix = format!("backup: {label}, status: ");
            match lines.iter().find_map(|line| line.strip_prefix(&prefix)?.split(", ").next()) {
                Some("valid" | "invalid") => {}
                Some(status) => problems.push(format!("backup: {label} ({status})")),
                None => problems.push(format!("backup: {label} (its folder is missing)")),
            }
        }
        problems.extend(files.into_iter().take(MAX_NAMED).map(str::to_owned));
        if problems.is_empty() && damaged_segments.is_empty() && lines.contains(&"status: error") {
            problems.push(tail(output.as_bytes()));
        }
        Self { problems, damaged_segments }
    }
}

/// Finds the segment in a path of the archive, such as
/// `15-1/0000000100000000/000000010000000000000005-9f3c.lz4`.
fn archived_segment(text: &str) -> Option<&str> {
    let names = text.split('/').skip(1).filter_map(|part| Some(part.split_once('-')?.0));
    names.into_iter().find(|name| name.len() == 24 && name.bytes().all(|digit| digit.is_ascii_hexdigit()))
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

    /// Printed by pgBackRest 2.45 after one byte of a file was changed.
    #[test]
    fn a_damaged_backup_is_named() {
        let report = "stanza: demo\nstatus: error\n  archiveId: 15-1, total WAL checked: 3, total valid WAL: 3\n    \
            missing: 0, checksum invalid: 0, size invalid: 0, other: 0\n  backup: 20261224-134708F, status: invalid, total \
            files checked: 964, total valid files: 963\n    missing: 0, checksum invalid: 1, size invalid: 0, other: 0\n";
        let named = "backup: 20261224-134708F (missing: 0, checksum invalid: 1, size invalid: 0, other: 0)";
        let backups = ["20261224-134708F", "20261225-020000F"]
            .map(|label| BackupEntry { label: label.to_owned(), ..BackupEntry::default() });
        assert_eq!(
            VerifyReport::parse(report, &backups).problems,
            [named, "backup: 20261225-020000F (its folder is missing)"]
        );
    }
}
