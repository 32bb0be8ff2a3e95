//! Opens the monitoring session, and asks the local server for its status.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use matriarch_dcs::{Lsn, Moment};
use matriarch_member::settings::Settings;
use matriarch_postgres::connection_test::{
    ConnectionTest, {self},
};
use matriarch_postgres::query::{PostgresSession, QueryError, SessionTimeouts};
use matriarch_postgres::status_query::ServerStatus;

use crate::instance::{Instance, QUERY_INTERVAL_AFTER_FAILURE};

/// Timeout for one status query. A slower server counts as silent.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_millis(400);
/// After this time without accepting connections, a primary counts as silent. Its open sessions may
/// still answer while no client can connect (F38). Two connection tests fail in this time.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before a refused login is tried again.
const LOGIN_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Delay before a silent server is tried again.
const CONNECT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Why the daemon gets no session while the server is busy with other logins.
const TOO_MANY_LOGINS: &str =
    "too many clients are connecting at once (use a connection pool, such as PgBouncer)";

/// Returns why the server refuses this daemon, and what to correct.
fn refusal_text(error: &QueryError) -> String {
    let why = error.refused_login().unwrap_or_default();
    error.login_advice().map_or_else(|| why.clone(), |advice| format!("{why} ({advice})"))
}

impl Instance {
    pub(super) async fn query_status(&mut self, settings: &Settings) {
        // If the session has ended, the server may still run: try a second session.
        for is_last_try in [false, true] {
            let now = Moment::now();
            let Some(session) = self.connect(settings, now).await else { return };
            let status = session.status().await;
            self.health.has_damaged_catalog = status.as_ref().is_err_and(QueryError::is_damage);
            match status {
                Ok(server_status) => return self.store_status(settings, server_status, now).await,
                Err(error) if !is_last_try && error.is_end() => self.session = None,
                Err(error) if error.refused_login().is_some() => {
                    self.session = None;
                    return self.note_refused_login(refusal_text(&error), now);
                }
                Err(error) => {
                    if let Some(why) =
                        error.server_error().filter(|why| self.log_limit.allows("look", why, now))
                    {
                        tracing::warn!("Postgres does not report its status: {why}");
                    }
                    return self.note_no_answer(now);
                }
            }
        }
    }

    /// Returns the current session or a new one. If the login fails, stores the reason.
    async fn connect(&mut self, settings: &Settings, now: Moment) -> Option<Arc<PostgresSession>> {
        self.session = self.session.take().filter(|session| session.is_usable());
        if self.session.is_some() {
            return self.session.clone();
        }
        if now < self.health.try_again {
            if self.health.locked_out.is_some() {
                self.test_connection_only(settings, now).await;
            }
            return None;
        }
        // The first timeout is reported at once, but later tries wait longer. On an overloaded host
        // no answer would be in time otherwise.
        let timeouts = SessionTimeouts::after_misses(QUERY_TIMEOUT, self.health.misses);
        let opened = PostgresSession::open(&settings.local(), timeouts).await;
        self.health.has_damaged_catalog = opened.as_ref().is_err_and(QueryError::is_damage);
        match opened {
            Ok(session) => {
                self.session = Some(Arc::new(session));
                (self.health.last_connected, self.health.refusing_since, self.health.locked_out) =
                    (now, None, None);
            }
            Err(error) => match error.refused_login() {
                Some(_) => self.note_refused_login(refusal_text(&error), now),
                None if error.code().is_none()
                    && self.try_sockets(settings).await == ConnectionTest::Busy =>
                {
                    self.health.misses = self.health.misses.saturating_add(1);
                    self.note_refused_login(TOO_MANY_LOGINS.to_owned(), Moment::now());
                }
                None => {
                    if let Some(why) =
                        error.server_error().filter(|why| self.log_limit.allows("open", why, now))
                    {
                        tracing::warn!("Postgres is running but accepts no connection: {why}");
                    }
                    self.note_no_answer(now);
                }
            },
        }
        self.session.clone()
    }

