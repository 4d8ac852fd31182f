//! A process's resource usage from /proc: memory, CPU time by thread name, bytes written.

use std::collections::BTreeMap;

/// The resources that a process has used so far.
#[derive(Clone, Debug, Default)]
pub struct Cost {
    /// CPU time in nanoseconds, by thread name without its trailing number.
    pub stages: BTreeMap<String, u64>,
    /// Resident memory in bytes.
    pub resident: u64,
    /// Bytes written to disk.
    pub written: u64,
}

fn field(pid: u32, file: &str, key: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let found = text.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next()?.parse().ok());
    found.unwrap_or(0)
}

impl Cost {
    /// Samples a process. Threads that have exited are not counted.
    pub fn of(pid: u32) -> Self {
        let mut stages = BTreeMap::new();
        for thread in std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
            let read = |file: &str| std::fs::read_to_string(thread.path().join(file)).unwrap_or_default();
            let used: u64 = read("schedstat").split(' ').next().and_then(|text| text.parse().ok()).unwrap_or(0);
            let name = read("comm");
            // Numbered threads of one kind count together.
            let name = name.trim().trim_end_matches(|c: char| c.is_ascii_digit() || c == '-');
            *stages.entry(name.to_owned()).or_insert(0) += used;
        }
        Self { stages, resident: field(pid, "status", "VmRSS:") * 1024, written: field(pid, "io", "write_bytes:") }
    }

    /// The total CPU time in nanoseconds.
    pub fn cpu(&self) -> u64 {
        self.stages.values().sum()
    }

    /// The difference to an earlier sample.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let stages = self
            .stages
            .iter()
            .map(|(name, used)| (name.clone(), used.saturating_sub(earlier.stages.get(name).copied().unwrap_or(0))));
        Self {
            stages: stages.collect(),
            resident: self.resident.saturating_sub(earlier.resident),
            written: self.written.saturating_sub(earlier.written),
        }
    }

    /// Formats the CPU time of each thread name, divided by the given count, in microseconds and largest first. Values
    /// below 0.1 are omitted.
    pub fn per(&self, each: u64) -> String {
        let mut parts: Vec<(f64, &str)> =
            self.stages.iter().map(|(name, used)| (*used as f64 / 1e3 / each.max(1) as f64, name.as_str())).collect();
        parts.sort_by(|a, b| b.0.total_cmp(&a.0));
        let shown = parts.iter().filter(|(used, _)| *used >= 0.1).map(|(used, name)| format!("{name} {used:.1}"));
        shown.collect::<Vec<_>>().join(", ")
    }
}
