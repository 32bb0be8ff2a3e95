//! Creates, clones and retires data directories.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use matriarch_config::{NodeName, ReplicaMethod, StandbyCluster};
use matriarch_core::RemovalReason;
use matriarch_core::data_dir::{LeaderEvidence, RemovalSettings};
use matriarch_data_dir as data_dir;
use matriarch_data_dir::RemovalRequest;
use matriarch_dcs::{Initialize, SystemId};
use matriarch_member::removal::{address, verify_leader, wait_for_cluster_lock, with_cluster_lock};
use matriarch_member::settings::login;
use matriarch_member::{evidence, settings};
use matriarch_postgres::clone::CloneOptions;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::unfinished::{UnfinishedMark, UnfinishedWork};
use matriarch_postgres::{Paths, clone, conf, initdb as tool, paths, process, run_blocking};

use crate::jobs::{JobContext, JobEffect, archive, bootstrap};

/// Time limit for killing all processes of the instance.
pub(super) const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time to wait for the cluster-wide lock. After that, the job is tried again later.
pub(super) const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for crash recovery in single-user mode.
pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Checks before a bootstrap or clone that the server can use its directories and listen on its
/// port. No server of this instance runs now.
fn check_dirs_and_port(context: &JobContext) -> anyhow::Result<()> {
    let settings = &context.settings;
    conf::check_unused(&settings.paths)?;
    if let Some(obstacle) = paths::obstacles(&settings.paths, &settings.postgres.parameters).first() {
        bail!("{obstacle}");
    }
    let mut taken = settings::ports_in_use(&context.settings.node).into_iter();
    match taken.find(|(key, _)| *key == "postgresql.listen") {
        None => Ok(()),
        Some((key, address)) => {
            bail!(
                "{key}: {address} is already in use: stop the process listening there, or choose another port"
            )
        }
    }
}

/// Creates a new database cluster. It is marked as unfinished until its first start succeeds.
pub async fn initdb(context: &JobContext) -> anyhow::Result<JobEffect> {
    check_dirs_and_port(context)?;
    let settings = &context.settings;
    if let matriarch_config::BootstrapMethod::Custom(method) = &settings.node.bootstrap.method {
        return bootstrap::bootstrap(context, method).await;
    }
    (context.check_repository)(settings).await?;
    let new_dir = {
        let paths = settings.paths.clone();
        run_blocking(move || {
            // Check first that the directory is empty: a volume may have been mounted there just now, and
            // marked data would be moved to the quarantine.
            let new_dir = data_dir::create_empty(&paths).map_err(std::io::Error::other)?;
            let mark =
                UnfinishedMark { what: "bootstrap of a new cluster".into(), ..UnfinishedMark::default() };
            UnfinishedWork::Bootstrap.mark(&paths, &mark)?;
            Ok(new_dir)
        })
        .await?
    };
    let arguments = &settings.node.bootstrap.initdb;
    let new_dir = free_places(context, new_dir, places_outside(arguments, Vec::new())).await?;
    let superuser = login(&settings.node.postgresql.roles.superuser);
    let complete = tool::initdb(&settings.paths, new_dir.path(), arguments, &superuser).await?;
    install(context, new_dir, complete).await?;
    if settings.postgres.pg_hba.is_none() && arguments.trust_the_host() {
        tracing::warn!(
            "initdb allows every user of this host to connect without a password, whatever bootstrap.pg_hba says after that: write \
             {{auth: scram-sha-256}} into bootstrap.initdb, or all of pg_hba.conf into postgresql.pg_hba"
        );
    }
    if settings.postgres.pg_hba.is_none() && !settings.node.bootstrap.pg_hba.is_empty() {
        conf::append_hba(&settings.paths, &settings.node.bootstrap.pg_hba)?;
    }
    Ok(JobEffect::DataReplaced)
}

async fn install(
    context: &JobContext,
    new_dir: data_dir::NewDataDir,
    complete: matriarch_postgres::CompleteDataDir,
) -> anyhow::Result<()> {
    let paths = context.settings.paths.clone();
    run_blocking(move || {
        data_dir::install(&paths, new_dir, complete).map_err(std::io::Error::other)?;
        forget_rewind(&paths)
    })
    .await?;
    Ok(())
}

/// Removes the mark of an interrupted rewind after a new data directory was made. The marked one is
/// gone, for example because the operator deleted it. The new one would be rewound, not started.
pub(super) fn forget_rewind(paths: &Paths) -> std::io::Result<()> {
    match UnfinishedWork::Rewind.read(paths)? {
        Some(mark) if !mark.done => UnfinishedWork::Rewind.clear(paths).map(drop),
        _ => Ok(()),
    }
}

