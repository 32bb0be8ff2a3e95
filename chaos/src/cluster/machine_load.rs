//! How busy this machine is. An overloaded one gets less done: each cluster polls for longer, and clients that give up
//! slow logins try again.

use std::time::Duration;

use anyhow::Context;

/// The time over which [`has_idle_cpu`] measures.
const WINDOW: Duration = Duration::from_secs(2);
/// The cores have time for more work if they were idle for this part of it.
const IDLE_PART: u32 = 5;
/// The unit of `/proc/stat`.
const TICK: Duration = Duration::from_millis(10);

/// What all cores together have done since the boot.
#[derive(Debug, Clone, Copy)]
pub struct CpuTimes {
    /// The time that they have worked.
    pub busy: Duration,
    idle: Duration,
}

impl CpuTimes {
    /// Reads the present times.
    ///
    /// # Errors
    /// If `/proc/stat` cannot be read.
    pub fn read() -> anyhow::Result<Self> {
        let stat = std::fs::read_to_string("/proc/stat").context("read /proc/stat")?;
        let ticks: Vec<u32> = stat.split_whitespace().skip(1).map_while(|field| field.parse().ok()).collect();
        let [user, nice, system, idle, io_wait, interrupts, soft_interrupts] =
            ticks.first_chunk().context("/proc/stat has no CPU times")?.map(|count| TICK * count);
        Ok(Self { busy: user + nice + system + interrupts + soft_interrupts, idle: idle + io_wait })
    }
}

/// Watches the cores for a moment. Returns true if they have time for more work.
pub(crate) async fn has_idle_cpu() -> anyhow::Result<bool> {
    let before = CpuTimes::read()?;
    tokio::time::sleep(WINDOW).await;
    let after = CpuTimes::read()?;
    let (busy, idle) = (after.busy.saturating_sub(before.busy), after.idle.saturating_sub(before.idle));
    Ok(idle * IDLE_PART >= busy + idle)
}

/// Multiplies a timeout by the number of threads that now compete for each core.
pub(crate) fn stretch(timeout: Duration) -> Duration {
    let cores = rustix::thread::sched_getaffinity(None).map_or(1, |set| set.count());
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    timeout * (runnable(&load).unwrap_or_default() / cores.max(1)).max(1)
}

fn runnable(loadavg: &str) -> Option<u32> {
    loadavg.split(' ').nth(3)?.split_once('/')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_says_how_busy_the_machine_is() {
        assert_eq!(runnable("22.21 30.64 21.26 17/412 20833\n"), Some(17));
        assert!(runnable(&std::fs::read_to_string("/proc/loadavg").unwrap()) >= Some(1));
        assert!(CpuTimes::read().unwrap().busy > Duration::ZERO);
    }
}
