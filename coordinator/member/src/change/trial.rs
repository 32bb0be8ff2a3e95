//! Tries new settings of the cluster on this member before they are written, because a bad value could stop all
//! members.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, TcpListener};
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use matriarch_api::change::check::settings_of;
use matriarch_api::command::config::MemberFindings;
use matriarch_config::{Declarations, Repository, Secret, change};
use matriarch_dcs::ClusterView;
use matriarch_postgres::conf::Conf;
use matriarch_postgres::query::{PostgresSession, QueryError, SessionTimeouts};
use matriarch_postgres::roles::CHECK_ROLE;
use matriarch_postgres::{declared, run_blocking, start_check};
use serde_json::Value;

use super::lock_out::{check_own_address, ends_tls, hba_refusal};
use super::{parameters, with_document};
use crate::pgbouncer::pools::CONSOLE_USER;
use crate::settings::Settings;

const HOST_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns what works on this member with the settings of the view, and not with `after`. What cannot be asked now,
/// such as a stopped server, is not found.
pub async fn findings(own: &Settings, view: &ClusterView, after: &Value) -> MemberFindings {
    let ignored = change::ignored_by(&own.node, own.version / 10_000, settings_of(view), after);
    let [old, new] = [settings_of(view), after].map(|document| with_document(own, document));
    let both = (old.clone(), new.clone());
    let on_host = run_blocking(move || Ok(check_host(&both.0, &both.1)));
    // The repository may be on a share that hangs.
    let mut found =
        tokio::time::timeout(HOST_TIMEOUT, on_host).await.ok().and_then(Result::ok).unwrap_or_default();
    found.ignored.extend(ignored);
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
        found.refusal = found.refusal.or_else(|| ends_tls([&old, &new], &confs));
        if found.refusal.is_none() {
            check_own_address(([&old, &new], session.as_ref()), view, &confs, &mut found).await;
        }
        if found.refusal.is_none() {
            found.refusal = parameters::refusal(own, session.as_ref(), confs, &mut found.ignored).await;
        }
        if found.refusal.is_some() {
            return found;
        }
    }
    let (old, new) = (&old.postgres.declared, &new.postgres.declared);
    for (name, role) in new.roles.iter().filter(|(name, role)| old.roles.get(*name) != Some(role)) {
        found.ignored.extend(refuse_own_role(own, name).err().map(|why| why.to_string()));
        if is_own_member(new, name) {
            found.ignored.push(format!("role {name}: member_of makes it a member of itself"));
        }
        if role.member_of.iter().any(|group| group == "pg_database_owner") {
            found.ignored.push(format!("role {name}: pg_database_owner cannot have members"));
        }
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

/// Finds a new port of the pool that is taken, and a new repository that cannot be written.
fn check_host(old: &Settings, new: &Settings) -> MemberFindings {
    let mut found = MemberFindings::default();
    let port = |settings: &Settings| settings.postgres.pool.as_ref().map(|pool| pool.port);
    if let Some(port) = port(new).filter(|wanted| port(old) != Some(*wanted)) {
        let hosts =
            new.node.postgresql.listen.addresses.iter().map(|it| if it == "*" { "0.0.0.0" } else { it });
        let mut addresses = hosts.filter_map(|host| host.parse::<IpAddr>().ok());
        if addresses
            .any(|ip| TcpListener::bind((ip, port)).is_err_and(|it| it.kind() == ErrorKind::AddrInUse))
        {
            found.ignored.push(format!("pgbouncer.port is {port}, which is in use: choose another one"));
        }
    }
    let repository = |settings: &Settings| settings.postgres.backup.as_ref().map(|it| it.repository.clone());
    if let Some(Repository::Directory(directory)) =
        repository(new).filter(|_| repository(old) != repository(new))
        && let Some(error) = start_check::why_unwritable(&directory)
    {
        found.missing.push(format!("backup.repository {} cannot be written: {error}", directory.display()));
    }
    found
}

/// Returns true if the declarations make the role a member of itself.
fn is_own_member(declared: &Declarations, role: &String) -> bool {
    let groups = |name: &String| declared.roles.get(name).into_iter().flat_map(|it| &it.member_of);
    let (mut seen, mut open) = (BTreeSet::new(), Vec::from_iter(groups(role)));
    while let Some(group) = open.pop() {
        if seen.insert(group) {
            open.extend(groups(group));
        }
    }
    seen.contains(role)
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
        !is_own && ![CHECK_ROLE, declared::RECORD_ROLE, declared::GRANTOR_ROLE, CONSOLE_USER].contains(&role),
        "matriarch itself uses the role {role}, so an application needs another one"
    );
    Ok(())
}
