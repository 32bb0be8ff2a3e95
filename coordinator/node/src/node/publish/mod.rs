//! Publishes the member record, the leader's status, and the node's status for REST. Records are
//! written when they change. Positions are written at most once per `loop_wait`.

mod applied;
pub(crate) mod documents;
mod last_writes;
mod library;
mod overload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use matriarch_api::status::{
    FailoverStatus, LastDecision, LeaseStatus, NodeStatus, PostgresStatus, PublishedSettings, Refusal,
    ReplicationStatus, RestartStatus, StoreStatus, WalPosition,
};
use matriarch_api::{MATRIARCH_VERSION, PATRONI_VERSION, replay_lag, wall_clock};
use matriarch_config::{NodeName, SynchronousMode};
use matriarch_core::{
    DataDirState, MemberProgress, Obstacle, PeerReply, ProcessState, Reason, RequestedAction, Step,
    StopIntent, Task, slot_name,
};
use matriarch_dcs::{
    ClusterView, Defect, Member, MemberDataDir, MemberRestart, Moment, PeerReplay, PostgresRole,
    PostgresState, StoreSession,
};
use matriarch_member::lease_state::LeaseState;
use matriarch_member::problems::{Problems, epoch_of};
use matriarch_member::shared::Snapshot;
use tokio::sync::watch;

use crate::node::Node;
use crate::node::publish::documents::{
    PositionFilter, confirmed_position, leader_status, logical_slots, postgres_status, sync_state,
};
use crate::node::publish::last_writes::{LastWrites, SPACE_CHECK_INTERVAL, WriteKind};
use crate::node::restarts::ScheduledRestart;

/// How long the daemon waits for its last writes before it exits.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// What this node has published.
pub struct Publisher {
    /// The status for REST.
    pub status: watch::Sender<Arc<NodeStatus>>,
    /// The records in the store.
    pub writes: LastWrites,
}

impl Publisher {
    /// Starts with nothing published.
    pub fn new(status: watch::Sender<Arc<NodeStatus>>, problems: Problems) -> Self {
        Self { status, writes: LastWrites::new(problems) }
    }
}

impl Node {
    /// Publishes the result of this cycle.
    pub(crate) async fn publish(&mut self, obstacles: &BTreeMap<NodeName, Option<Obstacle>>) {
        let lease = self.lease.state.borrow().clone();
        let mut status = self.build_status(&lease, obstacles);
        status.postgres.behind_since =
            replay_lag::behind_since(&self.publisher.status.borrow(), &status, status.last_cycle);
        self.continue_smoke_test(status.postgres.writable && !self.config.settings.holds_writes);
        self.continue_keyring(status.postgres.writable);
        let paused = self.config.settings.cluster.pause && self.pause_is_published();
        self.lease.flags.pause(paused);
        // Other threads write their parts at any time, so they are taken over under the lock.
        self.publisher.status.send_modify(|last| *last = Arc::new(status.with_reports_of(last)));
        let status = self.publisher.status.borrow().clone();
        self.inform_services(&status);
        self.call_back(&status);
        if self.requests.exit_code.is_some() {
            // Let an older write end first. Otherwise the last record is left out, and the store still says "running".
            self.publisher.writes.wait_for_writes(EXIT_TIMEOUT).await;
        }
        self.note_applied_settings();
        self.note_overload();
        self.write_member(&status, &lease);
        self.end_failsafe(self.store.watched.borrow().reachable && !lease.silent);
        self.write_record(&lease);
        if lease.leading().is_some() {
            self.write_status();
        }
        if self.requests.exit_code.is_some() {
            self.publisher.writes.wait_for_writes(EXIT_TIMEOUT).await;
        }
    }

