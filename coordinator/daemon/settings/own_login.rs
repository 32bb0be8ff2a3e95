//! Checks that new rules of `pg_hba.conf` still let the daemon and the standbys in.

use std::net::{IpAddr, ToSocketAddrs as _, UdpSocket};

use config::hba::{RequiredLogin, rejects};

use super::Settings;
use crate::postgres::conf::Conf;

/// Returns why `pg_hba` would refuse the daemon's own roles. With `alone`, no standby must get in.
pub fn refusal(settings: &Settings, conf: &Conf, alone: bool) -> Option<String> {
    if conf.hba.is_empty() {
        return None;
    }
    let (target, replication) = (settings.local(), &settings.node.postgresql.roles.replication.username);
    let role = match target.login.user.as_str() {
        "" => return None,
        role => role,
    };
    let addresses = match target.host.starts_with('/') {
        true => vec![None],
        false => sources(&target.host, target.port).into_iter().map(Some).collect(),
    };
    let is_rejected = |address: Option<IpAddr>| {
        rejects(&conf.hba, &RequiredLogin { address, database: Some(&target.database), role })
    };
    if !addresses.is_empty() && addresses.iter().all(|address| is_rejected(*address)) {
        let line = match addresses.first().copied().flatten() {
            Some(address) => format!(
                "host all {role} {address}/{} scram-sha-256",
                if address.is_ipv4() { 32 } else { 128 }
            ),
            None => format!("local all {role} peer"),
        };
        return Some(format!(
            "postgresql.pg_hba does not let {role} in, the role of matriarch itself: add a line such as \"{line}\""
        ));
    }
    let allows_standbys =
        alone || conf.hba.iter().any(|lines| lines.contains("replication") || lines.contains("include"));
    (!allows_standbys).then(|| {
        format!(
            "postgresql.pg_hba lets no standby in: add a line such as \"host replication {replication} 10.0.0.0/8 \
             scram-sha-256\""
        )
    })
}

/// The source addresses of connections from this host to its own server.
fn sources(host: &str, port: u16) -> Vec<IpAddr> {
    let from = |to: std::net::SocketAddr| {
        let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
        // This does not send anything.
        socket.connect(to).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    (host, port).to_socket_addrs().map(|addresses| addresses.filter_map(from).collect()).unwrap_or_default()
}
