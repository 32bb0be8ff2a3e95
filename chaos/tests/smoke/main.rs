//! The tests on real clusters that `cargo test` runs: one for each thing that every cluster does.
//! They need no root. All other tests on real clusters are in `clusters`, which `cargo test-clusters` runs.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a panic is a failed test, in its helpers too"
)]

use matriarch_chaos::{Spec, StandingCluster};

mod backup;
mod bootstrap;
#[allow(dead_code, reason = "these tests use only a part of it")]
#[path = "../common/mod.rs"]
mod common;
mod embedded;
mod failover;
mod rejoin;

/// Three nodes that the tests share.
static THREE: StandingCluster = StandingCluster::new(|| Spec::generated(3));
