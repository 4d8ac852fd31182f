//! `-json`, `-t` and `-o`: machine-readable output.

use clap::{Args, ValueEnum};
use nomadd_model::{Evaluation, NetworkResource, Port};
use serde_json::{Map, Value};

use crate::failure::Failure;

/// The output format flags.
#[derive(Args, Clone, Debug, Default)]
pub struct OutputFlags {
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
    /// Format the result with a Go template, such as '{{.ID}}'
    #[arg(short = 't', value_name = "TEMPLATE")]
    pub template: Option<String>,
    /// Print as json, yaml, table or name
    #[arg(short = 'o', long = "output-format", value_name = "FORMAT")]
    pub format: Option<Format>,
}

/// Adds the fields that the API omits when empty to a JSON object. Each API type that omits fields has such a function,
/// named `complete`.
pub type FillOmittedFn = fn(&mut Map<String, Value>);

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Indented JSON.
    Json,
    /// YAML.
    Yaml,
    /// The default human-readable text.
    Table,
    /// One ID or name per line.
    Name,
}

impl OutputFlags {
    /// Whether a machine-readable format is requested.
    pub fn is_machine_readable(&self) -> bool {
        self.json || self.template.is_some() || !matches!(self.format, None | Some(Format::Table))
    }

    /// Prints a value in the requested format. For the default format it prints nothing and returns false.
    pub fn print_if_formatted(&self, response: &impl serde::Serialize) -> Result<bool, Failure> {
        if !self.is_machine_readable() {
            return Ok(false);
        }
        let value = serde_json::to_value(response)
            .map_err(|error| Failure::new(format!("Error formatting the data: {error}")))?;
        print!("{}", self.render(&value)?.unwrap_or_default());
        Ok(true)
    }

    /// Like [`Self::render`], but first adds the omitted fields of an API object or a list of them.
    pub fn render_with_omitted_fields(&self, value: &Value, fill: FillOmittedFn) -> Result<Option<String>, Failure> {
        if !self.is_machine_readable() {
            return Ok(None);
        }
        let mut value = value.clone();
        fill_omitted(&mut value, fill);
        self.render(&value)
    }

    /// Formats a value with a trailing newline. Returns `None` for the default format.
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

/// Adds the omitted fields to an object or list, and to the nested lists whose items omit fields.
fn fill_omitted(value: &mut Value, fill: FillOmittedFn) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| fill_omitted(item, fill)),
        Value::Object(fields) => {
            fill(fields);
            for (name, field) in fields {
                let inner: FillOmittedFn = match name.as_str() {
                    "Evaluations" if field.is_array() => Evaluation::complete,
                    "Networks" if field.is_array() => NetworkResource::complete,
                    "DynamicPorts" | "ReservedPorts" if field.is_array() => Port::complete,
                    _ => |_| {},
                };
                fill_omitted(field, inner);
            }
        }
        _ => {}
    }
}

/// Lists the ID or name of each object, one per line.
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
    fn omitted_fields_are_added_for_scripts() {
        let mut response = json!([{ "ID": "a", "Networks": [{ "IP": "10.0.0.1" }], "Extra": [{}], "NodeID": "n" }]);
        fill_omitted(&mut response, Evaluation::complete);
        let evaluation = &response[0];
        assert_eq!((&evaluation["BlockedEval"], &evaluation["NodeID"]), (&json!(""), &json!("n")));
        assert_eq!((&evaluation["Wait"], &evaluation["WaitUntil"]), (&json!(0), &Value::Null));
        assert!(evaluation.get("QueuedAllocations").is_some_and(Value::is_null));
        assert_eq!(evaluation["Networks"][0]["Hostname"], "");
        assert_eq!(evaluation["Extra"], json!([{}]));
    }
}
