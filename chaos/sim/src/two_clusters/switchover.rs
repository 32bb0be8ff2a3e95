//! Plays `switchover --to-cluster` with the rules of the daemon, and may kill either leader at each stage. A switchover
//! must lose no promised commit, and only one of the two clusters may be promoted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use matriarch_config::{ClusterSwitchover, NodeName, SwitchoverOffer};
use matriarch_core::cluster_switchover::{Answers, Duty, SwitchoverStep};
use matriarch_dcs::{Lsn, Moment};

use super::TwoClusters;
use crate::World;
use crate::node::SimNode;
use crate::server::Wal;

/// The shortest time between two tries of a leader.
const PAUSE: Duration = Duration::from_millis(100);

/// The state of the switchovers, and how they have ended.
#[derive(Debug, Default)]
pub struct Switchovers {
    /// The cluster that hands over, and its promised commits. `None` after any promotion.
    owed: Option<(usize, Vec<Wal>)>,
    due: [Moment; 2],
    /// The leader of each cluster with the start of its daemon, and since when it has seen the partner lack WAL.
    lacks_since: [Option<(NodeName, Moment, Option<Moment>)>; 2],
    /// True after the last fault.
    pub(super) is_calm: bool,
    pub taken_over: u64,
    pub withdrawn: u64,
}

impl Switchovers {
    pub(super) fn owe(&mut self, side: usize, commits: Vec<Wal>) {
        if let Some((_, all)) = self.owed.as_mut().filter(|(from, _)| *from == side) {
            all.extend(commits);
        }
    }

    pub(super) fn end(&mut self) {
        self.owed = None;
    }
}

fn answering(world: &World) -> impl Iterator<Item = &SimNode> {
    world.nodes.values().filter(|node| !node.outside && node.up && node.server.answers())
}

impl TwoClusters {
    /// The command, which needs a leader that takes writes and a partner that answers and follows it.
    pub(super) fn begin_switchover(&mut self, side: usize) {
        let follows = self.generations(side) == self.generations(1 - side)
            && answering(&self.sides[1 - side]).any(|node| node.server.standby.streaming)
            && self.sides[1 - side].writers() == 0;
        let (is_demoted, world) = (self.is_standby(side), &mut self.sides[side]);
        let leader = world.store.records.leader.as_ref().map(|leader| leader.name.clone());
        let Some(leader) = leader.filter(|name| world.nodes[name].server.writable()) else { return };
        if is_demoted || !world.store.up || !self.is_linked || !follows {
            return;
        }
        let confirming = world.store.records.sync.iter().flat_map(|sync| sync.value.standbys.clone());
        let mut standbys: BTreeSet<String> =
            world.store.records.members.keys().map(ToString::to_string).chain(confirming).collect();
        standbys.remove(leader.as_str());
        let own = ClusterSwitchover {
            primary: leader.to_string(),
            standbys: Vec::from_iter(standbys),
            ..ClusterSwitchover::default()
        };
        world.say(">", "switchover --to-cluster");
        let settings = Arc::make_mut(&mut world.store.settings);
        settings.document = serde_json::json!({});
        ClusterSwitchover::write(Some(&own), &mut settings.document);
        self.switchovers.owed = Some((side, Vec::new()));
        self.demote(side);
        self.disturb();
    }

    /// One of the faults that hit a switchover hardest, or none.
    fn disturb(&mut self) {
        let side = self.roll(2);
        let leader = self.sides[side].store.records.leader.as_ref().map(|leader| leader.name.to_string());
        match (self.roll(8), leader) {
            _ if self.switchovers.is_calm => {}
            (0, Some(leader)) => self.command(side, &["kill", &leader]),
            (1, Some(leader)) => self.command(side, &["kill-daemon", &leader]),
            (2, _) => self.set_link(false),
            _ => {}
        }
    }

