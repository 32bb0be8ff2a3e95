//! A restore drill: restores the newest backup with all WAL up to now, checks the copy, and removes
//! it. The result says how long that took, and how long a write needed to reach the archive.
//!
//! The checks are `pg_amcheck`, the operator's queries, and tables that are compared with the running
//! cluster.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use matriarch_api::backups::DrillResult;
use matriarch_api::wall_clock::unix_time;
use matriarch_config::quoting::{identifier, literal};
use matriarch_config::{BackupConfig, DrillSettings, private_text};
use matriarch_data_dir::{free_space, list};
use matriarch_dcs::Moment;
use matriarch_member::settings::Settings;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::roles::{CHECK_ROLE, open_check_session};
use matriarch_postgres::{ConnectTarget, files, run_blocking};

use super::archiver::{
    query_value, {self},
};
use super::recovery;
use super::scratch::{ScratchServer, SourceCluster};
use super::target::{RecoveryTarget, RestorePlan};
use super::tool::{BackupTool, CLIENT_TIMEOUT, CpuPriority};

/// Port in the name of the socket.
const PORT: u16 = 5433;
/// Time between two checks of the size of the copy.
const SIZE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The file that names the directory of a drill. It exists as long as that directory.
fn note_file(settings: &Settings) -> PathBuf {
    matriarch_config::backup_folder(&settings.paths.data_dir).join("drill")
}

/// Removes the copy of the last drill, also if that drill was interrupted.
///
/// # Errors
/// If its server does not end, or a file cannot be removed.
pub(super) async fn clean_up(settings: &Settings) -> anyhow::Result<()> {
    let file = note_file(settings);
    let directory = match run_blocking(move || std::fs::read(&file)).await {
        Ok(directory) => PathBuf::from(OsString::from_vec(directory)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error).context("reading where the last drill ran"),
    };
    let server = ScratchServer::new(settings, directory, PORT, CpuPriority::NORMAL);
    ensure!(
        server.paths.data_dir.ends_with(name(settings)),
        "{} is damaged: remove it",
        note_file(settings).display()
    );
    server.remove().await?;
    let file = note_file(settings);
    run_blocking(move || files::remove(&file).map(drop)).await.context("removing the note about the drill")
}

/// Returns the directory of the copy.
fn directory(settings: &Settings, drill: &DrillSettings) -> PathBuf {
    let usual = || matriarch_config::backup_folder(&settings.paths.data_dir);
    drill.directory.clone().unwrap_or_else(usual).join(name(settings))
}

/// Returns true if a copy of this size, in bytes, leaves as much room again. The server may need it meanwhile.
pub(super) async fn has_room(settings: &Settings, drill: &DrillSettings, size: u64) -> bool {
    let (place, spare) = (directory(settings, drill), settings.postgres.matriarch.min_free_space);
    let free = run_blocking(move || free_space(&place)).await.unwrap_or_default();
    free >= size.saturating_mul(2).saturating_add(spare) && drill.max_size.is_none_or(|limit| size <= limit)
}

fn name(settings: &Settings) -> String {
    format!("matriarch-drill-{}", settings.node.name)
}

/// One drill.
pub(super) struct RestoreDrill<'a> {
    pub settings: &'a Settings,
    pub backup: &'a BackupConfig,
    pub tool: &'a BackupTool,
    pub source: SourceCluster,
}

