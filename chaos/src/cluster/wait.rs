//! Waits for a condition by checking it repeatedly.

use std::time::Duration;

use matriarch_dcs::Moment;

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
}
