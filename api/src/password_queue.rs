//! Checks the passwords of users one after the other, because each check needs much memory. This
//! also slows down attackers.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use matriarch_config::PasswordHash;
use matriarch_dcs::client_network;

use crate::access::AccessDenied;
use crate::identity;

/// Maximum number of passwords that wait to be checked: in total, and per client.
const MAX_WAITING: usize = 32;
const MAX_PER_CLIENT: usize = 8;

/// The queue of password checks. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct PasswordQueue {
    one_at_a_time: Arc<tokio::sync::Mutex<()>>,
    waiting: WaitingClients,
}

/// The clients that wait.
type WaitingClients = Arc<Mutex<Vec<IpAddr>>>;

/// A place in the queue. It becomes free when this is dropped.
struct QueuePlace(WaitingClients, IpAddr);

impl PasswordQueue {
    /// Checks a password. If none is configured, returns false after the same time.
    pub(crate) async fn check_password(
        &self,
        password: &str,
        known: Option<&PasswordHash>,
        address: IpAddr,
    ) -> Result<bool, AccessDenied> {
        let place = self.enter(client_network(address)).ok_or(AccessDenied::Busy)?;
        let locked = Arc::clone(&self.one_at_a_time).lock_owned().await;
        let (password, hash) = (password.to_owned(), known.cloned().unwrap_or_else(identity::of_no_password));
        // This is slow, so use another thread. Health checks are answered meanwhile. The thread keeps
        // the lock, because it goes on if the client closes the connection.
        let is_valid = tokio::task::spawn_blocking(move || {
            let is_valid = identity::matches_password(&password, &hash);
            drop((locked, place));
            is_valid
        });
        Ok(is_valid.await.unwrap_or(false) && known.is_some())
    }

    /// Takes a place in the queue. A client's first request always gets one, so others cannot block it.
    fn enter(&self, client: IpAddr) -> Option<QueuePlace> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let of_client = waiting.iter().filter(|other| **other == client).count();
        if of_client >= MAX_PER_CLIENT || (of_client > 0 && waiting.len() >= MAX_WAITING) {
            return None;
        }
        waiting.push(client);
        Some(QueuePlace(Arc::clone(&self.waiting), client))
    }
}

impl Drop for QueuePlace {
    fn drop(&mut self) {
        let mut waiting = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(at) = waiting.iter().position(|client| *client == self.1) {
            waiting.swap_remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures::FutureExt;

    use super::*;

    /// The only thread for slow work is busy, so the first check cannot begin. Each client leaves at
    /// once.
    #[test]
    fn clients_that_leave_start_no_second_check() {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        let queue = PasswordQueue::default();
        let check =
            |from: u8| queue.check_password("guess", None, IpAddr::from([10, 0, 0, from])).now_or_never();
        runtime.block_on(async {
            let (release, wait) = mpsc::channel::<()>();
            let busy = tokio::task::spawn_blocking(move || wait.recv());
            for from in 0..20 {
                assert_eq!(check(from), None);
                assert!(queue.one_at_a_time.try_lock().is_err(), "the check of client {from} is not over");
            }
            assert_eq!(queue.waiting.lock().unwrap().len(), 1, "only the first has begun");
            release.send(()).unwrap();
            busy.await.unwrap().unwrap();
            drop(queue.one_at_a_time.lock().await);
        });
    }

    #[test]
    fn one_host_keeps_out_no_other() {
        let queue = PasswordQueue::default();
        let enter = |address: &str| queue.enter(client_network(address.parse().unwrap()));
        // A single host can have all these addresses.
        let places: Vec<_> = (0..100).filter_map(|n| enter(&format!("2001:db8::{n:x}"))).collect();
        assert_eq!(places.len(), MAX_PER_CLIENT);
        let hosts = (0..3).flat_map(|host| (0..MAX_PER_CLIENT).map(move |_| format!("10.0.0.{host}")));
        let more: Vec<_> = hosts.filter_map(|host| enter(&host)).collect();
        assert_eq!(places.len() + more.len(), MAX_WAITING);
        assert!(enter("10.0.0.0").is_none());
        assert!(enter("10.9.9.9").is_some(), "an operator from another host");
        drop((places, more));
        assert!(queue.waiting.lock().unwrap().is_empty());
    }
}
