//! Renews the read lease while clients send statements. An idle server costs nothing.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use matriarch_api::client::RestClient;
use matriarch_config::NodeName;
use matriarch_core::read_lease::CommitQuorum;
use matriarch_dcs::{Epoch, Moment, PeerAnswer};
use matriarch_member::lease_state::LeaseState;
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use crate::lease::LeaseFlags;
use crate::lease::reads::{ReadLease, wait_for_statement};

/// Time between the questions of two renewals.
const INTERVAL: Duration = Duration::from_millis(80);
/// The standbys are asked too if the store has not answered after this time.
const STORE_PATIENCE: Duration = Duration::from_millis(40);
/// Time limit of one renewal. A statement waits for a network that is slower than the lease.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Renewals go on for this time after the last statement, so that a client with pauses does not wait for them.
const LINGER: Duration = Duration::from_secs(10);

/// A quorum of standbys, and the way to ask them.
#[derive(Clone)]
pub struct QuorumContact {
    /// Which standbys count.
    pub quorum: CommitQuorum,
    /// Their names and REST addresses.
    pub urls: Vec<(NodeName, String)>,
    /// The client for the other members.
    pub client: RestClient,
    /// The name of the cluster.
    pub scope: String,
}

/// Runs until the lease thread ends.
pub async fn run(flags: Arc<LeaseFlags>, state: watch::Receiver<LeaseState>) {
    let mut wanted_until = Moment::default();
    let mut renewals = JoinSet::new();
    loop {
        let Some(page) = flags.reads.state().page else {
            sleep(INTERVAL).await;
            continue;
        };
        if page.is_wanted.swap(0, SeqCst) != 0 {
            wanted_until = Moment::now() + LINGER;
        }
        if Moment::now() >= wanted_until {
            // After a panic the flag is only read again.
            let _ = spawn_blocking(move || wait_for_statement(page, LINGER)).await;
            continue;
        }
        sleep(Moment::now().until(Moment(page.begins.load(SeqCst)))).await;
        // Each renewal is a task, so that a lost question does not delay the next one.
        while renewals.try_join_next().is_some() {}
        let (flags, state) = (Arc::clone(&flags), state.borrow().clone());
        renewals.spawn(async move {
            if let Ok(Some(sent)) = timeout(TIMEOUT, prove(&flags.reads, &state)).await {
                flags.reads.grant(sent);
            }
        });
        sleep(INTERVAL).await;
    }
}

/// Returns a time at which no later leader had begun its promotion. `None` if that is not known.
async fn prove(reads: &ReadLease, state: &LeaseState) -> Option<Moment> {
    let (sent, epoch) = (Moment::now(), state.leading()?.epoch);
    let by_store = async { reads.store.get()?.has_leader_of(epoch, TIMEOUT).await.ok()?.then_some(sent) };
    let by_standbys = async {
        sleep(STORE_PATIENCE).await;
        ask_standbys(reads, epoch).await
    };
    tokio::select! {
        Some(sent) = by_store => Some(sent),
        Some(sent) = by_standbys => Some(sent),
        else => None,
    }
}

/// Returns the time of the question, if enough standbys still stream from the leader of this epoch.
async fn ask_standbys(reads: &ReadLease, epoch: Epoch) -> Option<Moment> {
    // The quorum must be the one of this time, or a later one.
    let sent = Moment::now();
    let contact = Arc::new(
        reads.state().terms.as_ref()?.quorum.clone().filter(|contact| contact.quorum.epoch == epoch)?,
    );
    let mut questions = JoinSet::new();
    for (name, url) in contact.urls.clone() {
        let contact = Arc::clone(&contact);
        questions.spawn(async move {
            let document: Value = contact.client.ask("GET", &url, None, TIMEOUT).await.ok()?.json()?;
            PeerAnswer::read(&document).filter(|_| PeerAnswer::is_from(&document, &contact.scope, &name))
        });
    }
    let mut backing = 0;
    while backing < contact.quorum.needed {
        let answer = questions.join_next().await?.ok().flatten();
        backing += usize::from(answer.is_some_and(|answer| contact.quorum.is_backed_by(&answer)));
    }
    Some(sent)
}
