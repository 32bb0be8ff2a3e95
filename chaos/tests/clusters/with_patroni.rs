//! Patroni 4.1.5 and matriarch in one cluster, with the same scope and the same configuration.
//! n1 and Node-2.x start with Patroni, and n3 joins with matriarch.

use std::time::Duration;

use anyhow::Context;
use matriarch_chaos::workload::verified::{self, CommitSafety, under_writes};
use matriarch_chaos::{Cluster, ClusterNode, HaProgram, Spec, StandingCluster, Workload, until};
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::fencer::wait_armed;
use crate::pause::wait_pause;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The second node's name, and the slot name that Patroni derives from it.
const SECOND: (&str, &str) = ("Node-2.x", "node_2_x");

static CLUSTER: StandingCluster = StandingCluster::made_by(|| Box::pin(found()));

/// Each step begins with the leader that the one before has left.
#[tokio::test]
async fn patroni_and_matriarch_run_one_cluster() {
    let mut cluster = CLUSTER.lend().await.unwrap();
    a_matriarch_node_is_a_replica_among_patronis(&cluster).await;
    a_replicas_daemon_is_swapped(cluster.alone()).await;
    leadership_goes_to_matriarch_and_back_without_loss(&cluster).await;
    the_leaders_daemon_is_swapped_within_the_ttl(cluster.alone()).await;
    a_patroni_leader_dies_and_matriarch_takes_over(&cluster).await;
    a_matriarch_leader_dies_and_patroni_takes_over(&cluster).await;
    a_patroni_leader_dies_and_matriarch_lets_the_other_patroni_lead(&cluster).await;
}

async fn found() -> anyhow::Result<Cluster> {
    let spec = Spec {
        nodes: vec![HaProgram::Patroni, HaProgram::Patroni, HaProgram::Matriarch],
        ..Spec::like_patroni(3).run_by(HaProgram::Patroni)
    };
    let mut cluster = Cluster::for_tests(spec).await?;
    SECOND.0.clone_into(&mut cluster.nodes[1].name);
    cluster.nodes[1].edit(&json!({"name": SECOND.0}))?;
    cluster.nodes[0].start()?;
    cluster.wait_leader(&[], TIMEOUT).await?;
    cluster.nodes[1].start()?;
    let pair = until(TIMEOUT, "a leader and a replica", async || {
        let members = cluster.nodes[0].get("/cluster").await?.json()["members"].clone();
        let states = members
            .as_array()
            .into_iter()
            .flatten()
            .map(|member| member["state"].as_str().unwrap_or_default());
        let well = states.filter(|state| ["running", "streaming"].contains(state)).count();
        Ok((well == 2 && cluster.leader().await.is_some()).then_some(()))
    });
    cluster.explain(pair.await)?;
    cluster.nodes[2].start()?;
    cluster.wait_healthy(TIMEOUT).await?;
    Ok(cluster)
}

/// Checks the rows, and that the old key `optime/leader` was not written. It is needed only for
/// members that cannot read `status` (P011).
pub async fn nothing_is_lost(cluster: &Cluster, workload: Workload) -> anyhow::Result<()> {
    verified::nothing_is_lost(cluster, workload).await?;
    anyhow::ensure!(
        cluster.store.keys(&cluster.key("optime")).await?.is_empty(),
        "optime/leader was written"
    );
    Ok(())
}

/// Waits until each standby streams from the leader with its own name and the right slot (P261).
async fn stream_through_their_slots(cluster: &Cluster) -> anyhow::Result<()> {
    let (leader, replicas) = cluster.roles().await?;
    let sql = "select application_name, slot_name from pg_stat_replication join pg_replication_slots on pid = active_pid \
               where state = 'streaming' order by application_name collate \"C\"";
    let slot = |name: &str| if name == SECOND.0 { SECOND.1.to_owned() } else { name.to_owned() };
    let mut wanted: Vec<[String; 2]> =
        replicas.iter().map(|node| [node.name.clone(), slot(&node.name)]).collect();
    wanted.sort();
    let streaming = until(TIMEOUT, "every replica in its slot", async || {
        Ok((leader.sql(sql).await? == wanted).then_some(()))
    });
    cluster.explain(streaming.await)
}

