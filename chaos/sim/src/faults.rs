//! Script verbs for faults: stopped processes, suspended hosts, clock changes, lost messages and
//! store failures.

use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::ProcessState;
use matriarch_dcs::{Epoch, Initialize, Leader};

use super::injected::InjectedBug;
use super::network::Traffic;
use super::random::RandomPurpose;
use super::script::{duration, position};
use super::script_commands::{CommandResult, known};
use super::suspended::SuspendedParts;
use super::{WATCH_DELAY, World};

/// Maximum time of an election in the store, in milliseconds.
const ELECTION: u64 = 2500;

impl World {
    /// Executes a verb for the store or the links. `None` for other verbs.
    pub(super) fn fault(&mut self, words: &[&str]) -> Option<CommandResult> {
        match words {
            ["store", "down"] => self.store.up = false,
            ["store", "up"] => self.store_returns(),
            ["wipe-store"] => self.wipe_store(),
            ["delete-leader-key"] => {
                self.allow_old_epoch(self.store.longest());
                self.store.records.leader = None;
                self.store.commit();
            }
            ["overwrite-leader-key", name] => return Some(self.overwrite(name)),
            ["store", "leader-dies"] => self.store_leader_dies(),
            ["store", "full"] => self.store.faults.full = true,
            ["store", "has-space"] => self.store.faults.full = false,
            ["store", "jumps", span] => match duration(span) {
                Ok(span) => self.store_jumps(span),
                Err(why) => return Some(Err(why)),
            },
            ["store", "late", millis] => self.store.faults.slow = millis.parse().unwrap_or(0),
            ["store", "watches-lag", span] => self.watches_lag(duration(span).unwrap_or_default()),
            ["store-clock", thousandths] => self.store.faults.fast = thousandths.parse().unwrap_or(0),
            ["store", "mutes-write"] => self.store.faults.mutes_write = true,
            ["store", "delays-write", span] => self.store.faults.delays_write = duration(span).ok(),
            ["store", "saved"] => self.store.save(),
            ["store", "restored"] => {
                let claimed = self.store.records.claimed.1;
                let last_epoch = self.store.records.epoch;
                if self.store.restore(self.now + self.store.settings.ttl) {
                    self.hit("F74");
                    self.checks.commits.forgot = self.checks.commits.forgot.max(Some(claimed));
                    self.checks.commits.restored = true;
                    self.note_restored_key(last_epoch);
                    self.store_forgets_restore();
                    self.allow_old_epoch(self.store.longest());
                }
            }
            ["deafen", from, to] => {
                self.outcome.counted.insert("a one-way cut");
                self.network.one_way_cuts.insert(((*from).to_owned(), (*to).to_owned()));
            }
            ["cut-wal", one, other] => return Some(self.cut_kind(Traffic::Wal, one, other)),
            ["cut-rest", one, other] => return Some(self.cut_kind(Traffic::Rest, one, other)),
            _ => return None,
        }
        Some(Ok(()))
    }

    fn overwrite(&mut self, name: &str) -> CommandResult {
        let (name, revision) = (known(self, name)?, self.store.commit());
        self.allow_old_epoch(self.store.longest());
        self.store.records.leader = Some(Leader { name, epoch: Epoch(revision.0), revision, lease: 0 });
        Ok(())
    }

    fn cut_kind(&mut self, kind: Traffic, one: &str, other: &str) -> CommandResult {
        let (one, other) = (known(self, one)?, known(self, other)?);
        let (first, second) = if one < other { (one, other) } else { (other, one) };
        self.network.traffic_cuts.insert((kind, first, second));
        Ok(())
    }

