//! Template functions for times and durations: `timestamp`, those of the sprig library, and Go's time layouts. All
//! times are in UTC.

use jiff::fmt::strtime;
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};

use super::{Call, Function, arity_range, fixed_arity};
use crate::error::{CallError, CallResult, fail};
use crate::value::Value;

const TIME_TYPE: &str = "time.Time";
const RFC3339: &str = "2006-01-02T15:04:05Z07:00";

/// The elements of Go's reference time, longest first where one starts with another, and their `strftime` directives.
const LAYOUT_ELEMENTS: &[(&str, &str)] = &[
    ("January", "%B"),
    ("Jan", "%b"),
    ("Monday", "%A"),
    ("Mon", "%a"),
    ("MST", "%Z"),
    ("2006", "%Y"),
    ("002", "%j"),
    ("01", "%m"),
    ("02", "%d"),
    ("03", "%I"),
    ("04", "%M"),
    ("05", "%S"),
    ("06", "%y"),
    ("15", "%H"),
    ("_2", "%e"),
    ("1", "%-m"),
    ("2", "%-d"),
    ("3", "%-I"),
    ("4", "%-M"),
    ("5", "%-S"),
    ("PM", "%p"),
    ("pm", "%P"),
    ("Z07:00", "Z"),
    ("Z0700", "Z"),
    ("Z07", "Z"),
    ("-07:00", "%:z"),
    ("-0700", "%z"),
    ("-07", "%:::z"),
    (".000000000", ".%9f"),
    (".000000", ".%6f"),
    (".000", ".%3f"),
    (".999999999", "%.f"),
    (".999999", "%.f"),
    (".999", "%.f"),
    ("%", "%%"),
];

pub(super) static FUNCTIONS: &[Function] = &[
    arity_range("timestamp", 0, 1, |c| match c.str_or(0, RFC3339)? {
        "unix" => Ok(Timestamp::now().as_second().to_string().into()),
        layout => Ok(format(Timestamp::now(), layout)?.into()),
    }),
    fixed_arity("sprig_toDate", 2, |c| {
        let zero = || Timestamp::from_second(-62_135_596_800).unwrap_or_default();
        Ok(time_record(parse(c.str(0)?, c.str(1)?).unwrap_or_else(|_| zero())))
    }),
    fixed_arity("sprig_mustToDate", 2, |c| Ok(time_record(parse(c.str(0)?, c.str(1)?)?))),
    fixed_arity("sprig_unixEpoch", 1, |c| Ok(to_timestamp(c.value(0))?.as_second().to_string().into())),
    fixed_arity("sprig_mustDateModify", 2, date_modify),
    fixed_arity("sprig_must_date_modify", 2, date_modify),
    fixed_arity("sprig_ago", 1, |c| {
        Ok(format_seconds(Timestamp::now().as_second() - to_timestamp(c.value(0))?.as_second()))
    }),
    fixed_arity("sprig_duration", 1, |c| Ok(format_seconds(c.value(0).to_string().parse().unwrap_or(0)))),
    fixed_arity("sprig_durationRound", 1, round_duration),
];

pub(crate) fn time_record(time: Timestamp) -> Value {
    let text = time.strftime("%Y-%m-%d %H:%M:%S%.f +0000 UTC").to_string();
    Value::record_with_display_text(
        TIME_TYPE,
        &text,
        vec![("Unix", time.as_second().into()), ("Nanosecond", i64::from(time.subsec_nanosecond()).into())],
    )
}

pub(super) fn call_method(receiver: &Value, name: &str, call: &Call<'_>) -> Option<CallResult> {
    let time = to_timestamp(receiver).ok().filter(|_| receiver.type_name() == TIME_TYPE)?;
    let date = time.to_zoned_datetime(TimeZone::UTC);
    Some(Ok(match name {
        "Time" | "UTC" => receiver.clone(),
        "Format" => return Some(call.str(0).and_then(|layout| format(time, layout)).map(Value::from)),
        "UnixMilli" => time.as_millisecond().into(),
        "UnixNano" => (time.as_nanosecond() as i64).into(),
        "Year" => i64::from(date.year()).into(),
        "Month" => date.strftime("%B").to_string().into(),
        "Day" => i64::from(date.day()).into(),
        "Hour" => i64::from(date.hour()).into(),
        "Minute" => i64::from(date.minute()).into(),
        "Second" => i64::from(date.second()).into(),
        _ => return None,
    }))
}

