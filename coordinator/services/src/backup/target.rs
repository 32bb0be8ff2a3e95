//! Chooses the backup and the timeline for a restore, or refuses the target. Postgres and the backup
//! tools choose the newest of each, which is wrong after the cluster was restored once.

use jiff::Timestamp;
use matriarch_api::backups::{BackupCatalog, BackupEntry, EarlierBackups};
use matriarch_dcs::Lsn;
use matriarch_member::restores::{Ancestry, PastRestore};
use serde::{Deserialize, Serialize};

/// The timelines that the cluster has used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClusterTimelines {
    /// The timeline of the primary.
    pub present: Ancestry,
    /// The restores of the cluster, oldest first. `None` if the store could not be read yet.
    pub restores: Option<Vec<PastRestore>>,
}

impl ClusterTimelines {
    /// Returns the history of a timeline that clients have used.
    pub(super) fn of(&self, timeline: u32) -> &Ancestry {
        let mut earlier = self.restores.iter().flatten().map(|restore| &restore.before);
        earlier.find(|before| before.timeline == timeline).unwrap_or(&self.present)
    }
}

/// Where a recovery ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RecoveryTarget {
    Time(Timestamp),
    Lsn(Lsn),
    /// A name from `pg_create_restore_point`.
    Point(String),
    /// The end of the backup.
    Backup,
    /// The end of the archive.
    Latest,
}

/// What is restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RestorePlan {
    pub backup: BackupEntry,
    /// The timeline along which the WAL is replayed.
    pub timeline: u32,
    pub target: RecoveryTarget,
    /// The major version of the backup, if it is from before an upgrade.
    pub earlier_version: Option<u32>,
    /// The OIDs of the databases that are not needed.
    pub left_out: Vec<u32>,
}

impl RecoveryTarget {
    fn read(text: &str) -> Result<Self, String> {
        if let Some(name) = text.strip_prefix("point:") {
            let is_name = (1..64).contains(&name.len()) && !name.contains(char::is_control);
            return is_name
                .then(|| Self::Point(name.to_owned()))
                .ok_or_else(|| "the name of a restore point must have 1 to 63 characters".to_owned());
        }
        if text == "latest" {
            return Ok(Self::Latest);
        }
        let read = text.parse().map(Self::Lsn).ok().or_else(|| text.parse().map(Self::Time).ok());
        read.ok_or_else(|| {
            format!("{text:?} is not a target: write a time with its zone, an LSN, point:NAME or latest")
        })
    }
}

impl RestorePlan {
    /// Returns the parameters of the recovery.
    pub(super) fn parameters(&self) -> Vec<(&'static str, String)> {
        // The archive may have no history file for the timeline of the first backup.
        let is_same = self.timeline == self.backup.timeline;
        let timeline = if is_same { "current".to_owned() } else { self.timeline.to_string() };
        let target = match &self.target {
            RecoveryTarget::Time(time) => {
                Some(("recovery_target_time", time.strftime("%Y-%m-%d %H:%M:%S%.6f+00").to_string()))
            }
            RecoveryTarget::Lsn(lsn) => Some(("recovery_target_lsn", lsn.to_string())),
            RecoveryTarget::Point(name) => Some(("recovery_target_name", name.clone())),
            RecoveryTarget::Backup => Some(("recovery_target", "immediate".to_owned())),
            RecoveryTarget::Latest => None,
        };
        target.into_iter().chain([("recovery_target_timeline", timeline)]).collect()
    }
}

/// Writes a time in seconds since 1970 so that `restore --to` reads it.
pub(super) fn utc(seconds: u64) -> String {
    let time = Timestamp::from_second(i64::try_from(seconds).unwrap_or_default()).unwrap_or_default();
    time.strftime("%Y-%m-%d %H:%M:%S+00").to_string()
}

