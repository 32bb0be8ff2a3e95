//! Ports for the tests of all packages. While one test starts a program, the new process has a copy of each socket of
//! the others. So a listener that a test has dropped may accept connections, and hold its port, a little longer.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsFd;

/// Returns an address of this host at which nothing listens.
///
/// # Errors
/// If the host is not an address of this machine.
pub fn free_address(host: &str) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((host, 0))?;
    let address = listener.local_addr()?;
    close(listener)?;
    Ok(address)
}

/// Closes a listener and all copies of it.
///
/// # Errors
/// If it is not a listener.
pub fn close(listener: impl AsFd) -> io::Result<()> {
    Ok(rustix::net::shutdown(listener, rustix::net::Shutdown::Both)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_a_closed_listener_does_not_hold_its_port() {
        let listener = TcpListener::bind("127.0.0.77:0").unwrap();
        let (address, _copy) = (listener.local_addr().unwrap(), listener.try_clone().unwrap());
        close(listener).unwrap();
        TcpListener::bind(address).unwrap();
    }
}
