//! Formats the status of one volume.

use nomadd_model::{CSIClaimStatus, CSIVolume, HostVolume};

use crate::context::Context;
use crate::failure::suggested_command;
use crate::show::allocations;
use crate::table::{KeyValueBlock, Table};
use crate::text::{self, IdLength, or_none, shell_quote};

/// Display options.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub short: bool,
    pub verbose: bool,
}

fn format_sections(
    summary: KeyValueBlock,
    sections: Vec<(&str, String)>,
    options: Options,
    context: &Context,
) -> String {
    let visible = sections.into_iter().filter(|_| !options.short);
    let titled = visible.map(|(title, text)| format!("{}\n{text}", context.bold(title)));
    [summary.render()].into_iter().chain(titled).collect::<Vec<_>>().join("\n\n")
}

fn capabilities_table<'a>(modes: impl Iterator<Item = [&'a String; 2]>) -> String {
    let mut table = Table::new(&["Access Mode", "Attachment Mode"]);
    modes.for_each(|pair| table.add_row(pair));
    table.render()
}

pub fn format_host_volume(volume: &HostVolume, options: Options, context: &Context) -> String {
    let summary = KeyValueBlock::new()
        .with("ID", &volume.id)
        .with("Name", &volume.name)
        .with("Namespace", &volume.namespace)
        .with("Plugin ID", &volume.plugin_id)
        .with("Node ID", &volume.node_id)
        .with("Node Pool", &volume.node_pool)
        .with("Capacity", text::byte_size(volume.capacity_bytes.unsigned_abs()))
        .with("State", &volume.state)
        .with("Host Path", &volume.host_path);
    let modes =
        volume.requested_capabilities.iter().map(|capability| [&capability.access_mode, &capability.attachment_mode]);
    let sections = vec![
        ("Capabilities", capabilities_table(modes)),
        ("Allocations", allocations::sorted_table(&volume.allocations, options.verbose, text::now())),
    ];
    format_sections(summary, sections, options, context)
}

pub fn format_csi_volume(volume: &CSIVolume, options: Options, context: &Context) -> String {
    let mut summary = KeyValueBlock::new()
        .with("ID", &volume.id)
        .with("Name", &volume.name)
        .with("Namespace", &volume.namespace)
        .with("External ID", &volume.external_id)
        .with("Plugin ID", &volume.plugin_id)
        .with("Provider", &volume.provider)
        .with("Version", &volume.provider_version)
        .with("Capacity", text::byte_size(volume.capacity.unsigned_abs()))
        .with("Schedulable", volume.schedulable)
        .with("Controllers Healthy", volume.controllers_healthy)
        .with("Controllers Expected", volume.controllers_expected)
        .with("Nodes Healthy", volume.nodes_healthy)
        .with("Nodes Expected", volume.nodes_expected)
        .with("Access Mode", &volume.access_mode)
        .with("Attachment Mode", &volume.attachment_mode)
        .with("Mount Options", mount_options(volume));
    if volume.force_detach_after.0 > 0 {
        summary.add("Force Detach After", volume.force_detach_after);
    }
    let mut sections = Vec::new();
    if !volume.topologies.is_empty() {
        sections.push(("Topologies", topologies_table(volume)));
    }
    let modes =
        volume.requested_capabilities.iter().map(|capability| [&capability.access_mode, &capability.attachment_mode]);
    sections.push(("Capabilities", capabilities_table(modes)));
    if !volume.claims.is_empty() {
        sections.push(("Claims", claims_table(volume, IdLength::from_verbose(options.verbose))));
    }
    sections.push(("Allocations", allocations::sorted_table(&volume.allocations, options.verbose, text::now())));
    format_sections(summary, sections, options, context)
}

fn mount_options(volume: &CSIVolume) -> String {
    let Some(options) = &volume.mount_options else { return String::new() };
    let fs_type = (!options.fs_type.is_empty()).then(|| format!("fs_type: {}", options.fs_type));
    let flags = options.mount_flags.as_ref().filter(|flags| !flags.is_empty());
    fs_type.into_iter().chain(flags.map(|flags| format!("flags: {}", flags.join(", ")))).collect::<Vec<_>>().join(" ")
}

fn topologies_table(volume: &CSIVolume) -> String {
    let mut table = Table::new(&["Topology", "Segments"]);
    for (index, topology) in volume.topologies.iter().enumerate() {
        let segments: Vec<String> = topology.segments.iter().map(|(key, value)| format!("{key}={value}")).collect();
        table.add_row([format!("{index:02}"), segments.join(", ")]);
    }
    table.render()
}

/// Formats the claims, followed by the command that frees each.
fn claims_table(volume: &CSIVolume, id_length: IdLength) -> String {
    let mut table = Table::new(&["Alloc ID", "Job ID", "Node ID", "Mode", "Step", "Last Error"]);
    let mut advice = String::new();
    for claim in &volume.claims {
        let (alloc_id, node_id) = (id_length.format(&claim.alloc_id), id_length.format(&claim.node_id));
        table.add_row([&alloc_id, &claim.job_id, &node_id, &claim.mode, &claim.step, or_none(&claim.last_error)]);
        advice.push_str(&format!("\nTo free the claim of {alloc_id}{}", release_advice(volume, claim)));
    }
    format!("{}\n{advice}", table.render())
}

fn release_advice(volume: &CSIVolume, claim: &CSIClaimStatus) -> String {
    let holder = volume.allocations.iter().find(|allocation| allocation.id.to_string() == claim.alloc_id);
    if holder.is_some_and(|allocation| !allocation.client_status.is_terminal()) {
        return format!(
            ", stop its job: {}",
            suggested_command("job stop", &volume.namespace, &shell_quote(&claim.job_id))
        );
    }
    let arguments = format!("{} {}", shell_quote(&volume.id), claim.node_id);
    format!(
        ", once nothing on its node writes to the volume: {}",
        suggested_command("volume detach -force", &volume.namespace, &arguments)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stuck_claim_shows_its_holder_error_and_release_command() {
        let claim = CSIClaimStatus {
            alloc_id: "aaaaaaaa-1".into(),
            node_id: "bbbbbbbb-2".into(),
            job_id: "es".into(),
            mode: "write".into(),
            step: "unpublishing".into(),
            last_error: "target is busy\n".into(),
        };
        let volume =
            CSIVolume { id: "data[0]".into(), namespace: "logs".into(), claims: vec![claim], ..CSIVolume::default() };
        let text = claims_table(&volume, IdLength::Short);
        assert!(text.contains("aaaaaaaa  es      bbbbbbbb  write  unpublishing  target is busy\\n\n"), "{text}");
        assert!(text.ends_with("nomadctl volume detach -force -namespace logs 'data[0]' bbbbbbbb-2"), "{text}");
    }
}
