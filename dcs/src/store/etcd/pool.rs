//! Manages the connections to the servers of an etcd cluster. Uses one server, and the next one
//! after a failure. Refuses answers from another cluster, or with a lower revision than seen before
//! (F73, F74, F80).

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use etcd_client::{Client, ResponseHeader, Txn};
use matriarch_config::{Endpoints, EtcdConfig};
use tokio::sync::{OnceCell, watch};

use crate::store::etcd::connect::{EtcdConnectError, EtcdCredentials};
use crate::store::etcd::error::{ErrorClass, outcome};
use crate::store::etcd::retry::RequestAttempts;
use crate::store::etcd::{settings, srv};
use crate::store::{StoreError, Timeouts};

/// Timeout for reading the member list.
const MEMBER_LIST_TIMEOUT: Duration = Duration::from_millis(100);

/// True after etcd was asked for its version. This happens once per process.
static VERSION_CHECKED: AtomicBool = AtomicBool::new(false);

/// The etcd servers, and what we know about their cluster.
pub(crate) struct EndpointPool {
    /// The configuration at the start. After a reload, use [`settings::in_force`].
    config: EtcdConfig,
    ring: Mutex<EndpointRing>,
    /// Increases when we leave a server or get no answer from it.
    change_count: watch::Sender<u64>,
    known: KnownCluster,
}

#[derive(Default)]
struct EndpointRing {
    endpoints: Vec<Arc<EtcdEndpoint>>,
    current: usize,
    /// The URLs from DNS, and the settings that they belong to.
    resolved: Option<(Endpoints, Vec<String>)>,
    /// The last change of settings and members that was applied.
    applied_generation: u64,
}

impl EndpointRing {
    /// Replaces the list of servers. Known servers keep their connection, and the current server
    /// stays if it is listed.
    fn take(&mut self, urls: &[String]) {
        let in_use = self.endpoints.get(self.current).map(|endpoint| endpoint.url.clone());
        let mut endpoints: Vec<Arc<EtcdEndpoint>> = Vec::new();
        for url in urls {
            let same = |known: &&Arc<EtcdEndpoint>| is_same(&known.url, url);
            if endpoints.iter().any(|known| same(&known)) {
                continue;
            }
            let known = self.endpoints.iter().find(same).cloned();
            endpoints.push(known.unwrap_or_else(|| EtcdEndpoint::new(url)));
        }
        let index_of = |url: String| endpoints.iter().position(|endpoint| is_same(&endpoint.url, &url));
        self.current = in_use.and_then(index_of).unwrap_or(0);
        self.endpoints = endpoints;
    }
}

fn is_same(one: &str, other: &str) -> bool {
    one.trim_end_matches('/') == other.trim_end_matches('/')
}

/// An etcd server.
pub(crate) struct EtcdEndpoint {
    pub url: String,
    client: OnceCell<Client>,
    /// Number of attempts without an answer, one after the other.
    silent: AtomicU32,
}

impl EtcdEndpoint {
    fn new(url: &str) -> Arc<Self> {
        Arc::new(Self { url: url.to_owned(), client: OnceCell::new(), silent: AtomicU32::new(0) })
    }
}

/// The cluster ID and the highest revision that we have seen.
#[derive(Default)]
pub(crate) struct KnownCluster {
    /// 0 until the first answer.
    cluster: AtomicU64,
    revision: AtomicI64,
    /// Set if the store certainly lost revisions: the old revision and the new one.
    regression: OnceLock<(i64, i64)>,
}

impl KnownCluster {
    /// Returns an error if the store has lost revisions.
    fn check_revision(&self) -> Result<(), StoreError> {
        match self.regression.get() {
            None => Ok(()),
            Some((seen, now)) => Err(StoreError::Regressed { seen: *seen, now: *now }),
        }
    }

    /// Records that the store was replaced by an older copy. A write with a lower revision proves
    /// that, because a majority confirmed it. Kept until the daemon restarts, because new writes
    /// soon raise the revision again.
    pub fn note_lower_revision(&self, refused: &StoreError) {
        if let StoreError::Regressed { seen, now } = refused
            && self.regression.set((*seen, *now)).is_ok()
        {
            tracing::error!("{refused}; until then its contents are not trusted");
        }
    }

