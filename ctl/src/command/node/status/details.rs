//! Formats the sections of `node status`: drivers, events, resources, allocations and attributes.

use std::collections::BTreeMap;

use nomadd_model::{AllocationListStub, ClientStatus, HostDiskStats, HostStats, Text, Time};

use super::{NodeView, block};
use crate::command::alloc::status::details::resident_memory;
use crate::context::Context;
use crate::show::allocations;
use crate::table::{Block, Table};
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
pub fn text(view: &NodeView, options: Options, context: &Context, now: Time) -> String {
    let titled = |title: &str, text: String| format!("{}\n{text}", context.bold(title));
    let mut parts = vec![block::node(view, options.short, options.verbose)];
    if !options.short {
        if options.verbose {
            parts.extend(volumes(view).map(|table| titled("Host Volumes", table)));
            parts.extend(csi_volumes(view).map(|table| titled("CSI Volumes", table)));
            parts.push(titled("Drivers", drivers(view)));
        }
        parts.push(titled("Node Events", events(view, options.verbose)));
        parts.push(titled("Allocated Resources", allocated(view)));
        parts.push(titled("Allocation Resource Utilization", used(view)));
        if let Some(stats) = &view.stats {
            parts.push(titled("Host Resource Utilization", host(view, stats)));
            if options.stats {
                parts.push(titled("CPU Stats", cpu(stats)));
                parts.push(titled("Memory Stats", memory(stats)));
                parts.push(titled("Disk Stats", disks(stats)));
            }
        }
    }
    parts.push(titled("Allocations", placed(&view.allocations, options.verbose, now)));
    if options.verbose && !options.short {
        parts.push(titled("Attributes", pairs(&view.node.attributes)));
        parts.push(titled("Meta", pairs(&view.node.meta)));
    }
    parts.join("\n\n")
}

fn pairs(pairs: &BTreeMap<Text, Text>) -> String {
    let mut block = Block::new();
    for (key, value) in pairs {
        block.put(key, value);
    }
    block.text()
}

fn volumes(view: &NodeView) -> Option<String> {
    let mut table = Table::new(&["Name", "ReadOnly", "Source"]);
    for (name, volume) in &view.node.host_volumes {
        table.row([name.clone(), volume.read_only.to_string(), volume.path.clone()]);
    }
    (!table.is_empty()).then(|| table.text())
}

fn csi_volumes(view: &NodeView) -> Option<String> {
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
        table.row(cells.map(|cell| or_none(cell)));
    }
    (!table.is_empty()).then(|| table.text())
}

fn drivers(view: &NodeView) -> String {
    let mut table = Table::new(&["Driver", "Detected", "Healthy", "Message", "Time"]);
    for (name, driver) in &view.node.drivers {
        table.row([
            name.clone(),
            driver.detected.to_string(),
            driver.healthy.to_string(),
            or_none(&driver.health_description).to_owned(),
            text::local(driver.update_time),
        ]);
    }
    table.text()
}

fn events(view: &NodeView, verbose: bool) -> String {
    let mut table = match verbose {
        true => Table::new(&["Time", "Subsystem", "Message", "Details"]),
        false => Table::new(&["Time", "Subsystem", "Message"]),
    };
    for event in view.node.events.iter().rev() {
        let subsystem = match event.details.get("driver") {
            Some(driver) => format!("Driver: {driver}"),
            None => event.subsystem.clone(),
        };
        let mut row = vec![text::local(event.timestamp), subsystem, event.message.clone()];
        if verbose {
            let details: Vec<String> = event.details.iter().map(|(key, value)| format!("{key} = {value}")).collect();
            row.push(or_none(&details.join(" ")).to_owned());
        }
        table.row(row);
    }
    table.text()
}

/// Returns the resources available to allocations: CPU in MHz, and memory and disk in bytes.
fn capacity(view: &NodeView) -> (i64, u64, u64) {
    let (total, reserved) = (&view.node.node_resources, &view.node.reserved_resources);
    let megabytes =
        |total: i64, reserved: u64| u64::try_from(total).unwrap_or_default().saturating_sub(reserved) * MEGABYTE;
    (
        total.cpu.cpu_shares.saturating_sub(i64::try_from(reserved.cpu.cpu_shares).unwrap_or_default()),
        megabytes(total.memory.memory_mb, reserved.memory.memory_mb),
        megabytes(total.disk.disk_mb, reserved.disk.disk_mb),
    )
}

