//! The host names that an authority may sign for (docs/src/design.md#secrets).

use std::collections::BTreeSet;
use std::fmt;

use rustls::pki_types::ServerName;

/// Host names, each with all names below it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Domains(BTreeSet<String>);

impl Domains {
    /// Returns those of a cluster with these hosts. They leave room for more members: `db1.example.com` gives
    /// `example.com`, and `db1` gives `db0` to `db9`.
    pub fn around<'a>(hosts: impl IntoIterator<Item = &'a str>) -> Self {
        let mut domains = BTreeSet::from(["localhost".to_owned()]);
        for name in hosts.into_iter().filter(|host| is_name(host)) {
            let name = name.trim_end_matches('.').to_ascii_lowercase();
            let (first, rest) = name.split_at(name.find('.').unwrap_or(name.len()));
            if let Some(parent) = rest.strip_prefix('.').filter(|parent| parent.contains('.')) {
                domains.insert(parent.to_owned());
            } else if let Some(stem) = first.strip_suffix(|last: char| last.is_ascii_digit()) {
                let siblings = (0..10).map(|digit| format!("{stem}{digit}{rest}"));
                domains.extend(siblings.filter(|sibling| is_name(sibling)));
            } else {
                domains.insert(name);
            }
        }
        Self(domains)
    }

    /// Reads the printed form.
    pub fn read(text: &str) -> Self {
        Self(text.split_whitespace().map(str::to_owned).collect())
    }

    /// Returns these, and room for each of the hosts that they do not cover.
    pub fn widened<'a>(&self, hosts: impl IntoIterator<Item = &'a str>) -> Self {
        Self(&self.0 | &Self::around(hosts.into_iter().filter(|host| !self.covers(host))).0)
    }

    /// True for a name inside them, and for each IP address.
    pub fn covers(&self, host: &str) -> bool {
        let host = host.to_ascii_lowercase();
        let is_inside = |domain: &String| {
            host.strip_suffix(domain.as_str()).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        !is_name(&host) || self.0.iter().any(is_inside)
    }

    /// Returns each domain.
    pub fn iter(&self) -> impl Iterator<Item = &String> {
        self.0.iter()
    }
}

impl fmt::Display for Domains {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(String::as_str)).join(" "))
    }
}

/// True for a host name, and false for an IP address.
pub fn is_name(host: &str) -> bool {
    matches!(ServerName::try_from(host), Ok(ServerName::DnsName(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_room_for_more_members_and_for_nothing_else() {
        let domains =
            Domains::around(["DB1.Example.com.", "pg01", "n1.east", "proxy", "example.org", "10.0.0.1"]);
        assert_eq!(Domains::read(&domains.to_string()), domains);
        for host in
            ["db4.example.com", "PG07", "n2.east", "proxy", "example.org", "localhost", "192.0.2.1", "::1"]
        {
            assert!(domains.covers(host), "{host}");
        }
        for host in ["com", "badexample.com", "example.com.evil.net", "pg10", "www.east", "other.org"] {
            assert!(!domains.covers(host), "{host}");
        }
        assert_eq!(domains.widened(["db4.example.com"]), domains);
        assert!(domains.widened(["db.other.org"]).covers("other.org"));
    }
}
