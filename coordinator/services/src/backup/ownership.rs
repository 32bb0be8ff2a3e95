//! A repository has one owner, and only its hosts write there (docs/src/design.md#backups).

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{bail, ensure};
use matriarch_api::client::{CallError, ClientSettings, RestClient};
use matriarch_api::tls::VerifyServer;
use matriarch_api::wall_clock::unix_time;
use matriarch_config::{BackupConfig, NewNode};
use matriarch_dcs::PeerAnswer;
use matriarch_dcs::url::rest_address;
use matriarch_member::context::Context;
use matriarch_member::settings::Settings;
use matriarch_postgres::run_blocking;
use serde_json::Value;
use tokio::task::JoinSet;

use super::archive_gate;
use super::owner_mark::{LIFETIME, OwnerMark, RENEWAL_INTERVAL};
use super::pgbackrest::PgBackRest;
use super::saved_settings::SavedSettings;
use super::tool::BackupTool;

/// Time limit for the answer of a member.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const STILL_RUNS: &str = "stop it first, or leave out --replace to make a copy";

/// The repository belongs to other hosts.
#[derive(Debug, thiserror::Error)]
#[error(
    "{repository} belongs to the cluster at {addresses}, so nothing is written there. If these hosts are copies of \
     it, remove the section backup or choose another repository. If they replace it for good, run matriarchctl \
     edit-config -s backup.replaces={id}"
)]
pub(super) struct OtherOwner {
    repository: String,
    addresses: String,
    id: String,
}

/// What a member does with the mark of its own cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MarkUse {
    Read,
    /// Only the leader does.
    Renew,
}

/// Whether the mark was renewed, if that was asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MarkState {
    Present,
    /// A repository takes none before its stanza exists.
    Lacking,
}

/// Reads the mark of each repository, and lets this host archive if its cluster is the owner. The settings of
/// pgBackRest must be written. A repository that cannot be read changes nothing: the work there reports that.
///
/// # Errors
/// If one belongs to other hosts.
pub(super) async fn check(
    context: &Context,
    backup: &BackupConfig,
    usage: MarkUse,
) -> Result<MarkState, OtherOwner> {
    if backup.commands.is_some() {
        return Ok(MarkState::Present);
    }
    let (settings, view) = (&context.settings, &context.view);
    let own = OwnerMark::of_cluster(settings, view, None);
    let (mut owned, count) = (Vec::new(), 1 + usize::from(backup.second.is_some()));
    for is_second in [false, true].into_iter().take(count) {
        let tool = PgBackRest::new(settings, backup, is_second);
        match OwnerMark::read(&tool).await {
            Ok(Some(mark)) if mark.is_of_same_cluster(&own) => owned.push((tool, Some(mark))),
            Ok(Some(mark)) if backup.replaces != Some(mark.id()) => {
                set_gate(settings, false).await;
                let addresses = Vec::from_iter(mark.addresses()).join(", ");
                return Err(OtherOwner { repository: tool.repository, addresses, id: mark.id() });
            }
            Ok(_) => owned.push((tool, None)),
            Err(error) => tracing::debug!("the owner of {} is not known: {error:#}", tool.repository),
        }
    }
    // An unused repository says nothing about one that cannot be read.
    if owned.len() < count && owned.iter().all(|(_, mark)| mark.is_none()) {
        return Ok(MarkState::Lacking);
    }
    set_gate(settings, true).await;
    let mut state = MarkState::Present;
    for (tool, before) in owned.iter().filter(|_| usage == MarkUse::Renew) {
        // The archiver fails for the same cause, and that is reported.
        if let Err(error) = OwnerMark::of_cluster(settings, view, before.as_ref()).write(tool).await {
            tracing::debug!("the mark in {} was not renewed: {error:#}", tool.repository);
            state = MarkState::Lacking;
        }
    }
    Ok(state)
}

async fn set_gate(settings: &Settings, is_open: bool) {
    let paths = settings.paths.clone();
    let set =
        run_blocking(move || if is_open { archive_gate::open(&paths) } else { archive_gate::close(&paths) });
    if let Err(error) = set.await {
        tracing::error!("the stop file of pgBackRest cannot be changed: {error}");
    }
}

