//! Types for Postgres positions and identifiers: log sequence number, timeline, system identifier.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A position in the write-ahead log, in bytes (Postgres's `pg_lsn`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Lsn(pub u64);

impl Lsn {
    /// Number of bytes that `self` is ahead of `other`; 0 if it is behind.
    #[must_use]
    pub fn ahead_of(self, other: Lsn) -> u64 {
        self.0.saturating_sub(other.0)
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 & 0xFFFF_FFFF)
    }
}

/// Error: the text is not a log sequence number.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a log sequence number such as 0/3000060")]
pub struct BadLsn(String);

impl FromStr for Lsn {
    type Err = BadLsn;

    fn from_str(text: &str) -> Result<Self, BadLsn> {
        let half = |part: &str| u32::from_str_radix(part, 16).ok();
        text.split_once('/')
            .and_then(|(high, low)| Some(Lsn(u64::from(half(high)?) << 32 | u64::from(half(low)?))))
            .ok_or_else(|| BadLsn(text.to_owned()))
    }
}

/// Where the WAL of a member ends: its one position for votes and comparisons.
///
/// Postgres forgets in a restart how much a standby has flushed. Until it has replayed its `pg_wal` again, the end is
/// unknown, and the standby may have confirmed commits after the position that it reports. So this type has no order,
/// and only [`WalEnd::known`] can show that a member has no more WAL than another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalEnd {
    at_least: Lsn,
    is_known: bool,
}

impl WalEnd {
    /// The end of a primary that has written up to this position.
    #[must_use]
    pub fn of_primary(written: Lsn) -> Self {
        Self { at_least: written, is_known: true }
    }

    /// The end of a standby with these positions. It is unknown if the standby `may_have_more` in `pg_wal`.
    #[must_use]
    pub fn of_standby(received: Lsn, replayed: Lsn, may_have_more: bool) -> Self {
        Self { at_least: received.max(replayed), is_known: !may_have_more }
    }

    /// The end of the flushed WAL, or `None` if it is unknown.
    #[must_use]
    pub fn known(self) -> Option<Lsn> {
        self.is_known.then_some(self.at_least)
    }

    /// A position up to which the member certainly has WAL. It proves nothing about WAL that it lacks.
    #[must_use]
    pub fn at_least(self) -> Lsn {
        self.at_least
    }

    /// True if this member certainly has all WAL of the `other` one, on the same timeline.
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        other.known().is_some_and(|end| end <= self.at_least)
    }
}

/// A timeline ID. It does not identify a history: two nodes can both create timeline n+1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timeline(pub u32);

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The system identifier that initdb gives a database cluster (`pg_controldata`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SystemId(pub u64);

impl fmt::Display for SystemId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
