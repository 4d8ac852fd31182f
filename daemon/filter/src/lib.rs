//! Filter expressions (`?filter=`): the go-bexpr language, evaluated on the JSON form of an object.
//!
//! `parse` checks limits and parses the text; `evaluate` tests one object. Selectors use the API's field names and
//! refer to the full object, not to the list stub. The crate does no I/O.

mod evaluate;
mod fields;
mod parse;

use std::cell::Cell;

use serde::Serialize;
use serde_json::{Map, Value};

/// A parsed filter.
#[derive(Clone, Debug)]
pub struct Filter {
    expression: Expression,
    /// The top-level fields that the expression refers to, in the case they were written in.
    field_names: Vec<String>,
}

/// The longest expression, in bytes.
const MAX_EXPRESSION_BYTES: usize = 4096;
/// The deepest nesting of `not`, parentheses, `any` and `all`.
const MAX_DEPTH: usize = 32;
/// The maximum number of evaluation steps (subexpressions and items visited) per object. Nested `any` and `all`
/// multiply the steps, and the caller waits for all of them.
const MAX_STEPS: usize = 10_000;

/// A filter that cannot be parsed or evaluated.
#[derive(Debug, thiserror::Error)]
pub enum FilterError {
    /// The text is not a valid expression.
    #[error("failed to read filter expression: 1:{} ({offset}): {reason}", offset + 1)]
    Syntax {
        /// The byte offset of the error.
        offset: usize,
        /// What was expected.
        reason: String,
    },
    /// The text is too long.
    #[error("failed to read filter expression: it has {0} bytes; at most {MAX_EXPRESSION_BYTES} are allowed")]
    TooLong(usize),
    /// The evaluation took more than `MAX_STEPS` steps.
    #[error("the filter takes more than {MAX_STEPS} steps for one object: nest fewer \"any\" and \"all\"")]
    TooManySteps,
    /// The object has no such field.
    #[error(
        "error finding value in datum: /{path} at part {part}: couldn't find key: struct field with name {name:?}{hint}"
    )]
    UnknownField {
        /// The whole selector.
        path: String,
        /// The index of the selector part that failed.
        part: usize,
        /// The name that was not found.
        name: String,
        /// A "did you mean" suffix, or empty.
        hint: String,
    },
    /// The operator does not apply to the field's type.
    #[error("{operator} cannot be used with {path}, which is {found}")]
    TypeMismatch {
        /// The operator.
        operator: &'static str,
        /// The field.
        path: String,
        /// The type of the field's value.
        found: &'static str,
    },
}

impl Filter {
    /// Parses an expression.
    pub fn parse(text: &str) -> Result<Self, FilterError> {
        if text.len() > MAX_EXPRESSION_BYTES {
            return Err(FilterError::TooLong(text.len()));
        }
        let expression = parse::parse_expression(text)?;
        let mut field_names = Vec::new();
        expression.collect_field_names(&mut field_names);
        field_names.sort_unstable();
        field_names.dedup();
        Ok(Self { expression, field_names })
    }
    /// Whether the expression refers to this top-level field.
    pub fn uses_field(&self, field: &str) -> bool {
        self.field_names.iter().any(|name| name.eq_ignore_ascii_case(field))
    }
    /// Serializes only the fields of `object` that the expression refers to.
    pub fn serialize_used_fields<T: Serialize>(&self, object: &T) -> Result<Map<String, Value>, serde_json::Error> {
        fields::serialize_selected(object, &self.field_names)
    }
    /// Whether the JSON form of an object matches.
    pub fn matches(&self, object: &Value) -> Result<bool, FilterError> {
        evaluate::evaluate_expression(&self.expression, object, &[], &Cell::new(MAX_STEPS))
    }
}

#[derive(Clone, Debug)]
enum Expression {
    And(Box<Expression>, Box<Expression>),
    Or(Box<Expression>, Box<Expression>),
    Not(Box<Expression>),
    Match { selector: Vec<String>, operator: Operator },
    Quantifier { all: bool, selector: Vec<String>, bound_names: Vec<String>, inner: Box<Expression> },
}

