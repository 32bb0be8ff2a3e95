//! The security settings of the Raft store's connections: passwords, cluster name and certificates.
//! They are read again when the configuration is reloaded.

use std::sync::{Arc, OnceLock};

use matriarch_config::{RaftConfig, RaftTls, Secret};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::store::StoreError;
use crate::store::raft::log_file;
use crate::store::raft::secret::ClusterKey;

/// The security settings of connections.
pub(crate) struct Security {
    /// The current password first, then the previous one.
    passwords: Vec<Secret>,
    /// The password of the witnesses. A client does not use it, because it must not believe a witness.
    witness_password: Option<Secret>,
    /// The cluster's name. If it is not configured, it is learned from another member.
    cluster: OnceLock<String>,
    pub tls: Option<(TlsConnector, TlsAcceptor)>,
}

impl Security {
    /// Reads the settings for a client.
    pub fn new(config: &RaftConfig) -> Result<Self, StoreError> {
        let own = config.password_file.as_deref().map(log_file::read_password).transpose();
        Self::with(config, own.map_err(StoreError::Settings)?, None)
    }

    /// Reads the settings for a member. Creates its password file if it is missing.
    pub fn of_member(config: &RaftConfig) -> Result<Self, StoreError> {
        let own = config.password_file.as_deref().map(log_file::make_password).transpose();
        Self::with(config, own.map_err(StoreError::Settings)?, config.witness_password.clone())
    }

    fn with(
        config: &RaftConfig,
        own: Option<Secret>,
        witness_password: Option<Secret>,
    ) -> Result<Self, StoreError> {
        let passwords = config.password.iter().chain(&config.old_password).cloned().chain(own).collect();
        let cluster = config.scope.clone().map_or_else(OnceLock::new, OnceLock::from);
        let security =
            Self { passwords, witness_password, cluster, tls: config.tls.as_ref().map(tls).transpose()? };
        // Calculate the keys now, because this is slow and would delay connections.
        security.keys(&security.cluster());
        Ok(security)
    }

    /// True if everyone who can reach the port has access.
    pub fn is_open(&self) -> bool {
        !self.has_password() && self.tls.is_none()
    }

    /// True if connections need a password.
    pub fn has_password(&self) -> bool {
        self.password_count() > 0
    }

    /// True if this member has only the password of the witnesses.
    pub fn only_votes(&self) -> bool {
        self.passwords.is_empty() && self.witness_password.is_some()
    }

    /// True if this side can connect to a witness that only votes.
    pub fn knows_witnesses(&self) -> bool {
        self.witness_password.is_some()
    }

    /// True if this is the key of the witnesses.
    pub fn is_witness_key(&self, key: &ClusterKey) -> bool {
        self.witness_password
            .as_ref()
            .is_some_and(|password| ClusterKey::of(password, &self.cluster()) == *key)
    }

    /// Returns the keys that no witness has, the current one first.
    pub fn keys_of_members(&self) -> Vec<ClusterKey> {
        self.passwords.iter().map(|password| ClusterKey::of(password, &self.cluster())).collect()
    }

    /// The number of valid passwords.
    pub fn password_count(&self) -> usize {
        self.passwords.len() + usize::from(self.knows_witnesses())
    }

    /// The cluster's name; empty if it is not known.
    pub fn cluster(&self) -> String {
        self.cluster.get().cloned().unwrap_or_default()
    }

    /// Stores the cluster's name, as another member with the password has sent it.
    pub fn set_cluster(&self, cluster: &str) {
        if !cluster.is_empty() {
            self.cluster.get_or_init(|| cluster.to_owned());
        }
    }

    /// Returns the keys of all valid passwords, the current one first and that of the witnesses last. Without a
    /// password, the only key is [`ClusterKey::OPEN`].
    pub fn keys(&self, cluster: &str) -> Vec<ClusterKey> {
        if !self.has_password() {
            return vec![ClusterKey::OPEN];
        }
        self.passwords
            .iter()
            .chain(&self.witness_password)
            .map(|password| ClusterKey::of(password, cluster))
            .collect()
    }

    /// True if a connection that was opened with this key is still allowed.
    pub fn accepts_key(&self, proved: &ClusterKey) -> bool {
        self.keys(&self.cluster()).contains(proved)
    }
}

/// Creates the TLS settings for both directions. Both sides must have a valid certificate.
fn tls(tls: &RaftTls) -> Result<(TlsConnector, TlsAcceptor), StoreError> {
    let settings = |what: &str, error: String| StoreError::Settings(format!("{what}: {error}"));
    let chain = || {
        let read = CertificateDer::pem_file_iter(&tls.cert).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        read.map_err(|error| settings("raft.cert", error.to_string()))
    };
    let key =
        || PrivateKeyDer::from_pem_file(&tls.key).map_err(|error| settings("raft.key", error.to_string()));
    let mut roots = rustls::RootCertStore::empty();
    let cacert = |error: String| settings("raft.cacert", error);
    for root in CertificateDer::pem_file_iter(&tls.cacert).map_err(|error| cacert(error.to_string()))? {
        let root = root.map_err(|error| cacert(error.to_string()))?;
        roots.add(root).map_err(|error| cacert(error.to_string()))?;
    }
    let roots = Arc::new(roots);
    let provider = Arc::new(crate::tls::provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
    let verifier = verifier.build().map_err(|error| cacert(error.to_string()))?;
    let versions = |error: rustls::Error| settings("raft.cert", error.to_string());
    let client = rustls::ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(versions)?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain()?, key()?)
        .map_err(versions)?;
    let server = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(versions)?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain()?, key()?)
        .map_err(versions)?;
    Ok((TlsConnector::from(Arc::new(client)), TlsAcceptor::from(Arc::new(server))))
}
