//! Connects to an etcd server with timeouts, certificates and user. The certificate files are read
//! for every new connection, so renewed certificates are used without a restart (F84).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Client, ConnectOptions, Error};
use matriarch_config::{EtcdConfig, Secret};
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use crate::store::StoreError;
use crate::store::etcd::channel;
use crate::store::etcd::error::is_auth_disabled;
use crate::tls::ServerVerifier;

/// Timeout for a connection to one server.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Files in which Linux distributions keep the trusted CA certificates.
const SYSTEM_AUTHORITIES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Credentials and certificates.
pub(crate) struct EtcdCredentials {
    user: Option<(String, Secret)>,
    cacert: Option<PathBuf>,
    identity: Option<(PathBuf, PathBuf)>,
}

impl EtcdCredentials {
    pub fn new(config: &EtcdConfig) -> Result<Self, StoreError> {
        let identity = match (&config.cert, &config.key) {
            (Some(cert), Some(key)) => Some((cert.clone(), key.clone())),
            // As in Patroni, the certificate file can also contain the key.
            (Some(cert), None) => Some((cert.clone(), cert.clone())),
            (None, Some(_)) => {
                return Err(StoreError::Settings(
                    "etcd has a key but no cert: name the client's certificate".into(),
                ));
            }
            (None, None) => None,
        };
        Ok(Self { user: config.user.clone(), cacert: config.cacert.clone(), identity })
    }

    /// Creates a client for one server. It sends a request only if a user is configured.
    pub async fn connect(&self, url: &str) -> Result<Client, EtcdConnectError> {
        let options = ConnectOptions::new().with_require_leader(true);
        let Some((name, password)) = &self.user else {
            return self.open(url, options).await;
        };
        let with_user =
            options.clone().with_user(name.as_str(), password.reveal()).with_auto_token_refresh(true);
        match self.open(url, with_user).await {
            Err(EtcdConnectError::Etcd(error)) if is_auth_disabled(&error) => {
                tracing::warn!(
                    "etcd at {url} has authentication disabled: our user and password are not used"
                );
                self.open(url, options).await
            }
            done => done,
        }
    }

    async fn open(&self, url: &str, options: ConnectOptions) -> Result<Client, EtcdConnectError> {
        let settings = |why| EtcdConnectError::Settings(StoreError::Settings(why));
        let channel = match url.starts_with("https://") {
            true => channel::over_tls(url, self.tls().map_err(settings)?),
            false => channel::plain(url),
        };
        let channel = channel.map_err(settings)?;
        Client::from_channel(channel, Some(options)).await.map_err(EtcdConnectError::Etcd)
    }

    fn tls(&self) -> Result<ClientConfig, String> {
        let provider = Arc::new(crate::tls::provider());
        let authority = match &self.cacert {
            Some(path) => Some(path.as_path()),
            None => SYSTEM_AUTHORITIES.iter().map(Path::new).find(|path| path.exists()),
        };
        let trusted = authority.map(certificates).transpose()?.unwrap_or_default();
        let mut roots = RootCertStore::empty();
        let (added, _) = roots.add_parsable_certificates(trusted.iter().cloned());
        if added == 0 {
            return Err(match &self.cacert {
                Some(path) => format!("{} contains no CA certificate to verify etcd with", path.display()),
                None => {
                    "this host has no trusted CA certificates: name the one that signed etcd's certificate as cacert"
                        .into()
                }
            });
        }
        let chain = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone()).build();
        let verifier = ServerVerifier {
            trusts_nobody: false,
            chain: Some(chain.map_err(|error| error.to_string())?),
            trusted,
            is_name_checked: true,
            provider: provider.clone(),
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let Some((cert, key)) = &self.identity else { return Ok(builder.with_no_client_auth()) };
        let private = PrivateKeyDer::from_pem_file(key)
            .map_err(|error| format!("cannot read {}: {error}", key.display()))?;
        builder
            .with_client_auth_cert(certificates(cert)?, private)
            .map_err(|error| format!("{} and its key cannot be used: {error}", cert.display()))
    }
}

/// Why a client could not be created.
pub(crate) enum EtcdConnectError {
    Settings(StoreError),
    Etcd(Error),
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .map_err(|error| format!("cannot read {}: {error}", path.display()))
}
