//! The section `standby_cluster`: the source of a standby cluster (as in Patroni). Commands may
//! contain passwords, so they are read only where they are used.

use serde::{Deserialize, Serialize};

use crate::read;
use crate::tree::YamlNode;

/// The source of a standby cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StandbyCluster {
    /// The server, or several separated by commas. `None`: only the archive is used.
    pub host: Option<String>,
    /// The port of the server.
    pub port: u16,
    /// The existing slot on that server.
    pub primary_slot_name: Option<String>,
    /// The name under which the leader connects to that server. `None`: `SCOPE/NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub application_name: Option<String>,
}

impl StandbyCluster {
    /// Returns each of its servers.
    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        self.host.iter().flat_map(|hosts| hosts.split(',')).map(str::trim).filter(|host| !host.is_empty())
    }

    /// True if both name the same server.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        self.port == other.port && self.hosts().any(|host| other.hosts().any(|it| it == host))
    }
}

/// The recovery parameters that the leader of a standby cluster takes from this section.
pub(crate) const RECOVERY: [&str; 3] =
    ["restore_command", "archive_cleanup_command", "recovery_min_apply_delay"];

/// Reads the section `standby_cluster` or `partner_cluster` if it names a source.
pub(crate) fn read(tree: &YamlNode, name: &str) -> Option<StandbyCluster> {
    let section = tree.get(name)?;
    let names_source =
        ["host", "port", "restore_command"].iter().any(|key| read::text(section, key).is_some());
    let port = read::integer(section, "port").and_then(|port| u16::try_from(port).ok());
    names_source.then(|| StandbyCluster {
        // As in libpq, a port without a host means localhost.
        host: read::text(section, "host").or_else(|| port.map(|_| "localhost".to_owned())),
        port: port.unwrap_or(5432),
        primary_slot_name: read::text(section, "primary_slot_name"),
        application_name: read::text(section, "application_name"),
    })
}
