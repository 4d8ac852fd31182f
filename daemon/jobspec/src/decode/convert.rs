//! Converts argument values to the API's types. Each value is charged to the evaluation budget, a limit in bytes on the
//! work for one file.

use nomadd_model::value::Duration;
use serde_json::{Map, Value as Json};

use super::Decoder;
use crate::diagnostic::{ParseResult, SpanDiagnostic};
use crate::schema::{Argument, ArgumentType};
use crate::source::Span;
use crate::tree::{self, Expression};
use crate::value::{Value, number_to_json};

impl Decoder<'_, '_> {
    pub(super) fn unsuitable_value(&self, expression: &Expression, expected: &str) -> SpanDiagnostic {
        SpanDiagnostic::new(
            self.inside_quotes(expression.span),
            "Unsuitable value type",
            format!("Unsuitable value: {expected}"),
        )
    }

    /// Narrows the span of a quoted string to its contents.
    pub(super) fn inside_quotes(&self, span: Span) -> Span {
        let text = self.file.slice(span);
        if text.len() > 2 && text.starts_with('"') && text.ends_with('"') {
            return Span { start: span.start + 1, end: span.end - 1 };
        }
        span
    }

    pub(super) fn convert_text_list(&self, value: &Value, expression: &Expression) -> ParseResult<Json> {
        let Some(list) = value.as_list() else {
            return Err(
                self.unsuitable_value(expression, &format!("list of string required, but have {}", value.type_name()))
            );
        };
        let items = list.items.iter().enumerate().map(|(index, item)| {
            let text = item.to_text().filter(|_| !item.is_null());
            let text = text.ok_or_else(|| {
                self.unsuitable_value(
                    element_expression(expression, index),
                    &format!("element {index}: string required, but have {}", item.type_name()),
                )
            })?;
            Ok(Json::String(text.to_string()))
        });
        items.collect::<ParseResult<Vec<_>>>().map(Json::Array)
    }

    pub(super) fn convert(&self, argument: &Argument, value: &Value, expression: &Expression) -> ParseResult<Json> {
        if value.is_null() {
            return Ok(Json::Null);
        }
        self.evaluator.charge_budget(expression.span, value.size())?;
        let name = argument.hcl_name;
        let type_error = |expected: &str| {
            let actual = match value {
                Value::Text(text) if text.starts_with("${") => {
                    format!("{text}, which is known only where the task runs")
                }
                Value::Text(text) => format!("the string {:?}", text.chars().take(60).collect::<String>()),
                Value::Number(number) => format!("the number {number}"),
                other => format!("a {}", other.type_name()),
            };
            self.unsuitable_value(expression, &format!("{expected} is required for {name}, but this is {actual}"))
        };
        match argument.kind {
            ArgumentType::Text => {
                value.to_text().map(|text| Json::String(text.to_string())).ok_or_else(|| type_error("a string"))
            }
            ArgumentType::Bool => value.to_bool().map(Json::Bool).ok_or_else(|| type_error("a bool (true or false)")),
            ArgumentType::Integer => {
                let number = value.to_number().ok_or_else(|| type_error("a number"))?;
                number.to_i64().map(Json::from).ok_or_else(|| type_error("a whole number"))
            }
            ArgumentType::Unsigned => {
                let number = value.to_number().ok_or_else(|| type_error("a number"))?;
                number
                    .to_i64()
                    .filter(|number| *number >= 0)
                    .map(Json::from)
                    .ok_or_else(|| type_error("a whole number that is not negative"))
            }
            ArgumentType::Duration => match value {
                Value::Text(text) => Duration::parse(text)
                    .map(|duration| Json::from(duration.as_nanos()))
                    .map_err(|_| type_error("a duration such as \"30s\" or \"1h10m\"")),
                Value::Number(number) => {
                    number.to_i64().map(Json::from).ok_or_else(|| type_error("a whole number of nanoseconds"))
                }
                _ => Err(type_error("a duration such as \"30s\"")),
            },
            ArgumentType::TextList => self.convert_text_list(value, expression),
            ArgumentType::IntegerList => {
                let list = value.as_list().ok_or_else(|| type_error("a list of numbers"))?;
                let items = list.items.iter().map(|item| {
                    let number = item.to_number().filter(|number| number.to_i64().is_some());
                    number.map(|number| number_to_json(&number)).ok_or_else(|| type_error("a list of whole numbers"))
                });
                items.collect::<ParseResult<Vec<_>>>().map(Json::Array)
            }
            ArgumentType::TextMap => {
                let map = value.as_map().ok_or_else(|| type_error("a map of strings"))?;
                let mut strings = Map::new();
                for (key, item) in map.items.iter().filter(|(_, item)| !item.is_null()) {
                    let text = item.to_text().ok_or_else(|| {
                        self.unsuitable_value(
                            expression,
                            &format!("element {key:?}: string required, but have {}", item.type_name()),
                        )
                    })?;
                    strings.insert(key.to_string(), Json::String(text.to_string()));
                }
                Ok(Json::Object(strings))
            }
        }
    }
}

/// Returns the expression of one element if the list is a literal, so that an error can point at it.
fn element_expression(expression: &Expression, index: usize) -> &Expression {
    match &expression.kind {
        tree::ExpressionKind::List(items) => items.get(index).unwrap_or(expression),
        _ => expression,
    }
}
