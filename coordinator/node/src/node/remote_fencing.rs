//! Remote fencing: a standby asks the fencer of the leader if its daemon is stopped or gone, and has
//! Postgres killed there. The leader lets its fencer answer
//! (docs/src/protocol.md#what-stops-an-old-primary).

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::{FencerAnswer, Observation, fencer_permission};
use matriarch_dcs::url::rest_address;
use matriarch_dcs::{ClusterView, Epoch, Moment, SuspendTimer};
use matriarch_fencing::protocol::RemoteTerms;
use matriarch_fencing::remote::{FencerKey, FencerRequest, FencerVerdict, PACKET, first_nonce};
use tokio::net::{UdpSocket, lookup_host};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::node::Node;

/// Questions within one `failure_timeout`.
const QUESTIONS: u32 = 2;
/// After this many questions without an answer, the last answer is dropped.
const MISSES_TO_FORGET: u64 = 3;
/// After this many, the address is looked up again.
const MISSES_TO_RESOLVE: u64 = 60;
/// Time limit for the name service, and the pause after a failure.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The fencer that is asked.
#[derive(Debug, Clone, PartialEq, Eq)]
struct AskedFencer {
    leader: NodeName,
    epoch: Epoch,
    address: (String, u16),
    key: FencerKey,
    pause: Duration,
}

/// The questions to the leader's fencer, and its last answer.
pub struct LeaderFencer {
    asked: watch::Sender<Option<AskedFencer>>,
    answer: watch::Receiver<Option<FencerAnswer>>,
    kill: Arc<Notify>,
}

impl LeaderFencer {
    /// Starts without a leader. The returned future must run as long as the daemon.
    pub fn new() -> (Self, impl Future<Output = ()> + Send + use<>) {
        let ((asked, wanted), (publish, answer)) = (watch::channel(None), watch::channel(None));
        let kill = Arc::new(Notify::new());
        (Self { asked, answer, kill: Arc::clone(&kill) }, run(wanted, publish, kill))
    }

    /// Returns when the answer has changed.
    pub async fn changed(&mut self) {
        if self.answer.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Asks the fencer to kill Postgres.
    pub fn fence(&self) {
        self.kill.notify_waiters();
    }
}

impl Node {
    /// Chooses the fencer that this standby asks, and returns its last answer.
    pub(crate) fn ask_fencer(&mut self, view: Option<&ClusterView>) -> Option<FencerAnswer> {
        let is_standby =
            self.postgres.instance.last_status().is_some_and(|(_, server_status)| server_status.in_recovery);
        let (node, cluster) = (&self.config.settings.node, &self.config.settings.cluster);
        let is_on =
            node.matriarch.remote_fencing && !cluster.pause && !cluster.failover.failure_timeout.is_zero();
        let fencer = &mut self.members.leader_contact.fencer;
        let wanted = view.filter(|_| is_standby && is_on).and_then(|view| {
            // After its key was deleted, the election needs to know that the old leader cannot answer.
            let Some(key) = view.leader.as_ref().filter(|key| key.name != node.name) else {
                return fencer.asked.borrow().clone();
            };
            let member = view.members.get(&key.name).filter(|member| member.matriarch.is_some())?;
            Some(AskedFencer {
                leader: key.name.clone(),
                epoch: key.epoch,
                address: member
                    .api_url
                    .as_deref()
                    .filter(|_| member.takes_writes())
                    .and_then(rest_address)?,
                key: FencerKey::derive(view.protection.secret.as_ref()?.reveal(), key.name.as_str()),
                pause: cluster.failover.failure_timeout / QUESTIONS,
            })
        });
        let differs =
            fencer.asked.send_if_modified(|asked| std::mem::replace(asked, wanted.clone()) != wanted);
        fencer.answer.borrow_and_update().clone().filter(|_| !differs)
    }

