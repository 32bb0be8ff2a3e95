//! Counts the wrong passwords of each client, so that a client cannot try many in a short time.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use matriarch_dcs::{Moment, client_network};

/// Maximum number of wrong passwords of one client within [`PERIOD`].
const MAX_FAILURES: u32 = 20;
/// After this time, a client may try again. `Retry-After` in `response.rs` has the same value.
const PERIOD: Duration = Duration::from_secs(60);
/// Maximum number of clients that are remembered. One more replaces the oldest, to limit the memory.
const MAX_CLIENTS: usize = 1024;

/// The time of the first wrong password of each client, and their number.
#[derive(Debug, Default)]
pub(crate) struct FailedLogins(BTreeMap<IpAddr, (Moment, u32)>);

impl FailedLogins {
    /// True if this client must wait.
    pub(crate) fn are_too_many(&self, client: IpAddr, now: Moment) -> bool {
        let known = self.0.get(&client_network(client));
        known.is_some_and(|(since, count)| *count >= MAX_FAILURES && now.since(*since) < PERIOD)
    }

    /// Counts a wrong password.
    pub(crate) fn add(&mut self, client: IpAddr, now: Moment) {
        let client = client_network(client);
        self.0.retain(|_, (since, _)| now.since(*since) < PERIOD);
        if self.0.len() >= MAX_CLIENTS && !self.0.contains_key(&client) {
            let oldest = self.0.iter().min_by_key(|(_, (since, _))| *since).map(|(client, _)| *client);
            oldest.and_then(|oldest| self.0.remove(&oldest));
        }
        self.0.entry(client).or_insert((now, 0)).1 += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_waits_a_minute_and_no_other() {
        let (mut failed_logins, now) = (FailedLogins::default(), Moment::now());
        let [one, other] = [1, 2].map(|last| IpAddr::from([10, 0, 0, last]));
        for _ in 0..MAX_FAILURES {
            assert!(!failed_logins.are_too_many(one, now));
            failed_logins.add(one, now);
        }
        assert!(failed_logins.are_too_many(one, now) && !failed_logins.are_too_many(other, now));
        assert!(!failed_logins.are_too_many(one, now + PERIOD));
    }
}
