//! `format` and `formatlist`, with the verbs of Go's `fmt`, such as `%5.2f`. The `charge_*` calls count their cost, in
//! bytes, against the limit on evaluating one job file.

use num_bigint::BigInt;
use num_traits::Signed as _;

use super::text::charge_result_bytes;
use super::{Arguments, Function, FunctionError, FunctionResult, encoding};
use crate::number::Number;
use crate::value::{ListKind, Value};

pub(super) const FUNCTIONS: &[Function] = &[
    Function {
        name: "format",
        parameters: &["format", "args..."],
        run: |a| Ok(Value::text(format(a, &a.text(0)?, a.values.get(1..).unwrap_or_default())?)),
    },
    Function { name: "formatlist", parameters: &["format", "args..."], run: formatlist },
];

const MAX_WIDTH: usize = 1_024;

#[derive(Default)]
struct VerbOptions {
    minus: bool,
    plus: bool,
    sharp: bool,
    space: bool,
    zero: bool,
    width: Option<usize>,
    precision: Option<usize>,
}

fn formatlist(a: &Arguments<'_>) -> FunctionResult {
    let template = a.text(0)?;
    let arguments = a.values.get(1..).unwrap_or_default();
    let lengths =
        arguments.iter().enumerate().filter_map(|(index, value)| value.as_list().map(|list| (index, list.items.len())));
    let lengths: Vec<(usize, usize)> = lengths.collect();
    let length = lengths.first().map_or(1, |(_, length)| *length);
    if let Some((index, other_length)) = lengths.iter().find(|(_, other_length)| *other_length != length) {
        return Err(FunctionError::Argument(
            index + 1,
            format!(
                "argument {} has {other_length} elements, but argument {} has {length}",
                index + 1,
                lengths[0].0 + 1
            ),
        ));
    }
    let results = (0..length).map(|position| {
        let values: Vec<Value> = arguments
            .iter()
            .map(|value| value.as_list().map_or_else(|| value.clone(), |list| list.items[position].clone()))
            .collect();
        a.charge_budget(64 * values.len() as u64)?;
        Ok(Value::text(format(a, &template, &values)?))
    });
    Ok(Value::list(ListKind::List, results.collect::<Result<_, FunctionError>>()?))
}

fn format(a: &Arguments<'_>, template: &str, values: &[Value]) -> Result<String, FunctionError> {
    let mut out = String::new();
    let mut chars = template.char_indices().peekable();
    let mut next_argument = 0;
    let mut highest_used = 0;
    let mut has_explicit_index = false;
    while let Some((start, c)) = chars.next() {
        if c != '%' {
            out.push(c);
            continue;
        }
        let mut verb = VerbOptions::default();
        let unsupported = || {
            FunctionError::Argument(
                0,
                format!(
                    "{:?} at offset {start} is not a format verb",
                    template.get(start..).unwrap_or_default().chars().take(10).collect::<String>()
                ),
            )
        };
        let mut in_precision = false;
        let letter = loop {
            let Some((_, c)) = chars.next() else {
                return Err(FunctionError::Argument(0, format!("unterminated format verb at offset {start}")));
            };
            match c {
                '-' => verb.minus = true,
                '+' => verb.plus = true,
                '#' => verb.sharp = true,
                ' ' => verb.space = true,
                '0' if verb.width.is_none() && !in_precision => verb.zero = true,
                '0'..='9' => {
                    let slot = if in_precision { &mut verb.precision } else { &mut verb.width };
                    let digit = c as usize - '0' as usize;
                    *slot = Some((slot.unwrap_or(0) * 10 + digit).min(MAX_WIDTH + 1));
                }
                '.' => {
                    in_precision = true;
                    verb.precision = Some(0);
                }
                '[' => {
                    let mut number = 0_usize;
                    for (_, c) in chars.by_ref() {
                        match c {
                            ']' => break,
                            '0'..='9' => number = number.saturating_mul(10).saturating_add(c as usize - '0' as usize),
                            _ => return Err(unsupported()),
                        }
                    }
                    next_argument = number.checked_sub(1).ok_or_else(unsupported)?;
                    has_explicit_index = true;
                }
                '*' => return Err(FunctionError::Argument(0, "a width of * is not supported".to_owned())),
                letter => break letter,
            }
        };
        if verb.width.max(verb.precision).is_some_and(|width| width > MAX_WIDTH) {
            return Err(FunctionError::Argument(0, format!("width and precision may be at most {MAX_WIDTH}")));
        }
        if letter == '%' {
            out.push('%');
            continue;
        }
        let Some(value) = values.get(next_argument) else {
            return Err(FunctionError::Argument(
                0,
                format!(
                    "not enough arguments: {:?} at offset {start} needs one more than {}",
                    template.get(start..start + 2).unwrap_or("%"),
                    values.len()
                ),
            ));
        };
        next_argument += 1;
        highest_used = highest_used.max(next_argument);
        let text = format_value(&verb, letter, value).map_err(|message| match message {
            Some(message) => FunctionError::Argument(next_argument, message),
            None => unsupported(),
        })?;
        charge_result_bytes(a, text.len() as u64)?;
        pad(
            &verb,
            &text,
            matches!(letter, 'd' | 'b' | 'o' | 'x' | 'X' | 'f' | 'F' | 'e' | 'E' | 'g' | 'G')
                && value.to_number().is_some(),
            &mut out,
        );
    }
    if highest_used < values.len() && !has_explicit_index {
        return Err(FunctionError::Argument(
            highest_used + 1,
            format!("too many arguments: the format uses {highest_used}"),
        ));
    }
    Ok(out)
}

