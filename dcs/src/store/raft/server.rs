//! Accepts connections from other members and clients, and answers their requests. If a connection
//! sends invalid data, it is closed and logged.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;

use crate::store::raft::connection::{FrameReader, Hello, LinkError, RaftConnection};
use crate::store::raft::event_log::PrefixWatch;
use crate::store::raft::frame::{ControlMessage, Frame, FrameError};
use crate::store::raft::members::REMOVED;
use crate::store::raft::request::{RaftReply, RaftRequest};
use crate::store::raft::transport::{RaftInput, Transport};
use crate::store::raft::unauthenticated::UnauthenticatedConnections;
use crate::store::{StoreError, Txn, WatchBatch};
use crate::{LogLimit, Moment};

/// Maximum number of connected members and clients.
const MAX_CONNECTIONS: usize = 256;
/// A connection without data for this time is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval of empty messages to a watcher, which show that the store is reachable.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum timeout that a client can request.
const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for reading the store's revision before a watch is opened.
const REVISION_TIMEOUT: Duration = Duration::from_secs(1);

/// Accepts and serves all connections.
pub(crate) async fn serve(transport: Arc<Transport>, listener: TcpListener) {
    let (permits, unauthenticated) =
        (Arc::new(Semaphore::new(MAX_CONNECTIONS)), UnauthenticatedConnections::default());
    let log_limit: Arc<Mutex<LogLimit>> = Arc::default();
    let mut tasks = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = tasks.join_next() => continue,
        };
        let (tcp, from) = match accepted {
            Ok((tcp, from)) => (tcp, from.ip()),
            Err(error) => {
                warn(&log_limit, &format!("the embedded store cannot accept a connection: {error}"));
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let number = unauthenticated.number();
        let (transport, permits, task_unauthenticated, task_log_limit) =
            (Arc::clone(&transport), Arc::clone(&permits), unauthenticated.clone(), Arc::clone(&log_limit));
        let task = tasks.spawn(async move {
            let admitted = admit(&transport, tcp, &permits).await;
            task_unauthenticated.leave(number);
            let ended = match admitted {
                Ok((link, permit)) => {
                    let ended = serve_connection(&transport, link, from).await;
                    drop(permit);
                    ended.map_err(LinkError::from)
                }
                Err(why) => Err(why),
            };
            if let Err(error) = ended {
                warn(
                    &task_log_limit,
                    &format!("a connection to the embedded store from {from} was closed: {error}"),
                );
            }
        });
        if let Some(ended) = unauthenticated.enter(number, from, task) {
            warn(
                &log_limit,
                &format!(
                    "too many unauthenticated connections to the embedded store, most from {ended}: closing its \
                     oldest ones"
                ),
            );
        }
    }
}

/// Logs a warning. Repeated warnings are limited, because refused clients try again and again.
fn warn(log_limit: &Mutex<LogLimit>, why: &str) {
    let line = log_limit.lock().unwrap_or_else(PoisonError::into_inner).line_to_log(why, Moment::now());
    if let Some(line) = line {
        tracing::warn!("{line}");
    }
}

/// Checks the identity of a new connection, and reserves one of the places for members and clients.
async fn admit(
    transport: &Transport,
    tcp: TcpStream,
    permits: &Arc<Semaphore>,
) -> Result<(RaftConnection, OwnedSemaphorePermit), LinkError> {
    let mut link = transport.security().accept(tcp, transport.hello()).await?;
    let full = || format!("it is already serving {MAX_CONNECTIONS} members and clients");
    let permit = match refusal(transport, &link.them) {
        Some(why) => Err(why),
        None => Arc::clone(permits).try_acquire_owned().map_err(|_| full()),
    };
    let message =
        permit.as_ref().map_or_else(|why| ControlMessage::Refuse(why.clone()), |_| ControlMessage::Welcome);
    link.sender.write(&Frame::Control(message)).await?;
    if permit.is_ok() && link.them.member != 0 {
        transport.set_name(link.them.member, &link.them.name);
        transport.set_site(link.them.member, link.them.site.as_deref());
        transport.set_only_votes(link.them.member, transport.security().is_witness_key(&link.proved));
        transport.note_caller(&link.them);
    }
    permit.map(|permit| (link, permit)).map_err(LinkError::Refused)
}

