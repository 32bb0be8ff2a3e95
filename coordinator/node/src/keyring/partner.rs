//! Brings new passwords and a new authority to the partner cluster. Each leader reads the keyrings of the other cluster
//! as its superuser, over a connection that is verified and encrypted (docs/src/design.md#partner-cluster).
//!
//! The cluster that takes writes changes the roles only when the other one knows the new passwords. So the standby
//! cluster can be promoted at each moment.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use matriarch_config::{Keyring, NodeConfig, PasswordStage, TlsMode};
use matriarch_dcs::{KeyringStep, Moment};
use matriarch_member::password_dir::random;
use matriarch_member::settings::KEYRING_FILE;
use matriarch_postgres::ConnectTarget;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::roles::StoredPassword;
use tokio::task::JoinSet;

use super::authority::Authority;
use super::exchange::TIMEOUT;
use super::steps::STORE;
use crate::jobs::JobContext;

/// How long the partner may take to learn new passwords. Its leader asks every 5 s.
const DISTRIBUTION_TIMEOUT: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const SUPERUSER: &str = "postgresql.authentication.superuser";

/// Returns the servers of the partner. `None` if others could read what they send.
fn servers(context: &JobContext) -> Option<Vec<ConnectTarget>> {
    let servers = context
        .settings
        .partner_servers(&context.view, matriarch_member::settings::Settings::remote_superuser);
    servers.iter().all(ConnectTarget::is_private).then_some(servers)
}

/// Returns the keyring of each server that answers, with its host.
///
/// # Errors
/// If none does.
async fn read(context: &JobContext, servers: Vec<ConnectTarget>) -> anyhow::Result<Vec<(String, Keyring)>> {
    let (system_id, mut questions) = (context.view.initialize.system_id(), JoinSet::new());
    for server in servers {
        let read = async move |server: &ConnectTarget| {
            let session = PostgresSession::open(server, SessionTimeouts::default()).await?;
            ensure!(system_id == Some(session.system_id()), "it has the data of another cluster");
            let sql = format!(
                "SELECT coalesce(pg_read_file(file, 0, 1000000, true), '{{}}') \
                 FROM current_setting('{KEYRING_FILE}', true) AS file WHERE file <> ''"
            );
            let text = session.simple(&sql).await?.into_iter().flatten().flatten().next();
            let text =
                text.context("it does not have this cluster as its partner: run matriarchctl pair-cluster")?;
            serde_json::from_str::<Keyring>(&text).ok().context("its keyring is damaged")
        };
        questions.spawn(async move {
            let keyring = tokio::time::timeout(TIMEOUT, read(&server)).await;
            (server.host().to_owned(), keyring.context("it does not answer").flatten())
        });
    }
    let (mut found, mut failures) = (Vec::new(), Vec::new());
    for (host, keyring) in questions.join_all().await {
        match keyring {
            Ok(keyring) => found.push((host, keyring)),
            Err(error) => failures.push(format!("{host}: {error:#}")),
        }
    }
    failures.sort();
    ensure!(!found.is_empty(), "no server of the partner cluster can be read ({})", failures.join("; "));
    Ok(found)
}

fn new_password(keyring: &Keyring) -> Option<&String> {
    keyring.passwords.get(SUPERUSER).map(|(_, new)| new)
}

