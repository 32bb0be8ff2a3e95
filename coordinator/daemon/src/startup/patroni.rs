//! Keeps the first daemon after Patroni from founding a second cluster beside members that it cannot see
//! (docs/src/design.md#patroni).

use std::time::Duration;

use anyhow::bail;
use matriarch_api::client::{ClientSettings, RestClient};
use matriarch_api::tls::{ClientFiles, VerifyServer};
use matriarch_config::{ClusterModes, Endpoints, NodeConfig, RaftConfig, StoreConfig};
use matriarch_dcs::{ClusterKeys, ClusterView};
use matriarch_member::settings::{
    source, {self},
};
use matriarch_postgres::Paths;

/// The second line of a `postgresql.conf` that Patroni has written.
const HEADER: &str = "# It will be overwritten by Patroni!";
const ADVICE: &str = "keep Patroni running, and follow Moving from Patroni in the manual (--from-patroni)";
/// Timeout for the answer of an etcd member.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns true if Patroni was the last to manage this data directory. Each of the two writes its own header.
pub fn has_managed(paths: &Paths) -> bool {
    let text = std::fs::read_to_string(paths.conf()).unwrap_or_default();
    text.lines().nth(1) == Some(HEADER) && source::cached_document(paths).is_some()
}

/// Returns true if this store is not the one that Patroni uses: it lacks the cluster, or has it from an earlier move,
/// which has ended in a pause.
pub fn uses_another_store(paths: &Paths, view: &ClusterView) -> bool {
    let is_unused = view.config.is_none() || (view.modes().pause && !is_paused(paths));
    has_managed(paths) && view.leader.is_none() && is_unused
}

/// Patroni saves the settings of its cluster in the data directory.
fn is_paused(paths: &Paths) -> bool {
    ClusterModes::read(source::cached_document(paths).as_ref()).pause
}

/// Returns why the daemon must not use this store: Patroni has a primary of its own, or could promote one.
pub async fn refusal(node: &NodeConfig, paths: &Paths, view: &ClusterView) -> Option<String> {
    if is_paused(paths) {
        return None;
    }
    if view.config.is_none() && has_members_in_old_api(node).await {
        return Some(format!(
            "Patroni's members are in etcd's API v2, which the section etcd: means to Patroni, and matriarch uses v3, so \
             there could be two primaries: {ADVICE}"
        ));
    }
    uses_another_store(paths, view).then(|| not_paused(paths))
}

fn not_paused(paths: &Paths) -> String {
    format!(
        "Patroni has managed these data with another store, and was not paused, so there could be two primaries: \
         {ADVICE}. If all its members are gone for good, add \"pause\": true to {}",
        paths.data_dir.join(source::CACHE).display()
    )
}

/// True if etcd's API v2 lists a member of this cluster. A new member has no data that could tell.
pub async fn has_members_in_old_api(node: &NodeConfig) -> bool {
    let (true, Some(StoreConfig::Etcd(etcd))) = (node.has_old_etcd_section, &node.store) else {
        return false;
    };
    let Endpoints::Listed { urls, .. } = &etcd.endpoints else { return false };
    let certfile = etcd.cert.clone().map(|cert| (cert, etcd.key.clone()));
    // The call has no secret, and its answer can only refuse the start.
    let tls = ClientFiles { certfile, verify: VerifyServer::Nothing, ..ClientFiles::default() };
    let Ok(client) = RestClient::new(&ClientSettings { tls, ..ClientSettings::default() }) else {
        return false;
    };
    let keys = ClusterKeys::new(&node.namespace, &node.scope);
    for url in urls {
        if let Ok(answer) =
            client.ask("GET", &format!("{url}/v2/keys{}/members", keys.base()), None, TIMEOUT).await
        {
            return answer.json().is_some_and(|listed| listed.pointer("/node/nodes/0").is_some());
        }
    }
    false
}

/// Runs the checks that need no store, before the daemon changes anything.
///
/// # Errors
/// If Patroni still runs here. Or if it was not paused for a new embedded store: that one answers only when the last
/// Patroni has been stopped, with its Postgres.
pub fn check_start(node: &NodeConfig, paths: &Paths) -> anyhow::Result<()> {
    if !has_managed(paths) {
        return Ok(());
    }
    if let Some((_, address)) =
        settings::ports_in_use(node).into_iter().find(|(key, _)| *key == "restapi.listen")
    {
        bail!("Patroni seems to run here, because {address} is in use: {ADVICE}");
    }
    let is_new = |raft: &RaftConfig| raft.self_addr.is_some() && !raft.data_dir.exists();
    if matches!(&node.store, Some(StoreConfig::Raft(raft)) if is_new(raft)) && !is_paused(paths) {
        bail!(not_paused(paths));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is a failed test, in its helpers too")]

    use matriarch_dcs::{Revision, Versioned};
    use serde_json::{Value, json};

    use super::*;

    fn is_refused(writer: &str, saved: &Value, stored: Option<Value>) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("data"));
        std::fs::create_dir(&paths.data_dir).unwrap();
        let header = format!("# Do not edit this file manually!\n# It will be overwritten by {writer}!\n");
        std::fs::write(paths.conf(), header).unwrap();
        std::fs::write(paths.data_dir.join(source::CACHE), saved.to_string()).unwrap();
        let config = stored.map(|value| Versioned { value, revision: Revision(1) });
        uses_another_store(&paths, &ClusterView { config, ..ClusterView::default() }) && !is_paused(&paths)
    }

    #[test]
    fn only_a_paused_cluster_of_patroni_may_move_to_another_store() {
        let (running, paused) = (json!({"ttl": 30}), json!({"ttl": 30, "pause": true}));
        assert!(is_refused("Patroni", &running, None));
        assert!(is_refused("Patroni", &running, Some(paused.clone())));
        assert!(!is_refused("Patroni", &paused, None));
        assert!(!is_refused("Patroni", &running, Some(running.clone())));
        assert!(!is_refused("matriarch", &running, None));
    }
}
