//! `upgrade` changes the major version of Postgres, and takes that back. `reindex` follows an upgrade of the
//! operating system. Each action is an operation.

use anyhow::{Context as _, bail};
use matriarch_api::command::operation::{OperationRequest, OperationStatus, UpgradeRequest};
use matriarch_config::NodeName;
use matriarch_dcs::{Defect, MajorUpgrade, Member, Upgrade, UpgradeAction, Work, Writers};
use serde_json::json;

use crate::cli::{ClusterArg, ForceArg};
use crate::cluster::ClusterAccess;
use crate::cluster::settings::CtlSettings;
use crate::commands::{backup, list, operation};
use crate::output::prompt::{self, note, say};
use crate::output::report;

/// The arguments of `upgrade`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("action").required(true))]
pub struct UpgradeArgs {
    #[command(flatten)]
    cluster: ClusterArg,
    /// The new major version, such as 18
    #[arg(long, value_name = "VERSION", group = "action")]
    to: Option<u32>,
    /// Only check the members, and rehearse the upgrade
    #[arg(long, conflicts_with_all = ["undo", "finish", "release_backup"])]
    check: bool,
    /// The directory of the new programs on all members [default: the usual places]
    #[arg(long, value_name = "DIR", requires = "to")]
    bin_dir: Option<String>,
    /// The standby that stays on the old version, for --undo
    #[arg(long, value_name = "MEMBER", requires = "to")]
    keep: Option<String>,
    /// Upgrade all standbys at once. Then --undo is not possible
    #[arg(long, requires = "to", conflicts_with = "keep")]
    all_standbys: bool,
    /// Go back to the standby on the old version, and lose the writes since the upgrade
    #[arg(long, group = "action")]
    undo: bool,
    /// Upgrade the standby that has stayed on the old version
    #[arg(long, group = "action")]
    finish: bool,
    /// Let the last backup of the old version expire
    #[arg(long, group = "action")]
    release_backup: bool,
    #[command(flatten)]
    force: ForceArg,
}

/// `upgrade`.
///
/// # Errors
/// If it is refused, fails or is cancelled.
pub async fn upgrade(settings: &CtlSettings, args: &UpgradeArgs) -> anyhow::Result<()> {
    let access = ClusterAccess::open(settings, args.cluster.cluster.as_deref()).await?;
    let view = access.view().await?;
    let unfinished = view.upgrade.as_ref().and_then(|last| Some((last, last.old_standby()?)));
    let unfinished = unfinished.context("no standby has stayed on an old version");
    let (action, question) = if let Some(to) = args.to {
        list::warn_about_missing_members(&access, &access.read_state().await?.member_list).await;
        print_plan(&run(&access, args, UpgradeAction::Check).await?)?;
        if args.check {
            return say(format!(
                "Success: the cluster can be upgraded to PostgreSQL {to}. Nothing was changed"
            ));
        }
        (UpgradeAction::Upgrade, format!("Upgrade {} to PostgreSQL {to}?", access.cluster()))
    } else if args.undo {
        let (last, name) = unfinished?;
        say(format!(
            "All writes since {} will be lost, and unlogged tables will be empty.",
            backup::at(last.at)
        ))?;
        if let Err(error) = run(&access, args, UpgradeAction::CheckUndo).await {
            note(format!("These writes cannot be listed: {error:#}"));
        }
        say("The other members keep the upgraded data in their quarantine, and get new copies.")?;
        (UpgradeAction::Undo, format!("Promote {name} on PostgreSQL {}?", last.from))
    } else if args.finish {
        (UpgradeAction::Finish, format!("Upgrade {}? Then --undo is no longer possible.", unfinished?.1))
    } else {
        (UpgradeAction::ReleaseBackup, "Let the last backup of the old version expire?".to_owned())
    };
    if !args.force.force && !prompt::confirm(&question)? {
        bail!("nothing was changed");
    }
    let done = run(&access, args, action).await?;
    say(format!("Success: {} done. {}", action.title(), done.outcome()))?;
    done.plan.reminder().iter().try_for_each(say)?;
    if matches!(action, UpgradeAction::Upgrade | UpgradeAction::Undo) {
        wait_for_backup(&access, &done.plan).await?;
    }
    Ok(())
}

