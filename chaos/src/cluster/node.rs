//! One node: a coordinator (matriarch or Patroni) with its configuration, log and Postgres.
//! Tests use it to stop, kill, freeze and restart the node.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::http::{self, HttpAnswer, HttpClient};
use crate::cluster::process::{self, Launch};
use crate::cluster::spec::{self, HaProgram};
use crate::cluster::sql::SqlSession;
use crate::cluster::user::RunAs;
use crate::cluster::wait::until;
use crate::cluster::{cpu_time, passwords, poll_sessions, test_times};

/// Timeout of the login in [`ClusterNode::sql`]. A frozen server accepts connections but does not answer.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of one statement in [`ClusterNode::sql`]. A commit may wait for a slow disk.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of a GET request. The status code alone has the shorter default.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// Length of the timestamp at the start of a log line.
const STAMP: usize = "2026-11-20 07:00:39,805".len();

/// A member of a cluster.
#[derive(Debug)]
pub struct ClusterNode {
    /// Its name in the cluster, such as n1.
    pub name: String,
    /// The coordinator that it runs.
    pub program: HaProgram,
    /// The address of its Postgres.
    pub postgres: SocketAddr,
    /// The address of its REST API.
    pub rest: SocketAddr,
    /// Its directory. It contains `node.yml`, `log` and usually `data`.
    pub dir: PathBuf,
    data: PathBuf,
    exe: Mutex<PathBuf>,
    user: RunAs,
    child: Mutex<Option<Child>>,
    /// The configuration file at the last start. `None` after a start with other arguments or variables.
    started_with: Mutex<Option<String>>,
    /// Length of the log in bytes when this test began.
    old_log: AtomicUsize,
}

impl ClusterNode {
    /// Creates the node's directory and its configuration file. The node is not started.
    ///
    /// # Errors
    /// If the directory or the file cannot be written.
    pub fn prepare(
        tree: &Value,
        program: HaProgram,
        exe: PathBuf,
        dir: PathBuf,
        user: &RunAs,
    ) -> anyhow::Result<Self> {
        fs::create_dir_all(&dir).with_context(|| format!("make {}", dir.display()))?;
        user.own(&dir)?;
        let given = |pointer: &str| tree.pointer(pointer).and_then(Value::as_str);
        let text = |pointer: &str| given(pointer).unwrap_or_default();
        // A witness has no name and none of these addresses.
        let address = |pointer: &str| {
            given(pointer).unwrap_or("127.0.0.1:0").parse().with_context(|| format!("{pointer} of a node"))
        };
        let postgres = given("/postgresql/connect_address")
            .map_or("/postgresql/listen", |_| "/postgresql/connect_address");
        let node = Self {
            name: given("/name").unwrap_or(spec::WITNESS).to_owned(),
            program,
            postgres: address(postgres)?,
            rest: address("/restapi/listen")?,
            data: PathBuf::from(text("/postgresql/data_dir")),
            dir,
            exe: Mutex::new(exe),
            user: user.clone(),
            child: Mutex::new(None),
            started_with: Mutex::new(None),
            old_log: AtomicUsize::new(0),
        };
        node.write(tree)?;
        Ok(node)
    }

    /// The node's configuration file.
    #[must_use]
    pub fn file(&self) -> PathBuf {
        self.dir.join("node.yml")
    }

