//! Disconnects the clients whose commits wait for synchronous standbys. It closes only their TCP connections, and the
//! backends go on waiting. After `pg_terminate_backend`, other sessions would see rows that no standby has.

use std::collections::BTreeSet;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::{fs, io};

use matriarch_os::pidfd::Pidfd;

use crate::PostgresSession;

const QUERY: &str = "SELECT pid, pg_catalog.host(client_addr), client_port FROM pg_catalog.pg_stat_get_activity(NULL) \
     WHERE wait_event = 'SyncRep' AND client_port > 0";

/// Disconnects these clients, except those in `done`, and adds them to `done`. A server that does not answer has none.
///
/// # Errors
/// If the kernel does not let the daemon use the socket of a backend.
pub async fn disconnect(session: &PostgresSession, done: &mut BTreeSet<(u32, SocketAddr)>) -> io::Result<()> {
    let read = |row: Vec<Option<String>>| {
        let [Some(pid), Some(host), Some(port)] = row.as_slice() else { return None };
        Some((pid.parse().ok()?, SocketAddr::from((host.parse::<IpAddr>().ok()?, port.parse().ok()?))))
    };
    for (backend, client) in session.simple(QUERY).await.into_iter().flatten().filter_map(read) {
        if done.insert((backend, client)) {
            match close_connection(backend, client) {
                // The backend or its connection has just ended.
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotConnected) => {}
                closed => closed?,
            }
            // There may be thousands, and the main loop shares this thread.
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

/// Closes the backend's connection to this client, unless the client is on this host. A backend can have other
/// connections, such as those of `postgres_fdw`.
fn close_connection(backend: u32, client: SocketAddr) -> io::Result<()> {
    let process = Pidfd::open(backend)?;
    for entry in fs::read_dir(format!("/proc/{backend}/fd"))?.flatten() {
        let is_socket =
            fs::read_link(entry.path()).is_ok_and(|link| link.to_string_lossy().starts_with("socket:"));
        if is_socket && let Ok(number) = entry.file_name().to_string_lossy().parse() {
            let socket = TcpStream::from(process.copy_descriptor(number)?);
            if socket.peer_addr().is_ok_and(|peer| (peer.ip(), peer.port()) == (client.ip(), client.port())) {
                let is_local = client.ip().is_loopback() || socket.local_addr()?.ip() == client.ip();
                return if is_local { Ok(()) } else { socket.shutdown(Shutdown::Both) };
            }
        }
    }
    Ok(())
}
