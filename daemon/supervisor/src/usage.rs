//! Reads a task's current resource usage from its cgroups with cgroups-rs, or from its processes if it has no cgroups.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use cgroups_rs::fs::Controller as _;
use cgroups_rs::fs::cpu::CpuController;
use cgroups_rs::fs::cpuacct::CpuAcctController;
use cgroups_rs::fs::memory::MemController;

use crate::cgroup::Controller;

/// One usage sample. Counters are cumulative since the task's start, so a percentage needs two samples.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Usage {
    /// When it was read.
    pub sampled_at: Instant,
    /// The total CPU time, in nanoseconds.
    pub cpu_total_ns: u64,
    /// The user CPU time, in nanoseconds.
    pub cpu_user_ns: u64,
    /// The system CPU time, in nanoseconds.
    pub cpu_system_ns: u64,
    /// The number of periods in which the CPU quota throttled the task.
    pub throttled_periods: u64,
    /// The total throttled time, in nanoseconds.
    pub throttled_ns: u64,
    /// Anonymous memory, in bytes.
    pub rss: u64,
    /// File pages, in bytes.
    pub cache: u64,
    /// Swapped out, in bytes.
    pub swap: u64,
    /// All memory that counts against the limit, in bytes.
    pub memory_total: u64,
    /// The peak of the memory that counts against the limit, in bytes.
    pub memory_peak: u64,
    /// Kernel memory, in bytes.
    pub kernel_memory: u64,
    /// Its processes.
    pub pids: Vec<i32>,
    /// The controllers that provided data. Without the memory controller, memory is the sum of the processes' resident
    /// pages.
    pub measured_controllers: Vec<Controller>,
}

impl Usage {
    /// Returns an all-zero sample, as for mock tasks.
    pub fn zero(sampled_at: Instant) -> Self {
        Self {
            sampled_at,
            cpu_total_ns: 0,
            cpu_user_ns: 0,
            cpu_system_ns: 0,
            throttled_periods: 0,
            throttled_ns: 0,
            rss: 0,
            cache: 0,
            swap: 0,
            memory_total: 0,
            memory_peak: 0,
            kernel_memory: 0,
            pids: Vec::new(),
            measured_controllers: Vec::new(),
        }
    }

    /// Returns the total, user and system CPU use since an earlier sample, where 100 is one full core.
    pub fn cpu_percent_since(&self, earlier: &Self) -> (f64, f64, f64) {
        let elapsed_ns = self.sampled_at.saturating_duration_since(earlier.sampled_at).as_nanos() as f64;
        let percent = |now: u64, before: u64| {
            if elapsed_ns > 0.0 { now.saturating_sub(before) as f64 * 100.0 / elapsed_ns } else { 0.0 }
        };
        (
            percent(self.cpu_total_ns, earlier.cpu_total_ns),
            percent(self.cpu_user_ns, earlier.cpu_user_ns),
            percent(self.cpu_system_ns, earlier.cpu_system_ns),
        )
    }
}

/// An error in sampling usage.
#[derive(Debug, thiserror::Error)]
pub enum StatsError {
    /// The task has exited.
    #[error("the task has ended")]
    TaskExited,
    /// The agent is shutting down.
    #[error("the agent is shutting down")]
    ShuttingDown,
}

