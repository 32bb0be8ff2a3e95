//! A session with a Postgres server, local or remote. All waits have a time limit. After an error,
//! `is_usable` tells if the session can still be used. Errors and logs never contain passwords.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use matriarch_dcs::SystemId;
use tokio::task::JoinSet;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Client, Row, SimpleQueryMessage, Statement};

use crate::ConnectTarget;
use crate::connect::FOREIGN_LISTENER;
use crate::connect::connect_to;
pub use crate::connect::open_console;
use crate::password_guard::CLEAR_TEXT;
use crate::preload::{LibraryState, STATE_COLUMNS};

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
    driver: Mutex<JoinSet<()>>,
    deadline: Duration,
    broken: AtomicBool,
    version: u32,
    system_id: SystemId,
    /// Start time of the postmaster, in seconds since 1970.
    postmaster_start: f64,
    hba_file: Option<String>,
    library: LibraryState,
    status_statement: tokio::sync::OnceCell<Statement>,
}

/// The connection says goodbye once the client is gone. Otherwise the server would log a reset.
impl Drop for PostgresSession {
    fn drop(&mut self) {
        const GOODBYE_TIMEOUT: Duration = Duration::from_millis(100);
        if let (true, Ok(runtime)) = (self.is_usable(), tokio::runtime::Handle::try_current()) {
            let mut driver = std::mem::take(self.driver.get_mut().unwrap_or_else(PoisonError::into_inner));
            runtime
                .spawn(async move { drop(tokio::time::timeout(GOODBYE_TIMEOUT, driver.join_next()).await) });
        }
    }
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
                driver: Mutex::new(driver),
                deadline: timeouts.deadline,
                broken: AtomicBool::new(false),
                version,
                // Postgres returns the unsigned identifier as a signed number.
                system_id: SystemId(first.get::<_, i64>(1).cast_unsigned()),
                postmaster_start: first.get(2),
                hba_file: first.get(3),
                library: LibraryState::of(first.get(4), first.get(5)),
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

    /// Closes the connection for all that share the session.
    pub fn close(&self) {
        self.driver.lock().unwrap_or_else(PoisonError::into_inner).abort_all();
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

    /// Returns whether the server has our library.
    pub fn library(&self) -> &LibraryState {
        &self.library
    }

    /// Returns true if the server is in recovery, and therefore read-only.
    pub async fn is_in_recovery(&self) -> Result<bool, QueryError> {
        let rows = self.simple("SELECT pg_catalog.pg_is_in_recovery()").await?;
        rows.first()
            .and_then(|row| row.first().cloned().flatten())
            .map(|value| value == "t")
            .ok_or(QueryError::Answer("state"))
    }

    /// Returns the process of this session.
    pub async fn backend_pid(&self) -> Result<u32, QueryError> {
        let rows = self.simple("SELECT pg_catalog.pg_backend_pid()").await?;
        rows.into_iter().flatten().flatten().find_map(|pid| pid.parse().ok()).ok_or(QueryError::Answer("PID"))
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
            // A name in another encoding must not look like no name.
            (0..row.len())
                .map(|at| row.try_get(at).unwrap_or(Some("(not UTF-8)")).map(str::to_owned))
                .collect()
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
         (SELECT setting FROM pg_catalog.pg_settings WHERE name = 'hba_file'), {STATE_COLUMNS}, \
         (SELECT pg_catalog.count(pg_catalog.set_config(name, '0', false)) FROM pg_catalog.pg_settings \
          WHERE name IN ({LATER_TIMEOUTS}))"
    )
}

/// Parameters that each role may set, in all supported versions.
const NEEDED: [(&str, &str); 14] = [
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
    ("matriarch.read_lease", "off"),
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

/// The classes and SQLSTATEs of a server that cannot serve: a broken connection, a start or a stop, an I/O error,
/// damaged data, a full disk, and the two codes that Postgres uses for a read-only or missing file system.
const NOT_SERVING: [&str; 7] = ["08", "57", "58", "XX", "53100", "42501", "42809"];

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

    /// Returns why a running server refuses a login or a query, or why its answer cannot be read. Such a server is
    /// alive, and a client could cause the same on the next primary. Returns `None` if it starts or stops, or reports
    /// that its disk or its files have failed.
    pub fn refused_login(&self) -> Option<String> {
        let (reason, code) = match self {
            Self::Connect { reason, code, .. } => (reason, code.as_deref()),
            Self::Refused { reason, code } => (reason, Some(code.as_str())),
            Self::Answer(_) => return Some(self.to_string()),
            _ => return None,
        };
        let refused = match code {
            Some(code) => !NOT_SERVING.iter().any(|start| code.starts_with(start)),
            None => ["password missing", CLEAR_TEXT, FOREIGN_LISTENER].contains(&reason.as_str()),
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
            "28000" if reason.contains("pg_hba.conf") => Some(
                "add a line for this role and address to pg_hba.conf, and to postgresql.pg_hba if it is set; then reload",
            ),
            "28000" => Some("let this role log in, or name another one in postgresql.authentication"),
            _ => None,
        }
    }

    /// Returns true if the server has met a damaged page (`data_corrupted` or `index_corrupted`).
    pub fn is_damage(&self) -> bool {
        matches!(self.code(), Some("XX001" | "XX002"))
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
                // The detail of a unique violation names the key.
                let reason = match refusal.detail() {
                    Some(key) if refusal.code().code() == "23505" => {
                        format!("{}: {}", refusal.message(), matriarch_config::private_text::mark(key))
                    }
                    _ => refusal.message().to_owned(),
                };
                Self::Refused { reason, code: refusal.code().code().to_owned() }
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
