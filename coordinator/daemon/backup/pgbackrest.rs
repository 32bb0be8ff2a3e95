//! Runs pgBackRest: writes its settings, reads its catalogue, starts its commands.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use api::backups::BackupEntry;
use config::{BackupConfig, Repository};
use serde::Deserialize;

use super::repository::Repositories;
use crate::jobs::JobContext;
use crate::os::program::{Output, Program, tail};
use crate::postgres::{files, off_loop};
use crate::settings::Settings;

/// Time limit for reading the catalogue.
const SHORT: Duration = Duration::from_secs(120);
/// Time limit for a backup or a verification.
const LONG: Duration = Duration::from_secs(24 * 3600);
/// Status of `info`: the stanza does not exist, or its files are missing.
const MISSING: [u32; 2] = [1, 3];
/// Status of `info`: the stanza has no backup yet.
const EMPTY: u32 = 2;
/// Time without an answer of the storage after which `info` tries again, in seconds. It tries four
/// times, which must end within [`SHORT`].
const IO_TIMEOUT: u32 = 20;
/// pgBackRest only warns about an option that it does not know, and goes on without it.
const IGNORED: &str = "configuration file contains ";

/// pgBackRest with the settings of this cluster.
#[derive(Clone)]
pub(super) struct PgBackRest {
    file: PathBuf,
    data_dir: PathBuf,
    stanza: String,
    password: Option<String>,
    /// The place of the backups.
    pub(super) repository: String,
}

/// The part of `info --output=json` that we use.
#[derive(Debug, Deserialize)]
struct Stanza {
    #[serde(default)]
    backup: Vec<StanzaBackup>,
    /// Each storage with its own status. That of the stanza only says "other" if it cannot be read.
    #[serde(default)]
    repo: Vec<StanzaRepository>,
    status: StanzaStatus,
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

impl PgBackRest {
    /// Writes the settings. Only the server's user can read them, because they may contain the keys
    /// of the storage. New settings take effect only if pgBackRest knows all of them.
    ///
    /// # Errors
    /// If a file cannot be read or written, or a setting is wrong.
    pub(super) async fn prepare(settings: &Settings, backup: &BackupConfig) -> anyhow::Result<Self> {
        let file = config::pgbackrest_file(&settings.paths.data_dir);
        let (text, credentials) = (text(settings, backup, &file), backup.credentials_file.clone());
        let (to, draft) = (file.clone(), file.with_extension("new"));
        let written = draft.clone();
        let is_new = off_loop(move || {
            let secrets = credentials.map(|path| {
                let named =
                    |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
                std::fs::read_to_string(&path).map_err(named)
            });
            let text = text.replace("{credentials}", &secrets.transpose()?.unwrap_or_default());
            let folder = to.parent().unwrap_or(&to);
            if !folder.is_dir() {
                DirBuilder::new().mode(0o700).create(folder)?;
            }
            if std::fs::read_to_string(&to).is_ok_and(|before| before == text) {
                return Ok(false);
            }
            files::write(&written, text.as_bytes(), 0o600).map(|()| true)
        })
        .await
        .context("writing the settings of pgBackRest")?;
        let password = settings.node.postgresql.superuser.password.as_ref();
        let password = password.map(|password| password.reveal().to_owned());
        let data_dir = settings.paths.data_dir.clone();
        let repository = match &backup.repository {
            Repository::Directory(path) => path.display().to_string(),
            Repository::S3 { bucket, path } => format!("s3://{bucket}{path}"),
        };
        let tool = Self { file, data_dir, stanza: settings.node.scope.clone(), password, repository };
        if is_new {
            let new = Self { file: draft, ..tool.clone() };
            new.check_settings().await?;
            let (from, to) = (new.file, tool.file.clone());
            off_loop(move || files::rename(&from, &to)).await.context("writing the settings")?;
        }
        Ok(tool)
    }

    /// Lets pgBackRest read the settings, with an empty folder as the storage.
    async fn check_settings(&self) -> anyhow::Result<()> {
        let nowhere = format!("--repo1-path={}", self.file.with_file_name("none").display());
        let read = self.command("info").args(["--repo=1", "--repo1-type=posix", "--log-level-stderr=warn"]);
        let output = read.arg(nowhere).run(SHORT).await?;
        let ignored = ignored(&output.errors());
        ensure!(
            ignored.is_empty(),
            "backup.options or backup.credentials_file contains {ignored}, so the new settings are not used: \
             correct them with matriarchctl edit-config"
        );
        succeeded(&output, "reading the section backup")
    }

    fn command(&self, command: &str) -> Program {
        // Clients come first: the lowest priority for the CPU.
        let program = Program::new("nice")
            .args(["-n", "19", "pgbackrest"])
            .arg(format!("--config={}", self.file.display()))
            .arg(format!("--stanza={}", self.stanza))
            .in_c_locale();
        match &self.password {
            Some(password) => program.env("PGPASSWORD", password).arg(command),
            None => program.arg(command),
        }
    }

