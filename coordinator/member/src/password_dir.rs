//! Changes the passwords of the cluster to those in `matriarch.password_dir`, such as a mounted Secret. The members go
//! on with their own files until the leader has made the change (docs/src/design.md#settings).

use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use matriarch_config::{Keyring, NodeConfig, Secret, read_password};

/// How many replaced passwords the keyring remembers. It must fit into one message of 64 kB.
const MAX_REPLACED: usize = 400;

/// A password that the cluster does not use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GivenPassword {
    /// Its section in the node's file.
    pub section: String,
    /// Its file.
    pub file: PathBuf,
    /// The content of that file.
    pub password: Secret,
}

/// Returns the passwords that differ from those of this node. A missing file changes nothing. Blocking.
///
/// # Errors
/// If a file cannot be read, or has no password.
pub fn differences(node: &NodeConfig) -> anyhow::Result<Vec<GivenPassword>> {
    let Some(dir) = &node.matriarch.password_dir else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    for (section, own) in &node.keyring.passwords {
        let file = dir.join(match section.strip_suffix(".authentication") {
            Some(_) => "restapi",
            None => section.rsplit('.').next().unwrap_or(section),
        });
        match read_password(&file) {
            Ok(password) if password == own.value => {}
            Ok(password) => found.push(GivenPassword { section: section.clone(), file, password }),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => bail!("{} {error}", file.display()),
        }
    }
    Ok(found)
}

/// Returns a digest of a password.
pub fn hash(password: &str) -> String {
    BASE64.encode(ring::digest::digest(&ring::digest::SHA256, password.as_bytes()))
}

/// Adds the old passwords of the keyring's change to those that were replaced.
pub fn note_replaced(keyring: &mut Keyring) {
    keyring.replaced.splice(0..0, keyring.passwords.values().map(|(old, _)| hash(old)));
    keyring.replaced.truncate(MAX_REPLACED);
}

/// Returns 128 random bits as text.
///
/// # Errors
/// If the system has none.
pub fn random() -> anyhow::Result<String> {
    Ok(format!(
        "{:032x}",
        matriarch_api::identity::random().context("the system provides no random numbers")?
    ))
}
