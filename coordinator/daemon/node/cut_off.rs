//! Notices that this leader reaches neither a majority of the members nor the store. The others may then
//! replace it after `failure_timeout`, so `/primary` answers 503 at the same time, and clients leave it.
//!
//! Postgres keeps running until the lease ends, because the whole network may be down for only a moment.
//! Commits that wait are not cancelled: other sessions would then see rows that no standby has.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use api::status::NodeStatus;
use coordinator::Observation;
use dcs::{Dcs, Moment};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::node::host_contact::{self, ContactTarget, HostContact, HostPorts};

/// The leader's connection attempts to the other members.
pub struct CutOffWatch {
    members: HostContact,
}

impl CutOffWatch {
    /// Starts without members. The returned future must run as long as the daemon. It writes its result into
    /// `status` itself, because the main loop may wait for the store at that time.
    pub fn new(dcs: Dcs, status: watch::Sender<Arc<NodeStatus>>) -> (Self, impl Future<Output = ()> + use<>) {
        let (members, attempts) = HostContact::new();
        let checks = check_store_while_members_are_silent(members.clone(), dcs, status);
        (Self { members }, async {
            tokio::join!(attempts, checks);
        })
    }

    /// Watches the other members while they may replace this node.
    pub fn update(&self, seen: &Observation) {
        self.members.watch(coordinator::is_replaceable(seen).then(|| majority(seen)));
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

/// A leader that has only lost its standbys stays the primary. So the store decides.
async fn check_store_while_members_are_silent(
    mut members: HostContact,
    dcs: Dcs,
    status: watch::Sender<Arc<NodeStatus>>,
) {
    loop {
        let silence = members.silence();
        let checks = async {
            match silence {
                Some((since, failure_timeout)) => check_store(&dcs, since, failure_timeout, &status).await,
                None => std::future::pending().await,
            }
        };
        let ended = async {
            while members.silence().is_some() == silence.is_some() {
                members.changed().await;
            }
        };
        tokio::select! {
            () = checks => {}
            () = ended => publish(&status, false),
        }
    }
}

/// Reads the store again and again. This node is cut off while the last answer is older than `failure_timeout`.
async fn check_store(
    dcs: &Dcs,
    members_silent_since: Moment,
    failure_timeout: Duration,
    status: &watch::Sender<Arc<NodeStatus>>,
) {
    let pause = failure_timeout / host_contact::ATTEMPTS;
    let mut limit = Moment::now().until(members_silent_since + failure_timeout).max(pause);
    loop {
        let mut answered = pin!(async {
            while dcs.load().await.is_err() {
                sleep(pause).await;
            }
        });
        if timeout(limit, &mut answered).await.is_err() {
            publish(status, true);
            answered.await;
            publish(status, false);
        }
        sleep(pause).await;
        limit = failure_timeout;
    }
}

/// Sets the result for the health checks, and logs a change.
fn publish(status: &watch::Sender<Arc<NodeStatus>>, is_cut_off: bool) {
    if status.borrow().failover.cut_off == is_cut_off {
        return;
    }
    status.send_modify(|status| Arc::make_mut(status).failover.cut_off = is_cut_off);
    if is_cut_off {
        tracing::warn!(
            "this leader reaches neither the store nor a majority of the members, so another member may replace it: \
             /primary answers 503; check the network of this host"
        );
    } else if status.borrow().lease.is_some() {
        tracing::info!("this leader is no longer cut off");
    }
}
