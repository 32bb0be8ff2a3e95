//! Prepares the standbys before the leader stops its Postgres for a handover. Clients still work meanwhile.

use std::time::Duration;

use anyhow::ensure;
use matriarch_api::command::warm::{WARM_UP, WarmUp};
use matriarch_dcs::PostgresState;
use matriarch_dcs::url::call_url;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::run_blocking;
use tokio::task::JoinSet;

use crate::jobs::JobContext;

/// Time limit for the switch to a new WAL segment before a switchover.
const WAL_SWITCH_TIMEOUT: Duration = Duration::from_secs(2);
/// That switch needs this much free space, in bytes. It is the largest size of a segment.
const WAL_SWITCH_SPACE: u64 = 1 << 30;
/// Time to wait for a standby that can lead. It connects again within 5 s (`wal_retrieve_retry_interval`).
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a switchover waits for the candidates' caches. Its caller waits 20 s for the result.
const WARM_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for one call about that, which is answered within 2 s.
const WARM_UP_CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two looks at the standbys.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Prepares a switchover, or a handover without a request, such as that of a daemon that stops. The handover goes on
/// if this fails.
pub(super) async fn prepare(context: &JobContext) {
    if context.refusable {
        if tokio::time::timeout(WARM_UP_TIMEOUT, warm_up_candidates(context)).await.is_err() {
            tracing::info!("the switchover does not wait any longer for the cache of the next leader");
        }
        // This only makes the switchover shorter. It has waited for its candidate already.
        let _ = tokio::time::timeout(WAL_SWITCH_TIMEOUT, begin_wal_segment(context)).await;
    } else if tokio::time::timeout(CONNECTION_TIMEOUT, wait_for_successor(context)).await.is_err() {
        tracing::warn!(
            "no member that can lead streams from here, so the next leader may lack the last commits"
        );
    }
}

/// Lets the members that the request allows read the rest of this server's working set. Returns when they are done, or
/// do not answer.
async fn warm_up_candidates(context: &JobContext) {
    let Some(request) = &context.view.failover else { return };
    let mut calls = JoinSet::new();
    for (name, member) in &context.view.members {
        let is_candidate =
            request.value.allows(name, member) && member.is_streaming() && member.tags.may_lead();
        let (Some(url), true) = (&member.api_url, is_candidate && !member.runs_patroni()) else { continue };
        let (client, url) =
            (context.client.clone(), call_url(url, WARM_UP.route.path.trim_start_matches('/')));
        calls.spawn(async move {
            while let Ok(answer) = client.ask("POST", &url, None, WARM_UP_CALL_TIMEOUT).await
                && serde_json::from_slice(&answer.body).is_ok_and(|progress: WarmUp| !progress.is_done)
            {
            }
        });
    }
    calls.join_all().await;
}

/// Returns when a member that can lead streams from this server, or when no such member runs. A shutdown sends the
/// last WAL only to connected standbys, and just after a start or a promotion there are none.
async fn wait_for_successor(context: &JobContext) {
    const CONNECTED: &str =
        "SELECT application_name FROM pg_catalog.pg_stat_replication WHERE state IN ('catchup', 'streaming')";
    let Some(session) = &context.session else { return };
    let mut is_first = true;
    // A server that does not answer is stopped without this wait.
    while let Ok(rows) = session.simple(CONNECTED).await {
        let names = possible_successors(context);
        let mut connected = rows.iter().flatten().flatten();
        if names.is_empty()
            || connected.any(|standby| names.iter().any(|name| standby.eq_ignore_ascii_case(name)))
        {
            return;
        }
        if std::mem::take(&mut is_first) {
            tracing::info!("waiting for a standby before the stop: {} may connect", names.join(" or "));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the other members that run and can lead. It uses the newest view, because they may be stopped too.
pub(super) fn possible_successors(context: &JobContext) -> Vec<String> {
    let view = context.dcs.newest_view().unwrap_or_default();
    let can_lead = view.members.iter().filter(|(name, member)| {
        **name != context.settings.node.name
            && member.state.is_any_of(&[
                PostgresState::Running,
                PostgresState::Starting,
                PostgresState::Restarting,
            ])
            && member.tags.may_lead()
    });
    can_lead.map(|(name, _)| name.to_string()).collect()
}

/// Switches to a new WAL segment while clients still work, and waits until the standbys have the old one. After the
/// promotion, each standby receives the current segment again from its beginning. With `archive_mode`, the shutdown
/// itself switches.
async fn begin_wal_segment(context: &JobContext) -> anyhow::Result<()> {
    // The standbys receive the unused rest of the segment too, and synchronous commits wait for that.
    const SWITCH: &str = "SELECT pg_catalog.pg_switch_wal() FROM pg_catalog.pg_control_init() \
         WHERE pg_catalog.current_setting('archive_mode') = 'off' AND CASE WHEN NOT pg_catalog.pg_is_in_recovery() \
         THEN bytes_per_wal_segment - (pg_catalog.pg_walfile_name_offset(pg_catalog.pg_current_wal_lsn())).file_offset \
           < LEAST(bytes_per_wal_segment / 2, 8 * 1024 * 1024) END";
    let wal = context.settings.paths.wal();
    let space = run_blocking(move || Ok(rustix::fs::statvfs(&wal)?)).await?;
    ensure!(space.f_bavail.saturating_mul(space.f_frsize) > WAL_SWITCH_SPACE, "the disk is nearly full");
    let session = PostgresSession::open(&context.settings.local(), SessionTimeouts::default()).await?;
    if session.simple_within(SWITCH, WAL_SWITCH_TIMEOUT).await?.is_empty() {
        return Ok(());
    }
    // The checkpoint is the first record in the new segment, so all servers create that file now.
    session.checkpoint(WAL_SWITCH_TIMEOUT).await?;
    const BEHIND: &str = "SELECT 1 FROM pg_catalog.pg_stat_replication, pg_catalog.pg_control_checkpoint() \
         WHERE state = 'streaming' AND flush_lsn <= checkpoint_lsn";
    while !session.simple(BEHIND).await?.is_empty() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
