//! Reads the control file: all of it with `pg_controldata`, or only the first fields directly. The
//! direct way is fast enough to repeat every few milliseconds.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use matriarch_dcs::{Lsn, SystemId, Timeline};
use matriarch_os::program::{CommandError, Program};

use crate::waldump::waldump;
use crate::{Paths, crc32c, run_blocking, wal_header};

/// Time limit for `pg_controldata`.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Why the control file could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// `pg_controldata` failed.
    #[error("the control file could not be read: {0}")]
    Run(CommandError),
    /// Its checksum is wrong, and no WAL segment shows the cluster and the timeline either.
    #[error(
        "the control file and the WAL are damaged: move the data directory away, and this member gets a new copy"
    )]
    Lost,
    /// The output has no valid value for this field.
    #[error("pg_controldata printed no usable {field:?}; the control file may be damaged")]
    Field {
        /// Label of the field.
        field: &'static str,
    },
}

/// State of the server when it last wrote the control file (`enum DBState`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DbState {
    /// `starting up`: `initdb` has not finished.
    StartingUp,
    /// `shut down`: a primary that was stopped cleanly.
    ShutDown,
    /// `shut down in recovery`: a standby that was stopped cleanly.
    ShutDownInRecovery,
    /// `shutting down`.
    ShuttingDown,
    /// `in crash recovery`.
    InCrashRecovery,
    /// `in archive recovery`: a standby.
    InArchiveRecovery,
    /// `in production`: a primary.
    InProduction,
}

impl DbState {
    fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "starting up" => Self::StartingUp,
            "shut down" => Self::ShutDown,
            "shut down in recovery" => Self::ShutDownInRecovery,
            "shutting down" => Self::ShuttingDown,
            "in crash recovery" => Self::InCrashRecovery,
            "in archive recovery" => Self::InArchiveRecovery,
            "in production" => Self::InProduction,
            _ => return None,
        })
    }

    fn from_number(number: u32) -> Option<Self> {
        let all = [
            Self::StartingUp,
            Self::ShutDown,
            Self::ShutDownInRecovery,
            Self::ShuttingDown,
            Self::InCrashRecovery,
            Self::InArchiveRecovery,
            Self::InProduction,
        ];
        all.get(usize::try_from(number).ok()?).copied()
    }
}

/// The fields of `pg_controldata` that matriarch uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControlFile {
    /// The system identifier.
    pub system_id: SystemId,
    /// The state of the server.
    pub state: DbState,
    /// Position of the latest checkpoint record.
    pub checkpoint: Lsn,
    /// Position at which recovery starts (redo point).
    pub redo: Lsn,
    /// Timeline of the latest checkpoint.
    pub timeline: Timeline,
    /// The next transaction ID at the latest checkpoint, with its epoch.
    pub next_xid: u64,
    /// The oldest transaction that the commit log must have.
    pub oldest_xid: u32,
    /// The oldest transaction that ran at the latest checkpoint. 0 after a shutdown.
    pub oldest_active_xid: u32,
    /// The oldest multixact that is needed.
    pub oldest_multixact: u32,
    /// The next multixact at the latest checkpoint.
    pub next_multixact: u32,
    /// The place of its first member.
    pub next_member: u64,
    /// Position up to which a standby must replay to be consistent. 0 on a primary.
    pub min_recovery: Lsn,
    /// Timeline of `min_recovery`. 0 on a primary.
    pub min_recovery_timeline: Timeline,
    /// The last value of `wal_log_hints`.
    pub wal_log_hints: bool,
    /// True if data checksums are on.
    pub checksums: bool,
    /// Size of a WAL segment, in bytes.
    pub wal_segment_size: u64,
    /// Size of a WAL page, in bytes.
    pub wal_block_size: u64,
    /// Parameters of the last primary that must not be lower on a standby: name → value (P147).
    pub limits: BTreeMap<&'static str, i64>,
}

