//! Executes the steps of a decision in order, one arm per [`Step`]. If a step fails, the cycle ends.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use matriarch_api::command::CommandReply;
use matriarch_api::command::peers::DetachBody;
use matriarch_api::problem::Kind;
use matriarch_config::NodeName;
use matriarch_core::{
    ReinitCheck, RequestReply, RequestedAction, Step, StopIntent, StopMode, Task, Upstream,
};
use matriarch_dcs::{Lsn, Moment, RestoreSource, StatusRecord, StoreError};
use matriarch_member::context::Context;
use matriarch_member::settings::source;
use matriarch_member::shared::BackupOrder;
use matriarch_postgres::replication::UpstreamChange;
use matriarch_postgres::{conninfo, replication, run_blocking};
use serde_json::json;
use tokio::sync::watch;

use crate::instance::damaged_wal::DamagedWal;
use crate::jobs::archive::standby_conf;
use crate::jobs::{FinishedJob, JobContext, JobEffect};
use crate::node::{Node, timeline_history};

/// Delay before a failed step is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a leader waits for one step. A write to the store may still succeed after that.
const STEP_TIMEOUT: Duration = Duration::from_millis(700);
/// Time limit for reading the position of a standby before it is killed.
const FINAL_STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for the read that shows that the store works.
const STORE_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

impl Node {
    /// Runs the steps of one decision.
    pub(crate) async fn execute(&mut self, steps: &[Step]) {
        self.unblock(steps);
        for step in steps {
            let interrupted = self.interruption(step);
            let done = tokio::select! {
                biased;
                done = self.step(step) => done,
                // `NoteFinalPosition` has its own time limit, and the standby must be killed after it.
                why = interrupted, if *step != Step::NoteFinalPosition => Err(anyhow::anyhow!("{why}; whether it was done is not known yet")),
            };
            if let Err(error) = done {
                // The next cycle observes the new state and decides again.
                let now = Moment::now();
                self.wakeup.at = self.wakeup.at.min(now + RETRY_DELAY);
                let text = format!("{step} failed: {error:#}");
                if self.decisions.log_limit.allows("step", &text, now) {
                    tracing::warn!("{text}");
                }
                self.problems.note(
                    Kind::Execute,
                    Some(&text),
                    "correct the cause; it is tried again automatically",
                );
                return;
            }
        }
        self.problems.clear(Kind::Execute);
    }

    /// Returns when the current step must be interrupted: the lease expired, Postgres ended, the disk hangs, or
    /// the step takes too long. Health checks read the last cycle, so a slow step would make the leader
    /// look dead.
    fn interruption(&self, step: &Step) -> impl Future<Output = &'static str> + use<> {
        let mut lease = self.lease.state.clone();
        // Releasing the lease is not a loss of the lease.
        let leads = lease.borrow().leading().is_some() && !matches!(step, Step::Release { .. });
        let postmaster = self.postgres.instance.postmaster().filter(|_| !self.jobs.expects_end());
        let (probe, settings) = (self.postgres.disk_probe.clone(), Arc::clone(&self.config.settings));
        let needs_disk = matches!(step, Step::Follow(_) | Step::SetStandbyNames(_) | Step::Slots(_));
        async move {
            let expired = async {
                while let Some(held) = { lease.borrow_and_update().leading() } {
                    tokio::select! {
                        () = tokio::time::sleep(Moment::now().until(held.soft)) => {}
                        // If the lease thread ends, another place notices it. Here only the
                        // deadline counts.
                        Ok(()) = lease.changed() => {}
                    }
                }
            };
            let ended = async {
                match postmaster {
                    Some(postmaster) => postmaster.exited().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = expired, if leads => "the leader lease has run out",
                () = tokio::time::sleep(STEP_TIMEOUT), if leads => "it takes too long",
                () = probe.until_hung(&settings), if needs_disk && !leads => "the disk does not answer",
                () = ended => "Postgres has exited",
            }
        }
    }

