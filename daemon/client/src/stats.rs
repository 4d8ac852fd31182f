//! Resource usage of the host, allocations and tasks. It is sampled on request, so an idle node spends nothing on it,
//! and percentages cover the time since the last request.

use std::path::Path;

use nomadd_model::{
    AllocResourceUsage, AllocationId, CpuStats, HostDiskStats, HostMemoryStats, HostStats, MemoryStats, ResourceUsage,
    SharedStr, TaskResourceUsage,
};
use nomadd_supervisor::{Controller, Handle, Usage};

use crate::allocation::shared::{RequestError, RunningTask};
use crate::client::Client;
use crate::fingerprint::storage;
use crate::host_usage::read_or_empty;

fn memory_stats(meminfo: &str) -> HostMemoryStats {
    let field = |key: &str| {
        let line = meminfo.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'));
        line.and_then(|line| line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()).unwrap_or(0) << 10
    };
    let (total, free, available) = (field("MemTotal"), field("MemFree"), field("MemAvailable"));
    let cached = field("Buffers") + field("Cached") + field("SReclaimable");
    HostMemoryStats { available, free, total, used: total.saturating_sub(free + cached) }
}

/// The usage of the file system that contains `path`.
pub fn disk_stats(path: &Path, device: &str, mountpoint: &str) -> Option<HostDiskStats> {
    let stat = rustix::fs::statvfs(path).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    let used = bytes(stat.f_blocks.saturating_sub(stat.f_bfree));
    let (size, available) = (bytes(stat.f_blocks), bytes(stat.f_bavail));
    let percent = |part: u64, total: u64| if total > 0 { part as f64 * 100.0 / total as f64 } else { 0.0 };
    Some(HostDiskStats {
        available,
        device: device.to_owned(),
        inodes_used_percent: percent(stat.f_files.saturating_sub(stat.f_ffree), stat.f_files),
        mountpoint: mountpoint.to_owned(),
        size,
        used,
        // Excludes the blocks reserved for root, as df does.
        used_percent: percent(used, used + available),
    })
}

fn mounted_disk_stats(mounts: &str) -> Vec<HostDiskStats> {
    let mut disks = Vec::new();
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        let (device, mount_point, kind) = (fields.next()?, fields.next()?, fields.next()?);
        // A ZFS dataset has no device of its own.
        (device.starts_with("/dev/") || kind == "zfs").then_some((device, mount_point))
    });
    for (device, mount_point) in mounts {
        if disks.iter().any(|stats: &HostDiskStats| stats.device == device) {
            continue;
        }
        disks.extend(disk_stats(Path::new(&mount_point.replace("\\040", " ")), device, mount_point));
    }
    disks
}

impl Client {
    /// The host's resource usage.
    pub async fn host_stats(&self) -> HostStats {
        let inner = std::sync::Arc::clone(&self.0);
        let read = self.0.context.read_pool.run(move || {
            let node = inner.context.node();
            let cores = node.node_resources.cpu.total_cpu_cores.max(1);
            let mhz_per_core = node.node_resources.cpu.cpu_shares as f64 / cores as f64;
            let cpu = inner.host_usage.sample_cores(mhz_per_core);
            let uptime = read_or_empty("/proc/uptime");
            let uptime = uptime.split(['.', ' ']).next().and_then(|seconds| seconds.parse().ok()).unwrap_or(0);
            let mounts = read_or_empty("/proc/self/mounts");
            let alloc_dir = &inner.context.config.alloc_dir;
            let device = storage::mount_device(&mounts, alloc_dir).unwrap_or_default();
            HostStats {
                alloc_dir_stats: disk_stats(alloc_dir, &device, &alloc_dir.to_string_lossy()),
                cpu_ticks_consumed: cpu.iter().map(|core| core.total_ticks).sum(),
                cpu,
                device_stats: Vec::new(),
                disk_stats: mounted_disk_stats(&mounts),
                memory: Some(memory_stats(&read_or_empty("/proc/meminfo"))),
                timestamp: inner.context.runtime.clock.now().0,
                uptime,
            }
        });
        read.await.unwrap_or_default()
    }

    /// The resource usage of an allocation's running tasks, or of one task. After an agent restart, it first waits for
    /// adoption (reattaching to the running tasks).
    pub async fn allocation_stats(
        &self,
        id: AllocationId,
        task: Option<&str>,
    ) -> Result<AllocResourceUsage, RequestError> {
        let alloc_state = self.0.shared_alloc(id)?;
        alloc_state.wait_for_adoption().await;
        let running: Vec<(SharedStr, Handle, Option<Usage>)> = {
            let locked_state = alloc_state.lock();
            if let Some(task) = task.filter(|task| locked_state.task(task).is_none()) {
                return Err(RequestError::UnknownTask(task.to_owned()));
            }
            let selected =
                locked_state.running.iter().filter(|(name, _)| task.is_none_or(|task| task == name.as_str()));
            selected
                .map(|(name, running)| (name.clone(), running.handle.clone(), running.previous_usage.clone()))
                .collect()
        };
        let node = self.node();
        let cores = node.node_resources.cpu.total_cpu_cores.max(1);
        let mhz_per_core = node.node_resources.cpu.cpu_shares as f64 / cores as f64;
        let clock = &self.0.context.runtime.clock;
        let mut previous_usage = AllocResourceUsage { timestamp: clock.now().0, ..AllocResourceUsage::default() };
        let mut sum = ResourceUsage::default();
        for (name, handle, previous) in running {
            // Skip a task that has just exited.
            let Ok(current) = handle.stats().await else { continue };
            let age = clock.now().since(handle.started_at()).to_std();
            let task_stats = task_usage(&current, previous.as_ref(), age, mhz_per_core);
            add_usage(&mut sum, &task_stats);
            let pids = current.pids.iter().map(|pid| (pid.to_string(), process_usage(*pid))).collect();
            let timestamp = clock.now().0;
            previous_usage
                .tasks
                .insert(name.to_string(), TaskResourceUsage { pids, resource_usage: Some(task_stats), timestamp });
            if let Some(RunningTask { previous_usage, .. }) = alloc_state.lock().running.get_mut(&name) {
                *previous_usage = Some(current);
            }
        }
        previous_usage.resource_usage = Some(sum);
        Ok(previous_usage)
    }
}

