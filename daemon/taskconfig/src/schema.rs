//! The schema of a driver's configuration: typed keys, validated with spelling suggestions.
//!
//! It is as lenient as job files are: a number or boolean may be a string, and a single value may stand for a list.
//! Before interpolation, a string with `${…}` matches any type and reads as absent, so the same code serves
//! registration and task start.

use std::collections::BTreeMap;
use std::time::Duration;

use nomadd_text::{closest_match, without_errno};
use serde_json::Value;

/// One key of a driver's configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfigKey {
    /// Its name.
    pub name: &'static str,
    /// The type of its value.
    pub kind: ValueKind,
    /// Whether it is required.
    pub presence: Presence,
}

/// An optional key.
pub const fn optional_key(name: &'static str, kind: ValueKind) -> ConfigKey {
    ConfigKey { name, kind, presence: Presence::Optional }
}

/// Whether a key is required.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// A configuration without the key is rejected.
    Required,
    /// It may be left out.
    Optional,
}

/// The type of a key's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueKind {
    /// A string.
    Str,
    /// A whole number.
    Number,
    /// `true` or `false`.
    Bool,
    /// A duration such as `10s`.
    Duration,
    /// A list of strings.
    StringList,
    /// A map of strings, or a list of such maps.
    Map,
    /// A block with keys of its own, or several.
    Blocks(&'static [ConfigKey]),
    /// A list of blocks, as in the docker driver, or strings, as in the podman driver.
    BlocksOrStringList(&'static [ConfigKey]),
    /// A number of bytes, or a string with a unit such as `64m`.
    Size,
}

impl ValueKind {
    const fn description(self) -> &'static str {
        match self {
            Self::Str => "a string",
            Self::Number => "a whole number",
            Self::Bool => "true or false",
            Self::Duration => "a duration like \"10s\"",
            Self::StringList => "a list of strings",
            Self::Map => "a map of strings",
            Self::Blocks(_) => "a block",
            Self::BlocksOrStringList(_) => "blocks or a list of strings",
            Self::Size => "a number of bytes or a size like \"64m\"",
        }
    }
}

/// An error in a driver's configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("config key {key:?} of driver {driver:?} {reason}{}", format_suggestion(.suggestion.as_deref()))]
pub struct ConfigError {
    /// The driver.
    pub driver: String,
    /// The affected key, or `config` for the whole block.
    pub key: String,
    /// The part of the message that follows the key's name.
    pub reason: String,
    /// The suggested key or value.
    pub suggestion: Option<String>,
}

fn format_suggestion(suggestion: Option<&str>) -> String {
    suggestion.map(|suggestion| format!("; did you mean {suggestion:?}?")).unwrap_or_default()
}

/// Validates a configuration against its driver's keys, accepting values that need interpolation.
pub fn check(driver: &str, keys: &[ConfigKey], config: &Value) -> Result<(), ConfigError> {
    ConfigReader::new(driver, keys, config, Phase::BeforeInterpolation).map(drop)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    BeforeInterpolation,
    Interpolated,
}

/// A checked configuration, read by key.
#[derive(Debug)]
pub struct ConfigReader<'a> {
    driver: String,
    phase: Phase,
    values: BTreeMap<&'a str, &'a Value>,
}

impl<'a> ConfigReader<'a> {
    /// Validates an interpolated configuration and returns a reader for it.
    pub fn from_interpolated(driver: &str, keys: &[ConfigKey], config: &'a Value) -> Result<Self, ConfigError> {
        Self::new(driver, keys, config, Phase::Interpolated)
    }

    /// Like [`Self::from_interpolated`], but strings that need interpolation match any type and read as absent.
    pub fn before_interpolation(driver: &str, keys: &[ConfigKey], config: &'a Value) -> Result<Self, ConfigError> {
        Self::new(driver, keys, config, Phase::BeforeInterpolation)
    }

