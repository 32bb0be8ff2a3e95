//! Tests the lease firewall in a network namespace: the kernel closes the port at the deadline of a
//! frozen fencer, also in open sessions. The tests need root.

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use matriarch_chaos::cluster::hosts::netns;
use matriarch_chaos::cluster::setup;
use matriarch_dcs::{Epoch, Moment};
use matriarch_fencing::deadline::{Deadline, Now};
use matriarch_fencing::process_table::DataDirIdentity;
use matriarch_fencing::protocol::{FencerCommand, FencerReport, FirewallPort, FirewallState, LARGEST};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socketpair};
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::requirements::require;

/// A generous timeout for a busy machine.
const LONG: Duration = Duration::from_secs(20);
const PORT: u16 = 5432;

/// A network namespace. It exists as long as its process.
struct NamespaceHost(Child);

impl NamespaceHost {
    fn make() -> Self {
        let host = Self(Command::new("unshare").args(["-n", "sleep", "600"]).spawn().unwrap());
        let own = fs::read_link("/proc/self/ns/net").unwrap();
        let end = Moment::now() + LONG;
        while fs::read_link(host.space()).is_ok_and(|space| space == own) {
            assert!(Moment::now() < end, "there is no namespace");
            std::thread::park_timeout(Duration::from_millis(5));
        }
        host.run(&["ip", "link", "set", "lo", "up"]);
        host
    }

    fn space(&self) -> String {
        format!("/proc/{}/ns/net", self.0.id())
    }

    /// A command that starts a program in the namespace.
    fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.space())).arg(program);
        command
    }

    fn run(&self, line: &[&str]) -> String {
        let done = self.command(line[0]).args(&line[1..]).output().unwrap();
        assert!(done.status.success(), "{line:?}: {}", String::from_utf8_lossy(&done.stderr));
        String::from_utf8(done.stdout).unwrap()
    }

    /// Runs code in a thread in the namespace. Its sockets stay there.
    fn within<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let space = File::open(self.space()).unwrap();
        let work = || {
            move_into_link_name_space(space.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            work()
        };
        std::thread::scope(|scope| scope.spawn(work).join().unwrap())
    }

    fn listen(&self, port: u16) -> TcpListener {
        self.within(|| TcpListener::bind(("127.0.0.1", port)).unwrap())
    }

    fn connect(&self, port: u16) -> std::io::Result<TcpStream> {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        self.within(|| TcpStream::connect_timeout(&address, LONG))
    }

    /// Opens a session: the client's end, and that of the server.
    fn session(&self, listener: &TcpListener) -> [TcpStream; 2] {
        let client = self.connect(listener.local_addr().unwrap().port()).unwrap();
        let ends = [client, listener.accept().unwrap().0];
        for end in &ends {
            end.set_read_timeout(Some(LONG)).unwrap();
        }
        ends
    }
}

impl Drop for NamespaceHost {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A fencer in the namespace, and the daemon's end of its socket.
struct NamespaceFencer {
    child: Child,
    socket: OwnedFd,
}

impl NamespaceFencer {
    async fn start(host: &NamespaceHost, folder: &Path) -> Self {
        let program = setup::tools().await.unwrap().built.join("matriarch-fencer");
        let pair =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).unwrap();
        let mut command = host.command(program.to_str().unwrap());
        let child = command.current_dir(folder).stdin(pair.1).spawn().unwrap();
        let fencer = Self { child, socket: pair.0 };
        let table = "matriarch/demo/n1".to_owned();
        fencer.say(&FencerCommand::Firewall(FirewallPort {
            wanted: true,
            table,
            port: PORT,
            addresses: Vec::new(),
            refuses_new: false,
        }));
        fencer.hear_until(|report| report.firewall == FirewallState::Usable);
        fencer
    }

    fn say(&self, order: &FencerCommand) {
        send(&self.socket, &order.encode(), SendFlags::NOSIGNAL).unwrap();
    }

    fn arm(&self, deadline: Deadline) {
        let home = DataDirIdentity::known(b"nobody".to_vec(), "/nonexistent".into(), None);
        self.say(&FencerCommand::Arm { number: 1, deadline, home });
        self.hear_until(|report| report.firewall == FirewallState::Active);
    }

    fn hear_until(&self, enough: impl Fn(&FencerReport) -> bool) {
        let mut buffer = [0; LARGEST];
        loop {
            let limit = Timespec { tv_sec: LONG.as_secs().cast_signed(), tv_nsec: 0 };
            // The children of other tests interrupt the wait with SIGCHLD.
            let wait = || poll(&mut [PollFd::new(&self.socket, PollFlags::IN)], Some(&limit));
            assert!(rustix::io::retry_on_intr(wait).unwrap() > 0);
            let (said, _) = recv(&self.socket, &mut buffer, RecvFlags::empty()).unwrap();
            if enough(&FencerReport::decode(&buffer[..said]).unwrap()) {
                return;
            }
        }
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_raw(self.child.id().cast_signed()).unwrap(), signal).unwrap();
    }
}

