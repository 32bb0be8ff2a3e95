//! What the main loop tells the services about the PgBouncers, and the pause before a planned stop. That pause does not
//! depend on a service, and has its own deadlines.

pub mod console;
pub mod pause;
pub mod pools;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use matriarch_api::status::NodeStatus;
use matriarch_config::{Address, NodeName, PgBouncerConfig, PgBouncerVersion};
use matriarch_dcs::{ClusterView, PostgresRole, PostgresState};
use matriarch_postgres::Postmaster;
pub use pause::OpenTransactions;
use tokio::sync::watch;

use crate::shared::Snapshot;

/// The role of the local server for PgBouncer's clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LocalServerRole {
    /// Not the primary.
    #[default]
    Other,
    /// The primary, which will be stopped on purpose.
    Stopping,
    /// This node leads, and its server does not take writes yet: clients wait.
    Starting,
    /// It takes writes.
    Primary,
}

/// Why the leader counts as lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaderLoss {
    /// Its host refuses connections to its daemon and to its Postgres.
    Refused,
    /// Its host does not answer to this member. PgBouncer may still reach it.
    Silent,
}

/// The state that the tasks for the consoles follow.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PgBouncerState {
    /// The outside PgBouncers, and the pools of the members.
    pub configs: Vec<PgBouncerConfig>,
    /// Name and address of the local server.
    pub me: Option<(NodeName, Address)>,
    /// Its role.
    pub server: LocalServerRole,
    /// How often the local server has begun to take writes.
    pub primary_starts: u64,
    /// Another member leads, and cannot be reached.
    pub loss: Option<LeaderLoss>,
    /// A failed leader is not replaced now, because the cluster is paused or follows another one.
    /// Then clients must not wait for it.
    pub is_unmanaged: bool,
    /// Process ID of the postmaster that has ended. The next status may still say that it runs.
    pub ended_pid: Option<u32>,
    /// The local primary has ended without a planned stop, and has not taken writes since.
    pub has_crashed: bool,
    /// The job that stops the primary has begun its pause. Until then, the end of the server is a crash.
    pub is_paused_for_stop: bool,
    /// A job has reported that the server takes writes. The status still describes the time before.
    pub is_status_old: bool,
    /// The local server is known to take no writes: it is a standby, or it does not run.
    pub is_read_only: bool,
    /// This leader is cut off, so PgBouncer may point to another member already.
    pub is_cut_off: bool,
}

impl PgBouncerState {
    /// True if there is no primary now, so clients must wait for the next one.
    pub fn must_wait(&self) -> bool {
        match self.server {
            _ if self.is_unmanaged => false,
            LocalServerRole::Starting => true,
            LocalServerRole::Other => self.loss.is_some(),
            LocalServerRole::Stopping | LocalServerRole::Primary => false,
        }
    }

    fn set_role(&mut self, server: LocalServerRole) {
        self.primary_starts += u64::from(server == LocalServerRole::Primary && self.server != server);
        self.has_crashed &= server != LocalServerRole::Primary;
        self.is_paused_for_stop &= server == LocalServerRole::Stopping;
        self.server = server;
        self.is_status_old = false;
    }

    /// Takes the role of the local server from the status of a cycle. An old status is ignored, unless
    /// the lease is lost: otherwise clients would be paused once more, and the start would count twice.
    fn note_status(&mut self, status: &NodeStatus, postmaster: Option<u32>) {
        self.is_unmanaged = status.settings.pause || status.settings.standby_cluster;
        self.ended_pid = self.ended_pid.filter(|ended| postmaster == Some(*ended));
        self.is_read_only = !status.postgres.writable && status.postgres.state != PostgresState::Unknown;
        let role = server_role(status, self.server);
        let is_old =
            self.is_status_old && matches!(role, LocalServerRole::Stopping | LocalServerRole::Starting);
        if self.ended_pid.is_none() && !is_old {
            self.set_role(role);
        }
    }

    fn note_writable(&mut self) {
        self.set_role(LocalServerRole::Primary);
        (self.ended_pid, self.is_status_old) = (None, true);
    }
}

/// The longest time that the start of a crashed primary waits for the pause of the PgBouncers.
const CRASH_PAUSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The local server, whose crash must pause the clients.
#[derive(Debug, Clone)]
struct CrashWatch {
    postmaster: Arc<Postmaster>,
    /// The watch begins again when the server takes writes: a postmaster that starts has no pipe to watch yet.
    primary_starts: u64,
}

impl CrashWatch {
    /// Returns a value that differs for each postmaster and start.
    fn identity(&self) -> impl PartialEq + use<> {
        (Arc::as_ptr(&self.postmaster), self.primary_starts)
    }
}

/// What the tasks for the consoles report, by the address of each console.
#[derive(Debug, Default)]
pub struct ConsoleStates {
    /// The consoles whose last commands succeeded. A recovery does not wait for the others.
    pub working: BTreeSet<String>,
    /// Those of them that have not yet paused their clients after a crash.
    pub unpaused: BTreeSet<String>,
}

