//! One simulated host: its Postgres server and, while it runs, its daemon. This file creates the
//! observation; `steps.rs` and `jobs.rs` apply the changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use matriarch_config::{ClusterConfig, NodeName, Tags};
use matriarch_core::voter::{LastServerState, Voter};
use matriarch_core::{
    AllowedRepairs, Blockers, BootstrapPermission, CommitProgress, DetachRequest, DiskState, FailsafeAnswer,
    FailsafeState, FailsafeVoters, HeldLease, Job, JobOutcome, JobsState, KnownStore, LeaderHistory,
    LeaderHost, LeaderSilence, Memory, Observation, OpenRequests, OperatorRequest, Peer, Postgres,
    ProcessState, Reason, RequestedAction, RunningPostgres, Standby, Storage, SyncWrites, Task, ThisNode,
    Timelines, WritesEnded,
};
use matriarch_dcs::{
    ClusterView, Epoch, Lsn, Member, MemberKeyring, Moment, PostgresState, Revision, SystemId, Timeline,
};

use super::clock::SimClock;
use super::credentials::SimKeyringWorker;
use super::failsafe::SimFailsafeRequest;
use super::fencer::SimFencer;
use super::lease_thread::RenewalInFlight;
use super::read_lease::SimReadLease;
use super::remote_fencing::SimLeaderFencer;
use super::server::{SimDataDir, SimServer};
use super::sickness::Snapshot;
use super::suspended::SuspendedParts;

/// A simulated host.
#[derive(Debug, Clone)]
pub struct SimNode {
    pub name: NodeName,
    pub up: bool,
    pub clock: SimClock,
    /// Faults that a script has set for this host.
    pub faults: HostFaults,
    pub fencer: Option<SimFencer>,
    /// The copy of the fencer's deadline that the next daemon reads, on the host's clock.
    pub saved_deadline: Option<Moment>,
    /// When the kernel closes the port of Postgres, as true time. The fencer has set this.
    pub port_closes: Option<Moment>,
    /// True for a server of another cluster, which a standby cluster may replicate from. It has no
    /// daemon.
    pub outside: bool,
    pub stopped: SuspendedParts,
    /// The settings of the node.
    pub config: SimNodeConfig,
    pub server: SimServer,
    pub reads: SimReadLease,
    pub daemon: Option<SimDaemon>,
    /// Exit status of the daemon, if it ended itself.
    pub exited: Option<i32>,
    /// What the daemon keeps on disk for its next start.
    pub saved: SavedFiles,
    pub snapshot: Option<Box<Snapshot>>,
}

/// Faults that a script has set for this host.
#[derive(Debug, Clone)]
pub struct HostFaults {
    /// Difference of the wall clock to true time, in seconds.
    pub wall_ahead: i64,
    /// True if no fencer can be started here.
    pub unfenceable: bool,
    /// Percentage of messages to and from the store that are lost.
    pub lost_percent: u64,
    /// Delay of WAL on its way to this host.
    pub wal_delay: Duration,
    /// True if the node believes that the leader's host does not answer.
    pub mishears: bool,
    /// Jobs that will fail, by their names in scripts.
    pub failing_jobs: Vec<String>,
    /// True if the local copy must not be changed, because only it may have some WAL.
    pub refused: bool,
    /// The server has removed its WAL before this position.
    pub oldest_wal: u64,
    /// Its files lack what the other members have.
    pub has_lost_data: bool,
    /// Its `pg_wal` is large for its data.
    pub has_much_wal: bool,
    /// Jobs that take longer, with their duration.
    pub slow_jobs: BTreeMap<String, Duration>,
}