impl Drop for NamespaceFencer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn within(span: Duration) -> Deadline {
    Deadline { epoch: Epoch(7), ..Deadline::grace(span, Now::read()) }
}

/// F37: a client that waits for an answer gets an error when the server sends it, and not the answer.
#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn the_kernel_closes_the_port_of_a_frozen_fencer() {
    require("namespaces", netns::works().await);
    let (host, folder) = (NamespaceHost::make(), tempfile::tempdir().unwrap());
    let fencer = NamespaceFencer::start(&host, folder.path()).await;
    let (listener, other) = (host.listen(PORT), host.listen(PORT + 1));
    let [mut client, mut server] = host.session(&listener);
    let [mut idle, _other_end] = host.session(&listener);
    let [mut far_client, mut far_server] = host.session(&other);
    let deadline = within(Duration::from_secs(3));
    fencer.arm(deadline);
    fencer.signal(Signal::STOP);
    let mut last = Moment::now();
    let error = loop {
        // After the cut, the server's own writes only fill its buffer.
        let _ = server.write_all(b"x");
        match client.read_exact(&mut [0]) {
            Ok(()) => last = Moment::now(),
            Err(error) => break error,
        }
        std::thread::park_timeout(Duration::from_millis(5));
    };
    assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{error}");
    println!("the last answer came {:?} before the deadline", last.until(deadline.boot));
    assert!(last < deadline.boot, "an answer after the deadline");
    let refused = host.connect(PORT).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused, "{refused}");
    idle.write_all(b"commit").unwrap();
    assert_eq!(idle.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    far_client.write_all(b"x").unwrap();
    far_server.read_exact(&mut [0]).unwrap();
    assert!(host.run(&["nft", "list", "tables"]).contains("matriarch/demo/n1"));

    // The fencer kills the instance, and then the port is open for the next server.
    fencer.signal(Signal::CONT);
    fencer.hear_until(|report| report.kills == 1);
    fencer.hear_until(|report| report.firewall == FirewallState::Usable);
    host.connect(PORT).unwrap();
    assert_eq!(host.run(&["nft", "list", "ruleset"]), "");
}

/// A fencer that runs keeps the port open until the deadline, also after another program has deleted
/// all rules.
#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn each_renewal_keeps_the_port_open() {
    require("namespaces", netns::works().await);
    let (host, folder) = (NamespaceHost::make(), tempfile::tempdir().unwrap());
    let fencer = NamespaceFencer::start(&host, folder.path()).await;
    let listener = host.listen(PORT);
    let [mut client, mut server] = host.session(&listener);
    let span = Duration::from_secs(3);
    fencer.arm(within(span));
    let end = Moment::now() + 2 * span;
    let mut number = 1;
    while Moment::now() < end {
        number += 1;
        fencer.say(&FencerCommand::Extend { number, deadline: within(span) });
        fencer.hear_until(|report| report.number == number);
        if number == 3 {
            host.run(&["nft", "flush", "ruleset"]);
        }
        client.write_all(b"x").unwrap();
        server.read_exact(&mut [0]).unwrap();
        std::thread::park_timeout(Duration::from_millis(200));
    }
    assert!(host.run(&["nft", "list", "ruleset"]).contains("elements = { 5432 timeout"));
    fencer.say(&FencerCommand::Disarm { number: 999 });
    fencer.hear_until(|report| report.firewall == FirewallState::Usable);
    assert_eq!(host.run(&["nft", "list", "ruleset"]), "");
}

/// If daemon and fencer are killed, the rules stay and close the port. The next fencer removes them
/// when its daemon says that no server takes writes.
#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn the_next_fencer_removes_old_rules() {
    require("namespaces", netns::works().await);
    let (host, folder) = (NamespaceHost::make(), tempfile::tempdir().unwrap());
    let killed = NamespaceFencer::start(&host, folder.path()).await;
    let deadline = within(Duration::from_millis(1500));
    killed.arm(deadline);
    drop(killed);
    let _listener = host.listen(PORT);
    while Moment::now() < deadline.boot {
        std::thread::park_timeout(Moment::now().until(deadline.boot));
    }
    assert!(host.connect(PORT).is_err());
    let next = NamespaceFencer::start(&host, folder.path()).await;
    assert!(host.connect(PORT).is_err(), "the old server may still take writes");
    next.say(&FencerCommand::Disarm { number: 1 });
    let end = Moment::now() + LONG;
    while host.connect(PORT).is_err() {
        assert!(Moment::now() < end, "the old rules stay");
        std::thread::park_timeout(Duration::from_millis(5));
    }
    drop(next);
    assert_eq!(host.run(&["nft", "list", "ruleset"]), "");
}
