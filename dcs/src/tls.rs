//! TLS certificate checks for etcd and the REST API, in addition to those of rustls. The server's
//! name can be left unchecked, as between Patroni members. A certificate that is itself in the
//! trusted file is accepted, as in OpenSSL.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

/// The cryptography of all TLS connections.
#[expect(deprecated, reason = "it has no post-quantum key exchange, but the programs have `ring` anyway")]
pub fn provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// True if a certificate was refused only because it is a CA certificate, and it is in the trusted
/// file. This is safe: a self-signed CA can sign any certificate anyway. Validity dates were
/// already checked, and the handshake proves that the server has the key.
fn is_trusted_itself(
    refused: &Error,
    presented: &CertificateDer<'_>,
    trusted: &[CertificateDer<'static>],
) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(cause)) = refused else { return false };
    let is_ca = cause.0.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity);
    is_ca && trusted.iter().any(|certificate| certificate.as_ref() == presented.as_ref())
}

/// True if a certificate was refused only because it is X.509 version 1, which rustls does not
/// read. `openssl x509 -req` creates version 1 without extensions. OpenSSL and libpq accept it.
#[must_use]
pub fn is_of_first_version(refused: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(cause)) = refused else { return false };
    cause.0.downcast_ref() == Some(&webpki::Error::UnsupportedCertVersion)
}

/// Checks the certificates of servers.
#[derive(Debug)]
pub struct ServerVerifier {
    /// Checks the chain and the name. If `None`, every certificate is accepted.
    pub chain: Option<Arc<WebPkiServerVerifier>>,
    /// True if every certificate is refused, because this host has no authorities.
    pub trusts_nobody: bool,
    /// The certificates of the trusted file.
    pub trusted: Vec<CertificateDer<'static>>,
    /// True if the certificate must match the server's name.
    pub is_name_checked: bool,
    /// The cryptographic algorithms.
    pub provider: Arc<CryptoProvider>,
}

impl ServerVerifier {
    /// Accepts the signature of an X.509 version 1 certificate if certificates are not checked.
    fn allow_version_1(
        &self,
        verdict: Result<HandshakeSignatureValid, Error>,
    ) -> Result<HandshakeSignatureValid, Error> {
        match verdict {
            Err(error) if self.chain.is_none() && is_of_first_version(&error) => {
                Ok(HandshakeSignatureValid::assertion())
            }
            verdict => verdict,
        }
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        use CertificateError::{NotValidForName, NotValidForNameContext};
        if self.trusts_nobody {
            return Err(CertificateError::UnknownIssuer.into());
        }
        let Some(chain) = &self.chain else { return Ok(ServerCertVerified::assertion()) };
        match chain.verify_server_cert(end_entity, intermediates, name, ocsp, now) {
            // The chain is checked before the name, so a wrong name means a good chain.
            Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }))
                if !self.is_name_checked =>
            {
                Ok(ServerCertVerified::assertion())
            }
            Err(refused) if is_trusted_itself(&refused, end_entity, &self.trusted) => {
                if self.is_name_checked {
                    verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)?;
                }
                Ok(ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        self.allow_version_1(verify_tls12_signature(message, certificate, signature, algorithms))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        self.allow_version_1(verify_tls13_signature(message, certificate, signature, algorithms))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Checks the certificates of clients.
#[derive(Debug)]
pub struct ClientVerifier {
    /// Checks the chain.
    pub chain: Arc<dyn ClientCertVerifier>,
    /// The certificates of the trusted file.
    pub trusted: Vec<CertificateDer<'static>>,
}

impl ClientCertVerifier for ClientVerifier {
    fn offer_client_auth(&self) -> bool {
        self.chain.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.chain.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.chain.verify_client_cert(end_entity, intermediates, now) {
            Err(refused) if is_trusted_itself(&refused, end_entity, &self.trusted) => {
                Ok(ClientCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}
