//! A leader whose host is alive, but whose Postgres has crashed, cannot commit or does not end.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use matriarch_chaos::cluster::hosts::netns;
use matriarch_chaos::cluster::shared_memory::saved_deadline;
use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::cluster::{disk, packages, passwords, process};
use matriarch_chaos::fault::{
    self, Fault, FaultRepair, FaultTarget, FaultedCluster, InjectedFault, Partition, ScheduledFault,
};
use matriarch_chaos::workload::verified::{CommitSafety, nothing_is_lost, under_writes};
use matriarch_chaos::{BorrowedCluster, Cluster, ClusterNode, Spec, StandingCluster, until};
use matriarch_core::{Obstacle, Reason};
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::common::sentences::{
    ANY_NUMBER, FENCER_KILLED, any_member, has_sentence, name_of, rewind_lines, wait_sentence,
};
use crate::fencer::lend_pair;
use crate::requirements::require;
use crate::ttl_change::change_ttl;
use crate::{IN_NAMESPACES, LIKE_PATRONI, ON_ETCD, THREE};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Borrows a cluster with these settings. In a synchronous mode, waits until a standby may lead.
async fn lend(kind: &'static StandingCluster, mode: &str, mut settings: Value) -> BorrowedCluster {
    settings["synchronous_mode"] = json!(mode);
    let cluster = kind.lend_with(&settings).await.unwrap();
    wait_for_candidate(&cluster, mode).await;
    cluster
}

async fn wait_for_candidate(cluster: &Cluster, mode: &str) {
    let ready = until(TIMEOUT, "a standby in the sync record", async || {
        let record = cluster.store.get(&cluster.key("sync")).await?;
        let states =
            cluster.roles().await?.0.sql("select sync_state from pg_stat_replication").await?.concat();
        let has_standby = record.is_some_and(|it| it.value.contains("\"sync_standby\":\"n"));
        let is_ready = match mode {
            "off" => states.iter().all(|state| state == "async"),
            "on" => has_standby && states.iter().any(|state| state == "sync"),
            _ => has_standby,
        };
        Ok(is_ready.then_some(()))
    });
    cluster.explain(ready.await).unwrap();
}

/// Returns a function that reads what the node logs from now on.
fn new_log(node: &ClusterNode) -> impl Fn() -> String {
    let old = node.log().len();
    move || node.log().split_off(old)
}

async fn in_namespaces() -> &'static StandingCluster {
    require("namespaces", netns::works().await);
    &IN_NAMESPACES
}

async fn hit_leader(faulted: &FaultedCluster, fault: Fault) -> FaultRepair {
    hit(faulted, FaultTarget::Leader, fault).await
}

async fn hit(faulted: &FaultedCluster, on: FaultTarget, fault: Fault) -> FaultRepair {
    let scheduled = ScheduledFault { at_ms: 0, for_ms: 0, on, fault };
    match fault::inject(faulted, &scheduled).await.unwrap() {
        InjectedFault::Hit { undo, .. } => undo,
        InjectedFault::Missed(why) => panic!("{why}"),
    }
}

/// Writes more than a segment of WAL that no standby gets.
async fn write_unsent_wal(faulted: &FaultedCluster, leader: &ClusterNode) -> FaultRepair {
    let cut = hit_leader(faulted, Fault::Partition(Partition::ReplicationOnly)).await;
    let rows = "create table unsent as select repeat('x', 1000) from generate_series(1, 20000)";
    leader.sql(&format!("set synchronous_commit = local; {rows}")).await.unwrap();
    cut
}

#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn a_standby_leads_with_the_last_wal_of_a_crashed_leader() {
    let cluster = &lend(in_namespaces().await, "off", json!({"primary_start_timeout": 0, "ttl": 10})).await;
    let faulted = cluster.faulted();
    let (leader, standbys) = cluster.roles().await.unwrap();
    let cut = write_unsent_wal(faulted, leader).await;
    // New WAL receivers hang while they connect.
    let receiver = "pg_stat_activity where backend_type = 'walreceiver'";
    for standby in &standbys {
        let pids = standby.sql(&format!("select pid from {receiver}")).await.unwrap();
        pids.iter().flatten().for_each(|pid| process::signal(pid.parse().unwrap(), Signal::TERM));
    }
    let connects = format!("select count(*) > (select count(*) from pg_stat_wal_receiver) from {receiver}");
    for standby in &standbys {
        let hangs = async || Ok((standby.cell(&connects).await? == "t").then_some(()));
        until(TIMEOUT, "a WAL receiver that connects", hangs).await.unwrap();
    }
    leader.kill_postmaster();
    let next = cluster.explain(cluster.wait_leader(&[&leader.name], TIMEOUT).await).unwrap();
    assert_eq!(next.cell("select count(*) from unsent").await.unwrap(), "20000", "{}", cluster.report());
    fault::undo(faulted, cut).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(rewind_lines(&leader.log()), 0, "{}", leader.log());
}

