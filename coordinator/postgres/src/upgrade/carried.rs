//! Brings along what `pg_upgrade` loses without a word: replication slots, replication origins, `ALTER ROLE ALL`, and
//! the state of subscriptions from before Postgres 17.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_dcs::{Lsn, Moment};
use rustix::process::Signal;

use super::{TIMEOUT, connect, in_each_database, rows};
use crate::controldata::ControlFile;
use crate::{ConnectTarget, Paths, PostgresSession, Postmaster, run_blocking, waldump};

/// How long clients wait for the consumers of logical slots. `pg_recvlogical` confirms every 10 s.
const CONSUMER_TIMEOUT: Duration = Duration::from_secs(11);

/// What the new server must execute before clients can connect.
#[derive(Debug)]
pub struct CarriedState {
    /// A database and a statement. An empty name stands for any database.
    statements: Vec<[String; 2]>,
    /// The number of each replication origin, and an expression for its name in the new server.
    origins: Vec<[String; 2]>,
}

impl CarriedState {
    /// Reads it from the running primary. Logical slots in `failover_slots` get the option `failover`, if the major
    /// version `to` has it.
    ///
    /// # Errors
    /// If a query fails.
    pub async fn read(server: &ConnectTarget, to: u32, failover_slots: &[&str]) -> anyhow::Result<Self> {
        let session = connect(server, &server.database).await?;
        let failover = if to >= 17 { ", %L" } else { "" };
        let configured = matriarch_config::quoting::literal(&failover_slots.join(" "));
        let sql = format!(
            "SELECT database, CASE slot_type WHEN 'physical'
                THEN format('SELECT pg_create_physical_replication_slot(%L, true)', slot_name)
                ELSE format('SELECT pg_create_logical_replication_slot(%L, %L, false, %L{failover})', slot_name, plugin,
                    to_jsonb(s) @> '{{\"two_phase\": true}}',
                    to_jsonb(s) @> '{{\"failover\": true}}' OR slot_name = ANY (string_to_array({configured}, ' '))) END
                FROM pg_replication_slots AS s WHERE NOT temporary AND slot_name <> 'pg_conflict_detection'
            UNION ALL SELECT '', format('DELETE FROM pg_db_role_setting WHERE setdatabase = 0 AND setrole = 0;
                INSERT INTO pg_db_role_setting VALUES (0, 0, %L)', setconfig)
                FROM pg_db_role_setting WHERE setdatabase = 0 AND setrole = 0"
        );
        let mut statements = rows(&session, &sql).await?;
        // The new server keeps the OIDs of databases and tables, but not those of subscriptions.
        let same = "format('pg_subscription WHERE subname = %L AND subdbid = %s', subname, subdbid)";
        let is_old = session.version() < 170_000;
        let sql = format!(
            "SELECT roident, CASE WHEN subname IS NULL THEN quote_literal(roname)
                ELSE format('(SELECT ''pg_'' || oid FROM %s)', {same}) END
            FROM pg_replication_origin LEFT JOIN pg_subscription AS s ON roname = 'pg_' || s.oid
            WHERE roname !~ '^pg_' OR (subname IS NOT NULL AND {is_old})"
        );
        let origins = rows(&session, &sql).await?;
        if is_old && !origins.is_empty() {
            let sql = format!(
                "SELECT format('INSERT INTO pg_subscription_rel SELECT oid, %s, %L, %L FROM %s', srrelid, srsubstate,
                    srsublsn, {same}) FROM pg_subscription_rel JOIN pg_subscription AS s ON s.oid = srsubid
                UNION ALL SELECT format('UPDATE pg_subscription SET subenabled = true WHERE oid = (SELECT oid FROM %s)', {same})
                    FROM pg_subscription JOIN pg_database AS d ON d.oid = subdbid WHERE subenabled AND datname = current_database()"
            );
            statements.extend(
                in_each_database(server, &sql).await?.into_iter().map(|(database, [sql])| [database, sql]),
            );
        }
        Ok(Self { statements, origins })
    }

