//! Histogram storage: totals since start-up, and a quantile sketch of the samples of each recent interval.

use metrics_util::storage::Summary;

/// The length of an interval in seconds, as in Nomad.
pub const INTERVAL_SECS: u64 = 10;

/// The relative error of a quantile. At this value a sketch takes 1 KiB per order of magnitude of its samples.
const RELATIVE_ERROR: f64 = 0.01;
/// Enough for seventeen powers of ten.
const MAX_BUCKETS: u32 = 2048;
/// One nanosecond, since values are in milliseconds. Smaller values count as 0.
const MIN_VALUE: f64 = 1e-6;

/// One histogram. Intervals are numbered, and the caller passes the current number.
#[derive(Clone, Default)]
pub struct Distribution {
    /// Samples since the start.
    pub count: u64,
    /// Their sum.
    pub sum: f64,
    /// The two newest intervals with samples, the older one first.
    intervals: Vec<Interval>,
}

/// The samples of one interval.
#[derive(Clone)]
pub struct Interval {
    number: u64,
    sum_of_squares: f64,
    sketch: Summary,
}

impl Distribution {
    /// Records a sample.
    pub fn record(&mut self, value: f64, current_interval: u64) {
        self.count += 1;
        self.sum += value;
        // A thread with an older interval number may arrive after one with a newer number.
        if self.intervals.last().is_none_or(|newest| newest.number < current_interval) {
            self.intervals.retain(|previous| previous.number + 1 == current_interval);
            let sketch = Summary::new(RELATIVE_ERROR, MAX_BUCKETS, MIN_VALUE);
            self.intervals.push(Interval { number: current_interval, sum_of_squares: 0.0, sketch });
        }
        if let Some(newest) = self.intervals.last_mut() {
            newest.sum_of_squares += value * value;
            newest.sketch.add(value);
        }
    }

    /// The interval that has just ended, or the current one if that had no samples.
    pub fn reported_interval(&self, current_interval: u64) -> Option<&Interval> {
        self.intervals.iter().find(|interval| interval.number + 1 >= current_interval)
    }
}

impl Interval {
    /// How many samples there are.
    pub fn count(&self) -> usize {
        self.sketch.count()
    }
    /// Their sum.
    pub fn sum(&self) -> f64 {
        self.sketch.sum().unwrap_or_default()
    }
    /// The smallest sample.
    pub fn min(&self) -> f64 {
        self.sketch.min()
    }
    /// The largest sample.
    pub fn max(&self) -> f64 {
        self.sketch.max()
    }
    /// The sample standard deviation; 0 for a single sample.
    pub fn stddev(&self) -> f64 {
        let (count, sum) = (self.count() as f64, self.sum());
        if count < 2.0 {
            return 0.0;
        }
        ((count * self.sum_of_squares - sum * sum) / (count * (count - 1.0))).max(0.0).sqrt()
    }
    /// The quantile for a fraction between 0 and 1.
    pub fn quantile(&self, fraction: f64) -> f64 {
        let count = self.count() as f64;
        // The sketch rounds ranks down, and would return the smaller of two samples for 0.99. Aiming half a rank higher
        // avoids that.
        let rank = (fraction * count).ceil() - 0.5;
        self.sketch.quantile((rank / (count - 1.0)).clamp(0.0, 1.0)).unwrap_or(f64::NAN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn distribution_of(samples: &[(f64, u64)]) -> Distribution {
        let mut distribution = Distribution::default();
        samples.iter().for_each(|(value, current_interval)| distribution.record(*value, *current_interval));
        distribution
    }

    #[test]
    fn an_interval_is_reported_until_the_next_one_ends() {
        let distribution = distribution_of(&[(1.0, 4), (3.0, 4), (50.0, 5), (7.0, 4)]);
        assert_eq!((distribution.count, distribution.sum), (4, 61.0));
        let reported = |current_interval| {
            distribution
                .reported_interval(current_interval)
                .map(|interval| (interval.count(), interval.sum(), interval.max()))
        };
        assert_eq!(reported(4), Some((2, 4.0, 3.0)), "the first interval is reported while it is current");
        assert_eq!(reported(5), Some((2, 4.0, 3.0)));
        assert_eq!(reported(6), Some((2, 57.0, 50.0)), "a late sample counts for the newer interval");
        assert_eq!(reported(7), None, "there are no recent samples");
        assert_eq!(distribution_of(&[(1.0, 4), (2.0, 9)]).reported_interval(9).map(Interval::sum), Some(2.0));
    }

    #[test]
    fn quantiles_match_the_samples() {
        let hundred: Vec<(f64, u64)> = (1..=100).map(|value| (f64::from(value), 0)).collect();
        for (samples, fraction, expected) in [
            (&hundred[..], 0.5, 50.0),
            (&hundred[..], 0.9, 90.0),
            (&hundred[..], 0.99, 99.0),
            (&hundred[..1], 0.5, 1.0),
            (&hundred[..2], 0.5, 1.0),
            (&hundred[..2], 0.99, 2.0),
        ] {
            let found = distribution_of(samples).reported_interval(0).unwrap().quantile(fraction);
            assert!((found / expected - 1.0).abs() < 0.011, "{fraction} of {}: {found}", samples.len());
        }
    }

    #[test]
    fn stddev_is_the_sample_standard_deviation() {
        let deviation = |samples: &[(f64, u64)]| distribution_of(samples).reported_interval(0).unwrap().stddev();
        assert_eq!((deviation(&[(2.0, 0), (4.0, 0), (6.0, 0)]), deviation(&[(0.3, 0)])), (2.0, 0.0));
    }
}
