//! Records the acknowledged commits and checks two rules. Only one epoch takes writes at a time
//! (S2), and no promised commit is lost (S1).

use std::collections::BTreeMap;
use std::time::Duration;

use matriarch_config::{NodeName, SynchronousMode};
use matriarch_core::PeerReply;
use matriarch_dcs::{Epoch, Lsn, Moment, Timeline};

use super::World;
use super::injected::InjectedBug;
use super::network::Traffic;
use super::node::SimNode;
use super::random::RandomPurpose;
use super::server::{SimDataDir, Wal};

/// Maximum number of unanswered commits of one client.
const PATIENT: usize = 4;

/// Commits that were acknowledged to clients.
#[derive(Debug, Default)]
pub struct AcknowledgedCommits {
    /// The longest WAL histories, which together contain all acknowledged commits.
    pub acknowledged: Vec<Wal>,
    /// Those that must not be lost.
    pub promised: Vec<Wal>,
    /// True if an operator has accepted data loss.
    pub losing: bool,
    /// The member that the operator named last in a failover.
    pub named: Option<NodeName>,
    /// The newest epoch that acknowledged a write, and its leader.
    newest: Option<(Epoch, NodeName)>,
    /// Until this time an older epoch may still acknowledge writes, because the test broke an
    /// assumption of the lease.
    excused: Option<Moment>,
    /// Set if the store lost its data or was restored from a backup: the highest timeline claimed
    /// before.
    pub forgot: Option<Timeline>,
    /// True if the store was restored from a backup.
    pub restored: bool,
    /// The epoch of a replaced leader whose key came back with a backup, until it confirms a commit.
    restored_key: Option<Epoch>,
    /// A leader that could not know about a later leader.
    unaware_leader: Option<NodeName>,
    /// The nodes to which a member has reported the timeline that the store forgot.
    informed: BTreeMap<NodeName, Timeline>,
    /// Number of acknowledged commits.
    pub commits: u64,
    /// Number of commits that an older epoch acknowledged while this was allowed.
    pub late: u64,
}

impl AcknowledgedCommits {
    /// True if this node may acknowledge writes in an older epoch than the other node, because it
    /// cannot know better.
    fn is_its_own(&self, name: &NodeName, other: &NodeName) -> bool {
        self.restored && (name == other || self.unaware_leader.as_ref() == Some(name))
    }
}

/// Adds a WAL history and removes those that it contains.
pub fn keep(logs: &mut Vec<Wal>, log: &Wal) {
    logs.retain(|known| !known.is_part_of(log));
    logs.push(log.clone());
}

impl World {
    /// Records an acknowledged commit. It must not follow a commit of a later epoch.
    pub(super) fn note_acknowledged(&mut self, name: &NodeName, log: &Wal, promises: bool) {
        self.checks.commits.commits += 1;
        keep(&mut self.checks.commits.acknowledged, log);
        if self.has_restored_key(name) && !self.confirms_without_standbys(name) {
            self.checks.commits.restored_key = None;
        }
        // In pause a server runs without a lease. After the pause it may run until the daemon knows
        // that and has stopped it.
        let node = &self.nodes[name];
        let pauses = node.daemon.as_ref().is_some_and(|daemon| daemon.settings.pause);
        let rests =
            !self.has_lease(name) && (pauses || node.server.writes.unwatched && self.is_old_epoch_allowed());
        // A standby cluster has no synchronous mode, even if its last primary has not stopped yet.
        if promises && !self.store.settings.pause && !rests && self.store.settings.standby_cluster.is_none() {
            keep(&mut self.checks.commits.promised, log);
        }
        let Some(epoch) = self.nodes[name].server.writes.epoch.filter(|_| !self.store.settings.pause) else {
            return;
        };
        let unwatched = self.nodes[name].knows_no_promise() || self.nodes[name].server.writes.unwatched;
        match &self.checks.commits.newest {
            // The store was restored: this is the node's own older epoch, or one that it could not
            // know to be over.
            Some((newest, who)) if *newest > epoch && self.checks.commits.is_its_own(name, who) => {}
            Some((newest, _))
                if *newest > epoch
                    && (self.is_old_epoch_allowed() || unwatched || self.confirms_without_standbys(name)) =>
            {
                self.checks.commits.late += 1;
            }
            Some((newest, _)) if *newest > epoch => {
                let newest = newest.0;
                self.broken(format!(
                    "{name} acknowledged a write of epoch {} after one of epoch {newest}",
                    epoch.0
                ));
            }
            _ => self.checks.commits.newest = Some((epoch, name.clone())),
        }
    }

