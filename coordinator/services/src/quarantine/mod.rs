//! Deletes entries of the quarantine that are old, or that an operator has chosen. It never changes the data directory.

mod purge;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use matriarch_api::problem::{Kind, Topic};
use matriarch_core::data_dir::PurgeAuthorization;
use matriarch_core::data_dir::approval::ApprovalLevel;
use matriarch_data_dir as data_dir;
use matriarch_dcs::Moment;
use matriarch_member::context::Context;
use matriarch_member::problems::Problems;
use matriarch_member::service::ServiceName;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::{files, replication, run_blocking};
use tokio::sync::oneshot;

pub use self::purge::PurgeOrder;
use crate::background::Background;
use crate::runner::{Outcome, Service};

/// Maximum size of the Postgres log beside the data directory, in bytes. Then it is rotated, and
/// one old file is kept.
const MAX_LOG_SIZE: u64 = 64 << 20;

/// Time between two rounds of maintenance.
const ROUND_INTERVAL: Duration = Duration::from_secs(60);
/// Longest time until the next attempt if an old entry could not be deleted.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30 * 60);

/// What an operator asks.
#[derive(Debug)]
pub enum QuarantineTask {
    /// Return which approval the deletion of an entry needs, or why it cannot be deleted.
    RequiredApproval {
        /// The entry.
        entry: String,
        /// Channel for the answer.
        answer: oneshot::Sender<Result<ApprovalLevel, String>>,
    },
    /// Delete an entry.
    Purge {
        /// The entry, and who allows the deletion.
        order: PurgeOrder,
        /// Channel for the freed bytes or the error.
        answer: oneshot::Sender<Result<u64, String>>,
    },
}

impl QuarantineTask {
    /// The client may have disconnected. The audit log has the result of a purge.
    pub(crate) async fn perform(self, context: &Context) {
        let text = |error: anyhow::Error| format!("{error:#}");
        match self {
            Self::RequiredApproval { entry, answer } => {
                drop(answer.send(purge::required_approval(context, &entry).await.map_err(text)));
            }
            Self::Purge { order, answer } => {
                drop(answer.send(purge::purge(context, order).await.map_err(text)));
            }
        }
    }
}

/// What one round keeps for the next.
#[derive(Debug, Default)]
pub(crate) struct Quarantine {
    /// Old entries that could not be deleted, with the times of the first attempt and of the next one.
    failed_purges: BTreeMap<String, (Moment, Moment)>,
    /// True if the lack of disk space was already logged.
    space_warned: bool,
    /// Disk space of each entry, in bytes.
    sizes: BTreeMap<String, u64>,
}

impl Service for Quarantine {
    const NAME: ServiceName = ServiceName::Quarantine;
    /// A deletion takes as long as its data need.
    const TIME_LIMIT: Duration = Duration::MAX;

    async fn pass(&mut self, background: &Background) -> Outcome {
        run_round(&background.context().await, self, &background.problems).await;
        background.upkeep.old_data.store(self.sizes.values().sum(), Ordering::SeqCst);
        Ok(ROUND_INTERVAL)
    }

    async fn wake(background: &Background) {
        background.upkeep.new_entry.notified().await;
    }
}

/// Problems, with what the operator can do.
const ROTATE_LOG: (Kind, &str) =
    (Kind::RotateLog, "free up space there, or make matriarch's user the owner of the file");
const READ: (Kind, &str) =
    (Kind::ReadQuarantine, "make matriarch's user the owner of matriarch.quarantine_dir and its contents");
const RESUME: (Kind, &str) = (Kind::ResumePurge, "fix this quarantine error, or remove that directory");
const SPACE: (Kind, &str) =
    (Kind::QuarantineSpace, "free up space, for example with matriarchctl quarantine list and purge");

/// Notes the result of one part of the maintenance. Logs an error when it is new.
fn note(problems: &Problems, (kind, way_out): (Kind, &str), failure: Option<String>) {
    if problems.note(kind, failure.as_ref(), way_out) {
        tracing::warn!("could not {}: {}; {way_out}", Topic::from(kind).work(), failure.unwrap_or_default());
    }
}

