//! Synchronous replication: after any failover no acknowledged row is missing, and only synchronous
//! standbys are promoted.
//! The scenarios `synchronous-*` play the orders in which members can fail.

use std::process::{Command, Stdio};
use std::time::Duration;

use matriarch_chaos::cluster::spec::REPLICATION_PASSWORD;
use matriarch_chaos::workload::verified::nothing_is_lost;
use matriarch_chaos::{Cluster, ClusterNode, Workload, until};
use matriarch_dcs::Moment;
use serde_json::{Value, json};

use crate::{LIKE_PATRONI, ON_ETCD, THREE};

/// Time limit of a recovery.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two inserts.
const PACE: Duration = Duration::from_millis(15);

/// The sync key: leader, quorum and standbys.
async fn record(cluster: &Cluster) -> anyhow::Result<Option<(String, u64, Vec<String>)>> {
    let Some(found) = cluster.store.get(&cluster.key("sync")).await? else { return Ok(None) };
    let record: Value = serde_json::from_str(&found.value)?;
    let names = record["sync_standby"].as_str().unwrap_or_default();
    let names = names.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();
    let leader = record["leader"].as_str().unwrap_or_default().to_owned();
    Ok(Some((leader, record["quorum"].as_u64().unwrap_or_default(), names)))
}

/// Waits until the sync key has the current leader and this number of standbys. Returns their
/// names.
async fn wait_standbys(cluster: &Cluster, count: usize) -> Vec<String> {
    let what = format!("{count} synchronous standbys");
    let named = until(TIMEOUT, &what, async || {
        let Some(leader) = cluster.leader().await else { return Ok(None) };
        let found = record(cluster).await?.filter(|(name, ..)| *name == leader.name);
        Ok(found.map(|(.., names)| names).filter(|names| names.len() == count))
    });
    cluster.explain(named.await).unwrap()
}

/// Starts a client with an empty table. Returns after it has written some rows.
async fn under_writes(cluster: &Cluster) -> Workload {
    let (leader, _) = cluster.roles().await.unwrap();
    leader.sql("drop table if exists writes").await.unwrap();
    let workload = Workload::start(&cluster.servers(), PACE).await.unwrap();
    let written = until(TIMEOUT, "rows", async || Ok((workload.acked() > 20).then_some(())));
    cluster.explain(written.await).unwrap();
    workload
}

fn named<'a>(cluster: &'a Cluster, name: &str) -> &'a ClusterNode {
    cluster.nodes.iter().find(|node| node.name == name).unwrap()
}

/// Several leaders die under writes. Each time the synchronous standby takes over, not the other
/// one, and no acknowledged row is missing (P247, P254, P032).
#[tokio::test]
async fn the_synchronous_standby_leads_after_every_leader_without_loss() {
    let cluster = THREE.lend_with(&json!({"synchronous_mode": true})).await.unwrap();
    let workload = under_writes(&cluster).await;
    for _ in 0..3 {
        wait_standbys(&cluster, 1).await;
        let (leader, _) = cluster.roles().await.unwrap();
        // The leader may choose another standby if one is slow.
        let same = until(TIMEOUT, "the same standby in Postgres and in the record", async || {
            let shown = leader.cell("show synchronous_standby_names").await?;
            Ok(record(&cluster).await?.filter(|(.., names)| *names == [shown.as_str()]).map(|_| shown))
        });
        let standby = cluster.explain(same.await).unwrap();
        leader.kill();
        // It may have done so just now. The record cannot show that, because the next leader writes its own at once.
        let conf = std::fs::read_to_string(leader.data().join("postgresql.conf")).unwrap();
        let last = conf.lines().find(|line| line.starts_with("synchronous_standby_names")).unwrap();
        let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
        assert!(next.name == standby || last.contains(&next.name), "{standby}, {last}\n{}", cluster.report());
        cluster.explain(workload.wait_acks_after(Moment::now(), TIMEOUT).await).unwrap();
        leader.start().unwrap();
        cluster.wait_healthy(TIMEOUT).await.unwrap();
    }
    nothing_is_lost(&cluster, workload).await.unwrap();
}

