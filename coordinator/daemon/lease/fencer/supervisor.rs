//! Starts the fencer, or connects to that of a previous daemon, and keeps it running. A fencer
//! that ends or does not answer is replaced at once. If there is none for more than a second,
//! this node must not lead.

use std::fs;
use std::fs::DirBuilder;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixDatagram as Plain;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dcs::Moment;
use fencing::last_kill::{FILE, LastKill};
use fencing::protocol::{FencerCommand, FencerReport, LARGEST, NONCE, NONCE_FILE, SOCKET};
use fencing::test_faults;
use rustix::net::sockopt::socket_peercred;
use rustix::net::{
    AddressFamily, SendFlags, SocketAddrUnix, SocketFlags, SocketType, connect, send, socket_with, socketpair,
};
use rustix::process::Signal;
use tokio::net::UnixDatagram;
use tokio::sync::{oneshot, watch};

use crate::lease::fencer::{FencerClient, FencerLaunch, remote};
use crate::lease::{LeaseFlags, LeaseState, chain};
use crate::os::program::Program;
use crate::os::program::pidfd::Pidfd;

/// Time limit for an answer of the fencer. Each new deadline needs an answer. This is also the
/// longest time without a fencer.
const SILENCE: Duration = Duration::from_secs(1);
/// Time limit for the first report of a new fencer. Later tries wait longer, because on a loaded host
/// no fencer would be in time otherwise.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_millis(500);
/// The longest time limit for the first report.
const PATIENCE: Duration = Duration::from_secs(5);
/// Time to read messages that have already arrived.
const LAST_MESSAGE_TIMEOUT: Duration = Duration::from_millis(50);
/// How late the fencer may wake up: the shortest safety margin of a lease
/// (`dcs/src/lease_time.rs`).
const LATE: Duration = Duration::from_millis(200);
/// File beside the record of the last kill. It contains the time of the last kill that was logged.
const TOLD: &str = "told";
/// Pause between two attempts to start a fencer.
const AGAIN: Duration = Duration::from_millis(200);

/// A connected fencer that has sent its first report.
struct ConnectedFencer {
    /// Socket for orders.
    ear: OwnedFd,
    /// Socket for reports.
    mouth: UnixDatagram,
    process: Pidfd,
    report: FencerReport,
}

/// Keeps a fencer running until the lease thread ends. First tries to connect to that of a previous
/// daemon.
pub async fn keep(flags: Arc<LeaseFlags>, state: Arc<watch::Sender<LeaseState>>, post: FencerLaunch) {
    let fence = &flags.fence;
    if let Some(fired) = last_kill(&post).await {
        if is_news(&post, &fired).await {
            tracing::warn!("before this daemon started, {}", told(&fired));
        }
        *fence.fired() = Some(fired);
    }
    let mut inherits = true;
    loop {
        let lost = Moment::now();
        let mut patience = FIRST_MESSAGE_TIMEOUT;
        let connected = loop {
            match get(&flags, &post, std::mem::take(&mut inherits), patience).await {
                Ok(connected) => break connected,
                Err(error) => {
                    let known = state.borrow().unguarded.is_some();
                    if known || Moment::now().since(lost) >= SILENCE {
                        complain(&state, Some(chain(&error)));
                        patience = (patience + FIRST_MESSAGE_TIMEOUT).min(PATIENCE);
                    }
                    tokio::time::sleep(AGAIN).await;
                }
            }
        };
        fence.connect(connected.ear, connected.report);
        greet(&connected.report);
        complain(&state, None);
        let began = Moment::now();
        let why = listen(fence, &post, &connected.mouth, connected.report).await;
        // Kill the old fencer: if it was only suspended, it could wake up with an old deadline.
        let _ = connected.process.signal(Signal::KILL);
        fence.disconnect();
        tracing::error!("matriarch-fencer {why}: another one is started");
        if Moment::now().since(began) < SILENCE {
            tokio::time::sleep(AGAIN).await;
        }
    }
}