#[tokio::test]
async fn a_damaged_last_wal_is_not_used() {
    fails_over_without_last_wal(|segment| segment.write_all_at(&[0x55; 64], 50_000)).await;
}

#[tokio::test]
async fn a_last_wal_that_is_cut_off_is_not_used() {
    fails_over_without_last_wal(|segment| segment.set_len(50_000)).await;
}

#[tokio::test]
async fn a_last_wal_of_another_timeline_is_not_used() {
    // `xlp_tli` is at byte 4 of each page.
    let relabel = |segment: File| {
        (0..2048).try_for_each(|page| segment.write_all_at(&7000_u32.to_ne_bytes(), page * 8192 + 4))
    };
    fails_over_without_last_wal(relabel).await;
}

/// Changes a segment that no standby has, and kills the postmaster.
async fn fails_over_without_last_wal(change: fn(File) -> std::io::Result<()>) {
    let settings = json!({"primary_start_timeout": 0, "synchronous_mode_strict": true});
    let cluster =
        &lend(&THREE, "quorum", settings).await.without_clients("the test decides which WAL there is");
    let leader = cluster.roles().await.unwrap().0;
    leader.sql("create table confirmed as select 1").await.unwrap();
    // Stop the WAL senders, so that the port stays open.
    suspend(leader, "walsender").await;
    let session = SqlSession::open(leader.postgres, TIMEOUT).await.unwrap();
    let run = async |sql: &str| session.rows(sql, TIMEOUT).await.unwrap().concat();
    run("set synchronous_commit = local; create table unsent (text text); select pg_switch_wal()").await;
    run("insert into unsent select repeat('x', 1000) from generate_series(1, 100)").await;
    let segment = run("select pg_walfile_name(pg_switch_wal() - 1)").await.concat();
    // The leader's own recovery begins after this segment.
    run("checkpoint").await;
    let file = std::fs::OpenOptions::new().write(true).open(leader.data().join("pg_wal").join(segment));
    file.and_then(change).unwrap();
    leader.kill_postmaster();
    let next = cluster.explain(cluster.wait_leader(&[&leader.name], TIMEOUT).await).unwrap();
    assert!(leader.log().contains("its last WAL is not used (it is damaged"), "{}", leader.log());
    assert_eq!(next.cell("select count(*) from confirmed").await.unwrap(), "1");
    // An armed fencer would kill the recovery or the rewind at the old deadline.
    let is_disarmed = async || Ok((!saved_deadline(&leader.data()).exists()).then_some(()));
    cluster.explain(until(TIMEOUT, "a disarmed fencer", is_disarmed).await).unwrap();
    assert!(!leader.log().contains(FENCER_KILLED), "{}", leader.log());
}

/// Stops the server processes of this type with a signal.
pub async fn suspend(node: &ClusterNode, backend_type: &str) {
    let pids = format!("select pid from pg_stat_activity where backend_type = '{backend_type}'");
    let pids = node.sql(&pids).await.unwrap();
    pids.iter().flatten().for_each(|pid| process::signal(pid.parse().unwrap(), Signal::STOP));
}

/// Switches over to a standby whose checkpointer is suspended, so its control file keeps the old timeline.
async fn switch_over_without_checkpoint<'a>(cluster: &'a Cluster, old: &ClusterNode) -> &'a ClusterNode {
    let next = cluster.others(old)[0];
    suspend(next, "checkpointer").await;
    cluster.switch_over(old, &json!({"leader": old.name, "candidate": next.name})).await.unwrap();
    let streaming = "select count(*) from pg_stat_replication where replay_lsn = pg_current_wal_flush_lsn()";
    let both_stream = async || Ok((next.cell(streaming).await? == "2").then_some(()));
    cluster.explain(until(TIMEOUT, "both standbys", both_stream).await).unwrap();
    let recorded: u32 =
        next.cell("select timeline_id from pg_control_checkpoint()").await.unwrap().parse().unwrap();
    assert!(recorded < next.timeline().await.unwrap());
    next
}

/// On a busy server, the first checkpoint after a promotion takes minutes.
#[tokio::test]
async fn the_last_wal_is_sent_before_the_first_checkpoint_of_a_new_leader() {
    let cluster = &lend(&LIKE_PATRONI, "off", json!({"primary_start_timeout": 0}))
        .await
        .without_clients("the test decides which WAL there is");
    let leader = switch_over_without_checkpoint(cluster, cluster.roles().await.unwrap().0).await;
    suspend(leader, "walsender").await;
    leader.sql("create table unsent as select generate_series(1, 1000)").await.unwrap();
    leader.kill_postmaster();
    let next = cluster.explain(cluster.wait_leader(&[&leader.name], TIMEOUT).await).unwrap();
    assert_eq!(next.cell("select count(*) from unsent").await.unwrap(), "1000", "{}", cluster.report());
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(rewind_lines(&leader.log()), 0, "{}", leader.log());
}

