//! Finds and rebuilds the indexes that a server reads differently than they were built.

use std::time::Duration;

use matriarch_config::private_text;

use crate::ConnectTarget;
use crate::query::{PostgresSession, QueryError, SessionTimeouts};
use crate::upgrade::{connect, in_each_database, rows};

/// The object ID of the collation `default`.
const DEFAULT: u32 = 100;
/// The recorded version of a collation while its indexes are rebuilt. No library has it, so a member with the former
/// one is unfit too, and a later rebuild finds these indexes with either.
const MIXED: &str = "mixed";

/// What a major version reads differently, as a condition on an index's `definition`.
const CHANGES: [(u32, &str); 3] = [
    // Snowball's German stemmer now reads "ue" as an umlaut. Seen from 17.12 to 18.6.
    (18, "definition ~ 'to_tsvector\\(''german'"),
    // Release notes of 18, "Migration": full-text search and pg_trgm now use the provider of the default collation.
    (
        18,
        "definition ~ 'to_tsvector|_trgm_ops' AND (SELECT to_jsonb(d) ->> 'datlocprovider' <> 'c' \
         FROM pg_database AS d WHERE datname = current_database())",
    ),
    // 19 has a new release of Snowball, which changes the stems of several languages.
    (19, "definition ~ 'to_tsvector\\(''(?!simple)'"),
];

/// What has changed since the indexes were built. By default, only what the recorded versions of the collations show.
#[derive(Debug, Clone, Copy, Default)]
pub struct Staleness {
    /// The major versions before and after an upgrade.
    pub upgrade: (u32, u32),
    /// True if that upgrade brings another version of ICU. `pg_upgrade` does not keep the recorded version of a
    /// predefined collation (seen with 18.6).
    pub has_new_icu: bool,
}

/// A collation in use whose version has changed.
struct ChangedCollation {
    oid: String,
    cause: String,
    /// The statement that records the present version.
    refresh: String,
}

/// An index to rebuild.
struct StaleIndex {
    /// Its name, quoted for SQL.
    name: String,
    is_constraint: bool,
    /// The object ID of its table.
    table: String,
}