    fn inform_services(&self, status: &NodeStatus) {
        let (instance, peers) = (&self.postgres.instance, &self.members.peers);
        let address = |name: &NodeName| Some((name.to_string(), peers.addresses().get(name)?.clone()));
        let snapshot = Snapshot {
            settings: self.config.settings.clone(),
            postmaster: instance.postmaster(),
            has_session: instance.session().is_some(),
            is_stopping: instance.is_stopping(),
            timeline: instance.last_status().map(|(_, server)| server.timeline),
            missing: status.why.missing.iter().chain(&status.why.former).filter_map(address).collect(),
        };
        self.shared.snapshot.send_replace(snapshot.clone());
        let view = self.store.watched.borrow().view.clone().unwrap_or_default();
        self.shared.pgbouncers.note(&snapshot, &view, status);
        // The answers show if the old leader is alive.
        let answers = peers.answers();
        let answered_at = |name: &NodeName| match answers.get(name).map(|peer| &peer.answer) {
            Some(PeerReply::Answered(at, _)) => Some(*at),
            _ => (*name == status.name).then(Moment::now),
        };
        self.shared.last_leader.send_modify(|last| last.note_answer(answered_at));
    }

    fn published_settings(&mut self, view: &ClusterView) -> PublishedSettings {
        let settings = self.config.settings.clone();
        let (cluster, pgbouncer) = (&settings.cluster, settings.postgres.pgbouncer.iter());
        PublishedSettings {
            site: settings.node.site.clone(),
            tags: self.tags(view),
            pause: cluster.pause,
            standby_cluster: view.modes().standby_cluster,
            ttl: cluster.ttl,
            loop_wait: cluster.loop_wait,
            maximum_lag: cluster.failover.maximum_lag,
            synchronous_mode: cluster.synchronous.mode,
            store: self.store.connection.names().0,
            pgbouncers: pgbouncer.flat_map(|section| section.consoles.clone()).collect(),
            has_archive: settings.postgres.has_archive(),
        }
    }

    /// Updates the health checks at once when the server has ended.
    pub(crate) fn publish_server_end(&self) {
        self.publisher.status.send_modify(|status| {
            let status = Arc::make_mut(status);
            (status.postgres.server, status.postgres.writable, status.postgres.checked_at) =
                (None, false, Moment::now());
        });
    }

    fn build_status(
        &mut self,
        lease: &LeaseState,
        obstacles: &BTreeMap<NodeName, Option<Obstacle>>,
    ) -> NodeStatus {
        let now = Moment::now();
        let view = self.store.watched.borrow().view.clone().unwrap_or_default();
        let server_status = self.postgres.instance.last_status().cloned();
        let data = self.postgres.instance.data(&self.config.settings, None);
        let unobserved = self.unseen_primary(&data);
        let state = self.state(server_status.is_some() || unobserved.is_some());
        let role = match unobserved {
            Some(_) => PostgresRole::Primary,
            None => self.role(server_status.as_ref().map(|(_, server_status)| server_status), &data),
        };
        self.publisher.writes.role = Some(role);
        let settings = self.published_settings(&view);
        let library_warning =
            server_status.as_ref().and_then(|(_, status)| self.library_warning(&status.library));
        let cluster = &self.config.settings.cluster;
        // Roles may be missing, and `post_bootstrap` has not finished.
        let is_new = matches!(state, PostgresState::Initializing | PostgresState::BootstrapStarting);
        let fitness = self.postgres.fitness.fitness();
        let sync_mode = sync_state(&view, &self.config.settings.node.name);
        NodeStatus {
            scope: self.config.settings.node.scope.clone(),
            name: self.config.settings.node.name.clone(),
            postgres: PostgresStatus {
                // "No answer" is also a fresh observation.
                checked_at: server_status
                    .as_ref()
                    .map(|(at, _)| *at)
                    .or(unobserved.as_ref().map(|(at, _)| *at))
                    .unwrap_or(now),
                state,
                role,
                writable: !is_new
                    && server_status.as_ref().map_or(unobserved.is_some(), |(_, server_status)| {
                        !server_status.in_recovery && !server_status.closed
                    }),
                server: server_status
                    .as_ref()
                    .map(|(_, server_status)| server_status)
                    .or(self.postgres.killed_standby())
                    .map(postgres_status)
                    .or(unobserved.map(|(_, server)| server)),
                system_id: match (&server_status, &data) {
                    (Some((_, server_status)), _) => Some(server_status.system_id),
                    (None, DataDirState::Present(control)) => Some(control.system_id),
                    _ => None,
                },
                disk_full: self.postgres.instance.disk().is_full(),
                disk_hangs: self.postgres.disk_probe.hangs(&self.config.settings),
                // In a standby cluster, the leader that has built the indexes is elsewhere.
                is_handicapped: view.handicap(fitness.unfit()).is_some()
                    || (settings.standby_cluster
                        && fitness.unfit().is_some_and(|it| it.defect == Defect::Collation)),
                fitness,
                untested: self.why_clients_wait(),
                library_warning,
                foreign_senders: self.postgres.foreign_senders,
                statistics: Arc::default(),
                sessions: Default::default(),
                pool_waits: Default::default(),
                behind_since: None,
                warmth: None,
                access_rules: None,
            },
            lease: lease.leading().map(|held| LeaseStatus { epoch: held.epoch, until: held.soft }),
            settings,
            restart: RestartStatus {
                pending: !self.config.pending_restart.is_empty(),
                parameters: self
                    .config
                    .pending_restart
                    .iter()
                    .map(|(name, waiting)| (name.clone(), (waiting.old.clone(), waiting.new.clone())))
                    .collect(),
                scheduled: self.requests.scheduled_restart.as_ref().map(ScheduledRestart::document),
            },
            store: self.store_status(lease, &view, now),
            replication: ReplicationStatus {
                commits_alone: cluster.synchronous.mode != SynchronousMode::Off
                    && server_status
                        .as_ref()
                        .is_some_and(|(_, status)| !status.in_recovery && status.standby_names.is_empty()),
                replay: self.replay_status(),
                has_more_wal: self.postgres.instance.may_have_more_wal(),
                sync_standby: sync_mode == SynchronousMode::On,
                quorum_standby: sync_mode == SynchronousMode::Quorum,
                copying: self.jobs.progress().to_string(),
                has_copied: Some(self.jobs.has_copied),
                partner: self.members.partner.role(),
                copy_failed: self.jobs.copy_failed.clone().unwrap_or_default(),
                logical_slots: server_status.as_ref().map(|(_, server_status)| logical_slots(server_status)),
                replicates_from_epoch: self.replicates_from_epoch(&view, server_status.as_ref()),
            },
            last_cycle: now,
            why: self.last_decision(obstacles, &view),
            failover: self.failover_status(lease, obstacles, &view, &data),
            retrying: self.retrying(now),
            backups: Arc::default(),
        }
    }

