//! Predicts whether the lines of `pg_hba.conf` keep a role out.

use std::net::IpAddr;

use crate::hba::{fields, join_continued};

/// Where a client is, seen from the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Distance {
    /// On its host.
    SameHost,
    /// In one of its subnets.
    SameNet,
    /// Behind a router.
    Routed,
}

/// A role that must be able to log in. What is not known counts as access.
#[derive(Debug, Clone, Copy, Default)]
pub struct RequiredLogin<'a> {
    /// The client address. `None` for a socket.
    pub address: Option<IpAddr>,
    /// Where that address is.
    pub distance: Option<Distance>,
    /// The database. `None` for physical replication.
    pub database: Option<&'a str>,
    /// Its name.
    pub role: &'a str,
    /// The roles of which it is a member.
    pub groups: Option<&'a [String]>,
    /// Whether it connects with TLS. `None` if it tries both.
    pub has_tls: Option<bool>,
    /// True if it has a password and no certificate.
    pub has_only_a_password: bool,
}

/// Returns true if these lines certainly refuse the role: no line matches, or it cannot pass the first one that does.
/// Regular expressions, host names and included files count as access, because only the server can evaluate them.
#[must_use]
pub fn rejects(lines: &[String], login: &RequiredLogin<'_>) -> bool {
    let text = join_continued(&lines.join("\n"));
    let mut attempts = [true, false].into_iter().filter(|tls| login.has_tls.is_none_or(|only| only == *tls));
    attempts.all(|has_tls| {
        for line in text.lines() {
            let Ok(fields) = fields(line) else { return false };
            match line_matches(&fields, login, has_tls) {
                Some(true) => return fields.iter().skip(3).any(|field| cannot_pass(field, login)),
                Some(false) => {}
                None => return false,
            }
        }
        true
    })
}

/// Returns true if this method or option refuses the login.
fn cannot_pass(field: &str, login: &RequiredLogin<'_>) -> bool {
    let needs_more =
        matches!(field, "cert" | "ident" | "oauth" | "sspi") || field.starts_with("clientcert=verify");
    field == "reject" || (needs_more && login.has_only_a_password)
}

/// Returns true if a line matches this role. `None` if only the server can decide.
fn line_matches(fields: &[String], login: &RequiredLogin<'_>, has_tls: bool) -> Option<bool> {
    let [connection, databases, roles, rest @ ..] = fields else {
        // An empty line or a comment.
        return if fields.is_empty() { Some(false) } else { None };
    };
    let other_encryption = ["hostgssenc", if has_tls { "hostnossl" } else { "hostssl" }];
    if (connection == "local") != login.address.is_none() || other_encryption.contains(&connection.as_str()) {
        return Some(false);
    }
    let database = list_matches(databases, |word| {
        Some(login.database.map_or(word == "replication", |name| {
            word == "all" || word == name || (word == "sameuser" && name == login.role)
        }))
    });
    let role = list_matches(roles, |word| match word.strip_prefix('+') {
        Some(group) => Some(group == login.role || login.groups?.iter().any(|own| own == group)),
        None => Some(word == "all" || word == login.role),
    });
    let address = login.address.map_or(Some(true), |address| covers(rest, address, login.distance));
    let all = [database, role, address];
    if all.contains(&Some(false)) { Some(false) } else { all.iter().all(Option::is_some).then_some(true) }
}

/// Returns true if the list contains a matching word. `None` if only the server can decide.
fn list_matches(list: &str, is_match: impl Fn(&str) -> Option<bool>) -> Option<bool> {
    let of_word = |word: &str| {
        let is_unclear = word.starts_with(['/', '@']) || matches!(word, "samerole" | "samegroup");
        if is_unclear { None } else { is_match(word) }
    };
    let all: Vec<Option<bool>> = list.split(',').map(str::trim).map(of_word).collect();
    if all.contains(&Some(true)) { Some(true) } else { all.iter().all(Option::is_some).then_some(false) }
}

