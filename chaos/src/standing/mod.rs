//! Clusters that outlive their tests. One test at a time borrows such a cluster, while clients write to it.
//! After the test its faults end, and [`judge`] checks what every cluster promises. So a test asserts only what is
//! special about it.
//!
//! An idle cluster costs as much CPU time in two minutes as a new one. So all tests start at once and queue for their
//! kind, and a cluster goes straight to the next one. It ends if none waits, or if it cannot be made like new.

mod clients;
mod judge;
mod queue;
mod reset;
pub mod schedules;

use std::ops::Deref;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use serde_json::Value;

use crate::cluster::node::ClusterNode;
use crate::cluster::spec::{Spec, merge};
use crate::cluster::{Cluster, test_times};
use crate::fault::FaultedCluster;
use crate::standing::clients::BackgroundClients;
use crate::standing::queue::{Queue, Turn};
use crate::standing::reset::InitialState;

/// How long a cluster may take to recover from a test.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);

/// A kind of cluster that tests share.
#[derive(Debug)]
pub struct StandingCluster {
    recipe: ClusterRecipe,
    queue: Queue<KeptCluster>,
}

#[derive(Debug)]
enum ClusterRecipe {
    Of(fn() -> Spec),
    By(fn() -> LocalBoxFuture<'static, anyhow::Result<Cluster>>),
}

/// A cluster with its past.
#[derive(Debug)]
struct KeptCluster {
    faulted: FaultedCluster,
    initial: InitialState,
    /// The names of the tests that have had it.
    tests: Vec<String>,
}

impl KeptCluster {
    fn past(&self) -> String {
        format!("these tests have had the cluster: {}", self.tests.join(", "))
    }
}

/// A cluster for one test. Dropping it runs the judge, which may fail the test.
#[derive(Debug)]
pub struct BorrowedCluster {
    /// `None` only while this is dropped.
    kept: Option<KeptCluster>,
    clients: BackgroundClients,
    is_spent: bool,
    turn: Turn<KeptCluster>,
}

impl StandingCluster {
    /// Clusters with this spec. [`StandingCluster::lend`] starts them.
    #[must_use]
    pub const fn new(spec: fn() -> Spec) -> Self {
        Self { recipe: ClusterRecipe::Of(spec), queue: Queue::new() }
    }

    /// The same for clusters that need more than a spec. `make` begins with [`Cluster::for_tests`].
    #[must_use]
    pub const fn made_by(make: fn() -> LocalBoxFuture<'static, anyhow::Result<Cluster>>) -> Self {
        Self { recipe: ClusterRecipe::By(make), queue: Queue::new() }
    }

    /// Returns a healthy cluster that no other test uses. It has its initial files and settings, and no tables,
    /// roles or databases of earlier tests. Any member may lead, on any timeline.
    ///
    /// # Errors
    /// If it cannot be started, or does not become healthy.
    pub async fn lend(&'static self) -> anyhow::Result<BorrowedCluster> {
        let (turn, kept) = self.queue.wait().await?;
        let mut kept = match kept {
            Some(kept) => {
                test_times::count_borrowed(&kept.faulted.cluster.spec, kept.faulted.cluster.dir());
                kept
            }
            None => self.make().await?,
        };
        kept.tests.push(test_times::test_name());
        let cluster = &kept.faulted.cluster;
        let clients = BackgroundClients::start(cluster, kept.tests.len()).await?;
        // What the nodes did to recover does not belong to this test.
        cluster.nodes.iter().for_each(ClusterNode::begin_log);
        Ok(BorrowedCluster { kept: Some(kept), clients, is_spent: false, turn })
    }

