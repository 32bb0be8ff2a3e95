//! The embedded store of a cluster. Tests read and change its keys with the protocol of its
//! members. A relay can stand between the members, to interrupt their network.

use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;
use matriarch_config::StoreConfig;
use matriarch_dcs::{RawKey, RawStore};
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::net::{RAFT, Subnet};
use crate::cluster::process::{self, Launch};
use crate::cluster::spec::store_address;
use crate::cluster::store::StoredKey;
use crate::cluster::user::RunAs;
use crate::cluster::wait::until;
use crate::cluster::{Cluster, passwords};

/// The embedded store of one cluster.
pub struct EmbeddedTestStore {
    /// The configuration file of a node, which contains the members' addresses.
    file: PathBuf,
    /// The client, and the password file that it was made with. Deriving the key from a password is slow.
    store: Mutex<Option<(Arc<RawStore>, Option<String>)>>,
    /// `None` if the members are connected directly.
    relay: Option<Child>,
}

impl std::fmt::Debug for EmbeddedTestStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Embedded")
            .field("file", &self.file)
            .field("relay", &self.relay)
            .finish_non_exhaustive()
    }
}

/// The address where a member listens behind its relay.
#[must_use]
pub fn bind_address(index: u8, net: &Subnet) -> String {
    format!("{}:{}", net.address(11 + index), RAFT + 1)
}

impl EmbeddedTestStore {
    /// The store whose members are in a node's configuration file, without a relay.
    #[must_use]
    pub fn of(file: PathBuf) -> Self {
        Self { file, store: Mutex::new(None), relay: None }
    }

    /// The same store, with a relay in front of each of its first `count` members.
    ///
    /// # Errors
    /// If the relay cannot be started.
    pub fn behind_relay(
        mut self,
        program: &Path,
        count: u8,
        net: &Subnet,
        dir: &Path,
    ) -> anyhow::Result<Self> {
        let pairs = (0..count).map(|n| format!("{}={}", store_address(n, net), bind_address(n, net)));
        let args: Vec<String> = ["relay".to_owned()].into_iter().chain(pairs).collect();
        let log = dir.join("relay.log");
        let start = Launch { program, args: &args, env: &[], dir, log: &log, user: &RunAs::Myself };
        self.relay = Some(process::spawn(&start)?);
        Ok(self)
    }

    /// Stops all traffic between the members and from clients.
    ///
    /// # Errors
    /// If there is no relay.
    pub fn freeze(&self) -> anyhow::Result<()> {
        let relay = self.relay.as_ref();
        let relay =
            relay.context("the members of this store talk to each other directly: set Spec::relay")?;
        process::signal(i32::try_from(relay.id())?, Signal::STOP);
        Ok(())
    }

    /// Ends [`EmbeddedTestStore::freeze`]. Delayed data now arrives.
    pub fn thaw(&self) {
        if let Some(relay) = &self.relay {
            process::signal(i32::try_from(relay.id()).unwrap_or_default(), Signal::CONT);
        }
    }

    fn store(&self) -> anyhow::Result<Arc<RawStore>> {
        let password = self.file.parent().and_then(|node| passwords::read(node, "raft"));
        let mut kept = self.store.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((store, _)) = kept.as_ref().filter(|(_, used)| *used == password) {
            return Ok(Arc::clone(store));
        }
        let config = matriarch_config::load_ctl(Some(&self.file), std::iter::empty())
            .map_err(|problems| anyhow::anyhow!("{problems}"))?;
        let StoreConfig::Raft(raft) = &config.store else { anyhow::bail!("the nodes have another store") };
        let store = Arc::new(RawStore::new(raft)?);
        *kept = Some((Arc::clone(&store), password));
        Ok(store)
    }

    /// The store's revision.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn revision(&self) -> anyhow::Result<u64> {
        let (_, revision) = self.store()?.keys("/").await?;
        Ok(u64::try_from(revision)?)
    }

    /// Every key with this prefix, in order.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn keys(&self, prefix: &str) -> anyhow::Result<Vec<StoredKey>> {
        let (keys, _) = self.store()?.keys(prefix).await?;
        keys.into_iter().map(key).collect()
    }

    /// The values that a key got after revision `from`.
    ///
    /// # Errors
    /// If the store does not answer or has compacted these revisions.
    pub async fn values_since(&self, name: &str, from: u64) -> anyhow::Result<Vec<Option<StoredKey>>> {
        let values = self.store()?.values_after(name, i64::try_from(from)?).await?;
        values.into_iter().map(|value| value.map(key).transpose()).collect()
    }

    /// The `ttl` with which a lease was granted. `None` if it has expired.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn granted(&self, lease: i64) -> anyhow::Result<Option<Duration>> {
        Ok(self.store()?.granted(lease).await?)
    }

    /// Writes a key.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn put(&self, name: &str, value: &str) -> anyhow::Result<()> {
        Ok(self.store()?.put(name, value).await?)
    }

    /// Deletes a key.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn delete(&self, name: &str) -> anyhow::Result<()> {
        Ok(self.store()?.delete(name).await?)
    }

    /// Revokes a lease.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn revoke(&self, lease: i64) -> anyhow::Result<()> {
        Ok(self.store()?.revoke(lease).await?)
    }
}

impl Drop for EmbeddedTestStore {
    fn drop(&mut self) {
        if let Some(relay) = &mut self.relay {
            let _gone_is_fine = relay.kill();
            let _ended = relay.wait();
        }
    }
}

/// The members of the embedded store, from the JSON output of matriarchctl.
///
/// # Errors
/// If matriarchctl fails.
pub async fn store_members(cluster: &Cluster) -> anyhow::Result<Vec<Value>> {
    let ended = cluster.matriarchctl(&["store", "members", "-f", "json"]).await?;
    anyhow::ensure!(ended.code == Some(0), "{ended:?}");
    Ok(serde_json::from_str(&ended.out)?)
}

/// The index of the node whose member is the store's leader.
///
/// # Errors
/// If there is no leader within a minute.
pub async fn leading_member(cluster: &Cluster) -> anyhow::Result<usize> {
    let found = until(Duration::from_secs(60), "a leader of the store", async || {
        let members = store_members(cluster).await?;
        let is_leader = |member: &&Value| member.get("Role").is_some_and(|role| role == "leader");
        let leader = members.iter().find(is_leader).and_then(|leader| leader.get("Member")?.as_str());
        Ok((0u8..).zip(&cluster.nodes).position(|(index, _)| {
            leader.is_some_and(|leader| leader == store_address(index, cluster.net()))
        }))
    });
    cluster.explain(found.await)
}

fn key(found: RawKey) -> anyhow::Result<StoredKey> {
    let RawKey { key, value, created, modified, lease } = found;
    Ok(StoredKey { key, value, modified: u64::try_from(modified)?, created: u64::try_from(created)?, lease })
}
