//! Identifies users by a password with an argon2id hash, or by a client certificate.

use argon2::{Algorithm, Argon2, Block, Params, Version};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use matriarch_config::{PasswordHash, RestUser, Secret, UserRight};

/// The cost of a new hash: 19 MiB and two passes, the minimum that OWASP recommends.
const COST: (u32, u32, u32) = (19 * 1024, 2, 1);
/// Allocate at least this many blocks. Then malloc uses separate memory and returns it to the
/// system at once.
const MIN_BLOCKS: usize = 33 * 1024;

/// The identity of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallerIdentity {
    /// The configured user; `None` for all other clients.
    pub name: Option<String>,
    /// True if the user is a program.
    pub automation: bool,
    /// The user who knows this program's password.
    pub owner: Option<String>,
    /// What the user may do.
    pub right: UserRight,
}

impl CallerIdentity {
    /// A client without a user name, with the normal rights.
    #[must_use]
    pub fn anonymous() -> Self {
        Self { name: None, automation: false, owner: None, right: UserRight::Operate }
    }

    /// The identity of a configured user.
    #[must_use]
    pub fn of(user: &RestUser) -> Self {
        Self {
            name: Some(user.name.clone()),
            automation: user.automation,
            owner: user.owner.clone(),
            right: user.right,
        }
    }
}

/// Reads user and password from a `Basic` header.
#[must_use]
pub fn basic(header: &[u8]) -> Option<(String, String)> {
    let text = String::from_utf8(STANDARD.decode(header.strip_prefix(b"Basic ")?).ok()?).ok()?;
    text.split_once(':').map(|(user, password)| (user.to_owned(), password.to_owned()))
}

/// Returns the SHA-256 fingerprint of a certificate.
#[must_use]
pub fn fingerprint(certificate: &[u8]) -> [u8; 32] {
    let digest = ring::digest::digest(&ring::digest::SHA256, certificate);
    let mut bytes = [0; 32];
    bytes.copy_from_slice(digest.as_ref());
    bytes
}

/// Checks a password. The hash defines how much memory and time this needs.
#[must_use]
pub fn matches_password(password: &str, known: &PasswordHash) -> bool {
    compute_hash(password, known).is_some_and(|computed| is_equal(&computed, &known.hash))
}

/// Returns a hash that matches no password, and needs the same time to check as a new one.
#[must_use]
pub fn of_no_password() -> PasswordHash {
    let (memory, passes, lanes) = COST;
    PasswordHash { memory, passes, lanes, salt: vec![0; 16], hash: vec![0; 32] }
}

/// Returns the hash of a new password, with a random salt. `None` if the system provides no random
/// numbers.
#[must_use]
pub fn hash(password: &str) -> Option<PasswordHash> {
    let (memory, passes, lanes) = COST;
    let mut salt = vec![0; 16];
    ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut salt).ok()?;
    let mut hash = PasswordHash { memory, passes, lanes, salt, hash: vec![0; 32] };
    hash.hash = compute_hash(password, &hash)?;
    Some(hash)
}

fn compute_hash(password: &str, known: &PasswordHash) -> Option<Vec<u8>> {
    let mut made = vec![0; known.hash.len()];
    let params = Params::new(known.memory, known.passes, known.lanes, Some(made.len())).ok()?;
    let count = params.block_count();
    let mut blocks = Vec::with_capacity(count.max(MIN_BLOCKS));
    blocks.resize(count, Block::new());
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
    argon2
        .hash_password_into_with_memory(password.as_bytes(), &known.salt, &mut made, blocks.as_mut_slice())
        .ok()?;
    Some(made)
}

/// Returns a random number. `None` if the system provides none.
#[must_use]
pub fn random() -> Option<u128> {
    let mut bytes = [0; 16];
    ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes).ok()?;
    Some(u128::from_le_bytes(bytes))
}

/// Returns a new secret for the members: 256 random bits as hexadecimal digits. `None` if the system
/// provides no random numbers.
#[must_use]
pub fn new_secret() -> Option<Secret> {
    Some(Secret::new(format!("{:032x}{:032x}", random()?, random()?)))
}

/// Compares two texts. The time does not depend on their content, so it reveals nothing.
pub(crate) fn is_equal(left: &[u8], right: &[u8]) -> bool {
    let differences = left.iter().zip(right).fold(0u8, |all, (a, b)| all | (a ^ b));
    std::hint::black_box(differences) == 0 && left.len() == right.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The test vector of the reference implementation (test.c, argon2id, t=2, m=64 MiB, p=1).
    #[test]
    fn the_hash_is_that_of_the_reference() {
        let known = "$argon2id$v=19$m=65536,t=2,p=1$c29tZXNhbHQ$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc";
        let known = PasswordHash::parse(known).unwrap();
        assert!(matches_password("password", &known));
        assert!(!matches_password("differentpassword", &known));
    }

    #[test]
    fn a_new_hash_fits_its_password_only_and_no_two_are_the_same() {
        let (one, other) = (hash("open sesame").unwrap(), hash("open sesame").unwrap());
        assert_ne!(one, other);
        let read = PasswordHash::parse(&one.to_string()).unwrap();
        assert!(matches_password("open sesame", &read) && matches_password("open sesame", &other));
        for wrong in ["", "open sesam", "open sesame ", "Open sesame"] {
            assert!(!matches_password(wrong, &read), "{wrong:?}");
        }
    }

    #[test]
    fn the_authorization_header_is_parsed_or_ignored() {
        assert_eq!(basic(b"Basic YWRtaW46YTpi"), Some(("admin".to_owned(), "a:b".to_owned())));
        for wrong in ["Basic", "Basic !", "Bearer YWRtaW46YTpi", "Basic YWRtaW4="] {
            assert_eq!(basic(wrong.as_bytes()), None, "{wrong}");
        }
    }

    #[test]
    fn passwords_compare_whole() {
        assert!(is_equal(b"abc", b"abc"));
        assert!(!is_equal(b"abc", b"abcd"));
        assert!(!is_equal(b"abc", b"abd"));
        assert!(!is_equal(b"", b"a"));
    }
}
