//! Logical dumps: of all databases and the roles on a schedule, and of one table from a restored copy.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use matriarch_api::backups::DumpResult;
use matriarch_api::wall_clock::unix_time;
use matriarch_config::{DumpSettings, quoting};
use matriarch_member::context::Context;
use matriarch_member::settings::Settings;
use matriarch_postgres::query::{
    PostgresSession, {self},
};
use matriarch_postgres::{ConnectTarget, Conninfo, files, run_blocking};

use super::archiver::{LONG_TIMEOUTS, query_value};
use super::scratch::{private_directory, remove_directory};
use super::tool::{CLIENT_TIMEOUT, CpuPriority};

/// The name of a dump: its time in UTC.
const LABEL: &str = "%Y%m%dT%H%M%SZ";
/// The file that a dump gets last.
const COMPLETE: &str = "complete";
/// A dump gives up if a table stays locked for this long.
const LOCK_TIMEOUT: &str = "--lock-wait-timeout=10min";
const DATABASES: &str =
    "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1";

/// Dumps the roles and each database into a new folder. Then removes the dumps that are too old.
pub(super) async fn dump_all(context: &Context, dump: &DumpSettings, priority: CpuPriority) -> DumpResult {
    let settings = &context.settings;
    let parent = dump.directory.join(&settings.node.scope);
    let folder = parent.join(jiff::Timestamp::now().strftime(LABEL).to_string());
    let (member, directory) = (settings.node.name.to_string(), folder.display().to_string());
    let mut result = DumpResult { member, directory, began: unix_time(), ..DumpResult::default() };
    let dumper = Dumper { settings, priority };
    let dumped = async {
        let (made, retention) = ([parent.clone(), folder.clone()], dump.retention);
        let made = run_blocking(move || made.iter().try_for_each(|path| private_directory(path))).await;
        made.with_context(|| format!("{} cannot be created: check dump.directory", folder.display()))?;
        dumper
            .run("pg_dumpall", &settings.local(), &["--globals-only".to_owned()], &folder.join("roles.sql"))
            .await?;
        for database in databases(&settings.local()).await? {
            match dumper.database(context, &database, &folder.join(file_name(&database))).await {
                Ok(member) => result.databases.push(format!("{database} (from {member})")),
                Err(error) => result.problems.push(format!("the database {database}: {error:#}")),
            }
        }
        let mark = result.problems.is_empty().then(|| folder.join(COMPLETE));
        let (parent, folder) = (parent.clone(), folder.clone());
        let ended = run_blocking(move || {
            files::sync_file_systems(std::slice::from_ref(&folder))?;
            mark.map_or(Ok(()), |mark| files::write(&mark, b"", 0o600))?;
            expire(&parent, &folder, retention)
        });
        ended.await.context("removing old dumps")
    };
    if let Err(error) = dumped.await {
        result.problems.push(format!("{error:#}"));
    }
    result
}

async fn databases(server: &ConnectTarget) -> anyhow::Result<Vec<String>> {
    let rows = PostgresSession::open(server, LONG_TIMEOUTS).await?.simple(DATABASES).await?;
    Ok(rows.into_iter().flatten().flatten().collect())
}

/// Returns the name of the dump of a database or a table. Other bytes than letters and digits are written as `%XX`.
fn file_name(name: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    let part = |byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
    name.bytes().map(part).collect::<String>() + ".dump"
}

/// Removes the older dumps that are incomplete, and those that are too old if the `newest` one is complete.
fn expire(parent: &Path, newest: &Path, retention: Duration) -> io::Result<()> {
    let limit = jiff::Timestamp::now().checked_sub(retention).unwrap_or_default().strftime(LABEL).to_string();
    let has_newer = newest.join(COMPLETE).try_exists()?;
    for entry in std::fs::read_dir(parent)? {
        let (path, name) =
            entry.map(|entry| (entry.path(), entry.file_name().to_string_lossy().into_owned()))?;
        let is_dump = jiff::civil::DateTime::strptime(LABEL, &name).is_ok() && path.as_path() < newest;
        if is_dump && (!path.join(COMPLETE).try_exists()? || (has_newer && name < limit)) {
            remove_directory(&path)?;
        }
    }
    Ok(())
}

