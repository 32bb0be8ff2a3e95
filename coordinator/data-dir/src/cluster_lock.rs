//! Takes the cluster-wide lock: only one member at a time may move or delete a data directory. The
//! lock is a key in the store with its own lease. If the job fails, the lock expires after `ttl`.

use std::time::Duration;

use anyhow::Context as _;
use matriarch_config::NodeName;
use matriarch_core::data_dir::ClusterLockState;
use matriarch_dcs::{Dcs, Moment, StoreSession};

/// Pause before the next attempt if the store cannot be watched.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Result of an attempt to take the lock.
#[derive(Debug, Clone)]
pub struct LockAttempt {
    holder: String,
    /// Our lease on the lock. `None` if another member holds the lock.
    session: Option<StoreSession>,
}

impl LockAttempt {
    /// Waits for the lock, at most for `time_limit`. After that, returns the name of its holder.
    ///
    /// # Errors
    /// Fails if the store does not answer.
    pub async fn wait(
        dcs: &Dcs,
        ttl: Duration,
        me: &NodeName,
        what: &str,
        time_limit: Duration,
    ) -> anyhow::Result<Self> {
        let until = Moment::now() + time_limit;
        let text = format!("{me}: {what}");
        let action = "asking the store for the lock for data directories";
        let mut is_logged = false;
        loop {
            // Open a new session for each attempt, because the old one may have expired.
            let session = dcs.open_session(ttl).await.context(action)?;
            let Some(holder) = dcs.take_cluster_lock(&session, &text).await.context(action)? else {
                return Ok(Self { holder: text, session: Some(session) });
            };
            // If closing fails, the session expires.
            let _ = dcs.close_session(session).await;
            if !is_logged {
                tracing::info!(
                    "{what} waits: one data directory at a time, and the lock is held by {holder}"
                );
                is_logged = true;
            }
            let ended = async {
                if let Err(error) = dcs.wait_for_lock().await {
                    tracing::debug!(%error, "waiting for the cluster-wide lock of another member failed");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            };
            if tokio::time::timeout(Moment::now().until(until), ended).await.is_err() {
                return Ok(Self { holder, session: None });
            }
        }
    }

    /// Returns the holder and the expiry time of the lock.
    pub fn evidence(&self) -> ClusterLockState {
        let until = self.session.as_ref().map(|session| session.renewed() + session.ttl());
        ClusterLockState {
            holder: self.holder.clone(),
            is_ours: self.session.is_some(),
            until: until.unwrap_or_default(),
        }
    }

    /// Renews the lock while `work` runs.
    pub async fn hold<T>(&self, dcs: &Dcs, work: impl Future<Output = T>) -> T {
        tokio::select! {
            done = work => done,
            never = self.renew(dcs) => never,
        }
    }

    async fn renew(&self, dcs: &Dcs) -> ! {
        let Some(session) = &self.session else { std::future::pending::<!>().await };
        let mut interval = tokio::time::interval(session.renewal_interval());
        loop {
            interval.tick().await;
            if let Err(error) = dcs.renew_session(session).await {
                // The last step of the work checks the remaining time itself.
                tracing::debug!(%error, "the cluster-wide lock was not renewed");
            }
        }
    }

    /// Releases the lock.
    pub async fn release(self, dcs: &Dcs) {
        if let Some(session) = self.session
            && let Err(error) = dcs.close_session(session).await
        {
            tracing::info!(%error, "the lock for data directories was not released; it expires by itself");
        }
    }
}
