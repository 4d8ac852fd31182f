//! Node metrics: capacity, allocated resources, and host and task usage.

use std::sync::Arc;
use std::time::Duration;

use nomadd_client::Client;
use nomadd_model::{AllocatedTaskResources, ClientStatus, HostStats, Node, ResourceUsage};
use nomadd_state::{Capacity, ComparableResources};
use tokio::time::Instant;

use super::gauges;
use crate::app::{App, Gauge, MetricLabels};

/// The total timeout for collecting task usage. Tasks that miss it are reported on a later request.
const STATS_TIMEOUT: Duration = Duration::from_secs(1);

/// Samples the node gauges that the configuration enables.
pub(super) async fn sample(app: &App, client: &Client) -> Vec<Gauge> {
    let node = client.node();
    let labels = node_labels(&node);
    let mut samples = Vec::new();
    if app.info.node_metrics {
        samples.extend(host_gauges(&client.host_stats().await, &labels));
    }
    let deadline = Instant::now() + STATS_TIMEOUT;
    let [mut pending, mut running, mut terminal] = [0_u32; 3];
    let mut allocated = ComparableResources::default();
    for local_allocation in client.assignments() {
        let allocation = &local_allocation.allocation;
        let Ok(status) = client.allocation_status(allocation.id) else { continue };
        match status {
            ClientStatus::Pending => pending += 1,
            ClientStatus::Running => running += 1,
            ClientStatus::Complete | ClientStatus::Failed => terminal += 1,
            ClientStatus::Lost | ClientStatus::Unknown => {}
        }
        if !matches!(status, ClientStatus::Pending | ClientStatus::Running) {
            continue;
        }
        let resources = &allocation.allocated_resources;
        let comparable_resources = ComparableResources::from_resources(resources);
        allocated.cpu_shares += comparable_resources.cpu_shares;
        allocated.memory_mb += comparable_resources.memory_mb;
        allocated.memory_max_mb += comparable_resources.memory_max_mb;
        allocated.disk_mb += comparable_resources.disk_mb;
        if app.info.allocation_metrics
            && status == ClientStatus::Running
            && let Ok(Ok(usage)) = tokio::time::timeout_at(deadline, client.allocation_stats(allocation.id, None)).await
        {
            for (task, usage) in &usage.tasks {
                let Some(usage) = &usage.resource_usage else { continue };
                let labels = Arc::new(vec![
                    ("alloc_id", allocation.id.to_string().into()),
                    ("job", allocation.job_id.clone()),
                    ("namespace", allocation.namespace.clone()),
                    ("task", task.into()),
                    ("task_group", allocation.task_group.clone()),
                ]);
                samples.extend(task_gauges(usage, resources.tasks.get(task.as_str()), &labels));
            }
        }
    }
    samples.extend(gauges(
        &labels,
        [
            ("nomad.client.allocations.pending", pending.into()),
            ("nomad.client.allocations.running", running.into()),
            ("nomad.client.allocations.terminal", terminal.into()),
        ],
    ));
    samples.extend(resource_gauges(&Capacity::from_node(&node), &allocated, &labels));
    samples
}

/// The labels of all node gauges. Eligibility is missing because only servers know it.
fn node_labels(node: &Node) -> MetricLabels {
    let class = if node.node_class.is_empty() { "none".into() } else { node.node_class.clone() };
    Arc::new(vec![
        ("datacenter", node.datacenter.clone()),
        ("node_class", class),
        ("node_id", node.id.to_string().into()),
        ("node_pool", node.node_pool.clone()),
        ("node_status", node.status.as_str().into()),
    ])
}

/// Returns the labels with one more added.
fn with_label(labels: &MetricLabels, name: &'static str, value: &str) -> MetricLabels {
    Arc::new(labels.iter().cloned().chain([(name, value.into())]).collect())
}

fn resource_gauges(capacity: &Capacity, allocated: &ComparableResources, labels: &MetricLabels) -> [Gauge; 7] {
    gauges(
        labels,
        [
            ("nomad.client.allocated.cpu", allocated.cpu_shares as f64),
            ("nomad.client.allocated.memory", allocated.memory_mb as f64),
            ("nomad.client.allocated.max_memory", allocated.memory_max_mb as f64),
            ("nomad.client.allocated.disk", allocated.disk_mb as f64),
            ("nomad.client.unallocated.cpu", (capacity.cpu_shares - allocated.cpu_shares) as f64),
            ("nomad.client.unallocated.memory", (capacity.memory_mb - allocated.memory_mb) as f64),
            ("nomad.client.unallocated.disk", (capacity.disk_mb - allocated.disk_mb) as f64),
        ],
    )
}

