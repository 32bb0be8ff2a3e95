//! Executes the verbs of scenario scripts.

use std::sync::Arc;
use std::time::Duration;

use matriarch_config::{Generations, NodeName, StandbyCluster};
use matriarch_core::{BootstrapPermission, ReinitCheck, RequestedAction};
use matriarch_dcs::{Failover, RestoreSource, SystemId, Timeline, Versioned};

use super::injected::InjectedBug;
use super::node::SimDaemon;
use super::script::{duration, position};
use super::server::SimDataDir;
use super::sickness::Sickness;
use super::{World, script};

pub(super) type CommandResult = Result<(), String>;

impl World {
    /// Executes one line of a script.
    pub(super) fn verb(&mut self, words: &[&str]) -> CommandResult {
        let named = self.resolve_targets(words)?;
        let words: &[&str] = &named.iter().map(String::as_str).collect::<Vec<_>>();
        self.mark_verb(words);
        self.note_change();
        if let Some(done) = self.fault(words).or_else(|| self.operation_verb(words)) {
            done?;
            self.run(Duration::ZERO);
            return Ok(());
        }
        match words {
            ["cluster", parts @ ..] => self.cluster(parts),
            ["wait", span] => {
                self.wait(duration(span)?);
                Ok(())
            }
            ["await", job, span] => self.await_job(job, span),
            ["flap", name, span, times] => self.flap(name, span, times),
            ["set", "remote_fencing=true"] => {
                self.remote_fencing = true;
                Ok(())
            }
            ["set", pair] => self.setting(pair),
            ["pause"] => self.setting("pause=true"),
            ["resume"] => {
                // After a pause, two servers may take writes until one has stopped.
                self.allow_old_epoch(self.store.longest());
                self.setting("pause=false")
            }
            ["switchover", rest @ ..] => self.handover(true, rest),
            ["failover", rest @ ..] => self.handover(false, rest),
            ["restore", "--to", back] => self.make_copy(back),
            ["restore", "--accept"] => self.request_restore(RestoreSource::Copy),
            ["restore", "--undo"] => self.request_restore(RestoreSource::Undo),
            ["backup"] => {
                self.store.records.status.has_backup = true;
                self.store.commit();
                Ok(())
            }
            ["heal"] => {
                self.network.cuts.clear();
                self.network.one_way_cuts.clear();
                self.network.traffic_cuts.clear();
                Ok(())
            }
            ["end-faults"] => {
                self.end_faults();
                Ok(())
            }
            ["cut", one, other] => self.cut(one, other),
            ["stays", why @ ..] => {
                self.checks.stays = Some(why.join(" "));
                Ok(())
            }
            ["expect", what @ ..] => self.expect(what),
            [verb, name, rest @ ..] => {
                let name = known(self, name)?;
                self.verb_on(verb, &name, rest)
            }
            _ => Err("unknown verb".into()),
        }?;
        self.run(Duration::ZERO);
        Ok(())
    }

