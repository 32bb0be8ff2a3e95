//! Gives the application of a run its database and its URI, as docs/src/operate/databases.md says.

use std::path::PathBuf;

use anyhow::Context;

use crate::commands::ctl::CommandLine;
use crate::fault::FaultedCluster;
use crate::workload::append;
use crate::workload::uri::PrintedUri;

/// Runs `database add`, and returns the URI that was printed.
///
/// # Errors
/// If the command fails.
pub async fn add_database(faulted: &FaultedCluster) -> anyhow::Result<String> {
    copy_authority(faulted).await?;
    let mut add = CommandLine::ctl(0, &format!("database add {} --ca-file", append::DATABASE));
    add.args.push(authority(faulted).display().to_string());
    Ok(add.succeed(faulted).await?.trim().to_owned())
}

/// Reads the printed URI, and creates an empty table through it.
///
/// # Errors
/// If the URI does not lead to the primary.
pub async fn begin(faulted: &FaultedCluster, printed: &str) -> anyhow::Result<PrintedUri> {
    let later = faulted.vacant().map(|node| faulted.node(node)).transpose()?.map(|node| node.postgres.ip());
    let uri = PrintedUri::parse(printed, later).context("read the output of database add")?;
    append::create_table(&uri).await?;
    Ok(uri)
}

/// Gives the application the present `root.crt` of the leader.
///
/// # Errors
/// If there is no leader, or the file cannot be copied.
pub async fn copy_authority(faulted: &FaultedCluster) -> anyhow::Result<()> {
    let file = faulted.cluster.roles().await?.0.root_certificate();
    std::fs::copy(&file, authority(faulted)).map(drop).with_context(|| format!("copy {}", file.display()))
}

fn authority(faulted: &FaultedCluster) -> PathBuf {
    faulted.cluster.dir().join("root.crt")
}
