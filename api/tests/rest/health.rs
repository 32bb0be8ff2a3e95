//! Tests the health checks: the codes captured from Patroni, and the rules behind them (P049–P066,
//! P070, P071).

use std::io::{Read as _, Write as _};
use std::sync::Arc;
use std::time::Duration;

use matriarch_api::health::{check, liveness, readiness, succeeds_soon};
use matriarch_api::status::NodeStatus;
use matriarch_dcs::{Moment, PostgresRole, PostgresState};
use serde_json::json;

use crate::fixture::{RestFixture, behind, changed, later, primary, replica, standby_leader};

const NOW: Moment = Moment(1_000_000_000_000);

fn ask(question: &str, status: &NodeStatus) -> u16 {
    let (path, query) = question.split_once('?').unwrap_or((question, ""));
    match path {
        "/liveness" => liveness(status, NOW),
        "/readiness" => readiness(query, status, NOW),
        path => check(path, query, status, NOW),
    }
}

/// P049, P050, P051, P052, P053, P056, P057, P058, P059, P060, P061, P062, P063, P064, P065, P066.
#[test]
fn the_captured_matrix_holds() {
    let (one, two) = (primary(NOW), replica(NOW));
    let matrix = "/ 200|503  /primary 200|503  /master 200|503  /leader 200|503  /read-write 200|503
        /replica 503|200  /async 503|200  /asynchronous 503|200  /sync 503|503  /synchronous 503|503
        /quorum 503|503  /read-only 200|200  /read-only-sync 200|503  /read-only-quorum 200|503
        /standby-leader 503|503  /standby_leader 503|503  /health 200|200  /liveness 200|200
        /readiness 200|200  /replica?lag=1MB 503|200  /replica?tag_datacenter=dc1 503|200
        /replica?tag_datacenter=x 503|503  /primary/x 200|503  /nosuch 503|503  /Primary 503|503
        /replica?tag_none=x 503|503  /primary?tag_none=x 200|503  /leader?tag_none=x 200|503
        /read-only?tag_datacenter=dc1 503|200  /health?tag_datacenter=dc1 503|200 /restart 503|503
        /read-only-synchronous 200|503 /sync/x 503|503 /a-replica-b 503|200";
    let mut words = matrix.split_whitespace();
    while let (Some(question), Some(codes)) = (words.next(), words.next()) {
        let (first, second) = codes.split_once('|').unwrap();
        assert_eq!(ask(question, &one).to_string(), first, "{question} on the primary");
        assert_eq!(ask(question, &two).to_string(), second, "{question} on the replica");
    }
}

fn all(status: &NodeStatus, expected: &[(&str, u16)]) {
    for (question, code) in expected {
        assert_eq!(ask(question, status), *code, "{question}");
    }
}

/// P051, P052: the leader of a standby cluster is a leader, but neither a primary nor a replica.
#[test]
fn a_standby_leader_leads_without_being_primary() {
    all(
        &standby_leader(NOW),
        &[
            ("/", 503),
            ("/primary", 503),
            ("/leader", 200),
            ("/standby-leader", 200),
            ("/standby_leader", 200),
            ("/replica", 503),
            ("/read-only", 200),
            ("/read-write", 503),
            ("/async", 503),
        ],
    );
}

#[test]
fn a_standby_leader_without_its_server_gets_no_readers() {
    let crashed = changed(standby_leader(NOW), |s| s.postgres.server = None);
    all(&crashed, &[("/standby-leader", 200), ("/read-only", 503), ("/read-only-sync", 503)]);
}

/// P058, P059, P060, P061.
#[test]
fn synchronous_and_quorum_standbys_are_told_apart() {
    let sync = changed(replica(NOW), |s| s.replication.sync_standby = true);
    all(
        &sync,
        &[
            ("/sync", 200),
            ("/synchronous", 200),
            ("/async", 503),
            ("/read-only-sync", 200),
            ("/read-only-synchronous", 200),
            ("/quorum", 503),
            ("/read-only-quorum", 503),
            ("/replica", 200),
        ],
    );
    let quorum = changed(replica(NOW), |s| s.replication.quorum_standby = true);
    all(
        &quorum,
        &[
            ("/quorum", 200),
            ("/read-only-quorum", 200),
            ("/sync", 503),
            ("/async", 503),
            ("/read-only-sync", 503),
        ],
    );
}

