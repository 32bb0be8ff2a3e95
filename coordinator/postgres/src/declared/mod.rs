//! Creates declared roles, databases and extensions. Nothing here drops any of them.

mod apply;
mod fact;
mod record;

use std::time::Duration;

use anyhow::{Context as _, bail};
use matriarch_config::quoting::{identifier, literal};
use matriarch_config::{Secret, is_password_hash};

use crate::ConnectTarget;
use crate::initdb::create_or_alter_role;
use crate::query::{PostgresSession, QueryError, SessionTimeouts};
use crate::roles::scram_secret;
use crate::upgrade::rows;
pub use apply::{Applier, Findings, Wanted, note_applied};
pub use fact::Fact;
pub use record::{PasswordFile, Record};

/// Time limit for one statement. `CREATE DATABASE` may write two checkpoints.
const TIMEOUT: Duration = Duration::from_secs(240);
/// The connection limit of a database that is created, but still open to all roles. `CREATE DATABASE` runs in no
/// transaction, so this mark tells the next try, also on another member, to finish the work.
const UNFINISHED: i32 = i32::MAX - 1;
/// The role that has the [`Record`].
pub const RECORD_ROLE: &str = "matriarch_declared";
/// The role in whose name a cluster without a record has granted the declared privileges.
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
    create_or_alter_role(session, role, Some(secret), &[]).await?;
    tracing::info!("the role {role} has a new password");
    Ok(())
}

/// Gives an existing role this password or hash.
async fn set_password(session: &PostgresSession, role: &str, password: &Secret) -> Result<(), QueryError> {
    let secret = if is_password_hash(password) { password.clone() } else { scram_secret(password) };
    set_secret(session, role, &secret).await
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

/// Creates a database that admits only its owner, unless it exists.
///
/// # Errors
/// If Postgres refuses it.
pub async fn create_database(
    session: &PostgresSession,
    name: &str,
    role: Option<&str>,
) -> Result<(), QueryError> {
    let database = identifier(name);
    if owner(session, name).await?.is_none() {
        let owner = role.map(|owner| format!(" OWNER {}", identifier(owner)));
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
    Ok(())
}

/// Returns the extensions in the database of this session.
async fn extensions(session: &PostgresSession) -> Result<Vec<String>, QueryError> {
    Ok(rows::<1>(session, "SELECT extname FROM pg_extension").await?.concat())
}

/// Creates the extensions that a database lacks.
///
/// # Errors
/// The first one that failed. The others are created nevertheless.
pub async fn create_extensions(
    server: &ConnectTarget,
    database: &str,
    names: &[String],
) -> anyhow::Result<()> {
    if names.is_empty() {
        return Ok(());
    }
    let inside = connect(&server.in_database(database)).await?;
    let (present, mut result) = (extensions(&inside).await?, Ok(()));
    for name in names.iter().filter(|name| !present.contains(name)) {
        result = result.and(create_extension(&inside, name).await);
    }
    result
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
