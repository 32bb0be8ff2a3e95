//! Replaces the data directory with an entry of the quarantine. The old directory becomes a new
//! entry. This is one atomic step, except if tablespaces or WAL lie elsewhere: then their parts
//! move one by one. After a crash, the restored entry is never deleted.

use std::path::{Path, PathBuf};

use matriarch_core::data_dir::PurgeObstacle;
use matriarch_core::{RemovalReason, data_dir as checks};
use matriarch_dcs::{Lsn, Moment, SystemId};
use matriarch_postgres::Paths;
use matriarch_postgres::parameters::major_of_data;
use matriarch_postgres::paths::{links, outside_links};
use serde::{Deserialize, Serialize};

use crate::exchange::ReplacementDir;
use crate::permit::{RemovalPermit, lock};
use crate::quarantine::{
    PlannedMove, Ticket, do_pending_moves, has_begun, make_private, plan_move, plan_moves_to_entry,
    remove_empty_entry, write_ticket,
};
use crate::rename::{identity, is_mount_point, persistent_identity};
use crate::test_hooks::reached;
use crate::{DataDirError, RestoreMark, exchange, files, purge, rename};

/// The end of the name of an entry with the data from before a restore of the cluster.
pub const BEFORE_RESTORE: &str = "-before-restore";

/// Checks whether the entry can be restored. Does not check the current data directory.
pub fn check(paths: &Paths, entry: &Path, cluster: Option<SystemId>) -> Result<(), DataDirError> {
    steps(paths, entry, cluster).map(drop)
}

/// Like `check`. Also returns the moves, if the restore needs more than one.
fn steps(
    paths: &Paths,
    entry: &Path,
    cluster: Option<SystemId>,
) -> Result<Option<Vec<PlannedMove>>, DataDirError> {
    let data = purge::data_directory(entry);
    let (found, ticket) = purge::read_entry(paths, entry, &data, identity(&data).ok());
    if let (Some(theirs), Some(ours)) = (major_of_data(&data), major_of_data(&paths.data_dir))
        && theirs != ours
    {
        return Err(DataDirError::OtherVersion(theirs));
    }
    let linked = |data: &Path| !outside_links(data).is_ok_and(|links| links.is_empty());
    let is_whole = found.is_whole;
    let needs_steps = is_mount_point(&paths.data_dir) || linked(&paths.data_dir) || linked(&data);
    let steps = match ticket.filter(|ticket| is_whole && (needs_steps || ticket.moves.len() != 1)) {
        Some(ticket) => Some(plan(paths, entry, &ticket)?),
        None => None,
    };
    let has_no_plan = matches!(steps, Some(None));
    checks::check_restore(&found, has_no_plan, cluster, Moment::now()).map_err(DataDirError::Kept)?;
    Ok(steps.flatten())
}

/// Exchanges the data directory and the entry. Returns the new entry with the old data directory.
#[allow(clippy::needless_pass_by_value, reason = "a permit can be used only once")]
pub fn restore(
    removal_permit: RemovalPermit,
    entry: &Path,
    minimum_lsn: Lsn,
) -> Result<PathBuf, DataDirError> {
    let _held = lock(entry).ok_or(DataDirError::Kept(PurgeObstacle::InUse))?;
    let cluster = removal_permit.evidence.leadership.as_ref().and_then(|found| found.cluster);
    let steps = steps(&removal_permit.paths, entry, cluster)?;
    removal_permit.check_again()?;
    let (data, now) = (purge::data_directory(entry), jiff::Timestamp::now());
    let (data_dir, quarantine) = (&removal_permit.paths.data_dir, &removal_permit.request.quarantine);
    let new_entry = new_entry(&removal_permit, now);
    let mut ticket = Ticket {
        at: now.to_string(),
        why: format!("{} was put back", entry.display()),
        evidence: format!("{:?}", removal_permit.evidence),
        system_id: removal_permit.evidence.directory.system_id.map(|id| id.to_string()),
        ..Ticket::default()
    };
    if let Some(steps) = steps {
        ticket.moves = plan_moves_to_entry(data_dir, &new_entry)?;
        ticket.put_back = Some(PutBack::new(entry, steps, minimum_lsn));
    } else {
        let (system, inode) = persistent_identity(&data).map_err(files("examining", &data))?;
        ticket.moves = vec![plan_move(data_dir, &new_entry.join("data"))?];
        ticket.restoration = Some(ReplacementDir {
            incoming: data,
            system,
            inode,
            minimum_lsn: Some(minimum_lsn.0),
            exchanging: true,
        });
    }
    make_private(&new_entry)?;
    write_ticket(&new_entry, &ticket)?;
    reached("restore-journal");
    match ticket.put_back {
        Some(_) => perform(&new_entry, &mut ticket, &removal_permit.paths, quarantine)?,
        None => exchange::perform(&new_entry, &mut ticket, &removal_permit.paths)?,
    }
    Ok(new_entry)
}

