//! Finds what keeps a running server from using its data (docs/src/design.md#fitness).

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use matriarch_dcs::{Defect, Unfit};

use crate::indexes::{self, Staleness};
use crate::query::{PostgresSession, QueryError, SessionTimeouts};
use crate::upgrade::inspection::sentence;
use crate::upgrade::rows;
use crate::{ConnectTarget, Paths, connection_test, page_scan, run_blocking};

/// The databases that clients use. `xmin` changes with `REFRESH COLLATION VERSION`.
const DATABASES: &str = "SELECT datname, xmin FROM pg_catalog.pg_database \
    WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2";
const DATABASE_OIDS: &str = "SELECT datname, oid FROM pg_catalog.pg_database \
    WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2";
/// Looks for files as `expand_dynamic_library_name` does. `LOAD` would run their code in the live server.
const MISSING_LIBRARIES: &str = "SELECT probin FROM (SELECT DISTINCT probin FROM pg_proc WHERE oid >= 16384 AND probin <> '') AS used
    WHERE NOT EXISTS (SELECT FROM unnest(string_to_array(current_setting('dynamic_library_path') || ':$libdir', ':')) AS dir,
        unnest(ARRAY['', '.so']) AS suffix, pg_config,
        pg_stat_file(replace(CASE WHEN strpos(replace(probin, '$libdir/', ''), '/') > 0 THEN probin
            ELSE dir || '/' || replace(probin, '$libdir/', '') END, '$libdir', setting) || suffix, true) AS file
        WHERE name = 'PKGLIBDIR' AND file.size IS NOT NULL)
    ORDER BY 1";
/// The unlogged tables that have a page. `pg_relation_size` would wait for locks.
const UNLOGGED: &str = "SELECT oid::regclass FROM pg_class WHERE relpersistence = 'u' AND relkind = 'r'
    AND (pg_stat_file(pg_relation_filepath(oid), true)).size > 0";
/// `invalid_parameter_value`: the locale of a database is not installed.
const NO_LOCALE: &str = "22023";

/// Returns the databases to examine, each with a text that changes with its recorded collation.
///
/// # Errors
/// If the query fails.
pub async fn databases(session: &PostgresSession) -> Result<Vec<[String; 2]>, QueryError> {
    rows(session, DATABASES).await
}

/// Names the database in which a page has failed its checksum after `since`, in seconds since 1970.
///
/// # Errors
/// If the query fails.
pub async fn checksum_failure(session: &PostgresSession, since: u64) -> Result<Option<String>, QueryError> {
    let sql = format!(
        "SELECT coalesce(datname, 'the shared catalogs') FROM pg_catalog.pg_stat_database \
         WHERE checksum_last_failure > pg_catalog.to_timestamp({since}) ORDER BY 1"
    );
    let databases = match rows(session, &sql).await {
        Err(error) if error.is_damage() => return Ok(Some("its catalogs have a damaged page".to_owned())),
        databases => databases?,
    };
    Ok(databases.first().map(|[database]| format!("a damaged page in {database} has failed its checksum")))
}

async fn open(server: &ConnectTarget, database: &str) -> Result<PostgresSession, QueryError> {
    let session = PostgresSession::open(&server.in_database(database), SessionTimeouts::default()).await?;
    session.simple("SET search_path = pg_catalog, pg_temp; SET jit = off").await?;
    Ok(session)
}

/// Examines one database in a session of its own, which ends at once so that the database can be dropped.
///
/// # Errors
/// If the result is unknown, as with too many clients.
pub async fn examine(server: &ConnectTarget, database: &str) -> Result<Option<Unfit>, QueryError> {
    let unfit = |defect, cause| Ok(Some(Unfit { defect, cause }));
    let session = match open(server, database).await {
        Ok(session) => session,
        Err(error) => {
            let (reason, timeout) =
                (error.server_error().unwrap_or_default(), SessionTimeouts::default().deadline);
            return match error.code() {
                Some(NO_LOCALE) if reason.contains("locale") => unfit(
                    Defect::Collation,
                    format!("the collation of the database {database} is not installed"),
                ),
                // Class 58 is an error of the system, and 53000 a lack of file descriptors.
                Some(code) if code.starts_with("58") || code == "53000" => {
                    unfit(Defect::Sessions, format!("new sessions fail: {reason}"))
                }
                None if connection_test::cannot_fork(server.host(), server.port(), timeout).await => {
                    unfit(Defect::Sessions, "new sessions fail: Postgres cannot start a process".to_owned())
                }
                _ => Err(error),
            };
        }
    };
    match Staleness::default().first_cause(&session).await {
        Ok(None) => {}
        Ok(Some(cause)) => return unfit(Defect::Collation, format!("in the database {database}, {cause}")),
        Err(error) if error.code() == Some(NO_LOCALE) => {
            return unfit(
                Defect::Collation,
                format!("a collation of the database {database} is not installed"),
            );
        }
        Err(error) => return Err(error),
    }
    match rows(&session, MISSING_LIBRARIES).await?.first() {
        Some([library]) => {
            unfit(Defect::Library, format!("the library {library} of an extension in {database} is missing"))
        }
        None => indexes::record_glibc_version(&session).await.map(|()| None),
    }
}

/// Returns the OIDs of the databases that have an init fork. That is faster than a session in each. Blocking.
fn with_unlogged_relations(data_dir: &Path) -> io::Result<BTreeSet<String>> {
    let mut oids = BTreeSet::new();
    for directory in page_scan::directories(data_dir)? {
        for file in std::fs::read_dir(data_dir.join(&directory))? {
            if file?.file_name().as_encoded_bytes().ends_with(b"_init") {
                oids.extend(directory.rsplit('/').next().map(str::to_owned));
                break;
            }
        }
    }
    Ok(oids)
}

/// Returns what a switchover from this primary would or may lose, one sentence each.
pub async fn switchover_losses(
    session: &PostgresSession,
    (paths, server): (&Paths, &ConnectTarget),
) -> Vec<String> {
    const EMPTIED: &str =
        "a switchover empties unlogged tables ({}), because standbys do not have their rows";
    const UNKNOWN: &str = "it is not known whether a switchover empties unlogged tables ({})";
    let (mut tables, mut failures) = (Vec::new(), Vec::new());
    let data_dir = paths.data_dir.clone();
    let suspects = run_blocking(move || with_unlogged_relations(&data_dir)).await.ok();
    let databases = rows(session, DATABASE_OIDS).await.unwrap_or_else(|error| {
        failures.push(format!("the databases cannot be listed: {error}"));
        Vec::new()
    });
    for [database, oid] in databases {
        if suspects.as_ref().is_some_and(|suspects| !suspects.contains(&oid)) {
            continue;
        }
        match async { rows(&open(server, &database).await?, UNLOGGED).await }.await {
            Ok(found) => tables.extend(found.into_iter().map(|[table]| format!("{table} in {database}"))),
            Err(error) => failures.push(format!("{database} cannot be read: {error}")),
        }
    }
    [sentence(EMPTIED, tables), sentence(UNKNOWN, failures)].into_iter().flatten().collect()
}
