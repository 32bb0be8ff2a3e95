//! Simulates a cluster and its partner, each with its own store and members. In each of them, the host `far` mirrors
//! the server of the other one that a connection would reach.
//!
//! Beside the rules of each cluster, it checks that the cluster which was promoted last never gives way by itself, and
//! that two primaries end within `ttl` once they can reach each other.

mod switchover;

use std::sync::Arc;
use std::time::Duration;

use matriarch_config::{ClusterSwitchover, Generations, NodeName};
use matriarch_core::{ProcessState, Reason};
use matriarch_dcs::Moment;

use super::World;
use super::node::SimNode;
use super::random::RandomSequence;
use super::script;

const SIDES: [&str; 2] = ["east", "west"];
/// Time in which both clusters must recover after all faults have ended.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);
/// Number of faults and commands of one simulation.
const EVENTS: u64 = 10;

/// What the servers of the other cluster tell beside their role.
#[derive(Debug, PartialEq)]
pub struct PartnerView {
    pub generations: Generations,
    /// True if most of them answer.
    pub has_majority: bool,
}

/// A cluster and its partner.
#[derive(Debug)]
pub struct TwoClusters {
    sides: [World; 2],
    far: NodeName,
    random: RandomSequence,
    is_linked: bool,
    /// The cluster that an operator has promoted last. `None` after it was demoted by hand.
    leading: Option<usize>,
    /// Since when both take writes, although the replaced one can reach the other.
    both_since: Option<Moment>,
    /// False to check the simulation itself: a promotion then begins no generation.
    records_promotions: bool,
    /// Number of promotions.
    pub promotions: u64,
    /// Number of times that a cluster has found by itself that it was replaced.
    pub returns: u64,
    /// The switchovers between the two.
    pub switchovers: switchover::Switchovers,
}

impl TwoClusters {
    /// Plays the random faults of this seed, ends them, and waits until one cluster follows the other.
    #[must_use]
    pub fn play(seed: u64, is_told: bool) -> Self {
        let mut pair = Self::new(seed, is_told);
        pair.play_to_end();
        pair
    }

    /// Returns the rules that were broken, one sentence each.
    #[must_use]
    pub fn violations(&self) -> Vec<String> {
        let sides = SIDES.iter().zip(&self.sides);
        sides
            .flat_map(|(name, side)| side.outcome.violations.iter().map(move |why| format!("{name}: {why}")))
            .collect()
    }

    /// Returns what has happened in each cluster.
    #[must_use]
    pub fn transcript(&self) -> String {
        let told =
            |(name, side): (&&str, &World)| format!("---- {name}\n{}\n", side.transcript.lines.join("\n"));
        SIDES.iter().zip(&self.sides).map(told).collect()
    }

    fn new(seed: u64, is_told: bool) -> Self {
        let mut random = RandomSequence::new(seed, 5);
        let is_large = random.roll(2) == 0;
        let settings = format!(
            "set partner=far\nset ttl={}\nset synchronous_mode={}\nset failsafe_mode={}",
            random.pick(&["10", "30"]),
            random.pick(&["quorum", "quorum", "on", "off"]),
            random.pick(&["true", "false"])
        );
        let (replica, empty) = if is_large { ("n3=replica@1/500", "n3=empty") } else { ("", "") };
        let scripts = [
            format!(
                "cluster n1=primary@1/500 n2=replica@1/500 {replica} far=outside@1/500\nrestart-as-standby far"
            ),
            format!("cluster n1=empty n2=empty {empty} far=outside@1/500 standby=far"),
        ];
        let mut sides = [seed, !seed].map(|seed| World::new(Some(seed)));
        let mut now = sides[0].now;
        for (side, script) in sides.iter_mut().zip(scripts) {
            (side.now, side.transcript.mute) = (now, !is_told);
            script::run(&format!("{script}\n{settings}"), side).expect("a valid script");
            now = side.now;
        }
        // Two promotions never create the same history.
        sides[1].mints += 1_000_000;
        let far = NodeName::new("far").expect("a name");
        let (is_linked, leading, records_promotions) = (true, Some(0), true);
        Self {
            sides,
            far,
            random,
            is_linked,
            leading,
            both_since: None,
            records_promotions,
            promotions: 0,
            returns: 0,
            switchovers: switchover::Switchovers::default(),
        }
    }