/// Counts the rows with `psql` as a normal user. Returns the count, or the error if the login is
/// refused.
async fn rows_for_a_client(cluster: &Cluster, of: &ClusterNode) -> anyhow::Result<Result<String, String>> {
    let mut psql = Command::new(cluster.tools.postgres.join("psql"));
    psql.args(["-h", &of.postgres.ip().to_string(), "-p", &of.postgres.port().to_string()])
        .args(["-U", "reader", "-d", "postgres", "-XAtc", "select count(*) from unseen"])
        .env("PGPASSWORD", "reader")
        .env("PGCONNECT_TIMEOUT", "5");
    let ended = matriarch_chaos::cluster::process::end_of(psql, TIMEOUT).await?;
    Ok(if ended.code == Some(0) { Ok(ended.out.trim().to_owned()) } else { Err(ended.err) })
}

/// A commit waits on a leader without standbys, and then the postmaster is killed. Returns the
/// leader after its server has restarted, and the old timeline.
async fn crashed_while_a_commit_waits(cluster: &Cluster) -> (&ClusterNode, u32) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    for sql in [
        "drop table if exists unseen",
        "create table unseen (id int)",
        "drop role if exists reader",
        "create role reader login password 'reader'",
        "grant select on unseen to reader",
    ] {
        leader.sql(sql).await.unwrap();
    }
    assert_eq!(rows_for_a_client(cluster, leader).await.unwrap(), Ok("0".to_owned()));
    let timeline = leader.timeline().await.unwrap();
    wait_standbys(cluster, 2).await;
    for replica in &replicas {
        replica.kill();
        let streams =
            format!("select count(*) from pg_stat_replication where application_name = '{}'", replica.name);
        cluster.wait_answer(leader, &streams, "0", TIMEOUT).await.unwrap();
    }
    let session = matriarch_chaos::cluster::sql::SqlSession::open(leader.postgres, TIMEOUT).await.unwrap();
    let waits = until(TIMEOUT, "a commit that waits", async || {
        let sql = "select count(*) from pg_stat_activity where wait_event = 'SyncRep'";
        Ok((leader.cell(sql).await? == "1").then_some(()))
    });
    let (inserted, waits) = tokio::join!(session.rows("insert into unseen values (1)", TIMEOUT), async {
        let waits = waits.await;
        let before = leader.postmaster();
        leader.kill_postmaster();
        waits.map(|()| before)
    });
    let before = cluster.explain(waits).unwrap();
    assert!(inserted.is_err(), "the commit was confirmed without a standby");
    let again = until(TIMEOUT, "the server started again in place", async || {
        let other = leader.postmaster().is_some_and(|pid| Some(pid) != before);
        Ok((other && leader.cell("select not pg_is_in_recovery()").await? == "t").then_some(()))
    });
    cluster.explain(again.await).unwrap();
    (leader, timeline)
}

/// The leader's Postgres crashes in strict mode while a commit waits. After the restart clients
/// cannot read this commit until a standby has it, or until an operator switches strict mode off
/// (F122).
#[tokio::test]
async fn after_a_crash_no_client_reads_unreplicated_rows() {
    let cluster = ON_ETCD.lend().await.unwrap().without_clients("only one commit may wait");
    let (leader, timeline) = crashed_while_a_commit_waits(&cluster).await;
    let refused = rows_for_a_client(&cluster, leader).await.unwrap();
    assert!(
        refused.as_ref().is_err_and(|why| why.contains("pg_hba.conf")),
        "{refused:?}\n{}",
        cluster.report()
    );
    let said = until(TIMEOUT, "why clients are not let in", async || {
        let why = leader.get("/why").await?.json().to_string();
        Ok(why.contains("clients are not let in").then_some(()))
    });
    cluster.explain(said.await).unwrap();
    assert_eq!(leader.code("/primary").await, 503);
    for replica in cluster.others(leader) {
        replica.start().unwrap();
    }
    let seen =
        until(TIMEOUT, "the client let in", async || Ok(rows_for_a_client(&cluster, leader).await?.ok()));
    assert_eq!(cluster.explain(seen.await).unwrap(), "1");
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, leader.name, "{}", cluster.report());
    assert_eq!(leader.timeline().await.unwrap(), timeline);
    wait_standbys(&cluster, 2).await;

    let (leader, _) = crashed_while_a_commit_waits(&cluster).await;
    assert!(rows_for_a_client(&cluster, leader).await.unwrap().is_err(), "{}", cluster.report());
    let off = json!({"synchronous_mode_strict": false});
    leader.send("PATCH", "/config", &off).await.unwrap();
    let seen =
        until(TIMEOUT, "the client let in", async || Ok(rows_for_a_client(&cluster, leader).await?.ok()));
    assert_eq!(cluster.explain(seen.await).unwrap(), "1");
}

