//! The values that templates work on. They print and compare as the Go values of consul-template do.

use std::cell::{Ref, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use serde::ser::{Serialize, Serializer};

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    Nil,
    Bool(bool),
    Int(i64),
    Float(f64),
    Str(Rc<str>),
    /// A Go string that is not UTF-8, such as a binary keystore decoded from base64.
    Bytes(Rc<[u8]>),
    List(Rc<[Value]>),
    Map(Rc<Map>),
    Record(Rc<Record>),
    /// The result of consul-template's `scratch` function, on which its methods are called.
    Scratch,
}

/// A map. It is shared and mutable, as in Go, where `sprig_set` changes its argument.
#[derive(Debug)]
pub(crate) struct Map {
    pub kind: MapKind,
    pub entries: RefCell<BTreeMap<String, Value>>,
}

/// The Go type of a map, which decides what a missing key yields.
#[derive(Clone, Debug)]
pub(crate) enum MapKind {
    Any,
    Strings,
    Lists,
    /// Lists by an integer key.
    ListsByNumber,
    /// The items of a Nomad variable, with the variable's record.
    VariableItems(Value),
}

/// A Go struct: its fields keep their order, and an unknown one is an error.
#[derive(Debug, PartialEq)]
pub(crate) struct Record {
    pub type_name: &'static str,
    pub fields: Vec<(&'static str, Value)>,
    /// What its `String` method returns, if it has one.
    pub display_text: Option<Rc<str>>,
}

/// The Go type of a variable's item, which coerces to its value wherever a string is expected.
pub(crate) const VARIABLE_ITEM_TYPE: &str = "NomadVarItem";

impl PartialEq for Map {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries
    }
}

impl Map {
    pub fn entries(&self) -> Ref<'_, BTreeMap<String, Value>> {
        self.entries.borrow()
    }

    pub fn get(&self, key: &str) -> Option<Value> {
        self.entries().get(key).cloned()
    }

    pub fn insert(&self, key: impl Into<String>, value: Value) {
        self.entries.borrow_mut().insert(key.into(), value);
    }

    /// The zero value of the map's elements.
    pub fn zero_value(&self) -> Value {
        match self.kind {
            MapKind::Any => Value::Nil,
            MapKind::Strings => "".into(),
            MapKind::Lists | MapKind::ListsByNumber => Value::list::<Value>([]),
            MapKind::VariableItems(_) => Value::variable_item("", "", &Value::Nil),
        }
    }

    /// The keys and values in the order of `range`.
    pub fn pairs(&self) -> Vec<(Value, Value)> {
        let entries = self.entries();
        if !matches!(self.kind, MapKind::ListsByNumber) {
            return entries.iter().map(|(key, value)| (key.into(), value.clone())).collect();
        }
        let sorted: BTreeMap<i64, _> = entries.iter().map(|(key, value)| (key.parse().unwrap_or(0), value)).collect();
        sorted.into_iter().map(|(key, value)| (key.into(), value.clone())).collect()
    }
}

impl Record {
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.fields.iter().find(|(field, _)| *field == name).map(|(_, value)| value)
    }
}

impl Value {
    pub fn list<T: Into<Value>>(items: impl IntoIterator<Item = T>) -> Self {
        Self::List(items.into_iter().map(Into::into).collect())
    }

    pub fn map<K: Into<String>, V: Into<Value>>(kind: MapKind, entries: impl IntoIterator<Item = (K, V)>) -> Self {
        let entries = entries.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        Self::Map(Rc::new(Map { kind, entries: RefCell::new(entries) }))
    }

    pub fn empty_map(kind: MapKind) -> Self {
        Self::map::<String, Value>(kind, [])
    }

