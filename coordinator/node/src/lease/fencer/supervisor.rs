//! Starts the fencer, or connects to that of a previous daemon, and keeps it running. A fencer
//! that ends or does not answer is replaced at once. If there is none for more than a second,
//! this node must not lead.

use std::fs::DirBuilder;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixDatagram as StdDatagram;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use matriarch_dcs::Moment;
use matriarch_fencing::last_kill::{FILE, LastKill};
use matriarch_fencing::protocol::{FencerCommand, FencerReport, LARGEST, NONCE, NONCE_FILE, SOCKET};
use matriarch_fencing::test_faults;
use matriarch_member::lease_state::LeaseState;
use matriarch_os::pidfd::Pidfd;
use matriarch_os::program::Program;
use rustix::net::sockopt::socket_peercred;
use rustix::net::{
    AddressFamily, SendFlags, SocketAddrUnix, SocketFlags, SocketType, connect, send, socket_with, socketpair,
};
use rustix::process::Signal;
use tokio::net::UnixDatagram;
use tokio::sync::{oneshot, watch};

use crate::lease::fencer::{FencerClient, FencerLaunch, remote};
use crate::lease::{LeaseFlags, error_chain};

/// Time limit for an answer of the fencer. Each new deadline needs an answer. This is also the
/// longest time without a fencer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for the first report of a new fencer. Later tries wait longer, because on a loaded host
/// no fencer would be in time otherwise.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_millis(500);
/// The longest time limit for the first report.
const MAX_START_TIMEOUT: Duration = Duration::from_secs(5);
/// Time to read messages that have already arrived.
const LAST_MESSAGE_TIMEOUT: Duration = Duration::from_millis(50);
/// How late the fencer may wake up: the shortest safety margin of a lease
/// (`dcs/src/lease_time.rs`).
const MAX_WAKEUP_DELAY: Duration = Duration::from_millis(200);
/// File beside the record of the last kill. It contains the time of the last kill that was logged.
const LOGGED_FILE: &str = "told";
/// Pause between two attempts to start a fencer.
const RESTART_DELAY: Duration = Duration::from_millis(200);

/// A connected fencer that has sent its first report.
struct ConnectedFencer {
    /// Socket for orders.
    commands: OwnedFd,
    /// Socket for reports.
    reports: UnixDatagram,
    process: Pidfd,
    report: FencerReport,
}

/// Keeps a fencer running until the lease thread ends. The first one is `started`, or that of a previous
/// daemon.
pub async fn supervise(
    flags: Arc<LeaseFlags>,
    state: Arc<watch::Sender<LeaseState>>,
    launch: FencerLaunch,
    mut started: Option<FencerLink>,
) {
    let fencer = &flags.fencer;
    if let Some(kill) = last_kill(&launch).await {
        if is_unlogged(&launch, &kill).await {
            tracing::warn!("before this daemon started, {}", describe_kill(&kill));
        }
        *fencer.last_kill() = Some(kill);
    }
    let mut inherits = true;
    loop {
        let lost_at = Moment::now();
        let mut time_limit = FIRST_MESSAGE_TIMEOUT;
        let connected = loop {
            let inherits = std::mem::take(&mut inherits);
            let connected = match started.take() {
                Some(link) => wait_for_first_report(link, time_limit).await.map_err(FencerStartError::Start),
                None => adopt_or_start(&flags, &launch, inherits, time_limit).await,
            };
            match connected {
                Ok(connected) => break connected,
                Err(error) => {
                    let known = state.borrow().no_fencer.is_some();
                    if known || Moment::now().since(lost_at) >= ANSWER_TIMEOUT {
                        log_problems(&state, Some(error_chain(&error)));
                        time_limit = (time_limit + FIRST_MESSAGE_TIMEOUT).min(MAX_START_TIMEOUT);
                    }
                    tokio::time::sleep(RESTART_DELAY).await;
                }
            }
        };
        fencer.connect(connected.commands, connected.report);
        log_start(&connected.report);
        log_problems(&state, None);
        let began = Moment::now();
        let why = read_reports(fencer, &launch, &connected.reports, connected.report).await;
        // Kill the old fencer: if it was only suspended, it could wake up with an old deadline.
        let _ = connected.process.signal(Signal::KILL);
        fencer.disconnect();
        tracing::error!("matriarch-fencer {why}: another one is started");
        if Moment::now().since(began) < ANSWER_TIMEOUT {
            tokio::time::sleep(RESTART_DELAY).await;
        }
    }
}

