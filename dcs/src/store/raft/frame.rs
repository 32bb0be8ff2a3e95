//! Defines the messages between members, and their format: the length, and then type and content,
//! which are encrypted. Invalid data returns an error and cannot cause a panic.

use prost::Message as _;
use raft::eraftpb::{EntryType, Message, MessageType};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::store::raft::command::{CommandId, RaftCommand};
use crate::store::raft::request::{RaftReply, RaftRequest};
use crate::store::{StoreError, WatchBatch};

/// Maximum length of a frame, in bytes.
pub(crate) const LONGEST: usize = 8 << 20;
/// Maximum length of a frame before the other side has authenticated.
pub(crate) const LONGEST_HELLO: usize = 4096;

/// Why a frame was refused. The connection is then closed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("it is closed")]
    Closed,
    #[error("a frame of {0} bytes was announced, which no member sends")]
    Oversized(usize),
    #[error("a frame has no valid seal: it was changed, repeated or sent without the password")]
    Seal,
    #[error("a frame cannot be read: {0}")]
    Garbage(String),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// The content of a frame.
#[derive(Debug)]
pub(crate) enum Frame {
    /// Shows that the sender is still connected.
    Ping,
    /// A Raft message.
    Raft(Box<Message>),
    Control(ControlMessage),
}

/// Messages of members and clients that are not part of the Raft protocol.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum ControlMessage {
    /// Asks the Raft leader to propose a command.
    Propose(RaftCommand),
    /// The command was not proposed. `refused` has the reason; `None` if it can be sent again later.
    Turned { id: CommandId, refused: Option<String> },
    /// A request. `time_limit` is its timeout in milliseconds.
    Ask {
        number: u64,
        request: RaftRequest,
        #[serde(rename = "patience")]
        time_limit: u64,
    },
    /// The answer to a request.
    Answer { number: u64, answer: Result<RaftReply, StoreError> },
    /// Events of a watch. An error ends the watch.
    News { number: u64, news: Result<WatchBatch, StoreError> },
    /// A new member asks to join. Other members send this to the leader.
    Join { member: u64, address: String },
    /// Accepts a new connection. This is the first message to the client.
    Welcome,
    /// Closes the connection, with the reason.
    Refuse(String),
}

const PING: u8 = 0;
const RAFT: u8 = 1;
const CONTROL: u8 = 2;

impl Frame {
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Ping => vec![PING],
            Self::Raft(message) => {
                let mut bytes = vec![RAFT];
                bytes.extend(message.encode_to_vec());
                bytes
            }
            Self::Control(control) => {
                let mut bytes = vec![CONTROL];
                bytes.extend(serde_json::to_vec(control).unwrap_or_default());
                bytes
            }
        }
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        let garbage = |why: String| FrameError::Garbage(why);
        match bytes.split_first() {
            Some((&PING, [])) => Ok(Self::Ping),
            Some((&RAFT, content)) => {
                let message = Message::decode(content).map_err(|error| garbage(error.to_string()))?;
                check(&message).map_err(garbage)?;
                Ok(Self::Raft(Box::new(message)))
            }
            Some((&CONTROL, content)) => {
                serde_json::from_slice(content).map(Self::Control).map_err(|error| garbage(error.to_string()))
            }
            _ => Err(garbage("its kind is unknown".to_owned())),
        }
    }
}

/// Refuses messages that another member must not send. The Raft library panics on unknown message
/// types, and local messages must come from this process.
fn check(message: &Message) -> Result<(), String> {
    let kind = MessageType::from_i32(message.msg_type).ok_or("its message has an unknown type")?;
    let is_local = matches!(
        kind,
        MessageType::MsgHup
            | MessageType::MsgBeat
            | MessageType::MsgUnreachable
            | MessageType::MsgSnapStatus
            | MessageType::MsgCheckQuorum
            | MessageType::MsgPropose
            | MessageType::MsgTransferLeader
    );
    if is_local {
        return Err(format!("its message is {kind:?}, which no member sends"));
    }
    let known = |entry: &raft::eraftpb::Entry| EntryType::from_i32(entry.entry_type).is_some();
    if !message.entries.iter().all(known) {
        return Err("its message has an entry of an unknown type".to_owned());
    }
    let mut follow = message.entries.iter().zip(1..);
    if kind == MessageType::MsgAppend
        && follow.any(|(entry, step)| message.index.checked_add(step) != Some(entry.index))
    {
        return Err("its message has entries that are not consecutive".to_owned());
    }
    if kind == MessageType::MsgSnapshot && message.get_snapshot().get_metadata().index == 0 {
        return Err("its message has an empty snapshot".to_owned());
    }
    Ok(())
}

/// Writes one frame: its length, and the bytes as they are.
pub(crate) async fn write(writer: &mut (impl AsyncWrite + Unpin), content: &[u8]) -> Result<(), FrameError> {
    let length = content.len();
    if length > LONGEST {
        return Err(FrameError::Oversized(length));
    }
    let mut bytes = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes().to_vec();
    bytes.extend(content);
    writer.write_all(&bytes).await?;
    writer.flush().await?;
    Ok(())
}

/// Reads the content of one frame. Do not cancel this future, because the rest of the frame would
/// be lost.
pub(crate) async fn read(
    reader: &mut (impl AsyncRead + Unpin),
    longest: usize,
) -> Result<Vec<u8>, FrameError> {
    let mut length = [0; 4];
    match reader.read_exact(&mut length).await {
        Ok(_) => {}
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Err(FrameError::Closed),
        Err(error) => return Err(error.into()),
    }
    let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
    if length > longest {
        return Err(FrameError::Oversized(length));
    }
    // Grow the buffer with the data that arrives, so that a false length needs no memory.
    let mut bytes = Vec::new();
    let got = reader.take(length as u64).read_to_end(&mut bytes).await?;
    if got < length {
        return Err(FrameError::Closed);
    }
    Ok(bytes)
}
