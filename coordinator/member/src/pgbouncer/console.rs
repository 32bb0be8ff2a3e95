//! A connection to the admin console of a PgBouncer.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use matriarch_config::{Address, NewAddress, PgBouncerConfig, Secret};
use matriarch_postgres::query::{QueryError, open_console};
use matriarch_postgres::{ConnectTarget, PostgresLogin, ServerProof};
use tokio::task::JoinSet;
use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};

/// Time limit for a connection, and for each command that does not wait for clients.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a `PAUSE` waits for its answer, if sessions or the clients of standbys may delay that without end.
pub const REST_TIMEOUT: Duration = Duration::from_millis(20);
/// How many databases of a member's pool are paused by name although they have no connection to a server yet.
const MAX_UNUSED: usize = 8;
/// The kernel chooses the process for each connection. With this many, a second process is missed once in 4,096 times.
const SHARED_PORT_TRIES: usize = 12;

/// Why a command on the console failed.
#[derive(Debug, thiserror::Error)]
pub enum ConsoleError {
    /// There is no connection, or no login.
    #[error("no connection to its console: {0}")]
    Connect(String),
    /// Several processes listen on the port.
    #[error(
        "several processes share its port (so_reuseport): give each an address of its own too, and list these as consoles"
    )]
    SharedPort,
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

/// A row of an answer.
pub struct ConsoleRow(SimpleQueryRow);

impl ConsoleRow {
    /// Returns a value. `None` also if this version lacks the column, or the value is not UTF-8: clients choose the
    /// names of databases and users.
    pub fn get(&self, column: &str) -> Option<&str> {
        self.0.try_get(column).ok()?
    }
}

/// An open connection.
pub struct Console {
    client: Client,
    connection: JoinSet<()>,
    /// PgBouncer has refused `SHOW STATE`. It logs each refusal.
    lacks_state: AtomicBool,
}

impl Console {
    /// Connects to one console. Several processes on its port are refused: a command would reach only one of them, and
    /// a paused one might never be resumed.
    pub async fn open(config: &PgBouncerConfig, address: &Address) -> Result<Self, ConsoleError> {
        let console = Self::connect(config, address).await?;
        if console.setting("so_reuseport").await? == "1" {
            let own = console.console_clients().await?;
            for _ in 0..SHARED_PORT_TRIES {
                if Self::connect(config, address).await?.console_clients().await?.is_disjoint(&own) {
                    return Err(ConsoleError::SharedPort);
                }
            }
        }
        Ok(console)
    }

    /// Returns address and port of each connection to the console of this process.
    async fn console_clients(&self) -> Result<BTreeSet<String>, ConsoleError> {
        let rows = self.run("SHOW CLIENTS").await?;
        let consoles = rows.iter().filter(|row| row.get("database") == Some("pgbouncer"));
        Ok(consoles.filter_map(|row| Some(format!("{} {}", row.get("addr")?, row.get("port")?))).collect())
    }

    async fn connect(config: &PgBouncerConfig, address: &Address) -> Result<Self, ConsoleError> {
        let login = |password: &Option<Secret>| PostgresLogin {
            user: config.username.clone(),
            password: password.clone(),
            options: config.tls.clone(),
            is_ordinary: true,
            ..PostgresLogin::default()
        };
        match Self::log_in(address, login(&config.password)).await {
            Err(ConsoleError::Connect(why))
                if config.other_password.is_some() && why.contains("authentication") =>
            {
                Self::log_in(address, login(&config.other_password)).await
            }
            first => first,
        }
    }

    /// Connects with this login. The host of `address` may be the directory of a Unix socket.
    pub async fn log_in(address: &Address, login: PostgresLogin) -> Result<Self, ConsoleError> {
        let target =
            ConnectTarget::new((&address.host, address.port), "pgbouncer", login, ServerProof::AsConfigured);
        let mut connection = JoinSet::new();
        match open_console(&target, ANSWER_TIMEOUT, &mut connection).await {
            Ok(client) => Ok(Self { client, connection, lacks_state: AtomicBool::new(false) }),
            Err(QueryError::Connect { reason, .. }) => Err(ConsoleError::Connect(reason)),
            Err(error) => Err(ConsoleError::Connect(error.to_string())),
        }
    }

