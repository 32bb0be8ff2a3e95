//! Deletes an entry of the quarantine. This is the only place where a data directory with user data
//! is deleted. It needs a permit made from fresh evidence. First the ticket marks the entry as
//! incomplete, so that after a crash the deletion goes on.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use matriarch_core::data_dir as checks;
use matriarch_core::data_dir::{
    LeaderEvidence, MemberCopy, PurgeAuthorization, PurgeEntry, PurgeEvidence, PurgeObstacle, WalEvidence,
};
use matriarch_dcs::Moment;
use matriarch_postgres::process::FoundProcesses;
use matriarch_postgres::unfinished::{UnfinishedMark, UnfinishedWork};
use matriarch_postgres::{Paths, controldata, process};
use serde::{Deserialize, Serialize};

use crate::permit::{DirectoryLock, lock};
use crate::quarantine::{Ticket, remove_empty_entry, write_ticket};
use crate::rename::{identity, persistent_identity, rename};
use crate::test_hooks::reached;
use crate::{DataDirError, LockAttempt, files, list, permit, rename, wal_backup};

/// The budget of the quarantine is this part of the space that the database does not use.
const BUDGET_SHARE: u64 = 4;

/// Time after which a permit expires.
const LIFETIME: Duration = Duration::from_secs(30);

/// A request for a permit, with the evidence that only the caller has.
#[derive(Debug, Clone)]
pub struct PurgeRequest {
    /// The folder of the entry.
    pub entry: PathBuf,
    /// Device and inode of its data at the time of the decision.
    pub identity_when_decided: Option<(u64, u64)>,
    /// The leader: two linearizable reads of the leader key, and one answer of the leader between
    /// them.
    pub leadership: Option<LeaderEvidence>,
    /// What the entry contains, and the timeline history of the leader.
    pub content: Option<WalEvidence>,
    /// Running members that answered directly.
    pub members: Vec<MemberCopy>,
    /// The setting `matriarch.min_copies`.
    pub min_copies: u32,
    /// The setting `matriarch.max_backup_age`.
    pub max_backup_age: Duration,
    /// The cluster-wide lock: one member at a time moves or deletes a data directory.
    pub cluster_lock: Option<LockAttempt>,
    /// True if deletion protection is on.
    pub protected: bool,
    /// True if the cluster is paused.
    pub paused: bool,
    /// The person or the rule that allows the deletion.
    pub authorization: PurgeAuthorization,
}

/// A directory that is being deleted, with its file system and inode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ToDelete {
    pub(super) path: PathBuf,
    pub(super) system: u64,
    pub(super) inode: u64,
}

/// Proof that one entry may be deleted now. Only `removal_permit` creates it, `delete` consumes it, and it
/// expires after 30 seconds.
#[derive(Debug)]
pub struct PurgePermit {
    paths: Paths,
    request: PurgeRequest,
    ticket: Ticket,
    until: Moment,
    /// Lock on the entry, held until it is deleted.
    _lock: DirectoryLock,
}

/// Returns the data directory of an entry.
pub fn data_directory(entry: &Path) -> PathBuf {
    entry.join("data")
}

/// Returns the content of an entry: a data directory, saved WAL or single pages.
pub fn content(entry: &Path) -> PathBuf {
    let mut parts = [wal_backup::PART, super::kept_pages::PART].into_iter().map(|part| entry.join(part));
    parts.find(|part| part.is_dir()).unwrap_or_else(|| data_directory(entry))
}

/// Returns true if an entry is no database, and has no WAL of its own: single pages, or an unfinished catch-up.
pub fn has_no_commits(entry: &Path) -> bool {
    super::kept_pages::may_expire(entry) || super::catch_up::is_half_done(&data_directory(entry))
}

/// Returns the WAL directory of an entry. If `pg_wal` is a link, the ticket has its new path.
/// `None` if the ticket does not contain it.
pub fn wal_directory(entry: &Path) -> Option<PathBuf> {
    let wal = content(entry).join("pg_wal");
    let Ok(place) = fs::read_link(&wal) else { return Some(wal) };
    outside_part(entry, &place)
}

