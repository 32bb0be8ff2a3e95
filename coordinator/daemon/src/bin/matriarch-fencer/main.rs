//! The fencer kills all processes of one instance at a deadline, even if the daemon hangs.
//!
//! The daemon starts it in its own directory, with a socket as standard input. The fencer never
//! extends a deadline by itself. It waits only for its sockets, its timer, and killed processes.

mod adoption;
mod cgroup_kill;
mod event_loop;
mod firewall;
mod nftables;
mod privileges;
mod remote;
mod rest_port;
mod sched;
mod watchdog;
mod watchdog_ioctl;

use std::os::fd::AsFd;
use std::process::ExitCode;

use rustix::net::SocketType;
use rustix::net::sockopt::socket_type;

fn main() -> ExitCode {
    if std::env::args().nth(1).as_deref() == Some("test-firewall") {
        return ExitCode::from(u8::try_from(firewall::test()).unwrap_or(u8::MAX));
    }
    let stdin = std::io::stdin();
    let socket = socket_type(stdin.as_fd());
    if !matches!(socket, Ok(SocketType::SEQPACKET)) {
        eprintln!(
            "matriarch-fencer is started by matriarch, which talks to it over a socket: do not start it by hand"
        );
        return ExitCode::FAILURE;
    }
    match stdin.as_fd().try_clone_to_owned().and_then(event_loop::run) {
        Ok(()) => ExitCode::SUCCESS,
        // The daemon notices the end of the fencer, not its exit status.
        Err(_) => ExitCode::FAILURE,
    }
}