/// P054.
#[test]
fn lag_has_units_and_nonsense_means_no_limit() {
    all(
        &behind(NOW, 2 * 1024 * 1024),
        &[
            ("/replica?lag=1MB", 503),
            ("/replica?lag=2MB", 200),
            ("/replica?lag=2048kB", 200),
            ("/replica?lag=2097151", 503),
            ("/replica?lag=0", 503),
            ("/replica?lag=1TB", 200),
            ("/replica?lag=nonsense", 200),
            ("/replica?lag=", 200),
            ("/replica", 200),
            ("/async?lag=1MB", 503),
            ("/read-only?lag=1MB", 503),
            ("/replica?lag=1%4dB", 503),
            ("/replica?lag=3MB&lag=1MB", 200),
        ],
    );
}

/// P055.
#[test]
fn replication_state_can_be_asked_for() {
    all(
        &replica(NOW),
        &[("/replica?replication_state=streaming", 200), ("/replica?replication_state=bogus", 503)],
    );
    let mut archive = replica(NOW);
    archive.postgres.server.as_mut().unwrap().replication_state =
        Some(matriarch_dcs::ReplicationState::ArchiveRecovery);
    all(&archive, &[("/replica?replication_state=in+archive%20recovery", 200), ("/readiness", 503)]);
}

/// P056: tags of other types are compared as lower-case text.
#[test]
fn tags_of_any_type_can_be_asked_for() {
    let mut status = replica(NOW);
    status.settings.tags.published.insert("fast".to_owned(), json!(true));
    status.settings.tags.published.insert("weight".to_owned(), json!(1.4));
    status.settings.tags.published.insert("nothing".to_owned(), json!(null));
    all(
        &status,
        &[
            ("/replica?tag_fast=true", 200),
            ("/replica?tag_fast=True", 503),
            ("/replica?tag_weight=1.4", 200),
            ("/replica?tag_nothing=null", 503),
            ("/replica?tag_fast=true&tag_weight=2", 503),
            ("/replica?tag_fast=true&tag_fast=false", 200),
        ],
    );
}

/// P070.
#[test]
fn noloadbalance_hides_a_replica_but_not_its_health() {
    let mut status = replica(NOW);
    status.settings.tags.set("noloadbalance", true);
    all(
        &status,
        &[("/replica", 503), ("/async", 503), ("/read-only", 503), ("/health", 200), ("/readiness", 200)],
    );
}

/// P071: if the cluster is paused and the store does not answer for longer than ttl, the role
/// decides.
#[test]
fn in_pause_without_the_store_the_role_decides() {
    let long_ago = NOW - Duration::from_secs(60);
    let lost = |status: NodeStatus| {
        changed(status, |s| {
            s.settings.pause = true;
            s.lease = None;
            s.store.last_answer = Some((long_ago, 1_795_158_050));
        })
    };
    all(&lost(primary(NOW)), &[("/primary", 200), ("/leader", 200), ("/read-only", 200), ("/sync", 503)]);
    all(&lost(replica(NOW)), &[("/primary", 503), ("/leader", 503), ("/replica", 200), ("/async", 503)]);
    all(&lost(standby_leader(NOW)), &[("/leader", 200), ("/standby-leader", 200), ("/primary", 503)]);
    let unpaused = changed(lost(primary(NOW)), |s| s.settings.pause = false);
    all(&unpaused, &[("/primary", 503), ("/leader", 503)]);
    // If the lease expired during an outage of the store, the role decides. If the lease was taken
    // away, it does not.
    let mut lapsed = changed(primary(NOW), |s| s.settings.pause = true);
    lapsed.lease.as_mut().unwrap().until = NOW;
    all(&lapsed, &[("/primary", 200)]);
    let taken = changed(primary(NOW), |s| {
        s.settings.pause = true;
        s.lease = None;
    });
    all(&taken, &[("/primary", 503)]);
}

/// P050, stricter than Patroni: a node that cannot take writes is not reported as primary.
#[test]
fn a_primary_that_cannot_take_writes_is_not_announced() {
    let crashed = changed(primary(NOW), |s| {
        s.postgres.writable = false;
        s.postgres.server = None;
        s.postgres.state = PostgresState::Crashed;
    });
    all(&crashed, &[("/primary", 503), ("/", 503), ("/read-write", 503), ("/leader", 200), ("/health", 503)]);
    let promoting = changed(primary(NOW), |s| {
        s.postgres.writable = false;
        s.postgres.role = PostgresRole::Promoted;
    });
    all(&promoting, &[("/primary", 503), ("/leader", 200)]);
    let stale = changed(primary(NOW), |s| s.postgres.checked_at = NOW - Duration::from_millis(5001));
    all(&stale, &[("/primary", 503), ("/read-only", 503)]);
    let fresh = changed(primary(NOW), |s| s.postgres.checked_at = NOW - Duration::from_millis(5000));
    all(&fresh, &[("/primary", 200)]);
}

