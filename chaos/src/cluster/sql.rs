//! A connection to one Postgres server, with timeouts. The caller chooses the server and handles
//! errors.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use matriarch_api::tls::{self, ClientFiles, VerifyServer};
use tokio::task::JoinSet;
use tokio_postgres::error::SqlState;
use tokio_postgres::{AsyncMessage, Client, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::cluster::passwords;

/// An open session. Dropping it closes the connection.
#[derive(Debug)]
pub struct SqlSession {
    /// The client.
    pub client: Client,
    warned: Arc<AtomicBool>,
    _driver: JoinSet<()>,
}

impl SqlSession {
    /// Connects as the superuser to the database `postgres`.
    ///
    /// # Errors
    /// If the server refuses or does not answer within `limit`.
    pub async fn open(server: SocketAddr, limit: Duration) -> anyhow::Result<Self> {
        Self::open_as("postgres", server, limit).await
    }

    /// Connects as `user`, who has the present or the initial password of the superuser.
    ///
    /// # Errors
    /// If the server refuses or does not answer within `limit`.
    pub async fn open_as(user: &str, server: SocketAddr, limit: Duration) -> anyhow::Result<Self> {
        Self::open_in("postgres", user, server, limit).await
    }

    /// The same in another database.
    ///
    /// # Errors
    /// If the server refuses or does not answer within `limit`.
    pub async fn open_in(
        database: &str,
        user: &str,
        server: SocketAddr,
        limit: Duration,
    ) -> anyhow::Result<Self> {
        let mut config = tokio_postgres::Config::new();
        config.host(server.ip().to_string()).port(server.port()).user(user).dbname(database);
        config.application_name("matriarch-chaos").tcp_user_timeout(limit);
        // As libpq does by default, use TLS if the server has it. The generated rules require it for the superuser.
        let tls = MakeRustlsConnect::new(tls::client(&ClientFiles {
            verify: VerifyServer::Nothing,
            ..ClientFiles::default()
        })?);
        let mut passwords = passwords::of_superuser(server.ip()).into_iter();
        let log_in = async {
            loop {
                match Self::connect(config.password(passwords.next().unwrap_or_default()), tls.clone()).await
                {
                    Err(error)
                        if error.code() == Some(&SqlState::INVALID_PASSWORD) && passwords.len() > 0 => {}
                    ended => return ended,
                }
            }
        };
        let connected = tokio::time::timeout(limit, log_in).await;
        let connected = connected.with_context(|| format!("{server} did not answer within {limit:?}"))?;
        connected.with_context(|| format!("connect to {server}"))
    }

    /// Connects with these settings, without a timeout.
    ///
    /// # Errors
    /// If the server refuses.
    pub async fn connect(
        config: &tokio_postgres::Config,
        tls: MakeRustlsConnect,
    ) -> Result<Self, tokio_postgres::Error> {
        let (client, mut connection) = config.connect(tls).await?;
        let warned = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&warned);
        let mut driver = JoinSet::new();
        driver.spawn(async move {
            while let Some(Ok(message)) = std::future::poll_fn(|cx| connection.poll_message(cx)).await {
                if let AsyncMessage::Notice(notice) = message
                    && notice.code().code().starts_with("01")
                {
                    flag.store(true, Ordering::SeqCst);
                }
            }
        });
        Ok(Self { client, warned, _driver: driver })
    }

    /// True if the server has sent a warning since the last call. If a wait for synchronous
    /// replication is cancelled, Postgres reports only a warning.
    #[must_use]
    pub fn take_warning(&self) -> bool {
        self.warned.swap(false, Ordering::SeqCst)
    }

    /// Runs statements and returns every row as text. NULL becomes an empty string.
    ///
    /// # Errors
    /// If a statement fails or takes longer than `limit`.
    pub async fn rows(&self, sql: &str, limit: Duration) -> anyhow::Result<Vec<Vec<String>>> {
        let answered = tokio::time::timeout(limit, self.client.simple_query(sql)).await;
        let answered = answered.with_context(|| format!("{sql:?} took longer than {limit:?}"))?;
        let messages = answered.with_context(|| format!("run {sql:?}"))?;
        let rows = messages.iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => {
                let cells = (0..row.len()).map(|n| row.get(n).unwrap_or_default().to_owned());
                Some(cells.collect())
            }
            _ => None,
        });
        Ok(rows.collect())
    }
}
