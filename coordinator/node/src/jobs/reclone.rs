//! Replaces the data directory of a member: with a new copy that was made beside it, or with an
//! entry of the quarantine.

use std::time::Duration;

use anyhow::Context as _;
use matriarch_api::audit::AuditEvent;
use matriarch_config::{NodeName, ReplicaMethod};
use matriarch_core::RemovalReason;
use matriarch_core::data_dir::VerifiedCopy;
use matriarch_data_dir as data_dir;
use matriarch_data_dir::{LockAttempt, PendingCopy, restore};
use matriarch_dcs::{Initialize, Lsn, SystemId};
use matriarch_member::evidence;
use matriarch_member::removal::{address, folder, verify_leader, wait_for_cluster_lock, with_cluster_lock};
use matriarch_postgres::clone::CloneOptions;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::replication::TimelineHistory;
use matriarch_postgres::unfinished::UnfinishedWork;
use matriarch_postgres::{
    CompleteDataDir, Paths, clone as tool, conf, controldata, replication, run_blocking,
};

use crate::jobs::initdb_clone::{clone, permit_request, retire};
use crate::jobs::start_stop::kill;
use crate::jobs::{JobContext, JobEffect, archive, rewind};

/// Time to wait for the cluster-wide lock. It is long, because otherwise the finished copy would be
/// lost.
const CLONE_LOCK_TIMEOUT: Duration = Duration::from_secs(3600);

/// Clones a member beside the data directory, verifies the copy, and exchanges the two if the
/// safety checks pass.
pub async fn reclone(
    context: &JobContext,
    removal_reason: RemovalReason,
    leader: &NodeName,
    from: &NodeName,
    basebackup_only: bool,
) -> anyhow::Result<JobEffect> {
    let Initialize::Done(system_id) = context.view.initialize else {
        anyhow::bail!("the store does not say which cluster this is (initialize)");
    };
    if matches!(removal_reason, RemovalReason::FailedCatchUp | RemovalReason::LastCopy) {
        context.pages.borrow().check_undisputed()?;
    }
    let settings = &context.settings;
    let paths = settings.paths.clone();
    discard_unused_copies(context).await;
    // Run the safety checks before the copy, which can take hours. They run again before the
    // exchange.
    let space = evidence::space_for_copy(context, leader).await;
    let mut request = permit_request(context, removal_reason, Some(verify_leader(context, leader).await?))?;
    evidence::complete(context, &mut request, leader, space).await;
    let options = settings.postgres.cloning.basebackup.clone();
    let has_custom_method = !basebackup_only
        && settings
            .postgres
            .cloning
            .create_replica_methods
            .iter()
            .any(|method| *method != ReplicaMethod::Basebackup);
    let obstacle = run_blocking(move || {
        data_dir::check_without_stopping(&paths, &request).map_err(std::io::Error::other)?;
        match has_custom_method {
            true => {
                Ok(Some("create_replica_methods names commands that write directly to the data directory"))
            }
            false => data_dir::cannot_be_exchanged(&paths, &options),
        }
    });
    if let Some(why) = obstacle.await? {
        tracing::info!("the data directory is moved aside before a copy is made, not after: {why}");
        // A damaged directory has no position.
        let minimum = minimum_position(context, leader).await.ok();
        retire(context, removal_reason, Some(leader)).await?;
        if let Some(Lsn(minimum)) = minimum {
            let paths = settings.paths.clone();
            run_blocking(move || Ok(data_dir::mark_as_replaced(&paths, Some(minimum), false))).await??;
        }
        return clone(context, from, basebackup_only).await;
    }
    let exchanged = copy_and_exchange(context, removal_reason, (leader, from), system_id).await;
    if exchanged.is_err() {
        discard_unused_copies(context).await;
    }
    exchanged
}

