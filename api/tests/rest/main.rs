//! Tests the REST API as its callers see it: status codes, documents, connections and access.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, missing_docs)]

mod access;
mod actions;
mod book;
mod callers;
mod calls;
mod documents;
mod fixture;
mod health;
mod log;
mod members;
#[allow(dead_code, reason = "these tests need only Python")]
#[path = "../../../chaos/src/cluster/packages.rs"]
mod packages;
mod schemas;
mod status_page;
mod users;
mod warnings;
mod wire;
