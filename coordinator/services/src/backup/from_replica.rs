//! Lets pgBackRest read the files of a backup from a replica, over SSH. The leader still begins and
//! ends the backup. If no replica can deliver the files, they are read from the leader.

use std::cmp::Reverse;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use matriarch_api::backups::{BackupCatalog, BackupSource, ReplicaFiles};
use matriarch_api::client::{ClientSettings, RestClient};
use matriarch_dcs::{Member, Moment};
use matriarch_member::context::Context;
use matriarch_member::settings::Settings;

use super::pgbackrest::PgBackRest;

/// Time between two requests to the replica, and the time limit for its answer.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A replica that has not answered for this time is given up. pgBackRest would wait for 30 minutes.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns where this member has its files, if backups are read from replicas.
pub(super) fn published_location(settings: &Settings) -> Option<ReplicaFiles> {
    settings.postgres.backup.as_ref().filter(|backup| backup.from_replica)?;
    Some(ReplicaFiles {
        data_dir: settings.paths.data_dir.display().to_string(),
        port: settings.server.port,
        socket_directory: settings.socket_directory(),
        system_user: nix::unistd::User::from_uid(nix::unistd::geteuid()).ok()??.name,
    })
}

/// Makes a backup from the first replica with which that succeeds, or else from the leader. The
/// replica that has replayed most is tried first.
///
/// # Errors
/// If the backup from the leader fails too.
pub(super) async fn backup(
    context: &Context,
    tool: &PgBackRest,
    kind: &str,
    mut progress: impl FnMut(f64) + Send,
) -> anyhow::Result<BackupSource> {
    let me = &context.settings.node.name;
    let mut replicas: Vec<_> = context.view.members.iter().filter(|(name, _)| *name != me).collect();
    replicas.sort_by_key(|(_, member)| Reverse(member.wal.replay_lsn));
    let mut refusals = Vec::new();
    for (name, member) in replicas {
        match from_member(context, member, tool, kind, &mut progress).await {
            Ok(()) => return Ok(BackupSource { member: name.to_string(), why_leader: None }),
            Err(error) => {
                tracing::warn!("the backup cannot be read from {name}: {error:#}");
                refusals.push(format!("{name}: {error:#}"));
            }
        }
    }
    tool.backup(kind, None, progress).await?;
    let why = if refusals.is_empty() { "there is no standby".to_owned() } else { refusals.join("; ") };
    Ok(BackupSource { member: me.to_string(), why_leader: Some(why) })
}

async fn from_member(
    context: &Context,
    member: &Member,
    tool: &PgBackRest,
    kind: &str,
    progress: impl FnMut(f64) + Send,
) -> anyhow::Result<()> {
    ensure!(member.is_streaming(), "it does not stream");
    let address = member.postgres_address();
    let url = member.api_url.as_deref().map(matriarch_dcs::url::origin);
    let ((host, _), url) = address.zip(url).context("it has published no address")?;
    let client = RestClient::new(&ClientSettings::for_peers(&context.settings.node.ctl))?;
    let url = format!("{url}/backups");
    let answer = client.ask("GET", &url, None, SILENCE_TIMEOUT).await?.json();
    let files = answer.and_then(|answer| serde_json::from_value::<BackupCatalog>(answer).ok()?.replica_files);
    let files = files.context("it does not use backup.from_replica yet, which takes up to a minute")?;
    let stops_answering = async {
        let mut last_reply_at = Moment::now();
        while Moment::now().since(last_reply_at) < SILENCE_TIMEOUT {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if client.ask("GET", &url, None, CHECK_INTERVAL).await.is_ok() {
                last_reply_at = Moment::now();
            }
        }
    };
    tokio::select! {
        done = tool.backup(kind, Some((&host, &files)), progress) => done,
        () = stops_answering => Err(anyhow!("it has not answered for {} s during the backup", SILENCE_TIMEOUT.as_secs())),
    }
}
