//! Opens a connection between members or clients of the Raft store: TCP, optional TLS, and a
//! handshake. With a password, both sides must prove that they know it before any other data is
//! read.

use std::time::Duration;

use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadHalf, WriteHalf};
use tokio::net::TcpStream;

use crate::store::raft::cipher::FrameCipher;
use crate::store::raft::frame::{self, ControlMessage, Frame, FrameError, LONGEST};
use crate::store::raft::handshake::{self, Authenticated, VERSION};
use crate::store::raft::secret::ClusterKey;
use crate::store::raft::security::Security;

/// Timeout of the handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of a write, and of its TCP acknowledgement.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a connection failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(
        "the certificates do not match ({0}): raft.cacert, raft.cert and raft.key must come from the same CA on \
         every member, and each cert must name its member's host"
    )]
    Certificate(String),
    #[error(transparent)]
    Noise(#[from] snow::Error),
    #[error("no answer within {}", crate::format_duration(.0))]
    Silent(Duration),
    #[error(
        "it does not know the password of the embedded store (raft.password), or it is not a member: a member that \
         has missed new-passwords fetches them itself; on any other host, copy the password files from a member, and reload"
    )]
    Password,
    #[error(
        "it has a password of the embedded store (raft.password) and this program has none: set the same password \
         everywhere"
    )]
    Open,
    #[error(
        "it has no password of the embedded store (raft.password) and this member has one: set the same password \
         everywhere"
    )]
    Sealed,
    #[error(
        "it speaks version {0} of the embedded store's protocol, and this program speaks version {VERSION}: install the same \
         version of matriarch on every host"
    )]
    Version(u32),
    #[error(
        "it belongs to a different embedded store ({theirs:x}) than this member ({ours:x}); the two were created \
         separately and cannot be merged: if one is a mistake, stop its members and move their data_dir away"
    )]
    Cluster { ours: u64, theirs: u64 },
    #[error(
        "one side belongs to the cluster {connects:?}, the other to {listens:?}: scope must be the same on every member of the \
         embedded store (raft), and each cluster needs a store of its own"
    )]
    Scope { connects: String, listens: String },
    #[error(
        "it is a witness: it serves no clients, and a member needs its password as raft.witnesses.password"
    )]
    Witness,
    #[error("it does not know yet which cluster it belongs to, and is asking the members that it knows")]
    Nameless,
    #[error("it refused: {0}")]
    Refused(String),
}

impl LinkError {
    /// Returns a certificate error if TLS caused the error. If the other side refused our
    /// certificate, this appears only at the first read.
    fn certificate_error(self) -> Self {
        let (Self::Io(error) | Self::Frame(FrameError::Io(error))) = &self else { return self };
        match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(tls_error) => Self::Certificate(tls_error.to_string()),
            None => self,
        }
    }
}

/// The greeting of each side. Only a side that knows the password can read it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// ID of the store; 0 for a client, or if there is none yet.
    pub cluster: u64,
    /// ID of the member; 0 for a client.
    pub member: u64,
    /// The address at which other members reach this member.
    pub address: String,
    /// The node's name; empty for a witness or a client.
    #[serde(default)]
    pub name: String,
    /// The site of the node or the witness.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
}

trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// An open connection.
pub(crate) struct RaftConnection {
    pub them: Hello,
    pub receiver: FrameReader,
    pub sender: FrameWriter,
    /// The key that the other side has proved to know.
    pub proved: ClusterKey,
}

/// The reading half of a connection.
pub(crate) struct FrameReader {
    /// Without the buffer, one heartbeat takes four to six system calls.
    stream: BufReader<ReadHalf<Box<dyn ByteStream>>>,
    cipher: FrameCipher,
}

/// The writing half of a connection.
pub(crate) struct FrameWriter {
    stream: WriteHalf<Box<dyn ByteStream>>,
    cipher: FrameCipher,
}

impl FrameReader {
    /// Reads one frame. Do not cancel this future, because the rest of the frame would be lost.
    pub async fn read(&mut self) -> Result<Frame, FrameError> {
        let encrypted = frame::read(&mut self.stream, LONGEST).await?;
        Frame::decode(&self.cipher.decrypt(&encrypted).ok_or(FrameError::Seal)?)
    }
}

impl FrameWriter {
    /// Writes one frame, with a timeout of two seconds.
    pub async fn write(&mut self, frame: &Frame) -> Result<(), FrameError> {
        let bytes = self.cipher.encrypt(&frame.encode()).ok_or(FrameError::Seal)?;
        let writing = frame::write(&mut self.stream, &bytes);
        let late = || std::io::Error::new(std::io::ErrorKind::TimedOut, "a write took too long");
        tokio::time::timeout(WRITE_TIMEOUT, writing).await.map_err(|_| late())?
    }
}