/// Checks on the primary that the partner is ready for the step after this one of a change of the passwords.
pub async fn confirm(context: &JobContext, step: Option<KeyringStep>) -> anyhow::Result<()> {
    let is_before_switch = matches!(step, Some(KeyringStep::Check | KeyringStep::DistributePasswords));
    if context.settings.cluster.partner_cluster.is_none() || !is_before_switch {
        return Ok(());
    }
    let servers = servers(context).context(
        "the new passwords would reach the partner cluster in clear text: run matriarchctl tls on in both clusters",
    )?;
    let (own, deadline) = (&context.settings.node.keyring.saved, Moment::now() + DISTRIBUTION_TIMEOUT);
    loop {
        let keyrings =
            read(context, servers.clone()).await.context("the partner cluster would be locked out")?;
        let late = keyrings.iter().find(|(_, theirs)| new_password(theirs) != new_password(own));
        match late.filter(|_| step == Some(KeyringStep::DistributePasswords)) {
            None => return Ok(()),
            Some((host, _)) if Moment::now() >= deadline => {
                bail!("{host} of the partner cluster has not applied the new passwords: see its log")
            }
            Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// True if this node knows new passwords of its partner, and still uses the old ones.
pub fn awaits_switch(node: &NodeConfig) -> bool {
    let keyring = &node.keyring.saved;
    keyring.password_stage == PasswordStage::Distributed
        && keyring.passwords.contains_key(SUPERUSER)
        && !keyring.passwords.contains_key(STORE)
}

/// True if a step that began with the partner's keyring is left.
pub fn is_unfinished(node: &NodeConfig) -> bool {
    awaits_switch(node) || !node.keyring.saved.former_roots.is_empty()
}

/// Returns the next keyring of this leader, if there is a step to make. It reads the partner's only if that `has_news`.
pub async fn next_keyring(context: &JobContext, has_news: bool) -> anyhow::Result<Option<Keyring>> {
    let (node, own) = (&context.settings.node, &context.settings.node.keyring.saved);
    let mut next = own.clone();
    if awaits_switch(node) && has_replayed_switch(context).await? {
        next.password_stage = PasswordStage::Retired;
    } else if !own.former_roots.is_empty() && context.view.members.values().all(|it| it.keyring.id == own.id)
    {
        next.former_roots.clear();
    } else if let Some(servers) = servers(context).filter(|_| has_news) {
        let newest = read(context, servers).await?.into_iter().map(|(_, it)| it).max_by_key(|it| it.revision);
        let theirs = newest.unwrap_or_default();
        if context.settings.cluster.standby_cluster.is_some() {
            take_passwords(node, &theirs, &mut next);
        }
        take_authority(&theirs, &mut next);
    }
    if next == *own {
        return Ok(None);
    }
    (next.revision, next.id) = (own.revision + 1, random()?);
    if next.passwords != own.passwords || next.authority != own.authority {
        next.change = next.revision;
    }
    Ok(Some(next))
}

/// True if the local superuser has the new password. The partner may be lost by then.
async fn has_replayed_switch(context: &JobContext) -> anyhow::Result<bool> {
    let (Some(session), node) = (&context.session, &context.settings.node) else { return Ok(false) };
    let stored = StoredPassword::read(session, &node.postgresql.roles.superuser.username).await?;
    Ok(stored.zip(new_password(&node.keyring.saved)).is_some_and(|(stored, new)| stored.is(new)))
}

/// Learns the new passwords of the partner, or switches to them after the partner has. Each store has its own.
fn take_passwords(node: &NodeConfig, theirs: &Keyring, next: &mut Keyring) {
    let own = |section: &str| node.keyring.passwords.get(section).map(|own| own.value.reveal().to_owned());
    // Otherwise that change is over here, or an operator has changed the passwords by hand since.
    if theirs.passwords.get(SUPERUSER).is_none_or(|(old, _)| own(SUPERUSER).as_ref() != Some(old)) {
        return;
    }
    if new_password(theirs) != new_password(next) {
        let shared = theirs.passwords.iter().filter(|(section, _)| *section != STORE);
        let pairs =
            shared.filter_map(|(section, (_, new))| Some((section.clone(), (own(section)?, new.clone()))));
        next.distribute(pairs.collect::<BTreeMap<_, _>>());
    } else if theirs.password_stage != PasswordStage::Distributed {
        next.password_stage = PasswordStage::Retired;
    }
}

/// Takes the authority of the partner, if it has replaced the one that both clusters had.
fn take_authority(theirs: &Keyring, next: &mut Keyring) {
    if let (Ok(own), Ok(other)) = (Authority::read(&next.authority), Authority::read(&theirs.authority))
        && next.tls != TlsMode::Off
        && other.follows(&own)
    {
        next.authority.clone_from(&theirs.authority);
        next.former_roots.push_str(own.root());
    }
}
