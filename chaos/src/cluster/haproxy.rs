//! HAProxy for a cluster. Port 5432 leads to the primary, port 5433 to the replicas.
//! It checks `GET /primary` and `GET /replica` on port 8008.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::cluster::net::{POSTGRES, READ, REST, Subnet};
use crate::cluster::process::{self, Launch};
use crate::cluster::user::RunAs;

/// The timeouts of HAProxy and of its health checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum HaproxyTimes {
    /// Those of `matriarchctl haproxy`: a check every 100 ms.
    Fast,
    /// The same with a fifth of the checks.
    #[value(skip)]
    Light,
    /// Those of the example of Patroni: a check every 3 s.
    Usual,
}

/// A running HAProxy. The cluster's reaper ends it.
#[derive(Debug)]
pub struct Haproxy {
    /// The address for writes.
    pub write: SocketAddr,
    /// The address for reads.
    pub read: SocketAddr,
    /// Its process ID.
    pub pid: i32,
}

impl Haproxy {
    /// Writes `haproxy.cfg` into a directory under `dir` and starts HAProxy.
    ///
    /// # Errors
    /// If the file cannot be written or the program cannot be started.
    pub fn start(
        program: &Path,
        configuration: &str,
        net: &Subnet,
        dir: &Path,
        user: &RunAs,
    ) -> anyhow::Result<Self> {
        let own: PathBuf = dir.join("haproxy");
        std::fs::create_dir_all(&own)?;
        user.own(&own)?;
        let file = own.join("haproxy.cfg");
        std::fs::write(&file, configuration)?;
        let log = own.join("log");
        let args = ["-db".to_owned(), "-f".to_owned(), file.display().to_string()];
        let child = process::spawn(&Launch { program, args: &args, env: &[], dir: &own, log: &log, user })?;
        let at = |port| SocketAddr::from((net.address(5), port));
        Ok(Self { write: at(POSTGRES), read: at(READ), pid: child.id().cast_signed() })
    }
}

/// The configuration file. Sessions to a server that is no longer primary are closed.
pub(super) fn configuration(times: HaproxyTimes, nodes: u8, net: &Subnet) -> String {
    let (connect, check, retries, checks) = match times {
        HaproxyTimes::Fast => ("2s", "2s", 0, "inter 100ms fall 1 rise 1"),
        HaproxyTimes::Light => ("2s", "2s", 0, "inter 500ms fall 1 rise 1"),
        HaproxyTimes::Usual => ("4s", "5s", 2, "inter 3s fall 3 rise 2"),
    };
    let front = net.address(5);
    let mut servers = String::new();
    for index in 0..nodes {
        let host = net.front(11 + index);
        let _infallible = writeln!(servers, "    server n{} {host}:{POSTGRES} check port {REST}", index + 1);
    }
    format!(
        "global\n    maxconn 200\n\n\
         defaults\n    mode tcp\n    timeout connect {connect}\n    timeout client 1h\n    timeout server 1h\n    \
         timeout check {check}\n    retries {retries}\n    source {front}\n    default-server {checks} on-marked-down shutdown-sessions\n\n\
         frontend pg_write\n    bind {front}:{POSTGRES}\n    default_backend pg_primary\n\n\
         backend pg_primary\n    option httpchk GET /primary\n    http-check expect status 200\n{servers}\n\
         frontend pg_read\n    bind {front}:{READ}\n    default_backend pg_replicas\n\n\
         backend pg_replicas\n    balance roundrobin\n    option httpchk GET /replica\n    \
         http-check expect status 200\n{servers}"
    )
}
