//! The simulated fencer. The lease thread sends it each new deadline. At the deadline it kills all
//! Postgres processes. It uses two clocks, and the earlier one counts.

use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::{ProcessState, Task};
use matriarch_dcs::Moment;

use super::World;
use super::injected::InjectedBug;
use super::remote_fencing::SimRemotePort;

/// How long the daemon may run without a fencer.
const NO_FENCER_GRACE: Duration = Duration::from_secs(1);
/// Maximum delay of the fencer, in milliseconds.
const LATENCY: u64 = 40;
/// How much later an injected fault closes the port.
const INJECTED_DELAY: Duration = Duration::from_secs(60);

/// State of a fencer.
#[derive(Debug, Clone, Default)]
pub struct SimFencer {
    /// The last deadline that it received, as true time.
    pub fires: Option<Moment>,
    /// Since when a signal has stopped it.
    pub stopped: Option<Moment>,
    /// True in pause: then it kills nothing, also after the daemon has ended.
    pub paused: bool,
    /// What it answers to standbys.
    pub answering: SimRemotePort,
}

impl World {
    /// Sends a deadline to the fencer. `sent` and `hard` use the host's clock.
    pub(super) fn send_deadline(&mut self, name: &NodeName, sent: Moment, hard: Moment) {
        let now = self.now;
        let late = self.jitter(LATENCY);
        let node = self.node(name);
        let by_clock = node.clock.reaches(hard);
        // The second clock is never slewed. It counts the rest of the time span from now.
        let past = node.clock.shows(now).since(sent);
        let unslowed = now + node.clock.true_span(hard.since(sent).saturating_sub(past));
        if let Some(fencer) = &mut node.fencer {
            fencer.fires = Some(by_clock.min(unslowed) + late);
            node.saved_deadline = Some(hard);
        }
        self.set_firewall(name);
    }

    /// Sets when the kernel closes the port of Postgres. In pause there is no firewall.
    fn set_firewall(&mut self, name: &NodeName) {
        let extra =
            if self.planted == Some(InjectedBug::PortStaysOpen) { INJECTED_DELAY } else { Duration::ZERO };
        let node = self.node(name);
        let pause = node.daemon.as_ref().is_none_or(|daemon| daemon.settings.pause);
        if let Some(fencer) = node.fencer.as_ref().filter(|fencer| fencer.stopped.is_none()) {
            node.port_closes = fencer.fires.filter(|_| !pause).map(|fires| fires + extra);
        }
    }

    /// Shortens the fencer's deadline to `hard` at the latest, counted from `sent`.
    pub(super) fn shorten_deadline(&mut self, name: &NodeName, sent: Moment, hard: Moment) {
        let before = self.nodes[name].fencer.as_ref().and_then(|fencer| fencer.fires);
        let saved = self.nodes[name].saved_deadline;
        self.send_deadline(name, sent, hard);
        self.node(name).saved_deadline = saved.min(Some(hard));
        if let Some(fencer) = &mut self.node(name).fencer {
            fencer.fires = fencer.fires.min(before);
        }
        self.set_firewall(name);
    }

    /// Kills the Postgres processes if the deadline has come.
    pub(super) fn fence(&mut self, name: &NodeName) {
        let now = self.now;
        let node = self.node(name);
        let told = node.daemon.as_ref().map(|daemon| daemon.settings.pause);
        let Some(fencer) = node.fencer.as_mut().filter(|fencer| fencer.stopped.is_none()) else {
            return;
        };
        fencer.paused = told.unwrap_or(fencer.paused);
        if fencer.fires.is_none_or(|fires| fires > now) {
            return;
        }
        fencer.fires = None;
        if !fencer.paused
            && self.planted != Some(InjectedBug::LeaseForEver)
            && self.planted != Some(InjectedBug::NoFencer)
        {
            self.kill_instance(name, "the fencer");
            self.note_fenced(name);
        }
    }

    /// Kills all Postgres processes of this host.
    pub(super) fn kill_instance(&mut self, name: &NodeName, who: &str) {
        self.note_change();
        let node = self.node(name);
        // A promotion may continue although the daemon has died.
        let promoting = node.server.promotes.is_some()
            || node.daemon.as_ref().and_then(|daemon| daemon.job.as_ref()).is_some_and(|(job, _)| {
                matches!(
                    job.task,
                    Task::Promote { .. } | Task::RestartInPlace { .. } | Task::FirstStart { .. }
                )
            });
        let local = self.nodes[name].clock.shows(self.now);
        if promoting && self.planted == Some(InjectedBug::ProofSkipped) {
            return;
        }
        let server = &mut self.node(name).server;
        if promoting {
            server.faults.start_error = Some("it was killed at the hard deadline".to_owned());
        }
        if (server.writable() || promoting) && server.process != ProcessState::Gone {
            server.crash(ProcessState::Gone);
            server.crashed = Some(local);
            self.say(name.as_str(), &format!("({who} kills the instance at the hard deadline)"));
        }
    }

    /// Starts a new fencer.
    pub(super) fn new_fencer(&mut self, name: &NodeName) {
        let held = self.nodes[name].daemon.as_ref().and_then(|daemon| daemon.lease.held);
        self.node(name).fencer = Some(SimFencer::default());
        if let Some(daemon) = &mut self.node(name).daemon {
            daemon.asking.lose_fencer();
        }
        if let Some(held) = held {
            let local = self.clock(name);
            self.send_deadline(name, local, held.hard);
        }
    }

    /// Returns the time of the host's clock.
    pub(super) fn clock(&self, name: &NodeName) -> Moment {
        self.nodes[name].clock.shows(self.now)
    }

    /// Replaces a fencer that has ended or has not answered for a second.
    pub(super) fn supervise_fencer(&mut self, name: &NodeName) {
        let now = self.now;
        let node = &self.nodes[name];
        let gone = match &node.fencer {
            None => true,
            Some(fencer) => fencer.stopped.is_some_and(|since| now.since(since) >= NO_FENCER_GRACE),
        };
        if gone && !node.faults.unfenceable {
            self.new_fencer(name);
        }
    }

    /// Returns why this node must not lead if it has no fencer.
    pub(super) fn withheld_for_want_of_a_fencer(&mut self, name: &NodeName) -> Option<String> {
        let span = self.time_without_fencer(name).filter(|_| self.planted != Some(InjectedBug::NoFencer))?;
        (span >= NO_FENCER_GRACE).then(|| "there is no fencer".to_owned())
    }

    /// Returns how long the daemon has had no working fencer.
    pub(super) fn time_without_fencer(&mut self, name: &NodeName) -> Option<Duration> {
        let now = self.now;
        let alive = self.nodes[name].fencer.as_ref().is_some_and(|fencer| fencer.stopped.is_none());
        let daemon = self.daemon(name);
        if alive {
            daemon.lease.unguarded = None;
            return None;
        }
        Some(now.since(*daemon.lease.unguarded.get_or_insert(now)))
    }
}
