//! A no-op replacement for the `base2histogram` crate.
//!
//! openraft records batch sizes in `base2histogram`, which builds 26 MB of lookup tables on first use: more than the
//! rest of an idle agent. nomadd has its own metrics and never reads those histograms, so this crate provides the same
//! API without storing anything. Only openraft uses it.

use std::fmt;
use std::marker::PhantomData;

/// A histogram that discards all values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// An empty histogram.
    pub fn new() -> Self {
        Self(PhantomData)
    }
    /// Discards a value.
    pub fn record(&mut self, _: u64) {}
    /// Discards a repeated value.
    pub fn record_n(&mut self, _: u64, _: u64) {}
    /// The number of values: always zero.
    pub fn total(&self) -> u64 {
        0
    }
    /// All-zero percentiles.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}
impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self::new()
    }
}
impl<T> fmt::Debug for Histogram<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Histogram")
    }
}

/// The percentiles of a histogram.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PercentileStats {
    /// How many values there are.
    pub samples: u64,
    /// 0.1 %.
    pub p0_1: u64,
    /// 1 %.
    pub p1: u64,
    /// 5 %.
    pub p5: u64,
    /// 10 %.
    pub p10: u64,
    /// The median.
    pub p50: u64,
    /// 90 %.
    pub p90: u64,
    /// 99 %.
    pub p99: u64,
    /// 99.9 %.
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} samples", self.samples)
    }
}

/// A chart that renders as an empty string.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AsciiChart;

impl AsciiChart {
    /// An empty chart.
    pub fn new() -> Self {
        Self
    }
    /// Ignores a histogram.
    #[must_use]
    pub fn add<T>(self, _: &str, _: Histogram<T>) -> Self {
        self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        Ok(())
    }
}