/// Returns where an entry keeps the tablespace or the WAL that was at `place`.
pub fn outside_part(entry: &Path, place: &Path) -> Option<PathBuf> {
    read(entry)?.moves.into_iter().find(|step| step.from == place).map(|step| step.to)
}

/// Name of the data directory while it is deleted. It shows that the data is incomplete.
fn deleting_name(entry: &Path) -> PathBuf {
    entry.join("half-freed")
}

/// Returns the complete entries that are at least this old, oldest first.
pub fn older_than(quarantine: &Path, retention: Duration) -> Result<Vec<String>, DataDirError> {
    let kinds = ["retired", "snapshot", "fork", "pages"];
    let found = list::list(quarantine)?.into_iter().filter(|found| kinds.contains(&found.kind));
    let is_old = |name: &String| {
        let age = read(&quarantine.join(name)).and_then(|ticket| age(&ticket));
        age.is_some_and(|age| age >= retention)
    };
    Ok(found.map(|found| found.name).filter(is_old).collect())
}

/// Returns the entries that may go before their time, oldest first: data directories that a newer one has replaced, and
/// the oldest entries while the quarantine is over its budget. The newest entry stays. `sizes` is in bytes.
pub fn surplus(quarantine: &Path, sizes: &BTreeMap<String, u64>) -> Result<Vec<String>, DataDirError> {
    let found = list::list(quarantine)?.into_iter().filter(|found| found.kind == "retired");
    let mut names: Vec<String> = found.map(|found| found.name).collect();
    names.pop();
    let mut used: u64 = sizes.values().sum();
    let free = rename::free_space(quarantine).map_err(files("examining", quarantine))?;
    let budget = (used + free) / BUDGET_SHARE;
    let mut older = older_than(quarantine, Duration::ZERO)?;
    older.pop();
    for name in older {
        if used > budget {
            used -= sizes.get(&name).copied().unwrap_or_default();
            names.push(name);
        }
    }
    names.sort();
    names.dedup();
    Ok(names)
}

/// Collects fresh evidence and creates a permit if the entry may be deleted.
pub fn removal_permit(paths: &Paths, request: PurgeRequest) -> Result<PurgePermit, DataDirError> {
    let held = lock(&request.entry).ok_or(DataDirError::Kept(PurgeObstacle::InUse))?;
    let evidence = collect_evidence(paths, &request);
    checks::check_purge(&evidence).map_err(DataDirError::Kept)?;
    let ticket = read(&request.entry).ok_or(DataDirError::Kept(PurgeObstacle::NotWhole))?;
    Ok(PurgePermit { paths: paths.clone(), until: evidence.now + LIFETIME, request, ticket, _lock: held })
}

/// Returns which approval the deletion needs.
pub fn required_approval(
    paths: &Paths,
    request: &PurgeRequest,
) -> Result<checks::approval::ApprovalLevel, DataDirError> {
    let _held = lock(&request.entry).ok_or(DataDirError::Kept(PurgeObstacle::InUse))?;
    checks::required_approval(&collect_evidence(paths, request)).map_err(DataDirError::Kept)
}

/// Deletes the entry. This cannot be undone. Returns the freed bytes.
pub fn delete(removal_permit: PurgePermit) -> Result<u64, DataDirError> {
    let PurgePermit { paths, request, mut ticket, until, _lock } = removal_permit;
    if Moment::now() > until {
        return Err(DataDirError::Expired { path: request.entry });
    }
    // Check the local evidence again, immediately before the deletion.
    checks::check_purge(&collect_evidence(&paths, &request)).map_err(DataDirError::Kept)?;
    reached("purge-permit");
    ticket.to_delete = directories(&request.entry, &ticket).map_err(files("examining", &request.entry))?;
    write_ticket(&request.entry, &ticket)?;
    reached("purge-journal");
    finish(&request.entry, &ticket)
}

