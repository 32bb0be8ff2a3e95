//! `GET /metrics`: the metrics of Patroni with the same names, types and labels, and some of our
//! own. The format is that of Prometheus.

use std::fmt::Write as _;

use matriarch_dcs::{ClusterView, Moment, PostgresRole, PostgresState, ReplicationState};

use crate::activity::{PoolWaits, SessionSummary};
use crate::backups::BackupCatalog;
use crate::health;
use crate::replay_lag::ReplayLag;
use crate::statistics::Statistics;
use crate::status::{NodeStatus, WalPosition};
use crate::{MATRIARCH_VERSION, PATRONI_VERSION};

/// The values of `patroni_postgres_state`, as in Patroni's comment line.
const STATES: &str = "0=initdb, 1=initdb_failed, 2=custom_bootstrap, 3=custom_bootstrap_failed, \
    4=creating_replica, 5=running, 6=starting, 7=bootstrap_starting, 8=start_failed, 9=restarting, \
    10=restart_failed, 11=stopping, 12=stopped, 13=stop_failed, 14=crashed";

/// Returns the metrics page. `requests` is the number of requests since the daemon started.
#[must_use]
pub fn page(status: &NodeStatus, view: Option<&ClusterView>, requests: u64, now: Moment) -> String {
    let mut page = MetricsPage {
        text: String::with_capacity(6000),
        labels: format!(
            "{{scope=\"{}\",name=\"{}\"}}",
            escaped(&status.scope),
            escaped(status.name.as_str())
        ),
    };
    server(&mut page, status);
    cluster(&mut page, status, view, now);
    own(&mut page, status, requests, now);
    lag(&mut page, status);
    warmth(&mut page, status);
    statistics(&mut page, &status.postgres.statistics);
    sessions(&mut page, &status.postgres.sessions);
    pool(&mut page, status.postgres.pool_waits);
    backups(&mut page, &status.backups);
    page.text
}

fn server(page: &mut MetricsPage, status: &NodeStatus) {
    let server = status.postgres.server.as_ref();
    let running = server.is_some() && status.postgres.state == PostgresState::Running;
    let (mut location, mut received, mut replayed, mut at, mut paused) = (0, 0, 0, "0".to_owned(), false);
    match server.map(|server| &server.position) {
        Some(WalPosition::Primary(lsn)) => location = lsn.0,
        Some(WalPosition::Standby {
            received: receive_lsn,
            replayed: replay_lsn,
            replayed_at,
            paused: is_paused,
            ..
        }) => {
            received = receive_lsn.or(*replay_lsn).unwrap_or_default().0;
            replayed = replay_lsn.unwrap_or_default().0;
            at = replayed_at.as_ref().map_or(at, |(_, epoch)| format!("{epoch:?}"));
            paused = *is_paused;
        }
        None => {}
    }
    let is = |role: PostgresRole| u8::from(status.postgres.role == role);
    // A server that does not answer is not a synchronous standby, whatever the store says.
    let acknowledges = server.is_some() && status.postgres.role == PostgresRole::Replica;
    page.gauge("patroni_version", "Patroni semver without periods.", padded(PATRONI_VERSION));
    page.gauge(
        "patroni_postgres_running",
        "Value is 1 if Postgres is running, 0 otherwise.",
        u8::from(running),
    );
    let started = server.map_or_else(|| "0".to_owned(), |server| format!("{:?}", server.started_epoch));
    page.gauge("patroni_postmaster_start_time", "Epoch seconds since Postgres started.", started);
    page.gauge(
        "patroni_primary",
        "Value is 1 if this node is the leader, 0 otherwise.",
        is(PostgresRole::Primary),
    );
    page.counter(
        "patroni_xlog_location",
        "Current location of the Postgres transaction log, 0 if this node is not the leader.",
        location,
    );
    page.gauge(
        "patroni_standby_leader",
        "Value is 1 if this node is the standby_leader, 0 otherwise.",
        is(PostgresRole::StandbyLeader),
    );
    page.gauge(
        "patroni_replica",
        "Value is 1 if this node is a replica, 0 otherwise.",
        is(PostgresRole::Replica),
    );
    page.gauge(
        "patroni_sync_standby",
        "Value is 1 if this node is a sync standby, 0 otherwise.",
        u8::from(acknowledges && status.replication.sync_standby),
    );
    page.gauge(
        "patroni_quorum_standby",
        "Value is 1 if this node is a quorum standby, 0 otherwise.",
        u8::from(acknowledges && status.replication.quorum_standby),
    );
    standby(page, (received, replayed, at, paused));
    if let Some(server) = server.filter(|server| server.version >= 90600) {
        let state = server.replication_state;
        page.gauge(
            "patroni_postgres_streaming",
            "Value is 1 if Postgres is streaming, 0 otherwise.",
            u8::from(state == Some(ReplicationState::Streaming)),
        );
        page.gauge(
            "patroni_postgres_in_archive_recovery",
            "Value is 1 if Postgres is replicating from archive, 0 otherwise.",
            u8::from(state == Some(ReplicationState::ArchiveRecovery)),
        );
    }
    let version = server.map_or(0, |server| server.version);
    page.gauge("patroni_postgres_server_version", "Version of Postgres (if running), 0 otherwise.", version);
}

