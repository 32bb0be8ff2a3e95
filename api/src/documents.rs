//! Creates the JSON documents of the REST API: `/patroni`, `/cluster`, `/members`, `/history`,
//! `/api/role` and `/why`.

use matriarch_config::SynchronousMode;
use matriarch_dcs::{ClusterView, HistoryRow, Lsn, Member, Moment};
use serde_json::Value;

use crate::cluster_settings;
use crate::health;
use crate::json_format::{JsonObject, array, quoted, spaced};
use crate::recording::DecisionSummary;
use crate::status::{NodeStatus, PostgresRole, PostgresState, ReplicationRow, ServerInfo, WalPosition};
use crate::{MATRIARCH_VERSION, PATRONI_VERSION};

/// `GET /patroni`, also the body of all health checks (as in Patroni).
#[must_use]
pub fn patroni(status: &NodeStatus, now: Moment) -> String {
    let mut out = JsonObject::new();
    let silent = status.postgres.server.is_none() && status.postgres.state == PostgresState::Running;
    out.text("state", if silent { "unknown" } else { status.postgres.state.text() });
    match &status.postgres.server {
        Some(server) => running(&mut out, status, server),
        None => {
            out.text("role", status.postgres.role.text());
        }
    }
    out.flag_if("pause", status.settings.pause);
    out.flag_if("cluster_unlocked", !status.store.leader_known || !health::store_is_fresh(status, now));
    out.flag_if("failsafe_mode_is_active", health::failsafe_is_active(status, now));
    out.number("dcs_last_seen", status.store.last_answer.map_or(0, |(_, epoch)| epoch));
    if !status.settings.tags.published.is_empty() {
        let tags = status.settings.tags.published.iter().map(|(k, v)| (k.clone(), v.clone())).collect();
        out.value("tags", &Value::Object(tags));
    }
    if let Some(id) = status.postgres.system_id {
        out.text("database_system_identifier", &id.to_string());
    }
    if status.restart.pending || !status.restart.parameters.is_empty() {
        out.flag("pending_restart", true);
        out.raw("pending_restart_reason", &pending(&status.restart.parameters));
    }
    let mut patroni = JsonObject::new();
    patroni.text("version", PATRONI_VERSION).text("scope", &status.scope).text("name", status.name.as_str());
    patroni.text("matriarch", MATRIARCH_VERSION);
    patroni.number("known_timeline", status.store.known_timeline.0);
    patroni.number("replicates_from_epoch", status.replication.replicates_from_epoch.0);
    patroni.number("silent_leader_epoch", status.failover.silent_leader_epoch.0);
    patroni.flag_if("waits_for_store", status.store.never_answered);
    patroni.flag_if("no_room", status.postgres.disk_full);
    patroni.flag_if("low_settings", status.failover.low_settings);
    patroni.flag_if("restored_backup", status.failover.restored_backup);
    if !status.failover.withheld.is_empty() {
        patroni.text("withheld", &status.failover.withheld);
    }
    if !status.postgres.untested.is_empty() {
        patroni.text("untested", &status.postgres.untested);
    }
    if !status.replication.copying.is_empty() {
        patroni.text("copying", &status.replication.copying);
    }
    if !status.replication.copy_failed.is_empty() {
        patroni.text("copy_failed", &status.replication.copy_failed);
    }
    if let Some(slots) = &status.replication.logical_slots {
        patroni.raw("logical_slots", &array(slots.iter().map(|slot| quoted(slot))));
    }
    if !status.retrying.is_empty() {
        patroni.raw("retrying", &retrying(status));
    }
    out.raw("patroni", &patroni.finish());
    if let Some(Value::Object(restart)) = &status.restart.scheduled {
        let mut restart = restart.clone();
        restart.remove("postmaster_start_time");
        out.value("scheduled_restart", &Value::Object(restart));
    }
    out.flag_if("watchdog_failed", status.failover.watchdog_failed);
    if let Some(kill) = status.failover.fencer.last {
        let mut fenced = JsonObject::new();
        fenced.number("at", kill.at).number("processes", kill.processes);
        fenced.number("gone_ms", kill.gone.as_millis());
        out.raw("fenced", &fenced.finish());
    }
    out.finish()
}

fn running(out: &mut JsonObject, status: &NodeStatus, server: &ServerInfo) {
    if !server.started.is_empty() {
        out.text("postmaster_start_time", &server.started);
    }
    out.text("role", status.postgres.role.text());
    out.number("server_version", server.version);
    let mut xlog = JsonObject::new();
    match &server.position {
        WalPosition::Primary(lsn) => {
            xlog.number("location", lsn.0);
        }
        WalPosition::Standby { received, replayed, replayed_at, paused, .. } => {
            let received = received.or(*replayed).unwrap_or_default();
            xlog.number("received_location", received.0);
            xlog.number("replayed_location", replayed.unwrap_or_default().0);
            match replayed_at {
                Some((text, _)) => xlog.text("replayed_timestamp", text),
                None => xlog.null("replayed_timestamp"),
            };
            xlog.flag("paused", *paused);
        }
    }
    out.raw("xlog", &xlog.finish());
    if status.postgres.role == PostgresRole::Replica {
        out.flag_if("sync_standby", status.replication.sync_standby);
        out.flag_if("quorum_standby", status.replication.quorum_standby);
    }
    match server.timeline {
        Some(timeline) => out.number("timeline", timeline),
        None => out.null("timeline"),
    };
    if let Some(state) = &server.replication_state {
        out.text("replication_state", state);
    }
    if !server.senders.is_empty() {
        out.raw("replication", &array(server.senders.iter().map(sender)));
    }
}

