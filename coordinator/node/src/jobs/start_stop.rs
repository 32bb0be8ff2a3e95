//! Starts, stops and restarts the local server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_api::problem::Kind;
use matriarch_core::{StopMode, Upstream};
use matriarch_data_dir::wal_space;
use matriarch_dcs::{Epoch, Lsn, Timeline};
use matriarch_os::operator_command;
use matriarch_postgres::collation_libraries::CollationLibraries;
use matriarch_postgres::last_wal::WalFiles;
use matriarch_postgres::progress::{RecoveryProgress, ShutdownTimeout};
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::start_stop::{RunError, ShutdownMode, StartRole};
use matriarch_postgres::{
    Paths, Postmaster, Stopped, conf, conninfo, controldata, files, hba_lockout, parameters, process,
    progress, promote, run_blocking, start_check, start_stop, timeline_switch, waldump,
};

use crate::jobs::{JobContext, JobEffect, archive, before_handover, last_wal, point_in_time, wal_senders};

/// Time limit for killing all processes of the instance.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for the checkpoint before a stop. Clients continue to work, but the main loop waits.
/// The shutdown then writes its own checkpoint.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for an immediate shutdown. After that, all processes are killed.
const IMMEDIATE_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Time to wait for a standby to become consistent. It may need to stream WAL for that, and its
/// upstream can only be changed after this job has ended.
const CONSISTENCY_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a standby that follows `upstream`, or one without an upstream.
pub async fn start_standby(context: &JobContext, upstream: Option<&Upstream>) -> anyhow::Result<JobEffect> {
    let stopped = process::kill_all(&context.settings.paths, KILL_TIMEOUT).await?;
    start_standby_from(context, stopped, upstream, None, false).await
}

/// Starts a standby that ran until now. If `upstream` is `None`, it keeps that of its files: the
/// store may not list that server now, and the standby would receive no WAL.
pub async fn start_standby_again(
    context: &JobContext,
    stopped: Stopped,
    upstream: Option<&Upstream>,
    timeout: Option<Duration>,
) -> anyhow::Result<JobEffect> {
    start_standby_from(context, stopped, upstream, timeout, upstream.is_none()).await
}

pub(super) async fn start_standby_from(
    context: &JobContext,
    stopped: Stopped,
    upstream: Option<&Upstream>,
    timeout: Option<Duration>,
    keeps_upstream: bool,
) -> anyhow::Result<JobEffect> {
    let settings = &context.settings;
    // A standby accepts no writes, so no deadline is needed until the promotion.
    context.lease.flags.disarm();
    release_reserve(&settings.paths, wal_space::FOR_STANDBY).await?;
    start_stop::prepare_directories(&settings.paths).await?;
    let control = controldata::read(&settings.paths).await?;
    last_wal::erase_received(context, &control).await?;
    let stopped = save_own_wal(context, stopped, &control).await?;
    let ((own, reached), paths) = (local_wal_end(context, &control).await, settings.paths.clone());
    let (wal, minimum) = (WalFiles::new(&paths, &control, own), control.minimum_replay_end().1);
    let foreign = run_blocking(move || {
        wal.fill_short_segments(minimum)?;
        let foreign = promote::remove_foreign_histories(&paths, own, reached)?;
        complete_first_segments(&paths, own)?;
        Ok(foreign)
    });
    let foreign = foreign.await?;
    if !foreign.is_empty() {
        tracing::info!(
            "timelines {foreign:?} left {own} before {reached}, where this server is: their histories are fetched again if needed"
        );
    }
    let conf = write_standby_conf(context, upstream, &control, (own, reached), keeps_upstream).await?;
    let wait = timeout.unwrap_or(settings.postgres.pg_ctl_timeout).min(CONSISTENCY_TIMEOUT);
    start(context, stopped, (StartRole::Standby, upstream), &conf, None, wait, false).await
}