    /// Reads the store before this node acts against a leader that still has its key. The watch notices a silent store
    /// late, and without the store no other member could lead afterwards.
    fn check_store_before_replacement(&self) -> impl Future<Output = anyhow::Result<()>> + use<> {
        let has_leader = self.store.watched.borrow().view.as_ref().is_some_and(|view| view.leader.is_some());
        let dcs = self.store.dcs.clone();
        async move {
            if has_leader {
                // Limit the wait, because the leader may be back after a late answer.
                tokio::time::timeout(STORE_CHECK_TIMEOUT, dcs.load())
                    .await
                    .context("the store does not answer")??;
            }
            Ok(())
        }
    }

    #[allow(clippy::too_many_lines, reason = "one table")]
    async fn step(&mut self, step: &Step) -> anyhow::Result<()> {
        if !matches!(step, Step::Ask(_) | Step::AskToDetach(_) | Step::AskPartner) {
            tracing::debug!("step: {step}");
        }
        match step {
            Step::ClaimInitialize => {
                let claimed = self.store.dcs.claim_initialize(&self.config.settings.node.name).await?;
                if !claimed {
                    self.decisions.memory.bootstrap.running = false;
                    bail!("another node is creating the cluster");
                }
            }
            Step::WriteInitialize(id) => {
                if !self.store.dcs.write_initialize(*id).await? {
                    bail!("the cluster was initialised with a different system identifier");
                }
            }
            Step::GiveUpInitialize => {
                self.store.dcs.delete_initialize(&self.config.settings.node.name).await?;
            }
            Step::RestoreConfig => self.restore_config().await?,
            Step::Acquire(claim) => {
                let takes_over = self.postgres.takeover.is_pending();
                if takes_over {
                    self.mark_taken_over()?;
                }
                let acquired = self.lease.acquire(*claim).await;
                if takes_over && does_not_lead(&acquired) {
                    source::unmark_managed(&self.config.settings.paths)?;
                }
                if !acquired? {
                    bail!("another node was faster, or has claimed a timeline since: looking again");
                }
                tracing::info!("acquired the leader lease");
                self.expect_smoke_test();
                if takes_over {
                    self.finish_takeover();
                }
                if let Some(held) = self.lease.state.borrow().held {
                    self.store.sync_writes.leader_key_written(held.revision);
                }
                self.wakeup.at = Moment::now();
            }
            Step::RemoveLeader { leader, sync } => {
                // Compare the settings too: with newer ones, the leader's commits may not wait for standbys.
                let config = self.store.watched.borrow().view.as_ref().and_then(|view| view.config.clone());
                let in_force = &self.config.settings.cluster.document;
                let is_newer = config.as_ref().is_some_and(|config| config.value != *in_force);
                let config = config.map(|config| config.revision);
                if is_newer || !self.store.dcs.remove_leader(leader, sync.as_ref(), config).await? {
                    bail!("the leader key, the sync record or the settings have changed: looking again");
                }
                let why = match sync {
                    Some(_) => "its host does not answer, and enough standbys are available to continue",
                    None => "its daemon does not respond, and its fencer has killed Postgres",
                };
                tracing::warn!("deleted the leader key of {}: {why}", leader.name);
            }
            Step::Fence(_) => {
                self.check_store_before_replacement().await?;
                self.members.leader_contact.fencer.fence();
            }
            Step::ClaimTimeline(claim) => {
                if !self.lease.claim(*claim).await? {
                    bail!("another node leads, or has claimed a timeline since: looking again");
                }
            }
            Step::Adopt { .. } => {
                if !self.lease.adopt().await? {
                    bail!("the leader key no longer names this node");
                }
                if let Some(held) = self.lease.state.borrow().held {
                    self.store.sync_writes.leader_key_written(held.revision);
                }
                self.wakeup.at = Moment::now();
            }
            Step::Release { position } => self.release(*position).await?,
            Step::ClearFailover { revision } => {
                // If the request changed meanwhile, the next cycle reads the new one.
                self.store.dcs.clear_failover(Some(*revision)).await?;
            }
            Step::WriteOperation { operation, guard, switchover } => {
                // If the record changed meanwhile, the next cycle reads the new one.
                if self.store.dcs.write_operation(operation, *guard, switchover.as_ref()).await? {
                    tracing::info!("{operation}");
                }
            }
            Step::WriteUpgrade { operation, guard, change } => {
                if self
                    .store
                    .dcs
                    .write_upgrade(&self.config.settings.node.name, (operation, *guard), change)
                    .await?
                {
                    tracing::info!("{operation}");
                }
            }
            Step::Ask(names) => self.members.peers.ask(names, None),
            Step::AskPartner => self.ask_partner(),
            Step::FollowPartner => self.record_partner(true).await?,
            Step::UpdatePartner => self.record_partner(false).await?,
            Step::RecordPromotion => self.record_cluster_promotion()?,
            Step::AskToDetach(names) => {
                let held = self.lease.state.borrow().leading();
                let me = &self.config.settings.node.name;
                let detach_request =
                    held.map(|held| json!(DetachBody { name: me.clone(), epoch: held.epoch }));
                self.members.peers.ask(names, detach_request.as_ref());
            }
            Step::RequestPromises(names) => self.request_promises(names),
            Step::RequestVotes { names, epoch } => {
                self.check_store_before_replacement().await?;
                self.request_votes(names, *epoch);
            }
            Step::ExtendLease { epoch, sent, span, until } => self.extend_lease(*epoch, *sent, *span, *until),
            Step::ReadLeaderHistory(member) => self.read_leader_history(member)?,
            Step::Follow(upstream) => self.follow(upstream.as_ref()).await?,
            Step::Slots(changes) => self.change_slots(changes).await?,
            Step::WriteHistory => self.write_history().await?,
            Step::WriteSync { sync, guard } => self.write_sync(Some(sync), *guard).await?,
            Step::DeleteSync { guard } => self.write_sync(None, Some(*guard)).await?,
            Step::WriteDatabaseMembers { names, guard } => self.write_database_members(names, *guard).await?,
            Step::SetStandbyNames(names) => self.set_standby_names(names).await?,
            Step::TerminateWalSenders(pids) => self.terminate_walsenders(pids).await?,
            // `execute` has begun with these.
            Step::Unblock(_) => {}
            Step::NoteFinalPosition => {
                let status = self.postgres.instance.final_status(&self.config.settings);
                let status = tokio::time::timeout(FINAL_STATUS_TIMEOUT, status).await;
                let status = status.context("Postgres does not answer").flatten();
                let log = |error: &anyhow::Error| tracing::warn!("this standby cannot vote: {error:#}");
                self.postgres.final_status = status.inspect_err(log).ok();
            }
            Step::LockOverwrite { keeps_data, guard } => {
                let locked = self.store.dcs.write_overwrite_lock(
                    Some(&self.config.settings.node.name),
                    *keeps_data,
                    *guard,
                );
                anyhow::ensure!(locked.await?, "another member was faster: looking again");
            }
            Step::UnlockOverwrite { guard } => {
                self.store.dcs.write_overwrite_lock(None, false, *guard).await?;
            }
            Step::Begin(task) => self.begin(task.clone()),
            Step::Cancel => self.cancel(),
            Step::CheckReinit(id) => self.begin_reinit_check(*id),
            Step::Answer(id, reply) => self.answer(*id, reply),
            Step::Exit { code } => self.requests.exit_code = Some(*code),
        }
        Ok(())
    }

