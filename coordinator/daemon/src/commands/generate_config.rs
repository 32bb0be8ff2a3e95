//! `--generate-sample-config` and `--generate-config`, as in Patroni (P154): print a first
//! configuration, or write it to a new file.
//!
//! The second command reads the settings of a running server. If there is none, it writes a configuration
//! for a new cluster that can be used at once, its password files and its certificate authority.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{ErrorKind, Write as _};
use std::net::{IpAddr, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use matriarch_api::sites::{SiteHost, SiteLayout};
use matriarch_config::{
    ClusterConfig, NewNode, Passwords, RunningServer, SampleInput, Secret, WITNESS, WITNESS_PASSWORD_FILE,
};
use matriarch_postgres::paths::DEFAULT_SOCKET_DIRS;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::{ConnectTarget, Conninfo, PostgresLogin, ServerProof, files};
use matriarch_services::backup::RestoreFromArgs;

use super::host_size;
use super::new_files::{FileOwner, PASSWORDS, directories, is_local, new_password};
use super::running_server::{
    FoundServer, {self},
};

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

/// If one of these programs is not in `PATH`, `bin_dir` is written.
const PROGRAMS: [&str; 6] = ["postgres", "pg_ctl", "initdb", "pg_controldata", "pg_basebackup", "pg_isready"];

/// Reads the settings that are always needed, and those from the configuration of the server.
const SETTINGS: &str = "SELECT name, pg_catalog.current_setting(name) FROM pg_catalog.pg_settings \
     WHERE context <> 'internal' AND setting <> '(disabled)' AND (name, setting) <> ('shared_preload_libraries', '') \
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
    let FoundServer { server, bin_dir, .. } = read_server(dsn).await?;
    eprintln!("this file needs etcd: add --members for the store and the settings of a new cluster");
    write(file, &SampleInput { bin_dir: Some(bin_dir), server: Some(server), ..sample_input()? })
}

/// Logs in to a running server, and reads its settings.
async fn read_server(dsn: Option<&str>) -> anyhow::Result<FoundServer> {
    let target = target(dsn, |name| std::env::var(name).ok().filter(|value| !value.is_empty()))?;
    let session = PostgresSession::open(&target, SessionTimeouts::default()).await.context(
        "cannot connect as a superuser (for another port or login: --dsn port=5433, or PGPORT and PGUSER)",
    )?;
    let is_superuser = session.simple("SELECT pg_catalog.current_setting('is_superuser')").await?;
    ensure!(
        is_superuser.first().and_then(|row| row.first()) == Some(&Some("on".to_owned())),
        "this role is not a superuser: give the login of one, by --dsn or PGUSER and PGPASSWORD"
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
    let bin_dir = postmaster_bin_dir(&data_dir)?;
    let mut login = target.login().options.clone();
    login.insert("username".to_owned(), target.login().user.clone());
    let server = RunningServer {
        hba: significant_lines(&hba)?,
        ident: significant_lines(&ident)?,
        login,
        password: target.login().password.clone(),
        settings,
    };
    Ok(FoundServer { session, server, data_dir, bin_dir })
}

fn sample_input() -> anyhow::Result<SampleInput> {
    let (name, host) = own_host();
    Ok(SampleInput { name, host, bin_dir: None, server: None, passwords: None })
}

/// The name of this host, and an address that other hosts can use.
pub(super) fn own_host() -> (String, String) {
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
    let tried = DEFAULT_SOCKET_DIRS.iter().map(|dir| socket(dir)).chain([port]);
    // Any other answer, such as a missing permission, does not prove that no server runs.
    dsn.is_some() || named || !tried.into_iter().all(|error| error.as_ref().is_some_and(refuses))
}

/// Returns true if a server answers on the host of a new node, at `PGPORT` or 5432. The nodes of a test cluster share a
/// machine, whose server is not theirs: they are on loopback, or see its socket from another network namespace.
fn has_server(node: &NewNode) -> bool {
    let port = std::env::var("PGPORT").ok().and_then(|port| port.parse().ok()).unwrap_or(5432);
    let socket = |dir: &&str| UnixStream::connect(Path::new(dir).join(format!(".s.PGSQL.{port}"))).is_ok();
    let listens =
        || TcpStream::connect_timeout(&([127, 0, 0, 1], port).into(), Duration::from_secs(5)).is_ok();
    !node.is_on_loopback()
        && (listens() || (node.own_dir.is_none() && DEFAULT_SOCKET_DIRS.iter().any(socket)))
}

/// The name of the user who runs this program.
pub(super) fn own_user() -> Option<String> {
    nix::unistd::User::from_uid(nix::unistd::geteuid()).ok().flatten().map(|user| user.name)
}

/// Writes the configuration. A new file contains passwords and only its owner can read it. Printed
/// output contains none.
fn write(file: Option<&Path>, draft: &SampleInput) -> anyhow::Result<i32> {
    let passwords = file.map(|_| passwords()).transpose()?;
    let draft = &SampleInput { passwords, ..draft.clone() };
    let drafted = draft.write(matriarch_config::process_environment(), file.is_some());
    for left_out in &drafted.left_out {
        eprintln!("left out: {left_out}");
    }
    let Some(file) = file else {
        std::io::stdout().write_all(drafted.text.as_bytes())?;
        return Ok(0);
    };
    let new = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file);
    let mut new = new.with_context(|| format!("{} was not written: specify a new file", file.display()))?;
    new.write_all(drafted.text.as_bytes())?;
    new.sync_all()?;
    eprintln!(
        "{} was written: look for {} in it, then: matriarch check",
        file.display(),
        matriarch_config::PLACEHOLDER
    );
    Ok(0)
}