/// Continues deletions that a crash or an error interrupted. Returns the deleted entries and the
/// errors.
pub fn resume(quarantine: &Path) -> (Vec<PathBuf>, Vec<DataDirError>) {
    let (mut gone, mut failed) = (Vec::new(), Vec::new());
    let Ok(entries) = fs::read_dir(quarantine) else { return (gone, failed) };
    for entry in entries.flatten().map(|entry| entry.path()) {
        match resume_entry(&entry) {
            Ok(true) => gone.push(entry),
            Ok(false) => {}
            Err(error) => failed.push(error),
        }
    }
    (gone, failed)
}

/// Deletes an entry whose ticket marks it as incomplete. Returns false if it stays.
pub(super) fn resume_entry(entry: &Path) -> Result<bool, DataDirError> {
    let incomplete = || read(entry).filter(|ticket| !ticket.to_delete.is_empty());
    // A task that fills or deletes this entry holds the lock.
    let Some(_held) = incomplete().and_then(|_| lock(entry)) else { return Ok(false) };
    // Read the ticket again, because that task may have completed the entry just before it ended.
    let Some(ticket) = incomplete() else { return Ok(false) };
    finish(entry, &state_on_disk(entry, ticket)?).map(|_| true)
}

/// If the entry was not complete, reads the inodes again: a snapshot driver may have created
/// another directory there.
fn state_on_disk(entry: &Path, mut ticket: Ticket) -> Result<Ticket, DataDirError> {
    if ticket.moves.is_empty() {
        let before = ticket.to_delete.clone();
        for place in &mut ticket.to_delete {
            (place.system, place.inode) =
                persistent_identity(&place.path).unwrap_or((place.system, place.inode));
        }
        // Write only a change, because an incomplete entry must also be deleted from a full disk.
        if ticket.to_delete != before {
            write_ticket(entry, &ticket)?;
        }
    }
    Ok(ticket)
}

pub(super) fn read(entry: &Path) -> Option<Ticket> {
    Ticket::of(entry, &fs::read(entry.join("ticket.json")).ok()?).ok()
}

/// Returns the state of an entry with this content, and its ticket.
pub(super) fn read_entry(
    paths: &Paths,
    entry: &Path,
    data: &Path,
    identity_when_decided: Option<(u64, u64)>,
) -> (PurgeEntry, Option<Ticket>) {
    let at = Moment::now();
    let entry_paths = Paths { data_dir: data.to_owned(), ..paths.clone() };
    let ticket = read(entry);
    let places = ticket.as_ref().and_then(|ticket| directories(entry, ticket).ok());
    let on_one_device = |place: &ToDelete| matches!(rename::is_on_one_device(&place.path), Ok(true));
    let found = PurgeEntry {
        at,
        is_whole: ticket.as_ref().is_some_and(|ticket| ticket.done && ticket.to_delete.is_empty())
            && places.as_ref().is_some_and(|places| places.first().is_some_and(|first| first.path == data)),
        identity_when_decided,
        identity: identity(data).ok(),
        system_id: controldata::head(data).map(|head| head.system_id),
        is_idle: matches!(process::find(&entry_paths), Ok(FoundProcesses::Nothing(_)))
            && lock(data).is_some()
            && !is_needed_by_rewind(paths, entry),
        is_on_one_device: places.is_some_and(|places| places.iter().all(on_one_device)),
    };
    (found, ticket)
}

/// Returns true if an interrupted rewind still needs the WAL of this entry.
fn is_needed_by_rewind(paths: &Paths, entry: &Path) -> bool {
    let needs_entry = |mark: Option<UnfinishedMark>| {
        mark.is_some_and(|mark| {
            !mark.done && mark.log.is_some_and(|log| log.file_name() == entry.file_name())
        })
    };
    UnfinishedWork::Rewind.read(paths).map_or(true, needs_entry)
}

