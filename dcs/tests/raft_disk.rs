//! Runs members of the embedded store as processes: they are killed, or have a full disk or a
//! damaged file. This test program starts itself again as the member.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::store_fixture::members::{RaftMembers, keys, try_start};
use crate::store_fixture::{keep, written};
use matriarch_config::{Address, RaftConfig, Secret};
use matriarch_dcs::{Dcs, EmbeddedMember, Lsn, Moment, StatusRecord, StoreError};

const MEMBER: &str = "MATRIARCH_TEST_MEMBER";

/// A member in its own process. It is killed when the thread of the test ends.
struct MemberProcess {
    child: Option<Child>,
    log: std::path::PathBuf,
}

impl MemberProcess {
    /// `blocks`: the largest file that the member may write, in kB.
    fn start(config: &RaftConfig, blocks: Option<u32>) -> Self {
        let partners: Vec<String> = config.partner_addrs.iter().map(ToString::to_string).collect();
        let own = config.self_addr.as_ref().unwrap().to_string();
        let dir = config.data_dir.to_str().unwrap();
        let limit = blocks.map_or(String::new(), |blocks| format!("trap '' XFSZ; ulimit -f {blocks}; "));
        let log = config.data_dir.with_extension("log");
        let out = std::fs::File::options().create(true).append(true).open(&log).unwrap();
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "--", "bash", "-c", &format!("{limit}exec \"$0\" \"$@\"")])
            .arg(std::env::current_exe().unwrap())
            .args(["--exact", "raft_disk::this_program_is_a_member_when_told_so", "--nocapture"])
            .env(MEMBER, format!("{own};{};{dir}", partners.join(",")))
            .stdin(Stdio::null())
            .stdout(out.try_clone().unwrap())
            .stderr(out)
            .spawn();
        Self { child: Some(child.expect("these tests need setpriv: apt-get install util-linux")), log }
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            child.wait().unwrap();
        }
    }

    /// Stops the process with a signal, or lets it continue.
    fn freeze(&self, frozen: bool) {
        let pid = self.child.as_ref().unwrap().id().to_string();
        let signal = if frozen { "-STOP" } else { "-CONT" };
        assert!(Command::new("sh").args(["-c", &format!("kill {signal} {pid}")]).status().unwrap().success());
    }

    /// Waits until the process has ended by itself.
    async fn ends(&mut self) {
        let end = Moment::now() + Duration::from_secs(20);
        while self.child.as_mut().unwrap().try_wait().unwrap().is_none() {
            assert!(Moment::now() < end, "the process goes on: {}", self.log());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for MemberProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Runs as a member if the variable [`MEMBER`] is set. Otherwise it does nothing.
#[tokio::test]
async fn this_program_is_a_member_when_told_so() {
    let Ok(told) = std::env::var(MEMBER) else { return };
    let parts: Vec<&str> = told.split(';').collect();
    let address = |text: &str| Address::parse(text).unwrap();
    let config = RaftConfig {
        site: None,
        self_addr: Some(address(parts[0])),
        bind_addr: None,
        partner_addrs: parts[1].split(',').filter(|text| !text.is_empty()).map(address).collect(),
        data_dir: parts[2].into(),
        password: Some(Secret::new("a secret of the members".to_owned())),
        old_password: None,
        witness_password: None,
        password_file: None,
        scope: None,
        name: None,
        tls: None,
        min_timeout: Duration::from_millis(300),
        max_timeout: Duration::from_millis(600),
    };
    match EmbeddedMember::start(&config) {
        Ok(member) => eprintln!("ended: {}", member.ended().await),
        Err(error) => eprintln!("refused: {error}"),
    }
}

async fn client(members: &RaftMembers) -> Dcs {
    Dcs::connect(&members.client(), keys(), Duration::from_secs(10)).await.unwrap()
}

fn status(lsn: u64) -> StatusRecord {
    StatusRecord { optime: Some(Lsn(lsn)), ..StatusRecord::default() }
}

/// Members are killed with `kill -9`, one or all at once. All confirmed writes are kept.
#[tokio::test]
async fn killed_processes_lose_nothing() {
    let members = RaftMembers::new(3);
    let start = |member: usize| MemberProcess::start(&members.configs[member], None);
    let mut processes: Vec<MemberProcess> = (0..3).map(start).collect();
    let dcs = client(&members).await;
    let mut confirmed = 0;
    let mut lsn = 0;
    for round in 0..9usize {
        for _ in 0..15 {
            lsn += 1;
            match dcs.write_status(&status(lsn)).await {
                Ok(_) => confirmed = lsn,
                Err(StoreError::Unknown(_)) => {}
                Err(error) => panic!("{error}; the members say:\n{}", processes[0].log()),
            }
        }
        if round % 3 == 2 {
            // Kill all members during a write, as far as the test can time it.
            let last = status(lsn);
            let writing = dcs.write_status(&last);
            let _ = tokio::time::timeout(Duration::from_millis(2), writing).await;
            processes.iter_mut().for_each(MemberProcess::kill);
            (0..3).for_each(|member| processes[member] = start(member));
        } else {
            processes[round % 3].kill();
            processes[round % 3] = start(round % 3);
        }
        let seen = dcs.load().await.unwrap().status.optime.unwrap().0;
        assert!(seen >= confirmed && seen <= lsn, "{seen} is there, {confirmed} of {lsn} was confirmed");
    }
}

/// The leader of the store is frozen for longer than a lease. The others renew it meanwhile. When the old
/// leader goes on, it does not know that, but it cannot end the lease.
#[tokio::test]
async fn a_leader_that_was_frozen_ends_no_lease() {
    let members = RaftMembers::new(3);
    let processes: Vec<MemberProcess> =
        members.configs.iter().map(|config| MemberProcess::start(config, None)).collect();
    let (dcs, ttl) = (client(&members).await, Duration::from_secs(4));
    let session = dcs.open_session(ttl).await.unwrap();
    let leads = dcs.store_members().await.unwrap().into_iter().find(|row| row.leads).unwrap().address;
    let is_it = |config: &RaftConfig| config.self_addr.as_ref().unwrap().to_string() == leads;
    let leader = &processes[members.configs.iter().position(is_it).unwrap()];
    leader.freeze(true);
    let frozen = Moment::now();
    // On a slow machine the lease may have ended in time.
    while keep(&dcs, &session).await.is_some() {
        match Moment::now().since(frozen) {
            long if long > ttl * 2 => break,
            long if long > ttl * 3 / 2 => leader.freeze(false),
            _ => {}
        }
    }
}

/// If the disk is full, the member exits with a message. All confirmed writes are kept.
#[tokio::test]
async fn a_full_disk_ends_the_member() {
    let members = RaftMembers::new(1);
    let mut process = MemberProcess::start(&members.configs[0], Some(2048));
    let dcs = client(&members).await;
    let mut confirmed = 0;
    let big = "x".repeat(60_000);
    let end = Moment::now() + Duration::from_secs(30);
    for lsn in 1.. {
        let config = serde_json::json!({ "lsn": lsn, "ballast": big });
        match dcs.write_records(&[], vec![(matriarch_dcs::RecordKey::Config, config.to_string())]).await {
            Ok(_) => confirmed = lsn,
            Err(_) => break,
        }
        assert!(Moment::now() < end, "the disk is never full");
    }
    assert!(confirmed > 0);
    process.ends().await;
    let log = process.log();
    assert!(log.contains("cannot be written") && log.contains("check the disk"), "{log}");
    process.kill();
    // After the disk has room again, all confirmed writes are there.
    let _process = MemberProcess::start(&members.configs[0], None);
    let found = dcs.load().await.unwrap().config.unwrap().value;
    let found = found["lsn"].as_u64().unwrap();
    assert!(found == confirmed || found == confirmed + 1, "{found} after {confirmed}");
}

/// A member refuses to start if its file is damaged or in use, or if its directory cannot be
/// written. The error says what to do.
#[tokio::test]
async fn a_member_refuses_what_it_cannot_trust() {
    let mut members = RaftMembers::started(1);
    written(|| async { members.dcs(0).write_status(&status(1)).await }).await;
    let assert_refused = |config: &RaftConfig, words: &[&str]| {
        let why = try_start(config).err().expect("it started").to_string();
        assert!(words.iter().all(|word| why.contains(word)), "{words:?} in: {why}");
    };
    let twice = RaftConfig {
        self_addr: Some(crate::store_fixture::members::address()),
        ..members.configs[0].clone()
    };
    assert_refused(&twice, &["in use by another process"]);
    members.crash(0).await;
    let file = members.file(0);
    let whole = std::fs::read(&file).unwrap();
    let at = whole.windows(8).rposition(|bytes| bytes == b"/service").unwrap();
    let mut damaged = whole.clone();
    damaged[at] ^= 1;
    std::fs::write(&file, &damaged).unwrap();
    assert_refused(&members.configs[0], &["is damaged", "move the directory away"]);
    std::fs::write(&file, &whole[..whole.len() / 2]).unwrap();
    assert_refused(&members.configs[0], &["is damaged"]);
    std::fs::write(&file, b"").unwrap();
    assert_refused(&members.configs[0], &["is damaged"]);
    std::fs::write(&file, &whole).unwrap();
    members.start(0);
    assert_eq!(members.dcs(0).load().await.unwrap().status.optime, Some(Lsn(1)));

    let nowhere = RaftConfig {
        data_dir: "/proc/matriarch".into(),
        self_addr: Some(crate::store_fixture::members::address()),
        ..members.configs[0].clone()
    };
    assert_refused(&nowhere, &["/proc/matriarch"]);
}
