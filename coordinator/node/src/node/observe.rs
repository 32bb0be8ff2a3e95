//! Builds the observation of one cycle from the state of the node.

use matriarch_config::{SynchronousMode, VersionFeature};
use matriarch_core::{
    CommitProgress, ControlState, DataDirState, DiskState, Job, JobsState, LeaderHost, Observation,
    OpenRequests, ProcessState, RunningPostgres, Standby, Storage, StoreState, Task, Timelines, Unfinished,
    Upstream, WalSender, WritesEnded,
};
use matriarch_dcs::{Lsn, Moment, Timeline, WalEnd};
use matriarch_postgres::controldata::DbState;
use matriarch_postgres::process::{
    Scheduling, {self},
};
use matriarch_postgres::status_query::ServerStatus;
use matriarch_postgres::unfinished::UnfinishedWork;
use matriarch_postgres::{Conninfo, parameters, replication, run_blocking};

use crate::lease::fencer::{firewall, watchdog};
use crate::node::decisions::UNREADABLE;
use crate::node::{Node, replication_slots};

/// How long a cycle waits for the removal of a marker file.
const MARKER_REMOVAL_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(500);
/// Killed processes of Postgres usually end within this time. After it, the daemon checks if each one that is
/// left has got `SIGKILL`.
const SLOW_KILL: std::time::Duration = std::time::Duration::from_millis(200);

impl Node {
    /// Returns the current observation.
    pub(crate) async fn observe(&mut self) -> Observation {
        self.configure_fencer();
        let seen = self.store.watched.borrow().clone();
        if let Some(view) = &seen.view {
            let memory = &self.decisions.memory;
            self.members.peers.update_addresses(view, |name| memory.knows_member(name));
        }
        let lease = self.lease.state.borrow().clone();
        let writes_ended = self.writes_ended();
        let hangs = self.postgres.disk_probe.hangs(&self.config.settings);
        self.postgres.final_status.take_if(|_| !hangs);
        let data = self.observe_data_dir(lease.leading().is_some(), writes_ended);
        let mut postgres = self.observe_postgres(writes_ended);
        let view = seen.view.as_deref();
        self.watch_leader_port(view);
        self.continue_fitness(view);
        let no_client_since = self.no_client_since(view, lease.leading().map(|held| held.epoch)).await;
        if let Some(running) = &mut postgres.running {
            let blocked = self.postgres.instance.blocked();
            if blocked.is_some_and(|blocked| blocked.needs_probe()) {
                self.postgres.disk_probe.begin(&self.config.settings);
            }
            running.progress.blocked_since =
                blocked.and_then(|blocked| blocked.since(hangs, self.config.settings.cluster.ttl));
            running.progress.no_client_since = no_client_since;
            running.settings_too_low = self.are_settings_too_low().await;
            running.stuck_before = self.postgres.stuck_before();
            if let Some(standby) = &mut running.standby {
                standby.wal_damaged = self.postgres.instance.damaged_wal.is_some();
            }
        }
        let timeline = match (&postgres.running, &data) {
            (Some(running), _) => running.timeline,
            (None, DataDirState::Present(control)) => control.wal_end_timeline(),
            _ => Timeline::default(),
        };
        let (wal, pid) =
            (self.config.settings.paths.wal(), self.postgres.instance.postmaster().map(|found| found.pid()));
        let own_history = self.postgres.own_history.switches(&wal, pid, timeline);
        let primary = postgres.running.as_ref().map(|running| running.standby.is_none());
        self.postgres.deletion_watch.watch(self.postgres.instance.postmaster(), primary);
        self.note_role(&postgres, lease.leading().is_some()).await;
        postgres.catch_up_to = self.postgres.minimum_position;
        let reachable = seen.reachable && (!lease.silent || lease.leading().is_some());
        let known = seen.view.as_ref().map(|view| view.epoch()).unwrap_or_default();
        if let Some(detach_request) = self.members.peers.detach_request.as_mut().filter(|_| !reachable) {
            detach_request.extend_during_outage(known, Moment::now(), self.config.settings.cluster.ttl);
        }
        let failover_due =
            view.and_then(|view| seconds_until(view.failover.as_ref()?.value.scheduled_at.as_deref()?));
        let operation_due = view.and_then(|view| seconds_until(view.open_operation()?.waits_until()?));
        let leader_host = LeaderHost { silence: self.leader_silence(view), fencer: self.ask_fencer(view) };
        Observation {
            now: Moment::now(),
            me: self.myself(),
            settings: self.config.settings.cluster.clone(),
            store: StoreState {
                view: seen.view,
                reachable,
                silent: lease.silent,
                last_answer_at: seen.reached,
                released: lease.released,
                failover_due,
                operation_due,
                restored: None,
            },
            // Must be read after the lease, see `Failsafe::observation`.
            failsafe: self.failsafe.observation(),
            sync: self.store.sync_writes,
            lease: lease.held,
            postgres,
            storage: Storage {
                data,
                disk: self.disk_state(hangs),
                timelines: Timelines {
                    leader: self.postgres.leader_history.clone(),
                    own: own_history,
                    in_control_file: self
                        .postgres
                        .instance
                        .disk()
                        .last_result()
                        .and_then(|found| Some(found.head?.timeline)),
                },
            },
            takeover: self.postgres.takeover.state(),
            jobs: JobsState { running: self.running_job(), ended: self.jobs.outcome.clone() },
            peers: self.members.peers.answers(),
            leader_host,
            partner: self.partner_answer(),
            followers: self.shared.followers.borrow().clone(),
            requests: OpenRequests {
                open: self.requests.all(),
                shutdown: self.requests.shutdown.clone(),
                detach: self.members.peers.detach_request.clone(),
            },
        }
    }