    async fn store_status(&mut self, settings: &Settings, mut server_status: ServerStatus, now: Moment) {
        let at = if server_status.in_recovery { now } else { self.test_connection(settings, now).await };
        if self.health.refusing_since.is_some_and(|since| now.since(since) > REFUSAL_TIMEOUT) {
            return self.note_no_answer(now);
        }
        self.health.last_asked = now;
        self.wal.timeline.correct(&settings.paths.wal(), &mut server_status).await;
        // Postgres has a received position from its first request for a stream, which follows the local WAL.
        self.wal.drained |= server_status.activity.waits_for_wal || server_status.standby.received > Lsn(0);
        self.keep_confirmed_position(settings, &mut server_status);
        let is_blocked = self
            .wal
            .blocked
            .update(&server_status, self.postmaster.as_deref(), self.session.as_deref(), now)
            .await;
        self.wal.unchanged =
            self.status.is_some() && self.wal.last_flush == server_status.position() && !is_blocked;
        self.wal.last_flush = server_status.position();
        if server_status.standby.replayed > self.wal.replayed.1 {
            self.wal.replayed = (now, server_status.standby.replayed);
        }
        self.status = Some((at, server_status));
        (self.health.silent_since, self.health.misses) = (None, 0);
        (self.ending.crashed, self.ending.down) = (None, None);
    }

    /// Tests the connection if that is due. Returns until when the server counts as accepting new ones, at most `now`.
    async fn test_connection(&mut self, settings: &Settings, now: Moment) -> Moment {
        // Without a login, this test is the only sign of life.
        let interval = match self.health.locked_out {
            Some(_) => QUERY_INTERVAL_AFTER_FAILURE / 2,
            None => connection_test::interval(settings.cluster.ttl),
        };
        if now.since(self.health.last_connected) >= interval {
            if self.try_sockets(settings).await == ConnectionTest::Failed {
                self.health.refusing_since.get_or_insert(now);
            } else {
                (self.health.last_connected, self.health.refusing_since) = (now, None);
            }
        }
        (self.health.last_connected + interval).min(now)
    }

    async fn try_sockets(&self, settings: &Settings) -> ConnectionTest {
        let (server, other_host) = (&settings.server, self.health.other_host.as_deref());
        let children = || BTreeSet::from_iter(self.postmaster.iter().flat_map(|it| it.children()));
        let (before, began) = (children(), Moment::now());
        let result = connection_test::test(&server.host, server.port, other_host, QUERY_TIMEOUT).await;
        // A postmaster that starts processes is alive, even if they are slow to answer.
        let is_late = result == ConnectionTest::Failed && Moment::now().since(began) >= QUERY_TIMEOUT;
        if is_late && !children().is_subset(&before) { ConnectionTest::Busy } else { result }
    }

    /// The server refuses our login but serves clients. A primary stays a primary while its
    /// postmaster runs, so the last status stays valid.
    fn note_refused_login(&mut self, why: String, now: Moment) {
        if self.log_limit.allows("login", &why, now) {
            tracing::error!(
                "Postgres runs and does not let matriarch in: {why}. Clients are served; correct \
                 postgresql.authentication.superuser (then reload) or what the server says"
            );
        }
        let server_status = self.status.take().map(|(_, server_status)| server_status).or(self.known.take());
        match server_status.filter(|server_status| !server_status.in_recovery) {
            Some(server_status) => {
                self.known = Some(server_status.clone());
                self.status = Some((now, server_status));
                self.health.silent_since = None;
            }
            None => self.note_no_answer(now),
        }
        // A refused login also shows that the server accepts connections.
        (self.health.last_connected, self.health.refusing_since) = (now, None);
        self.health.locked_out = Some(why);
        self.health.try_again = now + LOGIN_RETRY_DELAY;
    }

    /// Only tests the connection between two login attempts, because each failed login writes a
    /// line to the server log.
    async fn test_connection_only(&mut self, settings: &Settings, now: Moment) {
        let at = self.test_connection(settings, now).await;
        if self.health.refusing_since.is_some_and(|since| now.since(since) > REFUSAL_TIMEOUT) {
            return self.note_no_answer(now);
        }
        if let Some((checked_at, _)) = &mut self.status {
            *checked_at = at.max(*checked_at);
        }
    }

    pub(super) fn note_no_answer(&mut self, now: Moment) {
        self.known = self.status.take().map(|(_, server_status)| server_status).or(self.known.take());
        self.health.locked_out = None;
        self.health.silent_since.get_or_insert(now);
        self.health.misses = self.health.misses.saturating_add(1);
        self.health.try_again = now + CONNECT_RETRY_DELAY;
    }
}
