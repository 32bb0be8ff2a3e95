//! Renews the leader lease and enforces its hard deadline. This runs in its own thread, so that a
//! slow main loop cannot delay a renewal or the kill. The main loop decides who should lead.

pub mod fencer;
pub(crate) mod hard_deadline;
pub(crate) mod reads;
mod renew;
mod shared_memory;

use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context;
pub use hard_deadline::LeaseFlags;
use matriarch_config::NodeName;
use matriarch_dcs::{
    ClusterKeys, Epoch, Moment, RenewError, StatusRecord, StoreError, TimelineClaim, WriteAuthority,
};
use matriarch_member::lease_state::LeaseState;
use matriarch_postgres::Paths;
use tokio::sync::{mpsc, oneshot, watch};

use crate::lease::fencer::supervisor::{FencerLink, supervise};
use crate::lease::fencer::{FencerLaunch, Unguarded, saved_deadline};
use crate::store::StoreConnection;

/// Requests of the main loop to the lease thread.
enum LeaseCommand {
    Acquire(TimelineClaim, oneshot::Sender<Result<bool, StoreError>>),
    /// Reserves another timeline in the same epoch.
    Claim(TimelineClaim, oneshot::Sender<Result<bool, StoreError>>),
    Adopt(oneshot::Sender<Result<bool, AdoptError>>),
    /// Writes the leader key again, under a new session.
    Rewrite(oneshot::Sender<Result<bool, AdoptError>>),
    Prove(oneshot::Sender<Result<Epoch, RenewError>>),
    Release(Option<Box<StatusRecord>>, oneshot::Sender<Result<bool, StoreError>>),
    Ttl(Duration),
}

/// The main loop's handle of the lease thread.
#[derive(Debug, Clone)]
pub struct LeaseHandle {
    commands: mpsc::Sender<LeaseCommand>,
    /// The current state of the lease.
    pub state: watch::Receiver<LeaseState>,
    /// State that both threads share.
    pub flags: Arc<LeaseFlags>,
    /// A weak reference: when the lease thread ends, `state` is closed and the main loop notices
    /// it.
    publish: Weak<watch::Sender<LeaseState>>,
}

/// The lease thread has ended, so the daemon must stop.
#[derive(Debug, thiserror::Error)]
#[error("the lease thread has ended: the daemon must be restarted")]
pub struct LeaseThreadEnded;

