//! Renames and deletes directories on one file system. It never replaces an existing one,
//! follows no links, and syncs each rename to disk.

use std::ffi::{CStr, CString};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

use matriarch_postgres::Paths;
use matriarch_postgres::files::{remove, sync_parent};
use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Mode, OFlags, RenameFlags, Stat, StatxAttributes, StatxFlags, fstat,
    fstatvfs, openat, renameat_with, statat, statx, unlinkat,
};

use crate::test_hooks::reached;

/// Returns the device and the inode of a path. Links are not followed.
pub fn identity(path: &Path) -> io::Result<(u64, u64)> {
    fs::symlink_metadata(path).map(|meta| (meta.dev(), meta.ino()))
}

/// Like `identity`, but with an ID that survives a reboot: that of the file system or btrfs
/// subvolume. Use it for saved records, because device numbers can change.
pub fn persistent_identity(path: &Path) -> io::Result<(u64, u64)> {
    persistent_identity_of(&openat(
        CWD,
        path,
        OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
        Mode::empty(),
    )?)
}

/// Like `persistent_identity`, for an open file.
pub(super) fn persistent_identity_of(open: &OwnedFd) -> io::Result<(u64, u64)> {
    let found = fstat(open)?;
    let system = match fstatvfs(open)?.f_fsid {
        // Some file systems have no ID.
        0 => found.st_dev,
        id => id,
    };
    Ok((system, found.st_ino))
}

/// Returns true if the note beside a directory contains its inode. The device is read from the note
/// itself, because device numbers can change after a reboot or a mount.
pub fn is_noted(note: &Path, found: (u64, u64)) -> bool {
    let noted = fs::read_to_string(note).ok();
    let inode = noted.and_then(|text| text.split_whitespace().last()?.parse().ok());
    inode == Some(found.1) && identity(note).is_ok_and(|(device, _)| device == found.0)
}

/// Returns true if the directory is a mount point. A mount point cannot be renamed.
pub fn is_mount_point(path: &Path) -> bool {
    let mount_root = StatxAttributes::MOUNT_ROOT;
    match statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty()) {
        Ok(found) if found.stx_attributes_mask.contains(mount_root) => {
            found.stx_attributes.contains(mount_root)
        }
        // Kernels before 5.8 do not report this.
        _ => is_file_system_root(path),
    }
}

/// Returns true if the directory is the top of a file system or of a btrfs subvolume.
pub(super) fn is_file_system_root(path: &Path) -> bool {
    let above = path.parent().map(identity);
    matches!((identity(path), above), (Ok((here, _)), Some(Ok((there, _)))) if here != there)
}

/// Returns the device on which a new file at `path` would be created.
pub fn device_of(path: &Path) -> io::Result<u64> {
    existing_ancestor(path).map(|(_, meta)| meta.dev())
}

/// Returns the free bytes that this user can use at `path`.
pub fn free_space(path: &Path) -> io::Result<u64> {
    let found = rustix::fs::statvfs(existing_ancestor(path)?.0)?;
    Ok(found.f_bavail.saturating_mul(found.f_frsize))
}

/// Returns the nearest ancestor that exists.
pub(super) fn existing_ancestor(path: &Path) -> io::Result<(&Path, fs::Metadata)> {
    let mut at = path;
    loop {
        match fs::metadata(at) {
            Ok(meta) => return Ok((at, meta)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => match at.parent() {
                Some(parent) => at = parent,
                None => return Err(error),
            },
            Err(error) => return Err(error),
        }
    }
}

/// Returns true if a rename between the two paths stays on one file system. For a mount point, the
/// file system of its content counts.
pub fn same_file_system(one: &Path, other: &Path) -> bool {
    let device = |path: &Path| match path.parent().filter(|_| !is_mount_point(path)) {
        Some(above) => device_of(above),
        None => device_of(path),
    };
    matches!((device(one), device(other)), (Ok(one), Ok(other)) if one == other)
}

/// Renames and syncs. Fails if `to` exists.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // Without support for this flag, the check and the rename are two steps.
        Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS) => {
            if fs::symlink_metadata(to).is_ok() {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            rustix::fs::rename(from, to)?;
        }
        done => done?,
    }
    sync_parent(to)?;
    sync_parent(from)
}

