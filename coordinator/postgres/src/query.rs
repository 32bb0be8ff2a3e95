//! A session with a Postgres server, local or remote. All waits have a time limit. After an error,
//! `is_usable` tells if the session can still be used. Errors and logs never contain passwords.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use matriarch_api::tls::{ClientFiles, TlsError, VerifyServer};
use matriarch_config::Secret;
use matriarch_dcs::SystemId;
use tokio::task::JoinSet;
use tokio_postgres::config::{ChannelBinding, SslMode};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Client, Config, NoTls, Row, SimpleQueryMessage, Statement};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::ConnectTarget;

/// Time limits of a session.
#[derive(Debug, Clone, Copy)]
pub struct SessionTimeouts {
    /// Time limit for connecting and for each query.
    pub deadline: Duration,
    /// The `statement_timeout` of the server. Zero: no limit.
    pub statement_timeout: Duration,
}

impl Default for SessionTimeouts {
    fn default() -> Self {
        Self { deadline: Duration::from_secs(3), statement_timeout: Duration::from_secs(2) }
    }
}

impl SessionTimeouts {
    /// Returns a longer time limit after queries that were too late, up to four times as much.
    /// Otherwise a new session on an overloaded host could never succeed.
    pub fn after_misses(usual: Duration, misses: u32) -> Self {
        Self { deadline: usual * (1 << misses.min(2)), ..Self::default() }
    }
}

/// A connection to a server.
pub struct PostgresSession {
    client: Client,
    /// The task of the connection. It ends when the session is dropped.
    _driver: JoinSet<()>,
    deadline: Duration,
    broken: AtomicBool,
    version: u32,
    system_id: SystemId,
    /// Start time of the postmaster, in seconds since 1970.
    postmaster_start: f64,
    hba_file: Option<String>,
    status_statement: tokio::sync::OnceCell<Statement>,
}

impl std::fmt::Debug for PostgresSession {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Session(version {}, usable {})", self.version, self.is_usable())
    }
}

impl PostgresSession {
    /// Connects and reads values that do not change during the session.
    pub async fn open(target: &ConnectTarget, timeouts: SessionTimeouts) -> Result<Self, QueryError> {
        let place = format!("{}:{}", target.host, target.port);
        let opened = async {
            let mut driver = JoinSet::new();
            let client =
                connect_to(target, timeouts, &mut driver).await.map_err(|error| error.at(place.clone()))?;
            let first = client.query_one(&first(), &[]).await.map_err(|error| QueryError::from(&error))?;
            let version = u32::try_from(first.get::<_, i32>(0)).unwrap_or_default();
            Ok(Self {
                client,
                _driver: driver,
                deadline: timeouts.deadline,
                broken: AtomicBool::new(false),
                version,
                // Postgres returns the unsigned identifier as a signed number.
                system_id: SystemId(first.get::<_, i64>(1).cast_unsigned()),
                postmaster_start: first.get(2),
                hba_file: first.get(3),
                status_statement: tokio::sync::OnceCell::new(),
            })
        };
        match tokio::time::timeout(timeouts.deadline, opened).await {
            Ok(opened) => opened,
            Err(_) => Err(QueryError::Connect {
                place,
                reason: format!("no answer within {:?}", timeouts.deadline),
                code: None,
            }),
        }
    }

    /// Returns true if the connection works and no earlier query blocks it.
    pub fn is_usable(&self) -> bool {
        !self.client.is_closed() && !self.broken.load(Ordering::Relaxed)
    }

    /// `server_version_num`.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Returns the system identifier of the server.
    pub fn system_id(&self) -> SystemId {
        self.system_id
    }

    /// Returns the start time of the postmaster, in seconds since 1970.
    pub fn postmaster_start(&self) -> f64 {
        self.postmaster_start
    }

    /// Returns the `hba_file` of the server. `None` if this role may not see it.
    pub fn hba_file(&self) -> Option<&str> {
        self.hba_file.as_deref()
    }

    /// Returns true if the server is in recovery, and therefore read-only.
    pub async fn is_in_recovery(&self) -> Result<bool, QueryError> {
        let rows = self.simple("SELECT pg_catalog.pg_is_in_recovery()").await?;
        rows.first()
            .and_then(|row| row.first().cloned().flatten())
            .map(|value| value == "t")
            .ok_or(QueryError::Answer("state"))
    }

