//! Strikes an operation with one fault, at each moment at which it has changed the store.

use std::time::Duration;

use matriarch_dcs::{Operation, Work};

use super::{World, script};

/// The time between two looks at the store.
const TICK: Duration = Duration::from_millis(5);
/// Time in which a cluster must have a leader again, or be healthy after all faults have ended.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(240);

/// How long a restore waits for the only host that has the restored data.
const LONGEST_PHASE: Duration = Duration::from_secs(3600);

/// What has become of an operation.
#[derive(Debug)]
pub struct StruckOperation {
    /// The phase in which the fault came.
    pub phase: Work,
    /// The leader at that moment.
    pub leader: Option<String>,
    /// The record at the end, while a killed host was still down.
    pub ended: Operation,
    /// True if a server took writes then.
    pub has_primary: bool,
    /// The rules that were broken.
    pub violations: Vec<String>,
    /// The script that shows all this.
    pub script: String,
}

fn begin(lines: &str) -> World {
    let mut world = World::new(None);
    world.transcript.mute = true;
    script::run(lines, &mut world).expect("the script runs");
    world
}

/// Runs the script `request`, which ends with the request of an operation, once for each moment. `fault` is a line of a
/// script.
#[must_use]
pub fn strike(request: &str, fault: &str) -> Vec<StruckOperation> {
    let (mut world, mut revision, mut struck) = (begin(request), 0, Vec::new());
    let began = world.now;
    while let Some(open) = world.open_operation().filter(|_| world.now < began + RECOVERY_TIMEOUT) {
        if std::mem::replace(&mut revision, world.store.revision) != revision {
            let script = format!("{request}\nwait {}ms\n{fault}", world.now.since(began).as_millis());
            let leader = world.store.records.leader.as_ref().map(|leader| leader.name.to_string());
            struck.push(finish(script, open.work.clone(), leader));
        }
        world.run(TICK);
    }
    struck
}

fn finish(script: String, phase: Work, leader: Option<String>) -> StruckOperation {
    let mut world = begin(&script);
    let end = world.now + LONGEST_PHASE;
    while world.open_operation().is_some() && world.now < end {
        world.run(Duration::from_secs(5));
    }
    world.finish_operation();
    world.run(world.store.settings.ttl * 3);
    let ended = world.store.records.operation.clone().expect("its record").value;
    let has_primary = world.nodes.values().any(|node| node.server.serves_clients());
    world.converge(RECOVERY_TIMEOUT);
    StruckOperation { phase, leader, ended, has_primary, violations: world.outcome.violations, script }
}
