//! Hosts on loopback addresses. A relay in front of every port passes data on, unless the
//! connection is cut. It finds the host that opened a connection through the process that holds the
//! socket. While a connection is cut, data waits in the relay and no side gets an error, as in a
//! real network failure.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::Context;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cluster::hosts::{Cut, Host, Port};
use crate::cluster::net::Subnet;
use crate::cluster::process;

/// The relays of one cluster. They end when this is dropped.
#[derive(Debug)]
pub struct Relays {
    cuts: watch::Sender<BTreeSet<Cut>>,
    _relays: JoinSet<()>,
}

impl Relays {
    /// Starts a relay for every port of every host.
    ///
    /// # Errors
    /// If a port is in use.
    pub async fn make(net: &Subnet, all: &[Host], dir: &Path) -> anyhow::Result<Self> {
        let (cuts, _) = watch::channel(BTreeSet::new());
        let mut relays = JoinSet::new();
        for host in all {
            let ports: &[Port] = match host {
                Host::Node(_) => &[Port::Postgres, Port::Rest, Port::Store],
                Host::Store(_) => &[Port::Store],
                Host::Proxy | Host::Clients => &[],
            };
            for (port, number) in ports.iter().flat_map(|port| port.numbers().iter().map(|n| (*port, *n))) {
                let front = SocketAddr::from((net.front(host.number()), number));
                let listener = TcpListener::bind(front).await;
                let listener = listener.with_context(|| format!("listen at {front}"))?;
                let back = SocketAddr::from((net.address(host.number()), number));
                let proxy = net.address(Host::Proxy.number()).into();
                let line =
                    RelayTarget { to: *host, port, back, proxy, dir: dir.to_owned(), all: all.to_vec() };
                relays.spawn(serve(listener, line, cuts.subscribe()));
            }
        }
        Ok(Self { cuts, _relays: relays })
    }

    /// Replaces the active cuts.
    ///
    /// # Errors
    /// If only a part of the packets should be lost. Relays cannot do that.
    pub fn cut(&self, cuts: &BTreeSet<Cut>) -> anyhow::Result<()> {
        if let Some(cut) = cuts.iter().find(|cut| cut.percent < 100) {
            anyhow::bail!("{cut}: packets can only be lost between network namespaces");
        }
        self.cuts.send_replace(cuts.clone());
        Ok(())
    }
}

/// The server behind a relay.
#[derive(Debug, Clone)]
struct RelayTarget {
    to: Host,
    port: Port,
    back: SocketAddr,
    /// The address of HAProxy. It connects often, and this address identifies it without a search.
    proxy: IpAddr,
    dir: PathBuf,
    all: Vec<Host>,
}

