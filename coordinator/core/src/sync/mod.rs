//! Synchronous replication: which standbys must acknowledge a commit, and which members may lead.

pub mod candidate;
pub mod client_gate;
pub(crate) mod database_members;
pub mod detach;
pub mod leave;
pub mod primary;
pub(crate) mod replaced_leader;
pub mod resolver;
pub mod standby_names;
pub(crate) mod standbys;

#[cfg(test)]
mod tests;