impl ControlFile {
    /// Returns true if `pg_rewind` can be used on this directory, as in Patroni.
    pub fn allows_rewind(&self) -> bool {
        self.wal_log_hints || self.checksums
    }

    /// Returns a transaction before which all had ended at the latest checkpoint. `None` if that is not known: a
    /// shutdown checkpoint does not name the prepared ones. It needs [`read_for_comparison`].
    pub fn ended_before(&self) -> Option<u32> {
        match self.oldest_active_xid {
            0 => (self.limits.get("max_prepared_transactions") == Some(&0)).then_some(self.next_xid as u32),
            oldest => Some(oldest),
        }
    }

    /// Returns the control file of a primary as if its last checkpoint were on the timeline that it writes. Until the
    /// first checkpoint after a promotion, only `min_recovery` shows that timeline (`CreateEndOfRecoveryRecord`).
    /// The redo point is then the start of its first segment.
    #[must_use]
    pub fn on_last_timeline(&self) -> Self {
        if self.min_recovery_timeline <= self.timeline {
            return self.clone();
        }
        let redo = Lsn(self.min_recovery.0 - self.min_recovery.0 % self.wal_segment_size.max(1));
        Self { timeline: self.min_recovery_timeline, redo, ..self.clone() }
    }

    /// Returns the minimum position up to which WAL must be replayed, and its timeline.
    pub fn minimum_replay_end(&self) -> (Timeline, Lsn) {
        match self.min_recovery {
            Lsn(0) => (self.timeline, self.checkpoint),
            least => (self.min_recovery_timeline, least),
        }
    }
}

/// Labels of `pg_controldata` → parameters that must not be lower on a standby.
const LIMITS: [(&str, &str); 5] = [
    ("max_connections setting", "max_connections"),
    ("max_prepared_xacts setting", "max_prepared_transactions"),
    ("max_locks_per_xact setting", "max_locks_per_transaction"),
    ("max_worker_processes setting", "max_worker_processes"),
    ("max_wal_senders setting", "max_wal_senders"),
];

/// Reads the control file of the data directory with `pg_controldata`.
pub async fn read(paths: &Paths) -> Result<ControlFile, ControlError> {
    read_from(paths, &paths.data_dir).await
}

/// Like [`read`], but `next_xid` is surely that of a shutdown checkpoint. A standby overwrites it with that of each
/// checkpoint that it replays (`xlog_redo`). If the WAL does not show it, it is `oldest_xid`.
pub async fn read_for_comparison(paths: &Paths) -> Result<ControlFile, ControlError> {
    let mut control = read(paths).await?;
    if control.oldest_active_xid == 0 && control.min_recovery > Lsn(0) {
        let place = (control.checkpoint, None);
        let record =
            waldump(paths, "--limit=1", control.timeline, control.wal_segment_size, place).run(TIMEOUT).await;
        let xid = record.ok().and_then(|it| full_xid(it.text().split_once("; xid ")?.1.split(';').next()?));
        control.next_xid = xid.unwrap_or(control.oldest_xid.into());
    }
    Ok(control)
}

/// Reads the control file of another directory, such as an unfinished clone.
pub async fn read_from(paths: &Paths, data_dir: &Path) -> Result<ControlFile, ControlError> {
    let program = Program::new(paths.program("pg_controldata")).arg("-D").arg(data_dir).in_c_locale();
    parse(&program.succeed(TIMEOUT).await.map_err(ControlError::Run)?.text())
}

