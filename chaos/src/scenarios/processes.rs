//! Scenarios in which single processes are killed, frozen or short of CPU or memory.

use crate::fault::{Fault, FaultTarget, NodeProcess, Partition};
use crate::scenarios::Scenario;

/// Every scenario of this kind.
#[must_use]
pub fn all() -> Vec<Scenario> {
    use Fault::{Freeze, Kill};
    let of = Scenario::of;
    vec![
        of("daemon-killed", "The leader's daemon is killed and comes back: Postgres is adopted, there is no failover.", &[26, 7])
            .at_once(1_000, FaultTarget::Leader, Kill(NodeProcess::Daemon))
            .in_ci(),
        of("daemon-gone", "The leader's daemon is killed and stays away: the fencer ends Postgres within the lease.", &[26, 4])
            .at_once(15_000, FaultTarget::Leader, Kill(NodeProcess::Daemon)),
        of("daemon-frozen", "The leader's daemon is frozen beyond its lease while Postgres could go on.", &[35, 51])
            .at_once(15_000, FaultTarget::Leader, Freeze(NodeProcess::Daemon))
            .in_ci(),
        of("daemon-frozen-again", "Old and new leader are frozen one after the other: a woken one never takes the lead as of right.", &[51, 102])
            .at_once(12_000, FaultTarget::Leader, Freeze(NodeProcess::Daemon))
            .then(9_000, 12_000, FaultTarget::Leader, Freeze(NodeProcess::Daemon)),
        of("lease-thread-frozen", "Only the thread that keeps the lease stands still.", &[36])
            .at_once(12_000, FaultTarget::Leader, Freeze(NodeProcess::Lease)),
        of("daemon-and-fencer-frozen", "Daemon and fencer stand still: only the kernel can close the port of Postgres, and not on every host.", &[37])
            .strict()
            .at_once(12_000, FaultTarget::Leader, Freeze(NodeProcess::DaemonAndFencer)),
        of("daemon-and-fencer-killed", "Daemon and fencer are killed together, and come back.", &[27, 4])
            .at_once(2_000, FaultTarget::Leader, Kill(NodeProcess::DaemonAndFencer)),
        of("fencer-killed", "The leader's fencer is killed: another takes its place, Postgres goes on.", &[27])
            .at_once(1_000, FaultTarget::Leader, Kill(NodeProcess::Fencer)),
        of("fencer-frozen", "The fencer stands still while the daemon is well.", &[27])
            .at_once(8_000, FaultTarget::Leader, Freeze(NodeProcess::Fencer)),
        of("postmaster-killed", "The leader's postmaster is killed.", &[14, 29, 33])
            .at_once(500, FaultTarget::Leader, Kill(NodeProcess::Postmaster))
            .in_ci(),
        of("postmaster-killed-strict", "A crash in strict mode: no client reads what was never replicated.", &[122])
            .strict()
            .at_once(500, FaultTarget::Leader, Kill(NodeProcess::Postmaster)),
        of("postmaster-frozen", "The postmaster stands still: old sessions answer, new ones hang.", &[38])
            .at_once(20_000, FaultTarget::Leader, Freeze(NodeProcess::Postmaster)),
        of("backend-killed", "A client's server process is killed as the kernel does when memory is short.", &[33])
            .at_once(500, FaultTarget::Leader, Kill(NodeProcess::Backend)),
        of("backend-frozen-in-demotion", "A backend stands still while its server is to stop: the stop ends nevertheless.", &[39])
            .at_once(15_000, FaultTarget::Leader, Freeze(NodeProcess::Backend))
            .then(500, 6_000, FaultTarget::Leader, Fault::Partition(Partition::StoreOnly)),
        of("walsender-killed", "The leader's walsender is killed.", &[33]).at_once(500, FaultTarget::Leader, Kill(NodeProcess::Walsender)),
        of("walreceiver-frozen", "A replica receives nothing: commits wait for the other one.", &[131])
            .at_once(8_000, FaultTarget::Replica, Freeze(NodeProcess::Walreceiver)),
        of("basebackup-killed", "pg_basebackup is killed in the middle of a clone.", &[20])
            .at_once(1_000, FaultTarget::Replica, Kill(NodeProcess::Basebackup)),
        of("clone-daemon-killed", "The daemon dies while it clones: the half directory is neither started nor a candidate.", &[20])
            .at_once(3_000, FaultTarget::Replica, Kill(NodeProcess::CloningDaemon)),
        of("rewind-killed", "An old leader with WAL that no other member has returns, and its pg_rewind is killed.", &[15, 19])
            .lossy()
            .at_once(6_000, FaultTarget::Leader, Freeze(NodeProcess::Walsender))
            .then(600, 9_000, FaultTarget::Leader, Fault::HostDies)
            .then(9_050, 1_000, FaultTarget::Same, Kill(NodeProcess::Rewind)),
        of("promoting-daemon-killed", "The next leader's daemon is killed right after its promotion.", &[4, 6, 50])
            .at_once(12_000, FaultTarget::Leader, Fault::HostDies)
            .then(5_600, 3_000, FaultTarget::Leader, Kill(NodeProcess::Daemon)),
        of("daemons-starved", "Every process of the leader gets a tenth of a processor.", &[48])
            .at_once(12_000, FaultTarget::Leader, Fault::Starved(10)),
        of("memory-short", "The leader's host has no memory left: the kernel kills the process that wants more.", &[33, 49])
            .at_once(12_000, FaultTarget::Leader, Fault::Squeezed(8)),
    ]
}
