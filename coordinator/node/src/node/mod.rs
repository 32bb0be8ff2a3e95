//! The main loop of the node: wait for an event, observe, call `matriarch_core::decide`, execute the
//! steps.

pub(crate) mod callbacks;
mod closed_port;
mod cluster_promotion;
mod cluster_switchover;
pub mod configuration;
mod cut_off;
pub mod decisions;
pub(crate) mod execute;
pub mod failsafe;
mod fitness;
pub mod foreign_start;
mod former_cluster;
mod host_contact;
mod keyring;
mod last_wal;
pub(crate) mod leader_silence;
pub(crate) mod local_postgres;
pub mod membership;
pub(crate) mod observe;
mod partner;
pub(crate) mod peers;
pub(crate) mod publish;
mod read_lease;
pub(crate) mod remote_fencing;
pub(crate) mod replication_slots;
pub mod requests;
pub(crate) mod restarts;
pub(crate) mod smoke_test;
mod stall;
mod switchover_check;
pub(crate) mod synchronous;
pub mod takeover;
pub(crate) mod timeline_history;
mod unblock;
mod upgrade;
pub(crate) mod wakeup;
mod wal_receiver;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use matriarch_core::{JobOutcome, RequestedAction, Task, decide};
use matriarch_dcs::Moment;
use matriarch_member::log;
use matriarch_member::problems::Problems;
use matriarch_member::settings::{Settings, source};
use matriarch_member::shared::Shared;
use matriarch_os::systemd;
use matriarch_os::systemd::Signal;
use tokio::task::JoinSet;

use crate::jobs::{JobEffect, JobRunner, RepositoryCheck};
use crate::lease::LeaseHandle;
use crate::node::callbacks::Callbacks;
use crate::node::closed_port::LeaderPort;
use crate::node::configuration::Configuration;
use crate::node::cut_off::CutOffWatch;
use crate::node::decisions::Decisions;
use crate::node::failsafe::{Failsafe, Promises};
use crate::node::keyring::KeyringWorker;
use crate::node::leader_silence::LeaderContact;
use crate::node::local_postgres::{LocalChange, LocalPostgres};
use crate::node::peers::Peers;
use crate::node::publish::Publisher;
use crate::node::requests::Requests;
use crate::node::smoke_test::SmokeTest;
use crate::node::wakeup::Wakeup;
use crate::store::StoreAccess;

/// How long the first cycle waits for the first view of the store.
const FIRST_VIEW: Duration = Duration::from_secs(1);

/// The state of a node.
pub struct Node {
    pub(crate) config: Configuration,
    pub(crate) store: StoreAccess,
    pub(crate) postgres: LocalPostgres,
    pub(crate) lease: LeaseHandle,
    pub(crate) decisions: Decisions,
    pub(crate) requests: Requests,
    pub(crate) wakeup: Wakeup,
    pub(crate) jobs: JobRunner,
    /// What guards the primary beside the main loop. If one of these ends, the daemon does.
    guards: JoinSet<()>,
    upgrade: upgrade::UpgradeWorker,
    /// The connections to other members.
    pub(crate) members: MemberConnections,
    pub(crate) failsafe: Failsafe,
    pub(crate) publisher: Publisher,
    /// The link to the services.
    pub(crate) shared: Shared,
    check_repository: RepositoryCheck,
    /// The operator's commands that run when the server changes.
    pub(crate) hooks: OperatorHooks,
    /// The certificates and passwords that the members change together.
    pub(crate) keyring: KeyringWorker,
    /// Work that fails repeatedly.
    pub(crate) problems: Problems,
    former_cluster: former_cluster::FormerCluster,
}

/// The connections to other members.
pub struct MemberConnections {
    pub(crate) peers: Peers,
    pub(crate) leader_contact: LeaderContact,
    pub(crate) leader_port: LeaderPort,
    cut_off: CutOffWatch,
    partner: partner::Partner,
}

impl MemberConnections {
    /// Returns after an answer of a member or of the partner cluster, or when the leader's host has become silent.
    async fn changed(&mut self) {
        tokio::select! {
            () = self.peers.next() => {}
            () = self.partner.next() => {}
            () = self.leader_contact.changed() => {}
        }
    }
}

