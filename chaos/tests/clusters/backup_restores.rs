//! Tests `matriarchctl restore` on a running cluster.

use std::time::Duration;

use matriarch_chaos::cluster::process;
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Cluster, ClusterNode, Spec, Workload, until};
use matriarch_core::Obstacle;
use rustix::process::Signal;
use serde_json::json;

use crate::backup_drills::a_time_without_archiving_causes_a_new_backup;
use crate::backups::{
    TIMEOUT, backed_up, ctl, directory, done, has_backup, in_copy, moment, newest_label, refused, restored,
    shell,
};
use crate::common::sentences::{ANY, rewind_lines, wait_sentence};

const ORDERS: &str = "select count(*) from orders";

/// Requests a restore, and does not wait for it. `source` is `copy` or `undo`.
pub async fn request_restore(node: &ClusterNode, source: &str) {
    let answer = node.send("POST", "/operation", &json!({"kind": "restore", "source": source})).await;
    assert_eq!(answer.unwrap().status, 202);
}

/// Starts a daemon that dies at this step of a restore.
fn start_to_die_at(node: &ClusterNode, step: &str) {
    let dies = [("MATRIARCH_TEST_DIES_AT".to_owned(), step.to_owned())];
    node.start_with(&[node.file().display().to_string()], &dies).unwrap();
}

/// Kills a leader that has not archived its last segments. The next leader skips timeline numbers,
/// as if other members had died during their promotion.
async fn fail_over_with_gaps<'a>(cluster: &'a Cluster, first: &ClusterNode) -> &'a ClusterNode {
    first.sql("alter system set archive_command = 'false'").await.unwrap();
    first.sql("select pg_reload_conf(), pg_sleep(0.2)").await.unwrap();
    first.sql("create table orders (id int)").await.unwrap();
    for _ in 0..3 {
        first.sql("insert into orders select generate_series(1, 14); select pg_switch_wal()").await.unwrap();
    }
    first.sql("create table replicated ()").await.unwrap();
    let replica = cluster.others(first)[0];
    cluster.wait_answer(replica, "select count(*) from replicated", "0", TIMEOUT).await.unwrap();
    cluster.store.put(&cluster.key("matriarch/claim"), "3 n9").await.unwrap();
    first.kill();
    std::fs::write(first.data().join("postgresql.auto.conf"), "").unwrap();
    let second = cluster.wait_leader(&[&first.name], TIMEOUT).await.unwrap();
    assert_eq!(second.timeline().await.unwrap(), 4);
    second
}

