//! Limits the number of test clusters that run at the same time, so that tests are not slowed down.
//! Also chooses their directory.

use std::fs::File;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use rustix::fs::StatVfsMountFlags;
use tokio::sync::{OnceCell, Semaphore, SemaphorePermit};

use crate::cluster::net::open_lock;
use crate::cluster::pool;

/// Maximum number of test processes with clusters on one machine.
const TEST_PROCESSES: u8 = 2;
/// Maximum number of clusters in one process: `RUST_TEST_THREADS`, and at least six. A further thread would end unused
/// clusters before the next test can take them.
static CLUSTERS: LazyLock<Semaphore> = LazyLock::new(|| {
    let threads = std::env::var("RUST_TEST_THREADS").ok().and_then(|count| count.parse().ok());
    Semaphore::new(threads.unwrap_or(0).max(6))
});
/// The lock that lets this process run clusters. It is held until the process ends.
static PLACE: OnceCell<File> = OnceCell::const_new();

/// A directory in memory. Tests write gigabytes, which would be slow on a disk. POSIX shared memory
/// is here too.
pub(crate) const MEMORY: &str = "/dev/shm";
/// The free space that is required there, in bytes. It is more than two test processes need.
const ROOM: u64 = 10 << 30;

/// The permission to run one cluster in a test. The process keeps its lock between clusters, so a
/// test with two clusters never waits for another process.
#[derive(Debug)]
pub struct TestSlot {
    _permit: SemaphorePermit<'static>,
}

impl TestSlot {
    /// Waits for a slot. This can take as long as other tests run.
    ///
    /// # Errors
    /// If the lock directory cannot be made.
    pub async fn wait() -> anyhow::Result<Self> {
        PLACE.get_or_try_init(wait_place).await?;
        loop {
            if let Ok(permit) = CLUSTERS.try_acquire() {
                return Ok(Self { _permit: permit });
            }
            if pool::end_oldest() {
                continue;
            }
            tokio::select! {
                permit = CLUSTERS.acquire() => return Ok(Self { _permit: permit? }),
                () = pool::wait_for_return() => {}
            }
        }
    }
}

/// Waits until another cluster may start, or until `found` returns a cluster. It checks `found`
/// first, so that a cluster that was just returned is reused.
pub(crate) async fn wait_for_slot_or<T>(found: impl Fn() -> Option<T>) -> Option<T> {
    loop {
        if let Some(found) = found() {
            return Some(found);
        }
        if CLUSTERS.available_permits() > 0 || pool::end_oldest() {
            return None;
        }
        tokio::select! {
            _permit = CLUSTERS.acquire() => {}
            () = pool::wait_for_return() => {}
        }
    }
}

/// The directory for test clusters. It is in memory if there is enough space and programs may run
/// there. `MATRIARCH_TEST_DIR` names another one, for measurements on a disk.
pub fn home() -> PathBuf {
    if let Some(named) = std::env::var_os("MATRIARCH_TEST_DIR") {
        return named.into();
    }
    let fits = rustix::fs::statvfs(MEMORY).is_ok_and(|found| {
        let room = found.f_bavail * found.f_frsize;
        room >= ROOM && !found.f_flag.contains(StatVfsMountFlags::NOEXEC)
    });
    if fits { PathBuf::from(MEMORY) } else { std::env::temp_dir() }
}

async fn wait_place() -> anyhow::Result<File> {
    loop {
        for place in 1..=TEST_PROCESSES {
            let lock = open_lock(&format!("place-{place}"))?;
            if lock.try_lock().is_ok() {
                return Ok(lock);
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
