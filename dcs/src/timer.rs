//! A timer that also counts suspend, like the clock of the lease (Linux timerfd). After a suspend
//! it fires at once, while the timers of the runtime would wait longer.
//!
//! It also wakes its thread only once for each use. A timer of the runtime does it twice after 64 ms or more.

use std::io;
use std::time::Duration;

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::net::unix::pipe::Receiver;

use crate::Moment;

/// How often the clock is checked if the kernel has no such timer. The timers of the runtime stop
/// during suspend, the deadline does not.
const LONGEST_SLEEP: Duration = Duration::from_millis(250);

/// One timer.
pub struct SuspendTimer(Option<Receiver>);

impl Default for SuspendTimer {
    fn default() -> Self {
        Self::new()
    }
}

impl SuspendTimer {
    /// Creates a timer in the current runtime, without setting it.
    #[must_use]
    pub fn new() -> Self {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let made = timerfd_create(TimerfdClockId::Boottime, flags).map_err(Into::into);
        // The runtime has no type for such a timer. That of a pipe can wait for each descriptor, without unsafe code.
        let made = made.and_then(Receiver::from_owned_fd_unchecked);
        if let Err(error) = &made {
            tracing::warn!(
                "no timer is available that counts time spent in suspend ({error}): the clock is watched instead"
            );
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
async fn wait_for_expiry(timer: &Receiver, end: Moment) -> io::Result<()> {
    let nanos = i64::try_from(end.0.max(1)).unwrap_or(i64::MAX);
    let value = Timespec { tv_sec: nanos / 1_000_000_000, tv_nsec: nanos % 1_000_000_000 };
    let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value: value };
    // Setting the timer also clears an earlier expiry.
    timerfd_settime(timer, TimerfdTimerFlags::ABSTIME, &once)?;
    loop {
        timer.readable().await?;
        // It can still be readable from an earlier expiry. After `WouldBlock`, the runtime waits for the next one.
        let check = || if Moment::now() >= end { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) };
        if timer.try_io(check).is_ok() {
            return Ok(());
        }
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
