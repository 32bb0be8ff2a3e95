//! Tests with real Postgres. Each test has its own directory and sockets, and runs as an ordinary
//! user.

mod arguments;
mod catch_up;
mod data_dir_removal;
mod declared;
mod directories;
mod foreign_servers;
mod indexes;
mod lifecycle;
#[allow(dead_code, reason = "these tests need only Postgres")]
#[path = "../../../../chaos/src/cluster/packages.rs"]
mod packages;
mod preload;
mod quoting;
mod rejoin;
mod scheduled_jobs;
mod status;

use std::collections::BTreeMap;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, symlink};
use std::os::unix::process::CommandExt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use matriarch_postgres::conf::{
    Conf, {self},
};
use matriarch_postgres::query::SessionTimeouts;
use matriarch_postgres::start_stop::{
    StartRole, {self},
};
use matriarch_postgres::{
    ConnectTarget, Conninfo, FoundProcesses, Paths, PostgresLogin, PostgresSession, Postmaster, Stopped,
    initdb, process,
};

pub const LONG: Duration = Duration::from_secs(60);

/// The directory of one test, with its instances.
pub struct TestDir {
    dir: PathBuf,
    started: Mutex<Vec<Paths>>,
}

/// One instance.
pub struct TestInstance {
    pub paths: Paths,
    pub name: String,
    pub parameters: BTreeMap<String, String>,
}

/// Runs a test with real Postgres. Postgres refuses to run as root, so a test that runs as root
/// starts itself again as an ordinary user.
pub fn real<F: AsyncFnOnce(&TestDir)>(body: F) {
    packages::get_postgres().unwrap();
    if rustix::process::geteuid().is_root() {
        return again_as_ordinary_user(std::any::type_name_of_val(&body));
    }
    let dir = tempfile::Builder::new().prefix("pg").tempdir_in("/tmp").unwrap();
    let bench = TestDir { dir: dir.path().to_owned(), started: Mutex::new(Vec::new()) };
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        runtime()
            .block_on(async { tokio::time::timeout(Duration::from_secs(240), body(&bench)).await.unwrap() });
    }));
    // Kill all servers, even if the test failed.
    for paths in bench.started.into_inner().unwrap_or_else(|poisoned| poisoned.into_inner()) {
        runtime().block_on(process::kill_all(&paths, LONG)).unwrap();
        remove_segment(&paths);
        if outcome.is_err() {
            eprintln!("--- log of {}:\n{}", paths.data_dir.display(), start_stop::log_tail(&paths, 0));
        }
    }
    if let Err(panic) = outcome {
        resume_unwind(panic);
    }
}

/// Removes the System V shared memory of a killed server. The kernel allows 4096 segments.
fn remove_segment(paths: &Paths) {
    let lock = std::fs::read_to_string(paths.data_dir.join("postmaster.pid")).unwrap_or_default();
    if let Some(id) = lock.lines().nth(6).and_then(|line| line.split_whitespace().nth(1)) {
        let _best_effort = std::process::Command::new("ipcrm").args(["-m", id]).status();
    }
}

fn again_as_ordinary_user(closure: &str) {
    let test = closure.trim_start_matches("matriarch_node::").split("::{{closure}}").next().unwrap();
    let user =
        ["postgres", "nobody"].iter().find_map(|name| nix::unistd::User::from_name(name).ok().flatten());
    let user = user.expect("no user postgres or nobody to run Postgres as");
    let output = std::process::Command::new("/proc/self/exe")
        .args([test, "--exact", "--nocapture", "--test-threads=1"])
        .uid(user.uid.as_raw())
        .gid(user.gid.as_raw())
        .current_dir("/tmp")
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    print!("{said}");
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && said.contains("1 passed"), "{test} as {} failed", user.name);
}

impl TestDir {
    /// Returns an instance that does not exist yet.
    pub fn node(&self, name: &str) -> TestInstance {
        let mut paths = Paths::new(self.dir.join(name));
        paths.bin_dir = packages::find_postgres();
        let sockets = self.dir.join(format!("{name}-sockets"));
        std::fs::create_dir(&sockets).unwrap();
        let parameters = [
            ("listen_addresses", ""),
            ("port", "5432"),
            ("unix_socket_directories", sockets.to_str().unwrap()),
            ("wal_log_hints", "on"),
            ("hot_standby", "on"),
            ("max_connections", "30"),
            ("shared_buffers", "16MB"),
            ("wal_keep_size", "128MB"),
            ("fsync", "off"),
        ];
        self.started.lock().unwrap().push(paths.clone());
        TestInstance {
            paths,
            name: name.to_owned(),
            parameters: parameters.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect(),
        }
    }

