//! Creates declared roles, databases and extensions, and admits roles to databases. Nothing here drops anything.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, bail};
use matriarch_config::quoting::{identifier, literal};
use matriarch_config::{Declarations, DeclaredDatabase, Secret, is_password_hash};

use crate::ConnectTarget;
use crate::initdb::create_or_alter_role;
use crate::query::{PostgresSession, QueryError, SessionTimeouts};
use crate::roles::{StoredPassword, scram_secret};
use crate::upgrade::rows;

/// Time limit for one statement. `CREATE DATABASE` may write two checkpoints.
const TIMEOUT: Duration = Duration::from_secs(240);
/// The connection limit of a database that is created, but still open to all roles. `CREATE DATABASE` runs in no
/// transaction, so this mark tells the next try, also on another member, to finish the work.
const UNFINISHED: i32 = i32::MAX - 1;
/// The role in whose name declared roles are admitted. Postgres records it with each privilege, so a role that is no
/// longer declared can be told from one that an operator has admitted with `GRANT`.
pub const GRANTOR_ROLE: &str = "matriarch_grantor";

/// Opens a superuser's session in which objects can be created.
///
/// # Errors
/// If the login fails.
pub async fn connect(server: &ConnectTarget) -> Result<PostgresSession, QueryError> {
    let session =
        PostgresSession::open(server, SessionTimeouts { deadline: TIMEOUT, statement_timeout: TIMEOUT })
            .await?;
    session.simple("SET lock_timeout = '5s'").await?;
    Ok(session)
}

/// Returns whether the role may log in. `None` if it does not exist.
///
/// # Errors
/// If the query fails.
pub async fn may_log_in(session: &PostgresSession, role: &str) -> Result<Option<bool>, QueryError> {
    let sql = format!("SELECT rolcanlogin FROM pg_authid WHERE rolname = {}", literal(role));
    Ok(rows(session, &sql).await?.first().map(|[may]| may == "t"))
}

/// Returns the roles of which this one is a member, directly or not. Being a superuser does not count.
///
/// # Errors
/// If the query fails.
pub async fn groups(session: &PostgresSession, role: &str) -> Result<Vec<String>, QueryError> {
    let sql = format!(
        "WITH RECURSIVE own (id) AS (SELECT oid FROM pg_roles WHERE rolname = {} \
         UNION SELECT roleid FROM pg_auth_members JOIN own ON member = id) \
         SELECT rolname FROM pg_roles JOIN own ON oid = id",
        literal(role)
    );
    Ok(rows(session, &sql).await?.into_iter().map(|[name]| name).collect())
}

/// Creates a role that may log in and has no password, unless it exists.
///
/// # Errors
/// If Postgres refuses it.
pub async fn create_role(session: &PostgresSession, role: &str) -> Result<(), QueryError> {
    if may_log_in(session, role).await?.is_none() {
        create_or_alter_role(session, role, None, &[]).await?;
        tracing::info!("created the role {role}");
    }
    Ok(())
}

/// Gives an existing role this SCRAM secret. A role that an operator has locked out stays so.
///
/// # Errors
/// If Postgres refuses it.
pub async fn set_secret(session: &PostgresSession, role: &str, secret: &Secret) -> Result<(), QueryError> {
    let login = if may_log_in(session, role).await? == Some(false) { "NOLOGIN" } else { "LOGIN" };
    create_or_alter_role(session, role, Some(secret), &[login]).await?;
    tracing::info!("the role {role} has a new password");
    Ok(())
}

/// Gives an existing role this password or hash, unless it has it. A new secret for the same password would make the
/// connected clients of a PgBouncer fail.
///
/// # Errors
/// If Postgres refuses it.
pub async fn set_password(
    session: &PostgresSession,
    role: &str,
    password: &Secret,
) -> Result<(), QueryError> {
    if StoredPassword::read(session, role).await?.is_some_and(|stored| stored.is(password.reveal())) {
        return Ok(());
    }
    set_secret(
        session,
        role,
        &if is_password_hash(password) { password.clone() } else { scram_secret(password) },
    )
    .await
}

