//! Members of the embedded store are added, removed, or lose their disk while clients write. The
//! leader of Postgres must not change.

use std::time::Duration;

use matriarch_chaos::cluster::embedded::{leading_member, store_members};
use matriarch_chaos::cluster::spec::store_address;
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::workload::verified::nothing_is_lost;
use matriarch_chaos::{Cluster, ClusterNode, HaProgram, Spec, Workload, until};
use serde_json::{Value, json};

use crate::THREE;
use crate::embedded::a_first_start_says_who_is_missing_and_a_stop_ends_the_wait;
use crate::store_keys::a_record_with_unknown_words_is_shown_and_stops_nothing;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The leader, its postmaster and its timeline. They must not change.
async fn epoch(cluster: &Cluster) -> (String, Option<i32>, u32) {
    let (leader, _) = cluster.roles().await.unwrap();
    (leader.name.clone(), leader.postmaster(), leader.timeline().await.unwrap())
}

/// Waits until exactly these addresses are voters.
async fn wait_voters(cluster: &Cluster, wanted: &[String]) -> Vec<Value> {
    let found = until(TIMEOUT, "exactly the wanted voters", async || {
        let members = store_members(cluster).await?;
        let mut votes: Vec<&str> = members
            .iter()
            .filter(|member| member["Role"] != "learner" && member["State"] == "reachable")
            .filter_map(|member| member["Member"].as_str())
            .collect();
        votes.sort_unstable();
        let mut wanted: Vec<&str> = wanted.iter().map(String::as_str).collect();
        wanted.sort_unstable();
        Ok((votes == wanted && members.len() == wanted.len()).then(|| members.clone()))
    });
    cluster.explain(found.await).unwrap()
}

async fn wait_said(cluster: &Cluster, node: &ClusterNode, before: usize, words: &str) {
    let what = format!("{} to say {words:?}", node.name);
    let said = until(TIMEOUT, &what, async || {
        Ok(node.log().get(before..).unwrap_or_default().contains(words).then_some(()))
    });
    cluster.explain(said.await).unwrap();
}

/// The identities of the members at an address. While a new member replaces the old one, there are
/// two.
fn identities(members: &[Value], address: &str) -> Vec<String> {
    let there = members.iter().filter(|member| member["Member"] == address);
    there.filter_map(|member| member["Identity"].as_str().map(str::to_owned)).collect()
}

#[allow(clippy::disallowed_methods, reason = "a disk that was replaced: the test plays the operator")]
fn put_away(node: &ClusterNode, name: &str) {
    std::fs::rename(node.dir.join("raft"), node.dir.join(name)).unwrap();
}

#[allow(clippy::disallowed_methods, reason = "a disk that comes back: the test plays the operator")]
fn put_back(node: &ClusterNode, name: &str) {
    std::fs::rename(node.dir.join(name), node.dir.join("raft")).unwrap();
}

async fn ctl(cluster: &Cluster, args: &[&str]) -> String {
    let ended = cluster.matriarchctl(args).await.unwrap();
    assert_eq!(ended.code, Some(0), "{args:?}: {ended:?}");
    ended.out
}

#[tokio::test]
async fn a_store_is_founded_and_its_members_change() {
    let spec = Spec::generated(3).own("it tests a first start, and its members change");
    let mut cluster = Cluster::in_slot(spec).await.unwrap();
    a_first_start_says_who_is_missing_and_a_stop_ends_the_wait(&cluster).await;
    a_member_is_added_and_another_removed_under_writes(&mut cluster).await;
    a_record_with_unknown_words_is_shown_and_stops_nothing(&cluster).await;
}

