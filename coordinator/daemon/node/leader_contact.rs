//! Notices when the host of the leader does not answer (`failure_timeout`). Several times a second a
//! standby opens a connection to the leader's REST port, and to its Postgres port if that takes
//! long. The kernel accepts connections, so a busy or frozen leader is not silent.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use config::{NodeName, SynchronousMode};
use coordinator::LeaderSilence;
use dcs::{ClusterView, Epoch, Lsn, Moment, format_duration};
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::node::Node;
use crate::node::leader_fencer::LeaderFencer;
use crate::os::url::rest_address;
use crate::postgres::status_query::ServerStatus;

/// Attempts within one `failure_timeout`.
const ATTEMPTS: u32 = 4;
/// Unanswered attempts that are remembered. Only the first one counts.
const REMEMBERED: usize = 16;

/// How long a silence that has ended makes the timeout longer.
const MEASUREMENT_LIFETIME: Duration = Duration::from_secs(3600);
/// The timeout grows to at most this many times `failure_timeout`. A longer silence is an outage,
/// and says nothing about the network.
const LONGEST: u32 = 4;

/// The longest silence of the last hour after which the leader answered again.
#[derive(Debug, Default)]
struct MeasuredSilence {
    length: Duration,
    ended: Moment,
}

impl MeasuredSilence {
    /// Notes a silence that has ended. Returns true if the timeout is now much longer.
    fn note(&mut self, length: Duration, now: Moment, failure_timeout: Duration) -> bool {
        let before = self.timeout(now, failure_timeout);
        if length * 2 >= before && length < failure_timeout * LONGEST {
            *self = Self { length, ended: now };
        }
        self.timeout(now, failure_timeout) > before + failure_timeout / ATTEMPTS
    }

    /// Returns the timeout in force: twice the measured silence, and at least `failure_timeout`.
    fn timeout(&self, now: Moment, failure_timeout: Duration) -> Duration {
        let length = if now.since(self.ended) < MEASUREMENT_LIFETIME { self.length } else { Duration::ZERO };
        (length * 2).clamp(failure_timeout, failure_timeout * LONGEST)
    }
}

/// A host and a port.
type HostAndPort = (String, u16);

/// The leader to which connections are opened.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ContactTarget {
    leader: NodeName,
    rest: HostAndPort,
    postgres: HostAndPort,
    failure_timeout: Duration,
}

/// The connection attempts to the leader, and their result.
pub struct LeaderContact {
    target: watch::Sender<Option<ContactTarget>>,
    /// When the first attempt began that got no connection, plus the time by which the timeout has
    /// grown.
    silent_since: watch::Receiver<Option<Moment>>,
    /// The WAL position after the silence began, and when it last advanced.
    received: Option<(Moment, Lsn)>,
    silence: Option<LeaderSilence>,
    /// This node leads, and reaches neither the store nor a majority of the members.
    pub cut_off: bool,
    /// The questions to the fencer on the leader's host.
    pub fencer: LeaderFencer,
}

impl LeaderContact {
    /// Starts without a leader. The returned future must run as long as the daemon.
    pub fn new() -> (Self, impl Future<Output = ()> + Send + use<>) {
        let (target, wanted) = watch::channel(None);
        let (publish, silent_since) = watch::channel(None);
        let (fencer, questions) = LeaderFencer::new();
        let contact = Self { target, silent_since, received: None, silence: None, cut_off: false, fencer };
        (contact, async {
            tokio::join!(run(wanted, publish), questions);
        })
    }

    /// Returns when the leader has become silent or can be reached again, or its fencer has news.
    pub async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.silent_since.changed() => {}
            () = self.fencer.changed() => {}
        }
    }

    /// Returns the silence of the leader, if there is one. WAL that still arrives ends it.
    fn listen(&mut self, received: Lsn) -> Option<LeaderSilence> {
        let since = *self.silent_since.borrow_and_update();
        let leader = self.target.borrow().as_ref().map(|target| target.leader.clone());
        self.silence = since.zip(leader).map(|(since, leader)| {
            let (heard_at, position) =
                self.received.filter(|(at, _)| *at >= since).unwrap_or((since, received));
            let heard_at = if received > position { Moment::now() } else { heard_at };
            self.received = Some((heard_at, received));
            LeaderSilence { leader, since: heard_at }
        });
        self.silence.clone()
    }
}

