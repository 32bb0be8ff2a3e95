//! The event loop of the fencer: it reads the daemon's messages and kills the instance at the
//! deadline. All received messages are processed before the deadline is checked.

use std::collections::BTreeSet;
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::UdpSocket;
use std::os::fd::OwnedFd;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use matriarch_dcs::{Epoch, Moment};
use matriarch_fencing::deadline::{Deadline, Now};
use matriarch_fencing::former_primary;
use matriarch_fencing::kill::{Killed, kill};
use matriarch_fencing::last_kill::{FILE, LastKill};
use matriarch_fencing::process_table::{DataDirIdentity, DirectoryMatch, ProcessScan, ProcessStat};
use matriarch_fencing::protocol::{FencerCommand, FencerReport, LARGEST};
use matriarch_fencing::test_faults::{self, Safety};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendFlags, recvmsg, send};
use rustix::process::{Signal, pidfd_send_signal};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};

use crate::adoption::AdoptionSocket;
use crate::cgroup_kill::CgroupKiller;
use crate::firewall::Firewall;
use crate::privileges;
use crate::remote::RemotePort;
use crate::rest_port::RestPort;
use crate::watchdog::Watchdog;

/// How often an armed fencer measures its wake-up delay.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// After this share of the remaining time, in percent, the deadline is checked again. Linux slews a
/// clock by at most 10 %, so the deadline cannot pass earlier.
const SAFE_PERCENT: u32 = 85;
/// Pause between two checks shortly before the deadline.
const INTERVAL_NEAR_DEADLINE: Duration = Duration::from_millis(1);
/// Pause between two attempts to kill the instance.
const KILL_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long one attempt waits for the killed processes to end.
const KILL_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

/// The state of the fencer.
struct FencerState {
    armed: Option<(Deadline, DataDirIdentity)>,
    /// A new daemon has taken this fencer over, and has not sent a lease yet.
    is_inherited: bool,
    postmaster: Option<OwnedFd>,
    cgroup_killer: CgroupKiller,
    /// The postmaster was alive at the deadline and was killed.
    has_killed: bool,
    watchdog: Watchdog,
    firewall: Firewall,
    /// Processes that still ran without their postmaster when the fencer was disarmed, with their
    /// start times.
    leftovers: Vec<(u32, u64)>,
    rest_port: RestPort,
    remote: RemotePort,
    report: FencerReport,
    next_sample: Moment,
    buffer: Vec<u8>,
}