/// Returns the entry for the present data directory. The data of a failed restore get their old entry back, because
/// `restore --undo` knows it by name.
fn new_entry(removal_permit: &RemovalPermit, now: jiff::Timestamp) -> PathBuf {
    let quarantine = &removal_permit.request.quarantine;
    let named =
        |suffix| quarantine.join(format!("{}{suffix}", now.strftime("%Y%m%dT%H%M%S%.3fZ")).to_lowercase());
    let former = match removal_permit.evidence.permission.removal_reason {
        RemovalReason::PointInTime => return named(BEFORE_RESTORE),
        RemovalReason::FailedRestore => RestoreMark::read(&removal_permit.paths).ok().flatten(),
        _ => None,
    };
    let former = former.map(|mark| quarantine.join(mark.entry));
    former
        .filter(|entry| entry.parent() == Some(quarantine) && !entry.exists())
        .unwrap_or_else(|| named("-restored"))
}

/// The second half of the restore: the moves back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PutBack {
    /// The entry that is restored.
    entry: PathBuf,
    pub(super) moves: Vec<PlannedMove>,
    /// WAL position that the server must pass before it votes or counts as a copy.
    minimum_lsn: u64,
    /// True if all current files were moved to the quarantine.
    emptied: bool,
}

/// Plans how the entry moves back. Returns `None` if the ticket does not contain all parts, or if
/// the path of a part is in use.
pub(super) fn plan(
    paths: &Paths,
    entry: &Path,
    ticket: &Ticket,
) -> Result<Option<Vec<PlannedMove>>, DataDirError> {
    let (data, data_dir) = (purge::data_directory(entry), &paths.data_dir);
    let links = links(&data).map_err(files("reading the links of", &data))?;
    // The links in the entry still have the old paths of its parts.
    let known =
        |(_, target): &(PathBuf, PathBuf)| ticket.moves.iter().skip(1).any(|step| step.from == *target);
    let leaving = outside_links(data_dir).map_err(files("reading the links of", data_dir))?;
    if !links.iter().all(known) || leaving.iter().any(|part| is_mount_point(part)) {
        return Ok(None);
    }
    let mut moves = vec![PlannedMove { contents: is_mount_point(data_dir), ..plan_move(&data, data_dir)? }];
    for part in ticket.moves.iter().skip(1) {
        if !leaving.contains(&part.from) && !is_free(&part.from) {
            return Ok(None);
        }
        moves.push(plan_move(&part.to, &part.from)?);
    }
    Ok(Some(moves))
}

/// Returns true if a directory can be moved to this path. `DROP TABLESPACE` leaves an empty directory.
pub(super) fn is_free(place: &Path) -> bool {
    let is_empty = place.read_dir().is_ok_and(|mut entries| entries.next().is_none());
    persistent_identity(place).is_err() || (is_empty && !place.is_symlink() && !is_mount_point(place))
}

impl PutBack {
    pub(super) fn new(entry: &Path, moves: Vec<PlannedMove>, minimum_lsn: Lsn) -> Self {
        Self { entry: entry.to_owned(), moves, minimum_lsn: minimum_lsn.0, emptied: false }
    }
}

