//! Starts a new cluster for the first time: after `initdb`, from a restored backup with a
//! recovery target, or from the operator's own commands (as in Patroni).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use matriarch_config::{BootstrapMethod, CustomMethod};
use matriarch_core::RemovalReason;
use matriarch_data_dir as data_dir;
use matriarch_dcs::{Epoch, Initialize};
use matriarch_member::settings::owned;
use matriarch_member::{archive_commands, removal, restores};
use matriarch_os::operator_command;
use matriarch_postgres::progress::{ClonePhase, CloneProgress};
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::start_stop::wait_ready;
use matriarch_postgres::unfinished::{UnfinishedMark, UnfinishedWork};
use matriarch_postgres::{
    ConnectTarget, Postmaster, conf, conninfo, controldata, files, foreign_servers, initdb, last_commit,
    parameters, paths, run_blocking, scheduled_jobs, waldump,
};

use crate::jobs::initdb_clone::CloneSource;
use crate::jobs::start_stop::start_primary;
use crate::jobs::{JobContext, JobEffect, bootstrap, initdb_clone, start_stop};

/// Time limit for creating a role.
const CREATE_ROLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts the new cluster as primary, while this node holds the leader lease.
pub async fn first_start(context: &JobContext, epoch: Epoch) -> anyhow::Result<JobEffect> {
    let custom = matches!(context.settings.node.bootstrap.method, BootstrapMethod::Custom(_));
    if custom {
        recover(context, epoch).await?;
    }
    let effect = start_primary(context, epoch, false).await?;
    if !custom {
        make_superuser(context, &context.settings.local()).await?;
    }
    complete(context, true).await?;
    Ok(effect)
}

/// Starts a stopped primary again. A restored backup recovers first.
pub async fn start_in_place(context: &JobContext, epoch: Epoch, closed: bool) -> anyhow::Result<JobEffect> {
    let paths = &context.settings.paths;
    // Continue a bootstrap from a backup that was interrupted.
    let (restored, is_unfinished) =
        (paths.recovery_signal().exists(), UnfinishedWork::Bootstrap.read(paths)?.is_some());
    // A copy may have ended its recovery, and not yet been cut off from the original.
    if restored || (is_unfinished && owned::is_copy(&context.settings.cluster.document)) {
        recover(context, epoch).await?;
    } else if let Ok(control) = controldata::read(paths).await
        && control.state == controldata::DbState::InProduction
        && let Some(damage) = waldump::damage_before_tail(paths, &control, context.flushed).await
    {
        anyhow::bail!("its WAL is damaged, so crash recovery would lose commits: {damage}");
    }
    let effect = start_primary(context, epoch, closed).await?;
    if restored || is_unfinished {
        complete(context, is_unfinished).await?;
    }
    Ok(effect)
}

/// Creates the configured roles and runs the operator's command.
async fn complete(context: &JobContext, is_bootstrap: bool) -> anyhow::Result<()> {
    let settings = &context.settings;
    // The command may create the other roles itself, as with Patroni. Then they are only changed.
    if let Some(command) = settings.node.bootstrap.post_bootstrap.as_ref().filter(|_| is_bootstrap) {
        post_bootstrap(context, command).await?;
    }
    create_roles(context, &settings.local()).await?;
    let paths = settings.paths.clone();
    run_blocking(move || UnfinishedWork::Bootstrap.clear(&paths)).await?;
    Ok(())
}

/// Creates the configured superuser, if it has a password.
pub(super) async fn make_superuser(context: &JobContext, server: &ConnectTarget) -> anyhow::Result<()> {
    let superuser = &context.settings.node.postgresql.roles.superuser;
    if superuser.password.is_none() {
        return Ok(());
    }
    let session = PostgresSession::open(
        server,
        SessionTimeouts { statement_timeout: CREATE_ROLE_TIMEOUT, ..SessionTimeouts::default() },
    )
    .await?;
    initdb::create_or_alter_role(
        &session,
        &superuser.username,
        superuser.password.as_ref(),
        &["LOGIN SUPERUSER"],
    )
    .await?;
    Ok(())
}