/// Connects to the fencer of a previous daemon, or starts a new one. Waits for its first report.
async fn get(
    flags: &Arc<LeaseFlags>,
    post: &FencerLaunch,
    inherits: bool,
    patience: Duration,
) -> Result<ConnectedFencer, FencerStartError> {
    let of = post.clone();
    at_a_distance(move || folder(&of)).await?;
    if inherits {
        let of = post.clone();
        match at_a_distance(move || succeed(&of).map_err(FencerStartError::Start)).await {
            Ok(None) => {}
            Ok(Some(link)) => match meet(link, patience).await {
                Ok(connected) => {
                    tracing::info!("took over the fencer of the daemon before");
                    return Ok(connected);
                }
                Err(error) => tracing::warn!("the fencer of the daemon before is not taken over: {error}"),
            },
            Err(error) => tracing::warn!("the fencer of the daemon before cannot be asked: {error}"),
        }
    }
    meet(start_in_time(flags, post).await?, patience).await.map_err(FencerStartError::Start)
}

/// Starts a new fencer. Kills it if it starts too late: another one is then started, and the late
/// one would get no new deadlines and kill a healthy Postgres.
async fn start_in_time(flags: &Arc<LeaseFlags>, post: &FencerLaunch) -> Result<FencerLink, FencerStartError> {
    let (of, flags) = (post.clone(), Arc::clone(flags));
    let (give, mut given) = oneshot::channel();
    let started = at_a_distance(move || {
        let link = start(&of, |link| flags.fence.brief(link))?;
        if let Err(late) = give.send(link) {
            let _ = late.process.signal(Signal::KILL);
        }
        Ok(())
    })
    .await;
    given.close();
    given.try_recv().map_err(|error| match started {
        Err(why) => why,
        Ok(()) => FencerStartError::Start(io::Error::other(error)),
    })
}

/// Runs file operations in another thread, so that a disk that hangs does not delay renewals.
async fn at_a_distance<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FencerStartError> + Send + 'static,
) -> Result<T, FencerStartError> {
    match tokio::time::timeout(SILENCE, tokio::task::spawn_blocking(work)).await {
        Ok(Ok(done)) => done,
        Ok(Err(error)) => Err(FencerStartError::Start(io::Error::other(error))),
        Err(_) => Err(FencerStartError::Start(io::Error::other(format!(
            "the disk has not answered for {SILENCE:?}"
        )))),
    }
}

/// Waits for the first report. Kills a fencer that sends none, because it would also not read
/// orders.
async fn meet(link: FencerLink, patience: Duration) -> io::Result<ConnectedFencer> {
    let FencerLink { socket, process } = link;
    let ear = socket.try_clone()?;
    let plain = Plain::from(socket);
    plain.set_nonblocking(true)?;
    let mouth = UnixDatagram::from_std(plain)?;
    let mut buffer = vec![0; LARGEST];
    match tokio::time::timeout(patience, mouth.recv(&mut buffer)).await {
        Ok(said) => {
            let report = buffer.get(..said?).and_then(FencerReport::decode);
            let report = report.ok_or_else(|| io::Error::other("it ended the conversation"))?;
            Ok(ConnectedFencer { ear, mouth, process, report })
        }
        Err(_) => {
            let _ = process.signal(Signal::KILL);
            Err(io::Error::other(format!("it has said nothing for {patience:?} and was killed")))
        }
    }
}

