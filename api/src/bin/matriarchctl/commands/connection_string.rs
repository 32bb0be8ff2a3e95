//! `connection-string`: prints how an application reaches the primary without a proxy.
//!
//! The values were measured at switchovers and with silent hosts (docs/src/operate/connecting.md).

use std::fmt::Write as _;

use anyhow::bail;
use clap::ValueEnum;
use matriarch_config::{ROOT_FILE, quoting};

use crate::cli::ConnectionStringArgs;
use crate::cluster::ClusterAccess;
use crate::cluster::members::ListedMember;
use crate::cluster::settings::CtlSettings;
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
    fn takes_url(self) -> bool {
        !matches!(self, Self::Libpq | Self::Psycopg | Self::TokioPostgres)
    }

    /// Returns the settings with which it checks the server. The authority signs only members, so the host name need
    /// not be checked, and the string also works with the address of a proxy.
    fn tls_settings(self, root_file: Option<&str>) -> Vec<(&'static str, &str)> {
        let Some(file) = root_file else { return Vec::new() };
        match self {
            Self::TokioPostgres => vec![("sslmode", "require")],
            Self::PostgresJs => vec![("sslmode", "verify-full")],
            _ => vec![("sslmode", "verify-ca"), ("sslrootcert", file)],
        }
    }

    /// Returns how the application gets the file with the authority.
    fn tls_advice(self) -> &'static str {
        match self {
            Self::TokioPostgres => "copy it to the application's host, and give it to the TLS connector",
            Self::PostgresJs => "copy it to the application's host, and name it in NODE_EXTRA_CA_CERTS",
            _ => "copy it to the application's host, or specify its path there with --ca-file",
        }
    }

    /// Returns what the application needs besides the connection string.
    fn advice(self) -> &'static str {
        match self {
            Self::Libpq | Self::Psycopg | Self::TokioPostgres => "",
            Self::Sqlalchemy => "pass pool_pre_ping=True to create_engine",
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
    /// The file with the authority of the servers, if they have certificates of the cluster.
    root_file: Option<&'a str>,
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
            // Writing to a text cannot fail.
            let _ = write!(text, " {key}={}", quoting::conninfo_value(value));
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
        let in_url = self.root_file.map(|file| encoded(file).replace("%2F", "/"));
        let tls = driver.tls_settings(if driver.takes_url() { in_url.as_deref() } else { self.root_file });
        let with_tls = |settings: &[(&'static str, &'static str)]| [settings, &tls].concat();
        let one_by_one = |settings: &[(&str, &str)]| {
            let urls = self.hosts.chunks(1).map(|host| self.url("postgresql", host, settings));
            urls.collect::<Vec<_>>().join("\n")
        };
        match driver {
            ClientDriver::Libpq | ClientDriver::Psycopg => self.keyword_value(&with_tls(&LIBPQ)),
            ClientDriver::TokioPostgres => self.keyword_value(&with_tls(&TOKIO)),
            ClientDriver::Sqlalchemy => {
                // SQLAlchemy splits `host=host:port` at each colon, also in an IPv6 address
                // (findings/sqlalchemy-ipv6-hosts.sh).
                let (hosts, ports): (Vec<_>, Vec<_>) =
                    self.hosts.iter().map(|(host, port)| (host.as_str(), port.to_string())).unzip();
                let (hosts, ports) = (hosts.join(","), ports.join(","));
                let hosts = [("host", hosts.as_str()), ("port", ports.as_str())].into_iter();
                self.url("postgresql+psycopg", &[], &hosts.chain(with_tls(&LIBPQ)).collect::<Vec<_>>())
            }
            ClientDriver::Asyncpg => one_by_one(&with_tls(&[("target_session_attrs", "primary")])),
            ClientDriver::Sqlx | ClientDriver::NodePostgres => one_by_one(&tls),
            ClientDriver::Pgx => {
                let settings = [("target_session_attrs", "read-write"), ("connect_timeout", "2")];
                self.url("postgresql", self.hosts, &with_tls(&settings))
            }
            ClientDriver::PostgresJs => {
                self.url("postgresql", self.hosts, &with_tls(&[("target_session_attrs", "primary")]))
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
                let settings: Vec<_> = user.chain(with_tls(&settings)).collect();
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
pub async fn connection_string(
    access: &ClusterAccess,
    settings: &CtlSettings,
    args: &ConnectionStringArgs,
) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let address = |member: &ListedMember| Some((member.host.clone()?, member.port.unwrap_or(5432)));
    let hosts: Vec<(String, u16)> = seen.member_list.members.iter().filter_map(address).collect();
    if hosts.is_empty() {
        bail!("no member of {} has published the address of its Postgres yet", access.cluster());
    }
    super::list::warn_about_missing_members(access, &seen.member_list).await;
    let own = seen.has_tls().then(|| settings.client.tls.cacert.clone().unwrap_or_else(|| ROOT_FILE.into()));
    let root_file = args.ca_file.as_ref().or(own.as_ref()).map(|file| file.display().to_string());
    let (user, root_file) = (args.username.as_deref(), root_file.as_deref());
    let target = ConnectionTarget { hosts: &hosts, user, dbname: &args.dbname, root_file };
    let text = target.write(args.driver);
    report::result(|| text.clone().into(), &text)?;
    if let Some(file) = own.filter(|_| args.ca_file.is_none()) {
        note(format!(
            "the CA certificate of the servers is in {}: {}",
            file.display(),
            args.driver.tls_advice()
        ));
    }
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
        ConnectionTarget { hosts: &hosts, user: Some("app"), dbname: "my shop", root_file: None }
            .write(driver)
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
        let target = ConnectionTarget { hosts: &hosts, user: None, dbname: "shop", root_file: None };
        for text in ClientDriver::value_variants().iter().map(|driver| target.write(*driver)) {
            assert!(page.contains(&format!("\n{text}\n")), "{text}");
        }
    }
}
