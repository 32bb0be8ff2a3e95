//! Tells people what happens in the cluster: each event goes to `matriarch.event_command` and
//! `matriarch.event_webhook`.
//!
//! A task beside the main loop compares the state of the cluster with what it has noted in the file
//! `<data_dir>.events`. A difference is an event. So a restart loses none: the difference is still
//! there, or the event is in the file.

mod queue;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use matriarch_api::client::{ClientSettings, RestClient};
use matriarch_api::problem::Kind;
use matriarch_api::status::NodeStatus;
use matriarch_config::{Hooks, NodeName};
use matriarch_core::data_dir::approval::ApprovalRequest;
use matriarch_data_dir::approvals;
use matriarch_dcs::{Moment, PostgresRole, PostgresState, ReplicationState, Timeline, WatchedView};
use matriarch_member::last_leader::{LastLeader, Outage};
use matriarch_member::problems::Problems;
use matriarch_member::settings::Settings;
use matriarch_member::shared::Shared;
use matriarch_os::operator_command;
use matriarch_postgres::{Paths, files, run_blocking};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::background::Background;
use crate::events::queue::{ClusterEvent, EventQueue, EventReceiver};

/// Longest time between two checks. Requests for an approval are in a file, so they must be polled.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// What the main loop knows about this node.
#[derive(Debug, Clone, PartialEq, Default)]
struct LocalState {
    hooks: Hooks,
    scope: String,
    name: Option<NodeName>,
    /// This node holds the lease, and its server does the work of a leader.
    leads: bool,
    /// Its server confirms commits without a standby, although a synchronous mode is on.
    commits_alone: bool,
    timeline: Timeline,
    ttl: Duration,
    /// Why the last backup or verification failed. Empty if it succeeded.
    backup_error: String,
    /// The end of the last drill in seconds since 1970, and its problems, if it failed on this node.
    failed_drill: Option<(u64, String)>,
    /// Work that fails repeatedly, with its cause and what a person can do.
    problems: BTreeMap<String, (String, String)>,
    writes: WriteState,
}

impl LocalState {
    fn of(settings: &Settings, status: &NodeStatus) -> Self {
        let hooks = &settings.postgres.hooks;
        if !hooks.has_receiver() {
            return Self::default();
        }
        let is_serving = match status.postgres.role {
            PostgresRole::StandbyLeader => status.postgres.state == PostgresState::Running,
            _ => status.postgres.writable,
        };
        let server = status.postgres.server.as_ref();
        let problem = |one: &matriarch_api::status::Retrying| {
            (one.what.clone(), (one.cause.clone(), one.way_out.clone()))
        };
        Self {
            hooks: hooks.clone(),
            scope: status.scope.clone(),
            name: Some(status.name.clone()),
            leads: is_serving && status.lease.is_some() && status.postgres.state == PostgresState::Running,
            timeline: server.and_then(|server| server.timeline).unwrap_or_default(),
            commits_alone: status.replication.commits_alone,
            ttl: status.settings.ttl,
            backup_error: status.backups.error.clone(),
            failed_drill: (status.backups.drill.as_ref())
                .filter(|drill| drill.member == status.name.as_str() && !drill.problems.is_empty())
                .map(|drill| (drill.ended, drill.problems.join("; "))),
            problems: status.retrying.iter().map(problem).collect(),
            writes: WriteState::Unknown,
        }
    }
}

/// Whether the cluster takes writes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum WriteState {
    /// This daemon has not found out yet.
    #[default]
    Unknown,
    /// It does.
    Working,
    /// It does not, and this member is the one to report it.
    Stopped {
        /// Why, as a sentence without a full stop.
        cause: String,
        /// How long it had lasted when it was noticed.
        duration: Duration,
    },
}

/// The events of this node. Clones share one state.
#[derive(Debug, Clone, Default)]
pub struct Events {
    local: watch::Sender<LocalState>,
    last_leader: watch::Sender<LastLeader>,
}

impl Events {
    pub(crate) fn new(shared: &Shared) -> Self {
        Self { local: watch::Sender::default(), last_leader: shared.last_leader.clone() }
    }

