//! Runs the operator's callbacks (`postgresql.callbacks`) when the server starts, stops or changes
//! its role.
//!
//! A new callback kills the previous one and its children, except for `on_reload` (as in Patroni).
//! The node waits for a callback only before it releases the lease of a primary.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::time::Duration;

use matriarch_api::problem::Kind;
use matriarch_api::status::NodeStatus;
use matriarch_core::{ProcessState, StopIntent, StopMode, Task};
use matriarch_dcs::{PostgresRole, PostgresState};
use matriarch_member::problems::Problems;
use matriarch_member::settings::Settings;
use matriarch_os::operator_command;
use matriarch_os::pidfd::Pidfd;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::node::Node;

/// How long the release of the lease waits for the callback of the old primary.
const CALLBACK_TIMEOUT: Duration = Duration::from_millis(200);

/// Events that call a callback.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallbackEvent {
    /// Postgres was started and accepts connections.
    Start,
    /// Postgres was stopped and is not restarted at once.
    Stop,
    /// Postgres was restarted in the same role.
    Restart,
    /// Postgres was told to reload its configuration.
    Reload,
    /// Postgres was promoted, or came back in another role.
    RoleChange,
}

impl CallbackEvent {
    /// Name of the event in the configuration. It is also the first argument of the program.
    fn name(self) -> &'static str {
        match self {
            Self::Start => "on_start",
            Self::Stop => "on_stop",
            Self::Restart => "on_restart",
            Self::Reload => "on_reload",
            Self::RoleChange => "on_role_change",
        }
    }
}

/// The last state of the server that callbacks were told.
#[derive(Debug, Default)]
struct CallbackState {
    /// The role in which the server last ran.
    role: Option<&'static str>,
    /// The server runs.
    up: bool,
    /// The server is being restarted.
    restarting: bool,
}

impl CallbackState {
    /// Returns the event for the new state of the server. `role` is `None` if it does not answer.
    fn event_for(
        &mut self,
        role: Option<PostgresRole>,
        process: ProcessState,
        job: Option<&Task>,
    ) -> Option<CallbackEvent> {
        self.restarting |=
            matches!(job, Some(Task::Restart { .. } | Task::ReplaceData { .. } | Task::UpgradePrimary));
        let Some(role) = role.and_then(role_name) else {
            // A server that only does not answer still runs.
            self.up &= process == ProcessState::Postmaster || self.restarting;
            return None;
        };
        let before = self.role.replace(role);
        let restarted = job.is_none() && std::mem::take(&mut self.restarting);
        let started = !std::mem::replace(&mut self.up, true);
        match before {
            Some(before) if before != role => Some(CallbackEvent::RoleChange),
            _ if restarted => Some(CallbackEvent::Restart),
            _ if started => Some(CallbackEvent::Start),
            _ => None,
        }
    }

    /// Returns the role to report for a server that was stopped. After a switchover it is `demoted`
    /// (P273). `None` if the end of this primary was reported already.
    fn stopped(&mut self, handed_over: bool) -> Option<&'static str> {
        self.up = false;
        let role = self.role.filter(|role| *role != DEMOTED)?;
        if role == PRIMARY {
            self.role = Some(DEMOTED);
        }
        Some(if handed_over { self.role? } else { role })
    }

    /// Reports a crashed primary as `demoted` as soon as this node is not the leader. A program
    /// that moves its IP address cannot wait until the server runs again.
    fn demoted_event(&mut self, process: ProcessState, leads: bool) -> Option<CallbackEvent> {
        let ended = !self.up && !self.restarting && process == ProcessState::Gone;
        if !ended || leads || self.role != Some(PRIMARY) {
            return None;
        }
        self.role = Some(DEMOTED);
        Some(CallbackEvent::RoleChange)
    }
}

const PRIMARY: &str = "primary";
const DEMOTED: &str = "demoted";

/// The role of a running server, as callbacks get it.
fn role_name(role: PostgresRole) -> Option<&'static str> {
    match role {
        PostgresRole::Primary | PostgresRole::Promoted => Some(PRIMARY),
        PostgresRole::Replica => Some("replica"),
        PostgresRole::StandbyLeader => Some("standby_leader"),
        _ => None,
    }
}

