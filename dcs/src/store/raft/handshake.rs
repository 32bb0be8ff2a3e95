//! The handshake of the Raft store: `Noise_NNpsk2_25519_ChaChaPoly_SHA256`, with the key of the
//! password as the pre-shared key (docs/src/design.md#embedded-store).
//!
//! ```text
//! server -> client   preamble, e
//! client -> server   preamble
//! client -> server   e, ee, psk, greeting     once for each password of the client
//! server -> client   greeting                 encrypted; an empty frame if no password matches
//! ```
//!
//! The server is Noise's initiator, so the client proves the password first. Otherwise everybody who
//! can connect would get a message with which to test passwords offline.

use serde::{Deserialize, Serialize};
use snow::resolvers::{DefaultResolver, FallbackResolver, RingResolver};
use snow::{Builder, HandshakeState};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::store::raft::cipher::FrameCipher;
use crate::store::raft::connection::LinkError;
use crate::store::raft::frame::{self, FrameError, LONGEST_HELLO};
use crate::store::raft::secret::ClusterKey;
use crate::store::raft::security::Security;

/// The protocol version of this program.
pub(crate) const VERSION: u32 = 3;
const NOISE_PROTOCOL: &str = "Noise_NNpsk2_25519_ChaChaPoly_SHA256";
/// The position of the pre-shared key in the pattern.
const PSK_POSITION: usize = 2;
/// Maximum number of passwords that a client can try: the current one, the previous one, and that of the witnesses.
const MAX_PASSWORDS: usize = 3;

/// What each side sends in clear text: only what is needed to select the key. The server's
/// preamble is the prologue of the handshake. The client's can only lead to a refusal.
#[derive(Serialize, Deserialize)]
struct Preamble {
    matriarch: u32,
    /// The number of the sender's passwords; 0 if it has none.
    passwords: usize,
    /// The sender's cluster; empty if it is not known yet.
    scope: String,
    /// True if the sender has only the password of the witnesses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    only_votes: bool,
}

/// The part of the preamble that is the same in all versions.
#[derive(Deserialize)]
struct Version {
    matriarch: u32,
}

/// The result of a handshake.
pub(crate) struct Authenticated {
    /// The greeting of the other side.
    pub greeting: Vec<u8>,
    /// The key that the other side has proved to know.
    pub key: ClusterKey,
    pub read_cipher: FrameCipher,
    pub write_cipher: FrameCipher,
}

/// Runs the handshake of the side that has connected.
pub(crate) async fn as_client(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    security: &Security,
    greeting: &[u8],
) -> Result<Authenticated, LinkError> {
    let ours = Preamble::of(security);
    frame::write(stream, &ours.encode()).await?;
    let prologue = frame::read(stream, LONGEST_HELLO).await?;
    let theirs = ours.check(&prologue)?;
    if theirs.only_votes && !security.knows_witnesses() {
        return Err(LinkError::Witness);
    }
    let cluster = common_cluster(&ours, &theirs)?;
    let first = frame::read(stream, LONGEST_HELLO).await?;
    let mut attempts = Vec::new();
    for key in security.keys(cluster).into_iter().take(MAX_PASSWORDS) {
        let mut noise = builder(&prologue)?.build_responder()?;
        noise.set_psk(PSK_POSITION, key.as_bytes())?;
        read_message(&mut noise, &first).ok_or(FrameError::Seal)?;
        frame::write(stream, &write_message(&mut noise, greeting)?).await?;
        attempts.push((key, FrameCipher::pair(noise)?));
    }
    let answer = frame::read(stream, LONGEST_HELLO).await?;
    for (key, (mut read_cipher, write_cipher)) in attempts {
        if let Some(greeting) = read_cipher.decrypt(&answer) {
            security.set_cluster(cluster);
            return Ok(Authenticated { greeting, key, read_cipher, write_cipher });
        }
    }
    Err(LinkError::Password)
}

