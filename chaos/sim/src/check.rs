//! Rules that must hold at any time. They are checked after every event.

use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::{ProcessState, Reason, Step, Task, Unfinished};
use matriarch_dcs::Initialize;

use super::World;
use super::node::SimNode;
use super::steps::only_asks;

/// Maximum number of times that a node may repeat a step within a minute.
const OFTEN: usize = 50;
/// The time in which the repetitions of a step are counted.
const MINUTE: Duration = Duration::from_secs(60);
/// How long two servers may take writes while one of them is being stopped.
const OVERLAP: Duration = Duration::from_secs(1);

/// Time until the operator helps a cluster that asks for it.
const OPERATOR_DELAY: Duration = Duration::from_secs(60);

impl World {
    /// Checks all rules for the present state.
    pub(super) fn check(&mut self) {
        for name in self.names().iter() {
            let node = &self.nodes[name];
            let unwatched = node.server.writable()
                && (node.server.writes.unwatched && !self.has_lease(name) || node.knows_no_promise());
            if unwatched != node.server.writes.unwatched {
                self.node(name).server.writes.unwatched = unwatched;
            }
        }
        self.one_writer();
        self.no_old_rows_are_read();
        self.nothing_promised_is_lost();
        self.candidates_have_every_commit();
        self.no_toxic_directory_runs();
        if self.store.identities.len() < 2 {
            return;
        }
        let mut identities = self.store.identities.clone();
        identities.dedup();
        if identities.len() > 1 {
            self.broken(format!("initialize was rewritten with another identity: {identities:?}"));
        }
    }

    /// True if the node holds a lease, according to its own clock.
    pub(super) fn has_lease(&self, name: &NodeName) -> bool {
        let node = &self.nodes[name];
        node.daemon.as_ref().is_some_and(|daemon| daemon.leads(node.clock.shows(self.now)))
    }

    fn no_toxic_directory_runs(&mut self) {
        let toxic: Vec<NodeName> =
            self.nodes
                .values()
                .filter(|node| node.server.process == ProcessState::Postmaster)
                .filter(|node| {
                    node.server.dir.as_ref().is_some_and(|dir| {
                        matches!(dir.marker, Some(Unfinished::Rewind | Unfinished::CatchUp))
                    })
                })
                .map(|node| node.name.clone())
                .collect();
        for name in toxic {
            self.broken(format!("{name} runs on a directory that an interrupted rewind left unusable"));
        }
    }

    /// Checks that at most one node takes writes under a valid lease. Two writers without one are
    /// allowed for a short time.
    fn one_writer(&mut self) {
        // A replaced leader takes writes until it notices, but it can confirm none of them.
        let writes = |node: &&SimNode| {
            node.server.writable() && !self.checks.replaced.may_run(node.server.writes.epoch, self.now)
        };
        if self.nodes.values().filter(writes).count() < 2 {
            self.checks.both_since = None;
            return;
        }
        let writers: Vec<_> = self
            .nodes
            .values()
            .filter(|node| writes(node) && node.stopped.host.is_none())
            .filter(|node| !node.is_unfenced() || node.has_open_port(self.now))
            .filter_map(|node| Some((&node.name, node.daemon.as_ref()?, node.clock.shows(self.now))))
            .filter(|(_, daemon, _)| daemon.store.view.is_some() && !daemon.settings.pause)
            .collect();
        let leading = writers.iter().filter(|(_, daemon, local)| daemon.leads(*local)).count();
        let names: Vec<String> = writers.iter().map(|(name, ..)| name.to_string()).collect();
        if leading > 1 && !self.is_old_epoch_allowed() {
            self.broken(format!("{} take writes under valid leases", names.join(" and ")));
        }
        if names.len() < 2 {
            self.checks.both_since = None;
            return;
        }
        let now = self.now;
        let since = *self.checks.both_since.get_or_insert(now);
        if now.since(since) > OVERLAP && !self.is_old_epoch_allowed() {
            self.broken(format!("{} took writes side by side for too long", names.join(" and ")));
        }
    }

