//! Reads the `conn_url` and the `api_url` of a member.

/// Returns `host:port` of a URL, without a login. `None` if it has no scheme or no host.
#[must_use]
pub fn authority(url: &str) -> Option<&str> {
    let authority = url.split_once("://")?.1.split(['/', '?']).next()?.rsplit('@').next()?;
    (!authority.is_empty()).then_some(authority)
}

/// Returns host and port of `postgres://host:port/database`, without the brackets of an IPv6 address.
#[must_use]
pub fn postgres_address(conn_url: &str) -> Option<(String, u16)> {
    address(conn_url, 5432)
}

/// Returns host and port of `http[s]://host:port/patroni`, without the brackets of an IPv6 address.
#[must_use]
pub fn rest_address(api_url: &str) -> Option<(String, u16)> {
    address(api_url, if api_url.starts_with("https:") { 443 } else { 80 })
}

/// Returns an `api_url` without its path. One that cannot be read stays as it is, for the error of the client.
#[must_use]
pub fn origin(api_url: &str) -> String {
    match api_url.split_once("://").zip(authority(api_url)) {
        Some(((scheme, _), authority)) => format!("{scheme}://{authority}"),
        None => api_url.to_owned(),
    }
}

/// Returns the URL of a call to the member with this `api_url`.
#[must_use]
pub fn call_url(api_url: &str, path: &str) -> String {
    format!("{}/{path}", origin(api_url))
}

fn address(url: &str, default_port: u16) -> Option<(String, u16)> {
    let authority = authority(url)?;
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()?),
        _ => (authority, default_port),
    };
    (!host.is_empty()).then(|| (host.trim_matches(['[', ']']).to_owned(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_rest_api_is_read_from_its_url() {
        assert_eq!(rest_address("http://db1:8008/patroni"), Some(("db1".to_owned(), 8008)));
        assert_eq!(rest_address("https://[::1]:8008/patroni"), Some(("::1".to_owned(), 8008)));
        assert_eq!(rest_address("https://[::1]/patroni"), Some(("::1".to_owned(), 443)));
        assert_eq!(rest_address("http://db1"), Some(("db1".to_owned(), 80)));
    }

    #[test]
    fn a_call_replaces_the_path() {
        assert_eq!(call_url("http://a:8008/patroni", "switchover"), "http://a:8008/switchover");
        assert_eq!(call_url("https://[::1]:1", "why"), "https://[::1]:1/why");
        assert_eq!((authority("a:8008"), authority("http:///x")), (None, None));
    }
}
