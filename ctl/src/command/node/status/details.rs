//! Formats the sections of `node status`: drivers, events, resources, allocations and attributes.

use std::collections::BTreeMap;

use nomadd_model::{AllocationListStub, ClientStatus, HostDiskStats, HostStats, SharedStr, Time};

use super::{NodeView, header};
use crate::command::alloc::status::details::resident_memory;
use crate::context::Context;
use crate::show::allocations;
use crate::table::{KeyValueBlock, Table};
use crate::text::{self, IdLength, or_none};

/// Display options.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Whether to show only the header and the allocations.
    pub short: bool,
    /// Whether to show detailed resource usage.
    pub stats: bool,
    /// Whether to show full IDs, drivers, attributes and metadata.
    pub verbose: bool,
}

/// Node resources count a megabyte as 2^20 bytes.
const MEGABYTE: u64 = 1 << 20;

/// Formats all sections, separated by empty lines.
pub fn format_details(view: &NodeView, options: Options, context: &Context, now: Time) -> String {
    let section = |title: &str, text: String| format!("{}\n{text}", context.bold(title));
    let mut parts = vec![header::format_header(view, options.short, options.verbose)];
    if !options.short {
        if options.verbose {
            parts.extend(format_host_volumes(view).map(|table| section("Host Volumes", table)));
            parts.extend(format_csi_volumes(view).map(|table| section("CSI Volumes", table)));
            parts.push(section("Drivers", format_drivers(view)));
        }
        parts.push(section("Node Events", format_events(view, options.verbose)));
        parts.push(section("Allocated Resources", format_allocated_resources(view)));
        parts.push(section("Allocation Resource Utilization", format_allocation_utilization(view)));
        if let Some(stats) = &view.stats {
            parts.push(section("Host Resource Utilization", format_host_utilization(view, stats)));
            if options.stats {
                parts.push(section("CPU Stats", format_cpu_stats(stats)));
                parts.push(section("Memory Stats", format_memory_stats(stats)));
                parts.push(section("Disk Stats", format_disk_stats(stats)));
            }
        }
    }
    parts.push(section("Allocations", format_allocations(&view.allocations, options.verbose, now)));
    if options.verbose && !options.short {
        parts.push(section("Attributes", format_pairs(&view.node.attributes)));
        parts.push(section("Meta", format_pairs(&view.node.meta)));
    }
    parts.join("\n\n")
}

fn format_pairs(pairs: &BTreeMap<SharedStr, SharedStr>) -> String {
    let mut block = KeyValueBlock::new();
    for (key, value) in pairs {
        block.add(key, value);
    }
    block.render()
}

fn format_host_volumes(view: &NodeView) -> Option<String> {
    let mut table = Table::new(&["Name", "ReadOnly", "Source"]);
    for (name, volume) in &view.node.host_volumes {
        table.add_row([name.clone(), volume.read_only.to_string(), volume.path.clone()]);
    }
    (!table.is_empty()).then(|| table.render())
}

fn format_csi_volumes(view: &NodeView) -> Option<String> {
    let mut table = Table::new(&["ID", "Name", "Namespace", "Plugin ID", "Schedulable", "Provider", "Access Mode"]);
    for volume in &view.csi_volumes {
        let schedulable = volume.schedulable.to_string();
        let cells = [
            &volume.id,
            &volume.name,
            &volume.namespace,
            &volume.plugin_id,
            &schedulable,
            &volume.provider,
            &volume.access_mode,
        ];
        table.add_row(cells.map(|cell| or_none(cell)));
    }
    (!table.is_empty()).then(|| table.render())
}

fn format_drivers(view: &NodeView) -> String {
    let mut table = Table::new(&["Driver", "Detected", "Healthy", "Message", "Time"]);
    for (name, driver) in &view.node.drivers {
        table.add_row([
            name.clone(),
            driver.detected.to_string(),
            driver.healthy.to_string(),
            or_none(&driver.health_description).to_owned(),
            text::local_time(driver.update_time),
        ]);
    }
    table.render()
}

fn format_events(view: &NodeView, verbose: bool) -> String {
    let mut table = match verbose {
        true => Table::new(&["Time", "Subsystem", "Message", "Details"]),
        false => Table::new(&["Time", "Subsystem", "Message"]),
    };
    for event in view.node.events.iter().rev() {
        let subsystem = match event.details.get("driver") {
            Some(driver) => format!("Driver: {driver}"),
            None => event.subsystem.clone(),
        };
        let mut row = vec![text::local_time(event.timestamp), subsystem, event.message.clone()];
        if verbose {
            let details: Vec<String> = event.details.iter().map(|(key, value)| format!("{key} = {value}")).collect();
            row.push(or_none(&details.join(" ")).to_owned());
        }
        table.add_row(row);
    }
    table.render()
}

/// Returns the resources available to allocations: CPU in MHz, and memory and disk in bytes.
fn capacity(view: &NodeView) -> (i64, u64, u64) {
    let (total, reserved) = (&view.node.node_resources, &view.node.reserved_resources);
    let available_bytes =
        |total: i64, reserved: u64| u64::try_from(total).unwrap_or_default().saturating_sub(reserved) * MEGABYTE;
    (
        total.cpu.cpu_shares.saturating_sub(i64::try_from(reserved.cpu.cpu_shares).unwrap_or_default()),
        available_bytes(total.memory.memory_mb, reserved.memory.memory_mb),
        available_bytes(total.disk.disk_mb, reserved.disk.disk_mb),
    )
}

