//! Faults that slow a cluster down, but do not stop it. None of them may cause a failover.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_dcs::Moment;

use crate::cluster::node::ClusterNode;
use crate::cluster::sql::SqlSession;
use crate::fault::{self, Fault, FaultTarget, FaultedCluster, ScheduledFault};

/// How long the faults are repeated.
const DURATION: Duration = Duration::from_secs(300);
/// Pause between two faults.
const PAUSE: Duration = Duration::from_secs(3);
/// Time limit for a statement.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Each fault, with its target and its duration in milliseconds.
const FAULTS: [(Fault, FaultTarget, u64); 5] = [
    (Fault::DiskStalls, FaultTarget::Leader, 2000),
    (Fault::PacketsDelayed(100), FaultTarget::Leader, 10_000),
    (Fault::DiskStalls, FaultTarget::Replica, 2000),
    (Fault::BusyCpus, FaultTarget::Leader, 10_000),
    (Fault::PacketsLost(1), FaultTarget::Leader, 10_000),
];

/// Takes locks until the lock table is full, and keeps them for 5 s.
const FILL_LOCK_TABLE: &str = "do $$ begin \
    perform pg_advisory_lock(n) from generate_series(1, 100000000) n; \
    exception when out_of_memory then perform pg_sleep(5); end $$";

/// Injects the faults in turn, then a checkpoint and a full lock table, and begins again.
///
/// # Errors
/// If a fault has no effect, or the leader's server does not stay the primary without a restart.
pub async fn play(faulted: &FaultedCluster, leader: &ClusterNode) -> anyhow::Result<()> {
    // This session ends with the primary.
    let witness = SqlSession::open(leader.postgres, TIMEOUT).await?;
    let began = Moment::now();
    while Moment::now().since(began) < DURATION {
        for (fault, on, for_ms) in FAULTS {
            fault::apply(faulted, &ScheduledFault { at_ms: 0, for_ms, on, fault }).await?;
            tokio::time::sleep(PAUSE).await;
            let answer = witness.rows("select 1", TIMEOUT).await;
            ensure!(answer.is_ok(), "the primary was stopped after {fault:?} on the {on:?}");
        }
        for statement in ["checkpoint", FILL_LOCK_TABLE] {
            SqlSession::open(leader.postgres, TIMEOUT).await?.rows(statement, TIMEOUT).await?;
            tokio::time::sleep(PAUSE).await;
        }
        witness.rows("select 1", TIMEOUT).await.context("the primary was stopped after a full lock table")?;
    }
    Ok(())
}
