//! Writes JSON with Patroni's format: keys in a fixed order, `", "` between items and `": "` after
//! keys.

use std::fmt::{Display, Write as _};
use std::io;

use serde::Serialize;
use serde_json::Value;
use serde_json::ser::{Formatter, Serializer};

/// A JSON object that is being built. The keys keep their order.
pub(crate) struct JsonObject(String);

impl JsonObject {
    pub(crate) fn new() -> Self {
        Self("{".to_owned())
    }

    fn key(&mut self, key: &str) {
        if self.0.len() > 1 {
            self.0.push_str(", ");
        }
        self.0.push_str(&quoted(key));
        self.0.push_str(": ");
    }

    /// Adds a value that is already JSON.
    pub(crate) fn raw(&mut self, key: &str, json: &str) -> &mut Self {
        self.key(key);
        self.0.push_str(json);
        self
    }

    pub(crate) fn text(&mut self, key: &str, text: &str) -> &mut Self {
        self.raw(key, &quoted(text))
    }

    pub(crate) fn number(&mut self, key: &str, number: impl Display) -> &mut Self {
        self.key(key);
        let _ = write!(self.0, "{number}");
        self
    }

    pub(crate) fn flag(&mut self, key: &str, on: bool) -> &mut Self {
        self.raw(key, if on { "true" } else { "false" })
    }

    /// Adds `"key": true` if `on` is true, otherwise nothing.
    pub(crate) fn flag_if(&mut self, key: &str, on: bool) -> &mut Self {
        if on { self.flag(key, true) } else { self }
    }

    pub(crate) fn null(&mut self, key: &str) -> &mut Self {
        self.raw(key, "null")
    }

    pub(crate) fn value(&mut self, key: &str, value: &Value) -> &mut Self {
        self.raw(key, &spaced(value))
    }

    pub(crate) fn finish(mut self) -> String {
        self.0.push('}');
        self.0
    }
}

/// Builds an array of values that are already JSON.
pub(crate) fn array(items: impl IntoIterator<Item = String>) -> String {
    let mut text = "[".to_owned();
    for item in items {
        if text.len() > 1 {
            text.push_str(", ");
        }
        text.push_str(&item);
    }
    text.push(']');
    text
}

/// Returns `value` with Patroni's separators.
pub(crate) fn spaced(value: &Value) -> String {
    let mut bytes = Vec::new();
    // This cannot fail, because it writes into memory.
    let _ = value.serialize(&mut Serializer::with_formatter(&mut bytes, SpacedFormatter));
    String::from_utf8(bytes).unwrap_or_default()
}

/// Returns `text` as a JSON string.
pub(crate) fn quoted(text: &str) -> String {
    serde_json::to_string(text).unwrap_or_default()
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
