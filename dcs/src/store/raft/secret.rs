//! Derives the encryption keys from the password of the Raft store. Each cluster has a `ClusterKey`.
//! Each connection has proofs of the password and one key per direction. They also depend on a key
//! exchange (X25519), so recorded traffic cannot be decrypted later or used to guess the password.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::{Mutex, PoisonError};

use matriarch_config::Secret;
use ring::aead::{CHACHA20_POLY1305, LessSafeKey, UnboundKey};
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::digest::{Context, SHA256};
use ring::{hkdf, hmac, pbkdf2};

/// Number of PBKDF2 rounds, which make guessing the password slow.
const ROUNDS: u32 = 40_000;
/// Maximum number of cluster keys in memory.
const MAX_CACHED_KEYS: usize = 64;

/// The key that is derived from a password for one cluster.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ClusterKey([u8; 32]);

/// Cluster keys by password and cluster. Calculating a key is slow, so it is done once per process.
static KEY_CACHE: Mutex<BTreeMap<(Vec<u8>, String), ClusterKey>> = Mutex::new(BTreeMap::new());

impl ClusterKey {
    /// Returns the cluster key. It includes the cluster's name, so two clusters with the same password
    /// have different keys.
    pub fn of(password: &Secret, cluster: &str) -> Self {
        let name = (password.reveal().as_bytes().to_vec(), cluster.to_owned());
        let cache = || KEY_CACHE.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = cache().get(&name) {
            return known.clone();
        }
        let mut key = [0; 32];
        let rounds = NonZeroU32::new(ROUNDS).unwrap_or(NonZeroU32::MIN);
        let salt = format!("matriarch embedded store 2 {cluster}");
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, rounds, salt.as_bytes(), &name.0, &mut key);
        let mut cache = cache();
        if cache.len() >= MAX_CACHED_KEYS {
            cache.clear();
        }
        cache.insert(name, Self(key));
        Self(key)
    }
}

/// The keys of one connection.
pub(crate) struct ConnectionKeys(hkdf::Prk);

impl ConnectionKeys {
    /// Derives the keys from the greetings of the client and the server, and from the `shared`
    /// secret of the key exchange. So they are valid for this connection only.
    pub fn new(cluster_key: &ClusterKey, shared: &[u8], greetings: [&[u8]; 2]) -> Self {
        let mut both = Context::new(&SHA256);
        for greeting in greetings {
            both.update(&u64::try_from(greeting.len()).unwrap_or(u64::MAX).to_be_bytes());
            both.update(greeting);
        }
        let salt = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &cluster_key.0), both.finish().as_ref());
        Self(hkdf::Salt::new(hkdf::HKDF_SHA256, salt.as_ref()).extract(shared))
    }

    /// Returns the proof that this side knows the password.
    pub fn proof(&self, connects: bool) -> Option<hmac::Tag> {
        self.prover(connects).map(|key| hmac::sign(&key, b"proof"))
    }

    /// Checks the proof of the other side.
    pub fn is_proof(&self, connects: bool, proof: &[u8]) -> bool {
        self.prover(connects).is_some_and(|key| hmac::verify(&key, b"proof", proof).is_ok())
    }

    fn prover(&self, connects: bool) -> Option<hmac::Key> {
        let label: &[u8] = if connects { b"proof of who connects" } else { b"proof of who listens" };
        self.0.expand(&[label], hmac::HMAC_SHA256).ok().map(hmac::Key::from)
    }

    /// Returns the key for one direction: data from the client if `connects`, otherwise from the
    /// server.
    pub fn direction(&self, connects: bool) -> Option<LessSafeKey> {
        let label: &[u8] = if connects { b"from who connects" } else { b"from who listens" };
        self.0.expand(&[label], &CHACHA20_POLY1305).ok().map(|key| LessSafeKey::new(UnboundKey::from(key)))
    }
}

/// Calculates the shared secret of the key exchange. `None` if the other side's key is invalid.
pub(crate) fn agree(ours: EphemeralPrivateKey, theirs: &[u8]) -> Option<Vec<u8>> {
    agree_ephemeral(ours, &UnparsedPublicKey::new(&X25519, theirs), <[u8]>::to_vec).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_passwords_of_two_clusters_are_two_keys() {
        let password = Secret::new("the same".to_owned());
        let one = ClusterKey::of(&password, "one");
        assert!(one == ClusterKey::of(&password, "one") && one != ClusterKey::of(&password, "two"));
        assert!(one != ClusterKey::of(&Secret::new("another".to_owned()), "one"));
    }

    #[test]
    fn a_proof_fits_one_connection_and_one_side() {
        let long = ClusterKey::of(&Secret::new("the same".to_owned()), "one");
        let keys = ConnectionKeys::new(&long, b"shared", [b"a", b"b"]);
        let proof = keys.proof(true).unwrap();
        assert!(keys.is_proof(true, proof.as_ref()) && !keys.is_proof(false, proof.as_ref()));
        for other in [
            ConnectionKeys::new(&long, b"other", [b"a", b"b"]),
            ConnectionKeys::new(&long, b"shared", [b"b", b"a"]),
            ConnectionKeys::new(&long, b"shared", [b"ab", b""]),
        ] {
            assert!(!other.is_proof(true, proof.as_ref()));
        }
    }
}
