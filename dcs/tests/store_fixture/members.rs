//! Runs members of the embedded store in the test's process. Each has its own address and
//! directory. They can crash, restart and be isolated.

use std::path::PathBuf;
use std::time::Duration;

use matriarch_config::{Address, RaftConfig, RaftTls, Secret, StoreConfig};
use matriarch_dcs::{ClusterKeys, Dcs, EmbeddedMember, StoreError};

use super::TIMEOUT;

/// The members of one store, started or not.
pub struct RaftMembers {
    pub configs: Vec<RaftConfig>,
    running: Vec<Option<EmbeddedMember>>,
    dir: tempfile::TempDir,
}

impl RaftMembers {
    /// `count` members that know each other, not started yet.
    pub fn new(count: usize) -> Self {
        // Use memory if possible, because other tests keep the disk busy.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let addresses: Vec<Address> = (0..count).map(|_| address()).collect();
        let config = |own: usize| RaftConfig {
            site: None,
            self_addr: Some(addresses[own].clone()),
            bind_addr: None,
            partner_addrs: addresses.iter().filter(|other| **other != addresses[own]).cloned().collect(),
            data_dir: dir.path().join(format!("m{own}")),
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
        let configs = (0..count).map(config).collect();
        Self { configs, running: vec![None; count], dir }
    }

    /// `count` members, all started.
    pub fn started(count: usize) -> Self {
        let mut members = Self::new(count);
        (0..count).for_each(|member| members.start(member));
        members
    }

    /// Adds one more member that knows the others. It is not started yet.
    pub fn add(&mut self) -> usize {
        let own = self.configs.len();
        let partner_addrs = self.configs.iter().map(|config| config.self_addr.clone().unwrap()).collect();
        let more = RaftConfig {
            self_addr: Some(address()),
            partner_addrs,
            data_dir: self.dir.path().join(format!("m{own}")),
            ..self.configs[0].clone()
        };
        self.configs.push(more);
        self.running.push(None);
        own
    }

    pub fn start(&mut self, member: usize) {
        self.running[member] = Some(try_start(&self.configs[member]).unwrap());
    }

    /// Stops a member without a clean shutdown.
    pub async fn crash(&mut self, member: usize) {
        let running = self.running[member].take().unwrap();
        running.stop();
        assert_eq!(running.ended().await, "it was stopped");
    }

    /// Removes the data directory of a stopped member.
    pub fn forget(&self, member: usize) {
        let dir = &self.configs[member].data_dir;
        let gone = dir.with_extension(format!("gone{}", fastrand()));
        assert!(std::process::Command::new("mv").arg(dir).arg(gone).status().unwrap().success());
    }

    pub fn get(&self, member: usize) -> &EmbeddedMember {
        self.running[member].as_ref().unwrap()
    }

    pub fn all(&self) -> Vec<EmbeddedMember> {
        self.running.iter().flatten().cloned().collect()
    }

    pub fn address(&self, member: usize) -> Address {
        self.configs[member].self_addr.clone().unwrap()
    }

    pub fn file(&self, member: usize) -> PathBuf {
        self.configs[member].data_dir.join("store.redb")
    }

    pub fn dir(&self) -> &std::path::Path {
        self.dir.path()
    }

    /// A client that uses the given member.
    pub fn dcs(&self, member: usize) -> Dcs {
        Dcs::embedded(self.get(member), keys(), TIMEOUT)
    }

    /// The settings of a client that is not a member.
    pub fn client(&self) -> StoreConfig {
        StoreConfig::Raft(RaftConfig {
            partner_addrs: self.configs.iter().map(|config| config.self_addr.clone().unwrap()).collect(),
            self_addr: None,
            data_dir: PathBuf::new(),
            ..self.configs[0].clone()
        })
    }

    /// Waits until the store has a leader, and returns it.
    pub async fn leader(&self, through: usize) -> usize {
        let end = matriarch_dcs::Moment::now() + Duration::from_secs(20);
        loop {
            let rows = self.dcs(through).store_members().await.unwrap_or_default();
            let leader = rows.iter().find(|row| row.leads).map(|row| row.address.clone());
            let is_it = |config: &RaftConfig| config.self_addr.as_ref().map(ToString::to_string) == leader;
            if let Some(found) = self.configs.iter().position(is_it) {
                return found;
            }
            assert!(matriarch_dcs::Moment::now() < end, "waited 20 s in vain for a leader of the store");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

pub fn keys() -> ClusterKeys {
    ClusterKeys::new("service", "batman")
}

/// Returns a free loopback address and port.
pub fn address() -> Address {
    let host = super::servers::address();
    let port = matriarch_dcs::test_ports::free_address(&host).unwrap().port();
    Address { host, port }
}

/// Starts a member, as soon as its address is free from the last start.
pub fn try_start(config: &RaftConfig) -> Result<EmbeddedMember, StoreError> {
    wait_until_closed(config.bind_addr.as_ref().or(config.self_addr.as_ref()).unwrap());
    EmbeddedMember::start(config)
}

/// Waits until nothing listens at this address. While another test starts a program, the new process has a copy of
/// each socket and file of this one, also of those that were just closed here.
fn wait_until_closed(address: &Address) {
    let Ok(mut waiting) = std::net::TcpStream::connect((address.host.as_str(), address.port)) else { return };
    waiting.set_read_timeout(Some(TIMEOUT)).unwrap();
    // No program accepts this connection. The kernel resets it when the last copy is closed.
    let ended = std::io::Read::read(&mut waiting, &mut [0]).map_err(|error| error.kind());
    assert_eq!(ended, Err(std::io::ErrorKind::ConnectionReset), "{address} is still open");
}

fn fastrand() -> u64 {
    matriarch_dcs::Moment::now().0
}

/// Writes a certificate for a member at `host`, signed by `authority`.
pub fn tls(
    dir: &std::path::Path,
    name: &str,
    host: &str,
    authority: &(rcgen::Certificate, rcgen::KeyPair),
) -> RaftTls {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec![host.to_owned()]).unwrap();
    params.extended_key_usages =
        vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth, rcgen::ExtendedKeyUsagePurpose::ClientAuth];
    let issuer_params = authority_params();
    let issuer = rcgen::Issuer::new(issuer_params, &authority.1);
    let cert = params.signed_by(&key, &issuer).unwrap();
    let write = |kind: &str, text: String| {
        let path = dir.join(format!("{name}.{kind}"));
        std::fs::write(&path, text).unwrap();
        path
    };
    RaftTls {
        cacert: write("ca", authority.0.pem()),
        cert: write("crt", cert.pem()),
        key: write("key", key.serialize_pem()),
    }
}

fn authority_params() -> rcgen::CertificateParams {
    let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params
}

/// Creates a certificate authority.
pub fn authority() -> (rcgen::Certificate, rcgen::KeyPair) {
    let key = rcgen::KeyPair::generate().unwrap();
    let cert = authority_params().self_signed(&key).unwrap();
    (cert, key)
}