/// Confirms 1,000 rows in the table `t`. Returns a function that damages their WAL on a server.
async fn write_rows_to_damage(leader: &ClusterNode) -> impl Fn(&ClusterNode) + use<> {
    leader.sql("drop table if exists t; create table t (id int); checkpoint").await.unwrap();
    let place = "select * from pg_walfile_name_offset(pg_current_wal_insert_lsn())";
    let place = leader.sql(place).await.unwrap();
    leader.sql("insert into t select generate_series(1, 1000)").await.unwrap();
    move |node| {
        let file = File::options().write(true).open(node.data().join("pg_wal").join(&place[0][0])).unwrap();
        file.write_all_at(&[0x55; 64], place[0][1].parse::<u64>().unwrap() + 1000).unwrap();
    }
}

/// Both standbys have received the same position, but the promotion of one would end at the damage.
#[tokio::test]
async fn a_standby_with_damaged_wal_votes_but_does_not_lead() {
    let cluster = &THREE.lend().await.unwrap().without_clients("the test decides which WAL there is");
    let (leader, standbys) = cluster.roles().await.unwrap();
    let (damaged, intact) = (standbys[0], standbys[1]);
    damaged.edit(&json!({"tags": {"failover_priority": 2}})).unwrap();
    damaged.signal(Signal::HUP);
    let is_ready = async || {
        let listed = leader.get("/cluster").await?.body;
        Ok((listed.contains("failover_priority") && listed.matches("quorum_standby").count() == 2)
            .then_some(()))
    };
    cluster.explain(until(TIMEOUT, "the tag and the quorum", is_ready).await).unwrap();
    suspend(damaged, "startup").await;
    let damage = write_rows_to_damage(leader).await;
    let flushed = "select count(*) from pg_stat_replication where flush_lsn = pg_current_wal_flush_lsn()";
    cluster.wait_answer(leader, flushed, "2", TIMEOUT).await.unwrap();
    damage(damaged);
    leader.kill();
    let next = cluster.explain(cluster.wait_leader(&[&leader.name], TIMEOUT).await).unwrap();
    assert_eq!(next.cell("select count(*) from t").await.unwrap(), "1000", "{}", cluster.report());
    assert_eq!(next.name, intact.name);
    // It may lead again with a new copy.
    let copy = async || damaged.reinitialize(&json!({})).await.map(Some);
    cluster.explain(until(TIMEOUT, "a new copy", copy).await).unwrap();
    cluster.wait_answer(damaged, "select count(*) from t", "1000", TIMEOUT).await.unwrap();
    let is_cured = async || Ok((!damaged.get("/patroni").await?.body.contains("wal_damaged")).then_some(()));
    cluster.explain(until(TIMEOUT, "the end of the damage", is_cured).await).unwrap();
}

/// Adds empty segments, as a checkpoint does, until one is listed first
/// (chaos/findings/pg_waldump-preallocated-segment.sh). Returns their paths.
fn preallocate_segments(node: &ClusterNode) -> Vec<PathBuf> {
    let (wal, mut added) = (node.data().join("pg_wal"), Vec::new());
    for name in (0..256).map(|number| format!("0000000100000001{number:08X}")) {
        File::create(wal.join(&name)).unwrap().set_len(16 << 20).unwrap();
        added.push(wal.join(&name));
        let mut names = wal.read_dir().unwrap().map(|entry| entry.unwrap().file_name());
        if names.find(|name| name.len() == 24).is_some_and(|first| first == *name) {
            break;
        }
    }
    added
}

/// Postgres would wait for the standbys for `wal_sender_timeout`.
#[tokio::test]
async fn a_leader_that_stops_does_not_wait_for_a_stalled_stream() {
    let patient = json!({"postgresql": {"pg_ctl_timeout": 600, "parameters": {"wal_sender_timeout": 0}}});
    let cluster = &lend_pair().await.without_clients("the test decides which WAL there is");
    cluster.patch_config(&patient).await.unwrap();
    let (leader, standbys) = cluster.roles().await.unwrap();
    cluster.wait_answer(leader, "show wal_sender_timeout", "0", TIMEOUT).await.unwrap();
    suspend(standbys[0], "walreceiver").await;
    leader.sql("create table unsent as select generate_series(1, 1000)").await.unwrap();
    leader.signal(Signal::TERM);
    let next = cluster.explain(cluster.wait_leader(&[&leader.name], TIMEOUT).await).unwrap();
    assert_eq!(cluster.explain(next.cell("select count(*) from unsent").await).unwrap(), "1000");
    leader.wait_end(TIMEOUT).await.unwrap();
}

