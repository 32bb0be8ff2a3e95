//! Shortens the bundle. Most pages of a database's catalogs are those of the first database, apart from their LSN and
//! checksum. Both sides remember the first page of each file name and number, in the same order.
//!
//! Format of a page: the byte 0 and the page, or the byte 1 and its first bytes.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::path::Path;

use matriarch_page::PAGE_SIZE;

/// The size of `pd_lsn` and `pd_checksum`.
const OWN_BYTES: usize = 10;
/// The most pages that are remembered.
const MAX_PAGES: usize = 4096;

/// The first pages.
#[derive(Debug, Default)]
pub(super) struct Twins(BTreeMap<(OsString, u64), Vec<u8>>);

impl Twins {
    /// Writes `size` bytes of the file with this path.
    pub(super) fn pack(
        &mut self,
        (path, size): (&Path, u64),
        from: &mut impl Read,
        to: &mut impl Write,
    ) -> io::Result<()> {
        let mut page = Vec::new();
        for (key, length) in pages(path, size) {
            page.resize(length, 0);
            from.read_exact(&mut page)?;
            let is_twin =
                self.0.get(&key).is_some_and(|first| first.get(OWN_BYTES..) == page.get(OWN_BYTES..));
            let sent = page.get(..OWN_BYTES).filter(|_| is_twin).unwrap_or(&page);
            to.write_all(&[u8::from(is_twin)])?;
            to.write_all(sent)?;
            self.remember(path, key, &page);
        }
        Ok(())
    }

    /// Reads what [`Self::pack`] has written.
    pub(super) fn unpack(
        &mut self,
        (path, size): (&Path, u64),
        from: &mut impl Read,
        to: &mut impl Write,
    ) -> io::Result<()> {
        let (mut page, mut is_twin) = (Vec::new(), [0]);
        for (key, length) in pages(path, size) {
            from.read_exact(&mut is_twin)?;
            let sent = match (is_twin, self.0.get(&key)) {
                ([0], _) => length,
                ([1], Some(first)) if length == PAGE_SIZE => {
                    page.clone_from(first);
                    OWN_BYTES
                }
                _ => return Err(io::Error::other("the bundle is damaged")),
            };
            page.resize(length, 0);
            from.read_exact(page.get_mut(..sent).unwrap_or_default())?;
            to.write_all(&page)?;
            self.remember(path, key, &page);
        }
        Ok(())
    }

    fn remember(&mut self, path: &Path, key: (OsString, u64), page: &[u8]) {
        let is_catalog = path.starts_with("base") || path.starts_with("pg_tblspc");
        if is_catalog && page.len() == PAGE_SIZE && self.0.len() < MAX_PAGES {
            self.0.entry(key).or_insert_with(|| page.to_vec());
        }
    }
}

/// Returns the key and the length of each page of a file.
fn pages(path: &Path, size: u64) -> impl Iterator<Item = ((OsString, u64), usize)> {
    let name = path.file_name().unwrap_or_default().to_owned();
    (0..size)
        .step_by(PAGE_SIZE)
        .map(move |at| ((name.clone(), at), (size - at).min(PAGE_SIZE as u64) as usize))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_that_differs_only_in_its_lsn_is_sent_once() {
        let page = |lsn: u8, rows: u8| [vec![lsn; OWN_BYTES], vec![rows; PAGE_SIZE - OWN_BYTES]].concat();
        let files = [
            ("base/1/1259", [page(1, 7), page(1, 8)].concat()),
            ("base/5/1259", [page(2, 7), page(2, 9), b"end".to_vec()].concat()),
            ("base/6/1259", b"short".to_vec()),
        ];
        let (mut sender, mut receiver, mut bundle) = (Twins::default(), Twins::default(), Vec::new());
        for (path, content) in &files {
            sender
                .pack((Path::new(path), content.len() as u64), &mut content.as_slice(), &mut bundle)
                .unwrap();
        }
        assert!(bundle.len() < 3 * PAGE_SIZE + 100, "{}", bundle.len());
        let mut rest = bundle.as_slice();
        for (path, content) in &files {
            let mut file = Vec::new();
            receiver.unpack((Path::new(path), content.len() as u64), &mut rest, &mut file).unwrap();
            assert_eq!(&file, content);
        }
    }
}
