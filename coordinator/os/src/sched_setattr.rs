//! Lets a thread get a CPU at once when it wakes up, with `sched_setattr(2)`.

/// The lowest real-time priority. It is above all ordinary programs, and below the fencer.
const PRIORITY: u32 = 1;
/// The shortest time slice that Linux permits, in nanoseconds.
const SHORTEST_SLICE: u64 = 100_000;

/// Puts the calling thread before other threads that wait for a CPU. Use it only for a thread with little work.
///
/// The thread gets real-time priority if that is permitted (`LimitRTPRIO`, or `CAP_SYS_NICE`), and true is returned.
/// Otherwise it asks for a short time slice. That needs no permission, but it helps less, and only since Linux 6.12.
/// Threads and programs that it starts get neither.
pub fn prefer_this_thread() -> bool {
    let is_realtime = set(libc::SCHED_FIFO, PRIORITY, 0);
    if !is_realtime {
        set(libc::SCHED_OTHER, 0, SHORTEST_SLICE);
    }
    is_realtime
}

#[allow(unsafe_code, reason = "no library offers sched_setattr")]
fn set(policy: libc::c_int, priority: u32, slice: u64) -> bool {
    let attributes = libc::sched_attr {
        // The kernel reads 0 as the size of the first version of this structure.
        size: 0,
        sched_policy: policy.unsigned_abs(),
        sched_flags: libc::SCHED_FLAG_RESET_ON_FORK.unsigned_abs().into(),
        sched_nice: rustix::process::getpriority_process(None).unwrap_or_default(),
        sched_priority: priority,
        sched_runtime: slice,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the call only reads the structure, which is valid during the call.
    unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) == 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the scheduling policy of the calling thread: field 41 in `proc_pid_stat(5)`.
    fn policy() -> libc::c_int {
        let line = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        line.rsplit(") ").next().unwrap().split(' ').nth(38).unwrap().parse().unwrap()
    }

    #[test]
    fn only_the_calling_thread_is_preferred() {
        let thread = std::thread::spawn(|| {
            assert!(set(libc::SCHED_OTHER, 0, SHORTEST_SLICE), "this needs no permission");
            let is_realtime = prefer_this_thread();
            assert_eq!(policy() == libc::SCHED_FIFO, is_realtime);
            assert_eq!(std::thread::spawn(policy).join().unwrap(), libc::SCHED_OTHER);
        });
        thread.join().unwrap();
        assert_eq!(policy(), libc::SCHED_OTHER);
    }
}
