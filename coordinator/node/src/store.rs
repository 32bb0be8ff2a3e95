//! The connection of this node to etcd or the embedded store. Changes of the embedded store's
//! members are written to the audit log.

use std::time::Duration;

use matriarch_api::audit::AuditEvent;
use matriarch_config::{NodeConfig, NodeName, RaftConfig, StoreConfig};
use matriarch_core::SyncWrites;
use matriarch_data_dir::audit as journal;
use matriarch_dcs::{
    ClusterKeys, Dcs, ETCD_CLOCK, EmbeddedMember, MemberAction, MemberChange, RAFT_CLOCK, StoreError,
    WatchedView,
};
use matriarch_postgres::{Paths, run_blocking};
use tokio::sync::watch;

use crate::node::decisions::SavedMemory;

/// How long a member may take to close its log.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The connection to the store. Clones share it.
#[derive(Clone)]
pub enum StoreConnection {
    /// As a client over the network.
    Network(Box<StoreConfig>),
    /// Through the member in this process.
    Member(EmbeddedMember),
    /// No store is configured. The text says what to write.
    Nowhere(String),
}

impl StoreConnection {
    /// Prepares the connection. If this node is a member of the embedded store, starts that member.
    /// `paths` show whether the node has belonged to its cluster before.
    ///
    /// # Errors
    /// [`StoreError::Settings`] if the member cannot start, for example because its log is damaged
    /// or its address is in use.
    pub fn open(node: &NodeConfig, paths: &Paths) -> Result<Self, StoreError> {
        Ok(match &node.store {
            None => Self::Nowhere(advice_without_store(node)),
            Some(StoreConfig::Raft(raft)) if raft.self_addr.is_some() => {
                Self::Member(match why_not_alone(node.matriarch.single, &node.scope, &node.name, paths) {
                    Some(why) => EmbeddedMember::start_not_alone(raft, why)?,
                    None => EmbeddedMember::start(raft)?,
                })
            }
            Some(store) => Self::Network(Box::new(store.clone())),
        })
    }

    /// Opens new connections to the records of a cluster.
    ///
    /// # Errors
    /// [`StoreError::Settings`] if an address or a certificate cannot be used.
    pub async fn connect(&self, keys: ClusterKeys, time_limit: Duration) -> Result<Dcs, StoreError> {
        match self {
            Self::Network(store) => Dcs::connect(store, keys, time_limit).await,
            Self::Member(member) => Ok(Dcs::embedded(member, keys, time_limit)),
            Self::Nowhere(_) => Err(StoreError::Settings("the configuration names no store".to_owned())),
        }
    }

    /// The maximum error of the clock that measures leases, in parts per million (see
    /// [`matriarch_dcs::authority`]).
    pub fn clock(&self) -> u64 {
        match self {
            Self::Network(store) if !store.is_embedded() => ETCD_CLOCK,
            _ => RAFT_CLOCK,
        }
    }

    /// Name of the store, and its section in the configuration.
    pub fn names(&self) -> (&'static str, &'static str) {
        match self {
            Self::Network(store) if !store.is_embedded() => ("etcd", "etcd3"),
            _ => ("the embedded store", "raft"),
        }
    }

    /// The address of etcd for messages. The embedded store names its missing members itself.
    pub fn address(&self) -> String {
        match self {
            Self::Network(store) if !store.is_embedded() => format!(" at {}", store.place()),
            _ => String::new(),
        }
    }

    /// Advice for messages while etcd does not answer.
    pub fn advice(&self) -> &'static str {
        match self {
            Self::Network(store) if !store.is_embedded() => {
                "; check whether etcd runs there, whether this host reaches it, and whether the section \
                 etcd3 is right. This node continues automatically once it answers"
            }
            _ => "",
        }
    }

    /// Advice if the store cannot be reached for a long time.
    pub fn way_out(&self) -> &'static str {
        match self {
            Self::Network(store) if !store.is_embedded() => {
                "check whether etcd runs and this host reaches it, and correct the section etcd3 (then reload)"
            }
            _ => matriarch_config::advice(
                "start matriarch on more than half of the store's members, and check whether they reach each other",
                "check with kubectl get pods that two of the first three pods run, and that DNS resolves their names",
            ),
        }
    }

    /// Returns the other members of the embedded store that the one in this process cannot reach.
    pub fn missing(&self) -> Vec<String> {
        match self {
            Self::Member(member) => member.missing(),
            Self::Network(_) | Self::Nowhere(_) => Vec::new(),
        }
    }

    /// Waits until the member in this process has ended, and returns the reason. Pends forever if
    /// there is none.
    pub async fn ended(&self) -> String {
        match self {
            Self::Member(member) => member.ended().await,
            Self::Network(_) | Self::Nowhere(_) => std::future::pending().await,
        }
    }

    /// Applies a reloaded password and certificates to the connections to the embedded store.
    ///
    /// # Errors
    /// Why the old ones stay.
    pub fn reload(&self, node: &NodeConfig) -> Result<(), StoreError> {
        match (self, &node.store) {
            (Self::Member(member), Some(StoreConfig::Raft(raft))) if raft.self_addr.is_some() => {
                member.reload(raft)
            }
            (Self::Network(_), Some(StoreConfig::Raft(raft))) => matriarch_dcs::reload_raft_clients(raft),
            _ => Ok(()),
        }
    }

    /// Returns the next change of the embedded store's members. Only the member that leads the
    /// store reports changes.
    pub async fn member_change(&self) -> MemberChange {
        match self {
            Self::Member(member) => member.member_change().await,
            Self::Network(_) | Self::Nowhere(_) => std::future::pending().await,
        }
    }

    /// The number of silent voters, if the member in this process leads the embedded store.
    pub fn silent_voters(&self) -> usize {
        match self {
            Self::Member(member) => member.silent_voters(),
            Self::Network(_) | Self::Nowhere(_) => 0,
        }
    }

    /// The members of the embedded store, as far as the one in this process knows them.
    pub fn known_members(&self) -> Vec<matriarch_dcs::StoreMember> {
        match self {
            Self::Member(member) => member.known_members(),
            Self::Network(_) | Self::Nowhere(_) => Vec::new(),
        }
    }

    /// Gives the leadership of the embedded store to another member, because this process will end.
    pub fn transfer_leadership(&self) {
        if let Self::Member(member) = self {
            member.transfer_leadership();
        }
    }

    /// Stops the member in this process. Call it last.
    pub async fn close(&self) {
        if let Self::Member(member) = self {
            member.stop();
            if tokio::time::timeout(EXIT_TIMEOUT, member.ended()).await.is_err() {
                tracing::warn!(
                    "the embedded store did not end within {EXIT_TIMEOUT:?}; what it confirmed is safe"
                );
            }
        }
    }
}

