//! Evaluates `for` expressions and templates. `charge_budget` counts their cost, in bytes, against the limit on
//! evaluating one job file.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use super::{Evaluator, Scope};
use crate::diagnostic::{ParseResult, SpanDiagnostic};
use crate::source::Span;
use crate::tree::{Expression, For, TemplateFor, TemplatePart};
use crate::value::{MAX_VALUE_BYTES, Value};

/// The variables of one iteration.
type Iteration = Vec<(Arc<str>, Value)>;

impl Evaluator<'_> {
    pub(super) fn evaluate_for(&self, for_expr: &For, scope: &Scope<'_>) -> ParseResult<Value> {
        let mut list = Vec::new();
        let mut object: BTreeMap<Arc<str>, Value> = BTreeMap::new();
        let mut groups: BTreeMap<Arc<str>, Vec<Value>> = BTreeMap::new();
        for bindings in
            self.iterations(&for_expr.collection, for_expr.key_name.as_ref(), &for_expr.value_name, scope)?
        {
            let child_scope = scope.child(&bindings);
            self.charge_budget(for_expr.value.span, 96)?;
            if let Some(condition) = &for_expr.condition {
                let condition_value = self.evaluate(condition, &child_scope)?;
                match condition_value.to_bool() {
                    Some(true) => {}
                    Some(false) => continue,
                    None => {
                        let detail = format!(
                            "The if condition must be true or false, but this is a {}.",
                            condition_value.type_name()
                        );
                        return Err(SpanDiagnostic::new(condition.span, "Invalid 'for' condition", detail));
                    }
                }
            }
            let Some(key) = &for_expr.key else {
                list.push(self.evaluate(&for_expr.value, &child_scope)?);
                continue;
            };
            let name = self.evaluate_key(key, &child_scope)?;
            let value = self.evaluate(&for_expr.value, &child_scope)?;
            if for_expr.is_grouping {
                groups.entry(name).or_default().push(value);
                continue;
            }
            match object.entry(name) {
                Entry::Vacant(entry) => drop(entry.insert(value)),
                Entry::Occupied(entry) => {
                    let detail = format!(
                        "More than one item has the key {:?}. Write ... after the value to collect the values of each key in a list.",
                        entry.key()
                    );
                    return Err(SpanDiagnostic::new(key.span, "Duplicate object key", detail));
                }
            }
        }
        Ok(match (&for_expr.key, for_expr.is_grouping) {
            (None, _) => Value::tuple(list),
            (Some(_), true) => {
                Value::object(groups.into_iter().map(|(key, items)| (key, Value::tuple(items))).collect())
            }
            (Some(_), false) => Value::object(object),
        })
    }

    /// Returns the variables of each iteration.
    pub(super) fn iterations(
        &self,
        collection: &Expression,
        key_name: Option<&Arc<str>>,
        value_name: &Arc<str>,
        scope: &Scope<'_>,
    ) -> ParseResult<Vec<Iteration>> {
        let items = self.evaluate(collection, scope)?;
        let Some(pairs) = items.pairs() else {
            let detail = match &items {
                Value::Null => "A list, set or map is required for iteration, but this is null.".to_owned(),
                other => format!("A list, set or map is required for iteration, but this is a {}.", other.type_name()),
            };
            return Err(SpanDiagnostic::new(collection.span, "Iteration over non-iterable value", detail));
        };
        self.charge_budget(collection.span, 128 * pairs.len() as u64)?;
        let iterations = pairs.into_iter().map(|(item_key, item)| {
            let mut bindings = vec![(Arc::clone(value_name), item)];
            bindings.extend(key_name.map(|key_name| (Arc::clone(key_name), item_key)));
            bindings
        });
        Ok(iterations.collect())
    }

    pub(super) fn render_template(
        &self,
        parts: &[TemplatePart],
        scope: &Scope<'_>,
        span: Span,
        out: &mut String,
    ) -> ParseResult<()> {
        for part in parts {
            match part {
                TemplatePart::Text(text) => self.append(text, span, out)?,
                TemplatePart::Value(expression) => {
                    let value = self.evaluate(expression, scope)?;
                    let Some(text) = value.to_text() else {
                        let detail = match &value {
                            Value::Null => "A template cannot contain null.".to_owned(),
                            other => format!(
                                "A template can contain strings, numbers and bools, but this is a {}.",
                                other.type_name()
                            ),
                        };
                        return Err(SpanDiagnostic::new(
                            expression.span,
                            "Invalid template interpolation value",
                            detail,
                        ));
                    };
                    self.append(&text, expression.span, out)?;
                }
                TemplatePart::If(condition, then_parts, else_parts) => {
                    let value = self.evaluate(condition, scope)?;
                    let Some(condition_value) = value.to_bool() else {
                        let detail = format!("A condition is true or false, but this one is a {}.", value.type_name());
                        return Err(SpanDiagnostic::new(condition.span, "Incorrect condition type", detail));
                    };
                    self.render_template(if condition_value { then_parts } else { else_parts }, scope, span, out)?;
                }
                TemplatePart::For(TemplateFor { key_name, value_name, collection, body }) => {
                    for bindings in self.iterations(collection, key_name.as_ref(), value_name, scope)? {
                        self.render_template(body, &scope.child(&bindings), span, out)?;
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) fn append(&self, text: &str, span: Span, out: &mut String) -> ParseResult<()> {
        if (out.len() + text.len()) as u64 > MAX_VALUE_BYTES {
            let detail = format!("A string may have at most {} MiB.", MAX_VALUE_BYTES >> 20);
            return Err(SpanDiagnostic::new(span, "Value too large", detail));
        }
        self.charge_budget(span, 8 + text.len() as u64)?;
        out.push_str(text);
        Ok(())
    }
}
