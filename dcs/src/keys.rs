//! The store's keys of a cluster, as in Patroni. Keys that only matriarch uses are below
//! `<base>/matriarch/`.

use matriarch_config::NodeName;

/// The keys of one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterKeys {
    base: String,
}

/// A record of the cluster, by its path below the base path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordKey {
    /// `leader`: the name of the leader, under its lease.
    Leader,
    /// `members/<name>`: the state of a member, written by itself under its lease.
    Member(NodeName),
    /// `initialize`: empty during the bootstrap, then the system identifier.
    Initialize,
    /// `config`: the dynamic configuration.
    Config,
    /// `status`: the leader's WAL position and slots.
    Status,
    /// `history`: past promotions.
    History,
    /// `failover`: a requested switchover or failover.
    Failover,
    /// `sync`: the synchronous standbys.
    Sync,
    /// `failsafe`: the members that the leader must reach to continue while the store is down.
    Failsafe,
    /// `optime/leader`: the leader's position for Patroni before 2.1.0.
    OptimeLeader,
    /// `matriarch/bootstrap`: the node that runs the bootstrap (only matriarch).
    Bootstrap,
    /// `matriarch/epoch`: the last node that became leader, written with the leader key (only
    /// matriarch).
    Epoch,
    /// `matriarch/claim`: the last timeline that a leader claimed, and its name (only matriarch).
    Claim,
    /// `matriarch/voters`: the members of which a majority is enough for a leader without the store,
    /// written with `failsafe` (only matriarch).
    Voters,
    /// `matriarch/audit/<name>`: number and hash of the last line in a node's audit log (only
    /// matriarch).
    Audit(NodeName),
    /// `matriarch/removed/<name>`: a member that was removed on purpose (only matriarch).
    Removed(NodeName),
    /// `matriarch/keys/<name>`: the public key of a member (only matriarch).
    MemberKey(NodeName),
    /// `matriarch/cluster_lock`: the lock for actions on a data directory, with its own lease (only
    /// matriarch).
    ClusterLock,
    /// `matriarch/overwriting`: the member that may overwrite its data, or an empty text (only matriarch).
    OverwriteLock,
    /// `matriarch/unprotected`: set while two operators have disabled the protection (only
    /// matriarch).
    Unprotected,
    /// `matriarch/secret`: the secret that members use to authenticate to each other (only
    /// matriarch).
    Secret,
    /// `matriarch/repositories`: where this cluster has made backups (only matriarch).
    Repositories,
    /// `matriarch/backup_results`: the last verification and restore drill (only matriarch).
    BackupResults,
    /// `matriarch/restores`: when the cluster was restored, and from which timeline (only matriarch).
    Restores,
    /// `matriarch/settings_file`: the settings file that was applied last (only matriarch).
    SettingsFile,
    /// `matriarch/changes`: the last changes of the cluster (only matriarch).
    Changes,
    /// `matriarch/unreadable_changes`: what was in their place, and could not be read (only matriarch).
    UnreadableChanges,
    /// `matriarch/operation`: the open or the last operation (only matriarch).
    Operation,
    /// `matriarch/upgrade`: the last major upgrade (only matriarch).
    Upgrade,
}

impl ClusterKeys {
    /// The keys of cluster `scope` in `namespace`: `/namespace/scope`. Repeated slashes become one.
    #[must_use]
    pub fn new(namespace: &str, scope: &str) -> Self {
        let mut base = String::from("/");
        for part in namespace.split('/').chain(scope.split('/')).filter(|part| !part.is_empty()) {
            if base.len() > 1 {
                base.push('/');
            }
            base.push_str(part);
        }
        Self { base }
    }

    /// The base path, without a slash at the end.
    #[must_use]
    pub fn base(&self) -> &str {
        &self.base
    }

    /// The prefix of all keys of the cluster.
    #[must_use]
    pub fn prefix(&self) -> String {
        format!("{}/", self.base)
    }

    /// Returns the full key of a record.
    #[must_use]
    pub fn path(&self, record_key: &RecordKey) -> String {
        let base = &self.base;
        match record_key {
            RecordKey::Member(name) => format!("{base}/members/{name}"),
            RecordKey::Leader => format!("{base}/leader"),
            RecordKey::Initialize => format!("{base}/initialize"),
            RecordKey::Config => format!("{base}/config"),
            RecordKey::Status => format!("{base}/status"),
            RecordKey::History => format!("{base}/history"),
            RecordKey::Failover => format!("{base}/failover"),
            RecordKey::Sync => format!("{base}/sync"),
            RecordKey::Failsafe => format!("{base}/failsafe"),
            RecordKey::OptimeLeader => format!("{base}/optime/leader"),
            RecordKey::Bootstrap => format!("{base}/matriarch/bootstrap"),
            RecordKey::Epoch => format!("{base}/matriarch/epoch"),
            RecordKey::Claim => format!("{base}/matriarch/claim"),
            RecordKey::Voters => format!("{base}/matriarch/voters"),
            RecordKey::Unprotected => format!("{base}/matriarch/unprotected"),
            RecordKey::Secret => format!("{base}/matriarch/secret"),
            RecordKey::Repositories => format!("{base}/matriarch/repositories"),
            RecordKey::BackupResults => format!("{base}/matriarch/backup_results"),
            RecordKey::Restores => format!("{base}/matriarch/restores"),
            RecordKey::SettingsFile => format!("{base}/matriarch/settings_file"),
            RecordKey::Changes => format!("{base}/matriarch/changes"),
            RecordKey::UnreadableChanges => format!("{base}/matriarch/unreadable_changes"),
            RecordKey::Upgrade => format!("{base}/matriarch/upgrade"),
            RecordKey::Operation => format!("{base}/matriarch/operation"),
            RecordKey::Audit(name) => format!("{base}/matriarch/audit/{name}"),
            RecordKey::Removed(name) => format!("{base}/matriarch/removed/{name}"),
            RecordKey::MemberKey(name) => format!("{base}/matriarch/keys/{name}"),
            RecordKey::ClusterLock => format!("{base}/matriarch/cluster_lock"),
            RecordKey::OverwriteLock => format!("{base}/matriarch/overwriting"),
        }
    }

