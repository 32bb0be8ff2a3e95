//! Notices that this leader reaches neither a majority of the members nor the store. The others may then
//! replace it after `failure_timeout`, so `/primary` answers 503 at the same time, and clients leave it.
//!
//! Postgres keeps running until the lease ends, because the whole network may be down for only a moment.
//! Clients without a proxy do not see the 503. So new connections are refused, and clients are disconnected if
//! they wait for a commit or for the read lease.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use matriarch_api::status::NodeStatus;
use matriarch_core::Observation;
use matriarch_dcs::{Dcs, Epoch, Moment};
use matriarch_fencing::protocol::FirewallState;
use matriarch_member::pgbouncer::PgBouncers;
use matriarch_postgres::{PostgresSession, waiting_commits};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::lease::LeaseFlags;
use crate::node::host_contact::{
    ContactTarget, HostContact, HostPorts, Silence, {self},
};
use crate::node::publish::Publisher;

/// How often a leader that is cut off looks for commits that wait.
const DISCONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// The leader's connection attempts to the other members.
pub struct CutOffWatch {
    members: HostContact,
    /// The epoch in which this node leads, while the members may replace it.
    epoch: watch::Sender<Option<Epoch>>,
    status: watch::Receiver<Arc<NodeStatus>>,
    /// The monitoring session of the local server.
    session: watch::Sender<Option<Arc<PostgresSession>>>,
}

impl CutOffWatch {
    /// Starts without members. The returned future must run as long as the daemon. It publishes its result
    /// itself, because the main loop may wait for the store at that time.
    pub fn new(
        dcs: Dcs,
        publisher: &Publisher,
        pgbouncers: PgBouncers,
        lease: Arc<LeaseFlags>,
    ) -> (Self, impl Future<Output = ()> + use<>) {
        let (members, attempts) = HostContact::new();
        let (epoch, leading) = watch::channel(None);
        let session = watch::Sender::new(None);
        let status = publisher.status.clone();
        let report = CutOffReport { status, pgbouncers, lease, session: session.subscribe() };
        let checks = run(leading, members.clone(), dcs, report);
        (Self { members, epoch, status: publisher.status.subscribe(), session }, async {
            tokio::join!(attempts, checks);
        })
    }

    /// Watches the other members while they may replace this node.
    pub fn update(&self, seen: &Observation, session: Option<Arc<PostgresSession>>) {
        self.session.send_replace(session);
        if !seen.holds_lease() && self.status.borrow().lease.is_some() {
            // The lease is lost. The 503 must stay until the status shows that too.
            return;
        }
        let epoch = seen.lease.filter(|_| matriarch_core::is_replaceable(seen)).map(|held| held.epoch);
        self.members.watch(epoch.map(|_| majority(seen)));
        self.epoch.send_if_modified(|known| std::mem::replace(known, epoch) != epoch);
    }
}

/// Returns the other members, and how many of them make a majority with this node. A member whose address is
/// not known counts as reached.
fn majority(seen: &Observation) -> ContactTarget {
    let view = seen.view();
    let others = || view.members.iter().filter(|(name, _)| **name != seen.me.name);
    let hosts: Vec<HostPorts> = others().filter_map(|(_, member)| HostPorts::of(member)).collect();
    ContactTarget {
        name: "the majority of the members".to_owned(),
        needed: (view.members.len() / 2).saturating_sub(others().count() - hosts.len()),
        hosts,
        failure_timeout: seen.settings.failover.failure_timeout,
    }
}

/// Starts the checks again for each epoch.
async fn run(
    mut leading: watch::Receiver<Option<Epoch>>,
    mut members: HostContact,
    dcs: Dcs,
    report: CutOffReport,
) {
    loop {
        let epoch = *leading.borrow_and_update();
        report.publish(false);
        tokio::select! {
            () = check_store(epoch.unwrap_or_default(), &mut members, &dcs, &report), if epoch.is_some() => {}
            Ok(()) = leading.changed() => {}
            // The node has ended, and so will the daemon.
            else => std::future::pending().await,
        }
    }
}

/// Reads the leader key while the members are silent, because a leader that has only lost its standbys stays the
/// primary. This node stays cut off until the store shows its key. Connections to the members are not enough,
/// because they may have chosen a new leader.
async fn check_store(epoch: Epoch, members: &mut HostContact, dcs: &Dcs, report: &CutOffReport) {
    let mut confirmed_at = Moment::default();
    loop {
        let Some((Silence { since, .. }, failure_timeout)) = members.silence() else {
            members.changed().await;
            continue;
        };
        let pause = failure_timeout / host_contact::ATTEMPTS;
        let limit = Moment::now().until(since.max(confirmed_at) + failure_timeout).max(pause);
        let confirmed = async || {
            while !dcs.load().await.is_ok_and(|view| view.leader.is_some_and(|key| key.epoch == epoch)) {
                sleep(pause).await;
            }
        };
        if timeout(limit, confirmed()).await.is_err() {
            if members.silence().is_none() {
                continue;
            }
            report.publish(true);
            // Read again, because a late answer to the first read may be older than the next leader.
            tokio::select! {
                () = confirmed() => {}
                never = report.turn_clients_away(members) => never,
            }
            report.publish(false);
        }
        sleep(pause).await;
        confirmed_at = Moment::now();
    }
}

/// The parts of the daemon that must know whether this node is cut off.
struct CutOffReport {
    status: watch::Sender<Arc<NodeStatus>>,
    pgbouncers: PgBouncers,
    lease: Arc<LeaseFlags>,
    session: watch::Receiver<Option<Arc<PostgresSession>>>,
}

impl CutOffReport {
    /// Makes clients try another server while the members are silent. Standbys that are back must be able to connect.
    async fn turn_clients_away(&self, members: &mut HostContact) -> ! {
        let (mut disconnected, mut has_warned) = (BTreeSet::new(), false);
        loop {
            let was_silent = members.silence().is_some();
            self.lease.fencer.refuse_new_connections(was_silent);
            self.lease.reads.set_cut_off(was_silent);
            // Disconnect only clients that cannot come back. Each retry would leave one more commit that waits, and
            // a cancel request would show its rows. The fencer writes its rule in this time.
            sleep(DISCONNECT_INTERVAL).await;
            let is_closed = was_silent
                && members.silence().is_some()
                && self.lease.fencer.firewall() == FirewallState::Active;
            let session = self.session.borrow().clone().filter(|_| is_closed);
            if let Some(session) = session
                && let Err(error) = waiting_commits::disconnect(&session, &mut disconnected).await
                && !std::mem::replace(&mut has_warned, true)
            {
                tracing::warn!(
                    "clients whose commits wait cannot be disconnected ({error}): they wait until their own timeout, or \
                     until this server stops"
                );
            }
        }
    }

    /// Sets the result, and logs a change.
    fn publish(&self, is_cut_off: bool) {
        if self.status.borrow().failover.cut_off == is_cut_off {
            return;
        }
        self.status.send_modify(|status| Arc::make_mut(status).failover.cut_off = is_cut_off);
        self.pgbouncers.note_cut_off(is_cut_off);
        self.lease.fencer.refuse_new_connections(is_cut_off);
        self.lease.reads.set_cut_off(is_cut_off);
        if is_cut_off {
            tracing::warn!(
                "this leader reaches neither the store nor a majority of the members, so another member may replace it: \
                 /primary answers 503; check the network of this host"
            );
        } else if self.status.borrow().lease.is_some() {
            tracing::info!("this leader is no longer cut off");
        }
    }
}
