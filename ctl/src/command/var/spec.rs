//! Parses a variable specification, in HCL or API JSON.

use nomadd_model::{Redacted, Variable};

use crate::failure::Failure;
use crate::specfile::SpecFields;

/// Parses a file. Of the fields that servers set, only the modify index is kept, for check-and-set.
pub fn parse(name: &str, text: &str) -> Result<Variable, Failure> {
    let mut fields = SpecFields::parse_keeping_number_text(name, text)?.accept_api_key_spelling();
    let variable = Variable {
        namespace: fields.take_string("namespace")?.unwrap_or_default().into(),
        path: fields.take_string("path")?.unwrap_or_default().into(),
        modify_index: fields
            .take_parsed("modify_index", "a whole number", |text| text.parse().ok())?
            .unwrap_or_default(),
        items: Redacted(fields.take_map("items")?.unwrap_or_default()),
        ..Variable::default()
    };
    // `var get` prints these, and its output must be usable as a file.
    for key in ["create_index", "create_time", "modify_time"] {
        fields.take_string(key)?;
    }
    fields.take_block("lock")?;
    fields.reject_unknown_keys()?;
    Ok(variable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unquoted_numbers_keep_their_digits() {
        let variable = parse("v.hcl", "items {\n  pin = 0123\n  version = 1.10\n  on = true\n}").unwrap();
        assert_eq!(Vec::from_iter(variable.items.values()), ["true", "0123", "1.10"]);
        let message = parse("v.json", r#"{"Items": {"version": 1.10}}"#).unwrap_err().message;
        assert!(message.contains("items.version") && message.contains("quotes"), "{message}");
    }

    #[test]
    fn unknown_key_error_has_position_and_suggestion() {
        let message = parse("v.hcl", "path = \"a\"\nitem {\n  a = \"secret\"\n}").unwrap_err().message;
        assert_eq!(message, "Error parsing v.hcl:2:1: \"item\" is not known here; did you mean \"items\"?");
    }
}
