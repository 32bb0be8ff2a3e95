//! Tests the fencer with a tree of processes that looks like an instance. It kills at the deadline
//! and not before, accepts later deadlines, refuses older ones, and continues without the daemon.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a panic is a failed test")]

use std::fs;
use std::io::{BufRead, BufReader};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use matriarch_dcs::{Epoch, Moment};
use matriarch_fencing::deadline::{Deadline, Now};
use matriarch_fencing::last_kill::LastKill;
use matriarch_fencing::process_table::DataDirIdentity;
use matriarch_fencing::protocol::{FencerCommand, FencerReport, LARGEST, WatchdogSettings, WatchdogState};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{
    AddressFamily, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketAddrUnix,
    SocketFlags, SocketType, connect, recv, send, sendmsg, socket_with, socketpair,
};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open};

const FENCER: &str = env!("CARGO_BIN_EXE_matriarch-fencer");
/// A generous timeout for a busy machine.
const LONG: Duration = Duration::from_secs(20);

/// A fake server: a shell named `postgres` with two children in their own sessions and a
/// grandchild.
struct FakeServer {
    root: Child,
    dir: PathBuf,
}

impl FakeServer {
    fn start(dir: &Path) -> Self {
        let (bin, data) = (dir.join("postgres"), dir.join("data"));
        fs::create_dir(&data).unwrap();
        // Copy the file with another process. Otherwise a child of this process could keep it open
        // for writing.
        assert!(Command::new("cp").args(["/bin/sh".as_ref(), bin.as_path()]).status().unwrap().success());
        let script = "setsid /bin/sh -c '/bin/sleep 1000 & wait' & setsid /bin/sleep 1000 & echo up; wait";
        let mut root = Command::new(&bin)
            .args(["-c", script])
            .current_dir(&data)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(root.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let dummy = Self { root, dir: data };
        wait("all four of them", || dummy.alive().len() == 4);
        dummy
    }

    fn home(&self) -> DataDirIdentity {
        DataDirIdentity::of(&self.dir, "postgres")
    }

    /// All processes that work in its directory.
    fn alive(&self) -> Vec<u32> {
        let pids = fs::read_dir("/proc").unwrap().flatten();
        let pids = pids.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        let dir = self.dir.canonicalize().unwrap();
        let here = |pid: &u32| fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd == dir);
        pids.filter(here).collect()
    }
}

impl Drop for FakeServer {
    fn drop(&mut self) {
        for pid in self.alive() {
            let _ = kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), Signal::KILL);
        }
        let _ = self.root.wait();
    }
}

/// A fencer, and the daemon's end of its socket.
struct FencerProcess {
    child: Child,
    socket: OwnedFd,
    folder: PathBuf,
    number: u64,
}

impl FencerProcess {
    fn start(dir: &Path) -> Self {
        let folder = dir.join("fence");
        fs::create_dir(&folder).unwrap();
        let pair =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).unwrap();
        let child = Command::new(FENCER).current_dir(&folder).stdin(pair.1).spawn().unwrap();
        let fencer = Self { child, socket: pair.0, folder, number: 0 };
        assert_eq!(fencer.hear().unwrap().pid, fencer.child.id());
        fencer
    }

    fn say(&self, order: &FencerCommand) {
        send(&self.socket, &order.encode(), SendFlags::NOSIGNAL).unwrap();
    }

    fn extend(&mut self, deadline: Deadline) {
        self.number += 1;
        self.say(&FencerCommand::Extend { number: self.number, deadline });
    }

    /// Arms the fencer and waits for its report.
    fn arm(&mut self, dummy: &FakeServer, deadline: Deadline) -> FencerReport {
        self.number += 1;
        let number = self.number;
        self.say(&FencerCommand::Arm { number, deadline, home: dummy.home() });
        self.hear_until(|report| report.number == number)
    }

    /// The next report. `None` if the fencer has ended.
    fn hear(&self) -> Option<FencerReport> {
        hear(&self.socket)
    }

    fn hear_until(&self, enough: impl Fn(&FencerReport) -> bool) -> FencerReport {
        loop {
            let report = self.hear().unwrap();
            if enough(&report) {
                return report;
            }
        }
    }

    fn fired(&self) -> Option<LastKill> {
        serde_json::from_slice(&fs::read(self.folder.join("fired")).ok()?).ok()
    }
}

