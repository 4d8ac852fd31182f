//! Parses time arguments: `10m`, `14:30`, `yesterday`, `2026-12-18 14:30` or RFC 3339.

use jiff::civil::{self, DateTime};
use jiff::{Span, Timestamp, ZonedDateTime};
use nomadd_model::Time;

use crate::text;

/// Parses a time. One without a zone is local, and a duration means that long ago.
pub fn parse(text: &str) -> Result<Time, String> {
    let parsed = parse_relative_to(text.trim(), &Timestamp::now().to_zoned_datetime(text::local_zone().clone()));
    let nanoseconds = parsed.and_then(|timestamp| i64::try_from(timestamp.as_nanosecond()).ok());
    nanoseconds.map(Time).ok_or_else(|| {
        format!(
            "{text:?} is not a time: use a duration (10m, 2h30m, 3d) or a point in time (14:30, yesterday, \
             2026-12-18 14:30, 2026-12-18T14:30:00Z)"
        )
    })
}

fn parse_relative_to(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    let to_timestamp =
        |local: DateTime| local.to_zoned_datetime(now.time_zone().clone()).ok().map(|zoned| zoned.timestamp());
    match text {
        "now" => return Some(now.timestamp()),
        "today" => return to_timestamp(now.date().into()),
        "yesterday" => return to_timestamp(now.date().yesterday().ok()?.into()),
        _ => {}
    }
    if let Ok(timestamp) = text.parse::<Timestamp>() {
        return Some(timestamp);
    }
    // Try dates and times before durations, because 14:30:00 also parses as a duration.
    if let Ok(local) = text.parse::<DateTime>() {
        return to_timestamp(local);
    }
    // A bare number is ambiguous, so require a colon.
    if text.contains(':')
        && let Ok(time) = text.parse::<civil::Time>()
    {
        return to_timestamp(now.date().to_datetime(time));
    }
    let span: Span = text.trim_start_matches('-').parse().ok()?;
    now.checked_sub(span.abs()).ok().map(|zoned| zoned.timestamp())
}

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;

    use super::*;

    #[test]
    fn durations_dates_and_times_are_parsed() {
        let now: Timestamp = "2026-12-18T14:30:05Z".parse().unwrap();
        let now = now.to_zoned_datetime(TimeZone::posix("CST-8").unwrap());
        for (text, expected) in [
            ("now", "2026-12-18T14:30:05Z"),
            ("10m", "2026-12-18T14:20:05Z"),
            ("-1h30m", "2026-12-18T13:00:05Z"),
            ("2d", "2026-12-16T14:30:05Z"),
            ("5 minutes ago", "2026-12-18T14:25:05Z"),
            ("today", "2026-12-17T16:00:00Z"),
            ("yesterday", "2026-12-16T16:00:00Z"),
            ("20:15", "2026-12-18T12:15:00Z"),
            ("20:15:30", "2026-12-18T12:15:30Z"),
            ("2026-12-01", "2026-11-30T16:00:00Z"),
            ("2026-12-01 08:00", "2026-12-01T00:00:00Z"),
            ("2026-12-01T08:00:00Z", "2026-12-01T08:00:00Z"),
        ] {
            assert_eq!(
                parse_relative_to(text, &now).map(|timestamp| timestamp.to_string()).as_deref(),
                Some(expected),
                "{text}"
            );
        }
        for bad in ["", "soon", "10", "2026-13-01", "25:00", "1h1h"] {
            assert_eq!(parse_relative_to(bad, &now), None, "{bad}");
        }
        assert!(parse("soon").unwrap_err().starts_with("\"soon\" is not a time: use a duration"));
    }
}
