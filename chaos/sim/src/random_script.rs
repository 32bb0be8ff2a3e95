//! Creates random scripts from verbs that scenarios can use too. Each script has only some kinds of
//! faults, so that some scripts contain many faults of one kind (swarm testing).

use super::credentials::with_new_passwords;
use super::member_removal::with_removals;
use super::operation::with_rolling_restarts;
use super::random::RandomSequence;
use super::random_restores::with_restores;
use super::random_sickness::with_sickness;
use super::random_sites::with_sites;
use super::random_tags::{with_defects, with_tags};
use super::upgrade::with_upgrades;
use super::{World, script};

/// Names in scripts. Lines for nodes that the cluster does not have are ignored.
pub(super) const NODES: [&str; 4] = ["n1", "n2", "n3", "n4"];
const JOBS: [&str; 12] = [
    "promote",
    "start",
    "restart-in-place",
    "rewind",
    "clone",
    "checkpoint",
    "handover",
    "stop",
    "kill-stop",
    "recover",
    "initdb",
    "first-start",
];

const MODES: [&str; 8] = [
    "synchronous_mode=on",
    "synchronous_mode=quorum",
    "synchronous_mode=off",
    "synchronous_mode_strict=true",
    "synchronous_mode_strict=false",
    "synchronous_node_count=2",
    "failsafe_mode=true",
    "failsafe_mode=false",
];

/// Kinds of faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FaultFamily {
    Crashes,
    Stops,
    Sleeps,
    Clocks,
    Links,
    Lines,
    Store,
    Keys,
    Postgres,
    Jobs,
    Operators,
    Modes,
    Disks,
    Commits,
}

const FAMILIES: [FaultFamily; 14] = [
    FaultFamily::Crashes,
    FaultFamily::Stops,
    FaultFamily::Sleeps,
    FaultFamily::Clocks,
    FaultFamily::Links,
    FaultFamily::Lines,
    FaultFamily::Store,
    FaultFamily::Keys,
    FaultFamily::Postgres,
    FaultFamily::Jobs,
    FaultFamily::Operators,
    FaultFamily::Modes,
    FaultFamily::Disks,
    FaultFamily::Commits,
];

/// The leader must be reachable before its key is deleted. Otherwise acknowledged commits are not
/// guaranteed.
pub(super) const HEARS: &str = "heal\nstore up\nwait 4s\n";