    fn new(driver: &str, keys: &[ConfigKey], config: &'a Value, phase: Phase) -> Result<Self, ConfigError> {
        let with_values = |values| Self { driver: driver.to_owned(), phase, values };
        let empty_reader = with_values(BTreeMap::new());
        let object = match config {
            Value::Null => None,
            Value::Object(object) => Some(object),
            Value::Array(list) => match &list[..] {
                [] => None,
                [Value::Object(object)] => Some(object),
                _ => return Err(empty_reader.error("config", "must be one block")),
            },
            // Interpolation may turn this string into a block.
            Value::String(text) if phase == Phase::BeforeInterpolation && needs_interpolation(text) => None,
            _ => return Err(empty_reader.error("config", "must be a block")),
        };
        let mut values = BTreeMap::new();
        for (name, value) in object.into_iter().flatten() {
            let Some(key) = keys.iter().find(|key| key.name == name) else {
                let mut error = empty_reader.error(name, "is not known");
                error.suggestion = closest_match(name, keys.iter().map(|key| key.name)).map(str::to_owned);
                return Err(error);
            };
            if value.is_null() {
                continue;
            }
            if let ValueKind::Blocks(keys) | ValueKind::BlocksOrStringList(keys) = key.kind {
                let accepts_strings = matches!(key.kind, ValueKind::BlocksOrStringList(_));
                for block in items(value) {
                    if block.as_str().is_some_and(|text| {
                        accepts_strings || phase == Phase::BeforeInterpolation && needs_interpolation(text)
                    }) {
                        continue;
                    }
                    // Prefix the nested key in an error with this block's key.
                    ConfigReader::new(driver, keys, block, phase).map_err(|mut error| {
                        error.key = format!("{name}.{}", error.key);
                        error
                    })?;
                }
            }
            if !matches_kind(key.kind, value, phase) {
                let actual = serde_json::to_string(value).unwrap_or_default();
                let actual: String = actual.chars().take(60).collect();
                return Err(empty_reader.error(name, &format!("must be {}, not {actual}", key.kind.description())));
            }
            values.insert(name.as_str(), value);
        }
        let reader = with_values(values);
        for key in keys.iter().filter(|key| key.presence == Presence::Required) {
            let is_blank = |value: &Value| value.as_str().is_some_and(|text| text.trim().is_empty());
            if reader.values.get(key.name).is_none_or(|value| is_blank(value)) {
                return Err(reader.error(key.name, "must be set"));
            }
        }
        Ok(reader)
    }

    /// An error about a key.
    pub fn error(&self, key: &str, reason: &str) -> ConfigError {
        let (driver, key, reason) = (self.driver.clone(), key.to_owned(), without_errno(reason).into_owned());
        ConfigError { driver, key, reason, suggestion: None }
    }

    /// Returns whether a value still needs interpolation and so cannot be checked yet.
    fn needs_interpolation(&self, value: &Value) -> bool {
        self.phase == Phase::BeforeInterpolation && contains_interpolation(value)
    }

    /// Returns a string, which is empty if the key is absent.
    pub fn string(&self, key: &str) -> String {
        let value = self.values.get(key).filter(|value| !self.needs_interpolation(value));
        value.map(|value| value_to_string(value)).unwrap_or_default()
    }

    /// Returns an integer, if the key is set.
    pub fn number(&self, key: &str) -> Option<i64> {
        self.values.get(key).and_then(|value| number(value))
    }

    /// Returns a number of bytes, if the key is set.
    pub fn size(&self, key: &str) -> Option<i64> {
        self.values.get(key).and_then(|value| size(value))
    }

    /// Returns whether the key is explicitly false.
    pub fn is_false(&self, key: &str) -> bool {
        self.values.get(key).and_then(|value| boolean(value)) == Some(false)
    }

    /// Whether it is true; false if absent.
    pub fn is_true(&self, key: &str) -> bool {
        self.values.get(key).and_then(|value| boolean(value)).unwrap_or(false)
    }

    /// Returns a duration, unless the key is absent or empty.
    pub fn duration(&self, key: &str) -> Option<Duration> {
        self.values.get(key).and_then(|value| parse_duration(value))
    }

    /// Returns a list of strings.
    pub fn strings(&self, key: &str) -> Vec<String> {
        let entries = self.values.get(key).into_iter().flat_map(|value| items(value));
        entries.filter(|item| !item.is_object() && !self.needs_interpolation(item)).map(value_to_string).collect()
    }

    /// Returns a reader for each nested block. `keys` must be the block's keys in the schema.
    pub fn blocks(&self, key: &str, keys: &[ConfigKey]) -> Result<Vec<ConfigReader<'a>>, ConfigError> {
        let entries = self.values.get(key).into_iter().flat_map(|value| items(value));
        // Skip a block in which any value needs interpolation, because its meaning depends on all its keys.
        let resolved = entries.filter(|block| block.is_object() && !self.needs_interpolation(block));
        resolved.map(|block| ConfigReader::new(&self.driver, keys, block, self.phase)).collect()
    }

    /// Returns whether the key is set.
    pub fn has(&self, key: &str) -> bool {
        self.values.contains_key(key)
    }

    /// Returns a map of strings.
    pub fn map(&self, key: &str) -> BTreeMap<String, String> {
        let objects = self.values.get(key).into_iter().flat_map(|value| items(value));
        let pairs = objects.filter_map(Value::as_object).flatten();
        let is_resolved = |name: &str, value| {
            self.phase == Phase::Interpolated || !(needs_interpolation(name) || contains_interpolation(value))
        };
        let resolved = pairs.filter(|(name, value)| is_resolved(name, value));
        resolved.map(|(name, value)| (name.clone(), value_to_string(value))).collect()
    }
}

