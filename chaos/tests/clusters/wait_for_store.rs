//! A daemon that has not reached the store since its start.

use std::time::Duration;

use matriarch_chaos::{Cluster, HaProgram, Spec, until};

use crate::custom_methods::as_operator;

const TIMEOUT: Duration = Duration::from_secs(60);

/// For example, `postgresql.service` starts the old primary after a reboot. No fencer guards that server.
#[tokio::test]
async fn each_primary_that_another_program_starts_is_stopped() {
    let cluster = Cluster::healthy(Spec::new(HaProgram::Matriarch, 1)).await.unwrap();
    let node = &cluster.nodes[0];
    node.stop(TIMEOUT).await.unwrap();
    cluster.store.freeze().unwrap();
    node.start().unwrap();
    let (bin, data) = (cluster.tools.postgres.display(), node.data());
    for stops in 1..=2 {
        as_operator(&format!("{bin}/pg_ctl -D {0} -l {0}.log -W start", data.display())).await;
        let stopped = until(TIMEOUT, "the stop", async || {
            let is_logged = node.log().matches("Postgres is stopped: the store").count() == stops;
            Ok((is_logged && node.postmaster().is_none()).then_some(()))
        });
        cluster.explain(stopped.await).unwrap();
    }
}

/// The operator prepares a takeover, and the server was down at the start of the daemon.
#[tokio::test]
async fn a_server_that_was_never_in_a_cluster_is_not_stopped() {
    let cluster = Cluster::in_slot(Spec::new(HaProgram::Matriarch, 1)).await.unwrap();
    let node = &cluster.nodes[0];
    let (bin, data) = (cluster.tools.postgres.display(), node.data());
    as_operator(&format!("{bin}/initdb -D {} --no-sync > /dev/null", data.display())).await;
    cluster.store.freeze().unwrap();
    node.start().unwrap();
    let waits =
        until(TIMEOUT, "the REST API", async || Ok((node.code("/liveness").await != 0).then_some(())));
    cluster.explain(waits.await).unwrap();
    let options = format!("-c listen_addresses= -k {}", node.dir.display());
    as_operator(&format!("{bin}/pg_ctl -D {0} -l {0}.log -o '{options}' -w start", data.display())).await;
    let postmaster = node.postmaster();
    // A daemon that ends without the store checks for a primary once more.
    node.stop(TIMEOUT).await.unwrap();
    assert!(postmaster.is_some() && node.postmaster() == postmaster, "{}", node.log());
}
