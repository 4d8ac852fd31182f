//! Parses the specification of a namespace, node pool, volume or variable, in HCL or JSON.
//!
//! An unknown key is an error with its location and a suggestion. Job files are read by `jobfile`.

mod file;

use std::collections::BTreeMap;

use nomadd_hcl::data::{self, Entry, Node, NumberMode, Position};

use crate::failure::Failure;
pub use file::{Syntax, read, read_spec, write_private};

/// The keys of a block that have not been consumed yet. Each value is a `Node` of the syntax tree.
pub struct SpecFields {
    /// The location of the block.
    position: Position,
    number_mode: NumberMode,
    entries: BTreeMap<String, Entry>,
    known_keys: Vec<&'static str>,
}

/// Whether a text is an object in the API's JSON. The JSON form of HCL has its keys in lower case.
pub fn is_api_json(text: &str) -> bool {
    serde_json::from_str::<BTreeMap<String, serde::de::IgnoredAny>>(text).is_ok_and(|keys| keys.contains_key("Name"))
}

/// Parses an object in the API's JSON. Top-level keys that are not among `known_keys` cause only a warning, since Nomad
/// ignores them.
pub fn parse_api_json<T: serde::de::DeserializeOwned>(
    name: &str,
    text: &str,
    known_keys: &[&str],
) -> Result<T, Failure> {
    let to_failure = |error| Failure::new(format!("Failed to parse input {name}: {error}"));
    let keys: BTreeMap<String, serde::de::IgnoredAny> = serde_json::from_str(text).map_err(to_failure)?;
    for key in keys.keys().filter(|key| !known_keys.iter().any(|field| field.eq_ignore_ascii_case(key))) {
        let hint = nomadd_text::closest_match(key, known_keys.iter().copied())
            .map(|field| format!("; did you mean {field:?}?"));
        eprintln!("Warning: {name}: the unknown key {key:?} is ignored{}", hint.unwrap_or_default());
    }
    serde_json::from_str(text).map_err(to_failure)
}

fn parse_failure(position: &Position, message: impl std::fmt::Display) -> Failure {
    Failure::new(format!("Error parsing {position}: {message}"))
}

impl SpecFields {
    /// Parses a file.
    pub fn parse(name: &str, text: &str) -> Result<Self, Failure> {
        Self::parse_with(name, text, NumberMode::AsValues)
    }

    /// Like [`Self::parse`], but keeps unquoted numbers exactly as written.
    pub fn parse_keeping_number_text(name: &str, text: &str) -> Result<Self, Failure> {
        Self::parse_with(name, text, NumberMode::AsWritten)
    }

    fn parse_with(name: &str, text: &str, number_mode: NumberMode) -> Result<Self, Failure> {
        let entries = data::parse_with(name, text, number_mode)
            .map_err(|problem| parse_failure(&problem.position, problem.message))?;
        Ok(Self {
            position: Position { file: name.to_owned(), ..Position::default() },
            number_mode,
            entries,
            known_keys: Vec::new(),
        })
    }

    /// Also accepts the API's spelling of keys, such as `ModifyIndex` for `modify_index`.
    pub fn accept_api_key_spelling(mut self) -> Self {
        for key in self.entries.keys().cloned().collect::<Vec<_>>() {
            let renamed = snake_case(&key);
            // If a file has both spellings, the API one is left over, and `reject_unknown_keys` rejects it.
            if !self.entries.contains_key(&renamed)
                && let Some(entry) = self.entries.remove(&key)
            {
                self.entries.insert(renamed, entry);
            }
        }
        self
    }

    fn nested(&self, (position, entries): (Position, BTreeMap<String, Entry>)) -> Self {
        Self { position, number_mode: self.number_mode, entries, known_keys: Vec::new() }
    }

    fn take(&mut self, key: &'static str) -> Option<Entry> {
        self.known_keys.push(key);
        self.entries.remove(key).filter(|entry| !matches!(entry.node, Node::Null))
    }

    /// Takes a string.
    pub fn take_string(&mut self, key: &'static str) -> Result<Option<String>, Failure> {
        let Some(entry) = self.take(key) else { return Ok(None) };
        match entry.node {
            Node::Text(text) => Ok(Some(text)),
            other => Err(parse_failure(&entry.position, format!("{key} must be a string, not {}", other.type_name()))),
        }
    }

    /// Takes a string, or a boolean as a string.
    pub fn take_scalar(&mut self, key: &'static str) -> Result<Option<String>, Failure> {
        match self.entries.get(key).map(|entry| &entry.node) {
            Some(Node::Bool(_)) => Ok(self.take_bool(key)?.map(|flag| flag.to_string())),
            _ => self.take_string(key),
        }
    }

