//! The next launch of a periodic job.

use nomadd_model::{PeriodicConfig, Time};

use crate::text;

/// `2026-11-22T00:00:00+01:00 (21h0m13s from now)` in the job's time zone, or why there is no launch.
pub fn next_launch(periodic: &PeriodicConfig, now: Time) -> String {
    if !periodic.enabled {
        return "none (periodic launches are disabled)".to_owned();
    }
    match nomadd_cron::time_zone(periodic).and_then(|zone| Ok((zone, nomadd_cron::next_launch_time(periodic, now)?))) {
        Ok((zone, Some(next))) => {
            // A launch is at a whole second, so rounding up never shows "0s".
            let wait = nomadd_model::Duration(next.since(now).0.saturating_add(999_999_999));
            format!("{} ({} from now)", text::time_in_zone(next, &zone), text::whole_seconds(wait))
        }
        Ok((_, None)) => "none (the schedule has no further time)".to_owned(),
        Err(error) => format!("unknown ({error})"),
    }
}