/// The settings of the node.
#[derive(Debug, Clone)]
pub struct SimNodeConfig {
    pub site: Option<String>,
    pub tags: Tags,
    pub withheld: Vec<String>,
    /// The defect of its host.
    pub unfit: Option<matriarch_dcs::Unfit>,
    pub bootstrap: BootstrapPermission,
    pub repair: AllowedRepairs,
    /// True if the node forgets its failsafe promises when its daemon restarts, as Patroni does.
    pub forgetful: bool,
    /// False for a daemon of a version without operations.
    pub knows_operations: bool,
    /// True if it has a `recovery_min_apply_delay`.
    pub delayed: bool,
    /// The backup that its clone methods would restore.
    pub backup: Option<SimDataDir>,
}

/// What the daemon keeps on disk for its next start.
#[derive(Debug, Clone)]
pub struct SavedFiles {
    /// Its promise and its vote. `None` if there is no file.
    pub voter: Option<Voter>,
    /// The memory that the last daemon saved for the next one.
    pub memory: Memory,
    /// Its keyring, as it publishes it.
    pub keyring: MemberKeyring,
}

/// A running daemon.
#[derive(Debug, Clone, Default)]
pub struct SimDaemon {
    pub started: Moment,
    pub memory: Memory,
    pub settings: Arc<ClusterConfig>,
    /// Its view of the store, and its own writes.
    pub store: SimStoreClient,
    /// Its lease thread.
    pub lease: SimLease,
    /// The state of its main loop.
    pub cycle: SimCycle,
    pub job: Option<(Job, Moment)>,
    pub ended: Option<JobOutcome>,
    /// What it asks other members, and their answers.
    pub members: SimPeers,
    /// The answers of the leader's fencer.
    pub asking: SimLeaderFencer,
    /// Its part in failsafe mode.
    pub failsafe: SimFailsafe,
    pub requests: Vec<OperatorRequest>,
    pub ending: Option<RequestedAction>,
    pub keyring: SimKeyringWorker,
}

/// Its view of the store, and its own writes.
#[derive(Debug, Clone, Default)]
pub struct SimStoreClient {
    pub view: Option<Arc<ClusterView>>,
    /// When the next view arrives.
    pub view_due: Option<Moment>,
    pub reachable: bool,
    pub seen: Moment,
    pub sync: SyncWrites,
    /// When it last published the position.
    pub position_published: Option<Moment>,
    pub published: Option<Member>,
}

/// Its lease thread.
#[derive(Debug, Clone, Default)]
pub struct SimLease {
    pub session: Option<i64>,
    pub held: Option<HeldLease>,
    pub released: Option<Epoch>,
    pub renew_due: Moment,
    pub in_flight: Option<RenewalInFlight>,
    /// Since when it has had no working fencer.
    pub unguarded: Option<Moment>,
    /// The epoch whose lease it no longer renews.
    pub given_up: Option<Epoch>,
    /// When its server is killed if it still takes writes without a lease.
    pub grace_end: Option<Moment>,
}

/// The state of its main loop.
#[derive(Debug, Clone, Default)]
pub struct SimCycle {
    /// Time of its last cycle.
    pub last: Moment,
    pub wake: Moment,
    /// Reason of its last decision.
    pub reason: Option<Reason>,
    /// Times of each step within the last minute.
    pub step_times: BTreeMap<String, Vec<Moment>>,
}

/// What it asks other members, and their answers.
#[derive(Debug, Clone, Default)]
pub struct SimPeers {
    pub history: Option<LeaderHistory>,
    pub history_due: Option<(Moment, NodeName, Epoch)>,
    pub partner: Option<matriarch_core::PartnerAnswer>,
    /// When the answer of the partner cluster arrives, and when it was asked.
    pub partner_due: Option<(Moment, Moment)>,
    pub peers: Arc<BTreeMap<NodeName, Peer>>,
    pub answers_due: Vec<(Moment, NodeName)>,
    pub detach_request: Option<DetachRequest>,
    /// Set while the host of the leader does not answer.
    pub silence: Option<LeaderSilence>,
    /// The epoch of the leader whose Postgres port accepts no connection.
    pub leader_port_closed: Option<Epoch>,
}