    /// Builds the part of the status that says if this node may lead.
    fn failover_status(
        &self,
        lease: &LeaseState,
        obstacles: &BTreeMap<NodeName, Option<Obstacle>>,
        view: &ClusterView,
        data: &DataDirState,
    ) -> FailoverStatus {
        FailoverStatus {
            fencer: self.lease.flags.fencer.status(),
            restored_backup: matches!(data, DataDirState::Present(control) if control.recovery_signal),
            low_settings: matches!(
                obstacles.get(&self.config.settings.node.name),
                Some(Some(Obstacle::LowSettings))
            ),
            withheld: leader_obstacles(obstacles, &self.config.settings.node.name),
            abstains_for: self.failsafe.abstains_for(),
            failsafe_until: self.failsafe.until(lease.leading().map(|held| held.epoch)),
            watchdog_failed: self.lease.flags.fencer.without_watchdog().is_some()
                || self.lease.flags.fencer.without_firewall().is_some(),
            // `CutOffWatch` sets it.
            cut_off: self.publisher.status.borrow().failover.cut_off,
            silent_leader_epoch: self.silent_leader_epoch(view),
        }
    }

    /// Builds the part of the status that describes the store.
    fn store_status(&self, lease: &LeaseState, view: &ClusterView, now: Moment) -> StoreStatus {
        let watched = self.store.watched.borrow();
        // An idle store sends no changes, but it renews the lease.
        let renewed = lease.session.as_ref().filter(|_| watched.reachable).map(StoreSession::renewed);
        let reached = watched.reached.max(renewed.unwrap_or_default());
        let (known, is_unreachable) = (watched.view.is_some(), !watched.reachable);
        drop(watched);
        StoreStatus {
            last_answer: known.then(|| (reached, epoch_of(reached, now))),
            leader_known: view.leader.is_some(),
            optime: view.status.optime,
            full: self.publisher.writes.full,
            silent_voters: self.store.connection.silent_voters(),
            voters: match view.members.values().any(|member| member.site.is_some()) {
                true => self.store.connection.known_members(),
                false => Vec::new(),
            },
            known_timeline: self.decisions.memory.store.known.timeline,
            never_answered: false,
            is_unreachable,
        }
    }

