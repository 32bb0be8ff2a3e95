//! Says which work on the backups is due. The catalogue and the last results are enough for that.
//!
//! The results of the last verification and the last drill are kept in the store. So the schedule goes
//! on after a failover, also if the old leader was in the middle of a backup.

use anyhow::Context as _;
use jiff::{Timestamp, ZonedDateTime};
use matriarch_api::backups::{BackupCatalog, BackupVerification, DrillResult, DumpResult};
use matriarch_config::{BackupConfig, CronSchedule};
use matriarch_dcs::RecordKey;
use matriarch_member::context::Context;
use serde::{Deserialize, Serialize};

use super::BackupWork;
use super::repository::RepositoryState;

/// Returns what the schedule asks for: a scheduled time has passed, and nothing was begun since.
/// Without any full backup, the first one is due at once.
pub(super) fn due(backup: &BackupConfig, known: &BackupCatalog, now: &ZonedDateTime) -> Option<BackupWork> {
    let last = |has_kind: fn(&str) -> bool| {
        known.backups.iter().filter(|entry| has_kind(&entry.kind)).map(|entry| entry.start).max()
    };
    let passed = |schedule: &CronSchedule, since: u64| has_passed(schedule, since, now);
    let Some(full) = last(|kind| kind == "full") else { return Some(BackupWork::Full) };
    if passed(&backup.schedule, full) {
        return Some(BackupWork::Full);
    }
    let last_backup = last(|_| true).unwrap_or(full);
    if backup.incremental_schedule.as_ref().is_some_and(|schedule| passed(schedule, last_backup)) {
        return Some(BackupWork::Incremental);
    }
    let can_verify = backup.commands.as_ref().is_none_or(|commands| commands.verify.is_some());
    let first = known.backups.first().map_or(full, |entry| entry.start);
    let verified = known.verified.as_ref().map_or(first, |verified| verified.at);
    if can_verify && passed(&backup.verify_schedule, verified) {
        return Some(BackupWork::Verify);
    }
    let seconds = u64::try_from(now.timestamp().as_second()).unwrap_or_default();
    next_drill(backup, known, now).filter(|at| *at <= seconds).map(|_| BackupWork::Drill)
}

/// Returns true if a scheduled time lies after `since`, which is in seconds since 1970.
fn has_passed(schedule: &CronSchedule, since: u64, now: &ZonedDateTime) -> bool {
    let at = schedule.last(now).map(|at| at.timestamp().as_second());
    at.is_some_and(|at| at > i64::try_from(since).unwrap_or(i64::MAX))
}

/// Returns true if a dump is due. The first one is due at once, and one that has failed after an hour.
pub(super) fn is_dump_due(backup: &BackupConfig, known: &BackupCatalog, now: &ZonedDateTime) -> bool {
    let Some(dump) = &backup.dump else { return false };
    known.dump.as_ref().is_none_or(|last| {
        let is_old = now.timestamp().as_second() > last.began.cast_signed() + 3600;
        has_passed(&dump.schedule, last.began, now) || (is_old && !last.problems.is_empty())
    })
}

/// Returns when the next drill is due, in seconds since 1970. The first one is due after the
/// newest backup.
pub(super) fn next_drill(backup: &BackupConfig, known: &BackupCatalog, now: &ZonedDateTime) -> Option<u64> {
    let schedule = backup.drill.schedule.as_ref()?;
    let Some(last) = &known.drill else { return known.backups.last().map(|entry| entry.stop) };
    let ended = Timestamp::from_second(i64::try_from(last.ended).ok()?).ok()?;
    let next = schedule.next(&ended.to_zoned_datetime(now.time_zone().clone()))?;
    u64::try_from(next.timestamp().as_second()).ok()
}

/// The record `matriarch/backup_results`.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct BackupResults {
    /// The repository and the stanza that were verified.
    place: Option<String>,
    verified: Option<BackupVerification>,
    drill: Option<DrillResult>,
    good_drill_at: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dump: Option<DumpResult>,
    #[serde(skip_serializing_if = "Option::is_none")]
    second: Option<Box<BackupResults>>,
}

