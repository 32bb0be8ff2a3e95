//! Checks a condition repeatedly: until it is true, or to see that it stays true.

use std::time::Duration;

use anyhow::Context;
use matriarch_dcs::Moment;

use crate::cluster::poll_sessions::{OF_WAIT, PollSessions};

/// The shortest interval between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The longest interval. A long wait checks less often, to leave CPU time for other processes.
const LONGEST_INTERVAL: Duration = Duration::from_millis(250);
/// A check is slow if the machine is busy, and each login keeps it so. The next one then waits this many times as long
/// as the last one took, up to the second value.
const REST: (u32, Duration) = (4, Duration::from_millis(500));

/// Calls `probe` until it returns a value. Its errors count as "not yet".
///
/// # Errors
/// If there is no value after `limit`. The message contains the last error.
pub async fn until<T>(
    limit: Duration,
    what: &str,
    mut probe: impl AsyncFnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let began = Moment::now();
    let deadline = began + limit;
    let checks = async {
        loop {
            let asked = Moment::now();
            let looked = probe().await;
            if let Ok(Some(value)) = looked {
                return Ok(value);
            }
            if Moment::now() > deadline {
                let last = looked.err().map(|err| format!(" (last: {err:#})")).unwrap_or_default();
                anyhow::bail!("waited {limit:?} for {what}, in vain{last}");
            }
            let interval = (Moment::now().since(began) / 20).clamp(POLL_INTERVAL, LONGEST_INTERVAL);
            tokio::time::sleep(interval.max((Moment::now().since(asked) * REST.0).min(REST.1))).await;
        }
    };
    OF_WAIT.scope(PollSessions::default(), checks).await
}

/// Calls `probe` again and again for the time `span`, and at least once after it.
///
/// # Errors
/// As soon as it returns false or an error. A probe that cannot look has not seen that nothing happened.
pub async fn holds_for(
    span: Duration,
    what: &str,
    mut probe: impl AsyncFnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let began = Moment::now();
    loop {
        let passed = Moment::now().since(began);
        let holds =
            probe().await.with_context(|| format!("{what}: it could not be checked after {passed:?}"))?;
        anyhow::ensure!(holds, "{what}: not true after {passed:?}");
        if passed >= span {
            return Ok(());
        }
        tokio::time::sleep((span / 20).clamp(POLL_INTERVAL, LONGEST_INTERVAL)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_condition_holds_only_if_each_probe_has_seen_it() {
        let with_second = async |second: fn() -> anyhow::Result<bool>| {
            let mut probes = [Ok(true), second()].into_iter();
            holds_for(POLL_INTERVAL * 3, "it", async || probes.next().unwrap_or(Ok(true))).await.is_ok()
        };
        assert!(with_second(|| Ok(true)).await);
        assert!(!with_second(|| Ok(false)).await);
        assert!(!with_second(|| anyhow::bail!("no answer")).await);
    }
}
