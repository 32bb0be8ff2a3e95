//! The named schedules of faults (`chaos/src/scenarios`), each as a test on a standing cluster.

use std::path::Path;

use matriarch_chaos::scenarios;
use matriarch_chaos::standing::schedules;

/// It needs the programs of another release.
const NOT_PLAYED: &str = "rolling-upgrade";

async fn play(name: &str) {
    let reports = Path::new(env!("CARGO_TARGET_TMPDIR")).join("reports");
    Box::pin(schedules::play(name, &reports)).await.unwrap();
}

#[test]
fn each_schedule_has_a_test() {
    for name in scenarios::all().into_iter().map(|scenario| scenario.name).filter(|name| *name != NOT_PLAYED)
    {
        let test = format!("async fn {}() {{\n    play({name:?})", name.replace('-', "_"));
        assert!(include_str!("schedules.rs").contains(&test), "{name} has no test");
    }
}

#[tokio::test]
async fn daemon_killed() {
    play("daemon-killed").await;
}

#[tokio::test]
async fn daemon_gone() {
    play("daemon-gone").await;
}

#[tokio::test]
async fn daemon_frozen() {
    play("daemon-frozen").await;
}

#[tokio::test]
async fn daemon_frozen_again() {
    play("daemon-frozen-again").await;
}

#[tokio::test]
async fn lease_thread_frozen() {
    play("lease-thread-frozen").await;
}

#[tokio::test]
async fn daemon_and_fencer_frozen() {
    play("daemon-and-fencer-frozen").await;
}

#[tokio::test]
async fn daemon_and_fencer_killed() {
    play("daemon-and-fencer-killed").await;
}

#[tokio::test]
async fn fencer_killed() {
    play("fencer-killed").await;
}

#[tokio::test]
async fn fencer_frozen() {
    play("fencer-frozen").await;
}

#[tokio::test]
async fn postmaster_killed() {
    play("postmaster-killed").await;
}

#[tokio::test]
async fn postmaster_killed_strict() {
    play("postmaster-killed-strict").await;
}

#[tokio::test]
async fn postmaster_frozen() {
    play("postmaster-frozen").await;
}

#[tokio::test]
async fn backend_killed() {
    play("backend-killed").await;
}

#[tokio::test]
async fn backend_frozen_in_demotion() {
    play("backend-frozen-in-demotion").await;
}

#[tokio::test]
async fn walsender_killed() {
    play("walsender-killed").await;
}

#[tokio::test]
async fn walreceiver_frozen() {
    play("walreceiver-frozen").await;
}

#[tokio::test]
async fn basebackup_killed() {
    play("basebackup-killed").await;
}

#[tokio::test]
async fn clone_daemon_killed() {
    play("clone-daemon-killed").await;
}

#[tokio::test]
async fn rewind_killed() {
    play("rewind-killed").await;
}

#[tokio::test]
async fn promoting_daemon_killed() {
    play("promoting-daemon-killed").await;
}

#[tokio::test]
#[cfg_attr(skip = "cgroups", ignore = "MATRIARCH_SKIP")]
async fn daemons_starved() {
    play("daemons-starved").await;
}

#[tokio::test]
#[cfg_attr(skip = "cgroups", ignore = "MATRIARCH_SKIP")]
async fn memory_short() {
    play("memory-short").await;
}

#[tokio::test]
async fn host_killed() {
    play("host-killed").await;
}

#[tokio::test]
async fn power_cut() {
    play("power-cut").await;
}

#[tokio::test]
async fn power_cut_quorum() {
    play("power-cut-quorum").await;
}

#[tokio::test]
async fn power_cut_async() {
    play("power-cut-async").await;
}

#[tokio::test]
async fn power_cut_standbys_return() {
    play("power-cut-standbys-return").await;
}

#[tokio::test]
async fn leader_and_standby_die() {
    play("leader-and-standby-die").await;
}

#[tokio::test]
async fn nothing_sent_leader_dies() {
    play("nothing-sent-leader-dies").await;
}

#[tokio::test]
async fn all_die() {
    play("all-die").await;
}

#[tokio::test]
async fn alternating_crashes() {
    play("alternating-crashes").await;
}

#[tokio::test]
async fn alternating_crashes_async() {
    play("alternating-crashes-async").await;
}

#[tokio::test]
async fn standby_flaps() {
    play("standby-flaps").await;
}

#[tokio::test]
async fn leader_isolated() {
    play("leader-isolated").await;
}

#[tokio::test]
async fn leader_isolated_async() {
    play("leader-isolated-async").await;
}

