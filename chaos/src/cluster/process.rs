//! Starts, finds and signals the processes of one cluster.
//! A process belongs to a cluster if its working directory or its environment names the cluster's
//! directory. Other processes are never signalled.

use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context;
use rustix::process::{Pid, Signal};
use tokio::io::AsyncWriteExt as _;

use crate::cluster::shared_memory::SegmentFilter;
use crate::cluster::test_slot::MEMORY;
use crate::cluster::user::RunAs;

/// The environment variable that contains the cluster's directory.
const MARK: &str = "MATRIARCH_CHAOS_DIR";

/// The unit of CPU time in `/proc` (`USER_HZ`).
const TICKS_PER_SECOND: u64 = 100;

/// A program to start, with its arguments. No shell is used.
#[derive(Debug)]
pub struct Launch<'a> {
    /// The program file.
    pub program: &'a Path,
    /// Its arguments.
    pub args: &'a [String],
    /// Additional environment variables.
    pub env: &'a [(String, String)],
    /// Working directory, inside the cluster's directory.
    pub dir: &'a Path,
    /// The file to which stdout and stderr are appended.
    pub log: &'a Path,
    /// The user that runs it.
    pub user: &'a RunAs,
}

/// Starts a program in its own session, as systemd does. Linux may share the CPU by session (`autogroup`), and each
/// process of Postgres has one. In the session of the tests, all daemons together would get as much as one backend.
///
/// # Errors
/// If the log cannot be opened or the program cannot be started.
pub fn spawn(start: &Launch<'_>) -> anyhow::Result<Child> {
    let log = OpenOptions::new().create(true).append(true).open(start.log);
    let log = log.with_context(|| format!("open {}", start.log.display()))?;
    let mut command = Command::new(start.program);
    command.args(start.args).current_dir(start.dir).stdin(Stdio::null());
    #[allow(unsafe_code, reason = "the standard library has no stable call for a new session")]
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe {
        command.pre_exec(|| Ok(rustix::process::setsid().map(drop)?));
    }
    command.stdout(log.try_clone()?).stderr(log).env(MARK, start.dir).env_remove("NOTIFY_SOCKET");
    command.envs(start.env.iter().map(|(key, value)| (key, value)));
    start.user.apply(&mut command);
    let started = crate::cluster::hosts::netns::spawn_on(start.dir, &mut command);
    started.with_context(|| format!("start {}", start.program.display()))
}

/// Sends a signal. Ignores processes that have ended.
pub fn signal(pid: i32, signal: Signal) {
    if let Some(pid) = Pid::from_raw(pid) {
        let _gone_is_fine = rustix::process::kill_process(pid, signal);
    }
}

/// Every process that belongs to a directory, except this one.
#[must_use]
pub fn within(dir: &Path) -> Vec<i32> {
    let own = i32::try_from(std::process::id()).unwrap_or_default();
    all().into_iter().filter(|pid| *pid != own && is_within(*pid, dir)).collect()
}

/// The same without killed processes. Such a process does nothing more, but it may need some time to
/// end on a busy machine.
#[must_use]
pub fn working_within(dir: &Path) -> Vec<i32> {
    within(dir).into_iter().filter(|pid| !is_killed(*pid)).collect()
}

/// True if SIGKILL was sent to a process that has not ended yet.
fn is_killed(pid: i32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let pending = |line: &str| {
        let mask = line.strip_prefix("SigPnd:").or_else(|| line.strip_prefix("ShdPnd:"))?;
        u64::from_str_radix(mask.trim(), 16).ok()
    };
    // Bit 0 is signal 1.
    status.lines().filter_map(pending).any(|mask| mask >> 8 & 1 == 1)
}

/// True if a process runs and belongs to a directory.
#[must_use]
pub fn is_within(pid: i32, dir: &Path) -> bool {
    belongs(pid, dir) && !is_over(pid)
}

/// Every visible process.
#[must_use]
pub fn all() -> Vec<i32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok()).collect()
}

fn belongs(pid: i32, dir: &Path) -> bool {
    let proc = PathBuf::from(format!("/proc/{pid}"));
    if std::fs::read_link(proc.join("cwd")).is_ok_and(|cwd| cwd.starts_with(dir)) {
        return true;
    }
    let environ = std::fs::read(proc.join("environ")).unwrap_or_default();
    environ.split(|byte| *byte == 0).any(|entry| {
        entry
            .strip_prefix(MARK.as_bytes())
            .and_then(|rest| rest.strip_prefix(b"="))
            .is_some_and(|value| Path::new(OsStr::from_bytes(value)).starts_with(dir))
    })
}

/// Runs a program without the async runtime, for clean-up.
pub fn run_blocking(name: &str, args: &[&str]) {
    if let Some(program) = super::packages::find(name) {
        let mut command = Command::new(program);
        command.args(args).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let _best_effort = command.status();
    }
}

/// True if a process has ended, even if its parent has not collected its exit status.
#[must_use]
pub fn is_over(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with('Z') || rest.starts_with('X'))
}

/// Kills every process of a directory until none is left. Gives up after five seconds.
pub fn kill_within(dir: &Path) {
    for _ in 0..500 {
        let found = within(dir);
        if found.is_empty() {
            return;
        }
        for pid in found {
            signal(pid, Signal::KILL);
        }
        pause(Duration::from_millis(10));
    }
}

/// Blocks this thread. For clean-up code that may run without an async runtime.
pub fn pause(span: Duration) {
    std::thread::park_timeout(span);
}

/// The CPU time that a process has used, and that of its ended children.
pub(crate) fn cpu_times(pid: i32) -> Option<(Duration, Duration)> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
    let time = |field: usize| {
        let ticks: u64 = fields.get(field)?.parse().ok()?;
        Some(Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND))
    };
    Some((time(11)? + time(12)?, time(13)? + time(14)?))
}

