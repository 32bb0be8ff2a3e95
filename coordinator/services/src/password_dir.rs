//! Begins a change of the passwords when the files in `matriarch.password_dir` have changed.

use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use anyhow::anyhow;
use matriarch_api::change::log::Author;
use matriarch_api::problem::{Kind, Topic};
use matriarch_api::wall_clock;
use matriarch_config::NodeConfig;
use matriarch_core::operation;
use matriarch_dcs::{KeyringChange, Moment, OperationResult, Revision};
use matriarch_member::password_dir::{GivenPassword, differences, hash};
use matriarch_member::service::ServiceName;
use matriarch_postgres::run_blocking;

use crate::background::Background;
use crate::runner::{Outcome, Service};

/// How often the files are compared.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The pause before a failed change is begun again. Meanwhile other operations can run.
const RETRY_DELAY: Duration = Duration::from_secs(120);

/// In the place of a user in the record of the operation.
const REQUESTER: &str = "matriarch.password_dir";

/// Only the leader begins a change.
#[derive(Default)]
pub struct PasswordDirectory {
    tried: Option<(Vec<GivenPassword>, Moment)>,
}

impl Service for PasswordDirectory {
    const NAME: ServiceName = ServiceName::PasswordDirectory;

    async fn pass(&mut self, background: &Background) -> Outcome {
        let is_used = background.settings().node.matriarch.password_dir.is_some();
        if is_used && background.status().lease.is_some() && background.view().open_operation().is_none() {
            let remedy = "correct that; the cluster keeps its passwords until then";
            let problem =
                |error| Topic::from(Kind::UsePasswordDirectory).because(format!("{error:#}"), remedy);
            begin_change(background, &mut self.tried).await.map_err(problem)?;
        }
        Ok(POLL_INTERVAL)
    }
}

/// True if this file has missed a change: it has a replaced password, and is older than the file in use. A new leader
/// must not undo that change. Blocking.
fn is_outdated(node: &NodeConfig, given: &GivenPassword) -> bool {
    let own = node.keyring.passwords.get(&given.section).and_then(|own| own.file.as_ref()?.metadata().ok());
    let Some((own, file)) = own.zip(given.file.metadata().ok()) else { return false };
    node.keyring.saved.replaced.contains(&hash(given.password.reveal()))
        && (file.ctime(), file.ctime_nsec()) < (own.mtime(), own.mtime_nsec())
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
        background.calls.post(Author { user: REQUESTER.to_owned(), command: "new-passwords".to_owned() });
        *tried = Some((given, Moment::now()));
    }
    Ok(())
}