    #[allow(clippy::too_many_lines, reason = "one table")]
    fn verb_on(&mut self, verb: &str, name: &NodeName, rest: &[&str]) -> CommandResult {
        let now = self.clock(name);
        if let Some(done) = self.fault_on(verb, name, rest).or_else(|| self.configured(verb, name, rest)) {
            return done;
        }
        if let Some(done) = rest.is_empty().then(|| self.sickness_verb(verb, name)).flatten() {
            return done;
        }
        if rest.is_empty() && self.disk_verb(verb, name) {
            return Ok(());
        }
        match (verb, rest) {
            ("start", []) => self.start_node(name),
            ("partition", []) => {
                for other in self.names().iter().map(NodeName::as_str).chain(["store"]) {
                    self.cut(name.as_str(), other)?;
                }
            }
            ("write", [bytes]) => self.write(name, position(bytes)?)?,
            ("tag", [pair]) => self.tag(name, pair)?,
            ("remove-wal", []) => self.node(name).faults.oldest_wal = self.dir(name)?.wal.end,
            ("fit", []) => {
                self.node(name).config.unfit = None;
                self.wake(name);
            }
            ("mount" | "unmount", []) => {
                self.node(name).server.disk.is_unmounted = verb == "unmount";
                self.wake(name);
            }
            ("much-wal", []) => self.node(name).faults.has_much_wal = true,
            ("lose-data", []) => {
                let (node, defect) = (self.node(name), matriarch_dcs::Defect::LostData);
                node.faults.has_lost_data = true;
                node.config.unfit = Some(matriarch_dcs::Unfit { defect, cause: "its files differ".into() });
                self.wake(name);
            }
            ("unfit", [kind]) => {
                let defect = serde_json::from_value((*kind).into()).map_err(|_| "no such defect")?;
                self.node(name).config.unfit =
                    Some(matriarch_dcs::Unfit { defect, cause: kind.replace('_', " ") });
                self.wake(name);
            }
            ("withhold", []) => {
                self.node(name).config.withheld.clear();
                self.wake(name);
            }
            ("withhold", why) => self.node(name).config.withheld = vec![why.join(" ")],
            ("restore", ["from", source]) => {
                let source = known(self, source)?;
                let copy = self.dir(&source)?.clone();
                if copy.replaces.is_some() {
                    return Err("there is no backup of a restore that is not promoted yet".into());
                }
                let state = matriarch_core::ControlState::InProduction;
                let copy = SimDataDir { state, signal: false, label: true, minimum_lsn: None, ..copy };
                self.node(name).server.dir = Some(copy);
                self.loses_by_hand();
            }
            ("recovery-signal", []) => self.dir(name)?.recovers = true,
            ("lose-promises", []) => self.lose_promises(name),
            ("old-version", []) => self.node(name).config.knows_operations = false,
            ("forgetful", []) => self.node(name).config.forgetful = true,
            ("unrewindable", []) => self.dir(name)?.rewindable = false,
            ("fail", [job]) => self.node(name).faults.failing_jobs.push((*job).to_owned()),
            ("fail", [job, times]) => {
                let times = times.parse().map_err(|_| "how often?".to_owned())?;
                self.node(name).faults.failing_jobs.extend(std::iter::repeat_n((*job).to_owned(), times));
            }
            ("refuse", []) => self.node(name).faults.refused = true,
            ("allow", []) => self.node(name).faults.refused = false,
            ("slow", [job, span]) => {
                let span = duration(span)?;
                self.node(name).faults.slow_jobs.insert((*job).to_owned(), span);
            }
            ("redo", [bytes]) => self.dir(name)?.to_recover = position(bytes)?,
            ("slack", [bytes]) => self.node(name).server.standby.flush_lag = position(bytes)?,
            ("freeze", []) => self.node(name).server.standby.frozen = true,
            ("thaw", []) => self.node(name).server.standby.frozen = false,
            ("hang", []) => self.node(name).server.faults.hung = Some(now),
            ("overload", []) => {
                let faults = &mut self.node(name).server.faults;
                (faults.hung, faults.overloaded) = (Some(now), Some(now));
            }
            ("lock-out", []) => self.node(name).server.lock(Some(now)),
            ("by-people", []) => {
                // The operator started this server, so it has no epoch and no fencer deadline.
                let node = self.node(name);
                (node.server.writes.started_by_operator, node.server.writes.epoch) = (true, None);
                node.saved_deadline = None;
                if let Some(fencer) = &mut node.fencer {
                    fencer.fires = None;
                }
            }
            ("let-in", []) => {
                self.node(name).server.lock(None);
                self.wake(name);
            }
            ("suspend", []) => {
                self.node(name).server.faults.hung = Some(now);
                self.node(name).server.faults.suspended = true;
            }
            ("respond", []) => {
                (self.node(name).server.faults.hung, self.node(name).server.faults.suspended) = (None, false);
                self.wake(name);
            }
            ("torn", []) if self.nodes[name].server.standby.streaming => {
                self.node(name).server.disk.torn_wal = true;
            }
            ("torn", []) => return Err("it does not stream".into()),
            ("linger", []) => self.node(name).server.faults.silent_standby = true,
            ("insufficient", []) => {
                self.node(name).server.standby.insufficient = true;
                self.wake(name);
            }
            ("stuck-before", [timeline]) => {
                let timeline = timeline.parse().map_err(|_| "not a timeline")?;
                self.node(name).server.standby.stuck_before = Some(matriarch_dcs::Timeline(timeline));
                self.wake(name);
            }
            ("foreign", []) => self.dir(name)?.system_id = SystemId(1),
            ("restart-as-standby", []) => self.node(name).server.start(false, None),
            ("promote-by-hand", []) => {
                self.mints += 1;
                let mint = self.mints;
                self.node(name).server.promote(mint, Timeline(0));
            }
            ("slot", what) => self.slot_verb(name, what)?,
            ("stop", []) => self.end_daemon(name, RequestedAction::Stop),
            ("leave", []) => self.end_daemon(name, RequestedAction::LeaveRunning),
            ("restart", filters) => self.restart(name, filters),
            ("reinit", how) => {
                let force = how.contains(&"force");
                let (from_leader, consent) = (how.contains(&"from-leader"), ReinitCheck::Unasked);
                self.request(
                    name,
                    RequestedAction::Reinitialize { force, from_leader, entry: None, consent },
                );
            }
            _ => return Err("unknown verb".into()),
        }
        Ok(())
    }

