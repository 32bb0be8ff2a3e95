//! Finds the problems that the status of one member shows. The limits are those of the alerts.

use super::{Kind, Problem};
use crate::activity::{NOTABLE, PoolWaits};
use crate::backups::AFTER_DAMAGE;
use crate::replay_lag::ReplayLag;
use crate::status::{NodeStatus, WalPosition};
use crate::wall_clock;

/// A day, in seconds.
const DAY: u64 = 24 * 3600;

pub(crate) fn of(status: &NodeStatus) -> Vec<Problem> {
    let (name, stats) = (&status.name, &status.postgres.statistics);
    let mut list = Vec::new();
    let mut add = |kind: Kind, cause: String, remedy: &str| list.push(kind.of(name).because(cause, remedy));
    if let Some(remedy) = &status.postgres.library_warning {
        let risks = "a failover can lose a cancelled commit or rows of logical replication, and clients can read old \
            rows meanwhile";
        add(Kind::NoLibrary, format!("On {name}, {risks}"), remedy);
    }
    if let Some(waits) = &status.postgres.sessions.waits {
        add(Kind::WaitingSessions, format!("On {name}, {waits}"), "");
    }
    if let PoolWaits { clients, longest: longest @ NOTABLE.. } = status.postgres.pool_waits {
        add(
            Kind::FullPool,
            format!("Clients wait in the pool of {name}: {clients}, for up to {longest} s"),
            "",
        );
    }
    if stats.freeze_ratio > 1.5 {
        let age = format!("{:.1} times the age at which it should be frozen", stats.freeze_ratio);
        add(
            Kind::Wraparound,
            format!("Autovacuum on {name} is overdue: a transaction ID or a multixact has {age}"),
            "",
        );
    } else if stats.xid_age > 1_000_000_000 {
        let age = stats.xid_age / 1_000_000;
        add(
            Kind::Wraparound,
            format!("The oldest transaction ID on {name} is {age} million transactions old"),
            "",
        );
    }
    if let Some(hours) = stats.hours_until_full().filter(|hours| *hours < 12.0) {
        add(Kind::Disk, format!("The disk of {name} will be full in {hours:.1} hours"), "");
    }
    let fullest = stats.disks.values().copied().fold(0.0, f64::max);
    if status.postgres.disk_full {
        add(Kind::Disk, format!("The disk of {name} is full"), "");
    } else if fullest > 0.8 {
        add(Kind::Disk, format!("The disk of {name} is {:.0} % full", fullest * 100.0), "");
    }
    if stats.unarchived > 10 {
        add(Kind::Unarchived, format!("{} WAL segments on {name} are not archived", stats.unarchived), "");
    }
    let (used, possible) = (stats.connections, stats.connections_max);
    if used.saturating_mul(10) > possible.saturating_mul(8) {
        add(Kind::Connections, format!("{used} of {possible} connections to {name} are in use"), "");
    }
    let position = status.postgres.server.as_ref().map(|server| &server.position);
    if matches!(position, Some(WalPosition::Standby { paused: true, .. })) {
        add(Kind::ReplayPaused, format!("The replay of WAL on {name} is paused"), "");
    } else if ReplayLag::of(status).is_some_and(|lag| lag.bytes > 100_000_000 || lag.seconds > 5.0) {
        add(Kind::Lag, format!("{name} is more than 5 s or 100 MB behind the leader"), "");
    }
    if status.store.silent_voters > 0 {
        let cause = "A witness or another voter of the embedded store does not answer";
        add(Kind::SilentVoter, cause.to_owned(), "run matriarchctl store members");
    }
    if stats.approvals > 0 {
        let cause = format!("A request on {name} is waiting for a second person");
        add(Kind::WaitingApproval, cause, &format!("log in on the status page of {name}"));
    }
    let now = wall_clock::unix_time();
    for (path, end) in stats.certificates.iter().filter(|(_, end)| **end < now + 30 * DAY) {
        let when = match end.checked_sub(now) {
            Some(left) => format!("expires in {} days", left / DAY),
            None => "has expired".to_owned(),
        };
        let cause = format!("The certificate {path} on {name} {when}");
        add(Kind::ExpiringCertificate, cause, "replace it, and run matriarchctl reload");
    }
    if let Some(damage) = status.backups.damage() {
        add(
            Kind::FailedBackup,
            format!("The last verification of the backups says that {damage}"),
            AFTER_DAMAGE,
        );
    } else if !status.backups.error.is_empty() {
        add(Kind::FailedBackup, format!("The last backup job failed on {name}"), &status.backups.error);
    }
    list
}
