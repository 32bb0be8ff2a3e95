//! A watch on the Raft store, through the member in this process or another member.

use crate::store::raft::client::RemoteWatch;
use crate::store::raft::event_log::PrefixWatch;
use crate::store::{StoreError, WatchBatch};

/// A watch on the Raft store.
pub(crate) enum RaftWatch {
    Local(Box<PrefixWatch>),
    Remote(RemoteWatch),
}

impl RaftWatch {
    pub async fn next(&mut self) -> Result<WatchBatch, StoreError> {
        match self {
            Self::Local(watching) => watching.next().await,
            Self::Remote(watch) => watch.next().await,
        }
    }
}