    /// Checks that the answer comes from our cluster. If `minimum` is given, its revision must not be
    /// lower.
    pub fn check(&self, stamp: ResponseStamp, minimum: Option<i64>) -> Result<(), StoreError> {
        self.check_revision()?;
        if stamp.cluster != 0 {
            let set = self.cluster.compare_exchange(0, stamp.cluster, Ordering::AcqRel, Ordering::Acquire);
            if let Err(was) = set
                && was != stamp.cluster
            {
                return Err(StoreError::Replaced { was, now: stamp.cluster });
            }
        }
        if let Some(seen) = minimum {
            if stamp.revision < seen {
                return Err(StoreError::Regressed { seen, now: stamp.revision });
            }
            self.revision.fetch_max(stamp.revision, Ordering::AcqRel);
        }
        Ok(())
    }
}

/// Cluster ID and revision of an answer.
#[derive(Clone, Copy, Default)]
pub(crate) struct ResponseStamp {
    cluster: u64,
    revision: i64,
}

impl From<Option<&ResponseHeader>> for ResponseStamp {
    fn from(header: Option<&ResponseHeader>) -> Self {
        header
            .map(|header| Self { cluster: header.cluster_id(), revision: header.revision() })
            .unwrap_or_default()
    }
}

/// An answer with its cluster ID and revision.
pub(crate) struct EtcdResponse<T> {
    stamp: ResponseStamp,
    pub value: T,
}

impl<T> EtcdResponse<T> {
    pub fn new(header: Option<&ResponseHeader>, value: T) -> Self {
        Self { stamp: header.into(), value }
    }

    pub fn revision(&self) -> i64 {
        self.stamp.revision
    }
}

impl EndpointPool {
    pub fn new(config: &EtcdConfig) -> Result<Self, StoreError> {
        EtcdCredentials::new(config)?;
        if matches!(&config.endpoints, Endpoints::Listed { urls, .. } if urls.is_empty()) {
            return Err(StoreError::Settings("no etcd host is configured".into()));
        }
        Ok(Self {
            config: config.clone(),
            ring: Mutex::new(EndpointRing::default()),
            change_count: watch::Sender::new(0),
            known: KnownCluster::default(),
        })
    }

    pub fn known(&self) -> &KnownCluster {
        &self.known
    }

    /// The receiver is notified when we leave a server or get no answer from it.
    pub fn server_changes(&self) -> watch::Receiver<u64> {
        self.change_count.subscribe()
    }

    /// True if this server is the current one.
    pub fn uses(&self, endpoint: &Arc<EtcdEndpoint>) -> bool {
        let ring = self.ring();
        ring.endpoints.get(ring.current).is_some_and(|current| current.url == endpoint.url)
    }

    fn ring(&self) -> MutexGuard<'_, EndpointRing> {
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the current server. Asks DNS first if no server is known.
    pub async fn current(&self) -> Result<Arc<EtcdEndpoint>, StoreError> {
        self.apply_changes();
        let current = || {
            let ring = self.ring();
            ring.endpoints.get(ring.current).cloned()
        };
        if let Some(endpoint) = current() {
            return Ok(endpoint);
        }
        let source = settings::in_force(&self.config).endpoints;
        if let Endpoints::Srv { domain, suffix } = &source {
            let urls = Box::pin(srv::resolve(domain, suffix.as_deref())).await?;
            let mut ring = self.ring();
            ring.take(&urls);
            ring.resolved = Some((source, urls));
        }
        current().ok_or_else(|| StoreError::Unreachable("no etcd server is known".to_owned()))
    }