/// Collects the local evidence and adds the evidence of the request.
fn collect_evidence(paths: &Paths, request: &PurgeRequest) -> PurgeEvidence {
    let (entry, ticket) =
        read_entry(paths, &request.entry, &content(&request.entry), request.identity_when_decided);
    let authorization = match request.authorization {
        PurgeAuthorization::Age { retention, .. } => {
            let kept = ticket.and_then(|ticket| age(&ticket));
            PurgeAuthorization::Age { kept, retention }
        }
        other => other,
    };
    PurgeEvidence {
        now: Moment::now(),
        entry,
        leadership: request.leadership.clone(),
        content: request.content.clone(),
        members: request.members.clone(),
        backup: permit::evidence(paths),
        min_copies: request.min_copies,
        max_backup_age: request.max_backup_age,
        cluster_lock: request.cluster_lock.as_ref().map(LockAttempt::evidence),
        protected: request.protected,
        paused: request.paused,
        authorization,
    }
}

/// Returns the age of the entry, or `None` if its ticket has a time in the future.
fn age(ticket: &Ticket) -> Option<Duration> {
    let made: jiff::Timestamp = ticket.at.parse().ok()?;
    jiff::Timestamp::now().duration_since(made).try_into().ok()
}

/// Returns the directories of the entry: first its data, then tablespaces and WAL outside of its
/// folder.
fn directories(entry: &Path, ticket: &Ticket) -> io::Result<Vec<ToDelete>> {
    let mut places = Vec::new();
    for step in &ticket.moves {
        let (system, inode) = match persistent_identity(&step.to) {
            Ok(found) => found,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        // The inode may differ only for the data of a mount point, whose content was moved to a new
        // directory.
        let ours = (system, inode) == (step.system, step.inode)
            || (step.contents && step.to == data_directory(entry));
        if !ours {
            return Err(io::Error::other(format!("{} is not what was moved there", step.to.display())));
        }
        places.push(ToDelete { path: step.to.clone(), system, inode });
    }
    Ok(places)
}

/// Deletes the directories that still exist, and the ticket last. The inodes show which steps are
/// done.
fn finish(entry: &Path, ticket: &Ticket) -> Result<u64, DataDirError> {
    if let Some(snapshot) = &ticket.snapshot {
        snapshot.release()?;
    }
    let renamed = deleting_name(entry);
    let mut bytes = 0;
    for place in &ticket.to_delete {
        let id = (place.system, place.inode);
        let is_within = place.path.starts_with(entry);
        let path = if is_within { &renamed } else { &place.path };
        if is_within && persistent_identity(&place.path).ok() == Some(id) {
            rename(&place.path, &renamed).map_err(files("setting aside", &place.path))?;
            reached("purge-renamed");
        }
        bytes += rename::remove_tree(path, id).map_err(files("freeing", path))?;
    }
    reached("purge-freed");
    remove_empty_entry(entry)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use matriarch_config::NodeName;
    use matriarch_core::data_dir::RemovalRefusal;
    use matriarch_dcs::{Lsn, SystemId, Timeline};
    use matriarch_postgres::paths::outside_links;

    use super::*;
    use crate::tests::{cluster_lock, directory, request as retirement, stopped};
    use crate::{list, removal_permit as to_retire, retire};

    /// Creates a retired data directory with a tablespace elsewhere.
    fn retired() -> (tempfile::TempDir, Paths, PathBuf) {
        let (dir, paths) = directory();
        let space = dir.path().join("space");
        fs::create_dir(&space).unwrap();
        fs::write(space.join("rows"), vec![7; 50_000]).unwrap();
        std::os::unix::fs::symlink(&space, paths.data_dir.join("pg_tblspc/16400")).unwrap();
        assert_eq!(outside_links(&paths.data_dir).unwrap().len(), 1);
        let entry = retire(to_retire(&paths, stopped(&paths), retirement(&paths)).unwrap()).unwrap();
        // The new server has its tablespace at the old path.
        fs::create_dir(&space).unwrap();
        fs::write(space.join("valuable"), "in use").unwrap();
        (dir, paths, entry.entry().to_owned())
    }

    fn member(name: &str) -> MemberCopy {
        MemberCopy {
            name: NodeName::new(name).unwrap(),
            at: Moment::now(),
            system_id: SystemId(7),
            is_current: true,
            timeline: Timeline(1),
            flushed: Lsn(100),
        }
    }

    fn request(paths: &Paths, entry: &Path) -> PurgeRequest {
        let known = retirement(paths);
        PurgeRequest {
            entry: entry.to_owned(),
            identity_when_decided: identity(&data_directory(entry)).ok(),
            leadership: known.leadership,
            content: known.content,
            members: vec![member("n1"), member("n2")],
            min_copies: 2,
            max_backup_age: Duration::ZERO,
            cluster_lock: Some(cluster_lock(true)),
            protected: false,
            paused: false,
            authorization: PurgeAuthorization::OnePerson,
        }
    }

    fn kind(paths: &Paths) -> Vec<&'static str> {
        list::list(&paths.beside(".quarantine")).unwrap().iter().map(|found| found.kind).collect()
    }

    fn moved_space(dir: &Path) -> usize {
        let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
        names.filter(|name| name.to_string_lossy().starts_with("space.retired-")).count()
    }

    #[test]
    fn a_permitted_purge_deletes_all_parts_of_the_entry() {
        let (dir, paths, entry) = retired();
        assert_eq!((kind(&paths), moved_space(dir.path())), (vec!["retired"], 1));
        let freed = delete(removal_permit(&paths, request(&paths, &entry)).unwrap()).unwrap();
        assert!(freed > 50_000, "{freed}");
        assert!(!entry.exists() && moved_space(dir.path()) == 0 && kind(&paths).is_empty());
        assert_eq!(fs::read(dir.path().join("space/valuable")).unwrap(), b"in use", "links are not followed");
    }

    #[test]
    fn a_refused_purge_deletes_nothing() {
        let (_dir, paths, entry) = retired();
        let refused = |request: PurgeRequest| match removal_permit(&paths, request) {
            Err(DataDirError::Kept(obstacle)) => obstacle,
            other => panic!("{other:?}"),
        };
        let asked = || request(&paths, &entry);
        assert_eq!(
            refused(PurgeRequest { identity_when_decided: Some((1, 1)), ..asked() }),
            PurgeObstacle::Exchanged
        );
        let few = RemovalRefusal::TooFewCopies { left: 1, wanted: 2 }.into();
        assert_eq!(refused(PurgeRequest { members: vec![member("n2")], ..asked() }), few);
        let others = PurgeRequest { cluster_lock: Some(cluster_lock(false)), ..asked() };
        assert_eq!(refused(others), RemovalRefusal::LockOfAnother("n3: rewind".into()).into());
        assert_eq!(refused(PurgeRequest { protected: true, ..asked() }), RemovalRefusal::Protected.into());
        let young = PurgeAuthorization::Age { kept: Some(Duration::MAX), retention: Duration::from_secs(60) };
        assert_eq!(
            refused(PurgeRequest { authorization: young, ..asked() }),
            PurgeObstacle::Young,
            "its ticket says how old it is"
        );
        let ahead = asked().content.map(|content| WalEvidence { end: Some(Lsn(101)), ..content });
        let unique = PurgeObstacle::Unique { fork: Some(Lsn(100)) };
        assert_eq!(refused(PurgeRequest { content: ahead, ..asked() }), unique);
        let quarantine = paths.beside(".quarantine");
        assert!(older_than(&quarantine, Duration::from_secs(60)).unwrap().is_empty());
        assert_eq!(older_than(&quarantine, Duration::ZERO).unwrap().len(), 1);
        // Another task reads or changes the entry.
        let held = lock(&data_directory(&entry));
        assert_eq!(refused(asked()), PurgeObstacle::InUse);
        drop(held.unwrap());
        let awaited = UnfinishedMark { log: Some(entry.clone()), ..UnfinishedMark::default() };
        UnfinishedWork::Rewind.mark(&paths, &awaited).unwrap();
        assert_eq!(refused(asked()), PurgeObstacle::InUse, "an interrupted rewind reads it again");
        assert!(UnfinishedWork::Rewind.clear(&paths).unwrap());
        // The renamed tablespace was replaced by another directory.
        let ticket = read(&entry).unwrap();
        let space = &ticket.moves.last().unwrap().to;
        rename(space, &space.with_extension("mine")).unwrap();
        fs::create_dir(space).unwrap();
        assert_eq!(refused(asked()), PurgeObstacle::NotWhole);
        assert!(data_directory(&entry).join("PG_VERSION").exists() && kind(&paths) == ["retired"]);
    }

    /// Tests each state in which a crash can leave the disk after the ticket marks the entry for
    /// deletion.
    #[test]
    fn an_interrupted_purge_is_completed() {
        type Step = fn(&Path, &[ToDelete]);
        let steps: [Step; 4] = [
            |_, _| {},
            |entry, _| rename(&data_directory(entry), &deleting_name(entry)).unwrap(),
            |entry, _| {
                rename(&data_directory(entry), &deleting_name(entry)).unwrap();
                fs::remove_file(deleting_name(entry).join("PG_VERSION")).unwrap();
            },
            |entry, to_delete| {
                rename(&data_directory(entry), &deleting_name(entry)).unwrap();
                rename::remove_tree(&deleting_name(entry), (to_delete[0].system, to_delete[0].inode))
                    .unwrap();
            },
        ];
        for (number, step) in steps.into_iter().enumerate() {
            let (dir, paths, entry) = retired();
            let quarantine = paths.beside(".quarantine");
            assert!(resume(&quarantine).0.is_empty() && data_directory(&entry).exists(), "nothing was begun");
            let mut ticket = read(&entry).unwrap();
            ticket.to_delete = directories(&entry, &ticket).unwrap();
            write_ticket(&entry, &ticket).unwrap();
            step(&entry, &ticket.to_delete);
            assert_eq!(kind(&paths), ["purging"], "step {number}");
            let again = removal_permit(&paths, request(&paths, &entry)).unwrap_err();
            assert!(matches!(again, DataDirError::Kept(PurgeObstacle::NotWhole)), "{again}");
            let busy = lock(&entry);
            assert!(resume(&quarantine).0.is_empty(), "another task holds the lock");
            drop(busy.unwrap());
            assert_eq!(resume(&quarantine).0, std::slice::from_ref(&entry), "step {number}");
            assert!(!entry.exists() && moved_space(dir.path()) == 0, "step {number}");
            assert!(dir.path().join("space/valuable").exists());
        }
    }

    /// After a reboot, the same file system can have another device number. On btrfs, each mount
    /// changes it.
    #[test]
    fn another_number_of_the_file_system_makes_no_other_directory() {
        let (dir, paths, entry) = retired();
        let ticket = entry.join("ticket.json");
        let (system, _) = persistent_identity(&entry).unwrap();
        let text = fs::read_to_string(&ticket).unwrap();
        assert!(text.matches(&system.to_string()).count() >= 3, "{text}");
        fs::write(&ticket, text.replace(&system.to_string(), "7777777")).unwrap();
        delete(removal_permit(&paths, request(&paths, &entry)).unwrap()).unwrap();
        assert!(!entry.exists() && moved_space(dir.path()) == 0);
    }

    /// The ID of an XFS file system is its device number. A tablespace may be on another one than the quarantine.
    #[test]
    fn another_number_of_a_second_file_system_makes_no_other_directory() {
        let (dir, paths, entry) = retired();
        let mut ticket = read(&entry).unwrap();
        ticket.moves.last_mut().unwrap().system = 7_777_777;
        write_ticket(&entry, &ticket).unwrap();
        delete(removal_permit(&paths, request(&paths, &entry)).unwrap()).unwrap();
        assert!(!entry.exists() && moved_space(dir.path()) == 0);
    }
}