fn standby(page: &mut MetricsPage, (received, replayed, at, paused): (u64, u64, String, bool)) {
    page.counter(
        "patroni_xlog_received_location",
        "Current location of the received Postgres transaction log, 0 if this node is not a replica.",
        received,
    );
    page.counter(
        "patroni_xlog_replayed_location",
        "Current location of the replayed Postgres transaction log, 0 if this node is not a replica.",
        replayed,
    );
    page.gauge(
        "patroni_xlog_replayed_timestamp",
        "Current timestamp of the replayed Postgres transaction log, 0 if null.",
        at,
    );
    page.gauge(
        "patroni_xlog_paused",
        "Value is 1 if the Postgres xlog is paused, 0 otherwise.",
        u8::from(paused),
    );
}

fn cluster(page: &mut MetricsPage, status: &NodeStatus, view: Option<&ClusterView>, now: Moment) {
    let fresh = health::store_is_fresh(status, now);
    page.gauge(
        "patroni_cluster_unlocked",
        "Value is 1 if the cluster is unlocked, 0 if locked.",
        u8::from(!status.store.leader_known || !fresh),
    );
    page.gauge(
        "patroni_failsafe_mode_is_active",
        "Value is 1 if failsafe mode is active, 0 if inactive.",
        u8::from(health::failsafe_is_active(status, now)),
    );
    page.gauge(
        "patroni_failsafe_mode_enabled",
        "Value is 1 if failsafe mode is enabled, 0 if disabled.",
        u8::from(view.is_some_and(|view| view.modes().failsafe)),
    );
    let named = view
        .and_then(|view| view.failsafe.members.as_ref())
        .is_some_and(|failsafe| failsafe.contains_key(&status.name));
    page.gauge(
        "patroni_failsafe_member",
        "Value is 1 if this node is in the failsafe topology, 0 otherwise.",
        u8::from(named),
    );
    let timeline = status.postgres.server.as_ref().and_then(|server| server.timeline).unwrap_or_default();
    page.gauge(
        "patroni_postgres_timeline",
        "Postgres timeline of this node (if running), 0 otherwise.",
        timeline,
    );
    page.gauge(
        "patroni_dcs_last_seen",
        "Epoch timestamp when DCS was last contacted successfully by Patroni.",
        status.store.last_answer.map_or(0, |(_, epoch)| epoch),
    );
    page.gauge(
        "patroni_pending_restart",
        "Value is 1 if the node needs a restart, 0 otherwise.",
        u8::from(status.restart.pending || !status.restart.parameters.is_empty()),
    );
    page.gauge(
        "patroni_is_paused",
        "Value is 1 if auto failover is disabled, 0 otherwise.",
        u8::from(status.settings.pause),
    );
    let silent = status.postgres.server.is_none() && status.postgres.state == PostgresState::Running;
    page.with_comment(
        "patroni_postgres_state",
        "Numeric representation of Postgres state.",
        STATES,
        if silent { -1 } else { status.postgres.state.number() },
    );
    page.gauge(
        "patroni_failover_priority",
        "Failover priority of this node, 0 if it must never lead.",
        status.settings.tags.failover_priority(),
    );
}

