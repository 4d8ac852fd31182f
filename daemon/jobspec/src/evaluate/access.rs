//! Evaluates references and traversals: attributes, indexes and splats. `charge_budget` counts their cost, in bytes,
//! against the limit on evaluating one job file.

use std::sync::Arc;

use nomadd_text::closest_match;

use super::{ALREADY_REPORTED, Evaluator, LocalState, MAX_RECURSION, Scope, UnknownNamePolicy};
use crate::MAX_SUGGESTION_CANDIDATES;
use crate::diagnostic::{ParseResult, SpanDiagnostic};
use crate::source::Span;
use crate::tree::{ExpressionKind, Reference, TraversalStep, TraversalStepKind};
use crate::value::{ListKind, Value};

impl Evaluator<'_> {
    pub(super) fn evaluate_reference(
        &self,
        reference: &Reference,
        span: Span,
        scope: &Scope<'_>,
    ) -> ParseResult<Value> {
        let root = &*reference.root;
        if let Some(value) = scope.get(root) {
            return self.apply_steps(value.clone(), &reference.steps, scope);
        }
        match root {
            "var" if self.variables.borrow().is_some() => {
                let variables = self.variables.borrow().clone().unwrap_or(Value::Null);
                self.apply_steps(variables, &reference.steps, scope)
            }
            "local" if self.locals.borrow().is_some() => self.evaluate_local_reference(reference, span, scope),
            _ if self.unknown_names.get() == UnknownNamePolicy::Error => {
                let detail = format!("Variables may not be used here, so {root:?} cannot be resolved.");
                Err(SpanDiagnostic::new(span, "Variables not allowed", detail))
            }
            _ => {
                for step in &reference.steps {
                    let is_literal = match &step.kind {
                        TraversalStepKind::Attribute(_) => true,
                        TraversalStepKind::Index(key) => {
                            matches!(key.kind, ExpressionKind::Text(_) | ExpressionKind::Number(_))
                        }
                        _ => false,
                    };
                    if !is_literal {
                        let detail = format!(
                            "{root} is known only where the task runs, so it can be indexed only by literal names \
                             and numbers."
                        );
                        return Err(SpanDiagnostic::new(step.span, "Invalid index", detail));
                    }
                }
                self.charge_budget(span, 24)?;
                Ok(Value::Text(Arc::clone(&reference.text)))
            }
        }
    }

    pub(super) fn evaluate_local_reference(
        &self,
        reference: &Reference,
        span: Span,
        scope: &Scope<'_>,
    ) -> ParseResult<Value> {
        match reference.steps.split_first() {
            Some((TraversalStep { kind: TraversalStepKind::Attribute(name), span: step_span }, rest)) => {
                let value = self.local_value(name, *step_span)?;
                self.apply_steps(value, rest, scope)
            }
            _ => {
                let names: Vec<String> =
                    self.locals.borrow().iter().flat_map(|locals| locals.keys().cloned()).collect();
                let values =
                    names.into_iter().map(|name| Ok((Arc::from(name.as_str()), self.local_value(&name, span)?)));
                let all_locals = Value::object(values.collect::<ParseResult<_>>()?);
                self.apply_steps(self.check_limits(span, all_locals)?, &reference.steps, scope)
            }
        }
    }

    /// Evaluates a local value at its first use.
    pub fn local_value(&self, name: &str, span: Span) -> ParseResult<Value> {
        let (expression, state) = {
            let locals = self.locals.borrow();
            let Some(local) = locals.as_ref().and_then(|locals| locals.get(name)) else {
                let names = locals.iter().flat_map(|locals| locals.keys().map(String::as_str));
                return Err(missing_attribute(name, span, names));
            };
            (local.expression, local.state.clone())
        };
        let set_state = |state: LocalState| {
            if let Some(local) = self.locals.borrow_mut().as_mut().and_then(|locals| locals.get_mut(name)) {
                local.state = state;
            }
        };
        match state {
            LocalState::Evaluated(value) => Ok(value),
            LocalState::Failed => Err(SpanDiagnostic::new(span, ALREADY_REPORTED, "")),
            LocalState::Evaluating => {
                let detail = format!("The local value {name:?} depends on itself.");
                Err(SpanDiagnostic::new(span, "Circular reference between locals", detail))
            }
            LocalState::Pending => {
                set_state(LocalState::Evaluating);
                match self.evaluate(expression, &Scope::root(&[])) {
                    Ok(value) => {
                        set_state(LocalState::Evaluated(value.clone()));
                        Ok(value)
                    }
                    Err(diagnostic) => {
                        set_state(LocalState::Failed);
                        if diagnostic.summary != ALREADY_REPORTED {
                            self.locals_block_diagnostics.borrow_mut().push(diagnostic);
                        }
                        Err(SpanDiagnostic::new(span, ALREADY_REPORTED, ""))
                    }
                }
            }
        }
    }

    /// Discards errors from locals, so that `try` and `can` have no side effects.
    pub fn discard_locals_block_diagnostics(&self, keep_count: usize) {
        let mut diagnostics = self.locals_block_diagnostics.borrow_mut();
        if diagnostics.len() > keep_count {
            diagnostics.truncate(keep_count);
            if let Some(locals) = self.locals.borrow_mut().as_mut() {
                for local in locals.values_mut().filter(|local| matches!(local.state, LocalState::Failed)) {
                    local.state = LocalState::Pending;
                }
            }
        }
    }

    pub(super) fn apply_steps(
        &self,
        mut value: Value,
        steps: &[TraversalStep],
        scope: &Scope<'_>,
    ) -> ParseResult<Value> {
        for (index, step) in steps.iter().enumerate() {
            value = match &step.kind {
                TraversalStepKind::Attribute(name) => get_attribute(&value, name, step.span)?,
                TraversalStepKind::Index(key) => {
                    let key = self.evaluate(key, scope)?;
                    self.charge_budget(step.span, key.size())?;
                    get_element(&value, &key, step.span)?
                }
                TraversalStepKind::FullSplat => {
                    return self.apply_splat(value, &steps[index + 1..], &[], step.span, scope);
                }
                TraversalStepKind::AttributeSplat => {
                    let rest = &steps[index + 1..];
                    let attribute_count =
                        rest.iter().take_while(|step| matches!(step.kind, TraversalStepKind::Attribute(_))).count();
                    return self.apply_splat(
                        value,
                        &rest[..attribute_count],
                        &rest[attribute_count..],
                        step.span,
                        scope,
                    );
                }
            };
        }
        Ok(value)
    }

    pub(super) fn apply_splat(
        &self,
        value: Value,
        per_element: &[TraversalStep],
        remaining: &[TraversalStep],
        span: Span,
        scope: &Scope<'_>,
    ) -> ParseResult<Value> {
        let depth = self.depth.get();
        if depth >= MAX_RECURSION {
            return Err(SpanDiagnostic::new(span, "Nesting too deep", "There are too many splat operators here."));
        }
        let items = match &value {
            Value::Null => Vec::new(),
            Value::List(list) => list.items.clone(),
            other => vec![other.clone()],
        };
        self.charge_budget(span, 16 * items.len() as u64)?;
        self.depth.set(depth + 1);
        let items: ParseResult<Vec<Value>> =
            items.into_iter().map(|item| self.apply_steps(item, per_element, scope)).collect();
        self.depth.set(depth);
        let kind = match &value {
            Value::List(list) if list.kind != ListKind::Tuple => ListKind::List,
            _ => ListKind::Tuple,
        };
        let list = self.check_limits(span, Value::list(kind, items?))?;
        if remaining.is_empty() { Ok(list) } else { self.apply_steps(list, remaining, scope) }
    }
}

