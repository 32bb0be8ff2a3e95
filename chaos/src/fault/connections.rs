//! Opens many sessions on one Postgres at once, as an application without a pool does after its restart.
//! A client that is refused tries again, so the server stays busy with logins.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::task::JoinSet;

use crate::cluster::net::POSTGRES;
use crate::cluster::sql::SqlSession;
use crate::cluster::wait::until;
use crate::fault::{FaultRepair, FaultedCluster, InjectedFault, host};

/// Timeout of one login.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause of a client after it was refused.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The open files that the harness needs for its other work.
const OTHER_FILES: u64 = 512;

/// Starts this number of clients. They run until the fault ends.
///
/// # Errors
/// If this process may not open that many files, or if no client could log in.
pub async fn open(faulted: &FaultedCluster, node: u8, count: u16) -> anyhow::Result<InjectedFault> {
    let (needed, maximum) = (u64::from(count) + OTHER_FILES, getrlimit(Resource::Nofile).maximum);
    anyhow::ensure!(
        maximum.is_none_or(|maximum| maximum >= needed),
        "{count} connections need {needed} open files: raise the limit that ulimit -Hn shows"
    );
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let server = SocketAddr::from((faulted.cluster.net().front(host(node).number()), POSTGRES));
    let (mut clients, sessions) = (JoinSet::new(), Arc::new(AtomicUsize::new(0)));
    for _ in 0..count {
        clients.spawn(hold_session(server, Arc::clone(&sessions)));
    }
    let has_session = async || Ok((sessions.load(Ordering::Relaxed) > 0).then_some(()));
    until(LOGIN_TIMEOUT, "a session of the new clients", has_session).await?;
    let words = format!("{count} clients connect to {}", faulted.node(node)?.name);
    Ok(InjectedFault::hit(node, words, FaultRepair::EndClients(clients)))
}

async fn hold_session(server: SocketAddr, sessions: Arc<AtomicUsize>) {
    loop {
        if let Ok(_session) = SqlSession::open(server, LOGIN_TIMEOUT).await {
            sessions.fetch_add(1, Ordering::Relaxed);
            return std::future::pending().await;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
