//! Writes single files atomically: readers see the old or the new content. New files in the data
//! directory get its permissions.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Replaces a file: writes a temporary file beside it, syncs it and renames it. After this returns,
/// the change survives a crash. On a busy disk it can take seconds.
pub fn write(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let (new, temp) = put_beside(path, content, mode)?;
    let replaced = new.sync_all().and_then(|()| rename(&temp, path));
    replaced.inspect_err(|_| drop(fs::remove_file(&temp)))
}

/// A disk writes this many bytes at once, or none of them.
const SECTOR: usize = 512;

/// Like `write` for a short text that may end in spaces. After the first call it needs no free disk space,
/// because it overwrites one sector, as Postgres does with its control file.
pub fn write_in_place(path: &Path, text: &[u8], mode: u32) -> io::Result<()> {
    let mut padded = text.to_vec();
    padded.resize(text.len().max(SECTOR), b' ');
    let flags = (rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::NONBLOCK).bits().cast_signed();
    let is_one_sector = |file: &File| file.metadata().is_ok_and(|found| found.len() == SECTOR as u64);
    match OpenOptions::new().write(true).custom_flags(flags).open(path) {
        Ok(mut file) if padded.len() == SECTOR && is_one_sector(&file) => {
            file.write_all(&padded).and_then(|()| file.sync_data())
        }
        _ => write(path, &padded, mode),
    }
}

/// Like `write`, but only if the content differs. Returns true if it did.
pub fn write_if_changed(path: &Path, content: &[u8], mode: u32) -> io::Result<bool> {
    let differs = differs(path, content)?;
    if differs {
        write(path, content, mode)?;
    }
    Ok(differs)
}

