//! The Raft log of this member on disk: its ID, vote, entries and one snapshot, in one file. After
//! a crash, all confirmed data is there. Otherwise the member refuses to start; damaged data is
//! never repaired or skipped.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};

use prost::Message as _;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, StorageError as Missing};
use redb::{Database, WriteTransaction};
use serde::{Deserialize, Serialize};

use crate::store::raft::checksum;
use crate::store::raft::log_file::{
    COUNT, FILE, LOG, UNUSABLE, builder, commit, create, open_count, owner_only, place, private, put,
    read_commit_count,
};
use crate::store::raft::read_log::StoredLog;

/// Why the log cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogError {
    #[error("the embedded store's directory {} cannot be used: {error}", .dir.display())]
    Directory { dir: PathBuf, error: io::Error },
    #[error(
        "{} is in use by another process: stop it first, or give this member a data_dir of its own", .0.display()
    )]
    Busy(PathBuf),
    #[error(
        "the log of this member in {} is damaged ({why}). It is not used, because it may have lost what the member \
         promised to the others. With two others in raft.partner_addrs, its next start replaces it. Otherwise move \
         the directory away: the member then gets a new identity, and copies everything from those that run", .dir.display()
    )]
    Damaged { dir: PathBuf, why: String },
    #[error("the log of this member in {} cannot be written: {why}; check the disk, then start it again", .dir.display())]
    Write { dir: PathBuf, why: String },
}

/// The identity of this member. It is kept as long as its directory exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberIdentity {
    pub member: u64,
    /// ID of the store; 0 if there is none yet.
    pub cluster: u64,
    /// The members that created the store, with their addresses.
    pub founders: BTreeMap<u64, String>,
}

/// The Raft log of one member, on disk and in memory.
pub(crate) struct RaftLog {
    dir: PathBuf,
    db: Database,
    pub identity: MemberIdentity,
    hard: HardState,
    /// The part of `hard` that is certainly on disk.
    saved: HardState,
    snapshot: Snapshot,
    /// All entries after the snapshot, without gaps.
    entries: VecDeque<Entry>,
    /// Total size of the entries in bytes.
    size: usize,
    commits: u64,
    count: File,
    _lock: LogDirLock,
}

/// The lock on the directory, held while the log is open.
struct LogDirLock(File);

impl Drop for LogDirLock {
    fn drop(&mut self) {
        // Unlock explicitly: a child process may still have the file open, and then closing it here
        // is not enough.
        let _ = rustix::fs::flock(&self.0, rustix::fs::FlockOperation::Unlock);
    }
}

impl RaftLog {
    /// Opens the log in a directory. If the directory is empty, creates a new log with the ID
    /// `new_id`.
    pub fn open(dir: &Path, new_id: u64) -> Result<Self, LogError> {
        let directory = |error| LogError::Directory { dir: dir.to_owned(), error };
        private(dir).map_err(directory)?;
        let lock = File::open(dir).map_err(directory)?;
        rustix::fs::flock(&lock, rustix::fs::FlockOperation::NonBlockingLockExclusive)
            .map_err(|_| LogError::Busy(dir.to_owned()))?;
        let file = dir.join(FILE);
        if !file.try_exists().map_err(directory)? {
            create(dir, new_id)?;
        }
        for name in [FILE, COUNT] {
            match owner_only(&dir.join(name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(directory(error)),
                _ => {}
            }
        }
        // The redb library panics on some damage that its checksums do not detect.
        let reading = std::panic::catch_unwind(AssertUnwindSafe(|| Self::read(dir, &file, LogDirLock(lock))));
        let why = "its pages are inconsistent".to_owned();
        reading.unwrap_or_else(|_| Err(LogError::Damaged { dir: dir.to_owned(), why }))
    }

    /// Like [`Self::open`], for a member whose partners are a majority without it. A damaged log is moved into the
    /// folder `damaged`, and the member joins them under the new identity.
    pub fn open_or_replace(dir: &Path, new_id: u64) -> Result<Self, LogError> {
        let why = match Self::open(dir, new_id) {
            Err(LogError::Damaged { why, .. }) => why,
            opened => return opened,
        };
        let aside = dir.join("damaged");
        #[allow(clippy::disallowed_methods, reason = "two files, which this module owns")]
        let moved = private(&aside).and_then(|()| {
            [FILE, COUNT].iter().try_for_each(|name| {
                match std::fs::rename(dir.join(name), aside.join(name)) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                    renamed => renamed,
                }
            })
        });
        moved.map_err(|error| LogError::Directory { dir: dir.to_owned(), error })?;
        tracing::error!(
            "the log of this member of the embedded store is damaged ({why}): it is kept in {}, and the member copies \
             everything from the others; check this disk",
            aside.display()
        );
        Self::open(dir, new_id)
    }

