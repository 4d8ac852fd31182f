//! One cron expression: Nomad's dialect translated to the seven fields that the `croner` crate reads.

use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use croner::{Cron, CronError};
use jiff::{Timestamp, ZonedDateTime};

use crate::{Error, MAX_EXPRESSION_BYTES};

/// Second, minute, hour, day of month, month, day of week and year.
pub(crate) const FIELD_COUNT: usize = 7;

/// The highest value of each field, which is where `N/STEP` ends.
const MAX_VALUES: [u16; FIELD_COUNT] = [59, 59, 23, 31, 12, 6, 2099];

const FIRST_YEAR: u16 = 1970;
const YEAR_FIELD: usize = 6;

/// A parsed expression.
pub(crate) struct Expression(Cron);

impl Expression {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        if text.len() > MAX_EXPRESSION_BYTES {
            return Err(Error::TooLong(text.len()));
        }
        let invalid = |reason: String| Error::Syntax { expression: text.to_owned(), reason };
        let pattern = normalize(text).map_err(|reason| invalid(reason.to_owned()))?;
        let parse = |rule| {
            let parser = CronParser::builder().seconds(Seconds::Required).year(Year::Required).fixed_time_rule(rule);
            parser.build().parse(&pattern).map_err(|error| invalid(error_reason(error)))
        };
        // An expression that lists specific hours means wall clock times, and each of those launches once. An
        // expression that matches every hour is an interval: it continues through a repeated hour and does not catch up
        // on a skipped one.
        let wall_clock = parse(FixedTimeRule::All)?;
        let is_interval = (0..24).all(|hour| wall_clock.pattern.hour_match(hour).unwrap_or(false));
        Ok(Self(if is_interval { parse(FixedTimeRule::SingleValue)? } else { wall_clock }))
    }

    /// The first match strictly after a time.
    pub(crate) fn next(&self, after: &ZonedDateTime) -> Option<Timestamp> {
        let found = self.0.find_next_occurrence(after, false).ok()?;
        (i32::from(found.year()) <= i32::from(MAX_VALUES[YEAR_FIELD])).then(|| found.timestamp())
    }
}

fn normalize(text: &str) -> Result<String, &'static str> {
    let text = match text.trim() {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        other if other.starts_with('@') => {
            return Err("missing field(s); the macros are @yearly, @annually, @monthly, @weekly, @daily and @hourly");
        }
        other => other,
    };
    let mut fields: Vec<&str> = text.split_whitespace().take(FIELD_COUNT).collect();
    if fields.len() < 5 {
        return Err("missing field(s); write minute, hour, day of month, month and day of week");
    }
    // In Nomad the sixth field is the year. Only the form with seven fields begins with the second.
    if fields.len() < FIELD_COUNT {
        fields.insert(0, "0");
        fields.resize(FIELD_COUNT, "*");
    }
    let normalized = fields.iter().enumerate().map(|(position, field)| {
        field.split(',').map(|item| normalize_item(item, position)).collect::<Vec<_>>().join(",")
    });
    Ok(normalized.collect::<Vec<_>>().join(" "))
}

/// Expands open ranges. Bounding the years also bounds the search for a date that does not exist.
fn normalize_item(item: &str, position: usize) -> String {
    let max = MAX_VALUES[position];
    match item.split_once('/') {
        None if item == "*" && position == YEAR_FIELD => format!("{FIRST_YEAR}-{max}"),
        None if item == "?" => "*".to_owned(),
        Some(("*", step)) if position == YEAR_FIELD => format!("{FIRST_YEAR}-{max}/{step}"),
        Some((first, step)) if !first.is_empty() && first.bytes().all(|byte| byte.is_ascii_alphanumeric()) => {
            format!("{first}-{max}/{step}")
        }
        _ => item.to_owned(),
    }
}

fn error_reason(error: CronError) -> String {
    match error {
        CronError::InvalidPattern(reason)
        | CronError::IllegalCharacters(reason)
        | CronError::ComponentError(reason) => reason,
        other => other.to_string(),
    }
}
