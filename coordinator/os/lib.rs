//! Functions of the operating system: programs, timers, memory, systemd.

pub mod malloc;
pub mod operator_command;
pub mod pidfd;
pub mod program;
pub mod systemd;
pub mod timer;
pub mod url;