async fn run_round(context: &Context, memory: &mut Quarantine, problems: &Problems) {
    resume_deletions(context, problems).await;
    if test_backup(context).await {
        // Try failed deletions again at once, because the tested backup counts as one more copy.
        memory.failed_purges.clear();
    }
    memory.space_warned = watch_space(context, memory.space_warned, problems).await;
    let log = context.settings.paths.log.clone();
    let rotated = run_blocking(move || files::rotate_log(&log, MAX_LOG_SIZE)).await;
    note(
        problems,
        ROTATE_LOG,
        rotated.err().map(|error| format!("{}: {error}", context.settings.paths.log.display())),
    );
    let retention = context.settings.postgres.matriarch.quarantine_retention;
    let (quarantine, known) = (context.settings.node.matriarch.quarantine_dir.clone(), memory.sizes.clone());
    let paths = context.settings.paths.clone();
    let read = run_blocking(move || {
        let sizes = data_dir::list::sizes(&quarantine, &known).map_err(std::io::Error::other)?;
        if let Err(error) = data_dir::reserved_space::update(&paths, !sizes.is_empty()) {
            tracing::debug!("no space is reserved for a purge from a full disk: {error}");
        }
        let old = data_dir::purge::older_than(&quarantine, retention).map_err(std::io::Error::other)?;
        if let Err(error) = data_dir::wal_space::fill_reserve(&paths) {
            tracing::debug!("no space is reserved for a promotion: {error}");
        }
        let surplus = data_dir::purge::surplus(&quarantine, &sizes).map_err(std::io::Error::other)?;
        Ok((sizes, old, surplus))
    });
    let (old, surplus) = match read.await {
        Ok((sizes, old, surplus)) => {
            memory.sizes = sizes;
            note(problems, READ, None);
            (old, surplus)
        }
        Err(error) => {
            note(problems, READ, Some(error.to_string()));
            return;
        }
    };
    memory.failed_purges.retain(|entry, _| {
        let stays = old.contains(entry) || surplus.contains(entry);
        if !stays {
            problems.clear(Kind::Purge.of(entry));
        }
        stays
    });
    if context.settings.cluster.pause {
        return;
    }
    let early = surplus.into_iter().filter(|entry| !old.contains(entry)).map(|entry| (entry, Duration::ZERO));
    let early: Vec<_> = early.collect();
    for (entry, retention) in old.into_iter().map(|entry| (entry, retention)).chain(early) {
        if memory.failed_purges.get(&entry).is_some_and(|(_, next_attempt)| Moment::now() < *next_attempt) {
            continue;
        }
        match purge_expired(context, &entry, retention).await {
            Ok(()) => problems.clear(Kind::Purge.of(&entry)),
            Err(error) => {
                let error = format!("{error:#}");
                // The pause begins short and doubles, because a server that was just copied or restored
                // counts as a copy only when it streams.
                let now = Moment::now();
                let first = memory.failed_purges.get(&entry).map_or(now, |(first, _)| *first);
                let pause = now.since(first).min(MAX_RETRY_DELAY);
                if pause.is_zero() {
                    tracing::info!("{entry} could not be purged: {error}");
                }
                // An entry that was replaced early may stay until its time is over.
                let is_due = retention > Duration::ZERO;
                let way_out =
                    "see matriarchctl quarantine show, and free it with matriarchctl quarantine purge";
                problems.note(Kind::Purge.of(&entry), is_due.then_some(error), way_out);
                memory.failed_purges.insert(entry, (first, now + pause));
            }
        }
    }
}

/// Deletes an entry that is old enough or was replaced by a newer one, if other members have all
/// its data. A refusal is not written to the audit log, because no operator asked for the deletion.
async fn purge_expired(context: &Context, entry: &str, retention: Duration) -> anyhow::Result<()> {
    if purge::required_approval(context, entry).await? != ApprovalLevel::Confirm {
        anyhow::bail!("it has unreplicated data, so two people must agree to delete it");
    }
    let data = data_dir::purge::content(&context.settings.node.matriarch.quarantine_dir.join(entry));
    let why = match retention {
        Duration::ZERO => "a newer entry is kept, and other members have all confirmed commits of this one",
        _ => {
            "it was kept for matriarch.quarantine_retention, and other members have all its confirmed commits"
        }
    };
    let order = PurgeOrder {
        entry: entry.to_owned(),
        identity: data_dir::identity(&data).ok(),
        authorization: PurgeAuthorization::Age { kept: None, retention },
        who: "matriarch".to_owned(),
        why: why.to_owned(),
    };
    let bytes = purge::purge(context, order).await?;
    tracing::info!("{entry} was freed ({bytes} bytes): {why}");
    Ok(())
}

/// Logs once when disk space is short, and once when it is sufficient again. Entries with
/// unique data are not deleted because of it.
async fn watch_space(context: &Context, space_warned: bool, problems: &Problems) -> bool {
    let quarantine = context.settings.node.matriarch.quarantine_dir.clone();
    let wanted = context.settings.postgres.matriarch.min_free_space;
    let Ok((free, has_entries)) = run_blocking(move || {
        Ok((
            data_dir::free_space(&quarantine)?,
            quarantine.read_dir().is_ok_and(|mut all| all.next().is_some()),
        ))
    })
    .await
    else {
        return space_warned;
    };
    let is_short = free < wanted && has_entries;
    problems.note(SPACE.0, is_short.then(|| format!("only {free} bytes are free")), SPACE.1);
    if is_short && !space_warned {
        tracing::error!(
            "only {free} bytes are free for the quarantine, and matriarch.min_free_space is {wanted}: free \
             up space, for example by purging old data directories (matriarchctl quarantine list and purge)"
        );
    } else if space_warned && !is_short {
        tracing::info!("the quarantine has enough free space again");
    }
    is_short
}

/// Completes deletions that were interrupted.
async fn resume_deletions(context: &Context, problems: &Problems) {
    let quarantine = context.settings.node.matriarch.quarantine_dir.clone();
    let (gone, failed) = match run_blocking(move || Ok(data_dir::purge::resume(&quarantine))).await {
        Ok(done) => done,
        Err(error) => return note(problems, RESUME, Some(error.to_string())),
    };
    for entry in gone {
        purge::audit_resumed(context, &entry).await;
    }
    note(problems, RESUME, failed.first().map(ToString::to_string));
}

/// Checks if the restored server streams now. If it does, the backup counts as a copy. Returns true
/// if that is new.
async fn test_backup(context: &Context) -> bool {
    let paths = context.settings.paths.clone();
    let note_paths = paths.clone();
    let Ok(Some(system_id)) = run_blocking(move || Ok(data_dir::untested_backup(&note_paths))).await else {
        return false;
    };
    let streams = async {
        let session = PostgresSession::open(&context.settings.local(), SessionTimeouts::default()).await?;
        let position = replication::read_position(&session).await?;
        anyhow::Ok(position.is_current && session.system_id() == system_id)
    };
    // If the server does not answer or stream yet, the next round checks again.
    if !matches!(streams.await, Ok(true)) {
        return false;
    }
    match run_blocking(move || data_dir::note_tested_backup(&paths)).await {
        Ok(()) => {
            tracing::info!(
                "the server that was restored from a backup streams: that backup counts as a copy"
            );
            true
        }
        Err(error) => {
            tracing::warn!("the backup does not count as a copy: {error}");
            false
        }
    }
}
