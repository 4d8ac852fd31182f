//! `kv export` and `kv import`, in the JSON of `consul kv export`.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use nomadd_model::{Bytes, KvOperation, KvWrite, MAX_KV_KEY_BYTES, MAX_KV_VALUE_BYTES, Redacted};
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::input;
use crate::text::printable;

const MAX_IMPORT_BYTES: usize = 256 << 20;

/// Arguments of `kv export`.
#[derive(Debug, clap::Args)]
pub struct Export {
    /// Only the keys with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
}

/// Arguments of `kv import`.
#[derive(Debug, clap::Args)]
pub struct Import {
    /// @FILE, - for standard input, or the JSON itself
    data: String,
    /// Put all keys below this path
    #[arg(long, value_name = "PATH", default_value = "", hide_default_value = true)]
    prefix: String,
}

/// One exported key. The aliases also accept the response of `/v1/kv/?recurse`, which is often used as a backup.
#[derive(Deserialize, Serialize)]
struct Entry {
    #[serde(alias = "Key")]
    key: String,
    #[serde(default, alias = "Flags")]
    flags: u64,
    /// The value in base64. The field is required, so that a misspelt name does not empty the key.
    #[serde(alias = "Value", deserialize_with = "Option::deserialize")]
    value: Option<String>,
}

pub async fn export(args: Export, context: &Context) -> CommandResult {
    let tree = context.client.kv_tree(super::normalize_key(&args.prefix)).await;
    let entries: Vec<Entry> = tree
        .map_err(|error| Failure::from_api_error("reading the key-value store", &error))?
        .iter()
        .map(|entry| Entry {
            key: entry.key.to_string(),
            flags: entry.flags,
            value: Some(BASE64_STANDARD.encode(&entry.value.0.0)),
        })
        .collect();
    let mut json = Vec::new();
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"\t");
    entries
        .serialize(&mut serde_json::Serializer::with_formatter(&mut json, formatter))
        .map_err(|error| Failure::new(format!("Error formatting the data: {error}")))?;
    println!("{}", String::from_utf8_lossy(&json));
    Ok(0)
}

/// Imports an export file. All entries are validated before the first is written.
pub async fn import(args: Import, context: &Context) -> CommandResult {
    let (name, json) = match input::path_from_argument(&args.data) {
        Some(path) => {
            let text = input::read_text(path, MAX_IMPORT_BYTES);
            (path, text.map_err(|error| Failure::new(format!("Error reading {path}: {error}")))?)
        }
        None if args.data.trim_start().starts_with('[') => ("the argument", args.data.clone()),
        None => return Err(Failure::usage("The argument is not a JSON list; use @FILE to read a file", "kv import")),
    };
    let writes = parse(&json, &args.prefix)
        .map_err(|error| Failure::new(format!("Error parsing {name}: {error}. Nothing was imported")))?;
    for (imported_count, write) in writes.iter().enumerate() {
        super::write::apply(write, context).await.map_err(|failure| {
            Failure::new(format!(
                "{}\n{imported_count} of {} keys were imported; the import can be repeated",
                failure.message,
                writes.len()
            ))
        })?;
        println!("Imported: {}", printable(&write.key));
    }
    Ok(0)
}

/// An error in an export file. No variant quotes a value.
#[derive(Debug, thiserror::Error)]
enum ExportFileError {
    #[error("line {line}, column {column}: {expected}")]
    Json { line: usize, column: usize, expected: &'static str },
    #[error("entry {0} has a key that is empty or longer than {MAX_KV_KEY_BYTES} bytes")]
    Key(usize),
    #[error("the value of {0:?} is not base64")]
    Base64(String),
    #[error("the value of {0:?} is larger than {MAX_KV_VALUE_BYTES} bytes")]
    TooLarge(String),
}

fn parse(json: &str, prefix: &str) -> Result<Vec<KvWrite>, ExportFileError> {
    let entries: Vec<Entry> = serde_json::from_str(json).map_err(|error| {
        let expected = match error.is_data() {
            true => "a list of objects with \"key\" (text), \"flags\" (number) and \"value\" (base64) is expected",
            false => "this is not valid JSON",
        };
        ExportFileError::Json { line: error.line(), column: error.column(), expected }
    })?;
    let prefix = prefix.trim_matches('/');
    let to_write = |(index, Entry { key, flags, value }): (usize, Entry)| {
        let relative_key = super::normalize_key(&key);
        let key = if prefix.is_empty() { relative_key.to_owned() } else { format!("{prefix}/{relative_key}") };
        if relative_key.is_empty() || key.len() > MAX_KV_KEY_BYTES {
            return Err(ExportFileError::Key(index + 1));
        }
        match BASE64_STANDARD.decode(value.unwrap_or_default()) {
            Err(_) => Err(ExportFileError::Base64(key)),
            Ok(value) if value.len() > MAX_KV_VALUE_BYTES => Err(ExportFileError::TooLarge(key)),
            Ok(value) => Ok(KvWrite {
                operation: KvOperation::Set,
                key: key.into(),
                flags,
                value: Redacted(Bytes(value)),
                cas: None,
            }),
        }
    };
    entries.into_iter().enumerate().map(to_write).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_prepends_the_prefix_to_keys() {
        let writes = parse(r#"[{"key":"a/b","flags":7,"value":"aGk="},{"Key":"dir/","Value":null}]"#, "/new/").unwrap();
        let parsed: Vec<_> =
            writes.iter().map(|write| (&*write.key, write.flags, write.value.0.0.as_slice())).collect();
        assert_eq!(parsed, [("new/a/b", 7, &b"hi"[..]), ("new/dir/", 0, b"")]);
    }

    #[test]
    fn invalid_entry_is_reported_without_its_value() {
        for (json, expected) in [
            (r#"[{"key":"a","value":"s3cret!"}]"#, "the value of \"a\" is not base64"),
            (r#"[{"key":"a","valeu":"s3cret"}]"#, "line 1, column 29: a list of objects"),
            (r#"["s3cret"]"#, "a list of objects"),
            (r#"[{"key":"","value":""}]"#, "entry 1 has a key that is empty"),
        ] {
            let message = parse(json, "").unwrap_err().to_string();
            assert!(message.contains(expected) && !message.contains("s3cret"), "{message}");
        }
    }
}
