//! Creates, opens and writes the files in a member's directory. `log` defines their content.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use matriarch_config::Secret;
use redb::{Database, TableDefinition, WriteTransaction};
use ring::rand::{SecureRandom, SystemRandom};
use rustix::fs::{FallocateFlags, fallocate};

use crate::store::raft::checksum;
use crate::store::raft::log::{LogError, MemberIdentity};

pub(crate) const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
pub(crate) const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
/// Record with the reason why the log must not be used any more.
pub(crate) const UNUSABLE: &str = "condemned";
pub(crate) const FILE: &str = "store.redb";
/// Name of the file while it is being created.
pub(crate) const NEW: &str = "store.new";
/// File with the number of confirmed commits. It is written after each commit, without waiting for
/// the disk. So it can only be too low. If it is higher than the log's own number, the log has lost
/// data.
pub(crate) const COUNT: &str = "store.count";

/// Runs a transaction with a two-phase commit, so that a confirmed commit is still there after a
/// crash.
pub(crate) fn commit(
    dir: &Path,
    db: &Database,
    change: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>,
) -> Result<(), LogError> {
    let run = || {
        let mut transaction = db.begin_write()?;
        transaction.set_two_phase_commit(true);
        change(&transaction)?;
        transaction.commit()?;
        Ok(())
    };
    run().map_err(|error: redb::Error| LogError::Write { dir: dir.to_owned(), why: error.to_string() })?;
    // Not every file system can reserve space. The next commit reports a disk that is full.
    let _ = reserve_space(&dir.join(FILE));
    Ok(())
}

/// Space that is reserved after the end of the log, in bytes.
const RESERVE: u64 = 8 << 20;

/// Allocates the holes of the log and some space after its end. So this member still votes when another
/// program has filled the disk.
fn reserve_space(file: &Path) -> io::Result<()> {
    let file = File::options().write(true).open(file)?;
    let found = file.metadata()?;
    if found.blocks() * 512 < found.len() + RESERVE {
        fallocate(&file, FallocateFlags::KEEP_SIZE, 0, found.len() + RESERVE)?;
    }
    Ok(())
}

/// Creates a new log. The file gets its final name when it is complete, so that a crash leaves no
/// damaged log.
pub(crate) fn create(dir: &Path, member: u64) -> Result<(), LogError> {
    let directory = |error| LogError::Directory { dir: dir.to_owned(), error };
    for leftover in [NEW, COUNT] {
        match std::fs::remove_file(dir.join(leftover)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(directory(error)),
            _ => {}
        }
    }
    let write = |error: redb::DatabaseError| LogError::Write { dir: dir.to_owned(), why: error.to_string() };
    let db = builder().create(dir.join(NEW)).map_err(write)?;
    owner_only(&dir.join(NEW)).map_err(directory)?;
    let identity = MemberIdentity { member, cluster: 0, founders: BTreeMap::new() };
    let text = serde_json::to_vec(&identity).unwrap_or_default();
    commit(dir, &db, |transaction| {
        transaction.open_table(LOG)?;
        put(transaction, "identity", &text)
    })?;
    drop(db);
    #[allow(clippy::disallowed_methods, reason = "one file, which this module owns")]
    std::fs::rename(dir.join(NEW), dir.join(FILE)).map_err(directory)?;
    sync_dir(dir).map_err(directory)
}

/// Reads the number of confirmed commits, if its checksum is valid.
pub(crate) fn read_commit_count(count: &File) -> Option<u64> {
    let mut sealed = [0; 16];
    count.read_exact_at(&mut sealed, 0).ok()?;
    number(checksum::open(COUNT, &sealed).ok()?)
}

/// Reads a number from a record.
pub(crate) fn number(content: &[u8]) -> Option<u64> {
    content.try_into().ok().map(u64::from_be_bytes)
}

pub(crate) fn put(transaction: &WriteTransaction, key: &str, content: &[u8]) -> Result<(), redb::Error> {
    transaction.open_table(META)?.insert(key, checksum::seal(key, content).as_slice())?;
    Ok(())
}

pub(crate) fn place(index: u64) -> String {
    format!("entry {index}")
}

/// Reads the password that the member on this host created for itself and its local clients.
pub(crate) fn read_password(file: &Path) -> Result<Secret, String> {
    let read = || {
        let mut text = String::new();
        let no_link = rustix::fs::OFlags::NOFOLLOW.bits().cast_signed();
        File::options().read(true).custom_flags(no_link).open(file)?.read_to_string(&mut text)?;
        Ok(text.trim().to_owned())
    };
    match read() {
        Ok(text) if !text.is_empty() => Ok(Secret::new(text)),
        Ok(_) => Err(format!("{} is empty: remove it and start matriarch again", file.display())),
        Err(error) => Err(password_error(file, &error)),
    }
}

fn password_error(file: &Path, error: &io::Error) -> String {
    format!(
        "the password of the embedded store on this host is in {}, which cannot be read ({error}): run this as the user that \
         runs matriarch, after matriarch has started",
        file.display()
    )
}

/// Creates the password at the first start of the member, or reads it.
pub(crate) fn make_password(file: &Path) -> Result<Secret, String> {
    let make = || {
        if file.try_exists()? {
            return Ok(());
        }
        let dir = file.parent().unwrap_or(Path::new("."));
        private(dir)?;
        let mut bytes = [0; 24];
        let random = SystemRandom::new().fill(&mut bytes);
        random.map_err(|_| io::Error::other("the system provides no random numbers"))?;
        let text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        // The file gets its final name when it is complete.
        let new = file.with_extension("new");
        match std::fs::remove_file(&new) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut written = File::options().write(true).create_new(true).mode(0o600).open(&new)?;
        written.write_all(text.as_bytes())?;
        written.sync_all()?;
        #[allow(clippy::disallowed_methods, reason = "one file, which this module owns")]
        std::fs::rename(&new, file)?;
        sync_dir(dir)
    };
    make().map_err(|error: io::Error| format!("{} cannot be written: {error}", file.display()))?;
    read_password(file)
}

/// Opens the file with the number of confirmed commits.
pub(crate) fn open_count(dir: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false).mode(0o600).open(dir.join(COUNT))
}

pub(crate) fn builder() -> redb::Builder {
    let mut builder = Database::builder();
    // The file is read only at the start.
    builder.set_cache_size(512 << 10);
    builder
}

/// Creates the directory if it is missing. Only the owner gets access.
pub(crate) fn private(dir: &Path) -> io::Result<()> {
    use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o700))
}

/// Gives only the owner access to the file, even if it already existed.
pub(crate) fn owner_only(file: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o600))
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()?;
    dir.parent().map_or(Ok(()), |parent| File::open(parent).and_then(|parent| parent.sync_all()))
}