/// The matriarch node follows the Patroni leader through its slot (P046). Patroni's tools list it
/// as a replica, and it is recognised as a current member (P011).
async fn a_matriarch_node_is_a_replica_among_patronis(cluster: &Cluster) {
    stream_through_their_slots(cluster).await.unwrap();
    let upgrade = cluster.matriarchctl(&["upgrade", "--to", "18", "--force"]).await.unwrap();
    assert!(upgrade.code == Some(1) && upgrade.err.contains("upgrade it first"), "{upgrade:?}");
    let list = cluster.patronictl(&["list", "-f", "json"]).await.unwrap();
    let list: Vec<Value> = serde_json::from_str(&list.out).unwrap();
    let told: Vec<_> = list.iter().map(|it| (&it["Member"], &it["Role"], &it["State"], &it["TL"])).collect();
    let timeline = &list[0]["TL"];
    let member = |name: &str, role: &str, state: &str| (json!(name), json!(role), json!(state));
    let wanted = [
        member(SECOND.0, "Replica", "streaming"),
        member("n1", "Leader", "running"),
        member("n3", "Replica", "streaming"),
    ];
    for (told, wanted) in told.iter().zip(&wanted) {
        assert_eq!(*told, (&wanted.0, &wanted.1, &wanted.2, timeline));
    }
    assert_eq!(told.len(), 3);
    for node in &cluster.nodes {
        let members = node.get("/cluster").await.unwrap().json()["members"].clone();
        assert_eq!(members.as_array().map(Vec::len), Some(3), "{} says {members}", node.name);
    }
    let answers = until(TIMEOUT, "a replica that answers as one", async || {
        let codes = [cluster.nodes[2].code("/replica").await, cluster.nodes[2].code("/primary").await];
        Ok((codes == [200, 503]).then_some(()))
    });
    cluster.explain(answers.await).unwrap();
    assert!(cluster.store.keys(&cluster.key("optime")).await.unwrap().is_empty());
}

/// A switchover by patronictl makes matriarch the leader. Patroni replicas stream from it through
/// their slots. A switchover by REST returns the lead. No row is lost and no rewind is needed
/// (P047).
async fn leadership_goes_to_matriarch_and_back_without_loss(cluster: &Cluster) {
    let workload = under_writes(cluster, CommitSafety::Return).await.unwrap();
    let before: Vec<usize> = cluster.nodes.iter().map(rewinds).collect();
    let said = cluster.patronictl(&["switchover", "--candidate", "n3", "--force"]).await.unwrap();
    assert!(said.out.contains("Successfully switched over to \"n3\""), "{said:?}\n{}", cluster.report());
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, "n3");
    stream_through_their_slots(cluster).await.unwrap();
    workload.wait_acks_after(Moment::now(), TIMEOUT).await.unwrap();

    let body = json!({"leader": "n3", "candidate": "n1"});
    let answer = cluster.nodes[2].send("POST", "/switchover", &body).await.unwrap();
    assert_eq!(answer.body, "Successfully switched over to \"n1\"", "{}", cluster.report());
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, "n1");
    stream_through_their_slots(cluster).await.unwrap();
    nothing_is_lost(cluster, workload).await.unwrap();
    let after: Vec<usize> = cluster.nodes.iter().map(rewinds).collect();
    assert_eq!(before, after);
}

/// How often a node has run pg_rewind.
fn rewinds(node: &ClusterNode) -> usize {
    node.log().matches("running pg_rewind").count()
}

/// Freezes the walsender for a replica, so that it receives no more WAL from this leader.
async fn cut_off(leader: &ClusterNode, replica: &ClusterNode) -> anyhow::Result<()> {
    let sql = format!("select pid from pg_stat_replication where application_name = '{}'", replica.name);
    matriarch_chaos::cluster::process::signal(leader.cell(&sql).await?.parse()?, Signal::STOP);
    Ok(())
}

