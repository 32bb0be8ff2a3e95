//! Opens the connection of a session: the socket, TLS as `sslmode` asks for it, and the login.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use matriarch_api::tls::{ClientFiles, TlsError, VerifyServer, refused_certificate};
use matriarch_config::Secret;
use matriarch_os::listener;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::task::JoinSet;
use tokio_postgres::config::{ChannelBinding, SslMode};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::{MakeTlsConnect, TlsStream};
use tokio_postgres::{Client, Config, Connection, NoTls};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::ConnectTarget;
use crate::password_guard::{PasswordGuard, require_auth};
use crate::query::{QueryError, SessionTimeouts, TLS_FAILED, cause, options};

fn config(target: &ConnectTarget, timeouts: SessionTimeouts, superuser: bool) -> Config {
    let mut config = Config::new();
    config.channel_binding(match target.login.options.get("channel_binding").map(String::as_str) {
        Some("require") => ChannelBinding::Require,
        Some("disable") => ChannelBinding::Disable,
        _ => ChannelBinding::Prefer,
    });

    let options = options(timeouts.statement_timeout.as_millis(), superuser);
    config.options(format!("{options} -c search_path=pg_catalog"));
    config
}

/// The error of a login at an address that the local server has not bound.
pub(crate) const FOREIGN_LISTENER: &str =
    "the program that listens there is not this Postgres: stop it, and restart Postgres";

/// Pause between two probes of a silent connection. A host that has rebooted then ends the wait for a long query.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);

