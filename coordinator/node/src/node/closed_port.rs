//! Notices a leader whose Postgres port is closed for other hosts, for example by a firewall. Each standby tries
//! the port and publishes the result. The leader then looks if clients still reach it.

use std::sync::Arc;
use std::time::Duration;

use matriarch_config::VersionFeature;
use matriarch_dcs::{ClusterView, Epoch, Moment};
use matriarch_postgres::connection_test;
use tokio::sync::{Notify, watch};

use crate::node::Node;
use crate::node::host_contact::{
    HostPorts, {self},
};

/// The attempts of a standby to reach the port of the leader.
pub struct LeaderPort {
    target: watch::Sender<Option<(Epoch, HostPorts, Duration)>>,
    closed: watch::Receiver<Option<Epoch>>,
    /// On the leader: the last signs of clients, and since when they have not changed.
    clients: Option<([i64; 2], Moment)>,
}

impl LeaderPort {
    /// Starts without a leader. The returned future must run as long as the daemon. It starts a cycle with
    /// `refresh` when the result changes.
    pub fn new(refresh: Arc<Notify>) -> (Self, impl Future<Output = ()> + Send + use<>) {
        let (target, mut wanted) = watch::channel(None::<(Epoch, HostPorts, Duration)>);
        let (publish, closed) = watch::channel(None);
        let attempts = async move {
            let report = |closed| {
                if publish.send_replace(closed) != closed {
                    refresh.notify_one();
                }
            };
            loop {
                report(None);
                let target = wanted.borrow_and_update().clone();
                let attempts = async {
                    let Some((epoch, host, interval)) = &target else { return std::future::pending().await };
                    host_contact::watch_postgres_port(host, *interval, |is_closed| {
                        report(is_closed.then_some(*epoch));
                    })
                    .await;
                };
                tokio::select! {
                    () = attempts => {}
                    Ok(()) = wanted.changed() => {}
                }
            }
        };
        (Self { target, closed, clients: None }, attempts)
    }

    /// The epoch of the leader whose port accepts no connection.
    pub fn closed(&self) -> Option<Epoch> {
        *self.closed.borrow()
    }
}

/// The start of the last statement of a client on another host.
const LAST_STATEMENT: &str = "SELECT coalesce(date_part('epoch', max(query_start)) * 1000, 0)::int8 \
     FROM pg_stat_get_activity(NULL) \
     WHERE backend_type = 'client backend' AND NOT client_addr << '127.0.0.0/8' AND client_addr <> '::1' \
     AND client_addr IS DISTINCT FROM inet_server_addr()";
/// The number of sessions so far. Short ones are hardly ever seen in `pg_stat_activity`.
const SESSIONS: &str = "(SELECT sum(sessions)::int8 FROM pg_stat_database)";

impl Node {
    /// Chooses the port that this standby tries: that of a leader whose server runs.
    pub(crate) fn watch_leader_port(&self, view: Option<&ClusterView>) {
        let is_standby = self.postgres.instance.last_status().is_some_and(|(_, status)| status.in_recovery);
        let wanted = view.filter(|_| is_standby && !self.config.settings.cluster.pause).and_then(|view| {
            let leader =
                view.leader_member().filter(|leader| leader.takes_writes() && leader.is_running())?;
            Some((
                view.leader.as_ref()?.epoch,
                HostPorts::of(leader)?,
                connection_test::interval(self.config.settings.cluster.ttl),
            ))
        });
        self.members
            .leader_port
            .target
            .send_if_modified(|target| std::mem::replace(target, wanted) != *target);
    }

    /// Returns since when no client has reached this leader. `None` unless a standby cannot reach its port.
    pub(crate) async fn no_client_since(
        &mut self,
        view: Option<&ClusterView>,
        epoch: Option<Epoch>,
    ) -> Option<Moment> {
        let before = self.members.leader_port.clients.take();
        view?.members.values().find(|member| epoch.is_some() && member.wal.leader_port_closed == epoch)?;
        let session = self.postgres.instance.session()?;
        let sessions =
            if VersionFeature::CountsSessions.of(session.version()) { SESSIONS } else { "0::int8" };
        let rows = session.query(&format!("SELECT ({LAST_STATEMENT}), {sessions}"), &[]).await.ok()?;
        let signs: [i64; 2] = [rows.first()?.try_get(0).ok()?, rows.first()?.try_get(1).ok()?];
        let is_unchanged =
            |(known, _): &([i64; 2], Moment)| signs.iter().zip(known).all(|(now, known)| now <= known);
        let (signs, since) = before.filter(is_unchanged).unwrap_or((signs, Moment::now()));
        self.members.leader_port.clients = Some((signs, since));
        Some(since)
    }
}