/// Converts a time record or a Unix timestamp in seconds.
fn to_timestamp(value: &Value) -> CallResult<Timestamp> {
    let (seconds, nanos) = match (value, value.field("Unix"), value.field("Nanosecond")) {
        (Value::Int(seconds), ..) => (*seconds, 0),
        (_, Some(Value::Int(seconds)), Some(Value::Int(nanos))) => (seconds, nanos as i32),
        _ => fail!("expected a time, got {}", value.type_name()),
    };
    Timestamp::new(seconds, nanos).map_err(CallError::new)
}

fn layout_to_strftime(mut layout: &str) -> String {
    let mut result = String::new();
    while let Some(first) = layout.chars().next() {
        let literal = &layout[..first.len_utf8()];
        let found =
            LAYOUT_ELEMENTS.iter().find(|(element, _)| layout.starts_with(element) && !layout.starts_with("_2006"));
        let (element, directive) = found.copied().unwrap_or((literal, literal));
        result += directive;
        layout = &layout[element.len()..];
    }
    result
}

fn format(time: Timestamp, layout: &str) -> CallResult<String> {
    strtime::format(layout_to_strftime(layout), &time.to_zoned_datetime(TimeZone::UTC)).map_err(CallError::new)
}

fn parse(layout: &str, text: &str) -> CallResult<Timestamp> {
    let with_offset = layout.replace("Z07", "-07");
    let parsed = [layout, &with_offset].into_iter().find_map(|layout| {
        let parsed = strtime::parse(layout_to_strftime(layout).replace("%Z", "UTC"), text).ok()?;
        parsed.offset().unwrap_or(Offset::UTC).to_timestamp(parsed.to_datetime().ok()?).ok()
    });
    parsed.ok_or_else(|| CallError(format!("cannot parse {text:?} as {layout:?}")))
}

fn parse_duration(text: &str) -> CallResult<SignedDuration> {
    text.parse().map_err(|_| CallError(format!("invalid duration {text:?}")))
}

fn date_modify(call: &Call<'_>) -> CallResult {
    Ok(time_record(to_timestamp(call.value(1))?.checked_add(parse_duration(call.str(0)?)?).map_err(CallError::new)?))
}

/// Formats a number of seconds as Go prints a duration.
fn format_seconds(seconds: i64) -> Value {
    let (sign, total) = (if seconds < 0 { "-" } else { "" }, seconds.unsigned_abs());
    match (total / 3600, total / 60 % 60, total % 60) {
        (0, 0, seconds) => format!("{sign}{seconds}s").into(),
        (0, minutes, seconds) => format!("{sign}{minutes}m{seconds}s").into(),
        (hours, minutes, seconds) => format!("{sign}{hours}h{minutes}m{seconds}s").into(),
    }
}

fn round_duration(call: &Call<'_>) -> CallResult {
    const DAY: u64 = 86_400;
    let seconds = match call.value(0) {
        Value::Str(text) => parse_duration(text).map_or(0, |duration| duration.as_secs()),
        Value::Int(nanos) => nanos / 1_000_000_000,
        other => Timestamp::now().as_second() - to_timestamp(other)?.as_second(),
    };
    let units = [(365 * DAY, "y"), (30 * DAY, "mo"), (DAY, "d"), (3600, "h"), (60, "m"), (1, "s")];
    let seconds = seconds.unsigned_abs();
    let largest = units.into_iter().find(|(unit, _)| seconds > *unit);
    Ok(largest.map_or("0s".to_owned(), |(unit, name)| format!("{}{name}", seconds / unit)).into())
}
