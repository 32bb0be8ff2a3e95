//! Users and programs with their own REST login (`matriarch.users`), and their permissions.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::problem::Problem;
use crate::tree::YamlNode;
use crate::{quantity, read};

/// The name of the section.
const USERS: &str = "matriarch.users";
/// The maximum memory for checking a password, in KiB.
const MAX_MEMORY: u32 = 64 * 1024;

/// The permissions of a user. Each level includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UserRight {
    /// Read only.
    Read,
    /// Request actions, and confirm the user's own requests.
    #[default]
    Operate,
    /// Approve requests of other users.
    Approve,
}

/// A user or program with its own login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestUser {
    /// The unique name.
    pub name: String,
    /// The hash of the password.
    pub password: Option<PasswordHash>,
    /// The SHA-256 fingerprint of a client certificate (DER).
    pub certificate: Option<[u8; 32]>,
    /// The permissions.
    pub right: UserRight,
    /// The user is a program: it can request actions, but never approve them.
    pub automation: bool,
    /// The user who knows the password of this program. This user cannot approve its requests.
    pub owner: Option<String>,
}

/// An argon2id hash with its parameters.
#[derive(Clone, PartialEq, Eq)]
pub struct PasswordHash {
    /// Memory in KiB.
    pub memory: u32,
    /// Number of passes.
    pub passes: u32,
    /// Number of lanes.
    pub lanes: u32,
    /// The salt.
    pub salt: Vec<u8>,
    /// The hash.
    pub hash: Vec<u8>,
}

impl std::fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(hash)")
    }
}

impl PasswordHash {
    /// Parses `$argon2id$v=19$m=19456,t=2,p=1$SALT$HASH`. `None` if it is invalid or too expensive
    /// to check.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.strip_prefix("$argon2id$v=19$")?.split('$');
        let mut numbers = parts.next()?.split(',');
        let mut number = |name: &str| numbers.next()?.strip_prefix(name)?.parse::<u32>().ok();
        let (memory, passes, lanes) = (number("m=")?, number("t=")?, number("p=")?);
        let salt = STANDARD_NO_PAD.decode(parts.next()?).ok()?;
        let hash = STANDARD_NO_PAD.decode(parts.next()?).ok()?;
        let is_complete = numbers.next().is_none() && parts.next().is_none();
        let is_valid =
            (8..=MAX_MEMORY).contains(&memory) && (1..=16).contains(&passes) && (1..=4).contains(&lanes);
        let sizes_are_valid =
            (8..=64).contains(&salt.len()) && (16..=64).contains(&hash.len()) && memory >= 8 * lanes;
        (is_complete && is_valid && sizes_are_valid).then_some(Self { memory, passes, lanes, salt, hash })
    }
}

impl std::fmt::Display for PasswordHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { memory, passes, lanes, salt, hash } = self;
        let (salt, hash) = (STANDARD_NO_PAD.encode(salt), STANDARD_NO_PAD.encode(hash));
        write!(f, "$argon2id$v=19$m={memory},t={passes},p={lanes}${salt}${hash}")
    }
}

/// Parses a SHA-256 fingerprint of 64 hexadecimal digits, as printed by `openssl x509 -noout
/// -fingerprint -sha256`. Colons are ignored.
fn fingerprint(text: &str) -> Option<[u8; 32]> {
    let digits: Vec<u32> =
        text.chars().filter(|c| *c != ':').map(|c| c.to_digit(16)).collect::<Option<_>>()?;
    let (pairs, _) = digits.as_chunks();
    let bytes: Vec<u8> = pairs.iter().filter_map(|[high, low]| u8::try_from(high * 16 + low).ok()).collect();
    (digits.len() == 64).then(|| bytes.try_into().ok()).flatten()
}

/// Reads the users of a checked tree.
pub(crate) fn users(tree: &YamlNode) -> Vec<RestUser> {
    let entries = tree.at(USERS).map(YamlNode::entries).unwrap_or_default();
    let users = entries.iter().map(|entry| {
        let text = |key: &str| entry.node.get(key).and_then(YamlNode::as_text);
        RestUser {
            name: entry.key.clone(),
            password: text("password").and_then(PasswordHash::parse),
            certificate: text("certificate").and_then(fingerprint),
            right: match text("role") {
                Some("read") => UserRight::Read,
                Some("approve") => UserRight::Approve,
                _ => UserRight::Operate,
            },
            automation: text("automation").and_then(quantity::boolean).unwrap_or(false),
            owner: text("owner").map(str::to_owned),
        }
    });
    users.collect()
}

