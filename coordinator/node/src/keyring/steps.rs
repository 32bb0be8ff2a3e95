//! Makes the keyring of the next step, and checks that one works.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail, ensure};
use matriarch_config::{
    Keyring, NodeConfig, PasswordStage, Secret, SharedPassword, StandbyCluster, StoreConfig, TlsMode,
};
use matriarch_dcs::{CredentialsChange, KeyringChange, KeyringStep, StoreMember};
use matriarch_member::password_dir;
use matriarch_member::password_dir::random;
use matriarch_member::settings::Settings;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::roles::StoredPassword;
use matriarch_postgres::{ConnectTarget, ServerProof, run_blocking};

use super::authority::Authority;
use super::{files, old_sessions, partner};
use crate::jobs::JobContext;

/// The section with the password of the embedded store.
pub(super) const STORE: &str = "raft";

/// Returns the keyring of a step. Only the leader calls it.
pub async fn next_keyring(context: &JobContext, work: CredentialsChange) -> anyhow::Result<Keyring> {
    let before = &context.settings.node.keyring.saved;
    ensure!(
        work.step == 0 || before.revision + 1 == work.revision,
        "no member has the keyring of the previous step"
    );
    if matches!(work.step(), Some(KeyringStep::SwitchPasswords | KeyringStep::RetirePasswords)) {
        let mut roles = context.settings.node.postgresql.roles.by_section();
        ensure!(
            !has_roles_of_source(&context.settings)
                || !roles.any(|(section, _)| before.passwords.contains_key(section)),
            "this cluster has become a standby cluster during the change, so it cannot change its roles: run \
             matriarchctl new-passwords in the other one"
        );
    }
    let mut next = Keyring { revision: work.revision, id: random()?, ..before.clone() };
    match work.step().context("this version does not know the step: upgrade it")? {
        // Never go a step back: a second request must not weaken or start anything.
        KeyringStep::OfferTls if (work.change, next.tls) == (KeyringChange::TlsOn, TlsMode::Required) => {}
        KeyringStep::OfferTls if (work.change, next.tls) == (KeyringChange::TlsOff, TlsMode::Off) => {}
        KeyringStep::OfferTls => {
            next.tls = TlsMode::Offered;
            if next.authority.is_empty() {
                next.authority = new_authority(context, None)?.text();
            }
        }
        KeyringStep::RequireTls => next.tls = TlsMode::Required,
        KeyringStep::EndTls => next.tls = TlsMode::Off,
        KeyringStep::NewAuthority => {
            let former = Authority::read(&before.authority)?;
            next.authority = new_authority(context, Some(&former))?.text();
            next.former_roots.push_str(former.root());
        }
        KeyringStep::UseNames => {
            let mut authority = Authority::read(&before.authority)?;
            authority.use_all_names();
            next.authority = authority.text();
        }
        KeyringStep::RetireAuthority => next.former_roots.clear(),
        // Finish an interrupted change. With a third password, some member could be left behind.
        KeyringStep::DistributePasswords if before.password_stage == PasswordStage::Switched => {}
        KeyringStep::DistributePasswords => {
            next.distribute(new_passwords(context).await?);
            if context.settings.node.matriarch.password_dir.is_some() {
                password_dir::note_replaced(&mut next);
            }
        }
        KeyringStep::SwitchPasswords => next.password_stage = PasswordStage::Switched,
        KeyringStep::RetirePasswords => next.password_stage = PasswordStage::Retired,
        KeyringStep::Check => next.change = work.revision,
        KeyringStep::NewSecret => {}
    }
    Ok(next)
}

/// Creates an authority for the names of all members, and for those of the partner, which takes it over.
fn new_authority(context: &JobContext, former: Option<&Authority>) -> anyhow::Result<Authority> {
    let (settings, mut names) = (&context.settings, files::names(&context.settings.node));
    for member in context.view.members.values() {
        names.extend(
            member.keyring.names.iter().cloned().chain(member.postgres_address().map(|(host, _)| host)),
        );
    }
    let of_partner = settings.cluster.partner_cluster.iter().flat_map(StandbyCluster::hosts);
    Authority::new(former, names.iter().map(String::as_str).chain(of_partner))
}

