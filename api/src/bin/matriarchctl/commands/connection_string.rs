//! `connection-string`: prints how an application reaches the primary without a proxy.
//!
//! The values were measured at switchovers and with silent hosts (docs/src/operate/connecting.md).

use std::fmt::Write as _;

use anyhow::bail;
use clap::ValueEnum;

use crate::cli::ConnectionStringArgs;
use crate::cluster::ClusterAccess;
use crate::cluster::members::ListedMember;
use crate::output::prompt::note;
use crate::output::report;

/// Drivers whose behaviour was measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ClientDriver {
    /// C, and everything that uses libpq, such as psql.
    Libpq,
    /// Python.
    Psycopg,
    /// Python, with psycopg.
    Sqlalchemy,
    /// Python.
    Asyncpg,
    /// Java.
    Pgjdbc,
    /// Go.
    Pgx,
    /// Rust.
    TokioPostgres,
    /// Rust.
    Sqlx,
    /// Node.js, the package pg.
    NodePostgres,
    /// Node.js, the package postgres.
    #[value(name = "postgres.js")]
    PostgresJs,
}

/// libpq gives up a silent server after 2 s, also during a statement (`tcp_user_timeout`, in ms).
const LIBPQ: [(&str, &str); 6] = [
    ("target_session_attrs", "read-write"),
    ("connect_timeout", "2"),
    ("tcp_user_timeout", "2000"),
    ("keepalives_idle", "1"),
    ("keepalives_interval", "1"),
    ("keepalives_count", "2"),
];
/// The same for tokio-postgres, which counts `tcp_user_timeout` in seconds.
const TOKIO: [(&str, &str); 6] = [
    ("target_session_attrs", "read-write"),
    ("connect_timeout", "2"),
    ("tcp_user_timeout", "2"),
    ("keepalives_idle", "1"),
    ("keepalives_interval", "1"),
    ("keepalives_retries", "2"),
];

const SINGLE_HOST_ADVICE: &str = "this driver takes one host at a time: connect to them one after the other, with a limit of 1 s \
                          each, until one answers false to SELECT pg_is_in_recovery()";

impl ClientDriver {
    /// Returns what the application needs besides the connection string.
    fn advice(self) -> &'static str {
        match self {
            Self::Libpq | Self::Psycopg | Self::TokioPostgres => "",
            Self::Sqlalchemy => "give create_engine pool_pre_ping=True",
            Self::Asyncpg => "connect to them one after the other, each with timeout=1 and command_timeout=2",
            Self::Pgjdbc => {
                "socketTimeout also ends every statement that takes longer than 2 s: raise it if yours do"
            }
            Self::Pgx => "give each statement a context with a time limit",
            Self::Sqlx | Self::NodePostgres => SINGLE_HOST_ADVICE,
            Self::PostgresJs => "do not write read-write here: this driver then stays on a standby",
        }
    }
}

/// What a connection string contains, besides the driver's settings.
struct ConnectionTarget<'a> {
    hosts: &'a [(String, u16)],
    user: Option<&'a str>,
    dbname: &'a str,
}

impl ConnectionTarget<'_> {
    fn keyword_value(&self, settings: &[(&str, &str)]) -> String {
        let joined =
            |part: fn(&(String, u16)) -> String| self.hosts.iter().map(part).collect::<Vec<_>>().join(",");
        let mut text =
            format!("host={} port={}", joined(|host| host.0.clone()), joined(|host| host.1.to_string()));
        let login = [("dbname", Some(self.dbname)), ("user", self.user)];
        let login = login.into_iter().filter_map(|(key, value)| Some((key, value?)));
        for (key, value) in login.chain(settings.iter().copied()) {
            let is_bare =
                !value.is_empty() && !value.contains(|c: char| c.is_whitespace() || "'\\".contains(c));
            let value = match is_bare {
                true => value.to_owned(),
                false => format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'")),
            };
            // Writing to a text cannot fail.
            let _ = write!(text, " {key}={value}");
        }
        text
    }

    /// `scheme://user@host:port,host:port/dbname?key=value`.
    fn url(&self, scheme: &str, hosts: &[(String, u16)], settings: &[(&str, &str)]) -> String {
        let user = self.user.map(|user| format!("{}@", encoded(user))).unwrap_or_default();
        let hosts: Vec<String> = hosts.iter().map(authority).collect();
        let settings: Vec<String> = settings.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let question = if settings.is_empty() { "" } else { "?" };
        let (hosts, settings, dbname) = (hosts.join(","), settings.join("&"), encoded(self.dbname));
        format!("{scheme}://{user}{hosts}/{dbname}{question}{settings}")
    }

    /// Returns one line, or one line per host for drivers that take only one.
    fn write(&self, driver: ClientDriver) -> String {
        let one_by_one = |settings: &[(&str, &str)]| {
            let urls = self.hosts.chunks(1).map(|host| self.url("postgresql", host, settings));
            urls.collect::<Vec<_>>().join("\n")
        };
        match driver {
            ClientDriver::Libpq | ClientDriver::Psycopg => self.keyword_value(&LIBPQ),
            ClientDriver::TokioPostgres => self.keyword_value(&TOKIO),
            ClientDriver::Sqlalchemy => {
                // SQLAlchemy splits `host=host:port` at each colon, also in an IPv6 address
                // (findings/sqlalchemy-ipv6-hosts.sh).
                let (hosts, ports): (Vec<_>, Vec<_>) =
                    self.hosts.iter().map(|(host, port)| (host.as_str(), port.to_string())).unzip();
                let (hosts, ports) = (hosts.join(","), ports.join(","));
                let hosts = [("host", hosts.as_str()), ("port", ports.as_str())].into_iter();
                self.url("postgresql+psycopg", &[], &hosts.chain(LIBPQ).collect::<Vec<_>>())
            }
            ClientDriver::Asyncpg => one_by_one(&[("target_session_attrs", "primary")]),
            ClientDriver::Sqlx | ClientDriver::NodePostgres => one_by_one(&[]),
            ClientDriver::Pgx => {
                let settings = [("target_session_attrs", "read-write"), ("connect_timeout", "2")];
                self.url("postgresql", self.hosts, &settings)
            }
            ClientDriver::PostgresJs => {
                self.url("postgresql", self.hosts, &[("target_session_attrs", "primary")])
            }
            ClientDriver::Pgjdbc => {
                let user = self.user.map(encoded);
                let user = user.iter().map(|user| ("user", user.as_str()));
                let settings = [
                    ("targetServerType", "primary"),
                    ("connectTimeout", "1"),
                    ("socketTimeout", "2"),
                    ("hostRecheckSeconds", "1"),
                ];
                let settings: Vec<_> = user.chain(settings).collect();
                ConnectionTarget { user: None, ..*self }.url("jdbc:postgresql", self.hosts, &settings)
            }
        }
    }
}

