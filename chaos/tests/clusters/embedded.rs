//! Clusters with the embedded store instead of etcd.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use matriarch_chaos::cluster::embedded::{leading_member, store_members};
use matriarch_chaos::cluster::process;
use matriarch_chaos::cluster::spec::store_address;
use matriarch_chaos::{Cluster, ClusterNode, Spec, holds_for, until};
use matriarch_dcs::Moment;
use serde_json::{Value, json};

use crate::{THREE, TWO};

/// Time limit of a recovery. The benchmarks measure how fast it is.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two rounds of requests in a long wait.
const PACE: Duration = Duration::from_millis(500);

/// The node that leads only the store is killed. The leader of Postgres stays and is not restarted.
#[tokio::test]
async fn the_leader_of_postgres_stays_when_the_leader_of_the_store_dies() {
    let cluster = THREE.lend().await.unwrap();
    let leading = leading_member(&cluster).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    if cluster.nodes[leading].name == leader.name {
        let body = json!({"leader": leader.name, "candidate": replicas[0].name});
        cluster.switch_over(leader, &body).await.unwrap();
        cluster.wait_healthy(TIMEOUT).await.unwrap();
    }
    let (leader, _) = cluster.roles().await.unwrap();
    let victim = &cluster.nodes[leading];
    assert_ne!(victim.name, leader.name);
    let epoch = async || {
        let key = cluster.store.get(&cluster.key("leader")).await.unwrap().unwrap();
        (leader.postmaster().unwrap(), leader.timeline().await.unwrap(), key.created)
    };
    let before = epoch().await;

    victim.kill();
    let moved = until(TIMEOUT, "another leader of the store", async || {
        Ok((leading_member(&cluster).await? != leading).then_some(()))
    });
    cluster.explain(moved.await).unwrap();
    // A leader that could not renew its lease would be demoted by now.
    tokio::time::sleep(cluster.ttl()).await;
    assert_eq!(cluster.wait_leader(&[], TIMEOUT).await.unwrap().name, leader.name);
    assert_eq!(epoch().await, before);
    a_voter_that_is_away_is_told(&cluster, leading).await;
}

/// The dead node `index` stays away for a minute. The log, `list` and the metrics of the others say that its member
/// of the store still counts. After its return they say nothing more.
async fn a_voter_that_is_away_is_told(cluster: &Cluster, index: usize) {
    let ((leader, _), gone) = (cluster.roles().await.unwrap(), &cluster.nodes[index]);
    let list = async || {
        let mut list = Command::new(cluster.binary("matriarchctl"));
        list.arg("-c").arg(leader.file()).arg("list").env("COLUMNS", "10000");
        process::end_of(list, TIMEOUT).await
    };
    let address = store_address(u8::try_from(index).unwrap(), cluster.net());
    let metric = async |what: bool| {
        let page = leader.get("/metrics").await?.body;
        let line =
            page.lines().find(|line| line.contains("what=\"reach every member of the embedded store\""));
        anyhow::Ok((line.is_some_and(|line| line.contains(&address)) == what).then_some(()))
    };
    let shown = until(3 * TIMEOUT, "the metric", async || {
        tokio::time::sleep(PACE).await;
        metric(true).await
    });
    cluster.explain(shown.await).unwrap();
    let told = until(TIMEOUT, "a note below the list", async || {
        let listed = list().await?;
        let noted = listed.err.contains(&format!("{address} ({}) is a voter", gone.name));
        Ok((noted && listed.err.contains("2 of 3 voters are needed")).then_some(()))
    });
    cluster.explain(told.await).unwrap();
    let logged = |node: &ClusterNode| node.log().contains("has been silent for more than a minute");
    let written = until(TIMEOUT, "the silent member in a log", async || {
        Ok(cluster.nodes.iter().any(logged).then_some(()))
    });
    cluster.explain(written.await).unwrap();
    gone.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    cluster.explain(until(TIMEOUT, "the end of the metric", async || metric(false).await).await).unwrap();
    let listed = list().await.unwrap();
    assert!(!listed.err.contains("is a voter"), "{listed:?}");
}

