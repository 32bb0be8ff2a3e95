//! Reads the configured TLS files, and creates the TLS settings of the server and the client.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use matriarch_config::{CtlSection, Secret, VerifyClient};
use matriarch_dcs::tls::{ClientVerifier, ServerVerifier, is_of_first_version, provider};
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, Connection, Error, InconsistentKeys, RootCertStore, ServerConfig,
};

use crate::private_key;

/// Why TLS cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The file cannot be read, or has no PEM data of the expected type.
    #[error("cannot read {what} from {path}: {cause}; check the path, its permissions, and that it is PEM")]
    Read {
        /// The expected content.
        what: &'static str,
        /// The path of the file.
        path: PathBuf,
        /// The cause.
        cause: rustls::pki_types::pem::Error,
    },
    /// The key is encrypted, but no password is configured.
    #[error("the key in {0} is encrypted: write its password as keyfile_password")]
    EncryptedKey(PathBuf),
    /// The key cannot be decrypted.
    #[error("the key in {path} cannot be decrypted ({why}): check keyfile_password")]
    Decrypt {
        /// The path of the file.
        path: PathBuf,
        /// The cause.
        why: String,
    },
    /// The key is encrypted in a format of very old OpenSSL versions.
    #[error(
        "the key in {0} is encrypted in OpenSSL's legacy format: convert it with openssl pkcs8 -topk8 -in {0}"
    )]
    OldKey(PathBuf),
    /// Client certificates must be checked, but no CA is configured.
    #[error(
        "restapi.verify_client needs restapi.cafile, the authority that signed the clients' certificates"
    )]
    NoAuthority,
    /// Certificate and key do not match, or a CA certificate is invalid.
    #[error("cannot use {path} for TLS: {cause}")]
    Unusable {
        /// The path of the certificate.
        path: PathBuf,
        /// The cause.
        cause: rustls::Error,
    },
    /// The CA certificates cannot be used to check other certificates.
    #[error("cannot verify certificates with {path}: {cause}")]
    Authority {
        /// The path of the CA file.
        path: PathBuf,
        /// The cause.
        cause: rustls::client::VerifierBuilderError,
    },
}

/// The TLS files of the server.
#[derive(Debug, Clone, PartialEq)]
pub struct ServerFiles {
    /// The certificate and its chain (`restapi.certfile`).
    pub certfile: PathBuf,
    /// The key (`restapi.keyfile`). If `None`, it is in `certfile`.
    pub keyfile: Option<PathBuf>,
    /// The password of the key (`restapi.keyfile_password`).
    pub password: Option<Secret>,
    /// The CA of the client certificates (`restapi.cafile`).
    pub cafile: Option<PathBuf>,
    /// Whether clients need a certificate.
    pub verify_client: VerifyClient,
}

impl ServerFiles {
    /// A certificate and its key in one file, without client certificates.
    #[must_use]
    pub fn of_one_file(certfile: PathBuf) -> Self {
        Self { certfile, keyfile: None, password: None, cafile: None, verify_client: VerifyClient::None }
    }
}

/// The TLS files of a client (section `ctl`, otherwise `restapi`).
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ClientFiles {
    /// The CA of the server's certificate (`ctl.cacert`, otherwise `restapi.cafile`).
    pub cacert: Option<PathBuf>,
    /// The client's own certificate and key (`ctl.certfile`, `ctl.keyfile`).
    pub certfile: Option<(PathBuf, Option<PathBuf>)>,
    /// The password of the key (`ctl.keyfile_password`).
    pub password: Option<Secret>,
    /// How the server's certificate is checked.
    pub verify: VerifyServer,
}

/// How a client checks the server's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum VerifyServer {
    /// Not at all (`ctl.insecure`; between members if `ctl.cacert` and `ctl.certfile` are not set).
    Nothing,
    /// Only the chain, not the name (between members, if one of these is set).
    Chain,
    /// The chain and the name.
    #[default]
    Name,
}