    /// The same, with changes to the dynamic configuration that need no restart. All members use them.
    ///
    /// # Errors
    /// As for [`StandingCluster::lend`], and if the changes are refused.
    pub async fn lend_with(&'static self, settings: &Value) -> anyhow::Result<BorrowedCluster> {
        let mut cluster = self.lend().await?;
        merge(&mut cluster.alone().spec.dcs, settings);
        cluster.patch_config(settings).await?;
        reset::wait_applied(&cluster).await?;
        cluster.wait_healthy(RECOVERY_TIMEOUT).await?;
        cluster.nodes.iter().for_each(ClusterNode::begin_log);
        Ok(cluster)
    }

    async fn make(&self) -> anyhow::Result<KeptCluster> {
        let cluster = match self.recipe {
            ClusterRecipe::Of(spec) => {
                let cluster = Cluster::for_tests(spec()).await?;
                cluster.nodes.iter().try_for_each(ClusterNode::start)?;
                cluster
            }
            ClusterRecipe::By(make) => make().await?,
        };
        clients::create_table(cluster.wait_healthy(RECOVERY_TIMEOUT).await?).await?;
        let initial = InitialState::of(&cluster).await?;
        Ok(KeptCluster { faulted: FaultedCluster::new(cluster), initial, tests: Vec::new() })
    }
}

impl BorrowedCluster {
    /// The cluster as the target of faults.
    #[must_use]
    pub fn faulted(&self) -> &FaultedCluster {
        &self.kept.as_ref().unwrap_or_else(|| unreachable!("it is being dropped")).faulted
    }

    /// The cluster for changes in place.
    pub fn alone(&mut self) -> &mut Cluster {
        &mut self.kept.as_mut().unwrap_or_else(|| unreachable!("it is being dropped")).faulted.cluster
    }

    /// Stops the clients until the end of the test. The rows that they have written must still survive it.
    #[must_use]
    pub fn without_clients(mut self, _why: &str) -> Self {
        self.clients.stop();
        self
    }

    /// Marks the cluster as changed for good. It need not become whole again, and no other test gets it.
    pub fn discard_after_test(&mut self) {
        self.is_spent = true;
    }

    /// Ends the cluster of a test that has failed, and prints its past.
    fn fail(mut self) {
        self.kept.take().iter().for_each(|kept| eprintln!("{}", kept.past()));
    }

    /// Judges the cluster. If another test waits and the cluster can be made like new, passes it on.
    fn give_back(&mut self, mut kept: KeptCluster) -> anyhow::Result<()> {
        let (cluster, clients) = (&kept.faulted.cluster, &mut self.clients);
        if self.is_spent {
            return cluster.explain(judge::without_recovery(cluster, clients));
        }
        let has_synchronous_commits = test_times::has_had_synchronous_commits();
        in_own_runtime(async || {
            kept.initial.end_faults(&kept.faulted).await?;
            judge::after_recovery(cluster, clients, has_synchronous_commits).await
        })?;
        if !self.turn.is_awaited() {
            return Ok(());
        }
        match in_own_runtime(async || kept.initial.restore(cluster).await) {
            Ok(()) => {
                test_times::count_end(cluster.dir());
                kept.faulted.cluster.spec.clone_from(&kept.initial.spec);
                self.turn.pass_on(kept);
            }
            Err(difference) => test_times::note_discarded(&difference),
        }
        Ok(())
    }
}

/// Runs asynchronous work from `drop`, where the runtime of the test cannot.
fn in_own_runtime(work: impl AsyncFnOnce() -> anyhow::Result<()> + Send) -> anyhow::Result<()> {
    let run = || tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work());
    let ended = std::thread::scope(|scope| scope.spawn(run).join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

impl Deref for BorrowedCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.faulted().cluster
    }
}

impl Drop for BorrowedCluster {
    #[allow(clippy::panic, reason = "only tests borrow clusters, and this fails the test")]
    fn drop(&mut self) {
        let Some(kept) = self.kept.take() else { return };
        let past = kept.past();
        if std::thread::panicking() {
            eprintln!("{past}");
        } else if let Err(error) = self.give_back(kept) {
            panic!("after the test: {error:#}\n{past}");
        }
    }
}
