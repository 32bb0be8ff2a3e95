//! Reads the rows of a table's page (`access/htup_details.h`), and its bit in the visibility map.

use crate::{CHECKSUM, FLAGS, LOWER, PAGE_SIZE, SPECIAL, UPPER, checksum, field, word};

/// `SizeOfPageHeaderData`.
const PAGE_HEADER: usize = 24;
/// Offsets in `HeapTupleHeaderData`, and its size.
const XMAX: usize = 4;
const INFOMASK: usize = 20;
const ROW_HEADER: usize = 23;
/// Bits of `t_infomask`. Both hints about `xmin` together mean that the row is frozen.
const XMIN_HINTS: u16 = 0x0300;
const XMIN_COMMITTED: u16 = 0x0100;
const XMAX_HINTS: u16 = 0x0C00;
const XMAX_IS_MULTI: u16 = 0x1000;
const LP_NORMAL: u32 = 1;
const FIRST_NORMAL_XID: u32 = 3;
/// How many pages of a table one page of the visibility map describes.
const PAGES_PER_MAP: u32 = (PAGE_SIZE - PAGE_HEADER) as u32 * 4;

/// Returns where the rows begin. `None` for a page of an index, a sequence or another access method.
fn rows(page: &[u8]) -> Option<Vec<usize>> {
    if usize::from(field(page, SPECIAL)) != PAGE_SIZE {
        return None;
    }
    let pointers = (PAGE_HEADER..usize::from(field(page, LOWER))).step_by(4).map(|at| word(page, at));
    let place = |pointer: u32| {
        let (start, length) = ((pointer & 0x7FFF) as usize, (pointer >> 17) as usize);
        let is_inside = start >= usize::from(field(page, UPPER)) && start + length <= PAGE_SIZE;
        (is_inside && length >= ROW_HEADER && start % 8 == 0).then_some(start)
    };
    pointers.filter(|pointer| (pointer >> 15) & 3 == LP_NORMAL).map(place).collect()
}

/// Removes from a valid page the hint bits about the transactions from `first` on. Postgres then asks the commit log
/// again. Returns true if the page has changed. `number` counts from the start of the relation.
pub fn clear_hints(page: &mut [u8; PAGE_SIZE], number: u32, has_checksums: bool, first: u32) -> bool {
    let is_recent = |xid: u32| xid >= FIRST_NORMAL_XID && xid.wrapping_sub(first).cast_signed() >= 0;
    let mut has_changed = false;
    for row in rows(page).unwrap_or_default() {
        let before = field(page, row + INFOMASK);
        let mut bits = before;
        if is_recent(word(page, row)) && bits & XMIN_HINTS != XMIN_HINTS {
            bits &= !XMIN_HINTS;
        }
        if is_recent(word(page, row + XMAX)) && bits & XMAX_IS_MULTI == 0 {
            bits &= !XMAX_HINTS;
        }
        if let Some(place) = page.get_mut(row + INFOMASK..row + INFOMASK + 2).filter(|_| bits != before) {
            place.copy_from_slice(&bits.to_ne_bytes());
            has_changed = true;
        }
    }
    if has_changed && has_checksums {
        let sum = checksum(page, number);
        page[CHECKSUM..FLAGS].copy_from_slice(&sum.to_ne_bytes());
    }
    has_changed
}

/// Returns the transactions that have committed according to the rows which they wrote in this valid page.
#[must_use]
pub fn hinted_commits(page: &[u8]) -> Vec<u32> {
    let is_hinted = |row: &usize| field(page, row + INFOMASK) & XMIN_HINTS == XMIN_COMMITTED;
    let hinted = rows(page).unwrap_or_default().into_iter().filter(is_hinted);
    let mut xids: Vec<u32> =
        hinted.map(|row| word(page, row)).filter(|xid| *xid >= FIRST_NORMAL_XID).collect();
    xids.dedup();
    xids
}

