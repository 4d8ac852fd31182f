//! A process's resource usage from /proc: memory, CPU time by thread name, bytes written.

use std::collections::BTreeMap;

/// The resources that a process has used so far.
#[derive(Clone, Debug, Default)]
pub struct ProcessUsage {
    /// CPU time in nanoseconds, by thread name without its trailing number.
    pub cpu_by_thread_name: BTreeMap<String, u64>,
    /// Resident memory in bytes.
    pub resident_bytes: u64,
    /// Bytes written to disk.
    pub written_bytes: u64,
}

fn proc_field(pid: u32, file: &str, key: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let found = text.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next()?.parse().ok());
    found.unwrap_or(0)
}

impl ProcessUsage {
    /// Samples a process. Threads that have exited are not counted.
    pub fn sample(pid: u32) -> Self {
        let mut by_name = BTreeMap::new();
        for thread in std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
            let read = |file: &str| std::fs::read_to_string(thread.path().join(file)).unwrap_or_default();
            let cpu_time: u64 = read("schedstat").split(' ').next().and_then(|text| text.parse().ok()).unwrap_or(0);
            let name = read("comm");
            // Numbered threads of one kind count together.
            let name = name.trim().trim_end_matches(|c: char| c.is_ascii_digit() || c == '-');
            *by_name.entry(name.to_owned()).or_insert(0) += cpu_time;
        }
        Self {
            cpu_by_thread_name: by_name,
            resident_bytes: proc_field(pid, "status", "VmRSS:") * 1024,
            written_bytes: proc_field(pid, "io", "write_bytes:"),
        }
    }

    /// The total CPU time in nanoseconds.
    pub fn cpu_nanoseconds(&self) -> u64 {
        self.cpu_by_thread_name.values().sum()
    }

    /// The difference to an earlier sample.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let by_name = self.cpu_by_thread_name.iter().map(|(name, cpu_time)| {
            (name.clone(), cpu_time.saturating_sub(earlier.cpu_by_thread_name.get(name).copied().unwrap_or(0)))
        });
        Self {
            cpu_by_thread_name: by_name.collect(),
            resident_bytes: self.resident_bytes.saturating_sub(earlier.resident_bytes),
            written_bytes: self.written_bytes.saturating_sub(earlier.written_bytes),
        }
    }

    /// Formats the CPU time of each thread name, divided by the given count, in microseconds and largest first. Values
    /// below 0.1 are omitted.
    pub fn cpu_breakdown(&self, divisor: u64) -> String {
        let mut parts: Vec<(f64, &str)> = self
            .cpu_by_thread_name
            .iter()
            .map(|(name, cpu_time)| (*cpu_time as f64 / 1e3 / divisor.max(1) as f64, name.as_str()))
            .collect();
        parts.sort_by(|a, b| b.0.total_cmp(&a.0));
        let formatted = parts
            .iter()
            .filter(|(cpu_time, _)| *cpu_time >= 0.1)
            .map(|(cpu_time, name)| format!("{name} {cpu_time:.1}"));
        formatted.collect::<Vec<_>>().join(", ")
    }
}
