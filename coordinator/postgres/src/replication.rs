//! Reads timelines and their history, and reads or changes the upstream of a standby.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use matriarch_config::VersionFeature;
use matriarch_dcs::{Lsn, SystemId, Timeline};

use crate::conf::{Conf, ConfError};
use crate::query::{PostgresSession, QueryError};
use crate::start_stop::RunError;
use crate::{Paths, Postmaster, conf, files, start_stop, waldump};

/// One line of a history file: a timeline that ended, and its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimelineSwitch {
    /// The timeline that ended.
    pub timeline: Timeline,
    /// The position at which it ended.
    pub at: Lsn,
    /// The reason, as written by Postgres.
    pub reason: String,
}

/// The timeline history of a server, read with SQL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimelineHistory {
    /// The system identifier.
    pub system_id: SystemId,
    /// True if it accepts writes.
    pub takes_writes: bool,
    /// Its current timeline.
    pub timeline: Timeline,
    /// True if its last checkpoint is on this timeline. Before that, `pg_rewind` would read the old
    /// timeline from the control file and do nothing (F08).
    pub settled: bool,
    /// Its earlier timelines, in ascending order.
    pub switches: Vec<TimelineSwitch>,
}

impl TimelineHistory {
    /// True if it is on a later timeline, which does not continue this position.
    pub fn has_abandoned(&self, timeline: Timeline, position: Lsn) -> bool {
        self.timeline > timeline
            && !self.switches.iter().any(|it| it.timeline == timeline && position <= it.at)
    }

    /// Returns where another server left this history, by the rule of `pg_rewind`. That server is on
    /// `timeline`, after `switches`. The maximum position if both have the same history.
    pub fn divergence_point(&self, timeline: Timeline, switches: &[TimelineSwitch]) -> Lsn {
        let with_ends = |last: Timeline, switches: &[TimelineSwitch]| {
            let ended = switches.iter().map(|switch| (switch.timeline, switch.at));
            ended.chain([(last, Lsn(u64::MAX))]).collect::<Vec<_>>()
        };
        let mut fork = Lsn(0);
        for (one, other) in
            with_ends(self.timeline, &self.switches).into_iter().zip(with_ends(timeline, switches))
        {
            if one.0 == other.0 {
                fork = one.1.min(other.1);
            }
            if one != other {
                break;
            }
        }
        fork
    }
}

/// Parses a history file. Invalid lines are ignored, as in Postgres.
pub fn parse_history(text: &str) -> Vec<TimelineSwitch> {
    let line = |line: &str| {
        let mut fields = line.splitn(3, '\t');
        let timeline = fields.next()?.trim().parse().ok().map(Timeline)?;
        let at = fields.next()?.trim().parse().ok()?;
        Some(TimelineSwitch { timeline, at, reason: fields.next().unwrap_or_default().trim().to_owned() })
    };
    text.lines().filter(|text| !text.trim_start().starts_with('#')).filter_map(line).collect()
}