/// A cluster under writes has two backups, a failover and a dropped table. It goes back to the time
/// before that, and `--undo` brings the later rows back. Each time can still be restored afterwards.
#[tokio::test]
async fn the_cluster_is_restored_and_the_later_data_come_back() {
    let (cluster, repository) = backed_up(Spec::generated(2), json!({})).await;
    let (first, _) = cluster.roles().await.unwrap();
    let workload = Workload::start(&cluster.servers(), Duration::from_millis(400)).await.unwrap();
    let oldest = newest_label(&cluster, first).await;
    done(&cluster, &["backup", "run", "--incremental"]).await;
    let leader = fail_over_with_gaps(&cluster, first).await;
    assert_eq!(has_backup(&cluster, leader).await["backups"].as_array().unwrap().len(), 2);
    // A restore by hand looks for these files one by one.
    let histories = shell(&repository, "cd archive/*/*-1 && echo *.history");
    assert_eq!(histories, "00000002.history 00000003.history 00000004.history");
    first.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();

    leader.sql("create role intern; grant select on writes to intern").await.unwrap();
    let before = moment(leader).await;
    leader.sql("revoke select on writes from intern").await.unwrap();
    leader.sql("drop table orders; create table later as select 7 as id").await.unwrap();
    // This backup is the newest, and on the timeline that the cluster will leave.
    done(&cluster, &["backup", "run", "--incremental"]).await;
    let after = moment(leader).await;
    refused(&cluster, &["restore", "--accept", "--force"], "run matriarchctl restore --to TIME first").await;
    let text = done(&cluster, &["restore", "--to", &before]).await;
    assert_eq!(in_copy(&text, ORDERS), "42");
    assert_eq!(leader.cell("select id from later").await.unwrap(), "7", "the cluster goes on");
    workload.stop().await;
    let written = leader.cell("select count(*) from writes").await.unwrap();
    let question = refused(&cluster, &["restore", "--accept"], "keeps them in its quarantine").await;
    assert!(question.contains("for these roles: intern in postgres."), "{question}");
    done(&cluster, &["restore", "--accept", "--force"]).await;
    assert_eq!(leader.cell(ORDERS).await.unwrap(), "42");
    leader.sql("insert into orders values (43)").await.unwrap();
    assert_eq!(cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap().name, leader.name);
    cluster.wait_answer(first, ORDERS, "43", TIMEOUT).await.unwrap();
    let accepted = moment(leader).await;
    assert_eq!(restored(&cluster, &["--to", &accepted, "--backup", &oldest], ORDERS).await, "43");
    assert_eq!(restored(&cluster, &["--to", &after], "select id from later").await, "7");

    // The shutdown must not wait for a standby that falls silent as it begins.
    leader.sql("alter system set wal_sender_timeout = 0").await.unwrap();
    leader.sql("select pg_reload_conf()").await.unwrap();
    let receiver: i32 = first.cell("select pid from pg_stat_wal_receiver").await.unwrap().parse().unwrap();
    let postmaster = leader.postmaster().unwrap();
    leader.edit(&json!({"postgresql": {"before_stop": format!("sh -c 'kill -STOP {receiver}'")}})).unwrap();
    assert_eq!(leader.send("POST", "/reload", &json!({})).await.unwrap().status, 202);
    let stops = async {
        let is_over = async || Ok(process::is_over(postmaster).then_some(()));
        cluster.explain(until(Duration::from_secs(30), "the shutdown", is_over).await).unwrap();
        process::signal(receiver, Signal::CONT);
    };
    tokio::join!(done(&cluster, &["restore", "--undo", "--force"]), stops);
    assert_eq!(leader.cell("select count(*) from writes").await.unwrap(), written);
    cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();
    cluster.wait_answer(first, "select id from later", "7", TIMEOUT).await.unwrap();
    assert_eq!(restored(&cluster, &["--to", &accepted], ORDERS).await, "43");
    assert_eq!(restored(&cluster, &["--to", "latest"], "select count(*) from writes").await, written);
}

#[tokio::test]
async fn one_member_is_copied_and_restored() {
    let (cluster, _) = backed_up(Spec::generated(1), json!({})).await;
    a_dropped_table_is_read_from_a_copy(&cluster).await;
    a_time_without_archiving_causes_a_new_backup(&cluster).await;
    // Its first restore needs the backup after the gap.
    a_restore_and_its_undo_outlive_the_daemon(&cluster).await;
}