/// True in a standby cluster, unless its operator provides the passwords that the source has.
fn has_roles_of_source(settings: &Settings) -> bool {
    let is_told =
        settings.node.matriarch.password_dir.is_some() && settings.cluster.partner_cluster.is_none();
    settings.cluster.standby_cluster.is_some() && !is_told
}

/// Returns the old and the new password of each section: that of `matriarch.password_dir`, or else a random one. Equal
/// ones get the same random one, because they may share a file or a role.
async fn new_passwords(context: &JobContext) -> anyhow::Result<BTreeMap<String, (String, String)>> {
    let (node, cluster) = (&context.settings.node, &context.settings.cluster);
    let own = |section: &str| node.keyring.passwords.get(section).map(|own| own.value.reveal());
    let mut kept = Vec::new();
    // A witness has no REST API, so it cannot receive a password.
    if node.store.as_ref().is_some_and(StoreConfig::is_embedded)
        && context.dcs.store_members().await?.iter().any(StoreMember::needs_store_password_by_hand)
    {
        kept.extend(own(STORE));
    }
    // A standby cluster has the roles of its source. It gets its other passwords from a partner too, except the
    // store's.
    for section in node.keyring.passwords.keys() {
        let is_role = node.postgresql.roles.by_section().any(|(role, _)| role == section);
        let is_shared = is_role || (cluster.partner_cluster.is_some() && section != STORE);
        if is_shared && has_roles_of_source(&context.settings) {
            kept.extend(own(section));
        }
    }
    let (mut successors, mut passwords) = (BTreeMap::new(), BTreeMap::new());
    if let Some(dir) = &node.matriarch.password_dir {
        let owned = node.clone();
        for given in run_blocking(move || Ok(password_dir::differences(&owned))).await?? {
            let Some(old) = own(&given.section) else { continue };
            ensure!(
                !kept.contains(&old),
                "{} cannot be applied, because the partner cluster or a witness has that password too: see \
                 Change the passwords in the manual",
                given.file.display()
            );
            passwords.insert(given.section, (old.to_owned(), given.password.reveal().to_owned()));
        }
        ensure!(
            !passwords.is_empty(),
            "{}",
            matriarch_config::advice(
                &format!("the passwords come from {}: change them there", dir.display()),
                "the passwords come from a Secret: set passwords in the values of the chart"
            )
        );
        return Ok(passwords);
    }
    for (section, own) in node.keyring.passwords.iter().filter(|(_, own)| !kept.contains(&own.value.reveal()))
    {
        let new: &String = successors.entry(own.value.reveal()).or_insert(random()?);
        passwords.insert(section.clone(), (own.value.reveal().to_owned(), new.clone()));
    }
    Ok(passwords)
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
        Some(KeyringChange::TlsOn | KeyringChange::Authority | KeyringChange::Names) => {
            check_certificate(context).await?;
        }
        Some(KeyringChange::Passwords) => {
            let is_standby_cluster = settings.cluster.standby_cluster.is_some();
            ensure!(
                is_primary || !leads || is_standby_cluster,
                "Postgres takes no writes: wait until it does"
            );
            let node = settings.node.clone();
            run_blocking(move || Ok(check_password_files(&node))).await??;
        }
        Some(KeyringChange::TlsOff) | None => {}
    }
    if is_primary {
        set_role_passwords(context, step).await?;
    }
    if is_primary && open.is_some_and(|work| work.change == KeyringChange::Passwords) {
        partner::confirm(context, step).await?;
    }
    if step == Some(KeyringStep::NewSecret) {
        // From now on these hosts cannot log in again.
        old_sessions::end_of_removed_hosts(context, Vec::new()).await?;
        // A standby that is behind does this later.
        old_sessions::end_of_old_passwords(context).await?;
        if leads {
            context.dcs.replace_secret(&Secret::new(random()? + &random()?)).await?;
        }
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
        (KeyringChange::Authority, _)
            if settings.cluster.standby_cluster.is_some() && settings.cluster.partner_cluster.is_some() =>
        {
            bail!(
                "two new authorities could not call each other: run this in the partner cluster, and this one follows"
            )
        }
        (KeyringChange::Names, _) if keyring.tls != TlsMode::Off => {
            let (authority, names) = (Authority::read(&keyring.authority)?, files::names(&settings.node));
            if let Some(name) = names.iter().find(|name| !authority.permits(name)) {
                bail!("the authority may not sign for {name}: run matriarchctl tls new-authority first");
            }
        }
        (KeyringChange::Authority | KeyringChange::Names, _) => ensure!(
            keyring.tls != TlsMode::Off,
            "there is no certificate of matriarch: run matriarchctl tls on, or replace your own certificates"
        ),
        (KeyringChange::TlsOff, Some(session)) if settings.tls() != TlsMode::Off => {
            let rules = "SELECT line_number FROM pg_catalog.pg_hba_file_rules WHERE type = 'hostssl' \
                OR (type = 'hostnossl' AND auth_method = 'reject')";
            if let Some(line) = session.simple(rules).await?.into_iter().flatten().flatten().next() {
                bail!(
                    "line {line} of pg_hba.conf requires TLS: in postgresql.pg_hba, write host for hostssl, and remove \
                     each hostnossl that rejects"
                );
            }
        }
        (KeyringChange::Passwords, _)
            if settings.cluster.standby_cluster.is_some() && partner::awaits_switch(&settings.node) =>
        {
            bail!(
                "the partner cluster has not finished its change of the passwords: run matriarchctl new-passwords there"
            )
        }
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
    let (local, host) = (settings.local(), settings.node.postgresql.listen.local_host());
    let proof = ServerProof::Certificate(settings.node.keyring.root_file());
    let target = ConnectTarget::new((host, local.port()), &local.database, local.login().clone(), proof);
    match PostgresSession::open(&target, SessionTimeouts::default()).await {
        Err(error) if error.code().is_none() && error.server_error().is_some() => {
            bail!(
                "Postgres does not use the certificate ({error}): see its log, and reset any ssl settings made with \
                 ALTER SYSTEM"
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
            "{section}.password differs from the leader's: set the same one on all members"
        );
    }
    check_writable(node, &node.keyring.saved)
}

/// Returns why matriarch cannot change the passwords of this node, and who must. Blocking.
pub fn why_passwords_stay(node: &NodeConfig) -> Option<String> {
    if let Some(dir) = &node.matriarch.password_dir {
        return Some(format!("they come from {}, so your secret manager must change them", dir.display()));
    }
    let (section, _) = node.keyring.passwords.iter().find(|(_, own)| !is_replaceable(own))?;
    Some(format!(
        "{section}.password is not in a file that matriarch may replace, so you or your secret manager must change them"
    ))
}

fn is_replaceable(password: &SharedPassword) -> bool {
    password.file.as_deref().is_some_and(files::is_writable)
}

/// Checks that this node can write and use the new passwords of this keyring. Blocking.
pub fn check_writable(node: &NodeConfig, keyring: &Keyring) -> anyhow::Result<()> {
    for section in keyring.passwords.keys() {
        let Some(own) = node.keyring.passwords.get(section) else { continue };
        ensure!(
            is_replaceable(own),
            "{section}.password is not in a file that matriarch may replace: on each member, write it into a \
             file in a directory owned by the Postgres user, and name that as {section}.password_file instead"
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
    if step == Some(KeyringStep::SwitchPasswords) {
        // Try the old one first, so that the log of Postgres shows no failed login.
        server = server.with_other_password_first();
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