fn authority((host, port): &(String, u16)) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Encodes a text for a URL.
fn encoded(text: &str) -> String {
    let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes()
        .map(|b| if is_unreserved(b) { char::from(b).to_string() } else { format!("%{b:02X}") })
        .collect()
}

/// `connection-string`.
///
/// # Errors
/// If the members cannot be read, or none has published an address.
pub async fn connection_string(access: &ClusterAccess, args: &ConnectionStringArgs) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let address = |member: &ListedMember| Some((member.host.clone()?, member.port.unwrap_or(5432)));
    let hosts: Vec<(String, u16)> = seen.member_list.members.iter().filter_map(address).collect();
    if hosts.is_empty() {
        bail!("no member of {} has published the address of its Postgres yet", access.cluster());
    }
    super::list::warn_about_missing_members(access, &seen.member_list).await;
    let target = ConnectionTarget { hosts: &hosts, user: args.username.as_deref(), dbname: &args.dbname };
    let text = target.write(args.driver);
    report::result(|| text.clone().into(), &text)?;
    if !args.driver.advice().is_empty() {
        note(args.driver.advice());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(driver: ClientDriver) -> String {
        let hosts = [("10.0.0.1".to_owned(), 5432), ("fd00::2".to_owned(), 5433)];
        ConnectionTarget { hosts: &hosts, user: Some("app"), dbname: "my shop" }.write(driver)
    }

    /// tokio-postgres is the only driver here that this program can ask.
    #[test]
    fn tokio_postgres_reads_its_string() {
        let read: tokio_postgres::Config = of(ClientDriver::TokioPostgres).parse().unwrap();
        assert_eq!((read.get_ports(), read.get_dbname()), ([5432, 5433].as_slice(), Some("my shop")));
        assert_eq!(read.get_tcp_user_timeout().map(std::time::Duration::as_secs), Some(2));
    }

    #[test]
    fn names_are_encoded_and_hosts_are_listed() {
        assert_eq!(
            of(ClientDriver::Pgjdbc),
            "jdbc:postgresql://10.0.0.1:5432,[fd00::2]:5433/my%20shop?user=app&targetServerType=primary&connectTimeout=1\
             &socketTimeout=2&hostRecheckSeconds=1"
        );
        assert_eq!(
            of(ClientDriver::Sqlx),
            "postgresql://app@10.0.0.1:5432/my%20shop\npostgresql://app@[fd00::2]:5433/my%20shop"
        );
        assert!(
            of(ClientDriver::Sqlalchemy)
                .starts_with("postgresql+psycopg://app@/my%20shop?host=10.0.0.1,fd00::2&port=5432,5433&")
        );
    }

    #[test]
    fn the_page_has_the_string_of_each_driver() {
        let page = include_str!("../../../../../docs/src/operate/connecting.md");
        let hosts = ["db1", "db2", "db3"].map(|host| (host.to_owned(), 5432));
        let target = ConnectionTarget { hosts: &hosts, user: None, dbname: "shop" };
        for text in ClientDriver::value_variants().iter().map(|driver| target.write(*driver)) {
            assert!(page.contains(&format!("\n{text}\n")), "{text}");
        }
    }
}