async fn serve(listener: TcpListener, line: RelayTarget, cuts: watch::Receiver<BTreeSet<Cut>>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => if let Ok((from, peer)) = accepted {
                connections.spawn(pass(from, peer, line.clone(), cuts.clone()));
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn pass(
    from: TcpStream,
    peer: SocketAddr,
    line: RelayTarget,
    mut cuts: watch::Receiver<BTreeSet<Cut>>,
) {
    let Ok(front) = from.local_addr() else { return };
    let source = if peer.ip() == line.proxy {
        Host::Proxy
    } else {
        let (dir, all) = (line.dir.clone(), line.all.clone());
        let found = tokio::task::spawn_blocking(move || owner(peer, front, &dir, &all)).await;
        found.unwrap_or(Host::Clients)
    };
    let (out, back) =
        (RelayDirection::of(source, line.to, line.port), RelayDirection::of(line.to, source, line.port));
    // A new connection needs packets in both directions.
    out.is_open(&mut cuts).await;
    back.is_open(&mut cuts).await;
    let Ok(to) = TcpStream::connect(line.back).await else { return };
    if from.set_nodelay(true).and_then(|()| to.set_nodelay(true)).is_err() {
        return;
    }
    let ((from_read, from_write), (to_read, to_write)) = (from.into_split(), to.into_split());
    let there = carry(from_read, to_write, out, cuts.clone());
    let again = carry(to_read, from_write, back, cuts);
    // Each direction ends separately, as in TCP. An error ends both.
    let _closed = tokio::try_join!(there, again);
}

async fn carry(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    way: RelayDirection,
    mut cuts: watch::Receiver<BTreeSet<Cut>>,
) -> std::io::Result<()> {
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let count = from.read(&mut buffer).await;
        // If the connection is cut, its end is delayed too.
        way.is_open(&mut cuts).await;
        match count? {
            0 => return to.shutdown().await,
            count => to.write_all(buffer.get(..count).unwrap_or_default()).await?,
        }
    }
}

/// One direction between two hosts.
#[derive(Debug, Clone, Copy)]
struct RelayDirection {
    whole: Cut,
    part: Cut,
}

impl RelayDirection {
    fn of(from: Host, to: Host, port: Port) -> Self {
        Self { whole: Cut::one_way(from, to, None), part: Cut::one_way(from, to, Some(port)) }
    }

    async fn is_open(&self, cuts: &mut watch::Receiver<BTreeSet<Cut>>) {
        let open = |cuts: &BTreeSet<Cut>| !cuts.contains(&self.whole) && !cuts.contains(&self.part);
        if cuts.wait_for(open).await.is_err() {
            // The relays are ending, and this task with them.
            std::future::pending::<()>().await;
        }
    }
}

/// The host whose process opened a connection. [`Host::Clients`] if no process of the cluster did.
fn owner(peer: SocketAddr, front: SocketAddr, dir: &Path, all: &[Host]) -> Host {
    let Some(inode) = inode(peer, front) else { return Host::Clients };
    let wanted = format!("socket:[{inode}]");
    let holds = |pid: &i32| {
        let files = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        files
            .filter_map(|file| std::fs::read_link(file.path()).ok())
            .any(|link| link.as_os_str() == wanted.as_str())
    };
    // Find the host by the working directory of the process, which is fast. Check this process
    // first, because it connects most often.
    let own = i32::try_from(std::process::id()).unwrap_or_default();
    if holds(&own) {
        return Host::Clients;
    }
    let home = |pid: i32| {
        let cwd = std::fs::read_link(format!("/proc/{pid}/cwd")).ok()?;
        let first = cwd.strip_prefix(dir).ok()?.components().next()?;
        all.iter().find(|host| first.as_os_str() == host.dir().as_str()).copied()
    };
    let at_home = process::all().into_iter().filter_map(|pid| Some((pid, home(pid)?)));
    at_home.filter(|(pid, _)| holds(pid)).map(|(_, host)| host).next().unwrap_or(Host::Clients)
}

/// The inode of the socket at `local` that is connected to `remote`, from the kernel's table.
fn inode(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    find_inode(&table, local, remote)
}

fn find_inode(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let (local, remote) = (written(local)?, written(remote)?);
    let rows = table.lines().map(|row| row.split_whitespace().collect::<Vec<_>>());
    let mut found =
        rows.filter(|row| row.get(1) == Some(&local.as_str()) && row.get(2) == Some(&remote.as_str()));
    found.next()?.get(9)?.parse().ok()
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
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   \
                     0: 0100007F:0016 0B01407F:1538 01 00000000:00000000 00:00000000 00000000     0        0 4711 1 0\n";
        let (local, remote) = (([127, 0, 0, 1], 22).into(), ([127, 64, 1, 11], 5432).into());
        assert_eq!(find_inode(table, local, remote), Some(4711));
        assert_eq!(find_inode(table, remote, local), None);
    }

    #[tokio::test]
    async fn a_cut_line_is_silent_until_it_heals() {
        let net = Subnet::take_for(crate::cluster::hosts::HostKind::Loopback).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let hosts = [Host::Node(0), Host::Clients];
        let links = Relays::make(&net, &hosts, dir.path()).await.unwrap();
        let back = TcpListener::bind((net.address(11), crate::cluster::net::POSTGRES)).await.unwrap();
        let mut client = TcpStream::connect((net.front(11), crate::cluster::net::POSTGRES)).await.unwrap();
        let (mut server, _) = back.accept().await.unwrap();
        let mut byte = [0; 1];
        client.write_all(b"a").await.unwrap();
        server.read_exact(&mut byte).await.unwrap();
        links.cut(&BTreeSet::from([Cut::one_way(Host::Clients, Host::Node(0), None)])).unwrap();
        client.write_all(b"b").await.unwrap();
        server.write_all(b"c").await.unwrap();
        client.read_exact(&mut byte).await.unwrap();
        assert_eq!(&byte, b"c", "the other direction is open");
        let span = std::time::Duration::from_millis(200);
        assert!(tokio::time::timeout(span, server.read_exact(&mut byte)).await.is_err());
        links.cut(&BTreeSet::new()).unwrap();
        server.read_exact(&mut byte).await.unwrap();
        assert_eq!(&byte, b"b");
    }
}
