//! The state of a change of the certificates or passwords. The secrets themselves are never in the store.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

/// A change of the keyring in several steps. Each step begins when all members use the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialsChange {
    /// What changes.
    pub change: KeyringChange,
    /// The number of the step, from 0.
    pub step: usize,
    /// The revision that the keyring gets in this step.
    pub revision: u64,
}

/// What an operator can change in the keyring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyringChange {
    /// Members get certificates, and then require them.
    TlsOn,
    /// The way back.
    TlsOff,
    /// A new certificate authority replaces the present one.
    Authority,
    /// The certificates get the names that the last new authority has added.
    Names,
    /// New passwords replace the present ones.
    Passwords,
}

/// One step of a change. Members that are one step apart can still reach each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyringStep {
    /// Members check that the change does no harm. Nothing changes yet.
    Check,
    /// Members have a certificate, and do not require one.
    OfferTls,
    /// Members require certificates.
    RequireTls,
    /// Members have no certificate.
    EndTls,
    /// Members get certificates of a new authority, and still trust the old one.
    NewAuthority,
    /// Members trust only the new authority.
    RetireAuthority,
    /// Members get certificates with all their names.
    UseNames,
    /// Members learn the new passwords.
    DistributePasswords,
    /// Members use the new passwords, and the leader gives them to the roles of Postgres.
    SwitchPasswords,
    /// The store refuses its old password.
    RetirePasswords,
    /// The leader replaces the secret of the members, which the old password of the store could read.
    NewSecret,
}

impl KeyringChange {
    /// Its steps, in their order.
    #[must_use]
    pub fn steps(self) -> &'static [KeyringStep] {
        use KeyringStep as S;
        match self {
            Self::TlsOn => &[S::Check, S::OfferTls, S::RequireTls],
            Self::TlsOff => &[S::Check, S::OfferTls, S::EndTls],
            Self::Authority => &[S::Check, S::NewAuthority, S::RetireAuthority],
            Self::Names => &[S::Check, S::UseNames],
            Self::Passwords => {
                &[S::Check, S::DistributePasswords, S::SwitchPasswords, S::RetirePasswords, S::NewSecret]
            }
        }
    }

    /// Its name in sentences.
    #[must_use]
    pub fn title(self) -> &'static str {
        match self {
            Self::TlsOn => "start of TLS",
            Self::TlsOff => "end of TLS",
            Self::Authority => "change of the authority",
            Self::Names => "change of the names",
            Self::Passwords => "change of the passwords",
        }
    }
}

impl CredentialsChange {
    /// The present step. `None` if a newer version has more steps.
    #[must_use]
    pub fn step(&self) -> Option<KeyringStep> {
        self.change.steps().get(self.step).copied()
    }
}

/// Prints the step.
impl fmt::Display for CredentialsChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.step() {
            Some(KeyringStep::Check) => "members check that they are ready",
            Some(KeyringStep::OfferTls) => "members offer TLS, and do not require it",
            Some(KeyringStep::RequireTls) => "members begin to require TLS",
            Some(KeyringStep::EndTls) => "members stop offering TLS",
            Some(KeyringStep::NewAuthority) => "members get certificates of the new authority",
            Some(KeyringStep::RetireAuthority) => "members stop trusting the old authority",
            Some(KeyringStep::UseNames) => "members get certificates with all their names",
            Some(KeyringStep::DistributePasswords) => "members receive the new passwords",
            Some(KeyringStep::SwitchPasswords) => "members and roles switch to the new passwords",
            Some(KeyringStep::RetirePasswords) => "members stop accepting the old passwords",
            Some(KeyringStep::NewSecret) => "members get a new secret",
            None => "this version of matriarch does not know the step",
        })
    }
}

/// What a member publishes about its keyring. Patroni does not write this.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberKeyring {
    /// The revision of the keyring.
    pub revision: u64,
    /// Its identifier; empty if the member has none.
    pub id: String,
    /// True if its Postgres has a certificate of the cluster's authority.
    pub tls: bool,
    /// During a change: true if the member has checked that the keyring works.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub in_force: bool,
    /// During a change: the names for its certificate.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub names: BTreeSet<String>,
    /// During a change: why it does not work, and what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

impl MemberKeyring {
    /// True if there is nothing to publish.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        *self == Self::default()
    }
}