async fn serve_connection(
    transport: &Arc<Transport>,
    link: RaftConnection,
    from: IpAddr,
) -> Result<(), FrameError> {
    let RaftConnection { them, mut receiver, mut sender, proved } = link;
    let (answers, mut waiting) = mpsc::channel::<Frame>(64);
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        while let Some(frame) = waiting.recv().await {
            if sender.write(&frame).await.is_err() {
                break;
            }
        }
    });
    let has_witness_key = transport.security().is_witness_key(&proved);
    let mut security = transport.watch_security();
    let key_revoked = async move {
        // The sender exists as long as the connections.
        let _ = security.wait_for(|now| !now.accepts_key(&proved)).await;
    };
    let caller = IncomingConnection { transport, them, has_witness_key, from, answers };
    let ended = tokio::select! {
        ended = caller.read_messages(&mut receiver, &mut tasks) => ended,
        // A client that knows the new password connects again at once.
        () = key_revoked => Ok(()),
    };
    match ended {
        Err(FrameError::Closed) => Ok(()),
        Err(FrameError::Io(error)) => {
            tracing::debug!("a connection to the embedded store broke: {error}");
            Ok(())
        }
        other => other,
    }
}

/// Returns why a connection is refused although the password was correct.
fn refusal(transport: &Transport, them: &Hello) -> Option<String> {
    if them.member == 0 {
        return transport.has_left(&them.address).then(|| {
            format!(
                "the member at {}, whose configuration this is, was removed from the embedded store; use the configuration of a \
                 member",
                them.address
            )
        });
    }
    if them.member == transport.member && them.address != transport.address {
        return Some(format!(
            "{} has the identity of this member: its data_dir is a copy; stop it and give it an empty one",
            them.address
        ));
    }
    if transport.is_removed(them.member) {
        return Some(REMOVED.to_owned());
    }
    let known = transport.others.borrow().get(&them.member).cloned();
    known.filter(|known| *known != them.address).map(|known| {
        format!(
            "the member with this identity is at {known}, not at {}: its data_dir is a copy, or it has moved; \
             give it an empty one and run matriarchctl store add with its address",
            them.address
        )
    })
}

struct IncomingConnection<'a> {
    transport: &'a Arc<Transport>,
    them: Hello,
    /// True if this side or the other one is a witness that only votes.
    has_witness_key: bool,
    from: IpAddr,
    answers: mpsc::Sender<Frame>,
}

impl IncomingConnection<'_> {
    async fn read_messages(
        &self,
        receiver: &mut FrameReader,
        tasks: &mut JoinSet<()>,
    ) -> Result<(), FrameError> {
        loop {
            let silent =
                || std::io::Error::new(std::io::ErrorKind::TimedOut, "nothing was received for 10 s");
            let frame = tokio::time::timeout(IDLE_TIMEOUT, receiver.read()).await.map_err(|_| silent())??;
            // Remove finished tasks.
            while tasks.try_join_next().is_some() {}
            if self.transport.is_cut(&self.them.address) {
                continue;
            }
            let is_from_witness = self.has_witness_key && !self.transport.security().only_votes();
            // Each removed host knows that password too. A new witness may still ask who this member is.
            if is_from_witness
                && !self.transport.expects_witness(&self.them.address)
                && !matches!(frame, Frame::Control(ControlMessage::Ask { .. }))
            {
                return Err(FrameError::Garbage(format!(
                    "the store has no witness at {}",
                    self.them.address
                )));
            }
            let input = match frame {
                Frame::Ping => continue,
                // The member gets the reason when it connects again.
                Frame::Raft(_) if self.transport.is_removed(self.them.member) => return Ok(()),
                Frame::Raft(message) => {
                    let ours = self.transport.introduction.borrow().cluster;
                    if self.them.member == 0
                        || message.from != self.them.member
                        || message.to != self.transport.member
                    {
                        let why = format!("member {:x} speaks for {:x}", self.them.member, message.from);
                        return Err(FrameError::Garbage(why));
                    }
                    // Close the connection unless both members belong to the same store.
                    if ours == 0 || self.them.cluster != ours {
                        return Ok(());
                    }
                    self.transport.add_unknown_member(&self.them);
                    if is_from_witness {
                        RaftInput::FromWitness(message)
                    } else {
                        RaftInput::Message(message)
                    }
                }
                Frame::Control(ControlMessage::Ask { request, .. })
                    if self.has_witness_key && request != RaftRequest::Introduce =>
                {
                    return Err(FrameError::Garbage(
                        "a witness's password does not allow requests".to_owned(),
                    ));
                }
                Frame::Control(ControlMessage::Ask { number, request, time_limit }) => {
                    self.answer(
                        tasks,
                        number,
                        request,
                        Duration::from_millis(time_limit).min(MAX_REQUEST_TIMEOUT),
                    );
                    continue;
                }
                // A new member asks the leader itself too.
                Frame::Control(ControlMessage::Join { address, .. })
                    if is_from_witness && address != self.them.address =>
                {
                    continue;
                }
                Frame::Control(ControlMessage::Join { member, address }) if self.them.member != 0 => {
                    RaftInput::Join { member, address }
                }
                Frame::Control(ControlMessage::Propose(command))
                    if self.them.member != 0 && !is_from_witness =>
                {
                    RaftInput::Forwarded { from: self.them.member, command }
                }
                Frame::Control(ControlMessage::Turned { id, refused }) if self.them.member != 0 => {
                    RaftInput::NotProposed { id, refused }
                }
                Frame::Control(_) => return Err(FrameError::Garbage("it is not for this member".to_owned())),
            };
            // If the queue is full, the message is lost, as in a network.
            let _ = self.transport.inputs.try_send(input);
        }
    }

    fn answer(&self, tasks: &mut JoinSet<()>, number: u64, request: RaftRequest, time_limit: Duration) {
        let (transport, answers) = (Arc::clone(self.transport), self.answers.clone());
        let asker = Some(self.from.to_canonical().to_string());
        tasks.spawn(async move {
            if let RaftRequest::Watch { prefix, from } = &request {
                return watch(&transport, &answers, number, prefix, *from).await;
            }
            let answer = ask(&transport, request, asker, time_limit).await;
            let _ = answers.send(Frame::Control(ControlMessage::Answer { number, answer })).await;
        });
    }
}