    fn is_in_leader_key(&self) -> bool {
        let seen = self.store.watched.borrow();
        let leader = seen.view.as_ref().and_then(|view| view.leader.as_ref());
        leader.is_some_and(|leader| leader.name == self.config.settings.node.name)
    }

    /// The running job. The timeout of a promotion restarts whenever more WAL was replayed.
    fn running_job(&self) -> Option<Job> {
        let mut job = self.jobs.running()?;
        if matches!(job.task, Task::Promote { .. }) {
            job.since = job.since.max(self.postgres.instance.replayed());
        }
        Some(job)
    }

    /// The data directory, with the end of WAL of a stopped primary.
    fn observe_data_dir(&mut self, leads: bool, writes_ended: Option<WritesEnded>) -> DataDirState {
        let unfinished = self.unfinished_work();
        let data = self.postgres.instance.data(&self.config.settings, unfinished);
        let DataDirState::Present(mut control) = data else { return data };
        let (process, paths) = (self.postgres.instance.process(), &self.config.settings.paths);
        if leads {
            let written = self.postgres.instance.last_position();
            // After a clean stop, the WAL ends with the checkpoint in the control file.
            let is_clean = process == ProcessState::Gone && control.state == ControlState::ShutDown;
            let stop = self.postgres.instance.down_since().filter(|_| !is_clean).map(|down| (down, true));
            let process =
                if writes_ended == Some(WritesEnded::Killed) { ProcessState::Gone } else { process };
            control.end = stop.and_then(|stop| self.postgres.wal_end.end(stop, process, paths, written));
        } else if process == ProcessState::Gone
            && !control.standby_signal
            && matches!(control.state, ControlState::ShutDown | ControlState::InProduction)
        {
            let stop = (self.postgres.instance.down_since().unwrap_or_default(), false);
            control.end = self.postgres.wal_end.end(stop, process, paths, Lsn(0));
            // If the leader key still names this node, it takes the key back first or lets it
            // expire.
            if self.postgres.wal_end.is_reading() && !self.is_in_leader_key() {
                return DataDirState::NotRead;
            }
        }
        DataDirState::Present(control)
    }

    /// Returns true if replay is paused because the primary has larger settings. An operator can
    /// also pause replay, so compare the settings with `pg_control`.
    async fn are_settings_too_low(&self) -> bool {
        let paused = self.postgres.instance.last_status().is_some_and(|(_, server_status)| {
            server_status.standby.replay_paused && VersionFeature::ReplayPauses.of(server_status.version)
        });
        let Some(session) = self.postgres.instance.session().filter(|_| paused) else { return false };
        let limits = self.limits().await;
        match parameters::are_lower(&session, &limits).await {
            Ok(lower) => lower,
            Err(error) => {
                tracing::warn!("the settings of this standby cannot be read: {error}");
                false
            }
        }
    }

    /// Sends the current settings of the watchdog and the lease firewall to the fencer.
    fn configure_fencer(&self) {
        let (section, cluster) = (&self.config.settings.node.watchdog, &self.config.settings.cluster);
        let clock = self.store.connection.clock();
        let fencer = &self.lease.flags.fencer;
        fencer.set_watchdog(watchdog::wanted(section, cluster.ttl, cluster.loop_wait, clock));
        fencer.log_missing_watchdog();
        fencer.set_firewall(firewall::wanted(&self.config.settings));
    }