    fn play_to_end(&mut self) {
        self.run(Duration::from_secs(15));
        for _ in 0..EVENTS {
            self.random_event();
            let longest = [300, 3000, 15_000, 70_000][self.roll(4)];
            let pause = Duration::from_millis(self.random.roll(longest));
            self.run(pause);
        }
        if self.violations().is_empty() {
            self.converge();
        }
    }

    fn roll(&mut self, below: usize) -> usize {
        usize::try_from(self.random.roll(below as u64)).unwrap_or(0)
    }

    fn random_event(&mut self) {
        let (side, node) = (self.roll(2), self.random.pick(&["n1", "n2", "n3"]));
        let standby = (0..2).find(|side| self.is_standby(*side));
        match (self.roll(17), standby) {
            (14.., Some(standby)) => self.begin_switchover(1 - standby),
            (0 | 1, _) => self.set_link(!self.is_linked),
            (2, _) => self.on_each_host(side, "kill"),
            (3, _) => self.on_each_host(side, "start"),
            (4 | 5, Some(standby)) => {
                // The operator believes that the other site is lost, and may be wrong.
                match self.roll(3) {
                    0 => self.on_each_host(1 - standby, "kill"),
                    1 => self.set_link(false),
                    _ => {}
                }
                self.promote(standby);
            }
            (6, Some(standby)) => {
                self.demote(1 - standby);
                let pause = Duration::from_millis(self.random.roll(3000));
                self.run(pause);
                self.promote(standby);
            }
            (7, _) => self.command(side, &["kill", node]),
            (8, _) => {
                let fault = self.random.pick(&["kill-daemon", "kill-postmaster", "partition"]);
                self.command(side, &[fault, node]);
            }
            (9, _) => self.command(side, &["switchover"]),
            (10, _) => self.command(side, &["store", "down"]),
            _ => {
                self.set_link(true);
                self.command(side, &["end-faults"]);
            }
        }
    }

    /// Executes a line of a script. One that does not fit the state does nothing.
    fn command(&mut self, side: usize, words: &[&str]) {
        self.sides[side].say(">", &words.join(" "));
        _ = self.sides[side].verb(words);
        self.mirror(side);
    }

    fn on_each_host(&mut self, side: usize, verb: &str) {
        for node in ["n1", "n2", "n3"] {
            self.command(side, &[verb, node]);
        }
    }

    fn set_link(&mut self, is_linked: bool) {
        self.is_linked = is_linked;
        for side in 0..2 {
            self.sides[side]
                .say(">", if is_linked { "the sites are linked" } else { "the sites are cut apart" });
            self.mirror(side);
        }
    }

    fn is_standby(&self, side: usize) -> bool {
        self.sides[side].store.settings.standby_cluster.is_some()
    }

    fn generations(&self, side: usize) -> &Generations {
        &self.sides[side].store.settings.generations
    }

    /// `promote-cluster`, which needs the store and a leader that runs.
    fn promote(&mut self, side: usize) {
        let world = &mut self.sides[side];
        let runs =
            world.store.records.leader.as_ref().is_some_and(|it| world.nodes[&it.name].server.answers());
        if !world.store.up || !runs || world.store.settings.standby_cluster.is_none() {
            return;
        }
        self.promotions += 1;
        self.switchovers.end();
        let members = world.nodes.values().filter(|node| node.daemon.is_some());
        let timeline = members.filter_map(SimNode::timeline).fold(world.store.records.claimed.1, Ord::max);
        let before = Arc::clone(&world.store.settings);
        let now = format!("2027-01-01T00:00:{:02}Z", self.promotions).parse().unwrap_or_default();
        let settings = Arc::make_mut(&mut world.store.settings);
        settings.standby_cluster = None;
        ClusterSwitchover::write(None, &mut settings.document);
        if self.records_promotions {
            settings.generations =
                Generations::after_change(&before, settings, (timeline.0, SIDES[side]), now);
        } else {
            // Otherwise the leader would add the generation.
            let daemons = world.nodes.values_mut().filter_map(|node| node.daemon.as_mut());
            daemons.for_each(|daemon| daemon.memory.partner.as_standby = None);
        }
        world.store.records.config = Some(world.store.commit());
        world.say(">", "promote-cluster");
        self.leading = Some(side);
        self.command(side, &["wait", "0s"]);
    }