/// Creates the other configured roles with their passwords and rights (P193).
async fn create_roles(context: &JobContext, server: &ConnectTarget) -> anyhow::Result<()> {
    let session = PostgresSession::open(
        server,
        SessionTimeouts { statement_timeout: CREATE_ROLE_TIMEOUT, ..SessionTimeouts::default() },
    )
    .await?;
    let postgresql = &context.settings.node.postgresql;
    let superuser = &postgresql.roles.superuser;
    let replication = &postgresql.roles.replication;
    if replication.username != superuser.username {
        initdb::create_or_alter_role(
            &session,
            &replication.username,
            replication.password.as_ref(),
            &["LOGIN REPLICATION"],
        )
        .await?;
    }
    if let Some(rewind) =
        postgresql.roles.rewind.as_ref().filter(|rewind| rewind.username != superuser.username)
    {
        if rewind.username != replication.username {
            initdb::create_or_alter_role(&session, &rewind.username, rewind.password.as_ref(), &["LOGIN"])
                .await?;
        }
        initdb::grant_rewind(&session, &rewind.username).await?;
    }
    Ok(())
}

/// Runs the operator's command with the connection string as its only argument, as Patroni does.
async fn post_bootstrap(context: &JobContext, command: &str) -> anyhow::Result<()> {
    let settings = &context.settings;
    let target = settings.local();
    let written = conninfo::write_pgpass(&settings.paths.pgpass, &[&target])?;
    let passfile = written.then_some(settings.paths.pgpass.as_path());
    let dsn = conninfo::Conninfo::to(&target, passfile).text(settings.version);
    let mut program = operator_command::program("bootstrap.post_bootstrap", command)?;
    if let Some(passfile) = passfile {
        program = program.env("PGPASSFILE", passfile);
    }
    target
        .unlock_key(program)
        .arg(dsn)
        .env("PGOPTIONS", "-c synchronous_commit=local -c statement_timeout=0")
        .succeed(operator_command::POST_BOOTSTRAP_TIMEOUT)
        .await?;
    Ok(())
}

/// Time between two checks of a recovering server.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The parameters that set a recovery target.
const TARGETS: [&str; 5] = [
    "recovery_target",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_xid",
    "recovery_target_lsn",
];
/// The parameter that says what the server does at its recovery target.
const ACTION: &str = "recovery_target_action";

