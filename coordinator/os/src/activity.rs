//! Tells a program that works for a long time from one that hangs, by the bytes that it reads and writes.

use std::fs;
use std::time::Duration;

use rustix::process::Pid;

/// How often the bytes are counted within the time limit.
const CHECKS: u32 = 4;
/// Fewer bytes between two checks are no work. The processes of a program may only tell each other that they live.
const MIN_BYTES: u64 = 1 << 20;

/// Returns when the processes of this group have hardly read or written for this time.
pub(crate) async fn until_idle(group: Option<Pid>, time: Duration) {
    let (mut before, mut idle_checks) = (0, 0);
    while idle_checks < CHECKS {
        tokio::time::sleep(time / CHECKS).await;
        let now = transferred(group);
        idle_checks = if now.abs_diff(before) < MIN_BYTES { idle_checks + 1 } else { 0 };
        before = now;
    }
}

/// Returns the bytes that the processes of this group and their ended children have read and written.
fn transferred(group: Option<Pid>) -> u64 {
    let of_process = |entry: fs::DirEntry| {
        // The group is the third field after the name. That of a kernel thread is 0.
        let status = fs::read_to_string(entry.path().join("stat")).ok()?;
        let own: i32 = status.rsplit_once(')')?.1.split_whitespace().nth(2)?.parse().ok()?;
        (own == group?.as_raw_nonzero().get()).then_some(())?;
        let counters = fs::read_to_string(entry.path().join("io")).ok()?;
        let bytes =
            counters.lines().filter_map(|line| line.strip_prefix("rchar: ").or(line.strip_prefix("wchar: ")));
        Some(bytes.filter_map(|number| number.parse::<u64>().ok()).sum::<u64>())
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(of_process).sum()
}
