//! `query`: runs SQL on a member and prints the rows.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use matriarch_api::tls::{ClientFiles, VerifyServer};
use serde_json::Value;
use tokio_postgres::config::SslMode;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::cli::{QueryArgs, RoleArg};
use crate::cluster::ClusterAccess;
use crate::cluster::input_file;
use crate::cluster::settings::CtlSettings;
use crate::cluster::{pgpass, select};
use crate::output::prompt::{self, note, say};
use crate::output::time;
use crate::output::{Cell, OutputTable};

/// Timeout for opening a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the SQL once, or repeatedly with `--watch`.
///
/// # Errors
/// If there is no such member, or PostgreSQL returns an error. With `--watch`, errors are printed
/// and the query is repeated.
pub async fn query(access: &ClusterAccess, settings: &CtlSettings, args: &QueryArgs) -> anyhow::Result<()> {
    let sql = match (&args.command, &args.file) {
        (Some(sql), _) => sql.clone(),
        (None, Some(file)) => input_file::read(file)?,
        (None, None) => bail!("You need to specify either --command or --file"),
    };
    let password = match args.password {
        true => Some(prompt::password("leave --password out and set PGPASSWORD")?),
        false => variable("PGPASSWORD"),
    };
    let interval = args.watch.interval()?;
    let mut session = None;
    loop {
        let round = async {
            let open = match session.take() {
                Some(open) => open,
                None => {
                    let root = settings.client.tls.cacert.as_deref();
                    QuerySession::open(access, args, password.as_deref(), root).await?
                }
            };
            let output_table = open.run(&sql).await?;
            // After an error, select the member again, because the leader may have changed.
            session = Some(open);
            anyhow::Ok(output_table)
        };
        match round.await {
            Ok(output_table) if output_table.columns.is_empty() => {}
            Ok(output_table) => say(output_table.write(args.format, &args.delimiter))?,
            // With `--watch`, continue after an error.
            Err(error) if interval.is_some() => note(format!("{} {error:#}", time::stamp(false))),
            Err(error) => return Err(error),
        }
        let Some(interval) = interval else { return Ok(()) };
        tokio::time::sleep(interval).await;
    }
}

/// Opens a connection, which lasts until the task is dropped. `root` is the file with the authority of the server.
///
/// # Errors
/// If `PGSSLMODE` cannot be used, or the login fails.
pub async fn connect(
    mut settings: tokio_postgres::Config,
    root: Option<&Path>,
) -> anyhow::Result<(Client, tokio::task::JoinSet<()>)> {
    let (mode, files) = tls(variable("PGSSLMODE").as_deref(), root)?;
    settings.ssl_mode(mode).application_name("matriarchctl").connect_timeout(CONNECT_TIMEOUT);
    let tls = MakeRustlsConnect::new(matriarch_api::tls::client(&files)?);
    let (client, connection) = settings.connect(tls).await.map_err(error_text)?;
    let mut task = tokio::task::JoinSet::new();
    task.spawn(async move {
        // Ignore the result, because the client's calls return the same error.
        let _ = connection.await;
    });
    Ok((client, task))
}

struct QuerySession {
    client: Client,
    member: String,
    // Dropping this closes the connection.
    _connection: tokio::task::JoinSet<()>,
}

impl QuerySession {
    /// `root` is the file with the authority that `matriarchctl` trusts.
    async fn open(
        access: &ClusterAccess,
        args: &QueryArgs,
        password: Option<&str>,
        root: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let seen = access.read_state().await?;
        let role = args.member_choice.role;
        let member =
            select::one(&seen.member_list, access.cluster(), role, args.member_choice.member.as_deref())?;
        let Some(host) = &member.host else {
            bail!("{} has not published its Postgres address yet: check its log", member.name);
        };
        let user = args.username.clone().or_else(|| variable("PGUSER")).or_else(|| whoami::username().ok());
        let user = user.unwrap_or_else(|| "postgres".to_owned());
        let dbname = args.dbname.clone().or_else(|| variable("PGDATABASE")).unwrap_or_else(|| user.clone());
        let port = member.port.unwrap_or(5432);
        let mut settings = tokio_postgres::Config::new();
        settings.host(host).port(port).user(&user).dbname(&dbname);
        let from_pgpass = || pgpass::password([host, &port.to_string(), &dbname, &user]);
        if let Some(password) = password.map(str::to_owned).or_else(from_pgpass) {
            settings.password(password);
        }
        let failed = || format!("No connection to member {} is available", member.name);
        let root = if seen.has_tls() { root } else { None };
        let (client, task) = connect(settings, root).await.with_context(failed)?;
        let session = Self { client, member: member.name.clone(), _connection: task };
        session.check_role(role).await?;
        Ok(session)
    }

