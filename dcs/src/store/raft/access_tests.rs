//! Tests that a member of the Raft store answers each kind of request only to clients that may ask.

use std::path::PathBuf;
use std::time::Duration;

use matriarch_config::{Address, RaftConfig, Secret};

use crate::Moment;
use crate::store::raft::EmbeddedMember;
use crate::store::raft::client::RaftClient;
use crate::store::raft::command::RaftAction;
use crate::store::raft::request::RaftRequest;
use crate::store::{StoreError, Timeouts, Txn};

const TIMEOUT: Timeouts = Timeouts { total: Duration::from_secs(10), each: None };

/// One request of each kind.
fn requests() -> Vec<RaftRequest> {
    let runs = [
        RaftAction::Commit(Txn::default()),
        RaftAction::Grant { lease: 1, ttl: 1000 },
        RaftAction::Touch { lease: 1 },
        RaftAction::Revoke { lease: 1, generation: None },
        RaftAction::Revoke { lease: 1, generation: Some(1) },
        RaftAction::RenewInMemory,
        RaftAction::Admit { address: "127.0.0.1:1".to_owned() },
        RaftAction::Name { member: 1, name: "n1".to_owned() },
        RaftAction::Move { member: 1, address: "127.0.0.1:1".to_owned() },
        RaftAction::Learn { member: 1, address: "127.0.0.1:1".to_owned() },
        RaftAction::Promote { member: 1 },
        RaftAction::Expel { member: "127.0.0.1:1".to_owned(), force: true },
    ];
    let others = [
        RaftRequest::Load { prefix: "/".to_owned() },
        RaftRequest::Look(Txn::default()),
        RaftRequest::Lease { lease: 1 },
        RaftRequest::Renew { lease: 1, look: Txn::default() },
        RaftRequest::Length,
        RaftRequest::Members,
        RaftRequest::Introduce,
    ];
    runs.map(RaftRequest::Run).into_iter().chain(others).collect()
}

/// True if clients may send this. There is no default branch: add a new kind also to [`requests`].
fn is_open_to_clients(request: &RaftRequest) -> bool {
    match request {
        RaftRequest::Run(
            RaftAction::RenewInMemory
            | RaftAction::Name { .. }
            | RaftAction::Move { .. }
            | RaftAction::Learn { .. }
            | RaftAction::Promote { .. }
            | RaftAction::Revoke { generation: Some(_), .. },
        ) => false,
        RaftRequest::Run(
            RaftAction::Commit(_)
            | RaftAction::Grant { .. }
            | RaftAction::Touch { .. }
            | RaftAction::Revoke { generation: None, .. }
            | RaftAction::Admit { .. }
            | RaftAction::Expel { .. },
        )
        | RaftRequest::Load { .. }
        | RaftRequest::Look(_)
        | RaftRequest::Renew { .. }
        | RaftRequest::Lease { .. }
        | RaftRequest::Length
        | RaftRequest::Members
        | RaftRequest::Introduce
        | RaftRequest::Watch { .. } => true,
    }
}

/// Returns the settings of a member without other members.
pub(crate) fn settings(address: &Address, data_dir: PathBuf, password: Option<&str>) -> RaftConfig {
    RaftConfig {
        self_addr: Some(address.clone()),
        bind_addr: None,
        partner_addrs: Vec::new(),
        data_dir,
        password: password.map(|text| Secret::new(text.to_owned())),
        old_password: None,
        witness_password: None,
        password_file: None,
        scope: Some("batman".to_owned()),
        site: None,
        name: None,
        tls: None,
        min_timeout: Duration::from_millis(300),
        max_timeout: Duration::from_millis(600),
    }
}

#[tokio::test]
async fn every_request_needs_the_password() {
    let dir = tempfile::tempdir().unwrap();
    let port = crate::test_ports::free_address("127.0.0.1").unwrap().port();
    let address = Address { host: "127.0.0.1".to_owned(), port };
    let settings = |password| settings(&address, dir.path().join("m0"), password);
    let member = EmbeddedMember::start(&settings(Some("the password"))).unwrap();
    let [known, wrong, none] = [Some("the password"), Some("a guess"), None]
        .map(|password| RaftClient::new(&settings(password)).unwrap());
    let end = Moment::now() + TIMEOUT.total;
    while let Err(error) = known.ask(&RaftRequest::Load { prefix: "/".to_owned() }, TIMEOUT).await {
        assert!(Moment::now() < end, "{error}");
    }
    for request in requests() {
        for stranger in [&wrong, &none] {
            let answer = stranger.ask(&request, TIMEOUT).await;
            assert!(matches!(answer, Err(StoreError::Auth(_))), "{request:?}: {answer:?}");
        }
        let answer = known.ask(&request, TIMEOUT).await;
        let refused =
            matches!(&answer, Err(StoreError::Refused(why)) if why.contains("not a request for clients"));
        assert_eq!(refused, !is_open_to_clients(&request), "{request:?}: {answer:?}");
    }
    assert!(known.watch("/", 1, TIMEOUT).await.is_ok());
    assert!(wrong.watch("/", 1, TIMEOUT).await.is_err() && none.watch("/", 1, TIMEOUT).await.is_err());
    member.stop();
    member.ended().await;
}