impl RestoreDrill<'_> {
    /// Runs the drill. Each failure is a problem in the result. `progress` receives the finished part
    /// of the restore, in percent.
    pub(super) async fn run(&self, plan: RestorePlan, progress: impl FnMut(f64) + Send) -> DrillResult {
        let mut result = DrillResult {
            member: self.settings.node.name.to_string(),
            backup: plan.backup.label.clone(),
            began: unix_time(),
            ..DrillResult::default()
        };
        let done = self.restore_and_check(plan, progress, &mut result).await;
        let errors = [done, clean_up(self.settings).await].into_iter().filter_map(Result::err);
        result.problems.extend(errors.map(|error| format!("{error:#}")));
        DrillResult { ended: unix_time(), ..result }
    }

    async fn restore_and_check(
        &self,
        plan: RestorePlan,
        progress: impl FnMut(f64) + Send,
        result: &mut DrillResult,
    ) -> anyhow::Result<()> {
        let (settings, drill) = (self.settings, &self.backup.drill);
        let server = self.create(&plan).await?;
        let point = format!("matriarch drill {}", jiff::Timestamp::now().as_millisecond());
        let samples = self.write_restore_point(&point, result).await?;
        let plan = RestorePlan { target: RecoveryTarget::Point(point), ..plan };
        let checked = async {
            let started_at = Moment::now();
            let ended = |what: &str| {
                anyhow!(
                    "the drill was aborted during {what}, because drill.max_duration is {} s",
                    drill.max_duration.as_secs()
                )
            };
            let restored = async {
                server.restore((settings, self.backup, self.tool), &plan, self.source, progress).await?;
                let recovered = recovery::recover(settings, &server, |_, _| ()).await;
                recovered.with_context(|| {
                    format!("the backup {} cannot be recovered up to now", plan.backup.label)
                })
            };
            let (mut running, _) = tokio::time::timeout(drill.max_duration, restored)
                .await
                .map_err(|_| ended("the restore"))??;
            result.restore_seconds = Some(Moment::now().since(started_at).as_secs_f64());
            let (live, copy) = (self.in_database(&settings.local()), self.in_database(&server.address));
            tokio::select! {
                ended = &mut running => bail!("the server of the copy has exited: {}", ended?.tail()),
                checked = run_checks(&server, drill, (&live, &copy), samples, result) => checked?,
                () = tokio::time::sleep(drill.max_duration) => return Err(ended("the checks")),
            }
            server.stop().await
        };
        tokio::select! {
            checked = checked => checked,
            too_large = self.wait_until_too_large(&server) => Err(too_large),
        }
    }

    /// Creates the directory of the copy, if there is room for it.
    async fn create(&self, plan: &RestorePlan) -> anyhow::Result<ScratchServer> {
        let (settings, drill) = (self.settings, &self.backup.drill);
        let server =
            ScratchServer::new(settings, directory(settings, drill), PORT, CpuPriority(self.backup.nice));
        let size = super::copy_size::expected(settings, plan).await;
        self.check_allowed(size)?;
        server.check_space(settings, size).await?;
        server.create(settings).await?;
        let (file, directory) =
            (note_file(settings), server.paths.data_dir.clone().into_os_string().into_vec());
        run_blocking(move || files::write(&file, &directory, 0o600))
            .await
            .context("noting where the drill runs")?;
        Ok(server)
    }

    fn in_database(&self, server: &ConnectTarget) -> ConnectTarget {
        server.in_database(self.backup.drill.database.as_ref().unwrap_or(&server.database))
    }

    /// Writes a restore point, and waits until it is archived. Returns the state of the compared
    /// tables at that point. The segment is not ended early, so the wait shows what a lost host would
    /// lose.
    async fn write_restore_point(
        &self,
        point: &str,
        result: &mut DrillResult,
    ) -> anyhow::Result<Vec<TableSample>> {
        let drill = &self.backup.drill;
        let reader = open_session(&self.in_database(&self.settings.local())).await?;
        let watcher = PostgresSession::open(&self.settings.local(), CHECK_TIMEOUTS).await?;
        let segment =
            query_value(&reader, &format!("SELECT pg_walfile_name(pg_create_restore_point('{point}'))"))
                .await?;
        let written_at = Moment::now();
        let sampled = async {
            let samples = sample_tables(&reader, drill).await;
            // An open transaction would hold back VACUUM.
            drop(reader);
            samples
        };
        let archived = async {
            let waited = archiver::wait_for(&watcher, &segment, drill.max_loss).await;
            waited.context("more than drill.max_loss would be lost with this host")?;
            anyhow::Ok(Moment::now().since(written_at))
        };
        let (samples, waited) = tokio::try_join!(sampled, archived)?;
        result.missing_seconds = Some(waited.as_secs_f64());
        Ok(samples)
    }

    fn check_allowed(&self, size: u64) -> anyhow::Result<()> {
        match self.backup.drill.max_size {
            Some(limit) if size > limit => bail!(
                "the copy needs at least {} MB, and drill.max_size is {} MB: raise it",
                size >> 20,
                limit >> 20
            ),
            _ => Ok(()),
        }
    }

    /// Returns when the copy is too large, or takes the space that the cluster needs.
    async fn wait_until_too_large(&self, server: &ScratchServer) -> anyhow::Error {
        let reserve = self.settings.postgres.matriarch.min_free_space;
        let is_limited = self.backup.drill.max_size.is_some();
        loop {
            tokio::time::sleep(SIZE_CHECK_INTERVAL).await;
            let (paths, parts) = (server.paths.clone(), server.directories());
            let measured = run_blocking(move || {
                // Ignore errors, because the server removes files while they are counted.
                let size = |path: &PathBuf| list::size(path).map_or(0, |(bytes, _)| bytes);
                Ok((if is_limited { parts.iter().map(size).sum() } else { 0 }, free_space(&paths.data_dir)?))
            });
            match measured.await {
                Ok((_, free)) if free < reserve => {
                    return anyhow!("the drill was aborted because its disk has only {} MB free", free >> 20);
                }
                Ok((size, _)) => {
                    if let Err(error) = self.check_allowed(size) {
                        return error;
                    }
                }
                Err(error) => return anyhow!("the free space for the drill cannot be read: {error}"),
            }
        }
    }
}

