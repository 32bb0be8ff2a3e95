//! Writes the keyring and the files that follow from it. All functions block.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use matriarch_api::tls::ServerFiles;
use matriarch_config::{Keyring, NodeConfig, PasswordStage, ROOT_FILE, TlsMode};
use matriarch_postgres::files;
use rustls::pki_types::ServerName;

use super::authority::Authority;

/// The start of the first line of a member's certificate file. A change of the setting renews the certificate.
const LIFETIME_LINE: &str = "matriarch.tls.lifetime in seconds: ";

/// Prepares the files at the daemon's start. The first one makes the keyring from `matriarch.tls.authority_file`.
pub fn prepare(node: &NodeConfig) -> anyhow::Result<()> {
    let config = &node.keyring;
    let Some(file) = config.authority_file.as_ref().filter(|_| !config.is_saved) else {
        // With a full disk, the old certificate may still be good. The daemon tries again and reports it.
        return renew(node, &config.saved)
            .map(drop)
            .or_else(|error| config.server_file().exists().then_some(()).ok_or(error));
    };
    let read = std::fs::read_to_string(file).map_err(Into::into).and_then(|text| Authority::read(&text));
    let authority =
        read.with_context(|| format!("{} cannot be used: copy it from another member", file.display()))?;
    let keyring = Keyring {
        id: authority.id(),
        tls: TlsMode::Required,
        authority: authority.text(),
        ..Keyring::default()
    };
    save(node, &keyring)
}

/// Saves a keyring. It is written last, so that an interrupted call is repeated.
pub fn save(node: &NodeConfig, keyring: &Keyring) -> anyhow::Result<()> {
    let config = &node.keyring;
    if keyring.password_stage != PasswordStage::Distributed {
        let mut due = BTreeMap::new();
        for (section, (old, new)) in &keyring.passwords {
            if config.passwords.get(section).is_some_and(|own| own.value.reveal() == old) {
                due.insert(section.clone(), new.clone());
            }
        }
        write_passwords(node, &due)?;
    }
    renew(node, keyring)?;
    // Keep the folder current that people copy to new hosts. It may be read-only, and members do not depend on it.
    if let Some(file) = config.authority_file.as_ref().filter(|_| keyring.revision > 0)
        && let Ok(authority) = Authority::read(&keyring.authority)
        && let Err(error) = write_authority(file, &authority)
    {
        tracing::warn!("{error:#}: it keeps an earlier authority");
    }
    write(&config.file, &serde_json::to_string_pretty(keyring)?, 0o600)
}

/// Writes these passwords into the files of their sections. A password without a file stays.
pub fn write_passwords(node: &NodeConfig, passwords: &BTreeMap<String, String>) -> anyhow::Result<()> {
    for (section, own) in &node.keyring.passwords {
        if let (Some(new), Some(file)) = (passwords.get(section), &own.file)
            && own.value.reveal() != new
        {
            write(&target(file), &format!("{new}\n"), 0o600)?;
        }
    }
    Ok(())
}

/// Writes the file of an authority, and its certificate beside it. Returns both paths.
pub fn write_authority(file: &Path, authority: &Authority) -> anyhow::Result<[PathBuf; 2]> {
    let root = file.with_file_name(ROOT_FILE);
    write(&root, authority.root(), 0o644)?;
    write(file, &authority.text(), 0o600)?;
    Ok([file.to_owned(), root])
}

