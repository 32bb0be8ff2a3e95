//! Connects with the URI that `matriarchctl database add` prints, as libpq does. tokio-postgres has other names
//! for some settings, and its `connect_timeout` does not cover the login.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use matriarch_api::tls::{self, ClientFiles, VerifyServer};
use matriarch_config::client_timeout::{ClientTimeout, Route};
use tokio_postgres::Config;
use tokio_postgres::config::{SslMode, TargetSessionAttrs};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::cluster::spec::SUPERUSER_PASSWORD;
use crate::cluster::sql::SqlSession;

/// A printed URI.
#[derive(Debug, Clone)]
pub struct PrintedUri {
    /// The settings for each host, in the order of the URI.
    hosts: Vec<Config>,
    files: ClientFiles,
}

/// A session, and what a cancel request for it needs.
pub struct UriSession {
    /// The session.
    pub sql: SqlSession,
    tls: MakeRustlsConnect,
}

impl PrintedUri {
    /// Reads a URI. `later` is a host that may become a member, and that an operator would then add to it.
    ///
    /// # Errors
    /// If it has an unknown setting, or does not verify the server.
    pub fn parse(uri: &str, later: Option<IpAddr>) -> anyhow::Result<Self> {
        let parts = uri.split_once('@').and_then(|(login, rest)| {
            let (hosts, rest) = rest.split_once('/')?;
            Some((login, hosts, rest.split_once('?')?))
        });
        let (login, hosts, (database, query)) = parts.context("this is no URI with a login and settings")?;
        let mut files = ClientFiles { verify: VerifyServer::Nothing, ..ClientFiles::default() };
        let mut settings = vec!["sslmode=require".to_owned()];
        for setting in query.split('&') {
            match setting.split_once('=') {
                Some(("sslmode", "verify-ca")) => files.verify = VerifyServer::Chain,
                Some(("sslmode", "verify-full")) => files.verify = VerifyServer::Name,
                Some(("sslrootcert", file)) => files.cacert = Some(PathBuf::from(file)),
                Some(("target_session_attrs", "primary")) => {
                    settings.push("target_session_attrs=read-write".to_owned());
                }
                Some(("keepalives_count", count)) => settings.push(format!("keepalives_retries={count}")),
                _ => settings.push(setting.to_owned()),
            }
        }
        ensure!(files.verify != VerifyServer::Nothing, "the URI does not verify the server");
        let settings = settings.join("&");
        let hosts = hosts.split(',').map(str::to_owned).chain(later.map(|host| host.to_string()));
        let hosts = hosts.map(|host| format!("{login}@{host}/{database}?{settings}").parse());
        Ok(Self { hosts: hosts.collect::<Result<_, _>>()?, files })
    }

    /// Returns the same kind of URI for servers without TLS, with the login of the superuser.
    ///
    /// # Errors
    /// If tokio-postgres does not know a setting.
    pub fn without_tls(servers: &[SocketAddr]) -> anyhow::Result<Self> {
        let hosts: Vec<String> = servers.iter().map(SocketAddr::to_string).collect();
        let options = ClientTimeout::default_for(Route::Direct).libpq_options(Route::Direct);
        let options: Vec<String> = options.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let (hosts, options) = (hosts.join(","), options.join("&"));
        let uri = format!(
            "postgresql://postgres:{SUPERUSER_PASSWORD}@{hosts}/postgres?{options}&sslmode=verify-ca"
        );
        let mut uri = Self::parse(&uri, None)?;
        uri.files.verify = VerifyServer::Nothing;
        for host in &mut uri.hosts {
            host.ssl_mode(SslMode::Disable);
        }
        Ok(uri)
    }

    /// Returns the URI that `--timeout` prints for this number of seconds.
    #[must_use]
    pub fn with_timeout(mut self, seconds: u32) -> Self {
        for host in &mut self.hosts {
            host.tcp_user_timeout(Duration::from_secs(seconds.into())).keepalives_retries(seconds);
        }
        self
    }

    /// The same URI for each host alone. These accept a standby too.
    pub fn each_host(&self) -> impl Iterator<Item = Self> {
        self.hosts.iter().cloned().map(|mut host| {
            host.target_session_attrs(TargetSessionAttrs::Any);
            Self { hosts: vec![host], files: self.files.clone() }
        })
    }

    /// Connects to the first host that fits. Reads the file with the authority each time.
    ///
    /// # Errors
    /// If no host fits. The message has the answer of each.
    pub async fn connect(&self) -> anyhow::Result<UriSession> {
        let tls = MakeRustlsConnect::new(tls::client(&self.files)?);
        let mut refusals = Vec::new();
        for host in &self.hosts {
            let limit = host.get_connect_timeout().copied().unwrap_or(Duration::MAX);
            match tokio::time::timeout(limit, SqlSession::connect(host, tls.clone())).await {
                Ok(Ok(sql)) => return Ok(UriSession { sql, tls }),
                Ok(Err(error)) => refusals.push(format!("{:#}", anyhow::Error::from(error))),
                Err(_) => refusals.push("no answer".to_owned()),
            }
        }
        bail!("no host of the URI fits: {}", refusals.join("; "))
    }
}

impl UriSession {
    /// Sends a cancel request on a new connection. The server does not answer it.
    pub async fn cancel(&self) {
        let _may_be_unreachable = self.sql.client.cancel_token().cancel_query(self.tls.clone()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const URI: &str = "postgresql://shop:secret@10.0.0.1:5432,10.0.0.2:5432/shop?target_session_attrs=primary\
                       &tcp_user_timeout=15000&keepalives_count=3&sslmode=verify-ca&sslrootcert=/etc/root.crt";

    #[test]
    fn the_settings_of_libpq_keep_their_meaning() {
        let uri = PrintedUri::parse(URI, Some([10, 0, 0, 3].into())).unwrap();
        assert_eq!(uri.hosts.len(), 3);
        for host in &uri.hosts {
            assert_eq!(host.get_target_session_attrs(), TargetSessionAttrs::ReadWrite);
            assert_eq!(host.get_tcp_user_timeout(), Some(&Duration::from_secs(15)));
            assert_eq!((host.get_keepalives_retries(), host.get_dbname()), (Some(3), Some("shop")));
        }
        assert_eq!((uri.files.verify, uri.files.cacert), (VerifyServer::Chain, Some("/etc/root.crt".into())));
    }

    #[test]
    fn a_uri_that_verifies_nothing_or_has_an_unknown_setting_is_refused() {
        assert!(PrintedUri::parse(&URI.replace("verify-ca", "require"), None).is_err());
        assert!(PrintedUri::parse(&format!("{URI}&colour=blue"), None).is_err());
    }
}
