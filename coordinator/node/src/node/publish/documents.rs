//! Builds the records for the store and the status of the node from observations.
//!
//! The functions have no side effects.

use std::collections::{BTreeMap, BTreeSet};

use matriarch_api::status::{ReplicationRow, ServerInfo, WalPosition};
use matriarch_api::wall_clock;
use matriarch_config::{NodeName, PermanentSlot, SynchronousMode};
use matriarch_core::slots::{consumer_slots, inherit_logical_slots};
use matriarch_core::sync::resolver::RequiredAcks;
use matriarch_core::sync::{leave, standby_names};
use matriarch_core::{DataDirState, Memory, Task, slot_name};
use matriarch_dcs::{
    ClusterView, FlushedWal, Lsn, Member, MemberWal, Moment, PostgresRole, ReplicationState, StatusRecord,
};
use matriarch_member::settings::Settings;
use matriarch_postgres::status_query::{ServerStatus, SlotRow};
use matriarch_postgres::waldump;

use crate::node::{Node, replication_slots};

/// The leader's `status`: its position, its slots, and the member slots to keep. Unusable slots are
/// left out, so that standbys keep their copies.
pub fn leader_status(
    server_status: &ServerStatus,
    view: &ClusterView,
    me: &NodeName,
    memory: &Memory,
    now: Moment,
    cluster: &matriarch_config::ClusterConfig,
) -> StatusRecord {
    let (member_ttl, members_seen) = (cluster.slots.member_ttl, &memory.slots.members_last_seen);
    let usable = server_status.slots.iter().filter(|slot| !slot.temporary && is_usable(slot, cluster));
    let slots: BTreeMap<String, Lsn> = usable
        .clone()
        .filter_map(|slot| Some((slot.name.clone(), Lsn(slot.confirmed.or(slot.restart)?))))
        .collect();
    let failover_slots = usable.filter(|slot| slot.failover).map(|slot| slot.name.clone()).collect();
    let is_logical =
        |name: &str| matches!(cluster.slots.permanent.get(name), Some(PermanentSlot::Logical { .. }));
    let lost = server_status.slots.iter().filter(|slot| is_logical(&slot.name) && !is_usable(slot, cluster));
    let lost_slots = lost.map(|slot| slot.name.clone()).collect();
    let optime = Some(server_status.position());
    let mut status = StatusRecord {
        optime,
        confirmed: None,
        current_site: None,
        has_backup: false,
        flushed: flushed_wal(server_status, me, &view.status),
        slots,
        retain_slots: BTreeSet::new(),
        failover_slots,
        lost_slots,
        consumer_slots: consumer_slots(cluster, &replication_slots::of(server_status)),
    };
    if cluster.standby_cluster.is_none() {
        let exists = |name: &str| server_status.slots.iter().any(|slot| slot.name == name);
        inherit_logical_slots(&mut status, cluster, memory, &view.status, exists);
    } else {
        // Their consumers read from the other cluster. After a promotion, a new slot would skip changes.
        let names = cluster
            .slots
            .permanent
            .keys()
            .filter(|name| is_logical(name) && !status.slots.contains_key(*name));
        status.lost_slots.extend(names.cloned().collect::<Vec<_>>());
    }
    let own_slot = slot_name(me.as_str()).into_owned();
    status.slots.insert(own_slot.clone(), server_status.position());
    if member_ttl.is_zero() {
        // Member slots are dropped with the members, so publish only the others.
        status.slots.retain(|name, _| {
            cluster.slots.permanent.contains_key(name) || status.consumer_slots.contains_key(name)
        });
        return status;
    }
    let streams = |member: &&Member| member.tags.may_stream();
    let mut retain: BTreeSet<String> = members_seen
        .iter()
        .filter(|(_, at)| now.since(**at) <= member_ttl)
        .map(|(name, _)| name.clone())
        .chain(
            view.members
                .iter()
                .filter(|(_, member)| streams(member))
                .map(|(name, _)| slot_name(name.as_str()).into_owned()),
        )
        .collect();
    retain.insert(own_slot);
    retain.retain(|name| !cluster.slots.permanent.contains_key(name));
    StatusRecord { retain_slots: retain, ..status }
}

