//! A member warns of what is wrong, and of nothing else.

use std::sync::Arc;
use std::time::Duration;

use matriarch_api::activity::PoolWaits;
use matriarch_api::overview::MemberReport;
use matriarch_api::replay_lag::{ReplayLag, behind_since};
use matriarch_api::status::{NodeStatus, WalPosition};
use matriarch_dcs::{Lsn, Moment};

use crate::fixture::{changed, primary, replica};

const NOW: Moment = Moment(1 << 40);

fn warnings(status: &NodeStatus) -> String {
    MemberReport::of(status, Vec::new(), NOW).warnings.join("\n")
}

/// Returns a standby whose last commit is very old, after it had these positions at intervals of 10 s.
fn standby_after(positions: &[(u64, u64)]) -> NodeStatus {
    positions.iter().fold(replica(NOW), |before, (replayed, upstream)| {
        changed(before.clone(), |status| {
            status.last_cycle = before.last_cycle + Duration::from_secs(10);
            status.postgres.server.as_mut().unwrap().position = WalPosition::Standby {
                received: Some(Lsn(*upstream)),
                replayed: Some(Lsn(*replayed)),
                replayed_at: Some((String::new(), 1.0)),
                paused: false,
                upstream: Some(Lsn(*upstream)),
            };
            status.postgres.behind_since = behind_since(&before, status, status.last_cycle);
        })
    })
}

#[test]
fn a_long_transaction_is_no_lag_and_a_replay_that_stands_still_is_one() {
    let page = 1 << 30;
    let within_record = standby_after(&[(page - 24, page); 4]);
    let keeps_pace = standby_after(&[(page, page + 50), (page + 60, page + 90), (page + 90, page + 200)]);
    for healthy in [within_record, keeps_pace] {
        assert_eq!((warnings(&healthy).as_str(), ReplayLag::of(&healthy).unwrap().seconds), ("", 0.0));
    }
    for end in [page + 24, page + (1 << 20)] {
        let blocked = standby_after(&[(page, end); 4]);
        assert_eq!(ReplayLag::of(&blocked), Some(ReplayLag { bytes: end - page, seconds: 30.0 }));
        assert!(warnings(&blocked).contains("behind the leader"));
    }
}

#[test]
fn old_transaction_ids_count_only_when_autovacuum_is_overdue() {
    let with = |xid_age, freeze_ratio| {
        warnings(&changed(primary(NOW), |status| {
            let stats = Arc::make_mut(&mut status.postgres.statistics);
            (stats.xid_age, stats.freeze_ratio) = (xid_age, freeze_ratio);
        }))
    };
    assert_eq!(with(210_000_000, 1.05), "");
    assert!(with(5, 1.6).contains("Autovacuum on node1 is overdue"), "multixacts");
    assert!(with(1_100_000_000, 0.9).contains("1100 million"), "a very high limit");
}

#[test]
fn clients_that_wait_in_the_pool_are_named() {
    let with = |longest| {
        warnings(&changed(primary(NOW), |status| {
            status.postgres.pool_waits = PoolWaits { clients: 9, longest }
        }))
    };
    assert_eq!(with(0), "");
    assert!(with(66).starts_with("Clients wait in the pool of node1: 9, for up to 66 s"), "{}", with(66));
}