fn host_gauges(stats: &HostStats, labels: &MetricLabels) -> Vec<Gauge> {
    let mut samples = Vec::from(gauges(labels, [("nomad.client.uptime", stats.uptime as f64)]));
    if let Some(memory) = &stats.memory {
        samples.extend(gauges(
            labels,
            [
                ("nomad.client.host.memory.total", memory.total as f64),
                ("nomad.client.host.memory.available", memory.available as f64),
                ("nomad.client.host.memory.used", memory.used as f64),
                ("nomad.client.host.memory.free", memory.free as f64),
            ],
        ));
    }
    for core in &stats.cpu {
        samples.extend(gauges(
            &with_label(labels, "cpu", &core.cpu),
            [
                ("nomad.client.host.cpu.total", core.total_percent),
                ("nomad.client.host.cpu.total_percent", core.total_percent),
                ("nomad.client.host.cpu.total_ticks", core.total_ticks),
                ("nomad.client.host.cpu.user", core.user),
                ("nomad.client.host.cpu.system", core.system),
                ("nomad.client.host.cpu.idle", core.idle),
            ],
        ));
    }
    for disk in &stats.disk_stats {
        samples.extend(gauges(
            &with_label(labels, "disk", &disk.device),
            [
                ("nomad.client.host.disk.size", disk.size as f64),
                ("nomad.client.host.disk.used", disk.used as f64),
                ("nomad.client.host.disk.available", disk.available as f64),
                ("nomad.client.host.disk.used_percent", disk.used_percent),
                ("nomad.client.host.disk.inodes_percent", disk.inodes_used_percent),
            ],
        ));
    }
    samples
}

/// A task's usage gauges. Memory includes only what this host measures.
fn task_gauges(usage: &ResourceUsage, allocated: Option<&AllocatedTaskResources>, labels: &MetricLabels) -> Vec<Gauge> {
    let mut samples = Vec::new();
    if let Some(allocated) = allocated {
        samples.extend(gauges(
            labels,
            [
                ("nomad.client.allocs.cpu.allocated", allocated.cpu.cpu_shares as f64),
                // In bytes, like all task memory gauges.
                ("nomad.client.allocs.memory.allocated", (allocated.memory.memory_mb << 20) as f64),
            ],
        ));
        if allocated.memory.memory_max_mb > 0 {
            let max_bytes = (allocated.memory.memory_max_mb << 20) as f64;
            samples.extend(gauges(labels, [("nomad.client.allocs.memory.max_allocated", max_bytes)]));
        }
    }
    if let Some(cpu) = &usage.cpu_stats {
        samples.extend(gauges(
            labels,
            [
                ("nomad.client.allocs.cpu.total_percent", cpu.percent),
                ("nomad.client.allocs.cpu.total_ticks", cpu.total_ticks),
                ("nomad.client.allocs.cpu.user", cpu.user_mode),
                ("nomad.client.allocs.cpu.system", cpu.system_mode),
                ("nomad.client.allocs.cpu.throttled_periods", cpu.throttled_periods as f64),
                ("nomad.client.allocs.cpu.throttled_time", cpu.throttled_time as f64),
            ],
        ));
    }
    if let Some(memory) = &usage.memory_stats {
        let memory_gauges = [
            ("RSS", "nomad.client.allocs.memory.rss", memory.rss),
            ("Cache", "nomad.client.allocs.memory.cache", memory.cache),
            ("Swap", "nomad.client.allocs.memory.swap", memory.swap),
            ("Usage", "nomad.client.allocs.memory.usage", memory.usage),
            ("Max Usage", "nomad.client.allocs.memory.max_usage", memory.max_usage),
            ("Kernel Usage", "nomad.client.allocs.memory.kernel_usage", memory.kernel_usage),
        ];
        let measured = memory_gauges
            .into_iter()
            .filter(|(stat_name, ..)| memory.measured.iter().any(|measured_name| measured_name == stat_name));
        samples.extend(measured.flat_map(|(_, name, bytes)| gauges(labels, [(name, bytes as f64)])));
    }
    samples
}