/// Returns the script lines for one fault of this kind.
fn event(kind: FaultFamily, sequence: &mut RandomSequence) -> String {
    let (node, other) = (sequence.pick(&NODES), sequence.pick(&["n1", "n2", "n3", "n4", "store"]));
    let roll = sequence.roll(12);
    match kind {
        FaultFamily::Crashes => match roll {
            0..=2 => format!("kill {node}"),
            3..=6 => format!("start {node}"),
            7 => format!("kill-postmaster {node}"),
            8 => format!("kill-postmaster {node} leaving backends"),
            9 => format!("kill-daemon {node}"),
            10 => format!("kill-daemon {node}\nwait 2s\nstart {node}"),
            _ => format!("kill-fencer {node}"),
        },
        FaultFamily::Stops => match roll {
            0..=2 => format!("stop-daemon {node}"),
            3 => format!("stop-lease {node}"),
            4 => format!("stop-loop {node}"),
            5 => format!("stop-fencer {node}"),
            6 => format!("stop-daemon {node}\nwait {}ms\ncontinue {node}", sequence.roll(3000)),
            _ => format!("continue {node}"),
        },
        FaultFamily::Sleeps => match roll {
            0..=3 => format!("sleep {node} {}ms", sequence.roll(2500)),
            4..=9 => format!("sleep {node} {}s", 1 + sequence.roll(90)),
            _ => format!("halt {node} {}s", 1 + sequence.roll(60)),
        },
        FaultFamily::Clocks => match roll {
            0..=3 => {
                format!(
                    "slew {node} {}{}",
                    if sequence.roll(2) == 0 { "-" } else { "" },
                    sequence.roll(100_001)
                )
            }
            4..=6 => {
                format!("wall {node} {}{}", if sequence.roll(2) == 0 { "-" } else { "" }, sequence.roll(3600))
            }
            7 | 8 => format!("slew {node} {}", sequence.roll(200)),
            _ => broken_clock(sequence.pick(&["@leader", node]), sequence),
        },
        FaultFamily::Links => links(roll, node, other, sequence),
        FaultFamily::Lines => match roll {
            0..=2 => format!("loses {node} {}", sequence.roll(40)),
            3 => format!("loses {node} 0"),
            4 => format!("far {node} {}s", sequence.roll(20)),
            5 => format!("far {node} 0s"),
            6 if sequence.roll(8) == 0 => {
                format!("store late 5000\nwait {}s\nstore late 0", sequence.roll(15))
            }
            6 => format!("store late {}", sequence.roll(600)),
            7 | 8 => "store late 0".to_owned(),
            9 => format!("store watches-lag {}s", sequence.roll(30)),
            _ => "store watches-lag 0s".to_owned(),
        },
        FaultFamily::Store => match roll {
            0..=2 => "store leader-dies".to_owned(),
            3 => "store down".to_owned(),
            4..=6 => "store up".to_owned(),
            7 => "store full".to_owned(),
            8 => "store has-space".to_owned(),
            9 => format!("store down\nwait {}s\nstore up", 60 + sequence.roll(60)),
            _ => format!("{HEARS}store jumps {}s", 1 + sequence.roll(10)),
        },
        FaultFamily::Keys => match roll {
            0..=2 => format!("{HEARS}delete-leader-key"),
            3..=5 => format!("{HEARS}revoke {node}"),
            6 => format!("{HEARS}store leader-dies\nrevoke {node}"),
            7 => format!("{HEARS}wipe-store"),
            8 => {
                format!("{HEARS}overwrite-leader-key {node}\nwait {}s\ndelete-leader-key", sequence.roll(20))
            }
            9 => "store saved".to_owned(),
            10 => backup(sequence),
            _ => format!("forget-member {node}"),
        },
        FaultFamily::Postgres => postgres(roll, node, other, sequence),
        FaultFamily::Jobs => match roll {
            // Do not delay immediate stops: the hard deadline handles these.
            0..=4 => format!("slow {node} {} {}s", sequence.pick(&JOBS[..8]), 1 + sequence.roll(20)),
            5 => format!("crash-on-start {node} {}", 1 + sequence.roll(4)),
            _ => format!("fail {node} {}", sequence.pick(&JOBS)),
        },
        FaultFamily::Operators => operators(roll, node, sequence),
        FaultFamily::Modes => match roll {
            0 => format!(
                "withhold {node} a setting that does not work here\nwait {}s\nwithhold {node}",
                sequence.roll(30)
            ),
            _ => format!("set {}", sequence.pick(&MODES)),
        },
        FaultFamily::Disks => disks(roll, node, sequence),
        FaultFamily::Commits => commits(roll, node, other, sequence),
    }
}

/// Lets the clocks of a host run up to 100 times too slowly or 10 times too fast, while the leader loses
/// the store or all links. Sometimes the main loop of a member hangs too.
/// Two servers may then take writes, but no confirmed commit may be lost.
fn broken_clock(node: &str, sequence: &mut RandomSequence) -> String {
    let speed = match sequence.roll(2) {
        0 => format!("-{}", 100_001 + sequence.roll(890_000)),
        _ => format!("{}", 100_001 + sequence.roll(8_900_000)),
    };
    let cut = sequence.pick(&["cut @leader store", "partition @leader", "deafen store @leader", ""]);
    let hangs = if sequence.roll(4) == 0 { sequence.pick(&NODES) } else { "none" };
    let (soon, later) = (sequence.roll(15_000), sequence.roll(30_000));
    let repaired = NODES.map(|node| format!("slew {node} 0")).join("\n");
    format!(
        "slew {node} {speed}\n{cut}\nwait {soon}ms\nstop-loop {hangs}\nwait {later}ms\n{repaired}\ncontinue {hangs}\nheal"
    )
}

/// Restores a backup of the store. In half of the cases another member was promoted since.
fn backup(sequence: &mut RandomSequence) -> String {
    if sequence.roll(2) == 0 {
        return format!("{HEARS}store restored");
    }
    let (later, away) = (sequence.roll(60), sequence.roll(20));
    format!("store saved\nkill @leader\nwait {later}s\n{HEARS}store restored\nwait {away}s\n{ALL_START}")
}

