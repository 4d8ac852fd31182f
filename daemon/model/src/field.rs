//! Serialization support for the fields of API structs: zero values, `null` handling and case-insensitive keys.
//!
//! Only the code that `api_struct!` generates needs this module.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::de::{Deserialize, Deserializer, Error as _, MapAccess};
use serde::ser::{Serialize, Serializer};

/// A type that can be a field of an API struct.
pub trait Field {
    /// Whether this is the value that an absent field has.
    fn is_zero(&self) -> bool;
    /// Whether the API writes `null` for it (Go's nil lists and maps).
    fn is_null(&self) -> bool {
        false
    }
}

/// Serializes a field, writing `null` for an empty list or map as Go does.
pub struct NullIfEmpty<'a, T>(pub &'a T);

impl<T: Field + Serialize> Serialize for NullIfEmpty<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.is_null() { serializer.serialize_none() } else { self.0.serialize(serializer) }
    }
}

/// A JSON object.
pub type Object = serde_json::Map<String, serde_json::Value>;

/// Inserts a field's zero value into an object that lacks the key.
pub fn complete<T: Field + Default + Serialize>(object: &mut Object, key: &str) {
    if !object.contains_key(key) {
        // Serializing a zero value cannot fail.
        object.insert(key.to_owned(), serde_json::to_value(NullIfEmpty(&T::default())).unwrap_or_default());
    }
}

/// A field name from the input.
pub struct Key<'de>(Cow<'de, str>);

impl Key<'_> {
    /// The position of the name in `field_names`, ignoring case, or their count if it is unknown. `next` is the
    /// expected position, because fields usually arrive in declaration order.
    pub fn position_in(&self, field_names: &[&str], next: &mut usize) -> usize {
        let (before, after) = field_names.split_at_checked(*next).unwrap_or((field_names, &[]));
        let find_in = |names: &[&str]| names.iter().position(|name| *name == self.0);
        let found = find_in(after).map(|position| before.len() + position).or_else(|| find_in(before));
        let found = found.or_else(|| field_names.iter().position(|name| name.eq_ignore_ascii_case(&self.0)));
        found.map_or(field_names.len(), |position| {
            *next = position + 1;
            position
        })
    }
}

impl<'de> Deserialize<'de> for Key<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl<'de> serde::de::Visitor<'de> for Visitor {
            type Value = Key<'de>;
            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("a field name")
            }
            fn visit_borrowed_str<E>(self, v: &'de str) -> Result<Self::Value, E> {
                Ok(Key(Cow::Borrowed(v)))
            }
            fn visit_str<E>(self, v: &str) -> Result<Self::Value, E> {
                Ok(Key(Cow::Owned(v.to_owned())))
            }
            fn visit_string<E>(self, v: String) -> Result<Self::Value, E> {
                Ok(Key(Cow::Owned(v)))
            }
        }
        deserializer.deserialize_str(Visitor)
    }
}

/// Reads one value; `null` is the zero value, an error names the field.
pub fn read<'de, A: MapAccess<'de>, T: Deserialize<'de> + Default>(map: &mut A, key: &str) -> Result<T, A::Error> {
    match map.next_value::<Option<T>>() {
        Ok(value) => Ok(value.unwrap_or_default()),
        Err(source) => Err(A::Error::custom(format_args!("{key}: {source}"))),
    }
}

/// Parses a value from a borrowed string. serde's `Cow` would copy it first, and a Nomad allocation has a dozen such
/// fields.
pub fn parse_str<'de, D: Deserializer<'de>, T, E: std::fmt::Display>(
    deserializer: D,
    parse: fn(&str) -> Result<T, E>,
) -> Result<T, D::Error> {
    struct Visitor<T, E>(fn(&str) -> Result<T, E>);
    impl<T, E: std::fmt::Display> serde::de::Visitor<'_> for Visitor<T, E> {
        type Value = T;
        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("a string")
        }
        fn visit_str<F: serde::de::Error>(self, text: &str) -> Result<T, F> {
            (self.0)(text).map_err(F::custom)
        }
    }
    deserializer.deserialize_str(Visitor(parse))
}

/// A zero-sized field that API clients expect. It always serializes as `""`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EmptyString;

impl Serialize for EmptyString {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str("")
    }
}
impl<'de> Deserialize<'de> for EmptyString {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        serde::de::IgnoredAny::deserialize(deserializer).map(|_| Self)
    }
}
impl Field for EmptyString {
    fn is_zero(&self) -> bool {
        true
    }
}

/// A string that is not a variant of a string enum.
#[derive(Debug, Clone, thiserror::Error)]
#[error("unknown value {value:?}; one of {} is expected", expected.join(", "))]
pub struct UnknownVariant {
    /// The string that was rejected.
    pub value: String,
    /// The valid strings.
    pub expected: &'static [&'static str],
}

macro_rules! impl_field_with_zero {
    ($($ty:ty => $zero:expr),* $(,)?) => {$(
        impl Field for $ty { fn is_zero(&self) -> bool { *self == $zero } }
    )*};
}
impl_field_with_zero!(bool => false, u8 => 0, u16 => 0, u32 => 0, u64 => 0, usize => 0, i8 => 0, i16 => 0, i32 => 0, i64 => 0, f32 => 0.0, f64 => 0.0);

impl Field for String {
    fn is_zero(&self) -> bool {
        self.is_empty()
    }
}
impl Field for serde_json::Value {
    fn is_zero(&self) -> bool {
        self.is_null()
    }
}
impl<T> Field for Option<T> {
    fn is_zero(&self) -> bool {
        self.is_none()
    }
}
impl<T> Field for Vec<T> {
    fn is_zero(&self) -> bool {
        self.is_empty()
    }
    fn is_null(&self) -> bool {
        self.is_empty()
    }
}
impl<K, V> Field for BTreeMap<K, V> {
    fn is_zero(&self) -> bool {
        self.is_empty()
    }
    fn is_null(&self) -> bool {
        self.is_empty()
    }
}
impl Field for serde_json::Map<String, serde_json::Value> {
    fn is_zero(&self) -> bool {
        self.is_empty()
    }
    fn is_null(&self) -> bool {
        self.is_empty()
    }
}
impl<T: Field + ?Sized> Field for Arc<T> {
    fn is_zero(&self) -> bool {
        (**self).is_zero()
    }
    fn is_null(&self) -> bool {
        (**self).is_null()
    }
}
impl<T: Field + ?Sized> Field for Box<T> {
    fn is_zero(&self) -> bool {
        (**self).is_zero()
    }
    fn is_null(&self) -> bool {
        (**self).is_null()
    }
}