/// Connects to the fencer of a previous daemon, or starts a new one. Waits for its first report.
async fn adopt_or_start(
    flags: &Arc<LeaseFlags>,
    launch: &FencerLaunch,
    inherits: bool,
    time_limit: Duration,
) -> Result<ConnectedFencer, FencerStartError> {
    let owned = launch.clone();
    without_blocking(move || create_folder(&owned)).await?;
    if inherits {
        let owned = launch.clone();
        match without_blocking(move || adopt(&owned).map_err(FencerStartError::Start)).await {
            Ok(None) => {}
            Ok(Some(link)) => match wait_for_first_report(link, time_limit).await {
                Ok(connected) => {
                    tracing::info!("took over the fencer of the previous daemon");
                    return Ok(connected);
                }
                Err(error) => tracing::warn!("the fencer of the previous daemon is not taken over: {error}"),
            },
            Err(error) => tracing::warn!("the fencer of the previous daemon cannot be asked: {error}"),
        }
    }
    wait_for_first_report(start_in_time(flags, launch).await?, time_limit)
        .await
        .map_err(FencerStartError::Start)
}

/// Starts a new fencer. Kills it if it starts too late: another one is then started, and the late
/// one would get no new deadlines and kill a healthy Postgres.
async fn start_in_time(
    flags: &Arc<LeaseFlags>,
    launch: &FencerLaunch,
) -> Result<FencerLink, FencerStartError> {
    let (owned, flags) = (launch.clone(), Arc::clone(flags));
    let (sender, mut receiver) = oneshot::channel();
    let started = without_blocking(move || {
        let link = start(&owned, |link| flags.fencer.send_initial_command(link))?;
        if let Err(late) = sender.send(link) {
            let _ = late.process.signal(Signal::KILL);
        }
        Ok(())
    })
    .await;
    receiver.close();
    receiver.try_recv().map_err(|error| match started {
        Err(why) => why,
        Ok(()) => FencerStartError::Start(io::Error::other(error)),
    })
}

/// Runs file operations in another thread, so that a disk that hangs does not delay renewals.
async fn without_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FencerStartError> + Send + 'static,
) -> Result<T, FencerStartError> {
    match tokio::time::timeout(ANSWER_TIMEOUT, tokio::task::spawn_blocking(work)).await {
        Ok(Ok(done)) => done,
        Ok(Err(error)) => Err(FencerStartError::Start(io::Error::other(error))),
        Err(_) => Err(FencerStartError::Start(io::Error::other(format!(
            "the disk has not answered for {ANSWER_TIMEOUT:?}"
        )))),
    }
}

/// Waits for the first report. Kills a fencer that sends none, because it would also not read
/// orders.
async fn wait_for_first_report(link: FencerLink, time_limit: Duration) -> io::Result<ConnectedFencer> {
    let FencerLink { socket, process } = link;
    let commands = socket.try_clone()?;
    let std_socket = StdDatagram::from(socket);
    std_socket.set_nonblocking(true)?;
    let reports = UnixDatagram::from_std(std_socket)?;
    let mut buffer = vec![0; LARGEST];
    match tokio::time::timeout(time_limit, reports.recv(&mut buffer)).await {
        Ok(received) => {
            let report = buffer.get(..received?).and_then(FencerReport::decode);
            let report = report.ok_or_else(|| io::Error::other("it closed the connection"))?;
            Ok(ConnectedFencer { commands, reports, process, report })
        }
        Err(_) => {
            let _ = process.signal(Signal::KILL);
            Err(io::Error::other(format!("it was silent for {time_limit:?} and was killed")))
        }
    }
}