/// Time limits for one check.
const CHECK_TIMEOUTS: SessionTimeouts =
    SessionTimeouts { deadline: Duration::from_secs(3600), statement_timeout: Duration::from_secs(3600) };
/// A row has the same text on both servers only with the same settings.
const ROW_FORMAT: &str = "SET TimeZone = 'UTC'; SET DateStyle = 'ISO, MDY'; SET IntervalStyle = 'postgres'; \
     SET extra_float_digits = 3; SET bytea_output = 'hex'; SET lc_monetary = 'C'";
/// How many rows may differ in a table that clients change during the drill, at least.
const ROWS_IN_FLIGHT: u64 = 100;
/// How many characters of the report of `pg_amcheck` are kept.
const MAX_REPORT_CHARS: usize = 600;

/// The content of a table, as far as a drill compares it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct TableContent {
    rows: u64,
    checksum: Option<String>,
}

/// A table of the running cluster at the restore point.
#[derive(Debug)]
struct TableSample {
    table: String,
    with_checksum: bool,
    content: TableContent,
}

/// Connects for the comparison of tables, and begins a transaction.
async fn open_session(server: &ConnectTarget) -> anyhow::Result<PostgresSession> {
    let session = PostgresSession::open(server, CHECK_TIMEOUTS).await?;
    session.simple(ROW_FORMAT).await?;
    session.simple("BEGIN ISOLATION LEVEL REPEATABLE READ").await?;
    Ok(session)
}

/// Reads the tables that the drill compares.
///
/// # Errors
/// If a table does not exist.
async fn sample_tables(live: &PostgresSession, drill: &DrillSettings) -> anyhow::Result<Vec<TableSample>> {
    let counted = drill.row_counts.iter().map(|table| (table, false));
    let mut samples = Vec::new();
    for (table, with_checksum) in counted.chain(drill.checksums.iter().map(|table| (table, true))) {
        let content = read_table(live, table, with_checksum).await;
        let content = content.context("correct drill.row_counts, drill.checksums or drill.database")?;
        samples.push(TableSample { table: table.clone(), with_checksum, content });
    }
    Ok(samples)
}