/// Clones another member into the empty data directory, with the first method that succeeds. If
/// `basebackup_only`, only `pg_basebackup` is used.
pub async fn clone(
    context: &JobContext,
    from: &NodeName,
    basebackup_only: bool,
) -> anyhow::Result<JobEffect> {
    check_dirs_and_port(context)?;
    // If the directory was deleted under a primary, the operator has asked for this copy.
    let paths = context.settings.paths.clone();
    run_blocking(move || UnfinishedWork::Vanished.clear(&paths)).await?;
    let methods = match basebackup_only {
        true => &[ReplicaMethod::Basebackup][..],
        false => &context.settings.postgres.cloning.create_replica_methods,
    };
    try_methods(context, methods.iter(), CloneSource::Member(from)).await
}

/// Creates a replica without a leader, with the first method of the operator that supports that.
pub async fn restore(context: &JobContext) -> anyhow::Result<JobEffect> {
    let methods = context.settings.postgres.cloning.create_replica_methods.iter();
    try_methods(context, methods.filter(|method| method.needs_no_leader()), CloneSource::Nothing).await
}

/// Creates the first member of a standby cluster from the other cluster (P203).
pub async fn clone_remote(context: &JobContext) -> anyhow::Result<JobEffect> {
    let remote =
        context.settings.cluster.standby_cluster.as_ref().context("standby_cluster is no longer set")?;
    try_methods(
        context,
        context.settings.postgres.cloning.first_standby_methods.iter(),
        CloneSource::Remote(remote),
    )
    .await
}

