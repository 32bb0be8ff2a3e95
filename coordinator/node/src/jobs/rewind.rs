//! Repairs a data directory with crash recovery or `pg_rewind`. First it copies the WAL that could
//! be lost.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use matriarch_config::{NodeName, RewindPolicy, ToolArguments, VersionFeature};
use matriarch_core::RemovalReason;
use matriarch_data_dir as data_dir;
use matriarch_data_dir::recovery_wal::RecoveryWal;
use matriarch_data_dir::snapshot::{SnapshotError, SnapshotSource};
use matriarch_data_dir::{LockAttempt, WalBackup, snapshot, wal_space};
use matriarch_dcs::{Lsn, Timeline};
use matriarch_member::archive_commands::COMMAND_TIMEOUT;
use matriarch_member::removal::{address, verify_leader, wait_for_cluster_lock, with_cluster_lock};
use matriarch_member::{archive_commands, evidence};
use matriarch_os::program::{CommandError, Program, TimeLimit};
use matriarch_postgres::conninfo::write_pgpass;
use matriarch_postgres::controldata::{ControlError, ControlFile, DbState};
use matriarch_postgres::progress::{ClonePhase, CloneProgress};
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::unfinished::{UnfinishedMark, UnfinishedWork};
use matriarch_postgres::waldump::READ_TIMEOUT;
use matriarch_postgres::{
    ConnectTarget, Conninfo, Paths, Stopped, conf, controldata, data_files, files, hint_bits, lost_hints,
    query, replication, run_blocking, small_files, start_stop, waldump,
};
use tokio::sync::watch;

use crate::jobs::archive::command_for_wal_file;
use crate::jobs::initdb_clone::{RECOVERY_TIMEOUT, permit_request};
use crate::jobs::start_stop::{kill, release_reserve};
use crate::jobs::{JobContext, JobEffect, archive};

/// Time to wait while other members do the same repair.
pub(super) const LOCK_WAIT: Duration = Duration::from_secs(300);

/// Runs crash recovery on a stopped primary, after copying the WAL that the leader does not have.
pub async fn recover_crash(context: &JobContext) -> anyhow::Result<JobEffect> {
    let settings = &context.settings;
    let stopped = kill(context).await?;
    start_stop::prepare_directories(&settings.paths).await?;
    let control = controldata::read(&settings.paths).await?;
    // The leader has the WAL before the fork. A rewind that follows uses the same copy.
    let timeline = control.timeline.max(control.min_recovery_timeline);
    let source = match context.partner {
        Some(_) => NodeName::new(matriarch_core::PARTNER)?,
        None => context.view.leader.as_ref().context("there is no leader")?.name.clone(),
    };
    let fork = divergence_point(context, &source, timeline).await?;
    make_room(context, fork).await?;
    let (stopped, saved_wal) = save_wal(context, stopped, fork).await?;
    context.progress.send_replace(CloneProgress::begin(ClonePhase::Recovering));
    let snapshot = snapshot(context, &stopped, &saved_wal).await?;
    let stopped = lost_hints::clear(stopped, &control, fork).await?;
    // The configuration may be that of a standby, or outdated.
    conf::write_async(&settings.paths, &settings.primary_conf()).await?;
    archive::archive_before_repair(context).await?;
    run_crash_recovery(&settings.paths, &stopped, &saved_wal, RECOVERY_TIMEOUT).await?;
    for entry in snapshot.into_iter().chain([saved_wal.directory().to_owned()]) {
        let paths = settings.paths.clone();
        run_blocking(move || data_dir::snapshot::note_crash_recovery(&entry, &paths)).await?;
    }
    Ok(JobEffect::DataReplaced)
}

/// Runs `pg_rewind` with the leader as source, after copying the WAL that the leader does not have.
pub async fn rewind(context: &JobContext, from: &NodeName) -> anyhow::Result<JobEffect> {
    // Since PostgreSQL 15, `pg_rewind` reads every file of the source, even one of size 0. It would
    // fail at a socket or pipe and leave this directory half rewound.
    let record = context.view.members.get(from).filter(|_| context.settings.version >= 150_000);
    if let Some(file) = record.and_then(|record| record.data_dir.special_file.as_ref()) {
        anyhow::bail!(
            "pg_rewind cannot read {file}, a socket or named pipe in the data directory of {from}: reinitialize this node by name \
             (matriarchctl reinit), and put such files elsewhere (unix_socket_directories)"
        );
    }
    let cluster_lock = wait_for_cluster_lock(context, "a rewind", LOCK_WAIT).await?;
    with_cluster_lock(context, Some(&cluster_lock), rewind_with_lock(context, from, &cluster_lock)).await
}

