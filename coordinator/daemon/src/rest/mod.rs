//! Executes the commands of the REST server. Commands for the store are executed here, commands for
//! Postgres are sent to the node's loop.

mod approvals;
pub(crate) mod member_secret;
mod operation;
mod settings;
mod switchover;

use std::sync::Arc;
use std::time::Duration;

pub use approvals::RecordLocations;
use matriarch_api::client::RestClient;
use matriarch_api::command::{CommandReply, PendingCommand, RestCommand};
use matriarch_api::status::{NodeStatus, WalPosition};
use matriarch_core::voter::{LocalState, PromiseRefusal};
use matriarch_dcs::{ClusterView, Dcs, Lsn, StoreError, WatchedView};
use matriarch_member::lease_state::LeaseState;
use matriarch_member::problems::Problems;
use matriarch_member::settings::source::ConfigSource;
use matriarch_member::shared::{Mailbox, Snapshot};
use matriarch_node::node::failsafe::{Promises, last_server_state, read_request};
use matriarch_services::quarantine::QuarantineTask;
use serde_json::Value;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

/// Time limit for a question that is passed on to the leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// The settings of this member.
#[derive(Clone)]
pub struct LocalSettings {
    /// Where its file is read from.
    pub source: Arc<ConfigSource>,
    /// Those in force.
    pub snapshot: watch::Receiver<Snapshot>,
}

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
    pub quarantine_tasks: Mailbox<QuarantineTask>,
    /// Promises of this node in failsafe mode.
    pub promises: Arc<Promises>,
    /// State of the leader lease.
    pub lease: watch::Receiver<LeaseState>,
    /// The quarantine and the audit log.
    pub records: RecordLocations,
    /// The settings of this member.
    pub local: Option<LocalSettings>,
    /// The work that fails on this node.
    pub problems: Problems,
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
            local: self.local,
            problems: self.problems,
        };
        let mut running = JoinSet::new();
        loop {
            tokio::select! {
                pending = self.inbox.recv() => match pending {
                    None => break,
                    Some(pending) if pending.command.needs_main_loop() => {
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
    quarantine_tasks: Mailbox<QuarantineTask>,
    local: Option<LocalSettings>,
    problems: Problems,
}

impl CommandRunner {
    async fn perform(&self, command: RestCommand) -> CommandReply {
        // Do not read the store here, because a leader asks this when the store is lost.
        if let RestCommand::Failsafe(body) = &command {
            return self.failsafe(body).await;
        }
        // These commands do not need the store.
        match command {
            RestCommand::Quarantine(entry) => return self.records.quarantine(entry).await,
            RestCommand::AskLeader(path) => return self.ask_leader(path).await,
            RestCommand::Audit => return self.records.audit().await,
            RestCommand::Keyring { request, from } => {
                let Some(local) = &self.local else { return CommandReply::text(503, "") };
                let cluster = (self.records.paths.clone(), self.status.borrow().scope.clone());
                return matriarch_node::keyring::exchange::answer(
                    local.source.without_server(),
                    cluster,
                    request,
                    from,
                )
                .await;
            }
            RestCommand::Consult(approval) => return self.handle_approvals(approval).await,
            _ => {}
        }
        // Use the current state of the store, because the watched view may be late.
        let view = match self.dcs.load().await {
            Ok(view) => view,
            Err(error) => return unreachable_store(&error),
        };
        match command {
            RestCommand::Switchover(request) => {
                self.with_pgbouncer_warnings(self.hand_over(view, request).await)
            }
            RestCommand::CancelSwitchover => self.cancel_switchover(view).await,
            RestCommand::BeginOperation { by, request } => self.begin_operation(view, by, request).await,
            RestCommand::ShowOperation => operation::show(&view),
            RestCommand::CancelOperation { by } => self.cancel_operation(view, by).await,
            RestCommand::ChangeSettings { by, edit } => self.change_settings(view, &by, &edit).await,
            RestCommand::TrySettings(after) => self.try_settings(&view, &after).await,
            RestCommand::JudgeFile(settings) => self.judge_file(&settings).await,
            RestCommand::ListChanges => self.list_changes().await,
            other => CommandReply::text(501, format!("{other:?} is for the node's loop")),
        }
    }

    async fn ask_leader(&self, path: &str) -> CommandReply {
        let view = self.seen.borrow().view.clone().unwrap_or_default();
        let Some(url) = view.leader_member().and_then(|leader| leader.api_url.as_deref()) else {
            return CommandReply::text(503, "there is no leader");
        };
        let url = matriarch_dcs::url::call_url(url, path);
        match self
            .client
            .ask("GET", &url, None, LEADER_TIMEOUT)
            .await
            .map(|answer| (answer.code, answer.json()))
        {
            Ok((200, Some(document))) => CommandReply::json(200, document),
            Ok((code, _)) => CommandReply::text(503, format!("the leader has answered {code}")),
            Err(error) => CommandReply::text(503, format!("the leader does not answer: {error}")),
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
                "the request for a switchover was deleted; one that has already begun continues",
            ),
            Ok(false) => CommandReply::text(409, ""),
            Err(error) => unreachable_store(&error),
        }
    }

    /// Handles the request of a leader that has lost the store, or of a candidate for a vote. A node
    /// that is leader, or may be, refuses it.
    async fn failsafe(&self, body: &Value) -> CommandReply {
        let view = self.seen.borrow().view.clone().unwrap_or_default();
        let document = view.config.as_ref().map(|config| &config.value);
        let setting = |name: &str| document.and_then(|document| document.get(name));
        let failsafe_mode = setting("failsafe_mode").is_some_and(matriarch_config::quantity::is_on);
        let request = match read_request(body) {
            Ok(request) => request,
            Err(why) if failsafe_mode => return CommandReply::text(400, why),
            Err(_) => return CommandReply::text(502, ""),
        };
        let status = self.status.borrow().clone();
        if let Some(asked) = body.get("to").and_then(Value::as_str).filter(|to| *to != status.name.as_str()) {
            return CommandReply::text(409, format!("this is {}, not {asked}", status.name));
        }
        let local = || LocalState {
            me: &status.name,
            view: &view,
            ttl: status.settings.ttl,
            failsafe_mode,
            lease: self.lease.borrow().held,
            server: last_server_state(&status),
        };
        match self.promises.give(&request, local).await {
            Ok(promise) => {
                if !request.is_for_vote() {
                    self.promises.store_slots(body);
                }
                CommandReply { lsn: position(&status), promise, ..CommandReply::text(200, "Accepted") }
            }
            Err(PromiseRefusal::ModeOff) => CommandReply::text(502, ""),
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

#[cfg(test)]
mod tests {
    //! Tests REST commands with a store in memory and members on real sockets.

    use std::sync::Arc;
    use std::time::Duration;

    use matriarch_api::change::log::Author;
    use matriarch_api::client::{ClientSettings, RestClient};
    use matriarch_api::command::config::Edit;
    use matriarch_api::command::{CommandReply, PendingCommand, ReplyBody, RestCommand, SwitchoverRequest};
    use matriarch_api::server::{RestServer, ServerInputs, ServerSettings};
    use matriarch_api::status::{NodeStatus, PostgresStatus};
    use matriarch_config::NodeName;
    use matriarch_dcs::{
        ClusterKeys, Dcs, FaultQueue, MemoryStore, PostgresRole, RequestFault, RequestKind, WatchedView,
    };
    use matriarch_member::lease_state::LeaseState;
    use matriarch_node::node::failsafe::Promises;
    use matriarch_postgres::Paths;
    use serde_json::{Value, json};
    use tokio::sync::{mpsc, oneshot, watch};
    use tokio::task::JoinSet;

    use super::{CommandQueue, CommandRunner, RecordLocations};

    const BASE: &str = "/service/batman/";

    fn patch(change: Value) -> RestCommand {
        RestCommand::ChangeSettings { by: Author::default(), edit: Edit::Patch(change) }
    }

    fn put(document: Value) -> RestCommand {
        RestCommand::ChangeSettings { by: Author::default(), edit: Edit::Put(document) }
    }

    /// The command runner, its store, and one member that answers status requests.
    struct RunnerFixture {
        memory: MemoryStore,
        faults: FaultQueue,
        runner: CommandRunner,
        dcs: Dcs,
        inbox: mpsc::Sender<PendingCommand>,
        node: mpsc::Receiver<PendingCommand>,
        member: watch::Sender<Arc<NodeStatus>>,
        lease: watch::Sender<LeaseState>,
        /// Directory of the promises.
        _paper: tempfile::TempDir,
        /// Runs the background tasks until the test ends.
        _tasks: JoinSet<()>,
        _stop: watch::Sender<bool>,
    }

    impl RunnerFixture {
        /// Two members: `a` is the leader, `b` answers requests. The configuration is `{"loop_wait":
        /// 10}` plus `more`.
        fn open(more: &Value) -> Self {
            let memory = MemoryStore::new();
            let faults = FaultQueue::default();
            let keys = ClusterKeys::new("service", "batman");
            let dcs = Dcs::in_faulty_memory(memory.clone(), keys, Duration::from_secs(5), faults.clone());
            let (follow, seen) = dcs.follow();
            let mut tasks = JoinSet::new();
            tasks.spawn(follow);
            let (member, status) = watch::channel(Arc::new(standby()));
            let (stop, stopped) = watch::channel(false);
            let (_, no_view) = watch::channel(WatchedView::default());
            let (node, _) = mpsc::channel(1);
            let inputs = ServerInputs {
                status: status.clone(),
                seen: no_view,
                node,
                refresh: None,
                recent_decisions: Default::default(),
            };
            let settings = ServerSettings { listen: "127.0.0.1:0".to_owned(), ..ServerSettings::default() };
            let server = RestServer::bind(&settings, inputs).unwrap();
            let address = server.address().unwrap();
            tasks.spawn(server.run(stopped));
            let url = json!({"api_url": format!("http://{address}/patroni")}).to_string();
            for name in ["a", "b"] {
                memory.put(&format!("{BASE}members/{name}"), &url);
            }
            let mut config = json!({"loop_wait": 10});
            matriarch_config::patch::merge(&mut config, more);
            memory.put(&format!("{BASE}config"), &config.to_string());
            memory.put(&format!("{BASE}leader"), "a");
            let (inbox, asked) = mpsc::channel(8);
            let (to_node, node) = mpsc::channel(8);
            let client = RestClient::new(&ClientSettings::default()).unwrap();
            let (lease, held) = watch::channel(LeaseState::default());
            let paper = tempfile::tempdir().unwrap();
            let paths = Paths::new(paper.path().join("pg"));
            let promises = Arc::new(Promises::load(
                &paths,
                &NodeName::new("b").unwrap(),
                &matriarch_dcs::ClusterView::default(),
                Duration::from_secs(10),
            ));
            let records = RecordLocations { paths: paths.clone(), quarantine: paths.beside(".quarantine") };
            let quarantine_tasks = super::Mailbox::default();
            let runner = CommandRunner {
                dcs: dcs.clone(),
                seen: seen.clone(),
                status: status.clone(),
                client: client.clone(),
                promises: Arc::clone(&promises),
                lease: held.clone(),
                records: records.clone(),
                quarantine_tasks: quarantine_tasks.clone(),
                local: None,
                problems: matriarch_member::problems::Problems::default(),
            };
            let commands = CommandQueue {
                dcs: dcs.clone(),
                seen,
                status,
                client,
                inbox: asked,
                to_node,
                quarantine_tasks,
                promises: Arc::clone(&promises),
                lease: held,
                records,
                local: None,
                problems: matriarch_member::problems::Problems::default(),
            };
            tasks.spawn(commands.run());
            Self {
                memory,
                faults,
                runner,
                dcs,
                inbox,
                node,
                member,
                lease,
                _paper: paper,
                _tasks: tasks,
                _stop: stop,
            }
        }

        async fn ask(&self, command: RestCommand) -> oneshot::Receiver<CommandReply> {
            let (answer, answered) = oneshot::channel();
            self.inbox.send(PendingCommand { command, answer }).await.unwrap();
            answered
        }

        async fn reply(&self, command: RestCommand) -> (u16, String) {
            text(self.ask(command).await.await.unwrap())
        }

        async fn config(&self) -> Value {
            self.dcs.load().await.unwrap().config.unwrap().value
        }

        /// Waits until the store contains a request.
        async fn requested(&self) -> Value {
            let mut view = self.dcs.load().await.unwrap();
            let end = matriarch_dcs::Moment::now() + Duration::from_secs(20);
            while view.failover.is_none() {
                assert!(matriarch_dcs::Moment::now() < end, "nothing was asked of the store");
                tokio::task::yield_now().await;
                view = self.dcs.load().await.unwrap();
            }
            let asked = view.failover.unwrap().value;
            json!([asked.leader, asked.candidate, asked.scheduled_at])
        }

        fn put(&self, key: &str, value: &str) {
            self.memory.put(&format!("{BASE}{key}"), value);
        }

        /// Another member becomes leader: the old key is deleted, a new one is written, the request is
        /// cleared.
        fn take_over(&self, winner: &str) {
            self.memory.delete(&format!("{BASE}leader"));
            self.put("leader", winner);
            self.put("failover", "{}");
        }
    }

    fn text(reply: CommandReply) -> (u16, String) {
        match reply.body {
            ReplyBody::Text(text) => (reply.code, text),
            ReplyBody::Json(value) => (reply.code, value.to_string()),
        }
    }

    fn standby() -> NodeStatus {
        let position = matriarch_api::status::WalPosition::Standby {
            received: Some(matriarch_dcs::Lsn(100)),
            replayed: Some(matriarch_dcs::Lsn(90)),
            replayed_at: None,
            paused: false,
            upstream: None,
        };
        let server = matriarch_api::status::ServerInfo {
            started: String::new(),
            started_epoch: 0.0,
            version: 150_020,
            timeline: Some(matriarch_dcs::Timeline(7)),
            position,
            replication_state: None,
            senders: Vec::new(),
        };
        let mut status = NodeStatus::unknown("batman".to_owned(), NodeName::new("b").unwrap());
        status.postgres.role = PostgresRole::Replica;
        status.postgres.server = Some(server);
        status
    }

    fn switchover(leader: Option<&str>, candidate: Option<&str>, at: Option<&str>) -> RestCommand {
        RestCommand::Switchover(SwitchoverRequest {
            site: None,
            leader: leader.map(str::to_owned),
            candidate: candidate.map(str::to_owned),
            scheduled_at: at.map(|at| (1, at.to_owned())),
        })
    }

    /// P086, P113: the answer is sent only when the result is known.
    #[tokio::test]
    async fn a_switchover_answers_when_another_leads() {
        let fixture = RunnerFixture::open(&json!({}));
        let mut answer = fixture.ask(switchover(Some("a"), Some("b"), None)).await;
        assert_eq!(fixture.requested().await, json!(["a", "b", null]));
        assert!(answer.try_recv().is_err(), "nothing is decided yet");
        fixture.take_over("b");
        assert_eq!(text(answer.await.unwrap()), (200, "Successfully switched over to \"b\"".to_owned()));
    }

    /// P091, P093: a request without a leader is a failover, with one a switchover.
    #[tokio::test]
    async fn a_failover_names_itself_so() {
        let fixture = RunnerFixture::open(&json!({}));
        let answer = fixture.ask(switchover(None, Some("b"), None)).await;
        assert_eq!(fixture.requested().await, json!([null, "b", null]));
        fixture.take_over("c");
        assert_eq!(text(answer.await.unwrap()), (200, "Failed over to \"c\" instead of \"b\"".to_owned()));
    }

    /// P094: the leader clears a request that it cannot execute.
    #[tokio::test]
    async fn a_cleared_request_has_failed() {
        let fixture = RunnerFixture::open(&json!({}));
        let answer = fixture.ask(switchover(Some("a"), None, None)).await;
        fixture.requested().await;
        fixture.put("failover", "{}");
        assert_eq!(text(answer.await.unwrap()), (503, "Switchover failed".to_owned()));
    }

    /// P088: no member may become leader, so nothing is written.
    #[tokio::test]
    async fn without_candidates_nothing_is_requested() {
        let fixture = RunnerFixture::open(&json!({}));
        let refused = "switchover is not possible: no good candidates have been found";
        let mut status = standby();
        status.settings.tags.published.insert("nofailover".to_owned(), json!(true));
        fixture.member.send_replace(Arc::new(status));
        let reply = fixture.reply(switchover(Some("a"), Some("b"), None)).await;
        assert_eq!(reply, (412, refused.to_owned()));
        fixture.put("members/b", r#"{"api_url": "http://127.0.0.1:1/patroni"}"#);
        fixture.member.send_replace(Arc::new(standby()));
        let reply = fixture.reply(switchover(Some("a"), Some("b"), None)).await;
        assert_eq!(reply, (412, refused.to_owned()));
        let reply = fixture.reply(switchover(Some("b"), None, None)).await;
        assert_eq!(reply, (412, "leader name does not match".to_owned()));
        assert_eq!(fixture.dcs.load().await.unwrap().failover, None);
    }

    /// P089, P090.
    #[tokio::test]
    async fn a_scheduled_switchover_is_stored_and_taken_back() {
        let fixture = RunnerFixture::open(&json!({}));
        let at = "2099-11-20T09:04:00+00:00";
        let reply = fixture.reply(switchover(Some("a"), Some("b"), Some(at))).await;
        assert_eq!(reply, (202, "Switchover scheduled".to_owned()));
        assert_eq!(fixture.requested().await, json!(["a", "b", at]));
        let deleted = (200, "scheduled switchover deleted".to_owned());
        assert_eq!(fixture.reply(RestCommand::CancelSwitchover).await, deleted);
        let none = (404, "no switchover is scheduled".to_owned());
        assert_eq!(fixture.reply(RestCommand::CancelSwitchover).await, none);
        // A request without a schedule waits for a checkpoint, which can take long.
        fixture.put("failover", r#"{"leader": "a", "member": "b"}"#);
        let (code, said) = fixture.reply(RestCommand::CancelSwitchover).await;
        assert!(code == 200 && said.contains("one that has already begun continues"), "{said}");
        assert_eq!(fixture.reply(RestCommand::CancelSwitchover).await, none);
    }

    /// P079, P081.
    #[tokio::test]
    async fn config_is_patched_and_replaced() {
        let fixture = RunnerFixture::open(&json!({"ttl": 30}));
        let (code, body) = fixture.reply(patch(json!({"ttl": null, "pause": true}))).await;
        assert_eq!((code, body.parse::<Value>().unwrap()), (200, json!({"loop_wait": 10, "pause": true})));
        assert_eq!(fixture.config().await, json!({"loop_wait": 10, "pause": true}));
        let before = fixture.dcs.load().await.unwrap().config.unwrap().revision;
        assert_eq!(fixture.reply(patch(json!({"loop_wait": "10"}))).await.0, 200);
        assert_eq!(fixture.dcs.load().await.unwrap().config.unwrap().revision, before, "nothing was written");
        assert_eq!(fixture.reply(put(json!({"ttl": 20}))).await, (200, r#"{"ttl":20}"#.to_owned()));
        assert_eq!(fixture.config().await, json!({"ttl": 20}));
    }

    /// P080, P090: if another client was faster, its change stays.
    #[tokio::test]
    async fn a_lost_race_is_a_conflict() {
        let fixture = RunnerFixture::open(&json!({}));
        fixture.put("failover", r#"{"leader": "a", "scheduled_at": "2099-11-20T09:04:00+00:00"}"#);
        let old = fixture.dcs.load().await.unwrap();
        fixture.put("config", r#"{"ttl": 99}"#);
        fixture.put("failover", r#"{"leader": "a", "member": "b"}"#);
        let reply = fixture
            .runner
            .change_settings(old.clone(), &Author::default(), &Edit::Patch(json!({"pause": true})))
            .await;
        assert_eq!(text(reply).0, 200);
        assert_eq!(fixture.config().await, json!({"ttl": 99, "pause": true}));
        assert_eq!(text(fixture.runner.cancel_switchover(old).await), (409, String::new()));
        assert_eq!(fixture.requested().await, json!(["a", "b", null]));
    }

    /// If the store does not answer, the reply does not claim a result.
    #[tokio::test]
    async fn a_failing_store_is_told_as_it_is() {
        let fixture = RunnerFixture::open(&json!({}));
        let at = "2099-11-20T09:04:00+00:00";
        let mut watched = fixture.dcs.follow().1;
        watched.wait_for(|seen| seen.view.is_some()).await.unwrap();
        fixture.faults.add_fault(RequestKind::Load, RequestFault::Unreachable);
        let (code, told) = fixture.reply(patch(json!({"ttl": 20}))).await;
        assert_eq!(code, 503);
        assert!(told.contains("nothing was changed"), "{told}");
        fixture.faults.add_fault(RequestKind::Write, RequestFault::LoseReply);
        let (code, told) = fixture.reply(patch(json!({"ttl": 20}))).await;
        assert_eq!(code, 503);
        assert!(told.contains("look at the cluster"), "{told}");
        fixture.faults.add_fault(RequestKind::Write, RequestFault::Refuse);
        let (code, told) = fixture.reply(put(json!({"ttl": 25}))).await;
        assert_eq!(code, 502);
        assert!(told.contains("not written"), "{told}");
        fixture.faults.add_fault(RequestKind::Write, RequestFault::LoseRequest);
        let lost = fixture.reply(switchover(Some("a"), Some("b"), Some(at))).await;
        assert_eq!(lost, (503, "failed to write failover key into DCS".to_owned()));
        fixture.faults.add_fault(RequestKind::Write, RequestFault::LoseReply);
        let written = fixture.reply(switchover(Some("a"), Some("b"), Some(at))).await;
        assert_eq!(
            written,
            (202, "Switchover scheduled".to_owned()),
            "the store was asked what became of it"
        );
        assert_eq!(fixture.faults.waiting(), 0);
    }

    /// Invalid values are refused.
    #[tokio::test]
    async fn impossible_settings_are_refused() {
        let fixture = RunnerFixture::open(&json!({}));
        let (code, text) = fixture.reply(patch(json!({"ttl": "soon"}))).await;
        assert_eq!(code, 400);
        assert!(text.contains("ttl") && text.contains("nothing was changed"), "{text}");
        assert_eq!(fixture.config().await, json!({"loop_wait": 10}));
    }

    /// P078: a configuration that is not an object cannot be patched.
    #[tokio::test]
    async fn a_broken_config_cannot_be_patched() {
        let fixture = RunnerFixture::open(&json!({}));
        fixture.put("config", "[]");
        assert_eq!(fixture.reply(patch(json!({"ttl": 20}))).await, (503, String::new()));
    }

    /// P102, P103, P104.
    #[tokio::test]
    async fn failsafe_asks_the_role() {
        let fixture = RunnerFixture::open(&json!({"failsafe_mode": true}));
        let mut seen = fixture.dcs.follow().1;
        seen.wait_for(|seen| seen.view.as_ref().is_some_and(|view| view.config.is_some())).await.unwrap();
        let asked = RestCommand::Failsafe(json!({"name": "a"}));
        let reply = fixture.ask(asked.clone()).await.await.unwrap();
        assert_eq!((reply.code, reply.lsn), (200, Some(matriarch_dcs::Lsn(100))));
        assert_eq!(text(reply).1, "Accepted");
        let stray = RestCommand::Failsafe(json!({"name": "a", "to": "the last owner of this address"}));
        assert_eq!(fixture.ask(stray).await.await.unwrap().code, 409);
        // The local timeline shows that there was a later leader.
        let older = RestCommand::Failsafe(json!({"name": "a", "timeline": 6}));
        assert_eq!(fixture.reply(older).await, (409, "there is a later leader".to_owned()));
        // The node holds the lease, but its status does not show it yet.
        let held = matriarch_core::HeldLease {
            epoch: matriarch_dcs::Epoch(9),
            revision: matriarch_dcs::Revision(9),
            soft: matriarch_dcs::Moment(0),
            hard: matriarch_dcs::Moment(u64::MAX),
        };
        fixture.lease.send_modify(|lease| lease.held = Some(held));
        assert_eq!(fixture.reply(asked.clone()).await, (500, "Running as a leader".to_owned()));
        fixture.lease.send_modify(|lease| lease.held = None);
        // The daemon has just started, and the fencer still guards the primary of the daemon before.
        let mut inherited = NodeStatus::unknown("batman".to_owned(), standby().name);
        inherited.failover.fencer.armed = true;
        fixture.member.send_replace(Arc::new(inherited));
        assert_eq!(fixture.reply(asked.clone()).await, (500, "Running as a leader".to_owned()));
        let leads = NodeStatus {
            postgres: PostgresStatus {
                role: PostgresRole::Primary,
                state: matriarch_dcs::PostgresState::Running,
                ..standby().postgres
            },
            ..standby()
        };
        fixture.member.send_replace(Arc::new(leads));
        assert_eq!(fixture.reply(asked.clone()).await, (500, "Running as a leader".to_owned()));
        fixture.put("config", "{}");
        seen.wait_for(|seen| {
            seen.view.as_ref().is_some_and(|view| view.config.as_ref().unwrap().value == json!({}))
        })
        .await
        .unwrap();
        assert_eq!(fixture.reply(asked).await.0, 502);
    }

    #[tokio::test]
    async fn node_commands_are_passed_to_the_main_loop() {
        let mut fixture = RunnerFixture::open(&json!({}));
        for command in [
            RestCommand::Reload,
            RestCommand::CancelRestart,
            RestCommand::LeaveRunning,
            RestCommand::Restart(Default::default()),
        ] {
            let answer = fixture.ask(command.clone()).await;
            let asked = fixture.node.recv().await.unwrap();
            assert_eq!(asked.command, command);
            asked.answer.send(CommandReply::text(202, "done")).unwrap();
            assert_eq!(text(answer.await.unwrap()), (202, "done".to_owned()));
        }
    }
}
