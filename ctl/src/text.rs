//! Formats times, sizes, IDs and missing values as Nomad does, and escapes untrusted text.

use std::path::{Component, Path};
use std::sync::OnceLock;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use nomadd_model::{Duration, Time};

/// The size limit for a time zone file. `TZ` may name any path.
const MAX_ZONE_BYTES: usize = 1 << 20;

/// The length at which IDs are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdLength {
    /// Eight characters.
    Short,
    /// The full ID.
    Full,
}

impl IdLength {
    /// Returns the full length with `-verbose`, and otherwise the short one.
    pub fn from_verbose(verbose: bool) -> Self {
        if verbose { Self::Full } else { Self::Short }
    }
    /// Formats an ID at this length.
    pub fn format(self, id: impl ToString) -> String {
        let mut id = id.to_string();
        if self == Self::Short && id.len() > 8 && id.is_char_boundary(8) {
            id.truncate(8);
        }
        id
    }
}

/// Returns the current time.
pub fn now() -> Time {
    Time(i64::try_from(Timestamp::now().as_nanosecond()).unwrap_or(i64::MAX))
}

/// RFC 3339 with seconds in the user's time zone; `N/A` when there is no time.
pub fn local_time(time: Time) -> String {
    format_time(time, local_zone(), "%Y-%m-%dT%H:%M:%S%:z")
}

/// Like [`local_time`], with milliseconds.
pub fn local_time_millis(time: Time) -> String {
    format_time(time, local_zone(), "%Y-%m-%dT%H:%M:%S%.3f%:z")
}

/// The user's time zone.
pub fn local_zone() -> &'static TimeZone {
    static ZONE: OnceLock<TimeZone> = OnceLock::new();
    ZONE.get_or_init(|| load_zone(std::env::var("TZ").ok().as_deref()))
}

/// Loads the time zone from `TZ` or `/etc/localtime`, and falls back to UTC.
///
/// Only one file is read, because indexing the zone database would take longer than most commands.
fn load_zone(tz_variable: Option<&str>) -> TimeZone {
    let name = match tz_variable {
        None => "/etc/localtime",
        Some(name) => name.trim_start_matches(':'),
    };
    let path = Path::new("/usr/share/zoneinfo").join(name);
    let is_safe_path =
        !name.is_empty() && !Path::new(name).components().any(|component| component == Component::ParentDir);
    let file = is_safe_path.then(|| crate::input::read_file(path, MAX_ZONE_BYTES).ok()).flatten();
    let from_file = file.and_then(|bytes| TimeZone::tzif(name, &bytes).ok());
    from_file.or_else(|| TimeZone::posix(name).ok()).unwrap_or(TimeZone::UTC)
}

/// RFC 3339 with seconds in UTC; `N/A` when there is no time.
pub fn utc_time(time: Time) -> String {
    format_time(time, &TimeZone::UTC, "%Y-%m-%dT%H:%M:%S%:z")
}

/// RFC 3339 with seconds in the given time zone.
pub fn time_in_zone(time: Time, zone: &TimeZone) -> String {
    format_time(time, zone, "%Y-%m-%dT%H:%M:%S%:z")
}

fn format_time(time: Time, zone: &TimeZone, format: &str) -> String {
    let Ok(timestamp) = Timestamp::from_nanosecond(i128::from(time.0)) else { return "N/A".to_owned() };
    if time == Time::default() {
        return "N/A".to_owned();
    }
    let zoned = timestamp.to_zoned_datetime(zone.clone());
    let text = zoned.strftime(format).to_string();
    text.strip_suffix("+00:00").map_or(text.clone(), |utc| format!("{utc}Z"))
}

/// `5s ago`, `3m51s ago`, `3s from now`: two units at most.
pub fn relative_time(time: Time, now: Time) -> String {
    if time == Time::default() {
        return "N/A".to_owned();
    }
    let duration = now.since(time);
    if duration.0 < 0 {
        format!("{} from now", short_duration(Duration(-duration.0)))
    } else {
        format!("{} ago", short_duration(duration))
    }
}

