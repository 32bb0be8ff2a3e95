//! Reads the tags that a member publishes, and the slot name that belongs to its name.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

/// True if a published tag is set.
#[must_use]
pub fn is_true(tag: Option<&serde_json::Value>) -> bool {
    match tag {
        Some(serde_json::Value::Bool(set)) => *set,
        Some(serde_json::Value::String(text)) => {
            ["true", "on", "yes", "1"].iter().any(|on| text.eq_ignore_ascii_case(on))
        }
        _ => false,
    }
}

/// Longest slot name in bytes (Postgres's NAMEDATALEN - 1).
const MAX_NAME_LEN: usize = 63;

/// Returns the slot name of a member: lower case, `-` and `.` become `_`. Any other character
/// outside `[a-z0-9_]` becomes `u` and its code point (as in Patroni).
#[must_use]
pub fn slot_name(member: &str) -> Cow<'_, str> {
    if member.len() <= MAX_NAME_LEN && member.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'_')) {
        return Cow::Borrowed(member);
    }
    let mut name = String::new();
    for c in member.chars().flat_map(char::to_lowercase) {
        match c {
            'a'..='z' | '0'..='9' | '_' => name.push(c),
            '-' | '.' => name.push('_'),
            other => name.push_str(&format!("u{:04}", u32::from(other))),
        }
    }
    name.truncate(MAX_NAME_LEN);
    Cow::Owned(name)
}

/// Returns true if the tags forbid leading. `nofailover` decides if it is set, otherwise a
/// `failover_priority` of 0 or less.
#[must_use]
pub fn forbids_leading(tags: &BTreeMap<String, serde_json::Value>) -> bool {
    match tags.get("nofailover") {
        None | Some(serde_json::Value::Null) => written_priority(tags).is_some_and(|priority| priority <= 0),
        written => is_true(written),
    }
}

/// Returns the published `failover_priority`: 1 by default, 0 if the member must not lead.
#[must_use]
pub fn priority(tags: &BTreeMap<String, serde_json::Value>) -> i64 {
    if forbids_leading(tags) { 0 } else { written_priority(tags).unwrap_or(1).max(0) }
}

/// Reads a number or a string with a number. Tags are published as they were written in the YAML
/// file.
fn written_priority(tags: &BTreeMap<String, serde_json::Value>) -> Option<i64> {
    match tags.get("failover_priority")? {
        serde_json::Value::String(text) => text.trim().parse().ok(),
        other => other.as_i64(),
    }
}

#[cfg(test)]
mod tests {
    use super::{forbids_leading, priority, slot_name};

    #[test]
    fn tags_are_understood_as_they_were_written() {
        let of = |tags: serde_json::Value| {
            let tags = tags.as_object().unwrap().clone().into_iter().collect();
            (forbids_leading(&tags), priority(&tags))
        };
        assert_eq!(of(serde_json::json!({})), (false, 1));
        assert_eq!(of(serde_json::json!({"failover_priority": 3})), (false, 3));
        assert_eq!(of(serde_json::json!({"failover_priority": "3"})), (false, 3));
        assert_eq!(of(serde_json::json!({"failover_priority": "0"})), (true, 0));
        assert_eq!(of(serde_json::json!({"failover_priority": -1})), (true, 0));
        assert_eq!(of(serde_json::json!({"failover_priority": "high"})), (false, 1));
        assert_eq!(of(serde_json::json!({"nofailover": true, "failover_priority": 3})), (true, 0));
        assert_eq!(of(serde_json::json!({"nofailover": "True"})), (true, 0));
        // A written nofailover wins over the priority, which then only breaks ties.
        assert_eq!(of(serde_json::json!({"nofailover": false, "failover_priority": "0"})), (false, 0));
        assert_eq!(of(serde_json::json!({"nofailover": null, "failover_priority": 0})), (true, 0));
    }

    // P261
    #[test]
    fn a_slot_is_named_after_its_member() {
        assert_eq!(slot_name("Node-1.x@y"), "node_1_xu0064y");
        assert_eq!(slot_name(&"n".repeat(80)).len(), 63);
    }
}
