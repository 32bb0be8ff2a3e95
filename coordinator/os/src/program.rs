//! Starts all programs that the daemon runs.
//!
//! Each program gets a deadline, its own process group, a clean environment and limited output. The
//! group is killed at the deadline, on cancellation, and when the program ends. If the daemon dies, the kernel kills
//! only the program, so its child processes may run on for a while.
//! Only the operator's own text gets a shell. Secrets are passed in the environment or in files, never as arguments.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{Seek as _, Write as _};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use matriarch_config::{Secret, private_text};
use rustix::process::{Pid, Signal, kill_process_group};
use rustix::thread::{CapabilitySet, configure_capability_in_ambient_set};
use tokio::process::Child;

use crate::confinement::{Sandbox, confine, mount_over};
use crate::pidfd::Pidfd;
use crate::program_output::{BoundedBuffer, read_output};
use crate::{activity, root};

/// More standard output than this is an error, in bytes. The caller would take a part for the whole.
const MAX_OUTPUT: usize = 256 << 20;
/// How much is kept of the end of output that only a message shows, in bytes.
const KEEP_MESSAGES: usize = 64 << 10;

/// When a program is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeLimit {
    /// After this time.
    Total(Duration),
    /// When it has hardly read or written for this time. For work that grows with the data.
    WithoutProgress(Duration),
}

impl From<Duration> for TimeLimit {
    fn from(total: Duration) -> Self {
        Self::Total(total)
    }
}

/// Errors of a program.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// The program could not be started.
    #[error(
        "{program} could not be started: {cause}. Check that it exists and that this user may execute it"
    )]
    Start {
        /// The program's path.
        program: String,
        /// Why.
        cause: std::io::Error,
    },
    /// The program was still running at its deadline and was killed with its process group.
    #[error("{program} had not finished after {after:?} and was killed. Its last output: {tail}")]
    TimedOut {
        /// The program's path.
        program: String,
        /// The deadline.
        after: Duration,
        /// The end of its standard error.
        tail: String,
    },
    /// The program made no progress and was killed with its process group.
    #[error("{program} had made no progress for {time:?} and was killed. Its last output: {tail}")]
    Stalled {
        /// The program's path.
        program: String,
        /// The time limit.
        time: Duration,
        /// The end of its standard error.
        tail: String,
    },
    /// The program printed more than is kept.
    #[error("{program} printed more than {} MB, so its answer cannot be read", MAX_OUTPUT >> 20)]
    TooMuchOutput {
        /// The program's path.
        program: String,
    },
    /// The program ended with a status other than 0.
    #[error("{program} failed ({status}): {tail}")]
    Failed {
        /// The program's path.
        program: String,
        /// The exit status or signal as text.
        status: String,
        /// The end of its standard error.
        tail: String,
    },
}

/// The result of a program that has ended.
#[derive(Debug)]
pub struct Output {
    /// The exit code. `None` if a signal ended the program.
    pub code: Option<i32>,
    /// All of standard output, or only its end after [`Program::printing_messages`].
    pub stdout: Vec<u8>,
    /// Standard error, at most the last 64 KiB.
    pub stderr: Vec<u8>,
    status: String,
}

impl Output {
    /// Standard output as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// Standard error as text.
    pub fn errors(&self) -> String {
        String::from_utf8_lossy(&self.stderr).into_owned()
    }

    /// Returns `self` if the status is 0, otherwise an error for `program`.
    pub fn into_success(self, program: &str) -> Result<Self, CommandError> {
        if self.code == Some(0) {
            return Ok(self);
        }
        let tail = self.tail();
        Err(CommandError::Failed { program: program.to_owned(), status: self.status, tail })
    }

    /// The end of standard error, or of standard output if that is empty.
    pub fn tail(&self) -> String {
        tail(if self.stderr.is_empty() { &self.stdout } else { &self.stderr })
    }
}