/// Returns the end of a record that the primary has flushed. A flush that ends with a page may end within a
/// record, which a crash cuts off. The published position stays then.
fn flushed_wal(server_status: &ServerStatus, me: &NodeName, published: &StatusRecord) -> Option<FlushedWal> {
    let (timeline, lsn) = (server_status.timeline, server_status.flush);
    match lsn.0.is_multiple_of(waldump::PAGE) {
        _ if server_status.in_recovery => None,
        true => published.flushed.clone().filter(|before| before.timeline == timeline && before.lsn <= lsn),
        false => Some(FlushedWal { member: me.to_string(), timeline, lsn }),
    }
}

/// Returns the position up to which the synchronous standbys have confirmed WAL. While too few are connected,
/// that is the last published one. `None` if commits do not wait for standbys.
pub fn confirmed_position(
    server_status: &ServerStatus,
    view: &ClusterView,
    settings: &Settings,
) -> Option<Lsn> {
    standby_names::at_start(&settings.cluster)?;
    let commit = settings.postgres.parameters.get("synchronous_commit").map_or("on", String::as_str);
    if !["on", "true", "yes", "1", "remote_write", "remote_apply"]
        .iter()
        .any(|waits| commit.eq_ignore_ascii_case(waits))
    {
        return None;
    }
    let last = view.status.confirmed.map(|last| last.min(server_status.position()));
    match standby_names::read(&server_status.standby_names) {
        RequiredAcks::For { names, count } => {
            let is_listed = |name: &str| names.iter().any(|listed| listed.eq_ignore_ascii_case(name));
            let listed = server_status.senders.iter().filter(|sender| is_listed(&sender.application_name));
            let mut flushed: Vec<u64> = listed.filter_map(|sender| sender.flush).collect();
            flushed.sort_unstable();
            flushed.into_iter().rev().nth(count.saturating_sub(1)).map(Lsn).or(last)
        }
        RequiredAcks::Forever => last,
        RequiredAcks::NoStandby | RequiredAcks::Foreign => None,
    }
}

/// Returns true if the slot has all its WAL and matches the settings.
fn is_usable(slot: &SlotRow, cluster: &matriarch_config::ClusterConfig) -> bool {
    let matches_settings = match cluster.slots.permanent.get(&slot.name) {
        None => true,
        Some(PermanentSlot::Physical { .. }) => slot.kind == "physical",
        Some(PermanentSlot::Logical { database, plugin }) => {
            slot.database.as_ref() == Some(database) && slot.plugin.as_ref() == Some(plugin)
        }
    };
    matches_settings && slot.wal_status.as_deref() != Some("lost")
}

/// Logical slots whose consumers could continue if this server became leader.
pub fn logical_slots(server_status: &ServerStatus) -> Vec<String> {
    let usable = server_status.slots.iter().filter(|slot| slot.kind == "logical" && !slot.temporary);
    let usable = usable.filter(|slot| slot.wal_status.as_deref() != Some("lost"));
    usable.map(|slot| slot.name.clone()).collect()
}

/// The member record without positions. Any other change is written at once.
fn without_positions(record: &Member) -> Member {
    Member {
        wal: MemberWal { xlog_location: None, receive_lsn: None, replay_lsn: None, ..record.clone().wal },
        ..record.clone()
    }
}

/// Decides which position changes are written to the store. Postgres writes a little WAL even when
/// idle, and an idle cluster should not write to the store.
#[derive(Debug, Clone, Copy)]
pub struct PositionFilter {
    /// The last write is younger than `loop_wait`: do not write positions.
    pub soon: bool,
    /// Ignore moves of fewer bytes.
    pub negligible_lag: u64,
    /// `maximum_lag_on_failover`, in bytes.
    pub maximum_lag: u64,
    /// The known position of the leader.
    pub leader: Option<Lsn>,
}

