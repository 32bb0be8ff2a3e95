//! Measures the fitness of this member beside the main loop (docs/src/design.md#fitness).
//!
//! A new server has all its databases examined at once. After that it is one at a time, because each needs a session.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use matriarch_api::command::CommandReply;
use matriarch_api::command::verify::SHOW_VERIFICATION;
use matriarch_api::problem::Kind;
use matriarch_core::Task;
use matriarch_dcs::{ClusterView, Defect, Fitness, Moment, Unfit, Writers};
use matriarch_postgres::{ConnectTarget, PostgresSession, fitness};
use tokio::task::JoinSet;

use crate::jobs::pages::{Judges, ScanReason, ServerState, Situation, peers};
use crate::node::Node;

/// Time between two readings.
const INTERVAL: Duration = Duration::from_secs(10);
/// How long an election waits for the first reading of a server. Unknown is not unfit.
const FIRST_READING_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before a failed session is tried again. A single failure does not count.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// What is known about one database.
#[derive(Debug, Clone, Default)]
struct Database {
    /// Changes with its row in `pg_database`.
    row: String,
    examined_at: Moment,
    unfit: Option<Unfit>,
}

/// The result of a reading.
#[derive(Debug, Clone, Default)]
struct Reading {
    databases: BTreeMap<String, Database>,
}

impl Reading {
    /// Returns the worst defect, and of equal ones that of the first database.
    fn worst(&self) -> Option<&Unfit> {
        self.databases
            .values()
            .rev()
            .filter_map(|database| database.unfit.as_ref())
            .max_by_key(|unfit| unfit.defect)
    }

    /// Examines the databases that are new, changed or unfit, and the one whose turn it is.
    async fn next(mut self, session: Arc<PostgresSession>, server: ConnectTarget, is_full: bool) -> Self {
        let Ok(listed) = fitness::databases(&session).await else { return self };
        // It would keep a smart shutdown waiting.
        drop(session);
        self.databases.retain(|name, _| listed.iter().any(|[listed, _]| listed == name));
        let turn =
            self.databases.iter().min_by_key(|(_, known)| known.examined_at).map(|(name, _)| name.clone());
        let mut has_met_defect = false;
        for [name, row] in listed {
            let known = self.databases.entry(name.clone()).or_default();
            let is_suspect = known.unfit.is_some() && !has_met_defect;
            if !(is_full || is_suspect || known.row != row || turn.as_ref() == Some(&name)) {
                continue;
            }
            let mut found = fitness::examine(&server, &name).await;
            if !has_met_defect && matches!(&found, Ok(Some(unfit)) if unfit.defect == Defect::Sessions) {
                tokio::time::sleep(RETRY_DELAY).await;
                found = fitness::examine(&server, &name).await;
            }
            match found {
                // Without a session, a changed collation cannot be seen to be gone.
                Ok(Some(new))
                    if new.defect == Defect::Sessions
                        && known.unfit.as_ref().is_some_and(|old| old.defect > new.defect) => {}
                Ok(unfit) => known.unfit = unfit,
                Err(error) => tracing::debug!("the database {name} was not examined: {error}"),
            }
            (known.row, known.examined_at) = (row, Moment::now());
            has_met_defect |= known.unfit.is_some();
        }
        self
    }
}

/// If one of these changes, all databases are examined at once.
#[derive(Debug, PartialEq)]
struct Subject {
    postmaster: u32,
    /// A new defect of the leader may be in the data, and then this member has it too.
    defect_of_leader: Option<Unfit>,
    /// They change when `reindex` has recorded other versions.
    writers: Writers,
}

/// The last reading, and the one in progress.
#[derive(Debug, Default)]
pub struct FitnessReader {
    reading: JoinSet<Reading>,
    last: Reading,
    /// The result of the verification of the files.
    damaged: Option<Unfit>,
    /// True while the files wait for their first check.
    is_unchecked: bool,
    /// True if no reading may run. With a wrong commit log, a primary would send wrong hint bits to its standbys.
    is_held: bool,
    /// What the last full reading has examined.
    subject: Option<Subject>,
    /// Until when the first reading of this postmaster is awaited. `None` after it.
    first_until: Option<Moment>,
    due: Moment,
}

impl FitnessReader {
    /// Waits until a reading has changed the result.
    pub async fn changed(&mut self) {
        while let Some(read) = self.reading.join_next().await {
            let before = self.last.worst().cloned();
            if let Ok(read) = read {
                self.last = read;
            }
            if self.first_until.take().is_some() || before.as_ref() != self.last.worst() {
                return;
            }
        }
        std::future::pending::<()>().await;
    }