fn sender(sender: &ReplicationRow) -> String {
    let mut out = JsonObject::new();
    out.text("usename", &sender.usename).text("application_name", &sender.application_name);
    match &sender.client_addr {
        Some(address) => out.text("client_addr", address),
        None => out.null("client_addr"),
    };
    out.text("state", &sender.state).text("sync_state", &sender.sync_state);
    out.number("sync_priority", sender.sync_priority);
    out.finish()
}

fn pending(reasons: &std::collections::BTreeMap<String, (String, String)>) -> String {
    let mut out = JsonObject::new();
    for (name, (old, new)) in reasons {
        let mut change = JsonObject::new();
        change.text("old_value", old).text("new_value", new);
        out.raw(name, &change.finish());
    }
    out.finish()
}

/// `GET /cluster` (as in Patroni).
#[must_use]
pub fn cluster(view: &ClusterView, scope: &str) -> String {
    let mut out = JsonObject::new();
    out.raw("members", &member_list(view));
    out.flag_if("pause", cluster_settings::paused(view));
    if let Some(failover) = &view.failover
        && let Some(at) = &failover.value.scheduled_at
    {
        let mut switchover = JsonObject::new();
        switchover.text("at", at);
        if let Some(leader) = &failover.value.leader {
            switchover.text("from", leader);
        }
        if let Some(candidate) = &failover.value.candidate {
            switchover.text("to", candidate);
        }
        out.raw("scheduled_switchover", &switchover.finish());
    }
    out.text("scope", scope);
    out.finish()
}

/// `GET /members`: only the member list of `/cluster`.
#[must_use]
pub fn members(view: &ClusterView) -> String {
    let mut out = JsonObject::new();
    out.raw("members", &member_list(view));
    out.finish()
}

fn member_list(view: &ClusterView) -> String {
    array(view.members.iter().map(|(name, one)| member(view, name.as_str(), one)))
}

fn member(view: &ClusterView, name: &str, member: &Member) -> String {
    let leads = view.leader.as_ref().is_some_and(|leader| leader.name.as_str() == name);
    let role = role(view, name, leads);
    let state = match &member.wal.replication_state {
        Some(state) if role != "leader" => state,
        _ => &member.state,
    };
    let mut out = JsonObject::new();
    out.text("name", name).text("role", role).text("state", state);
    match &member.api_url {
        Some(url) => out.text("api_url", url),
        None => out.null("api_url"),
    };
    if let Some((host, port)) = member.conn_url.as_deref().and_then(host_and_port) {
        out.text("host", &host).number("port", port);
    }
    if let Some(timeline) = member.wal.timeline {
        out.number("timeline", timeline);
    }
    if member.restart.pending {
        out.flag("pending_restart", true);
    }
    if !member.restart.parameters.is_empty() {
        out.raw("pending_restart_reason", &pending(&member.restart.parameters));
    }
    if let Some(restart) = &member.restart.scheduled {
        out.value("scheduled_restart", restart);
    }
    if !member.tags.is_empty() {
        let tags = member.tags.iter().map(|(k, v)| (k.clone(), v.clone())).collect();
        out.value("tags", &Value::Object(tags));
    }
    if !leads {
        let end = view.status.optime.unwrap_or_default();
        lag(&mut out, "receive_", member.wal.receive_lsn, end);
        lag(&mut out, "replay_", member.wal.replay_lsn, end);
        lag(&mut out, "", member.wal.xlog_location, end);
    }
    out.finish()
}

/// True if the sync record has a leader and lists this member as a synchronous standby.
#[must_use]
pub fn is_sync_standby(view: &ClusterView, name: &str) -> bool {
    let record = view.sync.as_ref().map(|sync| &sync.value).filter(|record| record.leader.is_some());
    record.is_some_and(|record| record.standbys.iter().any(|standby| standby.eq_ignore_ascii_case(name)))
}

fn role(view: &ClusterView, name: &str, leads: bool) -> &'static str {
    match cluster_settings::synchronous(view) {
        _ if leads && cluster_settings::standby_cluster(view) => "standby_leader",
        _ if leads => "leader",
        SynchronousMode::On if is_sync_standby(view, name) => "sync_standby",
        SynchronousMode::Quorum if is_sync_standby(view, name) => "quorum_standby",
        _ => "replica",
    }
}