/// True if two valid versions of a page differ in more than hints. Their LSNs can differ for a hint alone.
#[must_use]
pub fn has_other_content(one: &[u8], other: &[u8]) -> bool {
    let bounds = |page: &[u8]| [LOWER, UPPER, SPECIAL].map(|at| usize::from(field(page, at)));
    let transactions = |page: &[u8]| {
        Some(
            rows(page)?
                .into_iter()
                .map(|row| (row, word(page, row), word(page, row + XMAX)))
                .collect::<Vec<_>>(),
        )
    };
    let [_, upper, special] = bounds(one);
    bounds(one) != bounds(other)
        || match (transactions(one), transactions(other)) {
            (None, None) => one.get(upper..special) != other.get(upper..special),
            (one, other) => one != other,
        }
}

/// Returns the page of the visibility map that describes this page of the table.
#[must_use]
pub const fn map_page(number: u32) -> u32 {
    number / PAGES_PER_MAP
}

/// True if that page of the map says that all rows of this page of the table are visible.
#[must_use]
pub fn is_visible_in_map(map: &[u8], number: u32) -> bool {
    let index = (number % PAGES_PER_MAP) as usize;
    map.get(PAGE_HEADER + index / 4).is_some_and(|byte| (byte >> (index % 4 * 2)) & 1 == 1)
}

/// Returns the last page of the table that this page of the map calls visible. `block` is its place in the map.
#[must_use]
pub fn last_visible(map: &[u8], block: u32) -> Option<u32> {
    let first = block.checked_mul(PAGES_PER_MAP)?;
    let last_byte = map.get(PAGE_HEADER..)?.iter().rposition(|byte| *byte != 0)? as u32;
    (first..first.checked_add((last_byte + 1) * 4)?).rev().find(|number| is_visible_in_map(map, *number))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{PageState, check};

    fn page(rows: &[(u32, u32, u16)]) -> [u8; PAGE_SIZE] {
        let mut page = [0; PAGE_SIZE];
        let mut put = |at: usize, bytes: &[u8]| page[at..at + bytes.len()].copy_from_slice(bytes);
        for (index, (xmin, xmax, bits)) in rows.iter().enumerate() {
            let row = PAGE_SIZE - 32 * (index + 1);
            put(PAGE_HEADER + 4 * index, &(row as u32 | LP_NORMAL << 15 | 28 << 17).to_ne_bytes());
            put(row, &xmin.to_ne_bytes());
            put(row + XMAX, &xmax.to_ne_bytes());
            put(row + INFOMASK, &bits.to_ne_bytes());
        }
        for (at, value) in [(LOWER, 24 + 4 * rows.len()), (UPPER, 8192 - 32 * rows.len()), (SPECIAL, 8192)] {
            put(at, &(value as u16).to_ne_bytes());
        }
        page
    }

    #[test]
    fn a_frozen_row_and_one_without_a_hint_name_no_commit() {
        let rows =
            [(7, 0, 0x0900), (7, 0, 0x0900), (8, 0, 0x0B00), (9, 0, 0x0800), (10, 0, 0x0A00), (1, 0, 0x0100)];
        assert_eq!(hinted_commits(&page(&rows)), [7]);
    }

    #[test]
    fn the_last_visible_page_is_counted_from_the_start_of_the_table() {
        let mut map = [0; PAGE_SIZE];
        assert_eq!(last_visible(&map, 0), None);
        map[PAGE_HEADER + 2] = 0b0000_1101;
        assert_eq!([0, 1].map(|block| last_visible(&map, block)), [Some(9), Some(PAGES_PER_MAP + 9)]);
    }

    #[test]
    fn only_hints_about_recent_transactions_are_cleared() {
        let first = u32::MAX - 5;
        let mut own = page(&[(7, 0, 0x0900), (first - 1, first, 0x0500), (7, 9, 0x1B00)]);
        let before = own;
        assert!(clear_hints(&mut own, 2, true, first));
        let bits: Vec<u16> = rows(&own).unwrap().iter().map(|row| field(&own, row + INFOMASK)).collect();
        assert_eq!(bits, [0x0800, 0x0100, 0x1B00]);
        assert!(matches!(check(&own, 2, true), PageState::Valid(_)));
        assert!(!has_other_content(&own, &before));
        assert!(has_other_content(&page(&[(7, 0, 0)]), &page(&[(7, 8, 0)])), "a row was deleted");
    }
}
