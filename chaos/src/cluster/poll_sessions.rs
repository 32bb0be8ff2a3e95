//! Keeps the sessions of a wait from one check to the next. A login costs as much as fifty small queries.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::cluster::sql::SqlSession;

tokio::task_local! {
    /// The sessions of the innermost wait. They end with it.
    pub(super) static OF_WAIT: PollSessions;
}

/// The idle sessions of one wait, by their servers.
#[derive(Debug, Default)]
pub(super) struct PollSessions(Mutex<BTreeMap<SocketAddr, SqlSession>>);

impl PollSessions {
    fn open(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, SqlSession>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the session in which the present wait has last queried this server.
pub(super) fn take(server: SocketAddr) -> Option<SqlSession> {
    let kept = OF_WAIT.try_with(|sessions| sessions.open().remove(&server));
    kept.ok().flatten().filter(|session| !session.client.is_closed())
}

/// Keeps a session for the present wait, if `sql` was a single query. Otherwise, and outside a wait, it ends.
pub(super) fn keep(server: SocketAddr, session: SqlSession, sql: &str) {
    if (sql.starts_with("select ") || sql.starts_with("show ")) && !sql.contains(';') {
        let _outside_a_wait = OF_WAIT.try_with(|sessions| sessions.open().insert(server, session));
    }
}