impl Expression {
    /// Adds the first part of each selector: field names, and names bound by `any` and `all`.
    fn collect_field_names(&self, names: &mut Vec<String>) {
        match self {
            Self::And(left, right) | Self::Or(left, right) => {
                left.collect_field_names(names);
                right.collect_field_names(names);
            }
            Self::Not(inner) => inner.collect_field_names(names),
            Self::Match { selector, .. } => names.extend(selector.first().cloned()),
            Self::Quantifier { selector, inner, .. } => {
                names.extend(selector.first().cloned());
                inner.collect_field_names(names);
            }
        }
    }
}

#[derive(Clone, Debug)]
enum Operator {
    Equal(String),
    NotEqual(String),
    /// The selected list, map or string contains the value.
    Contains(String),
    NotContains(String),
    Empty,
    NotEmpty,
    Matches(regex::Regex),
    NotMatches(regex::Regex),
}

/// Parses a boolean in any spelling that Nomad accepts.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "true" | "1" | "t" | "T" | "TRUE" | "True" => Some(true),
        "false" | "0" | "f" | "F" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn node() -> Value {
        json!({
            "ID": "a1", "NodePool": "gpu", "Status": "ready", "CreateIndex": 7, "Drain": false, "Datacenters": ["dc1", "dc2"],
            "Meta": {"tier": "gold", "a.b": "x"}, "Events": [{"Message": "hello"}, {"Message": "bye"}], "Periodic": null,
        })
    }

    #[test]
    fn expressions_evaluate_as_in_go_bexpr() {
        for (text, expected) in [
            (r#"NodePool == "gpu""#, true),
            (r#"NodePool != gpu"#, false),
            (r#"Status == ready and CreateIndex == 7"#, true),
            (r#"not (Status == ready) or Drain == false"#, true),
            (r#"Drain == False and Drain != T"#, true),
            (r#""dc1" in Datacenters"#, true),
            (r#""dc9" not in Datacenters"#, true),
            (r#"Datacenters contains "dc2""#, true),
            (r#"Meta.tier == "gold""#, true),
            (r#"Meta["a.b"] == "x""#, true),
            (r#"Meta.nothing == "x""#, false),
            (r#"Meta.nothing != "x""#, true),
            (r#""tier" in Meta"#, true),
            (r#"Meta is not empty"#, true),
            (r#"Datacenters is empty"#, false),
            (r#"ID matches "^a[0-9]$""#, true),
            (r#"ID not matches "^b""#, true),
            (r#"any Events as e { e.Message == "bye" }"#, true),
            (r#"all Events as _, e { e.Message == "bye" }"#, false),
            (r#""/Meta/tier" == `gold`"#, true),
            (r#"Periodic.Spec == "x""#, false),
        ] {
            assert_eq!(Filter::parse(text).unwrap().matches(&node()).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn errors_report_the_cause_and_position() {
        let error_for = |text: &str| match Filter::parse(text) {
            Err(error) => error.to_string(),
            Ok(filter) => filter.matches(&node()).unwrap_err().to_string(),
        };
        assert!(error_for("Type is bad").contains("1:9 (8)"), "{}", error_for("Type is bad"));
        assert!(error_for("Nope == \"x\"").contains("couldn't find key: struct field with name \"Nope\""));
        assert!(error_for("Statuss == x").contains("did you mean \"Status\"?"));
        assert!(error_for("ID matches \"(\"").contains("1:12"));
        assert!(error_for(&"(".repeat(100)).contains("nested"));
        assert!(error_for(&"a".repeat(5000)).contains("5000 bytes"));
        assert!(error_for("").contains("1:1 (0)"));
    }

    #[test]
    fn filter_time_and_memory_are_bounded() {
        let nested = format!("{}ID == x{}", "any Datacenters as a { ".repeat(20), " }".repeat(20));
        let error = Filter::parse(&nested).unwrap().matches(&node()).unwrap_err().to_string();
        assert!(error.contains("more than 10000 steps"), "{error}");
        let patterns = |count| Filter::parse(&vec![r#"ID matches "^a""#; count].join(" or ")).map(drop);
        patterns(8).unwrap();
        let error = patterns(9).unwrap_err().to_string();
        assert!(error.contains("more than 8 regular expressions"), "{error}");
    }
}
