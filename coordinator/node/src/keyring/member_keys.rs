//! The key of this member, and the public keys of the others (docs/src/design.md#secrets).

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use matriarch_config::NodeName;
use matriarch_dcs::PublishedKey;
use matriarch_postgres::{Paths, files, run_blocking};
use serde::{Deserialize, Serialize};

use super::exchange;
use crate::jobs::JobContext;

/// How many of its keys a member keeps. One that was away knows only an earlier one.
const MAX_OWN_KEYS: usize = 16;

/// The content of the file `<data_dir>.key`. It has a copy of the store's records, because a member that has missed a
/// change of the passwords cannot read the store.
#[derive(Default, Serialize, Deserialize)]
pub struct MemberKeys {
    /// The keys of this member, the newest first.
    pub own: Vec<KeyPair>,
    /// The change of the keyring for which the newest key was made.
    change: u64,
    /// The valid keys of all members.
    pub members: BTreeMap<NodeName, PublishedKey>,
    /// For each role, the hash of the only password that its sessions on this member can have used.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) session_passwords: BTreeMap<String, String>,
}

/// An X25519 key, in Base64.
#[derive(Serialize, Deserialize)]
pub struct KeyPair {
    /// The secret half.
    pub private: String,
    /// The half that is in the store.
    pub public: String,
}

impl KeyPair {
    pub(super) fn generate() -> anyhow::Result<Self> {
        let pair = exchange::builder()?.generate_keypair()?;
        Ok(Self { private: BASE64.encode(pair.private), public: BASE64.encode(pair.public) })
    }
}

fn file(paths: &Paths) -> PathBuf {
    paths.beside(".key")
}

impl MemberKeys {
    /// Reads the file. A missing or damaged one has no keys: the member then makes a new one. Blocking.
    pub fn read(paths: &Paths) -> anyhow::Result<Self> {
        match std::fs::read(file(paths)) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes).unwrap_or_default()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error).with_context(|| format!("{} cannot be read", file(paths).display())),
        }
    }

    /// Blocking.
    pub fn save(&self, paths: &Paths) -> anyhow::Result<()> {
        let written = files::write_if_changed(&file(paths), &serde_json::to_vec_pretty(self)?, 0o600);
        written.map(drop).with_context(|| format!("{} cannot be written", file(paths).display()))
    }
}

/// Saves the keys that the store has, and publishes that of this member. Each change of the keyring begins with a new
/// one, so a person who has copied the old one gets nothing.
pub async fn update(context: &JobContext) -> anyhow::Result<()> {
    let (node, view) = (&context.settings.node, &context.view);
    let (paths, change, valid) =
        (context.settings.paths.clone(), node.keyring.saved.change, view.member_keys());
    let save = move || {
        let mut keys = MemberKeys::read(&paths)?;
        if keys.own.is_empty() || keys.change != change {
            keys.own.insert(0, KeyPair::generate()?);
            keys.own.truncate(MAX_OWN_KEYS);
        }
        keys.change = change;
        keys.members = valid;
        keys.save(&paths)?;
        anyhow::Ok(keys.own.swap_remove(0).public)
    };
    let key = run_blocking(move || Ok(save())).await??;
    let own = PublishedKey { key, api_url: node.restapi.api_url() };
    // Of two hosts with this name, only the one that has the member record writes.
    let is_listed = view.members.get(&node.name).is_some_and(|it| it.api_url.as_ref() == Some(&own.api_url));
    if is_listed && view.protection.keys.get(&node.name) != Some(&own) {
        context.dcs.write_member_key(&node.name, &own).await.context("its key cannot be published")?;
    }
    Ok(())
}
