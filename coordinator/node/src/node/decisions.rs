//! The last decision, and the memory for the next one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use matriarch_api::problem::Kind;
use matriarch_api::status::Retrying;
use matriarch_config::NodeName;
use matriarch_core::{
    Decision, ElectionMemory, FitnessMemory, KnownStore, MemberProgress, Memory, Obstacle, OperationMemory,
    PossibleLeaders, Reason, ReplacedSyncRecord, SlotMemory, StoreMemory, SyncMemory, Task, is_rejoin,
};
use matriarch_dcs::{Moment, Timeline};
use matriarch_member::log;
use matriarch_member::log::RateLimit;
use matriarch_member::problems::summary;
use matriarch_member::settings::{WAY_OUT, why_without_login};
use matriarch_postgres::progress::ClonePhase;
use matriarch_postgres::{Paths, files};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::node::Node;
use crate::recorder::Recorder;

/// The decisions of this node.
pub struct Decisions {
    /// What the next decision must know about the earlier ones.
    pub memory: Memory,
    /// The part of the memory that is saved on disk.
    pub saved_memory: SavedMemory,
    /// The last decision.
    pub last: Option<Decision>,
    /// What kept each member from leading then.
    pub obstacles: BTreeMap<NodeName, Option<Obstacle>>,
    /// Writes every decision to disk.
    pub recorder: Recorder,
    /// When the last reason was logged.
    pub logged_at: Moment,
    /// Keeps repeated failures out of the log.
    pub log_limit: RateLimit,
}

impl Decisions {
    /// Continues with the memory of an earlier run of the daemon.
    pub fn new(saved_memory: SavedMemory, recorder: Recorder) -> Self {
        Self {
            memory: saved_memory.memory(),
            saved_memory,
            last: None,
            obstacles: BTreeMap::new(),
            recorder,
            logged_at: Moment::default(),
            log_limit: RateLimit::default(),
        }
    }
}

/// The content of the file.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MemoryFile {
    /// Name of the cluster. The file is ignored in another cluster.
    #[serde(default)]
    scope: String,
    #[serde(flatten)]
    known: KnownStore,
    /// The members and their REST addresses.
    #[serde(default)]
    members: BTreeMap<NodeName, String>,
    /// The record of synchronous standbys before a promotion. It is restored if the promotion
    /// fails.
    #[serde(default)]
    replaced_record: Option<ReplacedSyncRecord>,
    /// Members that may have been leader after this node.
    #[serde(default)]
    possible_leaders: PossibleLeaders,
    /// The `id` of the last operation that has ended.
    #[serde(default)]
    ended_operation: Option<u64>,
    /// With which defect this node may lead.
    #[serde(default, skip_serializing_if = "FitnessMemory::is_empty")]
    fitness: FitnessMemory,
    /// The slots that are no user's.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    own_slots: BTreeSet<String>,
    /// The copies of the leader's slots.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    copied_slots: BTreeMap<String, Timeline>,
}

/// Pause between two tries to read the file.
const READ_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The file and its last saved content.
#[derive(Debug)]
pub struct SavedMemory {
    file: PathBuf,
    scope: String,
    saved: Option<MemoryFile>,
    /// At most one write at a time, so that a slow disk does not block the loop.
    writing: JoinSet<(MemoryFile, io::Result<()>)>,
    /// Why the last write failed.
    pub failed: Option<String>,
    /// Why the file of an earlier run cannot be read. It is then not overwritten.
    pub unreadable: Option<String>,
    reading: JoinSet<io::Result<Option<MemoryFile>>>,
    read_at: Moment,
}

/// Suffix of the file of [`SavedMemory`], beside the data directory.
const KNOWN: &str = ".known";

impl SavedMemory {
    /// Removes the file of an earlier run.
    pub fn remove(paths: &Paths) -> std::io::Result<()> {
        matriarch_postgres::files::remove(&paths.beside(KNOWN)).map(drop)
    }

