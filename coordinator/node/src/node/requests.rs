//! Requests of operators that need a decision: restart, reload, reinit, shutdown. The REST server
//! answers requests that need only the store.

use std::collections::BTreeMap;
use std::time::Duration;

use matriarch_api::command::{CommandReply, PendingCommand, RestCommand};
use matriarch_config::{NodeName, SynchronousMode};
use matriarch_core::{DetachRequest, OperatorRequest, ReinitCheck, RequestedAction, Task};
use matriarch_dcs::Moment;
use matriarch_member::shared::BackupOrder;
use matriarch_os::systemd;
use matriarch_os::systemd::{Signal, SystemdState};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use crate::jobs;
use crate::jobs::JobContext;
use crate::node::restarts::ScheduledRestart;
use crate::node::{Node, membership};

/// The shortest lease under which a leader leaves Postgres to the next daemon.
const HANDOVER_TTL: Duration = Duration::from_secs(10);
/// Time limit for moving the leader key to that lease.
const LENGTHEN_TIMEOUT: Duration = Duration::from_secs(1);

/// True if the first process is this program too, and ends with the daemon (`startup/pid1.rs`).
fn ends_container() -> bool {
    let program = |process: &str| std::fs::read_link(format!("/proc/{process}/exe")).ok();
    std::os::unix::process::parent_id() == 1 && program("1") == program("self")
}

impl Node {
    /// Handles a command: answers it, or stores it for the next decision.
    pub(crate) async fn handle_command(&mut self, pending: PendingCommand) {
        let PendingCommand { command, answer } = pending;
        let reply = match command {
            RestCommand::Restart(request) => match self.restart(request) {
                Ok(action) => return self.requests.add(action, answer),
                Err(reply) => reply,
            },
            RestCommand::Reinitialize { force, from_leader, entry } => {
                let action = RequestedAction::Reinitialize {
                    force,
                    from_leader,
                    entry,
                    consent: ReinitCheck::Unasked,
                };
                return self.requests.add(action, answer);
            }
            RestCommand::CancelRestart => match self.requests.scheduled_restart.take() {
                Some(_) => CommandReply::text(200, "scheduled restart deleted"),
                None => CommandReply::text(404, "no restarts are scheduled"),
            },
            RestCommand::Reload => match self.reload() {
                Ok(()) => CommandReply::text(202, "reload scheduled"),
                Err(why) => CommandReply::text(500, why),
            },
            RestCommand::DetachRequest { leader, epoch } => {
                let same_epoch =
                    self.members.peers.detach_request.as_ref().filter(|before| before.epoch == epoch);
                let detached_at = same_epoch.and_then(|before| before.detached_at);
                self.members.peers.detach_request =
                    Some(DetachRequest { leader, epoch, at: Moment::now(), detached_at });
                CommandReply::text(200, "heard")
            }
            RestCommand::LastWal(body) => return self.receive_last_wal(&body, answer),
            RestCommand::Bundle(piece) => {
                let reply = crate::upgrade::standby::send_piece(self.context(), piece);
                return self.requests.answer_later(answer, reply);
            }
            RestCommand::Invite(command) => {
                let reply = membership::invite(self.context(), self.config.source.without_server(), command);
                return self.requests.answer_later(answer, reply);
            }
            RestCommand::CheckSwitchover => {
                let reply = super::switchover_check::run(self.context(), self.decisions.obstacles.clone());
                return self.requests.answer_later(answer, reply);
            }
            RestCommand::Verify { begins } => self.verify_pages(begins),
            RestCommand::LeaveRunning => self.leave_running().await,
            // The services get the rest from here, so they have the settings of each cycle that came before it.
            command => return self.pass_to_services(command, answer),
        };
        // The client may have closed the connection.
        let _ = answer.send(reply);
    }

