//! Promotes the local server and waits until it accepts writes. Before that, reserves timeline
//! numbers, so that Postgres does not reuse a number of another server.

use std::fs;
use std::fs::OpenOptions;
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use matriarch_dcs::{Lsn, Timeline};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use crate::controldata::DbState;
use crate::replication::parse_history;
use crate::start_stop::{RunError, log_tail, prepare_error};
use crate::{Paths, PostgresSession, Postmaster, controldata, files, run_blocking};

/// Pause between two checks if the server accepts writes.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Sessions that block replay are ended after this number of checks.
const CHECKS_BEFORE_ENDING_READERS: u64 = 25;
/// Ends sessions that block replay, because Postgres could wait forever for them. For a lock, it
/// ends the sessions that hold it. For a snapshot the holder is unknown, so it ends all sessions
/// with a snapshot. Postgres 19 has renamed the wait for a pinned buffer to `BufferCleanup`.
const END_READERS: &str = "SELECT pg_terminate_backend(r.pid) FROM pg_stat_activity AS s, pg_stat_activity AS r \
     WHERE s.backend_type = 'startup' AND r.backend_type = 'client backend' AND r.pid <> pg_backend_pid() \
     AND CASE WHEN s.wait_event_type = 'Lock' THEN r.pid IN (SELECT h.pid FROM pg_locks AS h JOIN pg_locks AS w \
       ON (w.locktype, w.database, w.relation) IS NOT DISTINCT FROM (h.locktype, h.database, h.relation) \
       WHERE w.pid = s.pid AND NOT w.granted AND h.granted) \
     ELSE (s.wait_event LIKE 'RecoveryConflict%' OR s.wait_event IN ('BufferPin', 'BufferCleanup')) \
       AND r.backend_xmin IS NOT NULL END";
/// Time limit for removing the request file.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Promotes a standby and waits until it accepts writes. Ends sessions that block replay. Fails if
/// no WAL was replayed for `time_limit`. The caller must hold the lease; `still_leader` checks that before
/// each request (F50).
pub async fn promote(
    paths: &Paths,
    postmaster: &Postmaster,
    session: &PostgresSession,
    time_limit: Duration,
    still_leader: impl Fn() -> bool,
) -> Result<(), RunError> {
    let request = paths.data_dir.join("promote");
    let mut ended = 0;
    let writable = async {
        let mut interval = tokio::time::interval(POLL_INTERVAL);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        for attempt in 0_u64.. {
            // Repeat the request: a standby that has just lost its upstream may first sleep for
            // `wal_retrieve_retry_interval` (5 s). A repeated signal wakes it.
            if attempt.is_multiple_of(8) {
                match request_promotion(paths, &request, postmaster, &still_leader).await {
                    // An earlier request may still take effect. Wait for it or for the end of the
                    // server.
                    Err(RunError::TooLate) if attempt > 0 => {}
                    done => done?,
                }
            }
            interval.tick().await;
            // If a query fails, ask again. If the session is lost, read the control file, which
            // Postgres updates at the same time.
            let writable = match session.is_in_recovery().await {
                Ok(in_recovery) => !in_recovery,
                Err(_) if session.is_usable() => false,
                Err(_) => {
                    controldata::head(&paths.data_dir).is_some_and(|head| head.state == DbState::InProduction)
                }
            };
            if writable {
                break;
            }
            if attempt % CHECKS_BEFORE_ENDING_READERS == CHECKS_BEFORE_ENDING_READERS - 1 {
                ended += end_readers(session).await;
            }
        }
        Ok(())
    };
    let done = tokio::select! {
        done = writable => done,
        () = wait_for_replay_stall(session, time_limit) => Err(RunError::NotPromoted { after: time_limit }),
        () = postmaster.exited() => Err(RunError::Ended { log: log_tail(paths, postmaster.log_from()) }),
    };
    if ended > 0 {
        tracing::warn!("sessions that held up the promotion were ended: {ended}");
    }
    // Remove the request, so that it does not promote a later standby. No sync, because clients wait.
    let file = request.clone();
    match tokio::time::timeout(REMOVAL_TIMEOUT, run_blocking(move || fs::remove_file(file))).await {
        Ok(Err(cause)) if cause.kind() != io::ErrorKind::NotFound => {
            return Err(prepare_error(&request, cause));
        }
        Ok(_) => {}
        // The disk hangs. The next start removes the file.
        Err(_) => tracing::warn!("{} could not be removed in time", request.display()),
    }
    done
}

/// Terminates the sessions that block replay now. Returns their number, which is 0 after an error.
pub async fn end_readers(session: &PostgresSession) -> usize {
    session.simple(END_READERS).await.map_or(0, |rows| rows.len())
}

