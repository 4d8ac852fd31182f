//! The calls to a CSI controller plugin. Each checks the plugin's capabilities first. The provider is the storage
//! system behind the plugin.

use nomadd_model::{CSIControllerInfo, CSISnapshot, CSIVolume, VolumeOutcome, VolumeUsage};

use crate::csi::client::ignore_not_found;
use crate::csi::wire::{self, Empty, StringMap};
use crate::csi::{CsiClient, PluginRegistry, PluginRole, convert};
use crate::error::Error;

type ControllerResult = Result<VolumeOutcome, Error>;

/// Checks with the provider that the volume exists and has the requested capabilities.
pub async fn validate(plugins: &PluginRegistry, volume: &CSIVolume) -> ControllerResult {
    let (client, _) = healthy_controller(plugins, &volume.plugin_id).await?;
    let requested = convert::requested_capabilities(volume)?;
    let request = wire::ValidateRequest {
        volume_id: convert::external_id(volume),
        volume_context: volume.context.clone(),
        volume_capabilities: requested.clone(),
        parameters: volume.parameters.clone(),
        secrets: volume.secrets.0.clone(),
    };
    let path = "/csi.v1.Controller/ValidateVolumeCapabilities";
    let wire::ValidateResponse { confirmed, message } = client.call(path, request, &volume.secrets).await?;
    let modes = |capability: &wire::VolumeCapability| (capability.access_mode.clone(), capability.block.is_some());
    // Some plugins return neither a confirmation nor a message, which counts as confirmation.
    let is_rejected = confirmed.map_or(!message.is_empty(), |confirmed| {
        let confirmed: Vec<_> = confirmed.volume_capabilities.iter().map(modes).collect();
        !confirmed.is_empty() && !requested.iter().all(|capability| confirmed.contains(&modes(capability)))
    });
    if is_rejected {
        let message = super::client::redact(&message, &volume.secrets);
        return Err(Error::Invalid(format!("the plugin does not confirm the volume's capabilities: {message}")));
    }
    Ok(VolumeOutcome::default())
}

/// Creates the volume, or finds the one with its name.
pub async fn create(plugins: &PluginRegistry, volume: &CSIVolume) -> ControllerResult {
    let (client, capabilities) = healthy_controller(plugins, &volume.plugin_id).await?;
    require_capability(capabilities.supports_create_delete, "creating volumes")?;
    require_capability(volume.clone_id.is_empty() || capabilities.supports_clone, "cloning volumes")?;
    require_capability(volume.snapshot_id.is_empty() || capabilities.supports_create_delete_snapshot, "snapshots")?;
    let response: wire::CreateVolumeResponse =
        client.call("/csi.v1.Controller/CreateVolume", convert::create_request(volume)?, &volume.secrets).await?;
    let created = response.volume.filter(|volume_info| !volume_info.volume_id.is_empty());
    let created = created.ok_or_else(|| Error::Invalid("CreateVolume returned no volume ID".to_owned()))?;
    Ok(VolumeOutcome {
        external_id: created.volume_id,
        capacity: created.capacity_bytes,
        context: created.volume_context,
        topologies: created.accessible_topology.into_iter().map(convert::topology).collect(),
        ..VolumeOutcome::default()
    })
}

/// Deletes the volume and its data.
pub async fn delete(plugins: &PluginRegistry, volume: &CSIVolume) -> ControllerResult {
    let _guard = plugins.lock_controller(&volume.plugin_id).await;
    let (client, capabilities) = healthy_controller(plugins, &volume.plugin_id).await?;
    require_capability(capabilities.supports_create_delete, "deleting volumes")?;
    let request = wire::DeleteRequest { id: convert::external_id(volume), secrets: volume.secrets.0.clone() };
    ignore_not_found::<Empty>(client.call("/csi.v1.Controller/DeleteVolume", request, &volume.secrets).await)?;
    Ok(VolumeOutcome::default())
}

/// Grows the volume to its requested capacity.
pub async fn expand(plugins: &PluginRegistry, volume: &CSIVolume) -> ControllerResult {
    let _guard = plugins.lock_controller(&volume.plugin_id).await;
    let (client, capabilities) = healthy_controller(plugins, &volume.plugin_id).await?;
    require_capability(capabilities.supports_expand, "expanding volumes")?;
    let request = wire::ControllerExpandRequest {
        volume_id: convert::external_id(volume),
        capacity_range: convert::capacity_range(volume),
        secrets: volume.secrets.0.clone(),
        // The field is optional, and the modes are known only while the volume is in use.
        volume_capability: convert::capability(&volume.access_mode, &volume.attachment_mode, None).ok(),
    };
    let wire::ExpandResponse { capacity_bytes, node_expansion_required } =
        client.call("/csi.v1.Controller/ControllerExpandVolume", request, &volume.secrets).await?;
    Ok(VolumeOutcome { capacity: capacity_bytes, node_expansion_required, ..VolumeOutcome::default() })
}

