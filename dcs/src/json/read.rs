//! Reads the cluster's records from their text, in every format that Patroni has used.

use std::collections::{BTreeMap, BTreeSet};

use matriarch_config::{NodeName, Secret};
use serde_json::Value;

use crate::json::member::member;
use crate::json::{field, text, unwrapped, whole};
use crate::keys::{ClusterKeys, RecordKey};
use crate::records::{
    ClusterView, Epoch, Failover, HistoryRow, Initialize, LastRestore, Leader, Revision, StatusRecord,
    SyncState, Versioned,
};
use crate::store::Record;
use crate::{Lsn, Operation, SystemId, Timeline};

/// Reads the timeline number in front of the name; 0 if there is none.
fn claim(value: &str) -> Timeline {
    let number = value.split_whitespace().next().and_then(|number| number.parse().ok());
    Timeline(number.unwrap_or_default())
}

fn overwrite_lock(value: &str, revision: Revision) -> crate::OverwriteLock {
    let keeper = value.strip_suffix(crate::OverwriteLock::KEEPS_DATA);
    let holder = NodeName::new(keeper.unwrap_or(value)).ok();
    crate::OverwriteLock { holder, keeps_data: keeper.is_some(), revision }
}

/// Reads the last restore from the list of all.
fn last_restore(value: &str) -> Option<LastRestore> {
    let restores: Vec<Value> = serde_json::from_str(value).ok()?;
    let last = restores.last()?;
    let timeline = |path| Some(Timeline(last.pointer(path)?.as_u64()?.try_into().ok()?));
    Some(LastRestore {
        member: last.get("member")?.as_str()?.to_owned(),
        at: last.get("stopped")?.as_u64()?,
        replaced: timeline("/before/timeline")?,
        claimed: timeline("/claimed").unwrap_or_default(),
    })
}

/// Builds the view of the cluster at `revision` from `records`. Unknown keys are ignored (P035).
pub(crate) fn view<'a>(
    keys: &ClusterKeys,
    records: impl IntoIterator<Item = &'a Record>,
    revision: Revision,
) -> ClusterView {
    let mut view = ClusterView { revision, ..ClusterView::default() };
    let mut legacy_status = None;
    let mut has_status = false;
    let mut voters_at = Revision(0);
    for record in records {
        let value = record.value.as_str();
        match keys.place(&record.key) {
            None
            | Some(
                RecordKey::ClusterLock
                | RecordKey::Repositories
                | RecordKey::BackupResults
                | RecordKey::SettingsFile
                | RecordKey::Changes
                | RecordKey::UnreadableChanges,
            ) => {}
            Some(RecordKey::OverwriteLock) => {
                view.overwrite_lock = overwrite_lock(value, Revision(record.modified));
            }
            Some(RecordKey::Restores) => view.last_restore = last_restore(value),
            Some(RecordKey::Upgrade) => view.upgrade = serde_json::from_str(value).ok(),
            Some(RecordKey::Operation) => view.operation = Some(versioned(Operation::read(value), record)),
            Some(RecordKey::Bootstrap) => view.founder = NodeName::new(value).ok(),
            Some(RecordKey::Epoch) => view.epoch = Some(Epoch(record.modified)),
            Some(RecordKey::Claim) => {
                (view.claim.timeline, view.claim.revision) = (claim(value), Revision(record.modified));
            }
            Some(RecordKey::Unprotected) => view.protection.unprotected = Some(value.to_owned()),
            Some(RecordKey::Secret) => {
                view.protection.secret = (!value.is_empty()).then(|| Secret::new(value.to_owned()));
            }
            Some(RecordKey::Audit(name)) => {
                view.protection.audits.insert(name, value.to_owned());
            }
            Some(RecordKey::MemberKey(name)) => {
                view.protection.keys.extend(serde_json::from_str(value).ok().map(|key| (name, key)));
            }
            Some(RecordKey::Removed(name)) => drop(view.removed.insert(name, value.to_owned())),
            Some(RecordKey::Leader) => view.leader = Some(leader(record)),
            Some(RecordKey::Member(name)) => {
                view.members.insert(name, member(value, record.lease));
            }
            Some(RecordKey::Initialize) => view.initialize = initialize(value),
            Some(RecordKey::Config) => view.config = Some(versioned(config(value), record)),
            Some(RecordKey::Status) => {
                has_status = true;
                view.status = status(value);
            }
            Some(RecordKey::OptimeLeader) => legacy_status = Some(status(value)),
            Some(RecordKey::History) => view.history = Some(history(value)),
            Some(RecordKey::Failover) => {
                view.failover = failover(value).map(|request| versioned(request, record));
            }
            Some(RecordKey::Sync) => view.sync = Some(versioned(sync(value), record)),
            Some(RecordKey::Voters) => {
                (view.failsafe.voters, voters_at) = (voters(value), Revision(record.modified));
            }
            Some(RecordKey::Failsafe) => {
                (view.failsafe.members, view.failsafe.revision) =
                    (failsafe(value), Revision(record.modified));
            }
        }
    }
    if let Some(legacy) = legacy_status.filter(|_| !has_status) {
        view.status = legacy;
    }
    // Ignore the voters if `failsafe` was written without them: Patroni did that, and has no voters.
    if voters_at != view.failsafe.revision {
        view.failsafe.voters.clear();
    }
    view.upgrade =
        crate::MajorUpgrade::or_from_history(view.upgrade, view.history.as_deref().unwrap_or_default());
    view
}