/// Removes the copies of attempts that failed or were cancelled. The next copy needs their disk space.
async fn discard_unused_copies(context: &JobContext) {
    let (paths, quarantine) =
        (context.settings.paths.clone(), context.settings.node.matriarch.quarantine_dir.clone());
    let discarded = run_blocking(move || {
        data_dir::end_earlier_attempts(&paths, &quarantine).map_err(std::io::Error::other)
    });
    if let Err(error) = discarded.await {
        tracing::warn!("an unused copy of the data directory may be left in the quarantine: {error}");
    }
}

async fn copy_and_exchange(
    context: &JobContext,
    removal_reason: RemovalReason,
    (leader, from): (&NodeName, &NodeName),
    system_id: SystemId,
) -> anyhow::Result<JobEffect> {
    let (new_copy, complete) = copy(context, removal_reason, from, system_id).await?;
    data_dir::reached("cloned");
    // Wait long for the lock, because the copy took long.
    let cluster_lock =
        wait_for_cluster_lock(context, "exchanging a data directory for a new copy", CLONE_LOCK_TIMEOUT)
            .await?;
    with_cluster_lock(
        context,
        Some(&cluster_lock),
        exchange(context, removal_reason, leader, (new_copy, complete), &cluster_lock),
    )
    .await
}

/// Creates and verifies the copy.
async fn copy(
    context: &JobContext,
    removal_reason: RemovalReason,
    from: &NodeName,
    system_id: SystemId,
) -> anyhow::Result<(PendingCopy, CompleteDataDir)> {
    let settings = &context.settings;
    let (host, port) = address(context, from)?;
    let (paths, quarantine) = (settings.paths.clone(), settings.node.matriarch.quarantine_dir.clone());
    let why = format!("{removal_reason:?}");
    let new_copy = run_blocking(move || {
        data_dir::prepare(&paths, &quarantine, removal_reason, &why).map_err(std::io::Error::other)
    })
    .await?;
    let options = CloneOptions {
        source: settings.source(&host, port),
        system_id: Some(system_id),
        options: settings.postgres.cloning.basebackup.clone(),
        version: settings.version,
    };
    let complete = tool::clone(&settings.paths, new_copy.path(), &options, &context.progress).await?;
    // Add all configuration files before any server can start on the copy.
    let copy_paths = Paths { data_dir: new_copy.path().to_owned(), ..settings.paths.clone() };
    run_blocking(move || conf::restore_copies(&copy_paths).map_err(std::io::Error::other)).await?;
    Ok((new_copy, complete))
}

/// Collects all evidence again, and exchanges the copy and the data directory.
async fn exchange(
    context: &JobContext,
    removal_reason: RemovalReason,
    leader: &NodeName,
    (new_copy, complete): (PendingCopy, CompleteDataDir),
    cluster_lock: &LockAttempt,
) -> anyhow::Result<JobEffect> {
    let settings = &context.settings;
    let copy_control = controldata::read_from(&settings.paths, new_copy.path()).await?;
    kill(context).await?;
    archive::archive_before_replacement(context).await;
    // The archive can be slow, and all evidence must be fresh.
    let stopped = kill(context).await?;
    let history = leader_history(context, leader).await?;
    let minimum_lsn = minimum_position(context, leader).await?;
    let mut request = permit_request(context, removal_reason, Some(verify_leader(context, leader).await?))?;
    request.cluster_lock = Some(cluster_lock.clone());
    evidence::complete(context, &mut request, leader, Some(evidence::space_without_copy(context))).await;
    request.copy = Some(VerifiedCopy {
        system_id: copy_control.system_id,
        timeline: copy_control.timeline,
        leaders: history.switches.iter().map(|switch| switch.timeline).chain([history.timeline]).collect(),
        is_near: data_dir::same_file_system(new_copy.path(), &settings.paths.data_dir),
    });
    let paths = settings.paths.clone();
    let event = evidence::audit_event(context, data_dir::audit::EXCHANGE, removal_reason);
    let exchanged = run_blocking(move || {
        let copy = (new_copy, complete, minimum_lsn);
        data_dir::audit::exchange(&paths, stopped, request, copy, &event).map_err(std::io::Error::other)
    })
    .await;
    evidence::save_audit_position(context).await;
    let entry = exchanged?;
    tracing::warn!(
        "a new copy has replaced the data directory; the old one is kept intact in {}",
        entry.display()
    );
    Ok(JobEffect::DataReplaced)
}

