//! Names the tables in which a backup has found pages with a wrong checksum, and asks the other members if their copy
//! is good.

use std::time::Duration;

use anyhow::Context as _;
use matriarch_postgres::ConnectTarget;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};

use super::archiver::{LONG_TIMEOUTS, query_value};
use super::tool::BackupTool;
use crate::jobs::JobContext;

/// How many files are examined, at most.
const MAX_FILES: usize = 5;
/// Time limits for reading one table on one member.
const READ_TIMEOUTS: SessionTimeouts =
    SessionTimeouts { deadline: Duration::from_secs(300), statement_timeout: Duration::from_secs(300) };
/// The SQLSTATE of a page with a wrong checksum.
const DATA_CORRUPTED: &str = "XX001";

/// A file of a table or an index. Tablespace 0 is that of the database.
#[derive(Debug, PartialEq, Eq)]
struct RelationFile {
    tablespace: u32,
    database: Option<u32>,
    node: u32,
    /// False for the free space map and the visibility map.
    is_main_fork: bool,
}

impl RelationFile {
    /// Reads a path in the data directory, such as `base/5/16385.1`.
    fn parse(path: &str) -> Option<Self> {
        let (tablespace, database, name) = match path.split('/').collect::<Vec<_>>()[..] {
            ["global", name] => (1664, None, name),
            ["base", database, name] => (1663, Some(database.parse().ok()?), name),
            ["pg_tblspc", tablespace, _, database, name] => {
                (tablespace.parse().ok()?, Some(database.parse().ok()?), name)
            }
            _ => return None,
        };
        let node = name.split(['.', '_']).next()?.parse().ok()?;
        Some(Self { tablespace, database, node, is_main_fork: !name.contains('_') })
    }
}

/// Says what is damaged in this backup. `source` is the member whose files it has read, if that is not the leader.
pub(super) async fn describe(
    context: &JobContext,
    tool: &BackupTool,
    label: &str,
    source: Option<String>,
) -> String {
    let files = match tool.details(label).await {
        Ok(details) => details.damaged_files,
        Err(error) => return format!("the backup {label} has damaged pages, and {error:#}"),
    };
    let source = source.unwrap_or_else(|| context.settings.node.name.to_string());
    let mut found = Vec::new();
    for file in files.iter().take(MAX_FILES) {
        let described = describe_file(context, file, &source).await;
        found.push(described.unwrap_or_else(|error| format!("the file {file} ({error:#})")));
    }
    found.extend((files.len() > MAX_FILES).then(|| format!("{} more files", files.len() - MAX_FILES)));
    format!("the backup {label} has damaged pages (wrong checksum) in {}", found.join("; in "))
}

async fn describe_file(context: &JobContext, path: &str, source: &str) -> anyhow::Result<String> {
    let file = RelationFile::parse(path).context("it is not a table")?;
    let mut target = context.settings.local();
    if let Some(oid) = file.database {
        let session = PostgresSession::open(&target, LONG_TIMEOUTS).await?;
        let name = query_value(&session, &format!("SELECT datname FROM pg_database WHERE oid = {oid}")).await;
        target.database = name.context("its database is gone")?;
    }
    let sql = format!(
        "SELECT c.oid::regclass, c.relkind, owner.oid::regclass FROM pg_class AS c \
         LEFT JOIN pg_class AS owner ON owner.reltoastrelid = c.oid WHERE c.oid = pg_filenode_relation({}, {})",
        file.tablespace, file.node
    );
    let rows = PostgresSession::open(&target, LONG_TIMEOUTS).await?.simple(&sql).await?;
    let Some([Some(relation), Some(kind), owner]) = rows.first().map(Vec::as_slice) else {
        anyhow::bail!("its table is gone");
    };
    let (name, database) = (owner.as_ref().unwrap_or(relation), &target.database);
    if kind == "i" {
        return Ok(format!("the index {name} of the database {database} (REINDEX repairs it)"));
    }
    if !file.is_main_fork {
        return Ok(format!("a map of the table {name} of the database {database} (VACUUM FULL repairs it)"));
    }
    let mut copies = Vec::new();
    for (member, record) in context.view.members.iter().filter(|(member, _)| member.as_str() != source) {
        let Some((host, port)) = record.postgres_address() else {
            continue;
        };
        let server = context.settings.remote_superuser(&host, port).in_database(database);
        copies.push(match read_table(&server, relation).await {
            Ok(()) => format!("{member} has a good copy"),
            Err(error) if error.code() == Some(DATA_CORRUPTED) => {
                format!("the copy of {member} is damaged too")
            }
            Err(error) => format!("the copy of {member} could not be read: {error}"),
        });
    }
    let copies = if copies.is_empty() { "no other member has a copy".to_owned() } else { copies.join(", ") };
    Ok(format!("the table {name} of the database {database} ({copies})"))
}

/// Reads each page of a table. Postgres checks the checksums.
async fn read_table(
    server: &ConnectTarget,
    table: &str,
) -> Result<(), matriarch_postgres::query::QueryError> {
    let sql = format!(
        "SET ignore_checksum_failure = off; SET zero_damaged_pages = off; SET enable_seqscan = on; \
         SET enable_indexscan = off; SET enable_bitmapscan = off; SELECT count(*) FROM ONLY {table}"
    );
    PostgresSession::open(server, READ_TIMEOUTS).await?.simple(&sql).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_names_its_relation() {
        let read = |path| {
            RelationFile::parse(path)
                .map(|file| (file.tablespace, file.database, file.node, file.is_main_fork))
        };
        assert_eq!(read("base/5/16385.2"), Some((1663, Some(5), 16385, true)));
        assert_eq!(read("pg_tblspc/16384/PG_15_202209061/5/16385_vm"), Some((16384, Some(5), 16385, false)));
        assert_eq!(read("global/1262"), Some((1664, None, 1262, true)));
        assert_eq!(read("pg_xact/0000"), None);
    }
}
