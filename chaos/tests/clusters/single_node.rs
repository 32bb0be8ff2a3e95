//! Features of a single node: `post_bootstrap`, the Unix socket, a scheduled restart and a smart shutdown.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use matriarch_chaos::cluster::process;
use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::{Cluster, Spec, until};
use rustix::process::Signal;
use serde_json::json;

use crate::ONE;
use crate::store_migration::records_are_backed_up_and_restored;

const TIMEOUT: Duration = Duration::from_secs(60);

/// In strict mode a commit waits for a standby, but none can join until `post_bootstrap` has ended (F25). The cluster
/// has two nodes that have never run. `start` starts the first one.
pub async fn post_bootstrap_does_not_wait_for_a_standby_in_strict_mode(
    cluster: &Cluster,
    start: impl Future<Output = ()>,
) {
    let [first, second] = &cluster.nodes[..] else { panic!("two nodes") };
    let psql = cluster.tools.postgres.join("psql");
    let command = format!("{} -c 'create table seed as select 7 as n'", psql.display());
    let strict = json!({"synchronous_mode": true, "synchronous_mode_strict": true});
    first.edit(&json!({"bootstrap": {"post_bootstrap": command, "dcs": strict}})).unwrap();
    start.await;
    cluster.wait_leader(&[], TIMEOUT).await.unwrap();
    second.start().unwrap();
    cluster.wait_answer(second, "select n from seed", "7", TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn a_single_node_is_bootstrapped_and_its_store_is_restored() {
    let spec = Spec::generated(1).own("it tests the bootstrap, and its store goes back in time");
    let cluster = Cluster::in_slot(spec).await.unwrap();
    the_operators_command_runs_once_and_the_socket_is_used(&cluster).await;
    records_are_backed_up_and_restored(&cluster).await;
}

/// `post_bootstrap` runs once. It gets the connection string as its last argument and the password
/// in PGPASSFILE (P192). It may create roles itself, as scripts for Patroni do. With
/// `use_unix_socket` the daemon connects through the socket (P136).
async fn the_operators_command_runs_once_and_the_socket_is_used(cluster: &Cluster) {
    let node = &cluster.nodes[0];
    let psql = cluster.tools.postgres.join("psql");
    let (script, out) = (node.dir.join("after.sh"), node.dir.join("after.txt"));
    let text = format!(
        "#!/bin/sh\n{{ echo \"$# $*\"; cat \"$PGPASSFILE\"; }} >> {}\n\
         exec {} \"$2\" -c 'create role replicator login'\n",
        out.display(),
        psql.display()
    );
    std::fs::write(&script, text).unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    node.edit(&json!({
        "bootstrap": {"post_bootstrap": format!("{} one", script.display())},
        "postgresql": {"use_unix_socket": true},
    }))
    .unwrap();
    node.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();

    let told = std::fs::read_to_string(&out).unwrap();
    let (arguments, passwords) = told.split_once('\n').unwrap();
    assert!(arguments.starts_with("2 one "), "{told}");
    assert!(arguments.contains("user=postgres") && arguments.contains("dbname=postgres"), "{told}");
    assert!(
        !arguments.contains(matriarch_chaos::cluster::spec::SUPERUSER_PASSWORD),
        "the password is an argument: {told}"
    );
    assert!(
        passwords.contains(&format!(":postgres:{}", matriarch_chaos::cluster::spec::SUPERUSER_PASSWORD)),
        "{told}"
    );

    let by_socket = until(TIMEOUT, "a session through the socket", async || {
        let sql = "select count(*) from pg_stat_activity where client_addr is null and backend_type = 'client backend' \
                   and application_name <> ''";
        Ok((node.cell(sql).await? != "0").then_some(()))
    });
    cluster.explain(by_socket.await).unwrap();

    node.stop(TIMEOUT).await.unwrap();
    node.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(std::fs::read_to_string(&out).unwrap(), told, "it ran a second time");
}

/// Only one restart can be scheduled (202, then 409). It is in the member key (P015), can be
/// deleted (200, then 404), and runs at its time (P098).
#[tokio::test]
async fn a_scheduled_restart_waits_for_its_time() {
    let cluster = ONE.lend().await.unwrap();
    let node = &cluster.nodes[0];
    let started = async || node.cell("select pg_postmaster_start_time()").await;
    let at = async |seconds: u32| {
        let sql = format!(
            "select to_char(now() at time zone 'utc' + interval '{seconds} s', 'YYYY-MM-DD\"T\"HH24:MI:SS\"+00:00\"')"
        );
        node.cell(&sql).await.map(|at| json!({"schedule": at}))
    };
    let ask = async |method, body| {
        let answer = node.send(method, "/restart", &body).await.unwrap();
        (answer.status, answer.body)
    };
    let published = async || {
        let member =
            cluster.store.get(&cluster.key("members/n1")).await?.map(|key| key.value).unwrap_or_default();
        anyhow::Ok(member.contains("scheduled_restart"))
    };
    let before = started().await.unwrap();
    let late = at(3600).await.unwrap();
    assert_eq!(ask("POST", late.clone()).await, (202, "Restart scheduled".to_owned()));
    assert_eq!(ask("POST", late).await, (409, "Another restart is already scheduled".to_owned()));
    let shown = until(TIMEOUT, "the schedule in the record", async || Ok(published().await?.then_some(())));
    cluster.explain(shown.await).unwrap();
    assert_eq!(ask("DELETE", json!({})).await, (200, "scheduled restart deleted".to_owned()));
    assert_eq!(ask("DELETE", json!({})).await, (404, "no restarts are scheduled".to_owned()));
    let gone = until(TIMEOUT, "the end of the schedule", async || Ok((!published().await?).then_some(())));
    cluster.explain(gone.await).unwrap();
    assert_eq!(started().await.unwrap(), before);

    let soon = at(4).await.unwrap();
    assert_eq!(ask("POST", soon).await.0, 202);
    let restarted = until(TIMEOUT, "the restart", async || Ok((started().await? != before).then_some(())));
    cluster.explain(restarted.await).unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert_eq!(ask("DELETE", json!({})).await.0, 404);
}

#[tokio::test]
async fn a_smart_shutdown_does_not_wait_for_idle_clients() {
    let cluster = ONE.lend().await.unwrap();
    let node = &cluster.nodes[0];
    let (_idle, before) = (SqlSession::open(node.postgres, TIMEOUT).await.unwrap(), node.postmaster());
    process::signal(before.unwrap(), Signal::TERM);
    let is_back = async || {
        node.sql("create table if not exists orders ()").await?;
        Ok((node.postmaster() != before).then_some(()))
    };
    cluster.explain(until(TIMEOUT, "a write on the next server", is_back).await).unwrap();
}
