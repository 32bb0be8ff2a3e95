//! Shares the REST server fairly among its clients: it limits the open connections, and lets the requests of each
//! address take turns. So a client that floods the port delays only itself.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http::{Method, Request};
use tokio::sync::Mutex;
use tokio::task::{AbortHandle, JoinSet};

use crate::routes;

/// Maximum number of open connections. One more closes an old one, so that slow clients cannot
/// block health checks.
const MAX_CONNECTIONS: usize = 512;

/// True once the headers of a request have arrived on the connection.
pub(crate) type Answered = Arc<AtomicBool>;

/// The queues of one address. Health checks have their own, because the load balancer may share its host.
#[derive(Default)]
pub(crate) struct Turns {
    pub(crate) handshakes: Queue,
    health_checks: Queue,
    others: Queue,
}

impl Turns {
    pub(crate) fn of_request<B>(&self, request: &Request<B>) -> &Queue {
        let is_check =
            request.method().is_safe() && routes::find(&Method::GET, request.uri().path()).is_none();
        if is_check { &self.health_checks } else { &self.others }
    }
}

/// Lets one task go on in each round of the runtime.
#[derive(Default)]
pub(crate) struct Queue(Mutex<()>);

impl Queue {
    /// Waits for the tasks before this one, and then until the runtime has looked at all sockets.
    pub(crate) async fn wait(&self) {
        let _turn = self.0.lock().await;
        tokio::task::yield_now().await;
    }
}

#[derive(Default)]
struct Client {
    connections: usize,
    turns: Arc<Turns>,
}

struct OpenConnection {
    address: IpAddr,
    task: AbortHandle,
    answered: Answered,
}

/// All connections by number. The lowest is the oldest.
#[derive(Default)]
pub(crate) struct OpenConnections {
    tasks: JoinSet<u64>,
    open: BTreeMap<u64, OpenConnection>,
    clients: BTreeMap<IpAddr, Client>,
    next: u64,
}

impl OpenConnections {
    /// Returns the queues of an address, for the connection that is admitted next.
    pub(crate) fn turns_of(&mut self, address: IpAddr) -> Arc<Turns> {
        self.clients.entry(address).or_default().turns.clone()
    }

    /// Adds a connection and serves it. If there are too many, the address with the most loses one. Connections that
    /// never sent a whole request are closed first, so that a load balancer keeps the one on which it checks this node.
    pub(crate) fn admit(
        &mut self,
        address: IpAddr,
        connection: impl Future<Output = ()> + Send + 'static,
        answered: Answered,
    ) {
        self.clients.entry(address).or_default().connections += 1;
        let busiest = self.clients.iter().max_by_key(|(_, client)| client.connections);
        if let Some((busiest, client)) = busiest.filter(|_| self.open.len() >= MAX_CONNECTIONS) {
            let mut own = self.open.iter().filter(|(_, open)| open.address == *busiest);
            // The newer half may not have had the time for a request yet.
            let idle = own
                .clone()
                .take(client.connections / 2)
                .find(|(_, open)| !open.answered.load(Ordering::Relaxed));
            if let Some((oldest, _)) = idle.or_else(|| own.next()).or_else(|| self.open.first_key_value()) {
                self.remove(*oldest);
            }
        }
        self.next += 1;
        let number = self.next;
        let task = self.tasks.spawn(async move {
            connection.await;
            number
        });
        self.open.insert(number, OpenConnection { address, task, answered });
    }

    /// Waits until a connection has ended. Returns `false` if there is none.
    pub(crate) async fn ended(&mut self) -> bool {
        match self.tasks.join_next().await {
            // Remove its handle, to free the memory. It is gone already if a new connection took its place.
            Some(Ok(number)) => self.remove(number),
            Some(Err(error)) if error.is_panic() => {
                let finished =
                    self.open.iter().filter(|(_, open)| open.task.is_finished()).map(|(number, _)| *number);
                finished.collect::<Vec<_>>().into_iter().for_each(|number| self.remove(number));
            }
            // It was closed and removed for a new connection.
            Some(Err(_)) => {}
            None => return false,
        }
        true
    }

    fn remove(&mut self, number: u64) {
        let Some(OpenConnection { address, task, .. }) = self.open.remove(&number) else { return };
        task.abort();
        if let Entry::Occupied(mut client) = self.clients.entry(address) {
            client.get_mut().connections -= 1;
            if client.get().connections == 0 {
                client.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    const HOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    #[tokio::test]
    async fn the_address_with_the_most_connections_loses_them() {
        let mut open_connections = OpenConnections::default();
        open_connections.admit([10, 0, 0, 5].into(), pending(), Answered::default());
        for _ in 0..MAX_CONNECTIONS * 2 {
            open_connections.admit(HOST, pending(), Answered::new(true.into()));
        }
        assert!(open_connections.open.contains_key(&1));
    }

    #[tokio::test]
    async fn closed_connections_are_forgotten_and_the_oldest_is_evicted() {
        let mut open_connections = OpenConnections::default();
        for _ in 0..MAX_CONNECTIONS * 2 {
            open_connections.admit(HOST, ready(()), Answered::default());
            assert!(open_connections.ended().await);
        }
        assert!(open_connections.open.is_empty() && !open_connections.ended().await);

        open_connections.admit(HOST, async { panic!("as a fault would") }, Answered::default());
        assert!(open_connections.ended().await && open_connections.open.is_empty());

        open_connections.admit(HOST, pending(), Answered::new(true.into()));
        for _ in 0..MAX_CONNECTIONS {
            open_connections.admit(HOST, pending(), Answered::default());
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
        open_connections.admit(HOST, ready(()), Answered::default());
        tokio::task::yield_now().await;
        for _ in 0..MAX_CONNECTIONS {
            open_connections.admit(HOST, pending(), Answered::default());
        }
        assert!(open_connections.ended().await);
    }

    #[tokio::test]
    async fn a_new_connection_gets_time_for_its_request() {
        let mut open_connections = OpenConnections::default();
        for number in 0..MAX_CONNECTIONS + 2 {
            open_connections.admit(HOST, pending(), Answered::new((number < MAX_CONNECTIONS).into()));
        }
        assert!(open_connections.open.contains_key(&(MAX_CONNECTIONS as u64 + 1)));
    }
}
