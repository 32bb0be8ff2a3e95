//! Sites: the key `site` of a node, and the setting `synchronous_cross_site` (as in Patroni's development branch).

use serde::{Deserialize, Serialize};

use crate::problem::Problem;
use crate::tree::YamlNode;
use crate::{quantity, read};

/// The sites whose standbys confirm commits (`synchronous_cross_site`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum CrossSite {
    /// Sites do not matter.
    #[default]
    Any,
    /// Other sites, and that of the leader only if they have too few standbys.
    PreferRemote,
    /// Only other sites.
    RemoteOnly,
    /// The site of the leader, and others only if it has too few standbys.
    PreferLocal,
    /// Only the site of the leader.
    LocalOnly,
    /// Each site in turn, that of the leader last.
    Balanced,
}

impl CrossSite {
    /// Reads a valid value of the setting.
    #[must_use]
    pub fn read(text: &str) -> Self {
        match text.to_ascii_lowercase().as_str() {
            "prefer_remote" => Self::PreferRemote,
            "remote_only" => Self::RemoteOnly,
            "prefer_local" => Self::PreferLocal,
            "local_only" => Self::LocalOnly,
            "balanced" => Self::Balanced,
            other if quantity::boolean(other) == Some(true) => Self::PreferRemote,
            _ => Self::Any,
        }
    }

    /// True if a standby is among the first choice. `is_remote` says that its site is not that of the leader.
    #[must_use]
    pub fn prefers(self, is_remote: bool) -> bool {
        match self {
            Self::Any | Self::Balanced => true,
            Self::PreferRemote | Self::RemoteOnly => is_remote,
            Self::PreferLocal | Self::LocalOnly => !is_remote,
        }
    }

    /// True if such a standby may confirm commits at all.
    #[must_use]
    pub fn allows(self, is_remote: bool) -> bool {
        self.prefers(is_remote) || matches!(self, Self::PreferRemote | Self::PreferLocal)
    }
}

/// True if this text can be the name of a site.
#[must_use]
pub fn is_site_name(text: &str) -> bool {
    !text.is_empty() && text.trim() == text && !text.chars().any(char::is_control)
}

/// Reads the key `site`. One without a name is an error, because it is usually an unset variable of a template.
pub(crate) fn read(tree: &YamlNode, problems: &mut Vec<Problem>) -> Option<String> {
    let site = read::text(tree, "site").filter(|name| is_site_name(name));
    if site.is_none() && tree.entries().iter().any(|entry| entry.key == "site") {
        problems.push(Problem::error(
            &tree.place_of("site"),
            "site",
            "has no name, so the only copies of a commit could be lost in one disaster",
            "write the name of the data center, such as site: east, or remove the line",
        ));
    }
    site
}
