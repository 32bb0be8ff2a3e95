//! The member record and the answers of a simulated node.

use matriarch_config::Tags;
use matriarch_core::LeaderSilence;
use matriarch_core::sync::detach::{self, WalReceiverState, WalSource};
use matriarch_core::sync::leave;
use matriarch_dcs::{
    Epoch, Lsn, Member, MemberDataDir, MemberWal, Moment, PeerAnswer, PeerEpochs, PeerLimits, PeerReplay,
    PostgresRole, ReplicationState, Work,
};

use super::node::{SimDaemon, SimNode, conn_url};

impl SimNode {
    fn role(&self) -> PostgresRole {
        let standby =
            |daemon: &SimDaemon| daemon.lease.held.is_some() && daemon.settings.standby_cluster.is_some();
        match self.server.writable() {
            true => PostgresRole::Primary,
            false if self.daemon.as_ref().is_some_and(standby) => PostgresRole::StandbyLeader,
            false => PostgresRole::Replica,
        }
    }

    fn published_tags(&self) -> Tags {
        let is_withheld = !self.config.withheld.is_empty()
            || self.server.dir.as_ref().is_some_and(|dir| dir.minimum_lsn.is_some());
        let (memory, view) = self
            .daemon
            .as_ref()
            .map_or((&self.saved.memory, None), |daemon| (&daemon.memory, daemon.store.view.as_deref()));
        leave::published_tags(&self.name, &self.config.tags, is_withheld, memory, view)
    }

    fn leader_port_closed(&self) -> Option<Epoch> {
        self.daemon.as_ref()?.members.leader_port_closed
    }

    fn has_usable_data(&self) -> Option<bool> {
        Some(self.daemon.as_ref()?.memory.overwrite.is_usable)
    }

    fn checkpoint_pending(&self) -> bool {
        self.server.writable() && self.server.dir.as_ref().is_some_and(|dir| !dir.settled)
    }

    /// True if the record differs at most in its position, which is published with the next
    /// renewal.
    pub fn is_as_published(&self, record: &Member) -> bool {
        record.state == self.state()
            && record.role == self.role()
            && record.checkpoint_pending == self.checkpoint_pending()
            && record.wal.timeline == self.timeline().filter(|_| self.server.answers())
            && record.operations.is_empty() != self.config.knows_operations
            && record.wal.leader_port_closed == self.leader_port_closed()
            && record.is_streaming() == (self.server.standby.streaming && self.server.answers())
            && record.keyring == self.saved.keyring
            && record.runs_patroni() == self.config.forgetful
            && record.site == self.config.site
            && record.data_dir.is_usable == self.has_usable_data()
            && record.unfit == self.config.unfit
            && record.tags == self.published_tags()
    }

    /// Returns the end of the WAL, if the server answers.
    pub fn running_position(&self) -> Option<Lsn> {
        self.server.dir.as_ref().filter(|_| self.server.answers()).map(|dir| Lsn(dir.wal.end))
    }

    /// Returns the member record for the store.
    pub fn member(&self) -> Member {
        let dir = self.server.dir.as_ref().filter(|_| self.server.answers());
        Member {
            conn_url: Some(conn_url(&self.name)),
            api_url: Some(format!("http://{}:8008/patroni", self.name)),
            state: self.state().into(),
            role: self.role().into(),
            custom_bootstrap: self.config.bootstrap == matriarch_core::BootstrapPermission::Custom,
            checkpoint_pending: self.checkpoint_pending(),
            version: Some(String::new()),
            matriarch: (!self.config.forgetful).then(String::new),
            site: self.config.site.clone(),
            unfit: self.config.unfit.clone(),
            keyring: self.saved.keyring.clone(),
            data_dir: MemberDataDir { is_usable: self.has_usable_data(), ..MemberDataDir::default() },
            tags: self.published_tags(),
            operations: Work::KINDS
                .iter()
                .filter(|_| self.config.knows_operations)
                .map(|kind| (*kind).into())
                .collect(),
            wal: MemberWal {
                xlog_location: dir.map(|dir| Lsn(dir.wal.end)),
                timeline: dir.map(|dir| dir.wal.timeline()),
                leader_port_closed: self.leader_port_closed(),
                replication_state: dir
                    .filter(|_| self.server.standby.streaming)
                    .map(|_| ReplicationState::Streaming.into()),
                ..MemberWal::default()
            },
            ..Member::default()
        }
    }