#[tokio::test]
async fn the_leader_keeps_one_synchronous_standby_until_the_mode_ends() {
    let cluster = LIKE_PATRONI.lend_with(&json!({"synchronous_mode": true})).await.unwrap();
    wait_standbys(&cluster, 1).await;
    a_switchover_goes_to_the_synchronous_standby_and_all_members_show_it(&cluster).await;
    a_foreign_walsender_with_a_members_name_is_terminated(&cluster).await;
    a_standby_that_does_not_replay_is_replaced(&cluster).await;
    turning_synchronous_mode_off_restores_the_operators_list(&cluster).await;
}

/// The health checks for synchronous and asynchronous standbys (P058, P059, P060, P061). A
/// switchover is possible only to the synchronous standby (P088). Both ctl tools show the role.
async fn a_switchover_goes_to_the_synchronous_standby_and_all_members_show_it(cluster: &Cluster) {
    let workload = under_writes(cluster).await;
    let standbys = wait_standbys(cluster, 1).await;
    let (leader, replicas) = cluster.roles().await.unwrap();
    let other = replicas.iter().find(|node| node.name != standbys[0]).unwrap();
    let standby = named(cluster, &standbys[0]);
    let codes = until(TIMEOUT, "the answers of a synchronous and of an asynchronous standby", async || {
        let mut codes = Vec::new();
        for (path, wanted) in [
            ("/sync", [503, 200, 503]),
            ("/synchronous", [503, 200, 503]),
            ("/async", [503, 503, 200]),
            ("/asynchronous", [503, 503, 200]),
            ("/quorum", [503, 503, 503]),
            ("/read-only-sync", [200, 200, 503]),
        ] {
            for (node, wanted) in [leader, standby, other].into_iter().zip(wanted) {
                codes.push(node.code(path).await == wanted);
            }
        }
        Ok(codes.iter().all(|right| *right).then_some(()))
    });
    cluster.explain(codes.await).unwrap();
    let status = standby.get("/patroni").await.unwrap().json();
    assert_eq!(status["sync_standby"], true, "{status}");
    let listed = cluster.matriarchctl(&["list"]).await.unwrap();
    assert!(listed.out.contains("Sync Standby"), "{listed:?}");
    let listed = cluster.patronictl(&["list"]).await.unwrap();
    assert!(listed.out.contains("Sync Standby"), "{listed:?}");

    let body = json!({"leader": leader.name, "candidate": other.name});
    let refused = leader.send("POST", "/switchover", &body).await.unwrap();
    let text = "candidate name does not match with sync_standby";
    assert_eq!((refused.status, refused.body.as_str()), (412, text));
    let answer = leader.send("POST", "/switchover", &json!({"leader": leader.name})).await.unwrap();
    assert_eq!(answer.body, format!("Successfully switched over to \"{}\"", standby.name));
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    nothing_is_lost(cluster, workload).await.unwrap();
}

/// Another program streams with a member's name but without its slot. The leader ends its
/// connection (F133).
async fn a_foreign_walsender_with_a_members_name_is_terminated(cluster: &Cluster) {
    let standbys = wait_standbys(cluster, 1).await;
    let (leader, _) = cluster.roles().await.unwrap();
    let aside = cluster.dir().join("stranger");
    std::fs::create_dir_all(&aside).unwrap();
    // Postgres ignores upper and lower case in this name. A slot of its own does not help the foreign client.
    leader.sql("select pg_create_physical_replication_slot('stranger', true)").await.unwrap();
    let name = &standbys[0];
    for (name, slot) in [(name, None), (&name.to_uppercase(), None), (name, Some("--slot=stranger"))] {
        let mut stranger = Command::new(cluster.tools.postgres.join("pg_receivewal"))
            .args(["-h", &leader.postgres.ip().to_string(), "-p", &leader.postgres.port().to_string()])
            .args(["-U", "replicator", "--no-loop", "-D"])
            .arg(&aside)
            .args(slot)
            .env("PGPASSWORD", REPLICATION_PASSWORD)
            .env("PGAPPNAME", name)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let ended = until(TIMEOUT, "the end of the stranger", async || Ok(stranger.try_wait()?));
        let ended = ended.await;
        // It has already ended, or the test will fail.
        let _ = stranger.kill();
        cluster.explain(ended).unwrap();
        cluster.wait_log(leader, &format!("it calls itself {name} "), TIMEOUT).await.unwrap();
    }
    cluster
        .wait_answer(
            leader,
            "select active from pg_replication_slots where slot_name = 'stranger'",
            "f",
            TIMEOUT,
        )
        .await
        .unwrap();
    leader.sql("select pg_drop_replication_slot('stranger')").await.unwrap();
    cluster.wait_log(leader, "does not use that member's slot", TIMEOUT).await.unwrap();
    let told = until(TIMEOUT, "how long it was there", async || {
        let page = leader.get("/metrics").await?.body;
        let metric = |name: &str| {
            let line = page.lines().find(|line| line.starts_with(name))?;
            line.rsplit(' ').next()?.parse::<f64>().ok().filter(|value| *value > 0.0)
        };
        Ok(metric("matriarch_foreign_walsenders_ended_total{")
            .and(metric("matriarch_foreign_walsender_longest_seconds{")))
    });
    cluster.explain(told.await).unwrap();
    wait_standbys(cluster, 1).await;
}

