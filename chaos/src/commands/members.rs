//! Adds and removes members as docs/src/operate/members.md says. One host is vacant: first the last one, and then
//! the one that was removed.

use anyhow::Context;
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::disk::tool;
use crate::cluster::node::tail;
use crate::cluster::passwords;
use crate::commands::EFFECT_TIMEOUT;
use crate::commands::ctl::CommandLine;
use crate::fault::{FaultTarget, FaultedCluster, power};

/// Runs `member add` on `host`, and returns the command for the vacant host.
pub(super) async fn invite(faulted: &FaultedCluster, host: u8) -> anyhow::Result<Option<CommandLine>> {
    let Some(vacant) = faulted.vacant() else { return Ok(None) };
    let node = faulted.node(vacant)?;
    for name in ["node.yml", "passwords", "raft", "disk/passwords", "disk/raft"] {
        tool("rm", &["-rf", &node.dir.join(name).to_string_lossy()]).await?;
    }
    let site = faulted.site(vacant).map(|site| format!(" --site {site}")).unwrap_or_default();
    let add = CommandLine::ctl(host, &format!("member add {} {}{site}", node.name, node.postgres.ip()));
    let added: Value = add.json(faulted).await?;
    let field =
        |pointer| added.pointer(pointer).and_then(Value::as_str).context("member add printed no token");
    let args = ["join", field("/result/url")?, field("/result/token")?, "node.yml"];
    Ok(Some(CommandLine { host: vacant, program: "matriarch", args: args.map(str::to_owned).to_vec() }))
}

/// Starts the member that has joined.
pub(super) async fn start(faulted: &FaultedCluster, index: u8) -> anyhow::Result<()> {
    let (node, cluster) = (faulted.node(index)?, &faulted.cluster);
    node.edit(&cluster.spec.places(index, cluster.net(), &node.dir))?;
    power::put_passwords_on_volume(node).await?;
    faulted.set_vacant(None);
    faulted.start(&[index])
}

/// A standby in the site that has one too many. Never n1, with whose file the harness reads the store.
pub(super) async fn to_remove(faulted: &FaultedCluster) -> Option<u8> {
    let leader = faulted.choose(FaultTarget::Leader).await.filter(|_| faulted.vacant().is_none())?;
    let site = faulted.cluster.spec.sites.last().copied();
    faulted.others(leader).into_iter().find(|node| *node != 0 && faulted.site(*node) == site)
}

/// Makes the host vacant if the cluster has recorded the removal. Its daemon and Postgres must then stop.
pub(super) async fn note_removal(faulted: &FaultedCluster, index: u8) -> anyhow::Result<()> {
    let (node, cluster) = (faulted.node(index)?, &faulted.cluster);
    if cluster.store.get(&cluster.key(&format!("matriarch/removed/{}", node.name))).await?.is_some() {
        faulted.set_vacant(Some(index));
        node.wait_end(EFFECT_TIMEOUT).await?;
        anyhow::ensure!(
            node.postmaster().is_none(),
            "{} was removed, and its Postgres still runs",
            node.name
        );
    }
    Ok(())
}

/// Gives the leader's passwords to members that have missed a change and ask for them, as docs/src/operate/tls.md
/// says. Returns their names.
///
/// # Errors
/// If the files cannot be copied.
pub async fn copy_passwords(faulted: &FaultedCluster) -> anyhow::Result<Vec<String>> {
    let Some(leader) = faulted.cluster.leader().await else { return Ok(Vec::new()) };
    let name = if faulted.cluster.spec.etcd == 0 { "raft" } else { "superuser" };
    let mut helped = Vec::new();
    for index in faulted.all() {
        let node = faulted.node(index)?;
        let differs = passwords::read(&node.dir, name) != passwords::read(&leader.dir, name);
        if differs && tail(&node.dir.join("log"), 50).contains("copy the password files") {
            let [from, to] = [leader, node].map(|node| format!("{}/passwords/.", node.dir.display()));
            tool("cp", &["-a", &from, &to]).await?;
            tool("sync", &["--file-system", &to]).await?;
            node.signal(Signal::HUP);
            helped.push(node.name.clone());
        }
    }
    Ok(helped)
}
