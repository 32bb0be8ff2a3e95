//! Looks up the table or the index of a data file.

use std::fmt;
use std::time::Duration;

use anyhow::Context as _;
use matriarch_page::RelationFile;
use matriarch_postgres::ConnectTarget;
use matriarch_postgres::query::{PostgresSession, QueryError, SessionTimeouts};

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

/// What the catalogs say about the files of one directory.
pub enum Catalog {
    /// There is no such database.
    NoDatabase,
    /// It has answered.
    Has {
        /// The files that belong to logged relations.
        nodes: Vec<u32>,
        /// True for the default tablespace of the database.
        is_home: bool,
    },
    /// Postgres refuses the question, as it does if the catalogs are damaged.
    Unreadable,
    /// The server refuses the login, as a standby does until it has replayed a new password. It may not have the
    /// database yet.
    NoLogin,
}

/// The classes of the errors that pass: a lost connection, a conflict, a lack of resources, a lock, a stop.
const PASSING: [&str; 5] = ["08", "40", "53", "55P03", "57"];

/// Looks up these files in the directory of `place`.
///
/// # Errors
/// If the answer is not known for now.
pub async fn catalog(server: &ConnectTarget, place: RelationFile, nodes: &[u32]) -> anyhow::Result<Catalog> {
    let (timeouts, mut is_home) = (SessionTimeouts::default(), true);
    let ask = async {
        let mut session = match PostgresSession::open(server, timeouts).await {
            Err(error) if place.database.is_some() && error.code().is_some_and(|it| it.starts_with("28")) => {
                return Ok(Catalog::NoLogin);
            }
            session => session?,
        };
        if let Some(oid) = place.database {
            let sql = format!("SELECT datname, dattablespace FROM pg_catalog.pg_database WHERE oid = {oid}");
            let rows = session.simple(&sql).await?;
            let Some([Some(name), home]) = rows.first().map(Vec::as_slice) else {
                return Ok(Catalog::NoDatabase);
            };
            is_home = *home == Some(place.tablespace.to_string());
            session = PostgresSession::open(&server.in_database(name), timeouts).await?;
        }
        // For a catalog in the file node map, the function ignores the tablespace.
        let sql = "SELECT node FROM unnest($2::oid[]) AS node, pg_filenode_relation($1, node) AS relation
            WHERE relation IS NOT NULL AND NOT EXISTS (SELECT FROM pg_class
                WHERE oid = relation AND (relpersistence <> 'p' OR (relfilenode = 0 AND NOT $3)))";
        session.simple("SET search_path = pg_catalog, pg_temp").await?;
        let rows = session.query(sql, &[&place.tablespace, &nodes, &is_home]).await?;
        Ok::<_, QueryError>(Catalog::Has { nodes: rows.iter().map(|row| row.get(0)).collect(), is_home })
    };
    match ask.await {
        Err(error)
            if error.code().is_some_and(|code| !PASSING.iter().any(|class| code.starts_with(class))) =>
        {
            Ok(if is_home { Catalog::Unreadable } else { Catalog::NoDatabase })
        }
        answer => Ok(answer?),
    }
}