impl Node {
    /// Chooses the leader whose host is watched, and returns its silence.
    pub(crate) fn leader_silence(&mut self, view: Option<&ClusterView>) -> Option<LeaderSilence> {
        let cluster = &self.config.settings.cluster;
        let server_status = self.postgres.instance.last_status().map(|(_, server_status)| server_status);
        let standby = server_status.filter(|server_status| server_status.in_recovery);
        let waits = cluster.synchronous.mode != SynchronousMode::Off
            && !cluster.failover.failure_timeout.is_zero()
            && !cluster.pause;
        let received = standby.map(ServerStatus::position).unwrap_or_default();
        let me = &self.config.settings.node.name;
        let wanted = view.filter(|_| waits && standby.is_some()).and_then(|view| {
            // After the leader was replaced, its host is still watched until this server is promoted.
            let last =
                || self.members.leader_contact.target.borrow().as_ref().map(|target| target.leader.clone());
            let key = view.leader.as_ref().map(|key| key.name.clone()).filter(|leader| leader != me);
            target(view, key.or_else(last)?, cluster.failover.failure_timeout)
        });
        self.members.leader_contact.target.send_if_modified(|target| {
            let differs = *target != wanted;
            *target = wanted;
            differs
        });
        self.members.leader_contact.listen(received)
    }

    /// The epoch of the leader whose host does not answer to this node.
    pub(crate) fn silent_leader_epoch(&self, view: &ClusterView) -> Epoch {
        let failure_timeout = self.config.settings.cluster.failover.failure_timeout;
        LeaderSilence::epoch(
            self.members.leader_contact.silence.as_ref(),
            view,
            Moment::now(),
            failure_timeout,
        )
    }
}

/// Returns the addresses of the leader from its member record.
fn target(view: &ClusterView, leader: NodeName, failure_timeout: Duration) -> Option<ContactTarget> {
    let member = view.members.get(&leader)?;
    let rest = member.api_url.as_deref().and_then(rest_address)?;
    let postgres = member.conn_url.as_deref().and_then(coordinator::address)?;
    Some(ContactTarget { leader, rest, postgres, failure_timeout })
}

async fn run(
    mut wanted: watch::Receiver<Option<ContactTarget>>,
    silent_since: watch::Sender<Option<Moment>>,
) {
    loop {
        let target = wanted.borrow_and_update().clone();
        silent_since.send_if_modified(|since| since.take().is_some());
        let watched = async {
            match &target {
                Some(target) => watch_leader(target, &silent_since).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = watched => {}
            changed = wanted.changed() => if changed.is_err() {
                // The node has ended, and so will the daemon.
                std::future::pending::<()>().await;
            },
        }
    }
}

/// Opens connections without end, and publishes since when none was accepted.
async fn watch_leader(target: &ContactTarget, silent_since: &watch::Sender<Option<Moment>>) {
    let pause = target.failure_timeout / ATTEMPTS;
    let mut attempts: JoinSet<(Moment, bool)> = JoinSet::new();
    let mut unanswered: VecDeque<Moment> = VecDeque::new();
    let (mut last, mut measured) = (Moment::now(), MeasuredSilence::default());
    let mut ticks = interval(pause);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            Some(Ok((began, reached))) = attempts.join_next() => if reached {
                let now = Moment::now();
                // If this process stood still, the time says nothing about the network.
                let first = unanswered.front().filter(|_| now.since(last) <= pause * 2);
                let length = first.map(|first| now.since(*first)).unwrap_or_default();
                if measured.note(length, now, target.failure_timeout) {
                    tracing::warn!(
                        "failure_timeout is too short for this network: {} was silent for {} and then answered; for one hour \
                         this node waits {}",
                        target.leader,
                        format_duration(&length),
                        format_duration(&measured.timeout(now, target.failure_timeout))
                    );
                }
                unanswered.retain(|at| *at > began);
            },
            _ = ticks.tick() => {
                let now = Moment::now();
                if now.since(last) > pause * 2 {
                    // This process stood still, so its attempts say nothing about the leader.
                    attempts.abort_all();
                    unanswered.clear();
                }
                last = now;
                if unanswered.len() < REMEMBERED {
                    unanswered.push_back(now);
                }
                let target = target.clone();
                attempts.spawn(async move { (now, is_reached(&target).await) });
            }
        }
        let longer = measured.timeout(Moment::now(), target.failure_timeout) - target.failure_timeout;
        let first = unanswered.front().map(|first| *first + longer);
        let since = first.filter(|first| Moment::now().since(*first) >= target.failure_timeout / 2);
        silent_since.send_if_modified(|known| std::mem::replace(known, since) != since);
    }
}

