//! The simulated lease thread: sessions, renewals that take time or are lost, the hard deadline and
//! the member record.

use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::HeldLease;
use matriarch_dcs::{ETCD_CLOCK, FlushedWal, Lsn, Moment, authority, grace};

use super::injected::InjectedBug;
use super::{WATCH_DELAY, World};

/// Timeout of one request to the store.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// A renewal in transit.
#[derive(Debug, Clone)]
pub struct RenewalInFlight {
    /// Time before it was sent, on the host's clock.
    sent: Moment,
    /// When it reaches the store. `None` if it was lost or has arrived.
    arrives: Option<Moment>,
    /// When the answer arrives or the request times out.
    pub returns: Moment,
    /// The store's answer, once it exists.
    reply: Option<RenewalReply>,
    /// True if the answer is lost.
    lost: bool,
}

impl RenewalInFlight {
    /// Returns the time of its next event.
    pub fn next(&self) -> Moment {
        self.arrives.unwrap_or(self.returns)
    }
}

#[derive(Debug, Clone)]
struct RenewalReply {
    session: Option<i64>,
    ours: bool,
}

impl World {
    /// Runs the lease thread. Returns true if the node should start a cycle.
    pub(super) fn renew(&mut self, name: &NodeName) -> bool {
        let mut woken = self.deadline(name);
        self.supervise_fencer(name);
        let now = self.now;
        let daemon = self.daemon(name);
        if daemon.lease.in_flight.is_none() && daemon.lease.renew_due <= now {
            self.send(name);
        }
        self.arrive(name);
        if let Some(flight) = self.daemon(name).lease.in_flight.take_if(|flight| flight.returns <= now) {
            woken |= self.handle_answer(name, &flight);
        }
        woken
    }

    fn send(&mut self, name: &NodeName) {
        let (now, local, clock) = (self.now, self.clock(name), self.nodes[name].clock);
        let daemon = self.daemon(name);
        let ttl = daemon.settings.ttl;
        let pace = clock.true_span((ttl / 10).max(Duration::from_millis(200)));
        // A leader renews less often if its last renewal was answered.
        let calm = daemon.lease.held.is_some() && daemon.store.reachable;
        daemon.lease.renew_due = now + if calm { pace * 2 } else { pace };
        // If the main loop hangs, the lease must expire.
        if now.since(self.daemon(name).cycle.last) > ttl && self.planted != Some(InjectedBug::LoopUnwatched) {
            return;
        }
        let daemon = self.daemon(name);
        let over =
            daemon.lease.held.filter(|held| held.soft <= local && daemon.lease.given_up != Some(held.epoch));
        if let Some(held) = over {
            daemon.lease.given_up = Some(held.epoch);
            // The lease was not renewed in time. If only the answers are lost, further renewals
            // would block all other members (F57).
            if self.planted != Some(InjectedBug::RenewsForEver) {
                self.forget_session(name, local);
            }
        }
        let (there, back) = (self.delay_to_store(name), self.delay_to_store(name));
        let [mut heard, mut answered] =
            [self.hears(name.as_str(), "store"), self.hears("store", name.as_str())];
        heard &= self.store.up && there.is_some();
        answered &= back.is_some();
        let (there, back) = (there.unwrap_or_default(), back.unwrap_or_default());
        let whole = heard && answered && there + back < REQUEST_TIMEOUT;
        let flight = RenewalInFlight {
            sent: local,
            arrives: heard.then_some(now + there),
            returns: if whole { now + there + back } else { now + REQUEST_TIMEOUT },
            reply: None,
            lost: !whole,
        };
        if !whole {
            self.daemon(name).lease.renew_due = now + REQUEST_TIMEOUT;
        }
        if !heard && !self.chances.are_there() {
            // Without randomness nothing takes time, not even a timeout.
            let mut flight = flight;
            flight.returns = now;
            self.daemon(name).lease.in_flight = Some(flight);
            return;
        }
        self.daemon(name).lease.in_flight = Some(flight);
    }

