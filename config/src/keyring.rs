//! The keyring: the certificate authority and the passwords that the members change together. Each daemon keeps its
//! copy beside the data directory (docs/src/design.md#secrets).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::problem::Problem;
use crate::tree::YamlNode;
use crate::{Secret, read};

/// The name of the file with the authorities that clients trust.
pub const ROOT_FILE: &str = "root.crt";
/// The default of `matriarch.tls.lifetime`.
const LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);
/// The sections whose password all members share.
const SHARED_PASSWORDS: [&str; 5] = [
    "restapi.authentication",
    "raft",
    "postgresql.authentication.superuser",
    "postgresql.authentication.replication",
    "postgresql.authentication.rewind",
];

/// The content of the file `<data_dir>.keyring`. The default is that of a cluster that has none.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Keyring {
    /// Each step of a change has a higher number. 0 in a new cluster.
    pub revision: u64,
    /// Differs between two keyrings with the same revision.
    pub id: String,
    /// The revision with which the last change began. A member that has another one has missed that beginning.
    pub change: u64,
    /// How the members use the authority.
    pub tls: TlsMode,
    /// The key and the certificate of the authority, then the certificates by which earlier authorities have signed
    /// their successors (PEM). Empty if there is none.
    pub authority: String,
    /// Earlier authorities that members still trust (PEM).
    pub former_roots: String,
    /// The old and the new passwords of the last change, by their section of the node's file.
    pub passwords: BTreeMap<String, (String, String)>,
    /// How far that change is.
    pub password_stage: PasswordStage,
    /// The sections whose password any change has replaced. All members have the same one there.
    pub changed_sections: BTreeSet<String>,
    /// Hashes of the passwords that `matriarch.password_dir` has replaced, the newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<String>,
}

impl Keyring {
    /// Begins a change to these passwords: the old and the new one of each section.
    pub fn distribute(&mut self, passwords: BTreeMap<String, (String, String)>) {
        self.changed_sections.extend(passwords.keys().cloned());
        (self.passwords, self.password_stage) = (passwords, PasswordStage::Distributed);
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring(revision {}, {:?}, {:?})", self.revision, self.tls, self.password_stage)
    }
}

/// How the members use the authority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TlsMode {
    /// Not at all.
    #[default]
    Off,
    /// REST and Postgres have a certificate, but members do not require one yet.
    Offered,
    /// Members connect only with TLS, and check the certificate.
    Required,
}

/// How far a change of the passwords is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PasswordStage {
    /// The members know the new passwords, and still use the old ones.
    Distributed,
    /// The members use the new passwords. The store still accepts the old one.
    Switched,
    /// Only the new passwords are valid.
    #[default]
    Retired,
}

/// A password that all members share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedPassword {
    /// The password.
    pub value: Secret,
    /// Its `password_file`, if it has one.
    pub file: Option<PathBuf>,
}

/// The keyring of a node, and the settings that belong to it.
#[derive(Debug, Clone, PartialEq)]
pub struct KeyringConfig {
    /// The saved keyring.
    pub saved: Keyring,
    /// Where it is saved.
    pub file: PathBuf,
    /// The folder of [`ROOT_FILE`] and of this member's certificate.
    pub tls_dir: PathBuf,
    /// The authority with which a node begins that has no keyring yet (`matriarch.tls.authority_file`).
    pub authority_file: Option<PathBuf>,
    /// How long a certificate is valid (`matriarch.tls.lifetime`).
    pub lifetime: Duration,
    /// False if the file of the keyring is missing or damaged.
    pub is_saved: bool,
    /// More host names and addresses for the certificate (`matriarch.tls.names`).
    pub names: Vec<String>,
    /// The passwords of this node that a change replaces, by their section.
    pub passwords: BTreeMap<String, SharedPassword>,
}

