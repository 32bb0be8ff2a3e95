//! Writes the audit log, a file beside the data directory. Lines are only appended and synced.
//! `matriarch_api::audit` checks the chain of hashes. A broken line is never repaired.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use matriarch_api::audit;
use matriarch_api::audit::{AuditEvent, AuditHead, AuditVerdict};
use matriarch_dcs::Lsn;
use matriarch_postgres::files::sync_parent;
use matriarch_postgres::{CompleteDataDir, Paths, Stopped};

use crate::{DataDirError, PendingCopy, RemovalRequest, files, purge, reserved_space, restore};

/// Name of the action that moves the data directory into the quarantine.
pub const RETIRE: &str = "retire";
/// Name of the action that replaces the data directory with a new copy.
pub const EXCHANGE: &str = "exchange";
/// Name of the action that puts an entry of the quarantine back.
pub const RESTORE: &str = "restore";
/// Name of the action that deletes an entry of the quarantine.
pub const PURGE: &str = "purge";
/// Name of the action that replaces the pages that differ from another member's.
pub const CATCH_UP: &str = "catch-up";
/// Name of the action that replaces damaged pages.
pub const REPAIR: &str = "repair";
/// Outcome of an action that succeeded.
pub const DONE: &str = "done";

/// Path of the audit log.
pub fn path(paths: &Paths) -> PathBuf {
    paths.beside(".audit")
}

/// Returns the text of the audit log, or an empty text if the file does not exist.
pub fn read(paths: &Paths) -> Result<String, DataDirError> {
    let path = path(paths);
    match fs::read(&path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(files("reading", path)(error)),
    }
}

/// Appends a line and syncs it. A repetition of the last line is not written again. Returns the
/// number and the hash of the last line.
pub fn append(paths: &Paths, event: &AuditEvent) -> Result<AuditHead, DataDirError> {
    // Lock the file: two lines written at the same time would contain the same previous hash.
    static LOCK: Mutex<()> = Mutex::new(());
    let _locked = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let text = read(paths)?;
    let AuditVerdict { acts, head, .. } = audit::verify(&text, None);
    if acts.last().is_some_and(|last| event.repeats(last)) {
        return Ok(head);
    }
    let path = path(paths);
    let (mut line, head) = audit::line(&head, event);
    if !text.is_empty() && !text.ends_with('\n') {
        // A crash left an incomplete line. Start a new line after it.
        line.insert(0, '\n');
    }
    write(&path, &line).map_err(files("writing", &path))?;
    Ok(head)
}

fn write(path: &Path, line: &str) -> io::Result<()> {
    let mut file = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .custom_flags(rustix::fs::OFlags::NOFOLLOW.bits().cast_signed())
        .open(path)?;
    file.write_all(line.as_bytes())?;
    file.sync_all()?;
    sync_parent(path)
}

/// Creates an audit record with the current time.
pub fn new_event(node: &str, act: &str, paths: &Paths) -> AuditEvent {
    AuditEvent {
        at: jiff::Timestamp::now().to_string(),
        node: node.to_owned(),
        act: act.to_owned(),
        who: "matriarch".to_owned(),
        what: paths.data_dir.display().to_string(),
        why: String::new(),
        evidence: String::new(),
        outcome: DONE.to_owned(),
    }
}

/// Moves the data directory into the quarantine. Writes an audit line before and after it, or one
/// line if it is refused. If the first line cannot be written, the directory is not moved.
pub fn retire(
    paths: &Paths,
    stopped: Stopped,
    request: RemovalRequest,
    event: &AuditEvent,
) -> Result<PathBuf, DataDirError> {
    let removal_permit = super::removal_permit(paths, stopped, request);
    with_audit_lines(
        paths,
        event,
        removal_permit,
        |entry: &PathBuf| location_text(entry),
        |removal_permit| super::retire(removal_permit).map(|emptied| emptied.entry().to_owned()),
    )
}

/// Replaces the data directory with a new copy, and writes the same audit lines.
pub fn exchange(
    paths: &Paths,
    stopped: Stopped,
    request: RemovalRequest,
    (new_copy, complete, minimum_lsn): (PendingCopy, CompleteDataDir, Lsn),
    event: &AuditEvent,
) -> Result<PathBuf, DataDirError> {
    let removal_permit = super::removal_permit(paths, stopped, request);
    with_audit_lines(
        paths,
        event,
        removal_permit,
        |entry: &PathBuf| location_text(entry),
        |removal_permit| super::exchange(removal_permit, new_copy, complete, Some(minimum_lsn)),
    )
}

/// Replaces the data directory with an entry of the quarantine, and writes the same audit lines.
pub fn restore(
    paths: &Paths,
    stopped: Stopped,
    request: RemovalRequest,
    (entry, minimum_lsn): (&Path, Lsn),
    event: &AuditEvent,
) -> Result<PathBuf, DataDirError> {
    let removal_permit = super::removal_permit(paths, stopped, request);
    with_audit_lines(
        paths,
        event,
        removal_permit,
        |entry: &PathBuf| location_text(entry),
        |removal_permit| restore::restore(removal_permit, entry, minimum_lsn),
    )
}

