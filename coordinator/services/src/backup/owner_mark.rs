//! The mark with which one cluster owns a repository (docs/src/design.md#backups).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use matriarch_api::wall_clock::unix_time;
use matriarch_dcs::ClusterView;
use matriarch_dcs::url::rest_address;
use matriarch_member::settings::Settings;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::pgbackrest::PgBackRest;
use super::saved_settings::SavedSettings;

/// Time between two renewals.
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(25);
/// An owner that has not renewed its mark for this time may be lost, in seconds.
pub(super) const LIFETIME: u64 = 60;
/// Its name in the archive.
const FILE: &str = "matriarch.owner";

/// Says which hosts own a repository. A copy of a host has all its files, but another address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OwnerMark {
    /// The REST URL of each member, by its name. Members that are down stay.
    pub members: BTreeMap<String, String>,
    /// When it was written, in seconds since 1970. `None` if the repository has no mark yet, and the members are those
    /// that its newest backup names.
    pub renewed: Option<u64>,
    /// The owner's `backup.replaces`. It changes the ID, so that a clone with the same settings cannot use it again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced: Option<String>,
}

impl OwnerMark {
    /// Returns the mark that this cluster writes after `before`, which is its own or none.
    pub(super) fn of_cluster(settings: &Settings, view: &ClusterView, before: Option<&Self>) -> Self {
        let mut members = before.filter(|mark| mark.renewed.is_some()).cloned().unwrap_or_default().members;
        members.retain(|name, _| view.removed.keys().all(|removed| removed.as_str() != name));
        let listed = view.members.iter();
        members.extend(listed.filter_map(|(name, member)| Some((name.to_string(), member.api_url.clone()?))));
        members.insert(settings.node.name.to_string(), settings.node.restapi.api_url());
        let replaced = settings.postgres.backup.as_ref().and_then(|backup| backup.replaces.clone());
        Self { members, renewed: Some(unix_time()), replaced }
    }

    /// Reads it. `None` if the repository is unused.
    pub(super) async fn read(tool: &PgBackRest) -> anyhow::Result<Option<Self>> {
        let Some(stanza) = tool.existing_stanza().await? else { return Ok(None) };
        if let Some(text) = tool.fetch_file(&stanza, FILE).await? {
            match serde_json::from_slice(&text) {
                Ok(mark) => return Ok(Some(mark)),
                Err(error) => tracing::warn!(
                    "{FILE} in the archive is damaged, so the newest backup names the owner: {error}"
                ),
            }
        }
        let saved = SavedSettings::newest(tool, &stanza.backups()?, drop).await?;
        let urls = saved.map(|saved| saved.members).filter(|urls| !urls.is_empty());
        Ok(urls.map(|urls| Self {
            members: urls.into_iter().map(|url| (url.clone(), url)).collect(),
            ..Self::default()
        }))
    }

    /// Writes it.
    pub(super) async fn write(&self, tool: &PgBackRest) -> anyhow::Result<()> {
        tool.store_file(FILE, serde_json::to_vec(self)?).await
    }

    /// Returns the host and the port of each member.
    pub(super) fn addresses(&self) -> BTreeSet<String> {
        let addresses = self.members.values().filter_map(|url| rest_address(url));
        addresses.map(|(host, port)| format!("{host}:{port}")).collect()
    }

    /// Returns true if the two have a member in common.
    pub(super) fn is_of_same_cluster(&self, other: &Self) -> bool {
        !self.addresses().is_disjoint(&other.addresses())
    }

    /// Returns the value of `backup.replaces` that takes the repository from this owner.
    pub(super) fn id(&self) -> String {
        let hash = digest(
            &SHA256,
            Vec::from_iter(self.addresses().into_iter().chain(self.replaced.clone())).join(" ").as_bytes(),
        );
        hash.as_ref().iter().take(4).fold("owner-".to_owned(), |id, byte| format!("{id}{byte:02x}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_of_its_format_is_read() {
        let sample = include_str!("../../../../chaos/tests/formats/0.2.0/owner.json");
        assert_eq!(
            serde_json::to_string(&serde_json::from_str::<OwnerMark>(sample).unwrap()).unwrap(),
            sample
        );
    }

    #[test]
    fn a_cluster_is_known_by_any_of_its_addresses() {
        let mark = |urls: &[&str]| OwnerMark {
            members: urls.iter().map(|url| ((*url).to_owned(), (*url).to_owned())).collect(),
            ..OwnerMark::default()
        };
        let owner = mark(&["http://a:8008/patroni", "http://b:8008/patroni"]);
        assert!(owner.is_of_same_cluster(&mark(&["https://b:8008/patroni", "https://c:8008/patroni"])));
        assert!(!owner.is_of_same_cluster(&mark(&["http://c:8008/patroni", "http://a:8009/patroni"])));
        assert_ne!(owner.id(), mark(&["http://a:8008/patroni"]).id());
        assert_ne!(owner.id(), OwnerMark { replaced: Some(owner.id()), ..owner.clone() }.id());
        let stored = r#"{"members":{"n1":"http://a:8008/patroni"},"renewed":1799000000}"#;
        assert!(serde_json::from_str::<OwnerMark>(stored).unwrap().is_of_same_cluster(&owner));
    }
}
