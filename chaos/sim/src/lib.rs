//! A deterministic simulation of a cluster: hosts, Postgres servers, a store, links and one clock.
//! Every node runs the production `decide`, and the simulation executes its steps. It uses no real
//! time, files or sockets.

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    missing_docs,
    reason = "a world that contradicts itself must stop at once: its judgements would be worth nothing"
)]

mod activity;
pub mod catalogue;
mod check;
mod client_gate;
mod clock;
pub mod command;
mod commit_checks;
mod coverage;
mod credentials;
mod data_dir_checks;
mod disks;
pub mod every_phase;
mod expect;
mod failsafe;
mod faults;
mod fencer;
mod hosts;
pub mod injected;
mod jobs;
mod lease_thread;
mod member;
mod member_removal;
mod network;
mod node;
mod operation;
mod operator_repair;
pub mod parallel;
pub mod random;
mod random_restores;
pub mod random_script;
mod random_sickness;
mod random_sites;
mod random_tags;
mod read_lease;
pub mod reasons;
mod remote_fencing;
mod replication;
mod restore;
pub mod run;
pub mod script;
mod script_commands;
mod server;
mod setup;
pub mod shrink;
mod sickness;
mod silent_leader;
mod sites;
mod slots;
mod standby_names;
mod steps;
mod store;
mod suspended;
mod synchronous;
mod target;
mod two_clusters;
mod upgrade;

use std::collections::BTreeSet;
use std::mem::Discriminant;
use std::sync::Arc;
use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::{JobOutcome, Peer, PeerReply, Reason, Task};
use matriarch_dcs::Moment;

use hosts::SimHosts;
use injected::InjectedBug;
use network::Traffic;
use node::{SimDaemon, SimNode};
use random::{RandomPurpose, RandomSequences};
pub use steps::variant;
use store::SimStore;

/// Delay of a watch event from the store.
const WATCH_DELAY: Duration = Duration::from_millis(2);
/// Delay of an answer from a member.
const ANSWER_DELAY: Duration = Duration::from_millis(5);
/// Timeout for a member that cannot be reached.
const TIMEOUT: Duration = Duration::from_millis(900);
/// Interval between cycles if nothing happened.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// Delay until the next cycle after a step was done.
const NEXT_CYCLE_DELAY: Duration = Duration::from_millis(3);

/// The simulated cluster.
#[derive(Debug, Default)]
pub struct World {
    pub now: Moment,
    pub store: SimStore,
    pub nodes: SimHosts,
    /// The links that are cut.
    pub network: SimNetwork,
    pub planted: Option<InjectedBug>,
    /// What the checks remember between events.
    pub checks: CheckState,
    /// True if all nodes have `matriarch.remote_fencing`. Scripts switch it on.
    remote_fencing: bool,
    /// What the partner cluster tells, if it is simulated too.
    partner_cluster: Option<two_clusters::PartnerView>,
    /// What the simulation has found so far.
    pub outcome: SimOutcome,
    /// Time of the clients' next write.
    clients_due: Option<Moment>,
    /// Time of the last line of the script, step or new reason.
    changed_at: Moment,
    /// The text of what happened.
    pub transcript: SimTranscript,
    node_names: Arc<[NodeName]>,
    mints: u64,
    requests: u64,
    pub(crate) chances: RandomSequences,
}

/// The links that are cut.
#[derive(Debug, Default)]
pub struct SimNetwork {
    /// Links that are cut in both directions. The store has the name "store".
    pub cuts: BTreeSet<(String, String)>,
    /// Links that are cut in one direction.
    pub one_way_cuts: BTreeSet<(String, String)>,
    /// Links between two nodes that are cut for one kind of traffic.
    pub traffic_cuts: BTreeSet<(Traffic, NodeName, NodeName)>,
}

/// What the checks remember between events.
#[derive(Debug, Default)]
pub struct CheckState {
    /// Commits that were acknowledged to clients and must not be lost.
    pub commits: commit_checks::AcknowledgedCommits,
    /// Leaders that were replaced before their lease ended.
    replaced: silent_leader::ReplacedLeaders,
    /// The last exchange of a data directory by a restore of the cluster.
    exchanged: Option<restore::ExchangedData>,
    /// Set if the script says that this cluster cannot recover without an operator.
    pub stays: Option<String>,
    both_since: Option<Moment>,
    operation: operation::OperationChecks,
    /// The `mint` of each timeline that a major upgrade has begun.
    upgrades: Vec<u64>,
}

/// What the simulation has found so far.
#[derive(Debug, Default)]
pub struct SimOutcome {
    /// Rows of the fault catalogue that this simulation has covered.
    pub covered: BTreeSet<&'static str>,
    /// Faults and kinds of failover that occurred, for the totals.
    pub counted: BTreeSet<&'static str>,
    /// Rules that were broken.
    pub violations: Vec<String>,
    /// A hash of all events.
    pub digest: u64,
    /// Number of events so far.
    pub events: u64,
}

