//! Takes, renews and releases the leader lease in the store. All requests have a time limit. The
//! hard deadline is enforced by another task (`hard_deadline::enforce`).

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use matriarch_core::HeldLease;
use matriarch_dcs::{
    AcquireResult, AdoptResult, Dcs, Epoch, Leadership, Moment, RenewError, StatusRecord, StoreError,
    StoreSession, SuspendTimer, TimelineClaim, authority,
};
use matriarch_member::lease_state::LeaseState;
use tokio::sync::{mpsc, watch};

use crate::lease::fencer::Unguarded;
use crate::lease::{AdoptError, LeaseCommand, LeaseFlags, LeaseSettings, error_chain};

/// State of the leader key after this node lost it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LostKeyState {
    /// Probably no node holds the key.
    Gone,
    /// Another node holds the key, or may hold it.
    Taken,
}

/// The task of the lease thread that talks to the store.
pub struct Renewer {
    pub(super) settings: LeaseSettings,
    pub(super) dcs: Option<Dcs>,
    pub(super) leadership: Option<Leadership>,
    pub(super) publish: Arc<watch::Sender<LeaseState>>,
    flags: Arc<LeaseFlags>,
    /// Time of the next renewal.
    pub(super) due: Moment,
    /// Number of failed renewals in a row. Only the first is logged as a warning.
    failures: u32,
    /// True if it was already logged that the main loop hangs.
    hangs: bool,
    /// A new `ttl` that could not be applied yet.
    pending_ttl: Option<Duration>,
    /// True if the leader key was moved to a lease with the new `ttl`, but the answer was lost. So
    /// either lease can hold the key.
    moving: bool,
}

impl Renewer {
    /// Creates the task without a lease.
    pub fn new(
        settings: LeaseSettings,
        publish: Arc<watch::Sender<LeaseState>>,
        flags: Arc<LeaseFlags>,
    ) -> Self {
        Self {
            settings,
            dcs: None,
            leadership: None,
            publish,
            flags,
            due: Moment::now(),
            failures: 0,
            hangs: false,
            pending_ttl: None,
            moving: false,
        }
    }

    /// Renews the lease and handles requests until the main loop has ended.
    pub async fn run(mut self, mut inbox: mpsc::Receiver<LeaseCommand>) {
        let timer = SuspendTimer::new();
        loop {
            tokio::select! {
                biased;
                () = timer.at(self.due) => {
                    self.renew().await;
                    // If the store does not answer, the next attempt is always due already. The
                    // commands must not wait for the store, because a daemon that stops would not end.
                    if self.failures > 0
                        && let Ok(command) = inbox.try_recv()
                    {
                        self.handle(command).await;
                    }
                }
                command = inbox.recv() => match command {
                    Some(command) => self.handle(command).await,
                    None => return,
                },
            }
        }
    }

    /// Renews the lease if this node holds it, otherwise only the session.
    async fn renew(&mut self) {
        let started = Moment::now();
        if self.leadership.is_some() && self.publish.borrow().leading().is_none() {
            // The lease was not renewed in time, so let it expire. If answers were lost but
            // renewals arrived, no other node could ever take it (F57). If the key still names this
            // node later, it is taken back.
            self.note_lost("it could not be renewed in time", LostKeyState::Gone);
        }
        if self.moving
            && let Some(ttl) = self.pending_ttl
        {
            // Under the old lease, the proof would fail although this node holds the key.
            return self.set_ttl(ttl).await;
        }
        let outcome = match self.session().await {
            Ok(session) => {
                let interval = if self.leadership.is_some() {
                    session.retry_interval()
                } else {
                    session.replica_interval()
                };
                self.due = started + interval;
                self.renew_and_report_silence(&session).await
            }
            Err(error) => {
                self.due = started + Duration::from_millis(500);
                Err(RenewError::Store(error))
            }
        };
        self.note_answer(!matches!(outcome, Err(RenewError::Store(_))));
        match outcome {
            Ok(()) => {
                if std::mem::take(&mut self.failures) > 0 {
                    tracing::info!("the lease is renewed again");
                }
                if let Some(ttl) = self.pending_ttl.take() {
                    self.set_ttl(ttl).await;
                }
            }
            Err(RenewError::LeaseGone) => {
                self.note_lost("its session has ended in the store", LostKeyState::Gone);
            }
            Err(RenewError::Lost { holder: Some(holder) }) => {
                self.note_lost(&format!("{holder} holds it"), LostKeyState::Taken);
            }
            Err(RenewError::Lost { holder: None }) => {
                self.note_lost("the leader key is gone", LostKeyState::Gone);
            }
            Err(RenewError::Store(error)) => {
                self.failures += 1;
                // Try again soon, because the lease may still be valid and only the connection
                // broken.
                self.due = started + StoreSession::RETRY_DELAY;
                if self.failures == 1 {
                    tracing::warn!(error = %error_chain(&error), "the lease could not be renewed; trying again");
                }
            }
        }
    }