/// Runs until there is nothing to guard and no daemon is connected.
///
/// # Errors
/// If the kernel provides no timer or no thread. The daemon notices that the fencer has ended.
pub fn run(daemon: OwnedFd) -> io::Result<()> {
    // Block signals before other threads start, because they inherit the setting.
    privileges::ignore_signals();
    // Start this thread before taking the privileges, because only the event loop needs them.
    let mut adoption_socket = AdoptionSocket::open()?;
    let granted = privileges::request();
    let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
    let report = FencerReport { pid: std::process::id(), granted, ..FencerReport::default() };
    let (next_sample, buffer) = (Moment::default(), vec![0; LARGEST]);
    let (watchdog, leftovers, rest_port) = (Watchdog::default(), Vec::new(), RestPort::default());
    let (armed, postmaster, has_killed) = (None, None, false);
    let (cgroup_killer, firewall) = (CgroupKiller::start()?, Firewall::start()?);
    let mut fencer = FencerState {
        armed,
        is_inherited: false,
        postmaster,
        cgroup_killer,
        has_killed,
        watchdog,
        firewall,
        leftovers,
        rest_port,
        remote: RemotePort::default(),
        report,
        next_sample,
        buffer,
    };
    let mut daemon = Some(daemon);
    let mut pending = None;
    fencer.send_report(daemon.as_ref());
    let mut now = Moment::now();
    loop {
        let due = fencer.set_timer(&timer, now)?;
        let standbys = fencer.remote.socket(now);
        let ready = wait(
            [&timer, fencer.firewall.changed()],
            daemon.as_ref(),
            &adoption_socket,
            pending.as_ref(),
            standbys,
        )?;
        if ready.timer {
            fencer.note_waking(due);
        }
        if ready.firewall {
            fencer.firewall.clear_event();
        }
        if ready.daemon && !fencer.read_daemon(daemon.as_ref()) {
            daemon = None;
            fencer.remote.note_daemon_end(Moment::now());
        }
        if ready.adoption_socket {
            pending = adoption_socket.accept();
        } else if ready.pending
            && let Some(successor) = pending.take()
        {
            let first = AdoptionSocket::first_message(&successor);
            if first == Some(FencerCommand::RestPort) {
                fencer.remote.expect_daemon();
                fencer.rest_port.hand_over(&successor);
            } else if adoption_socket.has_valid_nonce(first.as_ref()) {
                daemon = Some(successor);
                fencer.remote.set(None);
                (fencer.report.number, fencer.is_inherited) = (0, true);
                fencer.send_report(daemon.as_ref());
            }
        }
        fencer.rest_port.note_daemon(daemon.is_some(), Moment::now());
        if ready.standby {
            fencer.answer_standby(daemon.as_ref());
        }
        fencer.kill_if_expired(daemon.as_ref());
        fencer.maintain_guards(daemon.as_ref());
        now = Moment::now();
        let has_work = fencer.armed.is_some()
            || fencer.rest_port.closing_time().is_some()
            || fencer.remote.is_awaited(now)
            || fencer.watchdog.is_open()
            || !fencer.leftovers.is_empty();
        if daemon.is_none() && !has_work {
            fencer.firewall.finish();
            return Ok(());
        }
    }
}

/// The sources that have events.
struct ReadySources {
    timer: bool,
    firewall: bool,
    daemon: bool,
    adoption_socket: bool,
    /// An accepted connection has sent its first message.
    pending: bool,
    standby: bool,
}

/// Waits for an event. The socket for a new daemon is checked only while no daemon is connected.
fn wait(
    [timer, firewall]: [&OwnedFd; 2],
    daemon: Option<&OwnedFd>,
    adoption_socket: &AdoptionSocket,
    pending: Option<&OwnedFd>,
    standbys: Option<&UdpSocket>,
) -> io::Result<ReadySources> {
    let mut sources = vec![PollFd::new(timer, PollFlags::IN), PollFd::new(firewall, PollFlags::IN)];
    let first = daemon.or_else(|| adoption_socket.listener());
    // Until the disk has created the socket, check for it regularly.
    let pause = Timespec { tv_sec: 0, tv_nsec: KILL_RETRY_DELAY.subsec_nanos().into() };
    // Without a daemon and socket, a placeholder keeps the indexes below correct.
    sources.push(
        first.map_or_else(
            || PollFd::new(timer, PollFlags::empty()),
            |first| PollFd::new(first, PollFlags::IN),
        ),
    );
    sources.extend(pending.map(|pending| PollFd::new(pending, PollFlags::IN)));
    sources.extend(standbys.map(|socket| PollFd::new(socket, PollFlags::IN)));
    match poll(&mut sources, first.is_none().then_some(&pause)) {
        Ok(_) | Err(rustix::io::Errno::INTR) => {}
        Err(error) => return Err(error.into()),
    }
    let ready = |at: usize| sources.get(at).is_some_and(|source| !source.revents().is_empty());
    Ok(ReadySources {
        timer: ready(0),
        firewall: ready(1),
        daemon: daemon.is_some() && ready(2),
        adoption_socket: daemon.is_none() && ready(2),
        pending: pending.is_some() && ready(3),
        standby: ready(3 + usize::from(pending.is_some())),
    })
}