    /// The properties of this node. Without a fencer it must not become leader.
    pub(crate) fn myself(&self) -> matriarch_core::ThisNode {
        let mut myself = self.config.settings.myself();
        myself.leader_obstacles.extend(self.lease.state.borrow().no_fencer.clone());
        myself.leader_obstacles.extend(self.lease.flags.fencer.without_watchdog());
        myself.leader_obstacles.extend(self.lease.flags.fencer.without_firewall());
        myself.leader_obstacles.extend(self.without_memory());
        myself.membership_file = self.former_cluster.obstacle();
        myself.fitness = self.postgres.fitness.fitness();
        myself
    }

    /// Returns why this node must not lead if it cannot read its saved memory. Without it, a store
    /// that was restored from an old backup is not noticed. A running primary may go on.
    fn without_memory(&self) -> Option<String> {
        let why = self.decisions.saved_memory.unreadable.as_ref()?;
        let cluster = &self.config.settings.cluster;
        let needs_memory = cluster.synchronous.mode != SynchronousMode::Off || cluster.failsafe_mode;
        let instance = &self.postgres.instance;
        let follows = instance.process() == ProcessState::Gone
            || instance.last_status().is_some_and(|(_, server_status)| server_status.in_recovery);
        // A replica of a standby cluster compares its history with no primary.
        (needs_memory && follows && cluster.standby_cluster.is_none()).then(|| format!("{why}: {UNREADABLE}"))
    }

    /// Returns true if all members can see that this node is paused. Until then its lease deadlines
    /// apply (docs/src/concepts/failover.md).
    pub(crate) fn pause_is_published(&mut self) -> bool {
        let view = self.store.watched.borrow().view.clone();
        let listed = view.as_ref().and_then(|view| view.members.get(&self.config.settings.node.name));
        self.publisher.writes.pause_is_visible(listed)
    }

    /// The interrupted work in the data directory, read from marker files. A bootstrap that this
    /// process runs is not interrupted. A finished rewind only sets a minimum position.
    fn unfinished_work(&mut self) -> Option<Unfinished> {
        let found = self.postgres.instance.disk().last_result()?;
        let begun = found.bootstrap.as_ref().is_some_and(|mark| !mark.done);
        if let Some(mark) = &found.rewind {
            if !mark.done {
                return Some(if mark.trusted_before.is_some() {
                    Unfinished::CatchUp
                } else {
                    Unfinished::Rewind
                });
            }
            self.postgres.minimum_position = mark.minimum_lsn.map(Lsn);
        }
        (begun && !self.decisions.memory.is_bootstrapping(self.jobs.outcome.as_ref()))
            .then_some(Unfinished::Bootstrap)
    }

    fn disk_state(&self, hangs: bool) -> DiskState {
        let disk = self.postgres.instance.disk();
        DiskState {
            deleted: self.deleted_files(),
            full: disk.is_full(),
            hangs,
            wal: disk.wal_space(),
            has_repairable_pages: self.postgres.pages.can_repair(),
            has_damaged_files: self.postgres.pages.has_damaged_files(),
            has_much_wal: self
                .postgres
                .pages
                .data_size()
                .is_some_and(|size| self.postgres.instance.has_much_wal(size)),
        }
    }

    /// The files that were deleted under a running primary. `None` if the operator has restored
    /// them and Postgres does not run.
    fn deleted_files(&self) -> Option<String> {
        let found = self.postgres.instance.disk().last_result()?;
        let is_complete = found.version.is_some() && found.head.is_some();
        let is_restored = is_complete && self.postgres.instance.process() == ProcessState::Gone;
        found.deletion_mark.as_ref().filter(|_| !is_restored).map(|mark| mark.what.clone())
    }

    fn observe_postgres(&mut self, writes_ended: Option<WritesEnded>) -> matriarch_core::Postgres {
        let commit = self.config.settings.postgres.parameters.get("synchronous_commit").map(String::as_str);
        let running = self.postgres.instance.last_status().cloned().map(|(at, server_status)| {
            running(at, &server_status, self.postgres.instance.may_have_more_wal(), commit)
        });
        let process = self.postgres.instance.process();
        let primary = running.as_ref().is_some_and(|running| running.standby.is_none());
        let upstream = (process == ProcessState::Postmaster && !primary).then(|| self.upstream()).flatten();
        matriarch_core::Postgres {
            process,
            running,
            upstream,
            silent_since: self.postgres.instance.silent_since(),
            locked_out: self.postgres.instance.locked_out(),
            frozen: self.postgres.instance.frozen(),
            is_overloaded: self.postgres.instance.is_overloaded(),
            waits_for_standbys: self.postgres.instance.waits_for_standbys(),
            is_reading_wal: self.postgres.wal_end.is_reading(),
            is_reloading: self.is_reloading(),
            blockers: self.observe_blockers(),
            writes_ended,
            crashed: self.postgres.instance.crashed_at(),
            down: self.postgres.instance.down_since(),
            // `observe` sets it, because `note_role` may still clear it.
            catch_up_to: None,
        }
    }