/// Adds the problems of the users.
pub(crate) fn check(tree: &YamlNode, problems: &mut Vec<Problem>) {
    let entries = tree.at(USERS).map(YamlNode::entries).unwrap_or_default();
    let shared = read::text(tree, "restapi.authentication.username");
    for entry in entries {
        let path = format!("{USERS}.{}", entry.key);
        let text = |key: &str| entry.node.get(key).and_then(YamlNode::as_text);
        let mut wrong = |found: &str, advice: &str| {
            problems.push(Problem::error(&entry.place, &path, found, advice));
        };
        if entry.key.is_empty() || entry.key.contains(':') || entry.key.chars().any(char::is_control) {
            wrong("is not a valid user name", "write a plain word without a colon");
        }
        if shared.as_deref() == Some(&entry.key) {
            wrong(
                "has the name of restapi.authentication, which all users share",
                "give this user another name",
            );
        }
        if text("password").is_none() && text("certificate").is_none() {
            wrong(
                "has neither a password nor a certificate, so this user cannot log in",
                "write password: with the output of matriarchctl hash-password, or certificate: with a SHA-256 fingerprint",
            );
        }
        if text("password").is_some_and(|given| PasswordHash::parse(given).is_none()) {
            wrong(
                "has a password that is not an argon2id hash of at most 64 MiB",
                "write the output of matriarchctl hash-password",
            );
        }
        if text("certificate").is_some_and(|given| fingerprint(given).is_none()) {
            wrong(
                "has a certificate that is not an SHA-256 fingerprint",
                "write the output of openssl x509 -noout -fingerprint -sha256, after the =",
            );
        }
        let automation = text("automation").and_then(quantity::boolean).unwrap_or(false);
        let is_user = |owner: &str| entries.iter().any(|other| other.key == owner);
        if text("owner").is_some_and(|owner| !automation || !is_user(owner)) {
            wrong(
                "has an owner, but the owner is not a user or automation is not on",
                "write the user who has this program's password, together with automation: on",
            );
        }
        if automation && text("role") == Some("approve") {
            wrong(
                "is automation with the role approve",
                "write role: operate: a program requests, a person approves",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$c29tZXNhbHQ$c29tZSBoYXNoIG9mIDMyIGJ5dGVzLCBvciBzbw";

    #[test]
    fn a_hash_is_written_as_it_was_read_and_nothing_else_is_one() {
        let read = PasswordHash::parse(HASH).expect("whole");
        assert_eq!((read.to_string().as_str(), read.memory, read.passes), (HASH, 19_456, 2));
        for (part, other) in [
            ("argon2id", "argon2i"),
            ("v=19", "v=16"),
            ("m=19456", "m=999999"),
            ("t=2", "t=0"),
            ("c29tZXNhbHQ", "c29"),
            ("$c", "$$c"),
            (",p=1", ""),
        ] {
            assert_eq!(PasswordHash::parse(&HASH.replacen(part, other, 1)), None, "{other}");
        }
        for cut in 0..HASH.len() - 24 {
            assert_eq!(PasswordHash::parse(HASH.get(..cut).unwrap_or_default()), None, "{cut}");
        }
        assert_eq!(format!("{read:?}"), "(hash)");
    }

    #[test]
    fn a_fingerprint_is_read_as_openssl_prints_it() {
        let text = (0..32).map(|byte| format!("{byte:02X}")).collect::<Vec<_>>().join(":");
        let read = fingerprint(&text).expect("whole");
        assert_eq!((read.first(), read.last()), (Some(&0), Some(&31)));
        assert_eq!(fingerprint(&text.to_lowercase().replace(':', "")), Some(read));
        assert_eq!(fingerprint("0001"), None);
        assert_eq!(fingerprint(&text.replace("1F", "1G")), None);
        assert_eq!(fingerprint(&(text + ":00")), None);
    }
}
