//! Before an unpaired standby cluster is promoted, it asks whether its source takes writes
//! (docs/src/design.md#followers).

use std::future::ready;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use matriarch_api::change::check::settings_of;
use matriarch_api::change::promotion::{effect_on_source, source_left};
use matriarch_config::ClusterConfig;
use matriarch_dcs::{ClusterView, Moment};
use matriarch_postgres::ConnectTarget;
use serde_json::Value;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

use super::with_document;
use crate::other_cluster;
use crate::settings::Settings;

/// Linux repeats the first packet of a connection after a second. A later answer may come from a link that was down
/// when the operator decided.
const FIRST_PACKET_TIMEOUT: Duration = Duration::from_millis(900);
/// The connections to each server, so that one lost packet is not an outage.
const CONNECTIONS: usize = 3;
/// How long a source whose standbys answer may take to change its leader.
const LEADER_CHANGE: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Adds the answer to the new generation in `after`, and returns what it means. `None` if this change leaves no such
/// source. `view` has the settings before the change.
pub async fn ask_source(own: &Settings, view: &ClusterView, after: &mut Value) -> Option<&'static str> {
    let mut promoted = ClusterConfig::from_document(after).0;
    let before = with_document(own, settings_of(view));
    let servers = before.servers_of(source_left(&before.cluster, &promoted)?, view, Settings::remote);
    if !is_cut_off(&servers).await && takes_writes(&before, view, &servers).await {
        promoted.generations.mark_beside_source();
        promoted.generations.write(after);
    }
    let effect = effect_on_source(&promoted.generations);
    tracing::warn!("before the promotion of this standby cluster, {effect}");
    Some(effect)
}

/// True if the packets to all these servers are lost at this moment.
async fn is_cut_off(servers: &[ConnectTarget]) -> bool {
    let tries = servers.iter().map(|server| is_silent(server.host(), server.port()));
    FuturesUnordered::from_iter(tries).all(ready).await
}

async fn is_silent(host: &str, port: u16) -> bool {
    let addresses = match timeout(other_cluster::TIMEOUT, lookup_host((host, port))).await {
        Ok(Ok(addresses)) => addresses.flat_map(|address| [address; CONNECTIONS]),
        Ok(Err(_)) => return false,
        Err(_) => return true,
    };
    let tries = addresses.map(|address| timeout(FIRST_PACKET_TIMEOUT, TcpStream::connect(address)));
    FuturesUnordered::from_iter(tries).all(|answer| ready(answer.is_err())).await
}

/// True if one of these servers is a primary. It waits for a new one only if a takeover would stop that source, so a
/// planned move does not wait.
async fn takes_writes(own: &Settings, view: &ClusterView, servers: &[ConnectTarget]) -> bool {
    let ask = || other_cluster::question(own, view, servers.to_vec());
    let mut reply = ask().await;
    let deadline = Moment::now() + LEADER_CHANGE;
    while reply.primary.is_none() && reply.has_followers && Moment::now() < deadline {
        sleep(RETRY_INTERVAL).await;
        reply = ask().await;
    }
    reply.primary.is_some()
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn a_link_that_comes_back_after_the_question_was_down() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        assert!(!is_silent("127.0.0.1", address.port()).await, "a refusal is an answer");
        // Linux drops the packets to a listener whose queue is full.
        let listener = socket.listen(0).unwrap();
        let _queued = TcpStream::connect(address).await.unwrap();
        let heal = async {
            sleep(FIRST_PACKET_TIMEOUT / 2).await;
            listener.accept().await.unwrap()
        };
        assert!(tokio::join!(is_silent("127.0.0.1", address.port()), heal).0);
    }
}