/// The text of what happened.
#[derive(Debug, Default)]
pub struct SimTranscript {
    /// The transcript.
    pub lines: Vec<String>,
    /// Names of the reasons in the transcript.
    pub reasons: BTreeSet<String>,
    reason_kinds: Vec<Discriminant<Reason>>,
    /// True if no transcript is kept.
    pub mute: bool,
    /// True while the cluster is being set up. Nothing is written to the transcript then.
    pub quiet: bool,
    /// Value of `mints` when the transcript began.
    mints_then: u64,
    told: u64,
}

impl World {
    pub fn new(seed: Option<u64>) -> Self {
        Self {
            now: clock::DAWN,
            store: SimStore::new(),
            outcome: SimOutcome { digest: 0xCBF2_9CE4_8422_2325, ..SimOutcome::default() },
            chances: RandomSequences::new(seed),
            ..Self::default()
        }
    }

    pub(crate) fn jitter(&mut self, millis: u64) -> Duration {
        Duration::from_millis(self.chances.roll(RandomPurpose::Net, millis))
    }

    /// Marks this row of the fault catalogue as covered.
    pub(crate) fn hit(&mut self, row: &'static str) {
        if !self.transcript.quiet {
            self.outcome.covered.insert(row);
        }
    }

    fn node(&mut self, name: &NodeName) -> &mut SimNode {
        self.nodes.get_mut(name).expect("a known node")
    }

    fn daemon(&mut self, name: &NodeName) -> &mut SimDaemon {
        self.node(name).daemon.as_mut().expect("a running daemon")
    }

    /// Returns the node names as a separate copy.
    pub(crate) fn names(&mut self) -> Arc<[NodeName]> {
        if self.node_names.len() != self.nodes.len() {
            self.node_names = self.nodes.keys().cloned().collect();
        }
        self.node_names.clone()
    }

    pub(crate) fn linked(&self, one: &NodeName, other: &NodeName) -> bool {
        self.hears(one.as_str(), other.as_str())
            && self.hears(other.as_str(), one.as_str())
            && [one, other]
                .iter()
                .all(|end| self.nodes.get(end).is_some_and(|node| node.up && node.stopped.host.is_none()))
    }

    /// True if the daemon of this node can reach the store.
    pub(crate) fn connected(&self, name: &NodeName) -> bool {
        self.store.up && self.hears(name.as_str(), "store") && self.hears("store", name.as_str())
    }

    pub(crate) fn say(&mut self, who: &str, what: &str) {
        if self.transcript.quiet || self.transcript.mute {
            return;
        }
        let since = self.now.0.saturating_sub(self.transcript.told) / 100_000_000;
        self.transcript
            .lines
            .push(format!("{:>6} {who:<6} {what}", format!("{}.{}", since / 10, since % 10)));
    }

    /// Adds a word to the hash (FNV-1a over words).
    pub(crate) fn digest(&mut self, word: u64) {
        self.outcome.digest =
            (self.outcome.digest ^ word).wrapping_mul(0x0000_0100_0000_01B3).rotate_left(23);
    }

    pub(crate) fn broken(&mut self, what: String) {
        if !self.outcome.violations.contains(&what) {
            self.say("BROKEN", &what);
            self.outcome.violations.push(what);
        }
    }

    /// Starts the transcript; its times count from here.
    pub(crate) fn begin_transcript(&mut self) {
        self.transcript.quiet = false;
        self.transcript.told = self.now.0;
        self.transcript.mints_then = self.mints;
        self.note_change();
        self.clients_due = self.chances.are_there().then_some(self.now);
    }

