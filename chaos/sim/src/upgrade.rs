//! Simulates major upgrades. Checks that a server of the version that the cluster has left never takes writes.

use std::sync::Arc;
use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::operation::{self, UpgradeDuty};
use matriarch_core::{ControlState, ProcessState, ReinitCheck, RequestedAction};
use matriarch_dcs::{
    MajorUpgrade, Operation, Revision, Upgrade, UpgradeAction, UpgradeChange, UpgradeReport, Work,
};

use super::World;
use super::node::SimNode;
use super::operation::with_fault;
use super::random::RandomSequence;
use super::random_script::{after_pauses, is_calm};
use super::script_commands::CommandResult;
use super::server::{SimDataDir, Wal, WalBranch};

/// The new data directory beside the old one.
#[derive(Debug, Clone)]
pub struct LinkedDataDir {
    /// The operation that has built it.
    id: u64,
    /// The WAL of the old data up to the leader's shutdown checkpoint.
    old: Wal,
    new: SimDataDir,
}

impl World {
    /// Handles `upgrade [--check|--all-standbys|--undo|--finish]`.
    pub(super) fn request_upgrade(&mut self, options: &[&str]) -> CommandResult {
        let action = match options {
            [] | ["--all-standbys"] => UpgradeAction::Upgrade,
            ["--check"] => UpgradeAction::Check,
            ["--undo"] => UpgradeAction::Undo,
            ["--finish"] => UpgradeAction::Finish,
            _ => return Err("unknown option".into()),
        };
        let plan = MajorUpgrade { to: 18, ..MajorUpgrade::default() };
        let asked =
            Upgrade { action, plan, all_standbys: options == ["--all-standbys"], ..Upgrade::default() };
        self.begin_upgrade(asked);
        Ok(())
    }

    /// Handles `reindex CANDIDATE`.
    pub(super) fn request_reindex(&mut self, candidate: &str) -> CommandResult {
        let candidate = Some(NodeName::new(candidate).map_err(|error| error.to_string())?);
        self.begin_upgrade(Upgrade { action: UpgradeAction::Reindex, candidate, ..Upgrade::default() });
        Ok(())
    }

    fn begin_upgrade(&mut self, asked: Upgrade) {
        match operation::first_upgrade_phase(&self.store.view(), asked, self.now.0 / 1_000_000) {
            Ok(work) => self.begin_operation(work, None),
            Err(why) => self.say("store", &format!("refused: {why}")),
        }
    }

    /// Does the duty of a member in the open upgrade, and writes its report.
    pub(super) fn do_upgrade_duty(&mut self, name: &NodeName) {
        let open = self.open_operation().filter(|open| matches!(open.work, Work::Upgrade(_)));
        let Some(mut open) = open.filter(|_| self.connected(name) && !self.store.faults.full).cloned() else {
            return;
        };
        let (duty, server) = (operation::upgrade_duty(&self.store.view(), name), &self.nodes[name].server);
        let Work::Upgrade(work) = &mut open.work else { return };
        let done = match duty {
            None | Some(UpgradeDuty::CleanUp) => return,
            Some(UpgradeDuty::Checkpoint) if work.reports.contains_key(name) => return,
            Some(UpgradeDuty::Checkpoint) => Ok(()),
            _ if !server.answers() || server.disk.full => {
                Err("Postgres does not answer, or its disk is full")
            }
            Some(UpgradeDuty::Check) if !server.primary && !server.standby.streaming => {
                Err("Postgres does not stream")
            }
            Some(UpgradeDuty::Link) => self.link_files(name, work),
            Some(UpgradeDuty::Reindex) => {
                work.writers = matriarch_dcs::Writers::Only(name.clone());
                Ok(())
            }
            Some(_) => Ok(()),
        };
        let problems = done.err().map(str::to_owned).into_iter().collect();
        work.reports.insert(name.clone(), UpgradeReport { problems, ..UpgradeReport::default() });
        self.put_operation(open);
    }

