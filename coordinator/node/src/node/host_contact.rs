//! Finds out whether other hosts answer. Several times in one `failure_timeout` it opens a connection to a
//! host's REST port, and to its Postgres port if that takes long. The kernel accepts connections, so a busy
//! or frozen member is not silent.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;

use matriarch_dcs::url::rest_address;
use matriarch_dcs::{Member, Moment, SuspendTimer, format_duration};
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Attempts within one `failure_timeout`.
pub const ATTEMPTS: u32 = 4;
/// Unanswered attempts that are remembered. Only the first one counts.
const MAX_UNANSWERED: usize = 16;

/// Pause between two lookups of the host names.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(2);

/// After a silent host answers again, the timeout stays longer for this time.
const MEASUREMENT_LIFETIME: Duration = Duration::from_secs(3600);
/// The timeout grows to at most this many times `failure_timeout`. A longer silence is an outage,
/// and says nothing about the network.
const MAX_FACTOR: u32 = 4;

/// The longest silence of the last hour after which the hosts answered again.
#[derive(Debug, Default)]
struct MeasuredSilence {
    length: Duration,
    ended: Moment,
}

impl MeasuredSilence {
    /// Notes a silence that has ended. Returns true if the timeout is now much longer.
    fn note(&mut self, length: Duration, now: Moment, failure_timeout: Duration) -> bool {
        let before = self.timeout(now, failure_timeout);
        if length * 2 >= before && length < failure_timeout * MAX_FACTOR {
            *self = Self { length, ended: now };
        }
        self.timeout(now, failure_timeout) > before + failure_timeout / ATTEMPTS
    }

    /// Returns the timeout in force: twice the measured silence, and at least `failure_timeout`.
    fn timeout(&self, now: Moment, failure_timeout: Duration) -> Duration {
        let length = if now.since(self.ended) < MEASUREMENT_LIFETIME { self.length } else { Duration::ZERO };
        (length * 2).clamp(failure_timeout, failure_timeout * MAX_FACTOR)
    }
}

/// A host and a port.
type HostAndPort = (String, u16);

/// The last addresses that the name service gave for each host name.
type KnownAddresses = watch::Receiver<BTreeMap<String, Vec<IpAddr>>>;

/// The two addresses of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPorts {
    /// Its REST API.
    pub rest: HostAndPort,
    /// Its Postgres.
    pub postgres: HostAndPort,
}

impl HostPorts {
    /// Reads the addresses from a member record. `None` if one is missing.
    pub fn of(member: &Member) -> Option<Self> {
        let rest = member.api_url.as_deref().and_then(rest_address)?;
        let postgres = member.postgres_address()?;
        Some(Self { rest, postgres })
    }
}

/// The hosts to which connections are opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContactTarget {
    /// Their name in the log.
    pub name: String,
    /// Their addresses.
    pub hosts: Vec<HostPorts>,
    /// They count as silent while fewer than this answer.
    pub needed: usize,
    /// The setting of the cluster.
    pub failure_timeout: Duration,
}

/// The result of an attempt to connect, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Contact {
    /// The host has answered that no process listens.
    Refused,
    Unanswered,
    Accepted,
}

/// A time in which a target accepts no connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Silence {
    /// The start of the first unanswered attempt. If the timeout has grown, this time is later by the
    /// same amount.
    pub since: Moment,
    /// The start of the first attempt that all ports of all hosts have refused.
    pub refused: Option<Moment>,
}

/// The connection attempts to a target, and their result. Clones share both.
#[derive(Clone)]
pub struct HostContact {
    target: watch::Sender<Option<ContactTarget>>,
    silent_since: watch::Receiver<Option<Silence>>,
    /// Ends the silence when the target changes, before the background task notices that.
    publish: watch::Sender<Option<Silence>>,
}

