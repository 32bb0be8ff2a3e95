//! Encrypts the frames of the Raft store as transport messages of Noise. A frame cannot be read,
//! changed, repeated or left out.
//!
//! A Noise message has at most 64 KiB, so a frame is a series of messages. All are full except the
//! last, which may be empty. So a frame that was cut between two messages is refused.

use std::sync::Arc;

use snow::{HandshakeState, StatelessTransportState};

/// Maximum length of a Noise message, in bytes.
const MESSAGE_LEN: usize = 65_535;
/// Length of the authentication tag of each message, in bytes.
const TAG_LEN: usize = 16;
/// Length of the content of a full message, in bytes.
const PAYLOAD_LEN: usize = MESSAGE_LEN - TAG_LEN;

/// One direction of a connection. After an error, the connection must be closed.
pub(crate) struct FrameCipher {
    /// The keys of both directions. Two tasks use them, one for reading and one for writing.
    keys: Arc<StatelessTransportState>,
    /// The number of the next message.
    nonce: u64,
}

impl FrameCipher {
    /// Returns the ciphers of a finished handshake: one to read, and one to write. Only one of
    /// them may encrypt, because a nonce must not be used twice.
    pub fn pair(handshake: HandshakeState) -> Result<(Self, Self), snow::Error> {
        let keys = Arc::new(handshake.into_stateless_transport_mode()?);
        Ok((Self { keys: Arc::clone(&keys), nonce: 0 }, Self { keys, nonce: 0 }))
    }

    /// Encrypts the content of a frame. `None` if the nonces are used up.
    pub fn encrypt(&mut self, content: &[u8]) -> Option<Vec<u8>> {
        let mut frame = vec![0; content.len() + (content.len() / PAYLOAD_LEN + 1) * TAG_LEN];
        for (payload, message) in split(content, PAYLOAD_LEN).zip(frame.chunks_mut(MESSAGE_LEN)) {
            self.keys.write_message(self.nonce, payload, message).ok()?;
            self.nonce += 1;
        }
        Some(frame)
    }

    /// Returns the content of a frame. `None` if it is not the next frame of the other side.
    pub fn decrypt(&mut self, frame: &[u8]) -> Option<Vec<u8>> {
        let (mut content, mut length) = (vec![0; frame.len()], 0);
        for message in split(frame, MESSAGE_LEN) {
            length += self.keys.read_message(self.nonce, message, content.get_mut(length..)?).ok()?;
            self.nonce += 1;
        }
        content.truncate(length);
        Some(content)
    }
}

/// Returns the parts of `length` bytes, and then the rest, even if it is empty.
fn split(bytes: &[u8], length: usize) -> impl Iterator<Item = &[u8]> {
    let parts = bytes.chunks_exact(length);
    let rest = parts.remainder();
    parts.chain([rest])
}