/// Writes more WAL than `maximum_lag_on_failover`, and waits until the store has the new position.
/// A replica without this WAL cannot become leader then.
async fn fall_behind(cluster: &Cluster, leader: &ClusterNode) -> anyhow::Result<()> {
    leader.sql("create table much as select repeat('x', 100) from generate_series(1, 30000)").await?;
    let written: u64 = leader.cell("select (pg_current_wal_lsn() - '0/0')::bigint").await?.parse()?;
    leader.sql("drop table much").await?;
    let known = until(TIMEOUT, "the leader's position in the store", async || {
        let status = cluster.store.get(&cluster.key("status")).await?.context("no status")?;
        let status: Value = serde_json::from_str(&status.value)?;
        Ok(status["optime"].as_u64().is_some_and(|at| at >= written).then_some(()))
    });
    cluster.explain(known.await)
}

/// The leader dies with a row that no other node has. Only `ahead` has all acknowledged rows, so it
/// must lead. The old leader rejoins and loses its extra row.
async fn the_one_ahead_takes_over(
    cluster: &Cluster,
    leader: usize,
    ahead: usize,
    expire: bool,
) -> anyhow::Result<()> {
    let workload = under_writes(cluster, CommitSafety::Wait).await?;
    let (old, next) = (&cluster.nodes[leader], &cluster.nodes[ahead]);
    anyhow::ensure!(cluster.roles().await?.0.name == old.name, "{} does not lead", old.name);
    let behind = cluster.nodes.iter().find(|node| node.name != old.name && node.name != next.name);
    old.sql("drop table if exists extra; create table extra (id int)").await?;
    cut_off(old, behind.context("three nodes")?).await?;
    fall_behind(cluster, old).await?;
    workload.wait_acks_after(Moment::now(), TIMEOUT).await?;
    cut_off(old, next).await?;
    old.sql("set synchronous_commit = local; insert into extra values (1)").await?;
    let (before, rewound) = (cluster.store.revision().await?, rewinds(old));
    old.kill();
    if !expire {
        // Delete the keys instead of waiting for the lease to expire.
        cluster.store.delete(&cluster.key("leader")).await?;
        cluster.store.delete(&cluster.key(&format!("members/{}", old.name))).await?;
    }
    let now = cluster.wait_leader(&[&old.name], TIMEOUT).await?;
    anyhow::ensure!(now.name == next.name, "{} leads\n{}", now.name, cluster.report());
    old.start()?;
    cluster.wait_streaming(old, next, TIMEOUT).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    let gone = until(TIMEOUT, "the removal of the row that no other member had", async || {
        Ok((old.sql("select * from extra").await?.is_empty()).then_some(()))
    });
    cluster.explain(gone.await)?;
    anyhow::ensure!(rewinds(old) > rewound, "it came back without a rewind\n{}", cluster.report());
    // The new leader must publish a pending checkpoint until it is done, because pg_rewind has to
    // wait for it (P013).
    let values = cluster.store.values_since(&cluster.key(&format!("members/{}", next.name)), before).await?;
    let due = |value: &str| value.contains("\"checkpoint_after_promote\":false");
    let due: Vec<bool> = values.iter().flatten().map(|key| due(&key.value)).collect();
    anyhow::ensure!(due.contains(&true) && due.last() == Some(&false), "{values:?}");
    stream_through_their_slots(cluster).await?;
    nothing_is_lost(cluster, workload).await
}

/// The Patroni leader dies. The other Patroni node sees that matriarch has more WAL and lets it
/// lead (P207). The old leader waits for the checkpoint of the new one before it rewinds (P013,
/// P236).
async fn a_patroni_leader_dies_and_matriarch_takes_over(cluster: &Cluster) {
    the_one_ahead_takes_over(cluster, 0, 2, true).await.unwrap();
}

/// The Patroni leader dies. matriarch sees that the other Patroni node has more WAL and lets it
/// lead.
async fn a_patroni_leader_dies_and_matriarch_lets_the_other_patroni_lead(cluster: &Cluster) {
    the_one_ahead_takes_over(cluster, 0, 1, false).await.unwrap();
}

/// The matriarch leader dies. The Patroni node with the most WAL leads, and the matriarch node
/// rejoins with pg_rewind.
async fn a_matriarch_leader_dies_and_patroni_takes_over(cluster: &Cluster) {
    the_one_ahead_takes_over(cluster, 2, 0, false).await.unwrap();
}