impl Staleness {
    async fn collations(self, session: &PostgresSession) -> Result<Vec<ChangedCollation>, QueryError> {
        // Before Postgres 15, the version of the default collation is not recorded.
        let default = match session.version() >= 150_000 {
            true => format!(
                "UNION ALL SELECT {DEFAULT}, 'default collation', datlocprovider, datcollversion,
                    pg_database_collation_actual_version(oid), format('DATABASE %I REFRESH COLLATION', datname)
                FROM pg_database WHERE datname = current_database() AND datcollversion IS NOT NULL"
            ),
            false => String::new(),
        };
        let sql = format!(
            "SELECT oid, format('the %s has version %s, and the indexes were built with %s', name, actual,
                    replace(recorded, '{MIXED}', 'several versions')),
                'ALTER ' || target || ' VERSION'
            FROM (SELECT oid, 'collation ' || oid::regcollation, collprovider, collversion,
                    pg_collation_actual_version(oid), format('COLLATION %s REFRESH', oid::regcollation)
                FROM pg_collation WHERE collversion IS NOT NULL AND oid IN (
                    SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass AND deptype = 'n'
                    UNION SELECT unnest(indcollation::oid[]) FROM pg_index)
                {default} OFFSET 0) AS used (oid, name, provider, recorded, actual, target)
            WHERE recorded IS DISTINCT FROM actual OR (provider = 'i' AND {}) ORDER BY 1",
            self.has_new_icu
        );
        let found = rows(session, &sql).await?.into_iter();
        Ok(found.map(|[oid, cause, refresh]| ChangedCollation { oid, cause, refresh }).collect())
    }

    /// Returns the indexes that use one of these collations, or that the upgrade concerns. Constraints come first.
    async fn indexes(
        self,
        session: &PostgresSession,
        collations: &[ChangedCollation],
    ) -> Result<Vec<StaleIndex>, QueryError> {
        let (from, to) = self.upgrade;
        let changes = CHANGES.iter().filter(|(since, _)| from < *since && *since <= to);
        let mut conditions: Vec<String> = changes
            .map(|(_, condition)| {
                format!("({})", condition.replace("definition", "pg_get_indexdef(indexrelid)"))
            })
            .collect();
        conditions.extend(collations.iter().map(|ChangedCollation { oid, .. }| {
            format!("{oid} = ANY (indcollation::oid[]) OR concat(indexprs, indpred) ~ ':inputcollids? \\(?[o0-9 ]*\\m{oid}\\M'")
        }));
        // `jsonb` compares its strings with the default collation, and no catalog says so.
        if collations.iter().any(|collation| collation.oid == DEFAULT.to_string()) {
            let is_btree = "opcname = 'jsonb_ops' AND opcmethod = 403";
            conditions.push(format!("indclass::oid[] && ARRAY(SELECT oid FROM pg_opclass WHERE {is_btree})"));
        }
        if conditions.is_empty() {
            return Ok(Vec::new());
        }
        // An empty parent has no order. TimescaleDB refuses to rebuild its indexes.
        let sql = format!(
            "SELECT indexrelid::regclass, indisunique OR indisexclusion, indrelid
            FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid
            WHERE indexrelid >= 16384 AND relkind = 'i' AND relpersistence <> 't' AND indisvalid AND ({})
                AND NOT (EXISTS (SELECT FROM pg_inherits WHERE inhparent = indrelid)
                    AND coalesce((pg_stat_file(pg_relation_filepath(indrelid), true)).size, 0) = 0)
            ORDER BY 2 DESC, relpages, indexrelid",
            conditions.join(" OR ")
        );
        let found = rows(session, &sql).await?.into_iter();
        Ok(found
            .map(|[name, unique, table]| StaleIndex { name, is_constraint: unique == "t", table })
            .collect())
    }

    /// Names the first changed collation that an index of this database uses.
    pub(crate) async fn first_cause(self, session: &PostgresSession) -> Result<Option<String>, QueryError> {
        for collation in self.collations(session).await? {
            if !self.indexes(session, std::slice::from_ref(&collation)).await?.is_empty() {
                return Ok(Some(collation.cause));
            }
        }
        Ok(None)
    }

    /// Returns the stale indexes of all databases as "INDEX in DATABASE", each with true if it is a constraint.
    ///
    /// # Errors
    /// If a login or a query fails.
    pub async fn list(self, server: &ConnectTarget) -> anyhow::Result<Vec<(String, bool)>> {
        let mut all = Vec::new();
        for (database, []) in in_each_database(server, "SELECT 1").await? {
            let session = connect(server, &database).await?;
            let found = self.indexes(&session, &self.collations(&session).await?).await?;
            all.extend(
                found.into_iter().map(|index| (format!("{} in {database}", index.name), index.is_constraint)),
            );
        }
        Ok(all)
    }
}

impl ChangedCollation {
    /// Records that the indexes have no single version.
    async fn mark_as_mixed(&self, session: &PostgresSession) -> Result<(), QueryError> {
        let sql = match self.oid == DEFAULT.to_string() {
            true => format!(
                "UPDATE pg_database SET datcollversion = '{MIXED}' WHERE datname = current_database()"
            ),
            false => format!("UPDATE pg_collation SET collversion = '{MIXED}' WHERE oid = {}", self.oid),
        };
        session.simple(&sql).await.map(drop)
    }
}

/// A rebuild of the stale indexes of all databases: first [`Self::constraints`], then [`Self::others`].
#[derive(Debug, Default)]
pub struct Rebuild {
    stale: Staleness,
    /// Time limit for each index.
    timeout: Duration,
    /// The databases in which an index has failed.
    failed: Vec<String>,
    /// The rebuilt indexes, as "INDEX in DATABASE".
    pub indexes: Vec<String>,
    /// One sentence for each index that has failed.
    pub problems: Vec<String>,
}