    /// Lets the own fencer answer standbys while this node leads with a running primary.
    pub(crate) fn let_fencer_answer(&self, seen: &Observation) {
        let fencer = &self.lease.flags.fencer;
        let terms = || {
            let (held, time_limit) =
                fencer_permission(seen).filter(|_| self.config.settings.node.matriarch.remote_fencing)?;
            Some(RemoteTerms {
                address: fencer.rest_address()?,
                key: FencerKey::derive(
                    seen.view().protection.secret.as_ref()?.reveal(),
                    seen.me.name.as_str(),
                ),
                epoch: held.epoch,
                revision: held.revision,
                daemon: std::process::id(),
                time_limit,
            })
        };
        fencer.set_remote(terms());
    }
}

async fn run(
    mut wanted: watch::Receiver<Option<AskedFencer>>,
    answer: watch::Sender<Option<FencerAnswer>>,
    kill: Arc<Notify>,
) {
    loop {
        let asked = wanted.borrow_and_update().clone();
        answer.send_if_modified(|answer| answer.take().is_some());
        let questions = async {
            let Some(asked) = &asked else { return std::future::pending().await };
            let mut logged = false;
            loop {
                if let Some((socket, address)) = open(asked).await {
                    ask(asked, (&socket, address), (&answer, &kill), &mut logged).await;
                }
                log_problem(
                    asked,
                    "does not answer on the UDP port of its restapi.connect_address",
                    &mut logged,
                );
                sleep(LOOKUP_TIMEOUT).await;
            }
        };
        tokio::select! {
            () = questions => {}
            changed = wanted.changed() => if changed.is_err() {
                // The node has ended, and so will the daemon.
                std::future::pending::<()>().await;
            },
        }
    }
}

/// Returns a socket and the address of the fencer. The socket is not connected, because a host with
/// several addresses may answer from another one.
async fn open(asked: &AskedFencer) -> Option<(UdpSocket, SocketAddr)> {
    let (host, port) = &asked.address;
    let found = timeout(LOOKUP_TIMEOUT, lookup_host((host.as_str(), *port))).await.ok()?.ok()?;
    let address = found.min_by_key(SocketAddr::is_ipv6)?;
    let any = if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    Some((UdpSocket::bind(SocketAddr::new(any, 0)).await.ok()?, address))
}

/// Asks the fencer regularly and publishes its answers. Returns after too many unanswered questions.
async fn ask(
    asked: &AskedFencer,
    (socket, address): (&UdpSocket, SocketAddr),
    (answer, kill): (&watch::Sender<Option<FencerAnswer>>, &Notify),
    logged: &mut bool,
) {
    let Some(mut sent) = first_nonce() else { return };
    let (mut answered, mut absent_since, mut due) = (sent, None, Moment::now());
    let (mut packet, timer) = ([0; PACKET + 1], SuspendTimer::new());
    while sent - answered < MISSES_TO_RESOLVE {
        let kill = tokio::select! {
            () = timer.at(due) => None,
            () = kill.notified() => absent_since,
            Ok((size, _)) = socket.recv_from(&mut packet) => {
                let read = packet.get(..size).and_then(|packet| FencerVerdict::decode(packet, asked.epoch, &asked.key));
                let Some((nonce, verdict)) = read.filter(|(nonce, _)| (answered + 1..=sent).contains(nonce)) else { continue };
                (answered, absent_since) = (nonce, None);
                let mut fenced = None;
                match verdict {
                    FencerVerdict::DaemonAwaited(left) => due = due.min(Moment::now() + left),
                    FencerVerdict::DaemonAbsent(since) => absent_since = Some(since),
                    FencerVerdict::Fenced(revision) => fenced = Some(revision),
                    FencerVerdict::WrongSecret => log_problem(asked, "has a different secret of the members", logged),
                    FencerVerdict::DaemonPresent | FencerVerdict::OtherEpoch(_) => {}
                }
                let fencer_answer = FencerAnswer { leader: asked.leader.clone(), epoch: asked.epoch, fenced };
                let fencer_answer = (absent_since.is_some() || fenced.is_some()).then_some(fencer_answer);
                answer.send_if_modified(|known| std::mem::replace(known, fencer_answer.clone()) != fencer_answer);
                continue;
            }
        };
        if sent - answered >= MISSES_TO_FORGET {
            answer.send_if_modified(|answer| answer.take().is_some());
        }
        (sent, due) = (sent + 1, Moment::now().add_aligned(asked.pause));
        // A request that cannot be sent counts as one without an answer.
        let _ = socket
            .send_to(&FencerRequest { nonce: sent, epoch: asked.epoch, kill }.encode(&asked.key), address)
            .await;
    }
}

/// Logs once for each leader why its fencer cannot be used.
fn log_problem(asked: &AskedFencer, why: &str, logged: &mut bool) {
    if !std::mem::replace(logged, true) {
        tracing::info!(
            "the fencer of {} {why}: if that daemon freezes, a failover waits for the end of the lease (matriarch.remote_fencing)",
            asked.leader
        );
    }
}
