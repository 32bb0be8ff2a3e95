//! Script verbs for the disk of a node: data is deleted, damaged, unreadable or not available yet.

use matriarch_config::NodeName;

use super::World;

impl World {
    /// Executes a disk verb. Returns `false` for other verbs.
    pub(super) fn disk_verb(&mut self, verb: &str, name: &NodeName) -> bool {
        let server = &mut self.node(name).server;
        match verb {
            "wipe" => (server.dir, server.disk.vanished) = (None, server.writable()),
            "unreadable" => server.disk.unreadable = true,
            "readable" => server.disk.unreadable = false,
            "unseen" => server.disk.unavailable = true,
            "seen" => server.disk.unavailable = false,
            "damage" => server.disk.damaged = true,
            _ => return false,
        }
        if !matches!(verb, "unreadable" | "unseen") {
            self.wake(name);
        }
        true
    }
}
