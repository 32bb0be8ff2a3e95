//! The merge of `PATCH /config` (as in Patroni).

use std::borrow::Cow;

use serde_json::Value;

/// Merges `change` into `document`: null deletes, objects are merged, other values replace. Returns
/// true if something changed. Values with the same text are equal.
pub fn merge(document: &mut Value, change: &Value) -> bool {
    let (Value::Object(document), Value::Object(change)) = (document, change) else { return false };
    let mut changed = false;
    for (key, value) in change {
        changed |= match document.get_mut(key) {
            _ if value.is_null() => document.remove(key).is_some_and(|old| !old.is_null()),
            Some(old) if old.is_object() && value.is_object() => merge(old, value),
            Some(old) if !value.is_object() && text(old) == text(value) => false,
            _ => {
                document.insert(key.clone(), value.clone());
                true
            }
        };
    }
    changed
}

/// Returns true if both documents have the same keys and the same texts as values.
#[must_use]
pub fn same(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Object(one), Value::Object(other)) => {
            one.len() == other.len()
                && one.iter().all(|(key, value)| other.get(key).is_some_and(|other| same(value, other)))
        }
        (Value::Object(_), _) | (_, Value::Object(_)) => false,
        _ => text(one) == text(other),
    }
}

/// The text that Patroni compares: `"30"` equals 30, but `"true"` does not equal true.
fn text(value: &Value) -> Cow<'_, str> {
    match value {
        Value::String(text) => Cow::Borrowed(text),
        Value::Bool(true) => Cow::Borrowed("True"),
        Value::Bool(false) => Cow::Borrowed("False"),
        other => Cow::Owned(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn patched(mut document: Value, change: &Value) -> (Value, bool) {
        let changed = merge(&mut document, change);
        (document, changed)
    }

    /// P079.
    #[test]
    fn patches_merge_and_null_deletes() {
        let before = json!({"ttl": 30, "postgresql": {"use_slots": true, "parameters": {"a": 1, "b": 2}}});
        let change = json!({"ttl": null, "pause": true, "postgresql": {"parameters": {"a": 5, "b": null}}});
        let after = json!({"pause": true, "postgresql": {"use_slots": true, "parameters": {"a": 5}}});
        assert_eq!(patched(before, &change), (after, true));
        assert_eq!(patched(json!({"a": 1}), &json!({"a": {"b": 2}})), (json!({"a": {"b": 2}}), true));
        assert_eq!(patched(json!({"a": {"b": 2}}), &json!({"a": 1})), (json!({"a": 1}), true));
        assert_eq!(patched(json!({}), &json!({"a": {"b": 2}})), (json!({"a": {"b": 2}}), true));
    }

    /// P079.
    #[test]
    fn what_reads_the_same_is_no_change() {
        for change in [json!({"ttl": "30"}), json!({"ttl": 30}), json!({"nothing": null}), json!({"o": {}})] {
            assert!(!patched(json!({"ttl": 30, "o": {"x": 1}}), &change).1, "{change}");
        }
        assert!(patched(json!({"pause": true}), &json!({"pause": "true"})).1);
        assert!(same(&json!({"a": {"b": 1}}), &json!({"a": {"b": "1"}})));
        assert!(!same(&json!({"a": 1}), &json!({"a": 1, "b": 2})));
        assert!(!same(&json!({"a": {}}), &json!({"a": 1})));
    }
}
