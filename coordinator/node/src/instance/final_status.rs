//! Reads the position of a standby that is about to be killed, so that it can still vote.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use matriarch_member::settings::Settings;
use matriarch_postgres::process;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::status_query::ServerStatus;

use crate::instance::Instance;

/// Time limit for the login, and for each query.
const TIMEOUT: Duration = Duration::from_secs(1);

impl Instance {
    /// Makes the standby unable to receive WAL, and returns its status. It has confirmed no later position.
    ///
    /// # Errors
    /// If the server does not answer, is not a standby, or may have confirmed more.
    pub async fn final_status(&mut self, settings: &Settings) -> anyhow::Result<ServerStatus> {
        let commit = settings.postgres.parameters.get("synchronous_commit");
        ensure!(commit.is_none_or(|level| level != "remote_write"), "remote_write confirms unflushed WAL");
        ensure!(self.wal.drained && !self.wal.timeline.is_unknown, "it may have more WAL than it reports");
        // The monitoring session has a short timeout, and there is no second try.
        let patient = SessionTimeouts { deadline: TIMEOUT, statement_timeout: TIMEOUT };
        let session = PostgresSession::open(&settings.local(), patient).await.ok().map(Arc::new);
        let (postmaster, session) =
            self.postmaster().zip(session.or_else(|| self.session())).context("Postgres does not answer")?;
        process::kill_all_but(&settings.paths, &postmaster, session.backend_pid().await?)?;
        let mut status = session.status().await?;
        ensure!(status.in_recovery, "it was promoted");
        self.wal.timeline.correct(&settings.paths.wal(), &mut status).await;
        self.keep_confirmed_position(settings, &mut status);
        status.standby.receiver = None;
        Ok(status)
    }
}
