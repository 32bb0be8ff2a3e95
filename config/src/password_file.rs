//! Reads passwords from the files that `password_file` names. They can belong to systemd
//! (`LoadCredential=`) or to another program that changes passwords.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::problem::Problem;
use crate::tree::{YamlNode, YamlValue};
use crate::{Secret, read, text_file};

const SCRAM: &str = "SCRAM-SHA-256$";

/// Sections that have a `password`.
pub(crate) const SECTIONS: [&str; 10] = [
    "restapi.authentication",
    "ctl.authentication",
    "etcd3",
    "etcd",
    "raft",
    "raft.witnesses",
    "postgresql.authentication.superuser",
    "postgresql.authentication.replication",
    "postgresql.authentication.rewind",
    "pgbouncer",
];

/// A path below it is in the directory that systemd makes for the credentials of the service.
const CREDENTIALS: &str = "$CREDENTIALS_DIRECTORY";

/// Writes the text of each file into the tree as `password`. Returns one problem for each file that
/// has no password. `credentials` is the value of `CREDENTIALS_DIRECTORY`.
pub(crate) fn insert(tree: &mut YamlNode, credentials: Option<&str>) -> Vec<Problem> {
    SECTIONS.iter().filter_map(|section| insert_one(tree, section, credentials).err()).collect()
}

/// Returns the files that hold passwords and keys.
pub(crate) fn secret_files(tree: &YamlNode) -> Vec<PathBuf> {
    let keys = ["matriarch.tls.authority_file", "restapi.keyfile", "ctl.keyfile", "raft.key", "etcd3.key"];
    let keys =
        SECTIONS.iter().map(|section| format!("{section}.password_file")).chain(keys.map(str::to_owned));
    let keys = keys.chain(["bootstrap.dcs.backup.credentials_file".to_owned()]);
    keys.filter_map(|key| read::path(tree, &key)).collect()
}

/// The file, with `$CREDENTIALS_DIRECTORY` replaced. `None` if systemd has not set this variable.
fn located(file: PathBuf, credentials: Option<&str>) -> Option<PathBuf> {
    match file.strip_prefix(CREDENTIALS) {
        Ok(name) => credentials.map(|dir| Path::new(dir).join(name)),
        Err(_) => Some(file),
    }
}

/// Reads a file that has one password with which the members log in.
///
/// # Errors
/// The kind of the system's error, or `InvalidData`. The text completes a sentence that begins with the file.
pub fn read_password(file: &Path) -> io::Result<Secret> {
    let password = read_role_password(file)?;
    if is_password_hash(&password) {
        let why = "has the hash of a password, but the members need the password itself";
        return Err(io::Error::new(ErrorKind::InvalidData, why));
    }
    Ok(password)
}

/// Reads the file of a declared role. It may have the hash of the password instead.
///
/// # Errors
/// As for [`read_password`].
pub fn read_role_password(file: &Path) -> io::Result<Secret> {
    let text = text_file::read(file)
        .map_err(|error| io::Error::new(error.kind(), format!("cannot be read: {error}")))?;
    parse_password(&text)
}

/// Returns the password in the content of a file, or of a key of a Kubernetes Secret.
///
/// # Errors
/// If it is not one line, or has what an editor does not show. The message continues a sentence that begins with the
/// source.
pub fn parse_password(text: &str) -> io::Result<Secret> {
    // Editors and `echo` write a line break at the end.
    let text = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    let why = if text.is_empty() || text.contains('\n') {
        "is empty or has several lines"
    } else if text.trim() != text {
        "has a space or a tab before or after the password"
    } else if text.contains(['\0', '\r']) {
        "has a control character"
    } else if text.starts_with(SCRAM) && !is_scram_secret(text) {
        "has an incomplete SCRAM hash"
    } else {
        return Ok(Secret::new(text.to_owned()));
    };
    Err(io::Error::new(ErrorKind::InvalidData, why))
}

/// True if Postgres would store this text as it is, because it looks like `rolpassword`.
#[must_use]
pub fn is_password_hash(password: &Secret) -> bool {
    let is_digest =
        |hex: &str| hex.len() == 32 && hex.bytes().all(|byte| b"0123456789abcdef".contains(&byte));
    is_scram_secret(password.reveal()) || password.reveal().strip_prefix("md5").is_some_and(is_digest)
}

/// The form is `SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey` (RFC 5803).
fn is_scram_secret(text: &str) -> bool {
    let parts: Vec<&str> = text.strip_prefix(SCRAM).unwrap_or_default().split([':', '$']).collect();
    let [rounds, salt, stored, server] = parts[..] else { return false };
    let length = |part: &str| STANDARD.decode(part).map_or(0, |bytes| bytes.len());
    rounds.parse::<u32>().is_ok() && length(salt) > 0 && length(stored) == 32 && length(server) == 32
}

fn insert_one(tree: &mut YamlNode, section: &str, credentials: Option<&str>) -> Result<(), Problem> {
    let (key, password) = (format!("{section}.password_file"), format!("{section}.password"));
    let Some(file) = read::path(tree, &key) else { return Ok(()) };
    let place = tree.place_of(&key);
    let wrong = |found: String, advice: &str| Problem::error(&place, &key, found, advice);
    if read::text(tree, &password).is_some() {
        return Err(wrong(format!("is set together with {password}"), "remove one of them"));
    }
    let Some(file) = located(file, credentials) else {
        let found = format!("begins with {CREDENTIALS}, which is only set for a systemd service");
        let advice =
            "write the path that other programs can read too: /run/credentials/matriarch.service/NAME";
        return Err(wrong(found, advice));
    };
    let text = read_password(&file).map_err(|error| {
        let advice = match error.kind() {
            ErrorKind::InvalidData => "put only the password in this file, on a single line",
            _ => "write the path of a file that this user may read",
        };
        wrong(format!("names {}, which {error}", file.display()), advice)
    })?;
    let text = text.reveal();
    tree.put(
        &password,
        YamlNode { place: place.clone(), shape: YamlValue::Text { text: text.to_owned(), plain: false } },
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_one_line() {
        assert_eq!(parse_password("a b\r\n").ok().as_ref().map(Secret::reveal), Some("a b"));
        for text in ["", "\n", "a\nb"] {
            assert!(parse_password(text).is_err(), "{text:?}");
        }
    }
}