    /// Allows writes of an older epoch for this time, because the test broke an assumption of the
    /// lease (S2 in docs/src/guarantees.md).
    pub(super) fn allow_old_epoch(&mut self, span: Duration) {
        let until = self.now + span;
        self.checks.commits.excused =
            Some(self.checks.commits.excused.map_or(until, |before| before.max(until)));
    }

    /// Returns the longest time that a lease can last. A stopped daemon does not know of a shorter `ttl`.
    pub(super) fn longest_lease(&self) -> Duration {
        let daemons = self.nodes.values().filter_map(|node| node.daemon.as_ref());
        daemons.map(|daemon| daemon.settings.ttl).fold(self.store.longest(), Duration::max)
    }

    /// Handles a new leader after the store lost its data. If no reachable node knows the old
    /// history, commits that the new leader lacks count as lost.
    pub(super) fn after_store_loss(&mut self, name: &NodeName) {
        let Some(claimed) =
            self.checks.commits.forgot.filter(|claimed| self.nodes[name].known().timeline < *claimed)
        else {
            return;
        };
        let tells = |other: &&SimNode| {
            let awake =
                other.daemon.is_some() && other.stopped.daemon.is_none() && other.stopped.host.is_none();
            awake && other.known().timeline >= claimed && self.passes(Traffic::Rest, name, &other.name)
        };
        if self.nodes.values().any(|other| tells(&other)) {
            return;
        }
        self.forget_missing_commits(name);
        self.checks.commits.unaware_leader = Some(name.clone());
    }

    /// Notes if a restore brought back the key of a replaced leader that still has its lease.
    pub(super) fn note_restored_key(&mut self, last_epoch: Option<Epoch>) {
        let mut leases = self.nodes.values().filter_map(|node| node.daemon.as_ref()?.lease.held);
        let key = self.store.records.leader.as_ref().map(|leader| leader.epoch);
        self.checks.commits.restored_key =
            key.filter(|epoch| Some(*epoch) < last_epoch && leases.any(|held| held.epoch == *epoch));
    }

    /// True if this replaced leader has its key back from a backup, and has confirmed no commit since. It
    /// cannot know of the later leader before it has asked the members.
    pub(super) fn has_restored_key(&self, name: &NodeName) -> bool {
        self.checks
            .commits
            .restored_key
            .is_some_and(|epoch| self.nodes[name].server.writes.epoch == Some(epoch))
    }

    /// Handles the answer of a member after the store lost its data. A member that could be reached when
    /// this node took an old key may be gone when it is asked. This excuses no node that has had an answer.
    pub(super) fn after_answer(&mut self, name: &NodeName, answer: &PeerReply) {
        let Some(claimed) = self.checks.commits.forgot else { return };
        if let PeerReply::Answered(_, answer) = answer {
            if answer.known >= Some(claimed) {
                self.checks.commits.informed.insert(name.clone(), claimed);
            }
            return;
        }
        self.after_question(name);
    }

    /// Excuses a leader with an old key that asks the members now, if it reaches none that knows better.
    pub(super) fn after_question(&mut self, name: &NodeName) {
        let is_informed = self.checks.commits.informed.get(name) == self.checks.commits.forgot.as_ref();
        let confirms_nothing = !self.nodes[name].server.writable() || self.has_restored_key(name);
        if !is_informed && self.has_lease(name) && confirms_nothing {
            self.after_store_loss(name);
        }
    }

    /// Removes commits that this node lacks from those that must not be lost.
    fn forget_missing_commits(&mut self, name: &NodeName) {
        if let Some(dir) = &self.nodes[name].server.dir {
            let wal = dir.wal.clone();
            self.checks.commits.promised.retain(|written| written.is_part_of(&wal));
        }
    }

