//! A cluster from `--restore-from` is either a copy, which takes nothing over, or the replacement of a lost cluster
//! (docs/src/decisions/0163-copy-or-replacement.md).

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{bail, ensure};
use matriarch_api::client::{CallError, ClientSettings, RestClient};
use matriarch_api::tls::VerifyServer;
use matriarch_api::wall_clock::unix_time;
use matriarch_config::NewNode;
use matriarch_dcs::PeerAnswer;
use matriarch_dcs::url::rest_address;
use serde_json::Value;
use tokio::task::JoinSet;

use super::pgbackrest::PgBackRest;
use super::saved_settings::SavedSettings;

/// Time limit for the answer of a member.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// A cluster under writes archives at least this often, in seconds (`archive_timeout`).
const ARCHIVE_SECONDS: u64 = 60;
const STILL_RUNS: &str = "stop it first, or leave out --replace to make a copy";

/// Checks that the cluster which has saved these settings is gone.
///
/// # Errors
/// If one of its members answers, or WAL arrives in its archive.
pub(super) async fn check_lost(
    tool: &PgBackRest,
    saved: &SavedSettings,
    node: &NewNode,
) -> anyhow::Result<()> {
    // The new cluster may run already on some hosts, and may have the addresses of the lost one.
    let is_new = |url: &String| {
        let hosts = || node.others.iter().chain([&node.host]).map(|host| host.trim_matches(['[', ']']));
        rest_address(url).is_some_and(|(host, _)| hosts().any(|new| new == host))
    };
    let mut settings = ClientSettings::default();
    // The call has no secret, and its answer can only refuse the restore.
    settings.tls.verify = VerifyServer::Nothing;
    let (client, mut calls) = (RestClient::new(&settings)?, JoinSet::new());
    for url in saved.members.iter().filter(|url| !is_new(url)).cloned() {
        let client = client.clone();
        calls.spawn(async move { (client.ask("GET", &url, None, ANSWER_TIMEOUT).await, url) });
    }
    let is_old_primary = |answer: Value| {
        PeerAnswer::read(&answer).is_some_and(|peer| peer.primary)
            && answer.get("database_system_identifier").is_some_and(|id| *id == saved.system_id)
    };
    let mut is_unknown = false;
    for (answer, url) in calls.join_all().await {
        match answer {
            Ok(answer) if answer.json().is_some_and(is_old_primary) => {
                bail!("the cluster of these backups still takes writes at {url}: {STILL_RUNS}")
            }
            Err(CallError::Connect { cause, .. }) if cause.kind() == ErrorKind::ConnectionRefused => {}
            _ => is_unknown = true,
        }
    }
    if !is_unknown {
        return Ok(());
    }
    // It may run behind a firewall, so watch its archive.
    let last = tool.archived_at().await?;
    let wait = (last.unwrap_or_default() + ARCHIVE_SECONDS).saturating_sub(unix_time()).min(ARCHIVE_SECONDS);
    if wait > 0 {
        eprintln!("waiting {wait} s, to see that the old cluster no longer archives");
        tokio::time::sleep(Duration::from_secs(wait)).await;
        ensure!(
            tool.archived_at().await? == last,
            "the cluster of these backups still archives: {STILL_RUNS}"
        );
    }
    Ok(())
}
