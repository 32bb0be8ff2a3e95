//! The one way of a change of the cluster's settings: its check, its record and its verdict
//! (docs/src/design.md#settings). These parts need only the store, so `matriarchctl` has them too.

pub mod check;
pub mod database_members;
pub mod log;
pub mod promotion;
pub mod verdict;

use matriarch_dcs::StoreError;

/// How often a change of single settings is tried while others are faster.
pub const MERGE_TRIES: usize = 8;

/// Why the settings were not changed, or why that is not known.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// They cannot work, or would not be used.
    #[error("{0}; nothing was changed")]
    Refused(String),
    /// One person may not make this change.
    #[error("{0}; nothing was changed")]
    Protected(&'static str),
    /// Something is missing that usually comes within seconds, such as a mounted file.
    #[error("{0}; nothing was changed")]
    NotYet(String),
    /// Another change was faster. The first words are those of `patronictl`.
    #[error("Config modification aborted due to concurrent changes: look at show-config and try again")]
    Conflict,
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// What happens to a change of which a part would have no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IfIgnored {
    /// All of it is refused.
    Refuse,
    /// It is stored, as the tools for Patroni expect, and the answer names that part.
    Report,
}

/// Returns names as a part of a sentence: "n1, n2 and n3".
fn listed(names: &[String]) -> String {
    match names {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => names.concat(),
    }
}
