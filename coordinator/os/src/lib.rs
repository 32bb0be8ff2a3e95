//! Functions of the operating system: programs, descriptors, memory, systemd.

mod activity;
pub mod adjtimex;
pub mod async_fd;
pub mod confinement;
pub mod listener;
pub mod malloc;
pub mod memory;
pub mod operator_command;
pub mod page_cache;
pub mod pidfd;
pub mod program;
mod program_output;
pub mod root;
pub mod sched_setattr;
mod system_calls;
pub mod systemd;

/// The target in the log for errors that Patroni logs as CRITICAL.
pub const CRITICAL: &str = "critical";