/// Reads the history file of a timeline in this WAL directory. Returns `None` if there is none, as
/// for timeline 1.
pub fn local_history(wal: &Path, timeline: Timeline) -> io::Result<Option<Vec<TimelineSwitch>>> {
    let file = wal.join(format!("{:08X}.history", timeline.0));
    match fs::read_to_string(file) {
        Ok(text) => Ok(Some(parse_history(&text))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Repairs the history file of a timeline that a recovery has begun. If the target was on an ancestor of
/// `recovery_target_timeline`, Postgres also lists the switches after the target. `pg_rewind` then misses where two
/// servers have diverged (chaos/findings/postgres-history-runs-backwards.sh). No other server may have the file yet.
///
/// # Errors
/// If the file cannot be read or written.
pub fn repair_history(wal: &Path, timeline: Timeline, mode: u32) -> io::Result<()> {
    let history = local_history(wal, timeline)?.unwrap_or_default();
    let Some(last) = history.last() else { return Ok(()) };
    let mut text = String::new();
    for switch in &history {
        let is_unreached = switch.at > last.at;
        let end = if is_unreached { last } else { switch };
        text.extend([format!("{}\t{}\t{}\n", switch.timeline, end.at, end.reason)]);
        if is_unreached {
            return files::write(&wal.join(format!("{:08X}.history", timeline.0)), text.as_bytes(), mode);
        }
    }
    Ok(())
}

/// Returns the timeline of a standby whose WAL ends at `position`, if it is later than `known`. That is the
/// newest timeline that began before this position, and has its segment in this WAL directory.
///
/// Without a WAL receiver, SQL tells only the timeline in the control file. After a switchover, that one
/// stays old until the standby writes a page or a restart point (chaos/findings/postgres-standby-old-timeline.sh).
pub fn later_timeline(wal: &Path, position: Lsn, known: Timeline) -> io::Result<Option<Timeline>> {
    let mut newest = None;
    for segment in segments_after(wal, known)? {
        let timeline = segment.timeline;
        if Some(timeline) <= newest || !segment.contains(Lsn(position.0.saturating_sub(1))) {
            continue;
        }
        let begin = local_history(wal, timeline)?.and_then(|history| Some(history.last()?.at));
        if begin.is_some_and(|begin| begin < position) && has_entered(wal, known, timeline)? {
            newest = Some(timeline);
        }
    }
    Ok(newest)
}

/// Returns true if a standby that was on the timeline `known` has gone on to `timeline` at the right
/// positions. It then has the first segment of each timeline between them.
///
/// Postgres asks for a timeline by position only. So the WAL receiver also shows the new timeline if the
/// standby has gone past the switch on the old one.
pub fn has_entered(wal: &Path, known: Timeline, timeline: Timeline) -> io::Result<bool> {
    let Some(history) = local_history(wal, timeline)? else { return Ok(true) };
    let segments = segments_after(wal, known)?;
    Ok(history.iter().filter(|switch| switch.timeline >= known).all(|switch| {
        segments.iter().any(|segment| {
            segment.timeline > switch.timeline && segment.timeline <= timeline && segment.contains(switch.at)
        })
    }))
}

/// A WAL segment in `pg_wal`.
pub(crate) struct SegmentFile {
    pub timeline: Timeline,
    pub number: u64,
    /// In bytes.
    pub size: u64,
}

impl SegmentFile {
    pub fn contains(&self, position: Lsn) -> bool {
        self.number == position.0 / self.size
    }
}

/// Returns the segments in this WAL directory whose timeline is later than `known`.
pub(crate) fn segments_after(wal: &Path, known: Timeline) -> io::Result<Vec<SegmentFile>> {
    let mut segments = Vec::new();
    for entry in fs::read_dir(wal)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let timeline = name.get(..8).and_then(|hex| u32::from_str_radix(hex, 16).ok()).map(Timeline);
        let Some(timeline) = timeline.filter(|timeline| *timeline > known) else { continue };
        let size = match entry.metadata() {
            // A restart point has just recycled the file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            found => found?.len().max(1),
        };
        let number = waldump::segment_number(&name, size);
        segments.extend(number.map(|number| SegmentFile { timeline, number, size }));
    }
    Ok(segments)
}

/// Reads the timeline history of a server. The role must be a superuser or the one for `pg_rewind`.
pub async fn timeline_history(session: &PostgresSession) -> Result<TimelineHistory, QueryError> {
    // The last restart point of a standby can be minutes older than the timeline that it receives.
    let sql = "SELECT NOT pg_is_in_recovery(), c.timeline_id, \
         CASE WHEN pg_is_in_recovery() THEN greatest(c.timeline_id, (SELECT received_tli FROM pg_stat_wal_receiver)) ELSE \
           ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int4 END \
         FROM pg_control_checkpoint() AS c";
    let rows = session.query(sql, &[]).await?;
    let row = rows.first().ok_or(QueryError::Answer("timeline"))?;
    let number = |at: usize| {
        row.try_get::<_, i32>(at)
            .map(|n| Timeline(n.cast_unsigned()))
            .map_err(|_| QueryError::Answer("timeline"))
    };
    let takes_writes: bool = row.try_get(0).map_err(|_| QueryError::Answer("state"))?;
    let (checkpointed, timeline) = (number(1)?, number(2)?);
    let mut switches = Vec::new();
    if timeline.0 > 1 {
        let file = format!("pg_wal/{:08X}.history", timeline.0);
        let rows = session.query("SELECT convert_from(pg_read_binary_file($1), 'UTF8')", &[&file]).await?;
        let text: &str =
            rows.first().and_then(|row| row.try_get(0).ok()).ok_or(QueryError::Answer("history"))?;
        switches = parse_history(text);
    }
    let settled = takes_writes && checkpointed == timeline;
    Ok(TimelineHistory { system_id: session.system_id(), takes_writes, timeline, settled, switches })
}

/// How current the data of a server is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DataPosition {
    /// True if it accepts writes or streams.
    pub is_current: bool,
    /// Its timeline. For a role that is not a superuser, a standby shows a new timeline only after
    /// it has replayed a checkpoint on it.
    pub timeline: Timeline,
    /// Position up to which its WAL is on disk.
    pub flushed: Lsn,
}

/// Reads how current a server is. The role must be a superuser or the one for `pg_rewind`.
pub async fn read_position(session: &PostgresSession) -> Result<DataPosition, QueryError> {
    let sql = "SELECT NOT pg_is_in_recovery() OR r.pid IS NOT NULL, \
         CASE WHEN pg_is_in_recovery() THEN greatest(c.timeline_id, r.received_tli, \
           (SELECT min_recovery_end_timeline FROM pg_control_recovery())) ELSE \
           ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int4 END, \
         CASE WHEN pg_is_in_recovery() THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) \
           ELSE pg_current_wal_flush_lsn() END \
         FROM pg_control_checkpoint() AS c LEFT JOIN pg_stat_get_wal_receiver() AS r ON true";
    let rows = session.simple(sql).await?;
    let text = |at: usize| rows.first().and_then(|row| row.get(at)?.as_deref());
    Ok(DataPosition {
        is_current: text(0) == Some("t"),
        timeline: text(1)
            .and_then(|text| text.parse().ok())
            .map(Timeline)
            .ok_or(QueryError::Answer("timeline"))?,
        flushed: text(2).and_then(|text| text.parse().ok()).ok_or(QueryError::Answer("position"))?,
    })
}

/// The result of changing the upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpstreamChange {
    /// The files were already correct. The server was told to reload them anyway.
    Already,
    /// The server reloaded its configuration.
    Reloaded,
    /// The files are written, but this Postgres version needs a restart to read them (P238).
    NeedsRestart,
}

