//! Fields of Patroni's requests and records, which may hold any JSON value.

use std::borrow::Cow;
use std::marker::PhantomData;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

/// A value that should be a `T`. It has the schema of `T`, but any JSON is read. So a handler can
/// accept `"on"` for true, tell `null` from a missing field, and refuse with Patroni's error text.
#[derive(Debug, Clone, PartialEq)]
pub struct Lenient<T>(Option<Value>, PhantomData<T>);

impl<T> Lenient<T> {
    /// Takes a value without a check of its type. `None` is a missing field.
    #[must_use]
    pub fn unchecked(value: Option<Value>) -> Self {
        Self(value, PhantomData)
    }

    /// Returns the value as it was sent; `None` if the field is missing.
    #[must_use]
    pub fn value(&self) -> Option<&Value> {
        self.0.as_ref()
    }

    /// True if the field is missing.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        self.0.is_none()
    }
}

impl<T> Default for Lenient<T> {
    fn default() -> Self {
        Self::unchecked(None)
    }
}

impl<T: Into<Value>> From<Option<T>> for Lenient<T> {
    fn from(value: Option<T>) -> Self {
        Self::unchecked(value.map(Into::into))
    }
}

impl<T> Serialize for Lenient<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de, T> Deserialize<'de> for Lenient<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Value::deserialize(deserializer).map(|value| Self::unchecked(Some(value)))
    }
}

impl<T: JsonSchema> JsonSchema for Lenient<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("Lenient_{}", T::schema_name()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        generator.subschema_for::<T>()
    }
}

/// An integer or a text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
pub enum NumberOrText {
    /// An integer.
    Number(u64),
    /// A text.
    Text(String),
}

impl From<NumberOrText> for Value {
    fn from(value: NumberOrText) -> Self {
        match value {
            NumberOrText::Number(number) => number.into(),
            NumberOrText::Text(text) => text.into(),
        }
    }
}
