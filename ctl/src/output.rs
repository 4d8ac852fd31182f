//! `-json`, `-t` and `-o`: the answer itself instead of the text for people.

use clap::{Args, ValueEnum};
use nomadd_model::{Evaluation, NetworkResource, Port};
use serde_json::{Map, Value};

use crate::failure::Failure;

/// The flags of commands whose answer can be shown as it is.
#[derive(Args, Clone, Debug, Default)]
pub struct Output {
    /// Print the answer as JSON
    #[arg(long)]
    pub json: bool,
    /// Format the answer with a Go-like template, such as '{{.ID}}'
    #[arg(short = 't', value_name = "TEMPLATE")]
    pub template: Option<String>,
    /// Print as json, yaml, table or name
    #[arg(short = 'o', long = "output-format", value_name = "FORMAT")]
    pub format: Option<Format>,
}

/// Puts the fields of a noun that servers leave out when they are empty into an object: `Evaluation::complete`.
pub type Complete = fn(&mut Map<String, Value>);

/// How an answer is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// JSON, indented.
    Json,
    /// YAML.
    Yaml,
    /// The text for people.
    Table,
    /// One id or name a line.
    Name,
}

impl Output {
    /// Whether something else than the text for people is wanted.
    pub fn is_raw(&self) -> bool {
        self.json || self.template.is_some() || !matches!(self.format, None | Some(Format::Table))
    }

    /// Prints a typed answer in the wanted form. Returns false, and prints nothing, when the text for people is wanted.
    pub fn print(&self, answer: &impl serde::Serialize) -> Result<bool, Failure> {
        if !self.is_raw() {
            return Ok(false);
        }
        let value = serde_json::to_value(answer)
            .map_err(|error| Failure::new(format!("Error formatting the data: {error}")))?;
        print!("{}", self.render(&value)?.unwrap_or_default());
        Ok(true)
    }

    /// As `render`, for an answer that is a noun or a list of it: with every field that it has.
    pub fn render_noun(&self, value: &Value, complete: Complete) -> Result<Option<String>, Failure> {
        if !self.is_raw() {
            return Ok(None);
        }
        let mut value = value.clone();
        whole(&mut value, complete);
        self.render(&value)
    }

    /// The answer in the wanted form, with a line end; `None` when the text for people is wanted.
    pub fn render(&self, value: &Value) -> Result<Option<String>, Failure> {
        if self.json && self.template.is_some() {
            return Err(Failure::new("Both json and template formatting are not allowed"));
        }
        if let Some(template) = &self.template {
            return template::render(template, value)
                .map(Some)
                .map_err(|error| Failure::new(format!("Error formatting the data: {error}")));
        }
        match (self.json, self.format) {
            (true, _) | (_, Some(Format::Json)) => {
                let mut bytes = Vec::new();
                let formatter = serde_json::ser::PrettyFormatter::with_indent(b"    ");
                serde::Serialize::serialize(value, &mut serde_json::Serializer::with_formatter(&mut bytes, formatter))
                    .map_err(|error| Failure::new(format!("Error formatting the data: {error}")))?;
                Ok(Some(format!("{}\n", String::from_utf8_lossy(&bytes))))
            }
            (_, Some(Format::Yaml)) => serde_norway::to_string(value)
                .map(Some)
                .map_err(|error| Failure::new(format!("Error formatting the data: {error}"))),
            (_, Some(Format::Name)) => Ok(Some(names(value))),
            _ => Ok(None),
        }
    }
}

/// Completes an object or all of a list, and the lists below that hold nouns of which fields are left out.
fn whole(value: &mut Value, complete: Complete) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| whole(item, complete)),
        Value::Object(fields) => {
            complete(fields);
            for (name, field) in fields {
                let inner: Complete = match name.as_str() {
                    "Evaluations" if field.is_array() => Evaluation::complete,
                    "Networks" if field.is_array() => NetworkResource::complete,
                    "DynamicPorts" | "ReservedPorts" if field.is_array() => Port::complete,
                    _ => |_| {},
                };
                whole(field, inner);
            }
        }
        _ => {}
    }
}

/// The ids (or names) of a list or of one thing, one a line.
fn names(value: &Value) -> String {
    let name = |item: &Value| {
        ["ID", "Name", "Accessor"]
            .iter()
            .find_map(|key| item.get(key)?.as_str().map(crate::text::printable))
            .unwrap_or_default()
    };
    match value {
        Value::Array(items) => items.iter().map(|item| format!("{}\n", name(item))).collect(),
        other => format!("{}\n", name(other)),
    }
}

mod fields;
mod template;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn programs_find_every_field_of_an_answer() {
        let mut answer = json!([{ "ID": "a", "Networks": [{ "IP": "10.0.0.1" }], "Extra": [{}], "NodeID": "n" }]);
        whole(&mut answer, Evaluation::complete);
        let evaluation = &answer[0];
        assert_eq!((&evaluation["BlockedEval"], &evaluation["NodeID"]), (&json!(""), &json!("n")));
        assert_eq!((&evaluation["Wait"], &evaluation["WaitUntil"]), (&json!(0), &Value::Null));
        assert!(evaluation.get("QueuedAllocations").is_some_and(Value::is_null));
        assert_eq!(evaluation["Networks"][0]["Hostname"], "");
        assert_eq!(evaluation["Extra"], json!([{}]));
    }
}