    /// Handles a leader that continues after its whole host, including the clock, was suspended
    /// while another member led. Its new commits are lost when that member returns. If the store
    /// lost its data too, no node can detect this.
    pub(super) fn after_suspension(&mut self, name: &NodeName) {
        let Some(epoch) = self.node(name).server.writes.outlived.take() else { return };
        let mut others = self.nodes.values().filter(|node| node.name != *name);
        let beyond = others.any(|other| other.known().led.is_some_and(|led| led > epoch));
        self.node(name).server.writes.beyond |= beyond;
        if beyond && self.checks.commits.forgot.is_some() {
            self.forget_missing_commits(name);
        }
    }

    /// True if the test has recently broken an assumption of the lease.
    pub(super) fn is_old_epoch_allowed(&self) -> bool {
        self.store.settings.pause
            || self.checks.commits.excused.is_some_and(|until| self.now <= until)
            || self.nodes.values().any(|node| node.clock.is_broken())
    }

    /// Clients write to every server that accepts writes. Returns false if no write is due.
    pub(super) fn clients(&mut self) -> bool {
        if self.clients_due.is_none_or(|due| due > self.now) {
            return false;
        }
        self.clients_due = Some(self.now + self.client_pause());
        for name in self.names().iter() {
            let node = &self.nodes[name];
            let server = &node.server;
            let open = server.serves_clients() && !server.commits.closed && node.stopped.host.is_none();
            if !open || node.outside || server.commits.waiting.len() >= PATIENT {
                continue;
            }
            let bytes = 1 + self.chances.roll(RandomPurpose::Clients, 0x20);
            if let Some(dir) = &mut self.node(name).server.dir {
                dir.wal.end += bytes;
                let wal = dir.wal.clone();
                self.node(name).server.commits.waiting.push(wal);
            }
        }
        true
    }

    /// Checks that the leader has every commit that was acknowledged in a synchronous mode, unless
    /// an operator accepted data loss.
    pub(super) fn nothing_promised_is_lost(&mut self) {
        let settings = &self.store.settings;
        let off = settings.synchronous.mode == SynchronousMode::Off;
        if off {
            self.checks.commits.promised.clear();
        }
        // In pause the operator decides, so this rule does not apply.
        if settings.pause || (self.checks.commits.promised.is_empty() && !self.checks.commits.losing) {
            return;
        }
        // A leader key that another process wrote for this node does not count. A suspended host
        // takes no writes, so it is checked when it resumes.
        let leading = self.nodes.values().find(|node| {
            let epoch = node.daemon.as_ref().and_then(|daemon| daemon.lease.held).map(|held| held.epoch);
            node.server.writable()
                && node.stopped.host.is_none()
                && node.daemon.as_ref().is_some_and(|daemon| daemon.leads(node.clock.shows(self.now)))
                && self.store.records.leader.as_ref().is_some_and(|leader| Some(leader.epoch) == epoch)
        });
        let Some(node) = leading.filter(|node| !self.has_restored_key(&node.name)) else { return };
        let Some(wal) = node.server.dir.as_ref().map(|dir| &dir.wal) else { return };
        let (name, asked) = (&node.name, self.store.records.failover.is_some());
        if self.checks.commits.losing {
            let taken = self.store.records.sync.as_ref().and_then(|sync| sync.value.leader.clone());
            // Commits that the old leader acknowledges until it stops are lost too.
            let alone = self.nodes.values().filter(|node| node.server.writable()).count() == 1;
            if !asked && alone && (off || taken.as_deref() == Some(name.as_str())) {
                self.checks.commits.losing = false;
                self.checks.commits.promised.retain(|written| written.is_part_of(wal));
            }
            return;
        }
        if let Some(lost) = self.checks.commits.promised.iter().find(|written| !written.is_part_of(wal)) {
            let at = Lsn(lost.end);
            self.broken(format!("{name} takes writes and lacks a commit at {at} that was acknowledged"));
        }
    }

