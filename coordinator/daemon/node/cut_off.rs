//! Notices that this leader reaches neither a majority of the members nor the store. The others may then
//! replace it after `failure_timeout`, so `/primary` answers 503 at the same time, and clients leave it.
//!
//! Postgres keeps running until the lease ends, because the whole network may be down for only a moment.
//! Commits that wait are not cancelled: other sessions would then see rows that no standby has.

use std::sync::Arc;

use api::status::NodeStatus;
use coordinator::Observation;
use dcs::{Dcs, Epoch, Moment};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::node::host_contact::{self, ContactTarget, HostContact, HostPorts};
use crate::node::publish::Publisher;
use crate::pgbouncer::PgBouncers;

/// The leader's connection attempts to the other members.
pub struct CutOffWatch {
    members: HostContact,
    /// The epoch in which this node leads, while the members may replace it.
    epoch: watch::Sender<Option<Epoch>>,
    status: watch::Receiver<Arc<NodeStatus>>,
}

impl CutOffWatch {
    /// Starts without members. The returned future must run as long as the daemon. It publishes its result
    /// itself, because the main loop may wait for the store at that time.
    pub fn new(dcs: Dcs, publisher: &Publisher) -> (Self, impl Future<Output = ()> + use<>) {
        let (members, attempts) = HostContact::new();
        let (epoch, leading) = watch::channel(None);
        let report =
            CutOffReport { status: publisher.status.clone(), pgbouncers: publisher.pgbouncers.clone() };
        let checks = run(leading, members.clone(), dcs, report);
        (Self { members, epoch, status: publisher.status.subscribe() }, async {
            tokio::join!(attempts, checks);
        })
    }

    /// Watches the other members while they may replace this node.
    pub fn update(&self, seen: &Observation) {
        if !seen.holds_lease() && self.status.borrow().lease.is_some() {
            // The lease is lost. The 503 must stay until the status shows that too.
            return;
        }
        let epoch = seen.lease.filter(|_| coordinator::is_replaceable(seen)).map(|held| held.epoch);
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
        let Some((since, failure_timeout)) = members.silence() else {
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
            confirmed().await;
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
}

impl CutOffReport {
    /// Sets the result, and logs a change.
    fn publish(&self, is_cut_off: bool) {
        if self.status.borrow().failover.cut_off == is_cut_off {
            return;
        }
        self.status.send_modify(|status| Arc::make_mut(status).failover.cut_off = is_cut_off);
        self.pgbouncers.note_cut_off(is_cut_off);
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