fn allocated(view: &NodeView) -> String {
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
    let size = |megabytes: i64| text::bytes(u64::try_from(megabytes).unwrap_or_default() * MEGABYTE);
    let (cpu_total, memory_total, disk_total) = capacity(view);
    let mut table = Table::new(&["CPU", "Memory", "Disk", "Alloc Count"]);
    table.row([
        format!("{cpu}/{cpu_total} MHz"),
        format!("{}/{}", size(memory), text::bytes(memory_total)),
        format!("{}/{}", size(disk), text::bytes(disk_total)),
        count.to_string(),
    ]);
    table.text()
}

fn used(view: &NodeView) -> String {
    let (mut cpu, mut memory) = (0.0, 0);
    for usage in view.usage.iter().filter_map(|usage| usage.resource_usage.as_ref()) {
        cpu += usage.cpu_stats.as_ref().map(|stats| stats.total_ticks).unwrap_or_default();
        memory += usage.memory_stats.as_ref().map(resident_memory).unwrap_or_default();
    }
    let (cpu_total, memory_total, _) = capacity(view);
    let mut table = Table::new(&["CPU", "Memory"]);
    table.row([
        format!("{}/{cpu_total} MHz", cpu.floor()),
        format!("{}/{}", text::bytes(memory), text::bytes(memory_total)),
    ]);
    table.text()
}

fn host(view: &NodeView, stats: &HostStats) -> String {
    let volume = view.node.attributes.get("unique.storage.volume").map(|name| name.as_str()).unwrap_or_default();
    let disk = stats.disk_stats.iter().find(|disk| disk.device == volume).or(stats.alloc_dir_stats.as_ref());
    let size = |disk: &HostDiskStats| format!("{}/{}", text::bytes(disk.used), text::bytes(disk.size));
    let memory = stats.memory.clone().unwrap_or_default();
    let mut table = Table::new(&["CPU", "Memory", "Disk"]);
    table.row([
        format!("{}/{} MHz", stats.cpu_ticks_consumed.floor(), view.node.node_resources.cpu.cpu_shares),
        format!("{}/{}", text::bytes(memory.used), text::bytes(memory.total)),
        disk.map(size).unwrap_or_else(|| "<none>".to_owned()),
    ]);
    table.text()
}

fn cpu(stats: &HostStats) -> String {
    let blocks = stats.cpu.iter().map(|cpu| {
        Block::new()
            .with("CPU", &cpu.cpu)
            .with("User", format!("{:.2}%", cpu.user))
            .with("System", format!("{:.2}%", cpu.system))
            .with("Idle", format!("{:.2}%", cpu.idle))
            .text()
    });
    blocks.collect::<Vec<_>>().join("\n\n")
}

fn memory(stats: &HostStats) -> String {
    let memory = stats.memory.clone().unwrap_or_default();
    Block::new()
        .with("Total", text::bytes(memory.total))
        .with("Available", text::bytes(memory.available))
        .with("Used", text::bytes(memory.used))
        .with("Free", text::bytes(memory.free))
        .text()
}

fn disks(stats: &HostStats) -> String {
    let blocks = stats.disk_stats.iter().map(|disk| {
        Block::new()
            .with("Device", &disk.device)
            .with("MountPoint", &disk.mountpoint)
            .with("Size", text::bytes(disk.size))
            .with("Used", text::bytes(disk.used))
            .with("Available", text::bytes(disk.available))
            .with("Used Percent", format!("{:.2}%", disk.used_percent))
            .with("Inodes Percent", format!("{:.2}%", disk.inodes_used_percent))
            .text()
    });
    blocks.collect::<Vec<_>>().join("\n\n")
}

/// Formats the node's allocations. The verbose table has the evaluation ID but omits the node name.
fn placed(stubs: &[AllocationListStub], verbose: bool, now: Time) -> String {
    if !verbose || stubs.is_empty() {
        return allocations::table(stubs, false, now);
    }
    let mut table =
        Table::new(&["ID", "Eval ID", "Node ID", "Task Group", "Version", "Desired", "Status", "Created", "Modified"]);
    for allocation in stubs {
        table.row([
            IdLength::Full.id(allocation.id),
            IdLength::Full.id(allocation.eval_id),
            IdLength::Full.id(allocation.node_id),
            allocation.task_group.to_string(),
            allocation.job_version.to_string(),
            allocation.desired_status.to_string(),
            allocation.client_status.to_string(),
            text::local(Time(allocation.create_time)),
            text::local(Time(allocation.modify_time)),
        ]);
    }
    table.text()
}

#[cfg(test)]
mod tests;
