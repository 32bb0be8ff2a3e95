//! Reads private keys from PEM files. Encrypted keys must have the PKCS #8 format of `openssl
//! genpkey` or `openssl pkcs8`.

use std::path::Path;

use matriarch_config::Secret;
use pkcs8::{EncryptedPrivateKeyInfoRef, SecretDocument};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::tls::TlsError;

const BEGIN: &str = "-----BEGIN ENCRYPTED PRIVATE KEY-----";
const END: &str = "-----END ENCRYPTED PRIVATE KEY-----";

/// Reads the first key of a file. The file may also contain certificates.
///
/// # Errors
/// [`TlsError`] with a solution.
pub fn read(path: &Path, password: Option<&Secret>) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_file(path).or_else(|cause| {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        let encrypted =
            text.find(BEGIN).zip(text.find(END)).and_then(|(from, to)| text.get(from..to + END.len()));
        match (encrypted, password) {
            (Some(encrypted), Some(password)) => decrypt(encrypted, password)
                .map_err(|why| TlsError::Decrypt { path: path.to_owned(), why: why.to_string() }),
            (Some(_), None) => Err(TlsError::EncryptedKey(path.to_owned())),
            // The format of OpenSSL before version 1.0.
            (None, _) if text.contains("Proc-Type: 4,ENCRYPTED") => Err(TlsError::OldKey(path.to_owned())),
            (None, _) => Err(TlsError::Read { what: "a private key", path: path.to_owned(), cause }),
        }
    })
}

fn decrypt(pem: &str, password: &Secret) -> Result<PrivateKeyDer<'static>, pkcs8::Error> {
    let (_, document) = SecretDocument::from_pem(pem)?;
    let key = EncryptedPrivateKeyInfoRef::try_from(document.as_bytes())?.decrypt(password.reveal())?;
    Ok(PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into())
}