/// Replaces a node's program while its Postgres keeps running, and waits until the cluster is
/// healthy.
pub async fn become_program(cluster: &mut Cluster, node: usize, program: HaProgram) -> anyhow::Result<()> {
    let exe = cluster.exe(program).await?;
    cluster.nodes[node].become_program(program, exe);
    cluster.nodes[node].start()?;
    let serves = until(TIMEOUT, "the new program with a running Postgres", async || {
        let status = cluster.nodes[node].get("/patroni").await?.json();
        let ours = status.pointer("/patroni/matriarch").is_some();
        Ok((status["state"] == "running" && ours == (program == HaProgram::Matriarch)).then_some(()))
    });
    cluster.explain(serves.await)?;
    cluster.wait_healthy(TIMEOUT).await.map(drop)
}

/// Replaces the daemon of the leader (0) or a replica (1) by the other program and back, within the
/// `ttl`. The postmaster stays the same. From a matriarch leader to Patroni a pause
/// is needed, because its fencer would kill Postgres.
async fn swap(cluster: &mut Cluster, node: usize) -> anyhow::Result<()> {
    let workload = under_writes(cluster, CommitSafety::Return).await?;
    let postmaster = cluster.nodes[node].postmaster();
    anyhow::ensure!(postmaster.is_some());
    let swapped = Moment::now();
    for program in [HaProgram::Matriarch, HaProgram::Patroni] {
        let paused = node == 0 && program == HaProgram::Patroni;
        let revision = cluster.store.get(&cluster.key("leader")).await?.map(|key| key.created);
        if paused {
            cluster.patronictl(&["pause"]).await?;
            wait_pause(cluster, true).await?;
            wait_armed(cluster, &cluster.nodes[node], false).await;
            cluster.nodes[node].stop(TIMEOUT).await?;
        } else {
            cluster.nodes[node].kill_coordinator();
        }
        become_program(cluster, node, program).await?;
        if paused {
            cluster.patronictl(&["resume"]).await?;
            wait_pause(cluster, false).await?;
            cluster.wait_healthy(TIMEOUT).await?;
        }
        let now = cluster.nodes[node].postmaster();
        anyhow::ensure!(
            now == postmaster,
            "{program}: postmaster {now:?} instead of {postmaster:?}\n{}",
            cluster.report()
        );
        let leader = &cluster.roles().await?.0.name;
        anyhow::ensure!(leader == "n1", "{leader} leads\n{}", cluster.report());
        let now = cluster.store.get(&cluster.key("leader")).await?.map(|key| key.created);
        anyhow::ensure!(now == revision || paused, "the leader key was taken anew");
    }
    let outage = workload.outage_since(swapped);
    anyhow::ensure!(outage < cluster.ttl(), "no write for {outage:?}\n{}", cluster.report());
    nothing_is_lost(cluster, workload).await
}

/// On the leader, after SIGKILL and within the `ttl` (P162, P006).
async fn the_leaders_daemon_is_swapped_within_the_ttl(cluster: &mut Cluster) {
    swap(cluster, 0).await.unwrap();
}

/// On a replica, after SIGKILL (P162).
async fn a_replicas_daemon_is_swapped(cluster: &mut Cluster) {
    swap(cluster, 1).await.unwrap();
}

/// A Patroni cluster without a failover has no `history` key. matriarch takes over its only node
/// and is restarted. It must not conclude that the store has lost data.
#[tokio::test]
async fn a_member_taken_over_on_the_first_timeline_leads_on_after_a_restart() {
    let mut cluster =
        Cluster::healthy(Spec::like_patroni(1).run_by(HaProgram::Patroni).own("it begins with Patroni"))
            .await
            .unwrap();
    let postmaster = cluster.nodes[0].postmaster();
    cluster.nodes[0].kill_coordinator();
    become_program(&mut cluster, 0, HaProgram::Matriarch).await.unwrap();
    let key = cluster.store.get(&cluster.key("leader")).await.unwrap().unwrap().created;
    for _ in 0..2 {
        cluster.nodes[0].kill_coordinator();
        cluster.nodes[0].start().unwrap();
        cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();
        // The daemon has now saved what it read from the store.
        cluster.wait_log(&cluster.nodes[0], "no action. I am (n1), the leader", TIMEOUT).await.unwrap();
    }
    assert_eq!(cluster.nodes[0].postmaster(), postmaster, "{}", cluster.report());
    assert_eq!(cluster.store.get(&cluster.key("leader")).await.unwrap().unwrap().created, key);
}
