//! The commands that an operator types during a random run. Each one is prepared, typed and concluded.
//! To add one, add a variant, follow the compiler, and name it in [`SEQUENCES`].

pub mod ctl;
mod members;
mod restore;
mod upgrade;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use anyhow::{Context, ensure};
use matriarch_dcs::Operation;
use serde::{Deserialize, Serialize};

use crate::cluster::node::ClusterNode;
use crate::cluster::wait::until;
use crate::commands::ctl::CommandLine;
use crate::fault::{FaultRequirement, FaultTarget, FaultedCluster};
use crate::workload::history::{HistoryWriter, Span};
pub use members::copy_passwords;
pub use upgrade::first_version;

/// How long the effect of a command may take to show on all members.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(60);

/// A command of `matriarchctl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum OperatorCommand {
    /// `member add`, and `matriarch join` on the vacant host.
    MemberAdd,
    /// `member remove` for a standby.
    MemberRemove,
    /// `new-passwords`.
    NewPasswords,
    /// `tls new-authority`.
    NewAuthority,
    /// `restart` of all members.
    RollingRestart,
    /// `switchover`.
    Switchover,
    /// `edit-config`, with one parameter for a reload and one for a restart.
    EditConfig,
    /// `reinit` for a standby.
    Reinit,
    /// `pause`, and `resume` after the faults.
    Pause,
    /// `backup run`.
    Backup,
    /// `restore --to latest`, which only makes a copy.
    RestoreCopy,
    /// `restore --accept`.
    Restore,
    /// `restore --undo`.
    RestoreUndo,
    /// `upgrade --to` the next installed version.
    Upgrade,
    /// `upgrade --undo`.
    UpgradeUndo,
    /// `upgrade --finish`.
    UpgradeFinish,
}

/// What a random run picks from. Each command is one round.
pub const SEQUENCES: &[&[OperatorCommand]] = {
    use OperatorCommand as C;
    &[
        &[C::MemberAdd, C::MemberRemove],
        &[C::NewPasswords],
        &[C::NewAuthority],
        &[C::RollingRestart],
        &[C::Switchover],
        &[C::EditConfig],
        &[C::Reinit],
        &[C::Pause],
        &[C::Backup],
        &[C::RestoreCopy, C::Restore],
        &[C::Restore, C::RestoreUndo],
        &[C::Upgrade, C::UpgradeFinish],
        &[C::Upgrade, C::UpgradeUndo],
    ]
};

impl OperatorCommand {
    /// What the machine must have for it.
    #[must_use]
    pub fn needs(self) -> Option<FaultRequirement> {
        match self {
            // `join` would find the ports of a relay in use.
            Self::MemberAdd | Self::MemberRemove => Some(FaultRequirement::Namespaces),
            Self::Backup | Self::RestoreCopy | Self::Restore | Self::RestoreUndo => {
                Some(FaultRequirement::Backups)
            }
            Self::Upgrade | Self::UpgradeUndo | Self::UpgradeFinish => Some(FaultRequirement::TwoVersions),
            _ => None,
        }
    }

    /// About how long it works, in milliseconds. Faults strike within this time.
    #[must_use]
    pub fn usual_ms(self) -> u64 {
        match self {
            Self::MemberRemove | Self::EditConfig | Self::Pause | Self::Switchover => 1_500,
            Self::Upgrade => 30_000,
            _ => 5_000,
        }
    }

    /// True if it may change the leader.
    #[must_use]
    pub fn moves_leader(self) -> bool {
        matches!(self, Self::RollingRestart | Self::Switchover | Self::UpgradeUndo)
    }

    /// True if it, or the command after it, may discard commits.
    #[must_use]
    pub fn may_discard(self) -> bool {
        matches!(self, Self::Restore | Self::RestoreUndo | Self::Upgrade | Self::UpgradeUndo)
    }

