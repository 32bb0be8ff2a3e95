//! Protects the fencer from delays: locks its memory, sets real-time priority, and blocks signals.
//! Missing permissions are reported to the daemon.

use matriarch_fencing::process_table::{DataDirIdentity, DirectoryMatch, ProcessScan};
use matriarch_fencing::protocol::Granted;
use nix::sys::signal::SigSet;
use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, getrlimit};

use crate::sched;

/// Enough memory for the fencer, in bytes. If the limit is lower, only the current memory is
/// locked, because later allocations could fail.
const ENOUGH_MEMORY: u64 = 64 << 20;

/// Blocks all signals, so that a terminal or a service stop does not end the fencer. It ends when
/// its socket is closed.
pub fn ignore_signals() {
    let _ = SigSet::all().thread_block();
}

/// Requests all privileges.
pub fn request() -> Granted {
    let spared = std::fs::write("/proc/self/oom_score_adj", "-1000").is_ok();
    warm_up();
    let has_enough = getrlimit(Resource::Memlock).current.is_none_or(|limit| limit >= ENOUGH_MEMORY);
    let locked = if has_enough {
        mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE)
    } else {
        mlockall(MlockAllFlags::CURRENT)
    };
    Granted { locked: locked.is_ok(), realtime: sched::realtime(), spared }
}

/// Scans the process table once for an instance that does not exist. This loads the code and memory
/// for later scans.
fn warm_up() {
    let missing = DataDirIdentity::known(b"matriarch-rehearsal".to_vec(), "/nonexistent".into(), None);
    let sessions = std::iter::once(u32::MAX).collect();
    let _ = ProcessScan::of(&missing, DirectoryMatch::Identity, &sessions);
}