/// The settings for calls between members: see [`crate::client::ClientSettings::for_peers`].
impl From<&CtlSection> for ClientFiles {
    fn from(ctl: &CtlSection) -> Self {
        let verify = if ctl.checks_members { VerifyServer::Chain } else { VerifyServer::Nothing };
        let certfile = ctl.certfile.clone().map(|certfile| (certfile, ctl.keyfile.clone()));
        Self { cacert: ctl.cacert.clone(), certfile, password: ctl.keyfile_password.clone(), verify }
    }
}

/// Creates the TLS settings of the server.
///
/// # Errors
/// [`TlsError`] with the file that cannot be used.
pub fn server(files: &ServerFiles) -> Result<ServerConfig, TlsError> {
    let builder = ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .map_err(|cause| TlsError::Unusable { path: files.certfile.clone(), cause })?;
    let builder = match files.verify_client {
        VerifyClient::None => builder.with_no_client_auth(),
        mode => {
            let path = files.cafile.clone().ok_or(TlsError::NoAuthority)?;
            let trusted = certificates(&path)?;
            let verifier =
                WebPkiClientVerifier::builder_with_provider(roots(&path, &trusted)?, Arc::new(provider()));
            let verifier = match mode {
                VerifyClient::Optional => verifier.allow_unauthenticated(),
                _ => verifier,
            };
            let verifier = verifier.build().map_err(|cause| TlsError::Authority { path, cause })?;
            builder.with_client_cert_verifier(Arc::new(ClientVerifier { chain: verifier, trusted }))
        }
    };
    let own = identity(&files.certfile, files.keyfile.as_deref(), files.password.as_ref())?;
    let mut config = builder.with_cert_resolver(own);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// Creates the TLS settings of a client.
///
/// # Errors
/// [`TlsError`] with the file that cannot be used.
pub fn client(files: &ClientFiles) -> Result<ClientConfig, TlsError> {
    let own = files.certfile.as_ref().map_or_else(PathBuf::new, |(path, _)| path.clone());
    let builder = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .map_err(|cause| TlsError::Unusable { path: own.clone(), cause })?;
    let verifier = server_verifier(files)?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    match &files.certfile {
        None => Ok(builder.with_no_client_auth()),
        Some((certfile, keyfile)) => {
            let own = identity(certfile, keyfile.as_deref(), files.password.as_ref())?;
            Ok(builder.with_client_cert_resolver(own))
        }
    }
}

/// Returns why members with these files could not call each other. It is a handshake in memory, so it finds whatever
/// the other side would refuse. Members have the same authority, so this member stands for the others.
#[must_use]
pub fn refused_handshake(server_files: &ServerFiles, client_files: &ClientFiles) -> Option<String> {
    let name = rustls::pki_types::ServerName::try_from("localhost").ok()?;
    let caller = rustls::ClientConnection::new(Arc::new(client(client_files).ok()?), name).ok()?;
    let called = rustls::ServerConnection::new(Arc::new(server(server_files).ok()?)).ok()?;
    let (mut caller, mut called) = (Connection::from(caller), Connection::from(called));
    let send = |from: &mut Connection, to: &mut Connection| {
        let mut bytes = Vec::new();
        while from.wants_write() && from.write_tls(&mut bytes).is_ok() {}
        let mut rest = bytes.as_slice();
        while !rest.is_empty() && to.read_tls(&mut rest).is_ok_and(|count| count > 0) {
            to.process_new_packets()?;
        }
        Ok::<_, Error>(())
    };
    let refusal = |key: &str, error: Error| {
        if is_of_first_version(&error) {
            return format!(
                "{key} is an X.509 version 1 certificate, which matriarch cannot verify: sign it again with an extension, \
                 such as openssl x509 -req -extfile <(echo subjectAltName=DNS:HOST)"
            );
        }
        format!(
            "the other members would refuse {key} ({error}): set it to a valid certificate of their authority"
        )
    };
    // TLS 1.3 needs two round trips, and one more if the server asks for another key exchange.
    for _ in 0..3 {
        if let Err(error) = send(&mut caller, &mut called) {
            return Some(refusal("ctl.certfile", error));
        }
        if let Err(error) = send(&mut called, &mut caller) {
            return Some(refusal("restapi.certfile", error));
        }
    }
    None
}

/// Creates the check of server certificates.
fn server_verifier(files: &ClientFiles) -> Result<ServerVerifier, TlsError> {
    let path = files.cacert.clone().unwrap_or_default();
    let (roots, trusted) = match (files.verify, &files.cacert) {
        (VerifyServer::Nothing, _) | (VerifyServer::Chain, None) => (None, Vec::new()),
        (VerifyServer::Name, None) => (Some(system_roots()).filter(|roots| !roots.is_empty()), Vec::new()),
        (_, Some(path)) => {
            let trusted = certificates(path)?;
            (Some(roots(path, &trusted)?), trusted)
        }
    };
    let chain =
        roots.map(|roots| WebPkiServerVerifier::builder_with_provider(roots, Arc::new(provider())).build());
    let chain = chain.transpose().map_err(|cause| TlsError::Authority { path, cause })?;
    Ok(ServerVerifier {
        trusts_nobody: chain.is_none() && files.verify == VerifyServer::Name,
        chain,
        trusted,
        is_name_checked: files.verify == VerifyServer::Name,
        provider: Arc::new(provider()),
    })
}

/// Returns why a connection failed and what to do, if the cause is the certificate of the server.
#[must_use]
pub fn refused_certificate(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let mut inner =
        causes.filter_map(|error| error.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref());
    let Error::InvalidCertificate(why) = inner.next()? else { return None };
    let date = |time: &UnixTime| {
        let time =
            i64::try_from(time.as_secs()).ok().and_then(|time| jiff::Timestamp::from_second(time).ok());
        time.map(|time| time.to_string()).unwrap_or_default()
    };
    Some(match why {
        CertificateError::ExpiredContext { time, not_after } => format!(
            "its certificate expired at {}, and the clock of this host says {}: correct the clock of the host that \
             is wrong, or renew the certificate",
            date(not_after),
            date(time)
        ),
        CertificateError::NotValidYetContext { time, not_before } => format!(
            "its certificate is not valid before {}, and the clock of this host says {}: correct the clock of the \
             host that is wrong",
            date(not_before),
            date(time)
        ),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "its certificate was issued by a different CA (UnknownIssuer): check that it belongs to this cluster, \
             and that ctl.cacert or sslrootcert names a copy of its root.crt"
                .to_owned()
        }
        why => format!("its certificate is refused ({why}): replace it, or connect with a host name that it covers"),
    })
}