/// The operator's commands that run when the server changes.
pub struct OperatorHooks {
    pub(crate) callbacks: Callbacks,
    pub(crate) smoke_test: SmokeTest,
}

/// The parts from which a node is built.
pub struct NodeParts {
    /// The configuration in force.
    pub config: Configuration,
    /// The store.
    pub store: StoreAccess,
    /// The lease thread.
    pub lease: LeaseHandle,
    /// The memory of an earlier run, and the recorder.
    pub decisions: Decisions,
    /// Commands and signals.
    pub requests: Requests,
    /// The link to the services.
    pub shared: Shared,
    /// Fails if the repository has backups.
    pub check_repository: RepositoryCheck,
    /// Promises of this node in failsafe mode.
    pub promises: Arc<Promises>,
    /// Tasks that must run as long as the daemon.
    pub guards: JoinSet<()>,
    /// A server runs here that matriarch does not manage yet. It must be taken over.
    pub is_new: bool,
}

impl Node {
    /// Builds a node without starting anything.
    pub fn new(parts: NodeParts) -> Self {
        let NodeParts { config, shared, mut guards, .. } = parts;
        let (settings, client, problems) = (&config.settings, shared.client.clone(), shared.problems.clone());
        let members = parts.decisions.saved_memory.members();
        let publisher = Publisher::new(shared.status.clone(), problems.clone());
        let (leader_contact, attempts) = LeaderContact::new();
        guards.spawn(attempts);
        let (leader_port, attempts) = LeaderPort::new(Arc::clone(&shared.refresh));
        guards.spawn(attempts);
        let (dcs, flags) = (parts.store.dcs.clone(), Arc::clone(&parts.lease.flags));
        let (cut_off, checks) = CutOffWatch::new(dcs, &publisher, shared.pgbouncers.clone(), flags);
        guards.spawn(checks);
        let hint_bits = matriarch_postgres::hint_bits::watch(settings.paths.clone());
        guards.spawn(async {
            hint_bits.await;
            std::future::pending::<()>().await;
        });
        Self {
            former_cluster: former_cluster::FormerCluster::load(settings),
            postgres: LocalPostgres::new(&settings.paths, parts.is_new),
            members: MemberConnections {
                peers: Peers::new(client.clone(), &settings.node.scope, members),
                leader_contact,
                leader_port,
                cut_off,
                partner: partner::Partner::default(),
            },
            config,
            store: parts.store,
            lease: parts.lease,
            decisions: parts.decisions,
            requests: parts.requests,
            wakeup: Wakeup::new(Arc::clone(&shared.refresh)),
            jobs: JobRunner::default(),
            guards,
            upgrade: upgrade::UpgradeWorker::default(),
            failsafe: Failsafe::new(parts.promises, client),
            publisher,
            shared,
            check_repository: parts.check_repository,
            hooks: OperatorHooks {
                callbacks: Callbacks::new(problems.clone()),
                smoke_test: SmokeTest::default(),
            },
            keyring: KeyringWorker::default(),
            problems,
        }
    }

    /// Runs until a decision ends the daemon. Returns the exit status.
    pub async fn run(mut self) -> i32 {
        // If the store is slower than this, the first cycle treats it as unreachable.
        let mut watched = self.store.watched.clone();
        let _ = tokio::time::timeout(FIRST_VIEW, watched.wait_for(|seen| seen.view.is_some())).await;
        systemd::notify(systemd::SystemdState::Ready);
        loop {
            if !(std::mem::take(&mut self.wakeup.idle) && self.quick_check()) {
                self.cycle().await;
            }
            if self.requests.exit_code.is_none() {
                self.wait().await;
            }
            if let Some(code) = self.requests.exit_code {
                self.close_read_lease();
                return if self.is_removed() { membership::REMOVED } else { code };
            }
        }
    }

    /// A task of the daemon has ended, which is a bug. Stop a writable Postgres now, because the
    /// node may not step down in time.
    async fn task_ended(&mut self, part: &str) {
        tracing::error!(
            "{part} has stopped, which is a bug in matriarch: the daemon exits and must be restarted"
        );
        self.lease.flags.disarm_by_force(&self.config.settings.paths).await;
        self.requests.exit_code = Some(1);
    }

