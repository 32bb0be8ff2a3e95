//! Test data as captured from Patroni, and a REST server that returns it.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use matriarch_api::command::PendingCommand;
use matriarch_api::recording::RecentDecisions;
use matriarch_api::server::{RestServer, ServerInputs, ServerReload, ServerSettings};
use matriarch_api::status::{LeaseStatus, NodeStatus, ReplicationRow, ServerInfo, WalPosition};
use matriarch_config::NodeName;
use matriarch_dcs::{
    ClusterView, Epoch, Leader, Lsn, Member, MemberRestart, MemberWal, Moment, PostgresRole, PostgresState,
    ReplicationState, Revision, SystemId, Timeline, Versioned, WatchedView,
};
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};

pub fn name(text: &str) -> NodeName {
    NodeName::new(text).unwrap()
}

/// Returns the status after `change` was applied to it.
pub fn changed(mut status: NodeStatus, change: impl FnOnce(&mut NodeStatus)) -> NodeStatus {
    change(&mut status);
    status
}

pub fn primary(now: Moment) -> NodeStatus {
    changed(NodeStatus::unknown("batman".to_owned(), name("node1")), |s| {
        s.postgres.checked_at = now;
        s.postgres.state = PostgresState::Running;
        s.postgres.role = PostgresRole::Primary;
        s.postgres.writable = true;
        s.postgres.server = Some(ServerInfo {
            started: "2026-11-20 07:00:39.805522+00:00".to_owned(),
            started_epoch: 1_795_158_039.805_522,
            version: 150_020,
            timeline: Some(Timeline(1)),
            position: WalPosition::Primary(Lsn(50_331_744)),
            replication_state: None,
            senders: vec![ReplicationRow {
                usename: "replicator".to_owned(),
                application_name: "node2".to_owned(),
                client_addr: Some("127.0.0.1".to_owned()),
                state: "streaming".into(),
                sync_state: "async".to_owned(),
                sync_priority: 0,
            }],
        });
        s.postgres.system_id = Some(SystemId(7_710_145_069_470_500_063));
        s.lease = Some(LeaseStatus { epoch: Epoch(7), until: now + Duration::from_secs(20) });
        s.store.last_answer = Some((now, 1_795_158_110));
        s.store.leader_known = true;
        s.store.optime = Some(Lsn(50_331_744));
        s.last_cycle = now;
    })
}

pub fn replica(now: Moment) -> NodeStatus {
    let mut status = changed(primary(now), |s| {
        s.postgres.role = PostgresRole::Replica;
        s.postgres.writable = false;
        s.postgres.server = Some(ServerInfo {
            started: "2026-11-20 07:01:12.537473+00:00".to_owned(),
            started_epoch: 1_795_158_072.537_473,
            version: 150_020,
            timeline: Some(Timeline(1)),
            position: WalPosition::Standby {
                received: Some(Lsn(50_331_744)),
                replayed: Some(Lsn(50_331_744)),
                replayed_at: None,
                paused: false,
                upstream: Some(Lsn(50_331_744)),
            },
            replication_state: Some(ReplicationState::Streaming),
            senders: Vec::new(),
        });
        s.lease = None;
        s.name = name("node2");
    });
    status.settings.tags.published.insert("datacenter".to_owned(), json!("dc1"));
    status
}

/// The replica, with a replay lag of `bytes`.
pub fn behind(now: Moment, bytes: u64) -> NodeStatus {
    let mut status = replica(now);
    if let Some(ServerInfo { position: WalPosition::Standby { replayed, .. }, .. }) =
        &mut status.postgres.server
    {
        *replayed = Some(Lsn(50_331_744 - bytes));
    }
    status
}

pub fn standby_leader(now: Moment) -> NodeStatus {
    let lease = primary(now).lease;
    changed(replica(now), |s| {
        s.postgres.role = PostgresRole::StandbyLeader;
        s.lease = lease;
        s.settings.standby_cluster = true;
    })
}

