//! matriarch is started beside a server that already serves clients. The server must not be stopped,
//! whatever is wrong, and becomes the leader's without a restart after the correction.

use std::path::{Path, PathBuf};
use std::time::Duration;

use matriarch_chaos::cluster::spec::{REPLICATION_PASSWORD, SUPERUSER_PASSWORD};
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::json;

use crate::custom_methods::{as_operator, shared, start_by_hand};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Failing work is shown after a minute.
const TOLD: Duration = Duration::from_secs(120);

/// Creates a server as an operator would and starts it at this address. The files are in `data`.
async fn serve(cluster: &Cluster, data: &Path, address: std::net::SocketAddr, more: &str) {
    let (bin, at, socket) =
        (cluster.tools.postgres.display(), data.display(), data.parent().unwrap().display());
    let (host, port) = (address.ip(), address.port());
    as_operator(&format!(
        "set -e\n{bin}/initdb -D {at} -U postgres -E UTF8 --locale=C --auth=trust > /dev/null\n\
         cat >> {at}/postgresql.conf <<end\nlisten_addresses = '{host}'\nport = {port}\nunix_socket_directories = '{socket}'\n{more}\nend\n\
         cat > {at}/pg_hba.conf <<end\nlocal all all trust\nhost all all 127.0.0.0/8 scram-sha-256\n\
         host replication all 127.0.0.0/8 scram-sha-256\nend\n\
         {bin}/pg_ctl -D {at} -w -l {socket}/by-hand.log start > /dev/null\n\
         {bin}/psql -X -q -h {socket} -p {port} -U postgres -c \"alter role postgres password '{SUPERUSER_PASSWORD}'\" postgres"
    ))
    .await;
}

async fn leads(cluster: &Cluster, node: &ClusterNode) {
    let leads = until(TIMEOUT, "the server as the leader's", async || {
        Ok((node.code("/primary").await == 200).then_some(()))
    });
    cluster.explain(leads.await).unwrap();
}

#[tokio::test]
async fn a_server_takes_writes_until_it_can_be_taken_over() {
    let cluster =
        Cluster::in_slot(Spec::like_patroni(1).own("it begins beside a running server")).await.unwrap();
    let node = &cluster.nodes[0];
    serve(&cluster, &node.data(), node.postgres, "").await;
    node.sql("create table kept (id int); create role replicator login password 'another'").await.unwrap();
    let postmaster = node.postmaster();
    assert!(postmaster.is_some());
    a_store_that_is_away_at_the_first_start_ends_no_writes(&cluster, node).await;
    a_role_without_replication_ends_no_writes(&cluster, node).await;
    a_wrong_replication_password_ends_no_writes(&cluster, node).await;
    leads(&cluster, node).await;
    assert_eq!(node.postmaster(), postmaster, "{}", cluster.report());
}

/// The replication role is wrong. The server must go on, and `why` must say what to correct.
async fn goes_on(cluster: &Cluster, node: &ClusterNode, words: &str, correction: &str) {
    let told = until(TIMEOUT, words, async || {
        let because = node.get("/why").await?.json()["because"].as_str().unwrap_or_default().to_owned();
        Ok(because.contains(words).then_some(()))
    });
    cluster.explain(told.await).unwrap();
    assert_eq!(node.code("/primary").await, 503);
    node.sql("insert into kept values (1)").await.unwrap();
    node.sql(correction).await.unwrap();
}

async fn a_wrong_replication_password_ends_no_writes(cluster: &Cluster, node: &ClusterNode) {
    let correction = format!("alter role replicator password '{REPLICATION_PASSWORD}'");
    goes_on(cluster, node, "replicator cannot log in (password authentication failed", &correction).await;
}

async fn a_role_without_replication_ends_no_writes(cluster: &Cluster, node: &ClusterNode) {
    goes_on(cluster, node, "replicator may not replicate: ALTER ROLE", "alter role replicator replication")
        .await;
}