async fn rewind_with_lock(
    context: &JobContext,
    from: &NodeName,
    cluster_lock: &LockAttempt,
) -> anyhow::Result<JobEffect> {
    let settings = &context.settings;
    data_dir::out_of_reach(&settings.paths, &settings.node.matriarch.quarantine_dir)?;
    start_stop::prepare_directories(&settings.paths).await?;
    let (host, port) = address(context, from)?;
    let stopped = kill(context).await?;
    check_permit(context, from, cluster_lock).await?;
    release_reserve(&settings.paths, wal_space::RESERVE).await?;
    let paths = settings.paths.clone();
    let (stopped, earlier_backup) = run_blocking(move || {
        data_dir::resume(&paths, &stopped)
            .map(|earlier_backup| (stopped, earlier_backup))
            .map_err(std::io::Error::other)
    })
    .await?;
    let control = controldata::read(&settings.paths).await?;
    let end = waldump::end_of_checkpoint(&settings.paths, &control).await.unwrap_or(control.checkpoint);
    let fork = divergence_point(context, from, control.timeline).await?.min(end);
    let (paths, present) = (settings.paths.clone(), control.clone());
    anyhow::ensure!(
        run_blocking(move || hint_bits::unlogged_until(&paths, &present)).await? < Some(fork),
        "wal_log_hints was off when the histories diverged, so pg_rewind could leave wrong rows: reinitialize this node by name \
         (matriarchctl reinit)"
    );
    make_room(context, fork).await?;
    let (stopped, saved_wal) = match earlier_backup {
        Some(earlier_backup) => {
            let kept = RecoveryWal::of(&settings.paths, &earlier_backup, control.wal_segment_size);
            run_blocking(move || kept.put_back(Lsn(0))).await?;
            fetch_truncated_segments(context, &settings.remote(&host, port), &control).await?;
            (stopped, earlier_backup)
        }
        None => save_wal(context, stopped, fork).await?,
    };
    snapshot(context, &stopped, &saved_wal).await?;
    let stopped = lost_hints::clear(stopped, &control, fork).await?;
    // `pg_rewind` reads `restore_command` from the local configuration. That of a primary has none,
    // and an interrupted attempt may have left the configuration of the source.
    let (conf, _) = settings.standby_conf(None, &BTreeMap::new());
    conf::write_async(&settings.paths, &conf).await?;
    let options = RewindOptions {
        source: settings.remote(&host, port),
        options: settings.postgres.repair.rewind.clone(),
        restore_command: archive_commands::setting(context, "restore_command").await,
        version: settings.version,
        fork,
        progress: context.progress.clone(),
    };
    keep_unarchived(context, &saved_wal, archive::archive_before_repair(context).await?).await?;
    run_pg_rewind(&settings.paths, &stopped, &saved_wal, &options).await?;
    write_wal_record(&options.source).await;
    // The last server here was a primary. The next start must be a standby, even without matriarch.
    let paths = settings.paths.clone();
    run_blocking(move || {
        files::write(&paths.standby_signal(), b"", files::mode_for(&paths.data_dir))?;
        small_files::complete_databases(&paths.data_dir)?;
        conf::restore_copies(&paths).map_err(std::io::Error::other)
    })
    .await?;
    Ok(JobEffect::DataReplaced)
}

/// Checks the proofs without which no data are overwritten in place.
pub(super) async fn check_permit(
    context: &JobContext,
    leader: &NodeName,
    cluster_lock: &LockAttempt,
) -> anyhow::Result<()> {
    let mut request =
        permit_request(context, RemovalReason::Diverged, Some(verify_leader(context, leader).await?))?;
    request.cluster_lock = Some(cluster_lock.clone());
    evidence::complete(context, &mut request, leader, Some(evidence::space_without_copy(context))).await;
    let paths = context.settings.paths.clone();
    Ok(run_blocking(move || data_dir::may_repair(&paths, &request).map_err(std::io::Error::other)).await?)
}