    /// Handles verbs for the node's configuration file. `None` for other verbs.
    fn configured(&mut self, verb: &str, name: &NodeName, rest: &[&str]) -> Option<CommandResult> {
        match (verb, rest) {
            ("repair", allowed) => {
                let repair = &mut self.node(name).config.repair;
                repair.rewind = allowed.contains(&"rewind");
                repair.after_failed_rewind = allowed.contains(&"after-failed-rewind");
                repair.when_diverged = allowed.contains(&"when-diverged");
                repair.by_pages = allowed.contains(&"by-pages");
            }
            ("back-up", ["of", source]) => {
                let copied = known(self, source).and_then(|source| self.dir(&source).cloned());
                match copied {
                    Ok(dir) => self.node(name).config.backup = Some(dir),
                    Err(why) => return Some(Err(why)),
                }
            }
            ("site", [site]) => {
                self.node(name).config.site = Some((*site).to_owned());
                self.wake(name);
            }
            ("kill-site" | "partition-site", _) => return Some(self.site_fault(verb, name, rest)),
            ("custom-bootstrap", []) => self.node(name).config.bootstrap = BootstrapPermission::Custom,
            ("no-bootstrap", []) => self.node(name).config.bootstrap = BootstrapPermission::Never,
            _ => return None,
        }
        Some(Ok(()))
    }

    fn dir(&mut self, name: &NodeName) -> Result<&mut SimDataDir, String> {
        self.node(name).server.dir.as_mut().ok_or_else(|| "it has no data directory".to_owned())
    }

    pub(super) fn wake(&mut self, name: &NodeName) {
        let now = self.now;
        if let Some(daemon) = &mut self.node(name).daemon {
            daemon.cycle.wake = now;
        }
    }

    fn end_daemon(&mut self, name: &NodeName, action: RequestedAction) {
        if let Some(daemon) = &mut self.node(name).daemon {
            daemon.ending = Some(action);
        }
        self.wake(name);
    }

    pub(super) fn start_node(&mut self, name: &NodeName) {
        let (now, local, settings) = (self.now, self.clock(name), self.store.settings.clone());
        let node = self.node(name);
        let is_same_boot = node.up;
        (node.up, node.faults.unfenceable) = (true, false);
        if node.daemon.is_none() {
            node.daemon = Some(SimDaemon::new(now, local, settings, node.saved.memory.clone()));
            node.exited = None;
            node.fencer.iter_mut().for_each(|fencer| fencer.answering.end());
            self.load_voter(name, is_same_boot);
            if self.planted == Some(InjectedBug::LeftLeaderForgotten) {
                self.returns_to_old_leader(name);
            }
            if self.nodes[name].fencer.as_ref().is_none_or(|fencer| fencer.stopped.is_some()) {
                self.new_fencer(name);
            }
        }
    }