/// The CPU time that a process has used, and its resident memory in bytes.
#[must_use]
pub fn usage(pid: i32) -> Option<(Duration, u64)> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = resident.trim().trim_end_matches("kB").trim().parse().ok()?;
    Some((cpu_times(pid)?.0, kib * 1024))
}

/// The number of bytes that a process has written to disks.
#[must_use]
pub fn written(pid: i32) -> Option<u64> {
    let io = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    io.lines().find_map(|line| line.strip_prefix("write_bytes: "))?.parse().ok()
}

/// A directory whose processes and files are removed when this process ends.
/// A second process, the reaper, reads from a pipe. When the pipe closes (drop, panic, Ctrl-C,
/// SIGKILL), it kills the processes of the directory and deletes it.
#[derive(Debug)]
pub struct CleanupDir {
    dir: PathBuf,
    reaper: Child,
}

impl CleanupDir {
    /// Creates a directory in `home` and starts its reaper. The reaper holds `lock` until it ends.
    ///
    /// # Errors
    /// If the directory cannot be made or the reaper cannot be started.
    pub fn new(home: &Path, reaper: &Path, lock: File) -> anyhow::Result<Self> {
        use std::os::unix::fs::PermissionsExt;
        let made = tempfile::Builder::new().prefix("matriarch-").tempdir_in(home);
        let made = made.with_context(|| format!("make a directory in {}", home.display()))?;
        let dir = made.path().to_path_buf();
        std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o755))?;
        let mut command = Command::new(reaper);
        command.arg("reap").arg(&dir).process_group(0).current_dir("/");
        command.stdin(Stdio::piped()).stdout(lock).stderr(Stdio::null());
        let reaper = command.spawn().with_context(|| format!("start {} reap", reaper.display()))?;
        Ok(Self { dir: made.keep(), reaper })
    }

    /// The directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.dir
    }
}

impl Drop for CleanupDir {
    fn drop(&mut self) {
        drop(self.reaper.stdin.take());
        let _status = self.reaper.wait();
    }
}

/// Runs the reaper: waits until stdin closes, then cleans up.
pub fn reap(dir: &Path) {
    // The directory was created just before the reaper started.
    let started = std::fs::metadata(dir).and_then(|made| made.modified()).unwrap_or(UNIX_EPOCH);
    let _until_closed = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
    let made = SegmentFilter::in_cluster(dir, started);
    crate::cluster::disk::thaw(dir);
    kill_within(dir);
    made.remove_unused();
    crate::cluster::shared_memory::remove_saved_deadlines(dir);
    crate::cluster::disk::release(dir);
    if let Some(number) = crate::cluster::hosts::netns::number_in(dir) {
        crate::cluster::hosts::netns::remove(number);
    }
    if std::env::var_os("MATRIARCH_CHAOS_KEEP").is_none() {
        remove(dir);
    }
}

#[allow(
    clippy::disallowed_methods,
    reason = "a throw-away cluster made by Reaped::new, all its processes killed"
)]
fn remove(dir: &Path) {
    let ours = dir.file_name().is_some_and(|name| name.to_string_lossy().starts_with("matriarch-"));
    let home = dir.parent().is_some_and(|home| home == std::env::temp_dir() || home == Path::new(MEMORY));
    if ours && home {
        let _best_effort = std::fs::remove_dir_all(dir);
    }
}

/// The output and exit status of a program that has ended.
#[derive(Debug, Clone)]
pub struct ProgramOutput {
    /// The exit status. `None` if a signal ended the program.
    pub code: Option<i32>,
    /// Its standard output.
    pub out: String,
    /// Its standard error.
    pub err: String,
}

/// Runs a program and waits until it ends.
///
/// # Errors
/// If it cannot be started, or takes longer than `limit` and is killed.
pub async fn end_of(command: Command, limit: Duration) -> anyhow::Result<ProgramOutput> {
    end_after(command, limit, async { Ok(String::new()) }).await
}

/// The same for a program that asks a question. It reads `answer` from stdin, which may arrive
/// later.
///
/// # Errors
/// As for [`end_of`], and the errors of `answer`.
pub async fn end_after(
    command: Command,
    limit: Duration,
    answer: impl Future<Output = anyhow::Result<String>>,
) -> anyhow::Result<ProgramOutput> {
    let name = command.get_program().to_string_lossy().into_owned();
    let mut command = tokio::process::Command::from(command);
    command.kill_on_drop(true).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("start {name}"))?;
    let mut input = child.stdin.take().context("no way to answer")?;
    let typing = async move {
        let answer = answer.await?;
        // The program may have ended without reading the answer.
        let _ = input.write_all(answer.as_bytes()).await;
        anyhow::Ok(())
    };
    let output = async {
        let (typed, output) = tokio::join!(typing, child.wait_with_output());
        typed?;
        anyhow::Ok(output)
    };
    let output = tokio::time::timeout(limit, output).await;
    let output = output.with_context(|| format!("{name} took longer than {limit:?}"))??;
    let output = output.with_context(|| format!("start {name}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(ProgramOutput { code: output.status.code(), out: text(&output.stdout), err: text(&output.stderr) })
}

/// Runs a program that must succeed, and returns its output.
///
/// # Errors
/// If it cannot be started, exits with an error, or takes longer than `limit`.
pub async fn run(command: Command, limit: Duration) -> anyhow::Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let ProgramOutput { code, out, err } = end_of(command, limit).await?;
    if code != Some(0) {
        anyhow::bail!("{name} ended with {code:?}: {}{}", out.trim(), err.trim());
    }
    Ok(out)
}
