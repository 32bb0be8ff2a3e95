//! Finds the `tsvector` columns whose words a new major version would stem differently. A search then misses their
//! rows, and no `REINDEX` helps. Only their owners can write them again: an `UPDATE` runs their functions.

use super::in_each_database;
use super::inspection::sentence;
use crate::ConnectTarget;
use crate::indexes::TEXT_SEARCH_CHANGES;

/// Each column, with its `definition`. That of a column which a trigger or the application fills is not known.
const COLUMNS: &str = "SELECT format('%s.%I', attrelid::regclass, attname) AS name,
        CASE WHEN attgenerated <> '' THEN pg_get_expr(adbin, adrelid) END AS definition
    FROM pg_attribute JOIN pg_class AS c ON c.oid = attrelid JOIN pg_type AS t ON t.oid = atttypid
        LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    WHERE 'tsvector'::regtype IN (t.oid, t.typbasetype, t.typelem) AND attrelid >= 16384 AND NOT attisdropped
        AND relkind IN ('r', 'p', 'm') AND NOT relispartition AND attgenerated <> 'v'";

/// Returns the sentence about these columns, for an upgrade between these major versions.
///
/// # Errors
/// If a login or a query fails.
pub async fn note(server: &ConnectTarget, (from, to): (u32, u32)) -> anyhow::Result<Option<String>> {
    let changes = TEXT_SEARCH_CHANGES.iter().filter(|(since, _)| from < *since && *since <= to);
    let conditions: Vec<&str> = changes.map(|(_, condition)| *condition).collect();
    if conditions.is_empty() {
        return Ok(None);
    }
    let sql = format!(
        "SELECT name FROM ({COLUMNS}) AS columns WHERE definition IS NULL OR definition !~ 'to_tsvector' OR ({}) ORDER BY 1",
        conditions.join(") OR (")
    );
    let found = in_each_database(server, &sql).await?.into_iter();
    let text = "The new version stems some words differently, so searches can miss rows by these columns ({}): compute \
                them again after the upgrade, a generated one with UPDATE name SET column = DEFAULT";
    Ok(sentence(text, found.map(|(database, [name])| format!("{name} in {database}")).collect()))
}
