//! The section `bootstrap`: how a new cluster is created. It is used only if the store has no
//! cluster with this name.

use serde_json::Value;

use crate::change::edit::{Spelling, settings_json};
use crate::custom_methods::CustomMethod;
use crate::problem::Problem;
use crate::program_arguments::{PostgresTool, ToolArguments};
use crate::read;
use crate::tree::YamlNode;

/// How the first member gets its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootstrapMethod {
    /// A new, empty Postgres.
    Initdb,
    /// A command of the operator. If it fails, no other method is used.
    Custom(CustomMethod),
}

/// The settings for creating a new cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct BootstrapConfig {
    /// The dynamic configuration as written, if given.
    pub dcs: Option<Value>,
    /// How the first member gets its data.
    pub method: BootstrapMethod,
    /// Arguments for initdb.
    pub initdb: ToolArguments,
    /// Lines appended to pg_hba.conf.
    pub pg_hba: Vec<String>,
    /// A command that runs once after the bootstrap (`post_bootstrap`, `post_init`).
    pub post_bootstrap: Option<String>,
}

impl BootstrapConfig {
    pub(crate) fn from_tree(tree: &YamlNode, problems: &mut Vec<Problem>) -> Self {
        let initdb = tree.at("bootstrap.initdb").map(|node| {
            let (arguments, refused) = ToolArguments::read(node, "bootstrap.initdb", PostgresTool::Initdb);
            problems.extend(refused);
            arguments
        });
        let method = match read::text(tree, "bootstrap.method") {
            Some(name) if name != "initdb" => {
                BootstrapMethod::Custom(CustomMethod::bootstrap(tree, name, problems))
            }
            _ => BootstrapMethod::Initdb,
        };
        Self {
            dcs: tree.at("bootstrap").map(|_| {
                let document =
                    tree.at("bootstrap.dcs").map(|dcs| settings_json(dcs, &[], Spelling::AsWritten));
                let document = document.filter(Value::is_object);
                document.unwrap_or_else(|| Value::Object(serde_json::Map::new()))
            }),
            method,
            initdb: initdb.unwrap_or_default(),
            pg_hba: read::lines(tree, "bootstrap.pg_hba").unwrap_or_default(),
            post_bootstrap: read::text(tree, "bootstrap.post_bootstrap")
                .or_else(|| read::text(tree, "bootstrap.post_init")),
        }
    }
}
