//! What `restore --accept` would take back besides the rows. matriarch's own logins are kept, and the operator is told
//! of the rest.

use std::collections::BTreeSet;
use std::time::Duration;

use matriarch_config::Secret;
use matriarch_member::restores::{disable_subscriptions, own_roles};
use matriarch_member::settings::Settings;
use matriarch_postgres::query::PostgresSession;
use matriarch_postgres::upgrade::in_each_database;
use matriarch_postgres::{ConnectTarget, initdb, subscriptions};

use super::archiver::LONG_TIMEOUTS;

/// How many names a sentence has, at most.
const MAX_NAMES: usize = 30;

/// A restore must not wait for a database that is locked or damaged.
const PRIVILEGES_TIMEOUT: Duration = Duration::from_secs(20);
/// A hash of the privileges of each role in one database. A function without any is open to all roles.
const PRIVILEGES: &str = "WITH lists (id, acl) AS (
        SELECT oid, datacl FROM pg_database WHERE datname = current_database()
        UNION ALL SELECT oid, nspacl FROM pg_namespace UNION ALL SELECT oid, relacl FROM pg_class
        UNION ALL SELECT attrelid, attacl FROM pg_attribute WHERE attacl IS NOT NULL
        UNION ALL SELECT oid, proacl FROM pg_proc),
    grants AS (SELECT id, grantee, privilege_type FROM lists, aclexplode(acl) WHERE grantee <> grantor
        UNION ALL SELECT oid, 0, 'none' FROM pg_proc WHERE proacl IS NOT NULL)
    SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE pg_get_userbyid(grantee) END, sum(hashtext(id || privilege_type))
    FROM grants GROUP BY grantee";

async fn sessions(settings: &Settings, copy: &ConnectTarget) -> anyhow::Result<[PostgresSession; 2]> {
    Ok([
        PostgresSession::open(&settings.local(), LONG_TIMEOUTS).await?,
        PostgresSession::open(copy, LONG_TIMEOUTS).await?,
    ])
}

/// Returns the roles whose privileges differ in a database that both servers have, each with that database.
async fn other_privileges(live: &ConnectTarget, copy: &ConnectTarget) -> anyhow::Result<Vec<String>> {
    let now = BTreeSet::from_iter(in_each_database::<2>(live, PRIVILEGES).await?);
    let then = BTreeSet::from_iter(in_each_database::<2>(copy, PRIVILEGES).await?);
    let in_both = |name: &String| [&now, &then].iter().all(|all| all.iter().any(|(other, _)| other == name));
    let differing = now.symmetric_difference(&then).filter(|(database, _)| in_both(database));
    let names: BTreeSet<String> =
        differing.map(|(database, [role, _])| format!("{role} in {database}")).collect();
    Ok(Vec::from_iter(names))
}

/// Returns a sentence each for the roles and privileges that differ in the copy, its subscriptions, and the logical
/// slots.
pub(super) async fn describe(settings: &Settings, copy: &ConnectTarget) -> anyhow::Result<Vec<String>> {
    let compared = tokio::time::timeout(PRIVILEGES_TIMEOUT, other_privileges(&settings.local(), copy)).await;
    let privileges = compared
        .unwrap_or_else(|late| Err(late.into()))
        .unwrap_or_else(|error| vec![format!("unknown, because they could not be compared ({error:#})")]);
    let [live, copy] = sessions(settings, copy).await?;
    let sql = format!(
        "SELECT rolname, rolsuper, rolinherit, rolcreaterole, rolcreatedb, rolcanlogin, rolreplication, rolbypassrls, \
         rolconnlimit, rolpassword, extract(epoch FROM rolvaliduntil), \
         ARRAY(SELECT (roleid, admin_option) FROM pg_auth_members WHERE member = r.oid ORDER BY 1)::text \
         FROM pg_authid AS r WHERE rolname NOT IN ({})",
        own_roles(settings)
    );
    let (now, then) =
        (BTreeSet::from_iter(live.simple(&sql).await?), BTreeSet::from_iter(copy.simple(&sql).await?));
    let roles: BTreeSet<String> =
        now.symmetric_difference(&then).filter_map(|row| row.first()?.clone()).collect();
    let slots = live
        .simple("SELECT slot_name FROM pg_replication_slots WHERE database IS NOT NULL AND NOT temporary")
        .await?;
    let found = [
        (
            "These roles revert to their old passwords and privileges, or did not exist then",
            Vec::from_iter(roles),
        ),
        ("GRANT and REVOKE are taken back for these roles", privileges),
        (
            "These subscriptions are disabled, because they would skip the later rows",
            subscriptions::enabled(&copy).await?,
        ),
        (
            "These logical slots are lost, and their consumers need a new copy",
            slots.into_iter().flatten().flatten().collect(),
        ),
    ];
    let sentence = |(text, mut names): (&str, Vec<String>)| {
        let more = names.len().saturating_sub(MAX_NAMES);
        names.truncate(MAX_NAMES);
        names.extend((more > 0).then(|| format!("and {more} more")));
        (!names.is_empty()).then(|| format!("{text}: {}.", names.join(", ")))
    };
    Ok(found.into_iter().filter_map(sentence).collect())
}

/// Gives matriarch's roles in the copy the passwords and attributes that they have now, and disables its subscriptions.
pub(super) async fn prepare_accept(settings: &Settings, copy: &ConnectTarget) -> anyhow::Result<()> {
    let [live, copy] = sessions(settings, copy).await?;
    let sql = format!(
        "SELECT rolname, rolpassword, concat_ws(' ', CASE WHEN rolsuper THEN 'SUPERUSER' ELSE 'NOSUPERUSER' END, \
         CASE WHEN rolcanlogin THEN 'LOGIN' ELSE 'NOLOGIN' END, \
         CASE WHEN rolreplication THEN 'REPLICATION' ELSE 'NOREPLICATION' END, 'CONNECTION LIMIT', rolconnlimit, \
         'VALID UNTIL', quote_literal(coalesce(rolvaliduntil, 'infinity')), \
         CASE WHEN rolpassword IS NULL THEN 'PASSWORD NULL' END) FROM pg_authid WHERE rolname IN ({})",
        own_roles(settings)
    );
    for row in live.simple(&sql).await? {
        let [Some(name), verifier, Some(attributes)] = row.as_slice() else { continue };
        initdb::create_or_alter_role(&copy, name, verifier.clone().map(Secret::new).as_ref(), &[attributes])
            .await?;
        if settings.node.postgresql.roles.rewind.as_ref().is_some_and(|rewind| rewind.username == *name)
            && initdb::may_rewind(&live, name).await?
        {
            initdb::grant_rewind(&copy, name).await?;
        }
    }
    disable_subscriptions(&copy).await
}