/// Gives this node and the store the newer of each result. A verification counts only for its `place`.
///
/// # Errors
/// If the store does not answer, or this node is no longer the leader.
pub(super) async fn synchronize_results(
    context: &Context,
    state: RepositoryState<'_>,
    place: &str,
) -> anyhow::Result<()> {
    let text = context.dcs.read_record(&RecordKey::BackupResults).await;
    let text = text.context("reading the results of the last verification and drill")?;
    // Without a readable result, the verification and the drill are due again.
    let before: BackupResults = text.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
    let (mut newest, own) = (before.clone(), state.get());
    let stored = if state.is_second { newest.second.get_or_insert_default() } else { &mut newest };
    if stored.place.replace(place.to_owned()).is_some_and(|of| of != place) {
        stored.verified = None;
    }
    stored.verified = stored.verified.take().into_iter().chain(own.verified).max_by_key(|one| one.at);
    stored.drill = stored.drill.take().into_iter().chain(own.drill).max_by_key(|one| one.ended);
    stored.dump = stored.dump.take().into_iter().chain(own.dump).max_by_key(|one| one.began);
    stored.good_drill_at = stored.good_drill_at.max(own.good_drill_at);
    let BackupResults { verified, drill, good_drill_at, dump, .. } = stored.clone();
    state.update(|state| {
        (state.verified, state.drill, state.good_drill_at, state.dump) =
            (verified, drill, good_drill_at, dump);
    });
    if newest == before {
        return Ok(());
    }
    let written =
        context.write_backup_record(&RecordKey::BackupResults, serde_json::to_string(&newest)?).await;
    written.context("writing the results of the last verification and drill")
}

#[cfg(test)]
mod tests {
    use matriarch_api::backups::{BackupEntry, BackupVerification, DrillResult};
    use matriarch_config::{ClusterConfig, MergedSettings};
    use serde_json::json;

    use super::*;

    fn entry(kind: &str, at: &str) -> BackupEntry {
        let start = u64::try_from(at.parse::<Timestamp>().unwrap().as_second()).unwrap();
        BackupEntry {
            label: at.to_owned(),
            kind: kind.to_owned(),
            start,
            stop: start + 60,
            ..BackupEntry::default()
        }
    }

    fn backup(drill: &serde_json::Value) -> BackupConfig {
        let section = json!({"drill": drill, "backup": {
            "repository": "/backups", "schedule": "0 2 * * *", "incremental_schedule": "0 */6 * * *",
        }});
        let (cluster, problems) = ClusterConfig::from_document(&section);
        assert!(problems.is_empty(), "{problems:?}");
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("n1.yml");
        let text = "scope: demo\nname: n1\nrestapi: {listen: '127.0.0.1:8008', connect_address: '127.0.0.1:8008'}\n\
                    etcd3: {host: '127.0.0.1:2379'}\npostgresql:\n  listen: 127.0.0.1:5432\n  \
                    connect_address: 127.0.0.1:5432\n  data_dir: /data\n  authentication:\n    \
                    superuser: {username: postgres}\n    replication: {username: replicator}\n";
        std::fs::write(&file, text).unwrap();
        let node = matriarch_config::load(Some(&file), std::iter::empty()).unwrap().node;
        MergedSettings::of(&node, &cluster, 15).backup.unwrap()
    }

    fn at(time: &str) -> ZonedDateTime {
        format!("2026-12-24T{time}+00:00[UTC]").parse().unwrap()
    }

    #[test]
    fn the_schedule_and_the_catalogue_say_what_is_due() {
        assert!(backup(&json!({})).drill.schedule.is_some(), "drills begin with the backups");
        let backup = backup(&json!({"enabled": false}));
        let mut known = BackupCatalog::default();
        assert_eq!(due(&backup, &known, &at("01:00:00")), Some(BackupWork::Full));
        known.backups.push(entry("full", "2026-12-24T01:00:30Z"));
        assert_eq!(due(&backup, &known, &at("01:59:00")), None);
        assert_eq!(due(&backup, &known, &at("02:00:00")), Some(BackupWork::Full));
        known.backups.push(entry("full", "2026-12-24T02:00:05Z"));
        assert_eq!(due(&backup, &known, &at("05:00:00")), Some(BackupWork::Verify));
        known.verified = Some(BackupVerification {
            at: known.backups[1].start + 4 * 3600,
            problems: vec![],
            gaps: vec![],
        });
        assert_eq!(due(&backup, &known, &at("06:00:00")), Some(BackupWork::Incremental));
        known.backups.push(entry("incr", "2026-12-24T06:00:01Z"));
        assert_eq!(due(&backup, &known, &at("06:01:00")), None);
    }

    #[test]
    fn the_first_drill_is_due_at_once_and_a_failed_one_is_not_repeated() {
        let backup = backup(&json!({"schedule": "0 4 * * *"}));
        let mut known = BackupCatalog {
            backups: vec![entry("full", "2026-12-24T02:00:05Z")],
            ..BackupCatalog::default()
        };
        assert_eq!(due(&backup, &known, &at("02:02:00")), Some(BackupWork::Drill));
        let ended = known.backups[0].stop + 600;
        known.drill = Some(DrillResult { ended, problems: vec!["x".to_owned()], ..DrillResult::default() });
        assert_eq!(due(&backup, &known, &at("03:59:00")), None);
        assert_eq!(due(&backup, &known, &at("04:00:00")), Some(BackupWork::Drill));
    }
}