/// Reads reports until the fencer ends or does not answer. Returns the reason.
async fn read_reports(
    fencer: &FencerClient,
    launch: &FencerLaunch,
    reports: &UnixDatagram,
    mut last: FencerReport,
) -> &'static str {
    let mut buffer = vec![0; LARGEST];
    let mut waiting_since = Moment::now();
    loop {
        let expected = fencer.awaits_answer(&last);
        let time_limit = Moment::now().until(waiting_since + ANSWER_TIMEOUT);
        let received = tokio::select! {
            biased;
            received = reports.recv(&mut buffer) => received,
            () = fencer.ordered.notified() => {
                if !expected {
                    // The time limit for the answer starts now.
                    waiting_since = Moment::now();
                }
                continue;
            }
            () = tokio::time::sleep(time_limit), if expected => {
                // After the daemon was suspended, reports may wait in the socket. Read them before
                // giving up.
                match tokio::time::timeout(LAST_MESSAGE_TIMEOUT, reports.recv(&mut buffer)).await {
                    Ok(received) => received,
                    Err(_) => return "does not answer",
                }
            }
        };
        let Ok(length @ 1..) = received else { return "has ended" };
        let Some(report) = buffer.get(..length).and_then(FencerReport::decode) else { continue };
        waiting_since = Moment::now();
        fencer.log_change(last.watch, report.watch);
        fencer.note_firewall(last.firewall, report.firewall);
        remote::log_changes(last.remote, report.remote);
        if report.kills > last.kills {
            tracing::error!("{}", describe_report(&report));
        }
        let late = Duration::from_nanos(report.woke_worst);
        if report.woke_worst > last.woke_worst && late > MAX_WAKEUP_DELAY {
            tracing::warn!(
                "matriarch-fencer woke {} ms late, more than the lease allows for: this host is overloaded, \
                 or {}",
                late.as_millis(),
                matriarch_config::advice(
                    "denies it real-time priority (LimitRTPRIO=40, or CAP_SYS_NICE)",
                    "the pod has a CPU limit"
                )
            );
        }
        // The record is written between the first and the second report of a kill.
        if report.kills > 0
            && !report.armed
            && let Some(kill) = last_kill(launch).await
        {
            *fencer.last_kill() = Some(kill);
        }
        last = report;
        fencer.reports.send_replace(Some(report));
    }
}

fn log_problems(state: &watch::Sender<LeaseState>, why: Option<String>) {
    state.send_if_modified(|state| {
        if state.no_fencer == why {
            return false;
        }
        if let Some(why) = &why {
            tracing::error!("this node cannot lead: {why}");
        }
        state.no_fencer = why;
        true
    });
}

fn log_start(report: &FencerReport) {
    let lacks = [
        (report.granted.locked, "locked memory (LimitMEMLOCK, or CAP_IPC_LOCK)"),
        (report.granted.realtime, "real-time priority (LimitRTPRIO=40, or CAP_SYS_NICE)"),
        (report.granted.spared, "protection from the OOM killer (CAP_SYS_RESOURCE)"),
    ];
    let lacks: Vec<_> = lacks.iter().filter(|(has, _)| !has).map(|(_, what)| *what).collect();
    // A restricted pod cannot get them.
    let lacks = match lacks.is_empty() || matriarch_config::is_pod() {
        true => String::new(),
        false => format!(", without these permissions: {}", lacks.join(", ")),
    };
    tracing::info!("matriarch-fencer is running (process {}){lacks}", report.pid);
}

async fn last_kill(launch: &FencerLaunch) -> Option<LastKill> {
    let file = launch.folder.join(FILE);
    let read = without_blocking(move || fs::read(file).map_err(FencerStartError::Start)).await;
    serde_json::from_slice(&read.ok()?).ok()
}

/// Returns true if no daemon has logged this kill yet. A daemon that logs it leaves a note beside
/// the record.
async fn is_unlogged(launch: &FencerLaunch, kill: &LastKill) -> bool {
    let (note, at) = (launch.folder.join(LOGGED_FILE), kill.at.to_string());
    let is_logged = without_blocking(move || {
        let is_logged = fs::read_to_string(&note).is_ok_and(|logged_at| logged_at == at);
        fs::write(&note, at).map_err(FencerStartError::Start)?;
        Ok(is_logged)
    });
    // If the note cannot be read, log the kill again.
    !kill.daemon && !is_logged.await.unwrap_or(false)
}

/// Describes the record of a kill.
fn describe_kill(kill: &LastKill) -> String {
    let at = i64::try_from(kill.at).ok().and_then(|at| jiff::Timestamp::from_second(at).ok());
    format!(
        "the fencer killed every process of the instance, at the hard deadline of the lease or for a standby that takes \
         over ({}; {} ms after the deadline none was left)",
        at.map(matriarch_api::wall_clock::log_format).unwrap_or_default(),
        kill.gone_us / 1000
    )
}

