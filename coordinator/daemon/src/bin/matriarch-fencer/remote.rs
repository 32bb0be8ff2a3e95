//! Answers standbys over the network: is the daemon stopped or gone, and has Postgres ended? It lets
//! them have Postgres killed only after the daemon was absent for a while
//! (docs/src/protocol.md#what-stops-an-old-primary).

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use matriarch_dcs::Moment;
use matriarch_fencing::protocol::{RemoteReport, RemoteTerms};
use matriarch_fencing::remote::{FencerRequest, FencerVerdict, PACKET};

/// How much longer a daemon that has ended is awaited than a stopped one. systemd starts it again
/// after 1 s, and Postgres then needs no failover.
const RESTART_GRACE: Duration = Duration::from_secs(2);
/// At most `PACKETS` are read in this time. The fencer has real-time priority, so a flood would take
/// a core from Postgres.
const RATE_WINDOW: Duration = Duration::from_millis(100);
const PACKETS: u32 = 50;
/// How long the fencer stays after a kill, to tell the standbys.
const TIME_AFTER_KILL: Duration = Duration::from_secs(3);

/// A request and its sender.
pub type ReceivedRequest = (FencerRequest, SocketAddr);

/// Why the daemon does not act.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DaemonAbsence {
    /// A signal or a debugger has stopped it, after this number of context switches.
    Stopped(u64),
    /// It has closed the connection.
    Ended,
}

/// The UDP port, and what the fencer may answer there.
#[derive(Default)]
pub struct RemotePort {
    open: Option<(UdpSocket, RemoteTerms)>,
    absent: Option<(DaemonAbsence, Moment)>,
    /// Set after a kill: until when the standbys are told.
    fenced_until: Option<Moment>,
    /// The end of the current window, and the packets that were read in it.
    window: (Moment, u32),
    /// What the daemon is told.
    pub report: RemoteReport,
}

impl RemotePort {
    /// Opens the port with these terms, or closes it.
    pub fn set(&mut self, terms: Option<RemoteTerms>) {
        let before =
            self.open.take().zip(terms).filter(|((_, before), terms)| before.address == terms.address);
        (self.absent, self.fenced_until) = (None, None);
        let Some(terms) = terms else { return };
        let socket = before.map_or_else(|| bind(terms.address), |((socket, _), _)| Ok(socket));
        self.report.error =
            socket.as_ref().err().map_or(0, |error| error.raw_os_error().unwrap_or(libc::EIO));
        self.open = socket.ok().map(|socket| (socket, terms));
    }

    /// Notes that the daemon has sent a message. After a kill it then decides itself who leads.
    pub fn note_daemon_message(&mut self) {
        self.absent = None;
        if self.fenced_until.is_some() {
            self.set(None);
        }
    }

    /// Notes that the daemon has ended.
    pub fn note_daemon_end(&mut self, now: Moment) {
        self.absent = Some((DaemonAbsence::Ended, now));
    }

    /// Notes that a new daemon is starting. It has time until the deadline.
    pub fn expect_daemon(&mut self) {
        if let Some((_, terms)) = &mut self.open {
            terms.time_limit = None;
        }
    }

    /// Notes that no process of Postgres is left.
    pub fn note_kill(&mut self, now: Moment) {
        if let Some((_, terms)) = &self.open {
            (self.fenced_until, self.report.fenced) = (Some(now + TIME_AFTER_KILL), terms.revision);
        }
    }

    /// Returns true while standbys may still need the answer that Postgres has ended.
    pub fn is_awaited(&self, now: Moment) -> bool {
        self.fenced_until.is_some_and(|until| now < until)
    }

    /// The next time at which the state changes without a message.
    pub fn next_change(&self, now: Moment) -> Option<Moment> {
        let reads_again = self.is_flooded(now).then_some(self.window.0);
        reads_again.into_iter().chain(self.fenced_until.filter(|until| now < *until)).min()
    }

    /// The socket, if a packet may be read now.
    pub fn socket(&self, now: Moment) -> Option<&UdpSocket> {
        self.open.as_ref().filter(|_| !self.is_flooded(now)).map(|(socket, _)| socket)
    }

    fn is_flooded(&self, now: Moment) -> bool {
        now < self.window.0 && self.window.1 >= PACKETS
    }

    /// Reads one packet. Returns it if it is a signed request about the current epoch. Other
    /// requests are refused.
    pub fn receive(&mut self, now: Moment) -> Option<ReceivedRequest> {
        self.window =
            if now < self.window.0 { (self.window.0, self.window.1 + 1) } else { (now + RATE_WINDOW, 1) };
        let (socket, terms) = self.open.as_ref()?;
        let mut packet = [0; PACKET + 1];
        let (size, sender) = socket.recv_from(&mut packet).ok()?;
        let (request, is_signed) = FencerRequest::decode(packet.get(..size)?, &terms.key)?;
        let refusal = if !is_signed {
            self.report.wrong_secret.get_or_insert(sender.ip());
            FencerVerdict::WrongSecret
        } else if request.epoch != terms.epoch {
            // A standby whose view is a moment late only asks, and that needs no log line.
            if request.kill.is_some() {
                self.report.other_epoch.get_or_insert(sender.ip());
            }
            FencerVerdict::OtherEpoch(terms.epoch)
        } else {
            return Some((request, sender));
        };
        let _ = socket.send_to(&request.answer(refusal, &terms.key), sender);
        None
    }

    /// Returns true if the request asks for the kill, and the daemon has been absent for long enough.
    pub fn may_kill(&mut self, (request, _): &ReceivedRequest, now: Moment) -> bool {
        request.kill.is_some_and(|since| self.verdict(now) == Some(FencerVerdict::DaemonAbsent(since)))
    }

    /// Answers a request with the present state. If the answer is lost, the standby asks again.
    pub fn answer(&mut self, (request, sender): &ReceivedRequest, now: Moment) {
        if let (Some(verdict), Some((socket, terms))) = (self.verdict(now), &self.open) {
            let _ = socket.send_to(&request.answer(verdict, &terms.key), sender);
        }
    }

    fn verdict(&mut self, now: Moment) -> Option<FencerVerdict> {
        let (_, terms) = self.open.as_ref()?;
        if self.fenced_until.is_some() {
            return Some(FencerVerdict::Fenced(terms.revision));
        }
        if !matches!(self.absent, Some((DaemonAbsence::Ended, _))) {
            // If the number has changed, the daemon has run in between. It is only slow.
            let same =
                |absence| self.absent.filter(|(before, _)| *before == absence).unwrap_or((absence, now));
            self.absent = stopped(terms.daemon).map(DaemonAbsence::Stopped).map(same);
        }
        let (Some((absence, since)), Some(time_limit)) = (self.absent, terms.time_limit) else {
            return Some(FencerVerdict::DaemonPresent);
        };
        let due =
            since + time_limit + if absence == DaemonAbsence::Ended { RESTART_GRACE } else { Duration::ZERO };
        Some(if now < due {
            FencerVerdict::DaemonAwaited(now.until(due))
        } else {
            FencerVerdict::DaemonAbsent(since)
        })
    }
}

fn bind(address: SocketAddr) -> std::io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Returns how often a stopped process has left the CPU. `None` if it is not stopped, or if that is
/// not known.
fn stopped(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let field = |name: &str| status.lines().find_map(|line| Some(line.strip_prefix(name)?.trim()));
    field("State:").filter(|state| state.starts_with(['T', 't']))?;
    field("voluntary_ctxt_switches:")?.parse().ok()
}