    /// Loads the file of an earlier run. If it cannot be read, logs an error and starts without it.
    pub fn load(paths: &Paths, scope: &str) -> Self {
        let file = paths.beside(KNOWN);
        let (stored, unreadable) = match read_file(&file, scope) {
            Ok(stored) => (stored, None),
            Err(error) => (None, Some(format!("{} cannot be read ({error})", file.display()))),
        };
        if let Some(why) = &unreadable {
            tracing::error!(
                "{why}: it is tried again. With synchronous_mode or failsafe_mode, this node leads only after it has seen a leader"
            );
        }
        Self {
            file,
            scope: scope.to_owned(),
            saved: stored,
            writing: JoinSet::new(),
            failed: None,
            unreadable,
            reading: JoinSet::new(),
            read_at: Moment::now(),
        }
    }

    /// Tries again to read a file that could not be read, and adds its content to the memory. Stops
    /// when this node leads, or has compared its history with that of a leader, because it then
    /// knows the present state of the cluster. Returns true if the file was read now.
    pub fn read_again(&mut self, memory: &mut Memory) -> bool {
        if self.unreadable.is_none() {
            return false;
        }
        if memory.store.known.led.is_some() || memory.replica.same_history.is_some() {
            self.unreadable = None;
            return false;
        }
        if let Some(Ok(Ok(stored))) = self.reading.try_join_next() {
            (self.saved, self.unreadable) = (stored, None);
            tracing::info!("{} was read", self.file.display());
            if self.saved.is_some() {
                let earlier = self.memory();
                memory.store.known = earlier.store.known;
                memory.store.possible_leaders.names.extend(earlier.store.possible_leaders.names);
                memory.election.former_members.extend(earlier.election.former_members);
                memory.sync.replaced_record = earlier.sync.replaced_record;
                memory.fitness = earlier.fitness;
                memory.operation.ended = memory.operation.ended.max(earlier.operation.ended);
            }
            return true;
        }
        if self.reading.is_empty() && Moment::now().since(self.read_at) >= READ_RETRY_DELAY {
            self.read_at = Moment::now();
            let (file, scope) = (self.file.clone(), self.scope.clone());
            self.reading.spawn_blocking(move || read_file(&file, &scope));
        }
        false
    }

    /// Returns true if this cluster may have had other members than `me` before.
    pub fn may_have_others(&self, me: &NodeName) -> bool {
        let others = |stored: &MemoryFile| stored.members.keys().any(|name| name != me);
        self.unreadable.is_some() || self.saved.as_ref().is_some_and(others)
    }

    /// The memory with which the daemon starts.
    pub fn memory(&self) -> Memory {
        let Some(stored) = &self.saved else { return Memory::default() };
        let former_members = stored.members.keys().cloned().collect();
        let (known, possible_leaders) = (stored.known, stored.possible_leaders.clone());
        let replaced_record = stored.replaced_record.clone();
        Memory {
            store: StoreMemory { known, possible_leaders, ..StoreMemory::default() },
            election: ElectionMemory { former_members, ..ElectionMemory::default() },
            sync: SyncMemory { replaced_record, ..SyncMemory::default() },
            operation: OperationMemory { ended: stored.ended_operation, phase: None },
            fitness: stored.fitness.clone(),
            slots: SlotMemory {
                own: stored.own_slots.iter().map(|name| (name.clone(), None)).collect(),
                copies: stored.copied_slots.clone(),
                ..SlotMemory::default()
            },
            ..Memory::default()
        }
    }

    /// The saved members and their addresses.
    pub fn members(&self) -> BTreeMap<NodeName, String> {
        self.saved.as_ref().map(|stored| stored.members.clone()).unwrap_or_default()
    }

