//! Receives the last WAL of a crashed leader, and lets the local standby replay it. `jobs/last_wal.rs` sends it.

use anyhow::{Context as _, ensure};
use matriarch_api::command::CommandReply;
use matriarch_api::command::peers::LastWalBody;
use matriarch_dcs::{Lsn, Timeline};
use matriarch_postgres::last_wal::WalFiles;
use matriarch_postgres::{controldata, promote, run_blocking};
use rustix::process::Signal;
use tokio::sync::oneshot;

use crate::jobs::last_wal::{ReceivedWal, binding, key};
use crate::node::Node;

impl Node {
    /// Handles one piece. The answer has the position that is replayed, so an empty piece asks for that.
    pub(crate) fn receive_last_wal(&mut self, body: &LastWalBody, answer: oneshot::Sender<CommandReply>) {
        let work = self.accept_piece(body);
        self.requests.waiting_clients.spawn(async move {
            let reply = match async { work?.await }.await {
                Ok(replayed) => CommandReply { lsn: Some(replayed), ..CommandReply::text(200, "written") },
                Err(error) => CommandReply::text(409, format!("{error:#}")),
            };
            // The leader may have closed the connection.
            let _ = answer.send(reply);
        });
    }

    /// Checks that the piece is from the leader and fits this standby. Returns the work that writes it.
    fn accept_piece(
        &mut self,
        body: &LastWalBody,
    ) -> anyhow::Result<impl Future<Output = anyhow::Result<Lsn>> + Send + use<>> {
        let (settings, instance) = (&self.config.settings, &self.postgres.instance);
        let view = self.store.watched.borrow().view.clone().unwrap_or_default();
        ensure!(
            view.leader.as_ref().is_some_and(|key| key.epoch == body.epoch),
            "that leader is not the current one"
        );
        // On a loaded host, Postgres may miss a status query.
        let standby = instance.known_status().filter(|status| status.in_recovery);
        let (status, postmaster) =
            standby.zip(instance.postmaster()).context("no standby is running here")?;
        let (timeline, start, end) = (Timeline(body.timeline), Lsn(body.start), Lsn(body.end));
        ensure!(status.timeline == timeline, "this standby is on timeline {}", status.timeline);
        let bytes =
            key(settings, &view)?.open(&binding(status.system_id, &settings.node.name, body), &body.sealed);
        let bytes =
            bytes.context("it cannot be decrypted: the members need the same replication password")?;
        let (replayed, startup) = (status.standby.replayed, status.activity.startup);
        let is_complete = start.0.saturating_add(bytes.len() as u64) >= end.0;
        // Replay waits for the WAL receiver, which may not notice for a minute that its server is gone.
        let receiver = status.activity.receiver.filter(|_| is_complete && replayed < end);
        // This standby is about to be promoted, which would end a pause and these readers too.
        let session = instance.session().filter(|_| bytes.is_empty() && replayed < end);
        let is_paused = status.standby.replay_paused;
        if !bytes.is_empty() {
            let earlier =
                self.postgres.received_wal.filter(|known| (known.timeline, known.end) == (timeline, end));
            let start = start.max(status.position());
            self.postgres.received_wal = earlier.or(Some(ReceivedWal { timeline, start, end }));
        }
        let paths = settings.paths.clone();
        Ok(async move {
            if !bytes.is_empty() {
                let files = WalFiles::new(&paths, &controldata::read(&paths).await?, timeline);
                run_blocking(move || files.write(start, &bytes)).await.context("writing it to pg_wal")?;
            }
            if let Some(receiver) = receiver {
                postmaster.terminate_child(receiver);
            }
            // `SIGHUP` ends the pause of `wal_retrieve_retry_interval`.
            if let Some(startup) = startup {
                postmaster.signal_child(startup, Signal::HUP);
            }
            match session {
                // After an error, the next request tries again.
                Some(session) if is_paused => drop(session.simple("SELECT pg_wal_replay_resume()").await),
                Some(session) => drop(promote::end_readers(&session).await),
                None => {}
            }
            Ok(replayed)
        })
    }

    /// Forgets the received WAL when it is replayed. From then on the members may count on this copy.
    pub(crate) fn forget_replayed_wal(&mut self) {
        let status = self.postgres.instance.last_status().map(|(_, status)| status);
        self.postgres.received_wal.take_if(|wal| {
            status.is_some_and(|status| status.timeline != wal.timeline || status.position() >= wal.end)
        });
    }
}
