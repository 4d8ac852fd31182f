//! Parses the specification of a namespace, node pool, volume or variable, in HCL or JSON.
//!
//! An unknown key is an error with its location and a suggestion. Job files are read by `jobfile`.

mod file;

use std::collections::BTreeMap;

use nomadd_hcl::data::{self, Entry, Node, Numbers, Position};

use crate::failure::Failure;
pub use file::{Syntax, read, read_spec, write_private};

/// The keys of a block that have not been consumed yet.
pub struct Fields {
    /// The location of the block.
    position: Position,
    numbers: Numbers,
    entries: BTreeMap<String, Entry>,
    known: Vec<&'static str>,
}

/// Whether a text is an object in the API's JSON. The JSON form of HCL has its keys in lower case.
pub fn is_api_json(text: &str) -> bool {
    serde_json::from_str::<BTreeMap<String, serde::de::IgnoredAny>>(text).is_ok_and(|keys| keys.contains_key("Name"))
}

/// Parses an object in the API's JSON. Top-level keys that are not among `known` cause only a warning, since Nomad
/// ignores them.
pub fn parse_api_json<T: serde::de::DeserializeOwned>(name: &str, text: &str, known: &[&str]) -> Result<T, Failure> {
    let failed = |error| Failure::new(format!("Failed to parse input {name}: {error}"));
    let keys: BTreeMap<String, serde::de::IgnoredAny> = serde_json::from_str(text).map_err(failed)?;
    for key in keys.keys().filter(|key| !known.iter().any(|field| field.eq_ignore_ascii_case(key))) {
        let hint = nomadd_text::nearest(key, known.iter().copied()).map(|field| format!("; did you mean {field:?}?"));
        eprintln!("Warning: {name}: the unknown key {key:?} is ignored{}", hint.unwrap_or_default());
    }
    serde_json::from_str(text).map_err(failed)
}

fn parse_failure(position: &Position, message: impl std::fmt::Display) -> Failure {
    Failure::new(format!("Error parsing {position}: {message}"))
}

impl Fields {
    /// Parses a file.
    pub fn parse(name: &str, text: &str) -> Result<Self, Failure> {
        Self::parse_with(name, text, Numbers::AsValues)
    }

    /// Like [`Self::parse`], but keeps unquoted numbers exactly as written.
    pub fn parse_exact(name: &str, text: &str) -> Result<Self, Failure> {
        Self::parse_with(name, text, Numbers::AsWritten)
    }

    fn parse_with(name: &str, text: &str, numbers: Numbers) -> Result<Self, Failure> {
        let entries = data::parse_with(name, text, numbers)
            .map_err(|problem| parse_failure(&problem.position, problem.message))?;
        Ok(Self {
            position: Position { file: name.to_owned(), ..Position::default() },
            numbers,
            entries,
            known: Vec::new(),
        })
    }

    /// Also accepts the API's spelling of keys, such as `ModifyIndex` for `modify_index`.
    pub fn with_api_names(mut self) -> Self {
        for key in self.entries.keys().cloned().collect::<Vec<_>>() {
            let renamed = snake_case(&key);
            // If a file has both spellings, the API one is left over, and `finish` rejects it.
            if !self.entries.contains_key(&renamed)
                && let Some(entry) = self.entries.remove(&key)
            {
                self.entries.insert(renamed, entry);
            }
        }
        self
    }

    fn nested(&self, (position, entries): (Position, BTreeMap<String, Entry>)) -> Self {
        Self { position, numbers: self.numbers, entries, known: Vec::new() }
    }

    fn take(&mut self, key: &'static str) -> Option<Entry> {
        self.known.push(key);
        self.entries.remove(key).filter(|entry| !matches!(entry.node, Node::Null))
    }

    /// Takes a string.
    pub fn text(&mut self, key: &'static str) -> Result<Option<String>, Failure> {
        let Some(entry) = self.take(key) else { return Ok(None) };
        match entry.node {
            Node::Text(text) => Ok(Some(text)),
            other => Err(parse_failure(&entry.position, format!("{key} must be a string, not {}", other.word()))),
        }
    }