    /// Reports a silent store already while a slow renewal is open. So failsafe mode starts in time, and the late
    /// answer still counts.
    async fn renew_and_report_silence(&mut self, session: &StoreSession) -> Result<(), RenewError> {
        let publish = Arc::clone(&self.publish);
        let mut renewal = pin!(self.renew_under(session));
        if let Ok(outcome) = tokio::time::timeout(session.retry_interval() * 2, &mut renewal).await {
            return outcome;
        }
        publish.send_if_modified(|state| !std::mem::replace(&mut state.silent, true));
        renewal.await
    }

    async fn renew_under(&mut self, session: &StoreSession) -> Result<(), RenewError> {
        let Some(dcs) = &self.dcs else { return Ok(()) };
        let hangs = !self.flags.is_loop_alive(self.settings.ttl);
        if hangs {
            if !std::mem::replace(&mut self.hangs, true) {
                tracing::error!("the node's loop hangs: its lease is not renewed");
            }
            return Ok(());
        }
        self.hangs = false;
        let Some(leadership) = &self.leadership else {
            return dcs.renew_session(session).await.map(drop).map_err(RenewError::from);
        };
        let sent = dcs.renew(session, leadership).await?;
        if self.failures == 0 {
            self.due = sent.add_aligned(session.renewal_interval());
        }
        self.extend(session.ttl(), sent);
        Ok(())
    }

    /// Notes whether the store answers to this thread. A single late answer is ignored.
    fn note_answer(&self, answered: bool) {
        self.publish.send_if_modified(|state| {
            let silent = !answered && (self.failures > 0 || state.silent);
            std::mem::replace(&mut state.silent, silent) != silent
        });
    }

    /// Returns the session. Opens a new one if there is none.
    pub(super) async fn session(&mut self) -> Result<StoreSession, StoreError> {
        if let Some(session) = self.publish.borrow().session.clone() {
            return Ok(session);
        }
        if self.dcs.is_none() {
            let dcs = self
                .settings
                .connection
                .connect(self.settings.keys.clone(), self.settings.time_limit)
                .await?;
            self.flags.reads.set_store(dcs.clone());
            self.dcs = Some(dcs);
        }
        let Some(dcs) = &self.dcs else { return Err(StoreError::Unreachable("not connected".into())) };
        let session = dcs.open_session(self.settings.ttl).await?;
        self.publish.send_modify(|state| state.session = Some(session.clone()));
        Ok(session)
    }

    /// Extends the lease after a renewal. The time counts from before the request was sent, and the
    /// deadlines never move back.
    pub(super) fn extend(&self, ttl: Duration, sent: Moment) {
        let Some(leadership) = &self.leadership else { return };
        let granted = authority(ttl, sent, self.settings.connection.clock());
        let (epoch, revision) = (leadership.epoch(), leadership.revision());
        self.flags.fencer.extend(epoch, sent, granted.hard);
        self.publish.send_if_modified(|state| {
            let before = state.held.filter(|held| held.epoch == epoch);
            let held = HeldLease {
                epoch,
                revision,
                soft: before.map_or(granted.soft, |held| held.soft.max(granted.soft)),
                hard: before.map_or(granted.hard, |held| held.hard.max(granted.hard)),
            };
            state.held = Some(held);
            // Do not wake the watchers if only the deadline changed.
            before.is_none_or(|before| before.revision != held.revision)
        });
    }