/// Frees space for a repair, if WAL has filled the disk: archives it, removes what is archived, and uses the reserve.
/// The WAL from `fork` on stays.
pub(super) async fn make_room(context: &JobContext, fork: Lsn) -> anyhow::Result<()> {
    let paths = context.settings.paths.clone();
    let own = paths.clone();
    if run_blocking(move || Ok(wal_space::is_short(&own))).await? {
        archive::archive_before_repair(context).await?;
        // `pg_rewind` reads from the last checkpoint before the fork. After a later one, it is not known where that is.
        if context.settings.postgres.matriarch.catch_up || controldata::read(&paths).await?.checkpoint < fork
        {
            wal_space::remove_archived(&paths, fork).await;
        }
        release_reserve(&paths, wal_space::RESERVE).await?;
    }
    Ok(())
}

/// Adds the WAL that the archive has refused to the copy, because the repair removes it. If it does not fit, the repair
/// waits: the backups need it.
pub(super) async fn keep_unarchived(
    context: &JobContext,
    saved_wal: &WalBackup,
    names: Vec<String>,
) -> anyhow::Result<()> {
    if names.is_empty() {
        return Ok(());
    }
    let (paths, saved_wal, count) = (context.settings.paths.clone(), saved_wal.clone(), names.len());
    run_blocking(move || saved_wal.add(&paths, &names)).await.with_context(|| {
        format!(
            "the repair would remove {count} WAL files that the archive lacks, so correct archive_command"
        )
    })
}

/// Gets the segments before the fork that an interrupted `pg_rewind` has emptied, because the next one reads
/// them. It empties only those that its source has too.
async fn fetch_truncated_segments(
    context: &JobContext,
    source: &ConnectTarget,
    control: &ControlFile,
) -> anyhow::Result<()> {
    let (wal, size, own) =
        (context.settings.paths.wal(), control.wal_segment_size, format!("{:08X}", control.timeline.0));
    let mode = files::mode_for(&context.settings.paths.data_dir);
    let folder = wal.clone();
    let truncated: Vec<String> = run_blocking(move || {
        let short = std::fs::read_dir(folder)?
            .flatten()
            .filter(|entry| entry.metadata().is_ok_and(|found| found.len() < size));
        let names = short.filter_map(|entry| entry.file_name().into_string().ok());
        Ok(names
            .filter(|name| waldump::segment_number(name, size).is_some() && name.get(..8) <= Some(&own))
            .collect())
    })
    .await?;
    let timeouts = SessionTimeouts { deadline: COMMAND_TIMEOUT, statement_timeout: COMMAND_TIMEOUT };
    let session = PostgresSession::open(source, timeouts).await?;
    for name in truncated {
        let read = "SELECT pg_catalog.pg_read_binary_file('pg_wal/' || $1, 0, $2, true)";
        let rows = session.query(read, &[&name, &size.cast_signed()]).await?;
        let (content, file) = (rows.first().and_then(|row| row.get::<_, Option<Vec<u8>>>(0)), wal.join(name));
        // Without the file, `pg_rewind` tries `restore_command`.
        run_blocking(move || {
            content.map_or_else(|| files::remove(&file).map(drop), |bytes| files::write(&file, &bytes, mode))
        })
        .await?;
    }
    Ok(())
}

/// Marks the WAL files that wait for the archive as archived. `pg_rewind` has copied these marks from its
/// source, which archives the files itself. An `archive_command` that replaces no file would fail there for
/// ever, if this server were faster.
fn skip_archiving(wal: &std::path::Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(wal.join("archive_status"))? {
        let mark = entry?.path();
        if mark.extension().is_some_and(|extension| extension == "ready") {
            files::rename(&mark, &mark.with_extension("done"))?;
        }
    }
    Ok(())
}

/// Makes the leader write one WAL record. The rewound server must pass the leader's position before
/// it accepts connections. If that position is at the start of an empty segment, an idle leader may
/// write nothing for 30 s.
async fn write_wal_record(source: &ConnectTarget) {
    // If the leader does not answer, its next write has the same effect.
    if let Ok(session) = PostgresSession::open(source, SessionTimeouts::default()).await {
        let _ = session.simple("SELECT txid_current()").await;
    }
}

/// Returns the last position that this server, on `timeline`, can have in common with the leader.
pub(super) async fn divergence_point(
    context: &JobContext,
    leader: &NodeName,
    timeline: Timeline,
) -> anyhow::Result<Lsn> {
    let (host, port) = address(context, leader)?;
    let session =
        PostgresSession::open(&context.settings.remote(&host, port), SessionTimeouts::default()).await?;
    let leader_history = replication::timeline_history(&session).await?;
    let wal = context.settings.paths.wal();
    let own = run_blocking(move || replication::local_history(&wal, timeline)).await?;
    // Without a history file, the earlier timelines are taken to be those of the leader.
    let earlier =
        || leader_history.switches.iter().filter(|switch| switch.timeline < timeline).cloned().collect();
    let fork = leader_history.divergence_point(timeline, &own.unwrap_or_else(earlier));
    // The leader has each confirmed commit. If it is idle, no server ever passes a later position.
    Ok(fork.min(replication::read_position(&session).await?.flushed))
}