impl FencerState {
    /// Sets the timer for the next check, and returns its time. This also clears an earlier event
    /// of the timer.
    ///
    /// The timer fires exactly at the deadline of the first clock. For the second clock, it fires
    /// earlier and checks again at shorter intervals. `since` is when the loop last checked its state.
    fn set_timer(&mut self, timer: &OwnedFd, since: Moment) -> io::Result<Moment> {
        let zero = Timespec { tv_sec: 0, tv_nsec: 0 };
        let now = Now::read();
        if now.boot >= self.next_sample {
            self.next_sample = now.boot + SAMPLE_INTERVAL;
        }
        let next = self.armed.as_ref().map(|(deadline, _)| {
            if deadline.has_passed(now) {
                return now.boot + KILL_RETRY_DELAY;
            }
            let left = Duration::from_nanos(deadline.raw.saturating_sub(now.raw));
            let next_check = now.boot + (left * SAFE_PERCENT / 100).max(INTERVAL_NEAR_DEADLINE);
            deadline.boot.min(next_check).min(self.next_sample)
        });
        let next_kill = (!self.leftovers.is_empty()).then(|| now.boot + KILL_RETRY_DELAY);
        let watchdog_check =
            self.watchdog.next_check(self.armed.as_ref().map(|(deadline, _)| *deadline), now);
        let next =
            [next, next_kill, watchdog_check, self.rest_port.closing_time(), self.remote.next_change(since)]
                .into_iter()
                .flatten()
                .min();
        let value = next.map_or(zero, |next| {
            let nanos = i64::try_from(next.0.max(1)).unwrap_or(i64::MAX);
            Timespec { tv_sec: nanos / 1_000_000_000, tv_nsec: nanos % 1_000_000_000 }
        });
        let once = Itimerspec { it_interval: zero, it_value: value };
        timerfd_settime(timer, TimerfdTimerFlags::ABSTIME, &once)?;
        Ok(next.unwrap_or_default())
    }

    fn note_waking(&mut self, due: Moment) {
        let late = nanos(Moment::now().since(due));
        self.report.woke = late;
        self.report.woke_worst = self.report.woke_worst.max(late);
    }

    /// Processes all messages of the daemon. Returns false if the connection is closed.
    fn read_daemon(&mut self, daemon: Option<&OwnedFd>) -> bool {
        let Some(daemon) = daemon else { return false };
        let mut buffer = std::mem::take(&mut self.buffer);
        let is_connected = self.read_messages(daemon, &mut buffer);
        self.buffer = buffer;
        is_connected
    }

    fn read_messages(&mut self, daemon: &OwnedFd, buffer: &mut [u8]) -> bool {
        loop {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
            let received = recvmsg(daemon, &mut [IoSliceMut::new(buffer)], &mut control, flags);
            let received = match received {
                Ok(received) if received.bytes > 0 => received.bytes,
                Err(rustix::io::Errno::AGAIN) => return true,
                Err(rustix::io::Errno::INTR) => continue,
                Ok(_) | Err(_) => return false,
            };
            let descriptor = control.drain().find_map(|message| match message {
                RecvAncillaryMessage::ScmRights(mut rights) => rights.next(),
                _ => None,
            });
            if let Some(command) = buffer.get(..received).and_then(FencerCommand::decode) {
                self.handle_command(command, descriptor, daemon);
            }
        }
    }

    /// Returns the deadline after this order. The first lease of a new daemon counts even with a lower epoch,
    /// because the epochs begin again in a store that was restored or emptied.
    fn next_deadline(&mut self, ordered: Deadline) -> Deadline {
        let is_first_lease = ordered.epoch != Epoch(0) && std::mem::take(&mut self.is_inherited);
        match &self.armed {
            Some((before, _)) if !(is_first_lease && ordered.epoch < before.epoch) => before.updated(ordered),
            _ => ordered,
        }
    }