/// After a crash, completes a restore that has begun; otherwise cancels it. Returns true if the
/// entry was restored.
pub(super) fn resume(
    new_entry: &Path,
    ticket: &mut Ticket,
    paths: &Paths,
    quarantine: &Path,
) -> Result<bool, DataDirError> {
    let is_emptied = ticket.put_back.as_ref().is_some_and(|back| back.emptied);
    if is_emptied || ticket.moves.first().is_some_and(has_begun) {
        return perform(new_entry, ticket, paths, quarantine).map(|()| true);
    }
    // The evidence is outdated.
    remove_entry(new_entry).map(|()| false)
}

/// Does the remaining steps.
pub(super) fn perform(
    new_entry: &Path,
    ticket: &mut Ticket,
    paths: &Paths,
    quarantine: &Path,
) -> Result<(), DataDirError> {
    let Some(mut back) = ticket.put_back.clone() else { return Ok(()) };
    if !back.emptied {
        do_pending_moves(&ticket.moves, quarantine)?;
        reached("restore-aside");
        // From now on a mount point contains the restored files, which must not be moved away
        // again.
        back.emptied = true;
        ticket.put_back = Some(back.clone());
        write_ticket(new_entry, ticket)?;
    }
    reached("restore-emptied");
    for step in back.moves.iter().skip(1).filter(|step| !is_back(step)) {
        rename::remove_empty(&step.to).map_err(files("removing the empty", &step.to))?;
    }
    do_pending_moves(&back.moves, quarantine)?;
    if let Some(lost) = back.moves.iter().find(|step| !is_back(step)) {
        return Err(DataDirError::NotOurs { path: lost.to.clone() });
    }
    reached("restore-back");
    exchange::mark_as_replaced(paths, Some(back.minimum_lsn), true)?;
    remove_entry(&back.entry)?;
    ticket.done = true;
    write_ticket(new_entry, ticket)
}

fn is_back(step: &PlannedMove) -> bool {
    step.contents || persistent_identity(&step.to).is_ok_and(|found| found == (step.system, step.inode))
}

