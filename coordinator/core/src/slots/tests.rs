//! Tests what a standby does with its logical slots, depending on the slots of the leader.

use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec;

use matriarch_config::{ClusterConfig, SlotMatcher, SlotSettings};
use matriarch_dcs::{FlushedWal, Moment, Timeline};

use super::*;
use crate::sample::{self, view};

/// A failover slot that was created on this server, and not copied by Postgres.
fn slot(name: &str) -> ReplicationSlot {
    ReplicationSlot {
        name: name.to_string(),
        physical: false,
        active: false,
        restart: Some(Lsn(50)),
        database: Some("postgres".to_string()),
        plugin: Some("pgoutput".to_string()),
        confirmed: Some(Lsn(60)),
        holds_xmin: false,
        lost: false,
        failover: true,
        synced: false,
    }
}

/// The leader has these logical slots at position 80. Postgres synchronizes those in `failover`.
fn leader_has(slots: &[&str], failover: &[&str]) -> StatusRecord {
    StatusRecord {
        slots: slots.iter().map(|name| ((*name).to_string(), Lsn(80))).collect(),
        failover_slots: failover.iter().map(|name| (*name).to_string()).collect(),
        ..StatusRecord::default()
    }
}

/// A standby with these slots. The cluster's settings name the logical slot `app`.
fn standby(status: StatusRecord, slots: Vec<ReplicationSlot>) -> Observation {
    let app = PermanentSlot::Logical { database: "postgres".to_string(), plugin: "pgoutput".to_string() };
    let settings = ClusterConfig {
        slots: SlotSettings {
            permanent: [("app".to_string(), app)].into(),
            ..ClusterConfig::default().slots
        },
        ..ClusterConfig::default()
    };
    sample::standby(settings, view(status), slots)
}

/// `app` and `sub` are missing for two hours.
fn memory() -> Memory {
    let mut memory = Memory::default();
    for name in ["app", "sub"] {
        memory.slots.missing_since.insert(name.to_string(), Moment(0));
    }
    memory
}

/// Returns the changes of logical slots. The members' slots are physical.
fn logical(seen: &Observation) -> Vec<SlotChange> {
    let mut all = changes(seen, &memory());
    all.retain(|change| !matches!(change, SlotChange::Create(_) | SlotChange::Advance(..)));
    all
}

#[test]
fn the_last_copy_of_a_subscriptions_slot_stays() {
    let seen = |status| standby(status, vec![slot("sub")]);
    let dropped = vec![SlotChange::Drop("sub".to_string(), SlotDropReason::Blocks)];
    let newer = leader_has(&["sub"], &["sub"]);
    assert_eq!(logical(&seen(newer.clone())), dropped, "the leader has a newer one");

    assert_eq!(logical(&seen(leader_has(&[], &[]))), vec![]);
    assert_eq!(logical(&seen(leader_has(&["other"], &["other"]))), vec![]);
    assert_eq!(logical(&seen(leader_has(&["sub"], &[]))), vec![], "Postgres does not bring that one here");
    let told = problems(&seen(leader_has(&["other"], &["other"])), &memory());
    assert!(told.len() == 1 && told[0].cause.contains("only this member has it"), "{told:?}");

    let mut unreachable = seen(newer.clone());
    unreachable.store.reachable = false;
    assert_eq!(logical(&unreachable), vec![], "the leader may have lost it since");
    let mut paused = seen(newer.clone());
    Arc::make_mut(&mut paused.settings).pause = true;
    assert_eq!(logical(&paused), vec![]);
    let used = ReplicationSlot { active: true, ..slot("sub") };
    assert_eq!(logical(&standby(newer, vec![used])), vec![]);
}

