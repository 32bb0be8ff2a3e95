//! Collects evidence for moving or deleting a data directory, and writes what was done to the
//! audit log. The evidence is its unreplicated data, the space for a copy, and the state of the
//! cluster in the store. What cannot be determined is `None`.

use std::time::Duration;

use anyhow::Context as _;
use matriarch_api::audit;
use matriarch_api::audit::{AuditEvent, AuditHead};
use matriarch_config::{NodeName, SynchronousMode};
use matriarch_core::RemovalReason;
use matriarch_core::data_dir::{CommitGuarantee, LeaderTimelines, RegisteredCluster, WalEvidence};
use matriarch_data_dir::{RemovalRequest, RequiredSpace, audit as audit_log};
use matriarch_dcs::{Dcs, Lsn, Moment, Timeline};
use matriarch_postgres::controldata::{ControlFile, DbState};
use matriarch_postgres::promote::Promotion;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::unfinished::UnfinishedWork;
use matriarch_postgres::{Paths, controldata, replication, run_blocking, waldump};

use crate::context::Context;
use crate::removal::address;
use crate::restores;

/// Extra space for a copy: the WAL that is written meanwhile, and temporary files.
const EXTRA_SPACE: u64 = 64 << 20;

/// Time limit for the leader to measure its size.
const SIZE_QUERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the disk space for a copy. Call this first: it can take long, and other evidence expires
/// after seconds.
pub async fn space_for_copy(context: &Context, leader: &NodeName) -> Option<RequiredSpace> {
    match leader_size(context, leader).await {
        Ok(size) => Some(RequiredSpace { needed: size + EXTRA_SPACE, ..space_without_copy(context) }),
        Err(error) => {
            tracing::warn!("how much space a copy takes could not be determined: {error:#}");
            None
        }
    }
}

/// Returns the disk space if nothing is copied.
pub fn space_without_copy(context: &Context) -> RequiredSpace {
    RequiredSpace { needed: 0, reserve: context.settings.postgres.matriarch.min_free_space }
}

/// Adds the content of the directory and the disk space to a request, for the safety checks 5 and
/// 6.
pub async fn complete(
    context: &Context,
    request: &mut RemovalRequest,
    leader: &NodeName,
    space: Option<RequiredSpace>,
) {
    request.space = space;
    match content(context, leader, &context.settings.paths, context.session.as_deref()).await {
        Ok(content) => request.content = Some(content),
        Err(error) => tracing::warn!("what this data directory holds could not be compared: {error:#}"),
    }
}

/// Returns what a directory contains, and the timeline history of the leader.
pub async fn content(
    context: &Context,
    leader: &NodeName,
    paths: &Paths,
    session: Option<&PostgresSession>,
) -> anyhow::Result<WalEvidence> {
    let at = Moment::now();
    // The job may have stopped this server already.
    let from_server = match session {
        Some(session) => wal_of_running_server(session).await.ok(),
        None => None,
    };
    let local_wal = match from_server {
        Some(local_wal) => local_wal,
        None => wal_of_stopped_server(paths).await?,
    };
    let (wal_paths, timeline) = (paths.clone(), local_wal.timeline);
    let (mark, switches, began_as_leader) = run_blocking(move || {
        let switches = replication::local_history(&wal_paths.wal(), timeline)?.unwrap_or_default();
        let is_own =
            switches.last().is_some_and(|last| Promotion::has_made(&wal_paths, last.timeline, last.at));
        Ok((UnfinishedWork::Rewind.read(&wal_paths)?, switches, is_own))
    })
    .await?;
    let (leaders, promise) =
        (leader_timelines(context, leader).await?, sync_guarantee(context, leader, timeline).await?);
    Ok(WalEvidence {
        at,
        // A new copy has a mark too, but no backup of its WAL.
        is_being_rewound: mark.is_some_and(|mark| !mark.restored && (!mark.done || mark.log.is_some())),
        timeline: local_wal.timeline,
        end: local_wal.end,
        was_primary: local_wal.was_primary,
        began_as_leader,
        switches: switches.iter().map(|switch| (switch.timeline, switch.at)).collect(),
        leaders: Some(leaders),
        promise,
    })
}