/// Returns why this node must not create a store alone, with advice. `None` if it may. If the cluster
/// had a store before, its other members may still have it, and a second one could have a second
/// leader.
fn why_not_alone(single: bool, scope: &str, me: &NodeName, paths: &Paths) -> Option<String> {
    (!single && SavedMemory::load(paths, scope).may_have_others(me)).then(|| {
        format!(
            "the cluster {scope} has had other members, so this node does not begin a new store alone. Write the other members into \
             raft.partner_addrs. If there are none, or if they are gone for good, write matriarch: {{single: true}}. \
             Then restart matriarch"
        )
    })
}

/// Advice for a configuration without a store.
fn advice_without_store(node: &NodeConfig) -> String {
    let postgresql = &node.postgresql;
    let raft = RaftConfig::example_section(&postgresql.connect_address.host, &postgresql.data_dir);
    format!(
        "the configuration names no store, so this node can neither lead nor follow: it waits. \
         If this node belongs to a cluster of three, write on each of them, each with its own self_addr and the two others as \
         partner_addrs, and one long random password for all,\n\n{raft}\n\nor etcd3: with hosts. If it is meant to be alone, \
         write\n\nmatriarch:\n  single: true\n\nThen start it again"
    )
}

/// Writes changes of the embedded store's members to the audit log. Runs as long as the node.
pub async fn record(connection: StoreConnection, me: NodeName, paths: Paths) {
    loop {
        let event = audit_event(&connection.member_change().await, &me, &paths);
        let paths = paths.clone();
        let written =
            run_blocking(move || journal::append(&paths, &event).map_err(std::io::Error::other)).await;
        if let Err(error) = written {
            tracing::error!("the audit log lacks a change of the embedded store's members: {error}");
        }
    }
}

fn audit_event(change: &MemberChange, me: &NodeName, paths: &Paths) -> AuditEvent {
    let name = match change.act {
        MemberAction::Admitted => "store add",
        MemberAction::Joined => "store join",
        MemberAction::Votes => "store vote",
        MemberAction::Removed => "store remove",
    };
    let event = journal::new_event(me.as_str(), name, paths);
    AuditEvent { who: change.who(), what: change.member.clone(), why: format!("it {}", change.act), ..event }
}

/// The records of the cluster, and the connection to their store.
pub struct StoreAccess {
    /// Writes the records.
    pub dcs: Dcs,
    /// The records as the watch last saw them.
    pub watched: watch::Receiver<WatchedView>,
    /// The connection to the store.
    pub connection: StoreConnection,
    /// Writes of this node to the record of synchronous standbys.
    pub sync_writes: SyncWrites,
}

impl StoreAccess {
    /// Starts without own writes.
    pub fn new(dcs: Dcs, watched: watch::Receiver<WatchedView>, connection: StoreConnection) -> Self {
        Self { dcs, watched, connection, sync_writes: SyncWrites::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_node_begins_a_store_alone() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("data"));
        let me = NodeName::new("n1").unwrap();
        let why = |single| why_not_alone(single, "demo", &me, &paths);
        assert_eq!(why(false), None);
        let members = |names: &[&str]| {
            let mut kept = serde_json::to_value(matriarch_core::KnownStore::default()).unwrap();
            kept["members"] =
                names.iter().map(|name| ((*name).to_owned(), serde_json::json!("http://host"))).collect();
            kept.to_string()
        };
        for (text, alone) in
            [(members(&["n1"]), true), (members(&["n1", "n2"]), false), ("{".to_owned(), false)]
        {
            std::fs::write(paths.beside(".known"), &text).unwrap();
            assert_eq!(why(false).is_none(), alone, "{text}");
            assert_eq!(why(true), None);
        }
    }
}
