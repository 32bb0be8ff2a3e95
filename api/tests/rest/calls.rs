//! Tests our HTTP client with a real server, and the server with programs written for Patroni.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use matriarch_api::client::{CallError, ClientSettings, RestClient};
use matriarch_api::server::{RestServer, ServerInputs};
use matriarch_config::Secret;
use matriarch_dcs::{Lsn, Moment, PeerAnswer, WatchedView};
use serde_json::json;
use tokio::sync::{Notify, mpsc, watch};

use crate::fixture::{RestFixture, later, primary, replica, settings};
use crate::packages::{self, RequiredProgram};

const DEADLINE: Duration = Duration::from_secs(10);

fn client() -> RestClient {
    RestClient::new(&ClientSettings::default()).unwrap()
}

/// The data for an election can be read from the answer of `/patroni`.
#[tokio::test]
async fn peers_read_what_a_node_says() {
    let served = RestFixture::new(settings(), replica(later()));
    let url = format!("http://{}/patroni", served.address);
    let answer = client().ask("GET", &url, None, DEADLINE).await.unwrap();
    let peer = PeerAnswer::read(&answer.json().unwrap()).unwrap();
    assert_eq!(
        (peer.primary, peer.wal_end.unwrap().known(), peer.matriarch),
        (false, Some(Lsn(50_331_744)), true)
    );
    assert_eq!(peer.tags.published["datacenter"], json!("dc1"));
}

/// If the other side has closed a kept connection, the client connects again and the caller does
/// not notice.
#[tokio::test]
async fn kept_connections_survive_a_restart_of_the_other_side() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/patroni", listener.local_addr().unwrap());
    let other = thread::spawn(move || {
        for _ in 0..2 {
            let mut socket = listener.accept().unwrap().0;
            let mut request = [0; 1024];
            assert!(socket.read(&mut request).unwrap() > 0);
            socket.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}").unwrap();
        }
    });
    let client = client();
    for _ in 0..2 {
        assert_eq!(client.ask("GET", &url, None, DEADLINE).await.unwrap().code, 200);
    }
    other.join().unwrap();
}

/// Several requests use the same connection.
#[tokio::test]
async fn calls_share_a_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/patroni", listener.local_addr().unwrap());
    let other = thread::spawn(move || {
        let mut socket = listener.accept().unwrap().0;
        for _ in 0..3 {
            let mut request = [0; 1024];
            assert!(socket.read(&mut request).unwrap() > 0);
            socket.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}").unwrap();
        }
    });
    let client = client();
    for _ in 0..3 {
        assert_eq!(client.ask("GET", &url, None, DEADLINE).await.unwrap().code, 200);
    }
    other.join().unwrap();
}

#[tokio::test]
async fn failures_name_the_url_and_the_cause() {
    let client = client();
    let free = matriarch_dcs::test_ports::free_address("127.0.0.1").unwrap();
    let ask = |url: String, deadline| {
        let client = client.clone();
        async move { client.ask("GET", &url, None, deadline).await.unwrap_err() }
    };
    let error = ask(format!("http://{free}/patroni"), DEADLINE).await;
    assert!(
        matches!(error, CallError::Connect { .. }) && error.to_string().contains(&free.to_string()),
        "{error}"
    );
    assert!(matches!(ask("nonsense".to_owned(), DEADLINE).await, CallError::Url(_)));
    assert!(matches!(ask("ftp://127.0.0.1/".to_owned(), DEADLINE).await, CallError::Url(_)));
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let error = ask(format!("http://{}/", silent.local_addr().unwrap()), Duration::from_millis(50)).await;
    assert!(matches!(error, CallError::Deadline { .. }), "{error}");
    let rude = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = rude.local_addr().unwrap();
    let other = thread::spawn(move || rude.accept().unwrap().0.write_all(b"nonsense\r\n\r\n").unwrap());
    let error = ask(format!("http://{address}/"), DEADLINE).await;
    assert!(matches!(error, CallError::Exchange { .. }), "{error}");
    other.join().unwrap();
}