    fn cut(&mut self, one: &str, other: &str) -> CommandResult {
        let (first, second) = if one < other { (one, other) } else { (other, one) };
        if first != second {
            self.network.cuts.insert((first.to_owned(), second.to_owned()));
        }
        Ok(())
    }

    fn write(&mut self, name: &NodeName, bytes: u64) -> CommandResult {
        if !self.nodes[name].server.serves_clients() {
            return Err("it takes no writes".into());
        }
        if self.nodes[name].server.commits.closed {
            return Err("it lets no clients in".into());
        }
        self.dir(name)?.wal.end += bytes;
        let wal = self.dir(name)?.wal.clone();
        self.commit(name, wal);
        Ok(())
    }

    fn tag(&mut self, name: &NodeName, pair: &str) -> CommandResult {
        let (key, value) = pair.split_once('=').unwrap_or((pair, "true"));
        let known = [
            "nofailover",
            "failover_priority",
            "clonefrom",
            "nosync",
            "sync_priority",
            "nostream",
            "replicatefrom",
        ];
        if !known.contains(&key) {
            return Err("unknown tag".into());
        }
        self.node(name)
            .config
            .tags
            .set(key, value.parse().unwrap_or_else(|_| serde_json::Value::from(value)));
        self.outcome.counted.insert("a tag");
        self.wake(name);
        Ok(())
    }

    pub(super) fn setting(&mut self, pair: &str) -> CommandResult {
        let Some((key, value)) = pair.split_once('=') else { return Err("key=value".into()) };
        let seconds = || value.parse().map(Duration::from_secs).map_err(|_| "no number".to_owned());
        if let ("failsafe_mode=false", Some(failover)) = (pair, &self.store.records.failover)
            && let Some(named) = &failover.value.candidate
        {
            self.confirm_named_leader(named)?;
        }
        let timeline = self.store.records.claimed.1;
        let settings = Arc::make_mut(&mut self.store.settings);
        match key {
            "pause" => settings.pause = value == "true",
            "ttl" => settings.ttl = seconds()?,
            "loop_wait" => settings.loop_wait = seconds()?,
            "primary_start_timeout" => settings.failover.primary_start_timeout = seconds()?,
            "failure_timeout" => settings.failover.failure_timeout = seconds()?,
            "primary_race_backoff" => settings.failover.primary_race_backoff = seconds()?,
            "member_slots_ttl" => settings.slots.member_ttl = seconds()?,
            "maximum_lag_on_failover" => settings.failover.maximum_lag = position(value)?,
            "failsafe_mode" => settings.failsafe_mode = value == "true",
            "check_timeline" => settings.failover.check_timeline = value == "true",
            "partner" => settings.partner_cluster = standby(value),
            // It never answers.
            "follower" => {
                let follower = serde_json::json!({"west": {"host": "far", "port": 5432, "state": value}});
                settings.followers = serde_json::from_value(follower).unwrap_or_default();
            }
            "standby" => {
                let before = settings.clone();
                settings.standby_cluster = standby(value);
                settings.generations =
                    Generations::after_change(&before, settings, (timeline.0, ""), Default::default());
            }
            // As `patronictl` does it.
            "standby_in_store" => settings.standby_cluster = standby(value),
            "slots" | "ignore_slots" => self.slots_setting(key, value)?,
            "use_slots" => settings.slots.enabled = value == "true",
            _ => self.synchronous_setting(key, value)?,
        }
        let written = self.store.commit();
        self.store.records.config = self.store.records.config.map(|_| written);
        Ok(())
    }