/// Renews the marks beside the other work of the leader. Returns when another owner has taken a repository.
pub(super) async fn keep_renewing(context: &Context, backup: &BackupConfig) {
    loop {
        tokio::time::sleep(RENEWAL_INTERVAL).await;
        let paths = context.settings.paths.clone();
        let was_closed = run_blocking(move || Ok(archive_gate::is_closed(&paths))).await.unwrap_or_default();
        if check(context, backup, MarkUse::Renew).await.is_err() && !was_closed {
            return;
        }
    }
}

/// Checks that the repository of a new, empty cluster has no backups. They would be those of a cluster that has lost
/// its disks, and its clients must not find an empty database.
///
/// # Errors
/// With the way out.
pub async fn check_unused(settings: &Settings) -> anyhow::Result<()> {
    let Some(backup) = settings.postgres.backup.as_ref().filter(|backup| backup.commands.is_none()) else {
        return Ok(());
    };
    let BackupTool::PgBackRest(tool) = BackupTool::prepare(settings, backup, false).await? else {
        return Ok(());
    };
    ensure!(
        tool.existing_stanza().await?.is_none_or(|stanza| stanza.backup.is_empty()),
        "{} has backups of this cluster, so no empty one is created: mount the data volumes, restore with \
         --restore-from (in the chart, restore.from), or choose another backup.repository",
        tool.repository
    );
    Ok(())
}

/// Checks that the owner of the repository is gone. Returns the value of `backup.replaces`.
///
/// # Errors
/// If one of its members answers as a primary, or it renews its mark.
pub(super) async fn check_lost(
    tool: &PgBackRest,
    saved: &SavedSettings,
    node: &NewNode,
) -> anyhow::Result<Option<String>> {
    let Some(mark) = OwnerMark::read(tool).await? else { return Ok(None) };
    // The new cluster may run already on some hosts, and may have the addresses of the lost one.
    let is_new = |url: &String| {
        let hosts = || node.others.iter().chain([&node.host]).map(|host| host.trim_matches(['[', ']']));
        rest_address(url).is_some_and(|(host, _)| hosts().any(|new| new == host))
    };
    if has_ended(mark.members.values().filter(|url| !is_new(url)), saved).await? {
        return Ok(Some(mark.id()));
    }
    // It may run behind a firewall. Without a mark, it shows only by the WAL that it archives.
    let last_sign = async || match OwnerMark::read(tool).await?.and_then(|mark| mark.renewed) {
        Some(renewed) => Ok(Some(renewed)),
        None => tool.archived_at().await,
    };
    let last = last_sign().await?;
    let wait = (last.unwrap_or_default() + LIFETIME).saturating_sub(unix_time()).min(LIFETIME);
    if wait > 0 {
        eprintln!("waiting up to {wait} s, to see that the old cluster no longer uses the repository");
    }
    for _ in 0..wait.div_ceil(ANSWER_TIMEOUT.as_secs()) {
        tokio::time::sleep(ANSWER_TIMEOUT).await;
        ensure!(
            last_sign().await? == last,
            "the cluster of these backups still uses the repository: {STILL_RUNS}"
        );
    }
    Ok(Some(mark.id()))
}

/// Returns true if the host of each member says that no daemon listens there.
async fn has_ended(urls: impl Iterator<Item = &String>, saved: &SavedSettings) -> anyhow::Result<bool> {
    let mut settings = ClientSettings::default();
    // The call has no secret, and its answer can only refuse the restore.
    settings.tls.verify = VerifyServer::Nothing;
    let (client, mut calls) = (RestClient::new(&settings)?, JoinSet::new());
    for url in urls.cloned() {
        let client = client.clone();
        calls.spawn(async move { (client.ask("GET", &url, None, ANSWER_TIMEOUT).await, url) });
    }
    let is_old_primary = |answer: Value| {
        PeerAnswer::read(&answer).is_some_and(|peer| peer.primary)
            && answer.get("database_system_identifier").is_some_and(|id| *id == saved.system_id)
    };
    let mut has_ended = true;
    for (answer, url) in calls.join_all().await {
        match answer {
            Ok(answer) if answer.json().is_some_and(is_old_primary) => {
                bail!("the cluster of these backups still takes writes at {url}: {STILL_RUNS}")
            }
            Err(CallError::Connect { cause, .. }) if cause.kind() == ErrorKind::ConnectionRefused => {}
            _ => has_ended = false,
        }
    }
    Ok(has_ended)
}
