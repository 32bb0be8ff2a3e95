//! PgBouncer in front of a cluster, in transaction pooling. All PgBouncers of a cluster share one
//! directory with a configuration file for each member.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use anyhow::Context;
use matriarch_config::PgBouncerVersion;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::cluster::Cluster;
use crate::cluster::hosts::{Host, HostKind};
use crate::cluster::net::POSTGRES;
use crate::cluster::packages::{self, RequiredProgram};
use crate::cluster::process::{self, Launch};
use crate::cluster::spec::SUPERUSER_PASSWORD;
use crate::cluster::user::RunAs;
use crate::cluster::wait::until;

/// User name and password for the admin consoles.
pub const CONSOLE_LOGIN: (&str, &str) = ("admin", "console-secret");
/// The port of the first PgBouncer on the host of the clients.
const BESIDE: u16 = 6432;
/// Time limit for one command in a console.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// A running PgBouncer. It ends when this is dropped.
#[derive(Debug)]
pub struct PgBouncer {
    /// The address for clients and for the console.
    pub address: SocketAddr,
    child: Child,
}

/// An open admin console.
#[derive(Debug)]
pub struct AdminConsole {
    client: Client,
    _driver: JoinSet<()>,
}

/// The directory with the files of all PgBouncers of this cluster.
fn directory(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("pgbouncer")
}

/// The section `pgbouncer` of the nodes, for PgBouncers with these addresses. PgBouncer gets a new
/// configuration file when another member leads.
#[must_use]
pub fn section(cluster: &Cluster, consoles: &[SocketAddr]) -> Value {
    json!({
        "consoles": consoles.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "username": CONSOLE_LOGIN.0,
        "password": CONSOLE_LOGIN.1,
        "databases": ["postgres"],
        "config_file": directory(cluster).join("{name}.ini"),
    })
}

/// Returns true if the installed PgBouncer keeps prepared statements in transaction pooling (1.21 and later).
///
/// # Errors
/// If it cannot be installed, or does not tell its version.
pub async fn keeps_prepared_statements() -> anyhow::Result<bool> {
    pools_transactions(&packages::get("pgbouncer", RequiredProgram::Pgbouncer)?).await
}

/// Returns a PgBouncer with which the members may pool transactions: `MATRIARCH_NEW_PGBOUNCER`, or the installed one.
///
/// # Errors
/// If that one is too old.
pub async fn for_transactions() -> anyhow::Result<PathBuf> {
    let program = match std::env::var_os("MATRIARCH_NEW_PGBOUNCER") {
        Some(named) => PathBuf::from(named),
        None => packages::get("pgbouncer", RequiredProgram::Pgbouncer)?,
    };
    let needed = PgBouncerVersion::FOR_TRANSACTIONS;
    let advice = format!("this test needs PgBouncer {needed} or later: name one in MATRIARCH_NEW_PGBOUNCER");
    pools_transactions(&program).await?.then_some(program).context(advice)
}

async fn pools_transactions(program: &Path) -> anyhow::Result<bool> {
    let mut command = std::process::Command::new(program);
    command.arg("--version");
    let version = PgBouncerVersion::parse(&process::run(command, ANSWER_TIMEOUT).await?);
    Ok(version.context("PgBouncer does not tell its version")? >= PgBouncerVersion::FOR_TRANSACTIONS)
}

/// The lines of `auth_file` for the superusers, if the cluster has a leader. They have SCRAM secrets: with a plain
/// password, PgBouncer computes the secret again for each login, and serves no other client meanwhile.
async fn scram_secrets(cluster: &Cluster) -> Option<String> {
    let sql = r#"select string_agg(format('"%s" "%s"', rolname, rolpassword), chr(10)) from pg_authid
        where rolsuper and rolpassword like 'SCRAM%' having count(*) > 0"#;
    cluster.leader().await?.cell(sql).await.ok()
}

