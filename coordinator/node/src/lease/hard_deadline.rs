//! State that the main loop and the lease thread share, and the kill at the hard deadline.
//! Reading and writing the state never blocks. Before the kill, no disk is read and no log is
//! written, because both can hang.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use matriarch_dcs::{Moment, SuspendTimer};
use matriarch_fencing::kill::kill;
use matriarch_fencing::process_table::DataDirIdentity;
use matriarch_member::lease_state::LeaseState;
use matriarch_postgres::{Paths, Postmaster, process};
use tokio::sync::{Notify, watch};

use crate::lease::error_chain;
use crate::lease::fencer::{FencerClient, Unguarded};
use crate::lease::reads::ReadLease;

/// Time limit for killing all processes of the instance.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Flags that both threads can read and set.
#[derive(Debug, Default)]
pub struct LeaseFlags {
    /// True if Postgres may accept writes, so the hard deadline is enforced.
    armed: AtomicBool,
    /// True in pause: the cluster may then have more than one primary.
    paused: AtomicBool,
    /// Time of the last cycle of the main loop. If the loop hangs, the lease is not renewed.
    last_cycle: AtomicU64,
    /// The instance to kill. It is determined early, because the disk may hang at the deadline.
    data_dir: Mutex<Option<Arc<DataDirIdentity>>>,
    /// Wakes the lease thread after a change.
    changes: Notify,
    /// The separate process that kills the instance at the deadline, even if this process fails.
    pub fencer: FencerClient,
    /// The lease that statements on a primary need.
    pub reads: ReadLease,
}

impl LeaseFlags {
    /// Arms the hard deadline: from now on it kills the instance.
    pub fn arm(&self, paths: &Paths) {
        self.reads.set_primary(true);
        if self.armed.load(Ordering::SeqCst) {
            return;
        }
        let data_dir = Arc::new(DataDirIdentity::of(&paths.data_dir, paths.server_name()));
        *self.data_dir.lock().unwrap_or_else(PoisonError::into_inner) = Some(data_dir);
        self.armed.store(true, Ordering::SeqCst);
        self.changes.notify_one();
        self.update_fencer(false);
    }

    /// Like `arm`, but waits until the fencer confirms it. In pause it returns at once, because the
    /// deadline is not enforced.
    ///
    /// # Errors
    /// Fails if the fencer does not confirm. Then Postgres must not accept writes.
    pub async fn arm_confirmed(&self, paths: &Paths) -> Result<(), Unguarded> {
        self.reads.wait_for_predecessor();
        self.arm(paths);
        let number = self.update_fencer(true);
        if self.is_enforced() { self.fencer.confirm(number).await } else { Ok(()) }
    }

    /// Sets the postmaster of the instance.
    pub fn set_postmaster(&self, postmaster: &Postmaster) {
        self.fencer.set_postmaster(postmaster.pid(), || postmaster.handle());
    }

    /// Disarms the hard deadline, because Postgres accepts no writes.
    pub fn disarm(&self) {
        self.reads.set_primary(false);
        self.armed.store(false, Ordering::SeqCst);
        self.update_fencer(false);
    }

    /// Kills a Postgres that may accept writes, because the daemon ends and can no longer stop it.
    pub async fn disarm_by_force(&self, paths: &Paths) {
        if !self.is_armed() {
            return;
        }
        match process::kill_all(paths, KILL_TIMEOUT).await {
            Ok(_) => self.disarm(),
            Err(error) => tracing::error!("Postgres may still take writes without a lease: {error}"),
        }
    }

    /// Sends the current state to the fencer. Both threads may call this.
    fn update_fencer(&self, force: bool) -> u64 {
        self.fencer.update(force, || self.data_dir().filter(|_| self.is_enforced()))
    }

    /// Returns true if Postgres may accept writes.
    pub fn is_armed(&self) -> bool {
        self.armed.load(Ordering::SeqCst)
    }

    /// Sets or ends the pause. In pause a primary may run without a lease.
    pub fn pause(&self, paused: bool) {
        let before = self.paused.swap(paused, Ordering::SeqCst);
        if before && !paused {
            self.changes.notify_one();
        }
        // Send it also if nothing changed: a fencer that connected later may have been armed before
        // the pause.
        if before || paused {
            self.update_fencer(false);
        }
    }

    /// Notes that the main loop has begun a cycle.
    pub fn note_cycle(&self) {
        self.last_cycle.store(Moment::now().0, Ordering::SeqCst);
    }

    /// Returns true if the main loop had a cycle within `span`, or has not started yet.
    pub(super) fn is_loop_alive(&self, span: Duration) -> bool {
        let last = Moment(self.last_cycle.load(Ordering::SeqCst));
        last == Moment::default() || Moment::now().since(last) < span
    }

    pub(super) fn is_enforced(&self) -> bool {
        self.armed.load(Ordering::SeqCst) && !self.paused.load(Ordering::SeqCst)
    }

    pub(super) fn data_dir(&self) -> Option<Arc<DataDirIdentity>> {
        self.data_dir.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits for the next change.
    pub(super) async fn changed(&self) {
        self.changes.notified().await;
    }
}

/// Time limit for one attempt to kill the instance, then it is repeated. The lease thread does
/// nothing else meanwhile, because the lease has expired.
const KILL_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

/// Enforces the hard deadline until the lease thread ends. If a server may accept writes without a
/// lease, it gets a grace period: in this time the main loop must prove a lease or stop it.
pub async fn enforce(state: Arc<watch::Sender<LeaseState>>, flags: Arc<LeaseFlags>, paths: Paths) {
    let mut changed = state.subscribe();
    let timer = SuspendTimer::new();
    let fallback_dir = DataDirIdentity::of(&paths.data_dir, paths.server_name());
    let mut grace_end: Option<Moment> = None;
    loop {
        let held = changed.borrow_and_update().held;
        let now = Moment::now();
        let end = match held {
            _ if !flags.is_enforced() => None,
            Some(held) => Some(held.hard),
            None => Some(*grace_end.get_or_insert_with(|| now + flags.fencer.grace(now))),
        };
        if end.is_none() || held.is_some() {
            grace_end = None;
        }
        if end.is_some_and(|end| now >= end) {
            let data_dir = flags.data_dir();
            kill_instance(&state, &flags, data_dir.as_deref().unwrap_or(&fallback_dir));
            // Let other tasks of this thread run before the next attempt.
            tokio::task::yield_now().await;
            grace_end = None;
            continue;
        }
        tokio::select! {
            () = wait_until(&timer, end) => {}
            () = flags.changed() => {}
            // This cannot fail, because this function holds the sender.
            _ = changed.changed() => {}
        }
    }
}

/// Waits until the deadline, or forever if there is none.
async fn wait_until(timer: &SuspendTimer, end: Option<Moment>) {
    match end {
        Some(end) => timer.at(end).await,
        None => std::future::pending().await,
    }
}

fn kill_instance(state: &watch::Sender<LeaseState>, flags: &LeaseFlags, data_dir: &DataDirIdentity) {
    match kill(data_dir, KILL_ATTEMPT_TIMEOUT) {
        Ok(_) => {
            flags.disarm();
            state.send_modify(|state| {
                (state.held, state.kill_error) = (None, None);
                state.fenced += 1;
            });
            tracing::error!(
                "the leader lease had run out and Postgres might still have taken writes: every process of the \
                 instance was killed"
            );
        }
        Err(error) => {
            let error = error_chain(&error);
            tracing::error!(error, "killing the instance did not succeed; trying again");
            state.send_modify(|state| state.kill_error = Some(error));
        }
    }
}
