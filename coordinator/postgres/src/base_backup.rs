//! A base backup by Postgres's low-level API, for a caller that copies the data files itself. It fetches the WAL that
//! makes them consistent.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_dcs::Lsn;

use crate::data_files::{self, Piece};
use crate::upgrade::rows;
use crate::{Paths, PostgresSession, files, run_blocking, waldump};

/// Time limit for the checkpoint at the start.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(3600);
/// How much WAL one query reads, in bytes.
const PIECE_SIZE: u64 = 4 << 20;
/// How the name of the temporary slot begins.
pub const SLOT_PREFIX: &str = "matriarch_catch_up_";
/// That slot. It keeps the WAL until it is fetched.
const SLOT: &str = "('matriarch_catch_up_' || pg_backend_pid())::name";
/// Makes the source end the session of a dead or hanging client, whose slot would fill its disk.
const TIME_LIMITS: &str = "SELECT set_config(name, value, false) FROM pg_settings JOIN (VALUES
    ('tcp_keepalives_idle', '10s'), ('tcp_keepalives_interval', '5s'), ('tcp_keepalives_count', '3'),
    ('tcp_user_timeout', '60s'), ('idle_session_timeout', '10min')) AS limits (name, value) USING (name)";
/// How far the WAL of the source is on its disk.
const POSITION: &str =
    "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END";
/// How often the control file is read until two results are equal. A read can meet a write.
const CONTROL_READS: usize = 10;

/// A running backup. It ends with the session.
#[derive(Debug)]
pub struct BaseBackup<'a> {
    source: &'a PostgresSession,
    start: Lsn,
    segment_size: u64,
    /// The number of the first segment that was not fetched yet.
    next_segment: u64,
}

/// The files that make a copy a base backup. They are written last.
#[derive(Debug)]
pub struct BackupEnd {
    /// `backup_label`.
    pub label: String,
    /// `global/pg_control`. That of a standby says where the backup ends.
    pub control: Vec<u8>,
}

impl<'a> BaseBackup<'a> {
    /// Starts it, with an immediate checkpoint. `source` is a session of a superuser.
    ///
    /// # Errors
    /// If the source refuses, for example without a free replication slot.
    pub async fn start(source: &'a PostgresSession, segment_size: u64) -> anyhow::Result<Self> {
        source.simple(TIME_LIMITS).await?;
        source.simple(&format!("SELECT pg_create_physical_replication_slot({SLOT}, true, true)")).await?;
        let sql = match source.version() >= 150_000 {
            true => "SELECT pg_backup_start('matriarch catch-up', true)",
            false => "SELECT pg_start_backup('matriarch catch-up', true, false)",
        };
        let start =
            source.simple_within(sql, CHECKPOINT_TIMEOUT).await?.into_iter().flatten().flatten().next();
        let start: Lsn = start.and_then(|text| text.parse().ok()).context("the backup has no start")?;
        Ok(Self { source, start, segment_size, next_segment: start.0 / segment_size })
    }

    /// Returns the REDO location of its checkpoint.
    pub fn start_position(&self) -> Lsn {
        self.start
    }

    /// Fetches the complete segments so far, and lets the source remove them. A long backup would fill its disk
    /// otherwise.
    ///
    /// # Errors
    /// If a query fails, or a file cannot be written.
    pub async fn fetch_wal(&mut self, paths: &Paths) -> anyhow::Result<()> {
        let position = applied_position(self.source).await?;
        let end = Lsn(position.0 - position.0 % self.segment_size);
        self.fetch_until(paths, end).await?;
        let advance = format!(
            "SELECT pg_replication_slot_advance(slot_name, '{end}') FROM pg_replication_slots \
             WHERE slot_name = {SLOT} AND restart_lsn < '{end}'"
        );
        self.source.simple(&advance).await?;
        Ok(())
    }