/// Recovers a restored backup with the recovery settings that the restore tool wrote. Clients
/// cannot connect. The server is stopped after recovery and then started as a normal primary.
pub async fn recover(context: &JobContext, epoch: Epoch) -> anyhow::Result<()> {
    let settings = &context.settings;
    // Without `recovery.signal` it only recovers from its own WAL, as after a crash.
    let has_signal = settings.paths.recovery_signal().exists();
    let wanted = conf::Conf { keeps_recovery: has_signal, ..settings.primary_conf() };
    // The passwords in the backup may be unknown, so the local superuser needs none. The name of
    // this file also marks the server as closed to clients.
    let hba = settings.paths.closed_hba();
    let superuser = &settings.node.postgresql.roles.superuser.username;
    let lines = format!("local all \"{superuser}\" trust\n");
    let file = hba.clone();
    run_blocking(move || files::write(&file, lines.as_bytes(), 0o600)).await?;
    conf::write_async(&settings.paths, &wanted).await?;
    let pauses = has_signal && pauses_at(&recovery_target(context).await);
    let is_up_to_time = UnfinishedWork::Bootstrap.read(&settings.paths)?.is_some()
        && matches!(&settings.node.bootstrap.method, BootstrapMethod::Custom(method) if method.stop_at_end_of_archive);
    let is_copy = owned::is_copy(&settings.cluster.document);
    let (mut may_end_early, mut without_target) = (is_up_to_time, None);
    loop {
        let mut wanted = wanted.clone();
        let mut overrides = vec![
            ("hba_file".to_owned(), hba.display().to_string()),
            // Clients must not connect, because the server will be stopped again.
            ("listen_addresses".to_owned(), String::new()),
            ("unix_socket_permissions".to_owned(), "0700".to_owned()),
            ("max_logical_replication_workers".to_owned(), "0".to_owned()),
            // The backup may have the delay of a standby.
            ("recovery_min_apply_delay".to_owned(), "0".to_owned()),
        ];
        overrides.extend(without_target.clone());
        // A scheduler would begin at the end of the recovery, and could miss the shutdown that follows at once.
        // A readable standby needs the workers of its primary.
        overrides.extend((!pauses).then(|| ("max_worker_processes".to_owned(), "0".to_owned())));
        let mut sockets = ".".to_owned();
        if pauses {
            // A readable standby needs settings at least as large as the old primary's. Replace
            // `shutdown` with `pause`, because a stopped server could not be read.
            conf::raise_to_primary(&mut wanted.parameters, &controldata::read(&settings.paths).await?.limits);
            overrides.push((ACTION.to_owned(), "pause".to_owned()));
            if let Some(configured) = wanted.parameters.get("unix_socket_directories") {
                sockets = format!("{sockets},{configured}");
            }
        }
        overrides.push(("unix_socket_directories".to_owned(), sockets));
        // Without a pause, turn `hot_standby` off: then the server accepts connections only after
        // recovery.
        overrides.push(("hot_standby".to_owned(), if pauses { "on" } else { "off" }.to_owned()));
        let postmaster = start_stop::start_restored(context, &wanted, overrides, epoch).await?;
        if let Err(error) =
            wait_ready(&settings.paths, &postmaster, operator_command::POST_BOOTSTRAP_TIMEOUT).await
        {
            let why = match error.to_string().contains("recovery ended before configured recovery target") {
                true if std::mem::take(&mut may_end_early) => {
                    tracing::warn!(
                        "the archive has no commit after the target time, so all of it is restored"
                    );
                    without_target = Some(("recovery_target_time".to_owned(), String::new()));
                    continue;
                }
                true => {
                    "the archive ends before the target, or has no commit after it: to use all that it has, delete \
                    the line with the target in postgresql.auto.conf"
                }
                false => "the restored server did not recover",
            };
            return Err(error).context(why);
        }
        // The socket is in the data directory, whose path may be too long for a socket address.
        let target = settings.local_at(&format!("/proc/{}/cwd", postmaster.pid()));
        let ended = tokio::select! {
            ended = end_of_recovery(context, &target), if pauses => ended?,
            () = postmaster.exited(), if pauses => anyhow::bail!("the restored server exited before it had recovered. {}", log_tail(context, &postmaster)),
            else => true,
        };
        context.progress.send_replace(CloneProgress::default());
        if ended {
            bootstrap::make_superuser(context, &target).await?;
            if is_up_to_time && without_target.is_none() {
                refuse_dropped_database(context, &target).await?;
            }
            if has_signal || is_copy {
                let timeouts =
                    SessionTimeouts { statement_timeout: CREATE_ROLE_TIMEOUT, ..SessionTimeouts::default() };
                restores::disable_subscriptions(&PostgresSession::open(&target, timeouts).await?).await?;
            }
            if is_copy {
                cut_off_from_original(&target).await?;
            }
        }
        start_stop::stop_restored(context, &postmaster).await?;
        if ended {
            return Ok(run_blocking(move || files::remove(&hba).map(drop)).await?);
        }
    }
}

