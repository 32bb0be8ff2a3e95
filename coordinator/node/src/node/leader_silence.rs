//! Notices on a standby that the host of the leader does not answer (`failure_timeout`). The leader is silent
//! if it accepts no connection (`host_contact`), and no WAL arrives.

use std::time::Duration;

use matriarch_config::{NodeName, SynchronousMode};
use matriarch_core::LeaderSilence;
use matriarch_dcs::{ClusterView, Epoch, Lsn, Moment};
use matriarch_postgres::status_query::ServerStatus;

use crate::node::Node;
use crate::node::host_contact::{ContactTarget, HostContact, HostPorts};
use crate::node::remote_fencing::LeaderFencer;

/// The connection attempts to the leader, and their result.
pub struct LeaderContact {
    /// The leader that is watched.
    leader: Option<NodeName>,
    host: HostContact,
    /// The WAL position after the silence began, and when it last advanced.
    received: Option<(Moment, Lsn)>,
    silence: Option<LeaderSilence>,
    /// The questions to the fencer on the leader's host.
    pub fencer: LeaderFencer,
}

impl LeaderContact {
    /// Starts without a leader. The returned future must run as long as the daemon.
    pub fn new() -> (Self, impl Future<Output = ()> + Send + use<>) {
        let (host, attempts) = HostContact::new();
        let (fencer, questions) = LeaderFencer::new();
        (Self { leader: None, host, received: None, silence: None, fencer }, async {
            tokio::join!(attempts, questions);
        })
    }

    /// Returns when the leader has become silent or can be reached again, or its fencer's answer changes.
    pub async fn changed(&mut self) {
        tokio::select! {
            () = self.host.changed() => {}
            () = self.fencer.changed() => {}
        }
    }

    /// Sets the leader whose host is watched.
    fn watch(&mut self, leader: Option<(NodeName, HostPorts)>, failure_timeout: Duration) {
        self.leader = leader.as_ref().map(|(name, _)| name.clone());
        self.host.watch(leader.map(|(name, host)| ContactTarget {
            name: name.to_string(),
            hosts: vec![host],
            needed: 1,
            failure_timeout,
        }));
    }

    /// Returns the silence of the leader, if there is one. `received` is the position while this standby streams. WAL
    /// that still arrives ends the silence. If the stream has ended and both ports refuse, as after the kill of a
    /// container, no late answer can come, so the timeout counts as over.
    fn listen(&mut self, received: Option<Lsn>) -> Option<LeaderSilence> {
        self.silence = self.host.silence().zip(self.leader.clone()).map(|((silence, timeout), leader)| {
            let since = silence.since;
            let Some(received) = received else {
                return LeaderSilence {
                    leader,
                    since: silence.refused.map_or(since, |at| since.min(at - timeout)),
                };
            };
            let (last_wal_at, position) =
                self.received.filter(|(at, _)| *at >= since).unwrap_or((since, received));
            let last_wal_at = if received > position { Moment::now() } else { last_wal_at };
            self.received = Some((last_wal_at, received));
            LeaderSilence { leader, since: last_wal_at }
        });
        self.silence.clone()
    }
}

impl Node {
    /// Chooses the leader whose host is watched, and returns its silence.
    pub(crate) fn leader_silence(&mut self, view: Option<&ClusterView>) -> Option<LeaderSilence> {
        let cluster = &self.config.settings.cluster;
        let server_status = self.postgres.instance.last_status().map(|(_, server_status)| server_status);
        let standby = server_status.filter(|server_status| server_status.in_recovery);
        let is_enabled = cluster.synchronous.mode != SynchronousMode::Off
            && !cluster.failover.failure_timeout.is_zero()
            && !cluster.pause;
        let received = standby.filter(|status| status.standby.is_streaming()).map(ServerStatus::position);
        let me = &self.config.settings.node.name;
        let wanted = view.filter(|_| is_enabled && standby.is_some()).and_then(|view| {
            // After the leader was replaced, its host is still watched until this server is promoted.
            let key = view.leader.as_ref().map(|key| key.name.clone()).filter(|leader| leader != me);
            let leader = key.or_else(|| self.members.leader_contact.leader.clone())?;
            let host = HostPorts::of(view.members.get(&leader)?)?;
            Some((leader, host))
        });
        self.members.leader_contact.watch(wanted, cluster.failover.failure_timeout);
        self.members.leader_contact.listen(received)
    }

    /// The epoch of the leader whose host does not answer to this node.
    pub(crate) fn silent_leader_epoch(&self, view: &ClusterView) -> Epoch {
        let failure_timeout = self.config.settings.cluster.failover.failure_timeout;
        LeaderSilence::epoch(
            self.members.leader_contact.silence.as_ref(),
            view,
            Moment::now(),
            failure_timeout,
        )
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is a failed test, in its helpers too")]

    use tokio::net::TcpListener;
    use tokio::task::JoinSet;
    use tokio::time::timeout;

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(400);

    /// A listener that never accepts stands for a frozen or busy process: its kernel answers.
    #[tokio::test]
    async fn only_a_leader_without_any_open_port_is_silent() {
        let listeners = [
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
        ];
        let [rest, postgres] =
            listeners.each_ref().map(|open| ("127.0.0.1".to_owned(), open.local_addr().unwrap().port()));
        let (leader, ports) = (NodeName::new("n1").unwrap(), HostPorts { rest, postgres });
        let (mut contact, work) = LeaderContact::new();
        let mut background = JoinSet::new();
        background.spawn(work);
        contact.watch(Some((leader, ports.clone())), TIMEOUT);
        let [rest, postgres] = listeners;
        assert!(timeout(TIMEOUT * 3, contact.changed()).await.is_err(), "both ports are open");
        matriarch_dcs::test_ports::close(rest).unwrap();
        assert!(timeout(TIMEOUT * 3, contact.changed()).await.is_err(), "Postgres's port is open");
        assert_eq!(contact.listen(Some(Lsn(1))), None);
        matriarch_dcs::test_ports::close(postgres).unwrap();
        contact.changed().await;
        let silence = contact.listen(Some(Lsn(1))).unwrap();
        assert_eq!(contact.listen(Some(Lsn(1))), Some(silence.clone()), "no WAL arrived");
        let later = contact.listen(Some(Lsn(2))).unwrap();
        assert!(later.since > silence.since, "WAL that arrives shows that the leader lives");
        assert!(contact.listen(None).unwrap().since + TIMEOUT <= Moment::now(), "a refusal needs no timeout");
        let ports = HostPorts { rest: ("127.0.0.2".to_owned(), 1), ..ports };
        contact.watch(Some((NodeName::new("n2").unwrap(), ports)), TIMEOUT);
        assert_eq!(contact.listen(None), None, "the next leader is not silent at first");
    }
}
