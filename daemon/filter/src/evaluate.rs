//! Evaluates a filter expression against one object.

use std::borrow::Cow;
use std::cell::Cell;

use serde_json::Value;

use super::{Expression, FilterError, Operator, parse_bool};

/// Fields that are maps with user-defined keys, where a missing key is not an error.
const MAP_FIELDS: &[&str] = &[
    "Meta",
    "Attributes",
    "Links",
    "Drivers",
    "TaskStates",
    "Env",
    "Labels",
    "Details",
    "NodesAvailable",
    "TaskGroups",
    "HostVolumes",
    "HostNetworks",
    "ClassFiltered",
    "ConstraintFiltered",
    "ClassExhausted",
    "DimensionExhausted",
    "Summary",
    "CSIControllerPlugins",
    "CSINodePlugins",
    "FailedTGAllocs",
    "QueuedAllocations",
    "ClassEligibility",
    "Tasks",
    "Config",
    "NodeMeta",
    "ServiceMeta",
    "TaggedAddresses",
    "ServiceTaggedAddresses",
];

/// Names that `any` and `all` bind, innermost last.
type Bindings<'a> = [(&'a str, Cow<'a, Value>)];

/// Evaluates an expression. `remaining_steps` limits the work for this object: each subexpression and each item of
/// `any` or `all` takes one step.
pub(super) fn evaluate_expression(
    parsed: &Expression,
    object: &Value,
    bindings: &Bindings<'_>,
    remaining_steps: &Cell<usize>,
) -> Result<bool, FilterError> {
    consume_steps(remaining_steps, 1)?;
    let evaluate_part = |part: &Expression| evaluate_expression(part, object, bindings, remaining_steps);
    match parsed {
        Expression::And(left, right) => Ok(evaluate_part(left)? && evaluate_part(right)?),
        Expression::Or(left, right) => Ok(evaluate_part(left)? || evaluate_part(right)?),
        Expression::Not(inner) => Ok(!evaluate_part(inner)?),
        Expression::Match { selector, operator } => {
            apply_operator(selector, operator, select(selector, object, bindings)?)
        }
        Expression::Quantifier { all, selector, bound_names, inner } => {
            let found = select(selector, object, bindings)?;
            let pairs: Vec<(Value, &Value)> = match found {
                Some(Value::Array(items)) => {
                    items.iter().enumerate().map(|(index, item)| (Value::from(index), item)).collect()
                }
                Some(Value::Object(fields)) => {
                    fields.iter().map(|(key, item)| (Value::from(key.as_str()), item)).collect()
                }
                None | Some(Value::Null) => Vec::new(),
                Some(other) => return Err(type_mismatch("any and all", selector, other)),
            };
            consume_steps(remaining_steps, pairs.len())?;
            let is_map = matches!(found, Some(Value::Object(_)));
            for (key, item) in pairs {
                let mut inner_bindings = bindings.to_vec();
                match bound_names.as_slice() {
                    // With one name a list gives its items, a map its keys.
                    [name] => {
                        inner_bindings.push((name, if is_map { Cow::Owned(key) } else { Cow::Borrowed(item) }));
                    }
                    [first, second] => {
                        inner_bindings.push((first, Cow::Owned(key)));
                        inner_bindings.push((second, Cow::Borrowed(item)));
                    }
                    _ => {}
                }
                if evaluate_expression(inner, object, &inner_bindings, remaining_steps)? != *all {
                    return Ok(!*all);
                }
            }
            Ok(*all)
        }
    }
}

fn consume_steps(remaining_steps: &Cell<usize>, count: usize) -> Result<(), FilterError> {
    remaining_steps.set(remaining_steps.get().checked_sub(count).ok_or(FilterError::TooManySteps)?);
    Ok(())
}

