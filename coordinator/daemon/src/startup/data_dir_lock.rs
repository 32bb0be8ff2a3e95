//! Locks the data directory against a second daemon, and cleans up work that an earlier daemon did
//! not finish.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use anyhow::{Context as _, bail};
use matriarch_config::NodeName;
use matriarch_data_dir as data_dir;
use matriarch_node::lease::error_chain;
use matriarch_postgres::{Paths, files, initdb, run_blocking};
use rustix::fs::{Access, FlockOperation};
use rustix::io::Errno;

/// Returns why this user cannot write beside the data directory. Patroni does not need that.
pub fn obstacle(paths: &Paths) -> Option<String> {
    let parent = paths.data_dir.parent().filter(|parent| parent.is_dir())?;
    let error = rustix::fs::access(parent, Access::WRITE_OK | Access::EXEC_OK).err()?;
    Some(format!(
        "{} cannot be written to ({error}), and matriarch keeps its files and the quarantine beside the data directory: \
         make the user of Postgres its owner",
        parent.display()
    ))
}

/// Locks the data directory, so that no second daemon uses it. The kernel releases the lock when
/// the process ends.
///
/// # Errors
/// If another daemon holds the lock, or the directory above the data directory is not writable.
pub fn lock(paths: &Paths) -> anyhow::Result<File> {
    if let Some(why) = obstacle(paths) {
        bail!(why);
    }
    let path = paths.beside(".lock");
    let open = || {
        if let Some(parent) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o755).create(parent)?;
        }
        OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(&path)
    };
    let mut file = open().with_context(|| {
        format!(
            "{} cannot be opened: this user must be able to write beside its data directory",
            path.display()
        )
    })?;
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(Errno::WOULDBLOCK) => {
            let mut holder = String::new();
            // Needed only for the message.
            let _ = file.read_to_string(&mut holder);
            bail!(
                "another matriarch (process {}) is using the data directory {}: stop it, or give this node a \
                 data directory of its own",
                holder.trim(),
                paths.data_dir.display()
            );
        }
        Err(error) => return Err(error).with_context(|| format!("locking {}", path.display())),
    }
    if let Err(error) = file.set_len(0).and_then(|()| write!(file, "{}", std::process::id())) {
        // The process ID is only information, so a full disk must not stop the daemon.
        tracing::warn!("{} does not name this process: {error}", path.display());
    }
    Ok(file)
}

/// Process ID of the daemon that uses the data directory. It does not take the lock, because that
/// could stop a daemon that is starting.
pub fn holder(paths: &Paths) -> Option<u32> {
    let pid = std::fs::read_to_string(paths.beside(".lock")).ok()?.trim().parse().ok()?;
    let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    name.starts_with("matriarch").then_some(pid)
}

/// Finishes an interrupted move into the quarantine, and removes the remains of an interrupted
/// initdb or clone.
///
/// # Errors
/// If a directory is partly moved and the move cannot be finished. Postgres must not start on it.
pub async fn clean_up(paths: &Paths, quarantine: &Path, me: &NodeName) -> anyhow::Result<()> {
    matriarch_node::jobs::upgrade::repair(paths).await?;
    let (owned, quarantine, me) = (paths.clone(), quarantine.to_owned(), me.to_string());
    let moved = run_blocking(move || {
        matriarch_postgres::migration::rename_former_quarantine(&owned, &quarantine)?;
        data_dir::audit::warn_if_damaged(&owned);
        data_dir::audit::complete_interrupted(&owned, &quarantine, &me).map_err(std::io::Error::other)
    })
    .await;
    for entry in moved.context("finishing the interrupted move of a data directory into the quarantine")? {
        tracing::warn!("an interrupted move of a data directory was finished: it is in {}", entry.display());
    }
    let owned = paths.clone();
    let removed = run_blocking(move || {
        // The file contains a password.
        files::remove(&initdb::password_file(&owned))?;
        data_dir::discard_leftovers(&owned).map_err(std::io::Error::other)
    });
    if let Err(error) = removed.await {
        // A later initdb or clone tries again.
        tracing::warn!(
            "the leftovers of an interrupted initdb or clone are kept for now: {}",
            error_chain(&error)
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_daemon_is_told_who_the_first_is() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("not/yet/pg"));
        let first = lock(&paths).unwrap();
        let refusal = format!("{:#}", lock(&paths).unwrap_err());
        assert!(refusal.contains(&format!("process {}", std::process::id())), "{refusal}");
        assert!(refusal.contains("not/yet/pg"), "{refusal}");
        // If the file were closed, a process forked by another test could still hold the lock.
        rustix::fs::flock(&first, FlockOperation::Unlock).unwrap();
        lock(&paths).unwrap();
    }

    #[tokio::test]
    async fn a_folder_of_old_data_directories_is_taken_over_under_its_former_name() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("pg"));
        let (former, quarantine) = (dir.path().join("pg.vault"), dir.path().join("pg.quarantine"));
        std::fs::create_dir_all(former.join("entry/data")).unwrap();
        std::fs::write(former.join("entry/ticket.json"), "{}").unwrap();
        for _ in 0..2 {
            clean_up(&paths, &quarantine, &NodeName::new("n1").unwrap()).await.unwrap();
            assert!(quarantine.join("entry/data").is_dir() && former.join("entry/data").is_dir());
        }
        assert!(former.symlink_metadata().unwrap().is_symlink());
    }

    #[tokio::test]
    async fn what_a_killed_initdb_left_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("pg"));
        std::fs::write(initdb::password_file(&paths), "secret").unwrap();
        let room = data_dir::create_empty(&paths).unwrap();
        std::fs::write(room.path().join("PG_VERSION"), "15").unwrap();
        clean_up(&paths, &dir.path().join("pg.quarantine"), &NodeName::new("n1").unwrap()).await.unwrap();
        assert!(!initdb::password_file(&paths).exists() && !room.path().exists());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
