//! A cluster and its standby cluster change places, and a lost one comes back.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

use matriarch_chaos::workload::clients::{self, RunningClients};
use matriarch_chaos::workload::history::{AttemptOutcome, HistoryWriter};
use matriarch_chaos::{Cluster, Spec, until};
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(120);
/// Less than the minute after which `list` shows any wait.
const WARNING_TIMEOUT: Duration = Duration::from_secs(50);

/// Waits until all members of `standby` have a new row of `primary`.
async fn follows(standby: &Cluster, primary: &Cluster, mark: &str) {
    let (leader, _) = primary.roles().await.unwrap();
    leader.sql(&format!("insert into marks values ('{mark}')")).await.unwrap();
    for node in &standby.nodes {
        let sql = format!("select pg_is_in_recovery() from marks where mark = '{mark}'");
        standby.wait_answer(node, &sql, "t", TIMEOUT).await.unwrap();
    }
}

/// Ends the command while the switchover waits for a standby of the west, which could lead there without the last WAL.
async fn interrupt_switchover(east: &Cluster, west: &Cluster, file: &str) {
    let streams = until(TIMEOUT, "a standby of the west that streams", async || {
        let members = west.nodes[0].get("/cluster").await?.json()["members"].as_array().cloned();
        let is_standby = |member: &Value| member["role"] == "replica" && member["state"] == "streaming";
        let name = members.into_iter().flatten().find(is_standby).map(|member| member["name"].clone());
        Ok(west.nodes.iter().find(|node| name.as_ref().is_some_and(|name| *name == node.name)))
    });
    let standby = west.explain(streams.await).unwrap();
    let args = ["switchover", "--force", "--to-cluster", file];
    let command = east.controlling(&east.binary("matriarchctl"), &args).unwrap();
    standby.signal(Signal::STOP);
    let mut command = Command::from(command).stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let (mut lines, mut said) = (BufReader::new(command.stderr.take().unwrap()).lines(), String::new());
    while !said.contains("waiting until the other cluster") {
        said += &lines.next_line().await.unwrap().unwrap_or_else(|| panic!("it has ended: {said}"));
    }
    let next = tokio::time::timeout(Duration::from_secs(2), lines.next_line()).await;
    assert!(next.is_err(), "it did not wait: {next:?}");
    // A shell starts its background jobs with SIGINT ignored, and this command would inherit that.
    command.kill().await.unwrap();
    standby.signal(Signal::CONT);
    let warns = until(WARNING_TIMEOUT, "a warning in list", async || {
        let listed = east.matriarchctl(&["list"]).await?.out;
        anyhow::ensure!(listed.contains("neither this standby cluster nor its partner"), "{listed}");
        Ok(Some(()))
    });
    east.explain(warns.await).unwrap();
}

#[tokio::test]
async fn two_clusters_change_places_and_a_lost_one_follows() {
    let spec = || Spec::like_patroni(2).dcs(&json!({"synchronous_mode": "quorum"}));
    let east = Cluster::healthy(spec()).await.unwrap();
    let (primary, _) = east.roles().await.unwrap();
    primary.sql("create table marks (mark text)").await.unwrap();
    clients::tables(primary).await.unwrap();
    let hosts: Vec<String> = east.servers().iter().map(|server| server.ip().to_string()).collect();
    let source = json!({"standby_cluster": {"host": hosts.join(","), "port": primary.postgres.port()}});
    let west = Cluster::start(spec().dcs(&source)).await.unwrap();
    follows(&west, &east, "created").await;

    let file = west.nodes[0].file().display().to_string();
    interrupt_switchover(&east, &west, &file).await;

    let (history, all) = (HistoryWriter::new(Moment::now()), [east.servers(), west.servers()].concat());
    let writers = RunningClients::inserting(None, &all, &history);
    for (from, to, named) in [(&east, &west, &[file.as_str()][..]), (&west, &east, &[])] {
        let said =
            from.matriarchctl(&[&["switchover", "--force", "--to-cluster"], named].concat()).await.unwrap();
        assert_eq!(said.code, Some(0), "{said:?}\n{}{}", from.report(), to.report());
        follows(from, to, &format!("{named:?}")).await;
        let is_listed = until(TIMEOUT, "a standby that streams", async || {
            let listed = from.matriarchctl(&["list", "-f", "tsv"]).await?.out;
            Ok(listed.contains("Replica\tstreaming").then_some(()))
        });
        from.explain(is_listed.await).unwrap();
    }
    let inserts = writers.stop().await.inserts;
    let confirmed =
        inserts.iter().filter(|row| row.outcome == AttemptOutcome::Ok).map(|row| row.id.to_string());
    let (primary, _) = east.roles().await.unwrap();
    let rows: BTreeSet<String> =
        primary.sql("select id from writes").await.unwrap().concat().into_iter().collect();
    assert_eq!(confirmed.filter(|id| !rows.contains(id)).count(), 0, "of {}", rows.len());

    // The east is lost with a row that the west lacks.
    let cut = json!({"standby_cluster": {"port": 1}});
    west.patch_config_on(&west.nodes[0], &cut).await.unwrap();
    east.wait_answer(primary, "select count(*) from pg_stat_replication", "1", TIMEOUT).await.unwrap();
    primary.sql("insert into marks values ('only in the east')").await.unwrap();
    east.nodes.iter().for_each(matriarch_chaos::ClusterNode::kill);
    let said = west.matriarchctl(&["promote-cluster", "--force"]).await.unwrap();
    assert_eq!(said.code, Some(0), "{said:?}");

    let writers = RunningClients::inserting(None, &east.servers(), &HistoryWriter::new(Moment::now()));
    west.roles().await.unwrap().0.sql("truncate writes").await.unwrap();
    for node in &east.nodes {
        node.start().unwrap();
    }
    follows(&east, &west, "back").await;
    assert!(writers.stop().await.inserts.iter().all(|row| row.outcome != AttemptOutcome::Ok));
    assert_eq!(primary.cell("select count(*) from marks where mark like 'only%'").await.unwrap(), "0");
    let has_kept = until(TIMEOUT, "the last WAL of the east in the quarantine", async || {
        let mut search = std::process::Command::new("grep");
        search.args(["-rqa", "--exclude-dir=data", "--exclude=*log*", "only in the east"]).arg(&primary.dir);
        Ok(search.status()?.success().then_some(()))
    });
    east.explain(has_kept.await).unwrap();
}
