//! Formats the sections of `alloc status`: addresses, checks, tasks and placement scores.

use std::collections::BTreeSet;

use nomadd_model::spec::VolumeRequest;
use nomadd_model::{AllocationMetric, MemoryStats, ResourceUsage, TaskState, Time};
use serde::Deserialize as _;
use serde_json::Value;

use super::{AllocationView, header};
use crate::context::Context;
use crate::show::placement;
use crate::table::{KeyValueBlock, Table};
use crate::text;

/// Display options.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Whether to show full IDs, timestamps and scores.
    pub verbose: bool,
    /// Whether to show detailed resource usage.
    pub stats: bool,
}

/// Job specifications count a megabyte as 2^20 bytes.
const MEGABYTE: i64 = 1 << 20;

/// Formats all sections, separated by empty lines.
pub fn format_details(view: &AllocationView, options: Options, context: &Context, now: Time) -> String {
    let mut parts = vec![header::format_summary(view, options.verbose, now)];
    parts.extend(format_addresses(view, context));
    parts.extend(format_checks(view, context));
    for name in header::ordered_tasks(view) {
        if let Some(state) = view.allocation.task_states.get(name.as_str()) {
            parts.extend(format_task(view, &name, state, options, context));
        }
    }
    if let Some(metrics) = view.allocation.metrics.as_ref().filter(|_| options.verbose) {
        parts.push(format!("{}\n{}", context.bold("Placement Metrics"), format_scores(metrics)));
    }
    parts.join("\n\n")
}

fn format_addresses(view: &AllocationView, context: &Context) -> Option<String> {
    let shared = &view.allocation.allocated_resources.shared;
    let network = shared.networks.first();
    let mut table = Table::new(&["Label", "Dynamic", "Address"]);
    let mut add = |label: &str, ip: &str, value: i64, to: i64| {
        // A static port is one that the job reserves by number.
        let is_static = network.is_some_and(|network| network.reserved_ports.iter().any(|port| port.label == label));
        let to = if to > 0 { format!(" -> {to}") } else { String::new() };
        let dynamic = if is_static { "no" } else { "yes" };
        table.add_row([format!("*{label}"), dynamic.to_owned(), format!("{ip}:{value}{to}")]);
    };
    for port in &shared.ports {
        add(&port.label, &port.host_ip, port.value, port.to);
    }
    if let Some(network) = network.filter(|_| shared.ports.is_empty()) {
        for port in network.dynamic_ports.iter().chain(&network.reserved_ports) {
            add(&port.label, &network.ip, port.value, port.to);
        }
    }
    let mode = network.map(|network| network.mode.as_str()).unwrap_or_default();
    let title = match mode {
        "" | "host" => "Allocation Addresses:".to_owned(),
        mode => format!("Allocation Addresses (mode = {mode:?}):"),
    };
    (!table.is_empty()).then(|| format!("{}\n{}", context.bold(&title), table.render()))
}

fn format_checks(view: &AllocationView, context: &Context) -> Option<String> {
    let mut table = Table::new(&["Service", "Task", "Name", "Mode", "Status"]);
    for check in view.check_results.values() {
        let task = if check.task.is_empty() { "(group)" } else { &check.task };
        table.add_row([&check.service, task, &check.check, &check.mode, &check.status]);
    }
    (!table.is_empty()).then(|| format!("{}\n{}", context.bold("Nomad Service Checks:"), table.render()))
}