    /// A command that is refused because the services are blocked does not begin later.
    fn pass_to_services(&mut self, command: RestCommand, client: oneshot::Sender<CommandReply>) {
        let (problems, (answer, reply)) = (self.problems.clone(), oneshot::channel());
        match command {
            RestCommand::Backup(request) => self.shared.backups.post(BackupOrder::Request(request, answer)),
            command => self.shared.commands.post(PendingCommand { command, answer }),
        }
        self.requests.answer_later(client, async move {
            match problems.unless_blocked(reply).await {
                Ok(Ok(reply)) => reply,
                Ok(Err(_)) => CommandReply::text(503, "the service has not answered: see matriarchctl list"),
                Err(blocked) => CommandReply::text(503, blocked.to_string()),
            }
        });
    }

    /// Exits for the next daemon, unless that could not start. The fencer would then kill a primary.
    async fn leave_running(&mut self) -> CommandReply {
        if let Err(problems) = self.config.source.load() {
            return CommandReply::text(
                503,
                format!("the next daemon could not start, so this one keeps running: {problems}"),
            );
        }
        if ends_container() {
            return CommandReply::text(
                503,
                "Postgres would stop with this container: restart the container instead",
            );
        }
        self.lengthen_lease().await;
        self.begin_shutdown(RequestedAction::LeaveRunning);
        CommandReply::text(202, "the daemon is exiting, Postgres keeps running")
    }

    /// Moves the leader key to a longer lease, because the next daemon could not start within a short
    /// `ttl`. Not with synchronous replication: a standby that replaces a silent leader relies on `ttl`.
    async fn lengthen_lease(&self) {
        let (cluster, lease) = (&self.config.settings.cluster, self.lease.state.borrow().clone());
        let is_short = cluster.ttl < HANDOVER_TTL && cluster.synchronous.mode == SynchronousMode::Off;
        if !is_short || lease.leading().is_none() || lease.silent {
            return;
        }
        let moved = async {
            self.lease.set_ttl(HANDOVER_TTL).await;
            // The lease thread answers in order, so this waits for the change.
            self.lease.prove().await
        };
        let _ = tokio::time::timeout(LENGTHEN_TIMEOUT, moved).await;
        let until = self.lease.state.borrow().held.map(|held| held.hard).unwrap_or_default();
        tracing::info!(
            "the next daemon must take over within {}",
            matriarch_dcs::format_duration(&Moment::now().until(until))
        );
    }

    /// Prepares the end of the daemon. Its member of the embedded store gives up Raft leadership
    /// first.
    pub(crate) fn begin_shutdown(&mut self, action: RequestedAction) {
        self.store.connection.transfer_leadership();
        if action != RequestedAction::LeaveRunning {
            // Another program may need the port now, such as Patroni.
            self.lease.flags.fencer.keep_rest_port(None);
        }
        self.requests.shutdown = Some(action);
        self.extend_systemd_timeout();
    }

    /// Asks systemd for more time while Postgres stops. If Postgres does not stop at all, systemd
    /// should kill the daemon: the lease expires.
    pub(crate) fn extend_systemd_timeout(&mut self) {
        let now = Moment::now();
        let failed =
            self.decisions.memory.last_failure(|task| matches!(task, Task::Stop(_) | Task::KillRemnants));
        let stop_failed =
            failed.is_some_and(|last_failure| now < last_failure.again + systemd::EXTENSION_INTERVAL);
        if self.requests.shutdown.is_some()
            && !stop_failed
            && now.since(self.requests.told_systemd_at) >= systemd::EXTENSION_INTERVAL
        {
            self.requests.told_systemd_at = now;
            systemd::notify(SystemdState::Stopping);
        }
    }
}

/// What was requested and is not finished.
pub struct Requests {
    /// Requests that need a decision, each with the channel for its answer.
    open: BTreeMap<u64, (OperatorRequest, oneshot::Sender<CommandReply>)>,
    next_id: u64,
    /// Commands from the REST interface.
    pub inbox: mpsc::Receiver<PendingCommand>,
    /// Signals of the operating system.
    pub signals: mpsc::Receiver<Signal>,
    /// A restart at a later time.
    pub scheduled_restart: Option<ScheduledRestart>,
    /// Clients that wait for work beside the main loop, such as the start of a server.
    pub waiting_clients: JoinSet<()>,
    /// Checks if the local copy may be replaced.
    pub reinit_checks: ReinitChecks,
    /// How the daemon was told to end.
    pub shutdown: Option<RequestedAction>,
    /// When systemd was last told that the daemon is stopping.
    pub told_systemd_at: Moment,
    /// The exit status, once the daemon must end.
    pub exit_code: Option<i32>,
}

