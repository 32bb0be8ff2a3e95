//! Makes the keyring of the next step, sends a keyring to another member, and checks that one works.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use matriarch_api::client::{ClientSettings, RestClient};
use matriarch_api::command::peers::KEYRING;
use matriarch_api::sealing::SealingKey;
use matriarch_api::tls::VerifyServer;
use matriarch_config::{Keyring, NodeConfig, PasswordStage, Secret, StoreConfig, TlsMode};
use matriarch_dcs::{ClusterView, CredentialsChange, KeyringChange, KeyringStep, Member};
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::roles::StoredPassword;
use matriarch_postgres::{ConnectTarget, run_blocking};

use super::authority::Authority;
use super::files;
use crate::jobs::JobContext;

/// Time limit for the answer of a member.
pub const TIMEOUT: Duration = Duration::from_secs(3);
/// The context of a sealed keyring.
const CONTEXT: &str = "keyring";

fn random() -> anyhow::Result<String> {
    Ok(format!(
        "{:032x}",
        matriarch_api::identity::random().context("the system provides no random numbers")?
    ))
}

/// Returns the keyring of a step. Only the leader calls it.
pub async fn next_keyring(context: &JobContext, work: CredentialsChange) -> anyhow::Result<Keyring> {
    let before = &context.settings.node.keyring.saved;
    ensure!(
        work.step == 0 || before.revision + 1 == work.revision,
        "no member has the keyring of the previous step"
    );
    let mut next = Keyring { revision: work.revision, id: random()?, ..before.clone() };
    match work.step().context("this version does not know the step: upgrade it")? {
        // Never go a step back: a second request must not weaken or start anything.
        KeyringStep::OfferTls if (work.change, next.tls) == (KeyringChange::TlsOn, TlsMode::Required) => {}
        KeyringStep::OfferTls if (work.change, next.tls) == (KeyringChange::TlsOff, TlsMode::Off) => {}
        KeyringStep::OfferTls => {
            next.tls = TlsMode::Offered;
            if next.authority.is_empty() {
                next.authority = Authority::new(None)?.text();
            }
        }
        KeyringStep::RequireTls => next.tls = TlsMode::Required,
        KeyringStep::EndTls => next.tls = TlsMode::Off,
        KeyringStep::NewAuthority => {
            let former = Authority::read(&before.authority)?;
            next.authority = Authority::new(Some(&former))?.text();
            next.former_roots.push_str(former.root());
        }
        KeyringStep::RetireAuthority => next.former_roots.clear(),
        // Finish an interrupted change. With a third password, some member could be left behind.
        KeyringStep::DistributePasswords if before.password_stage == PasswordStage::Switched => {}
        KeyringStep::DistributePasswords => {
            (next.passwords, next.password_stage) =
                (new_passwords(context).await?, PasswordStage::Distributed);
        }
        KeyringStep::SwitchPasswords => next.password_stage = PasswordStage::Switched,
        KeyringStep::RetirePasswords => next.password_stage = PasswordStage::Retired,
        KeyringStep::Check | KeyringStep::NewSecret => {}
    }
    Ok(next)
}

/// Returns the old and a new password for each section. Equal ones stay equal, because they may share a file or a role.
async fn new_passwords(context: &JobContext) -> anyhow::Result<BTreeMap<String, (String, String)>> {
    let node = &context.settings.node;
    // A witness has no REST API, so it cannot receive a password.
    let is_embedded = node.store.as_ref().is_some_and(StoreConfig::is_embedded);
    let has_witness =
        is_embedded && context.dcs.store_members().await?.iter().any(|member| member.name.is_empty());
    let kept = node.keyring.passwords.get("raft").filter(|_| has_witness).map(|own| &own.value);
    let (mut successors, mut passwords) = (BTreeMap::new(), BTreeMap::new());
    for (section, own) in node.keyring.passwords.iter().filter(|(_, own)| Some(&own.value) != kept) {
        let new: &String = successors.entry(own.value.reveal()).or_insert(random()?);
        passwords.insert(section.clone(), (own.value.reveal().to_owned(), new.clone()));
    }
    Ok(passwords)
}

