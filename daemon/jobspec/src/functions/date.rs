//! Functions on RFC 3339 timestamps.

use jiff::SignedDuration;
use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;
use nomadd_model::value::Duration;

use super::{Arguments, Function, FunctionError, FunctionResult};
use crate::value::Value;

pub(super) const FUNCTIONS: &[Function] = &[
    Function { name: "formatdate", parameters: &["format", "time"], run: formatdate },
    Function { name: "timeadd", parameters: &["timestamp", "duration"], run: timeadd },
];

/// A wall-clock time and its offset from UTC in seconds.
struct LocalTime {
    datetime: DateTime,
    offset: i32,
}

fn parse_time_argument(a: &Arguments<'_>, index: usize) -> Result<LocalTime, FunctionError> {
    let text = a.text(index)?;
    let invalid = |reason: String| FunctionError::Argument(index, format!("not a valid RFC3339 timestamp: {reason}"));
    let pieces = Pieces::parse(text.as_bytes()).map_err(|error| invalid(error.to_string()))?;
    // The parser also takes the other forms of ISO 8601, which Nomad rejects.
    let bytes = text.as_bytes();
    let is_rfc3339 = bytes.get(4) == Some(&b'-')
        && bytes.get(16) == Some(&b':')
        && matches!(bytes, [.., b'Z' | b'z'] | [.., b'+' | b'-', _, _, b':', _, _]);
    match (pieces.time(), pieces.to_numeric_offset()) {
        (Some(time), Some(offset)) if is_rfc3339 => {
            Ok(LocalTime { datetime: pieces.date().to_datetime(time), offset: offset.seconds() })
        }
        _ => Err(invalid("a time such as \"2024-05-01T12:00:00Z\" is expected".to_owned())),
    }
}

fn timeadd(a: &Arguments<'_>) -> FunctionResult {
    let time = parse_time_argument(a, 0)?;
    let text = a.text(1)?;
    let duration = Duration::parse(&text)
        .map_err(|_| FunctionError::Argument(1, format!("invalid duration {text:?}; use a form such as \"1h30m\"")))?;
    let sum = time
        .datetime
        .checked_add(SignedDuration::from_nanos(duration.as_nanos()))
        .ok()
        .ok_or("the time is out of range")?;
    Ok(Value::text(format!("{}{}", sum.strftime("%Y-%m-%dT%H:%M:%S"), format_zone(1, time.offset))))
}

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
const DAYS: [&str; 7] = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];

/// A run of one letter (a "verb", such as `YYYY`) selects a part of the time and its width. Quoted text and other
/// characters are literal.
fn formatdate(a: &Arguments<'_>) -> FunctionResult {
    let (format, time) = (a.text(0)?, parse_time_argument(a, 1)?);
    let mut out = String::new();
    let mut rest = &*format;
    while let Some(c) = rest.chars().next() {
        if c == '\'' {
            rest = copy_quoted_literal(&rest[1..], &mut out)?;
            continue;
        }
        if !c.is_ascii_alphabetic() {
            out.push(c);
            rest = &rest[c.len_utf8()..];
            continue;
        }
        let length = rest.bytes().take_while(|byte| *byte == c as u8).count();
        let (verb, after) = rest.split_at(length);
        out.push_str(&format_verb(verb, &time)?);
        rest = after;
    }
    Ok(Value::text(out))
}

/// Copies text up to the closing quote, and returns what follows it. A doubled quote is a literal quote.
fn copy_quoted_literal<'t>(mut rest: &'t str, out: &mut String) -> Result<&'t str, FunctionError> {
    loop {
        let end = rest.find('\'').ok_or_else(|| FunctionError::Argument(0, "unterminated literal '".to_owned()))?;
        out.push_str(&rest[..end]);
        rest = &rest[end + 1..];
        if !rest.starts_with('\'') {
            return Ok(rest);
        }
        out.push('\'');
        rest = &rest[1..];
    }
}

fn format_verb(verb: &str, &LocalTime { datetime: time, offset }: &LocalTime) -> Result<String, FunctionError> {
    let month = MONTHS.get(time.month() as usize - 1).copied().unwrap_or_default();
    let day = DAYS.get(time.weekday().to_monday_zero_offset() as usize).copied().unwrap_or_default();
    let (is_pm, hour12) = (time.hour() >= 12, (time.hour() + 11) % 12 + 1);
    Ok(match verb {
        "YYYY" => format!("{:04}", time.year()),
        "YY" => format!("{:02}", time.year().rem_euclid(100)),
        "MMMM" => month.to_owned(),
        "MMM" => month.get(..3).unwrap_or_default().to_owned(),
        "MM" => format!("{:02}", time.month()),
        "M" => time.month().to_string(),
        "DD" => format!("{:02}", time.day()),
        "D" => time.day().to_string(),
        "EEEE" => day.to_owned(),
        "EEE" => day.get(..3).unwrap_or_default().to_owned(),
        "hh" => format!("{:02}", time.hour()),
        "h" => time.hour().to_string(),
        "HH" => format!("{hour12:02}"),
        "H" => hour12.to_string(),
        "AA" => if is_pm { "PM" } else { "AM" }.to_owned(),
        "aa" => if is_pm { "pm" } else { "am" }.to_owned(),
        "mm" => format!("{:02}", time.minute()),
        "m" => time.minute().to_string(),
        "ss" => format!("{:02}", time.second()),
        "s" => time.second().to_string(),
        "Z" | "ZZZ" | "ZZZZ" | "ZZZZZ" => format_zone(verb.len(), offset),
        _ => {
            return Err(FunctionError::Argument(
                0,
                format!("invalid date format verb {verb:?}; put literal text in single quotes"),
            ));
        }
    })
}

fn format_zone(verb_len: usize, offset_seconds: i32) -> String {
    if offset_seconds == 0 && verb_len == 1 {
        return "Z".to_owned();
    }
    if offset_seconds == 0 && verb_len == 3 {
        return "UTC".to_owned();
    }
    let sign = if offset_seconds < 0 { '-' } else { '+' };
    let minutes = offset_seconds.abs() / 60;
    let colon = if matches!(verb_len, 1 | 5) { ":" } else { "" };
    format!("{sign}{:02}{colon}{:02}", minutes / 60, minutes % 60)
}
