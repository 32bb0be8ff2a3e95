//! Replaces the data directory with a verified copy by one atomic rename. The old directory goes
//! into the quarantine. The copy is made in `<quarantine>/incoming`. After a crash, the ticket
//! tells if the exchange must be completed (`exchanging`) or the copy removed.

use std::path::{Path, PathBuf};
use std::{fs, io};

use matriarch_config::ToolArguments;
use matriarch_core::RemovalReason;
use matriarch_core::data_dir::RemovalRefusal;
use matriarch_dcs::Lsn;
use matriarch_postgres::paths::outside_links;
use matriarch_postgres::unfinished::{UnfinishedMark, UnfinishedWork};
use matriarch_postgres::{CompleteDataDir, Paths};
use serde::{Deserialize, Serialize};

use crate::permit::{RemovalPermit, lock};
use crate::quarantine::{PlannedMove, Ticket, make_private, plan_move, remove_empty_entry, write_ticket};
use crate::rename::{exchange as swap, is_mount_point, persistent_identity, rename};
use crate::test_hooks::reached;
use crate::{DataDirError, files, test_hooks};

/// Folder in the quarantine where copies are made.
const INCOMING: &str = "incoming";

/// The directory that replaces the data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReplacementDir {
    /// Path of the copy. During the exchange, the old directory has this name for a moment.
    pub(super) incoming: PathBuf,
    /// File system and inode of the copy. After a crash they identify the directory.
    pub(super) system: u64,
    pub(super) inode: u64,
    /// WAL position that the new server must pass before it votes or counts as a copy.
    pub(super) minimum_lsn: Option<u64>,
    /// True if the copy is complete and the exchange was allowed. After a crash, an exchange that
    /// has begun is completed.
    pub(super) exchanging: bool,
}

/// A ticket, and the directory in which the new copy is made.
#[derive(Debug)]
pub struct PendingCopy {
    entry: PathBuf,
    ticket: Ticket,
    path: PathBuf,
}

impl PendingCopy {
    /// The directory for the new copy.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Returns why a copy cannot replace this directory: it is a mount point, or parts of it lie
/// elsewhere.
pub fn cannot_be_exchanged(paths: &Paths, options: &ToolArguments) -> io::Result<Option<&'static str>> {
    if is_mount_point(&paths.data_dir) {
        return Ok(Some("it is a mount point"));
    }
    if !outside_links(&paths.data_dir)?.is_empty() {
        return Ok(Some("it has tablespaces or its WAL outside"));
    }
    let placed = ["waldir", "tablespace-mapping"].iter().any(|option| options.contains(option));
    Ok(placed.then_some("postgresql.basebackup places parts of the copy elsewhere"))
}

/// Writes the ticket and creates the directory for the copy. First removes what an interrupted copy
/// left.
pub fn prepare(
    paths: &Paths,
    quarantine: &Path,
    removal_reason: RemovalReason,
    why: &str,
) -> Result<PendingCopy, DataDirError> {
    end_earlier_attempts(paths, quarantine)?;
    let now = jiff::Timestamp::now();
    let label = format!("{}-{removal_reason:?}", now.strftime("%Y%m%dT%H%M%S%.3fZ")).to_lowercase();
    let (entry, path) = (quarantine.join(&label), quarantine.join(INCOMING).join(&label));
    for directory in [quarantine, &quarantine.join(INCOMING), &path, &entry] {
        make_private(directory)?;
    }
    let (system, inode) = persistent_identity(&path).map_err(files("examining", &path))?;
    let new_copy =
        ReplacementDir { incoming: path.clone(), system, inode, minimum_lsn: None, exchanging: false };
    let ticket = Ticket {
        at: now.to_string(),
        why: why.to_owned(),
        evidence: String::new(),
        system_id: None,
        moves: vec![plan_move(&paths.data_dir, &entry.join("data"))?],
        new_copy: Some(new_copy),
        ..Ticket::default()
    };
    write_ticket(&entry, &ticket)?;
    reached("ticket");
    Ok(PendingCopy { entry, ticket, path })
}

/// Removes the copies that were never exchanged, and completes an exchange that has begun.
///
/// # Errors
/// If another task works on the data directory, or a file cannot be moved or removed.
pub fn end_earlier_attempts(paths: &Paths, quarantine: &Path) -> Result<(), DataDirError> {
    // A cancelled task may still be about to exchange. It then holds this lock.
    let _lock = lock(&paths.data_dir).ok_or(DataDirError::Refused(RemovalRefusal::LockedByOthers))?;
    super::complete_interrupted(quarantine, paths).map(drop)
}

