//! A duration that the API writes as a Go duration string.

use serde::de::{Deserialize, Deserializer, Error as _};
use serde::ser::{Serialize, Serializer};

use super::Duration;
use crate::field::Field;

/// `"1m0s"` in the API and `""` for none; nanoseconds when stored. Both forms are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DurationString(pub Duration);

impl Serialize for DurationString {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match (serializer.is_human_readable(), self.is_zero()) {
            (false, _) => serializer.serialize_i64(self.0.0),
            (true, true) => serializer.serialize_str(""),
            (true, false) => serializer.collect_str(&self.0),
        }
    }
}

impl<'de> Deserialize<'de> for DurationString {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(serde::Deserialize)]
        #[serde(untagged, expecting = "a duration such as \"1h\", or nanoseconds")]
        enum Encoded {
            Nanoseconds(i64),
            Text(String),
        }
        match Encoded::deserialize(deserializer)? {
            Encoded::Nanoseconds(nanoseconds) => Ok(Self(Duration(nanoseconds))),
            Encoded::Text(text) if text.is_empty() => Ok(Self::default()),
            Encoded::Text(text) => Duration::parse(&text).map(Self).map_err(D::Error::custom),
        }
    }
}

impl Field for DurationString {
    fn is_zero(&self) -> bool {
        self.0.0 == 0
    }
}
