//! Calculates the status codes of the health checks from the node's status (as in Patroni).
//! `/primary` is stricter than in Patroni: it returns 200 only if the lease is valid and PostgreSQL
//! accepted writes at its last check. An old status is checked again at once.

use std::borrow::Cow;
use std::time::Duration;

use matriarch_config::quantity;
use matriarch_dcs::{Fitness, Lsn, Moment, PostgresRole, PostgresState, ReplicationState};
use serde_json::Value;

use crate::status::{NodeStatus, WalPosition};

/// If the last check of PostgreSQL is older, the node does not report that it is the primary. An
/// idle node checks it every four seconds. A shorter limit would report a healthy primary as failed
/// when the node is busy.
pub const PRIMARY_STALE: Duration = Duration::from_secs(5);

/// If the last check is older than this, a request starts the next one.
pub(crate) const REFRESH_AFTER: Duration = Duration::from_millis(600);

/// Status code of a successful check.
pub const OK: u16 = 200;
/// Status code of a failed check.
pub const UNAVAILABLE: u16 = 503;

/// Returns the status code for `path`. `query` does not include the '?'.
#[must_use]
pub fn check(path: &str, query: &str, status: &NodeStatus, now: Moment) -> u16 {
    let path = if path == "/" { "/primary" } else { path };
    let held = LeaseRole::read(status, now);
    let has = |part: &str| path.contains(part);
    if has("standby_leader") || has("standby-leader") {
        return code(held.standby_leader);
    }
    if has("leader") {
        return code(held.leader);
    }
    if has("primary") || has("master") || has("read-write") {
        // The disk is full: the server may still answer read-only queries.
        return code(held.primary && !status.postgres.disk_full && status.postgres.untested.is_empty());
    }
    let replica = || !held.hides_replica && is_replica(query, status, now);
    let leader_serves =
        held.primary || held.standby_leader && is_running(status, now) && !status.postgres.is_handicapped;
    let leader_or = |standby: bool| leader_serves || standby && replica();
    let is_ok = if has("replica") {
        replica()
    } else if has("read-only") && !has("sync") && !has("quorum") {
        leader_or(true)
    } else if has("health") {
        is_running(status, now)
    } else if store_is_fresh(status, now) {
        match path {
            "/sync" | "/synchronous" => status.replication.sync_standby && replica(),
            "/quorum" => status.replication.quorum_standby && replica(),
            "/async" | "/asynchronous" => {
                !status.replication.sync_standby && !status.replication.quorum_standby && replica()
            }
            "/read-only-sync" | "/read-only-synchronous" => leader_or(status.replication.sync_standby),
            "/read-only-quorum" => leader_or(status.replication.quorum_standby),
            _ => false,
        }
    } else {
        false
    };
    code(is_ok && tags_match(query, status))
}

/// True if this check fails only because the leader's PostgreSQL is still starting or being promoted.
#[must_use]
pub fn succeeds_soon(path: &str, query: &str, status: &NodeStatus, now: Moment) -> bool {
    let is_coming_up = matches!(status.postgres.state, PostgresState::Starting | PostgresState::Running);
    if status.lease.is_none() || status.postgres.writable || status.settings.pause || !is_coming_up {
        return false;
    }
    let mut next = status.clone();
    next.postgres.writable = true;
    check(path, query, status, now) != OK && check(path, query, &next, now) == OK
}

/// `/liveness`: succeeds if the node's main loop is running, or if the cluster is paused.
#[must_use]
pub fn liveness(status: &NodeStatus, now: Moment) -> u16 {
    let primary =
        status.postgres.role == PostgresRole::Primary && status.postgres.state == PostgresState::Running;
    let time_limit = status.settings.loop_wait + status.settings.ttl * if primary { 1 } else { 2 };
    code(status.settings.pause || status.last_cycle + time_limit > now)
}

/// `/readiness`: succeeds for the leader, and for a fit replica that streams without too much lag.
#[must_use]
pub fn readiness(query: &str, status: &NodeStatus, now: Moment) -> u16 {
    if LeaseRole::read(status, now).leader {
        return OK;
    }
    let is_fit = !status.postgres.is_handicapped && status.postgres.fitness != Fitness::Measuring;
    if !is_running(status, now) || !streams(status) || !is_fit {
        return UNAVAILABLE;
    }
    if !store_is_fresh(status, now) && upstream(status).is_none() {
        return code(failsafe_is_active(status, now));
    }
    let (received, replayed) = standby_positions(status);
    let reached = if first(query, "mode").as_deref() == Some("write") { received } else { replayed };
    let limit =
        lag_limit(query).unwrap_or_else(|| i64::try_from(status.settings.maximum_lag).unwrap_or(i64::MAX));
    let lag = i64::try_from(leader_position(status).ahead_of(reached)).unwrap_or(i64::MAX);
    code(lag <= limit)
}

/// True if the store answered within the last `ttl`.
#[must_use]
pub fn store_is_fresh(status: &NodeStatus, now: Moment) -> bool {
    status.store.last_answer.is_some_and(|(seen, _)| now < seen + status.settings.ttl)
}

/// True if failsafe mode is active.
#[must_use]
pub fn failsafe_is_active(status: &NodeStatus, now: Moment) -> bool {
    status.failover.failsafe_until.is_some_and(|until| now < until)
}

/// The node's role according to its lease. In a paused cluster without the store, according to
/// PostgreSQL.
struct LeaseRole {
    leader: bool,
    primary: bool,
    standby_leader: bool,
    hides_replica: bool,
}