/// P106: the client sends the password but never prints it.
#[tokio::test]
async fn the_password_travels_but_is_never_printed() {
    let login = Some(("admin".to_owned(), Secret::new("hunter2".to_owned())));
    let served = RestFixture::new(
        matriarch_api::server::ServerSettings { authentication: login.clone(), ..settings() },
        primary(later()),
    );
    let settings = ClientSettings { authentication: login, ..ClientSettings::default() };
    assert!(!format!("{settings:?}").contains("hunter2"));
    let client = RestClient::new(&settings).unwrap();
    let url = format!("http://{}/sigterm", served.address);
    assert_eq!(client.ask("POST", &url, Some(&json!({})), DEADLINE).await.unwrap().code, 202);
}

/// `/patroni` returns current positions: the server asks the node to read them and waits.
#[tokio::test]
async fn patroni_is_answered_after_a_new_status_query() {
    let old = Moment(Moment::now().0.saturating_sub(5_000_000_000));
    let (status, watched) = watch::channel(Arc::new(replica(old)));
    let (_seen, seen) = watch::channel(WatchedView::default());
    let (node, _asked) = mpsc::channel(1);
    let refresh = Arc::new(Notify::new());
    let inputs = ServerInputs {
        status: watched,
        seen,
        node,
        refresh: Some(refresh.clone()),
        recent_decisions: Default::default(),
    };
    let server = RestServer::bind(&settings(), inputs).unwrap();
    let url = format!("http://{}/patroni", server.address().unwrap());
    let (stop, stopped) = watch::channel(false);
    let thread = server.start(stopped).unwrap();
    let client = client();
    let (answer, ()) = tokio::join!(client.ask("GET", &url, None, DEADLINE), async {
        refresh.notified().await;
        let mut fresh = replica(Moment::now());
        fresh.postgres.role = matriarch_dcs::PostgresRole::Demoted;
        status.send_replace(Arc::new(fresh));
    });
    assert_eq!(answer.unwrap().json().unwrap()["role"], "demoted");
    stop.send(true).unwrap();
    thread.join().unwrap();
}

/// An idle primary checks Postgres every few seconds. A request in between starts the next check.
#[tokio::test]
async fn an_old_primary_status_is_checked_again() {
    let ago = |millis: u64| Moment(Moment::now().0.saturating_sub(millis * 1_000_000));
    for path in ["/primary", "/api/role", "/metrics"] {
        let (status, watched) = watch::channel(Arc::new(primary(ago(900))));
        let (_seen, seen) = watch::channel(WatchedView::default());
        let (node, _asked) = mpsc::channel(1);
        let refresh = Arc::new(Notify::new());
        let inputs = ServerInputs {
            status: watched,
            seen,
            node,
            refresh: Some(refresh.clone()),
            recent_decisions: Default::default(),
        };
        let server = RestServer::bind(&settings(), inputs).unwrap();
        let url = format!("http://{}{path}", server.address().unwrap());
        let (stop, stopped) = watch::channel(false);
        let thread = server.start(stopped).unwrap();
        let client = client();
        // The node is busy: the answer comes from memory.
        assert_eq!(client.ask("GET", &url, None, DEADLINE).await.unwrap().code, 200);
        refresh.notified().await;
        let mut fresh = primary(Moment::now() + DEADLINE);
        fresh.postgres.writable = false;
        status.send_replace(Arc::new(fresh));
        let answer = client.ask("GET", &url, None, DEADLINE).await.unwrap();
        match path {
            "/primary" => assert_eq!(answer.code, 503),
            "/api/role" => assert_eq!(answer.json().unwrap()["role"], "unknown"),
            _ => assert_eq!(answer.code, 200),
        }
        // A recent state is not read again.
        status.send_replace(Arc::new(primary(Moment::now() + DEADLINE)));
        client.ask("GET", &url, None, DEADLINE).await.unwrap();
        assert!(tokio::time::timeout(Duration::from_millis(1), refresh.notified()).await.is_err());
        stop.send(true).unwrap();
        thread.join().unwrap();
    }
}

