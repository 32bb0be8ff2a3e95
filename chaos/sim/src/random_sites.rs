//! Puts the nodes of random scripts into sites, and adds the loss of a site.

use super::random::RandomSequence;
use super::random_script::{ALL_START, NODES, after_pauses, is_calm};

/// The site of each node.
const LAYOUTS: [&str; 5] = ["aabb", "aabb", "abab", "abcc", "aaab"];
const POLICIES: [&str; 8] = [
    "prefer_remote",
    "prefer_remote",
    "prefer_remote",
    "remote_only",
    "balanced",
    "prefer_local",
    "local_only",
    "any",
];

/// Loses a site for a while, often with a second fault.
fn disaster(sequence: &mut RandomSequence) -> String {
    let node = sequence.pick(&NODES);
    let (host, soon, later) = (sequence.pick(&["@leader", node]), sequence.roll(4000), sequence.roll(40));
    let first = match sequence.roll(8) {
        0..=2 => format!("kill-site {host}"),
        3 | 4 => format!("partition-site {host}"),
        5 => format!("partition-site {host} with store"),
        6 => format!("switchover site {}", sequence.pick(&["a", "b", "c"])),
        _ => format!("set synchronous_cross_site={}", sequence.pick(&POLICIES)),
    };
    let second =
        sequence.pick(&["", "", "", "kill @leader", "kill-site @leader", "heal", "store leader-dies"]);
    format!("{first}\nwait {soon}ms\n{second}\nwait {later}s\nheal\n{ALL_START}")
}

/// Adds sites to one script in three.
pub(super) fn with_sites(script: &str, seed: u64) -> String {
    let mut sequence = RandomSequence::new(seed, 14);
    let Some((cluster, rest)) = script.split_once('\n').filter(|_| !is_calm(script) && sequence.roll(3) == 0)
    else {
        return script.to_owned();
    };
    let layout = NODES.iter().zip(sequence.pick(&LAYOUTS).chars());
    let sites: Vec<String> = layout.map(|(node, site)| format!("site {node} {site}")).collect();
    let (sites, policy) = (sites.join("\n"), sequence.pick(&POLICIES));
    let rest = after_pauses(rest, &mut sequence, 4, disaster);
    format!("{cluster}\n{sites}\nset synchronous_cross_site={policy}\n{rest}")
}