fn missing_attribute<'n>(name: &str, span: Span, candidates: impl IntoIterator<Item = &'n str>) -> SpanDiagnostic {
    let diagnostic = SpanDiagnostic::new(
        span,
        "Unsupported attribute",
        format!("This object does not have an attribute named {name:?}."),
    );
    match closest_match(name, candidates.into_iter().take(MAX_SUGGESTION_CANDIDATES)) {
        Some(suggestion) => diagnostic.with_hint(format!("did you mean {suggestion:?}?")),
        None => diagnostic,
    }
}

fn get_attribute(value: &Value, name: &str, span: Span) -> ParseResult<Value> {
    match value {
        Value::Map(map) => match map.items.get(name) {
            Some(value) => Ok(value.clone()),
            None => Err(missing_attribute(name, span, map.items.keys().map(|key| &**key))),
        },
        Value::List(list) => {
            if let Ok(index) = name.parse::<usize>()
                && let Some(item) = list.items.get(index)
            {
                return Ok(item.clone());
            }
            let detail = format!(
                "A {} has no attributes: choose an element first, such as [0], or use [*] for all.",
                value.type_name()
            );
            Err(SpanDiagnostic::new(span, "Unsupported attribute", detail))
        }
        Value::Null => Err(SpanDiagnostic::new(
            span,
            "Attempt to get attribute from null value",
            "This is null, which has no attributes.",
        )),
        other => {
            let detail = format!("This is a {}, which has no attributes.", other.type_name());
            Err(SpanDiagnostic::new(span, "Unsupported attribute", detail))
        }
    }
}

pub(crate) fn get_element(value: &Value, key: &Value, span: Span) -> ParseResult<Value> {
    let invalid = |detail: String| SpanDiagnostic::new(span, "Invalid index", detail);
    match value {
        Value::List(list) => {
            let Some(number) = key.to_number() else {
                return Err(invalid(format!("A list index must be a number, but this is a {}.", key.type_name())));
            };
            let Some(index) = number.to_i64() else {
                return Err(invalid("A list index must be a whole number.".to_owned()));
            };
            match usize::try_from(index).ok().and_then(|index| list.items.get(index)) {
                Some(item) => Ok(item.clone()),
                None if list.items.is_empty() => {
                    Err(invalid("There is no such element: the list is empty.".to_owned()))
                }
                None => Err(invalid(format!(
                    "There is no such element: {index} is not between 0 and {}.",
                    list.items.len() - 1
                ))),
            }
        }
        Value::Map(map) => {
            let Some(key) = key.to_text() else {
                return Err(invalid(format!("A map key must be a string, but this is a {}.", key.type_name())));
            };
            match map.items.get(&key) {
                Some(item) => Ok(item.clone()),
                None => {
                    let diagnostic = invalid(format!("There is no element named {key:?}."));
                    Err(match closest_match(&key, map.items.keys().map(|key| &**key).take(MAX_SUGGESTION_CANDIDATES)) {
                        Some(suggestion) => diagnostic.with_hint(format!("did you mean {suggestion:?}?")),
                        None => diagnostic,
                    })
                }
            }
        }
        Value::Null => {
            Err(SpanDiagnostic::new(span, "Attempt to index null value", "This is null, which has no elements."))
        }
        other => Err(invalid(format!("This is a {}, which has no elements.", other.type_name()))),
    }
}