fn versioned<T>(value: T, record: &Record) -> Versioned<T> {
    Versioned { value, revision: Revision(record.modified) }
}

/// Reads the leader key. An invalid value counts as a foreign leader, so that we do not take its
/// place (F79).
pub(crate) fn leader(record: &Record) -> Leader {
    let name = NodeName::new(&record.value).unwrap_or_else(|_| unreadable(&record.value));
    Leader { name, epoch: Epoch(record.created), revision: Revision(record.modified), lease: record.lease }
}

/// Returns a name that no node can have, with the start of the invalid value.
fn unreadable(value: &str) -> NodeName {
    let shown: String =
        value.chars().take(40).map(|c| if c.is_control() || c == '/' { '\u{FFFD}' } else { c }).collect();
    let name = NodeName::new(&format!("(unreadable) {shown}"));
    name.unwrap_or_else(|_| unreadable(""))
}

/// Valid if it has only digits, and at least 10. Any other value means that the key is damaged.
pub(crate) fn initialize(value: &str) -> Initialize {
    if value.is_empty() {
        return Initialize::Running;
    }
    let is_number = value.len() >= 10 && value.bytes().all(|byte| byte.is_ascii_digit());
    match value.parse() {
        Ok(id) if is_number => Initialize::Done(SystemId(id)),
        _ => Initialize::Invalid,
    }
}

/// Reads any JSON. Invalid JSON becomes null: the key exists, but contains no object (P024).
fn config(value: &str) -> Value {
    serde_json::from_str(value).unwrap_or(Value::Null)
}

