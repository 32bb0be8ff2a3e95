//! Functions of the operating system: programs, sockets, memory, systemd.

pub mod adjtimex;
pub mod async_fd;
pub mod defer_accept;
pub mod malloc;
pub mod operator_command;
pub mod pidfd;
pub mod program;
pub mod systemd;
pub mod url;