#[test]
fn a_slot_of_the_settings_is_copied_by_postgres_or_by_us_and_never_by_both() {
    let newer = || leader_has(&["app"], &["app"]);
    let ours = ReplicationSlot { failover: false, ..slot("app") };
    let dropped = vec![SlotChange::Drop("app".to_string(), SlotDropReason::Blocks)];
    assert_eq!(logical(&standby(newer(), vec![ours.clone()])), dropped, "it is in the way");
    let theirs = ReplicationSlot { synced: true, ..slot("app") };
    assert_eq!(logical(&standby(newer(), vec![theirs])), vec![], "Postgres advances it");

    // Before version 17 Postgres copies no slots.
    let mut old = standby(leader_has(&["app"], &[]), vec![ours]);
    old.postgres.running.as_mut().unwrap().syncs_slots = false;
    let (name, database) = ("app".to_string(), "postgres".to_string());
    assert_eq!(logical(&old), vec![SlotChange::AdvanceLogical { name, database, to: Lsn(80) }]);

    let mut missing = standby(newer(), vec![]);
    assert!(to_copy(&missing, &Memory::default()).is_empty(), "Postgres brings it");
    assert_eq!(to_copy(&missing, &memory()).len(), 1, "it did not in time");
    missing.postgres.running.as_mut().unwrap().temporary_copies.push("app".to_string());
    assert_eq!(to_copy(&missing, &Memory::default()).len(), 1, "its copy would not survive a failover");
}

#[test]
fn a_slot_is_copied_once_the_standby_has_replayed_what_its_reader_has() {
    let copied = |replayed: u64, streaming: bool| {
        let mut seen = standby(leader_has(&["app"], &[]), vec![]);
        let state = seen.postgres.running.as_mut().and_then(|running| running.standby.as_mut()).unwrap();
        (state.replayed, state.streaming) = (Lsn(replayed), streaming);
        to_copy(&seen, &memory()).len()
    };
    assert_eq!(copied(80, true), 1);
    assert_eq!(copied(79, true), 0, "its copy would begin behind the end of the WAL here");
    assert_eq!(copied(80, false), 0, "the leader does not know what this standby needs");
}

/// The status of a leader on this timeline. If `has_slot`, a consumer has created `cdc` there.
fn consumer_status(timeline: u32, has_slot: bool) -> StatusRecord {
    let originals = Vec::from_iter(has_slot.then(|| slot("cdc")));
    let flushed = FlushedWal { member: "n1".to_string(), timeline: Timeline(timeline), lsn: Lsn(100) };
    StatusRecord {
        consumer_slots: consumer_slots(&ClusterConfig::default(), &originals),
        flushed: Some(flushed),
        ..leader_has(if has_slot { &["cdc"] } else { &[] }, &[])
    }
}

#[test]
fn only_usable_slots_without_another_owner_are_those_of_consumers() {
    let mut settings = Arc::unwrap_or_clone(standby(StatusRecord::default(), vec![]).settings);
    settings.slots.ignored = vec![SlotMatcher { name: Some("theirs".to_string()), ..SlotMatcher::default() }];
    let mut slots = Vec::from(["cdc", "app", "theirs", "pg_1_sync_2_3"].map(slot));
    slots.push(ReplicationSlot { lost: true, ..slot("lost") });
    slots.push(ReplicationSlot { confirmed: None, ..slot("unfinished") });
    assert_eq!(Vec::from_iter(consumer_slots(&settings, &slots).into_keys()), ["cdc"]);
}

#[test]
fn the_slot_of_a_consumer_is_copied_and_needed_for_a_switchover() {
    let (mut seen, mut memory) = (standby(consumer_status(1, true), vec![]), Memory::default());
    update_memory(&seen, &mut memory);
    seen.now = seen.now + Duration::from_secs(3);
    assert_eq!(Vec::from_iter(to_copy(&seen, &memory)), ["cdc"]);
    assert_eq!(missing_on_member(&seen.settings, &seen.view(), None, Some(&BTreeSet::new())), ["cdc"]);
}

#[test]
fn a_copy_ends_with_the_slot_of_its_consumer_but_not_with_a_failover() {
    let mut memory = Memory::default();
    let mut at = |minutes: u64, status| {
        let mut seen = standby(status, vec![ReplicationSlot { failover: false, ..slot("cdc") }]);
        seen.now = sample::NOW + Duration::from_secs(60 * minutes);
        update_memory(&seen, &mut memory);
        changes(&seen, &memory).into_iter().find(|change| !matches!(change, SlotChange::Create(_)))
    };
    let dropped = |why| Some(SlotChange::Drop("cdc".to_string(), why));
    for minutes in [0, 100] {
        assert!(matches!(at(minutes, consumer_status(1, true)), Some(SlotChange::AdvanceLogical { .. })));
    }
    assert_eq!(at(101, consumer_status(1, false)), dropped(SlotDropReason::OriginalGone));
    assert_eq!(at(101, consumer_status(2, false)), None, "the new leader never had it");
    assert_eq!(at(100_000, consumer_status(2, false)), None);
}