/// Chooses what to restore. `label` names the backup to begin with. `now` is in seconds since 1970.
///
/// # Errors
/// If no backup leads to the target. The text names the nearest target that works.
pub(super) fn plan(
    (to, label): (Option<&str>, Option<&str>),
    backups: &[BackupEntry],
    timelines: &ClusterTimelines,
    now: u64,
) -> Result<RestorePlan, String> {
    if backups.is_empty() {
        return Err("there is no backup yet: run matriarchctl backup run".to_owned());
    }
    let named = label.map(|label| {
        let found = backups.iter().find(|entry| entry.label == label);
        found.ok_or_else(|| format!("there is no backup {label}: see matriarchctl backup list"))
    });
    let named = named.transpose()?;
    let (to, target) = match (to, named) {
        (Some(to), _) => (to, RecoveryTarget::read(to)?),
        (None, Some(backup)) => {
            let (backup, timeline) = (backup.clone(), backup.timeline);
            return Ok(RestorePlan {
                backup,
                timeline,
                target: RecoveryTarget::Backup,
                earlier_version: None,
                left_out: Vec::new(),
            });
        }
        (None, None) => return Err("to is missing: a time, an LSN, point:NAME or latest".to_owned()),
    };
    let seconds = |time: &Timestamp| u64::try_from(time.as_second()).unwrap_or_default();
    let ancestry = match &target {
        RecoveryTarget::Time(time) if seconds(time) > now => {
            return Err(format!("{to} is in the future: the latest time that works is {}", utc(now)));
        }
        RecoveryTarget::Time(time) => in_use_at(timelines, seconds(time), to)?,
        _ => &timelines.present,
    };
    let is_allowed = |entry: &&BackupEntry| label.is_none_or(|label| entry.label == label);
    let usable: Vec<&BackupEntry> =
        backups.iter().filter(is_allowed).filter(|one| ancestry.contains(one)).collect();
    let which = label.map_or_else(|| "the first backup".to_owned(), |label| format!("the backup {label}"));
    let too_early = |first: &BackupEntry| {
        format!("{to} is before the end of {which}: the earliest time that works is {}", utc(first.stop + 1))
    };
    let Some(first) = usable.first().copied() else {
        let later = backups.iter().filter(is_allowed).find(|entry| timelines.present.contains(entry));
        return Err(later.map_or_else(
            || {
                format!(
                    "no backup can be recovered to {to}, because it is on another timeline: see matriarchctl backup \
                     list"
                )
            },
            too_early,
        ));
    };
    let mut newest_first = usable.iter().copied().rev();
    let backup = match &target {
        RecoveryTarget::Time(time) => {
            newest_first.find(|entry| entry.stop < seconds(time)).ok_or_else(|| too_early(first))?
        }
        RecoveryTarget::Lsn(lsn) => newest_first.find(|entry| entry.lsn <= lsn.0).ok_or_else(|| {
            format!("{to} is before the end of {which}: the earliest LSN that works is {}", Lsn(first.lsn))
        })?,
        // Only the WAL says where a restore point is.
        RecoveryTarget::Point(_) => first,
        RecoveryTarget::Backup | RecoveryTarget::Latest => newest_first.next().unwrap_or(first),
    };
    Ok(RestorePlan {
        backup: backup.clone(),
        timeline: ancestry.timeline,
        target,
        earlier_version: None,
        left_out: Vec::new(),
    })
}

/// Like [`plan`], with the backups from before each upgrade. `before_upgrades` has the last timeline of each version.
/// `None` if the request is not for such a backup.
pub(super) fn plan_before_upgrade(
    (to, label): (Option<&str>, Option<&str>),
    (earlier, before_upgrades): (&[EarlierBackups], &[Ancestry]),
    timelines: &ClusterTimelines,
    now: u64,
) -> Option<Result<RestorePlan, String>> {
    let has_position =
        matches!(to.map(RecoveryTarget::read), Some(Ok(RecoveryTarget::Time(_) | RecoveryTarget::Lsn(_))));
    let mut outcome = None;
    for EarlierBackups { version, backups } in earlier.iter().rev() {
        if !label.map_or(has_position, |label| backups.iter().any(|entry| entry.label == label)) {
            continue;
        }
        // After an undo, the history leads through the old version again, and not through the one that was undone.
        let mut histories = before_upgrades.iter().chain([&timelines.present]);
        let present = histories.find(|history| backups.iter().any(|entry| history.contains(entry))).cloned();
        let Some(present) = present.or_else(|| label.map(|_| Ancestry::default())) else { continue };
        let mut restores = timelines.restores.clone();
        restores.iter_mut().for_each(|all| all.retain(|restore| restore.before.timeline <= present.timeline));
        let planned = plan((to, label), backups, &ClusterTimelines { present, restores }, now);
        outcome = Some(planned.map(|plan| RestorePlan { earlier_version: Some(*version), ..plan }));
        if matches!(outcome, Some(Ok(_))) {
            break;
        }
    }
    outcome
}

