//! A connection to the admin console of a PgBouncer.

use std::time::Duration;

use config::{Address, PgBouncerConfig};
use tokio::task::JoinSet;
use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};

use crate::postgres::query::{QueryError, open_console};
use crate::postgres::{ConnectTarget, PostgresLogin};

/// Time limit for a connection, and for each command that does not wait for clients.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a console was not useful.
#[derive(Debug, thiserror::Error)]
pub enum ConsoleError {
    /// There is no connection, or no login.
    #[error("no connection to its console: {0}")]
    Connect(String),
    /// PgBouncer refused a command.
    #[error("{0} was refused: {1}")]
    Refused(String, String),
    /// The connection broke.
    #[error("{0} was not answered: {1}")]
    Broken(String, tokio_postgres::Error),
    /// There was no answer in time. PgBouncer may still run the command.
    #[error("{0} was not answered in time")]
    TimedOut(String),
}

/// An open connection.
pub struct Console {
    client: Client,
    connection: JoinSet<()>,
}

impl Console {
    /// Connects to one console.
    pub async fn open(config: &PgBouncerConfig, address: &Address) -> Result<Self, ConsoleError> {
        let target = ConnectTarget {
            host: address.host.clone(),
            port: address.port,
            database: "pgbouncer".to_owned(),
            login: PostgresLogin {
                user: config.username.clone(),
                password: config.password.clone(),
                options: config.tls.clone(),
                is_ordinary: true,
            },
        };
        let mut connection = JoinSet::new();
        match open_console(&target, ANSWER_TIMEOUT, &mut connection).await {
            Ok(client) => Ok(Self { client, connection }),
            Err(QueryError::Connect { reason, .. }) => Err(ConsoleError::Connect(reason)),
            Err(error) => Err(ConsoleError::Connect(error.to_string())),
        }
    }

    /// Runs a command and returns its rows. After `limit` it goes on in PgBouncer, and this
    /// connection cannot be used any more.
    pub async fn run_within(
        &self,
        command: &str,
        limit: Duration,
    ) -> Result<Vec<SimpleQueryRow>, ConsoleError> {
        let Ok(answered) = tokio::time::timeout(limit, self.client.simple_query(command)).await else {
            return Err(ConsoleError::TimedOut(command.to_owned()));
        };
        let messages = answered.map_err(|error| match error.as_db_error() {
            Some(refusal) => ConsoleError::Refused(command.to_owned(), refusal.message().to_owned()),
            None => ConsoleError::Broken(command.to_owned(), error),
        })?;
        let rows = messages.into_iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        });
        Ok(rows.collect())
    }

    /// Runs a command that does not wait for clients, and returns its rows.
    pub async fn run(&self, command: &str) -> Result<Vec<SimpleQueryRow>, ConsoleError> {
        self.run_within(command, ANSWER_TIMEOUT).await
    }

    /// Runs a command for each database of the cluster. Returns what PgBouncer refused, but not what
    /// was in that state already.
    pub async fn run_for_each(
        &self,
        command: &str,
        config: &PgBouncerConfig,
    ) -> Result<Vec<String>, ConsoleError> {
        let mut refused = Vec::new();
        for command in for_each_database(command, config) {
            match self.run(&command).await {
                Err(ConsoleError::Refused(_, reason))
                    if reason.contains("not paused") || reason.contains("already") => {}
                Err(error @ ConsoleError::Refused(..)) => refused.push(error.to_string()),
                done => _ = done?,
            }
        }
        Ok(refused)
    }

    /// Returns a setting of PgBouncer.
    pub async fn setting(&self, name: &str) -> Result<String, ConsoleError> {
        let rows = self.run("SHOW CONFIG").await?;
        let found = rows.iter().find(|row| row.get("key") == Some(name)).and_then(|row| row.get("value"));
        Ok(found.unwrap_or_default().to_owned())
    }

    /// Returns the sum of these columns over the databases of this cluster.
    pub async fn sum(
        &self,
        command: &str,
        columns: &[&str],
        config: &PgBouncerConfig,
    ) -> Result<u64, ConsoleError> {
        let rows = self.run(command).await?;
        let ours = rows.iter().filter(|row| row.get("database").is_some_and(|name| is_ours(name, config)));
        let value = |row: &SimpleQueryRow, column: &str| row.try_get(column).ok()??.parse::<u64>().ok();
        Ok(ours.flat_map(|row| columns.iter().filter_map(move |column| value(row, column))).sum())
    }

    /// True if a database of this cluster is paused, or all databases are.
    pub async fn is_paused(&self, config: &PgBouncerConfig) -> Result<bool, ConsoleError> {
        let rows = self.run("SHOW DATABASES").await?;
        let paused = |row: &SimpleQueryRow| {
            row.get("paused") == Some("1") && row.get("name").is_some_and(|name| is_ours(name, config))
        };
        if rows.iter().any(paused) || !config.databases.is_empty() {
            return Ok(rows.iter().any(paused));
        }
        // A pause of all databases is shown only here. Old versions do not know this command.
        match self.run("SHOW STATE").await {
            Ok(rows) => {
                Ok(rows.iter().any(|row| row.get("key") == Some("paused") && row.get("value") == Some("yes")))
            }
            Err(ConsoleError::Refused(..)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the databases of this cluster with `pool_mode = session`.
    pub async fn pooled_by_session(&self, config: &PgBouncerConfig) -> Result<Vec<String>, ConsoleError> {
        let usual = self.setting("pool_mode").await?;
        let rows = self.run("SHOW DATABASES").await?;
        let mode = |name: &str| {
            let row = rows.iter().find(|row| row.get("name") == Some(name));
            row.and_then(|row| row.get("pool_mode")).filter(|mode| !mode.is_empty()).unwrap_or(&usual)
        };
        let mut names: Vec<&str> = config.databases.keys().map(String::as_str).collect();
        if names.is_empty() {
            // One of the rows is the console itself.
            names =
                rows.iter().filter_map(|row| row.get("name")).filter(|name| *name != "pgbouncer").collect();
        }
        Ok(names.into_iter().filter(|name| mode(name) == "session").map(str::to_owned).collect())
    }

    /// Returns when PgBouncer has closed the connection, for example because it ended.
    pub async fn closed(&mut self) {
        let _ = self.connection.join_next().await;
    }
}

/// True if this database leads to this cluster. One of the names is the console itself.
fn is_ours(database: &str, config: &PgBouncerConfig) -> bool {
    match config.databases.is_empty() {
        true => database != "pgbouncer",
        false => config.databases.contains_key(database),
    }
}

/// Returns the command for each database of the cluster, or for all databases together.
pub fn for_each_database(command: &str, config: &PgBouncerConfig) -> Vec<String> {
    match config.databases.is_empty() {
        true => vec![command.to_owned()],
        false => config.databases.keys().map(|name| with_name(command, name)).collect(),
    }
}

/// Returns the command for one database.
pub fn with_name(command: &str, database: &str) -> String {
    format!("{command} \"{}\"", database.replace('"', "\"\""))
}