    /// Takes a string, or a boolean as a string.
    pub fn scalar(&mut self, key: &'static str) -> Result<Option<String>, Failure> {
        match self.entries.get(key).map(|entry| &entry.node) {
            Some(Node::Bool(_)) => Ok(self.flag(key)?.map(|flag| flag.to_string())),
            _ => self.text(key),
        }
    }

    /// Takes a string and parses it. `expected` describes valid values in the error.
    pub fn parsed<T>(
        &mut self,
        key: &'static str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, Failure> {
        let Some(entry) = self.take(key) else { return Ok(None) };
        let value = if let Node::Text(text) = &entry.node { parse(text) } else { None };
        value.map(Some).ok_or_else(|| {
            parse_failure(&entry.position, format!("{key} must be {expected}, not {}", entry.node.shown()))
        })
    }

    /// Takes a string that must be one of `words`.
    pub fn choice(&mut self, key: &'static str, words: &[&str]) -> Result<Option<String>, Failure> {
        self.parsed(key, &format!("one of {}", words.join(", ")), |text| words.contains(&text).then(|| text.to_owned()))
    }

    /// Takes a boolean.
    pub fn flag(&mut self, key: &'static str) -> Result<Option<bool>, Failure> {
        let Some(entry) = self.take(key) else { return Ok(None) };
        match entry.node {
            Node::Bool(flag) => Ok(Some(flag)),
            other => Err(parse_failure(&entry.position, format!("{key} must be true or false, not {}", other.word()))),
        }
    }