/// Copies the last WAL of a former primary into the quarantine, before it first follows another cluster. If that one
/// has a timeline with the same number, the WAL receiver overwrites the last segment (seen with PostgreSQL 18.6).
async fn save_own_wal(
    context: &JobContext,
    stopped: Stopped,
    control: &controldata::ControlFile,
) -> anyhow::Result<Stopped> {
    let paths = &context.settings.paths;
    if context.settings.cluster.standby_cluster.is_none() {
        return Ok(stopped);
    }
    let label = paths.data_dir.join("backup_label");
    let from = match control.state {
        _ if run_blocking(move || label.try_exists()).await? => return Ok(stopped),
        controldata::DbState::ShutDown => control.checkpoint,
        controldata::DbState::InProduction => waldump::replay_end(paths, control).await,
        _ => return Ok(stopped),
    };
    Ok(super::rewind::save_wal(context, stopped, from).await?.0)
}

/// Lets Postgres find all WAL that this standby has confirmed, also after it has learned of a later timeline.
/// `replayed` is the timeline in the control file.
pub(super) fn complete_first_segments(paths: &Paths, replayed: Timeline) -> std::io::Result<()> {
    for name in timeline_switch::complete_first_segments(&paths.wal(), replayed)? {
        tracing::info!(
            "completed the WAL segment {name} up to the timeline switch, from the timeline before it"
        );
    }
    Ok(())
}

/// Returns the timeline of a stopped server, and how far it replays that timeline. If Postgres knows a newer
/// timeline at its start, it replays its own WAL past the switch without an error. So the WAL itself is read
/// if the cluster has left this timeline.
async fn local_wal_end(context: &JobContext, control: &controldata::ControlFile) -> (Timeline, Lsn) {
    let (paths, (own, minimum)) = (&context.settings.paths, control.minimum_replay_end());
    let is_left = context.view.history.iter().flatten().any(|row| row.timeline == own)
        || waldump::newer_history(&paths.wal(), own);
    // The WAL of a primary that was stopped cleanly ends with its checkpoint.
    let must_read_wal = is_left && control.state != controldata::DbState::ShutDown;
    (own, if must_read_wal { waldump::replay_end(paths, control).await } else { minimum })
}

/// Writes the configuration of a standby that follows `upstream`, and its password file. Returns the
/// configuration.
async fn write_standby_conf(
    context: &JobContext,
    upstream: Option<&Upstream>,
    control: &controldata::ControlFile,
    wal_end: (Timeline, Lsn),
    keeps_upstream: bool,
) -> anyhow::Result<conf::Conf> {
    let settings = &context.settings;
    if let Some(upstream) = upstream {
        let logins = settings.logins(upstream);
        let file = settings.paths.pgpass.clone();
        run_blocking(move || conninfo::write_pgpass(&file, &logins.iter().collect::<Vec<_>>())).await?;
    }
    let mut conf = archive::standby_conf(settings, upstream, &control.limits).await;
    if point_in_time::awaits_promotion(&settings.paths, upstream.is_some()).await? {
        // The newest timeline in the archive belongs to the data that were replaced.
        let recovery = conf.recovery.get_or_insert_default();
        recovery.insert("restore_command".to_owned(), String::new());
    }
    let follows = upstream.is_some_and(|upstream| upstream.member.is_some());
    archive::hide_foreign_timeline(context, &mut conf, follows, wal_end).await?;
    archive::skip_segments_of_copy(context).await?;
    if let Some(upgrade) = &context.view.upgrade
        && wal_end.0 < upgrade.timeline
        && !follows
    {
        // Only an undo starts these data. The newest timeline in the archive is of the new major version.
        let recovery = conf.recovery.get_or_insert_default();
        recovery.insert("recovery_target_timeline".to_owned(), "current".to_owned());
        super::upgrade::prepare_undo(context, upgrade).await?;
    }
    conf.keeps_upstream = keeps_upstream;
    conf::write_async(&settings.paths, &conf).await?;
    Ok(conf)
}