    /// Runs a checkpoint. It can take minutes, so the caller sets the time limit.
    pub async fn checkpoint(&self, deadline: Duration) -> Result<(), QueryError> {
        // Use separate messages, so that only `CHECKPOINT` gets the long time limit.
        self.simple("SET statement_timeout = 0").await?;
        let done = self.simple_within("CHECKPOINT", deadline).await;
        self.simple("RESET statement_timeout").await?;
        done.map(drop)
    }

    /// Runs statements without parameters and returns their rows as text.
    pub async fn simple(&self, sql: &str) -> Result<Vec<Vec<Option<String>>>, QueryError> {
        self.simple_within(sql, self.deadline).await
    }

    /// Like `simple`, with another time limit.
    pub async fn simple_within(
        &self,
        sql: &str,
        deadline: Duration,
    ) -> Result<Vec<Vec<Option<String>>>, QueryError> {
        let messages = self.within(deadline, self.client.simple_query(sql)).await?;
        let texts = |row: &tokio_postgres::SimpleQueryRow| {
            (0..row.len()).map(|at| row.try_get(at).ok().flatten().map(str::to_owned)).collect()
        };
        Ok(messages
            .iter()
            .filter_map(|message| match message {
                SimpleQueryMessage::Row(row) => Some(texts(row)),
                _ => None,
            })
            .collect())
    }

    /// Runs a query with parameters.
    pub async fn query(&self, sql: &str, values: &[&(dyn ToSql + Sync)]) -> Result<Vec<Row>, QueryError> {
        self.within(self.deadline, self.client.query(sql, values)).await
    }

    pub(super) async fn status_row(&self) -> Result<Row, QueryError> {
        let sql = super::status_query::statement(self.version);
        let query = async {
            let statement = self.status_statement.get_or_try_init(|| self.client.prepare(&sql)).await?;
            self.client.query_one(statement, &[]).await
        };
        self.within(self.deadline, query).await
    }

    async fn within<T>(
        &self,
        deadline: Duration,
        work: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, QueryError> {
        match tokio::time::timeout(deadline, work).await {
            Ok(answer) => answer.map_err(|error| QueryError::from(&error)),
            Err(_) => {
                // The query still blocks the connection, so the next one would have to wait.
                self.broken.store(true, Ordering::Relaxed);
                Err(QueryError::TimedOut(deadline))
            }
        }
    }
}

fn first() -> String {
    format!(
        "SELECT pg_catalog.current_setting('server_version_num')::pg_catalog.int4, \
         (SELECT system_identifier FROM pg_catalog.pg_control_system()), \
         pg_catalog.date_part('epoch', pg_catalog.pg_postmaster_start_time()), \
         (SELECT setting FROM pg_catalog.pg_settings WHERE name = 'hba_file'), \
         (SELECT pg_catalog.count(pg_catalog.set_config(name, '0', false)) FROM pg_catalog.pg_settings \
          WHERE name IN ({LATER_TIMEOUTS}))"
    )
}

fn config(target: &ConnectTarget, timeouts: SessionTimeouts, superuser: bool) -> Config {
    let mut config = Config::new();
    config.port(target.port).dbname(&target.database).application_name("matriarch");
    if target.host.starts_with('/') {
        config.host_path(&target.host);
    } else {
        config.host(&target.host).connect_timeout(timeouts.deadline);
    }
    if !target.login.user.is_empty() {
        config.user(&target.login.user);
    }
    if let Some(password) = &target.login.password {
        config.password(password.reveal());
    }
    config.channel_binding(match target.login.options.get("channel_binding").map(String::as_str) {
        Some("require") => ChannelBinding::Require,
        Some("disable") => ChannelBinding::Disable,
        _ => ChannelBinding::Prefer,
    });

    let options = options(timeouts.statement_timeout.as_millis(), superuser);
    config.options(format!("{options} -c search_path=pg_catalog"));
    config
}

/// Connects to the admin console of a PgBouncer. It accepts only simple queries, and no options at
/// the login.
pub async fn open_console(
    target: &ConnectTarget,
    deadline: Duration,
    driver: &mut JoinSet<()>,
) -> Result<Client, QueryError> {
    let mut config = Config::new();
    config.host(&target.host).port(target.port).dbname(&target.database).user(&target.login.user);
    config.application_name("matriarch").connect_timeout(deadline).tcp_user_timeout(deadline);
    if let Some(password) = &target.login.password {
        config.password(password.reveal());
    }
    let place = format!("{}:{}", target.host, target.port);
    match tokio::time::timeout(deadline, connect_with(target, config, driver)).await {
        Ok(connected) => connected.map_err(|error| error.at(place)),
        Err(_) => {
            let reason = format!("no answer within {deadline:?}");
            Err(QueryError::Connect { place, reason, code: None })
        }
    }
}

/// Connects with settings that only a superuser may use, unless the role is an ordinary one: Postgres would
/// log each refusal as `FATAL`. If the role may not use them, connects without them.
async fn connect_to(
    target: &ConnectTarget,
    timeouts: SessionTimeouts,
    driver: &mut JoinSet<()>,
) -> Result<Client, ConnectError> {
    match connect_with(target, config(target, timeouts, !target.login.is_ordinary), driver).await {
        Err(ConnectError::Postgres(error)) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
            connect_with(target, config(target, timeouts, false), driver).await
        }
        connected => connected,
    }
}

