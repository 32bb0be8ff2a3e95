//! Upgrades a standby without a copy: it fetches the bundle from the leader, and links its own files.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_api::command::CommandReply;
use matriarch_api::command::peers::BundleBody;
use matriarch_config::MergedSettings;
use matriarch_data_dir::upgrade as workspace;
use matriarch_dcs::url::call_url;
use matriarch_dcs::{Lsn, Moment, Upgrade, UpgradePhase, UpgradeReport};
use matriarch_postgres::upgrade::bundle::{LastCheckpoint, OpenBundle};
use matriarch_postgres::{PostgresSession, controldata, promote, run_blocking, upgrade};
use serde_json::json;

use crate::jobs::{
    JobContext, last_wal, {self},
};

/// The bytes in one answer.
const PIECE_SIZE: u64 = 2 << 20;
/// Time limit for one piece.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for a restart point. The leader does not wait longer.
const RESTART_POINT_TIMEOUT: Duration = Duration::from_secs(300);
/// How long clients wait for a replay that does not advance. After a conflict, Postgres sleeps for up to 1 s before it
/// notices that the query has ended (`WaitExceedsMaxStandbyDelay`).
const REPLAY_TIMEOUT: Duration = Duration::from_secs(3);

fn binding(piece: &BundleBody) -> String {
    format!("upgrade {} {}", piece.id, piece.offset)
}

/// Answers `POST /matriarch/upgrade` on the leader. The piece is encrypted, because the catalogs have passwords.
pub async fn send_piece(context: JobContext, piece: BundleBody) -> CommandReply {
    let sealed = async {
        // A standby may see the phase before the leader does.
        let is_open = |work: &Upgrade| work.plan.id == piece.id && work.phase <= UpgradePhase::Link;
        ensure!(context.view.open_upgrade().is_some_and(is_open), "no upgrade is waiting for its standbys");
        let (key, file) = (
            last_wal::key(&context.settings, &context.view)?,
            workspace::path(&context.settings.paths, workspace::BUNDLE),
        );
        let sealed = run_blocking(move || {
            let (mut file, mut bytes) = (File::open(file)?, Vec::new());
            file.seek(SeekFrom::Start(piece.offset))?;
            file.take(PIECE_SIZE).read_to_end(&mut bytes)?;
            Ok(key.seal(&binding(&piece), bytes))
        });
        sealed.await?.context("the system provides no random numbers")
    };
    sealed.await.map_or_else(
        |error| CommandReply::text(409, format!("{error:#}")),
        |text| CommandReply::text(200, text),
    )
}

async fn open_session(context: &JobContext) -> anyhow::Result<PostgresSession> {
    let server = context.settings.local();
    Ok(upgrade::connect(&server, &server.database).await?)
}

/// True if this standby stays behind on purpose.
pub(super) async fn is_delayed(context: &JobContext, session: &PostgresSession) -> anyhow::Result<bool> {
    let sql = "SELECT 1 FROM pg_settings WHERE name = 'recovery_min_apply_delay' AND setting <> '0'";
    Ok(!context.settings.node.tags.may_stream() || !session.simple(sql).await?.is_empty())
}

