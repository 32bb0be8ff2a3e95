//! Limits the number of open connections of the REST server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::{AbortHandle, JoinSet};

/// Maximum number of open connections. One more closes the oldest one, so that slow clients cannot
/// block health checks.
const MAX_CONNECTIONS: usize = 512;

/// True once the headers of a request have arrived on the connection.
pub(crate) type Answered = Arc<AtomicBool>;

/// All connections by number. The lowest is the oldest.
#[derive(Default)]
pub(crate) struct OpenConnections {
    tasks: JoinSet<u64>,
    open: BTreeMap<u64, (AbortHandle, Answered)>,
    next: u64,
}

impl OpenConnections {
    /// Adds a connection and serves it. Connections that never sent a whole request are closed
    /// first, so that a load balancer keeps the one on which it checks this node.
    pub(crate) fn admit(
        &mut self,
        connection: impl Future<Output = ()> + Send + 'static,
        answered: Answered,
    ) {
        if self.open.len() >= MAX_CONNECTIONS {
            // The newer half may not have had the time for a request yet.
            let idle = self
                .open
                .iter()
                .take(MAX_CONNECTIONS / 2)
                .find(|(_, (_, answered))| !answered.load(Ordering::Relaxed));
            let oldest = idle.or_else(|| self.open.first_key_value()).map(|(number, _)| *number);
            if let Some((task, _)) = oldest.and_then(|number| self.open.remove(&number)) {
                task.abort();
            }
        }
        self.next += 1;
        let number = self.next;
        let task = self.tasks.spawn(async move {
            connection.await;
            number
        });
        self.open.insert(number, (task, answered));
    }

    /// Waits until a connection has ended. Returns `false` if there is none.
    pub(crate) async fn ended(&mut self) -> bool {
        match self.tasks.join_next().await {
            // Remove its handle, to free the memory. It is gone already if a new connection took its place.
            Some(Ok(number)) => drop(self.open.remove(&number)),
            Some(Err(error)) if error.is_panic() => self.open.retain(|_, (task, _)| !task.is_finished()),
            // It was closed and removed for a new connection.
            Some(Err(_)) => {}
            None => return false,
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn closed_connections_are_forgotten_and_the_oldest_is_evicted() {
        let mut open_connections = OpenConnections::default();
        for _ in 0..MAX_CONNECTIONS * 2 {
            open_connections.admit(ready(()), Answered::default());
            assert!(open_connections.ended().await);
        }
        assert!(open_connections.open.is_empty() && !open_connections.ended().await);

        open_connections.admit(async { panic!("as a fault would") }, Answered::default());
        assert!(open_connections.ended().await && open_connections.open.is_empty());

        open_connections.admit(pending(), Answered::new(true.into()));
        for _ in 0..MAX_CONNECTIONS {
            open_connections.admit(pending(), Answered::default());
        }
        let mut numbers = open_connections.open.keys().copied();
        let useful = MAX_CONNECTIONS as u64 * 2 + 2;
        assert_eq!((numbers.next(), numbers.next()), (Some(useful), Some(useful + 2)));
        assert_eq!(open_connections.open.len(), MAX_CONNECTIONS);
        assert!(open_connections.ended().await, "the oldest was closed");
    }

    /// Otherwise a server that stops would not wait for the other connections.
    #[tokio::test]
    async fn a_connection_that_ended_before_its_eviction_counts_as_ended() {
        let mut open_connections = OpenConnections::default();
        open_connections.admit(ready(()), Answered::default());
        tokio::task::yield_now().await;
        for _ in 0..MAX_CONNECTIONS {
            open_connections.admit(pending(), Answered::default());
        }
        assert!(open_connections.ended().await);
    }

    #[tokio::test]
    async fn a_new_connection_gets_time_for_its_request() {
        let mut open_connections = OpenConnections::default();
        for number in 0..MAX_CONNECTIONS + 2 {
            open_connections.admit(pending(), Answered::new((number < MAX_CONNECTIONS).into()));
        }
        assert!(open_connections.open.contains_key(&(MAX_CONNECTIONS as u64 + 1)));
    }
}