/// Removes an entry whose data was moved elsewhere.
pub(super) fn remove_entry(entry: &Path) -> Result<(), DataDirError> {
    let data = purge::data_directory(entry);
    rename::remove_empty(&data).map_err(files("removing the empty", &data))?;
    remove_empty_entry(entry)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use matriarch_postgres::unfinished::UnfinishedWork;

    use super::*;
    use crate::rename::{exchange, rename};
    use crate::tests::{directory, make, request, stopped};
    use crate::{complete_interrupted, list, removal_permit, retire};

    /// Creates a data directory, moves it into the quarantine, and creates another one at its path.
    fn replaced() -> (tempfile::TempDir, Paths, PathBuf) {
        let (dir, paths) = directory();
        fs::write(paths.data_dir.join("postgresql.conf"), "old").unwrap();
        let entry = retire(removal_permit(&paths, stopped(&paths), request(&paths)).unwrap()).unwrap();
        make(&paths.data_dir);
        fs::write(paths.data_dir.join("postgresql.conf"), "new").unwrap();
        (dir, paths, entry.entry().to_owned())
    }

    fn text(data: &Path) -> String {
        fs::read_to_string(data.join("postgresql.conf")).unwrap()
    }

    #[test]
    fn a_restored_entry_replaces_the_directory_and_keeps_the_old_one() {
        let (_dir, paths, entry) = replaced();
        let other = check(&paths, &entry, Some(SystemId(8))).unwrap_err();
        assert!(other.to_string().contains("to another cluster"), "{other}");
        let aside =
            restore(removal_permit(&paths, stopped(&paths), request(&paths)).unwrap(), &entry, Lsn(77))
                .unwrap();
        assert_eq!((text(&paths.data_dir), text(&aside.join("data"))), ("old".into(), "new".into()));
        assert!(!entry.exists());
        let mark = UnfinishedWork::Rewind.read(&paths).unwrap().unwrap();
        assert_eq!((mark.minimum_lsn, mark.done, mark.restored), (Some(77), true, true));
        let kinds: Vec<_> =
            list::list(&paths.beside(".quarantine")).unwrap().iter().map(|found| found.kind).collect();
        assert_eq!(kinds, ["retired"]);
        // Restore the other directory again.
        restore(removal_permit(&paths, stopped(&paths), request(&paths)).unwrap(), &aside, Lsn(78)).unwrap();
        assert_eq!(text(&paths.data_dir), "new");
    }

    /// After a crash in any state, one directory is in use and the other is complete in the
    /// quarantine.
    #[test]
    fn a_crash_during_a_restore_loses_no_directory() {
        type Step = fn(&Paths, &Path, &Path);
        let steps: [(Step, &str); 5] = [
            (|_, _, _| {}, "new"),
            (|paths, data, _| assert!(exchange(data, &paths.data_dir).unwrap()), "old"),
            (|paths, _, aside| rename(&paths.data_dir, aside).unwrap(), "old"),
            (
                |paths, data, aside| {
                    rename(&paths.data_dir, aside).unwrap();
                    rename(data, &paths.data_dir).unwrap();
                },
                "old",
            ),
            (
                |paths, data, aside| {
                    assert!(exchange(data, &paths.data_dir).unwrap());
                    rename(data, aside).unwrap();
                },
                "old",
            ),
        ];
        for (number, (step, expected)) in steps.into_iter().enumerate() {
            let (_dir, paths, entry) = replaced();
            let (quarantine, data) = (paths.beside(".quarantine"), entry.join("data"));
            let aside = quarantine.join("zzz-restored");
            make_private(&aside).unwrap();
            let (system, inode) = persistent_identity(&data).unwrap();
            let ticket = Ticket {
                moves: vec![plan_move(&paths.data_dir, &aside.join("data")).unwrap()],
                restoration: Some(ReplacementDir {
                    incoming: data.clone(),
                    system,
                    inode,
                    minimum_lsn: None,
                    exchanging: true,
                }),
                ..Ticket::default()
            };
            write_ticket(&aside, &ticket).unwrap();
            step(&paths, &data, &aside.join("data"));
            complete_interrupted(&quarantine, &paths).unwrap();
            assert_eq!(text(&paths.data_dir), expected, "step {number}");
            let kept = if expected == "new" { (&entry, "old") } else { (&aside, "new") };
            assert_eq!(text(&kept.0.join("data")), kept.1, "step {number}");
            let found = list::list(&quarantine).unwrap();
            assert_eq!(
                found.iter().map(|found| found.kind).collect::<Vec<_>>(),
                ["retired"],
                "step {number}"
            );
        }
    }
}

