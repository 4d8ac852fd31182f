//! The host's CPU usage between two samples.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use nomadd_model::HostCPUStats;

/// The previous sample of the CPU times.
#[derive(Debug)]
pub struct HostCpuSampler(Mutex<Sample>);

#[derive(Clone, Debug)]
struct Sample {
    taken_at: Instant,
    cores: BTreeMap<String, CpuTimes>,
    /// The last result, reused for requests that come too soon to measure anything.
    stats: Vec<HostCPUStats>,
}

/// Times of a core in clock ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CpuTimes {
    user: u64,
    system: u64,
    idle: u64,
    total: u64,
}

/// The kernel counts in hundredths of a second, so shorter intervals are meaningless.
const MIN_SAMPLE_INTERVAL: std::time::Duration = std::time::Duration::from_millis(200);

impl HostCpuSampler {
    /// Takes the first sample.
    pub fn new() -> Self {
        let cores = parse_cpu_times(&read_or_empty("/proc/stat"));
        Self(Mutex::new(Sample { taken_at: Instant::now(), cores, stats: Vec::new() }))
    }

    /// The usage of each core since the last call.
    pub fn sample_cores(&self, mhz_per_core: f64) -> Vec<HostCPUStats> {
        let mut sample = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if sample.taken_at.elapsed() < MIN_SAMPLE_INTERVAL && !sample.stats.is_empty() {
            return sample.stats.clone();
        }
        let current = parse_cpu_times(&read_or_empty("/proc/stat"));
        let stats = current
            .iter()
            .map(|(name, current)| {
                let previous = sample.cores.get(name).copied().unwrap_or_default();
                core_stats_between(name, previous, *current, mhz_per_core)
            })
            .collect::<Vec<_>>();
        *sample = Sample { taken_at: Instant::now(), cores: current, stats: stats.clone() };
        stats
    }
}

/// The text of a kernel file; empty if it cannot be read.
pub fn read_or_empty(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn parse_cpu_times(stat: &str) -> BTreeMap<String, CpuTimes> {
    let cores = stat.lines().filter_map(|line| {
        let mut fields = line.split_ascii_whitespace();
        let name = fields.next().filter(|name| name.starts_with("cpu") && *name != "cpu")?;
        let ticks: Vec<u64> = fields.filter_map(|field| field.parse().ok()).collect();
        let tick = |index: usize| ticks.get(index).copied().unwrap_or(0);
        // user nice system idle iowait irq softirq steal; guest times are contained in user and nice.
        let times = CpuTimes {
            user: tick(0) + tick(1),
            system: tick(2) + tick(5) + tick(6),
            idle: tick(3) + tick(4),
            total: (0..8).map(tick).sum(),
        };
        Some((name.to_owned(), times))
    });
    cores.collect()
}

fn core_stats_between(name: &str, previous: CpuTimes, current: CpuTimes, mhz: f64) -> HostCPUStats {
    let elapsed_ticks = current.total.saturating_sub(previous.total) as f64;
    let percent = |current: u64, previous: u64| {
        if elapsed_ticks > 0.0 { current.saturating_sub(previous) as f64 * 100.0 / elapsed_ticks } else { 0.0 }
    };
    let idle = if elapsed_ticks > 0.0 { percent(current.idle, previous.idle) } else { 100.0 };
    HostCPUStats {
        cpu: name.to_owned(),
        idle,
        system: percent(current.system, previous.system),
        total_percent: 100.0 - idle,
        total_ticks: (100.0 - idle) / 100.0 * mhz,
        user: percent(current.user, previous.user),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn core_usage_is_computed_between_two_samples() {
        let cores =
            |user: u64, idle: u64| parse_cpu_times(&format!("cpu  9 9 9 9\ncpu0 {user} 0 10 {idle} 0 0 0 0 0 0\n"));
        let (previous, current) = (cores(100, 100), cores(150, 150));
        let stats = core_stats_between("cpu0", previous["cpu0"], current["cpu0"], 2000.0);
        assert_eq!((stats.user, stats.idle, stats.system, stats.total_ticks), (50.0, 50.0, 0.0, 1000.0));
        let unchanged = core_stats_between("cpu0", previous["cpu0"], previous["cpu0"], 2000.0);
        assert_eq!((unchanged.idle, unchanged.total_percent), (100.0, 0.0));
    }
}