    /// Returns why a server that has crashed or is being stopped can write no more. No job that starts one may run.
    fn writes_ended(&self) -> Option<WritesEnded> {
        let (instance, job) = (&self.postgres.instance, self.jobs.running());
        let are_killed =
            || process::are_all_killed(&self.config.settings.paths).then_some(WritesEnded::Killed);
        let is_stop = |job: &Job| matches!(job.task, Task::Stop(_) | Task::KillRemnants);
        if instance.process() == ProcessState::Leftovers && job.as_ref().is_none_or(is_stop) {
            return are_killed();
        }
        let job = job.filter(is_stop)?;
        if instance.process() == ProcessState::Gone || instance.last_status().is_some() {
            return None;
        }
        let head = instance.disk().last_result().and_then(|found| found.head);
        if instance.is_stopping() && head.is_some_and(|head| head.state == DbState::ShutDown) {
            return Some(WritesEnded::ShutDown);
        }
        (Moment::now().since(job.since) >= SLOW_KILL).then(are_killed).flatten()
    }

    /// The server that the configuration files name as upstream. `None` if there is none, or if it
    /// is not known.
    pub(crate) fn upstream(&mut self) -> Option<Upstream> {
        self.known_upstream().flatten()
    }

    /// Like `upstream`, but the outer `None` means that the upstream is not known: the files cannot
    /// be read, or the store does not list their address now. The member is found by its address.
    pub(crate) fn known_upstream(&mut self) -> Option<Option<Upstream>> {
        let (paths, view) = (self.config.settings.paths.clone(), self.store.watched.borrow().view.clone());
        let remote = self.config.settings.cluster.standby_cluster.clone();
        self.postgres.instance.upstream(move || {
            let parameters = replication::settings(&paths).ok()?;
            let archive = || parameters.get("restore_command").filter(|command| !command.is_empty());
            let Some(conninfo) = parameters.get("primary_conninfo").filter(|text| !text.is_empty()) else {
                // The leader of a standby cluster may read only the archive of the other cluster.
                let only = remote.filter(|remote| remote.host.is_none() && archive().is_some());
                let from_archive = |port| Upstream { member: None, host: String::new(), port, slot: None };
                return Some(only.map(|only| from_archive(only.port)));
            };
            let conninfo = Conninfo::parse(conninfo)?;
            let host = conninfo.get("host")?.to_owned();
            let port = conninfo.get("port").and_then(|port| port.parse().ok()).unwrap_or(5432);
            let slot = parameters.get("primary_slot_name").filter(|slot| !slot.is_empty()).cloned();
            let view = view?;
            let member = view
                .members
                .iter()
                .find(|(_, member)| member.postgres_address() == Some((host.clone(), port)));
            let member = member.map(|(name, _)| name.clone());
            // Ignore unknown addresses, except for the server of the other cluster.
            let known = member.is_some() || remote.is_some_and(|remote| remote.host.as_ref() == Some(&host));
            known.then_some(Some(Upstream { member, host, port, slot }))
        })
    }