impl Drop for FencerProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn hear(socket: &OwnedFd) -> Option<FencerReport> {
    let limit = Timespec { tv_sec: LONG.as_secs().cast_signed(), tv_nsec: 0 };
    let ready = poll(&mut [PollFd::new(socket, PollFlags::IN)], Some(&limit)).unwrap();
    assert!(ready > 0, "it says nothing");
    let mut buffer = [0; LARGEST];
    match recv(socket, &mut buffer, RecvFlags::empty()) {
        Ok((0, _)) | Err(_) => None,
        Ok((said, _)) => Some(FencerReport::decode(&buffer[..said]).unwrap()),
    }
}

fn wait(what: &str, mut done: impl FnMut() -> bool) {
    let end = Moment::now() + LONG;
    while !done() {
        assert!(Moment::now() < end, "waited in vain for {what}");
        std::thread::park_timeout(Duration::from_millis(5));
    }
}

fn within(epoch: i64, span: Duration) -> Deadline {
    Deadline { epoch: Epoch(epoch), ..Deadline::grace(span, Now::read()) }
}

/// All processes run until the deadline and end soon after it. The kill is recorded.
#[test]
fn the_deadline_kills_everything_in_time_and_not_before() {
    let dir = tempfile::tempdir().unwrap();
    let (dummy, mut fencer) = (FakeServer::start(dir.path()), FencerProcess::start(dir.path()));
    let deadline = within(7, Duration::from_secs(3));
    let report = fencer.arm(&dummy, deadline);
    assert!(report.armed && report.epoch == Epoch(7) && report.until == deadline.boot);
    wait("the end of the tree", || dummy.alive().len() < 4);
    let seen = Moment::now();
    let told = fencer.hear_until(|report| report.kills == 1);
    assert!(!told.armed && dummy.alive().is_empty());
    println!("signalled after {:?}, gone after {:?}", nanos(told.signalled), nanos(told.gone));
    println!("woke at most {:?} late", nanos(told.woke_worst));
    assert!(seen > deadline.boot, "before the deadline nothing is touched");
    assert!(nanos(told.signalled) <= nanos(told.gone) && nanos(told.gone) < Duration::from_secs(10));
    wait("the record", || fencer.fired().is_some());
    let fired = fencer.fired().unwrap();
    assert!(fired.epoch == 7 && fired.processes >= 1 && fired.daemon, "{fired:?}");
}

fn nanos(nanos: u64) -> Duration {
    Duration::from_nanos(nanos)
}

/// Signals to all processes of the user do not end the fencer, because all its threads block them.
#[test]
fn termination_signals_do_not_end_the_fencer() {
    let dir = tempfile::tempdir().unwrap();
    let (dummy, mut fencer) = (FakeServer::start(dir.path()), FencerProcess::start(dir.path()));
    fencer.arm(&dummy, within(7, Duration::from_millis(700)));
    for signal in [Signal::TERM, Signal::INT, Signal::HUP] {
        kill_process(Pid::from_child(&fencer.child), signal).unwrap();
    }
    fencer.hear_until(|report| report.kills == 1);
    assert!(dummy.alive().is_empty());
}

#[test]
fn later_deadlines_are_taken_and_older_ones_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (dummy, mut fencer) = (FakeServer::start(dir.path()), FencerProcess::start(dir.path()));
    let first = within(7, Duration::from_secs(5));
    fencer.arm(&dummy, first);
    let later = within(7, Duration::from_secs(60));
    fencer.extend(later);
    fencer.extend(within(7, Duration::from_millis(100)));
    fencer.extend(within(6, Duration::from_secs(90)));
    wait("the first deadline", || Moment::now() > first.boot + Duration::from_millis(700));
    assert_eq!(dummy.alive().len(), 4, "the later deadline is in force");
    assert_eq!(fencer.arm(&dummy, within(0, Duration::from_secs(900))).until, later.boot);
    // A later epoch always replaces the deadline.
    fencer.extend(within(8, Duration::from_millis(200)));
    fencer.hear_until(|report| report.kills == 1);
    assert!(dummy.alive().is_empty());
}

