//! Keeps one connection to each other member, and reconnects if it breaks. Messages that cannot be
//! sent are dropped, because Raft sends them again.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use raft::eraftpb::MessageType;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

use crate::store::raft::connection::{LinkError, RaftConnection};
use crate::store::raft::frame::{ControlMessage, Frame, FrameError};
use crate::store::raft::transport::{RaftInput, Transport};
use crate::store::raft::witness;
use crate::store::retry::RetryDelays;
use crate::{LogLimit, Moment};

/// Interval of pings on a connection without other messages.
const PING_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the connections up to date when members join or leave.
pub(crate) async fn keep_all(transport: Arc<Transport>) {
    let mut wanted = transport.others.subscribe();
    let mut peers: BTreeMap<u64, (String, AbortHandle)> = BTreeMap::new();
    let mut tasks = JoinSet::new();
    loop {
        let others = wanted.borrow_and_update().clone();
        peers.retain(|member, (address, task)| {
            let stays = others.get(member) == Some(address);
            if !stays {
                task.abort();
                transport.close(*member);
            }
            stays
        });
        for (member, address) in others {
            peers.entry(member).or_insert_with(|| {
                let frames = transport.open(member, &address);
                let peer = RaftPeer { transport: Arc::clone(&transport), member, address: address.clone() };
                (address, tasks.spawn(peer.keep(frames)))
            });
        }
        tokio::select! {
            changed = wanted.changed() => if changed.is_err() { return },
            Some(_) = tasks.join_next() => {}
        }
    }
}

struct RaftPeer {
    transport: Arc<Transport>,
    member: u64,
    address: String,
}

impl RaftPeer {
    async fn keep(self, mut frames: mpsc::Receiver<Frame>) {
        let mut pauses = RetryDelays::new(Duration::from_millis(20), Duration::from_millis(300));
        let (mut log_limit, mut lost) = (LogLimit::default(), false);
        loop {
            let why = match self.connect().await {
                Ok(link) => {
                    let connected_at = Moment::now();
                    let back =
                        format!("the member of the embedded store at {} is reachable again", self.address);
                    if std::mem::take(&mut lost)
                        && let Some(line) = log_limit.line_to_log(&back, connected_at)
                    {
                        tracing::info!("{line}");
                    }
                    self.transport.set_fault(self.member, None);
                    let ended = self.send_messages(link, &mut frames).await;
                    // Reset the pauses only after a connection that worked for a while. Otherwise a
                    // member that closes every connection would cause a fast loop.
                    if Moment::now().since(connected_at) >= PING_INTERVAL {
                        pauses.reset();
                        log_limit.forget();
                    }
                    match ended {
                        Ok(()) => return,
                        Err(why) => why,
                    }
                }
                Err(why) => {
                    if matches!(&why, LinkError::Io(error) if error.kind() == ErrorKind::ConnectionRefused) {
                        let _ = self.transport.inputs.try_send(RaftInput::PortClosed(self.member));
                    }
                    why.to_string()
                }
            };
            lost = true;
            let address = &self.address;
            let text =
                format!("no connection to the member of the embedded store at {address}: {why}; retrying");
            if let Some(line) = log_limit.line_to_log(&text, Moment::now()) {
                tracing::warn!("{line}");
            }
            self.transport.set_fault(self.member, Some(why));
            self.drop_waiting(&mut frames);
            tokio::time::sleep(pauses.next()).await;
        }
    }

    async fn connect(&self) -> Result<RaftConnection, LinkError> {
        if self.transport.is_cut(&self.address) {
            return Err(LinkError::Refused("cut off by a test".to_owned()));
        }
        let link = self.transport.security().connect(&self.address, self.transport.hello()).await?;
        if link.them.member != self.member {
            let found = link.them.member;
            return Err(LinkError::Refused(format!(
                "it is no longer member {:x} but {found:x}: its data_dir was replaced",
                self.member
            )));
        }
        Ok(link)
    }

    /// Sends messages until the connection breaks, and returns the reason. Returns `Ok` if the
    /// member was removed.
    async fn send_messages(
        &self,
        link: RaftConnection,
        frames: &mut mpsc::Receiver<Frame>,
    ) -> Result<(), String> {
        let RaftConnection { mut receiver, mut sender, proved, .. } = link;
        let security = self.transport.security();
        let is_to_witness = security.is_witness_key(&proved) && !security.only_votes();
        // On this connection, the other side only sends the reason why it closes it.
        let reading = async move {
            loop {
                match receiver.read().await {
                    Ok(Frame::Control(ControlMessage::Refuse(why))) => return format!("it refused: {why}"),
                    Ok(_) => {}
                    Err(FrameError::Closed) => return "it closed the connection".to_owned(),
                    Err(error) => return error.to_string(),
                }
            }
        };
        tokio::pin!(reading);
        loop {
            let frame = tokio::select! {
                why = &mut reading => return Err(why),
                frame = tokio::time::timeout(PING_INTERVAL, frames.recv()) => match frame {
                    Ok(Some(frame)) => frame,
                    Ok(None) => return Ok(()),
                    Err(_) => Frame::Ping,
                },
            };
            let frame = match is_to_witness {
                true => witness::seal(frame, &self.transport.security()).ok_or("a value cannot be sealed")?,
                false => frame,
            };
            let sent = sender.write(&frame).await;
            self.report(&frame, sent.is_ok());
            sent.map_err(|error| error.to_string())?;
        }
    }

    fn report(&self, frame: &Frame, is_sent: bool) {
        if let Frame::Raft(message) = frame
            && message.get_msg_type() == MessageType::MsgSnapshot
        {
            let _ = self.transport.inputs.try_send(RaftInput::Sent { to: self.member, is_sent });
        }
    }

    fn drop_waiting(&self, frames: &mut mpsc::Receiver<Frame>) {
        let mut dropped = false;
        while let Ok(frame) = frames.try_recv() {
            self.report(&frame, false);
            dropped = true;
        }
        if dropped {
            let _ = self.transport.inputs.try_send(RaftInput::Unreachable(self.member));
        }
    }
}
