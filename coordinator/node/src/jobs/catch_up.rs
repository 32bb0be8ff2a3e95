//! Lets a stopped server catch up by pages, if it cannot get its WAL, or in place of a rewind.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_api::audit::AuditEvent;
use matriarch_config::NodeName;
use matriarch_core::data_dir::UnreplicatedWal;
use matriarch_data_dir::catch_up::{CatchUp, CatchUpOptions};
use matriarch_data_dir::{audit, wal_space};
use matriarch_dcs::Lsn;
use matriarch_dcs::url::call_url;
use matriarch_member::evidence;
use matriarch_member::removal::{address, wait_for_cluster_lock, with_cluster_lock};
use matriarch_postgres::controldata::{ControlFile, DbState};
use matriarch_postgres::progress::{ClonePhase, CloneProgress};
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::unfinished::{UnfinishedMark, UnfinishedWork};
use matriarch_postgres::{
    Paths, Stopped, conf, controldata, hint_bits, lost_hints, run_blocking, start_stop,
};

use crate::jobs::initdb_clone::tablespace_mapping;
use crate::jobs::start_stop::{kill, release_reserve};
use crate::jobs::{JobContext, JobEffect, archive, pages, reclone, rewind};

/// Time limit for one query. It reads a few megabytes.
const TIMEOUTS: SessionTimeouts =
    SessionTimeouts { deadline: Duration::from_secs(60), statement_timeout: Duration::ZERO };

/// Fetches the pages that differ from the server of `from`. It needs the same proofs as a rewind.
pub async fn run(context: &JobContext, leader: &NodeName, from: &NodeName) -> anyhow::Result<JobEffect> {
    let (settings, paths) = (&context.settings, &context.settings.paths);
    context.progress.send_replace(CloneProgress::begin(ClonePhase::Source));
    start_stop::prepare_directories(paths).await?;
    let stopped = kill(context).await?;
    release_reserve(paths, wal_space::RESERVE).await?;
    let (host, port) = address(context, from)?;
    let source = PostgresSession::open(&settings.remote_superuser(&host, port), TIMEOUTS).await?;
    let control = controldata::read_or_infer(paths).await?;
    let fork = rewind::divergence_point(context, leader, control.minimum_replay_end().0).await?;
    let (own_paths, own_control) = (paths.clone(), control.clone());
    let (mark, trusted_before) = run_blocking(move || {
        let mark = UnfinishedWork::Rewind.read(&own_paths)?.filter(|mark| !mark.done);
        Ok((mark.clone(), trusted_before(&own_paths, &own_control, mark.as_ref(), fork)?))
    })
    .await?;
    // With a wrong commit log, Postgres sets wrong hint bits in pages whose LSN stays.
    let trusted_before = if context.pages.borrow().has_lost_data() { Lsn(0) } else { trusted_before };
    let basebackup = &settings.postgres.cloning.basebackup;
    let options = CatchUpOptions {
        trusted_before,
        minimum_lsn: reclone::minimum_position(context, leader).await?,
        max_rate: max_rate(basebackup.as_slice()),
        tablespace_mapping: tablespace_mapping(basebackup).collect(),
        quarantine: settings.node.matriarch.quarantine_dir.clone(),
        progress: context.progress.clone(),
    };
    let event = AuditEvent {
        why: format!("it gets the pages of {from}, because it cannot stream"),
        ..audit::new_event(settings.node.name.as_str(), audit::CATCH_UP, paths)
    };
    context.pages.borrow().check_undisputed()?;
    let catch_up = CatchUp::prepare(paths, &stopped, &source, options).await?;
    // The lock is not held for the transfer, which can take hours. By then this directory no longer counts as a copy.
    let cluster_lock = wait_for_cluster_lock(context, "a catch-up", rewind::LOCK_WAIT).await?;
    let begin = async {
        rewind::check_permit(context, leader, &cluster_lock).await?;
        match mark {
            None => keep_own_wal(context, leader, stopped, fork).await?,
            Some(_) => catch_up.remove_wal().await?,
        }
        append(context, &event, "begun".to_owned()).await?;
        catch_up.begin().await
    };
    with_cluster_lock(context, Some(&cluster_lock), begin).await?;
    let second = second_member(context, from).await;
    let finished = catch_up
        .finish(second.as_ref())
        .await
        .with_context(|| format!("the catch-up from {from} has failed"));
    let outcome = match &finished {
        Ok(size) => {
            format!("{}: {} of {} MB were fetched", audit::DONE, size.fetched >> 20, size.compared >> 20)
        }
        Err(error) => format!("failed: {error:#}"),
    };
    tracing::info!("the catch-up by pages from {from} is {outcome}");
    if let Err(error) = append(context, &event, outcome).await {
        tracing::error!("the audit log lacks the result of the catch-up: {error:#}");
    }
    if let Some(page) = finished?.damaged.first() {
        tracing::error!("{from} has a damaged page ({page}), so it is asked to verify all its pages");
        if let Err(error) = ask_to_verify(context, from).await {
            tracing::error!("run matriarchctl verify, because {from} cannot be asked: {error:#}");
        }
    }
    let paths = paths.clone();
    run_blocking(move || conf::restore_copies(&paths).map_err(std::io::Error::other)).await?;
    Ok(JobEffect::DataReplaced)
}