/// Connects with or without TLS, in the order that `sslmode` defines.
async fn connect_with(
    target: &ConnectTarget,
    mut config: Config,
    driver: &mut JoinSet<()>,
) -> Result<Client, ConnectError> {
    let options = &target.login.options;
    let attempts = attempts(&target.host, options);
    let order: &[bool] = match attempts {
        TlsAttempts::Plain => &[false],
        TlsAttempts::PlainFirst => &[false, true],
        TlsAttempts::TlsFirst => &[true, false],
        TlsAttempts::Tls => &[true],
    };
    let mut refused = None;
    for encrypted in order.iter().copied() {
        config.ssl_mode(mode(encrypted, attempts));
        let outcome = if encrypted {
            let connected = config.connect(connector(options)?).await;
            connected.map(|(client, connection)| (client, spawn_driver(driver, connection)))
        } else {
            let connected = config.connect(NoTls).await;
            connected.map(|(client, connection)| (client, spawn_driver(driver, connection)))
        };
        match outcome {
            Ok((client, ())) => return Ok(client),
            // Try the other way only if the server answered and refused this one.
            Err(error) if error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION) => {
                // Keep the first error: it belongs to the way that the operator prefers.
                refused.get_or_insert(error);
            }
            Err(error) if encrypted && attempts == TlsAttempts::TlsFirst && error.as_db_error().is_none() => {
                refused.get_or_insert(error);
            }
            Err(error) => return Err(refused.unwrap_or(error).into()),
        }
    }
    refused.map_or(Err(ConnectError::Nothing), |error| Err(error.into()))
}

/// Runs the connection until the session is dropped. `is_closed` shows its end, and the next query
/// returns the error.
fn spawn_driver<S>(
    driver: &mut JoinSet<()>,
    connection: tokio_postgres::Connection<tokio_postgres::Socket, S>,
) where
    S: tokio_postgres::tls::TlsStream + Unpin + Send + 'static,
{
    driver.spawn(async move {
        _ = connection.await;
    });
}

/// Why a connection failed.
enum ConnectError {
    Postgres(tokio_postgres::Error),
    Tls(matriarch_api::tls::TlsError),
    Nothing,
}

impl From<tokio_postgres::Error> for ConnectError {
    fn from(error: tokio_postgres::Error) -> Self {
        Self::Postgres(error)
    }
}

impl From<matriarch_api::tls::TlsError> for ConnectError {
    fn from(error: matriarch_api::tls::TlsError) -> Self {
        Self::Tls(error)
    }
}

impl ConnectError {
    fn at(self, place: String) -> QueryError {
        let (reason, code) = match self {
            Self::Postgres(error) => {
                let refusal = error.as_db_error().map(|refusal| refusal.message().to_owned());
                let text = || match error.to_string().starts_with(TLS_FAILED) {
                    true => format!("{TLS_FAILED}: {}", cause(&error)),
                    false => cause(&error),
                };
                (refusal.unwrap_or_else(text), error.code().map(|code| code.code().to_owned()))
            }
            Self::Tls(error) => (error.to_string(), None),
            Self::Nothing => ("no way to connect was tried".to_owned(), None),
        };
        QueryError::Connect { place, reason, code }
    }
}

