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
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::pgbackrest::PgBackRest;
use super::saved_settings::SavedSettings;

/// The settings with which a cluster reaches beyond its own hosts, or is reached by others. A copy gets none of them.
const OWNED: [&str; 8] = [
    "backup",
    "drill",
    "dump",
    "pgbouncer",
    "partner_cluster",
    "cluster_switchover",
    "matriarch.event_command",
    "matriarch.event_webhook",
];
/// More of them, which Patroni has too.
const OWNED_IN_PATRONI: [&str; 7] = [
    "slots",
    "postgresql.callbacks",
    "postgresql.pre_promote",
    "postgresql.before_stop",
    "postgresql.create_replica_methods",
    "postgresql.create_replica_method",
    "postgresql.recovery_conf",
];
/// The sections with parameters of Postgres.
const PARAMETERS: [&str; 4] =
    ["parameters", "parameters_primary", "parameters_replica", "parameters_standby_leader"];
/// Time limit for the answer of a member.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// A cluster under writes archives at least this often, in seconds (`archive_timeout`).
const ARCHIVE_SECONDS: u64 = 60;
const STILL_RUNS: &str = "stop it first, or leave out --replace to make a copy";

/// Removes the settings that belong to the original cluster, and returns their names.
pub(super) fn make_copy(dcs: &mut Value) -> Vec<String> {
    let parameters = PARAMETERS.iter().flat_map(|section| {
        ["archive_command", "archive_library", "archive_mode", "restore_command"]
            .map(|name| format!("postgresql.{section}.{name}"))
    });
    let mut removed = Vec::new();
    for path in OWNED.into_iter().chain(OWNED_IN_PATRONI).map(str::to_owned).chain(parameters) {
        if take(dcs, &path).is_some() {
            removed.push(path);
        }
    }
    // The restored `postgresql.base.conf` may have an `archive_command` too.
    matriarch_config::patch::merge(dcs, &json!({"postgresql": {"parameters": {"archive_mode": "off"}}}));
    removed
}

/// Moves the settings that belong to this cluster into a document of their own, except those that Patroni needs.
pub(crate) fn take_owned(dcs: &mut Value) -> Value {
    let mut owned = json!({});
    for path in OWNED {
        if let Some(value) = take(dcs, path) {
            let nested = path.rsplit('.').fold(value, |inner, key| json!({key: inner}));
            matriarch_config::patch::merge(&mut owned, &nested);
        }
    }
    owned
}

/// Removes the setting at a path such as `matriarch.event_command`, and returns it.
fn take(dcs: &mut Value, path: &str) -> Option<Value> {
    let pointer = format!("/{}", path.replace('.', "/"));
    let (section, key) = pointer.rsplit_once('/')?;
    dcs.pointer_mut(section)?.as_object_mut()?.remove(key)
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_keeps_only_settings_that_concern_itself() {
        let mut dcs = json!({
            "ttl": 10,
            "backup": {"repository": "/srv/backups"},
            "pgbouncer": {"consoles": ["pool:6432"]},
            "matriarch": {"event_webhook": "https://alerts", "min_copies": 2},
            "postgresql": {
                "callbacks": {"on_start": "move-address"},
                "parameters": {"work_mem": "8MB"},
                "parameters_primary": {"archive_command": "push %p"},
            },
        });
        assert_eq!(make_copy(&mut dcs).len(), 5);
        let postgresql =
            json!({"parameters": {"work_mem": "8MB", "archive_mode": "off"}, "parameters_primary": {}});
        assert_eq!(dcs, json!({"ttl": 10, "matriarch": {"min_copies": 2}, "postgresql": postgresql}));
    }
}