    /// Applies changed settings and the current member list of etcd. Configured servers come first.
    fn apply_changes(&self) {
        let generation = settings::generation();
        {
            let mut ring = self.ring();
            if ring.applied_generation == generation {
                return;
            }
            ring.applied_generation = generation;
            let source = settings::in_force(&self.config).endpoints;
            let (mut urls, fixed) = match &source {
                Endpoints::Listed { urls, fixed } => (urls.clone(), *fixed),
                Endpoints::Srv { .. } => {
                    let resolved = ring.resolved.take().filter(|(of, _)| *of == source);
                    ring.resolved = resolved;
                    (ring.resolved.iter().flat_map(|(_, urls)| urls.clone()).collect(), false)
                }
            };
            if !fixed {
                let is_tls = urls.first().is_some_and(|first| first.starts_with("https://"));
                let members = settings::members(self.known.cluster.load(Ordering::Acquire));
                urls.extend(members.into_iter().filter(|url| url.starts_with("https://") == is_tls));
            }
            let before = ring.endpoints.get(ring.current).cloned();
            ring.take(&urls);
            let after = ring.endpoints.get(ring.current);
            if before.is_none_or(|before| after.is_some_and(|after| Arc::ptr_eq(after, &before))) {
                return;
            }
        }
        // Watches and renewals also change to the new server.
        self.change_count.send_modify(|count| *count = count.wrapping_add(1));
    }

    fn count(&self) -> usize {
        self.ring().endpoints.len()
    }