/// Returns the keys with which a keyring may be sealed. The first is known to all members, also during a change of the
/// passwords. The store alone does not give them.
fn sealing_keys(node: &NodeConfig, view: &ClusterView) -> anyhow::Result<Vec<SealingKey>> {
    let secret = view.protection.secret.as_ref().context("the store has no secret of the members")?;
    let role = &node.postgresql.roles.replication;
    let mut passwords = [role.password.as_ref(), role.other_password.as_ref().or(role.password.as_ref())];
    if node.keyring.saved.password_stage == PasswordStage::Switched {
        passwords.reverse();
    }
    Ok(passwords.into_iter().filter_map(|password| SealingKey::new(secret, password)).collect())
}

/// Returns the keyring of this node for another member.
pub fn sealed(node: &NodeConfig, view: &ClusterView) -> anyhow::Result<String> {
    let (keys, bytes) = (sealing_keys(node, view)?, serde_json::to_vec(&node.keyring.saved)?);
    keys.first().and_then(|key| key.seal(CONTEXT, bytes)).context("the system provides no random numbers")
}

/// Fetches the keyring of a member.
pub async fn fetch(context: &JobContext, member: &Member) -> anyhow::Result<Keyring> {
    if member.keyring.is_absent() {
        return Ok(Keyring::default());
    }
    // This node may not know the member's authority yet. The signature and the seal prove who has answered.
    let mut settings = ClientSettings::for_peers(&context.settings.node.ctl);
    settings.tls.verify = VerifyServer::Nothing;
    let client = RestClient::new(&settings)?;
    client.set_members(&context.view);
    let url = member.api_url.as_deref().context("it has published no address")?;
    let url = matriarch_dcs::url::call_url(url, KEYRING.route.path.trim_start_matches('/'));
    let answer = client.ask("GET", &url, None, TIMEOUT).await?;
    ensure!(answer.code == 200, "it answered {}: {}", answer.code, answer.text());
    let opened = sealing_keys(&context.settings.node, &context.view)?
        .iter()
        .find_map(|key| key.open(CONTEXT, &answer.text()));
    let bytes = opened.context(
        "this node has another replication password: if the passwords were changed while this host was off, copy the \
         password files from another member, and reload",
    )?;
    let keyring: Keyring = serde_json::from_slice(&bytes)?;
    ensure!(keyring.revision >= member.keyring.revision, "its keyring is older than its record says");
    Ok(keyring)
}

/// Checks that this node is ready for the step after the open one, and does the leader's part of it.
///
/// # Errors
/// The obstacle, and what to do.
pub async fn confirm(
    context: &JobContext,
    open: Option<CredentialsChange>,
    is_primary: bool,
) -> anyhow::Result<()> {
    let (settings, step) = (&context.settings, open.and_then(|work| work.step()));
    let leads = context.lease.state.borrow().leading().is_some();
    match open.map(|work| work.change) {
        Some(change) if step == Some(KeyringStep::Check) => check_change(context, change).await?,
        Some(KeyringChange::TlsOn | KeyringChange::Authority) => check_certificate(context).await?,
        Some(KeyringChange::Passwords) => {
            ensure!(is_primary || !leads, "Postgres takes no writes: wait until it does");
            let node = settings.node.clone();
            run_blocking(move || Ok(check_password_files(&node))).await??;
        }
        Some(KeyringChange::TlsOff) | None => {}
    }
    if is_primary {
        set_role_passwords(context, step).await?;
    }
    if leads && step == Some(KeyringStep::NewSecret) {
        context.dcs.replace_secret(&Secret::new(random()? + &random()?)).await?;
    }
    Ok(())
}