    fn handle_command(&mut self, command: FencerCommand, descriptor: Option<OwnedFd>, daemon: &OwnedFd) {
        self.remote.note_daemon_message();
        match command {
            FencerCommand::Arm { number, deadline, home } => {
                // The daemon may start a server next, so no standby may hear that all have ended.
                self.remote.set(None);
                self.armed = Some((self.next_deadline(deadline), home));
                if descriptor.is_some() {
                    self.set_postmaster(descriptor);
                }
                self.report.number = number;
                self.send_report(Some(daemon));
            }
            FencerCommand::Extend { number, deadline } => {
                let deadline = self.next_deadline(deadline);
                if let Some((before, _)) = &mut self.armed {
                    *before = deadline;
                }
                self.report.number = number;
                self.send_report(Some(daemon));
            }
            FencerCommand::Bound { number, deadline } => {
                if let Some((before, _)) = &mut self.armed {
                    *before = before.no_later_than(deadline);
                }
                self.report.number = number;
                self.send_report(Some(daemon));
            }
            FencerCommand::Disarm { number } => {
                match self.armed {
                    Some(_) => self.leftovers = self.leftover_processes(),
                    None => self.firewall.expect_old_rules(),
                }
                self.remote.set(None);
                self.armed = None;
                self.report.number = number;
                self.send_report(Some(daemon));
            }
            FencerCommand::Cover => self.set_postmaster(descriptor),
            FencerCommand::RestPort => self.rest_port.keep(descriptor),
            FencerCommand::Watch(wanted) => self.watchdog.configure(wanted),
            FencerCommand::Firewall(filter) => self.firewall.set(filter),
            FencerCommand::Remote(terms) => {
                let guarded = self.armed.as_ref().map(|(deadline, _)| deadline.epoch);
                self.remote.set(terms.filter(|terms| Some(terms.epoch) == guarded));
            }
            // Valid only as the first message of a new connection.
            FencerCommand::Claim(_) => {}
        }
    }

    fn set_postmaster(&mut self, postmaster: Option<OwnedFd>) {
        self.cgroup_killer.set_postmaster(postmaster.as_ref());
        self.postmaster = postmaster;
    }

    /// Answers the request of a standby. If it may have the instance killed, the deadline is now.
    fn answer_standby(&mut self, daemon: Option<&OwnedFd>) {
        let now = Now::read();
        let Some(request) = self.remote.receive(now.boot) else { return };
        if self.remote.may_kill(&request, now.boot)
            && let Some((deadline, _)) = &mut self.armed
        {
            *deadline = deadline.no_later_than(Deadline::grace(Duration::ZERO, now));
            self.kill_if_expired(daemon);
        }
        self.remote.answer(&request, Moment::now());
    }

    /// Kills the instance if its deadline has passed.
    fn kill_if_expired(&mut self, daemon: Option<&OwnedFd>) {
        let Some((deadline, data_dir)) = &self.armed else { return };
        let due = *deadline;
        let now = Now::read();
        // Kill the instance shortly before the watchdog would reset the host.
        if !due.has_passed(now) && !self.watchdog.is_about_to_fire(now.boot) {
            return;
        }
        if test_faults::lacks(Safety::Fencer) {
            return;
        }
        self.cgroup_killer.kill();
        // Kill the postmaster first: it then forks no more, and this needs no scan of the process
        // table.
        let was_signalled = self.postmaster.as_ref().is_some_and(|postmaster| {
            !has_ended(postmaster) && pidfd_send_signal(postmaster, Signal::KILL).is_ok()
        });
        self.has_killed |= was_signalled;
        // If something cannot be killed, the next round tries again.
        if let Ok(mut killed) = kill(data_dir, KILL_ATTEMPT_TIMEOUT) {
            // All processes may have ended before the scan could count them.
            killed.processes = killed.processes.max(u64::from(std::mem::take(&mut self.has_killed)));
            self.record_kill(due, killed, daemon);
        }
    }