    /// Changes to the next server if `endpoint` is the current one. With `reconnect`, its connection
    /// is closed.
    pub fn next_server(&self, endpoint: &Arc<EtcdEndpoint>, reconnect: bool) {
        {
            let mut ring = self.ring();
            let count = ring.endpoints.len().max(1);
            if reconnect
                && let Some(slot) = ring.endpoints.iter_mut().find(|known| Arc::ptr_eq(known, endpoint))
            {
                *slot = EtcdEndpoint::new(&endpoint.url);
            }
            if ring.endpoints.get(ring.current).is_some_and(|current| current.url == endpoint.url) {
                ring.current = (ring.current + 1) % count;
            }
        }
        self.change_count.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Returns the client of a server. Connects first if necessary, and checks the cluster ID.
    pub async fn client<'a>(&self, endpoint: &'a EtcdEndpoint) -> Result<&'a Client, ErrorClass> {
        let connect = || async {
            let credentials =
                EtcdCredentials::new(&settings::in_force(&self.config)).map_err(ErrorClass::Final)?;
            let mut client = credentials.connect(&endpoint.url).await.map_err(|failed| match failed {
                EtcdConnectError::Settings(error) => ErrorClass::Final(error),
                EtcdConnectError::Etcd(error) => match outcome(&error) {
                    ErrorClass::Doubtful(why) => ErrorClass::NotSent(why),
                    known => known,
                },
            })?;
            // Check the cluster ID before any write. A member may advertise localhost, where
            // another etcd can run. An empty transaction is allowed for all users; `status` needs
            // root in some etcd versions.
            let reply = client.txn(Txn::new()).await.map_err(|error| match outcome(&error) {
                ErrorClass::Doubtful(why) => ErrorClass::NotSent(why),
                known => known,
            })?;
            self.known
                .check(reply.header().into(), None)
                .map_err(|error| ErrorClass::NotSent(error.to_string()))?;
            tracing::debug!("connected to etcd at {}", endpoint.url);
            self.read_members(&client).await;
            // Apply the member list that other connections have read.
            self.ring().applied_generation = 0;
            check_version(&mut client).await;
            Ok(client)
        };
        endpoint.client.get_or_try_init(|| Box::pin(connect())).await
    }

    /// Sends a request, if necessary to several servers, until the timeout. `repeatable` means that
    /// the request can safely run twice. Otherwise an unknown result is returned as
    /// [`StoreError::Unknown`] at once.
    pub async fn call<T, F, R>(
        &self,
        time_limit: Timeouts,
        repeatable: bool,
        call: F,
    ) -> Result<EtcdResponse<T>, StoreError>
    where
        F: Fn(&Client) -> R,
        R: Future<Output = Result<EtcdResponse<T>, etcd_client::Error>>,
    {
        self.known.check_revision()?;
        let mut attempts = RequestAttempts::new(time_limit);
        while let Some(attempt_timeout) = attempts.next().await {
            let endpoint = match Box::pin(self.current()).await {
                Ok(endpoint) => endpoint,
                Err(error) => {
                    attempts.failed(1, error.to_string());
                    continue;
                }
            };
            let minimum = self.known.revision.load(Ordering::Acquire);
            let sent = AtomicBool::new(false);
            // Boxed here and below, because etcd-client's futures need tens of kilobytes.
            let attempt = Box::pin(async {
                let client = self.client(&endpoint).await?;
                sent.store(true, Ordering::Release);
                call(client).await.map_err(|error| outcome(&error))
            });
            let outcome = match tokio::time::timeout(attempt_timeout, attempt).await {
                Ok(Ok(answer)) => match self.known.check(answer.stamp, Some(minimum)) {
                    Ok(()) => {
                        endpoint.silent.store(0, Ordering::Release);
                        Box::pin(self.refresh_members(&endpoint)).await;
                        return Ok(answer);
                    }
                    Err(error) if repeatable => {
                        attempts.last = Some(error.clone());
                        ErrorClass::NotSent(error.to_string())
                    }
                    Err(error) => {
                        self.known.note_lower_revision(&error);
                        ErrorClass::Doubtful(error.to_string())
                    }
                },
                Ok(Err(outcome)) => outcome,
                Err(_) => ErrorClass::silent(&endpoint.url, sent.load(Ordering::Acquire)),
            };
            if let Some(error) = self.note_failure(&endpoint, outcome, repeatable, &mut attempts) {
                return Err(error);
            }
        }
        Err(attempts.final_error())
    }

    /// Changes the server after a failure. Returns an error if the request must not be tried again.
    pub fn note_failure(
        &self,
        endpoint: &Arc<EtcdEndpoint>,
        outcome: ErrorClass,
        repeatable: bool,
        attempts: &mut RequestAttempts,
    ) -> Option<StoreError> {
        match outcome {
            ErrorClass::NotSent(why) => {
                self.next_server(endpoint, true);
                attempts.failed(self.count(), why);
            }
            ErrorClass::Silent { was_sent: false, why } => {
                self.next_server(endpoint, true);
                attempts.unanswered(self.count(), why);
            }
            ErrorClass::Doubtful(why) if !repeatable => {
                self.leave_silent_server(endpoint);
                return Some(StoreError::Unknown(why));
            }
            ErrorClass::Silent { was_sent: true, why } if !repeatable => {
                self.leave_silent_server(endpoint);
                return Some(StoreError::Unknown(attempts.with_total_time(&why)));
            }
            ErrorClass::Doubtful(why) => {
                self.leave_silent_server(endpoint);
                attempts.failed(self.count(), why);
            }
            ErrorClass::Silent { was_sent: true, why } => {
                self.leave_silent_server(endpoint);
                attempts.unanswered(self.count(), why);
            }
            ErrorClass::Auth(why) => {
                self.next_server(endpoint, true);
                if attempts.logins >= 2 || settings::in_force(&self.config).user.is_none() {
                    return Some(StoreError::Auth(why));
                }
                attempts.logins += 1;
            }
            ErrorClass::Final(error) => return Some(error),
        }
        None
    }

    /// Leaves a server that did not answer. Closes the connection after the second time in a row.
    fn leave_silent_server(&self, endpoint: &Arc<EtcdEndpoint>) {
        let silent = endpoint.silent.fetch_add(1, Ordering::AcqRel) + 1;
        self.next_server(endpoint, silent >= 2);
    }

    /// Reads the member list regularly, because etcd may move to other hosts one by one.
    pub async fn refresh_members(&self, endpoint: &EtcdEndpoint) {
        let cluster = self.known.cluster.load(Ordering::Acquire);
        if let Some(client) = endpoint.client.get().filter(|_| settings::wants_members(cluster)) {
            self.read_members(client).await;
        }
    }

    /// Reads the member list, unless only the listed servers may be used. The timeout is short,
    /// because the caller does not need the list now.
    async fn read_members(&self, client: &Client) {
        if matches!(settings::in_force(&self.config).endpoints, Endpoints::Listed { fixed: true, .. }) {
            return;
        }
        let mut cluster_client = client.cluster_client();
        let Ok(Ok(list)) = tokio::time::timeout(MEMBER_LIST_TIMEOUT, cluster_client.member_list()).await
        else {
            return;
        };
        let Some(header) = list.header() else { return };
        if self.known.check(Some(header).into(), None).is_err() {
            return;
        }
        // A learner refuses our requests.
        let voters = list.members().iter().filter(|member| !member.is_learner());
        let urls: Vec<&[String]> = voters.map(etcd_client::Member::client_urls).collect();
        settings::set_members(header.cluster_id(), &urls);
    }
}