/// Exchanges the data directory and the copy. Returns the quarantine entry with the old directory.
#[allow(clippy::needless_pass_by_value, reason = "a permit can be used only once")]
pub fn exchange(
    removal_permit: RemovalPermit,
    new_copy: PendingCopy,
    complete: CompleteDataDir,
    minimum_lsn: Option<Lsn>,
) -> Result<PathBuf, DataDirError> {
    let PendingCopy { entry, mut ticket, path } = new_copy;
    let expected = ticket.new_copy.as_ref().map(|new_copy| (new_copy.system, new_copy.inode));
    if complete.directory() != path
        || persistent_identity(&path).ok() != expected
        || removal_permit.evidence.copy.is_none()
    {
        return Err(DataDirError::NotOurs { path });
    }
    drop(complete);
    removal_permit.check_again()?;
    reached("permit");
    ticket.evidence = format!("{:?}", removal_permit.evidence);
    ticket.system_id = removal_permit.evidence.directory.system_id.map(|id| id.to_string());
    // Record the directory that was checked now. Another one may have stood there when the copy
    // began.
    ticket.moves = vec![plan_move(&removal_permit.paths.data_dir, &entry.join("data"))?];
    if let Some(new_copy) = &mut ticket.new_copy {
        new_copy.minimum_lsn = minimum_lsn.map(|minimum_lsn| minimum_lsn.0);
        new_copy.exchanging = true;
    }
    write_ticket(&entry, &ticket)?;
    reached("journal");
    perform(&entry, &mut ticket, &removal_permit.paths)?;
    test_hooks::forget(&entry)?;
    Ok(entry)
}

/// After a crash, completes an exchange that has begun; otherwise removes the copy. Returns true if
/// the copy is in place.
pub(super) fn resume(entry: &Path, ticket: &mut Ticket, paths: &Paths) -> Result<bool, DataDirError> {
    let (Some(new_copy), Some(old)) = (incoming(ticket), ticket.moves.first().cloned()) else {
        return Ok(false);
    };
    let current = persistent_identity(&old.from).ok();
    let moved = current.is_none() && persistent_identity(&old.to).ok() == Some(id(&old));
    if new_copy.exchanging && (current == Some((new_copy.system, new_copy.inode)) || moved) {
        perform(entry, ticket, paths)?;
        return Ok(true);
    }
    // The exchange had not begun, and its evidence is outdated. Keep an entry that comes from the
    // quarantine.
    match ticket.restoration {
        Some(_) => remove_empty_entry(entry)?,
        None => discard(entry, &new_copy)?,
    }
    Ok(false)
}

/// Returns the directory that replaces the old one: a new copy or a quarantine entry.
fn incoming(ticket: &Ticket) -> Option<ReplacementDir> {
    ticket.new_copy.as_ref().or(ticket.restoration.as_ref()).cloned()
}

fn id(step: &PlannedMove) -> (u64, u64) {
    (step.system, step.inode)
}

/// Does the remaining steps. The inodes show which steps are done.
pub(super) fn perform(entry: &Path, ticket: &mut Ticket, paths: &Paths) -> Result<(), DataDirError> {
    let (Some(new), Some(old)) = (incoming(ticket), ticket.moves.first().cloned()) else {
        return Ok(());
    };
    let failed = |path: &Path| files("exchanging the data directory", path.to_owned());
    let copy = Some((new.system, new.inode));
    if persistent_identity(&old.from).ok() == Some(id(&old))
        && !swap(&new.incoming, &old.from).map_err(failed(&old.from))?
    {
        rename(&old.from, &old.to).map_err(failed(&old.from))?;
        reached("moved");
    }
    if persistent_identity(&old.from).is_err() && persistent_identity(&new.incoming).ok() == copy {
        rename(&new.incoming, &old.from).map_err(failed(&old.from))?;
    }
    reached("exchanged");
    if persistent_identity(&new.incoming).ok() == Some(id(&old)) {
        rename(&new.incoming, &old.to).map_err(failed(&old.to))?;
    }
    reached("aside");
    if persistent_identity(&old.from).ok() != copy || persistent_identity(&old.to).ok() != Some(id(&old)) {
        return Err(DataDirError::NotOurs { path: old.from });
    }
    mark_as_replaced(paths, new.minimum_lsn, ticket.restoration.is_some())?;
    reached("marked");
    if let (Some(_), Some(emptied)) = (&ticket.restoration, new.incoming.parent()) {
        remove_empty_entry(emptied)?;
    }
    ticket.done = true;
    write_ticket(entry, ticket)
}

/// Leaves a mark beside the data directory that it was replaced.
pub fn mark_as_replaced(paths: &Paths, minimum_lsn: Option<u64>, restored: bool) -> Result<(), DataDirError> {
    let what = "another directory, until it has passed the position of the one before".to_owned();
    let mark = UnfinishedMark { what, minimum_lsn, done: true, restored, ..UnfinishedMark::default() };
    let marked =
        UnfinishedWork::Rewind.mark(paths, &mark).and_then(|()| UnfinishedWork::Bootstrap.clear(paths));
    marked.map(drop).map_err(files("marking", &paths.data_dir))
}

