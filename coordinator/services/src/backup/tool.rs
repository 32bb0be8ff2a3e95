//! The backup tool of the cluster: pgBackRest, or the operator's commands for another tool.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use matriarch_api::backups::{BackupEntry, EarlierBackups};
use matriarch_config::BackupConfig;
use matriarch_dcs::SystemId;
use matriarch_member::settings::Settings;
use matriarch_os::program::{Program, TimeLimit};
use matriarch_postgres::run_blocking;

use super::commands::CommandTool;
use super::pgbackrest::PgBackRest;
use super::pgbackrest_info::BackupDetails;
use super::repository::Repositories;
use super::scratch::ScratchServer;
use super::verify_report::VerifyReport;

/// Time limit for reading the catalogue, and for one WAL segment.
pub(super) const SHORT_TIMEOUT: Duration = Duration::from_secs(120);
/// Time limit for a backup, a verification or a restore. Its checkpoint alone can take an hour.
pub(super) const LONG_TIMEOUT: TimeLimit = TimeLimit::WithoutProgress(Duration::from_secs(2 * 3600));
/// The same for a program whose work may be done by a server or on another host, so that it is not seen here.
pub(super) const CLIENT_TIMEOUT: TimeLimit = TimeLimit::WithoutProgress(Duration::from_secs(24 * 3600));

/// How much CPU time a program gets on a busy host: the value for `nice -n`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CpuPriority(pub u8);

impl CpuPriority {
    /// As much as the sessions of clients, because an operator waits for the program.
    pub(super) const NORMAL: Self = Self(0);

    /// Returns a program that runs with this priority.
    pub(super) fn program(self, path: impl Into<PathBuf>) -> Program {
        Program::with_niceness(path, &self.0.to_string())
    }
}

/// The tool that reads and writes the repository.
#[allow(clippy::large_enum_variant, reason = "only one or two exist at a time")]
pub(super) enum BackupTool {
    PgBackRest(Box<PgBackRest>),
    Commands(Box<CommandTool>),
}

impl BackupTool {
    /// Creates the private folder beside the data directory, and writes the settings of the tool.
    ///
    /// # Errors
    /// If a file cannot be read or written, or a setting is wrong.
    pub(super) async fn prepare(
        settings: &Settings,
        backup: &BackupConfig,
        is_second: bool,
    ) -> anyhow::Result<Self> {
        let folder = matriarch_config::backup_folder(&settings.paths.data_dir);
        let made = run_blocking(move || super::scratch::private_directory(&folder)).await;
        made.context("creating the directory for the backup settings")?;
        Ok(match &backup.commands {
            Some(commands) => Self::Commands(Box::new(CommandTool::new(settings, backup, commands))),
            None if is_second => {
                Self::PgBackRest(Box::new(PgBackRest::prepare_second(settings, backup).await?))
            }
            None => Self::PgBackRest(Box::new(PgBackRest::prepare(settings, backup).await?)),
        })
    }

    /// Returns the `restore_command` of a copy from this repository.
    pub(super) fn restore_command(&self, settings: &Settings, backup: &BackupConfig) -> String {
        match self {
            Self::PgBackRest(tool) => backup.pgbackrest_commands(&tool.file).1,
            Self::Commands(_) => backup.archive_commands(&settings.paths.data_dir).1,
        }
    }

    /// Reads the manifest of a backup, if the tool can.
    pub(super) async fn details(&self, label: &str) -> anyhow::Result<BackupDetails> {
        match self {
            Self::PgBackRest(tool) => tool.details(label).await,
            Self::Commands(_) => Ok(BackupDetails::default()),
        }
    }

    /// Returns the backups from before each major upgrade, oldest first, if the tool can tell them apart.
    pub(super) async fn earlier_backups(&self) -> anyhow::Result<Vec<EarlierBackups>> {
        match self {
            Self::PgBackRest(tool) => tool.earlier_backups().await,
            Self::Commands(_) => Ok(Vec::new()),
        }
    }

    /// Removes the backups that are too old. With `keeps_old`, the last one from before a major upgrade stays.
    pub(super) async fn expire(&self, keeps_old: bool) -> anyhow::Result<()> {
        match self {
            Self::PgBackRest(tool) => tool.expire(keeps_old).await,
            Self::Commands(_) if keeps_old => {
                tracing::warn!("no backup expires until matriarchctl upgrade --release-backup");
                Ok(())
            }
            Self::Commands(tool) => tool.expire().await,
        }
    }

    /// Returns the complete backups, oldest first. `known` is what the store says about the
    /// repository.
    ///
    /// # Errors
    /// If the repository cannot be read, is not the usual one, or belongs to another cluster.
    pub(super) async fn catalog(
        &self,
        known: &anyhow::Result<Repositories>,
        cluster: SystemId,
    ) -> anyhow::Result<Vec<BackupEntry>> {
        match self {
            Self::PgBackRest(tool) => tool.catalog(known, cluster).await,
            Self::Commands(tool) => tool.catalog(known, cluster).await,
        }
    }

    /// Makes a backup. `progress` receives the finished part, in percent.
    pub(super) async fn backup(&self, kind: &str, progress: impl FnMut(f64) + Send) -> anyhow::Result<()> {
        match self {
            Self::PgBackRest(tool) => tool.backup(kind, None, progress).await,
            Self::Commands(tool) => tool.backup(kind).await,
        }
    }

    /// Archives a WAL segment, and waits until it is in the repository.
    pub(super) async fn check(&self) -> anyhow::Result<()> {
        match self {
            Self::PgBackRest(tool) => tool.check().await,
            Self::Commands(tool) => tool.check().await,
        }
    }

    /// Reads all files of the repository, which must have these backups.
    pub(super) async fn verify(&self, backups: &[BackupEntry]) -> anyhow::Result<VerifyReport> {
        match self {
            Self::PgBackRest(tool) => tool.verify(backups).await,
            Self::Commands(tool) => {
                Ok(VerifyReport { problems: tool.verify().await?, ..VerifyReport::default() })
            }
        }
    }

    /// Returns true if a restore can use the files of an earlier copy.
    pub(super) fn reuses_files(&self) -> bool {
        matches!(self, Self::PgBackRest(_))
    }

    /// Restores the files of a backup. `progress` receives the finished part, in percent.
    pub(super) async fn restore(
        &self,
        (label, left_out): (&str, &[u32]),
        to: &ScratchServer,
        progress: impl FnMut(f64) + Send,
    ) -> anyhow::Result<()> {
        match self {
            Self::PgBackRest(tool) => tool.restore((label, left_out), to, progress).await,
            Self::Commands(tool) => tool.restore(label, to).await,
        }
    }
}