/// Logs a warning once if the etcd version has known bugs. Does nothing if only root may read the
/// version.
async fn check_version(client: &mut Client) {
    if VERSION_CHECKED.swap(true, Ordering::Relaxed) {
        return;
    }
    let Ok(Ok(status)) = tokio::time::timeout(MEMBER_LIST_TIMEOUT, client.status()).await else { return };
    if !has_lease_fixes(status.version()) {
        tracing::warn!(
            "etcd {} can expire leases too early when its leader stalls, which makes a healthy primary step down: \
             upgrade it to 3.5.23, 3.6.5 or later",
            status.version()
        );
    }
}

/// True if the version has the fixes for leases (etcd #15247, #20590, #21638; F81, F82).
fn has_lease_fixes(version: &str) -> bool {
    let mut numbers = version.split(['.', '-', '+']).map_while(|part| part.parse::<u32>().ok());
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    version >= (3, 6, 5) || ((3, 5, 23)..(3, 6, 0)).contains(&version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_of_another_cluster_or_of_the_past_are_refused() {
        // F73, F74, F80
        let known = KnownCluster::default();
        let stamp = |cluster, revision| ResponseStamp { cluster, revision };
        assert_eq!(known.check(stamp(7, 10), Some(0)), Ok(()));
        assert_eq!(known.check(stamp(7, 10), Some(10)), Ok(()));
        assert_eq!(known.check(stamp(7, 9), Some(10)), Err(StoreError::Regressed { seen: 10, now: 9 }));
        assert_eq!(known.check(stamp(8, 11), Some(10)), Err(StoreError::Replaced { was: 7, now: 8 }));
        // The revision in a keepalive answer can be lower, because the server may lag behind.
        assert_eq!(known.check(stamp(7, 3), None), Ok(()));
    }

    #[test]
    fn old_versions_are_known() {
        for (version, good) in [
            ("3.4.23", false),
            ("3.5.22", false),
            ("3.5.23", true),
            ("3.6.0", false),
            ("3.6.5", true),
            ("3.7.0-rc.1", true),
            ("x", false),
        ] {
            assert_eq!(has_lease_fixes(version), good, "{version}");
        }
    }

    fn pool(urls: &[&str]) -> EndpointPool {
        let urls = urls.iter().map(|url| (*url).to_owned()).collect();
        let endpoints = Endpoints::Listed { urls, fixed: false };
        EndpointPool::new(&EtcdConfig { endpoints, user: None, cacert: None, cert: None, key: None }).unwrap()
    }

    #[tokio::test]
    async fn a_server_is_left_once() {
        let pool = pool(&["http://a", "http://b"]);
        let first = pool.current().await.unwrap();
        pool.next_server(&first, false);
        assert_eq!(pool.current().await.unwrap().url, "http://b");
        // If two requests fail on the same server, the next server must not be skipped.
        pool.next_server(&first, true);
        assert_eq!(pool.current().await.unwrap().url, "http://b");
    }

    #[tokio::test]
    async fn no_server_at_all_is_a_mistake_in_the_settings() {
        let endpoints = Endpoints::Listed { urls: Vec::new(), fixed: false };
        let config = EtcdConfig { endpoints, user: None, cacert: None, cert: None, key: None };
        assert!(matches!(EndpointPool::new(&config), Err(StoreError::Settings(_))));
    }
}
