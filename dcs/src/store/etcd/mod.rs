//! Store backend for etcd with its v3 API. etcd-client does not retry or change servers, so `pool`
//! does this: one client per server, and the next server after a failure.

mod channel;
mod connect;
mod error;
mod keepalive;
mod pool;
mod retry;
mod settings;
mod srv;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{
    Client, Compare, CompareOp, DeleteOptions, GetOptions, KeyValue, PutOptions, TxnOp, TxnOpResponse,
};
use matriarch_config::EtcdConfig;

use self::keepalive::KeepAlive;
use self::pool::{EndpointPool, EtcdResponse};
use crate::Revision;
use crate::store::backend::BackendWatch;
use crate::store::{
    Committed, Condition, LeaseGrant, Record, Store, StoreError, StoreSnapshot, Timeouts, Txn, Write,
};

pub use self::settings::change_etcd;
pub(crate) use self::watch::EtcdWatch;

/// The largest answer, in bytes. The records of a whole namespace exceed gRPC's default of 4 MB.
const MAX_ANSWER_SIZE: usize = 256 << 20;

/// The store in etcd.
pub(crate) struct EtcdStore {
    pool: Arc<EndpointPool>,
    keepalive: KeepAlive,
}

impl EtcdStore {
    pub async fn new(config: &EtcdConfig) -> Result<Self, StoreError> {
        let pool = Arc::new(EndpointPool::new(config)?);
        Ok(Self { keepalive: KeepAlive::default(), pool })
    }

    /// Reads the records again after a watch broke, and checks that they continue the known ones. A watch cannot be
    /// resumed instead: etcd may have been restored from a backup, and have passed the known revision since (F74).
    pub async fn load_again(
        &self,
        prefix: &str,
        known: &StoreSnapshot,
        time_limit: Timeouts,
    ) -> Result<StoreSnapshot, StoreError> {
        let (loaded, seen) = (self.load(prefix, time_limit).await?, known.revision.0);
        // This alone proves nothing, because a read can be stale (F80).
        if loaded.revision.0 < seen {
            return Err(StoreError::Regressed { seen, now: loaded.revision.0 });
        }
        let is_foreign = |record: &&Record| record.modified <= seen && !known.records.contains(record);
        let Some(foreign) = loaded.records.iter().find(is_foreign) else { return Ok(loaded) };
        let error = StoreError::Regressed { seen, now: foreign.modified };
        self.pool.known().note_lower_revision(&error);
        Err(error)
    }
}

impl Store for EtcdStore {
    async fn load(&self, prefix: &str, time_limit: Timeouts) -> Result<StoreSnapshot, StoreError> {
        let call = |client: &Client| {
            let mut client = client.kv_client().max_decoding_message_size(MAX_ANSWER_SIZE);
            async move {
                let mut reply = client.get(prefix, Some(GetOptions::new().with_prefix())).await?;
                let records = reply.take_kvs().iter().map(record).collect();
                Ok(EtcdResponse::new(reply.header(), records))
            }
        };
        let answer = self.pool.call(time_limit, true, call).await?;
        Ok(StoreSnapshot { revision: Revision(answer.revision()), records: answer.value })
    }

    async fn commit(&self, txn: &Txn, time_limit: Timeouts) -> Result<Committed, StoreError> {
        let call = |client: &Client| {
            let (mut client, request) = (client.kv_client(), request(txn));
            async move {
                let reply = client.txn(request).await?;
                let read = reply.op_responses().into_iter().find_map(|response| match response {
                    TxnOpResponse::Get(get) => get.kvs().first().map(record),
                    _ => None,
                });
                Ok(EtcdResponse::new(reply.header(), (reply.succeeded(), read)))
            }
        };
        let answer = self.pool.call(time_limit, txn.then.is_empty(), call).await?;
        let revision = Revision(answer.revision());
        let (held, record) = answer.value;
        Ok(Committed { held, revision, record })
    }

    async fn open_lease(&self, ttl: Duration, time_limit: Timeouts) -> Result<LeaseGrant, StoreError> {
        let seconds = i64::try_from(ttl.as_millis().div_ceil(1000)).unwrap_or(i64::MAX);
        let call = |client: &Client| {
            let mut client = client.lease_client();
            async move {
                let reply = client.grant(seconds, None).await?;
                Ok(EtcdResponse::new(reply.header(), (reply.id(), reply.ttl())))
            }
        };
        // Safe to repeat: if the answer is lost, the unused lease expires.
        let (lease, ttl) = self.pool.call(time_limit, true, call).await?.value;
        Ok(LeaseGrant { lease, ttl: Duration::from_secs(u64::try_from(ttl).unwrap_or(0)) })
    }

    async fn keep_lease(&self, lease: i64, time_limit: Timeouts) -> Result<(), StoreError> {
        self.keepalive.keep(&self.pool, lease, time_limit).await
    }

    async fn close_lease(&self, lease: i64, time_limit: Timeouts) -> Result<(), StoreError> {
        let call = |client: &Client| {
            let mut client = client.lease_client();
            async move {
                let reply = client.revoke(lease).await?;
                Ok(EtcdResponse::new(reply.header(), ()))
            }
        };
        match self.pool.call(time_limit, true, call).await {
            Ok(_) | Err(StoreError::LeaseGone) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn watch(
        &self,
        prefix: &str,
        from: Revision,
        time_limit: Timeouts,
    ) -> Result<BackendWatch, StoreError> {
        Ok(EtcdWatch::open(&self.pool, prefix, from, time_limit).await?.into())
    }
}

fn record(found: &KeyValue) -> Record {
    Record {
        key: String::from_utf8_lossy(found.key()).into_owned(),
        value: String::from_utf8_lossy(found.value()).into_owned(),
        created: found.create_revision(),
        modified: found.mod_revision(),
        lease: found.lease(),
    }
}

fn request(txn: &Txn) -> etcd_client::Txn {
    let when: Vec<Compare> = txn.when.iter().map(compare).collect();
    let read = txn.read.iter().map(|key| TxnOp::get(key.as_str(), None));
    let then: Vec<TxnOp> = txn.then.iter().map(operation).chain(read.clone()).collect();
    let otherwise: Vec<TxnOp> = read.collect();
    etcd_client::Txn::new().when(when).and_then(then).or_else(otherwise)
}

fn compare(condition: &Condition) -> Compare {
    match condition {
        Condition::Absent(key) => Compare::create_revision(key.as_str(), CompareOp::Equal, 0),
        Condition::Created(key, at) => Compare::create_revision(key.as_str(), CompareOp::Equal, *at),
        Condition::Modified(key, at) => Compare::mod_revision(key.as_str(), CompareOp::Equal, *at),
        Condition::Value(key, value) => Compare::value(key.as_str(), CompareOp::Equal, value.as_str()),
        Condition::Lease(key, lease) => Compare::lease(key.as_str(), CompareOp::Equal, *lease),
    }
}

fn operation(write: &Write) -> TxnOp {
    match write {
        Write::Put { key, value, lease } => {
            TxnOp::put(key.as_str(), value.as_str(), Some(PutOptions::new().with_lease(*lease)))
        }
        Write::Delete(key) => TxnOp::delete(key.as_str(), None),
        Write::DeleteAll(prefix) => TxnOp::delete(prefix.as_str(), Some(DeleteOptions::new().with_prefix())),
    }
}