    /// Checks that enough members of the sync record have every promised commit. The quorum says how
    /// many may lack one, because a candidate asks the others.
    pub(super) fn candidates_have_every_commit(&mut self) {
        let Some(sync) = self.store.records.sync.as_ref().map(|sync| &sync.value) else { return };
        // A record that a replaced leader writes under its restored key is old too.
        let is_old = self.store.sync_is_old
            || self.checks.commits.restored_key.is_some_and(|epoch| self.store.records.epoch == Some(epoch));
        let is_off = self.checks.commits.losing || self.store.settings.pause || is_old;
        if self.checks.commits.promised.is_empty() || is_off {
            return;
        }
        let lacks = |name: &&String| {
            let node = self.nodes.values().find(|node| node.name.as_str() == **name);
            let dir = node.and_then(|node| node.server.dir.as_ref());
            // A server without usable data cannot lead, nor one that was rewound and lacks WAL.
            // No leader can know that a disk was put back.
            let is_usable =
                |dir: &&SimDataDir| dir.marker.is_none() && dir.minimum_lsn.is_none() && !dir.reverted;
            let Some(dir) = dir.filter(is_usable) else {
                return false;
            };
            let is_owed = |log: &Wal| !self.restore_gave_up(log, &dir.wal);
            self.checks.commits.promised.iter().any(|log| !log.is_part_of(&dir.wal) && is_owed(log))
        };
        let lacking: Vec<String> = sync.standbys.iter().filter(lacks).cloned().collect();
        if lacking.len() > usize::try_from(sync.quorum).unwrap_or(usize::MAX) {
            self.broken(format!("{} may lead and lacks an acknowledged commit", lacking.join(" and ")));
        }
    }

    /// Checks the data loss of an asynchronous failover: the new leader may lag by at most
    /// `maximum_lag_on_failover` behind the last published position (S3).
    pub(super) fn loss_is_bounded(&mut self, name: &NodeName) {
        let settings = &self.store.settings;
        let Some(dir) = &self.nodes[name].server.dir else { return };
        let bound = dir.wal.end.saturating_add(settings.failover.maximum_lag);
        let status = &self.store.records.status;
        let published = status.confirmed.or(status.optime).unwrap_or_default();
        // Skip a promotion that ended after its lease: the published position belongs to a later
        // leader.
        let takes_over = self.store.records.leader.as_ref().is_some_and(|leader| leader.name == *name);
        if takes_over
            && published.0 > bound
            && self.store.records.failover.is_none()
            && !self.checks.commits.losing
            && !settings.pause
        {
            self.broken(format!(
                "{name} is promoted at {}, the last leader had published {published}: more than maximum_lag_on_failover",
                Lsn(dir.wal.end)
            ));
        }
    }

    /// Handles a new cluster. If the store lists no other cluster and no member with data can be
    /// asked, old commits do not count.
    pub(super) fn on_new_cluster(&mut self, name: &NodeName) {
        let tells = |node: &SimNode| {
            let awake = node.daemon.is_some() && node.stopped.daemon.is_none() && node.stopped.host.is_none();
            let listed = self.store.records.members.contains_key(&node.name);
            awake && listed && !node.is_unfinished() && self.passes(Traffic::Rest, name, &node.name)
        };
        let told = self.nodes.values().any(|node| node.identity().is_some() && tells(node));
        if !told && self.store.identities.is_empty() {
            self.checks.commits.promised.clear();
            self.checks.commits.acknowledged.clear();
        }
    }

    /// Handles a data directory that an operator has replaced. Commits that only the old one had do
    /// not count.
    pub(super) fn loses_by_hand(&mut self) {
        let is_left = |log: &Wal| {
            let mut dirs = self.nodes.values().filter_map(|node| node.server.dir.as_ref());
            dirs.any(|dir| log.is_part_of(&dir.wal))
        };
        self.checks.commits.promised.retain(is_left);
    }

    /// Checks before a data directory is removed that other nodes have all promised commits (S4).
    pub(super) fn leaves_a_copy(&mut self, name: &NodeName) {
        let elsewhere = |log: &&Wal| {
            let mut others = self.nodes.values().filter(|node| node.name != *name);
            others.any(|node| node.server.dir.as_ref().is_some_and(|dir| log.is_part_of(&dir.wal)))
        };
        let here = self.nodes[name].server.dir.as_ref().map(|dir| &dir.wal);
        let mut held =
            self.checks.commits.promised.iter().filter(|log| here.is_some_and(|wal| log.is_part_of(wal)));
        if let Some(end) =
            held.find(|log| !elsewhere(log)).map(|log| log.end).filter(|_| !self.checks.commits.losing)
        {
            self.broken(format!("{name} gives up the last copy of an acknowledged commit at {}", Lsn(end)));
        }
    }

    /// True if an injected fault makes commits return without waiting for standbys.
    pub(super) fn commits_skip_standbys(&self) -> bool {
        self.planted == Some(InjectedBug::CommitsDoNotWait)
    }
}
