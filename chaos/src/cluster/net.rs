//! One /24 network per cluster, so that several clusters can use the standard ports. They are in
//! 127.0.0.0/8, or in 198.18.0.0/15 for network namespaces. A lock on a file reserves each network.
//! The cluster's reaper inherits the lock and keeps it until the last process has ended.

use std::fs::{File, OpenOptions};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;

use anyhow::{Context, bail};

use crate::cluster::hosts::HostKind;

/// Standard port of Postgres.
pub const POSTGRES: u16 = 5432;
/// Standard port of Patroni's REST API.
pub const REST: u16 = 8008;
/// Standard client port of etcd.
pub const ETCD: u16 = 2379;
/// Port of the embedded store.
pub const RAFT: u16 = 2222;
/// The port of HAProxy for reads from replicas.
pub const READ: u16 = 5433;

/// Added to the last number of a host's address to get the address of its relay.
const FRONT: u8 = 100;

/// Number of networks: 127.64.1.0/24 to 127.64.250.0/24, or 198.18.1.0/24 and on (RFC 2544: not
/// routed).
const NETWORKS: u8 = 250;

/// A reserved network. It is free again when this value and every copy of its lock are dropped.
#[derive(Debug)]
pub struct Subnet {
    third: u8,
    kind: HostKind,
    lock: File,
}

impl Subnet {
    /// Reserves the first free network whose Postgres ports are free.
    ///
    /// # Errors
    /// If every network is in use or the lock directory cannot be made.
    pub fn take() -> anyhow::Result<Self> {
        Self::take_for(HostKind::Plain)
    }

    /// The same for a certain kind of hosts.
    ///
    /// # Errors
    /// As for [`Subnet::take`].
    pub fn take_for(kind: HostKind) -> anyhow::Result<Self> {
        for third in 1..=NETWORKS {
            let lock = open_lock(&format!("net-{third}"))?;
            if lock.try_lock().is_err() {
                continue;
            }
            let net = Self { third, kind, lock };
            if kind == HostKind::Namespaces || net.is_quiet() {
                return Ok(net);
            }
        }
        bail!(
            "all {NETWORKS} networks 127.64.x.0/24 are taken: stop old clusters, and programs that listen on port \
             {POSTGRES}, {REST} or {ETCD} of all addresses"
        )
    }

    /// The address of the host with this number.
    #[must_use]
    pub fn address(&self, host: u8) -> Ipv4Addr {
        match self.kind {
            HostKind::Namespaces => Ipv4Addr::new(198, 18, self.third, host),
            HostKind::Loopback | HostKind::Plain => Ipv4Addr::new(127, 64, self.third, host),
        }
    }

    /// The address that other hosts use for this host: that of its relay, if it has one.
    #[must_use]
    pub fn front(&self, host: u8) -> Ipv4Addr {
        match self.kind {
            HostKind::Loopback => self.address(host.saturating_add(FRONT)),
            HostKind::Namespaces | HostKind::Plain => self.address(host),
        }
    }

    /// The kind of hosts.
    #[must_use]
    pub fn kind(&self) -> HostKind {
        self.kind
    }

    /// The number of the network. No other cluster has it at the same time.
    #[must_use]
    pub fn third(&self) -> u8 {
        self.third
    }

    /// A copy of the lock, for a process that must keep the network reserved.
    ///
    /// # Errors
    /// If the file descriptor cannot be duplicated.
    pub fn share_lock(&self) -> anyhow::Result<File> {
        self.lock.try_clone().context("duplicate the lock of the network")
    }

    fn is_quiet(&self) -> bool {
        let ports = [(11, POSTGRES), (12, POSTGRES), (11, REST), (1, ETCD), (5, POSTGRES)];
        ports.iter().all(|(host, port)| {
            TcpListener::bind(SocketAddr::from((self.address(*host), *port)))
                .and_then(matriarch_dcs::test_ports::close)
                .is_ok()
        })
    }
}

/// The directory for locks. Every user of this machine can use it.
fn lock_dir() -> anyhow::Result<PathBuf> {
    use std::os::unix::fs::PermissionsExt;
    let dir = std::env::temp_dir().join("matriarch-chaos-locks");
    if !dir.is_dir() {
        std::fs::create_dir_all(&dir).with_context(|| format!("make {}", dir.display()))?;
        std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o1777))?;
    }
    Ok(dir)
}

/// Opens a lock file, read-only if possible. Another user may own it, and a lock needs no more.
pub(crate) fn open_lock(name: &str) -> anyhow::Result<File> {
    let path = lock_dir()?.join(name);
    if let Ok(file) = File::open(&path) {
        return Ok(file);
    }
    let file = OpenOptions::new().create(true).append(true).open(&path);
    file.with_context(|| format!("open the lock {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_holders_never_share_a_network() {
        let first = Subnet::take().unwrap();
        let second = Subnet::take().unwrap();
        assert_ne!(first.address(1), second.address(1));
    }

    #[test]
    fn a_shared_lock_keeps_the_network_taken() {
        let net = Subnet::take().unwrap();
        let kept = net.share_lock().unwrap();
        let address = net.address(1);
        drop(net);
        assert_ne!(Subnet::take().unwrap().address(1), address);
        drop(kept);
    }
}