/// Reads a table with its partitions and children, in a transaction that is never committed. Each of them is read with
/// the rights of its owner, because even a plain `SELECT` can run the owner's functions, such as those of an index.
/// They cannot change the role inside a `SECURITY DEFINER` function, and the rollback undoes their settings.
async fn read_table(
    session: &PostgresSession,
    table: &str,
    with_checksum: bool,
) -> anyhow::Result<TableContent> {
    let (schema, name) = table.split_once('.').unwrap_or(("public", table));
    let name = format!("{}.{}", identifier(schema), identifier(name));
    // The lock keeps the names and the owners as they are.
    let parts = format!(
        "LOCK TABLE {name} IN ACCESS SHARE MODE; \
         WITH RECURSIVE part(oid) AS (SELECT {}::regclass::oid UNION SELECT inhrelid FROM pg_inherits, part WHERE inhparent = oid) \
         SELECT relowner::regrole, bool_and(relkind IN ('r', 'p')), array_agg(oid) FROM part JOIN pg_class USING (oid) GROUP BY 1",
        literal(&name)
    );
    // A sum does not depend on the order of the rows.
    let sum =
        if with_checksum { "sum(('x' || substr(md5(ROW(t.*)::text), 1, 15))::bit(60)::int8)" } else { "0" };
    let read = async {
        session.simple("SAVEPOINT matriarch").await?;
        let (mut rows, mut checksum) = (0, 0);
        let owners = session.simple(&parts).await?;
        ensure!(!owners.is_empty(), "it was replaced just now");
        for owned in owners {
            let [Some(owner), Some(are_tables), Some(oids)] = owned.as_slice() else {
                bail!("Postgres gave no answer")
            };
            ensure!(are_tables == "t", "it is a view or a foreign table, or one of its partitions is");
            let sql = format!(
                "SAVEPOINT part; SET LOCAL session_replication_role = replica; \
                 CREATE FUNCTION pg_temp.matriarch_read(part regclass, OUT count int8, OUT sum numeric) LANGUAGE plpgsql \
                 SECURITY DEFINER SET search_path = pg_catalog, pg_temp \
                 AS $f$ BEGIN EXECUTE format($q$ SELECT count(*), {sum} FROM ONLY %s AS t $q$, part) INTO count, sum; END $f$; \
                 ALTER FUNCTION pg_temp.matriarch_read OWNER TO {owner}; \
                 SELECT sum(count), coalesce(sum(sum), 0) FROM unnest({}::oid[]) AS part, pg_temp.matriarch_read(part); \
                 ROLLBACK TO part",
                literal(oids)
            );
            let answer = session.simple(&sql).await?.concat();
            let number = |at: usize| answer.get(at)?.as_ref()?.parse::<u128>().ok();
            let (count, part) = number(0).zip(number(1)).context("Postgres gave no answer")?;
            (rows, checksum) = (rows + u64::try_from(count)?, checksum + part);
        }
        anyhow::Ok(TableContent { rows, checksum: with_checksum.then(|| checksum.to_string()) })
    };
    let content = read.await.map_err(|error| {
        anyhow!("the table {table} cannot be read: {}", private_text::mark(&error.to_string()))
    });
    session.simple("ROLLBACK TO matriarch").await?;
    content
}

/// Runs all checks, and adds the outcome of each to `result`.
///
/// # Errors
/// If one of the servers refuses the connection.
async fn run_checks(
    server: &ScratchServer,
    drill: &DrillSettings,
    (live, copy): (&ConnectTarget, &ConnectTarget),
    samples: Vec<TableSample>,
    result: &mut DrillResult,
) -> anyhow::Result<()> {
    let mut add = |outcome: anyhow::Result<String>| match outcome {
        Ok(text) => result.passed.push(text),
        Err(error) => result.problems.push(format!("{error:#}")),
    };
    let session = open_session(copy).await?;
    for sample in samples {
        add(compare_tables(&sample, &session, live).await);
    }
    session.simple("ROLLBACK").await?;
    if !drill.queries.is_empty() {
        let reader = open_reader(&session, copy).await?;
        for (sql, expected) in &drill.queries {
            add(run_query(&reader, sql, expected).await);
        }
    }
    if drill.amcheck {
        // It is part of PostgreSQL since version 14.
        add(if session.version() < 140_000 {
            Ok("no pg_amcheck in this version".to_owned())
        } else {
            amcheck(server).await
        });
    }
    Ok(())
}

/// Logs in to the copy with a role that can read all of it, and is not a superuser.
async fn open_reader(admin: &PostgresSession, copy: &ConnectTarget) -> anyhow::Result<PostgresSession> {
    admin.simple("SET session_replication_role = replica").await?;
    let reader = open_check_session(admin, std::slice::from_ref(copy), CHECK_TIMEOUTS).await?;
    let read = match admin.version() >= 140_000 {
        true => format!("GRANT pg_read_all_data TO {CHECK_ROLE}"),
        false => format!(
            "DO $$ DECLARE s text; BEGIN FOR s IN SELECT oid::regnamespace FROM pg_namespace WHERE nspname !~ '^pg_' LOOP \
             EXECUTE format('GRANT USAGE ON SCHEMA %1$s TO {CHECK_ROLE}; GRANT SELECT ON ALL TABLES IN SCHEMA %1$s TO {CHECK_ROLE}', s); \
             END LOOP; END $$"
        ),
    };
    admin
        .simple(&format!("ALTER ROLE {CHECK_ROLE} BYPASSRLS; GRANT pg_monitor TO {CHECK_ROLE}; {read}"))
        .await?;
    reader.simple(&format!("{ROW_FORMAT}; SET search_path = public")).await?;
    Ok(reader)
}

