//! A state or role that another program has written. A newer version may have words that this one does not know.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A value that records and answers have as a fixed text.
pub trait Keyword: Copy + PartialEq {
    /// Returns the value with this text.
    fn parse(text: &str) -> Option<Self>;
    /// Returns its text.
    fn keyword(self) -> &'static str;
}

/// What a member reports. It is serialized as its text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reported<T> {
    /// A value that this version knows.
    Known(T),
    /// Any other text, which is shown as it came and equals no value. Empty if the field is missing.
    Other(String),
}

impl<T: Keyword> Reported<T> {
    /// Returns the value, if this version knows it.
    #[must_use]
    pub fn known(&self) -> Option<T> {
        match self {
            Self::Known(value) => Some(*value),
            Self::Other(_) => None,
        }
    }

    /// True if it is one of these values.
    #[must_use]
    pub fn is_any_of(&self, values: &[T]) -> bool {
        self.known().is_some_and(|value| values.contains(&value))
    }

    /// Returns the text, to show it.
    #[must_use]
    pub fn text(&self) -> &str {
        match self {
            Self::Known(value) => value.keyword(),
            Self::Other(text) => text,
        }
    }
}

impl<T> Default for Reported<T> {
    fn default() -> Self {
        Self::Other(String::new())
    }
}

impl<T: Keyword> From<T> for Reported<T> {
    fn from(value: T) -> Self {
        Self::Known(value)
    }
}

impl<T: Keyword> From<&str> for Reported<T> {
    fn from(text: &str) -> Self {
        T::parse(text).map_or_else(|| Self::Other(text.to_owned()), Self::Known)
    }
}

impl<T: Keyword> PartialEq<T> for Reported<T> {
    fn eq(&self, value: &T) -> bool {
        self.known() == Some(*value)
    }
}

impl<T: Keyword> fmt::Display for Reported<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.text())
    }
}

impl<T: Keyword> Serialize for Reported<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.text())
    }
}

impl<'de, T: Keyword> Deserialize<'de> for Reported<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|text| text.as_str().into())
    }
}
