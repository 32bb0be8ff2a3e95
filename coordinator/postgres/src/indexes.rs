//! Finds and rebuilds the indexes that a server reads differently than they were built.

use std::time::Duration;

use matriarch_config::private_text;

use crate::ConnectTarget;
use crate::query::{PostgresSession, QueryError, SessionTimeouts};
use crate::upgrade::inspection::sentence;
use crate::upgrade::{connect, in_each_database, rows};

/// The object ID of the collation `default`.
const DEFAULT: u32 = 100;
/// The recorded version of a collation while its indexes are rebuilt. No library has it, so a member with the former
/// one is unfit too, and a later rebuild finds these indexes with either.
const MIXED: &str = "mixed";
/// The locales whose order does not depend on glibc.
const BYTE_ORDER: &str = "^(C|POSIX)([.]|$)";

/// The collations inside the keys of an index that are rows or ranges, or arrays and domains of them. `indcollation` is
/// 0 for those.
const NESTED_COLLATIONS: &str = "WITH RECURSIVE parts (type, collation_id) AS (
        SELECT atttypid, 0::oid FROM pg_attribute WHERE atttypid >= 16384
            AND (attrelid = indexrelid OR attrelid = indrelid AND attnum = ANY (indkey::int2[]))
        UNION SELECT part.* FROM parts JOIN pg_type AS t ON t.oid = parts.type, LATERAL (
            VALUES (t.typelem, 0::oid), (t.typbasetype, 0::oid)
            UNION ALL SELECT atttypid, attcollation FROM pg_attribute WHERE attrelid = t.typrelid
            UNION ALL SELECT rngsubtype, rngcollation FROM pg_range AS r
                WHERE t.oid::text IN (rngtypid::text, to_jsonb(r) ->> 'rngmultitypid')) AS part)
    SELECT collation_id FROM parts";
/// The databases that may have indexes of users, and if they allow connections.
const DATABASES: &str = "SELECT datname, datallowconn FROM pg_database WHERE datname <> 'template0' AND datconnlimit <> -2 ORDER BY 1";
/// The enabled subscriptions of this database that write to a unique index which may depend on a collation.
const SUBSCRIPTIONS: &str = "SELECT DISTINCT subname FROM pg_subscription AS s
    JOIN pg_subscription_rel ON srsubid = s.oid
    JOIN pg_index ON indrelid = srrelid OR indrelid IN (SELECT relid FROM pg_partition_tree(srrelid))
    JOIN pg_attribute ON attrelid = indexrelid JOIN pg_type AS t ON t.oid = atttypid
    WHERE subenabled AND (indisunique OR indisexclusion)
        AND (indexprs IS NOT NULL OR indpred IS NOT NULL OR typcategory NOT IN ('B', 'D', 'E', 'N', 'T') AND typname <> 'uuid')";
/// How long a reader may keep a unique index from being rebuilt while all writes wait.
const READER_TIMEOUT: &str = "3s";

