//! Simulated synchronous replication: the sync record, `synchronous_standby_names`, and commits
//! that wait for standbys.

use std::collections::BTreeSet;
use std::time::Duration;

use matriarch_config::{ClusterConfig, NodeName, SynchronousMode};
use matriarch_core::sync::resolver::RequiredAcks;
use matriarch_core::sync::standby_names;
use matriarch_core::{Step, SyncWrites, WalSender, slot_name};
use matriarch_dcs::{Lsn, Moment, Revision, SyncState, Versioned};

use super::World;
use super::injected::InjectedBug;
use super::node::SimNode;
use super::random::RandomPurpose;
use super::script_commands::CommandResult;
use super::server::{SimServer, Wal};
use super::standby_names::SimStandbyNames;

/// How long some Postgres processes still use the old list, on the clock of their host. Postgres does not
/// report this, so the leader must assume a limit (S1).
const RELOAD_DELAY: Duration = Duration::from_millis(1500);

/// Maximum delay in milliseconds of a write that has had no answer.
const DELAYED: u64 = 10_000;

/// Process ID of the WAL sender for a foreign server.
pub const STRANGER: i32 = 999;

impl World {
    /// Returns the standbys that stream from a node, each with a number and its reported flush
    /// position.
    fn standbys<'a>(&'a self, of: &'a NodeName) -> impl Iterator<Item = (usize, &'a NodeName, Option<Lsn>)> {
        let from = |server: &SimServer| {
            server.standby.upstream.as_ref().is_some_and(|upstream| upstream.member.as_ref() == Some(of))
        };
        let streams = move |node: &SimNode| {
            node.server.standby.streaming && node.stopped.host.is_none() && from(&node.server)
        };
        let standbys = self.nodes.values().enumerate().filter(move |(_, node)| streams(node));
        standbys.map(|(pid, node)| {
            let server = &node.server;
            let end =
                server.dir.as_ref().map(|dir| Lsn(dir.wal.end.saturating_sub(server.standby.flush_lag)));
            (pid, &node.name, end)
        })
    }

    /// Returns the WAL senders of a node.
    pub(super) fn senders(&self, name: &NodeName) -> Vec<WalSender> {
        let of = |(pid, standby, flushed): (usize, &NodeName, Option<Lsn>)| WalSender {
            pid: i32::try_from(pid).unwrap_or_default(),
            name: standby.to_string(),
            streaming: true,
            flushed,
            awaited: flushed,
            slot: Some(slot_name(standby.as_str()).into_owned()),
        };
        let mut senders: Vec<WalSender> = self.standbys(name).map(of).collect();
        if let Some(stranger) = &self.nodes[name].server.faults.foreign_sender {
            let flushed = self.nodes[name].server.dir.as_ref().map(|dir| Lsn(dir.wal.end));
            let name = stranger.clone();
            senders.push(WalSender {
                pid: STRANGER,
                name,
                streaming: true,
                flushed,
                awaited: flushed,
                slot: None,
            });
        }
        senders
    }

    /// Applies an injected fault that hides the sync record from a standby.
    pub(super) fn forget(&self, seen: &mut matriarch_core::Observation) {
        let fault = self.planted.filter(|_| !self.transcript.quiet && !seen.is_primary());
        let forgets = matches!(fault, Some(InjectedBug::RecordForgotten | InjectedBug::QuorumForgotten));
        if let Some(view) = seen.store.view.as_mut().filter(|_| forgets)
            && let Some(sync) = &mut std::sync::Arc::make_mut(view).sync
        {
            match fault {
                Some(InjectedBug::QuorumForgotten) => sync.value.quorum = 0,
                _ => sync.value.leader = None,
            }
        }
    }

    /// Executes a step that changes the sync record or the list.
    pub(super) fn synchronous(&mut self, name: &NodeName, step: &Step) -> Result<(), String> {
        if let Step::SetStandbyNames(text) = step {
            self.set_names(name, text.clone());
            self.soon(name);
            return Ok(());
        }
        let mut asked = self.asks(name, true);
        if asked.is_ok() && std::mem::take(&mut self.store.faults.mutes_write) {
            asked = if self.chances.roll(RandomPurpose::Net, 2) == 0 {
                Ok(false)
            } else {
                Err("no answer".to_owned())
            };
        }
        let replaces = match step {
            Step::WriteSync { guard, .. } => guard.unwrap_or_default(),
            Step::DeleteSync { guard } => *guard,
            _ => Revision::default(),
        };
        if let Step::WriteSync { sync, guard } = step
            && let Some(delay) = self.store.faults.delays_write.take()
        {
            self.mark_unknown(name, replaces);
            self.store.faults.delayed = Some((self.now + delay, sync.clone(), *guard));
            return Err("no answer".to_owned());
        }
        if asked.is_err() && self.chances.are_there() {
            self.mark_unknown(name, replaces);
            if let Step::WriteSync { sync, guard } = step {
                self.arrives_later(sync.clone(), *guard);
            }
        }
        let (known, before) = (asked?, self.daemon(name).store.sync);
        let found = self.store.records.sync.as_ref().map(|sync| sync.revision);
        match step {
            Step::WriteSync { sync, guard } if found == *guard => {
                let revision = self.store.commit();
                self.store.records.sync = Some(Versioned { value: sync.clone(), revision });
                // A record that is put back after a promotion that did not happen is no newer than that.
                let replaced = self.daemon(name).memory.sync.replaced_record.as_ref();
                let is_put_back = replaced.is_some_and(|before| before.record == *sync);
                self.store.sync_is_old &= is_put_back;
                self.daemon(name).store.sync =
                    SyncWrites { written: Some(revision), ..SyncWrites::default() };
            }
            Step::DeleteSync { guard } if found == Some(*guard) => {
                self.store.records.sync = None;
                let revision = self.store.commit();
                self.daemon(name).store.sync =
                    SyncWrites { written: Some(revision), ..SyncWrites::default() };
            }
            Step::WriteSync { .. } | Step::DeleteSync { .. } if known => return self.refuse(name),
            Step::WriteSync { .. } | Step::DeleteSync { .. } => {}
            _ => return Err("no step about the record".to_owned()),
        }
        if !known {
            // The write succeeded, but the answer was lost.
            self.daemon(name).store.sync = before;
            self.mark_unknown(name, replaces);
            return Err("the store did not answer in time".to_owned());
        }
        Ok(())
    }

    /// A request without an answer can still be on its way.
    fn arrives_later(&mut self, sync: SyncState, guard: Option<Revision>) {
        let due = self.now + Duration::from_millis(self.chances.roll(RandomPurpose::Net, DELAYED));
        self.store.faults.delayed = Some((due, sync, guard));
    }

    /// Executes a delayed write of the sync record, if nothing has replaced the record since.
    pub(super) fn delayed_write(&mut self) {
        let now = self.now;
        let Some((_, sync, guard)) = self.store.faults.delayed.take_if(|(due, ..)| *due <= now) else {
            return;
        };
        let found = self.store.records.sync.as_ref().map(|sync| sync.revision);
        if self.store.up && (found == guard || self.planted == Some(InjectedBug::GuardIgnored)) {
            let revision = self.store.commit();
            self.store.records.sync = Some(Versioned { value: sync, revision });
            self.store.sync_is_old = false;
        }
    }

    /// Sets the list that a server starts with. That of a standby also applies right after its promotion.
    pub(super) fn start_names(&mut self, name: &NodeName) {
        let daemon = self.nodes[name].daemon.as_ref();
        let names = standby_names::at_start(daemon.map_or(&self.store.settings, |daemon| &daemon.settings));
        let names = names.filter(|_| self.planted != Some(InjectedBug::WritesOnAlone));
        let commits = &mut self.node(name).server.commits;
        (commits.names, commits.names_by_hand) = (SimStandbyNames::new(names.unwrap_or_default()), None);
        commits.older_names.clear();
        commits.waiting.clear();
    }

    /// Adds or removes the placeholder after `synchronous_mode` has changed, as a reload does.
    pub(super) fn reload_names(&mut self, name: &NodeName) {
        let node = &self.nodes[name];
        let Some(daemon) = node.daemon.as_ref().filter(|_| node.server.answers()) else { return };
        let is_off = daemon.settings.synchronous.mode == SynchronousMode::Off
            || daemon.settings.standby_cluster.is_some();
        let has_placeholder = node.server.commits.names.wait == RequiredAcks::Forever;
        let is_planted = self.planted == Some(InjectedBug::WritesOnAlone);
        let (view, names) = (daemon.store.view.as_deref(), &node.server.commits.names.text);
        let must_stay = node.server.primary && standby_names::must_stay(&daemon.settings, view, name, names);
        if is_off == has_placeholder && (is_off || !node.server.primary) && !is_planted && !must_stay {
            self.set_names(name, standby_names::at_start(&daemon.settings).unwrap_or_default());
        }
    }

    fn set_names(&mut self, name: &NodeName, text: String) {
        let now = self.clock(name);
        let commits = &mut self.node(name).server.commits;
        let old = std::mem::replace(&mut commits.names, SimStandbyNames::new(text));
        commits.names_by_hand = None;
        commits.older_names.push((now + RELOAD_DELAY, old));
    }

    /// Returns the position up to which the synchronous standbys have confirmed WAL, like the daemon.
    pub(super) fn confirmed_position(&self, name: &NodeName) -> Option<Lsn> {
        let node = &self.nodes[name];
        node.daemon.as_ref().filter(|daemon| daemon.settings.synchronous.mode != SynchronousMode::Off)?;
        let end = Lsn(node.server.dir.as_ref()?.wal.end);
        let last = self.store.records.status.confirmed.map(|last| last.min(end));
        match &node.server.commits.names.wait {
            RequiredAcks::For { names, count } => {
                let listed = self.standbys(name).filter(|(_, standby, _)| names.contains(standby.as_str()));
                let mut flushed: Vec<Lsn> = listed.filter_map(|(.., flushed)| flushed).collect();
                flushed.sort_unstable();
                flushed.into_iter().nth_back(count.saturating_sub(1)).or(last)
            }
            RequiredAcks::Forever => last,
            RequiredAcks::NoStandby | RequiredAcks::Foreign => None,
        }
    }

    /// Rejects a write because the sync record has changed.
    fn refuse(&mut self, name: &NodeName) -> Result<(), String> {
        let at = Revision(self.store.revision);
        let sync = &mut self.daemon(name).store.sync;
        (sync.uncertain, sync.refused) = (false, Some(at));
        Err("another node changed the record".to_owned())
    }

    /// Marks the result of the last write as unknown.
    fn mark_unknown(&mut self, name: &NodeName, replaces: Revision) {
        let sync = &mut self.daemon(name).store.sync;
        (sync.uncertain, sync.replaces) = (true, replaces);
    }

    /// Ends the WAL sender of a foreign server.
    pub(super) fn terminate_walsender(&mut self, name: &NodeName, pids: &[i32]) {
        if pids.contains(&STRANGER) {
            self.node(name).server.faults.foreign_sender = None;
            self.hit("F133");
        }
    }

    /// Writes a commit. The client gets an answer when enough standbys have it.
    pub(super) fn commit(&mut self, name: &NodeName, wal: Wal) {
        self.node(name).server.commits.waiting.push(wal);
        self.deliver_wal();
        self.acknowledge();
    }

    /// Acknowledges commits that no longer have to wait, according to any list that a process may
    /// still use.
    pub(super) fn acknowledge(&mut self) {
        if self.nodes.values().all(|node| node.server.commits.waiting.is_empty()) {
            return;
        }
        for name in self.names().iter() {
            let now = self.clock(name);
            // Only the checkpointer tells the backends that there is a list at all.
            let is_stopped = self.nodes[name].server.sickness.checkpointer_stopped;
            let is_used = |(until, list): &(Moment, SimStandbyNames)| {
                *until > now || (is_stopped && list.wait == RequiredAcks::NoStandby)
            };
            if !self.nodes[name].server.commits.older_names.iter().all(is_used) {
                self.node(name).server.commits.older_names.retain(is_used);
            }
            let server = &self.nodes[name].server;
            if server.commits.waiting.is_empty()
                || !server.writable()
                || self.nodes[name].stopped.host.is_some()
            {
                continue;
            }
            let ignored = self.commits_skip_standbys();
            let older = server.commits.older_names.iter().map(|(_, list)| list);
            let lists: Vec<&RequiredAcks<String>> =
                older.chain([&server.commits.names]).map(|list| &list.wait).collect();
            let known: Vec<(&str, Option<Lsn>)> =
                self.standbys(name).map(|(_, standby, flushed)| (standby.as_str(), flushed)).collect();
            // The foreign server reports that it has all WAL.
            let stranger = server.faults.foreign_sender.as_deref();
            let all = server.dir.as_ref().map(|dir| Lsn(dir.wal.end));
            let has = |standby: &String, wal: &Wal, strangers: bool| {
                let mut able =
                    known.iter().copied().chain(stranger.filter(|_| strangers).map(|name| (name, all)));
                able.any(|(name, end)| name.eq_ignore_ascii_case(standby) && end >= Some(Lsn(wal.end)))
            };
            let enough = |wal: &Wal, strangers: bool| {
                ignored
                    || lists.iter().any(|list| match list {
                        RequiredAcks::NoStandby | RequiredAcks::Foreign => true,
                        RequiredAcks::Forever => false,
                        RequiredAcks::For { names, count } => {
                            names.iter().filter(|standby| has(standby, wal, strangers)).count() >= *count
                        }
                    })
            };
            if !server.commits.waiting.iter().any(|wal| enough(wal, true)) {
                continue;
            }
            let (done, waiting) =
                server.commits.waiting.clone().into_iter().partition(|wal| enough(wal, true));
            let done: Vec<Wal> = done;
            // Do not protect commits that only a foreign server acknowledged (F133), or that passed
            // because of a list that the operator set (F132).
            let kept: Vec<bool> = done
                .iter()
                .map(|wal| {
                    enough(wal, false) && server.commits.names_by_hand.is_none() && !server.writes.beyond
                })
                .collect();
            self.node(name).server.commits.waiting = waiting;
            let waits = !matches!(
                self.nodes[name].server.commits.names.wait,
                RequiredAcks::NoStandby | RequiredAcks::Foreign
            );
            let promises = self.store.settings.synchronous.mode != SynchronousMode::Off
                && self.store.records.sync.as_ref().is_some_and(|sync| {
                    let leader = sync.value.leader.as_deref();
                    // A node that was disconnected before synchronous mode was switched on does not
                    // know the mode.
                    leader == Some(name.as_str()) || (waits && leader.is_some())
                });
            for (log, kept) in done.iter().zip(kept) {
                self.note_acknowledged(name, log, promises && kept);
            }
        }
    }

    /// Handles `set synchronous_mode=on|off|quorum` and related settings.
    pub(super) fn synchronous_setting(&mut self, key: &str, value: &str) -> CommandResult {
        let settings = std::sync::Arc::make_mut(&mut self.store.settings);
        match (key, value) {
            ("synchronous_mode", "on") => settings.synchronous.mode = SynchronousMode::On,
            ("synchronous_mode", "quorum") => settings.synchronous.mode = SynchronousMode::Quorum,
            ("synchronous_mode", "off") => settings.synchronous.mode = SynchronousMode::Off,
            ("synchronous_mode_strict", _) => settings.synchronous.strict = value == "true",
            ("database_members", _) => list_members(settings, &value.split(',').map(str::to_owned).collect()),
            ("synchronous_cross_site", _) => {
                settings.synchronous.cross_site = matriarch_config::CrossSite::read(value);
            }
            ("maximum_lag_on_syncnode", _) => {
                settings.synchronous.maximum_lag = Some(super::script::position(value)?);
            }
            ("synchronous_node_count", _) => {
                settings.synchronous.node_count = value.parse().map_err(|_| "no number".to_owned())?;
            }
            _ => return Err("unknown setting".into()),
        }
        Ok(())
    }

    /// Executes [`Step::WriteDatabaseMembers`].
    pub(super) fn write_database_members(
        &mut self,
        name: &NodeName,
        names: &BTreeSet<String>,
        guard: matriarch_dcs::Revision,
    ) -> CommandResult {
        let is_answered = self.asks(name, true)?;
        if self.store.records.config == Some(guard) {
            list_members(std::sync::Arc::make_mut(&mut self.store.settings), names);
            self.store.records.config = Some(self.store.commit());
        }
        if is_answered { Ok(()) } else { Err("the store did not answer in time".into()) }
    }

    /// Handles `expect sync n2 n3`: compares the standbys in the sync record.
    pub(super) fn synchronous_are(&self, wanted: &[&str]) -> bool {
        let found: Vec<String> = match &self.store.records.sync {
            Some(Versioned { value: SyncState { standbys, .. }, .. }) => standbys.iter().cloned().collect(),
            None => return wanted == ["none"],
        };
        if found.is_empty() { wanted == ["none"] } else { found == wanted }
    }
}

/// Sets `database_members`, in a cluster whose operator has not set strict mode.
fn list_members(settings: &mut ClusterConfig, names: &BTreeSet<String>) {
    let read = ClusterConfig::from_document(&serde_json::json!({"database_members": names})).0.synchronous;
    (settings.synchronous.database_members, settings.synchronous.strict) =
        (read.database_members, read.strict);
}
