//! Tests matriarchctl as its users run it: the real program, a real etcd with keys captured from
//! Patroni, and the real REST server.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, missing_docs)]

mod clients;
mod ctl_fixture;
#[path = "../../../../api/tests/rest/fixture.rs"]
#[allow(dead_code, reason = "shared with the tests of the REST server")]
mod fixture;
mod members;
mod read_commands;
mod sql;
mod store_callers;
#[path = "../../../../dcs/tests/store_fixture/mod.rs"]
mod store_fixture;
mod write_commands;
