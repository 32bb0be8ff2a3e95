//! `matriarch doctor` on a healthy host and on hosts with one problem each. It reports each problem
//! and changes nothing.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use matriarch_chaos::cluster::process::{ProgramOutput, end_of};
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::{Value, json};

use crate::{ONE, THREE};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Ends of files that the running daemon may create at any time. It replaces its files with temporary
/// ones.
const OF_DAEMON: [&str; 10] = [
    ".key",
    ".matriarch-new",
    ".approvals",
    ".audit",
    ".decisions",
    ".known",
    ".pages",
    ".promise",
    ".promoted",
    ".secret",
];

/// Runs the doctor as the user of the node.
async fn doctor(program: &Path, node: &ClusterNode) -> ProgramOutput {
    let mut command = Command::new(program);
    command.arg("doctor").arg(node.file()).current_dir("/tmp");
    RunAs::choose().unwrap().apply(&mut command);
    end_of(command, TIMEOUT).await.unwrap()
}

fn names(node: &ClusterNode) -> BTreeSet<String> {
    let entries = node.dir.read_dir().unwrap().map(|entry| entry.unwrap().file_name());
    let entries = entries.map(|name| name.to_string_lossy().into_owned());
    entries.filter(|name| !OF_DAEMON.iter().any(|end| name.ends_with(end))).collect()
}

#[tokio::test]
async fn a_running_node_has_no_problems() {
    let cluster = ONE.lend().await.unwrap();
    let node = &cluster.nodes[0];
    let before = names(node);
    let said = doctor(&cluster.binary("matriarch"), node).await;
    assert_eq!(said.code, Some(0), "{}{}", said.out, said.err);
    for words in
        ["has all its programs", "n1 leads the cluster demo", "this node is running (process ", "in one step"]
    {
        assert!(said.out.contains(words), "{words:?} in {}", said.out);
    }
    assert_eq!(names(node), before, "something was left behind");
}

/// Checks that these settings cause exactly one problem with this text. `undo` removes them again.
async fn finds(cluster: &Cluster, settings: &Value, undo: &Value, words: &str) {
    let node = &cluster.nodes[0];
    node.edit(settings).unwrap();
    let said = doctor(&cluster.binary("matriarch"), node).await;
    let lines = || said.out.lines().filter(|line| line.starts_with("problem "));
    assert!(said.code == Some(1) && lines().any(|line| line.contains(words)), "{words:?} in {}", said.out);
    assert_eq!(lines().count(), 1, "{}", said.out);
    node.edit(undo).unwrap();
}

#[tokio::test]
async fn the_faults_of_a_cluster_on_etcd_are_reported() {
    let spec = Spec { cached_initdb: true, ..Spec::like_patroni(2) }.dcs(&archive("/not/there %p"));
    let cluster = Cluster::in_slot(spec.own("it begins before the first start")).await.unwrap();
    each_fault_of_a_host_has_its_line(&cluster).await;
    for node in &cluster.nodes {
        node.start().unwrap();
        cluster.wait_leader(&[], TIMEOUT).await.unwrap();
    }
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    an_archive_command_that_does_not_exist_is_reported(&cluster).await;
    a_silent_member_and_a_failing_archive_are_reported(&cluster).await;
}

fn archive(command: &str) -> Value {
    json!({"postgresql": {"parameters": {"archive_mode": "on", "archive_command": command}}})
}

/// Kills a node. After `meanwhile`, its record ends with its lease.
async fn kill_and_forget(cluster: &Cluster, node: &ClusterNode, meanwhile: impl Future<Output = ()>) {
    let key = cluster.key(&format!("members/{}", node.name));
    let lease = cluster.store.get(&key).await.unwrap().unwrap().lease;
    node.kill();
    meanwhile.await;
    let is_gone = until(TIMEOUT, "the end of its record", async || {
        if cluster.store.get(&key).await?.is_none() {
            return Ok(Some(()));
        }
        cluster.store.revoke(lease).await.map(|()| None)
    });
    is_gone.await.unwrap();
}

