//! Executes the commands of the REST server. Commands for the store are executed here, commands for
//! Postgres are sent to the node's loop.

mod approvals;
pub(crate) mod member_secret;
mod patch_config;
mod switchover;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use api::client::RestClient;
use api::command::{CommandReply, PendingCommand, RestCommand};
use api::status::{NodeStatus, PostgresRole, PostgresState, WalPosition};
use dcs::{ClusterView, Dcs, Lsn, Moment, StoreError, WatchedView};
use serde_json::Value;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::jobs::quarantine_worker::QuarantineTask;
use crate::lease::LeaseState;
use crate::log::retries::Retries;
use crate::node::failsafe::{PromiseRefusal, PromiseRequest, Promises};

pub use approvals::RecordLocations;
pub use patch_config::ConfigTrial;

/// The parts that REST commands need.
pub struct CommandQueue {
    /// The store.
    pub dcs: Dcs,
    /// The watched view of the store.
    pub seen: watch::Receiver<WatchedView>,
    /// The status of this node.
    pub status: watch::Receiver<Arc<NodeStatus>>,
    /// HTTP client for the other members.
    pub client: RestClient,
    /// Commands from the REST server.
    pub inbox: mpsc::Receiver<PendingCommand>,
    /// Sends commands to the node's loop.
    pub to_node: mpsc::Sender<PendingCommand>,
    /// Sends work to the quarantine worker.
    pub quarantine_tasks: mpsc::Sender<QuarantineTask>,
    /// Promises of this node in failsafe mode.
    pub promises: Arc<Promises>,
    /// State of the leader lease.
    pub lease: watch::Receiver<LeaseState>,
    /// The quarantine and the audit log.
    pub records: RecordLocations,
    /// Tests new settings before they are written.
    pub trial: Option<ConfigTrial>,
    /// The work that fails on this node.
    pub retries: Retries,
}

impl CommandQueue {
    /// Executes commands until the inbox is closed, then waits for open ones.
    pub async fn run(mut self) {
        let runner = CommandRunner {
            dcs: self.dcs,
            seen: self.seen,
            status: self.status,
            client: self.client,
            promises: self.promises,
            lease: self.lease,
            records: self.records,
            quarantine_tasks: self.quarantine_tasks,
            trial: self.trial,
            retries: self.retries,
        };
        let mut running = JoinSet::new();
        loop {
            tokio::select! {
                pending = self.inbox.recv() => match pending {
                    None => break,
                    Some(pending) if is_for_the_node(&pending.command) => {
                        // If the queue is full, the client gets an error. Waiting would block all
                        // other clients.
                        let _ = self.to_node.try_send(pending);
                    }
                    Some(pending) => {
                        let runner = runner.clone();
                        running.spawn(async move {
                            let reply = runner.perform(pending.command).await;
                            // The client may have closed the connection. The command is still
                            // executed.
                            let _ = pending.answer.send(reply);
                        });
                    }
                },
                Some(_) = running.join_next() => {}
            }
        }
        while running.join_next().await.is_some() {}
    }
}

fn is_for_the_node(command: &RestCommand) -> bool {
    match command {
        RestCommand::Restart(_)
        | RestCommand::CancelRestart
        | RestCommand::Reload
        | RestCommand::Reinitialize { .. }
        | RestCommand::DetachRequest { .. }
        | RestCommand::Backup { .. }
        | RestCommand::LeaveRunning => true,
        RestCommand::Handover(_)
        | RestCommand::CancelSwitchover
        | RestCommand::PatchConfig(_)
        | RestCommand::PutConfig(_)
        | RestCommand::Quarantine(_)
        | RestCommand::Audit
        | RestCommand::Consult(_)
        | RestCommand::Failsafe(_) => false,
    }
}