/// Returns true if the control file is missing, or Postgres would refuse its checksum. Blocking.
pub fn is_damaged(data_dir: &Path) -> bool {
    match std::fs::read(data_dir.join("global/pg_control")) {
        Ok(bytes) => bytes.len() < 8192 || crc32c::checked_length(&bytes).is_none(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound || crate::page_scan::is_bad_sector(&error),
    }
}

/// Reads the control file of a stopped server for its repair. In place of a damaged one, it describes a standby that
/// has crashed in its last WAL segment, and whose pages cannot be trusted.
pub async fn read_or_infer(paths: &Paths) -> Result<ControlFile, ControlError> {
    let own = paths.clone();
    let last =
        run_blocking(move || is_damaged(&own.data_dir).then(|| wal_header::newest_segment(&own)).transpose());
    let Some(last) = last.await.map_err(|_| ControlError::Lost)? else { return read(paths).await };
    let last = last.ok_or(ControlError::Lost)?;
    Ok(ControlFile {
        system_id: last.system_id,
        state: DbState::InArchiveRecovery,
        checkpoint: last.start,
        redo: last.start,
        timeline: last.timeline,
        next_xid: 0,
        oldest_xid: 0,
        oldest_active_xid: 0,
        oldest_multixact: 0,
        next_multixact: 0,
        next_member: 0,
        min_recovery: Lsn(0),
        min_recovery_timeline: Timeline::default(),
        wal_log_hints: false,
        checksums: false,
        wal_segment_size: last.size,
        wal_block_size: last.block_size,
        limits: BTreeMap::new(),
    })
}

const NEXT_XID: &str = "Latest checkpoint's NextXID";

/// Reads `EPOCH:XID`.
fn full_xid(text: &str) -> Option<u64> {
    let (epoch, xid) = text.split_once(':')?;
    Some(u64::from(epoch.parse::<u32>().ok()?) << 32 | u64::from(xid.parse::<u32>().ok()?))
}

fn parse(text: &str) -> Result<ControlFile, ControlError> {
    let fields: BTreeMap<&str, &str> =
        text.lines().filter_map(|line| line.split_once(':')).map(|(k, v)| (k.trim(), v.trim())).collect();
    let get = |field: &'static str| fields.get(field).copied().ok_or(ControlError::Field { field });
    let lsn = |field| get(field)?.parse::<Lsn>().map_err(|_| ControlError::Field { field });
    let number = |field| get(field)?.parse::<u64>().map_err(|_| ControlError::Field { field });
    let word = |field| get(field)?.parse::<u32>().map_err(|_| ControlError::Field { field });
    let timeline = |field| word(field).map(Timeline);
    let limits = LIMITS.iter().filter_map(|(label, name)| Some((*name, fields.get(label)?.parse().ok()?)));
    Ok(ControlFile {
        system_id: SystemId(number("Database system identifier")?),
        state: DbState::parse(get("Database cluster state")?)
            .ok_or(ControlError::Field { field: "Database cluster state" })?,
        checkpoint: lsn("Latest checkpoint location")?,
        redo: lsn("Latest checkpoint's REDO location")?,
        timeline: timeline("Latest checkpoint's TimeLineID")?,
        next_xid: full_xid(get(NEXT_XID)?).ok_or(ControlError::Field { field: NEXT_XID })?,
        oldest_xid: word("Latest checkpoint's oldestXID")?,
        oldest_active_xid: word("Latest checkpoint's oldestActiveXID")?,
        oldest_multixact: word("Latest checkpoint's oldestMultiXid")?,
        next_multixact: word("Latest checkpoint's NextMultiXactId")?,
        next_member: number("Latest checkpoint's NextMultiOffset")?,
        min_recovery: lsn("Minimum recovery ending location")?,
        min_recovery_timeline: timeline("Min recovery ending loc's timeline")?,
        wal_log_hints: get("wal_log_hints setting")? == "on",
        checksums: number("Data page checksum version")? != 0,
        wal_segment_size: number("Bytes per WAL segment")?,
        wal_block_size: number("WAL block size")?,
        limits: limits.collect(),
    })
}

/// The first fields of the control file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ControlFileHead {
    /// The system identifier.
    pub system_id: SystemId,
    /// The version of the system catalogs, such as 202209061.
    pub catalog_version: u32,
    /// The state of the server.
    pub state: DbState,
    /// Position of the latest checkpoint record.
    pub checkpoint: Lsn,
    /// Position at which recovery starts (redo point).
    pub redo: Lsn,
    /// Timeline of the latest checkpoint.
    pub timeline: Timeline,
}