    /// Executes a verb for one node. `None` for other verbs.
    pub(super) fn fault_on(&mut self, verb: &str, name: &NodeName, rest: &[&str]) -> Option<CommandResult> {
        let now = self.now;
        let local = self.clock(name);
        if self.nodes[name].stopped.host.is_some() && verb != "kill" {
            return Some(Err("its host sleeps".into()));
        }
        if self.death(verb, name, rest) {
            return Some(Ok(()));
        }
        match (verb, rest) {
            ("stop-daemon", []) => self.node(name).stopped.daemon = Some(now),
            ("stop-lease", []) => self.node(name).stopped.lease = Some(now),
            ("stop-loop", []) => self.node(name).stopped.main_loop = Some(now),
            ("stop-fencer", []) => {
                if let Some(fencer) = &mut self.node(name).fencer {
                    fencer.stopped = Some(now);
                }
            }
            ("continue", []) => self.continue_daemon(name),
            ("sleep", [span]) => return Some(self.sleep(name, span, false)),
            ("halt", [span]) => return Some(self.sleep(name, span, true)),
            ("slew", [millionths]) => match millionths.parse() {
                Ok(fast) if fast > -1_000_000 => self.slew(name, fast),
                _ => return Some(Err("by how many millionths?".into())),
            },
            ("wall", [seconds]) => self.node(name).faults.wall_ahead = seconds.parse().unwrap_or(0),
            ("loses", [hundredths]) => self.node(name).faults.lost_percent = hundredths.parse().unwrap_or(0),
            ("mishear" | "hear", []) => self.node(name).faults.mishears = verb == "mishear",
            ("far", [span]) => self.node(name).faults.wal_delay = duration(span).unwrap_or_default(),
            ("fill" | "make-room", []) => self.node(name).server.disk.full = verb == "fill",
            ("pause-replay", []) => self.node(name).server.standby.replay_paused = true,
            ("resume-replay", []) => {
                (self.node(name).server.standby.replay_paused, self.node(name).server.standby.unreplayed) =
                    (false, 0);
            }
            ("behind", [bytes]) => self.node(name).server.standby.unreplayed = position(bytes).unwrap_or(0),
            ("set-names", names) => {
                let text = names.join(" ");
                let server = &mut self.node(name).server;
                if server.writable() {
                    (server.commits.names, server.commits.names_by_hand) =
                        (super::standby_names::SimStandbyNames::new(text), Some(now));
                    self.hit("F132");
                }
            }
            ("stranger", [who]) => {
                let who = (*who).to_owned();
                if self.nodes[name].server.writable() {
                    self.node(name).server.faults.foreign_sender = Some(who);
                }
            }
            ("revoke", []) => self.revoke(name),
            ("forget-member", []) => {
                if self.store.records.members.remove(name).is_some() {
                    self.store.commit();
                    self.hit("F151");
                }
            }
            ("crash-on-start", [times]) => {
                let times = times.parse().unwrap_or(1);
                let fails = &mut self.node(name).faults.failing_jobs;
                for job in ["start", "restart-in-place"] {
                    fails.extend(std::iter::repeat_n(job.to_owned(), times));
                }
                let server = &mut self.node(name).server;
                if server.process == ProcessState::Postmaster {
                    server.crash(ProcessState::Gone);
                    server.crashed = Some(local);
                    self.wake(name);
                }
            }
            _ => return None,
        }
        Some(Ok(()))
    }

    /// Executes a verb that kills a process or host. Returns `false` for other verbs.
    fn death(&mut self, verb: &str, name: &NodeName, rest: &[&str]) -> bool {
        let now = self.clock(name);
        match (verb, rest) {
            ("kill", []) => {
                let node = self.node(name);
                node.daemon_ends();
                (node.up, node.fencer) = (false, None);
                node.server.crash(ProcessState::Gone);
                node.server.process = ProcessState::Gone;
                node.stopped = SuspendedParts::default();
            }
            ("kill-daemon", []) => {
                let node = self.node(name);
                node.daemon_ends();
                (node.stopped.daemon, node.stopped.lease, node.stopped.main_loop) = (None, None, None);
            }
            ("kill-postmaster", left) => {
                let remnants = if left == ["leaving", "backends"] {
                    ProcessState::Leftovers
                } else {
                    ProcessState::Gone
                };
                self.node(name).server.crash(remnants);
                self.node(name).server.crashed = Some(now);
                self.wake(name);
            }
            ("kill-fencer", how) => {
                let node = self.node(name);
                (node.fencer, node.faults.unfenceable) = (None, *how == ["for-good"]);
            }
            _ => return false,
        }
        true
    }