/// Returns whether a string needs interpolation.
pub(crate) fn needs_interpolation(text: &str) -> bool {
    text.contains("${")
}

/// Returns whether any string in a value needs interpolation.
fn contains_interpolation(value: &Value) -> bool {
    match value {
        Value::String(text) => needs_interpolation(text),
        Value::Array(items) => items.iter().any(contains_interpolation),
        Value::Object(object) => {
            object.iter().any(|(name, value)| needs_interpolation(name) || contains_interpolation(value))
        }
        _ => false,
    }
}

fn matches_kind(kind: ValueKind, value: &Value, phase: Phase) -> bool {
    if phase == Phase::BeforeInterpolation && value.as_str().is_some_and(needs_interpolation) {
        return true;
    }
    let is_scalar = |value: &Value| value.is_string() || value.is_number() || value.is_boolean();
    let is_flat_map = |value: &Value| value.as_object().is_some_and(|object| object.values().all(is_scalar));
    match kind {
        ValueKind::Str => is_scalar(value),
        ValueKind::Number => number(value).is_some(),
        ValueKind::Bool => boolean(value).is_some(),
        ValueKind::Duration => value.as_str() == Some("") || parse_duration(value).is_some(),
        ValueKind::StringList => is_scalar(value) || value.as_array().is_some_and(|list| list.iter().all(is_scalar)),
        ValueKind::Map => is_flat_map(value) || value.as_array().is_some_and(|list| list.iter().all(is_flat_map)),
        ValueKind::Blocks(_) => items(value).all(Value::is_object),
        ValueKind::BlocksOrStringList(_) => items(value).all(|item| item.is_object() || item.is_string()),
        ValueKind::Size => value.as_str() == Some("") || size(value).is_some(),
    }
}

/// Returns a list's items, or a single value as one item.
fn items(value: &Value) -> impl Iterator<Item = &Value> {
    match value {
        Value::Array(list) => list.iter(),
        single => std::slice::from_ref(single).iter(),
    }
}

