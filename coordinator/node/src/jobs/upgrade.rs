//! The parts of a major upgrade for which Postgres is stopped. `crate::upgrade` has the others.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_core::StopMode;
use matriarch_data_dir::{approvals, reached, upgrade as workspace};
use matriarch_dcs::{MajorUpgrade, Moment, Upgrade};
use matriarch_member::archive_commands;
use matriarch_member::settings::{Settings, programs};
use matriarch_postgres::controldata::{ControlFile, DbState};
use matriarch_postgres::upgrade::bundle::{
    RelationFiles, {self},
};
use matriarch_postgres::upgrade::carried::{
    CarriedState, {self},
};
use matriarch_postgres::upgrade::private_server::{
    PrivateAccess, PrivateServer, {self},
};
use matriarch_postgres::upgrade::{
    ClusterTemplate, inspection, {self},
};
use matriarch_postgres::{Paths, PostgresSession, controldata, run_blocking, slots};

use crate::jobs::{JobContext, JobEffect, start_stop};

/// `pg_upgrade` may take this long, and five times as long as in the rehearsal.
const MIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the paths of a data directory in `<data_dir>.upgrade`, with these programs.
pub fn paths_of(paths: &Paths, part: &str, bin_dir: Option<&Path>) -> Paths {
    let (bin_dir, bin_names) = (bin_dir.map(Path::to_owned), paths.bin_names.clone());
    Paths { bin_dir, bin_names, ..Paths::new(workspace::path(paths, part)) }
}

/// Ends the servers that an interrupted upgrade has left, and leaves a data directory that can start.
///
/// # Errors
/// If a process or a file resists.
pub async fn repair(paths: &Paths) -> anyhow::Result<()> {
    let root = workspace::path(paths, "");
    if !run_blocking(move || root.try_exists()).await? {
        return Ok(());
    }
    private_server::stop(paths).await?;
    for part in workspace::SCRATCH.into_iter().chain([workspace::NEW]) {
        private_server::stop(&paths_of(paths, part, None)).await?;
    }
    let paths = paths.clone();
    run_blocking(move || workspace::repair(&paths)).await.context("repairing an interrupted upgrade")
}

/// Deletes the files of the last upgrade, unless it is the `pending` one and they are not installed yet.
///
/// # Errors
/// If a process or a file resists.
pub async fn discard(paths: &Paths, pending: Option<u64>) -> anyhow::Result<()> {
    repair(paths).await?;
    let paths = paths.clone();
    run_blocking(move || workspace::discard(&paths, pending))
        .await
        .context("removing the files of an upgrade")
}

/// Creates `<data_dir>.upgrade` anew.
///
/// # Errors
/// With the cure, if this data directory cannot be upgraded in its place.
pub async fn begin(paths: &Paths, plan: &MajorUpgrade) -> anyhow::Result<()> {
    repair(paths).await?;
    let (paths, plan) = (paths.clone(), plan.clone());
    Ok(run_blocking(move || workspace::begin(&paths, &plan)).await?)
}

/// Returns what a data directory of the major version `to` must have in common with this server.
///
/// # Errors
/// If a query fails.
pub async fn read_template(
    settings: &Settings,
    session: &PostgresSession,
    to: u32,
) -> anyhow::Result<ClusterTemplate> {
    let configured = matriarch_config::MergedSettings::of(&settings.node, &settings.cluster, to).parameters;
    Ok(ClusterTemplate::read(session).await?.with_new_settings(&configured))
}

/// Stops the primary, and builds the new data directory and the bundle. The old data can start afterwards.
pub(super) async fn upgrade_primary(context: &JobContext) -> anyhow::Result<JobEffect> {
    let built = build(context, context.view.open_upgrade().context("the upgrade has ended")?).await;
    if built.is_err() {
        // The old server may need the disk space.
        discard(&context.settings.paths, None).await.unwrap_or_else(|error| tracing::error!("{error:#}"));
    }
    built.map(|()| JobEffect::Stopped)
}