/// Returns the last WAL position of the old directory that the leader's history contains. The new
/// server votes only after it has passed this position.
pub(super) async fn minimum_position(context: &JobContext, leader: &NodeName) -> anyhow::Result<Lsn> {
    let paths = &context.settings.paths;
    let control = controldata::read_or_infer(paths).await.context("reading the old control file")?;
    let fork = rewind::divergence_point(context, leader, control.timeline).await?;
    let marked =
        UnfinishedWork::Rewind.read(paths)?.and_then(|mark| mark.minimum_lsn).map(Lsn).unwrap_or_default();
    Ok(control.min_recovery.max(control.checkpoint).max(marked).min(fork))
}

/// Returns the leader's timeline and its history.
pub(super) async fn leader_history(
    context: &JobContext,
    leader: &NodeName,
) -> anyhow::Result<TimelineHistory> {
    let (host, port) = address(context, leader)?;
    let session =
        PostgresSession::open(&context.settings.remote(&host, port), SessionTimeouts::default()).await?;
    Ok(replication::timeline_history(&session).await?)
}

/// Time to wait for the cluster-wide lock.
const RESTORE_LOCK_TIMEOUT: Duration = Duration::from_secs(30);

/// Checks whether the restore would be allowed, if Postgres were stopped.
pub async fn check_restore(context: &JobContext, leader: &NodeName, entry: &str) -> anyhow::Result<()> {
    let leadership = verify_leader(context, leader).await?;
    let (entry, cluster) = (folder(context, entry)?, leadership.cluster);
    let mut request = permit_request(context, RemovalReason::Reinitialize, Some(leadership))?;
    evidence::complete(context, &mut request, leader, Some(evidence::space_without_copy(context))).await;
    let paths = context.settings.paths.clone();
    let checked = run_blocking(move || {
        restore::check(&paths, &entry, cluster)
            .and_then(|()| data_dir::check_without_stopping(&paths, &request))
            .map_err(std::io::Error::other)
    });
    Ok(checked.await?)
}

/// Exchanges the data directory and an entry, if the safety checks pass. After that, the node
/// compares the restored data with the leader, as after any start.
pub async fn restore(
    context: &JobContext,
    removal_reason: RemovalReason,
    leader: &NodeName,
    entry: &str,
) -> anyhow::Result<JobEffect> {
    let cluster_lock =
        wait_for_cluster_lock(context, "putting back what the quarantine holds", RESTORE_LOCK_TIMEOUT)
            .await?;
    let work = async {
        let folder = folder(context, entry)?;
        let stopped = kill(context).await?;
        let minimum_lsn = minimum_position(context, leader).await?;
        let mut request =
            permit_request(context, removal_reason, Some(verify_leader(context, leader).await?))?;
        request.cluster_lock = Some(cluster_lock.clone());
        evidence::complete(context, &mut request, leader, Some(evidence::space_without_copy(context))).await;
        let event = evidence::audit_event(context, data_dir::audit::RESTORE, removal_reason);
        let event = AuditEvent { why: format!("{} takes its place", folder.display()), ..event };
        let paths = context.settings.paths.clone();
        let restored = run_blocking(move || {
            data_dir::audit::restore(&paths, stopped, request, (&folder, minimum_lsn), &event)
                .map_err(std::io::Error::other)
        });
        let restored = restored.await;
        evidence::save_audit_position(context).await;
        Ok(restored?)
    };
    let aside = with_cluster_lock(context, Some(&cluster_lock), work).await?;
    tracing::warn!(
        "{entry} was put back from the quarantine; the directory it replaced is kept intact in {}",
        aside.display()
    );
    Ok(JobEffect::DataReplaced)
}