/// Parameters that each role may set, in all supported versions.
const NEEDED: [(&str, &str); 13] = [
    ("post_auth_delay", "0"),
    ("role", "none"),
    ("default_transaction_isolation", "read\\ committed"),
    ("default_transaction_read_only", "off"),
    ("default_transaction_deferrable", "off"),
    ("idle_in_transaction_session_timeout", "0"),
    ("local_preload_libraries", ""),
    ("standard_conforming_strings", "on"),
    ("bytea_output", "hex"),
    ("datestyle", "ISO"),
    ("intervalstyle", "postgres"),
    ("client_min_messages", "notice"),
    ("synchronous_commit", "local"),
];

/// Parameters that only a superuser may set. A missing library would end each session. `pg_stat_statements` writes
/// each new statement to a file, so it would wait for a disk that hangs.
const SUPERUSERS: [(&str, &str); 2] =
    [("session_preload_libraries", ""), ("pg_stat_statements.track", "none")];

/// Timeouts that not all supported versions have, as an SQL list. They are switched off after the
/// login.
pub(super) const LATER_TIMEOUTS: &str = "'idle_session_timeout', 'transaction_timeout'";

/// Returns the `options` of a connection. `timeout` limits statements and locks, in milliseconds; 0
/// is no limit.
pub fn options(timeout: u128, superuser: bool) -> String {
    let superusers = SUPERUSERS.iter().filter(|_| superuser);
    let needed = NEEDED.iter().chain(superusers).map(|(name, value)| format!("-c {name}={value}"));
    let timeouts = ["statement_timeout", "lock_timeout"].map(|name| format!("-c {name}={timeout}"));
    needed.chain(timeouts).collect::<Vec<_>>().join(" ")
}

/// Start of a TLS error message. Such an error does not disappear by itself.
pub(super) const TLS_FAILED: &str = "error performing TLS handshake";

/// Why a query failed.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    /// No session could be opened.
    #[error("no connection to Postgres at {place}: {reason}")]
    Connect {
        /// Host and port.
        place: String,
        /// The cause, as reported by the server or the system.
        reason: String,
        /// The SQLSTATE, if the server refused the connection.
        code: Option<String>,
    },
    /// The server refused the statement.
    #[error("Postgres refused: {reason}")]
    Refused {
        /// The server's message.
        reason: String,
        /// Its SQLSTATE.
        code: String,
    },
    /// The connection was lost.
    #[error("the connection to Postgres broke: {0}")]
    Broken(String),
    /// There was no answer in time. The statement may still run, and may have succeeded.
    #[error("Postgres did not answer within {0:?}")]
    TimedOut(Duration),
    /// The answer had an unexpected form.
    #[error("Postgres answered without a usable {0}")]
    Answer(&'static str),
}

impl QueryError {
    /// Returns the SQLSTATE, if the server refused.
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Refused { code, .. } => Some(code),
            Self::Connect { code, .. } => code.as_deref(),
            _ => None,
        }
    }

    /// Returns why a running server refuses the connection: the login failed, or there are too many
    /// connections. Returns `None` for other errors, for example during a start or a shutdown.
    pub fn refused_login(&self) -> Option<String> {
        let (reason, code) = match self {
            Self::Connect { reason, code, .. } => (reason, code.as_deref()),
            Self::Refused { reason, code } => (reason, Some(code.as_str())),
            _ => return None,
        };
        let refused = match code {
            // Class 28: invalid authorization. 53200: a client has filled the lock table, as it would on the
            // next primary. 53300: too many connections. 3D000: the database does not exist.
            Some(code) => code.starts_with("28") || ["53200", "53300", "3D000"].contains(&code),
            None => reason == "password missing",
        };
        refused.then(|| reason.clone())
    }

    /// Returns what to correct if a login was refused for another reason than its password.
    pub fn login_advice(&self) -> Option<&'static str> {
        let reason = self.server_error()?;
        match self.code()? {
            "53200" => Some("end the session that holds many locks, or raise max_locks_per_transaction"),
            "3D000" => Some("create this database, or name another one in postgresql.database"),
            "53300" => Some("end some sessions, or raise max_connections"),
            "28000" if reason.contains("pg_hba.conf") => {
                Some("add a line for this role and address to pg_hba.conf, and reload Postgres")
            }
            "28000" => Some("let this role log in, or name another one in postgresql.authentication"),
            _ => None,
        }
    }

    /// Returns true if the session or the server was ended during the query (SQLSTATE 57P…).
    pub fn is_end(&self) -> bool {
        match self {
            Self::Broken(_) => true,
            Self::Refused { code, .. } => code.starts_with("57P"),
            _ => false,
        }
    }

    /// Returns the error of a server that cannot open a session. `None` if it only starts or stops
    /// (class 57).
    pub fn server_error(&self) -> Option<&str> {
        match self {
            Self::Connect { reason, code: Some(code), .. } | Self::Refused { reason, code } => {
                (!code.starts_with("57")).then_some(reason.as_str())
            }
            Self::Connect { reason, code: None, .. } if reason.starts_with(TLS_FAILED) => Some(reason),
            _ => None,
        }
    }

    pub(super) fn from(error: &tokio_postgres::Error) -> Self {
        match error.as_db_error() {
            Some(refusal) => {
                Self::Refused { reason: refusal.message().to_owned(), code: refusal.code().code().to_owned() }
            }
            None => Self::Broken(cause(error)),
        }
    }
}

