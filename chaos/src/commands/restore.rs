//! Backups, restores and their undo, and the rows that the operator gives up with them.

use anyhow::{Context, ensure};
use matriarch_dcs::{Operation, OperationResult, Restore, RestoreSource, Work};
use serde_json::Value;

use crate::cluster::wait::until;
use crate::commands::EFFECT_TIMEOUT;
use crate::commands::ctl::{self, CommandLine};
use crate::fault::FaultedCluster;
use crate::workload::history::{DiscardedRows, HistoryWriter, Span};

/// The name of the newest backup.
pub(super) async fn newest_backup(faulted: &FaultedCluster) -> anyhow::Result<String> {
    let state = faulted.cluster.roles().await?.0.get("/backups").await?.json();
    let all = state.get("backups").and_then(Value::as_array).into_iter().flatten();
    Ok(all.filter_map(|backup| backup.get("label")?.as_str()).max().context("there is no backup")?.to_owned())
}

/// Waits for the backup that a leader takes by itself: at the start, and after a restore or an upgrade.
pub(super) async fn wait_for_backup(faulted: &FaultedCluster) -> anyhow::Result<()> {
    if faulted.cluster.spec.dcs.get("backup").is_none() {
        return Ok(());
    }
    until(3 * EFFECT_TIMEOUT, "a complete backup", async || {
        let state = faulted.cluster.roles().await?.0.get("/backups").await?.json();
        let is_idle = state.get("running").is_none_or(Value::is_null);
        ensure!(is_idle && state.pointer("/backups/0").is_some(), "/backups is {state}");
        Ok(Some(()))
    })
    .await
}

/// Discards the copy of an earlier round, if there is one. Returns the command for a new copy.
pub(super) async fn copy(faulted: &FaultedCluster, host: u8) -> anyhow::Result<CommandLine> {
    CommandLine::ctl(host, "backup discard").run(faulted, None).await?;
    Ok(CommandLine::ctl(host, "restore --to latest --force"))
}

/// The undo, if the last operation has restored a copy on the present leader.
pub(super) async fn undo(faulted: &FaultedCluster, host: u8) -> anyhow::Result<Option<CommandLine>> {
    let (last, (leader, _)) = (ctl::operation(faulted).await?, faulted.cluster.roles().await?);
    let restore = last.as_ref().and_then(done).filter(|restore| restore.source == RestoreSource::Copy);
    let is_possible = restore.is_some_and(|restore| restore.member.as_str() == leader.name);
    Ok(is_possible.then(|| CommandLine::ctl(host, "restore --undo --force")))
}

fn done(operation: &Operation) -> Option<&Restore> {
    match (&operation.work, &operation.result) {
        (Work::Restore(restore), Some(OperationResult::Done)) => Some(restore),
        _ => None,
    }
}

/// Notes the rows that an operation has discarded or brought back. The copy was made during `copied`.
pub(super) fn note(operation: &Operation, copied: Span, history: &HistoryWriter) {
    let Some(restore) = done(operation) else { return };
    let discarded = &mut history.open().discarded;
    let rows = match restore.source {
        RestoreSource::Copy => Some(DiscardedRows { timelines: 1..=restore.replaced.0, after: copied }),
        RestoreSource::Undo => {
            discarded.pop().map(|back| DiscardedRows::all_of(back.timelines.end() + 1..=restore.replaced.0))
        }
    };
    discarded.extend(rows);
}