    /// The processes that still run without their postmaster. Empty if the postmaster runs, because
    /// then the server takes no writes or should continue.
    fn leftover_processes(&self) -> Vec<(u32, u64)> {
        let (Some((_, data_dir)), Some(postmaster)) = (&self.armed, &self.postmaster) else {
            return Vec::new();
        };
        if !has_ended(postmaster) || !(self.watchdog.is_open() || self.firewall.is_installed()) {
            return Vec::new();
        }
        let found = ProcessScan::of(data_dir, DirectoryMatch::Path, &BTreeSet::new());
        let members = found.map(|scan| scan.members).unwrap_or_default();
        members.into_iter().filter_map(|pid| Some((pid, ProcessStat::read(pid)?.started))).collect()
    }

    /// Maintains the watchdog and the firewall while armed, and closes them when no process can serve
    /// clients any more.
    fn maintain_guards(&mut self, daemon: Option<&OwnedFd>) {
        match &self.armed {
            Some((deadline, _)) => {
                let now = Now::read();
                self.watchdog.maintain(*deadline, now);
                self.firewall.keep_open(*deadline, now);
            }
            None => {
                let is_alive = |(pid, started): &(u32, u64)| {
                    ProcessStat::read(*pid).is_some_and(|stat| stat.started == *started)
                };
                self.leftovers.retain(is_alive);
                if self.leftovers.is_empty() {
                    self.watchdog.close();
                    self.firewall.remove();
                }
            }
        }
        let (watch, firewall) = (self.watchdog.state(), self.firewall.state());
        if (self.report.watch, self.report.firewall, self.report.remote)
            != (watch, firewall, self.remote.report)
        {
            self.report.remote = self.remote.report;
            (self.report.watch, self.report.firewall) = (watch, firewall);
            self.send_report(daemon);
        }
    }

    fn record_kill(&mut self, due: Deadline, killed: Killed, daemon: Option<&OwnedFd>) {
        // Either clock may have ended the deadline. The first one also counts suspend.
        let from = due.boot.min(killed.signalled);
        let armed = self.armed.take();
        self.postmaster = None;
        self.remote.note_kill(Moment::now());
        self.report.kills += 1;
        self.report.signalled = nanos(killed.signalled.since(from));
        self.report.gone = nanos(killed.gone.since(from));
        self.send_report(daemon);
        // Close the watchdog before writing to the disk, because a disk that hangs would make it
        // reset the host.
        self.maintain_guards(daemon);
        let record = LastKill {
            at: wall_clock(),
            epoch: due.epoch.0,
            processes: killed.processes,
            signalled_us: self.report.signalled / 1000,
            gone_us: self.report.gone / 1000,
            daemon: daemon.is_some(),
        };
        // Write to the disk last, because it may hang.
        if let Some((_, data_dir)) = armed.filter(|_| daemon.is_none()) {
            let _ = former_primary::mark(&data_dir.path);
        }
        let _ = std::fs::write(FILE, record.line());
        self.send_report(daemon);
    }

    /// Sends a report without waiting for the daemon.
    fn send_report(&mut self, daemon: Option<&OwnedFd>) {
        let Some(daemon) = daemon else { return };
        let in_force = self.armed.as_ref().map(|(deadline, _)| *deadline);
        self.report.remote = self.remote.report;
        self.report.armed = in_force.is_some();
        self.report.epoch = in_force.map_or(Epoch(0), |deadline| deadline.epoch);
        self.report.until = in_force.map_or(Moment::default(), |deadline| deadline.boot);
        let _ = send(daemon, &self.report.encode(), SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
    }
}

/// Returns true if a process has ended. A zombie has ended.
fn has_ended(process: &OwnedFd) -> bool {
    let at_once = rustix::event::Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut [PollFd::new(process, PollFlags::IN)], Some(&at_once)).is_ok_and(|ready| ready > 0)
}

/// The wall clock in epoch seconds, only for the record.
#[allow(clippy::disallowed_methods, reason = "a record of what happened; nothing is decided by it")]
fn wall_clock() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}