/// Opens a session on another member than the source, if one answers.
async fn second_member(context: &JobContext, from: &NodeName) -> Option<PostgresSession> {
    let others = pages::copies::members(context)
        .filter(|(name, _)| *name != from && **name != context.settings.node.name);
    for (name, member) in others {
        if let Ok(session) = pages::copies::connect(context, name, member).await {
            return Some(session);
        }
    }
    None
}

async fn ask_to_verify(context: &JobContext, member: &NodeName) -> anyhow::Result<()> {
    let url = context.view.members.get(member).and_then(|member| member.api_url.as_deref());
    let url = call_url(url.context("it has no REST address")?, "verify");
    let answer = context.client.ask("POST", &url, None, TIMEOUTS.deadline).await?;
    ensure!(answer.code == 200, "it has answered {}", answer.code);
    Ok(())
}

async fn append(context: &JobContext, event: &AuditEvent, outcome: String) -> anyhow::Result<()> {
    let (paths, event) = (context.settings.paths.clone(), AuditEvent { outcome, ..event.clone() });
    run_blocking(move || audit::append(&paths, &event).map_err(std::io::Error::other)).await?;
    evidence::save_audit_position(context).await;
    Ok(())
}

/// Copies the WAL that the leader or the archive lacks into the quarantine, because the catch-up removes all.
async fn keep_own_wal(
    context: &JobContext,
    leader: &NodeName,
    stopped: Stopped,
    fork: Lsn,
) -> anyhow::Result<()> {
    rewind::make_room(context, fork).await?;
    let content = evidence::content(context, leader, &context.settings.paths, None).await?;
    let is_shared = content.end.is_some() && content.unreplicated_wal() == Some(UnreplicatedWal::Nothing);
    let unarchived = archive::archive_before_repair(context).await?;
    if is_shared && unarchived.is_empty() {
        return Ok(());
    }
    let (stopped, saved_wal) = rewind::save_wal(context, stopped, fork).await?;
    if !is_shared {
        rewind::snapshot(context, &stopped, &saved_wal).await?;
    }
    rewind::keep_unarchived(context, &saved_wal, unarchived).await
}

/// Returns the position before which an equal LSN proves an equal page. Zero if there is none. `fork` is where this
/// server has left the history of the leader. Blocking.
pub(crate) fn trusted_before(
    paths: &Paths,
    control: &ControlFile,
    mark: Option<&UnfinishedMark>,
    fork: Lsn,
) -> std::io::Result<Lsn> {
    // Without checksums, a page that a crash has torn looks valid.
    let is_clean = matches!(control.state, DbState::ShutDown | DbState::ShutDownInRecovery) && mark.is_none();
    if !control.checksums && !is_clean {
        return Ok(Lsn(0));
    }
    if let Some(mark) = mark {
        // After an interrupted rewind, nothing is known about the files.
        return Ok(mark.trusted_before.map(Lsn).filter(|position| *position < fork).unwrap_or_default());
    }
    // A hint bit of a lost commit changes the LSN only if it is the first change since a checkpoint.
    let are_hints_logged =
        control.allows_rewind() && hint_bits::unlogged_until(paths, control)? < Some(control.redo);
    let is_recovered = !paths.data_dir.join("backup_label").try_exists()?;
    let is_common = control.checkpoint < fork && !lost_hints::are_possible(control, fork);
    Ok(if are_hints_logged && is_recovered && is_common { control.redo } else { Lsn(0) })
}

/// Reads `--max-rate` of `pg_basebackup`, in bytes per second. Its default unit is kB.
fn max_rate(options: &[String]) -> Option<u64> {
    let text = options.iter().find_map(|option| option.strip_prefix("--max-rate="))?.trim();
    let (number, unit) = match text.strip_suffix('M') {
        Some(number) => (number, 1024.0 * 1024.0),
        None => (text.trim_end_matches('k'), 1024.0),
    };
    Some((number.trim().parse::<f64>().ok()? * unit) as u64).filter(|rate| *rate > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_has_the_units_of_pg_basebackup() {
        let rates = ["100M", "1.5M", "64k", "32", "0"].map(|rate| max_rate(&[format!("--max-rate={rate}")]));
        assert_eq!(rates, [Some(100 << 20), Some(3 << 19), Some(64 << 10), Some(32 << 10), None]);
    }
}