    /// Lets the leader of this cluster try its next step.
    pub(super) fn continue_switchover(&mut self, side: usize) {
        let now = self.sides[side].now;
        if now < self.switchovers.due[side] || !self.is_standby(side) {
            return;
        }
        self.switchovers.due[side] = now + PAUSE;
        let Some(step) = self.next_step(side) else { return };
        self.sides[side].say(">", &format!("the leader decides: {step:?}"));
        let settings = Arc::make_mut(&mut self.sides[side].store.settings);
        match step {
            SwitchoverStep::Offer(_, offered) => {
                ClusterSwitchover::write(Some(&offered), &mut settings.document);
                self.command(side, &["set", "standby=far"]);
            }
            SwitchoverStep::Withdraw(_) => {
                self.switchovers.withdrawn += 1;
                self.finish(side);
            }
            SwitchoverStep::TakeOver(_, generations) => {
                settings.generations = generations;
                self.switchovers.taken_over += 1;
                self.finish(side);
            }
        }
        self.disturb();
    }

    /// Promotes this cluster, and checks that it may be.
    fn finish(&mut self, side: usize) {
        let (owed, is_alone) = (self.switchovers.owed.take(), self.is_standby(1 - side));
        let world = &mut self.sides[side];
        let leader = world.store.records.leader.as_ref().map(|leader| &world.nodes[&leader.name]);
        let wal = leader.and_then(|leader| leader.server.dir.as_ref()).map(|dir| dir.wal.clone());
        // If nothing is owed, an operator has promoted a cluster meanwhile.
        if let Some((_, commits)) = owed {
            if !is_alone {
                world.broken("a switchover has promoted both clusters".to_owned());
            }
            if let Some(lost) =
                commits.iter().find(|commit| !wal.as_ref().is_some_and(|wal| commit.is_part_of(wal)))
            {
                world.broken(format!("a switchover promotes it without the commit at {}", Lsn(lost.end)));
            }
        }
        self.promote(side);
        if !is_alone {
            // Each was promoted without knowing of the other, so an operator chooses.
            let is_replaced = self.generations(1 - side).is_after(self.generations(side));
            self.leading = Some(if is_replaced { 1 - side } else { side });
        }
    }

    fn next_step(&mut self, side: usize) -> Option<SwitchoverStep> {
        let (world, partner) = (&self.sides[side], &self.sides[1 - side]);
        let me = &world.store.records.leader.as_ref()?.name;
        let daemon = world.nodes[me].daemon.as_ref().filter(|daemon| daemon.lease.held.is_some())?;
        let (view, settings) = (daemon.store.view.as_ref()?, &daemon.settings);
        // The write needs the store, and its guard the present settings.
        let revision = view.config.as_ref().map(|config| config.revision);
        if !world.store.up || !daemon.store.reachable || revision != world.store.records.config {
            return None;
        }
        let is_reached = self.is_linked && world.linked(me, &self.far);
        let servers = || answering(partner).filter(|_| is_reached);
        let has_partner_primary = servers().any(|node| node.server.primary);
        let offers = servers().filter_map(|node| {
            let theirs = &node.daemon.as_ref()?.settings;
            Some(SwitchoverOffer {
                generations: theirs.generations.clone(),
                wal_end: theirs.switchover()?.wal_end,
                timeline: theirs.switchover()?.timeline,
            })
        });
        let offers = offers.filter(|offer| offer.is_current(&settings.generations) && !has_partner_primary);
        let offer = offers.max_by_key(|offer| offer.wal_end);
        let duty = Duty::of(settings, offer.is_some())?;
        let members =
            world.nodes.values().filter(|node| node.daemon.is_some() && world.linked(me, &node.name));
        let answers = Answers {
            now: world.now,
            members: members.map(|node| (node.name.to_string(), node.answer(world.now))).collect(),
            has_partner_primary,
            partner_wal_end: servers().filter_map(SimNode::running_position).max().unwrap_or_default(),
            offer,
        };
        let memory = &mut self.switchovers.lacks_since[side];
        memory.take_if(|(name, started, _)| (&*name, *started) != (me, daemon.started));
        let (.., lacks_since) = memory.get_or_insert((me.clone(), daemon.started, None));
        duty.next_step((me, view, settings), &answers, lacks_since).ok()
    }
}