#[tokio::test]
async fn leader_alone() {
    play("leader-alone").await;
}

#[tokio::test]
async fn halves() {
    play("halves").await;
}

#[tokio::test]
async fn ring() {
    play("ring").await;
}

#[tokio::test]
async fn leader_mute() {
    play("leader-mute").await;
}

#[tokio::test]
async fn leader_deaf() {
    play("leader-deaf").await;
}

#[tokio::test]
async fn leader_without_store() {
    play("leader-without-store").await;
}

#[tokio::test]
async fn leader_without_store_failsafe() {
    play("leader-without-store-failsafe").await;
}

#[tokio::test]
async fn replica_without_store() {
    play("replica-without-store").await;
}

#[tokio::test]
async fn replication_cut() {
    play("replication-cut").await;
}

#[tokio::test]
async fn replication_cut_strict() {
    play("replication-cut-strict").await;
}

#[tokio::test]
async fn acknowledgements_cut() {
    play("acknowledgements-cut").await;
}

#[tokio::test]
async fn clients_cut() {
    play("clients-cut").await;
}

#[tokio::test]
async fn peers_silent() {
    play("peers-silent").await;
}

#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn packets_lost() {
    play("packets-lost").await;
}

#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn packets_delayed() {
    play("packets-delayed").await;
}

#[tokio::test]
async fn flapping_line() {
    play("flapping-line").await;
}

#[tokio::test]
async fn store_leader_killed() {
    play("store-leader-killed").await;
}

#[tokio::test]
async fn store_leader_frozen() {
    play("store-leader-frozen").await;
}

#[tokio::test]
async fn store_quorum_lost() {
    play("store-quorum-lost").await;
}

#[tokio::test]
async fn store_quorum_lost_failsafe() {
    play("store-quorum-lost-failsafe").await;
}

#[tokio::test]
async fn store_silent() {
    play("store-silent").await;
}

#[tokio::test]
async fn store_emptied() {
    play("store-emptied").await;
}

#[tokio::test]
async fn leader_key_deleted() {
    play("leader-key-deleted").await;
}

#[tokio::test]
async fn leader_key_overwritten() {
    play("leader-key-overwritten").await;
}

#[tokio::test]
async fn lease_revoked() {
    play("lease-revoked").await;
}

#[tokio::test]
async fn sync_key_deleted() {
    play("sync-key-deleted").await;
}

#[tokio::test]
async fn store_full() {
    play("store-full").await;
}

#[tokio::test]
async fn store_full_leader_dies() {
    play("store-full-leader-dies").await;
}

#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn disk_full() {
    play("disk-full").await;
}

#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn disk_full_on_replica() {
    play("disk-full-on-replica").await;
}

#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn disk_read_only() {
    play("disk-read-only").await;
}

#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn disk_stalled() {
    play("disk-stalled").await;
}

#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn disk_stalled_on_replica() {
    play("disk-stalled-on-replica").await;
}

#[tokio::test]
async fn clock_forward() {
    play("clock-forward").await;
}

#[tokio::test]
async fn clock_back() {
    play("clock-back").await;
}

#[tokio::test]
async fn promoted_by_hand() {
    play("promoted-by-hand").await;
}

#[tokio::test]
async fn promoted_by_hand_leader_dies() {
    play("promoted-by-hand-leader-dies").await;
}

#[tokio::test]
async fn stopped_by_hand() {
    play("stopped-by-hand").await;
}

#[tokio::test]
async fn waits_cancelled() {
    play("waits-cancelled").await;
}

#[tokio::test]
async fn stopped_with_waits() {
    play("stopped-with-waits").await;
}

#[tokio::test]
async fn data_removed() {
    play("data-removed").await;
}

#[tokio::test]
async fn data_removed_on_replica() {
    play("data-removed-on-replica").await;
}

#[tokio::test]
async fn same_name_twice() {
    play("same-name-twice").await;
}

#[tokio::test]
async fn restart_storm() {
    play("restart-storm").await;
}

#[tokio::test]
async fn rolling_restart() {
    play("rolling-restart").await;
}

#[tokio::test]
async fn switchover() {
    play("switchover").await;
}

#[tokio::test]
async fn switchovers() {
    play("switchovers").await;
}

#[tokio::test]
async fn switchover_leader_dies() {
    play("switchover-leader-dies").await;
}

#[tokio::test]
async fn configuration_spoiled() {
    play("configuration-spoiled").await;
}

#[tokio::test]
async fn made_anew() {
    play("made-anew").await;
}