    /// Saves the state if it changed. A failed write is tried again in a later cycle.
    pub fn save(&mut self, memory: &Memory, addresses: &BTreeMap<NodeName, String>) {
        if self.unreadable.is_some() {
            return;
        }
        if let Some(Ok((written, result))) = self.writing.try_join_next() {
            match result {
                Ok(()) => (self.saved, self.failed) = (Some(written), None),
                Err(error) => {
                    let why = format!("{} was not written, retrying: {error}", self.file.display());
                    if self.failed.as_ref() != Some(&why) {
                        tracing::warn!("{why}");
                    }
                    self.failed = Some(why);
                }
            }
        }
        let members = addresses.iter().filter(|(name, _)| memory.knows_member(name));
        let stored = self.saved.as_ref();
        let same = stored.is_some_and(|stored| {
            stored.scope == self.scope
                && stored.known == memory.store.known
                && stored.ended_operation == memory.operation.ended
                && stored.fitness == memory.fitness.persistent()
                && stored.own_slots.iter().eq(memory.slots.own.keys())
                && stored.copied_slots == memory.slots.copies
                && stored.replaced_record == memory.sync.replaced_record
                && stored.possible_leaders.names == memory.store.possible_leaders.names
                && stored.members.iter().eq(members.clone())
        });
        if same || !self.writing.is_empty() {
            return;
        }
        let members = members.map(|(name, url)| (name.clone(), url.clone())).collect();
        let stored = MemoryFile {
            scope: self.scope.clone(),
            known: memory.store.known,
            members,
            replaced_record: memory.sync.replaced_record.clone(),
            possible_leaders: memory.store.possible_leaders.persistent(),
            ended_operation: memory.operation.ended,
            fitness: memory.fitness.persistent(),
            own_slots: memory.slots.own.keys().cloned().collect(),
            copied_slots: memory.slots.copies.clone(),
        };
        let file = self.file.clone();
        self.writing.spawn_blocking(move || {
            let text = serde_json::to_vec(&stored).map_err(io::Error::other);
            (stored, text.and_then(|text| files::write(&file, &text, 0o600)))
        });
    }
}

/// Reads the file. `None` if there is none, or if it belongs to another cluster.
fn read_file(file: &Path, scope: &str) -> io::Result<Option<MemoryFile>> {
    let text = match std::fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let stored: MemoryFile = serde_json::from_slice(&text).map_err(io::Error::other)?;
    Ok(Some(stored).filter(|stored| stored.scope.is_empty() || stored.scope == scope))
}

impl Node {
    /// Logs a reason when it changes, and once per `loop_wait`, as Patroni does (P279).
    pub(crate) fn log_decision(&mut self, decision: &Decision, now: Moment) {
        let changed = self.decisions.last.as_ref().is_none_or(|last| last.because != decision.because);
        let once = self.config.settings.node.log.deduplicate_heartbeats;
        if changed || (!once && now.since(self.decisions.logged_at) >= self.config.settings.cluster.loop_wait)
        {
            let progress = self.jobs.progress();
            let is_standby_cluster = self.config.settings.cluster.standby_cluster.is_some();
            let line = line(&decision.because, &self.config.settings.node.name, is_standby_cluster);
            // If the node fails to rejoin for the same reason, log it rarely.
            let is_repeated = !self.decisions.log_limit.allows_rarely(&line, now);
            if is_repeated && !decision.cannot_join() && cannot_rejoin(decision) {
                return;
            }
            match progress.doing {
                _ if decision.cannot_join() => tracing::error!(target: log::CRITICAL, "{line}"),
                ClonePhase::Nothing if needs_operator(&decision.because) => tracing::warn!("{line}"),
                ClonePhase::Nothing => tracing::info!("{line}"),
                _ => tracing::info!("{line} ({progress})"),
            }
            self.decisions.logged_at = now;
        }
    }

    /// Logs a failure in full, but rarely if it repeats. Returns its summary.
    pub(crate) fn log_failure(&mut self, task: &Task, failure: &str) -> String {
        let short_text = summary(failure);
        let is_new =
            self.decisions.log_limit.allows_rarely(&format!("{task} failed: {short_text}"), Moment::now());
        if is_new || self.decisions.memory.failure.is_none() {
            tracing::error!("{task} failed: {failure}");
        }
        short_text
    }
}

/// Returns true if this node has failed to rejoin more than once.
fn cannot_rejoin(decision: &Decision) -> bool {
    let joined = matches!(decision.because, Reason::Leading | Reason::StandbyLeading | Reason::Following(_));
    let failed = decision.memory.failure.as_ref().filter(|last_failure| last_failure.times > 1);
    !joined && failed.is_some_and(|last_failure| is_rejoin(&last_failure.task))
}