/// Executes one command. Clones share all parts.
#[derive(Clone)]
struct CommandRunner {
    dcs: Dcs,
    seen: watch::Receiver<WatchedView>,
    status: watch::Receiver<Arc<NodeStatus>>,
    client: RestClient,
    promises: Arc<Promises>,
    lease: watch::Receiver<LeaseState>,
    records: RecordLocations,
    quarantine_tasks: mpsc::Sender<QuarantineTask>,
    trial: Option<ConfigTrial>,
    retries: Retries,
}

impl CommandRunner {
    /// Returns why the changed settings cannot work. Then nothing is written.
    async fn refusal(&self, members: usize, before: &Value, after: &Value) -> Option<String> {
        if let Some(problem) = config::ClusterConfig::new_problem(before, after) {
            return Some(problem);
        }
        self.trial.as_ref()?.refusal(before, after, members < 2).await
    }

    async fn perform(&self, command: RestCommand) -> CommandReply {
        // Do not read the store here, because a leader asks this when the store is lost.
        if let RestCommand::Failsafe(body) = &command {
            return self.failsafe(body).await;
        }
        // These commands need only the local disk.
        match command {
            RestCommand::Quarantine(entry) => return self.records.quarantine(entry).await,
            RestCommand::Audit => return self.records.audit().await,
            RestCommand::Consult(approval) => return self.handle_approvals(approval).await,
            _ => {}
        }
        // Use the current state of the store, because the watched view may be late.
        let view = match self.dcs.load().await {
            Ok(view) => view,
            Err(error) => return unreachable_store(&error),
        };
        match command {
            RestCommand::Handover(request) => {
                self.with_pgbouncer_warnings(self.hand_over(view, request).await)
            }
            RestCommand::CancelSwitchover => self.cancel_switchover(view).await,
            RestCommand::PatchConfig(change) => self.patch_config(view, &change).await,
            RestCommand::PutConfig(document) => self.put_config(view, document).await,
            RestCommand::Failsafe(_)
            | RestCommand::Quarantine(_)
            | RestCommand::Audit
            | RestCommand::Consult(_)
            | RestCommand::Restart(_)
            | RestCommand::CancelRestart
            | RestCommand::Reload
            | RestCommand::Reinitialize { .. }
            | RestCommand::DetachRequest { .. }
            | RestCommand::Backup { .. }
            | RestCommand::LeaveRunning => CommandReply::text(503, "the node is stopping; try again"),
        }
    }

    async fn cancel_switchover(&self, view: ClusterView) -> CommandReply {
        let Some(request) = view.failover else {
            return CommandReply::text(404, "no switchover is scheduled");
        };
        match self.dcs.clear_failover(Some(request.revision)).await {
            Ok(true) if request.value.scheduled_at.is_some() => {
                CommandReply::text(200, "scheduled switchover deleted")
            }
            Ok(true) => CommandReply::text(
                200,
                "the request for a switchover was deleted; one that has begun goes on",
            ),
            Ok(false) => CommandReply::text(409, ""),
            Err(error) => unreachable_store(&error),
        }
    }

    /// `PATCH /config`: merges the change. Writes only if something changed and the document is
    /// still the same.
    async fn patch_config(&self, view: ClusterView, change: &Value) -> CommandReply {
        let Some(config) = view.config.clone().filter(|config| config.value.is_object()) else {
            return CommandReply::text(503, "");
        };
        let mut document = config.value.clone();
        if !patch_config::patch(&mut document, change) {
            return CommandReply::json(200, document);
        }
        if let Some(refusal) = api::keeps_protection(&view, &document) {
            return CommandReply::text(403, refusal);
        }
        if let Some(problem) = self.refusal(view.members.len(), &config.value, &document).await {
            return CommandReply::text(400, problem);
        }
        match self.dcs.write_config(&document, Some(config.revision)).await {
            Ok(true) => self.answer_when_visible(document).await,
            Ok(false) => CommandReply::text(409, ""),
            Err(error) => unreachable_store(&error),
        }
    }