impl Requests {
    /// Starts without requests.
    pub fn new(inbox: mpsc::Receiver<PendingCommand>, signals: mpsc::Receiver<Signal>) -> Self {
        Self {
            open: BTreeMap::new(),
            next_id: 1,
            inbox,
            signals,
            scheduled_restart: None,
            waiting_clients: JoinSet::new(),
            reinit_checks: ReinitChecks::default(),
            shutdown: None,
            told_systemd_at: Moment::default(),
            exit_code: None,
        }
    }

    /// The open requests for the next decision, oldest first.
    pub fn all(&self) -> Vec<OperatorRequest> {
        self.open.values().map(|(request, _)| request.clone()).collect()
    }

    /// Stores a request for the next decision.
    pub fn add(&mut self, action: RequestedAction, answer: oneshot::Sender<CommandReply>) {
        let request = OperatorRequest { id: self.next_id, asked: Moment::now(), action };
        self.open.insert(request.id, (request, answer));
        self.next_id += 1;
    }

    /// Answers a command beside the main loop.
    fn answer_later(
        &mut self,
        answer: oneshot::Sender<CommandReply>,
        reply: impl Future<Output = CommandReply> + Send + 'static,
    ) {
        // The client may have closed the connection.
        self.waiting_clients.spawn(async move { drop(answer.send(reply.await)) });
    }

    /// Removes a request, to answer it.
    pub fn remove(&mut self, id: u64) -> Option<(OperatorRequest, oneshot::Sender<CommandReply>)> {
        self.open.remove(&id)
    }

    /// The quarantine entry that a reinit request wants back.
    pub fn reinit_entry(&self, id: u64) -> Option<String> {
        match &self.open.get(&id)?.0.action {
            RequestedAction::Reinitialize { entry, .. } => entry.clone(),
            _ => None,
        }
    }

    /// Stores in a reinit request if the local copy may be replaced.
    pub fn set_reinit_check(&mut self, id: u64, result: ReinitCheck) {
        if let Some((request, _)) = self.open.get_mut(&id)
            && let RequestedAction::Reinitialize { consent, .. } = &mut request.action
        {
            *consent = result;
        }
    }
}

/// Timeout for the check. Most of it is for comparing the data with the leader.
const TIMEOUT: Duration = Duration::from_secs(70);

/// The open checks.
#[derive(Debug, Default)]
pub struct ReinitChecks(JoinSet<(u64, ReinitCheck)>);

impl ReinitChecks {
    /// Starts the check for request `id`. `entry` is the quarantine entry that replaces the copy.
    pub fn begin(&mut self, id: u64, leader: NodeName, entry: Option<String>, context: JobContext) {
        self.0.spawn(async move {
            let result = match tokio::time::timeout(
                TIMEOUT,
                jobs::check_reinitialize(&context, &leader, entry.as_deref()),
            )
            .await
            {
                Ok(Ok(())) => ReinitCheck::Given,
                Ok(Err(error)) => ReinitCheck::Refused(format!("{error:#}")),
                Err(_) => ReinitCheck::Refused(format!(
                    "the check whether this copy may be removed did not finish within {} s; ask again",
                    TIMEOUT.as_secs()
                )),
            };
            (id, result)
        });
    }

    /// Returns the next result and its request. Pends while no check is open.
    pub async fn next(&mut self) -> (u64, ReinitCheck) {
        loop {
            match self.0.join_next().await {
                Some(Ok(answer)) => return answer,
                // After a panic, the request ends with its connection.
                Some(Err(error)) => tracing::error!(%error, "the check of the data directory failed"),
                None => std::future::pending().await,
            }
        }
    }
}