/// All nodes are killed at once and started again. The cluster recovers without an operator and has
/// the same rows.
#[tokio::test]
async fn all_nodes_killed_at_once_come_back_as_the_same_cluster() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    leader
        .sql("drop table if exists kept; create table kept as select generate_series(1, 1000) n")
        .await
        .unwrap();
    let system = "select system_identifier from pg_control_system()";
    let identity = leader.cell(system).await.unwrap();
    let identities =
        |members: Vec<Value>| members.iter().map(|row| row["Identity"].to_string()).collect::<Vec<_>>();
    let members = identities(store_members(&cluster).await.unwrap());

    cluster.kill_all();
    cluster.nodes.iter().try_for_each(ClusterNode::start).unwrap();
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(leader.cell(system).await.unwrap(), identity);
    assert_eq!(leader.cell("select count(*) from kept").await.unwrap(), "1000");
    assert_eq!(identities(store_members(&cluster).await.unwrap()), members);
}

/// Without a quorum there is no leader, and the remaining node logs which members are missing. The
/// cluster recovers when they return.
#[tokio::test]
async fn without_a_quorum_no_node_leads_and_missing_members_are_logged() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    replicas.iter().for_each(|replica| replica.kill());
    let demoted = until(TIMEOUT, "a leader that steps down", async || {
        Ok((leader.code("/primary").await != 200 && leader.cell("select pg_is_in_recovery()").await? == "t")
            .then_some(()))
    });
    cluster.explain(demoted.await).unwrap();
    let said = until(TIMEOUT, "the name of the missing", async || {
        Ok(leader.log().contains("the embedded store has had no quorum for").then_some(()))
    });
    cluster.explain(said.await).unwrap();
    let lost = until(TIMEOUT, "two of three members that are not reachable", async || {
        let members = store_members(&cluster).await?;
        let is_lost =
            |row: &&Value| row["State"].as_str().is_some_and(|state| state.starts_with("not reachable"));
        let lost = members.iter().filter(is_lost).count();
        anyhow::ensure!((members.len(), lost) == (3, 2), "{members:?}");
        Ok(Some(()))
    });
    cluster.explain(lost.await).unwrap();
    replicas.iter().try_for_each(|replica| replica.start()).unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// Two of three nodes start. They wait and log which member is missing.
