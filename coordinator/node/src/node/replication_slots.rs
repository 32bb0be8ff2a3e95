//! Maintains replication slots after each decision: reports slots that need the operator, updates
//! `synchronized_standby_slots`, and triggers the slot synchronisation of Postgres.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use matriarch_api::problem::{Kind, Topic};
use matriarch_core::slots::{STANDBY_SLOTS, SlotProblem};
use matriarch_core::{Observation, ReplicationSlot, SlotChange, slots};
use matriarch_dcs::{Lsn, Moment};
use matriarch_member::problems::Problems;
use matriarch_member::settings::Settings;
use matriarch_postgres::query::{PostgresSession, QueryError, SessionTimeouts};
use matriarch_postgres::slots::{advance, create, create_logical, drop_slot, give_up};
use matriarch_postgres::status_query::ServerStatus;
use matriarch_postgres::{base_backup, clone};
use tokio::task::JoinSet;

use crate::node::Node;

/// First delay before the result is read, and Postgres is told again to synchronise slots. It doubles each time.
const REMINDER_INTERVAL: Duration = Duration::from_millis(300);
/// How often Postgres is told for the same missing slot. After that, the slot waits for its
/// consumer on the leader.
const REMINDERS: u32 = 6;

/// How often Postgres was told to synchronise slots, and when it is told again.
#[derive(Debug, Default)]
pub struct SlotSyncAttempts {
    next: Moment,
    times: u32,
}

/// Returns the slots of the server, as the decisions see them.
pub(super) fn of(server_status: &ServerStatus) -> Vec<ReplicationSlot> {
    server_status
        .slots
        .iter()
        // Temporary slots belong to a session.
        .filter(|slot| !slot.temporary)
        .map(|slot| ReplicationSlot {
            name: slot.name.clone(),
            physical: slot.kind == "physical",
            active: slot.active,
            restart: slot.restart.map(Lsn),
            database: slot.database.clone(),
            plugin: slot.plugin.clone(),
            confirmed: slot.confirmed.map(Lsn),
            holds_xmin: slot.kind == "physical" && (slot.xmin.is_some() || slot.catalog_xmin.is_some()),
            lost: slot.wal_status.as_deref() == Some("lost"),
            failover: slot.failover,
            synced: slot.synced,
        })
        .collect()
}

/// Returns the temporary slots of our own copies, with the WAL that they keep.
pub(super) fn of_clones(server_status: &ServerStatus) -> Vec<(String, Lsn)> {
    let is_clone = |pid: i32| {
        server_status.senders.iter().any(|it| it.pid == pid && it.application_name == clone::APPLICATION_NAME)
    };
    let ours = server_status.slots.iter().filter(|slot| {
        slot.temporary
            && (slot.name.starts_with(base_backup::SLOT_PREFIX) || slot.active_pid.is_some_and(is_clone))
    });
    ours.filter_map(|slot| Some((slot.name.clone(), Lsn(slot.restart?)))).collect()
}

/// The slots whose WAL is being removed.
#[derive(Debug, Default)]
pub struct GivenUpSlots(BTreeMap<String, JoinSet<()>>);

impl GivenUpSlots {
    fn is_busy(&mut self, name: &str) -> bool {
        self.0.retain(|_, work| work.try_join_next().is_none());
        self.0.contains_key(name)
    }

    fn begin(&mut self, settings: &Settings, name: &str) {
        if self.is_busy(name) {
            return;
        }
        tracing::warn!(
            "dropping the slot {name}: its WAL is filling the disk, so its reader will need the archive or a catch-up"
        );
        let (server, name) = (settings.local(), name.to_owned());
        self.0.entry(name.clone()).or_default().spawn(async move {
            let timeouts = SessionTimeouts { deadline: TIMEOUT * 10, statement_timeout: Duration::ZERO };
            let done = async { give_up(&PostgresSession::open(&server, timeouts).await?, &name).await };
            if let Err(error) = done.await {
                tracing::warn!("the WAL of the slot {name} was not removed: {error}");
            }
        });
    }
}

impl Node {
    /// Applies the changes of physical slots, and starts those of logical ones.
    pub(super) async fn change_slots(&mut self, changes: &[SlotChange]) -> anyhow::Result<()> {
        let session = self.postgres.instance.session().context("Postgres does not answer")?;
        let mut logical_changes = Vec::new();
        let (tries, now) = (self.postgres.logical_slots.tries.clone(), Moment::now());
        for change in changes.iter().filter(|change| tries.may_try(change, now)) {
            let done = match change {
                // Its member would take it, and keep the old WAL.
                SlotChange::Create(name) if self.postgres.given_up_slots.is_busy(name) => continue,
                SlotChange::GiveUp(name) => {
                    self.postgres.given_up_slots.begin(&self.config.settings, name);
                    continue;
                }
                SlotChange::Create(name) => create(&session, name).await,
                SlotChange::Advance(name, to) => advance(&session, name, *to).await.map(|()| false),
                SlotChange::Drop(name, why) => {
                    tracing::info!("dropping the slot {name}: {why}");
                    drop_slot(&session, name).await
                }
                SlotChange::CreateLogical { .. } | SlotChange::AdvanceLogical { .. } => {
                    logical_changes.push(change.clone());
                    continue;
                }
            };
            // If one slot cannot be changed, continue with the others.
            tries.note(change, &done, &self.problems, now);
            if matches!(done, Ok(true)) {
                // Publish the new slot at once, because other members wait for it.
                self.wakeup.at = Moment::now();
            }
        }
        self.postgres.logical_slots.begin(&self.config.settings, &self.problems, logical_changes);
        Ok(())
    }