/// Writes the trusted authorities, and a new certificate unless the present one is good for two thirds of its
/// lifetime. Returns true if a file has changed.
pub fn renew(node: &NodeConfig, keyring: &Keyring) -> anyhow::Result<bool> {
    let config = &node.keyring;
    if keyring.tls == TlsMode::Off {
        // Clients on this host use HTTPS while this file exists.
        return Ok(config.root_file().exists() && files::remove(&config.root_file())?);
    }
    let authority = Authority::read(&keyring.authority)
        .with_context(|| format!("{} is damaged", config.file.display()))?;
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o755).create(&config.tls_dir);
    made.with_context(|| format!("{} cannot be created", config.tls_dir.display()))?;
    let roots = format!("{}{}", authority.root(), keyring.former_roots);
    let is_other_root =
        std::fs::read_to_string(config.root_file()).ok().is_none_or(|present| present != roots);
    write(&config.root_file(), &roots, 0o644)?;

    let (file, mut names) = (config.server_file(), names(node));
    names.retain(|name| authority.signs_for(name));
    let now = Duration::from_secs(matriarch_api::wall_clock::unix_time());
    let first_line = format!("{LIFETIME_LINE}{}\n", config.lifetime.as_secs());
    let check = || {
        let present = std::fs::read_to_string(&file)?;
        authority.check(&present, &names, now + config.lifetime * 2 / 3)?;
        matriarch_api::tls::server(&ServerFiles::of_one_file(file.clone()))?;
        anyhow::Ok(present.starts_with(&first_line) || !present.starts_with(LIFETIME_LINE))
    };
    if check().unwrap_or(false) {
        return Ok(is_other_root);
    }
    let end = now.saturating_add(config.lifetime).min(Duration::from_secs(u32::MAX.into()));
    let why = match std::fs::read_to_string(&file) {
        Ok(present) if authority.check(&present, &names, now).is_ok() => "the last one is renewed",
        Ok(_) => "the last one has expired, is damaged, or is for another authority or address",
        Err(_) => "there was none",
    };
    write(&file, &(first_line + &authority.issue(node.name.as_str(), &names, end)?), 0o600)?;
    let end = jiff::Timestamp::from_second(end.as_secs().cast_signed())?;
    tracing::info!("this member has a new certificate until {end} in {}: {why}", file.display());
    Ok(true)
}

/// Returns the names under which clients reach this member.
pub fn names(node: &NodeConfig) -> BTreeSet<String> {
    let addresses = [&node.restapi.connect_address, &node.postgresql.connect_address, &node.restapi.listen];
    let hosts =
        addresses.into_iter().filter(|address| !address.is_any()).chain(&node.postgresql.proxy_address);
    let own = hosts.map(|address| address.host.as_str()).chain(["localhost", "127.0.0.1", "::1"]);
    let all = own.chain(node.keyring.names.iter().map(String::as_str));
    let valid = all.map(|name| name.trim_end_matches('.')).filter(|name| ServerName::try_from(*name).is_ok());
    valid.map(str::to_owned).collect()
}

/// Returns the cause and the way out if the certificate of this member lacks one of its names.
pub fn lacking_names(node: &NodeConfig) -> Option<(String, &'static str)> {
    let keyring = &node.keyring.saved;
    let authority = Authority::read(&keyring.authority).ok().filter(|_| keyring.tls != TlsMode::Off)?;
    let lacking: Vec<String> = names(node).into_iter().filter(|name| !authority.signs_for(name)).collect();
    let way_out = match lacking.iter().all(|name| authority.permits(name)) {
        true => "copy <data_dir>.tls/root.crt to all clients, and then run matriarchctl tls new-names",
        false => "run matriarchctl tls new-authority",
    };
    let cause = format!(
        "clients may not trust the authority for {}, so a driver that checks the name fails",
        lacking.join(", ")
    );
    (!lacking.is_empty()).then_some((cause, way_out))
}

/// Returns true if a password file can be replaced.
pub fn is_writable(file: &Path) -> bool {
    let file = target(file);
    file.is_file()
        && file
            .parent()
            .is_some_and(|folder| rustix::fs::access(folder, rustix::fs::Access::WRITE_OK).is_ok())
}

/// Follows links, because the file behind one may have other readers.
fn target(file: &Path) -> PathBuf {
    file.canonicalize().unwrap_or_else(|_| file.to_owned())
}

fn write(file: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    let written = files::write_if_changed(file, text.as_bytes(), mode);
    written.map(drop).with_context(|| format!("{} cannot be written", file.display()))
}
