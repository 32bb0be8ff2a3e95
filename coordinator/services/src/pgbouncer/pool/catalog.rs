//! Reads the roles, databases and access rules of the primary, and writes them in the formats of PgBouncer.
//!
//! Postgres sees only the address of the pool. So PgBouncer must apply `pg_hba.conf` to the clients, and it knows only
//! a part of that format. What it cannot check must never let a client in.

use std::fmt::Write as _;
use std::net::IpAddr;

use anyhow::{Context as _, ensure};
use matriarch_config::{REPLICA_SUFFIX, Secret, has_plain_name};
use matriarch_member::pgbouncer::pools::CONSOLE_USER;
use matriarch_postgres::upgrade::rows;
use matriarch_postgres::{PostgresSession, hba_lockout};
use serde::Deserialize;

/// Returns two texts that change with the result of [`CATALOG`], at a fraction of its cost. The second one is the same
/// on each member, and changes with each catalog that Postgres consults for a login.
const VERSION: &str = "SELECT pg_conf_load_time(), concat_ws(' ', \
     (SELECT row(count(*), sum(xmin::text::int8), count(*) FILTER (WHERE rolvaliduntil < now())) FROM pg_authid), \
     (SELECT row(count(*), sum(xmin::text::int8)) FROM pg_auth_members), \
     (SELECT row(count(*), sum(xmin::text::int8)) FROM pg_db_role_setting), \
     (SELECT row(count(*), sum(xmin::text::int8)) FROM pg_database))";

/// Returns a [`Catalog`] as JSON, in hex: a name has the encoding of the database in which it was created.
/// `pg_has_role` would make a superuser a member of each group, and `pg_hba.conf` does not.
const CATALOG: &str = "WITH RECURSIVE belongs (member, role) AS (
        SELECT oid, oid FROM pg_authid WHERE rolcanlogin
        UNION SELECT belongs.member, roleid FROM belongs JOIN pg_auth_members AS next ON next.member = belongs.role)
    SELECT encode(textsend(json_build_object(
        'roles', ARRAY(SELECT json_build_object('name', rolname, 'secret', rolpassword, 'groups', groups)
            FROM pg_authid JOIN (SELECT member, array_agg(pg_get_userbyid(role)) AS groups FROM belongs GROUP BY 1) AS g
                ON member = oid
            WHERE rolpassword IS NOT NULL AND COALESCE(rolvaliduntil >= now(), true) ORDER BY oid),
        'databases', ARRAY(SELECT datname FROM pg_database WHERE datname <> 'template0' ORDER BY oid),
        'rules', ARRAY(SELECT row_to_json(rule) FROM pg_hba_file_rules AS rule),
        'parameters', ARRAY(SELECT name FROM pg_settings WHERE context = 'user' AND name ~ '^[a-z0-9_.]+$'
            AND name !~ '^transaction_(isolation|read_only|deferrable)$|_tablespaces$|_libraries$' ORDER BY 1),
        'defaults', ARRAY(SELECT name || '=' || setting FROM pg_file_settings WHERE applied AND lower(name) IN (
            'client_encoding', 'datestyle', 'default_transaction_read_only', 'intervalstyle', 'search_path',
            'standard_conforming_strings', 'timezone') ORDER BY 1),
        'tls', json_build_object('min', current_setting('ssl_min_protocol_version'),
            'max', current_setting('ssl_max_protocol_version'), 'ciphers', current_setting('ssl_ciphers')),
        'max_connections', current_setting('max_connections')::int)::text), 'hex')";

/// The longest secret that the pool accepts, in bytes. Those that Postgres makes have 133.
const MAX_SECRET: usize = 512;
/// The longest name of a database in PgBouncer, in bytes.
const MAX_NAME: usize = 63;
/// All addresses. PgBouncer 1.18 does not know the word `all` there.
const ANY_ADDRESS: [&str; 2] = ["0.0.0.0/0", "::/0"];

/// A role that can log in with a password.
#[derive(Debug, Clone, Deserialize)]
struct Role {
    name: String,
    secret: Secret,
    /// The roles of which it is a member, and itself.
    groups: Vec<String>,
}