/// Replication is asynchronous, and the paused standby has no stream when the leader stops.
#[tokio::test]
async fn a_leader_that_stops_sends_the_wal_that_no_standby_has() {
    let cluster = &lend_pair().await.without_clients("the test decides which WAL there is");
    change_ttl(cluster, 30).await.unwrap();
    for is_clean in [true, false] {
        let (leader, standbys) = cluster.roles().await.unwrap();
        let role = leader.cell("select usename from pg_stat_replication").await.unwrap();
        leader.sql(&format!("alter role {role} nologin")).await.unwrap();
        let senders = "select count(pg_terminate_backend(pid)) from pg_stat_replication";
        cluster.wait_answer(leader, senders, "0", TIMEOUT).await.unwrap();
        leader.sql("create table unsent as select generate_series(1, 1000)").await.unwrap();
        let (preallocated, log) = (preallocate_segments(leader), new_log(leader));
        standbys[0].sql("select pg_wal_replay_pause()").await.unwrap();
        if is_clean {
            leader.signal(Signal::TERM);
        } else {
            // Postgres crashes in its checkpoint, and the standby answers late, as on an overloaded host.
            suspend(leader, "checkpointer").await;
            leader.signal(Signal::TERM);
            let stops = async || Ok(has_sentence(&log(), &Reason::Stopping).then_some(()));
            cluster.explain(until(TIMEOUT, "the beginning of the stop", stops).await).unwrap();
            standbys[0].signal(Signal::STOP);
            leader.kill_postmaster();
            tokio::time::sleep(Duration::from_secs(4)).await;
            standbys[0].signal(Signal::CONT);
        }
        let next = cluster.explain(cluster.wait_leader(&[&leader.name], TIMEOUT).await).unwrap();
        assert_eq!(cluster.explain(next.cell("select count(*) from unsent").await).unwrap(), "1000");
        next.sql(&format!("alter role {role} login; drop table unsent")).await.unwrap();
        leader.wait_end(TIMEOUT).await.unwrap();
        preallocated.iter().try_for_each(std::fs::remove_file).unwrap();
        leader.start().unwrap();
        cluster.wait_healthy(TIMEOUT).await.unwrap();
    }
}

#[tokio::test]
async fn a_crashed_leader_with_wal_that_is_of_no_use_becomes_a_standby() {
    let cluster = Cluster::healthy(Spec::generated(3).own("it has no earlier promotions")).await.unwrap();
    a_leader_that_no_standby_followed_rejoins_without_an_operator(&cluster).await;
    a_leader_does_not_restart_on_damaged_wal(&cluster).await;
}

/// Its timeline is in no history of the cluster, like that of a server that was promoted by hand.
async fn a_leader_that_no_standby_followed_rejoins_without_an_operator(cluster: &Cluster) {
    let workload = under_writes(cluster, CommitSafety::Wait).await.unwrap();
    let (old, standbys) = cluster.roles().await.unwrap();
    let next = standbys[0];
    let file = std::fs::read(next.file()).unwrap();
    let rules = ["local all all trust", "host replication all all reject", "host all all all scram-sha-256"];
    next.edit(&json!({"postgresql": {"pg_hba": rules}})).unwrap();
    next.signal(Signal::HUP);
    let rejects = "select count(*) from pg_hba_file_rules where auth_method = 'reject'";
    cluster.wait_answer(next, rejects, "1", TIMEOUT).await.unwrap();
    cluster.switch_over(old, &json!({"leader": old.name, "candidate": next.name})).await.unwrap();
    cluster.wait_answer(next, "select pg_is_in_recovery()", "f", TIMEOUT).await.unwrap();
    next.kill();
    std::fs::write(next.file(), file).unwrap();
    cluster.explain(cluster.wait_leader(&[&next.name], TIMEOUT).await).unwrap();
    next.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert!(rewind_lines(&next.log()) > 0, "{}", next.log());
    cluster.explain(nothing_is_lost(cluster, workload).await).unwrap();
}

/// Crash recovery would end at the damage, without the confirmed commits after it.
async fn a_leader_does_not_restart_on_damaged_wal(cluster: &Cluster) {
    for (segments_after_damage, is_promoted) in [(0, false), (3, false), (1, true)] {
        let mut leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
        let damage = write_rows_to_damage(leader).await;
        for _ in 0..segments_after_damage {
            leader.sql("insert into t values (null); select pg_switch_wal()").await.unwrap();
        }
        if is_promoted {
            leader = switch_over_without_checkpoint(cluster, leader).await;
        }
        let standbys = cluster.others(leader);
        // Without a candidate, the leader prefers a restart however long it takes.
        let set_nofailover = async |value: bool| {
            for standby in standbys.iter().filter(|_| segments_after_damage > 0) {
                standby.edit(&json!({"tags": {"nofailover": value}})).unwrap();
                standby.signal(Signal::HUP);
                let is_set = async || {
                    Ok((standby.get("/patroni").await?.body.contains("nofailover") == value).then_some(()))
                };
                cluster.explain(until(TIMEOUT, "the tag", is_set).await).unwrap();
            }
        };
        set_nofailover(true).await;
        let log = new_log(leader);
        damage(leader);
        leader.kill_postmaster();
        let says_so = async || Ok(log().contains("damaged").then_some(()));
        cluster.explain(until(TIMEOUT, "a message about the damage", says_so).await).unwrap();
        set_nofailover(false).await;
        let next = cluster.explain(cluster.wait_leader(&[&leader.name], TIMEOUT).await).unwrap();
        assert_eq!(next.cell("select count(id) from t").await.unwrap(), "1000", "{}", cluster.report());
    }
}