/// Its part in failsafe mode.
#[derive(Debug, Clone, Default)]
pub struct SimFailsafe {
    /// Its own promise and vote. `None` until a daemon without the file has read the store.
    pub voter: Option<Voter>,
    /// The local server in the last cycle. `None` before the first one.
    pub server: Option<LastServerState>,
    pub promises: BTreeMap<NodeName, FailsafeAnswer>,
    pub votes: BTreeMap<NodeName, FailsafeAnswer>,
    /// The record `failsafe` that it wrote last, and the revision of that write. Older views do not
    /// show it.
    pub written: Option<(Revision, FailsafeVoters)>,
    pub questions: Vec<SimFailsafeRequest>,
    /// The epoch and the time until which all members allow it to continue.
    pub allowed_until: Option<(Epoch, Moment)>,
}

impl SimDaemon {
    pub fn new(now: Moment, local: Moment, settings: Arc<ClusterConfig>, memory: Memory) -> Self {
        Self {
            started: local,
            memory,
            settings,
            store: SimStoreClient { seen: local, ..SimStoreClient::default() },
            lease: SimLease { renew_due: now, ..SimLease::default() },
            cycle: SimCycle { last: now, wake: now, ..SimCycle::default() },
            ..Self::default()
        }
    }

    /// Returns when this daemon must act again, as true time.
    fn next(&self, clock: &SimClock, stopped: &SuspendedParts) -> Moment {
        let never = Moment(u64::MAX);
        let mut at = never;
        if stopped.lease.is_none() {
            at = self.lease.in_flight.as_ref().map_or(self.lease.renew_due, RenewalInFlight::next);
            if let Some(held) = &self.lease.held {
                at = at.min(clock.reaches(held.hard));
            }
        }
        if stopped.main_loop.is_some() {
            return at;
        }
        at.min(self.next_in_loop())
    }

    /// Returns when the main loop must act again, as true time.
    pub fn next_in_loop(&self) -> Moment {
        let mut at = self.cycle.wake;
        if let Some((_, ends)) = &self.job {
            at = at.min(*ends);
        }
        let arrivals = self.members.answers_due.iter().map(|(due, _)| *due);
        let others =
            self.store.view_due.into_iter().chain(self.members.history_due.iter().map(|(due, ..)| *due));
        let arrivals = arrivals.chain(self.failsafe.questions.iter().map(|question| question.due));
        let others = others.chain(self.members.partner_due.map(|(due, _)| due));
        arrivals.chain(others).chain(self.asking.next()).fold(at, Moment::min)
    }

    /// True if this node holds the lease, according to its clock and the newest view.
    pub fn leads(&self, now: Moment) -> bool {
        let Some(held) = self.lease.held.filter(|held| now < held.soft) else { return false };
        let newer =
            self.store.view.as_ref().filter(|view| self.store.reachable && view.revision >= held.revision);
        newer.is_none_or(|view| view.leader.as_ref().is_some_and(|leader| leader.epoch == held.epoch))
    }
}

/// Returns the host's `conn_url`.
pub fn conn_url(name: &NodeName) -> String {
    format!("postgres://{name}:5432/postgres")
}

