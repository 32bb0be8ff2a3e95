//! Lets a restarted daemon connect to a running fencer: through a socket in the fencer's directory,
//! with a nonce that is valid once. No connection is accepted while a daemon is connected.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use matriarch_fencing::protocol::{FencerCommand, LARGEST, NONCE, NONCE_FILE, SOCKET};
use rustix::net::sockopt::socket_peercred;
use rustix::net::{
    AddressFamily, RecvFlags, SocketAddrUnix, SocketFlags, SocketType, accept_with, bind, listen, recv,
    socket_with,
};

/// Delay before a failed write is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Stack size of the thread. It is small, because all memory of the process is locked.
const STACK: usize = 128 << 10;

/// The socket for a new daemon. A separate thread writes to the disk, so that the event loop never
/// waits for it.
pub struct AdoptionSocket {
    listener: Arc<OnceLock<OwnedFd>>,
    nonce: [u8; NONCE],
    /// Sends nonces to the writing thread.
    nonce_writer: Sender<[u8; NONCE]>,
}

impl AdoptionSocket {
    /// Opens the socket in the working directory, and replaces that of an earlier fencer. If the
    /// disk fails, it tries again.
    ///
    /// # Errors
    /// If there is no thread or no random number.
    pub fn open() -> io::Result<Self> {
        let (nonce, listener) = (random()?, Arc::new(OnceLock::new()));
        let (nonce_writer, nonces) = mpsc::channel();
        let opened = Arc::clone(&listener);
        let write = move || {
            for nonce in nonces {
                while write(&nonce).and_then(|()| listen_here(&opened)).is_err() {
                    std::thread::park_timeout(RETRY_DELAY);
                }
            }
        };
        std::thread::Builder::new().name("door".to_owned()).stack_size(STACK).spawn(write)?;
        let adoption_socket = Self { listener, nonce, nonce_writer };
        adoption_socket.publish();
        Ok(adoption_socket)
    }

    /// The socket, once it exists.
    pub fn listener(&self) -> Option<&OwnedFd> {
        self.listener.get()
    }

    fn publish(&self) {
        // This cannot fail, because the thread runs as long as the process.
        let _ = self.nonce_writer.send(self.nonce);
    }

    /// Accepts a connection of the same user.
    pub fn accept(&self) -> Option<OwnedFd> {
        let connection = accept_with(self.listener()?, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK).ok()?;
        let peer = socket_peercred(&connection).ok()?;
        (peer.uid == rustix::process::geteuid()).then_some(connection)
    }

    /// Reads the first message of a connection.
    pub fn first_message(connection: &OwnedFd) -> Option<FencerCommand> {
        let mut buffer = [0; LARGEST];
        let (length, _) = recv(connection, &mut buffer, RecvFlags::DONTWAIT).ok()?;
        buffer.get(..length).and_then(FencerCommand::decode)
    }

    /// Returns true if the first message contains the current nonce. Then a new nonce is written,
    /// because each is valid once.
    pub fn has_valid_nonce(&mut self, first: Option<&FencerCommand>) -> bool {
        if first != Some(&FencerCommand::Claim(self.nonce)) {
            return false;
        }
        // The old nonce is no longer valid.
        self.nonce = random().unwrap_or_default();
        self.publish();
        true
    }
}

/// Opens the socket in the working directory, unless it is open.
#[allow(clippy::disallowed_methods, reason = "a file of the fencer's own, in its folder")]
fn listen_here(opened: &OnceLock<OwnedFd>) -> io::Result<()> {
    if opened.get().is_some() {
        return Ok(());
    }
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let listener = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
    match fs::remove_file(SOCKET) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    bind(&listener, &SocketAddrUnix::new(SOCKET)?)?;
    listen(&listener, 4)?;
    let _ = opened.set(listener);
    Ok(())
}

/// Writes a nonce to a file that only its owner can read.
#[allow(clippy::disallowed_methods, reason = "a file of the fencer's own, in its folder")]
fn write(nonce: &[u8; NONCE]) -> io::Result<()> {
    let temporary = format!("{NONCE_FILE}.new");
    let mut file = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&temporary)?;
    file.write_all(nonce)?;
    fs::rename(&temporary, NONCE_FILE)
}

fn random() -> io::Result<[u8; NONCE]> {
    let mut nonce = [0; NONCE];
    File::open("/dev/urandom")?.read_exact(&mut nonce)?;
    Ok(nonce)
}