/// A fourth node waits until it is admitted. Then it becomes a learner, a voter and a replica.
/// Another member is removed, and refused with its old directory.
async fn a_member_is_added_and_another_removed_under_writes(cluster: &mut Cluster) {
    let workload = Workload::start(&cluster.servers(), Duration::from_millis(100)).await.unwrap();
    let before = epoch(cluster).await;
    let mut addresses: Vec<String> = (0..4).map(|index| store_address(index, cluster.net())).collect();

    let dir = cluster.dir().join("n4");
    let tree = Spec::generated(4).node(3, cluster.net(), &dir, &cluster.tools.postgres).await.unwrap();
    let exe = cluster.exe(HaProgram::Matriarch).await.unwrap();
    let fourth =
        ClusterNode::prepare(&tree, HaProgram::Matriarch, exe, dir, &RunAs::choose().unwrap()).unwrap();
    fourth.start().unwrap();
    wait_said(cluster, &fourth, 0, &format!("add it with matriarchctl store add {}", addresses[3])).await;
    assert_eq!(store_members(cluster).await.unwrap().len(), 3, "it let itself in");
    let told = ctl(cluster, &["store", "add", &addresses[3]]).await;
    assert!(told.contains("may join"), "{told}");
    wait_voters(cluster, &addresses).await;
    cluster.nodes.push(fourth);
    cluster.wait_healthy(TIMEOUT).await.unwrap();

    let (_, replicas) = cluster.roles().await.unwrap();
    let leaving = replicas.iter().find(|replica| replica.name != "n4" && replica.name != "n1").unwrap();
    let index = cluster.nodes.iter().position(|node| node.name == leaving.name).unwrap();
    let gone = addresses.remove(index);
    leaving.stop(TIMEOUT).await.unwrap();
    let told = ctl(cluster, &["store", "remove", &gone, "--force"]).await;
    assert!(told.contains("is no longer a member"), "{told}");
    wait_voters(cluster, &addresses).await;
    let from = leaving.log().len();
    leaving.start().unwrap();
    wait_said(cluster, leaving, from, "this member was removed from the embedded store").await;
    leaving.stop(TIMEOUT).await.unwrap();
    assert_eq!(store_members(cluster).await.unwrap().len(), 3);
    cluster.nodes.remove(index);
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(epoch(cluster).await, before);
    nothing_is_lost(cluster, workload).await.unwrap();
}

/// The leader of the store is removed while it runs. Another member becomes its leader, and the
/// leader of Postgres stays. The removed member rejoins with an empty directory.
#[tokio::test]
async fn the_leader_of_the_store_is_removed_while_it_runs() {
    let cluster = THREE.lend().await.unwrap();
    let mut leading = leading_member(&cluster).await.unwrap();
    while leading == 0 {
        // matriarchctl uses the configuration of the first node, so this one must not be removed.
        cluster.nodes[0].stop(TIMEOUT).await.unwrap();
        cluster.nodes[0].start().unwrap();
        cluster.wait_healthy(TIMEOUT).await.unwrap();
        leading = leading_member(&cluster).await.unwrap();
    }
    let (leader, _) = cluster.roles().await.unwrap();
    if cluster.nodes[leading].name == leader.name {
        let (_, replicas) = cluster.roles().await.unwrap();
        let body = json!({"leader": leader.name, "candidate": replicas[0].name});
        cluster.switch_over(leader, &body).await.unwrap();
        cluster.wait_healthy(TIMEOUT).await.unwrap();
    }
    let before = epoch(&cluster).await;
    let mut addresses: Vec<String> = (0..3).map(|index| store_address(index, cluster.net())).collect();
    let node = &cluster.nodes[leading];
    let gone = addresses.remove(leading);
    let from = node.log().len();
    ctl(&cluster, &["store", "remove", &gone, "--force"]).await;
    wait_said(&cluster, node, from, "this member was removed from the embedded store").await;
    let others = until(TIMEOUT, "the two others alone", async || {
        Ok((store_members(&cluster).await?.len() == 2).then_some(()))
    });
    cluster.explain(others.await).unwrap();
    assert_eq!(epoch(&cluster).await, before);

    // It learns of its removal only from the store, as a member that was cut off does.
    cluster.explain(node.wait_end(TIMEOUT).await).unwrap();
    crate::refused_members::assert_no_flood(&node.log()[from..]);
    put_away(node, "removed");
    ctl(&cluster, &["store", "add", &gone]).await;
    node.start().unwrap();
    addresses.push(gone);
    wait_voters(&cluster, &addresses).await;
    assert_eq!(epoch(&cluster).await, before);
}

