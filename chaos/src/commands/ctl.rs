//! Runs a command on a host of the cluster, so that it shares the faults of that host. Reads records of the store.

use std::io::{Read as _, Seek as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use matriarch_dcs::Operation;
use rustix::process::Signal;
use serde::de::DeserializeOwned;

use crate::cluster::hosts::netns;
use crate::cluster::process::{self, ProgramOutput};
use crate::cluster::user::RunAs;
use crate::cluster::wait::until;
use crate::fault::FaultedCluster;

/// How long a command may take. It may have to outlast a fault.
const TIMEOUT: Duration = Duration::from_secs(300);

/// What an operator types.
#[derive(Debug, Clone)]
pub struct CommandLine {
    /// The node on whose host it runs.
    pub host: u8,
    /// A program of the workspace.
    pub program: &'static str,
    /// Its arguments.
    pub args: Vec<String>,
}

impl CommandLine {
    /// `matriarchctl` with arguments that are separated by spaces.
    #[must_use]
    pub fn ctl(host: u8, words: &str) -> Self {
        Self { host, program: "matriarchctl", args: words.split(' ').map(str::to_owned).collect() }
    }

    /// Runs it. If it still runs after `ctrl_c`, it gets SIGINT.
    ///
    /// # Errors
    /// If it cannot be started, or does not end.
    pub async fn run(
        &self,
        faulted: &FaultedCluster,
        ctrl_c: Option<Duration>,
    ) -> anyhow::Result<ProgramOutput> {
        let node = faulted.node(self.host)?;
        let (out, err) = (tempfile::tempfile()?, tempfile::tempfile()?);
        let mut command = Command::new(faulted.cluster.binary(self.program));
        command.args(&self.args).current_dir(&node.dir).process_group(0);
        command.env("MATRIARCHCTL_CONFIG_FILE", node.file()).env("COLUMNS", "10000");
        command.stdin(Stdio::null()).stdout(out.try_clone()?).stderr(err.try_clone()?);
        RunAs::choose()?.apply(&mut command);
        let mut child = netns::spawn_on(&node.dir, &mut command)?;
        if let Some(delay) = ctrl_c
            && until(delay, "Ctrl-C", async || Ok(child.try_wait()?)).await.is_err()
        {
            process::signal(child.id().cast_signed(), Signal::INT);
        }
        let ended = until(TIMEOUT, &format!("the end of {self}"), async || Ok(child.try_wait()?)).await;
        let _may_have_ended = child.kill().and_then(|()| child.wait());
        let read = |mut file: std::fs::File| {
            let mut text = String::new();
            file.rewind().and_then(|()| file.read_to_string(&mut text)).map(|_| text)
        };
        Ok(ProgramOutput { code: ended?.code(), out: read(out)?, err: read(err)? })
    }

    /// Runs it, and returns its standard output.
    ///
    /// # Errors
    /// If it fails.
    pub async fn succeed(&self, faulted: &FaultedCluster) -> anyhow::Result<String> {
        let ended = self.run(faulted, None).await?;
        ensure!(ended.code == Some(0), "{self} failed: {}", last_words(&ended));
        Ok(ended.out)
    }

    /// The same with `--format json`.
    ///
    /// # Errors
    /// If it fails, or prints something else.
    pub async fn json<T: DeserializeOwned>(mut self, faulted: &FaultedCluster) -> anyhow::Result<T> {
        self.args.push("--format=json".to_owned());
        serde_json::from_str(&self.succeed(faulted).await?)
            .with_context(|| format!("read the output of {self}"))
    }
}

impl std::fmt::Display for CommandLine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "n{}$ {} {}", self.host + 1, self.program, self.args.join(" "))
    }
}

/// The line in which a command gives its result.
#[must_use]
pub fn last_words(ended: &ProgramOutput) -> &str {
    let streams = if ended.code == Some(0) { [&ended.out, &ended.err] } else { [&ended.err, &ended.out] };
    let is_sentence = |line: &&str| line.starts_with(char::is_alphanumeric) || line.starts_with("\t«");
    streams.into_iter().find_map(|text| text.lines().rfind(is_sentence)).unwrap_or_default()
}

/// Reads one of matriarch's own records.
pub(super) async fn record<T: DeserializeOwned>(
    faulted: &FaultedCluster,
    name: &str,
) -> anyhow::Result<Option<T>> {
    let key = faulted.cluster.store.get(&faulted.cluster.key(&format!("matriarch/{name}"))).await?;
    key.map(|key| serde_json::from_str(&key.value).with_context(|| format!("read {}", key.key))).transpose()
}

/// The open operation, or the last one.
///
/// # Errors
/// If the store does not answer.
pub async fn operation(faulted: &FaultedCluster) -> anyhow::Result<Option<Operation>> {
    record(faulted, "operation").await
}
