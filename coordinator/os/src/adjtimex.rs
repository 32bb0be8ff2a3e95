//! Checks the system clock.

/// Returns true if the clock is synchronised. `None` if the kernel does not say.
#[allow(unsafe_code, reason = "no library offers adjtimex")]
pub fn is_synchronised() -> Option<bool> {
    // SAFETY: the structure contains only numbers, so zero is valid. `modes = 0` changes nothing.
    let state = unsafe {
        let mut clock: libc::timex = std::mem::zeroed();
        libc::adjtimex(&raw mut clock)
    };
    match state {
        -1 => None,
        state => Some(state != libc::TIME_ERROR),
    }
}