    /// Checks the slots of the running server after each decision.
    pub(crate) async fn check_slots(&mut self, seen: &Observation) {
        self.report_slot_problems(slots::problems(seen, &self.decisions.memory));
        let listed = self.config.settings.postgres.parameters.get(STANDBY_SLOTS);
        // While the store lists no members, the last list stays. Postgres waits forever for a slot that
        // only another member has.
        let before = || self.config.settings.standby_slots.clone();
        let names = listed.and_then(|listed| slots::standby_slots(seen, listed).or_else(before));
        if names != self.config.settings.standby_slots {
            if let Some(names) = &names {
                tracing::info!("{STANDBY_SLOTS} is now '{names}'");
            }
            Arc::make_mut(&mut self.config.settings).standby_slots = names;
            self.config.must_apply = true;
            self.wakeup.at = Moment::now();
        }
        let has_consumer_slots = seen.store.view.as_ref().map(|view| !view.status.consumer_slots.is_empty());
        if let Some(now) = has_consumer_slots.filter(|now| *now != self.config.settings.has_consumer_slots) {
            Arc::make_mut(&mut self.config.settings).has_consumer_slots = now;
            self.config.must_apply = true;
            self.wakeup.at = Moment::now();
        }
        self.wake_synchronisation(seen).await;
    }

    /// Logs a slot problem once. `list`, `why` and the metrics show it until it is solved.
    fn report_slot_problems(&mut self, problems: Vec<SlotProblem>) {
        let work_name = |problem: &SlotProblem| Kind::ServeConsumer.of(&problem.slot);
        for solved in self.postgres.slot_problems.iter().filter(|problem| !problems.contains(problem)) {
            self.problems.clear(work_name(solved));
        }
        for problem in &problems {
            if !self.postgres.slot_problems.contains(problem) {
                tracing::warn!("replication slot {}: {}; {}", problem.slot, problem.cause, problem.way_out);
            }
            self.problems.report(work_name(problem).because(&problem.cause, &problem.way_out));
            if problem.is_alarm {
                self.problems.escalate(work_name(problem));
            }
        }
        self.postgres.slot_problems = problems;
    }

    /// Makes Postgres look for new failover slots on the primary. It does this at each reload,
    /// otherwise only every 30 s.
    async fn wake_synchronisation(&mut self, seen: &Observation) {
        if !slots::lacks_failover_slots(seen) {
            self.postgres.slot_reminders = SlotSyncAttempts::default();
            return;
        }
        let (now, attempts) = (Moment::now(), &mut self.postgres.slot_reminders);
        if attempts.times >= REMINDERS {
            return;
        }
        let is_due = now >= attempts.next;
        if is_due {
            attempts.next = now + REMINDER_INTERVAL * (1 << attempts.times);
            attempts.times += 1;
        }
        self.wakeup.at = self.wakeup.at.min(attempts.next);
        if is_due
            && let Some(session) = self.postgres.instance.session()
            && let Err(error) = session.simple("SELECT pg_reload_conf()").await
        {
            tracing::warn!("Postgres could not be reloaded to look for the leader's slots: {error}");
        }
    }
}

/// Timeout for the connection.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for one change. An interrupted change has no effect, because Postgres decodes all WAL in
/// one call.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The changes in progress, executed one after the other.
#[derive(Debug, Default)]
pub struct LogicalSlots {
    running: JoinSet<()>,
    /// The failed changes of all slots.
    pub tries: SlotRetries,
}

impl LogicalSlots {
    /// Starts these changes, unless earlier ones are in progress.
    pub fn begin(&mut self, settings: &Arc<Settings>, problems: &Problems, changes: Vec<SlotChange>) {
        // Remove finished tasks here, so that the loop does not wake up for them.
        while self.running.try_join_next().is_some() {}
        if changes.is_empty() || !self.running.is_empty() {
            return;
        }
        let (settings, problems, tries) = (Arc::clone(settings), problems.clone(), self.tries.clone());
        self.running.spawn(async move {
            for change in &changes {
                let done = apply_change(&settings, change).await;
                tries.note(change, &done, &problems, Moment::now());
            }
        });
    }
}