#[cfg(test)]
mod tests {
    use nomadd_model::{CpuStats, HostCPUStats, HostDiskStats, HostMemoryStats, MemoryStats, SharedStr};

    use super::*;

    /// The value of the only gauge of a name, with its last label.
    fn only_gauge<'a>(samples: &'a [Gauge], name: &str) -> Option<(f64, &'a str)> {
        let mut named = samples.iter().filter(|gauge| gauge.name == name);
        let found =
            named.next().map(|gauge| (gauge.value, gauge.labels.last().map_or("", |(_, value)| value.as_str())));
        found.filter(|_| named.next().is_none())
    }

    #[test]
    fn host_gauges_include_cores_and_disks() {
        let labels = node_labels(&Node { datacenter: "dc1".into(), ..Node::default() });
        let stats = HostStats {
            uptime: 90,
            memory: Some(HostMemoryStats { total: 1 << 30, ..HostMemoryStats::default() }),
            cpu: vec![HostCPUStats { cpu: "cpu0".into(), idle: 75.0, ..HostCPUStats::default() }],
            disk_stats: vec![HostDiskStats { device: "/dev/vda".into(), size: 7, ..HostDiskStats::default() }],
            ..HostStats::default()
        };
        let samples = host_gauges(&stats, &labels);
        assert_eq!(only_gauge(&samples, "nomad.client.uptime").map(|(value, _)| value), Some(90.0));
        assert_eq!(
            only_gauge(&samples, "nomad.client.host.memory.total").map(|(value, _)| value),
            Some(f64::from(1 << 30))
        );
        assert_eq!(only_gauge(&samples, "nomad.client.host.cpu.idle"), Some((75.0, "cpu0")));
        assert_eq!(only_gauge(&samples, "nomad.client.host.disk.size"), Some((7.0, "/dev/vda")));
        let label_prefix = [("datacenter", SharedStr::from("dc1")), ("node_class", SharedStr::from("none"))];
        assert!(samples.iter().all(|gauge| gauge.labels.starts_with(&label_prefix)));
    }

    #[test]
    fn task_gauges_include_limits_and_only_measured_values() {
        let mut allocated = AllocatedTaskResources::default();
        allocated.memory.memory_mb = 64;
        let usage = ResourceUsage {
            cpu_stats: Some(CpuStats { percent: 12.5, ..CpuStats::default() }),
            memory_stats: Some(MemoryStats { measured: vec!["RSS".into()], rss: 4096, ..MemoryStats::default() }),
            ..ResourceUsage::default()
        };
        let labels = Arc::new(vec![("task", "web".into())]);
        let samples = task_gauges(&usage, Some(&allocated), &labels);
        for (name, value) in [
            ("nomad.client.allocs.cpu.total_percent", 12.5),
            ("nomad.client.allocs.memory.rss", 4096.0),
            ("nomad.client.allocs.memory.allocated", f64::from(64 << 20)),
        ] {
            assert_eq!(only_gauge(&samples, name), Some((value, "web")), "{name}");
        }
        assert_eq!(only_gauge(&samples, "nomad.client.allocs.memory.cache"), None);
        assert_eq!(only_gauge(&samples, "nomad.client.allocs.memory.max_allocated"), None);
        allocated.memory.memory_max_mb = 128;
        let samples = task_gauges(&usage, Some(&allocated), &labels);
        assert_eq!(
            only_gauge(&samples, "nomad.client.allocs.memory.max_allocated"),
            Some((f64::from(128 << 20), "web"))
        );
    }

    #[test]
    fn allocated_resources_are_subtracted_from_unallocated() {
        let capacity = Capacity { cpu_shares: 1000, memory_mb: 512, ..Capacity::default() };
        let allocated = ComparableResources { cpu_shares: 100, memory_mb: 128, ..ComparableResources::default() };
        let samples = resource_gauges(&capacity, &allocated, &MetricLabels::default());
        assert_eq!(only_gauge(&samples, "nomad.client.allocated.cpu"), Some((100.0, "")));
        assert_eq!(only_gauge(&samples, "nomad.client.unallocated.memory"), Some((384.0, "")));
    }
}