fn lag(out: &mut JsonObject, kind: &str, lsn: Option<Lsn>, end: Lsn) {
    let (lag, position) = (format!("{kind}lag"), format!("{kind}lsn"));
    match lsn.filter(|lsn| *lsn != Lsn(0)) {
        Some(lsn) => out.number(&lag, end.ahead_of(lsn)).text(&position, &lsn.to_string()),
        None => out.text(&position, "unknown").text(&lag, "unknown"),
    };
}

/// Returns host and port of `postgres://host:port/database`. The default port is 5432.
#[must_use]
pub fn host_and_port(url: &str) -> Option<(String, u16)> {
    let (_, rest) = url.split_once("://")?;
    let authority = rest.split(['/', '?']).next()?;
    let address = authority.rsplit_once('@').map_or(authority, |(_, address)| address);
    let (host, port) = match address.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, port)) => (host, port.strip_prefix(':')),
        None => address.rsplit_once(':').map_or((address, None), |(host, port)| (host, Some(port))),
    };
    let port = port.map_or(Some(5432), |port| port.parse().ok())?;
    (!host.is_empty()).then(|| (host.to_owned(), port))
}

/// `GET /history`: the rows as in the store.
#[must_use]
pub fn history(view: &ClusterView) -> String {
    history_rows(view.history.as_deref().unwrap_or_default())
}

pub(crate) fn history_rows(rows: &[HistoryRow]) -> String {
    array(rows.iter().map(|row| {
        let mut fields = vec![row.timeline.to_string(), row.lsn.0.to_string(), quoted(&row.reason)];
        fields.extend(row.timestamp.as_deref().map(quoted));
        fields.extend(row.leader.as_deref().map(quoted));
        array(fields)
    }))
}

/// `GET /config`: the dynamic configuration, if it is valid.
#[must_use]
pub fn config(view: &ClusterView) -> Option<String> {
    view.config.as_ref().filter(|config| config.value.is_object()).map(|config| spaced(&config.value))
}

/// `GET /failsafe`: name → `api_url` of the members that the leader must reach while the store is
/// down.
#[must_use]
pub fn failsafe(view: &ClusterView) -> Option<String> {
    let map = view.failsafe.members.as_ref()?;
    let mut out = JsonObject::new();
    for (name, url) in map {
        out.text(name.as_str(), url);
    }
    Some(out.finish())
}

/// `GET /api/role`: `primary`, `replica`, or `unknown` if PostgreSQL does not answer. For scripts
/// that used `pg_controldata` before.
#[must_use]
pub fn role_document(status: &NodeStatus, hostname: &str, timestamp: f64, now: Moment) -> String {
    let answers = status.postgres.server.is_some();
    let fresh = now.since(status.postgres.checked_at) <= health::PRIMARY_STALE;
    let role = match status.postgres.role {
        PostgresRole::Primary if answers && status.postgres.writable && fresh => "primary",
        PostgresRole::Replica | PostgresRole::StandbyLeader | PostgresRole::Promoted if answers => "replica",
        _ => "unknown",
    };
    let mut out = JsonObject::new();
    out.text("role", role).text("hostname", hostname).raw("timestamp", &format!("{timestamp:?}"));
    out.text("name", status.name.as_str())
        .text("scope", &status.scope)
        .text("state", status.postgres.state.text());
    out.flag("leader", status.lease.is_some_and(|lease| now < lease.until));
    out.finish()
}

/// `GET /why`: the last decision, its reason, and why each member cannot become leader. Includes
/// earlier decisions if they were requested.
#[must_use]
pub fn why(status: &NodeStatus, history: Option<&[DecisionSummary]>) -> String {
    let why = &status.why;
    let mut obstacles = JsonObject::new();
    for (name, obstacle) in &why.obstacles {
        match obstacle {
            Some(text) => obstacles.text(name.as_str(), text),
            None => obstacles.null(name.as_str()),
        };
    }
    let mut out = JsonObject::new();
    out.text("name", status.name.as_str()).text("scope", &status.scope);
    out.text("because", &why.because).number("since", why.since);
    out.raw("steps", &array(why.steps.iter().map(|step| quoted(step))));
    out.raw("obstacles", &obstacles.finish());
    out.raw("retrying", &retrying(status));
    if let Some(history) = history {
        out.raw("history", &array(history.iter().map(recorded)));
    }
    out.finish()
}

fn retrying(status: &NodeStatus) -> String {
    array(status.retrying.iter().map(|one| spaced(&serde_json::to_value(one).unwrap_or_default())))
}

fn recorded(entry: &DecisionSummary) -> String {
    let mut out = JsonObject::new();
    out.text("at", &entry.at).text("because", &entry.because);
    out.raw("steps", &array(entry.steps.iter().map(|step| quoted(step))));
    out.number("quiet", entry.quiet).number("lost", entry.lost);
    out.finish()
}
