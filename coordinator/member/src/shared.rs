//! All that the main loop and the services know of each other. The loop never waits for a service.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use matriarch_api::backups::BackupRequest;
use matriarch_api::change::log::Author;
use matriarch_api::client::RestClient;
use matriarch_api::command::{CommandReply, PendingCommand};
use matriarch_api::status::NodeStatus;
use matriarch_config::Declarations;
use matriarch_core::FollowerAnswers;
use matriarch_dcs::{Timeline, WatchedView};
use matriarch_postgres::Postmaster;
use tokio::sync::{Mutex, Notify, mpsc, oneshot, watch};

use crate::last_leader::LastLeader;
use crate::lease_state::LeaseState;
use crate::pgbouncer::PgBouncers;
use crate::problems::Problems;
use crate::restores::ReleasedCopy;
use crate::settings::Settings;

/// How many letters wait for a service, at most.
const MAILBOX_SIZE: usize = 64;

/// What the main loop passes on after each cycle.
#[derive(Clone)]
pub struct Snapshot {
    /// The settings in force.
    pub settings: Arc<Settings>,
    /// The running postmaster.
    pub postmaster: Option<Arc<Postmaster>>,
    /// True while the loop has a session. Otherwise the services open none.
    pub has_session: bool,
    /// True during a shutdown of the server. A smart one would wait for the session of the services.
    pub is_stopping: bool,
    /// The timeline of the server, if it answers.
    pub timeline: Option<Timeline>,
    /// The REST addresses of the members that have no record now.
    pub missing: Vec<(String, String)>,
}

/// The shared parts. Clones see the same state.
#[derive(Clone)]
pub struct Shared {
    /// From the main loop.
    pub snapshot: watch::Sender<Snapshot>,
    /// The status for REST. The services write their reports into it.
    pub status: watch::Sender<Arc<NodeStatus>>,
    /// The records of the cluster.
    pub watched: watch::Receiver<WatchedView>,
    /// The state of the lease.
    pub leadership: watch::Receiver<LeaseState>,
    /// HTTP client for the other members.
    pub client: RestClient,
    /// The problems of this member.
    pub problems: Problems,
    /// Starts a cycle of the main loop.
    pub refresh: Arc<Notify>,
    /// The PgBouncers in front of the cluster.
    pub pgbouncers: PgBouncers,
    /// Why the last leader has gone.
    pub last_leader: watch::Sender<LastLeader>,
    /// The REST commands that a service answers.
    pub commands: Mailbox<PendingCommand>,
    /// The orders for the backups.
    pub backups: Mailbox<BackupOrder>,
    /// The commands that are not on the list of changes yet.
    pub calls: Mailbox<Author>,
    /// The declarations that the services have worked on last, and what has failed of them.
    pub declared: watch::Sender<(Declarations, Option<String>)>,
    /// What the followers have said last.
    pub followers: watch::Sender<Option<FollowerAnswers>>,
    /// The state of old data and WAL.
    pub upkeep: Arc<Upkeep>,
}

impl Shared {
    /// Starts without orders and reports.
    pub fn new(
        settings: Arc<Settings>,
        status: NodeStatus,
        watched: watch::Receiver<WatchedView>,
        leadership: watch::Receiver<LeaseState>,
        client: RestClient,
        problems: Problems,
    ) -> Self {
        let snapshot = Snapshot {
            settings,
            postmaster: None,
            has_session: false,
            is_stopping: false,
            timeline: None,
            missing: Vec::new(),
        };
        Self {
            snapshot: watch::Sender::new(snapshot),
            status: watch::Sender::new(Arc::new(status)),
            watched,
            leadership,
            client,
            problems,
            refresh: Arc::default(),
            pgbouncers: PgBouncers::default(),
            last_leader: watch::Sender::default(),
            commands: Mailbox::default(),
            backups: Mailbox::default(),
            calls: Mailbox::default(),
            declared: watch::Sender::default(),
            followers: watch::Sender::default(),
            upkeep: Arc::default(),
        }
    }
}

/// What the backups are told.
pub enum BackupOrder {
    /// Answer an operator.
    Request(BackupRequest, oneshot::Sender<CommandReply>),
    /// End the work in progress, because the data directory changes. Work that goes on fails with its server.
    Interrupt,
    /// The same after a restore of the cluster. A copy that was not used is served again.
    CheckForCopy,
    /// Stop the server of the restored copy. Without an answer the restore fails, and nothing is changed.
    ReleaseCopy(watch::Sender<ReleasedCopy>),
}

/// The state of the quarantine and of unarchived WAL.
#[derive(Debug, Default)]
pub struct Upkeep {
    /// The disk space of all entries of the quarantine, in bytes.
    pub old_data: AtomicU64,
    /// The loop says here that there may be a new entry.
    pub new_entry: Notify,
    /// The archive has taken the last WAL that it lacked, so Postgres may remove that. The loop resets it.
    pub has_caught_up: AtomicBool,
}

/// A queue that outlasts a panic of its reader.
#[derive(Debug)]
pub struct Mailbox<T> {
    sender: mpsc::Sender<T>,
    receiver: Arc<Mutex<mpsc::Receiver<T>>>,
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(MAILBOX_SIZE);
        Self { sender, receiver: Arc::new(Mutex::new(receiver)) }
    }
}

impl<T> Clone for Mailbox<T> {
    fn clone(&self) -> Self {
        Self { sender: self.sender.clone(), receiver: Arc::clone(&self.receiver) }
    }
}

impl<T> Mailbox<T> {
    /// Never waits. If the queue is full, the letter is dropped, and with it the channel for its answer.
    pub fn post(&self, letter: T) {
        drop(self.sender.try_send(letter));
    }

    /// Waits for the next letter.
    pub async fn take(&self) -> T {
        match self.receiver.lock().await.recv().await {
            Some(letter) => letter,
            None => std::future::pending().await,
        }
    }
}
