//! A watch on etcd. It ends if the stream breaks, is cancelled or does not answer, or if another
//! server is now in use.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{EventType, WatchOptions, WatchResponse, WatchStream};
use tokio::sync::watch;

use crate::store::etcd::error::{ErrorClass, outcome};
use crate::store::etcd::pool::{EndpointPool, EtcdEndpoint};
use crate::store::etcd::record;
use crate::store::etcd::retry::RequestAttempts;
use crate::store::{StoreError, Timeouts, WatchBatch, WatchEvent};
use crate::{Moment, Revision};

/// After this time without events, check that the server still answers (F76).
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of this check.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);

/// A watch on one etcd server.
pub(crate) struct EtcdWatch {
    pool: Arc<EndpointPool>,
    endpoint: Arc<EtcdEndpoint>,
    stream: WatchStream,
    /// The first revision that the caller wants. The stream begins one earlier.
    from: Revision,
    server_changes: watch::Receiver<u64>,
    /// Deadline of the check that is running.
    probe_deadline: Option<Moment>,
}

impl EtcdWatch {
    pub(crate) async fn open(
        pool: &Arc<EndpointPool>,
        prefix: &str,
        from: Revision,
        time_limit: Timeouts,
    ) -> Result<Self, StoreError> {
        let mut attempts = RequestAttempts::new(time_limit);
        while let Some(attempt_timeout) = attempts.next().await {
            let endpoint = match pool.current().await {
                Ok(endpoint) => endpoint,
                Err(error) => {
                    attempts.failed(1, error.to_string());
                    continue;
                }
            };
            let opened =
                tokio::time::timeout(attempt_timeout, Box::pin(start(pool, &endpoint, prefix, from))).await;
            let silent = || ErrorClass::silent(&endpoint.url, true);
            match opened.unwrap_or_else(|_| Err(silent())) {
                Ok(stream) => {
                    let server_changes = pool.server_changes();
                    return Ok(Self {
                        pool: Arc::clone(pool),
                        endpoint,
                        stream,
                        from,
                        server_changes,
                        probe_deadline: None,
                    });
                }
                Err(outcome) => {
                    if let Some(error) = pool.note_failure(&endpoint, outcome, true, &mut attempts) {
                        return Err(error);
                    }
                }
            }
        }
        Err(attempts.final_error())
    }

    pub async fn next(&mut self) -> Result<WatchBatch, StoreError> {
        loop {
            if !self.pool.uses(&self.endpoint) {
                return Err(StoreError::Unreachable(format!("{} is no longer in use", self.endpoint.url)));
            }
            // A fixed deadline, because new checks must not extend it.
            let now = Moment::now();
            let wait = now.until(self.probe_deadline.unwrap_or(now.add_aligned(PROBE_INTERVAL)));
            tokio::select! {
                biased;
                message = self.stream.message() => {
                    self.probe_deadline = None;
                    return self.read(message);
                }
                _ = self.server_changes.changed() => self.probe().await?,
                () = tokio::time::sleep(wait) => {
                    if self.probe_deadline.is_some() {
                        self.pool.next_server(&self.endpoint, true);
                        let url = &self.endpoint.url;
                        return Err(StoreError::Unreachable(format!("the watch on {url} fell silent")));
                    }
                    self.probe().await?;
                }
            }
        }
    }

    /// Sends a progress request to the server, unless a check is already running.
    async fn probe(&mut self) -> Result<(), StoreError> {
        if self.probe_deadline.is_some() {
            return Ok(());
        }
        self.probe_deadline = Some(Moment::now() + PROBE_TIMEOUT);
        self.stream.request_progress().await.map_err(|error| StoreError::Unreachable(error.to_string()))
    }

    fn read(
        &self,
        message: Result<Option<WatchResponse>, etcd_client::Error>,
    ) -> Result<WatchBatch, StoreError> {
        let response = match message {
            Ok(Some(response)) => response,
            Ok(None) => return Err(StoreError::Unreachable("the watch ended".to_owned())),
            Err(error) => {
                // Close the connection too, because it may also be broken.
                self.pool.next_server(&self.endpoint, true);
                return Err(match outcome(&error) {
                    ErrorClass::Final(error) => error,
                    ErrorClass::NotSent(why)
                    | ErrorClass::Doubtful(why)
                    | ErrorClass::Silent { why, .. }
                    | ErrorClass::Auth(why) => StoreError::Unreachable(why),
                });
            }
        };
        self.pool.known().check(response.header().into(), None)?;
        if response.compact_revision() > 0 {
            return Err(StoreError::Gap(format!(
                "revisions up to {} are compacted",
                response.compact_revision()
            )));
        }
        if response.canceled() {
            return Err(StoreError::Gap(format!("etcd cancelled the watch: {}", response.cancel_reason())));
        }
        let event = |event: &etcd_client::Event| {
            let found = event.kv().filter(|found| found.mod_revision() >= self.from.0)?;
            Some(match event.event_type() {
                EventType::Put => WatchEvent::Put(record(found)),
                EventType::Delete => WatchEvent::Delete {
                    key: String::from_utf8_lossy(found.key()).into_owned(),
                    modified: found.mod_revision(),
                },
            })
        };
        Ok(WatchBatch { events: response.events().iter().filter_map(event).collect() })
    }
}

/// Opens the stream and waits until etcd has created the watch.
async fn start(
    pool: &EndpointPool,
    endpoint: &EtcdEndpoint,
    prefix: &str,
    from: Revision,
) -> Result<WatchStream, ErrorClass> {
    let mut client = pool.client(endpoint).await?.watch_client();
    // Begin at a revision that exists. Otherwise etcd 3.5.30 answers no progress request until the next write
    // (chaos/findings/etcd-idle-watch-progress.sh).
    let options = WatchOptions::new().with_prefix().with_start_revision((from.0 - 1).max(1));
    let mut stream = client.watch(prefix, Some(options)).await.map_err(|error| outcome(&error))?;
    let ended = || ErrorClass::Doubtful("the watch ended before it was created".to_owned());
    let created = stream.message().await.map_err(|error| outcome(&error))?.ok_or_else(ended)?;
    pool.known()
        .check(created.header().into(), None)
        .map_err(|error| ErrorClass::NotSent(error.to_string()))?;
    if created.canceled() {
        let why = created.cancel_reason().to_owned();
        return Err(if why.contains("permission denied") || why.contains("auth") {
            ErrorClass::Auth(why)
        } else {
            ErrorClass::NotSent(format!("etcd would not create the watch: {why}"))
        });
    }
    Ok(stream)
}
