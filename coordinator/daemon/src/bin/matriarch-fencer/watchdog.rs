//! Maintains the kernel's watchdog, a device that resets the host if it gets no pings. It is pinged
//! only if its timeout ends before the lease deadline (docs/src/concepts/failover.md). So if the
//! fencer hangs, the host is reset in time.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

use matriarch_dcs::Moment;
use matriarch_fencing::deadline::{Deadline, Now};
use matriarch_fencing::protocol::{WatchdogSettings, WatchdogState};

use crate::watchdog_ioctl;

/// How long before the watchdog fires the instance is killed, so that the host need not be reset.
/// The value depends on the timeout.
const KILL_MARGIN: [Duration; 2] = [Duration::from_millis(150), Duration::from_millis(300)];
/// How long before its latest time a ping is sent.
const PING_MARGIN: Duration = Duration::from_millis(20);
/// Delay before a device is opened again.
const REOPEN_DELAY: Duration = Duration::from_secs(2);

/// The state of the watchdog.
#[derive(Default)]
pub struct Watchdog {
    settings: Option<WatchdogSettings>,
    open: Option<OpenWatchdog>,
    state: WatchdogState,
    tried: Option<Moment>,
}

struct OpenWatchdog {
    device: File,
    settings: WatchdogSettings,
    timeout: Duration,
    pinged: Moment,
    /// The lease deadline at the last ping.
    deadline_at_ping: Moment,
}

impl Watchdog {
    /// Sets the wanted device and timeout. `None` closes the watchdog.
    pub fn configure(&mut self, config: Option<WatchdogSettings>) {
        if self.settings != config {
            (self.settings, self.tried) = (config, None);
        }
        let is_other_device = |open: &OpenWatchdog| {
            self.settings.as_ref().is_none_or(|config| config.device != open.settings.device)
        };
        if self.open.as_ref().is_some_and(is_other_device) {
            self.close();
        }
    }

    /// The state for the daemon.
    pub fn state(&self) -> WatchdogState {
        self.state
    }

    /// Returns true if the device is open and needs pings.
    pub fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Maintains the watchdog for this deadline: opens the device, sets its timeout, and pings it
    /// if it then fires before the deadline.
    pub fn maintain(&mut self, deadline: Deadline, now: Now) {
        let Some(config) = &self.settings else { return };
        let wanted = Duration::from_secs(config.timeout.into());
        match &mut self.open {
            None => {
                let waits = self.tried.is_some_and(|tried| now.boot.since(tried) < REOPEN_DELAY);
                // Opening the device and setting its timeout both count as pings.
                if waits || !would_fire_in_time(wanted, deadline, now) {
                    return;
                }
                self.tried = Some(now.boot);
                self.state = match open(config.clone(), now) {
                    Ok(open) => {
                        let seconds = open.timeout.as_secs();
                        self.open = Some(open);
                        WatchdogState::Active(seconds)
                    }
                    Err(failure) => failure,
                };
            }
            Some(open)
                if open.settings.timeout != config.timeout && would_fire_in_time(wanted, deadline, now) =>
            {
                match open.set(config.clone(), now) {
                    Ok(()) => self.state = WatchdogState::Active(open.timeout.as_secs()),
                    Err(failure) => {
                        // With the old timeout it would get no more pings, and the instance would
                        // be killed before it fires.
                        self.close();
                        (self.state, self.tried) = (failure, Some(now.boot));
                    }
                }
            }
            Some(open) if open.is_due(deadline, now) && would_fire_in_time(open.timeout, deadline, now) => {
                self.state = match open.ping(deadline, now) {
                    Ok(()) => WatchdogState::Active(open.timeout.as_secs()),
                    Err(error) => failed(&error),
                };
            }
            Some(_) => {}
        }
    }

    /// Closes the watchdog. Call it only when no process can serve clients any more.
    pub fn close(&mut self) {
        if let Some(mut open) = self.open.take() {
            // If this fails, the watchdog will fire, and nothing can stop it.
            let _ = open.device.write_all(b"V");
        }
        (self.state, self.tried) = (WatchdogState::Off, None);
    }

