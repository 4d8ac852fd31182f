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
    pub at: Instant,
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
    pub usage: u64,
    /// The peak of `usage`, in bytes.
    pub max_usage: u64,
    /// Kernel memory, in bytes.
    pub kernel: u64,
    /// Its processes.
    pub pids: Vec<i32>,
    /// The controllers that provided data. Without the memory controller, memory is the sum of the processes' resident
    /// pages.
    pub measured: Vec<Controller>,
}

impl Usage {
    /// Returns an all-zero sample, as for mock tasks.
    pub fn none(at: Instant) -> Self {
        Self {
            at,
            cpu_total_ns: 0,
            cpu_user_ns: 0,
            cpu_system_ns: 0,
            throttled_periods: 0,
            throttled_ns: 0,
            rss: 0,
            cache: 0,
            swap: 0,
            usage: 0,
            max_usage: 0,
            kernel: 0,
            pids: Vec::new(),
            measured: Vec::new(),
        }
    }

    /// Returns the total, user and system CPU use since an earlier sample, where 100 is one full core.
    pub fn cpu_percent_since(&self, earlier: &Self) -> (f64, f64, f64) {
        let span = self.at.saturating_duration_since(earlier.at).as_nanos() as f64;
        let percent = |now: u64, then: u64| {
            if span > 0.0 { now.saturating_sub(then) as f64 * 100.0 / span } else { 0.0 }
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
    Ended,
    /// The agent is shutting down.
    #[error("the agent is shutting down")]
    ShuttingDown,
}

/// Samples a task's usage from a few small files. `pid` is the task's main process.
pub fn read(cgroups: &[PathBuf], pid: i32, at: Instant) -> Usage {
    let mut usage = Usage::none(at);
    // Prefer the task's own cgroup. The unit's also includes the executor and the log files' page cache.
    for cgroup in cgroups {
        read_cpu(&mut usage, cgroup);
        read_memory(&mut usage, cgroup);
        if usage.pids.is_empty() {
            // Any controller can list the processes.
            let members = CpuAcctController::new(cgroup.clone(), PathBuf::new()).procs().into_iter();
            usage.pids = members.filter_map(|it| i32::try_from(it.pid).ok()).filter(|pid| *pid > 0).collect();
        }
    }
    if usage.pids.is_empty() {
        usage.pids = process_tree(pid);
    }
    let missing = |controller| !usage.measured.contains(&controller);
    let (no_cpu, no_memory) = (missing(Controller::Cpu), missing(Controller::Memory));
    if no_cpu || no_memory {
        let sums = processes(&usage.pids);
        if no_cpu {
            (usage.cpu_user_ns, usage.cpu_system_ns) = (sums.user_ns, sums.system_ns);
            usage.cpu_total_ns = sums.user_ns + sums.system_ns;
        }
        if no_memory {
            (usage.rss, usage.usage) = (sums.resident, sums.resident);
        }
    }
    usage
}

fn read_cpu(usage: &mut Usage, cgroup: &Path) {
    // This applies to hosts with only cgroup v1.
    let is_missing = !usage.measured.contains(&Controller::Cpu);
    if is_missing && cgroup.join("cpuacct.usage").exists() {
        let account = CpuAcctController::new(cgroup.to_owned(), PathBuf::new()).cpuacct();
        usage.cpu_total_ns = account.usage;
        (usage.cpu_user_ns, usage.cpu_system_ns) = (account.usage_user, account.usage_sys);
        usage.measured.push(Controller::Cpu);
    }
    // Both versions have this file, and cgroups-rs returns its text.
    let stat = CpuController::new(cgroup.to_owned(), PathBuf::new(), true).cpu().stat;
    let field =
        |key: &str| stat.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.parse::<u64>().ok());
    if let Some(total) = field("usage_usec").filter(|_| is_missing) {
        usage.cpu_total_ns = total * 1000;
        usage.cpu_user_ns = field("user_usec").unwrap_or(0) * 1000;
        usage.cpu_system_ns = field("system_usec").unwrap_or(0) * 1000;
        usage.measured.push(Controller::Cpu);
    }
    // Version 2 counts microseconds, version 1 nanoseconds. A task and its unit have the same quota, so a sum would
    // count a period twice.
    if let Some(time) = field("throttled_usec").map(|time| time * 1000).or_else(|| field("throttled_time")) {
        usage.throttled_ns = usage.throttled_ns.max(time);
        usage.throttled_periods = usage.throttled_periods.max(field("nr_throttled").unwrap_or(0));
    }
}

fn read_memory(usage: &mut Usage, cgroup: &Path) {
    if usage.measured.contains(&Controller::Memory) {
        return;
    }
    // cgroups-rs reads a missing file as zero.
    let is_v2 = cgroup.join("memory.current").exists();
    if !is_v2 && !cgroup.join("memory.usage_in_bytes").exists() {
        return;
    }
    let controller = MemController::new(cgroup.to_owned(), PathBuf::new(), is_v2);
    let memory = controller.memory_stat();
    (usage.usage, usage.max_usage) = (memory.usage_in_bytes, memory.max_usage_in_bytes);
    let stat = memory.stat;
    (usage.rss, usage.cache, usage.swap, usage.kernel) = if is_v2 {
        let field = |key: &str| stat.raw.get(key).copied().unwrap_or(0);
        (field("anon"), field("file"), controller.memswap().usage_in_bytes, field("kernel"))
    } else {
        (stat.total_rss, stat.total_cache, stat.total_swap, controller.kmem_stat().usage_in_bytes)
    };
    usage.measured.push(Controller::Memory);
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
struct Sums {
    user_ns: u64,
    system_ns: u64,
    resident: u64,
}

fn processes(pids: &[i32]) -> Sums {
    // Assumes a USER_HZ of 100 and 4 KiB pages. Other values would scale the result but cause no failure.
    const TICK_NS: u64 = 10_000_000;
    const PAGE: u64 = 4096;
    let mut sums = Sums::default();
    for pid in pids {
        let Ok(stat) = fs::read_to_string(format!("/proc/{pid}/stat")) else { continue };
        let Some((_, rest)) = stat.rsplit_once(')') else { continue };
        let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
        let field = |index: usize| fields.get(index).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
        sums.user_ns += field(11) * TICK_NS;
        sums.system_ns += field(12) * TICK_NS;
        sums.resident += field(21) * PAGE;
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_cgroups_a_process_is_read_by_itself() {
        let own = std::process::id() as i32;
        let usage = read(&[], own, Instant::now());
        assert!(usage.pids.contains(&own) && usage.rss > 0 && usage.measured.is_empty());
    }

    #[test]
    fn the_executors_usage_is_not_counted_for_the_task() {
        let unit = std::env::temp_dir().join(format!("nomadd-usage-{}", std::process::id()));
        let (own, one, two) = (unit.join("task"), unit.join("one"), unit.join("two"));
        let files = [
            (&own, "memory.current", "5000\n"),
            (&own, "memory.stat", "anon 4000\nfile 1000\n"),
            (&own, "cpu.stat", "usage_usec 7\nuser_usec 4\nsystem_usec 3\n"),
            (&unit, "memory.current", "90000\n"),
            (&unit, "memory.stat", "anon 6000\nfile 84000\n"),
            (&unit, "cpu.stat", "usage_usec 9\nuser_usec 5\nsystem_usec 4\nnr_throttled 2\nthrottled_usec 6\n"),
            // Version 1 has a cgroup in each hierarchy.
            (&one, "cpuacct.usage", "8000\n"),
            (&two, "memory.usage_in_bytes", "3000\n"),
        ];
        for (directory, file, text) in files {
            fs::create_dir_all(directory).unwrap();
            fs::write(directory.join(file), text).unwrap();
        }
        let read = |cgroups: &[PathBuf]| read(cgroups, std::process::id() as i32, Instant::now());
        let usage = read(&[own, unit.clone()]);
        assert_eq!((usage.usage, usage.rss, usage.cache, usage.cpu_total_ns), (5000, 4000, 1000, 7000));
        assert_eq!((usage.throttled_periods, usage.throttled_ns), (2, 6000), "only the unit has a limit");
        assert_eq!(usage.measured, [Controller::Cpu, Controller::Memory]);
        let usage = read(&[one, two]);
        assert_eq!((usage.usage, usage.cpu_total_ns), (3000, 8000));
        fs::remove_dir_all(unit).unwrap();
    }

    #[test]
    fn percent_is_of_one_core() {
        let then = read(&[], std::process::id() as i32, Instant::now());
        let mut now = then.clone();
        now.at += std::time::Duration::from_secs(2);
        now.cpu_total_ns += 3_000_000_000;
        assert_eq!(now.cpu_percent_since(&then).0, 150.0);
        assert_eq!(then.cpu_percent_since(&then).0, 0.0);
    }
}
