//! Validates a group's volumes, its tasks' volume mounts, and `csi_plugin` blocks.
//!
//! A source that contains `${NOMAD_ALLOC_INDEX}` gives each allocation its own volume.

use std::path::Path;

use nomadd_model::spec::{TaskCSIPluginConfig, VolumeRequest};
use nomadd_model::{
    ALLOC_INDEX_PLACEHOLDER, JobType, Task, TaskGroup, UpdateStrategy, VolumeCreate, VolumeMount, parse_capacity,
};

use crate::problems::Problems;

/// Nomad's mount propagation modes.
const PROPAGATION_MODES: [&str; 4] = ["", "private", "host-to-task", "bidirectional"];

pub(crate) fn check_group_volumes(group: &TaskGroup, kind: JobType) -> Problems {
    let mut problems = Problems::default();
    for (name, volume) in &group.volumes {
        let VolumeRequest { source, mount_options, access_mode, attachment_mode, per_alloc, kind: volume_kind, .. } =
            volume;
        let mut volume_problems = Problems::default();
        volume_problems.push_if(source.is_empty(), "volume has an empty source");
        if !matches!(volume_kind.as_str(), "host" | "csi") {
            volume_problems
                .push(format!("volume has unrecognized type {volume_kind:?}; \"host\" or \"csi\" is expected"));
        }
        if volume_kind == "host" {
            volume_problems.push_if(mount_options.is_some(), "host volumes cannot have mount options");
            match access_mode.as_str() {
                "" | "single-node-writer" | "single-node-single-writer" | "single-node-multi-writer" => {}
                "single-node-reader-only" => {
                    volume_problems.push_if(!volume.read_only, "single-node-reader-only volumes must be read-only");
                }
                other => volume_problems.push(format!("host volumes cannot have access mode {other}")),
            }
            if !matches!(attachment_mode.as_str(), "" | "file-system") {
                volume_problems.push(format!("host volumes cannot have attachment mode {attachment_mode}"));
            }
        }
        if volume.is_csi() {
            volume_problems.extend(check_csi_request(volume));
        }
        if let Some(block) = &volume.create {
            volume_problems.extend(check_create_block(volume, block));
        }
        if source.replace(ALLOC_INDEX_PLACEHOLDER, "").contains("${") {
            volume_problems
                .push(format!("source {source:?} has a variable; only {ALLOC_INDEX_PLACEHOLDER} is resolved there"));
        }
        volume_problems.push_if(
            *per_alloc && volume.source_has_alloc_index(),
            "use either per_alloc or ${NOMAD_ALLOC_INDEX} in the source",
        );
        volume_problems.push_if(volume.sticky && *per_alloc, "volume cannot be per_alloc and sticky at the same time");
        let per_alloc = &volume.is_per_allocation();
        volume_problems
            .push_if(*per_alloc && kind.is_system(), "volume cannot be per_alloc for system or sysbatch jobs");
        let has_canaries = group.update.as_ref().is_some_and(|UpdateStrategy { canary, .. }| *canary > 0);
        volume_problems.push_if(*per_alloc && has_canaries, "volume cannot be per_alloc when canaries are in use");
        problems.push_nested(format_args!("Task group volume validation for {name} failed"), volume_problems);
    }
    problems
}

/// Empty modes are allowed: they default to those of the registered volume.
fn check_csi_request(volume: &VolumeRequest) -> Problems {
    let mut problems = Problems::default();
    problems.push_if(volume.sticky, "CSI volumes cannot be set to sticky");
    match volume.attachment_mode.as_str() {
        "" | "file-system" => {}
        "block-device" => problems.push_if(volume.mount_options.is_some(), "block devices cannot have mount options"),
        other => {
            problems.push(format!("CSI volumes cannot have attachment mode {other:?}; use file-system or block-device"))
        }
    }
    match volume.access_mode.as_str() {
        "" | "single-node-writer" | "multi-node-single-writer" | "multi-node-multi-writer" => {}
        mode @ ("single-node-reader-only" | "multi-node-reader-only") => {
            problems.push_if(!volume.read_only, &format!("{mode} volumes must be read-only"));
        }
        other => problems.push(format!(
            "CSI volumes cannot have access mode {other:?}; use single-node-reader-only, single-node-writer, multi-node-reader-only, multi-node-single-writer or multi-node-multi-writer"
        )),
    }
    problems
}

fn check_create_block(volume: &VolumeRequest, block: &VolumeCreate) -> Problems {
    let VolumeCreate { plugin_id, capacity_min, capacity_max, parameters: _, force_detach_after } = block;
    let mut problems = Problems::default();
    problems.push_if(volume.is_csi() && plugin_id.is_empty(), "the create block of a CSI volume needs a plugin_id");
    problems.push_if(!volume.is_csi() && force_detach_after.0 != 0, "force_detach_after is only for CSI volumes");
    problems.push_if(force_detach_after.0 < 0, "force_detach_after cannot be negative");
    let sizes = [("capacity_min", capacity_min), ("capacity_max", capacity_max)].map(|(key, text)| {
        let size = parse_capacity(text);
        problems.push_if(size.is_none(), &format!("{key} {text:?} is not a size such as \"10GiB\""));
        size.unwrap_or(0)
    });
    problems.push_if(sizes[1] != 0 && sizes[0] > sizes[1], "capacity_max must not be less than capacity_min");
    problems
}

fn check_csi_plugin(plugin: &TaskCSIPluginConfig) -> Problems {
    let TaskCSIPluginConfig { id, kind, mount_dir, stage_publish_base_dir, health_timeout } = plugin;
    let mut problems = Problems::default();
    problems.push_if(id.is_empty(), "CSIPluginConfig must have a non-empty PluginID");
    // The ID names a directory on the node.
    if id.contains(['/', '\0']) || matches!(id.as_str(), "." | "..") || id.len() > 128 {
        problems.push(format!("CSIPluginConfig PluginID {id:?} must be a file name of at most 128 bytes"));
    }
    if !matches!(kind.as_str(), "node" | "controller" | "monolith") {
        problems.push(format!(
            "CSIPluginConfig PluginType must be one of 'node', 'controller', or 'monolith', got: {kind:?}"
        ));
    }
    if !mount_dir.is_empty() && Path::new(stage_publish_base_dir).starts_with(mount_dir) {
        problems.push(format!(
            "CSIPluginConfig StagePublishBaseDir must not be a subdirectory of MountDir, got: StagePublishBaseDir={stage_publish_base_dir:?} MountDir={mount_dir:?}"
        ));
    }
    problems.push_if(health_timeout.0 < 0, "CSIPluginConfig HealthTimeout cannot be negative");
    problems
}

pub(crate) fn check_task_volumes(task: &Task, group: &TaskGroup) -> Problems {
    let mut problems = task.csi_plugin_config.as_ref().map(check_csi_plugin).unwrap_or_default();
    for (index, mount) in task.volume_mounts.iter().enumerate() {
        let VolumeMount { destination, propagation_mode, volume, read_only: _, se_linux_label: _ } = mount;
        if volume.is_empty() {
            problems.push(format!("Volume Mount ({index}) references an empty volume"));
        } else if !group.volumes.contains_key(volume) {
            problems.push(format!("Volume Mount ({index}) references undefined volume {volume}"));
        }
        if destination.is_empty() {
            problems.push(format!("Volume Mount ({index}) has no destination"));
        }
        if !PROPAGATION_MODES.contains(&propagation_mode.as_str()) {
            problems.push(format!("Volume Mount ({index}) has an invalid propagation mode: {propagation_mode:?}"));
        }
    }
    problems
}
