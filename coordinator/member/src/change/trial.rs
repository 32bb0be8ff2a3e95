//! Tries new settings of the cluster on this member before they are written, because a bad value could stop all
//! members.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::ensure;
use matriarch_api::change::check::settings_of;
use matriarch_api::command::config::MemberFindings;
use matriarch_config::hba::{RequiredLogin, rejects};
use matriarch_config::{Declarations, Secret, change};
use matriarch_dcs::ClusterView;
use matriarch_postgres::conf::Conf;
use matriarch_postgres::parameters::ParameterCatalog;
use matriarch_postgres::query::{PostgresSession, QueryError, SessionTimeouts};
use matriarch_postgres::roles::CHECK_ROLE;
use matriarch_postgres::{declared, run_blocking, start_check};
use serde_json::Value;

use super::with_document;
use crate::pgbouncer::pools::CONSOLE_USER;
use crate::settings::{Settings, hba_refusal, login_sources};

const OF_ALTER_SYSTEM: &str = "SELECT lower(name), setting FROM pg_catalog.pg_file_settings WHERE sourcefile LIKE '%/postgresql.auto.conf'";

/// Returns what works on this member with the settings of the view, and not with `after`. What cannot be asked now,
/// such as a stopped server, is not found.
pub async fn findings(own: &Settings, view: &ClusterView, after: &Value) -> MemberFindings {
    let ignored = change::ignored_by(&own.node, own.version / 10_000, settings_of(view), after);
    let mut found = MemberFindings { ignored, ..MemberFindings::default() };
    let [old, new] = [settings_of(view), after].map(|document| with_document(own, document));
    let same = |one: &Conf, other: &Conf| {
        (&one.parameters, &one.hba, &one.ident) == (&other.parameters, &other.hba, &other.ident)
    };
    let primary = [&old, &new].map(Settings::primary_conf);
    let standby = [&old, &new].map(|settings| settings.standby_conf(None, &BTreeMap::new()).0);
    let roles = if same(&primary[0], &standby[0]) && same(&primary[1], &standby[1]) { 1 } else { 2 };
    let changed: Vec<_> =
        [primary, standby].into_iter().take(roles).filter(|[old, new]| !same(old, new)).collect();
    if changed.is_empty() && old.postgres.declared == new.postgres.declared {
        return found;
    }
    let session = PostgresSession::open(&own.local(), SessionTimeouts::default()).await.ok();
    for confs in changed {
        let lock_out = |settings, conf| hba_refusal(settings, conf, view.members.len() < 2);
        found.refusal = lock_out(&new, &confs[1]).filter(|_| lock_out(&old, &confs[0]).is_none());
        if found.refusal.is_none() {
            check_own_address(own, view, &confs, &mut found);
        }
        if found.refusal.is_none() {
            found.refusal = try_start(own, session.as_ref(), confs, &mut found.ignored).await;
        }
        if found.refusal.is_some() {
            return found;
        }
    }
    let (old, new) = (&old.postgres.declared, &new.postgres.declared);
    for (name, role) in new.roles.iter().filter(|(name, role)| old.roles.get(*name) != Some(role)) {
        found.ignored.extend(refuse_own_role(own, name).err().map(|why| why.to_string()));
        let Some(file) = role.password_file.clone() else { continue };
        match run_blocking(move || Ok((file.exists(), read_password(&file)))).await {
            Ok((true, Err(why))) => found.ignored.push(format!("role {name}: {why}")),
            Ok((false, Err(why))) => found.missing.push(format!("role {name}: {why}")),
            _ => {}
        }
    }
    if let Some(session) = &session {
        let _ = check_declarations(session, (old, new), &mut found.ignored).await;
    }
    found
}

/// Finds rules that keep this member out of the others.
fn check_own_address(own: &Settings, view: &ClusterView, [old, new]: &[Conf; 2], found: &mut MemberFindings) {
    let others = view.members.iter().filter(|(name, _)| **name != own.node.name);
    // A name would need DNS, which may hang.
    let servers = others
        .filter_map(|(_, it)| it.postgres_address())
        .filter(|it| it.0.parse::<std::net::IpAddr>().is_ok());
    let postgresql = &own.node.postgresql;
    for address in servers.flat_map(|(host, port)| login_sources(&host, port)) {
        let is_locked_out = |database: Option<&str>, role: &str| {
            let login = RequiredLogin { address: Some(address), database, role };
            !new.hba.is_empty()
                && rejects(&new.hba, &login)
                && (old.hba.is_empty() || !rejects(&old.hba, &login))
        };
        let sentence = |database: &str, role: &str| {
            let bits = if address.is_ipv4() { 32 } else { 128 };
            format!(
                "postgresql.pg_hba keeps this member out of the others: add a line such as \"host {database} {role} \
                 {address}/{bits} scram-sha-256\""
            )
        };
        let (replication, rewind) =
            (&postgresql.roles.replication.username, &postgresql.rewind_login().username);
        if is_locked_out(None, replication) {
            found.refusal = Some(sentence("replication", replication));
        } else if own.postgres.repair.use_pg_rewind && is_locked_out(Some(&postgresql.database), rewind) {
            found.ignored.push(sentence("all", rewind));
        }
    }
}