    /// Runs as long as the daemon.
    pub(crate) async fn follow(self, background: Background) {
        let mut snapshots = background.snapshot.subscribe();
        let note = || self.note(&background.settings(), &background.status());
        note();
        let notes = async {
            while snapshots.changed().await.is_ok() {
                note();
            }
        };
        let paths = background.settings().paths.clone();
        tokio::join!(self.clone().run(background.watched.clone(), paths, background.problems.clone()), notes);
    }

    /// Notes the settings and the state of this node.
    pub fn note(&self, settings: &Settings, status: &NodeStatus) {
        let follows = status
            .postgres
            .server
            .as_ref()
            .is_some_and(|server| server.replication_state == Some(ReplicationState::Streaming));
        self.last_leader.send_modify(|last| last.is_starting &= !follows && !status.postgres.writable);
        let current =
            LocalState { writes: self.local.borrow().writes.clone(), ..LocalState::of(settings, status) };
        self.local.send_if_modified(|local| {
            let changed = *local != current;
            *local = current;
            changed
        });
    }

    /// Notes whether the cluster takes writes. An outage keeps its first cause.
    pub fn note_writes(&self, state: WriteState) {
        self.local.send_if_modified(|local| {
            let changed = std::mem::discriminant(&local.writes) != std::mem::discriminant(&state);
            if changed {
                local.writes = state;
            }
            changed
        });
    }

    /// Notes since when no member has answered as the primary, for the duration of a failover.
    pub fn note_no_primary(&self, since: Option<Moment>) {
        self.last_leader.send_modify(|last| last.note_no_primary(since));
    }

    /// Reports an outage while the daemon waits for the store at its start. The main loop reports its end.
    pub async fn run_without_store(settings: &Settings, writes: WriteState, problems: Problems) {
        let status = NodeStatus::unknown(settings.node.scope.clone(), settings.node.name.clone());
        let (events, no_view) = (Self::default(), watch::Sender::default());
        events.note(settings, &status);
        events.note_writes(writes);
        events.run(no_view.subscribe(), settings.paths.clone(), problems).await;
    }

    async fn run(self, mut seen: watch::Receiver<WatchedView>, paths: Paths, problems: Problems) {
        self.last_leader.send_modify(|last| last.is_starting = true);
        let mut changes = self.local.subscribe();
        let mut dispatcher: Option<EventDispatcher> = None;
        loop {
            let local = changes.borrow_and_update().clone();
            let is_on = local.hooks.has_receiver();
            let view = seen.borrow_and_update().view.clone();
            if let Some(view) = &view {
                self.last_leader.send_modify(|last| last.update(view, local.ttl, Moment::now()));
            }
            let wake = if is_on {
                let dispatcher = dispatcher
                    .get_or_insert_with(|| EventDispatcher::open(&paths, &local.scope, problems.clone()));
                let waiting = waiting_approvals(&paths).await;
                dispatcher.check_for_events(
                    &local,
                    view.as_deref(),
                    &waiting,
                    self.last_leader.borrow().outage(),
                );
                dispatcher.queue.next_try().min(Moment::now() + MAX_CHECK_INTERVAL)
            } else {
                dispatcher = None;
                Moment::default()
            };
            tokio::select! {
                // The sender is in `self`.
                _ = changes.changed() => {}
                Ok(()) = seen.changed() => {}
                () = wait_for_task(dispatcher.as_mut()) => {}
                () = tokio::time::sleep(Moment::now().until(wake)), if is_on => {}
            }
        }
    }
}

async fn wait_for_task(dispatcher: Option<&mut EventDispatcher>) {
    match dispatcher {
        Some(dispatcher) => dispatcher.wait_for_task().await,
        None => std::future::pending().await,
    }
}

/// Returns the requests that wait for a second person. A file that cannot be read has none; the
/// daemon reports it elsewhere.
async fn waiting_approvals(paths: &Paths) -> Vec<ApprovalRequest> {
    let paths = paths.clone();
    let read = run_blocking(move || Ok(approvals::waiting(&paths)));
    tokio::time::timeout(MAX_CHECK_INTERVAL, read).await.ok().and_then(Result::ok).unwrap_or_default()
}