/// Waits until the replay has reached this position, and makes a restart point. It does not wait for a replay that
/// stands still, nor for a delayed one, which advances steadily on a busy cluster.
async fn make_restart_point(context: &JobContext, session: &PostgresSession, at: Lsn) -> anyhow::Result<()> {
    let (is_delayed, mut advanced) = (is_delayed(context, session).await?, (Lsn(0), Moment::now()));
    while !is_delayed && advanced.0 < at && Moment::now().since(advanced.1) < REPLAY_TIMEOUT {
        let status = session.status().await?;
        match status.standby.replayed {
            replayed if replayed > advanced.0 => advanced = (replayed, Moment::now()),
            // The server restarts soon anyway, and a query must not cost it a new copy.
            _ if status.activity.has_conflict && promote::end_readers(session).await > 0 => {
                advanced.1 = Moment::now();
            }
            _ => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
    Ok(session.checkpoint(RESTART_POINT_TIMEOUT).await?)
}

/// Writes the buffers of this standby, reports that, and goes on while the leader runs `pg_upgrade`. A failure only
/// costs time here: [`link`] reports it.
pub(super) async fn make_restart_points(context: &JobContext) {
    let first = async {
        let session = open_session(context).await?;
        make_restart_point(context, &session, session.status().await?.standby.received).await?;
        anyhow::Ok(session)
    };
    let session = first.await;
    super::send_report(context, &UpgradeReport::default()).await;
    let Ok(session) = session else { return };
    while session.checkpoint(RESTART_POINT_TIMEOUT).await.is_ok() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Builds the new data directory while the old server still answers reads. Returns a sentence for the operator.
pub(super) async fn link(context: &JobContext, work: &Upgrade) -> anyhow::Result<String> {
    let paths = context.settings.paths.clone();
    jobs::upgrade::begin(&paths, &work.plan).await?;
    let size = fetch(context, work).await.context("the catalogs of the leader cannot be fetched")?;
    let file = workspace::path(&paths, workspace::BUNDLE);
    // Without a name, the file is not synced with the others.
    let bundle = run_blocking(move || {
        OpenBundle::open(&file).and_then(|open| std::fs::remove_file(file).map(|()| open))
    })
    .await?;
    let (session, wanted) = (open_session(context).await?, bundle.manifest.checkpoint);
    make_restart_point(context, &session, Lsn(wanted.at.0.saturating_add(1))).await?;
    let own = LastCheckpoint::from(&controldata::read(&paths).await?);
    ensure!(own.checksums == wanted.checksums, "the data checksum setting differs from the leader's");
    ensure!(own == wanted, "the last checkpoint is at {}, and the leader's is at {}", own.at, wanted.at);
    let merged = MergedSettings::of(&context.settings.node, &context.settings.cluster, work.plan.to);
    let syncs_slots = merged.parameters.get("sync_replication_slots").is_some_and(|value| value == "on")
        || session.status().await?.standby.syncs_slots;
    let linked = run_blocking(move || {
        let _lock = workspace::lock();
        bundle.unpack(&paths.data_dir, &workspace::path(&paths, workspace::NEW), syncs_slots)?;
        workspace::complete(&paths)
    });
    linked.await.context("the files cannot be linked")?;
    Ok(format!(
        "{} has fetched {} MB of catalogs, and linked its own files",
        context.settings.node.name,
        size >> 20
    ))
}

/// Fetches the bundle. Returns its size in bytes.
async fn fetch(context: &JobContext, work: &Upgrade) -> anyhow::Result<u64> {
    let leader = work.leader.as_ref().and_then(|name| context.view.members.get(name)?.api_url.as_deref());
    let url = call_url(leader.context("it has no REST address")?, "matriarch/upgrade");
    let mut piece = BundleBody { id: work.plan.id, offset: 0 };
    loop {
        let answer = context.client.ask("POST", &url, Some(&json!(piece)), TIMEOUT).await?;
        ensure!(answer.code == 200, "{} {}", answer.code, answer.text());
        let (key, file) = (
            last_wal::key(&context.settings, &context.view)?,
            workspace::path(&context.settings.paths, workspace::BUNDLE),
        );
        let written = run_blocking(move || {
            let bytes = key.open(&binding(&piece), &answer.text());
            let bytes = bytes.ok_or_else(|| std::io::Error::other("the replication passwords differ"))?;
            File::options()
                .create(true)
                .append(true)
                .open(file)?
                .write_all(&bytes)
                .map(|()| bytes.len() as u64)
        });
        let written = written.await?;
        piece.offset += written;
        if written < PIECE_SIZE {
            return Ok(piece.offset);
        }
    }
}