/// Starts the server. If it ends because of new settings, starts it with the settings of its last
/// successful start.
async fn start(
    context: &JobContext,
    stopped: Stopped,
    role: (StartRole, Option<&Upstream>),
    conf: &conf::Conf,
    epoch: Option<Epoch>,
    wait: Duration,
    closed: bool,
) -> anyhow::Result<JobEffect> {
    context.problems.clear(Kind::StartWithSettings);
    let error = match start_with(context, stopped, role, conf, epoch, wait, closed).await {
        Err(error) if matches!(error.downcast_ref(), Some(RunError::Ended { .. })) => error,
        started => return started,
    };
    let (paths, present) = (context.settings.paths.clone(), conf.clone());
    let Some(former) = run_blocking(move || Ok(conf::last_working(&paths, &present))).await? else {
        return Err(error);
    };
    let stopped = process::kill_all(&context.settings.paths, KILL_TIMEOUT).await?;
    conf::write_async(&context.settings.paths, &former).await?;
    match start_with(context, stopped, role, &former, epoch, wait, closed).await {
        Ok(effect) => {
            tracing::error!(
                "Postgres does not start with its current settings and runs with those of its last start: correct \
                 them with matriarchctl edit-config. {error:#}"
            );
            let way_out = "correct them in this node's file or with matriarchctl edit-config; this message clears at the next restart of this member";
            context.problems.note(Kind::StartWithSettings, Some(format!("{error:#}")), way_out);
            Ok(effect)
        }
        // The new settings were not the cause.
        Err(_) => Err(error),
    }
}

/// Starts the server and waits until it accepts connections. If recovery takes longer, the main
/// loop watches the server. It is not started if the lease of `epoch` has expired. If `closed`,
/// clients cannot connect.
async fn start_with(
    context: &JobContext,
    stopped: Stopped,
    (role, upstream): (StartRole, Option<&Upstream>),
    conf: &conf::Conf,
    epoch: Option<Epoch>,
    wait: Duration,
    closed: bool,
) -> anyhow::Result<JobEffect> {
    let settings = &context.settings;
    let mut command_line = conf::command_line(&conf.parameters);
    if closed {
        let file = hba_lockout::write(&settings.paths, conf, &settings.always_allowed_roles()).await?;
        command_line.insert("hba_file".to_owned(), file.display().to_string());
    }
    let still_leader = || epoch.is_none_or(|epoch| context.lease.leads_in(epoch));
    let data_dir = settings.paths.data_dir.clone();
    let recovery = run_blocking(move || Ok(RecoveryProgress::begin(&data_dir))).await?;
    let postmaster =
        Arc::new(start_stop::start(&settings.paths, stopped, role, &command_line, still_leader).await?);
    context.lease.flags.set_postmaster(&postmaster);
    if !still_leader() {
        // The lease expired during the start, and the server may have started after the kill.
        process::kill_all(&settings.paths, KILL_TIMEOUT).await?;
        return Err(RunError::TooLate.into());
    }
    let note_libraries = async {
        if let Some(libraries) = CollationLibraries::installed(&settings.paths).await
            && let Err(error) = libraries.save(&settings.paths).await
        {
            tracing::warn!("the versions of glibc and ICU were not saved: {error}");
        }
    };
    match tokio::join!(start_stop::wait_ready(&settings.paths, &postmaster, wait), note_libraries).0 {
        Ok(()) => {
            if role == StartRole::Primary && !closed && !context.untested {
                context.pgbouncers.note_writable(&postmaster);
            }
            let paths = settings.paths.clone();
            let rate = run_blocking(move || {
                conf::save_copies(&paths).map_err(std::io::Error::other)?;
                Ok(recovery.end(&paths.data_dir).filter(|_| role == StartRole::Primary))
            });
            if let Some(rate) = rate.await? {
                postmaster.note_recovery(rate);
            }
            Ok(JobEffect::Started(postmaster, upstream.cloned()))
        }
        Err(RunError::NotReady { .. }) => Ok(JobEffect::Starting(postmaster, upstream.cloned())),
        Err(error) => Err(error.into()),
    }
}

/// Starts a stopped primary while this node holds the leader lease.
pub async fn start_primary(context: &JobContext, epoch: Epoch, closed: bool) -> anyhow::Result<JobEffect> {
    let stopped = process::kill_all(&context.settings.paths, KILL_TIMEOUT).await?;
    context.pgbouncers.wait_for_crash_pause().await;
    start_primary_from(context, stopped, epoch, None, closed).await
}

