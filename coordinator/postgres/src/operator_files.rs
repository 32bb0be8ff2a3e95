//! The files in a data directory that are not data: settings, access rules, certificates. A restore keeps them as
//! they are now.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, DirEntry};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use crate::{files, paths};

/// How the names of files begin that have the state of a server.
const STATE: [&str; 8] = [
    "PG_VERSION",
    "backup_label",
    "backup_manifest",
    "current_logfiles",
    "postmaster.",
    "recovery.signal",
    "standby.signal",
    "tablespace_map",
];
/// A larger file is a log or a core dump. In bytes.
const MAX_SIZE: u64 = 16 << 20;

/// Copies these files from the data directory `from` into the data directory `to`: those at the top, and the folders
/// that have a file `*.conf` or that a parameter names. Removes each file `*.conf` that only `to` has.
pub fn copy(from: &Path, to: &Path, parameters: &BTreeMap<String, String>) -> io::Result<()> {
    let mut parameters = parameters.clone();
    parameters.retain(|name, _| !name.ends_with("_directory"));
    let named = paths::names_in_parameters(from, &parameters);
    copy_folder(from, to, &|entry| {
        let (name, path) = (entry.file_name(), entry.path());
        let text = name.to_string_lossy();
        if !path.is_dir() {
            return !is_state(&text);
        }
        let has_conf = |folder: fs::ReadDir| folder.flatten().any(|entry| is_conf(&entry.file_name()));
        named.contains(&name) || (!text.starts_with("pg_") && fs::read_dir(path).is_ok_and(has_conf))
    })
}

/// True if a file with this name has the state of a server.
pub fn is_state(name: &str) -> bool {
    STATE.iter().any(|start| name.starts_with(start))
}

fn is_conf(name: &OsStr) -> bool {
    name.as_encoded_bytes().ends_with(b".conf")
}

fn copy_folder(from: &Path, to: &Path, is_wanted: &dyn Fn(&DirEntry) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(to)? {
        let entry = entry?;
        if is_conf(&entry.file_name()) && fs::symlink_metadata(from.join(entry.file_name())).is_err() {
            files::remove(&entry.path())?;
        }
    }
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if paths::is_runtime_file(&entry) || !is_wanted(&entry) {
            continue;
        }
        let (found, source, target) = (entry.metadata()?, entry.path(), to.join(entry.file_name()));
        if found.is_dir() {
            if target.is_symlink() {
                files::remove(&target)?;
            }
            fs::create_dir_all(&target)?;
            fs::set_permissions(&target, found.permissions())?;
            copy_folder(&source, &target, &|_| true)?;
        } else if found.is_symlink() && (target.is_symlink() || !target.is_dir()) {
            files::remove(&target)?;
            symlink(fs::read_link(&source)?, &target)?;
        } else if found.is_file() && found.len() <= MAX_SIZE {
            files::write(&target, &fs::read(&source)?, found.permissions().mode() & 0o777)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_and_certificates_are_copied_and_data_are_not() {
        let dir = tempfile::tempdir().unwrap();
        let [now, then] = ["now", "then"].map(|name| dir.path().join(name));
        let kept = ["pg_hba.conf", "server.key", "conf.d/a.conf", "tls/server.crt"];
        let data = ["PG_VERSION", "backup_label.old", "base/1", "cstore/1", "log/today"];
        for (root, text) in [(&now, "now"), (&then, "then")] {
            for file in kept.iter().chain(&data).map(|name| root.join(name)) {
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, text).unwrap();
            }
        }
        fs::write(then.join("conf.d/removed.conf"), "then").unwrap();
        symlink("/etc/pg_ident.conf", now.join("pg_ident.conf")).unwrap();
        let parameters = [("ssl_cert_file", "tls/server.crt"), ("log_directory", "log")];
        copy(&now, &then, &parameters.map(|(name, value)| (name.to_owned(), value.to_owned())).into())
            .unwrap();
        assert_eq!(kept.map(|name| fs::read_to_string(then.join(name)).unwrap()), ["now"; 4]);
        assert_eq!(data.map(|name| fs::read_to_string(then.join(name)).unwrap()), ["then"; 5]);
        assert!(!then.join("conf.d/removed.conf").exists() && then.join("pg_ident.conf").is_symlink());
    }
}
