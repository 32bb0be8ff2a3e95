//! Connects the daemon to the fencer, a separate process that kills Postgres when the lease
//! expires. Sending never blocks: if the fencer misses a new deadline, the older one applies.
//! Before Postgres may accept writes, [`FencerClient::confirm`] must succeed.

pub mod firewall;
pub mod remote;
pub mod saved_deadline;
pub mod supervisor;
pub mod watchdog;

use std::fs::File;
use std::io::{
    IoSliceMut, {self},
};
use std::mem::MaybeUninit;
use std::net::TcpListener;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use matriarch_api::status::{FencerKill, FencerStatus};
use matriarch_dcs::{Epoch, Moment, grace};
use matriarch_fencing::deadline::{Deadline, Now};
use matriarch_fencing::last_kill::LastKill;
use matriarch_fencing::process_table::DataDirIdentity;
use matriarch_fencing::protocol::{FencerCommand, FencerReport, FirewallState, LARGEST, WatchdogState};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, send, sendmsg,
};
use tokio::sync::{Notify, watch};

/// Time limit for the fencer to confirm an order.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// The connection to the fencer, and its last state.
#[derive(Debug)]
pub struct FencerClient {
    state: Mutex<FencerClientState>,
    /// The last report of the connected fencer. `None` if there is no connection.
    reports: watch::Sender<Option<FencerReport>>,
    /// Wakes the supervisor after an order, because an answer is expected.
    ordered: Notify,
    last_kill: Mutex<Option<LastKill>>,
}

#[derive(Debug, Default)]
struct FencerClientState {
    link: Option<OwnedFd>,
    /// Number of the last order.
    number: u64,
    /// The instance that the fencer must kill at the deadline. `None` if it is disarmed.
    wanted: Option<Arc<DataDirIdentity>>,
    /// True if the connected fencer received our current order. Before that, it may still be armed
    /// by a previous daemon.
    has_sent_command: bool,
    latest: Option<Deadline>,
    /// Number of the last order that shortened a deadline. The fencer answers it even if a previous
    /// daemon armed it.
    bounded: u64,
    /// The `ttl` of the lease.
    ttl: Duration,
    /// The last deadline of the daemon before.
    former_deadline: Option<Moment>,
    postmaster: Option<(u32, OwnedFd)>,
    /// The port of the REST server, which the fencer keeps for the next daemon.
    rest_port: Option<OwnedFd>,
    watch: Option<watchdog::WantedWatchdog>,
    firewall: Option<firewall::WantedFirewall>,
    remote: remote::GivenTerms,
    /// The last time that the settings of the firewall were sent.
    tested: Moment,
    /// The last time that a required watchdog could not be used, and the reason.
    refused: Option<(Moment, WatchdogState)>,
    /// The last reasons that were logged.
    complained: Option<String>,
}

/// Why the instance is not protected by the fencer.
#[derive(Debug, thiserror::Error)]
pub enum Unguarded {
    /// The fencer did not confirm that it is armed.
    #[error("matriarch-fencer has not confirmed within {CONFIRM_TIMEOUT:?} that it is armed")]
    NotArmed,
    /// The fencer may still use a deadline that is too late.
    #[error("matriarch-fencer has not confirmed that its deadline is that of the shorter lease")]
    NotShortened,
    /// The kernel watchdog or the lease firewall is required but not active.
    #[error("{0}")]
    NoWatchdog(String),
}

impl Default for FencerClient {
    fn default() -> Self {
        let (state, reports) = (Mutex::default(), watch::Sender::new(None));
        Self { state, reports, ordered: Notify::new(), last_kill: Mutex::default() }
    }
}

impl FencerClient {
    /// Arms the fencer for the instance that `wanted` returns, or disarms it. Returns the number of
    /// the order. With `force`, sends the order even if nothing changed.
    pub fn update(&self, force: bool, wanted: impl FnOnce() -> Option<Arc<DataDirIdentity>>) -> u64 {
        let mut state = self.state();
        let wanted = wanted();
        if force || !state.has_sent_command || wanted.is_some() != state.wanted.is_some() {
            state.wanted = wanted;
            state.number += 1;
            state.send_command();
            self.ordered.notify_one();
        }
        state.number
    }

    /// Returns true if a previous daemon armed the fencer and this one has sent no order yet. A
    /// promotion that the previous daemon started may still finish.
    pub fn is_inherited(&self) -> bool {
        let has_sent = self.state().has_sent_command;
        !has_sent && self.reports.borrow().is_some_and(|report| report.armed && report.until > Moment::now())
    }