    fn link_files(&mut self, name: &NodeName, work: &Upgrade) -> Result<(), &'static str> {
        let leader = work.leader.as_ref().filter(|leader| self.linked(name, leader));
        let bundle = leader.and_then(|leader| self.nodes[leader].server.linked.clone());
        let mut linked = bundle.filter(|it| it.id == work.plan.id).ok_or("the catalogs cannot be fetched")?;
        let server = &mut self.node(name).server;
        if server.dir.as_ref().is_none_or(|dir| dir.wal != linked.old) || server.standby.unreplayed > 0 {
            return Err("the last checkpoint is not that of the leader");
        }
        linked.new.signal = true;
        server.linked = Some(linked);
        Ok(())
    }

    /// Ends the job that runs `pg_upgrade`.
    pub(super) fn end_pg_upgrade(&mut self, name: &NodeName) -> CommandResult {
        let phase = self.daemon(name).memory.operation.phase.as_ref().map(|phase| phase.work.clone());
        let Some(Work::Upgrade(Upgrade { plan, .. })) = phase else {
            return Err("the upgrade has ended".into());
        };
        self.mints += 1;
        let (mint, server) = (self.mints, &mut self.node(name).server);
        let dir = server
            .dir
            .as_mut()
            .filter(|dir| dir.state == ControlState::ShutDown)
            .ok_or("it did not stop cleanly")?;
        let (old, mut wal) = (dir.wal.clone(), dir.wal.clone());
        Arc::make_mut(&mut wal.branches).push(WalBranch { timeline: plan.timeline.0, mint, from: old.end });
        wal.end += 0x100;
        // `pg_upgrade` starts and stops the old server, while the standbys are cut off.
        dir.state = ControlState::InProduction;
        dir.shutdown_checkpoint();
        let new = SimDataDir::new(dir.system_id, wal, ControlState::ShutDown);
        server.linked = Some(LinkedDataDir { id: plan.id, old, new });
        self.checks.upgrades.push(mint);
        Ok(())
    }

    /// Ends the job that puts the new data directory in place.
    pub(super) fn install_upgrade(&mut self, name: &NodeName) -> CommandResult {
        let server = &mut self.node(name).server;
        let old = server
            .dir
            .as_ref()
            .filter(|_| server.process == ProcessState::Gone)
            .ok_or("the old data are in use")?;
        let linked = server.linked.take_if(|linked| linked.old.is_part_of(&old.wal));
        server.dir = Some(linked.ok_or("the linked data directory is gone")?.new);
        Ok(())
    }

    /// Returns the last upgrade in this history. Servers stream from each other only if it is the same.
    pub(super) fn version_of(&self, wal: &Wal) -> Option<u64> {
        self.checks
            .upgrades
            .iter()
            .copied()
            .rfind(|mint| wal.branches.iter().any(|branch| branch.mint == *mint))
    }

    /// Executes [`matriarch_core::Step::WriteUpgrade`].
    pub(super) fn write_upgrade(
        &mut self,
        name: &NodeName,
        (operation, guard): (&Operation, Revision),
        change: &UpgradeChange,
    ) -> CommandResult {
        if change.claim.is_some_and(|claim| claim.after != self.store.records.claimed.0) {
            return self.asks(name, true).map(drop);
        }
        let revision = self.store.revision;
        let written = self.write_operation(name, operation, guard, change.failover.as_ref());
        if self.store.revision != revision
            && self.store.records.operation.as_ref().is_some_and(|it| it.value == *operation)
        {
            self.store
                .records
                .failover
                .take_if(|request| request.value == matriarch_dcs::Failover::default());
            self.store.records.upgrade = Some(change.record.clone());
            change.claim.into_iter().for_each(|claim| _ = self.store.reclaim(claim));
            self.checks.commits.losing |= change.record.undone.is_some();
            self.outcome.counted.insert(if change.failover.is_some() {
                "the undo of an upgrade"
            } else {
                "a major upgrade"
            });
        }
        written
    }

    /// Checks a server that is about to take writes. One of the new version may do so until it has heard of an undo.
    pub(super) fn check_version(&mut self, name: &NodeName) {
        let upgrade = self.store.records.upgrade.as_ref().filter(|upgrade| upgrade.undone.is_none());
        let dir = self.nodes[name].server.dir.as_ref();
        if upgrade.zip(dir).is_some_and(|(upgrade, dir)| dir.wal.timeline() < upgrade.timeline) {
            self.broken(format!("{name} takes writes on the old version after the upgrade"));
        }
    }

    /// Upgrades the old standby as soon as that is possible, as an operator would in the end.
    pub(super) fn finish_upgrade(&mut self) {
        // A store that has lost its records does not say which members are on another version.
        let version = |node: &SimNode| Some(self.version_of(&node.server.dir.as_ref()?.wal));
        let primary = self.nodes.values().find(|node| node.server.writable()).and_then(version);
        let others = self
            .nodes
            .values()
            .filter(|node| version(node).zip(primary).is_some_and(|(own, its)| own != its));
        let others = others.filter(|node| node.daemon.is_some() && self.checks.commits.forgot.is_some());
        for name in others.map(|node| node.name.clone()).collect::<Vec<_>>() {
            let (force, from_leader, consent) = (true, true, ReinitCheck::Unasked);
            self.request(&name, RequestedAction::Reinitialize { force, from_leader, entry: None, consent });
        }
        let is_unfinished = self.store.records.upgrade.as_ref().is_some_and(|it| it.old_standby().is_some());
        if is_unfinished && self.store.records.leader.is_some() {
            let _ = self.operation_verb(&["cancel-operation"]);
            self.run(Duration::from_secs(1));
            let _ = self.request_upgrade(&["--finish"]);
            self.run(Duration::from_secs(3));
        }
    }
}

/// Upgrades the cluster, often with a fault in one of the phases, and then finishes or undoes that.
fn upgrade(sequence: &mut RandomSequence) -> String {
    let asked = ["upgrade", "upgrade --all-standbys"][usize::from(sequence.roll(4) == 0)];
    let then = ["upgrade --finish", "upgrade --undo"][usize::from(sequence.roll(3) == 0)];
    format!("{}\n{}", with_fault(sequence, asked, 1500), with_fault(sequence, then, 700))
}

/// Adds major upgrades to one script in four.
pub(super) fn with_upgrades(script: &str, seed: u64) -> String {
    let mut sequence = RandomSequence::new(seed, 21);
    if is_calm(script) || sequence.roll(4) != 0 {
        return script.to_owned();
    }
    after_pauses(script, &mut sequence, 12, upgrade)
}