/// Removes our unfinished copy and its ticket. Renames the copy first and then checks the inode, so
/// that another directory with the same name is not removed.
fn discard(entry: &Path, new_copy: &ReplacementDir) -> Result<(), DataDirError> {
    let path = &new_copy.incoming;
    let to_delete = path.with_extension("unfinished");
    let ours = |at: &Path| persistent_identity(at).ok() == Some((new_copy.system, new_copy.inode));
    if persistent_identity(path).is_ok() {
        if !ours(path) {
            return Err(DataDirError::NotOurs { path: path.clone() });
        }
        rename(path, &to_delete).map_err(files("giving up", path))?;
        if !ours(&to_delete) {
            rename(&to_delete, path).map_err(files("putting back", path))?;
            return Err(DataDirError::NotOurs { path: path.clone() });
        }
    }
    if ours(&to_delete) {
        remove_unfinished(&to_delete).map_err(files("removing the unfinished", &to_delete))?;
    }
    remove_empty_entry(entry)
}

#[allow(
    clippy::disallowed_methods,
    reason = "the data directory module itself: an unfinished copy of our own, by inode, that never served"
)]
fn remove_unfinished(path: &Path) -> io::Result<()> {
    fs::remove_dir_all(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::complete_interrupted;

    /// Creates a data directory and a complete copy beside it.
    fn begun() -> (tempfile::TempDir, Paths, PendingCopy) {
        let dir = tempfile::Builder::new().prefix("data-dir").tempdir().unwrap();
        let paths = Paths::new(dir.path().join("pg"));
        fs::create_dir(&paths.data_dir).unwrap();
        fs::write(paths.data_dir.join("PG_VERSION"), "old").unwrap();
        let beside =
            prepare(&paths, &paths.beside(".quarantine"), RemovalReason::Reinitialize, "a test").unwrap();
        fs::write(beside.path.join("PG_VERSION"), "new").unwrap();
        (dir, paths, beside)
    }

    fn plan(beside: &mut PendingCopy) {
        let new_copy = beside.ticket.new_copy.as_mut().unwrap();
        (new_copy.exchanging, new_copy.minimum_lsn) = (true, Some(77));
        write_ticket(&beside.entry, &beside.ticket).unwrap();
    }

    fn current_text(paths: &Paths) -> String {
        fs::read_to_string(paths.data_dir.join("PG_VERSION")).unwrap()
    }

    fn completed(paths: &Paths, beside: &PendingCopy) {
        let quarantine = paths.beside(".quarantine");
        assert_eq!(complete_interrupted(&quarantine, paths).unwrap(), std::slice::from_ref(&beside.entry));
        assert_eq!(current_text(paths), "new");
        assert_eq!(fs::read_to_string(beside.entry.join("data/PG_VERSION")).unwrap(), "old");
        let mark = UnfinishedWork::Rewind.read(paths).unwrap().unwrap();
        assert_eq!((mark.minimum_lsn, mark.done), (Some(77), true));
        // A second run finds nothing to do.
        assert!(complete_interrupted(&quarantine, paths).unwrap().is_empty());
        assert!(!beside.path.exists());
    }

    fn given_up(paths: &Paths, beside: &PendingCopy) {
        assert!(complete_interrupted(&paths.beside(".quarantine"), paths).unwrap().is_empty());
        assert_eq!(current_text(paths), "old");
        assert!(!beside.path.exists() && !beside.entry.exists());
        assert!(UnfinishedWork::Rewind.read(paths).unwrap().is_none());
    }

    /// Tests each state in which a crash can leave the disk.
    #[test]
    fn a_crash_ends_with_the_old_or_the_new() {
        let (_dir, paths, beside) = begun();
        given_up(&paths, &beside);
        let (_dir, paths, mut beside) = begun();
        plan(&mut beside);
        given_up(&paths, &beside);
        // Without an atomic exchange, nothing is at the path between the two renames.
        let (_dir, paths, mut beside) = begun();
        plan(&mut beside);
        rename(&paths.data_dir, &beside.entry.join("data")).unwrap();
        completed(&paths, &beside);
        let (_dir, paths, mut beside) = begun();
        plan(&mut beside);
        rename(&paths.data_dir, &beside.entry.join("data")).unwrap();
        rename(&beside.path, &paths.data_dir).unwrap();
        completed(&paths, &beside);
        // With an atomic exchange, the old directory has the name of the copy.
        let (_dir, paths, mut beside) = begun();
        plan(&mut beside);
        assert!(swap(&beside.path, &paths.data_dir).unwrap());
        completed(&paths, &beside);
    }

    /// A damaged ticket or a directory with another inode must not lead to any change.
    #[test]
    fn foreign_directories_stay() {
        let (_dir, paths, beside) = begun();
        let ticket = beside.entry.join("ticket.json");
        let text = fs::read_to_string(&ticket).unwrap();
        fs::write(&ticket, &text[..text.len() / 2]).unwrap();
        assert!(complete_interrupted(&paths.beside(".quarantine"), &paths).unwrap().is_empty());
        assert!(beside.path.join("PG_VERSION").exists());
        fs::write(&ticket, text).unwrap();
        // Simulate that the old directory has the name of the copy: it must not be removed as
        // unfinished.
        assert!(swap(&beside.path, &paths.data_dir).unwrap());
        let error = complete_interrupted(&paths.beside(".quarantine"), &paths).unwrap_err();
        assert!(matches!(error, DataDirError::NotOurs { .. }), "{error}");
        assert_eq!(fs::read_to_string(beside.path.join("PG_VERSION")).unwrap(), "old");
    }
}