impl SimNode {
    pub fn new(name: &str, server: SimServer) -> Self {
        Self {
            name: NodeName::new(name).expect("a name"),
            up: true,
            clock: SimClock::default(),
            faults: HostFaults {
                oldest_wal: 0,
                has_lost_data: false,
                has_much_wal: false,
                wall_ahead: 0,
                unfenceable: false,
                lost_percent: 0,
                wal_delay: Duration::ZERO,
                mishears: false,
                failing_jobs: Vec::new(),
                refused: false,
                slow_jobs: BTreeMap::new(),
            },
            fencer: Some(SimFencer::default()),
            saved_deadline: None,
            port_closes: None,
            outside: false,
            stopped: SuspendedParts::default(),
            config: SimNodeConfig {
                site: None,
                tags: Tags::default(),
                withheld: Vec::new(),
                unfit: None,
                bootstrap: BootstrapPermission::Initdb,
                repair: AllowedRepairs {
                    rewind: true,
                    after_failed_rewind: false,
                    when_diverged: false,
                    by_pages: false,
                },
                forgetful: false,
                knows_operations: true,
                delayed: false,
                backup: None,
            },
            server,
            reads: SimReadLease::default(),
            daemon: None,
            exited: None,
            saved: SavedFiles { voter: None, memory: Memory::default(), keyring: MemberKeyring::default() },
            snapshot: None,
        }
    }

    /// Ends the daemon and saves its memory.
    pub fn daemon_ends(&mut self) {
        (self.server.sickness.probed, self.server.sickness.votes_killed) = (None, false);
        if let Some(daemon) = self.daemon.take() {
            self.saved.memory = daemon.memory.persistent();
        }
    }

    /// Returns what this host knows about the store.
    pub fn known(&self) -> &KnownStore {
        self.daemon.as_ref().map_or(&self.saved.memory.store.known, |daemon| &daemon.memory.store.known)
    }

    /// Returns the time of the next event on this host.
    pub fn next(&self) -> Option<Moment> {
        if let Some((_, until, _)) = self.stopped.host {
            return Some(until);
        }
        let fires =
            self.fencer.as_ref().filter(|fencer| fencer.stopped.is_none()).and_then(|fencer| fencer.fires);
        let daemon = match self.stopped.daemon {
            Some(_) => None,
            None => self.daemon.as_ref().map(|daemon| daemon.next(&self.clock, &self.stopped)),
        };
        let recovery = self.server.promotes.as_ref().map(|(ends, ..)| *ends);
        [fires, daemon, recovery, self.server.standby.arrives].into_iter().flatten().min()
    }

    /// True if nothing but the daemon is due on this host, and its lease, if any, is valid.
    pub fn only_renews(&self, now: Moment) -> bool {
        let (Some(daemon), Some(fencer)) = (&self.daemon, &self.fencer) else { return false };
        let recovery = self.server.promotes.as_ref().map(|(ends, ..)| *ends);
        let is_due =
            [fencer.fires, recovery, self.server.standby.arrives].into_iter().flatten().any(|at| at <= now);
        let is_valid = daemon.lease.held.is_none_or(|held| self.clock.shows(now) < held.soft);
        is_valid && !is_due && fencer.stopped.is_none() && self.stopped.host.is_none()
    }

    /// True during a checkpoint. The checkpointer does not load new settings then.
    fn checkpoints(&self) -> bool {
        let job = self.daemon.as_ref().and_then(|daemon| daemon.job.as_ref());
        job.is_some_and(|(job, _)| job.task == Task::Checkpoint)
    }

    pub fn running(&self, now: Moment) -> Option<RunningPostgres> {
        let dir = self.server.dir.as_ref().filter(|_| self.server.answers())?;
        let standby = (!self.server.primary).then_some(Standby {
            received: Some(Lsn(dir.wal.end)),
            replayed: self.server.replayed(dir),
            streaming: self.server.standby.streaming,
            paused: self.server.standby.replay_paused,
            delayed: self.config.delayed,
            wal_damaged: self.server.sickness.received_damage == Some(true),
        });
        Some(RunningPostgres {
            at: now,
            system_id: dir.system_id,
            version: 150_000,
            timeline: dir.wal.timeline(),
            standby,
            wal_end: self.server.wal_end(dir),
            slots: self.server.slots.values().cloned().collect(),
            syncs_slots: false,
            temporary_copies: Vec::new(),
            clone_slots: Vec::new(),
            senders: Vec::new(),
            standby_names: self.server.commits.names.text.clone(),
            is_checkpointer_idle: !self.checkpoints() && !self.server.sickness.checkpointer_stopped,
            progress: CommitProgress::default(),
            rejects_clients: self.server.commits.closed,
            settings_too_low: self.server.standby.insufficient,
            stuck_before: self.server.standby.stuck_before,
        })
    }