/// Returns when no WAL was replayed for this time.
async fn wait_for_replay_stall(session: &PostgresSession, time_limit: Duration) {
    let mut before = None;
    loop {
        tokio::time::sleep(time_limit).await;
        let now = session.simple("SELECT pg_catalog.pg_last_wal_replay_lsn()").await.ok();
        if now.is_none() || now == before {
            return;
        }
        before = now;
    }
}

async fn request_promotion(
    paths: &Paths,
    request: &Path,
    postmaster: &Postmaster,
    still_leader: &impl Fn() -> bool,
) -> Result<(), RunError> {
    let (file, data_dir) = (request.to_owned(), paths.data_dir.clone());
    // Use a file and a signal, because `pg_promote` needs a free connection. No sync: after a crash
    // of the host, the request is removed before the next start.
    run_blocking(move || {
        let mode = files::mode_for(&data_dir);
        OpenOptions::new().create(true).truncate(true).write(true).mode(mode).open(&file).map(drop)
    })
    .await
    .map_err(|cause| prepare_error(request, cause))?;
    if !still_leader() {
        return Err(RunError::TooLate);
    }
    postmaster.signal(Signal::USR1).map_err(RunError::Signal)
}

/// The last promotion that the daemon began. It is kept in `<data_dir>.promoted`, because a history file does not
/// say who asked for its timeline.
#[derive(Debug, Serialize, Deserialize)]
pub struct Promotion {
    /// The timeline of the standby.
    pub from: Timeline,
    /// Where the new timeline can begin: from the replayed position to the received one.
    pub at: RangeInclusive<Lsn>,
}

impl Promotion {
    const SUFFIX: &str = ".promoted";

    /// Writes the file. Only the first call needs disk space.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save(&self, paths: &Paths) -> io::Result<()> {
        files::write_in_place(&paths.beside(Self::SUFFIX), &serde_json::to_vec(self)?, 0o600)
    }

    /// True if the saved promotion made this timeline switch. False if the file is missing or unreadable.
    #[must_use]
    pub fn has_made(paths: &Paths, timeline: Timeline, at: Lsn) -> bool {
        let text = fs::read(paths.beside(Self::SUFFIX)).unwrap_or_default();
        serde_json::from_slice(&text)
            .is_ok_and(|saved: Self| saved.from == timeline && saved.at.contains(&at))
    }
}

/// Content of a history file that only reserves a number. Postgres does not follow it, because it
/// does not name the current timeline as an ancestor.
pub const MARK: &str = "# reserved for a promotion by matriarch\n";
/// Maximum number of reserved timelines. A longer history must be an error.
const MAX_RESERVED: u32 = 1000;

/// Reserves each number above `own`, up to and including `above`, that has no history file.
pub fn reserve_timelines(paths: &Paths, own: Timeline, above: Timeline) -> io::Result<()> {
    let mode = files::mode_for(&paths.data_dir);
    for number in own.0.saturating_add(1)..=above.0.min(own.0.saturating_add(MAX_RESERVED)) {
        let file = paths.wal().join(format!("{number:08X}.history"));
        if !file.exists() {
            files::write(&file, MARK.as_bytes(), mode)?;
        }
    }
    Ok(())
}

/// Removes reserved numbers above the newest real history file. This is needed before each start.
/// Lower ones stay: a standby does not stream if a history file in between is missing
/// (`findNewestTimeLine`).
pub fn release_timelines(paths: &Paths) -> io::Result<()> {
    let entries = match fs::read_dir(paths.wal()) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    let (mut marks, mut newest) = (Vec::new(), 0);
    for entry in entries {
        let file = entry?.path();
        let Some(number) = timeline_of_file(&file) else { continue };
        if fs::read(&file)? == MARK.as_bytes() {
            marks.push((number, file));
        } else {
            newest = newest.max(number);
        }
    }
    for (_, file) in marks.iter().filter(|(number, _)| *number > newest) {
        files::remove(file)?;
    }
    Ok(())
}

/// Removes history files of newer timelines that left `own` before `reached`, the WAL position of
/// this server. A standby would try to follow them and would not start. Returns the removed
/// numbers.
pub fn remove_foreign_histories(paths: &Paths, own: Timeline, reached: Lsn) -> io::Result<Vec<u32>> {
    let mut removed = Vec::new();
    for entry in fs::read_dir(paths.wal())? {
        let file = entry?.path();
        let Some(number) = timeline_of_file(&file).filter(|number| *number > own.0) else { continue };
        // An interrupted rewind may have damaged the file.
        let text = String::from_utf8_lossy(&fs::read(&file)?).into_owned();
        let can_follow =
            parse_history(&text).iter().any(|switch| switch.timeline == own && switch.at >= reached);
        if !can_follow && text != MARK {
            files::remove(&file)?;
            removed.push(number);
        }
    }
    Ok(removed)
}

/// Returns the timeline of a history file.
fn timeline_of_file(file: &Path) -> Option<u32> {
    let name = file.file_name()?.to_str()?.strip_suffix(".history")?;
    u32::from_str_radix(name, 16).ok()
}
