//! The files of `pg_xact` and `pg_multixact`. They have no checksum, but each entry is written once, and is then the
//! same on all members.

use crate::{PAGE_SIZE, word};

/// `SLRU_PAGES_PER_SEGMENT`.
const PAGES_PER_SEGMENT: usize = 32;
/// The size of a full file, in bytes.
pub const SEGMENT_SIZE: usize = PAGES_PER_SEGMENT * PAGE_SIZE;
/// Four members share a group: a byte of flags for each, and then their transaction IDs.
const GROUP_SIZE: usize = 20;
/// More than the transactions that can be open at a checkpoint.
const MAX_DISPUTES: usize = 20_000;
/// The entry of a committed transaction.
pub const COMMITTED: u64 = 1;
const ABORTED: u64 = 2;

/// A log with one entry for each number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Log {
    /// How each transaction has ended.
    Commits,
    /// Where the members of each multixact begin.
    Offsets {
        /// The size of an entry, in bytes.
        width: usize,
    },
    /// The transactions in the multixacts.
    Members,
}

/// The entries that are complete and still needed: from `oldest` up to `next`, modulo 2^32.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entries {
    /// The first one.
    pub oldest: u32,
    /// The one after the last.
    pub next: u32,
}

impl Entries {
    /// True if this one is among them.
    #[must_use]
    pub const fn contains(self, number: u32) -> bool {
        number.wrapping_sub(self.oldest) < self.next.wrapping_sub(self.oldest)
    }
}

/// An entry on which two members differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dispute {
    /// Its place in the file.
    pub index: usize,
    /// Its number in the log, modulo 2^32.
    pub number: u32,
}

impl Log {
    /// The logs of a major version of Postgres.
    #[must_use]
    pub const fn all(major: u32) -> [Self; 3] {
        [Self::Commits, Self::Offsets { width: if major >= 19 { 8 } else { 4 } }, Self::Members]
    }

    /// Its place in the data directory.
    #[must_use]
    pub const fn directory(self) -> &'static str {
        match self {
            Self::Commits => "pg_xact",
            Self::Offsets { .. } => "pg_multixact/offsets",
            Self::Members => "pg_multixact/members",
        }
    }

    const fn entries_per_page(self) -> usize {
        match self {
            Self::Commits => PAGE_SIZE * 4,
            Self::Offsets { width } => PAGE_SIZE / width,
            Self::Members => PAGE_SIZE / GROUP_SIZE * 4,
        }
    }

    /// Returns the file that has this entry, and the index in it. Not for [`Self::Members`], whose files have longer
    /// names since Postgres 19.
    #[must_use]
    pub fn locate(self, number: u32) -> (String, usize) {
        let per_file = self.entries_per_page() * PAGES_PER_SEGMENT;
        (format!("{}/{:04X}", self.directory(), number as usize / per_file), number as usize % per_file)
    }

    /// Returns an entry of a file. `None` if it has no final value, or the file ends before.
    #[must_use]
    pub fn value(self, file: &[u8], index: usize) -> Option<u64> {
        let start = index / self.entries_per_page() * PAGE_SIZE;
        let (page, index) = (file.get(start..start + PAGE_SIZE)?, index % self.entries_per_page());
        let value = match self {
            Self::Commits => Some(u64::from((page.get(index / 4)? >> (index % 4 * 2)) & 3))
                .filter(|status| matches!(*status, COMMITTED | ABORTED))?,
            Self::Offsets { width: 4 } => u64::from(word(page, index * 4)),
            Self::Offsets { width } => u64::from_ne_bytes(*page.get(index * width..)?.first_chunk()?),
            Self::Members => {
                let group = index / 4 * GROUP_SIZE;
                let flags = (word(page, group) >> (index % 4 * 8)) & 0xFF;
                u64::from(flags) << 32 | u64::from(word(page, group + 4 + index % 4 * 4))
            }
        };
        (value != 0).then_some(value)
    }

    /// Returns the first few entries for which the other version of the file with this name has another final value. A
    /// transaction that a crash has ended has no value, and counts as aborted.
    #[must_use]
    pub fn disputes(self, name: &str, own: &[u8], other: &[u8], entries: Entries) -> Vec<Dispute> {
        let per_file = self.entries_per_page() * PAGES_PER_SEGMENT;
        let Ok(file) = u64::from_str_radix(name, 16) else { return Vec::new() };
        let first = file.wrapping_mul(per_file as u64) as u32;
        let is_disputed = |entry: &Dispute| {
            entries.contains(entry.number)
                && match (self.value(own, entry.index), self.value(other, entry.index)) {
                    (_, None) => false,
                    (None, Some(ABORTED)) => self != Self::Commits,
                    (own, other) => own != other,
                }
        };
        let all = (0..per_file).map(|index| Dispute { index, number: first.wrapping_add(index as u32) });
        all.filter(is_disputed).take(MAX_DISPUTES).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_final_value_in_the_range_is_disputed() {
        let file = |byte: u8| [vec![0, byte], vec![0; PAGE_SIZE - 2]].concat();
        let dispute = |own: &[u8], other, oldest, next| {
            Log::Commits
                .disputes("0000", own, &file(other), Entries { oldest, next })
                .first()
                .map(|it| it.index)
        };
        assert_eq!(dispute(&file(0), 0b0110, 3, 8), Some(5), "4 is aborted, and 5 is committed");
        assert_eq!(dispute(&[], 0b0110, u32::MAX - 9, 8), Some(5), "a missing file, after a wraparound");
        assert_eq!(dispute(&file(0b0101), 0b0110, 3, 8), Some(4));
        assert_eq!(dispute(&file(0b0110), 0, 3, 8), None, "the other member lacks them");
        assert_eq!(dispute(&file(0), 0b0110, 3, 5), None);
        assert_eq!(dispute(&file(0), 0b0110, 6, 8), None);
    }
}