impl Security {
    /// Connects to `host:port` and waits until the other side accepts the connection.
    pub async fn connect(&self, address: &str, us: Hello) -> Result<RaftConnection, LinkError> {
        let connecting = async {
            let tcp = TcpStream::connect(address).await?;
            prepare(&tcp)?;
            let stream: Box<dyn ByteStream> = match &self.tls {
                None => Box::new(tcp),
                Some((connector, _)) => {
                    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
                    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
                    let name = ServerName::try_from(host);
                    let name = name.map_err(|error| std::io::Error::other(error.to_string()))?;
                    Box::new(connector.connect(name, tcp).await?)
                }
            };
            let mut link = self.handshake(stream, us, true).await?;
            match link.receiver.read().await? {
                Frame::Control(ControlMessage::Welcome) => Ok(link),
                Frame::Control(ControlMessage::Refuse(why)) => Err(LinkError::Refused(why)),
                _ => {
                    Err(FrameError::Garbage("it neither accepted nor refused the connection".to_owned())
                        .into())
                }
            }
        };
        let connected = tokio::time::timeout(HANDSHAKE_TIMEOUT, connecting).await;
        connected.map_err(|_| LinkError::Silent(HANDSHAKE_TIMEOUT))?.map_err(LinkError::certificate_error)
    }

    /// Accepts an incoming connection. The caller must then send [`ControlMessage::Welcome`] or
    /// [`ControlMessage::Refuse`].
    pub async fn accept(&self, tcp: TcpStream, us: Hello) -> Result<RaftConnection, LinkError> {
        let accepting = async {
            prepare(&tcp)?;
            let stream: Box<dyn ByteStream> = match &self.tls {
                None => Box::new(tcp),
                Some((_, acceptor)) => Box::new(acceptor.accept(tcp).await?),
            };
            self.handshake(stream, us, false).await
        };
        let accepted = tokio::time::timeout(HANDSHAKE_TIMEOUT, accepting).await;
        accepted.map_err(|_| LinkError::Silent(HANDSHAKE_TIMEOUT))?.map_err(LinkError::certificate_error)
    }

    /// Runs the handshake, and refuses a member of another store.
    async fn handshake(
        &self,
        mut stream: Box<dyn ByteStream>,
        us: Hello,
        is_client: bool,
    ) -> Result<RaftConnection, LinkError> {
        let ours = serde_json::to_vec(&us).unwrap_or_default();
        let Authenticated { greeting, key: proved, read_cipher, write_cipher } = if is_client {
            handshake::as_client(&mut stream, self, &ours).await?
        } else {
            handshake::as_server(&mut stream, self, &ours).await?
        };
        let them: Hello =
            serde_json::from_slice(&greeting).map_err(|error| FrameError::Garbage(error.to_string()))?;
        // Only a witness may use the key of the witnesses. Two members end up with it if their passwords differ.
        let is_witness = them.member != 0 && them.name.is_empty();
        if self.is_witness_key(&proved) && !self.only_votes() && !is_witness {
            return Err(LinkError::Password);
        }
        let (reader, writer) = tokio::io::split(stream);
        let receiver = FrameReader { stream: BufReader::new(reader), cipher: read_cipher };
        let mut sender = FrameWriter { stream: writer, cipher: write_cipher };
        if us.cluster != 0 && them.cluster != 0 && us.cluster != them.cluster {
            let why = LinkError::Cluster { ours: us.cluster, theirs: them.cluster };
            let error = LinkError::Cluster { ours: them.cluster, theirs: us.cluster };
            sender.write(&Frame::Control(ControlMessage::Refuse(error.to_string()))).await?;
            return Err(why);
        }
        Ok(RaftConnection { them, receiver, sender, proved })
    }
}

impl Hello {
    /// Creates the greeting for a new connection.
    pub fn new(cluster: u64, member: u64, address: String) -> Self {
        Self { cluster, member, address, name: String::new(), site: None }
    }

    /// Adds the node's name.
    pub fn with_name(self, name: &str) -> Self {
        Self { name: name.to_owned(), ..self }
    }
}

/// Sends small frames without delay, and detects peers that no longer answer.
fn prepare(tcp: &TcpStream) -> std::io::Result<()> {
    tcp.set_nodelay(true)?;
    let timeout_ms = u32::try_from(WRITE_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
    rustix::net::sockopt::set_tcp_user_timeout(tcp, timeout_ms)?;
    Ok(())
}