async fn start_primary_from(
    context: &JobContext,
    stopped: Stopped,
    epoch: Epoch,
    timeout: Option<Duration>,
    closed: bool,
) -> anyhow::Result<JobEffect> {
    let settings = &context.settings;
    if let Some(change) = changed_collation_libraries(&settings.paths).await {
        tracing::warn!("{change}, so it starts as a standby, and takes writes only if its indexes fit");
        return start_standby_from(context, stopped, None, timeout, false).await;
    }
    prove_lease_and_arm_fencer(context, epoch).await?;
    let mut conf = settings.primary_conf();
    // Not the last list of standbys: the sync record may have changed since.
    conf.parameters.append(&mut conf.kept);
    conf::write_async(&settings.paths, &conf).await?;
    // After a crash, recovery runs first. Meanwhile the main loop decides if that takes too long.
    let wait = settings.postgres.pg_ctl_timeout.max(settings.cluster.failover.primary_start_timeout);
    let wait = timeout.unwrap_or(wait);
    let started =
        start(context, stopped, (StartRole::Primary, None), &conf, Some(epoch), wait, closed).await?;
    // The checkpointer has gone to sleep during the start, and ignores `archive_timeout` until something wakes it
    // (chaos/findings/archive-timeout-after-a-start.sh).
    if let Ok(process::FoundProcesses::Running(postmaster)) = process::find(&settings.paths) {
        // It fails only if the postmaster has ended, and the main loop notices that.
        let _ = postmaster.signal(rustix::process::Signal::HUP);
    }
    Ok(started)
}

/// Frees up to `wanted` bytes of the reserve, if the volume of `pg_wal` is full.
pub(super) async fn release_reserve(paths: &Paths, wanted: u64) -> std::io::Result<()> {
    let paths = paths.clone();
    run_blocking(move || {
        wal_space::release_reserve(&paths, wanted);
        Ok(())
    })
    .await
}

async fn changed_collation_libraries(paths: &Paths) -> Option<String> {
    CollationLibraries::installed(paths).await?.change(paths).await
}

/// Proves that this node holds the leader lease, and arms the fencer with its deadline. A server
/// may accept writes only after both.
pub(super) async fn prove_lease_and_arm_fencer(context: &JobContext, epoch: Epoch) -> anyhow::Result<()> {
    let proven = context.lease.prove().await?;
    ensure!(proven == epoch, "the lease is from a different epoch than the one this was decided in");
    if let Some(postmaster) = &context.postmaster {
        context.lease.flags.set_postmaster(postmaster);
    }
    context.lease.flags.arm_confirmed(&context.settings.paths).await?;
    // The fencer may have told a standby that Postgres has ended. That is not true any more.
    context.lease.revoke_fencer_answers().await?;
    ensure!(context.lease.leads_in(epoch), "the lease was lost before the fencer was armed");
    Ok(())
}

/// Starts a restored backup while this node holds the leader lease. `overrides` replace other settings.
/// Returns as soon as the process exists.
pub(super) async fn start_restored(
    context: &JobContext,
    conf: &conf::Conf,
    overrides: impl IntoIterator<Item = (String, String)>,
    epoch: Epoch,
) -> anyhow::Result<Arc<Postmaster>> {
    let settings = &context.settings;
    let stopped = process::kill_all(&settings.paths, KILL_TIMEOUT).await?;
    prove_lease_and_arm_fencer(context, epoch).await?;
    conf::write_async(&settings.paths, conf).await?;
    let mut command_line = conf::command_line(&conf.parameters);
    command_line.extend(overrides);
    let still_leader = || context.lease.leads_in(epoch);
    let postmaster = Arc::new(
        start_stop::start(&settings.paths, stopped, StartRole::Restored, &command_line, still_leader).await?,
    );
    context.lease.flags.set_postmaster(&postmaster);
    Ok(postmaster)
}

/// Stops the restored server after its recovery.
pub(super) async fn stop_restored(context: &JobContext, postmaster: &Postmaster) -> anyhow::Result<()> {
    let shutdown =
        start_stop::stop(&context.settings.paths, postmaster, ShutdownMode::Fast, stop_timeout(context))
            .await?;
    shutdown.killed.map_or(Ok(()), |why| Err(anyhow::anyhow!("the restored server had to be killed: {why}")))
}

/// Stops the server. At the deadline, kills all processes of the instance.
pub async fn stop(context: &JobContext, mode: StopMode) -> anyhow::Result<JobEffect> {
    if mode == StopMode::Handover {
        before_handover::prepare(context).await;
    }
    shut_down(context, mode).await?;
    if context.settings.cluster.standby_cluster.is_some() {
        archive::archive_last_checkpoint(context).await;
    }
    Ok(JobEffect::Stopped)
}

