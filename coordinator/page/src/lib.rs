//! Checks the data pages of Postgres, and reads the names of their files. The formats are those of `storage/bufpage.h`,
//! `storage/checksum_impl.h` and `common/relpath.h`, with the default sizes.

pub mod heap;
mod relation_file;
pub mod transaction_log;

pub use relation_file::{Fork, RelationFile};

/// The size of a page, in bytes.
pub const PAGE_SIZE: usize = 8192;
/// The number of pages in one file of a relation.
pub const PAGES_PER_FILE: u32 = 131_072;
/// How many bytes at the start of a page [`Version::of`] needs.
pub const HEADER_SIZE: usize = 16;

/// Offsets in `PageHeaderData`.
const CHECKSUM: usize = 8;
const FLAGS: usize = 10;
const LOWER: usize = 12;
const UPPER: usize = 14;
const SPECIAL: usize = 16;
const VALID_FLAGS: u16 = 7;
const ALL_VISIBLE: u16 = 4;

/// What a check says about a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PageState {
    /// All bytes are zero. Postgres accepts that as a new page, even if the disk has lost its rows.
    Empty,
    /// Its header is possible, and its checksum is right.
    Valid(Version),
    /// Postgres would refuse it.
    Invalid,
}

/// The parts of the header that a standby has in common with its primary. Hint bits and the checksum differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version {
    /// The end of the last WAL record that has changed the page. 0 if none has.
    pub lsn: u64,
    /// True if all its rows are visible to all transactions.
    pub is_all_visible: bool,
    free_space: (u16, u16),
}

impl Version {
    /// Reads it from the first [`HEADER_SIZE`] bytes of a page. Missing bytes count as zero.
    #[must_use]
    pub fn of(header: &[u8]) -> Self {
        Self {
            lsn: u64::from(word(header, 0)) << 32 | u64::from(word(header, 4)),
            is_all_visible: field(header, FLAGS) & ALL_VISIBLE != 0,
            free_space: (field(header, LOWER), field(header, UPPER)),
        }
    }
}

fn field(page: &[u8], at: usize) -> u16 {
    page.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u16::from_ne_bytes(*bytes))
}

fn word(page: &[u8], at: usize) -> u32 {
    page.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u32::from_ne_bytes(*bytes))
}

/// Checks a page as `PageIsVerified` does. `number` counts from the start of the relation, not of the file.
#[must_use]
pub fn check(page: &[u8], number: u32, has_checksums: bool) -> PageState {
    let Ok(page) = <&[u8; PAGE_SIZE]>::try_from(page) else { return PageState::Invalid };
    let (lower, upper, special) = (field(page, LOWER), field(page, UPPER), field(page, SPECIAL));
    if upper == 0 {
        return if *page == [0; PAGE_SIZE] { PageState::Empty } else { PageState::Invalid };
    }
    let is_sane = field(page, FLAGS) & !VALID_FLAGS == 0
        && lower <= upper
        && upper <= special
        && usize::from(special) <= PAGE_SIZE
        && special % 4 == 0;
    if is_sane && (!has_checksums || checksum(page, number) == field(page, CHECKSUM)) {
        PageState::Valid(Version::of(page))
    } else {
        PageState::Invalid
    }
}

/// The start values of the 32 parallel FNV-1a sums.
const OFFSETS: [u32; 32] = [
    0x5B1F36E9, 0xB8525960, 0x02AB50AA, 0x1DE66D2A, 0x79FF467A, 0x9BB9F8A3, 0x217E7CD2, 0x83E13D2C,
    0xF8D4474F, 0xE39EB970, 0x42C6AE16, 0x993216FA, 0x7B093B5D, 0x98DAFF3C, 0xF718902A, 0x0B1C9CDB,
    0xE58F764B, 0x187636BC, 0x5D7B3BB1, 0xE73DE7DE, 0x92BEC979, 0xCCA6C0B2, 0x304A0979, 0x85AA43D4,
    0x783125BB, 0x6CA8EAA2, 0xE407EAC6, 0x4B5CFC3E, 0x9FBF8C76, 0x15CA20BE, 0xF2CA9FD3, 0x959BD756,
];
const FNV_PRIME: u32 = 16_777_619;
/// One word for each sum, in bytes.
const ROW: usize = 4 * OFFSETS.len();

/// `pg_checksum_page`.
fn checksum(page: &[u8; PAGE_SIZE], number: u32) -> u16 {
    let mut sums = OFFSETS;
    let mut add = |row: &[u8; ROW]| {
        for (sum, word) in sums.iter_mut().zip(row.as_chunks::<4>().0) {
            let mixed = *sum ^ u32::from_ne_bytes(*word);
            *sum = mixed.wrapping_mul(FNV_PRIME) ^ (mixed >> 17);
        }
    };
    let Some((first, rest)) = page.as_chunks::<ROW>().0.split_first() else { return 0 };
    let mut first = *first;
    first[CHECKSUM..FLAGS].fill(0);
    add(&first);
    rest.iter().for_each(&mut add);
    add(&[0; ROW]);
    add(&[0; ROW]);
    let folded = sums.iter().fold(number, |all, sum| all ^ sum);
    (folded % 65_535 + 1) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tests of the daemon compare the checksum with that of a real server.
    #[test]
    fn a_page_is_valid_only_whole_and_in_its_place() {
        let mut page = [0; PAGE_SIZE];
        assert_eq!(check(&page, 3, true), PageState::Empty);
        for (at, value) in [(LOWER, 24_u16), (UPPER, 8000), (SPECIAL, 8192), (8100, 7)] {
            page[at..at + 2].copy_from_slice(&value.to_ne_bytes());
        }
        let sum = checksum(&page, 3);
        page[CHECKSUM..FLAGS].copy_from_slice(&sum.to_ne_bytes());
        assert!(matches!(check(&page, 3, true), PageState::Valid(_)));
        assert_eq!(check(&page, 4, true), PageState::Invalid);
        assert!(matches!(check(&page, 4, false), PageState::Valid(_)));
        // pg_checksums takes a page with an empty first sector for a new one.
        page[..512].fill(0);
        assert_eq!(check(&page, 3, false), PageState::Invalid);
    }
}