/// True if the host accepts a connection to one of the two ports, or if this cannot be found out.
async fn is_reached(target: &ContactTarget) -> bool {
    let time_limit = target.failure_timeout * 2;
    let rest = async { timeout(time_limit, accepts(&target.rest)).await.unwrap_or(false) };
    let postgres = async {
        sleep(target.failure_timeout / ATTEMPTS).await;
        timeout(time_limit, accepts(&target.postgres)).await.unwrap_or(false)
    };
    let (mut rest, mut postgres) = (pin!(rest), pin!(postgres));
    tokio::select! {
        reached = &mut rest => reached || postgres.await,
        reached = &mut postgres => reached || rest.await,
    }
}

/// True if the port accepts a connection. An error of this host, or of its name service, says
/// nothing about the leader.
async fn accepts((host, port): &HostAndPort) -> bool {
    use std::io::ErrorKind::{
        ConnectionAborted, ConnectionRefused, ConnectionReset, HostUnreachable, NetworkUnreachable, TimedOut,
    };
    let Ok(Ok(addresses)) = timeout(Duration::from_secs(1), lookup_host((host.as_str(), *port))).await else {
        return true;
    };
    for address in addresses {
        match TcpStream::connect(address).await.map_err(|error| error.kind()) {
            Err(
                ConnectionAborted | ConnectionRefused | ConnectionReset | HostUnreachable
                | NetworkUnreachable | TimedOut,
            ) => {}
            Ok(_) | Err(_) => return true,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is a failed test, in its helpers too")]

    use tokio::net::TcpListener;

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(400);

    #[test]
    fn the_timeout_follows_the_silences_that_ended() {
        let (second, now) = (Duration::from_secs(1), Moment::default() + MEASUREMENT_LIFETIME * 2);
        let mut measured = MeasuredSilence::default();
        assert!(!measured.note(second / 4, now, second));
        assert!(!measured.note(second * 30, now, second), "an outage");
        assert_eq!(measured.timeout(now, second), second);
        assert!(measured.note(second * 3 / 4, now, second));
        assert!(!measured.note(second * 3 / 4, now, second), "it is logged once");
        assert!(!measured.note(second / 100, now, second));
        assert_eq!(measured.timeout(now, second), second * 3 / 2);
        assert!(measured.note(second * 3, now, second));
        assert_eq!(measured.timeout(now, second), second * LONGEST);
        assert_eq!(measured.timeout(now + MEASUREMENT_LIFETIME, second), second);
    }

    /// A listener that never accepts stands for a frozen or busy process: its kernel answers.
    #[tokio::test]
    async fn only_a_leader_without_any_open_port_is_silent() {
        let listeners = [
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
        ];
        let [rest, postgres] =
            listeners.each_ref().map(|open| ("127.0.0.1".to_owned(), open.local_addr().unwrap().port()));
        let leader = NodeName::new("n1").unwrap();
        let (mut contact, work) = LeaderContact::new();
        let mut background = JoinSet::new();
        background.spawn(work);
        contact.target.send_replace(Some(ContactTarget { leader, rest, postgres, failure_timeout: TIMEOUT }));
        let [rest, postgres] = listeners;
        assert!(timeout(TIMEOUT * 3, contact.changed()).await.is_err(), "both ports are open");
        drop(rest);
        assert!(timeout(TIMEOUT * 3, contact.changed()).await.is_err(), "Postgres's port is open");
        assert_eq!(contact.listen(Lsn(1)), None);
        drop(postgres);
        contact.changed().await;
        let silence = contact.listen(Lsn(1)).unwrap();
        assert_eq!(contact.listen(Lsn(1)), Some(silence.clone()), "no WAL arrived");
        let later = contact.listen(Lsn(2)).unwrap();
        assert!(later.since > silence.since, "WAL that arrives shows that the leader lives");
    }
}