fn status(value: &str) -> StatusRecord {
    let record: Value = serde_json::from_str(value).unwrap_or(Value::Null);
    if record.is_number() {
        return StatusRecord { optime: whole(&record).map(Lsn), ..StatusRecord::default() };
    }
    let slots = match field(&record, "slots").map(unwrapped) {
        Some(Value::Object(slots)) => {
            slots.into_iter().filter_map(|(name, lsn)| Some((name, Lsn(whole(&lsn)?)))).collect()
        }
        _ => BTreeMap::new(),
    };
    let names = |key| match field(&record, key).map(unwrapped) {
        Some(Value::Array(names)) => names.iter().filter_map(text).collect(),
        _ => BTreeSet::new(),
    };
    StatusRecord {
        optime: field(&record, "optime").and_then(whole).map(Lsn),
        confirmed: field(&record, "matriarch_confirmed").and_then(whole).map(Lsn),
        flushed: field(&record, "matriarch_flushed").and_then(|wal| serde_json::from_value(wal.clone()).ok()),
        current_site: field(&record, "current_site").and_then(text),
        slots,
        retain_slots: names("retain_slots"),
        failover_slots: names("matriarch_failover_slots"),
        lost_slots: names("matriarch_lost_slots"),
        has_backup: field(&record, "matriarch_has_backup").and_then(Value::as_bool).unwrap_or_default(),
        consumer_slots: field(&record, "matriarch_consumer_slots")
            .and_then(|slots| serde_json::from_value(slots.clone()).ok())
            .unwrap_or_default(),
    }
}

fn history(value: &str) -> Vec<HistoryRow> {
    let Ok(Value::Array(rows)) = serde_json::from_str(value) else { return Vec::new() };
    let row = |row: &Value| {
        let cell = |index: usize| row.get(index);
        Some(HistoryRow {
            timeline: Timeline(u32::try_from(whole(cell(0)?)?).ok()?),
            lsn: Lsn(whole(cell(1)?)?),
            reason: cell(2).and_then(Value::as_str).unwrap_or_default().to_owned(),
            timestamp: cell(3).and_then(text),
            leader: cell(4).and_then(text),
        })
    };
    rows.iter().filter_map(row).collect()
}

/// `None` if nothing is requested: `{}`, an empty value, or neither leader nor member.
fn failover(value: &str) -> Option<Failover> {
    let request = match serde_json::from_str::<Value>(value) {
        Ok(record) => Failover {
            leader: field(&record, "leader").and_then(text),
            candidate: field(&record, "member").and_then(text),
            site: field(&record, "site").and_then(text),
            scheduled_at: field(&record, "scheduled_at").and_then(text),
            reason: field(&record, "matriarch_reason").and_then(text),
        },
        Err(_) => {
            let mut parts =
                value.split(':').map(|part| Some(part.trim().to_owned()).filter(|part| !part.is_empty()));
            let (leader, candidate) = (parts.next().flatten(), parts.next().flatten());
            Failover { leader, candidate, ..Failover::default() }
        }
    };
    (request.leader.is_some() || request.candidate.is_some()).then_some(request)
}

fn sync(value: &str) -> SyncState {
    let record: Value = serde_json::from_str(value).unwrap_or(Value::Null);
    let Some(leader) = field(&record, "leader").and_then(text) else { return SyncState::default() };
    let names = field(&record, "sync_standby").and_then(text).unwrap_or_default();
    SyncState {
        leader: Some(leader),
        quorum: field(&record, "quorum")
            .and_then(whole)
            .and_then(|n| u32::try_from(n).ok())
            .unwrap_or_default(),
        standbys: names
            .split(',')
            .map(str::trim)
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect(),
        whole: field(&record, "matriarch_whole")
            .and_then(whole)
            .and_then(|n| u32::try_from(n).ok())
            .map(Timeline),
    }
}

fn failsafe(value: &str) -> Option<BTreeMap<NodeName, String>> {
    let Ok(Value::Object(members)) = serde_json::from_str(value) else { return None };
    let member = |(name, url): (String, Value)| Some((NodeName::new(&name).ok()?, text(&url)?));
    Some(members.into_iter().filter_map(member).collect())
}

