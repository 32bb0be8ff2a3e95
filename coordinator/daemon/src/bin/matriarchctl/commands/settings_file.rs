//! `settings-file`: lets a tool that writes the settings file hear the verdict on it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{anyhow, bail};
use clap::Subcommand;
use matriarch_api::change::verdict::{ChangeState, ChangeVerdict};
use matriarch_api::command::config::{FileSettings, JUDGE_FILE};
use matriarch_config::SettingsFile;
use matriarch_dcs::{Moment, RecordKey};

use crate::cluster::members::leader_first;
use crate::cluster::{ClusterAccess, change_settings};
use crate::output::prompt::{note, say};
use crate::output::report;

/// Timeout for a member to have the file tested.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The commands below `settings-file`.
#[derive(Debug, Subcommand)]
pub enum SettingsFileCommand {
    /// Have the members test a file before it is put in place; changes nothing
    Check {
        /// The file
        file: PathBuf,
    },
    /// Wait until the cluster uses the settings of a file, or has refused them
    Wait {
        /// The file
        file: PathBuf,
        /// Give up after this many seconds
        #[arg(long, value_name = "SECONDS", default_value = "600")]
        timeout: u32,
        /// Exit with 4, not with 0, if the file waits for a restart
        #[arg(long)]
        detailed_exit_code: bool,
    },
    /// Forget the last file, if its record is damaged; the settings stay as they are
    Forget,
}

/// Runs `settings-file`.
///
/// # Errors
/// If the file is refused, or not applied in time.
pub async fn settings_file(access: &ClusterAccess, command: &SettingsFileCommand) -> anyhow::Result<()> {
    match command {
        SettingsFileCommand::Check { file } => {
            let verdict = ask(access, &read(file)?).await??;
            if verdict.state != ChangeState::Pending {
                return change_settings::tell(&verdict, false);
            }
            verdict.warnings.iter().for_each(|warning| note(format!("Warning: {warning}")));
            report::result(|| serde_json::json!(verdict), &verdict.text)
        }
        SettingsFileCommand::Wait { file, timeout, detailed_exit_code } => {
            let (request, end) = (read(file)?, Moment::now() + Duration::from_secs((*timeout).into()));
            loop {
                use ChangeState::{Pending, Restarting, Unconfirmed};
                let verdict = ask(access, &request).await?;
                let is_open = verdict
                    .as_ref()
                    .map_or(true, |it| matches!(it.state, Pending | Restarting | Unconfirmed));
                if !is_open || Moment::now() >= end {
                    return change_settings::tell(&verdict?, *detailed_exit_code);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        SettingsFileCommand::Forget => {
            access.store().write_records(&[], vec![(RecordKey::SettingsFile, "{}".to_owned())]).await?;
            access.record("settings-file forget").await;
            say("The last file is forgotten. The leader applies its file anew")
        }
    }
}

fn read(file: &Path) -> anyhow::Result<FileSettings> {
    let file = SettingsFile::read(file).map_err(|problem| anyhow!("{problem:#}"))?;
    Ok(FileSettings { settings: file.settings.as_object().cloned().unwrap_or_default() })
}

/// The inner error may pass: no member has answered. The outer one is a member's refusal of the call.
async fn ask(
    access: &ClusterAccess,
    request: &FileSettings,
) -> anyhow::Result<anyhow::Result<ChangeVerdict>> {
    let seen = match access.read_state().await {
        Ok(seen) => seen,
        Err(error) => return Ok(Err(error)),
    };
    for member in leader_first(&seen) {
        match access.send(member, &JUDGE_FILE, request, TIMEOUT).await {
            Ok(answer) if answer.code == 200 => return Ok(answer.document()),
            Ok(answer) if answer.code < 500 => bail!("{} has answered {answer}", member.name),
            Ok(_) | Err(_) => {}
        }
    }
    Ok(Err(anyhow!("no member has tested the file: see matriarchctl list")))
}
