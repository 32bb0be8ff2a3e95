//! Notes which HAProxy checks this member. One that checks only the others cannot reach this one when it leads.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use http::header::USER_AGENT;
use http::request::Parts;
use matriarch_dcs::Moment;

/// A proxy without a check in this time is forgotten. Patroni's example file checks every 3 s.
const FORGET_DELAY: Duration = Duration::from_secs(15);
const MAX_PROXIES: usize = 32;

/// The time of the last check, by the address of each proxy.
#[derive(Debug, Default)]
pub(crate) struct Proxies(Mutex<BTreeMap<IpAddr, Moment>>);

impl Proxies {
    /// Notes a health check if it looks like one of HAProxy: HTTP/1.0, without a `User-Agent`.
    pub(crate) fn note_check(&self, from: IpAddr, request: &Parts, now: Moment) {
        if request.version == http::Version::HTTP_10 && !request.headers.contains_key(USER_AGENT) {
            let (mut known, from) =
                (self.0.lock().unwrap_or_else(PoisonError::into_inner), from.to_canonical());
            known.retain(|other, at| *other != from && now.since(*at) < FORGET_DELAY);
            if known.len() < MAX_PROXIES {
                known.insert(from, now);
            }
        }
    }

    /// Returns a name for each proxy, such as `HAProxy at 10.0.0.21`.
    pub(crate) fn names(&self, now: Moment) -> Vec<String> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known
            .iter()
            .filter(|(_, at)| now.since(**at) < FORGET_DELAY)
            .map(|(from, _)| from.to_string())
            .collect()
    }
}