pub async fn a_first_start_says_who_is_missing_and_a_stop_ends_the_wait(cluster: &Cluster) {
    let [first, second, third] = &cluster.nodes[..] else { panic!("three nodes") };
    first.start().unwrap();
    second.start().unwrap();
    let missing = store_address(2, cluster.net());
    let said = until(TIMEOUT, "the missing member", async || {
        let log = first.log();
        let named = log.contains("it is bootstrapped only when all its members are reachable")
            && log.contains(&missing);
        Ok((named && log.contains("waiting on the embedded store: ")).then_some(()))
    });
    cluster.explain(said.await).unwrap();
    assert_eq!(first.stop(TIMEOUT).await.unwrap(), Some(0));
    first.start().unwrap();
    third.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// A node without a store in its configuration waits and logs what to write. With `single: true` it
/// becomes a cluster of one node.
#[tokio::test]
async fn a_node_without_a_store_is_no_cluster_unless_it_is_single_on_purpose() {
    let cluster =
        Cluster::in_slot(Spec::generated(1).local(&json!({"raft": null})).own("it tests a first start"))
            .await
            .unwrap();
    let node = &cluster.nodes[0];
    node.start().unwrap();
    let host = node.postgres.ip().to_string();
    let said = until(TIMEOUT, "what to write", async || {
        let log = node.log();
        Ok((log.contains(&format!("self_addr: {host}:2222")) && log.contains("single: true")).then_some(()))
    });
    cluster.explain(said.await).unwrap();
    assert!(!node.data().exists(), "nothing may be initialised");
    assert_eq!(node.stop(TIMEOUT).await.unwrap(), Some(0));

    node.edit(&json!({"matriarch": {"single": true}})).unwrap();
    node.start().unwrap();
    cluster.wait_leader(&[], TIMEOUT).await.unwrap();
    assert!(node.dir.join("data.raft").is_dir());
    assert_eq!(store_members(&cluster).await.unwrap().len(), 1);
    node.kill();
    node.start().unwrap();
    cluster.wait_leader(&[], TIMEOUT).await.unwrap();
}

/// Two nodes and a witness survive the loss of one node. The witness needs little memory.
#[tokio::test]
async fn two_nodes_and_a_witness_survive_the_leader() {
    let cluster = TWO.lend().await.unwrap();
    let witness = cluster.witness.as_ref().unwrap();
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(store_members(&cluster).await.unwrap().len(), 3);

    leader.kill();
    let next = cluster.explain(cluster.wait_leader(&[&leader.name], TIMEOUT).await);
    let next = next.map_err(|error| anyhow::anyhow!("{error:#}\n{}", witness.log())).unwrap();
    leader.start().unwrap();
    cluster.wait_streaming(leader, next, TIMEOUT).await.unwrap();
    // Count only the process's own memory, because a test build has a large program file.
    let status = std::fs::read_to_string(format!("/proc/{}/status", witness.pid().unwrap())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    let held: u64 = line.trim().trim_end_matches(" kB").parse().unwrap();
    assert!(held < 15 * 1024, "the witness holds {held} KiB of its own");
    assert_eq!(witness.stop(TIMEOUT).await.unwrap(), Some(0));
}

#[tokio::test]
async fn an_idle_cluster_is_quiet_and_well() {
    let cluster = THREE.lend().await.unwrap().without_clients("each write moves the position in the store");
    tokio::join!(
        an_idle_cluster_writes_nothing_to_its_disks(&cluster),
        a_quiet_store_is_not_a_lost_one(&cluster)
    );
}

/// An idle cluster writes nothing to its disks, although it renews its leases.
async fn an_idle_cluster_writes_nothing_to_its_disks(cluster: &Cluster) {
    let mut last = (written(cluster), Moment::now());
    let idle = until(TIMEOUT, "a whole ttl without a write", async || {
        let now = written(cluster);
        if now != last.0 {
            last = (now, Moment::now());
        }
        Ok((Moment::now().since(last.1) > cluster.ttl()).then_some(()))
    });
    cluster.explain(idle.await).unwrap();
}

/// The files of all daemons, with the time of their last change. Postgres and the logs are left out.
fn written(cluster: &Cluster) -> BTreeMap<PathBuf, SystemTime> {
    let others = ["data", "data.log", "log"];
    let list = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let dirs = cluster.nodes.iter().map(|node| cluster.dir().join(&node.name));
    let beside =
        dirs.flat_map(|dir| list(&dir)).filter(|path| !others.iter().any(|other| path.ends_with(other)));
    let files = beside.flat_map(|path| list(&path).chain([path.clone()]).collect::<Vec<_>>());
    files.filter_map(|file| Some((file.clone(), file.metadata().ok()?.modified().ok()?))).collect()
}

/// An idle cluster writes nothing to its store. Health checks must not treat this as a lost store.
async fn a_quiet_store_is_not_a_lost_one(cluster: &Cluster) {
    let (leader, _) = cluster.roles().await.unwrap();
    let well = holds_for(cluster.ttl() * 3 / 2, "every member knows the leader", async || {
        for node in &cluster.nodes {
            let said = node.get("/patroni").await?.json();
            anyhow::ensure!(said.get("cluster_unlocked").is_none(), "{said}");
            anyhow::ensure!(node.name == leader.name || said["quorum_standby"] == true, "{said}");
            anyhow::ensure!(node.get("/cluster").await?.status == 200, "/cluster on {}", node.name);
        }
        tokio::time::sleep(PACE).await;
        Ok(true)
    });
    cluster.explain(well.await).unwrap();
}
