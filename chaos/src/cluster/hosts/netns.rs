//! Hosts as network namespaces. Each has one interface on a common bridge.
//! All names contain the cluster's network number, which a lock reserves. The next cluster with
//! this number removes what a killed cluster has left.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::Context;
use rustix::fd::AsFd;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::cluster::hosts::delay::PacketDelay;
use crate::cluster::hosts::{Cut, Host, nftables};
use crate::cluster::net::Subnet;
use crate::cluster::packages::RequiredProgram;
use crate::cluster::{packages, process};

/// The file in a host's directory that contains the name of its namespace.
const NAME: &str = "netns";
/// The directory where `ip` keeps namespaces.
const NAMED: &str = "/run/netns";
/// Timeout of one command.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The namespaces of one cluster.
#[derive(Debug)]
pub struct Namespaces {
    third: u8,
    hosts: Vec<Host>,
    addresses: BTreeMap<Host, std::net::Ipv4Addr>,
    dir: PathBuf,
}

/// Tests if this machine supports namespaces with filters, by creating one.
///
/// # Errors
/// If it does not. The message says why.
pub async fn works() -> anyhow::Result<()> {
    // Try it only once. Two tests that try together would use the same name, and one of them would be skipped.
    static WORKS: tokio::sync::OnceCell<()> = tokio::sync::OnceCell::const_new();
    WORKS.get_or_try_init(try_namespace).await.copied()
}

async fn try_namespace() -> anyhow::Result<()> {
    anyhow::ensure!(rustix::process::geteuid().is_root(), "network namespaces need root");
    let missing: Vec<RequiredProgram> =
        [(RequiredProgram::Iproute, "ip"), (RequiredProgram::Nftables, "nft")]
            .into_iter()
            .filter(|(_, program)| packages::find(program).is_none())
            .map(|(need, _)| need)
            .collect();
    if !missing.is_empty() {
        packages::install(&missing)?;
    }
    let name = format!("mc-try-{}", std::process::id());
    ip(&["netns", "add", &name]).await?;
    let tried = async {
        let (one, other) = (format!("mct{}", std::process::id()), "eth0");
        ip(&["link", "add", &one, "type", "veth", "peer", "name", other, "netns", &name]).await?;
        ip(&["netns", "exec", &name, "nft", "add", "table", "inet", "chaos"]).await
    };
    let tried = tried.await;
    ip(&["netns", "del", &name]).await?;
    tried.map(|_| ()).context("this kernel has no namespaces with filters")
}

impl Namespaces {
    /// Creates the bridge, and a namespace and a directory for each host.
    ///
    /// # Errors
    /// If `ip` fails.
    pub async fn make(net: &Subnet, all: &[Host], dir: &Path) -> anyhow::Result<Self> {
        let third = net.third();
        remove(third);
        let hosts: Vec<Host> = all.iter().copied().filter(|host| *host != Host::Clients).collect();
        let bridge = bridge(third);
        ip(&["link", "add", "name", &bridge, "type", "bridge"]).await?;
        let clients = format!("{}/24", net.address(Host::Clients.number()));
        ip(&["addr", "add", &clients, "dev", &bridge]).await?;
        ip(&["link", "set", &bridge, "up"]).await?;
        for host in &hosts {
            let (space, outer) = (namespace(third, *host), format!("{bridge}v{}", host.number()));
            ip(&["netns", "add", &space]).await?;
            ip(&["link", "add", &outer, "type", "veth", "peer", "name", "eth0", "netns", &space]).await?;
            ip(&["link", "set", &outer, "master", &bridge, "up"]).await?;
            let own = format!("{}/24", net.address(host.number()));
            ip(&["-n", &space, "link", "set", "lo", "up"]).await?;
            ip(&["-n", &space, "addr", "add", &own, "dev", "eth0"]).await?;
            ip(&["-n", &space, "link", "set", "eth0", "up"]).await?;
            let home = dir.join(host.dir());
            std::fs::create_dir(&home).with_context(|| format!("make {}", home.display()))?;
            std::fs::write(home.join(NAME), &space)?;
        }
        let addresses = all.iter().map(|host| (*host, net.address(host.number()))).collect();
        Ok(Self { third, hosts, addresses, dir: dir.to_owned() })
    }

    /// The name of a host's namespace.
    #[must_use]
    pub fn name(&self, host: Host) -> String {
        namespace(self.third, host)
    }

    /// Delays the packets from one host to `peers`.
    ///
    /// # Errors
    /// As for [`PacketDelay::start`].
    pub async fn delay(&self, from: Host, peers: &[Host], delay: Duration) -> anyhow::Result<PacketDelay> {
        let own = self.addresses.get(&from).with_context(|| format!("there is no host {from}"))?;
        let peers: Vec<_> = peers.iter().filter_map(|peer| self.addresses.get(peer)).copied().collect();
        PacketDelay::start(&self.name(from), *own, &peers, delay).await
    }

