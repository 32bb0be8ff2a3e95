//! The name of the slot that belongs to a member.

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;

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

#[cfg(test)]
mod tests {
    use super::slot_name;

    // P261
    #[test]
    fn a_slot_is_named_after_its_member() {
        assert_eq!(slot_name("Node-1.x@y"), "node_1_xu0064y");
        assert_eq!(slot_name(&"n".repeat(80)).len(), 63);
    }
}
