//! consul-template's arithmetic, parsers of scalars, and `loop`.

use super::{Call, Function, arity_range, fixed_arity};
use crate::error::{CallError, CallResult, fail};
use crate::limits::MAX_GENERATED_ITEMS;
use crate::value::Value;

pub(super) static FUNCTIONS: &[Function] = &[
    fixed_arity("add", 2, |c| arithmetic(c, |a, b| Some(a.wrapping_add(b)), |a, b| a + b)),
    fixed_arity("subtract", 2, |c| arithmetic(c, |a, b| Some(a.wrapping_sub(b)), |a, b| a - b)),
    fixed_arity("multiply", 2, |c| arithmetic(c, |a, b| Some(a.wrapping_mul(b)), |a, b| a * b)),
    fixed_arity("divide", 2, |c| arithmetic(c, i64::checked_div, |a, b| a / b)),
    fixed_arity("modulo", 2, |c| int_or_division_error(c.int(1)?.checked_rem(c.int(0)?))),
    fixed_arity("minimum", 2, |c| arithmetic(c, |a, b| Some(a.min(b)), f64::min)),
    fixed_arity("maximum", 2, |c| arithmetic(c, |a, b| Some(a.max(b)), f64::max)),
    fixed_arity("parseBool", 1, |c| match c.str(0)? {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true.into()),
        "" | "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false.into()),
        other => fail!("parsing {other:?}: not a boolean"),
    }),
    fixed_arity("parseInt", 1, |c| Ok(parse::<i64>(c.str(0)?)?.into())),
    fixed_arity("parseUint", 1, |c| Ok(i64::try_from(parse::<u64>(c.str(0)?)?).map_err(CallError::new)?.into())),
    fixed_arity("parseFloat", 1, |c| Ok(parse::<f64>(c.str(0)?)?.into())),
    arity_range("loop", 1, 2, |c| {
        let bound = |index| c.value(index).as_str().map_or_else(|| c.int(index), parse);
        let (start, end) = if c.arguments.len() == 1 { (0, bound(0)?) } else { (bound(0)?, bound(1)?) };
        Ok(Value::list(sequence(start, end, 1)?))
    }),
];

/// The integers from `start` up or down to `end`, exclusive.
pub(super) fn sequence(start: i64, end: i64, step: i64) -> CallResult<Vec<i64>> {
    let numbers = std::iter::successors(Some(start), |number| number.checked_add(step));
    let in_range = numbers.take_while(|number| (step > 0 && *number < end) || (step < 0 && *number > end));
    let numbers: Vec<i64> = in_range.take(MAX_GENERATED_ITEMS + 1).collect();
    if numbers.len() > MAX_GENERATED_ITEMS {
        fail!("the list would have more than {MAX_GENERATED_ITEMS} items");
    }
    Ok(numbers)
}

pub(super) fn int_or_division_error(result: Option<i64>) -> CallResult {
    result.map(Value::Int).ok_or_else(|| CallError::new("integer divide by zero"))
}

fn parse<T: std::str::FromStr + Default>(text: &str) -> CallResult<T> {
    if text.is_empty() {
        return Ok(T::default());
    }
    text.parse().map_err(|_| CallError(format!("parsing {text:?}: not a valid number")))
}

/// The piped value, which comes last, is the left operand.
fn arithmetic(
    call: &Call<'_>,
    integer_operation: fn(i64, i64) -> Option<i64>,
    float_operation: fn(f64, f64) -> f64,
) -> CallResult {
    let to_float = |value: &Value| match value {
        Value::Int(number) => Ok(*number as f64),
        Value::Float(number) => Ok(*number),
        other => fail!("expected a number, got {}; convert a string with parseInt", other.type_name()),
    };
    match (call.value(1), call.value(0)) {
        (Value::Int(left), Value::Int(right)) => int_or_division_error(integer_operation(*left, *right)),
        (left, right) => Ok(float_operation(to_float(left)?, to_float(right)?).into()),
    }
}
