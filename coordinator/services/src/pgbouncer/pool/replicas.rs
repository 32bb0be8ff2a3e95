//! Chooses the replicas that get the reads of the pool, by the same health check as HAProxy.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use matriarch_api::health;
use matriarch_config::{NodeName, PgBouncerConfig, REPLICA_SUFFIX};
use matriarch_dcs::url::call_url;
use matriarch_dcs::{ClusterView, Member};
use matriarch_member::pgbouncer::console::{Console, ConsoleError, ConsoleRow};
use tokio::task::JoinSet;

use crate::background::Background;

/// Time limit for a health check.
const TIMEOUT: Duration = Duration::from_millis(900);
/// A replica is taken out after this many failed checks in a row, and back in after [`RISE`] good ones. Each change
/// needs a `RELOAD`, and one that follows a new leader fails a single check.
const FALL: u8 = 2;
const RISE: u8 = 3;

/// What the checks have shown about one member.
#[derive(Debug, Clone, Copy)]
struct Health {
    gets_reads: bool,
    /// The checks in a row that have said the opposite.
    against: u8,
}

/// The health of all members.
#[derive(Debug, Default)]
pub struct Replicas(BTreeMap<NodeName, Health>);

/// True if the member answers this health check with success.
pub async fn passes(background: &Background, member: &Member, check: &str) -> bool {
    let Some(url) = &member.api_url else { return false };
    let answer = background.client.ask("OPTIONS", &call_url(url, check), None, TIMEOUT).await;
    answer.is_ok_and(|answer| answer.code == health::OK)
}

/// Disconnects the readers whose server belongs to no member of `view`, because its host may never answer.
pub async fn disconnect_lost_readers(
    console: &Console,
    control: &PgBouncerConfig,
    view: &ClusterView,
) -> Result<(), ConsoleError> {
    let mut readers = console.run("SHOW SERVERS").await?;
    readers.retain(|row| row.get("database").is_some_and(|name| name.ends_with(REPLICA_SUFFIX)));
    if readers.is_empty() || console.is_paused(control).await? {
        return Ok(());
    }
    let mut present = BTreeSet::new();
    for member in view.members.values() {
        // Any server may be that of a member whose address is unknown.
        let Some(address) = member.postgres_address() else { return Ok(()) };
        let Ok(Ok(found)) = tokio::time::timeout(TIMEOUT, tokio::net::lookup_host(address)).await else {
            return Ok(());
        };
        present.extend(found);
    }
    let server = |row: &ConsoleRow| {
        Some(SocketAddr::new(row.get("addr")?.parse().ok()?, row.get("port")?.parse().ok()?))
    };
    readers.retain(|row| server(row).is_some_and(|it| !present.contains(&it)));
    console.disconnect(&readers).await?;
    console.resume_those_of(&readers).await
}

impl Replicas {
    /// Checks each member once. Without a leader no replica streams, and none gets any staler, so nothing changes then.
    pub async fn check(&mut self, background: &Background, max_lag: u64) {
        let view = background.view();
        self.0.retain(|name, _| view.members.contains_key(name));
        let Some(leader) = &view.leader else { return };
        let mut checks = JoinSet::new();
        for (name, member) in view.members.clone() {
            let (background, leads) = (background.clone(), name == leader.name);
            let check = format!("replica?lag={max_lag}&replication_state=streaming");
            checks.spawn(async move { (name, !leads && passes(&background, &member, &check).await) });
        }
        for (name, is_good) in checks.join_all().await {
            let health = self.0.entry(name).or_insert(Health { gets_reads: is_good, against: 0 });
            health.against = if is_good == health.gets_reads { 0 } else { health.against + 1 };
            if health.against >= if is_good { RISE } else { FALL } {
                *health = Health { gets_reads: is_good, against: 0 };
            }
        }
    }

    /// Returns the members that get reads: those in the site of this one, if there are any.
    pub fn chosen(&self, background: &Background) -> Vec<NodeName> {
        let (view, site) = (background.view(), background.settings().node.site.clone());
        let all: Vec<_> =
            self.0.iter().filter(|(_, health)| health.gets_reads).map(|(name, _)| name.clone()).collect();
        let is_near = |name: &&NodeName| view.members.get(*name).is_some_and(|member| member.site == site);
        let near: Vec<_> = all.iter().filter(is_near).cloned().collect();
        if near.is_empty() { all } else { near }
    }
}
