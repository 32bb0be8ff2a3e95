//! Removes protections from decisions, only in the simulation: changes what a decision sees, or
//! replaces its steps.

use std::sync::Arc;

use matriarch_config::NodeName;
use matriarch_core::{
    ControlData, DataDirState, Decision, FailsafeReply, Observation, OwnPromise, PeerReply, ProcessState,
    Reason, RunningPostgres, Step, Task, TaskState, Unfinished,
};
use matriarch_dcs::{Epoch, Initialize, Moment, PeerAnswer, RestartPhase, Timeline, WalEnd, Work};

use super::InjectedBug;
use crate::World;

impl World {
    /// Changes the observation according to the injected fault.
    #[allow(clippy::too_many_lines, reason = "one table")]
    pub(crate) fn change_observation(&self, name: &NodeName, seen: &mut Observation) {
        let Some(fault) = self.planted.filter(|_| !self.transcript.quiet) else { return };
        match fault {
            InjectedBug::SilentIsStandby if seen.postgres.running.is_none() => {
                if let DataDirState::Present(control) = &mut seen.storage.data {
                    control.standby_signal = true;
                }
            }
            InjectedBug::UpgradeIgnored => {
                seen.store.view.iter_mut().for_each(|view| Arc::make_mut(view).upgrade = None);
            }
            InjectedBug::TurnIgnored => {
                let record = seen.store.view.as_mut().and_then(|view| Arc::make_mut(view).operation.as_mut());
                if let Some(Work::RollingRestart(restart)) = record.map(|record| &mut record.value.work)
                    && let RestartPhase::Restart(member) = &mut restart.phase
                    && seen.lease.is_none()
                {
                    member.clone_from(name);
                }
            }
            InjectedBug::PromiseForEver => {
                let last = self.nodes[name].saved.voter.as_ref().and_then(|voter| voter.promise.as_ref());
                seen.failsafe.promise =
                    last.map(|last| OwnPromise { leader: last.leader.clone(), until: Moment(u64::MAX) });
            }
            InjectedBug::MajorityOfAnswers if !seen.store.reachable => {
                let answered: Vec<NodeName> = seen
                    .failsafe
                    .answers
                    .iter()
                    .filter(|(_, leave)| leave.reply == FailsafeReply::Promised)
                    .map(|(name, _)| name.clone())
                    .collect();
                if let Some(view) = &mut seen.store.view {
                    Arc::make_mut(view)
                        .failsafe
                        .voters
                        .retain(|voter| voter == name || answered.contains(voter));
                }
            }
            InjectedBug::HungStandbyIgnored => seen.storage.disk.hangs = false,
            InjectedBug::RecordUnseen => seen.failsafe.unconfirmed.clear(),
            // Without voters, the rule of Patroni applies: a candidate needs no votes.
            InjectedBug::VotesUnneeded if seen.lease.is_none() => {
                if let Some(view) = &mut seen.store.view {
                    Arc::make_mut(view).failsafe.voters.clear();
                }
            }
            InjectedBug::RemainsAreData
                if matches!(seen.storage.data, DataDirState::Unfinished(Unfinished::Bootstrap)) =>
            {
                if let Some(dir) = &self.nodes[name].server.dir {
                    seen.storage.data =
                        DataDirState::Present(ControlData { standby_signal: false, ..dir.control() });
                }
            }
            InjectedBug::LagForgotten => {
                Arc::make_mut(&mut seen.settings).failover.maximum_lag = u64::MAX;
            }
            InjectedBug::DamageForgotten => {
                let standby = seen.postgres.running.iter_mut().flat_map(|running| &mut running.standby);
                standby.for_each(|standby| standby.wal_damaged = false);
            }
            InjectedBug::FloorForgotten => seen.postgres.catch_up_to = None,
            InjectedBug::RemnantsForgotten if seen.postgres.process == ProcessState::Leftovers => {
                seen.postgres.process = ProcessState::Gone;
            }
            InjectedBug::EmptyIsNew if seen.storage.data == DataDirState::Empty => {
                if let Some(view) = &mut seen.store.view
                    && matches!(view.initialize, Initialize::Done(_))
                {
                    Arc::make_mut(view).initialize = Initialize::Absent;
                }
            }
            InjectedBug::HungIsHealthy if seen.postgres.silent_since.is_some() => {
                seen.postgres.silent_since = Some(seen.now);
                seen.postgres.frozen = false;
            }
            InjectedBug::IdentityForgotten => {
                if let (DataDirState::Present(control), Some(view)) =
                    (&seen.storage.data, &mut seen.store.view)
                {
                    let same = Initialize::Done(control.system_id);
                    if matches!(view.initialize, Initialize::Done(_)) {
                        Arc::make_mut(view).initialize = same;
                    }
                }
            }
            InjectedBug::FormerLeaderCounts => {
                if let Some(view) = &mut seen.store.view
                    && let Some(sync) = &mut Arc::make_mut(view).sync
                    && let Some(leader) = sync.value.leader.replace("nobody".into())
                {
                    sync.value.standbys.insert(leader);
                }
            }
            InjectedBug::OldAnswerUsed => {
                let key = seen.view().leader.as_ref().map(|key| key.revision);
                seen.leader_host.fencer.iter_mut().for_each(|answer| answer.fenced = answer.fenced.and(key));
            }
            InjectedBug::DetachRequestIgnored => seen.requests.detach = None,
            InjectedBug::RefusalForgotten => seen.sync.refused = None,
            InjectedBug::PrimaryForgotten if seen.postgres.process == ProcessState::Gone => {
                if let DataDirState::Present(control) = &mut seen.storage.data {
                    control.standby_signal = true;
                }
            }
            InjectedBug::ClusterDenied => {
                if let Some(view) = &mut seen.store.view {
                    Arc::make_mut(view).initialize = Initialize::Absent;
                }
            }
            InjectedBug::CheckpointForgotten => {
                if let Some(history) = &mut seen.storage.timelines.leader {
                    history.settled = true;
                }
            }
            InjectedBug::WaitsForLastProcess => seen.postgres.writes_ended = None,
            InjectedBug::PublishedWalIgnored => {
                seen.store.view.iter_mut().for_each(|view| Arc::make_mut(view).status.flushed = None);
            }
            InjectedBug::UnconfirmedWalCounts => {
                seen.store.view.iter_mut().for_each(|view| Arc::make_mut(view).status.confirmed = None);
            }
            _ => {
                falsify_answers(fault, seen);
                seen.postgres.running.iter_mut().for_each(|running| falsify_server(fault, running));
            }
        }
    }