    /// Advances the simulated time.
    pub fn run(&mut self, span: Duration) {
        let end = self.now + span;
        self.settle();
        while let Some(at) = self.next_event().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.outcome.events += 1;
            self.event();
        }
        self.now = end;
        self.overlook_lists();
        self.settle();
    }

    fn next_event(&self) -> Option<Moment> {
        let sessions = self.store.leases.expiry.values().copied().filter(|_| self.store.up);
        let delayed = self.store.faults.delayed.as_ref().map(|(due, ..)| *due);
        let others = [self.clients_due, self.store.faults.back, delayed].into_iter().flatten();
        self.nodes.next().into_iter().chain(sessions).chain(others).min()
    }

    /// Handles everything that is due now.
    fn event(&mut self) {
        self.overlook_lists();
        let revision = self.store.revision;
        let mut changed = self.store.faults.back.take_if(|at| *at <= self.now).is_some();
        if changed {
            self.store_returns();
        }
        self.delayed_write();
        for told in self.store.expire(self.now) {
            self.say("store", &told);
        }
        for name in self.names().iter() {
            if self.nodes.due(name).is_none_or(|due| due > self.now) {
                continue;
            }
            changed |= !self.nodes[name].only_renews(self.now);
            self.wake_up(name);
            self.fence(name);
            self.promote_unattended(name);
            let stopped = self.nodes[name].stopped.daemon.is_some();
            if self.nodes[name].daemon.is_some() && !stopped {
                changed |= self.run_daemon(name);
            }
        }
        changed |= self.clients();
        // Most events are parts of a renewal. While one server takes writes, no check depends on them.
        if changed || self.store.revision != revision || self.writers() > 1 {
            self.settle();
        }
    }

    /// Handles the direct results of the last event: replication, watches and checks.
    fn settle(&mut self) {
        self.deliver_wal();
        self.acknowledge();
        self.listen();
        let revision = self.store.revision;
        for name in self.names().iter() {
            let late = self.nodes[name].daemon.as_ref().is_some_and(|daemon| {
                daemon.store.reachable
                    && daemon.store.view_due.is_none()
                    && daemon.store.view.as_ref().is_none_or(|view| view.revision.0 < revision)
            });
            if late && self.connected(name) {
                let due = self.now + WATCH_DELAY + self.jitter(20) + self.store.faults.watch_delay;
                self.daemon(name).store.view_due = Some(due);
            }
        }
        self.check();
    }

    /// Runs one daemon: received messages, lease, job and cycle. Returns false if it only renewed its
    /// session.
    fn run_daemon(&mut self, name: &NodeName) -> bool {
        let now = self.now;
        let mut woken = self.nodes[name].stopped.lease.is_none() && self.renew(name);
        if self.nodes[name].stopped.main_loop.is_some() {
            return true;
        }
        if !woken && self.nodes[name].daemon.as_ref().is_some_and(|daemon| daemon.next_in_loop() > now) {
            return false;
        }
        woken |= self.arrivals(name) | self.receive_answers(name);
        self.continue_restore(name);
        self.do_upgrade_duty(name);
        let daemon = self.daemon(name);
        if let Some((job, _)) = daemon.job.take_if(|(_, ends)| *ends <= now) {
            let failure = self.job_ends(name, &job.task).err();
            self.mark_job(name, &job, failure.as_deref());
            if let Task::Restart { request: Some(id), .. } = job.task {
                self.daemon(name).requests.retain(|request| request.id != id);
                let how = if failure.is_none() { "restarted" } else { "the restart failed" };
                self.say(name.as_str(), &format!("(request {id} is answered: {how})"));
            }
            let at = self.clock(name);
            self.daemon(name).ended = Some(JobOutcome { task: job.task, at, failure, stop_refused: None });
            woken = true;
        }
        if woken || self.daemon(name).cycle.wake <= now {
            self.daemon(name).cycle.last = now;
            self.stop_if_removed(name);
            self.cycle(name);
            if self.nodes[name].daemon.is_some() {
                self.do_keyring_duty(name);
                self.publish(name);
            }
        }
        true
    }

    fn arrivals(&mut self, name: &NodeName) -> bool {
        let (now, local, connected) = (self.now, self.clock(name), self.connected(name));
        let mut woken = self.daemon(name).asking.arrive(now);
        if self.daemon(name).store.view_due.take_if(|due| *due <= now).is_some() && connected {
            let (view, settings) = (self.store.view(), self.store.settings.clone());
            if self.daemon(name).settings.pause && !settings.pause {
                // After a pause, two servers may take writes until one has stopped.
                self.allow_old_epoch(settings.ttl);
            }
            let before = self.daemon(name).settings.ttl;
            if settings.ttl < before {
                self.shorten_deadlines(name, settings.ttl);
            }
            if settings.ttl != before {
                self.daemon(name).lease.renew_due = now;
            }
            let daemon = self.daemon(name);
            daemon.store.view = Some(view);
            daemon.settings = settings;
            daemon.store.seen = local;
            self.replace_missing_voter(name);
            woken = true;
        }
        let due: Vec<NodeName> = self
            .daemon(name)
            .members
            .answers_due
            .extract_if(.., |(due, _)| *due <= now)
            .map(|(_, who)| who)
            .collect();
        for who in due {
            let other = &self.nodes[&who];
            let awake = other.daemon.is_some() && other.stopped.daemon.is_none();
            let heard = self.passes(Traffic::Rest, name, &who) && awake;
            let theirs = other.clock.shows(now);
            let answer =
                if heard { PeerReply::Answered(local, other.answer(theirs)) } else { PeerReply::Nothing };
            self.after_answer(name, &answer);
            let daemon = self.daemon(name);
            let asked = daemon.members.peers.get(&who).map_or(local, |peer| peer.asked);
            Arc::make_mut(&mut daemon.members.peers).insert(who, Peer { asked, answer });
            woken = true;
        }
        if let Some((_, who, epoch)) = self.daemon(name).members.history_due.take_if(|(due, ..)| *due <= now)
        {
            let read = self
                .passes(Traffic::Wal, name, &who)
                .then(|| self.nodes[&who].leader_history(epoch))
                .flatten();
            if let Some(read) = read {
                let removed_wal = self.removed_wal(name, &who);
                self.daemon(name).members.history =
                    Some(matriarch_core::LeaderHistory { removed_wal, ..read });
            }
            woken = true;
        }
        woken | self.receive_partner_answer(name)
    }
}