/// Like [`plan`], but uses a damaged backup only if no other one leads to the target.
pub(super) fn plan_without_damage(
    asked: (Option<&str>, Option<&str>),
    known: &BackupCatalog,
    timelines: &ClusterTimelines,
    now: u64,
) -> Result<RestorePlan, String> {
    let mut backups = known.backups.clone();
    backups.retain(|entry| !known.is_damaged(entry));
    let readable = backups.clone();
    backups.retain(|entry| !entry.has_errors);
    plan(asked, &backups, timelines, now)
        .or_else(|_| plan(asked, &readable, timelines, now))
        .or_else(|_| plan(asked, &known.backups, timelines, now))
}

/// Returns the timelines whose data the clients saw at this time, in seconds since 1970.
fn in_use_at<'a>(timelines: &'a ClusterTimelines, seconds: u64, to: &str) -> Result<&'a Ancestry, String> {
    let Some(restores) = &timelines.restores else {
        return Err("the store does not say on which timeline that time is: repair the store, or use an LSN"
            .to_owned());
    };
    for restore in restores {
        if seconds <= restore.stopped {
            return Ok(&restore.before);
        }
        if seconds < restore.resumed {
            return Err(format!(
                "{to} is between two timelines, because the cluster was being restored then: the nearest times \
                 that work are {} and {}",
                utc(restore.stopped),
                utc(restore.resumed)
            ));
        }
    }
    Ok(&timelines.present)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The backups a and b are on timeline 1. From 300 to 310 the cluster was restored to a position
    /// between them. c is on the new timeline.
    fn chosen(to: Option<&str>, label: Option<&str>) -> Result<(String, u32), String> {
        let backups = [("a", 100, 1, 0x10), ("b", 200, 1, 0x30), ("c", 400, 3, 0x28)].map(
            |(label, stop, timeline, lsn)| BackupEntry {
                label: label.to_owned(),
                stop,
                timeline,
                lsn,
                ..BackupEntry::default()
            },
        );
        let before = Ancestry { timeline: 1, switches: vec![] };
        let timelines = ClusterTimelines {
            present: Ancestry { timeline: 3, switches: vec![(1, 0x20), (2, 0x21)] },
            restores: Some(vec![PastRestore {
                claimed: 0,
                member: String::new(),
                entry: String::new(),
                logins: String::new(),
                before,
                stopped: 300,
                resumed: 310,
            }]),
        };
        plan((to, label), &backups, &timelines, 500).map(|plan| (plan.backup.label, plan.timeline))
    }

    fn at(seconds: u64) -> Result<(String, u32), String> {
        chosen(Some(&utc(seconds)), None)
    }

    #[test]
    fn a_time_is_restored_on_the_timeline_that_was_in_use_then() {
        for (seconds, label, timeline) in
            [(101, "a", 1), (200, "a", 1), (300, "b", 1), (310, "a", 3), (400, "a", 3), (401, "c", 3)]
        {
            assert_eq!(at(seconds), Ok((label.to_owned(), timeline)), "{seconds}");
        }
    }

    #[test]
    fn other_targets_are_on_the_present_timeline() {
        for (to, label) in [("0/27", "a"), ("0/40", "c"), ("latest", "c"), ("point:x", "a")] {
            assert_eq!(chosen(Some(to), None), Ok((label.to_owned(), 3)), "{to}");
        }
        assert_eq!(chosen(None, Some("b")), Ok(("b".to_owned(), 1)));
        assert_eq!(chosen(Some("latest"), Some("a")), Ok(("a".to_owned(), 3)));
    }

    #[test]
    fn a_refusal_names_what_works() {
        for (refused, words) in [
            (at(100), "the earliest time that works is 1970-01-01 00:01:41+00"),
            (at(501), "the latest time that works is 1970-01-01 00:08:20+00"),
            (at(305), "are 1970-01-01 00:05:00+00 and 1970-01-01 00:05:10+00"),
            (chosen(Some("0/8"), None), "the earliest LSN that works is 0/10"),
            (chosen(Some("latest"), Some("b")), "on another timeline"),
            (chosen(None, Some("z")), "there is no backup z"),
            (chosen(Some("1970-01-01 00:05"), None), "a time with its zone"),
            (chosen(Some("point:a\nb"), None), "1 to 63 characters"),
        ] {
            assert!(refused.as_ref().is_err_and(|why| why.contains(words)), "{words}: {refused:?}");
        }
    }
}