/// Returns the owner of a database. `None` if it does not exist.
///
/// # Errors
/// If the query fails.
pub async fn owner(session: &PostgresSession, database: &str) -> Result<Option<String>, QueryError> {
    let sql =
        format!("SELECT pg_get_userbyid(datdba) FROM pg_database WHERE datname = {}", literal(database));
    Ok(rows(session, &sql).await?.into_iter().next().map(|[owner]| owner))
}

/// Returns true if this host has the files of an extension.
///
/// # Errors
/// If the query fails.
pub async fn has_extension(session: &PostgresSession, name: &str) -> Result<bool, QueryError> {
    let sql = format!("SELECT 1 FROM pg_available_extensions WHERE name = {}", literal(name));
    Ok(!session.simple(&sql).await?.is_empty())
}

/// Sets the connection limit of an existing role.
///
/// # Errors
/// If Postgres refuses it.
pub async fn limit_connections(session: &PostgresSession, role: &str, limit: i64) -> Result<(), QueryError> {
    let sql =
        format!("SELECT 1 FROM pg_authid WHERE rolname = {} AND rolconnlimit <> {limit}", literal(role));
    if !session.simple(&sql).await?.is_empty() {
        session.simple(&format!("ALTER ROLE {} CONNECTION LIMIT {limit}", identifier(role))).await?;
        tracing::info!("the connection limit of {role} is {limit}");
    }
    Ok(())
}

/// Grants the declared memberships, and takes back those that are no longer declared. Those of `GRANT` stay.
///
/// # Errors
/// The first one that Postgres has refused. The others are granted nevertheless.
pub async fn set_memberships(session: &PostgresSession, declared: &Declarations) -> anyhow::Result<()> {
    let sql = "SELECT pg_get_userbyid(member), pg_get_userbyid(roleid), pg_get_userbyid(grantor) FROM pg_auth_members";
    let (present, mut result) = (rows::<3>(session, sql).await?, Ok(()));
    for [role, group, grantor] in &present {
        if grantor == GRANTOR_ROLE && !declared.roles.get(role).is_some_and(|it| it.member_of.contains(group))
        {
            let (from, what) = (identifier(role), identifier(group));
            session.simple(&format!("REVOKE {what} FROM {from} GRANTED BY {GRANTOR_ROLE}")).await?;
            tracing::info!("{role} is no longer a member of {group}");
        }
    }
    for (role, wanted) in &declared.roles {
        for group in &wanted.member_of {
            if !present.iter().any(|[member, of, _]| (member, of) == (role, group)) {
                let granted = grant_membership(session, role, group).await;
                result = result
                    .and(granted.with_context(|| format!("role {role}: it is not a member of {group}")));
            }
        }
    }
    result
}

async fn grant_membership(session: &PostgresSession, role: &str, group: &str) -> Result<(), QueryError> {
    if may_log_in(session, GRANTOR_ROLE).await?.is_none() {
        session.simple(&format!("CREATE ROLE {GRANTOR_ROLE}")).await?;
    }
    // Since Postgres 16, a grantor needs the admin option. No role can become the grantor.
    let (to, what) = (identifier(role), identifier(group));
    let sql = format!(
        "GRANT {what} TO {GRANTOR_ROLE} WITH ADMIN OPTION; GRANT {what} TO {to} GRANTED BY {GRANTOR_ROLE}"
    );
    session.simple(&sql).await?;
    tracing::info!("{role} is a member of {group}");
    Ok(())
}

/// Creates a database that admits only its owner, and its extensions, as far as they are missing. `session` leads to
/// `server`.
///
/// # Errors
/// The first thing that failed. The other extensions are created nevertheless.
pub async fn create_database(
    session: &PostgresSession,
    server: &ConnectTarget,
    name: &str,
    declared: &DeclaredDatabase,
) -> anyhow::Result<()> {
    let database = identifier(name);
    if owner(session, name).await?.is_none() {
        let owner = declared.owner.as_deref().map(|owner| format!(" OWNER {}", identifier(owner)));
        let closed = format!("ALLOW_CONNECTIONS false CONNECTION LIMIT {UNFINISHED}");
        session.simple(&format!("CREATE DATABASE {database}{} {closed}", owner.unwrap_or_default())).await?;
    }
    let unfinished = format!(
        "SELECT 1 FROM pg_database WHERE datname = {} AND NOT datallowconn AND datconnlimit = {UNFINISHED}",
        literal(name)
    );
    if !session.simple(&unfinished).await?.is_empty() {
        let finish = format!(
            "REVOKE CONNECT ON DATABASE {database} FROM PUBLIC; \
             ALTER DATABASE {database} ALLOW_CONNECTIONS true CONNECTION LIMIT -1"
        );
        session.simple(&finish).await?;
        tracing::info!("created the database {name}");
    }
    if declared.extensions.is_empty() {
        return Ok(());
    }
    let inside = connect(&server.in_database(name)).await?;
    let present = rows::<1>(&inside, "SELECT extname FROM pg_extension").await?.concat();
    let mut result = Ok(());
    for extension in declared.extensions.iter().filter(|extension| !present.contains(extension)) {
        result = result.and(create_extension(&inside, extension).await);
    }
    result
}

