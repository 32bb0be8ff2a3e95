//! Runs real etcd servers on their own addresses. Tests can stop, freeze and restart them. They end
//! with the test.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use matriarch_config::StoreConfig;
use matriarch_dcs::Moment;

use super::TIMEOUT;
use super::packages::{self, RequiredProgram};

static NEXT: AtomicU32 = AtomicU32::new(0);

/// One etcd server.
pub struct EtcdServer {
    pub url: String,
    pub port: u16,
    host: String,
    args: Vec<String>,
    dir: tempfile::TempDir,
    process: Option<Child>,
}

/// Returns a loopback address that no other test is likely to use.
pub fn address() -> String {
    let count = NEXT.fetch_add(1, Ordering::Relaxed);
    let pid = std::process::id();
    format!("127.{}.{}.{}", 64 + (pid >> 8) % 128, pid % 256, 2 + count % 250)
}

/// Two free ports, taken together so that they differ.
fn free_ports(host: &str) -> (u16, u16) {
    let taken = || TcpListener::bind((host, 0)).unwrap();
    let (one, other) = (taken(), taken());
    let ports = (one.local_addr().unwrap().port(), other.local_addr().unwrap().port());
    [one, other].into_iter().try_for_each(matriarch_dcs::test_ports::close).unwrap();
    ports
}

impl EtcdServer {
    /// Creates a server without starting it. `scheme` is for clients.
    pub fn new(scheme: &str, extra: &[&str]) -> Self {
        let host = address();
        let (client, peer) = free_ports(&host);
        let url = format!("{scheme}://{host}:{client}");
        let peer = format!("http://{host}:{peer}");
        let name = format!("s{client}");
        let mut args: Vec<String> = [
            "--name",
            &name,
            "--listen-client-urls",
            &url,
            "--advertise-client-urls",
            &url,
            "--listen-peer-urls",
            &peer,
            "--initial-advertise-peer-urls",
            &peer,
            "--initial-cluster",
            &format!("{name}={peer}"),
            "--log-level",
            "error",
        ]
        .iter()
        .map(|arg| (*arg).to_owned())
        .collect();
        args.extend(extra.iter().map(|arg| (*arg).to_owned()));
        Self { url, port: client, host, args, dir: tempfile::tempdir().unwrap(), process: None }
    }

    /// `count` servers of one cluster, not started yet.
    pub fn cluster(count: usize) -> Vec<Self> {
        let mut servers: Vec<Self> = (0..count).map(|_| Self::new("http", &[])).collect();
        let members: Vec<String> = servers.iter().map(|server| server.after("--initial-cluster")).collect();
        for server in &mut servers {
            let at = server.args.iter().position(|arg| arg == "--initial-cluster").unwrap();
            server.args[at + 1] = members.join(",");
        }
        servers
    }

    /// Creates a server for an existing cluster and returns its peer URL. Add this URL to the
    /// cluster before the server starts.
    pub fn joining(running: &[&Self]) -> (Self, String) {
        let mut server = Self::new("http", &["--initial-cluster-state", "existing"]);
        let mut members: Vec<String> = vec![server.after("--initial-cluster")];
        members.extend(running.iter().map(|other| format!("{}={}", other.after("--name"), other.peer())));
        let at = server.args.iter().position(|arg| arg == "--initial-cluster").unwrap();
        server.args[at + 1] = members.join(",");
        let peer = server.peer();
        (server, peer)
    }

    fn peer(&self) -> String {
        self.after("--initial-advertise-peer-urls")
    }

    fn after(&self, option: &str) -> String {
        let at = self.args.iter().position(|arg| arg == option).unwrap();
        self.args[at + 1].clone()
    }

    /// A path in the test's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn host(&self) -> &str {
        &self.host
    }

    pub fn add_args(&mut self, args: &[&str]) {
        self.args.extend(args.iter().map(|arg| (*arg).to_owned()));
    }

    pub fn start(&mut self) {
        let etcd = packages::get("etcd", RequiredProgram::Etcd).unwrap();
        let log = std::fs::File::options().create(true).append(true).open(self.path("log")).unwrap();
        // The server ends with the thread of its test, even if the test is killed.
        let process = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "--"])
            .arg(etcd)
            .arg("--data-dir")
            .arg(self.path("data"))
            .args(&self.args)
            // No test cuts the power, and other tests keep the disk busy.
            .env("ETCD_UNSAFE_NO_FSYNC", "true")
            .env("ETCD_UNSUPPORTED_ARCH", std::env::consts::ARCH.replace("aarch64", "arm64"))
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn();
        self.process = Some(process.expect("these tests need setpriv: apt-get install util-linux"));
    }

    /// Kills the server; its data stays.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    /// Kills the server and forgets its data.
    pub fn destroy(&mut self) {
        self.kill();
        let gone = self.path(&format!("gone{}", NEXT.fetch_add(1, Ordering::Relaxed)));
        assert!(Command::new("mv").arg(self.path("data")).arg(gone).status().unwrap().success());
    }

    /// Freezes the server's process, or lets it continue.
    pub fn freeze(&self, frozen: bool) {
        let pid = self.process.as_ref().unwrap().id().to_string();
        let signal = if frozen { "-STOP" } else { "-CONT" };
        assert!(Command::new("sh").args(["-c", &format!("kill {signal} {pid}")]).status().unwrap().success());
        // A thread on another processor stops a moment later and may answer until then.
        let end = Moment::now() + TIMEOUT;
        while frozen && !stands_still(&pid) {
            assert!(Moment::now() < end, "the server does not stop");
            std::thread::yield_now();
        }
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.path("log")).unwrap_or_default()
    }
}

/// Whether every thread of the process is stopped: state T in `man 5 proc_pid_stat`.
fn stands_still(pid: &str) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    threads.into_iter().all(|thread| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        stat.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with('T'))
    })
}

impl Drop for EtcdServer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the log of etcd at {}:\n{}", self.url, self.log());
        }
        self.kill();
    }
}

/// Starts one server and returns it with its settings.
pub fn one() -> (EtcdServer, StoreConfig) {
    let mut server = EtcdServer::new("http", &[]);
    server.start();
    let config = super::etcd(std::slice::from_ref(&server.url));
    (server, config)
}
