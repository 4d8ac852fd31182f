//! Fingerprints a CSI plugin: its health and capabilities.

use nomadd_model::{CSIControllerInfo, CSIInfo, CSINodeInfo};

use crate::csi::wire::{self, controller_rpc, node_rpc, plugin_service};
use crate::csi::{CsiClient, convert};
use crate::error::Error;

/// The `type` of a `csi_plugin` block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PluginKind {
    /// It talks to the storage provider.
    Controller,
    /// It mounts volumes on its node.
    Node,
    /// It does both.
    Monolith,
}

impl PluginKind {
    /// Parses the `type` of a `csi_plugin` block.
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "controller" => Some(Self::Controller),
            "node" => Some(Self::Node),
            "monolith" => Some(Self::Monolith),
            _ => None,
        }
    }
}

/// Fingerprints a healthy plugin. The caller fills in its ID, its allocation and the time.
///
/// Fields that the specification declares constant are copied from the `previous` result, because `NodeGetInfo` may
/// call the provider's API.
pub async fn fingerprint(client: &CsiClient, kind: PluginKind, previous: Option<&CSIInfo>) -> Result<CSIInfo, Error> {
    let probe: wire::ProbeResponse = client.query("/csi.v1.Identity/Probe").await?;
    if probe.ready == Some(false) {
        return Err(Error::NotReady);
    }
    let mut info = match previous {
        Some(previous) => previous.clone(),
        None => query_static_info(client, kind).await?,
    };
    if let Some(node) = &mut info.node_info {
        let capabilities: wire::ServiceCapabilities = client.query("/csi.v1.Node/NodeGetCapabilities").await?;
        node.requires_node_stage_volume = capabilities.has(node_rpc::STAGE_UNSTAGE_VOLUME);
        node.supports_condition = capabilities.has(node_rpc::VOLUME_CONDITION);
        node.supports_expand = capabilities.has(node_rpc::EXPAND_VOLUME);
        node.supports_stats = capabilities.has(node_rpc::GET_VOLUME_STATS);
    }
    if kind == PluginKind::Controller || (kind == PluginKind::Monolith && info.requires_controller_plugin) {
        info.controller_info =
            Some(controller_info(&client.query("/csi.v1.Controller/ControllerGetCapabilities").await?));
    }
    Ok(CSIInfo { healthy: true, health_description: "healthy".to_owned(), ..info })
}

async fn query_static_info(client: &CsiClient, kind: PluginKind) -> Result<CSIInfo, Error> {
    let identity: wire::PluginInfo = client.query("/csi.v1.Identity/GetPluginInfo").await?;
    let services: wire::PluginCapabilities = client.query("/csi.v1.Identity/GetPluginCapabilities").await?;
    let mut info = CSIInfo {
        provider: identity.name,
        provider_version: identity.vendor_version,
        requires_controller_plugin: services.has(plugin_service::CONTROLLER_SERVICE),
        requires_topologies: services.has(plugin_service::VOLUME_ACCESSIBILITY_CONSTRAINTS),
        ..CSIInfo::default()
    };
    if kind != PluginKind::Controller {
        let node: wire::NodeInfo = client.query("/csi.v1.Node/NodeGetInfo").await?;
        if node.node_id.is_empty() {
            return Err(Error::Invalid("NodeGetInfo returned no node ID".to_owned()));
        }
        info.node_info = Some(CSINodeInfo {
            id: node.node_id,
            // The specification's 0 means no limit, which Nomad's API shows as the largest number.
            max_volumes: if node.max_volumes_per_node > 0 { node.max_volumes_per_node } else { i64::MAX },
            accessible_topology: node.accessible_topology.map(convert::topology),
            ..CSINodeInfo::default()
        });
    }
    Ok(info)
}

fn controller_info(capabilities: &wire::ServiceCapabilities) -> CSIControllerInfo {
    CSIControllerInfo {
        supports_attach_detach: capabilities.has(controller_rpc::PUBLISH_UNPUBLISH_VOLUME),
        supports_clone: capabilities.has(controller_rpc::CLONE_VOLUME),
        supports_condition: capabilities.has(controller_rpc::VOLUME_CONDITION),
        supports_create_delete: capabilities.has(controller_rpc::CREATE_DELETE_VOLUME),
        supports_create_delete_snapshot: capabilities.has(controller_rpc::CREATE_DELETE_SNAPSHOT),
        supports_expand: capabilities.has(controller_rpc::EXPAND_VOLUME),
        supports_get: capabilities.has(controller_rpc::GET_VOLUME),
        supports_get_capacity: capabilities.has(controller_rpc::GET_CAPACITY),
        supports_list_snapshots: capabilities.has(controller_rpc::LIST_SNAPSHOTS),
        supports_list_volumes: capabilities.has(controller_rpc::LIST_VOLUMES),
        supports_list_volumes_attached_nodes: capabilities.has(controller_rpc::LIST_VOLUMES_PUBLISHED_NODES),
        supports_read_only_attach: capabilities.has(controller_rpc::PUBLISH_READONLY),
    }
}