    /// True if for a while only the leader has the cluster's rows, when `servers` members had them before.
    #[must_use]
    pub fn leaves_one_copy(self, servers: usize) -> bool {
        match self {
            Self::Restore | Self::RestoreUndo | Self::UpgradeUndo => true,
            Self::Reinit | Self::RollingRestart | Self::Switchover | Self::Upgrade => servers <= 2,
            _ => servers <= 1,
        }
    }

    /// Reads what the command changes on a member. `None` if it is verified in another way.
    async fn mark(self, faulted: &FaultedCluster, node: &ClusterNode) -> anyhow::Result<Option<String>> {
        Ok(Some(match self {
            Self::NewPasswords => std::fs::read_to_string(node.dir.join("passwords/superuser"))?,
            Self::NewAuthority => std::fs::read_to_string(node.root_certificate())?,
            Self::RollingRestart => node.cell("select pg_postmaster_start_time()").await?,
            Self::Switchover => {
                node.get("/patroni").await?.json().get("timeline").context("no timeline")?.to_string()
            }
            Self::EditConfig => node.cell("show work_mem").await?,
            Self::Reinit => std::fs::metadata(node.data())?.ino().to_string(),
            Self::Upgrade | Self::UpgradeUndo => node.cell("show server_version_num").await?,
            Self::Backup => restore::newest_backup(faulted).await?,
            _ => return Ok(None),
        }))
    }
}

impl std::fmt::Display for OperatorCommand {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(serde_json::to_value(self).unwrap_or_default().as_str().unwrap_or_default())
    }
}

/// A command that is ready to be typed.
#[derive(Debug)]
pub struct PreparedCommand {
    /// Its kind.
    pub command: OperatorCommand,
    /// What is typed, and where.
    pub line: CommandLine,
    /// The member that it names.
    pub member: Option<u8>,
    /// When it was prepared.
    prepared: Span,
    /// The `id` of the last operation before it.
    operation_before: Option<u64>,
    /// What must be different on each member afterwards.
    marks: BTreeMap<u8, String>,
}

impl PreparedCommand {
    /// Prepares a command on `host` of a healthy cluster, in round `number`. `None` if there is nothing for it to do,
    /// such as an undo after a restore that has failed.
    ///
    /// # Errors
    /// If a step before it fails.
    pub async fn new(
        faulted: &FaultedCluster,
        command: OperatorCommand,
        (host, number): (u8, usize),
        history: &HistoryWriter,
    ) -> anyhow::Result<Option<Self>> {
        use OperatorCommand as C;
        let from = history.now();
        let member = match command {
            C::MemberAdd => faulted.vacant(),
            C::MemberRemove => members::to_remove(faulted).await,
            C::Reinit => faulted.choose(FaultTarget::Replica).await,
            _ => None,
        };
        let name = member.and_then(|member| faulted.node(member).ok()).map(|node| &node.name);
        let ctl = |words: &str| Some(CommandLine::ctl(host, words));
        if matches!(command.needs(), Some(FaultRequirement::Backups | FaultRequirement::TwoVersions)) {
            restore::wait_for_backup(faulted).await?;
        }
        let line = match command {
            C::MemberAdd => members::invite(faulted, host).await?,
            C::MemberRemove => name.and_then(|name| ctl(&format!("member remove {name} --force"))),
            C::NewPasswords => ctl("new-passwords --force"),
            C::NewAuthority => ctl("tls new-authority --force"),
            C::RollingRestart => ctl("restart --force"),
            C::Switchover => ctl("switchover --force"),
            C::EditConfig => ctl(&format!(
                "edit-config --force --quiet -p work_mem={}kB -p max_connections={}",
                4096 + number,
                100 + number % 7
            )),
            C::Reinit => name.and_then(|name| {
                ctl(&format!("reinit {} {name} --wait --force", faulted.cluster.spec.scope))
            }),
            C::Pause => ctl("pause --wait"),
            C::Backup => ctl("backup run"),
            C::RestoreCopy => Some(restore::copy(faulted, host).await?),
            C::Restore => {
                restore::copy(faulted, host).await?.succeed(faulted).await?;
                ctl("restore --accept --force")
            }
            C::RestoreUndo => restore::undo(faulted, host).await?,
            C::Upgrade => upgrade::begin(faulted, host).await?,
            C::UpgradeUndo => faulted.kept().and(ctl("upgrade --undo --force")),
            C::UpgradeFinish => faulted.kept().and(ctl(upgrade::FINISH)),
        };
        let Some(line) = line else { return Ok(None) };
        let mut marks = BTreeMap::new();
        for node in member.map_or_else(|| faulted.serving(), |member| vec![member]) {
            marks.extend(command.mark(faulted, faulted.node(node)?).await?.map(|mark| (node, mark)));
        }
        let operation_before = ctl::operation(faulted).await?.map(|operation| operation.id);
        let prepared = Span { from, to: history.now() };
        Ok(Some(Self { command, line, member, prepared, operation_before, marks }))
    }

