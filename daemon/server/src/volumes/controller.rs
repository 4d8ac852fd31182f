//! Calls to the controller of a CSI plugin.

use nomadd_model::{CSIControllerInfo, CSIPlugin, VolumeOperation, VolumeOutcome};
use nomadd_state::State;

use super::{VolumeResult, dispatch, permanent_error, retryable_error};
use crate::server::Server;

pub(super) fn find_plugin(state: &State, id: &str) -> VolumeResult<CSIPlugin> {
    state.csi_plugins().remove(id).ok_or_else(|| retryable_error(format!("no CSI plugin named: {id} could be found")))
}

/// Whether a plugin has a controller service.
pub(super) fn is_required(plugin: &CSIPlugin) -> bool {
    plugin.controller_required || !plugin.controllers.is_empty()
}

/// Runs an operation on the healthy controller with the lowest node ID. Operations that change attachments or existing
/// volumes run one at a time per plugin, because many storage providers fail when they overlap.
pub(super) async fn call(server: &Server, plugin_id: &str, operation: VolumeOperation) -> VolumeResult<VolumeOutcome> {
    use VolumeOperation::{Attach, Create, Delete, Detach, Expand};
    let _lock = match operation {
        Attach { .. } | Create { .. } | Delete { .. } | Detach { .. } | Expand { .. } => {
            Some(server.volumes().plugin_locks.lock(plugin_id.to_owned()).await)
        }
        _ => None,
    };
    let node = {
        let state = server.state();
        let controller = state.csi_controllers(plugin_id).next();
        let Some((node, info)) = controller else {
            let csi_plugin = find_plugin(&state, plugin_id)?;
            if is_required(&csi_plugin) || csi_plugin.nodes.is_empty() {
                return Err(retryable_error(format!("no healthy controllers for CSI plugin: {plugin_id}")));
            }
            return Err(permanent_error(format!("plugin has no controller: {plugin_id}")));
        };
        if let Some(capability) = missing_capability(&info.controller_info.clone().unwrap_or_default(), &operation) {
            return Err(permanent_error(format!("plugin does not support {capability}: {plugin_id}")));
        }
        node.id
    };
    dispatch::run_on_node(server, node, operation).await
}

/// The capability that an operation needs and the controller lacks.
fn missing_capability(info: &CSIControllerInfo, operation: &VolumeOperation) -> Option<&'static str> {
    let (is_supported, capability) = match operation {
        VolumeOperation::Create { volume } if !volume.clone_id.is_empty() && info.supports_create_delete => {
            (info.supports_clone, "cloning volumes")
        }
        VolumeOperation::Create { .. } => (info.supports_create_delete, "creating volumes"),
        VolumeOperation::Delete { .. } => (info.supports_create_delete, "deleting volumes"),
        VolumeOperation::Expand { .. } => (info.supports_expand, "expanding volumes"),
        VolumeOperation::CreateSnapshot { .. } | VolumeOperation::DeleteSnapshot { .. } => {
            (info.supports_create_delete_snapshot, "snapshots")
        }
        VolumeOperation::ListSnapshots { .. } => (info.supports_list_snapshots, "listing snapshots"),
        VolumeOperation::ListVolumes { .. } => (info.supports_list_volumes, "listing volumes"),
        _ => return None,
    };
    (!is_supported).then_some(capability)
}