fn format_allocated_resources(view: &NodeView) -> String {
    let (mut cpu, mut memory, mut disk, mut count) = (0, 0, 0, 0);
    for allocation in view.allocations.iter().filter(|stub| stub.client_status == ClientStatus::Running) {
        count += 1;
        let Some(resources) = &allocation.allocated_resources else { continue };
        disk += resources.shared.disk_mb;
        for task in resources.tasks.values() {
            cpu += task.cpu.cpu_shares;
            memory += task.memory.memory_mb;
        }
    }
    let size = |megabytes: i64| text::byte_size(u64::try_from(megabytes).unwrap_or_default() * MEGABYTE);
    let (cpu_total, memory_total, disk_total) = capacity(view);
    let mut table = Table::new(&["CPU", "Memory", "Disk", "Alloc Count"]);
    table.add_row([
        format!("{cpu}/{cpu_total} MHz"),
        format!("{}/{}", size(memory), text::byte_size(memory_total)),
        format!("{}/{}", size(disk), text::byte_size(disk_total)),
        count.to_string(),
    ]);
    table.render()
}

fn format_allocation_utilization(view: &NodeView) -> String {
    let (mut cpu, mut memory) = (0.0, 0);
    for usage in view.resource_usage.iter().filter_map(|usage| usage.resource_usage.as_ref()) {
        cpu += usage.cpu_stats.as_ref().map(|stats| stats.total_ticks).unwrap_or_default();
        memory += usage.memory_stats.as_ref().map(resident_memory).unwrap_or_default();
    }
    let (cpu_total, memory_total, _) = capacity(view);
    let mut table = Table::new(&["CPU", "Memory"]);
    table.add_row([
        format!("{}/{cpu_total} MHz", cpu.floor()),
        format!("{}/{}", text::byte_size(memory), text::byte_size(memory_total)),
    ]);
    table.render()
}

fn format_host_utilization(view: &NodeView, stats: &HostStats) -> String {
    let volume = view.node.attributes.get("unique.storage.volume").map(|name| name.as_str()).unwrap_or_default();
    let disk = stats.disk_stats.iter().find(|disk| disk.device == volume).or(stats.alloc_dir_stats.as_ref());
    let size = |disk: &HostDiskStats| format!("{}/{}", text::byte_size(disk.used), text::byte_size(disk.size));
    let memory = stats.memory.clone().unwrap_or_default();
    let mut table = Table::new(&["CPU", "Memory", "Disk"]);
    table.add_row([
        format!("{}/{} MHz", stats.cpu_ticks_consumed.floor(), view.node.node_resources.cpu.cpu_shares),
        format!("{}/{}", text::byte_size(memory.used), text::byte_size(memory.total)),
        disk.map(size).unwrap_or_else(|| "<none>".to_owned()),
    ]);
    table.render()
}

fn format_cpu_stats(stats: &HostStats) -> String {
    let blocks = stats.cpu.iter().map(|cpu| {
        KeyValueBlock::new()
            .with("CPU", &cpu.cpu)
            .with("User", format!("{:.2}%", cpu.user))
            .with("System", format!("{:.2}%", cpu.system))
            .with("Idle", format!("{:.2}%", cpu.idle))
            .render()
    });
    blocks.collect::<Vec<_>>().join("\n\n")
}

fn format_memory_stats(stats: &HostStats) -> String {
    let memory = stats.memory.clone().unwrap_or_default();
    KeyValueBlock::new()
        .with("Total", text::byte_size(memory.total))
        .with("Available", text::byte_size(memory.available))
        .with("Used", text::byte_size(memory.used))
        .with("Free", text::byte_size(memory.free))
        .render()
}

fn format_disk_stats(stats: &HostStats) -> String {
    let blocks = stats.disk_stats.iter().map(|disk| {
        KeyValueBlock::new()
            .with("Device", &disk.device)
            .with("MountPoint", &disk.mountpoint)
            .with("Size", text::byte_size(disk.size))
            .with("Used", text::byte_size(disk.used))
            .with("Available", text::byte_size(disk.available))
            .with("Used Percent", format!("{:.2}%", disk.used_percent))
            .with("Inodes Percent", format!("{:.2}%", disk.inodes_used_percent))
            .render()
    });
    blocks.collect::<Vec<_>>().join("\n\n")
}

/// Formats the node's allocations. The verbose table has the evaluation ID but omits the node name.
fn format_allocations(stubs: &[AllocationListStub], verbose: bool, now: Time) -> String {
    if !verbose || stubs.is_empty() {
        return allocations::table(stubs, false, now);
    }
    let mut table =
        Table::new(&["ID", "Eval ID", "Node ID", "Task Group", "Version", "Desired", "Status", "Created", "Modified"]);
    for allocation in stubs {
        table.add_row([
            IdLength::Full.format(allocation.id),
            IdLength::Full.format(allocation.eval_id),
            IdLength::Full.format(allocation.node_id),
            allocation.task_group.to_string(),
            allocation.job_version.to_string(),
            allocation.desired_status.to_string(),
            allocation.client_status.to_string(),
            text::local_time(Time(allocation.create_time)),
            text::local_time(Time(allocation.modify_time)),
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests;