/// If the node is too busy, the server answers with the last known state.
#[tokio::test]
async fn a_busy_node_answers_with_what_it_has() {
    let old = Moment(Moment::now().0.saturating_sub(5_000_000_000));
    let (_status, watched) = watch::channel(Arc::new(replica(old)));
    let (_seen, seen) = watch::channel(WatchedView::default());
    let (node, _asked) = mpsc::channel(1);
    let inputs = ServerInputs {
        status: watched,
        seen,
        node,
        refresh: Some(Arc::new(Notify::new())),
        recent_decisions: Default::default(),
    };
    let server = RestServer::bind(&settings(), inputs).unwrap();
    let url = format!("http://{}/patroni", server.address().unwrap());
    let (stop, stopped) = watch::channel(false);
    let thread = server.start(stopped).unwrap();
    let answer = client().ask("GET", &url, None, DEADLINE).await.unwrap();
    assert_eq!(answer.json().unwrap()["role"], "replica");
    drop(stop);
    thread.join().unwrap();
}

/// A monitoring client written for the REST API of Patroni. Without the Python module `requests`,
/// it uses the standard library.
const MONITOR: &str = r#"
import sys
from typing import Dict, List
try:
    import requests
except ImportError:
    import json, urllib.request
    class requests:
        def __init__(self, text): self.text = text
        def raise_for_status(self): pass
        def json(self): return json.loads(self.text)
        def get(url, timeout): return requests(urllib.request.urlopen(url, timeout=timeout).read())

class PatroniCluster:
    def __init__(self, patroni_url: str):
        self.patroni_url = patroni_url

    def get_cluster_state(self) -> Dict:
        response = requests.get(f"{self.patroni_url}/config", timeout=5)
        response.raise_for_status()
        return response.json()

    def list_members(self) -> List[Dict]:
        response = requests.get(f"{self.patroni_url}/members", timeout=5)
        response.raise_for_status()
        return response.json()['members']

    def get_primary(self) -> Dict:
        for member in self.list_members():
            if member['role'] == 'leader':
                return member
        raise ValueError("No primary found in cluster")

    def get_replicas(self) -> List[Dict]:
        return [m for m in self.list_members() if m['role'] == 'replica']

cluster = PatroniCluster(sys.argv[1])
role = requests.get(f"{sys.argv[1]}/api/role", timeout=5).json()
print(cluster.get_cluster_state()['ttl'], cluster.get_primary()['host'], cluster.get_primary()['port'],
      [m['host'] + ':' + str(m['port']) for m in cluster.get_replicas()], role['role'], sorted(role)[:2])
"#;

#[test]
fn a_monitoring_client_written_for_patroni_works() {
    let served = RestFixture::plain();
    let url = format!("http://{}", served.address);
    let python = packages::get("python3", RequiredProgram::Python).unwrap();
    let output = Command::new(python).args(["-c", MONITOR, &url]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    assert_eq!(text.trim(), "30 127.0.0.1 30541 ['127.0.0.1:30542'] primary ['hostname', 'leader']");
}

/// After a reload, all clones of a client send the new password (see P126).
#[tokio::test]
async fn a_changed_password_is_sent_by_every_clone() {
    let login = |password: &str| Some(("admin".to_owned(), Secret::new(password.to_owned())));
    let server = matriarch_api::server::ServerSettings { authentication: login("new"), ..settings() };
    let served = RestFixture::new(server, primary(later()));
    let with = |password| ClientSettings { authentication: login(password), ..ClientSettings::default() };
    let client = RestClient::new(&with("old")).unwrap();
    let clone = client.clone();
    let url = format!("http://{}/sigterm", served.address);
    assert_eq!(clone.ask("POST", &url, Some(&json!({})), DEADLINE).await.unwrap().code, 401);
    client.change(&with("new")).unwrap();
    assert_eq!(clone.ask("POST", &url, Some(&json!({})), DEADLINE).await.unwrap().code, 202);
}