/// A copy has each kind of target, moves, lies in another directory, and outlives its daemon. Targets
/// that cannot be reached are refused.
async fn a_dropped_table_is_read_from_a_copy(cluster: &Cluster) {
    let leader = &cluster.nodes[0];
    let label = newest_label(cluster, leader).await;
    leader.sql("create table orders as select generate_series(1, 42) as id").await.unwrap();
    leader.sql("select pg_create_restore_point('it''s there')").await.unwrap();
    let before = moment(leader).await;
    leader.sql("drop table orders").await.unwrap();
    let dropped = moment(leader).await;
    let gap =
        format!("select ceil(extract(epoch from '{dropped}'::timestamptz - '{before}') * 1000) || 'ms'");
    let gap = leader.cell(&gap).await.unwrap();

    let place = directory(cluster, "copies");
    let into = place.to_str().unwrap();
    let text = done(cluster, &["restore", "--to", &dropped, "--into", into]).await;
    assert!(in_copy(&text, ORDERS).contains("does not exist"));
    assert_eq!(in_copy(&done(cluster, &["restore", "--back", &gap]).await, ORDERS), "42");
    refused(cluster, &["restore", "--back", "24h"], "the earliest time that works is").await;
    refused(cluster, &["restore", "--to", "latest"], "a copy already exists").await;

    leader.kill_coordinator();
    leader.start().unwrap();
    let served = until(TIMEOUT, "the copy after the restart of the daemon", async || {
        let (_, text) = ctl(cluster, &["backup", "list"]).await;
        Ok(Some(text).filter(|text| text.contains(" has a copy of ") && text.contains("psql -h")))
    });
    assert_eq!(in_copy(&cluster.explain(served.await).unwrap(), ORDERS), "42");
    assert!(
        in_copy(&done(cluster, &["restore", "--forward", &gap]).await, ORDERS).contains("does not exist")
    );
    let copy = format!("matriarch-copy-{}", leader.name);
    assert_eq!(shell(&place, "ls"), format!("{copy}\n{copy}.tablespaces\n{copy}.tmp"));
    done(cluster, &["backup", "discard"]).await;
    assert_eq!(shell(&place, "ls"), "");

    assert_eq!(restored(cluster, &["--to", "point:it's there"], ORDERS).await, "42");
    assert!(restored(cluster, &["--backup", &label], ORDERS).await.contains("does not exist"));

    shell(
        &place,
        &format!(
            "mkdir -m 700 matriarch-copy-{0}; echo mine > matriarch-copy-{0}/file; chown --reference=. *",
            leader.name
        ),
    );
    let data = leader.data();
    for (args, words) in [
        (&["--to", "2020-01-01"][..], "the earliest time that works is"),
        (&["--to", "2999-01-01"], "the latest time that works is"),
        (&["--to", "FF/0"], "the latest LSN that works is"),
        (&["--to", "2026-12-24 17:45 IST"], "write its offset"),
        (&["--to", "point:never made"], "was not found: check its name"),
        (&["--backup", "yesterday"], "there is no backup yesterday"),
        (&["--to", "latest", "--into", into], "is not empty"),
        (&["--to", "latest", "--into", data.to_str().unwrap()], "inside the data directory"),
        (&["--to", "latest", "--into", "copies"], "the absolute path"),
    ] {
        refused(cluster, &[&["restore"], args].concat(), words).await;
    }
    done(cluster, &["backup", "discard"]).await;
    assert_eq!(shell(&place, "cat */file"), "mine");
    assert!(!data.with_extension("backup").join("copy").exists());
}

#[tokio::test]
async fn a_failover_ends_a_restore_and_loses_nothing() {
    let (cluster, _) = backed_up(Spec::generated(2), json!({"synchronous_mode": true})).await;
    let (first, _) = cluster.roles().await.unwrap();
    first.sql("create table orders as select 1 as id").await.unwrap();
    first.sql("select pg_create_restore_point('early')").await.unwrap();
    first.sql("insert into orders values (2); select pg_switch_wal()").await.unwrap();
    let second = the_timeline_of_a_copy_is_not_used_again(&cluster, first).await;
    a_restore_that_a_failover_has_ended_is_taken_back(&cluster, second).await;
}

/// Gives the leader a daemon that dies at this step of a restore, and waits for a standby that may take over.
async fn doom(cluster: &Cluster, leader: &ClusterNode, step: &str) {
    leader.hand_over(TIMEOUT).await.unwrap();
    start_to_die_at(leader, step);
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, leader.name);
    has_backup(cluster, leader).await;
    let standby = cluster.others(leader)[0];
    let may_lead = async || Ok((standby.code("/synchronous").await == 200).then_some(()));
    cluster.explain(until(TIMEOUT, "a synchronous standby", may_lead).await).unwrap();
}