/// This message is sent before the leader key moves to a shorter lease. It applies to every epoch.
#[test]
fn a_bound_brings_the_deadline_forward_and_never_back() {
    let dir = tempfile::tempdir().unwrap();
    let (dummy, mut fencer) = (FakeServer::start(dir.path()), FencerProcess::start(dir.path()));
    fencer.arm(&dummy, within(7, Duration::from_secs(60)));
    let bound = within(0, Duration::from_secs(30));
    fencer.say(&FencerCommand::Bound { number: 2, deadline: bound });
    let report = fencer.hear_until(|report| report.number == 2);
    assert_eq!((report.until, report.epoch), (bound.boot, Epoch(7)));
    fencer.say(&FencerCommand::Bound { number: 3, deadline: within(9, Duration::from_secs(90)) });
    assert_eq!(fencer.hear_until(|report| report.number == 3).until, bound.boot);
    fencer.say(&FencerCommand::Bound { number: 4, deadline: within(0, Duration::from_millis(100)) });
    fencer.hear_until(|report| report.kills == 1);
    assert!(dummy.alive().is_empty());
}

/// If the first clock of a host runs slow, the second one ends the deadline.
#[test]
fn the_raw_clock_also_triggers_the_deadline() {
    let dir = tempfile::tempdir().unwrap();
    let (dummy, mut fencer) = (FakeServer::start(dir.path()), FencerProcess::start(dir.path()));
    let (soon, far) = (within(7, Duration::from_millis(400)), within(7, Duration::from_secs(60)));
    fencer.arm(&dummy, Deadline { boot: far.boot, ..soon });
    fencer.hear_until(|report| report.kills == 1);
    assert!(Now::read().raw >= soon.raw && dummy.alive().is_empty());
}

#[test]
fn a_disarmed_fencer_kills_nothing_and_ends_with_the_daemon() {
    let dir = tempfile::tempdir().unwrap();
    let (dummy, mut fencer) = (FakeServer::start(dir.path()), FencerProcess::start(dir.path()));
    let deadline = within(7, Duration::from_secs(5));
    fencer.arm(&dummy, deadline);
    fencer.say(&FencerCommand::Disarm { number: 9 });
    assert!(!fencer.hear_until(|report| report.number == 9).armed);
    // A disarmed fencer accepts no deadline.
    fencer.extend(within(8, Duration::ZERO));
    wait("the deadline", || Moment::now() > deadline.boot + Duration::from_millis(300));
    assert_eq!(dummy.alive().len(), 4);
    drop(std::mem::replace(&mut fencer.socket, null()));
    assert!(fencer.child.wait().unwrap().success());
    assert_eq!(dummy.alive().len(), 4);
}

fn null() -> OwnedFd {
    fs::File::open("/dev/null").unwrap().into()
}

/// If the daemon ends, the deadline stays. A connection with a wrong nonce is refused. The fencer
/// then kills the instance and ends.
#[test]
fn without_a_daemon_the_last_deadline_stands() {
    let dir = tempfile::tempdir().unwrap();
    let (dummy, mut fencer) = (FakeServer::start(dir.path()), FencerProcess::start(dir.path()));
    fencer.arm(&dummy, within(7, Duration::from_secs(6)));
    drop(std::mem::replace(&mut fencer.socket, null()));
    let stranger = probe(&fencer.folder);
    send(&stranger, &FencerCommand::Claim([0; 16]).encode(), SendFlags::NOSIGNAL).unwrap();
    assert_eq!(hear(&stranger), None, "a wrong nonce ends the conversation");
    assert_eq!(dummy.alive().len(), 4);
    assert!(fencer.child.wait().unwrap().success());
    assert!(dummy.alive().is_empty());
    assert!(!fencer.fired().unwrap().daemon);
}

fn probe(folder: &Path) -> OwnedFd {
    let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).unwrap();
    let open = fs::File::open(folder).unwrap();
    let path = format!("/proc/self/fd/{}/socket", open.as_raw_fd());
    // The fencer creates the socket in a separate thread.
    wait("the door", || connect(&socket, &SocketAddrUnix::new(&path).unwrap()).is_ok());
    socket
}