/// Turns off the foreign servers and the scheduled jobs in the data of a copy.
async fn cut_off_from_original(copy: &ConnectTarget) -> anyhow::Result<()> {
    for (database, [undo]) in foreign_servers::disable(copy).await? {
        tracing::warn!("this copy does not use the foreign servers in {database}: to allow it, run {undo}");
    }
    for (database, [undo]) in scheduled_jobs::disable(copy).await? {
        tracing::warn!("this copy does not run a job of pg_cron in {database}: to allow it, run {undo}");
    }
    Ok(())
}

/// Fails if the recovery has run into a `DROP DATABASE` after its target time.
async fn refuse_dropped_database(context: &JobContext, server: &ConnectTarget) -> anyhow::Result<()> {
    let session = PostgresSession::open(server, SessionTimeouts::default()).await?;
    match last_commit::before_dropped_database(&session, &context.settings.paths).await? {
        Some(commit) => anyhow::bail!(
            "a database was dropped just after the target time, and the recovery has lost it: generate the files again \
             with --to {commit}"
        ),
        None => Ok(()),
    }
}

fn log_tail(context: &JobContext, postmaster: &Postmaster) -> String {
    matriarch_postgres::start_stop::log_tail(&context.settings.paths, postmaster.log_from())
}

/// Reads the recovery target and the action at the target.
async fn recovery_target(context: &JobContext) -> BTreeMap<&'static str, String> {
    let mut values = BTreeMap::new();
    for name in TARGETS.into_iter().chain([ACTION]) {
        if let Some(value) = archive_commands::setting(context, name).await {
            values.insert(name, value);
        }
    }
    values
}

/// Returns true if the server pauses at its recovery target. That is the default action.
fn pauses_at(values: &BTreeMap<&'static str, String>) -> bool {
    let promotes = values.get(ACTION).is_some_and(|action| action == "promote");
    TARGETS.iter().any(|name| values.contains_key(name)) && !promotes
}

