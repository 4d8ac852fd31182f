//! The host's CPU usage between two samples.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use nomadd_model::HostCPUStats;

/// The previous sample of the CPU times.
#[derive(Debug)]
pub struct HostUsage(Mutex<Sample>);

#[derive(Clone, Debug)]
struct Sample {
    at: Instant,
    cores: BTreeMap<String, Times>,
    /// The last result, reused for requests that come too soon to measure anything.
    answer: Vec<HostCPUStats>,
}

/// Times of a core in clock ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Times {
    user: u64,
    system: u64,
    idle: u64,
    total: u64,
}

/// The kernel counts in hundredths of a second, so shorter intervals are meaningless.
const MIN_SAMPLE_INTERVAL: std::time::Duration = std::time::Duration::from_millis(200);

impl HostUsage {
    /// Takes the first sample.
    pub fn begin() -> Self {
        let cores = read_cores(&read("/proc/stat"));
        Self(Mutex::new(Sample { at: Instant::now(), cores, answer: Vec::new() }))
    }

    /// The usage of each core since the last call.
    pub fn cores(&self, mhz_per_core: f64) -> Vec<HostCPUStats> {
        let mut sample = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if sample.at.elapsed() < MIN_SAMPLE_INTERVAL && !sample.answer.is_empty() {
            return sample.answer.clone();
        }
        let now = read_cores(&read("/proc/stat"));
        let answer = now
            .iter()
            .map(|(name, now)| {
                let then = sample.cores.get(name).copied().unwrap_or_default();
                between(name, then, *now, mhz_per_core)
            })
            .collect::<Vec<_>>();
        *sample = Sample { at: Instant::now(), cores: now, answer: answer.clone() };
        answer
    }
}

/// The text of a kernel file; empty if it cannot be read.
pub fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn read_cores(stat: &str) -> BTreeMap<String, Times> {
    let cores = stat.lines().filter_map(|line| {
        let mut words = line.split_ascii_whitespace();
        let name = words.next().filter(|name| name.starts_with("cpu") && *name != "cpu")?;
        let ticks: Vec<u64> = words.filter_map(|word| word.parse().ok()).collect();
        let tick = |index: usize| ticks.get(index).copied().unwrap_or(0);
        // user nice system idle iowait irq softirq steal; guest times are contained in user and nice.
        let times = Times {
            user: tick(0) + tick(1),
            system: tick(2) + tick(5) + tick(6),
            idle: tick(3) + tick(4),
            total: (0..8).map(tick).sum(),
        };
        Some((name.to_owned(), times))
    });
    cores.collect()
}

fn between(name: &str, then: Times, now: Times, mhz: f64) -> HostCPUStats {
    let span = now.total.saturating_sub(then.total) as f64;
    let percent = |now: u64, then: u64| {
        if span > 0.0 { now.saturating_sub(then) as f64 * 100.0 / span } else { 0.0 }
    };
    let idle = if span > 0.0 { percent(now.idle, then.idle) } else { 100.0 };
    HostCPUStats {
        cpu: name.to_owned(),
        idle,
        system: percent(now.system, then.system),
        total_percent: 100.0 - idle,
        total_ticks: (100.0 - idle) / 100.0 * mhz,
        user: percent(now.user, then.user),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_use_of_a_core_is_between_two_readings() {
        let cores = |user: u64, idle: u64| read_cores(&format!("cpu  9 9 9 9\ncpu0 {user} 0 10 {idle} 0 0 0 0 0 0\n"));
        let (then, now) = (cores(100, 100), cores(150, 150));
        let stats = between("cpu0", then["cpu0"], now["cpu0"], 2000.0);
        assert_eq!((stats.user, stats.idle, stats.system, stats.total_ticks), (50.0, 50.0, 0.0, 1000.0));
        let still = between("cpu0", then["cpu0"], then["cpu0"], 2000.0);
        assert_eq!((still.idle, still.total_percent), (100.0, 0.0));
    }
}
