//! Lists the reasons of all decisions, read from their source code, and those that only scenarios
//! can show.

use std::collections::BTreeSet;

/// Reasons that random simulations cannot show: name, explanation, and the scenario that shows it.
pub const ELSEWHERE: [(&str, &str, &str); 21] = [
    (
        "FailsafeForgotten",
        "nodes that forget what they promised, as Patroni does, are in scripts only",
        "failsafe-patroni",
    ),
    ("RestoreReplica", "lives by chance have no backups to make replicas from", "restore-too-old"),
    ("NotTakenOver", "in lives by chance no people start servers", "takeover-locked-out"),
    ("RestoreFailed", "lives by chance have no backups to make replicas from", "restore-without-leader"),
    (
        "LoginRefusedOnPrimary",
        "random scripts do not change the password of the servers",
        "leader-locked-out",
    ),
    ("CreateStandby", "a world by chance has no other cluster to follow", "standby-cluster-bootstrap"),
    ("StandbyLeading", "a world by chance has no other cluster to follow", "standby-cluster-bootstrap"),
    ("FollowRemote", "a world by chance has no other cluster to follow", "standby-cluster-bootstrap"),
    ("DemoteCluster", "a world by chance has no other cluster to follow", "standby-cluster"),
    ("DiskFullHandOver", "no disk fills by chance", "leader-full"),
    ("DiskFull", "no disk fills by chance", "leader-full"),
    (
        "DataElsewhere",
        "a disk that is replaced while the store is emptied may have been the last copy",
        "bootstrap-beside-replica",
    ),
    (
        "DataDeletedHandOver",
        "no directory is removed under a running server by chance",
        "data-vanished-leader-alone",
    ),
    (
        "DataDeletedNoCandidate",
        "no directory is removed under a running server by chance",
        "data-vanished-leader-alone",
    ),
    ("DataDeleted", "no directory is removed under a running server by chance", "data-vanished-leader-alone"),
    ("SettingsTooLow", "random scripts do not enlarge settings of the primary alone", "replica-insufficient"),
    ("StuckBeforeTimeline", "simulated WAL has no segments", "replica-stuck-before-timeline"),
    ("CopySlots", "a world by chance has no logical slots", "slots-copy-fails"),
    ("RecoverBackup", "no backup is restored by chance", "backup-restored-by-hand"),
    ("RecoveryFailed", "no backup is restored by chance", "backup-restored-recovery-fails"),
    ("RestoredBackupWaits", "no backup is restored by chance", "backup-restored-too-old"),
];

/// Returns all reasons from the source code with their descriptions.
#[must_use]
pub fn declared() -> Vec<(String, String)> {
    let source = include_str!("../../coordinator/core/reason/mod.rs");
    let body = source.split_once("pub enum Reason {").map_or("", |(_, body)| body);
    let body = body.split_once("\n}\n").map_or("", |(body, _)| body);
    let mut found = Vec::new();
    let mut about = String::new();
    for line in body.lines().filter(|line| line.starts_with("    ") && !line.starts_with("     ")) {
        let line = line.trim();
        if let Some(text) = line.strip_prefix("/// ") {
            about = [about.as_str(), text].join(" ").trim().to_owned();
        } else if line.starts_with(|first: char| first.is_ascii_uppercase()) {
            let name = line.split(|c: char| !c.is_ascii_alphanumeric()).next().unwrap_or_default();
            found.push((name.to_owned(), std::mem::take(&mut about)));
        }
    }
    found
}

/// Returns the reasons that random simulations can show but did not.
#[must_use]
pub fn missed(shown: &BTreeSet<String>) -> Vec<String> {
    let elsewhere = |name: &String| ELSEWHERE.iter().any(|(other, ..)| other == name);
    let names = declared().into_iter().map(|(name, _)| name);
    names.filter(|name| !shown.contains(name) && !elsewhere(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_is_read_as_it_is_written() {
        let declared = declared();
        assert!(declared.len() > 70, "{}", declared.len());
        assert!(declared.iter().all(|(name, about)| !name.is_empty() && !about.is_empty()));
    }

    #[test]
    fn a_reason_that_was_not_given_is_named() {
        let mut shown: BTreeSet<String> = declared().into_iter().map(|(name, _)| name).collect();
        assert!(missed(&shown).is_empty());
        shown.remove("BestCandidate");
        assert_eq!(missed(&shown), ["BestCandidate"]);
    }

    #[test]
    fn scenarios_named_for_reasons_exist() {
        let declared = declared();
        for (name, why, _) in ELSEWHERE {
            assert!(declared.iter().any(|(other, _)| other == name) && !why.is_empty(), "{name}");
        }
    }
}