impl Role {
    /// True if PgBouncer can read its line. Each role can choose its own secret, so that is checked too.
    fn is_usable(&self) -> bool {
        let secret = self.secret.reveal();
        is_writable(&self.name)
            && ![CONSOLE_USER, "pgbouncer"].contains(&self.name.as_str())
            && (1..=MAX_SECRET).contains(&secret.len())
            && secret.chars().all(|letter| letter.is_ascii_alphanumeric() || "+/=$:-".contains(letter))
    }
}

/// A row of `pg_hba_file_rules`. A row with an error has no other values.
#[derive(Debug, Clone, Deserialize)]
struct Rule {
    #[serde(rename = "type")]
    kind: Option<String>,
    database: Option<Vec<String>>,
    user_name: Option<Vec<String>>,
    address: Option<String>,
    netmask: Option<String>,
    auth_method: Option<String>,
    options: Option<Vec<String>>,
    error: Option<String>,
}

/// The limits of Postgres for TLS. An empty text is no limit.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct TlsLimits {
    min: String,
    max: String,
    ciphers: String,
}

impl TlsLimits {
    /// Returns them as settings of PgBouncer.
    pub fn settings(&self) -> [(&'static str, String); 2] {
        // The names sort like the versions.
        let is_allowed =
            |name: &&str| *name >= self.min.as_str() && (self.max.is_empty() || *name <= self.max.as_str());
        let protocols: Vec<_> = ["TLSv1.2", "TLSv1.3"].into_iter().filter(is_allowed).collect();
        [
            ("client_tls_protocols", protocols.join(",").to_lowercase()),
            ("client_tls_ciphers", self.ciphers.replace(char::is_control, " ")),
        ]
    }
}

/// What the pool must know about the primary.
#[derive(Debug, Clone, Deserialize)]
pub struct Catalog {
    roles: Vec<Role>,
    /// The databases, oldest first.
    pub databases: Vec<String>,
    rules: Vec<Rule>,
    /// That parameter.
    pub max_connections: i64,
    /// The parameters that each client may set.
    #[serde(default)]
    pub parameters: Vec<String>,
    /// The configured values of the parameters that PgBouncer remembers from its first login.
    #[serde(default)]
    defaults: Vec<String>,
    /// The limits for TLS.
    #[serde(default)]
    pub tls: TlsLimits,
    #[serde(skip)]
    version: [String; 2],
}

impl Catalog {
    /// Reads it, unless it is still like `known`. Returns `None` then.
    ///
    /// # Errors
    /// If a query fails, or the server's rules are not those for clients.
    pub async fn read(session: &PostgresSession, known: Option<&Self>) -> anyhow::Result<Option<Self>> {
        ensure!(
            !session.hba_file().is_some_and(hba_lockout::is_lockout_file),
            "the primary does not accept clients yet"
        );
        let version = rows(session, VERSION).await?.pop().context("no answer")?;
        if known.is_some_and(|known| known.version == version) {
            return Ok(None);
        }
        let [text] = rows(session, CATALOG).await?.pop().context("no answer")?;
        let byte = |digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        let bytes: Option<Vec<u8>> = text.as_bytes().chunks(2).map(byte).collect();
        // The error could quote a secret.
        let read =
            bytes.and_then(|bytes| serde_json::from_str::<Self>(&String::from_utf8_lossy(&bytes)).ok());
        let mut catalog = read.context("the answer cannot be read")?;
        catalog.version = version;
        catalog.roles.retain(Role::is_usable);
        // Postgres keeps its last rules too if the file has an error.
        if catalog.rules.iter().any(|rule| rule.auth_method.is_none() && rule.error.is_some()) {
            catalog.rules = known.context("pg_hba.conf has an error")?.rules.clone();
        }
        Ok(Some(catalog))
    }

    /// Returns a text that changes whenever Postgres might answer a login differently.
    pub fn login_state(&self) -> String {
        let [_, catalogs] = &self.version;
        format!("{catalogs} {:?} {:?}", self.defaults, self.tls)
    }

    /// Returns the roles' lines of `auth_file`. PgBouncer logs in to Postgres with the keys that a client has proved.
    pub fn users(&self) -> String {
        self.roles
            .iter()
            .map(|Role { name, secret, .. }| format!("\"{name}\" \"{}\"\n", secret.reveal()))
            .collect()
    }

