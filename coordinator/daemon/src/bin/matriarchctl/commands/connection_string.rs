//! `connection-string`: prints how an application reaches the primary, directly or through the members' pools.
//!
//! The values were measured at switchovers and with silent hosts (docs/src/operate/connecting.md).

use std::fmt::Write as _;
use std::path::PathBuf;

use anyhow::bail;
use clap::{Args, ValueEnum};
use matriarch_config::client_timeout::{ClientTimeout, Route};
use matriarch_config::quoting::{self, url_part};
use matriarch_config::{PoolMode, ROOT_FILE};

use crate::cli::ConnectionStringArgs;
use crate::cluster::members::ListedMember;
use crate::cluster::settings::CtlSettings;
use crate::cluster::{ClusterAccess, ClusterSnapshot};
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
    /// Python, with psycopg, and dj-database-url to read the string.
    Django,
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

/// The options of each command that prints a connection string.
#[derive(Debug, Clone, Args)]
pub struct ClientArgs {
    /// The driver of the application
    #[arg(long, value_enum, default_value = "libpq")]
    pub driver: ClientDriver,
    /// CA certificate of the members, as a file on the application's host [default: root.crt of this host]
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Give up a server that accepts no data for this long: 2s for short transactions, none for loads [default: 15s,
    /// through a pool none]
    #[arg(long, value_name = "TIME")]
    pub timeout: Option<ClientTimeout>,
}

const SINGLE_HOST_ADVICE: &str = "this driver takes one host at a time: connect to them one after the other, with a limit of 1 s \
                          each, until one answers false to SELECT pg_is_in_recovery()";

impl ClientDriver {
    fn takes_one_host(self) -> bool {
        matches!(self, Self::Sqlx | Self::NodePostgres)
    }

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

