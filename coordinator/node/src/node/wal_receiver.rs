//! Watches the WAL receiver of the local standby: wakes Postgres if there is none, and warns if no WAL arrives.

use std::time::Duration;

use matriarch_api::problem::{Kind, Topic};
use matriarch_core::Reason;
use matriarch_dcs::{Lsn, Moment, Timeline};
use matriarch_member::problems::summary;
use matriarch_postgres::status_query::ServerStatus;
use matriarch_postgres::{run_blocking, start_stop, timeline_switch};
use rustix::process::Signal;

use crate::node::Node;

/// Time without WAL before the warning.
const NO_WAL_WARNING_DELAY: Duration = Duration::from_secs(15);
/// First pause before a standby that does not stream is woken again. The pause grows with time.
const FIRST_RECONNECT_PAUSE: Duration = Duration::from_millis(40);
/// After this time Postgres tries again by itself (`wal_retrieve_retry_interval`).
const RECONNECT_TIME: Duration = Duration::from_secs(5);
/// Timeout for reading history files, or the end of the Postgres log.
const READ_TIMEOUT: Duration = Duration::from_millis(300);

impl Node {
    /// Wakes a standby that has no WAL receiver, because synchronous commits may wait for it. After a failed
    /// connection Postgres pauses for `wal_retrieve_retry_interval`, so end that pause when the leader runs again.
    pub(crate) fn wake_standby_without_receiver(&mut self) {
        let (before, now, instance) =
            (self.postgres.reconnecting.take(), Moment::now(), &self.postgres.instance);
        let status = instance.last_status().map(|(_, status)| status);
        let status = status.filter(|status| status.in_recovery && !status.standby.is_streaming());
        let Some((status, postmaster)) = status.zip(instance.postmaster()) else { return };
        let has_receiver = status.standby.receiver.is_some();
        if !has_receiver {
            // It fails only if the postmaster has ended, and the main loop notices that.
            let _ = start_stop::wake(&postmaster);
        }
        let view = self.store.watched.borrow().view.clone().unwrap_or_default();
        if !view.has_running_leader_besides(&self.config.settings.node.name) {
            return;
        }
        let (since, mut woken) = before.unwrap_or((now, Moment::default()));
        let pause = (now.since(since) / 2).max(FIRST_RECONNECT_PAUSE);
        if now.since(since) < RECONNECT_TIME {
            if let Some(startup) =
                status.activity.startup.filter(|_| !has_receiver && now.since(woken) >= pause / 2)
            {
                postmaster.signal_child(startup, Signal::HUP);
                woken = now;
            }
            self.wakeup.at = self.wakeup.at.min(now + pause);
        }
        self.postgres.reconnecting = Some((since, woken));
    }

    /// Returns the leader's timeline and the postmaster, if this standby may be aimed at an abandoned timeline. That
    /// happens if a leader archives its history file, and dies before a standby streams from it, or if the source of a
    /// standby cluster undoes an upgrade.
    async fn find_abandoned_timeline(&self) -> Option<(Timeline, u32)> {
        let published = self.store.watched.borrow().view.as_ref()?.leader_member()?.wal.timeline?;
        let instance = &self.postgres.instance;
        let (own, pid) = (instance.last_status()?.1.timeline, instance.postmaster()?.pid());
        let (wal, known) = (self.config.settings.paths.wal(), self.postgres.misled.map(|(known, _)| known));
        let is_standby_cluster = self.config.settings.cluster.standby_cluster.is_some();
        let search = run_blocking(move || {
            let mut leader = published;
            // The WAL receiver has fetched the history files of the other cluster.
            while is_standby_cluster && wal.join(format!("{:08X}.history", leader.0 + 1)).try_exists()? {
                leader.0 += 1;
            }
            let is_misled = known != Some(leader)
                && leader.0 > own.0 + 1
                && timeline_switch::knows_abandoned_timeline(&wal, own, leader)?;
            Ok(is_misled.then_some((leader, pid)))
        });
        tokio::time::timeout(READ_TIMEOUT, search).await.ok()?.ok()?
    }