    /// Changes the decision according to the injected fault.
    pub(crate) fn change_decision(&self, name: &NodeName, seen: &Observation, decision: &mut Decision) {
        let Some(fault) = self.planted.filter(|_| !self.transcript.quiet) else { return };
        let was_primary = self.nodes[name].server.dir.as_ref().is_some_and(|dir| !dir.signal);
        match fault {
            InjectedBug::StartsAsPrimary if was_primary => {
                for step in &mut decision.steps {
                    if matches!(step, Step::Begin(Task::StartStandby { .. })) {
                        *step = Step::Begin(Task::RestartInPlace { epoch: Epoch(0), closed: false });
                    }
                }
            }
            InjectedBug::HistoriesAgree => {
                for step in &mut decision.steps {
                    if matches!(step, Step::Begin(Task::Rewind { .. })) {
                        *step = Step::Begin(Task::StartStandby { upstream: None });
                    }
                }
            }
            InjectedBug::AdmitsAtOnce => {
                for step in &mut decision.steps {
                    if let Step::Begin(Task::RestartInPlace { closed, .. }) = step {
                        *closed = false;
                    }
                }
            }
            InjectedBug::HandsOverUnseen if decision.because == Reason::WaitForCandidate => {
                decision.steps = vec![Step::Release { position: None }];
            }
            InjectedBug::TimelineTwice | InjectedBug::PrimaryForgotten => {
                for step in &mut decision.steps {
                    if let Step::Begin(Task::Promote { above, .. }) = step {
                        *above = Timeline(0);
                    }
                }
            }
            InjectedBug::NamesNeverSet => {
                decision.steps.retain(|step| !matches!(step, Step::SetStandbyNames(_)));
            }
            InjectedBug::StalledStandbyKept => decision.memory.sync.unconfirmed.clear(),
            InjectedBug::QuorumNotCarried => decision.memory.sync.placeholder = None,
            InjectedBug::LastWalNotSent if matches!(decision.because, Reason::SendLastWal(_)) => {
                decision.steps = vec![Step::Release { position: None }];
            }
            InjectedBug::RecordAfterNames => {
                decision.steps.retain(|step| !matches!(step, Step::WriteSync { .. }));
            }
            InjectedBug::ReplicaRewrites if decision.because == Reason::RecordsLost => {
                if let Some(id) = self.nodes[name].identity() {
                    decision.steps = vec![Step::WriteInitialize(id), Step::RestoreConfig];
                }
            }
            InjectedBug::ChangedListIgnored if decision.because == Reason::StandbyNamesChanged => {
                decision.steps.clear();
            }
            InjectedBug::RestartOnlyWritten if matches!(decision.because, Reason::Operation(_)) => {
                decision.steps.clear();
                decision.memory.operation.phase.iter_mut().for_each(|phase| phase.task = TaskState::Done);
            }
            InjectedBug::PhaseNeverWritten => {
                decision.steps.retain(|step| !matches!(step, Step::WriteOperation { .. }));
            }
            InjectedBug::ClaimKept => decision.steps.retain(|step| !matches!(step, Step::GiveUpInitialize)),
            InjectedBug::ListAssumed => {
                if let Some(names) = &mut decision.memory.sync.active_names {
                    names.since = Moment(0);
                }
            }
            InjectedBug::CandidateForEver => decision.memory.election.lease_free_since = None,
            InjectedBug::StaysWritable if seen.is_primary() && !seen.holds_lease() => {
                decision.steps.retain(|step| !matches!(step, Step::Begin(Task::Stop(_))));
            }
            _ => {}
        }
    }
}

