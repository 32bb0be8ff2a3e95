//! Moves data directories into the quarantine, and creates entries from a directory in use.
//! Each entry has a ticket that lists all moves. The ticket is synced to disk before the first
//! move, so that after a crash the moves can be completed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use matriarch_core::data_dir::PurgeObstacle;
use matriarch_postgres::files::{remove, sync_file_systems, sync_parent, write};
use matriarch_postgres::{Paths, controldata};
use serde::{Deserialize, Serialize};

use crate::exchange::ReplacementDir;
use crate::outside_parts::movable_places;
use crate::permit::{DirectoryLock, RemovalPermit, lock};
use crate::purge::ToDelete;
use crate::rename::{is_file_system_root, is_mount_point, persistent_identity, rename, rename_contents};
use crate::restore::PutBack;
use crate::snapshot::DataDirSnapshot;
use crate::{DataDirError, exchange, files, rename, restore, snapshot, test_hooks, wal_backup};

/// Proof that the path of the data directory is free, because the old one is in the quarantine.
#[derive(Debug)]
pub struct PlaceIsFree {
    entry: PathBuf,
}

impl PlaceIsFree {
    /// The folder of the entry. It contains `data/` and `ticket.json`.
    pub fn entry(&self) -> &Path {
        &self.entry
    }
}

/// The ticket: the record of one move into the quarantine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// ID of the quarantine's file system when the ticket was written.
    #[serde(default)]
    pub(super) home: u64,
    /// Time in UTC.
    pub(super) at: String,
    /// Who asked for it and why.
    pub(super) why: String,
    /// The evidence, as text for the operator.
    pub(super) evidence: String,
    /// System identifier of the cluster.
    pub(super) system_id: Option<String>,
    /// The moves, in this order.
    pub(super) moves: Vec<PlannedMove>,
    /// The new copy that replaces the data directory, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) new_copy: Option<ReplacementDir>,
    /// The quarantine entry that replaces the data directory, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) restoration: Option<ReplacementDir>,
    /// The same, if it needs more than one step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) put_back: Option<PutBack>,
    /// The snapshot that belongs to this entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) snapshot: Option<DataDirSnapshot>,
    /// The directories that are being deleted. If this is not empty, the entry can no longer be
    /// restored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) to_delete: Vec<ToDelete>,
    /// True if all moves are done.
    pub(super) done: bool,
}