/// One new daemon can connect: it sees the old deadline and can extend it. A nonce is valid once,
/// and no other connection is accepted meanwhile.
#[test]
fn one_successor_takes_over() {
    let dir = tempfile::tempdir().unwrap();
    let (dummy, mut fencer) = (FakeServer::start(dir.path()), FencerProcess::start(dir.path()));
    let old = within(7, Duration::from_secs(15));
    fencer.arm(&dummy, old);
    wait("the door", || fencer.folder.join("socket").exists());
    let nonce: [u8; 16] = fs::read(fencer.folder.join("nonce")).unwrap().try_into().unwrap();
    let early = probe(&fencer.folder);
    send(&early, &FencerCommand::Claim([0; 16]).encode(), SendFlags::NOSIGNAL).unwrap();
    fencer.extend(old);
    fencer.hear().unwrap();
    assert!(recv(&early, &mut [0; 64], RecvFlags::DONTWAIT).is_err(), "the daemon is still there");
    drop(early);
    fencer.socket = probe(&fencer.folder);
    fencer.say(&FencerCommand::Claim(nonce));
    let report = fencer.hear().unwrap();
    assert!(report.armed && report.number == 0, "{report:?}");
    assert_eq!((report.epoch, report.until), (Epoch(7), old.boot), "the old deadline stands");
    wait("another nonce: each serves once", || fs::read(fencer.folder.join("nonce")).unwrap() != nonce);
    fencer.extend(within(7, Duration::from_millis(16_000)));
    fencer.hear_until(|report| report.until > old.boot);
    fencer.extend(within(8, Duration::ZERO));
    fencer.hear_until(|report| report.kills == 1);
    assert!(dummy.alive().is_empty());
}

/// The runbook recommends a handover after a restore of the store. The next epoch is lower then.
#[test]
fn the_first_lease_of_a_successor_counts_with_a_lower_epoch() {
    let dir = tempfile::tempdir().unwrap();
    let (dummy, mut fencer) = (FakeServer::start(dir.path()), FencerProcess::start(dir.path()));
    fencer.arm(&dummy, within(5000, Duration::from_secs(60)));
    wait("the socket", || fencer.folder.join("socket").exists());
    let nonce: [u8; 16] = fs::read(fencer.folder.join("nonce")).unwrap().try_into().unwrap();
    fencer.socket = probe(&fencer.folder);
    fencer.say(&FencerCommand::Claim(nonce));
    fencer.hear().unwrap();
    for (ordered, in_force) in [(0, 5000), (7, 7), (6, 7)] {
        fencer.extend(within(ordered, Duration::from_secs(90)));
        assert_eq!(fencer.hear().unwrap().epoch, Epoch(in_force), "after epoch {ordered}");
    }
}