    /// Moves the hard deadline of an epoch to `end`, after a renewal that was sent at `sent`.
    pub fn extend(&self, epoch: Epoch, sent: Moment, end: Moment) {
        let deadline = Deadline::of(epoch, sent, end, Now::read());
        let mut state = self.state();
        let latest = state.latest.map_or(deadline, |before| before.updated(deadline));
        state.latest = Some(latest);
        if state.wanted.is_some() {
            state.number += 1;
            state.send(&FencerCommand::Extend { number: state.number, deadline: latest }, false);
            // The answer shows that the fencer still works.
            self.ordered.notify_one();
        }
    }

    /// Shortens the deadline of the fencer to `end`, before the leader key gets a shorter lease.
    /// `sent` is the start of that lease. A fencer that does not answer is killed and replaced.
    ///
    /// # Errors
    /// Fails if the fencer does not confirm in time.
    pub async fn shorten(&self, sent: Moment, end: Moment) -> Result<(), Unguarded> {
        let bound = Deadline::of(Epoch(0), sent, end, Now::read());
        let mut reports = self.reports.subscribe();
        let number = {
            let mut state = self.state();
            let is_later = |until: Moment| until > end;
            let ours_is_later = state.latest.is_some_and(|latest| is_later(latest.boot));
            let fencer_is_later =
                reports.borrow_and_update().is_some_and(|report| report.armed && is_later(report.until));
            if !ours_is_later && !fencer_is_later {
                return Ok(());
            }
            state.latest = state.latest.map(|latest| latest.no_later_than(bound));
            state.number += 1;
            state.bounded = state.number;
            state.send(&FencerCommand::Bound { number: state.number, deadline: bound }, false);
            self.ordered.notify_one();
            state.number
        };
        let is_confirmed =
            |report: &Option<FencerReport>| report.is_none_or(|report| report.number >= number);
        let settled = tokio::time::timeout(2 * CONFIRM_TIMEOUT, reports.wait_for(is_confirmed)).await;
        settled.map_err(|_| Unguarded::NotShortened)?.map_err(|_| Unguarded::NotShortened).map(drop)
    }

    /// Sets the `ttl` of the lease.
    pub fn set_ttl(&self, ttl: Duration) {
        self.state().ttl = ttl;
    }

    /// Sets the last deadline of the daemon before. It counts until this daemon has a lease.
    pub fn set_former_deadline(&self, deadline: Option<Moment>) {
        self.state().former_deadline = deadline;
    }

    /// Returns how long a server without a lease may run from `now` on.
    pub fn grace(&self, now: Moment) -> Duration {
        self.state().grace(now)
    }

    /// Sets the postmaster of the instance. `handle` creates a pidfd if the process is a new one.
    pub fn set_postmaster(&self, pid: u32, handle: impl FnOnce() -> std::io::Result<OwnedFd>) {
        let mut state = self.state();
        if state.postmaster.as_ref().is_some_and(|(before, _)| *before == pid) {
            return;
        }
        // Without a pidfd, the fencer searches for the process.
        state.postmaster = handle().ok().map(|handle| (pid, handle));
        if state.wanted.is_some() {
            state.send(&FencerCommand::Cover, true);
        }
    }

    /// Gives the port of the REST server to the fencer, which keeps it open for the next daemon.
    /// `None`: this daemon ends for good, so the port must close with it.
    pub fn keep_rest_port(&self, port: Option<OwnedFd>) {
        let mut state = self.state();
        state.rest_port = port;
        state.send_rest_port();
    }

    /// Returns the port of the REST server, if it is kept for a next daemon.
    pub fn kept_rest_port(&self) -> Option<OwnedFd> {
        self.state().rest_port.as_ref()?.try_clone().ok()
    }

