//! Creates, advances and drops replication slots of the local server (P257, P258), and copies
//! logical slots from another server (P263).

use std::collections::BTreeMap;
use std::fs;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;

use anyhow::Context as _;
use matriarch_config::VersionFeature;
use matriarch_dcs::Lsn;

use crate::query::{PostgresSession, QueryError};
use crate::{Paths, Stopped, files};

/// SQLSTATE: the slot already exists.
const EXISTS: &str = "42710";
/// SQLSTATE: the slot does not exist.
const MISSING: &str = "42704";

/// Creates a physical slot that keeps WAL from now on. Returns `false` if it already exists.
pub async fn create(session: &PostgresSession, name: &str) -> Result<bool, QueryError> {
    let done = session.query("SELECT pg_create_physical_replication_slot($1, true)", &[&name]).await;
    tolerate(done, EXISTS)
}

/// Creates a logical slot in the database of the session. An existing slot is not changed.
pub async fn create_logical(session: &PostgresSession, name: &str, plugin: &str) -> Result<(), QueryError> {
    // Since version 17, Postgres copies such a slot to standbys (`failover`).
    let sql = match VersionFeature::SyncsSlots.of(session.version()) {
        true => "SELECT pg_create_logical_replication_slot($1, $2, false, false, true)",
        false => "SELECT pg_create_logical_replication_slot($1, $2)",
    };
    let done = session.query(sql, &[&name, &plugin]).await;
    tolerate(done, EXISTS).map(drop)
}

/// Advances a slot, at most to the end of the local WAL. A logical slot must belong to the database
/// of the session.
pub async fn advance(session: &PostgresSession, name: &str, to: Lsn) -> Result<(), QueryError> {
    let sql = "SELECT pg_replication_slot_advance(slot_name, $2::text::pg_lsn) FROM pg_replication_slots \
               WHERE slot_name = $1 AND NOT active AND coalesce(confirmed_flush_lsn, restart_lsn) < $2::text::pg_lsn";
    session.query(sql, &[&name, &to.to_string()]).await.map(drop)
}

/// Drops a slot that is not in use. Returns `false` if it does not exist.
pub async fn drop_slot(session: &PostgresSession, name: &str) -> Result<bool, QueryError> {
    let done = session.query("SELECT pg_drop_replication_slot($1)", &[&name]).await;
    tolerate(done, MISSING)
}