#[test]
fn time_ends_the_slot_of_a_former_member_but_never_that_of_a_user() {
    let unsynced = |name| ReplicationSlot { failover: false, ..slot(name) };
    let physical = |name| ReplicationSlot {
        physical: true,
        database: None,
        plugin: None,
        confirmed: None,
        ..unsynced(name)
    };
    for is_primary in [true, false] {
        let seen = |status, days: u64| {
            let mut seen = standby(status, vec![physical("former"), physical("barman"), unsynced("cdc")]);
            seen.postgres.running.as_mut().unwrap().standby.take_if(|_| is_primary);
            seen.now = sample::NOW + Duration::from_secs(days * 86_400);
            seen
        };
        let mut memory = Memory::default();
        let retained =
            StatusRecord { retain_slots: ["former".to_string()].into(), ..StatusRecord::default() };
        update_memory(&seen(retained, 0), &mut memory);
        // The daemon is away while the leader forgets the member.
        memory.slots = memory.slots.persistent();
        let mut dropped = |days| {
            let seen = seen(StatusRecord::default(), days);
            update_memory(&seen, &mut memory);
            let mut all = changes(&seen, &memory);
            all.retain(|change| matches!(change, SlotChange::Drop(..) | SlotChange::GiveUp(_)));
            all
        };
        assert_eq!(dropped(1), []);
        assert_eq!(dropped(1000), [SlotChange::Drop("former".to_string(), SlotDropReason::Unknown)]);
    }
}

#[test]
fn a_copy_that_does_not_follow_its_original_cannot_fill_the_disk() {
    let is_dropped = |original: u64| {
        let status =
            StatusRecord { slots: [("cdc".to_string(), Lsn(original))].into(), ..consumer_status(1, true) };
        let mut seen = standby(status, vec![slot("cdc")]);
        seen.storage.disk.wal = Some(crate::WalSpace { free: 1 << 20, redo: Lsn(1 << 30) });
        logical(&seen) == [SlotChange::Drop("cdc".to_string(), SlotDropReason::Behind)]
    };
    assert!(is_dropped(1 << 30) && !is_dropped(80));
}

#[test]
fn two_members_whose_names_give_one_slot_name_are_reported() {
    let long = "n".repeat(63);
    let (first, second) = (format!("{long}1"), format!("{long}2"));
    for (me, other, is_shared) in
        [("db-1", "db_1", true), ("db", "DB", true), (&first, &second, true), ("db-1", "db-2", false)]
    {
        let mut view = view(StatusRecord::default());
        view.members = [me, other].map(|name| (sample::name(name), matriarch_dcs::Member::default())).into();
        let mut seen = sample::standby(ClusterConfig::default(), view, Vec::new());
        seen.me.name = sample::name(me);
        let told = problems(&seen, &memory());
        let names_both = |one: &SlotProblem| one.cause.contains(me) && one.cause.contains(other);
        assert_eq!(told.iter().any(names_both), is_shared, "{told:?}");
    }
}

#[test]
fn only_the_slot_of_a_member_is_given_up_for_disk_space() {
    const MB: u64 = 1 << 20;
    let physical = |name, active| ReplicationSlot {
        physical: true,
        active,
        restart: Some(Lsn(0)),
        database: None,
        plugin: None,
        confirmed: None,
        failover: false,
        ..slot(name)
    };
    let dropped = |retained: u64, free: u64| {
        let retain_slots = ["away", "reading", "named"].map(String::from).into();
        let logical_slot = ReplicationSlot { failover: false, restart: Some(Lsn(0)), ..slot("app") };
        let slots =
            vec![physical("away", false), physical("reading", true), physical("named", false), logical_slot];
        let mut seen = standby(StatusRecord { retain_slots, ..StatusRecord::default() }, slots);
        let permanent = &mut Arc::make_mut(&mut seen.settings).slots.permanent;
        permanent.insert("named".to_string(), PermanentSlot::Physical { only: None });
        seen.storage.disk.wal = Some(crate::WalSpace { free: free * MB, redo: Lsn(retained * MB) });
        logical(&seen)
    };
    assert_eq!(dropped(1001, 500), ["away", "reading"].map(|name| SlotChange::GiveUp(name.to_string())));
    assert_eq!(dropped(1000, 500), []);
    assert_eq!(dropped(100, 0), [], "something else has filled the disk");
}
