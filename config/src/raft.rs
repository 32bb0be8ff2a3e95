//! The settings of the embedded store (`raft:`): Patroni's keys, and additional ones for TLS.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::problem::Problem;
use crate::read;
use crate::tree::YamlNode;
use crate::{Address, Secret};

/// The default of the shortest election timeout (`raft.min_timeout`).
const MIN_TIMEOUT: Duration = Duration::from_millis(300);
/// The default of the longest election timeout (`raft.max_timeout`).
const MAX_TIMEOUT: Duration = Duration::from_millis(600);

/// The settings of a member or a client of the embedded store.
#[derive(Debug, Clone, PartialEq)]
pub struct RaftConfig {
    /// The address for other members. `None`: this node is only a client.
    pub self_addr: Option<Address>,
    /// The listen address, if different from `self_addr`.
    pub bind_addr: Option<Address>,
    /// The other members at the first start. After that, the store saves its members.
    pub partner_addrs: Vec<Address>,
    /// The directory of this member's log.
    pub data_dir: PathBuf,
    /// The shared password of all members and clients.
    pub password: Option<Secret>,
    /// The previous password. It is accepted until all members and clients have the new one.
    pub old_password: Option<Secret>,
    /// The password of the witnesses. A member without [`Self::password`] can only vote.
    pub witness_password: Option<Secret>,
    /// The file for a generated password, if no password is set and the store has only one local
    /// member.
    pub password_file: Option<PathBuf>,
    /// The name of the cluster. A witness or client can get it from the members.
    pub scope: Option<String>,
    /// The name of this node. If it returns with another address, it replaces its old entry.
    pub name: Option<String>,
    /// The data center of this node. The other members use it to tell what the loss of a site means.
    pub site: Option<String>,
    /// TLS with certificates on both sides.
    pub tls: Option<RaftTls>,
    /// The shortest time without a leader before a follower starts an election.
    pub min_timeout: Duration,
    /// The longest time without a leader before a follower starts an election.
    pub max_timeout: Duration,
}

/// The certificates of a member of the embedded store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftTls {
    /// The CA certificate of all members (PEM).
    pub cacert: PathBuf,
    /// The certificate of this member (PEM), for both directions.
    pub cert: PathBuf,
    /// The key of the certificate (PEM).
    pub key: PathBuf,
}

/// The listen address of a store with a single member. Only this machine can connect.
const SINGLE: (&str, u16) = ("127.0.0.1", 2222);
/// The name of the file with the generated password.
const PASSWORD: &str = "password";
/// A shorter password can be guessed by an attacker who has once posed as a member.
const SHORTEST_PASSWORD: usize = 16;

impl RaftConfig {
    /// The store of a cluster that intentionally has one member. It is next to the data directory
    /// and accepts only local connections.
    pub(crate) fn single(tree: &YamlNode) -> Option<Self> {
        let (host, port) = SINGLE;
        let data_dir =
            Self::default_directory(&std::path::absolute(read::path(tree, "postgresql.data_dir")?).ok()?);
        Some(Self {
            self_addr: Some(Address { host: host.to_owned(), port }),
            bind_addr: None,
            partner_addrs: Vec::new(),
            password: None,
            old_password: None,
            witness_password: None,
            password_file: Some(data_dir.join(PASSWORD)),
            data_dir,
            scope: read::text(tree, "scope"),
            name: read::text(tree, "name"),
            site: read::text(tree, "site"),
            tls: None,
            min_timeout: MIN_TIMEOUT,
            max_timeout: MAX_TIMEOUT,
        })
    }

    /// The default directory of the log, next to the data directory.
    fn default_directory(data_dir: &Path) -> PathBuf {
        crate::keyring::beside(data_dir, ".raft")
    }

    /// An example of the section for a node without a store, with its own address filled in.
    #[must_use]
    pub fn example_section(host: &str, data_dir: &Path) -> String {
        let (dir, port) = (Self::default_directory(data_dir), SINGLE.1);
        format!(
            "raft:\n  data_dir: {}\n  self_addr: {host}:{port}\n  partner_addrs: [HOST2:{port}, HOST3:{port}]\n  password: \
             SECRET",
            dir.display()
        )
    }

