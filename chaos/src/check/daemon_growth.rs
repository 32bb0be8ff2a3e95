//! Invariant: the memory and the descriptors of a daemon stop growing, and a daemon that is spared lives on.
//! A young daemon grows while it fills its bounded caches, so only a long life is judged.

use crate::check::history::{DaemonUsage, RunHistory};
use crate::check::{CheckVerdict, at, name};

const INVARIANT: &str = "daemons stop growing";
/// The shortest life that is judged, in minutes.
const LONG_LIFE: u64 = 55;
/// How much the heap may grow from the third to the last quarter of a life, in percent.
const HEAP_GROWTH: u64 = 10;
/// The same for the descriptors, as a number. A leader has more than a standby.
const MORE_DESCRIPTORS: u64 = 10;

/// Judges the daemon that lived longest.
#[must_use]
pub fn judge(history: &RunHistory) -> CheckVerdict {
    let lives = || {
        let all = history.usage.iter();
        all.flat_map(|(node, all)| all.chunk_by(|one, next| one.pid == next.pid).map(|life| (*node, life)))
    };
    let Some((node, life)) =
        lives().max_by_key(|(node, life)| (life.len(), Some(*node) == history.schedule.spared))
    else {
        return CheckVerdict::not_checked(INVARIANT, "no daemon was measured");
    };
    let again = lives().filter(|(node, _)| Some(*node) == history.schedule.spared).skip(1);
    let mut complaints: Vec<String> = again
        .filter_map(|(node, life)| {
            Some(format!("{} was spared, but has a new daemon at {}", name(node), at(life.first()?.at)))
        })
        .collect();
    let minutes = life.first().zip(life.last()).map_or(0, |(first, last)| (last.at - first.at) / 60_000_000);
    let (heap, descriptors) =
        (quarters(life, |usage| usage.heap_kib), quarters(life, |usage| usage.descriptors));
    let words = format!(
        "{} in the quarters of {minutes} minutes: {heap:?} kB, {descriptors:?} descriptors",
        name(node)
    );
    if minutes < LONG_LIFE && complaints.is_empty() {
        return CheckVerdict::not_checked(INVARIANT, words);
    }
    if matches!(heap, [.., third, last] if last * 100 > third * (100 + HEAP_GROWTH))
        || matches!(descriptors, [.., third, last] if last > third + MORE_DESCRIPTORS)
    {
        complaints.push(words.clone());
    }
    CheckVerdict::of(INVARIANT, complaints, words)
}

/// The median of each quarter of a life.
fn quarters(life: &[DaemonUsage], value: fn(&DaemonUsage) -> u64) -> [u64; 4] {
    [0, 1, 2, 3].map(|quarter| {
        let part = life.iter().skip(life.len() * quarter / 4).take(life.len().div_ceil(4));
        let mut values: Vec<u64> = part.map(value).collect();
        values.sort_unstable();
        values.get(values.len() / 2).copied().unwrap_or_default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{CheckOutcome, bad_history};

    #[test]
    fn a_leak_is_found_and_a_full_cache_is_none() {
        let finding = |minutes, of: fn(u64) -> (i32, u64, u64)| {
            let mut history = bad_history::valid_history();
            history.schedule.spared = Some(0);
            let usage = (0..minutes).map(|minute| {
                let (pid, heap_kib, descriptors) = of(minute);
                DaemonUsage { at: minute * 60_000_000, pid, heap_kib, descriptors }
            });
            history.usage.insert(0, usage.collect());
            judge(&history).finding
        };
        assert_eq!(finding(60, |minute| (1, 4_400 + 300 * minute.min(25), 40)), CheckOutcome::Kept);
        assert_eq!(finding(20, |minute| (1, 4_400 + 300 * minute, 40)), CheckOutcome::Silent);
        assert_eq!(finding(60, |minute| (1, 4_400 + 100 * minute, 40)), CheckOutcome::Broken);
        assert_eq!(finding(60, |minute| (1, 4_400, 40 + minute)), CheckOutcome::Broken);
        assert_eq!(finding(20, |minute| (i32::from(minute > 9), 4_400, 40)), CheckOutcome::Broken);
    }
}
