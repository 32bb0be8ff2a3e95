//! Adds restores of the cluster to random scripts.

use super::random::RandomSequence;
use super::random_script::{ALL_START, HEARS, NODES, after_pauses, is_calm};

/// Restores the cluster or takes that back, often with a fault during one of its parts.
fn restore(sequence: &mut RandomSequence) -> String {
    let (roll, node) = (sequence.roll(12), sequence.pick(&NODES));
    let (soon, later, back) = (sequence.roll(1800), sequence.roll(40), sequence.roll(0x400));
    let accept = format!("restore --to {back:x}\nwait {}s\nrestore --accept", sequence.roll(5));
    let asked = match sequence.roll(3) {
        0 => format!("{accept}\nwait {}s\nrestore --undo", sequence.roll(30)),
        _ => accept,
    };
    let fault = match roll {
        0 | 1 => format!("kill-daemon @leader\nwait {}s\n{ALL_START}", sequence.roll(4)),
        2 => format!("kill-daemon @leader\nwait {later}s\n{ALL_START}"),
        3 | 4 => format!("kill @leader\nwait {later}s\n{ALL_START}"),
        5 => format!("partition @leader\nwait {later}s\nheal"),
        6 => "kill-postmaster @leader".to_owned(),
        7 => format!("switchover {node}"),
        8 => "cancel-operation".to_owned(),
        9 => format!("store saved\nwait {later}s\n{HEARS}store restored"),
        _ => String::new(),
    };
    format!("{asked}\nwait {soon}ms\n{fault}")
}

/// Adds restores of the cluster to one script in four.
pub(super) fn with_restores(script: &str, seed: u64) -> String {
    let mut sequence = RandomSequence::new(seed, 9);
    if is_calm(script) || sequence.roll(4) != 0 {
        return script.to_owned();
    }
    after_pauses(script, &mut sequence, 16, restore)
}