    /// Returns the text of `auth_hba_file`.
    pub fn access_rules(&self) -> String {
        let mut text = String::new();
        for address in ANY_ADDRESS {
            let _ = writeln!(text, "host pgbouncer {CONSOLE_USER} {address} scram-sha-256");
            let _ = writeln!(text, "host all {CONSOLE_USER} {address} reject");
        }
        for rule in &self.rules {
            self.translate(rule, &mut text);
        }
        text
    }

    /// Adds the lines for one rule. A part that PgBouncer cannot check matches no client in a rule that admits, and
    /// each client in any other rule.
    fn translate(&self, rule: &Rule, text: &mut String) {
        let kind = match rule.kind.as_deref() {
            Some(kind @ ("host" | "hostssl" | "hostnossl")) => kind,
            Some("hostnogssenc") => "host",
            _ => return,
        };
        let has_conditions = rule.options.as_ref().is_some_and(|options| !options.is_empty());
        // With md5, PgBouncer uses SCRAM for a role that has such a secret.
        let method = match rule.auth_method.as_deref() {
            Some("scram-sha-256") if !has_conditions => "scram-sha-256",
            Some("md5" | "password" | "trust") if !has_conditions => "md5",
            _ => "reject",
        };
        let if_unknown = method == "reject";
        let addresses = match (rule.address.as_deref(), prefix(rule)) {
            (_, Some(network)) => vec![network],
            (address, None) if address == Some("all") || if_unknown => {
                ANY_ADDRESS.map(str::to_owned).to_vec()
            }
            _ => return,
        };
        let users = rule.user_name.as_deref().unwrap_or_default();
        let is_user = |role: &&Role| {
            users.iter().any(|word| match word.split_at_checked(1) {
                Some(("+", group)) => role.groups.iter().any(|own| own == group),
                Some(("/", _)) => if_unknown,
                _ => word == "all" || *word == role.name,
            })
        };
        // A rule names each of its roles, never `all`. Only that keeps out a role that has left `auth_file`.
        let mut add = |database: Option<&str>, is_meant: &dyn Fn(&Role) -> bool| {
            let roles = list(
                self.roles
                    .iter()
                    .filter(is_user)
                    .filter(|role| is_meant(role))
                    .map(|role| role.name.as_str()),
            );
            let second = database.and_then(|name| self.second_name(name));
            let databases =
                database.map_or("all".to_owned(), |name| list([name].into_iter().chain(second.as_deref())));
            if !roles.is_empty() {
                addresses.iter().for_each(|address| {
                    text.push_str(&format!("{kind} {databases} {roles} {address} {method}\n"));
                });
            }
        };
        let existing = || self.databases.iter().filter(|name| is_writable(name));
        for word in rule.database.iter().flatten() {
            let is_relative = ["sameuser", "samerole", "samegroup"].contains(&word.as_str());
            // A name that is only the second one of another database means nothing to Postgres.
            let is_plain = !is_relative
                && !word.starts_with('/')
                && is_writable(word)
                && (!word.ends_with(REPLICA_SUFFIX) || self.databases.contains(word));
            match word.as_str() {
                "replication" => {}
                "all" => add(None, &|_| true),
                _ if is_plain => add(Some(word), &|_| true),
                _ if if_unknown => add(None, &|_| true),
                "sameuser" => existing().for_each(|name| add(Some(name), &|role| role.name == *name)),
                _ if is_relative => {
                    existing().for_each(|name| add(Some(name), &|role| role.groups.contains(name)));
                }
                _ => {}
            }
        }
    }

    /// Returns the name that leads to a database on the replicas, if it has one.
    pub fn second_name(&self, database: &str) -> Option<String> {
        let second = format!("{database}{REPLICA_SUFFIX}");
        let exists = |name: &str| self.databases.iter().any(|other| other == name);
        (has_plain_name(database) && exists(database) && second.len() <= MAX_NAME && !exists(&second))
            .then_some(second)
    }
}

/// True if a name can stand between double quotes in PgBouncer's files, and was UTF-8.
fn is_writable(name: &str) -> bool {
    !name.contains(|letter: char| letter.is_control() || "\"\\\u{fffd}".contains(letter))
}

fn list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    names.map(|name| format!("\"{name}\"")).collect::<Vec<_>>().join(",")
}

