//! Network cuts as nftables rules in the namespace of one host. Packets are dropped silently, as in
//! a real network failure, unless the cut asks for resets.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::Ipv4Addr;

use crate::cluster::hosts::{Cut, Host};

/// The rules of one host. They replace the old rules in one step.
#[must_use]
pub fn rules(host: Host, cuts: &BTreeSet<Cut>, addresses: &BTreeMap<Host, Ipv4Addr>) -> String {
    let mut text = String::from("table inet chaos {}\ndelete table inet chaos\ntable inet chaos {\n");
    for (chain, hook, direction) in [("out", "output", "daddr"), ("in", "input", "saddr")] {
        let _infallible =
            writeln!(text, "  chain {chain} {{\n    type filter hook {hook} priority 0; policy accept;");
        for cut in cuts {
            // The clients' host has no filters. Its packets are dropped by the receiver.
            let peer = match (chain, cut) {
                ("out", cut) if cut.from == host => cut.to,
                ("in", cut) if cut.to == host && cut.from == Host::Clients => cut.from,
                _ => continue,
            };
            let Some(address) = addresses.get(&peer) else { continue };
            for line in matches(cut, direction, *address) {
                if cut.resets {
                    let _infallible = writeln!(text, "    {line} meta l4proto tcp reject with tcp reset");
                }
                let _infallible = writeln!(text, "    {line} drop");
            }
        }
        text.push_str("  }\n");
    }
    text.push_str("}\n");
    text
}

fn matches(cut: &Cut, direction: &str, address: Ipv4Addr) -> Vec<String> {
    let chance = match cut.percent {
        100.. => String::new(),
        percent => format!("numgen random mod 100 < {percent} "),
    };
    let Some(port) = cut.port else { return vec![format!("{chance}ip {direction} {address}")] };
    let numbers: Vec<String> = port.numbers().iter().map(u16::to_string).collect();
    let numbers = numbers.join(", ");
    ["dport", "sport"]
        .map(|side| format!("{chance}ip {direction} {address} tcp {side} {{ {numbers} }}"))
        .to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::hosts::Port;

    #[test]
    fn a_host_drops_what_it_sends_and_what_clients_send_it() {
        let (one, two) = (Host::Node(0), Host::Node(1));
        let addresses = [one, two, Host::Clients].map(|host| (host, Ipv4Addr::new(10, 0, 0, host.number())));
        let addresses = BTreeMap::from(addresses);
        let cuts = BTreeSet::from([
            Cut::one_way(one, two, Some(Port::Postgres)),
            Cut::one_way(Host::Clients, one, None),
            Cut::one_way(two, one, None),
        ]);
        let text = rules(one, &cuts, &addresses);
        assert!(text.contains("ip daddr 10.0.0.12 tcp dport { 5432 } drop"), "{text}");
        assert!(text.contains("ip saddr 10.0.0.254 drop"), "{text}");
        assert!(!text.contains("saddr 10.0.0.12"), "what n2 sends is dropped at n2: {text}");
        assert!(!text.contains("reject"), "{text}");
        let text =
            rules(one, &BTreeSet::from([Cut { resets: true, ..Cut::one_way(one, two, None) }]), &addresses);
        assert!(text.contains("ip daddr 10.0.0.12 meta l4proto tcp reject with tcp reset"), "{text}");
    }
}
