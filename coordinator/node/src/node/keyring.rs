//! Keeps the keyring of this node: fetches a newer one, makes the steps of a change on the leader, and renews the
//! certificate. One piece of work runs at a time, beside the jobs, so it never delays a failover
//! (docs/src/design.md#secrets).

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context as _;
use matriarch_api::client::CallError;
use matriarch_api::problem::Kind;
use matriarch_config::{Keyring, NodeName, PasswordStage, TlsMode};
use matriarch_core::operation::{KeyringDuty, keyring_duty, open_change};
use matriarch_dcs::{CredentialsChange, Epoch, Member, MemberKeyring, Moment, PublishedKey};
use matriarch_postgres::run_blocking;
use tokio::task::JoinSet;

use crate::jobs::JobContext;
use crate::keyring::old_sessions::{
    RolePasswords, {self},
};
use crate::keyring::{exchange, files, member_keys, partner, steps};
use crate::node::Node;

/// The longest time between two checks of the certificates.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The same while the certificate of a member is refused.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often a server is asked whether it has the new passwords.
const REPLAY_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The work on the keyring.
#[derive(Default)]
pub struct KeyringWorker {
    running: JoinSet<(KeyringWork, anyhow::Result<bool>)>,
    /// When the certificates are checked next.
    pub check_at: Moment,
    retry_at: Moment,
    /// When a node without the store next asks the others for a newer keyring.
    catch_up_at: Option<Moment>,
    /// What the keys of the members were last updated for.
    keys: Option<KeysState>,
    /// The two revisions that this leader compared last, the partner's and its own, and when.
    compared: Option<((u64, u64), Moment)>,
    /// The last state that was confirmed.
    confirmed: Option<KeyringState>,
    /// The passwords that all sessions on this member have used.
    session_passwords: Option<RolePasswords>,
    /// When the sessions of other passwords may next be ended.
    sessions_at: Moment,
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

/// What the file with the keys of the members depends on.
#[derive(Debug, Clone, PartialEq)]
struct KeysState {
    valid: BTreeMap<NodeName, PublishedKey>,
    /// The revision with which the last change of the keyring began.
    change: u64,
    /// A removed host can open new sessions until its passwords are retired.
    passwords: PasswordStage,
    /// The `api_url` in the record of this member.
    listed_url: Option<String>,
}

#[derive(Debug, Clone)]
enum KeyringWork {
    /// Save the keys of the members, and publish that of this node.
    UpdateKeys(KeysState),
    /// Ask the known members for a newer keyring.
    CatchUp,
    /// Follow the partner cluster. Holds the revisions of both keyrings, and true if they are new.
    FollowPartner((u64, u64), bool),
    /// Take the keyring of this member.
    Fetch(NodeName, Box<Member>),
    /// Make the keyring of this step.
    Step(CredentialsChange),
    /// Check that the keyring works, for the step that it belongs to.
    Confirm(KeyringState, Option<CredentialsChange>),
    /// End the sessions that have not used these passwords.
    EndSessions(RolePasswords),
    /// Renew the certificate if it is due, and check those of the others.
    Renew,
}

impl KeyringWork {
    /// Does the work. Returns true if files have changed, or if all old sessions have ended.
    async fn run(&self, context: &JobContext) -> anyhow::Result<bool> {
        let node = context.settings.node.clone();
        let keyring = match self {
            Self::UpdateKeys(_) => {
                member_keys::update(context).await?;
                // Not only those of the last removal, because this member may have been away.
                let of_partner = super::partner::removed_hosts(&context.settings, &context.view).await;
                if let Err(error) = old_sessions::end_of_removed_hosts(context, of_partner).await {
                    tracing::warn!("the sessions of a removed member were not ended: {error:#}");
                }
                return Ok(false);
            }
            Self::CatchUp => return exchange::catch_up(&node).await,
            Self::FollowPartner(_, has_news) => {
                let Some(keyring) = partner::next_keyring(context, *has_news).await? else {
                    return Ok(false);
                };
                check_partner_passwords(context, &keyring).await?;
                tracing::info!(
                    "revision {} of the keyring follows a change in the partner cluster",
                    keyring.revision
                );
                keyring
            }
            Self::Fetch(name, member) if member.keyring.is_absent() => {
                log_replacement(name, &node.keyring.saved, &Keyring::default());
                Keyring::default()
            }
            Self::Fetch(name, member) => {
                let fetched = async {
                    let key = context.view.member_keys().remove(name).context("it has published no key")?;
                    let sent = exchange::fetch(&node, &key, member.keyring.revision).await?;
                    sent.context("its keyring is older than its record says")
                };
                let sent =
                    fetched.await.with_context(|| format!("the keyring of {name} cannot be fetched"))?;
                check_partner_passwords(context, &sent.keyring).await?;
                log_replacement(name, &node.keyring.saved, &sent.keyring);
                return run_blocking(move || Ok(sent.save(&node))).await?.map(|()| true);
            }
            Self::Step(work) => steps::next_keyring(context, *work).await?,
            Self::Confirm(state, open) => {
                return steps::confirm(context, *open, state.primary_in.is_some()).await.map(|()| false);
            }
            Self::EndSessions(_) => return old_sessions::end_of_old_passwords(context).await,
            Self::Renew => {
                let has_own = context.settings.postgres.own_tls.is_some();
                let (cause, way_out) = files::lacking_names(&node).filter(|_| !has_own).unzip();
                context.problems.note(Kind::CertifyNames, cause, way_out.unwrap_or_default());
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

/// Refuses new passwords of the partner that this node could not switch to. The partner then keeps the old ones.
async fn check_partner_passwords(context: &JobContext, keyring: &Keyring) -> anyhow::Result<()> {
    let is_of_partner =
        context.settings.cluster.standby_cluster.is_some() && open_change(&context.view).is_none();
    if !is_of_partner || keyring.password_stage != PasswordStage::Distributed {
        return Ok(());
    }
    let (node, keyring) = (context.settings.node.clone(), keyring.clone());
    run_blocking(move || Ok(steps::check_writable(&node, &keyring))).await?
}

fn log_replacement(source: &NodeName, own: &Keyring, new: &Keyring) {
    match new.tls {
        _ if new.revision > own.revision => {
            tracing::info!("this node adopts revision {} of the keyring from {source}", new.revision);
        }
        TlsMode::Off => tracing::warn!(
            "the leader {source} does not use TLS, so this node does not either: run matriarchctl tls on"
        ),
        _ => tracing::warn!(
            "this node lacks the certificate authority of the cluster, and adopts the one from the leader {source}"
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
        calls.spawn(async move { client.ask("GET", &url, None, exchange::TIMEOUT).await.err() });
    }
    let errors = calls.join_all().await.into_iter().flatten();
    let cause = errors
        .filter(|error| matches!(error, CallError::Certificate { .. }))
        .map(|error| error.to_string())
        .min();
    context.problems.note(Kind::CheckCertificates, cause, "correct the clock or the certificate");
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
            names: open
                .map(|_| files::names(&settings.node))
                .filter(|_| !saved.id.is_empty())
                .unwrap_or_default(),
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
        let duty =
            keyring_duty(&view, &settings.node.name, &self.keyring.published, epoch.is_some(), is_confirmed);
        let keys = KeysState {
            valid: view.member_keys(),
            change: saved.change,
            passwords: saved.password_stage,
            listed_url: view.members.get(&settings.node.name).and_then(|own| own.api_url.clone()),
        };
        let is_reachable = self.store.watched.borrow().reachable;
        let has_new_keys =
            is_reachable && keys.listed_url.is_some() && self.keyring.keys.as_ref() != Some(&keys);
        if is_reachable {
            self.keyring.catch_up_at = None;
        } else {
            self.keyring.catch_up_at.get_or_insert(now + exchange::CATCH_UP_INTERVAL);
        }
        let passwords = old_sessions::role_passwords(&settings.node);
        let has_old_sessions =
            keys.listed_url.is_some() && self.keyring.session_passwords.as_ref() != Some(&passwords);
        if has_old_sessions && now < self.keyring.sessions_at {
            self.wakeup.at = self.wakeup.at.min(self.keyring.sessions_at);
        }
        let work = match duty {
            _ if now >= self.keyring.check_at => KeyringWork::Renew,
            _ if now < self.keyring.retry_at => {
                return self.wakeup.at = self.wakeup.at.min(self.keyring.retry_at);
            }
            // Before all else, so that no new secret reaches a key that was revoked.
            _ if has_new_keys => KeyringWork::UpdateKeys(keys),
            _ if self.keyring.catch_up_at.is_some_and(|at| now >= at) => KeyringWork::CatchUp,
            Some(KeyringDuty::Fetch(name, member)) => {
                KeyringWork::Fetch(name.clone(), Box::new(member.clone()))
            }
            Some(KeyringDuty::Make(work)) => KeyringWork::Step(work),
            Some(KeyringDuty::Confirm(work)) if is_applied => KeyringWork::Confirm(state, work),
            _ if has_old_sessions && now >= self.keyring.sessions_at => KeyringWork::EndSessions(passwords),
            _ => match self.partner_work().filter(|_| epoch.is_some() && open.is_none()) {
                Some(work) => work,
                None => {
                    self.keyring.problem = None;
                    self.problems.clear(Kind::UseKeyring);
                    let due = self.keyring.catch_up_at.unwrap_or(self.keyring.check_at);
                    return self.wakeup.at = self.wakeup.at.min(due).min(self.keyring.check_at);
                }
            },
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

    /// Returns the work of a leader for its partner: after one of the two keyrings has changed, and while a step is
    /// left.
    fn partner_work(&self) -> Option<KeyringWork> {
        let settings = &self.config.settings;
        settings.cluster.partner_cluster.as_ref()?;
        let revisions = (self.members.partner.keyring_revision(), settings.node.keyring.saved.revision);
        let has_news = revisions.0 > 0 && self.keyring.compared.is_none_or(|(last, _)| last != revisions);
        let is_due = self.keyring.compared.is_none_or(|(_, at)| Moment::now().since(at) >= RETRY_DELAY);
        (has_news || (is_due && partner::is_unfinished(&settings.node)))
            .then_some(KeyringWork::FollowPartner(revisions, has_news))
    }

    /// Uses the files that the work has written.
    pub(crate) fn finish_keyring_work(&mut self, FinishedWork((work, result)): FinishedWork) {
        let now = Moment::now();
        if matches!(work, KeyringWork::CatchUp) {
            self.keyring.catch_up_at = None;
        }
        if matches!(work, KeyringWork::EndSessions(_)) {
            self.keyring.sessions_at = now + REPLAY_INTERVAL;
        }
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
            KeyringWork::EndSessions(passwords) => {
                self.keyring.session_passwords = has_changed.then_some(passwords);
                Ok(())
            }
            _ if has_changed => self.reload(),
            KeyringWork::UpdateKeys(keys) => {
                self.keyring.keys = Some(keys);
                Ok(())
            }
            KeyringWork::FollowPartner(revisions, _) => {
                self.keyring.compared = Some((revisions, now));
                Ok(())
            }
            _ => Ok(()),
        });
        if self.problems.is_known(Kind::CheckCertificates) {
            self.keyring.check_at = self.keyring.check_at.min(now + RECHECK_INTERVAL);
        }
        if let Err(why) = result {
            if self.problems.note(
                Kind::UseKeyring,
                Some(&why),
                "correct the cause; it is tried again automatically",
            ) {
                tracing::warn!("{why}");
            }
            (self.keyring.problem, self.keyring.retry_at) = (Some(why), now + RETRY_DELAY);
        }
    }
}