/// Returns true if the operator must act, or should look at the node.
fn needs_operator(because: &Reason) -> bool {
    matches!(
        because,
        Reason::CannotStart(_)
            | Reason::UnreadableData(_)
            | Reason::RepairControlFile(_)
            | Reason::LoginRefusedOnStandby(_)
            | Reason::NotTakenOver(_)
            | Reason::LeaderMayLackCommits(_)
            | Reason::CannotRejoin(_)
            | Reason::RejoinFailed(_)
            | Reason::BootstrapFailed(_)
            | Reason::RecoveryFailed(_)
            | Reason::RestoredBackupWaits(_)
            | Reason::MayNotBootstrap
            | Reason::DataElsewhere(_)
            | Reason::NoLeaderAndNoData
            | Reason::OldKey(_)
            | Reason::RecordsLost
            | Reason::WasMember(_)
            | Reason::StoreAwayStepDown
            | Reason::NoSynchronousStandby
            | Reason::ClosedToClients { .. }
            | Reason::HandOverImpossible(_)
            | Reason::PrimarySilent
            | Reason::PostmasterFrozen
            | Reason::UnsafeToLead(_)
            | Reason::Declined(_)
            | Reason::PausedDown
    )
}

/// Uses Patroni's text for messages that monitoring tools search in the log (P279).
fn line(because: &Reason, me: &NodeName, standby_cluster: bool) -> String {
    match because {
        Reason::Leading => format!("no action. I am ({me}), the leader with the lock"),
        Reason::StandbyLeading => format!("no action. I am ({me}), the standby leader with the lock"),
        Reason::Following(leader) => {
            let role = if standby_cluster { "standby leader" } else { "leader" };
            format!("no action. I am ({me}), a secondary, and following a {role} ({leader})")
        }
        Reason::NoSynchronousStandby => {
            format!("{because}. No active replication connections and synchronous_mode_strict is requested")
        }
        Reason::PrimaryStillWrites => format!("{because}: wal position moved since last heart beat loop"),
        other => other.to_string(),
    }
}

/// What to do if the saved memory cannot be read.
pub(crate) const UNREADABLE: &str = "make matriarch's user the owner of this file; if it is damaged and no other member has newer data, delete it";

impl Node {
    /// Notes if this node waits to become a leader or a replica.
    pub(crate) fn note_progress(&self, decision: &Decision) {
        let way_out = decision
            .memory
            .failure
            .as_ref()
            .map_or_else(|| advice_for_wait(&decision.because), |last_failure| advice(&last_failure.task));
        match decision.because.progress() {
            MemberProgress::Done => self.problems.clear(Kind::Serve),
            MemberProgress::Working if decision.memory.failure.is_none() => self.problems.clear(Kind::Serve),
            MemberProgress::Working => {}
            MemberProgress::Waiting => {
                let because = decision.because.to_string();
                let failure = decision
                    .memory
                    .failure
                    .as_ref()
                    .filter(|last_failure| !because.contains(&last_failure.what));
                let cause = match failure {
                    Some(last_failure) => {
                        format!("{because}; {} failed: {}", last_failure.task, last_failure.what)
                    }
                    None => match (&decision.because, &self.postgres.history_reader.error) {
                        (Reason::ReadLeaderHistory(_), Some(error)) => format!("{because}; {error}"),
                        _ => because,
                    },
                };
                self.problems.note(Kind::Serve, Some(cause), way_out);
            }
        }
    }

    /// Notes the result of a job that a running server does not need. Other failed jobs are visible
    /// in the role.
    pub(crate) fn note_job(&self, task: &Task, failure: Option<&str>) {
        let what = match task {
            Task::Checkpoint => Kind::Checkpoint,
            Task::CopySlots { .. } => Kind::CopySlots,
            Task::RepairPages { .. } => Kind::RepairPages,
            Task::Restart { .. } => Kind::Restart,
            Task::Retire { .. } => Kind::Retire,
            _ => return,
        };
        self.problems.note(what, failure, advice(task));
    }

