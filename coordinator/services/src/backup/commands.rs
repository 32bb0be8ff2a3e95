//! Runs another backup tool, such as Barman or WAL-G, through the commands in `backup.commands`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use matriarch_api::backups::BackupEntry;
use matriarch_config::{BackupCommands, BackupConfig};
use matriarch_dcs::{Lsn, SystemId};
use matriarch_member::settings::Settings;
use matriarch_os::confinement::Reach;
use matriarch_os::program::{Output, Program};
use matriarch_postgres::{ConnectTarget, paths, run_blocking};
use serde::Deserialize;

use super::archiver;
use super::repository::{Repositories, newest, other_cluster};
use super::scratch::ScratchServer;
use super::tool::{CLIENT_TIMEOUT, CpuPriority, SHORT_TIMEOUT};

/// The operator's commands, with what they need to know about this server.
pub(super) struct CommandTool {
    commands: BackupCommands,
    /// Shell code that sets the variables of all commands.
    prefix: String,
    repository: String,
    retention: Duration,
    data_dir: PathBuf,
    server: ConnectTarget,
    /// The priority of backups and verifications.
    background: CpuPriority,
}

/// One backup in the output of `backup.commands.list`.
#[derive(Debug, Deserialize)]
struct ListedBackup {
    label: String,
    start: u64,
    stop: u64,
    timeline: u32,
    lsn: serde_json::Value,
    #[serde(default)]
    size: Option<u64>,
    #[serde(default)]
    system_id: Option<String>,
}

impl CommandTool {
    pub(super) fn new(settings: &Settings, backup: &BackupConfig, commands: &BackupCommands) -> Self {
        Self {
            commands: commands.clone(),
            prefix: backup.shell_prefix(),
            repository: super::repository::place(settings, backup, false),
            retention: backup.retention,
            data_dir: settings.paths.data_dir.clone(),
            server: settings.local(),
            background: CpuPriority(backup.nice),
        }
    }

    fn shell(&self, line: &str, priority: CpuPriority) -> Program {
        let program = priority.program("/bin/sh").shell_text(&format!("{}{line}", self.prefix));
        self.server
            .log_in(program)
            .env("PGDATABASE", &self.server.database)
            .env("PGDATA", &self.data_dir)
            .env("RETENTION_DAYS", (self.retention.as_secs() / 86_400).to_string())
            // Some tools print times without their zone.
            .env("TZ", "UTC")
            .env("PGTZ", "UTC")
    }

    pub(super) async fn catalog(
        &self,
        known: &anyhow::Result<Repositories>,
        cluster: SystemId,
    ) -> anyhow::Result<Vec<BackupEntry>> {
        let output = require_success(
            "list",
            self.shell(&self.commands.list, CpuPriority::NORMAL).run(SHORT_TIMEOUT).await?,
        )?;
        let backups = parse(&output.stdout, &self.repository, cluster)?;
        if let Ok(known) = known {
            known.check(&self.repository, Some(newest(&backups)))?;
        }
        Ok(backups)
    }

    pub(super) async fn backup(&self, kind: &str) -> anyhow::Result<()> {
        ensure!(kind == "full", "backup.commands makes only full backups: run matriarchctl backup run");
        require_success(
            "backup",
            self.shell(&self.commands.backup, self.background)
                .printing_messages()
                .run(CLIENT_TIMEOUT)
                .await?,
        )
        .map(drop)
    }

    pub(super) async fn expire(&self) -> anyhow::Result<()> {
        if let Some(expire) = &self.commands.expire {
            require_success(
                "expire",
                self.shell(expire, self.background).printing_messages().run(CLIENT_TIMEOUT).await?,
            )?;
        }
        Ok(())
    }

    pub(super) async fn check(&self) -> anyhow::Result<()> {
        archiver::switch_and_wait(&self.server, SHORT_TIMEOUT).await
    }

    pub(super) async fn verify(&self) -> anyhow::Result<Vec<String>> {
        let Some(line) = &self.commands.verify else {
            bail!(
                "backup.commands.verify is not set: set it, or test the backups with matriarchctl backup drill"
            )
        };
        let output = self.shell(line, self.background).printing_messages().run(CLIENT_TIMEOUT).await?;
        Ok(require_success("verify", output).err().map(|error| error.to_string()).into_iter().collect())
    }

    pub(super) async fn restore(&self, label: &str, to: &ScratchServer) -> anyhow::Result<()> {
        let data_dir = self.data_dir.clone();
        let links = run_blocking(move || paths::links(&data_dir)).await?;
        // Such tools restore a tablespace to its old place, where the running server uses it.
        ensure!(
            !links.iter().any(|(link, _)| link.iter().any(|part| part == "pg_tblspc")),
            "this cluster has tablespaces, and backup.commands.restore could overwrite them: restore on another host"
        );
        let program = to
            .confine(self.shell(&self.commands.restore, to.priority), Reach::Everything)
            .env("BACKUP", label);
        let to = &to.paths.data_dir;
        // A command that forgets $DIRECTORY must not write into the data directory.
        require_success(
            "restore",
            program.env("DIRECTORY", to).env("PGDATA", to).printing_messages().run(CLIENT_TIMEOUT).await?,
        )
        .map(drop)
    }
}

fn require_success(name: &str, output: Output) -> anyhow::Result<Output> {
    ensure!(output.code == Some(0), "backup.commands.{name} failed: {}", output.tail());
    Ok(output)
}

/// Reads the output of `backup.commands.list`. Returns the backups, oldest first.
fn parse(output: &[u8], repository: &str, cluster: SystemId) -> anyhow::Result<Vec<BackupEntry>> {
    let listed: Vec<ListedBackup> = serde_json::from_slice(output).context(
        "backup.commands.list must print a JSON array of objects with label, start, stop, timeline and lsn",
    )?;
    let mut backups = Vec::new();
    for entry in listed {
        if let Some(theirs) = entry.system_id.filter(|theirs| *theirs != cluster.to_string()) {
            return Err(other_cluster(repository, &theirs, cluster));
        }
        let lsn = entry.lsn.as_u64().map(Lsn).or_else(|| entry.lsn.as_str()?.parse().ok());
        let lsn = lsn.with_context(|| format!("backup.commands.list printed {} as an LSN", entry.lsn))?;
        backups.push(BackupEntry {
            label: entry.label,
            kind: "full".to_owned(),
            start: entry.start,
            stop: entry.stop,
            timeline: entry.timeline,
            start_lsn: 0,
            lsn: lsn.0,
            size: entry.size.unwrap_or_default(),
            ..BackupEntry::default()
        });
    }
    backups.sort_by_key(|backup| backup.stop);
    Ok(backups)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_sorted_and_a_wrong_one_is_not_empty() {
        let read = |text: &str| parse(text.as_bytes(), "/r", SystemId(7)).map_err(|error| error.to_string());
        let two = r#"[{"label":"b","start":3,"stop":4,"timeline":2,"lsn":"0/10","system_id":"7"},
                      {"label":"a","start":1,"stop":2,"timeline":1,"lsn":8,"size":null}]"#;
        let found: Vec<_> = read(two).unwrap().into_iter().map(|one| (one.label, one.lsn)).collect();
        assert_eq!(found, [("a".to_owned(), 8), ("b".to_owned(), 16)]);
        assert!(read("").unwrap_err().contains("must print a JSON array"));
        assert!(read(&two.replace("\"7\"", "\"8\"")).unwrap_err().contains("another cluster"));
    }
}