    /// Reads the stanza. `None` if it does not exist.
    async fn read_stanza(&self) -> anyhow::Result<Option<Stanza>> {
        let wait = format!("--io-timeout={IO_TIMEOUT}");
        let output = self.command("info").args(["--output=json", &wait]).succeed(SHORT).await?;
        let stanzas: Vec<Stanza> =
            serde_json::from_slice(&output.stdout).context("the catalogue of pgBackRest cannot be read")?;
        Ok(stanzas.into_iter().next().filter(|stanza| !MISSING.contains(&stanza.status.code)))
    }

    /// Returns the complete backups, oldest first. Creates the stanza if this cluster has never used
    /// the repository. `known` is what the store says about that. Otherwise the volume is not
    /// mounted, and a new stanza would get the WAL that the real archive then lacks.
    pub(super) async fn catalogue(
        &self,
        known: &anyhow::Result<Repositories>,
    ) -> anyhow::Result<Vec<BackupEntry>> {
        let found = match self.read_stanza().await? {
            Some(found) => found,
            None => {
                let known = known.as_ref().map_err(|error| {
                    anyhow!("{} is empty, and it is not known if it had backups: {error:#}", self.repository)
                })?;
                known.check(&self.repository, None)?;
                self.command("stanza-create").succeed(SHORT).await.context("preparing the repository")?;
                let created = self.read_stanza().await?;
                created.with_context(|| format!("pgBackRest does not show the stanza {}", self.stanza))?
            }
        };
        if !matches!(found.status.code, 0 | EMPTY) {
            let of_storage = found.repo.iter().map(|storage| &storage.status).find(|status| status.code != 0);
            let why = &of_storage.unwrap_or(&found.status).message;
            bail!("the storage of the backups cannot be reached or read: {why}");
        }
        let backups: Vec<BackupEntry> = found.backup.into_iter().map(StanzaBackup::entry).collect();
        // While the store is down, the backups go on.
        if let Ok(known) = known {
            known.check(&self.repository, Some(newest(&backups)))?;
        }
        Ok(backups)
    }

    /// Makes a backup. `progress` receives the finished part, in percent.
    pub(super) async fn backup(&self, kind: &str, mut progress: impl FnMut(f64)) -> anyhow::Result<()> {
        let program = self
            .command("backup")
            .arg(format!("--type={kind}"))
            .args(["--log-level-console=off", "--log-level-stderr=detail"]);
        let output = program
            .watch(LONG, |bytes| {
                if let Some(percent) = percent(&String::from_utf8_lossy(bytes)) {
                    progress(percent);
                }
            })
            .await?;
        succeeded(&output, "the backup")
    }

    /// Archives a WAL segment, and waits until it is in the repository.
    pub(super) async fn check(&self) -> anyhow::Result<()> {
        succeeded(&self.command("check").run(SHORT).await?, "the check of the archive")
    }

    /// Restores the newest backup before the target into an empty directory.
    pub(super) async fn restore(&self, to: &Path, kind: &str, target: &str) -> anyhow::Result<()> {
        let tablespaces = to.with_extension("tablespaces");
        let program = self
            .command("restore")
            .arg(format!("--pg1-path={}", to.display()))
            .args([
                format!("--type={kind}"),
                format!("--target={target}"),
                "--target-action=pause".to_owned(),
            ])
            .arg(format!("--tablespace-map-all={}", tablespaces.display()));
        succeeded(&program.run(LONG).await?, "the restore")
    }

    /// The parameter with which the copy fetches WAL.
    pub(super) fn restore_command(&self) -> (&'static str, String) {
        let (_, recovery) = config::archive_parameters(&self.data_dir, &self.stanza);
        ("restore_command", recovery)
    }