    fn last_decision(
        &mut self,
        obstacles: &BTreeMap<NodeName, Option<Obstacle>>,
        view: &ClusterView,
    ) -> LastDecision {
        let last = self.decisions.last.as_ref();
        let because = last.map(|last| last.because.to_string()).unwrap_or_default();
        if because != self.publisher.writes.why.text {
            self.publisher.writes.why.text.clone_from(&because);
            self.publisher.writes.why.since = wall_clock::unix_time();
        }
        let unlisted = self.members.peers.addresses().keys().filter(|name| view.is_missing(name));
        let has_slot = |name: &NodeName| view.status.retain_slots.contains(&*slot_name(name.as_str()));
        let (missing, former) = unlisted.cloned().partition(has_slot);
        let refusal = last.and_then(|last| match (&last.because, last.steps.as_slice()) {
            (Reason::HandOverImpossible(cause), [Step::ClearFailover { revision }, ..]) => {
                Some(Refusal { revision: revision.0, cause: cause.to_string() })
            }
            _ => None,
        });
        LastDecision {
            refusal: refusal.or_else(|| self.publisher.status.borrow().why.refusal.clone()),
            missing,
            former,
            since: self.publisher.writes.why.since,
            because,
            plain: last.and_then(|last| last.because.in_plain_words()),
            waits: last.is_some_and(|last| last.because.progress() == MemberProgress::Waiting),
            steps: last.map(|last| last.steps.iter().map(ToString::to_string).collect()).unwrap_or_default(),
            obstacles: obstacles
                .iter()
                .map(|(name, obstacle)| (name.clone(), obstacle.as_ref().map(ToString::to_string)))
                .collect(),
        }
    }

    fn state(&self, answers: bool) -> PostgresState {
        // The state lasts from the request until the copy is complete. `reinit --wait` waits for
        // its end.
        if matches!(self.decisions.memory.intent, Some(StopIntent::Reinitialize { .. })) {
            return PostgresState::CreatingReplica;
        }
        let custom = matches!(
            self.config.settings.node.bootstrap.method,
            matriarch_config::BootstrapMethod::Custom(_)
        );
        if let Some(job) = self.jobs.running() {
            match job.task {
                Task::Initdb if custom => return PostgresState::CustomBootstrap,
                Task::FirstStart { .. } if custom => return PostgresState::BootstrapStarting,
                Task::Initdb | Task::FirstStart { .. } => return PostgresState::Initializing,
                Task::CloneFromBackup
                | Task::Clone { .. }
                | Task::Reclone { .. }
                | Task::CloneRemote
                | Task::CatchUp { .. } => {
                    return PostgresState::CreatingReplica;
                }
                Task::Restart { .. }
                | Task::CopySlots { .. }
                | Task::RepairPages { .. }
                | Task::ReplaceData { .. } => {
                    return PostgresState::Restarting;
                }
                Task::UpgradePrimary if !answers || self.shared.pgbouncers.is_paused_for_stop() => {
                    return PostgresState::Restarting;
                }
                Task::Stop(_) => return PostgresState::Stopping,
                Task::StartStandby { .. } | Task::RestartInPlace { .. } if !answers => {
                    return PostgresState::Starting;
                }
                _ => {}
            }
        }
        let failed = |is: fn(&Task) -> bool| self.decisions.memory.last_failure(is).is_some();
        match self.postgres.instance.process() {
            _ if answers => PostgresState::Running,
            // Patroni writes `running` here. We do not, because no member should copy or follow
            // this server.
            ProcessState::Postmaster if self.postgres.instance.has_answered() => PostgresState::Unknown,
            ProcessState::Postmaster => PostgresState::Starting,
            // In pause the server is not restarted, so it counts as stopped.
            _ if self.postgres.instance.crashed_at().is_some() && !self.config.settings.cluster.pause => {
                PostgresState::Crashed
            }
            _ if failed(|task| matches!(task, Task::Initdb)) && custom => {
                PostgresState::CustomBootstrapFailed
            }
            _ if failed(|task| matches!(task, Task::Initdb)) => PostgresState::InitdbFailed,
            _ if failed(|task| matches!(task, Task::StartStandby { .. } | Task::RestartInPlace { .. })) => {
                PostgresState::StartFailed
            }
            _ => PostgresState::Stopped,
        }
    }