    /// Notes that the lease is lost, so the node must step down now. In failsafe mode it may keep
    /// its deadline if no other node has the key. The hard deadline does not change.
    pub(super) fn note_lost(&mut self, why: &str, key: LostKeyState) {
        if self.leadership.take().is_some() {
            tracing::warn!("the leader lease is lost: {why}");
        }
        self.moving = false;
        let now = Moment::now();
        self.publish.send_modify(|state| {
            state.session = None;
            let failsafe_deadline = state.failsafe_deadline.filter(|_| key == LostKeyState::Gone);
            if let Some(held) = &mut state.held {
                let failsafe_deadline =
                    failsafe_deadline.filter(|(epoch, _)| *epoch == held.epoch).map(|(_, soft)| soft);
                held.soft = held.soft.min(failsafe_deadline.map_or(now, |soft| soft.max(now)));
            }
        });
        // Wait before the next attempt, because the store may end each new session at once.
        self.failures += 1;
        self.due = if self.failures > 1 { now + Duration::from_millis(200) } else { now };
    }

    async fn handle(&mut self, command: LeaseCommand) {
        match command {
            LeaseCommand::Acquire(claim, answer) => {
                let outcome = self.acquire(claim).await;
                let _ = answer.send(outcome);
            }
            LeaseCommand::Claim(claim, answer) => {
                let outcome = match (&self.dcs, &self.leadership) {
                    (Some(dcs), Some(leadership)) => dcs.claim(leadership, claim).await,
                    _ => Ok(false),
                };
                let _ = answer.send(outcome);
            }
            LeaseCommand::Adopt(answer) => {
                let outcome = self.adopt().await;
                let _ = answer.send(outcome);
            }
            LeaseCommand::Rewrite(answer) => {
                self.publish.send_modify(|state| state.session = None);
                let outcome = self.adopt().await;
                if !matches!(outcome, Ok(true)) {
                    self.note_lost("the leader key could not be written again", LostKeyState::Taken);
                }
                let _ = answer.send(outcome);
            }
            LeaseCommand::Prove(answer) => {
                let outcome = self.prove().await;
                let _ = answer.send(outcome);
            }
            LeaseCommand::Release(status, answer) => {
                let outcome = self.release(status.map(|status| *status)).await;
                let _ = answer.send(outcome);
            }
            LeaseCommand::Ttl(ttl) => self.set_ttl(ttl).await,
        }
    }

    async fn acquire(&mut self, claim: TimelineClaim) -> Result<bool, StoreError> {
        let session = self.session().await?;
        let Some(dcs) = &self.dcs else { return Ok(false) };
        match dcs.acquire(&self.settings.me, &session, claim).await {
            Ok(AcquireResult::Won(leadership, sent)) => {
                self.note_acquired(leadership, &session, sent);
                Ok(true)
            }
            Ok(AcquireResult::HeldBy(_) | AcquireResult::Late) => Ok(false),
            Err(error) => self.note_error(error),
        }
    }

    async fn adopt(&mut self) -> Result<bool, AdoptError> {
        let session = self.session().await?;
        self.shorten_deadlines(session.ttl()).await?;
        let Some(dcs) = &self.dcs else { return Ok(false) };
        match dcs.adopt(&self.settings.me, &session).await {
            Ok(AdoptResult::Won(leadership, sent)) => {
                self.note_acquired(leadership, &session, sent);
                Ok(true)
            }
            Ok(AdoptResult::HeldBy(_) | AdoptResult::Vacant) => Ok(false),
            Err(error) => Ok(self.note_error(error)?),
        }
    }

    /// Shortens our deadlines and that of the fencer before the leader key moves to a lease of
    /// `ttl`. Otherwise they could be later than the end of that lease.
    async fn shorten_deadlines(&self, ttl: Duration) -> Result<(), Unguarded> {
        let sent = Moment::now();
        let limit = authority(ttl, sent, self.settings.connection.clock());
        self.publish.send_if_modified(|state| {
            let Some(held) = state.held.as_mut().filter(|held| held.hard > limit.hard) else { return false };
            (held.soft, held.hard) = (held.soft.min(limit.soft), limit.hard);
            true
        });
        self.flags.fencer.shorten(sent, limit.hard).await
    }