    /// The embedded store has ended. Stop Postgres and exit, because this node cannot renew its
    /// lease.
    async fn embedded_store_ended(&mut self, why: &str) {
        tracing::error!(target: log::CRITICAL, "the embedded store has stopped in this process, so the daemon exits: {why}");
        self.lease.flags.disarm_by_force(&self.config.settings.paths).await;
        self.requests.exit_code = Some(1);
    }

    /// One cycle: observe, decide, execute, publish.
    async fn cycle(&mut self) {
        self.lease.flags.note_cycle();
        self.extend_systemd_timeout();
        self.load_cluster_settings();
        self.stop_if_removed();
        self.update_standby_signal().await;
        self.refresh_instance().await;
        if self.postgres.instance.is_new(&self.config.settings) {
            // An operator may have started the server.
            Arc::make_mut(&mut self.config.settings).read_address();
        }
        self.forget_replayed_wal();
        self.hold_writes();
        self.check_takeover();
        if self.config.unchecked && Moment::now() >= self.config.check_at {
            self.check_parameters().await;
        }
        self.config.must_apply |= self.shared.upkeep.has_caught_up.swap(false, Ordering::SeqCst);
        if !self.config.unchecked
            && !self.postgres.takeover.is_pending()
            && std::mem::take(&mut self.config.must_apply)
        {
            self.apply_settings().await;
        }
        self.check_pending_restart().await;
        self.begin_due_restart();
        self.failsafe.save_ended_promises();
        let observation = self.observe().await;
        self.former_cluster.note(&observation, &self.config.settings);
        self.let_fencer_answer(&observation);
        self.set_read_lease_terms(&observation);
        self.members.cut_off.update(&observation, self.postgres.instance.session());
        let decision = decide(&observation, self.decisions.memory.clone());
        self.jobs.outcome = None;
        let memory = std::mem::replace(&mut self.decisions.memory, decision.memory.clone());
        if self.decisions.saved_memory.read_again(&mut self.decisions.memory) {
            self.members.peers.add_saved_addresses(self.decisions.saved_memory.members());
        }
        self.decisions.saved_memory.save(&self.decisions.memory, self.members.peers.addresses());
        self.wakeup.at = decision.wake;
        self.log_decision(&decision, observation.now);
        self.note_progress(&decision);
        self.wake_standby_without_receiver();
        self.resume_replay();
        self.watch_stream(&decision.because).await;
        self.watch_replay();
        self.publisher.writes.note_admission(observation.store.view.is_some(), &decision);
        let obstacles = matriarch_core::obstacles(&observation, &decision.memory);
        self.check_slots(&observation).await;
        self.list_hosts_for_partner();
        self.decisions.recorder.record(observation, memory, &decision);
        self.execute(&decision.steps).await;
        self.continue_upgrade();
        self.continue_cluster_switchover();
        self.decisions.last = Some(decision);
        self.publish(&obstacles).await;
        self.decisions.obstacles = obstacles;
    }

    /// Returns after any event that can change the decision.
    async fn wait(&mut self) {
        let wake = self.next_cycle_time();
        tokio::select! {
            Ok(()) = self.store.watched.changed() => {}
            changed = self.lease.state.changed() => if changed.is_err() {
                self.task_ended("the lease thread").await;
            },
            Some(_) = self.requests.waiting_clients.join_next() => {}
            Some(_) = self.guards.join_next() => self.task_ended("a task that guards the primary").await,
            why = self.store.connection.ended() => self.embedded_store_ended(&why).await,
            () = self.publisher.writes.written() => {}
            change = self.postgres.changed() => if change == LocalChange::Exited {
                self.note_exit().await;
            },
            (id, result) = self.requests.reinit_checks.next() => self.requests.set_reinit_check(id, result),
            done = self.jobs.next() => self.finish_job(done),
            () = self.members.changed() => {}
            () = self.failsafe.next() => {}
            () = self.hooks.smoke_test.ended() => {}
            done = self.keyring.next() => self.finish_keyring_work(done),
            Some(command) = self.requests.inbox.recv() => self.handle_command(command).await,
            signal = self.requests.signals.recv() => match signal {
                // Errors are logged there.
                Some(Signal::Reload) => drop(self.reload()),
                Some(Signal::Stop) | None => self.begin_shutdown(RequestedAction::Stop),
            },
            () = self.wakeup.refresh.notified() => {}
            () = self.wakeup.timer.at(wake) => self.wakeup.idle = Moment::now() < self.wakeup.at,
        }
    }