    /// `demote-cluster`, which needs the store.
    fn demote(&mut self, side: usize) {
        if self.sides[side].store.up {
            self.leading.take_if(|leading| *leading == side);
            self.command(side, &["set", "standby=far"]);
        }
    }

    /// Advances the time of both clusters, event by event.
    fn run(&mut self, span: Duration) {
        let end = self.sides[0].now + span;
        loop {
            let due = (0..2).filter_map(|side| Some((self.sides[side].next_event()?, side))).min();
            let Some((at, side)) = due.filter(|(at, _)| *at <= end) else { break };
            self.sides.iter_mut().for_each(|world| world.now = world.now.max(at));
            let was_standby = self.is_standby(side);
            self.sides[side].event();
            self.returns += u64::from(!was_standby && self.is_standby(side));
            self.mirror(side);
            self.check();
            self.continue_switchover(side);
        }
        self.sides.iter_mut().for_each(|world| world.now = end);
    }

    /// Shows the other cluster what it can reach of this one: a primary, or else a standby.
    fn mirror(&mut self, side: usize) {
        let [east, west] = &mut self.sides;
        let (from, to) = if side == 0 { (east, west) } else { (west, east) };
        if from.store.settings.standby_cluster.is_some() {
            // It has been replaced, or an operator has demoted it. The other cluster may lack its last commits.
            self.switchovers.owe(side, std::mem::take(&mut from.checks.commits.promised));
        }
        let answering =
            || from.nodes.values().filter(|node| !node.outside && node.up && node.server.answers());
        let primary = answering().filter(|node| node.server.primary).max_by_key(|node| node.timeline());
        let has_majority = 2 * answering().count() >= from.nodes.len();
        let reached = primary.or_else(|| answering().next()).filter(|_| self.is_linked);
        let (far, is_up) = (&to.nodes[&self.far], reached.is_some());
        let Some(node) = reached else {
            if far.up {
                to.node(&self.far).up = is_up;
                to.settle();
            }
            return;
        };
        let settings = node.daemon.as_ref().map_or(&from.store.settings, |daemon| &daemon.settings);
        let generations = if settings.standby_cluster.is_none() {
            settings.generations.clone()
        } else {
            Generations::default()
        };
        to.partner_cluster = Some(PartnerView { generations, has_majority });
        let state = |node: &SimNode| {
            (node.up, node.server.primary, node.server.dir.as_ref().map(|dir| (dir.wal.clone(), dir.settled)))
        };
        if state(far) != state(node) {
            let far = to.node(&self.far);
            (far.up, far.server.process) = (is_up, ProcessState::Postmaster);
            (far.server.primary, far.server.dir) = (node.server.primary, node.server.dir.clone());
            to.settle();
        }
    }

    fn check(&mut self) {
        let Some(leading) = self.leading else { return };
        if self.is_standby(leading) {
            self.sides[leading]
                .broken("it was promoted last, and has given way to the other cluster".to_owned());
        }
        let is_ordered = self.generations(leading).is_after(self.generations(1 - leading));
        let both_write = self.sides.iter().all(|side| side.writers() > 0);
        // Two clusters that were both promoted, each without knowing of the other, wait for an operator.
        let is_known = is_ordered || !self.records_promotions;
        if !(both_write && self.is_linked && is_known && self.reaches_partner(1 - leading)) {
            self.both_since = None;
            return;
        }
        let replaced = &mut self.sides[1 - leading];
        if replaced.now.since(*self.both_since.get_or_insert(replaced.now)) > replaced.store.settings.ttl {
            replaced
                .broken("it was replaced, reaches its partner, and still takes writes after ttl".to_owned());
        }
    }

