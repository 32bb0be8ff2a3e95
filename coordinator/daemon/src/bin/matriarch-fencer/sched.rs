//! Sets real-time scheduling with `sched_setscheduler(2)`.

/// Higher than ordinary programs, lower than kernel threads (which start at 50).
const PRIORITY: libc::c_int = 40;

/// Gives this process real-time priority. Returns false if this is not permitted.
#[allow(unsafe_code, reason = "no library offers sched_setscheduler")]
pub fn realtime() -> bool {
    // SAFETY: `sched_param` contains only numbers, so zero is valid.
    let mut parameters: libc::sched_param = unsafe { std::mem::zeroed() };
    parameters.sched_priority = PRIORITY;
    // SAFETY: the call only reads the structure, which is valid during the call.
    let set = unsafe {
        libc::sched_setscheduler(0, libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK, &raw const parameters)
    };
    set == 0
}