    /// Takes a duration: `"24h"`, or a number of nanoseconds.
    pub fn duration(&mut self, key: &'static str) -> Result<Option<nomadd_model::Duration>, Failure> {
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
                format!("{key} must be a duration such as \"24h\", not {}", entry.node.shown()),
            )),
        }
    }

    /// Takes a list of strings.
    pub fn texts(&mut self, key: &'static str) -> Result<Option<Vec<String>>, Failure> {
        let Some(entry) = self.take(key) else { return Ok(None) };
        let type_error = |node: &Node| {
            parse_failure(&entry.position, format!("{key} must be a list of strings, not {}", node.word()))
        };
        let Node::List(items) = &entry.node else { return Err(type_error(&entry.node)) };
        let text = |item: &Entry| match &item.node {
            Node::Text(text) => Ok(text.clone()),
            other => Err(type_error(other)),
        };
        items.iter().map(text).collect::<Result<_, _>>().map(Some)
    }

    /// Takes a map of strings, such as `meta`.
    pub fn map(&mut self, key: &'static str) -> Result<Option<BTreeMap<String, String>>, Failure> {
        let Some(entry) = self.take(key) else { return Ok(None) };
        let (position, block) = one_block(key, entry)?;
        let mut map = BTreeMap::new();
        for (name, value) in block {
            let text = match value.node {
                Node::Text(text) => text,
                Node::Number(_) if self.numbers == Numbers::AsWritten => {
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
                        format!("{key}.{name} must be a string, not {}", other.word()),
                    ));
                }
            };
            map.insert(name, text);
        }
        Ok(Some(map))
    }

    /// Takes a nested block.
    pub fn block(&mut self, key: &'static str) -> Result<Option<Self>, Failure> {
        let Some(entry) = self.take(key) else { return Ok(None) };
        Ok(Some(self.nested(one_block(key, entry)?)))
    }

    /// Takes a block that may be repeated.
    pub fn blocks(&mut self, key: &'static str) -> Result<Vec<Self>, Failure> {
        let entries = match self.take(key) {
            Some(Entry { node: Node::List(items), .. }) => items,
            other => Vec::from_iter(other),
        };
        entries.into_iter().map(|entry| Ok(self.nested(one_block(key, entry)?))).collect()
    }

    /// Takes a block with one label, and returns the label and the keys.
    pub fn labelled(&mut self, key: &'static str) -> Result<Option<(String, Self)>, Failure> {
        let Some(entry) = self.take(key) else { return Ok(None) };
        let (position, mut block) = one_block(key, entry)?;
        match (block.pop_first(), block.is_empty()) {
            (Some((label, inner)), true) => Ok(Some((label, self.nested(one_block(key, inner)?)))),
            (None, _) => Err(parse_failure(&position, format!("{key} needs a name: {key} \"NAME\" {{ … }}"))),
            (_, false) => Err(parse_failure(&position, format!("only one {key} is allowed per file"))),
        }
    }

    /// The failure for a required key that is absent. If it is only misspelt, that is what is reported.
    pub fn missing(&self, key: &str, hint: &str) -> Failure {
        match self.entries.iter().find(|(typed, _)| nomadd_text::nearest(typed, [key]).is_some()) {
            Some((typed, entry)) => {
                parse_failure(&entry.position, format!("{typed:?} is not known here; did you mean {key:?}?"))
            }
            None => parse_failure(&self.position, format!("{key} is missing: {hint}")),
        }
    }

    /// Rejects any key that was not taken.
    pub fn finish(self) -> Result<(), Failure> {
        let Some((key, entry)) = self.entries.first_key_value() else { return Ok(()) };
        let known = || self.known.iter().copied();
        let suggestion = nomadd_text::nearest(&snake_case(key), known())
            .or_else(|| known().find(|known| key.len() > 3 && known.starts_with(key.as_str())));
        let hint = match suggestion {
            Some(known) => format!("; did you mean {known:?}?"),
            None => format!("; the keys are {}", self.known.join(", ")),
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

fn one_block(key: &str, entry: Entry) -> Result<(Position, BTreeMap<String, Entry>), Failure> {
    match entry.node {
        Node::Block(block) => Ok((entry.position, block)),
        Node::List(mut items) if items.len() == 1 && matches!(items[0].node, Node::Block(_)) => {
            one_block(key, items.remove(0))
        }
        Node::List(_) => Err(parse_failure(&entry.position, format!("only one {key} is allowed here"))),
        other => Err(parse_failure(&entry.position, format!("{key} must be a block, not {}", other.word()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_key_by_key_and_an_unknown_key_is_named_with_its_place() {
        let text = "name = \"a\"\nmeta {\n  x = 1\n}\nlist = [\"u\"]\ndescripton = \"d\"\n";
        let mut fields = Fields::parse("f.hcl", text).unwrap_or_else(|failure| panic!("{}", failure.message));
        assert_eq!(fields.text("name").ok().flatten().as_deref(), Some("a"));
        assert_eq!(fields.map("meta").ok().flatten(), Some(BTreeMap::from([("x".into(), "1".into())])));
        assert_eq!(fields.texts("list").ok().flatten(), Some(vec!["u".into()]));
        assert_eq!(fields.text("description").ok().flatten(), None);
        let failure = fields.finish().err().map(|failure| failure.message).unwrap_or_default();
        assert_eq!(failure, "Error parsing f.hcl:6:1: \"descripton\" is not known here; did you mean \"description\"?");
    }

    #[test]
    fn the_nearest_key_is_suggested_and_not_its_opposite() {
        let mut fields = Fields::parse("f.hcl", "disabled_task_driver = []\n").unwrap();
        fields.texts("enabled_task_drivers").unwrap();
        fields.texts("disabled_task_drivers").unwrap();
        assert!(fields.finish().unwrap_err().message.ends_with("did you mean \"disabled_task_drivers\"?"));
    }

    #[test]
    fn a_wrong_kind_is_named() {
        let mut fields = Fields::parse("f.hcl", "name = [1]\nmeta = 3\n").unwrap_or_else(|f| panic!("{}", f.message));
        let message = |failure: Option<Failure>| failure.map(|failure| failure.message).unwrap_or_default();
        assert_eq!(message(fields.text("name").err()), "Error parsing f.hcl:1:1: name must be a string, not a list");
        assert_eq!(message(fields.map("meta").err()), "Error parsing f.hcl:2:1: meta must be a block, not a number");
    }
}
