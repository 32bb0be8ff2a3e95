//! Keeps the keyring of this node: fetches a newer one, makes the steps of a change on the leader, and renews the
//! certificate. One piece of work runs at a time, beside the jobs, so it never delays a failover
//! (docs/src/decisions/0155-keyring.md).

use std::time::Duration;

use anyhow::Context as _;
use matriarch_api::client::CallError;
use matriarch_api::command::CommandReply;
use matriarch_config::{Keyring, NodeName, TlsMode};
use matriarch_core::operation::{KeyringDuty, keyring_duty, open_change};
use matriarch_dcs::{CredentialsChange, Epoch, Member, MemberKeyring, Moment};
use matriarch_postgres::run_blocking;
use tokio::task::JoinSet;

use crate::jobs::JobContext;
use crate::keyring::{files, steps};
use crate::node::Node;

/// The longest time between two checks of the certificates.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The same while the certificate of a member is refused.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Names of this work in the list of retries.
const UPDATE: &str = "use the certificates and passwords of the cluster";
const VERIFY: &str = "check the certificates of the other members";

/// The work on the keyring.
#[derive(Default)]
pub struct KeyringWorker {
    running: JoinSet<(KeyringWork, anyhow::Result<bool>)>,
    /// When the certificates are checked next.
    pub check_at: Moment,
    retry_at: Moment,
    /// The last state that was confirmed.
    confirmed: Option<KeyringState>,
    /// Why the last work failed.
    problem: Option<String>,
    /// What the member record says.
    pub published: MemberKeyring,
}

/// The keyring in force, and the epoch in which this node is the primary.
#[derive(Debug, Clone, PartialEq)]
struct KeyringState {
    id: String,
    primary_in: Option<Epoch>,
}

#[derive(Debug, Clone)]
enum KeyringWork {
    /// Take the keyring of this member.
    Fetch(NodeName, Box<Member>),
    /// Make the keyring of this step.
    Step(CredentialsChange),
    /// Check that the keyring works, for the step that it belongs to.
    Confirm(KeyringState, Option<CredentialsChange>),
    /// Renew the certificate if it is due, and check those of the others.
    Renew,
}

impl KeyringWork {
    /// Does the work. Returns true if files have changed.
    async fn run(&self, context: &JobContext) -> anyhow::Result<bool> {
        let node = context.settings.node.clone();
        let keyring = match self {
            Self::Fetch(name, member) => {
                let keyring = steps::fetch(context, member).await;
                let keyring = keyring.with_context(|| format!("the keyring of {name} cannot be fetched"))?;
                log_replacement(name, &node.keyring.saved, &keyring);
                keyring
            }
            Self::Step(work) => steps::next_keyring(context, *work).await?,
            Self::Confirm(state, open) => {
                return steps::confirm(context, *open, state.primary_in.is_some()).await.map(|()| false);
            }
            Self::Renew => {
                let has_changed =
                    run_blocking(move || Ok(files::renew(&node, &node.keyring.saved))).await??;
                if !has_changed {
                    check_members(context).await;
                }
                return Ok(has_changed);
            }
        };
        run_blocking(move || Ok(files::save(&node, &keyring))).await?.map(|()| true)
    }
}

fn log_replacement(source: &NodeName, own: &Keyring, new: &Keyring) {
    match new.tls {
        _ if new.revision > own.revision => {
            tracing::info!("this node takes revision {} of the keyring from {source}", new.revision);
        }
        TlsMode::Off => tracing::warn!(
            "the leader {source} uses no TLS, so this node does not either: run matriarchctl tls on"
        ),
        _ => tracing::warn!(
            "this node lacks the certificate authority of the cluster, and takes that of the leader {source}"
        ),
    }
}

/// Reports the first member whose certificate this node refuses. Otherwise that would show only at the next failover.
async fn check_members(context: &JobContext) {
    let node = &context.settings.node;
    let others = context
        .view
        .members
        .iter()
        .filter(|(name, member)| **name != node.name && member.keyring.id == node.keyring.saved.id);
    let urls =
        others.filter_map(|(_, member)| member.api_url.as_deref()).filter(|url| url.starts_with("https:"));
    let mut calls = JoinSet::new();
    for url in urls {
        let (client, url) = (context.client.clone(), matriarch_dcs::url::call_url(url, "liveness"));
        calls.spawn(async move { client.ask("GET", &url, None, steps::TIMEOUT).await.err() });
    }
    let errors = calls.join_all().await.into_iter().flatten();
    let cause = errors
        .filter(|error| matches!(error, CallError::Certificate { .. }))
        .map(|error| error.to_string())
        .min();
    if context.retries.alarm(VERIFY, cause.clone(), "correct the clock or the certificate") {
        tracing::error!("{}", cause.unwrap_or_default());
    }
}