/// Reads the first fields of the control file. Returns `None` if it is missing, incomplete, or has
/// an unknown version. The offsets are those of `ControlFileData` in `catalog/pg_control.h`.
/// Postgres writes these fields in one step, so they are consistent.
pub fn head(data_dir: &Path) -> Option<ControlFileHead> {
    let mut bytes = [0_u8; 56];
    std::fs::File::open(data_dir.join("global/pg_control")).ok()?.read_exact(&mut bytes).ok()?;
    let long = |at: usize| Some(u64::from_ne_bytes(bytes.get(at..at + 8)?.try_into().ok()?));
    let word = |at: usize| Some(u32::from_ne_bytes(bytes.get(at..at + 4)?.try_into().ok()?));
    // 1201: Postgres 12, 1300: 13 to 16, 1700: 17, 1800: 18. Postgres 19 has changed the number
    // several times before its release.
    if !matches!(word(8)?, 1201 | 1300 | 1700 | 1800 | 1900..=1999) {
        return None;
    }
    Some(ControlFileHead {
        system_id: SystemId(long(0)?),
        catalog_version: word(12)?,
        state: DbState::from_number(word(16)?)?,
        checkpoint: Lsn(long(32)?),
        redo: Lsn(long(40)?),
        timeline: Timeline(word(48)?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRINTED: &str = "\
pg_control version number:            1300
Database system identifier:           7412345678901234567
Database cluster state:               shut down in recovery
Latest checkpoint location:           0/5000060
Latest checkpoint's REDO location:    0/5000028
Latest checkpoint's TimeLineID:       2
Latest checkpoint's PrevTimeLineID:   1
Latest checkpoint's NextXID:          0:745
Latest checkpoint's NextMultiXactId:  1
Latest checkpoint's NextMultiOffset:  0
Latest checkpoint's oldestXID:        716
Latest checkpoint's oldestActiveXID:  745
Latest checkpoint's oldestMultiXid:   1
Minimum recovery ending location:     0/50000D8
Min recovery ending loc's timeline:   2
wal_log_hints setting:                on
max_connections setting:              100
max_worker_processes setting:         8
max_wal_senders setting:              10
max_prepared_xacts setting:           0
max_locks_per_xact setting:           64
WAL block size:                       8192
Bytes per WAL segment:                16777216
Data page checksum version:           0
";

    #[test]
    fn pg_controldata_is_understood() {
        let data = parse(PRINTED).unwrap();
        assert_eq!(data.system_id, SystemId(7_412_345_678_901_234_567));
        assert_eq!(data.state, DbState::ShutDownInRecovery);
        assert_eq!((data.checkpoint, data.redo), (Lsn(0x500_0060), Lsn(0x500_0028)));
        assert_eq!((data.min_recovery, data.min_recovery_timeline), (Lsn(0x500_00D8), Timeline(2)));
        assert!(data.allows_rewind() && !data.checksums);
        assert_eq!(data.limits.get("max_locks_per_transaction"), Some(&64));
        assert_eq!(data.limits.len(), 5);
    }

    #[test]
    fn a_missing_field_is_named() {
        let error = parse(&PRINTED.replace("Latest checkpoint location", "Something")).unwrap_err();
        assert!(error.to_string().contains("Latest checkpoint location"), "{error}");
    }

    #[test]
    fn a_damaged_control_file_has_no_head() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(head(dir.path()), None);
        std::fs::create_dir(dir.path().join("global")).unwrap();
        std::fs::write(dir.path().join("global/pg_control"), [7_u8; 20]).unwrap();
        assert_eq!(head(dir.path()), None);
        std::fs::write(dir.path().join("global/pg_control"), [7_u8; 8192]).unwrap();
        assert_eq!(head(dir.path()), None);
    }
}
