//! Bootstraps a cluster: one node runs initdb, the others clone it, and the store has the
//! configuration.
//! The tests only read, so they share their clusters.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use matriarch_chaos::cluster::spec::{REPLICATION_PASSWORD, merge};
use matriarch_chaos::{ClusterNode, Spec, StandingCluster, until};
use matriarch_core::Reason;
use serde_json::{Value, json};

use crate::common::sentences::has_sentence;

const TIMEOUT: Duration = Duration::from_secs(60);

const RULES: [&str; 2] = ["host all all all scram-sha-256", "host replication replicator all scram-sha-256"];

static CLUSTER: StandingCluster = StandingCluster::new(|| Spec::generated(3).with_real_initdb());
/// For the settings that a generated file does not have.
static LIKE_PATRONI: StandingCluster = StandingCluster::new(|| {
    Spec::like_patroni(3).local(&json!({"bootstrap": {"pg_hba": RULES}, "postgresql": {"pg_hba": null}}))
});

/// A login with a wrong password fails, both over the network and through the socket. There, only the system's user
/// `postgres` needs none, for the role of that name.
#[tokio::test]
async fn a_wrong_password_opens_nothing() {
    let cluster = CLUSTER.lend().await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let (network, socket) = (leader.postgres.ip().to_string(), leader.dir.display().to_string());
    for host in [network, socket] {
        for (password, let_in) in [("guess", false), (REPLICATION_PASSWORD, true)] {
            let mut psql = Command::new(cluster.tools.postgres.join("psql"));
            psql.args([
                "-h",
                &host,
                "-p",
                &leader.postgres.port().to_string(),
                "-dpostgres",
                "-Ureplicator",
                "-c",
                "select 1",
            ]);
            psql.env("PGPASSWORD", password);
            let ended = matriarch_chaos::cluster::process::end_of(psql, TIMEOUT).await.unwrap();
            assert_eq!(ended.code == Some(0), let_in, "{host}: {ended:?}");
        }
    }
}

/// Two of three empty nodes lose the race to initialise (P195). There is one system identifier, and
/// the store has it (P020). The other nodes clone the first one (P196, P200).
#[tokio::test]
async fn one_node_initialises_and_the_others_clone_it() {
    let cluster = CLUSTER.lend().await.unwrap();
    let mut ids = BTreeSet::new();
    for node in &cluster.nodes {
        ids.insert(node.cell("select system_identifier from pg_control_system()").await.unwrap());
    }
    let key = cluster.store.get(&cluster.key("initialize")).await.unwrap().unwrap();
    assert_eq!(ids, BTreeSet::from([key.value]));
    assert_eq!(key.lease, 0);
}

/// A normal start logs no warning about an unreachable store. It logs a warning about the store's
/// version at most once, however many connections it opens.
#[tokio::test]
async fn a_start_logs_no_line_twice() {
    let cluster = LIKE_PATRONI.lend().await.unwrap();
    // One node may have to wait for a slow store.
    let unread = |node: &ClusterNode| has_sentence(&node.whole_log(), &Reason::StoreNeverSeen);
    assert!(cluster.nodes.iter().filter(|node| unread(node)).count() <= 1, "{}", cluster.report());
    for node in &cluster.nodes {
        let settled = async || Ok(Some(node.whole_log()).filter(|log| log.contains("no action. I am")));
        let log = cluster.explain(until(TIMEOUT, "a settled member", settled).await).unwrap();
        assert!(log.matches("can expire leases too early").count() <= 1, "{log}");
    }
}

/// The options of initdb are effective: checksums, encoding and locale (P188).
#[tokio::test]
async fn the_options_of_initdb_are_effective() {
    let cluster = LIKE_PATRONI.lend().await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    assert_eq!(leader.cell("show data_checksums").await.unwrap(), "on");
    assert_eq!(leader.cell("show server_encoding").await.unwrap(), "UTF8");
    let sql = "select datcollate from pg_database where datname = 'postgres'";
    assert_eq!(leader.cell(sql).await.unwrap(), "C");
}

/// The users of the `authentication` section exist with their privileges (P193).
#[tokio::test]
async fn the_users_of_the_configuration_exist_with_their_rights() {
    let cluster = LIKE_PATRONI.lend().await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let sql = "select rolname, rolsuper, rolreplication, rolcanlogin from pg_roles \
               where rolname in ('postgres', 'replicator', 'rewinder') order by 1";
    let rows = leader.sql(sql).await.unwrap();
    assert_eq!(
        rows,
        [["postgres", "t", "t", "t"], ["replicator", "f", "t", "t"], ["rewinder", "f", "f", "t"]]
    );
    let sql = "select count(*) from pg_proc where proname in ('pg_ls_dir', 'pg_stat_file', 'pg_read_binary_file') \
               and has_function_privilege('rewinder', oid, 'execute')";
    assert!(leader.cell(sql).await.unwrap().parse::<u8>().unwrap() >= 4);
}