/// The store has never answered. The server goes on, and `list`, `why`, health checks and metrics
/// say what the node waits for.
async fn a_store_that_is_away_at_the_first_start_ends_no_writes(cluster: &Cluster, node: &ClusterNode) {
    cluster.store.freeze().unwrap();
    node.start().unwrap();
    let told = until(TOLD, "the metric", async || {
        Ok(Some(node.get("/metrics").await?.body).filter(|page| page.contains("what=\"reach the store\"")))
    });
    let metrics = cluster.explain(told.await).unwrap();
    assert!(
        metrics.contains("matriarch_retrying{") && metrics.contains("correct the section etcd3"),
        "{metrics}"
    );
    for path in ["/primary", "/replica", "/health", "/readiness"] {
        assert_eq!(node.code(path).await, 503, "{path}");
    }
    assert_eq!(node.code("/liveness").await, 200);
    let said = node.get("/patroni").await.unwrap().json();
    assert_eq!(said["patroni"]["retrying"][0]["what"], "reach the store", "{said}");
    let refused = node.send("POST", "/restart", &json!({})).await.unwrap();
    assert!(refused.status == 503 && refused.body.contains("waits for the store"), "{refused:?}");
    for command in ["list", "why"] {
        let done = cluster.matriarchctl(&[command]).await.unwrap();
        assert_eq!(done.code, Some(0), "{command}: {done:?}");
        let told = done.err.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(done.out.contains("n1") && told.contains("to reach the store"), "{command}: {done:?}");
    }
    node.sql("insert into kept values (1)").await.unwrap();
    cluster.store.thaw();
}

#[allow(clippy::disallowed_methods, reason = "a link that was wrong: the test plays the operator")]
fn point(link: &Path, to: &Path) {
    drop(std::fs::remove_file(link));
    std::os::unix::fs::symlink(to, link).unwrap();
}

/// The first server is that of a Debian package: its configuration names a data directory.
#[tokio::test]
async fn a_server_that_was_taken_over_is_copied_safely() {
    let cluster =
        Cluster::in_slot(Spec::like_patroni(2).own("it begins beside a running server")).await.unwrap();
    let [first, second] = &cluster.nodes[..] else { panic!("two nodes") };
    // Both hosts have this path. Here it is a link, which changes before a node starts.
    let place = shared(&cluster, "lib").join("main");
    point(&place, &first.data());
    let more = format!("data_directory = '{}'", place.display());
    serve(&cluster, &first.data(), first.postgres, &more).await;
    let postmaster = first.postmaster();
    first.start().unwrap();
    leads(&cluster, first).await;
    assert_eq!(first.postmaster(), postmaster, "{}", cluster.report());
    a_copy_leaves_the_server_at_the_copied_path_alone(&cluster, first, second, &place).await;
}

/// On the second host another server runs at the path that the first one names. The copy must use its own directory.
async fn a_copy_leaves_the_server_at_the_copied_path_alone(
    cluster: &Cluster,
    first: &ClusterNode,
    second: &ClusterNode,
    place: &Path,
) {
    let package: PathBuf = shared(cluster, "package").join("main");
    let address = std::net::SocketAddr::from((cluster.net().address(50), first.postgres.port()));
    serve(cluster, &package, address, "").await;
    point(place, &package);
    let theirs = std::fs::read_to_string(package.join("postmaster.pid")).unwrap();
    second.start().unwrap();
    cluster.wait_streaming(second, first, TIMEOUT).await.unwrap();
    let data = second.data().display().to_string();
    assert_eq!(second.cell("show data_directory").await.unwrap(), data);

    // The path does not exist at all.
    point(place, Path::new("/nowhere"));
    second.stop(TIMEOUT).await.unwrap();
    second.start().unwrap();
    cluster.wait_streaming(second, first, TIMEOUT).await.unwrap();
    assert_eq!(std::fs::read_to_string(package.join("postmaster.pid")).unwrap(), theirs);
    assert!(!package.join("standby.signal").exists());
}

/// The server ran without `wal_log_hints` when it failed. A later start by hand turns that on in `pg_control`.
#[tokio::test]
async fn wal_without_hint_bits_is_not_rewound() {
    let cluster =
        &Cluster::in_slot(Spec::like_patroni(2).own("it begins beside a running server")).await.unwrap();
    let [old, new] = &cluster.nodes[..] else { panic!("two nodes") };
    serve(cluster, &old.data(), old.postgres, "").await;
    old.start().unwrap();
    leads(cluster, old).await;
    new.start().unwrap();
    let has_checksums = old.cell("show data_checksums").await.unwrap() == "on";
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    old.kill();
    leads(cluster, new).await;
    start_by_hand(cluster, old).await;
    old.start().unwrap();
    // They are the default since Postgres 18, and make the rewind safe.
    if has_checksums {
        cluster.wait_healthy(TIMEOUT).await.unwrap();
    } else {
        cluster.wait_log(old, "wal_log_hints was off", TIMEOUT).await.unwrap();
    }
}
