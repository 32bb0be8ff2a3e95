//! Replaces programs of Postgres with scripts.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use matriarch_chaos::{Cluster, ClusterNode};
use serde_json::json;

/// From its next start on, the daemon of `node` runs a script instead of `program`. The script runs
/// `instead` until the file `$0.done` exists, and then the original program. Returns the path of
/// this file.
pub fn wrap(cluster: &Cluster, node: &ClusterNode, program: &str, instead: &str) -> anyhow::Result<PathBuf> {
    let (script, real) = (node.dir.join(format!("{program}.sh")), cluster.tools.postgres.join(program));
    let text = format!("#!/bin/sh\n[ -e $0.done ] || {{ {instead}; }}\nexec {} \"$@\"\n", real.display());
    std::fs::write(&script, text)?;
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))?;
    node.edit(&json!({"postgresql": {"bin_name": {program: script}}}))?;
    Ok(script.with_extension("sh.done"))
}

/// The same for a running daemon.
pub async fn stand_in(
    cluster: &Cluster,
    node: &ClusterNode,
    program: &str,
    instead: &str,
) -> anyhow::Result<PathBuf> {
    let done = wrap(cluster, node, program, instead)?;
    node.send("POST", "/reload", &json!({})).await?;
    Ok(done)
}

/// Restores the original programs.
pub async fn dismiss(node: &ClusterNode) -> anyhow::Result<()> {
    node.edit(&json!({"postgresql": {"bin_name": null}}))?;
    node.send("POST", "/reload", &json!({})).await?;
    Ok(())
}
