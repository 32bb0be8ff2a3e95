//! The lease firewall: the kernel closes the port of Postgres at the end of the lease, even if the
//! daemon and the fencer are frozen (docs/src/protocol.md#what-stops-an-old-primary). The rules need an
//! element with a timeout, and each new deadline of the fencer renews it.
//!
//! A separate thread talks to the kernel, because a program that loads many rules can block it.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use matriarch_dcs::Moment;
use matriarch_fencing::deadline::{Deadline, Now};
use matriarch_fencing::protocol::{FirewallPort, FirewallState};
use rustix::event::{EventfdFlags, eventfd};

use crate::nftables::Nftables;

/// Stack size of the thread. It is small, because the memory is locked.
const STACK: usize = 128 << 10;
/// Linux slews the clock of the timeout by at most 10 %, so the timeout is this share of the
/// remaining time, in percent. A fencer that runs renews it again before it ends.
const SAFE_PERCENT: u32 = 90;
/// The timeout is renewed after this share of it, in percent.
const RENEW_PERCENT: u32 = 80;
/// Shorter timeouts are not set: the deadline is about to pass.
const MIN_TIMEOUT: Duration = Duration::from_millis(20);
/// If a transaction takes longer, it is repeated, because the timeout began late.
const MAX_TRANSACTION_TIME: Duration = Duration::from_millis(50);
/// Maximum number of transactions for one deadline.
const TRIES: u32 = 5;
/// Time limit for the last transaction when the fencer ends.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Messages to the thread.
enum FirewallMessage {
    /// Tests if the rules can be used.
    Test(FirewallPort),
    /// Keeps the port open until the deadline.
    Open(FirewallPort, Deadline),
    /// Removes the rules.
    Remove(FirewallPort),
}

/// Sends messages to the thread without waiting.
pub struct Firewall {
    sender: Sender<FirewallMessage>,
    state: Arc<AtomicU64>,
    /// Readable after a change of the state.
    changed: Arc<OwnedFd>,
    filter: Option<FirewallPort>,
    /// The rules may exist.
    installed: bool,
    served: Option<Deadline>,
    /// When the timeout must be renewed, even without a new deadline.
    renew_at: Moment,
    /// Closed when the thread has ended.
    ended: Receiver<()>,
}

impl Firewall {
    /// Starts the thread.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start() -> io::Result<Self> {
        let (sender, receiver) = channel();
        let (end, ended) = channel();
        let state = Arc::new(AtomicU64::new(FirewallState::Off.encode()));
        let changed = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        let (thread_state, thread_event) = (Arc::clone(&state), Arc::clone(&changed));
        let work = move || {
            let _end: Sender<()> = end;
            serve(&receiver, &thread_state, &thread_event);
        };
        thread::Builder::new().name("firewall".to_owned()).stack_size(STACK).spawn(work)?;
        let renew_at = Moment::default();
        Ok(Self { sender, state, changed, filter: None, installed: false, served: None, renew_at, ended })
    }

    /// Sets the port. If the firewall is off, a table of an earlier run is still removed.
    pub fn set(&mut self, filter: FirewallPort) {
        if filter.wanted && !self.installed {
            self.send(FirewallMessage::Test(filter.clone()));
        }
        self.installed |= !filter.wanted;
        self.filter = Some(filter);
        self.served = None;
    }

    /// The state for the daemon.
    pub fn state(&self) -> FirewallState {
        FirewallState::decode(self.state.load(Ordering::SeqCst))
    }

    /// A file descriptor that is readable after a change of the state.
    pub fn changed(&self) -> &OwnedFd {
        &self.changed
    }

    /// Clears the event of `changed`.
    pub fn clear_event(&self) {
        let _ = rustix::io::read(&*self.changed, &mut [0; 8]);
    }

    /// Returns true if the rules may exist.
    pub fn is_installed(&self) -> bool {
        self.installed
    }

    /// Notes that a killed fencer may have left its rules.
    pub fn expect_old_rules(&mut self) {
        self.installed = true;
    }

    /// Keeps the port open until this deadline.
    pub fn keep_open(&mut self, deadline: Deadline, now: Now) {
        let Some(filter) = self.filter.clone() else { return };
        if !filter.wanted {
            return self.remove();
        }
        if self.served == Some(deadline) && now.boot < self.renew_at {
            return;
        }
        let span = open_time(deadline, now);
        if span < MIN_TIMEOUT {
            return;
        }
        (self.served, self.renew_at, self.installed) =
            (Some(deadline), now.boot + span * RENEW_PERCENT / 100, true);
        self.send(FirewallMessage::Open(filter, deadline));
    }

    /// Removes the rules. Call it only when no process can serve clients any more.
    pub fn remove(&mut self) {
        if let Some(filter) = self.filter.clone().filter(|_| self.installed) {
            self.send(FirewallMessage::Remove(filter));
            (self.installed, self.served) = (false, None);
        }
    }

    /// Waits until the thread has processed all messages.
    pub fn finish(self) {
        drop(self.sender);
        let _ = self.ended.recv_timeout(EXIT_TIMEOUT);
    }

    fn send(&self, message: FirewallMessage) {
        // This cannot fail, because the thread runs as long as the sender exists.
        let _ = self.sender.send(message);
    }
}

