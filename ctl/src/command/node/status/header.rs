//! Formats the header block of `node status`.

use nomadd_model::{Duration, Node};

use super::NodeView;
use crate::table::KeyValueBlock;

/// Formats the header block. `short` omits the uptime, and `verbose` omits the fields that get their own tables.
pub fn format_header(view: &NodeView, short: bool, verbose: bool) -> String {
    let node = &view.node;
    let mut block = KeyValueBlock::new()
        .with("ID", node.id)
        .with("Name", &node.name)
        .with("Node Pool", &node.node_pool)
        .with("Class", &node.node_class)
        .with("DC", &node.datacenter)
        .with("Drain", format_drain(node))
        .with("Eligibility", node.scheduling_eligibility)
        .with("Status", node.status)
        .with("CSI Controllers", join_names(node.csi_controller_plugins.keys()))
        .with("CSI Drivers", join_names(node.csi_node_plugins.keys()));
    if let Some(stats) = view.stats.as_ref().filter(|_| !short) {
        block.add("Uptime", Duration::from_secs(i64::try_from(stats.uptime).unwrap_or_default()));
    }
    if short || !verbose {
        block.add("Host Volumes", join_names(node.host_volumes.keys()));
        block.add("Host Networks", join_names(node.host_networks.keys()));
        block.add("CSI Volumes", join_names(view.csi_volumes.iter().map(|volume| &volume.id)));
        block.add(if short { "Drivers" } else { "Driver Status" }, format_drivers(node));
    }
    block.render()
}

/// Formats the drain state, its deadline, and whether it ignores system jobs.
fn format_drain(node: &Node) -> String {
    let Some(drain) = &node.drain_strategy else { return node.drain.to_string() };
    let deadline_text = match drain.deadline.0 {
        0 => "no deadline".to_owned(),
        deadline if deadline < 0 => "force drain".to_owned(),
        _ => format!("{} deadline", crate::text::local_time(drain.force_deadline)),
    };
    format!("true; {deadline_text}{}", if drain.ignore_system_jobs { "; ignoring system jobs" } else { "" })
}

fn join_names<'a>(names: impl Iterator<Item = &'a String>) -> String {
    names.map(String::as_str).collect::<Vec<_>>().join(",")
}

/// Lists the detected drivers and marks unhealthy ones.
fn format_drivers(node: &Node) -> String {
    let detected = node.drivers.iter().filter(|(_, driver)| driver.detected);
    let labels =
        detected.map(|(name, driver)| if driver.healthy { name.clone() } else { format!("{name} (unhealthy)") });
    labels.collect::<Vec<_>>().join(",")
}