/// The end of the WAL in a directory.
struct DirectoryWal {
    timeline: Timeline,
    end: Option<Lsn>,
    was_primary: bool,
}

async fn wal_of_running_server(session: &PostgresSession) -> anyhow::Result<DirectoryWal> {
    let server_status = session.status().await?;
    Ok(DirectoryWal {
        timeline: server_status.timeline,
        end: Some(server_status.position()),
        was_primary: !server_status.in_recovery,
    })
}

async fn wal_of_stopped_server(paths: &Paths) -> anyhow::Result<DirectoryWal> {
    let control = controldata::read_or_infer(paths).await.context("reading the control file")?;
    let standby = matches!(control.state, DbState::ShutDownInRecovery | DbState::InArchiveRecovery)
        || paths.standby_signal().exists();
    let timeline =
        if standby { control.timeline.max(control.min_recovery_timeline) } else { control.timeline };
    let end = match (standby, control.state) {
        (false, DbState::ShutDown) => waldump::end_of_checkpoint(paths, &control).await.ok(),
        _ => {
            let written = control.min_recovery.max(control.checkpoint);
            let last = ControlFile { timeline, ..control.clone() };
            // The WAL receiver may have written and acknowledged more than was replayed.
            waldump::end_of_wal(paths, &last, written).await.ok().flatten()
        }
    };
    let was_primary = !standby && control.state == DbState::ShutDown;
    Ok(DirectoryWal { timeline, end, was_primary })
}

async fn leader_timelines(context: &Context, leader: &NodeName) -> anyhow::Result<LeaderTimelines> {
    let (host, port) = address(context, leader)?;
    let session =
        PostgresSession::open(&context.settings.remote(&host, port), SessionTimeouts::default()).await?;
    let at = Moment::now();
    let leader_history =
        replication::timeline_history(&session).await.context("reading the leader's history")?;
    let sql = "SELECT CASE WHEN pg_is_in_recovery() THEN '0/0' ELSE pg_current_wal_lsn() END";
    let rows = session.simple(sql).await?;
    let written = rows.first().and_then(|row| row.first()?.as_deref()?.parse().ok());
    Ok(LeaderTimelines {
        member: leader.clone(),
        at,
        timeline: leader_history.timeline,
        switches: leader_history.switches.iter().map(|switch| (switch.timeline, switch.at)).collect(),
        written: written.context("the leader reported no WAL position")?,
    })
}

/// Returns which standbys a commit waits for now, from the cluster's settings and the leader's sync
/// record. `timeline` is that of the data directory.
async fn sync_guarantee(
    context: &Context,
    leader: &NodeName,
    timeline: Timeline,
) -> anyhow::Result<CommitGuarantee> {
    let cluster = &context.settings.cluster;
    if cluster.synchronous.mode == SynchronousMode::Off || cluster.standby_cluster.is_some() {
        return Ok(CommitGuarantee::Asynchronous);
    }
    // If this record cannot be read, the stricter rule below applies.
    let restores = restores::past_restores(&context.dcs).await.unwrap_or_default();
    if restores.iter().any(|restore| restore.before.timeline == timeline.0) {
        return Ok(CommitGuarantee::LeftByRestore);
    }
    let view = context.dcs.load().await.context("reading the record of synchronous standbys")?;
    let record = view.sync.map(|sync| sync.value);
    let is_leader = |named: &str| named.eq_ignore_ascii_case(leader.as_str());
    let record = record.filter(|record| record.leader.as_deref().is_some_and(is_leader));
    Ok(CommitGuarantee::Synchronous { whole: record.and_then(|record| record.whole) })
}