/// Connects to the admin console of a PgBouncer. It accepts only simple queries, and no options at
/// the login.
pub async fn open_console(
    target: &ConnectTarget,
    deadline: Duration,
    driver: &mut JoinSet<()>,
) -> Result<Client, QueryError> {
    let mut config = Config::new();
    config.tcp_user_timeout(deadline);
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
/// log each refusal as `FATAL`. If the role may not use them, connects without them. During a change of the
/// passwords, tries both, and then the one that the password file has now.
pub(crate) async fn connect_to(
    target: &ConnectTarget,
    timeouts: SessionTimeouts,
    driver: &mut JoinSet<()>,
) -> Result<Client, ConnectError> {
    let first_password = target.login.password.clone();
    let (mut target, mut superuser) = (target.clone(), !target.login.is_ordinary);
    loop {
        let connected = connect_with(&target, config(&target, timeouts, superuser), driver).await;
        let Err(ConnectError::Postgres(error)) = &connected else { return connected };
        match error.code() {
            Some(&SqlState::INSUFFICIENT_PRIVILEGE) if superuser => superuser = false,
            Some(&SqlState::INVALID_PASSWORD) if target.login.other_password.is_some() => {
                target.login.password = target.login.other_password.take();
            }
            Some(&SqlState::INVALID_PASSWORD) if target.login.password_file.is_some() => {
                let login = target.login.clone();
                let current = crate::run_blocking(move || Ok(login.current_password())).await.ok().flatten();
                if current.is_none() || current == first_password {
                    return connected;
                }
                (target.login.password, target.login.password_file) = (current, None);
            }
            _ => return connected,
        }
    }
}

/// Connects with or without TLS, in the order that `sslmode` defines.
async fn connect_with(
    target: &ConnectTarget,
    mut config: Config,
    driver: &mut JoinSet<()>,
) -> Result<Client, ConnectError> {
    let (options, password) = (&target.login.options, target.login.password.as_ref());
    config.dbname(&target.database).application_name("matriarch");
    if !target.login.user.is_empty() {
        config.user(&target.login.user);
    }
    if let Some(password) = password {
        config.password(password.reveal());
    }
    let attempts = attempts(&target.host, options);
    let order: &[bool] = match attempts {
        TlsAttempts::Plain => &[false],
        TlsAttempts::PlainFirst => &[false, true],
        TlsAttempts::TlsFirst => &[true, false],
        TlsAttempts::Tls => &[true],
    };
    let mut refused = None;
    for encrypted in order.iter().copied() {
        let guard = PasswordGuard::new(require_auth(target), password);
        config.ssl_mode(mode(encrypted, attempts));
        let outcome = if encrypted {
            let tls = MakeTlsConnect::<PasswordGuard<TcpStream>>::make_tls_connect(
                &mut connector(options)?,
                &target.host,
            );
            let (tls, socket) = (
                guard.around(tls.map_err(io::Error::other)?),
                guard.around(open_tcp(target, &config).await?),
            );
            config.connect_raw(socket, tls).await.map(|connected| spawn_driver(driver, connected))
        } else if target.host.starts_with('/') {
            let socket = UnixStream::connect(format!("{}/.s.PGSQL.{}", target.host, target.port)).await?;
            config
                .connect_raw(guard.around(socket), NoTls)
                .await
                .map(|connected| spawn_driver(driver, connected))
        } else {
            let socket = guard.around(open_tcp(target, &config).await?);
            config.connect_raw(socket, NoTls).await.map(|connected| spawn_driver(driver, connected))
        };
        match outcome {
            Ok(client) => {
                guard.check_login()?;
                return Ok(client);
            }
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

async fn open_tcp(target: &ConnectTarget, config: &Config) -> io::Result<TcpStream> {
    let socket = TcpStream::connect((target.host.as_str(), target.port)).await?;
    if let Some(owner) = target.server_owner {
        check_listener(&socket, owner).await?;
    }
    socket.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_INTERVAL)?;
    if let Some(timeout) = config.get_tcp_user_timeout() {
        sockopt::set_tcp_user_timeout(&socket, u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX))?;
    }
    Ok(socket)
}

/// Fails if the socket leads to this host, and that user does not listen there. Another user could pass the login on to
/// the real server, and keep the session.
async fn check_listener(socket: &TcpStream, owner: u32) -> io::Result<()> {
    let server = socket.peer_addr()?;
    if !server.ip().is_loopback() && server.ip() != socket.local_addr()?.ip() {
        return Ok(());
    }
    if crate::run_blocking(move || listener::owner(server)).await? != Some(owner) {
        return Err(io::Error::other(FOREIGN_LISTENER));
    }
    Ok(())
}

/// Runs the connection until the session is dropped. `is_closed` shows its end, and the next query
/// returns the error.
fn spawn_driver<S, T>(driver: &mut JoinSet<()>, (client, connection): (Client, Connection<S, T>)) -> Client
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    T: TlsStream + Unpin + Send + 'static,
{
    driver.spawn(async move {
        _ = connection.await;
    });
    client
}

/// Why a connection failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error(transparent)]
    Postgres(#[from] tokio_postgres::Error),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Socket(#[from] io::Error),
    #[error("no way to connect was tried")]
    Nothing,
}

impl ConnectError {
    pub(crate) fn at(self, place: String) -> QueryError {
        let (reason, code) = match self {
            Self::Postgres(error) => {
                let refusal = error.as_db_error().map(|refusal| refusal.message().to_owned());
                let text = || match error.to_string().starts_with(TLS_FAILED) {
                    true => format!(
                        "{TLS_FAILED}: {}",
                        refused_certificate(&error).unwrap_or_else(|| cause(&error))
                    ),
                    false => cause(&error),
                };
                (refusal.unwrap_or_else(text), error.code().map(|code| code.code().to_owned()))
            }
            other => (other.to_string(), None),
        };
        QueryError::Connect { place, reason, code }
    }
}

/// The order in which connections with and without TLS are tried, as in libpq.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TlsAttempts {
    /// Only without TLS.
    Plain,
    /// First without TLS, then with TLS if the server refuses.
    PlainFirst,
    /// First with TLS, then without TLS if the server refuses.
    TlsFirst,
    /// Only with TLS.
    Tls,
}

impl ConnectTarget {
    /// Whether it connects with TLS. `None` if it tries both.
    pub fn has_tls(&self) -> Option<bool> {
        match attempts(self.host(), &self.login().options) {
            TlsAttempts::Plain => Some(false),
            TlsAttempts::Tls => Some(true),
            TlsAttempts::PlainFirst | TlsAttempts::TlsFirst => None,
        }
    }
}

/// Returns the order for this host and `sslmode`. The default is `prefer`. On the local host, the
/// default is to try without TLS first, because that is faster and the network is not used.
fn attempts(host: &str, options: &BTreeMap<String, String>) -> TlsAttempts {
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
fn mode(encrypted: bool, attempts: TlsAttempts) -> SslMode {
    match (encrypted, attempts) {
        (false, _) => SslMode::Disable,
        (true, TlsAttempts::Tls) => SslMode::Require,
        (true, _) => SslMode::Prefer,
    }
}

/// Creates the TLS connector from the keywords of libpq. With `require`, the server's certificate
/// is checked if there is a root certificate, as in libpq.
fn connector(options: &BTreeMap<String, String>) -> Result<MakeRustlsConnect, TlsError> {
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