/// Sends a request to the Raft node and waits for the answer.
pub(crate) async fn ask(
    transport: &Transport,
    request: RaftRequest,
    asker: Option<String>,
    time_limit: Duration,
) -> Result<RaftReply, StoreError> {
    if request == RaftRequest::Introduce {
        return Ok(RaftReply::Introduced(transport.introduction.borrow().clone()));
    }
    if !request.is_for_clients() {
        return Err(StoreError::Refused("this is not a request for clients".to_owned()));
    }
    let (reply, answer) = oneshot::channel();
    let end = Moment::now() + time_limit;
    if transport.inputs.try_send(RaftInput::Request { request, asker, end, reply }).is_err() {
        return Err(StoreError::Unreachable(
            "this member of the embedded store is overloaded or has stopped".to_owned(),
        ));
    }
    let ended = || StoreError::Unknown("this member of the embedded store has stopped".to_owned());
    // The Raft node checks the timeout itself. This second timeout is needed only while it waits for the
    // disk.
    let late = || StoreError::Unknown("this member of the embedded store did not answer in time".to_owned());
    let max_wait = time_limit + Duration::from_millis(50);
    tokio::time::timeout(max_wait, answer).await.map_err(|_| late())?.unwrap_or_else(|_| Err(ended()))
}

/// Opens a watch. If it starts after the next revision, first asks the leader for the current one:
/// either this member is behind, or the store was created again and the watcher must read all
/// records.
async fn open_watch(transport: &Transport, prefix: &str, from: i64) -> Result<PrefixWatch, StoreError> {
    if from > transport.event_log.revision() + 1
        && let RaftReply::Committed(now) =
            ask(transport, RaftRequest::Look(Txn::default()), None, REVISION_TIMEOUT).await?
        && from > now.revision.0 + 1
    {
        return Err(StoreError::Gap(format!(
            "revision {from} does not exist yet: this is a different store"
        )));
    }
    transport.event_log.watch(prefix, from)
}

async fn watch(transport: &Transport, answers: &mpsc::Sender<Frame>, number: u64, prefix: &str, from: i64) {
    let opened = open_watch(transport, prefix, from).await;
    // The first message confirms that the watch is open.
    let first = opened.as_ref().map(|_| WatchBatch::default()).map_err(Clone::clone);
    let sent = answers.send(Frame::Control(ControlMessage::News { number, news: first })).await;
    let (Ok(mut watching), Ok(())) = (opened, sent) else { return };
    loop {
        let news = tokio::time::timeout(KEEPALIVE_INTERVAL, watching.next())
            .await
            .unwrap_or_else(|_| Ok(WatchBatch::default()));
        let over = news.is_err();
        let sent = answers.send(Frame::Control(ControlMessage::News { number, news })).await;
        if over || sent.is_err() {
            return;
        }
    }
}