/// A program to start, with its arguments and environment.
#[derive(Debug, Clone)]
pub struct Program {
    path: PathBuf,
    /// The name in error messages.
    name: String,
    args: Vec<OsString>,
    env: BTreeMap<OsString, OsString>,
    dir: Option<PathBuf>,
    keep_environment: bool,
    keep_net_admin: bool,
    is_systemctl: bool,
    prints_messages: bool,
    input: Option<Vec<u8>>,
    /// A variable, and the content of the file that it names.
    secret_file: Option<(&'static str, Secret)>,
    /// What it may reach. `None` allows all.
    sandbox: Option<Sandbox>,
    /// Directories, each with the place at which the program sees it.
    mounts: Vec<(PathBuf, PathBuf)>,
}

impl Program {
    /// A program given by its path, or by its name in `PATH`.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        let (path, args, env) = (path.into(), Vec::new(), BTreeMap::new());
        let name = path.display().to_string();
        // An operator may begin a command with `KEY=value`, or quote all of it as one word.
        let name = if name.contains(['=', ' ']) { private_text::mark(&name) } else { name };
        Self {
            path,
            name,
            args,
            env,
            dir: None,
            keep_environment: false,
            keep_net_admin: false,
            is_systemctl: false,
            prints_messages: false,
            input: None,
            secret_file: None,
            sandbox: None,
            mounts: Vec::new(),
        }
    }

    /// Like [`Program::new`], but `nice -n niceness` starts the program. Errors name the program, not `nice`.
    pub fn with_niceness(path: impl Into<PathBuf>, niceness: &str) -> Self {
        let Self { path, name, .. } = Self::new(path);
        Self { name, ..Self::new("nice").args(["-n", niceness]).arg(path) }
    }

    /// `systemctl`, the only program that [may run as root](root).
    pub fn systemctl() -> Self {
        Self { is_systemctl: true, ..Self::new("systemctl") }
    }

    /// Adds one argument.
    pub fn arg(mut self, arg: impl Into<OsString>) -> Self {
        self.args.push(arg.into());
        self
    }