/// Runs the handshake of the side that listens. Uses its newest password that the client knows.
pub(crate) async fn as_server(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    security: &Security,
    greeting: &[u8],
) -> Result<Authenticated, LinkError> {
    let ours = Preamble::of(security);
    let prologue = ours.encode();
    let mut noise = builder(&prologue)?.build_initiator()?;
    frame::write(stream, &prologue).await?;
    let sent = frame::write(stream, &write_message(&mut noise, &[])?).await;
    // A client may leave as soon as it has read the preamble. Its own preamble then says why.
    let theirs = ours.check(&frame::read(stream, LONGEST_HELLO).await?)?;
    let cluster = common_cluster(&theirs, &ours)?;
    sent?;
    let mut attempts = Vec::new();
    for _ in 0..theirs.passwords.clamp(1, MAX_PASSWORDS) {
        attempts.push(frame::read(stream, LONGEST_HELLO).await?);
    }
    for key in security.keys(cluster) {
        noise.set_psk(PSK_POSITION, key.as_bytes())?;
        if let Some(theirs) = attempts.iter().find_map(|attempt| read_message(&mut noise, attempt)) {
            let (read_cipher, mut write_cipher) = FrameCipher::pair(noise)?;
            frame::write(stream, &write_cipher.encrypt(greeting).ok_or(FrameError::Seal)?).await?;
            return Ok(Authenticated { greeting: theirs, key, read_cipher, write_cipher });
        }
    }
    frame::write(stream, &[]).await?;
    Err(LinkError::Password)
}

impl Preamble {
    fn of(security: &Security) -> Self {
        Self {
            matriarch: VERSION,
            passwords: security.password_count(),
            scope: security.cluster(),
            only_votes: security.only_votes(),
        }
    }

    fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Reads the other side's preamble, and compares it with this one. Checks the version first,
    /// because the rest may have another format.
    fn check(&self, theirs: &[u8]) -> Result<Self, LinkError> {
        let garbage =
            |_| FrameError::Garbage("it did not send the handshake of a member or client".to_owned());
        let Version { matriarch } = serde_json::from_slice(theirs).map_err(garbage)?;
        if matriarch != VERSION {
            return Err(LinkError::Version(matriarch));
        }
        let theirs: Self = serde_json::from_slice(theirs).map_err(garbage)?;
        match (self.passwords, theirs.passwords) {
            (0, 1..) => Err(LinkError::Open),
            (1.., 0) => Err(LinkError::Sealed),
            _ => Ok(theirs),
        }
    }
}

/// Returns the cluster whose password is used: that of the server. A new client may not know it
/// yet. Without passwords, the key belongs to no cluster.
fn common_cluster<'a>(client: &Preamble, server: &'a Preamble) -> Result<&'a str, LinkError> {
    match (client.scope.as_str(), server.scope.as_str()) {
        _ if server.passwords == 0 => Ok(""),
        ("", listens) => Ok(listens),
        (_, "") => Err(LinkError::Nameless),
        (connects, listens) if connects == listens => Ok(listens),
        (connects, listens) => {
            Err(LinkError::Scope { connects: connects.to_owned(), listens: listens.to_owned() })
        }
    }
}

/// Uses ring for everything except X25519, which snow has only from curve25519-dalek.
fn builder(prologue: &[u8]) -> Result<Builder<'_>, snow::Error> {
    let resolver = FallbackResolver::new(Box::new(RingResolver), Box::new(DefaultResolver));
    Builder::with_resolver(NOISE_PROTOCOL.parse()?, Box::new(resolver)).prologue(prologue)
}

fn write_message(noise: &mut HandshakeState, payload: &[u8]) -> Result<Vec<u8>, snow::Error> {
    let mut message = vec![0; LONGEST_HELLO];
    let length = noise.write_message(payload, &mut message)?;
    message.truncate(length);
    Ok(message)
}

/// Returns the payload of a message. If the message is invalid, the state does not change.
fn read_message(noise: &mut HandshakeState, message: &[u8]) -> Option<Vec<u8>> {
    let mut payload = vec![0; message.len()];
    let length = noise.read_message(message, &mut payload).ok()?;
    payload.truncate(length);
    Some(payload)
}
