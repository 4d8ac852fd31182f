//! The arithmetic functions of sprig, a Go template library. They convert their operands, and a non-numeric one counts
//! as 0.

use super::random_below;
use crate::error::{CallResult, fail};
use crate::functions::numbers::{int_or_division_error, sequence};
use crate::functions::{Call, Function, arity_range, fixed_arity, variadic};
use crate::value::Value;

pub(super) static FUNCTIONS: &[Function] = &[
    fixed_arity("sprig_atoi", 1, |c| Ok(Value::Int(c.str(0)?.parse().unwrap_or(0)))),
    fixed_arity("sprig_int", 1, |c| Ok(to_int(c.value(0)).into())),
    fixed_arity("sprig_int64", 1, |c| Ok(to_int(c.value(0)).into())),
    fixed_arity("sprig_float64", 1, |c| Ok(to_float(c.value(0)).into())),
    fixed_arity("sprig_toDecimal", 1, |c| Ok(i64::from_str_radix(&c.value(0).to_string(), 8).unwrap_or(0).into())),
    arity_range("sprig_seq", 0, 3, seq),
    fixed_arity("sprig_until", 1, |c| Ok(Value::list(sequence(0, c.int(0)?, c.int(0)?.signum())?))),
    fixed_arity("sprig_untilStep", 3, |c| Ok(Value::list(sequence(c.int(0)?, c.int(1)?, c.int(2)?)?))),
    variadic("sprig_add", 0, |c| fold_ints(c, i64::wrapping_add)),
    fixed_arity("sprig_add1", 1, |c| Ok(to_int(c.value(0)).wrapping_add(1).into())),
    fixed_arity("sprig_sub", 2, |c| fold_ints(c, i64::wrapping_sub)),
    fixed_arity("sprig_div", 2, |c| int_or_division_error(to_int(c.value(0)).checked_div(to_int(c.value(1))))),
    fixed_arity("sprig_mod", 2, |c| int_or_division_error(to_int(c.value(0)).checked_rem(to_int(c.value(1))))),
    variadic("sprig_mul", 1, |c| fold_ints(c, i64::wrapping_mul)),
    variadic("sprig_max", 1, |c| fold_ints(c, i64::max)),
    variadic("sprig_biggest", 1, |c| fold_ints(c, i64::max)),
    variadic("sprig_min", 1, |c| fold_ints(c, i64::min)),
    variadic("sprig_addf", 0, |c| fold_floats(c, |a, b| round_to_decimal(a + b))),
    fixed_arity("sprig_add1f", 1, |c| Ok(round_to_decimal(to_float(c.value(0)) + 1.0).into())),
    variadic("sprig_subf", 1, |c| fold_floats(c, |a, b| round_to_decimal(a - b))),
    variadic("sprig_mulf", 1, |c| fold_floats(c, |a, b| round_to_decimal(a * b))),
    variadic("sprig_divf", 1, |c| {
        if c.arguments_from(1).iter().any(|divisor| to_float(divisor) == 0.0) {
            fail!("division by zero");
        }
        fold_floats(c, |a, b| a / b)
    }),
    variadic("sprig_maxf", 1, |c| fold_floats(c, f64::max)),
    variadic("sprig_minf", 1, |c| fold_floats(c, f64::min)),
    fixed_arity("sprig_ceil", 1, |c| Ok(to_float(c.value(0)).ceil().into())),
    fixed_arity("sprig_floor", 1, |c| Ok(to_float(c.value(0)).floor().into())),
    arity_range("sprig_round", 2, 3, |c| {
        let scale = 10_f64.powf(c.int(1)? as f64);
        let scaled = to_float(c.value(0)) * scale;
        let threshold = c.arguments.get(2).map_or(0.5, to_float);
        Ok((if scaled.fract() >= threshold { scaled.ceil() } else { scaled.floor() } / scale).into())
    }),
    fixed_arity("sprig_randInt", 2, |c| match (c.int(0)?, c.int(1)?) {
        (min, max) if min < max => Ok(min.wrapping_add_unsigned(random_below(max.abs_diff(min))?).into()),
        _ => fail!("the minimum must be below the maximum"),
    }),
];

fn to_int(value: &Value) -> i64 {
    match (value, value.as_str()) {
        (Value::Int(number), _) => *number,
        (_, Some(text)) => {
            let integer_part = text
                .split_once('.')
                .filter(|(_, zeros)| zeros.bytes().all(|b| b == b'0'))
                .map_or(text, |(integer, _)| integer);
            let prefixes = [("0x", 16), ("0b", 2), ("0o", 8), ("0", 8)];
            let prefixed =
                prefixes.into_iter().find_map(|(prefix, radix)| Some((integer_part.strip_prefix(prefix)?, radix)));
            let (digits, radix) = prefixed.unwrap_or((integer_part, 10));
            i64::from_str_radix(digits, radix).unwrap_or(0)
        }
        (other, None) => to_float(other) as i64,
    }
}

fn to_float(value: &Value) -> f64 {
    match value {
        Value::Int(number) => *number as f64,
        Value::Float(number) => *number,
        Value::Bool(value) => f64::from(*value),
        other => other.as_str().and_then(|text| text.parse().ok()).unwrap_or(0.0),
    }
}

/// sprig computes in decimal, so that 0.1 + 0.2 is 0.3. Fifteen digits drop the error of the binary operation.
fn round_to_decimal(number: f64) -> f64 {
    format!("{number:.14e}").parse().unwrap_or(number)
}

fn fold_ints(call: &Call<'_>, operation: fn(i64, i64) -> i64) -> CallResult {
    Ok(call.arguments.iter().map(to_int).reduce(operation).unwrap_or(0).into())
}

fn fold_floats(call: &Call<'_>, operation: fn(f64, f64) -> f64) -> CallResult {
    Ok(call.arguments.iter().map(to_float).reduce(operation).unwrap_or(0.0).into())
}

/// `seq [start [step]] end`, as the command of that name: the end is included.
fn seq(call: &Call<'_>) -> CallResult {
    let (start, step, end) = match call.arguments.len() {
        0 => return Ok("".into()),
        1 => (1, None, call.int(0)?),
        2 => (call.int(0)?, None, call.int(1)?),
        _ => (call.int(0)?, Some(call.int(1)?), call.int(2)?),
    };
    let direction = if end < start { -1 } else { 1 };
    let numbers = sequence(start, end.saturating_add(direction), step.unwrap_or(direction))?;
    Ok(numbers.iter().map(i64::to_string).collect::<Vec<_>>().join(" ").into())
}