/// Creates random passwords.
fn passwords() -> anyhow::Result<Passwords> {
    Ok(Passwords { rest: new_password()?, superuser: new_password()?, replication: new_password()? })
}

/// The server of a connection string. Missing parts come from libpq variables and defaults.
fn target(dsn: Option<&str>, variable: impl Fn(&str) -> Option<String>) -> anyhow::Result<ConnectTarget> {
    let given = match dsn {
        Some(uri) if uri.contains("://") => parse_uri(uri)?,
        Some(words) => Conninfo::parse(words).context("the connection string cannot be read")?,
        None => Conninfo::default(),
    };
    let find = |word: &str, name: &str| given.get(word).map(str::to_owned).or_else(|| variable(name));
    let socket = || DEFAULT_SOCKET_DIRS.into_iter().find(|dir| Path::new(dir).is_dir()).map(str::to_owned);
    let host = find("host", "PGHOST").or_else(socket).unwrap_or_else(|| "localhost".to_owned());
    let port = find("port", "PGPORT").unwrap_or_else(|| "5432".to_owned());
    let user = find("user", "PGUSER").or_else(own_user).context("no user name: give --dsn or PGUSER")?;
    let options =
        COPIED_OPTIONS.iter().filter_map(|(word, name)| Some(((*word).to_owned(), find(word, name)?)));
    let port = port.parse().with_context(|| format!("{port:?} is not a port"))?;
    let database = find("dbname", "PGDATABASE").unwrap_or_else(|| "postgres".to_owned());
    let password = find("password", "PGPASSWORD").map(Secret::new);
    let login = PostgresLogin { user, password, options: options.collect(), ..PostgresLogin::default() };
    Ok(ConnectTarget::new((&host, port), &database, login, ServerProof::AsConfigured))
}