    /// All parts of a daemon continue, and a missing fencer is started again.
    pub(super) fn continue_daemon(&mut self, name: &NodeName) {
        let now = self.now;
        let node = self.node(name);
        let was = node.stopped.daemon.take().or(node.stopped.lease.take()).or(node.stopped.main_loop.take());
        node.stopped.lease = None;
        node.stopped.main_loop = None;
        if let (Some(_), Some(daemon)) = (was, &mut node.daemon) {
            daemon.cycle.wake = now;
        }
        node.faults.unfenceable = false;
        let lost = node.fencer.as_ref().is_none_or(|fencer| fencer.stopped.is_some());
        if lost && node.daemon.is_some() {
            self.new_fencer(name);
        }
    }

    /// Changes the speed of a host's clock. A broken clock also moves the timers that already run.
    pub(super) fn slew(&mut self, name: &NodeName, fast: i64) {
        let (now, node) = (self.now, self.node(name));
        let before = node.clock;
        node.clock.slew(now, fast);
        let after = node.clock;
        if !before.is_broken() && !after.is_broken() {
            return;
        }
        self.outcome.counted.insert("a clock that is wrong by more than 10 %");
        let node = self.node(name);
        let fires = node.fencer.as_mut().and_then(|fencer| fencer.fires.as_mut());
        let renews = node.daemon.as_mut().map(|daemon| &mut daemon.lease.renew_due);
        for at in [fires, node.port_closes.as_mut(), renews].into_iter().flatten().filter(|at| **at > now) {
            *at = after.reaches(before.shows(*at));
        }
        // A lease from the time of the broken clock may still be valid on this host.
        let fires =
            self.nodes[name].fencer.as_ref().and_then(|fencer| fencer.fires).filter(|_| !after.is_broken());
        let left = fires.map_or(Duration::ZERO, |fires| fires.since(now));
        self.allow_old_epoch(self.longest_lease().max(left) + Duration::from_millis(200));
    }

    /// Suspends a host. With `clock_too` its clock stops too, as a hypervisor can do.
    fn sleep(&mut self, name: &NodeName, span: &str, clock_too: bool) -> CommandResult {
        let span = duration(span)?;
        let now = self.now;
        if self.nodes[name].stopped.host.is_none() {
            self.node(name).stopped.host = Some((now, now + span, clock_too));
        }
        Ok(())
    }

    /// Resumes a host after its suspension.
    pub(super) fn wake_up(&mut self, name: &NodeName) {
        let now = self.now;
        if self.nodes[name].stopped.host.is_none_or(|(_, until, _)| until > now) {
            return;
        }
        let node = self.node(name);
        let Some((since, _, clock_too)) = node.stopped.host.take() else { return };
        let slept = now.since(since);
        let held = node.daemon.as_ref().and_then(|daemon| daemon.lease.held);
        let led = held.is_some();
        if clock_too {
            let node = self.node(name);
            if node.server.writable() && node.server.writes.outlived.is_none() {
                node.server.writes.outlived = node.server.writes.epoch;
            }
            node.clock.ahead -= i64::try_from(slept.as_nanos()).unwrap_or(0);
            if let Some(fires) = node.fencer.as_mut().and_then(|fencer| fencer.fires.as_mut()) {
                *fires = *fires + slept;
            }
            // No clock of the host shows the suspension (docs/src/concepts/failover.md). It continues
            // for the rest of its lease.
            let left = held.map_or(Duration::ZERO, |held| held.hard.since(self.clock(name)));
            let fires = self.nodes[name].fencer.as_ref().and_then(|fencer| fencer.fires);
            let left = left.max(fires.map_or(Duration::ZERO, |fires| fires.since(now)));
            self.allow_old_epoch(self.store.longest().max(left) + Duration::from_millis(200));
            self.hit("F41");
            self.outcome.counted.insert("a halted host");
        } else if led && slept >= self.store.settings.ttl {
            self.hit("F40");
        } else if led && slept <= Duration::from_secs(2) {
            self.hit("F44");
        }
    }