impl PositionFilter {
    /// The smallest move to write is a thousandth of `maximum_lag_on_failover`.
    pub fn new(soon: bool, maximum_lag: u64, leader: Option<Lsn>) -> Self {
        Self { soon, negligible_lag: maximum_lag / 1024, maximum_lag, leader }
    }

    /// Returns true if the member record must be written again.
    pub fn must_write_member(self, before: &Member, now: &Member) -> bool {
        let positions =
            |record: &Member| [record.wal.xlog_location, record.wal.receive_lsn, record.wal.replay_lsn];
        if before == now {
            return false;
        }
        if without_positions(before) != without_positions(now) {
            return true;
        }
        // The leader has published a later position, for example after a switch of the WAL segment. With
        // the old record, this standby would look too far behind to lead.
        let lags = |record: &Member| {
            self.leader
                .zip(record.wal.xlog_location)
                .is_some_and(|(leader, own)| leader.ahead_of(own) > self.maximum_lag)
        };
        if lags(before) && !lags(now) {
            return true;
        }
        // Always write when a standby has caught up.
        let leader = self.leader;
        let caught_up = move |at: Option<Lsn>| at.is_none() || at >= leader;
        let small = positions(before)
            .into_iter()
            .zip(positions(now))
            .all(|(before, now)| before == now || (caught_up(before) && self.small(before, now)));
        !self.soon && !small
    }

    /// Returns true if the status must be written again.
    pub fn must_write_status(self, before: &StatusRecord, now: &StatusRecord) -> bool {
        if before.retain_slots != now.retain_slots
            || before.current_site != now.current_site
            || before.has_backup != now.has_backup
            || before.failover_slots != now.failover_slots
            || before.lost_slots != now.lost_slots
            || before.consumer_slots != now.consumer_slots
            || !permanent_slots(before).eq(permanent_slots(now))
        {
            return true;
        }
        // Standbys advance their copies of permanent slots to these positions, so write every
        // change.
        let is_member_slot = |name: &String| now.retain_slots.contains(name);
        let is_negligible = |name: &String, before: Lsn, now: Lsn| match is_member_slot(name) {
            true => self.small(Some(before), Some(now)),
            false => before == now,
        };
        let flushed = |status: &StatusRecord| status.flushed.as_ref().map(|wal| wal.lsn);
        let small = before.slots.len() == now.slots.len()
            && self.small(before.optime, now.optime)
            && self.small(before.confirmed, now.confirmed)
            && self.small(flushed(before), flushed(now))
            && before
                .slots
                .iter()
                .all(|(name, at)| now.slots.get(name).is_some_and(|now| is_negligible(name, *at, *now)));
        !self.soon && !small
    }

    fn small(self, before: Option<Lsn>, now: Option<Lsn>) -> bool {
        match (before, now) {
            (Some(before), Some(now)) => before.0.abs_diff(now.0) < self.negligible_lag || before == now,
            (before, now) => before == now,
        }
    }
}

/// All slots except those of subscriptions that copy tables. These exist only for a short time.
fn permanent_slots(status: &StatusRecord) -> impl Iterator<Item = &String> {
    status.slots.keys().filter(|name| !(name.starts_with("pg_") && name.contains("_sync_")))
}

/// How this member acknowledges commits, according to the record in the store.
pub fn sync_state(view: &ClusterView, me: &NodeName) -> SynchronousMode {
    let record = view.sync.as_ref().map(|sync| &sync.value).filter(|record| record.leader.is_some());
    let listed = record
        .is_some_and(|record| record.standbys.iter().any(|name| name.eq_ignore_ascii_case(me.as_str())));
    if listed { view.modes().synchronous } else { SynchronousMode::Off }
}