    /// Stops the running job and its child processes. If the job would make the server writable,
    /// Postgres is killed too, because a requested promotion continues without the job.
    fn cancel(&mut self) {
        let task = self.jobs.running().map(|job| job.task);
        self.jobs.cancel();
        if matches!(task, Some(Task::ReplaceData { .. })) {
            self.shared.backups.post(BackupOrder::CheckForCopy);
        }
        self.postgres.instance.forget();
        self.wakeup.at = Moment::now();
        if task.is_some_and(|task| task.makes_writable()) {
            self.begin(Task::KillRemnants);
        }
    }

    /// Collects the state that a job needs.
    pub(crate) fn context(&self) -> JobContext {
        let base = Context {
            settings: Arc::clone(&self.config.settings),
            dcs: self.store.dcs.clone(),
            view: self.store.watched.borrow().view.clone().unwrap_or_default(),
            partner: self
                .members
                .partner
                .primary()
                .filter(|_| self.config.settings.cluster.standby_cluster.is_some()),
            postmaster: self.postgres.instance.postmaster(),
            session: self.postgres.instance.session(),
            client: self.members.peers.client(),
            problems: self.problems.clone(),
            leadership: self.lease.state.clone(),
        };
        JobContext {
            base,
            lease: self.lease.clone(),
            directory: self.postgres.instance.disk().last_result().and_then(|found| found.identity),
            progress: self.jobs.progress_sender(),
            has_promotion_failed: self
                .decisions
                .memory
                .last_failure(|task| matches!(task, Task::Promote { .. }))
                .is_some(),
            unchecked_timeline: self.postgres.instance.unchecked_timeline(),
            pgbouncers: self.shared.pgbouncers.clone(),
            refusable: false,
            missing_segment: self.postgres.instance.missing_segment(),
            flushed: self.postgres.instance.last_position(),
            received_wal: self
                .postgres
                .received_wal
                .filter(|_| self.postgres.instance.crashed_at().is_some()),
            released_copy: None,
            untested: self.hooks.smoke_test.holds_clients() || self.config.settings.holds_writes,
            disk_probe: self.postgres.disk_probe.clone(),
            pages: self.postgres.pages.record(),
            check_repository: self.check_repository,
            refresh: Arc::clone(&self.wakeup.refresh),
        }
    }