/// Replaces a file without a sync, if its content differs. After a crash of the host the file may
/// be old, new or empty. Use it for files that are written again before each use, because a sync
/// would make a failover longer. On a full disk the file is overwritten, so that a standby can still
/// leave the old leader.
pub fn replace_if_changed(path: &Path, content: &[u8], mode: u32) -> io::Result<bool> {
    let differs = differs(path, content)?;
    if differs {
        match put_beside(path, content, mode) {
            Ok((_, temp)) => rustix::fs::rename(&temp, path).inspect_err(|_| drop(fs::remove_file(&temp)))?,
            Err(full) if full.kind() == io::ErrorKind::StorageFull => {
                overwrite(path, content).or(Err(full))?;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(differs)
}

/// Overwrites a file of this user. Fails without a change if the content does not fit into its blocks.
fn overwrite(path: &Path, content: &[u8]) -> io::Result<()> {
    let flags = (rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::NONBLOCK).bits().cast_signed();
    let mut file = OpenOptions::new().write(true).custom_flags(flags).open(path)?;
    let (found, length) = (file.metadata()?, content.len() as u64);
    if !found.is_file() || found.uid() != rustix::process::geteuid().as_raw() || length > found.blocks() * 512
    {
        return Err(io::ErrorKind::StorageFull.into());
    }
    file.write_all(content).and_then(|()| file.set_len(length))
}

fn differs(path: &Path, content: &[u8]) -> io::Result<bool> {
    match read_own(path) {
        Ok(present) => Ok(present.is_none_or(|present| present != content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

/// Reads a file of this user or of root. Returns `None` for anything else, because a pipe of
/// another user could block us.
fn read_own(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let nonblocking = i32::try_from(rustix::fs::OFlags::NONBLOCK.bits()).unwrap_or_default();
    let mut file = OpenOptions::new().read(true).custom_flags(nonblocking).open(path)?;
    let found = file.metadata()?;
    let ours = [0, rustix::process::geteuid().as_raw()].contains(&found.uid());
    if !found.is_file() || !ours {
        return Ok(None);
    }
    let mut content = Vec::new();
    file.read_to_end(&mut content)?;
    Ok(Some(content))
}

/// Writes a new file beside `path` and returns it with its name. An existing file or link with that
/// name is never opened, because another user may have created it.
fn put_beside(path: &Path, content: &[u8], mode: u32) -> io::Result<(File, PathBuf)> {
    let make = |temp: &Path| OpenOptions::new().write(true).create_new(true).mode(mode).open(temp);
    // Remove our own old file. In a folder like /tmp the file of another user cannot be removed, so
    // use another name.
    let mut temp = temporary(path, "");
    let _ = fs::remove_file(&temp);
    let made = make(&temp).or_else(|error| {
        if error.kind() != io::ErrorKind::AlreadyExists {
            return Err(error);
        }
        let random = matriarch_api::identity::random().ok_or(error)?;
        temp = temporary(path, &format!(".{random:032x}"));
        make(&temp)
    });
    let mut file = made?;
    // Set the permissions explicitly, because the umask may have changed them.
    let written = file.set_permissions(Permissions::from_mode(mode)).and_then(|()| file.write_all(content));
    written.inspect_err(|_| drop(fs::remove_file(&temp)))?;
    Ok((file, temp))
}

/// Renames a file and syncs the directory. Fails for a directory.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    if fs::symlink_metadata(from)?.is_dir() {
        return Err(io::Error::other(format!(
            "{} is a directory; only files are renamed here",
            from.display()
        )));
    }
    rustix::fs::rename(from, to)?;
    sync_parent(to)
}

/// Limits the size of a log: keeps the last `limit` bytes as `<log>.1` and empties the file.
/// Programs can continue to append. A line that is written at the same moment may be lost.
pub fn rotate_log(log: &Path, limit: u64) -> io::Result<()> {
    let length = fs::metadata(log).map_or(0, |meta| meta.len());
    if length <= limit {
        return Ok(());
    }
    let mut older = log.as_os_str().to_owned();
    older.push(".1");
    let older = PathBuf::from(older);
    let keep = || {
        let mut file = fs::File::open(log)?;
        file.seek(SeekFrom::Start(length - limit))?;
        let mut kept =
            fs::OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(&older)?;
        io::copy(&mut file.take(limit), &mut kept)
    };
    let kept = keep();
    if kept.is_err() {
        // Remove the incomplete copy, because the disk may be full.
        remove(&older)?;
    }
    fs::OpenOptions::new().write(true).open(log)?.set_len(0)?;
    kept.map(drop)
}

/// Removes a file, if it exists, and syncs the directory. Returns true if it existed.
pub fn remove(path: &Path) -> io::Result<bool> {
    match fs::remove_file(path) {
        Ok(()) => sync_parent(path).map(|()| true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Syncs the directory that contains `path`, so that new names survive a crash.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => File::open(parent)?.sync_all(),
        _ => Ok(()),
    }
}

/// Syncs the file systems of these directories, with one call for each. This is much faster than
/// thousands of single syncs. Since version 17 Postgres offers the same as `--sync-method=syncfs`.
/// Blocking.
pub fn sync_file_systems(directories: &[PathBuf]) -> io::Result<()> {
    directories
        .iter()
        .try_for_each(|directory| rustix::fs::syncfs(File::open(directory)?).map_err(Into::into))
}

/// Returns the permissions for files in a data directory: 0640 if its group can read it, otherwise
/// 0600 (P167).
pub fn mode_for(data_dir: &Path) -> u32 {
    let group_reads = fs::metadata(data_dir).is_ok_and(|meta| meta.permissions().mode() & 0o050 == 0o050);
    if group_reads { 0o640 } else { 0o600 }
}

/// Makes the data directory, the key and the password file private if the group may write them, because Postgres and
/// libpq refuse them then. For `fsGroup`, Kubernetes gives that access to all files of a volume.
///
/// # Errors
/// If this user does not own them.
pub fn remove_group_access(paths: &crate::Paths) -> io::Result<()> {
    for path in [paths.data_dir.clone(), paths.beside(".tls/server.pem"), paths.beside(".pgpass")] {
        let mode = path.metadata().map_or(0, |found| found.permissions().mode());
        if mode & 0o020 != 0 {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode & 0o700))?;
        }
    }
    Ok(())
}

/// Returns the permissions for `path`: as `mode_for` in the data directory, otherwise 0644, which
/// is usual for a separate `config_dir`.
pub fn mode_of(path: &Path, data_dir: &Path) -> u32 {
    if path.starts_with(data_dir) { mode_for(data_dir) } else { 0o644 }
}

fn temporary(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.push(".matriarch-new");
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_has_grown_is_begun_anew() {
        let dir = tempfile::tempdir().unwrap();
        let (log, older) = (dir.path().join("data.log"), dir.path().join("data.log.1"));
        let mut server = fs::OpenOptions::new().create(true).append(true).open(&log).unwrap();
        server.write_all(b"first\nsecond\n").unwrap();
        rotate_log(&log, 20).unwrap();
        assert!(!older.exists());
        rotate_log(&log, 7).unwrap();
        server.write_all(b"third\n").unwrap();
        assert_eq!(fs::read_to_string(&older).unwrap(), "second\n");
        assert_eq!(fs::read_to_string(&log).unwrap(), "third\n");
    }

    #[test]
    fn a_write_replaces_the_file_with_its_mode_and_leaves_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        write(&path, b"one", 0o600).unwrap();
        assert!(!write_if_changed(&path, b"one", 0o600).unwrap());
        assert!(replace_if_changed(&path, b"three", 0o600).unwrap());
        assert!(!replace_if_changed(&path, b"three", 0o600).unwrap());
        assert!(write_if_changed(&path, b"two", 0o640).unwrap());
        assert_eq!(fs::read(&path).unwrap(), b"two");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o640);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    /// In a folder where other users can write, there may be a link, directory or pipe with any
    /// name.
    #[test]
    fn foreign_links_and_pipes_are_neither_followed_nor_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let (path, precious) = (dir.path().join("pgpass"), dir.path().join("precious"));
        fs::write(&precious, "precious").unwrap();
        std::os::unix::fs::symlink(&precious, temporary(&path, "")).unwrap();
        assert!(replace_if_changed(&path, b"secret", 0o600).unwrap());
        // This cannot be removed, like a file of another user in /tmp.
        fs::create_dir(temporary(&path, "")).unwrap();
        write(&path, b"other", 0o600).unwrap();
        assert_eq!(fs::read(&precious).unwrap(), b"precious");
        assert_eq!(fs::read(&path).unwrap(), b"other");
        fs::remove_file(&path).unwrap();
        let pipe = std::process::Command::new("mkfifo").arg(&path).status().unwrap();
        assert!(pipe.success() && replace_if_changed(&path, b"secret", 0o600).unwrap());
        assert_eq!(fs::read(&path).unwrap(), b"secret");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3, "nothing is left over");
    }

    /// P167.
    #[test]
    fn modes_follow_the_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        for (directory, file) in [(0o700, 0o600), (0o750, 0o640)] {
            fs::set_permissions(dir.path(), Permissions::from_mode(directory)).unwrap();
            assert_eq!(mode_of(&dir.path().join("x"), dir.path()), file);
        }
        assert_eq!(mode_of(Path::new("/etc/pg/x"), dir.path()), 0o644);
    }

    #[test]
    fn a_directory_is_never_renamed_here() {
        let dir = tempfile::tempdir().unwrap();
        let from = dir.path().join("data");
        fs::create_dir(&from).unwrap();
        assert!(rename(&from, &dir.path().join("elsewhere")).is_err());
        assert!(from.is_dir());
    }
}
