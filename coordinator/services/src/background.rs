//! What a service works with.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use matriarch_api::status::NodeStatus;
use matriarch_dcs::{ClusterView, Dcs, Moment, PostgresState};
use matriarch_member::change::Changer;
use matriarch_member::context::Context;
use matriarch_member::settings::Settings;
use matriarch_member::shared::{Shared, Snapshot};
use matriarch_postgres::PostgresSession;
use matriarch_postgres::query::SessionTimeouts;
use tokio::sync::Mutex;

/// Pause after a login that has failed.
const LOGIN_PAUSE: Duration = Duration::from_secs(1);

/// The shared parts, and the connections of one runner. The main loop has others, so it never waits behind a service.
#[derive(Clone)]
pub struct Background {
    shared: Shared,
    /// The store.
    pub dcs: Dcs,
    login: Arc<Mutex<Login>>,
}

#[derive(Default)]
struct Login {
    session: Option<Arc<PostgresSession>>,
    retry_at: Moment,
}

impl Deref for Background {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl Background {
    pub fn new(shared: Shared, dcs: Dcs) -> Self {
        Self { shared, dcs, login: Arc::default() }
    }

    /// Returns the settings in force.
    pub fn settings(&self) -> Arc<Settings> {
        Arc::clone(&self.snapshot.borrow().settings)
    }

    /// Returns a session of the local server. A shutdown closes it.
    pub async fn session(&self) -> Option<Arc<PostgresSession>> {
        let (mut login, is_open) = (self.login.lock().await, self.snapshot.borrow().has_session);
        login.session.take_if(|session| !is_open || !session.is_usable());
        if is_open && login.session.is_none() && Moment::now() >= login.retry_at {
            match PostgresSession::open(&self.settings().local(), SessionTimeouts::default()).await {
                Ok(session) => login.session = Some(Arc::new(session)),
                // The main loop reports a server that refuses logins.
                Err(_) => login.retry_at = Moment::now() + LOGIN_PAUSE,
            }
        }
        login.session.clone()
    }

    /// Makes the connections follow the main loop. Never returns.
    pub async fn follow_snapshots(self) {
        let mut snapshots = self.snapshot.subscribe();
        loop {
            self.dcs.set_timeout(self.settings().cluster.retry_timeout);
            let Snapshot { has_session, is_stopping, .. } = *snapshots.borrow_and_update();
            if !has_session {
                let session = std::mem::take(&mut *self.login.lock().await).session;
                // A pass may still have it.
                if let Some(session) = session.filter(|_| is_stopping) {
                    session.close();
                }
            }
            // The sender is in `self`.
            let _ = snapshots.changed().await;
        }
    }

    /// Returns the present state, for work that must not see it change.
    pub async fn context(&self) -> Context {
        let session = self.session().await;
        let snapshot = self.snapshot.borrow().clone();
        Context {
            settings: snapshot.settings,
            dcs: self.dcs.clone(),
            view: self.view(),
            partner: None,
            postmaster: snapshot.postmaster,
            session,
            client: self.client.clone(),
            problems: self.problems.clone(),
            leadership: self.leadership.clone(),
        }
    }

    /// Returns what changes the settings of the cluster.
    pub fn changer(&self) -> Changer {
        Changer { dcs: self.dcs.clone(), client: self.client.clone(), settings: Some(self.settings()) }
    }

    /// Returns the last status.
    pub fn status(&self) -> Arc<NodeStatus> {
        self.status.borrow().clone()
    }

    /// Returns the last view of the store.
    pub fn view(&self) -> Arc<ClusterView> {
        self.watched.borrow().view.clone().unwrap_or_default()
    }

    /// True if this member leads, and the daemon may change its data without a request: clients may write, and neither
    /// an operator nor an operation controls the server.
    pub fn may_write(&self) -> bool {
        let status = self.status();
        status.lease.is_some()
            && status.postgres.writable
            && status.postgres.state == PostgresState::Running
            && status.postgres.untested.is_empty()
            && !status.settings.pause
            && !self.settings().holds_writes
            && self.view().open_operation().is_none_or(|open| open.waits_until().is_some())
    }
}