    /// Starts a job with the current state.
    fn begin(&mut self, task: Task) {
        let refusable = match task {
            Task::Stop(_) => {
                matches!(self.decisions.memory.intent, Some(StopIntent::HandOver { revision: Some(_), .. }))
            }
            Task::Restart { request, .. } => request.is_some() || self.decisions.memory.operation.runs(&task),
            Task::ReplaceData { .. } => true,
            _ => false,
        };
        if matches!(task, Task::UpgradePrimary | Task::ReplaceData { .. }) {
            self.shared.backups.post(BackupOrder::Interrupt);
        }
        let released_copy = (task == Task::ReplaceData { source: RestoreSource::Copy }).then(|| {
            let (reply, released) = watch::channel(None);
            self.shared.backups.post(BackupOrder::ReleaseCopy(reply));
            released
        });
        let context = JobContext { refusable, released_copy, ..self.context() };
        self.jobs.begin(task, context);
    }

    /// Checks in the background if the local copy may be replaced. This asks the leader's server.
    fn begin_reinit_check(&mut self, id: u64) {
        let context = self.context();
        let Some(leader) = context.view.leader.as_ref().map(|leader| leader.name.clone()) else { return };
        // The leader of a standby cluster gets its copy from the partner.
        let leader = match NodeName::new(matriarch_core::PARTNER) {
            Ok(partner) if leader == self.config.settings.node.name => partner,
            _ => leader,
        };
        let entry = self.requests.reinit_entry(id);
        self.requests.reinit_checks.begin(id, leader, entry, context);
        self.requests.set_reinit_check(id, ReinitCheck::Asked);
    }

    /// Releases the leader lease and publishes the last position of this server.
    async fn release(&mut self, position: Option<Lsn>) -> anyhow::Result<()> {
        let status = match position {
            // Keep the known slot positions (as in Patroni).
            Some(position) => {
                let known = self
                    .store
                    .watched
                    .borrow()
                    .view
                    .as_ref()
                    .map(|view| view.status.clone())
                    .unwrap_or_default();
                Some(StatusRecord { optime: Some(position), ..known })
            }
            None => None,
        };
        self.call_back_release().await;
        // Wait for pending writes: an older status would overwrite the last one.
        self.publisher.writes.wait_for_writes(Duration::from_millis(200)).await;
        let held = self.lease.state.borrow().held;
        let (lease, mut state) = (self.lease.clone(), self.lease.state.clone());
        let mut releasing = pin!(lease.release(status));
        let early = tokio::select! {
            biased;
            released = &mut releasing => Some(released),
            _ = state.wait_for(|state| state.held.is_none()) => None,
        };
        // This node is not the leader in that epoch any more, even if the store does not answer.
        if let Some(held) = held {
            self.give_promises_back(held);
        }
        let ours = match early {
            Some(released) => released?,
            None => releasing.await?,
        };
        tracing::info!(
            "{}",
            if ours { "released the leader lease" } else { "the leader lease was no longer ours" }
        );
        self.wakeup.at = Moment::now();
        Ok(())
    }