    /// Handles a renewal in the store: extends the session and checks if the leader key still
    /// belongs to the node.
    fn arrive(&mut self, name: &NodeName) {
        let now = self.now;
        let daemon = self.daemon(name);
        let Some(flight) = &mut daemon.lease.in_flight else { return };
        if flight.arrives.take_if(|at| *at <= now).is_none() {
            return;
        }
        let (ttl, session) = (daemon.settings.ttl, daemon.lease.session);
        let held = daemon.lease.held;
        let until = now + self.store_span(ttl);
        let pretended = session.filter(|_| self.store.leases.revoked == session && self.chances.are_there());
        if pretended.is_some() {
            self.store.leases.revoked = None;
            self.hit("F81");
        }
        let session = match session.filter(|session| self.store.leases.expiry.contains_key(session)) {
            _ if pretended.is_some() => pretended,
            Some(session) => {
                self.store.renew(session, until, ttl);
                Some(session)
            }
            None if self.store.faults.full => None,
            None => Some(self.store.open(until, ttl)),
        };
        let ours = held.is_none_or(|held| {
            let leader = self.store.records.leader.as_ref();
            leader.is_some_and(|leader| leader.epoch == held.epoch && Some(leader.lease) == session)
        });
        if !ours && session == self.daemon(name).lease.session {
            self.hit("F78");
        }
        if let Some(flight) = &mut self.daemon(name).lease.in_flight {
            flight.reply = Some(RenewalReply { session, ours });
        }
    }

    /// Handles the answer to a renewal, or its timeout.
    fn handle_answer(&mut self, name: &NodeName, flight: &RenewalInFlight) -> bool {
        let (now, local) = (self.now, self.clock(name));
        let forever = self.planted == Some(InjectedBug::LeaseForEver);
        let daemon = self.daemon(name);
        let ttl = daemon.settings.ttl;
        let Some(reply) = flight.reply.as_ref().filter(|_| !flight.lost) else {
            if forever {
                let granted = authority(ttl, local, ETCD_CLOCK);
                daemon.lease.held = daemon.lease.held.map(|held| HeldLease {
                    soft: granted.soft,
                    hard: granted.hard,
                    ..held
                });
            }
            daemon.lease.renew_due = daemon.lease.renew_due.max(now);
            return std::mem::replace(&mut daemon.store.reachable, false);
        };
        let back = !daemon.store.reachable && daemon.store.view.is_some();
        let mut woken = !daemon.store.reachable;
        if daemon.lease.session != reply.session || !daemon.store.reachable {
            daemon.store.view_due = Some(now + WATCH_DELAY);
        }
        if daemon.lease.session != reply.session {
            daemon.store.published = None;
        }
        daemon.lease.session = reply.session;
        daemon.store.reachable = true;
        daemon.store.seen = local;
        let held = daemon.lease.held;
        if back {
            // After an interruption, a watch starts with a complete view at a new revision.
            self.hit("F75");
        }
        let Some(held) = held else { return woken };
        let daemon = self.daemon(name);
        if reply.ours || forever {
            let granted = authority(ttl, flight.sent, ETCD_CLOCK);
            let hard = held.hard.max(granted.hard);
            daemon.lease.held = Some(HeldLease { soft: held.soft.max(granted.soft), hard, ..held });
            self.send_deadline(name, flight.sent, hard);
        } else if held.soft > local && daemon.lease.given_up != Some(held.epoch) {
            daemon.lease.given_up = Some(held.epoch);
            let until = self.failsafe_deadline(name);
            self.forget_session(name, until);
            woken = true;
        }
        woken
    }

    /// Handles a lost leader key. The node steps down now, or at `until` if all members allow it to
    /// continue. The hard deadline does not change, and the session expires.
    fn forget_session(&mut self, name: &NodeName, until: Moment) {
        let (now, local) = (self.now, self.clock(name));
        // Without lost answers the session is kept: a new one would differ only in its number.
        let kept = !self.chances.are_there() && self.network.one_way_cuts.is_empty();
        let daemon = self.daemon(name);
        if let Some(held) = &mut daemon.lease.held {
            held.soft = held.soft.min(local.max(until));
        }
        if !kept && daemon.lease.session.take().is_some() {
            daemon.lease.renew_due = now;
            daemon.store.published = None;
        }
    }

