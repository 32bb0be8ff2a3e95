//! Opens the port of the REST server.

use std::io;
use std::net::{SocketAddr, TcpListener as Listener, ToSocketAddrs};

use crate::server::ServerError;

/// Maximum number of connections that wait to be accepted.
const BACKLOG: i32 = 512;

/// Returns true if the socket listens at `host:port`.
#[must_use]
pub fn is_at(listener: &Listener, listen: &str) -> bool {
    let at = listener.local_addr().ok();
    addresses(listen).is_ok_and(|addresses| addresses.into_iter().any(|address| Some(address) == at))
}

/// Opens `host:port`. If the host means all addresses, opens it for IPv6 and IPv4 together if
/// possible.
pub(crate) fn listen(listen: &str) -> Result<Listener, ServerError> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    for address in addresses(listen)? {
        match open(address) {
            Ok(listener) => return Ok(listener),
            // Do not try the other address family, because this would hide that the port is in use.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                last = error;
                break;
            }
            Err(error) => last = error,
        }
    }
    Err(ServerError::Bind { listen: listen.to_owned(), cause: last })
}

/// Returns the addresses of `host:port`, the preferred first.
fn addresses(listen: &str) -> Result<Vec<SocketAddr>, ServerError> {
    let bad = |cause| ServerError::Address { listen: listen.to_owned(), cause };
    let (host, port) = listen
        .rsplit_once(':')
        .and_then(|(host, port)| Some((host.trim_matches(['[', ']']), port.parse::<u16>().ok()?)))
        .ok_or_else(|| bad(io::Error::new(io::ErrorKind::InvalidInput, "no port")))?;
    Ok(match host {
        "" | "*" => vec![
            SocketAddr::from((std::net::Ipv6Addr::UNSPECIFIED, port)),
            SocketAddr::from((std::net::Ipv4Addr::UNSPECIFIED, port)),
        ],
        host => (host, port).to_socket_addrs().map_err(bad)?.collect(),
    })
}

fn open(address: SocketAddr) -> io::Result<Listener> {
    use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(family, SocketType::STREAM, flags, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, !address.ip().is_unspecified())?;
    }
    bind(&socket, &address)?;
    listen(&socket, BACKLOG)?;
    Ok(Listener::from(socket))
}