/// Formats a duration with at most two units: `1mo2d`, `3h5m`, `2m`, `0s`.
pub fn short_duration(duration: Duration) -> String {
    const UNITS: &[(u64, &str)] =
        &[(31_536_000, "y"), (2_592_000, "mo"), (86_400, "d"), (3600, "h"), (60, "m"), (1, "s")];
    let mut seconds = duration.0.unsigned_abs() / 1_000_000_000;
    let mut text = String::new();
    let mut units_shown = 0;
    for (size, unit) in UNITS {
        if seconds >= *size && units_shown < 2 {
            text.push_str(&format!("{}{unit}", seconds / size));
            seconds %= size;
            units_shown += 1;
        } else if units_shown > 0 {
            // Only adjacent units are combined: 1h0m5s is "1h".
            break;
        }
    }
    if text.is_empty() { "0s".to_owned() } else { text }
}

/// Formats a duration in whole seconds, with all units: `21h0m13s`, `1s`.
pub fn whole_seconds(duration: Duration) -> String {
    Duration(duration.0 / 1_000_000_000 * 1_000_000_000).to_string()
}

/// Bytes in IEC units: `0 B`, `4.0 KiB`, `18 MiB`.
pub fn byte_size(count: u64) -> String {
    const UNITS: &[&str] = &["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if count < 10 {
        return format!("{count} B");
    }
    let mut unit = 0;
    let mut value = count as f64;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    let rounded = (value * 10.0 + 0.5).floor() / 10.0;
    if unit > 0 && rounded < 10.0 {
        format!("{rounded:.1} {}", UNITS[unit])
    } else {
        format!("{rounded:.0} {}", UNITS[unit])
    }
}

/// The text, or `<none>`.
pub fn or_none(text: &str) -> &str {
    if text.is_empty() { "<none>" } else { text }
}

/// Escapes control characters, so that text from users or plugins cannot break a line or control the terminal.
pub fn printable(text: &str) -> String {
    nomadd_text::escape_control(text).into_owned()
}

/// Like [`printable`], but keeps line breaks and tabs. For messages that span several lines.
pub fn printable_lines(text: &str) -> String {
    let escape_line = |line: &str| line.split('\t').map(printable).collect::<Vec<_>>().join("\t");
    text.replace("\r\n", "\n").split('\n').map(escape_line).collect::<Vec<_>>().join("\n")
}

/// Quotes an argument of a suggested command if a shell would interpret it.
pub fn shell_quote(argument: &str) -> String {
    if !argument.is_empty() && argument.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:".contains(c)) {
        return argument.to_owned();
    }
    format!("'{}'", printable(argument).replace('\'', "'\\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_at_most_two_units() {
        for (seconds, text) in [(0, "0s"), (5, "5s"), (231, "3m51s"), (60, "1m"), (3600 * 26, "1d2h"), (3605, "1h")] {
            assert_eq!(short_duration(Duration::from_secs(seconds)), text);
        }
        assert_eq!(relative_time(Time(1_000_000_000), Time(4_000_000_000)), "3s ago");
        assert_eq!(relative_time(Time(4_000_000_000), Time(1_000_000_000)), "3s from now");
    }

    #[test]
    fn times_use_the_local_time_zone() {
        let (time, format) = (Time(1_795_258_725_000_000_000), "%Y-%m-%dT%H:%M:%S%:z");
        assert_eq!(format_time(time, &load_zone(Some("CST-8")), format), "2026-11-21T18:58:45+08:00");
        for utc in ["", "UTC", "Nowhere/Land", "../../etc/passwd"] {
            assert_eq!(format_time(time, &load_zone(Some(utc)), format), "2026-11-21T10:58:45Z", "{utc:?}");
        }
        assert_eq!(format_time(Time::default(), &TimeZone::UTC, format), "N/A");
    }

    #[test]
    fn sizes_match_nomad_format() {
        for (count, text) in
            [(0, "0 B"), (4096, "4.0 KiB"), (18 << 20, "18 MiB"), (1_887_437, "1.8 MiB"), (24 << 30, "24 GiB")]
        {
            assert_eq!(byte_size(count), text);
        }
    }
}
