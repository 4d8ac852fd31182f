//! Cron expressions of periodic jobs, and their launch times.
//!
//! The dialect is Nomad's. Daylight saving differs on purpose: a planned time launches exactly once, also when the
//! clocks skip or repeat it.

mod expression;

use jiff::tz::TimeZone;
use nomadd_model::{PeriodicConfig, Time};

pub use jiff::Timestamp;

use expression::Expression;

/// The maximum number of expressions in one job.
pub const MAX_EXPRESSIONS: usize = 64;

/// The longest expression, in bytes.
pub const MAX_EXPRESSION_BYTES: usize = 1024;

/// An error in a `periodic` block. If Nomad rejects the same block, the message starts with Nomad's text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The block has no expression.
    #[error("Must specify a spec: set crons in the periodic block")]
    MissingSpec,
    /// The block has both `cron` and `crons`.
    #[error("Only cron or crons may be used")]
    BothCronAndCrons,
    /// The block's `SpecType` is not `cron`.
    #[error("Unknown periodic specification type {0:?}")]
    UnknownSpecType(String),
    /// The time zone is not in the IANA database.
    #[error("Invalid time zone {0:?}: unknown time zone; use an IANA name such as \"Europe/Berlin\"")]
    UnknownTimeZone(String),
    /// The block has more than [`MAX_EXPRESSIONS`] expressions.
    #[error("Invalid cron spec: {0} expressions are given, and at most {MAX_EXPRESSIONS} are allowed")]
    TooMany(usize),
    /// An expression is longer than [`MAX_EXPRESSION_BYTES`].
    #[error("Invalid cron spec: an expression has {0} bytes, and at most {MAX_EXPRESSION_BYTES} are allowed")]
    TooLong(usize),
    /// An expression does not parse.
    #[error("Invalid cron spec {expression:?}: {reason}")]
    Syntax {
        /// The expression as it was written.
        expression: String,
        /// What is wrong with it.
        reason: String,
    },
    /// An expression parses, but no date matches it.
    #[error("Invalid cron spec {0:?}: it never fires, because no date between 1970 and 2099 matches it")]
    NeverFires(String),
}

/// Checks a `periodic` block. A disabled block is not checked, as in Nomad.
pub fn validate(config: &PeriodicConfig) -> Result<(), Error> {
    if !config.enabled {
        return Ok(());
    }
    time_zone(config)?;
    for text in expressions(config)? {
        if Expression::parse(text)?.next(&Timestamp::UNIX_EPOCH.to_zoned_datetime(TimeZone::UTC)).is_none() {
            return Err(Error::NeverFires(text.clone()));
        }
    }
    Ok(())
}

/// Warnings about parts of a valid block that have no effect.
pub fn warnings(config: &PeriodicConfig) -> Vec<String> {
    let texts = expressions(config).unwrap_or_default().iter();
    texts
        .filter(|text| text.split_whitespace().count() > expression::FIELD_COUNT)
        .map(|text| format!("cron spec {text:?} has more than seven fields; the others are ignored"))
        .collect()
}

/// The first launch strictly after `after`, or `None` if the block is disabled or has no launch left.
pub fn next_launch(config: &PeriodicConfig, after: Timestamp) -> Result<Option<Timestamp>, Error> {
    if !config.enabled {
        return Ok(None);
    }
    let after = after.to_zoned_datetime(time_zone(config)?);
    let mut launches = Vec::new();
    for text in expressions(config)? {
        launches.extend(Expression::parse(text)?.next(&after));
    }
    Ok(launches.into_iter().min())
}

/// [`next`] for the model's time type.
pub fn next_launch_time(config: &PeriodicConfig, after: Time) -> Result<Option<Time>, Error> {
    let Ok(after) = Timestamp::from_nanosecond(after.0.into()) else { return Ok(None) };
    Ok(next_launch(config, after)?.and_then(|launch| i64::try_from(launch.as_nanosecond()).ok()).map(Time))
}

/// The time zone of a block; UTC if it names none.
pub fn time_zone(config: &PeriodicConfig) -> Result<TimeZone, Error> {
    match config.time_zone.as_str() {
        "" | "UTC" => Ok(TimeZone::UTC),
        name => TimeZone::get(name).map_err(|_| Error::UnknownTimeZone(name.chars().take(128).collect())),
    }
}

fn expressions(config: &PeriodicConfig) -> Result<&[String], Error> {
    if !matches!(config.spec_type.as_str(), "" | "cron") {
        return Err(Error::UnknownSpecType(config.spec_type.chars().take(128).collect()));
    }
    match (config.spec.is_empty(), config.specs.len()) {
        (true, 0) => Err(Error::MissingSpec),
        (true, count) if count > MAX_EXPRESSIONS => Err(Error::TooMany(count)),
        (true, _) => Ok(&config.specs),
        (false, 0) => Ok(std::slice::from_ref(&config.spec)),
        (false, _) => Err(Error::BothCronAndCrons),
    }
}