/// Reads reports until the fencer ends or does not answer. Returns the reason.
async fn listen(
    fence: &FencerClient,
    post: &FencerLaunch,
    mouth: &UnixDatagram,
    mut last: FencerReport,
) -> &'static str {
    let mut buffer = vec![0; LARGEST];
    let mut heard = Moment::now();
    loop {
        let expected = fence.awaits(&last);
        let patience = Moment::now().until(heard + SILENCE);
        let said = tokio::select! {
            biased;
            said = mouth.recv(&mut buffer) => said,
            () = fence.ordered.notified() => {
                if !expected {
                    // The time limit for the answer starts now.
                    heard = Moment::now();
                }
                continue;
            }
            () = tokio::time::sleep(patience), if expected => {
                // After the daemon was suspended, reports may wait in the socket. Read them before
                // giving up.
                match tokio::time::timeout(LAST_MESSAGE_TIMEOUT, mouth.recv(&mut buffer)).await {
                    Ok(said) => said,
                    Err(_) => return "does not answer",
                }
            }
        };
        let Ok(said @ 1..) = said else { return "has ended" };
        let Some(report) = buffer.get(..said).and_then(FencerReport::decode) else { continue };
        heard = Moment::now();
        fence.note(last.watch, report.watch);
        fence.note_firewall(last.firewall, report.firewall);
        remote::log_changes(last.remote, report.remote);
        if report.kills > last.kills {
            tracing::error!("{}", shot(&report));
        }
        let late = Duration::from_nanos(report.woke_worst);
        if report.woke_worst > last.woke_worst && late > LATE {
            tracing::warn!(
                "matriarch-fencer woke {} ms later than it had to, more than the lease allows for: this host is overloaded, or \
                 lets it have no real-time priority (LimitRTPRIO=40, or CAP_SYS_NICE)",
                late.as_millis()
            );
        }
        // The record is written between the first and the second report of a kill.
        if report.kills > 0
            && !report.armed
            && let Some(fired) = last_kill(post).await
        {
            *fence.fired() = Some(fired);
        }
        last = report;
        fence.reports.send_replace(Some(report));
    }
}

fn complain(state: &watch::Sender<LeaseState>, why: Option<String>) {
    state.send_if_modified(|state| {
        if state.unguarded == why {
            return false;
        }
        if let Some(why) = &why {
            tracing::error!("this node cannot lead: {why}");
        }
        state.unguarded = why;
        true
    });
}

fn greet(report: &FencerReport) {
    let lacks = [
        (report.granted.locked, "memory that stays (LimitMEMLOCK, or CAP_IPC_LOCK)"),
        (report.granted.realtime, "real-time priority (LimitRTPRIO=40, or CAP_SYS_NICE)"),
        (report.granted.spared, "safety from the kernel when memory runs out (CAP_SYS_RESOURCE)"),
    ];
    let lacks: Vec<_> = lacks.iter().filter(|(has, _)| !has).map(|(_, what)| *what).collect();
    let lacks = match lacks.is_empty() {
        true => String::new(),
        false => format!(", without these permissions: {}", lacks.join(", ")),
    };
    tracing::info!("matriarch-fencer is there (process {}){lacks}", report.pid);
}

async fn last_kill(post: &FencerLaunch) -> Option<LastKill> {
    let file = post.folder.join(FILE);
    let read = at_a_distance(move || fs::read(file).map_err(FencerStartError::Start)).await;
    serde_json::from_slice(&read.ok()?).ok()
}

/// Returns true if no daemon has logged this kill yet. A daemon that logs it leaves a note beside
/// the record.
async fn is_news(post: &FencerLaunch, fired: &LastKill) -> bool {
    let (note, at) = (post.folder.join(TOLD), fired.at.to_string());
    let known = at_a_distance(move || {
        let known = fs::read_to_string(&note).is_ok_and(|told| told == at);
        fs::write(&note, at).map_err(FencerStartError::Start)?;
        Ok(known)
    });
    // If the note cannot be read, log the kill again.
    !fired.daemon && !known.await.unwrap_or(false)
}

/// Describes the record of a kill.
fn told(fired: &LastKill) -> String {
    let at = i64::try_from(fired.at).ok().and_then(|at| jiff::Timestamp::from_second(at).ok());
    format!(
        "the fencer killed every process of the instance, at the hard deadline of the lease or for a standby that takes \
         over ({}; {} ms after the deadline none was left)",
        at.map(api::wall_clock::comma).unwrap_or_default(),
        fired.gone_us / 1000
    )
}

