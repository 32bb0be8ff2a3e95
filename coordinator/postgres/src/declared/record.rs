//! The record of what has been applied, so that nothing is applied twice.
//!
//! It is the comment of a role. So it is committed with the change itself, and each standby, backup and upgrade has the
//! record that fits its data. All roles can read a comment, so a password is there only as a keyed hash. The key is the
//! password of that role, which cannot log in.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use matriarch_config::Secret;
use matriarch_config::quoting::literal;
use ring::hmac;
use serde::{Deserialize, Serialize};

use super::{Fact, RECORD_ROLE};
use crate::initdb::create_or_alter_role;
use crate::query::PostgresSession;
use crate::roles::scram_secret;
use crate::upgrade::rows;

/// How many earlier passwords of a role are known.
const MAX_PASSWORDS: usize = 100;

/// The content of a password file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PasswordFile {
    /// The password, or its hash.
    pub password: Secret,
    /// When the file was written, since 1970.
    pub written: Duration,
}

/// The passwords that a role has got from its file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Passwords {
    /// Their hashes, the present one last.
    hashes: Vec<String>,
    /// When the last one was applied, since 1970.
    at: Duration,
}

/// What has been applied.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// The facts that were true once, since they were declared.
    pub(super) applied: BTreeSet<Fact>,
    /// Those of them that were true before. They stay so when their declaration is removed.
    pub(super) found: BTreeSet<Fact>,
    passwords: BTreeMap<String, Passwords>,
    /// Shows whether the hashes were made with the present key.
    key_check: String,
    #[serde(skip)]
    key: Option<Secret>,
}

impl Record {
    /// Reads it. `None` if Postgres has none.
    ///
    /// # Errors
    /// If the query fails, or the comment is not a record.
    pub async fn read(session: &PostgresSession) -> anyhow::Result<Option<Self>> {
        let sql = format!(
            "SELECT shobj_description(oid, 'pg_authid'), rolpassword FROM pg_authid WHERE rolname = '{RECORD_ROLE}'"
        );
        let Some([text, key]) = rows(session, &sql).await?.pop().filter(|[text, _]| !text.is_empty()) else {
            return Ok(None);
        };
        let mut record: Self = serde_json::from_str(&text).with_context(|| {
            format!(
                "the comment of the role {RECORD_ROLE} does not say what has been applied (DROP ROLE {RECORD_ROLE} \
                 starts anew)"
            )
        })?;
        record.key = (!key.is_empty()).then(|| Secret::new(key));
        if record.key.is_none() || record.hash("", "") != record.key_check {
            record.lose_key();
        }
        Ok(Some(record))
    }

    /// Makes the next [`Self::create_key`] begin anew. The passwords still count as applied.
    pub(super) fn lose_key(&mut self) {
        self.key = None;
        self.passwords.clear();
    }

    /// Creates the role with its key, unless that exists.
    pub(super) async fn create_key(&mut self, session: &PostgresSession) -> anyhow::Result<()> {
        if self.key.is_none() {
            let random =
                matriarch_api::identity::new_secret().context("the system provides no random numbers")?;
            let key = scram_secret(&random);
            create_or_alter_role(session, RECORD_ROLE, Some(&key), &["NOLOGIN"]).await?;
            self.key = Some(key);
            self.key_check = self.hash("", "");
        }
        Ok(())
    }

    /// Writes it.
    pub(super) async fn write(&self, session: &PostgresSession) -> anyhow::Result<()> {
        let text = literal(&serde_json::to_string(self)?);
        session.simple(&format!("COMMENT ON ROLE {RECORD_ROLE} IS {text}")).await?;
        Ok(())
    }

    fn hash(&self, role: &str, password: &str) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.key.as_ref().map_or("", Secret::reveal).as_bytes());
        let hash = hmac::sign(&key, format!("{role}\0{password}").as_bytes());
        STANDARD_NO_PAD.encode(hash).chars().take(16).collect()
    }

    /// Returns whether this is the last password that was applied. `None` if that is unknown.
    #[must_use]
    pub fn is_last_password(&self, role: &str, password: &Secret) -> Option<bool> {
        Some(*self.passwords.get(role)?.hashes.last()? == self.hash(role, password.reveal()))
    }

    /// True if the file has changed since the last password was applied. That of a new leader may have missed a change
    /// instead.
    pub(super) fn is_new_password(&self, role: &str, file: &PasswordFile) -> bool {
        let hash = self.hash(role, file.password.reveal());
        self.passwords.get(role).is_some_and(|known| file.written > known.at && !known.hashes.contains(&hash))
    }

    /// Notes the present password of a role.
    pub(super) fn note_password(&mut self, role: &str, password: &Secret) {
        let hash = self.hash(role, password.reveal());
        let mut hashes = self.passwords.remove(role).map(|known| known.hashes).unwrap_or_default();
        hashes.retain(|earlier| *earlier != hash);
        hashes.push(hash);
        hashes.drain(..hashes.len().saturating_sub(MAX_PASSWORDS));
        self.passwords.insert(
            role.to_owned(),
            Passwords { hashes, at: matriarch_api::wall_clock::now().as_duration().unsigned_abs() },
        );
    }

    /// Forgets a fact that is no longer declared.
    pub(super) fn forget(&mut self, fact: &Fact) {
        self.applied.remove(fact);
        self.found.remove(fact);
        if let Fact::Password(role) = fact {
            self.passwords.remove(role);
        }
    }
}
