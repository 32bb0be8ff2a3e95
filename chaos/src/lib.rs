//! Starts real clusters on one machine, injects faults and checks the results.
//! It runs Postgres, etcd, HAProxy, matriarch and Patroni on addresses of 127.0.0.0/8 or in network
//! namespaces.
//! Checks use SQL, the REST API and the rows that were acknowledged to clients.

pub mod bench;
pub mod check;
pub mod cluster;
pub mod commands;
pub mod damage;
pub mod demo;
pub mod drill;
pub mod fault;
pub mod replay;
pub mod run;
pub mod scenarios;
pub mod standing;
pub mod workload;

// Cargo.toml says why.
use {once_cell as _, regex as _};

pub use cluster::Cluster;
pub use cluster::node::ClusterNode;
pub use cluster::spec::{HaProgram, Spec, StoreSpec};
pub use cluster::wait::{holds_for, until};
pub use standing::{BorrowedCluster, StandingCluster};
pub use workload::{Workload, WorkloadVerdict};
