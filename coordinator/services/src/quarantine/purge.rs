//! Deletes an entry of the quarantine. First checks which other members have its data, and takes
//! the cluster-wide lock.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use matriarch_api::audit::AuditEvent;
use matriarch_config::NodeName;
use matriarch_core::data_dir::approval::ApprovalLevel;
use matriarch_core::data_dir::{MemberCopy, PurgeAuthorization};
use matriarch_data_dir as data_dir;
use matriarch_data_dir::{approvals, purge};
use matriarch_dcs::{Lsn, Moment};
use matriarch_member::context::Context;
use matriarch_member::evidence;
use matriarch_member::removal::{address, folder, verify_leader, wait_for_cluster_lock, with_cluster_lock};
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::{ConnectTarget, Paths, replication, run_blocking};
use tokio::task::JoinSet;

/// Time to wait for the lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// A request to delete an entry.
#[derive(Debug, Clone)]
pub struct PurgeOrder {
    /// Name of the entry's folder.
    pub entry: String,
    /// Device and inode of its data at the time of the decision.
    pub identity: Option<(u64, u64)>,
    /// The person or the rule that allows the deletion.
    pub authorization: PurgeAuthorization,
    /// Who asked for it, for the audit log.
    pub who: String,
    /// The reason.
    pub why: String,
}

/// Returns which approval the deletion of an entry needs.
///
/// # Errors
/// Fails if the entry cannot be deleted, with the reason.
pub async fn required_approval(context: &Context, entry: &str) -> anyhow::Result<ApprovalLevel> {
    let folder = folder(context, entry)?;
    let identity = data_dir::identity(&purge::content(&folder)).ok();
    let request = permit_request(context, folder, identity, PurgeAuthorization::OnePerson).await?;
    let paths = context.settings.paths.clone();
    Ok(run_blocking(move || purge::required_approval(&paths, &request).map_err(std::io::Error::other))
        .await?)
}

/// Deletes an entry. Returns the freed bytes.
///
/// # Errors
/// Fails if a safety check refuses or the deletion fails.
pub async fn purge(context: &Context, order: PurgeOrder) -> anyhow::Result<u64> {
    let cluster_lock =
        wait_for_cluster_lock(context, "freeing an entry of the quarantine", LOCK_TIMEOUT).await?;
    let work = async {
        let folder = folder(context, &order.entry)?;
        let event = audit_event(context, &folder, order.who, order.why);
        let mut request = permit_request(context, folder, order.identity, order.authorization).await?;
        request.cluster_lock = Some(cluster_lock.clone());
        let paths = context.settings.paths.clone();
        let event = AuditEvent { evidence: format!("{request:?}"), ..event };
        let freed = run_blocking(move || {
            data_dir::audit::purge(&paths, request, &event).map_err(std::io::Error::other)
        })
        .await;
        evidence::save_audit_position(context).await;
        Ok(freed?)
    };
    with_cluster_lock(context, Some(&cluster_lock), work).await
}

/// Writes to the audit log that an interrupted deletion was completed.
pub async fn audit_resumed(context: &Context, entry: &Path) {
    let why = "an interruption had left it half done".to_owned();
    let event = audit_event(context, entry, "matriarch".to_owned(), why);
    tracing::warn!("an interrupted purge was finished: {} is gone", entry.display());
    let paths = context.settings.paths.clone();
    let written =
        run_blocking(move || data_dir::audit::append(&paths, &event).map_err(std::io::Error::other)).await;
    if let Err(error) = written {
        tracing::error!("the audit log lacks the end of a purge: {error}");
    }
    evidence::save_audit_position(context).await;
}

fn audit_event(context: &Context, entry: &Path, who: String, why: String) -> AuditEvent {
    let settings = &context.settings;
    let event =
        data_dir::audit::new_event(settings.node.name.as_str(), data_dir::audit::PURGE, &settings.paths);
    AuditEvent { who, what: entry.display().to_string(), why, ..event }
}

/// Creates a request for a removal permit, with all evidence that only this job has.
async fn permit_request(
    context: &Context,
    entry: PathBuf,
    identity_when_decided: Option<(u64, u64)>,
    authorization: PurgeAuthorization,
) -> anyhow::Result<purge::PurgeRequest> {
    let settings = &context.settings;
    let leader = context.view.leader.as_ref().context("there is no leader: ask again when there is one")?;
    let wal_dir = purge::wal_directory(&entry);
    let is_known = wal_dir.is_some();
    let paths = Paths { data_dir: purge::content(&entry), wal_dir, ..settings.paths.clone() };
    let content = match evidence::content(context, &leader.name, &paths, None).await {
        Ok(mut content) => {
            // If the WAL of the entry was not found, the link may lead to the WAL of another
            // server.
            content.end = content.end.filter(|_| is_known);
            if let Some(leaders) = content.leaders.clone()
                && purge::has_no_commits(&entry)
            {
                (content.timeline, content.switches) = (leaders.timeline, leaders.switches);
                (content.end, content.was_primary) = (Some(Lsn(0)), false);
            }
            Some(content)
        }
        Err(error) => {
            tracing::warn!("what {} holds could not be compared: {error:#}", entry.display());
            None
        }
    };
    let own = &settings.postgres.matriarch;
    Ok(purge::PurgeRequest {
        entry,
        identity_when_decided,
        leadership: Some(verify_leader(context, &leader.name).await?),
        content,
        members: member_copies(context).await,
        min_copies: own.min_copies,
        max_backup_age: own.max_backup_age,
        cluster_lock: None,
        protected: approvals::is_protected(&settings.paths, own.deletion_protection),
        paused: settings.cluster.pause,
        authorization,
    })
}

/// Returns all running servers that answer, including the local one: its data is separate from the
/// quarantine.
async fn member_copies(context: &Context) -> Vec<MemberCopy> {
    let mut queries = JoinSet::new();
    for name in context.view.members.keys() {
        if let Ok((host, port)) = address(context, name) {
            queries.spawn(member_copy(name.clone(), context.settings.remote(&host, port)));
        }
    }
    let mut members = Vec::new();
    while let Some(answer) = queries.join_next().await {
        match answer {
            Ok(Ok(mut member)) => {
                // A WAL receiver also runs on a standby that cannot replay what it gets. Its daemon knows that.
                let record = context.view.members.get(&member.name);
                member.is_current &=
                    record.is_some_and(|record| record.takes_writes() || record.is_streaming());
                members.push(member);
            }
            Ok(Err(error)) => tracing::info!("a member does not count as a copy: {error:#}"),
            Err(error) => tracing::error!(%error, "asking a member failed"),
        }
    }
    members
}

async fn member_copy(name: NodeName, target: ConnectTarget) -> anyhow::Result<MemberCopy> {
    let at = Moment::now();
    let session =
        PostgresSession::open(&target, SessionTimeouts::default()).await.with_context(|| name.to_string())?;
    let position = replication::read_position(&session).await.with_context(|| name.to_string())?;
    Ok(MemberCopy {
        name,
        at,
        system_id: session.system_id(),
        is_current: position.is_current,
        timeline: position.timeline,
        flushed: position.flushed,
    })
}