    /// Waits until the fencer confirms that it is armed since the order `number`.
    ///
    /// # Errors
    /// Fails if there is no confirmation in time, or if a required watchdog or lease firewall is not
    /// active.
    pub async fn confirm(&self, number: u64) -> Result<(), Unguarded> {
        let mut reports = self.reports.subscribe();
        let armed = |report: &Option<FencerReport>| {
            report.is_some_and(|report| report.armed && report.number >= number)
        };
        let confirmed = tokio::time::timeout(CONFIRM_TIMEOUT, reports.wait_for(armed)).await;
        confirmed.map_err(|_| Unguarded::NotArmed)?.map_err(|_| Unguarded::NotArmed)?;
        self.confirm_firewall().await?;
        let required =
            self.state().watch.as_ref().filter(|wanted| wanted.required).map(|wanted| wanted.time_limit);
        let Some(time_limit) = required else { return Ok(()) };
        let settled =
            |report: &Option<FencerReport>| report.is_some_and(|report| report.watch != WatchdogState::Off);
        // If the watchdog is still off after this time, that is checked below.
        let _ = tokio::time::timeout(CONFIRM_TIMEOUT + time_limit, reports.wait_for(settled)).await;
        let active =
            self.reports.borrow().is_some_and(|report| matches!(report.watch, WatchdogState::Active(_)));
        if active {
            return Ok(());
        }
        let why = self.without_watchdog();
        Err(Unguarded::NoWatchdog(
            why.unwrap_or_else(|| "watchdog.mode is required, and it is not active".to_owned()),
        ))
    }

    /// Returns the state of the fencer for the REST API.
    pub fn status(&self) -> FencerStatus {
        let report = *self.reports.borrow();
        let last = (*self.last_kill()).map(|kill| FencerKill {
            at: kill.at,
            processes: kill.processes,
            signalled: Duration::from_micros(kill.signalled_us),
            gone: Duration::from_micros(kill.gone_us),
        });
        let reported = report.unwrap_or_default();
        FencerStatus {
            running: report.is_some(),
            armed: reported.armed,
            woke: Duration::from_nanos(reported.woke),
            woke_worst: Duration::from_nanos(reported.woke_worst),
            kills: reported.kills,
            last,
            watchdog: match reported.watch {
                WatchdogState::Active(seconds) => Some(Duration::from_secs(seconds)),
                _ => None,
            },
            firewall: reported.firewall == FirewallState::Active,
        }
    }

    /// The last known kill at a deadline.
    fn last_kill(&self) -> MutexGuard<'_, Option<LastKill>> {
        self.last_kill.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends the current order to a fencer that is about to start. The order waits in the socket,
    /// so it takes effect even if this daemon ends first.
    fn send_initial_command(&self, link: &OwnedFd) {
        let mut state = self.state();
        if let Some(data_dir) = state.wanted.clone() {
            state.number += 1;
            send_without_blocking(
                link,
                &state.arm_command(&data_dir),
                state.postmaster.as_ref().map(|(_, handle)| handle),
            );
        }
    }

    /// Connects to a fencer and sends it the current order. If a previous daemon armed it and we
    /// have no order, it stays armed.
    fn connect(&self, link: OwnedFd, report: FencerReport) {
        let mut state = self.state();
        self.reports.send_replace(Some(report));
        state.link = Some(link);
        state.has_sent_command = false;
        state.send(&state.command(), false);
        state.send_rest_port();
        state.send_firewall();
        if let Some(deadline) = state.latest.filter(|latest| report.armed && report.until > latest.boot) {
            state.number += 1;
            state.bounded = state.number;
            state.send(&FencerCommand::Bound { number: state.number, deadline }, false);
        }
        if state.wanted.is_some() {
            state.number += 1;
            state.send_command();
        }
    }

    /// Returns true if the fencer has not answered the last order yet.
    fn awaits_answer(&self, last: &FencerReport) -> bool {
        let state = self.state();
        last.number < if state.has_sent_command { state.number } else { state.bounded }
    }

    fn disconnect(&self) {
        let mut state = self.state();
        (state.link, state.has_sent_command, state.bounded) = (None, false, 0);
        state.remote.note_fencer_lost();
        self.reports.send_replace(None);
    }

    fn state(&self) -> MutexGuard<'_, FencerClientState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl FencerClientState {
    /// Sends the current order.
    fn send_command(&mut self) {
        (self.has_sent_command, self.remote.current) = (self.link.is_some(), None);
        match self.wanted.clone() {
            Some(data_dir) => self.send(&self.arm_command(&data_dir), true),
            None => self.send(&FencerCommand::Disarm { number: self.number }, false),
        }
    }

    fn grace(&self, now: Moment) -> Duration {
        grace(self.ttl, self.former_deadline.filter(|_| self.latest.is_none()), now)
    }