    /// Returns true if the watchdog will fire soon.
    pub fn is_about_to_fire(&self, now: Moment) -> bool {
        self.open.as_ref().is_some_and(|open| now >= open.kill_time())
    }

    /// The latest time for the next check.
    pub fn next_check(&self, deadline: Option<Deadline>, now: Now) -> Option<Moment> {
        let (deadline, config) = (deadline?, self.settings.as_ref()?);
        let Some(open) = &self.open else {
            let again = self.tried? + REOPEN_DELAY;
            return would_fire_in_time(Duration::from_secs(config.timeout.into()), deadline, now)
                .then_some(again.max(now.boot));
        };
        let kill = open.kill_time();
        Some(open.next_ping(deadline).filter(|due| *due > now.boot).map_or(kill, |due| due.min(kill)))
    }
}

impl OpenWatchdog {
    /// When the instance is killed if no ping is possible: shortly before the watchdog resets the
    /// host.
    fn kill_time(&self) -> Moment {
        self.pinged + self.timeout.saturating_sub(kill_margin(self.timeout))
    }

    /// When the next ping is due: after half of the timeout, and once more at the latest time that
    /// the deadline allows.
    fn next_ping(&self, deadline: Deadline) -> Option<Moment> {
        let last = Moment(deadline.boot.0.saturating_sub(nanos(self.timeout + PING_MARGIN)));
        Some(last.min(self.pinged + self.timeout / 2)).filter(|due| *due > self.pinged)
    }

    /// Returns true if a ping is due: for each new deadline, and at the calculated time.
    fn is_due(&self, deadline: Deadline, now: Now) -> bool {
        self.deadline_at_ping != deadline.boot || self.next_ping(deadline).is_some_and(|due| now.boot >= due)
    }

    fn ping(&mut self, deadline: Deadline, now: Now) -> io::Result<()> {
        self.device.write_all(b"1")?;
        (self.pinged, self.deadline_at_ping) = (now.boot, deadline.boot);
        Ok(())
    }

    fn set(&mut self, config: WatchdogSettings, now: Now) -> Result<(), WatchdogState> {
        let timeout = if config.testing {
            self.device
                .write_all(format!("Ctimeout={}\n", config.timeout).as_bytes())
                .map(|()| config.timeout.into())
        } else {
            watchdog_ioctl::set_timeout(self.device.as_fd(), config.timeout)
        };
        self.settings = config;
        let seconds = timeout.map_err(|error| failed(&error))?;
        (self.timeout, self.pinged) = (Duration::from_secs(seconds), now.boot);
        if seconds > self.settings.limit.into() { Err(WatchdogState::TooLong(seconds)) } else { Ok(()) }
    }
}

fn open(config: WatchdogSettings, now: Now) -> Result<OpenWatchdog, WatchdogState> {
    // Do not block if the device is a named pipe without a reader.
    let device = OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(&config.device);
    let device = device.map_err(|error| failed(&error))?;
    let mut open = OpenWatchdog {
        device,
        settings: config.clone(),
        timeout: Duration::ZERO,
        pinged: now.boot,
        deadline_at_ping: Moment::default(),
    };
    match open.set(config, now) {
        Ok(()) => Ok(open),
        Err(failure) => {
            let _ = open.device.write_all(b"V");
            Err(failure)
        }
    }
}

/// Returns true if a ping now would make the watchdog fire before the deadline, on both clocks.
fn would_fire_in_time(timeout: Duration, deadline: Deadline, now: Now) -> bool {
    now.boot + timeout <= deadline.boot && now.raw.saturating_add(nanos(timeout)) <= deadline.raw
}

fn kill_margin(timeout: Duration) -> Duration {
    let [least, most] = KILL_MARGIN;
    (timeout / 20).clamp(least, most)
}

fn failed(error: &io::Error) -> WatchdogState {
    WatchdogState::Failed(error.raw_os_error().unwrap_or(libc::EIO))
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_instance_has_more_time_to_end_where_the_timeout_is_long() {
        let millis = |seconds| kill_margin(Duration::from_secs(seconds)).as_millis();
        assert_eq!([1, 5, 25].map(millis), [150, 250, 300]);
    }
}