    /// Adds arguments.
    pub fn args<S: Into<OsString>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }

    /// Sets one environment variable.
    pub fn env(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        self.env.insert(name.into(), value.into());
        self
    }

    /// Lets this program, a shell, run the text. The text may hold keys, so it is not an argument.
    pub fn shell_text(self, text: &str) -> Self {
        self.args(["-c", "eval \"unset MATRIARCH_TEXT; $MATRIARCH_TEXT\""]).env("MATRIARCH_TEXT", text)
    }

    /// Lets `variable` name a private file with this text, during [`Program::run`].
    pub fn secret_file(mut self, variable: &'static str, text: Secret) -> Self {
        self.secret_file = Some((variable, text));
        self
    }

    /// Sets the C locale, so that messages can be parsed.
    pub fn in_c_locale(self) -> Self {
        self.env("LC_ALL", "C").env("LANG", "C")
    }

    /// Sets the working directory. The default is that of the daemon.
    pub fn in_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.dir = Some(dir.into());
        self
    }

    /// Passes on the daemon's environment, as Patroni does for callbacks and hooks. Variables for
    /// the daemon itself and `PGPASSWORD` are removed.
    pub fn keeping_environment(mut self) -> Self {
        self.keep_environment = true;
        self
    }

    /// Passes on the daemon's `CAP_NET_ADMIN`, if `keep` is true.
    pub fn keeping_net_admin(mut self, keep: bool) -> Self {
        self.keep_net_admin = keep;
        self
    }

    /// Keeps only the end of standard output, as of standard error. The program may then print any amount.
    pub fn printing_messages(mut self) -> Self {
        self.prints_messages = true;
        self
    }

    /// Sets the standard input of [`Program::run`]. It is empty by default.
    pub fn input(mut self, text: impl Into<Vec<u8>>) -> Self {
        self.input = Some(text.into());
        self
    }

    /// Runs it in this sandbox.
    pub fn in_sandbox(mut self, sandbox: Sandbox) -> Self {
        self.sandbox = Some(sandbox);
        self
    }

    /// Lets the program see and change `directory` at the path `place`, which must exist. That needs a user
    /// namespace.
    pub fn mounting(mut self, directory: PathBuf, place: PathBuf) -> Self {
        self.mounts.push((directory, place));
        self
    }

    /// Runs the program until it ends. If the future is dropped, the process group is killed.
    pub async fn run(self, limit: impl Into<TimeLimit>) -> Result<Output, CommandError> {
        self.watch(limit, |_| ()).await
    }

    /// Runs the program until it ends. A status other than 0 is an error with the end of the
    /// output.
    pub async fn succeed(self, limit: impl Into<TimeLimit>) -> Result<Output, CommandError> {
        let program = self.name.clone();
        self.run(limit).await?.into_success(&program)
    }

    /// Runs the program until it ends, and passes its standard error to `on_output` as it arrives.
    pub async fn watch(
        self,
        limit: impl Into<TimeLimit>,
        mut on_output: impl FnMut(&[u8]) + Send,
    ) -> Result<Output, CommandError> {
        self.run_to_end(limit.into(), &mut on_output).await
    }

    async fn run_to_end(
        self,
        limit: TimeLimit,
        on_output: &mut (dyn FnMut(&[u8]) + Send),
    ) -> Result<Output, CommandError> {
        let program = self.name.clone();
        let start_error = |cause| CommandError::Start { program: program.clone(), cause };
        let mut command = self.restricted()?;
        command.process_group(0);
        end_with_parent(&mut command);
        let _secret_file = self.write_secret_file(&mut command).map_err(start_error)?;
        let input =
            self.input.as_deref().map_or_else(|| Ok(Stdio::null()), input_file).map_err(start_error)?;
        command.stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = tokio::process::Command::from(command).spawn().map_err(start_error)?;
        let pid = child.id().unwrap_or_default();
        // Dropped before `child`: until the child is reaped, no other process can get its process
        // ID.
        let group = ProcessGroupGuard(i32::try_from(pid).ok().and_then(Pid::from_raw));
        let pidfd = Pidfd::open(pid).map_err(start_error)?;
        let mut out = BoundedBuffer::new(if self.prints_messages { KEEP_MESSAGES } else { MAX_OUTPUT });
        let mut err = BoundedBuffer::new(KEEP_MESSAGES);
        let pipes = (child.stdout.take(), child.stderr.take());
        let has_ended = {
            let reading = read_output(pipes, &mut out, &mut err, on_output);
            let work = async {
                tokio::pin!(reading);
                tokio::select! {
                    () = &mut reading => pidfd.exited().await,
                    () = pidfd.exited() => {
                        // Child processes that still run keep the pipes open.
                        group.kill();
                        _ = tokio::time::timeout(Duration::from_secs(1), &mut reading).await;
                    }
                }
            };
            let too_long = async {
                match limit {
                    TimeLimit::Total(time) => tokio::time::sleep(time).await,
                    TimeLimit::WithoutProgress(time) => activity::until_idle(group.0, time).await,
                }
            };
            tokio::select! {
                biased;
                () = work => true,
                () = too_long => false,
            }
        };
        group.kill();
        drop(group);
        if !has_ended {
            _ = tokio::time::timeout(Duration::from_secs(1), child.wait()).await;
            let tail = tail(&err.into_bytes());
            return Err(match limit {
                TimeLimit::Total(after) => CommandError::TimedOut { program, after, tail },
                TimeLimit::WithoutProgress(time) => CommandError::Stalled { program, time, tail },
            });
        }
        if out.is_cut && !self.prints_messages {
            _ = child.wait().await;
            return Err(CommandError::TooMuchOutput { program });
        }
        finish(&mut child, out, err).await.map_err(start_error)
    }

    /// Returns the file of [`Program::secret_file`]. It is removed when that is dropped.
    fn write_secret_file(&self, command: &mut Command) -> std::io::Result<Option<tempfile::NamedTempFile>> {
        let Some((variable, text)) = &self.secret_file else { return Ok(None) };
        let mut file = tempfile::NamedTempFile::with_prefix("matriarch-")?;
        file.write_all(text.reveal().as_bytes())?;
        command.env(variable, file.path());
        Ok(Some(file))
    }

    /// Starts the program in its own session, so that it survives the daemon. Its output is
    /// appended to `log`. Returns the process ID.
    pub fn start_detached(self, log: File) -> Result<u32, CommandError> {
        let copy =
            log.try_clone().map_err(|cause| CommandError::Start { program: self.name.clone(), cause })?;
        let mut command = self.restricted()?;
        command.stdin(Stdio::null()).stdout(copy).stderr(log);
        self.start_in_own_session(command)
    }

    /// Starts the program in its own session, so that it survives the daemon. It uses the daemon's
    /// output. Returns the process ID, which is also the ID of its process group.
    pub fn start_apart(self) -> Result<u32, CommandError> {
        let mut command = self.restricted()?;
        command.stdin(Stdio::null());
        self.start_in_own_session(command)
    }

    /// Starts the program in its own session, so that it survives the daemon. Its standard input is
    /// a socket to the daemon. Returns the process ID.
    pub fn start_companion(self, socket: std::os::fd::OwnedFd) -> Result<u32, CommandError> {
        let mut command = self.command();
        command.stdin(socket).stdout(Stdio::null()).stderr(Stdio::null());
        self.start_in_own_session(command)
    }

    fn start_in_own_session(&self, mut command: std::process::Command) -> Result<u32, CommandError> {
        let start = |cause| CommandError::Start { program: self.name.clone(), cause };
        own_session(&mut command);
        let child = tokio::process::Command::from(command).spawn().map_err(start)?;
        // The runtime reaps a dropped child. Its end is observed through a pidfd.
        child.id().ok_or_else(|| start(std::io::ErrorKind::NotFound.into()))
    }

    fn command(&self) -> std::process::Command {
        let mut command = if self.is_systemctl { root::systemctl() } else { root::command(&self.path) };
        command.args(&self.args);
        let daemon_env = std::env::vars_os();
        let mut child_env =
            if self.keep_environment { kept_environment(daemon_env) } else { clean_environment(daemon_env) };
        if self
            .sandbox
            .as_ref()
            .is_some_and(|sandbox| matches!(sandbox.reach, crate::confinement::Reach::Scratch { .. }))
        {
            // Any other variable may hold a secret, such as the keys of a repository.
            let is_needed =
                |name: &str| ["PATH", "LANG", "TZ", "LD_", "LC_"].iter().any(|start| name.starts_with(start));
            child_env.retain(|name, _| name.to_str().is_some_and(is_needed));
        }
        command.env_clear().envs(child_env).envs(&self.env);
        if let Some(dir) = &self.dir {
            command.current_dir(dir);
        }
        command
    }

    /// Like `command`, without the permission to change the packet filter and the routes.
    fn restricted(&self) -> Result<std::process::Command, CommandError> {
        let mut command = self.command();
        if !self.keep_net_admin {
            without_network_administration(&mut command);
        }
        let start_error = |cause| CommandError::Start { program: self.name.clone(), cause };
        if !self.mounts.is_empty() {
            mount_over(&mut command, &self.mounts).map_err(start_error)?;
        }
        if let Some(mut sandbox) = self.sandbox.clone() {
            sandbox.own.extend(self.mounts.iter().map(|(directory, _)| directory.clone()));
            confine(&mut command, &sandbox).map_err(start_error)?;
        }
        Ok(command)
    }
}

