//! Finds out which user listens at a TCP address of this host.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};

/// The state `TCP_LISTEN` in the tables of the kernel.
const LISTEN: &str = "0A";

/// Returns the ID of the user whose socket accepts connections to `address`. `None` if there is no such socket in the
/// family of that address. Blocking.
///
/// # Errors
/// If the table of sockets cannot be read (proc(5), `/proc/net/tcp`).
pub fn owner(address: SocketAddr) -> io::Result<Option<u32>> {
    let (table, octets) = match address.ip() {
        IpAddr::V4(ip) => ("/proc/self/net/tcp", ip.octets().to_vec()),
        IpAddr::V6(ip) => ("/proc/self/net/tcp6", ip.octets().to_vec()),
    };
    let (words, _) = octets.as_chunks();
    let ip: String = words.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word))).collect();
    let wanted = [&ip, &"0".repeat(ip.len())].map(|ip| format!("{ip}:{:04X}", address.port()));
    for line in BufReader::new(File::open(table)?).lines().skip(1) {
        let line = line?;
        let columns: Vec<&str> = line.split_whitespace().collect();
        // The listeners come first.
        let [_, local, _, LISTEN, _, _, _, user, ..] = columns.as_slice() else { break };
        if wanted.iter().any(|wanted| wanted == local) {
            return Ok(user.parse().ok());
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_listener_is_found_at_its_address_only() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(owner(address).unwrap(), Some(rustix::process::geteuid().as_raw()));
        assert_eq!(owner(([127, 0, 0, 254], address.port()).into()).unwrap(), None);
    }
}