    fn read_leader_history(&mut self, member: &matriarch_config::NodeName) -> anyhow::Result<()> {
        let view = self.store.watched.borrow().view.clone().unwrap_or_default();
        let epoch = view.leader.as_ref().context("there is no leader")?.epoch;
        let record = view.members.get(member).context("the leader has no member record")?;
        let (host, port) = record
            .conn_url
            .as_deref()
            .and_then(matriarch_dcs::url::postgres_address)
            .context("the leader's conn_url cannot be read")?;
        let (target, recorded) =
            (self.config.settings.remote(&host, port), timeline_history::recorded(&view, member));
        let wal =
            timeline_history::NeededWal::of(&self.postgres.instance, &self.config.settings, &view, member);
        let request =
            timeline_history::HistoryRequest { member: member.clone(), epoch, target, recorded, wal };
        self.postgres.history_reader.begin(request);
        Ok(())
    }

    /// Changes the upstream server, without a restart if possible.
    async fn follow(&mut self, upstream: Option<&Upstream>) -> anyhow::Result<()> {
        let settings = Arc::clone(&self.config.settings);
        let postmaster = self.postgres.instance.postmaster().context("no postmaster is running")?;
        if let Some(upstream) = upstream {
            let logins = settings.logins(upstream);
            let file = settings.paths.pgpass.clone();
            run_blocking(move || conninfo::write_pgpass(&file, &logins.iter().collect::<Vec<_>>())).await?;
        }
        let limits = self.limits().await;
        let conf = standby_conf(&settings, upstream, &limits).await;
        if self.known_upstream().is_none_or(|before| before.as_ref() != upstream) {
            self.note_former_receiver();
        }
        let followed = replication::follow(&settings.paths, &conf, &postmaster, settings.version).await?;
        self.postgres.instance.set_upstream(upstream.cloned());
        if let Some(detach_request) = &mut self.members.peers.detach_request {
            detach_request.detached_at = upstream.is_none().then(Moment::now);
        }
        if followed == UpstreamChange::NeedsRestart {
            self.begin(Task::Restart {
                request: None,
                standby: Some(upstream.cloned()),
                timeout: None,
                closed: false,
            });
        }
        Ok(())
    }

    async fn write_history(&mut self) -> anyhow::Result<()> {
        let timeline = self
            .postgres
            .instance
            .last_status()
            .map(|(_, server_status)| server_status.timeline)
            .context("Postgres does not answer")?;
        let known = self
            .store
            .watched
            .borrow()
            .view
            .as_ref()
            .and_then(|view| view.history.clone())
            .unwrap_or_default();
        let cause = self.shared.last_leader.borrow().cause();
        let rows = timeline_history::history_rows(
            &self.config.settings.paths,
            timeline,
            &known,
            self.config.settings.node.name.as_str(),
            cause.as_deref(),
            self.config.settings.cluster.max_timelines_history,
        )?;
        if rows != known
            || self.store.watched.borrow().view.as_ref().is_some_and(|view| view.history.is_none())
        {
            let held = self.lease.state.borrow().held.context("this node does not lead")?;
            if !self.store.dcs.write_history(&rows, held.epoch).await? {
                bail!(
                    "the leader key is no longer from this epoch: only the current leader may write the history"
                );
            }
        }
        Ok(())
    }

    async fn restore_config(&mut self) -> anyhow::Result<()> {
        let revision =
            self.store.watched.borrow().view.as_ref().and_then(|view| Some(view.config.as_ref()?.revision));
        // The last document may have been deleted before a cycle read it.
        let last = self.store.watched.borrow().config.clone().or_else(|| self.config.document.clone());
        let document = last.unwrap_or_else(|| self.config.settings.node.first_document());
        // If another node has written a configuration first, that one stays.
        self.store.dcs.write_config(&document, revision).await?;
        Ok(())
    }