pub async fn shut_down(context: &JobContext, mode: StopMode) -> anyhow::Result<Stopped> {
    let how = match mode {
        StopMode::Handover | StopMode::Fast => ShutdownMode::Fast,
        StopMode::Immediate => ShutdownMode::Immediate,
        StopMode::Drain => {
            if let Some(postmaster) = &context.postmaster {
                wal_senders::drain(context.session.as_deref(), postmaster).await;
            }
            return kill(context).await;
        }
    };
    shut_down_with(context, mode, how).await
}

/// Stops the leader's server before its data are replaced.
pub async fn shut_down_for_restore(context: &JobContext) -> anyhow::Result<Stopped> {
    shut_down_with(context, StopMode::Handover, ShutdownMode::ForRestore).await
}

async fn shut_down_with(context: &JobContext, mode: StopMode, how: ShutdownMode) -> anyhow::Result<Stopped> {
    let settings = &context.settings;
    let stopped = match &context.postmaster {
        None => process::kill_all(&settings.paths, KILL_TIMEOUT).await?,
        Some(postmaster) => {
            // This only makes the shutdown shorter. If it fails, the shutdown writes its own
            // checkpoint.
            if mode == StopMode::Handover
                && let Err(error) = checkpoint_within(context, CHECKPOINT_TIMEOUT).await
            {
                tracing::info!("no checkpoint before the stop: {error:#}");
            }
            let limit = settings.cluster.failover.primary_stop_timeout;
            let time_limit = match how {
                ShutdownMode::Immediate => ShutdownTimeout::Limit(IMMEDIATE_STOP_TIMEOUT),
                _ if !limit.is_zero() => ShutdownTimeout::Limit(limit),
                ShutdownMode::Fast
                    if mode == StopMode::Handover
                        && !before_handover::possible_successors(context).is_empty() =>
                {
                    ShutdownTimeout::Handover(settings.postgres.pg_ctl_timeout)
                }
                _ => ShutdownTimeout::Checkpoint(settings.postgres.pg_ctl_timeout),
            };
            if mode != StopMode::Immediate {
                operator_command::before_stop(
                    settings.postgres.commands.before_stop.as_deref(),
                    stop_timeout(context),
                )
                .await;
            }
            let session = context.session.as_deref().filter(|_| mode != StopMode::Immediate);
            let stuck = match session.filter(|_| mode == StopMode::Handover) {
                Some(session) => wal_senders::wait_for_readers(session, postmaster).await,
                None => BTreeMap::new(),
            };
            if mode == StopMode::Handover {
                context.pgbouncers.pause(context.refusable, session).await?;
            }
            let status = match session {
                Some(session) => session.status().await.ok(),
                None => None,
            };
            // The main loop hands the lease over while the last processes end.
            let announce = async {
                progress::wait_for_shutdown_checkpoint(&settings.paths).await;
                context.refresh.notify_one();
            };
            let shutdown = tokio::select! {
                shutdown = start_stop::stop(&settings.paths, postmaster, how, time_limit) => shutdown?,
                never = async {
                    tokio::join!(announce, wal_senders::end_remaining(stuck, status, postmaster));
                    std::future::pending().await
                } => never,
            };
            if let Some(why) = shutdown.killed {
                tracing::warn!("Postgres was killed, and will need crash recovery: {why}");
            }
            shutdown.proof
        }
    };
    context.lease.flags.disarm();
    Ok(stopped)
}

fn stop_timeout(context: &JobContext) -> Duration {
    let limit = context.settings.cluster.failover.primary_stop_timeout;
    if limit.is_zero() { context.settings.postgres.pg_ctl_timeout } else { limit }
}

/// Kills all remaining processes of the instance, and disarms the fencer. It may still have the deadline of the daemon
/// before, and would then kill a crash recovery or `pg_rewind`.
pub async fn kill(context: &JobContext) -> anyhow::Result<Stopped> {
    let stopped = process::kill_all(&context.settings.paths, KILL_TIMEOUT).await?;
    context.lease.flags.disarm();
    Ok(stopped)
}