/// The daemon of the leader dies when the copy is about to replace its data. The copy has begun a
/// timeline, and the next leader must not use that number. Returns that leader, which then serves a copy.
async fn the_timeline_of_a_copy_is_not_used_again<'a>(
    cluster: &'a Cluster,
    leader: &ClusterNode,
) -> &'a ClusterNode {
    doom(cluster, leader, "restore-stopped").await;
    let text = done(cluster, &["restore", "--to", "latest"]).await;
    let of_copy = in_copy(&text, "select substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)::int");
    leader.sql("create table later as select 7 as id").await.unwrap();
    request_restore(leader, "copy").await;

    let second = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    refused(cluster, &["operation"], "The cluster keeps its data").await;
    assert!(second.timeline().await.unwrap() > of_copy.parse().unwrap(), "{of_copy}");
    assert_eq!(in_copy(&done(cluster, &["restore", "--to", "latest"]).await, "select id from later"), "7");
    leader.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(leader.send("POST", "/backups", &json!({"work": "discard"})).await.unwrap().status, 202);
    second
}

/// The daemon dies after the exchange, in `--accept` and in `--undo`, and another member takes over. The old leader
/// takes the exchange back, and loses neither directory. The restore that succeeds goes back to before a switchover,
/// when the other member led. That one must follow the restored data, and again after `--undo`.
async fn a_restore_that_a_failover_has_ended_is_taken_back(cluster: &Cluster, leader: &ClusterNode) {
    let other = cluster.others(leader)[0];
    let fail = async |work: &str| {
        doom(cluster, leader, "exchanged").await;
        if work == "copy" {
            let is_served =
                async || Ok(leader.get("/backups").await?.json()["copy"]["socket"].is_string().then_some(()));
            cluster.explain(until(TIMEOUT, "the copy", is_served).await).unwrap();
        }
        request_restore(leader, work).await;
        cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
        leader.start().unwrap();
        cluster.wait_healthy(TIMEOUT).await.unwrap();
        assert_eq!(rewind_lines(&leader.whole_log()), 0, "{}", leader.log());
        cluster.switch_over(other, &json!({"leader": other.name})).await.unwrap();
        has_backup(cluster, cluster.wait_healthy(TIMEOUT).await.unwrap()).await;
    };
    let succeed = async |option: &str, rows: &str| {
        done(cluster, &["restore", option, "--force"]).await;
        assert_eq!(leader.cell(ORDERS).await.unwrap(), rows);
        cluster.wait_healthy(TIMEOUT).await.unwrap();
        cluster.wait_answer(other, ORDERS, rows, TIMEOUT).await.unwrap();
    };
    fail("copy").await;
    done(cluster, &["restore", "--to", "point:early"]).await;
    leader.sql("insert into orders values (3)").await.unwrap();
    succeed("--accept", "1").await;
    fail("undo").await;
    assert_eq!(leader.cell(ORDERS).await.unwrap(), "1");
    succeed("--undo", "3").await;
}

/// The daemon dies right after it has exchanged the data directory, in `--accept` and in `--undo`. The
/// next daemon completes the work, although the archive has a newer timeline than the data. Then it dies before it has
/// touched the copy, which the next daemon must serve again first.
async fn a_restore_and_its_undo_outlive_the_daemon(cluster: &Cluster) {
    let leader = &cluster.nodes[0];
    leader.sql("create table orders as select 1 as id").await.unwrap();
    for (work, step, rows) in
        [("copy", "exchanged", "1"), ("undo", "exchanged", "2"), ("copy", "restore-begun", "2")]
    {
        leader.kill_coordinator();
        start_to_die_at(leader, step);
        cluster.wait_healthy(TIMEOUT).await.unwrap();
        has_backup(cluster, leader).await;
        if work == "copy" {
            done(cluster, &["restore", "--to", "latest"]).await;
            leader.sql("insert into orders values (2)").await.unwrap();
        }
        request_restore(leader, work).await;
        leader.wait_end(TIMEOUT).await.unwrap();
        leader.start().unwrap();
        cluster.wait_healthy(TIMEOUT).await.unwrap();
        assert!(done(cluster, &["operation"]).await.contains("restore done"), "{work}");
        assert_eq!(leader.cell(ORDERS).await.unwrap(), rows, "{work}");
    }
    assert_eq!(restored(cluster, &["--to", "latest"], ORDERS).await, "2");
}