/// Another member must take writes while the fault lasts, and no confirmed row may be lost.
async fn is_replaced(faulted: &FaultedCluster, fault: Fault, why: &str) {
    let cluster = &faulted.cluster;
    let workload = under_writes(cluster, CommitSafety::Wait).await.unwrap();
    let (leader, began) = (cluster.roles().await.unwrap().0, Moment::now());
    let log = new_log(leader);
    let repair = hit_leader(faulted, fault).await;
    let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await;
    println!("another member led after {:?}", Moment::now().since(began));
    fault::undo(faulted, repair).await.unwrap();
    cluster.explain(next).unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert!(log().contains(why), "{}", log());
    cluster.explain(nothing_is_lost(cluster, workload).await).unwrap();
}

#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn no_volume_that_hangs_ends_the_writes_of_the_cluster() {
    require("volumes", disk::works());
    let in_place = json!({"postgresql": {"parameters": {"allow_in_place_tablespaces": "on"}}});
    let spec = Spec { volumes: Some(disk::FileSystem::Ext4), ..Spec::generated(3) }.dcs(&in_place);
    let faulted = &FaultedCluster::new(Cluster::healthy(spec.own("it has volumes")).await.unwrap());
    let cluster = &faulted.cluster;
    a_leader_whose_disk_hangs_is_replaced(faulted).await;

    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    let node = cluster.others(leader)[0];
    leader.sql("create tablespace apart location ''").await.unwrap();
    let path = "select 'pg_tblspc/' || oid from pg_tablespace where spcname = 'apart'";
    let tablespace = &leader.cell(path).await.unwrap();
    cluster.wait_answer(node, path, tablespace, TIMEOUT).await.unwrap();
    move_to_volumes(cluster, node, &["pg_wal", tablespace]).await;
    a_standby_whose_wal_volume_hangs_holds_up_no_failover(cluster, node).await;
    a_candidate_whose_tablespace_hangs_gives_the_lease_back(cluster, node, tablespace).await;
    a_leader_whose_tablespace_hangs_is_replaced(cluster, node, tablespace).await;
    a_standby_whose_disk_hangs_holds_up_no_failover(faulted, node).await;
}

/// Gives each of these directories of a standby a volume of its own, unless it has one. A new copy of the data
/// directory may have none.
async fn move_to_volumes(cluster: &Cluster, node: &ClusterNode, directories: &[&str]) {
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    let paths = directories.iter().map(|directory| node.data().join(directory));
    let links: Vec<PathBuf> = paths.filter(|path| !path.is_symlink()).collect();
    if links.is_empty() {
        return;
    }
    node.stop(TIMEOUT).await.unwrap();
    for link in links {
        let volume = node.dir.join(format!("volume-{}", disk::mounted_below(&node.dir).len()));
        let moved = volume.join("moved");
        disk::make(&volume, disk::FileSystem::Ext4, disk::SIZE, &RunAs::choose().unwrap()).await.unwrap();
        disk::tool("mv", &[link.to_str().unwrap(), moved.to_str().unwrap()]).await.unwrap();
        std::os::unix::fs::symlink(moved, link).unwrap();
    }
    node.start().unwrap();
}

/// Freezes the volume of this directory when both standbys may lead. Returns the leader.
async fn freeze<'a>(cluster: &'a Cluster, node: &ClusterNode, directory: &str) -> &'a ClusterNode {
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    let moved = node.data().join(directory).read_link().unwrap();
    disk::tool("fsfreeze", &["--freeze", moved.parent().unwrap().to_str().unwrap()]).await.unwrap();
    leader
}

/// It receives all WAL, but cannot replay it.
async fn a_candidate_whose_tablespace_hangs_gives_the_lease_back(
    cluster: &Cluster,
    hung: &ClusterNode,
    tablespace: &str,
) {
    move_to_volumes(cluster, hung, &[tablespace]).await;
    let leader = freeze(cluster, hung, tablespace).await;
    let log = new_log(hung);
    leader.sql("create table orders tablespace apart as select 1 as id").await.unwrap();
    let request = json!({"leader": leader.name, "candidate": hung.name});
    leader.send("POST", "/switchover", &request).await.unwrap();
    let next = cluster.wait_leader(&[&hung.name], TIMEOUT).await;
    disk::thaw(&hung.dir);
    assert_eq!(cluster.explain(next).unwrap().cell("select count(*) from orders").await.unwrap(), "1");
    assert!(has_sentence(&log(), &Reason::StandbyDiskHangs), "{}", log());
}

