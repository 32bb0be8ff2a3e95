//! Opens a connection between members or clients of the Raft store: TCP, optional TLS, and a
//! handshake. With a password, both sides must prove that they know it before any other data is
//! read.

use std::time::Duration;

use ring::agreement::{EphemeralPrivateKey, X25519};
use ring::rand::{SecureRandom, SystemRandom};
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadHalf, WriteHalf};
use tokio::net::TcpStream;

use crate::store::raft::frame::{ControlMessage, Frame, FrameCipher, FrameError, LONGEST, LONGEST_HELLO};
use crate::store::raft::secret::{ClusterKey, ConnectionKeys};
use crate::store::raft::security::Security;
use crate::store::raft::{frame, secret};

/// The protocol version of this program.
const VERSION: u32 = 2;
/// Timeout of the handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of a write, and of its TCP acknowledgement.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// Length of a proof in bytes, and the maximum number per side: one for the current and one for the
/// previous password.
const PROOF_LEN: usize = 32;
const MAX_PASSWORDS: usize = 2;

/// Why a connection failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(
        "the certificates do not fit ({0}): raft.cacert, raft.cert and raft.key must be of one authority on every member, and \
         each cert must name its member's host"
    )]
    Certificate(String),
    #[error("no answer within {}", crate::format_duration(.0))]
    Silent(Duration),
    #[error("it does not know the password of the embedded store (raft.password), or it is no member")]
    Password,
    #[error(
        "it has a password of the embedded store (raft.password) and this program has none: write the same for all"
    )]
    Open,
    #[error(
        "it has no password of the embedded store (raft.password) and this member has one: write the same for all"
    )]
    Sealed,
    #[error(
        "it speaks version {0} of the embedded store's protocol, and this program speaks version {VERSION}: install the same \
         version of matriarch on every host"
    )]
    Version(u32),
    #[error(
        "it belongs to another embedded store ({theirs:x}) than this member ({ours:x}); the two were created separately and cannot be merged: if one is a mistake, stop its members and move their data_dir away"
    )]
    Cluster { ours: u64, theirs: u64 },
    #[error(
        "one side belongs to the cluster {connects:?}, the other to {listens:?}: scope must be the same on every member of the \
         embedded store (raft), and each cluster needs a store of its own"
    )]
    Scope { connects: String, listens: String },
    #[error("it has not heard yet which cluster it belongs to: it asks the members that it knows")]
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

/// The greeting of each side.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    matriarch: u32,
    /// ID of the store; 0 for a client, or if there is none yet.
    pub cluster: u64,
    /// ID of the member; 0 for a client.
    pub member: u64,
    /// The address at which other members reach this member.
    pub address: String,
    /// The node's name; empty for a witness or a client.
    #[serde(default)]
    pub name: String,
    /// True if the sender keeps renewals in memory ([`RaftAction::RenewInMemory`]).
    ///
    /// [`RaftAction::RenewInMemory`]: crate::store::raft::command::RaftAction::RenewInMemory
    #[serde(default)]
    pub renews_in_memory: bool,
    /// True if the sender has a password.
    sealed: bool,
    /// The sender's cluster; empty if it is not known yet.
    #[serde(default)]
    scope: String,
    nonce: Vec<u8>,
    /// The public key of a key pair that is used only for this connection.
    #[serde(default)]
    share: Vec<u8>,
}

/// The part of the greeting that is the same in all versions.
#[derive(Deserialize)]
struct Version {
    matriarch: u32,
}

trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// An open connection.
pub(crate) struct RaftConnection {
    pub them: Hello,
    pub receiver: FrameReader,
    pub sender: FrameWriter,
    /// The key that the other side has proved to know, if there is a password.
    pub proved: Option<ClusterKey>,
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
        Frame::decode(&frame::read(&mut self.stream, &mut self.cipher, LONGEST).await?)
    }
}

