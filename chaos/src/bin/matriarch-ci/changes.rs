//! Asks git what has changed lately. A new clone does not know what was tested before, so the time decides.

use std::path::Path;
use std::process::Command;

use anyhow::Context;

/// The commits of this many seconds before the last one count as changes.
const RECENT: u64 = 12 * 3600;

/// The changed paths: first those that are not committed, then those of each recent commit.
pub fn newest_first() -> anyhow::Result<Vec<Vec<String>>> {
    let last: u64 = git(&["log", "-1", "--format=%ct"])?.trim().parse()?;
    let since = format!("--max-age={}", last.saturating_sub(RECENT));
    let mut changes = vec![paths(&git(&["diff", "-z", "--name-only", "HEAD"])?)];
    for commit in git(&["rev-list", &since, "HEAD"])?.lines() {
        changes.push(paths(&git(&["diff-tree", "-z", "-r", "--name-only", "--no-commit-id", commit])?));
    }
    Ok(changes)
}

/// A number from the hash of the last commit.
pub fn seed() -> anyhow::Result<u64> {
    Ok(u64::from_str_radix(git(&["rev-parse", "HEAD"])?.get(..5).unwrap_or_default(), 16)?)
}

/// A deleted file may have taken its area along.
fn paths(listed: &str) -> Vec<String> {
    listed.split_terminator('\0').filter(|path| Path::new(path).exists()).map(str::to_owned).collect()
}

fn git(args: &[&str]) -> anyhow::Result<String> {
    let ended = Command::new("git").args(args).output().context("run git")?;
    anyhow::ensure!(ended.status.success(), "git {args:?}: {}", String::from_utf8_lossy(&ended.stderr));
    Ok(String::from_utf8(ended.stdout)?)
}