/// How long the port may stay open after `now`.
fn open_time(deadline: Deadline, now: Now) -> Duration {
    let left = Duration::from_nanos(deadline.raw.saturating_sub(now.raw));
    now.boot.until(deadline.boot).min(left) * SAFE_PERCENT / 100
}

/// Tests if the rules can be used, for `matriarch doctor`. Returns 0 or the error number (errno).
pub fn test() -> i32 {
    let table = format!("matriarch/doctor/{}", std::process::id());
    let filter = FirewallPort { wanted: true, table, port: 5432, addresses: Vec::new(), refuses_new: false };
    let tested = Nftables::open().and_then(|tables| tables.test(&filter));
    tested.map_or_else(|error| error.raw_os_error().unwrap_or(libc::EIO), |()| 0)
}

fn serve(receiver: &Receiver<FirewallMessage>, state: &AtomicU64, changed: &OwnedFd) {
    let tables = Nftables::open();
    let mut current = None;
    while let Ok(message) = receiver.recv() {
        let done = match &tables {
            Ok(tables) => apply(tables, message, &mut current),
            Err(error) => Err(io::Error::from_raw_os_error(error.raw_os_error().unwrap_or(libc::EIO))),
        };
        let new_state = done.unwrap_or_else(|error| {
            current = None;
            FirewallState::Failed(error.raw_os_error().unwrap_or(libc::EIO))
        });
        if state.swap(new_state.encode(), Ordering::SeqCst) != new_state.encode() {
            let _ = rustix::io::write(changed, &1u64.to_ne_bytes());
        }
    }
}

fn apply(
    tables: &Nftables,
    message: FirewallMessage,
    current: &mut Option<FirewallPort>,
) -> io::Result<FirewallState> {
    match message {
        FirewallMessage::Test(filter) => tables.test(&filter).map(|()| FirewallState::Usable),
        FirewallMessage::Remove(filter) => {
            *current = None;
            tables.remove(&filter).map(|()| FirewallState::Usable)
        }
        FirewallMessage::Open(filter, deadline) => {
            let mut is_late = false;
            for _ in 0..TRIES {
                let now = Now::read();
                let span = open_time(deadline, now);
                if span < MIN_TIMEOUT {
                    // This thread was frozen before the last transaction, so its timeout is too long.
                    if is_late {
                        tables.close(&filter)?;
                    }
                    break;
                }
                // Renewing fails if the timeout has ended, or if a program has deleted all rules.
                let renewed = current.as_ref() == Some(&filter) && tables.renew(&filter, span).is_ok();
                if !renewed {
                    tables.install(&filter, span)?;
                }
                *current = Some(filter.clone());
                is_late = Moment::now().since(now.boot) >= MAX_TRANSACTION_TIME;
                if !is_late {
                    break;
                }
            }
            Ok(FirewallState::Active)
        }
    }
}