fn own(page: &mut MetricsPage, status: &NodeStatus, requests: u64, now: Moment) {
    page.gauge("matriarch_version", "matriarch semver without periods.", padded(MATRIARCH_VERSION));
    page.gauge(
        "matriarch_writable",
        "Value is 1 if Postgres takes writes here, as last seen, 0 otherwise.",
        u8::from(status.postgres.writable),
    );
    let left = status.lease.map_or(0.0, |lease| now.until(lease.until).as_secs_f64());
    page.gauge(
        "matriarch_lease_remaining_seconds",
        "Seconds until this node must stop calling itself leader, 0 if it does not hold the lease.",
        format!("{left:?}"),
    );
    page.gauge(
        "matriarch_status_age_seconds",
        "Seconds since Postgres was last checked.",
        format!("{:?}", now.since(status.postgres.checked_at).as_secs_f64()),
    );
    page.gauge(
        "matriarch_cycle_age_seconds",
        "Seconds since the last cycle of the main loop ended.",
        format!("{:?}", now.since(status.last_cycle).as_secs_f64()),
    );
    page.gauge(
        "matriarch_store_full",
        "Value is 1 if the store refuses writes because it is full, so that no member could take over, 0 otherwise.",
        u8::from(status.store.full),
    );
    page.gauge(
        "matriarch_store_silent_voters",
        "How many voters of the embedded store have been silent for a minute, as its leader sees it; 0 on other nodes.",
        status.store.silent_voters,
    );
    retrying(page, status);
    page.counter(
        "matriarch_foreign_walsenders_ended_total",
        "Number of replication connections that used a member's name without its slot, and were ended, since the daemon started.",
        status.postgres.foreign_senders.ended,
    );
    page.gauge(
        "matriarch_foreign_walsender_seconds",
        "How long the last such connection lasted. Postgres counted its acknowledgements as the member's.",
        seconds(status.postgres.foreign_senders.last),
    );
    page.gauge(
        "matriarch_foreign_walsender_longest_seconds",
        "Longest duration of such a connection since the daemon started.",
        seconds(status.postgres.foreign_senders.longest),
    );
    page.counter("matriarch_http_requests_total", "Requests answered since the daemon started.", requests);
    fencer(page, status);
}

fn lag(page: &mut MetricsPage, status: &NodeStatus) {
    let Some(ReplayLag { bytes, seconds }) = ReplayLag::of(status) else { return };
    page.gauge("matriarch_replication_lag_bytes", "WAL that this standby has not replayed yet.", bytes);
    page.gauge(
        "matriarch_replication_lag_seconds",
        "Age of the last replayed commit, at most the time for which this standby has been behind.",
        format!("{seconds:?}"),
    );
}

fn sessions(page: &mut MetricsPage, sessions: &SessionSummary) {
    page.gauge(
        "matriarch_lock_waits",
        "Sessions that have waited for a lock for 2 s or longer.",
        sessions.lock_waits,
    );
    page.gauge(
        "matriarch_longest_lock_wait_seconds",
        "The age of the oldest statement that waits for a lock.",
        sessions.longest_wait,
    );
    page.gauge(
        "matriarch_oldest_transaction_seconds",
        "The age of the oldest transaction of a client.",
        sessions.oldest_transaction,
    );
    page.gauge(
        "matriarch_idle_in_transaction_seconds",
        "The longest time that a session has been idle in a transaction.",
        sessions.longest_idle,
    );
}

fn pool(page: &mut MetricsPage, waits: PoolWaits) {
    page.gauge(
        "matriarch_pool_waiting_clients",
        "Clients that wait in the pool of this member.",
        waits.clients,
    );
    page.gauge("matriarch_pool_longest_wait_seconds", "The longest of these waits.", waits.longest);
}

fn warmth(page: &mut MetricsPage, status: &NodeStatus) {
    let Some(warmth) = status.postgres.warmth else { return };
    page.gauge(
        "matriarch_cache_warm_ratio",
        "The part of the leader's working set that this standby has in its cache, from 0 to 1.",
        format!("{:.3}", warmth.ratio()),
    );
    page.gauge("matriarch_working_set_bytes", "The data that the leader has in memory.", warmth.working_set);
}