impl PgBouncer {
    /// Starts PgBouncer number 0 to 9 of this cluster. It leads to the first node, or where the file
    /// `include` says. `settings` are further lines of its configuration.
    ///
    /// # Errors
    /// If it cannot be installed, or does not answer.
    pub async fn start(
        cluster: &Cluster,
        number: u8,
        include: Option<&Path>,
        settings: &str,
    ) -> anyhow::Result<Self> {
        let program = packages::get("pgbouncer", RequiredProgram::Pgbouncer)?;
        let (dir, user) = (directory(cluster), RunAs::choose()?);
        std::fs::create_dir_all(&dir)?;
        let (console, password) = CONSOLE_LOGIN;
        let plain = || format!("\"postgres\" \"{SUPERUSER_PASSWORD}\"");
        let secrets = scram_secrets(cluster).await.unwrap_or_else(plain);
        let users = format!("\"{console}\" \"{password}\"\n{secrets}\n");
        std::fs::write(dir.join("users"), users)?;
        let address = match cluster.net().kind() {
            HostKind::Plain => SocketAddr::from((cluster.net().address(20 + number), POSTGRES)),
            // The other kinds have no such host, so it runs beside the clients.
            HostKind::Namespaces | HostKind::Loopback => {
                let clients = cluster.net().address(Host::Clients.number());
                SocketAddr::from((clients, BESIDE + u16::from(number)))
            }
        };
        let own = dir.join(format!("own{number}.ini"));
        let prepared = if keeps_prepared_statements().await? { "max_prepared_statements = 200" } else { "" };
        let text = format!(
            "[pgbouncer]\nlisten_addr = {}\nlisten_port = {}\nunix_socket_dir =\npool_mode = transaction\n\
             tcp_user_timeout = 5000\nserver_tls_sslmode = prefer\n{prepared}\n\
             auth_type = scram-sha-256\nauth_file = {}\nadmin_users = {console}\n{settings}\n",
            address.ip(),
            address.port(),
            dir.join("users").display(),
        );
        std::fs::write(&own, &text)?;
        for node in &cluster.nodes {
            let (host, port) = (node.postgres.ip(), node.postgres.port());
            let line = format!("{text}[databases]\npostgres = host={host} port={port}\n");
            std::fs::write(dir.join(format!("{}.ini", node.name)), line)?;
        }
        let first = dir.join(format!("start{number}.ini"));
        let mut start = text;
        match (include, cluster.nodes.first()) {
            (Some(file), _) => writeln!(start, "%include {}", file.display())?,
            (None, node) => {
                let host = node.context("the cluster has no nodes")?.postgres.ip();
                writeln!(start, "[databases]\npostgres = host={host} port={POSTGRES}")?;
            }
        }
        std::fs::write(&first, start)?;
        let (log, args) = (dir.join(format!("log{number}")), [first.display().to_string()]);
        user.own(&dir)?;
        let child = process::spawn(&Launch {
            program: &program,
            args: &args,
            env: &[],
            dir: &dir,
            log: &log,
            user: &user,
        })?;
        let bouncer = Self { address, child };
        let ready = until(Duration::from_secs(20), "PgBouncer", async || Ok(Some(bouncer.console().await?)));
        ready.await?;
        Ok(bouncer)
    }

    /// Opens its admin console.
    ///
    /// # Errors
    /// If it does not answer.
    pub async fn console(&self) -> anyhow::Result<AdminConsole> {
        let mut config = tokio_postgres::Config::new();
        config.host(self.address.ip().to_string()).port(self.address.port()).dbname("pgbouncer");
        config.user(CONSOLE_LOGIN.0).password(CONSOLE_LOGIN.1);
        let (client, connection) = tokio::time::timeout(ANSWER_TIMEOUT, config.connect(NoTls)).await??;
        let mut driver = JoinSet::new();
        driver.spawn(async move {
            // A command on a closed connection returns the same error.
            let _ended = connection.await;
        });
        Ok(AdminConsole { client, _driver: driver })
    }

    /// True if its database `postgres` is paused.
    ///
    /// # Errors
    /// If its console does not answer.
    pub async fn is_paused(&self) -> anyhow::Result<bool> {
        let databases = self.console().await?.column("SHOW DATABASES", "postgres", "paused").await?;
        Ok(databases == "1")
    }
}

impl AdminConsole {
    /// Runs a command, and returns one column of the row that begins with `name`.
    ///
    /// # Errors
    /// If the command is refused or has no such row.
    pub async fn column(&self, command: &str, name: &str, column: &str) -> anyhow::Result<String> {
        let messages = tokio::time::timeout(ANSWER_TIMEOUT, self.client.simple_query(command)).await??;
        let found = messages.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) if row.get(0) == Some(name) => row.get(column),
            _ => None,
        });
        found.map(str::to_owned).with_context(|| format!("{command} shows no {column} of {name}"))
    }

    /// Runs a command.
    ///
    /// # Errors
    /// If it is refused.
    pub async fn run(&self, command: &str) -> anyhow::Result<()> {
        tokio::time::timeout(ANSWER_TIMEOUT, self.client.simple_query(command)).await??;
        Ok(())
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        let _ended = self.child.kill().and_then(|()| self.child.wait());
    }
}