async fn apply_change(settings: &Settings, change: &SlotChange) -> Result<(), QueryError> {
    let (SlotChange::CreateLogical { database, .. } | SlotChange::AdvanceLogical { database, .. }) = change
    else {
        return Ok(());
    };
    let target = settings.local().in_database(database);
    let timeouts = SessionTimeouts { deadline: CHANGE_TIMEOUT, statement_timeout: Duration::ZERO };
    let session = tokio::time::timeout(TIMEOUT, PostgresSession::open(&target, timeouts));
    let session = session.await.map_err(|_| QueryError::TimedOut(TIMEOUT))??;
    match change {
        SlotChange::CreateLogical { name, plugin, .. } => {
            create_logical(&session, name, plugin).await?;
            tracing::info!("created the logical slot {name}");
            Ok(())
        }
        SlotChange::AdvanceLogical { name, to, .. } => {
            // Postgres would log "starting logical decoding" each time. An error still reaches this session.
            session.simple("SET log_min_messages = fatal").await?;
            advance(&session, name, *to).await
        }
        SlotChange::Create(_) | SlotChange::Advance(..) | SlotChange::Drop(..) | SlotChange::GiveUp(_) => {
            Ok(())
        }
    }
}

/// The longest pause between two tries.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// What the operator can do.
const WAY_OUT: &str = "correct the cause on this server (the plugin, the database or max_replication_slots), or the settings (slots); it is tried again automatically";

/// The changes that failed last time. Clones are the same list.
#[derive(Debug, Clone, Default)]
pub struct SlotRetries(Arc<Mutex<BTreeMap<Topic, FailingSlotChange>>>);

#[derive(Debug)]
struct FailingSlotChange {
    tries: u32,
    retry_at: Moment,
    cause: String,
}

impl SlotRetries {
    /// Returns true if this change may be tried now.
    pub fn may_try(&self, change: &SlotChange, now: Moment) -> bool {
        let list = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        list.get(&retry_name(change)).is_none_or(|failing| now >= failing.retry_at)
    }

    /// Forgets all failures. A server that has started may have new settings, such as `wal_level`.
    pub fn clear(&self, problems: &Problems) {
        let mut list = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *list).into_keys().for_each(|what| problems.clear(what));
    }

    /// Notes the result of a try. Logs a failure if it is the first one or has a new cause.
    pub fn note<T, E: Display>(
        &self,
        change: &SlotChange,
        done: &Result<T, E>,
        problems: &Problems,
        now: Moment,
    ) {
        let (what, mut list) = (retry_name(change), self.0.lock().unwrap_or_else(PoisonError::into_inner));
        let Err(error) = done else {
            if list.remove(&what).is_some() {
                problems.clear(what);
            }
            return;
        };
        problems.note(what.clone(), Some(error), WAY_OUT);
        let cause = error.to_string();
        let before = list.get(&what);
        if before.is_none_or(|before| before.cause != cause) {
            tracing::warn!("this node could not {} and will retry: {cause}", what.work());
        }
        let tries = before.map_or(0, |before| before.tries).saturating_add(1);
        let pause = Duration::from_secs(1 << tries.min(6)).min(MAX_RETRY_DELAY);
        list.insert(what, FailingSlotChange { tries, retry_at: now + pause, cause });
    }
}

fn retry_name(change: &SlotChange) -> Topic {
    match change {
        SlotChange::Create(name) | SlotChange::CreateLogical { name, .. } => Kind::CreateSlot.of(name),
        SlotChange::Advance(name, _) | SlotChange::AdvanceLogical { name, .. } => Kind::AdvanceSlot.of(name),
        SlotChange::Drop(name, _) | SlotChange::GiveUp(name) => Kind::DropSlot.of(name),
    }
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_that_cannot_be_created_is_tried_ever_more_rarely_and_told() {
        let (tries, problems) = (SlotRetries::default(), Problems::default());
        let create = SlotChange::Create("cdc".to_owned());
        let start = Moment::now();
        let (mut now, mut tried) = (start, 0);
        while now.since(start) < Duration::from_secs(600) {
            if tries.may_try(&create, now) {
                tries.note(&create, &Err::<(), _>("all replication slots are in use"), &problems, now);
                tried += 1;
            }
            now = now + Duration::from_secs(1);
        }
        assert_eq!(tried, 14, "after 0, 2, 6, 14, 30 and 62 s, then each minute");
        assert!(tries.may_try(&SlotChange::Create("other".to_owned()), now), "other slots do not wait");
        let told = problems.reported(Moment::now() + Duration::from_secs(61));
        assert_eq!(told.len(), 1);
        assert_eq!(told[0].what, "create the replication slot cdc");
        assert!(!tries.may_try(&create, now));
        tries.clear(&problems);
        assert!(tries.may_try(&create, now), "after a restart of Postgres");
        assert!(!problems.is_known(Kind::CreateSlot.of("cdc")), "a standby would not try it again");
        tries.note(&create, &Err::<(), _>("all replication slots are in use"), &problems, now);
        tries.note(&create, &Ok::<_, &str>(()), &problems, now);
        assert!(tries.may_try(&create, now));
        assert!(!problems.is_known(Kind::CreateSlot.of("cdc")));
    }
}
