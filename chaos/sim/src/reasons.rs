//! Lists the reasons of all decisions, read from their source code, and those that only scenarios
//! can show.

use std::collections::BTreeSet;

/// Reasons that random simulations cannot show: name, explanation, and the scenario that shows it.
pub const ELSEWHERE: [(&str, &str, &str); 31] = [
    ("LastCopy", "few random scripts lose the other standby at that moment", "overwrite-last-copy"),
    ("WasMember", "random scripts unmount no volume", "volume-missing"),
    ("VolumeAppeared", "random scripts unmount no volume", "volume-missing"),
    (
        "Stalled",
        "random scripts damage no control file of a stopped standby",
        "damaged-control-file-of-a-standby",
    ),
    ("WaitForPartner", "random scripts have one cluster", "partner-unreachable"),
    ("WaitForFollower", "random scripts have one cluster", "follower-takes-over"),
    (
        "RecordPromotion",
        "random scripts promote as matriarchctl does",
        "standby-cluster-promoted-in-the-store",
    ),
    ("PartnerIsStandby", "random scripts have one cluster", "partner-demotion-undone"),
    ("PartnerLeads", "random scripts have one cluster", "partner-has-taken-over"),
    (
        "FailsafeForgotten",
        "nodes that forget what they promised, as Patroni does, are in scripts only",
        "failsafe-patroni",
    ),
    ("RestoreReplica", "random scripts create no replica from a backup", "restore-too-old"),
    ("NotTakenOver", "random scripts start no server by hand", "takeover-locked-out"),
    ("RestoreFailed", "random scripts create no replica from a backup", "restore-without-leader"),
    (
        "LoginRefusedOnPrimary",
        "random scripts do not change the password of the servers",
        "leader-locked-out",
    ),
    (
        "CustomBootstrapElsewhere",
        "random scripts create clusters with initdb",
        "bootstrap-custom-method-first",
    ),
    ("CreateStandby", "random scripts have no standby cluster", "standby-cluster-bootstrap"),
    ("StandbyLeading", "random scripts have no standby cluster", "standby-cluster-bootstrap"),
    ("FollowRemote", "random scripts have no standby cluster", "standby-cluster-bootstrap"),
    ("DemoteCluster", "random scripts have no standby cluster", "standby-cluster"),
    (
        "DataElsewhere",
        "a disk that is replaced while the store is emptied may have been the last copy",
        "bootstrap-beside-replica",
    ),
    (
        "DataDeletedHandOver",
        "random scripts delete no data directory under a running server",
        "data-vanished-leader-alone",
    ),
    (
        "DataDeletedNoCandidate",
        "random scripts delete no data directory under a running server",
        "data-vanished-leader-alone",
    ),
    (
        "DataDeleted",
        "random scripts delete no data directory under a running server",
        "data-vanished-leader-alone",
    ),
    ("SettingsTooLow", "random scripts do not enlarge settings of the primary alone", "replica-insufficient"),
    ("StuckBeforeTimeline", "simulated WAL has no segments", "replica-stuck-before-timeline"),
    ("CopySlots", "random scripts have no logical slots", "slots-copy-fails"),
    ("RecoverBackup", "random scripts restore no backup of Postgres", "backup-restored-by-hand"),
    ("RecoveryFailed", "random scripts restore no backup of Postgres", "backup-restored-recovery-fails"),
    ("RestoredBackupWaits", "random scripts restore no backup of Postgres", "backup-restored-too-old"),
    (
        "RestoreTakenBack",
        "few random scripts end a leader at that moment",
        "restore-leader-dies-before-the-record",
    ),
    (
        "LeaderMayLackCommits",
        "a million random scripts hardly ever reach it",
        "synchronous-key-names-replaced-leader",
    ),
];

/// Returns all reasons from the source code with their descriptions.
#[must_use]
pub fn declared() -> Vec<(String, String)> {
    let source = include_str!("../../../coordinator/core/src/reason/mod.rs");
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