    /// `PUT /config`: replaces the document without a revision check, as Patroni does.
    async fn put_config(&self, view: ClusterView, document: Value) -> CommandReply {
        let (refusal, members) = (api::keeps_protection(&view, &document), view.members.len());
        let current = view.config.map(|config| config.value).unwrap_or_default();
        if patch_config::same(&current, &document) {
            return CommandReply::json(200, document);
        }
        if let Some(refusal) = refusal {
            return CommandReply::text(403, refusal);
        }
        if let Some(problem) = self.refusal(members, &current, &document).await {
            return CommandReply::text(400, problem);
        }
        match self.dcs.put_config(&document).await {
            Ok(()) => self.answer_when_visible(document).await,
            Err(error) => CommandReply::text(502, format!("the configuration was not written: {error}")),
        }
    }

    /// Answers when this node sees the new document, so that the next `GET` returns it.
    async fn answer_when_visible(&self, document: Value) -> CommandReply {
        let mut seen = self.seen.clone();
        let shows = |seen: &WatchedView| {
            let config = seen.view.as_ref().and_then(|view| view.config.as_ref());
            config.is_some_and(|config| patch_config::same(&config.value, &document))
        };
        // Another client may have changed it again.
        let _ = tokio::time::timeout(Duration::from_secs(1), seen.wait_for(shows)).await;
        CommandReply::json(200, document)
    }

    /// Handles the request of a leader that has lost the store, or of a candidate for a vote. A node
    /// that is leader, or may be, refuses it.
    async fn failsafe(&self, body: &Value) -> CommandReply {
        let view = self.seen.borrow().view.clone().unwrap_or_default();
        let document = view.config.as_ref().map(|config| &config.value);
        let setting = |name: &str| document.and_then(|document| document.get(name));
        let is_on = setting("failsafe_mode").is_some_and(patch_config::is_on);
        let request = match PromiseRequest::read(body) {
            // The last leader may not know yet that the mode was turned off.
            Ok(request) if is_on || request.is_for_vote() => request,
            Err(why) if is_on => return CommandReply::text(400, why),
            _ => return CommandReply::text(502, ""),
        };
        let status = self.status.borrow().clone();
        if request.is_older_than(status.postgres.server.as_ref().and_then(|server| server.timeline)) {
            return CommandReply::text(409, PromiseRefusal::Old.to_string());
        }
        let leads = || {
            // At the hard deadline its processes are killed.
            self.lease.borrow().held.is_some_and(|held| Moment::now() < held.hard)
                || (status.postgres.state == PostgresState::Running
                    && status.postgres.role == PostgresRole::Primary)
                // The primary of the daemon before may still run.
                || (matches!(status.postgres.state, PostgresState::Unknown | PostgresState::Starting)
                    && status.failover.fencer.armed)
        };
        match self.promises.give(&request, &view, status.settings.ttl, leads).await {
            Ok(promise) => {
                if !request.is_for_vote() {
                    self.promises.store_slots(body);
                }
                CommandReply { lsn: position(&status), promise, ..CommandReply::text(200, "Accepted") }
            }
            Err(refusal @ (PromiseRefusal::Leads | PromiseRefusal::Disk)) => {
                CommandReply::text(500, refusal.to_string())
            }
            Err(refusal) => CommandReply::text(409, refusal.to_string()),
        }
    }
}

fn position(status: &NodeStatus) -> Option<Lsn> {
    match &status.postgres.server.as_ref()?.position {
        WalPosition::Primary(lsn) => Some(*lsn),
        WalPosition::Standby { received, replayed, .. } => (*received).max(*replayed),
    }
}

fn unreachable_store(error: &StoreError) -> CommandReply {
    let advice = match error {
        StoreError::Unknown(_) => "look at the cluster before asking again",
        _ => "nothing was changed; ask again when the store answers",
    };
    CommandReply::text(503, format!("{error}; {advice}"))
}
