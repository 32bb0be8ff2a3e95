//! `move-rules`: moves the access rules from the file of this host's node into the settings of the cluster.

use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use http::Method;
use matriarch_api::change::check::settings_of;
use matriarch_config::change::move_rules::{SplitFile, split};
use matriarch_config::{patch, text_file};

use crate::cluster::settings::CtlSettings;
use crate::cluster::{ClusterAccess, change_settings};
use crate::output::prompt::say;

const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Each step can be repeated, and the rules in force are the same after each.
///
/// # Errors
/// If the members have different rules, or the file cannot be written.
pub async fn move_rules(settings: &CtlSettings) -> anyhow::Result<()> {
    let file = settings.source.node_file();
    let name = file.display();
    let text = text_file::read(&file)
        .with_context(|| format!("{name} cannot be read: name the node's file with -c"))?;
    let Some(SplitFile { rules, rest }) = split(&text, &file).map_err(|problem| anyhow!("{problem:#}"))?
    else {
        return say(format!("{name} has no access rules of its own"));
    };
    let own = settings.source.load()?.own_api.with_context(|| format!("{name} is not the file of a node"))?;
    let access = ClusterAccess::open(settings, None).await?;
    let view = access.view().await?;
    let mut after = settings_of(&view).clone();
    ensure!(
        after.is_object(),
        "the settings of the cluster are missing, or cannot be read: see matriarchctl list"
    );
    // A member whose file has other rules refuses them.
    if patch::merge(&mut after, &rules) {
        let verdict = change_settings::send(&access, &view, after, "move-rules").await;
        change_settings::tell(&verdict.context("first give all files the same rules, and reload")?, false)?;
    }
    replace(&file, &rest)
        .with_context(|| format!("{name} was not changed: run this as its owner, or as root"))?;
    let answer = access.rest().ask(&own, Method::POST, "reload", None, RELOAD_TIMEOUT).await;
    let answer =
        answer.context("the rules are moved, but this member has not reloaded: run matriarchctl reload")?;
    ensure!(answer.code < 300, "the rules are moved, but this member has not reloaded: {answer}");
    say(format!("The rules are settings of the cluster now, and {name} no longer has them"))
}

/// Replaces a file in one step. Its owner and permissions stay, and so does a link to it.
#[allow(clippy::disallowed_methods, reason = "it is one file of the operator, and no data")]
fn replace(file: &Path, text: &str) -> std::io::Result<()> {
    let file = file.canonicalize()?;
    let (old, next) = (file.metadata()?, file.with_extension("moving"));
    let mut new = std::fs::File::options().write(true).create_new(true).mode(0o600).open(&next)?;
    let written = (|| {
        new.write_all(text.as_bytes())?;
        std::os::unix::fs::fchown(&new, Some(old.uid()), Some(old.gid()))?;
        new.set_permissions(old.permissions())?;
        new.sync_all()?;
        std::fs::rename(&next, &file)
    })();
    written.inspect_err(|_| drop(std::fs::remove_file(&next)))
}