    /// Checks the role in PostgreSQL itself, because the store may be behind.
    async fn check_role(&self, role: Option<RoleArg>) -> anyhow::Result<()> {
        let wants_recovery = match role {
            None | Some(RoleArg::Any | RoleArg::Leader) => return Ok(()),
            Some(RoleArg::Primary) => false,
            Some(RoleArg::Replica | RoleArg::Standby | RoleArg::StandbyLeader) => true,
        };
        let row =
            self.client.query_one("SELECT pg_catalog.pg_is_in_recovery()", &[]).await.map_err(error_text)?;
        let in_recovery: bool = row.try_get(0).map_err(error_text)?;
        if in_recovery == wants_recovery {
            return Ok(());
        }
        let state = if in_recovery { "still a standby" } else { "no longer a standby" };
        bail!("{} is {state}: the cluster is changing its leader, try again in a moment", self.member)
    }

    async fn run(&self, sql: &str) -> anyhow::Result<OutputTable> {
        // Only a single statement has known column types. For several statements, show the last
        // result as text.
        let types: Vec<Type> = match self.client.prepare(sql).await {
            Ok(statement) => statement.columns().iter().map(|column| column.type_().clone()).collect(),
            Err(_) => Vec::new(),
        };
        let mut output_table = OutputTable::default();
        let answers = self.client.simple_query(sql).await.map_err(error_text);
        for answer in answers.with_context(|| format!("{} refused the SQL", self.member))? {
            match answer {
                SimpleQueryMessage::RowDescription(columns) => {
                    output_table.columns = columns.iter().map(|column| column.name().to_owned()).collect();
                    output_table.rows.clear();
                }
                SimpleQueryMessage::Row(row) => {
                    let cell = |index: usize| match row.try_get(index) {
                        Ok(Some(text)) => cell(text, types.get(index)),
                        _ => Cell::Tree(Value::Null),
                    };
                    output_table.rows.push((0..row.len()).map(cell).collect());
                }
                _ => {}
            }
        }
        Ok(output_table)
    }
}

/// Reads the TLS mode like libpq. The default is to require a certificate of `root`, the authority of the members.
/// Without one, it is to use TLS if the server supports it.
fn tls(mode: Option<&str>, root: Option<&Path>) -> anyhow::Result<(SslMode, ClientFiles)> {
    let (mode, verify) = match mode {
        None if root.is_some() => (SslMode::Require, VerifyServer::Chain),
        Some("disable") => (SslMode::Disable, VerifyServer::Nothing),
        None | Some("allow" | "prefer") => (SslMode::Prefer, VerifyServer::Nothing),
        Some("require") => (SslMode::Require, VerifyServer::Nothing),
        Some("verify-ca") => (SslMode::Require, VerifyServer::Chain),
        Some("verify-full") => (SslMode::Require, VerifyServer::Name),
        Some(other) => {
            bail!("PGSSLMODE is {other:?}: write disable, prefer, require, verify-ca or verify-full")
        }
    };
    let cacert = variable("PGSSLROOTCERT").map(Into::into).or(root.map(Path::to_owned));
    let certfile = variable("PGSSLCERT").map(|cert| (cert.into(), variable("PGSSLKEY").map(Into::into)));
    Ok((mode, ClientFiles { cacert, certfile, password: None, verify }))
}

fn cell(text: &str, kind: Option<&Type>) -> Cell {
    match kind {
        Some(&Type::BOOL) => Cell::Tree(Value::Bool(text == "t")),
        Some(&(Type::INT2 | Type::INT4 | Type::INT8 | Type::OID)) => {
            text.parse().map_or_else(|_| Cell::Text(text.to_owned()), Cell::Number)
        }
        Some(&(Type::FLOAT4 | Type::FLOAT8)) => serde_json::from_str::<serde_json::Number>(text)
            .map_or_else(|_| Cell::Text(text.to_owned()), |number| Cell::Tree(Value::Number(number))),
        Some(&(Type::JSON | Type::JSONB)) => {
            serde_json::from_str(text).map_or_else(|_| Cell::Text(text.to_owned()), Cell::Tree)
        }
        _ => Cell::Text(text.to_owned()),
    }
}

/// Formats an error of PostgreSQL with its code in one line.
fn error_text(error: tokio_postgres::Error) -> anyhow::Error {
    match error.as_db_error() {
        Some(db_error) => anyhow::anyhow!("{} (SQLSTATE {})", db_error.message(), db_error.code().code()),
        None => anyhow::Error::new(error),
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
