//! Notices on the other members that the host of the leader is gone. Then PgBouncer's clients wait for
//! the next leader, because PgBouncer disconnects them while the old one refuses its logins.

use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::WatchedView;
use matriarch_dcs::url::rest_address;
use matriarch_member::pgbouncer::{LeaderLoss, PgBouncerState};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// A connection to the leader's daemon stays open for this time, because it ends with the daemon.
const DAEMON_CONNECTION_TIME: Duration = Duration::from_millis(500);
/// The same for the first one to its Postgres, if the daemon does not answer. It is short, because a shutdown of
/// Postgres waits for this connection.
const FIRST_POSTGRES_CONNECTION_TIME: Duration = Duration::from_millis(200);
/// Later ones grow to this time, because each one starts a process there.
const MAX_POSTGRES_CONNECTION_TIME: Duration = Duration::from_secs(5);
/// Time limit for a new connection, and for its end.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause after a connection that was closed at once.
const RECONNECT_DELAY: Duration = Duration::from_millis(5);

/// The leader that is watched.
#[derive(Debug, Clone, PartialEq, Eq)]
struct WatchedLeader {
    leader: NodeName,
    rest: (String, u16),
    postgres: (String, u16),
}

/// The result of a connection attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConnectionResult {
    Open,
    /// The kernel has accepted it, but the process does not react.
    Frozen,
    Closed,
    Refused,
    Silent,
}

/// Notes in `state` whether another member leads and is lost. Runs until the store is closed.
pub async fn watch_leader(mut seen: watch::Receiver<WatchedView>, state: watch::Sender<PgBouncerState>) {
    let mut target = None;
    loop {
        target = next_target(&seen.borrow_and_update(), &state.borrow(), target);
        set_loss(&state, None);
        let watched = async {
            match &target {
                Some(target) => follow(target, &state).await,
                None => std::future::pending().await,
            }
        };
        let leader_changed = async {
            while seen.changed().await.is_ok() {
                if next_target(&seen.borrow_and_update(), &state.borrow(), target.clone()) != target {
                    return true;
                }
            }
            false
        };
        tokio::select! {
            () = watched => {}
            is_open = leader_changed => if !is_open { return },
        }
    }
}

/// Returns the leader, if that is another member. While there is none, returns the last leader.
fn next_target(
    seen: &WatchedView,
    state: &PgBouncerState,
    last: Option<WatchedLeader>,
) -> Option<WatchedLeader> {
    let Some(view) = seen.view.as_ref() else { return last };
    let Some(leader) = view.leader.as_ref().map(|key| key.name.clone()) else { return last };
    let member = view.members.get(&leader)?;
    let is_other = state.me.as_ref().is_some_and(|(me, _)| *me != leader);
    let rest = rest_address(member.api_url.as_deref()?)?;
    let postgres = member.postgres_address()?;
    is_other.then_some(WatchedLeader { leader, rest, postgres })
}

fn set_loss(state: &watch::Sender<PgBouncerState>, loss: Option<LeaderLoss>) {
    state.send_if_modified(|state| std::mem::replace(&mut state.loss, loss) != loss);
}

async fn follow(target: &WatchedLeader, state: &watch::Sender<PgBouncerState>) {
    loop {
        let loss = wait_for_loss(target).await;
        set_loss(state, Some(loss));
        while matches!(
            probe(&target.postgres, DAEMON_CONNECTION_TIME).await,
            ConnectionResult::Refused | ConnectionResult::Silent
        ) {
            sleep(DAEMON_CONNECTION_TIME).await;
        }
        set_loss(state, None);
    }
}

