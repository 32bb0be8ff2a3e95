//! The URL of a member's REST API.

/// Returns the URL of a call to a member, from its `api_url`.
pub fn call_url(api_url: &str, path: &str) -> String {
    format!("{}/{path}", api_url.trim_end_matches('/').trim_end_matches("/patroni"))
}

/// Returns host and port of `http[s]://host:port/patroni`, without the brackets of an IPv6 address.
pub fn rest_address(api_url: &str) -> Option<(String, u16)> {
    let (scheme, rest) = api_url.split_once("://")?;
    let host = rest.split('/').next()?;
    let default_port = if scheme == "https" { 443 } else { 80 };
    let (name, port) = match host.rsplit_once(':') {
        Some((name, port)) if !port.ends_with(']') => (name, port.parse().ok()?),
        _ => (host, default_port),
    };
    Some((name.trim_matches(['[', ']']).to_owned(), port))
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
}
