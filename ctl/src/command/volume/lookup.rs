//! Resolves a volume ID, name or prefix to one volume.

use nomadd_model::{CSIVolumeListStub, HostVolumeStub};

use crate::command::find;
use crate::context::Context;
use crate::failure::Failure;
use crate::table::Table;
use crate::text::{IdLength, or_none};

/// Lists the CSI volumes whose ID starts with a prefix.
pub async fn csi_matches(prefix: &str, context: &Context) -> Result<Vec<CSIVolumeListStub>, Failure> {
    context
        .client
        .csi_volumes(prefix, "")
        .await
        .map_err(|error| Failure::from_api_error("querying CSI volumes", &error))
}

/// Lists the host volumes whose ID or name starts with a prefix.
pub async fn host_matches(prefix: &str, context: &Context) -> Result<Vec<HostVolumeStub>, Failure> {
    let result = context.client.host_volumes("", "").await;
    let mut found = result.map_err(|error| Failure::from_api_error("listing host volumes", &error))?;
    found.retain(|volume| volume.id.starts_with(prefix) || volume.name.starts_with(prefix));
    Ok(found)
}

/// Selects the exact or only match among CSI volumes.
pub fn select_csi_volume(found: Vec<CSIVolumeListStub>, prefix: &str) -> Result<CSIVolumeListStub, Failure> {
    find::exact_or_only(
        found,
        |volume| volume.id == prefix,
        || format!("No volumes(s) with prefix or ID {prefix:?} found"),
        |matches| format!("Prefix matched multiple volumes\n\n{}", csi_table(matches)),
    )
}

/// Selects the exact or only match among host volumes.
pub fn select_host_volume(found: Vec<HostVolumeStub>, prefix: &str) -> Result<HostVolumeStub, Failure> {
    find::exact_or_only(
        found,
        |volume| volume.id == prefix || volume.name == prefix,
        || format!("Error listing host volumes: no volumes with prefix or ID {prefix:?} found"),
        |matches| format!("Prefix matched multiple volumes\n\n{}", host_table(matches, IdLength::Short)),
    )
}

pub fn csi_table(volumes: &[CSIVolumeListStub]) -> String {
    let mut table = Table::new(&["ID", "Name", "Namespace", "Plugin ID", "Schedulable", "Access Mode"]);
    for volume in volumes {
        table.add_row([
            &volume.id,
            or_none(&volume.name),
            &volume.namespace,
            &volume.plugin_id,
            &volume.schedulable.to_string(),
            or_none(&volume.access_mode),
        ]);
    }
    table.render()
}

pub fn host_table(volumes: &[HostVolumeStub], id_length: IdLength) -> String {
    let mut table = Table::new(&["ID", "Name", "Namespace", "Plugin ID", "Node ID", "Node Pool", "State"]);
    for volume in volumes {
        table.add_row([
            &id_length.format(&volume.id),
            &volume.name,
            &volume.namespace,
            or_none(&volume.plugin_id),
            &id_length.format(&volume.node_id),
            or_none(&volume.node_pool),
            &volume.state,
        ]);
    }
    table.render()
}