impl Rebuild {
    /// Prepares it. Each index may take `timeout`.
    #[must_use]
    pub fn new(stale: Staleness, timeout: Duration) -> Self {
        Self { stale, timeout, ..Self::default() }
    }

    /// Rebuilds the unique indexes and exclusion constraints. Each locks its table, because a write beside it could add
    /// a duplicate.
    ///
    /// # Errors
    /// If a login or a query of the catalogs fails.
    pub async fn constraints(&mut self, server: &ConnectTarget) -> anyhow::Result<()> {
        for (database, []) in in_each_database(server, "SELECT 1").await? {
            let session = self.connect(server, &database).await?;
            let collations = self.stale.collations(&session).await?;
            for collation in &collations {
                collation.mark_as_mixed(&session).await?;
            }
            for index in self.stale.indexes(&session, &collations).await? {
                if index.is_constraint {
                    self.rebuild(&session, &database, &index).await;
                }
            }
        }
        Ok(())
    }

    /// Rebuilds the other indexes concurrently. Records the new versions in each database without a failure.
    ///
    /// # Errors
    /// If a login or a query of the catalogs fails.
    pub async fn others(&mut self, server: &ConnectTarget) -> anyhow::Result<()> {
        for (database, []) in in_each_database(server, "SELECT 1").await? {
            let session = self.connect(server, &database).await?;
            let collations = self.stale.collations(&session).await?;
            for index in self.stale.indexes(&session, &collations).await? {
                if !index.is_constraint {
                    self.rebuild(&session, &database, &index).await;
                }
            }
            if !self.failed.contains(&database) {
                for collation in collations {
                    session.simple(&collation.refresh).await?;
                }
            }
        }
        Ok(())
    }

    async fn connect(&self, server: &ConnectTarget, database: &str) -> Result<PostgresSession, QueryError> {
        let timeouts = SessionTimeouts { deadline: self.timeout, statement_timeout: self.timeout };
        let session = PostgresSession::open(&server.in_database(database), timeouts).await?;
        session.simple("SET search_path = pg_catalog, pg_temp; SET lock_timeout = 0").await?;
        Ok(session)
    }

    async fn rebuild(&mut self, session: &PostgresSession, database: &str, index: &StaleIndex) {
        let name = format!("{} in {database}", index.name);
        match index.rebuild(session).await {
            Ok(()) => self.indexes.push(name),
            Err(error) => {
                self.failed.push(database.to_owned());
                self.problems.push(failure_text(&name, &error));
            }
        }
    }
}

impl StaleIndex {
    async fn rebuild(&self, session: &PostgresSession) -> Result<(), QueryError> {
        // An interrupted attempt leaves an invalid index, which slows down writes.
        let leftovers = format!(
            "SELECT indexrelid::regclass FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid
            WHERE indrelid = {} AND NOT indisvalid AND relname ~ '_cc(new|old)[0-9]*$'",
            self.table
        );
        for [name] in rows(session, &leftovers).await? {
            session.simple(&format!("DROP INDEX CONCURRENTLY {name}")).await?;
        }
        // Before Postgres 17, the functions of an index may rely on the usual path. They run as the table's owner.
        session.simple("SET search_path = \"$user\", public").await?;
        let how = if self.is_constraint { "" } else { "CONCURRENTLY" };
        let rebuilt = session.simple(&format!("REINDEX INDEX {how} {}", self.name)).await;
        session.simple("SET search_path = pg_catalog, pg_temp").await?;
        rebuilt.map(drop)
    }
}

/// Says why an index was not rebuilt. The error can quote rows.
fn failure_text(index: &str, error: &QueryError) -> String {
    let cause = private_text::mark(&private_text::unmark(error.server_error().unwrap_or(&error.to_string())));
    match error.code() {
        Some("23505") => format!(
            "{index} has duplicates ({cause}): delete them with enable_indexscan and enable_bitmapscan off, and run \
             matriarchctl reindex"
        ),
        _ => format!("{index} was not rebuilt ({cause}): correct that, and run matriarchctl reindex"),
    }
}