    /// Returns the answer to another member, with times of this host's clock.
    pub fn answer(&self, now: Moment) -> PeerAnswer {
        let dir =
            self.server.dir.as_ref().filter(|_| self.server.answers() || self.server.sickness.votes_killed);
        PeerAnswer {
            role: if self.server.writable() { PostgresRole::Primary } else { PostgresRole::Replica }.into(),
            state: self.state().into(),
            primary: self.server.writable(),
            wal_end: dir.map(|dir| self.server.wal_end(dir)),
            replayed: dir.map(|dir| self.server.replayed(dir)),
            timeline: dir.map(|dir| dir.wal.timeline()),
            streaming: self.server.standby.streaming,
            tags: self.published_tags(),
            system_id: self.identity().filter(|_| !self.is_unfinished()),
            limits: PeerLimits {
                watchdog_failed: false,
                disk_full: self.server.disk.full,
                disk_hangs: self.knows_hung_disk(now),
                low_settings: self.server.standby.insufficient,
                restored_backup: self.server.dir.as_ref().is_some_and(|dir| dir.recovers && !dir.signal),
                withheld: self.config.withheld.first().cloned(),
                unfit: self.config.unfit.clone(),
                is_measuring: false,
                abstains_for: self
                    .daemon
                    .as_ref()
                    .and_then(|daemon| daemon.failsafe.voter.as_ref()?.abstains_for(now)),
            },
            replay: PeerReplay {
                delayed: self.config.delayed || self.server.standby.replay_paused,

                wal_damaged: self.server.sickness.received_damage == Some(true),
            },
            matriarch: true,
            known: Some(self.known().timeline),
            epochs: PeerEpochs {
                replicates_from: Some(self.replicates_from_epoch(now)),
                silent_leader: Some(self.silent_leader_epoch(now)),
            },
            logical_slots: Some(self.logical_slots()),
        }
    }

    /// Returns the epoch of the leader whose host does not answer to this node.
    fn silent_leader_epoch(&self, now: Moment) -> Epoch {
        let Some(daemon) = &self.daemon else { return Epoch(0) };
        let Some(view) = &daemon.store.view else { return Epoch(0) };
        LeaderSilence::epoch(
            daemon.members.silence.as_ref(),
            view,
            now,
            daemon.settings.failover.failure_timeout,
        )
    }

    /// Extends the new leader's request while the store is unreachable.
    pub fn keep_detach_request(&mut self, now: Moment) {
        let Some(daemon) = self.daemon.as_mut().filter(|daemon| !daemon.store.reachable) else { return };
        let known = daemon.store.view.as_ref().map(|view| view.epoch()).unwrap_or_default();
        if let Some(called) = &mut daemon.members.detach_request {
            called.extend_during_outage(known, now, daemon.settings.ttl);
        }
    }

    /// Returns the epoch of the only leader that this node replicates from. 0 if it may still
    /// replicate from an older leader.
    fn replicates_from_epoch(&self, now: Moment) -> Epoch {
        let Some(daemon) = &self.daemon else { return Epoch(0) };
        let Some(view) = &daemon.store.view else { return Epoch(0) };
        let upstream = self.server.standby.upstream.as_ref();
        let receiver = match upstream.filter(|_| self.server.standby.streaming) {
            Some(upstream) => WalReceiverState::Connected(&upstream.host, upstream.port),
            None => WalReceiverState::Absent,
        };
        // A member checks its server before it answers.
        let is_standby = self.server.answers() && !self.server.primary;
        let source = is_standby.then_some(WalSource { at: now, receiver, upstream: Some(upstream) });
        let source = source.or(self.server.sickness.votes_killed.then_some(WalSource::KILLED));
        let request = daemon.members.detach_request.as_ref();
        detach::replicates_from_epoch(source, request, view, daemon.settings.ttl, now)
    }
}