    /// Detects a node that repeats the same step without progress. Failed steps are repeated five
    /// times a second.
    pub(super) fn check_step(&mut self, name: &NodeName, step: &Step, failed: bool) {
        let often = if failed || only_asks(step) { OFTEN * 20 } else { OFTEN };
        let now = self.now;
        // With a delayed watch, nodes repeat some steps.
        if !self.store.faults.watch_delay.is_zero() {
            return;
        }
        // Count the minute on a fast clock of the host, because all its timers end earlier.
        let minute = self.nodes[name].clock.true_span(MINUTE).min(MINUTE);
        let Some(daemon) = &mut self.node(name).daemon else { return };
        let taken = daemon
            .cycle
            .step_times
            .entry(format!("{step}{}", if failed { " in vain" } else { "" }))
            .or_default();
        taken.retain(|at| now.since(*at) < minute);
        taken.push(now);
        if taken.len() > often {
            taken.clear();
            self.broken(format!("{name} goes in circles: {step}"));
        }
    }

    /// Checks that a job may begin in the present state.
    pub(super) fn check_begin(&mut self, name: &NodeName, task: &Task) {
        let (local, node) = (self.clock(name), &self.nodes[name]);
        let Some(daemon) = &node.daemon else { return };
        let epoch = match task {
            Task::Promote { epoch, .. } | Task::RestartInPlace { epoch, .. } | Task::FirstStart { epoch } => {
                Some(*epoch)
            }
            _ => None,
        };
        let held = daemon.lease.held.filter(|held| local < held.soft);
        let wrong = epoch.is_some_and(|epoch| held.is_none_or(|held| held.epoch != epoch));
        let restart = matches!(task, Task::Restart { standby: None, .. });
        if wrong || (restart && held.is_none() && !daemon.settings.pause) {
            self.broken(format!("{name} begins {task} without the lease"));
        }
        let node = &self.nodes[name];
        let (full, runs) = (node.server.dir.is_some(), node.server.process != ProcessState::Gone);
        let fresh = matches!(task, Task::Initdb | Task::CloneFromBackup | Task::Clone { .. });
        if fresh && full {
            self.broken(format!("{name} begins {task} over data"));
        }
        let offline = fresh
            || matches!(
                task,
                Task::Rewind { .. }
                    | Task::CatchUp { .. }
                    | Task::RecoverCrash
                    | Task::Retire { .. }
                    | Task::Reclone { .. }
            );
        let starts =
            matches!(task, Task::StartStandby { .. } | Task::RestartInPlace { .. } | Task::FirstStart { .. });
        if (offline || starts) && runs {
            self.broken(format!("{name} begins {task} under a running server"));
        }
        let is_restored = self.nodes[name].server.dir.as_ref().is_some_and(|dir| dir.replaces.is_some());
        if is_restored && matches!(task, Task::Rewind { .. } | Task::CatchUp { .. }) {
            self.broken(format!("{name} rewinds restored data that were never promoted"));
        }
        if matches!(task, Task::Initdb) && matches!(self.store.records.initialize, Initialize::Done(_)) {
            self.broken(format!("{name} creates a cluster that exists"));
        }
    }