/// Waits until recovery has ended. A pause at the target has no time limit. Returns `false` if the
/// server must restart with larger settings, because the old primary raised them later.
async fn end_of_recovery(context: &JobContext, target: &ConnectTarget) -> anyhow::Result<bool> {
    let settings = &context.settings;
    let mut is_logged = false;
    loop {
        if let Ok(session) = PostgresSession::open(target, SessionTimeouts::default()).await {
            let server_status = session.status().await.ok();
            if server_status.as_ref().is_some_and(|server_status| !server_status.in_recovery) {
                return Ok(true);
            }
            if server_status.is_some_and(|server_status| server_status.standby.replay_paused) && !is_logged {
                let limits = controldata::read(&settings.paths).await?.limits;
                if parameters::are_lower(&session, &limits).await? {
                    return Ok(false);
                }
                is_logged = true;
                context.progress.send_replace(CloneProgress::begin(ClonePhase::Paused));
                tracing::warn!(
                    "the restored server is paused at its recovery target and can be read (psql -h {} -p {} \
                     -U {}): to let it continue and lead, run SELECT pg_wal_replay_resume() there",
                    settings.paths.data_dir.display(),
                    target.port(),
                    target.login().user,
                );
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Creates the data directory of a new cluster with the operator's command.
pub async fn bootstrap(context: &JobContext, method: &CustomMethod) -> anyhow::Result<JobEffect> {
    let settings = &context.settings;
    let standard_args = [
        format!("--scope={}", settings.node.scope),
        format!("--datadir={}", settings.paths.data_dir.display()),
    ];
    begin(context, format!("bootstrap by {}", method.name)).await?;
    let program = operator_command::program(&format!("bootstrap.{}.command", method.name), &method.command)?
        .args(standard_args.iter().filter(|_| !method.no_params))
        .args(&method.arguments);
    program
        .succeed(operator_command::POST_BOOTSTRAP_TIMEOUT)
        .await
        .with_context(|| format!("the bootstrap method {} failed", method.name))?;
    finish_directory(context).await?;
    note_recovery(context, method).await?;
    Ok(JobEffect::DataReplaced)
}

/// Creates a replica with the operator's command, from a server or from a backup.
///
/// # Errors
/// Fails if the command fails or creates a replica of another cluster. Its files are then in the
/// quarantine.
pub async fn clone(
    context: &JobContext,
    method: &CustomMethod,
    from: CloneSource<'_>,
) -> anyhow::Result<JobEffect> {
    let settings = &context.settings;
    let system_id = match (from, context.view.initialize) {
        // The first copy of another cluster's data decides which cluster this is.
        (CloneSource::Remote(_), _) => None,
        (_, Initialize::Done(system_id)) => Some(system_id),
        _ => anyhow::bail!("the store does not say which cluster this is (initialize)"),
    };
    let address = match from {
        CloneSource::Member(member) => Some(removal::address(context, member)?),
        CloneSource::Remote(remote) => remote.host.clone().map(|hosts| (hosts, remote.port)),
        CloneSource::Nothing => None,
    };
    let source = address.map(|(host, port)| settings.source(&host, port));
    let (connstring, passfile) = match &source {
        Some(source) => login(context, source).await?,
        None => (String::new(), None),
    };
    let standard_args = [
        format!("--scope={}", settings.node.scope),
        "--role=replica".to_owned(),
        format!("--datadir={}", settings.paths.data_dir.display()),
        format!("--connstring={connstring}"),
    ];
    begin(context, format!("clone by {}", method.name)).await?;
    let create = async {
        let mut program =
            operator_command::program(&format!("postgresql.{}.command", method.name), &method.command)?
                .args(&method.arguments)
                .args(standard_args.iter().filter(|_| !method.no_params));
        if let Some(passfile) = passfile {
            program = program.env("PGPASSFILE", passfile);
        }
        if let Some(source) = &source {
            program = source.unlock_key(program);
        }
        program.succeed(operator_command::POST_BOOTSTRAP_TIMEOUT).await?;
        let found = finish_directory(context).await?;
        if let Some(system_id) = system_id.filter(|system_id| *system_id != found.system_id) {
            anyhow::bail!("it made system identifier {}, the cluster has {system_id}", found.system_id);
        }
        if let Some(upgrade) =
            context.view.upgrade.as_ref().filter(|upgrade| upgrade.is_obsolete(found.timeline))
        {
            anyhow::bail!(
                "it restored data from before the change to PostgreSQL {}: make a new backup",
                upgrade.major()
            );
        }
        let paths = settings.paths.clone();
        run_blocking(move || {
            // Make the copy a standby at once, even if its control file is that of a primary.
            files::write(&paths.standby_signal(), b"", files::mode_for(&paths.data_dir))?;
            UnfinishedWork::Bootstrap.clear(&paths)
        })
        .await?;
        // A method that needs no leader restores a backup.
        if method.no_leader {
            note_restored_backup(context).await;
        }
        Ok(JobEffect::DataReplaced)
    };
    match create.await {
        Ok(effect) => Ok(effect),
        Err(error) => {
            quarantine_leftovers(context)
                .await
                .context("and its files could not be moved to the quarantine")?;
            Err(error)
        }
    }
}

/// Returns the connection string for the command, and the password file if it needs one.
async fn login(context: &JobContext, source: &ConnectTarget) -> anyhow::Result<(String, Option<PathBuf>)> {
    let settings = &context.settings;
    let pgpass = settings.paths.pgpass.clone();
    let login = source.clone();
    let written = run_blocking(move || conninfo::write_pgpass(&pgpass, &[&login])).await?;
    let passfile = written.then(|| settings.paths.pgpass.clone());
    Ok((conninfo::Conninfo::to(source, passfile.as_deref()).text(settings.version), passfile))
}

/// Checks that the data directory is empty, and marks it as unfinished.
async fn begin(context: &JobContext, what: String) -> anyhow::Result<()> {
    let paths = context.settings.paths.clone();
    run_blocking(move || {
        if !data_dir::is_empty(&paths)? {
            return Err(std::io::Error::other("the data directory is not empty"));
        }
        data_dir::discard_leftovers(&paths).map_err(std::io::Error::other)?;
        UnfinishedWork::Bootstrap.mark(&paths, &UnfinishedMark { what, ..UnfinishedMark::default() })
    })
    .await?;
    Ok(())
}

/// Checks that the command created a data directory, adds the configuration files, and syncs it.
/// Returns its control file.
async fn finish_directory(context: &JobContext) -> anyhow::Result<controldata::ControlFile> {
    let paths = context.settings.paths.clone();
    let control = controldata::read(&paths).await.context("it left no data directory for this Postgres")?;
    run_blocking(move || {
        conf::restore_copies(&paths).map_err(std::io::Error::other)?;
        let mut places = paths::outside_links(&paths.data_dir)?;
        places.push(paths.data_dir.clone());
        files::sync_file_systems(&places)?;
        initdb_clone::forget_rewind(&paths)
    })
    .await?;
    Ok(control)
}

/// Moves what a failed command left to the quarantine, so that the next command finds an empty
/// directory.
async fn quarantine_leftovers(context: &JobContext) -> anyhow::Result<()> {
    let paths = context.settings.paths.clone();
    let left = run_blocking(move || match data_dir::is_empty(&paths)? {
        true => UnfinishedWork::Bootstrap.clear(&paths).map(|_| None),
        false => data_dir::identity(&paths.data_dir).map(Some),
    });
    if let left @ Some(_) = left.await? {
        let leader = context.view.leader.as_ref().map(|leader| &leader.name);
        let leader = leader.filter(|leader| **leader != context.settings.node.name);
        initdb_clone::retire_of(context, RemovalReason::UnfinishedBootstrap, leader, left).await?;
    }
    Ok(())
}

/// Marks a restored backup as complete if it must still recover from an archive. After an
/// interruption, recovery continues and the backup is not restored again.
async fn note_recovery(context: &JobContext, method: &CustomMethod) -> anyhow::Result<()> {
    let (paths, wanted) = (context.settings.paths.clone(), method.recovery_conf.clone());
    let what = format!("bootstrap by {}", method.name);
    run_blocking(move || {
        if let Some(wanted) = wanted {
            let lower = wanted.into_iter().map(|(name, value)| (name.to_lowercase(), value)).collect();
            conf::set_recovery(&paths, &lower).map_err(std::io::Error::other)?;
        }
        match paths.recovery_signal().exists() {
            true => UnfinishedWork::Bootstrap
                .mark(&paths, &UnfinishedMark { what, done: true, ..UnfinishedMark::default() }),
            false => Ok(()),
        }
    })
    .await?;
    Ok(())
}

/// Notes that the data directory was restored from a backup, and that no server has run on it yet.
async fn note_restored_backup(context: &JobContext) {
    let paths = context.settings.paths.clone();
    let noted = async {
        let control = controldata::read(&paths).await?;
        run_blocking(move || data_dir::note_restored_backup(&paths, &control)).await?;
        anyhow::Ok(())
    };
    if let Err(error) = noted.await {
        tracing::warn!("this backup will not count as a copy: {error:#}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_server_pauses_at_every_target_unless_it_promotes() {
        let pauses = |set: &[(&'static str, &str)]| {
            pauses_at(&set.iter().map(|(name, value)| (*name, (*value).to_owned())).collect())
        };
        assert!(pauses(&[("recovery_target", "immediate")]));
        assert!(pauses(&[("recovery_target_lsn", "0/3000060"), (ACTION, "pause")]));
        assert!(pauses(&[("recovery_target_xid", "700"), (ACTION, "shutdown")]));
        assert!(!pauses(&[("recovery_target_time", "2026-12-24 17:45:00+01"), (ACTION, "promote")]));
        assert!(!pauses(&[(ACTION, "pause")]), "it recovers to the end of the archive");
    }
}