/// P050, P051: after the deadline of its lease, a node is not reported as leader or primary.
#[test]
fn the_primary_check_fails_at_the_lease_deadline() {
    let mut status = primary(NOW);
    status.lease.as_mut().unwrap().until = NOW + Duration::from_nanos(1);
    all(&status, &[("/primary", 200), ("/leader", 200)]);
    status.lease.as_mut().unwrap().until = NOW;
    all(&status, &[("/primary", 503), ("/leader", 503), ("/read-only", 503), ("/read-only-sync", 503)]);
}

/// Another member may have replaced a leader that reaches neither the store nor the others.
#[test]
fn a_leader_that_is_cut_off_takes_no_clients() {
    let status = changed(primary(NOW), |s| s.failover.cut_off = true);
    all(&status, &[("/primary", 503), ("/leader", 503), ("/read-only", 503), ("/health", 200)]);
}

/// P062: Postgres counts as running only if it answers SQL and the last check is recent.
#[test]
fn health_needs_an_answer_from_sql() {
    let silent = changed(replica(NOW), |s| s.postgres.server = None);
    all(&silent, &[("/health", 503), ("/replica", 503), ("/readiness", 503)]);
    let starting = changed(replica(NOW), |s| s.postgres.state = PostgresState::Starting);
    all(&starting, &[("/health", 503), ("/replica", 503)]);
    let hung = changed(replica(NOW), |s| s.postgres.checked_at = NOW - Duration::from_secs(61));
    all(&hung, &[("/health", 503), ("/replica", 503)]);
}

/// P063.
#[test]
fn liveness_fails_when_the_loop_stops() {
    let since = |status: NodeStatus, seconds: u64| NodeStatus {
        last_cycle: NOW - Duration::from_secs(seconds),
        ..status
    };
    all(&since(primary(NOW), 39), &[("/liveness", 200)]);
    all(&since(primary(NOW), 41), &[("/liveness", 503)]);
    all(&since(replica(NOW), 69), &[("/liveness", 200)]);
    all(&since(replica(NOW), 71), &[("/liveness", 503)]);
    all(&changed(since(primary(NOW), 500), |s| s.settings.pause = true), &[("/liveness", 200)]);
}

/// P064.
#[test]
fn readiness_needs_streaming_and_little_lag() {
    all(
        &behind(NOW, 2_000_000),
        &[
            ("/readiness", 503),
            ("/readiness?lag=2MB", 200),
            ("/readiness?mode=write", 200),
            ("/readiness?mode=apply", 503),
            ("/readiness?mode=write&lag=0", 200),
        ],
    );
    let mut blind = changed(replica(NOW), |s| {
        s.store.last_answer = None;
        s.store.optime = None;
    });
    all(&blind, &[("/readiness", 200)]);
    if let Some(server) = &mut blind.postgres.server
        && let matriarch_api::status::WalPosition::Standby { upstream, .. } = &mut server.position
    {
        *upstream = None;
    }
    all(&blind, &[("/readiness", 503)]);
    blind.failover.failsafe_until = Some(NOW + Duration::from_secs(5));
    all(&blind, &[("/readiness", 200)]);
}

/// Returns a standby that has just taken the lease.
fn promoting(now: Moment) -> NodeStatus {
    changed(replica(now), |status| status.lease = primary(now).lease)
}

#[test]
fn only_the_checks_of_a_leader_that_will_take_writes_succeed_soon() {
    let soon = |path, status: &NodeStatus| succeeds_soon(path, "", status, NOW);
    let in_state = |state| changed(promoting(NOW), |status| status.postgres.state = state);
    assert!(soon("/primary", &promoting(NOW)) && soon("/read-write", &in_state(PostgresState::Starting)));
    assert!(!soon("/leader", &promoting(NOW)) && !soon("/replica", &in_state(PostgresState::Starting)));
    let paused = changed(promoting(NOW), |status| status.settings.pause = true);
    for status in [primary(NOW), replica(NOW), standby_leader(NOW), in_state(PostgresState::Stopping), paused]
    {
        assert!(!soon("/primary", &status), "{status:?}");
    }
}

#[test]
fn a_health_check_waits_for_the_promotion_but_not_forever() {
    let rest = RestFixture::plain();
    rest.status.send_replace(Arc::new(promoting(later())));
    assert_eq!(rest.get("/primary").0, 503);
    let (mut client, mut answer) = (rest.connect(), [0; 12]);
    client.write_all(b"GET /primary HTTP/1.0\r\n\r\n").unwrap();
    client.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    assert!(client.read_exact(&mut answer).is_err(), "{answer:?}");
    rest.status.send_replace(Arc::new(primary(later())));
    client.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    client.read_exact(&mut answer).unwrap();
    assert!(answer.ends_with(b" 200"), "{answer:?}");
}