/// Returns faults of disks: interrupted rewinds, restored copies, unreadable or incomplete data.
fn disks(roll: u64, node: &str, sequence: &mut RandomSequence) -> String {
    match roll {
        0..=2 => rewind_and("kill @rewind", sequence),
        3 => rewind_and("kill-daemon @rewind", sequence),
        4 | 5 => rewind_and("kill @leader", sequence),
        6 => match sequence.roll(3) {
            0 => format!("unreadable {node}\nwait {}s\nreadable {node}", sequence.roll(30)),
            1 => format!("unseen {node}\nwait {}s\nseen {node}", sequence.roll(30)),
            _ => "damage @leader".to_owned(),
        },
        7 => format!("kill {node}\nrestore {node} from @leader\nwait {}s\nstart {node}", sequence.roll(5)),
        // In a synchronous mode only the operator could help if the daemon died before it restored
        // the sync record.
        8 => format!(
            "set synchronous_mode=off\nwait 3s\ntorn n2\nkill @leader\nwait {}s\n{ALL_START}",
            sequence.roll(90)
        ),
        9 if sequence.roll(2) == 0 => format!("lock-out {node}\nwait {}s\nlet-in {node}", sequence.roll(30)),
        9 => format!("suspend {node}\nwait {}s\nrespond {node}", sequence.roll(30)),
        10 => "unrewindable @leader\npartition @leader\nwait 40s\nheal".to_owned(),
        _ => format!("kill @leader\nwait 1s\nwipe-store\nwait 20s\n{ALL_START}"),
    }
}

pub(super) const ALL_START: &str = "start n1\nstart n2\nstart n3\nstart n4";

/// Rewinds an old leader slowly, and runs `what` during the rewind.
fn rewind_and(what: &str, sequence: &mut RandomSequence) -> String {
    let slow: String = NODES.iter().map(|node| format!("slow {node} rewind 6s\n")).collect();
    let (later, away) = (sequence.roll(5000), sequence.roll(20));
    format!(
        "{slow}partition @leader\nwait 40s\nheal\nawait rewind 20s\nwait {later}ms\n{what}\nwait {away}s\n{ALL_START}"
    )
}

/// Returns faults at a bad moment for commits: the standby that has them dies with the leader, the
/// store returns after the lease has ended, or a write of the sync record is late.
fn commits(roll: u64, node: &str, other: &str, sequence: &mut RandomSequence) -> String {
    let (soon, later) = (sequence.roll(1500), sequence.roll(40));
    let ends = format!("wait {later}s\nheal\n{ALL_START}");
    match roll {
        0..=2 => format!(
            "cut-wal @leader {node}\nwait {soon}ms\nkill @leader\nkill {other}\nwait 1s\nheal\n{ends}"
        ),
        3..=5 => format!(
            "set synchronous_mode=on\nstore down\nwait {}s\nstore up\nwait {soon}ms\npartition @leader\nwait {}ms\nkill @leader\n{ends}",
            10 + later,
            sequence.roll(500)
        ),
        6 | 7 => format!(
            "slow {node} promote 20s\nkill @leader\nawait promote 40s\npartition @promote\nwait 40s\n{ends}\n\
             slow {node} promote 100ms"
        ),
        8..=10 => format!(
            "set synchronous_mode=on\nset synchronous_node_count=2\nkill {node}\nwait 20s\nstart {node}\nwait {soon}ms\n\
             store watches-lag 20s\nstore mutes-write\nwait {}ms\ncut-wal @leader {node}\nwait 10s\n\
             store watches-lag 0s\n{ends}",
            sequence.roll(8000)
        ),
        _ => format!(
            "far {node} {later}s\nset {}\nwait {soon}ms\nkill @leader\n{ends}\nfar {node} 0s",
            sequence.pick(&MODES)
        ),
    }
}

fn links(roll: u64, node: &str, other: &str, sequence: &mut RandomSequence) -> String {
    match roll {
        0 => format!("partition {node}"),
        1 => format!("cut {node} store"),
        2 => format!("cut {node} {other}"),
        3 if other != "store" => format!("cut-wal {node} {other}"),
        4 if other != "store" => format!("cut-rest {node} {other}"),
        5 => format!("deafen store {node}"),
        6 => format!("deafen {node} {other}"),
        7 => {
            format!("flap {} {}s 4", sequence.pick(&["@leader", node]), 1 + sequence.roll(15))
        }
        _ => "heal".to_owned(),
    }
}