    /// Returns the last result. A defect stays until a reading shows that it is gone.
    pub fn fitness(&self) -> Fitness {
        let is_first = self.subject.is_none() || self.first_until.is_some_and(|until| Moment::now() < until);
        let is_known = |unfit: &&Unfit| !is_first || self.is_held || unfit.defect == Defect::LostData;
        let found = [self.last.worst(), self.damaged.as_ref().filter(is_known)];
        match found.into_iter().flatten().max_by_key(|unfit| unfit.defect) {
            Some(unfit) => Fitness::Unfit(unfit.clone()),
            None if is_first || self.is_unchecked => Fitness::Measuring,
            None => Fitness::Fit,
        }
    }
}

impl Node {
    /// Begins the next round of the verification. None runs beside a job that may change the files.
    fn continue_verification(&mut self, view: Option<&ClusterView>) {
        let (instance, me) = (&self.postgres.instance, &self.config.settings.node.name);
        let (postmaster, has_session) = (instance.postmaster(), instance.session().is_some());
        let is_ready = has_session || instance.disk().last_result().is_some_and(|found| found.is_ready);
        let is_primary = instance.known_status().is_some_and(|status| !status.in_recovery);
        let has_candidate_with = |defect: Option<Defect>| {
            let mut others = view.into_iter().flat_map(|view| peers::running(view, me));
            is_primary
                && !self.config.settings.cluster.pause
                && others.any(|(_, it)| it.tags.may_lead() && it.unfit.as_ref().map(|it| it.defect) == defect)
        };
        let situation = postmaster.as_ref().filter(|_| is_ready).map(|postmaster| Situation {
            postmaster: postmaster.pid(),
            is_primary,
            has_successor: has_candidate_with(None),
            awaits_successor: has_candidate_with(Some(Defect::Unverified)),
            peers: view.map_or(0, |view| peers::running(view, me).count()),
            is_alone: view.is_some_and(|view| view.members.keys().all(|name| name == me)),
            judges: Judges::of(view, me),
            has_leader: view.is_some_and(|view| view.leader.is_some()),
            is_leader_damaged: view
                .and_then(|view| view.leader_member()?.unfit.as_ref())
                .is_some_and(|unfit| unfit.defect.is_damage()),
        });
        let server = match postmaster {
            Some(_) => ServerState::Running,
            None if self.config.settings.cluster.pause && self.jobs.running().is_none() => {
                ServerState::LeftToOperator
            }
            None => ServerState::Down,
        };
        self.postgres.pages.observe(server, situation, self.lease.flags.reads.take_errors());
        let has_job = self.jobs.running().is_some_and(|job| job.task != Task::Checkpoint);
        if has_job || situation.is_none() {
            self.postgres.pages.interrupt();
        } else if self.postgres.pages.is_due(has_session) {
            let context = self.context();
            self.postgres.pages.begin(context, self.publisher.status.borrow().backups.clone());
        }
    }

    /// Answers `/verify`.
    pub(super) fn verify_pages(&mut self, begins: bool) -> CommandReply {
        if begins {
            if self.postgres.instance.session().is_none() {
                return CommandReply::text(409, "its Postgres is not running");
            }
            self.postgres.pages.request(ScanReason::Operator);
        }
        SHOW_VERIFICATION.reply(200, &self.postgres.pages.report())
    }

    /// Reports the last result, and begins a reading if one is due.
    pub(super) fn continue_fitness(&mut self, view: Option<&ClusterView>) {
        self.continue_verification(view);
        let (reader, instance, now) = (&mut self.postgres.fitness, &self.postgres.instance, Moment::now());
        (reader.damaged, reader.is_unchecked) =
            (self.postgres.pages.unfit(), self.postgres.pages.is_unchecked());
        reader.is_held = self.postgres.pages.holds_statements()
            && instance.known_status().is_some_and(|status| !status.in_recovery);
        let unfit = reader.last.worst().or(reader.damaged.as_ref());
        let way_out = unfit.map_or("", |unfit| unfit.defect.way_out());
        self.problems.note(Kind::Unfit, unfit.map(Unfit::to_string), way_out);
        let (Some(postmaster), Some(session)) = (instance.postmaster(), instance.session()) else { return };
        if reader.subject.as_ref().is_none_or(|subject| subject.postmaster != postmaster.pid()) {
            (reader.reading, reader.subject) = (JoinSet::new(), None);
            reader.first_until = Some(now + FIRST_READING_TIMEOUT);
        }
        let subject = Some(Subject {
            postmaster: postmaster.pid(),
            defect_of_leader: view.and_then(|view| view.leader_member()?.unfit.clone()),
            writers: view
                .and_then(ClusterView::open_upgrade)
                .map(|work| work.writers.clone())
                .unwrap_or_default(),
        });
        let is_full = reader.subject != subject;
        if reader.reading.is_empty() && !reader.is_held && (is_full || now >= reader.due) {
            (reader.subject, reader.due) = (subject, now + INTERVAL);
            reader.reading.spawn(reader.last.clone().next(session, self.config.settings.local(), is_full));
        }
    }
}
