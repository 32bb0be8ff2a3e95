//! Remembers the addresses of the members' servers. The record of a dead leader leaves the store with its
//! lease, but PgBouncer may still have its address.

use std::collections::BTreeMap;
use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Moment};

/// How long the address of a member that has left is remembered. Later, another cluster may use it.
const LIFETIME: Duration = Duration::from_secs(600);

/// Host and port of each member, and when the store last had them.
#[derive(Debug, Default)]
pub struct MemberAddresses(BTreeMap<NodeName, ((String, u16), Moment)>);

impl MemberAddresses {
    /// Notes the members that the store has now.
    pub fn update(&mut self, view: &ClusterView, now: Moment) {
        for (name, member) in &view.members {
            if let Some(address) = member.postgres_address() {
                // A member may have taken the address of one that has left.
                self.0.retain(|other, (known, _)| *known != address || view.members.contains_key(other));
                self.0.insert(name.clone(), (address, now));
            }
        }
        self.0.retain(|_, (_, seen_at)| now.since(*seen_at) < LIFETIME);
    }

    /// Returns the address of this member.
    pub fn get(&self, member: &NodeName) -> Option<&(String, u16)> {
        self.0.get(member).map(|(address, _)| address)
    }

    /// Returns the addresses of all members except this one.
    pub fn others(&self, member: &NodeName) -> Vec<(String, u16)> {
        let others = self.0.iter().filter(|(name, _)| *name != member);
        others.map(|(_, (address, _))| address.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_member_that_has_left_is_known_for_some_time() {
        let name = |name: &str| NodeName::new(name).unwrap();
        let mut addresses = MemberAddresses::default();
        let mut others_of_n2 = |members: &[(&str, &str)], now: Duration| {
            let mut view = ClusterView::default();
            for (member, host) in members {
                let conn_url = Some(format!("postgres://{host}:5432/postgres"));
                view.members.insert(
                    name(member),
                    matriarch_dcs::Member { conn_url, ..matriarch_dcs::Member::default() },
                );
            }
            addresses.update(&view, Moment::default() + now);
            addresses.others(&name("n2")).into_iter().map(|(host, _)| host).collect::<String>()
        };
        assert_eq!(others_of_n2(&[("n1", "a"), ("n2", "b"), ("n3", "c")], Duration::ZERO), "ac");
        assert_eq!(others_of_n2(&[("n2", "b")], LIFETIME / 2), "ac");
        assert_eq!(others_of_n2(&[("n2", "c")], LIFETIME / 2), "a");
        assert_eq!(others_of_n2(&[("n2", "c")], LIFETIME), "");
    }
}