/// Formats the sections for one task.
fn format_task(
    view: &AllocationView,
    name: &str,
    state: &TaskState,
    options: Options,
    context: &Context,
) -> Vec<String> {
    let hook = header::lifecycle_hook(view, name);
    let hook = if hook.is_empty() { hook } else { format!(" ({hook})") };
    let title = context.bold(&format!("Task {name:?}{hook} is \"{}\"", state.state));
    let usage = view.resource_usage.as_ref().and_then(|usage| usage.tasks.get(name)?.resource_usage.as_ref());
    let mut parts = vec![format!("{title}\nTask Resources:\n{}", format_resources(view, name, usage))];
    if let Some(usage) = usage.filter(|_| options.stats) {
        parts.extend(format_memory_stats(usage).map(|table| format!("Memory Stats\n{table}")));
        parts.extend(format_cpu_stats(usage).map(|table| format!("CPU Stats\n{table}")));
    }
    parts.extend(format_volumes(view, name));
    let times = KeyValueBlock::new()
        .with("Started At", text::utc_time(state.started_at))
        .with("Finished At", text::utc_time(state.finished_at))
        .with("Total Restarts", state.restarts)
        .with("Last Restart", text::utc_time(state.last_restart));
    parts.push(format!("Task Events:\n{}", times.render()));
    let mut events = Table::new(&["Time", "Type", "Description"]);
    for event in state.events.iter().rev() {
        let message = event.display_message();
        let message = if message.is_empty() { "<none>".to_owned() } else { message };
        events.add_row([text::local_time(event.time), event.kind.to_string(), message]);
    }
    parts.push(format!("Recent Events:\n{}", events.render()));
    parts
}

/// The tables of the host volumes and the CSI volumes that a task mounts.
fn format_volumes(view: &AllocationView, task: &str) -> Vec<String> {
    fn find_by_name<'a>(list: &'a Value, name: &str) -> &'a Value {
        list.as_array().and_then(|items| items.iter().find(|item| item["Name"] == name)).unwrap_or(&Value::Null)
    }
    let group = find_by_name(&view.job["TaskGroups"], &view.allocation.task_group);
    let index = view.allocation.name.rsplit_once('[').and_then(|(_, rest)| rest.strip_suffix(']')?.parse().ok());
    let (mut host, mut csi) = (Table::new(&["ID", "Read Only"]), Table::new(&["ID", "Read Only"]));
    for mount in find_by_name(&group["Tasks"], task)["VolumeMounts"].as_array().into_iter().flatten() {
        let name = mount["Volume"].as_str().unwrap_or_default();
        let Ok(request) = VolumeRequest::deserialize(&group["Volumes"][name]) else { continue };
        let read_only = (request.read_only || mount["ReadOnly"] == true).to_string();
        match request.is_csi() {
            true => csi.add_row([request.source_for(index.unwrap_or_default()), read_only]),
            false => host.add_row([name.to_owned(), read_only]),
        }
    }
    let tables = [("Host Volumes", host), ("CSI Volumes", csi)].into_iter().filter(|(_, table)| !table.is_empty());
    tables.map(|(title, table)| format!("{title}:\n{}", table.render())).collect()
}

/// Formats a task's resources as `usage/limit`.
fn format_resources(view: &AllocationView, name: &str, usage: Option<&ResourceUsage>) -> String {
    let allocated = &view.allocation.allocated_resources;
    let mut table = Table::new(&["CPU", "Memory", "Disk", "Addresses"]);
    let Some(task) = allocated.tasks.get(name) else { return table.render() };
    let size = |megabytes: i64| text::byte_size(u64::try_from(megabytes.saturating_mul(MEGABYTE)).unwrap_or_default());
    let mut cpu = task.cpu.cpu_shares.to_string();
    let mut memory = size(task.memory.memory_mb);
    if let Some(stats) = usage.and_then(|usage| usage.cpu_stats.as_ref()) {
        cpu = format!("{}/{cpu}", stats.total_ticks.floor());
    }
    if let Some(stats) = usage.and_then(|usage| usage.memory_stats.as_ref()) {
        memory = format!("{}/{memory}", text::byte_size(resident_memory(stats)));
    }
    table.add_row([
        format!("{cpu} MHz"),
        memory,
        size(allocated.shared.disk_mb),
        format_task_addresses(task).unwrap_or_default(),
    ]);
    match task.memory.memory_max_mb {
        0 => {}
        max if max == task.memory.memory_mb => {}
        -1 => table.add_row(["", "Max: no limit", "", ""]),
        max => table.add_row(["", &format!("Max: {}", size(max)), "", ""]),
    }
    table.render()
}

/// Formats the addresses of the deprecated task-level network.
fn format_task_addresses(task: &nomadd_model::AllocatedTaskResources) -> Option<String> {
    let network = task.networks.first()?;
    let ports = network.dynamic_ports.iter().chain(&network.reserved_ports);
    let texts: Vec<String> = ports.map(|port| format!("{}: {}:{}", port.label, network.ip, port.value)).collect();
    (!texts.is_empty()).then(|| texts.join(", "))
}