    /// Sets the delay of watch events. If it becomes shorter, delayed events arrive at once.
    pub(super) fn watches_lag(&mut self, span: Duration) {
        let (late, now) = (span < self.store.faults.watch_delay, self.now);
        self.store.faults.watch_delay = span;
        for daemon in self.nodes.values_mut().filter_map(|node| node.daemon.as_mut()).filter(|_| late) {
            daemon.store.view_due = daemon.store.view_due.map(|due| due.min(now + WATCH_DELAY));
            daemon.cycle.step_times.clear();
        }
    }

    /// The leader of the store dies. For a moment the store does not answer. The next leader then
    /// extends every session.
    fn store_leader_dies(&mut self) {
        if !self.store.up {
            return;
        }
        let millis = 300 + self.chances.roll(RandomPurpose::Net, ELECTION - 300);
        self.store.up = false;
        self.store.faults.back = Some(self.now + Duration::from_millis(millis));
        self.hit("F71");
    }

    /// The clock of the store's leader jumps, so sessions expire too early.
    fn store_jumps(&mut self, span: Duration) {
        let back = |at: &mut matriarch_dcs::Moment| {
            *at = matriarch_dcs::Moment(at.0.saturating_sub(u64::try_from(span.as_nanos()).unwrap_or(0)));
        };
        self.store.leases.expiry.values_mut().for_each(back);
        self.allow_old_epoch(self.store.longest());
        self.hit("F47");
    }

    /// Revokes the session of a node and deletes its keys, by hand or because of a bug in the
    /// store.
    fn revoke(&mut self, name: &NodeName) {
        let Some(session) = self.nodes[name].daemon.as_ref().and_then(|daemon| daemon.lease.session) else {
            return;
        };
        if self.store.leases.expiry.contains_key(&session) {
            self.allow_old_epoch(self.longest_lease());
            // Delete them at once, even during an election in the store.
            if let Some(told) = self.store.end(session) {
                self.say("store", &told);
            }
            self.store.leases.revoked = Some(session);
            self.hit("F77");
            if self.store.faults.back.is_some() || !self.store.up {
                self.hit("F82");
            }
        }
    }

    /// Returns how long the store keeps a session of `ttl`. Its clock may be fast or slow, and it
    /// checks twice a second.
    pub(super) fn store_span(&mut self, ttl: Duration) -> Duration {
        if !self.chances.are_there() {
            return ttl;
        }
        let millis = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let span = millis * 1000 / 1000u64.saturating_add_signed(self.store.faults.fast);
        let span = if self.planted == Some(InjectedBug::LeaseEndsEarly) { span / 2 } else { span };
        Duration::from_millis(span + self.chances.roll(RandomPurpose::Clock, 500))
    }

    /// The store answers again. No session has expired meanwhile, because a new etcd leader extends
    /// them all.
    pub(super) fn store_returns(&mut self) {
        if self.store.up {
            return;
        }
        self.store.up = true;
        // Each session that still existed gets its full time to live again.
        for session in self.store.leases.expiry.keys().copied().collect::<Vec<_>>() {
            let ttl = self.store.ttl_of(session);
            let until = self.now + self.store_span(ttl);
            self.store.renew(session, until, ttl);
        }
        self.store.faults.back = None;
    }

    fn wipe_store(&mut self) {
        self.allow_old_epoch(self.store.longest());
        self.store.records.leader = None;
        self.store.records.members.clear();
        self.store.leases.expiry.clear();
        self.store.records.initialize = Initialize::Absent;
        self.store.identities.clear();
        (self.store.records.history, self.store.records.config, self.store.records.failover) =
            (None, None, None);
        (self.store.records.sync, self.store.records.failsafe, self.store.records.epoch) = (None, None, None);
        self.store.records.failsafe_at = matriarch_dcs::Revision(0);
        self.store.records.voters.clear();
        self.store.records.operation = None;
        self.checks.commits.forgot = self.checks.commits.forgot.max(Some(self.store.records.claimed.1));
        self.store.records.claimed = Default::default();
        (self.store.records.last_restore, self.store.records.upgrade) = (None, None);
        self.store_forgets_restore();
        self.store.records.status = matriarch_dcs::StatusRecord::default();
        self.store.commit();
    }
}
