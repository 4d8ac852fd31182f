//! Checks and completes the definitions of volumes. They come from operators, or from the `create` block (not in Nomad)
//! of a job's `volume` block.

use nomadd_model::{CSIVolume, CSIVolumeCapability, HostVolume, HostVolumeCapability};
use nomadd_state::State;

use crate::error::{EndpointError, EndpointResult};

/// The longest ID or name of a volume, in bytes; the CSI specification's limit for strings.
const MAX_NAME_BYTES: usize = 128;
/// The maximum size of a volume's definition in bytes, secrets included.
const MAX_DEFINITION_BYTES: usize = 64 << 10;
const ATTACHMENT_MODES: [&str; 2] = ["file-system", "block-device"];
const CSI_ACCESS_MODES: [&str; 5] = [
    "single-node-reader-only",
    "single-node-writer",
    "multi-node-reader-only",
    "multi-node-single-writer",
    "multi-node-multi-writer",
];
const HOST_ACCESS_MODES: [&str; 4] =
    ["single-node-reader-only", "single-node-writer", "single-node-single-writer", "single-node-multi-writer"];

/// Returns the fields of a CSI volume that an operator may set, and resets those that servers compute.
pub(super) fn check_csi_volume(state: &State, request: CSIVolume) -> EndpointResult<CSIVolume> {
    let mut problems = Vec::new();
    check_size(&request, &mut problems)?;
    let mut capabilities = request.requested_capabilities;
    // Files for Nomad 1.0 and older have one pair of modes at the top level.
    if capabilities.is_empty() && !(request.access_mode.is_empty() && request.attachment_mode.is_empty()) {
        capabilities
            .push(CSIVolumeCapability { access_mode: request.access_mode, attachment_mode: request.attachment_mode });
    }
    let volume = CSIVolume {
        name: request.name,
        id: request.id,
        namespace: namespace_or_default(request.namespace),
        plugin_id: request.plugin_id,
        external_id: request.external_id,
        snapshot_id: request.snapshot_id,
        clone_id: request.clone_id,
        context: request.context,
        parameters: request.parameters,
        secrets: request.secrets,
        mount_options: request.mount_options,
        force_detach_after: request.force_detach_after,
        requested_capabilities: capabilities,
        requested_capacity_min: request.requested_capacity_min,
        requested_capacity_max: request.requested_capacity_max,
        requested_topologies: request.requested_topologies,
        ..CSIVolume::default()
    };
    check_name("volume ID", &volume.id, &mut problems);
    check_namespace_and_capacity(
        state,
        &volume.namespace,
        volume.requested_capacity_min,
        volume.requested_capacity_max,
        &mut problems,
    );
    if volume.plugin_id.is_empty() {
        problems.push("missing plugin ID".to_owned());
    }
    if !volume.snapshot_id.is_empty() && !volume.clone_id.is_empty() {
        problems.push("only one of snapshot_id and clone_id is allowed".to_owned());
    }
    if volume.force_detach_after.0 < 0 {
        problems.push("force_detach_after must not be negative".to_owned());
    }
    if volume.requested_capabilities.is_empty() {
        problems.push("must include at least one capability block".to_owned());
    }
    for CSIVolumeCapability { access_mode, attachment_mode } in &volume.requested_capabilities {
        check_mode("access mode", access_mode, &CSI_ACCESS_MODES, &mut problems);
        check_mode("attachment mode", attachment_mode, &ATTACHMENT_MODES, &mut problems);
    }
    into_result(&problems).map(|()| volume)
}

/// Checks a host volume, and gives it the default capability if it has none.
pub(super) fn check_host_volume(state: &State, mut volume: HostVolume) -> EndpointResult<HostVolume> {
    let mut problems = Vec::new();
    volume.allocations.clear();
    check_size(&volume, &mut problems)?;
    volume.namespace = namespace_or_default(volume.namespace);
    if volume.requested_capabilities.is_empty() {
        let (access_mode, attachment_mode) = ("single-node-writer".to_owned(), "file-system".to_owned());
        volume.requested_capabilities.push(HostVolumeCapability { access_mode, attachment_mode });
    }
    check_name("name", &volume.name, &mut problems);
    check_namespace_and_capacity(
        state,
        &volume.namespace,
        volume.requested_capacity_min_bytes,
        volume.requested_capacity_max_bytes,
        &mut problems,
    );
    for HostVolumeCapability { access_mode, attachment_mode } in &volume.requested_capabilities {
        check_mode("access mode", access_mode, &HOST_ACCESS_MODES, &mut problems);
        check_mode("attachment mode", attachment_mode, &ATTACHMENT_MODES, &mut problems);
    }
    for constraint in &volume.constraints {
        if constraint.operand.starts_with("distinct_") {
            problems.push(format!(
                "invalid constraint {}: host volumes of the same name are always on distinct hosts",
                constraint.operand
            ));
        } else if let Err(error) =
            nomadd_scheduler::constraint::validate(&constraint.operand, &constraint.l_target, &constraint.r_target)
        {
            problems.push(format!("invalid constraint: {error}"));
        }
    }
    into_result(&problems).map(|()| volume)
}

fn namespace_or_default(namespace: String) -> String {
    if namespace.is_empty() { "default".to_owned() } else { namespace }
}

/// An oversized definition is rejected at once, so that no error message repeats it.
fn check_size(definition: &impl serde::Serialize, problems: &mut Vec<String>) -> EndpointResult<()> {
    let size = rmp_serde::to_vec(definition).map_or(usize::MAX, |bytes| bytes.len());
    if size > MAX_DEFINITION_BYTES {
        problems.push(format!("the definition has {size} bytes, and at most {MAX_DEFINITION_BYTES} are allowed"));
    }
    into_result(problems)
}

/// IDs and names become parts of paths on the nodes.
fn check_name(field: &str, name: &str, problems: &mut Vec<String>) {
    if name.is_empty() {
        problems.push(format!("missing {field}"));
    } else if name.len() > MAX_NAME_BYTES
        || matches!(name, "." | "..")
        || name.contains(|c: char| c == '/' || c.is_control())
    {
        problems.push(format!("invalid {field} {name:?}: it must be a file name of at most {MAX_NAME_BYTES} bytes, without / and control characters"));
    }
}

fn check_namespace_and_capacity(state: &State, namespace: &str, min: i64, max: i64, problems: &mut Vec<String>) {
    if state.namespace(namespace).is_none() {
        problems.push(format!("namespace {namespace:?} does not exist"));
    }
    if min < 0 || max < 0 {
        problems.push("a capacity must not be negative".to_owned());
    } else if max > 0 && max < min {
        problems.push(format!("capacity_max ({max}) must be larger than capacity_min ({min})"));
    }
}

fn check_mode(field: &str, mode: &str, allowed: &[&str], problems: &mut Vec<String>) {
    if !allowed.contains(&mode) {
        problems.push(format!("invalid {field} {mode:?}: it must be one of {}", allowed.join(", ")));
    }
}

fn into_result(problems: &[String]) -> EndpointResult<()> {
    if problems.is_empty() {
        return Ok(());
    }
    Err(EndpointError::bad_request(format!("volume validation failed: {}", problems.join("; "))))
}