/// Runs a checkpoint while the server is in use.
pub async fn checkpoint(context: &JobContext) -> anyhow::Result<JobEffect> {
    checkpoint_within(context, Duration::from_secs(3600)).await?;
    Ok(JobEffect::Unchanged)
}

/// Uses its own session, because the monitoring session must continue to check the server.
async fn checkpoint_within(context: &JobContext, limit: Duration) -> anyhow::Result<()> {
    let session = match PostgresSession::open(&context.settings.local(), SessionTimeouts::default()).await {
        Ok(session) => Arc::new(session),
        // A new session reads the system identifier, which fails if the control file is damaged.
        // The checkpoint repairs that file.
        Err(error) => context.session.clone().ok_or(error)?,
    };
    Ok(session.checkpoint(limit).await?)
}

/// Returns why the server would not start again after a restart with its current configuration, or
/// `None`.
pub async fn obstacle_to_restart(
    context: &JobContext,
    standby: Option<&Option<Upstream>>,
) -> anyhow::Result<Option<String>> {
    if context.postmaster.is_none() {
        return Ok(None);
    }
    let settings = &context.settings;
    let mismatch = match parameters::installed_version(&settings.paths).await {
        Ok(version) => parameters::version_mismatch(&settings.paths, version),
        Err(error) => Some(format!("{error:#}")),
    };
    if mismatch.is_some() {
        return Ok(mismatch);
    }
    if standby.is_none()
        && let Some(change) = changed_collation_libraries(&settings.paths).await
    {
        return Ok(Some(format!(
            "{change}, which may sort text differently: switch over first, or reboot this host"
        )));
    }
    let conf = match standby {
        Some(upstream) => {
            let limits = controldata::read(&settings.paths).await?.limits;
            let conf = archive::standby_conf(settings, upstream.as_ref(), &limits).await;
            conf::Conf { keeps_upstream: upstream.is_none(), ..conf }
        }
        None => settings.primary_conf(),
    };
    conf::write_async(&settings.paths, &conf).await?;
    let (line, session) = (conf::command_line(&conf.parameters), context.session.as_deref());
    if let Some(why) = start_check::obstacle(&settings.paths, &line, session, &settings.local()).await {
        return Ok(Some(why));
    }
    let (paths, wanted) = (settings.paths.clone(), conf.clone());
    let Some(former) = run_blocking(move || Ok(conf::last_working(&paths, &wanted))).await? else {
        return Ok(None);
    };
    Ok(start_check::trial(&settings.paths, &former, &conf).await.refusal)
}

/// Restarts the server in the same role. A leader keeps its lease. `timeout` limits only the start,
/// as with Patroni, so the whole restart may take longer.
pub async fn restart(
    context: &JobContext,
    standby: Option<&Option<Upstream>>,
    timeout: Option<Duration>,
    closed: bool,
) -> anyhow::Result<JobEffect> {
    let stopped = shut_down_with(context, StopMode::Handover, ShutdownMode::ForRestart).await?;
    match standby {
        Some(upstream) => {
            // The standby starts in any case, because it can serve reads.
            let created = create_missing_segment(context).await;
            let effect = start_standby_again(context, stopped, upstream.as_ref(), timeout).await?;
            created.context("the first WAL segment of the new timeline was not created").map(|()| effect)
        }
        None if context.settings.cluster.pause => {
            let conf = context.settings.primary_conf();
            conf::write_async(&context.settings.paths, &conf).await?;
            let wait = timeout.unwrap_or(context.settings.postgres.pg_ctl_timeout);
            start(context, stopped, (StartRole::Primary, None), &conf, None, wait, closed).await
        }
        None => {
            let held = context.lease.state.borrow().leading();
            let epoch = held.context("the lease was lost during the restart")?.epoch;
            start_primary_from(context, stopped, epoch, timeout, closed).await
        }
    }
}

/// Creates the WAL segment without which this stopped standby cannot go on to the next timeline, if any.
async fn create_missing_segment(context: &JobContext) -> anyhow::Result<()> {
    let Some(missing) = context.missing_segment else { return Ok(()) };
    let paths = context.settings.paths.clone();
    let (_, reached) = controldata::read(&paths).await?.minimum_replay_end();
    Ok(run_blocking(move || missing.create(&paths.wal(), files::mode_for(&paths.data_dir), reached)).await?)
}