/// Puts the text into a file without a name. Unlike a pipe, it takes all of it at once.
fn input_file(text: &[u8]) -> std::io::Result<Stdio> {
    let mut file = File::from(rustix::fs::memfd_create("input", rustix::fs::MemfdFlags::CLOEXEC)?);
    file.write_all(text)?;
    file.rewind()?;
    Ok(file.into())
}

async fn finish(child: &mut Child, out: BoundedBuffer, err: BoundedBuffer) -> std::io::Result<Output> {
    let status = child.wait().await?;
    Ok(Output {
        code: status.code(),
        stdout: out.into_bytes(),
        stderr: err.into_bytes(),
        status: status.to_string(),
    })
}

/// Kills a process group when dropped.
struct ProcessGroupGuard(Option<Pid>);

impl ProcessGroupGuard {
    fn kill(&self) {
        if let Some(pid) = self.0 {
            // "No such process" is not an error, because the group has then ended.
            _ = kill_process_group(pid, Signal::KILL);
        }
    }
}

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        self.kill();
    }
}

/// libpq variables that an operator may have exported for `psql`. They could make standbys and copy
/// programs connect to another server or as another user.
const PSQL_VARIABLES: [&str; 5] =
    ["PGPASSWORD", "PGHOSTADDR", "PGSERVICE", "PGOPTIONS", "PGTARGETSESSIONATTRS"];

