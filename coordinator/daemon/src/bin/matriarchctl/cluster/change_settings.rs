//! Sends new settings of the cluster to a member, and tells their author the verdict.

use std::time::Duration;

use anyhow::{Context as _, bail};
use matriarch_api::change::promotion::record_promotion;
use matriarch_api::change::verdict::{ChangeState, ChangeVerdict, StoredChange, goes_silent};
use matriarch_api::change::{ChangeError, IfIgnored, MERGE_TRIES, check, log};
use matriarch_api::command::config::{CHANGE_CONFIG, NewSettings};
use matriarch_config::change::difference;
use matriarch_config::patch;
use matriarch_dcs::{ClusterView, StoreError};
use serde_json::{Value, json};

use crate::cluster::members::leader_first;
use crate::cluster::{ClusterAccess, author, select};
use crate::output::prompt::note;
use crate::output::report;

/// Timeout for a member to have the settings tested and applied.
const TIMEOUT: Duration = Duration::from_secs(120);
/// How long this command waits for the members itself, and for a store that has lost its leader.
const OWN_TIMEOUT: Duration = Duration::from_secs(10);

/// An end of the command with an exit status other than 0 and 1.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct Unfinished {
    /// The exit status.
    pub status: u8,
    text: &'static str,
}

const UNKNOWN: Unfinished = Unfinished {
    status: 3,
    text: "it is not known whether the settings were changed: see matriarchctl changes",
};

/// Writes settings that were made from those of `view`. A member tests them with all servers. If none answers, they
/// are written into the store.
///
/// # Errors
/// If they are refused, or it is not known whether they were written.
pub async fn send(
    access: &ClusterAccess,
    view: &ClusterView,
    after: Value,
    command: &str,
) -> anyhow::Result<ChangeVerdict> {
    let revision = view.config.as_ref().map(|config| config.revision).unwrap_or_default();
    let settings = after.as_object().cloned().unwrap_or_default();
    let request = NewSettings { settings, revision: revision.0, command: Some(command.to_owned()) };
    // The revision lets only one write happen, so the next member can be asked after any failure.
    for member in leader_first(&access.read_state().await?) {
        let Ok(url) = select::api_url(member) else { continue };
        let answer = tokio::select! {
            answer = access.send(member, &CHANGE_CONFIG, &request, TIMEOUT) => answer,
            () = goes_silent(access.rest().client(), url) => continue,
        };
        match answer {
            Ok(answer) if answer.code == 200 => return answer.document(),
            Ok(answer) if answer.code == 409 => bail!(ChangeError::Conflict),
            Ok(answer) if answer.code < 500 => {
                let why = answer.body.trim().trim_end_matches("; nothing was changed");
                bail!("{why}{}; nothing was changed", answer.advice())
            }
            // It runs Patroni, has no access to the store, or has died.
            Ok(_) | Err(_) => {}
        }
    }
    write_directly(access, view, after, command).await
}

/// The same for a change of single settings. If another change is faster, this one is made on top of it.
///
/// # Errors
/// As for [`send`].
pub async fn send_merging(
    access: &ClusterAccess,
    mut view: ClusterView,
    mut after: Value,
    command: &str,
) -> anyhow::Result<ChangeVerdict> {
    let own = difference::way_back(&after, check::settings_of(&view));
    for _ in 1..MERGE_TRIES {
        match send(access, &view, after, command).await {
            Err(error) if matches!(error.downcast_ref(), Some(ChangeError::Conflict)) => {}
            done => return done,
        }
        view = access.view().await?;
        after = check::settings_of(&view).clone();
        patch::merge(&mut after, &own);
    }
    send(access, &view, after, command).await
}

async fn write_directly(
    access: &ClusterAccess,
    view: &ClusterView,
    mut after: Value,
    command: &str,
) -> anyhow::Result<ChangeVerdict> {
    let mut warnings = check::check(view, &after, IfIgnored::Refuse)?.warnings;
    let (store, present) = (access.store(), access.view().await.context(UNKNOWN)?);
    let is_written = patch::same(check::settings_of(&present), &after);
    record_promotion(view, &mut after);
    let revision = match present.config.as_ref().filter(|_| is_written) {
        Some(config) => config.revision,
        None => match log::write(store, view, (&author(command), &after), Vec::new()).await {
            Err(ChangeError::Store(error @ StoreError::Unknown(_))) => return Err(error).context(UNKNOWN),
            written => written?,
        },
    };
    if !is_written && view.members.values().any(|member| member.settings.is_some()) {
        warnings.push("no member has answered, so no server has tested these settings".to_owned());
    }
    let stored = StoredChange { revision, ..StoredChange::default() };
    Ok(ChangeVerdict {
        warnings,
        ..stored.verdict(store, access.rest().client(), &present, OWN_TIMEOUT).await
    })
}

/// Prints a verdict. With `is_detailed`, a restart that is still needed has an exit status of its own.
///
/// # Errors
/// Unless the members use the settings, or will after a restart.
pub fn tell(verdict: &ChangeVerdict, is_detailed: bool) -> anyhow::Result<()> {
    report::note_result(|| json!(verdict));
    verdict.warnings.iter().for_each(|warning| note(format!("Warning: {warning}")));
    if verdict.state == ChangeState::Refused {
        bail!("{}", verdict.text);
    }
    if !verdict.text.is_empty() {
        note(&verdict.text);
    }
    match verdict.state {
        ChangeState::Unconfirmed => {
            bail!(Unfinished { status: 3, text: "the settings are stored, but not in force everywhere" })
        }
        ChangeState::Pending => bail!(Unfinished { status: 3, text: "the settings are not applied yet" }),
        ChangeState::NeedsRestart | ChangeState::Restarting if is_detailed => {
            bail!(Unfinished { status: 4, text: "the settings wait for a restart" })
        }
        _ => Ok(()),
    }
}