/// With `remote_apply` a synchronous standby is replaced if it does not replay its WAL (P251).
async fn a_standby_that_does_not_replay_is_replaced(cluster: &Cluster) {
    let replay = json!({"parameters": {"synchronous_commit": "remote_apply"}});
    cluster.patch_config(&json!({"maximum_lag_on_syncnode": 4000, "postgresql": replay})).await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    cluster.wait_answer(leader, "show synchronous_commit", "remote_apply", TIMEOUT).await.unwrap();
    let stuck = wait_standbys(cluster, 1).await;
    named(cluster, &stuck[0]).sql("select pg_wal_replay_pause()").await.unwrap();
    let much = "set synchronous_commit = local; create table much as select generate_series(1, 9999)";
    leader.sql(much).await.unwrap();
    let other = until(TIMEOUT, "the other standby", async || {
        Ok(record(cluster).await?.filter(|(.., names)| names.len() == 1 && *names != stuck).map(drop))
    });
    cluster.explain(other.await).unwrap();
    named(cluster, &stuck[0]).sql("select pg_wal_replay_resume()").await.unwrap();
    let usual =
        json!({"maximum_lag_on_syncnode": null, "postgresql": {"parameters": {"synchronous_commit": null}}});
    cluster.patch_config(&usual).await.unwrap();
    cluster.wait_answer(leader, "show synchronous_commit", "on", TIMEOUT).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// If synchronous mode is switched off, the sync key is deleted and the operator's own
/// `synchronous_standby_names` applies again (P033, P256). A manual failover to an asynchronous
/// member works (P092, P255). In quorum mode one of two standbys must confirm a commit (P249).
async fn turning_synchronous_mode_off_restores_the_operators_list(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let standbys = wait_standbys(cluster, 1).await;
    let other = replicas.iter().find(|node| node.name != standbys[0]).unwrap();
    let answer = leader.send("POST", "/failover", &json!({"candidate": other.name})).await.unwrap();
    assert_eq!(answer.body, format!("Successfully failed over to \"{}\"", other.name));
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    wait_standbys(cluster, 1).await;

    let own = json!({"postgresql": {"parameters": {"synchronous_standby_names": "ANY 1 (*)"}}});
    cluster.patch_config(&own).await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let said =
        cluster.matriarchctl(&["edit-config", "--force", "-s", "synchronous_mode=false"]).await.unwrap();
    assert_eq!(said.code, Some(0), "{said:?}");
    let restored = until(TIMEOUT, "the operator's own list", async || {
        let shown = leader.cell("show synchronous_standby_names").await?;
        Ok((shown == "ANY 1 (*)" && record(cluster).await?.is_none()).then_some(()))
    });
    cluster.explain(restored.await).unwrap();
    let said =
        cluster.matriarchctl(&["edit-config", "--force", "-s", "synchronous_mode=quorum"]).await.unwrap();
    assert_eq!(said.code, Some(0), "{said:?}");
    let wanted = format!("ANY 1 ({})", wait_standbys(cluster, 2).await.join(","));
    cluster.wait_answer(leader, "show synchronous_standby_names", &wanted, TIMEOUT).await.unwrap();
    let voted = async || Ok(record(cluster).await?.filter(|(_, quorum, _)| *quorum == 1));
    cluster.explain(until(TIMEOUT, "a quorum of one in the record", voted).await).unwrap();
}