/// Reads a certificate with its key.
fn identity(
    certfile: &Path,
    keyfile: Option<&Path>,
    password: Option<&Secret>,
) -> Result<Arc<SingleCertAndKey>, TlsError> {
    let unusable = |cause| TlsError::Unusable { path: certfile.to_owned(), cause };
    let chain = certificates(certfile)?;
    let key = private_key::read(keyfile.unwrap_or(certfile), password)?;
    let key = provider().key_provider.load_private_key(key).map_err(unusable)?;
    let own = CertifiedKey::new(chain, key);
    match own.keys_match() {
        Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown)) => {}
        Err(error) if is_of_first_version(&error) => {}
        Err(error) => return Err(unusable(error)),
    }
    Ok(Arc::new(own.into()))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let failed = |cause| TlsError::Read { what: "certificates", path: path.to_owned(), cause };
    CertificateDer::pem_file_iter(path).map_err(failed)?.collect::<Result<Vec<_>, _>>().map_err(failed)
}

fn roots(path: &Path, trusted: &[CertificateDer<'static>]) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in trusted {
        roots
            .add(certificate.clone())
            .map_err(|cause| TlsError::Unusable { path: path.to_owned(), cause })?;
    }
    Ok(Arc::new(roots))
}

/// Reads the CA certificates of the operating system. Empty if they are not in a usual place.
fn system_roots() -> Arc<RootCertStore> {
    const BUNDLES: [&str; 4] = [
        "/etc/ssl/certs/ca-certificates.crt",
        "/etc/pki/tls/certs/ca-bundle.crt",
        "/etc/ssl/ca-bundle.pem",
        "/etc/ssl/cert.pem",
    ];
    let found = BUNDLES.iter().find_map(|path| certificates(Path::new(path)).ok());
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.into_iter().flatten());
    Arc::new(roots)
}
