//! Keeps recycled WAL segments open during a promotion, so that Postgres deletes them quickly.
//!
//! Before a promoted server takes writes, it deletes nearly all segments that it had recycled for the old timeline,
//! and syncs the directory after each (`RemoveNonParentXlogFiles`, `chaos/findings/postgres-promotion-deletes-wal.sh`).
//! They can fill `max_wal_size`. The kernel frees the blocks and cached pages of an open file only when it is closed,
//! which moves most of that work behind the failover.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use matriarch_dcs::Lsn;
use rustix::fs::{Mode, OFlags};
use rustix::process::{Resource, getrlimit};

use crate::waldump::segment_number;

/// The files are closed this long after the promotion. Until then the standbys connect, and the first commits wait.
const CLOSE_AFTER: Duration = Duration::from_secs(1);
/// With fewer free bytes, no file is kept open, because the new primary may need their space at once.
const MIN_FREE_SPACE: u64 = 1 << 30;

/// The open segments. They are closed soon after this is dropped.
#[derive(Debug)]
pub struct RecycledWal {
    _promoting: mpsc::Sender<()>,
}

impl RecycledWal {
    /// Opens the segments that begin after `position` in the directory `wal`. Returns at once, also if the disk
    /// hangs. Never changes a file. Errors are ignored, because they only make the promotion slower.
    #[must_use]
    pub fn keep_open(wal: PathBuf, position: Lsn) -> Self {
        let (sender, promoting) = mpsc::channel();
        let _ = std::thread::Builder::new().name("recycled-wal".to_owned()).spawn(move || {
            let _files = open_after(&wal, position, MIN_FREE_SPACE);
            let _ = promoting.recv();
            #[allow(clippy::disallowed_methods, reason = "the thread has no other work")]
            std::thread::sleep(CLOSE_AFTER);
        });
        Self { _promoting: sender }
    }
}

/// Opens the segments that begin after `position`, with at most a quarter of the descriptors of this process.
fn open_after(wal: &Path, position: Lsn, min_free_space: u64) -> io::Result<Vec<OwnedFd>> {
    let space = rustix::fs::statvfs(wal)?;
    if space.f_bavail.saturating_mul(space.f_frsize) < min_free_space {
        return Ok(Vec::new());
    }
    let limit = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit / 4).ok());
    let open = |entry: fs::DirEntry| {
        let size = entry.metadata().ok()?.len().max(1);
        let number = segment_number(entry.file_name().to_str()?, size)?;
        if number <= position.0 / size {
            return None;
        }
        rustix::fs::open(entry.path(), OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()
    };
    Ok(fs::read_dir(wal)?.flatten().filter_map(open).take(limit.unwrap_or(usize::MAX)).collect())
}

#[cfg(test)]
mod tests {
    use matriarch_dcs::Timeline;

    use super::*;
    use crate::waldump::segment_name;

    const SIZE: u64 = 1 << 20;

    /// A WAL directory with the segments 1 to 4 and a history file.
    fn wal() -> tempfile::TempDir {
        let wal = tempfile::tempdir().unwrap();
        for number in 1..=4 {
            let file = fs::File::create(wal.path().join(segment_name(Timeline(2), number, SIZE))).unwrap();
            file.set_len(SIZE).unwrap();
        }
        fs::write(wal.path().join("00000002.history"), "").unwrap();
        wal
    }

    /// Waits until this process has exactly these segments of the directory open.
    async fn until_open(wal: &Path, segments: &[u64]) {
        let expected: Vec<_> =
            segments.iter().map(|&n| wal.join(segment_name(Timeline(2), n, SIZE))).collect();
        for _ in 0..3000 {
            let links = fs::read_dir("/proc/self/fd").unwrap().flatten();
            let mut open: Vec<_> = links.filter_map(|link| fs::read_link(link.path()).ok()).collect();
            open.retain(|file| file.parent() == Some(wal));
            open.sort();
            if open == expected {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("the open files are not {expected:?}");
    }

    #[tokio::test]
    async fn future_segments_are_open_until_the_promotion_has_ended() {
        let wal = wal();
        let recycled = RecycledWal::keep_open(wal.path().to_owned(), Lsn(2 * SIZE + 40));
        until_open(wal.path(), &[3, 4]).await;
        drop(recycled);
        until_open(wal.path(), &[]).await;
    }

    #[test]
    fn a_full_disk_gets_the_space_at_once() {
        let wal = wal();
        assert_eq!(open_after(wal.path(), Lsn(0), 0).unwrap().len(), 4);
        assert!(open_after(wal.path(), Lsn(0), u64::MAX).unwrap().is_empty());
    }
}