fn pad(verb: &VerbOptions, text: &str, is_number: bool, out: &mut String) {
    let padding = verb.width.unwrap_or(0).saturating_sub(text.chars().count());
    if verb.minus {
        out.push_str(text);
        out.push_str(&" ".repeat(padding));
    } else if verb.zero && is_number {
        let (sign, digits) = text.split_at(usize::from(text.starts_with(['-', '+', ' '])));
        out.push_str(sign);
        out.push_str(&"0".repeat(padding));
        out.push_str(digits);
    } else {
        out.push_str(&if verb.zero { "0" } else { " " }.repeat(padding));
        out.push_str(text);
    }
}

/// Formats one value. The error is `None` for an unknown verb.
fn format_value(verb: &VerbOptions, letter: char, value: &Value) -> Result<String, Option<String>> {
    let number = || {
        value.to_number().ok_or_else(|| {
            Some(format!("unsupported value for \"%{letter}\": a number is required, but have {}", value.type_name()))
        })
    };
    let text = || {
        value.to_text().ok_or_else(|| {
            Some(format!("unsupported value for \"%{letter}\": string required, but have {}", value.type_name()))
        })
    };
    let truncate =
        |text: &str| verb.precision.map_or_else(|| text.to_owned(), |precision| text.chars().take(precision).collect());
    let with_sign = |text: String| match (text.starts_with('-'), verb.plus, verb.space) {
        (false, true, _) => format!("+{text}"),
        (false, false, true) => format!(" {text}"),
        _ => text,
    };
    match letter {
        'v' if verb.sharp => Ok(encoding::to_json_string(value)),
        'v' => Ok(match value {
            Value::Null => "null".to_owned(),
            Value::Text(text) => text.to_string(),
            Value::Number(number) => with_sign(format_general(number, verb.precision)),
            Value::Bool(bool) => bool.to_string(),
            other => encoding::to_json_string(other),
        }),
        't' => value.to_bool().map(|bool| bool.to_string()).ok_or_else(|| Some("a bool is required".to_owned())),
        's' => Ok(truncate(&text()?)),
        'q' => Ok(quote(&truncate(&text()?))),
        'd' | 'b' | 'o' | 'x' | 'X' => {
            if let ('x' | 'X', Value::Text(text)) = (letter, value)
                && value.to_number().is_none()
            {
                let hex: String = text.bytes().map(|byte| format!("{byte:02x}")).collect();
                return Ok(if letter == 'X' { hex.to_uppercase() } else { hex });
            }
            let integer = number()?.trunc().to_integer().cloned().unwrap_or_default();
            let radix = match letter {
                'b' => 2,
                'o' => 8,
                'd' => 10,
                _ => 16,
            };
            let digits = integer.abs().to_str_radix(radix);
            let digits = if letter == 'X' { digits.to_uppercase() } else { digits };
            let prefix = match (verb.sharp, letter) {
                (true, 'x') => "0x",
                (true, 'X') => "0X",
                (true, 'o') => "0",
                (true, 'b') => "0b",
                _ => "",
            };
            let minus = if integer < BigInt::from(0) { "-" } else { "" };
            Ok(with_sign(format!("{minus}{prefix}{digits}")))
        }
        'f' | 'F' => Ok(with_sign(number()?.to_fixed(verb.precision.unwrap_or(6)))),
        'e' | 'E' => {
            let text = format_scientific(number()?.to_f64(), verb.precision.unwrap_or(6));
            Ok(with_sign(if letter == 'E' { text.to_uppercase() } else { text }))
        }
        'g' | 'G' => Ok(with_sign(format_general(&number()?, verb.precision))),
        _ => Err(None),
    }
}

/// Formats a number like `1.500000e+03`, with at least two digits of exponent.
fn format_scientific(number: f64, precision: usize) -> String {
    let text = format!("{number:.precision$e}");
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let (sign, digits) = exponent.strip_prefix('-').map_or(('+', exponent), |digits| ('-', digits));
    format!("{mantissa}e{sign}{digits:0>2}")
}

/// Formats a number in decimal or scientific notation, as `%g` does.
fn format_general(number: &Number, precision: Option<usize>) -> String {
    let float = number.to_f64();
    let magnitude = if float == 0.0 { 0.0 } else { float.abs().log10().floor() };
    match precision {
        None if !(-4.0..21.0).contains(&magnitude) => {
            let text = format!("{float:e}");
            let digits = text.split('e').next().unwrap_or_default().trim_start_matches('-').len().saturating_sub(2);
            format_scientific(float, digits)
        }
        None => number.to_string(),
        Some(precision) => {
            let precision = precision.max(1);
            if magnitude < -4.0 || magnitude >= precision as f64 {
                format_scientific(float, precision - 1)
            } else {
                let text = number.to_fixed((precision as i64 - 1 - magnitude as i64).max(0) as usize);
                if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.').to_owned() } else { text }
            }
        }
    }
}

fn quote(text: &str) -> String {
    encoding::to_json_string(&Value::text(text)).replace("\\u003c", "<").replace("\\u003e", ">").replace("\\u0026", "&")
}
