//! `--generate-sample-config` and `--generate-config`, as in Patroni (P154): print a first
//! configuration, or write it to a new file. The second command reads the settings of a running
//! server. If there is none, `new_cluster` writes the file.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{ErrorKind, Write as _};
use std::net::{IpAddr, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use config::{Passwords, RunningServer, SampleInput, Secret};

use crate::postgres::query::{PostgresSession, SessionTimeouts};
use crate::postgres::{ConnectTarget, Conninfo, PostgresLogin};

/// libpq keywords that are copied to the configuration, with their environment variables.
const COPIED_OPTIONS: [(&str, &str); 10] = [
    ("sslmode", "PGSSLMODE"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("sslpassword", ""),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("gssencmode", "PGGSSENCMODE"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
];

/// Default directories of the Unix socket.
const SOCKETS: [&str; 2] = ["/var/run/postgresql", "/tmp"];

/// If one of these programs is not in `PATH`, `bin_dir` is written.
const PROGRAMS: [&str; 6] = ["postgres", "pg_ctl", "initdb", "pg_controldata", "pg_basebackup", "pg_isready"];

/// Reads the settings that are always needed, and those from the configuration of the server.
const SETTINGS: &str = "SELECT name, pg_catalog.current_setting(name) FROM pg_catalog.pg_settings \
     WHERE context <> 'internal' AND setting <> '(disabled)' \
     AND category <> 'Write-Ahead Log / Recovery Target' \
     AND source IN ('configuration file', 'command line', 'environment variable') \
     OR name IN ('data_directory', 'config_file', 'hba_file', 'ident_file', 'listen_addresses', 'port', \
     'max_connections', 'max_wal_senders', 'max_replication_slots', 'max_worker_processes', \
     'max_prepared_transactions', 'max_locks_per_transaction', 'wal_level', 'track_commit_timestamp')";

/// Writes a configuration for a new node.
pub fn sample(file: Option<&Path>) -> anyhow::Result<i32> {
    write(file, &SampleInput { bin_dir: bin_dir(), ..sample_input()? })
}

/// Writes a configuration for a running server, found by a connection string or libpq variables.
pub async fn of_server(file: Option<&Path>, dsn: Option<&str>) -> anyhow::Result<i32> {
    let target = target(dsn, |name| std::env::var(name).ok().filter(|value| !value.is_empty()))?;
    let session = PostgresSession::open(&target, SessionTimeouts::default()).await.context(
        "no superuser's session (for another port or login: --dsn port=5433, or PGPORT and PGUSER)",
    )?;
    let is_superuser = session.simple("SELECT pg_catalog.current_setting('is_superuser')").await?;
    ensure!(
        is_superuser.first().and_then(|row| row.first()) == Some(&Some("on".to_owned())),
        "this role is no superuser: give the login of one, by --dsn or PGUSER and PGPASSWORD"
    );
    let rows = session.simple(SETTINGS).await?;
    let settings: BTreeMap<String, String> = rows
        .into_iter()
        .filter_map(|row| match <[_; 2]>::try_from(row) {
            Ok([Some(name), Some(value)]) => Some((name, value)),
            _ => None,
        })
        .collect();
    let place = |name: &str| settings.get(name).map(PathBuf::from).with_context(|| format!("no {name}"));
    let (data_dir, hba, ident) = (place("data_directory")?, place("hba_file")?, place("ident_file")?);
    let programs = postmaster_bin_dir(&data_dir)?;
    let mut login = target.login.options.clone();
    login.insert("username".to_owned(), target.login.user.clone());
    let server = RunningServer {
        hba: significant_lines(&hba)?,
        ident: significant_lines(&ident)?,
        login,
        password: target.login.password.clone(),
        settings,
    };
    write(file, &SampleInput { bin_dir: Some(programs), server: Some(server), ..sample_input()? })
}

fn sample_input() -> anyhow::Result<SampleInput> {
    let (name, host) = own_host();
    Ok(SampleInput { name, host, bin_dir: None, server: None, passwords: None })
}

/// The name of this host, and an address that other hosts can use.
pub fn own_host() -> (String, String) {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let found = (name.as_str(), 0).to_socket_addrs().map(Vec::from_iter).unwrap_or_default();
    // Other members cannot use a loopback address.
    let useful = |ip: &IpAddr| !ip.is_loopback() && !ip.is_unspecified();
    let named = found.iter().map(std::net::SocketAddr::ip).filter(useful).min_by_key(IpAddr::is_ipv6);
    let host = match named.or_else(|| outgoing_address().filter(useful)) {
        Some(IpAddr::V6(ip)) => format!("[{ip}]"),
        Some(ip) => ip.to_string(),
        None => name.clone(),
    };
    (name, host)
}

/// The address that this host uses for connections to other networks. Nothing is sent.
fn outgoing_address() -> Option<IpAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    // 192.0.2.0/24 is reserved for documentation.
    socket.connect("192.0.2.1:9").ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns true if a server may be running that the options or the variables of libpq describe.
/// Without both, the usual sockets and port are tried.
pub fn server_runs(dsn: Option<&str>) -> bool {
    let named =
        ["PGHOST", "PGPORT", "PGUSER", "PGDATABASE"].iter().any(|name| std::env::var_os(name).is_some());
    let refuses =
        |error: &std::io::Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused);
    let socket = |dir: &str| UnixStream::connect(Path::new(dir).join(".s.PGSQL.5432")).err();
    let port = TcpStream::connect_timeout(&([127, 0, 0, 1], 5432).into(), Duration::from_secs(5)).err();
    let tried = SOCKETS.iter().map(|dir| socket(dir)).chain([port]);
    // Any other answer, such as a missing permission, does not prove that no server runs.
    dsn.is_some() || named || !tried.into_iter().all(|error| error.as_ref().is_some_and(refuses))
}

/// The name of the user who runs this program.
pub fn own_user() -> Option<String> {
    nix::unistd::User::from_uid(nix::unistd::geteuid()).ok().flatten().map(|user| user.name)
}

/// Writes the configuration. A new file contains passwords and only its owner can read it. Printed
/// output contains none.
fn write(file: Option<&Path>, draft: &SampleInput) -> anyhow::Result<i32> {
    let passwords = file.map(|_| passwords()).transpose()?;
    let draft = &SampleInput { passwords, ..draft.clone() };
    let drafted = draft.write(config::process_environment(), file.is_some());
    for left_out in &drafted.left_out {
        eprintln!("left out: {left_out}");
    }
    let Some(file) = file else {
        std::io::stdout().write_all(drafted.text.as_bytes())?;
        return Ok(0);
    };
    let new = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file);
    let mut new = new.with_context(|| format!("{} is not written, name a new file", file.display()))?;
    new.write_all(drafted.text.as_bytes())?;
    new.sync_all()?;
    eprintln!("{} is written: look for {} in it, then: matriarch check", file.display(), config::PLACEHOLDER);
    Ok(0)
}

/// Creates random passwords.
fn passwords() -> anyhow::Result<Passwords> {
    let generate = || {
        let random = api::identity::random().context("the system gives no random numbers for passwords")?;
        Ok::<_, anyhow::Error>(Secret::new(format!("{random:032x}")))
    };
    Ok(Passwords { rest: generate()?, superuser: generate()?, replication: generate()? })
}

/// The server of a connection string. Missing parts come from libpq variables and defaults.
fn target(dsn: Option<&str>, variable: impl Fn(&str) -> Option<String>) -> anyhow::Result<ConnectTarget> {
    let given = match dsn {
        Some(uri) if uri.contains("://") => parse_uri(uri)?,
        Some(words) => Conninfo::parse(words).context("the connection string cannot be read")?,
        None => Conninfo::default(),
    };
    let find = |word: &str, name: &str| given.get(word).map(str::to_owned).or_else(|| variable(name));
    let socket = || SOCKETS.into_iter().find(|dir| Path::new(dir).is_dir()).map(str::to_owned);
    let host = find("host", "PGHOST").or_else(socket).unwrap_or_else(|| "localhost".to_owned());
    let port = find("port", "PGPORT").unwrap_or_else(|| "5432".to_owned());
    let user = find("user", "PGUSER").or_else(own_user).context("who logs in? give --dsn or PGUSER")?;
    let options =
        COPIED_OPTIONS.iter().filter_map(|(word, name)| Some(((*word).to_owned(), find(word, name)?)));
    Ok(ConnectTarget {
        host,
        port: port.parse().with_context(|| format!("{port:?} is no port"))?,
        database: find("dbname", "PGDATABASE").unwrap_or_else(|| "postgres".to_owned()),
        login: PostgresLogin {
            user,
            password: find("password", "PGPASSWORD").map(Secret::new),
            options: options.collect(),
            is_ordinary: false,
        },
    })
}

/// Converts `postgres://user:password@host:port/database?word=value` to keywords.
fn parse_uri(uri: &str) -> anyhow::Result<Conninfo> {
    let (base, options) = uri.split_once('?').unwrap_or((uri, ""));
    // The error must not contain the text, because it includes a password.
    let Ok(parsed) = base.parse::<tokio_postgres::Config>() else {
        bail!("the connection string is no URL such as postgres://user:password@host:5432/postgres");
    };
    let mut conninfo = Conninfo::default();
    for option in options.split('&').filter(|option| !option.is_empty()) {
        let (keyword, value) = option.split_once('=').context("an option of the URL has no value")?;
        let value = percent_decode(value).context("an option of the URL has a % that begins no character")?;
        conninfo = conninfo.with(keyword, &value);
    }
    let host = parsed.get_hosts().first().map(|host| match host {
        tokio_postgres::config::Host::Tcp(name) => name.clone(),
        tokio_postgres::config::Host::Unix(dir) => dir.display().to_string(),
    });
    let password = parsed.get_password().map(|password| String::from_utf8_lossy(password).into_owned());
    let found = [
        ("host", host),
        ("port", parsed.get_ports().first().map(u16::to_string)),
        ("user", parsed.get_user().map(str::to_owned)),
        ("password", password),
        ("dbname", parsed.get_dbname().map(str::to_owned)),
    ];
    let found = found.into_iter().filter_map(|(keyword, value)| Some((keyword, value?)));
    Ok(found.fold(conninfo, |conninfo, (keyword, value)| conninfo.with(keyword, &value)))
}

/// Decodes `%XX`. As in libpq, `+` stays.
fn percent_decode(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        bytes.push(u8::from_str_radix(part.get(..2)?, 16).ok()?);
        bytes.extend_from_slice(part.get(2..)?.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

/// The directory of the running postmaster's program.
fn postmaster_bin_dir(data_dir: &Path) -> anyhow::Result<PathBuf> {
    let lock = data_dir.join("postmaster.pid");
    let advice = "run this on the server's host, as its user";
    let text = std::fs::read_to_string(&lock).with_context(|| format!("{}: {advice}", lock.display()))?;
    let pid = text.lines().next().unwrap_or_default().trim();
    let exe = std::fs::read_link(format!("/proc/{pid}/exe")).context(advice)?;
    Ok(exe.parent().context("the server has no program")?.to_owned())
}

/// The directory of the newest Postgres on Debian or Red Hat. `None` if the programs are in `PATH`.
pub fn bin_dir() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let on_path = |name: &&str| std::env::split_paths(&path).any(|dir| dir.join(name).is_file());
    if PROGRAMS.iter().all(on_path) {
        return None;
    }
    let versions = |root: &str, prefix: &str| {
        let entries = std::fs::read_dir(root).into_iter().flatten().flatten();
        let found = entries.filter_map(|entry| {
            let version: u32 = entry.file_name().to_str()?.strip_prefix(prefix)?.parse().ok()?;
            Some((version, entry.path().join("bin")))
        });
        found.filter(|(_, dir)| dir.join("postgres").is_file()).collect::<Vec<_>>()
    };
    let all = [versions("/usr/lib/postgresql", ""), versions("/usr", "pgsql-")].concat();
    all.into_iter().max().map(|(_, dir)| dir)
}

/// The lines of a file without comments and empty lines.
fn significant_lines(file: &Path) -> anyhow::Result<Vec<String>> {
    let text = std::fs::read_to_string(file).with_context(|| file.display().to_string())?;
    let text = config::hba::join_continued(&text);
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    Ok(lines.map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_found_by_string_url_and_variables() {
        let variable = |name: &str| (name == "PGPASSWORD" || name == "PGPORT").then(|| "5433".to_owned());
        let found = target(Some("host=db1 user=root sslmode=require"), variable).unwrap();
        assert_eq!((found.host.as_str(), found.port, found.login.user.as_str()), ("db1", 5433, "root"));
        assert_eq!(found.login.options.get("sslmode").map(String::as_str), Some("require"));
        assert_eq!(found.login.password, Some(Secret::new("5433".to_owned())));
        let found = target(Some("postgres://a:p%40w@[::1]:77/x?sslmode=disable"), variable).unwrap();
        assert_eq!((found.host.as_str(), found.port, found.database.as_str()), ("::1", 77, "x"));
        assert_eq!(found.login.password, Some(Secret::new("p@w".to_owned())));
        let found = target(Some("postgres:///x?host=%2Frun%2Fpostgresql&user=a+b"), variable).unwrap();
        assert_eq!((found.host.as_str(), found.login.user.as_str()), ("/run/postgresql", "a+b"));
        assert!(target(Some("postgres:///x?host=%2"), variable).is_err());
        let wrong = target(Some("postgres://a:hidden@b:port/"), variable).unwrap_err();
        assert!(!format!("{wrong:#}").contains("hidden"), "{wrong:#}");
    }
}