    pub(super) fn note_error(&mut self, error: StoreError) -> Result<bool, StoreError> {
        if matches!(error, StoreError::LeaseGone) {
            self.note_lost("its session has ended in the store", LostKeyState::Gone);
        }
        Err(error)
    }

    pub(super) fn note_acquired(&mut self, leadership: Leadership, session: &StoreSession, sent: Moment) {
        // A deadline from failsafe mode is only valid in its own epoch.
        self.publish.send_if_modified(|state| state.failsafe_deadline.take().is_some());
        self.leadership = Some(leadership);
        self.extend(session.ttl(), sent);
        self.due = sent + session.retry_interval();
    }

    async fn prove(&mut self) -> Result<Epoch, RenewError> {
        let (Some(dcs), Some(leadership)) = (&self.dcs, &self.leadership) else {
            return Err(RenewError::Lost { holder: None });
        };
        if self.moving {
            let why = "the leader key is being moved to a lease with the new ttl".to_owned();
            return Err(RenewError::Store(StoreError::Unreachable(why)));
        }
        match dcs.prove(leadership).await {
            Ok(_) => Ok(leadership.epoch()),
            Err(error) => {
                if matches!(error, RenewError::Lost { .. }) {
                    self.note_lost("another node wrote the leader key", LostKeyState::Taken);
                }
                Err(error)
            }
        }
    }

    async fn release(&mut self, status: Option<StatusRecord>) -> Result<bool, StoreError> {
        let leadership = self.leadership.take();
        // Step down now, even if the request fails. In failsafe mode the key may be gone already.
        self.publish.send_modify(|state| {
            (state.held, state.failsafe_deadline) = (None, None);
            state.released = leadership.as_ref().map(Leadership::epoch).or(state.released);
        });
        let (Some(dcs), Some(leadership)) = (&self.dcs, leadership) else { return Ok(false) };
        match status {
            Some(status) => dcs.write_status_and_release(&status, leadership).await,
            None => dcs.release(leadership).await,
        }
    }

    /// Applies a new `ttl`: opens a new lease, moves the leader key to it, and lets the old lease
    /// expire.
    async fn set_ttl(&mut self, ttl: Duration) {
        self.pending_ttl = None;
        if ttl == self.settings.ttl && !self.moving {
            return;
        }
        let old_ttl = std::mem::replace(&mut self.settings.ttl, ttl);
        let old_session = self.publish.borrow().session.clone();
        self.publish.send_modify(|state| state.session = None);
        if self.leadership.is_some() {
            match self.adopt().await {
                Ok(true) => {}
                Ok(false) => self.note_lost("another node holds it", LostKeyState::Taken),
                Err(error) => {
                    if !self.moving {
                        tracing::warn!(error = %error_chain(&error), "the new ttl is not in force yet; trying again");
                    }
                    let no_answer = matches!(
                        error,
                        AdoptError::Store(StoreError::Unknown(_) | StoreError::Unreachable(_))
                    );
                    self.moving |= no_answer && self.leadership.is_some();
                    if self.moving {
                        self.note_answer(!no_answer);
                        self.failures += 1;
                        self.due = Moment::now() + StoreSession::RETRY_DELAY;
                    }
                    self.publish.send_modify(|state| state.session = old_session);
                    self.settings.ttl = old_ttl;
                    self.pending_ttl = Some(ttl);
                    return;
                }
            }
        }
        self.moving = false;
        self.flags.fencer.set_ttl(ttl);
        self.due = Moment::now();
    }
}

#[cfg(test)]
mod tests {
    //! Tests the renewal of the leader lease with a store that loses answers.

    use std::path::PathBuf;

    use matriarch_config::NodeName;
    use matriarch_dcs::{ClusterKeys, FaultQueue, MemoryStore, RequestFault, RequestKind, Timeline};
    use matriarch_postgres::Paths;