    pub fn record(type_name: &'static str, fields: Vec<(&'static str, Value)>) -> Self {
        Self::Record(Rc::new(Record { type_name, fields, display_text: None }))
    }

    /// A record that implements Go's `Stringer` and prints as `text`.
    pub fn record_with_display_text(type_name: &'static str, text: &str, fields: Vec<(&'static str, Value)>) -> Self {
        Self::Record(Rc::new(Record { type_name, fields, display_text: Some(text.into()) }))
    }

    /// An item of the variable `parent`.
    pub fn variable_item(key: &str, value: &str, parent: &Value) -> Self {
        let metadata = parent.field("Metadata").unwrap_or(Self::Nil);
        let fields =
            vec![("Key", key.into()), ("Value", value.into()), ("Metadata", metadata), ("Parent", parent.clone())];
        Self::record_with_display_text(VARIABLE_ITEM_TYPE, value, fields)
    }

    pub fn from_bytes(bytes: Vec<u8>) -> Self {
        String::from_utf8(bytes).map_or_else(|error| Self::Bytes(error.into_bytes().into()), Into::into)
    }

    /// A field of a record.
    pub fn field(&self, name: &str) -> Option<Value> {
        match self {
            Self::Record(record) => record.get(name).cloned(),
            _ => None,
        }
    }

    pub fn as_str(&self) -> Option<&str> {
        match self {
            Self::Str(text) => Some(text),
            Self::Record(record) if record.type_name == VARIABLE_ITEM_TYPE => record.display_text.as_deref(),
            _ => None,
        }
    }

    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Bytes(bytes) => Some(bytes),
            other => other.as_str().map(str::as_bytes),
        }
    }

    pub fn is_truthy(&self) -> bool {
        match self {
            Self::Nil => false,
            Self::Bool(value) => *value,
            Self::Int(value) => *value != 0,
            Self::Float(value) => *value != 0.0,
            Self::Str(text) => !text.is_empty(),
            Self::Bytes(bytes) => !bytes.is_empty(),
            Self::List(items) => !items.is_empty(),
            Self::Map(map) => !map.entries().is_empty(),
            Self::Record(_) | Self::Scratch => true,
        }
    }

    /// The name of the value's kind in Go's `reflect`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Nil => "invalid",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Float(_) => "float64",
            Self::Str(_) | Self::Bytes(_) => "string",
            Self::List(_) => "slice",
            Self::Map(_) => "map",
            Self::Record(_) | Self::Scratch => "struct",
        }
    }

    /// The name of the value's type in Go.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Nil => "<nil>",
            Self::List(_) => "[]interface {}",
            Self::Map(map) if matches!(map.kind, MapKind::Strings) => "map[string]string",
            Self::Map(_) => "map[string]interface {}",
            Self::Record(record) => record.type_name,
            Self::Scratch => "Scratch",
            other => other.kind(),
        }
    }

    /// Whether `map` can be reached from this value. Storing the value in that map would then make a cycle.
    pub fn contains_map(&self, map: &Rc<Map>) -> bool {
        match self {
            Self::Map(inner) => Rc::ptr_eq(inner, map) || inner.entries().values().any(|value| value.contains_map(map)),
            Self::List(items) => items.iter().any(|item| item.contains_map(map)),
            Self::Record(record) => record.fields.iter().any(|(_, value)| value.contains_map(map)),
            _ => false,
        }
    }

    /// A copy that shares no map with the original.
    pub fn deep_copy(&self) -> Self {
        match self {
            Self::List(items) => Self::list(items.iter().map(Self::deep_copy)),
            Self::Map(map) => Self::map(map.kind.clone(), map.entries().iter().map(|(k, v)| (k, v.deep_copy()))),
            other => other.clone(),
        }
    }
}

/// Go's `%v`.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nil => f.write_str("<nil>"),
            Self::Bool(value) => write!(f, "{value}"),
            Self::Int(value) => write!(f, "{value}"),
            Self::Float(value) => write_float(f, *value),
            Self::Str(text) => f.write_str(text),
            Self::Bytes(bytes) => f.write_str(&String::from_utf8_lossy(bytes)),
            Self::List(items) => write_spaced(f, "[", items.iter(), "]"),
            Self::Map(map) => write_spaced(f, "map[", map.pairs().iter().map(|(k, v)| format!("{k}:{v}")), "]"),
            Self::Record(record) => match &record.display_text {
                Some(text) => f.write_str(text),
                None => write_spaced(f, "{", record.fields.iter().map(|(_, value)| value), "}"),
            },
            Self::Scratch => f.write_str("{}"),
        }
    }
}

fn write_spaced<T: fmt::Display>(
    f: &mut fmt::Formatter<'_>,
    open: &str,
    items: impl Iterator<Item = T>,
    close: &str,
) -> fmt::Result {
    f.write_str(open)?;
    for (index, item) in items.enumerate() {
        write!(f, "{}{item}", if index == 0 { "" } else { " " })?;
    }
    f.write_str(close)
}

/// Go prints the shortest digits, with an exponent below 1e-4 and from 1e6 on.
fn write_float(f: &mut fmt::Formatter<'_>, value: f64) -> fmt::Result {
    if value.is_infinite() {
        return f.write_str(if value > 0.0 { "+Inf" } else { "-Inf" });
    }
    let scientific = format!("{value:e}");
    match scientific.split_once('e').and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?))) {
        Some((digits, exponent)) if !(-4..6).contains(&exponent) => write!(f, "{digits}e{exponent:+03}"),
        _ => write!(f, "{value}"),
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Nil | Self::Scratch => serializer.serialize_none(),
            Self::Bool(value) => serializer.serialize_bool(*value),
            Self::Int(value) => serializer.serialize_i64(*value),
            // Go's encoders write whole floats without a fraction.
            Self::Float(value) if value.fract() == 0.0 && value.abs() < 9e18 => serializer.serialize_i64(*value as i64),
            Self::Float(value) => serializer.serialize_f64(*value),
            Self::List(items) => serializer.collect_seq(items.iter()),
            Self::Map(map) => serializer.collect_map(map.entries().iter()),
            Self::Record(record) if record.type_name != VARIABLE_ITEM_TYPE => {
                serializer.collect_map(record.fields.iter().map(|(name, value)| (name, value)))
            }
            Self::Str(_) | Self::Bytes(_) | Self::Record(_) => serializer.collect_str(self),
        }
    }
}

macro_rules! convert {
    ($($source:ty => |$value:ident| $result:expr;)*) => {$(
        impl From<$source> for Value {
            fn from($value: $source) -> Self {
                $result
            }
        }
    )*};
}

convert! {
    bool => |value| Self::Bool(value);
    i64 => |value| Self::Int(value);
    u16 => |value| Self::Int(value.into());
    u64 => |value| Self::Int(value.try_into().unwrap_or(i64::MAX));
    usize => |value| Self::Int(value.try_into().unwrap_or(i64::MAX));
    f64 => |value| Self::Float(value);
    &str => |value| Self::Str(value.into());
    String => |value| Self::Str(value.into());
    &String => |value| Self::Str(value.as_str().into());
    &Value => |value| value.clone();
}