impl HostContact {
    /// Starts without a target. The returned future must run as long as the daemon.
    pub fn new() -> (Self, impl Future<Output = ()> + Send + use<>) {
        let (target, wanted) = watch::channel(None);
        let (publish, silent_since) = watch::channel(None);
        (Self { target, silent_since, publish: publish.clone() }, run(wanted, publish))
    }

    /// Sets the target. A different one is not silent at first.
    pub fn watch(&self, wanted: Option<ContactTarget>) {
        if *self.target.borrow() != wanted {
            self.target.send_replace(wanted);
            self.publish.send_if_modified(|since| since.take().is_some());
        }
    }

    /// Returns the silence of the target, and its `failure_timeout`. It is reported after half of that time, or at
    /// the first refusal.
    pub fn silence(&mut self) -> Option<(Silence, Duration)> {
        let since = *self.silent_since.borrow_and_update();
        since.zip(self.target.borrow().as_ref().map(|target| target.failure_timeout))
    }

    /// Returns when the silence has changed since the last call of [`Self::silence`].
    pub async fn changed(&mut self) {
        if self.silent_since.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

async fn run(
    mut wanted: watch::Receiver<Option<ContactTarget>>,
    silent_since: watch::Sender<Option<Silence>>,
) {
    // Keep the measurement for the next target, because it describes the network.
    let mut measured = MeasuredSilence::default();
    loop {
        let target = wanted.borrow_and_update().clone();
        silent_since.send_if_modified(|since| since.take().is_some());
        let watched = async {
            match &target {
                Some(target) => {
                    let (found, known) = watch::channel(BTreeMap::new());
                    let attempts = watch_hosts(target, &known, &mut measured, &silent_since);
                    tokio::join!(look_up_names(&target.hosts, &found), attempts);
                }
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

/// Tries the Postgres port of a host without end: after `interval` while it is open, and otherwise once a second.
/// Reports if two attempts in a row have failed.
pub async fn watch_postgres_port(host: &HostPorts, interval: Duration, report: impl Fn(bool)) {
    const RETRY_DELAY: Duration = Duration::from_millis(300);
    const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);
    let (found, known) = watch::channel(BTreeMap::new());
    let attempts = async {
        let mut was_open = true;
        loop {
            sleep(if was_open { interval } else { RETRY_DELAY }).await;
            let is_open =
                timeout(CONNECT_TIMEOUT, connect(&host.postgres, &known)).await == Ok(Contact::Accepted);
            report(!is_open && !was_open);
            was_open = is_open;
        }
    };
    tokio::join!(look_up_names(std::slice::from_ref(host), &found), attempts);
}

/// Looks up the host names again and again, one at a time, because a lookup that hangs keeps a thread. After a
/// failure the old addresses stay: a host that is cut off does not reach its name service either.
async fn look_up_names(hosts: &[HostPorts], found: &watch::Sender<BTreeMap<String, Vec<IpAddr>>>) {
    let all = hosts.iter().flat_map(|host| [&host.rest.0, &host.postgres.0]);
    let names: BTreeSet<&String> = all.filter(|name| name.parse::<IpAddr>().is_err()).collect();
    if names.is_empty() {
        return;
    }
    loop {
        for name in &names {
            if let Ok(addresses) = lookup_host((name.as_str(), 0)).await {
                let addresses = addresses.map(|address| address.ip()).collect();
                found.send_modify(|found| drop(found.insert((*name).clone(), addresses)));
            }
        }
        sleep(LOOKUP_INTERVAL).await;
    }
}

/// Opens connections without end, and publishes since when too few were accepted.
async fn watch_hosts(
    target: &ContactTarget,
    known: &KnownAddresses,
    measured: &mut MeasuredSilence,
    silent_since: &watch::Sender<Option<Silence>>,
) {
    let pause = target.failure_timeout / ATTEMPTS;
    let mut attempts: JoinSet<(Moment, Contact)> = JoinSet::new();
    let mut unanswered: VecDeque<Moment> = VecDeque::new();
    let (mut last_tick, mut refused) = (Moment::now(), None);
    let (timer, mut due) = (SuspendTimer::new(), last_tick);
    loop {
        tokio::select! {
            biased;
            Some(Ok((began, contact))) = attempts.join_next() => if contact == Contact::Refused {
                refused = refused.or(unanswered.contains(&began).then_some(began));
            } else if contact == Contact::Accepted {
                let now = Moment::now();
                // The network is not the cause if this process was frozen, or if the hosts have refused.
                let first = unanswered.front().filter(|_| now.since(last_tick) <= pause * 2 && refused.is_none());
                let length = first.map(|first| now.since(*first)).unwrap_or_default();
                if measured.note(length, now, target.failure_timeout) {
                    tracing::warn!(
                        "failure_timeout is too short for this network: {} was silent for {} and then answered; for one hour \
                         this node waits {}",
                        target.name,
                        format_duration(&length),
                        format_duration(&measured.timeout(now, target.failure_timeout))
                    );
                }
                unanswered.retain(|at| *at > began);
                refused.take_if(|at| *at <= began);
            },
            () = timer.at(due) => {
                let now = Moment::now();
                if now.since(last_tick) > pause * 2 {
                    // This process was frozen, so its attempts say nothing about the hosts.
                    attempts.abort_all();
                    (unanswered, refused) = Default::default();
                }
                (last_tick, due) = (now, now.add_aligned(pause));
                if unanswered.len() < MAX_UNANSWERED {
                    unanswered.push_back(now);
                }
                let (target, known) = (target.clone(), known.clone());
                attempts.spawn(async move { (now, contact_hosts(&target, &known).await) });
            }
        }
        let extension = measured.timeout(Moment::now(), target.failure_timeout) - target.failure_timeout;
        let first = unanswered.front().map(|first| *first + extension);
        let is_due =
            |first: &Moment| refused.is_some() || Moment::now().since(*first) >= target.failure_timeout / 2;
        let silence = first.filter(is_due).map(|since| Silence { since, refused });
        silent_since.send_if_modified(|known| std::mem::replace(known, silence) != silence);
    }
}

/// Returns `Accepted` if enough hosts accept. The hosts beyond that number are only tried if the first ones are slow,
/// because each connection costs CPU time on an idle cluster.
async fn contact_hosts(target: &ContactTarget, known: &KnownAddresses) -> Contact {
    let failure_timeout = target.failure_timeout;
    let mut attempts = JoinSet::new();
    for (index, host) in target.hosts.iter().cloned().enumerate() {
        let (is_spare, known) = (index >= target.needed, known.clone());
        attempts.spawn(async move {
            if is_spare {
                sleep(failure_timeout / ATTEMPTS / 4).await;
            }
            contact_host(&host, &known, failure_timeout).await
        });
    }
    let (mut reached, mut best) = (0, Contact::Refused);
    while reached < target.needed {
        let Some(attempt) = attempts.join_next().await else { return best.min(Contact::Unanswered) };
        let contact = attempt.unwrap_or(Contact::Accepted);
        (reached, best) = (reached + usize::from(contact == Contact::Accepted), best.max(contact));
    }
    Contact::Accepted
}

/// Returns the better result of the two ports. That of Postgres is tried if the other one fails or takes long.
async fn contact_host(host: &HostPorts, known: &KnownAddresses, failure_timeout: Duration) -> Contact {
    let attempt =
        async |port| timeout(failure_timeout * 2, connect(port, known)).await.unwrap_or(Contact::Unanswered);
    let (mut rest, mut postgres) = (pin!(attempt(&host.rest)), pin!(attempt(&host.postgres)));
    let (first, other) = match timeout(failure_timeout / ATTEMPTS, &mut rest).await {
        Ok(contact) => (contact, postgres),
        Err(_) => tokio::select! {
            contact = &mut rest => (contact, postgres),
            contact = &mut postgres => (contact, rest),
        },
    };
    if first == Contact::Accepted { first } else { first.max(other.await) }
}

/// Opens a connection, and closes it. An error of this host, or a name that was never found, says nothing about the
/// other host, and counts as `Accepted`.
async fn connect((host, port): &HostAndPort, known: &KnownAddresses) -> Contact {
    use std::io::ErrorKind::{
        ConnectionAborted, ConnectionRefused, ConnectionReset, HostUnreachable, NetworkUnreachable, TimedOut,
    };
    let addresses =
        host.parse().map(|address| vec![address]).ok().or_else(|| known.borrow().get(host).cloned());
    let Some(addresses) = addresses else { return Contact::Accepted };
    // Try all addresses together, because one of them may drop the packets.
    let mut attempts: JoinSet<_> =
        addresses.into_iter().map(|address| TcpStream::connect((address, *port))).collect();
    let mut best = Contact::Refused;
    while let Some(Ok(connected)) = attempts.join_next().await {
        match connected.map_err(|error| error.kind()) {
            Err(ConnectionRefused) => {}
            Err(ConnectionAborted | ConnectionReset | HostUnreachable | NetworkUnreachable | TimedOut) => {
                best = Contact::Unanswered;
            }
            Ok(_) | Err(_) => return Contact::Accepted,
        }
    }
    best
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is a failed test, in its helpers too")]

    use tokio::net::TcpListener;

    use super::*;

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
        assert_eq!(measured.timeout(now, second), second * MAX_FACTOR);
        assert_eq!(measured.timeout(now + MEASUREMENT_LIFETIME, second), second);
    }

    #[tokio::test]
    async fn any_hosts_can_make_the_needed_number() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = |port| HostPorts { rest: ("127.0.0.1".into(), port), postgres: ("127.0.0.1".into(), port) };
        let hosts = vec![at(1), at(listener.local_addr().unwrap().port()), at(1)];
        for (needed, expected) in [(0, Contact::Accepted), (1, Contact::Accepted), (2, Contact::Unanswered)] {
            let failure_timeout = Duration::from_millis(400);
            let target = ContactTarget { name: String::new(), hosts: hosts.clone(), needed, failure_timeout };
            let (_, known) = watch::channel(BTreeMap::new());
            assert_eq!(contact_hosts(&target, &known).await, expected, "{needed}");
        }
    }

    #[tokio::test]
    async fn a_host_name_keeps_its_last_address_without_the_name_service() {
        let closed = |name: &str| (name.to_owned(), 1);
        let hosts = vec![HostPorts { rest: closed("n1.invalid"), postgres: closed("localhost") }];
        let before = ("n1.invalid".to_owned(), vec![IpAddr::from([127, 0, 0, 1])]);
        let (found, mut known) = watch::channel(BTreeMap::from([before]));
        assert_eq!(
            connect(&closed("localhost"), &known).await,
            Contact::Accepted,
            "an unknown address is not silent"
        );
        tokio::select! {
            () = look_up_names(&hosts, &found) => {}
            _ = known.wait_for(|known| known.contains_key("localhost")) => {}
        }
        assert_eq!(connect(&closed("n1.invalid"), &known).await, Contact::Refused);
    }

    /// The kernel drops new connections to a listener whose queue is full.
    #[tokio::test]
    async fn one_working_address_of_a_host_is_enough() {
        let working = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = working.local_addr().unwrap().port();
        let addresses = [2, 1].map(|last| IpAddr::from([127, 0, 0, last]));
        let full = tokio::net::TcpSocket::new_v4().unwrap();
        full.bind((addresses[0], port).into()).unwrap();
        let _full = (full.listen(0).unwrap(), TcpStream::connect((addresses[0], port)).await.unwrap());
        let (_, known) = watch::channel(BTreeMap::from([("n1".to_owned(), addresses.to_vec())]));
        let contact = timeout(Duration::from_secs(20), connect(&("n1".to_owned(), port), &known)).await;
        assert_eq!(contact, Ok(Contact::Accepted));
    }
}