    /// Returns why the cluster is not healthy. Healthy means one leader that takes writes, and all
    /// other members stream.
    pub fn why_unhealthy(&self) -> Option<String> {
        if let Some(node) = self.nodes.values().find(|node| is_stopping(node)) {
            return Some(format!("the daemon of {} is about to end", node.name));
        }
        let Some(leader) = &self.store.records.leader else {
            // Only the operator can restore the records, and every node reports this.
            let waits = |node: &SimNode| {
                let last = node.daemon.as_ref().and_then(|daemon| daemon.cycle.reason.as_ref());
                let toxic = Reason::UnfinishedDataDir(Unfinished::Rewind);
                matches!(
                    last,
                    Some(
                        Reason::RecordsLost
                            | Reason::ReplicaWithoutCluster
                            | Reason::MayNotBootstrap
                            | Reason::DataElsewhere(_)
                    )
                ) || last == Some(&toxic)
                    || node.exited.is_some()
            };
            let settled =
                self.nodes.values().all(waits) && self.store.records.initialize == Initialize::Absent;
            return if settled { None } else { Some("no member holds the leader lease".into()) };
        };
        let Some(node) = self.nodes.get(&leader.name) else { return Some("a stranger leads".into()) };
        let follows = self.store.settings.standby_cluster.is_some();
        if follows && (node.server.writable() || !node.server.standby.streaming) {
            return Some(format!("{} leads and does not follow the other cluster", leader.name));
        }
        if (!follows && !node.server.writable()) || !node.server.answers() {
            return Some(format!("{} leads and takes no writes", leader.name));
        }
        let job = node.daemon.as_ref().and_then(|daemon| daemon.job.as_ref());
        if job.is_some_and(|(job, _)| matches!(job.task, Task::Stop(_))) {
            return Some(format!("{} leads and is stopping Postgres", leader.name));
        }
        if node.server.commits.closed {
            return Some(format!("{} leads and lets no clients in", leader.name));
        }
        for other in self.nodes.values().filter(|other| other.name != leader.name) {
            if self.store.records.removed.contains_key(&other.name) {
                continue;
            }
            let Some(daemon) = &other.daemon else {
                // A server of another or unknown cluster is not a member.
                if other.exited.is_some()
                    && other.identity() == node.identity()
                    && self.checks.commits.forgot.is_none()
                {
                    return Some(format!("the daemon of {} has ended itself", other.name));
                }
                continue;
            };
            if other.saved.keyring.id != node.saved.keyring.id && self.open_operation().is_none() {
                return Some(format!("{} has other passwords than the leader", other.name));
            }
            let quarantined = matches!(daemon.cycle.reason, Some(Reason::CannotRejoin(_)));
            if !other.server.standby.streaming && !quarantined {
                let why = daemon.cycle.reason.as_ref().map(ToString::to_string).unwrap_or_default();
                return Some(format!("{} does not stream: {why}", other.name));
            }
        }
        None
    }

    /// Checks that there was no failover if there was no fault.
    pub(super) fn keeps_its_leader(&mut self) {
        if self.mints > self.transcript.mints_then {
            self.broken("a standby was promoted although there was no fault".to_owned());
        }
    }

    /// Returns a message if a scheduled switchover is due soon.
    fn due_switchover(&self) -> Option<String> {
        let asked = &self.store.records.failover.as_ref()?.value;
        let due: u64 = asked.scheduled_at.as_ref()?.parse().ok()?;
        let now = self.now.0 / 1_000_000_000;
        // An old one was meant for a former leader.
        let soon = (now.saturating_sub(5)..now + 60).contains(&due);
        (soon && self.store.records.leader.is_some()).then(|| "a switchover is still to come".to_owned())
    }

    /// Ends all faults. The cluster must then become healthy within `bound`.
    pub fn converge(&mut self, bound: Duration) {
        self.end_faults();
        if !self.become_healthy(bound) || (self.finish_operation() && !self.become_healthy(bound)) {
            return;
        }
        // The cluster must stay healthy.
        self.run(Duration::from_secs(20));
        if let Some(why) = self.why_unhealthy() {
            self.broken(format!("the cluster came together and fell apart again: {why}"));
        }
    }

    /// Runs until the cluster is healthy. Returns false if that takes longer than `bound`.
    fn become_healthy(&mut self, bound: Duration) -> bool {
        let mut ending: Vec<NodeName> =
            self.nodes.values().filter(|node| is_stopping(node)).map(|node| node.name.clone()).collect();
        let mut left = bound;
        let step = Duration::from_millis(500);
        let mut people = self.now + OPERATOR_DELAY;
        while let Some(why) = self.why_unhealthy().or_else(|| self.due_switchover()) {
            if left.is_zero() {
                self.broken(format!("the cluster has not come together within {} s: {why}", bound.as_secs()));
                return false;
            }
            left = left.saturating_sub(step);
            self.run(step);
            if self.now >= people {
                self.name_new_leader();
                self.finish_upgrade();
                people = self.now + OPERATOR_DELAY;
            }
            // A daemon that was told to stop before the faults ended is started again.
            let over = |name: &mut NodeName| self.nodes[name].daemon.is_none();
            for name in ending.extract_if(.., over).collect::<Vec<_>>() {
                self.start_node(&name);
            }
        }
        true
    }
}

/// True if the daemon was told to stop.
fn is_stopping(node: &SimNode) -> bool {
    node.daemon.as_ref().is_some_and(|daemon| daemon.ending.is_some())
}