/// The daemon can change the upstream, but the WAL receiver hangs and stays with the old leader.
async fn a_standby_whose_wal_volume_hangs_holds_up_no_failover(cluster: &Cluster, hung: &ClusterNode) {
    let leader = freeze(cluster, hung, "pg_wal").await;
    let healthy = cluster.others(leader).into_iter().find(|node| node.name != hung.name).unwrap();
    leader.sql("create table beside_hung_wal as select 1").await.unwrap();
    leader.kill();
    let leads = async || Ok((healthy.code("/primary").await == 200).then_some(()));
    let next = until(TIMEOUT, "a primary", leads).await;
    disk::thaw(&hung.dir);
    cluster.explain(next).unwrap();
    cluster.wait_answer(healthy, "select count(*) from pg_stat_replication", "1", TIMEOUT).await.unwrap();
    assert_eq!(healthy.cell("select count(*) from beside_hung_wal").await.unwrap(), "1");
    leader.start().unwrap();
}

/// Other clients still commit, so WAL is flushed.
async fn a_leader_whose_tablespace_hangs_is_replaced(
    cluster: &Cluster,
    hung: &ClusterNode,
    tablespace: &str,
) {
    move_to_volumes(cluster, hung, &[tablespace]).await;
    let old = cluster.wait_healthy(TIMEOUT).await.unwrap();
    cluster.switch_over(old, &json!({"leader": old.name, "candidate": hung.name})).await.unwrap();
    assert_eq!(freeze(cluster, hung, tablespace).await.name, hung.name);
    let workload = under_writes(cluster, CommitSafety::Wait).await.unwrap();
    let next = replaces(cluster, hung, "insert into orders select generate_series(2, 10000)").await;
    disk::thaw(&hung.dir);
    cluster.explain(next).unwrap();
    cluster.explain(nothing_is_lost(cluster, workload).await).unwrap();
}

async fn a_leader_whose_disk_hangs_is_replaced(faulted: &FaultedCluster) {
    is_replaced(faulted, Fault::DiskStalls, "the disk does not answer, so no commit returns").await;

    // Postgres has no wait event for the creation of a file, and no other client writes.
    let cluster = &faulted.cluster;
    let leader = cluster.roles().await.unwrap().0;
    leader.sql("create table empty (id int); checkpoint").await.unwrap();
    let repair = hit_leader(faulted, Fault::DiskStalls).await;
    let next = replaces(cluster, leader, "insert into empty values (1)").await;
    fault::undo(faulted, repair).await.unwrap();
    cluster.explain(next).unwrap();
}

/// The standby with the hung disk has the higher priority, so it takes the lease first. Its vote is needed,
/// and `pg_stat_statements` makes each new statement wait for the disk. In failsafe mode it could not vote at all,
/// because such a vote is saved first.
async fn a_standby_whose_disk_hangs_holds_up_no_failover(faulted: &FaultedCluster, healthy: &ClusterNode) {
    let cluster = &faulted.cluster;
    cluster.patch_config(&json!({"failsafe_mode": false})).await.unwrap();
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    let hung = cluster.others(leader).into_iter().find(|node| node.name != healthy.name).unwrap();
    hung.edit(&json!({"tags": {"failover_priority": 2}})).unwrap();
    hung.signal(Signal::HUP);
    leader.sql("create table confirmed as select 1").await.unwrap();
    let is_ready = until(TIMEOUT, "the priority, and both standbys in the quorum", async || {
        let listed = healthy.get("/cluster").await?.json().to_string();
        Ok((listed.contains("failover_priority") && listed.matches("quorum_standby").count() == 2)
            .then_some(()))
    });
    cluster.explain(is_ready.await).unwrap();
    let table = "select count(*) from confirmed";
    cluster.wait_answer(healthy, table, "1", TIMEOUT).await.unwrap();
    let log = new_log(hung);
    let repair = hit(faulted, FaultTarget::Node(faulted.index(&hung.name).unwrap()), Fault::DiskStalls).await;
    // The healthy standby must have all WAL that the other one has.
    let end = leader.cell("select pg_current_wal_flush_lsn()").await.unwrap();
    cluster
        .wait_answer(healthy, &format!("select pg_last_wal_receive_lsn() >= '{end}'"), "t", TIMEOUT)
        .await
        .unwrap();
    leader.kill();
    let next =
        until(TIMEOUT, "a primary", async || Ok((healthy.code("/primary").await == 200).then_some(()))).await;
    fault::undo(faulted, repair).await.unwrap();
    cluster.explain(next).unwrap();
    assert!(has_sentence(&log(), &Reason::StandbyDiskHangs), "{}", log());
    cluster.wait_answer(healthy, "select count(*) from pg_stat_replication", "1", TIMEOUT).await.unwrap();
    assert_eq!(healthy.cell(table).await.unwrap(), "1");
}

#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn a_leader_whose_port_is_blocked_is_replaced() {
    let cluster = in_namespaces().await.lend().await.unwrap();
    is_replaced(
        cluster.faulted(),
        Fault::Partition(Partition::PostgresPort),
        &Reason::PortClosed.to_string(),
    )
    .await;
}

