//! What each job needs that moves or deletes data: the lock of the cluster, and the proof that the leader is alive.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use matriarch_config::NodeName;
use matriarch_core::data_dir::{LeaderAnswer, LeaderEvidence};
use matriarch_data_dir as data_dir;
use matriarch_data_dir::LockAttempt;
use matriarch_dcs::{Initialize, Moment, SystemId};
use matriarch_postgres::ConnectTarget;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};

use crate::context::Context;

/// Returns the host and port that a member published for its server.
pub fn address(context: &Context, member: &NodeName) -> anyhow::Result<(String, u16)> {
    if member.as_str() == matriarch_core::PARTNER {
        return context.partner.clone().context("no server of the partner cluster takes writes");
    }
    let record = context.view.members.get(member);
    record
        .and_then(|record| record.postgres_address())
        .with_context(|| format!("{member} has published no address"))
}

/// Waits for the cluster-wide lock for moving or deleting a data directory.
pub async fn wait_for_cluster_lock(
    context: &Context,
    what: &str,
    time_limit: Duration,
) -> anyhow::Result<LockAttempt> {
    let settings = &context.settings;
    LockAttempt::wait(&context.dcs, settings.cluster.ttl, &settings.node.name, what, time_limit).await
}

/// Does `work` while the lock is held, then releases it.
pub async fn with_cluster_lock<T>(
    context: &Context,
    cluster_lock: Option<&LockAttempt>,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let Some(cluster_lock) = cluster_lock else { return work.await };
    let done = cluster_lock.hold(&context.dcs, work).await;
    cluster_lock.clone().release(&context.dcs).await;
    done
}

/// Reads the leader key twice, and asks the leader's server between the two reads.
pub async fn verify_leader(context: &Context, leader: &NodeName) -> anyhow::Result<LeaderEvidence> {
    let at = Moment::now();
    let first = context.dcs.load().await?;
    let holder = first.leader.as_ref().context("there is no leader")?;
    let (host, port) = address(context, leader)?;
    let mut answer = query_leader(&context.settings.remote(&host, port)).await;
    let is_partner = leader.as_str() == matriarch_core::PARTNER;
    anyhow::ensure!(!is_partner || first.modes().standby_cluster, "this is no longer a standby cluster");
    if let Some(answer) = answer.as_mut().filter(|_| !is_partner) {
        answer.leads |= first.modes().standby_cluster;
    }
    let second = context.dcs.load().await.ok().and_then(|view| Some(view.leader?.epoch));
    let cluster: Option<SystemId> = match first.initialize {
        Initialize::Done(id) => Some(id),
        _ => None,
    };
    Ok(LeaderEvidence {
        me: context.settings.node.name.clone(),
        leader: if is_partner { leader } else { &holder.name }.clone(),
        at,
        first: holder.epoch,
        second,
        cluster,
        answer,
    })
}

async fn query_leader(target: &ConnectTarget) -> Option<LeaderAnswer> {
    let at = Moment::now();
    let session = PostgresSession::open(target, SessionTimeouts::default()).await.ok()?;
    let in_recovery = session.is_in_recovery().await.ok()?;
    Some(LeaderAnswer { at, system_id: session.system_id(), leads: !in_recovery })
}

/// Returns the folder of an entry. Fails if the quarantine has no entry with this name.
pub fn folder(context: &Context, entry: &str) -> anyhow::Result<PathBuf> {
    let quarantine = &context.settings.node.matriarch.quarantine_dir;
    let is_there = data_dir::list::list(quarantine)?.iter().any(|found| found.name == entry);
    anyhow::ensure!(is_there, "the quarantine has no entry {entry:?}: see matriarchctl quarantine list");
    Ok(quarantine.join(entry))
}
