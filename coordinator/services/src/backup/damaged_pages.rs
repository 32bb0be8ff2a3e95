//! Names the tables in which a backup has found pages with a wrong checksum, and asks the other members if their copy
//! is good.

use std::time::Duration;

use matriarch_member::context::Context;
use matriarch_member::relation::relation_of;
use matriarch_page::{Fork, RelationFile};
use matriarch_postgres::ConnectTarget;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};

use super::tool::BackupTool;

/// How many files are examined, at most.
const MAX_FILES: usize = 5;
/// Time limits for reading one table on one member.
const READ_TIMEOUTS: SessionTimeouts =
    SessionTimeouts { deadline: Duration::from_secs(300), statement_timeout: Duration::from_secs(300) };
/// The SQLSTATE of a page with a wrong checksum.
const DATA_CORRUPTED: &str = "XX001";

/// Says what is damaged in this backup. `source` is the member whose files it has read, if that is not the leader.
pub(super) async fn describe(
    context: &Context,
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

async fn describe_file(context: &Context, path: &str, source: &str) -> anyhow::Result<String> {
    let relation = relation_of(&context.settings.local(), path).await?;
    if relation.is_index {
        return Ok(format!("{relation} (REINDEX repairs it)"));
    }
    if RelationFile::parse(path).is_some_and(|file| file.fork != Fork::Main) {
        return Ok(format!("a map of {relation} (VACUUM FULL repairs it)"));
    }
    let mut copies = Vec::new();
    for (member, record) in context.view.members.iter().filter(|(member, _)| member.as_str() != source) {
        let Some((host, port)) = record.postgres_address() else {
            continue;
        };
        let server = context.settings.remote_superuser(&host, port).in_database(&relation.database);
        copies.push(match read_table(&server, &relation.own_name).await {
            Ok(()) => format!("{member} has a good copy"),
            Err(error) if error.code() == Some(DATA_CORRUPTED) => {
                format!("the copy of {member} is damaged too")
            }
            Err(error) => format!("the copy of {member} could not be read: {error}"),
        });
    }
    let copies = if copies.is_empty() { "no other member has a copy".to_owned() } else { copies.join(", ") };
    Ok(format!("{relation} ({copies})"))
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
