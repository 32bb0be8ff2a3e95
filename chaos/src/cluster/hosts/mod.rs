//! The hosts of a cluster. Each has its own address, and connections between them can be cut.
//! There are three kinds: network namespaces (need root), loopback addresses behind relays, and
//! plain loopback addresses, which cannot be cut.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::cluster::net::{ETCD, POSTGRES, RAFT, REST, Subnet};

pub mod connect_probe;
pub mod delay;
pub mod loopback_relay;
pub mod netns;
pub mod nftables;
mod socket_owners;

/// The kind of hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum HostKind {
    /// Network namespaces with addresses and filters of their own; needs root.
    Namespaces,
    /// Loopback addresses; every connection between hosts goes through a relay that can be cut.
    Loopback,
    /// Loopback addresses, connected directly: nothing can be cut.
    #[value(skip)]
    Plain,
}

impl HostKind {
    /// Network namespaces if this machine supports them. Otherwise loopback addresses, with the
    /// reason.
    pub async fn best() -> (Self, Option<String>) {
        match netns::works().await {
            Ok(()) => (Self::Namespaces, None),
            Err(why) => (Self::Loopback, Some(format!("{why:#}"))),
        }
    }
}

impl std::fmt::Display for HostKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Namespaces => "network namespaces",
            Self::Loopback => "loopback addresses behind relays",
            Self::Plain => "loopback addresses",
        })
    }
}

/// A host. The index starts at 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Host {
    /// A node with its daemon and Postgres.
    Node(u8),
    /// A member of etcd.
    Store(u8),
    /// HAProxy.
    Proxy,
    /// The harness and its clients.
    Clients,
}

impl Host {
    /// The last number of its IP address.
    #[must_use]
    pub fn number(self) -> u8 {
        match self {
            Self::Store(index) => 1 + index,
            Self::Proxy => 5,
            Self::Node(index) => 11 + index,
            Self::Clients => 254,
        }
    }

    /// The name of its directory in the cluster's directory.
    #[must_use]
    pub fn dir(self) -> String {
        match self {
            Self::Store(index) => format!("e{}", index + 1),
            Self::Proxy => "haproxy".to_owned(),
            Self::Node(index) => format!("n{}", index + 1),
            Self::Clients => "clients".to_owned(),
        }
    }
}

impl std::fmt::Display for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.dir())
    }
}

/// The service of a connection, given by the server's port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Port {
    /// Postgres: clients and replication.
    Postgres,
    /// The REST API.
    Rest,
    /// The store: its clients and members.
    Store,
}

impl Port {
    /// The port numbers.
    #[must_use]
    pub fn numbers(self) -> &'static [u16] {
        match self {
            Self::Postgres => &[POSTGRES],
            Self::Rest => &[REST],
            Self::Store => &[ETCD, ETCD + 1, RAFT],
        }
    }
}

/// Packets from `from` to `to` are silently dropped. With `port`, only packets of connections to
/// that port, whichever host opened them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cut {
    /// The sender.
    pub from: Host,
    /// The receiver.
    pub to: Host,
    /// The service. `None` for all packets.
    pub port: Option<Port>,
    /// The percentage of lost packets.
    pub percent: u8,
    /// True if the sender of a TCP packet gets a reset, as from a firewall that rejects.
    pub resets: bool,
}

impl Cut {
    /// Cuts both directions between two hosts.
    #[must_use]
    pub fn between(one: Host, other: Host, port: Option<Port>) -> [Self; 2] {
        [Self::one_way(one, other, port), Self::one_way(other, one, port)]
    }

    /// Cuts one direction.
    #[must_use]
    pub fn one_way(from: Host, to: Host, port: Option<Port>) -> Self {
        Self { from, to, port, percent: 100, resets: false }
    }
}

impl std::fmt::Display for Cut {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { from, to, port, percent, .. } = self;
        write!(f, "{from}→{to}")?;
        if let Some(port) = port {
            write!(f, " ({})", format!("{port:?}").to_lowercase())?;
        }
        if *percent < 100 { write!(f, " {percent} %") } else { Ok(()) }
    }
}

/// The hosts of one cluster.
#[derive(Debug)]
pub enum Hosts {
    /// Plain loopback addresses, which cannot be cut.
    Plain,
    /// Loopback addresses behind relays.
    Relayed(loopback_relay::Relays),
    /// Network namespaces.
    Spaces(netns::Namespaces),
}

impl Hosts {
    /// Creates the hosts and their directories.
    ///
    /// # Errors
    /// If a namespace cannot be created, or a relay's port is in use.
    pub async fn make(net: &Subnet, all: &[Host], dir: &Path) -> anyhow::Result<Self> {
        match net.kind() {
            HostKind::Plain => Ok(Self::Plain),
            HostKind::Loopback => Ok(Self::Relayed(loopback_relay::Relays::make(net, all, dir)?)),
            HostKind::Namespaces => Ok(Self::Spaces(netns::Namespaces::make(net, all, dir).await?)),
        }
    }

    /// Replaces the active cuts.
    ///
    /// # Errors
    /// If hosts of this kind cannot be cut, or the kernel refuses the filters.
    pub async fn cut(&self, cuts: &BTreeSet<Cut>) -> anyhow::Result<()> {
        match self {
            Self::Plain => anyhow::bail!("these hosts are plain loopback addresses and cannot be cut"),
            Self::Relayed(links) => links.cut(cuts),
            Self::Spaces(spaces) => spaces.cut(cuts).await,
        }
    }

    /// Tests if a host can reach an address. A process on that host makes a real connection.
    ///
    /// # Errors
    /// If the test cannot be run.
    pub async fn reaches(&self, asked: &connect_probe::ConnectProbe<'_>) -> anyhow::Result<bool> {
        let mut command = match self {
            Self::Spaces(spaces) if asked.from != Host::Clients => {
                let mut command = std::process::Command::new(
                    crate::cluster::packages::find("ip").context("ip is missing")?,
                );
                command.args(["netns", "exec", &spaces.name(asked.from)]).arg(asked.program);
                command
            }
            _ => std::process::Command::new(asked.program),
        };
        command.arg("knock").arg(asked.at.to_string());
        // A relay identifies a host by the working directory of its processes.
        let home = asked.dir.join(asked.from.dir());
        command.current_dir(if home.is_dir() { &home } else { asked.dir });
        let ended = crate::cluster::process::end_of(command, Duration::from_secs(10)).await?;
        match ended.code {
            Some(0) => Ok(true),
            Some(1) => Ok(false),
            _ => anyhow::bail!("could not try to reach {}: {}", asked.at, ended.err.trim()),
        }
    }
}