fn statistics(page: &mut MetricsPage, stats: &Statistics) {
    let hours = stats.hours_until_full().map_or("+Inf".to_owned(), |hours| format!("{hours:.1}"));
    page.gauge(
        "matriarch_disk_full_in_hours",
        "Hours until the fullest disk is full, at the growth of the last hour.",
        hours,
    );
    if stats.connections_max > 0 {
        page.gauge(
            "matriarch_transaction_id_age",
            "The age of the oldest unfrozen transaction ID.",
            stats.xid_age,
        );
        page.gauge(
            "matriarch_freeze_age_ratio",
            "The age of the oldest transaction ID or multixact, divided by that at which autovacuum freezes it.",
            format!("{:.3}", stats.freeze_ratio),
        );
        page.gauge("matriarch_connections", "Client connections in use.", stats.connections);
        page.gauge(
            "matriarch_connections_max",
            "Maximum number of client connections.",
            stats.connections_max,
        );
        page.counter("matriarch_blocks_hit_total", "Blocks found in shared buffers.", stats.blocks_hit);
        page.counter(
            "matriarch_blocks_read_total",
            "Blocks that were not in shared buffers.",
            stats.blocks_read,
        );
        page.gauge(
            "matriarch_unarchived_segments",
            "WAL segments that are not archived yet.",
            stats.unarchived,
        );
        page.gauge(
            "matriarch_unarchived_bytes",
            "WAL of a primary that is not archived yet, with the current segment.",
            stats.unarchived_bytes,
        );
    }
    let slots = stats.slots.iter().map(|(name, bytes)| (name, bytes.to_string()));
    page.series("matriarch_slot_retained_bytes", "WAL retained by a replication slot.", "slot", slots);
    let live = stats.rows.iter().map(|(name, (live, _))| (name, live.to_string()));
    page.series("matriarch_live_rows", "Live rows in all tables of a database.", "database", live);
    let dead = stats.rows.iter().map(|(name, (_, dead))| (name, dead.to_string()));
    page.series("matriarch_dead_rows", "Dead rows in all tables of a database.", "database", dead);
    let disks = stats.disks.iter().map(|(path, used)| (path, format!("{used:.4}")));
    page.series("matriarch_disk_used_ratio", "The used part of the disk, from 0 to 1.", "path", disks);
    let ends = stats.certificates.iter().map(|(path, end)| (path, end.to_string()));
    page.series(
        "matriarch_certificate_end_time",
        "Epoch seconds at which a certificate expires.",
        "path",
        ends,
    );
    page.gauge("matriarch_approvals_waiting", "Requests that wait for a second person.", stats.approvals);
}

/// Writes the metrics of the backups. Only the leader knows them.
fn backups(page: &mut MetricsPage, catalog: &BackupCatalog) {
    if catalog.read_at.is_none() && catalog.error.is_empty() {
        return;
    }
    let last = catalog.backups.last().map_or(0, |backup| backup.stop);
    page.gauge("matriarch_last_backup_time", "Epoch seconds of the last backup, 0 if there is none.", last);
    let archived = catalog.archived_at.unwrap_or_default();
    page.gauge("matriarch_last_archived_time", "Epoch seconds of the last archived WAL segment.", archived);
    let verified = catalog.verified.as_ref();
    let at = verified.filter(|verified| verified.problems.is_empty()).map_or(0, |verified| verified.at);
    page.gauge(
        "matriarch_last_verified_time",
        "Epoch seconds of the last verification without a problem.",
        at,
    );
    let good = catalog.good_drill_at.unwrap_or_default();
    page.gauge(
        "matriarch_last_good_drill_time",
        "Epoch seconds of the last restore drill that passed.",
        good,
    );
    if let Some(next) = catalog.next_drill_at {
        page.gauge(
            "matriarch_next_drill_time",
            "Epoch seconds at which the next restore drill is due.",
            next,
        );
    }
    let Some(drill) = &catalog.drill else { return };
    let failed = u8::from(!drill.problems.is_empty());
    page.gauge("matriarch_drill_failed", "1 if the last restore drill failed or took too long.", failed);
    if let Some(seconds) = drill.restore_seconds {
        let help = "How long the restore of the last drill took.";
        page.gauge("matriarch_drill_restore_seconds", help, format!("{seconds:.1}"));
    }
    if let Some(seconds) = drill.missing_seconds {
        let help = "How long a write of the last drill took to reach the archive.";
        page.gauge("matriarch_drill_missing_seconds", help, format!("{seconds:.1}"));
    }
}