/// Admits the declared roles to an existing database, and takes that back from those that are no longer declared.
/// `own` are the roles of matriarch that need it.
///
/// # Errors
/// If Postgres refuses it, or a declared role does not exist. The others are admitted nevertheless.
pub async fn admit_roles(
    session: &PostgresSession,
    name: &str,
    declared: &DeclaredDatabase,
    own: &[&str],
) -> anyhow::Result<()> {
    let Some(owner) = owner(session, name).await? else { return Ok(()) };
    let sql = format!(
        "SELECT grantee = 0, pg_get_userbyid(grantee), pg_get_userbyid(grantor) \
         FROM pg_database, aclexplode(coalesce(datacl, acldefault('d', datdba))) \
         WHERE datname = {} AND privilege_type = 'CONNECT'",
        literal(name)
    );
    let privileges = rows::<3>(session, &sql).await?;
    let is_open = privileges.iter().any(|[is_public, ..]| is_public == "t");
    // Unknown applications may use a database that matriarch did not create.
    if is_open && declared.roles.is_none() {
        return Ok(());
    }
    let of_ours = privileges.iter().filter(|[.., grantor]| grantor == GRANTOR_ROLE);
    let admitted: BTreeSet<&str> = of_ours.map(|[_, role, _]| role.as_str()).collect();
    let existing = rows::<1>(session, "SELECT rolname FROM pg_authid").await?.concat();
    let exists = |role: &str| existing.iter().any(|it| it == role);
    let listed = || declared.roles.iter().flatten().map(String::as_str);
    let all = listed().chain(declared.owner.as_deref()).chain(own.iter().copied());
    let wanted: BTreeSet<&str> = all.filter(|role| *role != owner && exists(role)).collect();
    if is_open || wanted != admitted {
        let on = format!("CONNECT ON DATABASE {}", identifier(name));
        let mut statements = vec![format!("REVOKE {on} FROM PUBLIC")];
        if exists(GRANTOR_ROLE) {
            statements.push(format!("REVOKE {on} FROM {GRANTOR_ROLE} CASCADE"));
        } else if !wanted.is_empty() {
            statements.push(format!("CREATE ROLE {GRANTOR_ROLE}"));
        }
        if !wanted.is_empty() {
            statements.push(format!(
                "GRANT {on} TO {GRANTOR_ROLE} WITH GRANT OPTION; SET LOCAL ROLE {GRANTOR_ROLE}"
            ));
            statements.extend(wanted.iter().map(|role| format!("GRANT {on} TO {}", identifier(role))));
        }
        // One transaction, so a role that stays is admitted at each moment.
        session.simple(&statements.join("; ")).await?;
        let roles: Vec<&str> = std::iter::once(owner.as_str()).chain(wanted).collect();
        tracing::info!("the database {name} admits {}", roles.join(", "));
    }
    match listed().find(|role| !exists(role)) {
        Some(role) => bail!("the role {role} does not exist, and is not declared"),
        None => Ok(()),
    }
}

async fn create_extension(session: &PostgresSession, name: &str) -> anyhow::Result<()> {
    if !has_extension(session, name).await? {
        bail!("the extension {name} is not installed on this host");
    }
    // The session's own path is pg_catalog, and the objects of the extension would go there.
    let sql = format!(
        "SET LOCAL search_path = public; CREATE EXTENSION IF NOT EXISTS {} CASCADE",
        identifier(name)
    );
    session.simple(&sql).await.with_context(|| format!("the extension {name} was not created"))?;
    tracing::info!("created the extension {name}");
    Ok(())
}