impl Ticket {
    /// Parses the ticket. If the ID of a file system has changed since, for example after a
    /// reboot, updates it in the ticket.
    pub(super) fn of(entry: &Path, text: &[u8]) -> serde_json::Result<Self> {
        let mut ticket: Self = matriarch_postgres::migration::from_json(text)?;
        let outside = ticket.moves.iter().filter(|step| !step.to.starts_with(entry));
        let mut new_ids: BTreeMap<u64, u64> =
            outside.filter_map(|step| Some((step.system, step.file_system_after_move()?))).collect();
        new_ids.extend(persistent_identity(entry).map(|(system, _)| (ticket.home, system)));
        let back = ticket.put_back.iter_mut().flat_map(|back| &mut back.moves);
        let moves = ticket.moves.iter_mut().chain(back).map(|step| &mut step.system);
        let new_dirs = ticket.new_copy.iter_mut().chain(&mut ticket.restoration).map(|new| &mut new.system);
        let to_delete = ticket.to_delete.iter_mut().map(|place| &mut place.system);
        for system in moves.chain(new_dirs).chain(to_delete) {
            *system = new_ids.get(system).copied().unwrap_or(*system);
        }
        Ok(ticket)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PlannedMove {
    pub(super) from: PathBuf,
    pub(super) to: PathBuf,
    /// File system and inode of `from`. After a crash they show whether it was moved.
    pub(super) system: u64,
    pub(super) inode: u64,
    /// True for a mount point: only its content is moved.
    pub(super) contents: bool,
}

impl PlannedMove {
    /// Returns the present ID of the file system, if the moved directory is at its new path. That path has the name of
    /// the entry in it, so no other volume has it.
    fn file_system_after_move(&self) -> Option<u64> {
        let (system, inode) = persistent_identity(&self.to).ok()?;
        (inode == self.inode && !is_file_system_root(&self.to)).then_some(system)
    }
}

/// Moves the data directory into the quarantine. The ticket contains the old paths, so it can be
/// restored.
#[allow(clippy::needless_pass_by_value, reason = "a permit can be used only once")]
pub fn retire(removal_permit: RemovalPermit) -> Result<PlaceIsFree, DataDirError> {
    removal_permit.check_again()?;
    let data_dir = &removal_permit.paths.data_dir;
    let quarantine = &removal_permit.request.quarantine;
    let now = jiff::Timestamp::now();
    let label = format!(
        "{}-{:?}",
        now.strftime("%Y%m%dT%H%M%S%.3fZ"),
        removal_permit.request.permission.removal_reason
    );
    let label = label.to_lowercase();
    let entry = quarantine.join(&label);
    let moves = plan_moves_to_entry(data_dir, &entry)?;
    make_private(quarantine)?;
    make_private(&entry)?;
    let mut ticket = Ticket {
        at: now.to_string(),
        why: removal_permit.request.why.clone(),
        evidence: format!("{:?}", removal_permit.evidence),
        system_id: removal_permit.evidence.directory.system_id.map(|id| id.to_string()),
        moves,
        ..Ticket::default()
    };
    write_ticket(&entry, &ticket)?;
    perform(&entry, &mut ticket, quarantine)?;
    test_hooks::forget(&entry)?;
    Ok(PlaceIsFree { entry })
}

/// Completes moves that a crash interrupted. Returns the completed entries.
pub fn complete_interrupted(quarantine: &Path, paths: &Paths) -> Result<Vec<PathBuf>, DataDirError> {
    let mut completed = Vec::new();
    let Ok(entries) = fs::read_dir(quarantine) else { return Ok(completed) };
    for entry in entries.flatten() {
        let path = entry.path().join("ticket.json");
        let Ok(bytes) = fs::read(&path) else { continue };
        let mut ticket = match Ticket::of(&entry.path(), &bytes) {
            Ok(ticket) => ticket,
            Err(error) => {
                tracing::warn!("{} cannot be read and is left alone: {error}", path.display());
                continue;
            }
        };
        let begun = ticket.moves.first().is_some_and(has_begun);
        let ours = ticket.moves.first().is_some_and(|first| first.from == paths.data_dir);
        // If the first move did not happen, do not start it, because its evidence is outdated.
        if ticket.new_copy.is_some() || ticket.restoration.is_some() {
            if ours && !ticket.done && exchange::resume(&entry.path(), &mut ticket, paths)? {
                completed.push(entry.path());
            }
            continue;
        }
        if ticket.put_back.is_some() {
            if ours && !ticket.done && restore::resume(&entry.path(), &mut ticket, paths, quarantine)? {
                completed.push(entry.path());
            }
            continue;
        }
        if ticket.done || !ours {
            continue;
        }
        if begun {
            perform(&entry.path(), &mut ticket, quarantine)?;
            completed.push(entry.path());
        } else {
            // With another data directory there, the move would seem to have begun, and the WAL and
            // tablespaces of the new one would be moved away.
            restore::remove_entry(&entry.path())?;
        }
    }
    Ok(completed)
}

fn perform(entry: &Path, ticket: &mut Ticket, quarantine: &Path) -> Result<(), DataDirError> {
    do_pending_moves(&ticket.moves, quarantine)?;
    ticket.done = true;
    write_ticket(entry, ticket)
}

/// Does the moves that are not done yet.
pub(super) fn do_pending_moves(moves: &[PlannedMove], quarantine: &Path) -> Result<(), DataDirError> {
    for step in moves.iter().filter(|step| is_pending(step)) {
        if step.contents {
            make_private(&step.to)?;
            // The quarantine may be in this directory. It stays.
            let within =
                quarantine.strip_prefix(&step.from).ok().and_then(|path| path.iter().next()?.to_str());
            rename_contents(&step.from, &step.to, &[within.unwrap_or_default(), "lost+found"], "PG_VERSION")
                .map_err(files("moving", &step.from))?;
        } else {
            rename(&step.from, &step.to).map_err(files("moving", &step.from))?;
        }
    }
    Ok(())
}

/// Returns true if a move is not done yet. Of the content of a mount point, `PG_VERSION` is moved
/// last. If it was moved, the mount point can have a new data directory, which must stay.
fn is_pending(step: &PlannedMove) -> bool {
    match step.contents {
        true => !step.to.join("PG_VERSION").exists(),
        false => is_in_place(step),
    }
}

pub(super) fn plan_move(from: &Path, to: &Path) -> Result<PlannedMove, DataDirError> {
    let (system, inode) = persistent_identity(from).map_err(files("examining", from))?;
    Ok(PlannedMove {
        from: from.to_owned(),
        to: to.to_owned(),
        system,
        inode,
        contents: is_mount_point(from),
    })
}

/// Plans the moves of a data directory to `<entry>/data`. Parts that lie elsewhere are renamed
/// where they are.
pub(super) fn plan_moves_to_entry(data_dir: &Path, entry: &Path) -> Result<Vec<PlannedMove>, DataDirError> {
    let mut moves = vec![plan_move(data_dir, &entry.join("data"))?];
    for target in movable_places(data_dir)? {
        moves.push(plan_move(&target, &retired_path(&target, entry))?);
    }
    Ok(moves)
}

/// Returns where this entry keeps the tablespace or the WAL whose place is `place`.
fn retired_path(place: &Path, entry: &Path) -> PathBuf {
    let mut aside = place.components().as_path().as_os_str().to_owned();
    aside.push(".retired-");
    aside.push(entry.file_name().unwrap_or_default());
    aside.into()
}

pub(super) fn is_in_place(step: &PlannedMove) -> bool {
    persistent_identity(&step.from).is_ok_and(|found| found == (step.system, step.inode))
}

/// Returns true if a move has begun. For a mount point, checks whether the target has content.
pub(super) fn has_begun(step: &PlannedMove) -> bool {
    match step.contents {
        true => step.to.read_dir().is_ok_and(|mut moved| moved.next().is_some()),
        false => !is_in_place(step),
    }
}

pub(super) fn write_ticket(entry: &Path, ticket: &Ticket) -> Result<(), DataDirError> {
    let path = entry.join("ticket.json");
    let home = persistent_identity(entry).map_err(files("examining", entry))?.0;
    let text = serde_json::to_vec_pretty(&Ticket { home, ..ticket.clone() })
        .map_err(|error| files("writing", &path)(error.into()))?;
    write(&path, &text, 0o600).map_err(files("writing", &path))
}

/// Removes the ticket and the notes of an entry without data, then its folder if it is empty.
pub(super) fn remove_empty_entry(entry: &Path) -> Result<(), DataDirError> {
    let remove_all = || {
        for name in [wal_backup::SUMMARY, snapshot::RECOVERED, "ticket.json"] {
            remove(&entry.join(name))?;
        }
        rename::remove_empty(entry)
    };
    remove_all().map_err(files("removing the ticket of", entry))
}

pub(super) fn make_private(directory: &Path) -> Result<(), DataDirError> {
    use std::os::unix::fs::DirBuilderExt;
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(directory);
    made.and_then(|()| sync_parent(directory)).map_err(files("making", directory))
}

/// An entry that is not complete yet.
#[derive(Debug)]
pub(super) struct UnfinishedEntry {
    entry: PathBuf,
    path: PathBuf,
    ticket: Ticket,
    /// Its tablespaces and its WAL directory.
    outside: Vec<PlannedMove>,
    /// Keeps other tasks from cleaning up this entry.
    _held: DirectoryLock,
}

impl UnfinishedEntry {
    /// Creates the folder of the entry, with an empty directory `part` in it.
    pub(super) fn new(quarantine: &Path, kind: &str, part: &str, why: &str) -> Result<Self, DataDirError> {
        let now = jiff::Timestamp::now();
        let entry = quarantine.join(format!("{}-{kind}", now.strftime("%Y%m%dT%H%M%S%.3fZ")).to_lowercase());
        make_private(quarantine)?;
        make_private(&entry)?;
        let held = lock(&entry).ok_or(DataDirError::Kept(PurgeObstacle::InUse))?;
        let path = entry.join(part);
        make_private(&path)?;
        let (system, inode) = persistent_identity(&path).map_err(files("examining", &path))?;
        let ticket = Ticket {
            at: now.to_string(),
            why: why.to_owned(),
            to_delete: vec![ToDelete { path: path.clone(), system, inode }],
            ..Ticket::default()
        };
        if let Err(error) = write_ticket(&entry, &ticket) {
            // Without a ticket, these empty folders would stay for ever.
            let _ = rename::remove_empty(&path).and_then(|()| rename::remove_empty(&entry));
            return Err(error);
        }
        Ok(Self { entry, path, ticket, outside: Vec::new(), _held: held })
    }

    /// Creates an empty directory for the tablespace or the WAL whose place is `place`, beside that. Returns it.
    pub(super) fn add_outside(&mut self, place: &Path) -> Result<PathBuf, DataDirError> {
        let path = retired_path(place, &self.entry);
        make_private(&path)?;
        let (system, inode) = persistent_identity(&path).map_err(files("examining", &path))?;
        self.ticket.to_delete.push(ToDelete { path: path.clone(), system, inode });
        self.outside.push(PlannedMove {
            from: place.to_owned(),
            to: path.clone(),
            system,
            inode,
            contents: false,
        });
        write_ticket(&self.entry, &self.ticket).map(|()| path)
    }

    /// The folder of the entry.
    pub(super) fn entry(&self) -> &Path {
        &self.entry
    }

    /// The directory to fill.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Marks the entry as complete after syncing it to disk. Returns the folder of the entry.
    pub(super) fn mark_complete(
        mut self,
        paths: &Paths,
        snapshot: Option<DataDirSnapshot>,
    ) -> Result<PathBuf, DataDirError> {
        let parts: Vec<PathBuf> = self.ticket.to_delete.iter().map(|part| part.path.clone()).collect();
        sync_file_systems(&parts).map_err(files("syncing", &self.path))?;
        let (system, inode) = persistent_identity(&self.path).map_err(files("examining", &self.path))?;
        let (from, to) = (paths.data_dir.clone(), self.path.clone());
        self.ticket.moves = vec![PlannedMove { from, to, system, inode, contents: false }];
        self.ticket.moves.append(&mut self.outside);
        self.ticket.system_id = controldata::head(&self.path).map(|head| head.system_id.to_string());
        self.ticket.snapshot = snapshot;
        self.ticket.to_delete.clear();
        self.ticket.done = true;
        write_ticket(&self.entry, &self.ticket)?;
        Ok(self.entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{directory, make};

    /// The disk was full when the ticket should have said that the move is done.
    #[test]
    fn the_content_of_a_mount_point_is_moved_once() {
        let (_dir, paths) = directory();
        let quarantine = paths.beside(".quarantine");
        let entry = quarantine.join("entry");
        make_private(&entry).unwrap();
        let step = PlannedMove { contents: true, ..plan_move(&paths.data_dir, &entry.join("data")).unwrap() };
        do_pending_moves(std::slice::from_ref(&step), &quarantine).unwrap();
        assert!(!paths.data_dir.join("PG_VERSION").exists());
        write_ticket(&entry, &Ticket { moves: vec![step], ..Ticket::default() }).unwrap();
        make(&paths.data_dir);
        fs::write(paths.standby_signal(), "").unwrap();
        assert_eq!(complete_interrupted(&quarantine, &paths).unwrap(), [entry]);
        assert!(paths.standby_signal().exists() && paths.data_dir.join("PG_VERSION").exists());
    }
}
