//! Configures the Linux watchdog, which the fencer uses, and reports if it cannot be used.

use std::path::Path;
use std::time::Duration;

use matriarch_config::WatchdogMode;
use matriarch_dcs::{Moment, authority};
use matriarch_fencing::protocol::{FencerCommand, WatchdogSettings, WatchdogState};

use crate::lease::fencer::FencerClient;

/// Time that is reserved between a renewal and the ping to the device.
const PING_MARGIN: Duration = Duration::from_millis(500);
/// After a failure, the device counts as unusable for this time.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(30);

/// The configured watchdog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedWatchdog {
    /// Settings for the fencer.
    pub settings: WatchdogSettings,
    /// True if Postgres must not accept writes without a watchdog.
    pub required: bool,
    /// The setting `loop_wait`. Patroni logs the difference between the timeout and it.
    pub loop_wait: Duration,
    /// Time until the watchdog must be active. The first ping may have to wait for a renewal.
    pub time_limit: Duration,
}

/// Returns the watchdog for a lease of `ttl`, or `None` if it is off. `store_clock` is the clock
/// error of the store, in parts per million.
///
/// The timeout is that of Patroni: `ttl - safety_margin`, or half of `ttl` if the margin is -1 or
/// leaves less than a third. It is limited, so that the watchdog fires before the hard deadline.
pub fn wanted(
    section: &matriarch_config::WatchdogConfig,
    ttl: Duration,
    loop_wait: Duration,
    store_clock: u64,
) -> Option<WantedWatchdog> {
    if section.mode == WatchdogMode::Off {
        return None;
    }
    let seconds = ttl.as_secs();
    let hard = authority(ttl, Moment(0), store_clock).hard.since(Moment(0));
    let limit = hard.saturating_sub(PING_MARGIN).as_secs().max(1);
    let left = u64::try_from(section.safety_margin).map_or(0, |margin| seconds.saturating_sub(margin));
    let timeout = if left * 3 < seconds { seconds / 2 } else { left };
    let to_u16 = |seconds: u64| u16::try_from(seconds).unwrap_or(u16::MAX);
    Some(WantedWatchdog {
        settings: WatchdogSettings {
            device: section.device.clone(),
            testing: section.testing,
            timeout: to_u16(timeout.clamp(1, limit)),
            limit: to_u16(limit),
        },
        required: section.mode == WatchdogMode::Required,
        loop_wait,
        time_limit: ttl * 2 / 5,
    })
}

impl FencerClient {
    /// Sets the watchdog that the fencer uses while it is armed.
    pub fn set_watchdog(&self, wanted: Option<WantedWatchdog>) {
        let mut state = self.state();
        if state.watch != wanted {
            state.watch = wanted;
            state.refused = None;
            state.send(&state.command(), false);
        }
    }

    /// Returns why this node may not lead, if a required watchdog cannot be used.
    pub fn without_watchdog(&self) -> Option<String> {
        let reported = self.reports.borrow().map(|report| report.watch).unwrap_or_default();
        let state = self.state();
        let wanted = state.watch.as_ref().filter(|wanted| wanted.required)?;
        let device = &wanted.settings.device;
        let refused = state.refused.filter(|(when, _)| Moment::now().since(*when) < PAUSE_AFTER_FAILURE);
        match (reported, refused) {
            (WatchdogState::Active(_), _) => None,
            (WatchdogState::Off, None) => {
                access_error(device).map(|error| message(device, WatchdogState::Failed(error)))
            }
            (WatchdogState::Off, Some((_, watch))) | (watch, _) => Some(message(device, watch)),
        }
    }

    /// Logs why this node may not lead without its watchdog, once for each reason.
    pub fn log_missing_watchdog(&self) {
        let why = self.without_watchdog();
        let mut state = self.state();
        if state.complained != why {
            match &why {
                Some(why) => tracing::error!("this node cannot lead: {why}"),
                None => tracing::info!("the watchdog can be used: this node may lead"),
            }
            state.complained = why;
        }
    }

