//! Limits the number of test clusters that run at the same time, so that tests are not slowed down.
//! Also chooses their directory.

use std::cell::RefCell;
use std::fs::File;
use std::path::PathBuf;
use std::sync::{Arc, Once, Weak};
use std::time::Duration;

use rustix::fs::StatVfsMountFlags;
use tokio::sync::{Mutex, OnceCell, Semaphore, SemaphorePermit};

use crate::cluster::net::open_lock;
use crate::cluster::{machine_load, setup, test_times};

/// Maximum number of test processes with clusters on one machine.
const TEST_PROCESSES: u8 = 2;
/// Maximum number of tests with clusters in one process. The threads of all others wait.
pub const SLOTS: usize = 6;
/// So many of them run even if the cores are busy.
const SURE_SLOTS: usize = 3;
/// The time in which all tests of a process have begun.
const GATHERING: Duration = Duration::from_millis(500);
static FREE_SLOTS: Semaphore = Semaphore::const_new(SLOTS);
/// Held by the test that is next in line for a slot.
static NEXT_IN_LINE: Mutex<()> = Mutex::const_new(());
/// The lock that lets this process run clusters. It is held until the process ends.
static PLACE: OnceCell<File> = OnceCell::const_new();
/// Done when the first test asks for a slot.
static ADVICE: Once = Once::new();

/// A directory in memory. Tests write gigabytes, which would be slow on a disk. POSIX shared memory
/// is here too.
pub(crate) const MEMORY: &str = "/dev/shm";
/// The free space that is required there, in bytes. It is more than two test processes need.
const ROOM: u64 = 10 << 30;

thread_local! {
    /// The slot of this thread's test. Its second cluster does not wait for another one.
    static HELD: RefCell<Weak<SemaphorePermit<'static>>> = const { RefCell::new(Weak::new()) };
}

/// The permission to run clusters in a test. The process keeps its lock between clusters, so a
/// test with two clusters never waits for another process.
#[derive(Debug, Clone)]
pub struct TestSlot {
    permit: Arc<SemaphorePermit<'static>>,
}

/// Who gets a slot first. A standing cluster keeps its slot for all tests of its kind, so it must not begin last.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Precedence {
    CrowdedKind,
    OtherKind,
    OwnCluster,
}

impl Precedence {
    /// All tests begin within a moment. Those that wait for this time before they queue come after the others.
    fn delay(self) -> Duration {
        match self {
            Self::CrowdedKind => Duration::ZERO,
            Self::OtherKind => Duration::from_millis(500),
            Self::OwnCluster => Duration::from_secs(1),
        }
    }
}

impl TestSlot {
    /// Waits for a slot. This can take as long as other tests run.
    ///
    /// # Errors
    /// If the lock directory cannot be made.
    pub async fn wait() -> anyhow::Result<Self> {
        Self::wait_as(|| Precedence::OwnCluster).await
    }

    /// The same. `precedence` is asked when the other tests have begun too.
    pub(crate) async fn wait_as(precedence: impl FnOnce() -> Precedence) -> anyhow::Result<Self> {
        ADVICE.call_once(add_command_to_panics);
        setup::tools().await?;
        PLACE.get_or_try_init(wait_place).await?;
        let permit = match HELD.with_borrow(Weak::upgrade) {
            Some(held) => held,
            None => {
                tokio::time::sleep(GATHERING).await;
                tokio::time::sleep(precedence().delay()).await;
                Arc::new(wait_permit().await?)
            }
        };
        Ok(Self { permit }.adopt())
    }

    /// Makes this the slot of the present thread's test.
    #[must_use]
    pub(crate) fn adopt(self) -> Self {
        HELD.set(Arc::downgrade(&self.permit));
        self
    }
}

async fn wait_permit() -> anyhow::Result<SemaphorePermit<'static>> {
    let _next = NEXT_IN_LINE.lock().await;
    let permit = FREE_SLOTS.acquire().await?;
    while SLOTS - FREE_SLOTS.available_permits() > SURE_SLOTS && !machine_load::has_idle_cpu().await? {}
    Ok(permit)
}

/// Lets each failed test print the command that plays it alone, and so on a new cluster.
fn add_command_to_panics() {
    let program = std::env::current_exe().unwrap_or_default();
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    let target = name.split('-').next().unwrap_or_default().to_owned();
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        usual(panic);
        let test = test_times::test_name();
        if test.contains("::") {
            eprintln!("To play it alone: cargo test --workspace --test {target} -- --exact {test}");
        }
    }));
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