/// The PgBouncers in front of this cluster. Clones share one state.
#[derive(Debug, Clone, Default)]
pub struct PgBouncers {
    /// What the tasks for the consoles follow.
    pub state: watch::Sender<PgBouncerState>,
    /// What they report.
    pub consoles: watch::Sender<ConsoleStates>,
    server: watch::Sender<Option<CrashWatch>>,
    /// The pool of this member.
    pub own_pool: watch::Sender<pools::PoolState>,
}

impl PgBouncers {
    /// Notes the settings and the state of the local server. Called after each cycle.
    pub fn note(&self, snapshot: &Snapshot, view: &ClusterView, status: &NodeStatus) {
        let (settings, server) = (&snapshot.settings, snapshot.postmaster.clone());
        let configs: Vec<_> =
            settings.postgres.pgbouncer.clone().into_iter().chain(pools::control(snapshot, view)).collect();
        self.state.send_if_modified(|state| {
            let mut updated = state.clone();
            updated.configs = configs;
            updated.me = Some((settings.node.name.clone(), settings.server.address.clone()));
            updated.note_status(status, server.as_deref().map(Postmaster::pid));
            let changed = updated != *state;
            *state = updated;
            changed
        });
        if !self.state.borrow().is_status_old {
            self.watch_server(server);
        }
    }

    /// Returns the address of this member's pool, if it runs.
    pub fn own_pool(&self) -> Option<Address> {
        self.own_pool.borrow().address.clone()
    }

    /// Returns the version of this member's PgBouncer, if it has a pool.
    pub fn own_version(&self) -> Option<PgBouncerVersion> {
        self.own_pool.borrow().version
    }

    /// Makes [`Self::notice_crash`] wait for the end of this server.
    fn watch_server(&self, postmaster: Option<Arc<Postmaster>>) {
        let primary_starts = self.state.borrow().primary_starts;
        let server = postmaster.map(|postmaster| CrashWatch { postmaster, primary_starts });
        self.server.send_if_modified(|known| {
            let is_same =
                known.as_ref().map(CrashWatch::identity) == server.as_ref().map(CrashWatch::identity);
            *known = server;
            !is_same
        });
    }

    /// Notes whether this leader is cut off. It sends no command to PgBouncer meanwhile.
    pub fn note_cut_off(&self, is_cut_off: bool) {
        self.state.send_modify(|state| state.is_cut_off = is_cut_off);
    }

    /// Notes at once that the local primary has ended without a planned stop.
    pub fn note_crash(&self) {
        self.state.send_if_modified(|state| self.begin_crash_pause(state));
    }

    /// Makes the tasks for the consoles pause the clients, if the local server was their primary.
    fn begin_crash_pause(&self, state: &mut PgBouncerState) -> bool {
        let is_primary = matches!(state.server, LocalServerRole::Primary | LocalServerRole::Stopping);
        let ends = is_primary && !state.is_paused_for_stop && !state.is_unmanaged;
        if ends {
            self.consoles.send_modify(|consoles| consoles.unpaused.clone_from(&consoles.working));
            state.set_role(LocalServerRole::Starting);
            state.has_crashed = true;
        }
        ends
    }

    /// Notes that this postmaster ends, in one step: the main loop may bring an older status at any moment.
    fn note_exit(&self, server: &CrashWatch) {
        self.state.send_if_modified(|state| {
            // The end of an earlier postmaster is not a crash of the present one.
            let is_present = state.primary_starts == server.primary_starts;
            if is_present {
                self.begin_crash_pause(state);
                state.ended_pid = Some(server.postmaster.pid());
            }
            is_present
        });
    }

    /// Waits until the clients are paused after a crash. A server in recovery refuses logins, and then
    /// PgBouncer disconnects the clients that are not paused.
    pub async fn wait_for_crash_pause(&self) {
        let mut consoles = self.consoles.subscribe();
        // A PgBouncer that does not answer must not delay the recovery.
        let _ =
            tokio::time::timeout(CRASH_PAUSE_TIMEOUT, consoles.wait_for(|all| all.unpaused.is_empty())).await;
        self.consoles.send_modify(|consoles| consoles.unpaused.clear());
    }

    /// Notes at once that the local server takes writes, without waiting for the next cycle.
    pub fn note_writable(&self, postmaster: &Arc<Postmaster>) {
        self.state.send_modify(PgBouncerState::note_writable);
        self.watch_server(Some(Arc::clone(postmaster)));
    }