    use super::*;
    use crate::lease::fencer::FencerLaunch;
    use crate::store::StoreConnection;

    /// The store moves the leader key to a lease with the new `ttl`, but its answer is lost. The node stays
    /// leader in the same epoch.
    #[tokio::test]
    async fn a_lost_answer_to_a_new_ttl_does_not_end_the_lease() {
        // This is shorter than the pause before a second attempt, so the first lost answer is the result.
        let (time_limit, faults) = (Duration::from_millis(5), FaultQueue::default());
        let keys = ClusterKeys::new("service", "batman");
        let terms = LeaseSettings {
            me: NodeName::new("n1").unwrap(),
            connection: StoreConnection::Nowhere(String::new()),
            keys: keys.clone(),
            ttl: Duration::from_secs(30),
            time_limit,
            paths: Paths::new("/nonexistent/data"),
            fencer: FencerLaunch { program: PathBuf::new(), folder: PathBuf::new() },
        };
        let publish = Arc::new(watch::Sender::new(LeaseState::default()));
        let mut renewer = Renewer::new(terms, publish, Arc::default());
        renewer.dcs = Some(Dcs::in_faulty_memory(MemoryStore::new(), keys, time_limit, faults.clone()));
        assert!(
            renewer
                .acquire(TimelineClaim { timeline: Timeline(1), ..TimelineClaim::default() })
                .await
                .unwrap()
        );
        let before = renewer.publish.borrow().leading().unwrap().epoch;

        faults.add_fault(RequestKind::Write, RequestFault::LoseReply);
        renewer.set_ttl(Duration::from_secs(20)).await;
        assert_eq!((faults.waiting(), renewer.moving), (0, true));
        for _ in 0..2 {
            renewer.renew().await;
            let state = renewer.publish.borrow().clone();
            assert_eq!(state.leading().map(|held| held.epoch), Some(before));
            assert_eq!(state.session.map(|session| session.ttl()), Some(Duration::from_secs(20)));
        }
        assert!(!renewer.moving);
    }

    /// The store accepts connections and never answers, so each attempt takes longer than the pause
    /// before the next one. A daemon that stops must still get an answer to its last order.
    #[tokio::test]
    async fn a_release_does_not_wait_for_a_silent_store() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let dir = tempfile::tempdir().unwrap();
        let (file, address) = (dir.path().join("n1.yml"), silent.local_addr().unwrap());
        let text = format!(
            "{{scope: batman, name: n1, restapi: {{listen: '127.0.0.1:1', connect_address: '127.0.0.1:1'}}, \
         etcd3: {{host: '{address}'}}, postgresql: {{listen: '127.0.0.1:2', connect_address: '127.0.0.1:2', data_dir: /none, \
         authentication: {{superuser: {{username: a, password: b}}, replication: {{username: c, password: d}}}}}}}}"
        );
        std::fs::write(&file, text).unwrap();
        let store = matriarch_config::load(Some(&file), std::iter::empty()).unwrap().node.store.unwrap();
        let terms = LeaseSettings {
            me: NodeName::new("n1").unwrap(),
            connection: StoreConnection::Network(Box::new(store)),
            keys: ClusterKeys::new("service", "batman"),
            ttl: Duration::from_secs(30),
            time_limit: Duration::from_secs(1),
            paths: Paths::new("/nonexistent/data"),
            fencer: FencerLaunch { program: PathBuf::new(), folder: PathBuf::new() },
        };
        let publish = Arc::new(watch::Sender::new(LeaseState::default()));
        let renewer = Renewer::new(terms, publish, Arc::default());
        let ((orders, inbox), (answer, reply)) = (mpsc::channel(4), tokio::sync::oneshot::channel());
        orders.send(LeaseCommand::Release(None, answer)).await.unwrap();
        tokio::select! {
            released = reply => assert!(!released.unwrap().unwrap(), "there was no lease"),
            () = renewer.run(inbox) => panic!("the lease thread has ended"),
            () = tokio::time::sleep(Duration::from_secs(30)) => panic!("the order was not obeyed"),
        }
    }
}