/// Copies the WAL that a repair could lose: that after the fork.
pub(super) async fn save_wal(
    context: &JobContext,
    stopped: Stopped,
    fork: Lsn,
) -> anyhow::Result<(Stopped, WalBackup)> {
    let paths = context.settings.paths.clone();
    let quarantine = context.settings.node.matriarch.quarantine_dir.clone();
    let control = controldata::read_or_infer(&paths).await?;
    let (stopped, saved_wal) = run_blocking(move || {
        let copied = data_dir::save(&paths, &stopped, &quarantine, &control, fork);
        copied.map(|saved_wal| (stopped, saved_wal)).map_err(std::io::Error::other)
    })
    .await?;
    tracing::info!("the WAL that a repair could lose was copied to {}", saved_wal.directory().display());
    Ok((stopped, saved_wal))
}

/// Takes a snapshot of the data directory, if a driver works here. Returns its entry in the
/// quarantine.
///
/// # Errors
/// Fails if there is no snapshot but `matriarch.rewind` requires one. Then the directory must not
/// be changed.
pub(super) async fn snapshot(
    context: &JobContext,
    stopped: &Stopped,
    saved_wal: &WalBackup,
) -> anyhow::Result<Option<PathBuf>> {
    let settings = &context.settings;
    let own = &settings.postgres.matriarch;
    let source = SnapshotSource {
        paths: settings.paths.clone(),
        quarantine: own.quarantine_dir.clone(),
        command: own.snapshot_command.clone(),
    };
    match snapshot::take(&source, stopped, saved_wal).await {
        Ok(entry) => {
            if let Some(entry) = &entry {
                tracing::info!("a snapshot of the data directory is kept in {}", entry.display());
            }
            Ok(entry)
        }
        Err(error) if own.rewind == RewindPolicy::Snapshot => anyhow::bail!(
            "the data directory stays as it is: matriarch.rewind asks for a snapshot before anything is overwritten, and \
             {error}. Write matriarch.snapshot_command, or matriarch.rewind: saved_wal if a copy of the WAL is enough"
        ),
        Err(error @ SnapshotError::NoDriver(_)) => {
            tracing::debug!("{error}");
            Ok(None)
        }
        Err(error) => {
            tracing::warn!("there is no snapshot, only the copy of the WAL: {error}");
            Ok(None)
        }
    }
}

/// Time limit for a rewind. The job can be cancelled earlier; this only ends a program that hangs.
const REWIND_TIMEOUT: TimeLimit = TimeLimit::WithoutProgress(Duration::from_secs(24 * 3600));

/// Runs crash recovery in single-user mode, so no client can connect (P230). `_saved_wal` proves
/// that the WAL was copied before.
pub async fn run_crash_recovery(
    paths: &Paths,
    stopped: &Stopped,
    _saved_wal: &WalBackup,
    deadline: Duration,
) -> Result<(), RewindError> {
    check_stopped(paths, stopped)?;
    if paths.data_dir.join("backup_label").exists() {
        return Err(RewindError::BackupLabel);
    }
    let signal_paths = paths.clone();
    run_blocking(move || {
        files::remove(&signal_paths.standby_signal())?;
        files::remove(&signal_paths.data_dir.join("recovery.signal"))
    })
    .await
    .map_err(failed("preparing crash recovery"))?;
    // Keep all segments, because a rewind may need them. The archive command fails, so that none is
    // archived here.
    let sync_args: &[&str] =
        if start_stop::syncs_at_once(paths) { &["-c", start_stop::SYNC_AT_ONCE] } else { &[] };
    let single = Program::new(paths.program("postgres"))
        .arg("--single")
        .args(sync_args.iter().copied())
        .args(paths.server_arguments(&paths.conf()))
        .args(["-c", "archive_mode=on", "-c", "archive_command=false", "-c", "log_destination=stderr"])
        .args(["-c", "wal_keep_size=1000TB", "-c", "logging_collector=off", "template1"])
        .in_c_locale();
    let output = start_stop::past_stale_pid_file(paths, single).run(deadline).await?;
    let state = controldata::read(paths).await?.state;
    if state != DbState::ShutDown {
        return Err(RewindError::NotRecovered { state, tail: output.tail() });
    }
    Ok(())
}

