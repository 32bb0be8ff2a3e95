//! Gives the nodes of random scripts tags and defects.

use super::operation::with_fault;
use super::random::RandomSequence;
use super::random_script::{NODES, after_pauses, is_calm};

/// Tags, each with a value and with the one that it gets later.
const TAGS: [(&str, &str, &str); 9] = [
    ("nofailover", "true", "null"),
    ("failover_priority", "0", "1"),
    ("failover_priority", "2", "2"),
    ("nosync", "true", "null"),
    ("sync_priority", "0", "1"),
    ("sync_priority", "2", "2"),
    ("clonefrom", "true", "true"),
    ("nostream", "true", "false"),
    ("replicatefrom", "n2", "null"),
];

/// Sets a tag, often with a fault. A tag that could keep the cluster from becoming whole is taken back later.
fn tag(sequence: &mut RandomSequence) -> String {
    let (node, (name, value, later)) =
        (sequence.pick(&NODES), TAGS[usize::try_from(sequence.roll(9)).unwrap_or(0)]);
    format!(
        "{}\ntag {node} {name}={later}",
        with_fault(sequence, &format!("tag {node} {name}={value}"), 8000)
    )
}

/// Adds tags to one script in four.
pub(super) fn with_tags(script: &str, seed: u64) -> String {
    let mut sequence = RandomSequence::new(seed, 31);
    if is_calm(script) || sequence.roll(4) != 0 {
        return script.to_owned();
    }
    after_pauses(script, &mut sequence, 6, tag)
}

/// Makes a member unfit for a while, often with a fault.
fn defect(sequence: &mut RandomSequence) -> String {
    let (node, kind) =
        (sequence.pick(&NODES), sequence.pick(&["collation", "collation", "library", "damaged_page"]));
    let fault = with_fault(sequence, &format!("unfit {node} {kind}"), 8000);
    format!("{fault}\nwait {}s\nfit {node}", sequence.roll(40))
}

/// Adds unfit members to one script in eight.
pub(super) fn with_defects(script: &str, seed: u64) -> String {
    let mut sequence = RandomSequence::new(seed, 76);
    if is_calm(script) || sequence.roll(8) != 0 {
        return script.to_owned();
    }
    after_pauses(script, &mut sequence, 4, defect)
}
