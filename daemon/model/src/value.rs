//! Basic value types: shared strings, IDs, times, durations and bytes.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use base64::Engine as _;
use serde::de::{Deserialize, Deserializer};
use serde::ser::{Serialize, Serializer};

use crate::field::Field;

mod duration_string;
mod id;
mod time;

pub use duration_string::DurationString;
pub use id::{AllocationId, DeploymentId, EvaluationId, InvalidId, KeyId, NodeId, ObjectId};
pub use time::{Duration, InvalidDuration, Time};

/// An immutable, reference-counted string. Cloning is cheap, so a million allocations can share one job ID.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SharedStr(Arc<str>);

/// The former name of [`SharedStr`], for users of `nomadd-api`.
#[deprecated(note = "renamed to `SharedStr`")]
pub type Text = SharedStr;

impl Default for SharedStr {
    fn default() -> Self {
        thread_local!(static EMPTY: SharedStr = SharedStr(Arc::from("")));
        EMPTY.with(SharedStr::clone)
    }
}
impl SharedStr {
    /// The string as a slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}
impl Deref for SharedStr {
    type Target = str;
    fn deref(&self) -> &str {
        &self.0
    }
}
impl Borrow<str> for SharedStr {
    fn borrow(&self) -> &str {
        &self.0
    }
}
impl AsRef<str> for SharedStr {
    fn as_ref(&self) -> &str {
        &self.0
    }
}
impl From<&str> for SharedStr {
    fn from(text: &str) -> Self {
        if text.is_empty() { Self::default() } else { Self(Arc::from(text)) }
    }
}
impl From<String> for SharedStr {
    fn from(text: String) -> Self {
        Self::from(text.as_str())
    }
}
impl From<&String> for SharedStr {
    fn from(text: &String) -> Self {
        Self::from(text.as_str())
    }
}
impl PartialEq<str> for SharedStr {
    fn eq(&self, other: &str) -> bool {
        &*self.0 == other
    }
}
impl PartialEq<&str> for SharedStr {
    fn eq(&self, other: &&str) -> bool {
        &*self.0 == *other
    }
}
impl fmt::Debug for SharedStr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.0, f)
    }
}
impl fmt::Display for SharedStr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}
impl Serialize for SharedStr {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}
impl<'de> Deserialize<'de> for SharedStr {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        crate::field::parse_str(deserializer, |text| Ok::<_, std::convert::Infallible>(Self::from(text)))
    }
}
impl Field for SharedStr {
    fn is_zero(&self) -> bool {
        self.0.is_empty()
    }
}

/// Bytes: base64 text in the API, raw when stored. An absent payload is `null`.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Bytes(pub Vec<u8>);

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.serialize_str(&base64::engine::general_purpose::STANDARD.encode(&self.0))
        } else {
            serializer.serialize_bytes(&self.0)
        }
    }
}
impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl<'de> serde::de::Visitor<'de> for Visitor {
            type Value = Bytes;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes as base64 text")
            }
            fn visit_str<E: serde::de::Error>(self, v: &str) -> Result<Bytes, E> {
                base64::engine::general_purpose::STANDARD.decode(v).map(Bytes).map_err(E::custom)
            }
            fn visit_bytes<E>(self, v: &[u8]) -> Result<Bytes, E> {
                Ok(Bytes(v.to_vec()))
            }
            fn visit_seq<A: serde::de::SeqAccess<'de>>(self, mut seq: A) -> Result<Bytes, A::Error> {
                let mut bytes = Vec::new();
                while let Some(byte) = seq.next_element()? {
                    bytes.push(byte);
                }
                Ok(Bytes(bytes))
            }
        }
        deserializer.deserialize_any(Visitor)
    }
}
impl Field for Bytes {
    fn is_zero(&self) -> bool {
        self.0.is_empty()
    }
    fn is_null(&self) -> bool {
        self.0.is_empty()
    }
}
