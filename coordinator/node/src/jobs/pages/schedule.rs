//! When the files are compared with those of the other members, and how long the election waits for that.

use std::time::Duration;

use matriarch_core::CHECK_WAIT;
use matriarch_dcs::Moment;

use super::hold::Judges;

/// How long a server that has just started waits for a member to compare with.
const PEER_WAIT: Duration = Duration::from_secs(2);
/// Time between two comparisons while files differ.
const INTERVAL: Duration = Duration::from_secs(60);
/// The longest pause after comparisons without a result.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(600);
/// The same while statements wait.
const HELD_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Any client can cause an error. So the next comparison waits for this time, and for 20 times its own.
const MIN_PAUSE: Duration = Duration::from_secs(10);
const PAUSE_FACTOR: u32 = 20;

/// When the next comparison is due.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ComparisonSchedule {
    due: Option<Moment>,
    /// How many comparisons in a row had no result.
    failures: u32,
    /// Until then a comparison without a result is tried again at once.
    hurry_until: Moment,
    /// An error of a client begins none before this time.
    rested_at: Moment,
    /// True until the first result after the server was down without this daemon.
    pub is_after_boot: bool,
    /// True until the first result after that, or after a new copy.
    pub is_awaited: bool,
    /// True if each member that runs has refused the last login, or has another history.
    pub is_refused: bool,
}

impl ComparisonSchedule {
    pub(super) fn request(&mut self) {
        (self.due, self.failures) = (Some(Moment::now()), 0);
    }

    pub(super) fn request_after_error(&mut self) {
        self.due = Some(self.due.map_or(self.rested_at, |due| due.min(self.rested_at)));
    }

    /// Shortens the pause before the next try, because statements wait.
    pub(super) fn hasten(&mut self) {
        self.due = self.due.map(|due| due.min(Moment::now() + HELD_RETRY_DELAY));
    }

    pub(super) fn is_due(&self) -> bool {
        self.due.is_some_and(|due| Moment::now() >= due)
    }

    /// True if the last comparison had no result.
    pub(super) fn has_failed(&self) -> bool {
        self.failures > 0
    }

    pub(super) fn postpone(&mut self) {
        let now = Moment::now();
        if now < self.hurry_until {
            return;
        }
        self.due = Some(now + Duration::from_secs(1 << self.failures.min(10)).min(MAX_RETRY_DELAY));
        (self.failures, self.rested_at) = (self.failures + 1, now + MIN_PAUSE);
    }

    pub(super) fn finish(&mut self, took: Duration, has_found_damage: bool) {
        let now = Moment::now();
        let (due, rested_at) =
            (has_found_damage.then(|| now + INTERVAL), now + MIN_PAUSE.max(took * PAUSE_FACTOR));
        *self = Self { due, rested_at, ..Self::default() };
    }
}

/// What a comparison depends on. After each change it gets another chance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Situation {
    /// The PID of the postmaster.
    pub postmaster: u32,
    /// True if it is a primary.
    pub is_primary: bool,
    /// How many other members run.
    pub peers: usize,
    /// True if the cluster has no other member.
    pub is_alone: bool,
    /// What the records say about the other members.
    pub judges: Judges,
    /// True if it is a primary, and could hand over to a fit member.
    pub has_successor: bool,
    /// True if it is a primary, and another member will be fit when its scan has ended.
    pub awaits_successor: bool,
    /// True if a member holds the leader lease.
    pub has_leader: bool,
    /// True if that member has found damage. With two members, it may be here.
    pub is_leader_damaged: bool,
}

/// Holds statements and the election back until files that may have changed unseen are checked.
#[derive(Debug, Default)]
pub(super) struct Gate {
    /// `None` while the server accepts no connections.
    situation: Option<Situation>,
    /// When the server or its situation last changed.
    since: Moment,
    /// True if a primary has served without a result. A later one is no reason to stop its clients.
    has_given_up: bool,
}

impl Gate {
    /// Notes the situation, and returns true if the server or its role is new.
    pub(super) fn update(&mut self, now: Option<Situation>, schedule: &mut ComparisonSchedule) -> bool {
        let before = std::mem::replace(&mut self.situation, now);
        let Some(now) = now.filter(|now| Some(*now) != before) else { return false };
        let is_new_server = before.is_none_or(|before| before.postmaster != now.postmaster);
        let is_new = is_new_server || before.is_some_and(|before| before.is_primary != now.is_primary);
        let has_news = before.is_some_and(|before| {
            (now.is_leader_damaged && !before.is_leader_damaged)
                || (schedule.due.is_some() && now.peers >= before.peers)
        });
        if is_new_server || has_news {
            schedule.request();
        }
        if is_new || before.is_some_and(|before| before.peers == 0 && now.peers > 0) {
            self.since = Moment::now();
            if schedule.is_awaited && !self.has_given_up && !now.is_alone {
                schedule.hurry_until = self.since + PEER_WAIT;
            }
        }
        is_new
    }

    /// True while statements may still wait for this server in its present role.
    pub(super) fn is_early(&self) -> bool {
        self.situation.is_some() && Moment::now().since(self.since) < CHECK_WAIT
    }

    pub(super) fn awaits_successor(&self) -> bool {
        self.situation.is_some_and(|it| it.awaits_successor)
    }

    /// True if the cluster had a leader, and has none in this situation.
    pub(super) fn loses_leader(&self, now: Option<Situation>) -> bool {
        self.situation.is_some_and(|before| before.has_leader) && now.is_some_and(|now| !now.has_leader)
    }

    /// True while statements and the election wait. `is_scanning` is true during a scan that they wait for.
    pub(super) fn is_closed(&mut self, schedule: &ComparisonSchedule, is_scanning: bool) -> bool {
        if !schedule.is_awaited && !is_scanning {
            self.has_given_up = false;
            return false;
        }
        let Some(situation) = self.situation else { return !self.has_given_up };
        let is_working = is_scanning || !(schedule.has_failed() || situation.is_alone);
        let is_closed = !self.has_given_up && is_working && self.is_early();
        self.has_given_up |= !is_closed && situation.is_primary;
        is_closed
    }
}