/// Ends the session that uses a slot, and drops the slot. The checkpoint then removes its WAL.
pub async fn give_up(session: &PostgresSession, name: &str) -> Result<(), QueryError> {
    const IN_USE: &str = "55006";
    let end =
        "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = $1 AND active";
    let mut tries = 0;
    loop {
        session.query(end, &[&name]).await?;
        match drop_slot(session, name).await {
            Err(error) if error.code() == Some(IN_USE) && tries < 500 => tries += 1,
            dropped => return dropped.and(session.simple("CHECKPOINT").await).map(drop),
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
}

/// Returns true for success, and false for an error with this code.
fn tolerate<T>(done: Result<T, QueryError>, code: &str) -> Result<bool, QueryError> {
    match done {
        Err(error) if error.code() == Some(code) => Ok(false),
        other => other.map(|_| true),
    }
}

/// A logical slot of the leader, with its state file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderSlot {
    /// The name.
    pub name: String,
    /// The database.
    pub database: String,
    /// The output plugin.
    pub plugin: String,
    /// The position that its client has confirmed.
    pub confirmed: Lsn,
    /// The first WAL segment that it needs, as the end of the file name.
    pub segment: String,
    /// Number of segments in 4 GB. The file names depend on it.
    per_4gb: u64,
    /// True if Postgres (17) copies the slot to standbys itself.
    failover: bool,
    /// Content of the state file.
    state: Vec<u8>,
}

impl LeaderSlot {
    /// Returns the number of a segment from the end of its file name.
    fn number(&self, end: &str) -> Option<u64> {
        let part = |range| u64::from_str_radix(end.get(range)?, 16).ok();
        Some(part(0..8)? * self.per_4gb + part(8..16)?)
    }

    /// Returns the segments that the slot needs before this position. After a WAL switch it is the start of a segment
    /// that an idle leader has not created yet.
    fn needed_segments(&self, to: Lsn) -> Option<impl Iterator<Item = u64> + use<>> {
        Some(self.number(&self.segment)?..to.0.div_ceil((1 << 32) / self.per_4gb.max(1)))
    }
}

impl LeaderSlot {
    /// Marks the slot as synchronised by Postgres (17). Another slot with the same name on the
    /// standby would stop the synchronisation of all slots.
    pub fn give_to_postgres(&mut self) -> anyhow::Result<()> {
        if self.failover {
            self.state = synced(&self.state).with_context(|| {
                format!("the slot {} is waiting for Postgres to synchronize it, which it does as soon as the slot is read from", self.name)
            })?;
        }
        Ok(())
    }
}

/// Reads logical slots of another server with their state files. Missing slots are left out. The
/// file is written at checkpoints, so its position may be older, which is safe.
pub async fn read(session: &PostgresSession, names: &[String]) -> Result<Vec<LeaderSlot>, QueryError> {
    let failover = if VersionFeature::SyncsSlots.of(session.version()) { "s.failover" } else { "false" };
    let sql = format!(
        "SELECT s.slot_name::text, s.database::text, s.plugin::text, \
         pg_wal_lsn_diff(s.confirmed_flush_lsn, '0/0')::int8, substr(pg_walfile_name(s.restart_lsn), 9), \
         pg_read_binary_file('pg_replslot/' || s.slot_name || '/state'), \
         4294967296 / pg_size_bytes(current_setting('wal_segment_size')), {failover} \
         FROM pg_replication_slots AS s WHERE s.slot_type = 'logical' AND NOT s.temporary \
         AND s.wal_status IS DISTINCT FROM 'lost' \
         AND s.restart_lsn IS NOT NULL AND s.confirmed_flush_lsn IS NOT NULL AND s.slot_name = ANY($1)"
    );
    let read = |row: &tokio_postgres::Row| {
        Some(LeaderSlot {
            name: row.try_get(0).ok()?,
            database: row.try_get(1).ok()?,
            plugin: row.try_get(2).ok()?,
            confirmed: Lsn(row.try_get::<_, i64>(3).ok()?.cast_unsigned()),
            segment: row.try_get(4).ok()?,
            state: row.try_get(5).ok()?,
            per_4gb: u64::try_from(row.try_get::<_, i64>(6).ok()?).ok()?,
            failover: row.try_get(7).ok()?,
        })
    };
    let rows = session.query(&sql, &[&names]).await?;
    rows.iter().map(|row| read(row).ok_or(QueryError::Answer("replication slot"))).collect()
}

/// Returns the number of local slots, the replay position, and whether Postgres synchronises slots
/// from the leader.
pub async fn slot_capacity(session: &PostgresSession) -> Result<(usize, Lsn, bool), QueryError> {
    let sql = "SELECT (SELECT count(*) FROM pg_replication_slots), \
               coalesce(pg_wal_lsn_diff(pg_last_wal_replay_lsn(), '0/0'), 0)::int8, \
               coalesce(current_setting('sync_replication_slots', true)::bool, false)";
    let rows = session.query(sql, &[]).await?;
    let number = |at: usize| rows.first()?.try_get::<_, i64>(at).ok().and_then(|n| u64::try_from(n).ok());
    let syncs = rows.first().and_then(|row| row.try_get(2).ok());
    match (number(0).and_then(|n| usize::try_from(n).ok()), number(1), syncs) {
        (Some(slots), Some(replayed), Some(syncs)) => Ok((slots, Lsn(replayed), syncs)),
        _ => Err(QueryError::Answer("count of slots")),
    }
}

/// Maximum number of segments to fetch for one slot: 1 GB with the default size.
const MAX_SEGMENTS: usize = 64;
/// Suffix of a fetched segment until it is installed.
const FETCHED: &str = ".fetched";

/// Returns true if this server has all WAL that a copy of the slot would need, up to the replay
/// position.
pub fn has_wal(paths: &Paths, original: &LeaderSlot, replayed: Lsn) -> io::Result<bool> {
    let local = numbers(original, &segments(paths)?);
    Ok(original
        .needed_segments(replayed)
        .is_some_and(|mut numbers| numbers.all(|number| local.contains_key(&number))))
}

/// Fetches WAL segments that a copy of the slot needs and that are missing here. They may have been
/// removed, or be older than this standby. `install` must rename them later. Returns their names.
pub async fn fetch(
    paths: &Paths,
    leader: &PostgresSession,
    original: &LeaderSlot,
    replayed: Lsn,
) -> anyhow::Result<Vec<String>> {
    let local = numbers(original, &segments(paths)?);
    let rows = leader.query("SELECT pg_ls_dir('pg_wal', true, false)", &[]).await?;
    let on_leader: Vec<String> = rows.iter().filter_map(|row| row.try_get(0).ok()).collect();
    let on_leader = numbers(original, &on_leader);
    let needed = original.needed_segments(replayed).context("the position of the slot cannot be read")?;
    let missing: Vec<u64> = needed.filter(|number| !local.contains_key(number)).collect();
    anyhow::ensure!(
        missing.len() <= MAX_SEGMENTS,
        "{} WAL segments are missing here that {} needs, and more than {MAX_SEGMENTS} are not fetched",
        missing.len(),
        original.name
    );
    let names: Option<Vec<String>> = missing.iter().map(|number| on_leader.get(number).cloned()).collect();
    let names = names.with_context(|| {
        format!("no member still has the WAL that {} needs (from …{} on)", original.name, original.segment)
    })?;
    for name in &names {
        let sql =
            "SELECT pg_read_binary_file('pg_wal/' || $1), pg_size_bytes(current_setting('wal_segment_size'))";
        let rows = leader.query(sql, &[name]).await?;
        let row = rows.first().ok_or(QueryError::Answer("WAL segment"))?;
        let content: Vec<u8> = row.try_get(0).map_err(|_| QueryError::Answer("WAL segment"))?;
        let size: i64 = row.try_get(1).map_err(|_| QueryError::Answer("wal_segment_size"))?;
        anyhow::ensure!(
            usize::try_from(size).ok() == Some(content.len()),
            "{name} does not have the size of a segment"
        );
        let place = paths.wal().join(format!("{name}{FETCHED}"));
        let mode = files::mode_for(&paths.data_dir);
        super::run_blocking(move || files::write(&place, &content, mode)).await?;
    }
    Ok(names)
}

/// Returns segments by their number. If there are several timelines, the newest one counts.
fn numbers(original: &LeaderSlot, names: &[String]) -> BTreeMap<u64, String> {
    let mut sorted: Vec<&String> = names.iter().filter(|name| is_segment(name)).collect();
    sorted.sort();
    sorted.into_iter().filter_map(|name| Some((original.number(name.get(8..)?)?, name.clone()))).collect()
}

/// Renames fetched segments to their final names while the server is stopped. Existing segments are
/// kept.
pub fn install(paths: &Paths, _proof: &Stopped, names: &[String]) -> io::Result<()> {
    let wal = paths.wal();
    for name in names {
        let (fetched, place) = (wal.join(format!("{name}{FETCHED}")), wal.join(name));
        match place.try_exists()? {
            true => drop(files::remove(&fetched)?),
            false => files::rename(&fetched, &place)?,
        }
    }
    Ok(())
}

/// Removes fetched segments of an earlier attempt.
pub fn forget_fetched(paths: &Paths) -> io::Result<()> {
    let wal = paths.wal();
    for entry in fs::read_dir(&wal)? {
        let name = entry?.file_name();
        if name.to_str().and_then(|name| name.strip_suffix(FETCHED)).is_some_and(is_segment) {
            files::remove(&wal.join(name))?;
        }
    }
    Ok(())
}

fn is_segment(name: &str) -> bool {
    name.len() == 24 && name.chars().all(|c| c.is_ascii_hexdigit())
}

/// Returns the names of the local segments.
fn segments(paths: &Paths) -> io::Result<Vec<String>> {
    let entries = fs::read_dir(paths.wal())?;
    let names = entries.map(|entry| Ok(entry?.file_name().into_string().unwrap_or_default()));
    let names: io::Result<Vec<String>> = names.collect();
    names.map(|names| names.into_iter().filter(|name| is_segment(name)).collect())
}

/// Copies a slot into the directory of a stopped server, and syncs it. An existing slot is kept. If
/// a crash interrupts this, Postgres removes the temporary directory at its next start.
pub fn copy_slot(paths: &Paths, _proof: &Stopped, original: &LeaderSlot) -> io::Result<()> {
    let slots = paths.data_dir.join("pg_replslot");
    let (place, temporary) = (slots.join(&original.name), slots.join(format!("{}.tmp", original.name)));
    if place.try_exists()? {
        return Ok(());
    }
    let mode = files::mode_for(&paths.data_dir);
    match DirBuilder::new().mode(0o700 | (mode & 0o040) | ((mode & 0o040) >> 2)).create(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    files::write(&temporary.join("state"), &original.state, mode)?;
    File::open(&temporary)?.sync_all()?;
    // This only replaces an empty directory; otherwise the system call fails.
    rustix::fs::rename(&temporary, &place)?;
    files::sync_parent(&place)
}

/// Offsets of fields in the state file of a slot, with the expected magic number and version.
const MAGIC: (usize, u32) = (0, 0x0105_1CA1);
const CHECKSUM: usize = 4;
const VERSION: (usize, u32) = (8, 5);
const DATABASE: usize = 80;
const LENGTH: usize = 200;
const SYNCED: usize = 193;
const FAILOVER: usize = 194;

/// Drops the logical slots of a stopped server, and returns their names. SQL cannot drop a synchronized slot on a
/// standby. Postgres removes the renamed directories at its start. Blocking.
///
/// # Errors
/// If `pg_replslot` cannot be read or written.
pub fn drop_logical(paths: &Paths) -> io::Result<Vec<String>> {
    let names = logical_on_disk(paths)?;
    for name in &names {
        let slot = paths.data_dir.join("pg_replslot").join(name);
        rustix::fs::rename(&slot, slot.with_extension("tmp"))?;
        files::sync_parent(&slot)?;
    }
    Ok(names)
}

/// Returns the names of the logical slots in `pg_replslot`. Blocking.
///
/// # Errors
/// If it cannot be read.
pub fn logical_on_disk(paths: &Paths) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(paths.data_dir.join("pg_replslot"))? {
        let slot = entry?.path();
        if slot.extension().is_some() || !slot.is_dir() {
            continue;
        }
        if fs::read(slot.join("state"))?.get(DATABASE..DATABASE + 4).is_some_and(|oid| oid != [0; 4]) {
            names.push(slot.file_name().unwrap_or_default().to_string_lossy().into_owned());
        }
    }
    Ok(names)
}

/// Returns the state file with the flag `synced` set. `None` if the version is unknown, the file is
/// damaged, or the slot is not a failover slot.
pub fn synced(state: &[u8]) -> Option<Vec<u8>> {
    let number = |at: usize| Some(u32::from_le_bytes(state.get(at..at + 4)?.try_into().ok()?));
    let known = number(MAGIC.0)? == MAGIC.1 && number(VERSION.0)? == VERSION.1 && state.len() == LENGTH;
    let is_intact = number(CHECKSUM)? == crate::crc32c::of(state.get(VERSION.0..)?);
    if !known || !is_intact || *state.get(FAILOVER)? != 1 {
        return None;
    }
    let mut marked = state.to_vec();
    *marked.get_mut(SYNCED)? = 1;
    let checksum = crate::crc32c::of(marked.get(VERSION.0..)?);
    marked.get_mut(CHECKSUM..VERSION.0)?.copy_from_slice(&checksum.to_le_bytes());
    Some(marked)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The file that PostgreSQL 18.6 wrote for `pg_create_logical_replication_slot('s', 'pgoutput',
    /// false, false, true)`.
    fn written() -> Vec<u8> {
        let mut file = vec![0; LENGTH];
        let parts: [(usize, &[u8]); 9] = [
            (0x00, &[0xa1, 0x1c, 0x05, 0x01, 0x24, 0x6d, 0xdd, 0x8d, 5]),
            (0x0c, &[0xb8]),
            (0x10, b"s"),
            (0x50, &[5]),
            (0x5c, &[0xf0, 0x02]),
            (0x60, &[0xd8, 0x5d, 0x76, 0x01]),
            (0x70, &[0x10, 0x5e, 0x76, 0x01]),
            (0x81, b"pgoutput"),
            (0xc2, &[1]),
        ];
        for (at, part) in parts {
            file[at..at + part.len()].copy_from_slice(part);
        }
        file
    }

    #[test]
    fn only_logical_slots_are_dropped() {
        let dir = tempfile::tempdir().unwrap();
        for (name, state) in [("feed", written()), ("n2", vec![0; LENGTH])] {
            let slot = dir.path().join("pg_replslot").join(name);
            fs::create_dir_all(&slot).and_then(|()| fs::write(slot.join("state"), state)).unwrap();
        }
        assert_eq!(drop_logical(&Paths::new(dir.path())).unwrap(), ["feed"]);
        assert_eq!(drop_logical(&Paths::new(dir.path())).unwrap(), [""; 0]);
    }

    #[test]
    fn a_copy_is_marked_and_nothing_else_of_it_changes() {
        let before = written();
        let after = synced(&before).unwrap();
        let differ: Vec<usize> = (0..LENGTH).filter(|at| before[*at] != after[*at]).collect();
        assert!(differ.iter().all(|at| (4..8).contains(at) || *at == SYNCED), "{differ:?}");
        assert_eq!(synced(&after).unwrap(), after);
    }

    #[test]
    fn a_copy_needs_every_segment_up_to_the_replayed_one() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path());
        fs::create_dir(paths.wal()).unwrap();
        let put = |name: &str| fs::write(paths.wal().join(name), "").unwrap();
        let has_up_to = |segment: &str, replayed: u64| {
            let original = LeaderSlot {
                name: "s".to_owned(),
                database: "postgres".to_owned(),
                plugin: "pgoutput".to_owned(),
                confirmed: Lsn(1 << 32),
                segment: segment.to_owned(),
                per_4gb: 256,
                failover: false,
                state: Vec::new(),
            };
            has_wal(&paths, &original, Lsn(replayed)).unwrap()
        };
        let is_complete = |segment: &str| has_up_to(segment, (1 << 32) + 1);
        // The segment after 0/FF is 1/0.
        put("0000000100000000000000FE");
        put("000000010000000100000000");
        assert!(is_complete("0000000100000000"));
        assert!(!is_complete("00000000000000FE"), "0/FF is missing");
        put("0000000100000000000000FF.fetched");
        assert!(!is_complete("00000000000000FE"), "it is not installed yet");
        put("0000000200000000000000FF");
        assert!(is_complete("00000000000000FE"), "the timeline does not matter");
        assert!(!is_complete("00000000000000FD"), "the first one was removed");
        assert!(!is_complete("unknown"));
        assert!(has_up_to("00000000000000FE", (1 << 32) + (16 << 20)), "1/1 is not written yet");
    }

    #[test]
    fn an_unknown_slot_file_is_not_changed() {
        for (at, value) in [(0, 0), (4, 0), (8, 6), (0x50, 6), (FAILOVER, 0)] {
            let mut other = written();
            other[at] = value;
            assert_eq!(synced(&other), None, "{at:#x}");
        }
        assert_eq!(synced(&written()[..LENGTH - 8]), None);
        assert_eq!(synced(&[]), None);
    }
}