    /// Shortens the deadlines before the leader key moves to a session with a shorter `ttl`.
    pub(super) fn shorten_deadlines(&mut self, name: &NodeName, ttl: Duration) {
        if self.planted == Some(InjectedBug::LongerDeadline) {
            return;
        }
        let local = self.clock(name);
        let Some(held) = &mut self.daemon(name).lease.held else { return };
        let most = authority(ttl, local, ETCD_CLOCK);
        if most.hard < held.hard {
            (held.soft, held.hard) = (held.soft.min(most.soft), most.hard);
            self.shorten_deadline(name, local, most.hard);
        }
    }

    /// Kills the Postgres processes at the hard deadline.
    fn deadline(&mut self, name: &NodeName) -> bool {
        let local = self.clock(name);
        let spared = matches!(self.planted, Some(InjectedBug::LeaseForEver | InjectedBug::NoDeadline));
        let (writable, saved) = (self.nodes[name].server.writable(), self.nodes[name].saved_deadline);
        let daemon = self.daemon(name);
        let (paused, ttl) = (daemon.settings.pause, daemon.settings.ttl);
        let end = match daemon.lease.held {
            Some(held) => held.hard,
            // A server without a lease must get one in time, or it is stopped.
            None if writable && !paused => {
                *daemon.lease.grace_end.get_or_insert(local + grace(ttl, saved, local))
            }
            None => {
                daemon.lease.grace_end = None;
                return false;
            }
        };
        if end > local {
            return false;
        }
        let missed = daemon.lease.held.is_some_and(|held| daemon.lease.given_up != Some(held.epoch));
        (daemon.lease.held, daemon.lease.grace_end) = (None, None);
        // Let the session expire, like the daemon. A suspended host passes both deadlines at once.
        if missed && self.planted != Some(InjectedBug::RenewsForEver) {
            self.forget_session(name, local);
        }
        if !paused && !spared {
            self.kill_instance(name, "the daemon");
        }
        true
    }

    /// Publishes the member record and, on the leader, the status.
    pub(super) fn publish(&mut self, name: &NodeName) {
        let (connected, local) = (self.connected(name) && !self.store.faults.full, self.clock(name));
        let daemon = self.daemon(name);
        let Some(session) = daemon.lease.session.filter(|_| connected && daemon.store.reachable) else {
            return;
        };
        if !self.store.leases.expiry.contains_key(&session) {
            return;
        }
        let node = &self.nodes[name];
        let published = node.daemon.as_ref().and_then(|daemon| daemon.store.published.as_ref());
        let there = self.store.records.members.get(name).map(|(told, _)| told);
        let worth = published.is_none_or(|before| {
            !node.is_as_published(before) || there.is_none_or(|told| !told.equal_for_other_members(before))
        });
        let daemon = self.daemon(name);
        let leads = daemon.leads(local);
        self.publish_record(name);
        if worth {
            let member = self.nodes[name].member();
            self.daemon(name).store.published = Some(member.clone());
            self.store.records.members.insert(name.clone(), (member, session));
            self.store.commit();
        }
        let node = &self.nodes[name];
        let optime = node.server.dir.as_ref().map(|dir| Lsn(dir.wal.end));
        let flushed = node.timeline().zip(optime).filter(|_| node.server.writable());
        let flushed = flushed.map(|(timeline, lsn)| FlushedWal { member: name.to_string(), timeline, lsn });
        let follows = self.store.settings.standby_cluster.is_some() && node.server.answers();
        let told = leads && (node.server.writable() || follows);
        if told && self.publish_slots(name) {
            self.store.commit();
        }
        let site = &self.nodes[name].config.site;
        if told && self.store.records.status.current_site != *site {
            self.store.records.status.current_site = site.clone();
            self.store.commit();
        }
        let (status, confirmed) =
            (&self.store.records.status, told.then(|| self.confirmed_position(name)).flatten());
        if told && (status.optime, status.confirmed) != (optime, confirmed) {
            let now = self.now;
            let daemon = self.daemon(name);
            // If clients write all the time, publish the position only as often as a renewal.
            if daemon.store.position_published.is_none_or(|told| now.since(told) >= daemon.settings.ttl / 10)
                || worth
            {
                daemon.store.position_published = Some(now);
                (self.store.records.status.optime, self.store.records.status.confirmed) = (optime, confirmed);
                self.store.records.status.flushed = flushed;
                self.store.commit();
            }
        }
    }
}
