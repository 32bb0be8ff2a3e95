//! Promotes the local server.

use std::time::Duration;

use anyhow::{Context as _, bail};
use matriarch_data_dir::wal_space;
use matriarch_dcs::{Epoch, Timeline};
use matriarch_member::restores;
use matriarch_os::operator_command;
use matriarch_postgres::promote::Promotion;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::recycled_wal::RecycledWal;
use matriarch_postgres::{Postmaster, conf, progress, promote, run_blocking, start_stop};

use crate::instance::damaged_wal;
use crate::jobs::start_stop::{complete_first_segments, prove_lease_and_arm_fencer};
use crate::jobs::{JobContext, JobEffect, archive, skip_restore_command};

/// Time limit for a promotion. All received WAL must be replayed first.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(600);

/// Promotes the standby while this node holds the leader lease, and writes the configuration of a
/// primary.
pub async fn promote(context: &JobContext, epoch: Epoch, above: Timeline) -> anyhow::Result<JobEffect> {
    let settings = &context.settings;
    let (Some(postmaster), Some(session)) = (&context.postmaster, &context.session) else {
        bail!("Postgres does not answer");
    };
    operator_command::pre_promote(
        settings.postgres.commands.pre_promote.as_deref(),
        settings.postgres.pg_ctl_timeout,
    )
    .await?;
    if context.has_promotion_failed {
        archive::reject_damaged_wal(context, postmaster).await?;
    }
    if settings.holds_writes {
        keep_clients_out(context, postmaster).await.context("keeping clients out")?;
    }
    let skipped = skip_restore_command::skip_if_unneeded(context, above).await;
    prove_lease_and_arm_fencer(context, epoch).await?;
    let status = match session.status().await {
        Ok(status) => status,
        // The monitoring session has a short timeout. Ask again, so that one late answer does not
        // cancel the promotion.
        Err(_) => {
            PostgresSession::open(&settings.local(), SessionTimeouts::default()).await?.status().await?
        }
    };
    let _recycled = RecycledWal::keep_open(settings.paths.wal(), status.position());
    if let Some(timeline) = context.unchecked_timeline.map(|known| known.max(status.timeline))
        && let Some(damage) = damaged_wal::find(&settings.paths, session, &status, timeline).await
    {
        return Err(damage.into());
    }
    let begun = Promotion { from: status.timeline, at: status.standby.replayed..=status.position() };
    let paths = settings.paths.clone();
    run_blocking(move || {
        wal_space::release_reserve(&paths, wal_space::RESERVE);
        complete_first_segments(&paths, status.standby.control_timeline)?;
        if let Err(error) = archive::skip_abandoned_segments(&paths) {
            tracing::warn!("unfinished WAL of earlier timelines may block the archive: {error}");
        }
        promote::reserve_timelines(&paths, status.timeline, above)
    })
    .await
    .context("preparing pg_wal for the promotion")?;
    // The promotion does not wait for this file. Without it, a rewind may need an operator.
    let paths = settings.paths.clone();
    drop(tokio::task::spawn_blocking(move || {
        begun.save(&paths).inspect_err(|error| tracing::warn!("the promotion could not be noted: {error}"))
    }));
    let still_leader = || context.lease.leads_in(epoch);
    let promotion = promote::promote(&settings.paths, postmaster, session, PROMOTION_TIMEOUT, still_leader);
    let promoted = skip_restore_command::run_promotion(skipped, context, promotion).await;
    // Clients and health checks must not wait for the disk.
    if promoted.is_ok() && !context.untested {
        context.pgbouncers.note_writable(postmaster);
    }
    context.refresh.notify_one();
    let paths = settings.paths.clone();
    run_blocking(move || promote::release_timelines(&paths))
        .await
        .context("removing the marks of used timelines")?;
    promoted?;
    if conf::write_async(&settings.paths, &settings.primary_conf()).await?.needs_reload() {
        start_stop::reload(postmaster)?;
    }
    if context
        .view
        .upgrade
        .as_ref()
        .is_some_and(|upgrade| upgrade.undone.is_some() && status.timeline < upgrade.timeline)
    {
        restores::disable_subscriptions(session).await.unwrap_or_else(|error| tracing::error!("{error:#}"));
    }
    Ok(JobEffect::Promoted)
}

/// Gives a standby the access rules of a primary that holds writes, and ends the sessions of its clients. They could
/// ask for `READ WRITE` after the promotion.
async fn keep_clients_out(context: &JobContext, postmaster: &Postmaster) -> anyhow::Result<()> {
    let (paths, conf) = (context.settings.paths.clone(), context.settings.primary_conf());
    run_blocking(move || conf::write_hba(&paths, &conf)).await?;
    start_stop::reload(postmaster)?;
    // The postmaster has read the new rules before it accepts this session.
    let session = PostgresSession::open(&context.settings.local(), SessionTimeouts::default()).await?;
    let paths = context.settings.paths.clone();
    let processes = run_blocking(move || progress::possible_clients(&paths)).await?;
    let others = "SELECT pid FROM pg_catalog.pg_stat_activity WHERE backend_type <> 'client backend' OR usename = session_user";
    let others: Vec<String> = session.simple(others).await?.into_iter().flatten().flatten().collect();
    for pid in processes.into_iter().filter(|pid| !others.contains(&pid.to_string())) {
        postmaster.terminate_child(pid);
    }
    Ok(())
}