impl LeaseRole {
    fn read(status: &NodeStatus, now: Moment) -> Self {
        let writes = status.postgres.writable && now.since(status.postgres.checked_at) <= PRIMARY_STALE;
        let held = status.lease.is_some_and(|lease| now < lease.until) && !status.failover.cut_off;
        let expired = status.lease.is_some() && !held;
        if status.settings.pause && (expired || !store_is_fresh(status, now)) {
            let (primary, standby) = (
                status.postgres.role == PostgresRole::Primary,
                status.postgres.role == PostgresRole::StandbyLeader,
            );
            return Self {
                leader: primary || standby,
                primary: primary && writes,
                standby_leader: standby,
                hides_replica: false,
            };
        }
        Self {
            leader: held,
            primary: held && writes && !status.settings.standby_cluster,
            standby_leader: held
                && status.settings.standby_cluster
                && matches!(status.postgres.role, PostgresRole::Replica | PostgresRole::StandbyLeader),
            hides_replica: held && status.settings.standby_cluster,
        }
    }
}

fn code(is_ok: bool) -> u16 {
    if is_ok { OK } else { UNAVAILABLE }
}

/// True if PostgreSQL answered a query recently.
fn is_running(status: &NodeStatus, now: Moment) -> bool {
    let stale = (status.settings.ttl * 2).max(Duration::from_secs(30));
    status.postgres.state == PostgresState::Running
        && status.postgres.server.is_some()
        && now.since(status.postgres.checked_at) <= stale
}

fn is_replica(query: &str, status: &NodeStatus, now: Moment) -> bool {
    status.postgres.role == PostgresRole::Replica
        && status.settings.tags.may_serve_reads()
        && !status.postgres.is_handicapped
        && is_running(status, now)
        && !is_lagging(query, status)
        && first(query, "replication_state")
            .is_none_or(|wanted| replication_state(status).is_some_and(|state| state.text() == wanted))
}

/// The parameter `lag` in bytes, also with a unit such as `16MB`.
fn lag_limit(query: &str) -> Option<i64> {
    quantity::in_unit(&first(query, "lag")?, "B").map(|bytes| bytes.round() as i64)
}

fn is_lagging(query: &str, status: &NodeStatus) -> bool {
    let Some(limit) = lag_limit(query) else { return false };
    let (leader, (_, replayed)) = (leader_position(status), standby_positions(status));
    leader != Lsn(0) && i128::from(leader.0) > i128::from(replayed.0) + i128::from(limit)
}

fn leader_position(status: &NodeStatus) -> Lsn {
    status.store.optime.max(upstream(status)).unwrap_or_default()
}

fn upstream(status: &NodeStatus) -> Option<Lsn> {
    match &status.postgres.server.as_ref()?.position {
        WalPosition::Standby { upstream, .. } => *upstream,
        WalPosition::Primary(_) => None,
    }
}

fn standby_positions(status: &NodeStatus) -> (Lsn, Lsn) {
    match status.postgres.server.as_ref().map(|server| &server.position) {
        Some(WalPosition::Standby { received, replayed, .. }) => {
            (received.unwrap_or_default(), replayed.unwrap_or_default())
        }
        _ => (Lsn(0), Lsn(0)),
    }
}

fn replication_state(status: &NodeStatus) -> Option<ReplicationState> {
    status.postgres.server.as_ref()?.replication_state
}

fn streams(status: &NodeStatus) -> bool {
    replication_state(status) == Some(ReplicationState::Streaming)
}

/// True if each `tag_K=V` is equal to the node's tag K.
fn tags_match(query: &str, status: &NodeStatus) -> bool {
    let tags = || pairs(query).filter(|(key, _)| key.starts_with("tag_"));
    query.is_empty()
        || tags().all(|(key, _)| {
            let wanted = first(query, &key).unwrap_or_default();
            let tag = key.strip_prefix("tag_").and_then(|tag| status.settings.tags.published.get(tag));
            match tag {
                None | Some(Value::Null) => false,
                Some(Value::String(text)) => *text == wanted,
                Some(other) => other.to_string().to_lowercase() == wanted,
            }
        })
}

/// Returns the first value of `key` that is not empty.
pub(crate) fn first<'a>(query: &'a str, key: &str) -> Option<Cow<'a, str>> {
    if query.is_empty() {
        return None;
    }
    pairs(query).find(|(k, _)| k == key).map(|(_, value)| value)
}

fn pairs(query: &str) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
    query
        .split('&')
        .filter_map(|pair| pair.split_once('='))
        .map(|(key, value)| (decoded(key), decoded(value)))
        .filter(|(_, value)| !value.is_empty())
}

/// Decodes `+` and `%XX`.
fn decoded(text: &str) -> Cow<'_, str> {
    if !text.contains(['+', '%']) {
        return Cow::Borrowed(text);
    }
    let mut bytes = text.as_bytes();
    let mut out = Vec::with_capacity(text.len());
    while let Some((&byte, rest)) = bytes.split_first() {
        bytes = rest;
        let hex =
            || rest.get(..2).and_then(|hex| u8::from_str_radix(std::str::from_utf8(hex).ok()?, 16).ok());
        match byte {
            b'+' => out.push(b' '),
            b'%' => match hex() {
                Some(byte) => {
                    out.push(byte);
                    bytes = rest.get(2..).unwrap_or_default();
                }
                None => out.push(b'%'),
            },
            other => out.push(other),
        }
    }
    Cow::Owned(String::from_utf8_lossy(&out).into_owned())
}