    /// Logs a change of the watchdog's state.
    pub(crate) fn log_change(&self, before: WatchdogState, now: WatchdogState) {
        if before == now {
            return;
        }
        let mut state = self.state();
        let Some(wanted) = state.watch.clone() else { return };
        let device = wanted.settings.device.display();
        match now {
            WatchdogState::Active(seconds) => {
                let became = if matches!(before, WatchdogState::Active(_)) { "updated" } else { "activated" };
                let slack = i128::from(seconds) - i128::from(wanted.loop_wait.as_secs());
                tracing::info!(
                    "Linux watchdog device at {device} {became} with {seconds} second timeout, timing slack {slack} seconds"
                );
                state.refused = None;
            }
            WatchdogState::Off if matches!(before, WatchdogState::Active(_)) => {
                tracing::info!("Linux watchdog device at {device} is switched off");
            }
            // It was not active before.
            WatchdogState::Off => {}
            WatchdogState::TooLong(_) | WatchdogState::Failed(_) if wanted.required => {
                state.refused = Some((Moment::now(), now));
            }
            WatchdogState::TooLong(seconds) => tracing::warn!(
                "Watchdog timeout {seconds} seconds does not ensure safe termination within {} seconds: it is not used",
                wanted.settings.limit
            ),
            WatchdogState::Failed(error) => tracing::debug!(
                "Could not activate Linux watchdog device at {device}: {}",
                std::io::Error::from_raw_os_error(error)
            ),
        }
    }
}

impl super::FencerClientState {
    pub(crate) fn command(&self) -> FencerCommand {
        FencerCommand::Watch(self.watch.as_ref().map(|wanted| wanted.settings.clone()))
    }
}

/// Returns why the device cannot be used now. Does not open the device, because that would start
/// it.
pub fn why_unusable(section: &matriarch_config::WatchdogConfig) -> Option<String> {
    access_error(&section.device).map(|error| message(&section.device, WatchdogState::Failed(error)))
}

/// Returns the error that a write to the device would give.
fn access_error(device: &Path) -> Option<i32> {
    rustix::fs::access(device, rustix::fs::Access::WRITE_OK).err().map(rustix::io::Errno::raw_os_error)
}

fn message(device: &Path, watch: WatchdogState) -> String {
    let why = match watch {
        WatchdogState::TooLong(seconds) => {
            return format!(
                "watchdog.mode is required, and the shortest timeout of {} is {seconds} s, which is longer than the lease \
                 allows: use another device, or a longer ttl",
                device.display()
            );
        }
        WatchdogState::Failed(error) => std::io::Error::from_raw_os_error(error).to_string(),
        WatchdogState::Off | WatchdogState::Active(_) => "it does not answer".to_owned(),
    };
    format!(
        "watchdog.mode is required, and {} cannot be used: {why}; load its driver (modprobe softdog), let the daemon's \
         user write to it, or set watchdog.mode to automatic",
        device.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeouts(ttl: u64, safety_margin: i64) -> (u16, u16) {
        let mode = WatchdogMode::Automatic;
        let section = matriarch_config::WatchdogConfig {
            mode,
            device: "/dev/watchdog".into(),
            safety_margin,
            testing: false,
        };
        let ttl = Duration::from_secs(ttl);
        let request = wanted(&section, ttl, ttl, matriarch_dcs::ETCD_CLOCK).unwrap().settings;
        (request.timeout, request.limit)
    }

    /// P214: uses the timeout of Patroni if it is safe.
    #[test]
    fn the_timeout_is_patronis_as_far_as_it_fires_before_the_deadline() {
        assert_eq!(timeouts(20, 5), (15, 17));
        assert_eq!(timeouts(30, 5), (25, 26));
        assert_eq!(timeouts(30, -1), (15, 26));
        assert_eq!(timeouts(30, 0), (26, 26), "without a margin it would fire after the deadline");
        assert_eq!(timeouts(10, 5), (5, 8));
        assert_eq!(timeouts(5, 5), (2, 3), "the default margin leaves nothing of a short lease");
        assert_eq!(timeouts(2, 5), (1, 1));
        assert_eq!(timeouts(1_000_000, 5).0, u16::MAX);
    }
}