    /// Ends it, and fetches the rest of its WAL with the history files. Nothing is synced.
    ///
    /// # Errors
    /// If a query fails, for example because the source was promoted, or a file cannot be written.
    pub async fn stop(mut self, paths: &Paths) -> anyhow::Result<BackupEnd> {
        let control = read_control_file(self.source).await?;
        let function = if self.source.version() >= 150_000 {
            "pg_backup_stop(false)"
        } else {
            "pg_stop_backup(false, false)"
        };
        let sql = format!("SELECT labelfile, lsn, pg_is_in_recovery() FROM {function}");
        let [label, stop, is_standby] =
            rows(self.source, &sql).await?.pop().context("the backup has no label")?;
        let end = if is_standby == "t" { applied_position(self.source).await? } else { stop.parse()? };
        self.fetch_until(paths, end).await?;
        for file in data_files::list(self.source, "pg_wal").await? {
            if let Some(size) = file.size
                && file.path.ends_with(".history")
            {
                self.fetch_file(paths, file.name(), size, size).await?;
            }
        }
        Ok(BackupEnd { label, control })
    }

    /// Fetches the segments of all timelines up to `end`. The rest of the last one is left empty.
    async fn fetch_until(&mut self, paths: &Paths, end: Lsn) -> anyhow::Result<()> {
        let size = self.segment_size;
        if self.next_segment * size >= end.0 {
            return Ok(());
        }
        let files = data_files::list(self.source, "pg_wal").await?;
        while self.next_segment * size < end.0 {
            let is_next = |name: &&str| waldump::segment_number(name, size) == Some(self.next_segment);
            let names: Vec<&str> = files.iter().map(|file| file.name()).filter(is_next).collect();
            ensure!(!names.is_empty(), "the source has removed WAL of the backup");
            for name in names {
                self.fetch_file(paths, name, size.min(end.0 - self.next_segment * size), size).await?;
            }
            self.next_segment += 1;
        }
        Ok(())
    }

    /// Copies the first `length` bytes of a file in `pg_wal` to one of this `size`. The source archives it.
    async fn fetch_file(&self, paths: &Paths, name: &str, length: u64, size: u64) -> anyhow::Result<()> {
        for offset in (0..length).step_by(PIECE_SIZE as usize) {
            let piece =
                Piece { path: format!("pg_wal/{name}"), offset, length: PIECE_SIZE.min(length - offset) };
            let bytes = data_files::read(self.source, &[&piece]).await?.pop().flatten();
            let bytes = bytes.filter(|bytes| bytes.len() as u64 == piece.length);
            let bytes = bytes.with_context(|| format!("the source has removed {}", piece.path))?;
            let (paths, name) = (paths.clone(), name.to_owned());
            run_blocking(move || write_piece(&paths, &name, (offset, &bytes), size)).await?;
        }
        Ok(())
    }
}

/// Returns the control file of a server.
///
/// # Errors
/// If a query fails.
pub async fn read_control_file(source: &PostgresSession) -> anyhow::Result<Vec<u8>> {
    let whole = Piece { path: "global/pg_control".to_owned(), offset: 0, length: PIECE_SIZE };
    let mut before = None;
    for _ in 0..CONTROL_READS {
        match data_files::read(source, &[&whole]).await?.pop().flatten() {
            Some(control) if before.as_ref() == Some(&control) => return Ok(control),
            read => before = read,
        }
    }
    anyhow::bail!("the control file of the source cannot be read")
}

/// Returns how far a primary has flushed its WAL, or a standby has replayed it.
///
/// # Errors
/// If the query fails.
pub async fn applied_position(session: &PostgresSession) -> anyhow::Result<Lsn> {
    let position = rows(session, POSITION).await?.pop().and_then(|[text]| text.parse().ok());
    position.context("the server has reported no WAL position")
}

fn write_piece(paths: &Paths, name: &str, (offset, bytes): (u64, &[u8]), size: u64) -> io::Result<()> {
    let (mut options, status) = (OpenOptions::new(), paths.wal().join("archive_status"));
    options.write(true).create(true).mode(files::mode_for(&paths.data_dir));
    let file = options.open(paths.wal().join(name))?;
    file.set_len(size)?;
    file.write_all_at(bytes, offset)?;
    fs::create_dir_all(&status)?;
    options.open(status.join(format!("{name}.done"))).map(drop)
}