/// Exchanges the names of two directories in one atomic step, and syncs. Returns `false` without
/// any change if the file system does not support that.
pub fn exchange(one: &Path, other: &Path) -> io::Result<bool> {
    match renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE) {
        Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS) => return Ok(false),
        done => done?,
    }
    sync_parent(one)?;
    sync_parent(other)?;
    Ok(true)
}

/// Tests with two files whether names beside the data directory can be exchanged in one atomic
/// step.
pub fn can_exchange(paths: &Paths) -> io::Result<bool> {
    let names = [paths.beside(".probe-1"), paths.beside(".probe-2")];
    let probe = || {
        for name in &names {
            fs::File::create_new(name)?;
        }
        let [one, other] = &names;
        exchange(one, other)
    };
    let result = probe();
    for name in &names {
        remove(name)?;
    }
    result
}

/// Moves the content of a directory into another one, except `keep`. Moves `last` at the end: if it
/// is missing, the target is incomplete. After a crash, a second call continues.
pub fn rename_contents(from: &Path, to: &Path, keep: &[&str], last: &str) -> io::Result<()> {
    let mut names: Vec<_> =
        fs::read_dir(from)?.map(|entry| entry.map(|entry| entry.file_name())).collect::<Result<_, _>>()?;
    names.retain(|name| !keep.iter().any(|kept| name == kept));
    names.sort_by_key(|name| name == last);
    for name in names {
        rename(&from.join(&name), &to.join(&name))?;
    }
    Ok(())
}

const FOLDER: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Returns true if no other file system is mounted below `root`.
pub fn is_on_one_device(root: &Path) -> io::Result<bool> {
    let root = openat(CWD, root, FOLDER, Mode::empty())?;
    let device = fstat(&root)?.st_dev;
    is_all_on(&root, device)
}

