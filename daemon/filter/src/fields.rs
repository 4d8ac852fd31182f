//! Serializes only selected top-level fields of an object. A job has hundreds of nested values, and a filter usually
//! reads one or two fields.

use std::fmt::{self, Display, Formatter, Write as _};

use serde::ser::{Error as _, Impossible, Serialize, SerializeMap, Serializer};
use serde_json::{Error, Map, Value};

/// Serializes the fields with these names, ignoring case.
pub(super) fn serialize_selected<T: Serialize>(object: &T, names: &[String]) -> Result<Map<String, Value>, Error> {
    object.serialize(FieldSelector { names, current_key: String::new(), selected: Map::new() })
}

/// A serializer that collects the selected fields of one object.
struct FieldSelector<'a> {
    names: &'a [String],
    /// The field whose value comes next.
    current_key: String,
    selected: Map<String, Value>,
}

impl SerializeMap for FieldSelector<'_> {
    type Ok = Map<String, Value>;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.current_key.clear();
        write!(self.current_key, "{}", KeyDisplay(key)).map_err(Error::custom)
    }
    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        if self.names.iter().any(|name| name.eq_ignore_ascii_case(&self.current_key)) {
            self.selected.insert(self.current_key.clone(), serde_json::to_value(value)?);
        }
        Ok(())
    }
    fn end(self) -> Result<Self::Ok, Error> {
        Ok(self.selected)
    }
}

/// Converts a map key to a string.
struct KeyDisplay<'a, T: ?Sized>(&'a T);

impl<T: Serialize + ?Sized> Display for KeyDisplay<'_, T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.serialize(f)
    }
}

fn not_an_object<T>() -> Result<T, Error> {
    Err(Error::custom("only an object has fields"))
}

macro_rules! reject_non_objects {
    ($($method:ident($($part:ty),*) -> $output:ty;)*) => {$(
        fn $method(self, $(_: $part),*) -> Result<$output, Error> {
            not_an_object()
        }
    )*};
}

impl Serializer for FieldSelector<'_> {
    type Ok = Map<String, Value>;
    type Error = Error;
    type SerializeSeq = Impossible<Self::Ok, Error>;
    type SerializeTuple = Impossible<Self::Ok, Error>;
    type SerializeTupleStruct = Impossible<Self::Ok, Error>;
    type SerializeTupleVariant = Impossible<Self::Ok, Error>;
    type SerializeMap = Self;
    type SerializeStruct = Impossible<Self::Ok, Error>;
    type SerializeStructVariant = Impossible<Self::Ok, Error>;

    fn serialize_map(self, _: Option<usize>) -> Result<Self, Error> {
        Ok(self)
    }
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Self::Ok, Error> {
        value.serialize(self)
    }
    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Result<Self::Ok, Error> {
        value.serialize(self)
    }
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        _: &T,
    ) -> Result<Self::Ok, Error> {
        not_an_object()
    }
    reject_non_objects! {
        serialize_bool(bool) -> Self::Ok;
        serialize_i8(i8) -> Self::Ok;
        serialize_i16(i16) -> Self::Ok;
        serialize_i32(i32) -> Self::Ok;
        serialize_i64(i64) -> Self::Ok;
        serialize_u8(u8) -> Self::Ok;
        serialize_u16(u16) -> Self::Ok;
        serialize_u32(u32) -> Self::Ok;
        serialize_u64(u64) -> Self::Ok;
        serialize_f32(f32) -> Self::Ok;
        serialize_f64(f64) -> Self::Ok;
        serialize_char(char) -> Self::Ok;
        serialize_str(&str) -> Self::Ok;
        serialize_bytes(&[u8]) -> Self::Ok;
        serialize_none() -> Self::Ok;
        serialize_unit() -> Self::Ok;
        serialize_unit_struct(&'static str) -> Self::Ok;
        serialize_unit_variant(&'static str, u32, &'static str) -> Self::Ok;
        serialize_seq(Option<usize>) -> Self::SerializeSeq;
        serialize_tuple(usize) -> Self::SerializeTuple;
        serialize_tuple_struct(&'static str, usize) -> Self::SerializeTupleStruct;
        serialize_tuple_variant(&'static str, u32, &'static str, usize) -> Self::SerializeTupleVariant;
        serialize_struct(&'static str, usize) -> Self::SerializeStruct;
        serialize_struct_variant(&'static str, u32, &'static str, usize) -> Self::SerializeStructVariant;
    }
}
