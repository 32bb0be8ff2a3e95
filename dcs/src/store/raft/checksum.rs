//! Adds checksums to the records on disk. A checksum covers the record's key and content, so that
//! damaged or misplaced records are detected.

use ring::digest::{Context, SHA256};

/// Length of the checksum: the first bytes of a SHA-256.
const CHECKSUM_LEN: usize = 8;

/// The checksum of a record is wrong.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the record {place} is damaged")]
pub(crate) struct ChecksumError {
    pub place: String,
}

/// Returns the content with its checksum. `place` is the record's key.
pub(crate) fn seal(place: &str, content: &[u8]) -> Vec<u8> {
    let mut sealed = digest(place, content).to_vec();
    sealed.extend_from_slice(content);
    sealed
}

/// Checks the checksum and returns the content.
pub(crate) fn open<'a>(place: &str, sealed: &'a [u8]) -> Result<&'a [u8], ChecksumError> {
    let parts = sealed.split_at_checked(CHECKSUM_LEN);
    let valid = parts.filter(|(seal, content)| digest(place, content) == **seal);
    valid.map(|(_, content)| content).ok_or_else(|| ChecksumError { place: place.to_owned() })
}

fn digest(place: &str, content: &[u8]) -> [u8; CHECKSUM_LEN] {
    let mut context = Context::new(&SHA256);
    context.update(place.as_bytes());
    context.update(&[0]);
    context.update(content);
    let mut short = [0; CHECKSUM_LEN];
    short.iter_mut().zip(context.finish().as_ref()).for_each(|(to, from)| *to = *from);
    short
}