    /// Executes it in the new server. `old` are the paths of the stopped old one.
    ///
    /// # Errors
    /// If a statement fails.
    pub async fn restore(mut self, old: &Paths, new: &ConnectTarget) -> anyhow::Result<()> {
        let file = old.data_dir.join("pg_logical/replorigin_checkpoint");
        let bytes = if self.origins.is_empty() {
            Vec::new()
        } else {
            run_blocking(move || std::fs::read(file)).await?
        };
        let progress = origin_progress(&bytes);
        for [id, name] in &self.origins {
            let mut sql = format!(
                "SELECT pg_replication_origin_create({name}) WHERE pg_replication_origin_oid({name}) IS NULL"
            );
            sql.extend(
                progress
                    .get(&id.parse()?)
                    .map(|at| format!("; SELECT pg_replication_origin_advance({name}, '{at}')")),
            );
            self.statements.push([String::new(), sql]);
        }
        // Slots that `pg_upgrade` has kept point into WAL that `pg_resetwal` has removed.
        let drop = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_type = 'logical'";
        self.statements.insert(0, [String::new(), drop.to_owned()]);
        self.statements.sort_by(|[one, _], [other, _]| one.cmp(other));
        for group in self.statements.chunk_by(|[one, _], [other, _]| one == other) {
            let database = group.first().map(|[database, _]| database).filter(|name| !name.is_empty());
            let session = connect(new, database.unwrap_or(&new.database)).await?;
            for [_, sql] in group {
                session.simple(sql).await.context("restoring slots, origins and subscriptions")?;
            }
        }
        Ok(())
    }
}

/// Reads `replorigin_checkpoint`: a magic number, one `ReplicationStateOnDisk` for each origin, and a checksum
/// (`replication/logical/origin.c`).
fn origin_progress(bytes: &[u8]) -> BTreeMap<u16, Lsn> {
    let entry = |entry: &[u8; 16]| {
        Some((u16::from_ne_bytes(*entry.first_chunk()?), Lsn(u64::from_ne_bytes(*entry.last_chunk()?))))
    };
    let (entries, _) = bytes.get(4..).unwrap_or_default().as_chunks::<16>();
    entries.iter().filter_map(entry).collect()
}

/// If there are logical slots: begins a smart shutdown, ends all sessions that can write, and waits for the consumers.
/// Returns how far each has confirmed. Before Postgres 17 a shutdown does not save that.
///
/// # Errors
/// If a query fails.
pub async fn drain_slots(
    session: &PostgresSession,
    postmaster: &Postmaster,
) -> anyhow::Result<Vec<(String, Lsn)>> {
    let slots = "SELECT slot_name, confirmed_flush_lsn, confirmed_flush_lsn >= pg_current_wal_flush_lsn()
        FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary";
    let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE datid IS NOT NULL AND backend_type <> 'walsender' AND pid <> pg_backend_pid()";
    if session.simple(slots).await?.is_empty() {
        return Ok(Vec::new());
    }
    postmaster.signal(Signal::TERM)?;
    let (deadline, mut is_flushed) = (Moment::now() + CONSUMER_TIMEOUT, false);
    loop {
        let is_quiet = session.simple(terminate).await?.is_empty();
        if is_quiet && !is_flushed {
            // This flushes asynchronous commits too.
            session.checkpoint(TIMEOUT).await?;
        }
        is_flushed = is_quiet;
        let found = rows(session, slots).await?;
        if (is_quiet && found.iter().all(|[_, _, is_read]| is_read == "t")) || Moment::now() >= deadline {
            return Ok(found
                .into_iter()
                .map(|[name, at, _]| (name, at.parse().unwrap_or_default()))
                .collect());
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Checks that the WAL of the stopped primary has no commit after these positions.
///
/// # Errors
/// With the name of a slot whose consumer would miss one.
pub async fn check_drained(
    paths: &Paths,
    control: &ControlFile,
    slots: &[(String, Lsn)],
) -> anyhow::Result<()> {
    let Some((name, at)) = slots.iter().min_by_key(|(_, at)| *at) else { return Ok(()) };
    let range = (*at, Some(waldump::end_of_checkpoint(paths, control).await?));
    let read =
        waldump::waldump(paths, "--rmgr=Transaction", control.timeline, control.wal_segment_size, range);
    ensure!(
        read.succeed(waldump::READ_TIMEOUT).await.is_ok_and(|output| !output.text().contains("COMMIT")),
        "the consumer of the logical slot {name} has not confirmed all changes within {} s: let it confirm more often, or drop the slot",
        CONSUMER_TIMEOUT.as_secs()
    );
    Ok(())
}