/// Returns when the daemon of the leader does not answer, and its Postgres accepts no connection. If
/// only the daemon has ended, Postgres takes writes until the end of the lease.
async fn wait_for_loss(target: &WatchedLeader) -> LeaderLoss {
    let mut hold_time = FIRST_POSTGRES_CONNECTION_TIME;
    loop {
        if probe(&target.rest, DAEMON_CONNECTION_TIME).await == ConnectionResult::Open {
            hold_time = FIRST_POSTGRES_CONNECTION_TIME;
            continue;
        }
        match probe(&target.postgres, hold_time).await {
            ConnectionResult::Open | ConnectionResult::Frozen => {
                hold_time = (hold_time + hold_time / 4).min(MAX_POSTGRES_CONNECTION_TIME);
            }
            ConnectionResult::Closed => sleep(RECONNECT_DELAY).await,
            ConnectionResult::Refused => return LeaderLoss::Refused,
            ConnectionResult::Silent => return LeaderLoss::Silent,
        }
    }
}

/// Opens a connection, and waits `hold_time` for its end. Then closes it, and waits until the other side has done so
/// too. A frozen process accepts connections, but does not close them. This is the same with and without TLS.
async fn probe((host, port): &(String, u16), hold_time: Duration) -> ConnectionResult {
    let mut stream = match timeout(CONNECT_TIMEOUT, TcpStream::connect((host.as_str(), *port))).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
            return ConnectionResult::Refused;
        }
        Ok(Err(_)) | Err(_) => return ConnectionResult::Silent,
    };
    if is_closed_within(&mut stream, hold_time).await || stream.shutdown().await.is_err() {
        return ConnectionResult::Closed;
    }
    if is_closed_within(&mut stream, CONNECT_TIMEOUT).await {
        ConnectionResult::Open
    } else {
        ConnectionResult::Frozen
    }
}

async fn is_closed_within(stream: &mut TcpStream, limit: Duration) -> bool {
    let closed = async { while stream.read(&mut [0; 64]).await.is_ok_and(|length| length > 0) {} };
    timeout(limit, closed).await.is_ok()
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// The daemon may have died in a switchover, while its Postgres shuts down.
    #[tokio::test]
    async fn the_first_connection_to_postgres_is_short() {
        let postgres = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = |port| ("127.0.0.1".to_owned(), port);
        let (leader, port) = (NodeName::new("n1").unwrap(), postgres.local_addr().unwrap().port());
        let target = WatchedLeader { leader, rest: at(1), postgres: at(port) };
        let is_closed = async {
            let (mut connection, _) = postgres.accept().await.unwrap();
            is_closed_within(&mut connection, Duration::from_secs(4)).await
        };
        tokio::select! {
            is_closed = is_closed => assert!(is_closed),
            loss = wait_for_loss(&target) => panic!("{loss:?}"),
        }
    }

    /// A listener that never answers stands for a frozen daemon.
    #[tokio::test]
    async fn a_leader_is_lost_when_its_postgres_refuses_and_its_daemon_does_not_answer() {
        let open = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = |port: &TcpListener| ("127.0.0.1".to_owned(), port.local_addr().unwrap().port());
        let (rest, postgres) = (open().await, open().await);
        let leader = NodeName::new("n1").unwrap();
        let (rest_address, postgres_address) = (address(&rest), address(&postgres));
        let target = WatchedLeader { leader, rest: rest_address, postgres: postgres_address };
        assert!(timeout(CONNECT_TIMEOUT * 2, wait_for_loss(&target)).await.is_err(), "Postgres goes on");
        matriarch_dcs::test_ports::close(postgres).unwrap();
        assert_eq!(wait_for_loss(&target).await, LeaderLoss::Refused);
        let mut daemon = tokio::task::JoinSet::new();
        daemon.spawn(async move {
            while let Ok((mut connection, _)) = rest.accept().await {
                is_closed_within(&mut connection, Duration::from_secs(60)).await;
            }
        });
        assert!(
            timeout(CONNECT_TIMEOUT * 2, wait_for_loss(&target)).await.is_err(),
            "the daemon lets clients wait"
        );
        daemon.shutdown().await;
        assert_eq!(wait_for_loss(&target).await, LeaderLoss::Refused);
    }
}
