//! Encrypts and signs data between members with ChaCha20-Poly1305, because REST may run without TLS.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use matriarch_config::Secret;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom as _, SystemRandom};

/// A key that only members have.
#[derive(Debug)]
pub struct SealingKey(LessSafeKey);

impl SealingKey {
    /// Derives the key from the members' secret and a password. The secret alone is not enough: `matriarchctl` has
    /// it, and so has each reader of the store.
    #[must_use]
    pub fn new(secret: &Secret, password: Option<&Secret>) -> Option<Self> {
        let extracted = Salt::new(HKDF_SHA256, secret.reveal().as_bytes())
            .extract(password.map(Secret::reveal).unwrap_or_default().as_bytes());
        let expanded = extracted.expand(&[b"matriarch sealing key"], &CHACHA20_POLY1305).ok()?;
        Some(Self(LessSafeKey::new(UnboundKey::from(expanded))))
    }

    /// Returns the encrypted bytes and their nonce, in Base64. They can be opened only with the same `context`.
    /// `None` if the system provides no random numbers.
    #[must_use]
    pub fn seal(&self, context: &str, mut bytes: Vec<u8>) -> Option<String> {
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).ok()?;
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(context), &mut bytes)
            .ok()?;
        bytes.extend(nonce);
        Some(STANDARD.encode(bytes))
    }

    /// Returns the bytes. `None` if the key or the context differs, or the text was changed.
    #[must_use]
    pub fn open(&self, context: &str, text: &str) -> Option<Vec<u8>> {
        let mut bytes = STANDARD.decode(text).ok()?;
        let nonce = bytes.split_off(bytes.len().checked_sub(NONCE_LEN)?);
        let nonce = Nonce::try_assume_unique_for_key(&nonce).ok()?;
        let length = self.0.open_in_place(nonce, Aad::from(context), &mut bytes).ok()?.len();
        bytes.truncate(length);
        Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(secret: &str, password: &str) -> SealingKey {
        SealingKey::new(&Secret::new(secret.into()), Some(&Secret::new(password.into()))).expect("a key")
    }

    #[test]
    fn only_the_same_secret_password_and_context_open_it() {
        let sealed = key("s", "p").seal("here", b"a row".to_vec()).expect("random numbers");
        assert_eq!(key("s", "p").open("here", &sealed).as_deref(), Some(b"a row".as_slice()));
        assert_eq!(key("s", "other").open("here", &sealed), None);
        assert_eq!(key("other", "p").open("here", &sealed), None);
        assert_eq!(key("s", "p").open("there", &sealed), None);
        assert_eq!(key("s", "p").open("here", &sealed[4..]), None);
        assert_eq!(key("s", "p").open("here", ""), None);
    }
}