/// Sends a message with the pidfd of a process.
fn say_with(socket: &OwnedFd, order: &FencerCommand, handle: &OwnedFd) {
    let handles = [handle.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    assert!(control.push(SendAncillaryMessage::ScmRights(&handles)));
    let message = order.encode();
    sendmsg(socket, &[std::io::IoSlice::new(&message)], &mut control, SendFlags::NOSIGNAL).unwrap();
}

/// With the pidfd of the postmaster, the fencer need not search for it.
#[test]
fn a_postmaster_comes_by_its_handle() {
    let dir = tempfile::tempdir().unwrap();
    let (mut dummy, mut fencer) = (FakeServer::start(dir.path()), FencerProcess::start(dir.path()));
    let pid = Pid::from_raw(dummy.root.id().cast_signed()).unwrap();
    let handle = pidfd_open(pid, PidfdFlags::empty()).unwrap();
    // This directory does not exist, so only the pidfd leads to the process.
    let home = DataDirIdentity::known(b"no-such-server".to_vec(), "/nonexistent".into(), None);
    fencer.number += 1;
    let order = FencerCommand::Arm { number: 1, deadline: within(7, Duration::from_millis(200)), home };
    say_with(&fencer.socket, &order, &handle);
    fencer.hear_until(|report| report.kills == 1);
    assert!(!dummy.root.wait().unwrap().success());
}

/// A named pipe instead of a watchdog device, as in Patroni's tests. The test reads what was
/// written.
struct WatchdogPipe {
    path: PathBuf,
    end: fs::File,
    said: String,
}

impl WatchdogPipe {
    fn make(dir: &Path) -> Self {
        let path = dir.join("watchdog");
        assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
        // Open for reading and writing, so that the pipe never ends.
        let end = fs::File::options().read(true).write(true).open(&path).unwrap();
        rustix::io::ioctl_fionbio(&end, true).unwrap();
        Self { path, end, said: String::new() }
    }

    fn request(&self, timeout: u16) -> FencerCommand {
        FencerCommand::Watch(Some(WatchdogSettings {
            device: self.path.clone(),
            testing: true,
            timeout,
            limit: timeout,
        }))
    }

    /// Everything that was written to the pipe so far.
    fn read(&mut self) -> &str {
        let mut buffer = [0; 4096];
        while let Ok(read) = std::io::Read::read(&mut self.end, &mut buffer) {
            self.said.push_str(str::from_utf8(&buffer[..read]).unwrap());
        }
        &self.said
    }
}

/// P214: each deadline gets a ping, but only if the watchdog then fires before it. F37: a stopped
/// fencer sends no pings. B07: the watchdog is closed after the instance has ended.
#[test]
fn the_watchdog_is_pinged_only_as_far_as_it_fires_before_the_deadline() {
    let dir = tempfile::tempdir().unwrap();
    let mut pipe = WatchdogPipe::make(dir.path());
    let (dummy, mut fencer) = (FakeServer::start(dir.path()), FencerProcess::start(dir.path()));
    fencer.say(&pipe.request(30));
    fencer.arm(&dummy, within(7, Duration::from_secs(20)));
    assert_eq!(pipe.read(), "", "it would fire after the deadline");

    fencer.extend(within(7, Duration::from_secs(900)));
    assert_eq!(
        fencer.hear_until(|report| report.watch != WatchdogState::Off).watch,
        WatchdogState::Active(30)
    );
    wait("a ping", || pipe.read() == "Ctimeout=30\n1");
    fencer.extend(within(7, Duration::from_secs(901)));
    wait("a ping for the new deadline", || pipe.read() == "Ctimeout=30\n11");
    // The new timeout is used at once.
    fencer.say(&pipe.request(40));
    fencer.hear_until(|report| report.watch == WatchdogState::Active(40));
    assert!(pipe.read().contains("Ctimeout=40\n"));

    let pid = Pid::from_raw(fencer.child.id().cast_signed()).unwrap();
    kill_process(pid, Signal::STOP).unwrap();
    let before = pipe.read().to_owned();
    fencer.extend(within(7, Duration::from_secs(902)));
    std::thread::park_timeout(Duration::from_millis(500));
    assert_eq!(pipe.read(), before, "a frozen fencer sends no pings");
    kill_process(pid, Signal::CONT).unwrap();
    wait("the ping afterwards", || pipe.read().len() > before.len());

    drop(dummy);
    fencer.say(&FencerCommand::Disarm { number: 99 });
    assert_eq!(fencer.hear_until(|report| report.watch == WatchdogState::Off).number, 99);
    assert!(pipe.read().ends_with('V'), "{}", pipe.read());
    assert_eq!(pipe.read().matches('V').count(), 1);
}

/// At the end of the lease, the instance is killed before the watchdog would reset the host.
#[test]
fn the_instance_ends_before_the_watchdog_fires() {
    let dir = tempfile::tempdir().unwrap();
    let mut pipe = WatchdogPipe::make(dir.path());
    let (dummy, mut fencer) = (FakeServer::start(dir.path()), FencerProcess::start(dir.path()));
    fencer.say(&pipe.request(1));
    let deadline = within(7, Duration::from_secs(3));
    fencer.arm(&dummy, deadline);
    // Without a new deadline, the fencer continues to ping as long as it is allowed to.
    let killed = fencer.hear_until(|report| report.kills == 1);
    assert!(nanos(killed.gone) < Duration::from_secs(2) && dummy.alive().is_empty());
    let told = fencer.hear_until(|report| report.watch == WatchdogState::Off);
    assert!(!told.armed);
    let said = pipe.read().to_owned();
    // On a busy machine, the fencer may kill the instance before its first ping is due.
    let kept_waiting = nanos(killed.woke_worst) > Duration::from_millis(300);
    assert!(said.starts_with("Ctimeout=1\n") && said.ends_with('V'), "{said}");
    assert!(said.contains("\n1") || kept_waiting, "{said}");
}

/// The record of the kill is only information, so a disk that hangs must not cause a reset of the
/// host.
#[test]
fn the_watchdog_does_not_wait_for_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let mut pipe = WatchdogPipe::make(dir.path());
    let (dummy, mut fencer) = (FakeServer::start(dir.path()), FencerProcess::start(dir.path()));
    // Opening this pipe for writing blocks, because it has no reader.
    assert!(Command::new("mkfifo").arg(fencer.folder.join("fired")).status().unwrap().success());
    fencer.say(&pipe.request(1));
    fencer.arm(&dummy, within(7, Duration::from_secs(3)));
    fencer.hear_until(|report| report.kills == 1);
    wait("the end of the watch", || pipe.read().ends_with('V'));
}