    /// The session of the lease thread.
    fn session(&self) -> Option<StoreSession> {
        self.lease.state.borrow().session.clone()
    }

    fn write_member(&mut self, status: &NodeStatus, lease: &LeaseState) {
        let Some(session) = self.session() else { return };
        let now = Moment::now();
        let must_wait = self.publisher.writes.member_open || now < self.publisher.writes.again;
        if !self.publisher.writes.admitted || !self.store.watched.borrow().reachable || must_wait {
            return;
        }
        let record = self.member_record(status, lease);
        if let Some((before, lease, at)) = &self.publisher.writes.member {
            let must_write = self.changes_to_write(now.since(*at)).must_write_member(before, &record);
            let is_visible = self.is_record_visible(before, now.since(*at));
            if !must_write
                && *lease == session.lease()
                && is_visible
                && self.publisher.writes.has_sent_pause(&record)
            {
                return;
            }
        }
        self.publisher.writes.note_sending(&record);
        let (dcs, me) = (self.store.dcs.clone(), self.config.settings.node.name.clone());
        self.publisher.writes.writing.spawn(async move {
            let done = dcs.write_member(&me, &record, &session).await;
            (WriteKind::Member(Box::new(record), session.lease(), now), done)
        });
    }

    /// Returns which changes to write, if the last write was `age` ago.
    fn changes_to_write(&self, age: Duration) -> PositionFilter {
        let cluster = &self.config.settings.cluster;
        let leader = self.store.watched.borrow().view.as_ref().and_then(|view| view.status.optime);
        PositionFilter::new(age < cluster.loop_wait, cluster.failover.maximum_lag, leader)
    }

    /// Returns true if the view contains the record written `age` ago. It may have been deleted, or
    /// replaced by a restored backup. A late view looks the same, so this is checked once per
    /// `loop_wait`.
    fn is_record_visible(&self, written: &Member, age: Duration) -> bool {
        let seen = self.store.watched.borrow();
        let Some(view) = &seen.view else { return true };
        let listed = view.members.get(&self.config.settings.node.name);
        let late = self.publisher.writes.member.as_ref().is_some_and(|(_, _, at)| seen.reached <= *at);
        late || listed.is_some_and(|listed| {
            age < self.config.settings.cluster.loop_wait || listed.equal_for_other_members(written)
        })
    }

    fn member_record(&self, status: &NodeStatus, lease: &LeaseState) -> Member {
        let node = &self.config.settings.node;
        let postgresql = &node.postgresql;
        let database = &postgresql.database;
        let mut record = Member {
            conn_url: Some(format!("postgres://{}/{database}", self.config.settings.server.address)),
            api_url: Some(node.restapi.api_url()),
            site: node.site.clone(),
            proxy_url: postgresql.proxy_url(),
            state: status.postgres.state.into(),
            role: status.postgres.role.into(),
            version: Some(PATRONI_VERSION.to_owned()),
            matriarch: Some(MATRIARCH_VERSION.to_owned()),
            operations: matriarch_dcs::Work::KINDS.iter().map(|kind| (*kind).into()).collect(),
            custom_bootstrap: node.bootstrap.method != matriarch_config::BootstrapMethod::Initdb
                && !self.decisions.memory.bootstrap.cluster_exists,
            tags: status.settings.tags.clone(),
            restart: MemberRestart {
                parameters: status.restart.parameters.clone(),
                pending: status.restart.pending,
                scheduled: status.restart.scheduled.clone(),
            },
            pause: status.settings.pause,
            shutdown: self.requests.shutdown == Some(RequestedAction::Stop),
            unfit: match &status.postgres.fitness {
                // The standbys compare their defect with that of the leader, also while its new daemon measures.
                matriarch_dcs::Fitness::Measuring if status.lease.is_some() => {
                    self.decisions.memory.fitness.in_use.clone()
                }
                fitness => fitness.unfit().cloned(),
            },
            keyring: self.keyring.published.clone(),
            pool: self.shared.pgbouncers.own_pool(),
            pgbouncer: self.shared.pgbouncers.own_version(),
            memory: self.config.settings.memory.clone(),
            settings: Some(self.config.applied.clone()),
            data_dir: MemberDataDir {
                old_data: self.shared.upkeep.old_data.load(Ordering::SeqCst),
                is_usable: Some(self.decisions.memory.overwrite.is_usable),
                special_file: self
                    .postgres
                    .instance
                    .disk()
                    .last_result()
                    .and_then(|found| found.special_file.clone()),
            },
            ..Member::default()
        };
        let epoch = lease.leading().map(|held| held.epoch);
        record.checkpoint_pending = epoch.is_some()
            && matches!(status.postgres.role, PostgresRole::Primary | PostgresRole::Promoted)
            && self.decisions.memory.leader.checkpoint_epoch != epoch;
        record.wal.leader_port_closed = self.members.leader_port.closed();
        if let Some(server) = &status.postgres.server {
            record.wal.timeline = server.timeline;
            record.wal.replication_state = server.replication_state.map(Into::into);
            match &server.position {
                WalPosition::Primary(at) => record.wal.xlog_location = Some(*at),
                WalPosition::Standby { received, replayed, .. } => {
                    record.wal.xlog_location = (*received).max(*replayed);
                    record.wal.receive_lsn = *received;
                    record.wal.replay_lsn = *replayed;
                }
            }
        }
        record
    }

