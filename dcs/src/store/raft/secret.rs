//! Derives the pre-shared key of the handshake from the password of the Raft store.
//! Recorded traffic does not help to guess the password. But a listener at the address of a member
//! gets a proof from each client, and can test passwords offline. So the derivation is slow.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::{Mutex, PoisonError};

use matriarch_config::Secret;
use ring::pbkdf2;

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
    /// The key of a store without a password. Everybody knows it.
    pub const OPEN: Self = Self([0; 32]);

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

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Derives a password for the witnesses from that of the members. It does not reveal the latter.
#[must_use]
pub fn witness_password(of_members: &Secret) -> Secret {
    let key = ClusterKey::of(of_members, "/witnesses");
    Secret::new(key.0.iter().take(16).map(|byte| format!("{byte:02x}")).collect::<String>())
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
}
