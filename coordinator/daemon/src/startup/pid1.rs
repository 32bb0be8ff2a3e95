//! Runs as the first process of a container (P159): starts the daemon as a child, forwards signals
//! to it, and reaps orphaned processes. It ends with the exit status of the daemon.

use std::process::Command;

use anyhow::Context as _;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, wait};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The signals that are forwarded to the daemon, as in Patroni.
const FORWARDED: [Signal; 7] =
    [Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2, Signal::INT, Signal::ABORT, Signal::TERM];

/// Returns true if this is the first process.
pub fn is_first() -> bool {
    std::process::id() == 1
}

/// Runs this program again as a child and returns its exit status.
///
/// # Errors
/// If the child cannot be started.
pub fn run() -> anyhow::Result<i32> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let (sender, mut receiver) = mpsc::channel(16);
        let mut listening = JoinSet::new();
        for kind in FORWARDED {
            let mut stream = signal(SignalKind::from_raw(kind.as_raw()))?;
            let sender = sender.clone();
            listening.spawn(async move {
                while stream.recv().await.is_some() && sender.send(kind).await.is_ok() {}
            });
        }
        let mut children = signal(SignalKind::child())?;
        let program = std::env::current_exe().context("finding this program")?;
        let child =
            Command::new(program).args(std::env::args_os().skip(1)).spawn().context("starting the daemon")?;
        let daemon = i32::try_from(child.id()).ok().and_then(Pid::from_raw).context("its process id")?;
        loop {
            if let Some(status) = reap(daemon) {
                return Ok(status);
            }
            tokio::select! {
                _ = children.recv() => {}
                // An error means that the daemon has just ended. The next round reaps it.
                Some(kind) = receiver.recv() => drop(kill_process(daemon, kind)),
            }
        }
    })
}

/// Reaps all ended children. Returns the exit status of the daemon if it has ended.
fn reap(daemon: Pid) -> Option<i32> {
    while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
        if pid == daemon {
            return Some(status_of(status));
        }
    }
    None
}

/// The exit status as in a shell: 128 plus the signal number if a signal ended the process.
fn status_of(status: WaitStatus) -> i32 {
    status.exit_status().or_else(|| Some(128 + status.terminating_signal()?)).unwrap_or(1)
}