/// Calls the callbacks and tracks their running programs.
#[derive(Debug, Default)]
pub struct Callbacks {
    state: CallbackState,
    running: Option<RunningCallback>,
    reloading: Option<RunningCallback>,
    problems: Problems,
}

impl Callbacks {
    /// Starts with no event reported.
    pub fn new(problems: Problems) -> Self {
        Self { problems, ..Self::default() }
    }

    /// Calls the callback for a change of the server. `role` is `None` if the server does not
    /// answer.
    pub fn notice(
        &mut self,
        config: &CallbackSettings<'_>,
        role: Option<PostgresRole>,
        process: ProcessState,
        job: Option<&Task>,
    ) {
        if let Some(event) = self.state.event_for(role, process, job) {
            self.call(config, event);
        }
    }

    /// Reports that a crashed primary is `demoted`.
    pub fn report_demoted(&mut self, config: &CallbackSettings<'_>, process: ProcessState, leads: bool) {
        if let Some(event) = self.state.demoted_event(process, leads) {
            self.call(config, event);
        }
    }

    /// Waits until the last program has ended, at most [`CALLBACK_TIMEOUT`].
    async fn wait_for_end(&self) {
        if let Some(running) = &self.running {
            let _ = tokio::time::timeout(CALLBACK_TIMEOUT, running.process.exited()).await;
        }
    }

    /// Reports that the server was stopped. `handed_over` is true after a switchover.
    pub fn stopped(&mut self, config: &CallbackSettings<'_>, handed_over: bool) {
        if let Some(role) = self.state.stopped(handed_over) {
            config.start(CallbackEvent::Stop, role, &mut self.running, &self.problems);
        }
    }

    /// Reports that the server reloaded its configuration.
    pub fn reloaded(&mut self, config: &CallbackSettings<'_>) {
        if self.state.up {
            self.call(config, CallbackEvent::Reload);
        }
    }

    fn call(&mut self, config: &CallbackSettings<'_>, event: CallbackEvent) {
        let Some(role) = self.state.role else { return };
        let slot = if event == CallbackEvent::Reload { &mut self.reloading } else { &mut self.running };
        config.start(event, role, slot, &self.problems);
    }
}

/// The settings that callbacks need.
pub struct CallbackSettings<'a> {
    /// `postgresql.callbacks`.
    pub commands: &'a BTreeMap<String, String>,
    /// Name of the cluster, the last argument.
    pub scope: &'a str,
    /// `matriarch.callbacks_net_admin`.
    pub net_admin: bool,
}

impl CallbackSettings<'_> {
    fn start(
        &self,
        event: CallbackEvent,
        role: &str,
        slot: &mut Option<RunningCallback>,
        problems: &Problems,
    ) {
        let Some(line) = self.commands.get(event.name()) else { return };
        let before = slot.take();
        if let Some(before) = before {
            before.end();
        }
        let key = format!("postgresql.callbacks.{}", event.name());
        let started = operator_command::program(&key, line)
            .and_then(|program| {
                let program =
                    program.args([event.name(), role, self.scope]).keeping_net_admin(self.net_admin);
                Ok(program.start_apart()?)
            })
            .and_then(|pid| Ok(RunningCallback { pid, process: Pidfd::open(pid)? }));
        let what = Kind::RunCallback.of(&key);
        match started {
            Ok(running) => {
                *slot = Some(running);
                problems.clear(what);
            }
            Err(error) => {
                tracing::warn!("{key} was not run: {error:#}");
                problems.note(
                    what,
                    Some(format!("{error:#}")),
                    "correct the command, then matriarchctl reload",
                );
            }
        }
    }
}

/// A callback program that may still run.
#[derive(Debug)]
struct RunningCallback {
    pid: u32,
    process: Pidfd,
}