/// Checks that a change does no harm on this node.
async fn check_change(context: &JobContext, change: KeyringChange) -> anyhow::Result<()> {
    let (settings, keyring) = (&context.settings, &context.settings.node.keyring.saved);
    match (change, &context.session) {
        (KeyringChange::TlsOn, _) => {
            let of_rest = settings.node.restapi.certfile.as_ref().map(|_| "restapi.certfile");
            if let Some(key) = settings.postgres.own_tls.as_deref().or(of_rest) {
                bail!("{key} is set, and the other members may not trust that certificate: remove it");
            }
        }
        (KeyringChange::Authority, _) => ensure!(
            keyring.tls != TlsMode::Off,
            "there is no certificate of matriarch: run matriarchctl tls on, or replace your own certificates"
        ),
        (KeyringChange::TlsOff, Some(session)) if settings.tls() != TlsMode::Off => {
            let rules = "SELECT line_number FROM pg_catalog.pg_hba_file_rules WHERE type = 'hostssl'";
            if let Some(line) = session.simple(rules).await?.into_iter().flatten().flatten().next() {
                bail!(
                    "line {line} of pg_hba.conf has hostssl, which matches no client without TLS: write host in its place"
                );
            }
        }
        (KeyringChange::Passwords, _) if settings.cluster.standby_cluster.is_some() => bail!(
            "the roles are those of the cluster that this one follows: change the passwords by hand, or promote it"
        ),
        (KeyringChange::Passwords, _) if settings.cluster.partner_cluster.is_some() => bail!(
            "the roles of the partner cluster would get the new passwords, and its daemons would not: change the \
             passwords by hand, in both clusters"
        ),
        // The keyring has room for two passwords, so the server must not need the one before.
        (KeyringChange::Passwords, Some(session)) if keyring.password_stage == PasswordStage::Retired => {
            let role = &settings.node.postgresql.roles.superuser;
            let stored = StoredPassword::read(session, &role.username).await?;
            ensure!(
                !stored
                    .zip(role.other_password.as_ref())
                    .is_some_and(|(stored, old)| stored.is(old.reveal())),
                "Postgres has not replayed the last change of the passwords: wait until it has"
            );
        }
        (KeyringChange::TlsOff | KeyringChange::Passwords, _) => {}
    }
    Ok(())
}

/// Checks that a running Postgres shows a certificate of the authority.
async fn check_certificate(context: &JobContext) -> anyhow::Result<()> {
    let settings = &context.settings;
    if settings.postgres.own_tls.is_some() {
        return Ok(());
    }
    let host = settings.node.postgresql.listen.local_host().to_owned();
    let mut target = ConnectTarget { host, ..settings.local() };
    target.login.options.extend(settings.verifying_options());
    match PostgresSession::open(&target, SessionTimeouts::default()).await {
        Err(error) if error.code().is_none() && error.server_error().is_some() => {
            bail!(
                "Postgres does not use the certificate ({error}): see its log, and remove ssl settings of ALTER SYSTEM"
            )
        }
        _ => Ok(()),
    }
}

/// Checks that this node can take over each new password. Blocking.
fn check_password_files(node: &NodeConfig) -> anyhow::Result<()> {
    for (section, (old, new)) in &node.keyring.saved.passwords {
        let Some(own) = node.keyring.passwords.get(section) else { continue };
        ensure!(
            [old, new].iter().any(|known| own.value.reveal() == *known),
            "{section}.password differs from that of the leader: set the same one on all members"
        );
        ensure!(
            own.file.as_deref().is_some_and(files::is_writable),
            "{section}.password is not in a file that matriarch may replace: on each member, write it into a \
             file in a directory owned by the Postgres user, and name that as {section}.password_file instead"
        );
    }
    if let Some(StoreConfig::Raft(raft)) = &node.store {
        ensure!(
            raft.self_addr.is_some(),
            "the daemon is only a client of the store, and would need a restart: set raft.self_addr"
        );
    }
    Ok(())
}

/// Gives the new password to each role that has the old one. Each new primary does this, because it may not have
/// received the change. Before the switch, a role with a third password is an error.
async fn set_role_passwords(context: &JobContext, step: Option<KeyringStep>) -> anyhow::Result<()> {
    let node = &context.settings.node;
    let (keyring, roles) = (&node.keyring.saved, node.postgresql.roles.by_section());
    let changes: Vec<_> =
        roles.filter_map(|(section, role)| Some((role, keyring.passwords.get(section)?))).collect();
    if changes.is_empty() {
        return Ok(());
    }
    let mut server = context.settings.local();
    if step == Some(KeyringStep::SwitchPasswords) && server.login.other_password.is_some() {
        // Try the old one first, so that the log of Postgres shows no failed login.
        std::mem::swap(&mut server.login.password, &mut server.login.other_password);
    }
    let session = PostgresSession::open(&server, SessionTimeouts::default()).await?;
    for (role, (old, new)) in changes {
        let Some(stored) = StoredPassword::read(&session, &role.username).await? else { continue };
        let (has_old, name) = (stored.is(old), &role.username);
        if has_old && role.password.as_ref().is_some_and(|own| own.reveal() == new) {
            stored.replace(&session, new).await?;
            tracing::info!("the role {name} has its new password");
        }
        ensure!(
            step != Some(KeyringStep::DistributePasswords) || has_old || stored.is(new),
            "the role {name} has a different password than postgresql.authentication says: set that one with \\password {name}"
        );
    }
    Ok(())
}
