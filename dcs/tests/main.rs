//! Tests of the real stores. They are one program, so that they run in parallel.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test"
)]

mod backup;
mod conformance;
mod etcd;
mod raft;
mod raft_disk;
mod raft_wire;
mod store_fixture;
