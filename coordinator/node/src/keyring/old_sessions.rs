//! Ends the sessions that matriarch's roles have opened with passwords that no longer count. Postgres checks a password
//! only at the login.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use matriarch_config::quoting::literal;
use matriarch_config::{NodeConfig, Secret};
use matriarch_core::slot_name;
use matriarch_member::password_dir::hash;
use matriarch_member::settings::Settings;
use matriarch_postgres::roles::StoredPassword;
use matriarch_postgres::run_blocking;

use super::exchange::TIMEOUT;
use super::member_keys::MemberKeys;
use crate::jobs::JobContext;

/// The password of each of matriarch's roles that has one.
pub type RolePasswords = BTreeMap<String, Secret>;

/// Returns the passwords that this node uses.
pub fn role_passwords(node: &NodeConfig) -> RolePasswords {
    let roles = node.postgresql.roles.by_section();
    roles.filter_map(|(_, role)| Some((role.username.clone(), role.password.clone()?))).collect()
}

/// Ends the sessions of each role whose password has changed since the last call, also before a restart. Returns false
/// if Postgres does not have a new password yet: a standby accepts the old one until it has replayed the change.
pub async fn end_of_old_passwords(context: &JobContext) -> anyhow::Result<bool> {
    let paths = context.settings.paths.clone();
    let known = paths.clone();
    let mut keys = run_blocking(move || Ok(MemberKeys::read(&known))).await??;
    let mut is_complete = true;
    for (role, password) in role_passwords(&context.settings.node) {
        let present = hash(password.reveal());
        if keys.session_passwords.get(&role).is_some_and(|last| *last != present) {
            let stored = match &context.session {
                Some(session) => StoredPassword::read(session, &role).await?,
                None => None,
            };
            if !stored.is_some_and(|stored| stored.is(password.reveal())) {
                is_complete = false;
                continue;
            }
            let ended = end(context, &[&role], &format!("NOT ({})", of_cluster(context).await)).await?;
            if ended > 0 {
                tracing::warn!("ended {ended} sessions of {role}, because its password has changed");
            }
        }
        keys.session_passwords.insert(role, present);
    }
    run_blocking(move || Ok(keys.save(&paths))).await??;
    Ok(is_complete)
}

/// Returns the condition for the sessions of the cluster itself. They stay, because a copy or a backup would begin
/// again, and a standby connects again only when it has replayed all that it has. Commits would wait for that.
///
/// An address alone does not tell them, because the clients of a pool have that of its member.
async fn of_cluster(context: &JobContext) -> String {
    let (view, settings) = (&context.view, &context.settings);
    let members = view.members.values().filter_map(|member| Some(member.postgres_address()?.0));
    let partners = settings.partner_servers(view, Settings::remote);
    let hosts =
        addresses(members.chain(partners.iter().map(|server| server.host().to_owned())).collect()).await;
    let hosts = array(hosts.iter().map(IpAddr::to_string));
    let names = array(view.members.keys().map(ToString::to_string));
    let slots = array(view.members.keys().map(|name| slot_name(name.as_str()).into_owned()));
    format!(
        "EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = pid AND slot_name::text = ANY ({slots})) \
         OR host(client_addr) = ANY ({hosts}) AND backend_type = 'walsender' AND datid IS NULL \
         OR host(client_addr) = ANY ({hosts} || ARRAY['127.0.0.1', '::1']) \
           AND (application_name ~ '^(matriarch|pgBackRest)( |$)' OR application_name = ANY ({names}))"
    )
}

/// Ends the sessions and WAL streams that the hosts of removed members have with the roles of matriarch. `of_partner`
/// are those of the partner cluster, which has the same passwords.
pub async fn end_of_removed_hosts(context: &JobContext, of_partner: Vec<String>) -> anyhow::Result<()> {
    let node = &context.settings.node;
    let roles: Vec<&str> =
        node.postgresql.roles.by_section().map(|(_, role)| role.username.as_str()).collect();
    let mut own = context.view.removed_hosts();
    own.remove(&node.name);
    let mut hosts = addresses(own.into_values().chain(of_partner).collect()).await;
    // Each local client has such an address.
    hosts.retain(|address| !["127.0.0.1", "::1"].contains(&address.to_string().as_str()));
    for address in hosts {
        let ended = end(context, &roles, &format!("client_addr = '{address}'")).await?;
        if ended > 0 {
            tracing::warn!("ended {ended} sessions from {address}, the host of a removed member");
        }
    }
    Ok(())
}

/// Ends the network sessions of these roles that meet a condition on `pg_stat_activity`. Returns their number.
async fn end(context: &JobContext, roles: &[&str], condition: &str) -> anyhow::Result<usize> {
    let Some(session) = &context.session else { return Ok(0) };
    let sql = format!(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() \
         AND client_addr IS NOT NULL AND usename::text = ANY ({}) AND {condition}",
        array(roles.iter().map(|role| (*role).to_owned()))
    );
    Ok(session.simple(&sql).await?.len())
}

/// Returns the addresses of these hosts. The name of a host that is gone may be gone too.
async fn addresses(hosts: Vec<String>) -> BTreeSet<IpAddr> {
    let mut all = BTreeSet::new();
    for host in hosts {
        if let Ok(Ok(found)) =
            tokio::time::timeout(TIMEOUT, tokio::net::lookup_host((host.as_str(), 0))).await
        {
            all.extend(found.map(|address| address.ip()));
        }
    }
    all
}

fn array(texts: impl Iterator<Item = String>) -> String {
    format!("ARRAY[{}]::text[]", texts.map(|text| literal(&text)).collect::<Vec<_>>().join(", "))
}