fn shot(report: &FencerReport) -> String {
    let millis = |nanos: u64| Duration::from_nanos(nanos).as_secs_f64() * 1e3;
    format!(
        "the fencer killed the instance: the leader lease had run out, or this daemon was stopped and a standby takes over. \
         Every process had its signal {:.1} ms after the deadline, and none was left after {:.1} ms",
        millis(report.signalled),
        millis(report.gone)
    )
}

/// Why there is no fencer.
#[derive(Debug, thiserror::Error)]
pub enum FencerStartError {
    /// The program is missing.
    #[error("there is no {0}: install matriarch-fencer in the same folder as matriarch")]
    NoProgram(String),
    /// The working folder cannot be used.
    #[error("{folder}, where matriarch-fencer works, cannot be used: {source}")]
    Folder {
        /// Path of the folder.
        folder: String,
        /// The cause.
        source: io::Error,
    },
    /// A system call failed.
    #[error("matriarch-fencer could not be started: {0}")]
    Start(#[source] io::Error),
    /// The program could not be started.
    #[error(transparent)]
    Command(#[from] crate::os::program::CommandError),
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
pub fn folder(post: &FencerLaunch) -> Result<(), FencerStartError> {
    let failed = |source| FencerStartError::Folder { folder: post.folder.display().to_string(), source };
    match DirBuilder::new().mode(0o700).create(&post.folder) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(failed(error)),
        _ => {}
    }
    let found = fs::symlink_metadata(&post.folder).map_err(failed)?;
    if !found.is_dir() || found.uid() != rustix::process::geteuid().as_raw() {
        return Err(failed(io::Error::other("it is not a folder of this user")));
    }
    if found.mode() & 0o077 != 0 {
        fs::set_permissions(&post.folder, fs::Permissions::from_mode(0o700)).map_err(failed)?;
    }
    Ok(())
}

/// Starts a new fencer. `brief` writes the first order to its socket before the start.
pub fn start(post: &FencerLaunch, brief: impl FnOnce(&OwnedFd)) -> Result<FencerLink, FencerStartError> {
    if !post.program.is_file() {
        return Err(FencerStartError::NoProgram(post.program.display().to_string()));
    }
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let pair = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None);
    let (ours, theirs) = pair.map_err(|error| FencerStartError::Start(error.into()))?;
    brief(&ours);
    let program = Program::new(&post.program).in_dir(&post.folder);
    let program =
        test_faults::chosen().into_iter().fold(program, |program, (name, value)| program.env(name, value));
    let pid = program.start_companion(theirs)?;
    let process = Pidfd::open(pid).map_err(FencerStartError::Start)?;
    Ok(FencerLink { socket: ours, process })
}

/// Connects to the fencer of a previous daemon. Returns `None` if there is none. The fencer must
/// still accept this daemon.
pub fn succeed(post: &FencerLaunch) -> io::Result<Option<FencerLink>> {
    let nonce = match fs::read(post.folder.join(NONCE_FILE)) {
        Ok(nonce) => nonce,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let Ok(nonce) = <[u8; NONCE]>::try_from(nonce) else { return Ok(None) };
    let Some(link) = reach(post)? else { return Ok(None) };
    send(&link.socket, &FencerCommand::Claim(nonce).encode(), SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?;
    Ok(Some(link))
}

/// Opens a connection to the fencer of a previous daemon. Returns `None` if there is none.
pub fn reach(post: &FencerLaunch) -> io::Result<Option<FencerLink>> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
    // The path of a socket can have at most 107 bytes, so use a short one.
    let folder = match fs::File::open(&post.folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let address = Path::new("/proc/self/fd").join(folder.as_raw_fd().to_string()).join(SOCKET);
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
