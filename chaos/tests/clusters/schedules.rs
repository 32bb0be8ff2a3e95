//! The named schedules of faults (`chaos/src/scenarios`), each as a test on a standing cluster.

use std::path::Path;

use matriarch_chaos::scenarios;
use matriarch_chaos::standing::schedules;

/// It needs the programs of another release.
const NOT_PLAYED: &str = "rolling-upgrade";

macro_rules! schedules {
    ($($(#[$attribute:meta])* $test:ident,)*) => {
        const TESTS: &[&str] = &[$(stringify!($test)),*];
        $(
            #[tokio::test]
            $(#[$attribute])*
            async fn $test() {
                play(stringify!($test)).await;
            }
        )*
    };
}

async fn play(test: &str) {
    let reports = Path::new(env!("CARGO_TARGET_TMPDIR")).join("reports");
    Box::pin(schedules::play(&test.replace('_', "-"), &reports)).await.unwrap();
}

#[test]
fn each_schedule_has_a_test() {
    let names = scenarios::all().into_iter().map(|scenario| scenario.name).filter(|name| *name != NOT_PLAYED);
    assert_eq!(names.map(|name| name.replace('-', "_")).collect::<Vec<_>>(), TESTS);
}

schedules! {
    daemon_killed,
    daemon_gone,
    daemon_frozen,
    daemon_frozen_again,
    lease_thread_frozen,
    daemon_and_fencer_frozen,
    daemon_and_fencer_killed,
    fencer_killed,
    fencer_frozen,
    postmaster_killed,
    postmaster_killed_strict,
    postmaster_frozen,
    backend_killed,
    backend_frozen_in_demotion,
    walsender_killed,
    walreceiver_frozen,
    basebackup_killed,
    clone_daemon_killed,
    rewind_killed,
    promoting_daemon_killed,
    #[cfg_attr(skip = "cgroups", ignore = "MATRIARCH_SKIP")]
    daemons_starved,
    #[cfg_attr(skip = "cgroups", ignore = "MATRIARCH_SKIP")]
    memory_short,
    host_killed,
    power_cut,
    power_cut_quorum,
    power_cut_async,
    power_cut_standbys_return,
    leader_and_standby_die,
    nothing_sent_leader_dies,
    all_die,
    alternating_crashes,
    alternating_crashes_async,
    standby_flaps,
    leader_isolated,
    leader_isolated_async,
    leader_alone,
    halves,
    ring,
    leader_mute,
    leader_deaf,
    leader_without_store,
    leader_without_store_failsafe,
    replica_without_store,
    replication_cut,
    replication_cut_strict,
    acknowledgements_cut,
    clients_cut,
    peers_silent,
    #[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
    packets_lost,
    #[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
    packets_delayed,
    flapping_line,
    store_leader_killed,
    store_leader_frozen,
    store_quorum_lost,
    store_quorum_lost_failsafe,
    store_silent,
    store_emptied,
    leader_key_deleted,
    leader_key_overwritten,
    lease_revoked,
    sync_key_deleted,
    store_full,
    store_full_leader_dies,
    #[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
    disk_full,
    #[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
    disk_full_on_replica,
    #[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
    disk_read_only,
    #[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
    disk_stalled,
    #[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
    disk_stalled_on_replica,
    clock_forward,
    clock_back,
    promoted_by_hand,
    promoted_by_hand_leader_dies,
    stopped_by_hand,
    waits_cancelled,
    stopped_with_waits,
    data_removed,
    data_removed_on_replica,
    same_name_twice,
    restart_storm,
    rolling_restart,
    switchover,
    switchovers,
    switchover_leader_dies,
    configuration_spoiled,
    made_anew,
}
