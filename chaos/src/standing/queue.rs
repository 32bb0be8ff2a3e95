//! The tests that wait for one kind of cluster. Each passes its slot on to the next, with a usable cluster.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::cluster::test_slot::{Precedence, TestSlot};

/// A kind has one cluster at a time, and one more if this many tests wait for it.
const CROWD: usize = 20;

/// The queue for clusters of the type `C`.
#[derive(Debug)]
pub(super) struct Queue<C> {
    turns: Semaphore,
    state: Mutex<QueueState<C>>,
}

#[derive(Debug)]
struct QueueState<C> {
    waiting: usize,
    has_second_cluster: bool,
    /// What ended tests have left. There is a waiting test for each.
    passed_on: Vec<(TestSlot, Option<C>)>,
}

/// The right of one test to a cluster. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct Turn<C: 'static> {
    queue: &'static Queue<C>,
    slot: TestSlot,
    cluster: Option<C>,
    _permit: SemaphorePermit<'static>,
}

impl<C> Queue<C> {
    pub const fn new() -> Self {
        let state = QueueState { waiting: 0, has_second_cluster: false, passed_on: Vec::new() };
        Self { turns: Semaphore::const_new(1), state: Mutex::new(state) }
    }

    /// Waits for a turn. Without the cluster of an earlier test, the caller builds one.
    pub async fn wait(&'static self) -> anyhow::Result<(Turn<C>, Option<C>)> {
        self.join();
        let permit = self.turns.acquire().await?;
        let passed_on = {
            let mut state = self.state();
            state.waiting -= 1;
            state.passed_on.pop()
        };
        let (slot, cluster) = match passed_on {
            Some((slot, cluster)) => (slot.adopt(), cluster),
            None => (TestSlot::wait_as(|| self.precedence()).await?, None),
        };
        Ok((Turn { queue: self, slot, cluster: None, _permit: permit }, cluster))
    }

    fn join(&self) {
        let mut state = self.state();
        state.waiting += 1;
        if state.waiting >= CROWD && !state.has_second_cluster {
            state.has_second_cluster = true;
            self.turns.add_permits(1);
        }
    }

    fn precedence(&self) -> Precedence {
        if self.state().has_second_cluster { Precedence::CrowdedKind } else { Precedence::OtherKind }
    }

    fn state(&self) -> MutexGuard<'_, QueueState<C>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C> QueueState<C> {
    fn has_unserved_test(&self) -> bool {
        self.waiting > self.passed_on.len()
    }
}

impl<C> Turn<C> {
    /// True if a test would get the cluster now.
    pub fn is_awaited(&self) -> bool {
        self.queue.state().has_unserved_test()
    }

    /// Gives the cluster to the next test, at the end of this turn.
    pub fn pass_on(&mut self, cluster: C) {
        self.cluster = Some(cluster);
    }
}

impl<C> Drop for Turn<C> {
    fn drop(&mut self) {
        let mut state = self.queue.state();
        if state.has_unserved_test() {
            state.passed_on.push((self.slot.clone(), self.cluster.take()));
        }
    }
}