    /// Runs a command and returns its rows. After `limit` it goes on in PgBouncer, and this
    /// connection cannot be used any more.
    pub async fn run_within(&self, command: &str, limit: Duration) -> Result<Vec<ConsoleRow>, ConsoleError> {
        let Ok(answered) = tokio::time::timeout(limit, self.client.simple_query(command)).await else {
            return Err(ConsoleError::TimedOut(command.to_owned()));
        };
        let messages = answered.map_err(|error| match error.as_db_error() {
            Some(refusal) => ConsoleError::Refused(command.to_owned(), refusal.message().to_owned()),
            None => ConsoleError::Broken(command.to_owned(), error),
        })?;
        let rows = messages.into_iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(ConsoleRow(row)),
            _ => None,
        });
        Ok(rows.collect())
    }

    /// Runs a command that does not wait for clients, and returns its rows.
    pub async fn run(&self, command: &str) -> Result<Vec<ConsoleRow>, ConsoleError> {
        self.run_within(command, ANSWER_TIMEOUT).await
    }

    /// Runs these commands. Returns the refusals, except those that say that nothing had to change.
    pub async fn run_each(&self, commands: Vec<String>) -> Result<Vec<String>, ConsoleError> {
        let mut refused = Vec::new();
        for command in commands {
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

    /// Sets the file that the next `RELOAD` reads.
    pub async fn set_conffile(&self, file: &str) -> Result<(), ConsoleError> {
        self.run(&format!("SET conffile = '{}'", file.replace('\'', "''"))).await.map(drop)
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
        let value = |row: &ConsoleRow, column: &str| row.get(column)?.parse::<u64>().ok();
        Ok(ours.flat_map(|row| columns.iter().filter_map(move |column| value(row, column))).sum())
    }

    /// Returns how many clients wait for a server, or have a transaction. A session keeps its server while it is idle.
    pub async fn busy_clients(&self, config: &PgBouncerConfig) -> Result<u64, ConsoleError> {
        let rows = self.run("SHOW POOLS").await?;
        let ours = rows.iter().filter(|row| row.get("database").is_some_and(|name| is_ours(name, config)));
        let busy = |row: &ConsoleRow| {
            let count = |column| row.get(column).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
            count("cl_waiting") + if row.get("pool_mode") == Some("session") { 0 } else { count("sv_active") }
        };
        Ok(ours.map(busy).sum())
    }

    /// Disconnects the clients of these rows of `SHOW SERVERS`. PgBouncer before 1.24 can only disconnect all clients
    /// of a database, which is paused afterwards.
    pub async fn disconnect(&self, servers: &[ConsoleRow]) -> Result<(), ConsoleError> {
        let linked: Vec<_> =
            servers.iter().filter(|row| row.get("link").is_some_and(|it| !it.is_empty())).collect();
        let Some(first) = linked.first() else { return Ok(()) };
        let commands = if first.get("id").is_some() {
            let links: BTreeSet<_> = linked.iter().filter_map(|row| row.get("link")).collect();
            let clients = self.run("SHOW CLIENTS").await?;
            let theirs = clients.iter().filter(|row| row.get("ptr").is_some_and(|it| links.contains(it)));
            theirs.filter_map(|row| Some(format!("KILL_CLIENT {}", row.get("id")?))).collect()
        } else {
            let names: BTreeSet<_> = linked.iter().filter_map(|row| row.get("database")).collect();
            // It refuses KILL while all databases are paused together.
            ["RESUME".to_owned()]
                .into_iter()
                .chain(names.iter().map(|name| with_name("KILL", name)))
                .collect()
        };
        // A client may have left meanwhile.
        self.run_each(commands).await.map(drop)
    }

    /// Ends the pause of the databases of these rows of `SHOW SERVERS`.
    pub async fn resume_those_of(&self, servers: &[ConsoleRow]) -> Result<(), ConsoleError> {
        let names: BTreeSet<_> = servers.iter().filter_map(|row| row.get("database")).collect();
        self.run_each(names.iter().map(|name| with_name("RESUME", name)).collect()).await.map(drop)
    }

    /// True if a client is connected to a database.
    pub async fn has_clients(&self) -> Result<bool, ConsoleError> {
        Ok(self.run("SHOW CLIENTS").await?.iter().any(|row| row.get("database") != Some("pgbouncer")))
    }

    /// Returns the commands that pause the databases of this cluster, except those in `except`. A PgBouncer
    /// before 1.19 does not show a pause of all databases, so no other member could end it. There, each
    /// database is paused by its name.
    pub async fn pause_commands(
        &self,
        config: &PgBouncerConfig,
        except: &[String],
    ) -> Result<Vec<String>, ConsoleError> {
        let mut names: Vec<String> = config.databases.keys().cloned().collect();
        if config.address == NewAddress::Managed {
            // The pool has a database for each name that any client has tried, and `pause_the_rest` follows.
            let is_used = |row: &ConsoleRow| row.get("current_connections") != Some("0");
            names = self.databases(config, is_used).await?;
            let unused =
                self.databases(config, |_| true).await?.into_iter().filter(|name| !names.contains(name));
            names.extend(unused.take(MAX_UNUSED).collect::<Vec<_>>());
        } else if names.is_empty() {
            if except.is_empty() && self.is_all_paused().await?.is_some() {
                return Ok(vec!["PAUSE".to_owned()]);
            }
            names = self.databases(config, |_| true).await?;
        }
        Ok(names.iter().filter(|name| !except.contains(name)).map(|name| with_name("PAUSE", name)).collect())
    }

    /// Pauses all of a member's pool, after its databases were paused by name. A new client would otherwise make
    /// PgBouncer log in during the pause, and other clients would fail after it
    /// (chaos/findings/pgbouncer-login-in-a-pause.sh). It does not wait for the transactions on replicas, so the
    /// connection is closed.
    pub async fn pause_the_rest(self) {
        // The pause by name has reported a PgBouncer that fails.
        let _ = self.run_within("PAUSE", REST_TIMEOUT).await;
    }

    /// Ends each pause of this cluster's databases, that of all databases last. Returns what PgBouncer refused.
    pub async fn resume(&self, config: &PgBouncerConfig) -> Result<Vec<String>, ConsoleError> {
        let mut commands = Vec::new();
        if config.databases.is_empty() {
            commands.extend(
                self.databases(config, is_paused).await?.iter().map(|name| with_name("RESUME", name)),
            );
        }
        commands.extend(for_each_database("RESUME", config));
        self.run_each(commands).await
    }

    /// True if a database of this cluster is paused, or all databases are.
    pub async fn is_paused(&self, config: &PgBouncerConfig) -> Result<bool, ConsoleError> {
        Ok(!self.databases(config, is_paused).await?.is_empty()
            || config.databases.is_empty() && self.is_all_paused().await? == Some(true))
    }

    /// Returns the names of this cluster's databases whose row in `SHOW DATABASES` passes the test.
    async fn databases(
        &self,
        config: &PgBouncerConfig,
        test: fn(&ConsoleRow) -> bool,
    ) -> Result<Vec<String>, ConsoleError> {
        let rows = self.run("SHOW DATABASES").await?;
        let names = rows.iter().filter(|row| test(row)).filter_map(|row| row.get("name"));
        Ok(names.filter(|name| is_ours(name, config)).map(str::to_owned).collect())
    }

    /// Returns name, host and port of this cluster's databases.
    pub async fn targets(
        &self,
        config: &PgBouncerConfig,
    ) -> Result<Vec<(String, (String, u16))>, ConsoleError> {
        let target = |row: &ConsoleRow| {
            Some((row.get("name")?.to_owned(), (row.get("host")?.to_owned(), row.get("port")?.parse().ok()?)))
        };
        let rows = self.run("SHOW DATABASES").await?;
        Ok(rows.iter().filter_map(target).filter(|(name, _)| is_ours(name, config)).collect())
    }

    /// True if all databases were paused together. `None` if this version does not tell that.
    async fn is_all_paused(&self) -> Result<Option<bool>, ConsoleError> {
        let is_paused_row =
            |row: &ConsoleRow| row.get("key") == Some("paused") && row.get("value") == Some("yes");
        if self.lacks_state.load(Ordering::Relaxed) {
            return Ok(None);
        }
        match self.run("SHOW STATE").await {
            Ok(rows) => Ok(Some(rows.iter().any(is_paused_row))),
            Err(ConsoleError::Refused(..)) => {
                self.lacks_state.store(true, Ordering::Relaxed);
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the databases of this cluster with `pool_mode = session`.
    pub async fn pooled_by_session(&self, config: &PgBouncerConfig) -> Result<Vec<String>, ConsoleError> {
        let default_mode = self.setting("pool_mode").await?;
        let rows = self.run("SHOW DATABASES").await?;
        let mode = |name: &str| {
            let row = rows.iter().find(|row| row.get("name") == Some(name));
            row.and_then(|row| row.get("pool_mode")).filter(|mode| !mode.is_empty()).unwrap_or(&default_mode)
        };
        let names = rows.iter().filter_map(|row| row.get("name")).filter(|name| is_ours(name, config));
        Ok(names.filter(|name| mode(name) == "session").map(str::to_owned).collect())
    }

    /// Returns the databases of this cluster to which PgBouncer connects during their pause, because of
    /// `min_pool_size`. It counts that as a failed login, and disconnects clients after the pause
    /// (chaos/findings/pgbouncer-login-in-a-pause.sh).
    pub async fn connecting_in_pause(&self, config: &PgBouncerConfig) -> Result<Vec<String>, ConsoleError> {
        if config.databases.is_empty() && self.is_all_paused().await?.is_some() {
            return Ok(Vec::new());
        }
        self.databases(config, |row| row.get("min_pool_size").is_some_and(|size| size != "0")).await
    }

    /// Returns when PgBouncer has closed the connection, for example because it ended.
    pub async fn closed(&mut self) {
        let _ = self.connection.join_next().await;
    }
}

/// True if this row of `SHOW DATABASES` is paused by its name.
fn is_paused(row: &ConsoleRow) -> bool {
    row.get("paused") == Some("1")
}

/// True if this database leads to the primary of this cluster. The database `pgbouncer` is the console itself.
pub fn is_ours(database: &str, config: &PgBouncerConfig) -> bool {
    match config.databases.is_empty() {
        true if config.address == NewAddress::Managed
            && database.ends_with(matriarch_config::REPLICA_SUFFIX) =>
        {
            false
        }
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
fn with_name(command: &str, database: &str) -> String {
    format!("{command} {}", matriarch_config::quoting::identifier(database))
}