/// The source of a rewind, and its options.
#[derive(Debug, Clone)]
pub struct RewindOptions {
    /// The leader, with the login for `pg_rewind`.
    pub source: ConnectTarget,
    /// The setting `postgresql.rewind`: options of the operator.
    pub options: ToolArguments,
    /// `restore_command`, if it is set. It is used to fetch missing WAL (P233).
    pub restore_command: Option<String>,
    /// Version of the local programs (`server_version_num`).
    pub version: u32,
    /// Where the histories have diverged. The server must pass this again before it votes or leads. It need not go
    /// further, because the leader does not have its later WAL.
    pub fork: Lsn,
    /// Receives the progress.
    pub progress: watch::Sender<CloneProgress>,
}

/// Rewinds the data directory to the point where it left the source's history (P232). After that,
/// the caller must write the configuration files again. The mark stays until Postgres has passed
/// the old position.
pub async fn run_pg_rewind(
    paths: &Paths,
    stopped: &Stopped,
    saved_wal: &WalBackup,
    options: &RewindOptions,
) -> Result<(), RewindError> {
    prepare_rewind(paths, stopped).await?;
    let (pgpass, source) = (paths.pgpass.clone(), options.source.clone());
    let written = run_blocking(move || write_pgpass(&pgpass, &[&source]))
        .await
        .map_err(failed("writing the password file"))?;
    let info = Conninfo::to(&options.source, written.then_some(paths.pgpass.as_path()))
        .with("application_name", "matriarch rewind")
        .with("target_session_attrs", "read-write")
        .with_long_timeouts();
    let own_paths = paths.clone();
    let unarchived = run_blocking(move || {
        let with_size =
            |name: String| Ok((name.clone(), std::fs::metadata(own_paths.wal().join(name))?.len()));
        archive_commands::unarchived(&own_paths)?.into_iter().map(with_size).collect()
    });
    let unarchived = unarchived.await.map_err(failed("listing the segments to archive"))?;
    // With `always`, each server archives all WAL, perhaps into an archive of its own.
    let archives_all =
        archive_commands::read_parameter(paths, "archive_mode").await.as_deref() == Some("always");
    let mut mark = UnfinishedMark {
        unarchived,
        what: format!("a rewind from {}:{}", options.source.host(), options.source.port()),
        minimum_lsn: Some(options.fork.0),
        log: Some(saved_wal.directory().to_owned()),
        ..UnfinishedMark::default()
    };
    let recovery_wal = keep_recovery_wal(paths, saved_wal, options).await?;
    set_mark(paths, &mark).await?;
    let mut program = options
        .source
        .unlock_key(Program::new(paths.program("pg_rewind")))
        .arg("-D")
        .arg(&paths.data_dir)
        .arg("--source-server")
        .arg(info.text(options.version))
        .args(options.options.as_slice())
        // One sync of the file system follows below.
        .arg("--no-sync")
        .arg("--progress")
        // `recover_crash` has already run crash recovery, with the right configuration.
        .arg("--no-ensure-shutdown")
        .env("PGOPTIONS", query::options(0, false))
        .in_c_locale();
    let has_config_dir = paths.config_dir() != paths.data_dir;
    // Older versions of `pg_rewind` only find postgresql.conf in the data directory.
    let restores = options.restore_command.is_some()
        && VersionFeature::RewindRestores.of(options.version)
        && (!has_config_dir || VersionFeature::RewindFindsConfig.of(options.version));
    if restores {
        program = program.arg("--restore-target-wal");
    }
    if has_config_dir && VersionFeature::RewindFindsConfig.of(options.version) {
        program = program.arg(format!("--config-file={}", paths.conf().display()));
    }
    let mut fetched = None;
    loop {
        options.progress.send_replace(CloneProgress::begin(ClonePhase::Comparing));
        let output = program.clone().watch(REWIND_TIMEOUT, CloneProgress::follow(&options.progress)).await?;
        let (missing, result) = (missing_segment(&output.errors()), output.into_success("pg_rewind"));
        let Err(error) = result else { break };
        match (&options.restore_command, missing) {
            // If the same segment is missing twice, the command does not deliver it.
            (Some(command), Some(segment)) if !restores && fetched.as_ref() != Some(&segment) => {
                command_for_wal_file(paths, command, &segment).succeed(COMMAND_TIMEOUT).await?;
                fetched = Some(segment);
            }
            _ => return Err(error.into()),
        }
    }
    options.progress.send_modify(|progress| progress.doing = ClonePhase::Syncing);
    let rewound = paths.clone();
    run_blocking(move || {
        recovery_wal.finish(&rewound)?;
        if !archives_all {
            skip_archiving(&rewound.wal())?;
        }
        let mut places = matriarch_postgres::paths::outside_links(&rewound.data_dir)?;
        places.push(rewound.data_dir);
        files::sync_file_systems(&places)
    })
    .await
    .map_err(failed("making the rewound directory durable"))?;
    mark.done = true;
    set_mark(paths, &mark).await
}