    fn answer(&mut self, id: u64, reply: &RequestReply) {
        let Some((request, answer)) = self.requests.remove(id) else { return };
        let unfiltered = matches!(
            request.action,
            RequestedAction::Restart { role: None, below_version: None, if_pending: false, .. }
        );
        let reply = match reply {
            RequestReply::ConditionsNotMet if unfiltered => CommandReply::text(
                503,
                "there is no running Postgres to restart: it is started automatically as soon as possible, \
                 and matriarchctl why says what it waits for",
            ),
            RequestReply::ConditionsNotMet => CommandReply::text(503, "restart conditions are not satisfied"),
            RequestReply::Busy => {
                let task = self.jobs.running().map_or_else(String::new, |job| job.task.to_string());
                CommandReply::text(503, format!("{task} already in progress"))
            }
            RequestReply::NoLeader => CommandReply::text(503, "Cluster has no leader, can not reinitialize"),
            RequestReply::IamLeader => CommandReply::text(503, "I am the leader, can not reinitialize"),
            RequestReply::Refused(why) => CommandReply::text(503, format!("can not reinitialize: {why}")),
            RequestReply::Started => CommandReply::text(200, "reinitialize started"),
            RequestReply::Restarted => CommandReply::text(200, "restarted successfully"),
            RequestReply::RestartFailed => CommandReply::text(503, "restart failed"),
            RequestReply::StillStarting => CommandReply::text(503, "postgres is still starting"),
        };
        // The client may have closed the connection.
        let _ = answer.send(reply);
    }
}

/// Returns true if this node certainly did not get the lease. If the answer of the store was lost, it
/// may be the leader.
fn does_not_lead(acquired: &anyhow::Result<bool>) -> bool {
    match acquired {
        Ok(won) => !won,
        Err(error) => !matches!(error.downcast_ref(), Some(StoreError::Unknown(_))),
    }
}

/// Updates the node with the result of a job.
pub fn apply_job_result(node: &mut Node, done: &FinishedJob) {
    if matches!(done.task, Task::ReplaceData { .. }) {
        node.shared.backups.post(BackupOrder::CheckForCopy);
    }
    match &done.result {
        // The checkpoint changed `pg_control`.
        Ok(JobEffect::Unchanged) if done.task == Task::Checkpoint => node.postgres.instance.invalidate(),
        Ok(JobEffect::Unchanged | JobEffect::NotStopped(_)) => {}
        Ok(JobEffect::Started(postmaster, upstream) | JobEffect::Starting(postmaster, upstream)) => {
            node.postgres.received_wal = None;
            node.postgres.logical_slots.tries.clear(&node.problems);
            // A standby that restarted may have kept an upstream that was not known. Then read it.
            node.postgres.instance.note_start(Arc::clone(postmaster), upstream.clone().map(Some));
            Arc::make_mut(&mut node.config.settings).read_address();
            // The server may have been started with older settings.
            node.config.must_apply = true;
            // A start applies all parameters, so check again which ones wait for a restart.
            node.config.pending_check_at = Moment::default();
        }
        Ok(JobEffect::Promoted) => node.postgres.instance.set_upstream(None),
        Ok(JobEffect::Stopped) if done.task == Task::Stop(StopMode::Handover) => {
            node.postgres.instance.note_stop();
        }
        Ok(JobEffect::Stopped) => node.postgres.instance.note_end(true),
        Ok(JobEffect::DataReplaced) => {
            node.postgres.received_wal = None;
            node.postgres.instance.damaged_wal = None;
            node.postgres.instance.note_end(true);
            node.shared.upkeep.new_entry.notify_one();
        }
        // These tasks do not affect the server.
        Err(_) if matches!(done.task, Task::Checkpoint | Task::SendWal { .. }) => {}
        // The state is unknown: observe it again.
        Err(error) => {
            if let Some(damage) = error.downcast_ref::<DamagedWal>() {
                node.postgres.instance.damaged_wal = Some(damage.clone());
            }
            node.postgres.instance.note_failed_job();
            node.postgres.wal_end.forget();
        }
    }
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_takeover_is_only_certain_if_the_store_has_answered() {
        let failed = |error: StoreError| Err::<bool, _>(error).context("acquiring the leader lease");
        assert!(!does_not_lead(&Ok(true)));
        assert!(does_not_lead(&Ok(false)));
        assert!(does_not_lead(&failed(StoreError::Unreachable("refused".into()))));
        assert!(!does_not_lead(&failed(StoreError::Unknown("no answer".into()))));
    }
}