    /// Returns true if its connection string can contain a [`ClientTimeout`].
    fn takes_timeout(self) -> bool {
        !matches!(self, Self::Asyncpg | Self::Pgx | Self::Sqlx | Self::NodePostgres | Self::PostgresJs)
    }
}

/// What a connection string contains, besides the driver's settings.
struct ConnectionTarget<'a> {
    hosts: &'a [(String, u16)],
    route: Route,
    /// `None` if the user has not chosen one.
    timeout: Option<ClientTimeout>,
    user: Option<&'a str>,
    password: Option<&'a str>,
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
        let login = [("dbname", Some(self.dbname)), ("user", self.user), ("password", self.password)];
        let login = login.into_iter().filter_map(|(key, value)| Some((key, value?)));
        for (key, value) in login.chain(settings.iter().copied()) {
            // Writing to a text cannot fail.
            let _ = write!(text, " {key}={}", quoting::conninfo_value(value));
        }
        text
    }

    /// `scheme://user@host:port,host:port/dbname?key=value`.
    fn url(&self, scheme: &str, hosts: &[(String, u16)], settings: &[(&str, &str)]) -> String {
        let password = self.password.map(|password| format!(":{}", url_part(password))).unwrap_or_default();
        let user = self.user.map(|user| format!("{}{password}@", url_part(user))).unwrap_or_default();
        let hosts: Vec<String> = hosts.iter().map(authority).collect();
        let settings: Vec<String> = settings.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let question = if settings.is_empty() { "" } else { "?" };
        let (hosts, settings, dbname) = (hosts.join(","), settings.join("&"), url_part(self.dbname));
        format!("{scheme}://{user}{hosts}/{dbname}{question}{settings}")
    }

    /// Returns the settings with which the driver finds the primary, and gives up a silent host.
    fn settings(&self, driver: ClientDriver) -> Vec<(&'static str, String)> {
        use ClientDriver as Driver;
        let timeout = self.timeout.unwrap_or(ClientTimeout::default_for(self.route));
        let seconds = timeout.limit().map(|limit| limit.as_secs().to_string());
        let (to_find_primary, others): (&[_], &[_]) = match driver {
            Driver::Libpq | Driver::Psycopg | Driver::Sqlalchemy | Driver::Django => {
                return timeout.libpq_options(self.route);
            }
            Driver::TokioPostgres => {
                let translate = |(name, value)| match name {
                    "target_session_attrs" => (name, "read-write".to_owned()),
                    "keepalives_count" => ("keepalives_retries", value),
                    _ => (name, value),
                };
                return timeout.libpq_options(self.route).into_iter().map(translate).collect();
            }
            Driver::Pgjdbc => (
                &[("targetServerType", "primary"), ("hostRecheckSeconds", "1")],
                &[("connectTimeout", "1"), ("tcpKeepAlive", "true")],
            ),
            Driver::Pgx => (&[("target_session_attrs", "primary")], &[("connect_timeout", "2")]),
            Driver::Asyncpg | Driver::PostgresJs => (&[("target_session_attrs", "primary")], &[]),
            Driver::Sqlx | Driver::NodePostgres => (&[], &[]),
        };
        let fixed = to_find_primary.iter().filter(|_| self.route == Route::Direct).chain(others);
        // The only limit of pgjdbc also ends a long statement, so the user must ask for it.
        let limit = seconds.filter(|_| driver == Driver::Pgjdbc && self.timeout.is_some());
        let limit = limit.map(|seconds| ("socketTimeout", seconds));
        fixed.map(|(name, value)| (*name, (*value).to_owned())).chain(limit).collect()
    }

    /// Returns one line, or one line per host for drivers that must try each. With `as_url`, libpq gets a URL too.
    fn write(&self, driver: ClientDriver, as_url: bool) -> String {
        let in_url = self.root_file.map(|file| url_part(file).replace("%2F", "/"));
        let is_url = as_url && driver != ClientDriver::TokioPostgres || driver.takes_url();
        let tls = driver.tls_settings(if is_url { in_url.as_deref() } else { self.root_file });
        let own = self.settings(driver);
        let settings: Vec<_> = own.iter().map(|(name, value)| (*name, value.as_str())).chain(tls).collect();
        let after = |first: &[(&str, &str)], scheme| self.url(scheme, &[], &[first, &settings].concat());
        match driver {
            _ if !is_url => self.keyword_value(&settings),
            ClientDriver::Sqlalchemy | ClientDriver::Django => {
                // Python reads only one host from a URL. SQLAlchemy splits `host=host:port` at each colon, also in an
                // IPv6 address (chaos/findings/sqlalchemy-ipv6-hosts.sh).
                let (hosts, ports): (Vec<_>, Vec<_>) =
                    self.hosts.iter().map(|(host, port)| (host.as_str(), port.to_string())).unzip();
                let scheme = if driver == ClientDriver::Django { "postgresql" } else { "postgresql+psycopg" };
                after(&[("host", &hosts.join(",")), ("port", &ports.join(","))], scheme)
            }
            ClientDriver::Asyncpg => {
                // Python refuses a URL with several IPv6 addresses before the path.
                let hosts: Vec<_> = self.hosts.iter().map(authority).collect();
                after(&[("host", &hosts.join(","))], "postgresql")
            }
            ClientDriver::Sqlx | ClientDriver::NodePostgres => {
                let urls = self.hosts.chunks(1).map(|host| self.url("postgresql", host, &settings));
                let count = if self.route == Route::Pool { 1 } else { usize::MAX };
                urls.take(count).collect::<Vec<_>>().join("\n")
            }
            ClientDriver::Pgjdbc => {
                let login = [("user", self.user.map(url_part)), ("password", self.password.map(url_part))];
                let user = login.iter().filter_map(|(name, value)| Some((*name, value.as_deref()?)));
                let settings: Vec<_> = user.chain(settings).collect();
                ConnectionTarget { user: None, ..*self }.url("jdbc:postgresql", self.hosts, &settings)
            }
            _ => self.url("postgresql", self.hosts, &settings),
        }
    }

    /// Returns what the application needs besides the connection string.
    fn advice(&self, driver: ClientDriver) -> Option<&'static str> {
        use ClientDriver as Driver;
        Some(match (driver, self.route, self.timeout) {
            (Driver::Pgjdbc, _, Some(ClientTimeout::After(_))) => {
                "socketTimeout also ends every statement that takes longer"
            }
            (Driver::Sqlalchemy, ..) => "pass pool_pre_ping=True to create_engine",
            (Driver::Sqlx | Driver::NodePostgres, Route::Pool, _) if self.hosts.len() > 1 => {
                "this driver takes one host: any member will do, so use another one if that host is down"
            }
            (Driver::Sqlx | Driver::NodePostgres, ..) if self.hosts.len() > 1 => SINGLE_HOST_ADVICE,
            (Driver::Asyncpg, ..) if self.hosts.len() > 1 => {
                "this driver does not skip a silent host: if connect times out, pass the hosts in another order"
            }
            (Driver::Pgjdbc, Route::Direct, None) => {
                "this driver waits for minutes if the primary's host goes silent: for short statements, add --timeout 2s"
            }
            (Driver::Pgx, Route::Direct, _) => "give each statement a context with a time limit",
            _ => return None,
        })
    }
}