    /// Takes a string and parses it. `expected` describes valid values in the error.
    pub fn take_parsed<T>(
        &mut self,
        key: &'static str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, Failure> {
        let Some(entry) = self.take(key) else { return Ok(None) };
        let value = if let Node::Text(text) = &entry.node { parse(text) } else { None };
        value.map(Some).ok_or_else(|| {
            parse_failure(&entry.position, format!("{key} must be {expected}, not {}", entry.node.describe()))
        })
    }

    /// Takes a string that must be one of `choices`.
    pub fn take_choice(&mut self, key: &'static str, choices: &[&str]) -> Result<Option<String>, Failure> {
        self.take_parsed(key, &format!("one of {}", choices.join(", ")), |text| {
            choices.contains(&text).then(|| text.to_owned())
        })
    }

    /// Takes a boolean.
    pub fn take_bool(&mut self, key: &'static str) -> Result<Option<bool>, Failure> {
        let Some(entry) = self.take(key) else { return Ok(None) };
        match entry.node {
            Node::Bool(flag) => Ok(Some(flag)),
            other => {
                Err(parse_failure(&entry.position, format!("{key} must be true or false, not {}", other.type_name())))
            }
        }
    }

    /// Takes a duration: `"24h"`, or a number of nanoseconds.
    pub fn take_duration(&mut self, key: &'static str) -> Result<Option<nomadd_model::Duration>, Failure> {
        let Some(entry) = self.take(key) else { return Ok(None) };
        let parsed = match &entry.node {
            Node::Text(text) => nomadd_model::Duration::parse(text).ok(),
            Node::Number(nanos) => Some(nomadd_model::Duration(*nanos as i64)),
            _ => None,
        };
        match parsed {
            Some(duration) => Ok(Some(duration)),
            None => Err(parse_failure(
                &entry.position,
                format!("{key} must be a duration such as \"24h\", not {}", entry.node.describe()),
            )),
        }
    }

    /// Takes a list of strings.
    pub fn take_strings(&mut self, key: &'static str) -> Result<Option<Vec<String>>, Failure> {
        let Some(entry) = self.take(key) else { return Ok(None) };
        let type_error = |node: &Node| {
            parse_failure(&entry.position, format!("{key} must be a list of strings, not {}", node.type_name()))
        };
        let Node::List(items) = &entry.node else { return Err(type_error(&entry.node)) };
        let text = |item: &Entry| match &item.node {
            Node::Text(text) => Ok(text.clone()),
            other => Err(type_error(other)),
        };
        items.iter().map(text).collect::<Result<_, _>>().map(Some)
    }

    /// Takes a map of strings, such as `meta`.
    pub fn take_map(&mut self, key: &'static str) -> Result<Option<BTreeMap<String, String>>, Failure> {
        let Some(entry) = self.take(key) else { return Ok(None) };
        let (position, block) = single_block(key, entry)?;
        let mut map = BTreeMap::new();
        for (name, value) in block {
            let text = match value.node {
                Node::Text(text) => text,
                Node::Number(_) if self.number_mode == NumberMode::AsWritten => {
                    return Err(parse_failure(
                        &position,
                        format!("{key}.{name} must be in quotes, or it may lose digits"),
                    ));
                }
                Node::Number(number) => number.to_string(),
                Node::Bool(flag) => flag.to_string(),
                other => {
                    return Err(parse_failure(
                        &position,
                        format!("{key}.{name} must be a string, not {}", other.type_name()),
                    ));
                }
            };
            map.insert(name, text);
        }
        Ok(Some(map))
    }

    /// Takes a nested block.
    pub fn take_block(&mut self, key: &'static str) -> Result<Option<Self>, Failure> {
        let Some(entry) = self.take(key) else { return Ok(None) };
        Ok(Some(self.nested(single_block(key, entry)?)))
    }

    /// Takes a block that may be repeated.
    pub fn take_blocks(&mut self, key: &'static str) -> Result<Vec<Self>, Failure> {
        let entries = match self.take(key) {
            Some(Entry { node: Node::List(items), .. }) => items,
            other => Vec::from_iter(other),
        };
        entries.into_iter().map(|entry| Ok(self.nested(single_block(key, entry)?))).collect()
    }