    /// Handles `switchover [CANDIDATE] [site SITE] [in SPAN]` and `failover CANDIDATE`.
    pub(super) fn handover(&mut self, planned: bool, rest: &[&str]) -> CommandResult {
        let mut failover = Failover::default();
        if planned {
            failover.leader = self.store.records.leader.as_ref().map(|leader| leader.name.to_string());
        }
        let mut words = rest.iter();
        while let Some(word) = words.next() {
            match *word {
                "in" => {
                    let span = script::duration(words.next().ok_or("in how long?")?)?;
                    failover.scheduled_at = Some(((self.now + span).0 / 1_000_000_000).to_string());
                }
                "from" => failover.leader = words.next().map(ToString::to_string),
                "site" => failover.site = words.next().map(ToString::to_string),
                candidate => failover.candidate = Some(candidate.to_owned()),
            }
        }
        if let (false, Some(named)) = (self.store.settings.failsafe_mode, &failover.candidate) {
            self.confirm_named_leader(named)?;
        }
        if failover.leader.is_none() {
            self.checks.commits.losing = true;
            self.checks.commits.named =
                failover.candidate.as_deref().and_then(|name| NodeName::new(name).ok());
        }
        let revision = self.store.commit();
        self.store.records.failover = Some(Versioned { value: failover, revision });
        Ok(())
    }

    /// Handles `restart NODE [role=ROLE] [if-pending] [below=VERSION]`.
    fn restart(&mut self, name: &NodeName, filters: &[&str]) {
        let find = |key: &str| filters.iter().find_map(|filter| filter.strip_prefix(key));
        let action = RequestedAction::Restart {
            role: find("role=").map(str::to_owned),
            below_version: find("below=").and_then(|version| version.parse().ok()),
            if_pending: filters.contains(&"if-pending"),
            pending: filters.contains(&"pending"),
            timeout: None,
        };
        self.request(name, action);
    }

    /// Ends all faults and repairs what they broke.
    pub(super) fn end_faults(&mut self) {
        self.note_change();
        self.network.cuts.clear();
        self.network.one_way_cuts.clear();
        self.network.traffic_cuts.clear();
        self.store_returns();
        self.watches_lag(Duration::ZERO);
        (self.store.faults.full, self.store.faults.slow) = (false, 0);
        if self.store.settings.pause {
            // Like the verb `resume`.
            self.allow_old_epoch(self.store.longest());
            Arc::make_mut(&mut self.store.settings).pause = false;
        }
        self.store.commit();
        let now = self.now;
        if self.nodes.values().any(super::node::SimNode::is_unfenced) {
            // From now on a fencer can stop this server, but this takes a moment.
            self.allow_old_epoch(self.store.longest());
        }
        for name in self.names().iter() {
            self.end_lingering(name);
            if self.nodes[name].clock.is_broken() {
                self.slew(name, 0);
            }
            let node = self.node(name);
            node.faults.failing_jobs.clear();
            node.faults.slow_jobs.clear();
            node.faults.refused = false;
            (node.server.sickness, node.server.disk.full) = (Sickness::default(), false);
            node.config.withheld.clear();
            node.config.unfit = None;
            node.server.standby.frozen = false;
            node.server.standby.flush_lag = 0;
            node.server.faults.hung = None;
            node.server.faults.suspended = false;
            (node.server.disk.unreadable, node.server.disk.unavailable, node.server.disk.damaged) =
                (false, false, false);
            (
                node.server.standby.replay_paused,
                node.server.standby.unreplayed,
                node.server.faults.foreign_sender,
            ) = (false, 0, None);
            (node.faults.lost_percent, node.faults.wal_delay, node.faults.mishears) =
                (0, Duration::ZERO, false);
            if let Some((_, until, _)) = &mut node.stopped.host {
                *until = now;
            }
            self.wake_up(name);
            self.continue_daemon(name);
            if !self.nodes[name].outside {
                self.start_node(name);
            }
        }
    }
}

/// Returns the settings to replicate from this host. `None` if the name is empty.
fn standby(host: &str) -> Option<StandbyCluster> {
    let host = Some(host.to_owned()).filter(|host| !host.is_empty())?;
    Some(StandbyCluster { host: Some(host), port: 5432, ..StandbyCluster::default() })
}

pub(super) fn known(world: &World, name: &str) -> Result<NodeName, String> {
    let name = NodeName::new(name).map_err(|error| error.to_string())?;
    world.nodes.get(&name).map(|node| node.name.clone()).ok_or_else(|| format!("there is no node {name}"))
}
