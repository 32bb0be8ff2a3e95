//! The tags of a member (as in Patroni). This is their only reader, for this node and for the others.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::quantity;
use crate::read;
use crate::tree::YamlNode;

/// The tags of one member, as it publishes them. Unknown tags and values are kept as they came.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Tags {
    /// All tags by name, to show them. Decisions use the methods.
    pub published: BTreeMap<String, Value>,
}

/// The tag of a standby that has `nosync` only because it will stop.
const LEAVING: &str = "leaving";

/// Tags that are not published if they are off.
const OMITTED_IF_OFF: &[&str] = &["clonefrom", "nofailover", "noloadbalance", "nosync", "nostream"];

impl Tags {
    /// Reads the section `tags` of a checked tree.
    pub(crate) fn from_tree(tree: &YamlNode) -> Self {
        let given = |name: &str| tree.at("tags").is_some_and(|t| t.get(name).is_some());
        // If all nodes share one file, a node may find its own name here. It then follows the
        // leader.
        let own = read::text(tree, "name");
        let from = read::text(tree, "tags.replicatefrom").filter(|from| own.as_ref() != Some(from));
        let published = tree.at("tags").map(YamlNode::entries).unwrap_or_default().iter().filter(|entry| {
            let off =
                entry.node.as_text().is_none_or(|t| quantity::boolean(t) == Some(false) || t.is_empty());
            let contradicted = (entry.key == "nofailover" && given("failover_priority"))
                || (entry.key == "nosync" && given("sync_priority"));
            let itself = entry.key == "replicatefrom" && from.is_none();
            !itself && (!OMITTED_IF_OFF.contains(&entry.key.as_str()) || !off || contradicted)
        });
        Self { published: published.map(|e| (e.key.clone(), publishable(&e.key, &e.node))).collect() }
    }

    /// Reads the field `tags` of a record or an answer. Anything but an object is no tags.
    #[must_use]
    pub fn of(document: &Value) -> Self {
        let tags = document.get("tags").and_then(Value::as_object).cloned();
        Self { published: tags.into_iter().flatten().collect() }
    }

    /// True if the member may become leader: see `nofailover` and `failover_priority`.
    #[must_use]
    pub fn may_lead(&self) -> bool {
        self.allows("nofailover", "failover_priority")
    }

    /// True if the member may be a synchronous standby: see `nosync` and `sync_priority`. With `nostream` it cannot.
    #[must_use]
    pub fn may_confirm(&self) -> bool {
        self.allows("nosync", "sync_priority") && self.may_stream()
    }

    /// True if the member still has all commits that it has confirmed. One that publishes `nosync` may have been
    /// rewound or cloned. This is not about the commits that it may confirm from now on.
    #[must_use]
    pub fn has_confirmed_commits(&self) -> bool {
        !self.is_on("nosync") || self.is_leaving()
    }

    /// True if the member publishes `nosync` only because it is about to stop.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.is_on(LEAVING)
    }

    /// False if the member uses no streaming replication (`nostream`).
    #[must_use]
    pub fn may_stream(&self) -> bool {
        !self.is_on("nostream")
    }

    /// False if load balancers must send it no readers (`noloadbalance`).
    #[must_use]
    pub fn may_serve_reads(&self) -> bool {
        !self.is_on("noloadbalance")
    }

    /// True if the member is a preferred source for clones (`clonefrom`).
    #[must_use]
    pub fn is_clone_source(&self) -> bool {
        self.is_on("clonefrom")
    }

    /// The member that it replicates from instead of the leader (`replicatefrom`).
    #[must_use]
    pub fn replicates_from(&self) -> Option<&str> {
        self.published.get("replicatefrom")?.as_str()
    }

    /// Decides between candidates with the same position: the higher one wins. 1 by default, 0 if it may not lead.
    #[must_use]
    pub fn failover_priority(&self) -> i64 {
        if self.may_lead() { self.number("failover_priority").unwrap_or(1).max(0) } else { 0 }
    }

    /// Decides between synchronous standbys: the higher one wins. 1 by default, 0 if it may not confirm.
    #[must_use]
    pub fn sync_priority(&self) -> i64 {
        if self.may_confirm() { self.number("sync_priority").unwrap_or(1).max(1) } else { 0 }
    }

    /// Sets a tag.
    pub fn set(&mut self, name: &str, value: impl Into<Value>) {
        self.published.insert(name.to_owned(), value.into());
    }

    /// Keeps the member from leading, confirming and voting, with the tags that Patroni understands.
    pub fn withhold(&mut self) {
        self.set("nofailover", true);
        self.set("nosync", true);
    }

    /// Says whether this standby is about to stop. It then confirms no more commits, but keeps its vote. Call this
    /// after [`Tags::withhold`].
    pub fn set_leaving(&mut self, is_leaving: bool) {
        self.published.remove(LEAVING);
        if !is_leaving {
            return;
        }
        if self.has_confirmed_commits() {
            self.set(LEAVING, true);
        }
        self.set("nosync", true);
        self.set("sync_priority", 0);
    }

    /// A flag that is written wins over the priority, as in Patroni.
    fn allows(&self, flag: &str, priority: &str) -> bool {
        match self.published.get(flag) {
            None | Some(Value::Null) => self.number(priority).is_none_or(|priority| priority > 0),
            Some(value) => !quantity::is_on(value),
        }
    }

    fn is_on(&self, flag: &str) -> bool {
        self.published.get(flag).is_some_and(quantity::is_on)
    }

    /// Tags are published as they were written, so a number may be a text.
    fn number(&self, name: &str) -> Option<i64> {
        match self.published.get(name)? {
            Value::String(text) => quantity::integer(text),
            other => other.as_i64().or_else(|| quantity::integer(&other.to_string())),
        }
    }
}

fn publishable(name: &str, node: &YamlNode) -> Value {
    if let ("replicatefrom", Some(member)) = (name, node.as_text()) {
        // A name may look like a number.
        return member.into();
    }
    let flag = OMITTED_IF_OFF.contains(&name).then(|| node.as_text().and_then(quantity::boolean)).flatten();
    flag.map_or_else(|| node.to_json(), Value::Bool)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn tags_are_understood_as_they_were_written() {
        let of = |tags: Value| {
            let tags = Tags::of(&json!({"tags": tags}));
            (!tags.may_lead(), tags.failover_priority())
        };
        assert_eq!(of(json!({})), (false, 1));
        assert_eq!(of(json!({"failover_priority": 3})), (false, 3));
        assert_eq!(of(json!({"failover_priority": "3"})), (false, 3));
        assert_eq!(of(json!({"failover_priority": "0"})), (true, 0));
        assert_eq!(of(json!({"failover_priority": -1})), (true, 0));
        assert_eq!(of(json!({"failover_priority": "high"})), (false, 1));
        assert_eq!(of(json!({"nofailover": true, "failover_priority": 3})), (true, 0));
        assert_eq!(of(json!({"nofailover": "True"})), (true, 0));
        // A written nofailover wins over the priority, which then only breaks ties.
        assert_eq!(of(json!({"nofailover": false, "failover_priority": "0"})), (false, 0));
        assert_eq!(of(json!({"nofailover": null, "failover_priority": 0})), (true, 0));
    }

    #[test]
    fn a_standby_that_leaves_keeps_its_vote_unless_it_is_withheld() {
        let mut tags = Tags::default();
        tags.set_leaving(true);
        assert_eq!((tags.may_confirm(), tags.has_confirmed_commits()), (false, true));
        tags.withhold();
        tags.set_leaving(true);
        assert_eq!((tags.may_confirm(), tags.has_confirmed_commits()), (false, false));
    }
}