/// What a major version reads differently, as a condition on the `definition` of an index or a column.
pub(crate) const TEXT_SEARCH_CHANGES: [(u32, &str); 3] = [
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

/// Before Postgres 15, the default collation has no recorded version. These collations have that of glibc.
fn with_glibc_version() -> String {
    format!(
        "pg_collation WHERE collnamespace = 'pg_catalog'::regnamespace AND collprovider = 'c'
            AND collversion IS NOT NULL AND collcollate !~ '{BYTE_ORDER}'"
    )
}

/// On a primary before Postgres 15, creates such a collation if the database needs one. `initdb` makes them only for
/// the locales that are installed then. It is not dumped, and runs no event trigger.
pub(crate) async fn record_glibc_version(session: &PostgresSession) -> Result<(), QueryError> {
    if session.version() >= 150_000 {
        return Ok(());
    }
    let sql = format!(
        "SELECT format('CREATE COLLATION IF NOT EXISTS pg_catalog.matriarch_default (locale = %L)', locale)
        FROM current_setting('lc_collate') AS locale
        WHERE locale !~ '{BYTE_ORDER}' AND NOT current_setting('transaction_read_only')::bool
            AND NOT EXISTS (SELECT FROM {})",
        with_glibc_version()
    );
    for [create] in rows(session, &sql).await? {
        session.simple("SET session_replication_role = replica; SET synchronous_commit = local").await?;
        session.simple(&create).await?;
    }
    Ok(())
}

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
    /// The statement that records that the indexes have no single version.
    mark_as_mixed: String,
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
        let recorded = format!(
            "collprovider, collversion, pg_collation_actual_version(oid), format('COLLATION %s REFRESH', oid::regcollation),
            format('pg_collation SET collversion = %L WHERE oid = %s', '{MIXED}', oid)"
        );
        let default = match session.version() >= 150_000 {
            true => format!(
                "SELECT {DEFAULT}, 'default collation', datlocprovider, datcollversion,
                    pg_database_collation_actual_version(oid), format('DATABASE %I REFRESH COLLATION', datname),
                    format('pg_database SET datcollversion = %L WHERE oid = %s', '{MIXED}', oid)
                FROM pg_database WHERE datname = current_database() AND datcollversion IS NOT NULL"
            ),
            false => format!(
                "(SELECT {DEFAULT}, 'default collation', {recorded} FROM {}
                    AND current_setting('lc_collate') !~ '{BYTE_ORDER}' ORDER BY oid LIMIT 1)",
                with_glibc_version()
            ),
        };
        let sql = format!(
            "SELECT oid, format('the %s has version %s, and the indexes were built with %s', name, actual,
                    replace(recorded, '{MIXED}', 'several versions')),
                'ALTER ' || target || ' VERSION', 'UPDATE ' || mark
            FROM (SELECT oid, 'collation ' || oid::regcollation, {recorded}
                FROM pg_collation WHERE collversion IS NOT NULL AND oid IN (
                    SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass AND deptype = 'n'
                    UNION SELECT unnest(indcollation::oid[]) FROM pg_index)
                UNION ALL {default} OFFSET 0) AS used (oid, name, provider, recorded, actual, target, mark)
            WHERE recorded IS DISTINCT FROM actual OR (provider = 'i' AND {}) ORDER BY 1",
            self.has_new_icu
        );
        let found = rows(session, &sql).await?.into_iter();
        Ok(found
            .map(|[oid, cause, refresh, mark_as_mixed]| ChangedCollation {
                oid,
                cause,
                refresh,
                mark_as_mixed,
            })
            .collect())
    }

    /// Returns the indexes that use one of these collations, or that the upgrade concerns. Constraints come first.
    async fn indexes(
        self,
        session: &PostgresSession,
        collations: &[ChangedCollation],
    ) -> Result<Vec<StaleIndex>, QueryError> {
        let (from, to) = self.upgrade;
        let changes = TEXT_SEARCH_CHANGES.iter().filter(|(since, _)| from < *since && *since <= to);
        let mut conditions: Vec<String> = changes
            .map(|(_, condition)| {
                format!("({})", condition.replace("definition", "pg_get_indexdef(indexrelid)"))
            })
            .collect();
        conditions.extend(collations.iter().map(|ChangedCollation { oid, .. }| {
            format!("{oid} = ANY (indcollation::oid[]) OR concat(indexprs, indpred) ~ ':inputcollids? \\(?[o0-9 ]*\\m{oid}\\M'")
        }));
        conditions.extend(collations.iter().map(|it| format!("{} IN ({NESTED_COLLATIONS})", it.oid)));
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

/// A rebuild of the stale indexes of all databases: first [`Self::constraints`], then [`Self::others`].
#[derive(Debug, Default)]
pub struct Rebuild {
    stale: Staleness,
    /// Time limit for each index.
    timeout: Duration,
    /// True if all writes wait for the unique indexes.
    holds_writes: bool,
    /// The databases in which something has failed.
    failed: Vec<String>,
    /// The rebuilt indexes, as "INDEX in DATABASE".
    pub indexes: Vec<String>,
    /// One sentence for each index that has failed.
    pub problems: Vec<String>,
}

impl Rebuild {
    /// Prepares it. Each index may take `timeout`. With `holds_writes`, sessions that are in the way of a unique index
    /// are ended.
    #[must_use]
    pub fn new(stale: Staleness, timeout: Duration, holds_writes: bool) -> Self {
        Self { stale, timeout, holds_writes, ..Self::default() }
    }

    /// Marks the changed collations in all databases. Then it rebuilds the unique indexes and exclusion constraints.
    /// Each locks its table, because a write beside it could add a duplicate.
    ///
    /// # Errors
    /// For a cause that may pass, such as a crash or a full disk. Another call goes on from there.
    pub async fn constraints(&mut self, server: &ConnectTarget) -> Result<(), QueryError> {
        self.in_each_database(server, Pass::Mark).await?;
        self.in_each_database(server, Pass::Constraints).await
    }

    /// Rebuilds the other indexes concurrently. Records the new versions in each database without a failure.
    ///
    /// # Errors
    /// For a cause that may pass.
    pub async fn others(&mut self, server: &ConnectTarget) -> Result<(), QueryError> {
        self.in_each_database(server, Pass::Others).await
    }

    async fn in_each_database(&mut self, server: &ConnectTarget, pass: Pass) -> Result<(), QueryError> {
        let listed = rows(&connect(server, &server.database).await?, DATABASES).await?;
        for [database, allows_connections] in listed {
            if allows_connections == "t" {
                if let Err(error) = self.in_database(server, &database, pass).await {
                    self.note_failure(&database, &format!("the database {database}"), error)?;
                }
            } else if pass == Pass::Others && !self.indexes.is_empty() {
                self.problems.push(format!(
                    "the database {database} allows no connections, so it was left out: run matriarchctl reindex before \
                     clients use it again"
                ));
            }
        }
        Ok(())
    }

    async fn in_database(
        &mut self,
        server: &ConnectTarget,
        database: &str,
        pass: Pass,
    ) -> Result<(), QueryError> {
        let timeouts = SessionTimeouts { deadline: self.timeout, statement_timeout: self.timeout };
        let session = PostgresSession::open(&server.in_database(database), timeouts).await?;
        session
            .simple("SET search_path = pg_catalog, pg_temp; SET lock_timeout = 0; SET temp_file_limit = -1")
            .await?;
        if session.version() >= 140_000 {
            // The statement must end with a cancel of the operation.
            session.simple("SET client_connection_check_interval = '1s'").await?;
        }
        let collations = self.stale.collations(&session).await?;
        if pass == Pass::Mark {
            for collation in &collations {
                session.simple(&collation.mark_as_mixed).await?;
            }
            return Ok(());
        }
        for index in self.stale.indexes(&session, &collations).await? {
            let name = format!("{} in {database}", index.name);
            if index.is_constraint != (pass == Pass::Constraints) || self.indexes.contains(&name) {
                continue;
            }
            let rebuilt = match self.holds_writes && index.is_constraint {
                true => index.rebuild_despite_readers(&session).await,
                false => index.rebuild(&session).await,
            };
            match rebuilt {
                Ok(()) => self.indexes.push(name),
                Err(error) => self.note_failure(database, &name, error)?,
            }
        }
        if pass == Pass::Others && !self.failed.iter().any(|failed| failed == database) {
            for collation in collations {
                session.simple(&collation.refresh).await?;
            }
        }
        Ok(())
    }

    /// Notes an error that would come again, and returns any other.
    fn note_failure(&mut self, database: &str, what: &str, error: QueryError) -> Result<(), QueryError> {
        // The classes of a lost connection, a deadlock, a lack of resources, an intervention and an error of the
        // system.
        if error
            .code()
            .is_none_or(|code| ["08", "40", "53", "57", "58"].iter().any(|class| code.starts_with(class)))
        {
            return Err(error);
        }
        let problem = failure_text(what, &error);
        if !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
        self.failed.push(database.to_owned());
        Ok(())
    }
}

/// The passes of a rebuild. Each visits all databases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pass {
    Mark,
    Constraints,
    Others,
}