/// Deletes an entry of the quarantine, and writes the same audit lines. Returns the freed bytes.
pub fn purge(paths: &Paths, request: purge::PurgeRequest, event: &AuditEvent) -> Result<u64, DataDirError> {
    let freed = |bytes: &u64| format!("{bytes} bytes are free");
    let removal_permit =
        purge::removal_permit(paths, request).inspect(|_| reserved_space::release_if_full(paths));
    with_audit_lines(paths, event, removal_permit, freed, purge::delete)
}

/// Replaces damaged pages, and writes the same audit lines. `replace` returns the entry that has the old ones.
pub fn repair(
    paths: &Paths,
    event: &AuditEvent,
    replace: impl FnOnce() -> Result<PathBuf, DataDirError>,
) -> Result<PathBuf, DataDirError> {
    let describe = |entry: &PathBuf| format!("the old pages are in {}", entry.display());
    with_audit_lines(paths, event, Ok(()), describe, |()| replace())
}

fn location_text(entry: &Path) -> String {
    format!("it is in {}", entry.display())
}

fn with_audit_lines<W, T>(
    paths: &Paths,
    event: &AuditEvent,
    removal_permit: Result<W, DataDirError>,
    describe: impl FnOnce(&T) -> String,
    perform: impl FnOnce(W) -> Result<T, DataDirError>,
) -> Result<T, DataDirError> {
    let append_line = |outcome: String| append(paths, &AuditEvent { outcome, ..event.clone() });
    let append_or_log = |outcome: String| {
        if let Err(error) = append_line(outcome) {
            tracing::error!("the audit log lacks the result of an action: {error}");
        }
    };
    let removal_permit = removal_permit.inspect_err(|error| append_or_log(format!("refused: {error}")))?;
    append_line("begun".to_owned())?;
    let done = perform(removal_permit);
    append_or_log(match &done {
        Ok(what) => format!("{DONE}: {}", describe(what)),
        Err(error) => format!("failed: {error}"),
    });
    done
}

/// Completes moves that a crash interrupted, and writes an audit line for each.
pub fn complete_interrupted(
    paths: &Paths,
    quarantine: &Path,
    me: &str,
) -> Result<Vec<PathBuf>, DataDirError> {
    let ended = super::complete_interrupted(quarantine, paths)?;
    for entry in &ended {
        let outcome = format!("{DONE}: {}", location_text(entry));
        append(
            paths,
            &AuditEvent {
                why: "a crash had interrupted it".to_owned(),
                outcome,
                ..new_event(me, RETIRE, paths)
            },
        )?;
    }
    Ok(ended)
}

/// Logs an error at the start of the daemon if the audit log is damaged.
pub fn warn_if_damaged(paths: &Paths) {
    match read(paths).map(|text| audit::verify(&text, None)) {
        Ok(AuditVerdict { breaks, .. }) => {
            if let Some(first) = breaks.first() {
                tracing::error!(
                    "the audit {} has been altered, {first}; nothing is changed in it: keep a copy, and see \
                     matriarchctl audit verify ({} places in all)",
                    path(paths).display(),
                    breaks.len()
                );
            }
        }
        Err(error) => tracing::error!("the audit log cannot be read: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(outcome: &str, paths: &Paths) -> AuditEvent {
        AuditEvent { outcome: outcome.to_owned(), ..new_event("n1", RETIRE, paths) }
    }

    #[test]
    fn lines_are_added_and_what_a_crash_left_stays() {
        let folder = tempfile::tempdir().unwrap();
        let paths = Paths::new(folder.path().join("pg"));
        assert_eq!(read(&paths).unwrap(), "");
        append(&paths, &of("refused: paused", &paths)).unwrap();
        let head = append(&paths, &of("refused: paused", &paths)).unwrap();
        assert_eq!(head.number, 1, "what is met again is told once");
        let head = append(&paths, &of(DONE, &paths)).unwrap();
        let whole = read(&paths).unwrap();
        assert_eq!(audit::verify(&whole, Some(&head)).breaks, vec![]);
        // Cut the second line in half.
        let half = &whole[..whole.len() - 20];
        fs::write(path(&paths), half).unwrap();
        let next = append(&paths, &of("failed: no room", &paths)).unwrap();
        let after = read(&paths).unwrap();
        assert!(after.starts_with(half), "nothing is rewritten");
        let verdict = audit::verify(&after, Some(&next));
        assert_eq!(verdict.breaks.len(), 1, "{:?}", verdict.breaks);
        assert_eq!((verdict.breaks[0].line, verdict.head.number), (2, 2));
    }

    /// Another user who can write beside the data directory must not redirect our writes.
    #[test]
    fn a_link_is_not_followed() {
        let folder = tempfile::tempdir().unwrap();
        let paths = Paths::new(folder.path().join("pg"));
        let other = folder.path().join("precious");
        fs::write(&other, "").unwrap();
        std::os::unix::fs::symlink(&other, path(&paths)).unwrap();
        append(&paths, &of(DONE, &paths)).unwrap_err();
        assert_eq!(fs::read(&other).unwrap(), b"");
    }
}
