//! All hosts, sorted by name. They are looked up very often, so the address of the name is compared
//! first. The next event of a host is computed again only after a change.

use std::cell::Cell;
use std::iter::Map;
use std::ops::Index;
use std::slice::Iter;

use matriarch_config::NodeName;
use matriarch_dcs::Moment;

use super::node::SimNode;

/// A host and the time of its next event.
#[derive(Debug)]
pub struct ScheduledHost {
    node: SimNode,
    /// Last result of [`SimNode::next`]. `None` after a change.
    due: Cell<Option<Option<Moment>>>,
}

impl ScheduledHost {
    fn new(node: SimNode) -> Self {
        Self { node, due: Cell::new(None) }
    }

    fn due(&self) -> Option<Moment> {
        let due = self.due.get().unwrap_or_else(|| self.node.next());
        self.due.set(Some(due));
        due
    }

    fn change(&mut self) -> &mut SimNode {
        self.due.set(None);
        &mut self.node
    }
}

/// The hosts of a simulation.
#[derive(Debug, Default)]
pub struct SimHosts {
    names: Vec<NodeName>,
    hosts: Vec<ScheduledHost>,
    /// Index of the last lookup, which is often the next one too.
    last: Cell<usize>,
}

impl SimHosts {
    fn place(&self, name: &NodeName) -> Option<usize> {
        let same = |known: &NodeName| std::ptr::eq(known.as_str(), name.as_str());
        let last = self.last.get();
        if self.names.get(last).is_some_and(same) {
            return Some(last);
        }
        let at = self.names.iter().position(same).or_else(|| self.names.binary_search(name).ok())?;
        self.last.set(at);
        Some(at)
    }

    /// Adds a host, or replaces the one with the same name.
    pub fn insert(&mut self, node: SimNode) {
        match self.names.binary_search(&node.name) {
            Ok(at) => {
                self.names[at] = node.name.clone();
                self.hosts[at] = ScheduledHost::new(node);
            }
            Err(at) => {
                self.names.insert(at, node.name.clone());
                self.hosts.insert(at, ScheduledHost::new(node));
            }
        }
    }

    pub fn get(&self, name: &NodeName) -> Option<&SimNode> {
        self.place(name).map(|at| &self.hosts[at].node)
    }

    pub fn get_mut(&mut self, name: &NodeName) -> Option<&mut SimNode> {
        self.place(name).map(|at| self.hosts[at].change())
    }

    pub fn contains_key(&self, name: &NodeName) -> bool {
        self.place(name).is_some()
    }

    pub fn len(&self) -> usize {
        self.hosts.len()
    }

    pub fn keys(&self) -> Iter<'_, NodeName> {
        self.names.iter()
    }

    // A named type: its borrow ends with the last use.
    pub fn values(&self) -> Map<Iter<'_, ScheduledHost>, fn(&ScheduledHost) -> &SimNode> {
        self.hosts.iter().map(|host| &host.node)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut SimNode> {
        self.hosts.iter_mut().map(ScheduledHost::change)
    }

    /// Returns the time of the next event on a host.
    pub fn due(&self, name: &NodeName) -> Option<Moment> {
        self.place(name).and_then(|at| self.hosts[at].due())
    }

    /// Returns the time of the next event on any host.
    pub fn next(&self) -> Option<Moment> {
        self.hosts.iter().filter_map(ScheduledHost::due).min()
    }
}

impl Index<&NodeName> for SimHosts {
    type Output = SimNode;

    fn index(&self, name: &NodeName) -> &SimNode {
        self.get(name).expect("a known node")
    }
}