    /// Enforces the hard deadline while the server may be writable.
    async fn note_role(&mut self, postgres: &matriarch_core::Postgres, leading: bool) {
        // Treat a server without `standby.signal` as a primary if it cannot be asked. A leader must arm its fencer
        // then, because the deadline and the firewall rules of the daemon before still apply.
        let is_silent_leader =
            leading && postgres.process == ProcessState::Postmaster && self.jobs.running().is_none();
        let is_unobserved_primary = (postgres.locked_out.is_some() || is_silent_leader)
            && self.postgres.instance.disk().last_result().is_some_and(|found| !found.standby_signal);
        let primary =
            postgres.running.as_ref().map_or(is_unobserved_primary, |running| running.standby.is_none());
        match &postgres.running {
            // The server is not managed by matriarch yet, so no deadline applies.
            _ if self.postgres.takeover.is_pending() => {}
            // The kill at the deadline would only hit the archiver.
            _ if postgres.writes_ended.is_some() => self.lease.flags.disarm(),
            _ if primary => {
                if let Some(postmaster) = self.postgres.instance.postmaster() {
                    self.lease.flags.set_postmaster(&postmaster);
                }
                self.lease.flags.arm(&self.config.settings.paths);
            }
            // A leader stays armed without a server, so that its fencer answers the standbys.
            None if leading || postgres.process != ProcessState::Gone => {}
            _ if self.jobs.running().is_none() && !self.lease.flags.fencer.is_inherited() => {
                self.lease.flags.disarm();
            }
            _ => {}
        }
        if let (Some(minimum_lsn), Some(running)) = (self.postgres.minimum_position, &postgres.running)
            && (running.wal_end.at_least() >= minimum_lsn || leading)
        {
            self.postgres.minimum_position = None;
            self.postgres.instance.invalidate();
            let paths = self.config.settings.paths.clone();
            let cleared = run_blocking(move || UnfinishedWork::Rewind.clear(&paths));
            // If the disk hangs, the removal continues in the background.
            if let Ok(Err(error)) = tokio::time::timeout(MARKER_REMOVAL_TIMEOUT, cleared).await {
                tracing::warn!("the rewind marker was not removed: {error}");
            }
        }
    }
}

/// Returns the seconds until a scheduled time; negative once it has passed. `None` if it is not a time.
fn seconds_until(at: &str) -> Option<i64> {
    let (due, _) = matriarch_api::wall_clock::schedule(at).ok()?;
    Some(due.as_second() - matriarch_api::wall_clock::now().as_second())
}

fn running(
    at: Moment,
    server_status: &ServerStatus,
    may_have_more_wal: bool,
    commit: Option<&str>,
) -> RunningPostgres {
    let standby = server_status.in_recovery.then(|| Standby {
        received: Some(server_status.standby.received).filter(|at| *at > Lsn(0)),
        replayed: server_status.standby.replayed,
        streaming: server_status.standby.is_streaming(),
        paused: server_status.standby.replay_paused,
        delayed: server_status.standby.replay_delayed,
        wal_damaged: false,
    });
    let checkpointer = server_status.activity.idle_checkpointer.and_then(Scheduling::read);
    RunningPostgres {
        at,
        system_id: server_status.system_id,
        version: server_status.version,
        timeline: server_status.timeline,
        standby,
        wal_end: if server_status.in_recovery {
            WalEnd::of_standby(
                server_status.standby.received,
                server_status.standby.replayed,
                may_have_more_wal,
            )
        } else {
            WalEnd::of_primary(server_status.write)
        },
        slots: replication_slots::of(server_status),
        clone_slots: replication_slots::of_clones(server_status),
        syncs_slots: server_status.standby.syncs_slots,
        temporary_copies: (server_status.slots.iter())
            .filter(|slot| slot.temporary && slot.synced)
            .map(|slot| slot.name.clone())
            .collect(),
        senders: server_status
            .senders
            .iter()
            .filter_map(|sender| sender_of(sender, server_status, commit))
            .collect(),
        standby_names: server_status.standby_names.clone(),
        is_checkpointer_idle: checkpointer.is_some_and(Scheduling::has_reloaded),
        progress: CommitProgress {
            flushed: server_status.flush,
            waits_for_standby: server_status.activity.commits_wait,
            ..CommitProgress::default()
        },
        rejects_clients: server_status.closed,
        settings_too_low: false,
        stuck_before: None,
    }
}

/// Returns a standby that replicates. `None` for a base backup, or a connection that has not
/// started to stream.
fn sender_of(
    sender: &matriarch_postgres::status_query::WalSenderRow,
    server_status: &ServerStatus,
    commit: Option<&str>,
) -> Option<WalSender> {
    let state = sender.state.as_deref().filter(|state| matches!(*state, "streaming" | "catchup"))?;
    let slot = server_status.slots.iter().find(|slot| slot.active_pid == Some(sender.pid));
    let awaited = match commit {
        Some("remote_apply") => sender.replay,
        Some("remote_write") => sender.write,
        _ => sender.flush,
    };
    Some(WalSender {
        pid: sender.pid,
        name: sender.application_name.clone(),
        streaming: state == "streaming",
        flushed: sender.flush.map(Lsn),
        awaited: awaited.map(Lsn),
        slot: slot.map(|slot| slot.name.clone()),
    })
}