/// Converts an observation of Postgres into the status of the server.
pub fn postgres_status(server_status: &ServerStatus) -> ServerInfo {
    let replication_state = match &server_status.standby.receiver {
        Some(receiver) if server_status.in_recovery && receiver.status == "streaming" => {
            Some(ReplicationState::Streaming)
        }
        _ if server_status.in_recovery && server_status.standby.restores => {
            Some(ReplicationState::ArchiveRecovery)
        }
        _ => None,
    };
    let position = if server_status.in_recovery {
        WalPosition::Standby {
            received: Some(server_status.standby.received).filter(|at| at.0 > 0),
            replayed: Some(server_status.standby.replayed).filter(|at| at.0 > 0),
            replayed_at: server_status.standby.replayed_at.and_then(|at| Some((format_time(at)?, at))),
            paused: server_status.standby.replay_paused,
            upstream: server_status
                .standby
                .receiver
                .as_ref()
                .and_then(|receiver| receiver.latest_end)
                .map(Lsn),
        }
    } else {
        WalPosition::Primary(server_status.write)
    };
    ServerInfo {
        started: format_time(server_status.postmaster_start).unwrap_or_default(),
        started_epoch: server_status.postmaster_start,
        version: server_status.version,
        timeline: Some(server_status.timeline).filter(|timeline| timeline.0 > 0),
        position,
        replication_state,
        senders: server_status
            .senders
            .iter()
            .map(|sender| ReplicationRow {
                usename: sender.usename.clone().unwrap_or_default(),
                application_name: sender.application_name.clone(),
                client_addr: sender.client_addr.clone(),
                state: sender.state.clone().unwrap_or_default(),
                sync_state: sender.sync_state.clone().unwrap_or_default(),
                sync_priority: sender.sync_priority.unwrap_or_default(),
            })
            .collect(),
    }
}

/// Formats a time, rounded to the microsecond as in Postgres. Cutting off could give one
/// microsecond less.
pub(crate) fn format_time(epoch: f64) -> Option<String> {
    let micros = std::time::Duration::try_from_secs_f64(epoch).ok()? + std::time::Duration::from_nanos(500);
    let time = jiff::Timestamp::from_microsecond(i64::try_from(micros.as_micros()).ok()?).ok()?;
    Some(wall_clock::patroni_format(time))
}

impl Node {
    /// Returns the state of a primary that serves clients, but has refused the login of this daemon
    /// since its start. Its files show the rest. The moment is that of its last accepted connection.
    pub(crate) fn unseen_primary(&self, data: &DataDirState) -> Option<(Moment, ServerInfo)> {
        let at = self.postgres.instance.serves_others()?;
        // After a crash in strict mode the server may run with a file that lets no clients in.
        let started = std::fs::read_to_string(self.config.settings.paths.data_dir.join("postmaster.opts"));
        if started.is_ok_and(|line| {
            line.trim_end().split('"').any(matriarch_postgres::hba_lockout::is_lockout_file)
        }) {
            return None;
        }
        let DataDirState::Present(control) = data else { return None };
        let server = ServerInfo {
            started: String::new(),
            started_epoch: 0.0,
            version: self.config.settings.version,
            timeline: Some(control.wal_end_timeline()),
            position: WalPosition::Primary(control.checkpoint),
            replication_state: None,
            senders: Vec::new(),
        };
        control.runs_as_primary().then_some((at, server))
    }

    /// Returns the role from the last observation of the server.
    pub(crate) fn role(&self, server_status: Option<&ServerStatus>, data: &DataDirState) -> PostgresRole {
        let promoting = matches!(self.jobs.running().map(|job| job.task), Some(Task::Promote { .. }));
        match server_status {
            Some(server_status) if !server_status.in_recovery && promoting => PostgresRole::Promoted,
            Some(server_status) if !server_status.in_recovery => PostgresRole::Primary,
            Some(_) if self.leads_standby() => PostgresRole::StandbyLeader,
            Some(_) => PostgresRole::Replica,
            None if *data == DataDirState::Empty => PostgresRole::Uninitialized,
            None => match self.publisher.writes.role {
                Some(PostgresRole::Primary | PostgresRole::Promoted | PostgresRole::Demoted)
                    if self.lease.state.borrow().leading().is_none()
                        || self.decisions.memory.intent.is_some() =>
                {
                    PostgresRole::Demoted
                }
                Some(role) if role != PostgresRole::Uninitialized => role,
                _ => PostgresRole::Replica,
            },
        }
    }