fn is_all_on(folder: &OwnedFd, device: u64) -> io::Result<bool> {
    for name in names(folder)? {
        let found = stat_at(folder, &name)?;
        if is_folder(&found)
            && (found.st_dev != device || !is_all_on(&openat(folder, &name, FOLDER, Mode::empty())?, device)?)
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Deletes the directory with this file system and inode (`persistent_identity`). Returns the freed bytes,
/// or 0 if it does not exist.
pub fn remove_tree(root: &Path, id: (u64, u64)) -> io::Result<u64> {
    let (Some(above), Some(name)) = (root.parent(), root.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let above = openat(CWD, above, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let folder = match openat(&above, name, FOLDER, Mode::empty()) {
        Err(rustix::io::Errno::NOENT) => return Ok(0),
        opened => opened?,
    };
    if persistent_identity_of(&folder)? != id {
        return Err(io::Error::other("it is not the directory that was to be removed"));
    }
    let bytes = remove_contents(&folder, fstat(&folder)?.st_dev, &|| reached("purge-half"))?;
    unlinkat(&above, name, AtFlags::REMOVEDIR)?;
    sync_parent(root)?;
    Ok(bytes)
}

/// Removes a directory if it is empty.
pub fn remove_empty(folder: &Path) -> io::Result<()> {
    match unlinkat(CWD, folder, AtFlags::REMOVEDIR) {
        Ok(()) => sync_parent(folder),
        Err(rustix::io::Errno::NOTEMPTY | rustix::io::Errno::EXIST | rustix::io::Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn remove_contents(folder: &OwnedFd, device: u64, after_each: &dyn Fn()) -> io::Result<u64> {
    let mut bytes = 0;
    for name in names(folder)? {
        let found = stat_at(folder, &name)?;
        if is_folder(&found) {
            let inner = openat(folder, &name, FOLDER, Mode::empty())?;
            if fstat(&inner)?.st_dev != device {
                return Err(io::ErrorKind::CrossesDevices.into());
            }
            bytes += remove_contents(&inner, device, &|| {})?;
            unlinkat(folder, &name, AtFlags::REMOVEDIR)?;
        } else {
            // A file with more hard links frees no space.
            bytes += if found.st_nlink > 1 { 0 } else { found.st_blocks.cast_unsigned() * 512 };
            unlinkat(folder, &name, AtFlags::empty())?;
        }
        after_each();
    }
    Ok(bytes)
}

fn names(folder: &OwnedFd) -> io::Result<Vec<CString>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        if name != c"." && name != c".." {
            names.push(name.to_owned());
        }
    }
    Ok(names)
}

fn stat_at(folder: impl AsFd, name: &CStr) -> io::Result<Stat> {
    Ok(statat(folder, name, AtFlags::SYMLINK_NOFOLLOW)?)
}

fn is_folder(found: &Stat) -> bool {
    FileType::from_raw_mode(found.st_mode) == FileType::Directory
}
#[cfg(test)]
mod tests {
    use super::*;

    /// The last name is moved last, and a second run continues after a crash.
    #[test]
    fn contents_move_and_the_move_can_be_resumed() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        for name in ["from/PG_VERSION", "from/zz", "from/base", "from/.quarantine", "to"] {
            fs::create_dir_all(dir.path().join(name)).unwrap();
        }
        rename(&from.join("base"), &to.join("base")).unwrap();
        // A directory blocks the last name, so all other names are moved before the error.
        fs::create_dir(to.join("PG_VERSION")).unwrap();
        assert!(rename_contents(&from, &to, &[".quarantine"], "PG_VERSION").is_err());
        assert!(to.join("zz").exists() && from.join("PG_VERSION").exists());
        rename(&to.join("PG_VERSION"), &dir.path().join("away")).unwrap();
        rename_contents(&from, &to, &[".quarantine"], "PG_VERSION").unwrap();
        assert!(to.join("PG_VERSION").exists() && from.join(".quarantine").exists());
        assert_eq!(fs::read_dir(&from).unwrap().count(), 1);
    }

    #[test]
    fn nothing_is_ever_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        fs::create_dir(&from).unwrap();
        fs::create_dir(&to).unwrap();
        assert_eq!(rename(&from, &to).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert!(!is_mount_point(&from) && is_mount_point(Path::new("/proc")));
        assert_eq!(device_of(&from.join("a/b/c")).unwrap(), device_of(&from).unwrap());
    }
}

#[cfg(test)]
mod remove_tree_tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::rename::persistent_identity;

    #[test]
    fn removing_a_tree_does_not_follow_links() {
        let dir = tempfile::tempdir().unwrap();
        let (to_delete, valuable) = (dir.path().join("to_delete"), dir.path().join("valuable"));
        fs::create_dir_all(to_delete.join("a/b")).unwrap();
        fs::create_dir(&valuable).unwrap();
        fs::write(valuable.join("row"), "valuable").unwrap();
        fs::write(to_delete.join("a/b/file"), vec![7; 100_000]).unwrap();
        symlink(&valuable, to_delete.join("a/link")).unwrap();
        symlink(valuable.join("row"), to_delete.join("row")).unwrap();
        let id = persistent_identity(&to_delete).unwrap();
        // Another directory, or a link to the right one, is not deleted.
        remove_tree(&valuable, id).unwrap_err();
        let link = dir.path().join("link");
        symlink(&to_delete, &link).unwrap();
        remove_tree(&link, id).unwrap_err();
        assert!(is_on_one_device(&to_delete).unwrap());
        assert!(remove_tree(&to_delete, id).unwrap() >= 100_000);
        assert!(!to_delete.exists());
        assert_eq!(fs::read(valuable.join("row")).unwrap(), b"valuable");
        assert_eq!(remove_tree(&to_delete, id).unwrap(), 0, "it is gone already");
    }

    #[test]
    fn another_file_system_below_is_seen() {
        assert!(!is_on_one_device(Path::new("/dev")).unwrap());
    }
}