/// Samples a task's usage from a few small files. `pid` is the task's main process.
pub fn read(cgroups: &[PathBuf], pid: i32, sampled_at: Instant) -> Usage {
    let mut usage = Usage::zero(sampled_at);
    // Prefer the task's own cgroup. That of its systemd unit also includes the executor (the task's monitor process)
    // and the log files' page cache.
    for cgroup in cgroups {
        read_cpu(&mut usage, cgroup);
        read_memory(&mut usage, cgroup);
        if usage.pids.is_empty() {
            // Any controller can list the processes.
            let members = CpuAcctController::new(cgroup.clone(), PathBuf::new()).procs().into_iter();
            usage.pids = members.filter_map(|member| i32::try_from(member.pid).ok()).filter(|pid| *pid > 0).collect();
        }
    }
    if usage.pids.is_empty() {
        usage.pids = process_tree(pid);
    }
    let missing = |controller| !usage.measured_controllers.contains(&controller);
    let (no_cpu, no_memory) = (missing(Controller::Cpu), missing(Controller::Memory));
    if no_cpu || no_memory {
        let totals = sum_process_stats(&usage.pids);
        if no_cpu {
            (usage.cpu_user_ns, usage.cpu_system_ns) = (totals.user_ns, totals.system_ns);
            usage.cpu_total_ns = totals.user_ns + totals.system_ns;
        }
        if no_memory {
            (usage.rss, usage.memory_total) = (totals.resident_bytes, totals.resident_bytes);
        }
    }
    usage
}

fn read_cpu(usage: &mut Usage, cgroup: &Path) {
    // This applies to hosts with only cgroup v1.
    let is_unmeasured = !usage.measured_controllers.contains(&Controller::Cpu);
    if is_unmeasured && cgroup.join("cpuacct.usage").exists() {
        let accounting = CpuAcctController::new(cgroup.to_owned(), PathBuf::new()).cpuacct();
        usage.cpu_total_ns = accounting.usage;
        (usage.cpu_user_ns, usage.cpu_system_ns) = (accounting.usage_user, accounting.usage_sys);
        usage.measured_controllers.push(Controller::Cpu);
    }
    // Both versions have this file, and cgroups-rs returns its text.
    let stat = CpuController::new(cgroup.to_owned(), PathBuf::new(), true).cpu().stat;
    let field =
        |key: &str| stat.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.parse::<u64>().ok());
    if let Some(total) = field("usage_usec").filter(|_| is_unmeasured) {
        usage.cpu_total_ns = total * 1000;
        usage.cpu_user_ns = field("user_usec").unwrap_or(0) * 1000;
        usage.cpu_system_ns = field("system_usec").unwrap_or(0) * 1000;
        usage.measured_controllers.push(Controller::Cpu);
    }
    // Version 2 counts microseconds, version 1 nanoseconds. A task and its unit have the same quota, so a sum would
    // count a period twice.
    if let Some(time) = field("throttled_usec").map(|time| time * 1000).or_else(|| field("throttled_time")) {
        usage.throttled_ns = usage.throttled_ns.max(time);
        usage.throttled_periods = usage.throttled_periods.max(field("nr_throttled").unwrap_or(0));
    }
}

fn read_memory(usage: &mut Usage, cgroup: &Path) {
    if usage.measured_controllers.contains(&Controller::Memory) {
        return;
    }
    // cgroups-rs reads a missing file as zero.
    let is_v2 = cgroup.join("memory.current").exists();
    if !is_v2 && !cgroup.join("memory.usage_in_bytes").exists() {
        return;
    }
    let controller = MemController::new(cgroup.to_owned(), PathBuf::new(), is_v2);
    let memory = controller.memory_stat();
    (usage.memory_total, usage.memory_peak) = (memory.usage_in_bytes, memory.max_usage_in_bytes);
    let stat = memory.stat;
    (usage.rss, usage.cache, usage.swap, usage.kernel_memory) = if is_v2 {
        let field = |key: &str| stat.raw.get(key).copied().unwrap_or(0);
        (field("anon"), field("file"), controller.memswap().usage_in_bytes, field("kernel"))
    } else {
        (stat.total_rss, stat.total_cache, stat.total_swap, controller.kmem_stat().usage_in_bytes)
    };
    usage.measured_controllers.push(Controller::Memory);
}