    fn read(dir: &Path, file: &Path, lock: LogDirLock) -> Result<Self, LogError> {
        let damaged = |why: String| LogError::Damaged { dir: dir.to_owned(), why };
        // Opening and checking also write to the file. An error of a full disk is no damage, and the
        // log must not be moved away.
        let unusable = |error: redb::DatabaseError| match &error {
            redb::DatabaseError::DatabaseAlreadyOpen => LogError::Busy(dir.to_owned()),
            redb::DatabaseError::Storage(redb::StorageError::Io(cause))
                if matches!(cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) =>
            {
                LogError::Write { dir: dir.to_owned(), why: cause.to_string() }
            }
            redb::DatabaseError::Storage(redb::StorageError::Io(cause))
                if cause.raw_os_error().is_some_and(|code| code != rustix::io::Errno::IO.raw_os_error()) =>
            {
                LogError::Directory { dir: dir.to_owned(), error: io::Error::other(cause.to_string()) }
            }
            _ => damaged(error.to_string()),
        };
        let mut db = builder().open(file).map_err(unusable)?;
        // Check explicitly, because redb does not check a file that was closed normally.
        match db.check_integrity() {
            Ok(true) => {}
            Ok(false) => return Err(damaged("its pages do not match their checksums".to_owned())),
            Err(error) => return Err(unusable(error)),
        }
        let count = open_count(dir);
        let count = count.map_err(|error| LogError::Directory { dir: dir.to_owned(), error })?;
        let found = StoredLog::read(&db).map_err(&damaged)?;
        let identity = found.identity.ok_or_else(|| damaged("it has no identity".to_owned()))?;
        if let Some(confirmed) = read_commit_count(&count).filter(|confirmed| *confirmed > found.commits) {
            let lost = confirmed - found.commits;
            return Err(damaged(format!("the last {lost} of {confirmed} commits are missing")));
        }
        let hard = found.hard.unwrap_or_default();
        let mut log = Self {
            dir: dir.to_owned(),
            db,
            identity,
            saved: hard,
            hard,
            snapshot: found.snapshot.unwrap_or_default(),
            entries: VecDeque::new(),
            size: 0,
            commits: found.commits,
            count,
            _lock: lock,
        };
        let (after, mut last) = (log.snapshot.get_metadata().index, log.snapshot.get_metadata().index);
        for (index, entry) in found.entries {
            if index != entry.index || index != last + 1 {
                return Err(damaged(format!("entry {index} does not follow entry {last}")));
            }
            last = index;
            log.size += entry.data.len();
            log.entries.push_back(entry);
        }
        let commit = log.hard.commit;
        if commit < after || commit > last {
            return Err(damaged(format!(
                "entry {commit} is committed, but the log covers {after} to {last}"
            )));
        }
        if found.hard.is_none() && last > 0 {
            return Err(damaged("it has no vote".to_owned()));
        }
        Ok(log)
    }

    /// Writes the identity of this member.
    pub fn set_identity(&mut self, identity: MemberIdentity) -> Result<(), LogError> {
        let text = serde_json::to_vec(&identity).unwrap_or_default();
        self.write(|transaction| put(transaction, "identity", &text))?;
        self.identity = identity;
        Ok(())
    }

    /// Creates a store: writes identity, first snapshot and vote in one transaction.
    pub fn create_store(&mut self, identity: MemberIdentity, snapshot: Snapshot) -> Result<(), LogError> {
        let text = serde_json::to_vec(&identity).unwrap_or_default();
        let first = snapshot.get_metadata().index;
        let hard = HardState { term: snapshot.get_metadata().term, vote: 0, commit: first };
        self.write(|transaction| {
            put(transaction, "identity", &text)?;
            put(transaction, "hard", &hard.encode_to_vec())?;
            put(transaction, "snapshot", &snapshot.encode_to_vec())
        })?;
        (self.identity, self.snapshot, self.hard, self.saved) = (identity, snapshot, hard, hard);
        Ok(())
    }

