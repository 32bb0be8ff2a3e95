//! Keeps WAL senders from delaying a shutdown. Postgres writes its shutdown checkpoint only when each of them
//! has sent its WAL, and each logical reader has confirmed it. Otherwise it waits for `wal_sender_timeout`.

use std::collections::BTreeMap;
use std::time::Duration;

use matriarch_dcs::Moment;
use matriarch_postgres::status_query::ServerStatus;
use matriarch_postgres::{PostgresSession, Postmaster, progress};
use rustix::process::Signal;

/// How long readers may catch up before the stop, while clients still work.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// A reader that takes no WAL for this time is stuck. After the clients are gone, a logical reader has this
/// time for the rest.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two looks at the readers.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Waits until each reader has been sent the present WAL. Ends the WAL senders of those that take nothing, and
/// returns their PIDs and names.
pub(super) async fn wait_for_readers(
    session: &PostgresSession,
    postmaster: &Postmaster,
) -> BTreeMap<i32, String> {
    let (began, mut target, mut stuck) = (Moment::now(), None, BTreeMap::new());
    let mut advanced: BTreeMap<i32, (u64, Moment)> = BTreeMap::new();
    while let Some(status) = session.status().await.ok().filter(|status| !status.in_recovery) {
        let (now, target) = (Moment::now(), *target.get_or_insert(status.flush.0));
        let mut is_behind = false;
        for sender in status.senders.iter().filter(|sender| sender.state.as_deref() != Some("backup")) {
            // A logical WAL sender stops before a record that is not flushed as a whole.
            let Some(sent) = sender.sent.filter(|sent| sent + PAGE < target) else { continue };
            let since =
                advanced.get(&sender.pid).filter(|(before, _)| *before == sent).map_or(now, |(_, at)| *at);
            advanced.insert(sender.pid, (sent, since));
            if now.since(since) < STALL_TIMEOUT {
                is_behind = true;
            } else {
                end(postmaster, sender.pid, &sender.application_name);
                stuck.insert(sender.pid, sender.application_name.clone());
            }
        }
        if !is_behind || now.since(began) >= CATCH_UP_TIMEOUT {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    stuck
}

/// Suspends all processes but the WAL senders and that of `session`, and waits until the standbys have the flushed WAL.
/// Without a session that is unknown, so they get all of the time. The caller must kill the server.
pub(super) async fn drain(session: Option<&PostgresSession>, postmaster: &Postmaster) {
    let own = async { session?.backend_pid().await.ok() }.await;
    // It fails only if the postmaster has ended, which then has no children.
    let _ = postmaster.signal(Signal::STOP);
    for pid in postmaster.children() {
        if Some(pid) != own && !progress::is_wal_sender(pid) {
            postmaster.signal_child(pid, Signal::STOP);
        }
    }
    let is_sent = async || {
        let status = session?.status().await.ok()?;
        let mut senders = status.senders.iter().filter(|it| it.state.as_deref() != Some("backup"));
        Some(senders.all(|sender| sender.write >= Some(status.flush.0)))
    };
    let sent = async {
        while is_sent().await != Some(true) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    drop(tokio::time::timeout(CATCH_UP_TIMEOUT, sent).await);
}

/// A WAL sender that lacks fewer bytes has caught up.
const PAGE: u64 = 8192;

/// Ends the WAL senders of `stuck` and logical readers that are still there a moment after the shutdown has begun.
/// Their slots keep their positions. `status` is from just before the shutdown. Never returns.
pub(super) async fn end_remaining(
    stuck: BTreeMap<i32, String>,
    status: Option<ServerStatus>,
    postmaster: &Postmaster,
) {
    let slots = status.iter().flat_map(|status| &status.slots).filter(|slot| slot.kind == "logical");
    let mut readers = stuck;
    readers.extend(slots.filter_map(|slot| Some((slot.active_pid?, slot.name.clone()))));
    loop {
        // Repeat it, because a sender may block again while it tells its reader.
        tokio::time::sleep(STALL_TIMEOUT).await;
        readers.iter().for_each(|(pid, reader)| end(postmaster, *pid, reader));
    }
}

fn end(postmaster: &Postmaster, pid: i32, reader: &str) {
    if postmaster.terminate_child(pid.unsigned_abs()) {
        tracing::warn!(
            "ended the WAL sender of {reader}: it is not keeping up, and the shutdown would wait for it"
        );
    }
}