/// Returns why `default_transaction_read_only` in the configuration file would not stop all writes, one sentence each.
///
/// # Errors
/// If the query fails.
pub async fn why_writes_go_on(server: &ConnectTarget) -> anyhow::Result<Vec<String>> {
    let sql = "SELECT concat_ws(' in ', 'role ' || nullif(setrole, 0)::regrole, 'database ' || datname)
        FROM pg_db_role_setting LEFT JOIN pg_database ON pg_database.oid = setdatabase, unnest(setconfig) AS setting
        WHERE setting ~* '^default_transaction_read_only=(of|f|n|0)'
        UNION ALL SELECT 'ALTER SYSTEM' FROM pg_file_settings
        WHERE name = 'default_transaction_read_only' AND sourcefile LIKE '%/postgresql.auto.conf' AND setting ~* '^(of|f|n|0)'";
    let session = connect(server, &server.database).await?;
    let found = rows(&session, sql).await?;
    let names = found.into_iter().map(|[name]| if name.is_empty() { "all roles".to_owned() } else { name });
    let text = "default_transaction_read_only is set to off ({}), so writes would not wait for the unique indexes: reset it";
    let subscribed = "subscriptions ({}) would not wait for the unique indexes: disable them, and enable them again afterwards";
    let writers = in_each_database(server, SUBSCRIPTIONS).await?.into_iter().map(|(_, [name])| name);
    let subscriptions = sentence(subscribed, writers.collect());
    Ok(sentence(text, names.collect()).into_iter().chain(subscriptions).collect())
}

impl StaleIndex {
    /// Rebuilds a constraint. If other sessions have its table open for too long, they are ended.
    async fn rebuild_despite_readers(&self, session: &PostgresSession) -> Result<(), QueryError> {
        session.simple(&format!("SET lock_timeout = '{READER_TIMEOUT}'")).await?;
        let rebuilt = self.rebuild(session).await;
        // `lock_not_available`
        if !rebuilt.as_ref().is_err_and(|error| error.code() == Some("55P03")) {
            return rebuilt;
        }
        let end_readers = format!(
            "SET lock_timeout = 0; SELECT pg_terminate_backend(pid) FROM pg_locks JOIN pg_database AS d ON d.oid = database
            WHERE datname = current_database() AND relation = {} AND pid <> pg_backend_pid()",
            self.table
        );
        session.simple(&end_readers).await?;
        self.rebuild(session).await
    }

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
        _ => format!(
            "{index} was not rebuilt ({cause}), and may miss rows or accept duplicates: correct that, and run REINDEX \
             for it and matriarchctl reindex"
        ),
    }
}
