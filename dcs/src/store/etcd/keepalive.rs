//! Renews a lease over one open stream, one request at a time. If an answer is missing, the stream
//! is closed. Otherwise a late answer could be taken for the answer to a newer request.

use std::sync::Arc;

use etcd_client::{LeaseKeepAliveStream, LeaseKeeper};
use tokio::sync::{Mutex, MutexGuard};

use crate::store::etcd::error::{ErrorClass, outcome};
use crate::store::etcd::pool::{EndpointPool, EtcdEndpoint};
use crate::store::etcd::retry::RequestAttempts;
use crate::store::{StoreError, Timeouts};

/// The open keepalive stream, if there is one.
#[derive(Default)]
pub(crate) struct KeepAlive(Mutex<Option<Box<KeepAliveStream>>>);

struct KeepAliveStream {
    lease: i64,
    endpoint: Arc<EtcdEndpoint>,
    keeper: LeaseKeeper,
    answers: LeaseKeepAliveStream,
}

impl KeepAlive {
    pub async fn keep(
        &self,
        pool: &EndpointPool,
        lease: i64,
        time_limit: Timeouts,
    ) -> Result<(), StoreError> {
        let mut slot = self.slot(time_limit).await?;
        let mut attempts = RequestAttempts::new(time_limit);
        while let Some(attempt_timeout) = attempts.next().await {
            // Take the stream out of the slot. If this attempt is cancelled, the stream is then
            // closed as well.
            let usable = slot.take().filter(|open| open.lease == lease && pool.uses(&open.endpoint));
            let endpoint = match &usable {
                Some(open) => Arc::clone(&open.endpoint),
                None => match pool.current().await {
                    Ok(endpoint) => endpoint,
                    Err(error) => {
                        attempts.failed(1, error.to_string());
                        continue;
                    }
                },
            };
            let renewed = tokio::time::timeout(attempt_timeout, renew(pool, &endpoint, usable, lease)).await;
            let silent = || ErrorClass::silent(&endpoint.url, true);
            match renewed.unwrap_or_else(|_| Err(silent())) {
                Ok(open) => {
                    *slot = Some(open);
                    pool.refresh_members(&endpoint).await;
                    return Ok(());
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

    /// Locks the stream. Usually it is free, and no timeout is needed.
    async fn slot(
        &self,
        time_limit: Timeouts,
    ) -> Result<MutexGuard<'_, Option<Box<KeepAliveStream>>>, StoreError> {
        if let Ok(slot) = self.0.try_lock() {
            return Ok(slot);
        }
        let slot = tokio::time::timeout(time_limit.total, self.0.lock()).await;
        slot.map_err(|_| StoreError::Unreachable("another renewal is under way".to_owned()))
    }
}

async fn renew(
    pool: &EndpointPool,
    endpoint: &Arc<EtcdEndpoint>,
    open: Option<Box<KeepAliveStream>>,
    lease: i64,
) -> Result<Box<KeepAliveStream>, ErrorClass> {
    let failed = |error: etcd_client::Error| outcome(&error);
    let Some(mut open) = open else {
        // Boxed, because the future is large and rarely needed.
        return Box::pin(open_stream(pool, endpoint, lease)).await;
    };
    open.keeper.keep_alive().await.map_err(failed)?;
    let ended = || ErrorClass::Doubtful("the keepalive stream ended".to_owned());
    let answer = open.answers.message().await.map_err(failed)?.ok_or_else(ended)?;
    pool.known()
        .check(answer.header().into(), None)
        .map_err(|error| ErrorClass::NotSent(error.to_string()))?;
    if answer.id() != lease {
        return Err(ErrorClass::Doubtful("the keepalive's answer is for another lease".to_owned()));
    }
    if answer.ttl() <= 0 {
        return Err(ErrorClass::Final(StoreError::LeaseGone));
    }
    Ok(open)
}

/// Opens the stream, sends the first request and waits for its answer.
async fn open_stream(
    pool: &EndpointPool,
    endpoint: &Arc<EtcdEndpoint>,
    lease: i64,
) -> Result<Box<KeepAliveStream>, ErrorClass> {
    let mut client = pool.client(endpoint).await?.lease_client();
    let (keeper, answers) = client.keep_alive(lease).await.map_err(|error| outcome(&error))?;
    Ok(Box::new(KeepAliveStream { lease, endpoint: Arc::clone(endpoint), keeper, answers }))
}