    /// Creates a cluster and starts it as a primary.
    pub async fn primary(&self, name: &str) -> (TestInstance, Postmaster, PostgresSession) {
        let node = self.node(name);
        let mut paths = node.paths.clone();
        paths.bin_names.insert("initdb".to_owned(), self.cached_initdb().display().to_string());
        initdb::initdb(
            &paths,
            &node.paths.data_dir,
            &matriarch_config::ToolArguments::default(),
            &node.login(),
        )
        .await
        .unwrap();
        conf::write(&node.paths, &node.conf(None)).unwrap();
        let (postmaster, session) = node.start(StartRole::Primary).await;
        (node, postmaster, session)
    }

    /// Returns a program whose first call copies the result of an earlier `initdb`.
    fn cached_initdb(&self) -> PathBuf {
        let (dir, user) = (self.dir.join("cached"), rustix::process::geteuid().as_raw());
        if std::fs::create_dir(&dir).is_ok() {
            let cache = PathBuf::from(format!("/var/tmp/matriarch-initdb-{user}"));
            std::fs::DirBuilder::new().mode(0o700).recursive(true).create(&cache).unwrap();
            assert_eq!(cache.symlink_metadata().unwrap().uid(), user, "{}", cache.display());
            symlink(cache, dir.join("cache")).unwrap();
            symlink(packages::find_postgres().unwrap(), dir.join("programs")).unwrap();
            std::fs::write(dir.join("text"), include_str!("../../../../chaos/src/cluster/cached-initdb"))
                .unwrap();
            install(&dir.join("text"), &dir.join("initdb"));
        }
        dir.join("initdb")
    }

    /// Clones a running instance and starts the copy as its standby.
    pub async fn standby(
        &self,
        name: &str,
        of: &TestInstance,
    ) -> (TestInstance, Postmaster, PostgresSession) {
        let node = self.node(name);
        let output = matriarch_os::program::Program::new(of.paths.program("pg_basebackup"))
            .args(["--checkpoint=fast", "--no-sync", "--wal-method=stream", "-D"])
            .arg(&node.paths.data_dir)
            .arg(format!("--dbname={}", Conninfo::to(&of.target(), None).text(150_000)));
        output.succeed(LONG).await.unwrap();
        node.follow(Some(of));
        let (postmaster, session) = node.start(StartRole::Standby).await;
        (node, postmaster, session)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }
}

impl TestInstance {
    pub fn login(&self) -> PostgresLogin {
        PostgresLogin { user: "admin".into(), ..PostgresLogin::default() }
    }

    pub fn sockets(&self) -> &str {
        self.parameters.get("unix_socket_directories").unwrap()
    }

    pub fn target(&self) -> ConnectTarget {
        let proof = matriarch_postgres::ServerProof::Local { owner: None };
        ConnectTarget::new((self.sockets(), 5432), "postgres", self.login(), proof)
    }

    pub fn conf(&self, upstream: Option<&TestInstance>) -> Conf {
        let info = upstream.map(|node| Conninfo::primary(&node.target(), &self.name, None, None));
        Conf {
            parameters: self.parameters.clone(),
            recovery: Some(conf::recovery_settings(
                info.as_ref().map(|info| (info, None)),
                &BTreeMap::new(),
                150_000,
            )),
            ..Conf::default()
        }
    }

    /// Writes the configuration files of a standby of `upstream`.
    pub fn follow(&self, upstream: Option<&TestInstance>) {
        conf::write(&self.paths, &self.conf(upstream)).unwrap();
    }

    /// Returns the proof that no process of the instance runs.
    pub fn stopped(&self) -> Stopped {
        match process::find(&self.paths).unwrap() {
            FoundProcesses::Nothing(proof) => proof,
            other => panic!("{other:?}"),
        }
    }

    pub async fn start(&self, start: StartRole) -> (Postmaster, PostgresSession) {
        let line = conf::command_line(&self.parameters);
        let postmaster = start_stop::start(&self.paths, self.stopped(), start, &line, || true).await.unwrap();
        start_stop::wait_ready(&self.paths, &postmaster, LONG).await.unwrap();
        (postmaster, self.session().await)
    }

    pub async fn session(&self) -> PostgresSession {
        let terms = SessionTimeouts { deadline: LONG, statement_timeout: LONG };
        PostgresSession::open(&self.target(), terms).await.unwrap()
    }
}

/// Installs a program with a separate process. If this process wrote the file, a child of another
/// test could keep it open, and it could not be started.
pub fn install(file: &Path, program: &Path) {
    let made = std::process::Command::new("install").arg("-m755").args([file, program]).status();
    assert!(made.unwrap().success());
}

/// Waits until `holds` returns true. Checks every few milliseconds.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let mut tick = tokio::time::interval(Duration::from_millis(5));
    let asked = async {
        while !holds().await {
            tick.tick().await;
        }
    };
    tokio::time::timeout(LONG, asked).await.unwrap_or_else(|_| panic!("never happened: {what}"));
}

/// Returns the PIDs of processes that work in a directory.
pub fn working_in(dir: &Path) -> Vec<u32> {
    let numbers = std::fs::read_dir("/proc").unwrap().flatten();
    let numbers = numbers.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    numbers.filter(|pid| std::fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd == dir)).collect()
}
