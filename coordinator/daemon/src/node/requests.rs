//! Requests of operators that need a decision: restart, reload, reinit, shutdown. The REST server
//! answers requests that need only the store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use matriarch_api::backups::BackupRequest;
use matriarch_api::command::{CommandReply, PendingCommand, RestCommand};
use matriarch_config::{NodeName, SettingsRole, StoreConfig, SynchronousMode};
use matriarch_core::{DetachRequest, OperatorRequest, ReinitCheck, RequestedAction, Task};
use matriarch_dcs::Moment;
use matriarch_os::systemd;
use matriarch_os::systemd::{Signal, SystemdState};
use matriarch_postgres::conninfo::write_pgpass;
use matriarch_postgres::parameters::PendingParameter;
use matriarch_postgres::{conf, controldata, parameters, run_blocking, start_stop};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use crate::jobs;
use crate::jobs::JobContext;
use crate::jobs::archive::standby_conf;
use crate::node::Node;
use crate::node::restarts::ScheduledRestart;
use crate::settings::{Settings, role_of_standby};

/// The shortest lease under which a leader leaves Postgres to the next daemon.
const HANDOVER_TTL: Duration = Duration::from_secs(10);
/// Time limit for moving the leader key to that lease.
const LENGTHEN_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the configuration files are compared with the running server.
const PENDING_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How long Postgres usually needs to reload. If it is busy, the next checks follow at longer
/// intervals.
const RELOAD_TIME: Duration = Duration::from_millis(500);
/// Delay before the parameters are checked against the server again.
const PARAMETER_CHECK_DELAY: Duration = Duration::from_secs(2);
/// Names of this work in the list of retries.
const FIT: &str = "check the parameters with the installed Postgres";
const CONFIGURE: &str = "write the configuration files of Postgres";
const PENDING_RESTARTS: &str = "look which parameters wait for a restart";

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
            RestCommand::Backup(request) => {
                let reply = self.backup(request);
                // The client asks for the state next, and must not get that from before its request.
                let backups = self.postgres.backups.state();
                self.publisher.status.send_modify(|status| Arc::make_mut(status).backups = backups);
                reply
            }
            RestCommand::LeaveRunning => {
                self.lengthen_lease().await;
                self.begin_shutdown(RequestedAction::LeaveRunning);
                CommandReply::text(202, "the daemon ends, Postgres goes on")
            }
            other => CommandReply::text(501, format!("{other:?} is not for the node's loop")),
        };
        // The client may have closed the connection.
        let _ = answer.send(reply);
    }

    fn backup(&mut self, request: BackupRequest) -> CommandReply {
        let (backup, leads) =
            (self.config.settings.postgres.backup.clone(), self.lease.state.borrow().leading().is_some());
        let begun = match (request, backup) {
            (BackupRequest::Discard, _) => {
                self.postgres.backups.discard_copy(self.config.settings.clone());
                return CommandReply::text(202, "the copy is removed");
            }
            (_, None) => return CommandReply::text(409, matriarch_api::backups::NOT_SET_UP),
            _ if !leads => return CommandReply::text(409, "only the leader makes backups: ask it"),
            (BackupRequest::Restore(restore), Some(backup)) => {
                let timeline =
                    self.postgres.instance.last_status().map(|(_, server_status)| server_status.timeline);
                let context = self.context();
                self.postgres.backups.restore_copy((&context, timeline), backup, restore)
            }
            (BackupRequest::Run(work), Some(_)) => {
                self.postgres.backups.request(work).map_err(|why| CommandReply::text(409, why))
            }
        };
        begun.err().unwrap_or_else(|| CommandReply::text(202, "it begins: GET /backups says how far it is"))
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

    /// Reloads the node's configuration file.
    ///
    /// # Errors
    ///
    /// If the file has errors, the running configuration stays.
    pub(crate) fn reload(&mut self) -> Result<(), String> {
        systemd::notify(SystemdState::Reloading);
        let done = self.read_again();
        systemd::notify(SystemdState::Ready);
        done
    }

    fn read_again(&mut self) -> Result<(), String> {
        let mut node = self.config.source.reload(&self.config.settings.node)?;
        let before = &self.config.settings.node;
        if let (Some(StoreConfig::Etcd(before)), Some(StoreConfig::Etcd(now))) = (&before.store, &node.store)
        {
            matriarch_dcs::change_etcd(before, now);
            if before != now {
                tracing::info!("etcd's settings have changed: every new connection follows them");
            }
        }
        let (old, new) = (&before.postgresql.roles, &node.postgresql.roles);
        for (old, new) in [(&old.superuser, &new.superuser), (&old.replication, &new.replication)] {
            if old.username == new.username && old.password != new.password {
                tracing::warn!(
                    "this node now logs in as {} with a new password. If that role does not have it yet, set it on the primary: \\password {0}",
                    new.username
                );
            }
        }
        if let Err(error) = self.store.connection.reload(&node) {
            tracing::error!("the embedded store keeps its old password and certificates: {error}");
        }
        match self.config.source.reloaded(&node) {
            Ok(None) => {}
            Ok(port) => self.lease.flags.fencer.keep_rest_port(port),
            Err(error) => {
                tracing::error!("the REST interface keeps its old settings: {error}");
                node.restapi = self.config.settings.node.restapi.clone();
            }
        }
        let settings = Settings::new(
            Arc::new(node),
            Arc::clone(&self.config.settings.cluster),
            self.config.settings.version,
        );
        self.replace_settings(settings);
        self.config.must_reload = true;
        tracing::info!("configuration reloaded");
        Ok(())
    }

    /// Replaces the settings. The files, the server and the lease are updated in the next cycle.
    pub(crate) fn replace_settings(&mut self, mut settings: Settings) {
        if self.postgres.instance.postmaster().is_some() {
            settings.keep_address(&self.config.settings);
        }
        // The next cycle checks if the operator has changed the list.
        settings.standby_slots.clone_from(&self.config.settings.standby_slots);
        for warning in &settings.postgres.warnings {
            tracing::warn!("{warning:#}");
        }
        self.store.dcs.set_timeout(settings.cluster.retry_timeout);
        self.config.settings = Arc::new(settings);
        self.config.must_apply = true;
        self.config.unchecked = true;
        self.postgres.takeover.restart_checks();
    }

    /// Applies changed settings to the configuration files and the lease. Some parameters wait for
    /// a restart.
    pub(crate) async fn apply_settings(&mut self) {
        self.config.pending_check_at = Moment::default();
        self.lease.set_ttl(self.config.settings.cluster.ttl).await;
        if self.jobs.running().is_some_and(|job| job.task != Task::Checkpoint) {
            // The job started with the old settings: apply them again after it.
            self.config.must_apply = true;
            return;
        }
        let Some(postmaster) = self.postgres.instance.postmaster() else { return };
        // Write the files even without a login: the correction may be what lets us log in.
        let standby = match self.postgres.instance.last_status() {
            Some((_, server_status)) => server_status.in_recovery,
            None => self.config.settings.paths.standby_signal().exists(),
        };
        let written = if standby {
            let following = self.upstream();
            if let Some(upstream) = &following {
                // New connections use a new password.
                let (file, logins) =
                    (self.config.settings.paths.pgpass.clone(), self.config.settings.logins(upstream));
                let written = run_blocking(move || write_pgpass(&file, &logins.iter().collect::<Vec<_>>()));
                if let Err(error) = written.await {
                    tracing::error!("the password file was not written: {error}");
                }
            }
            let limits = self.limits().await;
            let mut conf = standby_conf(&self.config.settings, following.as_ref(), &limits).await;
            // The store may not list the upstream server yet. New settings must not stop its WAL.
            conf.keeps_upstream = following.is_none();
            conf::write_async(&self.config.settings.paths, &conf).await
        } else {
            conf::write_async(&self.config.settings.paths, &self.config.settings.primary_conf()).await
        };
        // The operator may have used ALTER SYSTEM, so reload even if our files did not change
        // (P151).
        let must_reload = std::mem::take(&mut self.config.must_reload);
        if written.is_ok() {
            self.retries.succeeded(CONFIGURE);
        }
        match written {
            Ok(written) if written.needs_reload() || must_reload => {
                // Postgres shows pending restarts only after it has reloaded.
                self.config.reloaded_at = Moment::now();
                self.config.pending_check_at = self.config.reloaded_at + RELOAD_TIME;
                match start_stop::reload(&postmaster) {
                    Ok(()) => self.call_back_reloaded(),
                    Err(error) => tracing::warn!("Postgres could not be reloaded: {error}"),
                }
            }
            Ok(_) => {}
            Err(error) => {
                // The next cycle tries again.
                (self.config.must_apply, self.config.must_reload) = (true, must_reload);
                let way_out = "make room on its disk, or give the files to the user of matriarch";
                if self.retries.failed_with_new_cause(CONFIGURE, &error, way_out) {
                    tracing::error!("the configuration of Postgres was not written: {error}; {way_out}");
                }
            }
        }
    }

    /// The role whose settings the server uses.
    fn role_of_settings(&mut self) -> SettingsRole {
        match self.postgres.instance.last_status().is_some_and(|(_, server_status)| server_status.in_recovery)
        {
            true => role_of_standby(self.upstream().as_ref()),
            false => SettingsRole::Primary,
        }
    }

    /// Checks which parameters need a restart: after each start, each change, and regularly,
    /// because operators edit files.
    pub(crate) async fn check_pending_restart(&mut self) {
        let now = Moment::now();
        let Some(session) = self.postgres.instance.session().filter(|_| {
            now >= self.config.pending_check_at && self.postgres.instance.last_status().is_some()
        }) else {
            return;
        };
        let role = self.role_of_settings();
        let wanted = self.config.settings.parameters(role);
        match parameters::pending_restart(&session, &wanted).await {
            Ok(found) => {
                self.retries.succeeded(PENDING_RESTARTS);
                if found != self.config.pending_restart {
                    let describe = |(name, waiting): (&String, &PendingParameter)| {
                        format!("{name} {} -> {}", waiting.old, waiting.new)
                    };
                    let names: Vec<_> = found.iter().map(describe).collect();
                    match names.is_empty() {
                        true => tracing::info!("no restart is pending any more"),
                        false => tracing::info!("a restart is pending: {}", names.join(", ")),
                    }
                }
                self.config.pending_restart = found;
                self.config.pending_check_at =
                    now + now.since(self.config.reloaded_at).clamp(RELOAD_TIME, PENDING_CHECK_INTERVAL);
            }
            Err(error) => {
                let way_out = "correct what Postgres says; it is tried again automatically";
                if self.retries.failed_with_new_cause(PENDING_RESTARTS, &error, way_out) {
                    tracing::warn!("pending restarts cannot be read: {error}");
                }
                self.config.pending_check_at = now + PENDING_CHECK_INTERVAL;
            }
        }
    }

    /// Removes parameters that the installed server does not know or cannot read, and limits
    /// numbers to the valid range.
    pub(crate) async fn check_parameters(&mut self) {
        if let Err(error) = self.config.read_new_programs().await
            && self.decisions.log_limit.allows("programs", &error.to_string(), Moment::now())
        {
            tracing::error!("{error:#}");
        }
        let mut settings = Settings::clone(&self.config.settings);
        let postgres = &mut settings.postgres;
        let everywhere =
            [&mut postgres.parameters, &mut postgres.recovery.standby, &mut postgres.recovery.standby_leader];
        for parameters in everywhere.into_iter().chain(postgres.overlays.parameters_mut()) {
            match self.config.catalog.make_valid(&settings.paths, parameters).await {
                Ok(changes) => changes.iter().for_each(|change| tracing::warn!("{change}")),
                Err(error) => {
                    // Do not write the files now, because the server could refuse the parameters.
                    let now = Moment::now();
                    self.config.check_at = now + PARAMETER_CHECK_DELAY;
                    let text = format!("the parameters cannot be held against the server: {error}");
                    if self.decisions.log_limit.allows("fit", &text, now) {
                        tracing::warn!("{text}");
                    }
                    self.retries.failed(FIT, &error, "correct this error of this host's Postgres (bin_dir)");
                    return;
                }
            }
        }
        self.config.unchecked = false;
        self.retries.succeeded(FIT);
        self.config.settings = Arc::new(settings);
    }

    /// The minimum values of a standby's parameters, from `pg_control`.
    pub(crate) async fn limits(&self) -> std::collections::BTreeMap<&'static str, i64> {
        match controldata::read(&self.config.settings.paths).await {
            Ok(control) => control.limits,
            Err(error) => {
                tracing::warn!("pg_control cannot be read: {error}");
                std::collections::BTreeMap::new()
            }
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
    /// Clients that wait for a restarted server to answer.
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
                    "the check if this copy may be removed did not end within {} s; ask again",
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
