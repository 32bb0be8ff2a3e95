//! Shares clusters between tests, one test at a time. Before each test the cluster is reset. An
//! unused cluster ends when another one needs its slot. After a failed test the cluster is not used
//! again. At the end of the process the reaper ends all clusters.

use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use rustix::process::Signal;
use serde_json::Value;
use tokio::sync::Notify;

use crate::cluster::Cluster;
use crate::cluster::node::ClusterNode;
use crate::cluster::spec::Spec;
use crate::cluster::test_slot::wait_for_slot_or;
use crate::cluster::test_times;
use crate::cluster::wait::until;

/// How long a cluster may take to recover from the previous test.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);

/// Unused clusters, the longest unused first.
static UNUSED: Mutex<Vec<(&'static SharedCluster, PooledCluster)>> = Mutex::new(Vec::new());
/// Signals that a test has returned a cluster.
static BACK: Notify = Notify::const_new();

/// The kind of cluster that a group of tests shares.
#[derive(Debug)]
pub struct SharedCluster {
    made: ClusterRecipe,
}

#[derive(Debug)]
enum ClusterRecipe {
    Of(fn() -> Spec),
    By(fn() -> LocalBoxFuture<'static, anyhow::Result<Cluster>>),
}

/// A cluster, and its dynamic configuration when it was new.
#[derive(Debug, Clone)]
struct PooledCluster {
    cluster: Arc<Cluster>,
    config: Value,
    /// Its [`commit_rule`] when it was new.
    commits: String,
}

/// A cluster for one test. It is returned when this is dropped.
#[derive(Debug)]
pub struct BorrowedCluster {
    kept: PooledCluster,
    to: &'static SharedCluster,
    spent: bool,
}

impl SharedCluster {
    /// A shared cluster with this spec. It is started by the first [`SharedCluster::lend`].
    #[must_use]
    pub const fn new(spec: fn() -> Spec) -> Self {
        Self { made: ClusterRecipe::Of(spec) }
    }

    /// The same for clusters that need more than a spec.
    #[must_use]
    pub const fn made_by(make: fn() -> LocalBoxFuture<'static, anyhow::Result<Cluster>>) -> Self {
        Self { made: ClusterRecipe::By(make) }
    }

    /// Returns a healthy cluster that no other test uses. Failed nodes run again, and the dynamic
    /// configuration is the initial one. The table of [`crate::Workload`] is removed.
    ///
    /// # Errors
    /// If it cannot be started or does not become healthy.
    pub async fn lend(&'static self) -> anyhow::Result<BorrowedCluster> {
        let kept = match wait_for_slot_or(|| self.take_unused()).await {
            Some(kept) => {
                test_times::count_cluster(&kept.cluster.spec, false);
                recover(&kept).await?;
                kept
            }
            None => self.make().await?,
        };
        Ok(BorrowedCluster { kept, to: self, spent: false })
    }

    async fn make(&self) -> anyhow::Result<PooledCluster> {
        let cluster = match self.made {
            ClusterRecipe::Of(spec) => Cluster::healthy(spec()).await?,
            ClusterRecipe::By(make) => make().await?,
        };
        let leader = cluster.wait_healthy(RECOVERY_TIMEOUT).await?;
        let config = leader.get("/config").await?.json();
        let commits = commit_rule(leader).await?;
        Ok(PooledCluster { cluster: Arc::new(cluster), config, commits })
    }

    fn take_unused(&'static self) -> Option<PooledCluster> {
        let mut unused = UNUSED.lock().unwrap_or_else(PoisonError::into_inner);
        let at = unused.iter().position(|(of, _)| std::ptr::eq(*of, self))?;
        Some(unused.remove(at).1)
    }
}

/// How many of how many standbys a commit waits for. Their names change with the leader.
async fn commit_rule(leader: &ClusterNode) -> anyhow::Result<String> {
    leader
        .cell("select regexp_replace(current_setting('synchronous_standby_names'), 'n[0-9]', 'n', 'g')")
        .await
}

async fn recover(PooledCluster { cluster, config, commits }: &PooledCluster) -> anyhow::Result<()> {
    cluster.store.thaw();
    for node in &cluster.nodes {
        match node.pid() {
            None => node.start()?,
            Some(_) => node.signal(Signal::CONT),
        }
    }
    // Restore the configuration first: a paused cluster would not become healthy.
    let restored = until(RECOVERY_TIMEOUT, "the dynamic configuration as it was", async || {
        let Some(node) = cluster.nodes.first() else { return Ok(Some(())) };
        if node.get("/config").await?.json() == *config {
            return Ok(Some(()));
        }
        node.send("PUT", "/config", config).await?;
        Ok(None)
    });
    cluster.explain(restored.await)?;
    let leader = cluster.wait_healthy(RECOVERY_TIMEOUT).await?;
    // The servers reload a little later. Until then, commits may wait for standbys that the next test
    // stops.
    let reloaded =
        until(RECOVERY_TIMEOUT, "commits that wait for as many standbys as at first", async || {
            Ok((commit_rule(leader).await? == *commits).then_some(()))
        });
    cluster.explain(reloaded.await)?;
    leader.sql("drop table if exists writes").await?;
    // What the nodes did to recover does not belong to the next test.
    cluster.nodes.iter().for_each(ClusterNode::begin_log);
    Ok(())
}

impl BorrowedCluster {
    /// Marks the cluster as changed for good, so that no other test gets it. For example some
    /// parameters change only with a restart.
    pub fn discard_after_test(&mut self) {
        self.spent = true;
    }

    /// The cluster for changes in place. `None` if there is another reference to it.
    pub fn alone(&mut self) -> Option<&mut Cluster> {
        Arc::get_mut(&mut self.kept.cluster)
    }
}

impl Deref for BorrowedCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.kept.cluster
    }
}

impl Drop for BorrowedCluster {
    fn drop(&mut self) {
        if !self.spent && !std::thread::panicking() {
            let given_back = (self.to, self.kept.clone());
            UNUSED.lock().unwrap_or_else(PoisonError::into_inner).push(given_back);
            BACK.notify_one();
        }
    }
}

/// Ends the cluster that was unused for the longest time. Returns false if all are in use.
pub(crate) fn end_oldest() -> bool {
    let mut unused = UNUSED.lock().unwrap_or_else(PoisonError::into_inner);
    let oldest = (!unused.is_empty()).then(|| unused.remove(0));
    drop(unused);
    oldest.is_some()
}

/// Waits until a test returns a cluster. [`end_oldest`] may already have ended that one.
pub(crate) async fn wait_for_return() {
    BACK.notified().await;
}
