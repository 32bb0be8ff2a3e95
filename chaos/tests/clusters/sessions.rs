//! A session through the printed URI or through a pool is a real session. `sessions.py` has a test for each kind of
//! state.

use std::process::Command;
use std::time::Duration;

use matriarch_chaos::cluster::process;
use matriarch_chaos::cluster::setup::python_with;
use matriarch_chaos::{Cluster, until};
use serde_json::json;

const TIMEOUT: Duration = Duration::from_secs(300);

/// Waits until `count` members have published a pool.
async fn wait_for_pools(cluster: &Cluster, count: usize) {
    let published = until(TIMEOUT, "the pools", async || {
        let printed = cluster.matriarchctl(&["connection-string", "--pool"]).await?;
        Ok((printed.out.matches("6432").count() == count).then_some(()))
    });
    cluster.explain(published.await).unwrap();
}

#[tokio::test]
async fn the_state_of_a_session_stays_with_its_client() {
    let python = python_with("psycopg2-binary", "2.9.10").await.unwrap();
    let cluster = crate::THREE.lend().await.unwrap();
    cluster.patch_config(&json!({"pgbouncer": {"port": 6432}})).await.unwrap();
    wait_for_pools(&cluster, 3).await;
    let added = cluster.matriarchctl(&["database", "add", "sessions"]).await.unwrap();
    let (printed, (leader, standbys)) = (added.out.trim(), cluster.roles().await.unwrap());
    assert_eq!(printed.matches(":5432").count(), 3, "{added:?}");
    leader.sql("create role sessions_reader role sessions").await.unwrap();

    let (login, root) = (printed.split_once('@').unwrap().0, leader.root_certificate());
    let pool = format!(
        "{login}@{}:6432/sessions?sslmode=verify-ca&sslrootcert={}",
        standbys[0].postgres.ip(),
        root.display()
    );
    for uri in [printed, &pool] {
        let logs_in = until(TIMEOUT, "a login", async || {
            let mut psql = Command::new(cluster.tools.postgres.join("psql"));
            psql.args(["-Xc", "select", uri]);
            process::run(psql, TIMEOUT).await.map(Some)
        });
        cluster.explain(logs_in.await).unwrap();
        let mut tests = Command::new(&python);
        tests.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clusters/sessions.py"));
        tests.arg(&cluster.tools.postgres).arg(uri);
        process::run(tests, TIMEOUT).await.unwrap_or_else(|error| panic!("{uri}: {error:#}"));
    }

    let undo = json!({"pgbouncer": null, "databases": {"sessions": null}, "roles": {"sessions": null}});
    cluster.patch_config(&undo).await.unwrap();
    wait_for_pools(&cluster, 0).await;
    leader.sql("drop database sessions with (force)").await.unwrap();
    leader.sql("drop role sessions, sessions_reader").await.unwrap();
}