/// The environment for the operator's commands: without variables that are meant only for the
/// daemon.
fn kept_environment(
    daemon_env: impl IntoIterator<Item = (OsString, OsString)>,
) -> BTreeMap<OsString, OsString> {
    let private = |name: &OsStr| {
        let name = name.to_string_lossy();
        matches!(name.as_ref(), "NOTIFY_SOCKET" | "PGPASSWORD")
            || ["PATRONI_", "MATRIARCH_"].iter().any(|prefix| name.starts_with(prefix))
    };
    daemon_env.into_iter().filter(|(name, _)| !private(name)).collect()
}

/// The environment for Postgres and its programs: also without the variables of a shell or of
/// Kubernetes. `PG_MALLOC_ARENA_MAX` becomes `MALLOC_ARENA_MAX` (P165, P166).
pub fn clean_environment(
    daemon_env: impl IntoIterator<Item = (OsString, OsString)>,
) -> BTreeMap<OsString, OsString> {
    let mut child_env = kept_environment(daemon_env);
    child_env.retain(|name, _| {
        let name = name.to_string_lossy();
        !PSQL_VARIABLES.contains(&name.as_ref()) && !name.starts_with("KUBERNETES_")
    });
    if let Some(value) = child_env.remove(OsStr::new("PG_MALLOC_ARENA_MAX")) {
        child_env.insert("MALLOC_ARENA_MAX".into(), value);
    }
    child_env
}

/// The last lines of a program's output, for a message. They are [marked as private](private_text).
pub fn tail(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    let from = lines.len().saturating_sub(12);
    let last_lines = lines.get(from..).unwrap_or_default().join("\n");
    if last_lines.is_empty() { "(no output)".to_owned() } else { private_text::mark(&last_lines) }
}

/// Starts the program in a new session without a terminal.
#[allow(unsafe_code, reason = "std has no stable way to call setsid in the child")]
pub fn own_session(command: &mut Command) {
    // SAFETY: the closure runs after fork, where only async-signal-safe calls are allowed. It makes
    // one system call, allocates nothing and takes no lock.
    unsafe {
        command.pre_exec(|| rustix::process::setsid().map(drop).map_err(Into::into));
    }
}

/// Starts the program without `CAP_NET_ADMIN`, which systemd may have given to the daemon
/// (`AmbientCapabilities`).
#[allow(unsafe_code, reason = "std has no way to change the capabilities of a child")]
fn without_network_administration(command: &mut Command) {
    // SAFETY: as above.
    unsafe {
        command.pre_exec(|| {
            // A kernel that refuses this has no such capabilities.
            let _ = configure_capability_in_ambient_set(CapabilitySet::NET_ADMIN, false);
            Ok(())
        });
    }
}