    fn arm_command(&self, data_dir: &DataDirIdentity) -> FencerCommand {
        let now = Now::read();
        let deadline = self.latest.filter(|latest| !latest.has_passed(now));
        let deadline = deadline.unwrap_or_else(|| Deadline::grace(self.grace(now.boot), now));
        FencerCommand::Arm { number: self.number, deadline, home: data_dir.clone() }
    }

    fn send(&self, command: &FencerCommand, with_postmaster: bool) {
        if let Some(link) = &self.link {
            let postmaster = self.postmaster.as_ref().filter(|_| with_postmaster);
            send_without_blocking(link, command, postmaster.map(|(_, handle)| handle));
        }
    }

    fn send_rest_port(&self) {
        if let Some(link) = &self.link {
            send_without_blocking(link, &FencerCommand::RestPort, self.rest_port.as_ref());
        }
    }
}

/// Sends a message without blocking. If it is lost, the older deadline stays, or the order is not
/// confirmed.
fn send_without_blocking(link: &OwnedFd, command: &FencerCommand, attached: Option<&OwnedFd>) {
    let message = command.encode();
    let message = [std::io::IoSlice::new(&message)];
    let handles: Vec<_> = attached.iter().map(|handle| handle.as_fd()).collect();
    let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !handles.is_empty() {
        control.push(SendAncillaryMessage::ScmRights(&handles));
    }
    // The reader notices a closed socket, and a full buffer shows in missing reports.
    let _ = sendmsg(link, &message, &mut control, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
}

/// What is needed to start a fencer.
#[derive(Debug, Clone)]
pub struct FencerLaunch {
    /// Path of its program, in the same folder as the daemon.
    pub program: PathBuf,
    /// Folder for its socket and the record of the last kill.
    pub folder: PathBuf,
}

impl FencerLaunch {
    /// Uses the folder of the running program, and a folder beside the data directory.
    ///
    /// # Errors
    /// Fails if the path of the running program is unknown.
    pub fn new(paths: &matriarch_postgres::Paths) -> std::io::Result<Self> {
        let program = std::env::current_exe()?.with_file_name("matriarch-fencer");
        Ok(Self { program, folder: paths.beside(".fence") })
    }

    /// Returns the path of a Unix socket in the folder. Such a path can have only 107 bytes, so it goes
    /// through the open folder. It is valid until the returned file is closed.
    ///
    /// # Errors
    /// Fails if the folder cannot be opened.
    pub fn socket_path(&self, name: &str) -> io::Result<(File, PathBuf)> {
        let folder = File::open(&self.folder)?;
        let path = format!("/proc/self/fd/{}/{name}", folder.as_raw_fd());
        Ok((folder, path.into()))
    }
}

/// How long the fencer of the previous daemon may need to send the REST port.
const REST_PORT_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 300_000_000 };

/// Gets the open port of the REST server of the previous daemon. Its fencer keeps it for a moment, so
/// that health checks wait for this daemon instead of failing. `None` if no daemon ran here a moment ago.
pub fn inherited_rest_port(launch: &FencerLaunch) -> Option<TcpListener> {
    let answered = ask_for_rest_port(launch);
    answered.unwrap_or_else(|error| {
        tracing::warn!("the REST port of the previous daemon is not taken over: {error}");
        None
    })
}

fn ask_for_rest_port(launch: &FencerLaunch) -> io::Result<Option<TcpListener>> {
    let Some(link) = supervisor::connect_to_former(launch)? else { return Ok(None) };
    send(&link.socket, &FencerCommand::RestPort.encode(), SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?;
    receive_rest_port(&link.socket, REST_PORT_TIMEOUT)
}

/// Sends the REST port to the next daemon. If this fails, that daemon opens a port of its own.
pub fn send_rest_port(next_daemon: &OwnedFd, port: &OwnedFd) {
    send_without_blocking(next_daemon, &FencerCommand::RestPort, Some(port));
}

/// Receives the REST port from the process that has kept it open.
pub fn receive_rest_port(socket: &OwnedFd, limit: Timespec) -> io::Result<Option<TcpListener>> {
    if poll(&mut [PollFd::new(socket, PollFlags::IN)], Some(&limit))? == 0 {
        return Err(io::ErrorKind::TimedOut.into());
    }
    let (mut buffer, mut space) = ([0; LARGEST], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(socket, &mut [IoSliceMut::new(&mut buffer)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let port = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut rights) => rights.next(),
        _ => None,
    });
    Ok(port.map(TcpListener::from))
}