    /// Notices the end of the local postmaster as early as its backends, while the main loop may still be busy. The
    /// pause must begin before PgBouncer fails to log in again.
    pub async fn notice_crash(self) {
        let mut running = self.server.subscribe();
        loop {
            let server = running.borrow_and_update().clone();
            let ended = async {
                match &server {
                    Some(server) => {
                        server.postmaster.begins_to_exit().await;
                        self.note_exit(server);
                    }
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                _ = running.changed() => {}
                // Wait for the next postmaster, so that this crash is noted only once.
                () = ended => drop(running.changed().await),
            }
        }
    }
}

/// Returns the role of the local server now. A primary that only does not answer stays the primary.
fn server_role(status: &NodeStatus, before: LocalServerRole) -> LocalServerRole {
    let state = status.postgres.state;
    // In a pause, a primary may have no lease. It must not take the clients of a leader.
    let is_only_primary = status.postgres.role == PostgresRole::Primary && !status.store.leader_known;
    let leads = status.lease.is_some() || (status.settings.pause && is_only_primary);
    let stops = matches!(state, PostgresState::Stopping | PostgresState::Restarting);
    let runs = matches!(state, PostgresState::Running | PostgresState::Unknown | PostgresState::Starting);
    match before {
        _ if !leads || status.settings.standby_cluster => LocalServerRole::Other,
        LocalServerRole::Primary | LocalServerRole::Stopping if stops => LocalServerRole::Stopping,
        _ if status.postgres.writable && !stops && status.postgres.untested.is_empty() => {
            LocalServerRole::Primary
        }
        LocalServerRole::Primary if runs => LocalServerRole::Primary,
        _ => LocalServerRole::Starting,
    }
}

#[cfg(test)]
mod tests {
    use matriarch_api::status::LeaseStatus;
    use matriarch_dcs::{Epoch, Moment};

    use super::*;

    #[test]
    fn a_status_from_before_a_start_does_not_pause_the_clients_again() {
        let lease = Some(LeaseStatus { epoch: Epoch(1), until: Moment::now() });
        let old =
            NodeStatus { lease, ..NodeStatus::unknown("demo".to_owned(), NodeName::new("n1").unwrap()) };
        let with = |state, writable| {
            let mut status = old.clone();
            (status.postgres.state, status.postgres.writable) = (state, writable);
            status
        };
        for before in [PostgresState::Restarting, PostgresState::Crashed, PostgresState::Stopped] {
            let mut state = PgBouncerState::default();
            state.note_writable();
            state.note_status(&with(before, false), None);
            assert_eq!(state.server, LocalServerRole::Primary, "{before:?}");
            state.note_status(&with(PostgresState::Running, true), Some(7));
            assert_eq!((state.server, state.primary_starts), (LocalServerRole::Primary, 1), "{before:?}");
            state.note_status(&with(before, false), None);
            assert_ne!(state.server, LocalServerRole::Primary, "a later {before:?} counts");
        }
        let mut state = PgBouncerState::default();
        state.note_writable();
        state.note_status(&NodeStatus { lease: None, ..with(PostgresState::Stopped, false) }, None);
        assert_eq!(state.server, LocalServerRole::Other, "a lost lease counts at once");
    }

    #[test]
    fn a_primary_stays_one_until_it_ends_or_stops() {
        let name = NodeName::new("n1").unwrap();
        let lease = Some(LeaseStatus { epoch: Epoch(1), until: Moment::now() });
        let mut status = NodeStatus { lease, ..NodeStatus::unknown("demo".to_owned(), name) };
        let mut silent = status.clone();
        status.postgres.writable = true;
        let of = |status: &NodeStatus, state, before| {
            let mut status = status.clone();
            status.postgres.state = state;
            server_role(&status, before)
        };
        assert_eq!(of(&status, PostgresState::Running, LocalServerRole::Other), LocalServerRole::Primary);
        assert_eq!(of(&silent, PostgresState::Unknown, LocalServerRole::Primary), LocalServerRole::Primary);
        assert_eq!(of(&silent, PostgresState::Crashed, LocalServerRole::Primary), LocalServerRole::Starting);
        assert_eq!(
            of(&silent, PostgresState::Starting, LocalServerRole::Starting),
            LocalServerRole::Starting
        );
        assert_eq!(of(&status, PostgresState::Stopping, LocalServerRole::Primary), LocalServerRole::Stopping);
        assert_eq!(of(&silent, PostgresState::Stopped, LocalServerRole::Stopping), LocalServerRole::Starting);
        assert_eq!(
            of(&status, PostgresState::Running, LocalServerRole::Stopping),
            LocalServerRole::Primary,
            "it was refused"
        );
        let lost = NodeStatus { lease: None, ..status.clone() };
        assert_eq!(of(&lost, PostgresState::Running, LocalServerRole::Primary), LocalServerRole::Other);
        let mut paused = lost.clone();
        (paused.settings.pause, paused.postgres.role) = (true, PostgresRole::Primary);
        for (leader_known, role) in [(false, LocalServerRole::Primary), (true, LocalServerRole::Other)] {
            paused.store.leader_known = leader_known;
            assert_eq!(of(&paused, PostgresState::Running, LocalServerRole::Other), role);
        }
        silent.settings.standby_cluster = true;
        assert_eq!(of(&silent, PostgresState::Running, LocalServerRole::Other), LocalServerRole::Other);
    }
}