    pub(crate) fn from_tree(tree: &YamlNode, problems: &mut Vec<Problem>) -> Self {
        let address = |key: &str| read::text(tree, key).and_then(|text| Address::parse(&text));
        let mut wrong = |key: &str, found: String, advice: &str| {
            problems.push(Problem::error(&tree.place_of("raft"), key, found, advice));
        };
        let self_addr = address("raft.self_addr");
        let mut partner_addrs = Vec::new();
        for text in read::names(tree, "raft.partner_addrs") {
            match Address::parse(&text) {
                Some(partner) if Some(&partner) != self_addr.as_ref() => partner_addrs.push(partner),
                Some(_) => {}
                None => wrong(
                    "raft.partner_addrs",
                    format!("names {text:?}, which is not a host and port"),
                    "write partner_addrs: [10.0.0.2:2222, 10.0.0.3:2222]",
                ),
            }
        }
        if self_addr.as_ref().is_some_and(Address::is_any) {
            let found = "is an address that no other member can connect to".to_owned();
            wrong("raft.self_addr", found, "write this host's own address, and the other one as bind_addr");
        }
        if self_addr.is_none() && partner_addrs.is_empty() {
            let advice = "write self_addr: 10.0.0.1:2222 and partner_addrs: [10.0.0.2:2222, 10.0.0.3:2222]";
            wrong("raft", "names no member of the store".to_owned(), advice);
        }
        let data_dir = read::path(tree, "raft.data_dir");
        if self_addr.is_some() && data_dir.is_none() {
            let found = "is missing: a member must keep its log somewhere".to_owned();
            wrong("raft.data_dir", found, "write data_dir: /var/lib/matriarch/raft, a directory of its own");
        }
        let files = ["raft.cacert", "raft.cert", "raft.key"].map(|key| read::path(tree, key));
        let tls = match files {
            [Some(cacert), Some(cert), Some(key)] => Some(RaftTls { cacert, cert, key }),
            [None, None, None] => None,
            _ => {
                let found = "has some of cacert, cert and key, but not all".to_owned();
                wrong("raft", found, "write all three, or none");
                None
            }
        };
        let min_timeout = read::seconds(tree, "raft.min_timeout").unwrap_or(MIN_TIMEOUT);
        let max_timeout = read::seconds(tree, "raft.max_timeout").unwrap_or(MAX_TIMEOUT.max(min_timeout * 2));
        if min_timeout < Duration::from_millis(100) || max_timeout < min_timeout + Duration::from_millis(50) {
            let found = format!("lets an election begin after {min_timeout:?} to {max_timeout:?}");
            let advice = "write at least 0.1, and a max_timeout that is longer, ideally twice as long";
            wrong("raft.min_timeout", found, advice);
        }
        let bind_addr = address("raft.bind_addr");
        let password = read::secret(tree, "raft.password");
        let old_password = read::secret(tree, "raft.old_password");
        if old_password.is_some() && password.is_none() {
            let found = "is set without raft.password".to_owned();
            wrong("raft.old_password", found, "write the new password as raft.password, or remove this one");
        }
        let witness_password = read::secret(tree, "raft.witnesses.password");
        if witness_password.is_some() && password.is_none() && !read::boolean(tree, "raft.witness", false) {
            let found = "is set without raft.password".to_owned();
            wrong(
                "raft.witnesses.password",
                found,
                "write raft.password too, or remove raft.witnesses; a witness needs witness: true",
            );
        }
        if witness_password.is_some() && [&password, &old_password].contains(&&witness_password) {
            let found = "is a password of the members, so a witness could run commands on them".to_owned();
            wrong("raft.witnesses.password", found, "write another password");
        }
        // Without a password, other users of this host could change the settings, and so run
        // commands as the user of Postgres.
        let is_local = |address: &Address| address.is_loopback();
        let alone = partner_addrs.is_empty()
            && self_addr.as_ref().is_some_and(is_local)
            && bind_addr.as_ref().is_none_or(is_local);
        let generates_password = password.is_none() && witness_password.is_none() && tls.is_none() && alone;
        Self {
            bind_addr,
            password,
            old_password,
            witness_password,
            password_file: data_dir.as_ref().filter(|_| generates_password).map(|dir| dir.join(PASSWORD)),
            scope: read::text(tree, "scope"),
            name: read::text(tree, "name"),
            site: read::text(tree, "site"),
            data_dir: data_dir.unwrap_or_default(),
            self_addr,
            partner_addrs,
            tls,
            min_timeout,
            max_timeout,
        }
    }
    /// Warns if others than the members could use the store, for `matriarch check`.
    pub(crate) fn access_warnings(tree: &YamlNode) -> Vec<Problem> {
        if tree.get("raft").is_none() {
            return Vec::new();
        }
        let raft = Self::from_tree(tree, &mut Vec::new());
        let warning = |key: &str, found: String, advice: &str| {
            Problem::warning(&tree.place_of(key), key, found, advice)
        };
        let password_advice =
            "write the same long random text for all members, such as openssl rand -hex 24 prints";
        let mut problems = Vec::new();
        if raft.password.is_some() && read::boolean(tree, "raft.witness", false) {
            problems.push(warning(
                "raft.password",
                "lets this witness change the cluster's settings, and so run commands on the members"
                    .to_owned(),
                "write raft.witnesses.password for all members, and give the witness only that one",
            ));
        }
        for (key, password) in [("raft.password", &raft.password), ("raft.old_password", &raft.old_password)]
        {
            let length = password.as_ref().map_or(SHORTEST_PASSWORD, |text| text.reveal().chars().count());
            if length < SHORTEST_PASSWORD {
                let found = format!(
                    "has {length} characters, and anyone who guesses it can run commands as the user of Postgres"
                );
                problems.push(warning(key, found, password_advice));
            }
        }
        match (raft.password.as_ref().or(raft.witness_password.as_ref()), &raft.tls) {
            (None, Some(_)) => problems.push(warning(
                "raft.cacert",
                "opens the embedded store to every certificate of this authority, for any host or user".to_owned(),
                "use an authority for this cluster alone, or write raft.password as well",
            )),
            (None, None) if raft.password_file.is_none() => problems.push(warning(
                "raft",
                "has no password: every user of this host can change the cluster's settings, and so run commands as the user of \
                 Postgres"
                    .to_owned(),
                password_advice,
            )),
            _ => {}
        }
        problems
    }
}