/// Returns the size of the leader's server, without other tablespaces.
async fn leader_size(context: &Context, leader: &NodeName) -> anyhow::Result<u64> {
    let (host, port) = address(context, leader)?;
    // The server reads the size of each file, and there can be a million.
    let timeouts = SessionTimeouts { deadline: SIZE_QUERY_TIMEOUT, statement_timeout: SIZE_QUERY_TIMEOUT };
    let session = PostgresSession::open(&context.settings.remote(&host, port), timeouts).await?;
    let rows = session.simple("SELECT pg_tablespace_size('pg_default')").await?;
    let size = rows.first().and_then(|row| row.first()?.as_deref()?.parse().ok());
    size.context("the leader reported no size")
}

/// Returns what the store contains about the cluster.
pub async fn registered(context: &Context) -> Option<RegisteredCluster> {
    let at = Moment::now();
    let view = context.dcs.load().await.ok()?;
    Some(RegisteredCluster { at, initialize: view.initialize })
}

/// Creates the audit record of a planned action on the data directory.
pub fn audit_event(context: &Context, what: &str, removal_reason: RemovalReason) -> AuditEvent {
    let event = audit_log::new_event(context.settings.node.name.as_str(), what, &context.settings.paths);
    let who = match removal_reason {
        RemovalReason::Reinitialize | RemovalReason::PointInTime => {
            "an operator, by request for this node".to_owned()
        }
        RemovalReason::UnfinishedBootstrap
        | RemovalReason::FailedRewind
        | RemovalReason::FailedCatchUp
        | RemovalReason::LastCopy
        | RemovalReason::Diverged
        | RemovalReason::FailedRestore
        | RemovalReason::OtherVersion
        | RemovalReason::PartnerLeads => event.who.clone(),
    };
    AuditEvent {
        who,
        why: format!("{removal_reason:?}"),
        evidence: "see the entry's ticket".to_owned(),
        ..event
    }
}

/// Writes to the audit log that an operator's request was refused.
pub async fn audit_refusal(context: &Context, why: &anyhow::Error) {
    let event = AuditEvent {
        outcome: format!("refused: {why:#}"),
        evidence: String::new(),
        ..audit_event(context, audit_log::EXCHANGE, RemovalReason::Reinitialize)
    };
    let paths = context.settings.paths.clone();
    let written =
        run_blocking(move || audit_log::append(&paths, &event).map_err(std::io::Error::other)).await;
    if let Err(error) = written {
        tracing::error!("the audit log lacks a refusal: {error}");
    }
    save_audit_position(context).await;
}

/// Saves the last line of the audit log in the store.
pub async fn save_audit_position(context: &Context) {
    let me = &context.settings.node.name;
    let known = context.view.protection.audits.get(me).map(String::as_str);
    record_in_store(me, &context.settings.paths, &context.dcs, known).await;
}

/// Like `save_audit_position`. `known` is the line that the store has now.
pub async fn record_in_store(me: &NodeName, paths: &Paths, dcs: &Dcs, known: Option<&str>) {
    let log_paths = paths.clone();
    let text = match run_blocking(move || audit_log::read(&log_paths).map_err(std::io::Error::other)).await {
        Ok(text) => text,
        Err(error) => return tracing::error!("the audit log cannot be read: {error}"),
    };
    let known = known.and_then(AuditHead::read);
    let head = audit::verify(&text, None).head;
    if known.as_ref().is_some_and(|known| !audit::contains(&text, known)) {
        return tracing::error!(
            "this node's audit log does not contain the line recorded in the store: lines are missing; see \
             matriarchctl audit verify"
        );
    }
    if head.number == 0 || known.as_ref() == Some(&head) {
        return;
    }
    if let Err(error) = dcs.write_audit(me, &head.to_string()).await {
        // The next action sends its own line.
        tracing::warn!("the audit log's last line is not yet recorded in the store: {error}");
    }
}