fn voters(value: &str) -> BTreeSet<NodeName> {
    let names: Vec<String> = serde_json::from_str(value).unwrap_or_default();
    names.iter().filter_map(|name| NodeName::new(name).ok()).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::json::{failover_text, failsafe_text, history_text, status_text, sync_text};

    fn one(place: &RecordKey, value: &str) -> ClusterView {
        let keys = ClusterKeys::new("service", "batman");
        let record =
            Record { key: keys.path(place), value: value.to_owned(), created: 3, modified: 5, lease: 9 };
        view(&keys, [&record], Revision(8))
    }

    #[test]
    fn captured_values_survive() {
        // P020, P025, P027, P032, P034: captured from Patroni 4.1.
        let seen = one(&RecordKey::Initialize, "7710145069470500063");
        assert_eq!(seen.initialize, Initialize::Done(SystemId(7_710_145_069_470_500_063)));
        let text = r#"{"optime":50331648,"slots":{"node1":50331648,"node2":50331640},"retain_slots":["node1","node2"]}"#;
        assert_eq!(status_text(&one(&RecordKey::Status, text).status), text);
        let text = r#"[[1,50628640,"no recovery target specified","2026-11-20T07:04:18.485455+00:00","node2"],[2,83886352,"x"]]"#;
        let seen = one(&RecordKey::History, text);
        assert_eq!(seen.timeline(), Timeline(3));
        assert_eq!(history_text(&seen.history.unwrap()), text);
        let text = r#"{"leader":"node2","quorum":0,"sync_standby":"node1"}"#;
        assert_eq!(sync_text(&one(&RecordKey::Sync, text).sync.unwrap().value), text);
        let text = r#"{"leader":"node2","quorum":0,"sync_standby":"node1","matriarch_whole":3}"#;
        assert_eq!(sync_text(&one(&RecordKey::Sync, text).sync.unwrap().value), text);
        let text = r#"{"leader":"node2","quorum":0,"sync_standby":null}"#;
        assert_eq!(sync_text(&one(&RecordKey::Sync, text).sync.unwrap().value), text);
        let text = r#"{"node1":"http://127.0.0.1:30081/patroni","node2":"http://127.0.0.1:30082/patroni"}"#;
        assert_eq!(failsafe_text(&one(&RecordKey::Failsafe, text).failsafe.members.unwrap()), text);
        let text = r#"{"leader":"node1","member":"node2","scheduled_at":"2026-11-20T09:04:00+00:00"}"#;
        assert_eq!(failover_text(Some(&one(&RecordKey::Failover, text).failover.unwrap().value)), text);
    }

    /// The formats of Patroni's pull requests 3683 and 3688.
    #[test]
    fn sites_are_read_and_written() {
        let text = r#"{"optime":5,"current_site":"east"}"#;
        assert_eq!(status_text(&one(&RecordKey::Status, text).status), text);
        let text = r#"{"leader":"n1","site":"west"}"#;
        assert_eq!(failover_text(Some(&one(&RecordKey::Failover, text).failover.unwrap().value)), text);
        let text = r#"{"state":"running","role":"replica","version":"4.2.0","site":"east"}"#;
        assert_eq!(crate::json::member_text(&member(text, 0)), text);
    }

    /// A leader that runs Patroni writes only `failsafe`. Its rule then applies.
    #[test]
    fn voters_count_only_with_the_record_of_the_same_write() {
        let keys = ClusterKeys::new("service", "batman");
        let record = |place: &RecordKey, value: &str, modified| Record {
            key: keys.path(place),
            value: value.to_owned(),
            created: 3,
            modified,
            lease: 0,
        };
        let voters = record(&RecordKey::Voters, r#"["n1","n2"]"#, 5);
        let seen =
            |at| view(&keys, [&voters, &record(&RecordKey::Failsafe, "{}", at)], Revision(8)).failsafe.voters;
        assert_eq!(seen(5), ["n1", "n2"].map(|name| NodeName::new(name).unwrap()).into());
        assert_eq!(seen(6), BTreeSet::new());
    }

    #[test]
    fn legacy_status_is_read() {
        // P026, P048
        assert_eq!(one(&RecordKey::Status, "123").status.optime, Some(Lsn(123)));
        assert_eq!(one(&RecordKey::OptimeLeader, "123").status.optime, Some(Lsn(123)));
        let wrapped = r#"{"optime":5,"slots":"{\"a\":7}","retain_slots":"[\"a\"]"}"#;
        let status = one(&RecordKey::Status, wrapped).status;
        assert_eq!(status.slots.get("a"), Some(&Lsn(7)));
        assert!(status.retain_slots.contains("a"));
    }

    #[test]
    fn colon_failover_is_read() {
        // P031, P030
        let asked = one(&RecordKey::Failover, "node1:node2").failover.unwrap();
        assert_eq!(asked.value.leader.as_deref(), Some("node1"));
        assert_eq!(asked.value.candidate.as_deref(), Some("node2"));
        assert_eq!(asked.revision, Revision(5));
        for nothing in ["{}", "", "[]", ":", "null"] {
            assert_eq!(one(&RecordKey::Failover, nothing).failover, None, "{nothing}");
        }
        assert_eq!(failover_text(None), "{}");
    }

    #[test]
    fn damage_is_seen_and_survived() {
        // P021, P024, F79, F90
        assert_eq!(one(&RecordKey::Initialize, "x").initialize, Initialize::Invalid);
        assert_eq!(one(&RecordKey::Initialize, "123").initialize, Initialize::Invalid);
        assert_eq!(one(&RecordKey::Initialize, "").initialize, Initialize::Running);
        assert_eq!(one(&RecordKey::Config, "[]").config.unwrap().value, json!([]));
        assert_eq!(one(&RecordKey::Config, "{").config.unwrap().value, Value::Null);
        for garbage in ["", "a/b", "n1\n", &"x".repeat(5000)] {
            let leader = one(&RecordKey::Leader, garbage).leader.unwrap();
            assert!(leader.name.as_str().starts_with("(unreadable)"), "{garbage}");
        }
        assert_eq!(one(&RecordKey::History, "{").history, Some(Vec::new()));
        assert_eq!(one(&RecordKey::Sync, "[]").sync.unwrap().value, SyncState::default());
    }

    #[test]
    fn the_leader_carries_its_revisions() {
        // P003
        let leader = one(&RecordKey::Leader, "node1").leader.unwrap();
        assert_eq!((leader.epoch, leader.revision, leader.lease), (Epoch(3), Revision(5), 9));
    }

    proptest! {
        #[test]
        fn no_text_panics(text in "\\PC*|[\\[{\":,0-9a-z}\\]]*", which in 0..10usize) {
            let node = NodeName::new("n").unwrap();
            let places = [
                RecordKey::Leader, RecordKey::Member(node), RecordKey::Initialize, RecordKey::Config, RecordKey::Status,
                RecordKey::History, RecordKey::Failover, RecordKey::Sync, RecordKey::Failsafe, RecordKey::OptimeLeader,
            ];
            let seen = one(&places[which], &text);
            prop_assert_eq!(seen.revision, Revision(8));
        }

        #[test]
        fn status_round_trips(optime in any::<Option<u64>>(), slots in proptest::collection::btree_map("[a-z_]{1,9}", any::<u64>(), 0..4)) {
            let status = StatusRecord {
                optime: optime.map(Lsn),
                confirmed: optime.map(|at| Lsn(at / 2)),
                flushed: optime.map(|at| crate::FlushedWal { member: "n1".into(), timeline: Timeline(3), lsn: Lsn(at) }),
                current_site: slots.keys().next().cloned(),
                retain_slots: slots.keys().cloned().collect(),
                failover_slots: slots.keys().take(1).cloned().collect(),
                lost_slots: slots.keys().skip(1).cloned().collect(),
                has_backup: optime.is_some(),
                consumer_slots: slots.keys().skip(2).map(|name| (name.clone(), crate::ConsumerSlot { database: "app".into(), plugin: name.clone() })).collect(),
                slots: slots.into_iter().map(|(name, lsn)| (name, Lsn(lsn))).collect(),
            };
            prop_assert_eq!(one(&RecordKey::Status, &status_text(&status)).status, status);
        }
    }
}