#[cfg(test)]
mod restore_parts_tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use matriarch_postgres::unfinished::UnfinishedWork;

    use super::*;
    use crate::quarantine::{make_private, plan_moves_to_entry};
    use crate::restore::restore;
    use crate::tests::{directory, make, request, stopped};
    use crate::{complete_interrupted, list, removal_permit, retire};

    const PARTS: [(&str, &str); 2] = [("pg_tblspc/16400", "space"), ("pg_wal", "log")];

    /// Creates WAL and a tablespace elsewhere, with this text in each and in the data directory.
    fn create_parts(paths: &Paths, text: &str) {
        fs::write(paths.data_dir.join("postgresql.conf"), text).unwrap();
        for (link, name) in PARTS {
            let target = paths.beside("").with_file_name(name);
            fs::create_dir(&target).unwrap();
            fs::write(target.join("rows"), text).unwrap();
            symlink(&target, paths.data_dir.join(link)).unwrap();
        }
    }

    /// Creates an old directory in the quarantine, and a new one that uses the same paths.
    fn replaced() -> (tempfile::TempDir, Paths, PathBuf) {
        let (dir, paths) = directory();
        create_parts(&paths, "old");
        let entry = retire(removal_permit(&paths, stopped(&paths), request(&paths)).unwrap()).unwrap();
        make(&paths.data_dir);
        create_parts(&paths, "new");
        (dir, paths, entry.entry().to_owned())
    }

    /// Returns the text of the current directory. All parts must have the same text.
    fn current_text(paths: &Paths) -> String {
        let text = fs::read_to_string(paths.data_dir.join("postgresql.conf")).unwrap();
        for (link, _) in PARTS {
            assert_eq!(fs::read_to_string(paths.data_dir.join(link).join("rows")).unwrap(), text, "{link}");
        }
        text
    }

    fn kinds(paths: &Paths) -> Vec<&'static str> {
        list::list(&paths.beside(".quarantine")).unwrap().iter().map(|found| found.kind).collect()
    }

    fn put_back(paths: &Paths, entry: &Path) -> Result<PathBuf, DataDirError> {
        restore(removal_permit(paths, stopped(paths), request(paths)).unwrap(), entry, Lsn(77))
    }

    #[test]
    fn a_restore_brings_back_outside_parts_and_keeps_the_old_ones() {
        let (_dir, paths, entry) = replaced();
        let aside = put_back(&paths, &entry).unwrap();
        assert_eq!((current_text(&paths).as_str(), kinds(&paths)), ("old", vec!["retired"]));
        assert!(!entry.exists());
        let mark = UnfinishedWork::Rewind.read(&paths).unwrap().unwrap();
        assert_eq!((mark.minimum_lsn, mark.done, mark.restored), (Some(77), true, true));
        put_back(&paths, &aside).unwrap();
        assert_eq!((current_text(&paths).as_str(), kinds(&paths)), ("new", vec!["retired"]));
    }

    /// Nothing moves if another directory is at the path of a tablespace, or if the ticket does not
    /// contain a link.
    #[test]
    fn where_a_place_is_taken_nothing_moves() {
        let (dir, paths, entry) = replaced();
        fs::remove_file(paths.data_dir.join("pg_tblspc/16400")).unwrap();
        let error = put_back(&paths, &entry).unwrap_err();
        assert!(error.to_string().contains("whose location is unknown or occupied"), "{error}");
        symlink(dir.path().join("space"), paths.data_dir.join("pg_tblspc/16400")).unwrap();
        symlink(dir.path().join("theirs"), entry.join("data/pg_tblspc/16401")).unwrap();
        put_back(&paths, &entry).unwrap_err();
        assert_eq!((current_text(&paths).as_str(), kinds(&paths)), ("new", vec!["retired"]));
    }

    /// Tests a crash after each number of moves, before and after the ticket says that the path is
    /// empty.
    #[test]
    fn a_crash_during_a_restore_does_not_mix_the_parts() {
        for done in 0..=6 {
            let (_dir, paths, entry) = replaced();
            let quarantine = paths.beside(".quarantine");
            let aside = quarantine.join("zzz-restored");
            let ticket = purge::read(&entry).unwrap();
            let steps = plan(&paths, &entry, &ticket).unwrap().unwrap();
            let mut ticket = Ticket {
                moves: plan_moves_to_entry(&paths.data_dir, &aside).unwrap(),
                put_back: Some(PutBack::new(&entry, steps.clone(), Lsn(77))),
                ..Ticket::default()
            };
            make_private(&aside).unwrap();
            write_ticket(&aside, &ticket).unwrap();
            let (first, then) = (ticket.moves.clone(), steps);
            do_pending_moves(&first[..done.min(3)], &quarantine).unwrap();
            if done > 3 {
                ticket.put_back.as_mut().unwrap().emptied = true;
                write_ticket(&aside, &ticket).unwrap();
                do_pending_moves(&then[..done - 3], &quarantine).unwrap();
            }
            complete_interrupted(&quarantine, &paths).unwrap();
            let whole = if done == 0 { "new" } else { "old" };
            assert_eq!(
                (current_text(&paths).as_str(), kinds(&paths)),
                (whole, vec!["retired"]),
                "after {done} moves"
            );
            assert_eq!(aside.exists(), done > 0);
            assert!(complete_interrupted(&quarantine, &paths).unwrap().is_empty());
        }
    }
}