/// Returns a statement that hides indexes of these tables from `pg_dump`: those of a parent that is not dumped. A
/// partition gets them when it is attached, so loading them again would fail.
fn hide_inherited_indexes(oids: &str) -> String {
    format!(
        "UPDATE pg_index AS own SET indisready = false, indisvalid = false FROM pg_index AS root \
         WHERE root.indexrelid = pg_partition_root(own.indexrelid) \
         AND own.indrelid = ANY ('{{{oids}}}') AND root.indrelid <> ALL ('{{{oids}}}')"
    )
}

/// Runs the programs that dump.
pub(super) struct Dumper<'a> {
    pub settings: &'a Settings,
    pub priority: CpuPriority,
}

impl Dumper<'_> {
    /// Dumps a database from the first replica with which that succeeds, or else from the leader. Returns the member.
    async fn database(&self, context: &Context, database: &str, file: &Path) -> anyhow::Result<String> {
        let (me, local) = (&self.settings.node.name, self.settings.local().in_database(database));
        let session = PostgresSession::open(&local, LONG_TIMEOUTS).await?;
        // On a standby, pg_dump leaves out the rows of unlogged tables.
        let needs_primary =
            query_value(&session, "SELECT EXISTS (SELECT FROM pg_class WHERE relpersistence = 'u')").await?
                == "t";
        let streaming = "SELECT application_name FROM pg_stat_replication WHERE state = 'streaming' \
            AND coalesce(replay_lag, '0') < '1 min' ORDER BY replay_lsn DESC";
        let replicas = if needs_primary { Vec::new() } else { session.simple(streaming).await? };
        drop(session);
        for name in replicas.into_iter().flatten().flatten() {
            let member = context.view.members.iter().find(|(member, _)| member.as_str() == name);
            let Some((host, port)) = member.and_then(|(_, member)| member.postgres_address()) else {
                continue;
            };
            let replica = self.settings.remote_superuser(&host, port).in_database(database);
            match self.checked(&replica, Vec::new(), file).await {
                Ok(()) => return Ok(name),
                Err(error) => {
                    tracing::warn!("the database {database} cannot be dumped from {name}: {error:#}");
                }
            }
        }
        self.checked(&local, Vec::new(), file).await.map(|()| me.to_string())
    }

    /// Dumps a table with its partitions into `folder`, and returns the file. Without a database, exactly one must
    /// have the table. This changes the server, which must be a copy that is removed afterwards.
    pub(super) async fn table(
        &self,
        server: &ConnectTarget,
        (table, database): (&str, Option<&str>),
        folder: PathBuf,
    ) -> anyhow::Result<PathBuf> {
        // Keep `public` out of the search path: a function there could replace a built-in one, and run as a superuser.
        let sql = format!(
            "WITH RECURSIVE tree (oid, depth) AS ( \
             SELECT to_regclass(CASE cardinality(parse_ident({0})) WHEN 1 THEN 'public.' ELSE '' END || {0})::oid, 0 \
             UNION SELECT inhrelid, depth + 1 FROM pg_inherits, tree WHERE inhparent = tree.oid) \
             SELECT quote_ident(nspname) || '.' || quote_ident(relname), relpersistence, tree.oid, \
             EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, tree.oid, 'e')) \
             FROM tree JOIN pg_class AS c USING (oid) JOIN pg_namespace AS n ON n.oid = relnamespace ORDER BY depth",
            quoting::literal(table)
        );
        let (mut found, mut names) = (Vec::new(), databases(server).await?);
        if let Some(wanted) = database {
            names.retain(|name| name == wanted);
            ensure!(
                !names.is_empty(),
                "there was no database {wanted} at that time: check its name and the time"
            );
        }
        for name in names {
            let target = server.in_database(&name);
            let rows = PostgresSession::open(&target, LONG_TIMEOUTS).await?.simple(&sql).await?;
            found.extend((!rows.is_empty()).then_some((target, rows)));
        }
        let names: Vec<String> = found.iter().map(|(target, _)| target.database.clone()).collect();
        ensure!(names.len() < 2, "the databases {} have a table {table}: add --database", names.join(", "));
        let Some((target, rows)) = found.pop() else {
            bail!("there was no table {table} at that time: check its schema, its database and the time");
        };
        let (mut tables, mut oids) = (Vec::new(), Vec::new());
        for row in rows {
            let [Some(name), Some(persistence), Some(oid), Some(of_extension)] = row.as_slice() else {
                continue;
            };
            ensure!(
                persistence != "u",
                "{name} is unlogged, so no backup has its rows: take them from a logical dump"
            );
            ensure!(
                of_extension != "t",
                "{name} belongs to an extension, so its dump would only append rows: restore without --table, and \
                 copy the rows that you need"
            );
            tables.push(name.clone());
            oids.push(oid.clone());
        }
        // The name of the file says which table SQL has understood.
        let (first, now) = (tables.first().map_or(table, String::as_str), jiff::Timestamp::now());
        let file = folder.join(file_name(&format!("{first}-{}", now.strftime(LABEL))));
        let options = tables.iter().map(|name| format!("--table={name}")).collect();
        // Roll back the prepared transactions in the restored copy, because `pg_dump` would wait for their locks. They
        // were not committed at the target time.
        let session = PostgresSession::open(&target, LONG_TIMEOUTS).await?;
        let prepared =
            session.simple("SELECT gid FROM pg_prepared_xacts WHERE database = current_database()").await?;
        for name in prepared.into_iter().flatten().flatten() {
            session.simple(&format!("ROLLBACK PREPARED {}", quoting::literal(&name))).await?;
        }
        session.simple(&hide_inherited_indexes(&oids.join(","))).await?;
        run_blocking(move || private_directory(&folder)).await?;
        self.checked(&target, options, &file).await.map(|()| file)
    }

    /// Runs `pg_dump`, and lets `pg_restore` read the contents of the file.
    async fn checked(
        &self,
        server: &ConnectTarget,
        mut options: Vec<String>,
        file: &Path,
    ) -> anyhow::Result<()> {
        options.push("--format=custom".to_owned());
        self.run("pg_dump", server, &options, file).await?;
        let list = self.priority.program(self.settings.paths.program("pg_restore")).arg("--list").arg(file);
        Ok(list.in_c_locale().printing_messages().succeed(CLIENT_TIMEOUT).await.map(drop)?)
    }

    async fn run(
        &self,
        name: &str,
        server: &ConnectTarget,
        options: &[String],
        file: &Path,
    ) -> anyhow::Result<()> {
        let conninfo =
            Conninfo::to(server, None).with("application_name", "matriarch dump").with_long_timeouts();
        let conninfo = conninfo.text(self.settings.version);
        let program = self.priority.program(self.settings.paths.program(name)).args(options).in_c_locale();
        // Dump in the encoding of the database, which needs no conversion. Use UTF-8 if the name of a table is not
        // ASCII, because `pg_dump` reads its arguments in the client encoding.
        let own =
            query_value(&PostgresSession::open(server, LONG_TIMEOUTS).await?, "SHOW server_encoding").await?;
        let is_plain = own == "SQL_ASCII" || options.iter().all(|option| option.is_ascii());
        let encoding = if is_plain { own.as_str() } else { "UTF8" };
        // The owner of a database can give it a role, timeouts and a client encoding.
        let program = server
            .log_in(server.unlock_key(program))
            .env("PGOPTIONS", query::options(0, true))
            .env("PGCLIENTENCODING", encoding);
        let program =
            program.args(["--no-password", LOCK_TIMEOUT, "--dbname", &conninfo, "--file"]).arg(file);
        Ok(program.succeed(CLIENT_TIMEOUT).await.map(drop)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_dumps_go_only_after_a_complete_one() {
        let dir = tempfile::tempdir().unwrap();
        let [old, broken, newest, other] =
            ["20200101T030000Z", "20200102T030000Z", "20200103T030000Z", "1-mine"]
                .map(|name| dir.path().join(name));
        [&old, &broken, &newest, &other].iter().for_each(|folder| private_directory(folder).unwrap());
        let left = || {
            expire(dir.path(), &newest, Duration::from_secs(60)).unwrap();
            [&old, &broken, &newest, &other].map(|folder| folder.exists())
        };
        std::fs::write(old.join(COMPLETE), "").unwrap();
        assert_eq!(left(), [true, false, true, true]);
        std::fs::write(newest.join(COMPLETE), "").unwrap();
        assert_eq!(left(), [false, false, true, true]);
        assert_eq!(file_name("a/b c"), "a%2Fb%20c.dump");
    }
}