fn retrying(page: &mut MetricsPage, status: &NodeStatus) {
    page.gauge(
        "matriarch_retrying",
        "How many kinds of work this node has tried for more than a minute without success; matriarchctl why names them.",
        status.retrying.len(),
    );
    let name = "matriarch_retrying_since";
    let help = "Epoch seconds at which one of them began to fail, with its cause and the remedy.";
    let _ = write!(page.text, "# HELP {name} {help}\n# TYPE {name} gauge\n");
    for one in &status.retrying {
        let labels = page.labels.trim_end_matches('}');
        let [what, cause, way_out] = [&one.what, &one.cause, &one.way_out].map(|text| escaped(text));
        let kind = serde_json::json!(one.kind);
        let own = format!("kind={kind},what=\"{what}\",cause=\"{cause}\",way_out=\"{way_out}\"");
        let _ = writeln!(page.text, "{name}{labels},{own}}} {}", one.since);
    }
}

fn fencer(page: &mut MetricsPage, status: &NodeStatus) {
    let fencer = &status.failover.fencer;
    page.gauge(
        "matriarch_fencer_running",
        "Value is 1 if the fencer runs beside the daemon, 0 otherwise: without it this node does not lead.",
        u8::from(fencer.running),
    );
    page.gauge(
        "matriarch_fencer_armed",
        "Value is 1 if the fencer will kill Postgres at the end of the lease, 0 otherwise.",
        u8::from(fencer.armed),
    );
    page.gauge(
        "matriarch_fencer_wakeup_seconds",
        "How late the fencer's last wakeup was.",
        seconds(fencer.woke),
    );
    page.gauge(
        "matriarch_fencer_wakeup_worst_seconds",
        "Longest wakeup delay of the fencer since it started.",
        seconds(fencer.woke_worst),
    );
    page.counter(
        "matriarch_fencer_kills_total",
        "How often the fencer killed Postgres since it started.",
        fencer.kills,
    );
    page.gauge(
        "matriarch_watchdog_timeout_seconds",
        "Time without a ping after which the kernel's watchdog resets the host, 0 if it is not active.",
        seconds(fencer.watchdog.unwrap_or_default()),
    );
    page.gauge(
        "matriarch_lease_firewall",
        "Value is 1 if the kernel closes the port of Postgres at the end of the lease, 0 otherwise.",
        u8::from(fencer.firewall),
    );
    let last = fencer.last.unwrap_or_default();
    page.gauge(
        "matriarch_fencer_kill_time",
        "Epoch seconds of the last kill at the end of a lease, 0 if there was none.",
        last.at,
    );
    page.gauge(
        "matriarch_fencer_kill_signalled_seconds",
        "Time from that deadline until every process was signalled, 0 if there was none.",
        seconds(last.signalled),
    );
    page.gauge(
        "matriarch_fencer_kill_gone_seconds",
        "Time from that deadline until no Postgres process was left, 0 if there was none.",
        seconds(last.gone),
    );
    page.gauge(
        "matriarch_one_writer_promised",
        "Value is 1 if at most one node takes writes, 0 while the cluster is paused: then matriarch does not ensure it.",
        u8::from(!status.settings.pause),
    );
}

fn seconds(span: std::time::Duration) -> String {
    format!("{:?}", span.as_secs_f64())
}

/// `4.1.5` → `040105`.
fn padded(version: &str) -> String {
    version.split('.').map(|part| format!("{part:0>2}")).collect()
}

fn escaped(label: &str) -> String {
    label.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

struct MetricsPage {
    text: String,
    labels: String,
}

impl MetricsPage {
    fn gauge(&mut self, name: &str, help: &str, value: impl std::fmt::Display) {
        let labels = &self.labels;
        let _ = write!(self.text, "# HELP {name} {help}\n# TYPE {name} gauge\n{name}{labels} {value}\n");
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) {
        let labels = &self.labels;
        let _ = write!(self.text, "# HELP {name} {help}\n# TYPE {name} counter\n{name}{labels} {value}\n");
    }

    /// Writes one value for each value of a label.
    fn series<'a>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl Iterator<Item = (&'a String, String)>,
    ) {
        let _ = write!(self.text, "# HELP {name} {help}\n# TYPE {name} gauge\n");
        for (key, value) in values {
            let labels = self.labels.trim_end_matches('}');
            let _ = writeln!(self.text, "{name}{labels},{label}=\"{}\"}} {value}", escaped(key));
        }
    }

    fn with_comment(&mut self, name: &str, help: &str, values: &str, value: i32) {
        let labels = &self.labels;
        let _ = write!(
            self.text,
            "# HELP {name} {help}\n# Values: {values}\n# TYPE {name} gauge\n{name}{labels} {value}\n"
        );
    }
}