impl RunningCallback {
    /// Kills the program and its children if it still runs.
    fn end(self) {
        let Ok(handle) = self.process.handle() else { return };
        let mut poll_fds = [PollFd::from_borrowed_fd(handle.as_fd(), PollFlags::IN)];
        let ended = poll(&mut poll_fds, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }));
        // While the program runs, its process group cannot belong to another program.
        if ended == Ok(0)
            && let Some(group) = i32::try_from(self.pid).ok().and_then(Pid::from_raw)
        {
            tracing::info!("a callback is still running: terminating it to run the next one");
            // An error means that the program ended just now.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

impl Node {
    /// Calls the callbacks for changes of the server.
    pub(crate) fn call_back(&mut self, status: &NodeStatus) {
        let ours = status.postgres.state == PostgresState::Running && !self.postgres.takeover.is_pending();
        let role = ours.then_some(status.postgres.role);
        self.notice(role, status.lease.is_some());
    }

    /// Calls the callback of a primary before the lease is released, also if its last processes have not ended.
    /// It can then move the IP address before another node becomes leader.
    pub(crate) async fn call_back_release(&mut self) {
        if self.hooks.callbacks.state.role != Some(PRIMARY) {
            return;
        }
        if let Some(job) = self.jobs.running() {
            self.call_back_end(&job.task);
        }
        self.notice(None, false);
        if self.hooks.callbacks.state.role == Some(DEMOTED) {
            self.hooks.callbacks.wait_for_end().await;
        }
    }

    fn notice(&mut self, role: Option<PostgresRole>, leads: bool) {
        let job = self.jobs.running().map(|job| job.task);
        let config = callback_settings(&self.config.settings);
        let process = self.postgres.instance.process();
        self.hooks.callbacks.notice(&config, role, process, job.as_ref());
        self.hooks.callbacks.report_demoted(&config, process, leads);
    }

    /// Calls `on_stop` if this task has stopped the server.
    pub(crate) fn call_back_end(&mut self, task: &Task) {
        let mode = match (task, &self.decisions.memory.intent) {
            (Task::Stop(mode), _) => *mode,
            // A switchover whose shutdown was too slow and was ended by a kill.
            (Task::KillRemnants, Some(StopIntent::HandOver { .. })) => StopMode::Handover,
            _ => return,
        };
        let handed_over = mode == StopMode::Handover && self.requests.shutdown.is_none();
        self.hooks.callbacks.stopped(&callback_settings(&self.config.settings), handed_over);
    }

    /// Calls `on_reload`.
    pub(crate) fn call_back_reloaded(&mut self) {
        self.hooks.callbacks.reloaded(&callback_settings(&self.config.settings));
    }
}

fn callback_settings(settings: &Settings) -> CallbackSettings<'_> {
    CallbackSettings {
        commands: &settings.postgres.commands.callbacks,
        scope: &settings.node.scope,
        net_admin: settings.node.matriarch.callbacks_net_admin,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PM: ProcessState = ProcessState::Postmaster;

    fn restart() -> Task {
        Task::Restart { request: None, standby: None, timeout: None, closed: false }
    }

    #[test]
    fn a_start_a_silence_and_a_crash() {
        let mut state = CallbackState::default();
        assert_eq!(state.event_for(None, ProcessState::Gone, None), None);
        assert_eq!(state.event_for(Some(PostgresRole::Replica), PM, None), Some(CallbackEvent::Start));
        assert_eq!(state.event_for(Some(PostgresRole::Replica), PM, None), None);
        assert_eq!(state.event_for(None, PM, None), None, "it does not answer");
        assert_eq!(state.event_for(Some(PostgresRole::Replica), PM, None), None, "and does again");
        assert_eq!(state.event_for(None, ProcessState::Gone, None), None);
        assert_eq!(state.event_for(Some(PostgresRole::Replica), PM, None), Some(CallbackEvent::Start));
    }

    #[test]
    fn a_switchover_is_told_as_patroni_tells_it() {
        let mut old = CallbackState::default();
        assert_eq!(old.event_for(Some(PostgresRole::Primary), PM, None), Some(CallbackEvent::Start));
        assert_eq!(old.stopped(true), Some("demoted"));
        assert_eq!(old.stopped(true), None, "its last process ends after the release of the lease");
        assert_eq!(old.event_for(None, ProcessState::Gone, None), None);
        assert_eq!(old.event_for(Some(PostgresRole::Replica), PM, None), Some(CallbackEvent::RoleChange));
        assert_eq!(old.role, Some("replica"));
        let mut new = CallbackState { role: Some("replica"), up: true, restarting: false };
        assert_eq!(new.event_for(Some(PostgresRole::Promoted), PM, None), Some(CallbackEvent::RoleChange));
        assert_eq!(new.event_for(Some(PostgresRole::Primary), PM, None), None);
        assert_eq!(
            new.stopped(false),
            Some("primary"),
            "the lease or the store was lost, or the daemon ends"
        );
    }

    #[test]
    fn a_crashed_primary_is_demoted_with_the_end_of_its_lease() {
        let primary = || CallbackState { role: Some("primary"), up: true, restarting: false };
        let mut state = primary();
        assert_eq!(state.demoted_event(PM, false), None, "it runs");
        assert_eq!(state.event_for(None, ProcessState::Gone, None), None);
        assert_eq!(state.demoted_event(ProcessState::Gone, true), None, "it may be started where it was");
        assert_eq!(state.demoted_event(ProcessState::Gone, false), Some(CallbackEvent::RoleChange));
        assert_eq!((state.role, state.demoted_event(ProcessState::Gone, false)), (Some("demoted"), None));
        assert_eq!(state.event_for(Some(PostgresRole::Replica), PM, None), Some(CallbackEvent::RoleChange));
        let mut state = primary();
        assert_eq!(state.stopped(false), Some("primary"));
        assert_eq!(state.demoted_event(ProcessState::Gone, false), None, "its stop was told");
    }

    #[test]
    fn a_restart_is_one_event() {
        let mut state = CallbackState { role: Some("primary"), up: true, restarting: false };
        let job = restart();
        assert_eq!(state.event_for(None, PM, Some(&job)), None);
        assert_eq!(state.event_for(None, ProcessState::Gone, Some(&job)), None);
        assert_eq!(state.event_for(Some(PostgresRole::Primary), PM, None), Some(CallbackEvent::Restart));
        assert_eq!(state.event_for(Some(PostgresRole::Primary), PM, None), None);
    }

    /// P273, P274: checks the arguments. A new callback kills the previous one and its children,
    /// `on_reload` does not.
    #[tokio::test]
    async fn a_callback_gets_three_words_and_ends_the_one_before() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let script = dir.path().join("callback.sh");
        let body = format!("#!/bin/sh\necho \"$@\" >> {0}\nsleep ${{SLEEP:-600}} & wait\n", log.display());
        std::fs::write(&script, body).unwrap();
        let line = format!("sh {}", script.display());
        let commands =
            ["on_start", "on_role_change", "on_reload"].map(|name| (name.to_owned(), line.clone()));
        let commands = BTreeMap::from(commands);
        let of = CallbackSettings { commands: &commands, scope: "batman", net_admin: false };
        let mut callbacks = Callbacks::default();
        callbacks.notice(&of, Some(PostgresRole::Replica), PM, None);
        callbacks.reloaded(&of);
        let first = Pidfd::open(callbacks.running.as_ref().unwrap().pid).unwrap();
        let heard = async |lines: usize| {
            loop {
                let text = std::fs::read_to_string(&log).unwrap_or_default();
                if text.lines().count() == lines {
                    return text;
                }
                tokio::task::yield_now().await;
            }
        };
        let long = std::time::Duration::from_secs(20);
        tokio::time::timeout(long, heard(2)).await.unwrap();
        callbacks.notice(&of, Some(PostgresRole::Primary), PM, None);
        tokio::time::timeout(long, first.exited()).await.unwrap();
        let text = tokio::time::timeout(long, heard(3)).await.unwrap();
        let mut lines: Vec<&str> = text.lines().collect();
        lines.sort_unstable();
        assert_eq!(
            lines,
            ["on_reload replica batman", "on_role_change primary batman", "on_start replica batman"]
        );
        callbacks.reloading.take().unwrap().end();
        callbacks.running.take().unwrap().end();
        // An event without a command calls nothing.
        callbacks.stopped(&of, false);
        assert!(callbacks.running.is_none());
    }
}