    /// The node's data directory.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.data.clone()
    }

    /// The file to which Postgres logs under matriarch.
    #[must_use]
    pub fn postgres_log(&self) -> PathBuf {
        self.data.with_extension("log")
    }

    /// The coordinator's output. In a [`crate::StandingCluster`] only the output since this test
    /// began.
    #[must_use]
    pub fn log(&self) -> String {
        self.whole_log().split_off(self.old_log.load(Ordering::Relaxed))
    }

    /// The coordinator's output, including that of earlier tests.
    #[must_use]
    pub fn whole_log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    /// Marks the start of a test, so that [`ClusterNode::log`] leaves out older lines.
    pub(crate) fn begin_log(&self) {
        self.old_log.store(self.whole_log().len(), Ordering::Relaxed);
    }

    /// Merges changes into the configuration file. They apply after SIGHUP or a restart.
    ///
    /// # Errors
    /// If the file cannot be read or written.
    pub fn edit(&self, patch: &Value) -> anyhow::Result<()> {
        let text = fs::read_to_string(self.file())?;
        let mut tree: Value = serde_saphyr::from_str(&text).context("read the node's file back")?;
        test_times::note_settings(patch);
        spec::merge(&mut tree, patch);
        self.write(&tree)
    }

    fn write(&self, tree: &Value) -> anyhow::Result<()> {
        self.write_text(&serde_saphyr::to_string(tree).context("write the configuration as YAML")?)
    }

    /// Replaces the configuration file.
    pub(crate) fn write_text(&self, text: &str) -> anyhow::Result<()> {
        fs::write(self.file(), text).with_context(|| format!("write {}", self.file().display()))?;
        self.user.own(&self.file())
    }

    /// Replaces the coordinator with another program that uses the same files. It must not be
    /// running.
    pub fn become_program(&mut self, program: HaProgram, exe: PathBuf) {
        self.program = program;
        self.upgrade(exe);
    }

    /// Uses another build of the same program from the next start on.
    pub fn upgrade(&self, exe: PathBuf) {
        *self.exe.lock().unwrap_or_else(PoisonError::into_inner) = exe;
    }

    /// Starts the coordinator.
    ///
    /// # Errors
    /// If the program cannot be started.
    pub fn start(&self) -> anyhow::Result<()> {
        let command = (self.name == crate::cluster::spec::WITNESS).then(|| "witness".to_owned());
        let args: Vec<String> = command.into_iter().chain([self.file().display().to_string()]).collect();
        self.start_with(&args, &[])
    }

    /// Starts the coordinator with other arguments and additional environment variables.
    ///
    /// # Errors
    /// If it is running already or cannot be started.
    pub fn start_with(&self, args: &[String], env: &[(String, String)]) -> anyhow::Result<()> {
        let mut child = self.child();
        if let Some(running) = child.as_mut()
            && running.try_wait()?.is_none()
        {
            bail!("{} is running already", self.name);
        }
        let log = self.dir.join("log");
        let exe = self.exe.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let start = Launch { program: &exe, args, env, dir: &self.dir, log: &log, user: &self.user };
        *child = Some(process::spawn(&start)?);
        let is_usual = env.is_empty() && args == [self.file().display().to_string()];
        *self.started_with.lock().unwrap_or_else(PoisonError::into_inner) =
            fs::read_to_string(self.file()).ok().filter(|_| is_usual);
        Ok(())
    }

    /// True if the last start was a usual one, with this configuration file.
    pub(crate) fn was_started_with(&self, file: &str) -> bool {
        self.started_with.lock().unwrap_or_else(PoisonError::into_inner).as_deref() == Some(file)
    }

    /// The coordinator's pid, while it runs.
    #[must_use]
    pub fn pid(&self) -> Option<i32> {
        let mut child = self.child();
        let running = child.as_mut()?;
        if self.exit_status(running).ok()?.is_some() {
            return None;
        }
        i32::try_from(running.id()).ok()
    }

    /// The exit status of the coordinator, if it has ended. Its CPU time is gone once that is collected.
    fn exit_status(&self, coordinator: &mut Child) -> std::io::Result<Option<ExitStatus>> {
        let pid = coordinator.id().cast_signed();
        let time = if process::is_over(pid) { cpu_time::of(pid) } else { Duration::ZERO };
        let status = coordinator.try_wait()?;
        if status.is_some() {
            cpu_time::note_ended(&self.dir, time);
        }
        Ok(status)
    }

    /// The postmaster's pid, if the process in its pid file is running.
    #[must_use]
    pub fn postmaster(&self) -> Option<i32> {
        let text = fs::read_to_string(self.data().join("postmaster.pid")).ok()?;
        let pid = text.lines().next()?.trim().parse().ok()?;
        process::is_within(pid, &self.data()).then_some(pid)
    }

    /// The pid of matriarch's fencer, while it runs.
    #[must_use]
    pub fn fencer(&self) -> Option<i32> {
        let runs_it = |pid: &i32| {
            let exe = fs::read_link(format!("/proc/{pid}/exe"));
            exe.is_ok_and(|exe| exe.file_name().is_some_and(|name| name == "matriarch-fencer"))
        };
        process::within(&self.dir).into_iter().find(runs_it)
    }

    /// The id of a coordinator thread with this name.
    #[must_use]
    pub fn thread(&self, name: &str) -> Option<i32> {
        let tasks = fs::read_dir(format!("/proc/{}/task", self.pid()?)).ok()?.flatten();
        let named =
            |path: &PathBuf| fs::read_to_string(path.join("comm")).is_ok_and(|comm| comm.trim() == name);
        let task = tasks.map(|task| task.path()).find(named)?;
        task.file_name()?.to_str()?.parse().ok()
    }

    /// Sends a signal to the coordinator.
    pub fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid() {
            process::signal(pid, signal);
        }
    }

    /// Waits until the coordinator has ended. Returns its exit status, or `None` if a signal ended
    /// it.
    ///
    /// # Errors
    /// If it still runs after `limit`.
    pub async fn wait_end(&self, limit: Duration) -> anyhow::Result<Option<i32>> {
        until(limit, &format!("the end of {} on {}", self.program, self.name), async || {
            let mut child = self.child();
            let Some(running) = child.as_mut() else { return Ok(Some(None)) };
            Ok(self.exit_status(running)?.map(|status| status.code()))
        })
        .await
    }

    /// Sends SIGTERM to the coordinator and waits until it has ended.
    ///
    /// # Errors
    /// If it still runs after `limit`.
    pub async fn stop(&self, limit: Duration) -> anyhow::Result<Option<i32>> {
        self.signal(Signal::TERM);
        self.wait_end(limit).await
    }

    /// Ends the daemon and leaves Postgres to the next one. Unlike after a kill, no standby has it fenced meanwhile.
    ///
    /// # Errors
    /// If it still refuses or runs after `limit`.
    pub async fn hand_over(&self, limit: Duration) -> anyhow::Result<()> {
        let accepted = until(limit, "a handover", async || {
            let answer = self.send("POST", "/matriarch/handover", &serde_json::json!({})).await?;
            anyhow::ensure!(answer.status == 202, "{answer:?}");
            Ok(Some(()))
        });
        accepted.await?;
        self.wait_end(limit).await.map(drop)
    }

    /// Sends SIGKILL to the coordinator. Postgres keeps running.
    pub fn kill_coordinator(&self) {
        cpu_time::note_ended(&self.dir, self.pid().map_or_default(cpu_time::of));
        self.signal(Signal::KILL);
        if let Some(child) = self.child().as_mut() {
            let _ended = child.wait();
        }
    }

    /// Sends SIGKILL to the postmaster.
    pub fn kill_postmaster(&self) {
        if let Some(pid) = self.postmaster() {
            process::signal(pid, Signal::KILL);
        }
    }

    /// Kills every process of the node at once, as in a power failure.
    pub fn kill(&self) {
        let (daemon, postmaster) = (self.pid(), self.postmaster());
        let time: Duration = daemon.into_iter().chain(postmaster).map(cpu_time::of).sum();
        cpu_time::note_ended(&self.dir, time);
        if let Some(postmaster) = postmaster {
            self.signal(Signal::KILL);
            process::signal(postmaster, Signal::KILL);
        }
        process::kill_within(&self.dir);
        if let Some(child) = self.child().as_mut() {
            let _ended = child.kill().and_then(|()| child.wait());
        }
    }

    /// Drops the files of its databases from the kernel's cache. That has no effect on a file system in memory.
    ///
    /// # Errors
    /// If they cannot be listed.
    pub fn empty_cache(&self) -> anyhow::Result<()> {
        for database in std::fs::read_dir(self.data().join("base"))? {
            for file in
                std::fs::read_dir(database?.path())?.flatten().flat_map(|it| std::fs::File::open(it.path()))
            {
                file.sync_data()?;
                rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
            }
        }
        Ok(())
    }

    /// The certificate of the authority. The file exists while the node has TLS.
    #[must_use]
    pub fn root_certificate(&self) -> PathBuf {
        self.data.with_extension("tls").join("root.crt")
    }

    /// A client with the present password and authority of this node.
    #[must_use]
    pub fn client(&self) -> HttpClient {
        let password = passwords::read(&self.dir, "restapi").unwrap_or_else(|| spec::REST_LOGIN.1.to_owned());
        HttpClient {
            password: Some(password),
            root: Some(self.root_certificate()).filter(|file| file.exists()),
        }
    }

    /// Sends a GET request to the node's REST API.
    ///
    /// # Errors
    /// If it does not answer.
    pub async fn get(&self, path: &str) -> anyhow::Result<HttpAnswer> {
        self.client().request(self.rest, "GET", path, None, ANSWER_TIMEOUT).await
    }

    /// The status code of a health check, which has no TLS and no login. 0 without an answer.
    pub async fn code(&self, path: &str) -> u16 {
        http::get(self.rest, path).await.map_or(0, |answer| answer.status)
    }

    /// Sends a request with a JSON body. The timeout is long, because switchovers take time.
    ///
    /// # Errors
    /// If it does not answer.
    pub async fn send(&self, method: &str, path: &str, body: &Value) -> anyhow::Result<HttpAnswer> {
        if path == "/config" {
            test_times::note_settings(body);
        }
        self.client().request(self.rest, method, path, Some(&body.to_string()), Duration::from_secs(90)).await
    }

    /// Runs statements in a new session and returns the rows as text. The queries of one [`until`] share a session.
    ///
    /// # Errors
    /// If Postgres refuses the connection or a statement fails.
    pub async fn sql(&self, sql: &str) -> anyhow::Result<Vec<Vec<String>>> {
        let session = match poll_sessions::take(self.postgres) {
            Some(session) => session,
            None => SqlSession::open(self.postgres, LOGIN_TIMEOUT).await?,
        };
        let rows = session.rows(sql, STATEMENT_TIMEOUT).await?;
        poll_sessions::keep(self.postgres, session, sql);
        Ok(rows)
    }

    /// The first cell of the first row of a query.
    ///
    /// # Errors
    /// As for [`ClusterNode::sql`], and when there is no row.
    pub async fn cell(&self, sql: &str) -> anyhow::Result<String> {
        let rows = self.sql(sql).await?;
        rows.into_iter().flatten().next().with_context(|| format!("{sql:?} gave no row"))
    }

    /// The current timeline of this primary. `pg_control` shows it only after the next checkpoint.
    ///
    /// # Errors
    /// As for [`ClusterNode::sql`], and if it is not a primary.
    pub async fn timeline(&self) -> anyhow::Result<u32> {
        let segment = self.cell("select pg_walfile_name(pg_current_wal_lsn())").await?;
        let timeline = segment.get(..8).context("the name of a segment begins with its timeline")?;
        Ok(u32::from_str_radix(timeline, 16)?)
    }

    /// Runs a checkpoint, which can take long on a busy disk.
    ///
    /// # Errors
    /// If Postgres refuses the connection, or needs longer than a minute.
    pub async fn checkpoint(&self) -> anyhow::Result<()> {
        let session = SqlSession::open(self.postgres, LOGIN_TIMEOUT).await?;
        session.rows("checkpoint", Duration::from_secs(60)).await.map(drop)
    }

    /// Reinitializes the node. Retries while the node is busy.
    ///
    /// # Errors
    /// If it has not begun after a minute.
    pub async fn reinitialize(&self, body: &Value) -> anyhow::Result<()> {
        let begun = until(Duration::from_secs(60), "a new copy to begin", async || {
            let answer = self.send("POST", "/reinitialize", body).await?;
            anyhow::ensure!((answer.status, &*answer.body) == (200, "reinitialize started"), "{answer:?}");
            Ok(Some(()))
        });
        begun.await
    }

    fn child(&self) -> MutexGuard<'_, Option<Child>> {
        self.child.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ClusterNode {
    fn drop(&mut self) {
        process::kill_within(&self.dir);
        if let Some(child) = self.child().as_mut() {
            let _ended = child.kill().and_then(|()| child.wait());
        }
    }
}

/// The last lines of a file. Repeated lines that differ only in their time are left out.
#[must_use]
pub fn tail(file: &Path, count: usize) -> String {
    let text = fs::read_to_string(file).unwrap_or_default();
    let mut lines: Vec<&str> = text.lines().collect();
    lines.dedup_by_key(|line| line.get(STAMP..).unwrap_or(line));
    lines.get(lines.len().saturating_sub(count)..).unwrap_or_default().join("\n")
}
