//! Tests for etcd only: servers that start late, stop, freeze, lose their data or are replaced;
//! also users, certificates and addresses. All tests use real servers.

use std::path::Path;
use std::time::Duration;

use crate::store_fixture::servers::{EtcdServer, one};
use crate::store_fixture::{
    BackendKind, Follower, StoreFixture, TIMEOUT, name, raw, renew, until, view, won, written,
};
use etcd_client::Permission;
use matriarch_config::{Endpoints, EtcdConfig, Secret, StoreConfig};
use matriarch_dcs::{ClusterKeys, Dcs, Lsn, Moment, RecordKey, RenewError, StatusRecord, StoreError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const TTL: Duration = Duration::from_secs(10);

fn at(lsn: u64) -> StatusRecord {
    StatusRecord { optime: Some(Lsn(lsn)), ..StatusRecord::default() }
}

async fn write(dcs: &Dcs, lsn: u64) {
    written(|| async { dcs.write_status(&at(lsn)).await }).await;
}

async fn sees(follower: &mut Follower, lsn: u64) {
    let what = format!("status {lsn}");
    follower.sees(&what, |seen| seen.reachable && view(seen, |view| view.status == at(lsn))).await;
}

fn settings(urls: &[&str], fixed: bool) -> EtcdConfig {
    let urls = urls.iter().map(|url| (*url).to_owned()).collect();
    EtcdConfig {
        endpoints: Endpoints::Listed { urls, fixed },
        user: None,
        cacert: None,
        cert: None,
        key: None,
    }
}

async fn connect(config: EtcdConfig, time_limit: Duration) -> Dcs {
    Dcs::connect(&StoreConfig::Etcd(config), ClusterKeys::new("service", "batman"), time_limit).await.unwrap()
}

/// P039: the path of etcd's HTTP gateway depends on its version (`/v3alpha`, `/v3beta`, `/v3`). We
/// do not use the gateway, so a server without one works.
#[tokio::test]
async fn no_path_depends_on_the_version() {
    let mut server = EtcdServer::new("http", &["--enable-grpc-gateway=false"]);
    server.start();
    let dcs = connect(settings(&[&server.url], false), TIMEOUT).await;
    write(&dcs, 1).await;
    assert_eq!(dcs.load().await.unwrap().status, at(1));
    for prefix in ["v3alpha", "v3beta", "v3"] {
        let mut stream =
            tokio::net::TcpStream::connect(server.url.trim_start_matches("http://")).await.unwrap();
        let question = format!(
            "POST /{prefix}/kv/range HTTP/1.1\r\nHost: etcd\r\nConnection: close\r\nContent-Length: 14\r\n\r\n{{\"key\":\"YQ==\"}}"
        );
        stream.write_all(question.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 404"), "{answer}");
    }
}

/// P044: no server listens yet. Requests fail in time, and a follower connects as soon as the
/// server runs.
#[tokio::test]
async fn a_server_that_starts_late_is_waited_for() {
    let mut server = EtcdServer::new("http", &[]);
    let dcs = connect(settings(&[&server.url], false), Duration::from_millis(600)).await;
    let mut follower = Follower::new(&dcs);
    let asked = Moment::now();
    assert!(matches!(dcs.load().await, Err(StoreError::Unreachable(_))));
    assert!(matches!(dcs.write_status(&at(1)).await, Err(StoreError::Unreachable(_))), "nothing was sent");
    assert!(Moment::now().since(asked) < Duration::from_secs(8));
    assert!(!follower.seen.borrow().reachable);
    server.start();
    follower.sees("an empty cluster", |seen| seen.reachable && seen.view.is_some()).await;
    dcs.set_timeout(TIMEOUT);
    write(&dcs, 2).await;
    sees(&mut follower, 2).await;
}

/// F75: etcd compacts its history while we are disconnected. The follower still sees the latest
/// state.
#[tokio::test]
async fn a_watch_survives_compaction_and_restart() {
    let (mut server, config) = one();
    let fixture = StoreFixture::new(BackendKind::Etcd(config));
    let dcs = fixture.node().await;
    let mut follower = Follower::new(&dcs);
    write(&dcs, 1).await;
    sees(&mut follower, 1).await;

    server.kill();
    follower.sees("the loss", |seen| !seen.reachable).await;
    dcs.set_timeout(Duration::from_millis(300));
    assert!(matches!(dcs.load().await, Err(StoreError::Unreachable(_))));
    dcs.set_timeout(TIMEOUT);
    server.start();
    // These writes are compacted before the follower has reconnected.
    for lsn in 2..=5 {
        fixture.put(&RecordKey::Status, &lsn.to_string()).await;
    }
    fixture.compact().await;
    sees(&mut follower, 5).await;
    write(&dcs, 6).await;
    fixture.compact().await;
    write(&dcs, 7).await;
    sees(&mut follower, 7).await;
}

/// etcd 3.5.30 sends no progress for a watch that begins after its revision
/// (chaos/findings/etcd-idle-watch-progress.sh).
#[tokio::test]
async fn an_idle_watch_stays_open() {
    let (server, config) = one();
    let dcs = StoreFixture::new(BackendKind::Etcd(config)).node().await;
    write(&dcs, 1).await;
    let mut follower = Follower::new(&dcs);
    sees(&mut follower, 1).await;
    let checked = Moment::now() + Duration::from_secs(3);
    until("a check of the watch", || follower.seen.borrow().reached > checked).await;
    let mut stream = tokio::net::TcpStream::connect(server.url.trim_start_matches("http://")).await.unwrap();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await.unwrap();
    let mut metrics = String::new();
    stream.read_to_string(&mut metrics).await.unwrap();
    let opened =
        metrics.lines().find(|line| line.starts_with("grpc_server_started_total{grpc_method=\"Watch\""));
    assert!(opened.unwrap().ends_with(" 1"), "{opened:?}");
}

/// F76: a frozen server keeps its connections open but does not answer. The client must notice it
/// and recover.
#[tokio::test]
async fn a_silent_server_is_noticed() {
    let (server, config) = one();
    let dcs = StoreFixture::new(BackendKind::Etcd(config)).node().await;
    let me = name("n1");
    let session = dcs.open_session(TTL).await.unwrap();
    let leadership = won(&dcs, &me, &session).await;
    let mut follower = Follower::new(&dcs);
    follower.sees("the leader", |seen| view(seen, |view| view.leader.is_some())).await;
    server.freeze(true);
    let asked = Moment::now();
    let frozen = asked;
    let failed = dcs.renew(&session, &leadership).await;
    assert!(matches!(failed, Err(RenewError::Store(StoreError::Unreachable(_)))), "{failed:?}");
    assert!(Moment::now().since(asked) < TIMEOUT / 2, "one attempt takes ttl/10, and not the whole timeout");
    dcs.set_timeout(Duration::from_secs(1));
    let unknown = dcs.write_status(&at(1)).await;
    assert!(matches!(unknown, Err(StoreError::Unknown(_) | StoreError::Unreachable(_))), "{unknown:?}");
    // The leader keeps renewing, and every failure starts a new check. This must not delay the
    // report that the store is lost.
    tokio::select! {
        _ = follower.sees("the loss", |seen| !seen.reachable) => {}
        () = async { while dcs.renew(&session, &leadership).await.is_err() {} } => panic!("a frozen server answered"),
    }
    let noticed = Moment::now().since(frozen);
    assert!(noticed < Duration::from_secs(15), "noticed after {noticed:?}");
    server.freeze(false);
    dcs.set_timeout(TIMEOUT);
    follower.sees("the return", |seen| seen.reachable).await;
    write(&dcs, 2).await;
    sees(&mut follower, 2).await;
    renew(&dcs, &session, &leadership).await;
}

/// P042: one of three servers stops or freezes. The lease is renewed in time, and the follower
/// misses nothing.
#[tokio::test]
async fn one_of_three_servers_may_fail() {
    let mut servers = EtcdServer::cluster(3);
    servers.iter_mut().for_each(EtcdServer::start);
    // The settings name one address. The client learns the others from the cluster.
    let config = crate::store_fixture::etcd(std::slice::from_ref(&servers[0].url));
    drop(raw(&config).await);
    let fixture = StoreFixture::new(BackendKind::Etcd(config));
    let dcs = fixture.node().await;
    let me = name("n1");
    let mut follower = Follower::new(&dcs);
    // The client that renews the lease has its own connections and follows nothing.
    let keeper = fixture.node().await;
    let session = keeper.open_session(TTL).await.unwrap();
    let leadership = won(&keeper, &me, &session).await;
    follower.sees("the leader", |seen| view(seen, |view| view.leader.is_some())).await;
    let mut lsn = 0;
    for (index, kill) in [(0, true), (1, true), (2, true), (0, false), (1, false), (2, false)] {
        renew(&keeper, &session, &leadership).await;
        if kill {
            servers[index].kill();
        } else {
            servers[index].freeze(true);
        }
        let broken = Moment::now();
        while let Err(error) = keeper.renew(&session, &leadership).await {
            assert!(matches!(error, RenewError::Store(_)), "{error}");
            let lost = Moment::now().since(session.renewed());
            assert!(
                lost < Duration::from_millis(8500),
                "no renewal for {lost:?} after server {index}: {error}"
            );
        }
        lsn += 1;
        while let Err(error) = dcs.write_status(&at(lsn)).await {
            assert!(Moment::now().since(broken) < Duration::from_secs(15), "{error}");
        }
        sees(&mut follower, lsn).await;
        if kill {
            servers[index].start();
        } else {
            servers[index].freeze(false);
        }
        // Wait until this server answers again before the next one fails.
        drop(raw(&crate::store_fixture::etcd(std::slice::from_ref(&servers[index].url))).await);
    }
    assert_eq!(dcs.load().await.unwrap().leader.unwrap().epoch, leadership.epoch());
}

/// F73: the server comes back without data. It is another store, so the client must refuse it.
#[tokio::test]
async fn a_replaced_store_is_not_believed() {
    let (mut server, _) = one();
    let dcs = connect(settings(&[&server.url], false), TIMEOUT).await;
    let mut follower = Follower::new(&dcs);
    write(&dcs, 7).await;
    sees(&mut follower, 7).await;
    server.destroy();
    // Without this option, etcd derives the same cluster id from the same addresses.
    server.add_args(&["--initial-cluster-token", "another"]);
    server.start();
    drop(raw(&crate::store_fixture::etcd(std::slice::from_ref(&server.url))).await);
    dcs.set_timeout(Duration::from_secs(2));
    let refused = dcs.load().await.unwrap_err();
    assert!(refused.to_string().contains("a different store"), "{refused}");
    assert!(dcs.write_status(&at(8)).await.is_err());
    assert!(!follower.seen.borrow_and_update().reachable);
    assert_eq!(follower.seen.borrow().view.as_ref().unwrap().status, at(7));
    // A node that starts afresh uses what is there.
    let fresh = connect(settings(&[&server.url], false), TIMEOUT).await;
    assert_eq!(fresh.load().await.unwrap().status, StatusRecord::default());
}

/// F74, F80: the cluster id is the same, but the revision is older: a restored backup or a stale
/// reply.
#[tokio::test]
async fn a_store_from_the_past_is_not_believed() {
    let (mut server, _) = one();
    let dcs = connect(settings(&[&server.url], false), TIMEOUT).await;
    for lsn in 1..=20 {
        write(&dcs, lsn).await;
    }
    server.destroy();
    server.start();
    drop(raw(&crate::store_fixture::etcd(std::slice::from_ref(&server.url))).await);
    dcs.set_timeout(Duration::from_secs(2));
    let refused = dcs.load().await.unwrap_err();
    assert!(matches!(refused, StoreError::Regressed { .. }), "{refused}");
}

/// F73: a store lost its data. Writes of other nodes then raise its revision above the last one
/// that we knew. The client must still refuse it.
#[tokio::test]
async fn a_store_that_has_numbered_a_write_lower_is_never_believed_again() {
    let (mut server, _) = one();
    let dcs = connect(settings(&[&server.url], false), TIMEOUT).await;
    let mut follower = Follower::new(&dcs);
    for lsn in 1..=20 {
        write(&dcs, lsn).await;
    }
    sees(&mut follower, 20).await;
    server.destroy();
    server.start();
    let mut other = raw(&crate::store_fixture::etcd(std::slice::from_ref(&server.url))).await;
    dcs.set_timeout(Duration::from_secs(2));
    let refused = dcs.write_status(&at(21)).await.unwrap_err();
    assert!(refused.to_string().contains("went back"), "{refused}");
    for count in 0..100 {
        other.put("/elsewhere", count.to_string(), None).await.unwrap();
    }
    let refused = dcs.load().await.unwrap_err();
    assert!(matches!(refused, StoreError::Regressed { .. }), "{refused}");
    follower.sees("a store that is not believed", |seen| !seen.reachable).await;
    // A node that starts afresh uses what is there.
    connect(settings(&[&server.url], false), TIMEOUT).await.load().await.unwrap();
}

/// F74: a node that writes nothing meets the restored store only after others have raised its revision again.
#[tokio::test]
async fn a_follower_does_not_continue_its_view_with_a_restored_store() {
    let (mut server, config) = one();
    let fixture = StoreFixture::new(BackendKind::Etcd(config));
    for lsn in 1..=3 {
        fixture.put(&RecordKey::Status, &lsn.to_string()).await;
    }
    let dcs = fixture.node().await;
    let (follow, mut seen) = dcs.follow();
    let mut follow = std::pin::pin!(tokio::time::timeout(TIMEOUT * 3, follow));
    tokio::select! {
        _ = &mut follow => panic!("the store was not read"),
        _ = seen.wait_for(|seen| seen.reachable) => {}
    }
    let _ = tokio::time::timeout(Duration::from_secs(1), &mut follow).await;

    server.destroy();
    server.start();
    fixture.put(&RecordKey::Status, "1").await;
    for count in 0..10 {
        fixture.put_path("/elsewhere", &count.to_string()).await;
    }
    tokio::select! {
        _ = &mut follow => panic!("the restored store is believed"),
        _ = seen.wait_for(|seen| seen.lost.as_ref().is_some_and(|why| why.contains("went back"))) => {}
    }
    let refused = dcs.write_status(&at(4)).await.unwrap_err();
    assert!(matches!(refused, StoreError::Regressed { .. }), "{refused}");
}

/// P040: users and expiring tokens. After a restart, the server has lost all tokens.
#[tokio::test]
async fn users_are_logged_in_again() {
    let mut server = EtcdServer::new("http", &["--auth-token-ttl", "1"]);
    server.start();
    let mut admin = raw(&crate::store_fixture::etcd(std::slice::from_ref(&server.url))).await;
    admin.user_add("root", "rootpw", None).await.unwrap();
    admin.role_add("root").await.unwrap();
    admin.user_grant_role("root", "root").await.unwrap();
    admin.user_add("batman", "robin", None).await.unwrap();
    admin.role_add("service").await.unwrap();
    let permission = Permission::read_write("/service/").with_prefix();
    admin.role_grant_permission("service", permission).await.unwrap();
    admin.user_grant_role("batman", "service").await.unwrap();

    let url = server.url.clone();
    let login = |password: &str| {
        let user = Some(("batman".to_owned(), Secret::new(password.to_owned())));
        EtcdConfig { user, ..settings(&[&url], false) }
    };
    // The settings name a user before authentication is enabled in etcd.
    let early = connect(login("robin"), TIMEOUT).await;
    write(&early, 1).await;
    admin.auth_enable().await.unwrap();
    write(&early, 2).await;

    let dcs = connect(login("robin"), TIMEOUT).await;
    let mut follower = Follower::new(&dcs);
    sees(&mut follower, 2).await;
    // The lease outlasts the test. Nothing renews it between the steps, and each login costs etcd a bcrypt hash.
    let session = dcs.open_session(TTL * 60).await.unwrap();
    let leadership = won(&dcs, &name("n1"), &session).await;
    // A simple token expires after 1 s without use, so 2 s without a request are enough.
    tokio::time::sleep(Duration::from_secs(2)).await;
    renew(&dcs, &session, &leadership).await;
    write(&dcs, 3).await;
    server.kill();
    server.start();
    let since = session.renewed();
    while let Err(error) = dcs.renew(&session, &leadership).await {
        assert!(Moment::now().since(since) < TTL * 6, "{error}");
    }
    write(&dcs, 4).await;
    sees(&mut follower, 4).await;

    for stranger in [login("wrong"), settings(&[&server.url], false)] {
        let refused = connect(stranger, TIMEOUT).await.load().await;
        assert!(matches!(refused, Err(StoreError::Auth(_))), "{refused:?}");
    }
    let elsewhere =
        Dcs::connect(&StoreConfig::Etcd(login("robin")), ClusterKeys::new("other", "batman"), TIMEOUT).await;
    let refused = elsewhere.unwrap().load().await;
    assert!(matches!(refused, Err(StoreError::Auth(_))), "{refused:?}");

    // The password is changed in etcd first. Existing clients then continue with the new one.
    let options = etcd_client::ConnectOptions::new().with_user("root", "rootpw");
    admin = etcd_client::Client::connect([url.as_str()], Some(options)).await.unwrap();
    admin.user_change_password("batman", "oracle").await.unwrap();
    assert!(matches!(dcs.load().await, Err(StoreError::Auth(_))));
    matriarch_dcs::change_etcd(&login("robin"), &login("oracle"));
    write(&dcs, 5).await;
    sees(&mut follower, 5).await;
    renew(&dcs, &session, &leadership).await;
}

/// etcd moves to another machine while it is in use. The settings still name the old member.
#[tokio::test]
async fn members_that_take_the_place_of_others_are_found() {
    let mut old = EtcdServer::new("http", &[]);
    old.start();
    let dcs = connect(settings(&[&old.url], false), TIMEOUT).await;
    let mut follower = Follower::new(&dcs);
    write(&dcs, 1).await;
    sees(&mut follower, 1).await;
    let mut admin = raw(&crate::store_fixture::etcd(std::slice::from_ref(&old.url))).await;
    let first = admin.member_list().await.unwrap().members()[0].id();
    let (mut new, peer) = EtcdServer::joining(&[&old]);
    admin.member_add([peer], None).await.unwrap();
    new.start();
    let mut admin = raw(&crate::store_fixture::etcd(std::slice::from_ref(&new.url))).await;
    // The client reads the member list regularly while the store works.
    let end = Moment::now() + Duration::from_secs(7);
    let mut lsn = 2;
    while Moment::now() < end {
        write(&dcs, lsn).await;
        lsn += 1;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    // etcd refuses the removal until the new member is ready.
    while admin.member_remove(first).await.is_err() {
        assert!(Moment::now() < end + TIMEOUT, "the old member cannot be removed");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    old.kill();
    write(&dcs, lsn).await;
    sees(&mut follower, lsn).await;
}

/// A reload of the hosts changes existing clients. Wrong hosts do not break a working connection.
#[tokio::test]
async fn hosts_follow_the_settings_and_wrong_ones_do_no_harm() {
    let mut server = EtcdServer::new("http", &[]);
    let nowhere = EtcdServer::new("http", &[]);
    server.start();
    let (wrong, right) = (settings(&[&nowhere.url], false), settings(&[&server.url], false));
    let dcs = connect(wrong.clone(), Duration::from_secs(1)).await;
    assert!(matches!(dcs.load().await, Err(StoreError::Unreachable(_))));
    matriarch_dcs::change_etcd(&wrong, &right);
    dcs.set_timeout(TIMEOUT);
    write(&dcs, 1).await;
    let other = EtcdServer::new("http", &[]);
    matriarch_dcs::change_etcd(&right, &settings(&[&other.url], false));
    write(&dcs, 2).await;
    assert_eq!(dcs.load().await.unwrap().status, at(2));
}

/// A certificate authority. It writes its certificates as PEM files into a server's directory.
struct EtcdCa(rcgen::CertifiedIssuer<'static, rcgen::KeyPair>);

impl EtcdCa {
    fn new() -> Self {
        let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        Self(rcgen::CertifiedIssuer::self_signed(params, rcgen::KeyPair::generate().unwrap()).unwrap())
    }

    fn save(&self, to: &Path) {
        std::fs::write(to, self.0.pem()).unwrap();
    }

    /// Writes a certificate for `host` and its key. It is valid for servers and clients.
    fn sign(&self, host: &str, cert: &Path, key: &Path) {
        let mut params = rcgen::CertificateParams::new(vec![host.to_owned()]).unwrap();
        params.extended_key_usages =
            vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth, rcgen::ExtendedKeyUsagePurpose::ClientAuth];
        let pair = rcgen::KeyPair::generate().unwrap();
        std::fs::write(cert, params.signed_by(&pair, &self.0).unwrap().pem()).unwrap();
        std::fs::write(key, pair.serialize_pem()).unwrap();
    }
}

/// P041, F84: server and client check each other's certificates. If a wrong certificate file is
/// replaced, the new one is used at once.
#[tokio::test]
async fn certificates_are_checked_both_ways() {
    let mut server = EtcdServer::new("https", &[]);
    let (ours, theirs) = (EtcdCa::new(), EtcdCa::new());
    let file = |name: &str| server.path(name);
    ours.save(&file("ca.pem"));
    theirs.save(&file("other-ca.pem"));
    ours.sign(server.host(), &file("server.pem"), &file("server.key"));
    ours.sign("client", &file("good.pem"), &file("good.key"));
    theirs.sign("client", &file("client.pem"), &file("client.key"));
    let args = [
        ("--cert-file", file("server.pem")),
        ("--key-file", file("server.key")),
        ("--trusted-ca-file", file("ca.pem")),
    ];
    let path = |name: &str| Some(file(name));
    let with = |ca: &str, cert: Option<&str>| EtcdConfig {
        cacert: path(ca),
        cert: cert.and_then(|name| path(&format!("{name}.pem"))),
        key: cert.and_then(|name| path(&format!("{name}.key"))),
        ..settings(&[&server.url], false)
    };
    let (good, wrong_ca, without) =
        (with("ca.pem", Some("client")), with("other-ca.pem", Some("good")), with("ca.pem", None));
    let (client, good_files) = (["client.pem", "client.key"].map(file), ["good.pem", "good.key"].map(file));
    for (option, value) in args {
        server.add_args(&[option, value.to_str().unwrap()]);
    }
    server.add_args(&["--client-cert-auth"]);
    server.start();

    let dcs = connect(good, Duration::from_secs(2)).await;
    // This certificate is signed by another authority, so it is refused until the file is replaced.
    let refused = dcs.write_status(&at(1)).await;
    assert!(refused.is_err());
    for (from, to) in good_files.iter().zip(&client) {
        std::fs::copy(from, to).unwrap();
    }
    dcs.set_timeout(TIMEOUT);
    write(&dcs, 2).await;
    let mut follower = Follower::new(&dcs);
    sees(&mut follower, 2).await;
    for stranger in [wrong_ca, without] {
        let refused = connect(stranger, Duration::from_secs(1)).await.load().await;
        assert!(refused.is_err(), "{refused:?}");
    }
    let missing = EtcdConfig { cacert: Some("/nowhere/ca.pem".into()), ..settings(&[&server.url], false) };
    let refused = connect(missing, Duration::from_secs(1)).await.load().await.unwrap_err();
    assert!(refused.to_string().contains("/nowhere/ca.pem"), "{refused}");
}

/// P041: a self-signed certificate (`openssl req -x509`) is accepted if the settings name it as
/// `cacert`, and only for its own host name.
#[tokio::test]
async fn a_self_signed_certificate_is_believed_where_it_is_named() {
    for is_ours in [true, false] {
        let mut server = EtcdServer::new("https", &[]);
        let file = |name: &str| server.path(name);
        let name = if is_ours { server.host().to_owned() } else { "elsewhere.example".to_owned() };
        let mut params = rcgen::CertificateParams::new(vec![name]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let pair = rcgen::KeyPair::generate().unwrap();
        std::fs::write(file("self.pem"), params.self_signed(&pair).unwrap().pem()).unwrap();
        std::fs::write(file("self.key"), pair.serialize_pem()).unwrap();
        let config = EtcdConfig { cacert: Some(file("self.pem")), ..settings(&[&server.url], false) };
        let (cert, key) = (file("self.pem"), file("self.key"));
        server.add_args(&["--cert-file", cert.to_str().unwrap(), "--key-file", key.to_str().unwrap()]);
        server.start();
        if is_ours {
            write(&connect(config, TIMEOUT).await, 1).await;
        } else {
            // While the server starts, it refuses every connection. Wait for the error about the
            // name.
            let dcs = connect(config, Duration::from_secs(1)).await;
            let asked = Moment::now();
            loop {
                let refused = dcs.load().await.unwrap_err().to_string();
                if refused.contains("not valid for") {
                    break;
                }
                assert!(Moment::now().since(asked) < TIMEOUT, "{refused}");
            }
        }
    }
}

/// P043: every way to write the address of etcd in the settings. The tests of `srv` are next to its
/// code.
#[tokio::test]
async fn every_form_of_address_connects() {
    let (server, config) = one();
    drop(raw(&config).await);
    let (host, port) = (server.host(), server.port);
    for form in [
        format!("host: {host}:{port}"),
        format!("host: {host}\n  port: {port}"),
        format!("hosts: {host}:{port}"),
        format!("hosts: {host}:1,{host}:{port}"),
        format!("hosts:\n  - {host}:1\n  - {host}:{port}"),
        format!("url: http://{host}:{port}"),
        format!("proxy: http://{host}:{port}"),
        format!("hosts: {host}:{port}\n  use_proxies: true"),
        format!("protocol: http\n  host: {host}:{port}"),
    ] {
        for section in ["etcd", "etcd3"] {
            let yaml = format!(
                "scope: batman\nname: n1\n{section}:\n  {form}\nrestapi:\n  listen: 127.0.0.1:8008\n  connect_address: 127.0.0.1:8008\npostgresql:\n  listen: 127.0.0.1:5432\n  connect_address: 127.0.0.1:5432\n  data_dir: /nowhere/data\n  authentication:\n    superuser: {{username: postgres, password: x}}\n    replication: {{username: replicator, password: x}}\n"
            );
            let file = server.path("node.yml");
            std::fs::write(&file, &yaml).unwrap();
            let loaded = matriarch_config::load(Some(&file), std::iter::empty()).unwrap();
            let dcs =
                Dcs::connect(&loaded.node.store.unwrap(), ClusterKeys::new("service", "batman"), TIMEOUT)
                    .await
                    .unwrap();
            dcs.load().await.unwrap_or_else(|error| panic!("{yaml}: {error}"));
        }
    }
}

/// F85: the database of etcd is full. The leader stays leader, but no other node could take over,
/// and every client reports that.
#[tokio::test]
async fn a_full_store_does_not_end_an_epoch() {
    let mut server = EtcdServer::new("http", &["--quota-backend-bytes", "400000"]);
    server.start();
    let config = crate::store_fixture::etcd(std::slice::from_ref(&server.url));
    let dcs = StoreFixture::new(BackendKind::Etcd(config.clone())).node().await;
    let session = dcs.open_session(TTL).await.unwrap();
    let leadership = won(&dcs, &name("n1"), &session).await;
    let before = dcs.load().await.unwrap().revision;
    dcs.has_space().await.unwrap();
    assert_eq!(dcs.load().await.unwrap().revision, before, "to ask for room is not a write");
    let mut operator = raw(&config).await;
    while operator.put("/filler", "x".repeat(100_000), None).await.is_ok() {}
    assert_eq!(dcs.has_space().await, Err(StoreError::NoSpace), "an idle cluster hears of it too");
    assert_eq!(dcs.write_status(&at(1)).await, Err(StoreError::NoSpace));
    renew(&dcs, &session, &leadership).await;
    assert!(matches!(dcs.open_session(TTL).await, Err(StoreError::NoSpace)));
    dcs.load().await.unwrap();
    // etcd still allows deletes, so a leader can step down.
    assert!(dcs.release(leadership).await.unwrap());
}

/// An idle leader and its follower write nothing (P005, P018).
#[tokio::test]
async fn idling_costs_nothing() {
    let (_server, config) = one();
    let dcs = StoreFixture::new(BackendKind::Etcd(config)).node().await;
    let session = dcs.open_session(TTL).await.unwrap();
    let leadership = won(&dcs, &name("n1"), &session).await;
    let mut follower = Follower::new(&dcs);
    follower.sees("the leader", |seen| view(seen, |view| view.leader.is_some())).await;
    renew(&dcs, &session, &leadership).await;
    let before = dcs.load().await.unwrap().revision;
    for _ in 0..20 {
        renew(&dcs, &session, &leadership).await;
    }
    assert_eq!(dcs.load().await.unwrap().revision, before);
}
