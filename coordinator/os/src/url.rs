//! Reads host and port from the URL of a REST API.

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