/// The event queue, with the tasks that save it to its file and send its events.
struct EventDispatcher {
    file: PathBuf,
    queue: EventQueue,
    /// The content that the file has, or gets now.
    saved: Vec<u8>,
    /// Before this time it is not written again.
    save_at: Moment,
    saving: JoinSet<io::Result<()>>,
    sending: JoinSet<(EventReceiver, String, Result<(), String>)>,
    problems: Problems,
}

impl EventDispatcher {
    fn open(paths: &Paths, scope: &str, problems: Problems) -> Self {
        let file = paths.beside(".events");
        let events = EventQueue::load(&file, scope);
        let (saving, sending) = (JoinSet::new(), JoinSet::new());
        let (saved, save_at) = (Vec::new(), Moment::default());
        Self { file, queue: events, saved, save_at, saving, sending, problems }
    }

    /// Finds new events, saves them, and begins to send what is due.
    fn check_for_events(
        &mut self,
        local: &LocalState,
        view: Option<&matriarch_dcs::ClusterView>,
        waiting: &[ApprovalRequest],
        outage: Option<&Outage>,
    ) {
        let now = Moment::now();
        self.queue.add_changes(local, view, waiting, outage, now);
        let text = serde_json::to_vec(&self.queue).unwrap_or_default();
        if self.saving.is_empty() && self.saved != text && self.save_at <= now {
            self.saved.clone_from(&text);
            let file = self.file.clone();
            self.saving.spawn_blocking(move || files::write(&file, &text, 0o600));
        }
        for (destination, event) in self.queue.due(now) {
            let hooks = local.hooks.clone();
            self.sending.spawn(async move {
                let id = event.id.clone();
                (destination, id, send(&hooks, destination, &event).await)
            });
        }
    }

    /// Waits until an event was sent, or the file was written.
    async fn wait_for_task(&mut self) {
        tokio::select! {
            Some(written) = self.saving.join_next() => {
                let what = Kind::SaveEvents;
                match written.map_err(io::Error::other).flatten() {
                    Ok(()) => self.problems.clear(what),
                    Err(error) => {
                        self.saved.clear();
                        self.save_at = Moment::now() + MAX_CHECK_INTERVAL;
                        self.problems.note(what, Some(&error), "free up space beside the data directory");
                    }
                }
            }
            Some(Ok((destination, id, done))) = self.sending.join_next() => {
                let what = destination.topic();
                self.problems.note(what, done.as_ref().err(), "correct it, then run matriarchctl reload");
                self.queue.note_attempt(destination, &id, done, Moment::now());
            }
            else => std::future::pending().await,
        }
    }
}

/// How long the command may run.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the webhook may take to answer.
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends an event. It has arrived if the command returns 0, or the webhook answers with a code from
/// 200 to 299.
///
/// # Errors
/// Returns the cause as text. The receiver may have the event all the same.
async fn send(hooks: &Hooks, destination: EventReceiver, event: &ClusterEvent) -> Result<(), String> {
    let body = serde_json::to_value(event).map_err(|error| error.to_string())?;
    match (destination, &hooks.event_command, &hooks.event_webhook) {
        (EventReceiver::Command, Some(line), _) => {
            let program = operator_command::program("matriarch.event_command", line);
            let program = program.map_err(|error| format!("{error:#}"))?.input(format!("{body}\n"));
            let program = program.env("EVENT", &event.event).env("EVENT_CLUSTER", &event.cluster);
            let program = program.env("EVENT_TEXT", &event.text);
            program.succeed(COMMAND_TIMEOUT).await.map(drop).map_err(|error| error.to_string())
        }
        (EventReceiver::Webhook, _, Some(url)) => {
            // This client has no login: the address does not belong to a member.
            let client = RestClient::new(&ClientSettings::default()).map_err(|error| error.to_string())?;
            // An error has the URL, which may contain a secret.
            let hide_url = |text: String| text.replace(url.as_str(), "matriarch.event_webhook");
            let answer = client.ask("POST", url, Some(&body), WEBHOOK_TIMEOUT).await;
            let answer = answer.map_err(|error| hide_url(error.to_string()))?;
            match answer.code {
                200..=299 => Ok(()),
                code => Err(format!("matriarch.event_webhook answered {code}")),
            }
        }
        _ => Ok(()),
    }
}