fn authority((host, port): &(String, u16)) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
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
    print(access, settings, &access.read_state().await?, args, None).await
}

/// What `database add` knows about the login.
pub struct NewLogin<'a> {
    /// The password, if it is new.
    pub password: Option<&'a str>,
}

/// Returns where the string leads: to the primary, unless the user wants the pools or the driver needs them.
pub fn route(
    settings: &CtlSettings,
    seen: &ClusterSnapshot,
    driver: ClientDriver,
    wants_pool: bool,
) -> Route {
    // A Service is one host that leads to the primary.
    let needs_pool = driver.takes_one_host() && settings.primary_service.is_none();
    if wants_pool || needs_pool && !hosts(seen, Route::Pool).is_empty() { Route::Pool } else { Route::Direct }
}

/// Returns the addresses of the members' pools, or those of their servers.
pub fn hosts(seen: &ClusterSnapshot, route: Route) -> Vec<(String, u16)> {
    let address = |member: &ListedMember| match route {
        Route::Pool => member.pool.clone().map(|pool| (pool.host, pool.port)),
        Route::Direct => Some((member.host.clone()?, member.port.unwrap_or(5432))),
    };
    seen.member_list.members.iter().filter_map(address).collect()
}

/// Prints the string, and what else the application needs. That for a new login is a URL.
///
/// # Errors
/// If no member has published an address.
pub async fn print(
    access: &ClusterAccess,
    settings: &CtlSettings,
    seen: &ClusterSnapshot,
    args: &ConnectionStringArgs,
    login: Option<NewLogin<'_>>,
) -> anyhow::Result<()> {
    let ClientArgs { driver, ref ca_file, timeout } = args.client;
    let route = route(settings, seen, driver, args.pool);
    let (mut hosts, cluster) = (hosts(seen, route), access.cluster());
    if hosts.is_empty() && args.pool {
        bail!(
            "no member of {cluster} runs a pool: install PgBouncer, and run matriarchctl edit-config -s pgbouncer.port=6432"
        );
    }
    if hosts.is_empty() {
        bail!("no member of {cluster} has published the address of its Postgres yet");
    }
    match (&settings.primary_service, hosts.first()) {
        // A pod gets another address at each start.
        (Some(service), Some((_, port))) => hosts = vec![(service.clone(), *port)],
        _ => super::list::warn_about_missing_members(access, &seen.member_list).await,
    }
    let own = seen.has_tls().then(|| settings.client.tls.cacert.clone().unwrap_or_else(|| ROOT_FILE.into()));
    let root_file = ca_file.as_ref().or(own.as_ref()).map(|file| file.display().to_string());
    let target = ConnectionTarget {
        hosts: &hosts,
        route,
        timeout,
        user: args.username.as_deref(),
        password: login.as_ref().and_then(|login| login.password),
        dbname: &args.dbname,
        root_file: root_file.as_deref(),
    };
    let text = target.write(driver, login.is_some());
    report::result(|| text.clone().into(), &text)?;
    if let (Some(file), None) = (own, ca_file) {
        let advice = match settings.primary_service {
            Some(_) => {
                "the Secret of each database has it as ca.crt, so mount that, and name it with --ca-file"
            }
            None => driver.tls_advice(),
        };
        note(format!("the CA certificate of the servers is in {}: {advice}", file.display()));
    }
    if timeout.and_then(ClientTimeout::limit).is_some() && !driver.takes_timeout() {
        note("the string of this driver cannot contain --timeout: set a time limit in the application");
    }
    let shares_sessions = route == Route::Pool && seen.pool_mode(&args.dbname) == PoolMode::Transaction;
    if shares_sessions && driver == ClientDriver::Django {
        note("set DISABLE_SERVER_SIDE_CURSORS, because a cursor cannot outlive its transaction");
    }
    if let Some(advice) = target.advice(driver) {
        note(advice);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(hosts: &[(String, u16)]) -> ConnectionTarget<'_> {
        ConnectionTarget {
            hosts,
            route: Route::Direct,
            timeout: None,
            user: None,
            password: None,
            dbname: "shop",
            root_file: None,
        }
    }

    #[test]
    fn any_pool_is_the_address() {
        let hosts = ["db1", "db2"].map(|host| (host.to_owned(), 6432));
        let target =
            ConnectionTarget { route: Route::Pool, user: Some("a"), password: Some("p/w"), ..target(&hosts) };
        let start = |driver| target.write(driver, true).split('&').next().unwrap_or_default().to_owned();
        assert_eq!(
            start(ClientDriver::Libpq),
            "postgresql://a:p%2Fw@db1:6432,db2:6432/shop?connect_timeout=2"
        );
        assert_eq!(start(ClientDriver::Django), "postgresql://a:p%2Fw@/shop?host=db1,db2");
        assert_eq!(start(ClientDriver::NodePostgres), "postgresql://a:p%2Fw@db1:6432/shop");
    }

    fn of(driver: ClientDriver) -> String {
        let hosts = [("10.0.0.1".to_owned(), 5432), ("fd00::2".to_owned(), 5433)];
        ConnectionTarget { user: Some("app"), dbname: "my shop", ..target(&hosts) }.write(driver, false)
    }

    /// tokio-postgres is the only driver here that this program can ask.
    #[test]
    fn tokio_postgres_reads_its_string() {
        let read: tokio_postgres::Config = of(ClientDriver::TokioPostgres).parse().unwrap();
        assert_eq!((read.get_ports(), read.get_dbname()), ([5432, 5433].as_slice(), Some("my shop")));
        assert_eq!(read.get_tcp_user_timeout().map(std::time::Duration::as_secs), Some(15));
    }

    #[test]
    fn one_option_sets_the_limit() {
        let hosts = [("db1".to_owned(), 5432)];
        let limits = |driver, route, timeout: Option<&str>| {
            let timeout = timeout.map(|text| text.parse().unwrap());
            let text = ConnectionTarget { route, timeout, ..target(&hosts) }.write(driver, false);
            let names = ["tcp_user_timeout", "socketTimeout", "keepalives_count"];
            let is_limit = |option: &&str| names.iter().any(|name| option.starts_with(name));
            text.split([' ', '&']).filter(is_limit).collect::<Vec<_>>().join(" ")
        };
        for (route, timeout, libpq, pgjdbc) in [
            (Route::Direct, None, "tcp_user_timeout=15000 keepalives_count=15", ""),
            (Route::Direct, Some("2s"), "tcp_user_timeout=2000 keepalives_count=2", "socketTimeout=2"),
            (Route::Direct, Some("none"), "keepalives_count=15", ""),
            (Route::Pool, None, "keepalives_count=15", ""),
            (Route::Pool, Some("2s"), "tcp_user_timeout=2000 keepalives_count=2", "socketTimeout=2"),
        ] {
            assert_eq!(limits(ClientDriver::Libpq, route, timeout), libpq);
            assert_eq!(limits(ClientDriver::Pgjdbc, route, timeout), pgjdbc);
        }
    }

    #[test]
    fn names_are_encoded_and_hosts_are_listed() {
        assert_eq!(
            of(ClientDriver::Pgjdbc),
            "jdbc:postgresql://10.0.0.1:5432,[fd00::2]:5433/my%20shop?user=app&targetServerType=primary\
             &hostRecheckSeconds=1&connectTimeout=1&tcpKeepAlive=true"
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
        let page = include_str!("../../../../../../docs/src/operate/connecting.md");
        for driver in ClientDriver::value_variants() {
            let (route, port) =
                if driver.takes_one_host() { (Route::Pool, 6432) } else { (Route::Direct, 5432) };
            let hosts = ["db1", "db2", "db3"].map(|host| (host.to_owned(), port));
            let text = ConnectionTarget { route, ..target(&hosts) }.write(*driver, false);
            assert!(page.contains(&format!("\n{text}\n")), "{text}");
        }
    }
}