/// The lines of `bootstrap.pg_hba` are in pg_hba.conf on every node (P202).
#[tokio::test]
async fn the_bootstrap_access_rules_are_there() {
    let cluster = LIKE_PATRONI.lend().await.unwrap();
    for node in &cluster.nodes {
        let text = std::fs::read_to_string(node.data().join("pg_hba.conf")).unwrap();
        for rule in RULES {
            assert!(text.lines().any(|line| rule == line), "{}: {text}", node.name);
        }
    }
}

/// The `config` key has the settings of `bootstrap.dcs` (P022), and `GET /config` returns them
/// (P078).
#[tokio::test]
async fn the_shared_configuration_is_that_of_the_file() {
    let cluster = LIKE_PATRONI.lend().await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let key = cluster.store.get(&cluster.key("config")).await.unwrap().unwrap();
    let stored: Value = serde_json::from_str(&key.value).unwrap();
    assert_eq!(leader.get("/config").await.unwrap().json(), stored);
    // Every setting of the file must be there. Defaults may be there too.
    let mut merged = stored.clone();
    merge(&mut merged, &cluster.spec.dcs);
    assert_eq!(merged, stored);
    assert_eq!(stored["postgresql"]["parameters"]["max_connections"], "50");
}

/// Each member publishes what others need (P010), and a standby its WAL positions (P017). An idle
/// cluster does not write these keys again (P018, P005).
#[tokio::test]
async fn members_tell_what_others_need_and_write_nothing_when_idle() {
    let cluster = CLUSTER.lend().await.unwrap().without_clients("the cluster must be idle");
    let (leader, _) = cluster.roles().await.unwrap();
    let timeline = leader.timeline().await.unwrap();
    for node in &cluster.nodes {
        let key = cluster.key(&format!("members/{}", node.name));
        // If the server is too busy to answer, its state is unknown for a moment.
        let leads = node.name == leader.name;
        let running = until(TIMEOUT, "the record of a running server", async || {
            let record = cluster.store.get(&key).await?.map(|record| record.value).unwrap_or_default();
            let member: Value = serde_json::from_str(&record)?;
            let well = member["state"] == "running" && (leads || member["replication_state"] == "streaming");
            Ok(well.then_some(member))
        });
        let member = cluster.explain(running.await).unwrap();
        assert_eq!(member["conn_url"], format!("postgres://{}/postgres", node.postgres));
        assert_eq!(member["api_url"], format!("https://{}/patroni", node.rest));
        assert_eq!((&member["state"], &member["version"]), (&json!("running"), &json!("4.1.5")));
        assert_eq!(member["role"], if node.name == leader.name { "primary" } else { "replica" });
        assert!(member["xlog_location"].is_u64() && member["timeline"] == timeline, "{member}");
        if node.name != leader.name {
            assert_eq!(member["replication_state"], "streaming", "{member}");
            assert!(member["receive_lsn"].is_u64() && member["replay_lsn"].is_u64(), "{member}");
        }
    }
    let before = cluster.store.get(&cluster.key("leader")).await.unwrap().unwrap();
    let revision = quiet(&cluster).await.unwrap();
    let after = cluster.store.get(&cluster.key("leader")).await.unwrap().unwrap();
    assert_eq!(
        (before.modified, before.created),
        (after.modified, after.created),
        "the store is at {revision}"
    );
}

/// Waits until the store was not written to for five seconds.
async fn quiet(cluster: &matriarch_chaos::Cluster) -> anyhow::Result<u64> {
    let mut last = (cluster.store.revision().await?, matriarch_dcs::Moment::now());
    until(TIMEOUT, "five seconds without a write to the store", async || {
        let revision = cluster.store.revision().await?;
        if revision != last.0 {
            last = (revision, matriarch_dcs::Moment::now());
        }
        Ok((matriarch_dcs::Moment::now().since(last.1) > Duration::from_secs(5)).then_some(revision))
    })
    .await
}

/// The leader has one active replication slot for each other member, and no other slots (P257).
#[tokio::test]
async fn the_leader_has_a_slot_for_each_member() {
    let cluster = CLUSTER.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let slots = until(TIMEOUT, "slots in use", async || {
        let rows = leader.sql("select slot_name from pg_replication_slots where active order by 1").await?;
        Ok((rows.len() == replicas.len()).then_some(rows.concat()))
    });
    let names: Vec<String> = replicas.iter().map(|node| node.name.clone()).collect();
    assert_eq!(cluster.explain(slots.await).unwrap(), names);
}

/// The password file of a standby is private and contains the replication user (P133).
#[tokio::test]
async fn password_files_are_private() {
    let cluster = CLUSTER.lend().await.unwrap();
    let (_, replicas) = cluster.roles().await.unwrap();
    for replica in replicas {
        let file = replica.dir.join("pgpass");
        let mode = std::fs::metadata(&file).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(text.contains("replicator") && text.contains(REPLICATION_PASSWORD), "{text}");
    }
}