/// Why the leader key was not taken back.
#[derive(Debug, thiserror::Error)]
enum AdoptError {
    /// An error of the store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The fencer may still use a deadline that is later than the end of the new lease.
    #[error(transparent)]
    Fencer(#[from] Unguarded),
}

/// Settings of the lease thread.
pub struct LeaseSettings {
    /// Name of this node.
    pub me: NodeName,
    /// Connection settings of the store. The lease thread has its own connections.
    pub connection: StoreConnection,
    /// Keys of the cluster in the store.
    pub keys: ClusterKeys,
    /// The `ttl` of the lease.
    pub ttl: Duration,
    /// Time limit for requests other than renewals.
    pub time_limit: Duration,
    /// The instance to kill at the hard deadline.
    pub paths: Paths,
    /// How to start the fencer.
    pub fencer: FencerLaunch,
}

impl LeaseHandle {
    /// Starts the lease thread. It takes over `fencer`, if this daemon has started one already.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn start(settings: LeaseSettings, fencer: Option<FencerLink>) -> anyhow::Result<Self> {
        let (commands, inbox) = mpsc::channel(8);
        let no_fencer = Some("matriarch-fencer has not been started yet".to_owned());
        let (publish, state) = watch::channel(LeaseState { no_fencer, ..LeaseState::default() });
        let (publish, flags) = (Arc::new(publish), Arc::new(LeaseFlags::default()));
        let weak_sender = Arc::downgrade(&publish);
        let state_sender = publish;
        flags.fencer.set_ttl(settings.ttl);
        flags.fencer.set_former_deadline(saved_deadline::read(&settings.paths));
        // The main loop tries again, and reports an error.
        let _ = flags.reads.keep_file(&settings.paths);
        let thread_flags = Arc::clone(&flags);
        std::thread::Builder::new()
            .name("lease".into())
            .spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                match runtime {
                    // Run these as separate tasks, because a request that waits for the store must
                    // not delay the kill.
                    Ok(runtime) => runtime.block_on(async {
                        let publish = state_sender;
                        let mut tasks = tokio::task::JoinSet::new();
                        let paths = settings.paths.clone();
                        tasks.spawn(hard_deadline::enforce(
                            Arc::clone(&publish),
                            Arc::clone(&thread_flags),
                            paths,
                        ));
                        let launch = settings.fencer.clone();
                        tasks.spawn(saved_deadline::keep_saved(
                            Arc::clone(&thread_flags),
                            settings.paths.clone(),
                        ));
                        tasks.spawn(supervise(
                            Arc::clone(&thread_flags),
                            Arc::clone(&publish),
                            launch,
                            fencer,
                        ));
                        tasks.spawn(reads::renew::run(Arc::clone(&thread_flags), publish.subscribe()));
                        tasks.spawn(renew::Renewer::new(settings, publish, thread_flags).run(inbox));
                        // If one task ends, stop the others. The main loop notices because the
                        // channel closes.
                        tasks.join_next().await;
                    }),
                    Err(error) => tracing::error!(%error, "the lease thread has no runtime"),
                }
            })
            .context("starting the lease thread")?;
        Ok(Self { commands, state, flags, publish: weak_sender })
    }

    /// Takes the leader lease and reserves a timeline. Returns `false` if another node holds the
    /// lease.
    ///
    /// # Errors
    /// Fails if the store does not answer or refuses.
    pub async fn acquire(&self, claim: TimelineClaim) -> anyhow::Result<bool> {
        self.send_command(|answer| LeaseCommand::Acquire(claim, answer))
            .await?
            .context("acquiring the leader lease")
    }

    /// Reserves another timeline. Returns `false` if this node does not hold the lease, or if
    /// another node has reserved one meanwhile.
    ///
    /// # Errors
    /// Fails if the store does not answer or refuses.
    pub async fn claim(&self, claim: TimelineClaim) -> anyhow::Result<bool> {
        self.send_command(|answer| LeaseCommand::Claim(claim, answer)).await?.context("claiming a timeline")
    }

    /// Cancels a leader key that names this node under an old lease. Returns `false` if it names
    /// another node or is gone.
    ///
    /// # Errors
    /// Fails if the store does not answer, or if the fencer does not confirm the new deadline.
    pub async fn adopt(&self) -> anyhow::Result<bool> {
        self.send_command(LeaseCommand::Adopt).await?.context("taking the leader key back")
    }

    /// Writes the leader key again if a standby may have the fencer's answer that Postgres has ended.
    /// That standby deletes only the key of the old revision, so only one of both writes succeeds.
    /// Call it after the fencer has confirmed that it is armed.
    ///
    /// # Errors
    /// Fails if the key is gone, or if the store does not answer. The lease is lost then.
    pub async fn revoke_fencer_answers(&self) -> anyhow::Result<()> {
        let held = self.state.borrow().held;
        if held.is_some_and(|held| self.flags.fencer.may_have_answered(held.revision)) {
            let written =
                self.send_command(LeaseCommand::Rewrite).await?.context("writing the leader key again")?;
            anyhow::ensure!(
                written,
                "a standby has deleted the leader key, because the fencer killed Postgres"
            );
        }
        Ok(())
    }

    /// Proves with a transaction in the store that this node holds the lease now.
    ///
    /// # Errors
    /// Fails if it does not hold the lease, or if the store does not answer.
    pub async fn prove(&self) -> anyhow::Result<Epoch> {
        self.send_command(LeaseCommand::Prove).await?.context("proving the leader lease")
    }

    /// Releases the lease and writes a last status. Returns `false` if this node did not hold the
    /// lease.
    ///
    /// # Errors
    /// Fails if the store does not answer or refuses.
    pub async fn release(&self, status: Option<StatusRecord>) -> anyhow::Result<bool> {
        self.send_command(|answer| LeaseCommand::Release(status.map(Box::new), answer))
            .await?
            .context("releasing the leader lease")
    }

    /// Waits until a fencer runs, at most for `time_limit`. Without a fencer this node does not lead.
    pub async fn wait_for_fencer(&self, time_limit: Duration) {
        let mut state = self.state.clone();
        let _ = tokio::time::timeout(time_limit, state.wait_for(|state| state.no_fencer.is_none())).await;
    }

    /// Returns true if this node may accept writes in this epoch now.
    pub fn leads_in(&self, epoch: Epoch) -> bool {
        self.state.borrow().leading().is_some_and(|held| held.epoch == epoch)
    }

    /// Extends both deadlines of this epoch, because enough members allowed it (failsafe mode). `sent`
    /// is the time of the request to them. Returns `false` if this node no longer leads.
    pub fn extend_in_failsafe_mode(&self, epoch: Epoch, sent: Moment, granted: WriteAuthority) -> bool {
        let mut leads = false;
        let Some(publish) = self.publish.upgrade() else { return false };
        publish.send_if_modified(|state| {
            let held = state.held.as_mut().filter(|held| held.epoch == epoch && Moment::now() < held.soft);
            let Some(held) = held else { return false };
            (held.soft, held.hard) = (held.soft.max(granted.soft), held.hard.max(granted.hard));
            state.failsafe_deadline = Some((epoch, granted.soft));
            leads = true;
            // Do not wake the watchers: only the deadline changed.
            false
        });
        if leads {
            self.flags.fencer.extend(epoch, sent, granted.hard);
        }
        leads
    }

    /// Changes the `ttl` of the lease. Opens a new session and moves the leader key to it.
    pub async fn set_ttl(&self, ttl: Duration) {
        // If the thread has ended, the next request fails.
        let _ = self.commands.send(LeaseCommand::Ttl(ttl)).await;
    }

    async fn send_command<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> LeaseCommand,
    ) -> Result<T, LeaseThreadEnded> {
        let (answer, reply) = oneshot::channel();
        self.commands.send(command(answer)).await.map_err(|_| LeaseThreadEnded)?;
        reply.await.map_err(|_| LeaseThreadEnded)
    }
}

/// Returns an error with its causes on one line.
pub fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let message = cause.to_string();
        // Some errors already contain their cause.
        if !text.ends_with(&message) {
            text = format!("{text}: {message}");
        }
        source = cause.source();
    }
    text
}