    /// Writes what Raft wants to keep in one durable transaction. If only the commit index has
    /// changed, nothing is written, because the other members know it.
    pub fn save(
        &mut self,
        snapshot: Option<&Snapshot>,
        entries: &[Entry],
        hard: Option<&HardState>,
    ) -> Result<(), LogError> {
        if let Some(hard) = hard {
            self.hard = *hard;
        }
        if snapshot.is_none() && entries.is_empty() && !self.needs_vote(self.hard.term, self.hard.vote) {
            return Ok(());
        }
        let after = snapshot.map_or(self.snapshot.get_metadata().index, |new| new.get_metadata().index);
        let gap = entries.first().is_some_and(|first| {
            let last = if snapshot.is_some() { after } else { self.last() };
            first.index <= after || first.index > last + 1
        });
        if gap {
            let why = format!("raft gave entries that do not follow {}", self.last());
            return Err(LogError::Write { dir: self.dir.clone(), why });
        }
        let mut hard = self.hard;
        hard.commit = hard.commit.max(after);
        self.write(|transaction| {
            put(transaction, "hard", &hard.encode_to_vec())?;
            let mut log = transaction.open_table(LOG)?;
            if let Some(snapshot) = snapshot {
                put(transaction, "snapshot", &snapshot.encode_to_vec())?;
                log.retain(|_, _| false)?;
            } else if let Some(first) = entries.first() {
                log.retain_in(first.index.., |_, _| false)?;
            }
            for entry in entries {
                log.insert(
                    entry.index,
                    checksum::seal(&place(entry.index), &entry.encode_to_vec()).as_slice(),
                )?;
            }
            Ok(())
        })?;
        (self.saved, self.hard) = (hard, hard);
        if let Some(snapshot) = snapshot {
            self.snapshot = snapshot.clone();
            self.entries.clear();
            self.size = 0;
        }
        if let Some(first) = entries.first() {
            while self.entries.back().is_some_and(|last| last.index >= first.index) {
                self.size -= self.entries.pop_back().map_or(0, |gone| gone.data.len());
            }
        }
        for entry in entries {
            self.size += entry.data.len();
            self.entries.push_back(entry.clone());
        }
        Ok(())
    }

    /// True if this vote is not on disk yet.
    pub fn needs_vote(&self, term: u64, vote: u64) -> bool {
        (term, vote) != (self.saved.term, self.saved.vote)
    }

    /// Replaces all entries up to the snapshot. Also writes the commit index, so that on disk it
    /// is never lower than the snapshot.
    pub fn compact(&mut self, snapshot: Snapshot) -> Result<(), LogError> {
        let index = snapshot.get_metadata().index;
        let mut hard = self.hard;
        hard.commit = hard.commit.max(index);
        self.write(|transaction| {
            put(transaction, "hard", &hard.encode_to_vec())?;
            put(transaction, "snapshot", &snapshot.encode_to_vec())?;
            transaction.open_table(LOG)?.retain_in(..=index, |_, _| false)?;
            Ok(())
        })?;
        (self.saved, self.hard, self.snapshot) = (hard, hard, snapshot);
        while self.entries.front().is_some_and(|first| first.index <= index) {
            self.size -= self.entries.pop_front().map_or(0, |gone| gone.data.len());
        }
        Ok(())
    }

    /// Records that this log must not be used any more, and returns the error with the reason. From now
    /// on [`RaftLog::open`] returns it too.
    pub fn mark_unusable(&mut self, why: String) -> LogError {
        match self.write(|transaction| put(transaction, UNUSABLE, why.as_bytes())) {
            Ok(()) => LogError::Damaged { dir: self.dir.clone(), why },
            Err(error) => error,
        }
    }

    /// Sets the commit index in memory only.
    pub fn set_commit(&mut self, commit: u64) {
        self.hard.commit = commit;
    }

    pub fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Number of entries since the snapshot, and their size in bytes.
    pub fn length(&self) -> (usize, usize) {
        (self.entries.len(), self.size)
    }

    fn last(&self) -> u64 {
        self.entries.back().map_or(self.snapshot.get_metadata().index, |entry| entry.index)
    }

    fn write(
        &mut self,
        change: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>,
    ) -> Result<(), LogError> {
        let commits = self.commits + 1;
        commit(&self.dir, &self.db, |transaction| {
            put(transaction, "commits", &commits.to_be_bytes())?;
            change(transaction)
        })?;
        self.commits = commits;
        let sealed = checksum::seal(COUNT, &commits.to_be_bytes());
        // Errors are ignored: the counter only helps to detect lost commits.
        let _ = self.count.write_all_at(&sealed, 0);
        Ok(())
    }
}

impl raft::Storage for RaftLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let conf: ConfState = self.snapshot.get_metadata().get_conf_state().clone();
        Ok(RaftState::new(self.hard, conf))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let first = self.first_index()?;
        if low < first {
            return Err(Missing::Compacted.into());
        }
        if high > self.last() + 1 {
            return Err(Missing::Unavailable.into());
        }
        let skip = usize::try_from(low - first).unwrap_or(usize::MAX);
        let count = usize::try_from(high.saturating_sub(low)).unwrap_or(0);
        let mut entries: Vec<Entry> = self.entries.iter().skip(skip).take(count).cloned().collect();
        raft::util::limit_size(&mut entries, max_size.into());
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let meta = self.snapshot.get_metadata();
        if index == meta.index {
            return Ok(meta.term);
        }
        let at = index.checked_sub(meta.index + 1).ok_or(Missing::Compacted)?;
        let entry = usize::try_from(at).ok().and_then(|at| self.entries.get(at));
        entry.map(|entry| entry.term).ok_or_else(|| Missing::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.snapshot.get_metadata().index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request: u64, _: u64) -> raft::Result<Snapshot> {
        let index = self.snapshot.get_metadata().index;
        if index == 0 || index < request {
            return Err(Missing::SnapshotTemporarilyUnavailable.into());
        }
        Ok(self.snapshot.clone())
    }
}
