//! The JSON documents that the server creates from the node's status and its view of the store. The
//! order of the fields is that of Patroni's answers.

mod cluster;
mod node;
mod why;

use matriarch_config::UserRight;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use self::cluster::*;
pub use self::node::*;
pub use self::why::*;
pub use crate::json_format::spaced as to_text;

/// The settings of the whole cluster: bootstrap.dcs in the configuration file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Settings")]
pub struct SettingsDocument(pub Map<String, Value>);

/// The user who asks.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "Login")]
pub struct LoginDocument {
    /// The name; null for the shared login.
    pub name: Option<String>,
    /// read, operate or approve.
    #[schemars(with = "String")]
    pub role: UserRight,
}

/// Patroni leaves out most fields that are false.
fn is_false(value: &bool) -> bool {
    !value
}