fn postgres(roll: u64, node: &str, other: &str, sequence: &mut RandomSequence) -> String {
    match roll {
        0 => format!("freeze {node}"),
        1 => format!("thaw {node}"),
        2 => format!("hang {node}"),
        3 => format!("respond {node}"),
        4 => format!("redo @leader {:x}\nkill-postmaster @leader", sequence.roll(0x2000)),
        5 => format!("slack {node} {:x}", sequence.roll(0x100)),
        6 => format!("pause-replay {node}"),
        7 => format!("resume-replay {node}"),
        8 => format!("behind {node} {:x}", 1 + sequence.roll(0x40)),
        9 => format!("set-names {node}"),
        10 if other != "store" => format!("stranger {node} {other}"),
        _ if sequence.roll(2) == 0 => format!("linger {node}"),
        _ => format!("slack {node} 0"),
    }
}

fn operators(roll: u64, node: &str, sequence: &mut RandomSequence) -> String {
    match roll {
        0 => "switchover".to_owned(),
        1 => format!("switchover {node}"),
        2 => {
            let slow = "slow @leader handover 5s\nswitchover\nawait handover 10s\nkill-daemon @handover";
            format!("{slow}\nwait {}s\n{ALL_START}", sequence.roll(20))
        }
        3 => format!("failover {node}"),
        4 => format!("switchover {node} in {}s", sequence.roll(30)),
        5 => format!("restart {node}"),
        6 => format!("reinit {node}"),
        7 => format!("stop {node}\nwait {}s\nstart {node}", sequence.roll(20)),
        8 => format!("leave {node}\nwait {}s\nstart {node}", sequence.roll(20)),
        9 => "pause".to_owned(),
        10 => format!(
            "pause\nwait 3s\npartition @leader\nwait 40s\nfailover {node}\nwait {}s\nresume",
            sequence.roll(9)
        ),
        _ => "resume\nwait 2s".to_owned(),
    }
}

/// Returns the first lines, which create and configure the cluster.
fn beginning(sequence: &mut RandomSequence) -> Vec<String> {
    let cluster = match sequence.roll(16) {
        0 => "cluster n1=empty n2=empty n3=empty",
        1 => "cluster n1=empty n2=empty n3=empty\nno-bootstrap n2\nno-bootstrap n3\nfail n1 initdb",
        2 | 3 => "cluster n1=primary@3/500 n2=replica@3/500",
        4 | 5 => "cluster n1=replica@2/500 n2=primary@2/500 n3=replica@2/480 n4=replica@2/500",
        6 => "cluster n1=primary@1/500 n2=replica@1/500 n3=replica@1/500 n4=foreign@1/300",
        7 => {
            "cluster n1=absent@1/500 n2=standby@1/500 n3=standby@1/500\nwait 20s\nstart n1\nwait 10s\nstart n2\nstart n3"
        }
        _ => "cluster n1=primary@1/500 n2=replica@1/500 n3=replica@1/500",
    };
    let mut lines: Vec<String> = cluster.lines().map(str::to_owned).collect();
    lines.push(format!("set ttl={}", [5, 10, 30][usize::try_from(sequence.roll(3)).unwrap_or(0)]));
    if sequence.roll(3) == 0 {
        lines.push(format!(
            "set primary_start_timeout={}",
            [0, 5][usize::try_from(sequence.roll(2)).unwrap_or(0)]
        ));
    }
    if sequence.roll(8) == 0 {
        lines.push("set primary_race_backoff=20".to_owned());
    }
    if sequence.roll(3) == 0 {
        lines.push("set maximum_lag_on_failover=200".to_owned());
    }
    if sequence.roll(2) == 0 {
        lines.push(format!("set {}", sequence.pick(&MODES[..2])));
    }
    if sequence.roll(3) == 0 {
        lines.push("set failsafe_mode=true".to_owned());
    }
    if sequence.roll(2) == 0 {
        lines.push(format!("repair {} rewind after-failed-rewind when-diverged", sequence.pick(&NODES)));
    }
    if sequence.roll(2) == 0 {
        lines.push(format!(
            "store-clock {}{}",
            if sequence.roll(2) == 0 { "-" } else { "" },
            sequence.roll(91)
        ));
    }
    lines
}

