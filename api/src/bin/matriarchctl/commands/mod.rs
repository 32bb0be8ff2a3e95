//! The commands of matriarchctl, one file each.

pub(crate) mod approvals;
pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod connection_string;
pub(crate) mod edit_config;
pub(crate) mod haproxy;
pub(crate) mod list;
pub(crate) mod list_rows;
pub(crate) mod maintenance;
pub(crate) mod pause;
pub(crate) mod quarantine;
pub(crate) mod query;
pub(crate) mod remove;
pub(crate) mod restart;
pub(crate) mod restore;
pub(crate) mod standby_cluster;
pub(crate) mod store;
pub(crate) mod store_backup;
pub(crate) mod switchover;
pub(crate) mod top;
pub(crate) mod why;