/// Returns the innermost cause of an error. The outer ones only say "connection error".
pub(super) fn cause(error: &dyn std::error::Error) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}

/// The order in which connections with and without TLS are tried, as in libpq.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsAttempts {
    /// Only without TLS.
    Plain,
    /// First without TLS, then with TLS if the server refuses.
    PlainFirst,
    /// First with TLS, then without TLS if the server refuses.
    TlsFirst,
    /// Only with TLS.
    Tls,
}

/// Returns the order for this host and `sslmode`. The default is `prefer`. On the local host, the
/// default is to try without TLS first, because that is faster and the network is not used.
pub fn attempts(host: &str, options: &BTreeMap<String, String>) -> TlsAttempts {
    if host.starts_with('/') {
        return TlsAttempts::Plain;
    }
    let is_local = host == "localhost" || host == "::1" || host.starts_with("127.");
    match options.get("sslmode").map(String::as_str) {
        Some("disable") => TlsAttempts::Plain,
        Some("allow") => TlsAttempts::PlainFirst,
        Some("require" | "verify-ca" | "verify-full") => TlsAttempts::Tls,
        None if is_local => TlsAttempts::PlainFirst,
        _ => TlsAttempts::TlsFirst,
    }
}

/// Returns the TLS mode of one attempt.
pub fn mode(encrypted: bool, attempts: TlsAttempts) -> SslMode {
    match (encrypted, attempts) {
        (false, _) => SslMode::Disable,
        (true, TlsAttempts::Tls) => SslMode::Require,
        (true, _) => SslMode::Prefer,
    }
}

/// Creates the TLS connector from the keywords of libpq. With `require`, the server's certificate
/// is checked if there is a root certificate, as in libpq.
pub fn connector(options: &BTreeMap<String, String>) -> Result<MakeRustlsConnect, TlsError> {
    let file = |word: &str| options.get(word).filter(|path| !path.is_empty()).map(PathBuf::from);
    // "system" means the certificate authorities of the host, which are the default of the builder.
    let cacert = file("sslrootcert").filter(|path| path.as_os_str() != "system");
    let verify = match options.get("sslmode").map(String::as_str) {
        Some("verify-full") => VerifyServer::Name,
        Some("verify-ca") => VerifyServer::Chain,
        Some("require") if cacert.is_some() => VerifyServer::Chain,
        _ => VerifyServer::Nothing,
    };
    let certfile = file("sslcert").map(|certificate| (certificate, file("sslkey")));
    let password = options.get("sslpassword").cloned().map(Secret::new);
    matriarch_api::tls::client(&ClientFiles { cacert, certfile, password, verify })
        .map(MakeRustlsConnect::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sslmode_means_what_it_means_to_libpq() {
        let of = |host: &str, mode: Option<&str>| {
            attempts(host, &mode.map(|mode| ("sslmode".to_owned(), mode.to_owned())).into_iter().collect())
        };
        assert_eq!(of("/run/pg", Some("require")), TlsAttempts::Plain);
        assert_eq!(of("db1", None), TlsAttempts::TlsFirst);
        assert_eq!(of("127.0.0.1", None), TlsAttempts::PlainFirst);
        assert_eq!(of("127.0.0.1", Some("prefer")), TlsAttempts::TlsFirst);
        assert_eq!(of("db1", Some("verify-full")), TlsAttempts::Tls);
        assert_eq!(of("db1", Some("disable")), TlsAttempts::Plain);
        assert_eq!(mode(true, TlsAttempts::Tls), SslMode::Require);
        assert_eq!(mode(false, TlsAttempts::PlainFirst), SslMode::Disable);
    }
}