async fn compare_tables(
    sample: &TableSample,
    copy: &PostgresSession,
    live: &ConnectTarget,
) -> anyhow::Result<String> {
    let restored = read_table(copy, &sample.table, sample.with_checksum).await.context("in the copy")?;
    let is_changing = restored != sample.content
        && read_table(&open_session(live).await?, &sample.table, sample.with_checksum).await?
            != sample.content;
    compare_table(sample, &restored, is_changing)
}

/// Compares a table of the copy with the sample. A commit at the moment of the restore point can be
/// in the copy and not in the sample. Then the table of the cluster has changed since the sample.
fn compare_table(sample: &TableSample, restored: &TableContent, is_changing: bool) -> anyhow::Result<String> {
    let (table, rows, live_rows) = (&sample.table, restored.rows, sample.content.rows);
    if *restored == sample.content {
        let checksum = if sample.with_checksum { ", the same checksum" } else { "" };
        return Ok(format!("{table}: {rows} rows as in the cluster{checksum}"));
    }
    if is_changing && rows.abs_diff(live_rows) <= ROWS_IN_FLIGHT.max(live_rows / 100) {
        return Ok(format!(
            "{table}: {rows} rows, and {live_rows} in the cluster; clients changed it at that moment"
        ));
    }
    ensure!(rows == live_rows, "{table} has {rows} rows in the copy, and had {live_rows} in the cluster");
    bail!("{table} has a different checksum in the copy than in the cluster")
}

async fn run_query(copy: &PostgresSession, sql: &str, expected: &str) -> anyhow::Result<String> {
    let [query, wanted] = [sql, expected].map(|text| private_text::mark(&format!("{text:?}")));
    let rows = copy
        .simple(sql)
        .await
        .map_err(|error| anyhow!("the query {query} failed: {}", private_text::mark(&error.to_string())))?;
    // As `psql -At` prints it.
    let line = |row: Vec<Option<String>>| {
        row.into_iter().map(Option::unwrap_or_default).collect::<Vec<_>>().join("|")
    };
    let answer = rows.into_iter().map(line).collect::<Vec<_>>().join("\n");
    let is_same = answer == expected.trim_end()
        || matches!((answer.as_str(), expected), ("t", "true") | ("f", "false"));
    // Every client of the REST API can read the result, so it does not contain the answer.
    ensure!(is_same, "the query {query} did not answer {wanted}");
    Ok(format!("the query {query} answered {wanted}"))
}

async fn amcheck(server: &ScratchServer) -> anyhow::Result<String> {
    let address = &server.address;
    let program = server.priority.program(server.paths.program("pg_amcheck"));
    let output = program
        .args(["--all", "--install-missing", "--heapallindexed", "--no-password"])
        .args(["-h", address.host(), "-p", &address.port().to_string(), "-U", &address.login().user])
        .env("PGOPTIONS", "-c default_transaction_read_only=off -c statement_timeout=0")
        .in_c_locale()
        .run(CLIENT_TIMEOUT)
        .await?;
    let report = format!("{} {}", output.text(), output.errors());
    let report: String =
        report.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(MAX_REPORT_CHARS).collect();
    ensure!(output.code == Some(0), "pg_amcheck failed: {}", private_text::mark(&report));
    Ok("pg_amcheck found no damage".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_table_that_clients_change_may_differ() {
        let content = |rows, checksum: &str| TableContent { rows, checksum: Some(checksum.to_owned()) };
        let sample =
            TableSample { table: "t".to_owned(), with_checksum: true, content: content(50_000, "1") };
        let judged = |rows, checksum, is_changing| {
            compare_table(&sample, &content(rows, checksum), is_changing).map_err(|error| error.to_string())
        };
        judged(50_000, "1", false).unwrap();
        judged(50_400, "2", true).unwrap();
        assert!(judged(50_000, "2", false).unwrap_err().contains("a different checksum"));
        assert!(judged(49_999, "2", false).unwrap_err().contains("49999 rows in the copy"));
        judged(40_000, "2", true).unwrap_err();
    }
}