async fn build(context: &JobContext, work: &Upgrade) -> anyhow::Result<()> {
    let (settings, plan) = (&context.settings, &work.plan);
    let (old, server) = (&settings.paths, settings.local());
    let new = paths_of(
        old,
        workspace::NEW,
        Some(&programs::find(settings, plan.to, plan.bin_dir.as_deref(), true).await?),
    );
    begin(old, plan).await?;
    let template =
        read_template(settings, &upgrade::connect(&server, &server.database).await?, plan.to).await?;
    template.initdb(&new, plan.to).await?;
    let access = PrivateAccess::new(&template.superuser)?;
    // Clients must not wait later for what is unwritten now.
    let directories = [new.data_dir.clone()];
    run_blocking(move || matriarch_postgres::files::sync_file_systems(&directories)).await?;
    reached("upgrade-prepared");
    let (control, state) = stop(context, plan).await?;
    reached("upgrade-stopped");

    let (began, data_dir) = (Moment::now(), old.data_dir.clone());
    let before = run_blocking(move || RelationFiles::list(&data_dir)).await?;
    let timeout = MIN_TIMEOUT + Duration::from_millis(work.pause_millis.unwrap_or_default()) * 5;
    upgrade::pg_upgrade((old, plan.from), &new, &access, timeout).await?;
    tracing::info!("pg_upgrade took {:.1} s", Moment::now().since(began).as_secs_f64());
    reached("upgrade-linked");
    repair(old).await?;
    upgrade::continue_history((old, &control), &new, plan).await?;
    let private = PrivateServer::start(&new, &access, &access.settings(plan.to)).await?;
    state.restore(old, &access.server).await?;
    private.stop().await?;
    let old = old.clone();
    run_blocking(move || {
        let _lock = workspace::lock();
        workspace::complete(&old)?;
        bundle::pack(&new.data_dir, &before, (&control).into(), &workspace::path(&old, workspace::BUNDLE))
    })
    .await?;
    reached("upgrade-packed");
    Ok(())
}

/// Pauses the clients and stops the primary. Returns its control file, and what `pg_upgrade` would lose.
async fn stop(context: &JobContext, plan: &MajorUpgrade) -> anyhow::Result<(ControlFile, CarriedState)> {
    let (settings, server) = (&context.settings, context.settings.local());
    start_stop::checkpoint(context).await?;
    let refusals = inspection::refusals(&server).await?;
    ensure!(refusals.is_empty(), "{}", refusals.join("; "));
    let configured: Vec<&str> = settings.cluster.slots.permanent.keys().map(String::as_str).collect();
    let state = CarriedState::read(&server, plan.to, &configured).await?;
    let session = upgrade::connect(&server, &server.database).await?;
    start_stop::checkpoint(context).await?;
    context.pgbouncers.pause(true, Some(&session)).await?;
    tracing::info!("stopping Postgres for the upgrade");
    let slots =
        carried::drain_slots(&session, context.postmaster.as_ref().context("Postgres has ended")?).await?;
    start_stop::shut_down(context, StopMode::Fast).await?;
    let control = controldata::read(&settings.paths).await?;
    ensure!(control.state == DbState::ShutDown, "Postgres did not stop cleanly");
    carried::check_drained(&settings.paths, &control, &slots).await?;
    let paths = settings.paths.clone();
    let unarchived = run_blocking(move || archive_commands::unarchived(&paths)).await?;
    if let (Some(file), Some(_)) = (unarchived.first(), &settings.postgres.backup) {
        anyhow::bail!(
            "{file} was not archived, and the old WAL is deleted after the upgrade: repair the archive"
        );
    }
    Ok((control, state))
}

/// Puts the new data directory in place. The main loop then changes to the new programs, and starts Postgres.
pub(super) async fn install(context: &JobContext) -> anyhow::Result<JobEffect> {
    let id = context.view.upgrade.as_ref().context("the store has no record of the upgrade")?.id;
    let (stopped, settings) = (start_stop::kill(context).await?, context.settings.clone());
    reached("upgrade-decided");
    let installed = run_blocking(move || {
        workspace::install(
            &settings.paths,
            &stopped,
            (id, settings.node.name.as_str()),
            &settings.postgres.parameters,
        )
    });
    if let Err(error) = installed.await {
        repair(&context.settings.paths).await?;
        return Err(error.into());
    }
    reached("upgrade-installed");
    Ok(JobEffect::DataReplaced)
}

/// Prepares the start of the standby that has stayed on the old version. Like a restore, an undo takes commits back, so
/// it obeys deletion protection, and drops the logical slots.
///
/// # Errors
/// If this member is protected and the undo has not begun, or a slot cannot be dropped.
pub(super) async fn prepare_undo(context: &JobContext, upgrade: &MajorUpgrade) -> anyhow::Result<()> {
    let (paths, setting) =
        (context.settings.paths.clone(), context.settings.postgres.matriarch.deletion_protection);
    ensure!(
        upgrade.undone.is_some() || !approvals::is_protected(&paths, setting),
        "deletion protection is on: two people switch it off for this member, with matriarchctl approvals ask and the \
         action unprotect"
    );
    for name in run_blocking(move || slots::drop_logical(&paths)).await? {
        tracing::warn!(
            "the logical slot {name} is dropped, because its consumer would skip the rows after an undo"
        );
    }
    Ok(())
}