    /// True if no primary of this cluster is cut off from the partner.
    fn reaches_partner(&self, side: usize) -> bool {
        let world = &self.sides[side];
        let mut primaries = world.nodes.values().filter(|node| !node.outside && node.server.writable());
        primaries.all(|node| world.linked(&node.name, &self.far))
    }

    /// Does what the members of a cluster ask for: `reinit`, `demote-cluster`, or a start without the partner.
    fn follow_advice(&mut self, side: usize) {
        let reason = |node: &SimNode| Some((node.name.clone(), node.daemon.as_ref()?.cycle.reason.clone()?));
        for (name, reason) in self.sides[side].nodes.values().filter_map(reason).collect::<Vec<_>>() {
            match reason {
                Reason::CannotRejoin(why) if why.contains("matriarchctl reinit") => {
                    self.command(side, &["reinit", name.as_str(), "force"]);
                }
                Reason::WaitForPartner(why)
                    if why.contains("partner_cluster=") && self.leading == Some(side) =>
                {
                    self.command(side, &["set", "partner="]);
                    self.run(Duration::from_secs(5));
                    self.command(side, &["set", "partner=far"]);
                }
                Reason::WaitForPartner(why)
                    if why.contains("demote-cluster") && self.leading == Some(side) =>
                {
                    self.demote(1 - side);
                }
                _ => {}
            }
        }
    }

    /// Ends all faults, and does what the messages ask of an operator, once a minute.
    fn converge(&mut self) {
        self.switchovers.is_calm = true;
        self.set_link(true);
        (0..2).for_each(|side| self.command(side, &["end-faults"]));
        for second in 1..=RECOVERY_TIMEOUT.as_secs() {
            if self.is_standby(0) != self.is_standby(1)
                && self.sides.iter().all(|it| it.why_unhealthy().is_none())
            {
                return;
            }
            self.run(Duration::from_secs(1));
            if second % 60 != 0 {
                continue;
            }
            match self.leading {
                None => {
                    self.promote(0);
                    if self.leading.is_none() {
                        self.promote(1);
                    }
                }
                Some(leading) if !self.generations(leading).is_after(self.generations(1 - leading)) => {
                    self.demote(1 - leading);
                }
                Some(_) => {}
            }
            self.sides.iter_mut().for_each(World::name_new_leader);
            (0..2).for_each(|side| self.follow_advice(side));
        }
        let why =
            self.sides.iter().find_map(World::why_unhealthy).unwrap_or_else(|| "none follows".to_owned());
        self.sides[0].broken(format!("the two clusters have not come together: {why}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_promoted_cluster_keeps_its_commits_and_the_other_one_follows() {
        let (mut returns, mut taken_over, mut withdrawn) = (0, 0, 0);
        // These seeds have a cluster without a leader, a standby that waits, or a partner that has diverged.
        for seed in (0..100).chain([653, 9103, 19023, 20088, 76495]) {
            let pair = TwoClusters::play(seed, false);
            assert_eq!(pair.violations(), [""; 0], "cargo sim --two-clusters --seed {seed}");
            returns += pair.returns;
            (taken_over, withdrawn) =
                (taken_over + pair.switchovers.taken_over, withdrawn + pair.switchovers.withdrawn);
        }
        assert!(taken_over > 20 && withdrawn > 2, "{taken_over} switchovers, {withdrawn} withdrawals");
        assert!(returns > 20, "only {returns} clusters have found that they were replaced");
    }

    #[test]
    fn a_promotion_without_a_generation_is_found() {
        let is_found = (0..20).any(|seed| {
            let mut pair = TwoClusters { records_promotions: false, ..TwoClusters::new(seed, false) };
            pair.play_to_end();
            pair.violations().iter().any(|why| why.contains("still takes writes"))
        });
        assert!(is_found);
    }
}