    /// Reads all files of the repository. Returns the damaged ones.
    pub(super) async fn verify(&self) -> anyhow::Result<Vec<String>> {
        let output = self.command("verify").args(["--output=text", "--verbose"]).run(LONG).await?;
        succeeded(&output, "the verification")?;
        Ok(damages(&output.text()))
    }
}

impl StanzaBackup {
    fn entry(self) -> BackupEntry {
        BackupEntry {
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

/// Returns what pgBackRest has ignored in its settings.
fn ignored(errors: &str) -> String {
    let lines = errors.lines().filter_map(|line| Some(line.split_once(IGNORED)?.1));
    lines.collect::<Vec<_>>().join(", ")
}

/// Returns the end of the newest backup, in seconds since 1970. 0 if there is none.
pub(super) fn newest(backups: &[BackupEntry]) -> u64 {
    backups.iter().map(|backup| backup.stop).max().unwrap_or_default()
}

fn succeeded(output: &Output, what: &str) -> anyhow::Result<()> {
    if output.code == Some(0) {
        return Ok(());
    }
    // The lines before are what it has done, and its version.
    let text = format!("{}\n{}", output.text(), output.errors());
    let errors: Vec<&str> = text.lines().filter(|line| line.contains("ERROR")).collect();
    bail!("{what} failed: {}", if errors.is_empty() { tail(text.as_bytes()) } else { errors.join("; ") })
}

/// Reads the report of `verify`: a line for each backup and archive, and below it the number of bad
/// files.
fn damages(report: &str) -> Vec<String> {
    let lines: Vec<&str> = report.lines().map(str::trim).collect();
    let is_bad = |counts: &str| {
        counts.split(", ").any(|count| count.rsplit_once(": ").is_some_and(|(_, number)| number != "0"))
    };
    lines
        .windows(2)
        .filter_map(|pair| <[&str; 2]>::try_from(pair).ok())
        .filter(|[_, counts]| counts.starts_with("missing: ") && is_bad(counts))
        .map(|[of, counts]| format!("{} ({counts})", of.split(", ").next().unwrap_or(of)))
        .collect()
}

/// Finds the last `12.34%` in the output of a backup.
fn percent(text: &str) -> Option<f64> {
    let before = text.rsplit_once('%')?.0;
    before.rsplit([' ', '(']).next()?.parse().ok()
}

/// Returns why this server cannot be backed up yet. This ends without a change of the settings.
///
/// # Errors
/// If the settings exclude backups.
pub(super) async fn obstacle(context: &JobContext) -> anyhow::Result<Option<&'static str>> {
    if context.settings.cluster.standby_cluster.is_some() {
        return Ok(Some("this is a standby cluster: make the backups in the cluster that it follows"));
    }
    let asked = context.settings.postgres.parameters.get("archive_mode");
    ensure!(
        asked.is_none_or(|mode| config::quantity::boolean(mode) != Some(false)),
        "there are no backups, because the settings have archive_mode: off; remove it from \
         postgresql.parameters, and restart Postgres"
    );
    let sql = "SELECT pg_catalog.pg_is_in_recovery(), pg_catalog.current_setting('archive_mode')";
    let rows = match &context.session {
        Some(session) => session.simple(sql).await.unwrap_or_default(),
        None => Vec::new(),
    };
    Ok(match rows.first().map(Vec::as_slice) {
        Some([Some(recovers), Some(mode)]) if recovers == "f" => {
            (mode == "off").then_some("archive_mode is off: restart Postgres first (matriarchctl restart)")
        }
        _ => Some("Postgres does not take writes yet: try again in a minute"),
    })
}

/// Returns when the last WAL segment was archived, in seconds since 1970.
pub(super) async fn last_archived(context: &JobContext) -> Option<u64> {
    let sql =
        "SELECT pg_catalog.date_part('epoch', last_archived_time)::int8 FROM pg_catalog.pg_stat_archiver";
    let rows = context.session.as_ref()?.simple(sql).await.ok()?;
    rows.first()?.first()?.as_ref()?.parse().ok()
}

/// Returns the settings. The file of the operator with the keys of the storage is added later.
fn text(settings: &Settings, backup: &BackupConfig, file: &Path) -> String {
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
    let postgresql = &settings.node.postgresql;
    lines.push(format!("[{}]", settings.node.scope));
    lines.push(format!("pg1-path={}", settings.paths.data_dir.display()));
    lines.push(format!("pg1-port={}", settings.server.port));
    lines.push(format!("pg1-user={}", postgresql.superuser.username));
    lines.push(format!("pg1-database={}", postgresql.database));
    if let Some(directory) = settings.socket_directory() {
        lines.push(format!("pg1-socket-path={directory}"));
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Printed by pgBackRest 2.45 after one byte of a file was changed.
    #[test]
    fn a_damaged_backup_is_named() {
        let report = "stanza: demo\nstatus: error\n  archiveId: 15-1, total WAL checked: 3, total valid WAL: 3\n    \
            missing: 0, checksum invalid: 0, size invalid: 0, other: 0\n  backup: 20261224-134708F, status: invalid, total \
            files checked: 964, total valid files: 963\n    missing: 0, checksum invalid: 1, size invalid: 0, other: 0\n";
        let named = "backup: 20261224-134708F (missing: 0, checksum invalid: 1, size invalid: 0, other: 0)";
        assert_eq!(damages(report), [named]);
    }

    /// Printed by pgBackRest 2.45.
    #[test]
    fn options_that_are_ignored_are_named() {
        let errors = "WARN: configuration file contains invalid option 'repo1-s3-endpiont'\nWARN: other\n";
        assert_eq!(ignored(errors), "invalid option 'repo1-s3-endpiont'");
    }

    #[test]
    fn progress_is_the_last_percentage() {
        let text =
            "P00 DETAIL: backup file /d/base/1 (8KB, 12.5%) checksum a\nbackup file /d/base/2 (8KB, 99.01%)";
        assert_eq!(percent(text), Some(99.01));
        assert_eq!(percent("no number here %"), None);
    }
}