/// Members believe that the leader's host is silent, although it may take writes.
fn silence(sequence: &mut RandomSequence) -> String {
    const ALL: &str = "mishear n1\nmishear n2\nmishear n3\nmishear n4";
    const NONE: &str = "hear n1\nhear n2\nhear n3\nhear n4";
    let (roll, node) = (sequence.roll(12), sequence.pick(&NODES));
    let (soon, later) = (sequence.roll(3000), sequence.roll(20));
    match roll {
        0..=2 => format!("mishear {node}"),
        3 => ALL.to_owned(),
        4 | 5 => format!("{ALL}\nwait {soon}ms\n{NONE}"),
        6 | 7 => format!("cut @leader store\n{ALL}\nwait {soon}ms\n{NONE}\nwait {later}s\nheal"),
        8 => format!(
            "{ALL}\ncut @leader store\nkill-daemon {node}\nwait {soon}ms\nstart {node}\nwait {later}s\nheal\n{NONE}"
        ),
        9 => format!(
            "set {}\n{ALL}\nwait {soon}ms\nset {}\n{NONE}",
            sequence.pick(&MODES),
            sequence.pick(&MODES)
        ),
        10 => {
            format!("cut @leader store\nset-names @leader\n{ALL}\nwait {soon}ms\n{NONE}\nwait {later}s\nheal")
        }
        _ => NONE.to_owned(),
    }
}

/// Switches `failure_timeout` on in half of the scripts, and adds silences to most of these. Uses
/// random numbers of its own, so that the other faults of a seed stay the same.
fn with_silences(script: &str, seed: u64) -> String {
    let mut sequence = RandomSequence::new(seed, 5);
    if sequence.roll(2) == 0 {
        return script.to_owned();
    }
    let often = if is_calm(script) { 0 } else { [0, 4, 10][usize::try_from(sequence.roll(3)).unwrap_or(0)] };
    let mut lines: Vec<String> = Vec::new();
    for line in script.lines() {
        lines.push(line.to_owned());
        if lines.len() == 1 {
            lines.push(format!("set failure_timeout={}", 1 + sequence.roll(3)));
        } else if often > 0 && line.starts_with("wait") && line.ends_with("ms") && sequence.roll(often) == 0 {
            // Not after `HEARS`: the leader must stay reachable there.
            lines.push(silence(&mut sequence));
        }
    }
    lines.join("\n")
}

/// The daemon of the leader stops or ends, and comes back at about the time when it is fenced.
fn absence(sequence: &mut RandomSequence) -> String {
    let (roll, node) = (sequence.roll(8), sequence.pick(&NODES));
    let (soon, far, later) = (sequence.roll(7000), sequence.roll(4), sequence.roll(20));
    let all = |verb: &str, rest: &str| NODES.map(|node| format!("{verb} {node} {rest}")).join("\n");
    let (slow, fast, back) = (all("far", &format!("{far}s")), all("far", "0s"), all("continue", ""));
    match roll {
        0 => format!("stop-daemon @leader\nwait {soon}ms\n{back}"),
        1 => format!("kill-daemon @leader\nwait {soon}ms\n{ALL_START}"),
        2 => format!("leave @leader\nwait {soon}ms\n{ALL_START}"),
        3 => format!("stop-daemon @leader\nwait {soon}ms\nstop-daemon {node}\nwait {later}s\n{back}"),
        4 => {
            format!("{slow}\nkill-daemon @leader\nwait 3s\nwait {soon}ms\n{ALL_START}\nwait {later}s\n{fast}")
        }
        _ => {
            let fencer = if roll == 5 { "kill-fencer @leader\n" } else { "" };
            format!(
                "{slow}\nstop-daemon @leader\nwait {soon}ms\n{fencer}{back}\nwait 600ms\npartition @leader\nwait {later}s\nheal\n{fast}"
            )
        }
    }
}

/// Switches remote fencing on in most scripts that have a `failure_timeout`, and adds absent daemons.
fn with_absences(script: &str, seed: u64) -> String {
    let mut sequence = RandomSequence::new(seed, 6);
    if !script.contains("failure_timeout") || sequence.roll(4) == 0 {
        return script.to_owned();
    }
    let is_calm = is_calm(script);
    let mut lines: Vec<String> = Vec::new();
    for line in script.lines() {
        lines.push(line.to_owned());
        if lines.len() == 1 {
            lines.push("set remote_fencing=true".to_owned());
        } else if !is_calm && line.starts_with("wait") && line.ends_with("ms") && sequence.roll(8) == 0 {
            lines.push(absence(&mut sequence));
        }
    }
    lines.join("\n")
}

