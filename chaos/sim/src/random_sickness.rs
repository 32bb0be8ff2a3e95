//! Adds sick hosts, and faults right after a failover, to random scripts.

use super::random::RandomSequence;
use super::random_script::{ALL_START, NODES, after_pauses, is_calm};

/// Makes a host sick for a while. Often a second fault follows.
fn sickness(sequence: &mut RandomSequence) -> String {
    let (roll, node) = (sequence.roll(17), sequence.pick(&NODES));
    let host = sequence.pick(&["@leader", "@leader", node]);
    let (soon, later) = (sequence.roll(6000), sequence.roll(30));
    let second =
        sequence.pick(&["", "", "kill @leader", "kill-postmaster @leader", "switchover", "store down"]);
    let (redo, left) = (0x40 + sequence.roll(0x400), sequence.pick(&["", " leaving backends"]));
    let crash = format!("redo @leader {redo:x}\nkill-postmaster @leader{left}");
    let first = match roll {
        0 => format!("hang-disk {host}"),
        1 => format!("hang-disk {node}\n{}", sequence.pick(&["", "kill @leader", &crash])),
        2 => format!("stall {node}"),
        3 => NODES.map(|node| format!("stall {node}")).join("\n"),
        4 => format!("block-port {host}"),
        5 => format!("stop-checkpointer {host}\nkill {node}"),
        6 => format!("hang-archive @leader\n{}", sequence.pick(&["switchover", "stop @leader"])),
        7 => format!("fill {host}"),
        8 | 9 => format!("{}\nwait 1s\n{crash}", NODES.map(|node| format!("stall {node}")).join("\n")),
        10 => format!("{}\n{crash}", sequence.pick(&["damage-wal @leader", "fail @leader send-wal"])),
        11 | 12 => {
            let change = sequence.pick(&["switchover", "kill @leader", "restart @leader"]);
            format!("{change}\nawait promote 40s\nwait {}ms\n{ALL_START}\nkill @leader", soon / 4)
        }
        15 => NODES.map(|node| format!("report {node}")).join("\n"),
        13 | 14 => {
            let others = NODES.iter().filter(|other| **other != node).map(|other| format!("stall {other}"));
            let others = others.collect::<Vec<_>>().join("\n");
            format!("stall-replay {node}\n{others}\nwait 2s\nkill @leader\nkill-postmaster {node}")
        }
        _ => {
            return format!(
                "end-faults\nwait 40s\nsnapshot @leader\nwait {soon}ms\nrevert @leader\nwait {}s\n{ALL_START}\nwait 60s",
                later / 2
            );
        }
    };
    let cured = NODES.map(|node| format!("cure {node}\nmake-room {node}")).join("\n");
    format!("{first}\nwait {soon}ms\n{second}\nwait {later}s\n{cured}\nstore up\n{ALL_START}")
}

/// Adds sick hosts to one script in three.
pub(super) fn with_sickness(script: &str, seed: u64) -> String {
    let mut sequence = RandomSequence::new(seed, 12);
    if is_calm(script) || sequence.roll(3) != 0 {
        return script.to_owned();
    }
    after_pauses(script, &mut sequence, 4, sickness)
}
