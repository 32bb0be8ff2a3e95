//! A cluster and its standby cluster change places, and a lost one comes back.

use std::collections::BTreeSet;
use std::time::Duration;

use matriarch_chaos::workload::clients::{self, RunningClients};
use matriarch_chaos::workload::history::{AttemptOutcome, HistoryWriter};
use matriarch_chaos::{Cluster, Spec, until};
use matriarch_dcs::Moment;
use serde_json::json;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Waits until all members of `standby` have a new row of `primary`.
async fn follows(standby: &Cluster, primary: &Cluster, mark: &str) {
    let (leader, _) = primary.roles().await.unwrap();
    leader.sql(&format!("insert into marks values ('{mark}')")).await.unwrap();
    for node in &standby.nodes {
        let sql = format!("select pg_is_in_recovery() from marks where mark = '{mark}'");
        standby.wait_answer(node, &sql, "t", TIMEOUT).await.unwrap();
    }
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

    let (history, all) = (HistoryWriter::new(Moment::now()), [east.servers(), west.servers()].concat());
    let writers = RunningClients::inserting(None, &all, &history);
    let file = west.nodes[0].file().display().to_string();
    for (from, to, named) in [(&east, &west, &[file.as_str()][..]), (&west, &east, &[])] {
        let said =
            from.matriarchctl(&[&["switchover", "--force", "--to-cluster"], named].concat()).await.unwrap();
        assert_eq!(said.code, Some(0), "{said:?}\n{}{}", from.report(), to.report());
        follows(from, to, &format!("{named:?}")).await;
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