/// A task's usage in the API's format. Percentages cover the time since the previous sample, or since the task started.
fn task_usage(current: &Usage, previous: Option<&Usage>, age: std::time::Duration, mhz_per_core: f64) -> ResourceUsage {
    let (percent, user, system) = match previous {
        Some(previous) => current.cpu_percent_since(previous),
        None => {
            let elapsed_ns = age.as_nanos() as f64;
            let percent = |cpu_ns: u64| if elapsed_ns > 0.0 { cpu_ns as f64 * 100.0 / elapsed_ns } else { 0.0 };
            (percent(current.cpu_total_ns), percent(current.cpu_user_ns), percent(current.cpu_system_ns))
        }
    };
    let to_strings = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    let measured_memory = if current.measured_controllers.contains(&Controller::Memory) {
        to_strings(&["RSS", "Cache", "Swap", "Usage", "Max Usage", "Kernel Usage"])
    } else {
        to_strings(&["RSS"])
    };
    ResourceUsage {
        cpu_stats: Some(CpuStats {
            measured: to_strings(&["System Mode", "User Mode", "Percent", "Throttled Periods", "Throttled Time"]),
            percent,
            system_mode: system,
            throttled_periods: current.throttled_periods,
            throttled_time: current.throttled_ns,
            total_ticks: percent / 100.0 * mhz_per_core,
            user_mode: user,
        }),
        device_stats: Vec::new(),
        memory_stats: Some(MemoryStats {
            cache: current.cache,
            kernel_usage: current.kernel_memory,
            max_usage: current.memory_peak,
            measured: measured_memory,
            rss: current.rss,
            swap: current.swap,
            usage: current.memory_total,
            ..MemoryStats::default()
        }),
    }
}

/// The resident memory of one process. CPU time is counted only for the whole task.
fn process_usage(pid: i32) -> ResourceUsage {
    const PAGE_BYTES: u64 = 4096;
    let statm = read_or_empty(&format!("/proc/{pid}/statm"));
    let pages = statm.split_ascii_whitespace().nth(1).and_then(|field| field.parse::<u64>().ok()).unwrap_or(0);
    let memory = MemoryStats { measured: vec!["RSS".to_owned()], rss: pages * PAGE_BYTES, ..MemoryStats::default() };
    ResourceUsage { cpu_stats: Some(CpuStats::default()), device_stats: Vec::new(), memory_stats: Some(memory) }
}

fn add_usage(sum: &mut ResourceUsage, task_stats: &ResourceUsage) {
    let (Some(cpu), Some(memory)) = (&task_stats.cpu_stats, &task_stats.memory_stats) else { return };
    let total = sum.cpu_stats.get_or_insert_default();
    total.measured.clone_from(&cpu.measured);
    total.percent += cpu.percent;
    total.system_mode += cpu.system_mode;
    total.throttled_periods += cpu.throttled_periods;
    total.throttled_time += cpu.throttled_time;
    total.total_ticks += cpu.total_ticks;
    total.user_mode += cpu.user_mode;
    let total = sum.memory_stats.get_or_insert_default();
    total.measured.clone_from(&memory.measured);
    total.cache += memory.cache;
    total.kernel_usage += memory.kernel_usage;
    total.max_usage += memory.max_usage;
    total.rss += memory.rss;
    total.swap += memory.swap;
    total.usage += memory.usage;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_are_block_devices_and_zfs_datasets() {
        let mounts = "proc / proc rw 0 0\n/dev/vda1 / ext4 rw 0 0\n/dev/vda1 / ext4 rw 0 0\ntank/data / zfs rw 0 0\n";
        let names: Vec<String> = mounted_disk_stats(mounts).into_iter().map(|disk| disk.device).collect();
        assert_eq!(names, ["/dev/vda1", "tank/data"]);
    }

    #[test]
    fn used_memory_excludes_reclaimable_memory() {
        let text = "MemTotal: 1000 kB\nMemFree: 200 kB\nMemAvailable: 600 kB\nBuffers: 100 kB\nCached: 300 kB\n";
        let stats = memory_stats(text);
        assert_eq!((stats.total, stats.used, stats.available), (1000 << 10, 400 << 10, 600 << 10));
    }
}
