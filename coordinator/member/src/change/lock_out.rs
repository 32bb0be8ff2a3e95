//! Finds access rules and TLS settings that would lock the members out.

use std::net::{IpAddr, ToSocketAddrs as _, UdpSocket};

use matriarch_api::command::config::MemberFindings;
use matriarch_config::hba_login::{Distance, RequiredLogin, rejects};
use matriarch_config::quantity;
use matriarch_dcs::ClusterView;
use matriarch_postgres::conf::Conf;
use matriarch_postgres::query::PostgresSession;
use matriarch_postgres::{ConnectTarget, declared};
use nix::sys::socket::SockaddrStorage;

use crate::settings::Settings;

/// Returns why the server would lose TLS, although the change does not turn it off.
pub(super) fn ends_tls([old, new]: [&Settings; 2], [before, after]: &[Conf; 2]) -> Option<String> {
    let key = new.postgres.own_tls.as_ref().filter(|_| old.postgres.own_tls.is_none())?;
    (before.parameters.contains_key("ssl") && !after.parameters.contains_key("ssl"))
        .then(|| format!("{key} ends the built-in TLS: set ssl, ssl_cert_file and ssl_key_file together"))
}

/// Finds rules that keep this member out of the others.
pub(super) async fn check_own_address(
    (settings, session): ([&Settings; 2], Option<&PostgresSession>),
    view: &ClusterView,
    confs: &[Conf; 2],
    found: &mut MemberFindings,
) {
    let [_, own] = settings;
    let postgresql = &own.node.postgresql;
    let logins = [
        (None, &postgresql.roles.replication, Settings::source as fn(&Settings, &str, u16) -> ConnectTarget),
        (Some(postgresql.database.as_str()), postgresql.rewind_login(), Settings::remote),
    ];
    let others = view.members.iter().filter(|(name, _)| **name != own.node.name);
    let servers: Vec<(String, u16)> = others.filter_map(|(_, it)| it.postgres_address()).collect();
    for (database, credentials, target) in logins {
        let role = credentials.username.as_str();
        let groups = match session {
            Some(session) => declared::groups(session, role).await.ok(),
            None => None,
        };
        for (host, port) in &servers {
            // A name would need DNS, which may hang.
            let Ok(server) = host.parse::<IpAddr>() else { continue };
            let Some(address) = login_sources(host, *port).pop() else { continue };
            let is_out = |settings: &Settings, conf: &Conf| {
                let target = target(settings, host, *port);
                let login = RequiredLogin {
                    address: Some(address),
                    distance: distance(server),
                    database,
                    role,
                    groups: groups.as_deref(),
                    has_tls: target.has_tls(),
                    has_only_a_password: target.login().current_password().is_some()
                        && !target.login().options.contains_key("sslcert"),
                };
                !conf.hba.is_empty() && rejects(&conf.hba, &login)
            };
            if !is_out(own, &confs[1]) || is_out(settings[0], &confs[0]) {
                continue;
            }
            let sentence = format!(
                "postgresql.pg_hba keeps this member out of the others: begin with a line such as \"host {} {role} \
                 {address}/{} scram-sha-256\"",
                database.map_or("replication", |_| "all"),
                if address.is_ipv4() { 32 } else { 128 }
            );
            if database.is_none() {
                found.refusal = Some(sentence);
            } else if own.postgres.repair.use_pg_rewind {
                found.ignored.push(sentence);
            }
        }
    }
}

/// Returns where a server is, by the addresses and masks of this host.
fn distance(server: IpAddr) -> Option<Distance> {
    let bits = |address: Option<SockaddrStorage>| match server {
        IpAddr::V4(_) => Some(u128::from(address?.as_sockaddr_in()?.ip().to_bits())),
        IpAddr::V6(_) => Some(address?.as_sockaddr_in6()?.ip().to_bits()),
    };
    let wanted = match server {
        IpAddr::V4(ip) => u128::from(ip.to_bits()),
        IpAddr::V6(ip) => ip.to_bits(),
    };
    let interfaces = nix::ifaddrs::getifaddrs().ok()?;
    let own: Vec<(u128, u128)> = interfaces.filter_map(|it| bits(it.address).zip(bits(it.netmask))).collect();
    Some(if own.iter().any(|(address, _)| *address == wanted) {
        Distance::SameHost
    } else if own.iter().any(|(address, mask)| address & mask == wanted & mask) {
        Distance::SameNet
    } else {
        Distance::Routed
    })
}

/// Returns why `pg_hba` would refuse the daemon's own roles. With `alone`, no standby must get in.
pub fn hba_refusal(settings: &Settings, conf: &Conf, alone: bool) -> Option<String> {
    if conf.hba.is_empty() {
        return None;
    }
    let (target, replication) = (settings.local(), &settings.node.postgresql.roles.replication.username);
    let role = match target.login().user.as_str() {
        "" => return None,
        role => role,
    };
    let addresses = match target.host().starts_with('/') {
        true => vec![None],
        false => login_sources(target.host(), target.port()).into_iter().map(Some).collect(),
    };
    let is_rejected = |address: Option<IpAddr>| {
        rejects(
            &conf.hba,
            &RequiredLogin { address, database: Some(&target.database), role, ..RequiredLogin::default() },
        )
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
            "postgresql.pg_hba does not allow connections by {role}, matriarch's own role: add a line such as \"{line}\""
        ));
    }
    let is_for_tls = |line: &String| line.trim_start().starts_with("hostssl");
    let mut replication_rules = conf.hba.iter().filter(|line| line.contains("replication")).peekable();
    let is_ssl_off = conf.parameters.get("ssl").and_then(|value| quantity::boolean(value)) == Some(false);
    if is_ssl_off && replication_rules.peek().is_some() && replication_rules.all(is_for_tls) {
        return Some(
            "ssl is off, but postgresql.pg_hba allows replication only with TLS: leave it on".to_owned(),
        );
    }
    let allows_standbys =
        alone || conf.hba.iter().any(|lines| lines.contains("replication") || lines.contains("include"));
    (!allows_standbys).then(|| {
        format!(
            "postgresql.pg_hba allows no replication connections: add a line such as \"host replication \
             {replication} 10.0.0.0/8 scram-sha-256\""
        )
    })
}

/// The source addresses of connections from this host to its own server.
fn login_sources(host: &str, port: u16) -> Vec<IpAddr> {
    let from = |to: std::net::SocketAddr| {
        let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
        // This does not send anything.
        socket.connect(to).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    (host, port).to_socket_addrs().map(|addresses| addresses.filter_map(from).collect()).unwrap_or_default()
}
