//! Shares the current etcd settings and member lists between all clients of this process. So each
//! client learns about a reload, or about new etcd members.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use matriarch_config::EtcdConfig;

use crate::Moment;

/// Interval for reading the member list. It can be long, because each new connection reads the list too: a client
/// whose server is removed learns of the new ones from the next.
const MEMBER_LIST_INTERVAL: Duration = Duration::from_secs(180);
/// The same for an etcd with one member, after whose removal no other could be asked.
const SINGLE_MEMBER_INTERVAL: Duration = Duration::from_secs(5);

/// The data that all clients of this process share.
static SHARED: Mutex<SharedEtcdSettings> =
    Mutex::new(SharedEtcdSettings { changed: Vec::new(), members: BTreeMap::new() });
/// Increases with every change, so that clients need the lock only after a change.
static GENERATION: AtomicU64 = AtomicU64::new(1);

struct SharedEtcdSettings {
    /// Old and new settings of each reload, in order.
    changed: Vec<(EtcdConfig, EtcdConfig)>,
    /// The client URLs of the members, by cluster ID.
    members: BTreeMap<u64, EtcdMembers>,
}

#[derive(Default)]
struct EtcdMembers {
    urls: Vec<String>,
    /// The number of voters. Each can have several URLs.
    count: usize,
    read_at: Moment,
}

fn shared() -> MutexGuard<'static, SharedEtcdSettings> {
    SHARED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Replaces the settings `before` by `after` in all clients: hosts, user, password and certificates.
/// Open connections stay open.
pub fn change_etcd(before: &EtcdConfig, after: &EtcdConfig) {
    if before != after {
        shared().changed.push((before.clone(), after.clone()));
        GENERATION.fetch_add(1, Ordering::Release);
    }
}

/// Returns the current settings for a client that was created with `config`.
pub(crate) fn in_force(config: &EtcdConfig) -> EtcdConfig {
    let shared = shared();
    shared.changed.iter().fold(
        config.clone(),
        |current, (before, after)| if current == *before { after.clone() } else { current },
    )
}

/// A number that increases with every change of settings or members.
pub(crate) fn generation() -> u64 {
    GENERATION.load(Ordering::Acquire)
}

/// True if it is time to read the member list again. The caller must then read it.
pub(crate) fn wants_members(cluster: u64) -> bool {
    let now = Moment::now();
    let mut shared = shared();
    let members = shared.members.entry(cluster).or_default();
    let interval = if members.count > 1 { MEMBER_LIST_INTERVAL } else { SINGLE_MEMBER_INTERVAL };
    let is_due = now.since(members.read_at) >= interval;
    if is_due {
        members.read_at = now;
    }
    is_due
}

/// Returns the last known client URLs of a cluster.
pub(crate) fn members(cluster: u64) -> Vec<String> {
    shared().members.get(&cluster).map(|members| members.urls.clone()).unwrap_or_default()
}

/// Stores the client URLs of each voter of a cluster.
pub(crate) fn set_members(cluster: u64, voters: &[&[String]]) {
    let mut urls = voters.concat();
    urls.sort();
    let mut shared = shared();
    let members = shared.members.entry(cluster).or_default();
    // A member that was added and has not started yet has no URL.
    members.count = if voters.iter().any(|urls| urls.is_empty()) { 0 } else { voters.len() };
    if members.urls == urls || urls.is_empty() {
        return;
    }
    if !members.urls.is_empty() {
        tracing::info!(
            "etcd's members have changed, they are now {}; after a restart, this daemon first uses those in its \
             configuration",
            urls.join(", ")
        );
    }
    members.urls = urls;
    GENERATION.fetch_add(1, Ordering::Release);
}