    /// Returns what other members must know about the replay of this server.
    fn replay_status(&self) -> PeerReplay {
        let instance = &self.postgres.instance;
        let delayed = instance
            .last_status()
            .is_some_and(|(_, status)| status.in_recovery && status.standby.replay_delayed);
        PeerReplay { delayed, wal_damaged: instance.damaged_wal.is_some() }
    }

    /// Writes the leader's position and slots. Replicas calculate their lag from it.
    fn write_status(&mut self) {
        let now = Moment::now();
        let Some((_, server_status)) = self.postgres.instance.last_status() else { return };
        if (server_status.in_recovery && !self.leads_standby())
            || !self.store.watched.borrow().reachable
            || self.publisher.writes.status_open
            || now < self.publisher.writes.again
        {
            return;
        }
        let view = self.store.watched.borrow().view.clone().unwrap_or_default();
        let mut status = leader_status(
            server_status,
            &view,
            &self.config.settings.node.name,
            &self.decisions.memory,
            now,
            &self.config.settings.cluster,
        );
        status.current_site.clone_from(&self.config.settings.node.site);
        status.confirmed = confirmed_position(server_status, &view, &self.config.settings);
        // A new leader has not read the repository yet.
        status.has_backup = self.config.settings.postgres.backup.is_some()
            && self.publisher.status.borrow().backups.has_usable_backup().unwrap_or(view.status.has_backup);
        if let Some((before, at)) = &self.publisher.writes.status
            && !self.changes_to_write(now.since(*at)).must_write_status(before, &status)
        {
            return self.check_store_space(now);
        }
        if view.status == status {
            self.publisher.writes.status = Some((status, now));
            return;
        }
        self.publisher.writes.status_open = true;
        let dcs = self.store.dcs.clone();
        self.publisher.writes.writing.spawn(async move {
            let done = dcs.write_status(&status).await;
            (WriteKind::Status(Box::new(status), now), done)
        });
    }

    /// Asks the store if it accepts writes. Otherwise a full store is noticed only when a new
    /// leader must write.
    fn check_store_space(&mut self, now: Moment) {
        if now.since(self.publisher.writes.wrote) < SPACE_CHECK_INTERVAL {
            return;
        }
        (self.publisher.writes.wrote, self.publisher.writes.status_open) = (now, true);
        let dcs = self.store.dcs.clone();
        self.publisher.writes.writing.spawn(async move { (WriteKind::Nothing, dcs.has_space().await) });
    }
}

/// Why this node must not become leader. Other members read this before a switchover.
fn leader_obstacles(obstacles: &BTreeMap<NodeName, Option<Obstacle>>, me: &NodeName) -> String {
    match obstacles.get(me) {
        Some(Some(Obstacle::UnsafeToLead(why))) => why.clone(),
        _ => String::new(),
    }
}
