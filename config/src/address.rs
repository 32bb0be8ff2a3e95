//! Parses `host:port` and `address[,address]:port`. Names are not resolved.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

/// One host and one port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// A name or an IP address, without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl Address {
    /// Parses `host:port`. An IPv6 address with a port must be in brackets.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.trim().rsplit_once(':')?;
        let host = host.trim();
        let bare = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
        let is_one_host =
            !bare.contains(':') || bare.split('%').next().is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok());
        let is_valid = is_one_host
            && !bare.is_empty()
            && !bare.contains(|c: char| c.is_whitespace() || c == ',' || c == '/');
        let port = port.parse::<u16>().ok().filter(|p| *p > 0)?;
        is_valid.then(|| Self { host: bare.to_owned(), port })
    }

    /// Like [`Address::parse`], but a port alone (`:8008`) means all addresses, as in Patroni.
    #[must_use]
    pub fn parse_own(text: &str) -> Option<Self> {
        match text.trim().strip_prefix(':') {
            Some(port) if !port.contains(':') => Self::parse(&format!("*:{port}")),
            _ => Self::parse(text),
        }
    }

    /// Like [`Address::parse_own`], but a host alone gets the given port.
    #[must_use]
    pub fn parse_or(text: &str, port: u16) -> Option<Self> {
        let alone = || Self::parse(&format!("{}:{port}", text.trim())).filter(|_| !text.contains(':'));
        Self::parse_own(text).or_else(alone)
    }

    /// Returns true if the host means all addresses of this machine. Other hosts cannot connect to
    /// it.
    #[must_use]
    pub fn is_any(&self) -> bool {
        matches!(self.host.as_str(), "0.0.0.0" | "*" | "::")
    }

    /// Returns true if only this machine can connect to it.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        self.host == "localhost"
            || self.host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// The addresses and the port on which Postgres listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listen {
    /// The addresses, in order, without brackets.
    pub addresses: Vec<String>,
    /// The TCP port.
    pub port: u16,
}

impl Listen {
    /// Parses `addr[,addr]:port`. The default port is 5432.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let (list, port) = match text.rsplit_once(':') {
            Some((list, port)) if !port.ends_with(']') => (list, port.parse::<u16>().ok()?),
            _ => (text, 5432),
        };
        let addresses: Vec<String> = list
            .split(',')
            .map(|a| a.trim().trim_start_matches('[').trim_end_matches(']').to_owned())
            .collect();
        let is_port = |a: &String| a.bytes().all(|b| b.is_ascii_digit());
        let is_valid = addresses.iter().all(|a| !is_port(a) && !a.contains(char::is_whitespace));
        (is_valid && port > 0).then_some(Self { addresses, port })
    }

    /// The value of Postgres's `listen_addresses`.
    #[must_use]
    pub fn listen_addresses(&self) -> String {
        self.addresses.join(",")
    }

    /// The address to publish: one that means all addresses, otherwise the first.
    pub(crate) fn published_host(&self) -> &str {
        let any = self.addresses.iter().find(|a| matches!(a.as_str(), "*" | "0.0.0.0" | "::"));
        any.or_else(|| self.addresses.first()).map_or("0.0.0.0", String::as_str)
    }

    /// The host for local TCP connections to Postgres: `127.0.0.1` if Postgres listens there, otherwise the first
    /// address. It is never `localhost`: that also means `::1`, where any user may listen if Postgres does not.
    #[must_use]
    pub fn local_host(&self) -> &str {
        let covers = |a: &String| matches!(a.as_str(), "*" | "0.0.0.0" | "127.0.0.1" | "localhost");
        match self.addresses.first() {
            Some(first) if !self.addresses.iter().any(covers) => first,
            _ => "127.0.0.1",
        }
    }
}

impl fmt::Display for Listen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.listen_addresses(), self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_with_names_and_both_ip_versions() {
        let read = |text| Address::parse(text).map(|a| (a.to_string(), a.host, a.port));
        let wanted = |text: &str, host: &str, port| Some((text.to_owned(), host.to_owned(), port));
        assert_eq!(read("10.0.0.1:8008"), wanted("10.0.0.1:8008", "10.0.0.1", 8008));
        assert_eq!(read("[fd00::1]:8008"), wanted("[fd00::1]:8008", "fd00::1", 8008));
        assert_eq!(read("8008"), None);
        assert_eq!(read("host:99999"), None);
        assert_eq!(read(":1"), None);
        assert_eq!(read("127.88.0.11:5432:1"), None);
        let own = |text| Address::parse_own(text).map(|a| a.to_string());
        assert_eq!(own(":8008"), Some("*:8008".to_owned()));
        assert_eq!(own(":::8008"), Some("[::]:8008".to_owned()));
        assert_eq!((own(":"), own(":0"), own("")), (None, None, None));
        let or = |text| Address::parse_or(text, 5432).map(|a| a.to_string());
        assert_eq!(or("db1"), Some("db1:5432".to_owned()));
        assert_eq!(or("db1:1"), Some("db1:1".to_owned()));
        assert_eq!(or("db1:99999"), None);
    }

    // P129
    #[test]
    fn postgres_may_listen_on_several_addresses() {
        let listen = Listen::parse("10.0.0.1,127.0.0.1:5433").unwrap();
        assert_eq!(listen.listen_addresses(), "10.0.0.1,127.0.0.1");
        assert_eq!(listen.port, 5433);
        assert_eq!(listen.local_host(), "127.0.0.1");
        assert_eq!(Listen::parse("127.0.3.1:1").unwrap().local_host(), "127.0.3.1");
    }
}