    /// Returns why a server that has crashed, or that a job stops, can write no more.
    fn writes_ended(&self) -> Option<WritesEnded> {
        let server = &self.server;
        let is_killed = server.process == ProcessState::Leftovers && server.faults.killed;
        match self.daemon.as_ref()?.job.as_ref().map(|(job, _)| &job.task) {
            Some(Task::Stop(_) | Task::KillRemnants) if server.is_shut_down() => Some(WritesEnded::ShutDown),
            Some(Task::Stop(_) | Task::KillRemnants) | None if is_killed => Some(WritesEnded::Killed),
            _ => None,
        }
    }

    fn myself(&self) -> ThisNode {
        ThisNode {
            name: self.name.clone(),
            site: self.config.site.clone(),
            tags: self.config.tags.clone(),
            leader_obstacles: self.config.withheld.clone(),
            fitness: self
                .config
                .unfit
                .clone()
                .map_or(matriarch_dcs::Fitness::Fit, matriarch_dcs::Fitness::Unfit),
            bootstrap: self.config.bootstrap,
            membership_file: self.server.disk.is_unmounted.then(|| "cluster".to_owned()),
            partners: 0,
            repair: self.config.repair,
            restores: self.config.backup.is_some(),
        }
    }

    pub fn observe(&self, now: Moment) -> Option<Observation> {
        let daemon = self.daemon.as_ref()?;
        let seconds_until = |at: &str| {
            Some(
                at.parse::<i64>().ok()?
                    - i64::try_from(self.clock.true_seconds(now)).ok()?
                    - self.faults.wall_ahead,
            )
        };
        let (silence, fencer) = (daemon.members.silence.clone(), daemon.asking.answer.clone());
        let view = daemon.store.view.as_ref();
        let without_operation =
            |view: &Arc<ClusterView>| Arc::new(ClusterView { operation: None, ..ClusterView::clone(view) });
        Some(Observation {
            now,
            me: self.myself(),
            settings: daemon.settings.clone(),
            store: matriarch_core::StoreState {
                view: if self.config.knows_operations { view.cloned() } else { view.map(without_operation) },
                reachable: daemon.store.reachable,
                silent: !daemon.store.reachable,
                last_answer_at: daemon.store.seen,
                released: daemon.lease.released,
                failover_due: view
                    .and_then(|view| seconds_until(view.failover.as_ref()?.value.scheduled_at.as_ref()?)),
                operation_due: view.and_then(|view| seconds_until(view.open_operation()?.waits_until()?)),
                restored: None,
            },
            failsafe: FailsafeState {
                unconfirmed: daemon.pending_record(),
                answers: daemon.failsafe.promises.clone(),
                votes: daemon.failsafe.votes.clone(),
                abstains_for: daemon.failsafe.voter.as_ref().and_then(|voter| voter.abstains_for(now)),
                promise: daemon.failsafe.voter.as_ref().and_then(|voter| voter.valid_promise(now)),
                slots: BTreeMap::new(),
            },
            sync: daemon.store.sync,
            lease: daemon.lease.held,
            postgres: Postgres {
                waits_for_standbys: self.server.waits_for_standbys(),
                is_reading_wal: false,
                is_reloading: false,
                blockers: Blockers {
                    has_blocking_readers: self.server.sickness.has_report,
                    ..Blockers::default()
                },
                writes_ended: self.writes_ended(),
                process: self.server.process,
                upstream: self.server.standby.upstream.clone().filter(|_| !self.server.primary),
                running: self.running(now),
                silent_since: self.server.faults.hung,
                locked_out: self
                    .server
                    .faults
                    .locked_out
                    .then(|| "password authentication failed".to_owned()),
                frozen: self.server.faults.suspended && self.server.faults.hung.is_some(),
                is_overloaded: self.server.is_overloaded(),
                crashed: self.server.crashed,
                down: self.server.down,
                catch_up_to: self.server.dir.as_ref().and_then(|dir| dir.minimum_lsn),
            },
            takeover: self.server.writes.started_by_operator.then(|| matriarch_core::TakeoverState {
                obstacle: self.server.faults.locked_out.then(|| "password authentication failed".to_owned()),
            }),
            storage: Storage {
                data: self.server.data(daemon.memory.is_bootstrapping(daemon.ended.as_ref())),
                disk: DiskState {
                    deleted: self.server.disk.vanished.then(|| "the data directory".to_owned()),
                    full: self.server.disk.full,
                    hangs: self.knows_hung_disk(now),
                    wal: None,
                    has_damaged_files: self.faults.has_lost_data,
                    has_much_wal: self.faults.has_much_wal,
                    has_repairable_pages: self
                        .config
                        .unfit
                        .as_ref()
                        .is_some_and(|it| it.defect == matriarch_dcs::Defect::DamagedPage),
                },
                timelines: Timelines {
                    leader: daemon.members.history.clone(),
                    in_control_file: self.server.dir.as_ref().map(|dir| dir.wal.timeline()),
                    own: self.server.dir.as_ref().map(|dir| dir.wal.switches()).unwrap_or_default(),
                },
            },
            jobs: JobsState {
                running: daemon.job.as_ref().map(|(job, _)| job.clone()),
                ended: daemon.ended.clone(),
            },
            peers: daemon.members.peers.clone(),
            partner: daemon.members.partner.clone(),
            followers: None,
            leader_host: LeaderHost { silence, fencer },
            requests: OpenRequests {
                open: daemon.requests.clone(),
                shutdown: daemon.ending.clone(),
                detach: daemon.members.detach_request.clone(),
            },
        })
    }

