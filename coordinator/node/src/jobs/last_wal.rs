//! Sends the last WAL of a stopped primary to a standby. `node/last_wal.rs` receives it
//! (docs/src/design.md#last-wal).

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use matriarch_api::command::peers::LastWalBody;
use matriarch_api::sealing::SealingKey;
use matriarch_config::{NodeName, SynchronousMode};
use matriarch_core::LAST_WAL_TIMEOUT;
use matriarch_dcs::url::call_url;
use matriarch_dcs::{ClusterView, Lsn, Moment, SystemId, Timeline};
use matriarch_member::settings::Settings;
use matriarch_postgres::controldata::{ControlFile, DbState};
use matriarch_postgres::last_wal::WalFiles;
use matriarch_postgres::{controldata, run_blocking, waldump};
use serde_json::json;

use crate::jobs::{JobContext, JobEffect};

/// The most WAL in one request, in bytes. In Base64 it fits into the limit for a body.
const PIECE_SIZE: u64 = 512 << 10;
/// Time limit for one piece, and for a replay that does not advance.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause before the standby is asked again how far it has replayed.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// WAL that this standby got from the daemon of the leader, and has not replayed yet.
#[derive(Debug, Clone, Copy)]
pub struct ReceivedWal {
    /// Its timeline.
    pub timeline: Timeline,
    /// Its first byte.
    pub start: Lsn,
    /// The end of its last record.
    pub end: Lsn,
}

/// Returns the key that encrypts the last WAL. It depends on the password of the replication user, because
/// that user may read all WAL through replication too.
pub fn key(settings: &Settings, view: &ClusterView) -> anyhow::Result<SealingKey> {
    let secret = view.protection.secret.as_ref().context("the store has no secret of the members")?;
    SealingKey::new(secret, settings.node.postgresql.roles.replication.password.as_ref())
        .context("no key can be derived")
}

/// Returns the text to which a piece is bound, so that it cannot be used elsewhere.
pub fn binding(system_id: SystemId, to: &NodeName, body: &LastWalBody) -> String {
    format!("{system_id} {to} {} {} {} {}", body.epoch.0, body.timeline, body.start, body.end)
}

/// Checks the WAL from `start` to `end`, sends it, and waits until the standby has replayed it.
pub async fn send(context: &JobContext, to: &NodeName, start: Lsn, end: Lsn) -> anyhow::Result<JobEffect> {
    let paths = &context.settings.paths;
    let control = controldata::read(paths).await?.on_last_timeline();
    // After a clean stop, only the start of the last record is known.
    let is_clean = control.state == DbState::ShutDown;
    let end = if is_clean { waldump::end_of_checkpoint(paths, &control).await? } else { end };
    let (files, timeout) = (WalFiles::new(paths, &control, control.timeline), stall_timeout(context));
    if let Some(damage) = files.find_damage(start, end).await? {
        bail!("it is damaged: {damage}");
    }
    let mut at = start;
    while at < end {
        let (files, until) = (files.clone(), files.piece_end(at, end.min(Lsn(at.0 + PIECE_SIZE))));
        let read = tokio::time::timeout(timeout, run_blocking(move || files.read(at, until)));
        let bytes = read.await.context("the disk does not answer")?.context("it cannot be read")?;
        send_piece(context, &control, to, (at, end), bytes).await?;
        at = until;
    }
    let mut advanced = (Lsn(0), Moment::now());
    loop {
        let replayed = send_piece(context, &control, to, (end, end), Vec::new()).await?;
        if replayed >= end {
            tracing::info!("{to} has replayed the last {} bytes of WAL, up to {end}", end.ahead_of(start));
            return Ok(JobEffect::Unchanged);
        }
        if replayed > advanced.0 {
            advanced = (replayed, Moment::now());
        }
        ensure!(Moment::now().since(advanced.1) < timeout, "the replay on {to} is stuck at {replayed}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns how long one step may take. Without a synchronous standby, giving up may lose commits.
fn stall_timeout(context: &JobContext) -> Duration {
    let is_lossless = context.settings.cluster.synchronous.mode != SynchronousMode::Off;
    if is_lossless { STALL_TIMEOUT } else { LAST_WAL_TIMEOUT }
}

/// Sends one piece. Returns how far the standby has replayed.
async fn send_piece(
    context: &JobContext,
    control: &ControlFile,
    to: &NodeName,
    (start, end): (Lsn, Lsn),
    bytes: Vec<u8>,
) -> anyhow::Result<Lsn> {
    let url = context.view.members.get(to).and_then(|member| member.api_url.as_deref());
    let url = call_url(url.with_context(|| format!("{to} has no REST address"))?, "matriarch/wal");
    let epoch = context.lease.state.borrow().leading().context("this node is no longer the leader")?.epoch;
    let mut body = LastWalBody {
        epoch,
        timeline: control.timeline.0,
        start: start.0,
        end: end.0,
        sealed: String::new(),
    };
    let sealed = key(&context.settings, &context.view)?.seal(&binding(control.system_id, to, &body), bytes);
    body.sealed = sealed.context("the system provides no random numbers")?;
    let answer = context.client.ask("POST", &url, Some(&json!(body)), stall_timeout(context)).await?;
    ensure!(answer.code == 200, "{to} did not accept it: {} {}", answer.code, answer.text());
    let replayed = answer.headers.get("lsn").and_then(|lsn| lsn.to_str().ok()?.parse().ok());
    Ok(Lsn(replayed.unwrap_or_default()))
}

/// Erases the WAL that this standby was replaying when it crashed, because that WAL may be the cause. No client
/// has had it confirmed. It stays if WAL follows it: that came from a leader, which may count on this copy.
pub(super) async fn erase_received(context: &JobContext, control: &ControlFile) -> anyhow::Result<()> {
    let Some(ReceivedWal { timeline, start, end }) = context.received_wal else { return Ok(()) };
    let (files, start) =
        (WalFiles::new(&context.settings.paths, control, timeline), start.max(control.min_recovery));
    if start < end && !files.continues_at(end).await? {
        tracing::warn!(
            "Postgres crashed while it replayed the last WAL of the leader: erasing it from {start} to {end}"
        );
        run_blocking(move || files.erase(start, end)).await?;
    }
    Ok(())
}