/// The backend waits for the pipe to the logging collector, as when the volume of the log hangs.
#[tokio::test]
async fn a_leader_whose_log_hangs_is_replaced() {
    let cluster = &THREE.lend().await.unwrap().without_clients("only one backend waits");
    let leader = cluster.roles().await.unwrap().0;
    // Only this start of the server has a collector.
    leader.sql("alter system set logging_collector = on").await.unwrap();
    assert_eq!(leader.send("POST", "/restart", &json!({})).await.unwrap().status, 200);
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, leader.name);
    leader.sql("alter system reset logging_collector").await.unwrap();
    let children = format!("/proc/{0}/task/{0}/children", leader.postmaster().unwrap());
    let is_logger = |pid: &&str| {
        std::fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|title| title.contains("logger"))
    };
    let children = std::fs::read_to_string(children).unwrap();
    process::signal(children.split(' ').find(is_logger).unwrap().parse().unwrap(), Signal::STOP);
    let next = replaces(
        cluster,
        leader,
        "do $$ begin raise log '%', repeat('x', 2000000); perform pg_sleep(600); end $$",
    )
    .await;
    cluster.explain(next).unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// Runs a statement that hangs on the leader, and waits until another member leads.
async fn replaces(cluster: &Cluster, leader: &ClusterNode, statement: &str) -> anyhow::Result<()> {
    let replaced = [leader.name.as_str()];
    tokio::select! {
        next = cluster.wait_leader(&replaced, TIMEOUT) => next.map(drop),
        // The statement ends with an error, or not at all.
        Ok(_) = leader.sql(statement) => anyhow::bail!("the statement returned"),
    }
}

/// Its WAL sender blocks when it reports the first SIGTERM to the reader, and no timeout ends it then.
#[tokio::test]
async fn a_stuck_pg_receivewal_holds_up_no_switchover() {
    let cluster = &THREE.lend_with(&json!({"postgresql": {"pg_ctl_timeout": 600}})).await.unwrap();
    let (leader, standbys) = cluster.roles().await.unwrap();
    let received = tempfile::tempdir().unwrap();
    let mut reader = Command::new(cluster.tools.postgres.join("pg_receivewal"))
        .args(["-h", &leader.postgres.ip().to_string(), "-p", &leader.postgres.port().to_string()])
        .args(["-U", "replicator", "--no-loop", "-D"])
        .arg(received.path())
        .env("PGPASSWORD", passwords::read(&leader.dir, "replication").unwrap())
        .spawn()
        .unwrap();
    let streaming = "select count(*) from pg_stat_replication where state = 'streaming'";
    cluster.wait_answer(leader, streaming, "3", TIMEOUT).await.unwrap();
    process::signal(reader.id().cast_signed(), Signal::STOP);
    let wal =
        "select count(pg_logical_emit_message(true, '', repeat('x', 1000000))) from generate_series(1, 60)";
    leader.sql(wal).await.unwrap();
    let end = leader.cell("select pg_current_wal_flush_lsn()").await.unwrap();
    let has_all = format!("select pg_last_wal_replay_lsn() >= '{end}'");
    cluster.wait_answer(standbys[0], &has_all, "t", TIMEOUT).await.unwrap();
    let request = json!({"leader": leader.name, "candidate": standbys[0].name});
    let _answer = leader.send("POST", "/switchover", &request).await;
    let next = cluster.wait_leader(&[&leader.name], TIMEOUT / 2).await;
    reader.kill().and_then(|()| reader.wait()).unwrap();
    cluster.explain(next).unwrap();
}

/// The connection of the synchronous standby stays open, but large packets are lost, as with a wrong MTU (F61).
#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn a_standby_that_receives_only_small_packets_is_replaced() {
    let cluster = &lend(in_namespaces().await, "on", json!({})).await;
    let (leader, standbys) = cluster.roles().await.unwrap();
    let synchronous = "select application_name from pg_stat_replication where sync_state = 'sync'";
    let name = leader.cell(synchronous).await.unwrap();
    let standby = standbys.iter().find(|node| node.name == name).unwrap();
    let nft = |rules: &str| {
        let program = packages::find("nft").unwrap();
        let mut nft = netns::spawn_on(&standby.dir, Command::new(program).arg(rules)).unwrap();
        assert!(nft.wait().unwrap().success(), "{rules}");
    };
    nft(
        "table ip mtu { chain in { type filter hook input priority 0; iifname eth0 ip length > 1000 drop; }; }",
    );
    let large = "select txid_current(), pg_logical_emit_message(true, '', repeat('x', 100000))";
    cluster
        .explain(until(TIMEOUT / 2, "a commit", async || leader.sql(large).await.map(Some)).await)
        .unwrap();
    assert_ne!(leader.cell(synchronous).await.unwrap(), name);
    nft("delete table ip mtu");
}

