//! Pure conversions between Nomad's volume types and the CSI protobuf messages in `wire`.

use nomadd_model::spec::CSIMountOptions;
use nomadd_model::{CSISnapshot, CSITopology, CSIVolume, CSIVolumeExternalStub, VolumeUsage};

use crate::csi::wire::{self, access_mode};
use crate::error::Error;

pub(super) fn capability(
    access_mode_name: &str,
    attachment_mode: &str,
    options: Option<&CSIMountOptions>,
) -> Result<wire::VolumeCapability, Error> {
    let value = match access_mode_name {
        "single-node-writer" => access_mode::SINGLE_NODE_WRITER,
        "single-node-reader-only" => access_mode::SINGLE_NODE_READER_ONLY,
        "multi-node-reader-only" => access_mode::MULTI_NODE_READER_ONLY,
        "multi-node-single-writer" => access_mode::MULTI_NODE_SINGLE_WRITER,
        "multi-node-multi-writer" => access_mode::MULTI_NODE_MULTI_WRITER,
        "single-node-single-writer" => access_mode::SINGLE_NODE_SINGLE_WRITER,
        "single-node-multi-writer" => access_mode::SINGLE_NODE_MULTI_WRITER,
        _ => return Err(Error::Invalid(format!("unknown access mode {access_mode_name:?}"))),
    };
    let CSIMountOptions { fs_type, mount_flags } = options.cloned().unwrap_or_default();
    let (block, mount) = match attachment_mode {
        "block-device" => (Some(wire::Empty {}), None),
        "file-system" => (None, Some(wire::MountVolume { fs_type, mount_flags: mount_flags.unwrap_or_default() })),
        _ => return Err(Error::Invalid(format!("unknown attachment mode {attachment_mode:?}"))),
    };
    Ok(wire::VolumeCapability { block, mount, access_mode: Some(wire::EnumValue { value }) })
}

pub(super) fn usage_capability(usage: &VolumeUsage) -> Result<wire::VolumeCapability, Error> {
    capability(&usage.access_mode, &usage.attachment_mode, usage.mount_options.as_ref())
}

pub(super) fn requested_capabilities(volume: &CSIVolume) -> Result<Vec<wire::VolumeCapability>, Error> {
    let requested = volume.requested_capabilities.iter();
    requested
        .map(|capability_request| {
            capability(
                &capability_request.access_mode,
                &capability_request.attachment_mode,
                volume.mount_options.as_ref(),
            )
        })
        .collect()
}

pub(super) fn capacity_range(volume: &CSIVolume) -> Option<wire::CapacityRange> {
    let (required_bytes, limit_bytes) = (volume.requested_capacity_min, volume.requested_capacity_max);
    (required_bytes > 0 || limit_bytes > 0).then_some(wire::CapacityRange { required_bytes, limit_bytes })
}

/// The storage provider's ID of a volume. Falls back to the volume's ID if it was registered without an external ID.
pub(super) fn external_id(volume: &CSIVolume) -> String {
    if volume.external_id.is_empty() { volume.id.clone() } else { volume.external_id.clone() }
}

pub(super) fn create_request(volume: &CSIVolume) -> Result<wire::CreateVolumeRequest, Error> {
    let source = |id: &String| (!id.is_empty()).then(|| wire::SourceId { id: id.clone() });
    let content = wire::ContentSource { snapshot: source(&volume.snapshot_id), volume: source(&volume.clone_id) };
    let topologies = |list: &[CSITopology]| {
        list.iter().map(|topology| wire::Topology { segments: topology.segments.clone() }).collect()
    };
    let requirements = (volume.requested_topologies.as_ref()).map(|value| wire::TopologyRequirement {
        requisite: topologies(&value.required),
        preferred: topologies(&value.preferred),
    });
    Ok(wire::CreateVolumeRequest {
        name: if volume.name.is_empty() { volume.id.clone() } else { volume.name.clone() },
        capacity_range: capacity_range(volume),
        volume_capabilities: requested_capabilities(volume)?,
        parameters: volume.parameters.clone(),
        secrets: volume.secrets.0.clone(),
        volume_content_source: Some(content).filter(|value| *value != wire::ContentSource::default()),
        accessibility_requirements: requirements.filter(|value| *value != wire::TopologyRequirement::default()),
    })
}

pub(super) fn topology(wire::Topology { segments }: wire::Topology) -> CSITopology {
    CSITopology { segments }
}

pub(super) fn snapshot(entry: wire::SnapshotEntry, plugin_id: &str) -> CSISnapshot {
    let wire::Snapshot { size_bytes, snapshot_id, source_volume_id, creation_time, ready_to_use } =
        entry.snapshot.unwrap_or_default();
    CSISnapshot {
        create_time: creation_time.unwrap_or_default().seconds,
        external_source_volume_id: source_volume_id,
        id: snapshot_id,
        is_ready: ready_to_use,
        plugin_id: plugin_id.to_owned(),
        size_bytes,
        ..CSISnapshot::default()
    }
}

pub(super) fn external_volume(entry: wire::VolumeEntry) -> CSIVolumeExternalStub {
    let volume = entry.volume.unwrap_or_default();
    let source = volume.content_source.unwrap_or_default();
    CSIVolumeExternalStub {
        capacity_bytes: volume.capacity_bytes,
        clone_id: source.volume.unwrap_or_default().id,
        external_id: volume.volume_id,
        published_external_node_ids: entry.status.unwrap_or_default().published_node_ids,
        snapshot_id: source.snapshot.unwrap_or_default().id,
        volume_context: volume.volume_context,
        ..CSIVolumeExternalStub::default()
    }
}