    pub(super) fn state(&self) -> PostgresState {
        match self.daemon.as_ref().and_then(|daemon| daemon.job.as_ref()).map(|(job, _)| &job.task) {
            Some(
                matriarch_core::Task::Clone { .. }
                | matriarch_core::Task::Reclone { .. }
                | matriarch_core::Task::CatchUp { .. },
            ) => {
                return PostgresState::CreatingReplica;
            }
            Some(matriarch_core::Task::StartStandby { .. }) => return PostgresState::Starting,
            Some(matriarch_core::Task::Stop(_)) => return PostgresState::Stopping,
            _ => {}
        }
        match self.server.process {
            ProcessState::Postmaster if self.server.faults.hung.is_none() => PostgresState::Running,
            ProcessState::Postmaster => PostgresState::Unknown,
            _ if self.server.crashed.is_some() => PostgresState::Crashed,
            _ => PostgresState::Stopped,
        }
    }

    /// Returns the timeline history of the server.
    pub fn leader_history(&self, epoch: Epoch) -> Option<LeaderHistory> {
        let dir = self.server.dir.as_ref().filter(|_| self.server.answers())?;
        Some(LeaderHistory {
            member: self.name.clone(),
            epoch,
            timeline: dir.wal.timeline(),
            switches: dir.wal.switches(),
            settled: self.server.primary && dir.settled,
            removed_wal: None,
        })
    }

    pub fn identity(&self) -> Option<SystemId> {
        self.server.dir.as_ref().map(|dir| dir.system_id)
    }

    /// True if an interrupted job left the data directory unusable.
    pub fn is_unfinished(&self) -> bool {
        self.server.dir.as_ref().is_some_and(|dir| dir.marker.is_some())
    }

    pub fn timeline(&self) -> Option<Timeline> {
        self.server.dir.as_ref().map(|dir| dir.wal.timeline())
    }
}