    /// Returns all failing work, including the states of other parts of the daemon.
    pub(crate) fn retrying(&self, now: Moment) -> Vec<Retrying> {
        let lost = self.store.watched.borrow().lost.clone();
        self.problems.note(Kind::ReachStore, lost, self.store.connection.way_out());
        let missing = self.store.connection.missing().join("; ");
        self.problems.note(Kind::ReachVoters, (!missing.is_empty()).then_some(missing), "start matriarch there; if a host is gone for good, run matriarchctl store remove with its address");
        self.problems.note(Kind::LogIn, self.postgres.instance.locked_out(), "fix the reported error, or correct postgresql.authentication.superuser and run matriarchctl reload; clients are served meanwhile");
        self.problems.note(
            Kind::WriteFailsafe,
            self.failsafe.write_error(),
            "check whether the store takes writes",
        );
        let kill_error = self.lease.state.borrow().kill_error.clone();
        self.problems.note(
            Kind::KillPostgres,
            kill_error,
            "restart this host, because clients may still write here",
        );
        let SavedMemory { failed, unreadable, .. } = &self.decisions.saved_memory;
        self.problems.note(
            Kind::SaveState,
            failed.clone(),
            "free up space there, or make matriarch's user the owner of the directory",
        );
        self.problems.note(Kind::ReadState, unreadable.clone(), UNREADABLE);
        let no_fencer = self.lease.state.borrow().no_fencer.clone();
        self.problems.note(
            Kind::RunFencer,
            no_fencer,
            "put matriarch-fencer beside matriarch; without it this node does not lead",
        );
        let no_watchdog = self.lease.flags.fencer.without_watchdog();
        self.problems.note(Kind::UseWatchdog, no_watchdog, "correct the watchdog section or the device's owner; while it is required this node does not lead");
        let no_firewall = self.lease.flags.fencer.without_firewall();
        self.problems.note(Kind::UseFirewall, no_firewall, "while it is required this node does not lead");
        let open = why_without_login(
            &self.config.settings.node.restapi,
            self.store.watched.borrow().view.as_deref(),
        );
        let was_open = self.problems.is_known(Kind::ProtectRest);
        match (&open, was_open) {
            (Some(cause), false) => tracing::warn!(
                "every client that reaches the REST port may change this cluster and run commands as the server's user: \
                 {cause}; {WAY_OUT}"
            ),
            (None, true) => tracing::info!("the REST API now requires a login for changes"),
            _ => {}
        }
        self.problems.note(Kind::ProtectRest, open, WAY_OUT);
        self.problems.reported(now)
    }
}

/// What the operator can do if a node waits for long, and no job has failed.
fn advice_for_wait(reason: &Reason) -> &'static str {
    match reason {
        Reason::Promoting => {
            "check the disk, restore_command and pre_promote on this host, because one of them may hang; matriarchctl failover --candidate NAME lets another member lead"
        }
        Reason::StartingHere => {
            "check Postgres's log and restore_command on this host, because it may hang; after a change run matriarchctl restart"
        }
        Reason::ReadLeaderHistory(_) => {
            "let this member log in to the leader's Postgres, as the rewind user or the superuser"
        }
        Reason::CannotRejoin(_) => {
            "matriarchctl reinit makes a new copy, and keeps the old data in the quarantine"
        }
        _ => "matriarchctl why shows what each member waits for; start the members that are down",
    }
}

/// What the operator can do about a failing job.
fn advice(task: &Task) -> &'static str {
    match task {
        Task::Rewind { .. }
        | Task::CatchUp { .. }
        | Task::RepairPages { .. }
        | Task::Clone { .. }
        | Task::Reclone { .. }
        | Task::CloneFromBackup => {
            "correct the cause; it is tried again automatically; matriarchctl reinit makes a new copy"
        }
        Task::Initdb | Task::FirstStart { .. } | Task::CloneRemote => {
            "correct the cause in the bootstrap section or on this host, and start the daemon again"
        }
        Task::StartStandby { .. } | Task::RestartInPlace { .. } => {
            "fix the error in the Postgres log; a value from ALTER SYSTEM is in postgresql.auto.conf of the data directory, and overrides the settings; it is tried again automatically"
        }
        _ => "fix the error in the Postgres log; it is tried again automatically",
    }
}

#[cfg(test)]
mod saved_memory_tests {
    use super::*;