/// Makes the kernel kill the program when the thread that started it ends. Otherwise a clone or
/// rewind of a killed daemon could run at the same time as that of the next one (B56).
#[allow(unsafe_code, reason = "std has no way to set the parent-death signal of a child")]
pub fn end_with_parent(command: &mut Command) {
    let parent = rustix::process::getpid();
    // SAFETY: as above, with two system calls.
    unsafe {
        command.pre_exec(move || {
            rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
            // The daemon may have ended before the signal was set.
            if rustix::process::getppid() == Some(parent) {
                Ok(())
            } else {
                Err(rustix::io::Errno::SRCH.into())
            }
        });
    }
}
#[cfg(test)]
mod tests {
    use super::*;

    fn on_runtime<T>(work: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
    }

    fn is_alive(pid: &str) -> bool {
        std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
    }

    /// Waits through a pidfd until a process has ended, so that no test sleeps.
    async fn gone(pid: &str) {
        if let Ok(fd) = Pidfd::open(pid.parse().unwrap()) {
            tokio::time::timeout(Duration::from_secs(5), fd.exited()).await.expect("still alive");
        }
        assert!(!is_alive(pid));
    }

    #[test]
    fn output_and_status_come_back_and_input_is_empty() {
        on_runtime(async {
            let out = Program::new("sh")
                .args(["-c", "cat; echo hello; echo oops >&2; exit 3"])
                .run(Duration::from_secs(5))
                .await
                .unwrap();
            assert_eq!(
                (out.code, out.text().as_str(), out.errors().as_str()),
                (Some(3), "hello\n", "oops\n")
            );
            let failed = Program::new("sh").args(["-c", "echo why >&2; exit 1"]);
            let failed = failed.succeed(Duration::from_secs(5)).await.unwrap_err().to_string();
            assert!(failed.contains("exit status: 1") && failed.contains("why"), "{failed}");
        });
    }

    #[test]
    fn a_missing_program_says_what_to_check() {
        on_runtime(async {
            let error = Program::new("/nonexistent/initdb").run(Duration::from_secs(1)).await.unwrap_err();
            assert!(error.to_string().contains("/nonexistent/initdb could not be started"), "{error}");
        });
    }

    #[test]
    fn the_deadline_kills_the_whole_group() {
        on_runtime(async {
            let dir = tempfile::tempdir().unwrap();
            let pids = dir.path().join("pids");
            let script = format!("sleep 300 & echo $! >{0}; echo $$ >>{0}; wait", pids.display());
            let error =
                Program::new("sh").args(["-c", &script]).run(Duration::from_secs(3)).await.unwrap_err();
            assert!(matches!(error, CommandError::TimedOut { .. }), "{error}");
            for pid in std::fs::read_to_string(&pids).unwrap().lines() {
                gone(pid).await;
            }
        });
    }

    #[test]
    fn cancellation_kills_the_whole_group() {
        on_runtime(async {
            let (told, heard) = tokio::sync::oneshot::channel();
            let mut told = Some(told);
            let run = Program::new("sh").args(["-c", "sleep 300 & echo $! $$ >&2; wait"]).watch(
                Duration::from_secs(60),
                |piece| {
                    if let Some(told) = told.take() {
                        told.send(String::from_utf8_lossy(piece).into_owned()).unwrap();
                    }
                },
            );
            let mut run = Box::pin(run);
            let pids = tokio::select! {
                _ = &mut run => panic!("it ended"),
                pids = heard => pids.unwrap(),
            };
            drop(run);
            for pid in pids.split_whitespace() {
                gone(pid).await;
            }
        });
    }

    #[test]
    fn what_a_program_leaves_behind_ends_with_it() {
        on_runtime(async {
            let out = Program::new("sh")
                .args(["-c", "sleep 300 & echo $!"])
                .run(Duration::from_secs(20))
                .await
                .unwrap();
            gone(out.text().trim()).await;
        });
    }