/// Attaches the volume to a node, if the plugin supports attaching.
pub async fn attach(
    plugins: &PluginRegistry,
    volume: &CSIVolume,
    node_id: String,
    usage: &VolumeUsage,
) -> ControllerResult {
    let _guard = plugins.lock_controller(&volume.plugin_id).await;
    let (client, capabilities) = healthy_controller(plugins, &volume.plugin_id).await?;
    if !capabilities.supports_attach_detach {
        return Ok(VolumeOutcome::default());
    }
    let request = wire::ControllerPublishRequest {
        volume_id: convert::external_id(volume),
        node_id,
        volume_capability: Some(convert::usage_capability(usage)?),
        readonly: usage.read_only && capabilities.supports_read_only_attach,
        secrets: volume.secrets.0.clone(),
        volume_context: volume.context.clone(),
    };
    let response: wire::ControllerPublishResponse =
        client.call("/csi.v1.Controller/ControllerPublishVolume", request, &volume.secrets).await?;
    Ok(VolumeOutcome { context: response.publish_context, ..VolumeOutcome::default() })
}

/// Detaches the volume from one node. Success means that the node can no longer access the volume, so a plugin that
/// cannot detach is an error.
pub async fn detach(plugins: &PluginRegistry, volume: &CSIVolume, node_id: String) -> ControllerResult {
    if node_id.is_empty() {
        // The plugin would detach the volume from every node.
        return Err(Error::Invalid("cannot detach a volume without the provider's ID of the node".to_owned()));
    }
    let _guard = plugins.lock_controller(&volume.plugin_id).await;
    let (client, capabilities) = healthy_controller(plugins, &volume.plugin_id).await?;
    require_capability(capabilities.supports_attach_detach, "detaching volumes")?;
    let (volume_id, secrets) = (convert::external_id(volume), volume.secrets.0.clone());
    let request = wire::ControllerUnpublishRequest { volume_id, node_id, secrets };
    let path = "/csi.v1.Controller/ControllerUnpublishVolume";
    ignore_not_found::<Empty>(client.call(path, request, &volume.secrets).await)?;
    Ok(VolumeOutcome::default())
}

/// Takes a snapshot, or finds the one with its name.
pub async fn create_snapshot(plugins: &PluginRegistry, requested: CSISnapshot) -> ControllerResult {
    let (client, capabilities) = healthy_controller(plugins, &requested.plugin_id).await?;
    require_capability(capabilities.supports_create_delete_snapshot, "snapshots")?;
    let request = wire::CreateSnapshotRequest {
        source_volume_id: requested.external_source_volume_id,
        name: requested.name.clone(),
        secrets: requested.secrets.0.clone(),
        parameters: requested.parameters,
    };
    let entry = client.call("/csi.v1.Controller/CreateSnapshot", request, &requested.secrets).await?;
    let created = convert::snapshot(entry, &requested.plugin_id);
    let created = CSISnapshot { name: requested.name, source_volume_id: requested.source_volume_id, ..created };
    Ok(VolumeOutcome { snapshots: vec![created], ..VolumeOutcome::default() })
}

/// Deletes a snapshot.
pub async fn delete_snapshot(plugins: &PluginRegistry, snapshot: CSISnapshot) -> ControllerResult {
    let (client, capabilities) = healthy_controller(plugins, &snapshot.plugin_id).await?;
    require_capability(capabilities.supports_create_delete_snapshot, "snapshots")?;
    let request = wire::DeleteRequest { id: snapshot.id, secrets: snapshot.secrets.0.clone() };
    ignore_not_found::<Empty>(client.call("/csi.v1.Controller/DeleteSnapshot", request, &snapshot.secrets).await)?;
    Ok(VolumeOutcome::default())
}

/// Lists one page of the provider's snapshots.
pub async fn list_snapshots(
    plugins: &PluginRegistry,
    plugin_id: &str,
    secrets: &StringMap,
    max_entries: i32,
    token: String,
) -> ControllerResult {
    let (client, capabilities) = healthy_controller(plugins, plugin_id).await?;
    require_capability(capabilities.supports_list_snapshots, "listing snapshots")?;
    let request =
        wire::ListSnapshotsRequest { max_entries, starting_token: token, secrets: secrets.clone(), ..<_>::default() };
    let wire::ListSnapshotsResponse { entries, next_token } =
        client.call("/csi.v1.Controller/ListSnapshots", request, secrets).await?;
    let snapshots = entries.into_iter().map(|entry| convert::snapshot(entry, plugin_id)).collect();
    Ok(VolumeOutcome { snapshots, next_token, ..VolumeOutcome::default() })
}

/// Lists one page of the provider's volumes.
pub async fn list_volumes(
    plugins: &PluginRegistry,
    plugin_id: &str,
    max_entries: i32,
    token: String,
) -> ControllerResult {
    let (client, capabilities) = healthy_controller(plugins, plugin_id).await?;
    require_capability(capabilities.supports_list_volumes, "listing volumes")?;
    let request = wire::ListVolumesRequest { max_entries, starting_token: token };
    let wire::ListVolumesResponse { entries, next_token } =
        client.call("/csi.v1.Controller/ListVolumes", request, &StringMap::new()).await?;
    let volumes = entries.into_iter().map(convert::external_volume).collect();
    Ok(VolumeOutcome { volumes, next_token, ..VolumeOutcome::default() })
}

async fn healthy_controller(
    plugins: &PluginRegistry,
    plugin_id: &str,
) -> Result<(CsiClient, CSIControllerInfo), Error> {
    let plugin = plugins.get(plugin_id, PluginRole::Controller).await?;
    Ok((plugin.client.clone(), plugin.info.controller_info.clone().unwrap_or_default()))
}

fn require_capability(is_supported: bool, feature: &'static str) -> Result<(), Error> {
    if is_supported { Ok(()) } else { Err(Error::Unsupported(feature)) }
}