    #[tokio::test]
    async fn a_later_daemon_knows_what_an_earlier_one_kept() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("data"));
        let mut first = SavedMemory::load(&paths, "demo");
        assert_eq!(first.memory(), Memory::default());
        let name = NodeName::new("n1").unwrap();
        let known = KnownStore {
            led: Some(matriarch_dcs::Epoch(7)),
            epoch: Some(matriarch_dcs::Epoch(7)),
            ..KnownStore::default()
        };
        let record =
            matriarch_dcs::SyncState { leader: Some("n2".into()), ..matriarch_dcs::SyncState::default() };
        let mut memory = Memory::default();
        memory.store.known = known;
        memory.store.possible_leaders.names = [name.clone()].into();
        memory.election.members = [name.clone()].into();
        memory.operation.ended = Some(5);
        memory.sync.replaced_record =
            Some(ReplacedSyncRecord { record, timeline: matriarch_dcs::Timeline(3) });
        let addresses = BTreeMap::from([(name.clone(), "http://a".to_owned())]);
        first.save(&memory, &addresses);
        while first.members() != addresses {
            tokio::task::yield_now().await;
            first.save(&memory, &addresses);
        }
        let later = SavedMemory::load(&paths, "demo");
        assert_eq!(later.memory(), memory.persistent());
        assert_eq!(later.members(), addresses);
        assert_eq!(SavedMemory::load(&paths, "other").memory(), Memory::default());
        // A file of a version without addresses.
        std::fs::write(paths.beside(".known"), serde_json::to_vec(&known).unwrap()).unwrap();
        assert_eq!(SavedMemory::load(&paths, "demo").memory().store.known, known);
    }

    #[tokio::test]
    async fn a_file_that_cannot_be_read_is_kept_and_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("data"));
        let file = paths.beside(".known");
        std::fs::write(&file, "{").unwrap();
        let mut damaged = SavedMemory::load(&paths, "demo");
        let mut memory = Memory::default();
        assert_eq!(damaged.memory(), memory);
        damaged.save(&memory, &BTreeMap::new());
        assert!(damaged.unreadable.is_some() && damaged.writing.is_empty());
        let known = KnownStore { epoch: Some(matriarch_dcs::Epoch(7)), ..KnownStore::default() };
        std::fs::write(&file, serde_json::to_vec(&known).unwrap()).unwrap();
        damaged.read_at = Moment::default();
        while !damaged.read_again(&mut memory) {
            tokio::task::yield_now().await;
        }
        assert_eq!((memory.store.known, damaged.unreadable), (known, None));
    }

    #[test]
    fn a_node_that_leads_needs_no_earlier_memory() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("data"));
        std::fs::write(paths.beside(".known"), "{").unwrap();
        let mut damaged = SavedMemory::load(&paths, "demo");
        let mut memory = Memory::default();
        memory.store.known.led = Some(matriarch_dcs::Epoch(7));
        assert!(!damaged.read_again(&mut memory) && damaged.unreadable.is_none());
    }
}

#[cfg(test)]
mod log_decision_tests {
    use super::*;

    #[test]
    fn the_summary_of_a_log_is_its_fatal_line() {
        let failure = "Postgres exited during startup. Its log says:\n2026-12-18 02:00:01 UTC [7] LOG:  starting\n\
                       2026-12-18 02:00:02 UTC [7] FATAL:  could not bind\n2026-12-18 02:00:02 UTC [7] LOG:  shut down";
        assert_eq!(summary(failure), "Postgres exited during startup. Its log says: FATAL:  could not bind");
        assert_eq!(summary("no room"), "no room");
    }

    #[test]
    fn all_is_well_in_patronis_words() {
        let [me, leader] = ["n1", "n2"].map(|name| NodeName::new(name).unwrap());
        let said = |because: Reason, site: bool| line(&because, &me, site);
        assert_eq!(said(Reason::Leading, false), "no action. I am (n1), the leader with the lock");
        assert_eq!(
            said(Reason::StandbyLeading, true),
            "no action. I am (n1), the standby leader with the lock"
        );
        assert_eq!(
            said(Reason::Following(leader.clone()), false),
            "no action. I am (n1), a secondary, and following a leader (n2)"
        );
        assert_eq!(
            said(Reason::Following(leader), true),
            "no action. I am (n1), a secondary, and following a standby leader (n2)"
        );
    }

    #[test]
    fn what_makes_clients_wait_is_told_in_patronis_words_too() {
        let me = NodeName::new("n1").unwrap();
        let blocked = line(&Reason::NoSynchronousStandby, &me, false);
        assert!(blocked.contains("commits wait"), "{blocked}");
        assert!(
            blocked.ends_with("No active replication connections and synchronous_mode_strict is requested")
        );
        let held = line(&Reason::PrimaryStillWrites, &me, false);
        assert!(held.ends_with("wal position moved since last heart beat loop"), "{held}");
    }
}
