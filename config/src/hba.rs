//! Checks if Postgres can read a line of `pg_hba.conf`. An unreadable line would keep the server
//! from starting, so it is reported and not written. Which access a line allows is the operator's
//! decision.

use std::net::IpAddr;

const CONNECTIONS: [&str; 6] = ["local", "host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc"];
const METHODS: [&str; 14] = [
    "trust",
    "reject",
    "scram-sha-256",
    "md5",
    "password",
    "gss",
    "sspi",
    "ident",
    "peer",
    "ldap",
    "radius",
    "cert",
    "pam",
    "bsd",
];

/// Returns what Postgres cannot read in a line, as the end of a sentence. It repeats only single
/// words, because options may contain passwords.
///
/// One item of the configuration may contain several lines.
#[must_use]
pub fn refusal(item: &str) -> Option<String> {
    join_continued(item).lines().find_map(refusal_of_line)
}

/// Joins each line that ends with a backslash with the next one, as Postgres 14 and later do.
#[must_use]
pub fn join_continued(text: &str) -> String {
    text.replace("\\\r\n", "").replace("\\\n", "")
}

fn refusal_of_line(line: &str) -> Option<String> {
    let fields = match fields(line) {
        Ok(fields) => fields,
        Err(()) => return Some("has an unmatched quotation mark".to_owned()),
    };
    let mut fields = fields.iter().map(String::as_str);
    let connection = fields.next()?;
    if connection.starts_with("include") {
        return None;
    }
    if !CONNECTIONS.contains(&connection) {
        return Some(format!("begins with {connection:?}, which is not one of {}", CONNECTIONS.join(", ")));
    }
    for what in ["database", "role"] {
        if fields.next().is_none() {
            return Some(format!("ends before its {what}"));
        }
    }
    if connection != "local" {
        let Some(address) = fields.next() else { return Some("ends before its address".to_owned()) };
        if let Some(wrong) = address_refusal(address, &mut fields) {
            return Some(wrong);
        }
    }
    let Some(method) = fields.next() else {
        return Some("ends before its method, such as scram-sha-256".to_owned());
    };
    // Postgres 18 and later have this method.
    if !METHODS.contains(&method) && method != "oauth" {
        return Some(format!("has the method {method:?}, which is not one of {}", METHODS.join(", ")));
    }
    if method == "peer" && connection != "local" {
        return Some("has the method peer, which only local connections can have".to_owned());
    }
    if method == "cert" && connection != "hostssl" {
        return Some("has the method cert, which only hostssl connections can have".to_owned());
    }
    let bad_option = fields.find(|option| !option.contains('='))?;
    Some(format!("has {bad_option:?} after its method, where only options such as map=name are allowed"))
}

fn address_refusal<'a>(address: &str, rest: &mut impl Iterator<Item = &'a str>) -> Option<String> {
    if let Some((ip, bits)) = address.split_once('/') {
        let max_bits = match ip.split('%').next().unwrap_or_default().parse() {
            Ok(IpAddr::V4(_)) => 32,
            Ok(IpAddr::V6(_)) => 128,
            Err(_) if is_short_ipv4(ip) => 32,
            Err(_) => {
                return Some(format!("has the address {address:?}, which is not an IP address with a mask"));
            }
        };
        let is_valid = bits.parse::<u8>().is_ok_and(|bits| bits <= max_bits);
        return (!is_valid)
            .then(|| format!("has the address {address:?}, whose mask is not 0 to {max_bits}"));
    }
    let ip = address.parse::<IpAddr>().ok()?;
    let mask = rest.next().and_then(|mask| mask.parse::<IpAddr>().ok());
    let has_mask = mask.is_some_and(|mask| mask.is_ipv4() == ip.is_ipv4());
    (!has_mask).then(|| {
        format!(
            "has the address {address:?} without a mask: write {address}/{}",
            if ip.is_ipv4() { 32 } else { 128 }
        )
    })
}

/// A short IPv4 address such as `10/8`, which the C library also accepts.
fn is_short_ipv4(ip: &str) -> bool {
    let numbers: Vec<&str> = ip.split('.').collect();
    numbers.len() < 4 && numbers.iter().all(|number| number.parse::<u8>().is_ok())
}

/// Splits a line into fields. A list is one field. An error means an open quotation mark.
pub(crate) fn fields(line: &str) -> Result<Vec<String>, ()> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut begun = false;
    let mut quoted = false;
    for c in line.chars() {
        match c {
            '"' => (quoted, begun) = (!quoted, true),
            '#' if !quoted => break,
            // A list continues after a comma.
            c if c.is_whitespace() && !quoted && (field.ends_with(',') || !begun) => {}
            c if c.is_whitespace() && !quoted => {
                fields.push(std::mem::take(&mut field));
                begun = false;
            }
            c => {
                field.push(c);
                begun = true;
            }
        }
    }
    if quoted {
        return Err(());
    }
    if begun {
        fields.push(field);
    }
    Ok(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_postgres_reads_pass() {
        let lines = [
            "",
            "  # a remark",
            "local all all trust",
            "local  all  all  peer map=admins  # us",
            "host replication replicator 127.0.0.1/32 md5",
            "host \"my db\", other +group,/^x.*$ 10.0.0.0 255.0.0.0 scram-sha-256",
            "hostssl all all ::/0 cert clientcert=verify-full",
            "host all all .example.com ldap ldapserver=x ldapprefix=\"cn= a\"",
            "host all all samenet trust",
            "host all all all reject",
            "host all all 0/0 scram-sha-256",
            "host all all 192.168.0/24 scram-sha-256",
            "local all all peer\nhost all all 10.0.0.0/8 md5\n",
            "include_if_exists more.conf",
        ];
        for line in lines {
            assert_eq!(refusal(line), None, "{line}");
        }
    }

    #[test]
    fn a_line_can_be_continued() {
        assert_eq!(refusal("host all all 10.0.0.0/8 \\\n  scram-sha-256"), None);
    }

    #[test]
    fn lines_that_keep_a_server_from_starting_are_refused() {
        let lines = [
            "locl all all trust",
            "local all",
            "local all all",
            "local all all trsut",
            "local all all 127.0.0.1/32 trust",
            "host all all trust",
            "host all all 10.0.0.0/33 trust",
            "host all all 10.0.x/8 trust",
            "host all all 10.0.0.1 trust",
            "host all all 10.0.0.1/32 peer",
            "host all all 10.0.0.1/32 cert",
            "host all all 10.0.0.1/32 trust me",
            "local \"all all trust",
            "local all all peer\nhost all all 10.0.0.0/33 md5",
        ];
        for line in lines {
            assert!(refusal(line).is_some(), "{line}");
        }
        assert!(refusal("locl all all trust").unwrap().starts_with("begins with \"locl\""));
    }
}