async fn each_fault_of_a_host_has_its_line(cluster: &Cluster) {
    let (node, matriarch) = (&cluster.nodes[0], cluster.binary("matriarch"));
    let right = std::fs::read(node.file()).unwrap();
    let good = doctor(&matriarch, node).await;
    assert_eq!(good.code, Some(0), "{}{}", good.out, good.err);
    assert!(good.out.contains("the ports are free"), "{}", good.out);

    let required = json!({"watchdog": {"mode": "required", "device": "/dev/no-such-watchdog"}});
    finds(cluster, &required, &json!({"watchdog": null}), "/dev/no-such-watchdog cannot be used").await;
    // On another file system no built-in driver can make snapshots.
    let elsewhere =
        json!({"matriarch": {"rewind": "snapshot", "quarantine_dir": "/dev/shm/no-such-quarantine"}});
    finds(cluster, &elsewhere, &json!({"matriarch": null}), "no driver works here").await;

    let hook = |command: Value| json!({"postgresql": {"pre_promote": command}});
    finds(cluster, &hook(json!("/not/there")), &hook(Value::Null), "postgresql.pre_promote").await;

    let listener = TcpListener::bind(node.postgres).unwrap();
    finds(cluster, &json!({}), &json!({}), "is used by another program").await;
    matriarch_dcs::test_ports::close(listener).unwrap();
    // The file was copied from another host. No host has an address of this network (RFC 5737).
    let listen = |address: String| json!({"postgresql": {"listen": address}});
    let (copied, own) = (listen("192.0.2.1:5432".to_owned()), listen(node.postgres.to_string()));
    finds(cluster, &copied, &own, "postgresql.listen: 192.0.2.1:5432 is not an address of this host").await;

    let log = format!("{}.log", node.data().display());
    std::fs::write(&log, "").unwrap();
    std::fs::set_permissions(&log, std::os::unix::fs::PermissionsExt::from_mode(0o400)).unwrap();
    finds(cluster, &json!({}), &json!({}), &format!("{log} cannot be opened")).await;
    std::fs::remove_file(&log).unwrap();

    std::fs::create_dir(node.data()).unwrap();
    RunAs::choose().unwrap().own(&node.data()).unwrap();
    std::fs::write(node.data().join("PG_VERSION"), "9.6\n").unwrap();
    finds(cluster, &json!({}), &json!({}), "are of PostgreSQL 9.6").await;
    std::fs::remove_file(node.data().join("PG_VERSION")).unwrap();
    std::os::unix::fs::symlink("/usr/share", node.data().join("pg_wal")).unwrap();
    let said = doctor(&matriarch, node).await;
    assert!(
        said.out.contains("/usr/share cannot be moved aside, because this user cannot write"),
        "{}",
        said.out
    );
    std::fs::remove_file(node.data().join("pg_wal")).unwrap();

    let alone = cluster.dir().join("alone");
    std::fs::create_dir(&alone).unwrap();
    std::fs::copy(&matriarch, alone.join("matriarch")).unwrap();
    let said = doctor(&alone.join("matriarch"), node).await;
    assert!(said.code == Some(1) && said.out.contains("install matriarch-fencer"), "{}", said.out);

    let closed_port = format!("{}:1", node.postgres.ip());
    node.edit(&json!({"etcd3": {"hosts": [closed_port]}})).unwrap();
    let said = doctor(&matriarch, node).await;
    assert!(said.code == Some(1) && said.out.contains("problem  etcd at "), "{}", said.out);
    std::fs::write(node.file(), right).unwrap();
}

async fn a_silent_member_and_a_failing_archive_are_reported(cluster: &Cluster) {
    let matriarch = cluster.binary("matriarch");
    let (leader, others) = cluster.roles().await.unwrap();
    let says = async |words: &str| {
        let said = until(TIMEOUT, words, async || {
            let said = doctor(&matriarch, leader).await;
            Ok(said.out.contains(words).then_some(said))
        });
        cluster.explain(said.await).unwrap()
    };
    cluster.patch_config(&archive("false")).await.unwrap();
    cluster.wait_answer(leader, "select failed_count > 0 from pg_stat_archiver", "t", TIMEOUT).await.unwrap();
    let said = says("problem  WAL archiving is failing, most recently at ").await;
    assert!(
        said.code == Some(1) && said.out.contains(&format!("answer: {}", others[0].name)),
        "{}",
        said.out
    );

    cluster.patch_config(&archive("true")).await.unwrap();
    assert_eq!(says("ok       WAL archiving works: ").await.code, Some(0));
    let is_silent = async {
        says(&format!("warning  {} does not answer (", others[0].name)).await;
    };
    kill_and_forget(cluster, others[0], is_silent).await;
    says(&format!("warning  earlier members that are missing now: {};", others[0].name)).await;
}

/// `pg_stat_archiver` does not count these failures.
async fn an_archive_command_that_does_not_exist_is_reported(cluster: &Cluster) {
    let node = &cluster.nodes[0];
    // Postgres does not end a segment that is empty.
    node.sql("create table written ()").await.unwrap();
    let segment = node.cell("select pg_walfile_name(pg_switch_wal())").await.unwrap();
    let ready = std::fs::File::open(node.data().join(format!("pg_wal/archive_status/{segment}.ready")));
    ready.unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    finds(cluster, &json!({}), &json!({}), "waiting for the archive since 19").await;
}

#[tokio::test]
async fn the_faults_of_an_embedded_store_are_reported() {
    let cluster = THREE.lend().await.unwrap();
    let (leader, others) = cluster.roles().await.unwrap();
    let (dead, matriarch) = (others[0], cluster.binary("matriarch"));
    kill_and_forget(&cluster, dead, async {}).await;
    let said = doctor(&matriarch, leader).await;
    assert!(said.code == Some(0) && said.out.contains("matriarch is not running there"), "{}", said.out);

    let taken = TcpListener::bind((dead.postgres.ip(), 0)).unwrap();
    let bind_addr = taken.local_addr().unwrap().to_string();
    dead.edit(&json!({"raft": {"password": "not the password of the others", "password_file": null, "bind_addr": bind_addr}}))
        .unwrap();
    let said = doctor(&matriarch, dead).await;
    for words in ["the same raft.password", "is used by another program"] {
        assert!(
            said.out.lines().any(|line| line.starts_with("problem") && line.contains(words)),
            "{}",
            said.out
        );
    }
}
