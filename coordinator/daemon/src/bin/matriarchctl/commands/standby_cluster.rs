//! `demote-cluster` and `promote-cluster`: turns a cluster into a standby cluster, or back.

use anyhow::{Context, bail};
use clap::Args;
use matriarch_api::change::check::settings_of;
use matriarch_api::change::promotion::{effect_on_source, source_left};
use matriarch_config::{ClusterConfig, NodeName};
use matriarch_dcs::{ClusterView, Member, PostgresRole};
use serde_json::{Map, Value, json};

use crate::cli::{ClusterArg, ForceArg};
use crate::cluster::{ClusterAccess, patch_config, progress};
use crate::commands::switchover;
use crate::output::prompt::say;
use crate::output::{prompt, time};

/// Timeout in multiples of `loop_wait`. It is long, because the leader's PostgreSQL must stop with
/// a checkpoint.
const TIMEOUT_CYCLES: u32 = 30;

/// `demote-cluster`.
#[derive(Debug, Args)]
pub struct DemoteClusterArgs {
    #[command(flatten)]
    pub cluster: ClusterArg,
    #[command(flatten)]
    source: WalSourceArgs,
    /// The replication slot on that server
    #[arg(long, value_name = "SLOT")]
    primary_slot_name: Option<String>,
    #[command(flatten)]
    force: ForceArg,
}

/// Where the WAL comes from. One of these makes a standby cluster.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
struct WalSourceArgs {
    /// The server of the other cluster to replicate from
    #[arg(long)]
    host: Option<String>,
    /// The port of that server
    #[arg(long)]
    port: Option<u16>,
    /// The command that fetches WAL from the other cluster's archive
    #[arg(long, value_name = "COMMAND")]
    restore_command: Option<String>,
}

/// `promote-cluster`.
#[derive(Debug, Args)]
pub struct PromoteClusterArgs {
    #[command(flatten)]
    pub cluster: ClusterArg,
    #[command(flatten)]
    force: ForceArg,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClusterRoleChange {
    Demote,
    Promote,
}

impl ClusterRoleChange {
    /// The start of the words with the endings "e", "ed" and "ion".
    fn stem(self) -> &'static str {
        match self {
            Self::Demote => "demot",
            Self::Promote => "promot",
        }
    }

    /// True if the leader has the role that this change should produce.
    fn has_target_role(self, leader: &Member) -> bool {
        match self {
            Self::Demote => leader.role == PostgresRole::StandbyLeader,
            Self::Promote => leader.takes_writes(),
        }
    }

    /// True if the change is complete. After a demotion, the old leader must also be running again.
    fn is_done(self, view: &ClusterView, old_leader: &NodeName) -> bool {
        let runs = |member: &Member| member.is_running();
        view.leader_member().is_some_and(|leader| self.has_target_role(leader) && runs(leader))
            && (self == Self::Promote || view.members.get(old_leader).is_some_and(runs))
    }

    /// Returns what the user can do after a timeout.
    fn advice(self) -> &'static str {
        match self {
            Self::Demote => {
                "standby_cluster is set, so it takes no writes; matriarchctl why says what its leader waits for, and \
                 matriarchctl promote-cluster reverts this"
            }
            Self::Promote => {
                "standby_cluster is removed, so its leader is promoted as soon as it can be; matriarchctl why says \
                 what prevents that"
            }
        }
    }
}

/// `demote-cluster`.
///
/// # Errors
/// If the cluster did not become a standby cluster.
pub async fn demote(access: &ClusterAccess, args: &DemoteClusterArgs) -> anyhow::Result<()> {
    let WalSourceArgs { host, port, restore_command } = &args.source;
    let source = [
        ("host", host.as_ref().map(|host| json!(host))),
        ("port", port.map(|port| json!(port))),
        ("restore_command", restore_command.as_ref().map(|command| json!(command))),
        ("primary_slot_name", args.primary_slot_name.as_ref().map(|slot| json!(slot))),
    ];
    let given = source.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
    change(access, ClusterRoleChange::Demote, Value::Object(Map::from_iter(given)), &args.force).await
}

/// `promote-cluster`.
///
/// # Errors
/// If the cluster does not accept writes.
pub async fn promote(access: &ClusterAccess, args: &PromoteClusterArgs) -> anyhow::Result<()> {
    change(access, ClusterRoleChange::Promote, Value::Null, &args.force).await
}

async fn change(
    access: &ClusterAccess,
    direction: ClusterRoleChange,
    source: Value,
    force: &ForceArg,
) -> anyhow::Result<()> {
    let (cluster, stem) = (access.cluster(), direction.stem());
    let (seen, view) = (switchover::show(access).await?, access.view().await?);
    let Some(leader) = view.leader.as_ref().map(|leader| &leader.name) else {
        bail!(
            "Cluster has no leader, {stem}ion is not possible: matriarchctl why says what keeps each member from leading"
        );
    };
    // A change that was requested but is not complete yet can be reverted.
    let is_set = seen.modes.standby_cluster == (direction == ClusterRoleChange::Demote);
    if is_set && view.leader_member().is_some_and(|leader| direction.has_target_role(leader)) {
        bail!("Cluster is already in the required state: see matriarchctl show-config");
    }
    if direction == ClusterRoleChange::Promote && seen.modes.pause {
        bail!("no member is promoted in a paused cluster: run matriarchctl resume first");
    }
    let is_stopped = view.leader_member().is_some_and(|leader| !leader.is_running());
    if direction == ClusterRoleChange::Promote && is_stopped && !is_set {
        // It may be in the middle of a rewind, which only the other cluster can finish.
        bail!("Postgres is not running on the leader {leader}, so nothing was changed: see matriarchctl why");
    }
    let unfit = view.leader_member().and_then(|leader| leader.unfit.as_ref());
    let unfit = unfit.filter(|it| {
        direction == ClusterRoleChange::Promote && it.defect == matriarch_dcs::Defect::Collation
    });
    if let Some(unfit) = unfit {
        prompt::note(format!(
            "Warning: {leader} is unfit: {unfit}. Its unique indexes may accept duplicates: run matriarchctl reindex \
             before clients write here"
        ));
    }
    if !force.force && !prompt::confirm(&format!("Are you sure you want to {stem}e {cluster} cluster?"))? {
        bail!("Aborted cluster {stem}ion: nothing was done");
    }
    patch_config::send(access, &seen, "standby_cluster", &source, &format!("{stem}e {cluster} cluster"))
        .await?;
    let limit = seen.loop_wait * TIMEOUT_CYCLES;
    let reached = access.wait_until(limit, |view| direction.is_done(view, leader));
    let reached = progress::with_progress(access, reached).await.with_context(|| direction.advice())?;
    let Some(reached) = reached else {
        bail!("cluster {cluster} is not {stem}ed after {} seconds: {}", limit.as_secs(), direction.advice());
    };
    let [before, after] = [&view, &reached].map(|view| ClusterConfig::from_document(settings_of(view)).0);
    if source_left(&before, &after).is_some() {
        prompt::note(format!("Warning: {}", effect_on_source(&after.generations)));
    }
    say(format!("{} cluster is successfully {stem}ed", time::stamp(false)))?;
    switchover::table(access, &access.read_state().await?)
}