impl KeyringWorker {
    /// Returns the next result. Pends while no work runs.
    pub async fn next(&mut self) -> FinishedWork {
        match self.running.join_next().await {
            Some(done) => FinishedWork(done.unwrap_or_else(|error| (KeyringWork::Renew, Err(error.into())))),
            None => std::future::pending().await,
        }
    }
}

/// Work with its result.
pub struct FinishedWork((KeyringWork, anyhow::Result<bool>));

impl Node {
    /// Begins the work that is due, and notes what the member record must say.
    pub(crate) fn continue_keyring(&mut self, takes_writes: bool) {
        let view = self.store.watched.borrow().view.clone().unwrap_or_default();
        let (settings, now) = (self.config.settings.clone(), Moment::now());
        let (saved, open) = (&settings.node.keyring.saved, open_change(&view));
        let epoch = self.lease.state.borrow().leading().map(|held| held.epoch);
        let state = KeyringState { id: saved.id.clone(), primary_in: epoch.filter(|_| takes_writes) };
        let is_confirmed = self.keyring.confirmed.as_ref() == Some(&state);
        self.keyring.published = MemberKeyring {
            revision: saved.revision,
            id: saved.id.clone(),
            tls: saved.tls != TlsMode::Off && settings.postgres.own_tls.is_none(),
            in_force: open.is_some() && is_confirmed,
            problem: self.keyring.problem.clone().filter(|_| open.is_some()),
        };
        if !self.keyring.running.is_empty() {
            return;
        }
        // Postgres must have the settings first, unless it does not run.
        let is_applied = !(self.config.unchecked || self.config.must_apply)
            || self.postgres.instance.postmaster().is_none();
        // A node that is not a member yet must not take the secrets of what may be another cluster.
        let view = if self.publisher.writes.admitted { view } else { std::sync::Arc::default() };
        let work = match keyring_duty(
            &view,
            &settings.node.name,
            &self.keyring.published,
            epoch.is_some(),
            is_confirmed,
        ) {
            _ if now >= self.keyring.check_at => KeyringWork::Renew,
            _ if now < self.keyring.retry_at => {
                return self.wakeup.at = self.wakeup.at.min(self.keyring.retry_at);
            }
            Some(KeyringDuty::Fetch(name, member)) => {
                KeyringWork::Fetch(name.clone(), Box::new(member.clone()))
            }
            Some(KeyringDuty::Make(work)) => KeyringWork::Step(work),
            Some(KeyringDuty::Confirm(work)) if is_applied => KeyringWork::Confirm(state, work),
            _ => {
                self.keyring.problem = None;
                self.retries.succeeded(UPDATE);
                return self.wakeup.at = self.wakeup.at.min(self.keyring.check_at);
            }
        };
        if matches!(work, KeyringWork::Renew) {
            self.keyring.check_at = now + CHECK_INTERVAL.min(settings.node.keyring.lifetime / 6);
        }
        let context = self.context();
        self.keyring.running.spawn(async move {
            let result = work.run(&context).await;
            (work, result)
        });
    }

    /// Uses the files that the work has written.
    pub(crate) fn finish_keyring_work(&mut self, FinishedWork((work, result)): FinishedWork) {
        let now = Moment::now();
        let result = result.map_err(|error| format!("{error:#}")).and_then(|has_changed| match work {
            KeyringWork::Confirm(state, _) => {
                self.keyring.confirmed = Some(state);
                Ok(())
            }
            KeyringWork::Renew if has_changed => {
                // Do not read the node's file: the operator has not asked for a reload.
                self.use_configuration(self.config.settings.node.as_ref().clone());
                Ok(())
            }
            KeyringWork::Renew => Ok(()),
            KeyringWork::Fetch(..) | KeyringWork::Step(_) => self.reload(),
        });
        if self.retries.is_known(VERIFY) {
            self.keyring.check_at = self.keyring.check_at.min(now + RECHECK_INTERVAL);
        }
        if let Err(why) = result {
            if self.retries.failed_with_new_cause(
                UPDATE,
                &why,
                "correct the cause; it is tried again automatically",
            ) {
                tracing::warn!("{why}");
            }
            (self.keyring.problem, self.keyring.retry_at) = (Some(why), now + RETRY_DELAY);
        }
    }

    /// `GET /matriarch/keyring`.
    pub(crate) fn send_keyring(&self) -> CommandReply {
        let view = self.store.watched.borrow().view.clone().unwrap_or_default();
        match steps::sealed(&self.config.settings.node, &view) {
            Ok(sealed) => CommandReply::text(200, sealed),
            Err(error) => CommandReply::text(503, format!("{error:#}")),
        }
    }
}