/// The arguments of `reindex`.
#[derive(Debug, clap::Args)]
pub struct ReindexArgs {
    #[command(flatten)]
    cluster: ClusterArg,
    /// First switch over to this standby, which has the new collation
    #[arg(long, value_name = "MEMBER")]
    candidate: Option<String>,
    #[command(flatten)]
    force: ForceArg,
}

/// `reindex`.
///
/// # Errors
/// If it is refused or cancelled, or an index cannot be rebuilt.
pub async fn reindex(settings: &CtlSettings, args: &ReindexArgs) -> anyhow::Result<()> {
    let access = ClusterAccess::open(settings, args.cluster.cluster.as_deref()).await?;
    let (view, candidate) = (access.view().await?, args.candidate.as_deref().map(NodeName::new).transpose()?);
    let differs = |member: &Member| member.unfit.as_ref().is_some_and(|it| it.defect == Defect::Collation);
    let question = match (&candidate, view.members.iter().find(|(_, member)| differs(member))) {
        (Some(name), _) => {
            super::switchover::warn_about_losses(&access, &access.read_state().await?).await;
            format!(
                "Switch over to {name}, and rebuild the indexes? Writes wait until the unique ones are done."
            )
        }
        (None, Some((name, _))) if view.leader_member().is_some_and(|leader| !differs(leader)) => bail!(
            "the indexes match the leader, but {name} has a different collation: upgrade that host, or if it has the \
             new collation, run matriarchctl reindex --candidate {name}"
        ),
        (None, _) => {
            "Rebuild the indexes whose collation has changed? A unique one locks its table meanwhile."
                .to_owned()
        }
    };
    if !args.force.force && !prompt::confirm(&question)? {
        bail!("nothing was changed");
    }
    let request = UpgradeRequest { action: UpgradeAction::Reindex, candidate, ..UpgradeRequest::default() };
    let done = watch(&access, request).await?;
    let Writers::Only(leader) = &done.writers else { bail!("{}", done.outcome()) };
    if let Some(wanted) = done.candidate.as_ref().filter(|wanted| *wanted != leader) {
        note(format!(
            "Warning: {leader} has taken over from {wanted}: matriarchctl list says which members are unfit"
        ));
    }
    say(format!("Success: the indexes match the collations of {leader}"))
}

/// Requests the action, prints its phases, and returns its last state.
async fn run(access: &ClusterAccess, args: &UpgradeArgs, action: UpgradeAction) -> anyhow::Result<Upgrade> {
    let keep = args.keep.as_deref().map(NodeName::new).transpose()?;
    let (to, bin_dir, all_standbys) = (args.to.unwrap_or_default(), args.bin_dir.clone(), args.all_standbys);
    watch(access, UpgradeRequest { action, to, bin_dir, keep, candidate: None, all_standbys }).await
}

async fn watch(access: &ClusterAccess, request: UpgradeRequest) -> anyhow::Result<Upgrade> {
    let request = OperationRequest::MajorUpgrade(request);
    let begun = operation::begin(access, &access.read_state().await?, &request).await?;
    let ended = operation::watch(access, begun.id).await?;
    report::note_result(|| json!(OperationStatus::from(&ended)));
    let Work::Upgrade(work) = ended.work else { bail!("{ended}") };
    Ok(work)
}

fn print_plan(checked: &Upgrade) -> anyhow::Result<()> {
    say(format!(
        "Writes will wait about {:.0} s.",
        checked.pause_millis.unwrap_or_default() as f64 / 1000.0
    ))?;
    say(match &checked.plan.kept {
        Some(name) => format!("{name} will stay stopped on PostgreSQL {}, for --undo.", checked.plan.from),
        None => "No standby stays on the old version, so the only way back is a backup.".to_owned(),
    })
}

/// The leader makes a full backup by itself. Until then the new writes cannot be restored.
async fn wait_for_backup(access: &ClusterAccess, plan: &MajorUpgrade) -> anyhow::Result<()> {
    let first = plan.undone.unwrap_or(plan.timeline).0;
    let made = backup::wait_for_timeline(access, first).await;
    let made = made.with_context(|| {
        format!("PostgreSQL {} has no backup yet: see matriarchctl backup check", plan.major())
    })?;
    made.iter().try_for_each(|label| {
        say(format!(
            "The full backup {label} is complete. The last one before it is kept until matriarchctl upgrade --release-backup"
        ))
    })
}