impl FrameWriter {
    /// Writes one frame, with a timeout of two seconds.
    pub async fn write(&mut self, frame: &Frame) -> Result<(), FrameError> {
        let bytes = frame.encode();
        let writing = frame::write(&mut self.stream, &mut self.cipher, &bytes);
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
                    Err(FrameError::Garbage("it does not say whether this program is welcome".to_owned())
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

    /// Exchanges greetings. With a password, first the connecting side proves that it knows it,
    /// then the other. Proofs and keys depend on both greetings, so they cannot be used for another
    /// connection.
    async fn handshake(
        &self,
        mut stream: Box<dyn ByteStream>,
        us: Hello,
        is_client: bool,
    ) -> Result<RaftConnection, LinkError> {
        let no_random = |_| std::io::Error::other("the system gives no random numbers");
        let private = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new()).map_err(no_random)?;
        let share = private.compute_public_key().map_err(no_random)?.as_ref().to_vec();
        let us = Hello { sealed: self.has_password(), scope: self.cluster(), share, ..us };
        let ours = serde_json::to_vec(&us).unwrap_or_default();
        let mut no_cipher = FrameCipher::default();
        frame::write(&mut stream, &mut no_cipher, &ours).await?;
        let theirs = frame::read(&mut stream, &mut no_cipher, LONGEST_HELLO).await?;
        let them = Hello::read(&theirs)?;
        match (us.sealed, them.sealed) {
            (false, true) => return Err(LinkError::Open),
            (true, false) => return Err(LinkError::Sealed),
            (true, true) | (false, false) => {}
        }
        let mut proved = None;
        let (mut read_cipher, mut write_cipher) = (FrameCipher::default(), FrameCipher::default());
        if us.sealed {
            let cluster =
                if is_client { common(&us.scope, &them.scope)? } else { common(&them.scope, &us.scope)? };
            let shared = secret::agree(private, &them.share).ok_or(LinkError::Password)?;
            let greetings = if is_client { [&*ours, &theirs] } else { [&*theirs, &ours] };
            let keys = self.keys(cluster).into_iter();
            let keys = keys
                .map(|cluster_key| (ConnectionKeys::new(&cluster_key, &shared, greetings), cluster_key))
                .collect();
            let (keys, cluster_key) = authenticate(&mut stream, keys, is_client).await?;
            self.set_cluster(cluster);
            (read_cipher, write_cipher) =
                (FrameCipher::with(keys.direction(!is_client)), FrameCipher::with(keys.direction(is_client)));
            proved = Some(cluster_key);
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

/// Returns the cluster whose password is used: that of the listener. A new client may not know it
/// yet.
fn common<'a>(connects: &str, listens: &'a str) -> Result<&'a str, LinkError> {
    match (connects, listens) {
        (_, "") if !connects.is_empty() => Err(LinkError::Nameless),
        ("", _) => Ok(listens),
        _ if connects == listens => Ok(listens),
        _ => Err(LinkError::Scope { connects: connects.to_owned(), listens: listens.to_owned() }),
    }
}

/// Each side proves that it knows a password of the other. Returns the keys of the newest common
/// password.
async fn authenticate(
    stream: &mut Box<dyn ByteStream>,
    keys: Vec<(ConnectionKeys, ClusterKey)>,
    is_client: bool,
) -> Result<(ConnectionKeys, ClusterKey), LinkError> {
    let mut no_cipher = FrameCipher::default();
    let proofs = |connects: bool| keys.iter().filter_map(move |(keys, _)| keys.proof(connects));
    if is_client {
        let all: Vec<u8> = proofs(true).flat_map(|proof| proof.as_ref().to_vec()).collect();
        frame::write(stream, &mut no_cipher, &all).await?;
    }
    let theirs = frame::read(stream, &mut no_cipher, LONGEST_HELLO).await?;
    let is_valid = |(keys, _): &(ConnectionKeys, ClusterKey)| {
        theirs.chunks(PROOF_LEN).take(MAX_PASSWORDS).any(|proof| keys.is_proof(!is_client, proof))
    };
    let common = keys.into_iter().find(is_valid);
    if !is_client {
        // An empty proof means that no password matches.
        let proof = common.as_ref().and_then(|(keys, _)| keys.proof(false));
        frame::write(stream, &mut no_cipher, proof.as_ref().map_or(&[], AsRef::as_ref)).await?;
    }
    common.ok_or(LinkError::Password)
}

impl Hello {
    /// Creates the greeting for a new connection.
    pub fn new(cluster: u64, member: u64, address: String) -> Result<Self, LinkError> {
        let mut nonce = vec![0; 32];
        let random = SystemRandom::new().fill(&mut nonce);
        random.map_err(|_| std::io::Error::other("the system gives no random numbers"))?;
        let (name, scope, share) = (String::new(), String::new(), Vec::new());
        let (matriarch, sealed, renews_in_memory) = (VERSION, false, true);
        Ok(Self { matriarch, cluster, member, address, name, renews_in_memory, sealed, scope, nonce, share })
    }

    /// Adds the node's name.
    pub fn with_name(self, name: &str) -> Self {
        Self { name: name.to_owned(), ..self }
    }

    /// Reads the other side's greeting. Checks the version first, because the rest may have another
    /// format.
    fn read(bytes: &[u8]) -> Result<Self, LinkError> {
        let garbage = |_| FrameError::Garbage("it does not begin as a member or client would".to_owned());
        let Version { matriarch } = serde_json::from_slice(bytes).map_err(garbage)?;
        if matriarch != VERSION {
            return Err(LinkError::Version(matriarch));
        }
        Ok(serde_json::from_slice(bytes).map_err(garbage)?)
    }
}

/// Sends small frames without delay, and detects peers that no longer answer.
fn prepare(tcp: &TcpStream) -> std::io::Result<()> {
    tcp.set_nodelay(true)?;
    let timeout_ms = u32::try_from(WRITE_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
    rustix::net::sockopt::set_tcp_user_timeout(tcp, timeout_ms)?;
    Ok(())
}