fn describe_report(report: &FencerReport) -> String {
    let millis = |nanos: u64| Duration::from_nanos(nanos).as_secs_f64() * 1e3;
    format!(
        "the fencer killed the instance: the leader lease had run out, or this daemon was stopped and a standby \
         takes over. Every process was signalled {:.1} ms after the deadline, and none was left after {:.1} ms",
        millis(report.signalled),
        millis(report.gone)
    )
}

/// Why there is no fencer.
#[derive(Debug, thiserror::Error)]
pub enum FencerStartError {
    /// The program is missing.
    #[error("there is no {0}: install matriarch-fencer in the same directory as matriarch")]
    NoProgram(String),
    /// The working folder cannot be used.
    #[error("{folder}, where matriarch-fencer works, cannot be used: {cause}")]
    Folder {
        /// Path of the folder.
        folder: String,
        /// The cause.
        cause: io::Error,
    },
    /// A system call failed.
    #[error("matriarch-fencer could not be started: {0}")]
    Start(io::Error),
    /// The program could not be started.
    #[error(transparent)]
    Command(#[from] matriarch_os::program::CommandError),
}

/// A connection to a fencer.
#[derive(Debug)]
pub struct FencerLink {
    /// The socket for orders and reports.
    pub socket: OwnedFd,
    /// The process of the fencer.
    pub process: Pidfd,
}

/// Creates the working folder. Only its owner can enter it.
pub fn create_folder(launch: &FencerLaunch) -> Result<(), FencerStartError> {
    let failed = |cause| FencerStartError::Folder { folder: launch.folder.display().to_string(), cause };
    match DirBuilder::new().mode(0o700).create(&launch.folder) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(failed(error)),
        _ => {}
    }
    let found = fs::symlink_metadata(&launch.folder).map_err(failed)?;
    if !found.is_dir() || found.uid() != rustix::process::geteuid().as_raw() {
        return Err(failed(io::Error::other("it is not a directory owned by this user")));
    }
    if found.mode() & 0o077 != 0 {
        fs::set_permissions(&launch.folder, fs::Permissions::from_mode(0o700)).map_err(failed)?;
    }
    Ok(())
}

/// Starts a new fencer. `prepare` writes the first order to its socket before the start.
pub fn start(launch: &FencerLaunch, prepare: impl FnOnce(&OwnedFd)) -> Result<FencerLink, FencerStartError> {
    if !launch.program.is_file() {
        return Err(FencerStartError::NoProgram(launch.program.display().to_string()));
    }
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let pair = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None);
    let (ours, theirs) = pair.map_err(|error| FencerStartError::Start(error.into()))?;
    prepare(&ours);
    let program = Program::new(&launch.program).in_dir(&launch.folder);
    let program =
        test_faults::chosen().into_iter().fold(program, |program, (name, value)| program.env(name, value));
    let pid = program.start_companion(theirs)?;
    let process = Pidfd::open(pid).map_err(FencerStartError::Start)?;
    Ok(FencerLink { socket: ours, process })
}

/// Connects to the fencer of a previous daemon. Returns `None` if there is none. The fencer must
/// still accept this daemon.
pub fn adopt(launch: &FencerLaunch) -> io::Result<Option<FencerLink>> {
    let nonce = match fs::read(launch.folder.join(NONCE_FILE)) {
        Ok(nonce) => nonce,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let Ok(nonce) = <[u8; NONCE]>::try_from(nonce) else { return Ok(None) };
    let Some(link) = connect_to_former(launch)? else { return Ok(None) };
    send(&link.socket, &FencerCommand::Claim(nonce).encode(), SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?;
    Ok(Some(link))
}

/// Opens a connection to the fencer of a previous daemon. Returns `None` if there is none.
pub fn connect_to_former(launch: &FencerLaunch) -> io::Result<Option<FencerLink>> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
    let (_folder, address) = match launch.socket_path(SOCKET) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    match connect(&socket, &SocketAddrUnix::new(&address)?) {
        Ok(()) => {}
        Err(rustix::io::Errno::CONNREFUSED | rustix::io::Errno::NOENT) => return Ok(None),
        Err(error) => return Err(error.into()),
    }
    let peer = socket_peercred(&socket)?;
    if peer.uid != rustix::process::geteuid() {
        return Err(io::Error::other("another user listens there"));
    }
    let pid = u32::try_from(peer.pid.as_raw_nonzero().get()).map_err(io::Error::other)?;
    let process = match Pidfd::open(pid) {
        Ok(process) => process,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    Ok(Some(FencerLink { socket, process }))
}