/// The leader dies after `--accept`, before the replica has the restored data. A failover would bring
/// the replaced data back. Later, `--undo` is refused on a member that has only those of an earlier restore.
/// Without a sync record, only the restore keeps the replica from leading. The shutdown for the second restore takes
/// longer than the evidence for a removal is valid.
#[tokio::test]
async fn neither_a_failover_nor_an_undo_brings_back_other_data() {
    let spec = Spec { cached_initdb: true, ..Spec::like_patroni(2) };
    let (cluster, _) = backed_up(spec, json!({"maximum_lag_on_failover": 1 << 30})).await;
    let (first, replicas) = cluster.roles().await.unwrap();
    let second = replicas[0];
    done(&cluster, &["restore", "--to", "latest"]).await;
    first.sql("create table bad ()").await.unwrap();
    cluster.wait_answer(second, "select count(*) from bad", "0", TIMEOUT).await.unwrap();
    // The replica cannot go back to the fork any more.
    first.checkpoint().await.unwrap();
    first.sql("create table later ()").await.unwrap();
    cluster.wait_answer(second, "select count(*) from later", "0", TIMEOUT).await.unwrap();
    second.checkpoint().await.unwrap();
    let replaced = first.timeline().await.unwrap();
    second.kill();
    request_restore(first, "copy").await;
    let published = until(TIMEOUT, "the new timeline in the history", async || {
        Ok((first.get("/history").await?.json().as_array().map_or(0, Vec::len) >= replaced as usize)
            .then_some(()))
    });
    cluster.explain(published.await).unwrap();
    done(&cluster, &["backup", "check"]).await;
    first.kill();
    second.start().unwrap();
    wait_sentence(&cluster, second, &Obstacle::BeforeRestore(ANY.to_owned()), TIMEOUT).await.unwrap();
    first.start().unwrap();
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, first.name);
    cluster.wait_answer(second, "select to_regclass('bad') is null", "t", TIMEOUT).await.unwrap();
    done(&cluster, &["operation"]).await;

    let hand_over = async |from: &ClusterNode| {
        cluster.switch_over(from, &json!({"leader": from.name})).await.unwrap();
        has_backup(&cluster, cluster.wait_healthy(TIMEOUT).await.unwrap()).await;
    };
    hand_over(first).await;
    let delayed = second.dir.join("delayed");
    let delay = format!("sh -c '[ -e {0} ] || {{ sleep 31; touch {0}; }}'", delayed.display());
    second.edit(&json!({"postgresql": {"before_stop": delay}})).unwrap();
    assert_eq!(second.send("POST", "/reload", &json!({})).await.unwrap().status, 202);
    done(&cluster, &["restore", "--to", "latest"]).await;
    let text = done(&cluster, &["restore", "--accept", "--force"]).await;
    assert!(text.contains(&format!("{} follows it", first.name)), "{text}");
    assert!(delayed.exists());
    hand_over(second).await;
    refused(&cluster, &["restore", "--undo"], &format!(", on {})", second.name)).await;
    refused(&cluster, &["restore", "--undo", "--force"], &format!("switch over to {}", second.name)).await;
    assert_eq!(first.cell("select to_regclass('bad') is null").await.unwrap(), "t");
}

/// Runs pgBackRest with the settings of this node, as the user of Postgres.
pub fn pgbackrest(node: &ClusterNode, arguments: &[&str]) {
    let mut command = std::process::Command::new("pgbackrest");
    command
        .arg(format!("--config={}", matriarch_config::pgbackrest_file(&node.data()).display()))
        .arg("--stanza=demo");
    RunAs::choose().unwrap().apply(command.args(arguments).current_dir("/"));
    let ended = command.output().unwrap();
    assert!(ended.status.success(), "{ended:?}");
}
