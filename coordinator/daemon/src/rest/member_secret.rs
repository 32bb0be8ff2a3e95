//! The secret that members use to authenticate to each other over REST. It is in the store, and in
//! a file next to the data directory for `matriarchctl` on this host.

use std::path::PathBuf;
use std::time::Duration;

use matriarch_api::client::RestClient;
use matriarch_api::problem::Kind;
use matriarch_config::Secret;
use matriarch_dcs::{Dcs, StoreError, WatchedView};
use matriarch_member::problems::Problems;
use matriarch_postgres::files;
use tokio::sync::watch;

/// Delay after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The parts that the task needs.
pub struct SecretTask {
    /// The store.
    pub dcs: Dcs,
    /// The watched view of the store.
    pub seen: watch::Receiver<WatchedView>,
    /// HTTP client for the other members.
    pub client: RestClient,
    /// The file next to the data directory.
    pub file: PathBuf,
    /// Work that fails repeatedly.
    pub problems: Problems,
}

impl SecretTask {
    /// Watches the secret in the store and creates one if there is none.
    pub async fn run(mut self) {
        let mut known = None;
        loop {
            let view = self.seen.borrow_and_update().view.clone();
            if let Some(view) = view {
                self.client.set_members(&view);
                match &view.protection.secret {
                    Some(secret) if known.as_ref() != Some(secret) => {
                        if known.is_some() {
                            tracing::info!(
                                "the secret of the members was replaced: the REST API accepts only the new one"
                            );
                        }
                        self.apply(secret).await;
                        known = Some(secret.clone());
                    }
                    Some(_) => {}
                    None if view.is_known() => {
                        let written = match matriarch_api::identity::new_secret() {
                            Some(secret) => self.dcs.write_secret(&secret).await.map(drop),
                            None => {
                                Err(StoreError::Refused("the system provides no random numbers".to_owned()))
                            }
                        };
                        if let Err(error) = written {
                            self.problems.note(
                                Kind::WriteSecret,
                                Some(&error),
                                "check whether the store takes writes",
                            );
                            tokio::time::sleep(RETRY_DELAY).await;
                            continue;
                        }
                        self.problems.clear(Kind::WriteSecret);
                    }
                    None => {}
                }
            }
            if self.seen.changed().await.is_err() {
                return;
            }
        }
    }

    async fn apply(&self, secret: &Secret) {
        let (file, text) = (self.file.clone(), secret.reveal().to_owned());
        let written =
            tokio::task::spawn_blocking(move || files::replace_if_changed(&file, text.as_bytes(), 0o600));
        let failed = written.await.ok().and_then(Result::err);
        let failed = failed.map(|error| format!("{} cannot be written: {error}", self.file.display()));
        if let Some(why) = &failed {
            tracing::warn!(
                "{why}; while the store does not answer, matriarchctl on this host needs restapi.authentication"
            );
        }
        self.problems.note(
            Kind::SaveSecret,
            failed,
            "make matriarch's user the owner of its directory, or set restapi.authentication",
        );
    }
}