/// If a member's disk is replaced, it becomes a new member with the same address. With the old disk
/// it is refused (F91).
#[tokio::test]
async fn a_member_that_lost_its_disk_is_a_new_one() {
    let cluster = THREE.lend().await.unwrap();
    let before = epoch(&cluster).await;
    let addresses: Vec<String> = (0..3).map(|index| store_address(index, cluster.net())).collect();
    let (_, replicas) = cluster.roles().await.unwrap();
    let node = replicas[0];
    let index = cluster.nodes.iter().position(|other| other.name == node.name).unwrap();
    let old = identities(&store_members(&cluster).await.unwrap(), &addresses[index]);

    node.stop(TIMEOUT).await.unwrap();
    put_away(node, "old-disk");
    node.start().unwrap();
    let new = until(TIMEOUT, "the new member instead of the old one", async || {
        let new = identities(&store_members(&cluster).await?, &addresses[index]);
        Ok((new.len() == 1 && new != old).then_some(new))
    });
    let new = cluster.explain(new.await).unwrap();
    wait_voters(&cluster, &addresses).await;
    cluster.wait_healthy(TIMEOUT).await.unwrap();

    node.stop(TIMEOUT).await.unwrap();
    put_away(node, "new-disk");
    put_back(node, "old-disk");
    let from = node.log().len();
    node.start().unwrap();
    wait_said(&cluster, node, from, "this member was removed from the embedded store").await;
    node.wait_end(TIMEOUT).await.unwrap();
    put_away(node, "old-disk");
    put_back(node, "new-disk");
    node.start().unwrap();
    let members = wait_voters(&cluster, &addresses).await;
    assert_eq!(identities(&members, &addresses[index]), new);
    assert_eq!(epoch(&cluster).await, before);
}

/// A removal that would leave the store without a quorum is refused with the reason (F94).
#[tokio::test]
async fn a_removal_below_quorum_is_refused() {
    let cluster = THREE.lend().await.unwrap();
    // A strict cluster would refuse the removal before the store is asked.
    cluster.patch_config(&json!({"synchronous_mode_strict": false})).await.unwrap();
    let before = epoch(&cluster).await;
    let (_, replicas) = cluster.roles().await.unwrap();
    let index = cluster.nodes.iter().position(|node| node.name == replicas[1].name).unwrap();
    replicas[0].stop(TIMEOUT).await.unwrap();
    let address = store_address(u8::try_from(index).unwrap(), cluster.net());
    // The store counts a stopped member as reachable for a moment.
    let silent = until(TIMEOUT, "one silent member", async || {
        let members = store_members(&cluster).await?;
        Ok((members.iter().filter(|member| member["State"] != "reachable").count() == 1).then_some(()))
    });
    cluster.explain(silent.await).unwrap();
    let ended = cluster.matriarchctl(&["store", "remove", &address, "--force"]).await.unwrap();
    assert_ne!(ended.code, Some(0), "{ended:?}");
    assert!(ended.err.contains("2 voters, of which 2 are needed and only 1 can be reached"), "{ended:?}");
    // The other voter may also fail after `member remove` has checked it.
    let (leader, request) =
        (cluster.leader().await.unwrap(), json!({"kind": "member_removal", "member": replicas[1].name}));
    let begun = leader.send("POST", "/operation", &request).await.unwrap();
    assert_eq!(begun.status, 202, "{begun:?}");
    let stays = until(TIMEOUT, "a member that confirms commits again", async || {
        let result = leader.get("/operation").await?.json().to_string();
        anyhow::ensure!(result.contains("stays a member: the store refused it"), "{result}");
        Ok(leader.cell("show synchronous_standby_names").await?.contains(&replicas[1].name).then_some(()))
    });
    cluster.explain(stays.await).unwrap();
    assert_eq!(store_members(&cluster).await.unwrap().len(), 3);
    replicas[0].start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(epoch(&cluster).await, before);
}
