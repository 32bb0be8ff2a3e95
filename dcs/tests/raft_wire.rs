//! Tests who can connect to the embedded store: invalid data, wrong passwords and certificates,
//! other stores, and copied directories.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::store_fixture::members::{self, RaftMembers, keys};
use crate::store_fixture::{Follower, written};
use matriarch_config::{Address, RaftConfig, Secret, StoreConfig};
use matriarch_dcs::{Dcs, EmbeddedMember, Lsn, StatusRecord, StoreError};

fn status(lsn: u64) -> StatusRecord {
    StatusRecord { optime: Some(Lsn(lsn)), ..StatusRecord::default() }
}

fn pour(address: &Address, bytes: &[u8]) {
    let mut stream = TcpStream::connect((address.host.as_str(), address.port)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    let _ = stream.write_all(bytes);
    let _ = stream.shutdown(std::net::Shutdown::Write);
    // The member closes the connection.
    let mut rest = Vec::new();
    let ended = stream.read_to_end(&mut rest);
    assert!(
        ended.is_ok() || ended.unwrap_err().kind() != std::io::ErrorKind::WouldBlock,
        "the connection stays open"
    );
}

/// Invalid data closes only its own connection. The store continues.
#[tokio::test]
async fn garbage_ends_its_connection_only() {
    let members = RaftMembers::started(3);
    let dcs = members.dcs(0);
    written(|| async { dcs.write_status(&status(1)).await }).await;
    let hello = br#"{"matriarch":3,"passwords":1,"scope":""}"#;
    let framed = |content: &[u8]| {
        let mut bytes = u32::try_from(content.len()).unwrap().to_be_bytes().to_vec();
        bytes.extend_from_slice(content);
        bytes
    };
    let version = br#"{"matriarch":9}"#;
    let proof = [framed(hello), framed(&[7; 64])].concat();
    let attempts: [&[u8]; 8] = [
        b"",
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        &[0xff; 64],
        &[0; 64],
        &framed(hello),
        &framed(version),
        &proof,
        &u32::to_be_bytes(8 << 20),
    ];
    for bytes in attempts {
        pour(&members.address(0), bytes);
    }
    written(|| async { dcs.write_status(&status(2)).await }).await;
}

fn with_password(config: StoreConfig, password: Option<&str>) -> StoreConfig {
    let StoreConfig::Raft(raft) = config else { panic!("no raft") };
    StoreConfig::Raft(RaftConfig { password: password.map(|text| Secret::new(text.to_owned())), ..raft })
}

async fn load(config: StoreConfig) -> Result<(), StoreError> {
    Dcs::connect(&config, keys(), Duration::from_millis(1500)).await?.load().await.map(drop)
}

/// Members and clients with a wrong password are refused, and the error says so.
#[tokio::test]
async fn a_wrong_password_opens_nothing() {
    let mut members = RaftMembers::started(1);
    written(|| async { members.dcs(0).write_status(&status(1)).await }).await;
    load(members.client()).await.unwrap();
    let wrong = load(with_password(members.client(), Some("another"))).await;
    assert!(matches!(&wrong, Err(StoreError::Auth(why)) if why.contains("raft.password")), "{wrong:?}");
    let none = load(with_password(members.client(), None)).await;
    assert!(
        matches!(&none, Err(StoreError::Auth(why)) if why.contains("and this program has none")),
        "{none:?}"
    );
    // A member with another password cannot join.
    let more = members.add();
    members.configs[more].password = Some(Secret::new("another".to_owned()));
    members.start(more);
    let alone = Dcs::embedded(members.get(more), keys(), Duration::from_millis(700));
    assert!(matches!(alone.load().await, Err(StoreError::Unreachable(_))));
}

/// F93: two stores that were created separately never join.
#[tokio::test]
async fn two_stores_never_mix() {
    let (one, mut other) = (RaftMembers::started(1), RaftMembers::started(1));
    written(|| async { one.dcs(0).write_status(&status(1)).await }).await;
    written(|| async { other.dcs(0).write_status(&status(2)).await }).await;
    // Name the first store as a partner of the second one, and restart that.
    other.crash(0).await;
    other.configs[0].partner_addrs = vec![one.address(0)];
    other.start(0);
    assert_eq!(other.dcs(0).load().await.unwrap().status.optime, Some(Lsn(2)));
    assert_eq!(one.dcs(0).load().await.unwrap().status.optime, Some(Lsn(1)));
    assert_eq!(one.dcs(0).store_members().await.unwrap().len(), 1);
}

/// The store refuses a member that runs on a copy of another member's directory.
#[tokio::test]
async fn a_copied_directory_is_refused() {
    let mut members = RaftMembers::started(3);
    written(|| async { members.dcs(0).write_status(&status(1)).await }).await;
    let copy = members.add();
    members.crash(2).await;
    let (from, to) = (&members.configs[2].data_dir, &members.configs[copy].data_dir);
    assert!(std::process::Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap().success());
    members.start(copy);
    let alone = Dcs::embedded(members.get(copy), keys(), Duration::from_millis(1200));
    assert!(matches!(alone.load().await, Err(StoreError::Unreachable(_))));
    members.crash(copy).await;
    members.start(2);
    assert_eq!(members.dcs(2).load().await.unwrap().status.optime, Some(Lsn(1)));
}

/// Members and clients must show a certificate. The store refuses a client with none, or with one
/// of another authority.
#[tokio::test]
async fn certificates_are_checked_both_ways() {
    let mut members = RaftMembers::new(3);
    let authority = members::authority();
    for member in 0..3 {
        let host = members.address(member).host;
        let tls = members::tls(members.dir(), &format!("m{member}"), &host, &authority);
        members.configs[member].tls = Some(tls);
        members.configs[member].password = None;
    }
    (0..3).for_each(|member| members.start(member));
    written(|| async { members.dcs(0).write_status(&status(1)).await }).await;
    load(members.client()).await.unwrap();
    let StoreConfig::Raft(own) = members.client() else { panic!("no raft") };
    let plain = load(StoreConfig::Raft(RaftConfig { tls: None, ..own.clone() })).await;
    assert!(matches!(plain, Err(StoreError::Unreachable(_))), "{plain:?}");
    let stranger = members::tls(members.dir(), "stranger", "127.0.0.1", &members::authority());
    let tls = Some(matriarch_config::RaftTls { cacert: own.tls.clone().unwrap().cacert, ..stranger });
    let foreign = load(StoreConfig::Raft(RaftConfig { tls, ..own })).await;
    let told =
        foreign.as_ref().is_err_and(|error| error.to_string().contains("the certificates do not match"));
    assert!(told, "{foreign:?}");
}

/// Without a password and certificates, the store may listen on loopback only.
#[tokio::test]
async fn an_open_store_stays_on_loopback() {
    let mut members = RaftMembers::new(1);
    members.configs[0].password = None;
    let mut open = members.configs[0].clone();
    open.bind_addr = Some(Address { host: "0.0.0.0".to_owned(), port: members.address(0).port });
    let refused = EmbeddedMember::start(&open).err().unwrap().to_string();
    assert!(refused.contains("raft.password"), "{refused}");
    members.start(0);
    written(|| async { members.dcs(0).write_status(&status(1)).await }).await;
}

/// Many connections without the password do not block a client that knows it.
#[tokio::test]
async fn unauthenticated_connections_do_not_block_members() {
    let members = RaftMembers::started(1);
    written(|| async { members.dcs(0).write_status(&status(1)).await }).await;
    let address = members.address(0);
    let connect = || TcpStream::connect((address.host.as_str(), address.port)).unwrap();
    let mut silent: Vec<TcpStream> = (0..400).map(|_| connect()).collect();
    load(members.client()).await.unwrap();
    // The same with connections that send only part of a message.
    silent.extend((0..300).map(|_| {
        let mut stream = connect();
        let _ = stream.write_all(&[0, 0, 1, 0, b'{']);
        stream
    }));
    load(members.client()).await.unwrap();
    drop(silent);
}

/// The password is changed on one member after the other while the store runs. Then the old
/// password is refused.
#[tokio::test]
async fn the_password_changes_while_the_store_runs() {
    let mut members = RaftMembers::started(3);
    written(|| async { members.dcs(0).write_status(&status(1)).await }).await;
    let old = members.client();
    let new = with_password(members.client(), Some("the new one"));
    for member in 0..3 {
        let config = &mut members.configs[member];
        config.old_password = config.password.replace(Secret::new("the new one".to_owned()));
        members.get(member).reload(&members.configs[member]).unwrap();
        // Members with the old and the new password stay connected, even if one restarts.
        members.crash(member).await;
        members.start(member);
        let lsn = 2 + u64::try_from(member).unwrap();
        written(|| async { members.dcs(member).write_status(&status(lsn)).await }).await;
    }
    load(old.clone()).await.unwrap();
    load(new.clone()).await.unwrap();
    for member in 0..3 {
        members.configs[member].old_password = None;
        members.get(member).reload(&members.configs[member]).unwrap();
        written(|| async { members.dcs(member).write_status(&status(9)).await }).await;
    }
    load(new).await.unwrap();
    let refused = load(old).await;
    assert!(matches!(&refused, Err(StoreError::Auth(why)) if why.contains("raft.password")), "{refused:?}");
    // A reload without a password is refused.
    let open = RaftConfig { password: None, ..members.configs[0].clone() };
    assert!(members.get(0).reload(&open).is_err());
}

/// A witness carries a write from a member that has died to one that was away. Its log has no value in clear text, and
/// its password opens nothing for a client.
#[tokio::test]
async fn a_witness_carries_records_that_it_cannot_read() {
    let (mut members, of_witness) = (RaftMembers::new(3), "only for a vote");
    for (index, config) in members.configs.iter_mut().enumerate() {
        config.witness_password = Some(Secret::new(of_witness.to_owned()));
        config.scope = Some("main".to_owned());
        config.name = Some(format!("n{index}"));
    }
    (members.configs[2].password, members.configs[2].name) = (None, None);
    (0..3).for_each(|member| members.start(member));
    written(|| async { members.dcs(1).write_status(&status(1)).await }).await;
    members.crash(1).await;
    // The second round is longer than the log, so it needs a snapshot.
    for (from, to, lsns) in [(0, 1, 7_654_321..7_654_322), (1, 0, 8_765_000..8_765_600)] {
        let last = lsns.end - 1;
        for lsn in lsns {
            written(|| async { members.dcs(from).write_status(&status(lsn)).await }).await;
        }
        members.crash(from).await;
        members.start(to);
        let view = written(|| async { members.dcs(to).load().await }).await;
        assert_eq!(view.status.optime, Some(Lsn(last)));
        let log = String::from_utf8_lossy(&std::fs::read(members.file(2)).unwrap()).into_owned();
        assert!(log.contains("sealed:") && !log.contains("optime\\\""), "the witness can read the records");
    }
    members.start(1);
    load(members.client()).await.unwrap();
    load(with_password(members.client(), Some(of_witness))).await.unwrap_err();
}

/// A host that knows the password of the witnesses cannot take the place of a member that is down.
#[tokio::test]
async fn the_password_of_the_witnesses_opens_no_other_place() {
    let mut members = RaftMembers::new(3);
    for (index, config) in members.configs.iter_mut().enumerate() {
        config.witness_password = Some(Secret::new("only for a vote".to_owned()));
        (config.scope, config.name) = (Some("main".to_owned()), Some(format!("n{index}")));
    }
    (0..3).for_each(|member| members.start(member));
    let has_names = |all: &[matriarch_dcs::StoreMember]| all.iter().all(|member| !member.name.is_empty());
    for member in 0..2 {
        while !has_names(&written(|| async { members.dcs(member).store_members().await }).await) {
            written(|| async { members.dcs(member).write_status(&status(1)).await }).await;
        }
    }
    members.crash(2).await;
    members.forget(2);
    (members.configs[2].password, members.configs[2].name) = (None, None);
    members.start(2);
    // A member with a new disk joins within an election timeout.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let all = written(|| async { members.dcs(0).store_members().await }).await;
    assert!(all.len() == 3 && has_names(&all), "{all:?}");
}

/// If a password is withdrawn, connections that used it are closed, for example a watch.
#[tokio::test]
async fn a_withdrawn_password_ends_its_connections() {
    let mut members = RaftMembers::started(1);
    written(|| async { members.dcs(0).write_status(&status(1)).await }).await;
    let outside = Dcs::connect(&members.client(), keys(), Duration::from_secs(2)).await.unwrap();
    let mut follower = Follower::new(&outside);
    follower.sees("the store", |seen| seen.reachable).await;
    members.configs[0].password = Some(Secret::new("the new one".to_owned()));
    members.get(0).reload(&members.configs[0]).unwrap();
    follower.sees("that it is outside", |seen| !seen.reachable).await;
}

/// The cluster's name is part of the key, so the same password does not open another cluster. A
/// client without a name learns it.
#[tokio::test]
async fn a_password_is_for_one_cluster() {
    let mut members = RaftMembers::new(3);
    // The third is a witness.
    (0..2).for_each(|member| members.configs[member].scope = Some("demo".to_owned()));
    (0..3).for_each(|member| members.start(member));
    written(|| async { members.dcs(2).write_status(&status(1)).await }).await;
    let StoreConfig::Raft(client) = members.client() else { panic!("no raft") };
    let of = |scope: Option<&str>| {
        StoreConfig::Raft(RaftConfig { scope: scope.map(str::to_owned), ..client.clone() })
    };
    load(of(Some("demo"))).await.unwrap();
    load(of(None)).await.unwrap();
    let other = load(of(Some("other"))).await;
    assert!(
        matches!(&other, Err(StoreError::Auth(why)) if why.contains(r#"the cluster "other""#)),
        "{other:?}"
    );
}

/// A client gets an error at once if the member uses another protocol version.
#[tokio::test]
async fn another_version_is_told() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(async move {
        use tokio::io::AsyncWriteExt;
        let mut open = Vec::new();
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let hello = br#"{"matriarch":1,"cluster":0,"member":1,"address":"","sealed":true,"nonce":[]}"#;
            stream.write_u32(u32::try_from(hello.len()).unwrap()).await.unwrap();
            stream.write_all(hello).await.unwrap();
            open.push(stream);
        }
    });
    let StoreConfig::Raft(client) = RaftMembers::new(1).client() else { panic!("no raft") };
    let partner_addrs = vec![Address { host: "127.0.0.1".to_owned(), port }];
    let told = load(StoreConfig::Raft(RaftConfig { partner_addrs, ..client })).await;
    assert!(told.as_ref().is_err_and(|why| why.to_string().contains("speaks version 1")), "{told:?}");
}

/// The configuration of a removed member is refused until that member is added again.
#[tokio::test]
async fn the_configuration_of_a_removed_member_opens_nothing() {
    let members = RaftMembers::started(3);
    written(|| async { members.dcs(0).write_status(&status(1)).await }).await;
    let gone = (members.leader(0).await + 1) % 3;
    let stays = (gone + 1) % 3;
    let theirs = StoreConfig::Raft(members.configs[gone].clone());
    load(theirs.clone()).await.unwrap();
    let address = members.address(gone);
    written(|| async { members.dcs(stays).remove_store_member(&address.to_string(), false).await }).await;
    let refused = load(theirs.clone()).await;
    assert!(refused.as_ref().is_err_and(|why| why.to_string().contains("was removed")), "{refused:?}");
    load(members.client()).await.unwrap();
    members.dcs(stays).admit_store_member(&address).await.unwrap();
    members.get(gone).stop();
    load(theirs).await.unwrap();
}

/// A single member creates a password file that only its own user can read.
#[tokio::test]
async fn a_member_alone_has_a_password_of_its_own() {
    use std::os::unix::fs::PermissionsExt;
    let mut members = RaftMembers::new(1);
    let file = members.configs[0].data_dir.join("password");
    members.configs[0].password = None;
    members.configs[0].password_file = Some(file.clone());
    let early = load(members.client()).await;
    assert!(matches!(early, Err(StoreError::Settings(_))), "{early:?}");
    members.start(0);
    written(|| async { members.dcs(0).write_status(&status(1)).await }).await;
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    load(members.client()).await.unwrap();
    let StoreConfig::Raft(client) = members.client() else { panic!("no raft") };
    let other = load(StoreConfig::Raft(RaftConfig { password_file: None, ..client })).await;
    assert!(matches!(other, Err(StoreError::Auth(_))), "{other:?}");
    // The password stays the same after a restart.
    members.crash(0).await;
    members.start(0);
    load(members.client()).await.unwrap();
}