#[tokio::test]
async fn a_restart_or_switchover_does_not_wait_for_the_archive_and_no_segment_is_missing() {
    let archive = "while [ -e ../../hang ]; do sleep 0.1; done; test -s %p && touch ../%f";
    let settings = json!({"postgresql": {"parameters": {"archive_command": archive}}});
    let cluster = &THREE.lend_with(&settings).await.unwrap();
    let (leader, standbys) = cluster.roles().await.unwrap();
    cluster.wait_answer(leader, "show archive_command", archive, TIMEOUT).await.unwrap();
    std::fs::write(cluster.dir().join("hang"), "").unwrap();
    let mut segments = Vec::new();
    for number in 0..3 {
        leader.sql(&format!("create table t{number} ()")).await.unwrap();
        segments.push(leader.cell("select pg_walfile_name(pg_switch_wal() - 1)").await.unwrap());
    }
    let restart = tokio::time::timeout(TIMEOUT / 2, leader.send("POST", "/restart", &json!({}))).await;
    assert_eq!(restart.expect("the restart waits for the archive").unwrap().status, 200);
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    let request = json!({"leader": leader.name, "candidate": standbys[0].name});
    cluster.explain(cluster.switch_over(leader, &request).await).unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    std::fs::remove_file(cluster.dir().join("hang")).unwrap();
    let is_archived = |name: &String| cluster.nodes.iter().any(|node| node.dir.join(name).exists());
    let archived =
        until(TIMEOUT, "every segment", async || Ok(segments.iter().all(is_archived).then_some(())));
    cluster.explain(archived.await).unwrap();
}

/// Postgres would wait for a minute each time: for a candidate that takes no WAL, and for a session that does not end.
#[tokio::test]
async fn a_switchover_that_is_stuck_is_abandoned() {
    let patient =
        json!({"postgresql": {"pg_ctl_timeout": 600, "parameters": {"wal_sender_timeout": "10min"}}});
    let cluster = &lend(&LIKE_PATRONI, "off", patient).await.without_clients("the candidate must not lag");
    let (leader, standbys) = cluster.roles().await.unwrap();
    cluster.wait_answer(leader, "show wal_sender_timeout", "10min", TIMEOUT).await.unwrap();
    let request = json!({"leader": leader.name, "candidate": standbys[0].name});
    let is_abandoned = async |stuck: String, why: &str| {
        process::signal(stuck.parse().unwrap(), Signal::STOP);
        _ = leader.send("POST", "/switchover", &request).await;
        cluster.wait_log(leader, why, TIMEOUT).await.unwrap();
        process::signal(stuck.parse().unwrap(), Signal::CONT);
        cluster.wait_healthy(TIMEOUT).await.unwrap()
    };
    let receiver = standbys[0].cell("select pid from pg_stat_wal_receiver").await.unwrap();
    assert_eq!(is_abandoned(receiver, "no candidate has the last checkpoint").await.name, leader.name);
    let worker = "select pid from pg_stat_activity where backend_type = 'logical replication launcher'";
    let next = is_abandoned(leader.cell(worker).await.unwrap(), "Postgres did not shut down cleanly").await;
    // A crash recovery of more than 2 s gives way to a standby that is complete.
    let has_given_way = has_sentence(&leader.log(), &Reason::CandidateReady(name_of(next)));
    assert!(next.name == leader.name || has_given_way, "{}", cluster.report());
    let request = json!({"leader": next.name, "candidate": cluster.others(next)[0].name});
    cluster.explain(cluster.switch_over(next, &request).await).unwrap();
}

#[tokio::test]
async fn a_leader_from_a_snapshot_does_not_lead() {
    let cluster = &ON_ETCD.lend().await.unwrap().without_clients("the snapshot is copied file by file");
    let leader = cluster.roles().await.unwrap().0;
    let aside = tempfile::tempdir_in(&leader.dir).unwrap();
    let (data, snapshot) = (leader.data(), aside.path().join("snapshot"));
    leader.checkpoint().await.unwrap();
    let mut copy = std::process::Command::new("cp");
    copy.arg("-a").args([&data, &snapshot]);
    process::run(copy, TIMEOUT).await.unwrap();
    leader.sql("create table confirmed as select generate_series(1, 1000)").await.unwrap();
    let end = leader.cell("select pg_current_wal_flush_lsn() - '0/0'").await.unwrap().parse::<u64>().unwrap();
    let published = until(TIMEOUT, "the position in the store", async || {
        let status = cluster.store.get(&cluster.key("status")).await?.map(|record| record.value);
        let status: Value = serde_json::from_str(&status.unwrap_or_default())?;
        Ok(status["matriarch_flushed"]["lsn"].as_u64().filter(|at| at + 1024 >= end))
    });
    cluster.explain(published.await).unwrap();
    cluster.kill_all();
    for (from, to) in [(&data, &aside.path().join("lost")), (&snapshot, &data)] {
        let mut rename = std::process::Command::new("mv");
        rename.args([from, to]);
        process::run(rename, TIMEOUT).await.unwrap();
    }
    leader.start().unwrap();
    let old_copy = Obstacle::OldCopy { member: any_member(), bytes: u64::from(ANY_NUMBER) };
    wait_sentence(cluster, leader, &old_copy, TIMEOUT).await.unwrap();
    cluster.others(leader).into_iter().try_for_each(ClusterNode::start).unwrap();
    let next = cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(next.cell("select count(*) from confirmed").await.unwrap(), "1000", "{}", cluster.report());
}