/// Puts the WAL that the rewound server may need out of the reach of `pg_rewind`.
async fn keep_recovery_wal(
    paths: &Paths,
    saved_wal: &WalBackup,
    options: &RewindOptions,
) -> Result<RecoveryWal, RewindError> {
    // This control file is from before the crash recovery. If its checkpoint is not common, the last common one is
    // unknown.
    let control = controldata::read_from(paths, &saved_wal.part()).await?;
    let start = if control.checkpoint < options.fork { control.redo } else { Lsn(0) };
    let on_source = async {
        data_files::wal_files(&PostgresSession::open(&options.source, SessionTimeouts::default()).await?)
            .await
    };
    // `pg_rewind` reports a source that does not answer.
    let (wal, on_source) = (start..options.fork, on_source.await.unwrap_or_default());
    let kept = RecoveryWal::of(paths, saved_wal, control.wal_segment_size);
    run_blocking(move || kept.keep(wal, &on_source).map(|()| kept))
        .await
        .map_err(failed("keeping the WAL that the rewound server needs"))
}

/// Checks everything that can fail before the directory is marked, because a marked directory is
/// not started.
async fn prepare_rewind(paths: &Paths, stopped: &Stopped) -> Result<(), RewindError> {
    check_stopped(paths, stopped)?;
    Program::new(paths.program("pg_rewind")).arg("--version").run(READ_TIMEOUT).await?;
    Ok(())
}

async fn set_mark(paths: &Paths, mark: &UnfinishedMark) -> Result<(), RewindError> {
    let (paths, mark) = (paths.clone(), mark.clone());
    run_blocking(move || UnfinishedWork::Rewind.mark(&paths, &mark))
        .await
        .map_err(failed("marking the data directory as being rewound"))
}

fn check_stopped(paths: &Paths, stopped: &Stopped) -> Result<(), RewindError> {
    if stopped.data_dir() == paths.data_dir {
        return Ok(());
    }
    Err(RewindError::WrongProof(stopped.data_dir().display().to_string()))
}

/// Returns the segment in `could not open file "…/pg_wal/0000000A00006AA100000068": No such file or
/// directory`.
fn missing_segment(errors: &str) -> Option<String> {
    let (_, rest) = errors.split_once("could not open file \"")?;
    let name = rest.split('"').next()?.rsplit_once("pg_wal/")?.1;
    (name.len() == 24).then(|| name.to_owned())
}

/// Why the repair failed.
#[derive(Debug, thiserror::Error)]
pub enum RewindError {
    /// A file could not be written.
    #[error("{what}: {cause}")]
    Files {
        /// The operation.
        what: &'static str,
        /// The cause.
        cause: io::Error,
    },
    /// A program failed.
    #[error(transparent)]
    Run(#[from] CommandError),
    /// The control file cannot be read.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// The directory is a restored backup. Crash recovery would start at the wrong position (P231,
    /// F128).
    #[error(
        "there is a backup_label: this is a restored backup, to be started as a standby and not recovered alone"
    )]
    BackupLabel,
    /// After crash recovery, the server was not shut down cleanly.
    #[error(
        "after crash recovery in single-user mode the control file says {state:?}. The server said: {tail}"
    )]
    NotRecovered {
        /// State in the control file.
        state: DbState,
        /// End of the program's output.
        tail: String,
    },
    /// The proof that Postgres has stopped belongs to another directory.
    #[error("the check that Postgres has stopped was for {0}")]
    WrongProof(String),
}

pub fn failed(what: &'static str) -> impl FnOnce(io::Error) -> RewindError {
    move |cause| RewindError::Files { what, cause }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_missing_segment_is_read() {
        let error = "pg_rewind: error: could not open file \"/x/pg_wal/0000000A00006AA100000068\": No such file or directory";
        assert_eq!(missing_segment(error).as_deref(), Some("0000000A00006AA100000068"));
    }
}
