//! The configuration of a witness, a voter of the embedded store without Postgres: the sections
//! `raft` and `log`. The file of a node can be used too.

use std::path::Path;

use crate::check::{self, DocumentKind};
use crate::log::LogConfig;
use crate::problem::{Problem, Problems, ValueOrigin};
use crate::tree::YamlNode;
use crate::{RaftConfig, environment, load};

/// The settings of a witness.
#[derive(Debug, Clone, PartialEq)]
pub struct WitnessConfig {
    /// The settings of its member of the embedded store.
    pub raft: RaftConfig,
    /// The log settings.
    pub log: LogConfig,
    /// Warnings for the operator.
    pub warnings: Vec<Problem>,
}

/// Reads a file or directory like [`crate::load`], but only `raft:` is required.
///
/// # Errors
/// All problems of the sections `raft` and `log`, if one of them is an error.
pub fn load_witness(
    path: Option<&Path>,
    environment: impl Iterator<Item = (String, String)>,
) -> Result<WitnessConfig, Problems> {
    let mut problems = Vec::new();
    let tree = load::merge_sources(path, environment::read(environment), &mut problems)?;
    problems.extend(check::check(&tree, DocumentKind::Local, &load::methods(&tree)).problems);
    problems.retain(|problem| ["raft", "log"].contains(&problem.path.split('.').next().unwrap_or_default()));
    crate::site::read(&tree, &mut problems);
    let config = WitnessConfig {
        // Ignore the name, because it belongs to the node whose file the witness reads.
        raft: RaftConfig { name: None, ..RaftConfig::from_tree(&tree, &mut problems) },
        log: LogConfig::from_tree(&tree),
        warnings: Vec::new(),
    };
    if tree.get("raft").is_some() && config.raft.self_addr.is_none() {
        problems.push(no_member(&tree, "raft.self_addr"));
    } else if tree.get("raft").is_none() {
        problems = vec![no_member(&tree, "raft")];
    }
    let problems = Problems(problems);
    match problems.any_error() {
        true => Err(problems),
        false => Ok(WitnessConfig { warnings: problems.0, ..config }),
    }
}

/// Returns true if the configuration has `raft.witness`.
pub fn is_witness(path: Option<&Path>, environment: impl Iterator<Item = (String, String)>) -> bool {
    let tree = load::merge_sources(path, environment::read(environment), &mut Vec::new());
    tree.is_ok_and(|tree| crate::read::boolean(&tree, "raft.witness", false))
}

fn no_member(tree: &YamlNode, path: &str) -> Problem {
    let place = if tree.get("raft").is_some() { tree.place_of(path) } else { ValueOrigin::Missing };
    let advice = "write raft: with data_dir, self_addr and, as partner_addrs, the two database hosts";
    Problem::error(&place, path, "is missing, and a witness is only a member of the embedded store", advice)
}