/// Returns why the server would not start with the new files. Adds the parameters that it would not use to `ignored`.
async fn try_start(
    own: &Settings,
    session: Option<&PostgresSession>,
    [mut old, mut new]: [Conf; 2],
    ignored: &mut Vec<String>,
) -> Option<String> {
    let catalog = ParameterCatalog::read(&own.paths).await.ok()?;
    let corrections = match catalog.make_valid(&own.paths, &mut new.parameters).await {
        Ok(corrections) => corrections,
        Err(error) => return Some(format!("the parameters cannot be checked: {error}")),
    };
    let known = catalog.make_valid(&own.paths, &mut old.parameters).await.ok()?;
    ignored.extend(corrections.into_iter().filter(|it| !known.contains(it)).map(|it| it.cause));
    let mut why = None;
    if let Some(session) = session {
        for row in session.simple(OF_ALTER_SYSTEM).await.unwrap_or_default() {
            if let [Some(name), Some(value)] = row.as_slice()
                && new
                    .parameters
                    .get(name)
                    .is_some_and(|it| it != value && Some(it) != old.parameters.get(name))
            {
                ignored.push(format!(
                    "{name} has no effect, because ALTER SYSTEM overrides it: run ALTER SYSTEM RESET {name}"
                ));
            }
        }
        if start_check::too_low_for_the_data(session, &old.parameters).await.is_none() {
            why = start_check::too_low_for_the_data(session, &new.parameters).await;
        }
    }
    if why.is_none() {
        why = start_check::refusal(&own.paths, &old, &new).await;
    }
    Some(format!("Postgres would not start with these settings: {}", why?))
}

/// Adds the new declarations that Postgres would refuse. Only a primary knows all roles.
async fn check_declarations(
    session: &PostgresSession,
    (old, new): (&Declarations, &Declarations),
    ignored: &mut Vec<String>,
) -> Result<(), QueryError> {
    let is_primary = !session.is_in_recovery().await?;
    let roles = new.roles.iter().filter(|(name, role)| old.roles.get(*name) != Some(role));
    let mut needed: Vec<(String, &String)> = Vec::new();
    for (name, role) in roles {
        needed.extend(role.member_of.iter().map(|group| (format!("role {name}"), group)));
    }
    for (name, database) in new.databases.iter().filter(|(name, it)| old.databases.get(*name) != Some(it)) {
        let roles = database.owner.iter().chain(database.roles.iter().flatten());
        needed.extend(roles.map(|role| (format!("database {name}"), role)));
        let is_new_owner = old.databases.get(name).is_none_or(|old| old.owner != database.owner);
        if let (Some(wanted), Some(owner)) = (&database.owner, declared::owner(session, name).await?)
            && *wanted != owner
            && is_primary
            && is_new_owner
        {
            ignored.push(format!(
                "database {name} belongs to {owner}, not to {wanted}: change its owner and that of its objects with SQL first"
            ));
        }
        for extension in &database.extensions {
            if !declared::has_extension(session, extension).await? {
                ignored.push(format!("database {name}: the extension {extension} is not installed"));
            }
        }
    }
    for (user, role) in needed.into_iter().filter(|(_, role)| is_primary && !new.roles.contains_key(*role)) {
        if declared::may_log_in(session, role).await?.is_none() {
            ignored.push(format!("{user}: the role {role} does not exist, and is not declared"));
        }
    }
    Ok(())
}

/// Reads the password file of a declared role. Blocking.
///
/// # Errors
/// A sentence that names the file.
pub fn read_password(file: &Path) -> Result<Secret, String> {
    let place = file.display();
    if file.metadata().is_ok_and(|found| !found.is_file()) {
        return Err(format!("{place} is not a file"));
    }
    matriarch_config::read_role_password(file).map_err(|error| format!("{place} {error}"))
}

/// Checks that a role can be declared.
///
/// # Errors
/// For a role with which the members log in. Another password would lock them out.
pub fn refuse_own_role(settings: &Settings, role: &str) -> anyhow::Result<()> {
    let is_own = settings.node.postgresql.roles.by_section().any(|(_, own)| own.username == role);
    ensure!(
        !is_own && ![CHECK_ROLE, declared::GRANTOR_ROLE, CONSOLE_USER].contains(&role),
        "matriarch itself uses the role {role}, so an application needs another one"
    );
    Ok(())
}