    /// Returns true if this node leads a standby cluster.
    pub(crate) fn leads_standby(&self) -> bool {
        self.config.settings.cluster.standby_cluster.is_some()
            && self.lease.state.borrow().leading().is_some()
    }
}

impl Node {
    /// Returns the tags that this node publishes.
    pub(crate) fn tags(&self, view: &ClusterView) -> matriarch_config::Tags {
        let me = self.myself();
        let is_withheld = !me.leader_obstacles.is_empty() || self.postgres.minimum_position.is_some();
        leave::published_tags(&me.name, &me.tags, is_withheld, &self.decisions.memory, Some(view))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_move_of_the_log_is_not_written_but_catching_up_is() {
        let at = |lsn| Member {
            wal: MemberWal { xlog_location: Some(Lsn(lsn)), ..MemberWal::default() },
            ..Member::default()
        };
        let worth = PositionFilter::new(false, 1 << 20, Some(Lsn(5000)));
        assert!(!worth.must_write_member(&at(5000), &at(5000)));
        assert!(!worth.must_write_member(&at(5000), &at(5096)), "a record of running transactions");
        assert!(worth.must_write_member(&at(5000), &at(6024)));
        assert!(worth.must_write_member(&at(4990), &at(5000)), "it shows a lag that is over");
        assert!(worth.must_write_member(&at(6024), &at(5000)), "back, after a rewind");
        assert!(worth.must_write_member(&at(5000), &Member { state: "stopped".into(), ..at(5000) }));
        assert!(!PositionFilter { soon: true, ..worth }.must_write_member(&at(5000), &at(9000)));
        let switched = PositionFilter::new(true, 1 << 20, Some(Lsn(16 << 20)));
        assert!(switched.must_write_member(&at(5000), &at(16 << 20)), "it would look too far behind to lead");
        assert!(!switched.must_write_member(&at(5000), &at(9000)), "it is too far behind");
        let strict = PositionFilter::new(false, 0, None);
        assert!(strict.must_write_member(&at(5000), &at(5001)), "no lag is allowed at all");
        assert!(!strict.must_write_member(&at(5000), &at(5000)));
    }

    #[test]
    fn a_status_is_written_for_data_and_for_slots() {
        let at = |lsn, slot: &str| StatusRecord {
            optime: Some(Lsn(lsn)),
            slots: BTreeMap::from([(slot.to_owned(), Lsn(lsn))]),
            retain_slots: slot.starts_with('n').then(|| slot.to_owned()).into_iter().collect(),
            ..StatusRecord::default()
        };
        let worth = PositionFilter::new(false, 1 << 20, None);
        assert!(!worth.must_write_status(&at(5000, "n1"), &at(5096, "n1")));
        assert!(worth.must_write_status(&at(5000, "n1"), &at(6024, "n1")));
        let permanent = |lsn| StatusRecord { retain_slots: BTreeSet::new(), optime: None, ..at(lsn, "cdc") };
        assert!(
            worth.must_write_status(&permanent(5000), &permanent(5001)),
            "a standby's copy would stay behind"
        );
        assert!(worth.must_write_status(&at(5000, "n1"), &at(5000, "n2")));
        let soon = PositionFilter { soon: true, ..worth };
        assert!(!soon.must_write_status(&at(5000, "n1"), &at(9000, "n1")));
        assert!(soon.must_write_status(&at(5000, "n1"), &at(5000, "n2")), "a slot that is there now");
        assert!(
            !soon.must_write_status(&at(5000, "pg_16394_sync_16385_71"), &at(5000, "pg_16394_sync_16388_71"))
        );
    }

    #[test]
    fn times_come_out_to_the_microsecond() {
        for micros in [286_119, 286_118, 1, 999_999] {
            let epoch: f64 = format!("1795173741.{micros:06}").parse().unwrap();
            assert_eq!(format_time(epoch).unwrap(), format!("2026-11-20 11:22:21.{micros:06}+00:00"));
        }
    }
}
