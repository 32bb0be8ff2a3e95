//! Reads the present passwords of a cluster from the files of its nodes, because `new-passwords` changes them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use crate::cluster::net::Subnet;
use crate::cluster::spec::SUPERUSER_PASSWORD;

/// The directory of the last cluster in each network. Clients know only the address of a server or of a proxy.
static CLUSTERS: Mutex<BTreeMap<Ipv4Addr, PathBuf>> = Mutex::new(BTreeMap::new());

/// Notes the directory of the cluster that has this network now.
pub(super) fn register(net: &Subnet, dir: &Path) {
    CLUSTERS.lock().unwrap_or_else(PoisonError::into_inner).insert(net.address(0), dir.to_owned());
}

/// The password in `passwords/NAME` of a node's directory. `None` if the node has no such file.
#[must_use]
pub fn read(node: &Path, name: &str) -> Option<String> {
    Some(std::fs::read_to_string(node.join("passwords").join(name)).ok()?.trim().to_owned())
}

/// The passwords that the superuser may have at this address, the initial one last. During a change the nodes differ.
pub(super) fn of_superuser(server: IpAddr) -> Vec<String> {
    let dir = match server {
        IpAddr::V4(ip) => {
            let network = ip & Ipv4Addr::new(255, 255, 255, 0);
            CLUSTERS.lock().unwrap_or_else(PoisonError::into_inner).get(&network).cloned()
        }
        IpAddr::V6(_) => None,
    };
    let nodes = dir.and_then(|dir| std::fs::read_dir(dir).ok()).into_iter().flatten().flatten();
    let mut found: Vec<String> = nodes.filter_map(|node| read(&node.path(), "superuser")).collect();
    found.retain(|password| password != SUPERUSER_PASSWORD);
    found.sort();
    found.dedup();
    found.push(SUPERUSER_PASSWORD.to_owned());
    found
}