impl KeyringConfig {
    /// Reads the settings and the saved keyring. Adds an error if a file that is needed cannot be read.
    pub(crate) fn from_tree(tree: &YamlNode, data_dir: &Path, problems: &mut Vec<Problem>) -> Self {
        let (file, key) = (beside(data_dir, ".keyring"), "matriarch.tls.authority_file");
        let authority_file = read::path(tree, key);
        let data_key = "postgresql.data_dir";
        let about = |flaw: String| format!("has the keyring {} beside it, which {flaw}", file.display());
        let stored = match file
            .exists()
            .then(|| std::fs::read(&file).map(|text| serde_json::from_slice(&text)))
        {
            None => None,
            Some(Ok(Ok(keyring))) => Some(Ok(keyring)),
            Some(Ok(Err(_))) => {
                let advice = "check this disk; another member sends the keyring again";
                problems.push(Problem::warning(
                    &tree.place_of(data_key),
                    data_key,
                    about("is damaged".into()),
                    advice,
                ));
                None
            }
            Some(Err(error)) => {
                let advice = "run this as the user of Postgres, or remove the file: another member then sends it again";
                let found = about(format!("cannot be read: {error}"));
                Some(Err(Problem::error(&tree.place_of(data_key), data_key, found, advice)))
            }
        };
        let is_saved = stored.is_some();
        let saved = stored.unwrap_or_else(|| {
            let unreadable =
                authority_file.as_ref().and_then(|file| Some((file, std::fs::File::open(file).err()?)));
            unreadable.map_or(Ok(Keyring::default()), |(file, error)| {
                let found = format!("names {}, which cannot be read: {error}", file.display());
                Err(Problem::error(&tree.place_of(key), key, found, "copy this file from another member"))
            })
        });
        Self {
            saved: saved.map_err(|problem| problems.push(problem)).unwrap_or_default(),
            is_saved,
            file,
            tls_dir: beside(data_dir, ".tls"),
            authority_file,
            lifetime: read::seconds(tree, "matriarch.tls.lifetime").unwrap_or(LIFETIME),
            names: read::names(tree, "matriarch.tls.names"),
            passwords: shared_passwords(tree),
        }
    }

    /// The file with the key and the certificate of this member.
    #[must_use]
    pub fn server_file(&self) -> PathBuf {
        self.tls_dir.join("server.pem")
    }

    /// The file with the authorities that members and applications trust.
    #[must_use]
    pub fn root_file(&self) -> PathBuf {
        self.tls_dir.join(ROOT_FILE)
    }

    /// Returns the password of the last change that this node does not use for `section`: the new one before the
    /// switch, and the old one after it.
    #[must_use]
    pub fn other_password(&self, section: &str) -> Option<Secret> {
        let (old, new) = self.saved.passwords.get(section)?;
        let is_new = self.passwords.get(section)?.value.reveal() == new;
        Some(Secret::new(if is_new { old } else { new }.clone()))
    }
}

fn shared_passwords(tree: &YamlNode) -> BTreeMap<String, SharedPassword> {
    let password = |section: &str| read::secret(tree, &format!("{section}.password"));
    let own_login = "ctl.authentication";
    let is_shared = password(own_login) == password("restapi.authentication");
    let found = SHARED_PASSWORDS.into_iter().chain(is_shared.then_some(own_login)).filter_map(|section| {
        let file = read::path(tree, &format!("{section}.password_file"));
        Some((section.to_owned(), SharedPassword { value: password(section)?, file }))
    });
    found.collect()
}

/// Returns the file with the authority of the cluster, if this host has one and the node has no certificate of its own.
/// Before the first start of the daemon, it is the one beside `matriarch.tls.authority_file`.
pub(crate) fn root_file(tree: &YamlNode) -> Option<PathBuf> {
    let data_dir =
        read::path(tree, "postgresql.data_dir").filter(|_| tree.at("restapi.certfile").is_none())?;
    let data_dir = std::path::absolute(data_dir).ok()?;
    let file = match beside(&data_dir, ".keyring").exists() {
        true => beside(&data_dir, ".tls").join(ROOT_FILE),
        false => read::path(tree, "matriarch.tls.authority_file")?.with_file_name(ROOT_FILE),
    };
    file.exists().then_some(file)
}

/// Returns the path of the data directory with a suffix.
pub(crate) fn beside(data_dir: &Path, suffix: &str) -> PathBuf {
    let mut name = data_dir.components().collect::<PathBuf>().into_os_string();
    name.push(suffix);
    name.into()
}