    /// Limits what each host sends. `rate` is one of `tc(8)`, such as `1gbit`.
    ///
    /// # Errors
    /// If the kernel has no token bucket filter.
    pub async fn limit_rate(&self, rate: &str) -> anyhow::Result<()> {
        let tc = packages::find("tc").context("tc is missing: install iproute2")?.display().to_string();
        let filter = [
            "qdisc", "replace", "dev", "eth0", "root", "tbf", "rate", rate, "burst", "1mb", "latency", "50ms",
        ];
        for host in &self.hosts {
            ip(&[&["netns", "exec", &self.name(*host), &tc][..], &filter].concat()).await?;
        }
        Ok(())
    }

    /// Returns the bytes that a host has received.
    ///
    /// # Errors
    /// If its link is gone.
    pub fn received(&self, host: Host) -> anyhow::Result<u64> {
        let counter = format!("/sys/class/net/{}v{}/statistics/tx_bytes", bridge(self.third), host.number());
        Ok(std::fs::read_to_string(counter)?.trim().parse()?)
    }

    /// Replaces the filters of every host.
    ///
    /// # Errors
    /// If the kernel refuses them.
    pub async fn cut(&self, cuts: &BTreeSet<Cut>) -> anyhow::Result<()> {
        for host in &self.hosts {
            let rules = nftables::rules(*host, cuts, &self.addresses);
            let file = self.dir.join(host.dir()).join("filters.nft");
            std::fs::write(&file, rules)?;
            let file = file.display().to_string();
            ip(&["netns", "exec", &self.name(*host), "nft", "-f", &file]).await?;
        }
        Ok(())
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        // This removes only the names. Processes keep their namespace until the reaper kills them.
        remove(self.third);
    }
}

/// Removes the bridge and the namespaces of a network number, if they exist.
pub fn remove(third: u8) {
    let prefix = format!("mc{third}-");
    let found = std::fs::read_dir(NAMED).into_iter().flatten().flatten();
    let mut any = Path::new("/sys/class/net").join(bridge(third)).exists();
    for entry in found {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with(&prefix) {
            any = true;
            process::run_blocking("ip", &["netns", "del", &name]);
        }
    }
    // A namespace exists until its last process has ended. Remove its network interface now.
    let outer = format!("{}v", bridge(third));
    for entry in std::fs::read_dir("/sys/class/net").into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.strip_prefix(&outer).is_some_and(|number| number.parse::<u8>().is_ok()) {
            process::run_blocking("ip", &["link", "del", &name]);
        }
    }
    if any {
        process::run_blocking("ip", &["link", "del", &bridge(third)]);
    }
}

/// The network number of the cluster in this directory.
#[must_use]
pub fn number_in(dir: &Path) -> Option<u8> {
    let entries = std::fs::read_dir(dir).ok()?.flatten();
    let names = entries.filter_map(|entry| std::fs::read_to_string(entry.path().join(NAME)).ok());
    names.filter_map(|name| name.strip_prefix("mc")?.split('-').next()?.parse().ok()).next()
}

/// Starts a program in the namespace of this host's directory. Without a namespace it starts
/// normally.
///
/// # Errors
/// If the namespace is gone or the program cannot be started.
pub fn spawn_on(home: &Path, command: &mut Command) -> anyhow::Result<Child> {
    let Ok(name) = std::fs::read_to_string(home.join(NAME)) else { return Ok(command.spawn()?) };
    inside(&name, || Ok(command.spawn()?))
}

/// Runs `work` on a temporary thread that has entered a namespace. New processes inherit it.
pub(super) fn inside<T: Send>(
    name: &str,
    work: impl FnOnce() -> anyhow::Result<T> + Send,
) -> anyhow::Result<T> {
    let space = File::open(Path::new(NAMED).join(name)).with_context(|| format!("find the host {name}"))?;
    let done = std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            move_into_link_name_space(space.as_fd(), Some(LinkNameSpaceType::Network))?;
            work()
        });
        thread.join()
    });
    done.map_err(|_| anyhow::anyhow!("the thread that entered the host {name} has died"))?
}

fn bridge(third: u8) -> String {
    format!("mc{third}")
}

fn namespace(third: u8, host: Host) -> String {
    format!("mc{third}-{host}")
}

pub(super) async fn ip(args: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new(packages::find("ip").context("ip is missing: install iproute2")?);
    command.args(args);
    process::run(command, TIMEOUT).await.with_context(|| format!("ip {}", args.join(" ")))
}
