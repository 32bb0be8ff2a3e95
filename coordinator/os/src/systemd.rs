//! Notifies systemd when the daemon is ready, reloads or stops (sd_notify(3), P160), and
//! receives the signals that stop or reload it.

use std::ffi::{OsStr, OsString};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The extra time that each message of a stopping daemon requests.
const EXTENSION: Duration = Duration::from_secs(120);
/// How often a stopping daemon sends the message.
pub const EXTENSION_INTERVAL: Duration = Duration::from_secs(20);

/// The states for systemd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SystemdState {
    /// The node runs, or has reloaded its configuration.
    Ready,
    /// The node reloads its configuration.
    Reloading,
    /// The daemon stops. It requests more time than `TimeoutStopSec`, because the last checkpoint
    /// may take longer.
    Stopping,
}

/// Notifies systemd, if it has started the daemon with `NOTIFY_SOCKET`.
pub fn notify(state: SystemdState) {
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty())
        && let Err(error) = send(&socket, state)
    {
        tracing::warn!("systemd was not notified of {state:?} at {}: {error}", socket.display());
    }
}

fn send(socket: &OsString, state: SystemdState) -> std::io::Result<()> {
    let text = match state {
        SystemdState::Ready => "READY=1".to_owned(),
        // systemd needs the time of the reload (Type=notify-reload).
        SystemdState::Reloading => format!("RELOADING=1\nMONOTONIC_USEC={}", monotonic_usec()),
        SystemdState::Stopping => format!("STOPPING=1\nEXTEND_TIMEOUT_USEC={}", EXTENSION.as_micros()),
    };
    let to = UnixDatagram::unbound()?;
    to.set_nonblocking(true)?;
    to.send_to_addr(text.as_bytes(), &address(socket)?).map(drop)
}

/// The socket is a path, or an abstract name after `@`.
fn address(socket: &OsStr) -> std::io::Result<SocketAddr> {
    match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(socket),
    }
}

fn monotonic_usec() -> i64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    now.tv_sec * 1_000_000 + now.tv_nsec / 1000
}

/// Signals of the operating system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// SIGTERM or SIGINT: hand over, stop Postgres, exit.
    Stop,
    /// SIGHUP: reload the configuration.
    Reload,
}

/// Listens for the signals.
///
/// # Errors
/// If the process cannot listen for them.
pub fn listen() -> anyhow::Result<mpsc::Receiver<Signal>> {
    let (sender, receiver) = mpsc::channel(4);
    let mut term = signal(SignalKind::terminate())?;
    let mut int = signal(SignalKind::interrupt())?;
    let mut hup = signal(SignalKind::hangup())?;
    let mut listening = JoinSet::new();
    listening.spawn(async move {
        loop {
            let received = tokio::select! {
                _ = term.recv() => Signal::Stop,
                _ = int.recv() => Signal::Stop,
                _ = hup.recv() => Signal::Reload,
            };
            if sender.send(received).await.is_err() {
                return;
            }
        }
    });
    listening.detach_all();
    Ok(receiver)
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_receives_each_state() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let by_path = UnixDatagram::bind(&path).unwrap();
        let name = format!("matriarch-notify-{}", std::process::id());
        let by_name = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        for (socket, hears) in [(path.into_os_string(), by_path), (format!("@{name}").into(), by_name)] {
            let heard = |word| {
                send(&socket, word).unwrap();
                let mut text = [0; 200];
                let length = hears.recv(&mut text).unwrap();
                String::from_utf8(text[..length].to_vec()).unwrap()
            };
            assert_eq!(heard(SystemdState::Ready), "READY=1");
            assert!(heard(SystemdState::Reloading).starts_with("RELOADING=1\nMONOTONIC_USEC="));
            assert_eq!(heard(SystemdState::Stopping), "STOPPING=1\nEXTEND_TIMEOUT_USEC=120000000");
        }
        assert!(send(&"/no/such/socket".into(), SystemdState::Ready).is_err());
    }
}
