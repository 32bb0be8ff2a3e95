//! Runs commands as an operator on a node's host. It uses a login shell with the guard that
//! `matriarch guard install` sets up, or `matriarch shell`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;

use crate::cluster::Cluster;
use crate::cluster::node::ClusterNode;
use crate::cluster::process::{self, ProgramOutput};

/// Timeout of one command.
const TIMEOUT: Duration = Duration::from_secs(20);

/// An operator who is logged in on a node's host.
#[derive(Debug)]
pub struct Operator<'a> {
    node: &'a ClusterNode,
    matriarch: PathBuf,
    /// The directory that replaces `/` for the guard's installation.
    root: PathBuf,
}

impl<'a> Operator<'a> {
    /// Installs the guard on the host and logs in.
    ///
    /// # Errors
    /// If the guard cannot be installed.
    pub async fn on(cluster: &Cluster, node: &'a ClusterNode) -> anyhow::Result<Self> {
        let root = cluster.dir().join(format!("host-of-{}", node.name));
        fs::create_dir_all(&root)?;
        let matriarch = cluster.binary("matriarch");
        let mut install = Command::new(&matriarch);
        install.args(["guard", "install"]).arg(node.file()).arg("--root").arg(&root);
        process::run(install, TIMEOUT).await.context("install the guard")?;
        Ok(Self { node, matriarch, root })
    }

    /// The prompt that the guard prints, without colours.
    ///
    /// # Errors
    /// If the guard does not answer.
    pub async fn prompt(&self) -> anyhow::Result<String> {
        let mut ask = Command::new(&self.matriarch);
        ask.args(["guard", "prompt", "--root"]).arg(&self.root);
        let coloured = process::run(ask, TIMEOUT).await?;
        let mut plain = String::new();
        for part in coloured.split('\u{1}') {
            plain.push_str(part.split_once('\u{2}').map_or(part, |(_, text)| text));
        }
        Ok(format!("{plain}root@{} # ", self.node.name))
    }

    /// Runs a line in a login shell. If `guarded` is true, the guard's programs come first in its
    /// PATH.
    ///
    /// # Errors
    /// If the shell does not end in time.
    pub async fn types(&self, line: &str, guarded: bool) -> anyhow::Result<ProgramOutput> {
        let profile = self.root.join("etc/profile.d/zz-matriarch-guard.sh");
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", ". \"$PROFILE\"; eval \"$LINE\""]).current_dir("/").env("LINE", line);
        shell.env("PROFILE", if guarded { profile } else { PathBuf::from("/dev/null") });
        process::end_of(shell, TIMEOUT).await
    }

    /// Runs a line in `matriarch shell`.
    ///
    /// # Errors
    /// If the shell does not end in time.
    pub async fn types_in_shell(&self, line: &str) -> anyhow::Result<ProgramOutput> {
        let typed = self.root.join("typed");
        fs::write(&typed, format!("{line}\n"))?;
        let mut shell = Command::new(&self.matriarch);
        shell.arg("shell").arg(self.node.file()).current_dir("/").env("SHELL", "/bin/sh");
        process::end_after(shell, TIMEOUT, async { Ok(std::fs::read_to_string(typed)?) }).await
    }
}