    /// Does what follows at once after a success.
    ///
    /// # Errors
    /// If that fails.
    pub async fn follow_up(&self, faulted: &FaultedCluster) -> anyhow::Result<()> {
        match self.command {
            OperatorCommand::MemberAdd => members::start(faulted, self.line.host).await,
            _ => Ok(()),
        }
    }

    /// Notes who is a member now, and which rows were given up. `last` is the last operation, which has ended. The
    /// exit status cannot tell, because the members go on without `matriarchctl`.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn conclude(
        &self,
        faulted: &FaultedCluster,
        last: Option<Operation>,
        history: &HistoryWriter,
    ) -> anyhow::Result<()> {
        use OperatorCommand as C;
        let own = last.filter(|operation| Some(operation.id) != self.operation_before);
        match (self.command, self.member, own) {
            (C::MemberRemove, Some(member), _) => members::note_removal(faulted, member).await?,
            (C::Restore | C::RestoreUndo, _, Some(own)) => restore::note(&own, self.prepared, history),
            (C::Upgrade | C::UpgradeUndo | C::UpgradeFinish, ..) => upgrade::note(faulted, history).await?,
            _ => {}
        }
        Ok(())
    }

    /// Checks that a command which has reported success had its effect.
    ///
    /// # Errors
    /// If it had none.
    pub async fn verify(&self, faulted: &FaultedCluster) -> anyhow::Result<()> {
        match self.command {
            OperatorCommand::MemberRemove => {
                ensure!(faulted.vacant() == self.member, "the member was not removed");
            }
            OperatorCommand::UpgradeFinish => {
                ensure!(faulted.kept().is_none(), "a standby keeps the old version");
            }
            _ => {}
        }
        until(EFFECT_TIMEOUT, "the effect of the command", async || {
            for (node, before) in self.marks.iter().filter(|(node, _)| faulted.serving().contains(node)) {
                let node = faulted.node(*node)?;
                ensure!(
                    self.command.mark(faulted, node).await?.as_ref() != Some(before),
                    "{} is as before",
                    node.name
                );
            }
            Ok(Some(()))
        })
        .await
    }
}

/// Runs `upgrade --finish` if a fault has kept the last round from ending an upgrade. Returns true if it did.
///
/// # Errors
/// If it fails.
pub async fn finish_upgrade(faulted: &FaultedCluster, history: &HistoryWriter) -> anyhow::Result<bool> {
    let Some(kept) = faulted.kept() else { return Ok(false) };
    CommandLine::ctl(kept, upgrade::FINISH).succeed(faulted).await?;
    upgrade::note(faulted, history).await?;
    Ok(true)
}

/// Ends a pause, from any host except `lost`.
///
/// # Errors
/// If the cluster is still paused after a minute.
pub async fn resume(faulted: &FaultedCluster, lost: &[u8]) -> anyhow::Result<()> {
    let host = faulted.all().into_iter().find(|node| !lost.contains(node)).context("no host is left")?;
    until(EFFECT_TIMEOUT, "the end of the pause", async || {
        let ended = CommandLine::ctl(host, "resume").run(faulted, None).await?;
        ensure!(ended.code == Some(0) || ended.err.contains("not paused"), "{}", ended.err);
        Ok(Some(()))
    })
    .await
}