    /// Returns the record that `path` belongs to; `None` if the key is unknown.
    #[must_use]
    pub fn place(&self, path: &str) -> Option<RecordKey> {
        let rest = path.strip_prefix(self.base.as_str())?.strip_prefix('/')?;
        Some(match rest {
            "leader" => RecordKey::Leader,
            "initialize" => RecordKey::Initialize,
            "config" => RecordKey::Config,
            "status" => RecordKey::Status,
            "history" => RecordKey::History,
            "failover" => RecordKey::Failover,
            "sync" => RecordKey::Sync,
            "failsafe" => RecordKey::Failsafe,
            "optime/leader" => RecordKey::OptimeLeader,
            "matriarch/bootstrap" => RecordKey::Bootstrap,
            "matriarch/epoch" => RecordKey::Epoch,
            "matriarch/claim" => RecordKey::Claim,
            "matriarch/voters" => RecordKey::Voters,
            "matriarch/cluster_lock" => RecordKey::ClusterLock,
            "matriarch/overwriting" => RecordKey::OverwriteLock,
            "matriarch/unprotected" => RecordKey::Unprotected,
            "matriarch/secret" => RecordKey::Secret,
            "matriarch/repositories" => RecordKey::Repositories,
            "matriarch/backup_results" => RecordKey::BackupResults,
            "matriarch/restores" => RecordKey::Restores,
            "matriarch/settings_file" => RecordKey::SettingsFile,
            "matriarch/changes" => RecordKey::Changes,
            "matriarch/unreadable_changes" => RecordKey::UnreadableChanges,
            "matriarch/upgrade" => RecordKey::Upgrade,
            "matriarch/operation" => RecordKey::Operation,
            other => match other.rsplit_once('/')? {
                ("members", name) => RecordKey::Member(NodeName::new(name).ok()?),
                ("matriarch/audit", name) => RecordKey::Audit(NodeName::new(name).ok()?),
                ("matriarch/removed", name) => RecordKey::Removed(NodeName::new(name).ok()?),
                ("matriarch/keys", name) => RecordKey::MemberKey(NodeName::new(name).ok()?),
                _ => return None,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn name(text: &str) -> NodeName {
        NodeName::new(text).unwrap()
    }

    #[test]
    fn slashes_collapse() {
        // P001, P002
        assert_eq!(ClusterKeys::new("service", "batman").base(), "/service/batman");
        assert_eq!(ClusterKeys::new("/service/", "batman").base(), "/service/batman");
        assert_eq!(ClusterKeys::new("/x//", "batman").path(&RecordKey::Leader), "/x/batman/leader");
        assert_eq!(ClusterKeys::new("a//b", "c").prefix(), "/a/b/c/");
        assert_eq!(ClusterKeys::new("", "c").prefix(), "/c/");
    }

    #[test]
    fn every_place_is_found_again() {
        let keys = ClusterKeys::new("service", "batman");
        for place in [
            RecordKey::Leader,
            RecordKey::Member(name("node1")),
            RecordKey::Initialize,
            RecordKey::Config,
            RecordKey::Status,
            RecordKey::History,
            RecordKey::Failover,
            RecordKey::Sync,
            RecordKey::Failsafe,
            RecordKey::OptimeLeader,
            RecordKey::Bootstrap,
            RecordKey::Epoch,
            RecordKey::Claim,
            RecordKey::Voters,
            RecordKey::Audit(name("node1")),
            RecordKey::Removed(name("node1")),
            RecordKey::MemberKey(name("node1")),
            RecordKey::ClusterLock,
            RecordKey::OverwriteLock,
            RecordKey::Unprotected,
            RecordKey::Secret,
            RecordKey::Repositories,
            RecordKey::BackupResults,
            RecordKey::Restores,
            RecordKey::Upgrade,
            RecordKey::Operation,
        ] {
            assert_eq!(keys.place(&keys.path(&place)), Some(place));
        }
    }

    #[test]
    fn foreign_keys_have_no_place() {
        // P035
        let keys = ClusterKeys::new("service", "batman");
        for path in [
            "/service/batman/foo",
            "/service/batman2/leader",
            "/service/batman",
            "/service/batman/0/leader",
            "/service/batman/members/a/b",
            "/service/batman/members/",
            "leader",
            "",
        ] {
            assert_eq!(keys.place(path), None, "{path}");
        }
    }

    proptest! {
        #[test]
        fn no_path_panics(path in ".*", namespace in ".*", scope in ".*") {
            let keys = ClusterKeys::new(&namespace, &scope);
            let _ = keys.place(&path);
            prop_assert!(!keys.base().contains("//"));
        }
    }
}