/// Returns the network of a rule, such as `10.0.0.0/8`. `None` for a host name, a word, or a mask with gaps.
fn prefix(rule: &Rule) -> Option<String> {
    let address: IpAddr = rule.address.as_deref()?.parse().ok()?;
    let mask = match rule.netmask.as_deref()?.parse().ok()? {
        IpAddr::V4(mask) => u128::from(mask.to_bits()) << 96,
        IpAddr::V6(mask) => mask.to_bits(),
    };
    // PgBouncer never matches an address that has bits beyond its mask.
    let network: IpAddr = match address {
        IpAddr::V4(ip) => {
            std::net::Ipv4Addr::from_bits(ip.to_bits() & u32::try_from(mask >> 96).ok()?).into()
        }
        IpAddr::V6(ip) => std::net::Ipv6Addr::from_bits(ip.to_bits() & mask).into(),
    };
    (mask.leading_ones() == mask.count_ones()).then(|| format!("{network}/{}", mask.count_ones()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the lines for a rule with these five words and, as the sixth, a mask or an option.
    fn lines(rule: &str) -> Vec<String> {
        let words: Vec<&str> = rule.split(' ').collect();
        let (option, mask) = words
            .get(5)
            .map_or((None, None), |it| if it.contains('=') { (Some([it]), None) } else { (None, Some(it)) });
        let rule = json!({
            "type": words[0], "database": [words[1]], "user_name": [words[2]], "address": words[3],
            "auth_method": words[4], "netmask": mask, "options": option,
        });
        let role = |name: &str, group: &str| json!({"name": name, "secret": "s", "groups": [name, group]});
        let catalog = json!({
            "roles": [role("shop", "apps"), role("ann", "staff")], "databases": ["shop", "hr", "hr-replica"], "rules": [rule], "max_connections": 1,
        });
        let text = serde_json::from_value::<Catalog>(catalog).unwrap().access_rules().replace('"', "");
        text.lines()
            .filter(|line| !line.contains(CONSOLE_USER) && !line.contains("::/0"))
            .map(str::to_owned)
            .collect()
    }

    #[test]
    fn only_a_secret_in_the_usual_form_is_copied() {
        let is_usable = |secret: &str| {
            Role { name: "ann".to_owned(), secret: Secret::new(secret.to_owned()), groups: Vec::new() }
                .is_usable()
        };
        assert!(is_usable(matriarch_postgres::roles::scram_secret(&Secret::new("p".to_owned())).reveal()));
        assert!(!is_usable("") && !is_usable("a b") && !is_usable(&"a".repeat(MAX_SECRET + 1)));
    }

    #[test]
    fn the_pool_speaks_only_the_versions_of_tls_that_postgres_does() {
        for (min, max, wanted) in
            [("", "", "tlsv1.2,tlsv1.3"), ("TLSv1.3", "", "tlsv1.3"), ("TLSv1", "TLSv1.2", "tlsv1.2")]
        {
            let limits = TlsLimits { min: min.to_owned(), max: max.to_owned(), ciphers: String::new() };
            assert_eq!(limits.settings()[0].1, wanted);
        }
    }

    #[test]
    fn the_pool_admits_no_client_that_postgres_would_refuse() {
        for (rule, wanted) in [
            ("hostssl all all all scram-sha-256", &["hostssl all shop,ann 0.0.0.0/0 scram-sha-256"][..]),
            ("host all +staff 10.1.2.3 trust 255.0.0.0", &["host all ann 10.0.0.0/8 md5"]),
            ("host sameuser all all md5", &["host shop,shop-replica shop 0.0.0.0/0 md5"]),
            ("host hr ann all md5", &["host hr ann 0.0.0.0/0 md5"]),
            ("host later ann all reject", &["host later ann 0.0.0.0/0 reject"]),
            ("host a\\b ann all reject", &["host all ann 0.0.0.0/0 reject"]),
            ("host shop-replica ann all md5", &[]),
            ("host all ann all ldap", &["host all ann 0.0.0.0/0 reject"]),
            ("hostssl all ann all md5 clientcert=verify-full", &["hostssl all ann 0.0.0.0/0 reject"]),
            ("host all /^a samenet reject", &["host all shop,ann 0.0.0.0/0 reject"]),
            ("host all all samenet md5", &[]),
            ("host all all 10.0.0.1 md5 255.0.0.255", &[]),
            ("host /^s all all md5", &[]),
            ("host replication all all md5", &[]),
            ("local all all - trust", &[]),
        ] {
            assert_eq!(lines(rule), wanted, "{rule}");
        }
    }
}