    /// Takes a block with one label, and returns the label and the keys.
    pub fn take_labelled_block(&mut self, key: &'static str) -> Result<Option<(String, Self)>, Failure> {
        let Some(entry) = self.take(key) else { return Ok(None) };
        let (position, mut block) = single_block(key, entry)?;
        match (block.pop_first(), block.is_empty()) {
            (Some((label, inner)), true) => Ok(Some((label, self.nested(single_block(key, inner)?)))),
            (None, _) => Err(parse_failure(&position, format!("{key} needs a name: {key} \"NAME\" {{ … }}"))),
            (_, false) => Err(parse_failure(&position, format!("only one {key} is allowed per file"))),
        }
    }

    /// The failure for a required key that is absent. If it is only misspelt, that is what is reported.
    pub fn missing_key_failure(&self, key: &str, hint: &str) -> Failure {
        match self.entries.iter().find(|(actual, _)| nomadd_text::closest_match(actual, [key]).is_some()) {
            Some((actual, entry)) => {
                parse_failure(&entry.position, format!("{actual:?} is not known here; did you mean {key:?}?"))
            }
            None => parse_failure(&self.position, format!("{key} is missing: {hint}")),
        }
    }

    /// Rejects any key that was not taken.
    pub fn reject_unknown_keys(self) -> Result<(), Failure> {
        let Some((key, entry)) = self.entries.first_key_value() else { return Ok(()) };
        let known_keys = || self.known_keys.iter().copied();
        let suggestion = nomadd_text::closest_match(&snake_case(key), known_keys())
            .or_else(|| known_keys().find(|known| key.len() > 3 && known.starts_with(key.as_str())));
        let hint = match suggestion {
            Some(known) => format!("; did you mean {known:?}?"),
            None => format!("; the keys are {}", self.known_keys.join(", ")),
        };
        Err(parse_failure(&entry.position, format!("{key:?} is not known here{hint}")))
    }
}

/// Converts `ModifyIndex` to `modify_index`.
fn snake_case(key: &str) -> String {
    let mut out = String::new();
    let mut after_lowercase = false;
    for c in key.chars() {
        if c.is_ascii_uppercase() && after_lowercase {
            out.push('_');
        }
        after_lowercase = c.is_ascii_lowercase();
        out.push(c.to_ascii_lowercase());
    }
    out
}

fn single_block(key: &str, entry: Entry) -> Result<(Position, BTreeMap<String, Entry>), Failure> {
    match entry.node {
        Node::Block(block) => Ok((entry.position, block)),
        Node::List(mut items) if items.len() == 1 && matches!(items[0].node, Node::Block(_)) => {
            single_block(key, items.remove(0))
        }
        Node::List(_) => Err(parse_failure(&entry.position, format!("only one {key} is allowed here"))),
        other => Err(parse_failure(&entry.position, format!("{key} must be a block, not {}", other.type_name()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_keys_and_reports_an_unknown_key_with_its_position() {
        let text = "name = \"a\"\nmeta {\n  x = 1\n}\nlist = [\"u\"]\ndescripton = \"d\"\n";
        let mut fields = SpecFields::parse("f.hcl", text).unwrap_or_else(|failure| panic!("{}", failure.message));
        assert_eq!(fields.take_string("name").ok().flatten().as_deref(), Some("a"));
        assert_eq!(fields.take_map("meta").ok().flatten(), Some(BTreeMap::from([("x".into(), "1".into())])));
        assert_eq!(fields.take_strings("list").ok().flatten(), Some(vec!["u".into()]));
        assert_eq!(fields.take_string("description").ok().flatten(), None);
        let failure = fields.reject_unknown_keys().err().map(|failure| failure.message).unwrap_or_default();
        assert_eq!(failure, "Error parsing f.hcl:6:1: \"descripton\" is not known here; did you mean \"description\"?");
    }

    #[test]
    fn suggests_the_nearest_key_rather_than_its_opposite() {
        let mut fields = SpecFields::parse("f.hcl", "disabled_task_driver = []\n").unwrap();
        fields.take_strings("enabled_task_drivers").unwrap();
        fields.take_strings("disabled_task_drivers").unwrap();
        assert!(fields.reject_unknown_keys().unwrap_err().message.ends_with("did you mean \"disabled_task_drivers\"?"));
    }

    #[test]
    fn type_errors_name_the_actual_type() {
        let mut fields =
            SpecFields::parse("f.hcl", "name = [1]\nmeta = 3\n").unwrap_or_else(|f| panic!("{}", f.message));
        let message = |failure: Option<Failure>| failure.map(|failure| failure.message).unwrap_or_default();
        assert_eq!(
            message(fields.take_string("name").err()),
            "Error parsing f.hcl:1:1: name must be a string, not a list"
        );
        assert_eq!(
            message(fields.take_map("meta").err()),
            "Error parsing f.hcl:2:1: meta must be a block, not a number"
        );
    }
}
