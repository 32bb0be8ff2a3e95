//! Writes JSON with Patroni's format: `", "` between items and `": "` after keys.

use std::io;

use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};

/// Returns `value` with Patroni's separators.
#[must_use]
pub fn spaced(value: &impl Serialize) -> String {
    let mut bytes = Vec::new();
    // This cannot fail, because it writes into memory, and all keys of the documents are texts.
    let _ = value.serialize(&mut Serializer::with_formatter(&mut bytes, SpacedFormatter));
    String::from_utf8(bytes).unwrap_or_default()
}

struct SpacedFormatter;

impl SpacedFormatter {
    fn separate<W: ?Sized + io::Write>(writer: &mut W, first: bool) -> io::Result<()> {
        if first { Ok(()) } else { writer.write_all(b", ") }
    }
}

impl Formatter for SpacedFormatter {
    fn begin_array_value<W: ?Sized + io::Write>(&mut self, writer: &mut W, first: bool) -> io::Result<()> {
        Self::separate(writer, first)
    }

    fn begin_object_key<W: ?Sized + io::Write>(&mut self, writer: &mut W, first: bool) -> io::Result<()> {
        Self::separate(writer, first)
    }

    fn begin_object_value<W: ?Sized + io::Write>(&mut self, writer: &mut W) -> io::Result<()> {
        writer.write_all(b": ")
    }
}