/// Returns the resident set size, or the total usage if RSS is not measured.
pub fn resident_memory(stats: &MemoryStats) -> u64 {
    match stats.rss {
        0 if !stats.measured.iter().any(|name| name == "RSS") => stats.usage,
        rss => rss,
    }
}

fn format_memory_stats(usage: &ResourceUsage) -> Option<String> {
    let stats = usage.memory_stats.as_ref()?;
    let measured: BTreeSet<&str> = stats.measured.iter().map(String::as_str).collect();
    let cells = measured.iter().filter_map(|name| {
        let value = match *name {
            "Cache" => stats.cache,
            "Kernel Max Usage" => stats.kernel_max_usage,
            "Kernel Usage" => stats.kernel_usage,
            "Mapped File" => stats.mapped_file,
            "Max Usage" => stats.max_usage,
            "RSS" => stats.rss,
            "Swap" => stats.swap,
            "Usage" => stats.usage,
            _ => return None,
        };
        Some(((*name).to_owned(), text::byte_size(value)))
    });
    single_row_table(cells)
}

fn format_cpu_stats(usage: &ResourceUsage) -> Option<String> {
    let stats = usage.cpu_stats.as_ref()?;
    let measured: BTreeSet<&str> = stats.measured.iter().map(String::as_str).collect();
    let percent = |value: f64| format!("{value:.2}%");
    let cells = measured.iter().filter_map(|name| {
        let value = match *name {
            "Percent" => percent(stats.percent),
            "System Mode" => percent(stats.system_mode),
            "User Mode" => percent(stats.user_mode),
            "Throttled Periods" => stats.throttled_periods.to_string(),
            "Throttled Time" => stats.throttled_time.to_string(),
            _ => return None,
        };
        Some(((*name).to_owned(), value))
    });
    single_row_table(cells)
}

/// A table of one row, with its header.
fn single_row_table(cells: impl Iterator<Item = (String, String)>) -> Option<String> {
    let (header, values): (Vec<String>, Vec<String>) = cells.unzip();
    let mut table = Table::new(&header);
    table.add_row(values);
    (!header.is_empty()).then(|| table.render())
}

/// Formats the placement metrics: the evaluated nodes and their scores.
fn format_scores(metrics: &AllocationMetric) -> String {
    let mut parts = placement::failure_reasons(metrics, "  ");
    parts.retain(|line| !line.contains("No nodes were eligible"));
    let names: BTreeSet<&str> =
        metrics.score_meta_data.iter().flat_map(|node| node.scores.keys().map(String::as_str)).collect();
    if !metrics.score_meta_data.is_empty() {
        let mut header = vec!["Node"];
        header.extend(&names);
        header.push("final score");
        let mut table = Table::new(&header);
        for node in &metrics.score_meta_data {
            let mut row = vec![node.node_id.to_string()];
            row.extend(
                names.iter().map(|name| three_significant_digits(node.scores.get(*name).copied().unwrap_or_default())),
            );
            row.push(three_significant_digits(node.norm_score));
            table.add_row(row);
        }
        parts.push(table.render());
    }
    parts.join("\n")
}

/// Three significant digits, as `%.3g` writes them.
fn three_significant_digits(value: f64) -> String {
    if value == 0.0 || !value.is_finite() {
        return if value == 0.0 { "0".to_owned() } else { value.to_string() };
    }
    let scientific = format!("{value:.2e}");
    let exponent: i32 = scientific.rsplit_once('e').and_then(|(_, text)| text.parse().ok()).unwrap_or_default();
    if !(-4..3).contains(&exponent) {
        let (digits, _) = scientific.split_once('e').unwrap_or((&scientific, ""));
        let digits = if digits.contains('.') { digits.trim_end_matches('0').trim_end_matches('.') } else { digits };
        return format!("{digits}e{}{:02}", if exponent < 0 { '-' } else { '+' }, exponent.abs());
    }
    let decimals = usize::try_from(2 - exponent).unwrap_or_default();
    let text = format!("{value:.decimals$}");
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.').to_owned() } else { text }
}

#[cfg(test)]
mod tests;