/// Lists a process and those descendants that have not been reparented.
pub(crate) fn process_tree(pid: i32) -> Vec<i32> {
    let mut pids = vec![pid];
    let mut next = 0;
    while let Some(parent) = pids.get(next).copied() {
        next += 1;
        let text = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap_or_default();
        pids.extend(text.split_ascii_whitespace().filter_map(|pid| pid.parse::<i32>().ok()));
    }
    pids
}

#[derive(Default)]
struct ProcessTotals {
    user_ns: u64,
    system_ns: u64,
    resident_bytes: u64,
}

fn sum_process_stats(pids: &[i32]) -> ProcessTotals {
    // Assumes a USER_HZ of 100 and 4 KiB pages. Other values would scale the result but cause no failure.
    const TICK_NS: u64 = 10_000_000;
    const PAGE_BYTES: u64 = 4096;
    let mut totals = ProcessTotals::default();
    for pid in pids {
        let Ok(stat) = fs::read_to_string(format!("/proc/{pid}/stat")) else { continue };
        let Some((_, rest)) = stat.rsplit_once(')') else { continue };
        let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
        let field = |index: usize| fields.get(index).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
        totals.user_ns += field(11) * TICK_NS;
        totals.system_ns += field(12) * TICK_NS;
        totals.resident_bytes += field(21) * PAGE_BYTES;
    }
    totals
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn falls_back_to_process_stats_without_cgroups() {
        let own_pid = std::process::id() as i32;
        let usage = read(&[], own_pid, Instant::now());
        assert!(usage.pids.contains(&own_pid) && usage.rss > 0 && usage.measured_controllers.is_empty());
    }

    #[test]
    fn the_executors_usage_is_not_counted_for_the_task() {
        let unit = std::env::temp_dir().join(format!("nomadd-usage-{}", std::process::id()));
        let (task_cgroup, v1_cpu, v1_memory) = (unit.join("task"), unit.join("one"), unit.join("two"));
        let files = [
            (&task_cgroup, "memory.current", "5000\n"),
            (&task_cgroup, "memory.stat", "anon 4000\nfile 1000\n"),
            (&task_cgroup, "cpu.stat", "usage_usec 7\nuser_usec 4\nsystem_usec 3\n"),
            (&unit, "memory.current", "90000\n"),
            (&unit, "memory.stat", "anon 6000\nfile 84000\n"),
            (&unit, "cpu.stat", "usage_usec 9\nuser_usec 5\nsystem_usec 4\nnr_throttled 2\nthrottled_usec 6\n"),
            // Version 1 has a cgroup in each hierarchy.
            (&v1_cpu, "cpuacct.usage", "8000\n"),
            (&v1_memory, "memory.usage_in_bytes", "3000\n"),
        ];
        for (directory, file, text) in files {
            fs::create_dir_all(directory).unwrap();
            fs::write(directory.join(file), text).unwrap();
        }
        let read = |cgroups: &[PathBuf]| read(cgroups, std::process::id() as i32, Instant::now());
        let usage = read(&[task_cgroup, unit.clone()]);
        assert_eq!((usage.memory_total, usage.rss, usage.cache, usage.cpu_total_ns), (5000, 4000, 1000, 7000));
        assert_eq!((usage.throttled_periods, usage.throttled_ns), (2, 6000), "only the unit has a limit");
        assert_eq!(usage.measured_controllers, [Controller::Cpu, Controller::Memory]);
        let usage = read(&[v1_cpu, v1_memory]);
        assert_eq!((usage.memory_total, usage.cpu_total_ns), (3000, 8000));
        fs::remove_dir_all(unit).unwrap();
    }

    #[test]
    fn cpu_percent_is_relative_to_one_core() {
        let before = read(&[], std::process::id() as i32, Instant::now());
        let mut now = before.clone();
        now.sampled_at += std::time::Duration::from_secs(2);
        now.cpu_total_ns += 3_000_000_000;
        assert_eq!(now.cpu_percent_since(&before).0, 150.0);
        assert_eq!(before.cpu_percent_since(&before).0, 0.0);
    }
}