fn value_to_string(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn number(value: &Value) -> Option<i64> {
    match value {
        Value::String(text) => text.trim().parse().ok(),
        // Some JSON encoders write 3 as 3.0.
        other => other.as_i64().or_else(|| {
            let float = other.as_f64()?;
            (float.fract() == 0.0 && float.abs() < 9e15).then_some(float as i64)
        }),
    }
}

fn size(value: &Value) -> Option<i64> {
    number(value).or_else(|| parse_size(value.as_str()?))
}

/// Reads `64m`, `1g` or `512KiB`. As in Docker and Podman, units are powers of 1024.
pub fn parse_size(text: &str) -> Option<i64> {
    let text = text.trim().to_ascii_lowercase();
    let digits = text.trim_end_matches(|character: char| character.is_ascii_alphabetic());
    let shift = match &text[digits.len()..] {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        "t" | "tb" | "tib" => 40,
        _ => return None,
    };
    digits.trim_end().parse::<i64>().ok()?.checked_mul(1 << shift)
}

fn boolean(value: &Value) -> Option<bool> {
    match value {
        Value::Bool(flag) => Some(*flag),
        Value::String(text) => match text.trim() {
            "true" | "1" => Some(true),
            "false" | "0" => Some(false),
            _ => None,
        },
        _ => None,
    }
}

fn parse_duration(value: &Value) -> Option<Duration> {
    let parsed = nomadd_model::Duration::parse(value.as_str()?).ok()?;
    (parsed.as_nanos() >= 0).then(|| parsed.to_std())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const INNER: [ConfigKey; 1] = [ConfigKey { name: "size", kind: ValueKind::Number, presence: Presence::Required }];
    const KEYS: [ConfigKey; 7] = [
        ConfigKey { name: "mount", kind: ValueKind::Blocks(&INNER), presence: Presence::Optional },
        ConfigKey { name: "command", kind: ValueKind::Str, presence: Presence::Required },
        ConfigKey { name: "args", kind: ValueKind::StringList, presence: Presence::Optional },
        ConfigKey { name: "count", kind: ValueKind::Number, presence: Presence::Optional },
        ConfigKey { name: "flag", kind: ValueKind::Bool, presence: Presence::Optional },
        ConfigKey { name: "after", kind: ValueKind::Duration, presence: Presence::Optional },
        ConfigKey { name: "labels", kind: ValueKind::Map, presence: Presence::Optional },
    ];

    fn assert_rejected(config: Value, expected: &str) {
        let error = check("d", &KEYS, &config).unwrap_err().to_string();
        assert_eq!(error.strip_prefix("config key ").unwrap(), expected);
    }

    #[test]
    fn unknown_keys_and_wrong_types_are_rejected_with_a_suggestion() {
        assert_rejected(json!({"comand": "x"}), "\"comand\" of driver \"d\" is not known; did you mean \"command\"?");
        assert_rejected(json!({"command": "x", "zzz": 1}), "\"zzz\" of driver \"d\" is not known");
        assert_rejected(json!({}), "\"command\" of driver \"d\" must be set");
        assert_rejected(json!({"command": " "}), "\"command\" of driver \"d\" must be set");
        assert_rejected(json!(null), "\"command\" of driver \"d\" must be set");
        assert_rejected(json!({"command": ["x"]}), "\"command\" of driver \"d\" must be a string, not [\"x\"]");
        assert_rejected(
            json!({"command": "x", "args": {"a": 1}}),
            "\"args\" of driver \"d\" must be a list of strings, not {\"a\":1}",
        );
        assert_rejected(
            json!({"command": "x", "count": "many"}),
            "\"count\" of driver \"d\" must be a whole number, not \"many\"",
        );
        assert_rejected(
            json!({"command": "x", "count": 1.5}),
            "\"count\" of driver \"d\" must be a whole number, not 1.5",
        );
        assert_rejected(
            json!({"command": "x", "after": "soon"}),
            "\"after\" of driver \"d\" must be a duration like \"10s\", not \"soon\"",
        );
        assert_rejected(
            json!({"command": "x", "after": "-1s"}),
            "\"after\" of driver \"d\" must be a duration like \"10s\", not \"-1s\"",
        );
        assert_rejected(
            json!({"command": "x", "mount": [{"size": 1}, {"syze": 1}]}),
            "\"mount.syze\" of driver \"d\" is not known; did you mean \"size\"?",
        );
        assert_rejected(json!({"command": "x", "mount": {}}), "\"mount.size\" of driver \"d\" must be set");
        assert_rejected(json!([{}, {}]), "\"config\" of driver \"d\" must be one block");
        assert_rejected(json!("x"), "\"config\" of driver \"d\" must be a block");
    }

    #[test]
    fn accepts_the_lenient_forms_of_job_files() {
        let config = json!([{
            "command": "x", "args": ["a", 1, true], "count": "3", "flag": "true", "after": "1m30s",
            "labels": [{"a": "b"}, {"c": 4}], "mount": [{"size": "1"}, {"size": 2}],
        }]);
        let reader = ConfigReader::from_interpolated("d", &KEYS, &config).unwrap();
        assert_eq!(reader.string("command"), "x");
        assert_eq!(reader.strings("args"), ["a", "1", "true"]);
        assert_eq!(reader.number("count"), Some(3));
        assert!(reader.is_true("flag"));
        assert_eq!(reader.duration("after"), Some(Duration::from_secs(90)));
        let mounts = reader.blocks("mount", &INNER).unwrap();
        assert_eq!(mounts.iter().map(|mount| mount.number("size")).collect::<Vec<_>>(), [Some(1), Some(2)]);
        assert!(reader.has("mount") && !reader.has("size"));
        assert_eq!(reader.map("labels"), BTreeMap::from([("a".into(), "b".into()), ("c".into(), "4".into())]));
    }

    #[test]
    fn unresolved_variables_pass_at_registration_but_not_at_start() {
        let config = json!({"command": "${x}/y", "count": "${NOMAD_META_n}", "args": ["a", "${x}"],
            "labels": {"a": "${x}", "b": "c"}, "mount": [{"size": "${x}"}, {"size": 2}]});
        let reader = ConfigReader::before_interpolation("d", &KEYS, &config).unwrap();
        assert_eq!(
            (reader.string("command"), reader.number("count"), reader.strings("args")),
            ("".into(), None, vec!["a".into()])
        );
        assert_eq!(reader.map("labels"), BTreeMap::from([("b".into(), "c".into())]));
        assert_eq!(reader.blocks("mount", &INNER).unwrap().len(), 1);
        assert!(ConfigReader::from_interpolated("d", &KEYS, &config).is_err());
    }
}
