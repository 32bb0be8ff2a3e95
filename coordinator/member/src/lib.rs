//! What both the node and the services need. Neither of those two can use the other.

pub mod archive_commands;
pub mod change;
pub mod context;
pub mod dropped_wal;
pub mod evidence;
pub mod last_leader;
pub mod lease_state;
pub mod log;
pub mod other_cluster;
pub mod password_dir;
pub mod pgbouncer;
pub mod problems;
pub mod relation;
pub mod removal;
pub mod restores;
pub mod service;
pub mod settings;
pub mod shared;
