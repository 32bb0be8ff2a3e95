//! A timer that also counts suspend, like the clock of the lease (Linux timerfd). After a suspend
//! it fires at once, while the timers of the runtime would wait longer.
//!
//! It also wakes the daemon only once for each use. [`is_synchronised`] checks the system clock.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use dcs::Moment;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// How often the clock is checked if the kernel has no such timer. The timers of the runtime stop
/// during suspend, the deadline does not.
const LONGEST_SLEEP: Duration = Duration::from_millis(250);

/// One timer.
pub struct SuspendTimer(Option<AsyncFd<OwnedFd>>);

impl Default for SuspendTimer {
    fn default() -> Self {
        Self::new()
    }
}

impl SuspendTimer {
    /// Creates a timer in the current runtime, without setting it.
    pub fn new() -> Self {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let made = timerfd_create(TimerfdClockId::Boottime, flags).map_err(Into::into).and_then(register);
        if let Err(error) = &made {
            tracing::warn!("there is no timer that counts suspend ({error}): the clock is watched instead");
        }
        Self(made.ok())
    }

    /// Returns at `end`, or at once if it has passed. Only the last call counts.
    pub async fn at(&self, end: Moment) {
        if let Some(timer) = &self.0
            && wait_for_expiry(timer, end).await.is_ok()
        {
            return;
        }
        loop {
            let left = Moment::now().until(end);
            if left.is_zero() {
                return;
            }
            tokio::time::sleep(left.min(LONGEST_SLEEP)).await;
        }
    }
}

/// Sets the timer and waits for it.
async fn wait_for_expiry(timer: &AsyncFd<OwnedFd>, end: Moment) -> io::Result<()> {
    let nanos = i64::try_from(end.0.max(1)).unwrap_or(i64::MAX);
    let value = Timespec { tv_sec: nanos / 1_000_000_000, tv_nsec: nanos % 1_000_000_000 };
    let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value: value };
    // Setting the timer also clears an earlier expiry.
    timerfd_settime(timer.get_ref(), TimerfdTimerFlags::ABSTIME, &once)?;
    loop {
        let mut guard = timer.readable().await?;
        if Moment::now() >= end {
            guard.retain_ready();
            return Ok(());
        }
        guard.clear_ready();
    }
}

/// Registers a descriptor with the current runtime, so that a task can wait until it is readable.
#[allow(unsafe_code, reason = "tokio offers no safe way to register a foreign descriptor")]
pub fn register(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: the `AsyncFd` owns the open descriptor until both are dropped. `as_raw_fd` always
    // returns the same number, and the descriptor is never taken out.
    unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }.map_err(Into::into)
}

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
#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_alarm_goes_off_when_it_was_last_set_for_and_not_before() {
        for alarm in [SuspendTimer::new(), SuspendTimer(None)] {
            alarm.at(Moment::default()).await;
            for _ in 0..3 {
                let end = Moment::now() + Duration::from_millis(20);
                alarm.at(end).await;
                assert!(Moment::now() >= end);
            }
        }
    }
}
