//! Finds the host that has opened a connection on loopback addresses. A process belongs to the host in
//! whose directory it works.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use matriarch_dcs::Moment;
use tokio::sync::Mutex;

use crate::cluster::hosts::Host;
use crate::cluster::process;

/// Shortest pause between two readings. During a fault, clients connect all the time. One reading for each
/// of them would use all cores, and then the cluster fails for that reason.
const READ_PAUSE: Duration = Duration::from_millis(20);

/// The local and the remote address of a socket, as in `/proc/net/tcp`.
type SocketEnds = (String, String);

/// The sockets of a cluster's processes. Clones share the last reading.
#[derive(Debug, Clone)]
pub struct SocketOwners {
    dir: PathBuf,
    hosts: Vec<Host>,
    last: Arc<Mutex<SocketReading>>,
}

#[derive(Debug, Default)]
struct SocketReading {
    began: Moment,
    ended: Moment,
    hosts: BTreeMap<SocketEnds, Host>,
}

impl SocketOwners {
    /// `dir` has the directories of these hosts.
    pub fn new(dir: &Path, hosts: &[Host]) -> Self {
        Self { dir: dir.to_owned(), hosts: hosts.to_vec(), last: Arc::default() }
    }

    /// Returns the host that has connected from `local` to `remote`. [`Host::Clients`] if no process of the
    /// cluster has.
    pub async fn find(&self, local: SocketAddr, remote: SocketAddr) -> Host {
        let asked = Moment::now();
        let mut last = self.last.lock().await;
        if last.began < asked {
            tokio::time::sleep(Moment::now().until(last.ended + READ_PAUSE)).await;
            let (began, owners) = (Moment::now(), self.clone());
            let hosts = tokio::task::spawn_blocking(move || owners.read()).await.unwrap_or_default();
            *last = SocketReading { began, ended: Moment::now(), hosts };
        }
        let ends = written(local).zip(written(remote));
        ends.and_then(|ends| last.hosts.get(&ends).copied()).unwrap_or(Host::Clients)
    }

    fn read(&self) -> BTreeMap<SocketEnds, Host> {
        let mut by_inode = BTreeMap::new();
        for pid in process::all() {
            if let Some(host) = self.host_of(pid) {
                by_inode.extend(socket_inodes(pid).map(|inode| (inode, host)));
            }
        }
        let table = std::fs::read_to_string("/proc/net/tcp").unwrap_or_default();
        let owned = |(ends, inode)| Some((ends, *by_inode.get(&inode)?));
        table.lines().filter_map(parse_row).filter_map(owned).collect()
    }

    fn host_of(&self, pid: i32) -> Option<Host> {
        let cwd = std::fs::read_link(format!("/proc/{pid}/cwd")).ok()?;
        let first = cwd.strip_prefix(&self.dir).ok()?.components().next()?;
        self.hosts.iter().find(|host| first.as_os_str() == host.dir().as_str()).copied()
    }
}

fn socket_inodes(pid: i32) -> impl Iterator<Item = u64> {
    let files = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    files.filter_map(|file| {
        let link = std::fs::read_link(file.path()).ok()?;
        link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    })
}

/// Returns the addresses and the inode of a row. `None` for a socket that no process has any more.
fn parse_row(row: &str) -> Option<(SocketEnds, u64)> {
    const TIME_WAIT: &str = "06";
    let mut columns = row.split_ascii_whitespace().skip(1);
    let (local, remote) = (columns.next()?, columns.next()?);
    columns.next().filter(|state| *state != TIME_WAIT)?;
    let inode = columns.nth(5)?.parse().ok()?;
    Some(((local.to_owned(), remote.to_owned()), inode))
}

/// Formats an address as in `/proc/net/tcp`: hexadecimal, in the byte order of this machine.
fn written(address: SocketAddr) -> Option<String> {
    let SocketAddr::V4(address) = address else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_socket_of_a_connection() {
        let row = "   0: 0100007F:0016 0B01407F:1538 01 00000000:00000000 00:00000000 00000000     0        0 4711 1 0";
        let (local, remote) = (([127, 0, 0, 1], 22).into(), ([127, 64, 1, 11], 5432).into());
        assert_eq!(parse_row(row), Some((written(local).zip(written(remote)).unwrap(), 4711)));
        assert_eq!(parse_row(&row.replace(" 01 ", " 06 ")), None);
    }
}