fn select<'a>(
    selector: &[String],
    object: &'a Value,
    bindings: &'a Bindings<'_>,
) -> Result<Option<&'a Value>, FilterError> {
    let (mut value, mut in_map, bound_parts) =
        match bindings.iter().rev().find(|(name, _)| selector.first().is_some_and(|s| s == name)) {
            Some((_, value)) => (value.as_ref(), false, 1),
            None => (object, false, 0),
        };
    for (part_index, name) in selector.iter().enumerate().skip(bound_parts) {
        let next = match value {
            Value::Object(fields) => fields.get(name).or_else(|| {
                fields.iter().find(|(key, _)| !in_map && key.eq_ignore_ascii_case(name)).map(|(_, field)| field)
            }),
            Value::Array(items) => name.parse::<usize>().ok().and_then(|index| items.get(index)),
            _ => None,
        };
        match next {
            Some(next) => {
                in_map = MAP_FIELDS.contains(&name.as_str()) && next.is_object() && !in_map;
                value = next;
            }
            None if in_map || value.is_null() || value.is_array() => return Ok(None),
            None if part_index > bound_parts && MAP_FIELDS.contains(&selector[part_index - 1].as_str()) => {
                return Ok(None);
            }
            None => {
                let hint = match value {
                    Value::Object(fields) => nomadd_text::closest_match(name, fields.keys().map(String::as_str)),
                    _ => None,
                };
                return Err(FilterError::UnknownField {
                    path: selector.join("/"),
                    part: part_index,
                    name: name.clone(),
                    hint: hint.map(|suggestion| format!("; did you mean {suggestion:?}?")).unwrap_or_default(),
                });
            }
        }
    }
    Ok(Some(value))
}

fn apply_operator(selector: &[String], operator: &Operator, found: Option<&Value>) -> Result<bool, FilterError> {
    let Some(value) = found else {
        return Ok(matches!(
            operator,
            Operator::NotEqual(_) | Operator::NotContains(_) | Operator::NotMatches(_) | Operator::Empty
        ));
    };
    match operator {
        Operator::Equal(operand) => is_equal(selector, value, operand),
        Operator::NotEqual(operand) => is_equal(selector, value, operand).map(|equals| !equals),
        Operator::Contains(operand) => contains(selector, value, operand),
        Operator::NotContains(operand) => contains(selector, value, operand).map(|is_contained| !is_contained),
        Operator::Empty => is_empty_value(selector, value),
        Operator::NotEmpty => is_empty_value(selector, value).map(|is_empty| !is_empty),
        Operator::Matches(regex) => Ok(regex.is_match(&as_text(selector, value)?)),
        Operator::NotMatches(regex) => Ok(!regex.is_match(&as_text(selector, value)?)),
    }
}

fn is_equal(selector: &[String], value: &Value, operand: &str) -> Result<bool, FilterError> {
    match value {
        Value::String(text) => Ok(text == operand),
        Value::Number(number) => Ok(match (number.as_i64(), operand.parse::<i64>()) {
            (Some(number), Ok(operand)) => number == operand,
            _ => number.as_f64() == operand.parse::<f64>().ok(),
        }),
        Value::Bool(flag) => Ok(parse_bool(operand) == Some(*flag)),
        Value::Null => Ok(operand.is_empty()),
        other => Err(type_mismatch("==", selector, other)),
    }
}

fn contains(selector: &[String], value: &Value, operand: &str) -> Result<bool, FilterError> {
    match value {
        Value::String(text) => Ok(text.contains(operand)),
        Value::Object(fields) => Ok(fields.contains_key(operand)),
        Value::Null => Ok(false),
        Value::Array(items) => {
            for item in items {
                if is_equal(selector, item, operand)? {
                    return Ok(true);
                }
            }
            Ok(false)
        }
        other => Err(type_mismatch("in", selector, other)),
    }
}

fn is_empty_value(selector: &[String], value: &Value) -> Result<bool, FilterError> {
    match value {
        Value::String(text) => Ok(text.is_empty()),
        Value::Array(items) => Ok(items.is_empty()),
        Value::Object(fields) => Ok(fields.is_empty()),
        Value::Null => Ok(true),
        other => Err(type_mismatch("is empty", selector, other)),
    }
}

fn as_text<'a>(selector: &[String], value: &'a Value) -> Result<Cow<'a, str>, FilterError> {
    match value {
        Value::String(text) => Ok(Cow::Borrowed(text)),
        Value::Null => Ok(Cow::Borrowed("")),
        other => Err(type_mismatch("matches", selector, other)),
    }
}

fn type_mismatch(operator: &'static str, selector: &[String], value: &Value) -> FilterError {
    let found = match value {
        Value::Null => "nothing",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    };
    FilterError::TypeMismatch { operator, path: selector.join("."), found }
}
