//! Reads all clusters of a namespace.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::Dcs;
use crate::keys::{ClusterKeys, RecordKey};
use crate::store::{Record, Store as _, StoreError};
use crate::{ClusterView, json};

impl Dcs {
    /// Reads every cluster below the path of this one, by its scope, in one request. For a whole namespace, connect
    /// with an empty scope.
    ///
    /// # Errors
    /// Never [`StoreError::Unknown`].
    pub async fn load_namespace(&self) -> Result<BTreeMap<String, ClusterView>, StoreError> {
        let (namespace, prefix) = (self.keys().base(), self.keys().prefix());
        let snapshot = self.backend().load(&prefix, self.timeouts()).await?;
        let records: BTreeMap<&str, &Record> =
            snapshot.records.iter().map(|record| (record.key.as_str(), record)).collect();
        let scopes: BTreeSet<&str> =
            records.keys().filter_map(|key| scope_of(namespace, key.strip_prefix(&prefix)?)).collect();
        let view = |scope: &str| {
            let keys = ClusterKeys::new(namespace, scope);
            let prefix = keys.prefix();
            let own = records.range(prefix.as_str()..).take_while(|(key, _)| key.starts_with(&prefix));
            (scope.to_owned(), json::view(&keys, own.map(|(_, record)| *record), snapshot.revision))
        };
        Ok(scopes.into_iter().map(view).collect())
    }
}

/// Returns the scope of a path below the namespace, if its record shows that a cluster exists. A scope may contain
/// slashes.
fn scope_of<'a>(namespace: &str, path: &'a str) -> Option<&'a str> {
    let mut scopes = path.match_indices('/').filter_map(|(at, _)| path.get(..at));
    let key = format!("{namespace}/{path}");
    let (scope, place) =
        scopes.find_map(|scope| Some((scope, ClusterKeys::new(namespace, scope).place(&key)?)))?;
    matches!(place, RecordKey::Initialize | RecordKey::Config | RecordKey::Member(_)).then_some(scope)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_records_of_a_cluster_name_a_scope() {
        let paths =
            ["a/config", "a/members/config", "a/b/initialize", "a/optime/leader", "a/other", "config"];
        let scopes = [Some("a"), Some("a"), Some("a/b"), None, None, None];
        assert_eq!(paths.map(|path| scope_of("/service", path)), scopes);
    }
}