/// Why the upstream could not be changed.
#[derive(Debug, thiserror::Error)]
pub enum FollowError {
    /// A file could not be written.
    #[error(transparent)]
    Conf(#[from] ConfError),
    /// The server could not be told to reload.
    #[error(transparent)]
    Run(#[from] RunError),
}

/// Changes the upstream of a running standby to that in `conf`, with a reload if this version
/// supports it.
pub async fn follow(
    paths: &Paths,
    conf: &Conf,
    postmaster: &Postmaster,
    version: u32,
) -> Result<UpstreamChange, FollowError> {
    let settings = || {
        let text = fs::read_to_string(paths.conf()).unwrap_or_default();
        let line_of = |name: &str| text.lines().find(|line| line.starts_with(name)).map(str::to_owned);
        (line_of("primary_conninfo"), line_of("primary_slot_name"), line_of("restore_command"))
    };
    let before = settings();
    let written = conf::write_async(paths, conf).await?.needs_reload();
    // Reload even if the files are unchanged: the last change may have been interrupted before its
    // reload.
    start_stop::reload(postmaster)?;
    if !written {
        return Ok(UpstreamChange::Already);
    }
    let after = settings();
    let source_changed = (&before.0, &before.1) != (&after.0, &after.1);
    let restart = (source_changed && !VersionFeature::SourceByReload.of(version))
        || (before.2 != after.2 && !VersionFeature::RestoreByReload.of(version));
    Ok(if restart { UpstreamChange::NeedsRestart } else { UpstreamChange::Reloaded })
}

/// Returns the settings in the server's configuration file, without quotes. Empty if there is no
/// file.
pub fn settings(paths: &Paths) -> io::Result<BTreeMap<String, String>> {
    match fs::read(paths.conf()) {
        Ok(text) => Ok(String::from_utf8_lossy(&text).lines().filter_map(parse).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
        Err(error) => Err(error),
    }
}

/// Parses one line that `conf` wrote. Returns the value without quotes.
pub(super) fn parse(line: &str) -> Option<(String, String)> {
    let (name, value) = line.split_once('=')?;
    let value = value.trim().strip_prefix('\'')?.strip_suffix('\'')?;
    // Split at the escaped backslashes first, because an `n` after one is not a newline.
    let parts: Vec<String> =
        value.split(r"\\").map(|part| part.replace(r"\n", "\n").replace("''", "'")).collect();
    Some((name.trim().to_owned(), parts.join(r"\")))
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_files_are_read() {
        let text =
            "1\t0/3000110\tno recovery target specified\n\n# note\n2\t1/A0\tbefore 2000-01-01 00:00:00+00\n";
        let switches = parse_history(text);
        assert_eq!(switches.len(), 2);
        let last = switches.last().unwrap();
        assert_eq!((last.timeline, last.at), (Timeline(2), Lsn((1 << 32) + 0xA0)));
        assert_eq!(last.reason, "before 2000-01-01 00:00:00+00");
    }

    #[test]
    fn switches_after_the_target_are_removed_from_a_history() {
        let wal = tempfile::tempdir().unwrap();
        let repaired = |text: &str| {
            let file = wal.path().join("00000005.history");
            fs::write(&file, text).unwrap();
            repair_history(wal.path(), Timeline(5), 0o600).unwrap();
            fs::read_to_string(file).unwrap()
        };
        let backwards = "1\t0/10\ta\n\n2\t0/30\tb\n\n3\t0/40\tc\n\n4\t0/20\ttarget\n";
        assert_eq!(repaired(backwards), "1\t0/10\ta\n2\t0/20\ttarget\n");
        let right = "1\t0/10\ta\n\n2\t0/10\ttarget\n";
        assert_eq!(repaired(right), right);
    }

    #[test]
    fn a_setting_is_read_back_as_it_was_written() {
        let line = r"primary_conninfo = 'user=replicator password=''it\\''s'' host=127.0.0.1'";
        let (name, value) = parse(line).unwrap();
        assert_eq!(name, "primary_conninfo");
        assert_eq!(value, r"user=replicator password='it\'s' host=127.0.0.1");
        assert_eq!(parse("# recovery.conf"), None);
    }

    /// A folded YAML value ends with a newline. As `\n`, it would change the name of each archived file.
    #[test]
    fn newlines_and_backslashes_are_read_back() {
        for value in ["cp %p /archive/%f\n", r"a\n", "a\\\nb", r"\\n''\", ""] {
            let line = crate::conf::line("archive_command", value);
            assert_eq!(parse(&line).unwrap().1, value);
        }
    }

    #[test]
    fn the_fork_is_the_end_of_the_last_common_timeline() {
        let fork = |(timeline, history): (u32, &str), (other, others): (u32, &str)| {
            let switches = parse_history(history);
            let (system_id, timeline) = (SystemId(1), Timeline(timeline));
            let leader = TimelineHistory { system_id, takes_writes: true, timeline, settled: true, switches };
            leader.divergence_point(Timeline(other), &parse_history(others)).0
        };
        for (one, other, expected) in [
            ((1, ""), (1, ""), u64::MAX),
            ((2, "1\t0/5"), (1, ""), 5),
            ((2, "1\t0/5"), (2, "1\t0/7"), 5),
            ((2, "1\t0/5"), (3, "1\t0/5"), 5),
            ((2, "1\t0/5"), (4, "1\t0/5\n2\t0/9"), 9),
            ((4, "1\t0/5\n2\t0/9"), (3, "1\t0/5\n2\t0/7"), 7),
        ] {
            assert_eq!((fork(one, other), fork(other, one)), (expected, expected), "{one:?} {other:?}");
        }
    }

    #[test]
    fn a_later_timeline_abandons_what_follows_its_switch() {
        let history = TimelineHistory {
            system_id: SystemId(1),
            takes_writes: true,
            timeline: Timeline(3),
            settled: false,
            switches: parse_history("1\t0/100\tx\n"),
        };
        let found = [(1, 0x100), (1, 0x101), (2, 0x50), (3, 0x900), (4, 0x900)]
            .map(|(timeline, at)| history.has_abandoned(Timeline(timeline), Lsn(at)));
        assert_eq!(found, [false, true, true, false, false]);
    }

    #[test]
    fn the_timeline_of_a_standby_is_found_by_its_files() {
        const SIZE: u64 = 1 << 20;
        let wal = tempfile::tempdir().unwrap();
        let add_segment = |timeline, number| {
            let name = waldump::segment_name(Timeline(timeline), number, SIZE);
            fs::File::create(wal.path().join(name)).unwrap().set_len(SIZE).unwrap();
        };
        let at =
            |position| later_timeline(wal.path(), Lsn(position), Timeline(1)).unwrap().map(|found| found.0);
        add_segment(1, 3);
        fs::write(wal.path().join("00000002.history"), "1\t0/300100\tno recovery target specified\n")
            .unwrap();
        assert_eq!(at(0x30_0200), None, "it has gone past the switch on the old timeline");
        let has_entered = |timeline| has_entered(wal.path(), Timeline(1), Timeline(timeline)).unwrap();
        add_segment(2, 5);
        assert_eq!((at(0x50_0100), has_entered(2)), (None, false), "it has not read the switch");
        add_segment(2, 3);
        assert_eq!([0x30_0100, 0x30_0200, 0x40_0000, 0x40_0001].map(at), [None, Some(2), Some(2), None]);
        assert_eq!((at(0x50_0100), has_entered(2)), (Some(2), true));
        fs::write(wal.path().join("00000003.history"), "1\t0/300100\tx\n2\t0/500200\tx\n").unwrap();
        assert!(!has_entered(3));
        add_segment(3, 5);
        assert!(has_entered(3));
    }
}
