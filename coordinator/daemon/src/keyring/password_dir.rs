//! Changes the passwords of the cluster to those in `matriarch.password_dir`, such as a mounted Secret. The members go
//! on with their own files until the leader has made the change (docs/src/decisions/0174-settings-file.md).

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{anyhow, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use matriarch_api::problem::Kind;
use matriarch_api::wall_clock;
use matriarch_config::{Keyring, NodeConfig, Secret, read_password};
use matriarch_core::operation;
use matriarch_dcs::{KeyringChange, Moment, OperationResult, Revision};
use matriarch_postgres::run_blocking;

use crate::background::Background;

/// How often the files are compared.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The pause before a failed change is begun again. Meanwhile other operations can run.
const RETRY_DELAY: Duration = Duration::from_secs(120);
/// How many replaced passwords the keyring remembers. It must fit into one message of 64 kB.
const MAX_REPLACED: usize = 400;
/// In the place of a user in the record of the operation.
const REQUESTER: &str = "matriarch.password_dir";

/// A password that the cluster does not use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GivenPassword {
    /// Its section in the node's file.
    pub section: String,
    pub file: PathBuf,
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

pub(super) fn hash(password: &str) -> String {
    BASE64.encode(ring::digest::digest(&ring::digest::SHA256, password.as_bytes()))
}

/// Adds the old passwords of the keyring's change to those that were replaced.
pub(super) fn note_replaced(keyring: &mut Keyring) {
    keyring.replaced.splice(0..0, keyring.passwords.values().map(|(old, _)| hash(old)));
    keyring.replaced.truncate(MAX_REPLACED);
}

/// True if this file has missed a change: it has a replaced password, and is older than the file in use. A new leader
/// must not undo that change. Blocking.
fn is_outdated(node: &NodeConfig, given: &GivenPassword) -> bool {
    let own = node.keyring.passwords.get(&given.section).and_then(|own| own.file.as_ref()?.metadata().ok());
    let Some((own, file)) = own.zip(given.file.metadata().ok()) else { return false };
    node.keyring.saved.replaced.contains(&hash(given.password.reveal()))
        && (file.ctime(), file.ctime_nsec()) < (own.mtime(), own.mtime_nsec())
}

/// Runs as long as the daemon. The leader begins the change.
pub async fn keep_applying(background: Background) {
    let mut tried = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let settings = background.settings();
        if settings.node.matriarch.password_dir.is_none() || background.status().lease.is_none() {
            background.problems.clear(Kind::UsePasswordDirectory);
        } else if background.view().open_operation().is_none() {
            let cause = begin_change(&background, &mut tried).await.err().map(|error| format!("{error:#}"));
            let way_out = "correct that; the cluster keeps its passwords until then";
            background.problems.note(Kind::UsePasswordDirectory, cause, way_out);
        }
    }
}

/// Begins the change if one is due. `tried` has the passwords of the last try, and its time.
async fn begin_change(
    background: &Background,
    tried: &mut Option<(Vec<GivenPassword>, Moment)>,
) -> anyhow::Result<()> {
    let (settings, view) = (background.settings(), background.view());
    let node = settings.node.clone();
    let read = move || {
        let given = differences(&node)?;
        match given.iter().find(|given| is_outdated(&node, given)) {
            Some(old) => Err(anyhow!("{} still has an earlier password", old.file.display())),
            None => Ok(given),
        }
    };
    let given = run_blocking(move || Ok(read())).await??;
    if given.is_empty() || settings.cluster.pause || settings.holds_writes {
        return Ok(());
    }
    if tried.as_ref().is_some_and(|(last, at)| *last == given && Moment::now().since(*at) < RETRY_DELAY) {
        return match view.operation.as_ref().and_then(|last| last.value.result.as_ref()) {
            Some(OperationResult::Failed(why)) => Err(anyhow!("{why}")),
            _ => Ok(()),
        };
    }
    let (work, now) =
        (operation::first_step(&view, KeyringChange::Passwords), wall_clock::now().as_millisecond());
    let record = operation::begin(&view, false, REQUESTER.to_owned(), work, None, now.cast_unsigned());
    let guard = view.operation.as_ref().map_or(Revision(0), |last| last.revision);
    if background.dcs.write_operation(&record.map_err(anyhow::Error::msg)?, guard, None).await? {
        let files: Vec<String> = given.iter().map(|given| given.file.display().to_string()).collect();
        tracing::info!("a change of the passwords begins, for {}", files.join(", "));
        *tried = Some((given, Moment::now()));
    }
    Ok(())
}
