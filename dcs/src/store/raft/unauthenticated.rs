//! Limits the number of connections that have not authenticated yet. Above the limit, closes the
//! oldest connection of the address that has the most.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::task::AbortHandle;

use crate::client_network;

/// Maximum number of these connections.
const MAX_CONNECTIONS: usize = 128;

/// The connections that have not authenticated yet. Clones share the list.
#[derive(Debug, Clone, Default)]
pub(crate) struct UnauthenticatedConnections(Arc<Mutex<UnauthenticatedList>>);

#[derive(Debug, Default)]
struct UnauthenticatedList {
    /// By number; the lowest is the oldest.
    open: BTreeMap<u64, (IpAddr, AbortHandle)>,
    next: u64,
}

impl UnauthenticatedConnections {
    fn waiting(&self) -> MutexGuard<'_, UnauthenticatedList> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number for the next connection.
    pub fn number(&self) -> u64 {
        let mut waiting = self.waiting();
        waiting.next += 1;
        waiting.next
    }

    /// Adds a connection that `task` serves. If the limit is exceeded, closes another one and
    /// returns its address.
    pub fn enter(&self, number: u64, from: IpAddr, task: AbortHandle) -> Option<IpAddr> {
        let mut waiting = self.waiting();
        waiting.open.insert(number, (client_network(from), task));
        if waiting.open.len() <= MAX_CONNECTIONS {
            return None;
        }
        let mut count: BTreeMap<IpAddr, usize> = BTreeMap::new();
        waiting.open.values().for_each(|(from, _)| *count.entry(*from).or_default() += 1);
        let busiest = count.into_iter().max_by_key(|(_, count)| *count)?.0;
        let oldest =
            waiting.open.iter().find(|(_, (from, _))| *from == busiest).map(|(number, _)| *number)?;
        let (from, task) = waiting.open.remove(&oldest)?;
        task.abort();
        Some(from)
    }

    /// Removes a connection that has authenticated or ended.
    pub fn leave(&self, number: u64) {
        self.waiting().open.remove(&number);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn the_host_with_most_connections_is_evicted() {
        let (newcomers, mut tasks) = (UnauthenticatedConnections::default(), JoinSet::new());
        let mut enter = |from: &str| {
            let number = newcomers.number();
            (number, newcomers.enter(number, from.parse().unwrap(), tasks.spawn(pending::<()>())))
        };
        let (member, none) = enter("10.0.0.1");
        assert_eq!(none, None);
        // One host with many addresses.
        for n in 0..1000 {
            let ended = enter(&format!("2001:db8::{n:x}")).1;
            assert_eq!(ended.is_some(), n >= MAX_CONNECTIONS - 1, "{n}");
            assert!(ended.is_none_or(|ended| ended.is_ipv6()));
        }
        // An IPv4 address in IPv6 notation counts as IPv4.
        assert!(enter("::ffff:10.0.0.7").1.unwrap().is_ipv6());
        assert!(newcomers.waiting().open.contains_key(&member));
        newcomers.leave(member);
        assert_eq!(newcomers.waiting().open.len(), MAX_CONNECTIONS - 1);
    }
}
