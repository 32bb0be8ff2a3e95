//! How long statements wait for the check of files that may have changed unseen.
//!
//! The election does not wait as long (`schedule.rs`), because the others can often judge only a member that leads.

use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::CHECK_WAIT;
use matriarch_dcs::{ClusterView, Moment, PostgresState};

/// How long a check after a crash may stand still while other members run or start.
const STALL_LIMIT: Duration = Duration::from_secs(300);
/// A primary that has served for this long without a check does not stop its clients for one.
const SERVED_TIME: Duration = Duration::from_secs(60);

/// Whether another member can judge the files of this one, from the least to the most likely.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Judges {
    /// The cluster has no other member.
    None,
    /// The others are down, refuse the login, or have another history.
    Absent,
    /// Another server runs or starts.
    Expected,
}

impl Judges {
    /// Reads the records. After a power loss, only the sync record may still name the other members.
    pub fn of(view: Option<&ClusterView>, me: &NodeName) -> Self {
        let Some(view) = view else { return Self::Absent };
        let others = || view.members.iter().filter(|(name, _)| *name != me).map(|(_, member)| member);
        let coming = [PostgresState::Running, PostgresState::Starting, PostgresState::Restarting];
        let is_named = view.sync.as_ref().is_some_and(|sync| {
            let mut names = sync.value.standbys.iter().chain(&sync.value.leader);
            names.any(|name| !name.eq_ignore_ascii_case(me.as_str()))
        });
        if others().any(|member| coming.iter().any(|state| member.state == *state)) {
            Self::Expected
        } else if is_named || others().next().is_some() {
            Self::Absent
        } else {
            Self::None
        }
    }
}

/// A check that statements should wait for.
#[derive(Debug, Clone, Copy)]
pub(super) struct PendingCheck {
    /// False if the files are as a clean shutdown has left them.
    pub is_after_crash: bool,
    /// When it last got on.
    pub progress_at: Moment,
    pub judges: Judges,
}

/// Holds statements back while a check is pending and can be expected to end.
#[derive(Debug, Default)]
pub(super) struct Hold {
    /// Since when a check is pending on a server that accepts connections.
    pending_since: Option<Moment>,
    /// When a judge was last expected after a crash.
    expected_at: Moment,
    /// Since when the server is a primary that runs statements.
    serving_since: Option<Moment>,
    is_holding: bool,
}

impl Hold {
    /// Notes the check of a server that accepts no connections. The wait begins when it does.
    pub(super) fn while_down(&mut self, is_pending: bool) {
        *self = Self { is_holding: is_pending, ..Self::default() };
    }

    /// Notes the check of a running server.
    pub(super) fn update(&mut self, now: Moment, check: Option<PendingCheck>, is_primary: bool) {
        self.pending_since = check.map(|_| self.pending_since.unwrap_or(now));
        self.is_holding = check.zip(self.pending_since).is_some_and(|(check, since)| {
            if check.is_after_crash && check.judges == Judges::Expected {
                self.expected_at = now;
            }
            let progress_at = check.progress_at.max(since);
            check.judges != Judges::None
                && now.since(progress_at) < STALL_LIMIT
                && now.since(progress_at.max(self.expected_at)) < CHECK_WAIT
                && self.serving_since.is_none_or(|since| now.since(since) < SERVED_TIME)
        });
        self.serving_since = (is_primary && !self.is_holding).then(|| self.serving_since.unwrap_or(now));
    }

    pub(super) fn is_holding(&self) -> bool {
        self.is_holding
    }

    /// True if statements have waited for too long.
    pub(super) fn is_long(&self, now: Moment) -> bool {
        self.is_holding && self.pending_since.is_some_and(|since| now.since(since) > CHECK_WAIT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment::default() + Duration::from_secs(1000 + seconds)
    }

    /// Returns the seconds of the first 1000 in which a check that never gets on holds statements.
    fn held(is_after_crash: bool, is_primary: bool, judges: impl Fn(u64) -> Judges) -> Vec<u64> {
        let mut hold = Hold::default();
        let is_held = |second: &u64| {
            let check =
                PendingCheck { is_after_crash, progress_at: Moment::default(), judges: judges(*second) };
            hold.update(at(*second), Some(check), is_primary);
            hold.is_holding()
        };
        (0..1000).filter(is_held).collect()
    }

    #[test]
    fn each_wait_has_its_deadline() {
        for is_primary in [false, true] {
            assert_eq!(held(true, is_primary, |_| Judges::Expected), Vec::from_iter(0..300));
            assert_eq!(held(true, is_primary, |_| Judges::Absent), Vec::from_iter(0..15));
            assert_eq!(held(false, is_primary, |_| Judges::Expected), Vec::from_iter(0..15));
            assert_eq!(held(true, is_primary, |_| Judges::None), Vec::from_iter(0..0));
        }
    }

    #[test]
    fn a_late_judge_stops_a_standby_again_but_no_primary_that_has_long_served() {
        let late = |second| if second < 100 { Judges::Absent } else { Judges::Expected };
        assert_eq!(held(true, false, late), Vec::from_iter((0..15).chain(100..300)));
        assert_eq!(held(true, true, late), Vec::from_iter(0..15));
        let soon = |second| if second < 30 { Judges::Absent } else { Judges::Expected };
        assert_eq!(held(true, true, soon), Vec::from_iter((0..15).chain(30..300)));
    }

    #[test]
    fn a_scan_that_gets_on_is_awaited_to_its_end() {
        let mut hold = Hold::default();
        for second in 0..5000 {
            let check = PendingCheck {
                is_after_crash: true,
                progress_at: at(second / 60 * 60),
                judges: Judges::Expected,
            };
            hold.update(at(second), Some(check), true);
            assert!(hold.is_holding());
            assert_eq!(hold.is_long(at(second)), second > 15);
        }
        hold.update(at(5000), None, true);
        assert!(!hold.is_holding());
    }
}