    async fn note_exit(&mut self) {
        let expected = self.jobs.expects_end();
        if !expected {
            tracing::error!("the postmaster exited unexpectedly");
            // In a pause nothing starts it again, so clients must not wait.
            if !self.config.settings.cluster.pause {
                self.shared.pgbouncers.note_crash();
            }
            self.note_failed_recovery().await;
        }
        self.postgres.instance.note_end(expected);
        self.publish_server_end();
    }

    /// Applies the cluster settings from the store. If the document is invalid, the last valid one
    /// stays.
    fn load_cluster_settings(&mut self) {
        let view = self.store.watched.borrow_and_update().view.clone();
        let Some(config) = view.as_ref().and_then(|view| view.config.as_ref()) else { return };
        let document = &config.value;
        self.config.revision = config.revision;
        if self.config.document.as_ref() == Some(document)
            && self.config.settings.cluster.document == *document
        {
            return;
        }
        let (cluster, mut problems) =
            matriarch_config::ClusterConfig::from_document_after(document, &self.config.settings.cluster);
        problems.extend(self.config.settings.node.store.as_ref().and_then(|store| cluster.short_ttl(store)));
        if problems != self.config.warnings {
            for problem in &problems {
                tracing::warn!("{problem:#}");
            }
            self.config.warnings = problems;
        }
        if document.is_object() {
            if let Some(before) = self.config.document.as_ref().filter(|before| *before != document) {
                let changed = matriarch_config::command_settings::differences(before, document).join(", ");
                tracing::info!("the settings of the cluster have changed: {changed}");
            }
            let is_first = self.config.document.replace(document.clone()).is_none();
            self.config.must_apply |= is_first;
            if !self.postgres.takeover.is_pending() {
                source::cache_document(&self.config.settings.paths, &cluster.in_force);
            }
        }
        if cluster != *self.config.settings.cluster {
            let settings = Settings::new(
                Arc::clone(&self.config.settings.node),
                Arc::new(cluster),
                self.config.settings.version,
            );
            self.replace_settings(settings);
        }
    }

    fn finish_job(&mut self, done: crate::jobs::FinishedJob) {
        crate::node::execute::apply_job_result(self, &done);
        // A new data directory exists: check the parameters against the server again.
        self.config.unchecked |= matches!(
            done.task,
            Task::Initdb | Task::CloneFromBackup | Task::Clone { .. } | Task::Reclone { .. }
        );
        if matches!(done.result, Ok(JobEffect::DataReplaced)) {
            match done.task {
                Task::Clone { .. } | Task::Reclone { .. } | Task::CloneFromBackup | Task::CloneRemote => {
                    self.postgres.pages.note_new_copy(true);
                }
                Task::CatchUp { .. } => self.postgres.pages.note_new_copy(false),
                _ => {}
            }
        }
        if done.task == Task::Initdb {
            self.postgres.pages.note_new_cluster();
        }
        self.postgres
            .stall
            .note_job(&done.task, done.result.as_ref().err().map(|it| format!("{it:#}")).as_deref());
        let failure =
            done.result.as_ref().err().map(|error| self.log_failure(&done.task, &format!("{error:#}")));
        let stop_refused = match &done.result {
            Ok(JobEffect::NotStopped(why)) => Some(why.clone()),
            _ => None,
        };
        self.note_job(&done.task, failure.as_deref());
        match &stop_refused {
            Some(why) => tracing::error!("Postgres was not stopped and is still running: {why}"),
            None if failure.is_none() => self.call_back_end(&done.task),
            None => {}
        }
        self.answer_restart(&done);
        self.jobs.outcome = Some(JobOutcome { task: done.task, at: Moment::now(), failure, stop_refused });
    }
}