/// The leader loses the store and one member, so it depends on the promises of the others. One of them
/// may then restart, reboot or lose the file with its promises.
fn divided_voters(sequence: &mut RandomSequence) -> String {
    let (cut, node) = (sequence.pick(&NODES), sequence.pick(&NODES));
    let (soon, later) = (sequence.roll(45_000), sequence.roll(40));
    // The leader must not renew the promise, so that only the file protects it.
    let lost = format!("cut @primary @voter\nkill-daemon @voter\nlose-promises @voter\n{ALL_START}");
    let fault = match sequence.roll(6) {
        0 => format!("cut @primary @voter\nkill-daemon @voter\n{ALL_START}"),
        1 => format!("cut @primary @voter\nkill @voter\n{ALL_START}"),
        2 | 3 => lost,
        4 => format!("{lost}\nwait 1s\nkill {node}\nstart {node}"),
        _ => String::new(),
    };
    format!("cut @leader {cut}\ncut @leader store\nwait {soon}ms\n{fault}\nwait {later}s\nheal")
}

/// Divides the voters now and then, in half of the scripts that use failsafe mode.
fn with_divided_voters(script: &str, seed: u64) -> String {
    let mut sequence = RandomSequence::new(seed, 11);
    if !script.contains("failsafe_mode=true") || is_calm(script) || sequence.roll(2) == 0 {
        return script.to_owned();
    }
    after_pauses(script, &mut sequence, 12, divided_voters)
}

/// Adds a `fault` after one in `one_in` of the pauses between two faults.
pub(super) fn after_pauses(
    script: &str,
    sequence: &mut RandomSequence,
    one_in: u64,
    fault: fn(&mut RandomSequence) -> String,
) -> String {
    let mut lines: Vec<String> = Vec::new();
    for line in script.lines() {
        lines.push(line.to_owned());
        if line.starts_with("wait") && line.ends_with("ms") && sequence.roll(one_in) == 0 {
            lines.push(fault(sequence));
        }
    }
    lines.join("\n")
}

/// Creates a script for about this many minutes. One in thirty has no faults.
#[must_use]
pub fn script(seed: u64, minutes: u64) -> String {
    let text = with_divided_voters(&with_absences(&with_silences(&faults(seed, minutes), seed), seed), seed);
    let additions = [
        with_rolling_restarts,
        with_restores,
        with_sickness,
        with_upgrades,
        with_sites,
        with_tags,
        with_defects,
        with_new_passwords,
        with_removals,
    ];
    additions.iter().fold(text, |text, add| add(&text, seed))
}

fn faults(seed: u64, minutes: u64) -> String {
    let mut sequence = RandomSequence::new(seed, 0);
    let mut lines = beginning(&mut sequence);
    if sequence.roll(30) == 0 {
        lines.extend((0..minutes).map(|_| "wait 60s".to_owned()));
        return lines.join("\n");
    }
    let mut kinds: Vec<FaultFamily> = FAMILIES.into_iter().filter(|_| sequence.roll(2) == 0).collect();
    kinds.push(FAMILIES[usize::try_from(sequence.roll(FAMILIES.len() as u64)).unwrap_or(0)]);
    let mut left = minutes * 60_000;
    while left > 0 {
        let kind = kinds[usize::try_from(sequence.roll(kinds.len() as u64)).unwrap_or(0)];
        lines.extend(event(kind, &mut sequence).lines().map(str::to_owned));
        let span = match sequence.roll(3) {
            0 => sequence.roll(300),
            1 => sequence.roll(5_000),
            _ => sequence.roll(60_000),
        };
        lines.push(format!("wait {}ms", span.min(left)));
        left = left.saturating_sub(span.max(100));
    }
    if sequence.roll(40) == 0 {
        lines.extend(END.lines().map(str::to_owned));
    }
    lines.join("\n")
}

/// All data directories are lost (F145). No new cluster is created, and only the operator can help.
const END: &str = "heal
store up
store has-space
kill n1
kill n2
kill n3
kill n4
wipe n1
wipe n2
wipe n3
wipe n4
start n1
start n2
start n3
start n4
wait 60s
stays the data directories are gone";

/// True if this script has no faults.
#[must_use]
pub fn is_calm(script: &str) -> bool {
    script.lines().all(|line| {
        ["cluster", "set", "repair", "store-clock", "wait"].iter().any(|verb| line.starts_with(verb))
            && !line.contains("=empty")
    })
}

/// Runs a script and ignores lines that are impossible now, such as a write to a replica.
pub fn play(text: &str, world: &mut World) {
    for line in text.lines() {
        let _ = script::run(line, world);
        if !world.outcome.violations.is_empty() {
            return;
        }
    }
}