/// What a new data directory is copied from.
#[derive(Debug, Clone, Copy)]
pub enum CloneSource<'a> {
    /// A member of this cluster.
    Member(&'a NodeName),
    /// The other cluster that this standby cluster follows.
    Remote(&'a StandbyCluster),
    /// No server: the operator's command restores a backup.
    Nothing,
}

async fn try_methods(
    context: &JobContext,
    methods: impl Iterator<Item = &ReplicaMethod>,
    from: CloneSource<'_>,
) -> anyhow::Result<JobEffect> {
    let mut last_error = None;
    for method in methods {
        let result = match (method, from) {
            (ReplicaMethod::Custom(custom), _) => bootstrap::clone(context, custom, from).await,
            (ReplicaMethod::Basebackup, CloneSource::Member(from)) => basebackup(context, from).await,
            (ReplicaMethod::Basebackup, CloneSource::Remote(remote)) => {
                basebackup_remote(context, remote).await
            }
            (ReplicaMethod::Basebackup, CloneSource::Nothing) => {
                Err(anyhow::anyhow!("there is no server to copy"))
            }
        };
        match result {
            Ok(effect) => {
                tracing::info!("replica has been created using {}", method.name());
                return Ok(effect);
            }
            Err(error) => {
                let error = error.context(format!("creating a standby with {} failed", method.name()));
                if let Some(before) = last_error.replace(error) {
                    tracing::error!("{before:#}");
                }
            }
        }
    }
    Err(last_error.unwrap_or_else(|| anyhow::anyhow!("postgresql.create_replica_methods names none")))
}

async fn basebackup(context: &JobContext, from: &NodeName) -> anyhow::Result<JobEffect> {
    let Initialize::Done(system_id) = context.view.initialize else {
        anyhow::bail!("the store does not say which cluster this is (initialize)");
    };
    let (host, port) = address(context, from)?;
    copy(context, &host, port, Some(system_id)).await
}

/// Copies the first server of the other cluster that can be copied.
async fn basebackup_remote(context: &JobContext, remote: &StandbyCluster) -> anyhow::Result<JobEffect> {
    let hosts = remote.host.as_deref().context("standby_cluster names no host to clone from")?;
    let mut last = None;
    for host in hosts.split(',').filter(|host| !host.is_empty()) {
        match copy(context, host, remote.port, None).await {
            Ok(effect) => return Ok(effect),
            Err(error) => last = Some(error.context(format!("cloning from {host}:{}", remote.port))),
        }
    }
    Err(last.unwrap_or_else(|| anyhow::anyhow!("standby_cluster names no host to clone from")))
}

/// Copies a running server into the empty data directory with `pg_basebackup`.
async fn copy(
    context: &JobContext,
    host: &str,
    port: u16,
    system_id: Option<SystemId>,
) -> anyhow::Result<JobEffect> {
    let settings = &context.settings;
    let new_dir = {
        let paths = settings.paths.clone();
        run_blocking(move || {
            let new_dir = data_dir::create_empty(&paths).map_err(std::io::Error::other)?;
            // The mark of a bootstrap that left no files would send the new copy to the quarantine.
            UnfinishedWork::Bootstrap.clear(&paths)?;
            Ok(new_dir)
        })
        .await?
    };
    let places =
        places_outside(&settings.postgres.cloning.basebackup, tablespaces(context, host, port).await);
    let new_dir = free_places(context, new_dir, places).await?;
    let options = CloneOptions {
        source: settings.source(host, port),
        system_id,
        options: settings.postgres.cloning.basebackup.clone(),
        version: settings.version,
    };
    let complete = clone::clone(&settings.paths, new_dir.path(), &options, &context.progress).await?;
    install(context, new_dir, complete).await?;
    let paths = settings.paths.clone();
    run_blocking(move || conf::restore_copies(&paths).map_err(std::io::Error::other)).await?;
    Ok(JobEffect::DataReplaced)
}

/// Empties directories outside of a new data directory: what a lost one left there is moved aside.
async fn free_places(
    context: &JobContext,
    new_dir: data_dir::NewDataDir,
    places: Vec<PathBuf>,
) -> anyhow::Result<data_dir::NewDataDir> {
    let (paths, quarantine) =
        (context.settings.paths.clone(), context.settings.node.matriarch.quarantine_dir.clone());
    let (new_dir, moved) = run_blocking(move || {
        let moved = data_dir::free_places(&paths, &quarantine, &places).map_err(std::io::Error::other)?;
        new_dir.reserve(&places).map_err(std::io::Error::other)?;
        Ok((new_dir, moved))
    })
    .await?;
    for aside in moved {
        tracing::warn!(
            "{} has the WAL or a tablespace of a data directory that is gone: remove it if you do not need its data",
            aside.display()
        );
    }
    Ok(new_dir)
}

/// Returns where `pg_basebackup` or `initdb` will put WAL and tablespaces outside of the data
/// directory.
fn places_outside(options: &matriarch_config::ToolArguments, tablespaces: Vec<PathBuf>) -> Vec<PathBuf> {
    let mapped: BTreeMap<PathBuf, PathBuf> = tablespace_mapping(options).collect();
    let tablespaces = tablespaces.into_iter().map(|old| mapped.get(&old).cloned().unwrap_or(old));
    let wal = options.as_slice().iter().filter_map(|option| option.strip_prefix("--waldir="));
    wal.map(PathBuf::from).chain(tablespaces).collect()
}

/// Returns the option `tablespace-mapping`: locations on the source, each with the one to use here.
pub(super) fn tablespace_mapping(
    options: &matriarch_config::ToolArguments,
) -> impl Iterator<Item = (PathBuf, PathBuf)> {
    let mappings =
        options.as_slice().iter().filter_map(|option| option.strip_prefix("--tablespace-mapping="));
    mappings.filter_map(|mapping| mapping.split_once('=')).map(|(old, new)| (old.into(), new.into()))
}

/// Returns the tablespaces of a server. If it does not answer, returns none, because the clone then
/// fails too.
async fn tablespaces(context: &JobContext, host: &str, port: u16) -> Vec<PathBuf> {
    let query = async {
        let session =
            PostgresSession::open(&context.settings.remote(host, port), SessionTimeouts::default()).await?;
        session.simple("SELECT pg_tablespace_location(oid) FROM pg_tablespace").await
    };
    let rows = query.await.unwrap_or_else(|error| {
        tracing::debug!("{host}:{port} does not report its tablespaces: {error}");
        Vec::new()
    });
    let places = rows.into_iter().filter_map(|row| row.into_iter().next()?.map(PathBuf::from));
    places.filter(|place| place.is_absolute()).collect()
}

/// Moves the data directory to the quarantine, if the safety checks pass.
pub async fn retire(
    context: &JobContext,
    removal_reason: RemovalReason,
    leader: Option<&NodeName>,
) -> anyhow::Result<JobEffect> {
    retire_of(context, removal_reason, leader, context.directory).await
}

/// Like `retire`, for the directory with this device and inode.
pub(super) async fn retire_of(
    context: &JobContext,
    removal_reason: RemovalReason,
    leader: Option<&NodeName>,
    directory: Option<(u64, u64)>,
) -> anyhow::Result<JobEffect> {
    let settings = &context.settings;
    // An unfinished bootstrap is not a copy of any data, so the cluster-wide lock is not needed.
    let cluster_lock = match removal_reason {
        RemovalReason::UnfinishedBootstrap => None,
        _ => Some(wait_for_cluster_lock(context, "moving a data directory aside", LOCK_TIMEOUT).await?),
    };
    let copy_source = leader.filter(|_| removal_reason != RemovalReason::UnfinishedBootstrap);
    let work = async {
        let space = match copy_source {
            Some(leader) => evidence::space_for_copy(context, leader).await,
            None => None,
        };
        let verify_and_stop = async || {
            let leadership = match leader {
                Some(leader) => Some(verify_leader(context, leader).await?),
                None => None,
            };
            anyhow::Ok((leadership, process::kill_all(&settings.paths, KILL_TIMEOUT).await?))
        };
        if !matches!(removal_reason, RemovalReason::UnfinishedBootstrap | RemovalReason::OtherVersion) {
            verify_and_stop().await?;
            archive::archive_before_replacement(context).await;
        }
        // The archive can be slow, and all evidence must be fresh.
        let (leadership, stopped) = verify_and_stop().await?;
        let paths = settings.paths.clone();
        let mut request = RemovalRequest {
            identity_when_decided: directory,
            ..permit_request(context, removal_reason, leadership)?
        };
        request.cluster_lock.clone_from(&cluster_lock);
        match copy_source {
            Some(leader) => evidence::complete(context, &mut request, leader, space).await,
            None => request.registered = evidence::registered(context).await,
        }
        let event = evidence::audit_event(context, data_dir::audit::RETIRE, removal_reason);
        let retired = run_blocking(move || {
            let entry =
                data_dir::audit::retire(&paths, stopped, request, &event).map_err(std::io::Error::other)?;
            UnfinishedWork::Bootstrap.clear(&paths)?;
            UnfinishedWork::Rewind.clear(&paths)?;
            Ok(entry)
        });
        let entry = retired.await;
        evidence::save_audit_position(context).await;
        Ok(entry?)
    };
    let entry = with_cluster_lock(context, cluster_lock.as_ref(), work).await?;
    tracing::warn!("the data directory was moved aside intact to {}", entry.display());
    Ok(JobEffect::DataReplaced)
}

/// Checks whether a new copy that the operator asked for would be allowed, if Postgres were
/// stopped.
pub async fn check_reinitialize(context: &JobContext, leader: &NodeName) -> anyhow::Result<()> {
    let space = evidence::space_for_copy(context, leader).await;
    let leadership = verify_leader(context, leader).await?;
    let mut request = permit_request(context, RemovalReason::Reinitialize, Some(leadership))?;
    evidence::complete(context, &mut request, leader, space).await;
    let paths = context.settings.paths.clone();
    run_blocking(move || data_dir::check_without_stopping(&paths, &request).map_err(std::io::Error::other))
        .await?;
    Ok(())
}

/// Creates a request for a removal permit, with all evidence that only this job has.
pub(super) fn permit_request(
    context: &JobContext,
    removal_reason: RemovalReason,
    leadership: Option<LeaderEvidence>,
) -> anyhow::Result<RemovalRequest> {
    let settings = &context.settings;
    Ok(RemovalRequest {
        quarantine: settings.node.matriarch.quarantine_dir.clone(),
        identity_when_decided: context.directory,
        leadership,
        copy: None,
        cluster_lock: None,
        content: None,
        space: None,
        registered: None,
        known_names: paths::names_in_parameters(&settings.paths.data_dir, &settings.postgres.parameters),
        permission: RemovalSettings {
            removal_reason,
            after_failed_rewind: settings.postgres.repair.remove_data_directory_on_rewind_failure,
            when_diverged: settings.postgres.repair.remove_data_directory_on_diverged_timelines,
            named: (removal_reason == RemovalReason::Reinitialize).then(|| settings.node.name.clone()),
            our_marker: UnfinishedWork::Bootstrap.read(&settings.paths)?.is_some(),
            paused: settings.cluster.pause && removal_reason != RemovalReason::Reinitialize,
            protected: data_dir::approvals::is_protected(
                &settings.paths,
                settings.postgres.matriarch.deletion_protection,
            ),
            loss_agreed: removal_reason == RemovalReason::Reinitialize
                && data_dir::approvals::loss_agreed(&settings.paths),
        },
        why: format!("{removal_reason:?}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_directory_is_not_taken_for_a_half_rewound_one() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("pg"));
        forget_rewind(&paths).unwrap();
        for done in [false, true] {
            UnfinishedWork::Rewind
                .mark(&paths, &UnfinishedMark { done, minimum_lsn: Some(7), ..UnfinishedMark::default() })
                .unwrap();
            forget_rewind(&paths).unwrap();
            assert_eq!(UnfinishedWork::Rewind.read(&paths).unwrap().is_some(), done);
        }
    }
}