    /// Warns if this standby receives no WAL from its upstream server.
    pub(crate) async fn watch_stream(&mut self, because: &Reason) {
        let now = Moment::now();
        let settings = &self.config.settings;
        let has_upstream = match because {
            Reason::Following(_) => true,
            Reason::StandbyLeading => {
                settings.cluster.standby_cluster.as_ref().is_some_and(|source| source.host.is_some())
            }
            _ => false,
        };
        let follows = has_upstream && settings.node.tags.may_stream();
        let position = self
            .postgres
            .instance
            .last_status()
            .filter(|_| follows)
            .and_then(|(_, server_status)| position_without_stream(server_status));
        self.postgres.no_wal_since = position
            .map(|at| self.postgres.no_wal_since.filter(|(_, before)| *before == at).unwrap_or((now, at)));
        if self.postgres.no_wal_since.is_some_and(|(since, _)| now.since(since) >= RECONNECT_TIME) {
            self.postgres.misled = self.find_abandoned_timeline().await.or(self.postgres.misled);
        }
        let Some((since, _)) =
            self.postgres.no_wal_since.filter(|(since, _)| now.since(*since) >= NO_WAL_WARNING_DELAY)
        else {
            self.problems.clear(Kind::ReceiveWal);
            return;
        };
        let Some(postmaster) = self.postgres.instance.postmaster() else { return };
        let (paths, from) = (self.config.settings.paths.clone(), postmaster.log_from());
        let log_tail =
            tokio::time::timeout(READ_TIMEOUT, run_blocking(move || Ok(start_stop::log_tail(&paths, from))))
                .await;
        let output = log_tail.ok().and_then(Result::ok).unwrap_or_default();
        let why = cause_in_log(&output);
        // Another cause is logged at once. Positions and process IDs do not make it another one.
        let cause: String = why.chars().filter(char::is_ascii_lowercase).collect();
        if self.decisions.log_limit.allows_rarely(&format!("this standby receives nothing: {cause}"), now) {
            tracing::warn!("this standby has received nothing for {} s. {why}", now.since(since).as_secs());
        }
        let is_paused =
            self.postgres.instance.last_status().is_some_and(|(_, status)| status.standby.replay_paused);
        let (why, way_out) = match why.as_str() {
            _ if is_paused => ("its replay is paused", "run select pg_wal_replay_resume() on this member"),
            why if why.contains("has already been removed") => (why, "matriarchctl reinit makes a new copy"),
            why if why.contains("No space left on device") => (
                why,
                "free up space on the volume of pg_wal, but delete no WAL; see matriarchctl quarantine list",
            ),
            why if why.contains("password authentication failed") => {
                (why, "give the replication role on the leader the password that this member has")
            }
            why => (why, "fix the error in that line; pg_hba.conf and max_wal_senders are the leader's"),
        };
        self.problems.report_since(Topic::from(Kind::ReceiveWal).because(why, way_out), since);
        if *because == Reason::StandbyLeading {
            // No member of this cluster gets WAL, although each of the others streams.
            self.problems.escalate(Kind::ReceiveWal);
        }
    }
}

/// Returns the line of the Postgres log that says why no WAL arrives. An `ERROR` is that of a client's statement,
/// because the errors of the WAL receiver and of the startup process are `FATAL`.
fn cause_in_log(log: &str) -> String {
    let is_of_client =
        |line: &&str| line.contains("STATEMENT:") || (line.contains("ERROR:") && !line.contains("FATAL:"));
    let lines: Vec<&str> = log.lines().filter(|line| !is_of_client(line)).collect();
    summary(&format!("Postgres's log says:\n{}", lines.join("\n")))
}

/// The position of a standby that does not stream.
fn position_without_stream(server_status: &ServerStatus) -> Option<Lsn> {
    (server_status.in_recovery && !server_status.standby.is_streaming()).then(|| server_status.position())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_of_a_client_is_no_cause() {
        let client = "ERROR:  cannot execute INSERT in a read-only transaction\nSTATEMENT:  insert into t";
        for cause in ["LOG:  waiting for WAL", "FATAL:  could not start WAL streaming: ERROR:  no slot"] {
            assert_eq!(cause_in_log(&format!("{cause}\n{client}")), format!("Postgres's log says: {cause}"));
        }
    }
}
