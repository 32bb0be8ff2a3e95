//! Hosts on loopback addresses. A relay in front of every port passes data on, unless the
//! connection is cut. It finds the host that opened a connection through the process that holds the
//! socket. While a connection is cut, data waits in the relay and no side gets an error, as in a
//! real network failure.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OnceCell, oneshot, watch};
use tokio::task::JoinSet;

use crate::cluster::hosts::socket_owners::SocketOwners;
use crate::cluster::hosts::{Cut, Host, Port};
use crate::cluster::net::Subnet;

/// The host of a connection is searched after this time, or when a cut begins. The search is slow, and
/// most connections end sooner. It cannot wait longer, because the process may be killed.
const SEARCH_DELAY: Duration = Duration::from_millis(200);

/// The relays of one cluster. They have their own thread, so that busy clients do not delay the network.
/// They end when this is dropped.
#[derive(Debug)]
pub struct Relays {
    cuts: watch::Sender<BTreeSet<Cut>>,
    thread: Option<(oneshot::Sender<()>, std::thread::JoinHandle<()>)>,
}

impl Drop for Relays {
    /// Waits until the ports are closed, because the next cluster may use them.
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            let _ended = thread.join();
        }
    }
}

impl Relays {
    /// Starts a relay for every port of every host.
    ///
    /// # Errors
    /// If a port is in use.
    pub fn make(net: &Subnet, all: &[Host], dir: &Path) -> anyhow::Result<Self> {
        let (cuts, _) = watch::channel(BTreeSet::new());
        let (mut relays, owners) = (Vec::new(), SocketOwners::new(dir, all));
        for host in all {
            let ports: &[Port] = match host {
                Host::Node(_) => &[Port::Postgres, Port::Rest, Port::Store],
                Host::Store(_) => &[Port::Store],
                Host::Proxy | Host::Clients => &[],
            };
            for (port, number) in ports.iter().flat_map(|port| port.numbers().iter().map(|n| (*port, *n))) {
                let front = SocketAddr::from((net.front(host.number()), number));
                let listener =
                    std::net::TcpListener::bind(front).with_context(|| format!("listen at {front}"))?;
                listener.set_nonblocking(true)?;
                let back = SocketAddr::from((net.address(host.number()), number));
                let proxy = net.address(Host::Proxy.number()).into();
                let line = RelayTarget { to: *host, port, back, proxy, owners: owners.clone() };
                relays.push(serve(listener, line, cuts.subscribe()));
            }
        }
        let (stop, stopped) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::Builder::new().name("relays".into()).spawn(move || {
            runtime.block_on(async {
                let _running: JoinSet<()> = relays.into_iter().collect();
                let _dropped = stopped.await;
            });
        })?;
        Ok(Self { cuts, thread: Some((stop, thread)) })
    }

    /// Replaces the active cuts.
    ///
    /// # Errors
    /// If only a part of the packets should be lost, or answered with resets. Relays cannot do that.
    pub fn cut(&self, cuts: &BTreeSet<Cut>) -> anyhow::Result<()> {
        if let Some(cut) = cuts.iter().find(|cut| cut.percent < 100 || cut.resets) {
            anyhow::bail!("{cut}: packets can only be lost or rejected between network namespaces");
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
    owners: SocketOwners,
}

async fn serve(listener: std::net::TcpListener, target: RelayTarget, cuts: watch::Receiver<BTreeSet<Cut>>) {
    let Ok(listener) = TcpListener::from_std(listener) else { return };
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => if let (Ok((from, peer)), Ok(front)) = (accepted, listener.local_addr()) {
                let (target, cuts) = (target.clone(), cuts.clone());
                connections.spawn(RelayedConnection { peer, front, target, cuts, source: OnceCell::new() }.run(from));
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

/// One connection through a relay.
struct RelayedConnection {
    peer: SocketAddr,
    front: SocketAddr,
    target: RelayTarget,
    cuts: watch::Receiver<BTreeSet<Cut>>,
    /// The host that has opened it.
    source: OnceCell<Host>,
}

/// One direction of a connection.
#[derive(Debug, Clone, Copy)]
enum RelayDirection {
    ToServer,
    ToClient,
}

impl RelayedConnection {
    async fn run(self, from: TcpStream) {
        let search = async {
            let mut cuts = self.cuts.clone();
            drop(tokio::time::timeout(SEARCH_DELAY, cuts.wait_for(|cuts| !cuts.is_empty())).await);
            self.source().await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            _closed = self.forward(from) => {}
            () = search => {}
        }
    }

    async fn forward(&self, from: TcpStream) -> std::io::Result<()> {
        // A new connection needs packets in both directions.
        self.wait_until_open(RelayDirection::ToServer).await;
        self.wait_until_open(RelayDirection::ToClient).await;
        let to = TcpStream::connect(self.target.back).await?;
        from.set_nodelay(true).and_then(|()| to.set_nodelay(true))?;
        let ((from_read, from_write), (to_read, to_write)) = (from.into_split(), to.into_split());
        let requests = self.copy(from_read, to_write, RelayDirection::ToServer);
        let answers = self.copy(to_read, from_write, RelayDirection::ToClient);
        // Each direction ends separately, as in TCP. An error ends both.
        tokio::try_join!(requests, answers).map(drop)
    }

    async fn copy(
        &self,
        mut from: OwnedReadHalf,
        mut to: OwnedWriteHalf,
        direction: RelayDirection,
    ) -> std::io::Result<()> {
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let count = from.read(&mut buffer).await;
            // If the connection is cut, its end is delayed too.
            self.wait_until_open(direction).await;
            match count? {
                0 => return to.shutdown().await,
                count => to.write_all(buffer.get(..count).unwrap_or_default()).await?,
            }
        }
    }

    async fn wait_until_open(&self, direction: RelayDirection) {
        if self.cuts.borrow().is_empty() {
            return;
        }
        let (from, to) = match direction {
            RelayDirection::ToServer => (self.source().await, self.target.to),
            RelayDirection::ToClient => (self.target.to, self.source().await),
        };
        let blocking = [Cut::one_way(from, to, None), Cut::one_way(from, to, Some(self.target.port))];
        let mut cuts = self.cuts.clone();
        if cuts.wait_for(|cuts| !blocking.iter().any(|cut| cuts.contains(cut))).await.is_err() {
            // The relays are ending, and this task with them.
            std::future::pending::<()>().await;
        }
    }

    async fn source(&self) -> Host {
        let search = async || {
            if self.peer.ip() == self.target.proxy {
                return Host::Proxy;
            }
            self.target.owners.find(self.peer, self.front).await
        };
        *self.source.get_or_init(search).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_cut_line_is_silent_until_it_heals() {
        let net = Subnet::take_for(crate::cluster::hosts::HostKind::Loopback).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let hosts = [Host::Node(0), Host::Clients];
        let links = Relays::make(&net, &hosts, dir.path()).unwrap();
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