/// Converts `postgres://user:password@host:port/database?word=value` to keywords.
fn parse_uri(uri: &str) -> anyhow::Result<Conninfo> {
    let (base, options) = uri.split_once('?').unwrap_or((uri, ""));
    // The error must not contain the text, because it includes a password.
    let Ok(parsed) = base.parse::<tokio_postgres::Config>() else {
        bail!("the connection string is not a URL such as postgres://user:password@host:5432/postgres");
    };
    let mut conninfo = Conninfo::default();
    for option in options.split('&').filter(|option| !option.is_empty()) {
        let (keyword, value) = option.split_once('=').context("an option of the URL has no value")?;
        let value = percent_decode(value).context("an option of the URL has an invalid % escape")?;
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
fn bin_dir() -> Option<PathBuf> {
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
    let text = matriarch_config::hba::join_continued(&text);
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    Ok(lines.map(str::to_owned).collect())
}

/// The name of the cluster if `--scope` is not given.
pub(super) const DEFAULT_SCOPE: &str = "main";

/// The command line options for a new cluster.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct NewClusterArgs {
    /// With --generate-config: all members of a new cluster, also this one, such as
    /// n1=10.0.0.1,n2=10.0.0.2,n3=10.0.0.3. A name that begins with witness is a host without Postgres. With
    /// sites, write n1=10.0.0.1@east. A server that runs on this host is taken over
    #[arg(long, requires = "generate_config", value_delimiter = ',', value_name = "NAME=ADDRESS", value_parser = member)]
    pub(super) members: Vec<NewMember>,
    /// With --members: the name of this node [default: the member that has an address of this host]
    #[arg(long, requires = "members")]
    name: Option<String>,
    /// With --members: the name of the cluster [default: main]
    #[arg(long, requires = "members")]
    scope: Option<String>,
    /// With --members: the memory that this node may use, such as 4GB [default: MATRIARCH_MEMORY, or all of the host]
    #[arg(long, requires = "members", value_name = "SIZE", value_parser = host_size::memory)]
    memory: Option<u64>,
    #[command(flatten)]
    restore: RestoreFromArgs,
}

impl NewClusterArgs {
    /// Returns true if the options ask for a new cluster.
    pub fn is_new(&self) -> bool {
        !self.members.is_empty()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NewMember {
    pub name: String,
    pub host: String,
    pub site: Option<String>,
}

pub(super) fn member(text: &str) -> Result<NewMember, String> {
    let (text, site) = match text.rsplit_once('@').filter(|(before, _)| before.contains('=')) {
        Some((text, site)) if matriarch_config::is_site_name(site) => (text, Some(site.to_owned())),
        Some(_) => return Err(format!("the site has no name, {UNKNOWN_SITE}")),
        None => (text, None),
    };
    let found = matriarch_config::named_address(text).map(|(name, host)| NewMember { name, host, site });
    found.ok_or_else(|| "write the name and the address without a port, such as n1=10.0.0.1".to_owned())
}

const UNKNOWN_SITE: &str =
    "so the only copies of a commit could be lost in one disaster: write NAME=ADDRESS@SITE";

/// The names of the members with Postgres.
pub(super) fn database_members(members: &[NewMember]) -> Vec<String> {
    members.iter().map(|member| member.name.clone()).filter(|name| !name.starts_with(WITNESS)).collect()
}

/// Refuses members that cannot form a cluster. If they have sites, says what the loss of each one means.
fn check_members(members: &[NewMember]) -> anyhow::Result<()> {
    let has_sites = members.iter().any(|member| member.site.is_some());
    for (index, NewMember { name, host, site }) in members.iter().enumerate() {
        ensure!(
            !members.iter().take(index).any(|other| other.name == *name || other.host == *host),
            "--members has the name or the address of {name}={host} twice: each member needs its own"
        );
        ensure!(
            !has_sites || site.is_some() || name.starts_with(WITNESS),
            "{name} has no site, {UNKNOWN_SITE}"
        );
    }
    if has_sites {
        let host = |NewMember { name, site, .. }: &NewMember| SiteHost {
            name: name.clone(),
            site: site.clone(),
            is_up: true,
            may_lead: true,
            may_confirm: true,
        };
        let voters: Vec<SiteHost> = members.iter().map(host).collect();
        let document = serde_json::json!({
            "synchronous_mode": "quorum",
            "database_members": database_members(members),
            "synchronous_cross_site": "prefer_remote",
        });
        let members = voters.iter().filter(|host| !host.name.starts_with(WITNESS)).cloned().collect();
        let settings = ClusterConfig::from_document(&document).0;
        let report = SiteLayout { members, voters, settings, ..SiteLayout::default() }.report();
        eprintln!("{report}");
        report.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    }
    Ok(())
}

/// Writes the configuration of this node. Without a file it is printed, without passwords.
pub async fn of_new_cluster(
    file: Option<&Path>,
    dsn: Option<&str>,
    options: &NewClusterArgs,
) -> anyhow::Result<i32> {
    check_members(&options.members)?;
    let own = own_member(options)?;
    let others: Vec<&NewMember> = options.members.iter().filter(|member| **member != own).collect();
    let file = file.map(std::path::absolute).transpose()?;
    let dir = file.as_deref().and_then(Path::parent);
    let (data_dir, own_dir) = directories(file.as_deref(), &own.name);
    let mut node = NewNode {
        scope: options.scope.clone().unwrap_or_else(|| DEFAULT_SCOPE.to_owned()),
        name: own.name.clone(),
        site: own.site,
        host: own.host,
        others: others.iter().map(|member| member.host.clone()).collect(),
        database_members: database_members(&options.members),
        bin_dir: bin_dir(),
        data_dir,
        own_dir: own_dir.clone(),
        passwords: dir.map(|dir| dir.join(PASSWORDS)),
        peer: own_dir.is_none() || own_user().as_deref() == Some("postgres"),
        restored: None,
        changes: None,
        is_witness: own.name.starts_with(WITNESS),
        size: None,
        has_pool: matriarch_services::pgbouncer::program().is_some(),
    };
    if let (Some(file), Some(dir)) = (&file, dir) {
        ensure!(!file.try_exists()?, "{} was not written: specify a new file", file.display());
        let (owner, passwords) = (FileOwner::of(dir)?, dir.join(PASSWORDS));
        prepare_restore(file, &owner, &options.restore, &mut node).await?;
        if !node.is_witness && node.restored.is_none() {
            node.changes = running_server::shared_settings(&passwords)?;
            if dsn.is_some() || has_server(&node) {
                read_server(dsn).await?.take_over(&mut node, &owner, &passwords, dsn.is_some()).await?;
            }
        }
    } else {
        ensure!(dsn.is_none(), "a takeover writes password files too: name the configuration file");
    }
    // A server that is taken over keeps its settings, also on the other members.
    if node.changes.is_none() && !node.is_witness {
        let is_here = |member: &&&NewMember| !member.name.starts_with(WITNESS) && is_local(&member.host);
        let sharing = others.iter().filter(is_here).count() as u64 + 1;
        node.size = Some(host_size::measure(&node.data_dir, node.bin_dir.clone(), options.memory, sharing)?);
    }
    let text = node
        .write(matriarch_config::process_environment())
        .map_err(|problem| anyhow::anyhow!("{problem}"))?;
    let (Some(file), Some(dir)) = (&file, dir) else {
        std::io::stdout().write_all(text.as_bytes())?;
        return Ok(0);
    };
    let owner = FileOwner::of(dir)?;
    if let Some(own_dir) = &own_dir {
        owner.make_dir(own_dir)?;
    }
    if node.is_witness {
        let passwords = dir.join(PASSWORDS);
        owner.make_witness_password(&passwords)?;
        if passwords.join("raft").try_exists()? {
            eprintln!(
                "warning: with the other files in {}, this host can run commands on the members: delete all but \
                 {WITNESS_PASSWORD_FILE}",
                passwords.display()
            );
        }
    } else {
        owner.make_passwords(&dir.join(PASSWORDS), &node)?;
    }
    owner
        .make(file, &text)
        .with_context(|| format!("{} was not written: specify a new file", file.display()))?;
    eprintln!("{} was written for {} of the cluster {}", file.display(), node.name, node.scope);
    if !node.is_witness && others.iter().any(|member| !is_local(&member.host)) {
        let names: Vec<&str> = others.iter().map(|member| member.name.as_str()).collect();
        eprintln!(
            "on {}: copy {} there first, then run the same command",
            names.join(" and "),
            dir.join(PASSWORDS).display()
        );
    }
    if others.len() == 1 {
        eprintln!("with two members there is no failover if a host dies: add witness=ADDRESS to --members");
    }
    eprintln!("next: matriarch doctor {}", file.display());
    Ok(0)
}

/// With `--restore-from`: writes the settings of pgBackRest beside `file`, and completes the node. After an error no
/// file is left.
pub(super) async fn prepare_restore(
    file: &Path,
    owner: &FileOwner,
    options: &RestoreFromArgs,
    node: &mut NewNode,
) -> anyhow::Result<()> {
    let options = &options.with_times_read()?;
    let Some(repository) = &options.restore_from else { return Ok(()) };
    if let Some(data_dir) = std::env::var_os("PATRONI_POSTGRESQL_DATA_DIR") {
        node.data_dir = data_dir.into();
    }
    let conf = file.with_extension("restore.conf");
    let text = options.conf(repository, &node.data_dir).await?;
    files::remove(&conf)?;
    owner.make(&conf, &text).with_context(|| format!("{} was not written", conf.display()))?;
    options.complete(repository, &conf, node).await.inspect_err(|_| drop(files::remove(&conf)))
}

/// The member that is this host.
fn own_member(options: &NewClusterArgs) -> anyhow::Result<NewMember> {
    let members = &options.members;
    let names = || members.iter().map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ");
    if let Some(name) = &options.name {
        let named = members.iter().find(|member| member.name == *name);
        return named.cloned().with_context(|| format!("--name {name} is not one of --members: {}", names()));
    }
    if members.is_empty() {
        let (name, host) = own_host();
        return Ok(NewMember { name, host, site: None });
    }
    let here: Vec<&NewMember> = members.iter().filter(|member| is_local(&member.host)).collect();
    match here.as_slice() {
        [one] => Ok((*one).clone()),
        [] => bail!(
            "this host has none of the addresses of --members: check them, or add --name with one of {}",
            names()
        ),
        _ => bail!("this host has several of the addresses of --members: add --name with one of {}", names()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_found_by_string_url_and_variables() {
        let variable = |name: &str| (name == "PGPASSWORD" || name == "PGPORT").then(|| "5433".to_owned());
        let found = target(Some("host=db1 user=root sslmode=require"), variable).unwrap();
        assert_eq!((found.host(), found.port(), found.login().user.as_str()), ("db1", 5433, "root"));
        assert_eq!(found.login().options.get("sslmode").map(String::as_str), Some("require"));
        assert_eq!(found.login().password, Some(Secret::new("5433".to_owned())));
        let found = target(Some("postgres://a:p%40w@[::1]:77/x?sslmode=disable"), variable).unwrap();
        assert_eq!((found.host(), found.port(), found.database.as_str()), ("::1", 77, "x"));
        assert_eq!(found.login().password, Some(Secret::new("p@w".to_owned())));
        let found = target(Some("postgres:///x?host=%2Frun%2Fpostgresql&user=a+b"), variable).unwrap();
        assert_eq!((found.host(), found.login().user.as_str()), ("/run/postgresql", "a+b"));
        assert!(target(Some("postgres:///x?host=%2"), variable).is_err());
        let wrong = target(Some("postgres://a:hidden@b:port/"), variable).unwrap_err();
        assert!(!format!("{wrong:#}").contains("hidden"), "{wrong:#}");
    }
}
