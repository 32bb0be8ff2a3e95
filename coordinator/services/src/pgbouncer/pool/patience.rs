//! Decides when a pool closes its port, because its daemon has not read the catalog of a primary.
//!
//! PgBouncer admits clients even without a server, so a driver would never try its next host. But during a failover no
//! host is better, and clients should wait.

use std::time::Duration;

use matriarch_dcs::{Epoch, Moment};

/// How long the pool stays open on a member that reaches neither the primary nor the store.
const CUT_OFF_TIMEOUT: Duration = Duration::from_secs(3);
/// The time to notice that a lease or a pause has ended.
const MARGIN: Duration = Duration::from_secs(5);

/// Why the catalog was not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Doubt {
    /// This member reaches neither a primary nor the store.
    CutOff,
    /// The store says that the leader of this epoch serves clients, but this member reaches no primary there.
    Unreached(Epoch),
    /// No member serves clients now, or the primary has not given its catalog.
    Unserved,
}

/// For how long the pool has served without that proof.
#[derive(Debug)]
pub struct Patience {
    /// The last proof, or the start of the daemon.
    proven_at: Moment,
    /// The present doubt, and since when it holds.
    doubt: Option<(Doubt, Moment)>,
    is_over: bool,
}

impl Patience {
    pub fn new(now: Moment) -> Self {
        Self { proven_at: now, doubt: None, is_over: false }
    }

    /// Notes a try without success. A leader that is still in the store after `ttl` has renewed its lease, so other
    /// members reach it.
    pub fn note(&mut self, doubt: Doubt, now: Moment, ttl: Duration, pause_timeout: Duration) {
        self.doubt.take_if(|(known, _)| *known != doubt);
        let lasts = now.since(self.doubt.get_or_insert((doubt, now)).1);
        self.is_over |= now.since(self.proven_at) >= pause_timeout + MARGIN
            || match doubt {
                Doubt::CutOff => lasts >= CUT_OFF_TIMEOUT,
                Doubt::Unreached(_) => lasts >= ttl + MARGIN,
                Doubt::Unserved => false,
            };
    }

    /// True if the last try has succeeded.
    pub fn is_proven(&self) -> bool {
        self.doubt.is_none()
    }

    /// Returns why the port must stay closed until the next proof.
    pub fn reason_to_close(&self) -> Option<&'static str> {
        Some(match self.doubt.filter(|_| self.is_over)?.0 {
            Doubt::CutOff => "this member reaches neither the primary nor the store",
            Doubt::Unreached(_) => "this member does not reach the primary",
            Doubt::Unserved => "no primary has told its roles within pgbouncer.pause_timeout",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds in which the port is closed, if each of the first 100 has this doubt.
    fn closed(doubt: impl Fn(u64) -> Doubt) -> Vec<u64> {
        let (mut patience, seconds) = (Patience::new(Moment::default()), Duration::from_secs);
        let is_closed = |second: &u64| {
            patience.note(doubt(*second), Moment::default() + seconds(*second), seconds(10), seconds(60));
            patience.reason_to_close().is_some()
        };
        (0..100).filter(is_closed).collect()
    }

    #[test]
    fn clients_wait_for_a_failover_but_not_for_one_member() {
        let from = |second: u64| (second..100).collect::<Vec<_>>();
        assert_eq!(closed(|at| if at < 5 { Doubt::CutOff } else { Doubt::Unserved }), from(3));
        assert_eq!(closed(|_| Doubt::Unreached(Epoch(1))), from(15));
        let slow_failover = |at| match at {
            0..2 => Doubt::CutOff,
            2..12 => Doubt::Unreached(Epoch(1)),
            12..20 => Doubt::Unreached(Epoch(2)),
            _ => Doubt::Unserved,
        };
        assert_eq!(closed(slow_failover), from(65));
    }
}