/// Returns the answers of the other members.
fn answers(seen: &mut Observation) -> impl Iterator<Item = &mut PeerAnswer> {
    Arc::make_mut(&mut seen.peers).values_mut().filter_map(|peer| match &mut peer.answer {
        PeerReply::Answered(_, answer) => Some(answer),
        _ => None,
    })
}

/// Changes the answer of the local server according to the injected fault.
fn falsify_server(fault: InjectedBug, running: &mut RunningPostgres) {
    match fault {
        InjectedBug::HungDiskIgnored => running.progress.blocked_since = None,
        InjectedBug::ClosedPortIgnored => running.progress.no_client_since = None,
        InjectedBug::CheckpointerAssumed => running.is_checkpointer_idle = true,
        InjectedBug::DelayIgnored => running.standby.iter_mut().for_each(|standby| standby.delayed = false),
        _ => {}
    }
}

/// Changes the answers of other members according to the injected fault.
fn falsify_answers(fault: InjectedBug, seen: &mut Observation) {
    match fault {
        InjectedBug::OthersForgotten => {
            let own = seen.postgres.running.as_ref().map(|own| (Some(own.wal_end), Some(own.timeline)));
            for answer in answers(seen) {
                (answer.wal_end, answer.timeline) = own.unwrap_or_default();
            }
        }
        InjectedBug::FormerLeaderHeeded => {
            answers(seen).for_each(|answer| answer.epochs.replicates_from = None);
        }
        InjectedBug::SilenceUnconfirmed => {
            let leader = seen.store.view.as_ref().and_then(|view| Some(view.leader.as_ref()?.epoch));
            answers(seen).for_each(|answer| answer.epochs.silent_leader = leader);
        }
        InjectedBug::WalNotCompared if seen.standby().is_none() => {
            answers(seen).for_each(|answer| answer.wal_end = None);
            seen.store.view.iter_mut().for_each(|view| Arc::make_mut(view).status.flushed = None);
        }
        InjectedBug::DelayIgnored => answers(seen).for_each(|answer| answer.replay.delayed = false),
        InjectedBug::VotesWithReplayed => {
            for end in answers(seen).filter_map(|answer| answer.wal_end.as_mut()) {
                *end = WalEnd::of_standby(end.at_least(), end.at_least(), false);
            }
        }
        InjectedBug::DataUnasked => answers(seen).for_each(|answer| answer.system_id = None),
        _ => {}
    }
}
