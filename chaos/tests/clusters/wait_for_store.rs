//! A daemon that has not reached the store since its start.

use std::time::Duration;

use chaos::{Cluster, HaProgram, Spec, until};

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