/// The cluster as in the captured answer of `/cluster`.
pub fn view() -> ClusterView {
    let member = |port: u16, rest: u16| Member {
        conn_url: Some(format!("postgres://127.0.0.1:{port}/postgres")),
        api_url: Some(format!("http://127.0.0.1:{rest}/patroni")),
        state: "running".into(),
        wal: MemberWal { timeline: Some(Timeline(1)), ..MemberWal::default() },
        ..Member::default()
    };
    let lsn = Some(Lsn(0x0304_86F8));
    let node1 = Member {
        role: "primary".into(),
        wal: MemberWal { xlog_location: lsn, ..member(30541, 30081).wal },
        restart: MemberRestart {
            pending: true,
            parameters: BTreeMap::from([("max_connections".to_owned(), ("50".to_owned(), "60".to_owned()))]),
            ..member(30541, 30081).restart
        },
        ..member(30541, 30081)
    };
    let node2 = Member {
        role: "replica".into(),
        wal: MemberWal {
            replication_state: Some("streaming".into()),
            xlog_location: lsn,
            receive_lsn: lsn,
            replay_lsn: lsn,
            ..member(30542, 30082).wal
        },
        tags: matriarch_config::Tags::of(&json!({"tags": {"datacenter": "dc1"}})),
        ..member(30542, 30082)
    };
    ClusterView {
        members: BTreeMap::from([(name("node1"), node1), (name("node2"), node2)]),
        leader: Some(Leader { name: name("node1"), epoch: Epoch(7), revision: Revision(7), lease: 1 }),
        status: matriarch_dcs::StatusRecord { optime: lsn, ..matriarch_dcs::StatusRecord::default() },
        config: Some(Versioned { value: json!({"ttl": 30, "loop_wait": 10}), revision: Revision(3) }),
        history: Some(Vec::new()),
        ..ClusterView::default()
    }
}

pub fn with_config(value: Value) -> ClusterView {
    ClusterView { config: Some(Versioned { value, revision: Revision(3) }), ..view() }
}

/// A REST server on its own port, with the other ends of its channels. Its thread ends with it.
pub struct RestFixture {
    pub address: SocketAddr,
    pub status: watch::Sender<Arc<NodeStatus>>,
    pub seen: watch::Sender<WatchedView>,
    pub asked: mpsc::Receiver<PendingCommand>,
    pub reload: ServerReload,
    pub recent_decisions: RecentDecisions,
    stop: watch::Sender<bool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl RestFixture {
    #[allow(clippy::needless_pass_by_value, reason = "callers build settings in place")]
    pub fn new(settings: ServerSettings, status: NodeStatus) -> Self {
        let view = Some(Arc::new(view()));
        let (status, status_out) = watch::channel(Arc::new(status));
        let (seen, seen_out) = watch::channel(WatchedView { view, ..WatchedView::default() });
        let (node, asked) = mpsc::channel(8);
        let recent_decisions = RecentDecisions::default();
        let told = recent_decisions.clone();
        let inputs =
            ServerInputs { status: status_out, seen: seen_out, node, refresh: None, recent_decisions: told };
        let server = RestServer::bind(&settings, inputs).unwrap();
        let (stop, stopped) = watch::channel(false);
        Self {
            address: server.address().unwrap(),
            status,
            seen,
            asked,
            reload: server.reloader(),
            recent_decisions,
            stop,
            thread: Some(server.start(stopped).unwrap()),
        }
    }

    pub fn plain() -> Self {
        Self::new(settings(), primary(later()))
    }

    /// Sends `request` and reads until the connection closes, so the request should ask for that.
    pub fn raw(&self, request: &str) -> String {
        let mut socket = self.connect();
        socket.write_all(request.as_bytes()).unwrap();
        let mut answer = Vec::new();
        let _ = socket.read_to_end(&mut answer);
        String::from_utf8(answer).unwrap()
    }

    pub fn connect(&self) -> TcpStream {
        let socket = TcpStream::connect(self.address).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        socket
    }

    /// Sends one request and returns the code, the headers and the body.
    pub fn call(&self, method: &str, path: &str, headers: &str, body: &str) -> (u16, String, String) {
        let length =
            if body.is_empty() { String::new() } else { format!("Content-Length: {}\r\n", body.len()) };
        let answer = self.raw(&format!(
            "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{headers}{length}\r\n{body}"
        ));
        split(&answer)
    }

    pub fn get(&self, path: &str) -> (u16, String, String) {
        self.call("GET", path, "", "")
    }

    pub fn post(&self, path: &str, body: &str) -> (u16, String) {
        let (code, _, body) = self.call("POST", path, "", body);
        (code, body)
    }

    /// Stops the server and waits for its thread.
    pub fn stop(&mut self) {
        let _ = self.stop.send(true);
        if let Some(thread) = self.thread.take() {
            thread.join().unwrap();
        }
    }
}

impl Drop for RestFixture {
    fn drop(&mut self) {
        self.stop();
    }
}

pub fn split(answer: &str) -> (u16, String, String) {
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no head in {answer:?}"));
    let code = head.split(' ').nth(1).unwrap().parse().unwrap();
    (code, head.to_owned(), body.to_owned())
}

/// One hour from now, so that a status stays fresh on a slow machine.
pub fn later() -> Moment {
    Moment::now() + Duration::from_secs(3600)
}

pub fn settings() -> ServerSettings {
    ServerSettings { listen: "127.0.0.1:0".to_owned(), without_login: true, ..ServerSettings::default() }
}
