//! Names the table or the index of a data file.

use std::fmt;
use std::time::Duration;

use anyhow::Context as _;
use matriarch_page::RelationFile;
use matriarch_postgres::ConnectTarget;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};

const TIMEOUTS: SessionTimeouts =
    SessionTimeouts { deadline: Duration::from_secs(30), statement_timeout: Duration::from_secs(30) };

/// A table or an index.
pub struct Relation {
    /// Its name, quoted for SQL.
    pub own_name: String,
    /// The same, or that of the table to which this TOAST table belongs.
    name: String,
    /// Its database.
    pub database: String,
    /// True for an index.
    pub is_index: bool,
}

impl fmt::Display for Relation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_index { "index" } else { "table" };
        write!(f, "the {kind} {} of the database {}", self.name, self.database)
    }
}

/// Returns the relation of a file in the data directory of this server.
///
/// # Errors
/// If it has none, or the catalogs cannot be read.
pub async fn relation_of(server: &ConnectTarget, path: &str) -> anyhow::Result<Relation> {
    let file = RelationFile::parse(path).context("it is not a table")?;
    let mut target = server.clone();
    if let Some(oid) = file.database {
        let session = PostgresSession::open(&target, TIMEOUTS).await?;
        let rows = session.simple(&format!("SELECT datname FROM pg_database WHERE oid = {oid}")).await?;
        let name = rows.into_iter().flatten().flatten().next();
        target.database = name.context("its database is gone")?;
    }
    let sql = format!(
        "SELECT c.oid::regclass, c.relkind, owner.oid::regclass FROM pg_class AS c \
         LEFT JOIN pg_class AS owner ON owner.reltoastrelid = c.oid WHERE c.oid = pg_filenode_relation({}, {})",
        file.tablespace, file.node
    );
    let rows = PostgresSession::open(&target, TIMEOUTS).await?.simple(&sql).await?;
    let Some([Some(relation), Some(kind), owner]) = rows.first().map(Vec::as_slice) else {
        anyhow::bail!("its table is gone");
    };
    let name = owner.as_ref().unwrap_or(relation).clone();
    Ok(Relation { own_name: relation.clone(), name, database: target.database, is_index: kind == "i" })
}