/// B06: the postmaster has ended, but a backend still runs. The watchdog stays open without pings
/// until the backend has ended.
#[test]
fn the_watchdog_stays_while_something_may_serve_clients() {
    let dir = tempfile::tempdir().unwrap();
    let mut pipe = WatchdogPipe::make(dir.path());
    let (mut dummy, mut fencer) = (FakeServer::start(dir.path()), FencerProcess::start(dir.path()));
    // A fake backend: it runs the server program in its own session.
    let backend = Command::new("setsid")
        .args([dir.path().join("postgres").as_os_str(), "-c".as_ref(), "echo; /bin/sleep 1000; :".as_ref()])
        .current_dir(&dummy.dir)
        .stdout(Stdio::piped())
        .spawn();
    let mut backend = backend.unwrap();
    BufReader::new(backend.stdout.take().unwrap()).read_line(&mut String::new()).unwrap();
    fencer.say(&pipe.request(30));
    fencer.arm(&dummy, within(7, Duration::from_secs(900)));
    let root =
        pidfd_open(Pid::from_raw(dummy.root.id().cast_signed()).unwrap(), PidfdFlags::empty()).unwrap();
    say_with(&fencer.socket, &FencerCommand::Cover, &root);
    fencer.hear_until(|report| report.watch == WatchdogState::Active(30));
    dummy.root.kill().unwrap();
    dummy.root.wait().unwrap();
    fencer.say(&FencerCommand::Disarm { number: 99 });
    fencer.hear_until(|report| report.number == 99);
    let before = pipe.read().to_owned();
    std::thread::park_timeout(Duration::from_millis(500));
    assert_eq!(pipe.read(), before, "neither pinged nor switched off");
    for pid in dummy.alive() {
        let _ = kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), Signal::KILL);
    }
    backend.wait().unwrap();
    fencer.hear_until(|report| report.watch == WatchdogState::Off);
    wait("the end of the watch", || pipe.read().ends_with('V'));
}

/// The lease became shorter, but the device does not support a timeout that fits. The watchdog is
/// closed and reported, and the instance continues.
#[test]
fn a_watchdog_that_refuses_a_shorter_timeout_kills_no_server() {
    let dir = tempfile::tempdir().unwrap();
    let mut pipe = WatchdogPipe::make(dir.path());
    let (dummy, mut fencer) = (FakeServer::start(dir.path()), FencerProcess::start(dir.path()));
    fencer.say(&pipe.request(3));
    fencer.arm(&dummy, within(7, Duration::from_secs(900)));
    fencer.hear_until(|report| report.watch == WatchdogState::Active(3));
    // The accepted timeout is longer than the limit.
    fencer.say(&FencerCommand::Watch(Some(WatchdogSettings {
        device: pipe.path.clone(),
        testing: true,
        timeout: 2,
        limit: 1,
    })));
    let told = fencer.hear_until(|report| matches!(report.watch, WatchdogState::TooLong(_)));
    assert_eq!((told.watch, told.armed), (WatchdogState::TooLong(2), true));
    assert!(pipe.read().ends_with('V'), "{}", pipe.read());
    std::thread::park_timeout(Duration::from_secs(4));
    assert!(!dummy.alive().is_empty(), "the fencer ended a healthy instance");
}

/// P213: if the device does not exist or cannot be opened, this is reported, and the fencer works
/// without it.
#[test]
fn a_watchdog_that_cannot_be_opened_is_told() {
    let dir = tempfile::tempdir().unwrap();
    let (dummy, mut fencer) = (FakeServer::start(dir.path()), FencerProcess::start(dir.path()));
    let device = dir.path().join("nothing");
    fencer.say(&FencerCommand::Watch(Some(WatchdogSettings {
        device: device.clone(),
        testing: false,
        timeout: 5,
        limit: 5,
    })));
    fencer.arm(&dummy, within(7, Duration::from_secs(900)));
    let told = fencer.hear_until(|report| report.watch != WatchdogState::Off);
    assert_eq!((told.watch, told.armed), (WatchdogState::Failed(libc::ENOENT), true));
    // A normal file does not support a timeout.
    fs::write(&device, "").unwrap();
    let told = fencer.hear_until(|report| report.watch != WatchdogState::Failed(libc::ENOENT));
    assert_eq!(told.watch, WatchdogState::Failed(libc::ENOTTY));
}