    #[test]
    fn an_answer_is_whole_or_an_error_and_messages_keep_their_end() {
        on_runtime(async {
            let printing = |bytes: usize| {
                let script = format!("head -c {bytes} /dev/zero; head -c 200000 /dev/zero >&2; echo end >&2");
                Program::new("sh").args(["-c", &script])
            };
            let limit = Duration::from_secs(100);
            let out = printing(6_000_000).run(limit).await.unwrap();
            assert_eq!((out.stdout.len(), out.stderr.len()), (6_000_000, KEEP_MESSAGES));
            assert!(out.stderr.ends_with(b"end\n"));
            let out = printing(6_000_000).printing_messages().run(limit).await.unwrap();
            assert_eq!(out.stdout.len(), KEEP_MESSAGES);
            let error = printing(MAX_OUTPUT + 1).run(limit).await.unwrap_err();
            assert!(matches!(error, CommandError::TooMuchOutput { .. }), "{error}");
        });
    }

    #[test]
    fn long_work_is_killed_only_without_progress() {
        on_runtime(async {
            let script = "timeout --foreground 3 cat /dev/zero > /dev/null; echo worked >&2; sleep 300";
            let limit = TimeLimit::WithoutProgress(Duration::from_secs(2));
            let error = Program::new("sh").args(["-c", script]).run(limit).await.unwrap_err();
            assert!(
                matches!(&error, CommandError::Stalled { tail, .. } if tail.contains("worked")),
                "{error}"
            );
        });
    }

    /// P165, P166.
    #[test]
    fn programs_do_not_see_the_daemons_own_variables() {
        let ours = [
            ("NOTIFY_SOCKET", "x"),
            ("PATRONI_SUPERUSER_PASSWORD", "x"),
            ("MATRIARCH_NAME", "x"),
            ("KUBERNETES_PORT", "x"),
            ("PGPASSWORD", "x"),
            ("PGHOSTADDR", "x"),
            ("PG_MALLOC_ARENA_MAX", "2"),
            ("PATH", "/bin"),
        ];
        let ours = ours.map(|(k, v)| (k.into(), v.into()));
        let theirs = clean_environment(ours.clone());
        let names: Vec<_> = theirs.iter().map(|(k, v)| (k.to_str().unwrap(), v.to_str().unwrap())).collect();
        assert_eq!(names, [("MALLOC_ARENA_MAX", "2"), ("PATH", "/bin")]);
        let kept = kept_environment(ours);
        let names: Vec<_> = kept.keys().map(|name| name.to_str().unwrap()).collect();
        assert_eq!(
            names,
            ["KUBERNETES_PORT", "PATH", "PGHOSTADDR", "PG_MALLOC_ARENA_MAX"],
            "the operator's own commands"
        );
    }

    #[test]
    fn an_error_names_the_program_and_not_nice() {
        on_runtime(async {
            let program = Program::with_niceness("/bin/sh", "19").args(["-c", "nice; exit 3"]);
            let error = program.succeed(Duration::from_secs(60)).await.unwrap_err();
            assert_eq!(error.to_string(), "/bin/sh failed (exit status: 3): «19»");
        });
    }

    #[test]
    fn a_detached_program_has_its_own_session() {
        on_runtime(async {
            let dir = tempfile::tempdir().unwrap();
            let log = File::create(dir.path().join("log")).unwrap();
            let pid =
                Program::new("sh").args(["-c", "echo started; exec sleep 300"]).start_detached(log).unwrap();
            let fd = Pidfd::open(pid).unwrap();
            let session = rustix::process::getsid(Pid::from_raw(pid as i32)).unwrap();
            fd.signal(Signal::KILL).unwrap();
            tokio::time::timeout(Duration::from_secs(5), fd.exited()).await.unwrap();
            assert_eq!(session.as_raw_nonzero().get(), pid as i32);
        });
    }
}