/// Returns true if the address of a line includes this one.
fn covers(rest: &[String], address: IpAddr, distance: Option<Distance>) -> Option<bool> {
    let first = rest.first()?;
    match first.as_str() {
        "all" => return Some(true),
        "samehost" | "samenet" if address.is_loopback() => return Some(true),
        "samehost" => return Some(distance? == Distance::SameHost),
        "samenet" => return Some(distance? != Distance::Routed),
        _ => {}
    }
    let bits = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96, 32),
        IpAddr::V6(ip) => (ip.to_bits(), 128),
    };
    let (network, length) = match first.split_once('/') {
        Some((ip, length)) => (ip.parse::<IpAddr>().ok()?, length.parse::<u32>().ok()?),
        None => {
            let (ip, mask) = (first.parse::<IpAddr>().ok()?, rest.get(1)?.parse::<IpAddr>().ok()?);
            (ip, bits(mask).0.leading_ones())
        }
    };
    let shift = 128_u32.checked_sub(length)?;
    let prefix = |ip: IpAddr| bits(ip).0.checked_shr(shift).unwrap_or(0);
    Some(network.is_ipv4() == address.is_ipv4() && prefix(network) == prefix(address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whether_a_role_is_kept_out_is_known_only_where_it_is_certain() {
        let out = |lines: &[&str], address: Option<&str>, database| {
            let address = address.map(|ip| ip.parse().unwrap());
            let lines: Vec<String> = lines.iter().map(|line| (*line).to_owned()).collect();
            rejects(
                &lines,
                &RequiredLogin { address, database, role: "postgres", ..RequiredLogin::default() },
            )
        };
        let here = Some("127.0.0.1");
        for lines in [
            &["host app app 10.0.0.0/8 scram-sha-256"][..],
            &["# nothing"],
            &["host all all 10.0.0.0/8 md5", "local all all peer"],
            &["host all postgres 127.0.0.0/8 reject", "host all all all trust"],
            &["host replication postgres all trust"],
            &["host all all ::1/128 trust", "host all all 10.0.0.0 255.0.0.0 trust"],
        ] {
            assert!(out(lines, here, Some("postgres")), "{lines:?}");
        }
        for lines in [
            &["host app app 10.0.0.0/8 md5\nhost all all 127.0.0.0/8 scram-sha-256"][..],
            &["host app,postgres \"postgres\" 0.0.0.0/0 md5"],
            &["host all +admins 127.0.0.1/32 md5"],
            &["host all /^post.*$ samehost md5"],
            &["host all all db1.example.com md5"],
            &["host all all 127.0.0.0 255.0.0.0 md5"],
            &["host sameuser all all md5"],
            &["include more.conf"],
            &["hostnossl all all 0.0.0.0/0 reject", "hostssl all all 0.0.0.0/0 scram-sha-256"],
        ] {
            assert!(!out(lines, here, Some("postgres")), "{lines:?}");
        }
        assert!(!out(&["local all all peer"], None, Some("postgres")));
        assert!(out(&["host all all all md5"], None, Some("postgres")));
        assert!(out(&["host all all all md5"], here, None), "all is not for replication");
        assert!(!out(&["host replication all all md5"], here, None));
    }

    #[test]
    fn a_standby_must_pass_the_line_that_matches() {
        let login = RequiredLogin {
            address: Some("10.0.1.1".parse().unwrap()),
            distance: Some(Distance::Routed),
            database: None,
            role: "replicator",
            groups: Some(&["copiers".to_owned()]),
            has_tls: Some(true),
            has_only_a_password: true,
        };
        for (line, is_out) in [
            ("hostssl replication replicator all scram-sha-256", false),
            ("host replication +copiers all md5", false),
            ("hostssl replication replicator all cert", true),
            ("hostssl replication replicator all ident", true),
            ("hostssl replication replicator all md5 clientcert=verify-full", true),
            ("hostnossl replication replicator all md5", true),
            ("hostssl replication all all reject\nhost replication all all md5", true),
            ("hostssl replication replicator samenet md5", true),
            ("hostssl replication replicator samehost md5", true),
            ("hostssl replication +others all md5", true),
        ] {
            assert_eq!(rejects(&[line.to_owned()], &login), is_out, "{line}");
        }
    }
}
